//! The lowest component: this node's identity, storage and Raft groups, and its possibly stale copy of the metadata.
//!
//! Nothing here waits for a quorum. The components that do are built on this one.

mod credentials;
mod open;
mod removal;
mod version;

use std::{
    collections::HashMap,
    sync::{
        Arc,
        atomic::{AtomicBool, AtomicU32, AtomicU64, Ordering},
    },
    time::{Duration, Instant},
};

use futures::{
    StreamExt,
    future::BoxFuture,
    stream::{self, BoxStream},
};
use galoo_cluster::{
    META_GROUP,
    machine::Machine,
    meta::{MetaState, wanted},
    router::Router,
};
use galoo_consensus::{GroupId, log_store::shared::SharedLog};
use galoo_proto::{Keyspace, NodeId, ShardId, TokenRange};
use galoo_storage::{
    engine::Engine,
    segment::{Layout, SegmentFiles},
};
use tokio::{runtime::Handle, sync::watch};
use tracing::error;

use crate::{
    MemoryBudget, NodeError, Supervisor, Watchdog,
    cluster::{
        health::Health,
        replication::{Driver, OpenShard, Store},
    },
    cold::ColdStorage,
    config::Config,
    lifecycle::data_dir::Identity,
    node::KEYSPACES_PER_GROUP,
    runtime::{
        query_limit::QueryLimit,
        resources::{
            backlog::CompactionBacklog,
            capacity::CapacityError,
            disk::{Disk, DiskFull},
            memory::Memtables,
        },
        scheduler::ShardScheduler,
        throttle::Throttle,
    },
    transport::Transport,
};

/// The resources of this node that all other components share.
pub struct LocalNode {
    identity: Identity,
    config: Config,
    keyless_clients: credentials::KeylessClients,
    engine: Arc<dyn Engine>,
    log: Arc<SharedLog>,
    files: Arc<SegmentFiles>,
    cold: Option<Arc<ColdStorage>>,
    transport: Arc<Transport>,
    driver: Driver,
    store: Arc<Store>,
    /// The next keyspace id that this process has never used.
    next_keyspace: AtomicU64,
    meta: watch::Receiver<Arc<MetaState>>,
    router: watch::Sender<Arc<Router>>,
    runtime: Handle,
    supervisor: Supervisor,
    throttle: Arc<Throttle>,
    query_limit: Arc<QueryLimit>,
    disk: Arc<Disk>,
    memory_budget: MemoryBudget,
    watchdog: Arc<Watchdog>,
    memtables: Memtables,
    compaction_backlog: CompactionBacklog,
    health: Health,
    /// The cluster version in the data directory.
    recorded_version: AtomicU32,
    /// Whether this node has learned that it was removed from the cluster.
    removed: AtomicBool,
    /// The first engine corruption that was detected, if any.
    engine_corruption: watch::Sender<Option<String>>,
}

impl LocalNode {
    /// Returns the supervisor for tasks that the node cannot do without.
    pub fn supervisor(&self) -> &Supervisor {
        &self.supervisor
    }

    /// Returns the runtime that serves requests.
    pub(crate) fn runtime(&self) -> &Handle {
        &self.runtime
    }

    /// Returns a watch of the meta state. A borrow blocks its apply thread, so keep it short.
    pub(crate) fn meta_watch(&self) -> &watch::Receiver<Arc<MetaState>> {
        &self.meta
    }

    /// Returns the channel that publishes the shard maps.
    pub(crate) fn router_watch(&self) -> &watch::Sender<Arc<Router>> {
        &self.router
    }

    /// Returns the state that the apply threads share with the rest of the node.
    pub(crate) fn store(&self) -> &Arc<Store> {
        &self.store
    }

    /// Returns the cold storage, if it is configured.
    pub(crate) fn cold(&self) -> Option<&Arc<ColdStorage>> {
        self.cold.as_ref()
    }

    /// Returns the monitor of the data directory's file system.
    pub(crate) fn disk(&self) -> &Disk {
        &self.disk
    }

    /// Returns the evidence about the replicas, the disk and the links.
    pub(crate) fn health(&self) -> &Health {
        &self.health
    }

    /// Returns the controller of the CPU share of long queries.
    pub(crate) fn query_limit(&self) -> &Arc<QueryLimit> {
        &self.query_limit
    }

    /// Stops all threads and cancels the engine's background work.
    ///
    /// Acknowledged writes are already in the log. The engine is flushed only to make the next start faster.
    pub(crate) fn stop(&self) {
        self.driver.stop();
        self.transport.stop();
        if let Err(failure) = self.engine.flush() {
            error!(%failure, "engine flush failed; the next start will replay more of the log");
        }
        self.engine.cancel_background_work();
    }

    /// Records that the engine is corrupt. Only the first report is kept.
    pub fn report_engine_corruption(&self, failure: &dyn std::fmt::Display) {
        self.engine_corruption.send_if_modified(|current| {
            let is_new = current.is_none();
            current.get_or_insert_with(|| failure.to_string());
            is_new
        });
    }

