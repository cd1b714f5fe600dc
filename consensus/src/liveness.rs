//! Node liveness: the node-level heartbeats that let groups hibernate.
//!
//! A hibernating group sends no messages (see `replica/hibernation.rs`). Instead, each node sends one small message per
//! heartbeat interval to each peer. For all hibernating groups at once, it shows that the sender is alive and still
//! supports the receiver's leases:
//!
//! ```text
//! MsgHeartbeat of GroupId::NODES
//!     term           the sender's node epoch; changes when the sender may have forgotten which groups hibernate
//!     index          the sender's count of lease support withdrawals from the receiver; grows when a replica wakes
//!                    that the receiver may believe to be hibernating
//!     log_term       the send time, by the sender's boot clock
//!     commit         the newest `log_term` that the sender has received from the receiver
//!     reject_hint    the receiver's node epoch at that time
//! ```
//!
//! The sender makes a lease promise for every hibernating group that the receiver leads, as a heartbeat response does
//! for an active group ([`crate::lease`]). The leader compares the epoch and the withdrawal count to check that this
//! promise still covers a follower that reported earlier that it hibernates.

use std::collections::BTreeMap;

use raft::eraftpb::{Message, MessageType};

use crate::{
    GroupId,
    lease::{BootTime, LeasePromise},
    raft_loop::Timing,
};

/// Identifies one period of a node's support for the leases of another node's hibernating groups.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) struct LeaseSupport {
    epoch: u64,
    withdrawn: u64,
}

impl LeaseSupport {
    /// Returns the lease support under which a follower reported that it hibernates.
    pub(crate) fn of(message: &Message) -> Self {
        Self { epoch: message.log_term, withdrawn: message.reject_hint }
    }
}

/// The liveness state of another node.
struct Peer {
    /// The lease support in the peer's latest message.
    support: LeaseSupport,
    /// The send time of that message, by the peer's clock.
    last_sent_at: BootTime,
    /// The send time of the newest message that the peer has acknowledged, by this node's clock.
    acknowledged: BootTime,
    silent_ticks: usize,
    /// This node's lease promise for all hibernating groups that the peer leads.
    promise: LeasePromise,
    /// The number of times this node has withdrawn its lease support from the peer.
    withdrawn: u64,
}

/// Tracks the liveness of all nodes that share a group with this node.
pub(crate) struct NodeLiveness {
    node: u64,
    epoch: u64,
    heartbeat_ticks: usize,
    silent_ticks_max: usize,
    ticks: usize,
    is_due: bool,
    peers: BTreeMap<u64, Peer>,
}

/// The change in a peer's liveness that a message reveals.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum LivenessChange {
    /// The peer is still live and in the same epoch.
    Unchanged,
    /// The peer was silent or has a new epoch, so it may have forgotten which groups hibernate.
    SupportReset,
}

impl NodeLiveness {
    pub(crate) fn new(node: u64, timing: &Timing) -> Self {
        let Timing { election_ticks, heartbeat_ticks, epoch, .. } = *timing;
        let silent_ticks_max = election_ticks;
        let peers = BTreeMap::new();
        Self { node, epoch, heartbeat_ticks, silent_ticks_max, ticks: 0, is_due: false, peers }
    }

    /// Starts a new node epoch, because this node has lost the hibernation state of a group.
    pub(crate) fn start_new_epoch(&mut self) {
        self.epoch = self.epoch.wrapping_add(1);
    }

    fn peer(&mut self, node: u64) -> &mut Peer {
        self.peers.entry(node).or_insert_with(|| Peer {
            support: LeaseSupport::default(),
            last_sent_at: BootTime(0),
            acknowledged: BootTime(0),
            silent_ticks: 0,
            promise: LeasePromise::Until(BootTime(0)),
            withdrawn: 0,
        })
    }

    /// Returns whether a node has been silent for an election timeout. An unknown node is timed from this call.
    pub(crate) fn is_silent(&mut self, node: u64) -> bool {
        let ticks_max = self.silent_ticks_max;
        self.peer(node).silent_ticks >= ticks_max
    }

