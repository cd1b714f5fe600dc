//! A node: what its disk keeps, and the process that a crash ends.

use std::{
    borrow::Cow,
    collections::{BTreeMap, BTreeSet, VecDeque},
    sync::Arc,
};

use galoo_cluster::{
    META_GROUP,
    machine::{self, META_KEYSPACE, Machine, Machines, MetaMachine},
    meta::{MetaState, first_range},
    replicas::{self, ReplicaAction},
    router::Router,
};
use galoo_consensus::{
    BootTime, Committed, GroupId, StateMachine, Ticket, entry,
    log_store::{GroupRecord, GroupWrite, LogStore},
    members::Members,
    raft_loop::{Limits, RaftLoop, Timing},
};
use galoo_proto::{
    GameId, Hlc, Keyspace, NodeId, Seq, ShardId, Token, TokenRange,
    command::{Command, command::Body},
    limits::GROUP_SHARDS_MAX,
    meta::{NodeRecord, ShardRecord},
    record::ShardState,
    value::{StoredEvent, Value, value::Kind},
};
use galoo_storage::{
    compaction::destroy_keyspace,
    engine::{Direction, Engine, Family, Reader, WriteBatch, memory::MemoryEngine},
    key,
    key::Selection,
    rollup::read::cache::RollupCache,
    scan::EventFilter,
    segment::SegmentFiles,
    shard::{Checksum, Shard, address, addressee},
    snapshot::Export,
    view::View,
};
use prost::Message;
use tokio::sync::watch;

use super::{
    Bug, Violation,
    clients::Operation,
    log::SimLog,
    members::ReconcileState,
    oracle::Observation,
    snapshot_transfer::{Rebuild, SnapshotTransfer},
    stream::PendingMaterialization,
};

pub(crate) const META: GroupId = GroupId(META_GROUP);
/// How many shards each game is asked for.
pub(crate) const GAME_SHARDS: [u32; 2] = [2, 1];
/// Cells of each player.
pub(crate) const FAMILY: &str = "s";
pub(crate) const COUNTER: &str = "n";
pub(crate) const REGISTER: &str = "r";
pub(crate) const TICK_MS: u64 = 100;
/// What clocks show when a run begins.
pub(crate) const EPOCH_MS: u64 = 1_800_000_000_000;

/// Keyspaces that a group takes.
const KEYSPACES_PER_GROUP: u64 = GROUP_SHARDS_MAX as u64;
/// No two clocks show the same.
const SKEW_MS_MAX: u64 = 500;

/// So tight that followers need snapshots all the time.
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

/// The game of a player. They take turns, and the first four live in all shards.
pub(crate) fn game_of(player: usize) -> usize {
    player % GAME_SHARDS.len()
}

pub(crate) fn game_name(game: usize) -> String {
    format!("g{game}")
}

/// What the meta group knows of a node after it was told that it is at this port.
pub(crate) fn node_record(node: u64, port: u64) -> NodeRecord {
    NodeRecord { id: node, grpc_addr: format!("n{node}:{port}"), ..Default::default() }
}

/// What a node answers to a client.
#[derive(Clone, Debug)]
pub(crate) enum Response {
    /// Nothing was done by this attempt; 0 when the leader is not known.
    Refused {
        leader: u64,
    },
    Done(Box<machine::ApplyOutcome>),
    Read(Observation),
}

/// Who asked, and the number of the attempt.
pub(crate) type Requester = (u64, u64);

pub(crate) struct Node {
    pub(crate) id: u64,
    seed: u64,
    bug: Bug,
    pub(crate) disk: Disk,
    pub(crate) process: Option<Process>,
    pub(crate) paused_until: u64,
    /// Until when it applies nothing.
    pub(crate) lags_until: u64,
    /// It does not come back.
    pub(crate) is_lost: bool,
    /// Milliseconds by which its clock is ahead, or behind.
    pub(crate) ahead_ms: i64,
}

/// What survives a crash.
pub(crate) struct Disk {
    pub(crate) log: Arc<SimLog>,
    memory: MemoryEngine,
    pub(crate) engine: Arc<dyn Engine>,
    pub(crate) files: Arc<SegmentFiles>,
    /// Numbers places and offers; never the same again.
    numbers: u64,
    /// Until when writes of the log take long, and until when there is no room for any.
    pub(crate) slow_until: u64,
    pub(crate) full_until: u64,
}

