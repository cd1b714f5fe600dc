//! Drives the Raft loop and the state machines. It supplies the threads, clock and disk I/O that the consensus crate
//! omits.
//!
//! The Raft thread drains its inputs, ticks by the clock (never twice in a row to catch up), writes the changes of all
//! groups with one sync and passes committed entries to the apply threads. Each group belongs to one apply thread,
//! which owns its state machines, responds to its proposals and runs jobs between its commands
//! ([`Driver::with_machine`]). Senders limit the bytes of queued inputs (see [`crate::node`] and [`crate::transport`]).
//!
//! A failure or a panic in a state machine stops only that group's replica, which gives up its leadership
//! ([`Driver::failures`]). Any other panic of a thread, or a failed write to the log or the engine, aborts the process,
//! which recovers from its durable state at the next start. A process that kept running would hold its leases and
//! connections without making progress.
//!
//! The decisions are in [`galoo_cluster::driver`] and [`galoo_cluster::apply`], which the simulator also runs.

mod apply;
mod batching;
mod courier;
mod failures;
mod holds;
mod log_latency;
mod raft;
mod snapshots;
pub(crate) mod transfer;
pub(crate) mod watched;

use std::{
    collections::{BTreeMap, HashMap, HashSet},
    sync::{
        Arc, Mutex,
        atomic::AtomicUsize,
        mpsc::{Sender, channel},
    },
    thread::JoinHandle,
    time::{Duration, Instant},
};

use galoo_cluster::machine::{ApplyOutcome, Machine};
use galoo_consensus::{
    GroupId, Leases,
    log_store::{GroupRecord, shared::SharedLog},
    members::Members,
    raft_loop::{Limits, Progress, RaftLoop, ReadAuthority, Rejection, Role, SnapshotOffer, Timing},
    wire,
};
use galoo_proto::Seq;
use galoo_storage::{
    shard::{Child, Shard},
    snapshot::Export,
};
use tokio::sync::{OwnedSemaphorePermit, oneshot, watch};

pub(crate) use self::holds::Capture;
pub use self::snapshots::{OpenShard, StateEvent, Store};
use self::{
    apply::{ApplyInput, ApplyThread, ApplyWorker},
    courier::Courier,
    failures::Failures,
    holds::HoldInput,
    log_latency::LogWriteLatency,
    raft::{RaftThread, boot_time, count_read},
};
use crate::{
    runtime::{
        resources::{capacity::CapacityError, disk::Disk},
        supervisor::end_process,
    },
    trace::{Phase, Span},
    transport::Transport,
};

/// The duration of one Raft tick.
pub const TICK: Duration = Duration::from_millis(100);

/// The error of a proposal or a read.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum DriverError {
    /// This node does not lead the group. Retry on `leader`.
    #[error("this node does not lead the shard (leader: n{leader})")]
    NotLeader {
        /// The leader's node id, or 0 if it is unknown.
        leader: u64,
    },
    /// The operation definitely failed for a transient reason. Retry shortly.
    #[error("the shard is not ready: {0}")]
    NotReady(&'static str),
    /// The proposal definitely failed because the leader has no capacity.
    #[error("its leader rejected the write: {0}")]
    ResourceExhausted(CapacityError),
    /// The operation definitely failed, because a replica cannot apply its log and no other replica served instead.
    #[error("a replica failed to apply its log and no other took over; `galoo status` on its node shows the cause")]
    ApplyFailed,
    /// The proposal may or may not have been committed.
    #[error("the outcome is unknown")]
    OutcomeUnknown,
}

impl DriverError {
    /// The group is between two leaders, or has no quorum.
    pub(crate) const NO_LEADER: Self = Self::NotReady("it has no leader at the moment");
    /// This node has no connection to the group's leader.
    pub(crate) const LEADER_UNREACHABLE: Self = Self::NotReady("its leader cannot be reached");
    /// This node has no connection to any replica.
    pub(crate) const REPLICAS_UNREACHABLE: Self = Self::NotReady("none of its replicas can be reached");

    /// Returns whether the request found no leader, as opposed to a leader that is busy.
    pub(crate) fn is_leaderless(self) -> bool {
        matches!(self, Self::NotLeader { .. })
            || [Self::NO_LEADER, Self::LEADER_UNREACHABLE, Self::REPLICAS_UNREACHABLE].contains(&self)
    }
}

