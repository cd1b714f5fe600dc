//! The compactor: seals chunks and builds segments as [`galoo_storage::compaction::choose`] decides, and truncates the
//! Raft log. It builds one throttled segment at a time, and overdue ones in parallel.
//!
//! For shards that this node leads, it also advances the GC time (the oldest time at which state can be read) and
//! applies retention.

use std::{
    sync::Arc,
    time::{Duration, Instant},
};

use futures::{FutureExt, StreamExt};
use galoo_cluster::{
    META_GROUP,
    machine::{META_KEYSPACE, Machine},
};
use galoo_consensus::{GroupId, StateMachine};
use galoo_proto::{
    ChunkId, GameId, Hlc, SegmentId, ShardId,
    command::{SetEventIdWindow, command::Body},
};
use galoo_storage::{
    compaction,
    compaction::{Choice, Policy},
    engine::Family,
    rollup::maintain::expiry,
    shard::is_expiry_due,
    view::{Source, View},
};
use tokio::sync::watch;
use tracing::{debug, warn};

use super::{history_gc::HistoryGc, indexer, retention_hold::RetentionHolds, row_builder};
use crate::{
    Consumer, NodeError, blocking,
    runtime::{
        components,
        scheduler::ShardScheduler,
        throttle::{self, ThrottledWorker},
    },
};

components!(
    local: LocalNode,
    clock: Clock,
    dispatcher: Dispatcher,
    reads: Reads,
    backups: Backups,
    catalog: Catalog,
    writes: Writes,
    maintenance: Maintenance,
);

/// Interval between rounds over the shards.
const ROUND: Duration = Duration::from_millis(250);
/// Dead bytes (chunks already converted to segments) at which the engine's chunk files are compacted.
const DEAD_BYTES_MAX: u64 = 512 << 20;
/// If no segment was built for this long and clients are not writing, any amount of dead bytes is compacted away.
const IDLE_COMPACTION_DELAY: Duration = Duration::from_secs(10);

/// While clients write little, the builder pauses for this multiple of each segment's build time: about 2% of a core.
const PAUSE_FACTOR: u32 = 50;
/// Applied log entries per second at or above which clients count as writing.
const BUSY_ENTRIES: u128 = 400;

/// Detects client writes from the rate at which the node's shards apply log entries.
struct WriteActivity {
    /// Total log entries applied when the previous round began.
    applied: u64,
    began: Instant,
    write: bool,
}

impl WriteActivity {
    fn new(now: Instant) -> Self {
        Self { applied: 0, began: now, write: true }
    }

    /// Starts a round over the shards. `applied` is the total number of log entries applied so far.
    fn round(&mut self, now: Instant, applied: u64) {
        let entries = u128::from(applied.saturating_sub(self.applied));
        let elapsed_ms = (now - self.began).as_millis().max(1);
        self.write = entries * 1_000 >= elapsed_ms * BUSY_ENTRIES;
        (self.applied, self.began) = (applied, now);
    }
}

/// Returns whether to compact the engine's chunk files. `since` is the time since `dead_bytes` last grew.
///
/// This compaction costs more than building a segment and cannot be paused.
fn needs_engine_compaction(dead_bytes: u64, since: Duration, clients_write: bool) -> bool {
    dead_bytes >= DEAD_BYTES_MAX || (dead_bytes > 0 && since >= IDLE_COMPACTION_DELAY && !clients_write)
}

/// Compactor state that persists across shards and rounds.
struct CompactorState {
    scheduler: ShardScheduler,
    activity: WriteActivity,
    builder: ThrottledWorker,
    /// A segment was built in this round. Write activity is measured again before the next deferrable build.
    built: bool,
    /// A build was deferred in this round, so the next round starts when the builder's pause ends.
    deferred: bool,
    /// The overdue builds that this round has found.
    urgent: Vec<Build>,
    holds: RetentionHolds,
    history: HistoryGc,
    stopped: watch::Receiver<bool>,
}

/// Sealed chunks that should become a segment.
struct Build {
    view: View,
    first: ChunkId,
    last: ChunkId,
    bytes: u64,
}

