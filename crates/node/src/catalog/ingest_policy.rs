//! Changes a game's ingest policy. Only the meta group stores it, and each node applies its own copy to new events.

use std::sync::Arc;

use galoo_cluster::{META_GROUP, router::Router};
use galoo_proto::{
    ClusterVersion, ShardId,
    command::{AppendEvents, PropertyKinds, command, outcome},
    limits::EVENT_ID_WINDOW_MS_MAX,
    meta::IngestSettings,
    meta::{AlterGame, IngestPolicy, SetIngestPolicy, meta_command::Body, meta_outcome, rejection::Reason},
    topic::SYSTEM_GAME,
    value::ValueKind,
};
use galoo_storage::{
    properties::{ColumnType, check_profiles},
    view,
};
use tokio::time::{Instant, timeout};

use crate::{
    Catalog, NodeError, ObjectKind, blocking, cluster::replication::DriverError, ingest::definition, node::DEADLINE,
};

/// Returns the properties that a new or changed event type declares as floats, unless another type disagrees.
fn new_floats(before: &IngestPolicy, after: &IngestPolicy) -> Vec<String> {
    let is_agreed = |name: &String| {
        let all = after.event_types.iter().flat_map(|declared| &declared.properties);
        all.filter(|other| other.name == *name).all(|other| matches!(other.kind(), ValueKind::Float | ValueKind::Any))
    };
    let new = after.event_types.iter().filter(|declared| !before.event_types.contains(declared));
    let floats = new.flat_map(|declared| &declared.properties).filter(|property| property.kind() == ValueKind::Float);
    floats.map(|property| property.name.clone()).filter(is_agreed).collect()
}

/// Makes the quarantine the default for the event types and the bounds on times that `policy` adds or changes.
fn mark_new_declarations(current: &IngestPolicy, policy: &mut IngestPolicy) {
    for declared in policy.event_types.iter_mut().filter(|declared| !current.event_types.contains(declared)) {
        declared.quarantines_by_default = true;
    }
    let bounds = |settings: IngestSettings| (settings.time_min_ms, settings.past_ms_max, settings.future_ms_max);
    if let Some(settings) = &mut policy.settings {
        settings.quarantines_by_default |= bounds(*settings) != bounds(current.settings.unwrap_or_default());
    }
}

impl Catalog {
    /// Returns a game's current ingest policy, which is empty if it has none.
    pub async fn ingest_policy(&self, game: &str) -> Result<IngestPolicy, NodeError> {
        let (meta, _) = self.read_latest_meta(game).await?;
        Ok(meta.game(game).and_then(|record| record.ingest_policy.clone()).unwrap_or_default())
    }

    /// Applies `change` to a game's ingest policy, and returns once this node enforces the result. `change` runs again
    /// if another client has changed the policy concurrently.
    pub async fn change_ingest_policy(
        self: &Arc<Self>,
        game: &str,
        change: &(dyn Fn(&mut IngestPolicy) -> Result<(), NodeError> + Send + Sync),
    ) -> Result<(), NodeError> {
        let deadline = Instant::now() + DEADLINE;
        while Instant::now() < deadline {
            let (meta, id) = self.read_latest_meta(game).await?;
            let current = meta.game(game).and_then(|record| record.ingest_policy.clone());
            let current = current.unwrap_or_else(|| IngestPolicy { id: rand::random(), ..IngestPolicy::default() });
            let mut policy = current.clone();
            change(&mut policy)?;
            if self.local.cluster_version() >= ClusterVersion::V5 {
                mark_new_declarations(&current, &mut policy);
            }
            if policy == current {
                return Ok(());
            }
            policy.revision += 1;
            definition::check(&policy).map_err(NodeError::InvalidRequest)?;
            self.prepare_quarantine().await?;
            self.widen_columns(game, new_floats(&current, &policy)).await?;

            let revision = policy.revision;
            let set = SetIngestPolicy { game: id.0, policy: Some(policy) };
            match self.dispatcher.propose_meta(Body::SetIngestPolicy(set)).await?.result {
                None => return self.wait_for_policy(game, revision).await,
                Some(meta_outcome::Result::Rejected(rejection))
                    if rejection.reason() == Reason::IngestPolicyChanged => {}
                Some(_) => return Err(NodeError::NotFound(ObjectKind::Game, game.to_owned())),
            }
        }
        Err(NodeError::InvalidState(format!("other clients keep changing the ingest policy of game {game:?}; retry")))
    }

    /// Makes the columns of `properties` floats, as the first value with a fraction would. A column that has more than
    /// integers stays as it is.
    async fn widen_columns(&self, game: &str, mut properties: Vec<String>) -> Result<(), NodeError> {
        if properties.is_empty() {
            return Ok(());
        }
        let views = self.reads.game_views(game).await?;
        let (shard, range) = (views[0].shard(), views[0].range());
        let columns = blocking(move || view::Catalog::of(&views)).await??;
        properties.retain(|name| columns.get(name).is_none_or(|column| column.column_type == ColumnType::Int));
        if properties.is_empty() {
            return Ok(());
        }

        // A column's type follows from the kinds in all shards, so one of them is enough.
        let fraction = check_profiles(r#"{"":0.5}"#).map_err(|error| NodeError::Internal(error.to_string()))?[0].1;
        let properties = properties.into_iter().map(|name| PropertyKinds { name, kinds: fraction.bits() }).collect();
        let append = AppendEvents { range: Some(range.into()), properties, ..AppendEvents::default() };
        let outcome = self.dispatcher.propose(shard, command::Body::Append(append)).await?;
        match outcome.result {
            Some(outcome::Result::Appended(_)) => Ok(()),
            _ => Err(NodeError::Unavailable { shard, reason: DriverError::NotReady("it has been split meanwhile") }),
        }
    }

    /// Waits until this node's router, from which writes take the policy, has at least `revision`.
    async fn wait_for_policy(&self, game: &str, revision: u64) -> Result<(), NodeError> {
        let has_revision = |router: &Arc<Router>| {
            router.game(game).is_none_or(|routed| {
                routed.record.ingest_policy.as_ref().map_or(0, |policy| policy.revision) >= revision
            })
        };
        let mut router = self.local.router_watch().subscribe();
        let has_arrived = timeout(DEADLINE, router.wait_for(has_revision)).await.is_ok();
        if has_arrived { Ok(()) } else { Err(NodeError::OutcomeUnknown { shard: ShardId(META_GROUP) }) }
    }

    /// Creates the system game, and makes it remember event ids for longer than it retains events. A retry of any age
    /// then cannot quarantine an event again.
    pub(crate) async fn prepare_quarantine(self: &Arc<Self>) -> Result<(), NodeError> {
        self.ensure_system_game().await?;
        if self.local.meta().game(SYSTEM_GAME).is_some_and(|game| game.event_id_window_ms == EVENT_ID_WINDOW_MS_MAX) {
            return Ok(());
        }
        let event_id_window_ms = Some(EVENT_ID_WINDOW_MS_MAX);
        let alter = AlterGame { name: SYSTEM_GAME.to_owned(), events_retention_ms: None, event_id_window_ms };
        self.alter_game(alter).await.map(drop)
    }
}
