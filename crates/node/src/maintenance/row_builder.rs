//! The row builder: sorts each shard's new events into row files, and keeps the files within their disk limit.
//!
//! It is neither throttled nor of low priority. Sorting costs a tenth of storing an event, and until it is done, reads
//! have to index the events in memory.

use std::{
    collections::HashMap,
    ops::RangeInclusive,
    sync::Arc,
    time::{Duration, Instant},
};

use futures::{FutureExt, StreamExt};
use galoo_proto::ShardId;
use galoo_storage::{
    chunk::index::EVENT_BYTES,
    compaction::row_files::{RowTask, Unsorted, unsorted},
    scan::Step,
    view::View,
};
use tokio::sync::watch;
use tracing::{debug, warn};

use super::row_files;
use crate::{Consumer, LocalNode, blocking, runtime::components};

components!(local: LocalNode, reads: Reads);

/// Pause after a round over the shards that left none with a backlog.
const ROUND: Duration = Duration::from_millis(250);
/// Delay before a shard's failed build is retried.
const FAILED_DELAY: Duration = Duration::from_secs(10);
/// The size of a shard's new events at which they are sorted, in bytes. A smaller one would add a level of merges.
const UNSORTED_BYTES_MAX: u64 = 4 << 20;
/// The same limit for a shard whose writes have paused. It is lower because the engine is then flushed, so a read would
/// load one block per event.
const PAUSED_BYTES_MAX: u64 = 256 << 10;
/// If more shards than this have new events, small sealed chunks get no row file until their segment is built. This
/// prevents thousands of rarely written shards from each creating one file every minute.
const FEW_SHARDS: usize = 256;

/// The number of events that each shard has outside of row files, as of its last visit.
#[derive(Default)]
struct UnsortedEvents {
    shards: HashMap<ShardId, u64>,
    total: u64,
}

impl UnsortedEvents {
    /// Returns whether the number is the same as at the previous visit.
    fn set(&mut self, shard: ShardId, events: u64) -> bool {
        let before = if events == 0 { self.shards.remove(&shard) } else { self.shards.insert(shard, events) };
        self.total = self.total + events - before.unwrap_or(0);
        before == Some(events)
    }

    /// Returns whether a shard's new events should be sorted now. `total_max` events fit into the cache of indexes.
    fn is_due(&self, unsorted: &Unsorted, is_paused: bool, total_max: u64) -> bool {
        // With many busy shards, the larger half is sorted early, or reads would evict each other's indexes.
        let is_crowding = self.total > total_max && unsorted.events() >= self.total / self.shards.len().max(1) as u64;
        let bytes_max = if is_paused || unsorted.has_sealed { PAUSED_BYTES_MAX } else { UNSORTED_BYTES_MAX };
        unsorted.bytes >= bytes_max || is_crowding || (unsorted.has_sealed && self.shards.len() <= FEW_SHARDS)
    }
}

/// The result of a visit to a shard.
enum Visit {
    /// The shard's new events should be sorted now.
    Due(Box<View>, Unsorted),
    /// A file may become due without a change to the shard.
    Waiting,
    Idle,
}

/// Runs the row builder until `stopped` becomes true.
pub(crate) async fn run(node: Arc<Components>, mut stopped: watch::Receiver<bool>) {
    let mut scheduler = node.local.new_scheduler(ROUND);
    let mut events = UnsortedEvents::default();
    // Retry times of the shards whose build failed.
    let mut failed: HashMap<ShardId, Instant> = HashMap::new();
    loop {
        remove_files(&node.local).await;
        failed.retain(|_, again_at| *again_at > Instant::now());
        if events.total > 0 {
            let open = node.local.lock_open();
            events.shards.retain(|shard, _| open.contains_key(shard));
            events.total = events.shards.values().sum();
        }

        let mut builds = Vec::new();
        let mut failures = Vec::new();
        let mut fail = |shard: ShardId, failure: anyhow::Error| {
            warn!(%shard, %failure, retry_in = ?FAILED_DELAY, "failed to build a row file; retrying");
            failures.push(shard);
        };
        for (shard, _) in node.local.take_due_shards(&mut scheduler) {
            if failed.contains_key(&shard) || row_files::bytes_max(&node.local) == 0 {
                continue;
            }
            match visit(&node, shard, &mut events) {
                Ok(Visit::Due(view, Unsorted { seqs, bytes, .. })) => {
                    builds.push(
                        sort(&node.local, *view, seqs, &stopped).map(move |sorted| (shard, bytes, sorted)).boxed(),
                    );
                }
                Ok(Visit::Waiting) => {}
                Ok(Visit::Idle) => scheduler.postpone_until_change(shard, Instant::now()),
                Err(failure) => fail(shard, failure),
            }
        }

        // A shard has a backlog if events arrive faster than one file per round takes them.
        let mut has_backlog = false;
        for (shard, bytes, sorted) in node.local.in_parallel(builds).collect::<Vec<_>>().await {
            match sorted {
                Ok(is_installed) => has_backlog |= is_installed && bytes >= 2 * UNSORTED_BYTES_MAX,
                Err(failure) => fail(shard, failure),
            }
        }
        failed.extend(failures.into_iter().map(|shard| (shard, Instant::now() + FAILED_DELAY)));
        if *stopped.borrow() {
            return;
        }
        tokio::select! {
            () = tokio::time::sleep(if has_backlog { Duration::ZERO } else { ROUND }) => {}
            _ = stopped.wait_for(|stopped| *stopped) => return,
        }
    }
}

