//! How work that nobody waits for gives way to callers.
//!
//! Whoever builds, merges, rewrites or scrubs is a [`ThrottledWorker`], and owes for what it did, in two ways:
//!
//! - **Time.** While callers write it rests for so many times as long as it worked: on a machine whose cores share their
//!   caches and units, a thread that only uses what is left slows the others down too.
//! - **Bytes.** All workers of a node together move so many a second at most. It is less while callers' writes take longer than
//!   they do when it is quiet ([`AdaptiveRate`]), and never less than [`BYTES_PER_SECOND_MIN`], so that the work gets done.
//!
//! What cannot wait is counted and does not rest. RocksDB's own flushes and compactions are not paced: its limiter takes both
//! from one rate, and a flush that waits for a compaction ends in writes that are refused.

mod latencies;

use std::{
    sync::{
        Arc, Mutex, PoisonError,
        atomic::{AtomicBool, AtomicU64, Ordering},
    },
    thread,
    time::{Duration, Instant},
};

use galoo_storage::{scan::Step, view::CancelCheck};
use tokio::sync::watch;

use self::latencies::Latencies;
use crate::Node;

/// What all workers may always move.
pub const BYTES_PER_SECOND_MIN: u64 = 8 << 20;
/// What was moved is paid for after so long at the latest: what did not rest for it keeps the others waiting no longer.
const DEBT_MAX: Duration = Duration::from_secs(10);
/// Between two looks at how long writes took.
const ROUND: Duration = Duration::from_secs(1);
/// The longest nap: it is looked again whether callers write, and whether the node stops.
const SLEEP_MAX: Duration = Duration::from_millis(250);

/// Of a hundred writes 99 take at most so long when it is quiet, whatever they took before: a write waits for the sync that is
/// under way and for its own, and there are disks that take 4 ms for one at some moments and 0.1 ms at others.
const QUIET_MIN: Duration = Duration::from_millis(5);
/// When they take more than so many times as long, they are held up.
const HELD_UP: u32 = 2;
/// The rate comes back in so many steps.
const STEPS: u64 = 16;

/// Bytes a second that all workers may move, by how callers fare: it is halved when they are held up, and comes back step by
/// step.
#[derive(Debug)]
struct AdaptiveRate {
    now: u64,
    most: u64,
    /// What 99 of 100 writes took at most when it was quiet, if any came.
    quiet: Option<Duration>,
}

impl AdaptiveRate {
    fn new(most: u64) -> Self {
        Self { now: most, most, quiet: None }
    }

    /// Takes what 99 of the last 100 writes took at most, if any came, and returns the rate from here on.
    fn next(&mut self, p99: Option<Duration>) -> u64 {
        let seen = p99.map(|p99| p99.max(QUIET_MIN));
        let quiet = self.quiet.into_iter().chain(seen).min();
        self.quiet = quiet;
        match (p99, quiet) {
            (Some(p99), Some(quiet)) if p99 > quiet * HELD_UP => {
                if self.now <= BYTES_PER_SECOND_MIN {
                    // It is not the workers who hold them up: so long is what writes take here.
                    self.quiet = Some(quiet + quiet / 8);
                }
                self.now = (self.now / 2).max(BYTES_PER_SECOND_MIN);
            }
            _ => self.now = (self.now + self.most / STEPS).min(self.most),
        }
        self.now
    }
}

/// What workers and callers of a node know of each other.
pub struct Throttle {
    /// Callers write.
    is_busy: AtomicBool,
    writes: Latencies,
    bytes_per_second_max: u64,
    bytes_per_second: AtomicU64,
    /// When what all workers moved so far is paid for.
    paid_at: Mutex<Instant>,
}

impl Throttle {
    /// Lets all workers move so many bytes a second at most.
    pub fn new(bytes_per_second_max: u64) -> Self {
        Self {
            is_busy: AtomicBool::new(true),
            writes: Latencies::default(),
            bytes_per_second_max,
            bytes_per_second: AtomicU64::new(bytes_per_second_max),
            paid_at: Mutex::new(Instant::now()),
        }
    }

    /// A write of a caller took so long. Costs next to nothing.
    pub fn wrote(&self, took: Duration) {
        self.writes.record(took);
    }

