//! The offloader: moves old segments to cold storage, one at a time.
//!
//! Cold segments are not merged, so a segment should not move while the merger is likely to replace it. The merger and
//! snapshot transfers also move the history that they write ([`crate::Maintenance::offload_now`]), so that it does not
//! accumulate on the local disk.

use std::{
    sync::Arc,
    time::{Duration, Instant},
};

use galoo_proto::{GameId, Keyspace, SegmentId, ShardId, record};
use galoo_storage::{Error, compaction::materialized_seq, engine::Family, key, view::Source};
use prost::Message;
use tokio::{sync::watch, time::sleep};
use tracing::{debug, warn};

use crate::{
    Maintenance, blocking,
    runtime::{components, throttle::ThrottledWorker},
};

components!(local: LocalNode, reads: Reads, maintenance: Maintenance);

/// Pause between two rounds over the due shards.
const ROUND: Duration = Duration::from_secs(1);
/// The longest pause after a failed upload. The pause doubles with each consecutive failure.
const FAILED_DELAY_MAX: Duration = Duration::from_secs(60);
/// How long a small, new file of old events waits to be merged, as during an import of history.
const MERGE_WAIT: Duration = Duration::from_secs(60 * 60);
/// While clients write, the offloader pauses for this multiple of its working time.
const PAUSE_FACTOR: u32 = 1;

/// Returns whether a local segment should move.
///
/// `events_age` is the age of its newest event and `file_age` that of its file. The latter alone is enough, so that an
/// event dated in the future cannot keep its segment local. `may_wait` is whether waiting for a merge is worthwhile.
fn is_due(after: Duration, events_age: Duration, file_age: Duration, may_wait: bool) -> bool {
    file_age >= after || (events_age >= after && (!may_wait || file_age >= MERGE_WAIT))
}

/// Runs the offloader until `stopped` becomes true. Returns at once without cold storage.
pub(crate) async fn run(node: Arc<Components>, mut stopped: watch::Receiver<bool>) {
    let Some(after) = node.local.config().cold.as_ref().map(|cold| cold.after) else { return };
    let stopping = stopped.clone();
    let offload_loop = async {
        let mut scheduler = node.local.new_scheduler(ROUND);
        let mut delay = ROUND;
        loop {
            sleep(delay).await;
            let mut last_failure = None;
            for (shard, _) in node.local.take_due_shards(&mut scheduler) {
                match visit(&node, shard, after, &stopping).await {
                    Ok(false) => continue,
                    Ok(true) => {}
                    Err(failure) => last_failure = Some((shard, failure)),
                }
                scheduler.reschedule_now(shard, Instant::now());
            }
            delay = if last_failure.is_some() { (delay * 2).min(FAILED_DELAY_MAX) } else { ROUND };
            if let Some((shard, failure)) = last_failure {
                warn!(%shard, %failure, retry_in = ?delay, "failed to move a segment to cold storage; retrying");
            }
        }
    };
    tokio::select! {
        () = offload_loop => {}
        _ = stopped.wait_for(|stopped| *stopped) => {}
    }
}

/// Moves the shard's segments that are due. Returns whether any moved.
async fn visit(
    node: &Arc<Components>,
    shard: ShardId,
    after: Duration,
    stopping: &watch::Receiver<bool>,
) -> anyhow::Result<bool> {
    let chooser = node.clone();
    let Some((keyspace, due)) = blocking(move || choose(&chooser, shard, after)).await?? else {
        return Ok(false);
    };
    let mut has_moved = false;
    let mut worker = ThrottledWorker::new(node.local.throttle().clone(), PAUSE_FACTOR);
    for segment in due {
        worker.begin();
        match node.maintenance.offload_segment(shard, keyspace, record::Segment::clone(&segment), true).await {
            // The segment is quarantined and awaits repair. It must not hold back the others.
            Err(failure) if matches!(failure.downcast_ref(), Some(Error::CorruptSegment(_))) => continue,
            moved => has_moved |= moved?,
        }
        let stopping = stopping.clone();
        let bytes = usize::try_from(segment.file_bytes).unwrap_or(usize::MAX);
        worker = blocking(move || (worker.pause(bytes, &stopping), worker)).await?.1;
    }
    Ok(has_moved)
}

/// A shard's keyspace and its segments that should move.
type DueSegments = (Keyspace, Vec<Arc<record::Segment>>);

