//! The Raft thread: turns the loop over all groups.
//!
//! Under load it writes at most every [`SPACING`]: what is to be written and comes meanwhile travels, is written and is
//! applied together. What comes alone behind what came alone, or after a pause, is written at once, and what needs no
//! write (others' answers, reads) is never kept waiting.
//!
//! Messages that need no disk are handed to the transport before the local write begins, the others when it has
//! returned: a leader's entries are on their way to a majority while it writes its own, and what a majority has is applied meanwhile.

use std::{
    collections::{HashMap, HashSet},
    sync::{Arc, atomic::Ordering},
    time::{Duration, Instant},
};

use galoo_cluster::{
    META_GROUP,
    machine::{ApplyOutcome, Machine},
    replicas::record_of,
};
use galoo_consensus::{
    BootTime, Committed, GroupId, StateMachine, Ticket,
    log_store::{GroupRecord, LogStore, shared::SharedLog},
    raft_loop::{RaftLoop, ReadAuthority, Role},
    wire,
};
use galoo_proto::{Keyspace, ShardId};
use galoo_storage::shard::{Child, may_replace};
use nix::time::{ClockId, clock_gettime};
use tokio::sync::watch;
use tracing::{debug, error, info, warn};

use super::{
    ApplyInput, ApplyProgress, DriverError, Input, OpenShard, RelocateOutcome, Replies, Reply, StateEvent, Store, TICK,
    apply_thread, end_process,
    log_latency::LogWriteLatency,
    mailbox::{Receiver, Sender, Wake},
};
use crate::{background::scheduler::Change, transport::Transport};

/// Inputs that one turn takes at most: more wait for the next one.
const READY_INPUTS_MAX: usize = 1_024;
/// Time between the beginnings of two writes of the log. A turn costs the same for one entry as for many, here and on
/// the followers; without a pause a fast disk would have every entry written alone.
const SPACING: Duration = Duration::from_millis(1);
/// Bytes of commands that are committed and not applied; while there are more, appends are dropped, as if the network
/// had lost them: their leader sends them again later.
const BACKLOG_BYTES_MAX: usize = 128 << 20;
/// Ticks between two looks for callers that wait no more.
const SWEEP_TICKS: u32 = 50;

pub(super) struct RaftThread {
    pub(super) raft: RaftLoop,
    pub(super) log: Arc<SharedLog>,
    pub(super) transport: Arc<Transport>,
    pub(super) store: Arc<Store>,
    /// Groups whose state is being frozen.
    pub(super) freezing: HashSet<GroupId>,
    pub(super) applied: Arc<ApplyProgress>,
    pub(super) apply: Arc<[Sender<ApplyInput>]>,
    pub(super) roles: watch::Sender<Arc<HashMap<GroupId, Role>>>,
    pub(super) proposals: HashMap<Ticket, Reply<ApplyOutcome>>,
    pub(super) reads: HashMap<Ticket, Reply<u64>>,
    pub(super) tickets: u64,
    /// How long writes of the log take.
    pub(super) writes: Arc<LogWriteLatency>,
    /// When the last write of the log began.
    pub(super) wrote_at: Option<Instant>,
    /// What came and has to be written, in order.
    pub(super) to_write: Vec<Input>,
    /// Whether several were written together last.
    pub(super) crowded: bool,
}

impl RaftThread {
    pub(super) fn run(mut self, mut inputs: Receiver<Input>) {
        let mut next_tick = Instant::now() + TICK;
        let mut ticks = 0;
        loop {
            let (wake, until) = match self.write_at() {
                None => (Wake::Any, next_tick),
                Some(at) => (Wake::Urgent, at.min(next_tick)),
            };
            inputs.wait(wake, Some(until));
            if !self.take_all(&mut inputs) {
                break;
            }
            if self.write_at().is_some_and(|at| at <= Instant::now()) {
                self.crowded = self.keeps_several();
                for input in std::mem::take(&mut self.to_write) {
                    self.take(input);
                }
            }
            if Instant::now() >= next_tick {
                self.raft.tick();
                ticks += 1;
                if ticks % SWEEP_TICKS == 0 {
                    self.proposals.retain(|_, reply| !reply.is_closed());
                    self.reads.retain(|_, reply| !reply.is_closed());
                }
                next_tick = Instant::now() + TICK;
            }
            for (group, index) in self.applied.take() {
                self.raft.applied(group, index);
            }
            if let Err(failure) = self.turns() {
                // What was written is not known: this node can promise nothing more.
                end_process("the shared log failed", &failure);
            }
        }
    }

