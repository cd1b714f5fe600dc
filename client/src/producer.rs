//! Idempotent appends (P3, exactly once): a producer sends numbered batches over one ordered stream.

use std::collections::VecDeque;

use galoo_proto::{
    Hlc,
    command::BatchId,
    data::{AppendPart, AppendRequest, AppendResponse, append_part, part_error::Code},
    value::Event,
};
use tokio::sync::mpsc;
use tokio_stream::wrappers::ReceiverStream;
use tonic::Streaming;

use crate::{Backoff, Client, Error, Repeat, Result};

/// The event counts of an acknowledged batch.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Stored {
    /// Events that this request stored.
    pub stored: u64,
    /// Events that were skipped because they were already stored.
    pub duplicates: u64,
}

/// Sums the results of a batch's parts, or returns the first error.
pub(crate) fn stored(response: &AppendResponse) -> Result<Stored> {
    if let Some(error) = &response.error {
        return Err(Error::of_call(error.clone()));
    }
    let mut all = Stored::default();
    for part in &response.parts {
        match &part.result {
            Some(append_part::Result::Appended(appended)) => {
                let now = if appended.duplicate { 0 } else { u64::from(appended.count) };
                all.stored += now;
                all.duplicates += u64::from(part.events) - now.min(u64::from(part.events));
            }
            Some(append_part::Result::Error(error)) => {
                let (shard, message) = (part.shard, error.message.clone());
                return Err(match error.code() {
                    Code::Retry => Error::PartRetry { shard, message },
                    Code::Rejected => {
                        let rejection = Box::new(error.rejection.clone().unwrap_or_default());
                        Error::Rejected { shard, message, rejection }
                    }
                    Code::OutcomeUnknown | Code::Unspecified => Error::OutcomeUnknown { shard, message },
                });
            }
            None => return Err(Error::Malformed("a part of the batch has no result")),
        }
    }
    Ok(all)
}

/// Returns the response if it is final, or an error if the batch should be retried under the policy `repeat`.
pub(crate) fn decided(response: AppendResponse, repeat: Repeat) -> Result<AppendResponse> {
    let refused = |part: &AppendPart| matches!(&part.result, Some(append_part::Result::Error(error)) if error.code() == Code::Retry);
    match stored(&response) {
        // No part was stored, so a retry is safe even without deduplication.
        Err(Error::PartRetry { message, .. }) if response.parts.iter().all(refused) => {
            Err(Error::Status { code: tonic::Code::Unavailable, message })
        }
        // The batch number or key deduplicates the stored parts, so a retry affects only the others.
        Err(error) if repeat == Repeat::Always && error.is_retryable() => Err(error),
        _ => Ok(response),
    }
}

/// A producer that is registered with one game. Shards deduplicate its writes by batch number.
///
/// A shard evicts producers that have been idle for a long time and then rejects their batches with `PRODUCER_EXPIRED`.
/// The outcome of any unacknowledged batch is then unknown. The producer never registers again automatically. After
/// registering again, the caller must use new batch numbers and must not resend earlier batches, which could be stored
/// twice.
#[derive(Clone)]
pub struct Producer {
    client: Client,
    game: String,
    producer_id: String,
    epoch: u64,
    registered_at: Hlc,
    is_undoable: bool,
    is_untyped: bool,
}

impl Producer {
    /// Registers a producer. Each call creates a new registration, except for a named source.
    ///
    /// A named source has an id that starts with `source:` and always gets its first registration back, so a restarted
    /// process can resend unacknowledged batches. A named source that has been evicted must continue under a new name.
    pub async fn register(client: &Client, game: &str, producer_id: &str) -> Result<Self> {
        let registered_at = client.register_producer(game, producer_id).await?;
        let (game, producer_id) = (game.to_owned(), producer_id.to_owned());
        Ok(Self {
            client: client.clone(),
            game,
            producer_id,
            epoch: 0,
            registered_at,
            is_undoable: false,
            is_untyped: false,
        })
    }

    /// Sets the epoch, which fences other users of this producer id, such as a process that is presumed dead.
    ///
    /// Once a shard has received a batch with this epoch, it rejects lower epochs with `PRODUCER_FENCED`. Batch numbers
    /// continue across epochs.
    pub fn with_epoch(self, epoch: u64) -> Self {
        Self { epoch, ..self }
    }

    /// Makes the shards record the appends of this named source, for [`Client::undo_import`]. Call it before the
    /// source's first batch.
    pub fn undoable(self) -> Self {
        Self { is_undoable: true, ..self }
    }

    /// Sets whether the values come from cells without types, as in CSV. A declared event type then decides whether
    /// `1234` is a number or a string.
    pub fn untyped(self, is_untyped: bool) -> Self {
        Self { is_untyped, ..self }
    }

