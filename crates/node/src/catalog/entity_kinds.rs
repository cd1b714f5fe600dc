//! Declares and drops [kinds of entities](galoo_proto::entity).
//!
//! Only the meta group stores the kinds. A declaration first completes the [column catalog](galoo_storage::columns) of
//! every shard for the kind's prefix, and commits afterwards. A failure in between leaves nothing to repair, and a
//! repetition continues with the shards that are left.

use std::sync::Arc;

use futures::future::try_join_all;
use galoo_cluster::{META_GROUP, meta::MetaState};
use galoo_proto::{
    GameId, ShardId,
    command::{AttributeColumns, command::Body},
    entity,
    limits::ENTITY_KINDS_MAX,
    meta::{DeclareEntityKind, DropEntityKind, GameRecord, meta_command, meta_outcome, rejection::Reason},
    rollup::Rollup,
    value::EntityKind,
};
use galoo_storage::{
    columns::attribution_steps,
    rollup::{definition::entities::refiltered, maintain::rebuild},
};
use tracing::info;

use crate::{Catalog, NodeError, ObjectKind, blocking};

/// Maximum rounds over the shards in one declaration. Three suffice, unless shards split meanwhile.
const ATTRIBUTION_ROUNDS_MAX: usize = 8;

/// Fails if `kind` cannot be added to a game's other `kinds`.
fn check_addition(game: &str, kinds: &[EntityKind], kind: &EntityKind) -> Result<(), NodeError> {
    if let Some(EntityKind { name, prefix }) =
        kinds.iter().find(|other| other.name == kind.name || other.prefix == kind.prefix)
    {
        let message = format!("game {game:?} already has the entity kind {name:?} with the prefix {prefix:?}");
        return Err(NodeError::ObjectExists(message));
    }
    if kinds.len() >= ENTITY_KINDS_MAX {
        let count = kinds.len();
        let message = format!("too many entity kinds: game {game:?} has {count}; the limit is {ENTITY_KINDS_MAX}");
        return Err(NodeError::InvalidState(message));
    }
    Ok(())
}

/// Returns the next versions of a game's metric rollups that exclude other entities than the game has now.
fn refiltered_rollups(meta: &MetaState, game: &GameRecord) -> Vec<Rollup> {
    let prefixes = entity::prefixes(&game.entity_kinds);
    let rollups: Vec<&Rollup> = meta.rollups(GameId(game.id)).filter(|rollup| rollup.is_metric).collect();
    // The meta group accepts a replacement only once the previous one has been backfilled.
    let is_replaceable = |rollup: &Rollup| {
        !rollup.is_replaced(rollups.iter().copied())
            && rollups.iter().all(|earlier| earlier.id != rollup.replaces || earlier.ends_ms.is_some())
    };
    let outdated = rollups.iter().copied().filter(|rollup| is_replaceable(rollup));
    outdated.filter_map(|rollup| refiltered(rollup, &prefixes)).map(|next| rebuild::next_version(&next)).collect()
}

impl Catalog {
    /// Returns a game's kinds from this node's meta replica, sorted by name.
    pub fn entity_kinds(&self, game: &str) -> Vec<EntityKind> {
        self.local.meta().game(game).map_or_else(Vec::new, |game| game.entity_kinds.clone())
    }

    /// Like [`Self::entity_kinds`], with every acknowledged change.
    pub async fn list_entity_kinds(&self, game: &str) -> Result<Vec<EntityKind>, NodeError> {
        let (meta, _) = self.read_latest_meta(game).await?;
        Ok(meta.game(game).map_or_else(Vec::new, |game| game.entity_kinds.clone()))
    }

    /// Declares a kind, unless the game has exactly that kind. Returns it with its prefix, and whether it is new.
    ///
    /// The kind is in effect on this node when the call returns, and shortly afterwards on the others.
    pub async fn declare_entity_kind(
        self: &Arc<Self>,
        game: &str,
        kind: EntityKind,
    ) -> Result<(EntityKind, bool), NodeError> {
        let kind = entity::checked(kind)?;
        let (meta, id) = self.read_latest_meta(game).await?;
        let kinds = meta.game(game).map(|game| game.entity_kinds.as_slice()).unwrap_or_default();
        if kinds.contains(&kind) {
            return Ok((kind, false));
        }
        check_addition(game, kinds, &kind)?;
        self.attribute_columns(game, &kind.prefix).await?;

        let declare = DeclareEntityKind { game: id.0, kind: Some(kind.clone()) };
        let outcome = self.dispatcher.propose_meta(meta_command::Body::DeclareEntityKind(declare)).await?;
        let kinds = self.list_entity_kinds(game).await?;
        let Some(meta_outcome::Result::Rejected(rejection)) = &outcome.result else {
            return Ok((kind, outcome.result.is_some()));
        };
        Err(match rejection.reason() {
            Reason::GameUnknown => NodeError::NotFound(ObjectKind::Game, game.to_owned()),
            Reason::TableExists => {
                NodeError::ObjectExists(format!("game {game:?} already has a table or view named {:?}", kind.name))
            }
            // Another client has declared a kind meanwhile.
            _ => check_addition(game, &kinds, &kind).err().unwrap_or_else(|| {
                NodeError::InvalidState(format!("the entity kinds of game {game:?} changed concurrently; retry"))
            }),
        })
    }

