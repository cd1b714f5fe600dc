//! A simulated node: its lifecycle, and the process state that a crash discards.

use std::{
    borrow::Cow,
    collections::{BTreeMap, BTreeSet, VecDeque},
    sync::Arc,
};

use galoo_cluster::{
    META_GROUP,
    apply::{Applier, ApplyEvent, ApplyState},
    clock::{ClusterClock, LocalTime},
    driver::{self, ChildOutcome},
    machine::{self, META_KEYSPACE, Machine, Machines, MetaMachine},
    meta::{MetaState, first_range},
    replicas::{self, ReplicaAction},
    router::Router,
    snapshot_read::WritePauses,
};
use galoo_consensus::{
    BootTime, Committed, GroupId, StateMachine, Ticket, entry,
    log_store::{GroupRecord, GroupWrite, LogStore},
    members::Members,
    raft_loop::{Limits, Mark, RaftLoop, Timing},
};
use galoo_proto::{
    GameId, Hlc, Keyspace, NodeId, Seq, ShardId, Token, TokenRange,
    command::{Command, command::Body},
    meta::{NodeRecord, ShardRecord},
    record::ShardState,
    value::{StoredEvent, Value, value::Kind},
};
use galoo_storage::{
    compaction::destroy_keyspace,
    key::Selection,
    rollup::read::cache::RollupCache,
    scan::EventFilter,
    segment::SegmentFiles,
    shard::{Checksum, Child, Shard, address, addressee},
    snapshot::Export,
    view::View,
};
use prost::Message;
use tokio::sync::watch;

use super::{
    Bug, Violation,
    clients::Operation,
    clock::NodeClock,
    disk::Disk,
    ineligible::Ineligibility,
    marks::Capture,
    members::ReconcileState,
    oracle::Observation,
    rpc::DeferredCommand,
    snapshot_transfer::{Rebuild, SnapshotTransfer},
    stream::PendingMaterialization,
};

pub(crate) const META: GroupId = GroupId(META_GROUP);
/// The initial number of shards of each game.
pub(crate) const GAME_SHARDS: [u32; 2] = [2, 1];
/// The column family of each player's counter and register.
pub(crate) const FAMILY: &str = "s";
pub(crate) const COUNTER: &str = "n";
pub(crate) const REGISTER: &str = "r";
pub(crate) const TICK_MS: u64 = 100;
/// The wall-clock time at the start of a run, in Unix milliseconds.
pub(crate) const EPOCH_MS: u64 = 1_800_000_000_000;

/// Maximum initial offset of a node's wall clock, in either direction.
pub(crate) const SKEW_MS_MAX: u64 = 500;

/// Tight limits, so that followers often need snapshots.
const LIMITS: Limits = Limits {
    lag_entries_max: 4,
    lag_bytes_max: 1 << 20,
    idle_ticks_max: 15,
    offer_ticks_max: 100,
    resend_ticks: 8,
    hibernate_ticks: 2,
};

pub(crate) fn player(player: usize) -> String {
    format!("p{player}")
}

/// Returns a player's game. Players are assigned round-robin, and the first four cover all initial shards.
pub(crate) fn game_of(player: usize) -> usize {
    player % GAME_SHARDS.len()
}

pub(crate) fn game_name(game: usize) -> String {
    format!("g{game}")
}

/// Returns the metadata record of a node that is registered at `port`.
pub(crate) fn node_record(node: u64, port: u64) -> NodeRecord {
    NodeRecord {
        id: node,
        grpc_addr: format!("n{node}:{port}"),
        zone: super::outages::zone_of(node).to_owned(),
        ..Default::default()
    }
}

/// A node's response to a client.
#[derive(Clone, Debug)]
pub(crate) enum Response {
    /// This attempt had no effect. `leader` is 0 if the leader is unknown.
    Refused {
        leader: u64,
    },
    Done(Box<machine::ApplyOutcome>),
    Read(Observation),
    /// A group's read index.
    ReadIndex(u64),
    /// A group is held at this mark.
    Marked(Mark),
    /// A hold has expired or lost its leader.
    Lapsed,
}

/// A client id and an attempt number.
pub(crate) type Requester = (u64, u64);

