//! Detects a data directory that was restored from an older copy, and a second process with the same node id.
//!
//! Each start of a node is a *run* with a random id, and the Raft log counts its durable writes. A run and a count name
//! one state of the data directory. A node reports its state with its Raft messages, always after that state is
//! durable, and each peer records the latest one ([`witnessed`]). A crash therefore never takes a directory back before
//! a recorded state. Only a restore does.
//!
//! The handshake of a Raft connection carries the caller's runs and the recipient's recorded state, so both nodes are
//! checked before any Raft message passes between them. A node that fails the check is *fenced*: it sends and accepts
//! no more Raft messages ([`super::restore`]).
//!
//! ```text
//! runs    RunHistory (see peer.proto) | CRC-32 u32 (little-endian)
//! ```

mod witnessed;

use std::{
    fs, io,
    path::Path,
    sync::{
        Arc,
        atomic::{AtomicU64, Ordering},
    },
};

use galoo_proto::{
    NodeId,
    peer::{Caller, Run, RunHistory},
};
use prost::Message;
use tokio::sync::watch;

use self::witnessed::Witnessed;
use super::{data_dir, data_dir::DataDirError};

const RUNS_FILE: &str = "runs";
/// Number of runs that a data directory remembers. A peer's record of an older run cannot be checked and is accepted.
const RUNS_MAX: usize = 256;

/// The reason that a process must stop acting as its node id.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum Fence {
    /// The data directory lacks writes that a peer has seen. The text describes the evidence.
    Restored(String),
    /// Another process with this node id is running at the given address.
    Duplicate(String),
}

impl Fence {
    /// Returns the fence for a node of which `peer` has recorded a later state.
    pub(crate) fn seen_by(peer: NodeId) -> Self {
        Self::Restored(format!("{peer} has seen a later state of this node than its data directory holds"))
    }
}

/// This node's runs and the latest known state of each peer. The default has no run.
#[derive(Default)]
pub(crate) struct Lineage {
    /// Oldest first. The last is the current run, whose count is `log_writes`.
    runs: Vec<Run>,
    log_writes: Arc<AtomicU64>,
    witnessed: Arc<Witnessed>,
    fence: watch::Sender<Option<Fence>>,
}

/// Returns whether a data directory with the history `runs` has passed through the state `seen`.
fn includes(runs: &[Run], seen: &Run) -> bool {
    let is_forgotten = runs.first().is_some_and(|oldest| seen.number < oldest.number);
    is_forgotten || runs.iter().any(|run| run.id == seen.id && run.log_writes >= seen.log_writes)
}

fn encode(runs: &[Run]) -> Vec<u8> {
    let mut bytes = RunHistory { runs: runs.to_vec() }.encode_to_vec();
    bytes.extend(crc32fast::hash(&bytes).to_le_bytes());
    bytes
}

fn decode(bytes: &[u8]) -> Option<Vec<Run>> {
    let (body, crc) = bytes.split_last_chunk::<4>()?;
    let history = RunHistory::decode(body).ok()?;
    (crc32fast::hash(body) == u32::from_le_bytes(*crc)).then_some(history.runs)
}

