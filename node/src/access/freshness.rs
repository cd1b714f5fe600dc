//! Tracks when the local meta replica was last known to be current.
//!
//! Concurrent callers share a read barrier, and barriers are spaced out. Any number of requests with wrong keys
//! therefore causes at most one barrier per [`BARRIER_INTERVAL`], and the node stores nothing about those keys.

use std::{
    sync::{Mutex, MutexGuard},
    time::Duration,
};

use tokio::time::Instant;

/// Minimum time between the starts of two barriers.
const BARRIER_INTERVAL: Duration = Duration::from_millis(10);

/// The age of the local meta replica.
#[derive(Default)]
pub(crate) struct MetaFreshness {
    /// The start of the last successful barrier. The replica has every change that was acknowledged before then.
    confirmed: Mutex<Option<Instant>>,
    /// The start of the last barrier. Locked while a barrier runs.
    attempted: tokio::sync::Mutex<Option<Instant>>,
}

impl MetaFreshness {
    fn lock_confirmed(&self) -> MutexGuard<'_, Option<Instant>> {
        self.confirmed.lock().expect("meta freshness lock poisoned")
    }

    /// Returns whether the replica has every change that was acknowledged more than `age_max` before `now`.
    pub(super) fn was_current(&self, now: Instant, age_max: Duration) -> bool {
        self.lock_confirmed().is_some_and(|confirmed| confirmed + age_max > now)
    }

    /// Waits until a barrier that started after `since` has succeeded. Runs `barrier` unless another caller's did.
    ///
    /// The lock is fair, so a caller waits for at most two successful barriers.
    pub(super) async fn confirm<E, F: Future<Output = Result<(), E>>>(
        &self,
        since: Instant,
        barrier: impl FnOnce() -> F,
    ) -> Result<(), E> {
        let mut attempted = self.attempted.lock().await;
        if self.was_current(since, Duration::ZERO) {
            return Ok(());
        }
        if let Some(last) = *attempted {
            tokio::time::sleep_until(last + BARRIER_INTERVAL).await;
        }
        let started = Instant::now();
        *attempted = Some(started);
        barrier().await?;
        *self.lock_confirmed() = Some(started);
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use std::cell::Cell;

    use futures::future::join_all;

    use super::*;

    #[tokio::test]
    async fn concurrent_callers_share_a_barrier_and_later_ones_do_not() {
        let (freshness, barriers) = (MetaFreshness::default(), Cell::new(0));
        let barrier = || {
            barriers.set(barriers.get() + 1);
            std::future::ready(Ok::<(), ()>(()))
        };
        let since = Instant::now();
        tokio::time::sleep(Duration::from_millis(1)).await;
        assert!(join_all((0..1_000).map(|_| freshness.confirm(since, barrier))).await.iter().all(Result::is_ok));
        assert_eq!(barriers.get(), 1);
        freshness.confirm(Instant::now(), barrier).await.unwrap();
        assert_eq!(barriers.get(), 2);
        assert!(since.elapsed() >= BARRIER_INTERVAL);
    }

    #[tokio::test]
    async fn only_a_successful_barrier_confirms_and_only_for_a_while() {
        let (freshness, age_max) = (MetaFreshness::default(), Duration::from_secs(5));
        let now = Instant::now();
        assert!(freshness.confirm(now, || std::future::ready(Err(()))).await.is_err());
        assert!(!freshness.was_current(now, age_max));
        freshness.confirm(now, || std::future::ready(Ok::<(), ()>(()))).await.unwrap();
        assert!(freshness.was_current(now, age_max));
        assert!(!freshness.was_current(Instant::now() + age_max, age_max));
    }
}
