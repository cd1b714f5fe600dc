//! A log-linear histogram of write latencies. Recording costs one atomic addition and no allocation.

use std::{
    array,
    sync::atomic::{AtomicU32, Ordering},
    time::Duration,
};

/// Buckets per power of two. A latency exceeds its bucket's lower bound by at most 25%.
const PARTS: usize = 4;
/// Number of buckets. They reach 2^26 microseconds, about a minute, which is longer than any write waits.
const RANGES: usize = 25 * PARTS;

/// The latencies recorded since the last call to [`Latencies::take_p99`].
pub(super) struct Latencies([AtomicU32; RANGES]);

impl Default for Latencies {
    fn default() -> Self {
        Self(array::from_fn(|_| AtomicU32::new(0)))
    }
}

/// Returns the index of the bucket that contains `time`.
fn range_of(time: Duration) -> usize {
    let micros = usize::try_from(time.as_micros()).unwrap_or(usize::MAX);
    let range = match micros.checked_ilog2() {
        // Below 4 microseconds, each microsecond has its own bucket.
        None | Some(0 | 1) => micros,
        Some(doublings) => (doublings as usize - 1) * PARTS + (micros >> (doublings - 2)) % PARTS,
    };
    range.min(RANGES - 1)
}

/// Returns the lower bound of a bucket.
fn shortest(range: usize) -> Duration {
    let micros = match range / PARTS {
        0 => range,
        doublings => (PARTS + range % PARTS) << (doublings - 1),
    };
    Duration::from_micros(micros as u64)
}

impl Latencies {
    /// Records one latency.
    pub(super) fn record(&self, time: Duration) {
        self.0[range_of(time)].fetch_add(1, Ordering::Relaxed);
    }

    /// Returns the lower bound of the p99 bucket, or `None` if nothing was recorded, and resets the histogram.
    pub(super) fn take_p99(&self) -> Option<Duration> {
        let counts: [u32; RANGES] = array::from_fn(|range| self.0[range].swap(0, Ordering::Relaxed));
        let all: u64 = counts.iter().copied().map(u64::from).sum();
        let mut longer = all / 100;
        for (range, count) in counts.iter().enumerate().rev() {
            match longer.checked_sub(u64::from(*count)) {
                Some(left) => longer = left,
                None => return Some(shortest(range)),
            }
        }
        None
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn latency_buckets_are_accurate_to_a_quarter() {
        let mut before = 0;
        for micros in (0..5_000).chain((5_000..60_000_000).step_by(9_999)) {
            let time = Duration::from_micros(micros);
            let range = range_of(time);
            assert!(range == before || range == before + 1 || micros > 5_000, "{micros}");
            let reported = shortest(range);
            assert!(reported <= time && time <= reported + reported / PARTS as u32, "{time:?} is told as {reported:?}");
            before = range;
        }
        assert_eq!(range_of(Duration::MAX), RANGES - 1);
    }

    #[test]
    fn the_p99_ignores_the_slowest_percent() {
        let latencies = Latencies::default();
        let (short, long) = (Duration::from_micros(64), Duration::from_micros(1 << 20));
        assert_eq!(latencies.take_p99(), None);
        let p99 = |shorts, longs| {
            (0..shorts).for_each(|_| latencies.record(short));
            (0..longs).for_each(|_| latencies.record(long));
            latencies.take_p99()
        };
        assert_eq!(p99(1, 0), Some(short));
        assert_eq!(p99(98, 1), Some(long), "of 99");
        assert_eq!(p99(99, 1), Some(short));
        assert_eq!(p99(98, 2), Some(long));
        assert_eq!(latencies.take_p99(), None, "each is told once");
    }
}