impl Lineage {
    /// Durably adds the run `id` to the history in `dir`.
    ///
    /// `stored` is the write count that the log held when it was opened, and `log_writes` follows it from now on.
    pub(super) fn begin(
        dir: &Path,
        cluster_id: &str,
        id: u64,
        stored: Option<u64>,
        log_writes: Arc<AtomicU64>,
        fence: watch::Sender<Option<Fence>>,
        supervisor: &crate::Supervisor,
    ) -> Result<Self, DataDirError> {
        let path = dir.join(RUNS_FILE);
        let mut runs = match fs::read(&path) {
            Ok(bytes) => decode(&bytes).ok_or_else(|| DataDirError::Identity { path, reason: "wrong CRC".into() })?,
            Err(error) if error.kind() == io::ErrorKind::NotFound => Vec::new(),
            Err(source) => return Err(DataDirError::Io { action: "read", path, source }),
        };
        if let Some(previous) = runs.last_mut() {
            // Release 0.1.0 deleted the count when it installed a meta snapshot. An unknown count contradicts no peer.
            previous.log_writes = stored.unwrap_or(u64::MAX);
        }
        let number = runs.last().map_or(0, |previous| previous.number) + 1;
        runs.push(Run { number, id, log_writes: 0 });
        runs.drain(..runs.len().saturating_sub(RUNS_MAX));
        // Opened first, so that the directory sync of the next write covers a new file.
        let witnessed = Arc::new(Witnessed::open(dir, cluster_id)?);
        data_dir::write(dir, RUNS_FILE, &encode(&runs))?;
        supervisor.spawn("save_witnessed_runs", witnessed.clone().save_changes());
        Ok(Self { runs, log_writes, witnessed, fence })
    }

    /// Returns the id of the current run, or 0 if there is none.
    pub(crate) fn run_id(&self) -> u64 {
        self.runs.last().map_or(0, |run| run.id)
    }

    /// Returns the number of durable writes of this node's Raft log.
    pub(crate) fn log_writes(&self) -> &Arc<AtomicU64> {
        &self.log_writes
    }

    /// Returns this node's runs, with the current write count.
    fn history(&self) -> Vec<Run> {
        let mut runs = self.runs.clone();
        if let Some(current) = runs.last_mut() {
            current.log_writes = self.log_writes.load(Ordering::Acquire);
        }
        runs
    }

    /// Returns the handshake of a Raft connection: `caller` with this node's runs and the recipient's recorded state.
    pub(crate) fn handshake(&self, caller: &Caller) -> Caller {
        Caller { runs: self.history(), witnessed: self.witnessed.get(NodeId(caller.to)), ..caller.clone() }
    }

    /// Fences this node if the caller has recorded a state that this data directory never reached.
    pub(super) fn check_self(&self, caller: &Caller) {
        if caller.witnessed.is_some_and(|seen| !includes(&self.history(), &seen)) {
            self.set_fence(Fence::seen_by(NodeId(caller.from)));
        }
    }

    /// Records the caller's run as its node's current one. Returns false, and records nothing, if the caller's data
    /// directory lacks the recorded state.
    pub(super) fn accept(&self, caller: &Caller) -> bool {
        let Some(current) = caller.runs.last() else { return true };
        self.witnessed.replace_run(NodeId(caller.from), *current, |seen| includes(&caller.runs, seen))
    }

    /// Returns whether `run_id` is the accepted run of `node`. A caller without a run (0) is always accepted.
    pub(crate) fn is_accepted(&self, node: NodeId, run_id: u64) -> bool {
        run_id == 0 || self.witnessed.get(node).is_some_and(|seen| seen.id == run_id)
    }

    /// Waits until `run_id` is the accepted run of `node`.
    pub(crate) async fn accepted(&self, node: NodeId, run_id: u64) {
        loop {
            let replaced = self.witnessed.replaced();
            if self.is_accepted(node, run_id) {
                return;
            }
            replaced.await;
        }
    }

    /// Records a peer's write count. Returns false if another run of that node has been accepted since.
    pub(crate) fn witness(&self, node: NodeId, run_id: u64, log_writes: u64) -> bool {
        run_id == 0 || self.witnessed.advance(node, run_id, log_writes)
    }

    /// Fences this node. Only the first reason is kept.
    pub(crate) fn set_fence(&self, fence: Fence) {
        self.fence.send_if_modified(|current| {
            let is_new = current.is_none();
            current.get_or_insert(fence);
            is_new
        });
    }

    /// Returns whether this node is fenced.
    pub(crate) fn is_fenced(&self) -> bool {
        self.fence.borrow().is_some()
    }

    /// Makes the peers' recorded states durable.
    pub(crate) fn sync(&self) {
        self.witnessed.save(true);
    }
}

#[cfg(test)]
mod tests;
