//! Drives a simulated node in the same order as the server: send the messages that need no log write, write the log,
//! send the remaining messages, and apply.

use std::collections::BTreeSet;

use galoo_cluster::{
    apply::{ApplyRound, ReadState},
    driver::{self, needs_log_write},
    machine::Machine,
};
use galoo_consensus::{
    Committed, GroupId, StateMachine, entry,
    log_store::{GroupWrite, LogStore},
    raft_loop::{Effects, Read, ReadAuthority, Rejection},
};
use galoo_proto::{Keyspace, ShardId};
use galoo_storage::{
    compaction::destroy_keyspace,
    engine::{Change, Family, WriteBatch},
    key,
    shard::{address, addressee, joiner},
};
use raft::eraftpb::{Message, MessageType};
use xxhash_rust::xxh3::{xxh3_64, xxh3_64_with_seed};

use super::{
    Bug, Violation, World,
    clients::{Operation, Request, as_part, of_part},
    network::{Endpoint, Packet},
    node::{META, Node, Process, Requester, Response, TICK_MS},
    rpc,
};

/// Replica checksums are compared at every power-of-two index from this one on, and at every snapshot transfer.
const CHECKSUMS_FROM: u64 = 16;
/// The first byte of an entry that no node can decode.
const UNKNOWN_ENTRY_VERSION: u8 = u8::MAX;

/// Returns an order-independent hash of the changes that `batch` makes in `keyspaces`.
///
/// The keyspace id at the start of each key is node-local and is excluded. So are writes mirrored to the child of a
/// pending split, because each node copies at its own pace. Returns `None` if the batch packs or unpacks producer rows:
/// that depends on how the node batches entries, and only the checksums compare it.
fn hash_of(batch: &WriteBatch, keyspaces: &[Keyspace]) -> Option<u64> {
    let packed = key::packed_producers(Keyspace(0));
    let packs = |change: &Change| match change {
        Change::Put(Family::Producers, key, _) | Change::Delete(Family::Producers, key) => key[8..] == packed[8..],
        _ => false,
    };
    let begins = |key: &[u8]| keyspaces.iter().any(|keyspace| key.starts_with(&keyspace.0.to_be_bytes()));
    // The keyspace of a shard that was merged into the group is also node-local.
    let is_colocation_key =
        |key: &Vec<u8>| keyspaces.iter().any(|keyspace| key::colocated_shards(*keyspace).contains(key));
    let is_here = |change: &&Change| match change {
        Change::Put(_, key, _) | Change::Delete(_, key) => begins(key) && !is_colocation_key(key),
        Change::DeleteRange(_, range) => begins(&range.start),
    };
    let own = |key: &[u8]| xxh3_64(key.get(8..).unwrap_or_default());
    let hash = |change: &Change| match change {
        Change::Put(family, key, value) => xxh3_64_with_seed(value, own(key) ^ *family as u64),
        Change::Delete(family, key) => own(key).rotate_left(1) ^ *family as u64,
        Change::DeleteRange(family, range) => own(&range.start).rotate_left(2) ^ *family as u64,
    };
    let changes = || batch.changes().iter().filter(is_here);
    (!changes().any(packs)).then(|| changes().map(hash).fold(1, u64::wrapping_add))
}

/// Builds a `MsgTimeoutNow` that starts a leadership transfer without the leader's knowledge.
fn take_over(from: u64, to: u64, term: u64) -> Message {
    let mut message = Message { from, to, term, ..Default::default() };
    message.set_msg_type(MessageType::MsgTimeoutNow);
    message
}

/// Returns a shard's command as it is proposed to its group: with a shard address, unless the shard is the primary.
pub(crate) fn addressed(command: &mut Vec<u8>, shard: GroupId, group: GroupId) -> &[u8] {
    if shard != group {
        address(command, ShardId(shard.0));
    }
    command
}