    /// Drops a kind. Its rows and events remain, and count as players again.
    pub async fn drop_entity_kind(self: &Arc<Self>, game: &str, name: &str) -> Result<(), NodeError> {
        let drop = DropEntityKind { game: game.to_owned(), name: name.to_owned() };
        let outcome = self.dispatcher.propose_meta(meta_command::Body::DropEntityKind(drop)).await?;
        // The outcome is final, so a lagging local replica is no reason to report a failure.
        let _lags = self.sync_catalog().await;
        let Some(meta_outcome::Result::Rejected(rejection)) = outcome.result else { return Ok(()) };
        Err(match rejection.reason() {
            Reason::GameUnknown => NodeError::NotFound(ObjectKind::Game, game.to_owned()),
            Reason::TableIsRead => self.dependent_view(game, &[name.to_owned()]).unwrap_or_else(|| {
                NodeError::InvalidState(format!("a view depends on entity kind {name:?}; drop that view first"))
            }),
            _ => NodeError::ObjectMissing(format!("game {game:?} has no entity kind {name:?}")),
        })
    }

    /// Makes the column catalog of every shard exact for the ids with `prefix`. A child that splits off meanwhile may
    /// miss a step, so the rounds end only with one in which no shard needs any.
    async fn attribute_columns(self: &Arc<Self>, game: &str, prefix: &str) -> Result<(), NodeError> {
        for _ in 0..ATTRIBUTION_ROUNDS_MAX {
            let mut first_steps = Vec::new();
            let mut is_done = true;
            for view in self.reads.game_views(game).await? {
                let shard = view.shard();
                let prefix = prefix.to_owned();
                let steps = blocking(move || attribution_steps(&view, &prefix));
                let steps = steps.await??;
                is_done &= steps.is_empty();
                // The result of a scan is stored at once, so that a cancelled request does not lose it.
                if steps.last().is_some_and(|step| step.is_complete) {
                    self.propose_steps(shard, steps).await?;
                } else {
                    first_steps.push(self.propose_steps(shard, steps));
                }
            }
            if is_done {
                return Ok(());
            }
            try_join_all(first_steps).await?;
        }
        Err(NodeError::OutcomeUnknown { shard: ShardId(META_GROUP) })
    }

    async fn propose_steps(self: &Arc<Self>, shard: ShardId, steps: Vec<AttributeColumns>) -> Result<(), NodeError> {
        for step in steps {
            self.propagate_to_shard(shard, Body::AttributeColumns(step)).await?;
        }
        Ok(())
    }

    /// Gives a new rollup of the game metrics the filter that excludes the game's entities, if it needs one.
    pub(crate) fn with_entity_filter(&self, game: &str, rollup: Rollup) -> Rollup {
        refiltered(&rollup, &entity::prefixes(&self.entity_kinds(game))).unwrap_or(rollup)
    }

    /// Returns the new rollup versions that changes of entity kinds require, each with its game. It considers the games
    /// whose shard with the lowest tokens this node leads.
    pub(crate) fn rollups_to_refilter(&self) -> Vec<(String, Rollup)> {
        let meta = self.local.meta();
        let router = self.local.router();
        let is_led = |game: &&GameRecord| {
            let first = router.game(&game.name).and_then(|game| game.shards.iter().next());
            first.is_some_and(|(shard, _)| self.local.leads(shard))
        };
        let mut due = Vec::new();
        for game in meta.games().filter(is_led) {
            due.extend(refiltered_rollups(&meta, game).into_iter().map(|next| (game.name.clone(), next)));
        }
        due
    }

    /// Creates a version from [`Self::rollups_to_refilter`].
    pub(crate) async fn refilter_rollup(self: &Arc<Self>, game: &str, next: Rollup) -> Result<(), NodeError> {
        let name = next.name.clone();
        self.create_rollup(game, next).await?;
        info!(game, rollup = %name, "rollup rebuild started after a change of the entity kinds");
        Ok(())
    }
}
