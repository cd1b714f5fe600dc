//! The tasks of the groups that a node serves, and the limits that they share.

use std::{
    collections::HashMap,
    mem,
    sync::{
        Arc, Mutex, MutexGuard, PoisonError,
        atomic::{AtomicUsize, Ordering::Relaxed},
    },
};

use galoo_node::access::Principal;
use kafka_protocol::ResponseError;
use tokio::{
    sync::{
        OwnedSemaphorePermit, Semaphore,
        mpsc::{self, UnboundedReceiver, UnboundedSender},
    },
    task::JoinSet,
};

use super::{
    coordinator::Request,
    limits::{GROUPS_MAX, LOADED_GROUPS_MAX, MEMORY_BYTES_MAX, QUEUED_BYTES_MAX},
};

/// A request in a group's queue. The permits bound all queues of the node together.
pub(super) struct Queued {
    pub(super) principal: Principal,
    pub(super) request: Request,
    _permit: OwnedSemaphorePermit,
}

impl Queued {
    /// Answers a commit with an error that makes the client retry, and returns any other request.
    pub(super) fn unless_commit(self) -> Option<Self> {
        let Request::Commit(_, _, reply) = self.request else { return Some(self) };
        let _ = reply.send(Err(ResponseError::CoordinatorLoadInProgress));
        None
    }
}

#[derive(Default)]
struct Tasks {
    queues: HashMap<String, UnboundedSender<Queued>>,
    running: JoinSet<()>,
    is_stopped: bool,
}

pub(super) struct Registry {
    tasks: Mutex<Tasks>,
    queued_bytes: Arc<Semaphore>,
    memory_bytes: Arc<AtomicUsize>,
    /// The cluster's groups at the last sweep, plus those that this node has created since.
    stored_groups: AtomicUsize,
}

/// Counts a refusal at a limit, and returns an error that makes the client retry after a delay.
fn refuse(limit: &'static str) -> ResponseError {
    metrics::counter!("galoo_kafka_group_refusals_total", "limit" => limit).increment(1);
    ResponseError::CoordinatorNotAvailable
}

impl Registry {
    pub(super) fn new() -> Self {
        Self {
            tasks: Mutex::default(),
            queued_bytes: Arc::new(Semaphore::new(QUEUED_BYTES_MAX)),
            memory_bytes: Arc::default(),
            stored_groups: AtomicUsize::new(0),
        }
    }

    fn tasks(&self) -> MutexGuard<'_, Tasks> {
        self.tasks.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Queues a request for a group's task. If there is none, `serve` creates it, and it must hold a [`Registration`].
    pub(super) fn send<F: Future<Output = ()> + Send + 'static>(
        &self,
        group: &str,
        principal: Principal,
        request: Request,
        serve: impl FnOnce(UnboundedReceiver<Queued>) -> F,
    ) -> Result<(), ResponseError> {
        let bytes = u32::try_from(request.bytes()).unwrap_or(u32::MAX);
        let permit = Arc::clone(&self.queued_bytes).try_acquire_many_owned(bytes).map_err(|_| refuse("queue"))?;
        let mut tasks = self.tasks();
        if tasks.is_stopped {
            return Err(ResponseError::NotCoordinator);
        }
        if !tasks.queues.contains_key(group) {
            if tasks.queues.len() >= LOADED_GROUPS_MAX {
                return Err(refuse("loaded_groups"));
            }
            while tasks.running.try_join_next().is_some() {}
            let (sender, receiver) = mpsc::unbounded_channel();
            tasks.queues.insert(group.to_owned(), sender);
            tasks.running.spawn(serve(receiver));
            metrics::gauge!("galoo_kafka_groups_loaded").increment(1);
        }
        let sent =
            tasks.queues.get(group).and_then(|queue| queue.send(Queued { principal, request, _permit: permit }).ok());
        sent.ok_or(ResponseError::NotCoordinator)
    }

    pub(super) fn is_loaded(&self, group: &str) -> bool {
        self.tasks().queues.contains_key(group)
    }

    /// Returns whether no group is loaded.
    pub(super) fn is_empty(&self) -> bool {
        self.tasks().queues.is_empty()
    }

    /// Refuses further requests, cancels all tasks and waits until they have ended.
    pub(super) async fn stop(&self) {
        let mut running = {
            let mut tasks = self.tasks();
            tasks.is_stopped = true;
            mem::take(&mut tasks.running)
        };
        running.shutdown().await;
    }

    /// Opens an account for one group's memory.
    pub(super) fn memory(&self) -> Memory {
        Memory { total: Arc::clone(&self.memory_bytes), own: 0 }
    }

    /// Checks that the cluster may store another group.
    pub(super) fn check_group_limit(&self) -> Result<(), ResponseError> {
        if self.stored_groups.load(Relaxed) < GROUPS_MAX { Ok(()) } else { Err(refuse("groups")) }
    }

    pub(super) fn count_created(&self) {
        self.stored_groups.fetch_add(1, Relaxed);
    }

    pub(super) fn set_stored_groups(&self, count: usize) {
        self.stored_groups.store(count, Relaxed);
    }
}

