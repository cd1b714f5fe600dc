//! Throttles background work in favour of client writes.
//!
//! Each task that builds, merges, rewrites or scrubs segments is a [`ThrottledWorker`], limited in two ways:
//!
//! - **Time.** While clients write, a worker pauses for a multiple of its working time. Cores share caches and
//!   execution units, so even a low-priority thread slows the others down.
//! - **Bytes.** All workers of a node share one rate limit. It drops while write latency is above its baseline
//!   ([`AdaptiveRate`]), but never below [`BYTES_PER_SECOND_MIN`], so that the work still completes.
//!
//! Work that every write causes can be spread out, but not avoided. Neither limit therefore slows such a worker below
//! [`HEADROOM`] times the rate at which its backlog grows ([`ThrottledWorker::keeping_up`]). Only the configured
//! maximum of the byte rate does.
//!
//! Urgent segment builds are exempt from both limits, urgent merges pause less, and the scrubber is limited only by
//! bytes. RocksDB's own flushes and compactions are not throttled: its rate limiter is shared by both, and a flush that
//! waits for a compaction leads to rejected writes.

mod latencies;

use std::{
    sync::{
        Arc, Mutex, PoisonError,
        atomic::{AtomicBool, AtomicU64, Ordering},
    },
    time::{Duration, Instant},
};

use galoo_storage::{scan::Step, view::CancelCheck};
use tokio::sync::watch;

use self::latencies::Latencies;
use crate::runtime::{components, query_limit::sleep_unreserved};

components!(local: LocalNode);

/// The floor of the shared rate limit of background workers.
pub const BYTES_PER_SECOND_MIN: u64 = 8 << 20;
/// The longest pause that unpaid bytes can cause. This bounds how long work that did not pause delays other workers.
const DEBT_MAX: Duration = Duration::from_secs(10);
/// A worker may process this multiple of the bytes that writes add to its backlog, so that it also catches up.
const HEADROOM: u64 = 2;
/// The number of times that all workers together process a stored byte, with one to spare for rewrites and scrubbing.
const PASSES_TOTAL: u64 = 8;
/// The write rate falls by at most this fraction per round, so that the backlog of a burst is worked off at its rate.
const WRITE_RATE_DECAY: u64 = 16;
/// Interval between samples of the write latency and the write rate.
const ROUND: Duration = Duration::from_secs(1);
/// The longest sleep before a paused worker checks again for client writes and shutdown.
const SLEEP_MAX: Duration = Duration::from_millis(250);

/// The floor of the baseline p99 write latency. A write waits for the sync in progress and for its own, and on some
/// disks a sync varies between 0.1 ms and 4 ms.
const BASELINE_MIN: Duration = Duration::from_millis(5);
/// Writes count as delayed when their p99 latency exceeds this multiple of the baseline.
const DELAYED_FACTOR: u32 = 2;
/// Number of additive steps in which the rate recovers to its maximum.
const STEPS: u64 = 16;

/// The shared rate limit in bytes per second. It halves while client writes are delayed and recovers additively.
#[derive(Debug)]
struct AdaptiveRate {
    now: u64,
    max: u64,
    /// The baseline p99 write latency, or `None` before the first write.
    baseline: Option<Duration>,
}

impl AdaptiveRate {
    fn new(max: u64) -> Self {
        Self { now: max, max, baseline: None }
    }

    /// Returns the new rate, given the last interval's p99 write latency (`None` if there were no writes).
    fn next(&mut self, p99: Option<Duration>) -> u64 {
        let seen = p99.map(|p99| p99.max(BASELINE_MIN));
        let baseline = self.baseline.into_iter().chain(seen).min();
        self.baseline = baseline;
        match (p99, baseline) {
            (Some(p99), Some(baseline)) if p99 > baseline * DELAYED_FACTOR => {
                if self.now <= BYTES_PER_SECOND_MIN {
                    // Writes are slow even at the minimum rate, so the workers are not the cause. Raise the baseline.
                    self.baseline = Some(baseline + baseline / 8);
                }
                self.now = (self.now / 2).max(BYTES_PER_SECOND_MIN);
            }
            _ => self.now = (self.now + self.max / STEPS).min(self.max),
        }
        self.now
    }
}