impl From<Rejection> for DriverError {
    fn from(rejection: Rejection) -> Self {
        match rejection {
            Rejection::NotLeader { leader } => Self::NotLeader { leader },
            Rejection::NotReady => Self::NotReady("its leader has committed nothing in its term yet"),
            Rejection::Full => Self::NotReady("too many bytes are waiting to be committed"),
            Rejection::ApplyFailed => Self::ApplyFailed,
        }
    }
}

/// The result of replacing a group's state with a snapshot in another keyspace.
#[derive(Debug)]
pub enum RelocateOutcome {
    /// The replacement is durable.
    Done,
    /// The replacement is not possible yet. Retry with the same snapshot.
    NotYet,
    /// This snapshot can never replace the state, for the given reason.
    Never(String),
}

type Reply<T> = oneshot::Sender<Result<T, DriverError>>;
/// The reply channels for an entry's commands, in order. Empty if the commands were proposed on another node.
type Replies = Vec<Option<ProposalReply>>;
type Job = Box<dyn FnOnce(&mut Machine) + Send>;

/// A proposal's outcome, with the time of its commit if there was one.
type TimedOutcome = (Result<ApplyOutcome, DriverError>, Option<Instant>);

/// The reply channel of a proposal.
struct ProposalReply {
    sender: oneshot::Sender<TimedOutcome>,
    committed_at: Option<Instant>,
}

impl ProposalReply {
    fn channel() -> (Self, oneshot::Receiver<TimedOutcome>) {
        let (sender, response) = oneshot::channel();
        (Self { sender, committed_at: None }, response)
    }

    /// Responds, unless the caller has left.
    fn send(self, outcome: Result<ApplyOutcome, DriverError>) {
        let _ = self.sender.send((outcome, self.committed_at));
    }
}

enum Input {
    /// Opens a group. Without a record, the replica joins the existing group with an empty state.
    Open {
        group: GroupId,
        record: Option<GroupRecord>,
        machine: Box<Machine>,
        done: oneshot::Sender<galoo_consensus::Result<()>>,
    },
    Destroy {
        group: GroupId,
        /// The group's shard has joined another group, so its pending proposals definitely failed.
        joined: bool,
        done: oneshot::Sender<galoo_consensus::Result<()>>,
    },
    Propose {
        group: GroupId,
        data: Vec<u8>,
        reply: ProposalReply,
    },
    Read {
        group: GroupId,
        reply: Reply<u64>,
    },
    AnnounceCommit {
        group: GroupId,
    },
    Hold(HoldInput),
    /// Raft messages from another node. The permit holds their share of the limit on incoming bytes.
    Step {
        messages: Vec<(GroupId, wire::Message)>,
        _permit: OwnedSemaphorePermit,
    },
    TruncateLog {
        group: GroupId,
        keyspace: u64,
        persisted: u64,
        entries_min: u64,
    },
    ReleaseEntries {
        group: GroupId,
        index: u64,
    },
    /// An apply thread created a snapshot for followers. `offer` is `None` if that failed.
    SnapshotCreated {
        group: GroupId,
        offer: Option<SnapshotOffer>,
    },
    /// A follower fetched a block of the group's offered snapshot, which renews the offer.
    SnapshotFetched {
        group: GroupId,
    },
    /// A fetched snapshot is durable in keyspace `keyspace` and can be installed.
    Install {
        group: GroupId,
        index: u64,
        keyspace: u64,
    },
    /// A snapshot fetch failed.
    Abandon {
        group: GroupId,
    },
    /// Requests the group's members and whether they have converged.
    Members {
        group: GroupId,
        reply: oneshot::Sender<(Members, bool)>,
    },
    /// Requests the progress of all groups.
    Progress(oneshot::Sender<Progress>),
    /// Sets the target members, if this node is still the leader in `term`.
    SetTargetMembers {
        group: GroupId,
        term: u64,
        members: Members,
    },
    /// Transfers the leadership to another member.
    Transfer {
        group: GroupId,
        to: u64,
    },
    /// Allows or forbids this node to lead.
    MayLead(bool),
    /// Forbids this node to lead, whatever a later `MayLead` says.
    Resign,
    /// An apply thread has closed the group's state machines after a failure.
    ApplyFailed {
        group: GroupId,
    },
    /// Retains the log entries after index `from`. `None` allows truncation again.
    RetainLog {
        group: GroupId,
        from: Option<u64>,
    },
    /// Replaces the group's state with the one in keyspace `keyspace`.
    Relocate {
        group: GroupId,
        index: u64,
        keyspace: u64,
        done: oneshot::Sender<RelocateOutcome>,
    },
    /// The apply thread has completed a `Relocate`, so the group can be reopened at `index`.
    Reopen {
        group: GroupId,
        index: u64,
    },
    /// Creates the group of a child shard whose data is ready on this node.
    SplitOff {
        parent: GroupId,
        child: Child,
        machine: Box<Machine>,
    },
    Stop,
}

