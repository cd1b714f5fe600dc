//! Retries of writes. The last attempt's error says nothing about the earlier attempts, so once an attempt may have
//! been applied, the final error must not claim that the write had no effect.

use std::sync::atomic::{AtomicBool, Ordering};

use tonic::Code;

use crate::{Client, Error, Repeat, Result, To};

impl Error {
    /// Converts the error of an attempt that followed one with an unknown outcome.
    ///
    /// A refusal such as `NOT_FOUND` keeps its code, on which programs and the CLI's exit codes depend.
    pub(crate) fn after_uncertain_attempt(self) -> Self {
        let message = format!("an earlier attempt may have been applied; the last one failed: {self}");
        match self {
            error if error.is_surely_not_done() => Self::Status { code: Code::Unknown, message },
            Self::PartRetry { shard, .. } => Self::OutcomeUnknown { shard, message },
            Self::Status { code, .. } => Self::Status { code, message },
            error => error,
        }
    }
}

impl Client {
    /// Retries a write like [`Client::at`]. If any attempt may have been applied, the final error is uncertain, even if
    /// the last attempt was refused.
    pub(crate) async fn write<T, F: Future<Output = Result<T>>>(
        &self,
        to: To<'_>,
        repeat: Repeat,
        once: impl Fn(String) -> F,
    ) -> Result<T> {
        let convert = |error: Error| match error.after_uncertain_attempt() {
            error if error.is_uncertain() => error,
            error => Error::Status { code: Code::Unknown, message: error.to_string() },
        };
        self.write_with(to, repeat, once, convert).await
    }

    /// Retries a write like [`Client::at`], and converts the final error if an earlier attempt may have been applied.
    pub(crate) async fn write_with<T, F: Future<Output = Result<T>>>(
        &self,
        to: To<'_>,
        repeat: Repeat,
        once: impl Fn(String) -> F,
        convert: fn(Error) -> Error,
    ) -> Result<T> {
        let (last_is_uncertain, earlier_is_uncertain) = (&AtomicBool::new(false), &AtomicBool::new(false));
        let watched = |addr: String| {
            earlier_is_uncertain.fetch_or(last_is_uncertain.load(Ordering::Relaxed), Ordering::Relaxed);
            let attempt = once(addr);
            async move {
                let result = attempt.await;
                last_is_uncertain.store(result.as_ref().is_err_and(Error::is_uncertain), Ordering::Relaxed);
                result
            }
        };
        let result = self.at(to, repeat, watched).await;
        if earlier_is_uncertain.load(Ordering::Relaxed) { result.map_err(convert) } else { result }
    }
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use galoo_proto::{
        command::BatchId,
        data::{AppendRequest, MutateRequest},
    };
    use tokio::{io::AsyncReadExt, net::TcpListener};

    use super::*;

    const PRODUCER: &str = "a producer that is found among the bytes";

    /// Returns a client whose only node stops for good once it has received a request from [`PRODUCER`].
    async fn client_of_failing_node() -> Client {
        let listener = TcpListener::bind("127.0.0.1:0").await.expect("binds");
        let addr = listener.local_addr().expect("bound").to_string();
        tokio::spawn(async move {
            let (mut connection, _) = listener.accept().await.expect("connects");
            drop(listener);
            let (mut seen, mut bytes) = (Vec::new(), [0; 4_096]);
            while !seen.windows(PRODUCER.len()).any(|window| window == PRODUCER.as_bytes()) {
                let count = connection.read(&mut bytes).await.expect("reads");
                assert!(count > 0, "the client disconnected before it sent the request");
                seen.extend_from_slice(&bytes[..count]);
            }
        });
        // Leaves time for retries after the request for the topology has timed out.
        Client::connect(&addr).await.expect("connects").with_deadline(Duration::from_secs(3))
    }

    #[tokio::test]
    async fn a_write_that_reached_a_failing_node_is_not_a_definite_failure() {
        let producer = Some(BatchId { producer_id: PRODUCER.to_owned(), ..Default::default() });
        let append = AppendRequest { producer: producer.clone(), ..Default::default() };
        let mutate = MutateRequest { producer, ..Default::default() };
        let (first, second) = (client_of_failing_node().await, client_of_failing_node().await);
        let (appended, mutated) = tokio::join!(first.append(append), second.mutate(mutate));
        for error in [appended.expect_err("fails"), mutated.expect_err("fails")] {
            assert!(error.is_uncertain(), "{error:?}");
        }
    }

    #[test]
    fn a_refusal_keeps_its_code_and_a_transient_failure_becomes_unknown() {
        let converted = |code| Error::Status { code, message: String::new() }.after_uncertain_attempt();
        assert!(matches!(converted(Code::ResourceExhausted), Error::Status { code: Code::Unknown, .. }));
        assert!(matches!(converted(Code::NotFound), Error::Status { code: Code::NotFound, .. }));
        assert!(converted(Code::NotFound).to_string().contains("may have been applied"));
        let part = Error::PartRetry { shard: 2, message: String::new() };
        assert!(matches!(part.after_uncertain_attempt(), Error::OutcomeUnknown { shard: 2, .. }));
    }
}
