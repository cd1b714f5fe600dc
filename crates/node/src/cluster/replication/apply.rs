//! An apply thread: owns state machines, applies committed entries in order, and runs jobs between entries.
//!
//! A *job* is a closure that needs exclusive access to a state machine, such as the commit of a new segment.
//!
//! The queued entries of all the thread's groups share one engine write, up to a size limit, so the cost per entry
//! drops when the thread lags. Responses are sent only after that write. A follower's entries are
//! [batched](crate::cluster::replication::batching) briefly; a read of the group applies them immediately.
//!
//! While an apply thread is idle, the Raft thread may apply an entry in its place ([`ApplyThread::try_apply`]).

mod machines;

use std::{
    collections::{BTreeMap, HashMap},
    sync::{
        Arc, Mutex,
        atomic::{AtomicUsize, Ordering},
        mpsc::{Receiver, RecvTimeoutError, Sender, channel},
    },
    time::Instant,
};

use galoo_cluster::{
    apply::{Applier, ApplyRound, ApplyState, ReadState},
    machine::{Machine, Machines},
};
use galoo_consensus::{GroupId, StateMachine, log_store::shared::SharedLog};
use galoo_proto::{Keyspace, Seq, ShardId};
use galoo_storage::engine::Reader;
use tokio::sync::{oneshot, watch};

use super::{
    ApplyProgress, DriverError, Input, Job, ProposalReply, Reply, Store,
    batching::{ApplyQueue, Entries, bytes_of, is_awaited},
    courier::{Outcomes, respond},
    end_process,
    failures::Failures,
};
use crate::runtime::scheduler::Change;

/// Maximum bytes of commands that are applied together. The last input may exceed it.
const APPLY_BATCH_BYTES_MAX: usize = 8 << 20;

/// Client writes count as a major change each time the shard's open chunk grows by this many bytes.
const NOTABLE_BYTES: u64 = 256 << 10;
/// Client writes count as a major change after this many events and mutations.
const NOTABLE_WRITES: u64 = 1_024;

type CaptureReply = oneshot::Sender<Arc<dyn Reader>>;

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
    /// Replies with an engine snapshot in which the group has applied exactly `index`.
    Capture {
        group: GroupId,
        index: u64,
        reply: CaptureReply,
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
    CreateSnapshot {
        group: GroupId,
    },
    Job {
        group: GroupId,
        job: Job,
    },
    Stop,
}

/// A handle to an apply thread.
pub(super) struct ApplyThread {
    inputs: Sender<ApplyInput>,
    shared: Arc<Shared>,
}

struct Shared {
    /// The number of inputs that were sent and are not yet handled.
    unhandled: AtomicUsize,
    /// The thread holds the lock whenever it is not asleep. `None` once it has stopped.
    worker: Mutex<Option<ApplyWorker>>,
}

impl ApplyThread {
    /// Returns a handle, and the body of its thread.
    pub(super) fn new(worker: ApplyWorker) -> (Self, impl FnOnce()) {
        let (inputs, received) = channel();
        let shared = Arc::new(Shared { unhandled: AtomicUsize::new(0), worker: Mutex::new(Some(worker)) });
        (Self { inputs, shared: shared.clone() }, move || shared.run(&received))
    }

    /// Queues an input. After shutdown it is dropped with its reply channels, which their callers see as an error.
    pub(super) fn send(&self, input: ApplyInput) {
        self.shared.unhandled.fetch_add(1, Ordering::AcqRel);
        let _ = self.inputs.send(input);
    }

    /// Applies entries on the calling thread, which must then send the responses. Returns the entries instead if an
    /// earlier input has to come first.
    pub(super) fn try_apply(&self, group: GroupId, entries: Entries) -> Result<Outcomes, Entries> {
        let Ok(mut worker) = self.shared.worker.try_lock() else { return Err(entries) };
        let is_idle = self.shared.unhandled.load(Ordering::Acquire) == 0;
        let Some(worker) = worker.as_mut().filter(|worker| is_idle && !worker.queue.contains(group)) else {
            return Err(entries);
        };
        let mut outcomes = Vec::new();
        worker.apply_rounds([(group, entries)], &mut |written| outcomes.extend(written));
        Ok(outcomes)
    }
}

impl Shared {
    fn run(&self, received: &Receiver<ApplyInput>) {
        let mut due_at: Option<Instant> = None;
        loop {
            // Sleep until an input arrives or the delayed entries are due.
            let first = match due_at {
                Some(at) => received.recv_timeout(at.saturating_duration_since(Instant::now())),
                None => received.recv().map_err(RecvTimeoutError::from),
            };
            let first = match first {
                Ok(input) => Some(input),
                Err(RecvTimeoutError::Timeout) => None,
                Err(RecvTimeoutError::Disconnected) => Some(ApplyInput::Stop),
            };

            let mut locked = self.worker.lock().expect("a panic in a replication thread ends the process");
            let Some(worker) = locked.as_mut() else { return };
            let Some(count) = worker.drain(first, received) else {
                // Handles outlive the thread, and must not keep its state machines and waiting requests alive.
                *locked = None;
                return;
            };
            self.unhandled.fetch_sub(count, Ordering::AcqRel);
            due_at = worker.queue.due_at();
        }
    }
}

