//! Shard splits, from the plan to the decision.
//!
//! Every replica of the parent prepares the child shard by copying its data. The parent's leader then commits the
//! decision in the meta group. [`MetaState::splits_due`] lists the `Split` commands that follow in the parent's log.
//!
//! The leader waits until all replicas are prepared, or until a quorum is and [`READY_WAIT`] has passed. An unprepared
//! replica finishes the copy when it applies the split, and applies nothing else meanwhile.

use std::{collections::BTreeMap, time::Duration};

use galoo_proto::{
    ShardId,
    meta::{PlannedSplit, ShardRecord, SplitShard},
};

use crate::meta::MetaState;

/// How long the leader waits for all replicas to be prepared before it proceeds with a quorum.
pub const READY_WAIT: Duration = Duration::from_secs(30);

/// One node's progress with the planned splits of its replicas. It is lost in a restart, and the copies start again.
///
/// In each pass the caller first calls [`take_ended`](Self::take_ended). For each local shard it then follows
/// [`pending_copy`](Self::pending_copy) and [`pending_poll`](Self::pending_poll).
#[derive(Debug, Default)]
pub struct SplitCoordinator {
    /// The splits that this node has started to prepare, by parent shard.
    splits: BTreeMap<ShardId, LocalSplit>,
}

#[derive(Debug)]
struct LocalSplit {
    child: ShardId,
    /// The time at which the copy was complete.
    prepared_at: Option<Duration>,
}

/// A split that is no longer planned.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct EndedSplit {
    /// The shard that was to be split.
    pub parent: ShardId,
    /// The new shard.
    pub child: ShardId,
    /// Whether the caller must delete the copied data. A decided split keeps it until the split is applied.
    pub was_cancelled: bool,
}

impl SplitCoordinator {
    /// Returns whether this node tracks no split.
    pub fn is_idle(&self) -> bool {
        self.splits.is_empty()
    }

    /// Stops tracking the splits that were decided or cancelled, and returns them.
    pub fn take_ended(&mut self, state: &MetaState) -> Vec<EndedSplit> {
        let planned = |parent: ShardId| Some(ShardId(state.shard(parent)?.planned?.shard));
        let ended = self.splits.extract_if(.., |parent, split| planned(*parent) != Some(split.child));
        ended
            .map(|(parent, LocalSplit { child, .. })| EndedSplit {
                parent,
                child,
                was_cancelled: state.shard(child).is_none(),
            })
            .collect()
    }

    /// Returns the planned split of a local shard, if its data has yet to be copied. The caller copies some or all of
    /// it, and calls [`mark_prepared`](Self::mark_prepared) when the copy is complete.
    pub fn pending_copy(&mut self, parent: &ShardRecord) -> Option<PlannedSplit> {
        let planned = parent.planned?;
        let new = LocalSplit { child: ShardId(planned.shard), prepared_at: None };
        self.splits.entry(ShardId(parent.id)).or_insert(new).prepared_at.is_none().then_some(planned)
    }

    /// Records that the copy for the split of `parent` is complete on this node.
    pub fn mark_prepared(&mut self, parent: ShardId, now: Duration) {
        if let Some(split) = self.splits.get_mut(&parent) {
            split.prepared_at.get_or_insert(now);
        }
    }

    /// Returns whether this node has prepared `child`.
    pub fn is_prepared(&self, child: ShardId) -> bool {
        self.splits.values().any(|split| split.child == child && split.prepared_at.is_some())
    }

    /// Returns the child shard if this node `leads` the parent and is prepared itself. The caller asks all voters
    /// whether they have prepared that child, and passes the count to [`decide`](Self::decide).
    pub fn pending_poll(&self, parent: &ShardRecord, leads: bool) -> Option<ShardId> {
        let split = self.splits.get(&ShardId(parent.id))?;
        (leads && split.prepared_at.is_some()).then_some(split.child)
    }

    /// Returns the meta command that decides the split, if `prepared` voters are enough at the time `now`.
    pub fn decide(&self, parent: &ShardRecord, prepared: usize, now: Duration) -> Option<SplitShard> {
        let split = self.splits.get(&ShardId(parent.id))?;
        let (voters, waited) = (parent.voters.len(), now.saturating_sub(split.prepared_at?));
        let is_enough = prepared == voters || (prepared > voters / 2 && waited >= READY_WAIT);
        is_enough.then_some(SplitShard { shard: parent.id, child: split.child.0 })
    }
}
