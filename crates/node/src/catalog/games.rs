//! Creating, altering, listing and dropping games.

use std::{collections::BTreeSet, sync::Arc};

use futures::{StreamExt, TryStreamExt};
use galoo_cluster::balance::groups_to_fill;
use galoo_cluster::{META_GROUP, meta::MetaState};
use galoo_proto::{
    ClusterVersion, GameId, ShardId,
    admin::ConfigureGameRequest,
    command::{SetEventIdWindow, command},
    limits::{EVENT_ID_WINDOW_MS_DEFAULT, GAME_SHARDS_MAX, GROUP_SHARDS_MAX},
    meta::{
        AlterGame, ConfigureGame, CreateGame, DropGame, GameRecord, MetaOutcome, meta_command::Body, meta_outcome,
        rejection::Reason,
    },
    record::ShardState,
    topic::SYSTEM_GAME,
    validate::{self, Invalid},
};

use super::replicas::check_replicas;
use crate::{Catalog, NodeError, ObjectKind, node::DEADLINE};

/// Default number of shards of a game.
pub(crate) const DEFAULT_SHARDS: u32 = 8;
/// Maximum default number of Raft groups of a game. With more shards than this, shards share groups.
const DEFAULT_GROUPS_MAX: u32 = 64;
/// Maximum concurrent readiness probes to the leaders of a new game's groups.
const CONCURRENT_PROBES_MAX: usize = 64;
/// An error message shows this much of an unknown zone.
const ZONE_CHARS_SHOWN: usize = 64;

impl Catalog {
    /// Creates a game. Returns once its shards accept writes.
    ///
    /// A value of 0 for `shards`, `replicas` or `groups` selects the default.
    pub async fn create_game(
        self: &Arc<Self>,
        name: &str,
        shards: u32,
        replicas: u32,
        groups: u32,
    ) -> Result<GameRecord, NodeError> {
        validate::game_name(name)?;
        self.create_any_game(name, shards, replicas, groups).await
    }

    /// Like [`Self::create_game`], without the check of the name.
    pub(crate) async fn create_any_game(
        self: &Arc<Self>,
        name: &str,
        shards: u32,
        replicas: u32,
        groups: u32,
    ) -> Result<GameRecord, NodeError> {
        let has_default_shards = shards == 0;
        let shards = if has_default_shards { DEFAULT_SHARDS } else { shards };
        if shards > GAME_SHARDS_MAX {
            let count = shards as usize;
            let max = GAME_SHARDS_MAX as usize;
            return Err(Invalid::Count { field: "shards", count, min: 1, max }.into());
        }
        // The replicas depend on the nodes, and the local meta state may lack one that has just joined.
        self.dispatcher.wait_for_barrier(ShardId(META_GROUP)).await?;
        let grows = replicas == 0 && self.local.cluster_version() >= ClusterVersion::V5;
        let replicas = if replicas == 0 { self.default_replicas() } else { replicas };
        check_replicas(replicas)?;
        let groups = match groups {
            // A transaction within one group is a single command, so a game starts with few. The balancer adds more.
            0 if has_default_shards && self.local.cluster_version() >= ClusterVersion::V5 => {
                groups_to_fill(self.active_nodes(), replicas as usize).min(shards as usize) as u32
            }
            0 => shards.min(DEFAULT_GROUPS_MAX),
            groups => groups,
        };
        let min = shards.div_ceil(GROUP_SHARDS_MAX);
        let max = shards;
        if !(min..=max).contains(&groups) {
            let [count, min, max] = [groups, min, max].map(|count| count as usize);
            return Err(Invalid::Count { field: "groups", count, min, max }.into());
        }
        // Otherwise a node that has just stopped could get the only replica of a shard.
        self.wait_for_probes().await;
        let create = CreateGame { name: name.to_owned(), shards, replicas, groups };
        let game = game(name, self.dispatcher.propose_meta(self.with_placement(create, grows)?).await?)?;
        self.wait_for_game(name).await?;
        Ok(game)
    }

    /// Changes a game's retention or event id window.
    ///
    /// Shard leaders drop expired events in the background. Every shard has the new event id window when this returns.
    pub async fn alter_game(self: &Arc<Self>, alter: AlterGame) -> Result<GameRecord, NodeError> {
        let name = alter.name.clone();
        let window_ms = alter.event_id_window_ms;
        alter.events_retention_ms.map_or(Ok(()), validate::events_retention)?;
        window_ms.map_or(Ok(()), validate::event_id_window)?;
        let game = game(&name, self.dispatcher.propose_meta(Body::AlterGame(alter)).await?)?;
        if let Some(window_ms) = window_ms {
            self.propagate(&name, &[command::Body::SetEventIdWindow(self.windows(window_ms))]).await?;
        }
        Ok(game)
    }