    /// Tells whether callers write.
    pub fn set_busy(&self, is_busy: bool) {
        self.is_busy.store(is_busy, Ordering::Relaxed);
    }

    /// Counts bytes that were moved since a moment; returns when they are paid for.
    fn pay(&self, bytes: u64, since: Instant) -> Instant {
        let mut paid_at = self.paid_at.lock().unwrap_or_else(PoisonError::into_inner);
        let takes = time_for(bytes, self.bytes_per_second.load(Ordering::Relaxed));
        // What others owe stays, also if it is more than a piece that was begun long ago can add to.
        let latest = paid_at.max(since + DEBT_MAX);
        *paid_at = (paid_at.max(since) + takes).min(latest);
        *paid_at
    }
}

fn time_for(bytes: u64, bytes_per_second: u64) -> Duration {
    Duration::from_micros(bytes.saturating_mul(1_000_000) / bytes_per_second.max(1))
}

/// Lets work on a view go on until the node stops.
pub fn until(stopped: &watch::Receiver<bool>) -> CancelCheck {
    let stopped = stopped.clone();
    Arc::new(move || if *stopped.borrow() { Step::Cancel } else { Step::Continue })
}

/// Follows how long writes take, until `stopped` resolves.
pub async fn run(node: Arc<Node>, mut stopped: watch::Receiver<bool>) {
    let throttle = node.throttle();
    let mut rate = AdaptiveRate::new(throttle.bytes_per_second_max);
    loop {
        tokio::select! {
            () = tokio::time::sleep(ROUND) => {}
            _ = stopped.wait_for(|stopped| *stopped) => return,
        }
        let p99 = throttle.writes.take_p99();
        let bytes_per_second = rate.next(p99);
        throttle.bytes_per_second.store(bytes_per_second, Ordering::Relaxed);
        node.query_limit.update(p99);
        metrics::gauge!("galoo_query_cpu_limit_percent").set(node.query_limit.percent());
        metrics::gauge!("galoo_write_p99_seconds").set(p99.unwrap_or_default().as_secs_f64());
        metrics::gauge!("galoo_background_limit_bytes_per_second").set(bytes_per_second as f64);
    }
}

/// One kind of work, and what it owes.
pub struct ThrottledWorker {
    throttle: Arc<Throttle>,
    /// While callers write, it rests for so many times as long as it worked.
    rest: u32,
    /// Bytes a second that it moves at most by itself.
    bytes_per_second_max: u64,
    /// When the piece that is under way was begun.
    began: Instant,
    paused_until: Instant,
    paid_at: Instant,
}

impl ThrottledWorker {
    /// Begins, and owes nothing.
    pub fn new(throttle: Arc<Throttle>, rest: u32) -> Self {
        let now = Instant::now();
        Self { throttle, rest, bytes_per_second_max: u64::MAX, began: now, paused_until: now, paid_at: now }
    }

    /// Moves so many bytes a second at most, also when all others rest.
    #[must_use]
    pub fn with_rate(self, bytes_per_second_max: u64) -> Self {
        Self { bytes_per_second_max, ..self }
    }

    /// Begins a piece of work.
    pub fn begin(&mut self) {
        self.began = Instant::now();
    }

    /// Counts the piece that was begun, which moved so many bytes.
    pub fn did(&mut self, bytes: u64) {
        self.count(bytes, Instant::now());
    }

    fn count(&mut self, bytes: u64, now: Instant) {
        self.paused_until = now + (now - self.began) * self.rest;
        let own = self.paid_at.max(self.began) + time_for(bytes, self.bytes_per_second_max);
        self.paid_at = own.max(self.throttle.pay(bytes, self.began));
    }

    /// Returns how long it rests from `now` on.
    fn owes(&self, now: Instant) -> Duration {
        let is_busy = self.throttle.is_busy.load(Ordering::Relaxed);
        let until = if is_busy { self.paused_until.max(self.paid_at) } else { self.paid_at };
        until.saturating_duration_since(now)
    }

    /// Whether it rests.
    pub fn rests(&self) -> bool {
        !self.owes(Instant::now()).is_zero()
    }

