//! Automatic splits: a shard's leader splits it when it is too large or too busy. The rule is in
//! `galoo_cluster::balance`.

use std::{
    collections::HashMap,
    sync::Arc,
    time::{Duration, Instant},
};

use galoo_cluster::balance::{ShardStats, SplitPoint, split_point};
use galoo_proto::{ShardId, meta::ShardRecord};
use tokio::task::spawn_blocking;
use tracing::{info, warn};

use crate::{NodeError, Placement, replication::OpenShard};

/// Interval between checks of the shards.
const LOOK_EVERY: Duration = Duration::from_secs(10);
/// A shard is split for load after its write rate exceeded the threshold in this many consecutive checks.
const BUSY_LOOKS: u32 = 6;

/// The result of a shard's previous check.
#[derive(Default)]
struct GrowthSample {
    at: Option<Instant>,
    writes: u64,
    /// Consecutive checks in which the write rate exceeded the threshold.
    busy: u32,
    /// The shard did not need a split.
    fits: bool,
}

/// Whether a shard may have grown since its previous check.
enum GrowthCheck {
    /// The shard had no writes, and did not need a split at the previous check.
    Nothing,
    Perhaps,
}

impl Placement {
    /// Splits shards that are too large or too busy, for as long as the node runs.
    pub(crate) async fn split_grown(self: Arc<Self>) {
        if !self.local.config().balance {
            return;
        }
        let mut seen: HashMap<ShardId, GrowthSample> = HashMap::new();
        let mut scheduler = self.local.new_scheduler(LOOK_EVERY);
        loop {
            tokio::time::sleep(LOOK_EVERY).await;
            let state = self.local.meta_watch().borrow().clone();
            for id in scheduler.take_due(Instant::now()) {
                let Some(shard) = state.shard(id) else {
                    scheduler.forget(id);
                    seen.remove(&id);
                    continue;
                };
                if !self.local.leads(id) {
                    continue;
                }
                match self.split_if_grown(shard, seen.entry(id).or_default()).await {
                    Ok(GrowthCheck::Nothing) => scheduler.postpone_until_change(id, Instant::now()),
                    Ok(GrowthCheck::Perhaps) => {}
                    Err(failure) => warn!(shard = %id, %failure, "automatic shard split failed; retrying"),
                }
            }
        }
    }

    async fn split_if_grown(
        self: &Arc<Self>,
        shard: &ShardRecord,
        seen: &mut GrowthSample,
    ) -> Result<GrowthCheck, NodeError> {
        let id = ShardId(shard.id);
        let Some(OpenShard { range, recent, .. }) = self.local.lock_open().get(&id).cloned() else {
            return Ok(GrowthCheck::Perhaps);
        };
        let written = recent.writes().saturating_sub(seen.writes);
        let since = seen.at.replace(Instant::now()).map(|at| at.elapsed()).unwrap_or_default();
        let writes = written / since.max(LOOK_EVERY).as_secs();
        seen.writes = recent.writes();
        seen.busy = if writes > self.local.config().split_writes { seen.busy + 1 } else { 0 };
        if written == 0 && seen.fits {
            return Ok(GrowthCheck::Nothing);
        }
        if shard.planned.is_some() || !shard.wanted.is_empty() {
            return Ok(GrowthCheck::Perhaps);
        }
        let placement = self.clone();
        let bytes = spawn_blocking(move || placement.status.bytes_of(id)).await.map_err(|_| NodeError::Stopping)??;
        let writes = if seen.busy >= BUSY_LOOKS { writes } else { 0 };
        let growth = ShardStats { range: range.get(), bytes, writes, tokens: recent.tokens() };
        let split_point = split_point(&growth, self.local.config().split_bytes, self.local.config().split_writes);
        seen.fits = split_point.is_none();
        let start = match split_point {
            None => return Ok(GrowthCheck::Perhaps),
            Some(SplitPoint::Middle) => self.find_split_token(id).await?,
            Some(SplitPoint::At(start)) => start,
        };
        info!(shard = %id, bytes, writes, start = format!("{:016x}", start.0), "planning an automatic shard split");
        self.plan_split(id, start).await?;
        Ok(GrowthCheck::Perhaps)
    }
}