/// Runs the compactor until `stopped` becomes true.
pub(crate) async fn run(node: Arc<Components>, mut stopped: watch::Receiver<bool>) {
    let mut dead_bytes = 0;
    let mut dropped_at = Instant::now();
    let activity = WriteActivity::new(Instant::now());
    let builder = ThrottledWorker::new(node.local.throttle().clone(), PAUSE_FACTOR).keeping_up(1);
    let holds = RetentionHolds::default();
    let mut work = CompactorState {
        scheduler: node.local.new_scheduler(ROUND),
        activity,
        builder,
        built: false,
        deferred: false,
        urgent: Vec::new(),
        holds,
        history: HistoryGc::default(),
        stopped: stopped.clone(),
    };
    let mut truncator = LogTruncator { scheduler: node.local.new_scheduler(ROUND), bytes: 0, flushed_at_bytes: 0 };

    loop {
        work.activity.round(Instant::now(), node.local.entries_applied());
        work.built = false;
        work.deferred = false;
        node.local.throttle().set_busy(work.activity.write);

        let mut results = Vec::new();
        for (shard, _) in node.local.take_due_shards(&mut work.scheduler) {
            results.push((shard, compact(&node, shard, &mut work).await));
            if *stopped.borrow() {
                return;
            }
        }
        // Urgent builds are not charged to the throttle, because they would starve segment merges.
        let mut builds = Vec::new();
        for urgent in work.urgent.drain(..) {
            let shard = urgent.view.shard();
            builds.push(build(&node, urgent, None, &stopped).map(move |built| (shard, built)).boxed());
        }
        let built: Vec<_> = node.local.in_parallel(builds).collect().await;
        work.built |= built.iter().any(|(_, built)| built.is_ok());
        results.extend(built);
        if *stopped.borrow() {
            return;
        }
        for (shard, compacted) in results {
            match compacted {
                Ok(0) => {}
                Ok(dropped_bytes) => (dead_bytes, dropped_at) = (dead_bytes + dropped_bytes, Instant::now()),
                Err(failure) => warn!(%shard, %failure, "shard compaction failed; retrying"),
            }
        }

        // Reclaim the space of chunks that have become segments.
        if needs_engine_compaction(dead_bytes, dropped_at.elapsed(), work.activity.write) {
            dead_bytes = 0;
            compact_chunks(&node, &mut stopped).await;
        }

        if let Err(failure) = truncator.next(&node).await {
            warn!(%failure, "Raft log truncation failed; retrying");
        }

        let pause = match (work.built, work.deferred) {
            (true, _) => Duration::ZERO,
            (false, true) => work.builder.remaining_pause(Instant::now()).min(ROUND),
            (false, false) => ROUND,
        };
        tokio::select! {
            () = tokio::time::sleep(pause) => {}
            _ = stopped.wait_for(|stopped| *stopped) => return,
        }
    }
}

/// Compacts the engine's files to reclaim the chunks that became segments.
///
/// Shutdown does not wait for the compaction; [`crate::Node::stop`] cancels it.
async fn compact_chunks(node: &Components, stopped: &mut watch::Receiver<bool>) {
    let engine = node.local.engine().clone();
    let rewrite = move || engine.compact(Family::Chunks, None);
    let result = tokio::select! {
        result = blocking(rewrite) => result,
        _ = stopped.wait_for(|stopped| *stopped) => return,
    };
    match result {
        Ok(Ok(())) => debug!("engine compaction completed"),
        Ok(Err(failure)) => warn!(%failure, "engine compaction failed"),
        Err(failure) => warn!(%failure, "engine compaction failed"),
    }
}

/// Runs one shard's pending compaction and leader maintenance. Returns the bytes of the chunks that were dropped.
async fn compact(node: &Arc<Components>, shard: ShardId, work: &mut CompactorState) -> anyhow::Result<u64> {
    let mut dropped_bytes = 0;
    let view = match node.reads.stale_view(shard) {
        // The replica has not applied any entry yet.
        Err(error) if error.is_transient() => return Ok(0),
        view => view?.with_cancel_check(throttle::until(&work.stopped)),
    };

    // Collect the sealed chunks, which are the candidates for a segment.
    let mut chunks: Vec<_> = Vec::new();
    let open = view.state().open.unwrap_or_default();
    for source in view.sources()? {
        if let Source::Chunk(chunk) = source
            && chunk.id != open.id
        {
            chunks.push(*chunk);
        }
    }

    // A manual compaction does not wait for its chunks to age.
    let mut policy = node.local.config().compaction.clone();
    if let Some(through) = node.maintenance.manual_compactions().through(shard)
        && chunks.iter().chain([&open]).any(|chunk| chunk.first_seq <= through.0)
    {
        policy = Policy { seal_age_ms: 0, segment_age_ms: 0, ..policy };
    }

    let mut is_idle = chunks.is_empty() && open.bytes == 0 && view.state().state_hlc <= view.state().gc_hlc;
    for choice in compaction::choose(&policy, &open, &chunks, Hlc::from_millis(node.clock.cluster_time_ms())) {
        match choice {
            Choice::Seal(chunk) if node.local.leads(shard) => match node.writes.seal_chunk(shard, chunk).await {
                Ok(closed) => debug!(%shard, %chunk, closed, "chunk sealed"),
                Err(NodeError::Unavailable { .. }) => {}
                Err(failure) => return Err(failure.into()),
            },
            // Only the leader proposes a seal. This replica applies it from the log.
            Choice::Seal(_) => {}
            Choice::Build { is_throttled: true, .. }
                if work.built || !work.urgent.is_empty() || work.builder.must_pause() =>
            {
                work.deferred = true;
                work.scheduler.reschedule_now(shard, Instant::now());
            }
            Choice::Build { first, last, is_throttled } => {
                let built = chunks.iter().filter(|chunk| (first.0..=last.0).contains(&chunk.id));
                let task = Build { view: view.clone(), first, last, bytes: built.map(|chunk| chunk.bytes).sum() };
                if is_throttled {
                    dropped_bytes += build(node, task, Some(&mut work.builder), &work.stopped).await?;
                    work.built = true;
                } else {
                    work.urgent.push(task);
                }
            }
        }
    }

    // Retention is a replicated command, so only the leader proposes it.
    if node.local.leads(shard) {
        let game = GameId(view.state().game);
        is_idle &= match node.clock.expiry_time() {
            // Resuming changes the game's record, which causes another visit.
            Some(_) if node.local.meta().is_retention_paused(game) => true,
            Some(now) => expire(node, &view, now, work).await?,
            None => false,
        };
    }

    if is_idle {
        work.scheduler.postpone_until_change(shard, Instant::now());
    }
    Ok(dropped_bytes)
}