    /// Takes what waits, and keeps of it what has to be written; false when the thread is to end.
    fn take_all(&mut self, inputs: &mut Receiver<Input>) -> bool {
        for _ in 0..READY_INPUTS_MAX {
            match inputs.try_next() {
                None => break,
                Some(Input::Stop) => return false,
                Some(input @ Input::Propose { .. }) => self.to_write.push(input),
                Some(Input::Step { messages, _permit }) => {
                    // Appends stay in order: one that overtook another would be refused.
                    let (appends, others): (Vec<_>, _) =
                        messages.into_iter().partition(|(_, message)| wire::is_append(message));
                    self.step(others);
                    if !appends.is_empty() {
                        self.to_write.push(Input::Step { messages: appends, _permit });
                    }
                }
                Some(input) => self.take(input),
            }
        }
        true
    }

    /// When what is kept is to be written. A caller who awaits each answer waits for nothing else.
    fn write_at(&self) -> Option<Instant> {
        let spaced = self.crowded || self.keeps_several();
        let at = || self.wrote_at.filter(|_| spaced).map_or_else(Instant::now, |at| at + SPACING);
        (!self.to_write.is_empty()).then(at)
    }

    /// Whether more than one command or append is kept.
    fn keeps_several(&self) -> bool {
        match self.to_write.as_slice() {
            [Input::Step { messages, .. }] => messages.len() > 1,
            kept => kept.len() > 1,
        }
    }

    fn step(&mut self, messages: Vec<(GroupId, wire::Message)>) {
        for (group, message) in messages {
            if let Err(failure) = self.raft.step(group, message) {
                warn!(%group, %failure, "rejected a Raft message from a peer");
            }
        }
    }

    fn ticket(&mut self) -> Ticket {
        self.tickets += 1;
        Ticket(self.tickets)
    }

    fn take(&mut self, input: Input) {
        match input {
            // What it has applied since is in the machine that has it.
            Input::Open { group, done, .. } if self.raft.keyspace(group).is_some() => drop(done.send(Ok(()))),
            Input::Open { group, record, machine, done } => {
                let has_state = record.as_ref().is_some_and(GroupRecord::has_state);
                let opened = match record {
                    Some(record) => self.raft.open(group, record, machine.applied()),
                    None => self.raft.join(group, machine.keyspace().0),
                };
                if opened.is_ok() {
                    // Here, where it is known that this machine is the one that applies, and no snapshot has moved it yet.
                    if let (Machine::Shard(shard), true) = (&*machine, has_state) {
                        self.store.opened(ShardId(group.0), OpenShard::of(shard));
                    }
                    self.hand_on(group, ApplyInput::Open { group, machine });
                }
                let _ = done.send(opened);
            }
            Input::Destroy { group, joined, done } => {
                self.hand_on(group, ApplyInput::Destroy { group });
                self.store.frozen.release_group(group);
                self.roles.send_modify(|roles| {
                    Arc::make_mut(roles).remove(&group);
                });
                let destroyed = self.raft.destroy(group);
                let why = if joined {
                    DriverError::NotReady("it has joined another group")
                } else {
                    DriverError::OutcomeUnknown
                };
                let _ = done.send(destroyed.map(|tickets| self.give_up(tickets, why)));
            }
            Input::Propose { group, data, reply } => {
                let ticket = self.ticket();
                match self.raft.propose(group, ticket, &data) {
                    Ok(()) => {
                        self.proposals.insert(ticket, reply);
                    }
                    Err(refused) => {
                        let _ = reply.send(Err(refused.into()));
                    }
                }
            }
            Input::Read { group, reply } => {
                let ticket = self.ticket();
                match self.raft.read(group, ticket) {
                    Ok(()) => {
                        self.reads.insert(ticket, reply);
                    }
                    Err(refused) => {
                        let _ = reply.send(Err(refused.into()));
                    }
                }
            }
            Input::Step { messages, _permit } => {
                if self.applied.backlog.load(Ordering::Relaxed) > BACKLOG_BYTES_MAX {
                    let dropped = metrics::counter!("galoo_raft_messages_dropped_total", "to" => "self");
                    dropped.increment(messages.len() as u64);
                } else {
                    self.step(messages);
                }
            }
            // The state that took its place may have less on disk.
            Input::TruncateLog { group, place, .. } if self.raft.keyspace(group) != Some(place) => {}
            Input::TruncateLog { group, persisted, entries_min, .. } => {
                if let Err(failure) = self.raft.truncate_log(group, persisted, entries_min) {
                    error!(%failure, "Raft log truncation failed");
                }
            }
            Input::SnapshotCreated { group, offer } => {
                self.freezing.remove(&group);
                if let Some(offer) = offer {
                    info!(%group, index = offer.index, "snapshot offered");
                    let name = offer.data.clone();
                    if self.raft.offer(group, offer).is_err() {
                        self.store.frozen.release(&name);
                    }
                }
            }
            Input::SnapshotFetched { group } => self.raft.renew(group),
            Input::Install { group, index, place } => {
                if self.raft.install(group, index, place).is_err() {
                    self.ask(StateEvent::Discard(Keyspace(place)));
                }
            }
            Input::Abandon { group } => self.raft.abandon(group),
            Input::Members { group, reply } => {
                if let Some(members) = self.raft.members(group) {
                    let _ = reply.send((members.clone(), self.raft.converged_members(group).is_some()));
                }
            }
            Input::SetTargetMembers { group, term, members } => self.raft.want(group, term, &members),
            Input::Transfer { group, to } => self.raft.transfer_leader(group, to),
            Input::RetainLog { group, from } => self.raft.keep_from(group, from),
            Input::Relocate { group, index, place, done } => {
                let _ = done.send(self.relocate(group, index, place));
            }
            Input::Reopen { group, index } => {
                // The group has its record; who votes is in it.
                if let Err(failure) = self.raft.open(group, GroupRecord::default(), index) {
                    error!(%group, %failure, "failed to reopen a group after its state was replaced");
                }
            }
            Input::SplitOff { parent, child, machine } => self.split_off(parent, child, machine),
            Input::Stop => {}
        }
    }