/// Progress of the apply threads. The Raft thread polls it in each iteration, so updates need not wake it.
#[derive(Default)]
struct ApplyProgress {
    /// Bytes of commands that were passed to the apply threads and are not yet applied.
    backlog: AtomicUsize,
    /// The applied indexes that the Raft thread has not read yet.
    indexes: Mutex<HashMap<GroupId, u64>>,
}

impl ApplyProgress {
    fn lock(&self) -> std::sync::MutexGuard<'_, HashMap<GroupId, u64>> {
        self.indexes.lock().expect("apply progress lock poisoned")
    }

    fn record(&self, group: GroupId, index: u64) {
        self.lock().insert(group, index);
    }

    fn take(&self) -> HashMap<GroupId, u64> {
        std::mem::take(&mut *self.lock())
    }
}

/// Options of the replication threads.
#[derive(Clone, Copy, Debug)]
pub struct Options {
    /// Number of apply threads.
    pub apply_threads: usize,
    /// Approximate bytes of log to retain.
    pub log_bytes: u64,
}

/// A cloneable handle to the Raft thread and the apply threads. They run until [`Driver::stop`] is called.
#[derive(Clone)]
pub struct Driver {
    inputs: Sender<Input>,
    apply: Arc<[ApplyThread]>,
    roles: watch::Receiver<Arc<HashMap<GroupId, Role>>>,
    leases: Leases,
    store: Arc<Store>,
    writes: Arc<LogWriteLatency>,
    failures: Arc<Failures>,
    /// The last read index of each group that was given to another node.
    announced: Arc<Mutex<HashMap<GroupId, u64>>>,
    threads: Arc<std::sync::Mutex<Vec<JoinHandle<()>>>>,
}

impl Driver {
    /// Starts the Raft thread and the apply threads.
    pub fn start(
        node: u64,
        log: Arc<SharedLog>,
        timing: Timing,
        options: Options,
        transport: Arc<Transport>,
        store: Arc<Store>,
        disk: Arc<Disk>,
    ) -> anyhow::Result<Self> {
        let courier = Courier::spawn()?;
        // A follower that lags by more than half of the retained log gets a snapshot.
        let limits = Limits { lag_bytes_max: options.log_bytes / 2, ..Limits::default() };
        let raft = RaftLoop::new(node, log.clone(), timing)?.with_limits(limits);
        let leases = raft.leases().clone();

        let (inputs, received) = channel();
        let (roles_sender, roles) = watch::channel(Arc::default());
        let mut threads = Vec::new();
        let mut apply = Vec::new();
        let applied = Arc::new(ApplyProgress::default());
        let failures = Arc::new(Failures::default());
        for index in 0..options.apply_threads.max(1) {
            let worker =
                ApplyWorker::new(inputs.clone(), applied.clone(), failures.clone(), store.clone(), log.clone());
            let (handle, body) = ApplyThread::new(worker);
            threads.push(spawn(format!("apply-{index}"), body)?);
            apply.push(handle);
        }

        let (apply, writes): (Arc<[_]>, Arc<LogWriteLatency>) = (apply.into(), Arc::default());
        let raft_thread = RaftThread {
            raft,
            log,
            transport,
            store: store.clone(),
            disk,
            creating_snapshot: HashSet::new(),
            applied,
            apply: apply.clone(),
            courier,
            roles: roles_sender,
            proposals: BTreeMap::new(),
            reads: BTreeMap::new(),
            tickets: 0,
            writes: writes.clone(),
            wrote_at: None,
            to_write: Vec::new(),
            last_write_inputs: 0,
            has_resigned: false,
        };
        threads.push(spawn("raft".to_owned(), move || raft_thread.run(received))?);

        let threads = Arc::new(std::sync::Mutex::new(threads));
        Ok(Self { inputs, apply, roles, leases, store, writes, failures, announced: Arc::default(), threads })
    }

