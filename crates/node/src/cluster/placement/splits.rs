//! Performs the steps of shard splits, which [`galoo_cluster::placement::splits`] decides.

use std::{
    sync::Arc,
    time::{Duration, Instant},
};

use futures::future::join_all;
use galoo_cluster::{machine::Machine, meta::split_off, placement::splits::SplitCoordinator};
use galoo_consensus::GroupId;
use galoo_proto::{
    NodeId, ShardId, Token,
    command::{Split, command::Body},
    meta::{self, CancelSplit, PlanSplit, PlannedSplit, ShardRecord, SplitShard, meta_outcome},
    peer::SplitReadyRequest,
};
use tracing::{info, warn};

use super::members::AnyShard;
use crate::{NodeError, Placement, blocking};

/// Interval between checks for planned splits.
const RECONCILE_INTERVAL: Duration = Duration::from_millis(250);
/// Bytes copied to the child shard between two commands.
const PIECE_BYTES: usize = 256 << 10;
/// After each piece, the copy pauses for this multiple of the time that the piece took.
const REST: u32 = 3;

impl Placement {
    /// Drives planned splits for as long as the node runs.
    pub(crate) async fn reconcile_splits(self: Arc<Self>) {
        let mut splits = SplitCoordinator::default();
        let origin = Instant::now();
        let mut splitting = AnyShard::default();
        loop {
            tokio::time::sleep(RECONCILE_INTERVAL).await;
            let state = self.local.meta();
            if !splitting.is(&state, |shard| shard.planned.is_some() || shard.parent != 0) && splits.is_idle() {
                continue;
            }
            for ended in splits.take_ended(&state) {
                self.lock_ready().remove(&ended.child);
                if ended.was_cancelled {
                    self.with_shard(ended.parent, |shard| shard.stop_copying()).await;
                }
            }
            for shard in state.shards().filter(|shard| shard.planned.is_some()) {
                let id = ShardId(shard.id);
                if self.local.keyspace(id).is_none() {
                    continue;
                }
                if let Some(planned) = splits.pending_copy(shard)
                    && self.make_ready(id, planned).await
                {
                    self.lock_ready().insert(ShardId(planned.shard));
                    splits.mark_prepared(id, origin.elapsed());
                }
                let Some(child) = splits.pending_poll(shard, self.local.leads(id)) else { continue };
                let prepared = self.ready_nodes(shard, SplitReadyRequest { child: child.0, flush: false }).await;
                if let Some(split) = splits.decide(shard, prepared, origin.elapsed()) {
                    self.ready_nodes(shard, SplitReadyRequest { child: child.0, flush: true }).await;
                    self.decide_split(split).await;
                }
            }
            self.record_splits().await;
        }
    }