/// Throttling state shared by a node's background workers and its write path.
pub struct Throttle {
    /// Whether clients are writing.
    is_busy: AtomicBool,
    writes: Latencies,
    bytes_per_second_max: u64,
    bytes_per_second: AtomicU64,
    /// The recent rate at which the node's shards store events.
    written_bytes_per_second: AtomicU64,
    /// The time at which the rate limit has covered all bytes charged so far.
    paid_at: Mutex<Instant>,
}

impl Throttle {
    /// Creates a throttle that limits all workers together to `bytes_per_second_max`.
    pub fn new(bytes_per_second_max: u64) -> Self {
        Self {
            is_busy: AtomicBool::new(true),
            writes: Latencies::default(),
            bytes_per_second_max,
            bytes_per_second: AtomicU64::new(bytes_per_second_max),
            written_bytes_per_second: AtomicU64::new(0),
            paid_at: Mutex::new(Instant::now()),
        }
    }

    /// Records the latency of a client write. Costs one atomic addition.
    pub fn record_write(&self, took: Duration) {
        self.writes.record(took);
    }

    /// Sets whether clients are writing.
    pub fn set_busy(&self, is_busy: bool) {
        self.is_busy.store(is_busy, Ordering::Relaxed);
    }

    /// Records that the node's shards have stored `bytes` of events in the last `elapsed`.
    fn record_stored(&self, bytes: u64, elapsed: Duration) {
        let now = u64::try_from(u128::from(bytes) * 1_000 / elapsed.as_millis().max(1)).unwrap_or(u64::MAX);
        let before = self.written_bytes_per_second.load(Ordering::Relaxed);
        self.written_bytes_per_second.store(now.max(before - before.div_ceil(WRITE_RATE_DECAY)), Ordering::Relaxed);
    }

    /// Returns the rate that a worker needs in order to keep up, if it processes each stored byte `passes` times.
    fn needed_rate(&self, passes: u64) -> u64 {
        self.written_bytes_per_second.load(Ordering::Relaxed).saturating_mul(passes * HEADROOM)
    }

    /// Sets the shared rate limit, but not below what the workers need. Returns the new limit.
    fn set_rate(&self, bytes_per_second: u64) -> u64 {
        let rate = bytes_per_second.max(self.needed_rate(PASSES_TOTAL)).min(self.bytes_per_second_max);
        self.bytes_per_second.store(rate, Ordering::Relaxed);
        rate
    }

    /// Charges `bytes` for work that began at `since`. Returns the time at which the rate limit has covered them.
    fn pay(&self, bytes: u64, since: Instant) -> Instant {
        let mut paid_at = self.paid_at.lock().unwrap_or_else(PoisonError::into_inner);
        let takes = time_for(bytes, self.bytes_per_second.load(Ordering::Relaxed));
        // Never reduce the existing debt, even if it exceeds the cap for work that began long ago.
        let latest = paid_at.max(since + DEBT_MAX);
        *paid_at = (paid_at.max(since) + takes).min(latest);
        *paid_at
    }
}

fn time_for(bytes: u64, bytes_per_second: u64) -> Duration {
    Duration::from_micros(bytes.saturating_mul(1_000_000) / bytes_per_second.max(1))
}

/// Returns a cancellation check that cancels work on a view when the node stops.
pub fn until(stopped: &watch::Receiver<bool>) -> CancelCheck {
    let stopped = stopped.clone();
    Arc::new(move || if *stopped.borrow() { Step::Cancel } else { Step::Continue })
}

/// Adjusts the background rate and the query CPU limit to the write latency, until `stopped` becomes true.
pub(crate) async fn run(node: Arc<Components>, mut stopped: watch::Receiver<bool>) {
    let throttle = node.local.throttle();
    let mut rate = AdaptiveRate::new(throttle.bytes_per_second_max);
    loop {
        let began = Instant::now();
        let stored_bytes = node.local.event_bytes_stored();
        tokio::select! {
            () = tokio::time::sleep(ROUND) => {}
            _ = stopped.wait_for(|stopped| *stopped) => return,
        }
        throttle.record_stored(node.local.event_bytes_stored() - stored_bytes, began.elapsed());
        let p99 = throttle.writes.take_p99();
        let bytes_per_second = throttle.set_rate(rate.next(p99));
        node.local.query_limit().update(p99);
        metrics::gauge!("galoo_query_cpu_limit_percent").set(node.local.query_limit().percent_for_writes());
        metrics::gauge!("galoo_write_p99_seconds").set(p99.unwrap_or_default().as_secs_f64());
        metrics::gauge!("galoo_background_limit_bytes_per_second").set(bytes_per_second as f64);
    }
}

