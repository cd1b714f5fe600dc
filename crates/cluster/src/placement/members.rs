//! Membership changes: each group's leader moves its members towards the target in the meta state, then reports
//! completion.
//!
//! A leader acts only on a meta state that it read after it was elected, which includes every change that its
//! predecessor acted on. It reports completion only after a quorum of the target members knows the new membership and a
//! quorum has confirmed its leadership. Otherwise a deposed leader could make a node delete a voting replica.

use galoo_consensus::{GroupId, members::Members};
use galoo_proto::{
    ShardId,
    meta::{SettleReplicas, ShardRecord},
};

use crate::meta::MetaState;

/// A group's membership, as its leader knows it.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Membership {
    /// The current members.
    pub members: Members,
    /// Whether a quorum knows that `members` is committed.
    pub is_converged: bool,
}

/// The next step of a group's leader.
#[derive(Clone, Debug, PartialEq)]
pub struct MemberStep<'a> {
    /// The argument for [`set_target_members`](galoo_consensus::raft_loop::RaftLoop::set_target_members).
    pub target: Members,
    /// The shard's record, if its group has reached the target. The leader then confirms its leadership with a read
    /// index request, reads the membership again and calls [`completion`].
    pub reached: Option<&'a ShardRecord>,
}

/// Returns whether a shard's replicas are moving.
pub fn is_moving(shard: &ShardRecord) -> bool {
    !shard.wanted.is_empty()
}

/// Returns the groups whose replicas are moving. The meta group is not listed, because it always has a target.
pub fn moving_groups(state: &MetaState) -> impl Iterator<Item = GroupId> {
    state.shards().filter(|shard| shard.group == 0 && is_moving(shard)).map(|shard| GroupId(shard.id))
}

/// Returns the next step of the leader of a shard's `group`, or `None` if the group has no target. The meta group's
/// target is [`Candidates::meta_members`](super::spread::Candidates::meta_members).
///
/// `state` must include everything that the meta group had committed when the leader's term began.
pub fn step<'a>(state: &'a MetaState, group: GroupId, current: &Membership) -> Option<MemberStep<'a>> {
    let shard = state.shard(ShardId(group.0)).filter(|shard| is_moving(shard))?;
    let reached = completion(shard, current).map(|_| shard);
    Some(MemberStep { target: Members::voting(shard.wanted.clone()), reached })
}

/// Returns the meta command that completes the move of `shard`, if its group has converged on the target.
///
/// The caller must read `current` after a quorum has confirmed its leadership.
pub fn completion(shard: &ShardRecord, current: &Membership) -> Option<SettleReplicas> {
    let is_complete = current.is_converged && current.members == Members::voting(shard.wanted.clone());
    is_complete.then_some(SettleReplicas { shard: shard.id, generation: shard.generation })
}