impl Node {
    /// Prepares a committed entry for this node's state machine, with the injected faults and bugs.
    ///
    /// Every command gets a reply handle, even without a requester, because the oracle needs all outcomes.
    fn prepare(&mut self, group: GroupId, committed: &Committed) -> (Committed, Vec<Option<Option<Requester>>>) {
        let commands = self.commands(group, committed.index, &committed.data);
        let mut data = entry::pack(commands.iter().map(|command| &command[..]));
        let mut askers = Vec::new();
        if let Some(process) = &mut self.process {
            askers = driver::take_proposals(committed, &mut process.proposals);
            if process.ineligibility.failing.contains(&group) {
                data = vec![UNKNOWN_ENTRY_VERSION];
            }
        }
        askers.resize(commands.len(), None);
        let prepared = Committed { index: committed.index, data: data.into(), tickets: Vec::new() };
        (prepared, askers.into_iter().map(Some).collect())
    }
}

impl World {
    /// Delivers the packets that have arrived.
    pub(crate) fn deliver(&mut self) -> Result<(), Violation> {
        self.calls.broken_hold.take().map_or(Ok(()), Err)?;
        while let Some((from, to, packet)) = self.network.arrived(self.now) {
            let node = match to {
                Endpoint::Client(client) => {
                    match packet {
                        Packet::Response { number, response } if client == rpc::CLIENT => {
                            self.calls.handle_response(self.now, number, response);
                        }
                        Packet::Response { number, response } => self.handle_response(client, number, response)?,
                        _ => {}
                    }
                    continue;
                }
                Endpoint::Node(node) => node,
            };
            let at = usize::try_from(node - 1).unwrap_or_default();
            // A newly admitted node may not have started yet.
            if !self.nodes.get(at).is_some_and(Node::is_up) {
                continue;
            }
            if !self.nodes[at].runs(self.now) {
                self.network.hold(self.nodes[at].paused_until, from, to, packet);
                continue;
            }
            match packet {
                Packet::Raft(group, mut message) => {
                    if self.bug == Bug::LeaseWithoutEnd
                        && message.get_msg_type() == MessageType::MsgHeartbeatResponse
                        && let Some((context, _)) = message.context.split_last_chunk::<8>()
                    {
                        message.context = [context, &u64::MAX.to_le_bytes()].concat().into();
                    }
                    if self.bug == Bug::SleepWithoutEnd && group == GroupId::NODES {
                        // Acknowledge liveness messages that have not been sent yet.
                        message.commit = u64::MAX;
                    }
                    if let Some(process) = &mut self.nodes[at].process {
                        process.raft.step(group, *message).expect("Raft accepts every message from a member");
                        process.is_woken = true;
                    }
                }
                Packet::Request(request) => self.requested(at, from, &request),
                Packet::SnapshotRequest { group, offer, cursor } => self.serve_block(at, from, group, offer, cursor),
                Packet::SnapshotBlock { group, offer, cursor, block } => {
                    self.take_block(at, from, (group, offer), &cursor, block)
                }
                Packet::Call { number, call } => self.called(at, number, call),
                Packet::ResumeWrites { pause } => {
                    if let Some(process) = &mut self.nodes[at].process {
                        process.pauses.resume(pause);
                    }
                }
                Packet::ClockProbe { sent_ms } => self.clock_probed(at, from, sent_ms),
                Packet::ClockReport(peer) => self.nodes[at].clock_reported(self.now, from, peer),
                Packet::Response { .. } => {}
            }
        }
        Ok(())
    }