    /// Returns a watch of the first engine corruption that was detected.
    pub fn engine_corruption(&self) -> watch::Receiver<Option<String>> {
        self.engine_corruption.subscribe()
    }

    /// Returns the meta state as applied on this node, which may be stale.
    pub fn meta(&self) -> Arc<MetaState> {
        self.meta.borrow().clone()
    }

    /// Returns the node's identity.
    pub fn identity(&self) -> &Identity {
        &self.identity
    }

    /// Returns the node's configuration.
    pub fn config(&self) -> &Config {
        &self.config
    }

    /// Runs a background worker's `commit` on the shard's apply thread, between two commands.
    ///
    /// Returns `T::default()` without running it if the shard has left `keyspace`, for example after a snapshot
    /// install.
    pub async fn commit_to_shard<T: Default + Send + 'static>(
        &self,
        shard: ShardId,
        keyspace: Keyspace,
        commit: impl FnOnce() -> galoo_storage::Result<T> + Send + 'static,
    ) -> galoo_storage::Result<T> {
        let if_in_keyspace = move |machine: &mut Machine| match machine {
            Machine::Shard(shard) if shard.keyspace() == keyspace => commit(),
            _ => Ok(T::default()),
        };
        let committed = self.driver.with_machine(GroupId(shard.0), if_in_keyspace).await;
        self.store.changes.notify_major_change(shard);
        committed.unwrap_or_else(|| Ok(T::default()))
    }

    /// Returns the budget of the memory that grows with load.
    pub fn memory_budget(&self) -> &MemoryBudget {
        &self.memory_budget
    }

    /// Returns the watchdog of the process's memory.
    pub fn watchdog(&self) -> &Arc<Watchdog> {
        &self.watchdog
    }

    /// Checks that the disk and the engine have capacity for more data.
    pub fn check_capacity(&self) -> Result<(), CapacityError> {
        self.disk.check_capacity()?;
        self.memtables.check_capacity()
    }

    /// Returns the monitor of the engine's memtables.
    pub fn memtables(&self) -> &Memtables {
        &self.memtables
    }

    /// Returns the backlog of segment builds.
    pub fn compaction_backlog(&self) -> &CompactionBacklog {
        &self.compaction_backlog
    }

    /// Checks that the disk has more free space than its reserve.
    pub fn disk_capacity(&self) -> Result<(), DiskFull> {
        self.disk.check_capacity()
    }

    /// Returns the free disk space above the reserve, in bytes.
    pub fn disk_bytes_free(&self) -> u64 {
        self.disk.bytes_free()
    }

    /// Returns the throttle for background work.
    pub fn throttle(&self) -> &Arc<Throttle> {
        &self.throttle
    }

    /// Returns the percentage of the node's CPUs that long queries may use together. 100 means no limit.
    pub fn query_cpu_percent(&self) -> u32 {
        self.query_limit.percent()
    }

    /// Returns the percentage of the time for which a job may work. It is below 100 while writes are slow.
    pub fn job_time_percent(&self) -> u32 {
        self.query_limit.percent_for_writes()
    }

    /// Returns this node's current shard maps.
    pub fn router(&self) -> Arc<Router> {
        self.router.borrow().clone()
    }

    /// Returns whether this node believes that it leads a shard.
    pub fn leads(&self, shard: ShardId) -> bool {
        self.driver.role(self.group(shard)).is_some_and(|role| role.leads)
    }

    /// Returns the storage engine that all shards share.
    pub fn engine(&self) -> &Arc<dyn Engine> {
        &self.engine
    }

    /// Returns the connections to the other nodes.
    pub fn transport(&self) -> &Arc<Transport> {
        &self.transport
    }

    /// Returns the Raft log that all groups share.
    pub fn log(&self) -> &Arc<SharedLog> {
        &self.log
    }

    /// Returns the node's segment files.
    pub fn files(&self) -> &Arc<SegmentFiles> {
        &self.files
    }

    /// Returns the handle to the Raft thread and the apply threads.
    pub fn driver(&self) -> &Driver {
        &self.driver
    }

    pub(crate) fn lock_open(&self) -> std::sync::MutexGuard<'_, HashMap<ShardId, OpenShard>> {
        self.store.lock_open()
    }

    /// Reserves [`KEYSPACES_PER_GROUP`] unused keyspace ids and returns the first.
    pub(crate) fn reserve_keyspaces(&self) -> u64 {
        self.next_keyspace.fetch_add(KEYSPACES_PER_GROUP, Ordering::Relaxed)
    }

    /// Returns the Raft group of a shard.
    pub(crate) fn group(&self, shard: ShardId) -> GroupId {
        GroupId(self.meta.borrow().group_of(shard).0)
    }

    pub(crate) fn keyspace(&self, shard: ShardId) -> Option<Keyspace> {
        self.lock_open().get(&shard).map(|open| open.keyspace)
    }

    /// Returns a shard's token range, if the shard is open on this node.
    pub fn range(&self, shard: ShardId) -> Option<TokenRange> {
        self.lock_open().get(&shard).map(|open| open.range.get())
    }

    /// Creates a worker's schedule over this node's shards, with `every` as the minimum interval between visits.
    pub fn new_scheduler(&self, every: Duration) -> ShardScheduler {
        ShardScheduler::new(self.store.changes.clone(), every)
    }

    /// Returns the open shards that are due in `scheduler`.
    pub fn take_due_shards(&self, scheduler: &mut ShardScheduler) -> Vec<(ShardId, Keyspace)> {
        let mut due = Vec::new();
        for shard in scheduler.take_due(Instant::now()) {
            match self.keyspace(shard) {
                Some(keyspace) => due.push((shard, keyspace)),
                None => scheduler.forget(shard),
            }
        }
        due
    }

    /// Runs a worker's visits to different shards, one for each core at a time, and yields their results.
    pub(crate) fn in_parallel<'v, T: 'v>(&self, visits: Vec<BoxFuture<'v, T>>) -> BoxStream<'v, T> {
        stream::iter(visits).buffer_unordered(self.config().cores).boxed()
    }

    /// Returns the layout of the segments that this node writes now.
    pub(crate) fn segment_layout(&self) -> Layout {
        Layout { buffer_bytes: self.memory_budget().task_bytes(), ..Layout::default() }
    }

    /// Returns the number of log entries applied since the node started.
    pub fn entries_applied(&self) -> u64 {
        self.store.entries.load(Ordering::Relaxed)
    }

    /// Returns the total size of the events stored since the node started, in bytes.
    pub(crate) fn event_bytes_stored(&self) -> u64 {
        self.store.event_bytes.load(Ordering::Relaxed)
    }

    /// Waits until the next log entry is applied.
    pub async fn wait_for_next_apply(&self) {
        self.store.applies.notified().await;
    }

    /// Returns the number of shards that are open on this node.
    pub fn open_shard_count(&self) -> usize {
        self.lock_open().len()
    }

    /// Returns the shards that are open on this node, with their keyspaces.
    pub fn open_shards(&self) -> Vec<(ShardId, Keyspace)> {
        self.lock_open().iter().map(|(shard, open)| (*shard, open.keyspace)).collect()
    }

    /// Returns the voters of a group according to the meta state.
    pub(crate) fn voters(&self, group: GroupId) -> Vec<NodeId> {
        let meta = self.meta.borrow();
        match group {
            GroupId(META_GROUP) => meta.nodes().map(|node| NodeId(node.id)).collect(),
            GroupId(id) => {
                let shard = meta.shard(ShardId(id));
                shard.map_or_else(Vec::new, |shard| shard.voters.iter().copied().map(NodeId).collect())
            }
        }
    }

    /// Returns the location of a local shard.
    ///
    /// Call this before taking the engine snapshot. A keyspace is complete once a shard is registered in it, and
    /// remains for a grace period after the shard leaves it.
    pub(crate) fn open_shard(&self, shard: ShardId) -> Result<OpenShard, NodeError> {
        let open = self.lock_open().get(&shard).cloned();
        open.ok_or_else(|| NodeError::NotLocal { shard, here: self.identity.node() })
    }

    /// Returns whether a child shard will open on this node as soon as its local parent applies the split.
    pub(crate) fn is_pending_child(&self, shard: ShardId) -> bool {
        let meta = self.meta.borrow();
        let parent =
            meta.shard(shard).filter(|shard| shard.parent != 0 && shard.voters.contains(&self.identity.node().0));
        self.keyspace(shard).is_none() && parent.is_some_and(|shard| self.keyspace(ShardId(shard.parent)).is_some())
    }

    /// Returns whether a shard is on this node, or is about to be created here by a split, and should be read here.
    ///
    /// A replica that has failed to apply its log does not count, and neither does one on a hung disk if there are
    /// others. A follower does not count if it lags, has no disk space to replicate, or is moving away: it stops
    /// receiving entries some time before it is destroyed.
    pub fn has_local_replica(&self, shard: ShardId) -> bool {
        let group = self.group(shard);
        if (self.keyspace(shard).is_none() && !self.is_pending_child(shard)) || self.driver.has_failed(group) {
            return false;
        }

        let me = self.identity.node();
        let (is_hung, is_behind) = {
            let evidence = self.health.read();
            (evidence.is_disk_hung, evidence.is_behind(group, me))
        };
        let has_others = || !self.other_replicas(shard).is_empty();
        if is_hung && has_others() {
            return false;
        }
        let is_starved = self.disk.is_exhausted() && has_others();
        let is_leaving =
            self.meta.borrow().shard(ShardId(group.0)).is_some_and(|record| !wanted(record).contains(&me.0));
        // Without a leader no other replica is known to be better, and stale reads still work here.
        let is_outrun = is_behind && self.driver.role(group).is_some_and(|role| role.leader != 0);
        !(is_starved || is_leaving || is_outrun) || self.leads(shard)
    }

    /// Returns the other nodes that have a replica of a shard.
    pub fn other_replicas(&self, shard: ShardId) -> Vec<NodeId> {
        let me = self.identity.node().0;
        let meta = self.meta.borrow();
        let others = meta.shard(shard).into_iter().flat_map(|record| &record.voters).filter(|voter| **voter != me);
        others.map(|voter| NodeId(*voter)).collect()
    }
}
