//! Decides whether an id that a game client claims as its anonymous one can belong to its player.

use galoo_proto::{Token, entity};
use galoo_storage::rollup::summary::is_player;

use crate::{NodeError, Writes, blocking};

/// Returns whether an id has the form that game clients generate, with 128 random bits. A client could guess any other
/// id, and claim the events of its player.
fn is_generated(id: &str) -> bool {
    let digits = id.strip_prefix("device-").unwrap_or_default();
    digits.len() == 32 && digits.bytes().all(|digit| matches!(digit, b'0'..=b'9' | b'a'..=b'f'))
}

impl Writes {
    /// Returns whether `id` is an alias of `player`, or can become one: a game client has generated it, it has no
    /// state, aliases or other player, and it is no entity.
    pub(crate) async fn can_be_alias(&self, game: &str, id: &str, player: &str) -> Result<bool, NodeError> {
        if !is_generated(id) || !is_player(id, &entity::prefixes(&self.catalog.entity_kinds(game))) {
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