pub(crate) struct Node {
    pub(crate) id: u64,
    seed: u64,
    bug: Bug,
    pub(crate) disk: Disk,
    pub(crate) process: Option<Process>,
    pub(crate) paused_until: u64,
    /// The node applies no entries until this time.
    pub(crate) lags_until: u64,
    /// Whether the node is permanently lost.
    pub(crate) is_lost: bool,
    /// The offset of the node's wall clock in milliseconds. It is negative if the clock is behind.
    pub(crate) ahead_ms: i64,
}

/// The state that a crash discards.
pub(crate) struct Process {
    pub(crate) raft: RaftLoop,
    pub(crate) machines: Machines,
    /// The group of each co-located shard.
    pub(crate) colocated_shards: BTreeMap<GroupId, GroupId>,
    pub(crate) apply: ApplyState,
    /// Shards that have joined another group, and whose former group is not destroyed yet.
    joined: Vec<ShardId>,
    pub(crate) ineligibility: Ineligibility,
    /// The node's cluster time, or `None` if the run uses wall clocks.
    pub(crate) clock: Option<NodeClock>,
    /// The groups whose writes a snapshot read has paused.
    pub(crate) pauses: WritePauses<DeferredCommand>,
    pub(crate) captures: Vec<Capture>,
    pub(crate) meta: watch::Receiver<Arc<MetaState>>,
    /// The meta group index that this node must apply before its metadata is at least as new as at its start.
    pub(crate) current_from: u64,
    pub(crate) reconcile_state: ReconcileState,
    /// Whether replica reconciliation must run again even if the metadata does not change.
    is_pending: bool,
    /// Removed replicas as `(shard, generation)` that the meta group has not recorded yet.
    pub(crate) gone: Vec<(u64, u64)>,
    router: Router,
    /// Committed entries that have not been applied yet.
    pub(crate) queue: VecDeque<(GroupId, Committed)>,
    pub(crate) tickets: u64,
    pub(crate) proposals: BTreeMap<Ticket, Requester>,
    pub(crate) reads: BTreeMap<Ticket, (GroupId, Requester, usize)>,
    /// Reads that wait for their shard's group to apply the read index.
    pub(crate) waiting: Vec<(GroupId, u64, Requester, usize)>,
    pub(crate) exports: BTreeMap<u64, (GroupId, Export)>,
    pub(crate) transfers: BTreeMap<GroupId, SnapshotTransfer>,
    pub(crate) rebuilds: Vec<Rebuild>,
    pub(crate) rollups: RollupCache,
    pub(crate) materializations: Vec<PendingMaterialization>,
    /// Number of materializations committed.
    pub(crate) covered: u64,
    /// Per shard, its keyspace and the chunk before which everything is materialized.
    pub(crate) uncovered: BTreeMap<GroupId, (Keyspace, u64)>,
    /// Per shard, its keyspace, its last sequence number and `covered` when the subscriber last read it.
    pub(crate) followed: BTreeMap<GroupId, (Keyspace, u64, u64)>,
    /// Groups that are hibernating.
    pub(crate) hibernating: BTreeSet<GroupId>,
    pub(crate) next_tick: u64,
    /// Whether a tick or message has arrived since the last ready batch. The server's Raft thread waits for the same.
    pub(crate) is_woken: bool,
    /// The log write in progress on a slow disk.
    pub(crate) writing: Vec<(GroupId, GroupWrite)>,
}

impl Process {
    /// Returns the group that a shard belongs to on this node.
    pub(crate) fn group_of(&self, shard: GroupId) -> GroupId {
        self.colocated_shards.get(&shard).copied().unwrap_or(shard)
    }

    pub(crate) fn applier(&mut self) -> Applier<'_> {
        Applier { machines: &mut self.machines, colocated: &mut self.colocated_shards, state: &mut self.apply }
    }

    /// Opens a group's co-located shards that are not open yet. Returns those whose former group must be destroyed.
    pub(crate) fn open_colocated(&mut self, group: GroupId) -> Vec<ShardId> {
        self.applier().open_colocated(group);
        std::mem::take(&mut self.joined)
    }

    pub(crate) fn ticket(&mut self) -> Ticket {
        self.tickets += 1;
        Ticket(self.tickets)
    }
}

