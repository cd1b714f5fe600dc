//! Runs the long-lived tasks of a node, and ends the process if one of them panics.
//!
//! Tokio confines a panic to its task. A node would then stay ready while it no longer compacts, repairs or follows the
//! meta group. Restarting only the task is not safe, because it may have left shared state half changed. A restart of
//! the process recovers from the log, so it loses nothing that was acknowledged.

use std::{fmt::Display, panic::AssertUnwindSafe};

use futures::{FutureExt, future::BoxFuture};
use tokio::{runtime::Handle, sync::watch, task::JoinHandle};
use tracing::error;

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
    let message = panic.downcast_ref::<String>().map(String::as_str).or_else(|| panic.downcast_ref().copied());
    // The message can quote user data, so it has the field that debug bundles omit.
    error!(task = name, panic = message.unwrap_or("no message"), "a background task panicked");
    // The runtimes stop one after another, and a task panics if it uses a timer of one that has stopped.
    if !*stopping.borrow() {
        end_process("the node cannot run without a task", &name);
    }
}

/// Logs the failure and aborts the process, without notifying clients or peers.
pub(crate) fn end_process(description: &'static str, failure: &dyn Display) -> ! {
    error!(%failure, "{description}; aborting, the node recovers when it is restarted");
    std::process::abort()
}
