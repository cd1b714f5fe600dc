//! Divides a game's events into batches and delivers them, one at a time.
//!
//! ```text
//! scan until a threshold is reached -> commit the intent -> deliver, with retries -> scan -> commit the
//!                                                                                    confirmation and the next intent
//! ```
//!
//! A sink that accumulates events only counts them, and reads them again when the batch is complete. A retry also reads
//! its batch again. So a waiting sink holds no events in memory.
//!
//! The checkpoint's state is the protobuf encoding of [`State`].

use std::{sync::Arc, time::Duration};

use galoo_node::{LastSeqWatch, Node, NodeError, unix_ms};
use galoo_proto::{GameId, Hlc, ShardId, data::ShardPosition, limits::EVENT_BYTES_MAX, pipes::Sink};
use galoo_storage::view::View;
use prost::Message;
use tokio::time::{Instant, sleep, timeout};

use super::{
    BATCH_BYTES_MAX, Batch, Destination, Rejected, SinkEvent, positions,
    reader::{self, Feed, Found, Scanner},
};
use crate::{
    backoff,
    budget::{Pool, Reservation},
    checkpoint::{Change, Checkpoint},
    error::{PipeError, blocking},
    runner::Context,
};

/// A batch ends after this many sequence numbers, which bounds the time to read it again.
const BATCH_SEQS_MAX: u64 = 5_000_000;
/// How long a position that has only passed skipped events may remain uncommitted.
const SKIP_COMMIT_DELAY: Duration = Duration::from_millis(500);
/// Interval between the scans of a sink that accumulates events, and of one whose filter skips all of them.
const SCAN_INTERVAL: Duration = Duration::from_millis(50);
/// Interval between scans while a node does not report the new events of its shards.
const POLL: Duration = Duration::from_millis(500);
/// The longest time for which scans skip the shards that have reported nothing new.
const COMPLETE_SCAN_INTERVAL: Duration = Duration::from_secs(5);
/// Interval between scans while the replicas report nothing new, in case one of them has fallen behind.
const IDLE_MAX: Duration = Duration::from_secs(60);
/// Maximum delay that a destination may request.
const RETRY_AFTER_MAX: Duration = Duration::from_secs(3_600);

#[derive(Clone, PartialEq, Message)]
struct State {
    /// The events up to here have been delivered, skipped or reported.
    #[prost(message, repeated, tag = "1")]
    position: Vec<ShardPosition>,
    /// The number of the open batch, or else of the last one.
    #[prost(uint64, tag = "2")]
    number: u64,
    /// The open batch, which starts at `position`.
    #[prost(message, optional, tag = "3")]
    intent: Option<Intent>,
    /// See [`Scanner::backlog`].
    #[prost(message, repeated, tag = "4")]
    backlog: Vec<ShardPosition>,
    /// See [`Found::caught_up_ms`].
    #[prost(uint64, tag = "5")]
    caught_up_ms: u64,
    /// The destination has later batches of this sink than the checkpoint; see [`PipeError::Behind`].
    #[prost(bool, tag = "6")]
    is_behind: bool,
}

#[derive(Clone, PartialEq, Message)]
struct Intent {
    #[prost(message, repeated, tag = "1")]
    through: Vec<ShardPosition>,
    #[prost(uint64, tag = "2")]
    created_ms: u64,
    /// The number of events when the batch was formed.
    #[prost(uint64, tag = "3")]
    events: u64,
    /// The sum of their sizes.
    #[prost(uint64, tag = "4")]
    bytes: u64,
    /// The number of failed attempts.
    #[prost(uint32, tag = "5")]
    failures: u32,
    /// See [`Batch::partitions`].
    #[prost(uint32, tag = "6")]
    partitions: u32,
}

fn decode(sink: &Sink, state: &[u8]) -> Result<State, NodeError> {
    if state.is_empty() {
        return Ok(State { position: sink.start_positions.clone(), ..State::default() });
    }
    State::decode(state).map_err(|error| NodeError::Internal(format!("the sink's checkpoint is corrupt: {error}")))
}

