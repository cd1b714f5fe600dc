//! Creates, replaces, drops, lists and verifies rollups.

use std::{
    collections::HashMap,
    sync::{Arc, MutexGuard},
    time::Duration,
};

use galoo_cluster::meta::MetaState;
use galoo_proto::{
    ClusterVersion, GameId, RollupId,
    admin::{ListRollupsResponse, RollupStatus, VerifyRollupRequest, VerifyRollupResponse},
    command::{self, command::Body},
    meta::{CreateRollup, DropRollup, EndRollup, GameRecord, meta_command, meta_outcome, rejection::Reason},
    rollup::Rollup,
};
use galoo_storage::{
    rollup::{
        DISTINCT_VERSION, Definition,
        aggregate::overflow,
        definition::versions::RollupVersions,
        maintain::{rebuild, watermark},
        read::{
            Parts, Slice,
            verify::{skipped, verify},
        },
    },
    view::View,
};
use tracing::info;

use super::types::{type_changes, with_current_types};
use crate::{Catalog, NodeError, ObjectKind, blocking, catalog::declaration::Declaration, unix_ms};

/// How long listing the rollups waits for the meta group. This covers an election.
const LIST_BARRIER_WAIT: Duration = Duration::from_secs(3);

/// The result of verifying a rollup table against the raw events.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Verified {
    /// When the verification finished, in Unix milliseconds.
    pub at_ms: u64,
    /// Number of buckets compared.
    pub buckets: u64,
    /// Number of buckets that differ from the aggregate of the raw events.
    pub different: u64,
}

impl Declaration for Rollup {
    fn limited(_: &meta_command::Body) -> &'static str {
        "rollups"
    }

    fn of_outcome(result: meta_outcome::Result) -> Option<Self> {
        let meta_outcome::Result::Rollup(record) = result else { return None };
        Some(record.rollup.unwrap_or_default())
    }

    fn refusal(catalog: &Catalog, game: &str, name: &str, reason: Reason) -> Option<NodeError> {
        Some(match reason {
            Reason::RollupExists => NodeError::Exists(ObjectKind::Rollup, name.to_owned()),
            Reason::TableExists => NodeError::Exists(ObjectKind::Table, name.to_owned()),
            Reason::RollupIsChanging => NodeError::InvalidState(format!(
                "rollup {name:?} is still being backfilled after its last change; see galoo.rollups for progress"
            )),
            Reason::RollupUnknown => NodeError::NotFound(ObjectKind::Rollup, name.to_owned()),
            Reason::TableIsRead => {
                let router = catalog.local.router();
                let rollups = router.game(game).into_iter().flat_map(|game| &game.rollups);
                let tables: Vec<_> = rollups.filter(|rollup| rollup.name == name).flat_map(Self::tables).collect();
                catalog.dependent_view(game, &tables).unwrap_or_else(|| {
                    NodeError::InvalidState(format!("a view depends on rollup {name:?}; drop the view first"))
                })
            }
            _ => return None,
        })
    }

    fn missing(meta: &MetaState, game: GameId, view: &View) -> galoo_storage::Result<Vec<Body>> {
        Ok(meta.missing_rollups(game, &view.rollups()?))
    }
}

impl Catalog {
    /// Fails unless the cluster version allows the format of a rollup's definition.
    pub fn check_rollup_format(&self, rollup: &Rollup) -> Result<(), NodeError> {
        if rollup.version < DISTINCT_VERSION {
            return Ok(());
        }
        self.local.require_version(ClusterVersion::V5, &format!("the distinct count of rollup {:?}", rollup.name))
    }

