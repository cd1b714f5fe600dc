//! Live rollups: a watcher receives a table's buckets, and then each bucket again whenever it changes.
//!
//! A watcher rereads the table after its game changes, at most twice a second and [less often](poll_delay) if reads
//! are slow.
//! Whole buckets are sent, and the client keeps the latest version of each. Late events, retention and erasure
//! therefore need no special handling.

use std::{
    collections::{BTreeMap, hash_map::DefaultHasher},
    hash::{Hash, Hasher},
    ops::Range,
    sync::Arc,
    time::Duration,
};

use futures::{Stream, StreamExt, TryStreamExt, stream};
use galoo_proto::{
    ShardId,
    data::{RollupBucket, RollupRow, WatchRollupRequest},
};
use galoo_storage::{
    rollup::{
        definition::versions::RollupVersions,
        read::{Parts, RollupRows, Slice, cache::RollupCache},
    },
    view::View,
};
use prost::Message;
use tokio::{
    sync::{Semaphore, SemaphorePermit, watch},
    time::Instant,
};

use super::columns::columns;
use crate::{
    Node, NodeError, blocking,
    features::rollup::{catalog::tier_of, types::with_current_types},
    unix_ms,
};

/// Interval between checks of whether the game has changed.
const POLL_INTERVAL: Duration = Duration::from_millis(500);
/// A watcher pauses for at most this multiple of its read time.
const PAUSE_FACTOR_MAX: usize = 9;
/// Number of past buckets to watch if the request has no start time.
const BUCKETS_BEFORE: i64 = 100;
/// Maximum rows per watch. Beyond it the watch fails, and the client must use wider buckets or a later start time.
const ROWS_MAX: usize = 10_000;
/// Maximum watchers per node. Further requests are rejected.
const WATCHERS_MAX: usize = 100;

static WATCHER_SLOTS: Semaphore = Semaphore::const_new(WATCHERS_MAX);

/// One client's subscription to a rollup table.
pub struct Watcher {
    node: Arc<Node>,
    request: WatchRollupRequest,
    /// The hash of the rows last sent for each bucket.
    sent: BTreeMap<i64, u64>,
    /// Each shard's HLC when the table was last read.
    seen: Vec<(ShardId, u64)>,
    /// The duration of the last read.
    took: Duration,
    delay: Duration,
    _permit: SemaphorePermit<'static>,
}

impl Watcher {
    /// Starts a watch, which occupies one of the node's watcher slots.
    ///
    /// # Errors
    /// Fails if the table does not exist or the node has too many watchers.
    pub async fn new(node: Arc<Node>, request: WatchRollupRequest) -> Result<Self, NodeError> {
        let full =
            |_| NodeError::InvalidState(format!("too many rollup watchers on this node; the limit is {WATCHERS_MAX}"));
        let permit = WATCHER_SLOTS.try_acquire().map_err(full)?;
        watched(&node.reads().game_views(&request.game).await?, &request)?;
        let (sent, seen, took, delay) = Default::default();
        Ok(Self { node, request, sent, seen, took, delay, _permit: permit })
    }

