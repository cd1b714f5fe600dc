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
    /// A hibernating follower. `called_at` is the send time of the leader's request, by the leader's clock.
    Follower { leader: u64, called_at: BootTime },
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
    asleep: BTreeMap<u64, LeaseSupport>,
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
        !matches!(self.sleep, Hibernation::Awake)
    }

    /// Returns the effect of `message` on this replica's hibernation.
    pub(crate) fn wake_reason(&self, message: &Message) -> WakeReason {
        let (kind, term) = (message.get_msg_type(), self.node.raft.term);
        match self.sleep {
            Hibernation::Awake => WakeReason::Taken,
            Hibernation::Leader(_) => match kind {
                MessageType::MsgRequestVote | MessageType::MsgRequestPreVote => WakeReason::Other,
                _ if message.term < term => WakeReason::Dropped,
                MessageType::MsgHeartbeatResponse | MessageType::MsgAppendResponse
                    if message.term == term && !message.reject =>
                {
                    WakeReason::Dropped
                }
                _ => WakeReason::Other,
            },
            Hibernation::Follower { .. } if message.term > term => WakeReason::Other,
            Hibernation::Follower { leader, called_at } if message.term == term && message.from == leader => match kind
            {
                MessageType::MsgHeartbeat if is_hibernation_message(message) => WakeReason::Taken,
                MessageType::MsgHeartbeat if sent_at(message) > called_at => WakeReason::Leader,
                MessageType::MsgAppend
                    if message.entries.last().is_some_and(|entry| entry.index > self.last_index()) =>
                {
                    WakeReason::Leader
                }
                MessageType::MsgSnapshot if self.needs(message) => WakeReason::Leader,
                MessageType::MsgTimeoutNow => WakeReason::Leader,
                _ => WakeReason::Dropped,
            },
            Hibernation::Follower { .. } => WakeReason::Dropped,
        }
    }

    fn last_index(&self) -> u64 {
        self.node.raft.raft_log.last_index()
    }

    /// Returns whether this replica has committed, persisted and applied its whole log, and has no pending work.
    fn is_quiescent(&self) -> bool {
        let (log, last) = (&self.node.raft.raft_log, self.last_index());
        let has_all =
            [log.committed, log.persisted, self.handed_out, self.consumed()].iter().all(|index| *index == last);
        has_all
            && self.ready.is_none()
            && self.held.is_none()
            && self.installing.is_none()
            && self.held_back.is_empty()
            && self.answers.is_empty()
            && self.fast_campaign_ticks == 0
    }

    /// Handles a hibernation request or confirmation. Called after raft-rs has processed the same message.
    pub(super) fn handle_hibernation_message(&mut self, word: &HibernationMessage) {
        if word.kind == MessageType::MsgHeartbeat {
            self.hibernate_on_request(word);
        } else if word.term == self.node.raft.term
            && self.call.index == Some(word.index)
            && word.sent_at > self.call.woke_at
        {
            self.call.asleep.insert(word.from, word.support);
        }
    }

    fn hibernate(&mut self, sleep: Hibernation) {
        self.sleep = sleep;
        // Free caches and buffers, which will not be needed soon.
        self.node.mut_store().rest();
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
        (self.call.busy_at, self.call.index) = (self.now, None);
        self.call.asleep.clear();
        if matches!(self.sleep, Hibernation::Leader(_)) {
            self.sleep = Hibernation::Awake;
            // The leader has sent no heartbeats for a long time, so give the quorum check a full timeout.
            self.node.raft.election_elapsed = 0;
            self.node.ping();
        }
    }

    /// Returns whether the group has no pending work and every member outside `away` has the whole log.
    fn is_idle(&self, away: &BTreeSet<u64>) -> bool {
        let (raft, log, last) = (&self.node.raft, self.node.store(), self.last_index());
        let is_wanted = |(term, wanted): &(u64, _)| {
            *term != raft.term
                || (self.members().next(wanted, raft.id, |_| false) == MembershipStep::Converged
                    && self.converged_members().is_some())
        };
        raft.state == StateRole::Leader
            && self.is_quiescent()
            && raft.commit_to_current_term()
            && raft.lead_transferee.is_none()
            && self.members().outgoing.is_empty()
            && self.wanted_members.as_ref().is_none_or(is_wanted)
            && self.waiting.tickets.is_empty()
            && self.reads.is_empty()
            && self.rounds.is_empty()
            && log.standing.is_none()
            && log.wanted.borrow().is_empty()
            && raft.prs().iter().all(|(member, progress)| {
                let has_all = progress.matched == last && progress.pending_request_snapshot == INVALID_INDEX;
                has_all || away.contains(member)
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
        let away: BTreeSet<u64> = members().filter(|member| *member != raft.id && nodes.is_silent(*member)).collect();
        if self.call.term != raft.term || !self.is_idle(&away) {
            self.call.term = raft.term;
            return self.note_activity();
        }
        if self.now - self.call.busy_at < self.limits.hibernate_ticks {
            return;
        }
        let is_hibernating = |member: &u64| *member == raft.id || self.call.asleep.contains_key(member);
        let voters = &self.members().voters;
        let has_majority = 2 * voters.iter().filter(|voter| is_hibernating(voter)).count() > voters.len();
        if has_majority && members().all(|member| is_hibernating(&member) || away.contains(&member)) {
            self.call.index = None;
            // Any member that still lags is silent, and without ticks its exemption from the lag limits would never
            // expire.
            self.lag.forget();
            let asleep = std::mem::take(&mut self.call.asleep);
            self.hibernate(Hibernation::Leader(asleep));
        } else {
            self.call.index = Some(self.last_index());
        }
    }

    /// Marks an outgoing heartbeat as a hibernation request if a round is in progress. Any other heartbeat wakes the
    /// followers.
    pub(super) fn request_hibernation(&mut self, heartbeat: &mut Message) {
        match self.call.index {
            Some(index) if self.call.term == heartbeat.term && self.clock > self.call.woke_at => {
                heartbeat.index = index
            }
            _ => {
                self.call.woke_at = self.clock;
                self.call.asleep.clear();
            }
        }
    }

    /// Returns whether this replica is the hibernating leader of a group that has `node` as a member.
    pub(crate) fn leads_hibernating(&self, node: u64) -> bool {
        matches!(self.sleep, Hibernation::Leader(_)) && self.members().contains(node)
    }

    /// Extends a hibernating leader's lease using the liveness acknowledgements of its followers' nodes.
    pub(crate) fn renew_lease(&mut self, nodes: &NodeLiveness) {
        let Hibernation::Leader(asleep) = &self.sleep else { return };
        for (member, support) in asleep {
            if let Some(sent_at) = nodes.answered(*member, *support) {
                self.lease.answered(self.node.raft.term, *member, sent_at);
            }
        }
    }
}

/// The follower's side of hibernation.
impl Replica {
    /// Probes a silent leader, which wakes it if it is hibernating. Called once per tick.
    pub(super) fn probe_leader(&mut self) {
        let (raft, patience) = (&self.node.raft, self.timing.election_ticks.div_ceil(2));
        let is_silent = raft.election_elapsed > 0 && raft.election_elapsed.is_multiple_of(patience);
        if raft.state == StateRole::Follower && raft.leader_id != 0 && is_silent {
            let (from, to, term) = (raft.id, raft.leader_id, raft.term);
            let mut question = Message { from, to, term, reject: true, ..Default::default() };
            question.set_msg_type(MessageType::MsgHeartbeatResponse);
            self.answers.push(question);
        }
    }

    /// Hibernates at the leader's request, if this replica has the whole log and is quiescent.
    fn hibernate_on_request(&mut self, call: &HibernationMessage) {
        let raft = &self.node.raft;
        let follows = (raft.state, raft.leader_id, raft.term) == (StateRole::Follower, call.from, call.term);
        if !follows || call.index != self.last_index() || !self.is_quiescent() {
            return;
        }
        match &mut self.sleep {
            Hibernation::Follower { called_at, .. } => *called_at = call.sent_at.max(*called_at),
            _ => self.hibernate(Hibernation::Follower { leader: call.from, called_at: call.sent_at }),
        }
    }

    /// Marks a heartbeat response to the leader as a confirmation, if this replica is hibernating.
    pub(super) fn report_hibernating(&self, answer: &mut Message) {
        if matches!(self.sleep, Hibernation::Follower { leader, .. } if leader == answer.to) {
            answer.index = self.last_index();
        }
    }

    /// Returns the leader, if this replica is a hibernating follower.
    pub(crate) fn hibernating_leader(&self) -> Option<u64> {
        if let Hibernation::Follower { leader, .. } = self.sleep { Some(leader) } else { None }
    }

    /// Wakes the replica and takes over its node's lease `promise`. Once that has expired, the replica soon campaigns
    /// unless a leader contacts it.
    pub(crate) fn wake(&mut self, promise: LeasePromise) {
        self.sleep = Hibernation::Awake;
        self.promise = self.promise.later(promise);
        self.node.raft.election_elapsed = if self.promise.holds(self.clock) { 0 } else { self.timing.election_ticks };
    }
}