impl Node {
    /// Creates and starts one of the cluster's initial nodes.
    pub(crate) fn new(id: u64, nodes: u64, seed: u64, files: Arc<SegmentFiles>, bug: Bug) -> Self {
        let mut node = Self::empty(id, seed, files, bug);
        let records = MetaState::initial_records((1..=nodes).map(|node| node_record(node, 0)));
        MetaMachine::bootstrap(node.disk.engine.as_ref(), records).expect("the meta group bootstraps");
        node.start(0);
        node
    }

    /// Creates and starts a newly admitted node, which knows only its id.
    pub(crate) fn joining(id: u64, heard: u64, seed: u64, files: Arc<SegmentFiles>, bug: Bug) -> Self {
        let mut node = Self::empty(id, seed, files, bug);
        node.start(heard);
        node
    }

    fn empty(id: u64, seed: u64, files: Arc<SegmentFiles>, bug: Bug) -> Self {
        let disk = Disk::new(files, seed, bug);
        let ahead_ms = (seed % (2 * SKEW_MS_MAX)).cast_signed() - SKEW_MS_MAX.cast_signed();
        let process = None;
        let paused_until = 0;
        let lags_until = 0;
        let is_lost = false;
        Self { id, seed, bug, disk, process, paused_until, lags_until, is_lost, ahead_ms }
    }

    /// Starts the process from the disk. `heard` is the highest meta group index that any node has applied.
    pub(crate) fn start(&mut self, heard: u64) {
        let records = self.disk.log.groups().expect("log read succeeds");
        let meta_keyspace = records.iter().find(|(group, _)| *group == META).map(|(_, record)| record.keyspace);
        let meta_keyspace = meta_keyspace.unwrap_or(META_KEYSPACE.0);
        for keyspace in replicas::orphan_keyspaces(&records, self.disk.engine.as_ref()).expect("engine read succeeds") {
            destroy_keyspace(&self.disk.engine, keyspace).expect("engine write succeeds");
        }
        let epoch = self.disk.number() << 32;
        let timing = Timing { seed: self.seed, epoch, ..Timing::default() };
        let raft = RaftLoop::new(self.id, self.disk.log.clone(), timing).expect("log read succeeds");
        let mut raft = raft.with_limits(LIMITS);
        let opened = MetaMachine::open(self.disk.engine.clone(), Keyspace(meta_keyspace));
        let (machine, meta) = opened.expect("the meta group's state opens");
        let machine = Machine::Meta(Box::new(machine));
        let voters = meta.borrow().nodes().map(|node| node.id).collect();
        let record = GroupRecord { keyspace: meta_keyspace, members: Members::voting(voters), ..Default::default() };
        raft.open(META, record, machine.applied()).expect("the group opens");
        self.process = Some(Process {
            raft,
            machines: BTreeMap::from([(META, machine)]),
            colocated_shards: BTreeMap::new(),
            apply: ApplyState::default(),
            joined: Vec::new(),
            ineligibility: Ineligibility::default(),
            clock: None,
            pauses: WritePauses::default(),
            captures: Vec::new(),
            meta,
            current_from: heard,
            reconcile_state: ReconcileState::default(),
            is_pending: false,
            gone: Vec::new(),
            router: Router::default(),
            queue: VecDeque::new(),
            tickets: 0,
            proposals: BTreeMap::new(),
            reads: BTreeMap::new(),
            waiting: Vec::new(),
            exports: BTreeMap::new(),
            transfers: BTreeMap::new(),
            rebuilds: Vec::new(),
            rollups: RollupCache::default(),
            materializations: Vec::new(),
            covered: 0,
            uncovered: BTreeMap::new(),
            followed: BTreeMap::new(),
            hibernating: BTreeSet::new(),
            next_tick: 0,
            is_woken: false,
            writing: Vec::new(),
        });
        self.reconcile();
    }