    /// Streams changed buckets until the node stops or the rollup is dropped.
    pub fn buckets(
        self,
        mut stopping: watch::Receiver<bool>,
    ) -> impl Stream<Item = Result<RollupBucket, NodeError>> + Send + 'static {
        let changes = stream::try_unfold(self, |mut watcher| async move {
            let changed = watcher.change().await?;
            Ok::<_, NodeError>(Some((stream::iter(changed.into_iter().map(Ok)), watcher)))
        });
        let stopped = async move {
            let _ = stopping.wait_for(|stopping| *stopping).await;
        };
        changes.try_flatten().take_until(Box::pin(stopped))
    }

    /// Waits until some buckets differ from those last sent, and returns them.
    async fn change(&mut self) -> Result<Vec<RollupBucket>, NodeError> {
        loop {
            tokio::time::sleep(self.delay).await;
            let began = Instant::now();
            let shards = self.node.reads().game_views(&self.request.game).await?;
            let seen = shards.iter().map(|shard| (shard.shard(), shard.hlc().0)).collect();
            self.delay = POLL_INTERVAL;
            if self.seen == seen {
                continue;
            }
            let watched = watched(&shards, &self.request)?;
            let cache = self.node.reads().rollup_cache().clone();
            let from_ms = watched.2.start;
            let read = blocking(move || read(&shards, &watched, &cache));
            let buckets = read.await??;
            let before = std::mem::replace(&mut self.took, began.elapsed());
            // Use the faster of the last two reads, because a first or delayed read is a poor predictor.
            self.delay = poll_delay(self.took.min(before), WATCHERS_MAX - WATCHER_SLOTS.available_permits());
            self.seen = seen;
            let changed = self.compare(from_ms, buckets);
            if !changed.is_empty() {
                return Ok(changed);
            }
        }
    }

    /// Returns the buckets that changed and records their hashes. A bucket that disappeared is returned without rows.
    fn compare(&mut self, from_ms: i64, buckets: BTreeMap<i64, Vec<RollupRow>>) -> Vec<RollupBucket> {
        self.sent.retain(|bucket_ms, _| *bucket_ms >= from_ms);
        let gone = self.sent.keys().filter(|bucket_ms| !buckets.contains_key(bucket_ms)).copied().collect::<Vec<_>>();
        let mut changed = Vec::new();
        for bucket_ms in gone {
            self.sent.remove(&bucket_ms);
            changed.push(RollupBucket { bucket_ms, rows: Vec::new() });
        }
        for (bucket_ms, rows) in buckets {
            let mut hasher = DefaultHasher::new();
            rows.iter().for_each(|row| row.encode_to_vec().hash(&mut hasher));
            let hash = hasher.finish();
            if self.sent.insert(bucket_ms, hash) != Some(hash) {
                changed.push(RollupBucket { bucket_ms, rows });
            }
        }
        changed
    }
}

/// Returns the pause after a read. A few watchers use half a core together; many use a tenth of a core each.
///
/// In the worst case, a change waits for a read that has just started, a pause and another read. That is within one
/// second if a read takes up to 250 ms with one watcher, or up to 90 ms with any number.
fn poll_delay(took: Duration, watchers: usize) -> Duration {
    POLL_INTERVAL.max(took * (2 * watchers).min(PAUSE_FACTOR_MAX) as u32)
}

/// The current target of a watch: the rollup, its tier and the range of bucket times in milliseconds.
type Watched = (RollupVersions, usize, Range<i64>);

fn watched(shards: &[View], request: &WatchRollupRequest) -> Result<Watched, NodeError> {
    let (rollup, tier) = tier_of(shards, &request.table)?;
    let before_ms = rollup.newest.tiers[tier].bucket_ms.saturating_mul(BUCKETS_BEFORE);
    let from_ms = request.from_ms.unwrap_or_else(|| unix_ms().cast_signed().saturating_sub(before_ms));
    Ok((rollup, tier, from_ms..i64::MAX))
}

/// Reads the watched rows, grouped by bucket.
fn read(
    shards: &[View],
    (rollup, tier, buckets_ms): &Watched,
    cache: &RollupCache,
) -> Result<BTreeMap<i64, Vec<RollupRow>>, NodeError> {
    let (mut buckets, mut count) = (BTreeMap::<i64, Vec<RollupRow>>::new(), 0);
    let (rollup, drift) = with_current_types(shards, rollup.clone())?;
    for (definition, buckets_ms) in drift.stretches(&rollup, shards, *tier, usize::MAX, buckets_ms)? {
        let slice = Slice { definition, tier: *tier, buckets_ms, parts: Parts::ALL };
        let mut rows = RollupRows::open(shards, &slice, cache)?;
        while let Some(row) = rows.next()? {
            count += 1;
            if count > ROWS_MAX {
                let advice = "rows is the limit for a watch; use a later start time or a table with wider buckets";
                return Err(NodeError::InvalidRequest(format!("{ROWS_MAX} {advice}")));
            }
            let columns = columns(&slice.definition, &row)?;
            buckets.entry(row.bucket_ms()?).or_default().push(RollupRow { columns, ..RollupRow::default() });
        }
    }
    Ok(buckets)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_change_is_sent_within_a_second_unless_many_watchers_have_slow_reads() {
        for (took_ms, watchers, latest_ms) in
            [(1, 100, 502), (90, 100, 990), (250, 1, 1_000), (150, 2, 900), (250, 100, 2_750)]
        {
            let took = Duration::from_millis(took_ms);
            assert_eq!(took + poll_delay(took, watchers) + took, Duration::from_millis(latest_ms));
        }
    }
}
