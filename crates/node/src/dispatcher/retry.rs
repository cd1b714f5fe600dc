//! The retry policy of the idempotent steps that make up a long operation, such as a job or the load of a table.

use std::{sync::Arc, time::Duration};

use galoo_cluster::router::Game;
use galoo_proto::{
    GameId, ShardId, Token, TokenRange,
    command::{Outcome, command::Body},
};
use tokio::time::{Instant, sleep};

use crate::{
    Dispatcher, NodeError, ObjectKind,
    cluster::replication::DriverError,
    writes::reroute::{is_out_of_order, is_rerouted},
};

/// How long one step is retried. It covers several elections.
const RETRY_TIME_MAX: Duration = Duration::from_secs(30);
const RETRY_DELAY: Duration = Duration::from_millis(50);

/// The deadline of one step.
pub(crate) struct Retry(Instant);

impl Retry {
    pub(crate) fn start() -> Self {
        Self(Instant::now() + RETRY_TIME_MAX)
    }

    /// Waits before the next attempt, or returns the error if there should be none.
    pub(crate) async fn pause_after(&self, error: NodeError) -> Result<(), NodeError> {
        if !error.is_retryable() || Instant::now() >= self.0 {
            return Err(error);
        }
        sleep(RETRY_DELAY).await;
        Ok(())
    }
}

/// Returns the error for a command that its shard has rejected because of its range.
pub(crate) fn resharding(shard: ShardId) -> NodeError {
    NodeError::Unavailable { shard, reason: DriverError::NotReady("it is being split or merged") }
}

impl Dispatcher {
    /// Like [`Self::game`], but fails if the game has been dropped and another one has taken its name.
    pub(crate) async fn same_game(&self, name: &str, id: GameId) -> Result<Arc<Game>, NodeError> {
        let game = self.game(name).await?;
        if game.record.id == id.0 { Ok(game) } else { Err(NodeError::NotFound(ObjectKind::Game, name.to_owned())) }
    }

    /// Applies an idempotent command in the shard that owns `token`, across splits, merges and unknown outcomes.
    ///
    /// `command` builds the command for the shard's range, which can change between attempts, or returns `None` if that
    /// range needs none. Returns the shard, its range and the outcome.
    pub(crate) async fn propose_to_range(
        self: &Arc<Self>,
        (game, id): (&str, GameId),
        token: Token,
        command: &(dyn Fn(TokenRange) -> Option<Body> + Sync),
    ) -> Result<(ShardId, TokenRange, Option<Outcome>), NodeError> {
        let retry = Retry::start();
        loop {
            let (shard, range) = self.same_game(game, id).await?.shards.find(token);
            let Some(body) = command(range) else { return Ok((shard, range, None)) };
            let error = match self.propose(shard, body).await {
                Ok(outcome) if is_rerouted(&outcome) => resharding(shard),
                Ok(outcome) if is_out_of_order(&outcome) => {
                    NodeError::Unavailable { shard, reason: DriverError::NotReady("its clock is behind") }
                }
                Ok(outcome) => return Ok((shard, range, Some(outcome))),
                Err(error) => error,
            };
            retry.pause_after(error).await?;
        }
    }
}