    /// Protects a game, or names the zone of its leaders.
    pub async fn configure_game(self: &Arc<Self>, request: ConfigureGameRequest) -> Result<GameRecord, NodeError> {
        let ConfigureGameRequest { game: name, protected, leader_zone } = request;
        if let Some(zone) = leader_zone.as_ref().filter(|zone| !zone.is_empty()) {
            // A mistyped zone would otherwise have no effect and no error.
            let (meta, _) = self.read_latest_meta(&name).await?;
            let zones: BTreeSet<&str> =
                meta.nodes().map(|node| node.zone.as_str()).filter(|zone| !zone.is_empty()).collect();
            if !zones.contains(zone.as_str()) {
                let zone: String = zone.chars().take(ZONE_CHARS_SHOWN).collect();
                return Err(NodeError::InvalidRequest(format!("no node is in zone {zone:?}; the zones are {zones:?}")));
            }
        }
        let configure = ConfigureGame { game: name.clone(), protected, leader_zone, ..ConfigureGame::default() };
        game(&name, self.dispatcher.propose_meta(Body::ConfigureGame(configure)).await?)
    }

    /// Returns the windows of keys and ids in the shards of a game whose record has `window_ms`.
    fn windows(&self, window_ms: u64) -> SetEventIdWindow {
        let id_window_ms = match window_ms {
            _ if self.local.cluster_version() < ClusterVersion::V5 => 0,
            0 => EVENT_ID_WINDOW_MS_DEFAULT,
            _ => window_ms,
        };
        SetEventIdWindow { window_ms, id_window_ms }
    }

    /// Returns the command that sets a shard's windows of keys and ids, if they differ from its game's.
    pub(super) async fn missing_event_id_window(
        &self,
        game: GameId,
        shard: &ShardState,
    ) -> Result<Option<command::Body>, NodeError> {
        let current = SetEventIdWindow {
            window_ms: shard.event_ids.unwrap_or_default().window_ms,
            id_window_ms: shard.id_slices.unwrap_or_default().window_ms,
        };
        let differs = || {
            let wanted = self.windows(self.local.meta().game_with_id(game)?.event_id_window_ms);
            (current != wanted).then_some(command::Body::SetEventIdWindow(wanted))
        };
        if differs().is_none() {
            return Ok(None);
        }
        // The shard may have a change that this node's meta replica has not applied yet.
        self.dispatcher.wait_for_barrier(ShardId(META_GROUP)).await?;
        Ok(differs())
    }

    /// Returns the meta state after a linearizable read barrier, and the id of `game` in it.
    pub(crate) async fn read_latest_meta(&self, game: &str) -> Result<(Arc<MetaState>, GameId), NodeError> {
        self.dispatcher.wait_for_barrier(ShardId(META_GROUP)).await?;
        let meta = self.local.meta_watch().borrow().clone();
        let game = meta.game(game).ok_or_else(|| NodeError::NotFound(ObjectKind::Game, game.to_owned()))?;
        let id = GameId(game.id);
        Ok((meta, id))
    }

    /// Returns a game's event retention in milliseconds, and the time at which it starts. A retention of 0 means
    /// forever.
    pub fn events_retention_ms(&self, game: GameId) -> (u64, u64) {
        let meta = self.local.meta_watch().borrow();
        let record = meta.games().find(|record| record.id == game.0);
        record.map_or((0, 0), |record| (record.events_retention_ms, record.retention_starts_ms))
    }

    /// Drops a game and all its data.
    pub async fn drop_game(self: &Arc<Self>, name: &str) -> Result<GameRecord, NodeError> {
        if name == SYSTEM_GAME {
            return Err(NodeError::InvalidRequest(format!(
                "game {name:?} stores topics and pipes, and cannot be dropped"
            )));
        }
        let game = game(name, self.dispatcher.propose_meta(Body::DropGame(DropGame { name: name.to_owned() })).await?)?;
        let mut router = self.local.router_watch().subscribe();
        let gone = router.wait_for(|router| router.game(name).is_none());
        let _ = tokio::time::timeout(DEADLINE, gone).await;
        Ok(game)
    }

    /// Returns all games, sorted by name.
    pub fn games(&self) -> Vec<GameRecord> {
        self.local.meta_watch().borrow().games().cloned().collect()
    }

    /// Waits until this node can route to the game and each of its groups has a leader that accepts writes.
    async fn wait_for_game(&self, name: &str) -> Result<(), NodeError> {
        let game = self.dispatcher.game(name).await?;
        // A leader that serves a read index has committed an entry in its own term, so it accepts writes.
        let groups: BTreeSet<_> = game.shards.iter().map(|(shard, _)| self.local.group(shard)).collect();
        let led = groups.into_iter().map(|group| self.dispatcher.read_index(ShardId(group.0)));
        futures::stream::iter(led)
            .buffer_unordered(CONCURRENT_PROBES_MAX)
            .try_for_each(|_| std::future::ready(Ok(())))
            .await
    }
}

