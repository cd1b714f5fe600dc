//! The replica's side of snapshots: the leader offers them, and the follower fetches and installs them.

use raft::{
    INVALID_INDEX, ProgressState, SnapshotStatus, StateRole,
    eraftpb::{Message, MessageType},
    storage::Storage,
};

use super::Replica;
use crate::snapshot::{ActiveOffer, OfferRejected, SnapshotOffer};

/// The leader's side of snapshots.
impl Replica {
    pub(crate) fn offer(&mut self, offer: SnapshotOffer) -> Result<(), OfferRejected> {
        let log = self.node.store();
        // A snapshot from before the last membership change would be sent with the wrong membership.
        let first = log.record.truncated_index.max(log.record.members_index);
        if self.node.raft.state != StateRole::Leader || offer.index < first {
            return Err(OfferRejected);
        }
        let (term, members) = (log.term(offer.index).map_err(|_| OfferRejected)?, log.record.members.clone());

        self.withdraw_offer();
        self.note_activity();
        self.node.mut_store().active_offer = Some(ActiveOffer::new(offer, term, members, self.now));
        self.node.mut_store().wanted.get_mut().clear();
        Ok(())
    }

    pub(crate) fn renew_offer(&mut self) {
        if let Some(active_offer) = &mut self.node.mut_store().active_offer {
            active_offer.used(self.now);
        }
    }

    pub(crate) fn withdraw_offer(&mut self) {
        if let Some(active_offer) = self.node.mut_store().active_offer.take() {
            self.released.push(active_offer.offer);
            self.probe_again(0);
        }
    }

    /// Maintains the snapshot offer and the followers that wait for it. Called once per tick.
    pub(super) fn tick_offer(&mut self) {
        let now = self.now;
        let limits = self.limits;
        let leads = self.node.raft.state == StateRole::Leader;
        if leads {
            let voters = self.matched_indexes();
            self.lag.observe(&voters, self.node.raft.raft_log.last_index(), now, &limits);

            // A follower that has a state needs no further snapshot. raft-rs would otherwise keep sending them.
            for (_, progress) in self.node.raft.mut_prs().iter_mut().filter(|(_, progress)| progress.matched > 0) {
                progress.pending_request_snapshot = INVALID_INDEX;
            }

            // A recipient that has installed the snapshot gets time to catch up. The offer ends with the last
            // recipient.
            if let Some(active_offer) = &mut self.node.mut_store().active_offer {
                let index = active_offer.offer.index;
                let has: Vec<u64> = voters.iter().filter(|(_, at)| *at >= index).map(|(voter, _)| *voter).collect();
                let (served, last) = active_offer.served(&has);
                for voter in served {
                    self.lag.exempt_voter(voter, index, now);
                }
                if last {
                    self.withdraw_offer();
                }
            }

            self.probe_again(limits.resend_ticks);
        } else {
            self.lag.clear_exemptions();
            self.sent_at.clear();
        }

        if self.node.store().active_offer.as_ref().is_some_and(|active_offer| active_offer.expired(now, &limits)) {
            self.withdraw_offer();
        }
    }

    /// Probes each follower that was sent a snapshot at least `after` ticks ago, starting at the snapshot's index.
    ///
    /// A follower that has installed it resumes replication, and any other is sent a snapshot again. raft-rs alone
    /// would wait for the response forever.
    fn probe_again(&mut self, after: u64) {
        let mut waiting = Vec::new();
        for (voter, progress) in self.node.raft.prs().iter() {
            if progress.state == ProgressState::Snapshot {
                waiting.push(*voter);
            }
        }

        self.sent_at.retain(|voter, _| waiting.contains(voter));
        for voter in waiting {
            if self.now - *self.sent_at.entry(voter).or_insert(self.now) >= after {
                self.sent_at.remove(&voter);
                self.node.report_snapshot(voter, SnapshotStatus::Finish);
            }
        }
    }

