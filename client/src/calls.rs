//! Multiplexes the calls of all callers over one gRPC stream to a node, sending queued calls in batches.
//!
//! A call ends in one of three ways: it was definitely not sent, it received a response, or its outcome is unknown
//! because the stream failed after it was sent. This module never retries; the caller decides.

use std::{
    collections::HashMap,
    error::Error as _,
    pin::Pin,
    sync::{Arc, Mutex, MutexGuard},
    task::{Context, Poll},
    time::Duration,
};

use futures::{FutureExt, Stream};
use galoo_proto::data::{AnswerBatch, Call, CallBatch, call, call_answer, data_client::DataClient};
use prost::Message;
use tokio::{
    sync::{mpsc, oneshot},
    time::{Instant, Sleep},
};
use tonic::Code;

use crate::{Error, NodeChannel, Result, shared_task::SharedTask};

/// Maximum number of queued calls. Further callers wait.
const WAITING_MAX: usize = 1_024;
/// A batch takes no more calls once it reaches this size, so its last call may exceed it.
const BATCH_BYTES_MAX: usize = 1 << 20;
/// A stream closes after one to two such periods without a call. A node counts a connection with an open stream as
/// busy, and cannot close it in favour of a new client.
const IDLE_PERIOD: Duration = Duration::from_secs(10);

type Reply = oneshot::Sender<Result<call_answer::Result>>;

/// A handle to a call stream. The stream closes when it fails, is idle or the last handle is dropped.
#[derive(Clone)]
pub(crate) struct Calls {
    waiting: mpsc::Sender<Waiting>,
}

impl Calls {
    /// Opens a stream to a node. `task` is that of the connection, and establishes it if necessary.
    pub(crate) fn open(data: DataClient<NodeChannel>, task: &SharedTask) -> Self {
        let (waiting, received) = mpsc::channel(WAITING_MAX);
        let sent = Sent::default();
        let outgoing = Outgoing::new(received, sent.clone());
        task.add(run(data, outgoing, sent).boxed());
        Self { waiting }
    }

    /// Returns whether the stream has closed.
    pub(crate) fn is_broken(&self) -> bool {
        self.waiting.is_closed()
    }

    /// Sends a call and waits for its response.
    pub(crate) async fn call(&self, request: call::Request) -> Result<call_answer::Result> {
        let (reply, receiver) = oneshot::channel();
        let waiting = Waiting { request: Some(request), reply: Some(reply) };
        // If the stream is closed, the call is dropped, which sends its error reply.
        let _ = self.waiting.send(waiting).await;
        match receiver.await.unwrap_or(Err(Error::StreamEnded))? {
            call_answer::Result::Error(error) => Err(Error::of_call(error)),
            result => Ok(result),
        }
    }
}

/// A queued call. Dropping it replies with `UNAVAILABLE`, because it was definitely not sent.
struct Waiting {
    request: Option<call::Request>,
    reply: Option<Reply>,
}

impl Drop for Waiting {
    fn drop(&mut self) {
        if let Some(reply) = self.reply.take() {
            let message = "the connection to the node failed before the request was sent".to_owned();
            let _ = reply.send(Err(Error::Status { code: Code::Unavailable, message }));
        }
    }
}

/// The reply channels of the calls in flight, by call id.
#[derive(Clone, Default)]
struct Sent(Arc<Mutex<Replies>>);

#[derive(Default)]
struct Replies {
    waiting: HashMap<u64, Reply>,
    last_id: u64,
    /// The stream has closed, so no more responses will arrive.
    ended: bool,
}

impl Sent {
    fn lock(&self) -> MutexGuard<'_, Replies> {
        self.0.lock().expect("the lock on pending replies is poisoned")
    }

    /// Assigns an id to a queued call and registers its reply channel. Returns `None` if the caller has cancelled it or
    /// the stream has closed.
    fn call(&self, mut waiting: Waiting) -> Option<Call> {
        let mut replies = self.lock();
        if replies.ended {
            return None;
        }
        let reply = waiting.reply.take().filter(|reply| !reply.is_closed())?;
        replies.last_id += 1;
        let id = replies.last_id;
        replies.waiting.insert(id, reply);
        Some(Call { id, request: waiting.request.take() })
    }

    fn deliver(&self, batch: AnswerBatch) {
        let mut replies = self.lock();
        for response in batch.answers {
            let Some(reply) = replies.waiting.remove(&response.id) else { continue };
            let _ = reply.send(response.result.ok_or(Error::Malformed("the call has no result")));
        }
    }

    fn end(&self, error: &Error) {
        let mut replies = self.lock();
        replies.ended = true;
        for (_, reply) in replies.waiting.drain() {
            let _ = reply.send(Err(error.clone()));
        }
    }
}

