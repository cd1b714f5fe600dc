//! Runs all futures of one connection in a single task.
//!
//! HTTP/2 has separate futures for the socket, a request's body and its response. As separate tasks they wake further
//! threads and contend for the connection's lock, which costs a small call more CPU time than all its other work.

use std::{
    future::poll_fn,
    sync::{
        Arc,
        atomic::{AtomicBool, Ordering::SeqCst},
    },
    task::{Context, Poll, Wake, Waker},
};

use futures::{StreamExt, future::BoxFuture, stream::FuturesUnordered, task::AtomicWaker};
use tokio::sync::mpsc;

/// The number of times that the futures may wake each other before the task yields to others.
const ROUNDS_MAX: usize = 16;

type Job = BoxFuture<'static, ()>;

/// A handle to the task, which ends once all handles are dropped and all futures have completed.
#[derive(Clone)]
pub(crate) struct SharedTask(mpsc::UnboundedSender<Job>);

impl SharedTask {
    /// Starts the task on the current runtime.
    pub(crate) fn spawn() -> Self {
        let (sender, added) = mpsc::unbounded_channel();
        tokio::spawn(run(added));
        Self(sender)
    }

    /// Adds a future, or drops it if the runtime has shut down.
    pub(crate) fn add(&self, job: Job) {
        let _ = self.0.send(job);
    }
}

impl hyper::rt::Executor<Job> for SharedTask {
    fn execute(&self, job: Job) {
        self.add(job);
    }
}

/// The waker of the futures. Tokio would answer a wake during the task's own poll by waking another thread.
#[derive(Default)]
struct Signal {
    is_polling: AtomicBool,
    is_woken: AtomicBool,
    task: AtomicWaker,
}

impl Wake for Signal {
    fn wake(self: Arc<Self>) {
        self.wake_by_ref();
    }

    fn wake_by_ref(self: &Arc<Self>) {
        // The task clears `is_polling` before it reads `is_woken`, so at least one side sees the other's change.
        self.is_woken.store(true, SeqCst);
        if !self.is_polling.load(SeqCst) {
            self.task.wake();
        }
    }
}

async fn run(mut added: mpsc::UnboundedReceiver<Job>) {
    let mut running = FuturesUnordered::new();
    let mut poll_jobs = move |context: &mut Context<'_>| {
        let is_closed = loop {
            match added.poll_recv(context) {
                Poll::Ready(Some(job)) => running.push(job),
                end => break end.is_ready(),
            }
        };
        while running.poll_next_unpin(context) == Poll::Ready(Some(())) {}
        is_closed && running.is_empty()
    };

    let signal = Arc::new(Signal::default());
    let waker = Waker::from(signal.clone());
    poll_fn(|context| {
        signal.task.register(context.waker());
        for _ in 0..ROUNDS_MAX {
            signal.is_polling.store(true, SeqCst);
            signal.is_woken.store(false, SeqCst);
            if poll_jobs(&mut Context::from_waker(&waker)) {
                return Poll::Ready(());
            }
            signal.is_polling.store(false, SeqCst);
            if !signal.is_woken.load(SeqCst) {
                return Poll::Pending;
            }
        }
        context.waker().wake_by_ref();
        Poll::Pending
    })
    .await;
}

#[cfg(test)]
mod tests {
    use futures::FutureExt;
    use tokio::{runtime::Handle, sync::oneshot};

    use super::*;

    #[tokio::test(flavor = "multi_thread")]
    async fn no_wake_is_lost_between_the_futures_or_from_another_thread() {
        let task = SharedTask::spawn();
        let (to_first, mut first) = mpsc::channel(1);
        let (to_second, mut second) = mpsc::channel(1);
        let (to_caller, mut caller) = mpsc::channel(1);
        task.add(Box::pin(async move {
            while let Some(number) = first.recv().await {
                to_second.send(number).await.unwrap();
            }
        }));
        task.add(Box::pin(async move {
            while let Some(number) = second.recv().await {
                to_caller.send(number).await.unwrap();
            }
        }));
        for number in 0..20_000 {
            to_first.send(number).await.unwrap();
            assert_eq!(caller.recv().await, Some(number));
        }
    }

    #[tokio::test]
    async fn the_task_yields_and_ends_with_its_last_future() {
        let task = SharedTask::spawn();
        let (stop, mut stopped) = oneshot::channel();
        // This future never waits, so the test continues only if the task yields the runtime's only thread.
        let busy = poll_fn(move |context| {
            context.waker().wake_by_ref();
            stopped.poll_unpin(context).map(Result::unwrap)
        });
        task.add(Box::pin(busy));
        drop(task);
        tokio::task::yield_now().await;
        assert_eq!(Handle::current().metrics().num_alive_tasks(), 1);
        stop.send(()).unwrap();
        while Handle::current().metrics().num_alive_tasks() > 0 {
            tokio::task::yield_now().await;
        }
    }
}