/// The throttling state of one background task.
pub struct ThrottledWorker {
    throttle: Arc<Throttle>,
    /// Pause factor: while clients write, the worker pauses for this multiple of its working time.
    pause_factor: u32,
    /// This worker's own rate limit, in addition to the shared one.
    bytes_per_second_max: u64,
    /// How many times the worker processes each written byte, or 0 if its work does not depend on writes.
    passes: u64,
    /// When the last unit of work began, and its size in bytes.
    last_unit: (Instant, u64),
    /// When the current unit of work began.
    began: Instant,
    paused_until: Instant,
    paid_at: Instant,
}

impl ThrottledWorker {
    /// Creates a worker with the pause factor `pause_factor` and no pending pause.
    pub fn new(throttle: Arc<Throttle>, pause_factor: u32) -> Self {
        let now = Instant::now();
        Self {
            throttle,
            pause_factor,
            bytes_per_second_max: u64::MAX,
            passes: 0,
            last_unit: (now, 0),
            began: now,
            paused_until: now,
            paid_at: now,
        }
    }

    /// Limits this worker to `bytes_per_second_max`, even when all other workers are idle.
    #[must_use]
    pub fn with_rate(self, bytes_per_second_max: u64) -> Self {
        Self { bytes_per_second_max, ..self }
    }

    /// Shortens this worker's pauses so that it keeps up with the writes, each byte of which it processes `passes` times.
    #[must_use]
    pub fn keeping_up(self, passes: u64) -> Self {
        Self { passes, ..self }
    }

    /// Starts timing a unit of work.
    pub fn begin(&mut self) {
        self.began = Instant::now();
    }

    /// Charges the current unit of work, which processed `bytes`.
    pub fn charge(&mut self, bytes: u64) {
        self.count(bytes, Instant::now());
    }

    fn count(&mut self, bytes: u64, now: Instant) {
        self.last_unit = (self.began, bytes);
        self.paused_until = now + (now - self.began) * self.pause_factor;
        let own = self.paid_at.max(self.began) + time_for(bytes, self.bytes_per_second_max);
        self.paid_at = own.max(self.throttle.pay(bytes, self.began));
    }

    /// Returns the remaining pause at `now`.
    pub fn remaining_pause(&self, now: Instant) -> Duration {
        let is_busy = self.throttle.is_busy.load(Ordering::Relaxed);
        let (began, bytes) = self.last_unit;
        let paused_until = match self.throttle.needed_rate(self.passes) {
            0 => self.paused_until,
            needed => self.paused_until.min(began + time_for(bytes, needed)),
        };
        let until = if is_busy { paused_until.max(self.paid_at) } else { self.paid_at };
        until.saturating_duration_since(now)
    }

    /// Returns whether the worker must still pause.
    pub fn must_pause(&self) -> bool {
        !self.remaining_pause(Instant::now()).is_zero()
    }

