//! Snapshots for a follower that needs truncated entries. The leader offers a snapshot, and the follower fetches it.
//!
//! ```text
//!  leader's caller            leader                      follower                  follower's caller
//!                     <- wanted (to)
//!  exports a snapshot,
//!  offer(index, data) ->
//!                               MsgSnapshot(index, data) ->
//!                                                          holds it, fetch ->
//!                     <........................ fetches the snapshot .......................
//!  renew_offer() for each part                                                        makes it durable in a
//!                                                                                     new keyspace,
//!                                                          <- install(index, keyspace)
//!                                                          one synced write: keyspace, truncation, clear, commit
//!                               <- MsgAppendResponse       installed ->               swaps the state machine
//!  <- released
//! ```
//!
//! This crate never transfers the state itself: `data` only identifies the snapshot for the node that fetches it. A
//! snapshot holds only committed data, so it may be installed even after a leader change.
//!
//! An offer ends when all its recipients have installed it, when it times out, or when the caller withdraws it. A
//! follower that is still waiting is then probed again, which leads to a new offer.

use std::{cell::RefCell, collections::BTreeSet};

use bytes::Bytes;
use raft::eraftpb::{Message, Snapshot};

use crate::members::Members;

/// Limits on log retention for lagging voters, on the lifetime of snapshot offers, and on idle time before hibernation.
#[derive(Clone, Copy, Debug)]
pub struct Limits {
    /// The log is not retained for a voter that lags by more entries, and the voter gets a snapshot. Default: 100,000.
    pub lag_entries_max: u64,
    /// The same limit in bytes of entries, counting only those appended since the process started. Default: 128 MiB.
    pub lag_bytes_max: u64,
    /// An offer expires after this many ticks without a fetch. Default: 600.
    ///
    /// A voter that has just installed a snapshot, and every voter of a new leader, is exempt from the lag limits until
    /// it has made no progress for this many ticks.
    pub idle_ticks_max: u64,
    /// The longest lifetime of an offer, and of an exemption from the lag limits. This bounds the log's growth.
    /// Default: 36,000.
    pub offer_ticks_max: u64,
    /// A follower that was sent a snapshot is probed after this many ticks, in case a message was lost. Default: 20.
    pub resend_ticks: u64,
    /// A group hibernates after this many idle ticks. Default: 50.
    pub hibernate_ticks: u64,
}

impl Default for Limits {
    fn default() -> Self {
        Self {
            lag_entries_max: 100_000,
            lag_bytes_max: 128 << 20,
            idle_ticks_max: 600,
            offer_ticks_max: 36_000,
            resend_ticks: 20,
            hibernate_ticks: 50,
        }
    }
}

/// A snapshot that followers may fetch.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct SnapshotOffer {
    /// The snapshot's applied index.
    pub index: u64,
    /// Identifies the snapshot. Opaque to this crate.
    pub data: Bytes,
}

/// A snapshot that this node's replica needs and that the caller must fetch.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct SnapshotFetch {
    /// The node that offers the snapshot.
    pub from: u64,
    /// The snapshot's applied index.
    pub index: u64,
    /// The term of the entry at `index`.
    pub term: u64,
    /// The offer's [`SnapshotOffer::data`].
    pub data: Bytes,
}

/// The offer was rejected: this node is not the leader, or the snapshot predates the log's start or the last membership
/// change.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
#[error("snapshot offer rejected: this node does not lead the group, or the snapshot is too old")]
pub struct OfferRejected;

/// The leader's state for its current snapshot offer.
pub(crate) struct ActiveOffer {
    pub(crate) offer: SnapshotOffer,
    term: u64,
    /// The membership at the snapshot's index.
    members: Members,
    made_at: u64,
    used_at: u64,
    /// Nodes that were sent the offer and are not yet known to have installed it.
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

    /// Returns the raft-rs snapshot to send to `to`, and records `to` as a recipient.
    pub(crate) fn send(&self, to: u64) -> Snapshot {
        self.sent.borrow_mut().insert(to);
        let mut snapshot = Snapshot { data: self.offer.data.clone(), ..Default::default() };
        let metadata = snapshot.mut_metadata();
        (metadata.index, metadata.term) = (self.offer.index, self.term);
        metadata.set_conf_state(self.members.state());
        snapshot
    }

    /// Removes the nodes in `has`, which have reached the offered index, from the waiting recipients. Returns the
    /// removed nodes and whether they were the last ones.
    pub(crate) fn served(&mut self, has: &[u64]) -> (Vec<u64>, bool) {
        let sent = self.sent.get_mut();
        let served: Vec<u64> = has.iter().copied().filter(|node| sent.remove(node)).collect();
        let last = !served.is_empty() && sent.is_empty();
        (served, last)
    }
}

/// A snapshot message that is held back until its data has been fetched.
pub(crate) struct PendingSnapshot {
    pub(crate) message: Message,
    /// Whether the fetch was reported to the caller.
    pub(crate) is_reported: bool,
    /// The keyspace that holds the snapshot, once it is durable.
    pub(crate) keyspace: Option<u64>,
}

impl PendingSnapshot {
    pub(crate) fn new(message: Message) -> Self {
        Self { message, is_reported: false, keyspace: None }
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