    /// Records that a message with this node epoch arrived from `node`.
    pub(crate) fn observe_epoch(&mut self, node: u64, epoch: u64) -> LivenessChange {
        let was_silent = self.is_silent(node);
        let peer = self.peer(node);
        peer.silent_ticks = 0;

        if peer.support.epoch == epoch {
            return if was_silent { LivenessChange::SupportReset } else { LivenessChange::Unchanged };
        }

        // The peer may have rebooted, which resets its clock.
        (peer.support, peer.last_sent_at, peer.acknowledged) =
            (LeaseSupport { epoch, withdrawn: 0 }, BootTime(0), BootTime(0));
        LivenessChange::SupportReset
    }

    /// Handles a peer's liveness message.
    pub(crate) fn receive(&mut self, message: &Message) -> LivenessChange {
        let change = self.observe_epoch(message.from, message.term);
        let epoch = self.epoch;
        let Some(peer) = self.peers.get_mut(&message.from) else { return change };

        // A message that was overtaken would roll the withdrawal count back.
        let sent_at = BootTime(message.log_term);
        if sent_at < peer.last_sent_at {
            return change;
        }

        (peer.last_sent_at, peer.support.withdrawn, peer.promise) = (sent_at, message.index, LeasePromise::Heard);

        // An acknowledgement addressed to an earlier epoch of this node refers to hibernation state that is lost.
        if message.reject_hint == epoch {
            peer.acknowledged = peer.acknowledged.max(BootTime(message.commit));
        }
        change
    }

    /// Advances time by one tick and returns the nodes that have just become silent.
    pub(crate) fn tick(&mut self) -> Vec<u64> {
        self.ticks += 1;
        self.is_due |= self.ticks.is_multiple_of(self.heartbeat_ticks);

        let mut silent = Vec::new();
        for (node, peer) in &mut self.peers {
            peer.silent_ticks = peer.silent_ticks.saturating_add(1);
            if peer.silent_ticks == self.silent_ticks_max {
                silent.push(*node);
            }
        }
        silent
    }

    /// Starts the pending lease promises and returns the liveness messages that are due.
    ///
    /// A promise thus starts after the peer's message was received and before it is acknowledged.
    pub(crate) fn ready_batch(&mut self, now: BootTime) -> Vec<Message> {
        self.peers.values_mut().for_each(|peer| peer.promise.begin(now));
        if !std::mem::take(&mut self.is_due) {
            return Vec::new();
        }

        let heartbeat = |(to, peer): (&u64, &Peer)| {
            let mut message = Message {
                from: self.node,
                to: *to,
                term: self.epoch,
                index: peer.withdrawn,
                log_term: now.0,
                commit: peer.last_sent_at.0,
                reject_hint: peer.support.epoch,
                ..Default::default()
            };
            message.set_msg_type(MessageType::MsgHeartbeat);
            message
        };
        self.peers.iter().map(heartbeat).collect()
    }

    /// Stamps outgoing hibernation messages with this node's epoch and withdrawal count.
    pub(crate) fn stamp_support(&self, messages: &mut [(GroupId, Message)]) {
        for (_, message) in messages.iter_mut().filter(|(_, message)| is_hibernation_message(message)) {
            message.log_term = self.epoch;
            message.reject_hint = self.peers.get(&message.to).map_or(0, |peer| peer.withdrawn);
        }
    }

    /// Returns this node's lease promise for the hibernating groups that `leader` leads.
    pub(crate) fn promise(&self, leader: u64) -> LeasePromise {
        self.peers.get(&leader).map_or(LeasePromise::Until(BootTime(0)), |peer| peer.promise)
    }

    /// Withdraws lease support from `leader`, because a replica woke that `leader` may believe to be hibernating.
    pub(crate) fn withdraw_support(&mut self, leader: u64) {
        if let Some(peer) = self.peers.get_mut(&leader) {
            peer.withdrawn += 1;
        }
    }

    /// Returns the send time of the newest message that `node` has acknowledged, if `support` is still current.
    pub(crate) fn acknowledged_at(&self, node: u64, support: LeaseSupport) -> Option<BootTime> {
        self.peers.get(&node).filter(|peer| peer.support == support).map(|peer| peer.acknowledged)
    }
}

/// Returns whether a message is a leader's request to hibernate or a follower's confirmation. Both carry the log's last
/// index, which ordinary heartbeats leave at 0.
pub(crate) fn is_hibernation_message(message: &Message) -> bool {
    matches!(message.get_msg_type(), MessageType::MsgHeartbeat | MessageType::MsgHeartbeatResponse)
        && message.index != 0
}
