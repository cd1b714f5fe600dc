//! State shared by the replication threads: open shards, exported snapshots and events for the snapshot transfer task.
//!
//! An apply thread exports a snapshot between two commands. It consists of an engine snapshot and the open segment
//! files. A snapshot offered to followers lives until Raft releases the offer, and one served for a repair until it is
//! idle. The limit on concurrent snapshots bounds the disk space that they pin.

use std::{
    collections::{BTreeSet, HashMap},
    sync::{
        Arc, Mutex, MutexGuard,
        atomic::{AtomicBool, AtomicU64, Ordering},
    },
    time::{Duration, Instant},
};

use bytes::Bytes;
use galoo_consensus::{GroupId, raft_loop::SnapshotFetch};
use galoo_proto::{Keyspace, ShardId};
use galoo_storage::{
    engine::Engine,
    segment::SegmentFiles,
    shard::{Child, Shard, SharedRange, WriteStats},
    snapshot::Export,
};
use tokio::sync::{Notify, mpsc};

use super::watched::WatchedGroups;
use crate::runtime::scheduler::{Change, ChangeTracker};

/// Maximum concurrent exported snapshots. A follower that needs another one waits.
const SNAPSHOTS_MAX: usize = 4;

/// The resources that a node's state machines share.
pub struct Store {
    /// The storage engine.
    pub engine: Arc<dyn Engine>,
    /// The segment files.
    pub files: Arc<SegmentFiles>,
    /// The shards that are open on the node.
    pub open: Mutex<HashMap<ShardId, OpenShard>>,
    /// The changes to open shards, for background workers.
    pub changes: Arc<ChangeTracker>,
    /// Number of log entries applied since the node started.
    pub entries: AtomicU64,
    /// The total size of the events stored since the node started, in bytes.
    pub event_bytes: AtomicU64,
    /// Whether the engine was close enough to a write stall at its last poll that a write may block.
    pub may_stall: AtomicBool,
    /// Notified after entries are applied.
    pub applies: Notify,
    /// The groups whose entries subscribers wait for.
    pub(crate) watched: WatchedGroups,
    /// The snapshots that other nodes may fetch.
    pub snapshots: SnapshotRegistry,
    /// Events for the snapshot transfer task.
    pub moves: mpsc::UnboundedSender<StateEvent>,
    /// The open co-located shards of each group that has any.
    pub colocated_shards: Mutex<HashMap<GroupId, BTreeSet<ShardId>>>,
}

impl Store {
    /// Creates a store without open shards, which sends its events to `moves`.
    pub fn new(engine: Arc<dyn Engine>, files: Arc<SegmentFiles>, moves: mpsc::UnboundedSender<StateEvent>) -> Self {
        Self {
            engine,
            files,
            open: Mutex::default(),
            changes: Arc::default(),
            entries: AtomicU64::new(0),
            event_bytes: AtomicU64::new(0),
            may_stall: AtomicBool::new(true),
            applies: Notify::new(),
            watched: WatchedGroups::default(),
            snapshots: SnapshotRegistry::default(),
            moves,
            colocated_shards: Mutex::default(),
        }
    }

    fn lock_colocated(&self) -> MutexGuard<'_, HashMap<GroupId, BTreeSet<ShardId>>> {
        self.colocated_shards.lock().expect("co-located shards lock poisoned")
    }

    /// Returns the group of an open shard. A shard that is not open on this node is treated as its own group.
    pub fn group_of(&self, shard: GroupId) -> GroupId {
        self.lock_open().get(&ShardId(shard.0)).map_or(shard, |open| open.group)
    }

    /// Returns the open co-located shards of a group, excluding its primary shard.
    pub fn colocated_of(&self, group: GroupId) -> BTreeSet<ShardId> {
        self.lock_colocated().get(&group).cloned().unwrap_or_default()
    }

    /// Locks the map of open shards.
    pub fn lock_open(&self) -> MutexGuard<'_, HashMap<ShardId, OpenShard>> {
        self.open.lock().expect("open shards lock poisoned")
    }

    /// Registers a shard that was opened or has moved to another keyspace or group.
    ///
    /// Once a shard has joined another group, a late registration in its own group is ignored.
    pub fn opened(&self, shard: ShardId, open: OpenShard) {
        let own = GroupId(shard.0);
        if open.group != own {
            self.lock_colocated().entry(open.group).or_default().insert(shard);
        }
        // Check and insert under one lock, because another thread may be moving the shard into a group.
        let mut all = self.lock_open();
        if open.group == own && all.get(&shard).is_some_and(|existing| existing.group != own) {
            return;
        }
        all.insert(shard, open);
        drop(all);
        self.changes.notify_change(shard, Change::Minor);
    }

    /// Unregisters all shards of a group. Returns the entry of its primary shard.
    ///
    /// A shard that has joined another group stays registered when its former group is closed.
    pub fn closed(&self, group: GroupId) -> Option<OpenShard> {
        let colocated_shards = self.lock_colocated().remove(&group).unwrap_or_default();
        let mut open = self.lock_open();
        let mut close = |shard: ShardId| {
            if open.get(&shard).is_some_and(|existing| existing.group != group) {
                return None;
            }
            self.changes.forget(shard);
            open.remove(&shard)
        };
        for shard in colocated_shards {
            close(shard);
        }
        close(ShardId(group.0))
    }
}

/// The information that readers need about an open shard.
#[derive(Clone, Debug)]
pub struct OpenShard {
    /// The keyspace that holds the shard's data.
    pub keyspace: Keyspace,
    /// The shard's token range.
    pub range: Arc<SharedRange>,
    /// The shard's write statistics.
    pub recent: Arc<WriteStats>,
    /// The shard's Raft group.
    pub group: GroupId,
    /// The keyspace of the group's primary shard, which stores the applied index.
    pub first: Keyspace,
    /// A lower bound of the group's applied index.
    applied: Arc<AtomicU64>,
}

