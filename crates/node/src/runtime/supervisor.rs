//! Runs the long-lived tasks of a node, and ends the process if one of them panics.
//!
//! Tokio confines a panic to its task. A node would then stay ready while it no longer compacts, repairs or follows the
//! meta group. Restarting only the task is not safe, because it may have left shared state half changed. A restart of
//! the process recovers from the log, so it loses nothing that was acknowledged.
//!
//! A panic in a short task, such as one read of a view, fails only the request or the visit that waits for it.

use std::{any::Any, fmt::Display, panic::AssertUnwindSafe};

use futures::{FutureExt, TryFutureExt, future::BoxFuture};
use tokio::{
    runtime::Handle,
    sync::watch,
    task::{JoinError, JoinHandle},
};
use tracing::error;

use super::query_limit::Reservation;
use crate::NodeError;

/// Spawns tasks without which the node must not keep running.
#[derive(Clone)]
pub struct Supervisor {
    stopping: watch::Receiver<bool>,
}

impl Supervisor {
    /// Creates a supervisor for a node whose shutdown begins when `stopping` becomes true.
    pub(crate) fn new(stopping: watch::Receiver<bool>) -> Self {
        Self { stopping }
    }

    /// Runs `task` on the current runtime. The task may return. `name` identifies it in the log if it panics.
    pub fn spawn(&self, name: &'static str, task: impl Future<Output = ()> + Send + 'static) -> JoinHandle<()> {
        self.spawn_on(name, &Handle::current(), task)
    }

    /// Like [`Self::spawn`], on `runtime`.
    pub fn spawn_on(
        &self,
        name: &'static str,
        runtime: &Handle,
        task: impl Future<Output = ()> + Send + 'static,
    ) -> JoinHandle<()> {
        runtime.spawn(self.watch(name, task))
    }

    /// Returns `task` under supervision, for a caller that spawns it itself.
    pub fn watch(&self, name: &'static str, task: impl Future<Output = ()> + Send + 'static) -> BoxFuture<'static, ()> {
        // Boxed, so that the runtime's task machinery is compiled once and not for each task.
        watch_task(name, task.boxed(), self.stopping.clone()).boxed()
    }
}

async fn watch_task(name: &'static str, task: BoxFuture<'static, ()>, stopping: watch::Receiver<bool>) {
    let Err(panic) = AssertUnwindSafe(task).catch_unwind().await else { return };
    report_panic(name, panic.as_ref());
    // The runtimes stop one after another, and a task panics if it uses a timer of one that has stopped.
    if !*stopping.borrow() {
        end_process("the node cannot run without a task", &name);
    }
}

fn report_panic(task: &'static str, panic: &(dyn Any + Send)) {
    let message = panic.downcast_ref::<String>().map(String::as_str).or_else(|| panic.downcast_ref().copied());
    // The message can quote user data, so it has the field that debug bundles omit.
    error!(task, panic = message.unwrap_or("no message"), "a background task panicked");
    metrics::counter!("galoo_task_panics_total").increment(1);
}

/// Starts `work` on a thread that may block. If it panics, the result is [`NodeError::Panicked`].
pub fn blocking<T: Send + 'static>(
    work: impl FnOnce() -> T + Send + 'static,
) -> impl Future<Output = Result<T, NodeError>> + Send + Unpin {
    // Reserve before the thread starts, because a thread of low priority may not get that far otherwise.
    let reservation = Reservation::of_current_task();
    let work = move || {
        let _entered = reservation.map(Reservation::enter);
        work()
    };
    tokio::task::spawn_blocking(work).map_err(NodeError::from)
}

impl From<JoinError> for NodeError {
    /// Logs and counts a panic.
    fn from(error: JoinError) -> Self {
        let Ok(panic) = error.try_into_panic() else { return Self::Stopping };
        report_panic("short task", panic.as_ref());
        Self::Panicked
    }
}

/// Logs the failure and aborts the process, without notifying clients or peers.
pub(crate) fn end_process(description: &'static str, failure: &dyn Display) -> ! {
    error!(%failure, "{description}; aborting, the node recovers when it is restarted");
    std::process::abort()
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::ErrorKind;

    #[tokio::test]
    async fn a_panic_is_an_internal_failure_and_only_a_cancellation_is_retryable() {
        let failed = blocking(|| assert_eq!("ann", "bob")).await.unwrap_err();
        assert_eq!(failed.kind(), ErrorKind::Internal);
        assert!(!failed.to_string().contains("ann"), "{failed}");

        let cancelled = tokio::spawn(std::future::pending::<()>());
        cancelled.abort();
        assert_eq!(NodeError::from(cancelled.await.unwrap_err()).kind(), ErrorKind::Unavailable);
    }
}
