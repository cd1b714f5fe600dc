//! Player tokens, with which a game client reaches its own events and row.

use std::{fmt, time::Duration};

use galoo_proto::access::IssuePlayerTokenRequest;

use super::{Error, Game, Result, millis_rounded_up, non_empty, owned_names};

/// The scope and the limits of a token. By default it lasts an hour, and only appends its player's events.
#[derive(Clone, Debug, Default)]
#[must_use = "the options do nothing until a token is issued"]
pub struct TokenOptions(IssuePlayerTokenRequest);

impl TokenOptions {
    /// Lets the client read and watch these families of its row. A token names at most 32 families in total.
    pub fn read_families(self, families: &[impl AsRef<str>]) -> Self {
        Self(IssuePlayerTokenRequest { read_families: owned_names(families), ..self.0 })
    }

    /// Lets the client write, read and watch these families of its row.
    pub fn write_families(self, families: &[impl AsRef<str>]) -> Self {
        Self(IssuePlayerTokenRequest { write_families: owned_names(families), ..self.0 })
    }

    /// Lets the client append events for an anonymous id, and make it an [alias](Game::alias) of its player.
    pub fn anonymous_id(self, id: &str) -> Self {
        Self(IssuePlayerTokenRequest { anonymous_id: id.to_owned(), ..self.0 })
    }

    /// Sets the token's lifetime, which is at most a day.
    pub fn ttl(self, ttl: Duration) -> Self {
        // In the request, 0 would mean an hour.
        Self(IssuePlayerTokenRequest { ttl_ms: millis_rounded_up(ttl).max(1), ..self.0 })
    }

    /// Sets the player's rate limit on each node: 1 to 1,000,000, or 0 for the default of 100.
    pub fn operations_per_second(self, operations_per_second: u64) -> Self {
        Self(IssuePlayerTokenRequest { operations_per_second, ..self.0 })
    }
}

/// An issued token. Its `Debug` form omits the secret.
#[derive(Clone, PartialEq, Eq)]
#[non_exhaustive]
pub struct PlayerToken {
    /// The secret. A game client passes it to [`ConnectOptions::with_api_key`](crate::ConnectOptions::with_api_key).
    pub token: String,
    /// The expiry time in Unix milliseconds.
    pub expires_ms: u64,
    /// The requested anonymous id, unless it cannot become an alias of the player.
    pub anonymous_id: Option<String>,
}

impl fmt::Debug for PlayerToken {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("PlayerToken")
            .field("expires_ms", &self.expires_ms)
            .field("anonymous_id", &self.anonymous_id)
            .finish_non_exhaustive()
    }
}

impl Game {
    /// Issues a token for a player. Needs an API key with the `backend` role.
    ///
    /// ```no_run
    /// use galoo_client::game::TokenOptions;
    ///
    /// # async fn example(game: galoo_client::game::Game) -> galoo_client::game::Result<()> {
    /// let scope = TokenOptions::default().read_families(&["inbox"]).write_families(&["settings"]);
    /// let token = game.issue_token("ann", scope).await?.token;
    /// # Ok(())
    /// # }
    /// ```
    pub async fn issue_token(&self, player_id: &str, options: TokenOptions) -> Result<PlayerToken> {
        let request =
            IssuePlayerTokenRequest { game: self.name().to_owned(), player_id: player_id.to_owned(), ..options.0 };
        let issued = self.client.issue_player_token(request).await?;
        let anonymous_id = non_empty(issued.anonymous_id);
        Ok(PlayerToken { token: issued.token, expires_ms: issued.expires_ms, anonymous_id })
    }

    /// Ends the tokens that have been issued for a player. Every node rejects them within five seconds.
    pub async fn revoke_tokens(&self, player_id: &str) -> Result<()> {
        self.client.revoke_player_tokens(self.name(), player_id).await.map_err(Error::of_idempotent_write)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_formatted_token_does_not_reveal_its_secret() {
        let issued = PlayerToken { token: "gp_secret".to_owned(), expires_ms: 7, anonymous_id: None };
        assert_eq!(format!("{issued:?}"), "PlayerToken { expires_ms: 7, anonymous_id: None, .. }");
    }
}
