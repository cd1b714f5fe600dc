//! Makes reads and writes wait for the locks of transactions, and resolves abandoned ones.
//! [`galoo_cluster::transaction`] explains the protocol.

use std::{sync::Arc, time::Duration};

use galoo_cluster::transaction::{LockWait, Resolver, Step};
use galoo_proto::{ShardId, Token, command::Lock};
use galoo_storage::view::View;
use tokio::time::Instant;

use crate::{
    NodeError, Reads, blocking,
    cluster::replication::DriverError,
    node::{DEADLINE, RETRY_DELAY},
};

/// Returns the error for a request that had no effect because a player stayed locked until its deadline.
pub(crate) fn still_locked(shard: ShardId) -> NodeError {
    NodeError::Unavailable { shard, reason: DriverError::NotReady("a player is locked by other transactions") }
}

/// Runs a function of some views' locks. It may block on the network if a view is remote.
pub(crate) async fn read_locks<T: Default + Send + 'static>(
    views: &[View],
    read: impl FnOnce(&[View]) -> galoo_storage::Result<T> + Send + 'static,
) -> Result<T, NodeError> {
    if !views.iter().any(View::has_locks) {
        return Ok(T::default());
    }
    if views.iter().all(|view| view.remote_location().is_none()) {
        return Ok(read(views)?);
    }
    let views = views.to_vec();
    Ok(blocking(move || read(&views)).await??)
}

/// Returns all locks in some views.
pub(crate) async fn locks_in(views: &[View]) -> Result<Vec<Lock>, NodeError> {
    read_locks(views, |views| Ok(views.iter().map(View::locks).collect::<Result<Vec<_>, _>>()?.concat())).await
}

/// The state of one request that waits for locks.
pub(crate) struct LockWaiter {
    wait: LockWait,
    deadline: Instant,
}

impl LockWaiter {
    pub(crate) fn until(deadline: Instant) -> Self {
        Self { wait: LockWait::default(), deadline }
    }

    /// Returns when the request should try again. Fails once the deadline has passed.
    pub(crate) async fn wait(&mut self, reads: &Arc<Reads>, game: &str, lock: Lock) -> Result<(), NodeError> {
        if Instant::now() >= self.deadline {
            return Err(still_locked(reads.dispatcher.game(game).await?.shards.find(Token(lock.token)).0));
        }
        metrics::counter!("galoo_lock_waits_total").increment(1);
        let _span = crate::trace::Span::begin(crate::trace::Phase::Locks);
        match self.wait.delay_ms(&lock, reads.clock.monotonic_ms()) {
            Some(delay_ms) => tokio::time::sleep(Duration::from_millis(delay_ms)).await,
            // Boxed, so that this rare path does not enlarge the future of every request.
            None => Box::pin(reads.recover_lock(game, lock, self.deadline)).await?,
        }
        Ok(())
    }
}

impl Reads {
    /// Releases a lock of an abandoned transaction.
    pub(crate) async fn recover_lock(
        self: &Arc<Self>,
        game: &str,
        lock: Lock,
        deadline: Instant,
    ) -> Result<(), NodeError> {
        metrics::counter!("galoo_transaction_recoveries_total").increment(1);
        self.run_resolver(game, Resolver::new(lock), deadline).await
    }

    pub(super) async fn run_resolver(
        self: &Arc<Self>,
        game: &str,
        mut resolver: Resolver,
        deadline: Instant,
    ) -> Result<(), NodeError> {
        let mut responses = Vec::new();
        let mut failure = None;
        let mut shard = ShardId(0);
        loop {
            let routed = self.dispatcher.game(game).await?;
            match resolver.step(&std::mem::take(&mut responses), &routed.shards, Instant::now() >= deadline) {
                Step::Send(requests) => {
                    shard = requests.first().map_or(shard, |request| request.shard);
                    responses = self.dispatcher.send_requests(requests, &mut failure).await;
                }
                Step::Blocked(_) | Step::Backoff => tokio::time::sleep(RETRY_DELAY).await,
                Step::Done(true) => return Ok(()),
                Step::Done(false) => return Err(failure.unwrap_or_else(|| still_locked(shard))),
            }
        }
    }

    /// Returns a linearizable view of the shard that owns `token`, which includes every transaction on that player that
    /// committed before the call.
    pub(super) async fn resolved_view(self: &Arc<Self>, game: &str, token: Token) -> Result<View, NodeError> {
        if let Some(view) = self.try_player_view(&*self.dispatcher.game(game).await?, token) {
            return Ok(view);
        }
        let open = || async { Ok(vec![self.open_token_view(game, token).await?]) };
        Ok(Box::pin(self.after_first_locks(game, Some(&[token]), open)).await?.remove(0))
    }

    /// Like [`Self::resolved_view`] for the shards of several tokens, which may be on other nodes.
    pub(crate) async fn resolved_views(self: &Arc<Self>, game: &str, tokens: &[Token]) -> Result<Vec<View>, NodeError> {
        let open = || async { Ok(self.open_views(game, Some(tokens), &Default::default()).await?.views) };
        self.after_first_locks(game, Some(tokens), open).await
    }

    /// Like [`Self::game_views`], but a read of any one player includes every transaction that committed before the
    /// call.
    pub async fn resolved_game_views(self: &Arc<Self>, game: &str) -> Result<Vec<View>, NodeError> {
        self.after_first_locks(game, None, || self.game_views(game)).await
    }

    /// Calls `open` until the locks in its first views are gone: those on `tokens`, or all.
    ///
    /// A later lock belongs to a transaction that commits after the call began, so a read of one player may precede it.
    pub(super) async fn after_first_locks<F: Future<Output = Result<Vec<View>, NodeError>>>(
        self: &Arc<Self>,
        game: &str,
        tokens: Option<&[Token]>,
        open: impl Fn() -> F,
    ) -> Result<Vec<View>, NodeError> {
        let mut waiter = LockWaiter::until(Instant::now() + DEADLINE);
        let mut first = None;
        loop {
            let views = open().await?;
            let mut locks = locks_in(&views).await?;
            locks.retain(|lock| tokens.is_none_or(|tokens| tokens.contains(&Token(lock.token))));
            let first: &Vec<Lock> = first.get_or_insert_with(|| locks.clone());
            let Some(lock) = locks.into_iter().find(|lock| first.contains(lock)) else { return Ok(views) };
            drop(views);
            waiter.wait(self, game, lock).await?;
        }
    }
}
