//! Frozen states that other nodes pull, and what the Raft thread asks of whoever moves states between nodes.
//!
//! The apply thread freezes a state between two commands: a snapshot of the engine and the open segment files. It stays
//! until its offer is released, or nobody pulls what was lent. The disk space that it holds on to is bounded by how many may be frozen at once.

use std::{
    collections::{BTreeSet, HashMap},
    sync::{
        Arc, Mutex, MutexGuard,
        atomic::{AtomicU64, Ordering},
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

use crate::background::scheduler::{Change, ChangeTracker};

/// States that are frozen at once; a follower that needs a further one waits.
const FROZEN_MAX: usize = 4;

/// What the state machines of a node share.
pub struct Store {
    /// The engine.
    pub engine: Arc<dyn Engine>,
    /// Segment files.
    pub files: Arc<SegmentFiles>,
    /// The shards that are open on the node.
    pub open: Mutex<HashMap<ShardId, OpenShard>>,
    /// Which of them changed.
    pub changes: Arc<ChangeTracker>,
    /// Log entries that were applied since the node started.
    pub entries: AtomicU64,
    /// Told when some were.
    pub applies: Notify,
    /// States that followers pull.
    pub frozen: SnapshotRegistry,
    /// Who moves states between nodes.
    pub moves: mpsc::UnboundedSender<StateEvent>,
    /// The open shards of each group beside its first, where there are any.
    pub colocated_shards: Mutex<HashMap<GroupId, BTreeSet<ShardId>>>,
}

impl Store {
    fn lock_colocated(&self) -> MutexGuard<'_, HashMap<GroupId, BTreeSet<ShardId>>> {
        self.colocated_shards.lock().expect("co-located shards lock poisoned")
    }

    /// The group that an open shard is in; one that is not open here counts as alone.
    pub fn group_of(&self, shard: GroupId) -> GroupId {
        self.lock_open().get(&ShardId(shard.0)).map_or(shard, |open| open.group)
    }

    /// The open shards of a group beside its first.
    pub fn colocated_of(&self, group: GroupId) -> BTreeSet<ShardId> {
        self.lock_colocated().get(&group).cloned().unwrap_or_default()
    }

    /// The shards that are open on the node.
    pub fn lock_open(&self) -> MutexGuard<'_, HashMap<ShardId, OpenShard>> {
        self.open.lock().expect("open shards lock poisoned")
    }

    /// A shard is open, or somewhere else than before. One that has joined another group is not in its own any more, whoever opens that.
    pub fn opened(&self, shard: ShardId, open: OpenShard) {
        let own = GroupId(shard.0);
        if open.group != own {
            self.lock_colocated().entry(open.group).or_default().insert(shard);
        }
        // In one hand: another thread may have it join a group at this moment.
        let mut all = self.lock_open();
        if open.group == own && all.get(&shard).is_some_and(|known| known.group != own) {
            return;
        }
        all.insert(shard, open);
        drop(all);
        self.changes.notify_change(shard, Change::Minor);
    }

    /// A group's shards are not open any more; returns where the first one was.
    pub fn closed(&self, group: GroupId) -> Option<OpenShard> {
        let colocated_shards = self.lock_colocated().remove(&group).unwrap_or_default();
        let mut open = self.lock_open();
        for shard in colocated_shards {
            self.changes.forget(shard);
            open.remove(&shard);
        }
        self.changes.forget(ShardId(group.0));
        open.remove(&ShardId(group.0))
    }
}

/// A shard that is open on a node, for those who read it.
#[derive(Clone, Debug)]
pub struct OpenShard {
    /// Where it is.
    pub keyspace: Keyspace,
    /// Whose players it has.
    pub range: Arc<SharedRange>,
    /// What is written to it.
    pub recent: Arc<WriteStats>,
    /// The group that it is in.
    pub group: GroupId,
    /// Where the group's first shard is, which knows how far the log is applied.
    pub first: Keyspace,
    /// How far that is, at least.
    applied: Arc<AtomicU64>,
}

impl OpenShard {
    /// Tells where a shard is.
    pub fn of(shard: &Shard) -> Self {
        let (keyspace, group) = (shard.keyspace(), GroupId(shard.state().shard));
        Self {
            keyspace,
            range: shard.shared_range(),
            recent: shard.recent().clone(),
            group,
            first: keyspace,
            applied: shard.published(),
        }
    }

    /// The same of a shard in the group of another one.
    pub fn in_group_of(self, first: &Self) -> Self {
        Self { group: first.group, first: first.keyspace, applied: first.applied.clone(), ..self }
    }

    /// Whether it is known without asking the thread that applies that it is in a group, and has so much of its log.
    pub fn has_applied(&self, group: GroupId, index: u64) -> bool {
        self.group == group && self.applied.load(Ordering::Acquire) >= index
    }
}

/// What is to be done with a state that moves between nodes.
#[derive(Debug)]
pub enum StateEvent {
    /// Pull it from another node.
    Fetch(GroupId, SnapshotFetch),
    /// What is in the keyspace is not used any more: running reads end, then it goes.
    Left(Keyspace),
    /// What is in the keyspace was never used.
    Discard(Keyspace),
    /// A shard is in the group of another one: its own is let go of.
    Joined(ShardId),
    /// It was split off from a group's, and is opened once it is durable.
    SplitOff(GroupId, Child),
    /// The engine itself is damaged.
    Corrupt(String),
}

/// One that was lent, and not offered, is given up when nobody has pulled from it for so long.
const SERVED_IDLE_MAX: Duration = Duration::from_secs(60);

/// Frozen states, by their names.
#[derive(Default)]
pub struct SnapshotRegistry(Mutex<HashMap<Bytes, ExportedSnapshot>>);

struct ExportedSnapshot {
    group: GroupId,
    export: Arc<Export>,
    /// When somebody last pulled from it; `None`: it stays as long as its offer.
    served: Option<Instant>,
}

impl SnapshotRegistry {
    fn lock(&self) -> MutexGuard<'_, HashMap<Bytes, ExportedSnapshot>> {
        self.0.lock().expect("snapshot registry lock poisoned")
    }

    /// Whether one more may be frozen.
    pub fn has_capacity(&self) -> bool {
        self.release_idle();
        self.lock().len() < FROZEN_MAX
    }

    /// Gives up what was lent and nobody pulls from: it holds on to an engine snapshot and to files.
    pub fn release_idle(&self) {
        self.lock().retain(|_, state| state.served.is_none_or(|used| used.elapsed() < SERVED_IDLE_MAX));
    }

    /// Keeps a state and returns its name, which no other has, also after a restart.
    pub(super) fn keep(&self, group: GroupId, export: Export) -> Bytes {
        self.insert(group, export, None)
    }

    /// Keeps a state that a node asked for, as long as it pulls from it, and returns its name.
    pub fn lend(&self, group: GroupId, export: Export) -> Bytes {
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

    /// A group's state by its name, while it is offered or lent.
    pub fn get(&self, group: GroupId, name: &[u8]) -> Option<Arc<Export>> {
        let mut states = self.lock();
        let state = states.get_mut(name).filter(|state| state.group == group)?;
        state.served = state.served.map(|_| Instant::now());
        Some(state.export.clone())
    }
}
