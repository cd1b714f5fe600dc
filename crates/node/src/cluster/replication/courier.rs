//! Delivers the outcome of a lone write to its request, and wakes only one thread for that.
//!
//! If a thread outside Tokio wakes a task, the worker that finds the task wakes a second worker to look for more. A
//! task that I/O wakes runs on the worker that waited for the I/O. An outcome therefore travels as an I/O event.

use std::{
    io::{self, ErrorKind},
    os::fd::AsFd,
    sync::{Arc, Mutex, MutexGuard},
};

use galoo_cluster::machine::ApplyOutcome;
use nix::sys::eventfd::{EfdFlags, EventFd};
use tokio::{net::unix::pipe, task::AbortHandle};

use super::ProposalReply;

/// Outcomes with the reply channels of their proposals.
pub(super) type Outcomes = Vec<(ProposalReply, ApplyOutcome)>;

/// Responds from the calling thread.
pub(super) fn respond(outcomes: Outcomes) {
    for (reply, outcome) in outcomes {
        reply.send(Ok(outcome));
    }
}

struct Shared {
    /// Never read: Tokio's polling is edge-triggered, so each write is an event.
    signal: EventFd,
    /// The outcomes to deliver. `None` once the task has ended.
    queue: Mutex<Option<Outcomes>>,
}

impl Shared {
    fn lock(&self) -> MutexGuard<'_, Option<Outcomes>> {
        self.queue.lock().expect("outcome queue lock poisoned")
    }
}

/// The task's end of the queue. Dropping it, as the shutdown of the runtime does, delivers what is left.
struct Receiver(Arc<Shared>);

impl Drop for Receiver {
    fn drop(&mut self) {
        let left = self.0.lock().take();
        respond(left.unwrap_or_default());
    }
}

/// A task that responds to proposals on behalf of another thread.
pub(super) struct Courier {
    shared: Arc<Shared>,
    task: AbortHandle,
}

impl Courier {
    /// Starts the task on the current runtime.
    pub(super) fn spawn() -> io::Result<Self> {
        let signal = EventFd::from_flags(EfdFlags::EFD_CLOEXEC | EfdFlags::EFD_NONBLOCK)?;
        // Only the readiness of this receiver is used, which is the same for every kind of descriptor.
        let events = pipe::Receiver::from_owned_fd_unchecked(signal.as_fd().try_clone_to_owned()?)?;
        let shared = Arc::new(Shared { signal, queue: Mutex::new(Some(Vec::new())) });
        let receiver = Receiver(shared.clone());
        let task = tokio::spawn(async move {
            let Receiver(shared) = &receiver;
            while events.readable().await.is_ok() {
                // This clears the readiness, so that an outcome that is queued from now on causes another round.
                let _ = events.try_io(|| Err::<(), _>(ErrorKind::WouldBlock.into()));
                let outcomes = shared.lock().replace(Vec::new());
                respond(outcomes.unwrap_or_default());
            }
        });
        Ok(Self { shared, task: task.abort_handle() })
    }

    /// Responds from the task, or from the calling thread if the task has ended.
    pub(super) fn deliver(&self, outcomes: Outcomes) {
        let mut queue = self.shared.lock();
        let Some(queued) = queue.as_mut().filter(|_| !outcomes.is_empty()) else {
            drop(queue);
            return respond(outcomes);
        };
        queued.extend(outcomes);
        drop(queue);
        self.shared.signal.write(1).expect("a write to an eventfd fails only after 2^64 others");
    }
}

impl Drop for Courier {
    fn drop(&mut self) {
        self.task.abort();
    }
}

#[cfg(test)]
mod tests {
    use tokio::runtime::Builder;

    use super::*;

    #[test]
    fn every_outcome_arrives_also_while_the_runtime_stops() {
        let runtime = Builder::new_multi_thread().worker_threads(2).enable_all().build().unwrap();
        let courier = runtime.block_on(async { Courier::spawn() }).unwrap();
        let deliver = || {
            let (reply, response) = ProposalReply::channel();
            courier.deliver(vec![(reply, ApplyOutcome::Shard(Default::default()))]);
            response
        };
        for _ in 0..2_000 {
            let responses = [deliver(), deliver()];
            assert!(responses.into_iter().all(|response| response.blocking_recv().is_ok()));
        }
        let during = deliver();
        drop(runtime);
        assert!(during.blocking_recv().is_ok() && deliver().blocking_recv().is_ok());
    }
}
