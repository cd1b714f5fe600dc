//! The scrubber: periodically reads all stored data at a fixed rate, to detect corruption before the data is needed.
//!
//! - A corrupt segment is quarantined until its shard is rebuilt ([`crate::maintenance::repair`]). Reads of it fail with
//!   the file and offset, even for parts that are intact.
//! - A cold segment is not downloaded. Only the existence and the size of its object are checked.
//! - A corrupt engine makes the node wipe and rejoin ([`crate::lifecycle::rejoin`]).
//! - A corrupt Raft log file is harmless until one of its entries is read, but it prevents the node from starting.
//!
//! [`super::derived`] checks that intact data is also right.

use std::{
    ops::ControlFlow,
    sync::Arc,
    time::{Duration, Instant},
};

use galoo_proto::{Keyspace, SegmentId, ShardId};
use galoo_storage::{Error, scan::Step, view::Source};
use tokio::sync::watch;
use tracing::{debug, error, warn};

use crate::{
    blocking,
    runtime::{components, throttle::ThrottledWorker},
};

components!(local: LocalNode, reads: Reads);

/// Interval between the starts of two passes.
pub const PASS_INTERVAL: Duration = Duration::from_secs(24 * 60 * 60);
/// Delay before the first pass, so that scrubbing does not compete with startup.
pub(super) const START_DELAY: Duration = Duration::from_secs(30);
/// Pause factor. The scrubber's rate is low enough that it need not pause for client writes.
const REST: u32 = 0;
/// The bytes charged for checking a cold segment, which limits the rate of requests to the store.
const PROBE_BYTES: usize = 64 << 10;
/// Advice to the operator about a corrupt Raft log file.
pub const LOG_ADVICE: &str = "do not stop this node, because it cannot restart with a corrupt log file: keep it \
    running until log truncation removes the file, and check its disk";

/// Scrubs until `stopped` becomes true. Returns at once if scrubbing is disabled.
pub(crate) async fn run(node: Arc<Components>, mut stopped: watch::Receiver<bool>) {
    let rate = node.local.config().scrub_bytes_per_second;
    if rate == 0 {
        return;
    }
    let mut delay = START_DELAY;
    loop {
        tokio::select! {
            () = tokio::time::sleep(delay) => {}
            _ = stopped.wait_for(|stopped| *stopped) => return,
        }
        let began = Instant::now();
        let node = node.clone();
        let stopping = stopped.clone();
        let reader = ThrottledWorker::new(node.local.throttle().clone(), REST).with_rate(rate);
        let pass = blocking(move || pass(&node, reader, &stopping)).await;
        match pass {
            Ok(bytes) => debug!(bytes, took = ?began.elapsed(), "scrub pass completed"),
            Err(failure) => warn!(%failure, "scrub pass aborted"),
        }
        delay = PASS_INTERVAL.saturating_sub(began.elapsed());
    }
}

/// Reads all segments, the log and the engine once. Returns the bytes read.
fn pass(node: &Arc<Components>, mut reader: ThrottledWorker, stopping: &watch::Receiver<bool>) -> u64 {
    let mut total = 0;
    let mut take = |bytes: usize| {
        total += bytes as u64;
        metrics::counter!("galoo_scrubbed_bytes_total").increment(bytes as u64);
        reader.pause(bytes, stopping)
    };
    for (shard, keyspace) in node.local.open_shards() {
        if !segments(node, shard, keyspace, &mut take) {
            return total;
        }
    }
    let scrubbed = node.local.log().scrub(&mut |bytes| match take(bytes) {
        Step::Continue => ControlFlow::Continue(()),
        Step::Cancel => ControlFlow::Break(()),
    });
    match scrubbed {
        Ok(ControlFlow::Continue(())) => {}
        Ok(ControlFlow::Break(())) => return total,
        Err(failure @ galoo_consensus::Error::CorruptFile(_)) => {
            metrics::counter!("galoo_damage_found_total").increment(1);
            error!(%failure, "the Raft log is corrupt; {LOG_ADVICE}");
        }
        Err(failure) => warn!(%failure, "the Raft log could not be scrubbed"),
    }
    match node.local.engine().scrub(&mut take) {
        Ok(_) => {}
        Err(failure @ Error::CorruptEngine(_)) => {
            metrics::counter!("galoo_damage_found_total").increment(1);
            node.local.report_engine_corruption(&failure);
        }
        Err(failure) => warn!(%failure, "the engine could not be scrubbed"),
    }
    total
}

/// Scrubs a shard's segments. Returns false if the node is stopping.
fn segments(node: &Arc<Components>, shard: ShardId, keyspace: Keyspace, take: &mut dyn FnMut(usize) -> Step) -> bool {
    let Ok(view) = node.reads.stale_view(shard) else { return true };
    let segments: Vec<_> = match view.sources() {
        Err(failure) => {
            error!(%shard, %failure, "failed to list a shard's segments");
            return true;
        }
        Ok(sources) => sources
            .iter()
            .filter_map(|source| match source {
                Source::Segment(segment) if source.rows() > 0 => Some(segment.clone()),
                _ => None,
            })
            .collect(),
    };
    // An open view would pin the files of segments that are merged meanwhile.
    drop(view);
    for segment in segments {
        let scrubbed = if node.local.files().is_cold(keyspace, SegmentId(segment.id)) {
            match take(PROBE_BYTES) {
                Step::Continue => node.local.files().probe(shard, keyspace, &segment).map(|()| true),
                Step::Cancel => Ok(false),
            }
        } else {
            node.local.files().scrub(shard, keyspace, &segment, take)
        };
        match scrubbed {
            Ok(true) => {}
            Ok(false) => return false,
            // The repair task reports the quarantined segment, if it still belongs to the shard.
            Err(failure @ Error::CorruptSegment(_)) => debug!(%shard, %failure, "scrubbing found a corrupt segment"),
            Err(failure @ Error::Remote(_)) => debug!(%shard, %failure, "scrubbing skipped a cold segment"),
            Err(failure) => {
                metrics::counter!("galoo_damage_found_total").increment(1);
                error!(%shard, %failure, "failed to scrub a segment");
            }
        }
    }
    true
}
