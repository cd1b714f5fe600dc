//! The last resort against running out of memory: cancels the largest statement when the process exceeds its limit.
//!
//! It covers what no budget sees, such as the values that expressions compute. It reads the kernel's count of the
//! process's anonymous memory, which is what a container's limit applies to. That includes memory which the allocator
//! has kept, so near the limit the watchdog first has it released. It does so without statements too, because segment
//! builds and merges free hundreds of megabytes within seconds.

use std::{
    collections::BTreeMap,
    sync::{Arc, Mutex, MutexGuard},
    time::Duration,
};

use tokio::{
    sync::{Notify, oneshot},
    time::{sleep, timeout},
};
use tracing::warn;

use crate::blocking;

const POLL_INTERVAL: Duration = Duration::from_millis(20);
/// The interval while no statement runs. Background work grows the process by about 100 MiB a second.
const IDLE_POLL_INTERVAL: Duration = Duration::from_millis(250);
/// The time that a cancelled statement has to release its memory before the next one is cancelled.
const RELEASE_TIME: Duration = Duration::from_millis(200);
/// A statement is cancelled only if the process has grown by this much while it ran. Otherwise memory that has another
/// cause would fail every statement.
const GROWTH_BYTES_MIN: usize = 32 << 20;

struct Statement {
    /// Returns the bytes that the statement is known to use.
    bytes: Box<dyn Fn() -> usize + Send>,
    /// The least memory that the process has used since the statement began, once it has been measured.
    process_bytes_min: usize,
    cancel: oneshot::Sender<()>,
}

#[derive(Default)]
struct Statements {
    next_id: u64,
    running: BTreeMap<u64, Statement>,
}

/// Watches the process's memory.
pub struct Watchdog {
    bytes_max: Option<usize>,
    release_freed_memory: fn(),
    statements: Mutex<Statements>,
    registered: Notify,
}

/// A running statement's registration, which ends when this is dropped.
pub struct Watched {
    watchdog: Arc<Watchdog>,
    id: u64,
    cancelled: oneshot::Receiver<()>,
}

impl Watched {
    /// Waits until the statement must end, and returns the reason for its client.
    pub async fn cancelled(mut self) -> String {
        // The sender is dropped only together with the registration.
        let _ = (&mut self.cancelled).await;
        let bytes_max = self.watchdog.bytes_max.unwrap_or_default();
        format!("the node's memory exceeded {bytes_max} bytes, and this statement was its largest")
    }
}

impl Drop for Watched {
    fn drop(&mut self) {
        let removed = self.watchdog.lock().running.remove(&self.id);
        drop(removed);
    }
}

/// Returns the process's resident anonymous memory, in bytes.
pub(crate) fn anonymous_bytes() -> Option<usize> {
    let status = std::fs::read_to_string("/proc/self/status").ok()?;
    let kibibytes = status.lines().find_map(|line| line.strip_prefix("RssAnon:"))?.trim().strip_suffix(" kB")?;
    Some(kibibytes.parse::<usize>().ok()? << 10)
}

impl Watchdog {
    /// Creates a watchdog. Without a limit, it does nothing.
    pub(crate) fn new(bytes_max: Option<usize>, release_freed_memory: fn()) -> Arc<Self> {
        Arc::new(Self { bytes_max, release_freed_memory, statements: Mutex::default(), registered: Notify::new() })
    }

    fn lock(&self) -> MutexGuard<'_, Statements> {
        self.statements.lock().expect("watchdog lock poisoned")
    }

    /// Registers a statement, unless there is no limit. `bytes` returns the memory that it is known to use.
    pub fn watch(self: &Arc<Self>, bytes: impl Fn() -> usize + Send + 'static) -> Option<Watched> {
        self.bytes_max?;
        let (cancel, cancelled) = oneshot::channel();
        let mut statements = self.lock();
        statements.next_id += 1;
        let id = statements.next_id;
        statements.running.insert(id, Statement { bytes: Box::new(bytes), process_bytes_min: usize::MAX, cancel });
        self.registered.notify_one();
        Some(Watched { watchdog: self.clone(), id, cancelled })
    }

    /// Returns whether the process is well below its limit, or has none.
    pub fn has_capacity(&self) -> bool {
        self.bytes_max.is_none_or(|bytes_max| anonymous_bytes().is_none_or(|bytes| bytes <= bytes_max / 4 * 3))
    }

    /// Cancels a statement if the process's memory requires it. Returns whether it did.
    fn check(&self, process_bytes: usize) -> bool {
        let mut statements = self.lock();
        for statement in statements.running.values_mut() {
            statement.process_bytes_min = statement.process_bytes_min.min(process_bytes);
        }
        if self.bytes_max.is_none_or(|bytes_max| process_bytes <= bytes_max) {
            return false;
        }
        let suspects = statements
            .running
            .iter()
            .filter(|(_, statement)| process_bytes - statement.process_bytes_min >= GROWTH_BYTES_MIN);
        let largest = suspects.max_by_key(|(_, statement)| (statement.bytes)()).map(|(id, _)| *id);
        let Some(statement) = largest.and_then(|id| statements.running.remove(&id)) else { return false };
        drop(statements);
        warn!(process_bytes, "the process exceeds its memory limit; cancelling the largest statement");
        metrics::counter!("galoo_memory_cancelled_statements_total").increment(1);
        statement.cancel.send(()).is_ok()
    }

    /// Watches until the future is dropped.
    pub(crate) async fn run(self: Arc<Self>) {
        loop {
            if self.lock().running.is_empty() {
                let registered = self.registered.notified();
                if self.bytes_max.is_some() {
                    let _elapsed = timeout(IDLE_POLL_INTERVAL, registered).await;
                } else {
                    registered.await;
                }
            }
            if !self.has_capacity() {
                let _stopping = blocking(self.release_freed_memory).await;
            }
            let has_cancelled = anonymous_bytes().is_some_and(|bytes| self.check(bytes));
            sleep(if has_cancelled { RELEASE_TIME } else { POLL_INTERVAL }).await;
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_the_largest_statement_that_saw_the_process_grow_is_cancelled() {
        const MIB: usize = 1 << 20;
        let watchdog = Watchdog::new(Some(100 * MIB), || {});
        let [mut small, mut large] = [1, 2].map(|bytes| watchdog.watch(move || bytes).unwrap());
        assert!(!watchdog.check(10 * MIB) && !watchdog.check(100 * MIB));
        let mut latecomer = watchdog.watch(|| 3).unwrap();
        assert!(watchdog.check(101 * MIB));
        assert!(large.cancelled.try_recv().is_ok());
        assert!(small.cancelled.try_recv().is_err() && latecomer.cancelled.try_recv().is_err());
        drop(small);
        assert!(!watchdog.check(110 * MIB));
        assert!(anonymous_bytes().is_some_and(|bytes| bytes > 0));
    }

    #[tokio::test]
    async fn freed_memory_is_released_near_the_limit_while_no_statement_runs() {
        static RELEASED: Notify = Notify::const_new();
        let watchdog = Watchdog::new(Some(1), || RELEASED.notify_one());
        let running = tokio::spawn(watchdog.run());
        assert!(timeout(Duration::from_secs(30), RELEASED.notified()).await.is_ok());
        running.abort();
    }
}
