//! Live rollups: whoever watches a table is sent its buckets, and then each of them anew when it is not what was sent.
//!
//! A watcher reads the table when its game has changed, at most twice a second, and [less often](rest) where that takes long. Whole
//! buckets are sent, so that a client keeps what came last of each: late events, retention and erasure are no special cases.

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
    task::spawn_blocking,
    time::Instant,
};

use super::rollup_columns::columns;
use crate::{Node, NodeError, catalog::rollups::tier_of, unix_ms};

/// Between two looks at whether a game has changed.
const LOOK_EVERY: Duration = Duration::from_millis(500);
/// A watcher rests at most so many times as long as a read takes.
const PAUSE_FACTOR_MAX: usize = 9;
/// Buckets before now that are watched if nothing is said.
const BUCKETS_BEFORE: i64 = 100;
/// Rows that are watched at most; whoever wants more watches wider buckets, or from a later time on.
const ROWS_MAX: usize = 10_000;
/// Watchers of a node; one more is refused.
const WATCHERS_MAX: usize = 100;

static WATCHER_SLOTS: Semaphore = Semaphore::const_new(WATCHERS_MAX);

/// One who watches a table.
pub struct Watcher {
    node: Arc<Node>,
    request: WatchRollupRequest,
    /// What was sent of each bucket, as a hash.
    sent: BTreeMap<i64, u64>,
    /// How far each shard was applied when the table was read.
    seen: Vec<(ShardId, u64)>,
    /// How long the last read took.
    took: Duration,
    rest: Duration,
    _seat: SemaphorePermit<'static>,
}

impl Watcher {
    /// Takes a seat.
    ///
    /// # Errors
    /// There is no such table, or too many watch already.
    pub async fn new(node: Arc<Node>, request: WatchRollupRequest) -> Result<Self, NodeError> {
        let full =
            |_| NodeError::Refused(format!("too many rollup watchers on this node; the limit is {WATCHERS_MAX}"));
        let seat = WATCHER_SLOTS.try_acquire().map_err(full)?;
        watched(&node.game_views(&request.game).await?, &request)?;
        let (sent, seen, took, rest) = Default::default();
        Ok(Self { node, request, sent, seen, took, rest, _seat: seat })
    }

    /// The buckets as they come, until the node stops or the rollup is dropped.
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

    /// Waits for buckets that are not what was sent.
    async fn change(&mut self) -> Result<Vec<RollupBucket>, NodeError> {
        loop {
            tokio::time::sleep(self.rest).await;
            let began = Instant::now();
            let shards = self.node.game_views(&self.request.game).await?;
            let seen = shards.iter().map(|shard| (shard.shard(), shard.hlc().0)).collect();
            self.rest = LOOK_EVERY;
            if self.seen == seen {
                continue;
            }
            let (watched, cache) = (watched(&shards, &self.request)?, self.node.rollup_cache().clone());
            let from_ms = watched.2.start;
            let read = spawn_blocking(move || read(&shards, &watched, &cache));
            let buckets = read.await.map_err(|_| NodeError::Stopping)??;
            let before = std::mem::replace(&mut self.took, began.elapsed());
            // The first read, or one that was held up, says little of the next.
            self.rest = rest(self.took.min(before), WATCHERS_MAX - WATCHER_SLOTS.available_permits());
            self.seen = seen;
            let changed = self.compare(from_ms, buckets);
            if !changed.is_empty() {
                return Ok(changed);
            }
        }
    }

    /// Keeps what is sent of each bucket, and returns those that are not as they were sent.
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

/// How long one of so many watchers rests behind a read: a few take half a processor together, and many a tenth each.
///
/// A change waits for a read that has just begun, a rest and another read. That is within a second where a read takes up to 250 ms for
/// one watcher, and up to 90 ms for any number.
fn rest(took: Duration, watchers: usize) -> Duration {
    LOOK_EVERY.max(took * (2 * watchers).min(PAUSE_FACTOR_MAX) as u32)
}

/// What is watched of a table at this moment: a rollup's tier, and its buckets from a time on.
type Watched = (RollupVersions, usize, Range<i64>);

fn watched(shards: &[View], request: &WatchRollupRequest) -> Result<Watched, NodeError> {
    let (rollup, tier) = tier_of(shards, &request.table)?;
    let before_ms = rollup.newest.tiers[tier].bucket_ms.saturating_mul(BUCKETS_BEFORE);
    let from_ms = request.from_ms.unwrap_or_else(|| unix_ms().cast_signed().saturating_sub(before_ms));
    Ok((rollup, tier, from_ms..i64::MAX))
}

/// The rows of each bucket.
fn read(
    shards: &[View],
    (rollup, tier, buckets_ms): &Watched,
    cache: &RollupCache,
) -> Result<BTreeMap<i64, Vec<RollupRow>>, NodeError> {
    let (mut buckets, mut count) = (BTreeMap::<i64, Vec<RollupRow>>::new(), 0);
    for (definition, buckets_ms) in rollup.stretches(shards, *tier, usize::MAX, buckets_ms)? {
        let slice = Slice { definition, tier: *tier, buckets_ms, parts: Parts::ALL };
        let mut rows = RollupRows::open(shards, &slice, cache)?;
        while let Some(row) = rows.next()? {
            count += 1;
            if count > ROWS_MAX {
                let said = "rows is the limit for a watch; use a later start time or a table with wider buckets";
                return Err(NodeError::Refused(format!("{ROWS_MAX} {said}")));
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
    fn a_change_is_sent_within_a_second_unless_many_watch_what_is_slow() {
        for (took_ms, watchers, latest_ms) in
            [(1, 100, 502), (90, 100, 990), (250, 1, 1_000), (150, 2, 900), (250, 100, 2_750)]
        {
            let took = Duration::from_millis(took_ms);
            assert_eq!(took + rest(took, watchers) + took, Duration::from_millis(latest_ms));
        }
    }
}
