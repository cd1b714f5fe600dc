//! Declaring invariants. A change is committed in the meta group, and then the game's whole list is propagated to every
//! shard. The shards enforce the rules on later writes; stored values are not checked.

use std::{collections::BTreeSet, sync::Arc};

use futures::future::try_join_all;
use galoo_cluster::META_GROUP;
use galoo_proto::{
    ClusterVersion, GameId, ShardId,
    command::command::Body,
    meta::{DropInvariant, SetInvariant, meta_command, meta_outcome, rejection::Reason},
    validate,
    value::{Invariant, Invariants},
};
use galoo_storage::view::View;

use crate::{Catalog, NodeError};

/// Maximum rounds of propagation. Each round after the first reaches the children of concurrent splits.
const PROPAGATION_ROUNDS_MAX: usize = 8;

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

    /// Returns the command that brings a shard's invariants up to date, if it needs one.
    ///
    /// Reads nothing from the shard if the game has never had an invariant.
    pub(crate) fn missing_invariants(&self, game: GameId, view: &View) -> Result<Option<Body>, NodeError> {
        let meta = self.local.meta();
        let Some(declared) = meta.game_with_id(game).and_then(|record| record.invariants.as_ref()) else {
            return Ok(None);
        };
        let is_new = view.invariants()?.revision < declared.revision;
        Ok(is_new.then(|| Body::DeclareInvariants(declared.clone())))
    }

    async fn change_invariants(
        self: &Arc<Self>,
        game: &str,
        name: &str,
        change: meta_command::Body,
    ) -> Result<(), NodeError> {
        self.local.require_version(ClusterVersion::V2, "an invariant")?;
        match self.dispatcher.propose_meta(change).await?.result {
            Some(meta_outcome::Result::Game(record)) => {
                self.propagate_invariants(game, record.invariants.unwrap_or_default()).await
            }
            Some(meta_outcome::Result::Rejected(rejection)) => Err(match rejection.reason() {
                Reason::GameUnknown => NodeError::UnknownGame(game.to_owned()),
                Reason::InvariantUnknown => {
                    NodeError::ObjectMissing(format!("game {game:?} has no invariant {name:?}"))
                }
                _ => NodeError::InvalidState(format!(
                    "too many invariants: game {game:?} has {}; the limit is {}",
                    rejection.found, rejection.limit
                )),
            }),
            _ => Err(NodeError::OutcomeUnknown { shard: ShardId(META_GROUP) }),
        }
    }

    /// Sends the list to every shard. A child that splits off before its parent has applied the list does not inherit
    /// it, so the shards are listed again afterwards, from linearizable views that cover the token ring.
    async fn propagate_invariants(self: &Arc<Self>, game: &str, declared: Invariants) -> Result<(), NodeError> {
        let mut pending: Vec<ShardId> =
            self.dispatcher.game(game).await?.shards.iter().map(|(shard, _)| shard).collect();
        let body = Body::DeclareInvariants(declared);
        let mut reached = BTreeSet::new();
        for _ in 0..PROPAGATION_ROUNDS_MAX {
            try_join_all(pending.iter().map(|shard| self.propagate_to_shard(*shard, body.clone()))).await?;
            reached.extend(pending);
            let views = self.reads.game_views(game).await?;
            pending = views.iter().map(View::shard).filter(|shard| !reached.contains(shard)).collect();
            if pending.is_empty() {
                return Ok(());
            }
        }
        Err(NodeError::OutcomeUnknown { shard: pending.first().copied().unwrap_or(ShardId(META_GROUP)) })
    }
}