/// Builds and commits a segment, and charges the work to `worker`. Returns the bytes of the chunks that were dropped.
async fn build(
    node: &Arc<Components>,
    Build { view, first, last, bytes }: Build,
    mut worker: Option<&mut ThrottledWorker>,
    stopped: &watch::Receiver<bool>,
) -> anyhow::Result<u64> {
    let shard = view.shard();
    let keyspace = view.keyspace();
    // Row files are optional, so their failure must not hold up the segment.
    if let Err(failure) = row_builder::sort_sealed(&node.local, &view, stopped).await {
        debug!(%shard, %failure, "failed to build a row file before a segment");
    }

    // Parsed events take up to twice their size in chunks.
    let memory_bytes = usize::try_from(2 * bytes).unwrap_or(usize::MAX / 2);
    let memory = node.local.memory_budget().reserve_background(Consumer::Build, memory_bytes).await;
    let local = node.local.clone();
    let until_stopped = throttle::until(stopped);
    let started = Instant::now();
    worker.iter_mut().for_each(|worker| worker.begin());
    let write = move || {
        let _memory = memory;
        let built = compaction::build_segment(&view, local.files(), keyspace, first, last, local.segment_layout());
        built.inspect(|built| indexer::index_new(&local, (shard, keyspace), built, true, &mut |_| until_stopped()))
    };
    let built = blocking(write).await??;
    worker.iter_mut().for_each(|worker| worker.charge(built.event_bytes));

    let engine = node.local.engine().clone();
    let rows = built.rows;
    let segment = SegmentId(built.id);
    let commit = move || compaction::commit_segment(&engine, keyspace, &built);
    let committed = node.local.commit_to_shard(shard, keyspace, commit).await?;
    if !committed {
        // No record refers to the new file.
        node.local.files().remove(keyspace, segment)?;
    }
    debug!(%shard, %first, %last, rows, committed, took = ?started.elapsed(), "built a segment");
    Ok(if committed { bytes } else { 0 })
}

/// Proposes the garbage collection and retention that are due at `now`. Returns whether all of it succeeded.
async fn expire(node: &Arc<Components>, view: &View, now: Hlc, work: &mut CompactorState) -> anyhow::Result<bool> {
    let shard = view.shard();
    let game = GameId(view.state().game);
    let mut is_complete = true;
    if let Some(to) = work.history.next_time(node, view, now).await {
        is_complete &= has_succeeded(node.writes.move_gc_time(shard, to).await)?;
    }

    if view.state().erased_slice > 0 {
        is_complete = false;
        if let Some(ids) = view.state().event_ids.filter(|_| is_expiry_due(view.state(), now)) {
            let unchanged = SetEventIdWindow { window_ms: ids.window_ms, id_window_ms: 0 };
            has_succeeded(node.catalog.propagate_to_shard(shard, Body::SetEventIdWindow(unchanged)).await)?;
        }
    }

    let (retention_ms, starts_ms) = node.catalog.events_retention_ms(game);
    if retention_ms > 0
        && let Some(from_ms) = compaction::events_from(retention_ms, view, now)?
    {
        // A retention that may be a mistake waits, so that the operator can correct it.
        is_complete &= now.millis() >= starts_ms && work.holds.drop_events_before(node, view, from_ms).await?;
    }

    for drop in expiry::expired_buckets(view, now)? {
        is_complete &= has_succeeded(node.catalog.propagate_to_shard(shard, Body::DropBuckets(drop)).await)?;
    }
    Ok(is_complete)
}

