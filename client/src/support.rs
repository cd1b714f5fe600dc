//! The calls for invariants, history retention, player history, rollback and undoing imports.

use galoo_proto::{admin, value::Invariant};

use crate::{Client, Error, Repeat, Result, To};

impl Client {
    /// Declares an invariant, or replaces the one with its name. Returns once every shard of the game enforces it.
    /// Stored values are not checked.
    pub async fn set_invariant(&self, game: &str, invariant: Invariant) -> Result<()> {
        let request = admin::SetInvariantRequest { game: game.to_owned(), invariant: Some(invariant) };
        self.admin(&request, |mut admin, request| async move { admin.set_invariant(request).await }).await.map(|_| ())
    }

    /// Lists a game's invariants, sorted by name.
    pub async fn list_invariants(&self, game: &str) -> Result<Vec<Invariant>> {
        let request = admin::ListInvariantsRequest { game: game.to_owned() };
        let listed = self.admin(&request, |mut admin, request| async move { admin.list_invariants(request).await });
        Ok(listed.await?.invariants)
    }

    /// Drops an invariant.
    pub async fn drop_invariant(&self, game: &str, name: &str) -> Result<()> {
        let request = admin::DropInvariantRequest { game: game.to_owned(), name: name.to_owned() };
        self.admin(&request, |mut admin, request| async move { admin.drop_invariant(request).await }).await.map(|_| ())
    }

    /// Changes a game's number of replicas to 1, 3 or 5. The shards follow in the background.
    pub async fn set_game_replicas(&self, game: &str, replicas: u32) -> Result<admin::SetGameReplicasResponse> {
        let request = admin::SetGameReplicasRequest { game: game.to_owned(), replicas };
        self.admin(&request, |mut admin, request| async move { admin.set_game_replicas(request).await }).await
    }

    /// Protects a game, names the zone of its leaders, or sets a retention that starts a day later.
    pub async fn configure_game(&self, request: admin::ConfigureGameRequest) -> Result<admin::Game> {
        let set = self.admin(&request, |mut admin, request| async move { admin.configure_game(request).await });
        set.await?.game.ok_or(Error::Malformed("ConfigureGame returned no game"))
    }

    /// Sets how long a game's past player state stays readable, in milliseconds. 0 selects the nodes' setting.
    pub async fn set_history_retention(&self, game: &str, history_retention_ms: u64) -> Result<admin::Game> {
        let request = admin::SetHistoryRetentionRequest { game: game.to_owned(), history_retention_ms };
        let set = self.admin(&request, |mut admin, request| async move { admin.set_history_retention(request).await });
        set.await?.game.ok_or(Error::Malformed("SetHistoryRetention returned no game"))
    }

    /// Reads a page of the changes of a player's cells, oldest first. Pass the response's `next` as the `cursor` of the
    /// next request, until it is `None`.
    pub async fn player_history(&self, request: admin::PlayerHistoryRequest) -> Result<admin::PlayerHistoryResponse> {
        let to = To::LeaderOf { game: &request.game, player: &request.player_id };
        let request = &request;
        let once = |addr: String| async move {
            let mut admin = self.nodes.admin(&addr)?;
            crate::call(admin.player_history(request.clone())).await
        };
        self.at(to, Repeat::Always, once).await
    }

    /// Restores a player's cells to a past time with a compensating change.
    ///
    /// A request without an idempotency key gets a random one, so that its retries take effect once.
    pub async fn rollback_player(
        &self,
        mut request: admin::RollbackPlayerRequest,
    ) -> Result<admin::RollbackPlayerResponse> {
        if request.idempotency_key.is_empty() && !request.dry_run {
            request.idempotency_key = format!("{:032x}", rand::random::<u128>());
        }
        let to = To::LeaderOf { game: &request.game, player: &request.player_id };
        let request = &request;
        let once = |addr: String| async move {
            let mut admin = self.nodes.admin(&addr)?;
            crate::call(admin.rollback_player(request.clone())).await
        };
        self.write(to, Repeat::Always, once).await
    }

    /// Deletes the events that an import stored. The call is idempotent, and has no timeout because its duration grows
    /// with the import.
    pub async fn undo_import(&self, request: admin::UndoImportRequest) -> Result<admin::UndoImportResponse> {
        let request = &request;
        let once = |addr: String| async move {
            let mut admin = self.nodes.admin(&addr)?;
            Ok::<_, Error>(admin.undo_import(request.clone()).await?.into_inner())
        };
        self.write(To::Anyone, Repeat::Always, once).await
    }
}
