//! An apply thread: owns state machines, applies committed entries in order, and runs jobs between entries.
//!
//! A *job* is a closure that needs exclusive access to a state machine, such as the commit of a new segment.
//!
//! The queued entries of all the thread's groups share one engine write, up to a size limit, so the cost per entry
//! drops when the thread lags. Responses are sent only after that write. A follower's entries are
//! [batched](crate::replication::batching) briefly; a read of the group applies them immediately.

mod machines;

use std::{
    collections::{BTreeMap, BTreeSet, HashMap},
    sync::{
        Arc,
        atomic::Ordering,
        mpsc::{Receiver, RecvTimeoutError, Sender},
    },
    time::Instant,
};

use galoo_cluster::{
    META_GROUP,
    machine::{self, ApplyOutcome, Machine, MachineError, Machines},
};
use galoo_consensus::{
    Entry, GroupId, StateMachine, entry,
    log_store::{LogStore, shared::SharedLog},
};
use galoo_proto::{
    Keyspace, Seq, ShardId,
    command::{Outcome, outcome},
};
use galoo_storage::{
    engine::WriteBatch,
    shard::{STAGED_BYTES_MAX, addressee, joiner, wrong_shard},
};
use tokio::sync::watch;

use super::{
    ApplyProgress, Input, Job, Reply, StateEvent, Store,
    batching::{ApplyQueue, Entries, bytes_of, is_awaited},
    end_process,
};
use crate::background::scheduler::Change;

/// Maximum bytes of commands that are applied together. The last input may exceed it.
const TOGETHER_BYTES_MAX: usize = 8 << 20;

/// Client writes count as a major change each time the shard's open chunk grows by this many bytes.
const NOTABLE_BYTES: u64 = 256 << 10;
/// Client writes count as a major change after this many events and mutations.
const NOTABLE_WRITES: u64 = 1_024;

pub(super) enum ApplyInput {
    Open {
        group: GroupId,
        machine: Box<Machine>,
    },
    Destroy {
        group: GroupId,
    },
    Entries {
        group: GroupId,
        entries: Entries,
    },
    /// Replies once the group has applied `index`.
    Await {
        group: GroupId,
        index: u64,
        reply: Reply<()>,
    },
    /// Subscribes to the last sequence number of a shard.
    Follow {
        group: GroupId,
        reply: Reply<watch::Receiver<Seq>>,
    },
    /// Switches to the snapshot in `keyspace`, which has applied `index`.
    Swap {
        group: GroupId,
        keyspace: Keyspace,
        index: u64,
    },
    /// Like `Swap`, but `index` may be below the applied index. The Raft thread delivers the later entries again.
    Relocate {
        group: GroupId,
        keyspace: Keyspace,
        index: u64,
    },
    /// Creates a snapshot of the group's current state.
    Freeze {
        group: GroupId,
    },
    Job {
        group: GroupId,
        job: Job,
    },
    Stop,
}

pub(super) struct ApplyWorker {
    machines: Machines,
    /// Each shard's last reported growth, from [`notable_steps`]. Shards at zero are omitted.
    steps: HashMap<GroupId, (u64, u64)>,
    /// The co-located shards of each group that has any.
    colocated_shards: HashMap<GroupId, Vec<GroupId>>,
    /// Reads that wait for an index to be applied.
    waiting: HashMap<GroupId, Vec<(u64, Reply<()>)>>,
    /// The last sequence number of each shard that has subscribers. A subscription does not bypass follower batching.
    followed: HashMap<GroupId, watch::Sender<Seq>>,
    inputs: Sender<Input>,
    applied: Arc<ApplyProgress>,
    store: Arc<Store>,
    log: Arc<SharedLog>,
}

impl ApplyWorker {
    pub(super) fn new(
        inputs: Sender<Input>,
        applied: Arc<ApplyProgress>,
        store: Arc<Store>,
        log: Arc<SharedLog>,
    ) -> Self {
        let (machines, steps, colocated_shards, waiting, followed) = Default::default();
        Self { machines, steps, colocated_shards, waiting, followed, inputs, applied, store, log }
    }

