//! Performs the steps of shard merges, which [`galoo_cluster::placement::merges`] decides.

use std::{
    sync::Arc,
    time::{Duration, Instant},
};

use futures::future::join_all;
use galoo_cluster::{
    meta::merging,
    placement::merges::{MergeAction, MergeAttempt, driven_by},
};
use galoo_proto::{
    NodeId, ShardId,
    command::{command, outcome},
    meta::{CancelMerge, PlanMerge, ShardRecord, meta_command::Body},
};
use galoo_storage::shard;
use tracing::{info, warn};

use super::members::AnyShard;
use crate::{NodeError, Placement, blocking, error::unexpected};

/// Interval between checks for pending merges.
const RECONCILE_INTERVAL: Duration = Duration::from_millis(250);
/// Interval between checks that every replica is frozen.
const POLL_INTERVAL: Duration = Duration::from_millis(50);

impl Placement {
    /// Drives pending merges for as long as the node runs.
    pub(crate) async fn reconcile_merges(self: Arc<Self>) {
        let mut any = AnyShard::default();
        loop {
            tokio::time::sleep(RECONCILE_INTERVAL).await;
            let state = self.local.meta();
            if !any.is(&state, |shard| merging(shard).is_some()) {
                continue;
            }
            for shard in state.shards().filter(|shard| merging(shard).is_some()) {
                let id = ShardId(shard.id);
                if let Err(failure) = self.advance_merge(id).await {
                    warn!(shard = %id, %failure, "shard merge step failed; retrying");
                }
            }
        }
    }

    /// Runs one attempt to finish the merge of a shard, if this node drives it.
    async fn advance_merge(self: &Arc<Self>, id: ShardId) -> Result<(), NodeError> {
        let state = self.local.meta();
        let origin = Instant::now();
        let Some(shard) = state.shard(id) else { return Ok(()) };
        if !driven_by(shard).is_some_and(|driver| self.local.leads(driver)) {
            return Ok(());
        }
        let is_connected = |node: NodeId| {
            node == self.local.identity().node()
                || self.local.transport().peer(node).is_some_and(|peer| peer.is_connected())
        };
        let mut next = MergeAttempt::begin(&state, shard, self.local.range(id), is_connected);
        while let Some(attempt) = next {
            let into = ShardId(attempt.merge().into);
            let number = attempt.merge().number;
            match attempt.action() {
                MergeAction::Flush => {
                    // The second pass flushes the writes that were made during the first.
                    for _ in 0..2 {
                        self.is_frozen_everywhere(shard, number).await;
                    }
                }
                MergeAction::Freeze(freeze) => {
                    self.dispatcher.propose(id, command::Body::Freeze(freeze)).await?;
                }
                MergeAction::PollFrozen => {
                    let all_frozen = self.is_frozen_everywhere(shard, number).await;
                    let polled = attempt.polled(all_frozen, origin.elapsed());
                    if polled.action() == MergeAction::PollFrozen {
                        tokio::time::sleep(POLL_INTERVAL).await;
                    }
                    next = Some(polled);
                    continue;
                }
                MergeAction::Decide(decide) => {
                    self.change_shard(Body::DecideMerge(decide)).await?;
                }
                MergeAction::Join(join) => {
                    let outcome = self.dispatcher.propose(into, command::Body::Join(join)).await?;
                    if !matches!(outcome.result, Some(outcome::Result::MergeStepped(_))) {
                        return Err(unexpected(into, &outcome));
                    }
                }
                MergeAction::Thaw(thaw) => {
                    self.dispatcher.propose(id, command::Body::Thaw(thaw)).await?;
                }
                MergeAction::Finalize(completion) => {
                    self.change_shard(Body::SettleMerge(completion)).await?;
                    if let Some(frozen_for) = attempt.frozen_for(origin.elapsed()) {
                        info!(shard = %id, %into, ?frozen_for, "shard merge completed");
                    }
                }
                MergeAction::Cancel(reason) => {
                    warn!(shard = %id, %into, %reason, "shard merge cancelled");
                    self.cancel_merge(id).await?;
                }
            }
            next = attempt.succeeded(origin.elapsed());
        }
        Ok(())
    }

    /// Returns whether a shard is durably frozen for `merge` on every replica. Each replica flushes its engine.
    async fn is_frozen_everywhere(&self, shard: &ShardRecord, merge: u64) -> bool {
        let id = ShardId(shard.id);
        let requests = shard.voters.iter().copied().map(NodeId).map(async |node| {
            if node == self.local.identity().node() {
                return self.is_frozen_for_merge(id, merge).await.unwrap_or(false);
            }
            match self.local.transport().peer(node) {
                Some(peer) => peer.merge_ready(id, merge).await.unwrap_or(false),
                None => false,
            }
        });
        join_all(requests).await.into_iter().all(|is_frozen| is_frozen)
    }

    /// Flushes the engine and returns whether this node's replica of a shard is frozen for `merge`.
    pub async fn is_frozen_for_merge(&self, shard: ShardId, merge: u64) -> Result<bool, NodeError> {
        // The barrier makes a follower apply all committed entries at once.
        self.dispatcher.wait_for_barrier(shard).await?;
        let Some(keyspace) = self.local.keyspace(shard) else { return Ok(false) };
        let engine = self.local.engine().clone();
        let task = blocking(move || {
            engine.flush()?;
            shard::is_frozen_for_merge(engine.as_ref(), keyspace, merge)
        });
        Ok(task.await??)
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