pub(super) struct ApplyWorker {
    machines: Machines,
    queue: ApplyQueue,
    /// Each shard's last reported growth, from [`notable_steps`]. Shards at zero are omitted.
    steps: HashMap<GroupId, (u64, u64)>,
    /// The group of each open co-located shard.
    colocated: BTreeMap<GroupId, GroupId>,
    state: ApplyState,
    /// Reads that wait for an index to be applied.
    waiting: HashMap<GroupId, Vec<(u64, Reply<()>)>>,
    /// Reads that wait for exactly one index.
    captures: HashMap<GroupId, Vec<(u64, CaptureReply)>>,
    /// The last sequence number of each shard that has subscribers. This alone does not bypass follower batching.
    followed: HashMap<GroupId, watch::Sender<Seq>>,
    inputs: Sender<Input>,
    applied: Arc<ApplyProgress>,
    failures: Arc<Failures>,
    store: Arc<Store>,
    log: Arc<SharedLog>,
}

impl ApplyWorker {
    pub(super) fn new(
        inputs: Sender<Input>,
        applied: Arc<ApplyProgress>,
        failures: Arc<Failures>,
        store: Arc<Store>,
        log: Arc<SharedLog>,
    ) -> Self {
        let (machines, queue, steps, colocated, state, waiting, captures, followed) = Default::default();
        Self {
            machines,
            queue,
            steps,
            colocated,
            state,
            waiting,
            captures,
            followed,
            inputs,
            applied,
            failures,
            store,
            log,
        }
    }

    /// Handles `first` and the inputs queued behind it, and applies the entries that are due.
    ///
    /// Returns the number of inputs, or `None` if the thread must stop.
    fn drain(&mut self, first: Option<ApplyInput>, received: &Receiver<ApplyInput>) -> Option<usize> {
        // Drain the channel, so that the queued entries share one engine write.
        let mut next = first;
        let mut count = 0;
        let mut bytes = 0;
        while let Some(input) = next {
            count += 1;
            match input {
                ApplyInput::Entries { group, entries } => {
                    bytes += bytes_of(&entries);
                    let awaited = self.has_waiting_reads(group)
                        || self.is_splitting(group)
                        || entries.iter().any(is_awaited)
                        || self.store.watched.contains(group);
                    self.queue.push(group, entries, awaited, Instant::now());
                }
                ApplyInput::Await { group, .. }
                | ApplyInput::Capture { group, .. }
                | ApplyInput::Follow { group, .. }
                | ApplyInput::Job { group, .. } => {
                    // These inputs must observe the group's delayed entries.
                    let due = self.queue.take_of(self.store.group_of(group));
                    self.apply_batch(due);
                    self.take(input);
                }
                other => {
                    // The input may replace or close state machines, so all earlier entries are applied first.
                    let all = self.queue.take();
                    self.apply_batch(all);
                    if matches!(other, ApplyInput::Stop) {
                        return None;
                    }
                    self.take(other);
                }
            }
            next = if bytes < APPLY_BATCH_BYTES_MAX { received.try_recv().ok() } else { None };
        }

        let due = self.queue.take_due(Instant::now());
        self.apply_batch(due);
        Some(count)
    }

    /// Returns whether a read is waiting for the group to apply an index.
    fn has_waiting_reads(&self, group: GroupId) -> bool {
        self.waiting.get(&group).is_some_and(|waiting| !waiting.is_empty()) || self.captures.contains_key(&group)
    }

    /// Returns whether the group's primary shard is preparing a split. Its entries must not be delayed, because the
    /// child has no leader until a follower has created it too.
    fn is_splitting(&self, group: GroupId) -> bool {
        matches!(self.machines.get(&group), Some(Machine::Shard(shard)) if shard.is_copying())
    }