    fn requested(&mut self, at: usize, from: Endpoint, request: &Request) {
        let Endpoint::Client(client) = from else { return };
        let requester = (client, request.number);
        let now = self.now;
        let node = &mut self.nodes[at];
        let Some((group, range)) = node.route(&request.operation) else {
            self.send_response(at, requester, Response::Refused { leader: 0 });
            return;
        };
        let (hlc, boot_time) = (node.clock(now), node.boot_time(now));
        let Some(process) = &mut node.process else { return };
        let (shard, group) = (group, process.group_of(group));
        // Most misdirected requests end here, which avoids the cost of encoding their commands.
        if let Some(role) = process.raft.role(group).filter(|role| !role.leads) {
            self.send_response(at, requester, Response::Refused { leader: role.leader });
            return;
        }
        let ticket = process.ticket();
        let refused = match (&request.operation, request.operation.command(hlc, range)) {
            (Operation::Read { player }, _) if self.bug == Bug::ReadWithoutConfirmation => {
                if process.raft.role(group).is_some_and(|role| role.leads) {
                    let seen = node.read(shard, *player);
                    self.send_response(at, requester, Response::Read(seen));
                    return;
                }
                Err(Rejection::NotReady)
            }
            (Operation::Read { player }, _) => {
                let leased = process.raft.leases().read_index(group, boot_time);
                let started = if leased.is_some() { Ok(()) } else { process.raft.read(group, ticket) };
                if started.is_ok() {
                    process.reads.insert(ticket, (shard, requester, *player));
                }
                self.allow(at, leased.map(|index| Read { group, ticket, index, grant: ReadAuthority::Lease }));
                started
            }
            (_, Some(command)) => {
                let is_part = matches!(request.operation, Operation::Append { .. }) && request.number.is_multiple_of(2);
                let mut command = if is_part { as_part(command, shard) } else { command };
                process.raft.propose(group, ticket, addressed(&mut command, shard, group)).map(|()| {
                    process.proposals.insert(ticket, requester);
                })
            }
            (_, None) => Ok(()),
        };
        if let Err(refused) = refused {
            let leader = if let Rejection::NotLeader { leader } = refused { leader } else { 0 };
            self.send_response(at, requester, Response::Refused { leader });
        }
    }

    pub(crate) fn send_response(&mut self, at: usize, (client, number): Requester, response: Response) {
        let (from, to) = (Endpoint::Node(self.nodes[at].id), Endpoint::Client(client));
        self.network.send(self.now, from, to, Packet::Response { number, response }, &mut self.rng);
    }

    fn send(&mut self, messages: Vec<(GroupId, Message)>) {
        for (group, mut message) in messages {
            if self.bug == Bug::HoldRevealsCommit {
                self.reveal_commit(group, &mut message);
            }
            let (from, to) = (Endpoint::Node(message.from), Endpoint::Node(message.to));
            self.network.send(self.now, from, to, Packet::Raft(group, Box::new(message)), &mut self.rng);
        }
    }

    /// Runs the node's Raft loop until it is idle, then applies some of the committed entries.
    pub(crate) fn drive(&mut self, at: usize) -> Result<(), Violation> {
        let (now, boot_time) = (self.now, self.nodes[at].boot_time(self.now));
        if let Some(process) = &mut self.nodes[at].process
            && now >= process.next_tick
        {
            // Ticks are never delivered in bursts.
            process.raft.tick();
            (process.next_tick, process.is_woken) = (now + TICK_MS, true);
        }
        if let Some(process) = &mut self.nodes[at].process {
            process.raft.expire_holds(boot_time);
        }
        loop {
            let Some(process) = &mut self.nodes[at].process else { return Ok(()) };
            if !std::mem::take(&mut process.is_woken) && !process.raft.is_busy() {
                break;
            }
            let ready_batch = process.raft.ready_batch(boot_time);
            if ready_batch.is_empty() {
                break;
            }
            self.send(ready_batch.messages);
            self.allow(at, ready_batch.reads);
            self.deliver_committed(at, ready_batch.committed)?;
            if self.inject_log_fault(at, &ready_batch.writes) {
                return Ok(());
            }
            self.finish_ready_batch(at, &ready_batch.writes)?;
        }
        if now.is_multiple_of(TICK_MS) {
            self.count_hibernations(at);
            self.reconcile_members(at);
            self.reconcile_splits(at);
            self.reconcile_merges(at);
        }
        self.apply(at)?;
        self.continue_transfers(at);
        self.relocate(at);
        self.maintain(at);
        Ok(())
    }

