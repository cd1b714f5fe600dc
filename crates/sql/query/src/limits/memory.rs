//! Limits one query's share of the node's memory pool.

use std::{
    fmt,
    sync::{
        Arc,
        atomic::{AtomicUsize, Ordering},
    },
};

use datafusion::{
    error::{DataFusionError, Result},
    execution::{
        memory_pool::{MemoryConsumer, MemoryLimit, MemoryPool, MemoryReservation},
        runtime_env::RuntimeEnv,
    },
};

/// A per-query limit on top of the shared pool. An allocation above the limit is rejected, so the operator spills to
/// disk or fails.
#[derive(Debug)]
struct QueryMemoryPool {
    of: Arc<dyn MemoryPool>,
    bytes: AtomicUsize,
    bytes_max: usize,
}

/// Returns a copy of the runtime environment whose memory pool is limited to `bytes_max`.
pub(crate) fn part_of(all: &RuntimeEnv, bytes_max: usize) -> Arc<RuntimeEnv> {
    let part = QueryMemoryPool { of: all.memory_pool.clone(), bytes: AtomicUsize::new(0), bytes_max };
    Arc::new(RuntimeEnv { memory_pool: Arc::new(part), ..all.clone() })
}

impl fmt::Display for QueryMemoryPool {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "part({} of at most {} bytes)", self.bytes.load(Ordering::Relaxed), self.bytes_max)
    }
}

impl MemoryPool for QueryMemoryPool {
    fn name(&self) -> &'static str {
        "part"
    }

    fn register(&self, consumer: &MemoryConsumer) {
        self.of.register(consumer);
    }

    fn unregister(&self, consumer: &MemoryConsumer) {
        self.of.unregister(consumer);
    }

    fn grow(&self, reservation: &MemoryReservation, bytes: usize) {
        self.bytes.fetch_add(bytes, Ordering::Relaxed);
        self.of.grow(reservation, bytes);
    }

    fn shrink(&self, reservation: &MemoryReservation, bytes: usize) {
        self.bytes.fetch_sub(bytes, Ordering::Relaxed);
        self.of.shrink(reservation, bytes);
    }

    fn try_grow(&self, reservation: &MemoryReservation, bytes: usize) -> Result<()> {
        // Spilling needs memory too, so a large spillable consumer must leave the last quarter free.
        let quarter = self.bytes_max / 4;
        let has_much = reservation.consumer().can_spill() && reservation.size() > quarter / 2;
        let bytes_max = self.bytes_max - if has_much { quarter } else { 0 };
        let fits = |used: usize| used.checked_add(bytes).filter(|used| *used <= bytes_max);
        let reserved = self.bytes.try_update(Ordering::Relaxed, Ordering::Relaxed, fits).map_err(|used| {
            let consumer = reservation.consumer().name();
            DataFusionError::ResourcesExhausted(format!(
                "{consumer} cannot allocate {bytes} bytes: the query uses {used} of {} bytes (query.memory_bytes_each)",
                self.bytes_max
            ))
        });
        reserved.and_then(|_| {
            self.of.try_grow(reservation, bytes).inspect_err(|_| {
                self.bytes.fetch_sub(bytes, Ordering::Relaxed);
            })
        })
    }

    fn reserved(&self) -> usize {
        self.bytes.load(Ordering::Relaxed)
    }

    fn memory_limit(&self) -> MemoryLimit {
        MemoryLimit::Finite(self.bytes_max)
    }
}

#[cfg(test)]
mod tests {
    use datafusion::execution::memory_pool::GreedyMemoryPool;

    use super::*;

    #[test]
    fn a_large_spillable_consumer_leaves_memory_for_spilling() {
        let query = part_of(&RuntimeEnv::default(), 100);
        let hold = |can_spill| MemoryConsumer::new("test").with_can_spill(can_spill).register(&query.memory_pool);
        let (sorts, merges) = (hold(true), hold(false));
        while sorts.try_grow(5).is_ok() {}
        assert_eq!(sorts.size(), 75);
        merges.try_grow(25).unwrap();
    }

    #[test]
    fn one_query_leaves_memory_to_others() {
        let pool: Arc<dyn MemoryPool> = Arc::new(GreedyMemoryPool::new(100));
        let all = RuntimeEnv { memory_pool: pool.clone(), ..RuntimeEnv::default() };
        let (query, other_query) = (part_of(&all, 70), part_of(&all, 70));
        let hold = |env: &RuntimeEnv| MemoryConsumer::new("test").register(&env.memory_pool);
        let (first, second) = (hold(&query), hold(&other_query));
        first.try_grow(60).unwrap();
        assert!(first.try_grow(11).unwrap_err().to_string().contains("memory_bytes_each"));
        second.try_grow(40).unwrap();
        assert!(second.try_grow(1).is_err(), "the pool is full");
        assert_eq!((query.memory_pool.reserved(), other_query.memory_pool.reserved(), pool.reserved()), (60, 40, 100));
        drop((first, second));
        assert_eq!((query.memory_pool.reserved(), pool.reserved()), (0, 0));
    }
}
