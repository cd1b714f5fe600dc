//! Backpressure from compaction: slows imports while segment builds lag, and reports a node that cannot keep up.
//!
//! The measure is the *overdue* bytes: sealed chunks beyond those that each shard's next segment takes. Their builds are
//! no longer throttled, so they accumulate only if the node lacks CPU or disk bandwidth, or if builds fail. Other writes
//! are not slowed, because a game cannot wait as an import can.

use std::time::Duration;

use tokio::sync::watch;

/// The longest delay of one batch of an import, so that no client times out.
const IMPORT_DELAY_MAX: Duration = Duration::from_secs(1);
/// The node reports that it cannot keep up at this multiple of the backlog at which it slows imports.
const PROBLEM_FACTOR: u64 = 4;

/// The overdue bytes of a node's shards.
pub struct CompactionBacklog {
    bytes: watch::Sender<u64>,
    bytes_max: u64,
}

impl CompactionBacklog {
    /// Creates an empty backlog. Imports are slowed while it exceeds `bytes_max`.
    pub(crate) fn new(bytes_max: u64) -> Self {
        Self { bytes: watch::Sender::new(0), bytes_max }
    }

    /// Records the latest measurement, and publishes it.
    #[expect(clippy::cast_precision_loss, reason = "a gauge is a float")]
    pub(crate) fn set(&self, bytes: u64) {
        self.bytes.send_replace(bytes);
        metrics::gauge!("galoo_compaction_overdue_bytes").set(bytes as f64);
        metrics::gauge!("galoo_compaction_lagging").set(f64::from(u8::from(self.problem().is_some())));
        metrics::counter!("galoo_import_batches_delayed_total").increment(0);
    }

    /// Delays a batch of an import while the backlog exceeds its limit.
    pub(crate) async fn admit_import(&self) {
        if *self.bytes.borrow() > self.bytes_max {
            metrics::counter!("galoo_import_batches_delayed_total").increment(1);
            let mut backlog = self.bytes.subscribe();
            let _ = tokio::time::timeout(IMPORT_DELAY_MAX, backlog.wait_for(|bytes| *bytes <= self.bytes_max)).await;
        }
    }

    /// Describes the backlog if the node cannot keep up with its writes.
    pub fn problem(&self) -> Option<String> {
        let bytes = *self.bytes.borrow();
        (bytes > self.bytes_max.saturating_mul(PROBLEM_FACTOR)).then(|| {
            format!(
                "compaction cannot keep up: {} MiB of events are overdue for segments; check the node's log for failed \
                 builds, add cores or nodes, or write less",
                bytes.div_ceil(1 << 20)
            )
        })
    }
}
