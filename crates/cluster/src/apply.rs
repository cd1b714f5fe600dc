//! Applies committed entries to a set of state machines, and opens, replaces and closes those machines.
//!
//! The server's apply threads and the simulator both run this code. The caller decides when to apply and how many
//! entries to take, delivers the responses, and handles the [`ApplyEvent`]s after each call.
//!
//! A group *fails* on this node if staging one of its entries fails or panics, or if a co-located shard or a snapshot
//! cannot be opened. Its state machines are then closed and its later entries discarded, until the group is destroyed or
//! the node restarts. An entry is never skipped, because a newer binary or a healthy disk may be able to apply it.

use std::{
    collections::{BTreeMap, BTreeSet, VecDeque},
    panic::{AssertUnwindSafe, catch_unwind},
};

use galoo_consensus::{Committed, Entry, GroupId, StateMachine, entry, log_store::LogStore};
use galoo_proto::{
    Keyspace, ShardId,
    command::{Outcome, outcome},
};
use galoo_storage::{
    engine::{Engine, WriteBatch},
    shard::{Child, STAGED_BYTES_MAX, addressee, joiner, wrong_shard},
};

use crate::{
    META_GROUP,
    machine::{self, ApplyOutcome, Machine, MachineError, Machines},
};

/// A group's entries in log order, each with the reply handles of its commands. An entry that was proposed on another
/// node has none.
pub type Entries<R> = Vec<(Committed, Vec<Option<R>>)>;

/// A change that the caller must act on. A later failure may already have closed the state machine that it names.
#[derive(Debug)]
pub enum ApplyEvent {
    /// A co-located shard was opened, or a snapshot moved a group's own state machine to another keyspace.
    Opened {
        /// The state machine.
        shard: GroupId,
        /// Its group.
        group: GroupId,
    },
    /// A state machine has published a newer state.
    Applied {
        /// The state machine.
        shard: GroupId,
        /// Whether the change includes anything other than client writes.
        is_notable: bool,
    },
    /// A shard continues in another group. Destroy its former group.
    Joined {
        /// The shard.
        shard: ShardId,
        /// Its new group.
        group: GroupId,
    },
    /// A shard has children whose groups may not exist yet. Pass each to [`crate::driver::open_child`].
    Split {
        /// The shard that was split.
        parent: GroupId,
        /// Its children. Never empty.
        children: Vec<Child>,
    },
    /// A snapshot has replaced the state in this keyspace. Delete it once no read uses it.
    Left(Keyspace),
    /// A state machine was closed, because its group was destroyed or has failed.
    Closed(GroupId),
    /// A group has failed on this node. Call
    /// [`RaftLoop::apply_failed`](galoo_consensus::raft_loop::RaftLoop::apply_failed).
    Failed {
        /// The group.
        group: GroupId,
        /// The last index that the group had applied.
        applied: u64,
        /// The cause.
        error: MachineError,
    },
    /// The data that a closed shard had copied for a split could not be deleted. It is deleted at the next start.
    CopyRemains {
        /// The shard.
        shard: GroupId,
        /// The cause.
        error: galoo_storage::Error,
    },
}

/// The state of a read that waits for a group to apply an index.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ReadState {
    /// The read can be served.
    Ready,
    /// The group has not applied the index yet.
    Waiting,
    /// The group has failed on this node. Retry on another replica.
    Failed,
    /// The group is not on this node, or its shard has joined another group. Route the read again. For an exact
    /// read, the group may also have passed the index.
    Gone,
}

/// The failed groups and the unhandled events of one set of state machines.
#[derive(Default)]
pub struct ApplyState {
    /// The failed groups, each with the last snapshot that the log has switched to since. A restart opens it.
    failed: BTreeMap<GroupId, Option<Keyspace>>,
    /// The indexes at which an engine write must end, because a reader waits for exactly that state.
    stops: BTreeSet<(GroupId, u64)>,
    events: VecDeque<ApplyEvent>,
}

impl ApplyState {
    /// Removes and returns the oldest unhandled event.
    pub fn next_event(&mut self) -> Option<ApplyEvent> {
        self.events.pop_front()
    }

    /// Returns the groups that have failed.
    pub fn failed(&self) -> impl Iterator<Item = GroupId> {
        self.failed.keys().copied()
    }

    /// Returns whether a group has failed.
    pub fn has_failed(&self, group: GroupId) -> bool {
        self.failed.contains_key(&group)
    }

