//! A bounded event buffer that a background task sends in batches.
//!
//! The task sends one batch at a time, which keeps each player's events in order. An event holds its share of the
//! buffer's capacity until it is stored or reported as failed.

use std::{
    sync::Arc,
    time::{Duration, UNIX_EPOCH},
};

use galoo_proto::limits::{BATCH_EVENTS_MAX, EVENT_BYTES_MAX};
use tokio::{
    sync::{OwnedSemaphorePermit, Semaphore, mpsc, oneshot},
    time::Instant,
};
use tonic::Code;

use super::{Error, Event, Game, Result};

/// A batch takes no more events once it reaches this size.
const BATCH_BYTES: usize = 1 << 20;
/// The memory that an event needs in addition to its text.
const EVENT_OVERHEAD_BYTES: usize = 200;
/// The capacity that the largest valid event needs, with its ids and overhead.
const EVENT_COST_MAX: usize = EVENT_BYTES_MAX + 1_024;
/// The smallest capacity. It fits any event beside a partial batch, so a push never waits for the interval.
const CAPACITY_BYTES_MIN: usize = 3 << 20;
const CAPACITY_BYTES_MAX: usize = 1 << 28;
const INTERVAL_MAX: Duration = Duration::from_secs(3_600);

type OnFailure = Box<dyn FnMut(&[Event], &Error) + Send>;

/// The settings of a [`Buffer`]. A value outside its range is clamped.
pub struct BufferOptions {
    batch_events: usize,
    interval: Duration,
    capacity_bytes: usize,
    on_failure: OnFailure,
}

impl Default for BufferOptions {
    fn default() -> Self {
        let log = |events: &[Event], error: &Error| {
            tracing::warn!(%error, events = events.len(), "buffered events failed");
        };
        Self {
            batch_events: 1_000,
            interval: Duration::from_secs(1),
            capacity_bytes: 16 << 20,
            on_failure: Box::new(log),
        }
    }
}

impl BufferOptions {
    /// Sends a batch when it has this many events: 1 to 10,000, by default 1,000. A batch also ends at 1 MiB.
    pub fn batch_events(self, events: usize) -> Self {
        Self { batch_events: events.clamp(1, BATCH_EVENTS_MAX), ..self }
    }

    /// Sends a partial batch after this time: at most an hour, by default one second.
    pub fn interval(self, interval: Duration) -> Self {
        Self { interval: interval.min(INTERVAL_MAX), ..self }
    }

    /// Limits the memory of the unsent events: 3 to 256 MiB, by default 16 MiB.
    pub fn capacity_bytes(self, bytes: usize) -> Self {
        Self { capacity_bytes: bytes.clamp(CAPACITY_BYTES_MIN, CAPACITY_BYTES_MAX), ..self }
    }

    /// Sets the callback for events that are invalid or were not acknowledged before the client's deadline. It must not
    /// block. The default logs a warning.
    ///
    /// After [`Error::OutcomeUnknown`], the callback's events can be resent safely with [`Game::append_with_key`] and
    /// the error's key.
    pub fn on_failure(self, callback: impl FnMut(&[Event], &Error) + Send + 'static) -> Self {
        Self { on_failure: Box::new(callback), ..self }
    }
}

/// Collects events and stores them in the background, once and in order for each player.
///
/// Call [`Buffer::close`] before the program exits. A dropped buffer keeps sending only while the runtime runs.
///
/// ```no_run
/// use galoo_client::game::{BufferOptions, Event};
///
/// # async fn example(game: galoo_client::game::Game) -> galoo_client::game::Result<()> {
/// let buffer = game.buffer(BufferOptions::default());
/// buffer.push(Event::new("ann", "jump")).await?;
/// buffer.close().await?;
/// # Ok(())
/// # }
/// ```
pub struct Buffer {
    /// `capacity` bounds the events in this queue.
    queue: mpsc::UnboundedSender<Message>,
    /// One permit per free byte.
    capacity: Arc<Semaphore>,
}

enum Message {
    Event(Event, OwnedSemaphorePermit),
    Flush(oneshot::Sender<Result<()>>),
}

impl Game {
    /// Creates an event buffer and spawns its task. Panics outside a Tokio runtime.
    pub fn buffer(&self, options: BufferOptions) -> Buffer {
        let (queue, received) = mpsc::unbounded_channel();
        let capacity = Arc::new(Semaphore::new(options.capacity_bytes));
        let sender = Sender { game: self.clone(), options, batch: Vec::new(), permits: Vec::new(), failed: None };
        tokio::spawn(sender.run(received));
        Buffer { queue, capacity }
    }
}

/// Returns the capacity that an event needs.
fn cost(event: &Event) -> Result<u32> {
    let id_bytes = event.id.as_ref().map_or(0, String::len);
    let bytes = event.player_id.len() + event.event_type.len() + event.properties.0.len() + id_bytes;
    let cost = Some(bytes + EVENT_OVERHEAD_BYTES).filter(|cost| *cost <= EVENT_COST_MAX);
    cost.and_then(|cost| u32::try_from(cost).ok())
        .ok_or_else(|| Error::Invalid(format!("event has {bytes} bytes; the limit is {EVENT_BYTES_MAX}")))
}

