//! The accountant of the memory that grows with load: requests, responses, batches of pipes, rows that scans have read
//! ahead of their clients, and the events that background workers hold.
//!
//! Work is admitted while the budget has capacity, whatever its size, so a request that exceeds the whole budget runs
//! alone instead of never. Admitted work then reports what it really uses, and is never blocked, because two holders
//! that wait for each other would deadlock. The total can therefore overshoot by the growth of admitted work.
//!
//! Scans wait first, and large writes next. Clients, which cannot wait and are refused instead, always have half of the
//! budget. Each kind of background work always runs one task, and starts further ones within a sixth of the budget.

use std::{
    pin::pin,
    sync::{
        Arc,
        atomic::{AtomicU64, AtomicUsize, Ordering::SeqCst},
    },
    time::Duration,
};

use tokio::{
    sync::{Mutex, Notify},
    time::{Instant, timeout},
};

use crate::trace::{Phase, Span};

/// The smallest budget. It holds the largest request of any protocol.
const BYTES_MIN: usize = 64 << 20;
/// The smallest [share](MemoryBudget::share) of a component.
const SHARE_BYTES_MIN: usize = 32 << 20;
/// The memory of a write as a multiple of its size. It is a request, events, commands, log entries and memtable
/// entries, and the allocator keeps some of each. The measured factor is seven.
const WRITE_COPIES: usize = 8;
/// A write fails if no other one has been admitted for this long while it waits.
const WRITE_STALL_MAX: Duration = Duration::from_secs(10);
/// The time after which the first in a queue may exceed the budget.
const OVERCOMMIT_DELAY: Duration = Duration::from_secs(5);
/// The default budget, at which each component has its full share.
pub(crate) const BYTES_DEFAULT: usize = 512 << 20;

/// Who uses memory.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Consumer {
    /// A protocol's requests and responses, or a pipe.
    Client,
    /// A large write that is being decoded and committed.
    Write,
    /// A SQL statement that scans many players.
    Scan,
    /// The build of a row file.
    RowFile,
    /// The build of a segment.
    Build,
    /// A merge or rewrite of segments.
    Merge,
    /// A step of a shard's rollups.
    Fold,
}

/// No memory became available.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
#[error("this node's memory for work in progress, {bytes_max} bytes, is in use, and none was released for {waited:?}")]
pub struct MemoryExhausted {
    /// The size of the budget.
    pub bytes_max: usize,
    /// How long the queue has not moved.
    pub waited: Duration,
}

#[derive(Debug, Default)]
struct Account {
    bytes: AtomicUsize,
    /// Waiting work takes this lock in order of arrival.
    queue: Mutex<()>,
    waiting: AtomicUsize,
    admissions: AtomicU64,
}

#[derive(Debug)]
struct Accounts {
    bytes_max: usize,
    by_consumer: [Account; Consumer::Fold as usize + 1],
    released: Notify,
}

/// A node's budget for work in progress. Clones share it.
#[derive(Clone, Debug)]
pub struct MemoryBudget(Arc<Accounts>);

impl Default for MemoryBudget {
    fn default() -> Self {
        Self::new(BYTES_DEFAULT)
    }
}

impl MemoryBudget {
    /// Creates a budget of `bytes_max`, but at least 64 MiB.
    pub fn new(bytes_max: usize) -> Self {
        let bytes_max = bytes_max.max(BYTES_MIN);
        Self(Arc::new(Accounts { bytes_max, by_consumer: Default::default(), released: Notify::new() }))
    }

    fn account(&self, consumer: Consumer) -> &Account {
        &self.0.by_consumer[consumer as usize]
    }

    /// Returns the size of the budget.
    pub fn bytes_max(&self) -> usize {
        self.0.bytes_max
    }

    /// Returns the bytes in use.
    pub fn bytes(&self) -> usize {
        self.0.by_consumer.iter().map(|account| account.bytes.load(SeqCst)).sum()
    }

    /// Returns the number of requests or statements that wait for memory.
    pub fn waiting(&self, consumer: Consumer) -> usize {
        self.account(consumer).waiting.load(SeqCst)
    }

