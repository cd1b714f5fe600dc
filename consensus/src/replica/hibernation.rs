//! Hibernation: an idle group sends no messages and receives no ticks.
//!
//! ```text
//! leader                                          follower
//! the group has been idle for a while,
//! and all members have the whole log
//!                  MsgHeartbeat(index) ->         has committed and applied `index`: hibernates
//!                  <- MsgHeartbeatResponse(index)
//! all have confirmed: hibernates
//! ```
//!
//! If a quorum hibernates, the leader does not wait for a member whose node is silent. That member catches up when its
//! node is live again.
//!
//! A proposal wakes the leader, and the leader's messages then wake the followers. A follower also wakes when its
//! leader's node goes silent or restarts, and when an active peer requests its vote. Disagreements are short: an active
//! follower that receives nothing from its leader probes it, which wakes the whole group.
//!
//! Hibernation does not affect Raft's safety, but it does affect leases. A hibernating leader's lease relies on node
//! liveness ([`crate::liveness`]), so the leader must never count a follower that woke without its knowledge. Three
//! rules ensure this:
//!
//! - A leader counts only confirmations of heartbeats that it sent after its last waking heartbeat.
//! - A heartbeat wakes a follower only if it was sent after the heartbeat that made the follower hibernate.
//! - A follower that wakes for any other reason withdraws its node's lease support from the leader's node, and honours
//!   the promise already made.

use std::collections::{BTreeMap, BTreeSet};

use raft::{
    INVALID_INDEX, StateRole,
    eraftpb::{Message, MessageType},
};

use super::Replica;
use crate::{
    lease::{BootTime, LeasePromise},
    liveness::{LeaseSupport, NodeLiveness, is_hibernation_message},
    members::MembershipStep,
};

/// A replica's hibernation state.
#[derive(Default)]
pub(super) enum Hibernation {
    #[default]
    Awake,
    /// A hibernating leader, with the lease support under which each follower confirmed.
    Leader(BTreeMap<u64, LeaseSupport>),
    /// A hibernating follower. `requested_at` is the send time of the leader's request, by the leader's clock.
    Follower { leader: u64, requested_at: BootTime },
}

/// A leader's progress in putting its group into hibernation.
#[derive(Default)]
pub(super) struct HibernationRound {
    /// The leader's term. Confirmations from other terms are void.
    term: u64,
    /// The tick of the last activity.
    busy_at: u64,
    /// The log's last index, set once the group has been idle for long enough.
    index: Option<u64>,
    /// The followers that have confirmed, with their lease support.
    confirmed: BTreeMap<u64, LeaseSupport>,
    /// The send time of the last heartbeat that wakes followers.
    woke_at: BootTime,
}

/// The effect of an incoming message on a replica's hibernation.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum WakeReason {
    /// The message is processed without waking the replica.
    Taken,
    /// The message is dropped, because it is stale or irrelevant to a hibernating replica.
    Dropped,
    /// The replica wakes, because its leader is active.
    Leader,
    /// The replica wakes, because another peer is active. The leader may be unaware of this.
    Other,
}

/// Returns the send time of a heartbeat, or of the heartbeat that a response acknowledges.
fn sent_at(message: &Message) -> BootTime {
    BootTime(message.context.last_chunk::<8>().map_or(0, |sent_at| u64::from_le_bytes(*sent_at)))
}

/// A leader's request to hibernate, or a follower's confirmation.
pub(super) struct HibernationMessage {
    kind: MessageType,
    from: u64,
    term: u64,
    index: u64,
    sent_at: BootTime,
    support: LeaseSupport,
}

impl HibernationMessage {
    pub(super) fn of(message: &Message) -> Option<Self> {
        is_hibernation_message(message).then(|| Self {
            kind: message.get_msg_type(),
            from: message.from,
            term: message.term,
            index: message.index,
            sent_at: sent_at(message),
            support: LeaseSupport::of(message),
        })
    }
}

/// Hibernation logic for both leaders and followers.
impl Replica {
    pub(crate) fn is_hibernating(&self) -> bool {
        !matches!(self.hibernation, Hibernation::Awake)
    }