/// Decides whether a shard's new events should be sorted.
fn visit(node: &Arc<Components>, shard: ShardId, events: &mut UnsortedEvents) -> anyhow::Result<Visit> {
    let view = match node.reads.stale_view(shard) {
        // The replica has not applied any entry yet.
        Err(error) if error.is_transient() => return Ok(Visit::Idle),
        view => view?,
    };
    let unsorted = unsorted(&view)?;
    let is_paused = events.set(shard, unsorted.as_ref().map_or(0, Unsorted::events));
    let Some(unsorted) = unsorted else { return Ok(Visit::Idle) };

    // Half of the cache is left for the indexes that row files have replaced, and for those of rollup reads.
    let total_max = (node.local.config().memory.chunk_indexes / 2 / EVENT_BYTES) as u64;
    if !events.is_due(&unsorted, is_paused, total_max) {
        return Ok(if unsorted.bytes >= PAUSED_BYTES_MAX { Visit::Waiting } else { Visit::Idle });
    }
    Ok(Visit::Due(Box::new(view), unsorted))
}

/// Sorts events of chunks into a row file. Returns false if the node is stopping, or if another task covers them.
async fn sort(
    local: &Arc<LocalNode>,
    view: View,
    seqs: RangeInclusive<u64>,
    stopped: &watch::Receiver<bool>,
) -> anyhow::Result<bool> {
    let task = (RowTask::Build(seqs), Consumer::RowFile);
    let is_stopping = *stopped.borrow();
    Ok(!is_stopping && row_files::write(local, view, task, |_| Step::Continue).await?)
}

/// Sorts the events of a view's sealed chunks, if the row builder has not started to. Copying them from a segment
/// later would cost several times as much.
pub(super) async fn sort_sealed(
    local: &Arc<LocalNode>,
    view: &View,
    stopped: &watch::Receiver<bool>,
) -> anyhow::Result<()> {
    while let Some(Unsorted { seqs, has_sealed: true, .. }) = unsorted(view)?
        && row_files::bytes_max(local) > 0
        && sort(local, view.clone(), seqs, stopped).await?
    {}
    Ok(())
}

/// Deletes corrupt row files, and the oldest ones beyond the disk limit.
async fn remove_files(local: &Arc<LocalNode>) {
    let rows = local.files().rows();
    if !rows.has_corrupt() && rows.bytes() <= row_files::bytes_max(local) {
        return;
    }
    let local = local.clone();
    let remove = move || {
        let rows = local.files().rows();
        let corrupt = rows.remove_corrupt();
        metrics::counter!("galoo_row_files_corrupt_total").increment(corrupt.len() as u64);
        // The row merger rebuilds the files at its next visit.
        for (shard, _) in local.open_shards().into_iter().filter(|(_, keyspace)| corrupt.contains(keyspace)) {
            local.store().changes.notify_major_change(shard);
        }
        let evicted = rows.evict(row_files::bytes_max(&local));
        // The limit depends on the free space, which has just grown.
        local.disk().refresh();
        debug!(evicted, corrupt = corrupt.len(), "removed row files");
    };
    // This fails only if the runtime stops, or after a panic that the panic hook has reported.
    let _ = blocking(remove).await;
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn new_events_are_sorted_when_large_or_sealed_or_paused_or_when_their_indexes_would_not_fit() {
        let unsorted = |events: u64| Unsorted { seqs: 1..=events, bytes: events * 100, has_sealed: false };
        let mut events = UnsortedEvents::default();
        let visits = [(1, 100), (2, 300), (3, 999), (3, 999), (3, 0)];
        assert_eq!(visits.map(|(shard, count)| events.set(ShardId(shard), count)), [false, false, false, true, false]);
        assert!(!events.is_due(&unsorted(300), true, 400));
        assert!(events.is_due(&unsorted(300), false, 399) && !events.is_due(&unsorted(100), false, 399));
        assert!(events.is_due(&Unsorted { has_sealed: true, ..unsorted(1) }, false, 400));
        assert!(events.is_due(&unsorted(50_000), false, u64::MAX));
        assert!(events.is_due(&unsorted(5_000), true, u64::MAX) && !events.is_due(&unsorted(5_000), false, u64::MAX));

        for shard in 10..1_000 {
            events.set(ShardId(shard), 1);
        }
        let is_due_when_sealed =
            |count| events.is_due(&Unsorted { has_sealed: true, ..unsorted(count) }, false, u64::MAX);
        assert!(!is_due_when_sealed(1) && is_due_when_sealed(5_000));
    }
}
