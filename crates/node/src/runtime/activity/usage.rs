//! Samples this process's CPU use, memory and request latency, and retains the samples in memory.

use std::{
    collections::VecDeque,
    sync::Arc,
    thread,
    time::{Duration, Instant},
};

use galoo_proto::admin::{NodeUsage, UsageSample};
use nix::time::{ClockId, clock_gettime};

use super::{
    Activity,
    latency::{self, Counts},
    meter::{INTERVAL_MS, INTERVALS},
};
use crate::runtime::resources::watchdog::anonymous_bytes;

/// The process's totals at one instant.
struct Totals {
    at: Instant,
    cpu: Duration,
    data: Counts,
    sql: Counts,
}

impl Totals {
    fn read() -> Self {
        Self {
            at: Instant::now(),
            cpu: clock_gettime(ClockId::CLOCK_PROCESS_CPUTIME_ID).map_or(Duration::ZERO, Duration::from),
            data: latency::DATA.counts(),
            sql: latency::SQL.counts(),
        }
    }
}

/// The recent samples of one node, oldest first.
#[derive(Default)]
pub(super) struct History {
    samples: VecDeque<UsageSample>,
    cpus: u32,
}

impl History {
    /// Adds a sample. It replaces those that are not older, which exist after the clock was corrected.
    fn push(&mut self, sample: UsageSample) {
        let window_ms = u64::from(INTERVALS) * INTERVAL_MS;
        self.samples.retain(|old| old.time_ms < sample.time_ms && sample.time_ms - old.time_ms < window_ms);
        self.samples.push_back(sample);
    }
}

impl Activity {
    /// Takes a sample in each interval.
    pub(crate) async fn sample_usage(self: Arc<Self>) {
        let cpus = thread::available_parallelism().map_or(1, |count| u32::try_from(count.get()).unwrap_or(u32::MAX));
        self.usage.lock().expect("usage lock poisoned").cpus = cpus;

        let mut earlier = Totals::read();
        loop {
            tokio::time::sleep(Duration::from_millis(INTERVAL_MS)).await;
            let now = Totals::read();
            let elapsed_us = now.at.duration_since(earlier.at).as_micros().max(1);
            let millicores = 1_000 * now.cpu.saturating_sub(earlier.cpu).as_micros() / elapsed_us;
            let sample = UsageSample {
                // Rounded, so that the samples of all nodes line up in a chart.
                time_ms: self.clock.cluster_time_ms() / INTERVAL_MS * INTERVAL_MS,
                cpu_millicores: u64::try_from(millicores).unwrap_or(u64::MAX),
                memory_bytes: anonymous_bytes().unwrap_or_default() as u64,
                data: now.data.since(&earlier.data),
                sql: now.sql.since(&earlier.sql),
            };
            self.usage.lock().expect("usage lock poisoned").push(sample);
            earlier = now;
        }
    }

    pub(super) fn own_usage(&self) -> NodeUsage {
        let history = self.usage.lock().expect("usage lock poisoned");
        NodeUsage {
            node: self.local.identity().node().0,
            cpus: history.cpus,
            samples: history.samples.iter().copied().collect(),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_history_is_bounded_and_ordered_after_a_clock_correction() {
        let mut history = History::default();
        let mut push = |interval: u64| {
            history.push(UsageSample { time_ms: interval * INTERVAL_MS, ..UsageSample::default() });
            history.samples.iter().map(|sample| sample.time_ms / INTERVAL_MS).collect::<Vec<_>>()
        };
        for interval in 0..200 {
            push(interval);
        }
        assert_eq!(push(200), (111..=200).collect::<Vec<u64>>());
        assert_eq!(push(112), [111, 112]);
    }
}
