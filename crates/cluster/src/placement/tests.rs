use std::time::Duration;

use galoo_consensus::{GroupId, members::Members};
use galoo_proto::{
    NodeId, ShardId, TokenRange,
    command::{Freeze, Join, Thaw},
    meta::{
        AdmitNode, CancelMerge, CancelSplit, CreateGame, DecideMerge, MetaCommand, NodeRecord, NodeState, PlanMerge,
        PlanSplit, SetNodeState, SetReplicas, SettleMerge, SettleReplicas, ShardRecord, SplitShard, meta_command::Body,
    },
};
use prost::Message;

use super::{
    members::{self, Membership},
    merges::{CancelReason, FROZEN_TIME_MAX, MergeAction, MergeAttempt, driven_by},
    splits::{EndedSplit, READY_WAIT, SplitCoordinator},
};
use crate::meta::{FORMAT_VERSION, MetaState, range};

const START: Duration = Duration::from_secs(100);
const INSTANT: Duration = Duration::from_millis(1);

/// Returns a cluster of four nodes, with s2 on n1 n2 n3 and s3 on n2 n3 n4.
fn cluster() -> MetaState {
    let node = |id| NodeRecord { id, grpc_addr: format!("n{id}"), ..NodeRecord::default() };
    let records = MetaState::initial_records((1..=4).map(node));
    let records = records.iter().filter_map(|(key, value)| Some((key.as_slice(), value.as_deref()?)));
    let mut state = MetaState::load(records).expect("loads");
    apply(&mut state, Body::CreateGame(CreateGame { name: "g".to_owned(), shards: 2, replicas: 3, groups: 0 }));
    state
}

fn apply(state: &mut MetaState, body: Body) {
    let command = MetaCommand { version: FORMAT_VERSION, body: Some(body), ..MetaCommand::default() };
    assert!(!state.apply(&command.encode_to_vec()).expect("applies").1.is_empty(), "{command:?} is rejected");
}

fn shard(state: &MetaState, id: u64) -> &ShardRecord {
    state.shard(ShardId(id)).expect("the shard exists")
}

fn membership(voters: &[u64], is_converged: bool) -> Membership {
    Membership { members: Members::voting(voters.to_vec()), is_converged }
}

#[test]
fn a_move_completes_only_when_the_group_has_converged_on_its_target() {
    let mut state = cluster();
    assert_eq!(members::step(&state, GroupId(2), &membership(&[1, 2, 3], true)), None);
    apply(&mut state, Body::SetReplicas(SetReplicas { shard: 2, nodes: vec![4, 2, 1], generation: 0 }));
    assert_eq!(members::moving_groups(&state).collect::<Vec<_>>(), [GroupId(2)]);
    let joint = Members { outgoing: vec![1, 2, 3], ..Members::voting(vec![1, 2, 4]) };
    for (current, is_reached) in [
        (membership(&[1, 2, 3], true), false),
        (Membership { members: joint, is_converged: true }, false),
        (membership(&[1, 2, 4], false), false),
        (membership(&[1, 2, 4], true), true),
    ] {
        let step = members::step(&state, GroupId(2), &current).expect("the group has a target");
        assert_eq!((step.target, step.reached.is_some()), (Members::voting(vec![1, 2, 4]), is_reached), "{current:?}");
        let expected = is_reached.then_some(SettleReplicas { shard: 2, generation: 1 });
        assert_eq!(members::completion(shard(&state, 2), &current), expected, "{current:?}");
    }
}

#[test]
fn a_removed_node_is_distinguished_from_one_that_is_not_known_yet() {
    let mut state = cluster();
    let removed = |state: &MetaState| (1..=6).filter(|node| state.was_removed(NodeId(*node))).collect::<Vec<u64>>();
    let remove = |node| Body::SetNodeState(SetNodeState { node, state: NodeState::NodeRemoved.into() });
    apply(&mut state, Body::AdmitNode(AdmitNode { instance: 7, ..AdmitNode::default() }));
    assert!(removed(&state).is_empty());
    apply(&mut state, remove(1));
    apply(&mut state, remove(5));
    assert!(state.node(NodeId(1)).is_some() && state.node(NodeId(5)).is_none(), "only n1 still has a replica");
    assert_eq!(removed(&state), [1, 5]);
}

#[test]
fn a_split_waits_for_all_replicas_and_then_for_a_quorum() {
    let (mut state, mut splits) = (cluster(), SplitCoordinator::default());
    assert_eq!(splits.pending_copy(shard(&state, 2)), None);
    apply(&mut state, Body::PlanSplit(PlanSplit { shard: 2, start: 8 }));
    let (parent, child) = (shard(&state, 2), ShardId(4));
    assert_eq!(splits.pending_copy(parent).map(|planned| (planned.shard, planned.start)), Some((4, 8)));
    assert_eq!(
        (splits.pending_poll(parent, true), splits.decide(parent, 3, START)),
        (None, None),
        "it is still copying"
    );
    assert!(!splits.is_prepared(child));

    splits.mark_prepared(ShardId(2), START);
    assert!(splits.is_prepared(child) && splits.pending_copy(parent).is_none());
    assert_eq!([splits.pending_poll(parent, false), splits.pending_poll(parent, true)], [None, Some(child)]);
    for (prepared, waited, is_decided) in
        [(3, Duration::ZERO, true), (2, READY_WAIT - INSTANT, false), (2, READY_WAIT, true), (1, READY_WAIT, false)]
    {
        let expected = is_decided.then_some(SplitShard { shard: 2, child: 4 });
        assert_eq!(splits.decide(parent, prepared, START + waited), expected, "{prepared} after {waited:?}");
    }
}

