//! Histograms of the latency of this process's client requests, for the console's charts.
//!
//! The Prometheus histograms are per call, and too coarse for percentiles. These have four buckets per power of two, so
//! a percentile is at most a quarter too high.

use std::{
    sync::atomic::{AtomicU64, Ordering::Relaxed},
    time::Duration,
};

use galoo_proto::admin::LatencySummary;

/// The last bucket ends after about two hours, and also counts longer requests.
const BUCKETS: usize = 128;
/// Redis commands that can wait for as long as the client chooses.
const BLOCKING_COMMANDS: [&str; 12] = [
    "blmove",
    "blmpop",
    "blpop",
    "brpop",
    "brpoplpush",
    "bzmpop",
    "bzpopmax",
    "bzpopmin",
    "wait",
    "waitaof",
    "xread",
    "xreadgroup",
];

/// Reads and writes of events and player state.
pub(super) static DATA: Latencies = Latencies::new();
/// SQL queries.
pub(super) static SQL: Latencies = Latencies::new();

/// Returns the histogram of a call. Administration, streams and long polls have none.
pub(crate) fn of_call(protocol: &str, call: &str) -> Option<&'static Latencies> {
    match (protocol, call) {
        ("grpc", "Append" | "Mutate" | "Transact" | "Get" | "GetMany" | "ReadLeaderboard" | "QueryIndex")
        | ("http", "append" | "mutate" | "transact" | "read" | "leaderboard" | "index")
        | ("kafka", "Produce") => Some(&DATA),
        ("redis", _) if !BLOCKING_COMMANDS.iter().any(|name| name.eq_ignore_ascii_case(call)) => Some(&DATA),
        ("postgres", "query") | ("http", "sql") | ("flight", "DoGet") => Some(&SQL),
        _ => None,
    }
}

/// The number of requests in each bucket since the process started.
pub(crate) struct Latencies([AtomicU64; BUCKETS]);

/// A copy of [`Latencies`].
pub(super) struct Counts([u64; BUCKETS]);

impl Latencies {
    const fn new() -> Self {
        Self([const { AtomicU64::new(0) }; BUCKETS])
    }

    pub(crate) fn record(&self, elapsed: Duration) {
        self.0[bucket_of(u64::try_from(elapsed.as_micros()).unwrap_or(u64::MAX))].fetch_add(1, Relaxed);
    }

    pub(super) fn counts(&self) -> Counts {
        Counts(std::array::from_fn(|bucket| self.0[bucket].load(Relaxed)))
    }
}

impl Counts {
    /// Summarizes the requests that ended after `earlier` was copied. Returns `None` if there were none.
    pub(super) fn since(&self, earlier: &Self) -> Option<LatencySummary> {
        let added = || self.0.iter().zip(&earlier.0).map(|(now, before)| now.saturating_sub(*before));
        let requests: u64 = added().sum();
        let percentile_us = |percent: u64| {
            let rank = (requests * percent).div_ceil(100);
            let mut seen = 0;
            let bucket = added().position(|count| {
                seen += count;
                seen >= rank
            });
            bucket.map_or(0, highest_us)
        };
        (requests > 0).then(|| LatencySummary { requests, p50_us: percentile_us(50), p99_us: percentile_us(99) })
    }
}

/// Returns the bucket of a latency. Below 8 µs, each value has its own. Above, its three highest bits select one.
fn bucket_of(micros: u64) -> usize {
    let shift = (micros | 4).ilog2() - 2;
    (4 * shift as usize + (micros >> shift) as usize).min(BUCKETS - 1)
}

/// Returns the highest latency of a bucket.
fn highest_us(bucket: usize) -> u64 {
    let shift = (bucket / 4).saturating_sub(1);
    (((bucket - 4 * shift) as u64 + 1) << shift) - 1
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_bucket_overstates_a_latency_by_at_most_a_quarter() {
        for micros in (0..5_000).chain([1 << 20, (1 << 32) - 1]) {
            let highest = highest_us(bucket_of(micros));
            assert!((micros..=micros + micros / 4).contains(&highest), "{micros}: {highest}");
        }
        assert_eq!(bucket_of(u64::MAX), BUCKETS - 1);
    }

    #[test]
    fn a_summary_covers_only_its_interval() {
        let latencies = Latencies::new();
        latencies.record(Duration::from_secs(60));
        let earlier = latencies.counts();
        assert_eq!(latencies.counts().since(&earlier), None);

        for micros in [100; 98].into_iter().chain([1_000, 50_000]) {
            latencies.record(Duration::from_micros(micros));
        }
        let expected = LatencySummary { requests: 100, p50_us: 111, p99_us: 1_023 };
        assert_eq!(latencies.counts().since(&earlier), Some(expected));
    }

    #[test]
    fn calls_that_wait_for_data_are_not_measured() {
        for (protocol, call) in [("kafka", "Fetch"), ("redis", "BLPOP"), ("grpc", "Tail"), ("http", "stream")] {
            assert!(of_call(protocol, call).is_none(), "{call}");
        }
        assert!(of_call("redis", "get").is_some());
    }
}
