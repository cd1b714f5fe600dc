//! Player tokens: short-lived credentials with which a game client reaches its own events and row.
//!
//! A token is a set of [claims](PlayerToken), signed with a secret of its game that the meta group stores. Any node
//! verifies it without a write.
//!
//! Tokens are denied by default, at two levels:
//!
//! 1. [`Access::authenticate`] refuses them. Only an operation that calls [`Access::authenticate_player`] gets a
//!    [`Principal::Player`].
//! 2. That principal has no permission except [`Permission::Login`]. The operation must check its whole request with
//!    [`Access::check_token_request`] instead.

mod claims;
mod limits;
mod scope;

use std::sync::Arc;

use galoo_cluster::meta::{MetaState, PlayerTokens};
use galoo_proto::{
    GameId,
    access::{IssuePlayerTokenRequest, IssuePlayerTokenResponse},
};

pub(super) use self::limits::TokenUsage;
pub use self::{claims::PlayerToken, limits::WatchPermit, scope::DataRequest};
use super::{Action, AuditEntry, Client, Origin, Permission, Principal, decide_for_key};
use crate::{Access, NodeError};

/// The reason that a token is not valid. In each case, the client needs a new one.
#[derive(Clone, Copy, PartialEq, Eq)]
enum TokenFailure {
    Unverified,
    Expired,
    Revoked,
    KeyRevoked,
    Insecure,
}

impl From<TokenFailure> for NodeError {
    fn from(failure: TokenFailure) -> Self {
        Self::Unauthenticated(match failure {
            TokenFailure::Unverified => "the player token is malformed, revoked or from another cluster",
            TokenFailure::Expired => "the player token has expired",
            TokenFailure::Revoked => "the player token has been revoked",
            TokenFailure::KeyRevoked => "the API key of the player token is revoked, disabled or no longer a backend",
            TokenFailure::Insecure => "the player token was issued without an API key, outside secure mode",
        })
    }
}

/// Returns the error of an operation that accepts no player token.
pub(super) fn refusal() -> NodeError {
    NodeError::PermissionDenied("a player token cannot be used for this operation".to_owned())
}

/// Returns the secrets and the revocations of a token's game, unless that game has been dropped.
fn tokens_of_game<'a>(meta: &'a MetaState, token: &PlayerToken) -> Option<&'a PlayerTokens> {
    meta.game(&token.game).filter(|game| game.id == token.game_id)?;
    meta.player_tokens(GameId(token.game_id))
}

/// Checks that neither a token nor its key has been revoked in `meta`.
fn check_not_revoked(meta: &MetaState, token: &PlayerToken) -> Result<(), TokenFailure> {
    let tokens = tokens_of_game(meta, token).ok_or(TokenFailure::Revoked)?;
    if !token.ids().all(|id| tokens.accepts(token.generation, id)) {
        return Err(TokenFailure::Revoked);
    }
    // Every role that may write may also append and read, so a token cannot exceed the rights of its key.
    let needed = Permission::Game(&token.game, Action::Write);
    if token.key_id.is_empty() || decide_for_key(meta, &token.key_id, needed) == Some(true) {
        Ok(())
    } else {
        Err(TokenFailure::KeyRevoked)
    }
}

impl Access {
    /// Issues a token in the name of `client`, who needs the backend role on the game.
    pub async fn issue_player_token(
        &self,
        client: &Client,
        request: IssuePlayerTokenRequest,
    ) -> Result<IssuePlayerTokenResponse, NodeError> {
        self.authorize(&client.principal, Permission::Game(&request.game, Action::Write)).await?;
        let key_id = match &client.principal {
            Principal::Key(id) => id.to_string(),
            Principal::Trusted | Principal::Anonymous | Principal::Certificate(_) => String::new(),
            Principal::User { .. } | Principal::Player(_) => {
                let reason = "a player token ends with the API key that issued it, so issue it with a key, not a user";
                return Err(NodeError::InvalidRequest(reason.to_owned()));
            }
        };
        request.check()?;

        let now_ms = self.clock.cluster_time_ms();
        let signer = self.catalog.token_signer(&request.game, now_ms).await?;
        let mut token = PlayerToken::new(request, now_ms);
        token.game_id = signer.game.0;
        token.generation = signer.generation;
        token.is_insecure = key_id.is_empty() && !self.local.config().security.is_enforced();
        token.key_id = key_id;

        // The client chose this id, and its events would reach the player who has it. An error would prevent the login
        // of a second player on a shared device.
        if !token.anonymous_id.is_empty()
            && !self.writes.can_be_alias(&token.game, &token.anonymous_id, &token.player_id).await?
        {
            token.anonymous_id.clear();
        }

        metrics::counter!("galoo_player_tokens_issued_total").increment(1);
        self.audit_issue(client, &token);
        Ok(IssuePlayerTokenResponse {
            token: token.sign(&signer.secret),
            expires_ms: token.expires_ms,
            anonymous_id: token.anonymous_id,
        })
    }