    /// Opens, joins and destroys replicas to match the metadata, and rebuilds the router.
    pub(crate) fn reconcile(&mut self) {
        let Some(process) = &self.process else { return };
        let state = process.meta.borrow().clone();
        let is_current = process.machines[&META].applied() >= process.current_from;
        let records = self.disk.log.groups().expect("log read succeeds").into_iter().collect();
        let todo = replicas::todo(&state, NodeId(self.id), &records, self.disk.engine.as_ref(), is_current);
        let todo = todo.expect("engine read succeeds");
        let is_pending = todo.iter().any(|(_, todo)| todo.needs_another_pass());
        let mut gone = Vec::new();
        for (shard, todo) in todo {
            match todo {
                ReplicaAction::Wait => {}
                ReplicaAction::ReportRemoved => gone.extend(state.shard(shard).map(|of| (of.id, of.generation))),
                ReplicaAction::Destroy(_) => self.destroy(GroupId(shard.0)),
                todo => self.open(state.shard(shard).expect("the shard is in the metadata"), todo),
            }
        }
        if let Some(process) = &mut self.process {
            (process.router, process.is_pending, process.gone) = (Router::new(&state), is_pending, gone);
        }
    }

    /// Reconciles again if an action was pending, such as waiting for the child of a split.
    pub(crate) fn reconcile_again(&mut self) {
        if self.process.as_ref().is_some_and(|process| process.is_pending) {
            self.reconcile();
        }
    }

    /// Handles all pending events of the state machines. Returns the requesters whose proposals definitely failed,
    /// because their shard has joined another group.
    pub(crate) fn handle_events(&mut self) -> Vec<Requester> {
        let mut refused = Vec::new();
        while let Some(process) = &mut self.process
            && let Some(event) = process.apply.next_event()
        {
            match event {
                ApplyEvent::Applied { shard, .. } => {
                    if let Some(machine) = process.machines.get(&shard).filter(|machine| !machine.is_colocated()) {
                        process.raft.applied(shard, machine.applied());
                    }
                }
                ApplyEvent::Joined { shard, group } => {
                    process.joined.push(shard);
                    refused.extend(self.open_colocated(group));
                }
                ApplyEvent::Split { parent, children } => {
                    children.iter().for_each(|child| self.open_child(parent, child));
                }
                ApplyEvent::Left(keyspace) => {
                    destroy_keyspace(&self.disk.engine, keyspace).expect("engine write succeeds");
                }
                ApplyEvent::Failed { group, error, .. } => {
                    assert!(process.ineligibility.failing.remove(&group), "{group} failed without a fault: {error}");
                    if self.bug != Bug::FailedReplicaLeads {
                        process.raft.apply_failed(group);
                    }
                }
                ApplyEvent::CopyRemains { shard, error } => panic!("the split copy of {shard} remains: {error}"),
                ApplyEvent::Opened { .. } | ApplyEvent::Closed(_) => {}
            }
        }
        self.serve_captures();
        refused
    }

    /// Creates the group of a child that was split off from `parent`, unless it already exists.
    fn open_child(&mut self, parent: GroupId, child: &Child) {
        if self.bug == Bug::SplitLosesIntents {
            self.drop_locks_of_child(child);
        }
        let Some(process) = &mut self.process else { return };
        let machine = Shard::open_child(self.disk.engine.clone(), self.disk.files.clone(), child);
        let Some(machine) = machine.expect("the shard opens") else { return };
        let parent_group = process.group_of(parent);
        match driver::open_child(&mut process.raft, parent_group, child, machine.applied(), || {}) {
            ChildOutcome::Opened => process.applier().open(GroupId(child.shard.0), Machine::Shard(Box::new(machine))),
            ChildOutcome::AlreadyOpen => {}
            ChildOutcome::Unneeded | ChildOutcome::Rejected(_) => {
                destroy_keyspace(&self.disk.engine, child.keyspace).expect("engine write succeeds");
            }
        }
    }

