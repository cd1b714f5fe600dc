//! The state machines that a node replicates, shards and the meta group, behind one type.
//!
//! Applying an entry adds rows to a write batch, which the caller writes to the engine.

use std::{collections::BTreeMap, fmt, sync::Arc};

use galoo_consensus::{Entry, GroupId, StateMachine};
use galoo_proto::{Keyspace, ShardId, command::Outcome, meta::MetaOutcome};
use galoo_storage::{
    engine::{Direction, Engine, Family, WriteBatch},
    segment::SegmentFiles,
    shard::{Group, Shard, Shards},
    snapshot::Export,
};
use tokio::sync::watch;

use crate::meta::{MetaDecodeError, MetaState, RecordChange};

/// The meta group's initial keyspace. Shard keyspaces come after it. Installing a snapshot moves the group to another
/// keyspace.
pub const META_KEYSPACE: Keyspace = Keyspace(0);

/// The key and value of a record of the meta group.
pub type StoredRecord = (Vec<u8>, Vec<u8>);

/// A replicated state machine.
pub enum Machine {
    /// The state machine of a shard.
    Shard(Box<Shard>),
    /// The state machine of the meta group.
    Meta(Box<MetaMachine>),
}

/// The result of applying a command.
#[derive(Clone, Debug)]
pub enum ApplyOutcome {
    /// The result of a shard command.
    Shard(Outcome),
    /// The result of a meta command.
    Meta(Box<MetaOutcome>),
}