    /// Makes the group of a shard that was split off here, unless it was made before.
    fn split_off(&mut self, parent: GroupId, child: Child, machine: Box<Machine>) {
        let (group, place) = (GroupId(child.shard.0), child.keyspace.0);
        if let Some(known) = self.raft.keyspace(group) {
            if known != place {
                // A state that took the place of a newer one has led here again.
                self.ask(StateEvent::Discard(child.keyspace));
            }
            return;
        }
        let Machine::Shard(shard) = &*machine else { return };
        let open = OpenShard::of(shard);
        let record = record_of(&child);
        if !record.members.contains(self.raft.node()) {
            return self.ask(StateEvent::Discard(child.keyspace));
        }
        self.store.opened(child.shard, open);
        match self.raft.open(group, record, machine.applied()) {
            Ok(()) => {
                info!(%parent, child = %child.shard, "child shard opened after a split");
                self.hand_on(group, ApplyInput::Open { group, machine });
                if self.raft.role(self.store.group_of(parent)).is_some_and(|role| role.leads) {
                    self.raft.campaign(group);
                }
            }
            Err(failure) => {
                self.store.closed(group);
                self.ask(StateEvent::Discard(child.keyspace));
                if !matches!(failure, galoo_consensus::Error::Destroyed(_)) {
                    error!(%parent, child = %child.shard, %failure, "failed to create the Raft group of a child shard");
                }
            }
        }
    }

    fn relocate(&mut self, group: GroupId, index: u64, place: u64) -> RelocateOutcome {
        if let Some(here) = self.raft.keyspace(group).filter(|_| group != GroupId(META_GROUP)) {
            match may_replace(self.store.engine.as_ref(), Keyspace(place), Keyspace(here)) {
                Ok(true) => {}
                Ok(false) => {
                    return RelocateOutcome::Never(
                        "a shard has joined the group since the snapshot, or this shard is being merged".to_owned(),
                    );
                }
                Err(failure) => return RelocateOutcome::Never(failure.to_string()),
            }
        }
        match self.raft.relocate(group, index, place) {
            Ok(Ok(Some(unknown))) => {
                self.give_up(unknown, DriverError::OutcomeUnknown);
                self.store.frozen.release_group(group);
                self.hand_on(group, ApplyInput::Relocate { group, keyspace: Keyspace(place), index });
                RelocateOutcome::Done
            }
            Ok(Ok(None)) => RelocateOutcome::NotYet,
            Ok(Err(cut)) => RelocateOutcome::Never(cut.to_string()),
            Err(galoo_consensus::Error::UnknownGroup(_)) => {
                RelocateOutcome::Never("the group is not on this node".to_owned())
            }
            Err(failure) => end_process("the shared log failed", &failure),
        }
    }

    /// Tells those who proposed that nobody will learn here what became of it, or what is known.
    fn give_up(&mut self, tickets: Vec<Ticket>, why: DriverError) {
        for ticket in tickets {
            if let Some(reply) = self.proposals.remove(&ticket) {
                let _ = reply.send(Err(why));
            }
        }
    }

    fn ask(&self, wanted: StateEvent) {
        // After the node's end nobody moves states: what is left is removed at the next start.
        let _ = self.store.moves.send(wanted);
    }

    /// Hands messages to the transport; what it drops is told to Raft, which sends it again.
    fn send(&mut self, messages: Vec<(GroupId, wire::Message)>) {
        for (group, node) in self.transport.send(messages) {
            self.raft.report_unreachable(group, node.0);
        }
    }

