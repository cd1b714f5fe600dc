//! The running node: wires together the data directory, the engine, the log and the Raft groups.
//!
//! Components start in order (directory, engine, log, meta group, shards) and stop in reverse. The bytes of uncommitted
//! commands are limited before they are proposed: at the limit, a request waits briefly and is then rejected (P8,
//! bounded). Any node accepts any request and finds the leader itself ([`crate::service::forward`]).

use std::{
    collections::{HashMap, HashSet},
    sync::{
        Arc, Mutex,
        atomic::{AtomicBool, AtomicU32, AtomicU64, Ordering},
    },
    time::{Duration, Instant, SystemTime, UNIX_EPOCH},
};

use galoo_cluster::{
    META_GROUP,
    machine::{META_KEYSPACE, Machine, MetaMachine},
    meta::MetaState,
    router::{Game, Router},
};
use galoo_consensus::{
    GroupId,
    log_store::{GroupRecord, LogStore, shared::SharedLog},
    members::Members,
    raft_loop::Timing,
};
use galoo_proto::{Keyspace, NodeId, RollupId, ShardId, TokenRange, limits::GROUP_SHARDS_MAX};
use galoo_storage::{
    chunk::index::ChunkIndexes,
    engine::Engine,
    rollup::read::cache::{Limits, RollupCache},
    segment::SegmentFiles,
    shard::keyspace_of_child,
    view::SparseRanges,
};
use tokio::sync::{Notify, Semaphore, mpsc, watch};
use tracing::{error, warn};

use crate::{
    NodeError, Verified,
    background::{
        manual_compaction::ManualCompactions, query_limit::QueryLimit, scheduler::ShardScheduler, throttle::Throttle,
    },
    clock::NodeClock,
    config::{Config, Memory},
    lifecycle::{NodeHandle, data_dir::Identity},
    placement::location,
    remote_read::{RemoteCache, ServedSnapshots},
    replication::{Driver, OpenShard, Options, SnapshotRegistry, Store, transfer},
    resources::{
        capacity::CapacityError,
        disk,
        disk::{Disk, DiskFull},
        memory::Memtables,
    },
    service::{activity::Activity, admission::Admission, snapshot_reads::PauseSchedules, status, write_pause::Pauses},
    transport::Transport,
};

/// Timeout of a proposal or a read.
pub(crate) const DEADLINE: Duration = Duration::from_secs(20);
/// Delay before an operation that definitely failed is retried.
pub(crate) const RETRY_DELAY: Duration = Duration::from_millis(20);
/// Maximum bytes of commands that wait to be committed and applied on this node.
pub(crate) const WAITING_BYTES_MAX: usize = 64 << 20;
/// Keyspace ids reserved for each group: one per possible shard.
pub(crate) const KEYSPACES_PER_GROUP: u64 = GROUP_SHARDS_MAX as u64;
/// How long a starting node waits for a meta group quorum before it serves without one.
const START_WAIT: Duration = Duration::from_secs(10);
/// How long a request waits for admission under [`WAITING_BYTES_MAX`] before it is rejected.
pub(crate) const ADMISSION_WAIT: Duration = Duration::from_secs(2);