impl Disk {
    /// The next one, with as many behind it as a group has shards.
    pub(crate) fn number(&mut self) -> u64 {
        self.numbers += KEYSPACES_PER_GROUP;
        self.numbers
    }

    /// Brings some families back to what they were, as a disk that had them flushed by themselves.
    fn restore(&self, before: &dyn Reader, families: &[Family]) {
        let all = key::keyspace_range(Keyspace(0)).start
            ..key::keyspace_range(Keyspace(self.numbers + KEYSPACES_PER_GROUP)).end;
        let mut batch = WriteBatch::default();
        for family in families {
            batch.delete_range(*family, all.clone());
            let mut rows = before.rows(*family, &all.start..&all.end, Direction::Forward).expect("row scan starts");
            while let Some((key, value)) = rows.next().expect("row read succeeds") {
                batch.put(*family, key.to_vec(), value.to_vec());
            }
        }
        self.engine.write(batch).expect("engine write succeeds");
        self.engine.flush().expect("in-memory flush succeeds");
    }

    /// Forgets what a shard's producers were answered.
    fn forget_outcomes(&self, place: Keyspace) {
        let mut batch = WriteBatch::default();
        batch.delete_range(Family::Producers, key::all_outcomes(place));
        self.engine.write(batch).expect("engine write succeeds");
    }
}

/// What a crash loses.
pub(crate) struct Process {
    pub(crate) raft: RaftLoop,
    pub(crate) machines: Machines,
    /// The groups of shards that are in that of another.
    pub(crate) colocated_shards: BTreeMap<GroupId, GroupId>,
    pub(crate) meta: watch::Receiver<Arc<MetaState>>,
    /// What the meta group must have applied here until its state is known to be no older than the start.
    pub(crate) current_from: u64,
    pub(crate) tended: ReconcileState,
    /// Shards that are to be split, each with the one that is being filled.
    pub(crate) splitting: BTreeMap<GroupId, ShardId>,
    /// Something is to be done about its replicas, also if the meta group's state does not change.
    goes_on: bool,
    /// Shards whose replicas are gone, with their generations, which the meta group does not know yet.
    pub(crate) gone: Vec<(u64, u64)>,
    router: Router,
    /// Committed and not applied yet.
    pub(crate) queue: VecDeque<(GroupId, Committed)>,
    pub(crate) tickets: u64,
    pub(crate) proposals: BTreeMap<Ticket, Requester>,
    pub(crate) reads: BTreeMap<Ticket, (GroupId, Requester, usize)>,
    /// Reads of players that wait for an index of their shard's group.
    pub(crate) waiting: Vec<(GroupId, u64, Requester, usize)>,
    pub(crate) exports: BTreeMap<u64, (GroupId, Export)>,
    pub(crate) pulls: BTreeMap<GroupId, SnapshotTransfer>,
    pub(crate) rebuilds: Vec<Rebuild>,
    pub(crate) rollups: RollupCache,
    pub(crate) covering: Vec<PendingMaterialization>,
    /// How often cells of rollups were written.
    pub(crate) covered: u64,
    /// Where each shard is, and the chunk before which all is covered.
    pub(crate) uncovered: BTreeMap<GroupId, (Keyspace, u64)>,
    /// Where each shard was, with how many events and what covered, when they were last followed.
    pub(crate) followed: BTreeMap<GroupId, (Keyspace, u64, u64)>,
    /// Groups that sleep.
    pub(crate) asleep: BTreeSet<GroupId>,
    pub(crate) next_tick: u64,
    /// A tick or a message has come since the last turn: the server's thread sleeps until then, too.
    pub(crate) is_woken: bool,
    /// What a slow disk is writing to the log.
    pub(crate) writing: Vec<(GroupId, GroupWrite)>,
}

impl Process {
    /// The group that a shard is in, as far as it is here.
    pub(crate) fn group_of(&self, shard: GroupId) -> GroupId {
        self.colocated_shards.get(&shard).copied().unwrap_or(shard)
    }