/// Sets a missing event time to the current time.
fn stamped(event: Event) -> Event {
    let now_ms = || i64::try_from(UNIX_EPOCH.elapsed().unwrap_or_default().as_millis()).unwrap_or(i64::MAX);
    let time_ms = event.time_ms.unwrap_or_else(now_ms);
    event.with_time_ms(time_ms)
}

impl Buffer {
    /// Adds an event, waiting while the buffer is full. An event without a time gets the current time.
    pub async fn push(&self, event: Event) -> Result<()> {
        let (cost, event) = (cost(&event)?, stamped(event));
        let permit = self.capacity.clone().acquire_many_owned(cost).await.map_err(|_| Error::BufferStopped)?;
        self.queue.send(Message::Event(event, permit)).map_err(|_| Error::BufferStopped)
    }

    /// Like [`Buffer::push`], but fails with [`Error::BufferFull`] instead of waiting.
    pub fn try_push(&self, event: Event) -> Result<()> {
        let permit = self.capacity.clone().try_acquire_many_owned(cost(&event)?).map_err(|_| Error::BufferFull)?;
        self.queue.send(Message::Event(stamped(event), permit)).map_err(|_| Error::BufferStopped)
    }

    /// Waits until every earlier event is stored or has failed. Returns [`Error::EventsFailed`] if any event has failed
    /// since the last flush. While the cluster is unavailable, each batch takes until the client's deadline.
    pub async fn flush(&self) -> Result<()> {
        let (reply, flushed) = oneshot::channel();
        self.queue.send(Message::Flush(reply)).map_err(|_| Error::BufferStopped)?;
        flushed.await.unwrap_or(Err(Error::BufferStopped))
    }

    /// Flushes the buffer and stops its task.
    pub async fn close(self) -> Result<()> {
        self.flush().await
    }
}

/// The state of a buffer's background task.
struct Sender {
    game: Game,
    options: BufferOptions,
    batch: Vec<Event>,
    permits: Vec<OwnedSemaphorePermit>,
    /// The number of failed events that no flush has reported, and the first error.
    failed: Option<(u64, Error)>,
}

impl Sender {
    async fn run(mut self, mut received: mpsc::UnboundedReceiver<Message>) {
        let (mut due, mut bytes) = (Instant::now(), 0);
        loop {
            let message = if self.batch.is_empty() {
                let message = received.recv().await;
                (due, bytes) = (Instant::now() + self.options.interval, 0);
                Ok(message)
            } else {
                tokio::time::timeout_at(due, received.recv()).await
            };
            match message {
                Ok(Some(Message::Event(event, permit))) => {
                    bytes += permit.num_permits();
                    self.batch.push(event);
                    self.permits.push(permit);
                    if self.batch.len() >= self.options.batch_events || bytes >= BATCH_BYTES {
                        self.send().await;
                    }
                }
                Ok(Some(Message::Flush(reply))) => {
                    self.send().await;
                    let failed = self.failed.clone();
                    let error = failed.map(|(count, cause)| Error::EventsFailed { count, cause: Box::new(cause) });
                    // A cancelled flush has reported nothing, so the next one reports its failures.
                    if reply.send(error.map_or(Ok(()), Err)).is_ok() {
                        self.failed = None;
                    }
                }
                Ok(None) => return self.send().await,
                Err(_) => self.send().await,
            }
        }
    }

    /// Sends the current batch. The server refuses a whole batch for one invalid event, so such a batch is bisected
    /// until only the invalid events fail.
    async fn send(&mut self) {
        let mut pending = vec![std::mem::take(&mut self.batch)];
        while let Some(mut events) = pending.pop() {
            if events.is_empty() {
                continue;
            }
            match self.game.append(&events).await {
                Ok(_) => {}
                Err(Error::Request(crate::Error::Status {
                    code: Code::InvalidArgument | Code::OutOfRange, ..
                })) if events.len() > 1 => {
                    let later = events.split_off(events.len() / 2);
                    pending.extend([later, events]);
                }
                Err(error) => {
                    (self.options.on_failure)(&events, &error);
                    self.failed.get_or_insert((0, error)).0 += events.len() as u64;
                }
            }
        }
        self.permits.clear();
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::game::Json;

    #[test]
    fn a_full_buffer_refuses_events_until_earlier_ones_are_sent() {
        let (queue, mut received) = mpsc::unbounded_channel();
        let buffer = Buffer { queue, capacity: Arc::new(Semaphore::new(EVENT_COST_MAX)) };
        let event = |bytes| Event::new("ann", "t").with_properties(Json::from_text("x".repeat(bytes)));
        assert!(matches!(buffer.try_push(event(EVENT_COST_MAX)), Err(Error::Invalid(_))));
        buffer.try_push(event(EVENT_BYTES_MAX)).expect("fits");
        assert!(matches!(buffer.try_push(event(EVENT_BYTES_MAX)), Err(Error::BufferFull)));
        let first = received.try_recv().expect("queued");
        assert!(matches!(&first, Message::Event(event, _) if event.time_ms.is_some()));
        drop(first);
        buffer.try_push(event(EVENT_BYTES_MAX)).expect("fits again");
    }
}