fn choose(node: &Components, shard: ShardId, after: Duration) -> anyhow::Result<Option<DueSegments>> {
    // A shard without a view has never been written, or has left this node.
    let (Ok(view), Some(tier)) = (node.reads.stale_view(shard), node.local.files().cold()) else { return Ok(None) };
    let keyspace = view.keyspace();
    let covered = materialized_seq(&view)?;
    let has_disk = node.local.disk_capacity().is_ok();
    let merged_bytes_max = node.local.config().compaction.merged_bytes_max;
    let should_move = |segment: &record::Segment| {
        let id = SegmentId(segment.id);
        if tier.holds(keyspace, id) {
            return tier.is_inherited(keyspace, id);
        }
        let modified = node.local.files().path(keyspace, id).metadata().and_then(|file| file.modified());
        let file_age = modified.ok().and_then(|at| at.elapsed().ok()).unwrap_or_default();
        let may_wait = has_disk && segment.event_bytes < merged_bytes_max / 2;
        // A pending materialization, or the rewrite after a split, would download the segment again.
        let is_final = segment.last_seq <= covered && view.range().holds(&(segment.token_min..=segment.token_max));
        is_final && is_due(after, node.maintenance.events_age(segment), file_age, may_wait)
    };
    let due = view.sources()?.iter().filter_map(|source| match source {
        Source::Segment(segment) if segment.rows > 0 && should_move(segment) => Some(segment.clone()),
        _ => None,
    });
    Ok(Some((keyspace, due.collect())))
}

impl Maintenance {
    fn events_age(&self, segment: &record::Segment) -> Duration {
        Duration::from_millis(self.clock.cluster_time_ms().saturating_sub(segment.time_max_ms.max(0).cast_unsigned()))
    }

    /// Returns whether a segment has only events that are old enough for cold storage.
    pub(crate) fn has_only_old_events(&self, segment: &record::Segment) -> bool {
        self.local.config().cold.as_ref().is_some_and(|cold| self.events_age(segment) >= cold.after)
    }

    /// Moves a segment that was just written. After a failure it stays local, and the offloader retries.
    ///
    /// `is_committed` is false for a segment of an incoming snapshot, whose record has not arrived yet.
    pub(crate) async fn offload_now(
        &self,
        shard: ShardId,
        keyspace: Keyspace,
        segment: record::Segment,
        is_committed: bool,
    ) {
        if self.local.cold().is_some()
            && segment.rows > 0
            && let Err(failure) = self.offload_segment(shard, keyspace, segment, is_committed).await
        {
            debug!(%shard, %failure, "a new segment stays on the local disk until cold storage accepts it");
        }
    }

    async fn offload_segment(
        &self,
        shard: ShardId,
        keyspace: Keyspace,
        segment: record::Segment,
        is_committed: bool,
    ) -> anyhow::Result<bool> {
        let Some(game) = self.local.meta().shard(shard).map(|shard| GameId(shard.game)) else { return Ok(false) };
        let engine = self.local.engine().clone();
        let files = self.local.files().clone();
        let id = SegmentId(segment.id);
        let bytes = segment.file_bytes;
        let started = Instant::now();
        let work = move || {
            let row = segment.encode_to_vec();
            let is_live =
                move || Ok(!is_committed || engine.get(Family::Meta, &key::segment(keyspace, id))? == Some(row));
            files.offload((game, shard, keyspace), &segment, is_live)
        };
        let moved = blocking(work).await?;
        let has_moved = moved.inspect_err(|_| metrics::counter!("galoo_cold_upload_failures_total").increment(1))?;
        if has_moved {
            metrics::counter!("galoo_cold_uploaded_bytes_total").increment(bytes);
            debug!(%shard, segment = id.0, bytes, took = ?started.elapsed(), "moved a segment to cold storage");
        }
        Ok(has_moved)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_segment_is_offloaded_by_the_age_of_its_file_or_its_events() {
        for (events_hours, file_hours, may_wait, expected, why) in [
            (23, 23, false, false, "too young"),
            (24, 24, true, true, "old"),
            (0, 24, true, true, "an event is dated in the future"),
            (900, 0, true, false, "imported history waits for merges"),
            (900, 1, true, true, "but not for long"),
            (900, 0, false, true, "and not if it is large or the disk is full"),
        ] {
            let [after, events_age, file_age] = [24, events_hours, file_hours].map(Duration::from_hours);
            assert_eq!(is_due(after, events_age, file_age, may_wait), expected, "{why}");
        }
    }
}