    /// Returns the limit of a component that may use `bytes` of the default budget. It shrinks with the budget.
    pub fn share(&self, bytes: usize) -> usize {
        let scaled = bytes as u128 * self.0.bytes_max as u128 / BYTES_DEFAULT as u128;
        usize::try_from(scaled).unwrap_or(bytes).max(SHARE_BYTES_MIN).min(bytes)
    }

    /// Returns whether new work of `consumer` may begin.
    pub fn has_capacity(&self, consumer: Consumer) -> bool {
        let used = |consumer| self.account(consumer).bytes.load(SeqCst);
        let own = used(consumer);
        let bytes_max = self.0.bytes_max;
        // Each kind has a minimum, so that busy others cannot starve it.
        match consumer {
            // Queued writes keep the budget full, so they do not count here.
            Consumer::Client => own <= bytes_max / 2 || own + used(Consumer::Scan) <= bytes_max,
            Consumer::Write => own == 0 || self.bytes() < bytes_max,
            Consumer::Scan => own < bytes_max / 8 || self.bytes() < bytes_max / 2,
            // A throttled merge holds its memory for minutes, so no kind waits for another.
            Consumer::RowFile | Consumer::Build | Consumer::Merge | Consumer::Fold => own < bytes_max / 6,
        }
    }

    /// Counts memory of work that has already begun.
    pub fn charge(&self, consumer: Consumer, bytes: usize) -> MemoryCharge {
        let mut charge = MemoryCharge { budget: self.clone(), consumer, bytes: 0 };
        charge.set(bytes);
        charge
    }

    /// Waits for the memory in which a request of `bytes` is decoded and committed.
    ///
    /// # Errors
    /// The queue has stopped moving.
    pub async fn reserve_write(&self, bytes: usize) -> Result<MemoryCharge, MemoryExhausted> {
        self.reserve(Consumer::Write, bytes * WRITE_COPIES, WRITE_STALL_MAX, || false).await
    }

    /// Waits until a background task may start, and counts the `bytes` that it holds at most.
    pub(crate) async fn reserve_background(&self, consumer: Consumer, bytes: usize) -> MemoryCharge {
        loop {
            // The wait ends when another task of the same kind does, however long that takes.
            if let Ok(charge) = self.reserve(consumer, bytes, Duration::from_hours(1), || false).await {
                return charge;
            }
        }
    }

    /// Returns the size of the events that one merge or one step of a rollup may hold in memory.
    pub(crate) fn task_bytes(&self) -> usize {
        (self.0.bytes_max / 8).min(BYTES_DEFAULT / 8)
    }

    /// Waits in order of arrival until the budget has capacity, and counts `bytes`.
    ///
    /// Idle cursors can hold the budget for ever. The first in the queue is therefore also admitted after
    /// five seconds, if `may_overcommit` returns true.
    ///
    /// # Errors
    /// The queue has not moved for `stall_max`. A queue that moves has no time limit.
    pub async fn reserve(
        &self,
        consumer: Consumer,
        bytes: usize,
        stall_max: Duration,
        may_overcommit: impl Fn() -> bool,
    ) -> Result<MemoryCharge, MemoryExhausted> {
        let account = self.account(consumer);
        let _waiting = Waiting::enter(&account.waiting);
        let _span = Span::begin(Phase::Admission);
        let mut admitted = pin!(async {
            let _first_in_queue = account.queue.lock().await;
            let since = Instant::now();
            loop {
                // Created before the check, so that a release after it is not missed.
                let released = self.0.released.notified();
                if self.has_capacity(consumer) || (since.elapsed() >= OVERCOMMIT_DELAY && may_overcommit()) {
                    account.admissions.fetch_add(1, SeqCst);
                    return self.charge(consumer, bytes);
                }
                let _ = timeout(OVERCOMMIT_DELAY, released).await;
            }
        });
        loop {
            let admissions = account.admissions.load(SeqCst);
            match timeout(stall_max, &mut admitted).await {
                Ok(charge) => return Ok(charge),
                Err(_) if account.admissions.load(SeqCst) != admissions => {}
                Err(_) => return Err(MemoryExhausted { bytes_max: self.0.bytes_max, waited: stall_max }),
            }
        }
    }
}

