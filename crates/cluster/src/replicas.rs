//! Reconciles a node's replicas with the target placement, as functions of the meta state and the node's Raft log.
//!
//! The initial members of a shard start with an empty log, however late they start, because the group needs a quorum of
//! them. Any other node joins without a state and does not vote until the leader has sent it a snapshot. So does an
//! initial member that has deleted its replica. A node may decide whether to hold a replica only from a current meta
//! state, because after a restart its state may be arbitrarily old.
//!
//! A group holds one or more shards. A node has replicas of all of them or of none, and actions name only the group's
//! primary shard.
//!
//! Each replica of a parent shard creates the child shard when it applies the split. An initial member of the child
//! that skipped that entry through a snapshot has acknowledged nothing in the child's group. It votes for the members
//! that created the child, but does not campaign.

use std::collections::{BTreeMap, BTreeSet};

use galoo_consensus::{GroupId, log_store::GroupRecord, members::Members};
use galoo_proto::{Keyspace, NodeId, ShardId, Token, meta::ShardRecord};
use galoo_storage::{
    compaction::keyspaces_except,
    engine::{Engine, Reader, WriteBatch},
    shard::{Child, ColocatedShard, children_in, keyspace_of_child, range_in, read_colocated},
};

pub use crate::meta::members::{first, hosts, wanted};
use crate::{
    META_GROUP,
    machine::META_KEYSPACE,
    meta::{MetaState, first_range},
};

/// The action that a node must take on its replica of a shard.
#[derive(Clone, Debug, PartialEq)]
pub enum ReplicaAction {
    /// Open the existing replica, which has this record in the log.
    Open(GroupRecord),
    /// Create the replica as one of these initial members. They are listed as learners if this node needs a snapshot to
    /// get the initial state.
    Create(Members),
    /// Join the shard's existing group.
    Join,
    /// Wait. The replica will be created when this node applies the split in the parent's log, or by a restore.
    Wait,
    /// Destroy the replica, which has this record in the log.
    Destroy(GroupRecord),
    /// Report to the meta group that the replica is destroyed. Until then the node cannot host the shard again.
    ReportRemoved,
}

impl ReplicaAction {
    /// Returns whether the action opens a replica.
    pub fn opens(&self) -> bool {
        matches!(self, Self::Open(_) | Self::Create(_) | Self::Join)
    }

    /// Returns whether the node must call [`todo()`] again after this action, even if the meta state does not change.
    pub fn needs_another_pass(&self) -> bool {
        matches!(self, Self::Wait | Self::Destroy(_))
    }

    /// Returns the keyspace and the group record for an action that [opens](Self::opens) a replica. A joining replica
    /// has no record. `allocate` returns an unused keyspace id.
    pub fn into_opening(self, allocate: impl FnOnce() -> u64) -> (Keyspace, Option<GroupRecord>) {
        match self {
            Self::Open(record) => (Keyspace(record.keyspace), Some(record)),
            Self::Create(members) => {
                let keyspace = allocate();
                (Keyspace(keyspace), Some(GroupRecord { keyspace, members, ..GroupRecord::default() }))
            }
            Self::Join | Self::Wait | Self::Destroy(_) | Self::ReportRemoved => (Keyspace(allocate()), None),
        }
    }
}

