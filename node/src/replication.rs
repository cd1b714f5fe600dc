//! Drives the Raft loop and the state machines: the threads, the clock and the disk that consensus does not know.
//!
//! One thread turns the loop: it takes what waits, ticks by the clock (never twice in a row to catch up), writes all
//! groups' changes with one sync and hands on what is committed. Apply threads own the state machines, each group on one
//! of them, answer proposals, and serve what must run between two commands ([`Driver::with_machine`]). What waits is
//! bounded by bytes before it comes here (see [`crate::node`] and [`crate::transport`]).
//!
//! A thread that panics, and a log or an engine that cannot be written, end the process: what is durable is what the node
//! is at its next start. One that lived on would hold its leases and its connections, and do nothing.

mod apply;
mod batching;
mod log_latency;
mod mailbox;
mod raft;
mod snapshots;
pub(crate) mod transfer;

use std::{
    collections::{HashMap, HashSet},
    sync::{Arc, Mutex, atomic::AtomicUsize},
    thread::JoinHandle,
    time::{Duration, Instant},
};

use galoo_cluster::machine::{ApplyOutcome, Machine};
use galoo_consensus::{
    GroupId, Leases,
    log_store::{GroupRecord, shared::SharedLog},
    members::Members,
    raft_loop::{Limits, RaftLoop, ReadAuthority, Rejection, Role, SnapshotOffer, Timing},
    wire,
};
use galoo_proto::Seq;
use galoo_storage::{
    shard::{Child, Shard},
    snapshot::Export,
};
use tokio::sync::{OwnedSemaphorePermit, oneshot, watch};
use tracing::error;

pub use self::snapshots::{OpenShard, SnapshotRegistry, StateEvent, Store};
use self::{
    apply::{ApplyInput, ApplyWorker},
    log_latency::LogWriteLatency,
    mailbox::{Sender, mailbox},
    raft::{RaftThread, boot_time, count_read},
};
use crate::{resources::capacity::CapacityError, transport::Transport};

/// A tick of Raft's clock.
pub const TICK: Duration = Duration::from_millis(100);

/// Why a proposal or a read was not done.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum DriverError {
    /// Another node must be asked; 0 when it is not known which.
    #[error("this node does not lead the shard (leader: n{leader})")]
    NotLeader {
        /// The leader's node.
        leader: u64,
    },
    /// Not done; try again in a moment.
    #[error("the shard is not ready: {0}")]
    NotReady(&'static str),
    /// Not done: the leader has no room.
    #[error("its leader rejected the write: {0}")]
    ResourceExhausted(CapacityError),
    /// It may or may not be done.
    #[error("the outcome is unknown")]
    OutcomeUnknown,
}

impl From<Rejection> for DriverError {
    fn from(refused: Rejection) -> Self {
        match refused {
            Rejection::NotLeader { leader } => Self::NotLeader { leader },
            Rejection::NotReady => Self::NotReady("its leader has committed nothing in its term yet"),
            Rejection::Full => Self::NotReady("too many bytes are waiting to be committed"),
        }
    }
}

/// What became of putting one state in the place of another.
#[derive(Debug)]
pub enum RelocateOutcome {
    /// It is there, or will be after a crash.
    Done,
    /// It cannot be done at this moment.
    NotYet,
    /// It cannot be done with this state, in words.
    Never(String),
}

type Reply<T> = oneshot::Sender<Result<T, DriverError>>;
/// Who waits for the commands of an entry, in order; empty where they were not proposed here.
type Replies = Vec<Option<Reply<ApplyOutcome>>>;
type Job = Box<dyn FnOnce(&mut Machine) + Send>;

