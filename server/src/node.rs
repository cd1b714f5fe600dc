//! A node: its data folder, engine, log and groups, wired together, and the operations that the protocols call.
//!
//! Started in order (folder, engine, log, meta group, shards), stopped in the opposite one. What waits to be committed
//! is bounded here, in bytes, before it is proposed: beyond it a caller waits a little and is then refused (P8).
//! Whatever a node is asked for, it finds the leader by itself ([`forward`]).

mod admission;
mod append;
mod cuts;
mod eager;
mod erasures;
mod families;
mod forward;
mod games;
mod growth;
mod leaders;
mod members;
mod merges;
mod place;
mod properties;
mod reads;
mod reroute;
mod rollups;
mod snapshots;
mod splits;
mod status;
mod survey;
mod users;
mod views;

use std::{
    collections::{BTreeSet, HashMap, HashSet},
    sync::{
        Arc, Mutex,
        atomic::{AtomicU64, Ordering},
    },
    time::{Duration, Instant, SystemTime, UNIX_EPOCH},
};

use futures::{StreamExt, stream};
use galoo_cluster::{
    META_GROUP,
    machine::{META_KEYSPACE, Machine, MetaMachine},
    meta::{MetaState, first_range},
    replicas::{self, Todo},
    router::{Game, Router},
};
use galoo_consensus::{
    GroupId,
    log_store::{GroupRecord, LogStore, shared::SharedLog},
    members::Members,
    raft_loop::Timing,
};
use galoo_proto::{
    GameId, Hlc, Keyspace, NodeId, RollupId, ShardId, TokenRange,
    command::{Outcome, outcome},
    limits::GROUP_SHARDS_MAX,
    meta::ShardRecord,
    validate::Invalid,
};
use galoo_storage::{
    chunk::index::ChunkIndexes,
    engine::Engine,
    rollup::cache::{Limits, RollupCache},
    segment::SegmentFiles,
    shard::{Shard, keyspace_of_child},
    view::SparseRanges,
};
use tokio::sync::{Notify, Semaphore, mpsc, watch};
use tracing::{error, info, warn};

use self::{
    admission::Admission,
    cuts::{Borrowed, Lent},
    eager::Eager,
};
pub use self::{
    append::PartResult,
    reads::check_answer,
    rollups::{Verified, rollup_status, tier_of},
};
use crate::{
    changes::Rounds,
    config::{Config, Memory},
    data_folder::Identity,
    disk::{self, Disk, DiskFull},
    door::Door,
    driver::{DriveError, Driver, Frozen, Move, OpenShard, Options, Store},
    memory::Memtables,
    pace::Pace,
    room::NoRoom,
    transport::Transport,
};

/// A proposal or read that is not answered after this is given up.
const DEADLINE: Duration = Duration::from_secs(20);
/// Between two tries of what was surely not done.
const RETRY_DELAY: Duration = Duration::from_millis(20);
/// Bytes of commands that wait to be committed and applied on this node.
const WAITING_BYTES_MAX: usize = 64 << 20;
/// Between two tries to open and destroy shards as the cluster wants it.
const RECONCILE_RETRY_DELAY: Duration = Duration::from_secs(5);
/// Keyspaces that a group takes: one for each of its shards.
const PLACES: u64 = GROUP_SHARDS_MAX as u64;
/// Replicas that are opened at the same time.
const OPENING_MAX: usize = 256;
/// A node that starts waits so long for a majority of the meta group before it serves what it can.
const START_WAIT: Duration = Duration::from_secs(10);
/// How long a caller waits for its share of these bytes before it is refused.
const ADMISSION_WAIT: Duration = Duration::from_secs(2);