/// A task's entry in the registry. Dropping it lets the group's next request start a new task.
pub(super) struct Registration<'a> {
    registry: &'a Registry,
    group: Option<&'a str>,
}

impl<'a> Registration<'a> {
    pub(super) fn new(registry: &'a Registry, group: &'a str) -> Self {
        Self { registry, group: Some(group) }
    }

    /// Removes the entry if the condition holds, and returns whether it did. No request is queued in between.
    pub(super) fn end_if(&mut self, condition: impl FnOnce() -> bool) -> bool {
        let mut tasks = self.registry.tasks();
        let Some(group) = self.group.take_if(|_| condition()) else { return false };
        tasks.queues.remove(group);
        metrics::gauge!("galoo_kafka_groups_loaded").decrement(1);
        true
    }
}

impl Drop for Registration<'_> {
    fn drop(&mut self) {
        self.end_if(|| true);
    }
}

/// One group's share of the node's memory for groups, which is released on drop.
pub(super) struct Memory {
    total: Arc<AtomicUsize>,
    own: usize,
}

impl Memory {
    /// Returns by how many bytes the groups of the node may still grow.
    pub(super) fn spare(&self) -> usize {
        MEMORY_BYTES_MAX.saturating_sub(self.total.load(Relaxed))
    }

    pub(super) fn set(&mut self, bytes: usize) {
        let before = mem::replace(&mut self.own, bytes);
        if bytes != before {
            // The addition wraps, so it also subtracts.
            self.total.fetch_add(bytes.wrapping_sub(before), Relaxed);
            metrics::gauge!("galoo_kafka_group_memory_bytes").increment(bytes as f64 - before as f64);
        }
    }
}

impl Drop for Memory {
    fn drop(&mut self) {
        self.set(0);
    }
}

#[cfg(test)]
mod tests {
    use tokio::sync::oneshot;

    use super::{super::membership::Identity, *};

    fn heartbeat(bytes: usize) -> Request {
        Request::Heartbeat(Identity { member: "m".repeat(bytes), ..Identity::default() }, oneshot::channel().0)
    }

    async fn stalled(_queue: UnboundedReceiver<Queued>) {
        std::future::pending().await
    }

    #[tokio::test]
    async fn queues_and_tasks_are_bounded() {
        let (registry, refused) = (Registry::new(), Err(ResponseError::CoordinatorNotAvailable));
        assert_eq!(registry.send("0", Principal::Trusted, heartbeat(QUEUED_BYTES_MAX / 2), stalled), Ok(()));
        assert_eq!(registry.send("1", Principal::Trusted, heartbeat(QUEUED_BYTES_MAX / 2), stalled), refused);
        for group in 0..LOADED_GROUPS_MAX {
            assert_eq!(registry.send(&group.to_string(), Principal::Trusted, heartbeat(0), stalled), Ok(()));
        }
        assert_eq!(registry.send("more", Principal::Trusted, heartbeat(0), stalled), refused);
        drop(Registration::new(&registry, "7"));
        assert_eq!(registry.send("more", Principal::Trusted, heartbeat(0), stalled), Ok(()));

        registry.stop().await;
        assert_eq!(registry.queued_bytes.available_permits(), QUEUED_BYTES_MAX);
        assert_eq!(registry.send("0", Principal::Trusted, heartbeat(0), stalled), Err(ResponseError::NotCoordinator));
    }

    #[test]
    fn groups_share_their_memory_and_their_count() {
        let registry = Registry::new();
        let (mut first, second) = (registry.memory(), registry.memory());
        first.set(100);
        first.set(40);
        assert_eq!(second.spare(), MEMORY_BYTES_MAX - 40);
        drop(first);
        assert_eq!(second.spare(), MEMORY_BYTES_MAX);

        registry.set_stored_groups(GROUPS_MAX - 1);
        assert_eq!(registry.check_group_limit(), Ok(()));
        registry.count_created();
        assert_eq!(registry.check_group_limit(), Err(ResponseError::CoordinatorNotAvailable));
    }
}
