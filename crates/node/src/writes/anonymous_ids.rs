//! Decides whether an id that a game client claims as its anonymous one can belong to its player.

use galoo_proto::{Token, entity};
use galoo_storage::rollup::summary::is_player;

use crate::{NodeError, Writes, blocking};

impl Writes {
    /// Returns whether `id` is an alias of `player`, or can become one: it has no state, aliases or other player, and
    /// is neither an entity nor a pseudo-player.
    pub(crate) async fn can_be_alias(&self, game: &str, id: &str, player: &str) -> Result<bool, NodeError> {
        if !is_player(id, &entity::prefixes(&self.catalog.entity_kinds(game))) {
            return Ok(false);
        }
        let token = Token::of(id);
        let views = self.reads.resolved_views(game, &[token]).await?;
        let id = id.to_owned();
        let read = move || -> galoo_storage::Result<_> {
            let view = views.iter().find(|view| view.range().contains(token)).expect("a view was opened for this id");
            Ok((view.identity(&id)?, view.row_version(&id)?.0 != 0))
        };
        let (identity, has_state) = blocking(read).await??;
        Ok(!has_state && identity.aliases.is_empty() && (identity.alias_of.is_empty() || identity.alias_of == player))
    }
}
