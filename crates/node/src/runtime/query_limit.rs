//! The CPU limit of long queries, derived from write latency and from the running background work.
//!
//! **Writes.** Each second in which the p99 latency of the writes that this node leads exceeds the target halves the
//! limit, down to a floor. Each second without slow writes raises it by [`STEP_PERCENT`]. One slow write therefore
//! costs a scan little, and sustained contention reaches the default floor in four seconds.
//!
//! **Background work.** Its threads have a low priority so that requests overtake them, but beside busy query threads
//! that leaves them a few percent of a core. Each blocking task of a background worker therefore reserves one CPU from
//! long queries, except while it sleeps. The priorities stay as they are, so the reservation does not delay requests.

use std::{
    cell::Cell,
    sync::{
        Arc,
        atomic::{AtomicU32, AtomicUsize, Ordering},
    },
    thread,
    time::Duration,
};

/// The limit rises by this many percentage points per second without slow writes.
const STEP_PERCENT: u32 = 10;
const UNLIMITED_PERCENT: u32 = 100;
/// Background work reserves at most this percentage of the CPUs.
const RESERVED_PERCENT_MAX: usize = 50;

tokio::task_local! {
    /// The limit from which the current task's blocking work reserves CPUs.
    static WORKER_LIMIT: Arc<QueryLimit>;
}

thread_local! {
    /// The reservation of the blocking work on this thread.
    static THREAD_RESERVATION: Cell<Option<Reservation>> = const { Cell::new(None) };
}

/// An additive-increase, multiplicative-decrease limit on the CPU time of long queries.
#[derive(Debug)]
pub struct QueryLimit {
    percent: AtomicU32,
    percent_min: u32,
    write_p99_target: Duration,
    cpus: usize,
    /// The number of live [`Reservation`]s.
    reservations: AtomicUsize,
}

impl QueryLimit {
    /// Starts without a limit.
    pub fn new(percent_min: u32, write_p99_target: Duration, cpus: usize) -> Self {
        let percent = AtomicU32::new(UNLIMITED_PERCENT);
        Self { percent, percent_min, write_p99_target, cpus, reservations: AtomicUsize::new(0) }
    }

    /// Returns the percentage of the node's CPUs that long queries may use together. 100 means no limit.
    pub fn percent(&self) -> u32 {
        let reserved = (100 * self.reservations.load(Ordering::Relaxed)).div_ceil(self.cpus).min(RESERVED_PERCENT_MAX);
        self.percent_for_writes().min(UNLIMITED_PERCENT - reserved as u32).max(self.percent_min)
    }

    /// Like [`Self::percent`], without the reservations of background work.
    pub fn percent_for_writes(&self) -> u32 {
        self.percent.load(Ordering::Relaxed)
    }

    /// Runs a background worker. Each of its calls of [`blocking`](crate::blocking) reserves a CPU.
    pub(super) async fn reserve_for<F: Future>(self: Arc<Self>, worker: F) -> F::Output {
        WORKER_LIMIT.scope(self, worker).await
    }

    /// Adjusts the limit to the p99 write latency of the last second, which is `None` if there were no writes.
    pub(super) fn update(&self, write_p99: Option<Duration>) {
        let next = match write_p99 {
            Some(p99) if p99 > self.write_p99_target => (self.percent_for_writes() / 2).max(self.percent_min),
            _ => (self.percent_for_writes() + STEP_PERCENT).min(UNLIMITED_PERCENT),
        };
        self.percent.store(next, Ordering::Relaxed);
    }
}

/// One CPU that long queries leave to background work, until this value is dropped.
pub(super) struct Reservation(Arc<QueryLimit>);

impl Reservation {
    fn new(limit: Arc<QueryLimit>) -> Self {
        limit.reservations.fetch_add(1, Ordering::Relaxed);
        Self(limit)
    }

    /// Reserves a CPU if the current task is a [background worker](QueryLimit::reserve_for).
    pub(super) fn of_current_task() -> Option<Self> {
        WORKER_LIMIT.try_with(Arc::clone).ok().map(Self::new)
    }

    /// Moves the reservation to the current thread, where [`sleep_unreserved`] can suspend it.
    pub(super) fn enter(self) -> EnteredReservation {
        THREAD_RESERVATION.set(Some(self));
        EnteredReservation
    }
}

impl Drop for Reservation {
    fn drop(&mut self) {
        self.0.reservations.fetch_sub(1, Ordering::Relaxed);
    }
}

/// Ends the current thread's reservation when it is dropped, also by a panic, because the thread is reused.
pub(super) struct EnteredReservation;

impl Drop for EnteredReservation {
    fn drop(&mut self) {
        THREAD_RESERVATION.set(None);
    }
}

/// Blocks this thread for `duration`. If it has reserved a CPU, queries may use that meanwhile.
pub(crate) fn sleep_unreserved(duration: Duration) {
    unreserved(|| thread::sleep(duration));
}

fn unreserved(wait: impl FnOnce()) {
    let limit = THREAD_RESERVATION.take().map(|reservation| reservation.0.clone());
    wait();
    THREAD_RESERVATION.set(limit.map(Reservation::new));
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::blocking;

    const TARGET: Duration = Duration::from_millis(20);

    #[test]
    fn queries_are_limited_only_while_writes_are_slow() {
        let limit = QueryLimit::new(10, TARGET, 2);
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
        let limit = QueryLimit::new(100, TARGET, 2);
        limit.update(Some(Duration::from_secs(1)));
        assert_eq!(limit.percent(), 100);
    }

    #[test]
    fn background_work_reserves_up_to_half_of_the_cpus() {
        for (cpus, tasks, slow_seconds, percent_min, expected, why) in [
            (2, 0, 0, 10, 100, "no background work"),
            (2, 1, 0, 10, 50, "one of two CPUs"),
            (1, 1, 0, 10, 50, "half of the only CPU"),
            (16, 1, 0, 10, 93, "one CPU, rounded up"),
            (16, 4, 0, 10, 75, "one CPU each"),
            (16, 40, 0, 10, 50, "at most half"),
            (16, 4, 2, 10, 25, "slow writes impose a lower limit"),
            (2, 1, 0, 70, 70, "the floor"),
            (2, 1, 0, 100, 100, "throttling is disabled"),
        ] {
            let limit = Arc::new(QueryLimit::new(percent_min, TARGET, cpus));
            let _reservations: Vec<_> = (0..tasks).map(|_| Reservation::new(limit.clone())).collect();
            (0..slow_seconds).for_each(|_| limit.update(Some(2 * TARGET)));
            assert_eq!(limit.percent(), expected, "{why}");
        }
    }

    #[tokio::test]
    async fn only_the_running_work_of_a_background_worker_reserves_a_cpu() {
        let limit = Arc::new(QueryLimit::new(10, TARGET, 4));
        let observe = || {
            let limit = limit.clone();
            blocking(move || {
                let before = limit.percent();
                let mut waiting = 0;
                unreserved(|| waiting = limit.percent());
                [before, waiting, limit.percent()]
            })
        };
        assert_eq!(observe().await.unwrap(), [100; 3], "a request");

        let worker = async {
            assert_eq!(limit.percent(), 100, "the worker is idle");
            assert_eq!(observe().await.unwrap(), [75, 100, 75]);
            assert_eq!(limit.percent(), 100, "the work has ended");
            blocking(|| assert_eq!("ann", "bob")).await.unwrap_err();
            assert_eq!(limit.percent(), 100, "the work has panicked");
        };
        limit.clone().reserve_for(worker).await;
    }
}
