//! Drives merges, in which a shard joins another shard's Raft group.
//!
//! The leader of the target group freezes the shard, confirms the freeze on every replica, commits the decision in the
//! meta group and then commits a `Join` command in the target group's log.
//!
//! Reads and writes of the frozen shard wait until the merge ends. A merge is therefore cancelled if any replica does
//! not respond, and is meant for lightly loaded groups.

use std::{
    sync::Arc,
    time::{Duration, Instant},
};

use futures::future::join_all;
use galoo_cluster::meta::{merging, range};
use galoo_proto::{
    NodeId, ShardId,
    command::{Freeze, Join, Thaw, command, outcome},
    meta::{CancelMerge, DecideMerge, Merge, MergeStep, PlanMerge, SettleMerge, ShardRecord, meta_command::Body},
};
use galoo_storage::shard;
use tokio::task::spawn_blocking;
use tracing::{info, warn};

use super::members::AnyShard;
use crate::{Node, NodeError, error::unexpected};

/// Interval between checks for pending merges.
const RECONCILE_INTERVAL: Duration = Duration::from_millis(250);
/// Interval between checks that every replica is frozen.
const ASK_EVERY: Duration = Duration::from_millis(50);
/// The merge is cancelled if not every replica confirms the freeze within this time.
const FROZEN_TIME_MAX: Duration = Duration::from_secs(5);

impl Node {
    /// Drives pending merges for as long as the node runs.
    pub(crate) async fn reconcile_merges(self: Arc<Self>) {
        let mut any = AnyShard::default();
        loop {
            tokio::time::sleep(RECONCILE_INTERVAL).await;
            let state = self.meta();
            if !any.is(&state, |shard| merging(shard).is_some()) {
                continue;
            }
            for (shard, merge) in state.shards().filter_map(|shard| Some((shard, merging(shard)?))) {
                let (id, into) = (ShardId(shard.id), ShardId(merge.into));
                let is_mine = self.leads(if merge.step() == MergeStep::MergeCancelled { id } else { into });
                if is_mine && let Err(failure) = self.advance_merge(shard, merge).await {
                    warn!(shard = %id, %into, %failure, "shard merge step failed; retrying");
                }
            }
        }
    }

    async fn advance_merge(self: &Arc<Self>, shard: &ShardRecord, merge: &Merge) -> Result<(), NodeError> {
        let (id, into, number) = (ShardId(shard.id), ShardId(merge.into), merge.number);
        match merge.step() {
            MergeStep::MergePlanned => {
                let state = self.meta();
                if !state.are_together(shard, merge.into) {
                    let moves = |shard| state.shard(shard).is_some_and(|shard| !shard.wanted.is_empty());
                    // The target group has moved since the merge was planned.
                    return if moves(id) || moves(into) { Ok(()) } else { self.cancel_merge(id).await.map(drop) };
                }
                // Wait until the shard has applied its earlier splits.
                if self.range(id) != Some(range(shard)) {
                    return Ok(());
                }
                let is_away = |node: NodeId| self.transport.peer(node).is_none_or(|peer| !peer.is_connected());
                let mut others = shard.voters.iter().copied().map(NodeId).filter(|node| *node != self.identity.node());
                if let Some(node) = others.find(|node| is_away(*node)) {
                    warn!(shard = %id, %into, %node, "shard merge cancelled: a replica is disconnected");
                    return self.cancel_merge(id).await.map(drop);
                }
                // Flush all replicas before the freeze, to keep it short. The second pass flushes writes made during
                // the first.
                for _ in 0..2 {
                    self.is_frozen_everywhere(shard, number).await;
                }
                let began = Instant::now();
                self.propose(id, command::Body::Freeze(Freeze { merge: number })).await?;
                while !self.is_frozen_everywhere(shard, number).await {
                    if began.elapsed() >= FROZEN_TIME_MAX {
                        warn!(shard = %id, %into, "shard merge cancelled: a replica did not confirm the freeze");
                        return self.cancel_merge(id).await.map(drop);
                    }
                    tokio::time::sleep(ASK_EVERY).await;
                }
                self.change_shard(Body::DecideMerge(DecideMerge { shard: shard.id, merge: number })).await?;
                self.join(shard.id, merge).await?;
                info!(shard = %id, %into, frozen_for = ?began.elapsed(), "shard merge completed");
                Ok(())
            }
            MergeStep::MergeDecided => self.join(shard.id, merge).await,
            MergeStep::MergeCancelled => {
                self.propose(id, command::Body::Thaw(Thaw { merge: number })).await?;
                self.change_shard(Body::SettleMerge(SettleMerge { shard: shard.id, merge: number })).await.map(drop)
            }
            MergeStep::MergeDone => Ok(()),
        }
    }

    /// Commits a decided merge in the target group's log, then marks it as complete in the meta group.
    async fn join(self: &Arc<Self>, shard: u64, merge: &Merge) -> Result<(), NodeError> {
        let join = Join { shard, merge: merge.number };
        let outcome = self.propose(ShardId(merge.into), command::Body::Join(join)).await?;
        let Some(outcome::Result::MergeStepped(_)) = outcome.result else {
            return Err(unexpected(ShardId(merge.into), &outcome));
        };
        self.change_shard(Body::SettleMerge(SettleMerge { shard, merge: merge.number })).await.map(drop)
    }

    /// Returns whether a shard is durably frozen for `merge` on every replica. Each replica flushes its engine.
    async fn is_frozen_everywhere(&self, shard: &ShardRecord, merge: u64) -> bool {
        let id = ShardId(shard.id);
        let asked = shard.voters.iter().copied().map(NodeId).map(async |node| {
            if node == self.identity.node() {
                return self.is_frozen_for_merge(id, merge).await.unwrap_or(false);
            }
            match self.transport.peer(node) {
                Some(peer) => peer.merge_ready(id, merge).await.unwrap_or(false),
                None => false,
            }
        });
        join_all(asked).await.into_iter().all(|still| still)
    }

    /// Flushes the engine and returns whether this node's replica of a shard is frozen for `merge`.
    pub async fn is_frozen_for_merge(&self, shard: ShardId, merge: u64) -> Result<bool, NodeError> {
        // The barrier makes a follower apply all committed entries at once.
        self.barrier(shard).await?;
        let Some(keyspace) = self.keyspace(shard) else { return Ok(false) };
        let engine = self.engine.clone();
        let asked = spawn_blocking(move || {
            engine.flush()?;
            shard::is_frozen_for_merge(engine.as_ref(), keyspace, merge)
        });
        Ok(asked.await.map_err(|_| NodeError::Stopping)??)
    }

    /// Starts merging `shard` into the group of `into`. Does not wait; the shard's record shows the progress.
    pub async fn plan_merge(self: &Arc<Self>, shard: ShardId, into: ShardId) -> Result<ShardRecord, NodeError> {
        self.change_shard(Body::PlanMerge(PlanMerge { shard: shard.0, into: into.0 })).await
    }

    /// Cancels a merge that is not yet decided.
    pub async fn cancel_merge(self: &Arc<Self>, shard: ShardId) -> Result<ShardRecord, NodeError> {
        self.change_shard(Body::CancelMerge(CancelMerge { shard: shard.0 })).await
    }
}