    fn applier(&mut self) -> Applier<'_> {
        Applier { machines: &mut self.machines, colocated: &mut self.colocated, state: &mut self.state }
    }

    fn take(&mut self, input: ApplyInput) {
        match input {
            ApplyInput::Open { group, machine } => {
                self.failures.set(group, None);
                self.applier().open(group, *machine);
            }
            ApplyInput::Destroy { group } => {
                self.failures.set(group, None);
                self.applier().destroy(group);
            }
            ApplyInput::Swap { group, keyspace, index } => self.applier().install(group, keyspace, index),
            ApplyInput::Relocate { group, keyspace, index } => {
                self.applier().install(group, keyspace, index);
                // The Raft thread must learn of the new applied index, or of a failure, before it reopens the group.
                self.handle_events();
                let _ = self.inputs.send(Input::Reopen { group, index });
            }
            ApplyInput::CreateSnapshot { group } => {
                let offer = self.create_snapshot(group);
                let _ = self.inputs.send(Input::SnapshotCreated { group, offer });
            }
            ApplyInput::Await { group, index, reply } => match self.state.read_state(&self.machines, group, index) {
                ReadState::Ready => {
                    let _ = reply.send(Ok(()));
                }
                ReadState::Waiting => {
                    let waiting = self.waiting.entry(group).or_default();
                    // Drop the reads that were cancelled.
                    waiting.retain(|(_, reply)| !reply.is_closed());
                    waiting.push((index, reply));
                }
                ReadState::Failed => {
                    let _ = reply.send(Err(DriverError::ApplyFailed));
                }

                // Dropping the reply channel fails the read.
                ReadState::Gone => {}
            },
            ApplyInput::Capture { group, index, reply } => {
                self.captures.entry(group).or_default().push((index, reply));
                self.serve_captures(group);
            }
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
        self.handle_events();
    }

    /// Applies entries and responds to their proposals. The responses of a write are sent together, so that a
    /// connection with requests to several groups wakes once and batches its own.
    fn apply_batch(&mut self, batch: BTreeMap<GroupId, Entries>) {
        self.apply_rounds(batch, &mut respond);
    }

    /// Applies the entries of all groups, in one engine write unless the batch grows too large or a shard joins a
    /// group. Passes the outcomes of each write to `written`.
    fn apply_rounds(&mut self, batch: impl IntoIterator<Item = (GroupId, Entries)>, written: &mut dyn FnMut(Outcomes)) {
        let log = self.log.clone();
        let mut round = ApplyRound::default();
        let mut bytes = 0;
        for (group, mut left) in batch {
            bytes += bytes_of(&left);
            while !left.is_empty() {
                if let Err(failure) = self.applier().stage(group, &mut left, log.as_ref(), &mut round) {
                    end_process("the engine failed", &failure);
                }
                if round.is_full() {
                    written(self.write(std::mem::take(&mut round), std::mem::take(&mut bytes)));
                }
            }
        }
        written(self.write(round, bytes));
    }

    /// Writes a round that stems from `bytes` of entries, reports the progress and returns the outcomes.
    fn write(&mut self, round: ApplyRound<ProposalReply>, bytes: usize) -> Outcomes {
        let engine = self.store.engine.clone();
        let entries = round.entries();
        let outcomes = match self.applier().write(engine.as_ref(), round) {
            Ok(outcomes) => outcomes,
            Err(failure) => end_process("the engine failed", &failure),
        };

        self.applied.backlog.fetch_sub(bytes, Ordering::Relaxed);
        self.store.entries.fetch_add(entries, Ordering::Relaxed);
        self.handle_events();
        self.store.applies.notify_waiters();
        outcomes
    }

    /// Reports a state machine's progress to the Raft thread, waiting reads, subscribers and background workers.
    fn report_progress(&mut self, group: GroupId, change: Change) {
        let Some(machine) = self.machines.get(&group) else { return };
        if let (Some(followed), Some(last)) = (self.followed.get(&group), last_seq(machine)) {
            if followed.is_closed() {
                self.followed.remove(&group);
            } else {
                // Readers of topic partitions also wait here, and records have no sequence numbers.
                followed.send_replace(last);
            }
        }

        if let Machine::Shard(shard) = machine {
            self.store.event_bytes.fetch_add(shard.recent().take_event_bytes(), Ordering::Relaxed);
            if shard.recent().take_has_changes() {
                // The subscribers of followers would otherwise wait for the next tick.
                let _ = self.inputs.send(Input::AnnounceCommit { group: self.store.group_of(group) });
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
        self.applied.record(group, machine.applied());
        if let Some(waiting) = self.waiting.get_mut(&group) {
            for (_, reply) in waiting.extract_if(.., |(wanted, _)| machine.has_reached(*wanted)) {
                let _ = reply.send(Ok(()));
            }
        }
        self.serve_captures(group);
    }

    /// Takes the snapshots that are due in a group. Dropping a reply channel fails its read.
    fn serve_captures(&mut self, group: GroupId) {
        let Some(captures) = self.captures.get_mut(&group) else { return };
        for (index, reply) in std::mem::take(captures).into_iter().filter(|(_, reply)| !reply.is_closed()) {
            match self.state.exact_read_state(&self.machines, group, index) {
                ReadState::Ready => drop(reply.send(self.store.engine.snapshot())),
                ReadState::Waiting => captures.push((index, reply)),
                ReadState::Failed | ReadState::Gone => {}
            }
        }
        if captures.is_empty() {
            self.captures.remove(&group);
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
