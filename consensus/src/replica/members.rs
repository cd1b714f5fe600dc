//! The replica's side of membership changes: the leader proposes them, and every replica applies them once committed.

use protobuf::Message as _;
use raft::{
    StateRole,
    eraftpb::{ConfChangeV2, Entry},
};

use super::Replica;
use crate::members::{Members, MembershipStep};

/// A learner is promoted once it lags by at most this many entries.
const NEAR_ENTRIES: u64 = 1_000;
/// A voter that did not take the leadership is asked again this many election timeouts after the first request.
const TRANSFER_RETRY_TIMEOUTS: u64 = 3;

impl Replica {
    /// Applies a committed membership change, unless the record already includes it.
    ///
    /// The record is written before this entry or any later one is delivered, so the state machine is never ahead of
    /// the log's membership.
    pub(super) fn change_members(&mut self, entry: &Entry) {
        if entry.index <= self.node.store().record.members_index {
            return;
        }

        let change = ConfChangeV2::parse_from_bytes(&entry.data);
        // All replicas reject an invalid change in the same way.
        let Some(state) = change.ok().and_then(|change| self.node.apply_conf_change(&change).ok()) else { return };

        if state.learners.iter().any(|node| !self.members().learners.contains(node)) {
            // A new learner cannot use a snapshot from before it was added.
            self.withdraw_offer();
        }

        let record = &mut self.node.mut_store().record;
        (record.members, record.members_index, self.members_changed) = (Members::of(&state), entry.index, true);

        let raft = &mut self.node.raft;
        if raft.state == StateRole::Leader
            && !state.voters.contains(&raft.id)
            && !state.voters_outgoing.contains(&raft.id)
        {
            // raft-rs does not support a leader that is not a voter.
            raft.become_follower(raft.term, 0);
        }
    }

    pub(crate) fn set_target_members(&mut self, term: u64, members: Members) {
        let wanted = Some((term, members));
        if self.wanted_members != wanted {
            self.wanted_members = wanted;
            self.note_activity();
        }
    }

    pub(crate) fn members(&self) -> &Members {
        &self.node.store().record.members
    }

    /// Returns the membership, if this replica leads and a quorum knows that the membership is committed. If the leader
    /// then fails, the others do not depend on former members.
    pub(crate) fn converged_members(&self) -> Option<&Members> {
        let raft = &self.node.raft;
        let (term, change, announcement) = self.members_announced;
        let is_announced = (term, change) == (raft.term, self.node.store().record.members_index);
        (raft.state == StateRole::Leader && is_announced && raft.raft_log.committed >= announcement)
            .then(|| self.members())
    }

    /// Proposes an empty entry, once per term and membership. A follower that receives it also learns that the
    /// membership change is committed.
    fn broadcast_members(&mut self) {
        let term = self.node.raft.term;
        let change = self.node.store().record.members_index;
        if (self.members_announced.0, self.members_announced.1) != (term, change)
            && self.node.propose(Vec::new(), Vec::new()).is_ok()
        {
            self.members_announced = (term, change, self.node.raft.raft_log.last_index());
        }
    }

    /// Takes the next step towards the target membership. Called once per tick.
    pub(super) fn reconcile_members(&mut self) {
        let raft = &self.node.raft;
        let members = self.members();
        // A target from an earlier term may be older than one that another leader has received since.
        let wanted = self.wanted_members.as_ref().filter(|(term, _)| *term == raft.term).map(|(_, members)| members);
        // Every leader completes a joint change that is in progress, even without a target.
        let begun = (!members.outgoing.is_empty()).then_some(members);
        let leads = self.is_acting_leader() && raft.commit_to_current_term() && !raft.has_pending_conf();
        let Some(wanted) = wanted.or(begun).filter(|_| leads) else { return };

        let last = raft.raft_log.last_index();
        // A late response from an earlier incarnation can make a rejoined learner look caught up. That incarnation
        // cannot have matched the change that added the learner again, so require that index.
        let first = self.node.store().record.members_index.max(1);

        // A voter that may not lead ignores a transfer, and the leader drops proposals until the transfer times out.
        // Asking the same voter again at once would block the group.
        let timeout = self.timing.election_ticks as u64;
        let has_declined = |node: u64| {
            self.transfers.get(&node).is_some_and(|(term, at)| {
                *term == raft.term && (timeout..TRANSFER_RETRY_TIMEOUTS * timeout).contains(&(self.now - at))
            })
        };
        let is_near = |node: u64| {
            !has_declined(node)
                && raft.prs().get(node).is_some_and(|progress| {
                    progress.recent_active && progress.matched >= first && progress.matched + NEAR_ENTRIES >= last
                })
        };

        let step = members.next(wanted, raft.id, is_near);
        match step {
            MembershipStep::Wait => {}
            MembershipStep::Converged => self.broadcast_members(),
            MembershipStep::TransferLeader(to) if self.node.raft.lead_transferee == Some(to) => {}
            MembershipStep::TransferLeader(to) => {
                self.transfers.insert(to, (self.node.raft.term, self.now));
                self.node.transfer_leader(to);
            }
            // A dropped proposal is retried on the next tick.
            MembershipStep::Change(change) => drop(self.node.propose_conf_change(Vec::new(), change)),
        }
    }
}