    /// Creates a rollup or a new version of one. Returns once every shard of the game has the definition.
    pub async fn create_rollup(self: &Arc<Self>, game: &str, rollup: Rollup) -> Result<(), NodeError> {
        if self.check_rollup_format(&rollup).is_err() {
            // `IF NOT EXISTS` must accept a rollup of the previous release. The read also refreshes the version.
            if self.rollup(game, &rollup.name).await?.is_some() && rollup.replaces == 0 {
                return Err(NodeError::Exists(ObjectKind::Rollup, rollup.name));
            }
            self.check_rollup_format(&rollup)?;
        }

        let rollup = self.with_entity_filter(game, rollup);
        let name = rollup.name.clone();
        // Replicas of the previous release would drop the fields that they do not know.
        let version = Some(self.local.cluster_version()).filter(|version| *version >= ClusterVersion::V5);
        let cluster_version = version.map_or(0, ClusterVersion::number);
        let uses_debits =
            version.is_some() && Definition::parse(&rollup).is_ok_and(|parsed| parsed.is_corrected_by_debits());
        let rollup = Rollup { converts_values: true, uses_debits, cluster_version, ..rollup };
        let create = CreateRollup { game: game.to_owned(), rollup: Some(rollup) };
        let commands = |created: &Rollup| vec![Body::DefineRollup(created.clone())];
        self.commit_and_propagate(game, &name, meta_command::Body::CreateRollup(create), commands).await.map(drop)
    }

    /// Replaces a rollup version with one that has the same columns and omits forgotten players ([`rebuild`]). Returns
    /// once every shard has the replacement. Idempotent, and does nothing if the version has been dropped.
    pub(crate) async fn rebuild_rollup(self: &Arc<Self>, game: &str, id: RollupId) -> Result<(), NodeError> {
        let (meta, game_id) = self.read_latest_meta(game).await?;
        let Some(rollup) = meta.rollups(game_id).find(|version| version.id == id.0).cloned() else { return Ok(()) };
        let created = self.create_rollup(game, rebuild::next_version(&rollup)).await;
        if created.is_ok() {
            info!(game, rollup = %rollup.name, "rollup rebuild started");
        }
        if !matches!(created, Err(NodeError::InvalidState(_))) {
            return created;
        }
        // Another request may have created a replacement without having reached every shard yet.
        let (meta, game_id) = self.read_latest_meta(game).await?;
        let Some(next) = meta.rollups(game_id).find(|version| version.replaces == id.0).cloned() else {
            return created;
        };
        self.propagate(game, &[Body::DefineRollup(next)]).await
    }

    /// Fails if a game is protected and events have expired, so that a rollup may be their only record.
    pub async fn check_rollup_is_unprotected(&self, game: &str, name: &str) -> Result<(), NodeError> {
        let (meta, game_id) = self.read_latest_meta(game).await?;
        let exists = meta.rollups(game_id).any(|rollup| rollup.name == name);
        if !exists || !meta.game(game).is_some_and(|record| record.protected) {
            return Ok(());
        }
        if self.reads.game_views(game).await?.iter().all(|view| view.state().events_from_ms <= 0) {
            return Ok(());
        }
        Err(NodeError::InvalidState(format!(
            "game {game:?} is protected, and rollup {name:?} may be the only record of its expired events; `galoo game \
             alter {game} --protected false` removes the protection"
        )))
    }

    /// Drops a rollup, including its cells and its earlier versions.
    pub async fn drop_rollup(self: &Arc<Self>, game: &str, name: &str) -> Result<(), NodeError> {
        self.check_rollup_is_unprotected(game, name).await?;
        let (meta, game_id) = self.read_latest_meta(game).await?;
        let drop = DropRollup { game: game.to_owned(), name: name.to_owned() };
        let commands = |newest: &Rollup| {
            let earlier = meta.rollups(game_id).filter(|version| version.name == name && version.id != newest.id);
            // The newest version goes last, or the previous one would become visible again.
            earlier.chain([newest]).map(|version| Body::DropRollup(command::DropRollup { id: version.id })).collect()
        };
        self.commit_and_propagate(game, name, meta_command::Body::DropRollup(drop), commands).await?;
        Ok(())
    }

