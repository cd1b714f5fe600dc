//! Creates, declares, lists and drops leaderboards, and removes players from them.

use std::time::Duration;

use galoo_proto::{admin, value::Leaderboard};

use crate::{Client, Error, Result};

/// Interval between checks of a long backfill.
const READY_POLL: Duration = Duration::from_millis(500);

impl Client {
    /// Creates a leaderboard, and waits until it includes the existing values of its cell. That takes time in
    /// proportion to the game's state, and continues in the cluster if the call is cancelled.
    pub async fn create_leaderboard(&self, game: &str, leaderboard: Leaderboard) -> Result<Leaderboard> {
        Ok(self.send_declaration(game, leaderboard, true).await?.0)
    }

    /// Like [`Self::create_leaderboard`], but also succeeds if the leaderboard exists with an equal definition. Returns
    /// the definition, and whether this call created it.
    pub async fn declare_leaderboard(&self, game: &str, leaderboard: Leaderboard) -> Result<(Leaderboard, bool)> {
        self.send_declaration(game, leaderboard, false).await
    }

    async fn send_declaration(
        &self,
        game: &str,
        leaderboard: Leaderboard,
        must_be_new: bool,
    ) -> Result<(Leaderboard, bool)> {
        let request =
            admin::DeclareLeaderboardRequest { game: game.to_owned(), leaderboard: Some(leaderboard), must_be_new };
        let response =
            self.admin(&request, |mut admin, request| async move { admin.declare_leaderboard(request).await }).await?;
        Ok((self.wait_for_backfill(game, response.status).await?, response.created))
    }

    async fn wait_for_backfill(&self, game: &str, status: Option<admin::LeaderboardStatus>) -> Result<Leaderboard> {
        let admin::LeaderboardStatus { leaderboard, mut ready } = status.unwrap_or_default();
        let created = leaderboard.ok_or(Error::Malformed("the response has no leaderboard"))?;
        while !ready {
            tokio::time::sleep(READY_POLL).await;
            // The wait also ends if another client drops the leaderboard.
            let all = self.list_leaderboards(game).await?;
            ready = all.iter().all(|status| status.ready || status.leaderboard.as_ref() != Some(&created));
        }
        Ok(created)
    }

    /// Removes a player from one or all periods of a leaderboard, and returns the number of removed entries. The
    /// player's cells remain, and a later write of the score starts a new entry in the current period.
    pub async fn remove_leaderboard_entries(&self, request: admin::RemoveLeaderboardEntriesRequest) -> Result<u64> {
        let response = self
            .admin(&request, |mut admin, request| async move { admin.remove_leaderboard_entries(request).await })
            .await?;
        Ok(response.removed)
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
