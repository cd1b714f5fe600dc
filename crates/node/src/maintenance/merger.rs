//! The merger: drops, rewrites and merges segments, and removes the obsolete files.
//!
//! [`galoo_storage::compaction::choose_expired`], [`choose_erasure`] and [`galoo_storage::compaction::choose_merge`]
//! select the work. The merger runs concurrently with the compactor, so that a long merge delays neither sealing nor
//! rollups.

use std::{
    collections::{HashMap, HashSet},
    sync::{
        Arc,
        atomic::{AtomicU64, Ordering},
    },
    time::{Duration, Instant},
};

use futures::{FutureExt, StreamExt};
use galoo_proto::{GameId, Hlc, Keyspace, RollupId, SegmentId, Seq, ShardId, Token, record};
use galoo_storage::{
    compaction::{
        ExpiryAction, MergeMode, RetiredFiles, choose_erasure, choose_expired, choose_merge, clean, commit_clean,
        commit_deletions, commit_drop, commit_merge, completed_deletions, materialized_seq, merge_segments,
        retain_filter, rewrite_names, rewrite_rows,
    },
    engine::Family,
    key,
    rollup::Definition,
    segment::RetainFilter,
    view::{Source, View},
};
use tokio::sync::watch;
use tracing::{debug, warn};

use super::{indexer, purges::is_crowded};
use crate::{
    Consumer, blocking,
    runtime::{components, query_limit::sleep_unreserved, throttle::ThrottledWorker},
};

components!(local: LocalNode, reads: Reads, catalog: Catalog, maintenance: Maintenance);

/// Pause after a round over the shards that merged nothing.
const ROUND: Duration = Duration::from_secs(1);
/// No merge starts while more than this many bytes of obsolete files await removal.
const RETIRED_BYTES_MAX: u64 = 4 << 30;
/// Interval between checks of a shard's segments for erased events.
const ERASURE_ROUND: Duration = Duration::from_secs(5);
/// How long a manual compaction of state waits for older snapshots. It then leaves the rows that they can read.
const SNAPSHOT_WAIT_MAX: Duration = Duration::from_secs(1);
/// Delay before a shard's failed merge is retried.
const FAILED_DELAY: Duration = Duration::from_secs(60);

/// While clients write little, a merge pauses for this multiple of its working time: 5% of a core.
const PAUSE_FACTOR: u32 = 19;
/// Pause factor for a manual compaction, or a shard with more than [`SEGMENTS_MANY`] segments: 25% of a core.
const PAUSE_FACTOR_URGENT: u32 = 3;
/// The number of merges that an event goes through on the way to a segment of the maximum size.
const PASSES: u64 = 2;
/// A shard with more segments than this is written faster than throttled merges can keep up.
const SEGMENTS_MANY: usize = 128;

