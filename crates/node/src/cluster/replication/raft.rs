//! The Raft thread: runs the Raft loop for all groups.
//!
//! Under load it spaces its log writes, so that the inputs of an interval are replicated, written and applied together.
//! The interval grows with the size of the batches, up to [`SPACING_MAX`], and so vanishes at low rates. Other inputs,
//! such as peer responses and reads, do not wait for it.
//!
//! Messages that do not depend on the local write are sent before it, and the others after it. A leader therefore
//! replicates its entries while it writes them, and entries that a quorum has are applied meanwhile.

use std::{
    collections::{BTreeMap, HashMap, HashSet},
    sync::{Arc, atomic::Ordering, mpsc::Receiver},
    time::{Duration, Instant},
};

use galoo_cluster::{
    META_GROUP,
    driver::{self, ChildOutcome, Relocation},
    machine::Machine,
};
use galoo_consensus::{
    BootTime, Committed, GroupId, StateMachine, Ticket,
    log_store::{GroupRecord, LogStore, shared::SharedLog},
    raft_loop::{RaftLoop, ReadAuthority, Role},
    wire,
};
use galoo_proto::{Keyspace, ShardId};
use galoo_storage::shard::Child;
use nix::time::{ClockId, clock_gettime};
use tokio::sync::watch;
use tracing::{debug, error, info, warn};

use super::{
    ApplyInput, ApplyProgress, ApplyThread, DriverError, HoldInput, Input, OpenShard, ProposalReply, RelocateOutcome,
    Replies, Reply, StateEvent, Store, TICK, apply_thread, courier::Courier, end_process, log_latency::LogWriteLatency,
};
use crate::{
    dispatcher::forward::needs_capacity,
    runtime::{resources::disk::Disk, scheduler::Change},
    transport::Transport,
};

/// Maximum inputs per iteration of the loop. The rest wait for the next iteration.
const READY_INPUTS_MAX: usize = 1_024;
/// The interval between the starts of two log writes, for each input of a batch after its first. A ready batch costs
/// about the same for one entry as for many, on leader and followers, and a fast disk would write each separately.
/// Batches keep growing only while inputs arrive more often than this.
const SPACING_PER_INPUT: Duration = Duration::from_micros(100);
/// The longest such interval.
const SPACING_MAX: Duration = Duration::from_millis(1);
/// Maximum bytes of committed but unapplied commands. Above it, incoming appends are dropped as if the network had lost
/// them, and the leader resends them later.
const BACKLOG_BYTES_MAX: usize = 128 << 20;
/// Ticks between removals of cancelled proposals and reads.
const SWEEP_TICKS: u32 = 50;

pub(super) struct RaftThread {
    pub(super) raft: RaftLoop,
    pub(super) log: Arc<SharedLog>,
    pub(super) transport: Arc<Transport>,
    pub(super) store: Arc<Store>,
    pub(super) disk: Arc<Disk>,
    /// Groups for which a snapshot is being created.
    pub(super) creating_snapshot: HashSet<GroupId>,
    pub(super) applied: Arc<ApplyProgress>,
    pub(super) apply: Arc<[ApplyThread]>,
    pub(super) courier: Courier,
    pub(super) roles: watch::Sender<Arc<HashMap<GroupId, Role>>>,
    pub(super) proposals: BTreeMap<Ticket, ProposalReply>,
    pub(super) reads: BTreeMap<Ticket, Reply<u64>>,
    pub(super) tickets: u64,
    /// The latency of log writes.
    pub(super) writes: Arc<LogWriteLatency>,
    /// When the last log write began.
    pub(super) wrote_at: Option<Instant>,
    /// Deferred inputs that need a log write, in arrival order.
    pub(super) to_write: Vec<Input>,
    /// The number of proposals and appends in the last write.
    pub(super) last_write_inputs: usize,
    /// Whether the node has given up leading for good.
    pub(super) has_resigned: bool,
}

