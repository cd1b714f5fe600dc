//! A member's part in leases: what it promises to its leader, and what is promised to it.
//!
//! A heartbeat carries when it was sent, behind whatever raft-rs has put into its context, and comes back with its answer.

use raft::{
    CAMPAIGN_TRANSFER, StateRole,
    eraftpb::{Message, MessageType},
};

use super::Replica;
use crate::lease::{BootTime, LeasePromise, LeaseState, Leases};

impl Replica {
    /// Whether a candidate asks for a vote that is promised to the leader. One that the leader itself has told to take over
    /// gets it.
    pub(super) fn is_refused_vote(&self, message: &Message) -> bool {
        matches!(message.get_msg_type(), MessageType::MsgRequestVote | MessageType::MsgRequestPreVote)
            && message.context != CAMPAIGN_TRANSFER
            && self.promise.holds(self.clock)
    }

    /// Takes from a message what it says of leases.
    pub(super) fn update_lease(&mut self, message: &mut Message) {
        let (term, leads) = (self.node.raft.term, self.node.raft.state == StateRole::Leader);
        match message.get_msg_type() {
            MessageType::MsgHeartbeat if message.term >= term => self.promise = LeasePromise::Heard,
            MessageType::MsgHeartbeatResponse => {
                let Some((context, sent_at)) = message.context.split_last_chunk::<8>() else { return };
                let sent_at = BootTime(u64::from_le_bytes(*sent_at));
                let context = message.context.slice_ref(context);
                message.context = context;
                if leads && message.term == term {
                    self.lease.answered(term, message.from, sent_at);
                }
            }
            _ => {}
        }
    }

    /// Puts into messages that leave what leases need to know of them, and whose answers they are.
    pub(super) fn outgoing(&mut self, mut messages: Vec<Message>) -> Vec<Message> {
        let incarnation = self.incarnation();
        for message in &mut messages {
            match message.get_msg_type() {
                MessageType::MsgHeartbeat => {
                    self.request_hibernation(message);
                    message.context = [&message.context[..], &self.clock.0.to_le_bytes()].concat().into();
                }
                MessageType::MsgHeartbeatResponse => self.report_hibernating(message),
                MessageType::MsgAppendResponse => message.priority = incarnation,
                MessageType::MsgTimeoutNow => self.lease.hand_over(message.term),
                _ => {}
            }
        }
        messages
    }

    /// Its lease, if it knows by itself that it is the only leader, and what is committed.
    pub(super) fn leased(&self) -> Option<LeaseState> {
        let raft = Some(&self.node.raft).filter(|raft| raft.state == StateRole::Leader)?;
        let (term, committed) = (raft.term, raft.raft_log.committed);
        let end = self.lease.end(term, raft.id, self.members());
        // It stays so for the term, and to ask may mean to read the log.
        let knows_commit = || self.shown.is_some_and(|shown| shown.term == term) || raft.commit_to_current_term();
        (self.clock < end && knows_commit()).then_some(LeaseState { term, committed, end })
    }

    /// Shows readers its lease as it is now, or that it has none.
    pub(crate) fn show_lease(&mut self, leases: &Leases) {
        let leased = self.leased();
        if std::mem::replace(&mut self.shown, leased) != leased {
            leases.set(self.group, leased);
        }
    }
}