    /// Creates or opens a group on this node, or joins it if `record` is `None`. Returns once the replica is running.
    ///
    /// Does nothing if the group is already open.
    pub async fn open(&self, group: GroupId, record: Option<GroupRecord>, machine: Machine) -> anyhow::Result<()> {
        let (done, opened) = oneshot::channel();
        self.send(Input::Open { group, record, machine: Box::new(machine), done });
        Ok(opened.await??)
    }

    /// Creates the group of a child shard after a split, unless it already exists.
    pub fn split_off(&self, parent: GroupId, child: Child, shard: Shard) {
        self.send(Input::SplitOff { parent, child, machine: Box::new(Machine::Shard(Box::new(shard))) });
    }

    /// Removes a group from this node. Its tombstone is durable when this returns.
    pub async fn destroy(&self, group: GroupId) -> anyhow::Result<()> {
        self.remove_group(group, false).await
    }

    /// Removes a group whose shard has joined another group on this node. Pending proposals fail as retryable.
    pub async fn release(&self, group: GroupId) -> anyhow::Result<()> {
        self.remove_group(group, true).await
    }

    async fn remove_group(&self, group: GroupId, joined: bool) -> anyhow::Result<()> {
        self.announced.lock().expect("announcement lock poisoned").remove(&group);
        let (done, destroyed) = oneshot::channel();
        self.send(Input::Destroy { group, joined, done });
        Ok(destroyed.await??)
    }

    /// Replicates a command and returns the outcome of applying it.
    ///
    /// The command is queued before this returns, so consecutive calls are proposed in order regardless of when their
    /// futures are awaited.
    pub fn propose(
        &self,
        group: GroupId,
        data: Vec<u8>,
    ) -> impl Future<Output = Result<ApplyOutcome, DriverError>> + use<> {
        let (reply, response) = ProposalReply::channel();
        let mut span = Span::begin(Phase::Sync);
        self.send(Input::Propose { group, data, reply });
        async move {
            let (outcome, committed_at) = response.await.unwrap_or((Err(DriverError::OutcomeUnknown), None));
            if let Some(at) = committed_at {
                span.continue_as(Phase::Apply, at);
            }
            outcome
        }
    }

    /// Returns the index that a linearizable read on any replica must see. Under a lease, this needs no round trip.
    pub async fn read_index(&self, group: GroupId) -> Result<u64, DriverError> {
        if let Some(index) = self.leased_read_index(group, |_| true) {
            return Ok(index);
        }
        let (reply, response) = oneshot::channel();
        let _span = Span::begin(Phase::Sync);
        self.send(Input::Read { group, reply });
        response.await.unwrap_or(Err(DriverError::NotReady("it stopped")))
    }

    /// Returns the read index if this node has the group's lease and the caller can use that index.
    pub fn leased_read_index(&self, group: GroupId, is_usable: impl FnOnce(u64) -> bool) -> Option<u64> {
        let index = self.leases.read_index(group, boot_time()).filter(|index| is_usable(*index))?;
        count_read(ReadAuthority::Lease);
        Some(index)
    }

    /// Tells the followers that `index` is committed, because one of them waits for it to serve a read.
    pub fn announce_commit(&self, group: GroupId, index: u64) {
        // Reads of an unchanged group must not wake the Raft thread.
        if self.announced.lock().expect("announcement lock poisoned").insert(group, index) != Some(index) {
            self.send(Input::AnnounceCommit { group });
        }
    }