    /// Counts the groups that have entered hibernation since the last call.
    fn count_hibernations(&mut self, at: usize) {
        let Some(Process { raft, machines, hibernating, .. }) = &mut self.nodes[at].process else { return };
        for group in machines.keys() {
            if !raft.is_hibernating(*group) {
                hibernating.remove(group);
            } else if hibernating.insert(*group) {
                let leads = raft.role(*group).is_some_and(|role| role.leads);
                self.trace.note(self.now, ("hibernates", at, group.0, leads));
                self.trace.report.hibernations += u64::from(leads);
            }
        }
    }

    /// Completes the slow log writes whose delay has passed. A node is paused during such a write.
    pub(crate) fn end_writes(&mut self) -> Result<(), Violation> {
        for at in 0..self.nodes.len() {
            let node = &mut self.nodes[at];
            let writes = match &mut node.process {
                Some(process) if self.now >= node.paused_until && !process.writing.is_empty() => {
                    std::mem::take(&mut process.writing)
                }
                _ => continue,
            };
            self.finish_ready_batch(at, &writes)?;
        }
        Ok(())
    }

    /// Persists a ready batch and carries out the effects that depend on the write.
    fn finish_ready_batch(&mut self, at: usize, writes: &[(GroupId, GroupWrite)]) -> Result<(), Violation> {
        if needs_log_write(writes) {
            self.nodes[at].disk.log.write(writes).expect("in-memory log write succeeds");
        }
        if self.faults && self.rng.one_in(2 * self.fault_interval) {
            self.crash(at);
            return Ok(());
        }
        // A batch with only node liveness messages has no effects after the write.
        let Some(process) = self.nodes[at].process.as_mut().filter(|_| !writes.is_empty()) else { return Ok(()) };
        let effects = process.raft.written();
        self.handle_effects(at, effects)
    }

    /// Injects a power loss, full disk or slow disk before a log write. Returns whether the write is prevented or
    /// delayed.
    fn inject_log_fault(&mut self, at: usize, writes: &[(GroupId, GroupWrite)]) -> bool {
        let (now, node) = (self.now, &mut self.nodes[at]);
        if !self.faults {
            return false;
        }
        if self.rng.one_in(2 * self.fault_interval) {
            node.disk.log.tear(writes);
            self.crash(at);
            return true;
        }
        if !needs_log_write(writes) {
            return false;
        }
        if now < node.disk.full_until {
            // The state of the log is unknown after a failed write, so the node must stop.
            self.crash(at);
            return true;
        }
        if now < node.disk.slow_until
            && let Some(process) = &mut node.process
        {
            process.writing = writes.to_vec();
            node.pause(now + 20 + self.rng.next_below(300));
            return true;
        }
        false
    }

    /// Queues authorized reads until their read index is applied. Reads do not wait for log writes.
    fn allow(&mut self, at: usize, reads: impl IntoIterator<Item = Read>) {
        let Some(process) = &mut self.nodes[at].process else { return };
        let (mut converged, mut indexes) = (Vec::new(), Vec::new());
        for Read { group, ticket, index, grant } in reads {
            match grant {
                ReadAuthority::Lease => {
                    self.trace.report.leased += 1;
                    self.trace.report.hibernating_reads += u64::from(process.raft.is_hibernating(group));
                }
                ReadAuthority::Quorum => self.trace.report.quorum_reads += 1,
            }
            converged.extend(process.reconcile_state.pending_reads.remove(&ticket));
            let index = if self.bug == Bug::ReadBeforeApplied { 0 } else { index };
            match process.reads.remove(&ticket) {
                // A workload asks only for the index, and chooses the replica to read itself.
                Some((_, requester @ (rpc::CLIENT, _), _)) => indexes.push((requester, index)),
                Some((shard, requester, player)) => process.waiting.push((shard, index, requester, player)),
                None => {}
            }
        }
        indexes
            .into_iter()
            .for_each(|(requester, index)| self.send_response(at, requester, Response::ReadIndex(index)));
        converged.iter().for_each(|shard| self.report_converged(at, shard));
    }