impl RaftThread {
    pub(super) fn run(mut self, inputs: Receiver<Input>) {
        let mut next_tick = Instant::now() + TICK;
        let mut ticks = 0;
        let mut hold_expires_at = None;
        loop {
            // Sleep until an input arrives, the deferred inputs are due, a hold expires or the next tick.
            let until = self.write_at().into_iter().chain(hold_expires_at).fold(next_tick, Instant::min);
            // The apply threads hold senders, so the channel stays connected until `Input::Stop`.
            let first = inputs.recv_timeout(until.saturating_duration_since(Instant::now())).ok();
            if !self.handle_inputs(first.into_iter().chain(inputs.try_iter())) {
                break;
            }

            if self.write_at().is_some_and(|at| at <= Instant::now()) {
                self.last_write_inputs = self.deferred_inputs();
                for input in std::mem::take(&mut self.to_write) {
                    self.handle_input(input);
                }
            }

            if Instant::now() >= next_tick {
                self.raft.tick();
                ticks += 1;
                if ticks % SWEEP_TICKS == 0 {
                    self.proposals.retain(|_, reply| !reply.sender.is_closed());
                    self.reads.retain(|_, reply| !reply.is_closed());
                }

                // Missed ticks are skipped: a burst of them after a stall would start needless elections.
                next_tick = Instant::now() + TICK;
            }

            for (group, index) in self.applied.take() {
                self.raft.applied(group, index);
            }

            let now = boot_time();
            hold_expires_at =
                self.raft.expire_holds(now).map(|at| Instant::now() + Duration::from_millis(at.0 - now.0));

            if let Err(failure) = self.process_ready_batches() {
                // The log's contents are unknown, so this node can no longer acknowledge anything safely.
                end_process("the shared log failed", &failure);
            }
        }
    }

    /// Processes queued inputs and defers those that need a log write. Returns false if the thread must stop.
    fn handle_inputs(&mut self, inputs: impl Iterator<Item = Input>) -> bool {
        for input in inputs.take(READY_INPUTS_MAX) {
            match input {
                Input::Stop => return false,
                input @ (Input::Propose { .. } | Input::Hold(HoldInput::Mark { is_ordered: true, .. })) => {
                    self.to_write.push(input)
                }
                Input::Step { messages, _permit } => {
                    // Appends must stay in order, because Raft rejects one that overtakes another.
                    let (appends, others): (Vec<_>, _) =
                        messages.into_iter().partition(|(_, message)| wire::is_append(message));
                    self.step(others);
                    if !appends.is_empty() {
                        self.to_write.push(Input::Step { messages: appends, _permit });
                    }
                }
                input => self.handle_input(input),
            }
        }
        true
    }

    /// Returns when to write the deferred inputs, if there are any. A single sequential client is never delayed.
    fn write_at(&self) -> Option<Instant> {
        let further = self.last_write_inputs.max(self.deferred_inputs()).saturating_sub(1);
        let spacing = SPACING_PER_INPUT.saturating_mul(further.try_into().unwrap_or(u32::MAX)).min(SPACING_MAX);
        (!self.to_write.is_empty()).then(|| self.wrote_at.map_or_else(Instant::now, |at| at + spacing))
    }

    /// Returns the number of deferred proposals and appends.
    fn deferred_inputs(&self) -> usize {
        match self.to_write.as_slice() {
            [Input::Step { messages, .. }] => messages.len(),
            deferred => deferred.len(),
        }
    }

    fn step(&mut self, messages: Vec<(GroupId, wire::Message)>) {
        for (group, message) in messages {
            if let Err(failure) = self.raft.step(group, message) {
                warn!(%group, %failure, "rejected a Raft message from a peer");
                if matches!(failure, galoo_consensus::Error::LogLost { .. }) {
                    self.transport.report_lost_log(failure.to_string());
                }
            }
        }
    }

    pub(super) fn ticket(&mut self) -> Ticket {
        self.tickets += 1;
        Ticket(self.tickets)
    }