/// Returns the actions that node `me` must take, given the group `records` in its log and the states in its `engine`.
///
/// `is_current` means that `state` includes everything that was committed when the node started.
///
/// # Errors
/// Fails if the engine cannot be read.
pub fn todo(
    state: &MetaState,
    me: NodeId,
    records: &BTreeMap<GroupId, GroupRecord>,
    engine: &dyn Reader,
    is_current: bool,
) -> galoo_storage::Result<Vec<(ShardId, ReplicaAction)>> {
    let here = LocalNode { state, me, records, engine };
    let mut todo = Vec::new();
    for shard in state.shards().filter(|shard| shard.group == 0 && hosts(shard).contains(&me.0)) {
        let of_shard = match records.get(&GroupId(shard.id)) {
            Some(record) if !record.destroyed => Some(ReplicaAction::Open(record.clone())),
            _ if !is_current => None,
            _ => Some(here.new_replica(shard)?),
        };
        todo.extend(of_shard.map(|todo| (ShardId(shard.id), todo)));
    }
    for (group, record) in records.iter().filter(|(group, record)| **group != GroupId(META_GROUP) && !record.destroyed)
    {
        let shard = ShardId(group.0);
        // A lagging state does not know about newer shards or placements.
        let is_left = is_current && state.shard(shard).is_some_and(|shard| !hosts(shard).contains(&me.0));
        if is_left || state.was_dropped(shard) {
            todo.push((shard, ReplicaAction::Destroy(record.clone())));
        }
    }
    let has_none = |shard: &&ShardRecord| records.get(&GroupId(shard.id)).is_none_or(|record| record.destroyed);
    let gone = state.shards().filter(|shard| is_current && shard.leaving.contains(&me.0)).filter(has_none);
    todo.extend(gone.map(|shard| (ShardId(shard.id), ReplicaAction::ReportRemoved)));
    Ok(todo)
}

struct LocalNode<'a> {
    state: &'a MetaState,
    me: NodeId,
    records: &'a BTreeMap<GroupId, GroupRecord>,
    engine: &'a dyn Reader,
}

impl LocalNode<'_> {
    /// Decides how the node obtains a replica that it lacks.
    fn new_replica(&self, shard: &ShardRecord) -> galoo_storage::Result<ReplicaAction> {
        let first = first(shard).to_vec();
        let was_here = self.records.contains_key(&GroupId(shard.id));
        Ok(match shard.parent {
            _ if was_here => ReplicaAction::Join,
            parent if parent != 0 && self.will_split(ShardId(parent), shard)? => ReplicaAction::Wait,
            _ if !first.contains(&self.me.0) => ReplicaAction::Join,
            0 if !shard.former_ids.is_empty() => ReplicaAction::Wait,
            0 => ReplicaAction::Create(Members::voting(first)),
            _ => ReplicaAction::Create(Members { learners: first, ..Members::default() }),
        })
    }

    /// Returns whether this node will apply, or has applied, the entry in the log of `parent` that splits off `child`.
    fn will_split(&self, parent: ShardId, child: &ShardRecord) -> galoo_storage::Result<bool> {
        let merge = self.state.shard(parent).and_then(|parent| parent.merge).unwrap_or_default();
        if merge.number > child.id && self.state.group_of(parent) != parent {
            // The split was in the parent's own log, before the parent merged into another group. Every replica had
            // applied it by the time of the merge.
            return Ok(false);
        }
        let first = self.state.group_of(parent);
        let Some(record) = self.records.get(&GroupId(first.0)) else {
            let Some(parent) = self.state.shard(first).filter(|parent| hosts(parent).contains(&self.me.0)) else {
                return Ok(false);
            };
            return Ok(match self.new_replica(parent)? {
                ReplicaAction::Create(members) => !members.voters.is_empty(),
                todo => todo == ReplicaAction::Wait,
            });
        };
        if record.destroyed {
            return Ok(false);
        }
        Ok(match range_in(self.engine, Keyspace(record.keyspace))? {
            Some(first) => {
                let mut range = first;
                for colocated_shard in read_colocated(self.engine, Keyspace(record.keyspace))? {
                    if colocated_shard.shard == parent {
                        // A shard that was never opened has no state yet.
                        range = range_in(self.engine, colocated_shard.keyspace)?.unwrap_or(colocated_shard.range);
                    }
                }
                // The apply thread can split the parent between these reads, so the child must be read last. In the
                // other order, neither shard would seem to own the token, and an empty replica would replace the child.
                range.contains(Token(child.start))
                    || range_in(self.engine, keyspace_of_child(ShardId(child.id)))?.is_some()
            }
            // The replica either replays the whole log, or waits for a snapshot that may be from before or after the
            // split.
            None => record.truncated_index == 0 && record.has_state(),
        })
    }
}