/// Why an operation was not done.
#[derive(Debug, thiserror::Error)]
pub enum NodeError {
    /// The request is outside the limits.
    #[error(transparent)]
    Invalid(#[from] Invalid),
    /// There is no such game.
    #[error("game {0:?} does not exist")]
    UnknownGame(String),
    /// The cluster refused the change.
    #[error("{0}")]
    Refused(String),
    /// The game exists already.
    #[error("game {0:?} exists already")]
    GameExists(String),
    /// The rollup exists already.
    #[error("rollup {0:?} exists already")]
    RollupExists(String),
    /// Its name, or that of a tier's table, is taken.
    #[error(
        "{0:?} would have the name of another view or rollup (of which each tier is a table, named after its width)"
    )]
    TableExists(String),
    /// There is no such view.
    #[error("view {0:?} does not exist")]
    UnknownView(String),
    /// A view would be left without what it reads.
    #[error("{name:?} is read by the view {by:?}: drop that one first")]
    StillRead {
        /// What was to be dropped.
        name: String,
        /// The view.
        by: String,
    },
    /// There is no such rollup.
    #[error("rollup {0:?} does not exist")]
    UnknownRollup(String),
    /// The family is not declared.
    #[error("family {0:?} is not declared")]
    UnknownFamily(String),
    /// There is no such user.
    #[error("user {0:?} does not exist")]
    UnknownUser(String),
    /// The user exists already.
    #[error("user {0:?} exists already")]
    UserExists(String),
    /// The property is not declared.
    #[error("property {0:?} is not declared")]
    UnknownProperty(String),
    /// The node reads all events of a game for somebody already: try again after the delay.
    #[error("the node reads all events of a game already, for one caller at a time; try again in {} ms", .retry_after.as_millis())]
    Surveying {
        /// When to try again.
        retry_after: Duration,
    },
    /// Too much waits on this node: try again after the delay.
    #[error("more than {WAITING_BYTES_MAX} bytes wait to be committed; try again in {} ms", .retry_after.as_millis())]
    Busy {
        /// When to try again.
        retry_after: Duration,
    },
    /// The leader's disk or memory is full: try again when there is room.
    #[error(transparent)]
    NoRoom(#[from] NoRoom),
    /// Not done; try again, perhaps elsewhere.
    #[error("{shard}: {reason}")]
    Unavailable {
        /// The shard.
        shard: ShardId,
        /// Why.
        reason: DriveError,
    },
    /// It may or may not be done.
    #[error("{shard}: the outcome is unknown")]
    OutcomeUnknown {
        /// The shard.
        shard: ShardId,
    },
    /// A read needs a shard that is on other nodes.
    #[error("{shard} has no replica on {here}")]
    NotHere {
        /// The shard.
        shard: ShardId,
        /// This node.
        here: NodeId,
    },
    /// A read met a failure of the store.
    #[error(transparent)]
    Storage(#[from] galoo_storage::Error),
    /// The node is stopping.
    #[error("the node is stopping")]
    Stopping,
}

impl NodeError {
    /// Whether it passes by itself: nothing was done, and nothing is wrong.
    pub fn is_passing(&self) -> bool {
        matches!(self, Self::Unavailable { .. })
    }
}

/// A running node.
pub struct Node {
    identity: Identity,
    config: Config,
    engine: Arc<dyn Engine>,
    log: Arc<SharedLog>,
    files: Arc<SegmentFiles>,
    indexes: Arc<ChunkIndexes>,
    sparse: Arc<SparseRanges>,
    eager: Eager,
    pace: Arc<Pace>,
    transport: Arc<Transport>,
    driver: Driver,
    meta: watch::Receiver<Arc<MetaState>>,
    router: watch::Sender<Arc<Router>>,
    store: Arc<Store>,
    /// The next keyspace that nothing was ever kept in by this process.
    next_place: AtomicU64,
    /// What is read of shards on other nodes.
    borrowed: Borrowed,
    /// What other nodes read of shards here.
    lent: Lent,
    /// What reads of rollups leave for the next ones.
    rollup_cache: Arc<RollupCache>,
    /// Who led groups that are not here when they were last asked.
    leaders: Mutex<HashMap<GroupId, NodeId>>,
    clock: Mutex<Hlc>,
    /// What waits to be committed.
    admission: Admission,
    /// All events of a game are read for one caller at a time: to compare a rollup with them, or to count properties.
    surveying: Arc<Semaphore>,
    /// What was found when tables of rollups were last compared with the events, by rollup and tier.
    verified: Mutex<HashMap<(RollupId, usize), Verified>>,
    /// What is stored of each shard, for who asks how things are.
    stored: Mutex<status::Stored>,
    /// Shards that are to be split off and are ready here.
    split_ready: Mutex<HashSet<ShardId>>,
    disk: Disk,
    memtables: Memtables,
    /// What was found damaged of the engine.
    engine_damage: watch::Sender<Option<String>>,
}

/// Unix milliseconds of the wall clock; 0 for a clock before 1970.
pub fn unix_ms() -> u64 {
    SystemTime::now().duration_since(UNIX_EPOCH).map_or(0, |since| u64::try_from(since.as_millis()).unwrap_or(u64::MAX))
}

impl Node {
    /// Starts what the data folder holds, as a node of the cluster that it belongs to, and enters the door.
    ///
    /// `found` is where other nodes were found, which may have moved since the meta group was told.
    pub async fn start(door: &Door, identity: Identity, found: Vec<(NodeId, String)>) -> anyhow::Result<Arc<Self>> {
        let (config, engine) = (door.config().clone(), door.engine().clone());
        let disk = Disk::new(&config.data_dir, config.disk_reserve_bytes);
        let memtables = Memtables::new(engine.clone(), config.memory.memtables);
        let log = Arc::new(SharedLog::open(&door.folder().join("log"), config.log_bytes)?);
        let Memory { segment_pages, segment_readers, .. } = config.memory;
        let files = SegmentFiles::new(&door.folder().join("segments"))?;
        let files = Arc::new(files.with_pages(segment_pages).with_readers(segment_readers));
        door.folder().sync()?;
        let records = log.groups()?;
        let place = |(_, record): &(GroupId, GroupRecord)| record.place;
        // Shards that were split off have numbers of their own.
        let numbered = records.iter().map(place).filter(|place| *place < keyspace_of_child(ShardId(0)).0);
        let next_place = AtomicU64::new(numbered.max().unwrap_or(META_KEYSPACE.0) + PLACES);
        let meta_place = records.iter().find(|(group, _)| *group == GroupId(META_GROUP)).map(place);
        let meta_keyspace = meta_place.map_or(META_KEYSPACE, Keyspace);
        // Side by side: each takes the longer, the more shards there are.
        let of_meta = engine.clone();
        let opening = tokio::task::spawn_blocking(move || MetaMachine::open(of_meta, meta_keyspace));
        snapshots::remove_strays(&engine, &files, &records)?;
        let (machine, meta) = opening.await??;
        let me = identity.node();
        let addr = place::own_addr(&meta.borrow(), me, config.grpc).await;
        let transport = Arc::new(Transport::new(identity.cluster_id.clone(), me, addr));
        transport.set_nodes(place::addrs(&meta.borrow()));
        transport.found(found);
        let pace = Arc::new(Pace::new(config.background_bytes_per_second));
        let timing = Timing { seed: rand::random(), life: rand::random(), ..Timing::default() };
        let (moves, to_move) = mpsc::unbounded_channel();
        let store = Store {
            engine: engine.clone(),
            files: files.clone(),
            open: Mutex::default(),
            changes: Arc::default(),
            entries: AtomicU64::new(0),
            applies: Notify::new(),
            frozen: Frozen::default(),
            moves,
            fellows: Mutex::default(),
        };
        let store = Arc::new(store);
        let options = Options { apply_threads: config.apply_threads, log_bytes: config.log_bytes };
        let driver = Driver::start(me.0, log.clone(), timing, options, transport.clone(), store.clone())?;
        // Whoever was admitted is told of the others only, and joins them.
        let is_first = meta.borrow().node(me).is_some();
        let voters = meta.borrow().nodes().map(|node| node.id).filter(|_| is_first).collect();
        let record = GroupRecord { place: meta_keyspace.0, members: Members::voting(voters), ..Default::default() };
        driver.open(GroupId(META_GROUP), Some(record), Machine::Meta(Box::new(machine))).await?;
        let indexes = Arc::new(ChunkIndexes::new(config.memory.chunk_indexes));
        let rollup_cache = Arc::new(RollupCache::new(Limits::of(config.memory.rollups)));
        let borrowed = Borrowed::new(&door.folder().join("borrowed"), config.memory.remote_rows)?;
        let node = Arc::new(Self {
            identity,
            config,
            engine,
            log,
            files,
            indexes,
            sparse: Arc::default(),
            eager: Eager::default(),
            pace,
            transport,
            driver,
            meta,
            router: watch::Sender::default(),
            store,
            next_place,
            borrowed,
            lent: Lent::default(),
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
            engine_damage: watch::Sender::new(None),
        });
        tokio::spawn(node.clone().follow_moves(to_move));
        node.reconcile(false).await?;
        door.enter(node.clone());
        // What the meta group has committed may not be applied yet: games should be there when the node says that it
        // is ready. Without a majority the node is there all the same, so that nodes can be started one by one.
        match tokio::time::timeout(START_WAIT, node.barrier(ShardId(META_GROUP))).await {
            Ok(done) => {
                done?;
                node.reconcile(true).await?;
            }
            Err(_) => warn!("no majority of the meta group answered within {START_WAIT:?}: serving what can be served"),
        }
        tokio::spawn(node.clone().follow_meta());
        tokio::spawn(node.clone().tend_members());
        tokio::spawn(node.clone().tend_splits());
        tokio::spawn(node.clone().tend_merges());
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
            error!(%failure, "the engine could not be flushed; the next start reads more of the log");
        }
        self.engine.end_work();
    }

    /// Takes note that the engine is damaged; the first finding stays.
    pub fn found_engine_damage(&self, failure: &dyn std::fmt::Display) {
        self.engine_damage.send_if_modified(|known| {
            let is_new = known.is_none();
            known.get_or_insert_with(|| failure.to_string());
            is_new
        });
    }

    /// What was found damaged of the engine, as it changes.
    pub fn engine_damage(&self) -> watch::Receiver<Option<String>> {
        self.engine_damage.subscribe()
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
    pub fn room(&self) -> Result<(), NoRoom> {
        self.disk.room()?;
        self.memtables.room()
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
    pub fn disk_room(&self) -> Result<(), DiskFull> {
        self.disk.room()
    }

    /// Bytes that can still be stored.
    pub fn disk_bytes_free(&self) -> u64 {
        self.disk.bytes_free()
    }

    /// Shards that somebody asked to compact.
    pub fn eager(&self) -> &Eager {
        &self.eager
    }

    /// How work that nobody waits for gives way to callers.
    pub fn pace(&self) -> &Arc<Pace> {
        &self.pace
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
    async fn game(&self, name: &str) -> Result<Arc<Game>, NodeError> {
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

    /// Opens and destroys groups until they are what the meta group's state says.
    async fn follow_meta(self: Arc<Self>) {
        let (mut meta, mut again, mut is_current) = (self.meta.clone(), false, false);
        // As workers know it.
        let mut known = self.meta.borrow().clone();
        let node = self.clone();
        let heard = async move {
            while node.barrier(ShardId(META_GROUP)).await.is_err() {
                tokio::time::sleep(RETRY_DELAY).await;
            }
        };
        tokio::pin!(heard);
        loop {
            tokio::select! {
                changed = meta.changed() => if changed.is_err() { return },
                () = &mut heard, if !is_current => is_current = true,
                () = tokio::time::sleep(RECONCILE_RETRY_DELAY), if again => {}
            }
            self.transport.set_nodes(place::addrs(&meta.borrow_and_update()));
            let reconciled = self.reconcile(is_current).await;
            let state = self.meta.borrow().clone();
            for game in state.games().filter(|game| !state.defines_as(&known, game)) {
                state
                    .shards()
                    .filter(|shard| shard.game == game.id)
                    .for_each(|shard| self.store.changes.tell(ShardId(shard.id)));
            }
            known = state;
            again = *reconciled.as_ref().unwrap_or(&true);
            if let Err(failure) = reconciled {
                error!(%failure, "this node's shards are not what the cluster wants of it; it is tried again");
            }
        }
    }

    async fn watch_disk(self: Arc<Self>) {
        let mut let_go = Instant::now();
        loop {
            tokio::time::sleep(disk::ASK_EVERY).await;
            self.disk.ask();
            // Nobody tells of players who were forgotten elsewhere since.
            if self.disk.room().is_err() || let_go.elapsed() >= self.config.read_age_max {
                self.borrowed.let_go();
                let_go = Instant::now();
            }
        }
    }

    /// Opens, joins and destroys replicas until they are what the meta group's state says; see [`replicas::todo`]. Returns whether more
    /// is to be done, without a change of that state.
    async fn reconcile(self: &Arc<Self>, is_current: bool) -> anyhow::Result<bool> {
        let state = self.meta.borrow().clone();
        let records = self.log.groups()?.into_iter().collect();
        let todo = replicas::todo(&state, self.identity.node(), &records, self.engine.as_ref(), is_current)?;
        let goes_on = todo.iter().any(|(_, todo)| matches!(todo, Todo::Wait | Todo::Destroy(_)));
        let is_new = |todo: &Todo| matches!(todo, Todo::Open(_) | Todo::Begin(_) | Todo::Join);
        let (mine, left): (Vec<_>, Vec<_>) = todo.into_iter().partition(|(_, todo)| is_new(todo));
        let closed = mine.into_iter().filter(|(shard, _)| self.keyspace(*shard).is_none());
        let opening = closed.filter_map(|(shard, todo)| {
            let (node, shard) = (self.clone(), state.shard(shard)?.clone());
            // A task for each: all cores open them.
            Some(async move { tokio::spawn(async move { node.open_replica(&shard, todo).await }).await? })
        });
        // Each to its end, whatever becomes of another: one that was given up half-way would count as open.
        let opened: Vec<_> = stream::iter(opening).buffer_unordered(OPENING_MAX).collect().await;
        opened.into_iter().collect::<anyhow::Result<()>>()?;
        self.router.send_replace(Arc::new(Router::new(&state)));
        for (shard, todo) in left {
            match todo {
                Todo::Destroy(record) => self.destroy_replica(shard, &record, state.was_dropped(shard)).await?,
                Todo::TellGone => self.tell_gone(state.shard(shard)).await?,
                Todo::Open(_) | Todo::Begin(_) | Todo::Join | Todo::Wait => {}
            }
        }
        Ok(goes_on)
    }

    async fn open_replica(&self, shard: &ShardRecord, todo: Todo) -> anyhow::Result<()> {
        let (id, group) = (ShardId(shard.id), GroupId(shard.id));
        let record = match todo {
            Todo::Open(record) => Some(record),
            Todo::Begin(members) => Some(GroupRecord { place: self.next_place(), members, ..Default::default() }),
            Todo::Join | Todo::Destroy(_) | Todo::Wait | Todo::TellGone => None,
        };
        let keyspace = Keyspace(record.as_ref().map_or_else(|| self.next_place(), |record| record.place));
        // Whoever waits for a snapshot gets them with it.
        if record.as_ref().is_some_and(GroupRecord::has_state) {
            replicas::name_fellows(&self.meta.borrow(), id, keyspace, self.engine.as_ref())?;
        }
        let (engine, files, range) = (self.engine.clone(), self.files.clone(), first_range(shard));
        let machine = Shard::open(engine, files, keyspace, id, GameId(shard.game), range)?;
        if machine.has_joined() {
            // This node has not heard of it again; its group's first shard opens it.
            return Ok(());
        }
        self.driver.open(group, record, Machine::Shard(Box::new(machine))).await?;
        // The other shards of its group are opened behind it.
        self.driver.with_machine(group, |_| ()).await;
        Ok(())
    }

    async fn destroy_replica(
        self: &Arc<Self>,
        shard: ShardId,
        record: &GroupRecord,
        was_dropped: bool,
    ) -> anyhow::Result<()> {
        let group = GroupId(shard.0);
        let mut keyspaces = BTreeSet::from([Keyspace(record.place)]);
        keyspaces.extend(self.keyspace(shard));
        self.driver.destroy(group).await?;
        // Behind all that waited to be applied, which may be a state in the place of this one.
        self.driver.with_machine(group, |_| ()).await;
        keyspaces.extend(self.store.closed(group).map(|open| open.keyspace));
        info!(%shard, "destroyed");
        for keyspace in keyspaces {
            if was_dropped {
                self.remove_keyspace(keyspace);
            } else {
                // The shard lives elsewhere, and reads of it may run here still.
                let _ = self.store.moves.send(Move::Left(keyspace));
            }
        }
        Ok(())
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

    fn lock_open(&self) -> std::sync::MutexGuard<'_, HashMap<ShardId, OpenShard>> {
        self.store.lock_open()
    }

    /// A keyspace that nothing was ever kept in, with as many behind it as a group has shards.
    fn next_place(&self) -> u64 {
        self.next_place.fetch_add(PLACES, Ordering::Relaxed)
    }

    /// The group that a shard is in.
    pub(crate) fn group(&self, shard: ShardId) -> GroupId {
        GroupId(self.meta.borrow().group_of(shard).0)
    }

    fn keyspace(&self, shard: ShardId) -> Option<Keyspace> {
        self.lock_open().get(&shard).map(|open| open.keyspace)
    }

    /// The tokens of the players that a shard has, if it is open on this node.
    pub fn range(&self, shard: ShardId) -> Option<TokenRange> {
        self.lock_open().get(&shard).map(|open| open.range.get())
    }

    /// Begins to look at the shards that are open on this node, at each as often as that at most.
    pub fn rounds(&self, every: Duration) -> Rounds {
        Rounds::new(self.store.changes.clone(), every)
    }

    /// The shards that are to be looked at now.
    pub fn due(&self, rounds: &mut Rounds) -> Vec<(ShardId, Keyspace)> {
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

/// Returns an outcome's rejection as an error, for operations that must not meet one.
fn unexpected(shard: ShardId, outcome: &Outcome) -> NodeError {
    match &outcome.result {
        Some(outcome::Result::Rejected(rejection)) => NodeError::Refused(format!("{shard}: {}", rejection.detail)),
        _ => NodeError::OutcomeUnknown { shard },
    }
}
