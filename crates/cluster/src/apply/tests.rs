//! Tests of the ways in which a group fails on one node.

use std::sync::Arc;

use galoo_consensus::log_store::memory::MemoryLog;
use galoo_proto::{
    GameId, TokenRange,
    command::{Command, DropEventsBefore, command::Body},
};
use galoo_storage::{
    engine::{Family, memory::MemoryEngine},
    key,
    segment::SegmentFiles,
    shard::{ColocatedShard, Shard},
};
use prost::Message;

use super::*;

const GROUP: GroupId = GroupId(2);
const OTHER: GroupId = GroupId(3);

struct TestNode {
    engine: Arc<dyn Engine>,
    files: Arc<SegmentFiles>,
    machines: Machines,
    colocated: BTreeMap<GroupId, GroupId>,
    state: ApplyState,
    _dir: tempfile::TempDir,
}

impl TestNode {
    fn new() -> Self {
        let dir = tempfile::tempdir().expect("a directory");
        let files = Arc::new(SegmentFiles::new(dir.path()).expect("a directory"));
        let (machines, colocated, state) = Default::default();
        Self { engine: Arc::new(MemoryEngine::default()), files, machines, colocated, state, _dir: dir }
    }

    fn applier(&mut self) -> Applier<'_> {
        Applier { machines: &mut self.machines, colocated: &mut self.colocated, state: &mut self.state }
    }

    /// Opens a group in the keyspace `100 * group`.
    fn open(&mut self, group: GroupId) {
        let engine = self.engine.clone();
        let files = self.files.clone();
        let keyspace = Keyspace(100 * group.0);
        let shard = Shard::open(engine, files, keyspace, ShardId(group.0), GameId(1), TokenRange::FULL);
        self.applier().open(group, Machine::Shard(Box::new(shard.expect("opens"))));
    }

    /// Makes the shard state in `keyspace` undecodable.
    fn corrupt(&self, keyspace: Keyspace) {
        let mut batch = WriteBatch::default();
        batch.put(Family::Meta, key::state(keyspace), vec![u8::MAX]);
        self.engine.write(batch).expect("writes");
    }

    /// Applies one command of the given format version to each group, in one round. Returns the groups that responded.
    fn apply(&mut self, index: u64, commands: &[(GroupId, u32)]) -> Vec<GroupId> {
        let engine = self.engine.clone();
        let log = MemoryLog::default();
        let mut round = ApplyRound::default();
        for (group, version) in commands.iter().copied() {
            let body = Some(Body::DropEventsBefore(DropEventsBefore { time_ms: 1 }));
            let command = Command { version, hlc: 0, body }.encode_to_vec();
            let committed = Committed { index, data: entry::pack([command.as_slice()]).into(), tickets: Vec::new() };
            let mut entries = vec![(committed, vec![Some(group)])];
            self.applier().stage(group, &mut entries, &log, &mut round).expect("the engine works");
            assert!(entries.is_empty());
        }
        let responses = self.applier().write(engine.as_ref(), round).expect("the engine works");
        responses.into_iter().map(|(group, _)| group).collect()
    }

    fn events(&mut self) -> Vec<ApplyEvent> {
        std::iter::from_fn(|| self.state.next_event()).collect()
    }

    /// Asserts that `GROUP`, and no other group, has just failed.
    fn assert_failed(&mut self) {
        let failed = |event: ApplyEvent| if let ApplyEvent::Failed { group, .. } = event { Some(group) } else { None };
        assert_eq!(self.events().into_iter().filter_map(failed).collect::<Vec<_>>(), [GROUP]);
        assert_eq!(self.state.read_state(&self.machines, GROUP, 0), ReadState::Failed);
    }
}

#[test]
fn an_entry_that_cannot_be_staged_fails_only_its_own_group() {
    let mut node = TestNode::new();
    node.open(GROUP);
    node.open(OTHER);
    assert_eq!(node.apply(1, &[(OTHER, 1), (GROUP, u32::MAX)]), [OTHER]);
    node.assert_failed();
    assert_eq!(node.apply(2, &[(GROUP, 1), (OTHER, 1)]), [OTHER]);
    assert_eq!(node.state.read_state(&node.machines, OTHER, 2), ReadState::Ready);
    assert_eq!(node.state.read_state(&node.machines, OTHER, 3), ReadState::Waiting);
    node.applier().destroy(GROUP);
    assert_eq!(node.state.read_state(&node.machines, GROUP, 0), ReadState::Gone);
}

#[test]
fn a_panic_during_apply_fails_only_its_own_group() {
    let mut node = TestNode::new();
    node.open(GROUP);
    node.open(OTHER);
    assert_eq!(node.apply(1, &[(GROUP, 1), (OTHER, 1)]), [GROUP, OTHER]);

    // An entry that arrives out of order violates an invariant of the shard.
    let engine = node.engine.clone();
    let log = MemoryLog::default();
    let mut round = ApplyRound::default();
    let body = Some(Body::DropEventsBefore(DropEventsBefore { time_ms: 2 }));
    let command = Command { version: 1, hlc: 0, body }.encode_to_vec();
    for (group, index) in [(OTHER, 2), (GROUP, 1)] {
        let committed = Committed { index, data: entry::pack([command.as_slice()]).into(), tickets: Vec::new() };
        node.applier().stage(group, &mut vec![(committed, vec![Some(group)])], &log, &mut round).expect("stages");
    }
    assert_eq!(node.applier().write(engine.as_ref(), round).expect("writes").len(), 1);
    assert!(matches!(
        node.state.events.iter().rfind(|event| matches!(event, ApplyEvent::Failed { .. })),
        Some(ApplyEvent::Failed { error: MachineError::Panicked, .. })
    ));
    node.assert_failed();
    assert_eq!(node.state.read_state(&node.machines, OTHER, 2), ReadState::Ready);
}

#[test]
fn a_colocated_shard_that_cannot_be_opened_fails_its_group() {
    let mut node = TestNode::new();
    let mut batch = WriteBatch::default();
    let shard = ColocatedShard { shard: ShardId(OTHER.0), keyspace: Keyspace(201), range: TokenRange::FULL };
    shard.put(Keyspace(200), &mut batch);
    node.engine.write(batch).expect("writes");
    node.corrupt(Keyspace(201));
    node.open(GROUP);
    node.assert_failed();
}

#[test]
fn a_snapshot_that_cannot_be_opened_fails_its_group() {
    let mut node = TestNode::new();
    node.open(GROUP);
    node.corrupt(Keyspace(500));
    node.applier().install(GROUP, Keyspace(500), 5);
    node.assert_failed();
    // Later snapshots are not opened, and do not accumulate.
    node.applier().install(GROUP, Keyspace(600), 6);
    node.applier().install(GROUP, Keyspace(700), 7);
    assert!(matches!(node.events()[..], [ApplyEvent::Left(Keyspace(600))]));
}