/// The request stream, which drains the queue into batches.
struct Outgoing {
    received: mpsc::Receiver<Waiting>,
    sent: Sent,
    /// Ends the current [`IDLE_PERIOD`].
    period: Pin<Box<Sleep>>,
    /// Whether a call was sent in the current period.
    was_used: bool,
}

impl Outgoing {
    fn new(received: mpsc::Receiver<Waiting>, sent: Sent) -> Self {
        Self { received, sent, period: Box::pin(tokio::time::sleep(IDLE_PERIOD)), was_used: true }
    }
}

impl Stream for Outgoing {
    type Item = CallBatch;

    fn poll_next(self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<Option<CallBatch>> {
        let Self { received, sent, period, was_used } = self.get_mut();
        while period.as_mut().poll(context).is_ready() {
            if !std::mem::take(was_used) {
                // Queued calls are still sent, and the node responds to all calls before it ends the stream.
                received.close();
            }
            period.as_mut().reset(Instant::now() + IDLE_PERIOD);
        }
        let Some(first) = std::task::ready!(received.poll_recv(context)) else { return Poll::Ready(None) };
        *was_used = true;
        let mut calls = Vec::new();
        let mut bytes = 0;
        let mut next = Some(first);
        while let Some(waiting) = next {
            if let Some(call) = sent.call(waiting) {
                bytes += call.encoded_len();
                calls.push(call);
            }
            next = if bytes < BATCH_BYTES_MAX { received.try_recv().ok() } else { None };
        }
        Poll::Ready(Some(CallBatch { calls }))
    }
}

async fn run(mut data: DataClient<NodeChannel>, outgoing: Outgoing, sent: Sent) {
    let broken = match data.calls(outgoing).await {
        // A status without a source came from the node, which rejected the stream before executing any call. A
        // transport error can have the same code, but leaves the outcome of the calls already sent unknown.
        Err(status) if status.source().is_none() => Error::from(status),
        Err(_) => Error::StreamEnded,
        Ok(responses) => {
            let mut responses = responses.into_inner();
            while let Ok(Some(batch)) = responses.message().await {
                sent.deliver(batch);
            }
            Error::StreamEnded
        }
    };
    tracing::debug!(%broken, "call stream closed");
    sent.end(&broken);
}

#[cfg(test)]
mod tests {
    use std::net::SocketAddr;

    use galoo_proto::data::GetRequest;
    use tokio::{io::AsyncReadExt, net::TcpListener};
    use tonic::transport::Endpoint;

    use super::*;

    const PLAYER: &str = "a player that is found among the bytes";

    async fn fails(addr: SocketAddr) -> Error {
        let channel = Endpoint::from_shared(format!("http://{addr}")).expect("an address").connect_lazy();
        let channel = crate::options::Connector::default().authenticated(channel);
        let request = GetRequest { player_id: PLAYER.to_owned(), ..Default::default() };
        Calls::open(DataClient::new(channel), &SharedTask::spawn())
            .call(call::Request::Get(request))
            .await
            .expect_err("no node responds")
    }

    #[tokio::test]
    async fn an_idle_stream_closes() {
        use futures::StreamExt;
        let (waiting, received) = mpsc::channel(1);
        let mut outgoing = Outgoing::new(received, Sent::default());
        outgoing.was_used = false;
        outgoing.period.as_mut().reset(Instant::now());
        assert!(outgoing.next().await.is_none() && Calls { waiting }.is_broken());
    }

    #[tokio::test]
    async fn a_call_to_a_closed_port_definitely_fails() {
        let listener = TcpListener::bind("127.0.0.1:0").await.expect("binds");
        let addr = listener.local_addr().expect("bound");
        drop(listener);
        assert!(fails(addr).await.is_surely_not_done());
    }

    #[tokio::test]
    async fn a_call_sent_on_a_broken_connection_has_an_unknown_outcome() {
        let listener = TcpListener::bind("127.0.0.1:0").await.expect("binds");
        let addr = listener.local_addr().expect("bound");
        let breaks = async {
            let (mut connection, _) = listener.accept().await.expect("connects");
            let (mut seen, mut bytes) = (Vec::new(), [0; 4_096]);
            while !seen.windows(PLAYER.len()).any(|window| window == PLAYER.as_bytes()) {
                let count = connection.read(&mut bytes).await.expect("reads");
                assert!(count > 0, "the client disconnected before it sent the request");
                seen.extend_from_slice(&bytes[..count]);
            }
        };
        let (error, ()) = tokio::join!(fails(addr), breaks);
        assert!(!error.is_surely_not_done() && error.is_retryable(), "{error:?}");
    }
}
