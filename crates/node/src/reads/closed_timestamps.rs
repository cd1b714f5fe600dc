//! Closed timestamps, which make reads of the past repeatable.
//!
//! A time is closed on a shard once the shard has applied a command with a later timestamp, because a shard's
//! timestamps only grow, whichever node leads it. A read of a time that is still open closes it with a no-op command.
//! Idle shards therefore do no work until they are read at such a time. A transaction that was prepared before the
//! time can still commit at or below it, so the read also waits for those locks.

use std::{sync::Arc, time::Duration};

use futures::{StreamExt, TryStreamExt, stream};
use galoo_proto::{
    Hlc, ShardId,
    command::{Seal, command::Body},
};
use galoo_storage::view::View;
use tokio::time::Instant;

use super::locks::{LockWaiter, locks_in};
use crate::{NodeError, Reads, cluster::replication::DriverError, node::DEADLINE};

/// Maximum concurrent no-op commands of one read.
const CLOSING_MAX: usize = 256;

/// Returns the last timestamp of a millisecond. `AS OF` times have millisecond precision.
pub fn end_of_millisecond(unix_ms: u64) -> Hlc {
    Hlc(Hlc::from_millis(unix_ms.saturating_add(1)).0 - 1)
}

impl Reads {
    /// Returns views of a game's shards in which `time` is closed. For a future time, returns a current snapshot.
    pub async fn game_views_closed_at(self: &Arc<Self>, game: &str, time: Hlc) -> Result<Vec<View>, NodeError> {
        if self.clock.is_future(time) {
            return self.game_snapshot(game).await;
        }
        self.closed_at(game, time, || self.game_views(game)).await
    }

    /// Calls `open` until `time` is closed in all the views that it returns.
    pub(super) async fn closed_at<F: Future<Output = Result<Vec<View>, NodeError>>>(
        self: &Arc<Self>,
        game: &str,
        time: Hlc,
        open: impl Fn() -> F,
    ) -> Result<Vec<View>, NodeError> {
        let deadline = Instant::now() + DEADLINE;
        let mut delay = Duration::ZERO;
        let mut waiter = LockWaiter::until(deadline);
        loop {
            let views = open().await?;
            let shards: Vec<ShardId> = views.iter().filter(|view| view.hlc() < time).map(View::shard).collect();
            let Some(&shard) = shards.first() else {
                let Some(lock) = locks_in(&views).await?.into_iter().find(|lock| lock.prepared_at < time.0) else {
                    return Ok(views);
                };
                drop(views);
                waiter.wait(self, game, lock).await?;
                continue;
            };
            if Instant::now() >= deadline {
                let reason = DriverError::NotReady("its leader's clock has not reached the requested time");
                return Err(NodeError::Unavailable { shard, reason });
            }
            // Wait for this node's clock to pass the time, and then increasingly long for a leader with a slower clock.
            let ahead =
                Duration::from_millis(time.millis().saturating_add(1).saturating_sub(self.clock.now().millis()));
            tokio::time::sleep(ahead + delay).await;
            delay = (2 * delay).clamp(Duration::from_millis(1), Duration::from_millis(250));
            let closing = stream::iter(shards).map(|shard| self.clone().advance_timestamp(shard));
            closing.buffer_unordered(CLOSING_MAX).try_collect::<()>().await?;
        }
    }

    async fn advance_timestamp(self: Arc<Self>, shard: ShardId) -> Result<(), NodeError> {
        // Chunk ids start at 1, so this seals nothing.
        match self.dispatcher.propose(shard, Body::Seal(Seal { chunk: 0 })).await {
            Ok(_) | Err(NodeError::OutcomeUnknown { .. }) => Ok(()),
            Err(error) => Err(error),
        }
    }

    /// Chooses a time, in Unix milliseconds, at which `AS OF` reads show a consistent snapshot of the game's current
    /// state even if the nodes' clocks differ.
    ///
    /// With all groups held, it picks a time at or above every shard's timestamp. The leaders timestamp later writes
    /// above that time. Returns `None` if a shard's timestamps are in the future, because a clock was once ahead.
    pub async fn snapshot_time_ms(self: &Arc<Self>, game: &str) -> Result<Option<u64>, NodeError> {
        let reads = self.clone();
        let game = game.to_owned();
        self.run_on_request_threads(async move { reads.close_snapshot_time(&game).await }).await
    }

    async fn close_snapshot_time(self: &Arc<Self>, game: &str) -> Result<Option<u64>, NodeError> {
        let newest_ms = |views: &[View]| {
            let newest = views.iter().map(View::hlc).fold(self.clock.now(), Hlc::max);
            (!self.clock.is_future(newest)).then_some(newest.millis())
        };
        let began = Instant::now();
        let deadline = began + DEADLINE;
        let mut floor_ms = 0;
        loop {
            let choose = move |clocks: Hlc| end_of_millisecond(clocks.millis().max(floor_ms));
            let (views, closed) = self.open_marked_and_closed(game, None, began, Some(&choose)).await?;
            if views.iter().all(|view| view.hlc() <= closed) {
                return Ok(Some(closed.millis()));
            }
            // A shard's timestamps can be ahead of its leader's clock, for example after a change of leader.
            let Some(time_ms) = newest_ms(&views).filter(|_| Instant::now() < deadline) else { return Ok(None) };
            floor_ms = time_ms;
        }
    }
}