enum Input {
    /// Takes a group over. Without a record it joins those who have it, from an empty state.
    Open {
        group: GroupId,
        record: Option<GroupRecord>,
        machine: Box<Machine>,
        done: oneshot::Sender<galoo_consensus::Result<()>>,
    },
    Destroy {
        group: GroupId,
        /// Its shard goes on in another group: nothing that waits for this one is done.
        joined: bool,
        done: oneshot::Sender<galoo_consensus::Result<()>>,
    },
    Propose {
        group: GroupId,
        data: Vec<u8>,
        reply: Reply<ApplyOutcome>,
    },
    Read {
        group: GroupId,
        reply: Reply<u64>,
    },
    /// Messages of another node; the permit is their share of what may wait here.
    Step {
        messages: Vec<(GroupId, wire::Message)>,
        _permit: OwnedSemaphorePermit,
    },
    TruncateLog {
        group: GroupId,
        place: u64,
        persisted: u64,
        entries_min: u64,
    },
    /// A state was frozen for followers; `None` when it could not be.
    SnapshotCreated {
        group: GroupId,
        offer: Option<SnapshotOffer>,
    },
    /// Somebody pulls from what the group offers.
    SnapshotFetched {
        group: GroupId,
    },
    /// A pulled state is durable.
    Install {
        group: GroupId,
        index: u64,
        place: u64,
    },
    /// A state could not be pulled.
    Abandon {
        group: GroupId,
    },
    /// Who the members are, and whether they are settled.
    Members {
        group: GroupId,
        reply: oneshot::Sender<(Members, bool)>,
    },
    /// Who shall be the members, while this node leads in a term.
    SetTargetMembers {
        group: GroupId,
        term: u64,
        members: Members,
    },
    /// Another member shall lead.
    Transfer {
        group: GroupId,
        to: u64,
    },
    /// What is behind an index stays in the log, or may go again.
    RetainLog {
        group: GroupId,
        from: Option<u64>,
    },
    /// The state at the place is to take the place of the one here.
    Relocate {
        group: GroupId,
        index: u64,
        place: u64,
        done: oneshot::Sender<RelocateOutcome>,
    },
    /// It has.
    Reopen {
        group: GroupId,
        index: u64,
    },
    /// A shard was split off from a group's, and is here with what it has of it.
    SplitOff {
        parent: GroupId,
        child: Child,
        machine: Box<Machine>,
    },
    Stop,
}

/// What the apply threads tell the Raft thread, which looks when it turns: it need not wake for it.
#[derive(Default)]
struct ApplyProgress {
    /// Bytes of commands that were handed to apply threads and are not applied yet.
    backlog: AtomicUsize,
    /// How far groups are, as far as the Raft thread has not seen it.
    indexes: Mutex<HashMap<GroupId, u64>>,
}

impl ApplyProgress {
    fn lock(&self) -> std::sync::MutexGuard<'_, HashMap<GroupId, u64>> {
        self.indexes.lock().expect("apply progress lock poisoned")
    }

    fn tell(&self, group: GroupId, index: u64) {
        self.lock().insert(group, index);
    }

    fn take(&self) -> HashMap<GroupId, u64> {
        std::mem::take(&mut *self.lock())
    }
}

/// How the threads are run.
#[derive(Clone, Copy, Debug)]
pub struct Options {
    /// Threads that apply commands.
    pub apply_threads: usize,
    /// Bytes of log that are kept, about.
    pub log_bytes: u64,
}

/// Handle on the threads; clones share it. The threads end when [`Driver::stop`] is called.
#[derive(Clone)]
pub struct Driver {
    inputs: Sender<Input>,
    apply: Arc<[Sender<ApplyInput>]>,
    roles: watch::Receiver<Arc<HashMap<GroupId, Role>>>,
    leases: Leases,
    store: Arc<Store>,
    writes: Arc<LogWriteLatency>,
    threads: Arc<std::sync::Mutex<Vec<JoinHandle<()>>>>,
}