    fn open(&mut self, shard: &ShardRecord, todo: ReplicaAction) {
        let group = GroupId(shard.id);
        if self.process.as_ref().is_some_and(|process| process.apply.has_failed(group)) {
            return;
        }
        let Some(process) = self.process.as_mut().filter(|process| !process.machines.contains_key(&group)) else {
            return;
        };
        let (keyspace, record) = todo.into_opening(|| self.disk.number());
        let range = match self.bug {
            Bug::FirstShardTakesAll => TokenRange::FULL,
            _ => first_range(shard),
        };
        let (engine, keyspace_id) = (self.disk.engine.clone(), keyspace.0);
        if self.bug == Bug::OutcomesAreForgotten {
            self.disk.forget_outcomes(keyspace);
        }
        if record.as_ref().is_some_and(GroupRecord::has_state) {
            let (state, first) = (process.meta.borrow(), ShardId(shard.id));
            replicas::record_colocated(&state, first, keyspace, engine.as_ref()).expect("engine write succeeds");
        }
        let machine =
            Shard::open(engine, self.disk.files.clone(), keyspace, ShardId(shard.id), GameId(shard.game), range);
        let machine = machine.expect("the shard opens");
        if machine.has_joined() {
            return;
        }
        let opened = match record {
            Some(record) => process.raft.open(group, record, machine.applied()),
            None => process.raft.join(group, keyspace_id),
        };
        opened.expect("the group opens");
        process.applier().open(group, Machine::Shard(Box::new(machine)));
        self.handle_events();
    }

    /// Removes a replica and deletes its data.
    fn destroy(&mut self, group: GroupId) {
        let Some(process) = &mut self.process else { return };
        let state = process.raft.keyspace(group).map(Keyspace);
        let unknown = process.raft.destroy(group).expect("log write succeeds");
        process.proposals.retain(|ticket, _| !unknown.contains(ticket));
        process.queue.retain(|(of, _)| *of != group);
        process.waiting.retain(|(of, ..)| *of != group);
        process.ineligibility.failing.remove(&group);
        process.exports.retain(|_, (of, _)| *of != group);
        process.applier().destroy(group);
        let rebuilds =
            process.rebuilds.extract_if(.., |rebuild| rebuild.group == group).map(|rebuild| rebuild.keyspace);
        let fetched = process.transfers.remove(&group).map(|transfer| transfer.keyspace);
        for keyspace in rebuilds.chain(fetched).chain(state).collect::<Vec<_>>() {
            destroy_keyspace(&self.disk.engine, keyspace).expect("engine write succeeds");
        }
        self.handle_events();
    }

    /// Returns the shard that handles an operation and its token range, or `None` if this node does not know the game
    /// yet.
    pub(crate) fn route(&self, operation: &Operation) -> Option<(GroupId, TokenRange)> {
        let Some(of) = operation.player() else { return Some((META, TokenRange::FULL)) };
        let shards = &self.process.as_ref()?.router.game(&game_name(game_of(of)))?.shards;
        let (shard, range) = match self.bug {
            Bug::FirstShardTakesAll => (shards.iter().next()?.0, TokenRange::FULL),
            _ => shards.find(Token::of(&player(of))),
        };
        Some((GroupId(shard.0), range))
    }

    pub(crate) fn crash(&mut self) {
        self.process = None;
        self.disk.crash(self.seed, self.bug);
    }

    /// Returns the timestamp for a new command. The shard raises it above all timestamps in its log.
    pub(crate) fn clock(&self, now: u64) -> Hlc {
        let (local, cluster) =
            (self.local_time(now), self.cluster_clock().filter(|_| self.bug != Bug::StampsByWallClock));
        Hlc::from_millis(cluster.map_or(local.wall_ms, |cluster| cluster.time_ms(local)))
    }

    pub(crate) fn cluster_clock(&self) -> Option<&ClusterClock> {
        Some(&self.process.as_ref()?.clock.as_ref()?.cluster)
    }

    /// Reads the node's wall clock and its monotonic clock.
    pub(crate) fn local_time(&self, now: u64) -> LocalTime {
        LocalTime {
            wall_ms: (EPOCH_MS + now).saturating_add_signed(self.ahead_ms),
            monotonic_ms: self.boot_time(now).0,
        }
    }

    /// Returns the node's monotonic boot clock, which runs up to 5% fast or slow.
    pub(crate) fn boot_time(&self, now: u64) -> BootTime {
        BootTime(self.seed % 1_000_000 + now * (95 + self.seed % 11) / 100)
    }

    pub(crate) fn pause(&mut self, until: u64) {
        self.paused_until = until;
    }

    pub(crate) fn is_up(&self) -> bool {
        self.process.is_some()
    }

