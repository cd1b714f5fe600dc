//! The token bucket that the rate limits share, in the form of the generic cell rate algorithm (GCRA).
//!
//! Tokens are measured in the time that they take to refill, so the whole state is one instant. At 10 operations per
//! second, an operation costs 100 ms and a burst of 10 is a capacity of one second. The caller supplies the time and
//! decides whether to reject or to delay an operation.

use std::time::Duration;

use tokio::time::Instant;

/// A token bucket whose costs and capacity are refill times. Idle time never fills it beyond its capacity.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct TokenBucket {
    full_at: Instant,
}

impl TokenBucket {
    /// Creates a bucket that is full at `now`.
    pub fn full(now: Instant) -> Self {
        Self { full_at: now }
    }

    /// Returns the time at which the bucket has refilled completely. From then on, it equals a new bucket.
    pub fn full_at(&self) -> Instant {
        self.full_at
    }

    /// Returns the tokens that are missing at `now`, as the time that they take to refill.
    pub fn deficit(&self, now: Instant) -> Duration {
        self.full_at.saturating_duration_since(now)
    }

    /// Returns the delay from `now` until a bucket of `capacity` holds `cost`, or `None` if it already does.
    pub fn delay_for(&self, cost: Duration, capacity: Duration, now: Instant) -> Option<Duration> {
        (self.deficit(now) + cost).checked_sub(capacity).filter(|delay| !delay.is_zero())
    }

    /// Takes `cost` at `now`, even if the bucket holds less. The debt delays later operations.
    pub fn take(&mut self, cost: Duration, now: Instant) {
        self.full_at = self.full_at.max(now) + cost;
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const COST: Duration = Duration::from_millis(100);
    const CAPACITY: Duration = Duration::from_secs(1);

    /// Takes operations at `now` until the bucket is empty, and returns their number.
    fn drain(bucket: &mut TokenBucket, now: Instant) -> usize {
        let mut admitted = 0;
        while bucket.delay_for(COST, CAPACITY, now).is_none() {
            bucket.take(COST, now);
            admitted += 1;
        }
        admitted
    }

    #[test]
    fn a_full_bucket_admits_its_capacity_and_then_refills_at_its_rate() {
        let now = Instant::now();
        let mut bucket = TokenBucket::full(now);
        assert_eq!(drain(&mut bucket, now), 10);
        assert_eq!(bucket.delay_for(COST, CAPACITY, now), Some(COST));
        assert_eq!(drain(&mut bucket, now + 3 * COST), 3);
    }

    #[test]
    fn idle_time_does_not_exceed_the_capacity() {
        let now = Instant::now();
        let later = now + 60 * CAPACITY;
        let mut bucket = TokenBucket::full(now);
        assert_eq!(bucket.deficit(later), Duration::ZERO);
        assert_eq!(drain(&mut bucket, later), 10);
    }

    #[test]
    fn a_cost_above_the_capacity_delays_later_operations() {
        let now = Instant::now();
        let mut bucket = TokenBucket::full(now);
        bucket.take(5 * CAPACITY, now);
        assert_eq!(bucket.full_at(), now + 5 * CAPACITY);
        assert_eq!(bucket.deficit(now + CAPACITY), 4 * CAPACITY);
        assert_eq!(bucket.delay_for(COST, CAPACITY, now), Some(4 * CAPACITY + COST));
    }
}