impl OpenShard {
    /// Describes a shard that is the primary shard of its own group.
    pub fn of(shard: &Shard) -> Self {
        let keyspace = shard.keyspace();
        let group = GroupId(shard.state().shard);
        Self {
            keyspace,
            range: shard.shared_range(),
            recent: shard.recent().clone(),
            group,
            first: keyspace,
            applied: shard.published(),
        }
    }

    /// Describes this shard as co-located in the group of the primary shard `first`.
    pub fn in_group_of(self, first: &Self) -> Self {
        Self { group: first.group, first: first.keyspace, applied: first.applied.clone(), ..self }
    }

    /// Returns whether the shard is known to be in `group` and to have applied `index`, without querying the apply
    /// thread.
    pub fn has_applied(&self, group: GroupId, index: u64) -> bool {
        self.group == group && self.applied.load(Ordering::Acquire) >= index
    }
}

/// A request from the replication threads for work that they must not block on.
#[derive(Debug)]
pub enum StateEvent {
    /// Fetch a snapshot from another node.
    Fetch(GroupId, SnapshotFetch),
    /// Remove a keyspace that is no longer used, after a grace period for running reads.
    Left(Keyspace),
    /// Remove a keyspace that was never used.
    Discard(Keyspace),
    /// Remove the former group of a shard that has joined another group.
    Joined(ShardId),
    /// Open a child shard of the given parent once its data is durable.
    SplitOff(GroupId, Child),
    /// Report that the engine is corrupt.
    Corrupt(String),
}

/// A snapshot served for a repair is released after this long without a fetch.
const SERVED_IDLE_MAX: Duration = Duration::from_secs(60);

/// The exported snapshots, by name.
#[derive(Default)]
pub struct SnapshotRegistry(Mutex<HashMap<Bytes, ExportedSnapshot>>);

struct ExportedSnapshot {
    group: GroupId,
    export: Arc<Export>,
    /// When a snapshot served for a repair was last fetched from. `None` for one that lives as long as its Raft offer.
    served: Option<Instant>,
}

impl SnapshotRegistry {
    fn lock(&self) -> MutexGuard<'_, HashMap<Bytes, ExportedSnapshot>> {
        self.0.lock().expect("snapshot registry lock poisoned")
    }

    /// Returns whether another snapshot may be exported.
    pub fn has_capacity(&self) -> bool {
        self.release_idle();
        self.lock().len() < SNAPSHOTS_MAX
    }

    /// Releases idle repair snapshots, each of which pins an engine snapshot and segment files.
    pub fn release_idle(&self) {
        self.lock().retain(|_, state| state.served.is_none_or(|used| used.elapsed() < SERVED_IDLE_MAX));
    }

    /// Registers a snapshot for a Raft offer. Returns its name, which is unique even across restarts.
    pub(super) fn register_offered(&self, group: GroupId, export: Export) -> Bytes {
        self.insert(group, export, None)
    }

    /// Registers a snapshot that another node requested for a repair, until it becomes idle. Returns its name.
    pub fn register_for_repair(&self, group: GroupId, export: Export) -> Bytes {
        self.insert(group, export, Some(Instant::now()))
    }

    fn insert(&self, group: GroupId, export: Export, served: Option<Instant>) -> Bytes {
        let name = Bytes::copy_from_slice(&rand::random::<u128>().to_le_bytes());
        self.lock().insert(name.clone(), ExportedSnapshot { group, export: Arc::new(export), served });
        name
    }

    pub(super) fn release(&self, name: &Bytes) {
        self.lock().remove(name);
    }

    pub(super) fn release_group(&self, group: GroupId) {
        self.lock().retain(|_, state| state.group != group);
    }

    /// Returns a group's snapshot by name, if it is still registered, and resets its idle timeout.
    pub fn get(&self, group: GroupId, name: &[u8]) -> Option<Arc<Export>> {
        let mut states = self.lock();
        let state = states.get_mut(name).filter(|state| state.group == group)?;
        state.served = state.served.map(|_| Instant::now());
        Some(state.export.clone())
    }
}

#[cfg(test)]
mod tests {
    use galoo_proto::{GameId, TokenRange};
    use galoo_storage::engine::memory::MemoryEngine;

    use super::*;

    /// A snapshot of the parent's group can report an old split again, whose child has left this node and has returned
    /// in another group. The child's own group then fails to open, and is closed.
    #[test]
    fn a_shard_stays_open_when_its_former_group_is_closed() {
        let dir = tempfile::tempdir().expect("directory");
        let files = Arc::new(SegmentFiles::new(dir.path()).expect("opens"));
        let store = Store::new(Arc::new(MemoryEngine::default()), files, mpsc::unbounded_channel().0);
        let open = |shard, keyspace| {
            let (engine, files) = (store.engine.clone(), store.files.clone());
            let shard = Shard::open(engine, files, Keyspace(keyspace), shard, GameId(1), TokenRange::FULL);
            OpenShard::of(&shard.expect("opens"))
        };
        let (primary, child) = (ShardId(18), ShardId(9));
        let first = open(primary, 64);
        store.opened(primary, first.clone());
        store.opened(child, open(child, 65).in_group_of(&first));

        store.opened(child, open(child, 128));
        assert!(store.closed(GroupId(child.0)).is_none());
        assert_eq!(store.lock_open()[&child].keyspace, Keyspace(65));

        assert_eq!(store.closed(GroupId(primary.0)).map(|open| open.keyspace), Some(Keyspace(64)));
        assert!(store.lock_open().is_empty());
    }
}