    pub(crate) fn runs(&self, now: u64) -> bool {
        self.is_up() && now >= self.paused_until
    }

    /// Returns the last log index of a group on this node.
    pub(crate) fn last_index(&self, group: GroupId) -> u64 {
        let applied = self.process.as_ref().and_then(|process| process.machines.get(&group)).map(Machine::applied);
        let last = self.disk.log.bounds(group).expect("log read succeeds").map(|(_, last)| last);
        applied.max(last).unwrap_or_default()
    }

    /// Returns the applied index of each state machine on this node.
    pub(crate) fn applied(&self) -> BTreeMap<GroupId, u64> {
        let machines = self.process.iter().flat_map(|process| &process.machines);
        machines.map(|(group, machine)| (*group, machine.applied())).collect()
    }

    /// Returns how many entries each state machine has applied. Unlike [`Self::applied`], this includes the logs of a
    /// shard's former groups, so it is comparable across a merge.
    pub(crate) fn entries_applied(&self) -> BTreeMap<GroupId, u64> {
        let entries = |machine: &Machine| match machine {
            Machine::Shard(shard) => shard.state().entries_before + shard.applied(),
            Machine::Meta(_) => machine.applied(),
        };
        let machines = self.process.iter().flat_map(|process| &process.machines);
        machines.map(|(group, machine)| (*group, entries(machine))).collect()
    }

    /// Returns whether no work is pending and every group is hibernating, has a leader and has applied its entire log.
    /// The leader is required because a restarted replica does not know its commit index without one.
    pub(crate) fn is_idle(&self) -> bool {
        let Some(process) = &self.process else { return false };
        let is_caught_up = |(group, machine): (&GroupId, &Machine)| {
            let bounds = self.disk.log.bounds(*group).expect("log read succeeds");
            process.raft.is_hibernating(*group)
                && process.raft.role(*group).is_some_and(|role| role.leader != 0)
                && bounds.is_none_or(|(_, last)| last <= machine.applied())
        };
        process.writing.is_empty()
            && process.queue.is_empty()
            && process.transfers.is_empty()
            && process
                .machines
                .iter()
                .filter(|(group, _)| !process.colocated_shards.contains_key(group))
                .all(is_caught_up)
    }

    pub(crate) fn describe(&self) -> String {
        let Some(process) = &self.process else { return format!("node {} is down", self.id) };
        let of = |(group, machine): (&GroupId, &Machine)| {
            let (role, bounds) = (process.raft.role(*group), self.disk.log.bounds(*group));
            let is_hibernating = process.raft.is_hibernating(*group);
            let record = self.disk.log.record(*group);
            let range = if let Machine::Shard(shard) = machine { Some(shard.range()) } else { None };
            format!(
                "\n    {group} {range:?} applied {}, log {bounds:?}, hibernating {is_hibernating}, \
                 {role:?}, {record:?}",
                machine.applied()
            )
        };
        let groups: Vec<String> = process.machines.iter().map(of).collect();
        let transfers: Vec<_> = process.transfers.keys().collect();
        format!(
            "node {}: {}, transfers {transfers:?}, {} entries to apply",
            self.id,
            groups.join(", "),
            process.queue.len()
        )
    }

    /// Returns the metadata as stored in the engine.
    ///
    /// # Errors
    /// The node is down, or the stored metadata differs from the copy in memory.
    pub(crate) fn meta(&self) -> Result<Arc<MetaState>, Violation> {
        let nothing = || Violation(format!("node {} has no meta group", self.id));
        let process = self.process.as_ref().ok_or_else(nothing)?;
        let keyspace = process.machines.get(&META).ok_or_else(nothing)?.keyspace();
        let opened = MetaMachine::open(self.disk.engine.clone(), keyspace);
        let stored = opened.expect("the meta group's state opens").1.borrow().clone();
        let published = process.meta.borrow().clone();
        let same = stored.games().eq(published.games())
            && stored.shards().eq(published.shards())
            && stored.nodes().eq(published.nodes());
        if same {
            Ok(stored)
        } else {
            Err(Violation(format!("P5: metadata in memory {published:?} differs from {stored:?}")))
        }
    }

