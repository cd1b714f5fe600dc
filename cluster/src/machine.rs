//! The state machines that a node replicates: its shards and the meta group, behind one type.
//!
//! Here states meet the engine that keeps them: what is applied becomes rows of a batch, which the caller writes.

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

/// The meta group's first keyspace; shards' start behind it. A snapshot moves the group to another one.
pub const META_KEYSPACE: Keyspace = Keyspace(0);

/// A replicated state machine.
pub enum Machine {
    /// A shard's.
    Shard(Box<Shard>),
    /// The meta group's.
    Meta(Box<MetaMachine>),
}

/// What applying a command answers.
#[derive(Clone, Debug)]
pub enum ApplyOutcome {
    /// Of a shard.
    Shard(Outcome),
    /// Of the meta group.
    Meta(MetaOutcome),
}

/// What stops a machine.
#[derive(Debug, thiserror::Error)]
pub enum MachineError {
    /// The store failed, or a command does not decode.
    #[error(transparent)]
    Storage(#[from] galoo_storage::Error),
    /// A meta command or record does not decode.
    #[error(transparent)]
    Meta(#[from] MetaDecodeError),
    /// A log entry does not decode.
    #[error("the log entry is corrupt or has a newer format version")]
    Entry,
    /// The log could not be asked where a shard is that joins the group.
    #[error(transparent)]
    Log(#[from] galoo_consensus::Error),
}

impl MachineError {
    /// Whether what the engine stores is damaged.
    pub fn is_corruption(&self) -> bool {
        matches!(self, Self::Storage(galoo_storage::Error::CorruptEngine(_)))
    }
}

impl StateMachine for Machine {
    type Answer = ApplyOutcome;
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
            Self::Meta(meta) => meta.stage(entries, batch)?.into_iter().map(ApplyOutcome::Meta).collect(),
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
    /// The keyspace that holds its state.
    pub fn keyspace(&self) -> Keyspace {
        match self {
            Self::Shard(shard) => shard.keyspace(),
            Self::Meta(meta) => meta.keyspace,
        }
    }

    /// Whether it is a shard that stands still: nothing more is applied of its group's log, and whoever reads it looks for it elsewhere.
    pub fn is_frozen(&self) -> bool {
        matches!(self, Self::Shard(shard) if shard.is_frozen())
    }

    /// Whether it is a shard in the group of another one.
    pub fn is_colocated(&self) -> bool {
        matches!(self, Self::Shard(shard) if shard.is_colocated())
    }

    /// Freezes the state as it is between two commands.
    pub fn freeze(&self, engine: &dyn Engine, files: &SegmentFiles) -> Result<Export, MachineError> {
        Ok(match self {
            Self::Shard(shard) => Export::of_shards(engine.snapshot_pinned(), shard.keyspace(), files)?,
            Self::Meta(meta) => Export::of_rows(engine.snapshot_pinned(), meta.keyspace),
        })
    }

    /// The same machine on the state in another keyspace.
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

/// Machines by number: each shard has its own, whatever group it is in.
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
    let (outcomes, shards) = Group::new(ShardId(group.0), OpenShards(machines)).stage(unpacked(entries), batch)?;
    let answers = outcomes.into_iter().map(ApplyOutcome::Shard).collect();
    Ok((answers, shards.into_iter().map(|shard| GroupId(shard.0)).collect()))
}

/// The meta group's state with the engine that keeps its records.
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
    /// Writes the first records of a cluster that is being formed, durably, in place of those of an earlier attempt.
    pub fn form(engine: &dyn Engine, records: Vec<RecordChange>) -> Result<(), MachineError> {
        let mut batch = WriteBatch::default();
        batch.delete_range(Family::Meta, key(META_KEYSPACE, RECORD, &[])..key(META_KEYSPACE, RECORD + 1, &[]));
        put_records(&mut batch, META_KEYSPACE, records);
        engine.write(batch)?;
        Ok(engine.flush()?)
    }

    /// Opens the state and returns where its changes can be watched.
    pub fn open(
        engine: Arc<dyn Engine>,
        keyspace: Keyspace,
    ) -> Result<(Self, watch::Receiver<Arc<MetaState>>), MachineError> {
        let (state, applied) = Self::load(engine.as_ref(), keyspace)?;
        let (changed, watched) = watch::channel(Arc::new(state.clone()));
        Ok((Self { engine, keyspace, applied, state, changed }, watched))
    }

    fn load(engine: &dyn Engine, keyspace: Keyspace) -> Result<(MetaState, u64), MachineError> {
        let mut records = Vec::new();
        let (start, end) = (key(keyspace, RECORD, &[]), key(keyspace, RECORD + 1, &[]));
        let mut rows = engine.rows(Family::Meta, &start..&end, Direction::Forward)?;
        while let Some((key, value)) = rows.next()? {
            records.push((key[start.len()..].to_vec(), value.to_vec()));
        }
        drop(rows);
        let state = MetaState::load(records.iter().map(|(key, value)| (key.as_slice(), value.as_slice())))?;
        Ok((state, index(engine.get(Family::Meta, &key(keyspace, APPLIED, &[]))?)))
    }

    /// The same machine, with those who watch it, on the state in another keyspace.
    fn moved(&self, keyspace: Keyspace) -> Result<Self, MachineError> {
        let (state, applied) = Self::load(self.engine.as_ref(), keyspace)?;
        self.changed.send_replace(Arc::new(state.clone()));
        Ok(Self { engine: self.engine.clone(), keyspace, applied, state, changed: self.changed.clone() })
    }

    fn stage(&mut self, entries: &[Entry<'_>], batch: &mut WriteBatch) -> Result<Vec<MetaOutcome>, MachineError> {
        let mut outcomes = Vec::new();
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
        changed.put(Family::Meta, key(self.keyspace, APPLIED, &[]), self.applied.to_be_bytes().to_vec());
        batch.append(changed);
        Ok(outcomes)
    }

    fn publish(&self) {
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

    /// The machines of a group of two shards, as a node opens them.
    fn open(engine: &Arc<dyn Engine>, files: &Arc<SegmentFiles>) -> BTreeMap<GroupId, Machine> {
        let (keyspace, shard) = (Keyspace(100), ShardId(FIRST.0));
        let first = Shard::open(engine.clone(), files.clone(), keyspace, shard, GameId(1), TokenRange::FULL);
        let first = first.expect("opens");
        let colocated_shards = first.open_colocated(|_| false).expect("opens");
        let machine = |shard: Shard| (GroupId(shard.state().shard), Machine::Shard(Box::new(shard)));
        colocated_shards.into_iter().chain([first]).map(machine).collect()
    }

    /// A command whose answer tells what the shard has applied so far: the highest of these times.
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

    fn dropped(answers: &[ApplyOutcome]) -> Vec<Option<i64>> {
        let time = |answer: &ApplyOutcome| match answer {
            ApplyOutcome::Shard(Outcome { result: Some(outcome::Result::EventsDropped(dropped)) }) => {
                Some(dropped.from_ms)
            }
            ApplyOutcome::Shard(Outcome { result: Some(outcome::Result::Rejected(why)) }) => {
                assert_eq!(why.reason(), Reason::Reroute);
                None
            }
            other => panic!("{other:?}"),
        };
        answers.iter().map(time).collect()
    }

    /// Each command reaches its shard, in order, and a shard that was written further than its group goes on from there.
    #[test]
    fn commands_of_a_group_reach_their_shards() {
        let (engine, dir) = (MemoryEngine::default(), tempfile::tempdir().expect("folder"));
        let files = Arc::new(SegmentFiles::new(dir.path()).expect("folder"));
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
        let answers = stage(&mut machines, 1, &all, &mut batch);
        assert_eq!(dropped(&answers), [Some(7), Some(5), None, Some(7), Some(6)]);
        // The next entry has nothing for the fellow.
        assert_eq!(dropped(&stage(&mut machines, 2, &[drop_before(8, FIRST)], &mut batch)), [Some(8)]);
        engine.write(batch).expect("writes");
        let applied =
            |machines: &BTreeMap<GroupId, Machine>| [FIRST, COLOCATED].map(|shard| machines[&shard].applied());
        assert_eq!(applied(&machines), [2, 1]);

        // What the fellow has of the third entry is written, the rest is lost.
        let third = [drop_before(20, COLOCATED), drop_before(10, FIRST)];
        let mut lost = WriteBatch::default();
        stage(&mut machines, 3, &third, &mut lost);
        let mut machines = open(&engine, &files);
        let (mut written, entry) = (WriteBatch::default(), Entry { index: 3, commands: vec![&third[0]] });
        machines.get_mut(&COLOCATED).expect("open").stage(&[entry], &mut written).expect("stages");
        engine.write(written).expect("writes");
        let mut machines = open(&engine, &files);
        assert_eq!(applied(&machines), [2, 3]);
        let mut batch = WriteBatch::default();
        let answers = stage(&mut machines, 3, &third, &mut batch);
        assert!(matches!(&answers[0], ApplyOutcome::Shard(Outcome { result: None })), "nobody waits for it any more");
        assert_eq!(dropped(&answers[1..]), [Some(10)]);
        assert_eq!(dropped(&stage(&mut machines, 4, &[drop_before(1, COLOCATED)], &mut batch)), [Some(20)]);
    }
}