/// Runs the merger until `stopped` becomes true.
pub(crate) async fn run(node: Arc<Components>, mut stopped: watch::Receiver<bool>) {
    let mut retired = RetiredFiles::default();
    // When each shard was last checked for erased events.
    let mut erasures_checked_at: HashMap<ShardId, Instant> = HashMap::new();
    let mut states: HashMap<ShardId, ShardMergeState> = HashMap::new();
    // Retry times of the shards whose merge failed.
    let mut failed: HashMap<ShardId, Instant> = HashMap::new();
    let mut scheduler = node.local.new_scheduler(ROUND);
    loop {
        let mut merged = false;
        let mut erasure_waits = false;
        let now = Instant::now();
        failed.retain(|_, again_at| *again_at > now);
        // What the visits that have ended so far tell those that start later.
        let retired_bytes = &AtomicU64::new(retired.bytes());
        let merges = &AtomicU64::new(0);
        let mut visits = Vec::new();
        for (shard, keyspace) in node.local.take_due_shards(&mut scheduler) {
            if failed.contains_key(&shard) {
                continue;
            }
            let checks_erasures = erasures_checked_at.get(&shard).is_none_or(|at| at.elapsed() >= ERASURE_ROUND);
            let mut shard_state = states.remove(&shard).unwrap_or(ShardMergeState {
                last: 0,
                since: now,
                clean: None,
                cold_copies: None,
                has_deleted_entries: false,
                removed_column_hlc: 0,
                text_rollups: Vec::new(),
                last_rollup: RollupId(0),
                removed: None,
                is_idle: false,
            });
            let node = &node;
            let stopped = stopped.clone();
            let visit = async move {
                // Merged data occupies the disk twice until its old files are removed.
                let has_capacity =
                    retired_bytes.load(Ordering::Relaxed) <= RETIRED_BYTES_MAX && node.local.disk_capacity().is_ok();
                let is_first = merges.load(Ordering::Relaxed) == 0;
                let stopped = &stopped;
                let work = MergeContext { node, shard, keyspace, has_capacity, checks_erasures, is_first, stopped };
                let is_stopping = *stopped.borrow();
                let done = if is_stopping { Ok(None) } else { work.next(&mut shard_state).await };
                (shard, keyspace, checks_erasures, shard_state, done)
            };
            visits.push(visit.boxed());
        }

        let mut visited = node.local.in_parallel(visits);
        while let Some((shard, keyspace, checks_erasures, shard_state, done)) = visited.next().await {
            let is_idle = shard_state.is_idle;
            erasure_waits |= shard_state.clean.is_some();
            states.insert(shard, shard_state);
            match done {
                Ok(Some(segments)) => {
                    retired.add(node.local.engine().as_ref(), keyspace, &segments, Instant::now());
                    retired_bytes.store(retired.bytes(), Ordering::Relaxed);
                    merges.fetch_add(1, Ordering::Relaxed);
                    merged = true;
                }
                Ok(None) => {
                    if checks_erasures {
                        erasures_checked_at.insert(shard, Instant::now());
                    }
                    if merged {
                        // This shard's merge may have been deferred because another shard was merged in this round.
                        scheduler.reschedule_now(shard, Instant::now());
                    } else if is_idle {
                        scheduler.postpone_until_change(shard, Instant::now());
                    }
                }
                Err(_) if *stopped.borrow() => {}
                Err(failure) => {
                    warn!(%shard, %failure, retry_in = ?FAILED_DELAY, "segment merge failed; retrying");
                    node.maintenance.manual_compactions().failed(shard);
                    failed.insert(shard, Instant::now() + FAILED_DELAY);
                }
            }
        }
        if *stopped.borrow() {
            return;
        }
        if let Err(failure) = sweep(&node, &mut retired, erasure_waits).await {
            warn!(%failure, "failed to remove files of merged segments; retrying");
        }
        tokio::select! {
            () = tokio::time::sleep(if merged { Duration::ZERO } else { ROUND }) => {}
            _ = stopped.wait_for(|stopped| *stopped) => return,
        }
    }
}

/// Merger state of one shard between visits.
struct ShardMergeState {
    /// The shard's last sequence number. `since` is when the merger first saw it.
    last: u64,
    since: Instant,
    /// A snapshot mark and the erased players that had no readable data at that mark. Engine snapshots older than the
    /// mark may still see their data.
    clean: Option<(u64, HashSet<Forgotten>)>,
    /// The objects in cold storage that may still hold events of the players in `clean`.
    cold_copies: Option<HashSet<Arc<str>>>,
    /// Erasure entries were deleted, and the compaction that removes them from the engine's files has not succeeded.
    has_deleted_entries: bool,
    /// The HLC of the latest removal of column names.
    removed_column_hlc: u64,
    /// The rollups that hold texts, among those with ids up to `last_rollup`.
    text_rollups: Vec<RollupId>,
    last_rollup: RollupId,
    /// Until removed names have left the engine's files: a snapshot mark from after the removal, and the dropped rollups.
    removed: Option<(u64, Vec<RollupId>)>,
    /// The shard needs no work until it changes.
    is_idle: bool,
}

/// A player id and the time of that player's latest erasure.
type Forgotten = (String, Hlc);

/// Returns the erased players that have no readable data left.
fn all_clean(view: &View) -> galoo_storage::Result<HashSet<Forgotten>> {
    let clean = HashSet::<String>::from_iter(clean(view)?);
    let erasures = view.erasures()?;
    let is_clean = |(player, _): &(&str, Hlc)| clean.contains(*player);
    Ok(erasures.players().filter(is_clean).map(|(player, at)| (player.to_owned(), at)).collect())
}

/// One visit of the merger to a shard. No other task rewrites the shard's segments meanwhile.
struct MergeContext<'w> {
    node: &'w Arc<Components>,
    shard: ShardId,
    keyspace: Keyspace,
    /// Whether new files may be written. Expired sources are dropped even when this is false.
    has_capacity: bool,
    /// Whether this visit checks for erased events.
    checks_erasures: bool,
    /// Whether nothing was merged yet in this round. Deferrable merges delay the other shards at most once per round.
    is_first: bool,
    stopped: &'w watch::Receiver<bool>,
}