impl Driver {
    /// Starts the threads on a node's log.
    pub fn start(
        node: u64,
        log: Arc<SharedLog>,
        timing: Timing,
        options: Options,
        transport: Arc<Transport>,
        store: Arc<Store>,
    ) -> galoo_consensus::Result<Self> {
        // A follower that is further behind than half of the log that is kept gets a snapshot.
        let limits = Limits { lag_bytes_max: options.log_bytes / 2, ..Limits::default() };
        let raft = RaftLoop::new(node, log.clone(), timing)?.with_limits(limits);
        let leases = raft.leases().clone();
        let (inputs, received) = mailbox();
        let (roles_sender, roles) = watch::channel(Arc::default());
        let mut threads = Vec::new();
        let mut apply = Vec::new();
        let applied = Arc::new(ApplyProgress::default());
        for place in 0..options.apply_threads.max(1) {
            let (sender, received) = mailbox();
            let worker = ApplyWorker::new(inputs.clone(), applied.clone(), store.clone(), log.clone());
            threads.push(spawn(format!("apply-{place}"), move || worker.run(received))?);
            apply.push(sender);
        }
        let (apply, writes): (Arc<[_]>, Arc<LogWriteLatency>) = (apply.into(), Arc::default());
        let raft_thread = RaftThread {
            raft,
            log,
            transport,
            store: store.clone(),
            freezing: HashSet::new(),
            applied,
            apply: apply.clone(),
            roles: roles_sender,
            proposals: HashMap::new(),
            reads: HashMap::new(),
            tickets: 0,
            writes: writes.clone(),
            wrote_at: None,
            to_write: Vec::new(),
            crowded: false,
        };
        threads.push(spawn("raft".to_owned(), move || raft_thread.run(received))?);
        Ok(Self { inputs, apply, roles, leases, store, writes, threads: Arc::new(std::sync::Mutex::new(threads)) })
    }

    /// Makes or opens a group on this node, or joins it where there is no record; returns when it takes part. One that is open
    /// stays as it is.
    pub async fn open(&self, group: GroupId, record: Option<GroupRecord>, machine: Machine) -> anyhow::Result<()> {
        let (done, opened) = oneshot::channel();
        self.send(Input::Open { group, record, machine: Box::new(machine), done });
        Ok(opened.await??)
    }

    /// Makes the group of a shard that was split off from another one's, unless it was made before.
    pub fn split_off(&self, parent: GroupId, child: Child, shard: Shard) {
        self.send(Input::SplitOff { parent, child, machine: Box::new(Machine::Shard(Box::new(shard))) });
    }

    /// Removes a group from this node; its tombstone is durable on return.
    pub async fn destroy(&self, group: GroupId) -> anyhow::Result<()> {
        self.remove_group(group, false).await
    }

    /// The same of a group whose shard goes on in another one on this node.
    pub async fn release(&self, group: GroupId) -> anyhow::Result<()> {
        self.remove_group(group, true).await
    }

    async fn remove_group(&self, group: GroupId, joined: bool) -> anyhow::Result<()> {
        let (done, destroyed) = oneshot::channel();
        self.send(Input::Destroy { group, joined, done });
        Ok(destroyed.await??)
    }

    /// Replicates a command and returns what applying it answers.
    ///
    /// The command is handed over at once: two calls in a row are proposed in that order, whenever they are awaited.
    pub fn propose(
        &self,
        group: GroupId,
        data: Vec<u8>,
    ) -> impl Future<Output = Result<ApplyOutcome, DriverError>> + use<> {
        let (reply, answer) = oneshot::channel();
        self.inputs.send_without_wake(Input::Propose { group, data, reply });
        async { answer.await.unwrap_or(Err(DriverError::OutcomeUnknown)) }
    }

    /// Returns the index that a linearizable read on any replica must see: at once under a lease.
    pub async fn read_index(&self, group: GroupId) -> Result<u64, DriverError> {
        if let Some(index) = self.leases.read_index(group, boot_time()) {
            count_read(ReadAuthority::Lease);
            return Ok(index);
        }
        let (reply, answer) = oneshot::channel();
        self.send(Input::Read { group, reply });
        answer.await.unwrap_or(Err(DriverError::NotReady("it stopped")))
    }

    /// Returns once the group has applied `index` here.
    pub async fn applied(&self, group: GroupId, index: u64) -> Result<(), DriverError> {
        let (reply, answer) = oneshot::channel();
        apply_thread(&self.apply, group).send(ApplyInput::Await { group, index, reply });
        answer.await.unwrap_or(Err(DriverError::NotReady("it is not on this node")))
    }