    /// Returns the batch id to attach to a request. All batches below `acked_below`, which is at most `number`, must
    /// have been acknowledged.
    pub fn stamp(&self, number: u64, acked_below: u64) -> BatchId {
        BatchId {
            producer_id: self.producer_id.clone(),
            epoch: self.epoch,
            number,
            acked_below,
            registered_at: self.registered_at.0,
            may_grow: false,
            is_undoable: self.is_undoable,
            is_untyped: self.is_untyped,
        }
    }

    /// Opens an append stream with at most `window` unacknowledged batches.
    pub async fn stream(&self, window: usize) -> Result<AppendStream> {
        let window = window.max(1);
        let lane = Lane::open(&self.client, window).await?;
        Ok(AppendStream { producer: self.clone(), lane: Some(lane), waiting: VecDeque::new(), window })
    }
}

/// An open `AppendStream` RPC to one node.
struct Lane {
    addr: String,
    requests: mpsc::Sender<AppendRequest>,
    responses: Streaming<AppendResponse>,
}

impl Lane {
    async fn open(client: &Client, window: usize) -> Result<Self> {
        let addr = client.nodes.any();
        let (requests, receiver) = mpsc::channel(window);
        let opened = client.nodes.data(&addr)?.append_stream(ReceiverStream::new(receiver)).await;
        let responses = opened.inspect_err(|_| client.nodes.failed(&addr))?.into_inner();
        Ok(Self { addr, requests, responses })
    }
}

/// Converts a stream's final error. A transient failure never rules out that unacknowledged batches were stored, by an
/// earlier attempt or further along the pipeline.
fn stream_error(error: Error) -> Error {
    let denies_effect = error.is_surely_not_done() || matches!(error, Error::PartRetry { .. });
    if denies_effect { error.after_uncertain_attempt() } else { error }
}

/// The acknowledgement of one batch of a stream.
#[derive(Clone, Debug)]
pub struct Answer {
    /// The batch number.
    pub number: u64,
    /// The numbers of stored and duplicate events.
    pub stored: Stored,
}

/// A pipeline of batches that are acknowledged in the order in which they were sent.
///
/// If a batch, the stream or its node fails, the unacknowledged batches are resent in order on a new stream, with the
/// same numbers. Each player's events are stored in the order in which they were sent (P6, ordered).
pub struct AppendStream {
    producer: Producer,
    lane: Option<Lane>,
    waiting: VecDeque<AppendRequest>,
    window: usize,
}

impl AppendStream {
    /// Sends a batch, first waiting if the window is full. `number` must be greater than all earlier numbers.
    ///
    /// Returns the acknowledgements received while waiting. Set `may_grow` if a later run may resend this batch with
    /// more events appended.
    pub async fn send(&mut self, number: u64, events: Vec<Event>, may_grow: bool) -> Result<Vec<Answer>> {
        let mut responses = Vec::new();
        while self.waiting.len() >= self.window {
            responses.push(self.next_response().await?);
        }
        if self.lane.is_none() {
            // A failure is reported when the response is awaited.
            let _ = self.reopen().await;
        }
        let acked_below =
            self.waiting.front().and_then(|first| first.producer.as_ref()).map_or(number, |first| first.number);
        let stamp = BatchId { may_grow, ..self.producer.stamp(number, acked_below) };
        let request = AppendRequest { game: self.producer.game.clone(), producer: Some(stamp), events };
        if let Some(lane) = &self.lane {
            // A failed stream is detected when the response is awaited, and the batch is then resent.
            let _ = lane.requests.send(request.clone()).await;
        }
        self.waiting.push_back(request);
        Ok(responses)
    }

    /// Waits for all outstanding acknowledgements and returns them.
    pub async fn finish(mut self) -> Result<Vec<Answer>> {
        let mut responses = Vec::new();
        while !self.waiting.is_empty() {
            responses.push(self.next_response().await?);
        }
        Ok(responses)
    }

    /// Waits for the oldest batch's acknowledgement, retrying after transient failures.
    async fn next_response(&mut self) -> Result<Answer> {
        let mut backoff = Backoff::new(&self.producer.client);
        let response = loop {
            let opened = if self.lane.is_none() { self.reopen().await } else { Ok(()) };
            let received = match &mut self.lane {
                Some(lane) => lane.responses.message().await.map_err(Error::from),
                None => Err(opened
                    .err()
                    .filter(|error| error.is_denied() || error.retry_after().is_some())
                    .unwrap_or(Error::StreamEnded)),
            };
            let error = match received {
                Ok(Some(response)) => break response,
                Ok(None) => Error::StreamEnded,
                Err(error) => error,
            };
            if let Some(lane) = self.lane.take() {
                tracing::debug!(%error, addr = lane.addr, "append stream failed");
                self.producer.client.nodes.failed(&lane.addr);
            }
            if !error.is_retryable() || !backoff.wait(error.retry_after()).await {
                // A revocation ends the stream with batches in flight, which may be stored.
                return Err(if error.is_denied() { error.after_uncertain_attempt() } else { stream_error(error) });
            }
        };
        // The batch stays queued, and the stream stays detached, until the outcome is final. If this future is
        // cancelled or fails with a retryable error, the next call opens a new stream and resends the whole queue.
        let mut lane = self.lane.take();
        let request = self.waiting.front().ok_or(Error::StreamEnded)?;
        let number = request.producer.as_ref().map_or(0, |stamp| stamp.number);
        let mut decided = stored(&response);
        if decided.as_ref().is_err_and(Error::is_retryable) {
            // The node holds back the later batches of this stream, so they are resent on a new one.
            lane = None;
            if let Some(delay) = decided.as_ref().err().and_then(Error::retry_after) {
                tokio::time::sleep(delay.min(self.producer.client.retry_for)).await;
            }
            decided = self.store(request).await;
        }
        if !decided.as_ref().is_err_and(Error::is_retryable) {
            self.waiting.pop_front();
            self.lane = lane;
        }
        Ok(Answer { number, stored: decided.map_err(stream_error)? })
    }

