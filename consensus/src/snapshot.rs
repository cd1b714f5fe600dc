//! State for a follower that needs what was cut off the log: offered by the leader, pulled by the follower.
//!
//! ```text
//!  leader's caller            leader                      follower                  follower's caller
//!                     <- wanted (to)
//!  freezes its state,
//!  offer(index, data) ->
//!                               MsgSnapshot(index, data) ->
//!                                                          holds it, fetch ->
//!                     <........................ pulls the frozen state .....................
//!  renew() with each part                                                             makes it durable in a
//!                                                                                     fresh place,
//!                                                          <- install(index, place)
//!                                                          one synced write: place, cut, clear, commit
//!                               <- MsgAppendResponse       installed ->               swaps the state machine
//!  <- released
//! ```
//!
//! Consensus carries no state itself: `data` names the frozen state for whoever pulls it. What is offered is committed,
//! so it may be installed whoever leads by then. An offer ends when all that were sent it have it, when nobody pulls for
//! a while, or when its caller withdraws it; a follower that still waits is then probed again, and a new offer is made.

use std::{cell::RefCell, collections::BTreeSet};

use bytes::Bytes;
use raft::eraftpb::{Message, Snapshot};

use crate::members::Members;

/// How much log is kept for those that lag, how long an offer stands, and when a group sleeps.
#[derive(Clone, Copy, Debug)]
pub struct Limits {
    /// A voter that is more entries behind is not waited for: the log is cut, and it gets a snapshot.
    pub lag_entries_max: u64,
    /// The same in bytes of entries, counted from the start of the process.
    pub lag_bytes_max: u64,
    /// An offer from which nobody pulls for so many ticks is given up. A voter that has just installed a snapshot, and
    /// every voter of a new leader, is waited for until it has made no progress for as long.
    pub idle_ticks_max: u64,
    /// An offer is given up after so many ticks however busy it is, and a voter that catches up is not waited for any
    /// longer: the log does not grow for ever.
    pub offer_ticks_max: u64,
    /// A follower that was sent a snapshot is asked again after so many ticks: the message or the answer may be lost.
    pub resend_ticks: u64,
    /// A group in which nothing has happened for so many ticks goes to sleep.
    pub hibernate_ticks: u64,
}

impl Default for Limits {
    fn default() -> Self {
        let (lag_entries_max, lag_bytes_max) = (100_000, 128 << 20);
        let (idle_ticks_max, offer_ticks_max, resend_ticks, hibernate_ticks) = (600, 36_000, 20, 50);
        Self { lag_entries_max, lag_bytes_max, idle_ticks_max, offer_ticks_max, resend_ticks, hibernate_ticks }
    }
}

/// A frozen state that followers may pull.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct SnapshotOffer {
    /// The index that the state has applied.
    pub index: u64,
    /// Names the frozen state; opaque to consensus.
    pub data: Bytes,
}

/// A state that this node's member needs and is to pull.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct SnapshotFetch {
    /// The node that offers it.
    pub from: u64,
    /// The index that the state has applied.
    pub index: u64,
    /// The term of that entry.
    pub term: u64,
    /// The offer's data.
    pub data: Bytes,
}

/// The offer was not taken: the group is not led here, or its log does not reach from what is offered onwards.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
#[error("snapshot offer rejected: this node does not lead the group, or the snapshot is too old")]
pub struct OfferRejected;

/// An offer while it stands.
pub(crate) struct ActiveOffer {
    pub(crate) offer: SnapshotOffer,
    term: u64,
    /// The members as of its index.
    members: Members,
    made_at: u64,
    used_at: u64,
    /// Nodes that were sent it and are not known to have it.
    sent: RefCell<BTreeSet<u64>>,
}

impl ActiveOffer {
    pub(crate) fn new(offer: SnapshotOffer, term: u64, members: Members, now: u64) -> Self {
        Self { offer, term, members, made_at: now, used_at: now, sent: RefCell::default() }
    }

    pub(crate) fn used(&mut self, now: u64) {
        self.used_at = now;
    }

    pub(crate) fn expired(&self, now: u64, limits: &Limits) -> bool {
        now - self.used_at > limits.idle_ticks_max || now - self.made_at > limits.offer_ticks_max
    }

    /// What raft-rs sends to a follower.
    pub(crate) fn send(&self, to: u64) -> Snapshot {
        self.sent.borrow_mut().insert(to);
        let mut snapshot = Snapshot { data: self.offer.data.clone(), ..Default::default() };
        let metadata = snapshot.mut_metadata();
        (metadata.index, metadata.term) = (self.offer.index, self.term);
        metadata.set_conf_state(self.members.state());
        snapshot
    }

    /// Takes the nodes among `has`, who hold the offered index, off those that wait; tells whether that was the last.
    pub(crate) fn served(&mut self, has: &[u64]) -> (Vec<u64>, bool) {
        let sent = self.sent.get_mut();
        let served: Vec<u64> = has.iter().copied().filter(|node| sent.remove(node)).collect();
        let last = !served.is_empty() && sent.is_empty();
        (served, last)
    }
}

/// A snapshot message that waits for its state to be pulled.
pub(crate) struct PendingSnapshot {
    pub(crate) message: Message,
    /// The caller was told to pull.
    pub(crate) told: bool,
    /// Where the state is, once it is durable there.
    pub(crate) keyspace: Option<u64>,
}

impl PendingSnapshot {
    pub(crate) fn new(message: Message) -> Self {
        Self { message, told: false, keyspace: None }
    }

    pub(crate) fn index(&self) -> u64 {
        self.message.get_snapshot().get_metadata().index
    }

    pub(crate) fn fetch(&self) -> SnapshotFetch {
        let snapshot = self.message.get_snapshot();
        let metadata = snapshot.get_metadata();
        SnapshotFetch {
            from: self.message.from,
            index: metadata.index,
            term: metadata.term,
            data: snapshot.data.clone(),
        }
    }
}
