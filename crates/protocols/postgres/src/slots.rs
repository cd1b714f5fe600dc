//! A limit on connections, at which a new connection replaces the one that has waited longest for its client.

use std::{
    collections::BTreeMap,
    sync::{Arc, Mutex, MutexGuard, PoisonError},
    time::Duration,
};

use tokio::sync::{OwnedSemaphorePermit, Semaphore, oneshot};

/// How long a new connection waits for an evicted one to send its final error and close.
const EVICTION_WAIT: Duration = Duration::from_secs(3);

/// A fixed number of connection slots.
pub(super) struct Slots {
    free: Arc<Semaphore>,
    evictable: Mutex<Evictable>,
}

/// The connections that may be evicted, oldest first. Dropping a sender evicts its connection.
#[derive(Default)]
struct Evictable {
    senders: BTreeMap<u64, oneshot::Sender<()>>,
    last_id: u64,
}

/// Removes a connection from [`Evictable`] when it stops waiting.
struct Registration<'s>(&'s Slots, u64);

impl Drop for Registration<'_> {
    fn drop(&mut self) {
        self.0.lock().senders.remove(&self.1);
    }
}

impl Slots {
    pub(super) fn new(count: usize) -> Self {
        Self { free: Arc::new(Semaphore::new(count)), evictable: Mutex::default() }
    }

    fn lock(&self) -> MutexGuard<'_, Evictable> {
        self.evictable.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Takes a free slot, or that of the oldest evictable connection. Returns `None` if there is neither.
    pub(super) async fn acquire(&self) -> Option<OwnedSemaphorePermit> {
        if let Ok(slot) = self.free.clone().try_acquire_owned() {
            return Some(slot);
        }
        let oldest = self.lock().senders.pop_first();
        drop(oldest?);
        tokio::time::timeout(EVICTION_WAIT, self.free.clone().acquire_owned()).await.ok()?.ok()
    }

    /// Makes the calling connection evictable for as long as it awaits this. Resolves when it must close.
    pub(super) async fn evicted(&self) {
        let (sender, evicted) = oneshot::channel();
        let _registration = {
            let mut evictable = self.lock();
            evictable.last_id += 1;
            let id = evictable.last_id;
            evictable.senders.insert(id, sender);
            Registration(self, id)
        };
        let _ = evicted.await;
    }
}

#[cfg(test)]
mod tests {
    use futures::FutureExt;

    use super::*;

    #[tokio::test]
    async fn a_new_connection_evicts_the_oldest_evictable_connection() {
        let slots = Slots::new(2);
        let (first, _second) = (slots.acquire().await.unwrap(), slots.acquire().await.unwrap());
        assert!(slots.evicted().now_or_never().is_none());
        assert!(slots.acquire().await.is_none(), "a connection that has stopped waiting is not evicted");

        let (mut older, mut newer) = (Box::pin(slots.evicted()), Box::pin(slots.evicted()));
        assert!(older.as_mut().now_or_never().is_none() && newer.as_mut().now_or_never().is_none());
        let close = async move {
            older.await;
            drop(first);
        };
        let (third, ()) = tokio::join!(slots.acquire(), close);
        assert!(third.is_some() && newer.now_or_never().is_none());
    }
}
