//! Cache warming for rollups that are read repeatedly. New events are folded in the background as they arrive, instead
//! of by the next reader.
//!
//! Otherwise a dashboard panel that refreshes every five seconds would first have to fold five seconds of events each
//! time. Warming does the same work earlier, so it does not change any result.

use std::{
    collections::HashMap,
    sync::{
        Arc, Mutex, PoisonError,
        atomic::{AtomicBool, Ordering},
    },
    time::{Duration, Instant},
};

use galoo_proto::{RollupId, ShardId};

use super::{Parts, Slice, cache::RollupCache};
use crate::{Result, rollup::maintain::scope::ScopedView, view::View};

/// A slice that is read twice within this period is kept warm for the same period after its last read.
const WARM: Duration = Duration::from_secs(70);
/// The maximum number of reads tracked. Further reads are not warmed.
const READS_MAX: usize = 128;

/// A rollup read that may be repeated.
#[derive(Clone, Debug)]
pub struct RecentRead {
    /// The shards that were read, in the order of their views.
    pub shards: Vec<ShardId>,
    slice: Slice,
    at: Instant,
    is_repeated: bool,
    /// Whether the merged cells have been restored since the read.
    is_restored: Arc<AtomicBool>,
}

/// The last read of each combination of rollup, tier and parts, and of each shard's summaries.
#[derive(Debug, Default)]
pub struct LastReads {
    slices: Mutex<HashMap<(RollupId, usize, Parts), RecentRead>>,
    summaries: Mutex<HashMap<ShardId, Instant>>,
}

impl LastReads {
    /// Records a read of a summary of a shard on this node.
    pub(in crate::features::rollup) fn note_summary(&self, shard: ShardId, at: Instant) {
        self.summaries.lock().unwrap_or_else(PoisonError::into_inner).insert(shard, at);
    }

    /// Returns the shards whose summaries are expected to be read again.
    pub fn expected_summaries(&self, now: Instant) -> Vec<ShardId> {
        let mut reads = self.summaries.lock().unwrap_or_else(PoisonError::into_inner);
        reads.retain(|_, at| now < *at + WARM);
        reads.keys().copied().collect()
    }

    /// Records a read if all its shards are on this node.
    pub(in crate::features::rollup) fn note(&self, views: &[View], slice: &Slice, at: Instant) {
        let key = (slice.definition.id, slice.tier, slice.parts);
        let mut reads = self.slices.lock().unwrap_or_else(PoisonError::into_inner);
        let last = reads.remove(&key);
        if reads.len() < READS_MAX && views.iter().all(|view| view.remote_location().is_none()) {
            let is_repeated = last.is_some_and(|last| at < last.at + WARM);
            let shards = views.iter().map(View::shard).collect();
            reads
                .insert(key, RecentRead { shards, slice: slice.clone(), at, is_repeated, is_restored: Arc::default() });
        }
    }

    /// Returns the reads that are expected to be repeated.
    pub fn expected(&self, now: Instant) -> Vec<RecentRead> {
        let mut reads = self.slices.lock().unwrap_or_else(PoisonError::into_inner);
        reads.retain(|_, read| now < read.at + WARM);
        reads.values().filter(|read| read.is_repeated).cloned().collect()
    }
}

impl RecentRead {
    /// Caches the partials that a repeat of this read on `views` would have to fold.
    pub fn warm(&self, views: &[View], cache: &RollupCache) -> Result<()> {
        let definition = &self.slice.definition;
        for view in views {
            // A dropped rollup has no watermark, so all events would appear to be unmaterialized.
            if view.rollup(definition.id)?.is_none() {
                return Ok(());
            }
        }
        // A correction replaces the merged cells. So may every alias, or an eviction, hence the limit of one per read.
        cache
            .warm(&self.slice, &ScopedView::all(views, definition)?, || !self.is_restored.swap(true, Ordering::Relaxed))
    }
}