/// Returns whether the operation succeeded. A transient error becomes `Ok(false)` and is retried in the next round.
fn has_succeeded(done: Result<(), NodeError>) -> Result<bool, NodeError> {
    done.map(|()| true).or_else(|failure| if failure.is_transient() { Ok(false) } else { Err(failure) })
}

/// Minimum entries that a truncation must remove to be worth a write, unless the log is over its size limit.
const TRUNCATE_ENTRIES_MIN: u64 = 1_024;

/// Truncates each group's Raft log up to its durable index, and purges log files when the log exceeds its size limit.
struct LogTruncator {
    scheduler: ShardScheduler,
    /// Size of the log after the last truncation, in bytes.
    bytes: u64,
    /// Size of the log, in bytes, when it last triggered an engine flush.
    flushed_at_bytes: u64,
}

impl LogTruncator {
    /// Runs one round of truncation. Flushes the engine first if [`compaction::choose_flush`] requires it.
    async fn next(&mut self, node: &Arc<Components>) -> anyhow::Result<()> {
        let mut shards = node.local.take_due_shards(&mut self.scheduler);
        let bytes = node.local.log().bytes();
        if shards.is_empty() && bytes == self.bytes {
            return Ok(());
        }

        let is_too_large = bytes > node.local.config().log_bytes;
        self.flushed_at_bytes = bytes.min(self.flushed_at_bytes);
        let flushes = compaction::choose_flush(bytes, node.local.config().log_bytes, self.flushed_at_bytes);
        if flushes {
            self.flushed_at_bytes = bytes;
            let engine = node.local.engine().clone();
            blocking(move || engine.flush()).await??;
            // An idle shard may be pinning the oldest log files.
            shards = node.local.open_shards();
        }

        for (shard, _) in shards.into_iter().chain([(ShardId(META_GROUP), META_KEYSPACE)]) {
            let group = GroupId(shard.0);
            let read_persisted = |machine: &mut Machine| (machine.keyspace(), machine.persisted());
            if let Some((keyspace, persisted)) = node.local.driver().with_machine(group, read_persisted).await {
                let entries_min = if is_too_large { 1 } else { TRUNCATE_ENTRIES_MIN };

                // Keep the entries that a crash would replay, and those that a backup has not copied.
                let index = persisted?.min(node.backups.backup_truncation_limit(group));
                node.local.driver().truncate_log(group, keyspace.0, index, entries_min);
            }
            if !is_too_large {
                // Entries that become durable later are truncated after the next flush that the log size triggers.
                self.scheduler.postpone_until_change(shard, Instant::now());
            }
        }

        // Purge only in the round after a flush, when all truncations have been written. Purging rewrites the remaining
        // entries one by one, which takes minutes for a thousand shards.
        if is_too_large && !flushes {
            let log = node.local.log().clone();
            blocking(move || log.purge()).await??;
        }

        // After a flush, the next round must run even if no shard changes.
        self.bytes = if flushes { 0 } else { node.local.log().bytes() };
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn client_writes_are_detected_from_the_apply_rate() {
        let start = Instant::now();
        let mut activity = WriteActivity::new(start);
        let mut rounds = 0;
        for (applied, writes, why) in [
            (1_000, true, "1,000 entries"),
            (1_100, true, "100 entries in a quarter of a second"),
            (1_199, false, "99 entries"),
            (1_199, false, "none"),
        ] {
            rounds += 1;
            activity.round(start + rounds * Duration::from_millis(250), applied);
            assert_eq!(activity.write, writes, "{why}");
        }
    }

    #[test]
    fn dead_bytes_are_compacted_when_clients_are_idle_or_at_the_limit() {
        let clients_write = true;
        let clients_idle = false;
        assert!(
            !needs_engine_compaction(1, IDLE_COMPACTION_DELAY, clients_write)
                && needs_engine_compaction(DEAD_BYTES_MAX, Duration::ZERO, clients_write)
        );
        assert!(
            needs_engine_compaction(1, IDLE_COMPACTION_DELAY, clients_idle)
                && !needs_engine_compaction(0, IDLE_COMPACTION_DELAY, clients_idle)
        );
        assert!(!needs_engine_compaction(1, IDLE_COMPACTION_DELAY / 2, clients_idle));
    }
}