#[test]
fn only_a_cancelled_split_discards_its_copy() {
    let (mut state, mut splits) = (cluster(), SplitCoordinator::default());
    let plan = || Body::PlanSplit(PlanSplit { shard: 2, start: 8 });
    let ended = |child, was_cancelled| [EndedSplit { parent: ShardId(2), child: ShardId(child), was_cancelled }];
    apply(&mut state, plan());
    assert!(splits.pending_copy(shard(&state, 2)).is_some());
    assert!(splits.take_ended(&state).is_empty());
    // The node sees the cancellation and the next plan at once.
    apply(&mut state, Body::CancelSplit(CancelSplit { shard: 2 }));
    apply(&mut state, plan());
    assert_eq!(splits.take_ended(&state), ended(4, true));
    assert!(splits.pending_copy(shard(&state, 2)).is_some());
    apply(&mut state, Body::SplitShard(SplitShard { shard: 2, child: 5 }));
    assert_eq!(splits.take_ended(&state), ended(5, false));
    assert!(splits.is_idle());
}

/// Returns a cluster in which merge 4, of s3 into s2, is planned and s3 has moved to the nodes of s2.
fn ready_to_merge() -> MetaState {
    let mut state = cluster();
    apply(&mut state, Body::PlanMerge(PlanMerge { shard: 3, into: 2 }));
    assert_eq!(begin(&state), None, "s3 is still moving");
    apply(&mut state, Body::SettleReplicas(SettleReplicas { shard: 3, generation: 1 }));
    state
}

fn begin(state: &MetaState) -> Option<MergeAttempt> {
    MergeAttempt::begin(state, shard(state, 3), Some(range(shard(state, 3))), |_| true)
}

/// Returns the actions of an attempt in which every action succeeds.
fn actions(state: &MetaState) -> Vec<MergeAction> {
    let next = |attempt: &MergeAttempt| match attempt.action() {
        MergeAction::PollFrozen => Some(attempt.polled(true, START)),
        _ => attempt.succeeded(START),
    };
    std::iter::successors(begin(state), next).map(|attempt| attempt.action()).collect()
}

#[test]
fn a_merge_resumes_from_each_recorded_step() {
    let (decide, finalize) = (DecideMerge { shard: 3, merge: 4 }, SettleMerge { shard: 3, merge: 4 });
    let all = [
        MergeAction::Flush,
        MergeAction::Freeze(Freeze { merge: 4 }),
        MergeAction::PollFrozen,
        MergeAction::Decide(decide),
        MergeAction::Join(Join { shard: 3, merge: 4 }),
        MergeAction::Finalize(finalize),
    ];
    let next = |state: &MetaState| (driven_by(shard(state, 3)), actions(state));
    let mut state = ready_to_merge();
    assert_eq!(next(&state), (Some(ShardId(2)), all.to_vec()));
    apply(&mut state, Body::DecideMerge(decide));
    assert_eq!(next(&state), (Some(ShardId(2)), all[4..].to_vec()));
    apply(&mut state, Body::SettleMerge(finalize));
    assert_eq!(next(&state), (None, Vec::new()));

    let mut state = ready_to_merge();
    apply(&mut state, Body::CancelMerge(CancelMerge { shard: 3 }));
    let thaw = vec![MergeAction::Thaw(Thaw { merge: 4 }), MergeAction::Finalize(finalize)];
    assert_eq!(next(&state), (Some(ShardId(3)), thaw));
}

#[test]
fn a_merge_waits_or_is_cancelled_until_every_replica_can_freeze() {
    let mut state = ready_to_merge();
    let record = shard(&state, 3);
    for stale in [None, Some(TokenRange::FULL)] {
        assert_eq!(MergeAttempt::begin(&state, record, stale, |_| true), None, "the replica has {stale:?}");
    }
    let attempt = MergeAttempt::begin(&state, record, Some(range(record)), |node| node != NodeId(3)).expect("begins");
    assert_eq!(attempt.action(), MergeAction::Cancel(CancelReason::Disconnected(NodeId(3))));

    let freezing = begin(&state).and_then(|attempt| attempt.succeeded(START));
    let polling = freezing.and_then(|attempt| attempt.succeeded(START + INSTANT)).expect("the shard is frozen");
    assert_eq!(polling.polled(false, START + FROZEN_TIME_MAX - INSTANT).action(), MergeAction::PollFrozen);
    let timed_out = polling.polled(false, START + FROZEN_TIME_MAX);
    assert_eq!(timed_out.action(), MergeAction::Cancel(CancelReason::FreezeTimedOut));

    apply(&mut state, Body::SetReplicas(SetReplicas { shard: 2, nodes: vec![1, 2, 4], generation: 0 }));
    assert_eq!(begin(&state), None, "the move of the target group may be reverted");
    apply(&mut state, Body::SettleReplicas(SettleReplicas { shard: 2, generation: 1 }));
    assert_eq!(actions(&state), [MergeAction::Cancel(CancelReason::TargetMoved)]);
}