    /// Returns the last sequence number of a shard here, by its own number, as it grows. It ends when the shard leaves this node.
    pub async fn follow(&self, group: GroupId) -> Result<watch::Receiver<Seq>, DriverError> {
        let (reply, answer) = oneshot::channel();
        apply_thread(&self.apply, self.store.group_of(group)).send(ApplyInput::Follow { group, reply });
        answer.await.unwrap_or(Err(DriverError::NotReady("it is not on this node")))
    }

    /// Takes messages of another node that came together; `permit` is their share of what may wait.
    pub fn step(&self, messages: Vec<(GroupId, wire::Message)>, permit: OwnedSemaphorePermit) {
        let is_patient = messages.iter().all(|(_, message)| wire::is_append(message));
        let input = Input::Step { messages, _permit: permit };
        if is_patient { self.inputs.send_without_wake(input) } else { self.inputs.send(input) }
    }

    /// The frozen state of this name, while the group offers it; it is not given up for being idle.
    pub fn pulled(&self, group: GroupId, name: &[u8]) -> Option<Arc<Export>> {
        let export = self.store.frozen.get(group, name)?;
        self.send(Input::SnapshotFetched { group });
        Some(export)
    }

    /// Tells that a state that was pulled is durable in a keyspace of its own.
    pub fn install(&self, group: GroupId, index: u64, place: u64) {
        self.send(Input::Install { group, index, place });
    }

    /// Tells that a state could not be pulled.
    pub fn abandon(&self, group: GroupId) {
        self.send(Input::Abandon { group });
    }

    /// The members of a group, as its log here knows them, and whether they are [settled](RaftLoop::converged_members); none where
    /// it is not open.
    pub async fn members(&self, group: GroupId) -> Option<(Members, bool)> {
        let (reply, answer) = oneshot::channel();
        self.send(Input::Members { group, reply });
        answer.await.ok()
    }

    /// Has the group's leader, if it is here and leads in this term, work towards these members; see [`RaftLoop::want`].
    pub fn want(&self, group: GroupId, term: u64, members: Members) {
        self.send(Input::SetTargetMembers { group, term, members });
    }

    /// Has the group's leader, if it is here, hand over to another node's member.
    pub fn transfer_leader(&self, group: GroupId, to: u64) {
        self.send(Input::Transfer { group, to });
    }

    /// Keeps what is behind `from` in the group's log, or lets it go again.
    pub fn keep_from(&self, group: GroupId, from: Option<u64>) {
        self.send(Input::RetainLog { group, from });
    }

    /// Puts a state that is durable in a keyspace of its own, with `index` applied, in the place of the one here.
    pub async fn relocate(&self, group: GroupId, index: u64, place: u64) -> RelocateOutcome {
        let (done, relocated) = oneshot::channel();
        self.send(Input::Relocate { group, index, place, done });
        relocated.await.unwrap_or(RelocateOutcome::Never("the node is stopping".to_owned()))
    }

    /// Lets the group's log go below what survives a crash of the state at a place, while it is the group's, and if so many entries go.
    pub fn truncate_log(&self, group: GroupId, place: u64, persisted: u64, entries_min: u64) {
        self.send(Input::TruncateLog { group, place, persisted, entries_min });
    }