/// Records the co-located shards of a new group in `keyspace`, and assigns them the keyspaces that follow it. Does
/// nothing if `keyspace` already holds a state.
///
/// Only the group's initial shards are recorded. Shards that were split off have their own groups, and shards that were
/// merged in arrive through the log.
///
/// # Errors
/// Fails if the engine cannot be read or written.
pub fn record_colocated(
    state: &MetaState,
    first: ShardId,
    keyspace: Keyspace,
    engine: &dyn Engine,
) -> galoo_storage::Result<()> {
    if range_in(engine, keyspace)?.is_none() {
        let (mut batch, beside) =
            (WriteBatch::default(), state.colocated_shards(first).filter(|shard| shard.merge.is_none()));
        for (keyspace_of_it, shard) in (keyspace.0 + 1..).map(Keyspace).zip(beside) {
            let (shard, range) = (ShardId(shard.id), first_range(shard));
            ColocatedShard { shard, keyspace: keyspace_of_it, range }.put(keyspace, &mut batch);
        }
        engine.write(batch)?;
    }
    Ok(())
}

/// Returns the keyspaces that no group refers to: states that were abandoned or incomplete when the node stopped.
///
/// # Errors
/// Fails if the engine cannot be read.
pub fn orphan_keyspaces(
    records: &[(GroupId, GroupRecord)],
    engine: &dyn Engine,
) -> galoo_storage::Result<BTreeSet<Keyspace>> {
    let alive = records.iter().filter(|(_, record)| !record.destroyed);
    let mut named: BTreeSet<Keyspace> = alive.map(|(_, record)| Keyspace(record.keyspace)).collect();
    for keyspace in named.clone() {
        named.extend(read_colocated(engine, keyspace)?.iter().map(|colocated_shard| colocated_shard.keyspace));
    }
    // The meta group's initial state may have been written before its record.
    if !records.iter().any(|(group, _)| *group == GroupId(META_GROUP)) {
        named.insert(META_KEYSPACE);
    }
    let mut orphan_keyspaces = keyspaces_except(engine, &named)?;
    // The log may not have records yet for the children of recent splits.
    let is_new = |child: &Child| records.iter().all(|(group, _)| *group != GroupId(child.shard.0));
    for keyspace in named {
        if orphan_keyspaces.is_empty() {
            break;
        }
        for child in children_in(engine, keyspace)?.into_iter().filter(is_new) {
            orphan_keyspaces.remove(&child.keyspace);
        }
    }
    Ok(orphan_keyspaces)
}

/// Returns the initial group record of a split's child. Its log starts at the parent's index of the split, so every
/// replica computes the same record.
pub fn record_of(child: &Child) -> GroupRecord {
    GroupRecord {
        keyspace: child.keyspace.0,
        truncated_index: child.index,
        truncated_term: 1,
        members: Members::voting(child.nodes.clone()),
        ..GroupRecord::default()
    }
}

#[cfg(test)]
mod tests {
    use std::{
        ops::Range,
        sync::{
            Arc,
            atomic::{AtomicUsize, Ordering},
        },
    };

    use galoo_proto::{
        GameId, TokenRange,
        command::{self, Command},
        meta::{
            CreateGame, DropGame, MetaCommand, NodeRecord, PlanSplit, ReplicaGone, SetReplicas, SettleReplicas,
            SplitShard, meta_command::Body,
        },
    };
    use galoo_storage::{
        engine::{Direction, Family, Rows, memory::MemoryEngine},
        segment::SegmentFiles,
        shard::Shard,
    };
    use prost::Message;

    use super::*;
    use crate::meta::{FORMAT_VERSION, split_off};

    fn of_nodes(count: u64) -> MetaState {
        let node = |id| NodeRecord { id, grpc_addr: format!("n{id}"), ..Default::default() };
        let records = MetaState::initial_records((1..=count).map(node));
        let records = records.iter().filter_map(|(key, value)| Some((key.as_slice(), value.as_deref()?)));
        MetaState::load(records).expect("loads")
    }

    fn apply(state: &mut MetaState, body: Body) {
        let command = MetaCommand { version: FORMAT_VERSION, hlc: 0, body: Some(body) };
        assert!(!state.apply(&command.encode_to_vec()).expect("applies").1.is_empty(), "{command:?} is refused");
    }