    /// Returns the newest version of a rollup's definition, after a linearizable read barrier.
    pub async fn rollup(&self, game: &str, name: &str) -> Result<Option<Rollup>, NodeError> {
        let (meta, game) = self.read_latest_meta(game).await?;
        // The last rollup with a name is its newest version.
        Ok(meta.rollups(game).filter(|rollup| rollup.name == name).last().cloned())
    }

    /// Ends or drops the replaced rollup versions of a game whose replacements have the data to take over.
    pub async fn end_rollups(self: &Arc<Self>, game: &str) -> Result<(), NodeError> {
        let views = self.reads.game_views(game).await?;
        let endings = blocking(move || -> galoo_storage::Result<_> {
            let mut endings = Vec::new();
            for rollup in RollupVersions::all(&views)? {
                let ended = rollup.endings(&views)?.into_iter();
                endings.extend(ended.map(|(id, ends_ms)| (rollup.newest.name.clone(), id, ends_ms)));
            }
            Ok(endings)
        });
        for (name, id, ends_ms) in endings.await?? {
            let end = EndRollup { game: game.to_owned(), id: id.0, ends_ms };
            let commands = |ended: &Rollup| match ends_ms {
                Some(_) => vec![Body::DefineRollup(ended.clone())],
                None => vec![Body::DropRollup(command::DropRollup { id: id.0 })],
            };
            self.commit_and_propagate(game, &name, meta_command::Body::EndRollup(end), commands).await?;
        }
        Ok(())
    }

    /// Returns the games that have replaced rollup versions and whose lowest-token shard this node leads.
    ///
    /// Versions that have already ended count only if `all` is true.
    pub fn replaced_rollups(&self, all: bool) -> Vec<String> {
        let (meta, router) = (self.local.meta_watch().borrow().clone(), self.local.router());
        let is_replaced = |game: &GameRecord| {
            let mut rollups = meta.rollups(GameId(game.id)).filter(|version| all || version.ends_ms.is_none());
            rollups.any(|version| version.is_replaced(meta.rollups(GameId(game.id))))
        };
        let is_led = |game: &GameRecord| {
            let first = router.game(&game.name).and_then(|game| game.shards.iter().next());
            first.is_some_and(|(shard, _)| self.local.leads(shard))
        };
        meta.games().filter(|game| is_replaced(game) && is_led(game)).map(|game| game.name.clone()).collect()
    }

    /// Returns a game's rollups and their materialization progress on this node's replicas.
    ///
    /// The list includes every acknowledged change of a definition, unless the meta group is unavailable.
    pub async fn rollups(&self, game: &str) -> Result<ListRollupsResponse, NodeError> {
        // An operator also needs the list during an outage, so a failed barrier leaves this node's own state.
        let _ = tokio::time::timeout(LIST_BARRIER_WAIT, self.refresh_meta()).await;
        let views = self.reads.open_replica_views(game).await?;
        let game = GameId(self.dispatcher.game(game).await?.record.id);
        // The router follows the meta state with a delay, which the barrier does not cover.
        let meta = self.local.meta_watch().borrow().clone();
        let all = move || -> galoo_storage::Result<Vec<_>> {
            let changes = type_changes(&views)?;
            let status = |rollup: &Rollup| {
                let type_change = changes.get(&rollup.name).cloned();
                rollup_status(rollup, &views).map(|status| RollupStatus { type_change, ..status })
            };
            meta.rollups(game).filter(|rollup| !rollup.is_replaced(meta.rollups(game))).map(status).collect()
        };
        let rollups = blocking(all).await??;
        Ok(ListRollupsResponse { node: self.local.identity().node().0, rollups })
    }