    /// Reports committed entries to the oracle and queues them for apply, or applies them inline.
    fn deliver_committed(&mut self, at: usize, committed: Vec<(GroupId, Vec<Committed>)>) -> Result<(), Violation> {
        let Node { id, process: Some(process), lags_until, .. } = &mut self.nodes[at] else { return Ok(()) };
        let pending = driver::Pending {
            proposals: process.proposals.len(),
            is_busy: !process.queue.is_empty(),
            may_stall: self.now < *lags_until,
        };
        let is_inline = driver::should_apply_inline(&committed, pending);
        for (group, entries) in committed {
            for entry in entries {
                let hash = xxh3_64(&entry.data);
                self.trace.note(self.now, ("committed", at, group.0, entry.index, hash));
                self.oracle.check_committed(*id, group, entry.index, hash)?;
                process.queue.push_back((group, entry));
            }
        }
        match process.queue.pop_front_if(|_| is_inline) {
            Some((group, entry)) => self.apply_entry(at, group, &entry),
            None => Ok(()),
        }
    }

    fn handle_effects(&mut self, at: usize, effects: Effects) -> Result<(), Violation> {
        let now = self.now;
        let Some(process) = &mut self.nodes[at].process else { return Ok(()) };
        // A proposer whose outcome is unknown gets no response.
        let failed = driver::take_failed(&effects, &mut process.proposals, &mut process.reads);
        self.send(effects.messages);
        for (group, keyspace, index) in effects.installed {
            let node = &mut self.nodes[at];
            let Some(process) = &mut node.process else { continue };
            // Entries included in the snapshot are not applied, and their proposers get no response.
            process.queue.retain(|(of, entry)| *of != group || entry.index > index);
            process.applier().install(group, Keyspace(keyspace), index);
            node.handle_events();
            self.trace.report.snapshots += 1;
            self.trace.note(now, ("installed", at, group.0, index));
            if group == META {
                node.reconcile();
            }
            self.check(at, group)?;
        }
        let node = &mut self.nodes[at];
        for (_, keyspace) in effects.discarded {
            self.trace.note(now, ("discarded", at));
            destroy_keyspace(&node.disk.engine, Keyspace(keyspace)).expect("engine write succeeds");
        }
        let id = node.id;
        self.deliver_committed(at, effects.committed)?;
        let Some(process) = &mut self.nodes[at].process else { return Ok(()) };
        for (_, offer) in effects.released {
            let number = offer.data.as_ref().try_into().map(u64::from_le_bytes).unwrap_or_default();
            process.exports.remove(&number);
        }
        for requester in failed.lost.into_iter().chain(failed.reads.into_iter().map(|(_, requester, _)| requester)) {
            self.send_response(at, requester, Response::Refused { leader: 0 });
        }
        for (group, role) in effects.roles {
            self.trace.note(now, ("role", at, group.0, role.term, role.leader, role.leads));
            if role.leads {
                let last = self.nodes[at].last_index(group);
                self.oracle.leads(group, role.term, id, last)?;
            }
        }
        for (group, _) in effects.snapshots_wanted {
            self.freeze(at, group)?;
        }
        for (group, fetch) in effects.fetch {
            self.begin_transfer(at, group, &fetch);
        }
        Ok(())
    }

