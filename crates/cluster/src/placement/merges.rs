//! Merges, in which a shard joins another shard's Raft group.
//!
//! The leader of the target group freezes the shard, confirms the freeze on every replica, commits the decision in the
//! meta group and then commits a `Join` command in the target group's log. The shard's own leader completes a cancelled
//! merge.
//!
//! ```text
//! step in the meta state    actions
//! planned                   Flush, Freeze, PollFrozen (repeated), Decide, Join, Finalize; or Cancel before Decide
//! decided                   Join, Finalize
//! cancelled                 Thaw, Finalize
//! ```
//!
//! Reads and writes of the frozen shard wait until the merge ends. A merge is therefore cancelled if any replica does
//! not respond, and is meant for lightly loaded groups.

use std::time::Duration;

use galoo_proto::{
    NodeId, ShardId, TokenRange,
    command::{Freeze, Join, Thaw},
    meta::{DecideMerge, Merge, MergeStep, SettleMerge, ShardRecord},
};

use super::members::is_moving;
use crate::meta::{MetaState, merging, range};

/// The merge is cancelled if not every replica confirms the freeze within this time.
pub const FROZEN_TIME_MAX: Duration = Duration::from_secs(5);

/// The I/O that a merge needs next.
#[derive(Clone, Copy, Debug, PartialEq)]
pub enum MergeAction {
    /// Flush the engine of every replica, which keeps the freeze short. Failures are ignored.
    Flush,
    /// Commit this command in the shard's own log.
    Freeze(Freeze),
    /// Ask every replica whether it is durably frozen, and report the result to [`MergeAttempt::polled`].
    PollFrozen,
    /// Commit this command in the meta group.
    Decide(DecideMerge),
    /// Commit this command in the target group's log.
    Join(Join),
    /// Commit this command in the shard's own log.
    Thaw(Thaw),
    /// Commit this command in the meta group.
    Finalize(SettleMerge),
    /// Commit the cancellation of the merge in the meta group.
    Cancel(CancelReason),
}

/// The reason why a node cancels a merge.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum CancelReason {
    /// The target group has moved since the merge was planned.
    #[error("the target group has moved to other nodes")]
    TargetMoved,
    /// A replica of the shard could not confirm a freeze.
    #[error("the replica on {0} is disconnected")]
    Disconnected(NodeId),
    /// [`FROZEN_TIME_MAX`] has passed.
    #[error("a replica did not confirm the freeze")]
    FreezeTimedOut,
}

/// Returns the shard whose leader drives the merge of `shard`, or `None` if no merge is in progress.
pub fn driven_by(shard: &ShardRecord) -> Option<ShardId> {
    let merge = merging(shard)?;
    Some(ShardId(if merge.step() == MergeStep::MergeCancelled { shard.id } else { merge.into }))
}

/// One node's attempt to finish a merge.
///
/// If an action fails or its outcome is unknown, the caller drops the attempt and begins a new one later.
#[derive(Clone, Copy, Debug, PartialEq)]
pub struct MergeAttempt {
    shard: u64,
    merge: Merge,
    action: MergeAction,
    /// The time at which this attempt started to freeze the shard.
    frozen_at: Option<Duration>,
}

impl MergeAttempt {
    /// Begins an attempt on the node that leads [`driven_by`]. Returns `None` if there is no merge or it must wait.
    ///
    /// `local_range` is the token range of this node's replica of the shard. `is_connected` must be true for this node.
    pub fn begin(
        state: &MetaState,
        shard: &ShardRecord,
        local_range: Option<TokenRange>,
        is_connected: impl Fn(NodeId) -> bool,
    ) -> Option<Self> {
        let merge = *merging(shard)?;
        let action = match merge.step() {
            MergeStep::MergePlanned if !state.are_together(shard, merge.into) => {
                if is_moving(shard) || state.shard(ShardId(merge.into)).is_some_and(is_moving) {
                    return None;
                }
                MergeAction::Cancel(CancelReason::TargetMoved)
            }
            // The shard must apply its earlier splits before it is frozen.
            MergeStep::MergePlanned if local_range != Some(range(shard)) => return None,
            MergeStep::MergePlanned => match shard.voters.iter().copied().map(NodeId).find(|node| !is_connected(*node))
            {
                Some(node) => MergeAction::Cancel(CancelReason::Disconnected(node)),
                None => MergeAction::Flush,
            },
            MergeStep::MergeDecided => MergeAction::Join(Join { shard: shard.id, merge: merge.number }),
            MergeStep::MergeCancelled => MergeAction::Thaw(Thaw { merge: merge.number }),
            MergeStep::MergeDone => return None,
        };
        Some(Self { shard: shard.id, merge, action, frozen_at: None })
    }

    /// Returns the merge as it was recorded when the attempt began.
    pub fn merge(&self) -> Merge {
        self.merge
    }

    /// Returns the action to perform now.
    pub fn action(&self) -> MergeAction {
        self.action
    }

    /// Returns the time since this attempt started to freeze the shard, if it did.
    pub fn frozen_for(&self, now: Duration) -> Option<Duration> {
        self.frozen_at.map(|frozen_at| now.saturating_sub(frozen_at))
    }

    /// Advances after the action has succeeded. Returns `None` if it was the last one.
    ///
    /// This does not advance [`MergeAction::PollFrozen`], which needs a result: see [`polled`](Self::polled).
    pub fn succeeded(mut self, now: Duration) -> Option<Self> {
        let (shard, merge) = (self.shard, self.merge.number);
        self.action = match self.action {
            MergeAction::Flush => {
                self.frozen_at = Some(now);
                MergeAction::Freeze(Freeze { merge })
            }
            MergeAction::Freeze(_) | MergeAction::PollFrozen => MergeAction::PollFrozen,
            MergeAction::Decide(_) => MergeAction::Join(Join { shard, merge }),
            MergeAction::Join(_) | MergeAction::Thaw(_) => MergeAction::Finalize(SettleMerge { shard, merge }),
            MergeAction::Finalize(_) | MergeAction::Cancel(_) => return None,
        };
        Some(self)
    }

    /// Advances after [`MergeAction::PollFrozen`]. If the action is unchanged, the caller waits and polls again.
    #[must_use]
    pub fn polled(mut self, all_frozen: bool, now: Duration) -> Self {
        assert_eq!(self.action, MergeAction::PollFrozen, "a merge is decided only after its freeze");
        if all_frozen {
            self.action = MergeAction::Decide(DecideMerge { shard: self.shard, merge: self.merge.number });
        } else if self.frozen_for(now).is_some_and(|frozen_for| frozen_for >= FROZEN_TIME_MAX) {
            self.action = MergeAction::Cancel(CancelReason::FreezeTimedOut);
        }
        self
    }
}
