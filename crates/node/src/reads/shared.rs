//! The state that the snapshot reads of a game share on one node: their queue, and the latest snapshot.
//!
//! A snapshot pins old rows and files, so it is retained only while reads wait for it or may accept its age.

use std::{
    collections::HashMap,
    ops::Deref,
    sync::{Arc, Mutex, MutexGuard, Weak},
    time::Duration,
};

use galoo_cluster::meta::MetaState;
use galoo_proto::{Hlc, Token, TokenRange};
use galoo_storage::view::View;
use tokio::time::Instant;

use super::{
    locks::locks_in,
    snapshots::{Content, Staleness},
};
use crate::{NodeError, Reads};

/// How long reads of the whole game skip the check after it has failed.
const BUSY_FOR: Duration = Duration::from_secs(1);
/// Each pause uses up this multiple of its duration from the game's schedule, so this node's reads pause the game for
/// at most a fifth of the time.
const SCHEDULE_FACTOR: u32 = 5;
/// How far the schedule may run ahead before reads wait, so that a few queries in a row are not delayed.
const SCHEDULE_BURST: Duration = Duration::from_secs(1);
/// The longest wait between two pauses.
pub(super) const GAP_MAX: Duration = Duration::from_millis(250);

/// The circumstances in which a snapshot was begun.
pub(crate) struct Origin {
    began: Instant,
    meta: Weak<MetaState>,
    remote_failures: u64,
}

/// A snapshot of a whole game.
pub(crate) struct Snapshot {
    pub(crate) views: Vec<View>,
    origin: Origin,
    /// Each shard's range and timestamp before transactions were overlaid.
    timestamps: Vec<(TokenRange, Hlc)>,
    /// The tokens of the players that were locked.
    locked: Vec<Token>,
}

impl Snapshot {
    /// Creates a snapshot from its views before and after the overlay of transactions.
    pub(crate) async fn new(origin: Origin, captured: &[View], views: Vec<View>) -> Result<Self, NodeError> {
        let timestamps = captured.iter().map(|view| (view.range(), view.hlc())).collect();
        let locked = locks_in(captured).await?.into_iter().map(|lock| Token(lock.token)).collect();
        Ok(Self { views, origin, timestamps, locked })
    }

    /// Returns a time before the instant that the snapshot shows.
    pub(super) fn began(&self) -> Instant {
        self.origin.began
    }

    /// Returns whether the snapshot is certain to contain a player's write.
    ///
    /// A shard's timestamps grow with its log. Only a transaction takes its version from another shard, and it has
    /// locked the player before that version.
    fn includes(&self, token: Token, version: Hlc) -> bool {
        self.timestamps.iter().any(|(range, hlc)| range.contains(token) && *hlc >= version)
            && !self.locked.contains(&token)
    }
}

impl Reads {
    pub(super) fn snapshot_origin(&self) -> Origin {
        let meta = Arc::downgrade(&self.local.meta());
        Origin { began: Instant::now(), meta, remote_failures: self.remote_cache.failures() }
    }

    /// Returns whether a read that began at `began` accepts an earlier snapshot.
    pub(super) fn may_reuse(&self, snapshot: &Snapshot, began: Instant, staleness: Staleness) -> bool {
        let Staleness { age_max, not_before, includes } = staleness;
        let is_served = |view: &View| {
            let peer = view.remote_location().map(|location| self.local.transport().peer(location.node));
            peer.is_none_or(|peer| peer.is_some_and(|peer| peer.is_connected()))
        };
        snapshot.began() + age_max > began
            && not_before.is_none_or(|time| snapshot.began().into_std() > time)
            && includes.is_none_or(|(token, version)| snapshot.includes(token, version))
            // The views must match the catalog, in which the game may even have been replaced.
            && Weak::as_ptr(&snapshot.origin.meta) == Arc::as_ptr(&self.local.meta())
            // A node that has restarted no longer serves its part.
            && snapshot.origin.remote_failures == self.remote_cache.failures()
            && snapshot.views.iter().all(is_served)
    }
}

/// The shared state of each game that has been read recently.
#[derive(Default)]
pub(crate) struct SharedSnapshots(Mutex<HashMap<(String, Content), Arc<GameSnapshots>>>);

