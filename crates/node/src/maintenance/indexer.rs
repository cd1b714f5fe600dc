//! The indexer: builds the missing [property indexes](galoo_storage::segment::PropertyIndexes) of segments, deletes the
//! files of dropped indexes, and keeps the copies within their disk limit.
//!
//! The compactor and the merger index the segments that they write ([`index_new`]), so the indexer has work only after
//! an index is created or dropped, a replica arrives, or files are lost.

use std::{
    collections::HashMap,
    sync::Arc,
    time::{Duration, Instant},
};

use galoo_proto::{GameId, Keyspace, ShardId, record};
use galoo_storage::{
    Error,
    compaction::property_indexes::{choose, index_new_segment},
    scan::Step,
    segment::IndexTarget,
};
use tokio::sync::watch;
use tracing::{debug, warn};

use crate::{
    LocalNode, blocking,
    runtime::{components, throttle::ThrottledWorker},
};

components!(local: LocalNode, reads: Reads);

/// Pause after a round over the shards that built nothing.
const ROUND: Duration = Duration::from_millis(500);
/// Delay before a shard's failed build is retried.
const FAILED_DELAY: Duration = Duration::from_secs(10);
/// While clients write, a build pauses for this multiple of its working time: 25% of a core.
const PAUSE_FACTOR: u32 = 3;

/// Returns the current limit on the total size of the indexes' copies, in bytes.
///
/// Like row files, they never take more than half of the space that would be free above the reserve without them, so
/// they shrink to nothing before the node rejects a write.
fn copy_bytes_max(local: &LocalNode) -> u64 {
    local.files().property_indexes().copy_bytes().saturating_add(local.disk_bytes_free()) / 2
}

/// Builds the indexes of a segment that has been written but not yet committed. Blocks, unless the game has none.
///
/// `stays_local` is false if the segment is about to move to cold storage. A failure must not hold up the segment, so
/// it is left to the indexer.
pub(super) fn index_new(
    local: &LocalNode,
    (shard, keyspace): (ShardId, Keyspace),
    segment: &record::Segment,
    stays_local: bool,
    throttle: &mut dyn FnMut(usize) -> Step,
) {
    let meta = local.meta();
    let Some(declared) = meta.shard(shard).and_then(|record| meta.properties(GameId(record.game))) else { return };
    for property in &declared.indexed {
        // The copies of older segments are evicted for it.
        let has_copy = stays_local && segment.event_bytes < copy_bytes_max(local) / 2;
        let target = IndexTarget { keyspace, segment, property };
        if let Err(failure) = index_new_segment(local.files(), shard, target, has_copy, throttle) {
            debug!(%shard, %failure, "failed to index a new segment");
            return;
        }
    }
}

/// The result of a visit to a shard.
enum Visit {
    Built,
    /// A build may become due without a change to the shard, when disk space is freed.
    Waiting,
    Idle,
}

/// Runs the indexer until `stopped` becomes true.
pub(crate) async fn run(node: Arc<Components>, stopped: watch::Receiver<bool>) {
    // One build can take minutes, during which the disk can fill.
    tokio::join!(build_indexes(&node, stopped.clone()), remove_files(&node, stopped));
}

async fn build_indexes(node: &Arc<Components>, mut stopped: watch::Receiver<bool>) {
    let mut scheduler = node.local.new_scheduler(ROUND);
    // Retry times of the shards whose build failed.
    let mut failed: HashMap<ShardId, Instant> = HashMap::new();
    loop {
        let mut has_built = false;
        failed.retain(|_, again_at| *again_at > Instant::now());
        for (shard, _) in node.local.take_due_shards(&mut scheduler) {
            if failed.contains_key(&shard) {
                scheduler.reschedule_now(shard, Instant::now());
                continue;
            }
            let visited = visit(node, shard, &stopped).await;
            if *stopped.borrow() {
                return;
            }
            match visited {
                Ok(Visit::Built) => {
                    has_built = true;
                    scheduler.reschedule_now(shard, Instant::now());
                }
                Ok(Visit::Waiting) => {}
                Ok(Visit::Idle) => scheduler.postpone_until_change(shard, Instant::now()),
                Err(failure) => {
                    warn!(%shard, %failure, retry_in = ?FAILED_DELAY, "failed to build a property index; retrying");
                    failed.insert(shard, Instant::now() + FAILED_DELAY);
                    scheduler.reschedule_now(shard, Instant::now());
                }
            }
        }
        tokio::select! {
            () = tokio::time::sleep(if has_built { Duration::ZERO } else { ROUND }) => {}
            _ = stopped.wait_for(|stopped| *stopped) => return,
        }
    }
}

/// Runs a shard's next build, if it has one.
async fn visit(node: &Arc<Components>, shard: ShardId, stopped: &watch::Receiver<bool>) -> anyhow::Result<Visit> {
    // The shards of a game that has never declared anything cost no view.
    let meta = node.local.meta();
    if meta.shard(shard).is_some_and(|record| meta.properties(GameId(record.game)).is_none()) {
        return Ok(Visit::Waiting);
    }
    let view = match node.reads.stale_view(shard) {
        // The replica has not applied any entry yet.
        Err(error) if error.is_transient() => return Ok(Visit::Idle),
        view => view?,
    };

    let local = node.local.clone();
    let stopped = stopped.clone();
    let work = move || -> galoo_storage::Result<Visit> {
        let Some(task) = choose(&view, copy_bytes_max(&local))? else { return Ok(Visit::Idle) };
        if local.disk_capacity().is_err() {
            return Ok(Visit::Waiting);
        }
        let started = Instant::now();
        let mut worker = ThrottledWorker::new(local.throttle().clone(), PAUSE_FACTOR);
        let is_installed = match task.run(view, &mut |bytes| worker.pause(bytes, &stopped)) {
            // The segment has been replaced, or the node is stopping.
            Err(Error::Cancelled) => false,
            result => result?,
        };
        debug!(%shard, segment = task.segment.id, is_installed, took = ?started.elapsed(), "indexed a segment");
        Ok(if is_installed { Visit::Built } else { Visit::Waiting })
    };
    Ok(blocking(work).await??)
}

/// Evicts the oldest copies beyond the disk limit, and has corrupt indexes rebuilt.
async fn remove_files(node: &Arc<Components>, mut stopped: watch::Receiver<bool>) {
    loop {
        let indexes = node.local.files().property_indexes().clone();
        let corrupt = indexes.take_corrupt();
        metrics::counter!("galoo_property_indexes_corrupt_total").increment(corrupt.len() as u64);
        if !corrupt.is_empty() {
            for (shard, _) in node.local.open_shards().into_iter().filter(|(_, keyspace)| corrupt.contains(keyspace)) {
                node.local.store().changes.notify_major_change(shard);
            }
        }

        metrics::gauge!("galoo_property_index_bytes").set(indexes.bytes() as f64);
        let bytes_max = copy_bytes_max(&node.local);
        if indexes.copy_bytes() > bytes_max {
            if let Ok(Err(failure)) = blocking(move || indexes.evict(bytes_max)).await {
                warn!(%failure, "failed to evict the copy of a property index; retrying");
            }
            // The limit depends on the free space, which has just grown.
            node.local.disk().refresh();
        }
        tokio::select! {
            () = tokio::time::sleep(ROUND) => {}
            _ = stopped.wait_for(|stopped| *stopped) => return,
        }
    }
}