/// A running node.
pub struct Node {
    pub(crate) identity: Identity,
    pub(crate) config: Config,
    pub(crate) engine: Arc<dyn Engine>,
    pub(crate) log: Arc<SharedLog>,
    pub(crate) files: Arc<SegmentFiles>,
    pub(crate) cold: Option<Arc<crate::cold::ColdStorage>>,
    pub(crate) indexes: Arc<ChunkIndexes>,
    pub(crate) sparse: Arc<SparseRanges>,
    pub(crate) manual_compactions: ManualCompactions,
    pub(crate) throttle: Arc<Throttle>,
    pub(crate) query_limit: QueryLimit,
    pub(crate) transport: Arc<Transport>,
    pub(crate) driver: Driver,
    pub(crate) meta: watch::Receiver<Arc<MetaState>>,
    pub(crate) access: crate::access::AccessState,
    pub(crate) backup: crate::backup::BackupLocal,
    pub(crate) router: watch::Sender<Arc<Router>>,
    pub(crate) store: Arc<Store>,
    /// The next keyspace id that this process has never used.
    pub(crate) next_keyspace: AtomicU64,
    /// The cache of data read from shards on other nodes.
    pub(crate) remote_cache: RemoteCache,
    /// The read snapshots that this node holds for other nodes.
    pub(crate) served: ServedSnapshots,
    /// The cache for rollup reads.
    pub(crate) rollup_cache: Arc<RollupCache>,
    /// The last known leaders of groups that have no replica on this node.
    pub(crate) leaders: Mutex<HashMap<GroupId, NodeId>>,
    /// The runtime that serves requests.
    pub(crate) runtime: tokio::runtime::Handle,
    pub(crate) clock: NodeClock,
    /// The cluster version in the data directory.
    pub(crate) recorded_version: AtomicU32,
    /// The groups whose writes this node defers for snapshot reads.
    pub(crate) pauses: Pauses,
    /// Spaces out the write pauses that this node requests.
    pub(crate) pause_schedules: PauseSchedules,
    /// Queues this node's transactions by player.
    pub(crate) latches: crate::service::latches::Latches,
    /// Admission control for uncommitted commands.
    pub(crate) admission: Admission,
    /// The permit for a full scan, which verifies a rollup or counts properties. Only one runs at a time.
    pub(crate) full_scan_permits: Arc<Semaphore>,
    /// The latest verification result of each rollup and tier.
    pub(crate) verified: Mutex<HashMap<(RollupId, usize), Verified>>,
    /// Cached storage statistics of each shard, for status requests.
    pub(crate) stored: Mutex<status::StorageStatsCache>,
    /// Child shards of planned splits that are prepared on this node.
    pub(crate) split_ready: Mutex<HashSet<ShardId>>,
    /// Whether this node has learned that it was removed from the cluster.
    pub(crate) removed: AtomicBool,
    /// The replicas that this node has found to differ from its own.
    pub(crate) divergence: crate::background::divergence::Divergence,
    pub(crate) activity: Activity,
    pub(crate) disk: Disk,
    pub(crate) memtables: Memtables,
    /// The first engine corruption that was detected, if any.
    pub(crate) engine_corruption: watch::Sender<Option<String>>,
}

/// Returns the wall-clock time in Unix milliseconds, or 0 if the clock is before 1970.
///
/// The clock may be wrong. Anything that is stored or that expires data must use [`Node::cluster_time_ms`].
pub fn unix_ms() -> u64 {
    SystemTime::now().duration_since(UNIX_EPOCH).map_or(0, |since| u64::try_from(since.as_millis()).unwrap_or(u64::MAX))
}