    /// Authenticates a client by its player token. The caller must pass each request of that client to
    /// [`Self::check_token_request`].
    ///
    /// # Errors
    /// [`NodeError::Unauthenticated`], or [`NodeError::Unavailable`] if the node cannot confirm within five seconds
    /// that its list of revocations is current.
    pub async fn authenticate_player(
        &self,
        protocol: &'static str,
        origin: Origin,
        text: &str,
    ) -> Result<Client, NodeError> {
        let failure = |reason: TokenFailure| {
            // Expiry and revocation are routine, so only a token that does not verify is a failed login.
            if reason == TokenFailure::Unverified {
                let principal = "invalid player token".to_owned();
                self.audit_failed_login(AuditEntry::failed_login(protocol, origin.ip, principal));
            }
            NodeError::from(reason)
        };
        let (token, signed) = PlayerToken::parse(text).ok_or_else(|| failure(TokenFailure::Unverified))?;
        self.check_expiry(&token)?;
        if token.is_insecure && self.local.config().security.is_enforced() {
            return Err(failure(TokenFailure::Insecure));
        }

        let verify = |meta: &MetaState| {
            let is_signed = tokens_of_game(meta, &token).is_some_and(|tokens| {
                tokens.verifying_secrets(token.expires_ms).any(|secret| signed.is_signed_with(secret))
            });
            if is_signed { check_not_revoked(meta, &token) } else { Err(TokenFailure::Unverified) }
        };
        self.check_on_fresh_meta(verify, Result::is_ok, Result::is_ok).await?.map_err(failure)?;
        Ok(Client { principal: Principal::Player(Arc::new(token)), protocol, ip: origin.ip })
    }

    /// Implements [`Self::authorize`] for a token, which has only [`Permission::Login`], and only while it is valid.
    pub(super) async fn authorize_token(
        &self,
        token: &PlayerToken,
        permission: Permission<'_>,
    ) -> Result<(), NodeError> {
        if permission != Permission::Login {
            return Err(refusal());
        }
        self.check_expiry(token)?;
        let checked = self.check_on_fresh_meta(|meta| check_not_revoked(meta, token), Result::is_ok, Result::is_ok);
        checked.await?.map_err(NodeError::from)
    }

    fn check_expiry(&self, token: &PlayerToken) -> Result<(), NodeError> {
        if self.clock.cluster_time_ms() < token.expires_ms { Ok(()) } else { Err(TokenFailure::Expired.into()) }
    }

    /// If `principal` is a player token, checks that it permits `request`, and counts that against its rate limit.
    ///
    /// Call this before [`Self::limit_rate`], so that a player's rejected requests do not use up the game's limit.
    pub fn check_token_request(&self, principal: &Principal, request: &impl DataRequest) -> Result<(), NodeError> {
        let Some(token) = principal.player_token() else { return Ok(()) };
        request.check_scope(token)?;
        self.limit_token(token, request.operations(), request.encoded_len())
    }

    /// Authorizes a request that needs `action` or a player token, and counts it against all rate limits.
    pub async fn admit_request(
        &self,
        principal: &Principal,
        request: &impl DataRequest,
        action: Action,
    ) -> Result<(), NodeError> {
        let game = request.game();
        self.authorize(principal, principal.role_or_token(game, action)).await?;
        self.check_token_request(principal, request)?;
        self.limit_player(principal, game, request.only_player())?;
        self.limit_rate(principal, Some(game), request.operations() as u64)
    }
}