    /// Opens the shards of a group beside its first that are not open yet; returns those that were in another one before.
    pub(crate) fn open_colocated(&mut self, group: GroupId) -> Vec<ShardId> {
        let Some(Machine::Shard(first)) = self.machines.get(&group) else { return Vec::new() };
        let opened = first.open_colocated(|shard| self.colocated_shards.contains_key(&GroupId(shard.0)));
        let mut joined = Vec::new();
        for colocated_shard in opened.expect("the shards open") {
            let shard = GroupId(colocated_shard.state().shard);
            joined.extend(colocated_shard.has_joined().then_some(ShardId(shard.0)));
            self.machines.insert(shard, Machine::Shard(Box::new(colocated_shard)));
            self.colocated_shards.insert(shard, group);
        }
        joined
    }

    pub(crate) fn close_colocated(&mut self, group: GroupId) {
        for (shard, _) in self.colocated_shards.extract_if(.., |_, of| *of == group) {
            if let Some(Machine::Shard(mut shard)) = self.machines.remove(&shard) {
                shard.stop_copying().expect("engine write succeeds");
            }
        }
    }

    pub(crate) fn ticket(&mut self) -> Ticket {
        self.tickets += 1;
        Ticket(self.tickets)
    }
}

impl Node {
    /// One of the nodes that begin the cluster.
    pub(crate) fn new(id: u64, nodes: u64, seed: u64, files: Arc<SegmentFiles>, bug: Bug) -> Self {
        let mut node = Self::empty(id, seed, files, bug);
        let records = MetaState::formed((1..=nodes).map(|node| node_record(node, 0)));
        MetaMachine::form(node.disk.engine.as_ref(), records).expect("the meta group bootstraps");
        node.start(0);
        node
    }

    /// One that the cluster has given a number: it knows nothing else.
    pub(crate) fn joining(id: u64, heard: u64, seed: u64, files: Arc<SegmentFiles>, bug: Bug) -> Self {
        let mut node = Self::empty(id, seed, files, bug);
        node.start(heard);
        node
    }

    fn empty(id: u64, seed: u64, files: Arc<SegmentFiles>, bug: Bug) -> Self {
        let memory = MemoryEngine::default();
        let log = Arc::new(SimLog::new(bug));
        let disk =
            Disk { log, engine: Arc::new(memory.clone()), memory, files, numbers: 0, slow_until: 0, full_until: 0 };
        let ahead_ms = (seed % (2 * SKEW_MS_MAX)).cast_signed() - SKEW_MS_MAX.cast_signed();
        let (process, paused_until, lags_until, is_lost) = (None, 0, 0, false);
        Self { id, seed, bug, disk, process, paused_until, lags_until, is_lost, ahead_ms }
    }

    /// `heard` is what anybody has applied of the meta group by now.
    pub(crate) fn start(&mut self, heard: u64) {
        let records = self.disk.log.groups().expect("log read succeeds");
        let meta_place = records.iter().find(|(group, _)| *group == META).map(|(_, record)| record.keyspace);
        let meta_place = meta_place.unwrap_or(META_KEYSPACE.0);
        for place in replicas::orphan_keyspaces(&records, self.disk.engine.as_ref()).expect("engine read succeeds") {
            destroy_keyspace(&self.disk.engine, place).expect("engine write succeeds");
        }
        let epoch = self.disk.number() << 32;
        let timing = Timing { seed: self.seed, epoch, ..Timing::default() };
        let raft = RaftLoop::new(self.id, self.disk.log.clone(), timing).expect("log read succeeds");
        let mut raft = raft.with_limits(LIMITS);
        let opened = MetaMachine::open(self.disk.engine.clone(), Keyspace(meta_place));
        let (machine, meta) = opened.expect("the meta group's state opens");
        let machine = Machine::Meta(Box::new(machine));
        let voters = meta.borrow().nodes().map(|node| node.id).collect();
        let record = GroupRecord { keyspace: meta_place, members: Members::voting(voters), ..Default::default() };
        raft.open(META, record, machine.applied()).expect("the group opens");
        self.process = Some(Process {
            raft,
            machines: BTreeMap::from([(META, machine)]),
            colocated_shards: BTreeMap::new(),
            meta,
            current_from: heard,
            tended: ReconcileState::default(),
            splitting: BTreeMap::new(),
            goes_on: false,
            gone: Vec::new(),
            router: Router::default(),
            queue: VecDeque::new(),
            tickets: 0,
            proposals: BTreeMap::new(),
            reads: BTreeMap::new(),
            waiting: Vec::new(),
            exports: BTreeMap::new(),
            pulls: BTreeMap::new(),
            rebuilds: Vec::new(),
            rollups: RollupCache::default(),
            covering: Vec::new(),
            covered: 0,
            uncovered: BTreeMap::new(),
            followed: BTreeMap::new(),
            asleep: BTreeSet::new(),
            next_tick: 0,
            is_woken: false,
            writing: Vec::new(),
        });
        self.reconcile();
    }