impl State {
    /// Replaces the shard ids from before a restore of the game with the current ones.
    fn with_restored_ids(mut self, node: &Node, game: &str) -> Self {
        let meta = node.meta();
        let Some(game) = meta.game(game).filter(|game| game.restored.is_some()) else { return self };
        let through = self.intent.iter_mut().flat_map(|intent| &mut intent.through);
        for position in self.position.iter_mut().chain(&mut self.backlog).chain(through) {
            let restored = meta.restored_shard(GameId(game.id), ShardId(position.shard));
            position.shard = restored.map_or(position.shard, |shard| shard.0);
        }
        self
    }
}

/// Returns the number of events that a sink has not processed, and when the oldest was stored in Unix milliseconds.
pub(crate) async fn lag(node: &Node, game: &str, sink: &Sink, state: &[u8]) -> Result<(u64, Option<u64>), NodeError> {
    let state = decode(sink, state)?.with_restored_ids(node, game);
    let views = node.reads().game_views(game).await?;
    let log = Feed::of(sink).log();
    blocking(move || Ok(reader::lag(&views, log, &state.position)?)).await
}

/// Delivers a sink's events until an error occurs or the call is cancelled.
pub(crate) async fn run(
    context: &Context,
    sink: &Sink,
    destination: &mut dyn Destination,
    checkpoint: &mut Checkpoint,
) -> Result<(), PipeError> {
    let mut state = decode(sink, checkpoint.state())?.with_restored_ids(&context.node, &context.pipe.game);
    if state.is_behind {
        return Err(PipeError::Behind);
    }
    let thresholds = destination.thresholds();
    let feed = Feed::of(sink);
    if state.caught_up_ms == 0 {
        state.caught_up_ms = Hlc(context.pipe.created_hlc).millis().max(1);
        if sink.from_start {
            state.backlog = positions::ends(&context.node.reads().game_views(&context.pipe.game).await?, feed.log());
        }
    }
    let scanner = Arc::new(Scanner {
        feed,
        events_max: thresholds.events.max(1),
        bytes_max: thresholds.bytes.clamp(1, BATCH_BYTES_MAX),
        retains_events: thresholds.wait.is_zero(),
        backlog: state.backlog.clone().into(),
    });
    let mut driver = Driver {
        context,
        checkpoint,
        scanner,
        wait: thresholds.wait,
        state,
        confirmation: None,
        rotation: 0,
        watch: None,
    };
    let mut events = None;
    let mut is_new = false;
    loop {
        if let Some(intent) = driver.state.intent.clone() {
            driver.deliver(destination, intent, events, is_new).await?;
        }
        events = driver.form_batch().await?;
        is_new = true;
    }
}

/// The events of a batch, and the memory that they occupy.
type Loaded = (Vec<SinkEvent>, Reservation);

struct Driver<'a> {
    context: &'a Context,
    checkpoint: &'a mut Checkpoint,
    scanner: Arc<Scanner>,
    wait: Duration,
    state: State,
    /// The counts and dead letters that the next commit stores.
    confirmation: Option<Change>,
    /// The number of scans in this run.
    rotation: u64,
    /// The watch of the shards, and the time of the last scan of all of them.
    watch: Option<(LastSeqWatch, Instant)>,
}

