//! An apply thread: owns state machines, applies what is committed in order, and runs jobs between two entries.
//!
//! What waits is applied together, in one write for all groups of the thread: one that falls behind pays less for each.
//! A follower's entries, for which nobody on this node waits, are gathered for a moment; a read of the group ends it.

use std::{
    collections::{BTreeMap, HashMap},
    sync::{Arc, atomic::Ordering},
    time::{Duration, Instant},
};

use galoo_cluster::{
    META_GROUP,
    machine::{Answer, Machine, MachineError, stage_group},
};
use galoo_consensus::{
    Committed, Entry, GroupId, StateMachine, entry,
    log_store::{LogStore, shared::SharedLog},
    raft_loop::Offer,
};
use galoo_proto::{
    Keyspace, Seq, ShardId,
    command::{Outcome, outcome},
};
use galoo_storage::{
    engine::WriteBatch,
    shard::{STAGED_BYTES_MAX, elsewhere, joiner},
};
use tokio::sync::watch;
use tracing::{error, info};

use super::{
    Applied, Input, Job, Move, OpenShard, Replies, Reply, Store, end_process,
    mailbox::{Receiver, Sender, Wake},
};
use crate::changes::Change;

/// Bytes of commands that are applied together, but for the last entry.
const TOGETHER_BYTES_MAX: usize = 8 << 20;

/// How long entries are gathered for which nobody on this node waits.
const GATHER: Duration = Duration::from_millis(100);
/// Bytes of such entries that are gathered, but for the last ones: applying them holds up those that somebody waits for.
const GATHERED_BYTES_MAX: usize = 256 << 10;

/// What callers write to a shard is notable each time its open chunk has grown by so many bytes,
const NOTABLE_BYTES: u64 = 256 << 10;
/// or so many events and changes have come.
const NOTABLE_WRITES: u64 = 1_024;

/// Entries of a group in order, and who waits for their commands.
type Entries = Vec<(Committed, Replies)>;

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
    /// Answer once the group has applied `index`.
    Await {
        group: GroupId,
        index: u64,
        reply: Reply<()>,
    },
    /// Tell the last sequence number of the group's shard, from now on.
    Follow {
        group: GroupId,
        reply: Reply<watch::Receiver<Seq>>,
    },
    /// Go on with the state in another keyspace, which has applied `index`.
    Swap {
        group: GroupId,
        keyspace: Keyspace,
        index: u64,
    },
    /// The same, whatever was applied before; what comes behind the index will be handed on again.
    Relocate {
        group: GroupId,
        keyspace: Keyspace,
        index: u64,
    },
    /// Freeze the state as it is.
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
    /// By number: each shard has its own, whatever group it is in.
    machines: HashMap<GroupId, Machine>,
    /// The shards of a group beside its first, where there are any.
    fellows: HashMap<GroupId, Vec<GroupId>>,
    /// Reads that wait for an index.
    waiting: HashMap<GroupId, Vec<(u64, Reply<()>)>>,
    /// Shards whose events somebody follows. They are applied no sooner for that.
    followed: HashMap<GroupId, watch::Sender<Seq>>,
    inputs: Sender<Input>,
    applied: Arc<Applied>,
    store: Arc<Store>,
    log: Arc<SharedLog>,
}

impl ApplyWorker {
    pub(super) fn new(inputs: Sender<Input>, applied: Arc<Applied>, store: Arc<Store>, log: Arc<SharedLog>) -> Self {
        let (machines, fellows, waiting, followed) = Default::default();
        Self { machines, fellows, waiting, followed, inputs, applied, store, log }
    }

    pub(super) fn run(mut self, mut received: Receiver<ApplyInput>) {
        let mut gathered = Gathered::default();
        loop {
            received.wait(Wake::Any, gathered.due_at());
            let mut next = received.try_next();
            let mut bytes = 0;
            while let Some(input) = next {
                match input {
                    ApplyInput::Entries { group, entries } => {
                        bytes += bytes_of(&entries);
                        let awaited = self.reads(group) || self.splits(group) || entries.iter().any(is_awaited);
                        gathered.push(group, entries, awaited, Instant::now());
                    }
                    other => {
                        self.apply_together(gathered.take());
                        if matches!(other, ApplyInput::Stop) {
                            return;
                        }
                        self.take(other);
                    }
                }
                next = if bytes < TOGETHER_BYTES_MAX { received.try_next() } else { None };
            }
            self.apply_together(gathered.take_due(Instant::now()));
        }
    }

