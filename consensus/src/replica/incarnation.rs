//! Replica incarnations. A replica that is removed and added again starts with an empty log and a higher incarnation
//! number, in the same term or a later one.
//!
//! Append responses carry the incarnation number in their `priority` field. The leader resets its progress for a
//! replica on the first response from a new incarnation, and ignores late responses from older ones, whose log no
//! longer exists. Until that first response the leader may credit the new replica with the old one's progress. A
//! learner is therefore promoted only once it has matched the membership change that added it (see
//! `replica/members.rs`).

use raft::{
    INVALID_INDEX, StateRole,
    eraftpb::{Message, MessageType},
};

use super::Replica;
use crate::{Error, Result};

impl Replica {
    /// Returns this replica's incarnation number: the number of times the group was removed from this node.
    pub(super) fn incarnation(&self) -> i64 {
        self.node.store().record.incarnations.cast_signed()
    }

    /// Returns whether `message` is a response from an older incarnation. Resets the sender's progress if it is from a
    /// newer one.
    pub(super) fn is_stale_incarnation(&mut self, message: &Message) -> bool {
        let raft = &mut self.node.raft;
        if message.get_msg_type() != MessageType::MsgAppendResponse
            || raft.state != StateRole::Leader
            || message.term != raft.term
        {
            return false;
        }

        let latest = self.incarnations.get(&message.from).copied().unwrap_or_default();
        if message.priority > latest {
            // The new incarnation has an empty log, so the leader probes it from the end of its own log as after an
            // election.
            self.incarnations.insert(message.from, message.priority);
            let last = raft.raft_log.last_index();
            if let Some(progress) = raft.mut_prs().get_mut(message.from) {
                (progress.matched, progress.pending_snapshot) = (0, 0);
                progress.pending_request_snapshot = INVALID_INDEX;
                progress.become_probe();
                progress.next_idx = last + 1;
            }
        }

        message.priority < latest
    }

    /// Caps a heartbeat's commit index at the last local index. The leader may still assume the longer log of an
    /// earlier incarnation.
    pub(super) fn clip_commit(&self, message: &mut Message) {
        if message.get_msg_type() == MessageType::MsgHeartbeat && self.incarnation() > 0 {
            message.commit = message.commit.min(self.node.raft.raft_log.last_index());
        }
    }

    /// Fails if a heartbeat commits entries beyond the local log, on which raft-rs would panic. A leader sends a
    /// follower no commit index above the one that the follower has acknowledged.
    pub(super) fn check_commit(&self, message: &Message) -> Result<()> {
        let term = self.node.raft.term;
        let last = self.node.raft.raft_log.last_index();
        if message.get_msg_type() == MessageType::MsgHeartbeat && message.term >= term && message.commit > last {
            return Err(Error::LogLost { group: self.group, last, acknowledged: message.commit });
        }
        Ok(())
    }
}
