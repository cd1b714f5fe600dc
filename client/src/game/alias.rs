//! Aliases, which merge the events of two ids.

use galoo_proto::data::{AliasPair, AliasRequest, AliasResult, alias_result::Status};

use super::{Error, Game, Reason, Rejected, Result};

/// The result of [`Game::alias`].
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct Aliased {
    /// The player who receives the events. It differs from `to` if that id is an alias itself.
    pub player_id: String,
    /// Whether this attempt created the alias, and not an earlier call or attempt.
    pub created: bool,
    /// Whether some events have not moved yet. They follow in the background.
    pub pending: bool,
}

impl Game {
    /// Moves the past and future events of `from`, such as an anonymous id, to the player `to`. The call is safe to
    /// repeat.
    ///
    /// Fails with [`Reason::AliasRefused`] if `from` has state, has aliases, is an alias of another player, or would
    /// become its own alias.
    ///
    /// ```no_run
    /// # async fn example(game: galoo_client::game::Game) -> galoo_client::game::Result<()> {
    /// let player_id = game.alias("device-7", "ann").await?.player_id;
    /// # Ok(())
    /// # }
    /// ```
    pub async fn alias(&self, from: &str, to: &str) -> Result<Aliased> {
        let aliases = vec![AliasPair { from_id: from.to_owned(), to_id: to.to_owned() }];
        let request = AliasRequest { game: self.name().to_owned(), aliases, ..AliasRequest::default() };
        // The client has checked that there is one result per pair.
        Aliased::from_proto(self.client.alias(request).await.map_err(Error::of_idempotent_write)?.remove(0))
    }
}

impl Aliased {
    fn from_proto(result: AliasResult) -> Result<Self> {
        match result.status() {
            status @ (Status::Created | Status::Exists) => {
                Ok(Self { player_id: result.player_id, created: status == Status::Created, pending: result.pending })
            }
            Status::Refused => Err(Error::Rejected(Box::new(Rejected {
                reason: Reason::AliasRefused,
                message: result.reason,
                write: None,
                index: None,
                found: None,
                found_version: 0,
                invariant: None,
                unique_index: None,
                duplicate: false,
            }))),
            Status::Unspecified => {
                Err(Error::of_idempotent_write(crate::Error::Malformed("Alias returned an unknown status")))
            }
        }
    }
}