impl SharedSnapshots {
    fn lock(&self) -> MutexGuard<'_, HashMap<(String, Content), Arc<GameSnapshots>>> {
        self.0.lock().expect("shared snapshots lock poisoned")
    }

    /// Registers a read that accepts snapshots of up to `age_max`.
    pub(super) fn enter(&self, game: &str, content: Content, age_max: Duration) -> ActiveRead {
        let shared = self.lock().entry((game.to_owned(), content)).or_default().clone();
        let mut state = shared.lock();
        state.retained_until = state.retained_until.max(Instant::now() + age_max);
        drop(state);
        ActiveRead(shared)
    }

    /// Releases the snapshots that no read can use any more, and forgets idle games.
    pub(super) fn sweep(&self) {
        let now = Instant::now();
        self.lock().retain(|_, shared| {
            shared.release_unneeded();
            let state = shared.lock();
            Arc::strong_count(shared) > 1 || state.latest.is_some() || state.busy_until.max(state.used_until) > now
        });
    }
}

/// The state that the reads of one game and one kind of content share.
#[derive(Default)]
pub(crate) struct GameSnapshots {
    /// Held by the read that may hold or pause the game's groups.
    permit: tokio::sync::Mutex<()>,
    state: Mutex<State>,
}

struct State {
    latest: Option<Arc<Snapshot>>,
    /// The time until which reads may accept the latest snapshot.
    retained_until: Instant,
    /// The number of reads that wait for the permit or have it.
    queued: usize,
    busy_until: Instant,
    /// The time up to which earlier pauses have used the schedule.
    used_until: Instant,
}

impl Default for State {
    fn default() -> Self {
        let now = Instant::now();
        Self { latest: None, retained_until: now, queued: 0, busy_until: now, used_until: now }
    }
}

impl GameSnapshots {
    fn lock(&self) -> MutexGuard<'_, State> {
        self.state.lock().expect("game snapshots lock poisoned")
    }

    pub(crate) fn latest(&self) -> Option<Arc<Snapshot>> {
        self.lock().latest.clone()
    }

    /// Offers a snapshot to other reads, unless a later one exists.
    pub(super) fn publish(&self, snapshot: Snapshot) {
        let mut state = self.lock();
        if state.latest.as_ref().is_none_or(|latest| latest.began() < snapshot.began()) {
            state.latest = Some(Arc::new(snapshot));
        }
    }

    fn release_unneeded(&self) {
        let mut state = self.lock();
        if state.latest.is_some() && state.queued == 0 && state.retained_until <= Instant::now() {
            state.latest = None;
        }
    }

    /// Returns whether a check of the whole game has failed recently.
    pub(super) fn is_busy(&self) -> bool {
        self.lock().busy_until > Instant::now()
    }

    pub(super) fn note_busy(&self) {
        self.lock().busy_until = Instant::now() + BUSY_FOR;
    }

    /// Waits until earlier reads have taken their snapshots. The result is the permit to take one.
    pub(super) async fn acquire_permit(&self) -> impl Send {
        self.lock().queued += 1;
        let queued = Queued(self);
        (self.permit.lock().await, queued)
    }

    /// Returns whether other reads wait behind the one with the permit.
    pub(super) fn has_waiting_reads(&self) -> bool {
        self.lock().queued > 1
    }

    /// Runs work that pauses the game, after waiting if earlier pauses have used up the schedule.
    pub(super) async fn in_pause_schedule<T>(&self, work: impl Future<Output = T>) -> T {
        let used_until = self.lock().used_until;
        if let Some(gap) = used_until.saturating_duration_since(Instant::now()).checked_sub(SCHEDULE_BURST) {
            tokio::time::sleep(gap).await;
        }
        let since = Instant::now();
        let result = work.await;
        let used_until = used_until.max(since) + SCHEDULE_FACTOR * since.elapsed();
        self.lock().used_until = used_until.min(Instant::now() + SCHEDULE_BURST + GAP_MAX);
        result
    }
}

/// A read's position in a game's queue.
struct Queued<'a>(&'a GameSnapshots);

impl Drop for Queued<'_> {
    fn drop(&mut self) {
        self.0.lock().queued -= 1;
    }
}

/// A read's handle to the shared state.
pub(crate) struct ActiveRead(Arc<GameSnapshots>);

impl Deref for ActiveRead {
    type Target = Arc<GameSnapshots>;

    fn deref(&self) -> &Self::Target {
        &self.0
    }
}

impl Drop for ActiveRead {
    fn drop(&mut self) {
        self.0.release_unneeded();
    }
}
