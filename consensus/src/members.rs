//! Group membership and online membership changes.
//!
//! The caller gives the leader a target membership ([`crate::raft_loop::RaftLoop::set_target_members`]). The leader
//! moves towards it one configuration change at a time, and any later leader can safely retry each step:
//!
//! 1. A new node is added as a learner. It gets its state from a snapshot and never replays the log from before it
//!    became a member.
//! 2. Once the learner has nearly caught up, one joint configuration change (Raft, 4.3) promotes it and removes the
//!    departing voters.
//! 3. Once that change is committed, the group leaves the joint configuration.
//!
//! A leader that is to be removed transfers its leadership first.

use raft::eraftpb::{ConfChangeSingle, ConfChangeTransition, ConfChangeType, ConfChangeV2, ConfState};

/// The membership of a Raft group.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Members {
    /// The voters. Empty if this replica has no state yet and is waiting for a snapshot.
    pub voters: Vec<u64>,
    /// In a joint configuration, the previous voters, whose majority is also required. Otherwise empty.
    pub outgoing: Vec<u64>,
    /// The members that replicate the log but do not vote.
    ///
    /// If `voters` is empty, this instead lists the initial members of a group that starts from a state that this
    /// replica lacks. Such a replica may vote for the members that have the state. A joining replica, which knows no
    /// members, may not.
    pub learners: Vec<u64>,
}

impl Members {
    /// Returns a membership that consists of `voters`, given in any order.
    pub fn voting(mut voters: Vec<u64>) -> Self {
        voters.sort_unstable();
        Self { voters, ..Self::default() }
    }

    /// Returns whether `node` is a voter, an outgoing voter or a learner.
    pub fn contains(&self, node: u64) -> bool {
        [&self.voters, &self.outgoing, &self.learners].iter().any(|nodes| nodes.contains(&node))
    }

    pub(crate) fn of(state: &ConfState) -> Self {
        let sorted = |nodes: &[u64]| {
            let mut nodes = nodes.to_vec();
            nodes.sort_unstable();
            nodes
        };
        let [voters, outgoing, learners] =
            [&state.voters, &state.voters_outgoing, &state.learners].map(|nodes| sorted(nodes));
        Self { voters, outgoing, learners }
    }

    pub(crate) fn state(&self) -> ConfState {
        if self.voters.is_empty() {
            return ConfState::default();
        }
        let mut state = ConfState::from((self.voters.clone(), self.learners.clone()));
        state.set_voters_outgoing(self.outgoing.clone());
        state
    }

    /// Returns the next step of `leader` towards `wanted`. `is_near` reports whether a node has nearly caught up.
    pub(crate) fn next(&self, wanted: &Self, leader: u64, is_near: impl Fn(u64) -> bool) -> MembershipStep {
        let without = |nodes: &[u64], others: &[u64]| -> Vec<u64> {
            nodes.iter().copied().filter(|node| !others.contains(node)).collect()
        };

        // An empty change leaves the joint configuration, which must happen before any other change.
        if !self.outgoing.is_empty() {
            return MembershipStep::Change(ConfChangeV2::default());
        }

        // New nodes start as learners, so that they do not count towards the quorum while they have no state.
        if let Some(unknown) = wanted.voters.iter().chain(&wanted.learners).find(|node| !self.contains(**node)) {
            return MembershipStep::Change(change(&[(*unknown, ConfChangeType::AddLearnerNode)]));
        }

        let new = without(&wanted.voters, &self.voters);
        let leaving = without(&self.voters, &wanted.voters);
        if !new.iter().all(|node| is_near(*node)) {
            return MembershipStep::Wait;
        }

        let joins = new.iter().map(|node| (*node, ConfChangeType::AddNode));
        if leaving.contains(&leader) {
            let transferee = wanted.voters.iter().find(|node| self.voters.contains(node) && is_near(**node));
            return match transferee {
                Some(transferee) => MembershipStep::TransferLeader(*transferee),
                None if new.is_empty() => MembershipStep::Wait,
                // No current voter can take over, so promote the new voters before removing the old ones.
                None => MembershipStep::Change(change(&joins.collect::<Vec<_>>())),
            };
        }

        // Promote and remove in one change, so that the group never passes through an unintended set of voters.
        let stays = |node| match wanted.learners.contains(node) {
            true => ConfChangeType::AddLearnerNode,
            false => ConfChangeType::RemoveNode,
        };
        let gone = self.learners.iter().filter(|node| !wanted.contains(**node));
        let leaves = leaving.iter().chain(gone).map(|node| (*node, stays(node)));
        let changes: Vec<_> = joins.chain(leaves).collect();
        if changes.is_empty() { MembershipStep::Converged } else { MembershipStep::Change(change(&changes)) }
    }
}

