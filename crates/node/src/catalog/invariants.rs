//! Declaring invariants. A change is committed in the meta group, and then the game's whole list is propagated to every
//! shard. The shards enforce the rules on later writes; stored values are not checked.

use std::sync::Arc;

use galoo_cluster::meta::MetaState;
use galoo_proto::{
    GameId,
    command::command::Body,
    meta::{DropInvariant, SetInvariant, meta_command, meta_outcome, rejection::Reason},
    validate,
    value::{Invariant, Invariants},
};
use galoo_storage::view::View;

use super::declaration::Declaration;
use crate::{Catalog, NodeError};

impl Declaration for Invariants {
    fn limited(_: &meta_command::Body) -> &'static str {
        "invariants"
    }

    fn of_outcome(result: meta_outcome::Result) -> Option<Self> {
        let meta_outcome::Result::Game(record) = result else { return None };
        Some(record.invariants.unwrap_or_default())
    }

    fn refusal(_: &Catalog, game: &str, name: &str, reason: Reason) -> Option<NodeError> {
        (reason == Reason::InvariantUnknown)
            .then(|| NodeError::ObjectMissing(format!("game {game:?} has no invariant {name:?}")))
    }

    fn missing(meta: &MetaState, game: GameId, view: &View) -> galoo_storage::Result<Vec<Body>> {
        let Some(declared) = meta.game_with_id(game).and_then(|record| record.invariants.as_ref()) else {
            return Ok(Vec::new());
        };
        let is_behind = view.invariants()?.revision < declared.revision;
        Ok(is_behind.then(|| Body::DeclareInvariants(declared.clone())).into_iter().collect())
    }
}

impl Catalog {
    /// Declares an invariant, or replaces the one with its name. Returns once every shard of the game enforces it.
    pub async fn set_invariant(self: &Arc<Self>, game: &str, invariant: Invariant) -> Result<(), NodeError> {
        validate::invariant(&invariant)?;
        let name = invariant.name.clone();
        let set = SetInvariant { game: game.to_owned(), invariant: Some(invariant) };
        self.change_invariants(game, &name, meta_command::Body::SetInvariant(set)).await
    }

    /// Drops an invariant. Returns once no shard of the game enforces it.
    pub async fn drop_invariant(self: &Arc<Self>, game: &str, name: &str) -> Result<(), NodeError> {
        let drop = DropInvariant { game: game.to_owned(), name: name.to_owned() };
        self.change_invariants(game, name, meta_command::Body::DropInvariant(drop)).await
    }

    /// Returns a game's invariants, sorted by name.
    pub async fn list_invariants(&self, game: &str) -> Result<Vec<Invariant>, NodeError> {
        let (meta, _) = self.read_latest_meta(game).await?;
        Ok(meta.game(game).and_then(|record| record.invariants.clone()).unwrap_or_default().invariants)
    }

    async fn change_invariants(
        self: &Arc<Self>,
        game: &str,
        name: &str,
        change: meta_command::Body,
    ) -> Result<(), NodeError> {
        let commands = |all: &Invariants| vec![Body::DeclareInvariants(all.clone())];
        self.commit_and_propagate(game, name, change, commands).await.map(drop)
    }
}