    /// Returns the effect of `message` on this replica's hibernation.
    pub(crate) fn wake_reason(&self, message: &Message) -> WakeReason {
        let kind = message.get_msg_type();
        let term = self.node.raft.term;
        match self.hibernation {
            Hibernation::Awake => WakeReason::Taken,
            Hibernation::Leader(_) => match kind {
                // A candidate has lost contact with this leader, whatever its term.
                MessageType::MsgRequestVote | MessageType::MsgRequestPreVote => WakeReason::Other,
                _ if message.term < term => WakeReason::Dropped,
                // A late acknowledgement needs no action from the leader.
                MessageType::MsgHeartbeatResponse | MessageType::MsgAppendResponse
                    if message.term == term && !message.reject =>
                {
                    WakeReason::Dropped
                }
                _ => WakeReason::Other,
            },
            Hibernation::Follower { .. } if message.term > term => WakeReason::Other,
            Hibernation::Follower { leader, requested_at } if message.term == term && message.from == leader => {
                match kind {
                    MessageType::MsgHeartbeat if is_hibernation_message(message) => WakeReason::Taken,
                    // An older heartbeat was merely delayed, and says nothing about the leader's current state.
                    MessageType::MsgHeartbeat if sent_at(message) > requested_at => WakeReason::Leader,
                    MessageType::MsgAppend
                        if message.entries.last().is_some_and(|entry| entry.index > self.last_index()) =>
                    {
                        WakeReason::Leader
                    }
                    MessageType::MsgSnapshot if self.needs_snapshot(message) => WakeReason::Leader,
                    MessageType::MsgTimeoutNow => WakeReason::Leader,
                    _ => WakeReason::Dropped,
                }
            }
            Hibernation::Follower { .. } => WakeReason::Dropped,
        }
    }

    fn last_index(&self) -> u64 {
        self.node.raft.raft_log.last_index()
    }

    /// Returns whether this replica has committed, persisted and applied its whole log, and has no pending work.
    fn is_quiescent(&self) -> bool {
        let log = &self.node.raft.raft_log;
        let last = self.last_index();
        let has_all =
            [log.committed, log.persisted, self.delivered, self.consumed()].iter().all(|index| *index == last);
        has_all
            && self.ready.is_none()
            && self.pending_snapshot.is_none()
            && self.installing.is_none()
            && self.deferred_entries.is_empty()
            && self.outbox.is_empty()
            && self.fast_campaign_ticks == 0
    }

    /// Handles a hibernation request or confirmation. Called after raft-rs has processed the same message.
    pub(super) fn handle_hibernation_message(&mut self, message: &HibernationMessage) {
        if message.kind == MessageType::MsgHeartbeat {
            self.hibernate_on_request(message);
        } else if message.term == self.node.raft.term
            && self.hibernation_round.index == Some(message.index)
            // The confirmation must be for a heartbeat sent after the last waking one, or the follower may be
            // awake again.
            && message.sent_at > self.hibernation_round.woke_at
        {
            self.hibernation_round.confirmed.insert(message.from, message.support);
        }
    }

    fn hibernate(&mut self, hibernation: Hibernation) {
        self.hibernation = hibernation;
        // Free caches and buffers, which will not be needed soon.
        self.node.mut_store().free_cache();
        self.pending.shrink_to_fit();
        let raft = &mut self.node.raft;
        raft.maybe_free_inflight_buffers();
        raft.raft_log.unstable.entries.shrink_to_fit();
    }
}

/// The leader's side of hibernation.
impl Replica {
    /// Records activity in the group: restarts the idle timer and wakes a hibernating leader.
    pub(crate) fn note_activity(&mut self) {
        (self.hibernation_round.busy_at, self.hibernation_round.index) = (self.now, None);
        self.hibernation_round.confirmed.clear();
        if matches!(self.hibernation, Hibernation::Leader(_)) {
            self.hibernation = Hibernation::Awake;
            // The leader has sent no heartbeats for a long time, so give the quorum check a full timeout.
            self.node.raft.election_elapsed = 0;
            self.node.ping();
        }
    }

    /// Returns whether the group has no pending work and every member outside `silent` has the whole log.
    fn is_idle(&self, silent: &BTreeSet<u64>) -> bool {
        let raft = &self.node.raft;
        let log = self.node.store();
        let last = self.last_index();
        // A target from another term is not acted on, so it cannot keep the group awake.
        let has_converged = |(term, wanted): &(u64, _)| {
            *term != raft.term
                || (self.members().next(wanted, raft.id, |_| false) == MembershipStep::Converged
                    && self.converged_members().is_some())
        };

        raft.state == StateRole::Leader
            && self.is_quiescent()
            && raft.commit_to_current_term()
            && raft.lead_transferee.is_none()
            && self.members().outgoing.is_empty()
            && self.wanted_members.as_ref().is_none_or(has_converged)
            && self.proposal_batch.tickets.is_empty()
            && self.reads.is_empty()
            && self.read_rounds.is_empty()
            && log.active_offer.is_none()
            && log.wanted.borrow().is_empty()
            && raft.prs().iter().all(|(member, progress)| {
                let has_all = progress.matched == last && progress.pending_request_snapshot == INVALID_INDEX;
                has_all || silent.contains(member)
            })
    }