    /// Turns the loop until no group has work.
    fn turns(&mut self) -> galoo_consensus::Result<()> {
        loop {
            let ready_batch = self.raft.ready_batch(boot_time());
            if ready_batch.is_empty() {
                return Ok(());
            }
            // Whoever reads does not wait for the disk.
            for read in ready_batch.reads {
                count_read(read.grant);
                if let Some(reply) = self.reads.remove(&read.ticket) {
                    let _ = reply.send(Ok(read.index));
                }
            }
            self.send(ready_batch.messages);
            self.apply(ready_batch.committed);
            let changed = ready_batch.writes.iter().any(|(_, write)| {
                write.record.is_some()
                    || write.hard_state.is_some()
                    || !write.entries.is_empty()
                    || write.truncate_to.is_some()
            });
            if changed {
                let started = Instant::now();
                self.wrote_at = Some(started);
                self.writes.begin(started);
                self.log.write(&ready_batch.writes)?;
                let took = self.writes.end(Instant::now());
                metrics::histogram!("galoo_log_write_seconds").record(took.as_secs_f64());
                for (group, write) in &ready_batch.writes {
                    if let Some(index) = write.truncate_to {
                        publish_truncation(*group, index);
                    }
                }
            }
            let effects = self.raft.written();
            self.send(effects.messages);
            for (group, place, index) in effects.installed {
                self.hand_on(group, ApplyInput::Swap { group, keyspace: Keyspace(place), index });
            }
            for (group, fetch) in effects.fetch {
                self.ask(StateEvent::Fetch(group, fetch));
            }
            for (_, place) in effects.discarded {
                self.ask(StateEvent::Discard(Keyspace(place)));
            }
            for (_, offer) in effects.released {
                self.store.frozen.release(&offer.data);
            }
            for (group, _) in effects.snapshots_wanted {
                if self.store.frozen.has_capacity() && self.freezing.insert(group) {
                    self.hand_on(group, ApplyInput::Freeze { group });
                }
            }
            self.apply(effects.committed);
            for ticket in effects.reads_lost {
                if let Some(reply) = self.reads.remove(&ticket) {
                    let _ = reply.send(Err(DriverError::NotReady("its leader changed")));
                }
            }
            for ticket in effects.lost {
                if let Some(reply) = self.proposals.remove(&ticket) {
                    let _ = reply.send(Err(DriverError::NotReady("its leader changed")));
                }
            }
            self.give_up(effects.unknown, DriverError::OutcomeUnknown);
            if !effects.roles.is_empty() {
                self.roles.send_modify(|roles| {
                    for (group, role) in &effects.roles {
                        debug!(%group, leader = role.leader, term = role.term, leads = role.leads, "Raft role changed");
                        Arc::make_mut(roles).insert(*group, *role);
                        // What only a leader does is looked for, by whoever can see that it leads.
                        let shards = self.store.colocated_of(*group).into_iter().chain([ShardId(group.0)]);
                        shards.for_each(|shard| self.store.changes.notify_change(shard, Change::Minor));
                    }
                });
            }
        }
    }

    /// Hands committed entries on, with who waits for them.
    fn apply(&mut self, committed: Vec<(GroupId, Vec<Committed>)>) {
        for (group, entries) in committed {
            let with_replies = entries.into_iter().map(|entry| {
                let replies = entry.tickets.iter().map(|ticket| self.proposals.remove(ticket)).collect();
                (entry, replies)
            });
            let entries: Vec<(Committed, Replies)> = with_replies.collect();
            let bytes = entries.iter().map(|(entry, _)| entry.data.len()).sum();
            self.applied.backlog.fetch_add(bytes, Ordering::Relaxed);
            self.hand_on(group, ApplyInput::Entries { group, entries });
        }
    }

    fn hand_on(&self, group: GroupId, input: ApplyInput) {
        apply_thread(&self.apply, group).send(input);
    }
}

/// Counts a read that a leader here has allowed.
pub(super) fn count_read(grant: ReadAuthority) {
    // Labels that are literals cost no allocation.
    match grant {
        ReadAuthority::Lease => metrics::counter!("galoo_reads_granted_total", "by" => "lease").increment(1),
        ReadAuthority::Quorum => metrics::counter!("galoo_reads_granted_total", "by" => "majority").increment(1),
    }
}

/// What the clock shows that goes on while the machine sleeps.
pub(super) fn boot_time() -> BootTime {
    let shown = clock_gettime(ClockId::CLOCK_BOOTTIME).expect("every Linux since 2.6.39 has this clock");
    BootTime(Duration::from(shown).as_millis().try_into().unwrap_or(u64::MAX))
}

/// Shows up to where a group's log was cut.
fn publish_truncation(group: GroupId, index: u64) {
    #[expect(clippy::cast_precision_loss, reason = "a gauge is a float")]
    let gauge = index as f64;
    metrics::gauge!("galoo_log_cut_index", "group" => group.0.to_string()).set(gauge);
}
