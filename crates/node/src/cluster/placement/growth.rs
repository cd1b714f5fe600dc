//! Automatic splits: a shard's leader splits it when it is too large or too busy. The rule is in
//! `galoo_cluster::balance`.

use std::{
    collections::HashMap,
    sync::Arc,
    time::{Duration, Instant},
};

use crate::config::APPLY_THREADS_MIN;
use galoo_cluster::balance::{ShardStats, split_point};
use galoo_proto::{GameId, ShardId, Token, meta::ShardRecord};
use tracing::{info, warn};

use crate::{NodeError, Placement, blocking, cluster::replication::OpenShard};

/// Interval between checks of the shards.
const LOOK_EVERY: Duration = Duration::from_secs(10);
/// A shard is split for load after its write rate exceeded the threshold in this many consecutive checks.
const BUSY_LOOKS: u32 = 6;
/// Unflushed rows are ignored while they are less than this fraction of the size limit.
const UNFLUSHED_ONE_IN: u64 = 8;

/// The result of a shard's previous check.
#[derive(Default)]
struct GrowthSample {
    at: Option<Instant>,
    writes: u64,
    /// Writes per second since the check before.
    rate: u64,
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
                let in_group = |other: &ShardId| state.group_of(*other) == state.group_of(id);
                let rates = seen.iter().filter(|(other, _)| in_group(other)).map(|(_, sample)| sample.rate).collect();
                match self.split_if_grown(shard, seen.entry(id).or_default(), rates).await {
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
        group_rates: Vec<u64>,
    ) -> Result<GrowthCheck, NodeError> {
        let id = ShardId(shard.id);
        let Some(OpenShard { range, recent, .. }) = self.local.lock_open().get(&id).cloned() else {
            return Ok(GrowthCheck::Perhaps);
        };
        let written = recent.writes().saturating_sub(seen.writes);
        let since = seen.at.replace(Instant::now()).map(|at| at.elapsed()).unwrap_or_default();
        seen.rate = written / since.max(LOOK_EVERY).as_secs();
        // A group has one apply thread. Where cores or nodes are left, its busier shards answer for all its writes.
        let group_rate: u64 = group_rates.iter().sum();
        let is_busier = seen.rate * group_rates.len() as u64 >= group_rate;
        let has_cores = self.local.config().apply_threads > APPLY_THREADS_MIN;
        let meta = self.local.meta();
        let has_nodes =
            meta.game_with_id(GameId(shard.game)).is_some_and(|game| meta.nodes().count() > game.replicas as usize);
        let writes = if is_busier && (has_cores || has_nodes) { group_rate.max(seen.rate) } else { seen.rate };
        seen.writes = recent.writes();
        seen.busy = if writes > self.local.config().split_writes { seen.busy + 1 } else { 0 };
        if written == 0 && seen.fits {
            return Ok(GrowthCheck::Nothing);
        }
        if shard.planned.is_some() || !shard.wanted.is_empty() {
            return Ok(GrowthCheck::Perhaps);
        }
        let placement = self.clone();
        let measured = blocking(move || placement.measure(id)).await??;
        let Some((bytes, middle)) = measured else { return Ok(GrowthCheck::Nothing) };
        let writes = if seen.busy >= BUSY_LOOKS { writes } else { 0 };
        let growth = ShardStats { range: range.get(), bytes, middle, writes, tokens: recent.tokens() };
        let start = split_point(&growth, self.local.config().split_bytes, self.local.config().split_writes);
        seen.fits = start.is_none();
        let Some(start) = start else { return Ok(GrowthCheck::Perhaps) };
        info!(shard = %id, bytes, writes, start = format!("{:016x}", start.0), "planning an automatic shard split");
        self.plan_split(id, start).await?;
        Ok(GrowthCheck::Perhaps)
    }

    /// Returns the bytes that a split of a local shard would distribute and, if they exceed the limit, their middle.
    /// Returns `None` for a shard that was never written.
    fn measure(&self, shard: ShardId) -> Result<Option<(u64, Option<Token>)>, NodeError> {
        let view = match self.reads.stale_view(shard) {
            Err(error) if error.is_transient() => return Ok(None),
            view => view?,
        };
        let engine = self.local.engine().as_ref();
        let bytes_max = self.local.config().split_bytes;
        let mut size = view.divisible_size(engine)?;

        // Unflushed rows count once for each time that they were written, so only a flush shows whether they matter.
        let unflushed_bytes = engine.unflushed_bytes(view.keyspace());
        if size.bytes() + unflushed_bytes > bytes_max && unflushed_bytes > bytes_max / UNFLUSHED_ONE_IN {
            engine.flush()?;
            size = view.divisible_size(engine)?;
        }
        let bytes = size.bytes();
        Ok(Some((bytes, if bytes > bytes_max { view.middle(size)? } else { None })))
    }
}