    /// Waits until the group has applied `index` on this node.
    pub async fn applied(&self, group: GroupId, index: u64) -> Result<(), DriverError> {
        let (reply, response) = oneshot::channel();
        let _span = Span::begin(Phase::Apply);
        apply_thread(&self.apply, group).send(ApplyInput::Await { group, index, reply });
        response.await.unwrap_or(Err(DriverError::NotReady("it is not on this node")))
    }

    /// Returns a watch of a local shard's last sequence number. It closes when the shard leaves this node.
    ///
    /// `group` is the shard's own id, even if the shard is co-located in another group.
    pub async fn follow(&self, group: GroupId) -> Result<watch::Receiver<Seq>, DriverError> {
        let (reply, response) = oneshot::channel();
        apply_thread(&self.apply, self.store.group_of(group)).send(ApplyInput::Follow { group, reply });
        response.await.unwrap_or(Err(DriverError::NotReady("it is not on this node")))
    }

    /// Queues a batch of Raft messages from another node. `permit` holds their share of the limit on incoming bytes.
    pub fn step(&self, messages: Vec<(GroupId, wire::Message)>, permit: OwnedSemaphorePermit) {
        self.send(Input::Step { messages, _permit: permit });
    }

    /// Returns the group's snapshot with this name, if it is still available, and resets its idle timeout.
    pub fn renew_snapshot(&self, group: GroupId, name: &[u8]) -> Option<Arc<Export>> {
        let export = self.store.snapshots.get(group, name)?;
        self.send(Input::SnapshotFetched { group });
        Some(export)
    }

    /// Installs a fetched snapshot, which must be durable in keyspace `keyspace`.
    pub fn install(&self, group: GroupId, index: u64, keyspace: u64) {
        self.send(Input::Install { group, index, keyspace });
    }

    /// Reports that a snapshot fetch failed.
    pub fn abandon(&self, group: GroupId) {
        self.send(Input::Abandon { group });
    }

    /// Returns a group's members according to the local log, and whether they have
    /// [converged](RaftLoop::converged_members). Returns `None` if the group is not open.
    pub async fn members(&self, group: GroupId) -> Option<(Members, bool)> {
        let (reply, response) = oneshot::channel();
        self.send(Input::Members { group, reply });
        response.await.ok()
    }

    /// Returns the replication progress of all groups, or `None` after shutdown.
    pub async fn progress(&self) -> Option<Progress> {
        let (reply, response) = oneshot::channel();
        self.send(Input::Progress(reply));
        response.await.ok()
    }

    /// Sets the group's target members, if this node leads it in `term`; see [`RaftLoop::set_target_members`].
    pub fn set_target_members(&self, group: GroupId, term: u64, members: Members) {
        self.send(Input::SetTargetMembers { group, term, members });
    }

    /// Transfers the group's leadership to node `to`, if this node is the leader.
    pub fn transfer_leader(&self, group: GroupId, to: u64) {
        self.send(Input::Transfer { group, to });
    }

    /// Allows or forbids this node to lead, in all groups; see [`RaftLoop::set_may_lead`]. Repeating a value is cheap.
    pub fn set_may_lead(&self, may_lead: bool) {
        self.send(Input::MayLead(may_lead));
    }

    /// Like `set_may_lead(false)`, but for as long as this process runs.
    pub(crate) fn resign(&self) {
        self.send(Input::Resign);
    }

    /// Returns whether this node's replica of a group has failed to apply its log.
    pub fn has_failed(&self, group: GroupId) -> bool {
        self.failures.contains(group)
    }

    /// Returns the groups whose replica on this node has failed to apply its log, each with the cause.
    ///
    /// Such a replica votes and stores the log, but does not lead or serve reads until the node restarts.
    pub fn failures(&self) -> BTreeMap<GroupId, String> {
        self.failures.all()
    }

    /// Retains the group's log entries after index `from`. `None` allows truncation again.
    pub fn retain_log_from(&self, group: GroupId, from: Option<u64>) {
        self.send(Input::RetainLog { group, from });
    }

    /// Replaces the group's state with the durable state in keyspace `keyspace`, which has applied `index`.
    pub async fn relocate(&self, group: GroupId, index: u64, keyspace: u64) -> RelocateOutcome {
        let (done, relocated) = oneshot::channel();
        self.send(Input::Relocate { group, index, keyspace, done });
        relocated.await.unwrap_or(RelocateOutcome::Never("the node is stopping".to_owned()))
    }

