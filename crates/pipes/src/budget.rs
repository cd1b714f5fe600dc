//! The memory and the threads that all pipes of a node share.
//!
//! A pipe reserves memory before it reads a batch, and waits while there is none. It releases the reservation before it
//! waits for data or for a retry, so a failing destination does not hold up other pipes.

use std::sync::Arc;

use galoo_node::NodeError;
use tokio::sync::{OwnedSemaphorePermit, Semaphore};

use crate::error::{PipeError, blocking};
use galoo_node::{Consumer, MemoryBudget, MemoryCharge};

/// The size of each pool. It shrinks with the node's budget.
const POOL_BYTES: usize = 128 << 20;
/// Maximum number of scans and decompressions at once. Each needs up to 128 MiB in addition to its result.
const THREADS_MAX: usize = 4;

/// Memory for batches.
pub(crate) struct Pool {
    available: Arc<Semaphore>,
    node: MemoryBudget,
}

/// Reserved memory, which is released on drop.
pub(crate) struct Reservation(OwnedSemaphorePermit, MemoryCharge);

impl Pool {
    /// Waits for `bytes` of memory, or for the whole pool if that is smaller.
    pub(crate) async fn reserve(&self, bytes: usize) -> Result<Reservation, PipeError> {
        let permit = self.available.clone().acquire_many_owned(bytes.min(self.node.share(POOL_BYTES)) as u32).await;
        Ok(Reservation(permit.map_err(|_| NodeError::Stopping)?, self.node.charge(Consumer::Client, bytes)))
    }
}

impl Reservation {
    /// Releases all but `bytes`.
    pub(crate) fn shrink_to(&mut self, bytes: usize) {
        drop(self.0.split(self.0.num_permits().saturating_sub(bytes)));
        self.1.set(bytes.min(self.1.bytes()));
    }
}

/// The limits of a node's pipes.
pub(crate) struct Budget {
    /// For batches that are processed as soon as their data arrives.
    pub(crate) immediate: Pool,
    /// For batches that accumulate over time. They are large and slow to write, so they must not delay the others.
    pub(crate) accumulated: Pool,
    threads: Arc<Semaphore>,
}

impl Budget {
    pub(crate) fn new(node: &MemoryBudget) -> Self {
        let pool = || Pool { available: Arc::new(Semaphore::new(node.share(POOL_BYTES))), node: node.clone() };
        Self { immediate: pool(), accumulated: pool(), threads: Arc::new(Semaphore::new(THREADS_MAX)) }
    }

    /// Runs a scan or a decompression on a thread that may block, after those of other pipes.
    pub(crate) async fn run<T: Send + 'static>(
        &self,
        work: impl FnOnce() -> Result<T, PipeError> + Send + 'static,
    ) -> Result<T, PipeError> {
        let permit = self.threads.clone().acquire_owned().await.map_err(|_| NodeError::Stopping)?;
        blocking(move || {
            let _permit = permit;
            work()
        })
        .await
    }
}

#[cfg(test)]
mod tests {
    use futures::FutureExt;

    use super::*;

    #[tokio::test]
    async fn a_reservation_waits_until_memory_is_released() {
        let budget = Budget::new(&MemoryBudget::default());
        let mut all = budget.immediate.reserve(usize::MAX).await.unwrap();
        assert!(budget.immediate.reserve(1).now_or_never().is_none());
        assert!(budget.accumulated.reserve(1).now_or_never().is_some());
        all.shrink_to(1);
        assert!(budget.immediate.reserve(POOL_BYTES).now_or_never().is_none());
        assert!(budget.immediate.reserve(POOL_BYTES - 1).now_or_never().is_some());
    }
}
