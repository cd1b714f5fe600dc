//! The change log: the changes of the cells in tracked families, numbered in the order in which a shard applies them.
//!
//! | module | responsibility |
//! |---|---|
//! | `apply` | appends to the log, trims it and erases players from it |
//! | `expiries` | schedules expiries, and adds them to the log |
//! | `read` | reads the log, and snapshots that continue into it |
//! | [`maintenance`] | plans the background steps |
//!
//! A change is stored under its player, so a subscription to one player, an erasure and a split each touch one key
//! range. A small *entry* under its sequence number locates it. Entries stay when their change leaves, so readers skip
//! those that locate nothing.
//!
//! Both halves of a split continue the parent's numbering, and shards never unite their ranges. A token range and a
//! sequence number therefore remain a valid position for ever.

pub(crate) mod apply;
pub(crate) mod expiries;
pub mod maintenance;
pub(crate) mod read;

use std::collections::BTreeSet;

use galoo_proto::data::{StateChange, state_change::Kind};

/// Selects changes. The default selects all.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct ChangeFilter {
    /// The players, or all if it is empty.
    pub players: BTreeSet<String>,
    /// The families, or all if it is empty. An erasure concerns every family.
    pub families: BTreeSet<String>,
}

impl ChangeFilter {
    pub(crate) fn takes_family(&self, family: &str) -> bool {
        self.families.is_empty() || self.families.contains(family)
    }

    pub(crate) fn takes(&self, change: &StateChange) -> bool {
        (self.players.is_empty() || self.players.contains(&change.player_id))
            && (change.kind() == Kind::Erasure || self.takes_family(&change.family))
    }
}

/// How far a subscriber has read a shard.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct ChangePosition {
    /// The last sequence number that has been read or skipped.
    pub seq: u64,
    /// During a snapshot: the key of the next cell, without its keyspace. It is empty before the first page.
    pub snapshot: Option<Vec<u8>>,
}

impl ChangePosition {
    /// The position before the first page of a snapshot.
    pub const SNAPSHOT: Self = Self { seq: 0, snapshot: Some(Vec::new()) };

    /// Returns the position after the change `seq`.
    pub fn after(seq: u64) -> Self {
        Self { seq, snapshot: None }
    }
}

/// The size at which a page ends.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct PageLimits {
    /// The maximum number of items, at least 1.
    pub items: usize,
    /// The maximum encoded size of the items, at least 1. The last item may exceed it.
    pub bytes: usize,
}

impl PageLimits {
    /// Returns whether a page of this size must end.
    pub fn are_reached(self, items: usize, bytes: usize) -> bool {
        items >= self.items || bytes >= self.bytes
    }
}

/// A page of a subscription. It may be empty although more changes follow.
#[derive(Clone, Debug, PartialEq)]
pub struct ChangePage {
    /// The changes, in order for each player.
    pub changes: Vec<StateChange>,
    /// The position after them.
    pub next: ChangePosition,
}

/// The reason why a subscriber may have missed changes.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum ChangeGap {
    /// Retention has deleted changes.
    #[error("changes were deleted at the end of their retention")]
    Trimmed,
    /// The family has not been tracked all the time.
    #[error("the tracking of family {0:?} was interrupted")]
    Interrupted(String),
}