impl Node {
    /// Starts the node from its data directory and registers it with `node_handle`.
    ///
    /// `found` holds the current addresses of other nodes, which may be newer than those in the meta state.
    pub async fn start(
        node_handle: &NodeHandle,
        identity: Identity,
        found: Vec<(NodeId, String)>,
    ) -> anyhow::Result<Arc<Self>> {
        let config = node_handle.config().clone();
        let engine = node_handle.engine().clone();
        let disk = Disk::new(&config.data_dir, config.disk_reserve_bytes);
        let memtables = Memtables::new(engine.clone(), config.memory.memtables);
        let log = Arc::new(SharedLog::open(&node_handle.dir().join("log"), config.log_bytes)?);
        let Memory { segment_pages, segment_readers, .. } = config.memory;
        let (files, cold) = crate::cold::open_files(&config, &identity)?;
        let files = Arc::new(files.with_pages(segment_pages).with_readers(segment_readers));
        node_handle.dir().sync()?;
        let records = log.groups()?;
        let keyspace_of = |(_, record): &(GroupId, GroupRecord)| record.keyspace;
        // Child shards of splits use a separate range of keyspace ids.
        let numbered =
            records.iter().map(keyspace_of).filter(|keyspace_of| *keyspace_of < keyspace_of_child(ShardId(0)).0);
        let next_keyspace = AtomicU64::new(numbered.max().unwrap_or(META_KEYSPACE.0) + KEYSPACES_PER_GROUP);
        let stored_meta_keyspace = records.iter().find(|(group, _)| *group == GroupId(META_GROUP)).map(keyspace_of);
        let meta_keyspace = stored_meta_keyspace.map_or(META_KEYSPACE, Keyspace);
        // Open the meta state and remove orphans in parallel, because both take longer with more shards.
        let of_meta = engine.clone();
        let opening = tokio::task::spawn_blocking(move || MetaMachine::open(of_meta, meta_keyspace));
        transfer::remove_orphans(&engine, &files, &records)?;
        let (machine, meta) = opening.await??;
        let me = identity.node();
        let addr = location::own_addr(&meta.borrow(), me, config.grpc).await;
        let nodes = location::addrs(&meta.borrow());
        let lineage = node_handle.begin_run(&identity, &log, nodes).await?;
        let security = config.security.clone();
        let transport = Arc::new(Transport::with_lineage(identity.cluster_id.clone(), me, addr, lineage, security));
        transport.set_nodes(location::addrs(&meta.borrow()));
        transport.found(found);
        let throttle = Arc::new(Throttle::new(config.background_bytes_per_second));
        let query_limit = QueryLimit::new(config.query_cpu_percent_min, config.write_p99_target);
        let timing = Timing { seed: rand::random(), epoch: rand::random(), ..Timing::default() };
        let (moves, to_move) = mpsc::unbounded_channel();
        let store = Store {
            engine: engine.clone(),
            files: files.clone(),
            open: Mutex::default(),
            changes: Arc::default(),
            entries: AtomicU64::new(0),
            applies: Notify::new(),
            snapshots: SnapshotRegistry::default(),
            moves,
            colocated_shards: Mutex::default(),
        };
        let store = Arc::new(store);
        let options = Options { apply_threads: config.apply_threads, log_bytes: config.log_bytes };
        let driver = Driver::start(me.0, log.clone(), timing, options, transport.clone(), store.clone())?;
        // The node leads only after its clock has been checked.
        driver.set_may_lead(false);
        // A node admitted after bootstrap has records of the other nodes only, and joins the meta group without voters.
        let is_first = meta.borrow().node(me).is_some();
        let voters = meta.borrow().nodes().map(|node| node.id).filter(|_| is_first).collect();
        let record = GroupRecord { keyspace: meta_keyspace.0, members: Members::voting(voters), ..Default::default() };
        driver.open(GroupId(META_GROUP), Some(record), Machine::Meta(Box::new(machine))).await?;
        let indexes = Arc::new(ChunkIndexes::new(config.memory.chunk_indexes));
        let rollup_cache = Arc::new(RollupCache::new(Limits::of(config.memory.rollups)));
        let remote_cache = RemoteCache::new(&node_handle.dir().join("borrowed"), config.memory.remote_rows)?;
        let clock = NodeClock::open(&config.data_dir, config.clock);
        let recorded_version = AtomicU32::new(identity.version().number());
        let node = Arc::new(Self {
            identity,
            config,
            engine,
            log,
            files,
            cold,
            indexes,
            sparse: Arc::default(),
            manual_compactions: ManualCompactions::default(),
            throttle,
            query_limit,
            transport,
            driver,
            meta,
            access: Default::default(),
            backup: Default::default(),
            router: watch::Sender::default(),
            store,
            next_keyspace,
            remote_cache,
            served: ServedSnapshots::default(),
            rollup_cache,
            leaders: Mutex::default(),
            runtime: tokio::runtime::Handle::current(),
            clock,
            recorded_version,
            pauses: Pauses::default(),
            pause_schedules: PauseSchedules::default(),
            latches: Default::default(),
            admission: Admission::new(WAITING_BYTES_MAX),
            full_scan_permits: Arc::new(Semaphore::new(1)),
            verified: Mutex::default(),
            stored: Mutex::default(),
            split_ready: Mutex::default(),
            removed: AtomicBool::new(false),
            divergence: Default::default(),
            activity: Activity::default(),
            disk,
            memtables,
            engine_corruption: watch::Sender::new(None),
        });
        tokio::spawn(node.clone().follow_moves(to_move));
        tokio::spawn(node.clone().confirm_freshness());
        tokio::spawn(node.clone().watch_clock());
        tokio::spawn(node.clone().record_versions());
        node.reconcile(false).await?;
        node_handle.register_node(node.clone());
        tokio::spawn(node.clone().watch_for_removal());
        // Catch up with the meta group, so that all games are available when the node reports ready. Without a quorum
        // the node starts anyway, so that nodes can be started one at a time.
        match tokio::time::timeout(START_WAIT, node.wait_for_barrier(ShardId(META_GROUP))).await {
            Ok(done) => {
                done?;
                node.reconcile(true).await?;
            }
            Err(_) => warn!("no meta group quorum within {START_WAIT:?}; serving the available shards"),
        }
        // Check the clock against the peers that have connected, before the first client can read by it.
        node.check_clock().await;
        tokio::spawn(node.clone().follow_meta());
        tokio::spawn(node.clone().reconcile_members());
        tokio::spawn(node.clone().reconcile_splits());
        tokio::spawn(node.clone().reconcile_merges());
        tokio::spawn(node.clone().split_grown());
        tokio::spawn(node.clone().announce_address());
        tokio::spawn(node.clone().watch_disk());
        tokio::spawn(node.clone().yield_leaderships_on_low_disk());
        tokio::spawn(node.clone().expire_activity());
        Ok(node)
    }

