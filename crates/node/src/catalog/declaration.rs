//! The definitions that the meta group stores, and of which every shard of the game has a copy.
//!
//! The meta group is authoritative. The node that commits a change sends it to the shards, and the
//! [reconciler](crate::catalog::reconciler) of each shard's leader repeats what that node has missed.

use std::collections::BTreeSet;

use futures::future::try_join_all;
use galoo_cluster::{META_GROUP, meta::MetaState};
use galoo_proto::{
    GameId, ShardId,
    command::{command::Body, outcome},
    index::Indexes,
    meta::{Rejection, meta_command, meta_outcome, rejection::Reason},
    rollup::Rollup,
    value::{FamilyDefinition, Invariants, Leaderboards, PropertyDeclarations},
};
use galoo_storage::view::View;
use tracing::debug;

use crate::{
    Catalog, NodeError, ObjectKind, dispatcher::retry::resharding, error::unexpected, writes::reroute::is_rerouted,
};

/// Maximum rounds of propagation. Each round after the first reaches the children of concurrent splits.
const PROPAGATION_ROUNDS_MAX: usize = 8;

/// A kind of definition. A new kind must also be listed in [`MISSING`].
pub(crate) trait Declaration: Sized {
    /// Returns the subject of the limit that a change may exceed, in the plural.
    fn limited(change: &meta_command::Body) -> &'static str;

    /// Returns the definition in the outcome of an accepted change.
    fn of_outcome(result: meta_outcome::Result) -> Option<Self>;

    /// Returns the error for a rejected change of the object `name`, unless the cause is the limit or an unknown game.
    fn refusal(catalog: &Catalog, game: &str, name: &str, reason: Reason) -> Option<NodeError>;

    /// Returns the commands that bring a shard up to date. It runs after every change of the shard, so it must be cheap.
    fn missing(meta: &MetaState, game: GameId, view: &View) -> galoo_storage::Result<Vec<Body>>;
}

type Missing = fn(&MetaState, GameId, &View) -> galoo_storage::Result<Vec<Body>>;

const MISSING: [Missing; 6] = [
    FamilyDefinition::missing,
    Invariants::missing,
    Indexes::missing,
    Rollup::missing,
    Leaderboards::missing,
    PropertyDeclarations::missing,
];

impl Catalog {
    /// Commits a change of the object `name`, and returns once every shard has applied the `commands` for the result.
    ///
    /// # Errors
    /// Once the change is committed, any failure is [`NodeError::OutcomeUnknown`].
    pub(crate) async fn commit_and_propagate<D: Declaration>(
        &self,
        game: &str,
        name: &str,
        change: meta_command::Body,
        commands: impl FnOnce(&D) -> Vec<Body>,
    ) -> Result<D, NodeError> {
        let limited = D::limited(&change);
        let declared = match self.dispatcher.propose_meta(change).await?.result {
            Some(meta_outcome::Result::Rejected(rejection)) => {
                return Err(self.refusal::<D>(game, name, limited, &rejection));
            }
            result => result.and_then(D::of_outcome).ok_or(NodeError::OutcomeUnknown { shard: ShardId(META_GROUP) })?,
        };
        self.propagate(game, &commands(&declared)).await?;
        Ok(declared)
    }

    fn refusal<D: Declaration>(&self, game: &str, name: &str, limited: &str, rejection: &Rejection) -> NodeError {
        if rejection.reason() == Reason::GameUnknown {
            return NodeError::NotFound(ObjectKind::Game, game.to_owned());
        }
        D::refusal(self, game, name, rejection.reason()).unwrap_or_else(|| {
            let Rejection { found, limit, .. } = rejection;
            NodeError::InvalidState(format!("too many {limited}: game {game:?} has {found}; the limit is {limit}"))
        })
    }

    /// Applies the commands of a committed change in every shard of a game, in order.
    ///
    /// # Errors
    /// The reconciler will complete the change, so no error claims that nothing has happened.
    pub(crate) async fn propagate(&self, game: &str, commands: &[Body]) -> Result<(), NodeError> {
        self.propagate_in_rounds(game, commands).await.map_err(|failure| {
            debug!(game, %failure, "a committed definition has not reached every shard");
            match failure {
                NodeError::NotFound(ObjectKind::Game, _) => failure,
                NodeError::Unavailable { shard, .. } | NodeError::OutcomeUnknown { shard } => {
                    NodeError::OutcomeUnknown { shard }
                }
                _ => NodeError::OutcomeUnknown { shard: ShardId(META_GROUP) },
            }
        })
    }

    /// A child that splits off before its parent has applied a command does not inherit it. So the shards are listed
    /// again afterwards, from linearizable views that cover the token ring.
    async fn propagate_in_rounds(&self, game: &str, commands: &[Body]) -> Result<(), NodeError> {
        let mut pending: Vec<ShardId> =
            self.dispatcher.game(game).await?.shards.iter().map(|(shard, _)| shard).collect();
        let mut reached = BTreeSet::new();
        for _ in 0..PROPAGATION_ROUNDS_MAX {
            for command in commands {
                try_join_all(pending.iter().map(|shard| self.propagate_to_shard(*shard, command.clone()))).await?;
            }
            reached.extend(pending);
            let views = self.reads.game_views(game).await?;
            pending = views.iter().map(View::shard).filter(|shard| !reached.contains(shard)).collect();
            if pending.is_empty() {
                return Ok(());
            }
        }
        Err(NodeError::OutcomeUnknown { shard: pending[0] })
    }

    /// Applies a change of a definition in one shard. Idempotent.
    pub(crate) async fn propagate_to_shard(&self, shard: ShardId, command: Body) -> Result<(), NodeError> {
        let outcome = self.dispatcher.propose(shard, command).await?;
        match &outcome.result {
            Some(
                outcome::Result::RollupChanged(_)
                | outcome::Result::FamilyChanged(_)
                | outcome::Result::Done(_)
                | outcome::Result::EventIdWindowSet(_)
                | outcome::Result::PropertiesDeclared(_),
            ) => Ok(()),
            _ if is_rerouted(&outcome) => Err(resharding(shard)),
            _ => Err(unexpected(shard, &outcome)),
        }
    }

    /// Returns the commands that bring a shard up to date with all definitions of its game.
    pub(crate) async fn missing_declarations(&self, view: &View) -> Result<Vec<Body>, NodeError> {
        let game = GameId(view.state().game);
        let meta = self.local.meta();
        let mut commands = Vec::new();
        for missing in MISSING {
            commands.extend(missing(&meta, game, view)?);
        }
        // The window has no revision, so comparing it may need a read barrier.
        commands.extend(self.missing_event_id_window(game, view.state()).await?);
        Ok(commands)
    }
}