    fn handle_input(&mut self, input: Input) {
        match input {
            // The group is already open. Keep its state machine, which may have applied more than the new one.
            Input::Open { group, done, .. } if self.raft.keyspace(group).is_some() => drop(done.send(Ok(()))),
            Input::Open { group, record, machine, done } => {
                let has_state = record.as_ref().is_some_and(GroupRecord::has_state);
                let opened = match record {
                    Some(record) => self.raft.open(group, record, machine.applied()),
                    None => self.raft.join(group, machine.keyspace().0),
                };
                if opened.is_ok() {
                    // Register the shard now: this state machine is known to be the active one, and no snapshot has
                    // moved it yet.
                    if let (Machine::Shard(shard), true) = (&*machine, has_state) {
                        self.store.opened(ShardId(group.0), OpenShard::of(shard));
                    }
                    self.send_to_apply_thread(group, ApplyInput::Open { group, machine });
                }
                let _ = done.send(opened);
            }
            Input::Destroy { group, joined, done } => {
                self.send_to_apply_thread(group, ApplyInput::Destroy { group });
                self.store.snapshots.release_group(group);
                self.roles.send_modify(|roles| {
                    Arc::make_mut(roles).remove(&group);
                });
                let destroyed = self.raft.destroy(group);
                let why = if joined {
                    DriverError::NotReady("it has joined another group")
                } else {
                    DriverError::OutcomeUnknown
                };
                let _ = done.send(destroyed.map(|tickets| self.fail_proposals(tickets, why)));
            }
            Input::Propose { group, data, reply } => {
                let ticket = self.ticket();
                match self.raft.propose(group, ticket, &data) {
                    Ok(()) => {
                        self.proposals.insert(ticket, reply);
                    }
                    Err(rejection) => reply.send(Err(rejection.into())),
                }
            }
            Input::Read { group, reply } => {
                let ticket = self.ticket();
                match self.raft.read(group, ticket) {
                    Ok(()) => {
                        self.reads.insert(ticket, reply);
                    }
                    Err(rejection) => {
                        let _ = reply.send(Err(rejection.into()));
                    }
                }
            }
            Input::Step { mut messages, _permit } => {
                // A log write that fails ends the process. The meta group is small, and dropping a game needs it.
                // Commands that free space pass too, or a cluster whose disks fill together could not recover.
                if self.disk.is_exhausted() {
                    messages.retain(|(group, message)| {
                        *group == GroupId(META_GROUP) || !wire::commands(message).any(needs_capacity)
                    });
                }
                // Backpressure: the leader resends the appends that are dropped while the apply threads lag.
                if self.applied.backlog.load(Ordering::Relaxed) > BACKLOG_BYTES_MAX {
                    let dropped = metrics::counter!("galoo_raft_messages_dropped_total", "to" => "self");
                    dropped.increment(messages.len() as u64);
                } else {
                    self.step(messages);
                }
            }
            Input::TruncateLog { group, keyspace, persisted, entries_min } => {
                let truncated = driver::truncate_log(&mut self.raft, group, Keyspace(keyspace), persisted, entries_min);
                if let Err(failure) = truncated {
                    error!(%failure, "Raft log truncation failed");
                }
            }
            Input::ReleaseEntries { group, index } => self.raft.release_entries(group, index),
            Input::SnapshotCreated { group, offer } => {
                self.creating_snapshot.remove(&group);
                if let Some(offer) = offer {
                    info!(%group, index = offer.index, "snapshot offered");
                    let name = offer.data.clone();
                    if self.raft.offer(group, offer).is_err() {
                        self.store.snapshots.release(&name);
                    }
                }
            }
            Input::SnapshotFetched { group } => self.raft.renew_offer(group),
            Input::Install { group, index, keyspace } => {
                if self.raft.install(group, index, keyspace).is_err() {
                    self.send_state_event(StateEvent::Discard(Keyspace(keyspace)));
                }
            }
            Input::Abandon { group } => self.raft.abandon_fetch(group),
            Input::Members { group, reply } => {
                if let Some(members) = self.raft.members(group) {
                    let _ = reply.send((members.clone(), self.raft.converged_members(group).is_some()));
                }
            }
            Input::Progress(reply) => drop(reply.send(self.raft.progress())),
            Input::SetTargetMembers { group, term, members } => self.raft.set_target_members(group, term, &members),
            Input::AnnounceCommit { group } => self.raft.announce_commit(group),
            Input::Hold(input) => self.handle_hold(input),
            Input::Transfer { group, to } => self.raft.transfer_leader(group, to),
            Input::MayLead(may_lead) => self.raft.set_may_lead(may_lead && !self.has_resigned),
            Input::Resign => {
                self.has_resigned = true;
                self.raft.set_may_lead(false);
            }
            Input::ApplyFailed { group } => self.raft.apply_failed(group),
            Input::RetainLog { group, from } => self.raft.retain_log_from(group, from),
            Input::Relocate { group, index, keyspace, done } => {
                let _ = done.send(self.relocate(group, index, keyspace));
            }
            Input::Reopen { group, index } => {
                // The group's stored record supplies the members.
                if let Err(failure) = self.raft.open(group, GroupRecord::default(), index) {
                    error!(%group, %failure, "failed to reopen a group after its state was replaced");
                }
            }
            Input::SplitOff { parent, child, machine } => self.split_off(parent, child, machine),
            Input::Stop => {}
        }
    }