    #[test]
    fn a_node_opens_creates_joins_and_destroys_replicas() {
        const SHARD: ShardId = ShardId(2);
        let mut state = of_nodes(4);
        apply(&mut state, Body::CreateGame(CreateGame { name: "g".to_owned(), shards: 1, replicas: 3, groups: 0 }));
        let record = |destroyed| GroupRecord { keyspace: 7, destroyed, ..GroupRecord::default() };
        let records_with = |record: GroupRecord| BTreeMap::from([(GroupId(SHARD.0), record)]);
        let none = BTreeMap::new();
        let alive = records_with(record(false));
        let tombstone = records_with(record(true));
        let only = |todo| vec![(SHARD, todo)];
        let first = Members::voting(vec![1, 2, 3]);
        let (engine, dir) = (MemoryEngine::default(), tempfile::tempdir().expect("a directory"));
        let of = |state: &MetaState, me, records, is_current| {
            todo(state, NodeId(me), records, &engine, is_current).expect("reads")
        };

        assert_eq!(of(&state, 1, &none, true), only(ReplicaAction::Create(first.clone())));
        assert_eq!(of(&state, 1, &none, false), [], "it may have been moved since");
        assert_eq!(of(&state, 1, &alive, false), only(ReplicaAction::Open(record(false))));
        assert_eq!(of(&state, 4, &none, true), []);
        assert_eq!(of(&state, 4, &alive, false), [], "it was let in since, perhaps");

        apply(&mut state, Body::SetReplicas(SetReplicas { shard: 2, nodes: vec![2, 3, 4], generation: 0 }));
        assert_eq!(of(&state, 4, &none, true), only(ReplicaAction::Join));
        assert_eq!(of(&state, 4, &tombstone, true), only(ReplicaAction::Join), "it was here before");
        assert_eq!(
            of(&state, 2, &none, true),
            only(ReplicaAction::Create(first)),
            "the others may wait for it to begin"
        );
        assert_eq!(of(&state, 2, &tombstone, true), only(ReplicaAction::Join));
        assert_eq!(
            of(&state, 1, &alive, true),
            only(ReplicaAction::Open(record(false))),
            "until the others are settled"
        );

        apply(&mut state, Body::SettleReplicas(SettleReplicas { shard: 2, generation: 1 }));
        assert_eq!(of(&state, 1, &alive, true), only(ReplicaAction::Destroy(record(false))));
        assert_eq!(of(&state, 1, &alive, false), [], "it may have come back since");
        assert_eq!(of(&state, 1, &tombstone, true), only(ReplicaAction::ReportRemoved));
        apply(&mut state, Body::ReplicaGone(ReplicaGone { shard: 2, node: 1, generation: 1 }));
        assert_eq!(of(&state, 1, &tombstone, true), []);

        let parent = Shard::open(
            Arc::new(engine.clone()),
            Arc::new(SegmentFiles::new(dir.path()).expect("a directory")),
            Keyspace(7),
            SHARD,
            GameId(1),
            TokenRange::FULL,
        );
        parent.expect("opens").apply(1, &[]).expect("applies");
        apply(&mut state, Body::PlanSplit(PlanSplit { shard: SHARD.0, start: 8 }));
        apply(&mut state, Body::SplitShard(SplitShard { shard: SHARD.0, child: 3 }));
        let child = |todo| (ShardId(3), todo);
        assert_eq!(
            of(&state, 2, &alive, true),
            [(SHARD, ReplicaAction::Open(record(false))), child(ReplicaAction::Wait)],
            "its log will say so"
        );
        let learners = Members { learners: vec![2, 3, 4], ..Members::default() };
        assert_eq!(of(&state, 2, &none, true)[1], child(ReplicaAction::Wait), "it begins with the whole log");
        assert_eq!(
            of(&state, 4, &none, true)[1],
            child(ReplicaAction::Create(learners)),
            "it may get a state from behind the split"
        );
        let left = BTreeMap::from([(GroupId(SHARD.0), record(false)), (GroupId(3), record(true))]);
        assert_eq!(of(&state, 2, &left, true)[1], child(ReplicaAction::Join), "it was here before");

        apply(&mut state, Body::DropGame(DropGame { name: "g".to_owned() }));
        assert_eq!(
            of(&state, 2, &alive, false),
            only(ReplicaAction::Destroy(record(false))),
            "what is dropped does not come back"
        );
    }

