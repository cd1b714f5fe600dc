//! A member's part in changes of the members: what a leader asks for, and what all take once it is committed.

use protobuf::Message as _;
use raft::{
    StateRole,
    eraftpb::{ConfChangeV2, Entry},
};

use super::Replica;
use crate::members::{Members, MembershipStep};

/// A newcomer votes once it lacks no more entries than so many.
const NEAR_ENTRIES: u64 = 1_000;

impl Replica {
    /// Takes a committed change of the members, unless the record has it. The record is written before the entry, or any behind
    /// it, is handed out: what is applied never knows of more members than the log.
    pub(super) fn change_members(&mut self, entry: &Entry) {
        if entry.index <= self.node.store().record.members_index {
            return;
        }
        let change = ConfChangeV2::parse_from_bytes(&entry.data);
        // One that does not fit the members is refused by all alike.
        let Some(state) = change.ok().and_then(|change| self.node.apply_conf_change(&change).ok()) else { return };
        if state.learners.iter().any(|node| !self.members().learners.contains(node)) {
            // Whoever is new has no use for a state from before.
            self.withdraw();
        }
        let record = &mut self.node.mut_store().record;
        (record.members, record.members_index, self.members_changed) = (Members::of(&state), entry.index, true);
        let raft = &mut self.node.raft;
        if raft.state == StateRole::Leader
            && !state.voters.contains(&raft.id)
            && !state.voters_outgoing.contains(&raft.id)
        {
            // raft-rs cannot lead a group that it is not in.
            raft.become_follower(raft.term, 0);
        }
    }

    pub(crate) fn want(&mut self, term: u64, members: Members) {
        let wanted = Some((term, members));
        if self.wanted_members != wanted {
            self.wanted_members = wanted;
            self.note_activity();
        }
    }

    pub(crate) fn members(&self) -> &Members {
        &self.node.store().record.members
    }

    /// The members, once this member leads and a majority of them knows that they are the members: should it die then, the others
    /// do not ask whoever was one before.
    pub(crate) fn converged_members(&self) -> Option<&Members> {
        let (raft, (term, change, told)) = (&self.node.raft, self.members_announced);
        let is_told = (term, change) == (raft.term, self.node.store().record.members_index);
        (raft.state == StateRole::Leader && is_told && raft.raft_log.committed >= told).then(|| self.members())
    }

    /// Tells the members who they are, once in a term: whoever has the entry that is proposed here knows that what is before it is
    /// committed.
    fn broadcast_members(&mut self) {
        let (term, change) = (self.node.raft.term, self.node.store().record.members_index);
        if (self.members_announced.0, self.members_announced.1) != (term, change)
            && self.node.propose(Vec::new(), Vec::new()).is_ok()
        {
            self.members_announced = (term, change, self.node.raft.raft_log.last_index());
        }
    }

    /// Takes the next step towards the members that are wanted, once a tick.
    pub(super) fn reconcile_members(&mut self) {
        let (raft, members) = (&self.node.raft, self.members());
        // What it was told in an earlier term may be older than what another leader was told since.
        let wanted = self.wanted_members.as_ref().filter(|(term, _)| *term == raft.term).map(|(_, members)| members);
        // Whoever leads ends a change that was begun.
        let begun = (!members.outgoing.is_empty()).then_some(members);
        let leads = raft.state == StateRole::Leader && raft.commit_to_current_term() && !raft.has_pending_conf();
        let Some(wanted) = wanted.or(begun).filter(|_| leads) else { return };
        let last = raft.raft_log.last_index();
        // A newcomer that was a member before may be thought to have what it had then: an answer of that time came late. It had
        // nothing from behind the change that let it in again.
        let first = self.node.store().record.members_index.max(1);
        let is_near = |node| {
            raft.prs().get(node).is_some_and(|progress| {
                progress.recent_active && progress.matched >= first && progress.matched + NEAR_ENTRIES >= last
            })
        };
        match members.next(wanted, raft.id, is_near) {
            MembershipStep::Wait => {}
            MembershipStep::Converged => self.broadcast_members(),
            MembershipStep::TransferLeader(to) => self.node.transfer_leader(to),
            // One that is not taken is asked for again with the next tick.
            MembershipStep::Change(change) => drop(self.node.propose_conf_change(Vec::new(), change)),
        }
    }
}
