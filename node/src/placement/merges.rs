//! Merges on this node: whoever leads the group that a shard is to join has it stand still, sees that it does so on every node, has the cluster
//! decide, and its log say so.
//!
//! Nobody answers for the shard's players meanwhile; commands and reads wait for that moment. So it is given up when a node does not answer:
//! a merge is for groups of which little is asked.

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

/// Between two looks whether any shard is to join another group.
const RECONCILE_INTERVAL: Duration = Duration::from_millis(250);
/// Between two questions whether it stands still everywhere.
const ASK_EVERY: Duration = Duration::from_millis(50);
/// So long it stands still at most until that is decided.
const FROZEN_TIME_MAX: Duration = Duration::from_secs(5);

impl Node {
    /// Sees to merges for as long as the node runs.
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
                    // The other group was moved since.
                    return if moves(id) || moves(into) { Ok(()) } else { self.cancel_merge(id).await.map(drop) };
                }
                // Its log is to know first what was split off from it.
                if self.range(id) != Some(range(shard)) {
                    return Ok(());
                }
                let is_away = |node: NodeId| self.transport.peer(node).is_none_or(|peer| !peer.is_connected());
                let mut others = shard.voters.iter().copied().map(NodeId).filter(|node| *node != self.identity.node());
                if let Some(node) = others.find(|node| is_away(*node)) {
                    warn!(shard = %id, %into, %node, "shard merge cancelled: a replica is disconnected");
                    return self.cancel_merge(id).await.map(drop);
                }
                // What is durable by now need not become so while it stands still; the second time it is what came during the first.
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

    /// Has the log of the group that a shard was decided to join say so.
    async fn join(self: &Arc<Self>, shard: u64, merge: &Merge) -> Result<(), NodeError> {
        let join = Join { shard, merge: merge.number };
        let outcome = self.propose(ShardId(merge.into), command::Body::Join(join)).await?;
        let Some(outcome::Result::MergeStepped(_)) = outcome.result else {
            return Err(unexpected(ShardId(merge.into), &outcome));
        };
        self.change_shard(Body::SettleMerge(SettleMerge { shard, merge: merge.number })).await.map(drop)
    }

    /// Whether a shard stands still for a merge on every node that holds it.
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

    /// Whether a shard stands still here for a merge, also after a crash.
    pub async fn is_frozen_for_merge(&self, shard: ShardId, merge: u64) -> Result<bool, NodeError> {
        // What its leader has committed is applied here at once.
        self.barrier(shard).await?;
        let Some(keyspace) = self.keyspace(shard) else { return Ok(false) };
        let engine = self.engine.clone();
        let asked = spawn_blocking(move || {
            engine.flush()?;
            shard::is_frozen_for_merge(engine.as_ref(), keyspace, merge)
        });
        Ok(asked.await.map_err(|_| NodeError::Stopping)??)
    }

    /// Has a shard join the group of another one. Returns at once: the shard's record shows when it has.
    pub async fn plan_merge(self: &Arc<Self>, shard: ShardId, into: ShardId) -> Result<ShardRecord, NodeError> {
        self.change_shard(Body::PlanMerge(PlanMerge { shard: shard.0, into: into.0 })).await
    }

    /// Gives up a merge that is not decided yet.
    pub async fn cancel_merge(self: &Arc<Self>, shard: ShardId) -> Result<ShardRecord, NodeError> {
        self.change_shard(Body::CancelMerge(CancelMerge { shard: shard.0 })).await
    }
}
