//! Writes with idempotency keys: transactions and appends.

use galoo_proto::{
    IDEMPOTENCY_KEY_METADATA,
    command::Rejection,
    data::{
        AppendRequest, AppendResponse, TransactRequest, Transacted, append_part, call, call_answer, transact_response,
    },
    limits::IDEMPOTENCY_KEY_BYTES_MAX,
};
use tonic::{Code, Request, metadata::AsciiMetadataValue};

use crate::{Client, Error, Repeat, Result, To, producer};

/// The result of an append with an idempotency key.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
#[non_exhaustive]
pub struct Appended {
    /// Events that were stored under the key, by this request or an earlier one.
    pub stored: u64,
    /// Events that were skipped because their event id was already stored.
    pub skipped: u64,
    /// Whether the key was used before.
    pub duplicate: bool,
}

/// Returns a new idempotency key with 128 random bits.
pub fn random_key() -> String {
    format!("{:032x}", rand::random::<u128>())
}

/// Checks an idempotency key and converts it to a metadata value.
pub(crate) fn checked_key(key: &str) -> Result<AsciiMetadataValue> {
    let is_valid = (1..=IDEMPOTENCY_KEY_BYTES_MAX).contains(&key.len()) && key.bytes().all(|b| b.is_ascii_graphic());
    key.parse().ok().filter(|_| is_valid).ok_or_else(|| Error::Status {
        code: Code::InvalidArgument,
        message: format!(
            "the idempotency key has {} bytes; it must be 1 to {IDEMPOTENCY_KEY_BYTES_MAX} visible ASCII characters",
            key.len()
        ),
    })
}

/// Sums the results of a batch's parts, or returns the first error.
fn appended(response: &AppendResponse) -> Result<Appended> {
    producer::stored(response)?;
    let mut all = Appended::default();
    for part in &response.parts {
        if let Some(append_part::Result::Appended(appended)) = &part.result {
            let skipped = appended.repeated.min(part.events);
            all.stored += u64::from(part.events - skipped);
            all.skipped += u64::from(skipped);
            all.duplicate |= appended.duplicate;
        }
    }
    Ok(all)
}

impl Client {
    /// Changes up to 256 players of a game, all or nothing. The inner error is a rejection, such as a failed
    /// precondition, and means that nothing changed.
    ///
    /// Without an idempotency key, the request is retried only if it definitely had no effect. An event whose time is
    /// [`EVENT_TIME_UNSET`](galoo_proto::limits::EVENT_TIME_UNSET) gets the server's time.
    pub async fn transact(&self, request: TransactRequest) -> Result<Result<Transacted, Rejection>> {
        let repeat = if request.idempotency_key.is_empty() { Repeat::IfNotDone } else { Repeat::Always };
        let player = request.writes.first().map(|write| write.player_id.as_str());
        let to = player.map_or(To::Anyone, |player| To::LeaderOf { game: &request.game, player });
        let request = &request;
        let once = |addr: String| async move {
            match self.call(&addr, call::Request::Transact(request.clone())).await? {
                call_answer::Result::Transact(response) => Ok(response.result),
                _ => Err(Error::Malformed("expected a Transact result")),
            }
        };
        match self.write(to, repeat, once).await? {
            Some(transact_response::Result::Committed(committed)) => Ok(Ok(committed)),
            Some(transact_response::Result::Rejected(rejection)) => Ok(Err(rejection)),
            None => Err(Error::Malformed("Transact returned no result")),
        }
    }

    /// Appends a batch of events, and retries until every shard has stored or rejected its part. A repeat with the same
    /// key stores nothing twice. `request.producer` must not be set.
    ///
    /// An event whose time is [`EVENT_TIME_UNSET`](galoo_proto::limits::EVENT_TIME_UNSET) gets the server's time.
    pub async fn append_once(&self, request: AppendRequest, key: &str) -> Result<Appended> {
        let key = checked_key(key)?;
        let player = request.events.first().map(|event| event.player_id.as_str());
        let to = player.map_or(To::Anyone, |player| To::LeaderOf { game: &request.game, player });
        let (request, key) = (&request, &key);
        let once = |addr: String| async move {
            let mut keyed = Request::new(request.clone());
            keyed.metadata_mut().insert(IDEMPOTENCY_KEY_METADATA, key.clone());
            let mut data = self.nodes.data(&addr)?;
            producer::decided(crate::call(data.append(keyed)).await?, Repeat::Always)
        };
        appended(&self.write(to, Repeat::Always, once).await?)
    }
}

#[cfg(test)]
mod tests {
    use std::{sync::Mutex, time::Duration};

    use galoo_proto::{command, data::AppendPart};
    use tokio::net::TcpListener;

    use super::*;

    /// Returns the error of a keyed write whose attempts fail with `codes`, the last of which repeats.
    async fn failure(codes: &[Code]) -> Error {
        let listener = TcpListener::bind("127.0.0.1:0").await.expect("binds");
        let client = Client::connect(&listener.local_addr().expect("bound").to_string()).await.expect("connects");
        let attempts = Mutex::new(0);
        let once = |_: String| {
            let mut attempts = attempts.lock().expect("not poisoned");
            let code = codes[(*attempts).min(codes.len() - 1)];
            *attempts += 1;
            std::future::ready(Err::<(), _>(Error::Status { code, message: String::new() }))
        };
        let client = client.with_deadline(Duration::from_millis(200));
        client.write(To::Anyone, Repeat::Always, once).await.expect_err("fails")
    }

    #[tokio::test]
    async fn one_uncertain_attempt_makes_the_outcome_unknown() {
        assert!(failure(&[Code::Unavailable]).await.is_surely_not_done());
        assert!(!failure(&[Code::Unavailable, Code::NotFound]).await.is_uncertain());
        assert!(failure(&[Code::Unknown, Code::Unavailable]).await.is_uncertain());
        assert!(failure(&[Code::DeadlineExceeded, Code::NotFound]).await.is_uncertain());
    }

    #[test]
    fn keys_are_short_visible_ascii() {
        for key in [random_key(), "~".repeat(128)] {
            assert!(checked_key(&key).is_ok(), "{key}");
        }
        for key in ["", "a b", "é", "a\n", &"a".repeat(129)] {
            assert!(checked_key(key).is_err(), "{key:?}");
        }
    }

    #[test]
    fn a_repeated_key_is_not_counted_as_a_repeated_event_id() {
        let part = |events, repeated, duplicate| {
            let appended = command::Appended { count: events - repeated, repeated, duplicate, ..Default::default() };
            AppendPart { shard: 1, events, result: Some(append_part::Result::Appended(appended)), notices: Vec::new() }
        };
        let response = AppendResponse { parts: vec![part(3, 0, true), part(4, 1, false)], error: None };
        assert_eq!(appended(&response).expect("stored"), Appended { stored: 6, skipped: 1, duplicate: true });
    }
}
