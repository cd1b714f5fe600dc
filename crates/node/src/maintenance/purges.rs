//! Decides when a shard's files are rewritten without erased and deleted events.
//!
//! Events are hidden at once, but one player's are spread over most of a shard's files. So a shard that has begun such
//! a *purge* collects further erasures and deletions for a while, and removes them together. A restart ends the wait.

use std::{
    collections::HashMap,
    sync::{Mutex, MutexGuard},
    time::{Duration, Instant},
};

use galoo_proto::{
    Hlc, ShardId,
    limits::{ERASURE_TIMES_MAX, ERASURES_MAX},
};
use galoo_storage::{
    engine::{Engine, Family},
    erasure::Erasures,
    key,
    view::{Source, View},
};

/// The minimum time between the starts of two purges of a shard.
const INTERVAL: Duration = Duration::from_secs(15 * 60);
/// A shard with less data does not wait, because its purge costs little.
const SHARD_BYTES_MIN: u64 = 4 << 20;

/// Returns whether a shard's pending erasures approach one of the limits at which a node rejects further ones.
pub(super) fn is_crowded(erasures: &Erasures) -> bool {
    erasures.len() >= ERASURES_MAX / 4
        || erasures.players().any(|(player, _)| erasures.times(player) >= ERASURE_TIMES_MAX / 4)
}

/// The start of each shard's latest purge, and the time of the last change that it removes.
#[derive(Debug, Default)]
pub(crate) struct Purges(Mutex<HashMap<ShardId, (Instant, Hlc)>>);

impl Purges {
    fn lock(&self) -> MutexGuard<'_, HashMap<ShardId, (Instant, Hlc)>> {
        self.0.lock().expect("purge lock poisoned")
    }

    /// Starts a purge of everything that a view hides.
    pub(crate) fn begin(&self, view: &View) {
        self.lock().insert(view.shard(), (Instant::now(), view.last_hidden()));
    }

    /// Returns the time up to which erasures and deletions justify a rewrite. Starts a purge if one is due.
    pub(crate) fn due(&self, view: &View, engine: &dyn Engine) -> galoo_storage::Result<Hlc> {
        let erasures = view.erasures()?;
        if erasures.hides_nothing() {
            return Ok(view.last_hidden());
        }
        let file_bytes = |source: &Source| if let Source::Segment(segment) = source { segment.file_bytes } else { 0 };
        // A purge also rewrites the files with the player's cells, and all tables and indexes.
        let rows = key::keyspace_range(view.keyspace());
        let row_bytes =
            [Family::Cells, Family::History, Family::Producers].map(|family| engine.file_bytes(family, &rows));
        let is_small = view.sources()?.iter().map(file_bytes).chain(row_bytes).sum::<u64>() < SHARD_BYTES_MIN;
        Ok(self.advance(view.shard(), view.last_hidden(), is_small || is_crowded(&erasures), Instant::now()))
    }

    fn advance(&self, shard: ShardId, last_hidden: Hlc, is_urgent: bool, now: Instant) -> Hlc {
        let mut shards = self.lock();
        let (started, through) = shards.entry(shard).or_insert((now, last_hidden));
        if last_hidden > *through && (is_urgent || now >= *started + INTERVAL) {
            (*started, *through) = (now, last_hidden);
        }
        *through
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_the_first_change_after_a_pause_is_purged_at_once() {
        let purges = Purges::default();
        let start = Instant::now();
        let due = |hlc, minutes: u64, is_urgent| {
            purges.advance(ShardId(1), Hlc(hlc), is_urgent, start + Duration::from_secs(60 * minutes)).0
        };
        assert_eq!([due(1, 0, false), due(2, 1, false), due(3, 14, false), due(3, 15, false)], [1, 1, 1, 3]);
        assert_eq!([due(3, 100, false), due(4, 101, false), due(5, 102, false), due(6, 103, true)], [3, 4, 4, 6]);
    }
}
