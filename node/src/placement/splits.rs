//! Splits on this node: a shard that is to be split off is made ready beside the one that it comes from, on each node that holds that one;
//! then its leader has the cluster decide, and its log say so.
//!
//! Until all have made it ready the leader waits, but for nodes that do not answer: whoever is not ready when the log says so completes the
//! new shard then, and applies nothing else meanwhile.

use std::{
    collections::HashMap,
    sync::Arc,
    time::{Duration, Instant},
};

use futures::future::join_all;
use galoo_cluster::{machine::Machine, meta::split_off};
use galoo_consensus::GroupId;
use galoo_proto::{
    NodeId, ShardId, Token,
    command::{Split, command::Body},
    meta::{self, CancelSplit, PlanSplit, PlannedSplit, ShardRecord, SplitShard, meta_outcome},
    peer::SplitReadyRequest,
};
use tokio::task::spawn_blocking;
use tracing::{info, warn};

use super::members::AnyShard;
use crate::{Node, NodeError};

/// Between two looks whether any shard is to be split.
const RECONCILE_INTERVAL: Duration = Duration::from_millis(250);
/// Bytes that are copied between two commands.
const PIECE_BYTES: usize = 256 << 10;
/// Between two pieces it rests for so many times as long as one took.
const REST: u32 = 3;
/// So long a leader waits for nodes that do not say that they are ready, if a majority is.
const READY_WAIT: Duration = Duration::from_secs(30);

impl Node {
    /// Sees to splits for as long as the node runs.
    pub(crate) async fn reconcile_splits(self: Arc<Self>) {
        // Shards that are to be split, with since when the new one is ready here.
        let mut ready: HashMap<ShardId, (ShardId, Instant)> = HashMap::new();
        let mut splitting = AnyShard::default();
        loop {
            tokio::time::sleep(RECONCILE_INTERVAL).await;
            let state = self.meta();
            if !splitting.is(&state, |shard| shard.planned.is_some() || shard.parent != 0) && ready.is_empty() {
                continue;
            }
            let planned = |shard: &ShardId| state.shard(*shard).and_then(|record| record.planned);
            let gone: Vec<_> = ready
                .extract_if(|shard, (child, _)| planned(shard).map(|planned| planned.shard) != Some(child.0))
                .collect();
            for (shard, (child, _)) in gone {
                self.lock_ready().remove(&child);
                self.stop_copying(shard, child).await;
            }
            for shard in state.shards().filter(|shard| self.keyspace(ShardId(shard.id)).is_some()) {
                let Some(planned) = shard.planned else { continue };
                let (id, child) = (ShardId(shard.id), ShardId(planned.shard));
                if !ready.contains_key(&id) && self.make_ready(id, planned).await {
                    self.lock_ready().insert(child);
                    ready.insert(id, (child, Instant::now()));
                }
                if let Some((_, since)) = ready.get(&id)
                    && self.leads(id)
                    && self.are_ready(shard, child, since.elapsed()).await
                {
                    self.ready_nodes(shard, SplitReadyRequest { child: child.0, flush: true }).await;
                    self.decide_split(id, child).await;
                }
            }
            self.record_splits().await;
        }
    }