    /// Truncates the group's Raft log up to `persisted`, the last durable index.
    ///
    /// Does nothing if the group is no longer in keyspace `keyspace`, or if fewer than `entries_min` entries would be
    /// removed.
    pub fn truncate_log(&self, group: GroupId, keyspace: u64, persisted: u64, entries_min: u64) {
        self.send(Input::TruncateLog { group, keyspace, persisted, entries_min });
    }

    /// Lets later truncations of a group's log remove the entries up to `index` even if a voter lacks them.
    pub fn release_entries(&self, group: GroupId, index: u64) {
        self.send(Input::ReleaseEntries { group, index });
    }

    /// Runs `job` on the apply thread that owns a state machine, after the entries queued for it have been written.
    ///
    /// For a shard, `group` is the shard's own id, even if it is co-located in another group. Returns `None` if the
    /// state machine is not on this node or is frozen for a merge.
    pub async fn with_machine<T: Send + 'static>(
        &self,
        group: GroupId,
        job: impl FnOnce(&mut Machine) -> T + Send + 'static,
    ) -> Option<T> {
        let (reply, response) = oneshot::channel();
        let job: Job = Box::new(move |machine| {
            let _ = reply.send(job(machine));
        });
        apply_thread(&self.apply, self.store.group_of(group)).send(ApplyInput::Job { group, job });
        response.await.ok()
    }

    /// Returns the mean latency of recent log writes, or `None` if there were too few.
    pub fn log_write(&self) -> Option<Duration> {
        self.writes.mean(Instant::now())
    }

    /// Returns the role of this node's replica of a group.
    pub fn role(&self, group: GroupId) -> Option<Role> {
        self.roles.borrow().get(&group).copied()
    }

    /// Returns a watch of the roles of this node's replicas.
    pub fn roles(&self) -> watch::Receiver<Arc<HashMap<GroupId, Role>>> {
        self.roles.clone()
    }

    /// Stops the threads. Pending requests fail.
    pub fn stop(&self) {
        self.send(Input::Stop);
        let mut threads = std::mem::take(&mut *self.threads.lock().expect("thread list lock poisoned"));
        // The Raft thread was started last, so it stops first. Its last entries are applied before the apply threads
        // stop.
        while let Some(thread) = threads.pop() {
            // A panic in the thread aborts the process, so `join` cannot fail.
            let _ = thread.join();
            for apply in self.apply.iter() {
                apply.send(ApplyInput::Stop);
            }
        }
    }

    fn send(&self, input: Input) {
        // After shutdown the input and its reply channel are dropped, which the caller sees as an error.
        let _ = self.inputs.send(input);
    }
}

/// A guard that aborts the process if its thread panics.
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

fn apply_thread(apply: &[ApplyThread], group: GroupId) -> &ApplyThread {
    &apply[apply_thread_index(group, apply.len())]
}

/// Returns the index of a group's apply thread.
///
/// A game's group ids have a constant stride. Fibonacci hashing spreads any stride evenly (Knuth, 6.4).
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
    fn groups_are_spread_evenly_over_apply_threads() {
        for (step, threads) in [(1, 2), (2, 2), (16, 2), (16, 3), (15, 4), (1, 8)] {
            let mut groups = BTreeMap::new();
            for group in 0..64 {
                *groups.entry(apply_thread_index(GroupId(2 + group * step), threads)).or_insert(0) += 1;
            }
            let even = 64 / threads;
            assert!(groups.len() == threads && groups.values().all(|count| count + 4 >= even), "{step}: {groups:?}");
        }
    }

    /// The environment variable that is set when the test runs itself as a child process.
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
        command.args(["--exact", "cluster::replication::tests::a_thread_that_panics_ends_the_process", "--nocapture"]);
        let Output { status, stderr, .. } = command.env(PANICS, "1").output().expect("runs");
        let stderr_text = String::from_utf8_lossy(&stderr);
        assert!(status.signal() == Some(SIGABRT) && stderr_text.contains("as it is meant"), "{status}: {stderr_text}");
    }
}