    /// Counts the piece that was begun, which moved so many bytes, rests on this thread, and begins the next one; not if the
    /// node stops.
    pub fn pause(&mut self, bytes: usize, stopping: &watch::Receiver<bool>) -> Step {
        self.did(bytes as u64);
        while !*stopping.borrow() {
            let left = self.owes(Instant::now());
            if left.is_zero() {
                self.begin();
                return Step::Continue;
            }
            thread::sleep(left.min(SLEEP_MAX));
        }
        Step::Cancel
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const MIB: u64 = 1 << 20;

    #[test]
    fn the_rate_gives_way_to_callers_who_are_held_up_and_comes_back() {
        let mut rate = AdaptiveRate::new(128 * MIB);
        for (p99_ms, expected_mib, why) in [
            (None, 128, "nobody writes"),
            (Some(1), 128, "quiet"),
            (Some(10), 128, "a disk that takes 4 ms for a sync"),
            (Some(11), 64, "held up"),
            (Some(40), 32, "still"),
            (Some(3), 40, "a step"),
            (None, 48, "nobody writes"),
            (Some(10), 56, "quiet again"),
            (Some(500), 28, "held up"),
            (Some(500), 14, "still"),
            (Some(500), 8, "work gets done"),
        ] {
            assert_eq!(rate.next(p99_ms.map(Duration::from_millis)), expected_mib * MIB, "{p99_ms:?}: {why}");
        }
    }

    /// Where writes are slow by themselves, workers do not crawl for ever.
    #[test]
    fn what_is_slow_without_workers_is_usual() {
        let mut rate = AdaptiveRate::new(128 * MIB);
        let (quick, slow) = (Some(Duration::from_millis(1)), Some(Duration::from_millis(100)));
        rate.next(quick);
        let rates: Vec<_> = (0..60).map(|_| rate.next(slow)).collect();
        assert!(rates[4..20].iter().all(|rate| *rate == BYTES_PER_SECOND_MIN), "{rates:?}");
        assert_eq!(rates.last(), Some(&(128 * MIB)), "{rates:?}");
        // It is forgotten as soon as it is quiet.
        assert_eq!([rate.next(quick), rate.next(slow)], [128 * MIB, 64 * MIB]);
    }

    #[test]
    fn a_worker_rests_by_time_while_callers_write_and_by_bytes_always() {
        let throttle = Arc::new(Throttle::new(100 * MIB));
        let mut worker = ThrottledWorker::new(throttle.clone(), 50);
        let start = worker.began;
        let at = |ms| start + Duration::from_millis(ms);
        let owes = |worker: &ThrottledWorker, ms| worker.owes(at(ms)).as_millis();
        // 20 ms of work that moved what may be moved in 10.
        worker.count(MIB, at(20));
        assert_eq!((owes(&worker, 20), owes(&worker, 1_019), owes(&worker, 1_020)), (1_000, 1, 0));
        throttle.set_busy(false);
        assert_eq!(owes(&worker, 20), 0);
        // What may be moved in a second.
        worker.began = at(2_000);
        worker.count(100 * MIB, at(2_020));
        assert_eq!((owes(&worker, 2_020), owes(&worker, 3_000)), (980, 0));
        // All share it.
        let mut other = ThrottledWorker::new(throttle, 0);
        other.began = at(2_000);
        other.count(50 * MIB, at(2_020));
        assert_eq!(owes(&other, 2_020), 1_480);
        // Many pieces that could not wait.
        (0..100).for_each(|_| worker.count(100 * MIB, at(2_020)));
        other.count(1, at(2_020));
        assert_eq!(owes(&other, 2_020), 9_980);
    }

    #[test]
    fn a_worker_with_a_rate_of_its_own_keeps_to_it() {
        let throttle = Arc::new(Throttle::new(u64::MAX));
        let mut worker = ThrottledWorker::new(throttle, 0).with_rate(MIB);
        let start = worker.began;
        worker.count(MIB / 2, start + Duration::from_millis(1));
        worker.count(MIB / 2, start + Duration::from_millis(1));
        assert_eq!(worker.owes(start), Duration::from_secs(1));
    }

    #[test]
    fn a_worker_that_owes_ends_when_the_node_stops() {
        let (stop, stopping) = watch::channel(false);
        let mut worker = ThrottledWorker::new(Arc::new(Throttle::new(MIB)), 0);
        assert_eq!(worker.pause(0, &stopping), Step::Continue);
        stop.send_replace(true);
        assert_eq!(worker.pause(usize::MAX, &stopping), Step::Cancel);
    }
}
