//! A member's part in sleep: a group in which nothing happens sends nothing, and costs nothing while time passes.
//!
//! ```text
//! leader     nothing has happened for a while, and everybody has the whole log
//!            MsgHeartbeat(index) ->                 has it, knows that it is committed, and has applied it: sleeps
//!                                                   <- MsgHeartbeatResponse(index)
//!            all have answered: sleeps
//! ```
//!
//! A member whose node is silent is not waited for, if a majority sleeps: it is served when the node is heard again.
//!
//! Whoever sleeps has no ticks. What is proposed wakes the leader, and whatever it sends then wakes the others. A member wakes by
//! itself when its leader's node is silent or has started anew, and when somebody who does not sleep asks for its vote. A group
//! whose members disagree about it is awake soon: whoever is awake and hears nothing from its leader asks it, and that wakes all.
//!
//! Sleep changes nothing about what is safe in Raft. Leases are another matter: they hold by what nodes tell each other
//! ([`crate::liveness`]), and so a leader must never count on a member that woke without its doing. Three things see to that:
//!
//! - a leader goes to sleep by answers to heartbeats only that it sent after the last one that wakes;
//! - a member is woken by its leader's heartbeats only if they were sent after the one that it sleeps by;
//! - a member that wakes for another reason has its node withdraw its pledge to the leader's, and keeps what it has promised.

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

/// Whether a member sleeps.
#[derive(Default)]
pub(super) enum Hibernation {
    #[default]
    Awake,
    /// It leads others who sleep, under these pledges.
    Leader(BTreeMap<u64, LeaseSupport>),
    /// It sleeps by a heartbeat that its leader sent at this time.
    Follower { leader: u64, called_at: BootTime },
}

/// What a leader knows of a group that is to sleep.
#[derive(Default)]
pub(super) struct HibernationRound {
    /// The term that it leads in. What was said in another one is void.
    term: u64,
    /// The tick at which something happened last.
    busy_at: u64,
    /// The log's last index, once nothing has happened for long enough.
    index: Option<u64>,
    /// Who sleeps.
    asleep: BTreeMap<u64, LeaseSupport>,
    /// When the last heartbeat was sent that wakes.
    woke_at: BootTime,
}

/// What a message does to a member.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum WakeReason {
    /// It is taken, and whoever sleeps goes on.
    Taken,
    /// It comes late, or says nothing new to whoever sleeps.
    Dropped,
    /// The leader is awake.
    Leader,
    /// Somebody is awake, and the leader may not know it.
    Other,
}

/// When a heartbeat was sent, or the one that is answered.
fn sent_at(message: &Message) -> BootTime {
    BootTime(message.context.last_chunk::<8>().map_or(0, |sent_at| u64::from_le_bytes(*sent_at)))
}

/// A leader's call to sleep, or a member's answer that it does.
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

/// Both roles.
impl Replica {
    pub(crate) fn is_hibernating(&self) -> bool {
        !matches!(self.sleep, Hibernation::Awake)
    }

    /// What a message does to this member, should it sleep.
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

    /// Whether this member has handed out, written and applied its whole log, and owes nobody an answer.
    fn is_quiescent(&self) -> bool {
        let (log, last) = (&self.node.raft.raft_log, self.last_index());
        let has_all = [log.committed, log.persisted, self.handed_out, self.applied].iter().all(|index| *index == last);
        has_all
            && self.ready.is_none()
            && self.held.is_none()
            && self.installing.is_none()
            && self.held_back.is_empty()
            && self.answers.is_empty()
            && self.fast_campaign_ticks == 0
    }

    /// Takes what was said of sleep, behind all else that the message brought.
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
        // What is kept to be quick is not needed soon.
        self.node.mut_store().rest();
        self.pending.shrink_to_fit();
        let raft = &mut self.node.raft;
        raft.maybe_free_inflight_buffers();
        raft.raft_log.unstable.entries.shrink_to_fit();
    }
}

/// A leader.
impl Replica {
    /// Something happens in the group: whoever leads it is awake.
    pub(crate) fn note_activity(&mut self) {
        (self.call.busy_at, self.call.index) = (self.now, None);
        self.call.asleep.clear();
        if matches!(self.sleep, Hibernation::Leader(_)) {
            self.sleep = Hibernation::Awake;
            // It has asked nobody for long whether they are there.
            self.node.raft.election_elapsed = 0;
            self.node.ping();
        }
    }

    /// Whether nothing happens, and nobody lacks anything who is not away.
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

    /// Calls the group to sleep once nothing has happened for long enough, and sleeps once all others do; looks once a tick.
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
            // Who lags now is silent, and without ticks a wait for it would never end.
            self.lag.forget();
            let asleep = std::mem::take(&mut self.call.asleep);
            self.hibernate(Hibernation::Leader(asleep));
        } else {
            self.call.index = Some(self.last_index());
        }
    }

    /// Puts the call into a heartbeat that leaves, if there is one; any other heartbeat wakes.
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

    /// Whether this member leads a group that sleeps, and another node has a member of it.
    pub(crate) fn leads_hibernating(&self, node: u64) -> bool {
        matches!(self.sleep, Hibernation::Leader(_)) && self.members().contains(node)
    }

    /// Takes over what the others' nodes have promised while the group sleeps.
    pub(crate) fn renew_lease(&mut self, nodes: &NodeLiveness) {
        let Hibernation::Leader(asleep) = &self.sleep else { return };
        for (member, support) in asleep {
            if let Some(sent_at) = nodes.answered(*member, *support) {
                self.lease.answered(self.node.raft.term, *member, sent_at);
            }
        }
    }
}

/// A follower.
impl Replica {
    /// Asks a leader of which nothing is heard whether it sleeps, and wakes it with that; looks once a tick.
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

    /// Sleeps when its leader calls it to, and it lacks nothing.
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

    /// Puts into an answer to the leader that this member sleeps, if it does.
    pub(super) fn report_hibernating(&self, answer: &mut Message) {
        if matches!(self.sleep, Hibernation::Follower { leader, .. } if leader == answer.to) {
            answer.index = self.last_index();
        }
    }

    /// The leader by whose word this member sleeps.
    pub(crate) fn hibernating_leader(&self) -> Option<u64> {
        if let Hibernation::Follower { leader, .. } = self.sleep { Some(leader) } else { None }
    }

    /// Wakes, and keeps what its node has promised. It soon campaigns when that is over, unless it hears from a leader.
    pub(crate) fn wake(&mut self, promise: LeasePromise) {
        self.sleep = Hibernation::Awake;
        self.promise = self.promise.later(promise);
        self.node.raft.election_elapsed = if self.promise.holds(self.clock) { 0 } else { self.timing.election_ticks };
    }
}
