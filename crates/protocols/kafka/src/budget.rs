//! The node-wide limits on the memory of Kafka requests and responses.
//!
//! A request takes memory from the pools in the order of their fields, and never waits for an earlier pool while it
//! holds a later one, so waiting cannot deadlock.

use std::sync::Arc;

use galoo_node::{Consumer, MemoryBudget, MemoryCharge};
use tokio::sync::{OwnedSemaphorePermit, Semaphore};

/// The memory that a connection may use for requests, and again for a response, without drawing on a pool. Heartbeats
/// therefore pass while the pools are exhausted.
pub(crate) const ALLOWANCE_BYTES: usize = 64 << 10;
/// The estimated memory of one array element of a request: its struct, its future and its part of the response.
pub(crate) const ELEMENT_BYTES: usize = 1 << 10;
/// Maximum number of threads that decompress batches at a time. Each may use 64 MiB.
const DECOMPRESSIONS_MAX: usize = 4;

/// The pools that all connections share.
pub(crate) struct Budget {
    /// Requests as they were received.
    pub(crate) frames: Pool,
    /// Requests after decoding, at [`ELEMENT_BYTES`] per element.
    pub(crate) decoded: Pool,
    /// Record batches, from before they are read until their response is sent.
    pub(crate) records: Pool,
    /// Other responses until they are sent.
    pub(crate) responses: Pool,
    /// Counts threads instead of bytes.
    pub(crate) decompressions: Pool,
}

impl Budget {
    /// Creates pools that shrink with the node's budget, and count against it.
    pub(crate) fn new(node: &MemoryBudget) -> Self {
        let pool = |bytes| Pool { node: Some(node.clone()), ..Pool::new(node.share(bytes)) };
        Self {
            frames: pool(128 << 20),
            decoded: pool(128 << 20),
            records: pool(256 << 20),
            responses: pool(64 << 20),
            decompressions: Pool::new(DECOMPRESSIONS_MAX),
        }
    }
}

#[cfg(test)]
impl Default for Budget {
    fn default() -> Self {
        Self::new(&MemoryBudget::default())
    }
}

/// A quantity, usually of bytes, that is granted in order of arrival.
#[derive(Clone)]
pub(crate) struct Pool {
    available: Arc<Semaphore>,
    capacity: usize,
    node: Option<MemoryBudget>,
}

/// A part of a [`Pool`], which is returned when this is dropped.
#[derive(Default)]
pub(crate) struct Reservation(Option<OwnedSemaphorePermit>, Option<MemoryCharge>);

impl Pool {
    pub(crate) fn new(capacity: usize) -> Self {
        Self { available: Arc::new(Semaphore::new(capacity)), capacity, node: None }
    }

    fn charged(&self, permit: OwnedSemaphorePermit) -> Reservation {
        let charge = self.node.as_ref().map(|node| node.charge(Consumer::Client, permit.num_permits()));
        Reservation(Some(permit), charge)
    }

    /// Waits for an amount. One that exceeds the capacity waits for the whole pool.
    pub(crate) async fn reserve(&self, amount: usize) -> Reservation {
        let amount = u32::try_from(amount.min(self.capacity)).unwrap_or(u32::MAX);
        // The semaphore is never closed.
        self.available.clone().acquire_many_owned(amount).await.map(|permit| self.charged(permit)).unwrap_or_default()
    }

    pub(crate) fn try_reserve(&self, amount: usize) -> Option<Reservation> {
        let permit = self.available.clone().try_acquire_many_owned(u32::try_from(amount).ok()?).ok()?;
        Some(self.charged(permit))
    }

    /// Waits for an amount from this pool or from `other`, and prefers this one.
    pub(crate) async fn reserve_or(&self, other: &Self, amount: usize) -> Reservation {
        tokio::select! {
            biased;
            own = self.reserve(amount), if amount <= self.capacity => own,
            shared = other.reserve(amount) => shared,
        }
    }
}

impl Reservation {
    /// Returns everything above `amount` to the pool.
    pub(crate) fn shrink_to(&mut self, amount: usize) {
        if let Some(permit) = &mut self.0 {
            drop(permit.split(permit.num_permits().saturating_sub(amount)));
            self.1.iter_mut().for_each(|charge| charge.set(permit.num_permits()));
        }
    }

    pub(crate) fn is_held(&self) -> bool {
        self.0.is_some()
    }
}

#[cfg(test)]
mod tests {
    use futures::FutureExt;

    use super::*;

    #[test]
    fn an_allowance_serves_small_amounts_while_the_shared_pool_is_exhausted() {
        let (own, shared) = (Pool::new(10), Pool::new(100));
        let mut large = own.reserve_or(&shared, 100).now_or_never().unwrap();
        let small = own.reserve_or(&shared, 10).now_or_never().unwrap();
        assert!(own.reserve_or(&shared, 1).now_or_never().is_none());
        drop(small);
        assert!(own.reserve_or(&shared, 11).now_or_never().is_none());
        large.shrink_to(89);
        assert!(shared.try_reserve(12).is_none());
        assert!(own.reserve_or(&shared, 11).now_or_never().is_some());
    }
}
