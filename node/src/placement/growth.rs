//! Shards that have grown are split by whoever leads them; the rule is that of `cluster/balance`.

use std::{
    collections::HashMap,
    sync::Arc,
    time::{Duration, Instant},
};

use galoo_cluster::balance::{ShardStats, SplitPoint, cut};
use galoo_proto::{ShardId, meta::ShardRecord};
use tokio::task::spawn_blocking;
use tracing::{info, warn};

use crate::{Node, NodeError, replication::OpenShard};

/// Between two looks at the shards.
const LOOK_EVERY: Duration = Duration::from_secs(10);
/// A shard is split for what is written to it when that was too much in so many looks, one after the other.
const BUSY_LOOKS: u32 = 6;

/// What was seen of a shard at the last look.
#[derive(Default)]
struct GrowthSample {
    at: Option<Instant>,
    writes: u64,
    /// In so many looks, one after the other, too much was written.
    busy: u32,
    /// It was not to be split.
    fits: bool,
}

/// Whether a shard has grown since it was last looked at.
enum GrowthCheck {
    /// Nothing was written, and it was not to be split before.
    Nothing,
    Perhaps,
}

impl Node {
    /// Splits shards that have grown, for as long as the node runs.
    pub(crate) async fn split_grown(self: Arc<Self>) {
        if !self.config.balance {
            return;
        }
        let mut seen: HashMap<ShardId, GrowthSample> = HashMap::new();
        let mut rounds = self.rounds(LOOK_EVERY);
        loop {
            tokio::time::sleep(LOOK_EVERY).await;
            let state = self.meta.borrow().clone();
            for id in rounds.take_due(Instant::now()) {
                let Some(shard) = state.shard(id) else {
                    rounds.forget(id);
                    seen.remove(&id);
                    continue;
                };
                if !self.leads(id) {
                    continue;
                }
                match self.split_if_grown(shard, seen.entry(id).or_default()).await {
                    Ok(GrowthCheck::Nothing) => rounds.settled(id, Instant::now()),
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
        let Some(OpenShard { range, recent, .. }) = self.lock_open().get(&id).cloned() else {
            return Ok(GrowthCheck::Perhaps);
        };
        let written = recent.writes().saturating_sub(seen.writes);
        let since = seen.at.replace(Instant::now()).map(|at| at.elapsed()).unwrap_or_default();
        let writes = written / since.max(LOOK_EVERY).as_secs();
        seen.writes = recent.writes();
        seen.busy = if writes > self.config.split_writes { seen.busy + 1 } else { 0 };
        if written == 0 && seen.fits {
            return Ok(GrowthCheck::Nothing);
        }
        if shard.planned.is_some() || !shard.wanted.is_empty() {
            return Ok(GrowthCheck::Perhaps);
        }
        let node = self.clone();
        let bytes = spawn_blocking(move || node.bytes_of(id)).await.map_err(|_| NodeError::Stopping)??;
        let writes = if seen.busy >= BUSY_LOOKS { writes } else { 0 };
        let growth = ShardStats { range: range.get(), bytes, writes, tokens: recent.tokens() };
        let cut = cut(&growth, self.config.split_bytes, self.config.split_writes);
        seen.fits = cut.is_none();
        let start = match cut {
            None => return Ok(GrowthCheck::Perhaps),
            Some(SplitPoint::Middle) => self.middle(id).await?,
            Some(SplitPoint::At(start)) => start,
        };
        info!(shard = %id, bytes, writes, start = format!("{:016x}", start.0), "planning an automatic shard split");
        self.plan_split(id, start).await?;
        Ok(GrowthCheck::Perhaps)
    }
}