    /// Opens a stream to another node and resends all unacknowledged batches in order.
    async fn reopen(&mut self) -> Result<()> {
        let lane = Lane::open(&self.producer.client, self.window).await?;
        for request in &self.waiting {
            if lane.requests.send(request.clone()).await.is_err() {
                break;
            }
        }
        self.lane = Some(lane);
        Ok(())
    }

    /// Sends one batch outside the stream, with retries. Only the oldest batch may be sent this way, because it has no
    /// predecessor to overtake.
    async fn store(&self, request: &AppendRequest) -> Result<Stored> {
        stored(&self.producer.client.append_batch(request, Repeat::Always).await?)
    }
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use galoo_proto::{command::Appended, data::PartError};
    use tokio::net::TcpListener;
    use tonic::{
        Status,
        body::Body,
        codec::{DecodeBuf, Decoder},
        codegen::http::StatusCode,
    };

    use super::*;

    fn response_with(parts: &[Option<Code>]) -> AppendResponse {
        let part = |failed: &Option<Code>| {
            let result = match failed {
                None => append_part::Result::Appended(Appended { count: 1, ..Default::default() }),
                Some(code) => append_part::Result::Error(PartError { code: (*code).into(), ..Default::default() }),
            };
            AppendPart { shard: 1, events: 1, result: Some(result), notices: Vec::new() }
        };
        AppendResponse { parts: parts.iter().map(part).collect(), ..Default::default() }
    }

    /// The decoder of a stream that ends without a response.
    struct NoResponses;

    impl Decoder for NoResponses {
        type Item = AppendResponse;
        type Error = Status;

        fn decode(&mut self, _: &mut DecodeBuf<'_>) -> Result<Option<AppendResponse>, Status> {
            Ok(None)
        }
    }

    #[tokio::test]
    async fn a_stream_that_ends_as_unavailable_may_have_stored_its_batches() {
        let listener = TcpListener::bind("127.0.0.1:0").await.expect("binds");
        let addr = listener.local_addr().expect("bound").to_string();
        let client = Client::connect(&addr).await.expect("connects").with_deadline(Duration::ZERO);
        let (game, producer_id) = ("g".to_owned(), "p".to_owned());
        let producer = Producer {
            client,
            game,
            producer_id,
            epoch: 0,
            registered_at: Hlc(1),
            is_undoable: false,
            is_untyped: false,
        };
        let (requests, _received) = mpsc::channel(1);
        let responses =
            Streaming::new_response(NoResponses, Body::empty(), StatusCode::SERVICE_UNAVAILABLE, None, None);
        let lane = Some(Lane { addr, requests, responses });
        let mut stream = AppendStream { producer, lane, waiting: VecDeque::new(), window: 1 };
        stream.send(0, Vec::new(), false).await.expect("is sent");
        let error = stream.finish().await.expect_err("fails");
        assert!(matches!(error, Error::Status { code: tonic::Code::Unknown, .. }), "{error:?}");
    }

    #[test]
    fn a_batch_is_sent_again_until_each_part_is_decided() {
        let (stored, unknown, retry, rejected) =
            (None, Some(Code::OutcomeUnknown), Some(Code::Retry), Some(Code::Rejected));
        // Each case has the parts' results, then whether the batch is retried with and without a batch number.
        let cases: [(&[_], bool, bool); 7] = [
            (&[stored, stored], false, false),
            (&[stored, unknown], true, false),
            (&[unknown], true, false),
            (&[stored, retry], true, false),
            (&[retry, unknown], true, false),
            (&[retry, retry], true, true),
            (&[stored, rejected], false, false),
        ];
        for (parts, numbered, plain) in cases {
            for (repeat, again) in [(Repeat::Always, numbered), (Repeat::IfNotDone, plain)] {
                let decided = decided(response_with(parts), repeat);
                assert_eq!(decided.is_err_and(|error| repeat.allows(&error)), again, "{parts:?}, {again} expected");
            }
        }
    }
}