    /// Returns whether `message` is a late rejection of entries that the follower is known to have.
    ///
    /// While probing, raft-rs would move back below the matched index and then wait forever for a response (raft-rs
    /// #555).
    pub(super) fn is_stale_rejection(&self, message: &Message) -> bool {
        let raft = &self.node.raft;
        message.get_msg_type() == MessageType::MsgAppendResponse
            && message.reject
            && message.request_snapshot == INVALID_INDEX
            && raft.state == StateRole::Leader
            && message.term == raft.term
            && raft
                .prs()
                .get(message.from)
                .is_some_and(|progress| message.index <= progress.matched || message.reject_hint < progress.matched)
    }
}

/// The follower's side of snapshots.
impl Replica {
    /// Intercepts messages while this replica has no state. Returns whether `message` was consumed.
    ///
    /// Such a replica cannot replay the log, which does not contain the initial membership, so it requests a snapshot.
    /// It also does not vote unless it is an initial member, because a candidate might count the vote.
    pub(super) fn intercept_while_stateless(&mut self, message: &Message) -> bool {
        if self.node.raft.prs().iter().next().is_some() {
            return false;
        }

        match message.get_msg_type() {
            // raft-rs itself responds to a leader from an older term.
            MessageType::MsgAppend if message.term < self.node.raft.term => false,
            MessageType::MsgAppend => {
                let mut response = Message {
                    to: message.from,
                    from: self.node.raft.id,
                    term: message.term,
                    index: message.index,
                    reject: true,
                    request_snapshot: 1,
                    priority: self.incarnation(),
                    ..Default::default()
                };
                response.set_msg_type(MessageType::MsgAppendResponse);
                self.outbox.push(response);
                true
            }
            MessageType::MsgRequestVote | MessageType::MsgRequestPreVote => !self.members().contains(self.node.raft.id),
            MessageType::MsgTimeoutNow => true,
            _ => false,
        }
    }

    /// Returns whether the snapshot in `message` must be fetched. raft-rs responds to all other snapshots immediately.
    pub(super) fn needs_snapshot(&self, message: &Message) -> bool {
        let raft = &self.node.raft;
        let metadata = message.get_snapshot().get_metadata();
        message.term >= raft.term
            && metadata.index > raft.raft_log.committed
            && !raft.raft_log.match_term(metadata.index, metadata.term)
    }

    pub(crate) fn install(&mut self, index: u64, keyspace: u64) {
        match &mut self.pending_snapshot {
            Some(pending) if pending.index() == index && pending.keyspace.is_none() => {
                pending.keyspace = Some(keyspace)
            }
            // The fetch was abandoned, or another keyspace has already completed it.
            _ => self.discarded.push(keyspace),
        }
        self.try_install();
    }

    pub(crate) fn abandon_fetch(&mut self) {
        if self.pending_snapshot.as_ref().is_some_and(|pending| pending.keyspace.is_none()) {
            self.pending_snapshot = None;
        }
    }

    /// Passes the pending snapshot to raft-rs once it is durable. A snapshot from an older term waits until a leader is
    /// known.
    pub(crate) fn try_install(&mut self) {
        let raft = &self.node.raft;
        let Some(keyspace) = self.pending_snapshot.as_ref().and_then(|pending| pending.keyspace) else { return };
        let Some(mut pending) =
            self.pending_snapshot.take_if(|pending| pending.message.term >= raft.term || raft.leader_id != 0)
        else {
            return;
        };

        if pending.message.term < raft.term {
            // The snapshot holds only committed data, so the current leader could equally have sent it.
            (pending.message.term, pending.message.from) = (raft.term, raft.leader_id);
        }

        // raft-rs may ignore the snapshot, for example because the log has caught up in the meantime.
        let taken = raft.leader_id != raft.id && self.node.step(pending.message).is_ok();
        if taken && self.node.snap().is_some() {
            self.installing = Some(keyspace);
        } else {
            self.discarded.push(keyspace);
        }
    }
}

#[cfg(test)]
impl Replica {
    /// Returns the leader's matched index and next index for a follower.
    pub(crate) fn progress(&self, node: u64) -> (u64, u64) {
        let progress = self.node.raft.prs().get(node).expect("a member");
        (progress.matched, progress.next_idx)
    }
}