/// A fatal error that stops a state machine.
#[derive(Debug, thiserror::Error)]
pub enum MachineError {
    /// Storage failed, or a shard command cannot be decoded.
    #[error(transparent)]
    Storage(#[from] galoo_storage::Error),
    /// A meta command or record cannot be decoded.
    #[error(transparent)]
    Meta(#[from] MetaDecodeError),
    /// A log entry cannot be decoded.
    #[error("the log entry is corrupt or has a newer format version")]
    Entry,
    /// The Raft log failed while looking up the keyspace of a shard that merges into the group.
    #[error(transparent)]
    Log(#[from] galoo_consensus::Error),
    /// The state machine panicked. The panic's message can quote user data, so only the node's log has it.
    #[error("the state machine panicked; the node's log has the message")]
    Panicked,
}

impl MachineError {
    /// Returns whether the error indicates corruption in the storage engine.
    pub fn is_corruption(&self) -> bool {
        matches!(self, Self::Storage(galoo_storage::Error::CorruptEngine(_)))
    }
}

impl StateMachine for Machine {
    type Output = ApplyOutcome;
    type Batch = WriteBatch;
    type Error = MachineError;

    fn applied(&self) -> u64 {
        match self {
            Self::Shard(shard) => shard.applied(),
            Self::Meta(meta) => meta.applied,
        }
    }

    fn stage(&mut self, entries: &[Entry<'_>], batch: &mut WriteBatch) -> Result<Vec<ApplyOutcome>, MachineError> {
        Ok(match self {
            Self::Shard(shard) => shard.stage(unpacked(entries), batch)?.into_iter().map(ApplyOutcome::Shard).collect(),
            Self::Meta(meta) => meta.stage(entries, batch)?.into_iter().map(Box::new).map(ApplyOutcome::Meta).collect(),
        })
    }

    fn publish(&mut self) {
        match self {
            Self::Shard(shard) => shard.publish(),
            Self::Meta(meta) => meta.publish(),
        }
    }

    fn persisted(&self) -> Result<u64, MachineError> {
        match self {
            Self::Shard(shard) => Ok(shard.persisted()?),
            Self::Meta(meta) => meta.persisted(),
        }
    }
}

impl Machine {
    /// Returns the keyspace that holds the machine's state.
    pub fn keyspace(&self) -> Keyspace {
        match self {
            Self::Shard(shard) => shard.keyspace(),
            Self::Meta(meta) => meta.keyspace,
        }
    }

    /// Returns whether this is a shard that is frozen for a merge. Such a shard applies no more entries from its
    /// group's log, and its reads are rerouted.
    pub fn is_frozen(&self) -> bool {
        matches!(self, Self::Shard(shard) if shard.is_frozen())
    }

    /// Returns whether a read that must see `index` can stop waiting. A frozen shard applies nothing more, so its reads
    /// proceed and are rerouted.
    pub fn has_reached(&self, index: u64) -> bool {
        self.applied() >= index || self.is_frozen()
    }

    /// Returns whether this is a co-located shard: one that belongs to another shard's group.
    pub fn is_colocated(&self) -> bool {
        matches!(self, Self::Shard(shard) if shard.is_colocated())
    }

    /// Exports a snapshot of the state, taken between two commands.
    pub fn export_snapshot(&self, engine: &dyn Engine, files: &SegmentFiles) -> Result<Export, MachineError> {
        Ok(match self {
            Self::Shard(shard) => Export::of_shards(engine.snapshot_pinned(), shard.keyspace(), files)?,
            Self::Meta(meta) => Export::of_rows(engine.snapshot_pinned(), meta.keyspace),
        })
    }

    /// Reopens this machine on the state in another keyspace.
    pub fn moved(&mut self, keyspace: Keyspace) -> Result<Self, MachineError> {
        Ok(match self {
            Self::Shard(shard) => Self::Shard(Box::new(shard.moved(keyspace)?)),
            Self::Meta(meta) => Self::Meta(Box::new(meta.moved(keyspace)?)),
        })
    }
}

fn unpacked<'e>(entries: &'e [Entry<'e>]) -> impl Iterator<Item = (u64, &'e [&'e [u8]])> {
    entries.iter().map(|entry| (entry.index, entry.commands.as_slice()))
}

/// The open state machines by id. Each shard has its own, even if it shares a group.
pub type Machines = BTreeMap<GroupId, Machine>;

struct OpenShards<'a>(&'a mut Machines);

impl Shards for OpenShards<'_> {
    fn shard(&mut self, id: ShardId) -> Option<&mut Shard> {
        match self.0.get_mut(&GroupId(id.0))? {
            Machine::Shard(shard) => Some(&mut **shard),
            Machine::Meta(_) => None,
        }
    }
}

/// [Stages](Group::stage) committed entries of an open group. Returns the result of each command, in order, and the
/// state machines that were involved, with the group's own last.
pub fn stage(
    machines: &mut Machines,
    group: GroupId,
    entries: &[Entry<'_>],
    batch: &mut WriteBatch,
) -> Result<(Vec<ApplyOutcome>, Vec<GroupId>), MachineError> {
    if let Some(meta @ Machine::Meta(_)) = machines.get_mut(&group) {
        return Ok((meta.stage(entries, batch)?, vec![group]));
    }

    // A shard group may hold several shards, so `Group` dispatches each command to the shard that it addresses.
    let (outcomes, shards) = Group::new(ShardId(group.0), OpenShards(machines)).stage(unpacked(entries), batch)?;
    let outcomes = outcomes.into_iter().map(ApplyOutcome::Shard).collect();
    Ok((outcomes, shards.into_iter().map(|shard| GroupId(shard.0)).collect()))
}

/// The meta group's state machine: a [`MetaState`] and the engine that stores its records.
///
/// ```text
/// meta family   keyspace u64 | 0x01             -> applied index u64 (big-endian)
///               keyspace u64 | 0x02 record key  -> record
/// ```
pub struct MetaMachine {
    engine: Arc<dyn Engine>,
    keyspace: Keyspace,
    applied: u64,
    state: MetaState,
    changed: watch::Sender<Arc<MetaState>>,
}

const APPLIED: u8 = 1;
const RECORD: u8 = 2;

fn key(keyspace: Keyspace, tag: u8, rest: &[u8]) -> Vec<u8> {
    [&keyspace.0.to_be_bytes(), &[tag][..], rest].concat()
}

fn index(bytes: Option<Vec<u8>>) -> u64 {
    bytes.and_then(|bytes| bytes.try_into().ok()).map_or(0, u64::from_be_bytes)
}

impl fmt::Debug for MetaMachine {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("MetaMachine").field("applied", &self.applied).finish_non_exhaustive()
    }
}

impl MetaMachine {
    /// Durably writes the initial records of a cluster at bootstrap, replacing those of an earlier attempt.
    pub fn bootstrap(engine: &dyn Engine, records: Vec<RecordChange>) -> Result<(), MachineError> {
        let mut batch = WriteBatch::default();
        // An interrupted bootstrap may have left records, possibly of other nodes.
        batch.delete_range(Family::Meta, key(META_KEYSPACE, RECORD, &[])..key(META_KEYSPACE, RECORD + 1, &[]));
        put_records(&mut batch, META_KEYSPACE, records);

        engine.write(batch)?;
        Ok(engine.flush()?)
    }

    /// Loads the state from `keyspace`. Returns the machine and a channel that receives each published state.
    pub fn open(
        engine: Arc<dyn Engine>,
        keyspace: Keyspace,
    ) -> Result<(Self, watch::Receiver<Arc<MetaState>>), MachineError> {
        let (state, applied) = Self::load(engine.as_ref(), keyspace)?;
        let (changed, watched) = watch::channel(Arc::new(state.clone()));
        Ok((Self { engine, keyspace, applied, state, changed }, watched))
    }

    /// Returns whether `keyspace` belongs to the meta group, for a caller that does not have the Raft log.
    pub fn occupies(engine: &dyn Engine, keyspace: Keyspace) -> Result<bool, MachineError> {
        // A shard has its state under this key, which is longer and never starts with a zero byte.
        let applied = engine.get(Family::Meta, &key(keyspace, APPLIED, &[]))?;
        Ok(keyspace == META_KEYSPACE || matches!(applied.as_deref(), Some([0, _, _, _, _, _, _, _])))
    }

    /// Reads the keys and values of the records in `keyspace`.
    pub fn stored_records(engine: &dyn Engine, keyspace: Keyspace) -> Result<Vec<StoredRecord>, MachineError> {
        let mut records = Vec::new();
        let start = key(keyspace, RECORD, &[]);
        let end = key(keyspace, RECORD + 1, &[]);
        let mut rows = engine.rows(Family::Meta, &start..&end, Direction::Forward)?;
        while let Some((key, value)) = rows.next()? {
            records.push((key[start.len()..].to_vec(), value.to_vec()));
        }
        Ok(records)
    }

    fn load(engine: &dyn Engine, keyspace: Keyspace) -> Result<(MetaState, u64), MachineError> {
        let records = Self::stored_records(engine, keyspace)?;
        let state = MetaState::load(records.iter().map(|(key, value)| (key.as_slice(), value.as_slice())))?;
        Ok((state, index(engine.get(Family::Meta, &key(keyspace, APPLIED, &[]))?)))
    }

    /// Reopens this machine on the state in another keyspace, keeping its watchers.
    fn moved(&self, keyspace: Keyspace) -> Result<Self, MachineError> {
        let (state, applied) = Self::load(self.engine.as_ref(), keyspace)?;
        self.changed.send_replace(Arc::new(state.clone()));
        Ok(Self { engine: self.engine.clone(), keyspace, applied, state, changed: self.changed.clone() })
    }

    fn stage(&mut self, entries: &[Entry<'_>], batch: &mut WriteBatch) -> Result<Vec<MetaOutcome>, MachineError> {
        let mut outcomes = Vec::new();
        // Collect the changes separately, because an error must leave the caller's batch unchanged.
        let mut changed = WriteBatch::default();
        for entry in entries {
            assert!(
                entry.index == self.applied + 1,
                "INV-S2: entry {} applied after entry {}",
                entry.index,
                self.applied
            );
            self.applied = entry.index;

            for command in &entry.commands {
                let (outcome, changes) = self.state.apply(command)?;
                put_records(&mut changed, self.keyspace, changes);
                outcomes.push(outcome);
            }
        }

        // The applied index goes into the same batch as the records, so a crash cannot separate them.
        changed.put(Family::Meta, key(self.keyspace, APPLIED, &[]), self.applied.to_be_bytes().to_vec());
        batch.append(changed);
        Ok(outcomes)
    }

    fn publish(&self) {
        // Entries that change nothing should not wake the watchers or cost a copy of the state.
        if self.changed.borrow().version() != self.state.version() {
            self.changed.send_replace(Arc::new(self.state.clone()));
        }
    }

    fn persisted(&self) -> Result<u64, MachineError> {
        Ok(index(self.engine.get_persisted(Family::Meta, &key(self.keyspace, APPLIED, &[]))?))
    }
}

fn put_records(batch: &mut WriteBatch, keyspace: Keyspace, changes: Vec<RecordChange>) {
    for (record, value) in changes {
        match value {
            Some(value) => batch.put(Family::Meta, key(keyspace, RECORD, &record), value),
            None => batch.delete(Family::Meta, key(keyspace, RECORD, &record)),
        }
    }
}

#[cfg(test)]
mod tests {
    use galoo_proto::{
        GameId, TokenRange,
        command::{Command, DropEventsBefore, command::Body, outcome, rejection::Reason},
    };
    use galoo_storage::{
        engine::memory::MemoryEngine,
        shard::{ColocatedShard, address},
    };
    use prost::Message;

    use super::*;

    const FIRST: GroupId = GroupId(2);
    const COLOCATED: GroupId = GroupId(3);
    const UNRELATED: GroupId = GroupId(4);

    /// Opens the machines of a group of two shards, as a node would.
    fn open(engine: &Arc<dyn Engine>, files: &Arc<SegmentFiles>) -> BTreeMap<GroupId, Machine> {
        let keyspace = Keyspace(100);
        let shard = ShardId(FIRST.0);
        let first = Shard::open(engine.clone(), files.clone(), keyspace, shard, GameId(1), TokenRange::FULL);
        let first = first.expect("opens");
        let colocated_shards = first.open_colocated(|_| false).expect("opens");
        let machine = |shard: Shard| (GroupId(shard.state().shard), Machine::Shard(Box::new(shard)));
        colocated_shards.into_iter().chain([first]).map(machine).collect()
    }

    /// Encodes a command whose outcome reveals the highest `time_ms` that the shard has applied so far.
    fn drop_before(time_ms: i64, shard: GroupId) -> Vec<u8> {
        let body = Body::DropEventsBefore(DropEventsBefore { time_ms });
        let mut command = Command { version: 1, hlc: 0, body: Some(body) }.encode_to_vec();
        if shard != FIRST {
            address(&mut command, ShardId(shard.0));
        }
        command
    }

    fn stage(
        machines: &mut BTreeMap<GroupId, Machine>,
        index: u64,
        all: &[Vec<u8>],
        batch: &mut WriteBatch,
    ) -> Vec<ApplyOutcome> {
        let entry = Entry { index, commands: all.iter().map(Vec::as_slice).collect() };
        super::stage(machines, FIRST, &[entry], batch).expect("stages").0
    }

    fn dropped(outcomes: &[ApplyOutcome]) -> Vec<Option<i64>> {
        let time = |applied: &ApplyOutcome| match applied {
            ApplyOutcome::Shard(Outcome { result: Some(outcome::Result::EventsDropped(dropped)) }) => {
                Some(dropped.from_ms)
            }
            ApplyOutcome::Shard(Outcome { result: Some(outcome::Result::Rejected(why)) }) => {
                assert_eq!(why.reason(), Reason::Reroute);
                None
            }
            other => panic!("{other:?}"),
        };
        outcomes.iter().map(time).collect()
    }

    /// Each command reaches its shard in order. A shard whose stored state is ahead of its group's skips the entries
    /// that it has already applied.
    #[test]
    fn commands_of_a_group_reach_their_shards() {
        let engine = MemoryEngine::default();
        let dir = tempfile::tempdir().expect("a directory");
        let files = Arc::new(SegmentFiles::new(dir.path()).expect("a directory"));
        let engine: Arc<dyn Engine> = Arc::new(engine);
        let mut batch = WriteBatch::default();
        let colocated_shard =
            ColocatedShard { shard: ShardId(COLOCATED.0), keyspace: Keyspace(101), range: TokenRange::FULL };
        colocated_shard.put(Keyspace(100), &mut batch);
        engine.write(batch).expect("writes");
        let mut machines = open(&engine, &files);

        let mut batch = WriteBatch::default();
        let all = [(7, COLOCATED), (5, FIRST), (9, UNRELATED), (3, COLOCATED), (6, FIRST)]
            .map(|(ms, to)| drop_before(ms, to));
        let outcomes = stage(&mut machines, 1, &all, &mut batch);
        assert_eq!(dropped(&outcomes), [Some(7), Some(5), None, Some(7), Some(6)]);
        // The next entry has no command for the co-located shard.
        assert_eq!(dropped(&stage(&mut machines, 2, &[drop_before(8, FIRST)], &mut batch)), [Some(8)]);
        engine.write(batch).expect("writes");
        let applied =
            |machines: &BTreeMap<GroupId, Machine>| [FIRST, COLOCATED].map(|shard| machines[&shard].applied());
        assert_eq!(applied(&machines), [2, 1]);

        // Only the co-located shard's part of the third entry is written. The rest is lost.
        let third = [drop_before(20, COLOCATED), drop_before(10, FIRST)];
        let mut lost = WriteBatch::default();
        stage(&mut machines, 3, &third, &mut lost);
        let mut machines = open(&engine, &files);
        let mut written = WriteBatch::default();
        let entry = Entry { index: 3, commands: vec![&third[0]] };
        machines.get_mut(&COLOCATED).expect("open").stage(&[entry], &mut written).expect("stages");
        engine.write(written).expect("writes");
        let mut machines = open(&engine, &files);
        assert_eq!(applied(&machines), [2, 3]);
        let mut batch = WriteBatch::default();
        let outcomes = stage(&mut machines, 3, &third, &mut batch);
        assert!(
            matches!(&outcomes[0], ApplyOutcome::Shard(Outcome { result: None })),
            "no client waits for the outcome"
        );
        assert_eq!(dropped(&outcomes[1..]), [Some(10)]);
        assert_eq!(dropped(&stage(&mut machines, 4, &[drop_before(1, COLOCATED)], &mut batch)), [Some(20)]);
    }
}
