//! Tracks when the local meta replica was last known to be current.
//!
//! One task runs the read barriers for all callers, and spaces them out. Any number of denied requests therefore causes
//! at most one barrier per [`BARRIER_INTERVAL`], and a caller that is not polled cannot hold up another.

use std::time::Duration;

use tokio::{
    sync::{Notify, watch},
    time::Instant,
};

/// Minimum time between the starts of two barriers.
const BARRIER_INTERVAL: Duration = Duration::from_millis(10);

/// The age of the local meta replica.
#[derive(Default)]
pub(crate) struct MetaFreshness {
    /// The start of the last successful barrier. The replica has every change that was acknowledged before then.
    confirmed: watch::Sender<Option<Instant>>,
    wanted: Notify,
}

impl MetaFreshness {
    /// Returns whether the replica has every change that was acknowledged more than `age_max` before `now`.
    pub(super) fn was_current(&self, now: Instant, age_max: Duration) -> bool {
        self.confirmed.borrow().is_some_and(|confirmed| confirmed + age_max > now)
    }

    /// Waits until a barrier that started after `since` has succeeded.
    pub(super) async fn confirm(&self, since: Instant) {
        let mut attempts = self.confirmed.subscribe();
        while !self.was_current(since, Duration::ZERO) {
            self.wanted.notify_one();
            // This cannot fail, because `self` owns the sender.
            let _ = attempts.changed().await;
        }
    }

    /// Runs `barrier`, which returns whether it succeeded, whenever a caller waits for one. Never returns.
    pub(super) async fn serve<F: Future<Output = bool>>(&self, barrier: impl Fn() -> F) {
        loop {
            self.wanted.notified().await;
            let started = Instant::now();
            let succeeded = barrier().await;
            // A failure also wakes the callers, so that they request another attempt.
            self.confirmed.send_modify(|confirmed| *confirmed = succeeded.then_some(started).or(*confirmed));
            tokio::time::sleep_until(started + BARRIER_INTERVAL).await;
        }
    }
}

#[cfg(test)]
mod tests {
    use std::{cell::Cell, pin::pin};

    use futures::{FutureExt, future::join_all};

    use super::*;

    #[tokio::test]
    async fn requests_share_barriers_and_a_stalled_barrier_blocks_no_later_request() {
        let freshness = MetaFreshness::default();
        let barriers = Cell::new(0);
        let age_max = Duration::from_secs(5);
        // The first barrier fails.
        let barrier = || std::future::ready(barriers.replace(barriers.get() + 1) > 0);
        let callers = async {
            let since = Instant::now();
            let mut stalled = pin!(freshness.confirm(since));
            assert!((&mut stalled).now_or_never().is_none() && !freshness.was_current(since, age_max));
            join_all((0..1_000).map(|_| freshness.confirm(since))).await;
            assert!((2..=3).contains(&barriers.get()), "{} barriers", barriers.get());
            assert!(since.elapsed() >= BARRIER_INTERVAL);
            assert!(freshness.was_current(since, age_max) && !freshness.was_current(Instant::now() + age_max, age_max));
        };
        tokio::select! {
            () = freshness.serve(barrier) => unreachable!(),
            () = callers => {}
        }
    }
}
