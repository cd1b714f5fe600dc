//! The latest state of each peer's data directory that this node has seen, and the file that keeps it across restarts.
//!
//! The file is overwritten in place and synced off the write path. A lost or torn slot only weakens the detection of a
//! restore, and never accuses a healthy peer.
//!
//! ```text
//! peers   slot ...
//! slot    node u64 | run number u64 | run id u64 | log writes u64 | CRC-32 u32 | zeros up to 64 bytes  (little-endian)
//! ```
//!
//! The CRC covers the cluster id and the four numbers, so that slots left by another cluster are ignored.

use std::{
    collections::BTreeMap,
    fs::File,
    io::Read,
    os::unix::fs::FileExt,
    path::Path,
    sync::{Arc, Mutex, MutexGuard},
    time::Duration,
};

use galoo_proto::{NodeId, peer::Run};
use tokio::{
    sync::{Notify, futures::Notified},
    time::{Instant, sleep, sleep_until},
};
use tracing::warn;

use crate::{blocking, lifecycle::data_dir::DataDirError};

const FILE: &str = "peers";
/// Divides the sector size, so that no slot spans two sectors.
const SLOT_BYTES: usize = 64;
/// Minimum interval between writes of the file. A process crash loses about this much.
const WRITE_INTERVAL: Duration = Duration::from_millis(20);
/// Minimum interval between syncs of the file. A power loss loses about this much.
const SYNC_INTERVAL: Duration = Duration::from_secs(1);

/// The latest known state of each peer. The default has no file.
#[derive(Default)]
pub(super) struct Witnessed {
    cluster_id: String,
    states: Mutex<BTreeMap<NodeId, Run>>,
    /// Locked while the file is written, so that an older version never overwrites a newer one.
    file: Option<Mutex<File>>,
    changed: Notify,
    replaced: Notify,
}

pub(super) fn encode_slot(cluster_id: &str, node: NodeId, run: &Run) -> Vec<u8> {
    let mut slot = [node.0, run.number, run.id, run.log_writes].map(u64::to_le_bytes).concat();
    let crc = crc32fast::hash(&[cluster_id.as_bytes(), slot.as_slice()].concat());
    slot.extend(crc.to_le_bytes());
    slot.resize(SLOT_BYTES, 0);
    slot
}

fn decode_slot(cluster_id: &str, slot: &[u8]) -> Option<(NodeId, Run)> {
    let field = |index: usize| Some(u64::from_le_bytes(*slot.get(8 * index..)?.first_chunk::<8>()?));
    let node = NodeId(field(0)?);
    let run = Run { number: field(1)?, id: field(2)?, log_writes: field(3)? };
    (encode_slot(cluster_id, node, &run) == slot).then_some((node, run))
}

impl Witnessed {
    /// Opens the file in `dir`, creating it if necessary.
    pub(super) fn open(dir: &Path, cluster_id: &str) -> Result<Self, DataDirError> {
        let path = dir.join(FILE);
        let mut bytes = Vec::new();
        let opened = File::options().read(true).write(true).create(true).truncate(false).open(&path);
        let read = opened.and_then(|mut file| file.read_to_end(&mut bytes).map(|_| file));
        let file = read.map_err(|source| DataDirError::Io { action: "read", path, source })?;
        let mut slots: Vec<_> = bytes.chunks(SLOT_BYTES).filter_map(|slot| decode_slot(cluster_id, slot)).collect();
        // A torn write can leave two slots for one node. The later state is inserted last and wins.
        slots.sort_by_key(|(_, run)| (run.number, run.log_writes));
        let mut states = BTreeMap::new();
        states.extend(slots);
        let states = Mutex::new(states);
        let file = Some(Mutex::new(file));
        Ok(Self { cluster_id: cluster_id.to_owned(), states, file, changed: Notify::new(), replaced: Notify::new() })
    }

    fn lock(&self) -> MutexGuard<'_, BTreeMap<NodeId, Run>> {
        self.states.lock().expect("peer states lock poisoned")
    }

    /// Returns the latest known state of `node`.
    pub(super) fn get(&self, node: NodeId) -> Option<Run> {
        self.lock().get(&node).copied()
    }

    /// Makes `run` the current run of `node`, unless `descends_from` rejects the recorded state. Returns whether `run`
    /// is now the current run.
    pub(super) fn replace_run(&self, node: NodeId, run: Run, descends_from: impl FnOnce(&Run) -> bool) -> bool {
        let mut states = self.lock();
        match states.get(&node).copied() {
            // A delayed handshake of the current run may carry an older count than the recorded one.
            Some(seen) if seen.id == run.id => return true,
            Some(seen) if !descends_from(&seen) => return false,
            _ => {}
        }
        states.insert(node, run);
        self.changed.notify_one();
        self.replaced.notify_waiters();
        true
    }

    /// Returns a future that completes when any node's run is replaced after this call.
    pub(super) fn replaced(&self) -> Notified<'_> {
        self.replaced.notified()
    }

    /// Raises the write count of `node`. Returns false if `run_id` is not its current run.
    pub(super) fn advance(&self, node: NodeId, run_id: u64, log_writes: u64) -> bool {
        let mut states = self.lock();
        let Some(seen) = states.get_mut(&node).filter(|seen| seen.id == run_id) else { return false };
        if log_writes > seen.log_writes {
            seen.log_writes = log_writes;
            self.changed.notify_one();
        }
        true
    }

    /// Writes the file, and syncs it if `sync` is set. A failure is logged.
    pub(super) fn save(&self, sync: bool) {
        let Some(file) = &self.file else { return };
        let file = file.lock().expect("peer states file lock poisoned");
        let bytes: Vec<u8> =
            self.lock().iter().flat_map(|(node, run)| encode_slot(&self.cluster_id, *node, run)).collect();
        let written = file.write_all_at(&bytes, 0);
        // Only syncing calls report a failure, which limits the rate of the warning.
        if sync && let Err(failure) = written.and_then(|()| file.sync_data()) {
            warn!(%failure, file = FILE, "failed to save the states of the peers");
        }
    }

    /// Saves every change, for as long as the runtime runs.
    pub(super) async fn save_changes(self: Arc<Self>) {
        let mut sync_at = Instant::now();
        let mut is_synced = true;
        loop {
            tokio::select! {
                () = self.changed.notified() => {}
                () = sleep_until(sync_at), if !is_synced => {}
            }
            is_synced = Instant::now() >= sync_at;
            let witnessed = self.clone();
            if blocking(move || witnessed.save(is_synced)).await.is_err() {
                return;
            }
            if is_synced {
                sync_at = Instant::now() + SYNC_INTERVAL;
            }
            sleep(WRITE_INTERVAL).await;
        }
    }
}
