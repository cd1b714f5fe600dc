//! Commits mutations at most once, and finds out whether they were committed.
//!
//! A write to one row is deduplicated by a producer from a pool, and any other by an idempotency key from a pool
//! and a sequence number. Both make the shard return the first outcome to a retry, so a rejection proves that no attempt
//! was applied. Neither stores a row per write.

use std::{
    sync::{Arc, Mutex, PoisonError},
    time::Duration,
};

use galoo_node::{ErrorKind, Node, NodeError, ObjectKind};
use galoo_proto::{
    command::{BatchId, Rejection, rejection::Reason},
    data::{MutateRequest, TransactRequest},
    value::PlayerWrite,
};
use tokio::{sync::Semaphore, time::Instant};

/// Maximum number of concurrent commits of a node, and so of its producers.
const COMMITS_MAX: usize = 256;
const RETRY_DELAY: Duration = Duration::from_millis(50);

/// The reason that a commit did not succeed.
pub(crate) enum CommitError {
    /// The shard rejected the writes. Nothing changed.
    Rejected(Box<Rejection>),
    /// Nothing changed.
    Failed(NodeError),
    /// The writes may have been committed, or may still be.
    Unknown,
}

/// Writes to one game.
pub(crate) struct Committer {
    node: Arc<Node>,
    game: String,
    permits: Semaphore,
    /// The next batch of each producer that has none in flight.
    idle_producers: Mutex<Vec<BatchId>>,
    /// Each idempotency key that has no request in flight, and its last sequence number.
    idle_keys: Mutex<Vec<(String, u64)>>,
}

impl Committer {
    pub fn new(node: Arc<Node>, game: String) -> Self {
        Self {
            node,
            game,
            permits: Semaphore::new(COMMITS_MAX),
            idle_producers: Mutex::default(),
            idle_keys: Mutex::default(),
        }
    }

    /// Commits all writes or none. Retries until `deadline` while the outcome is unknown.
    pub async fn commit(&self, writes: Vec<PlayerWrite>, deadline: Instant) -> Result<(), CommitError> {
        let writes = match <[PlayerWrite; 1]>::try_from(writes) {
            // Only a transaction in sequence may change an overflow family.
            Ok([write]) if write.mutations.iter().any(|change| galoo_proto::overflow::is_family(&change.family)) => {
                vec![write]
            }
            Ok([write]) => return self.mutate(write, deadline).await,
            Err(writes) => writes,
        };
        let _permit = self.permits.acquire().await;
        let idle = self.idle_keys.lock().unwrap_or_else(PoisonError::into_inner).pop();
        let (key, last) = idle.unwrap_or_else(|| (unique_id(), 0));
        let game = self.game.clone();
        let request = TransactRequest { game, writes, idempotency_key: key.clone(), ..Default::default() };
        let result = until_known(deadline, || self.node.writes().transact_in_sequence(request.clone(), last + 1)).await;
        self.idle_keys.lock().unwrap_or_else(PoisonError::into_inner).push((key, last + 1));
        result
    }

    /// Like [`Self::commit`], for one write.
    pub async fn mutate(&self, write: PlayerWrite, deadline: Instant) -> Result<(), CommitError> {
        let _permit = self.permits.acquire().await;
        let idle = self.idle_producers.lock().unwrap_or_else(PoisonError::into_inner).pop();
        let batch = match idle {
            Some(batch) => batch,
            None => Box::pin(self.register()).await.map_err(CommitError::Failed)?,
        };
        let next = BatchId { number: batch.number + 1, acked_below: batch.number + 1, ..batch.clone() };
        let PlayerWrite { player_id, preconditions, mutations, events } = write;
        let request = MutateRequest {
            game: self.game.clone(),
            producer: Some(batch),
            player_id,
            preconditions,
            mutations,
            events,
            ..Default::default()
        };
        let result = until_known(deadline, || self.node.writes().mutate(request.clone())).await;
        if !matches!(&result, Err(CommitError::Rejected(rejection)) if rejection.reason() == Reason::ProducerExpired) {
            self.idle_producers.lock().unwrap_or_else(PoisonError::into_inner).push(next);
        }
        result
    }

    async fn register(&self) -> Result<BatchId, NodeError> {
        let producer_id = unique_id();
        let registered_at = self.node.writes().register_producer(&self.game, &producer_id).await?.0;
        Ok(BatchId { producer_id, registered_at, ..BatchId::default() })
    }
}

fn unique_id() -> String {
    format!("redis:{:032x}", rand::random::<u128>())
}

/// Repeats an idempotent request until its outcome is known.
async fn until_known<T, F>(deadline: Instant, send: impl Fn() -> F) -> Result<(), CommitError>
where
    F: Future<Output = Result<Result<T, Rejection>, NodeError>>,
{
    let mut is_unknown = false;
    loop {
        match send().await {
            Ok(Ok(_)) => return Ok(()),
            // The shard has forgotten the producer, and with it the outcome of the earlier attempt.
            Ok(Err(rejection)) if is_unknown && rejection.reason() == Reason::ProducerExpired => {
                return Err(CommitError::Unknown);
            }
            Ok(Err(rejection)) => return Err(CommitError::Rejected(Box::new(rejection))),
            Err(NodeError::Stopping | NodeError::NotFound(ObjectKind::Game, _)) if is_unknown => {
                return Err(CommitError::Unknown);
            }
            Err(error) if is_unknown || error.kind() == ErrorKind::OutcomeUnknown => is_unknown = true,
            Err(error) => return Err(CommitError::Failed(error)),
        }
        if Instant::now() >= deadline {
            return Err(CommitError::Unknown);
        }
        tokio::time::sleep(RETRY_DELAY).await;
    }
}

#[cfg(test)]
mod tests {
    use std::cell::RefCell;

    use galoo_proto::ShardId;

    use super::*;

    #[tokio::test]
    async fn a_failure_after_an_unknown_outcome_proves_nothing() {
        let unknown = || Err(NodeError::OutcomeUnknown { shard: ShardId(1) });
        let busy = || Err(NodeError::Busy { retry_after: Duration::ZERO });
        let rejected = |reason: Reason| Ok(Err(Rejection { reason: reason.into(), ..Rejection::default() }));
        let run = async |responses: Vec<Result<Result<(), Rejection>, NodeError>>| {
            let responses = RefCell::new(responses.into_iter());
            let send = || std::future::ready(responses.borrow_mut().next().unwrap());
            until_known(Instant::now() + Duration::from_secs(600), send).await
        };
        assert!(matches!(run(vec![busy()]).await, Err(CommitError::Failed(_))));
        assert!(run(vec![unknown(), busy(), Ok(Ok(()))]).await.is_ok());
        assert!(matches!(
            run(vec![unknown(), rejected(Reason::PreconditionFailed)]).await,
            Err(CommitError::Rejected(_))
        ));
        assert!(matches!(run(vec![unknown(), rejected(Reason::ProducerExpired)]).await, Err(CommitError::Unknown)));
    }
}
