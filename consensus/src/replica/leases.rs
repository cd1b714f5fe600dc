//! The replica's side of leases: its promise as a follower, and its lease as a leader.
//!
//! The leader appends the send time to the raft-rs context of each heartbeat, and the follower echoes it in its
//! response.

use raft::{
    CAMPAIGN_TRANSFER, StateRole,
    eraftpb::{Message, MessageType},
};

use super::Replica;
use crate::lease::{BootTime, LeasePromise, LeaseState, Leases};

impl Replica {
    /// Returns whether `message` is a vote request that the lease promise forbids. Leadership transfers are exempt.
    pub(super) fn is_refused_vote(&self, message: &Message) -> bool {
        matches!(message.get_msg_type(), MessageType::MsgRequestVote | MessageType::MsgRequestPreVote)
            && message.context != CAMPAIGN_TRANSFER
            && self.promise.holds(self.clock)
    }

    /// Updates the promise or the lease from an incoming message, and strips the send time from a heartbeat response.
    pub(super) fn update_lease(&mut self, message: &mut Message) {
        let term = self.node.raft.term;
        let leads = self.node.raft.state == StateRole::Leader;
        match message.get_msg_type() {
            MessageType::MsgHeartbeat if message.term >= term => self.promise = LeasePromise::Heard,
            MessageType::MsgHeartbeatResponse => {
                // raft-rs matches read index responses by context, so it must get back exactly the bytes that it sent.
                let Some((context, sent_at)) = message.context.split_last_chunk::<8>() else { return };
                let sent_at = BootTime(u64::from_le_bytes(*sent_at));
                let context = message.context.slice_ref(context);
                message.context = context;
                if leads && message.term == term {
                    self.lease.acknowledge(term, message.from, sent_at);
                }
            }
            _ => {}
        }
    }

    /// Adds the lease, hibernation and incarnation fields to outgoing messages.
    pub(super) fn stamp_outgoing(&mut self, mut messages: Vec<Message>) -> Vec<Message> {
        let incarnation = self.incarnation();
        for message in &mut messages {
            self.holds.hide_commit(message);
            match message.get_msg_type() {
                MessageType::MsgHeartbeat => {
                    self.request_hibernation(message);
                    message.context = [&message.context[..], &self.clock.0.to_le_bytes()].concat().into();
                }
                MessageType::MsgHeartbeatResponse => self.report_hibernating(message),
                MessageType::MsgAppendResponse => message.priority = incarnation,
                MessageType::MsgTimeoutNow => self.lease.begin_transfer(message.term),
                _ => {}
            }
        }
        messages
    }

    /// Returns the lease, if this replica is a leader with a valid lease and has committed an entry in its term.
    pub(super) fn valid_lease(&self) -> Option<LeaseState> {
        let raft = self.is_acting_leader().then_some(&self.node.raft)?;
        let term = raft.term;
        let committed = raft.raft_log.committed.min(self.holds.visible_max());
        let end = self.lease.end(term, raft.id, self.members());
        // This stays true for the whole term, and `commit_to_current_term` may have to read the log.
        let knows_commit = || {
            self.published_lease.is_some_and(|published_lease| published_lease.term == term)
                || raft.commit_to_current_term()
        };
        (self.clock < end && knows_commit()).then_some(LeaseState { term, committed, end })
    }

    /// Publishes the current lease, or its absence, to readers on other threads.
    pub(crate) fn publish_lease(&mut self, leases: &Leases) {
        let leased = self.valid_lease();
        if std::mem::replace(&mut self.published_lease, leased) != leased {
            leases.set(self.group, leased);
        }
    }
}
