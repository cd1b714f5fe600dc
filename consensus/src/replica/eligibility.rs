//! Replicas that must not lead: the state machine has failed, or the caller has barred the whole node.
//!
//! An *ineligible* replica rejects proposals and reads, holds no lease and ignores `MsgTimeoutNow`. If it leads, it
//! offers the leadership to each other voter in turn, and steps down if none takes it. Its log is intact, so it still
//! votes and replicates, and the group's writes stay as durable as before.
//!
//! It campaigns only if the group stays leaderless and a candidate's log is older than its own. That candidate cannot
//! win without these entries, and only a leader can send them.
//!
//! A barred node's replica stays eligible while it is the only voter. A failed replica never is.

use std::cmp::Reverse;

use raft::{
    StateRole,
    eraftpb::{Message, MessageType},
};

use super::{Rejection, Replica};

/// The ticks that a voter has to take over before the next one is tried.
const TRANSFER_TICKS: u64 = 3;
/// An ineligible leader steps down after this many ticks, even if no voter has taken over.
const HANDOVER_TICKS_MAX: u64 = 20;
/// After this many ticks without another leader, a failed replica rejects requests as [`Rejection::ApplyFailed`]. It
/// covers a handover that no voter accepts and the election that follows.
const LEADERLESS_TICKS_MAX: u64 = 40;

/// The reasons that keep a replica from leading, and its progress in giving up the leadership.
#[derive(Default)]
pub(super) struct Eligibility {
    is_barred: bool,
    has_failed: bool,
    /// The tick at which this replica began to transfer its leadership away.
    handover_at: Option<u64>,
    /// Consecutive ticks in which this replica was ineligible and knew no other leader.
    leaderless_ticks: u64,
    /// A candidate with an older log has requested this replica's vote since the last tick.
    has_newer_log: bool,
    /// This replica is campaigning, or leads, only to replicate its log.
    is_passing_on_log: bool,
}

impl Replica {
    /// Returns whether this replica may campaign and lead.
    pub(super) fn is_eligible(&self) -> bool {
        !self.eligibility.has_failed && (!self.eligibility.is_barred || self.other_voters().is_empty())
    }

    /// Returns whether this replica is the leader and may act as one.
    pub(super) fn is_acting_leader(&self) -> bool {
        self.node.raft.state == StateRole::Leader && self.is_eligible()
    }

    /// Rejects a proposal or a read unless this replica is the acting leader.
    pub(super) fn check_leads(&self) -> Result<(), Rejection> {
        if self.is_acting_leader() {
            return Ok(());
        }
        let Eligibility { has_failed, leaderless_ticks, .. } = self.eligibility;
        match self.other_leader() {
            0 if has_failed && (leaderless_ticks >= LEADERLESS_TICKS_MAX || self.other_voters().is_empty()) => {
                Err(Rejection::ApplyFailed)
            }
            leader => Err(Rejection::NotLeader { leader }),
        }
    }

    /// Returns the index up to which the state machine needs no more entries. A failed one discards all that it gets.
    pub(super) fn consumed(&self) -> u64 {
        if self.eligibility.has_failed { self.delivered } else { self.applied }
    }

    /// Sets whether the node is barred from leading and whether the state machine has failed.
    pub(crate) fn restrict(&mut self, is_barred: bool, has_failed: bool) {
        (self.eligibility.is_barred, self.eligibility.has_failed) = (is_barred, has_failed);
        self.resign();
    }

    /// Advances raft-rs by one tick, without letting an ineligible replica campaign.
    pub(super) fn tick_raft(&mut self) {
        let is_eligible = self.is_eligible();
        if is_eligible || self.node.raft.state == StateRole::Leader {
            self.node.tick();
        } else {
            // The timer must still run, because raft-rs grants no vote until it has expired.
            let raft = &mut self.node.raft;
            raft.election_elapsed += 1;
            if raft.pass_election_timeout() {
                let term = raft.term;
                raft.become_follower(term, 0);
                self.wake_voters();
            }
        }

        let is_leaderless = !is_eligible && self.other_leader() == 0;
        self.eligibility.leaderless_ticks = if is_leaderless { self.eligibility.leaderless_ticks + 1 } else { 0 };

        // Campaign as a last resort: the group has been leaderless for long, and a candidate lacks entries that only
        // this replica can send.
        let is_stuck = self.eligibility.leaderless_ticks >= HANDOVER_TICKS_MAX;
        if std::mem::take(&mut self.eligibility.has_newer_log)
            && is_stuck
            && self.node.raft.state == StateRole::Follower
            && !self.promise.holds(self.clock)
        {
            self.eligibility.is_passing_on_log = self.campaign_if_voter();
        }

        self.resign();
    }

    /// Notes a pre-vote request that this replica must reject because its own log is newer.
    pub(super) fn note_vote_request(&mut self, message: &Message) {
        // The requests of `wake_voters` name no log position.
        self.eligibility.has_newer_log |= message.get_msg_type() == MessageType::MsgRequestPreVote
            && message.log_term > 0
            && !self.node.raft.raft_log.is_up_to_date(message.index, message.log_term);
    }

    /// Takes an ineligible replica's next step towards being a follower.
    fn resign(&mut self) {
        let state = self.node.raft.state;
        if state == StateRole::Follower || self.is_eligible() {
            (self.eligibility.handover_at, self.eligibility.is_passing_on_log) = (None, false);
            return;
        }
        if state != StateRole::Leader && self.eligibility.is_passing_on_log {
            // The election timer ends a campaign that fails.
            return;
        }

        // The group must be awake to notice that it needs another leader.
        self.note_activity();
        let ticks = self.now - *self.eligibility.handover_at.get_or_insert(self.now);

        let mut candidates = self.other_voters();
        let raft = &mut self.node.raft;
        if state != StateRole::Leader || candidates.is_empty() || ticks >= HANDOVER_TICKS_MAX {
            let term = raft.term;
            raft.become_follower(term, 0);
            self.eligibility.handover_at = None;
        } else if ticks.is_multiple_of(TRANSFER_TICKS) {
            // A voter may be down or ineligible itself, so try each in turn, starting with the most up-to-date.
            candidates.sort_by_key(|voter| Reverse(raft.prs().get(*voter).map(|of| (of.matched, of.recent_active))));
            let attempt = usize::try_from(ticks / TRANSFER_TICKS).unwrap_or_default();
            raft.abort_leader_transfer();
            self.node.transfer_leader(candidates[attempt % candidates.len()]);
        }
    }

    /// Wakes the voters that still hibernate under a former leader, as a campaign would. The request is a pre-vote,
    /// which changes no term, and a follower ignores the responses.
    fn wake_voters(&mut self) {
        if !self.node.raft.promotable() {
            return;
        }
        let from = self.node.raft.id;
        let term = self.node.raft.term + 1;
        for to in self.other_voters() {
            let mut request = Message { from, to, term, ..Default::default() };
            request.set_msg_type(MessageType::MsgRequestPreVote);
            self.outbox.push(request);
        }
    }

    /// Returns the leader's node id, or 0 if the leader is unknown or is this replica.
    fn other_leader(&self) -> u64 {
        let raft = &self.node.raft;
        if raft.leader_id == raft.id { 0 } else { raft.leader_id }
    }

    /// Returns the voters other than this replica, including the outgoing ones of a joint configuration.
    fn other_voters(&self) -> Vec<u64> {
        let members = self.members();
        let outgoing = members.outgoing.iter().filter(|voter| !members.voters.contains(voter));
        members.voters.iter().chain(outgoing).copied().filter(|voter| *voter != self.node.raft.id).collect()
    }
}