    /// Opens, joins and destroys replicas until they are what the meta group's state says, and routes by it.
    pub(crate) fn reconcile(&mut self) {
        let Some(process) = &self.process else { return };
        let state = process.meta.borrow().clone();
        let is_current = process.machines[&META].applied() >= process.current_from;
        let records = self.disk.log.groups().expect("log read succeeds").into_iter().collect();
        let todo = replicas::todo(&state, NodeId(self.id), &records, self.disk.engine.as_ref(), is_current);
        let todo = todo.expect("engine read succeeds");
        let goes_on = todo.iter().any(|(_, todo)| matches!(todo, ReplicaAction::Wait | ReplicaAction::Destroy(_)));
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
            (process.router, process.goes_on, process.gone) = (Router::new(&state), goes_on, gone);
        }
    }

    /// Looks again whether a shard has come that was split off.
    pub(crate) fn reconcile_again(&mut self) {
        if self.process.as_ref().is_some_and(|process| process.goes_on) {
            self.reconcile();
        }
    }

    /// Makes the groups of the shards that were split off from a group's, unless they were made before.
    pub(crate) fn open_children(&mut self, parent: GroupId) {
        let Some(process) = &mut self.process else { return };
        let Some(Machine::Shard(shard)) = process.machines.get_mut(&parent) else { return };
        let mut opened = Vec::new();
        for child in shard.take_children() {
            let machine = Shard::open_child(self.disk.engine.clone(), self.disk.files.clone(), &child);
            let Some(machine) = machine.expect("the shard opens") else { continue };
            let group = GroupId(child.shard.0);
            let is_mine = match process.raft.keyspace(group) {
                // It is open, or moved: a state that took the place of a newer one has led here again then.
                Some(place) if place == child.keyspace.0 => continue,
                Some(_) => false,
                None => child.nodes.contains(&self.id),
            };
            // One that has left is not made again either.
            if is_mine && process.raft.open(group, replicas::record_of(&child), machine.applied()).is_ok() {
                process.machines.insert(group, Machine::Shard(Box::new(machine)));
                if process.raft.role(process.group_of(parent)).is_some_and(|role| role.leads) {
                    process.raft.campaign(group);
                }
                opened.push(group);
            } else {
                destroy_keyspace(&self.disk.engine, child.keyspace).expect("engine write succeeds");
            }
        }
        for group in opened {
            self.open_colocated(group);
        }
    }

    fn open(&mut self, shard: &ShardRecord, todo: ReplicaAction) {
        let group = GroupId(shard.id);
        let Some(process) = self.process.as_mut().filter(|process| !process.machines.contains_key(&group)) else {
            return;
        };
        let record = match todo {
            ReplicaAction::Open(record) => Some(record),
            ReplicaAction::Create(members) => {
                Some(GroupRecord { keyspace: self.disk.number(), members, ..Default::default() })
            }
            ReplicaAction::Join | ReplicaAction::Destroy(_) | ReplicaAction::Wait | ReplicaAction::ReportRemoved => {
                None
            }
        };
        let range = match self.bug {
            Bug::FirstShardTakesAll => TokenRange::FULL,
            _ => first_range(shard),
        };
        let place = record.as_ref().map_or_else(|| self.disk.number(), |record| record.keyspace);
        let (engine, keyspace) = (self.disk.engine.clone(), Keyspace(place));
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
            None => process.raft.join(group, place),
        };
        opened.expect("the group opens");
        process.machines.insert(group, Machine::Shard(Box::new(machine)));
        self.open_colocated(group);
        self.open_children_of(group);
    }

    /// The same for all shards of a group.
    fn open_children_of(&mut self, group: GroupId) {
        let all = self.process.iter().flat_map(|process| &process.colocated_shards);
        let colocated_shards: Vec<_> = all.filter(|(_, of)| **of == group).map(|(shard, _)| *shard).collect();
        colocated_shards.into_iter().chain([group]).for_each(|shard| self.open_children(shard));
    }

    /// Lets a replica go, with all that was stored.
    fn destroy(&mut self, group: GroupId) {
        let Some(process) = &mut self.process else { return };
        let unknown = process.raft.destroy(group).expect("log write succeeds");
        process.proposals.retain(|ticket, _| !unknown.contains(ticket));
        process.queue.retain(|(of, _)| *of != group);
        process.waiting.retain(|(of, ..)| *of != group);
        process.exports.retain(|_, (of, _)| *of != group);
        process.close_colocated(group);
        let mut machine = process.machines.remove(&group);
        if let Some(Machine::Shard(shard)) = &mut machine {
            shard.stop_copying().expect("engine write succeeds");
        }
        let machine = machine.map(|machine| machine.keyspace());
        let rebuilds = process.rebuilds.extract_if(.., |rebuild| rebuild.group == group).map(|rebuild| rebuild.place);
        let pulled = process.pulls.remove(&group).map(|pull| pull.place);
        for place in rebuilds.chain(pulled).chain(machine).collect::<Vec<_>>() {
            destroy_keyspace(&self.disk.engine, place).expect("engine write succeeds");
        }
    }

    /// The group that does what a client asks for, and the range of its shard; `None` when this node does not know the
    /// game yet.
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
        let before = (self.bug == Bug::StateIsFlushedInParts).then(|| self.disk.engine.snapshot());
        self.disk.memory.crash();
        self.disk.log.crash();
        if let Some(before) = before {
            self.disk.restore(before.as_ref(), &[Family::Meta, Family::Chunks, Family::Producers, Family::Rollups]);
        }
    }

    /// What it stamps a command with; the shard lifts it above all that is in its log.
    pub(crate) fn clock(&self, now: u64) -> Hlc {
        Hlc::from_millis((EPOCH_MS + now).saturating_add_signed(self.ahead_ms))
    }

    /// What its boot clock shows, up to five percent too fast or too slow.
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

    /// The last index of a group's log here.
    pub(crate) fn last_index(&self, group: GroupId) -> u64 {
        let applied = self.process.as_ref().and_then(|process| process.machines.get(&group)).map(Machine::applied);
        let last = self.disk.log.bounds(group).expect("log read succeeds").map(|(_, last)| last);
        applied.max(last).unwrap_or_default()
    }

    /// What each group on this node has applied.
    pub(crate) fn applied(&self) -> BTreeMap<GroupId, u64> {
        let machines = self.process.iter().flat_map(|process| &process.machines);
        machines.map(|(group, machine)| (*group, machine.applied())).collect()
    }

    /// Whether nothing is under way: every group sleeps, has a leader, and has applied its whole log. Without a leader it is not
    /// known after a crash what of the log is committed.
    pub(crate) fn is_idle(&self) -> bool {
        let Some(process) = &self.process else { return false };
        let is_whole = |(group, machine): (&GroupId, &Machine)| {
            let bounds = self.disk.log.bounds(*group).expect("log read succeeds");
            process.raft.is_hibernating(*group)
                && process.raft.role(*group).is_some_and(|role| role.leader != 0)
                && bounds.is_none_or(|(_, last)| last <= machine.applied())
        };
        process.writing.is_empty()
            && process.queue.is_empty()
            && process.pulls.is_empty()
            && process.machines.iter().filter(|(group, _)| !process.colocated_shards.contains_key(group)).all(is_whole)
    }

    pub(crate) fn describe(&self) -> String {
        let Some(process) = &self.process else { return format!("node {} is down", self.id) };
        let of = |(group, machine): (&GroupId, &Machine)| {
            let (role, bounds) = (process.raft.role(*group), self.disk.log.bounds(*group));
            let is_hibernating = process.raft.is_hibernating(*group);
            let record = self.disk.log.record(*group);
            let range = if let Machine::Shard(shard) = machine { Some(shard.range()) } else { None };
            format!(
                "\n    {group} {range:?} applied {}, log {bounds:?}, hibernating {is_hibernating}, {role:?}, {record:?}",
                machine.applied()
            )
        };
        let groups: Vec<String> = process.machines.iter().map(of).collect();
        let pulls: Vec<_> = process.pulls.keys().collect();
        format!("node {}: {}, transfers {pulls:?}, {} entries to apply", self.id, groups.join(", "), process.queue.len())
    }

    /// The meta group's state as it is stored.
    ///
    /// # Errors
    /// What this node goes by is another.
    pub(crate) fn meta(&self) -> Result<Arc<MetaState>, Violation> {
        let nothing = || Violation(format!("node {} has no meta group", self.id));
        let process = self.process.as_ref().ok_or_else(nothing)?;
        let keyspace = process.machines.get(&META).ok_or_else(nothing)?.keyspace();
        let opened = MetaMachine::open(self.disk.engine.clone(), keyspace);
        let stored = opened.expect("the meta group's state opens").1.borrow().clone();
        let known = process.meta.borrow().clone();
        let same =
            stored.games().eq(known.games()) && stored.shards().eq(known.shards()) && stored.nodes().eq(known.nodes());
        if same { Ok(stored) } else { Err(Violation(format!("P5: metadata in memory {known:?} differs from {stored:?}"))) }
    }

    pub(crate) fn view(&self, group: GroupId) -> Option<View> {
        let keyspace = self.process.as_ref()?.machines.get(&group)?.keyspace();
        View::open(self.disk.engine.snapshot(), keyspace, self.disk.files.clone()).expect("the view opens")
    }

    /// The checksum of every shard that has applied something.
    pub(crate) fn checksums(&self) -> BTreeMap<GroupId, Checksum> {
        let groups = self.process.iter().flat_map(|process| process.machines.keys());
        groups.filter(|group| **group != META).filter_map(|group| Some((*group, self.checksum(*group)?))).collect()
    }

    /// Whether a shard has a player, as far as it has applied its log here.
    pub(crate) fn has(&self, group: GroupId, of: usize) -> bool {
        self.shard(group).is_some_and(|shard| shard.range().contains(Token::of(&player(of))))
    }

    /// Reads a player from what a shard has applied here.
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

    /// All events of a shard, in order of seq.
    pub(crate) fn all_events(&self, group: GroupId) -> Vec<StoredEvent> {
        let Some(view) = self.view(group) else { return Vec::new() };
        view.events_after(Seq(0), EventFilter::default()).map(|event| event.expect("event read succeeds")).collect()
    }

    /// The checksum of a shard, if it has applied something.
    pub(crate) fn checksum(&self, group: GroupId) -> Option<Checksum> {
        self.view(group).map(|view| Checksum::of(&view).expect("shard checksum succeeds"))
    }

    /// Has a shard forget what its last command was stamped with.
    pub(crate) fn forget_stamp(&mut self, group: GroupId) {
        let Some(machine) = self.process.as_mut().and_then(|process| process.machines.get_mut(&group)) else { return };
        let (engine, keyspace) = (&self.disk.engine, machine.keyspace());
        let Some(row) = engine.get(Family::Meta, &key::state(keyspace)).expect("engine read succeeds") else { return };
        let state = ShardState { hlc: 1, ..ShardState::decode(row.as_slice()).expect("the shard state decodes") };
        let mut batch = WriteBatch::default();
        batch.put(Family::Meta, key::state(keyspace), state.encode_to_vec());
        engine.write(batch).expect("engine write succeeds");
        *machine = machine.moved(keyspace).expect("the shard opens");
    }

    /// An entry's commands as this node's state machine takes them: here a deliberate bug gets in.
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

/// An integer; nothing when it is absent.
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