    /// Applies a random number of queued entries, then serves the reads that waited for them.
    fn apply(&mut self, at: usize) -> Result<(), Violation> {
        let has_work = |process: &&Process| !process.queue.is_empty() || !process.waiting.is_empty();
        let Some(process) = self.nodes[at].process.as_ref().filter(has_work) else { return Ok(()) };
        let waiting = process.queue.len() as u64;
        let lags = self.faults && self.now < self.nodes[at].lags_until;
        let count = if lags {
            0
        } else if self.faults {
            self.rng.next_below(7 + waiting).saturating_sub(2)
        } else {
            u64::MAX
        };
        for _ in 0..count {
            let next = self.nodes[at].process.as_mut().and_then(|process| process.queue.pop_front());
            let Some((group, committed)) = next else { break };
            self.apply_entry(at, group, &committed)?;
        }
        let Some(process) = &mut self.nodes[at].process else { return Ok(()) };
        let Process { machines, colocated_shards, apply, waiting, .. } = process;
        let state_of = |shard: GroupId, index: u64| {
            apply.read_state(machines, colocated_shards.get(&shard).copied().unwrap_or(shard), index)
        };
        let ended = waiting.extract_if(.., |(shard, index, ..)| state_of(*shard, *index) != ReadState::Waiting);
        let ended: Vec<_> = ended.map(|read| (state_of(read.0, read.1), read)).collect();
        for (state, (group, _, requester, player)) in ended {
            let node = &self.nodes[at];
            // The player may have moved to another shard while the read waited.
            let is_served = state == ReadState::Ready && node.has(group, player);
            let response = if is_served && (self.bug == Bug::FrozenIsRead || !node.is_frozen(group)) {
                Response::Read(node.read(group, player))
            } else {
                Response::Refused { leader: 0 }
            };
            self.send_response(at, requester, response);
        }
        Ok(())
    }

    /// Applies one committed entry, possibly together with the next, and responds to its proposers.
    fn apply_entry(&mut self, at: usize, group: GroupId, committed: &Committed) -> Result<(), Violation> {
        let (node, index) = (&mut self.nodes[at], committed.index);
        if self.bug == Bug::StampsGoBack && group != META && committed.data.is_empty() {
            node.edit_state(group, |state| state.hlc = 1);
        }
        let hidden_locks = node.alter_transactions(self.bug, group, &committed.data);
        let commands = node.commands(group, index, &committed.data);
        let mut entries = vec![node.prepare(group, committed)];
        // Batch two entries only if the oracle already knows their separate effects from other nodes. An entry that
        // merges a shard into the group is never batched with its successor.
        let alone = group != META && commands.iter().any(|command| joiner(command).is_some());
        let alone = alone || self.bug.acts_between_entries();
        let mut follow_up = node.process.as_mut().filter(|_| !alone).and_then(|process| {
            let is_known = |index| group != META && self.oracle.knows_effect(group, index);
            let joins =
                |(of, next): &mut (_, Committed)| *of == group && next.tickets.is_empty() && is_known(next.index);
            process.queue.pop_front_if(joins)
        });
        if let Some((_, next)) = &follow_up {
            entries.push(node.prepare(group, next));
        }
        let Some(process) = &mut node.process else { return Ok(()) };
        let mut round = ApplyRound::default();
        let staged = process.applier().stage(group, &mut entries, node.disk.log.as_ref(), &mut round);
        staged.expect("engine write succeeds");
        // Staging stops early at an index for which a capture waits.
        if let Some(left) = follow_up.take_if(|_| !entries.is_empty()) {
            process.queue.push_front(left);
        }
        let touched = round.staged().iter().filter_map(|shard| process.machines.get(shard));
        let keyspaces: Vec<Keyspace> = touched.map(Machine::keyspace).collect();
        let hash = hash_of(round.batch(), &keyspaces);
        // Nothing is staged if the group has failed or its shard has joined another group.
        let is_applied = round.entries() > 0;
        let stale =
            if self.bug == Bug::CachedRowIsStale { node.disk.replaced_cells(round.batch()) } else { Vec::new() };
        let responses = process.applier().write(node.disk.engine.as_ref(), round).expect("engine write succeeds");
        stale.into_iter().for_each(|(key, value)| node.disk.plant_stale_row(&key, value));
        let responses: Vec<_> =
            responses.into_iter().map(|(requester, outcome)| (requester, of_part(outcome))).collect();
        if let Some(locks) = hidden_locks {
            node.restore_locks(group, locks);
        }
        if is_applied && follow_up.is_none() && self.oracle.changed(node.id, group, index, hash)? {
            for (command, (_, outcome)) in commands.iter().zip(&responses) {
                let shard = addressee(command).map_or(group, |shard| GroupId(shard.0));
                self.oracle.applied(shard, command, outcome)?;
            }
        }
        let refused = node.handle_events();
        if group == META {
            self.heard = self.heard.max(index);
            node.reconcile();
        } else if is_applied && index >= CHECKSUMS_FROM && index.is_power_of_two() {
            self.check(at, group)?;
        }
        for (requester, outcome) in responses {
            if let Some(requester) = requester {
                self.send_response(at, requester, Response::Done(Box::new(outcome)));
            }
        }
        refused.into_iter().for_each(|requester| self.send_response(at, requester, Response::Refused { leader: 0 }));
        Ok(())
    }

