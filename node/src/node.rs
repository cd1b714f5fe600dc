//! A node: its data folder, engine, log and groups, wired together, and the operations that the protocols call.
//!
//! Started in order (folder, engine, log, meta group, shards), stopped in the opposite one. What waits to be committed
//! is bounded here, in bytes, before it is proposed: beyond it a caller waits a little and is then refused (P8).
//! Whatever a node is asked for, it finds the leader by itself ([`crate::service::forward`]).

use std::{
    collections::{HashMap, HashSet},
    sync::{
        Arc, Mutex,
        atomic::{AtomicU64, Ordering},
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
use galoo_proto::{Hlc, Keyspace, NodeId, RollupId, ShardId, TokenRange, limits::GROUP_SHARDS_MAX};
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
    service::{admission::Admission, status},
    transport::Transport,
};

/// A proposal or read that is not answered after this is given up.
pub(crate) const DEADLINE: Duration = Duration::from_secs(20);
/// Between two tries of what was surely not done.
pub(crate) const RETRY_DELAY: Duration = Duration::from_millis(20);
/// Bytes of commands that wait to be committed and applied on this node.
pub(crate) const WAITING_BYTES_MAX: usize = 64 << 20;
/// Keyspaces that a group takes: one for each of its shards.
pub(crate) const KEYSPACES_PER_GROUP: u64 = GROUP_SHARDS_MAX as u64;
/// A node that starts waits so long for a majority of the meta group before it serves what it can.
const START_WAIT: Duration = Duration::from_secs(10);
/// How long a caller waits for its share of these bytes before it is refused.
pub(crate) const ADMISSION_WAIT: Duration = Duration::from_secs(2);

/// A running node.
pub struct Node {
    pub(crate) identity: Identity,
    pub(crate) config: Config,
    pub(crate) engine: Arc<dyn Engine>,
    pub(crate) log: Arc<SharedLog>,
    pub(crate) files: Arc<SegmentFiles>,
    pub(crate) indexes: Arc<ChunkIndexes>,
    pub(crate) sparse: Arc<SparseRanges>,
    pub(crate) manual_compactions: ManualCompactions,
    pub(crate) throttle: Arc<Throttle>,
    pub(crate) query_limit: QueryLimit,
    pub(crate) transport: Arc<Transport>,
    pub(crate) driver: Driver,
    pub(crate) meta: watch::Receiver<Arc<MetaState>>,
    pub(crate) router: watch::Sender<Arc<Router>>,
    pub(crate) store: Arc<Store>,
    /// The next keyspace that nothing was ever kept in by this process.
    pub(crate) next_place: AtomicU64,
    /// What is read of shards on other nodes.
    pub(crate) remote_cache: RemoteCache,
    /// What other nodes read of shards here.
    pub(crate) served: ServedSnapshots,
    /// What reads of rollups leave for the next ones.
    pub(crate) rollup_cache: Arc<RollupCache>,
    /// Who led groups that are not here when they were last asked.
    pub(crate) leaders: Mutex<HashMap<GroupId, NodeId>>,
    pub(crate) clock: Mutex<Hlc>,
    /// What waits to be committed.
    pub(crate) admission: Admission,
    /// All events of a game are read for one caller at a time: to compare a rollup with them, or to count properties.
    pub(crate) surveying: Arc<Semaphore>,
    /// What was found when tables of rollups were last compared with the events, by rollup and tier.
    pub(crate) verified: Mutex<HashMap<(RollupId, usize), Verified>>,
    /// What is stored of each shard, for who asks how things are.
    pub(crate) stored: Mutex<status::StorageStatsCache>,
    /// Shards that are to be split off and are ready here.
    pub(crate) split_ready: Mutex<HashSet<ShardId>>,
    pub(crate) disk: Disk,
    pub(crate) memtables: Memtables,
    /// What was found damaged of the engine.
    pub(crate) engine_corruption: watch::Sender<Option<String>>,
}

/// Unix milliseconds of the wall clock; 0 for a clock before 1970.
pub fn unix_ms() -> u64 {
    SystemTime::now().duration_since(UNIX_EPOCH).map_or(0, |since| u64::try_from(since.as_millis()).unwrap_or(u64::MAX))
}

impl Node {
    /// Starts what the data folder holds, as a node of the cluster that it belongs to, and enters the door.
    ///
    /// `found` is where other nodes were found, which may have moved since the meta group was told.
    pub async fn start(
        node_handle: &NodeHandle,
        identity: Identity,
        found: Vec<(NodeId, String)>,
    ) -> anyhow::Result<Arc<Self>> {
        let (config, engine) = (node_handle.config().clone(), node_handle.engine().clone());
        let disk = Disk::new(&config.data_dir, config.disk_reserve_bytes);
        let memtables = Memtables::new(engine.clone(), config.memory.memtables);
        let log = Arc::new(SharedLog::open(&node_handle.dir().join("log"), config.log_bytes)?);
        let Memory { segment_pages, segment_readers, .. } = config.memory;
        let files = SegmentFiles::new(&node_handle.dir().join("segments"))?;
        let files = Arc::new(files.with_pages(segment_pages).with_readers(segment_readers));
        node_handle.dir().sync()?;
        let records = log.groups()?;
        let place = |(_, record): &(GroupId, GroupRecord)| record.keyspace;
        // Shards that were split off have numbers of their own.
        let numbered = records.iter().map(place).filter(|place| *place < keyspace_of_child(ShardId(0)).0);
        let next_place = AtomicU64::new(numbered.max().unwrap_or(META_KEYSPACE.0) + KEYSPACES_PER_GROUP);
        let meta_place = records.iter().find(|(group, _)| *group == GroupId(META_GROUP)).map(place);
        let meta_keyspace = meta_place.map_or(META_KEYSPACE, Keyspace);
        // Side by side: each takes the longer, the more shards there are.
        let of_meta = engine.clone();
        let opening = tokio::task::spawn_blocking(move || MetaMachine::open(of_meta, meta_keyspace));
        transfer::remove_orphans(&engine, &files, &records)?;
        let (machine, meta) = opening.await??;
        let me = identity.node();
        let addr = location::own_addr(&meta.borrow(), me, config.grpc).await;
        let transport = Arc::new(Transport::new(identity.cluster_id.clone(), me, addr));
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
            frozen: SnapshotRegistry::default(),
            moves,
            colocated_shards: Mutex::default(),
        };
        let store = Arc::new(store);
        let options = Options { apply_threads: config.apply_threads, log_bytes: config.log_bytes };
        let driver = Driver::start(me.0, log.clone(), timing, options, transport.clone(), store.clone())?;
        // Whoever was admitted is told of the others only, and joins them.
        let is_first = meta.borrow().node(me).is_some();
        let voters = meta.borrow().nodes().map(|node| node.id).filter(|_| is_first).collect();
        let record = GroupRecord { keyspace: meta_keyspace.0, members: Members::voting(voters), ..Default::default() };
        driver.open(GroupId(META_GROUP), Some(record), Machine::Meta(Box::new(machine))).await?;
        let indexes = Arc::new(ChunkIndexes::new(config.memory.chunk_indexes));
        let rollup_cache = Arc::new(RollupCache::new(Limits::of(config.memory.rollups)));
        let remote_cache = RemoteCache::new(&node_handle.dir().join("borrowed"), config.memory.remote_rows)?;
        let node = Arc::new(Self {
            identity,
            config,
            engine,
            log,
            files,
            indexes,
            sparse: Arc::default(),
            manual_compactions: ManualCompactions::default(),
            throttle,
            query_limit,
            transport,
            driver,
            meta,
            router: watch::Sender::default(),
            store,
            next_place,
            remote_cache,
            served: ServedSnapshots::default(),
            rollup_cache,
            leaders: Mutex::default(),
            clock: Mutex::default(),
            admission: Admission::new(WAITING_BYTES_MAX),
            surveying: Arc::new(Semaphore::new(1)),
            verified: Mutex::default(),
            stored: Mutex::default(),
            split_ready: Mutex::default(),
            disk,
            memtables,
            engine_corruption: watch::Sender::new(None),
        });
        tokio::spawn(node.clone().follow_moves(to_move));
        node.reconcile(false).await?;
        node_handle.enter(node.clone());
        // What the meta group has committed may not be applied yet: games should be there when the node says that it
        // is ready. Without a majority the node is there all the same, so that nodes can be started one by one.
        match tokio::time::timeout(START_WAIT, node.barrier(ShardId(META_GROUP))).await {
            Ok(done) => {
                done?;
                node.reconcile(true).await?;
            }
            Err(_) => warn!("no meta group quorum within {START_WAIT:?}; serving the available shards"),
        }
        tokio::spawn(node.clone().follow_meta());
        tokio::spawn(node.clone().reconcile_members());
        tokio::spawn(node.clone().reconcile_splits());
        tokio::spawn(node.clone().reconcile_merges());
        tokio::spawn(node.clone().split_grown());
        tokio::spawn(node.clone().announce());
        tokio::spawn(node.clone().watch_disk());
        Ok(node)
    }

    /// Ends all threads, and whatever the engine still rewrites. What was acknowledged is in the log; a flush makes the next start
    /// quick.
    pub fn stop(&self) {
        self.driver.stop();
        self.transport.stop();
        if let Err(failure) = self.engine.flush() {
            error!(%failure, "engine flush failed; the next start will replay more of the log");
        }
        self.engine.cancel_background_work();
    }

    /// Takes note that the engine is damaged; the first finding stays.
    pub fn report_engine_corruption(&self, failure: &dyn std::fmt::Display) {
        self.engine_corruption.send_if_modified(|known| {
            let is_new = known.is_none();
            known.get_or_insert_with(|| failure.to_string());
            is_new
        });
    }

    /// What was found damaged of the engine, as it changes.
    pub fn engine_corruption(&self) -> watch::Receiver<Option<String>> {
        self.engine_corruption.subscribe()
    }

    /// The meta group's state as it is applied here.
    pub fn meta(&self) -> Arc<MetaState> {
        self.meta.borrow().clone()
    }

    /// Whose the data folder is.
    pub fn identity(&self) -> &Identity {
        &self.identity
    }

    /// How the node was configured.
    pub fn config(&self) -> &Config {
        &self.config
    }

    /// Commits what a worker made of a shard's content, between two commands; nothing (false, none) where the shard is not in
    /// that keyspace any more: its state was pulled anew meanwhile.
    pub async fn commit<T: Default + Send + 'static>(
        &self,
        shard: ShardId,
        keyspace: Keyspace,
        commit: impl FnOnce() -> galoo_storage::Result<T> + Send + 'static,
    ) -> galoo_storage::Result<T> {
        let in_place = move |machine: &mut Machine| match machine {
            Machine::Shard(shard) if shard.keyspace() == keyspace => commit(),
            _ => Ok(T::default()),
        };
        let committed = self.driver.with_machine(GroupId(shard.0), in_place).await;
        self.store.changes.tell(shard);
        committed.unwrap_or_else(|| Ok(T::default()))
    }

    /// Whether there is room for more than what is stored.
    pub fn check_capacity(&self) -> Result<(), CapacityError> {
        self.disk.check_capacity()?;
        self.memtables.check_capacity()
    }

    /// The engine's memtables.
    pub fn memtables(&self) -> &Memtables {
        &self.memtables
    }

    /// Bytes that indexes of chunks take, about, and may take.
    pub fn chunk_index_memory(&self) -> (usize, usize) {
        self.indexes.memory()
    }

    /// Whether there is room on the disk for more than what is stored.
    pub fn disk_capacity(&self) -> Result<(), DiskFull> {
        self.disk.check_capacity()
    }

    /// Bytes that can still be stored.
    pub fn disk_bytes_free(&self) -> u64 {
        self.disk.bytes_free()
    }

    /// Shards that somebody asked to compact.
    pub fn manual_compactions(&self) -> &ManualCompactions {
        &self.manual_compactions
    }

    /// How work that nobody waits for gives way to callers.
    pub fn throttle(&self) -> &Arc<Throttle> {
        &self.throttle
    }

    /// Returns the percentage of the node's CPUs that long queries may use together. 100 means no limit.
    pub fn query_cpu_percent(&self) -> u32 {
        self.query_limit.percent()
    }

    /// What reads of rollups leave for the next ones.
    pub fn rollup_cache(&self) -> &Arc<RollupCache> {
        &self.rollup_cache
    }

    /// Where reads passed many cells that nobody can read any more.
    pub fn sparse(&self) -> &SparseRanges {
        &self.sparse
    }

    /// The shard maps as this node knows them.
    pub fn router(&self) -> Arc<Router> {
        self.router.borrow().clone()
    }

    /// A game that this node routes to; one that it has not heard of yet is asked for.
    pub(crate) async fn game(&self, name: &str) -> Result<Arc<Game>, NodeError> {
        if let Some(game) = self.router().game(name).cloned() {
            return Ok(game);
        }
        // In a box: every call's future would hold the room that this rare one needs.
        Box::pin(self.unknown_game(name)).await
    }

    /// A game that this node does not route to, once it does.
    async fn unknown_game(&self, name: &str) -> Result<Arc<Game>, NodeError> {
        let unknown = || NodeError::UnknownGame(name.to_owned());
        self.barrier(ShardId(META_GROUP)).await?;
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
            self.disk.ask();
            // Nobody tells of players who were forgotten elsewhere since.
            if self.disk.check_capacity().is_err() || last_release.elapsed() >= self.config.read_age_max {
                self.remote_cache.clear();
                last_release = Instant::now();
            }
        }
    }

    /// Whether this node leads a shard, as far as it knows.
    pub fn leads(&self, shard: ShardId) -> bool {
        self.driver.role(self.group(shard)).is_some_and(|role| role.leads)
    }

    /// The engine below all shards.
    pub fn engine(&self) -> &Arc<dyn Engine> {
        &self.engine
    }

    /// The connections to the other nodes.
    pub fn transport(&self) -> &Arc<Transport> {
        &self.transport
    }

    /// The shared log.
    pub fn log(&self) -> &Arc<SharedLog> {
        &self.log
    }

    /// The node's segment files.
    pub fn files(&self) -> &Arc<SegmentFiles> {
        &self.files
    }

    /// The threads that replicate and apply.
    pub fn driver(&self) -> &Driver {
        &self.driver
    }

    pub(crate) fn lock_open(&self) -> std::sync::MutexGuard<'_, HashMap<ShardId, OpenShard>> {
        self.store.lock_open()
    }

    /// A keyspace that nothing was ever kept in, with as many behind it as a group has shards.
    pub(crate) fn next_place(&self) -> u64 {
        self.next_place.fetch_add(KEYSPACES_PER_GROUP, Ordering::Relaxed)
    }

    /// The group that a shard is in.
    pub(crate) fn group(&self, shard: ShardId) -> GroupId {
        GroupId(self.meta.borrow().group_of(shard).0)
    }

    pub(crate) fn keyspace(&self, shard: ShardId) -> Option<Keyspace> {
        self.lock_open().get(&shard).map(|open| open.keyspace)
    }

    /// The tokens of the players that a shard has, if it is open on this node.
    pub fn range(&self, shard: ShardId) -> Option<TokenRange> {
        self.lock_open().get(&shard).map(|open| open.range.get())
    }

    /// Begins to look at the shards that are open on this node, at each as often as that at most.
    pub fn rounds(&self, every: Duration) -> ShardScheduler {
        ShardScheduler::new(self.store.changes.clone(), every)
    }

    /// The shards that are to be looked at now.
    pub fn due(&self, rounds: &mut ShardScheduler) -> Vec<(ShardId, Keyspace)> {
        let mut due = Vec::new();
        for shard in rounds.take_due(Instant::now()) {
            match self.keyspace(shard) {
                Some(keyspace) => due.push((shard, keyspace)),
                None => rounds.forget(shard),
            }
        }
        due
    }

    /// Log entries that were applied since the node started.
    pub fn entries_applied(&self) -> u64 {
        self.store.entries.load(Ordering::Relaxed)
    }

    /// Returns when the next log entry has been applied.
    pub async fn applies(&self) {
        self.store.applies.notified().await;
    }

    /// How many shards are open on this node.
    pub fn open_shard_count(&self) -> usize {
        self.lock_open().len()
    }

    /// The shards that are open on this node.
    pub fn open_shards(&self) -> Vec<(ShardId, Keyspace)> {
        self.lock_open().iter().map(|(shard, open)| (*shard, open.keyspace)).collect()
    }
}
