//! Lives of a member: one that was let go and is let in again begins with nothing, in the same term or a later one.
//!
//! Its answers say how often that was. A leader forgets what it knew of a member with the first answer of another life, and passes over
//! answers of earlier ones that come late: what they speak of is gone. Until that first answer it may take a newcomer for what it was,
//! which is why nobody votes on the strength of what is below the change that let it in (`members`).

use raft::{
    INVALID_INDEX, StateRole,
    eraftpb::{Message, MessageType},
};

use super::Replica;

impl Replica {
    /// How often this member was let go, as its answers say it.
    pub(super) fn incarnation(&self) -> i64 {
        self.node.store().record.incarnations.cast_signed()
    }

    /// Whether an answer is of a life that has ended.
    pub(super) fn is_stale_incarnation(&mut self, message: &Message) -> bool {
        let raft = &mut self.node.raft;
        if message.get_msg_type() != MessageType::MsgAppendResponse
            || raft.state != StateRole::Leader
            || message.term != raft.term
        {
            return false;
        }
        let known = self.incarnations.get(&message.from).copied().unwrap_or_default();
        if message.priority > known {
            self.incarnations.insert(message.from, message.priority);
            let last = raft.raft_log.last_index();
            if let Some(progress) = raft.mut_prs().get_mut(message.from) {
                (progress.matched, progress.pending_snapshot) = (0, 0);
                progress.pending_request_snapshot = INVALID_INDEX;
                progress.become_probe();
                progress.next_idx = last + 1;
            }
        }
        message.priority < known
    }

    /// A leader may tell a member that more is committed than it has, because it had more before.
    pub(super) fn clip_commit(&self, message: &mut Message) {
        if message.get_msg_type() == MessageType::MsgHeartbeat && self.incarnation() > 0 {
            message.commit = message.commit.min(self.node.raft.raft_log.last_index());
        }
    }
}