    fn lock_ready(&self) -> std::sync::MutexGuard<'_, std::collections::HashSet<ShardId>> {
        self.split_ready.lock().expect("split readiness lock poisoned")
    }

    /// Returns whether this node has prepared `child`. Flushes the engine first if `flush` is true.
    pub async fn split_ready(&self, SplitReadyRequest { child, flush }: SplitReadyRequest) -> bool {
        if flush {
            self.flush_for(ShardId(child)).await;
        }
        self.lock_ready().contains(&ShardId(child))
    }

    /// Flushes the engine. A child shard opens only when its data is durable, so this shortens the final flush.
    async fn flush_for(&self, child: ShardId) {
        let engine = self.local.engine().clone();
        if let Ok(Err(failure)) = blocking(move || engine.flush()).await {
            warn!(%child, %failure, "failed to flush the data copied for a split");
        }
    }

    /// Runs `job` on a shard between two commands. Returns `None` if the shard is not on this node or the job fails.
    async fn with_shard<T: Send + 'static>(
        &self,
        shard: ShardId,
        job: impl FnOnce(&mut galoo_storage::shard::Shard) -> galoo_storage::Result<T> + Send + 'static,
    ) -> Option<T> {
        let job = |machine: &mut Machine| match machine {
            Machine::Shard(shard) => job(shard).map(Some),
            Machine::Meta(_) => Ok(None),
        };
        match self.local.driver().with_machine(GroupId(shard.0), job).await? {
            Ok(done) => done,
            Err(failure) => {
                warn!(%shard, %failure, "failed to prepare a shard split; retrying");
                None
            }
        }
    }

    /// Copies the child shard's data in pieces. Returns whether the copy is complete.
    async fn make_ready(&self, shard: ShardId, planned: PlannedSplit) -> bool {
        let child = ShardId(planned.shard);
        let start = Token(planned.start);
        let began = Instant::now();
        let is_planned =
            || self.local.meta_watch().borrow().shard(shard).and_then(|record| record.planned) == Some(planned);
        while is_planned() {
            let started = Instant::now();
            match self.with_shard(shard, move |shard| shard.advance_copy(child, start, PIECE_BYTES)).await {
                None => return false,
                Some(false) => {
                    self.flush_for(child).await;
                    info!(%shard, %child, took = ?began.elapsed(), "shard split prepared");
                    return true;
                }
                Some(true) => tokio::time::sleep(started.elapsed() * REST).await,
            }
        }
        false
    }

    /// Queries all replicas of a shard concurrently and returns how many are prepared.
    async fn ready_nodes(&self, shard: &ShardRecord, request: SplitReadyRequest) -> usize {
        let requests =
            shard.voters.iter().copied().map(NodeId).map(async |node| match self.local.transport().peer(node) {
                Some(peer) => peer.split_ready(request).await.unwrap_or(false),
                None => node == self.local.identity().node() && self.split_ready(request).await,
            });
        join_all(requests).await.into_iter().filter(|ready| *ready).count()
    }

    /// Commits the split in the meta group and immediately afterwards in the parent's log. The child's players are
    /// unavailable between the two.
    async fn decide_split(self: &Arc<Self>, split: SplitShard) {
        let shard = ShardId(split.shard);
        match self
            .dispatcher
            .propose_meta(meta::meta_command::Body::SplitShard(split))
            .await
            .map(|outcome| outcome.result)
        {
            Ok(Some(meta_outcome::Result::Shard(child))) => self.record_split(shard, split_off(&child)).await,
            // The split was cancelled, or a previous leader completed it.
            Ok(_) => {}
            Err(failure) => warn!(%shard, %failure, "failed to commit a split to the meta group; retrying"),
        }
    }

    /// Proposes the decided splits that are missing from the logs of the shards that this node leads.
    async fn record_splits(self: &Arc<Self>) {
        let state = self.local.meta_watch().borrow().clone();
        let has = |shard, token| {
            self.local.leads(shard) && self.local.range(shard).is_some_and(|range| range.contains(token))
        };
        for (parent, split) in state.splits_due(has) {
            self.record_split(parent, split).await;
        }
    }

    async fn record_split(self: &Arc<Self>, parent: ShardId, split: Split) {
        let child = ShardId(split.shard);
        match self.dispatcher.propose(parent, Body::Split(split)).await {
            Ok(_) => info!(%parent, %child, "shard split completed"),
            Err(failure) => warn!(%parent, %failure, "failed to commit a split to the parent shard's log; retrying"),
        }
    }

    /// Returns the token that divides a shard's data in half. The shard must have a replica on this node.
    pub async fn find_split_token(&self, shard: ShardId) -> Result<Token, NodeError> {
        let view = self.reads.view(shard).await?;
        let engine = self.local.engine().clone();
        let middle = move || {
            let middle = view.middle(view.divisible_size(engine.as_ref())?)?;
            Ok::<_, galoo_storage::Error>(middle.unwrap_or_else(|| view.middle_token()))
        };
        Ok(blocking(middle).await??)
    }

    /// Starts splitting a shard: tokens from `start` onwards move to a new shard.
    ///
    /// Does not wait for the split; the shard's record shows its progress.
    pub async fn plan_split(self: &Arc<Self>, shard: ShardId, start: Token) -> Result<ShardRecord, NodeError> {
        let plan = PlanSplit { shard: shard.0, start: start.0 };
        self.change_shard(meta::meta_command::Body::PlanSplit(plan)).await
    }

    /// Cancels a split that is not yet decided.
    pub async fn cancel_split(self: &Arc<Self>, shard: ShardId) -> Result<ShardRecord, NodeError> {
        self.change_shard(meta::meta_command::Body::CancelSplit(CancelSplit { shard: shard.0 })).await
    }
}
