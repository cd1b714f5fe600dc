//! Creates, lists and drops leaderboards.

use std::time::Duration;

use galoo_proto::{admin, value::Leaderboard};

use crate::{Client, Error, Result};

/// Interval between checks of a long backfill.
const READY_POLL: Duration = Duration::from_millis(500);

impl Client {
    /// Creates a leaderboard, and waits until it includes the existing values of its cell. That takes time in
    /// proportion to the game's state, and continues in the cluster if the call is cancelled.
    pub async fn create_leaderboard(&self, game: &str, leaderboard: Leaderboard) -> Result<Leaderboard> {
        let request = admin::CreateLeaderboardRequest { game: game.to_owned(), leaderboard: Some(leaderboard) };
        let response =
            self.admin(&request, |mut admin, request| async move { admin.create_leaderboard(request).await }).await?;
        let admin::LeaderboardStatus { leaderboard, mut ready } = response.status.unwrap_or_default();
        let created = leaderboard.ok_or(Error::Malformed("CreateLeaderboard returned no leaderboard"))?;
        while !ready {
            tokio::time::sleep(READY_POLL).await;
            // The wait also ends if another client drops the leaderboard.
            let all = self.list_leaderboards(game).await?;
            ready = all.iter().all(|status| status.ready || status.leaderboard.as_ref() != Some(&created));
        }
        Ok(created)
    }

    /// Lists a game's leaderboards, sorted by name.
    pub async fn list_leaderboards(&self, game: &str) -> Result<Vec<admin::LeaderboardStatus>> {
        let request = admin::ListLeaderboardsRequest { game: game.to_owned() };
        let response =
            self.admin(&request, |mut admin, request| async move { admin.list_leaderboards(request).await }).await?;
        Ok(response.leaderboards)
    }

    /// Drops a leaderboard with all its periods. Its cells remain.
    pub async fn drop_leaderboard(&self, game: &str, name: &str) -> Result<()> {
        let request = admin::DropLeaderboardRequest { game: game.to_owned(), name: name.to_owned() };
        self.admin(&request, |mut admin, request| async move { admin.drop_leaderboard(request).await }).await.map(drop)
    }
}