    /// Whether a read waits for what is not applied of a group.
    fn reads(&self, group: GroupId) -> bool {
        self.waiting.get(&group).is_some_and(|waiting| !waiting.is_empty())
    }

    /// Whether a group's first shard is about to be split: the new one has no leader until a follower has made it too.
    fn splits(&self, group: GroupId) -> bool {
        matches!(self.machines.get(&group), Some(Machine::Shard(shard)) if shard.is_copying())
    }

    /// Whether a shard is in the group of another one here: that it had one of its own may not be known everywhere yet.
    fn is_fellow(&self, shard: GroupId) -> bool {
        self.machines.get(&shard).is_some_and(Machine::is_fellow)
    }

    fn take(&mut self, input: ApplyInput) {
        match input {
            ApplyInput::Open { group, .. } | ApplyInput::Destroy { group } | ApplyInput::Await { group, .. }
                if self.is_fellow(group) => {}
            ApplyInput::Open { group, machine } => {
                self.machines.insert(group, *machine);
                self.tell_children(group);
                self.close_fellows(group);
                self.open_fellows(group);
            }
            ApplyInput::Destroy { group } => drop(self.remove(group)),
            ApplyInput::Swap { group, keyspace, index } => self.swap(group, keyspace, index),
            ApplyInput::Relocate { group, keyspace, index } => {
                self.swap(group, keyspace, index);
                self.inputs.send(Input::Reopen { group, index });
            }
            ApplyInput::Freeze { group } => {
                let offer = self.freeze(group);
                self.inputs.send(Input::Frozen { group, offer });
            }
            ApplyInput::Await { group, index, reply } => match self.machines.get(&group) {
                Some(machine) if machine.applied() >= index || machine.is_frozen() => {
                    let _ = reply.send(Ok(()));
                }
                Some(_) => {
                    let waiting = self.waiting.entry(group).or_default();
                    // Those that gave up waiting.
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
                // One that stands still is not changed by anybody: another thread may go on with it at any moment.
                if let Some(machine) = self.machines.get_mut(&group).filter(|machine| !machine.is_frozen()) {
                    job(machine);
                }
            }
            ApplyInput::Entries { .. } | ApplyInput::Stop => {}
        }
    }

    /// Applies what came for all groups, in one write as long as that is not too large.
    fn apply_together(&mut self, together: BTreeMap<GroupId, Entries>) {
        let mut batch = WriteBatch::default();
        let mut staged = Vec::new();
        let mut bytes = 0;
        for (group, mut left) in together {
            bytes += bytes_of(&left);
            while !left.is_empty() {
                left = self.stage(group, left, &mut batch, &mut staged);
                let joins = staged.last().is_some_and(|staged: &Staged| !staged.joiners.is_empty());
                if batch.bytes() > STAGED_BYTES_MAX || joins {
                    self.write(std::mem::take(&mut batch), std::mem::take(&mut staged), std::mem::take(&mut bytes));
                }
            }
        }
        self.write(batch, staged, bytes);
    }

    /// Stages a group's entries up to the first that takes a shard into the group; returns what comes behind it.
    fn stage(
        &mut self,
        group: GroupId,
        mut entries: Entries,
        batch: &mut WriteBatch,
        all: &mut Vec<Staged>,
    ) -> Entries {
        if self.is_fellow(group) {
            refuse(entries);
            return Vec::new();
        }
        if !self.machines.contains_key(&group) {
            return Vec::new();
        }
        let mut touched = Vec::new();
        match self.stage_some(group, &entries, batch, &mut touched) {
            Ok((answers, joiners)) => {
                let left = entries.split_off(answers.len());
                all.push(Staged { group, entries, answers, touched, joiners });
                left
            }
            Err(failure) => {
                if failure.is_damage() {
                    let _ = self.store.moves.send(Move::Damaged(failure.to_string()));
                }
                self.stop(group, &failure);
                Vec::new()
            }
        }
    }

    /// Stages the first of some entries; returns the answers of each one's commands, and the shards that the last one takes into the group.
    fn stage_some(
        &mut self,
        group: GroupId,
        entries: &Entries,
        batch: &mut WriteBatch,
        touched: &mut Vec<(GroupId, Change)>,
    ) -> Result<(Vec<Vec<Answer>>, Vec<ShardId>), MachineError> {
        let (mut unpacked, mut joiners) = (Vec::with_capacity(entries.len()), Vec::new());
        for (committed, _) in entries {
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
            // The log names the place of its own group until that is let go of, and after.
            let record = self.log.record(GroupId(shard.0))?;
            if let (Some(record), Some(Machine::Shard(first))) = (record, self.machines.get_mut(&group)) {
                first.invite(*shard, Keyspace(record.place));
            }
        }
        let (fellows, machines) = (self.fellows.get(&group), &mut self.machines);
        let answers = stage_group(group, &unpacked, batch, |shard, entries, batch| {
            let is_here = shard == group || fellows.is_some_and(|fellows| fellows.contains(&shard));
            let machine = machines.get_mut(&shard).filter(|_| is_here)?;
            let before = notable_steps(machine);
            let answers = machine.stage(entries, batch);
            let is_slight = notable_steps(machine) == before && answers.iter().flatten().all(is_of_write);
            touched.push((shard, if is_slight { Change::Slight } else { Change::Notable }));
            Some(answers)
        });
        let mut answers = answers?.into_iter();
        let of_each = unpacked.iter().map(|entry| answers.by_ref().take(entry.commands.len()).collect());
        Ok((of_each.collect(), joiners))
    }

    /// Writes what was staged of groups, from so many bytes of entries, and answers.
    fn write(&mut self, batch: WriteBatch, staged: Vec<Staged>, bytes: usize) {
        let written = if batch.is_empty() { Ok(()) } else { self.store.engine.write(batch) };
        self.applied.backlog.fetch_sub(bytes, Ordering::Relaxed);
        if let Err(failure) = written {
            end_process("the engine failed", &failure);
        }
        let mut answered = Vec::new();
        for Staged { group, entries, answers, touched, joiners } in staged {
            self.store.entries.fetch_add(entries.len() as u64, Ordering::Relaxed);
            for ((_, replies), answers) in entries.into_iter().zip(answers) {
                let mut answers = answers.into_iter();
                for (commands, reply) in replies {
                    let answers: Vec<_> = answers.by_ref().take(commands).collect();
                    answered.extend(reply.map(|reply| (reply, answers)));
                }
            }
            for (shard, change) in touched {
                self.tell(shard, change);
                self.tell_children(shard);
            }
            if !joiners.is_empty() {
                self.open_fellows(group);
            }
        }
        self.store.applies.notify_waiters();
        // At once: a connection whose calls went to several groups is woken once, and their answers travel together.
        for (reply, answer) in answered {
            let _ = reply.send(Ok(answer));
        }
    }

    /// Has the shards opened that were split off from a group's: that waits for the disk.
    fn tell_children(&mut self, parent: GroupId) {
        let Some(Machine::Shard(shard)) = self.machines.get_mut(&parent) else { return };
        let children = shard.take_children();
        if !children.is_empty()
            && let Some(followed) = self.followed.get(&parent)
        {
            // Who follows it goes on in both.
            followed.send_modify(|_| {});
        }
        for child in children {
            let _ = self.store.moves.send(Move::SplitOff(parent, child));
        }
    }

    fn close_fellows(&mut self, group: GroupId) {
        for before in self.fellows.remove(&group).unwrap_or_default() {
            self.drop_machine(before);
        }
    }

    /// Opens the shards of a group beside its first that are not open yet.
    fn open_fellows(&mut self, group: GroupId) {
        let Some(Machine::Shard(first)) = self.machines.get(&group) else { return };
        let open = self.fellows.get(&group).cloned().unwrap_or_default();
        let (opened, first) = (first.open_fellows(|shard| open.contains(&GroupId(shard.0))), OpenShard::of(first));
        match opened {
            Ok(fellows) => {
                for fellow in fellows {
                    let shard = GroupId(fellow.state().shard);
                    self.store.opened(ShardId(shard.0), OpenShard::of(&fellow).in_group_of(&first));
                    if fellow.has_joined() {
                        // Who waits for an index of the log that it had before asks again.
                        self.waiting.remove(&shard);
                        let _ = self.store.moves.send(Move::Joined(ShardId(shard.0)));
                    }
                    self.machines.insert(shard, Machine::Shard(Box::new(fellow)));
                    self.fellows.entry(group).or_default().push(shard);
                    self.tell(shard, Change::Slight);
                    self.tell_children(shard);
                }
            }
            Err(failure) => self.stop(group, &failure),
        }
    }

    /// Lets go of a group, and of who waits for it.
    fn remove(&mut self, group: GroupId) -> Option<Machine> {
        for fellow in self.fellows.remove(&group).unwrap_or_default() {
            self.remove(fellow);
        }
        self.waiting.remove(&group);
        self.followed.remove(&group);
        self.drop_machine(group)
    }

    fn drop_machine(&mut self, group: GroupId) -> Option<Machine> {
        let mut machine = self.machines.remove(&group)?;
        if let Machine::Shard(shard) = &mut machine
            && let Err(failure) = shard.stop_copying()
        {
            error!(%group, %failure, "what was copied for a split stays until the next start");
        }
        Some(machine)
    }

    fn stop(&mut self, group: GroupId, failure: &dyn std::fmt::Display) {
        let index = self.remove(group).map(|machine| machine.applied());
        error!(%group, index, %failure, "a command cannot be applied; the group stops on this node");
    }

    /// Tells how far a group is, to Raft, to the reads that wait and to who follows its events.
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
        if let Machine::Shard(_) = machine {
            self.store.changes.tell_of(ShardId(group.0), change);
        }
        // Its group's first shard tells how far the log is applied.
        if machine.is_fellow() {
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

    fn freeze(&self, group: GroupId) -> Option<Offer> {
        let machine = self.machines.get(&group)?;
        match machine.freeze(self.store.engine.as_ref(), &self.store.files) {
            Ok(export) => Some(Offer { index: machine.applied(), data: self.store.frozen.keep(group, export) }),
            Err(failure) => {
                error!(%group, %failure, "the state cannot be frozen for a follower that needs it");
                None
            }
        }
    }

    /// Goes on with a pulled state. Reads that begin from here on find it.
    fn swap(&mut self, group: GroupId, keyspace: Keyspace, index: u64) {
        let Some(machine) = self.machines.get_mut(&group) else { return };
        let left = machine.keyspace();
        match machine.moved(keyspace) {
            Ok(moved) => {
                let applied = moved.applied();
                assert!(applied == index, "INV-S2: {group} in {keyspace} has applied {applied}, not {index}");
                *machine = moved;
                if let Machine::Shard(shard) = machine {
                    let (id, open) = (ShardId(shard.state().shard), OpenShard::of(shard));
                    self.store.opened(id, open);
                }
                info!(%group, index, %keyspace, "goes on from a snapshot");
                let _ = self.store.moves.send(Move::Left(left));
                self.close_fellows(group);
                self.open_fellows(group);
                self.tell(group, Change::Notable);
            }
            Err(failure) => {
                error!(%group, %failure, "the state that was pulled cannot be opened; the group stops on this node");
                self.remove(group);
            }
        }
    }
}

/// The last sequence number of a shard; `None` of the meta group.
fn last_seq(machine: &Machine) -> Option<Seq> {
    match machine {
        Machine::Shard(shard) => Some(Seq(shard.state().last_seq)),
        Machine::Meta(_) => None,
    }
}

/// How far a shard has grown, in steps that are notable.
fn notable_steps(machine: &Machine) -> Option<(u64, u64)> {
    let Machine::Shard(shard) = machine else { return None };
    Some((shard.state().open.as_ref()?.bytes / NOTABLE_BYTES, shard.recent().writes() / NOTABLE_WRITES))
}

/// Whether it answers events, or a change of a player.
fn is_of_write(answer: &Answer) -> bool {
    matches!(
        answer,
        Answer::Shard(Outcome { result: Some(outcome::Result::Appended(_) | outcome::Result::Mutated(_)) })
    )
}

/// Entries that are to be applied, by group: groups do not know of each other's order.
#[derive(Default)]
struct Gathered {
    /// Somebody waits for an answer, or a read for the state.
    awaited: BTreeMap<GroupId, Entries>,
    /// Nobody does.
    others: BTreeMap<GroupId, Entries>,
    others_bytes: usize,
    /// When the first of the others came.
    since: Option<Instant>,
}

impl Gathered {
    fn push(&mut self, group: GroupId, entries: Entries, awaited: bool, now: Instant) {
        if let Some(before) = self.awaited.get_mut(&group) {
            before.extend(entries);
        } else if awaited {
            let mut earlier = self.others.remove(&group).unwrap_or_default();
            self.others_bytes -= bytes_of(&earlier);
            earlier.extend(entries);
            self.awaited.insert(group, earlier);
        } else {
            self.others_bytes += bytes_of(&entries);
            self.others.entry(group).or_default().extend(entries);
            self.since.get_or_insert(now);
        }
    }

    /// When what nobody waits for is to be applied.
    fn due_at(&self) -> Option<Instant> {
        self.since.map(|since| since + GATHER)
    }

    /// Takes what is to be applied now.
    fn take_due(&mut self, now: Instant) -> BTreeMap<GroupId, Entries> {
        let others_due = self.due_at().is_some_and(|due_at| due_at <= now) || self.others_bytes >= GATHERED_BYTES_MAX;
        if others_due { self.take() } else { std::mem::take(&mut self.awaited) }
    }

    /// Takes everything.
    fn take(&mut self) -> BTreeMap<GroupId, Entries> {
        let Self { mut awaited, others, .. } = std::mem::take(self);
        awaited.extend(others);
        awaited
    }
}

/// Whether somebody waits for the answer of one of an entry's commands.
fn is_awaited((_, replies): &(Committed, Replies)) -> bool {
    replies.iter().any(|(_, reply)| reply.is_some())
}

fn bytes_of(entries: &[(Committed, Replies)]) -> usize {
    entries.iter().map(|(committed, _)| committed.data.len()).sum()
}

/// Entries of a group that are worked out and not written yet.
struct Staged {
    group: GroupId,
    entries: Entries,
    /// Of each entry's commands.
    answers: Vec<Vec<Answer>>,
    /// The group's shards that had something to do.
    touched: Vec<(GroupId, Change)>,
    /// Shards that the last entry takes into the group.
    joiners: Vec<ShardId>,
}

/// Answers commands that were proposed to a shard's own group, and came to nothing: the shard has joined another one.
fn refuse(entries: Entries) {
    let refusal = Answer::Shard(elsewhere("the shard has joined another group".to_owned()));
    for (commands, reply) in entries.into_iter().flat_map(|(_, replies)| replies) {
        let _ = reply.map(|reply| reply.send(Ok(vec![refusal.clone(); commands])));
    }
}

#[cfg(test)]
mod tests {
    use tokio::sync::oneshot;

    use super::*;

    fn entry(index: u64, bytes: usize) -> Entries {
        vec![(Committed { index, data: vec![0; bytes].into(), tickets: Vec::new() }, Vec::new())]
    }

    fn indexes(taken: &BTreeMap<GroupId, Entries>) -> Vec<(u64, Vec<u64>)> {
        taken.iter().map(|(group, entries)| (group.0, entries.iter().map(|(one, _)| one.index).collect())).collect()
    }

    #[test]
    fn an_entry_is_awaited_while_one_of_its_callers_is() {
        let entry = |replies| (Committed { index: 1, data: Vec::new().into(), tickets: Vec::new() }, replies);
        assert!(!is_awaited(&entry(vec![])), "a follower's");
        assert!(!is_awaited(&entry(vec![(1, None), (2, None)])));
        assert!(is_awaited(&entry(vec![(1, None), (2, Some(oneshot::channel().0))])));
    }

    #[test]
    fn entries_are_gathered_until_somebody_waits_or_they_are_due() {
        let start = Instant::now();
        let at = |ms| start + Duration::from_millis(ms);
        let mut gathered = Gathered::default();
        assert_eq!(gathered.due_at(), None);

        gathered.push(GroupId(1), entry(1, 10), false, at(0));
        gathered.push(GroupId(2), entry(1, 10), false, at(1));
        assert!(gathered.take_due(at(99)).is_empty());
        // What is awaited takes along what its group has before and behind it, and nothing of the other one.
        gathered.push(GroupId(2), entry(2, 10), true, at(99));
        gathered.push(GroupId(2), entry(3, 10), false, at(99));
        assert_eq!(indexes(&gathered.take_due(at(99))), [(2, vec![1, 2, 3])]);
        gathered.push(GroupId(1), entry(2, 10), false, at(99));
        assert_eq!(gathered.due_at(), Some(at(100)), "the first entry's time");
        assert_eq!(indexes(&gathered.take_due(at(100))), [(1, vec![1, 2])]);
        assert_eq!(gathered.due_at(), None);

        gathered.push(GroupId(1), entry(3, GATHERED_BYTES_MAX), false, at(160));
        assert_eq!(indexes(&gathered.take_due(at(160))), [(1, vec![3])], "too much to wait");
        gathered.push(GroupId(1), entry(4, 10), false, at(170));
        gathered.push(GroupId(2), entry(4, 10), true, at(170));
        assert_eq!(indexes(&gathered.take()), [(1, vec![4]), (2, vec![4])]);
        assert_eq!(gathered.due_at(), None);
    }
}
