//! Removes a player, such as a cheater, from a leaderboard.

use std::sync::Arc;

use galoo_proto::{
    Token,
    admin::RemoveLeaderboardEntriesRequest,
    command::{RemoveLeaderboardEntries, command::Body, outcome, rejection::Reason},
    leaderboard,
};

use crate::{NodeError, Writes, cluster::replication::DriverError, error::unexpected};

impl Writes {
    /// Removes a player's entries from the selected periods and partitions, and returns their number.
    pub async fn remove_leaderboard_entries(
        self: &Arc<Self>,
        request: RemoveLeaderboardEntriesRequest,
    ) -> Result<u64, NodeError> {
        leaderboard::check_name(&request.leaderboard)?;
        let definition = self.catalog.leaderboard(&request.game, &request.leaderboard).await?;
        leaderboard::check_removal(&definition, &request)?;

        let RemoveLeaderboardEntriesRequest { game, player_id, at_ms, all_periods, partition, .. } = request;
        let at_ms = at_ms.unwrap_or_else(|| self.clock.now().millis().cast_signed());
        let period = match definition.period_at(at_ms) {
            _ if all_periods => None,
            // No entry precedes the first season.
            None => return Ok(0),
            period => period,
        };

        let token = Token::of(&player_id);
        let remove = RemoveLeaderboardEntries { id: definition.id, player_id, period, partition };
        let (shard, outcome) = self.propose_for(&game, token, Body::RemoveLeaderboardEntries(remove)).await?;
        match &outcome.result {
            Some(outcome::Result::LeaderboardEntriesRemoved(removed)) => Ok(*removed),
            Some(outcome::Result::Rejected(rejection)) if rejection.reason() == Reason::PreconditionFailed => {
                Err(NodeError::Unavailable {
                    shard,
                    reason: DriverError::NotReady("the leaderboard is still being built"),
                })
            }
            _ => Err(unexpected(shard, &outcome)),
        }
    }
}