    pub(super) fn run(mut self, received: Receiver<ApplyInput>) {
        let mut gathered = ApplyQueue::default();
        loop {
            let first = match gathered.due_at() {
                Some(at) => received.recv_timeout(at.saturating_duration_since(Instant::now())),
                None => received.recv().map_err(RecvTimeoutError::from),
            };
            let mut next = match first {
                Ok(input) => Some(input),
                Err(RecvTimeoutError::Timeout) => None,
                Err(RecvTimeoutError::Disconnected) => Some(ApplyInput::Stop),
            };
            let mut bytes = 0;
            while let Some(input) = next {
                match input {
                    ApplyInput::Entries { group, entries } => {
                        bytes += bytes_of(&entries);
                        let awaited = self.reads(group) || self.splits(group) || entries.iter().any(is_awaited);
                        gathered.push(group, entries, awaited, Instant::now());
                    }
                    ApplyInput::Await { group, .. }
                    | ApplyInput::Follow { group, .. }
                    | ApplyInput::Job { group, .. } => {
                        let group = self.store.group_of(group);
                        self.apply_together(gathered.take_of(group));
                        self.take(input);
                    }
                    other => {
                        self.apply_together(gathered.take());
                        if matches!(other, ApplyInput::Stop) {
                            return;
                        }
                        self.take(other);
                    }
                }
                next = if bytes < TOGETHER_BYTES_MAX { received.try_recv().ok() } else { None };
            }
            self.apply_together(gathered.take_due(Instant::now()));
        }
    }

    /// Returns whether a read is waiting for the group to apply an index.
    fn reads(&self, group: GroupId) -> bool {
        self.waiting.get(&group).is_some_and(|waiting| !waiting.is_empty())
    }

    /// Returns whether the group's primary shard is preparing a split. Its entries must not be delayed, because the
    /// child has no leader until a follower has created it too.
    fn splits(&self, group: GroupId) -> bool {
        matches!(self.machines.get(&group), Some(Machine::Shard(shard)) if shard.is_copying())
    }

    /// Returns whether a shard is co-located in another group on this node. Inputs for its former group may still
    /// arrive.
    fn is_colocated(&self, shard: GroupId) -> bool {
        self.machines.get(&shard).is_some_and(Machine::is_colocated)
    }

    fn take(&mut self, input: ApplyInput) {
        match input {
            ApplyInput::Open { group, .. } | ApplyInput::Destroy { group } | ApplyInput::Await { group, .. }
                if self.is_colocated(group) => {}
            ApplyInput::Open { group, machine } => {
                self.machines.insert(group, *machine);
                self.open_split_children(group);
                self.close_colocated(group);
                self.open_colocated(group);
            }
            ApplyInput::Destroy { group } => drop(self.remove(group)),
            ApplyInput::Swap { group, keyspace, index } => self.swap(group, keyspace, index),
            ApplyInput::Relocate { group, keyspace, index } => {
                self.swap(group, keyspace, index);
                let _ = self.inputs.send(Input::Reopen { group, index });
            }
            ApplyInput::Freeze { group } => {
                let offer = self.freeze(group);
                let _ = self.inputs.send(Input::SnapshotCreated { group, offer });
            }
            ApplyInput::Await { group, index, reply } => match self.machines.get(&group) {
                Some(machine) if machine.applied() >= index || machine.is_frozen() => {
                    let _ = reply.send(Ok(()));
                }
                Some(_) => {
                    let waiting = self.waiting.entry(group).or_default();
                    // Drop the reads that were cancelled.
                    waiting.retain(|(_, reply)| !reply.is_closed());
                    waiting.push((index, reply));
                }
                None => {}
            },
            ApplyInput::Follow { group, reply } => {
                if let Some(last) = self.machines.get(&group).and_then(last_seq) {
                    let followed = self.followed.entry(group).or_insert_with(|| watch::Sender::new(last));
                    let _ = reply.send(Ok(followed.subscribe()));
                }
            }
            ApplyInput::Job { group, job } => {
                // A shard that is frozen for a merge must not change, because another thread may take it over at any
                // time.
                if let Some(machine) = self.machines.get_mut(&group).filter(|machine| !machine.is_frozen()) {
                    job(machine);
                }
            }
            ApplyInput::Entries { .. } | ApplyInput::Stop => {}
        }
    }