    /// Compares a replica's checksum with those of the other replicas at the same index.
    pub(crate) fn check(&mut self, at: usize, group: GroupId) -> Result<(), Violation> {
        let node = &self.nodes[at];
        let checksum = if group == META { None } else { node.checksum(group) };
        checksum.map_or(Ok(()), |found| self.oracle.holds(node.id, group, found))
    }

    /// Runs background work at random: materialization, leadership transfer, flush, log truncation, compaction and
    /// replica rebuilds.
    fn maintain(&mut self, at: usize) {
        let (flush, compact) = (self.rng.one_in(40), self.rng.one_in(400));
        let materialize = self.rng.one_in(100);
        let transfer_leaderships = self.faults && self.rng.one_in(1_500);
        let is_corrupt = self.faults && self.rng.one_in(600);
        let to = self.some_node();
        if materialize {
            self.materialize(at);
        }
        if transfer_leaderships {
            self.transfer_leaderships(at, to);
        }
        let node = &mut self.nodes[at];
        let Some(process) = &mut node.process else { return };
        if flush {
            node.disk.engine.flush().expect("in-memory flush succeeds");
            for (group, machine) in &process.machines {
                let persisted = machine.persisted().expect("engine read succeeds");
                let truncated = driver::truncate_log(&mut process.raft, *group, machine.keyspace(), persisted, 1);
                truncated.expect("log truncation succeeds");
            }
        }
        if compact {
            for family in [Family::Cells, Family::History] {
                node.disk.engine.compact(family, None).expect("in-memory compaction succeeds");
            }
        }
        if is_corrupt && to != node.id {
            self.rebuild(at, usize::try_from(to - 1).unwrap_or_default());
        }
    }

    /// Transfers all leaderships of the node at index `at` to node `to`.
    pub(crate) fn transfer_leaderships(&mut self, at: usize, to: u64) {
        let (now, node) = (self.now, &mut self.nodes[at]);
        let (from, led) = (node.id, node.terms_led());
        let Some(process) = node.process.as_mut().filter(|_| to != from) else { return };
        if self.bug == Bug::LeaseAfterTransfer {
            self.send(led.into_iter().map(|(group, term)| (group, take_over(from, to, term))).collect());
        } else {
            process.machines.keys().for_each(|group| process.raft.transfer_leader(*group, to));
        }
        if self.rng.one_in(2) {
            // Drop the old leader's incoming messages, so it does not learn the result of the transfer.
            self.network.part(&BTreeSet::from([from]), now + 1_000, false, true);
        }
    }
}
