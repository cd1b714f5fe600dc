//! The CPU limit of long queries, derived from write latency.
//!
//! Queries are not limited while writes are fast. Each second in which the p99 latency of the writes that this node
//! leads exceeds the target halves the limit, down to a floor. Each second without slow writes raises it by
//! [`STEP_PERCENT`]. One slow write therefore costs a scan little, and sustained contention reaches the default floor
//! in four seconds.

use std::{
    sync::atomic::{AtomicU32, Ordering},
    time::Duration,
};

/// The limit rises by this many percentage points per second without slow writes.
const STEP_PERCENT: u32 = 10;
const UNLIMITED_PERCENT: u32 = 100;

/// An additive-increase, multiplicative-decrease limit on the CPU time of long queries.
#[derive(Debug)]
pub struct QueryLimit {
    percent: AtomicU32,
    percent_min: u32,
    write_p99_target: Duration,
}

impl QueryLimit {
    /// Starts without a limit.
    pub fn new(percent_min: u32, write_p99_target: Duration) -> Self {
        Self { percent: AtomicU32::new(UNLIMITED_PERCENT), percent_min, write_p99_target }
    }

    /// Returns the percentage of the node's CPUs that long queries may use together. 100 means no limit.
    pub fn percent(&self) -> u32 {
        self.percent.load(Ordering::Relaxed)
    }

    /// Adjusts the limit to the p99 write latency of the last second, which is `None` if there were no writes.
    pub(super) fn update(&self, write_p99: Option<Duration>) {
        let next = match write_p99 {
            Some(p99) if p99 > self.write_p99_target => (self.percent() / 2).max(self.percent_min),
            _ => (self.percent() + STEP_PERCENT).min(UNLIMITED_PERCENT),
        };
        self.percent.store(next, Ordering::Relaxed);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn queries_are_limited_only_while_writes_are_slow() {
        let limit = QueryLimit::new(10, Duration::from_millis(20));
        for (p99_ms, expected, why) in [
            (None, 100, "no writes"),
            (Some(1), 100, "fast writes"),
            (Some(20), 100, "at the target"),
            (Some(21), 50, "above the target"),
            (Some(90), 25, "still slow"),
            (Some(90), 12, "still slow"),
            (Some(90), 10, "the floor"),
            (Some(90), 10, "the floor"),
            (Some(2), 20, "recovering"),
            (None, 30, "recovering without writes"),
        ] {
            limit.update(p99_ms.map(Duration::from_millis));
            assert_eq!(limit.percent(), expected, "{p99_ms:?}: {why}");
        }
    }

    #[test]
    fn a_floor_of_100_percent_disables_the_limit() {
        let limit = QueryLimit::new(100, Duration::from_millis(20));
        limit.update(Some(Duration::from_secs(1)));
        assert_eq!(limit.percent(), 100);
    }
}