    /// Creates the group of a child shard after a split, unless it already exists.
    fn split_off(&mut self, parent: GroupId, child: Child, machine: Box<Machine>) {
        let Machine::Shard(shard) = &*machine else { return };
        let group = GroupId(child.shard.0);
        let parent_group = self.store.group_of(parent);
        let register = || self.store.opened(child.shard, OpenShard::of(shard));
        let outcome = driver::open_child(&mut self.raft, parent_group, &child, machine.applied(), register);
        match outcome {
            ChildOutcome::Opened => {
                info!(%parent, child = %child.shard, "child shard opened after a split");
                self.send_to_apply_thread(group, ApplyInput::Open { group, machine });
            }
            ChildOutcome::AlreadyOpen => {}
            ChildOutcome::Unneeded => self.send_state_event(StateEvent::Discard(child.keyspace)),
            ChildOutcome::Rejected(failure) => {
                self.store.closed(group);
                self.send_state_event(StateEvent::Discard(child.keyspace));
                if !matches!(failure, galoo_consensus::Error::Destroyed(_)) {
                    error!(%parent, child = %child.shard, %failure, "failed to create the Raft group of a child shard");
                }
            }
        }
    }

    fn relocate(&mut self, group: GroupId, index: u64, keyspace: u64) -> RelocateOutcome {
        match driver::relocate(&mut self.raft, self.store.engine.as_ref(), group, index, Keyspace(keyspace)) {
            Ok(Relocation::Done(unknown)) => {
                self.fail_proposals(unknown, DriverError::OutcomeUnknown);
                self.store.snapshots.release_group(group);
                self.send_to_apply_thread(group, ApplyInput::Relocate { group, keyspace: Keyspace(keyspace), index });
                RelocateOutcome::Done
            }
            Ok(Relocation::NotYet) => RelocateOutcome::NotYet,
            Ok(Relocation::Never(reason)) => RelocateOutcome::Never(reason),
            Err(failure) => end_process("the shared log failed", &failure),
        }
    }

    /// Fails the pending proposals with these tickets.
    fn fail_proposals(&mut self, tickets: Vec<Ticket>, why: DriverError) {
        for ticket in tickets {
            if let Some(reply) = self.proposals.remove(&ticket) {
                reply.send(Err(why));
            }
        }
    }

    fn send_state_event(&self, event: StateEvent) {
        // After shutdown there is no receiver. Leftover keyspaces are removed at the next start.
        let _ = self.store.moves.send(event);
    }

    /// Passes messages to the transport and reports dropped ones to Raft, which resends them.
    fn send(&mut self, messages: Vec<(GroupId, wire::Message)>) {
        for (group, node) in self.transport.send(messages) {
            self.raft.report_unreachable(group, node.0);
        }
    }