    /// Charges the current unit of work, blocks this thread for the resulting pause, and starts the next unit.
    ///
    /// Returns `Step::Cancel` if the node is stopping.
    pub fn pause(&mut self, bytes: usize, stopping: &watch::Receiver<bool>) -> Step {
        self.charge(bytes as u64);
        while !*stopping.borrow() {
            let left = self.remaining_pause(Instant::now());
            if left.is_zero() {
                self.begin();
                return Step::Continue;
            }
            sleep_unreserved(left.min(SLEEP_MAX));
        }
        Step::Cancel
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const MIB: u64 = 1 << 20;

    #[test]
    fn the_rate_halves_while_writes_are_slow_and_recovers_additively() {
        let mut rate = AdaptiveRate::new(128 * MIB);
        for (p99_ms, expected_mib, why) in [
            (None, 128, "no writes"),
            (Some(1), 128, "quiet"),
            (Some(10), 128, "a disk that takes 4 ms for a sync"),
            (Some(11), 64, "held up"),
            (Some(40), 32, "still"),
            (Some(3), 40, "a step"),
            (None, 48, "no writes"),
            (Some(10), 56, "quiet again"),
            (Some(500), 28, "held up"),
            (Some(500), 14, "still"),
            (Some(500), 8, "work gets done"),
        ] {
            assert_eq!(rate.next(p99_ms.map(Duration::from_millis)), expected_mib * MIB, "{p99_ms:?}: {why}");
        }
    }

    /// If writes are slow regardless of the workers, the rate does not stay at its minimum forever.
    #[test]
    fn persistently_slow_writes_raise_the_baseline() {
        let mut rate = AdaptiveRate::new(128 * MIB);
        let quick = Some(Duration::from_millis(1));
        let slow = Some(Duration::from_millis(100));
        rate.next(quick);
        let rates: Vec<_> = (0..60).map(|_| rate.next(slow)).collect();
        assert!(rates[4..20].iter().all(|rate| *rate == BYTES_PER_SECOND_MIN), "{rates:?}");
        assert_eq!(rates.last(), Some(&(128 * MIB)), "{rates:?}");
        // One fast interval resets the baseline.
        assert_eq!([rate.next(quick), rate.next(slow)], [128 * MIB, 64 * MIB]);
    }

    #[test]
    fn the_time_limit_applies_during_client_writes_and_the_byte_limit_always() {
        let throttle = Arc::new(Throttle::new(100 * MIB));
        let mut worker = ThrottledWorker::new(throttle.clone(), 50);
        let start = worker.began;
        let at = |ms| start + Duration::from_millis(ms);
        let remaining_pause = |worker: &ThrottledWorker, ms| worker.remaining_pause(at(ms)).as_millis();
        // 20 ms of work, with bytes that the rate limit covers in 10 ms.
        worker.count(MIB, at(20));
        assert_eq!(
            (remaining_pause(&worker, 20), remaining_pause(&worker, 1_019), remaining_pause(&worker, 1_020)),
            (1_000, 1, 0)
        );
        throttle.set_busy(false);
        assert_eq!(remaining_pause(&worker, 20), 0);
        // One second's worth of bytes.
        worker.began = at(2_000);
        worker.count(100 * MIB, at(2_020));
        assert_eq!((remaining_pause(&worker, 2_020), remaining_pause(&worker, 3_000)), (980, 0));
        // All workers share the rate limit.
        let mut other = ThrottledWorker::new(throttle, 0);
        other.began = at(2_000);
        other.count(50 * MIB, at(2_020));
        assert_eq!(remaining_pause(&other, 2_020), 1_480);
        // Many units of urgent work that did not pause.
        (0..100).for_each(|_| worker.count(100 * MIB, at(2_020)));
        other.count(1, at(2_020));
        assert_eq!(remaining_pause(&other, 2_020), 9_980);
    }

    #[test]
    fn a_worker_keeps_up_with_the_writes_that_feed_it() {
        let throttle = Arc::new(Throttle::new(100 * MIB));
        let mut worker = ThrottledWorker::new(throttle.clone(), 50).keeping_up(2);
        let start = worker.began;
        // 16 MiB in 400 ms, after which a fixed share of 2% pauses for 20 s.
        worker.count(16 * MIB, start + Duration::from_millis(400));
        let next_unit_ms = |written_mib: u64| {
            throttle.record_stored(written_mib * MIB, Duration::from_secs(1));
            worker.remaining_pause(start).as_millis()
        };
        assert_eq!(next_unit_ms(0), 20_400);
        assert_eq!(next_unit_ms(4), 1_000, "two passes over 4 MiB/s, with headroom");
        assert_eq!(next_unit_ms(0), 1_066, "the rate falls slowly");
        assert_eq!(throttle.set_rate(BYTES_PER_SECOND_MIN), 60 * MIB, "the shared limit follows too");
        assert_eq!((next_unit_ms(1_000), throttle.set_rate(0)), (160, 100 * MIB), "the configured limit holds");
    }

    #[test]
    fn a_worker_obeys_its_own_rate_limit() {
        let throttle = Arc::new(Throttle::new(u64::MAX));
        let mut worker = ThrottledWorker::new(throttle, 0).with_rate(MIB);
        let start = worker.began;
        worker.count(MIB / 2, start + Duration::from_millis(1));
        worker.count(MIB / 2, start + Duration::from_millis(1));
        assert_eq!(worker.remaining_pause(start), Duration::from_secs(1));
    }

    #[test]
    fn a_paused_worker_is_cancelled_when_the_node_stops() {
        let (stop, stopping) = watch::channel(false);
        let mut worker = ThrottledWorker::new(Arc::new(Throttle::new(MIB)), 0);
        assert_eq!(worker.pause(0, &stopping), Step::Continue);
        stop.send_replace(true);
        assert_eq!(worker.pause(usize::MAX, &stopping), Step::Cancel);
    }
}