pub(super) fn protected_error(name: &str) -> NodeError {
    NodeError::InvalidState(format!(
        "game {name:?} is protected from a drop and from a shorter retention; `galoo game alter {name} --protected \
         false` removes the protection"
    ))
}

pub(crate) fn game(name: &str, outcome: MetaOutcome) -> Result<GameRecord, NodeError> {
    match outcome.result {
        Some(meta_outcome::Result::Game(game)) => Ok(game),
        Some(meta_outcome::Result::Rejected(rejection)) => {
            let limit = rejection.limit;
            let found = rejection.found;
            Err(match rejection.reason() {
                Reason::GameExists => NodeError::Exists(ObjectKind::Game, name.to_owned()),
                Reason::GameUnknown => NodeError::NotFound(ObjectKind::Game, name.to_owned()),
                Reason::GameIsProtected => protected_error(name),
                Reason::TooManyGames => {
                    NodeError::InvalidState(format!("too many games: the cluster has {found}; the limit is {limit}"))
                }
                Reason::TooFewNodes => {
                    NodeError::InvalidState(format!("replicas is {limit}; the cluster has {found} nodes"))
                }
                Reason::TooManyShards => NodeError::InvalidState(format!(
                    "too many shards: the cluster would have {found}; the limit is {limit}"
                )),
                Reason::NodeUnknown => NodeError::ObjectMissing(format!("the cluster has no node n{found}")),
                Reason::ReplicasChanged => {
                    NodeError::InvalidState("a node was drained or removed concurrently; retry".to_owned())
                }
                Reason::Unspecified
                | Reason::RollupExists
                | Reason::RollupUnknown
                | Reason::RollupIsChanging
                | Reason::TableExists
                | Reason::TooManyRollups
                | Reason::FamilyUnknown
                | Reason::TooManyFamilies
                | Reason::LeaderboardExists
                | Reason::LeaderboardUnknown
                | Reason::TooManyLeaderboards
                | Reason::TopicExists
                | Reason::TopicUnknown
                | Reason::TooManyTopics
                | Reason::TooManyPartitions
                | Reason::PartitionsFixed
                | Reason::TopicInUse
                | Reason::PipeExists
                | Reason::PipeUnknown
                | Reason::TooManyPipes
                | Reason::TooManyGrants
                | Reason::IngestPolicyChanged
                | Reason::PropertyUnknown
                | Reason::InvariantUnknown
                | Reason::TooManyInvariants
                | Reason::IdsTaken
                | Reason::ViewUnknown
                | Reason::TooManyViews
                | Reason::UserExists
                | Reason::UserUnknown
                | Reason::TooManyUsers
                | Reason::ApiKeyUnknown
                | Reason::TooManyApiKeys
                | Reason::EntityKindExists
                | Reason::EntityKindUnknown
                | Reason::IndexExists
                | Reason::IndexUnknown
                | Reason::TooManyIndexes
                | Reason::TableIsRead
                | Reason::TableChanged
                | Reason::TooManyTables
                | Reason::TablesTooLarge
                | Reason::ViewInvalid
                | Reason::TooManyProperties
                | Reason::TooManyNodes
                | Reason::NodeIsRemoved
                | Reason::NodeTooOld
                | Reason::NodeUnchecked
                | Reason::ShardUnknown
                | Reason::ReplicasInvalid
                | Reason::ShardIsBusy
                | Reason::ReplicaIsLeaving
                | Reason::ShardIsFellow
                | Reason::MergeInvalid
                | Reason::MergeUnknown
                | Reason::TokenInvalid
                | Reason::SplitUnknown => NodeError::InvalidState(
                    "the cluster rejected the request for a reason unknown to this version".to_owned(),
                ),
            })
        }
        Some(
            meta_outcome::Result::Node(_)
            | meta_outcome::Result::Rollup(_)
            | meta_outcome::Result::Family(_)
            | meta_outcome::Result::Leaderboards(_)
            | meta_outcome::Result::Topic(_)
            | meta_outcome::Result::Broker(_)
            | meta_outcome::Result::Pipe(_)
            | meta_outcome::Result::Document(_)
            | meta_outcome::Result::Access(_)
            | meta_outcome::Result::Backup(_)
            | meta_outcome::Result::Properties(_)
            | meta_outcome::Result::View(_)
            | meta_outcome::Result::ApiKey(_)
            | meta_outcome::Result::Version(_)
            | meta_outcome::Result::User(_),
        )
        | Some(meta_outcome::Result::Shard(_))
        | None => Err(NodeError::OutcomeUnknown { shard: ShardId(META_GROUP) }),
    }
}