    /// Requests hibernation once the group has been idle for long enough, and hibernates once the followers have
    /// confirmed. Called once per tick.
    pub(super) fn tick_hibernation(&mut self, nodes: &mut NodeLiveness) {
        let raft = &self.node.raft;
        if raft.state != StateRole::Leader {
            return;
        }

        let members = || raft.prs().iter().map(|(member, _)| *member);
        let silent: BTreeSet<u64> = members().filter(|member| *member != raft.id && nodes.is_silent(*member)).collect();
        // Confirmations are void after a change of term or any new work, so the round starts over.
        if self.hibernation_round.term != raft.term || !self.is_idle(&silent) {
            self.hibernation_round.term = raft.term;
            return self.note_activity();
        }
        if self.now - self.hibernation_round.busy_at < self.limits.hibernate_ticks {
            return;
        }

        let is_hibernating = |member: &u64| *member == raft.id || self.hibernation_round.confirmed.contains_key(member);
        let voters = &self.members().voters;
        let has_majority = 2 * voters.iter().filter(|voter| is_hibernating(voter)).count() > voters.len();
        if has_majority && members().all(|member| is_hibernating(&member) || silent.contains(&member)) {
            self.hibernation_round.index = None;
            // Any member that still lags is silent, and without ticks its exemption from the lag limits would never
            // expire.
            self.lag.clear_exemptions();
            let confirmed = std::mem::take(&mut self.hibernation_round.confirmed);
            self.hibernate(Hibernation::Leader(confirmed));
        } else {
            // The next heartbeats carry this index as a request to hibernate.
            self.hibernation_round.index = Some(self.last_index());
        }
    }

    /// Marks an outgoing heartbeat as a hibernation request if a round is in progress. Any other heartbeat wakes the
    /// followers.
    pub(super) fn request_hibernation(&mut self, heartbeat: &mut Message) {
        match self.hibernation_round.index {
            Some(index)
                if self.hibernation_round.term == heartbeat.term && self.clock > self.hibernation_round.woke_at =>
            {
                heartbeat.index = index
            }
            _ => {
                self.hibernation_round.woke_at = self.clock;
                self.hibernation_round.confirmed.clear();
            }
        }
    }

    /// Returns whether this replica is the hibernating leader of a group that has `node` as a member.
    pub(crate) fn leads_hibernating(&self, node: u64) -> bool {
        matches!(self.hibernation, Hibernation::Leader(_)) && self.members().contains(node)
    }

    /// Extends a hibernating leader's lease using the liveness acknowledgements of its followers' nodes.
    pub(crate) fn renew_lease(&mut self, nodes: &NodeLiveness) {
        let Hibernation::Leader(confirmed) = &self.hibernation else { return };
        for (member, support) in confirmed {
            if let Some(sent_at) = nodes.acknowledged_at(*member, *support) {
                self.lease.acknowledge(self.node.raft.term, *member, sent_at);
            }
        }
    }
}

/// The follower's side of hibernation.
impl Replica {
    /// Probes a silent leader, which wakes it if it is hibernating. Called once per tick.
    pub(super) fn probe_leader(&mut self) {
        let raft = &self.node.raft;
        let probe_ticks = self.timing.election_ticks.div_ceil(2);
        let is_silent = raft.election_elapsed > 0 && raft.election_elapsed.is_multiple_of(probe_ticks);
        if raft.state == StateRole::Follower && raft.leader_id != 0 && is_silent {
            let from = raft.id;
            let to = raft.leader_id;
            let term = raft.term;
            // A rejection is the kind of response that a hibernating leader does not drop.
            let mut probe = Message { from, to, term, reject: true, ..Default::default() };
            probe.set_msg_type(MessageType::MsgHeartbeatResponse);
            self.outbox.push(probe);
        }
    }

    /// Hibernates at the leader's request, if this replica has the whole log and is quiescent.
    fn hibernate_on_request(&mut self, request: &HibernationMessage) {
        let raft = &self.node.raft;
        let follows = (raft.state, raft.leader_id, raft.term) == (StateRole::Follower, request.from, request.term);
        if !follows || request.index != self.last_index() || !self.is_quiescent() {
            return;
        }

        match &mut self.hibernation {
            Hibernation::Follower { requested_at, .. } => *requested_at = request.sent_at.max(*requested_at),
            _ => self.hibernate(Hibernation::Follower { leader: request.from, requested_at: request.sent_at }),
        }
    }

    /// Marks a heartbeat response to the leader as a confirmation, if this replica is hibernating.
    pub(super) fn report_hibernating(&self, response: &mut Message) {
        if matches!(self.hibernation, Hibernation::Follower { leader, .. } if leader == response.to) {
            response.index = self.last_index();
        }
    }

    /// Returns the leader, if this replica is a hibernating follower.
    pub(crate) fn hibernating_leader(&self) -> Option<u64> {
        if let Hibernation::Follower { leader, .. } = self.hibernation { Some(leader) } else { None }
    }

    /// Wakes the replica and takes over its node's lease `promise`. Once that has expired, the replica soon campaigns
    /// unless a leader contacts it.
    pub(crate) fn wake(&mut self, promise: LeasePromise) {
        self.hibernation = Hibernation::Awake;
        self.promise = self.promise.later(promise);
        self.node.raft.election_elapsed = if self.promise.holds(self.clock) { 0 } else { self.timing.election_ticks };
    }
}
