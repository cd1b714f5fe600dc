//! Creates the signing secrets of player tokens, and revokes tokens.

use std::time::Duration;

use galoo_auth::generate_signing_secret;
use galoo_proto::{
    GameId, Token,
    access::RevokePlayerTokensRequest,
    admin::ErasedPlace,
    holder::Holder,
    meta::{ChangePlayerTokens, SigningSecret, change_player_tokens::Change, meta_command::Body, meta_outcome},
    validate::{self, Invalid},
};
use tokio::time::timeout;

use crate::{Catalog, NodeError, ObjectKind};

/// How long an erasure waits for each of its two requests to the meta group.
const ERASURE_WAIT_MAX: Duration = Duration::from_secs(2);

/// The current signing secret of a game. The type has no `Debug`, so that it cannot be logged.
pub(crate) struct Signer {
    pub(crate) game: GameId,
    /// Includes every revocation that was acknowledged before the signer was requested.
    pub(crate) generation: u64,
    pub(crate) secret: Vec<u8>,
}

impl Catalog {
    /// Returns the signer of the tokens that are issued at `now_ms`. This writes only once a day, for a new secret.
    pub(crate) async fn token_signer(&self, game: &str, now_ms: u64) -> Result<Signer, NodeError> {
        // A third round needs a concurrent revocation of all tokens.
        loop {
            let (meta, id) = self.read_latest_meta(game).await?;
            if let Some(tokens) = meta.player_tokens(id)
                && let Some(secret) = tokens.signing_secret(now_ms)
            {
                return Ok(Signer { game: id, generation: tokens.generation(), secret: secret.to_vec() });
            }
            let secret = SigningSecret { secret: generate_signing_secret(), created_ms: now_ms };
            self.change_player_tokens(game, id, Change::AddSecret(secret)).await?;
        }
    }

    /// Revokes the tokens that have been issued for one id, or for all players. Later tokens are valid.
    pub async fn revoke_player_tokens(&self, request: RevokePlayerTokensRequest) -> Result<(), NodeError> {
        let RevokePlayerTokensRequest { game, player_id, all } = request;
        validate::game_name(&game)?;
        let change = if !all {
            validate::player_id(&player_id)?;
            Change::RevokePlayer(Token::of(&player_id).0)
        } else if player_id.is_empty() {
            Change::RevokeAll(true)
        } else {
            return Err(Invalid::Together { fields: "player_id and all" }.into());
        };
        let (_, id) = self.read_latest_meta(&game).await?;
        self.revoke_tokens(&game, id, change).await
    }

    /// Revokes the tokens of a player who is being erased, so that a running client does not store new data. Returns
    /// the entry in the receipt, unless the game has no unexpired tokens.
    pub(crate) async fn revoke_for_erasure(&self, game: &str, player: &str) -> Option<ErasedPlace> {
        // The local replica may lack the game's first secret. An erasure must also work without the meta group.
        let _lags = timeout(ERASURE_WAIT_MAX, self.sync_catalog()).await;
        let meta = self.local.meta();
        let id = GameId(meta.game(game)?.id);
        meta.player_tokens(id)?.verifying_secrets(self.clock.cluster_time_ms()).next()?;

        let revoked = self.revoke_tokens(game, id, Change::RevokePlayer(Token::of(player).0));
        let reason = "not confirmed: a game client could store new data; repeat the erasure";
        Some(match timeout(ERASURE_WAIT_MAX, revoked).await {
            Ok(Ok(())) => Holder::PlayerTokens.standard_entry(),
            _ => Holder::PlayerTokens.incomplete_entry("", reason),
        })
    }

    async fn revoke_tokens(&self, game: &str, id: GameId, change: Change) -> Result<(), NodeError> {
        self.change_player_tokens(game, id, change).await?;
        // The change is committed, so a lagging local replica is no reason to report a failure.
        let _lags = self.sync_catalog().await;
        Ok(())
    }

    async fn change_player_tokens(&self, game: &str, id: GameId, change: Change) -> Result<(), NodeError> {
        let command = ChangePlayerTokens { game: id.0, change: Some(change) };
        match self.dispatcher.propose_meta(Body::ChangePlayerTokens(command)).await?.result {
            Some(meta_outcome::Result::Rejected(_)) => Err(NodeError::NotFound(ObjectKind::Game, game.to_owned())),
            _ => Ok(()),
        }
    }
}
