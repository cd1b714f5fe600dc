//! The read path: views of local and remote shards, snapshots of whole games, and reads of the past.

mod captures;
pub(crate) mod cells;
pub(crate) mod closed_timestamps;
pub(crate) mod full_scan;
pub(crate) mod locks;
pub(crate) mod marks;
mod pauses;
pub(crate) mod remote;
pub(crate) mod rows;
mod shared;
pub(crate) mod snapshots;
pub(crate) mod views;

use std::{
    sync::{Arc, Mutex},
    time::Instant,
};

use galoo_cluster::snapshot_read::Latencies;
use galoo_storage::{
    chunk::index::ChunkIndexes,
    rollup::read::cache::{Limits, RollupCache},
    view::SparseRanges,
};
use tokio::sync::Semaphore;

use self::{
    captures::ServedCaptures,
    remote::{RemoteCache, ServedSnapshots},
    shared::SharedSnapshots,
};
use crate::{Activity, Clock, Dispatcher, LocalNode, runtime::resources::disk, subscriptions::limits::Subscriptions};

/// Opens consistent views of shards, and owns the caches that reads share.
pub struct Reads {
    pub(crate) local: Arc<LocalNode>,
    pub(crate) clock: Arc<Clock>,
    pub(crate) activity: Arc<Activity>,
    pub(crate) dispatcher: Arc<Dispatcher>,
    pub(crate) indexes: Arc<ChunkIndexes>,
    sparse: Arc<SparseRanges>,
    rollup_cache: Arc<RollupCache>,
    /// The cache of data read from shards on other nodes.
    remote_cache: RemoteCache,
    /// The read snapshots that this node holds for other nodes.
    served: ServedSnapshots,
    served_captures: ServedCaptures,
    shared_snapshots: SharedSnapshots,
    /// The unique indexes that this node has seen ready on all shards, by game id and index id.
    pub(crate) ready_indexes: Mutex<std::collections::HashSet<(u64, u64)>>,
    pub(crate) subscriptions: Subscriptions,
    latencies: Mutex<Latencies>,
    /// The permit for a full scan, which verifies a rollup or counts properties. Only one runs at a time.
    full_scan_permits: Arc<Semaphore>,
}

impl Reads {
    pub(crate) fn new(
        local: &Arc<LocalNode>,
        clock: &Arc<Clock>,
        activity: &Arc<Activity>,
        dispatcher: &Arc<Dispatcher>,
        remote_cache: RemoteCache,
    ) -> Arc<Self> {
        Arc::new(Self {
            local: local.clone(),
            clock: clock.clone(),
            activity: activity.clone(),
            dispatcher: dispatcher.clone(),
            indexes: Arc::new(ChunkIndexes::new(local.config().memory.chunk_indexes)),
            sparse: Arc::default(),
            rollup_cache: Arc::new(RollupCache::new(Limits::of(local.config().memory.rollups))),
            remote_cache,
            served: ServedSnapshots::default(),
            served_captures: ServedCaptures::default(),
            shared_snapshots: SharedSnapshots::default(),
            ready_indexes: Mutex::default(),
            subscriptions: Subscriptions::default(),
            latencies: Mutex::default(),
            full_scan_permits: Arc::new(Semaphore::new(1)),
        })
    }

    /// Returns the approximate memory use of chunk indexes and its limit, in bytes.
    pub fn chunk_index_memory(&self) -> (usize, usize) {
        self.indexes.memory()
    }

    /// Returns the cache for rollup reads.
    pub fn rollup_cache(&self) -> &Arc<RollupCache> {
        &self.rollup_cache
    }

    /// Returns the key ranges in which reads skipped many dead cells.
    pub fn sparse(&self) -> &SparseRanges {
        &self.sparse
    }

    /// Polls the free disk space, releases unneeded snapshots, and clears the cache of remote data when the disk is full
    /// or the cache is old.
    pub(crate) async fn watch_disk(self: Arc<Self>) {
        let mut last_release = Instant::now();
        loop {
            tokio::time::sleep(disk::POLL_INTERVAL).await;
            self.local.disk().refresh();
            self.shared_snapshots.sweep();
            self.served_captures.sweep();
            // A node of the previous release renews no lease.
            if self.local.cluster_version() >= galoo_proto::ClusterVersion::V5 {
                self.served.sweep();
            }
            // Clear the cache periodically, because this node is not notified of erasures on other nodes.
            if self.local.disk().check_capacity().is_err() || last_release.elapsed() >= self.local.config().read_age_max
            {
                self.remote_cache.clear();
                last_release = Instant::now();
            }
        }
    }
}
