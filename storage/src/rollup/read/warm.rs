//! Rollups that are read again and again are kept warm: new events are folded for them as they come, and not by the next who asks.
//!
//! A panel that is refreshed every five seconds would else begin with five seconds of events each time. It is the same work, done earlier, by a read that
//! nobody waits for; so it changes no answer.

use std::{
    collections::HashMap,
    sync::{Mutex, PoisonError},
    time::{Duration, Instant},
};

use galoo_proto::{RollupId, ShardId};

use super::{Parts, Slice, cache::RollupCache};
use crate::{Result, rollup::maintain::scope::ScopedView, view::View};

/// What is read twice within so long is kept warm, for so long behind its last read.
const WARM: Duration = Duration::from_secs(70);
/// Reads that are remembered. Others fold for themselves.
const READS_MAX: usize = 128;

/// A read of a rollup that may come again.
#[derive(Clone, Debug)]
pub struct RecentRead {
    /// Of which shards, in the order of their views.
    pub shards: Vec<ShardId>,
    slice: Slice,
    at: Instant,
    is_repeated: bool,
}

/// The last read of each tier's parts.
#[derive(Debug, Default)]
pub struct LastReads(Mutex<HashMap<(RollupId, usize, Parts), RecentRead>>);

impl LastReads {
    /// Remembers a read, if all its shards are on this node.
    pub(in crate::rollup) fn note(&self, views: &[View], slice: &Slice, at: Instant) {
        let key = (slice.definition.id, slice.tier, slice.parts);
        let mut reads = self.0.lock().unwrap_or_else(PoisonError::into_inner);
        let last = reads.remove(&key);
        if reads.len() < READS_MAX && views.iter().all(|view| view.remote_location().is_none()) {
            let is_repeated = last.is_some_and(|last| at < last.at + WARM);
            let shards = views.iter().map(View::shard).collect();
            reads.insert(key, RecentRead { shards, slice: slice.clone(), at, is_repeated });
        }
    }

    /// Returns those that are expected again.
    pub fn expected(&self, now: Instant) -> Vec<RecentRead> {
        let mut reads = self.0.lock().unwrap_or_else(PoisonError::into_inner);
        reads.retain(|_, read| now < read.at + WARM);
        reads.values().filter(|read| read.is_repeated).cloned().collect()
    }
}

impl RecentRead {
    /// Leaves in the cache what the same read of these views of its shards would have to fold.
    pub fn warm(&self, views: &[View], cache: &RollupCache) -> Result<()> {
        let definition = &self.slice.definition;
        for view in views {
            // Of one that was dropped all events would seem to be behind.
            if view.rollup(definition.id)?.is_none() {
                return Ok(());
            }
        }
        cache.warm(&self.slice, &ScopedView::all(views, definition)?)
    }
}