    /// An engine to which another thread writes once, after `reads_before` reads.
    struct ConcurrentWrite<'a> {
        before: &'a dyn Reader,
        after: &'a dyn Reader,
        reads_before: usize,
        reads: AtomicUsize,
    }

    impl ConcurrentWrite<'_> {
        fn next_read(&self) -> &dyn Reader {
            if self.reads.fetch_add(1, Ordering::Relaxed) < self.reads_before { self.before } else { self.after }
        }
    }

    impl Reader for ConcurrentWrite<'_> {
        fn get(&self, family: Family, key: &[u8]) -> galoo_storage::Result<Option<Vec<u8>>> {
            self.next_read().get(family, key)
        }

        fn rows(
            &self,
            family: Family,
            range: Range<&[u8]>,
            direction: Direction,
        ) -> galoo_storage::Result<Box<dyn Rows + '_>> {
            self.next_read().rows(family, range, direction)
        }
    }

    #[test]
    fn a_split_that_is_applied_between_any_two_reads_gets_no_empty_replica() {
        let (primary, child) = (ShardId(2), ShardId(4));
        let records = BTreeMap::from([(GroupId(primary.0), GroupRecord { keyspace: 7, ..GroupRecord::default() })]);
        // The parent is the group's primary shard, then its co-located shard.
        for parent in [primary, ShardId(3)] {
            let mut state = of_nodes(1);
            apply(&mut state, Body::CreateGame(CreateGame { name: "g".to_owned(), shards: 2, replicas: 1, groups: 1 }));
            let (engine, dir) = (Arc::new(MemoryEngine::default()), tempfile::tempdir().expect("a directory"));
            let files = Arc::new(SegmentFiles::new(dir.path()).expect("a directory"));
            record_colocated(&state, primary, Keyspace(7), engine.as_ref()).expect("writes");
            let mut shards = BTreeMap::new();
            for (id, keyspace) in [(primary, Keyspace(7)), (ShardId(3), Keyspace(8))] {
                let range = first_range(state.shard(id).expect("exists"));
                let mut shard =
                    Shard::open(engine.clone(), files.clone(), keyspace, id, GameId(1), range).expect("opens");
                shard.apply(1, &[]).expect("applies");
                shards.insert(id, shard);
            }
            let start = state.shard(parent).expect("exists").start + 8;
            apply(&mut state, Body::PlanSplit(PlanSplit { shard: parent.0, start }));
            apply(&mut state, Body::SplitShard(SplitShard { shard: parent.0, child: child.0 }));

            let before = engine.snapshot();
            let body = Some(command::command::Body::Split(split_off(state.shard(child).expect("exists"))));
            let split = Command { version: galoo_storage::shard::FORMAT_VERSION, body, ..Default::default() };
            let shard = shards.get_mut(&parent).expect("is open");
            shard.apply(2, &[&split.encode_to_vec()]).expect("applies");
            assert_eq!(shard.take_children().len(), 1);

            for reads_before in 0.. {
                let reader =
                    ConcurrentWrite { before: before.as_ref(), after: engine.as_ref(), reads_before, reads: 0.into() };
                let actions = todo(&state, NodeId(1), &records, &reader, true).expect("reads");
                assert_eq!(actions[1], (child, ReplicaAction::Wait), "{parent} split after {reads_before} reads");
                if reader.reads.into_inner() <= reads_before {
                    break;
                }
            }
        }
    }

    #[test]
    fn only_a_new_replica_gets_a_new_keyspace() {
        let (stored, members) = (GroupRecord { keyspace: 7, ..GroupRecord::default() }, Members::voting(vec![1]));
        let created = GroupRecord { keyspace: 9, members: members.clone(), ..GroupRecord::default() };
        assert_eq!(ReplicaAction::Open(stored.clone()).into_opening(|| 9), (Keyspace(7), Some(stored)));
        assert_eq!(ReplicaAction::Create(members).into_opening(|| 9), (Keyspace(9), Some(created)));
        assert_eq!(ReplicaAction::Join.into_opening(|| 9), (Keyspace(9), None));
    }
}