impl MergeContext<'_> {
    /// Runs the shard's next merge, rewrite or drop. Returns the segments that it made obsolete.
    async fn next(&self, shard_state: &mut ShardMergeState) -> anyhow::Result<Option<Vec<record::Segment>>> {
        shard_state.is_idle = false;
        self.compact_deleted_entries(shard_state).await?;
        let view = match self.node.reads.stale_view(self.shard) {
            // The replica has not applied any entry yet.
            Err(error) if error.is_transient() => return Ok(None),
            view => view?,
        };
        self.compact_removed_names(&view, shard_state).await?;
        let from_ms = view.state().events_from_ms;
        let open = view.state().open.unwrap_or_default().id;
        let is_closed = |source: &&Source| !matches!(source, Source::Chunk(chunk) if chunk.id == open);
        let sources: Vec<_> = view.sources()?.iter().filter(is_closed).cloned().collect();
        let covered = materialized_seq(&view)?;
        let due = self.node.maintenance.purges.due(&view, self.node.local.engine().as_ref())?;
        let now_ms = view.hlc().millis().cast_signed();
        let segment = match choose_expired(&sources, from_ms, covered, now_ms) {
            Some(ExpiryAction::Drop(range)) => return self.drop_sources(view, sources[range].to_vec()).await,
            _ if !self.has_capacity => return Ok(None),
            Some(ExpiryAction::Rewrite(segment)) => Some(segment),
            None if self.checks_erasures => {
                // This may wait for cold storage, and must not block the workers that share the merger's task.
                let view = view.clone();
                blocking(move || choose_erasure(&view, covered, due)).await??
            }
            None => None,
        };
        if let Some(segment) = segment {
            let retain_filter = retain_filter(&view, Seq(segment.last_seq))?;
            // An open view pins the files of segments that were merged earlier.
            drop(view);
            return self.rewrite(vec![record::Segment::clone(&segment)], retain_filter, PAUSE_FACTOR).await;
        }
        let hides_nothing = self.checks_erasures && view.erasures()?.hides_nothing();
        if self.checks_erasures && !hides_nothing {
            self.complete_deletions(view.clone()).await?;
        }
        if self.checks_erasures && !view.erasures()?.is_empty() {
            let due = due.min(self.published_erasures(&view)?);
            if view.erasures()?.players().any(|(_, at)| at <= due) {
                return self.clean(view, due, shard_state).await.map(|()| None);
            }
        }
        let last = view.state().last_seq;
        if shard_state.last != last {
            (shard_state.last, shard_state.since) = (last, Instant::now());
        }
        let quiescent_after = Duration::from_millis(self.node.local.config().compaction.merge_idle_ms);
        let is_quiescent = self.is_first && shard_state.since.elapsed() >= quiescent_after;
        let can_merge = view.sources()?.iter().filter(|source| source.rows() > 0).count() > 1;
        let merged = self.merge(view, is_quiescent).await?;
        shard_state.is_idle =
            merged.is_none() && hides_nothing && (is_quiescent || !can_merge) && shard_state.removed.is_none();
        Ok(merged)
    }

    /// Returns the time up to which the game's Iceberg tables no longer need the shard's erasure entries.
    ///
    /// A publisher finds an erased player's expired events only through the entry. It is not worth rejected erasures.
    fn published_erasures(&self, view: &View) -> galoo_storage::Result<Hlc> {
        let erasures = view.erasures()?;
        if view.state().events_from_ms == 0 || is_crowded(&erasures) {
            return Ok(view.erased());
        }
        let published_ms = self.node.catalog.removals_published_ms(GameId(view.state().game));
        Ok(published_ms.map_or(view.erased(), Hlc::from_millis))
    }

    /// Drops the entries of the deletions whose events have left all files.
    async fn complete_deletions(&self, view: View) -> anyhow::Result<()> {
        let Some(completed) = blocking(move || completed_deletions(&view)).await?? else { return Ok(()) };
        let engine = self.node.local.engine().clone();
        let keyspace = self.keyspace;
        let commit = move || commit_deletions(&engine, keyspace, completed);
        self.node.local.commit_to_shard(self.shard, keyspace, commit).await?;
        debug!(shard = %self.shard, "deletion of events completed");
        Ok(())
    }

    /// Completes the erasure of players with no readable data left: compacts their rows out of the engine, then deletes
    /// their erasure entries.
    ///
    /// The engine retains every row that a snapshot can see, so this waits until older snapshots are released.
    async fn clean(&self, view: View, due: Hlc, shard_state: &mut ShardMergeState) -> anyhow::Result<()> {
        let engine = self.node.local.engine().clone();
        let shard = self.shard;
        let keyspace = self.keyspace;
        if shard_state.clean.as_ref().is_some_and(|(mark, _)| engine.has_snapshot_before(*mark)) {
            return Ok(());
        }
        if self.has_cold_copies(&view, shard_state)? {
            return Ok(());
        }
        let Some((_, found)) = shard_state.clean.take() else {
            let mark = engine.snapshot_mark();
            let mut found = blocking(move || all_clean(&view)).await??;
            found.retain(|(_, at)| *at <= due);
            shard_state.clean = Some((mark, found)).filter(|(_, found)| !found.is_empty());
            return Ok(());
        };
        let work = move || -> galoo_storage::Result<(View, Vec<String>)> {
            let still = all_clean(&view)?.into_iter().filter(|erasure| found.contains(erasure));
            let players: Vec<_> = still.map(|(player, _)| player).collect();
            if !players.is_empty() {
                rewrite_rows(engine.as_ref(), &view, &players)?;
            }
            Ok((view, players))
        };
        let mut stopped = self.stopped.clone();
        let (view, players) = tokio::select! {
            cleaned = blocking(work) => cleaned??,
            // Shutdown cancels the engine's compaction instead of waiting for it.
            _ = stopped.wait_for(|stopped| *stopped) => return Ok(()),
        };
        if players.is_empty() {
            return Ok(());
        }
        shard_state.has_deleted_entries = true;
        for player in players {
            let engine = self.node.local.engine().clone();
            let view = view.clone();
            let commit = move || commit_clean(&engine, &view, &player);
            let committed = self.node.local.commit_to_shard(shard, keyspace, commit).await?;
            debug!(%shard, committed, "player erasure completed");
        }
        // The erasure entries contain player ids too, and the engine retains them while this view can see them.
        drop(view);
        self.compact_deleted_entries(shard_state).await
    }

    /// Returns whether cold storage may still hold events of the players in `shard_state.clean`.
    ///
    /// Only objects that existed at the first call count, so that later rewrites cannot delay the erasure indefinitely.
    fn has_cold_copies(&self, view: &View, shard_state: &mut ShardMergeState) -> anyhow::Result<bool> {
        let (Some(tier), Some((_, players))) = (self.node.local.files().cold(), &shard_state.clean) else {
            return Ok(false);
        };
        let tokens: Vec<_> = players.iter().map(|(player, _)| Token::of(player)).collect();
        let Some(mut copies) = tier.copies(view, &tokens)? else { return Ok(true) };
        if let Some(before) = &shard_state.cold_copies {
            copies.retain(|name| before.contains(name));
        }
        shard_state.cold_copies = Some(copies).filter(|copies| !copies.is_empty());
        Ok(shard_state.cold_copies.is_some())
    }

    /// Compacts deleted erasure entries out of the engine, if there are any. After a failure, the next visit retries.
    async fn compact_deleted_entries(&self, shard_state: &mut ShardMergeState) -> anyhow::Result<()> {
        if shard_state.has_deleted_entries {
            let engine = self.node.local.engine().clone();
            let keyspace = self.keyspace;
            blocking(move || rewrite_names(engine.as_ref(), keyspace, &[])).await??;
            shard_state.has_deleted_entries = false;
        }
        Ok(())
    }

    /// Compacts removed names of columns, and dropped rollups of texts, out of the engine's files, once no snapshot can
    /// see them.
    async fn compact_removed_names(&self, view: &View, shard_state: &mut ShardMergeState) -> anyhow::Result<()> {
        let engine = self.node.local.engine().clone();
        if let Some((_, dropped)) = shard_state.removed.as_ref().filter(|(mark, _)| !engine.has_snapshot_before(*mark))
        {
            let (engine, keyspace, dropped) = (engine.clone(), self.keyspace, dropped.clone());
            blocking(move || rewrite_names(engine.as_ref(), keyspace, &dropped)).await??;
            shard_state.removed = None;
        }
        if shard_state.removed.is_some() {
            return Ok(());
        }

        let rollups = view.rollups()?;
        let is_dropped = |id: &mut RollupId| rollups.iter().all(|rollup| rollup.id != id.0);
        let dropped: Vec<_> = shard_state.text_rollups.extract_if(.., is_dropped).collect();
        for rollup in rollups.iter().filter(|rollup| rollup.id > shard_state.last_rollup.0) {
            if Definition::parse(rollup).is_ok_and(|definition| definition.holds_texts()) {
                shard_state.text_rollups.push(RollupId(rollup.id));
            }
        }
        shard_state.last_rollup =
            rollups.iter().map(|rollup| RollupId(rollup.id)).fold(shard_state.last_rollup, Ord::max);
        if shard_state.removed_column_hlc < view.state().removed_column_hlc || !dropped.is_empty() {
            shard_state.removed_column_hlc = view.state().removed_column_hlc;
            shard_state.removed = Some((engine.snapshot_mark(), dropped));
        }
        Ok(())
    }

    /// Drops chunks and segments whose events have all expired.
    async fn drop_sources(&self, view: View, sources: Vec<Source>) -> anyhow::Result<Option<Vec<record::Segment>>> {
        let events: u64 = sources.iter().map(Source::rows).sum();
        let engine = self.node.local.engine().clone();
        let commit = move || commit_drop(&engine, &view, &sources);
        let dropped = self.node.local.commit_to_shard(self.shard, self.keyspace, commit).await?;
        debug!(shard = %self.shard, events, committed = dropped.is_some(), "dropped expired events");
        Ok(dropped)
    }

    /// Rewrites the shard's state without the values that are deleted or older than its history.
    async fn compact_state(&self, view: View) -> anyhow::Result<()> {
        if view.state().state_hlc == 0 {
            return Ok(());
        }
        let gc = Hlc(view.state().gc_hlc);
        drop(view);

        // The engine may drop rows only once that time is durable, and no older snapshot is left.
        let engine = self.node.local.engine().clone();
        let keyspace = self.keyspace;
        let compact = move || -> galoo_storage::Result<()> {
            engine.flush()?;
            engine.set_gc_time(keyspace, gc);
            let mark = engine.snapshot_mark();
            let deadline = Instant::now() + SNAPSHOT_WAIT_MAX;
            while engine.has_snapshot_before(mark) && Instant::now() < deadline {
                sleep_unreserved(Duration::from_millis(10));
            }
            let rows = key::keyspace_range(keyspace);
            let families = [Family::Cells, Family::History, Family::Producers];
            families.into_iter().try_for_each(|family| engine.compact(family, Some(&rows.start..&rows.end)))
        };
        let mut stopped = self.stopped.clone();
        tokio::select! {
            compacted = blocking(compact) => Ok(compacted??),
            _ = stopped.wait_for(|stopped| *stopped) => anyhow::bail!("the node is stopping"),
        }
    }

    /// Merges segments. If `is_quiescent` is true, the shard is idle and even a few segments are merged.
    async fn merge(&self, view: View, is_quiescent: bool) -> anyhow::Result<Option<Vec<record::Segment>>> {
        let manual_through = self.node.maintenance.manual_compactions().through(self.shard);
        let mut segments = Vec::new();
        let mut is_built = true;
        for source in view.sources()? {
            match source {
                // A manual compaction ignores newer segments, or it would never finish.
                Source::Segment(segment) if manual_through.is_none_or(|through| segment.first_seq <= through.0) => {
                    segments.push(record::Segment::clone(segment));
                }
                Source::Segment(_) => {}
                Source::Chunk(_) => is_built &= manual_through.is_none_or(|through| source.first_seq() > through),
            }
        }
        let mode = match manual_through {
            Some(_) => MergeMode::Always,
            // An idle merge waits until all chunks have become segments.
            None if is_quiescent && view.sources()?.iter().all(|source| matches!(source, Source::Segment(_))) => {
                MergeMode::WhenIdle
            }
            None => MergeMode::WhenMany,
        };
        // A cold segment counts as full, so that no merge downloads it.
        let policy = &self.node.local.config().compaction;
        let mut count = segments.len();
        for segment in segments.iter_mut().filter(|segment| self.is_cold(segment)) {
            segment.event_bytes = policy.merged_bytes_max;
            count -= 1;
        }
        // A manual compaction also converts the local segments of an older format.
        let version = galoo_storage::segment::FORMAT_VERSION;
        let is_old =
            |segment: &record::Segment| segment.rows > 0 && segment.version < version && !self.is_cold(segment);
        let old = || segments.iter().position(is_old).filter(|_| mode == MergeMode::Always).map(|at| at..at + 1);
        let Some(chosen) = choose_merge(policy, &segments, mode).or_else(old) else {
            if let Some(through) = manual_through.filter(|_| is_built) {
                self.compact_state(view).await?;
                self.node.maintenance.manual_compactions().done(self.shard, through);
            }
            return Ok(None);
        };
        let segments = segments[chosen].to_vec();
        let retain_filter = retain_filter(&view, Seq(segments.last().map_or(0, |last| last.last_seq)))?;
        drop(view);
        let is_urgent = mode == MergeMode::Always || count > SEGMENTS_MANY;
        self.rewrite(segments, retain_filter, if is_urgent { PAUSE_FACTOR_URGENT } else { PAUSE_FACTOR }).await
    }

    fn is_cold(&self, segment: &record::Segment) -> bool {
        segment.rows > 0 && self.node.local.files().is_cold(self.keyspace, SegmentId(segment.id))
    }

    /// Rewrites `segments` as one segment with the events that `retain_filter` retains.
    async fn rewrite(
        &self,
        segments: Vec<record::Segment>,
        retain_filter: RetainFilter,
        pause_factor: u32,
    ) -> anyhow::Result<Option<Vec<record::Segment>>> {
        let shard = self.shard;
        let keyspace = self.keyspace;
        let local = self.node.local.clone();
        let is_cold = segments.iter().all(|segment| self.is_cold(segment));
        let inputs = segments.clone();
        let stopping = self.stopped.clone();
        let throttle = self.node.local.throttle().clone();
        let layout = local.segment_layout();
        // A buffer takes up to twice the size of its events, and one run is held again by column.
        let event_bytes: u64 = segments.iter().map(|segment| segment.event_bytes).sum();
        let bytes = usize::try_from(2 * event_bytes).unwrap_or(usize::MAX).min(layout.buffer_bytes) / 4 * 5;
        let memory = local.memory_budget().reserve_background(Consumer::Merge, bytes).await;
        let started = Instant::now();
        let work = move || -> galoo_storage::Result<Option<record::Segment>> {
            let _memory = memory;
            let mut worker = ThrottledWorker::new(throttle, pause_factor).keeping_up(PASSES);
            let mut pause = |bytes: usize| worker.pause(bytes, &stopping);
            let merged = merge_segments(local.files(), shard, keyspace, &inputs, layout, &retain_filter, &mut pause)?;
            // The inputs and their indexes serve lookups until the commit.
            if let Some(merged) = &merged {
                indexer::index_new(&local, (shard, keyspace), merged, !is_cold, &mut pause);
            }
            Ok(merged)
        };
        let Some(merged) = blocking(work).await?? else { return Ok(None) };
        let engine = self.node.local.engine().clone();
        let inputs = segments.clone();
        let record = merged.clone();
        let commit = move || commit_merge(&engine, keyspace, &inputs, &record);
        let committed = self.node.local.commit_to_shard(self.shard, keyspace, commit).await?;
        let count = segments.len();
        let rows = merged.rows;
        let bytes = merged.file_bytes;
        let took = started.elapsed();
        debug!(shard = %self.shard, count, rows, bytes, committed, ?took, "merged segments");
        if !committed {
            self.node.local.files().remove(keyspace, SegmentId(merged.id))?;
        } else if segments.iter().all(|segment| self.is_cold(segment)) {
            // Rewriting all of a shard's history, as after a split, must not fill the local disk.
            let mut stopped = self.stopped.clone();
            tokio::select! {
                () = self.node.maintenance.offload_now(shard, keyspace, merged, true) => {}
                _ = stopped.wait_for(|stopped| *stopped) => {}
            }
        }
        Ok(committed.then_some(segments))
    }
}

/// Removes obsolete files. If `erasure_waits` for their cold objects, flushes the engine at once to release them.
async fn sweep(node: &Arc<Components>, retired: &mut RetiredFiles, erasure_waits: bool) -> anyhow::Result<()> {
    if retired.is_empty() {
        return Ok(());
    }
    if retired.wants_flush(Instant::now()) || (erasure_waits && retired.has_unflushed()) {
        let engine = node.local.engine().clone();
        let count = retired.len();
        blocking(move || engine.flush()).await??;
        retired.flushed(count);
    }
    let removed = retired.sweep(node.local.engine().as_ref(), node.local.files())?;
    if removed > 0 {
        debug!(removed, left = retired.len(), "removed files of merged segments");
    }
    Ok(())
}