    fn lock_ready(&self) -> std::sync::MutexGuard<'_, std::collections::HashSet<ShardId>> {
        self.split_ready.lock().expect("split readiness lock poisoned")
    }

    /// Whether this node has made a shard ready that is to be split off.
    pub async fn split_ready(&self, SplitReadyRequest { child, flush }: SplitReadyRequest) -> bool {
        if flush {
            self.flush_for(ShardId(child)).await;
        }
        self.lock_ready().contains(&ShardId(child))
    }

    /// Makes durable what the engine holds so far: a new shard begins once the rest is, too.
    async fn flush_for(&self, child: ShardId) {
        let engine = self.engine.clone();
        if let Ok(Err(failure)) = spawn_blocking(move || engine.flush()).await {
            warn!(%child, %failure, "failed to flush the data copied for a split");
        }
    }

    /// Does something with a shard between two commands; returns whether it is there and that came through.
    async fn with_shard<T: Send + 'static>(
        &self,
        shard: ShardId,
        job: impl FnOnce(&mut galoo_storage::shard::Shard) -> galoo_storage::Result<T> + Send + 'static,
    ) -> Option<T> {
        let job = |machine: &mut Machine| match machine {
            Machine::Shard(shard) => job(shard).map(Some),
            Machine::Meta(_) => Ok(None),
        };
        match self.driver.with_machine(GroupId(shard.0), job).await? {
            Ok(done) => done,
            Err(failure) => {
                warn!(%shard, %failure, "failed to prepare a shard split; retrying");
                None
            }
        }
    }

    /// Copies what goes to a new shard, piece by piece; returns whether all is there.
    async fn make_ready(&self, shard: ShardId, planned: PlannedSplit) -> bool {
        let (child, start, began) = (ShardId(planned.shard), Token(planned.start), Instant::now());
        let is_planned = || self.meta.borrow().shard(shard).and_then(|record| record.planned) == Some(planned);
        while is_planned() {
            let started = Instant::now();
            match self.with_shard(shard, move |shard| shard.copy_on(child, start, PIECE_BYTES)).await {
                None => return false,
                Some(false) => {
                    self.flush_for(child).await;
                    info!(%shard, %child, took = ?began.elapsed(), "shard split prepared");
                    return true;
                }
                Some(true) => tokio::time::sleep(started.elapsed() * REST).await,
            }
        }
        self.stop_copying(shard, child).await;
        false
    }

    /// Removes what was copied for a split that was given up. What is decided is needed until the log says so.
    async fn stop_copying(&self, shard: ShardId, child: ShardId) {
        if self.meta.borrow().shard(child).is_none() {
            self.with_shard(shard, |shard| shard.stop_copying()).await;
        }
    }

    /// Whether those who hold a shard are ready, or enough of them after a while.
    async fn are_ready(&self, shard: &ShardRecord, child: ShardId, waited: Duration) -> bool {
        let ready = self.ready_nodes(shard, SplitReadyRequest { child: child.0, flush: false }).await;
        ready == shard.voters.len() || (ready > shard.voters.len() / 2 && waited >= READY_WAIT)
    }

    /// Asks all who hold a shard at once; returns how many are ready.
    async fn ready_nodes(&self, shard: &ShardRecord, request: SplitReadyRequest) -> usize {
        let asked = shard.voters.iter().copied().map(NodeId).map(async |node| match self.transport.peer(node) {
            Some(peer) => peer.split_ready(request).await.unwrap_or(false),
            None => node == self.identity.node() && self.split_ready(request).await,
        });
        join_all(asked).await.into_iter().filter(|ready| *ready).count()
    }

    /// Has the cluster decide a split, and the shard's log say so at once: until it does, nobody answers for the new shard's players.
    async fn decide_split(self: &Arc<Self>, shard: ShardId, child: ShardId) {
        let split = SplitShard { shard: shard.0, child: child.0 };
        match self.propose_meta(meta::meta_command::Body::SplitShard(split)).await.map(|outcome| outcome.result) {
            Ok(Some(meta_outcome::Result::Shard(child))) => self.record_split(shard, split_off(&child)).await,
            // It was given up, or whoever led before has done it.
            Ok(_) => {}
            Err(failure) => warn!(%shard, %failure, "failed to commit a split to the meta group; retrying"),
        }
    }

    /// Tells the logs of shards that are led here what was split off from them, if they do not know.
    async fn record_splits(self: &Arc<Self>) {
        let state = self.meta.borrow().clone();
        let has = |shard, token| self.leads(shard) && self.range(shard).is_some_and(|range| range.contains(token));
        for (parent, split) in state.splits_due(has) {
            self.record_split(parent, split).await;
        }
    }

    async fn record_split(self: &Arc<Self>, parent: ShardId, split: Split) {
        let child = ShardId(split.shard);
        match self.propose(parent, Body::Split(split)).await {
            Ok(_) => info!(%parent, %child, "shard split completed"),
            Err(failure) => warn!(%parent, %failure, "failed to commit a split to the parent shard's log; retrying"),
        }
    }

    /// The token in the middle of what a shard holds, which has a replica here.
    pub async fn middle(&self, shard: ShardId) -> Result<Token, NodeError> {
        let view = self.view(shard).await?;
        Ok(spawn_blocking(move || view.middle()).await.map_err(|_| NodeError::Stopping)??)
    }

    /// Has a shard be split: its players from a token on go to another one. Returns at once: the shard's record shows when it is done.
    pub async fn plan_split(self: &Arc<Self>, shard: ShardId, start: Token) -> Result<ShardRecord, NodeError> {
        let plan = PlanSplit { shard: shard.0, start: start.0 };
        self.change_shard(meta::meta_command::Body::PlanSplit(plan)).await
    }

    /// Gives up a split that is not decided yet.
    pub async fn cancel_split(self: &Arc<Self>, shard: ShardId) -> Result<ShardRecord, NodeError> {
        self.change_shard(meta::meta_command::Body::CancelSplit(CancelSplit { shard: shard.0 })).await
    }
}
