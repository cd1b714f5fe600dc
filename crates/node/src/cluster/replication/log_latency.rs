//! Measures the latency of Raft log writes, which is used to detect slow disks.

use std::{
    collections::VecDeque,
    sync::{Mutex, MutexGuard},
    time::{Duration, Instant},
};

/// Writes that finished longer ago than this are ignored.
const WINDOW: Duration = Duration::from_secs(5);
/// Minimum number of writes for a meaningful mean.
const WRITES_MIN: usize = 5;

/// The latencies of recent log writes and of the write in progress.
#[derive(Debug, Default)]
pub struct LogWriteLatency(Mutex<WriteTimes>);

#[derive(Debug, Default)]
struct WriteTimes {
    began: Option<Instant>,
    /// The end time and duration of each recent write.
    ended: VecDeque<(Instant, Duration)>,
}

impl LogWriteLatency {
    fn lock(&self) -> MutexGuard<'_, WriteTimes> {
        self.0.lock().expect("log latency lock poisoned")
    }

    /// Records the start of a write.
    pub fn begin(&self, now: Instant) {
        self.lock().began = Some(now);
    }

    /// Records the end of a write and returns its duration.
    pub fn end(&self, now: Instant) -> Duration {
        let mut state = self.lock();
        let took = state.began.take().map_or(Duration::ZERO, |began| now - began);
        state.ended.push_back((now, took));
        state.forget(now);
        took
    }

    /// Returns the mean latency, or `None` if there were too few recent writes.
    ///
    /// If the write in progress has taken at least 500 ms and longer than the mean, returns its duration so far.
    pub fn mean(&self, now: Instant) -> Option<Duration> {
        let mut state = self.lock();
        state.forget(now);
        let in_progress = state.began.map_or(Duration::ZERO, |began| now.saturating_duration_since(began));
        let count = u32::try_from(state.ended.len()).unwrap_or(u32::MAX);
        let sum: Duration = state.ended.iter().map(|(_, took)| *took).sum();
        let mean = if state.ended.len() < WRITES_MIN { None } else { Some(sum / count) };
        mean.max(Some(in_progress).filter(|in_progress| *in_progress >= WINDOW / 10))
    }
}

impl WriteTimes {
    fn forget(&mut self, now: Instant) {
        while self.ended.front().is_some_and(|(ended, _)| *ended + WINDOW < now) {
            self.ended.pop_front();
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_latency_reflects_recent_writes_and_a_stalled_write() {
        let writes = LogWriteLatency::default();
        let start = Instant::now();
        let at = |ms| start + Duration::from_millis(ms);
        assert_eq!(writes.mean(at(0)), None);
        for write in 1..=4 {
            writes.begin(at(write * 100));
            assert_eq!(writes.end(at(write * 100 + 10)), Duration::from_millis(10));
        }
        assert_eq!(writes.mean(at(500)), None, "four say nothing");
        writes.begin(at(500));
        assert_eq!(writes.mean(at(540)), None);
        writes.end(at(560));
        assert_eq!(writes.mean(at(600)), Some(Duration::from_millis(20)));
        writes.begin(at(600));
        assert_eq!(writes.mean(at(1_000)), Some(Duration::from_millis(20)));
        assert_eq!(writes.mean(at(1_600)), Some(Duration::from_millis(1_000)), "it hangs");
        writes.end(at(2_600));
        assert_eq!(writes.mean(at(7_700)), None, "that is long ago");
    }
}