impl Driver<'_> {
    fn pool(&self) -> &Pool {
        let budget = &self.context.budget;
        if self.wait.is_zero() { &budget.immediate } else { &budget.accumulated }
    }

    /// Opens the shards with events in `(after, through]` if the watch can tell them, and otherwise all. Also returns
    /// whether they are all.
    async fn views(
        &self,
        between: Option<(&[ShardPosition], &[ShardPosition])>,
    ) -> Result<(Vec<View>, bool), PipeError> {
        let selected = match (&self.watch, between) {
            (Some((watch, _)), Some((after, through))) => watch.views_between(after, through).await?,
            _ => None,
        };
        let opened = match selected {
            Some(views) => (views, false),
            None => (self.context.node.reads().game_views(&self.context.pipe.game).await?, true),
        };
        // The game may have been dropped, and its name reused.
        self.checkpoint.check_declaration()?;
        Ok(opened)
    }

    /// Waits until the game may have events after `position`.
    async fn wait_for_events(&mut self, position: &[ShardPosition]) {
        if let Some((watch, _)) = &mut self.watch
            && watch.wait_for_events(position).await
        {
            return;
        }
        sleep(POLL).await;
    }

    async fn commit(&mut self, error: String) -> Result<(), PipeError> {
        let change = self.confirmation.take().unwrap_or_default();
        self.checkpoint.commit(Change { state: self.state.encode_to_vec(), error, ..change }).await
    }

    /// Adds a dead letter for missing events to the next commit.
    fn report_missing(&mut self, reason: String) {
        self.confirmation.get_or_insert_default().dead_letters.push(Rejected::new(reason, ""));
    }

    /// Takes over the result of the scans, for the next commit.
    fn accept(&mut self, found: &mut Found) {
        self.state.caught_up_ms = found.caught_up_ms;
        let expired = std::mem::take(&mut found.expired);
        if expired > 0 {
            self.report_missing(format!("up to {expired} events expired under the game's retention before delivery"));
        }
        for gap in std::mem::take(&mut found.gaps) {
            self.report_missing(format!("state changes may be missing: {gap}"));
        }
    }

    /// Scans until a batch is complete, and commits its intent. Returns its events if they are in memory.
    async fn form_batch(&mut self) -> Result<Option<Loaded>, PipeError> {
        let through = self.state.position.clone();
        let caught_up_ms = self.state.caught_up_ms;
        let mut found = Found { through, caught_up_ms, ..Found::default() };
        // When the batch is due, or, while it is empty, when the position is.
        let mut batch_due = None;
        let mut position_due = None;
        loop {
            let seqs_before = found.seqs;
            let reservation;
            (found, reservation) = self.scan(found).await?;
            let now = Instant::now();
            self.context.set_oldest(found.oldest_ms);
            if let Some(oldest_ms) = found.oldest_ms {
                let age = Duration::from_millis(unix_ms().saturating_sub(oldest_ms));
                let due = *batch_due.get_or_insert(now + self.wait.saturating_sub(age));
                let is_due = self.scanner.retains_events || (found.is_at_end && now >= due);
                if is_due || self.scanner.is_full(&found) || found.seqs >= BATCH_SEQS_MAX {
                    self.open_batch(&mut found).await?;
                    return Ok(self.scanner.retains_events.then_some((found.events, reservation)));
                }
            } else if found.seqs > 0 {
                position_due.get_or_insert(now + SKIP_COMMIT_DELAY);
            }
            drop(reservation);
            let has_advanced = found.seqs > seqs_before;
            if found.count == 0 && position_due.is_some_and(|due| now >= due) {
                self.state.position = found.through.clone();
                self.accept(&mut found);
                self.confirmation.get_or_insert_default();
                (found.seqs, position_due) = (0, None);
            }
            if self.confirmation.is_some() || !self.checkpoint.error().is_empty() {
                self.commit(String::new()).await?;
            }
            if found.is_at_end {
                let due = batch_due.or(position_due).unwrap_or(now + IDLE_MAX).min(now + IDLE_MAX);
                if has_advanced {
                    sleep(SCAN_INTERVAL).await;
                }
                let wait = self.wait_for_events(&found.through);
                let _ = timeout(due.saturating_duration_since(Instant::now()), wait).await;
            }
        }
    }

    async fn scan(&mut self, mut found: Found) -> Result<(Found, Reservation), PipeError> {
        let began_ms = unix_ms();
        let recent = self.watch.as_ref().filter(|(_, scanned)| scanned.elapsed() < COMPLETE_SCAN_INTERVAL);
        let ends = recent.map(|(watch, _)| watch.ends());
        let (views, is_complete) = self.views(ends.as_deref().map(|ends| (&found.through[..], ends))).await?;
        if is_complete {
            let is_current = |watch: &LastSeqWatch| !watch.has_ended() && watch.ends().len() == views.len();
            let watch = self.watch.take().map(|(watch, _)| watch).filter(is_current);
            let log = self.scanner.feed.log();
            let restart = || self.context.node.reads().watch_last_seqs(&self.context.pipe.game, &views, log);
            self.watch = Some((watch.unwrap_or_else(restart), Instant::now()));
        }
        let bytes = if self.scanner.retains_events { self.scanner.bytes_max + EVENT_BYTES_MAX } else { 0 };
        let mut reservation = self.pool().reserve(bytes).await?;
        self.rotation += 1;
        let scanner = self.scanner.clone();
        let rotation = self.rotation;
        let scan = move || {
            scanner.scan(&views, is_complete, &mut found, rotation)?;
            Ok(found)
        };
        let mut found = self.context.budget.run(scan).await?;
        reservation.shrink_to(found.bytes);
        if found.is_at_end && is_complete {
            found.caught_up_ms = began_ms;
        }
        Ok((found, reservation))
    }

    async fn open_batch(&mut self, found: &mut Found) -> Result<(), PipeError> {
        self.accept(found);
        self.state.number += 1;
        let through = found.through.clone();
        let events = found.count as u64;
        let bytes = found.bytes as u64;
        let Context { node, pipe, .. } = self.context;
        let partitions = pipe.topic().and_then(|name| Some(node.meta().topic(name)?.partitions)).unwrap_or(0);
        self.state.intent = Some(Intent { through, created_ms: unix_ms(), events, bytes, failures: 0, partitions });
        self.commit(String::new()).await
    }

    async fn read(&self, intent: &Intent) -> Result<Loaded, PipeError> {
        let reservation = self.pool().reserve(intent.bytes as usize).await?;
        let (views, _) = self.views(Some((&self.state.position, &intent.through))).await?;
        let scanner = self.scanner.clone();
        let after = self.state.position.clone();
        let through = intent.through.clone();
        let read = move || Ok(reader::read(&views, &scanner.feed, &after, &through)?);
        Ok((self.context.budget.run(read).await?, reservation))
    }

    /// Delivers the open batch, and leaves its confirmation for the next commit. It `is_new` if this run has formed it.
    async fn deliver(
        &mut self,
        destination: &mut dyn Destination,
        mut intent: Intent,
        mut loaded: Option<Loaded>,
        is_new: bool,
    ) -> Result<(), PipeError> {
        let (count, dead_letters) = loop {
            let (mut events, reservation) = match loaded.take() {
                Some(loaded) => loaded,
                None => self.read(&intent).await?,
            };
            if events.is_empty() {
                break (0, Vec::new());
            }
            self.context.set_oldest(events.iter().map(|event| event.ingest_time_ms.cast_unsigned()).min());
            let game = self.context.pipe.game.clone();
            let prefix = super::event_id_prefix(&self.context.node, &game);
            // The game may have been dropped since the events were read.
            self.checkpoint.check_declaration()?;
            events.iter_mut().for_each(|event| event.game_id = prefix);
            let count = events.len() as u64;
            let Intent { created_ms, partitions, .. } = intent;
            let is_new = is_new && intent.failures == 0;
            let batch = Batch { game, number: self.state.number, created_ms, partitions, is_new, events };
            let retry = match destination.deliver(batch, intent.failures.saturating_add(1)).await {
                Ok(dead_letters) => break (count, dead_letters),
                Err(retry) => retry,
            };
            drop(reservation);
            metrics::counter!("galoo_pipe_failures_total", "kind" => "sink").increment(1);
            intent.failures = intent.failures.saturating_add(1);
            self.state.intent = Some(intent.clone());
            self.state.is_behind = retry.is_behind;
            self.commit(retry.message).await?;
            if retry.is_behind {
                return Err(PipeError::Behind);
            }
            sleep(retry.after.unwrap_or_else(|| backoff::delay(intent.failures)).min(RETRY_AFTER_MAX)).await;
        };
        let delivered = count.saturating_sub(dead_letters.len() as u64);
        self.confirmation = Some(Change { delivered, dead_letters, ..Change::default() });
        (self.state.position, self.state.intent) = (intent.through, None);
        if count < intent.events {
            let missing = intent.events - count;
            let number = self.state.number;
            self.report_missing(format!(
                "{missing} events of batch {number} expired or were erased before it was confirmed"
            ));
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_stored_state_is_stable() {
        let at = |seq| vec![ShardPosition { shard: 1, seq }];
        let intent = Intent { through: at(3), created_ms: 4, events: 5, bytes: 6, failures: 7, partitions: 0 };
        let state = State {
            position: at(2),
            number: 8,
            intent: Some(intent),
            backlog: at(9),
            caught_up_ms: 10,
            is_behind: false,
        };
        let golden = [
            10, 4, 8, 1, 16, 2, 16, 8, 26, 14, 10, 4, 8, 1, 16, 3, 16, 4, 24, 5, 32, 6, 40, 7, 34, 4, 8, 1, 16, 9, 40,
            10,
        ];
        assert_eq!(state.encode_to_vec(), golden);
        let sink = Sink { start_positions: at(1), ..Sink::default() };
        assert_eq!((decode(&sink, &golden).unwrap(), decode(&sink, &[]).unwrap().position), (state, at(1)));
    }
}