/// A leader's next step towards the target membership.
#[derive(Clone, Debug, PartialEq)]
pub(crate) enum MembershipStep {
    /// The membership already matches the target.
    Converged,
    /// Wait for a member to catch up.
    Wait,
    /// Transfer leadership to this node.
    TransferLeader(u64),
    Change(ConfChangeV2),
}

/// Builds a configuration change. More than one change enters a joint configuration, which must be left explicitly.
fn change(changes: &[(u64, ConfChangeType)]) -> ConfChangeV2 {
    let mut change = ConfChangeV2::default();
    let singles = changes.iter().map(|(node, kind)| {
        let mut single = ConfChangeSingle { node_id: *node, ..Default::default() };
        single.set_change_type(*kind);
        single
    });
    change.set_changes(singles.collect::<Vec<_>>().into());
    if changes.len() > 1 {
        change.set_transition(ConfChangeTransition::Explicit);
    }
    change
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn each_step_moves_towards_the_target_membership() {
        use ConfChangeType::{AddLearnerNode, AddNode, RemoveNode};
        let members = |voters: &[u64], outgoing: &[u64], learners: &[u64]| Members {
            voters: voters.to_vec(),
            outgoing: outgoing.to_vec(),
            learners: learners.to_vec(),
        };
        let three = members(&[1, 2, 3], &[], &[]);
        let with_learner = members(&[1, 2, 3], &[], &[4]);
        let change = |changes: &[_]| MembershipStep::Change(change(changes));
        /// The members, the target voters, the leader, the caught-up nodes and the expected step.
        type Case<'a> = (&'a Members, &'a [u64], u64, &'a [u64], MembershipStep);
        let cases: [Case<'_>; 11] = [
            (&three, &[1, 2, 3], 1, &[], MembershipStep::Converged),
            (&three, &[1, 2, 4], 1, &[], change(&[(4, AddLearnerNode)])),
            (&with_learner, &[1, 2, 4], 1, &[2, 3], MembershipStep::Wait),
            (&with_learner, &[1, 2, 4], 1, &[2, 4], change(&[(4, AddNode), (3, RemoveNode)])),
            (&with_learner, &[1, 2, 4], 3, &[2, 4], MembershipStep::TransferLeader(2)),
            (&with_learner, &[1, 2, 3], 1, &[], change(&[(4, RemoveNode)])),
            (
                &members(&[1, 2, 4], &[1, 2, 3], &[]),
                &[1, 2, 4],
                1,
                &[],
                MembershipStep::Change(ConfChangeV2::default()),
            ),
            (&three, &[1, 2], 1, &[2], change(&[(3, RemoveNode)])),
            (&three, &[1, 2], 3, &[], MembershipStep::Wait),
            (&members(&[1], &[], &[2]), &[2], 1, &[2], change(&[(2, AddNode)])),
            (&members(&[1, 2], &[], &[]), &[2], 1, &[2], MembershipStep::TransferLeader(2)),
        ];
        for (members, wanted, leader, near, expected) in cases {
            let next = members.next(&Members::voting(wanted.to_vec()), leader, |node| near.contains(&node));
            assert_eq!(next, expected, "{members:?}, {wanted:?} wanted, {leader} leads");
        }
        let wanted = members(&[1, 2], &[], &[3, 4]);
        let next = |members: &Members| members.next(&wanted, 1, |_| false);
        assert_eq!(next(&three), change(&[(4, AddLearnerNode)]));
        assert_eq!(next(&with_learner), change(&[(3, AddLearnerNode)]), "it votes no more, and follows still");
        assert_eq!(next(&wanted), MembershipStep::Converged);
    }
}