    pub(crate) fn view(&self, group: GroupId) -> Option<View> {
        let keyspace = self.process.as_ref()?.machines.get(&group)?.keyspace();
        View::open(self.disk.engine.snapshot(), keyspace, self.disk.files.clone()).expect("the view opens")
    }

    /// Returns the checksum of every shard that has applied at least one entry.
    pub(crate) fn checksums(&self) -> BTreeMap<GroupId, Checksum> {
        let groups = self.process.iter().flat_map(|process| process.machines.keys());
        groups.filter(|group| **group != META).filter_map(|group| Some((*group, self.checksum(*group)?))).collect()
    }

    /// Returns whether a shard owns a player, as of this replica's applied state.
    pub(crate) fn has(&self, group: GroupId, of: usize) -> bool {
        self.shard(group).is_some_and(|shard| shard.range().contains(Token::of(&player(of))))
    }

    /// Reads a player from this replica's applied state.
    pub(crate) fn read(&self, group: GroupId, of: usize) -> Observation {
        let Some(view) = self.view(group) else { return Observation::default() };
        let player = player(of);
        let cell = |name| {
            let cells = view.cells(&player, &Selection::Cell(FAMILY, name).into()).expect("cell read succeeds");
            int(cells.first().and_then(|cell| cell.value.as_ref()))
        };
        let counter = cell(COUNTER).unwrap_or_default().cast_unsigned();
        Observation { counter, register: cell(REGISTER), last_seq: view.state().last_seq }
    }

    /// Returns all events of a shard in sequence order.
    pub(crate) fn all_events(&self, group: GroupId) -> Vec<StoredEvent> {
        let Some(view) = self.view(group) else { return Vec::new() };
        view.events_after(Seq(0), EventFilter::default()).map(|event| event.expect("event read succeeds")).collect()
    }

    /// Returns the checksum of a shard, or `None` if it has applied nothing.
    pub(crate) fn checksum(&self, group: GroupId) -> Option<Checksum> {
        self.view(group).map(|view| Checksum::of(&view).expect("shard checksum succeeds"))
    }

    /// Changes a shard's stored state and reopens the shard, for a deliberate bug.
    pub(crate) fn edit_state(&mut self, group: GroupId, edit: impl FnOnce(&mut ShardState)) {
        let Some(machine) = self.process.as_mut().and_then(|process| process.machines.get_mut(&group)) else { return };
        let keyspace = machine.keyspace();
        if self.disk.edit_state(keyspace, edit) {
            *machine = machine.moved(keyspace).expect("the shard opens");
        }
    }

    /// Decodes an entry's commands for this node's state machine, and injects the bugs that skip or alter commands.
    pub(crate) fn commands<'e>(&self, group: GroupId, index: u64, data: &'e [u8]) -> Vec<Cow<'e, [u8]>> {
        let skipped = match self.bug {
            Bug::CommandIsSkipped => group != META && index.is_multiple_of(50),
            Bug::MetaCommandIsSkipped => group == META && index.is_multiple_of(3),
            _ => false,
        };
        if skipped && self.id == 2 {
            return Vec::new();
        }
        let commands = entry::commands(data).expect("the entry has a known version");
        if self.bug == Bug::BatchIsAppliedAgain && group != META {
            let without = |command: &[u8]| {
                let mut without = without_batch(command);
                addressee(command).into_iter().for_each(|shard| address(&mut without, shard));
                Cow::Owned(without)
            };
            return commands.into_iter().map(without).collect();
        }
        commands.into_iter().map(Cow::Borrowed).collect()
    }
}

/// Returns the integer in `value`, or `None` if it is absent or has another type.
pub(crate) fn int(value: Option<&Value>) -> Option<i64> {
    match value?.kind {
        Some(Kind::Int(value)) => Some(value),
        _ => None,
    }
}

fn without_batch(command: &[u8]) -> Vec<u8> {
    let mut command = Command::decode(command).expect("the command decodes");
    match &mut command.body {
        Some(Body::Append(append)) => append.batch = None,
        Some(Body::AppendParts(all)) => all.batch = None,
        Some(Body::Mutate(mutate)) => mutate.batch = None,
        _ => {}
    }
    command.encode_to_vec()
}