/// Counts a waiter until it is dropped.
struct Waiting<'a>(&'a AtomicUsize);

impl<'a> Waiting<'a> {
    fn enter(count: &'a AtomicUsize) -> Self {
        count.fetch_add(1, SeqCst);
        Self(count)
    }
}

impl Drop for Waiting<'_> {
    fn drop(&mut self) {
        self.0.fetch_sub(1, SeqCst);
    }
}

/// Memory that counts against a [`MemoryBudget`] until this is dropped.
#[derive(Debug)]
pub struct MemoryCharge {
    budget: MemoryBudget,
    consumer: Consumer,
    bytes: usize,
}

impl MemoryCharge {
    /// Returns the current amount.
    pub fn bytes(&self) -> usize {
        self.bytes
    }

    /// Changes the amount. It never waits or fails.
    pub fn set(&mut self, bytes: usize) {
        let before = std::mem::replace(&mut self.bytes, bytes);
        if bytes != before {
            // The wrapping difference also subtracts.
            self.budget.account(self.consumer).bytes.fetch_add(bytes.wrapping_sub(before), SeqCst);
        }
        if bytes < before && self.budget.0.by_consumer.iter().any(|account| account.waiting.load(SeqCst) > 0) {
            self.budget.0.released.notify_waiters();
        }
    }
}

impl Drop for MemoryCharge {
    fn drop(&mut self) {
        self.set(0);
    }
}

#[cfg(test)]
mod tests {
    use futures::FutureExt;

    use super::*;

    const LONG: Duration = Duration::from_secs(600);

    #[tokio::test]
    async fn scans_queue_in_order_and_never_block_clients() {
        let budget = MemoryBudget::new(0);
        let mut first = budget.reserve(Consumer::Scan, 2 * BYTES_MIN, LONG, || false).await.unwrap();
        let mut second = pin!(budget.reserve(Consumer::Scan, BYTES_MIN, LONG, || false));
        let mut third = pin!(budget.reserve(Consumer::Scan, 1, LONG, || false));
        assert!((&mut second).now_or_never().is_none() && (&mut third).now_or_never().is_none());
        assert_eq!(budget.waiting(Consumer::Scan), 2);

        let write = budget.reserve_write(BYTES_MIN).await.unwrap();
        assert!(budget.has_capacity(Consumer::Client) && !budget.has_capacity(Consumer::Write));
        drop(write);
        let client = budget.charge(Consumer::Client, BYTES_MIN);
        assert!(!budget.has_capacity(Consumer::Client));
        drop(client);
        first.set(1);
        assert!((&mut third).now_or_never().is_none(), "it must not overtake");
        let second = second.await.unwrap();
        assert!((&mut third).now_or_never().is_none());
        drop((first, second));
        drop(third.await.unwrap());
        assert_eq!((budget.bytes(), budget.waiting(Consumer::Scan)), (0, 0));
    }

    #[tokio::test]
    async fn background_tasks_run_in_parallel_only_as_far_as_the_budget_allows() {
        for (bytes_max, tasks) in [(0, 2), (BYTES_DEFAULT, 2), (24 * BYTES_DEFAULT, 32)] {
            let budget = MemoryBudget::new(bytes_max);
            let start = |consumer| budget.reserve_background(consumer, budget.task_bytes()).now_or_never();
            let mut merges: Vec<_> = std::iter::from_fn(|| start(Consumer::Merge)).collect();
            assert_eq!(merges.len(), tasks);
            assert!(start(Consumer::Build).is_some() && budget.has_capacity(Consumer::Write));
            merges.pop();
            assert!(start(Consumer::Merge).is_some());
        }
    }

    #[tokio::test]
    async fn a_queue_that_does_not_move_fails() {
        let budget = MemoryBudget::new(0);
        let _idle_cursor = budget.charge(Consumer::Scan, BYTES_MIN);
        assert!(budget.reserve(Consumer::Scan, 1, Duration::from_millis(1), || true).await.is_err());
    }
}
