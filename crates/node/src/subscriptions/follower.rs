//! Follows one shard for one subscription: waits for its items, and finds the shard again after a split or a move.

use std::{sync::Arc, time::Duration};

use galoo_proto::{ShardId, Token, TokenRange};
use galoo_storage::view::View;
use tokio::time::{Instant, sleep, timeout};

use super::fanout::{Interest, ShardLog};
use crate::{
    NodeError, Reads,
    cluster::replication::DriverError,
    node::{DEADLINE, RETRY_DELAY},
};

/// The interval at which an idle subscriber's position passes the items of others, so that it stays within retention.
pub(crate) const HEARTBEAT_INTERVAL: Duration = Duration::from_secs(10);

/// Returns whether a subscription to `players` needs the shard with `range`. No players stand for all.
pub(crate) fn needs_shard(players: &[String], range: TokenRange) -> bool {
    players.is_empty() || players.iter().any(|player| range.contains(Token::of(player)))
}

/// Returns those of `players` that belong to `range`.
pub(crate) fn players_in(players: &[String], range: TokenRange) -> Vec<String> {
    players.iter().filter(|player| range.contains(Token::of(player))).cloned().collect()
}

/// Where a subscription continues.
pub(crate) enum Location {
    /// In this view.
    Local(Box<View>),
    /// In these shards, each at the same sequence number. They are the needed parts of the former range.
    Split(Vec<(ShardId, TokenRange)>),
    /// On another node.
    Remote,
}

/// One subscription's state in one shard.
pub(crate) struct Follower {
    reads: Arc<Reads>,
    log: ShardLog,
    shard: ShardId,
    range: TokenRange,
    /// The subscription's players in the range, or none if it selects all.
    players: Vec<String>,
    interest: Option<Interest>,
}

impl Follower {
    /// Follows `players`, of which the shard must own at least one, or all players if there are none.
    pub(crate) fn new(
        reads: &Arc<Reads>,
        log: ShardLog,
        shard: ShardId,
        range: TokenRange,
        players: &[String],
    ) -> Self {
        Self { reads: reads.clone(), log, shard, range, players: players_in(players, range), interest: None }
    }

    /// Returns the subscription's players in this shard.
    pub(crate) fn players(&self) -> &[String] {
        &self.players
    }

    /// Returns where the items after `after` are, and advances `after` over those of other players.
    pub(crate) async fn locate(&mut self, game: &str, after: &mut u64) -> Result<Location, NodeError> {
        let deadline = Instant::now() + DEADLINE;
        while self.reads.local.has_local_replica(self.shard) {
            let has_closed = self.interest.take_if(|interest| interest.is_closed()).is_some();
            if let Some(interest) = &mut self.interest {
                interest.skip_others(after);
            }

            match self.reads.stale_view(self.shard) {
                Ok(view) if view.range() == self.range => {
                    if self.interest.is_some() {
                        return Ok(Location::Local(Box::new(view)));
                    }
                    // The view is opened again, because no wake-up covers the writes before the registration.
                    let tokens: Vec<_> = self.players.iter().map(|player| Token::of(player)).collect();
                    self.interest = Some(self.reads.register_interest(&view, self.log, &tokens));
                    if !has_closed {
                        continue;
                    }
                }
                Ok(view) if self.range.holds_end_of(&view.range()) => {
                    let remaining = view.range();
                    drop(view);
                    let departed = TokenRange { start: remaining.end, end: self.range.end };
                    let mut parts = self.reads.shards_in(game, departed).await?;
                    parts.push((self.shard, remaining));
                    parts.retain(|(_, range)| needs_shard(&self.players, *range));
                    return Ok(Location::Split(parts));
                }
                // The replica has not applied a split yet, or is being opened or replaced.
                Ok(_) | Err(NodeError::NotLocal { .. } | NodeError::Unavailable { .. }) => {}
                Err(failure) => return Err(failure),
            }

            if Instant::now() >= deadline {
                let reason = DriverError::NotReady("its replica on this node is far behind");
                return Err(NodeError::Unavailable { shard: self.shard, reason });
            }
            sleep(RETRY_DELAY).await;
        }
        self.interest = None;
        Ok(Location::Remote)
    }

    /// After the subscriber has read its last view to the end, waits until [`Self::locate`] may find more.
    ///
    /// Returns false if only `after` may have advanced within [`HEARTBEAT_INTERVAL`].
    pub(crate) async fn wait(&mut self, after: &mut u64) -> bool {
        let Some(interest) = &mut self.interest else { return true };
        timeout(HEARTBEAT_INTERVAL, interest.woken()).await.is_ok()
            || interest.skip_others(after)
            || interest.is_closed()
            || !self.reads.local.has_local_replica(self.shard)
    }
}