    /// Applies the entries of all groups, in one engine write unless the batch grows too large or a shard joins a
    /// group.
    fn apply_together(&mut self, together: BTreeMap<GroupId, Entries>) {
        let mut round = ApplyRound::default();
        for (group, mut left) in together {
            round.bytes += bytes_of(&left);
            while !left.is_empty() {
                if self.is_colocated(group) {
                    refuse(left);
                    break;
                }
                if !self.machines.contains_key(&group) {
                    break;
                }
                if let Err(failure) = self.evaluate(group, &mut left, &mut round) {
                    self.fail(group, &failure);
                }
                if round.batch.bytes() > STAGED_BYTES_MAX || round.joined.is_some() {
                    self.write(std::mem::take(&mut round));
                }
            }
        }
        self.write(round);
    }

    /// Removes entries from the front of `entries` and stages them, stopping after one that adds a shard to the group.
    fn evaluate(&mut self, group: GroupId, entries: &mut Entries, round: &mut ApplyRound) -> Result<(), MachineError> {
        let (mut unpacked, mut joiners) = (Vec::with_capacity(entries.len()), Vec::new());
        for (committed, _) in entries.iter() {
            let commands = entry::commands(&committed.data).ok_or(MachineError::Entry)?;
            if group != GroupId(META_GROUP) {
                joiners.extend(commands.iter().filter_map(|command| joiner(command)));
            }
            unpacked.push(Entry { index: committed.index, commands });
            if !joiners.is_empty() {
                break;
            }
        }
        for shard in &joiners {
            // The record of the shard's former group holds its keyspace, even after that group is removed.
            let record = self.log.record(GroupId(shard.0))?;
            if let (Some(record), Some(Machine::Shard(first))) = (record, self.machines.get_mut(&group)) {
                first.invite(*shard, Keyspace(record.keyspace));
            }
        }
        let (answers, staged) = machine::stage(&mut self.machines, group, &unpacked, &mut round.batch)?;
        let counts: Vec<usize> = unpacked.iter().map(|entry| entry.commands.len()).collect();
        let commands = unpacked.iter().flat_map(|entry| &entry.commands);
        let notable = commands.zip(&answers).filter(|(_, answer)| !is_of_write(answer));
        round.notable.extend(notable.map(|(command, _)| addressee(command).map_or(group, |to| GroupId(to.0))));
        round.staged.extend(staged);
        round.joined = (!joiners.is_empty()).then_some(group);
        self.store.entries.fetch_add(counts.len() as u64, Ordering::Relaxed);
        let mut answers = answers.into_iter();
        for ((_, replies), count) in entries.drain(..counts.len()).zip(counts) {
            let mut replies = replies.into_iter();
            round.answers.extend(answers.by_ref().take(count).filter_map(|answer| Some((replies.next()??, answer))));
        }
        Ok(())
    }

    fn fail(&mut self, group: GroupId, failure: &MachineError) {
        if failure.is_corruption() {
            let _ = self.store.moves.send(StateEvent::Corrupt(failure.to_string()));
        }
        self.stop(group, failure);
    }