    /// Returns the state of a read that must see `index` of `group` and nothing later.
    ///
    /// While it is waiting, an engine write will end at that index. The caller checks again after each
    /// [`ApplyEvent::Applied`], and takes its snapshot before it applies more entries.
    pub fn exact_read_state(&mut self, machines: &Machines, group: GroupId, index: u64) -> ReadState {
        let state = self.read_state(machines, group, index);
        if state == ReadState::Waiting {
            self.stops.insert((group, index));
        }
        let has_passed = machines.get(&group).is_some_and(|machine| machine.applied() > index);
        if has_passed { ReadState::Gone } else { state }
    }

    fn remove_stops(&mut self, group: GroupId, through: u64) {
        self.stops.extract_if((group, 0)..=(group, through), |_| true).for_each(drop);
    }

    /// Returns the state of a read that must see `index` of `group`.
    pub fn read_state(&self, machines: &Machines, group: GroupId, index: u64) -> ReadState {
        match machines.get(&group) {
            Some(machine) if machine.is_colocated() => ReadState::Gone,
            Some(machine) if machine.has_reached(index) => ReadState::Ready,
            Some(_) => ReadState::Waiting,
            None if self.has_failed(group) => ReadState::Failed,
            None => ReadState::Gone,
        }
    }
}

/// One engine write, which may cover several groups, and the responses that must wait for it.
pub struct ApplyRound<R> {
    batch: WriteBatch,
    entries: u64,
    responses: Vec<(R, ApplyOutcome)>,
    staged: Vec<GroupId>,
    /// The shards that applied a command other than a client write.
    notable: BTreeSet<GroupId>,
    /// The group that a shard has joined, if any.
    joined: Option<GroupId>,
    /// Whether a group has reached an index for which an exact read waits.
    is_at_stop: bool,
}

impl<R> Default for ApplyRound<R> {
    fn default() -> Self {
        let (batch, entries, responses, staged, notable, joined, is_at_stop) = Default::default();
        Self { batch, entries, responses, staged, notable, joined, is_at_stop }
    }
}

impl<R> ApplyRound<R> {
    /// Returns whether the round must be written before more entries are staged.
    pub fn is_full(&self) -> bool {
        self.batch.bytes() > STAGED_BYTES_MAX || self.joined.is_some() || self.is_at_stop
    }

    /// Returns the staged changes.
    pub fn batch(&self) -> &WriteBatch {
        &self.batch
    }

    /// Returns the number of staged entries.
    pub fn entries(&self) -> u64 {
        self.entries
    }

    /// Returns the state machines that have staged changes.
    pub fn staged(&self) -> &[GroupId] {
        &self.staged
    }
}

/// The operations on a set of state machines. It borrows their state, so that the caller can use it between calls.
pub struct Applier<'a> {
    /// The open state machines.
    pub machines: &'a mut Machines,
    /// The group of each open co-located shard.
    pub colocated: &'a mut BTreeMap<GroupId, GroupId>,
    /// The failed groups and the unhandled events.
    pub state: &'a mut ApplyState,
}

