//! What nodes tell each other of themselves, so that groups can sleep.
//!
//! A group in which nothing happens sends nothing (`replica/sleep.rs`). That its leader's node lives, and that the others stay
//! with it, is told for all such groups together, by one small message from each node to each other one and interval:
//!
//! ```text
//! MsgHeartbeat of GroupId::NODES
//!     term           the sender's life: another number once it may not know any more which groups sleep
//!     index          its pledge to the receiver: another number once a member woke that the receiver may think asleep
//!     log_term       when it was sent, by the sender's boot clock
//!     commit         the newest `log_term` that the sender has from the receiver,
//!     reject_hint    and the receiver's life then
//! ```
//!
//! Whoever sends such a message stays with the receiver for a while, in every group that the receiver leads and that sleeps:
//! what a heartbeat does for a group that is awake ([`crate::lease`]). The leader knows by life and pledge whether that still
//! holds for a member that once said that it sleeps.

use std::collections::BTreeMap;

use raft::eraftpb::{Message, MessageType};

use crate::{
    GroupId,
    lease::{BootTime, LeasePromise},
    raft_loop::Timing,
};

/// Names what a node promises to another one for all groups that sleep.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) struct LeaseSupport {
    epoch: u64,
    withdrawn: u64,
}

impl LeaseSupport {
    /// The pledge under which a member said that it sleeps.
    pub(crate) fn of(message: &Message) -> Self {
        Self { epoch: message.log_term, withdrawn: message.reject_hint }
    }
}

/// Another node.
struct Peer {
    /// What it said last.
    support: LeaseSupport,
    /// When it sent that, by its clock.
    heard: BootTime,
    /// When the newest message left here that it has answered, by this node's clock.
    answered: BootTime,
    silent_ticks: usize,
    /// To all groups that it leads and that sleep.
    promise: LeasePromise,
    /// How often this node withdrew that from one of them.
    withdrawn: u64,
}

/// All other nodes with which this one shares groups.
pub(crate) struct NodeLiveness {
    node: u64,
    epoch: u64,
    heartbeat_ticks: usize,
    silent_ticks_max: usize,
    ticks: usize,
    is_due: bool,
    peers: BTreeMap<u64, Peer>,
}

/// What became of another node.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum LivenessChange {
    /// It goes on as it did.
    Unchanged,
    /// It was silent, or may not know any more which groups sleep.
    SupportReset,
}

impl NodeLiveness {
    pub(crate) fn new(node: u64, timing: &Timing) -> Self {
        let Timing { election_ticks, heartbeat_ticks, epoch, .. } = *timing;
        let (silent_ticks_max, peers) = (election_ticks, BTreeMap::new());
        Self { node, epoch, heartbeat_ticks, silent_ticks_max, ticks: 0, is_due: false, peers }
    }

    /// This node does not know any more of some group that it sleeps.
    pub(crate) fn forget(&mut self) {
        self.epoch = self.epoch.wrapping_add(1);
    }

    fn peer(&mut self, node: u64) -> &mut Peer {
        self.peers.entry(node).or_insert_with(|| Peer {
            support: LeaseSupport::default(),
            heard: BootTime(0),
            answered: BootTime(0),
            silent_ticks: 0,
            promise: LeasePromise::Until(BootTime(0)),
            withdrawn: 0,
        })
    }

    /// Whether a node is silent. One of which nothing is known is given the time to say something.
    pub(crate) fn is_silent(&mut self, node: u64) -> bool {
        let ticks_max = self.silent_ticks_max;
        self.peer(node).silent_ticks >= ticks_max
    }

    /// Takes a node's life from what it says.
    pub(crate) fn meet(&mut self, node: u64, epoch: u64) -> LivenessChange {
        let was_silent = self.is_silent(node);
        let peer = self.peer(node);
        peer.silent_ticks = 0;
        if peer.support.epoch == epoch {
            return if was_silent { LivenessChange::SupportReset } else { LivenessChange::Unchanged };
        }
        // Its clock may have begun anew as well.
        (peer.support, peer.heard, peer.answered) = (LeaseSupport { epoch, withdrawn: 0 }, BootTime(0), BootTime(0));
        LivenessChange::SupportReset
    }

    /// Takes what another node says of itself.
    pub(crate) fn hear(&mut self, message: &Message) -> LivenessChange {
        let fate = self.meet(message.from, message.term);
        let epoch = self.epoch;
        let Some(peer) = self.peers.get_mut(&message.from) else { return fate };
        let sent_at = BootTime(message.log_term);
        if sent_at < peer.heard {
            return fate;
        }
        (peer.heard, peer.support.withdrawn, peer.promise) = (sent_at, message.index, LeasePromise::Heard);
        if message.reject_hint == epoch {
            peer.answered = peer.answered.max(BootTime(message.commit));
        }
        fate
    }

    /// Returns the nodes that have just been silent for too long.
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

    /// What is to be told to others. Promises begin with the turn after what was heard, and before it is answered.
    pub(crate) fn ready_batch(&mut self, now: BootTime) -> Vec<Message> {
        self.peers.values_mut().for_each(|peer| peer.promise.begin(now));
        if !std::mem::take(&mut self.is_due) {
            return Vec::new();
        }
        let tell = |(to, peer): (&u64, &Peer)| {
            let mut message = Message {
                from: self.node,
                to: *to,
                term: self.epoch,
                index: peer.withdrawn,
                log_term: now.0,
                commit: peer.heard.0,
                reject_hint: peer.support.epoch,
                ..Default::default()
            };
            message.set_msg_type(MessageType::MsgHeartbeat);
            message
        };
        self.peers.iter().map(tell).collect()
    }

    /// Puts into messages that speak of sleep whose they are, and under which pledge.
    pub(crate) fn sign(&self, messages: &mut [(GroupId, Message)]) {
        for (_, message) in messages.iter_mut().filter(|(_, message)| is_hibernation_message(message)) {
            message.log_term = self.epoch;
            message.reject_hint = self.peers.get(&message.to).map_or(0, |peer| peer.withdrawn);
        }
    }

    /// What this node has promised to a leader's node for the groups that sleep.
    pub(crate) fn promise(&self, leader: u64) -> LeasePromise {
        self.peers.get(&leader).map_or(LeasePromise::Until(BootTime(0)), |peer| peer.promise)
    }

    /// A member goes its own way that its leader may think asleep.
    pub(crate) fn withdraw(&mut self, leader: u64) {
        if let Some(peer) = self.peers.get_mut(&leader) {
            peer.withdrawn += 1;
        }
    }

    /// When the newest message was sent that a node has answered while it stood by this pledge.
    pub(crate) fn answered(&self, node: u64, support: LeaseSupport) -> Option<BootTime> {
        self.peers.get(&node).filter(|peer| peer.support == support).map(|peer| peer.answered)
    }
}

/// Whether a leader calls its group to sleep with a message, or a member answers that it sleeps: both name the log's last index,
/// which heartbeats otherwise do not.
pub(crate) fn is_hibernation_message(message: &Message) -> bool {
    matches!(message.get_msg_type(), MessageType::MsgHeartbeat | MessageType::MsgHeartbeatResponse)
        && message.index != 0
}