    /// Stops all threads and cancels the engine's background work.
    ///
    /// Acknowledged writes are already in the log. The engine is flushed only to make the next start faster.
    pub fn stop(&self) {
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

    /// Checks that the disk and the engine have capacity for more data.
    pub fn check_capacity(&self) -> Result<(), CapacityError> {
        self.disk.check_capacity()?;
        self.memtables.check_capacity()
    }

    /// Returns the monitor of the engine's memtables.
    pub fn memtables(&self) -> &Memtables {
        &self.memtables
    }

    /// Returns the approximate memory use of chunk indexes and its limit, in bytes.
    pub fn chunk_index_memory(&self) -> (usize, usize) {
        self.indexes.memory()
    }

    /// Checks that the disk has more free space than its reserve.
    pub fn disk_capacity(&self) -> Result<(), DiskFull> {
        self.disk.check_capacity()
    }

    /// Returns the free disk space above the reserve, in bytes.
    pub fn disk_bytes_free(&self) -> u64 {
        self.disk.bytes_free()
    }

    /// Returns the pending manual compactions.
    pub fn manual_compactions(&self) -> &ManualCompactions {
        &self.manual_compactions
    }

    /// Returns the throttle for background work.
    pub fn throttle(&self) -> &Arc<Throttle> {
        &self.throttle
    }

    /// Returns the percentage of the node's CPUs that long queries may use together. 100 means no limit.
    pub fn query_cpu_percent(&self) -> u32 {
        self.query_limit.percent()
    }

    /// Returns the cache for rollup reads.
    pub fn rollup_cache(&self) -> &Arc<RollupCache> {
        &self.rollup_cache
    }

    /// Returns the key ranges in which reads skipped many dead cells.
    pub fn sparse(&self) -> &SparseRanges {
        &self.sparse
    }

    /// Returns this node's current shard maps.
    pub fn router(&self) -> Arc<Router> {
        self.router.borrow().clone()
    }

    /// Returns a game's routing information, after catching up with the meta group if the game is unknown.
    pub async fn game(&self, name: &str) -> Result<Arc<Game>, NodeError> {
        if let Some(game) = self.router().game(name).cloned() {
            return Ok(game);
        }
        // Boxed, so that this rare path does not enlarge the future of every call.
        Box::pin(self.unknown_game(name)).await
    }

    /// Catches up with the meta group, then waits until the router has the game.
    async fn unknown_game(&self, name: &str) -> Result<Arc<Game>, NodeError> {
        let unknown = || NodeError::UnknownGame(name.to_owned());
        self.wait_for_barrier(ShardId(META_GROUP)).await?;
        if self.meta.borrow().game(name).is_none() {
            return Err(unknown());
        }
        let mut router = self.router.subscribe();
        let routed = tokio::time::timeout(DEADLINE, router.wait_for(|router| router.game(name).is_some())).await;
        routed.ok().and_then(|routed| routed.ok()?.game(name).cloned()).ok_or_else(unknown)
    }

    async fn watch_disk(self: Arc<Self>) {
        let mut last_release = Instant::now();
        loop {
            tokio::time::sleep(disk::POLL_INTERVAL).await;
            self.disk.refresh();
            // Clear the cache periodically, because this node is not notified of erasures on other nodes.
            if self.disk.check_capacity().is_err() || last_release.elapsed() >= self.config.read_age_max {
                self.remote_cache.clear();
                last_release = Instant::now();
            }
        }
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

    /// Returns the number of log entries applied since the node started.
    pub fn entries_applied(&self) -> u64 {
        self.store.entries.load(Ordering::Relaxed)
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
}