    /// Writes the staged batch, then publishes the progress and sends the responses.
    fn write(&mut self, ApplyRound { batch, bytes, answers, staged, notable, joined }: ApplyRound) {
        let written = if batch.is_empty() { Ok(()) } else { self.store.engine.write(batch) };
        self.applied.backlog.fetch_sub(bytes, Ordering::Relaxed);
        if let Err(failure) = written {
            end_process("the engine failed", &failure);
        }
        for shard in staged {
            self.tell(shard, if notable.contains(&shard) { Change::Major } else { Change::Minor });
            self.open_split_children(shard);
        }
        if let Some(group) = joined {
            self.open_colocated(group);
        }
        self.store.applies.notify_waiters();
        // Respond together, so that a connection with requests to several groups wakes once and batches its responses.
        for (reply, answer) in answers {
            let _ = reply.send(Ok(answer));
        }
    }

    /// Reports a state machine's progress to the Raft thread, waiting reads, subscribers and background workers.
    fn tell(&mut self, group: GroupId, change: Change) {
        let Some(machine) = self.machines.get_mut(&group) else { return };
        machine.publish();
        if let (Some(followed), Some(last)) = (self.followed.get(&group), last_seq(machine)) {
            if followed.is_closed() {
                self.followed.remove(&group);
            } else {
                followed.send_if_modified(|known| std::mem::replace(known, last) != last);
            }
        }
        if let Some(steps) = notable_steps(machine) {
            let before = if steps == (0, 0) { self.steps.remove(&group) } else { self.steps.insert(group, steps) };
            let change = if before.unwrap_or_default() == steps { change } else { Change::Major };
            self.store.changes.notify_change(ShardId(group.0), change);
        }
        // Only the group's primary shard reports the applied index.
        if machine.is_colocated() {
            return;
        }
        let (index, is_frozen) = (machine.applied(), machine.is_frozen());
        self.applied.tell(group, index);
        if let Some(waiting) = self.waiting.get_mut(&group) {
            for (_, reply) in waiting.extract_if(.., |(wanted, _)| *wanted <= index || is_frozen) {
                let _ = reply.send(Ok(()));
            }
        }
    }
}

/// Returns a shard's last sequence number, or `None` for the meta group.
fn last_seq(machine: &Machine) -> Option<Seq> {
    match machine {
        Machine::Shard(shard) => Some(Seq(shard.state().last_seq)),
        Machine::Meta(_) => None,
    }
}

/// Returns a shard's open chunk size in units of [`NOTABLE_BYTES`] and its writes in units of [`NOTABLE_WRITES`].
fn notable_steps(machine: &Machine) -> Option<(u64, u64)> {
    let Machine::Shard(shard) = machine else { return None };
    Some((shard.state().open.as_ref()?.bytes / NOTABLE_BYTES, shard.recent().writes() / NOTABLE_WRITES))
}

/// Returns whether `answer` is the outcome of an append or a mutation.
fn is_of_write(answer: &ApplyOutcome) -> bool {
    use outcome::Result::{Appended, Mutated, PartsAnswered};
    matches!(answer, ApplyOutcome::Shard(Outcome { result: Some(Appended(_) | PartsAnswered(_) | Mutated(_)) }))
}

/// One engine write, and the responses and notifications that follow it.
#[derive(Default)]
struct ApplyRound {
    batch: WriteBatch,
    /// Bytes of the evaluated entries.
    bytes: usize,
    answers: Vec<(Reply<ApplyOutcome>, ApplyOutcome)>,
    /// The state machines with changes in the batch.
    staged: Vec<GroupId>,
    /// The shards that applied a command other than a client write.
    notable: BTreeSet<GroupId>,
    /// The group that a shard has joined, if any.
    joined: Option<GroupId>,
}

/// Rejects commands that were proposed to a shard's former group, after the shard has joined another group.
fn refuse(entries: Entries) {
    for reply in entries.into_iter().flat_map(|(_, replies)| replies).flatten() {
        let _ = reply.send(Ok(ApplyOutcome::Shard(wrong_shard("the shard has joined another group".to_owned()))));
    }
}