    /// Runs a job on the thread that owns a state machine, once all is written that was handed to it. A shard's has its own number, whatever group it
    /// is in.
    ///
    /// Returns `None` when the group is not here.
    pub async fn with_machine<T: Send + 'static>(
        &self,
        group: GroupId,
        job: impl FnOnce(&mut Machine) -> T + Send + 'static,
    ) -> Option<T> {
        let (reply, answer) = oneshot::channel();
        let job: Job = Box::new(move |machine| {
            let _ = reply.send(job(machine));
        });
        apply_thread(&self.apply, self.store.group_of(group)).send(ApplyInput::Job { group, job });
        answer.await.ok()
    }

    /// What a write of the log takes on average, over the last seconds, if there were some.
    pub fn log_write(&self) -> Option<Duration> {
        self.writes.mean(Instant::now())
    }

    /// The role of this node's member of a group.
    pub fn role(&self, group: GroupId) -> Option<Role> {
        self.roles.borrow().get(&group).copied()
    }

    /// The roles of this node's members, as they change.
    pub fn roles(&self) -> watch::Receiver<Arc<HashMap<GroupId, Role>>> {
        self.roles.clone()
    }

    /// Ends the threads; what waits is answered with an error.
    pub fn stop(&self) {
        self.send(Input::Stop);
        let mut threads = std::mem::take(&mut *self.threads.lock().expect("thread list lock poisoned"));
        // The Raft thread was started last: what it hands on before its end is applied before the others end.
        while let Some(thread) = threads.pop() {
            // One that panics ends the process.
            let _ = thread.join();
            for apply in self.apply.iter() {
                apply.send(ApplyInput::Stop);
            }
        }
    }

    fn send(&self, input: Input) {
        // After the end of the threads the input is dropped, and with it the reply: the caller sees that.
        self.inputs.send(input);
    }
}

/// Ends the process without another word to anybody.
fn end_process(what: &'static str, failure: &dyn std::fmt::Display) -> ! {
    error!(%failure, "{what}; aborting, the node recovers when it is restarted");
    std::process::abort()
}

/// Ends the process when its thread panics.
struct AbortOnPanic;

impl Drop for AbortOnPanic {
    fn drop(&mut self) {
        if std::thread::panicking() {
            end_process("a replication thread panicked", &std::thread::current().name().unwrap_or_default());
        }
    }
}

fn spawn(name: String, body: impl FnOnce() + Send + 'static) -> galoo_consensus::Result<JoinHandle<()>> {
    let spawned = std::thread::Builder::new().name(name).spawn(move || {
        let _guard = AbortOnPanic;
        body();
    });
    spawned.map_err(|error| galoo_consensus::Error::Log(format!("cannot spawn a thread: {error}")))
}

fn apply_thread(apply: &[Sender<ApplyInput>], group: GroupId) -> &Sender<ApplyInput> {
    &apply[apply_thread_index(group, apply.len())]
}

/// The thread that applies a group's entries, of so many. Groups of one game are numbered in steps, and any step is spread evenly by the
/// golden ratio (Knuth, 6.4).
fn apply_thread_index(group: GroupId, threads: usize) -> usize {
    let part = group.0.wrapping_mul(0x9e37_79b9_7f4a_7c15);
    ((u128::from(part) * threads as u128) >> 64) as usize
}

#[cfg(test)]
mod tests {
    use std::{
        collections::BTreeMap,
        env,
        os::unix::process::ExitStatusExt,
        process::{Command, Output},
    };

    use super::*;

    #[test]
    fn groups_are_spread_over_the_threads_that_apply() {
        for (step, threads) in [(1, 2), (2, 2), (16, 2), (16, 3), (15, 4), (1, 8)] {
            let mut groups = BTreeMap::new();
            for group in 0..64 {
                *groups.entry(apply_thread_index(GroupId(2 + group * step), threads)).or_insert(0) += 1;
            }
            let even = 64 / threads;
            assert!(groups.len() == threads && groups.values().all(|count| count + 4 >= even), "{step}: {groups:?}");
        }
    }

    /// The test starts itself in a process of its own, where this is set.
    const PANICS: &str = "GALOO_DRIVER_TEST_PANICS";
    const SIGABRT: i32 = 6;

    #[test]
    fn a_thread_that_panics_ends_the_process() {
        if env::var_os(PANICS).is_some() {
            let thread = spawn("raft".to_owned(), || panic!("as it is meant")).expect("starts");
            assert!(thread.join().is_err(), "the process lives on");
            return;
        }
        let mut command = Command::new(env::current_exe().expect("this binary"));
        command.args(["--exact", "replication::tests::a_thread_that_panics_ends_the_process", "--nocapture"]);
        let Output { status, stderr, .. } = command.env(PANICS, "1").output().expect("runs");
        let said = String::from_utf8_lossy(&stderr);
        assert!(status.signal() == Some(SIGABRT) && said.contains("as it is meant"), "{status}: {said}");
    }
}