    /// Processes ready batches until no group has work.
    fn process_ready_batches(&mut self) -> galoo_consensus::Result<()> {
        loop {
            let ready_batch = self.raft.ready_batch(boot_time());
            if ready_batch.is_empty() {
                return Ok(());
            }

            // Respond to reads first, so that they do not wait for the disk.
            for read in ready_batch.reads {
                count_read(read.grant);
                if let Some(reply) = self.reads.remove(&read.ticket) {
                    let _ = reply.send(Ok(read.index));
                }
            }

            // Neither step depends on the local write, so replication and apply overlap with it.
            self.send(ready_batch.messages);
            let has_log_write = driver::needs_log_write(&ready_batch.writes);
            self.apply(ready_batch.committed, has_log_write);

            if has_log_write {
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

            // The batch is written, so Raft releases the messages and effects that depend on it.
            let effects = self.raft.written();
            let failed = driver::take_failed(&effects, &mut self.proposals, &mut self.reads);
            self.send(effects.messages);

            // A new term is published before any of its entries is applied, because a capture is checked against it.
            if !effects.roles.is_empty() {
                self.roles.send_modify(|roles| {
                    for (group, role) in &effects.roles {
                        debug!(%group, leader = role.leader, term = role.term, leads = role.leads, "Raft role changed");
                        Arc::make_mut(roles).insert(*group, *role);
                        // Notify the workers of leader-only work. They see the new role, because this holds the roles'
                        // write lock.
                        let shards = self.store.colocated_of(*group).into_iter().chain([ShardId(group.0)]);
                        shards.for_each(|shard| self.store.changes.notify_change(shard, Change::Minor));
                    }
                });
            }

            for (group, keyspace, index) in effects.installed {
                self.send_to_apply_thread(group, ApplyInput::Swap { group, keyspace: Keyspace(keyspace), index });
            }
            for (group, fetch) in effects.fetch {
                self.send_state_event(StateEvent::Fetch(group, fetch));
            }
            for (_, keyspace) in effects.discarded {
                self.send_state_event(StateEvent::Discard(Keyspace(keyspace)));
            }
            for (_, offer) in effects.released {
                self.store.snapshots.release(&offer.data);
            }
            for (group, _) in effects.snapshots_wanted {
                if self.store.snapshots.has_capacity() && self.creating_snapshot.insert(group) {
                    self.send_to_apply_thread(group, ApplyInput::CreateSnapshot { group });
                }
            }

            self.apply(effects.committed, false);

            // Reads and lost proposals definitely failed and are retried. The other proposals may still commit.
            for reply in failed.reads {
                let _ = reply.send(Err(DriverError::NotReady("its leader changed")));
            }
            for reply in failed.lost {
                reply.send(Err(DriverError::NotReady("its leader changed")));
            }
            for reply in failed.unknown {
                reply.send(Err(DriverError::OutcomeUnknown));
            }
        }
    }

    /// Passes committed entries and their reply channels to the apply threads, or applies a lone write.
    fn apply(&mut self, committed: Vec<(GroupId, Vec<Committed>)>, has_log_write: bool) {
        let pending = driver::Pending {
            proposals: self.proposals.len(),
            is_busy: has_log_write || !self.to_write.is_empty() || self.applied.backlog.load(Ordering::Relaxed) > 0,
            may_stall: self.store.may_stall.load(Ordering::Relaxed),
        };
        let is_inline = driver::should_apply_inline(&committed, pending);
        for (group, entries) in committed {
            let committed_at = Some(Instant::now());
            let with_replies = entries.into_iter().map(|entry| {
                let mut replies = driver::take_proposals(&entry, &mut self.proposals);
                replies.iter_mut().flatten().for_each(|reply| reply.committed_at = committed_at);
                (entry, replies)
            });
            let entries: Vec<(Committed, Replies)> = with_replies.collect();
            let bytes = entries.iter().map(|(entry, _)| entry.data.len()).sum();
            self.applied.backlog.fetch_add(bytes, Ordering::Relaxed);
            let thread = apply_thread(&self.apply, group);
            match if is_inline { thread.try_apply(group, entries) } else { Err(entries) } {
                Ok(outcomes) => self.courier.deliver(outcomes),
                Err(entries) => thread.send(ApplyInput::Entries { group, entries }),
            }
        }
    }

    fn send_to_apply_thread(&self, group: GroupId, input: ApplyInput) {
        apply_thread(&self.apply, group).send(input);
    }
}

/// Counts a read that a leader on this node has granted.
pub(super) fn count_read(grant: ReadAuthority) {
    // Literal labels avoid an allocation.
    match grant {
        ReadAuthority::Lease => metrics::counter!("galoo_reads_granted_total", "by" => "lease").increment(1),
        ReadAuthority::Quorum => metrics::counter!("galoo_reads_granted_total", "by" => "majority").increment(1),
    }
}

/// Reads `CLOCK_BOOTTIME`, a monotonic clock that keeps running while the machine is suspended.
pub(super) fn boot_time() -> BootTime {
    let time = clock_gettime(ClockId::CLOCK_BOOTTIME).expect("every Linux since 2.6.39 has this clock");
    BootTime(Duration::from(time).as_millis().try_into().unwrap_or(u64::MAX))
}

/// Publishes the index up to which a group's log is truncated.
fn publish_truncation(group: GroupId, index: u64) {
    #[expect(clippy::cast_precision_loss, reason = "a gauge is a float")]
    let gauge = index as f64;
    metrics::gauge!("galoo_log_cut_index", "group" => group.0.to_string()).set(gauge);
}