impl Applier<'_> {
    /// Adds a group's own state machine, and opens the group's co-located shards.
    pub fn open(&mut self, group: GroupId, machine: Machine) {
        if self.has_joined(group) {
            return;
        }
        self.state.failed.remove(&group);
        self.machines.insert(group, machine);
        self.close_colocated(group);
        self.open_colocated(group);
        self.report_children(group);
    }

    /// Closes the state machines of a group that was removed from this node, and forgets its failure.
    pub fn destroy(&mut self, group: GroupId) {
        if !self.has_joined(group) {
            self.state.failed.remove(&group);
            self.close_group(group);
        }
    }

    /// Switches a group to the snapshot in `keyspace`, which has applied `index` and to which the log already refers.
    pub fn install(&mut self, group: GroupId, keyspace: Keyspace, index: u64) {
        if let Some(unopened) = self.state.failed.get_mut(&group) {
            self.state.events.extend(unopened.replace(keyspace).map(ApplyEvent::Left));
            return;
        }
        let Some(machine) = self.machines.get_mut(&group) else { return };
        let left = machine.keyspace();
        match machine.moved(keyspace) {
            Ok(moved) => *machine = moved,
            Err(error) => return self.fail(group, error),
        }
        let applied = machine.applied();
        assert!(applied == index, "INV-S2: {group} in {keyspace} has applied {applied}, not {index}");
        self.state.events.push_back(ApplyEvent::Opened { shard: group, group });
        self.close_colocated(group);
        self.open_colocated(group);
        self.publish(group, true);
        // After a failure, stale reads may still find the group's shards in the old keyspace.
        if !self.state.has_failed(group) {
            self.state.events.push_back(ApplyEvent::Left(left));
        }
    }

    /// Opens the co-located shards of a group that are not open yet.
    pub fn open_colocated(&mut self, group: GroupId) {
        let Some(Machine::Shard(first)) = self.machines.get(&group) else { return };
        let opened = match first.open_colocated(|shard| self.colocated.get(&GroupId(shard.0)) == Some(&group)) {
            Ok(opened) => opened,
            Err(error) => return self.fail(group, error.into()),
        };
        let mut shards = Vec::with_capacity(opened.len());
        for machine in opened {
            let shard = GroupId(machine.state().shard);
            self.state.events.push_back(ApplyEvent::Opened { shard, group });
            if machine.has_joined() {
                self.state.failed.remove(&shard);
                self.state.events.push_back(ApplyEvent::Joined { shard: ShardId(shard.0), group });
            }
            self.machines.insert(shard, Machine::Shard(Box::new(machine)));
            self.colocated.insert(shard, group);
            shards.push(shard);
        }
        for shard in shards {
            self.publish(shard, false);
            self.report_children(shard);
        }
    }

    /// Moves entries from the front of `entries` into `round`. It takes at least one, and stops after one that adds a
    /// shard to the group or that an exact read waits for. Write the round if it is [full](ApplyRound::is_full), then
    /// call this again with the rest.
    ///
    /// The entries of a failed group are discarded with their reply handles. They are committed, so other replicas may
    /// apply them, and their outcome is unknown.
    ///
    /// # Errors
    /// An engine write that included the changes of other groups may have failed, as in [`Self::write`].
    pub fn stage<R>(
        &mut self,
        group: GroupId,
        entries: &mut Entries<R>,
        log: &dyn LogStore,
        round: &mut ApplyRound<R>,
    ) -> galoo_storage::Result<()> {
        if self.has_joined(group) {
            let refusal = || ApplyOutcome::Shard(wrong_shard("the shard has joined another group".to_owned()));
            let replies = entries.drain(..).flat_map(|(_, replies)| replies).flatten();
            round.responses.extend(replies.map(|reply| (reply, refusal())));
            return Ok(());
        }
        if !self.machines.contains_key(&group) {
            entries.clear();
            return Ok(());
        }
        let had_changes = !round.batch.is_empty();
        // A panic that an entry causes recurs on every replica and at every replay, so it must not end the process. The
        // half-changed state belongs to the group's machines, which are closed below.
        let evaluated = catch_unwind(AssertUnwindSafe(|| self.evaluate(group, entries, log, round)));
        let Err(error) = evaluated.unwrap_or(Err(MachineError::Panicked)) else { return Ok(()) };
        entries.clear();
        // Staging writes the whole batch itself if a command depends on earlier changes.
        let took_batch = had_changes && round.batch.is_empty();
        match error {
            MachineError::Storage(
                error @ (galoo_storage::Error::Engine(_) | galoo_storage::Error::CorruptEngine(_)),
            ) if took_batch => return Err(error),
            error => self.fail(group, error),
        }
        Ok(())
    }

    fn evaluate<R>(
        &mut self,
        group: GroupId,
        entries: &mut Entries<R>,
        log: &dyn LogStore,
        round: &mut ApplyRound<R>,
    ) -> Result<(), MachineError> {
        let (mut unpacked, mut joiners) = (Vec::with_capacity(entries.len()), Vec::new());
        for (committed, _) in entries.iter() {
            let commands = entry::commands(&committed.data).ok_or(MachineError::Entry)?;
            if group != GroupId(META_GROUP) {
                joiners.extend(commands.iter().filter_map(|command| joiner(command)));
            }
            unpacked.push(Entry { index: committed.index, commands });
            round.is_at_stop |= self.state.stops.contains(&(group, committed.index));
            if !joiners.is_empty() || round.is_at_stop {
                break;
            }
        }
        for shard in &joiners {
            // The record of the shard's former group holds its keyspace, even after that group is removed.
            let record = log.record(GroupId(shard.0))?;
            if let (Some(record), Some(Machine::Shard(first))) = (record, self.machines.get_mut(&group)) {
                first.invite(*shard, Keyspace(record.keyspace));
            }
        }
        let (outcomes, staged) = machine::stage(self.machines, group, &unpacked, &mut round.batch)?;
        let counts: Vec<usize> = unpacked.iter().map(|entry| entry.commands.len()).collect();
        let commands = unpacked.iter().flat_map(|entry| &entry.commands);
        let notable = commands.zip(&outcomes).filter(|(_, outcome)| !is_write_outcome(outcome));
        round.notable.extend(notable.map(|(command, _)| addressee(command).map_or(group, |to| GroupId(to.0))));
        round.staged.extend(staged);
        round.joined = (!joiners.is_empty()).then_some(group);
        round.entries += counts.len() as u64;
        let mut outcomes = outcomes.into_iter();
        for ((_, replies), count) in entries.drain(..counts.len()).zip(counts) {
            let mut replies = replies.into_iter();
            round
                .responses
                .extend(outcomes.by_ref().take(count).filter_map(|outcome| Some((replies.next()??, outcome))));
        }
        Ok(())
    }

    /// Writes a round to the engine and publishes it. Returns the responses, to be sent after the events are handled.
    ///
    /// # Errors
    /// The engine write failed. The state machines are then ahead of the engine, so the node must stop.
    pub fn write<R>(
        &mut self,
        engine: &dyn Engine,
        round: ApplyRound<R>,
    ) -> galoo_storage::Result<Vec<(R, ApplyOutcome)>> {
        let ApplyRound { batch, responses, staged, notable, joined, .. } = round;
        if !batch.is_empty() {
            engine.write(batch)?;
        }
        for shard in staged {
            self.publish(shard, notable.contains(&shard));
            self.report_children(shard);
        }
        if let Some(group) = joined {
            self.open_colocated(group);
        }
        Ok(responses)
    }

    /// Returns whether a shard is co-located in another group. Entries and requests for its former group may still
    /// arrive.
    fn has_joined(&self, shard: GroupId) -> bool {
        self.colocated.contains_key(&shard)
    }

    fn publish(&mut self, shard: GroupId, is_notable: bool) {
        if let Some(machine) = self.machines.get_mut(&shard) {
            machine.publish();
            self.state.remove_stops(shard, machine.applied());
            self.state.events.push_back(ApplyEvent::Applied { shard, is_notable });
        }
    }

    fn report_children(&mut self, parent: GroupId) {
        let Some(Machine::Shard(shard)) = self.machines.get_mut(&parent) else { return };
        let children = shard.take_children();
        if !children.is_empty() {
            self.state.events.push_back(ApplyEvent::Split { parent, children });
        }
    }

    fn fail(&mut self, group: GroupId, error: MachineError) {
        let applied = self.machines.get(&group).map_or(0, Machine::applied);
        self.state.failed.insert(group, None);
        self.state.events.push_back(ApplyEvent::Failed { group, applied, error });
        self.close_group(group);
    }

    fn close_group(&mut self, group: GroupId) {
        let colocated = self.close_colocated(group);
        self.close(group);
        self.state.remove_stops(group, u64::MAX);
        self.state.events.extend(colocated.into_iter().chain([group]).map(ApplyEvent::Closed));
    }

    /// Closes the co-located shards of a group, and returns them.
    fn close_colocated(&mut self, group: GroupId) -> Vec<GroupId> {
        let shards: Vec<GroupId> =
            self.colocated.extract_if(.., |_, of| *of == group).map(|(shard, _)| shard).collect();
        shards.iter().for_each(|shard| self.close(*shard));
        shards
    }

    fn close(&mut self, shard: GroupId) {
        if let Some(Machine::Shard(mut machine)) = self.machines.remove(&shard)
            && let Err(error) = machine.stop_copying()
        {
            self.state.events.push_back(ApplyEvent::CopyRemains { shard, error });
        }
    }
}

/// Returns whether `outcome` belongs to an append or a mutation.
fn is_write_outcome(outcome: &ApplyOutcome) -> bool {
    use outcome::Result::{Appended, Mutated, PartsAnswered};
    matches!(outcome, ApplyOutcome::Shard(Outcome { result: Some(Appended(_) | PartsAnswered(_) | Mutated(_)) }))
}

#[cfg(test)]
mod tests;