    /// Verifies a rollup table against the raw events, in one read snapshot of the game's shards.
    pub async fn verify_rollup(&self, request: &VerifyRollupRequest) -> Result<VerifyRollupResponse, NodeError> {
        let views = self.reads.game_views(&request.game).await?;
        let (rollup, tier) = tier_of(&views, &request.table)?;
        let definition = rollup.newest.clone();
        let buckets_ms = request.from_ms.unwrap_or(i64::MIN)..request.to_ms.unwrap_or(i64::MAX);
        let (verified, omitted) = self
            .reads
            .full_scan(views, move |views| {
                // Compare the version that serves queries, which reads the properties as raw SQL does.
                let (rollup, drift) = with_current_types(views, rollup)?;
                drift.stretches(&rollup, views, tier, usize::MAX, &buckets_ms)?;
                let slice = Slice { definition: rollup.newest.clone(), tier, buckets_ms, parts: Parts::ALL };
                Ok((verify(views, &slice)?, skipped(views, &rollup, tier, &slice.buckets_ms)?))
            })
            .await?;
        let buckets = verified.buckets;
        let different = verified.different;
        let meta = self.local.meta_watch().borrow().clone();
        let mut results = self.lock_verified();
        results.retain(|(rollup, _), _| !meta.was_rollup_dropped(*rollup));
        results.insert((definition.id, tier), Verified { at_ms: unix_ms(), buckets, different });
        drop(results);
        Ok(VerifyRollupResponse {
            from_ms: verified.buckets_ms.start,
            to_ms: verified.buckets_ms.end,
            buckets,
            events: verified.events,
            hash: verified.hash,
            different,
            different_ms: verified.different_ms,
            skipped: Some(omitted.buckets),
            first_skipped_ms: omitted.first_ms,
            skipped_reason: omitted.reason.map_or_else(String::new, |reason| reason.to_string()),
        })
    }

    /// Returns the latest verification result of a rollup tier on this node. Results are lost on restart.
    pub fn last_verification(&self, rollup: RollupId, tier: usize) -> Option<Verified> {
        self.lock_verified().get(&(rollup, tier)).copied()
    }

    fn lock_verified(&self) -> MutexGuard<'_, HashMap<(RollupId, usize), Verified>> {
        self.verified.lock().expect("verification results lock poisoned")
    }
}

/// Returns the rollup that owns `table`, and the index of the table's tier.
///
/// This reads the shards, which have the definition as soon as it is created. This node's meta replica may lag.
pub fn tier_of(shards: &[View], table: &str) -> Result<(RollupVersions, usize), NodeError> {
    RollupVersions::of_table(shards, table)?.ok_or_else(|| NodeError::NotFound(ObjectKind::Rollup, table.to_owned()))
}

/// Returns the columns of a rollup that it estimates, or that an earlier version with buckets of its own does.
fn approximate_columns(newest: &Definition, views: &[View]) -> galoo_storage::Result<Vec<String>> {
    let earlier = RollupVersions::of_table(views, &newest.name)?.map_or_else(Vec::new, |(rollup, _)| rollup.earlier);
    let is_approximate =
        |name: &String| newest.is_approximate(name) || earlier.iter().any(|version| version.is_approximate(name));
    Ok(newest.columns.iter().map(|(name, _)| name.clone()).filter(is_approximate).collect())
}

/// Returns the materialization progress of a rollup across `views`.
pub fn rollup_status(rollup: &Rollup, views: &[View]) -> galoo_storage::Result<RollupStatus> {
    let definition = Definition::parse(rollup).map_err(galoo_storage::Error::Rollup)?;
    let mut status = RollupStatus {
        name: rollup.name.clone(),
        statement: rollup.statement.clone(),
        tables: rollup.tables().collect(),
        other: definition.groups_max.map(|_| 0),
        approximate: approximate_columns(&definition, views)?,
        ..Default::default()
    };
    for view in views {
        status.events += view.state().last_seq;
        let mark = watermark::of(view, definition.id)?;
        status.covered += mark.seq;
        status.late += mark.late;
        // Report the bucket that all shards have reached.
        status.last_bucket_ms = status.last_bucket_ms.into_iter().chain(mark.last_bucket_ms).min();
        if let Some(other) = &mut status.other {
            *other += overflow::count(view, &definition)?;
        }
    }
    Ok(status)
}
