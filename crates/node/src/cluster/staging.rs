//! The cluster's side of a restore: hidden games that are filled, replicated and then published.
//!
//! ```text
//! stage       the meta group has the game under a hidden name, and each of its groups has one voter
//! install     that node fills a keyspace and starts the group's log after it, like the child of a split
//! replicate   ordinary membership changes copy the groups to their final nodes
//! publish     one meta command gives the games their names
//! ```
//!
//! Until the last step, dropping the hidden games undoes everything. A keyspace that a crash leaves without a group is
//! removed at the next start.

mod documents;

use std::{collections::BTreeMap, sync::Arc, time::Duration};

use galoo_cluster::{
    machine::Machine,
    meta::{MetaState, range},
    placement::spread::Candidates,
    replicas::record_of,
};
use galoo_consensus::{GroupId, log_store::LogStore};
use galoo_proto::{
    GameId, Keyspace, NodeId, ShardId, Token, TokenRange,
    command::{ForgetPlayer, command, outcome},
    meta::{
        ChangeLookupTables, CreateView, DropGame, GameRecord, LookupChange, MetaOutcome, PublishGames, ResumeRetention,
        StageGame, meta_command::Body, meta_outcome, rejection::Reason,
    },
};
use galoo_storage::{
    shard::{Child, RESTORED_INDEX, Shard},
    snapshot::{Export, Import},
};
use tracing::{debug, info};

use crate::{
    Catalog, Clock, Dispatcher, LocalNode, NodeError, ObjectKind, Placement, Transfers, blocking,
    cluster::placement::members::refusal, error::unexpected, node::DEADLINE,
};

/// Maximum attempts of an idempotent meta command whose outcome is unknown or that found no leader.
const ATTEMPTS_MAX: u32 = 5;
/// Delay before the next attempt.
const ATTEMPT_DELAY: Duration = Duration::from_millis(200);

fn rejection(outcome: &MetaOutcome) -> Option<Reason> {
    match &outcome.result {
        Some(meta_outcome::Result::Rejected(rejection)) => Some(rejection.reason()),
        _ => None,
    }
}

fn discarded() -> NodeError {
    NodeError::ObjectMissing("the restored data was discarded by another restore or by an operator".to_owned())
}

/// Creates, fills, replicates and publishes the hidden games of a restore.
pub struct Staging {
    local: Arc<LocalNode>,
    clock: Arc<Clock>,
    dispatcher: Arc<Dispatcher>,
    catalog: Arc<Catalog>,
    transfers: Arc<Transfers>,
    placement: Arc<Placement>,
}

impl Staging {
    pub(crate) fn new(
        local: &Arc<LocalNode>,
        clock: &Arc<Clock>,
        dispatcher: &Arc<Dispatcher>,
        catalog: &Arc<Catalog>,
        transfers: &Arc<Transfers>,
        placement: &Arc<Placement>,
    ) -> Arc<Self> {
        Arc::new(Self {
            local: local.clone(),
            clock: clock.clone(),
            dispatcher: dispatcher.clone(),
            catalog: catalog.clone(),
            transfers: transfers.clone(),
            placement: placement.clone(),
        })
    }

    async fn propose_idempotent(self: &Arc<Self>, body: Body) -> Result<MetaOutcome, NodeError> {
        for _ in 1..ATTEMPTS_MAX {
            match self.dispatcher.propose_meta(body.clone()).await {
                Err(NodeError::OutcomeUnknown { .. } | NodeError::Unavailable { .. } | NodeError::Busy { .. }) => {}
                outcome => return outcome,
            }
            tokio::time::sleep(ATTEMPT_DELAY).await;
        }
        self.dispatcher.propose_meta(body).await
    }

    /// Returns the number of nodes that can take a replica.
    pub fn live_node_count(&self) -> usize {
        Candidates::new(&self.local.meta(), &self.clock.unreachable_nodes()).live().len()
    }

    /// Adds a hidden game. Returns false if one of its ids is no longer free.
    pub async fn stage_game(self: &Arc<Self>, stage: StageGame) -> Result<bool, NodeError> {
        let outcome = self.propose_idempotent(Body::StageGame(stage)).await?;
        self.catalog.refresh_meta().await?;
        match rejection(&outcome) {
            None => Ok(true),
            Some(Reason::IdsTaken) => Ok(false),
            Some(Reason::TooManyGames) => Err(NodeError::InvalidState("the cluster has too many games".to_owned())),
            Some(_) => Err(refusal(&outcome)),
        }
    }

    /// Copies the schemas, tables and views of `game` in `source` to the staged game with the hidden name `staged`.
    pub async fn stage_tables(
        self: &Arc<Self>,
        staged: &str,
        source: &MetaState,
        game: GameId,
    ) -> Result<(), NodeError> {
        let failed = |name: &str, reason: Reason| {
            NodeError::InvalidState(format!("cannot restore the table or view {name:?}: {}", reason.as_str_name()))
        };
        if let Some(namespace) = source.namespace(game) {
            let namespace = Some((**namespace).clone());
            let change =
                galoo_proto::meta::ChangeRelations { game: staged.to_owned(), namespace, ..Default::default() };
            if let Some(reason) = rejection(&self.propose_idempotent(Body::ChangeRelations(change)).await?) {
                return Err(NodeError::InvalidState(format!("cannot restore the schemas: {}", reason.as_str_name())));
            }
        }
        for table in source.lookup_tables(game) {
            let change =
                LookupChange { name: table.name.clone(), expected_revision: 0, table: Some((**table).clone()) };
            let change = ChangeLookupTables { game: staged.to_owned(), changes: vec![change] };
            if let Some(reason) = rejection(&self.propose_idempotent(Body::ChangeLookupTables(change)).await?) {
                return Err(failed(&table.name, reason));
            }
        }
        let mut left: BTreeMap<_, _> = source.views(game).map(|view| (view.name.clone(), view.clone())).collect();
        // A view follows those that it reads.
        while let Some(view) =
            left.values().find(|view| view.reads.iter().all(|read| !left.contains_key(read))).cloned()
        {
            left.remove(&view.name);
            let name = view.name.clone();
            let create = CreateView { game: staged.to_owned(), view: Some(view), replace: true };
            if let Some(reason) = rejection(&self.propose_idempotent(Body::CreateView(create)).await?) {
                return Err(failed(&name, reason));
            }
        }
        left.keys().next().map_or(Ok(()), |name| Err(failed(name, Reason::ViewInvalid)))
    }

    /// Starts a staged group on this node from the snapshot of its shards.
    pub async fn install_group(
        self: &Arc<Self>,
        game: GameId,
        group: ShardId,
        export: Export,
    ) -> Result<(), NodeError> {
        let staging = self.clone();
        let keyspace = Keyspace(self.local.reserve_keyspaces());
        let fill = move || {
            let mut import =
                Import::new(staging.local.engine().clone(), keyspace, Some(staging.local.files().clone()))?;
            while let Some(cursor) = import.cursor() {
                staging.local.disk_capacity().map_err(crate::CapacityError::Disk)?;
                let block = export.block(cursor)?;
                import.take(&block)?;
            }
            import.finish_shard(group, RESTORED_INDEX)?;
            Ok(Shard::open(
                staging.local.engine().clone(),
                staging.local.files().clone(),
                keyspace,
                group,
                game,
                TokenRange::FULL,
            )?)
        };
        let installed = async {
            let filled: Result<Shard, NodeError> = blocking(fill).await?;
            let machine = Machine::Shard(Box::new(filled?));
            self.local.meta().shard(group).ok_or_else(discarded)?;
            let nodes = vec![self.local.identity().node().0];
            let record = record_of(&Child { shard: group, keyspace, index: RESTORED_INDEX, nodes });
            let opened = self.local.driver().open(GroupId(group.0), Some(record), machine).await;
            opened.map_err(|failure| NodeError::Internal(format!("cannot open {group}: {failure}")))
        };
        let installed = installed.await;
        if installed.is_err() && self.local.log().record(GroupId(group.0)).is_ok_and(|record| record.is_none()) {
            self.transfers.remove_keyspace(keyspace);
        }
        installed
    }

    /// Starts the membership changes that a staged game still needs. Returns the number of its groups that have their
    /// full replication, and the number of all its groups.
    ///
    /// The groups are placed as the [new groups](Candidates::of_new_group) with the numbers from `first_number` on.
    pub async fn replicate_staged(
        self: &Arc<Self>,
        game: GameId,
        first_number: usize,
    ) -> Result<(usize, usize), NodeError> {
        let meta = self.local.meta();
        let replicas = meta.game_with_id(game).ok_or_else(discarded)?.replicas as usize;
        let unreachable = self.clock.unreachable_nodes();
        let candidates = Candidates::new(&meta, &unreachable);
        let live = candidates.live().len();
        let mut done = 0;
        let mut all = 0;
        for shard in meta.shards().filter(|shard| shard.game == game.0 && shard.group == 0) {
            let number = first_number + all;
            all += 1;
            let is_moving = !shard.wanted.is_empty();
            let is_placed = shard.voters.len() == replicas && (shard.generation > 0 || shard.parent != 0);
            // The balancer ignores staged games, so a move to a node that has died gets its new target here.
            let is_stuck = shard.wanted.iter().any(|node| unreachable.contains(&NodeId(*node)));
            if (is_moving && !is_stuck) || live < replicas {
                continue;
            }
            let target = candidates.of_new_group(number, replicas);
            if !is_moving && (is_placed || target == shard.voters) {
                done += 1;
            } else if let Err(failure) = self.placement.set_replicas(ShardId(shard.id), target).await {
                debug!(shard = shard.id, %failure, "cannot place a restored shard yet");
            }
        }
        Ok((done, all))
    }

    /// Erases a player in a staged game.
    pub async fn forget_in_staged(self: &Arc<Self>, game: GameId, player: &str) -> Result<(), NodeError> {
        let meta = self.local.meta();
        let owner = meta.shards().find(|shard| shard.game == game.0 && range(shard).contains(Token::of(player)));
        let (shard, range) = owner.map(|shard| (ShardId(shard.id), range(shard))).ok_or_else(discarded)?;
        let discards_late_events = self.local.cluster_version() >= galoo_proto::ClusterVersion::V5;
        let forget = ForgetPlayer {
            range: Some(range.into()),
            player_id: player.to_owned(),
            discards_late_events,
            refuses_alias: false,
        };
        let outcome = self.dispatcher.propose(shard, command::Body::ForgetPlayer(forget)).await?;
        match outcome.result {
            Some(outcome::Result::PlayerForgotten(_)) => Ok(()),
            _ => Err(unexpected(shard, &outcome)),
        }
    }

    /// Publishes staged games once each of their groups has a leader. Returns when this node routes to them.
    pub async fn publish_games(self: &Arc<Self>, publish: PublishGames) -> Result<(), NodeError> {
        let meta = self.local.meta();
        let games = publish.games.clone();
        for shard in meta.shards().filter(|shard| shard.group == 0 && games.iter().any(|game| game.id == shard.game)) {
            self.dispatcher.read_index(ShardId(shard.id)).await?;
        }
        let refused = |reason: &str| Err(NodeError::ObjectExists(format!("{reason} was created during the restore")));
        match rejection(&self.propose_idempotent(Body::PublishGames(publish)).await?) {
            None => {}
            Some(Reason::GameExists) => return refused("a game with the same name"),
            Some(Reason::TopicExists) => return refused("a topic, source, sink or alert"),
            Some(_) => return Err(discarded()),
        }
        let mut router = self.local.router_watch().subscribe();
        let routed = router.wait_for(|router| {
            games.iter().all(|named| router.game(&named.name).is_some_and(|game| game.record.id == named.id))
        });
        // The games are published, so a failed wait must not look like a failed restore.
        let _ = tokio::time::timeout(DEADLINE, routed).await;
        Ok(())
    }

    /// Drops the staged games whose restoring node `is_abandoned`.
    pub async fn discard_staged(self: &Arc<Self>, is_abandoned: impl Fn(NodeId) -> bool) -> Result<(), NodeError> {
        let node_of = |game: &GameRecord| NodeId(game.restored.as_ref().map_or(0, |restored| restored.staging_node));
        let meta = self.local.meta();
        let names: Vec<_> =
            meta.staged_games().filter(|game| is_abandoned(node_of(game))).map(|game| game.name.clone()).collect();
        for name in names {
            // A published game no longer has its hidden name.
            self.propose_idempotent(Body::DropGame(DropGame { name: name.clone() })).await?;
            info!(game = name, "discarded the data of an unfinished restore");
        }
        Ok(())
    }

    /// Returns the games whose retention a restore has paused.
    pub fn games_with_paused_retention(&self) -> Vec<GameRecord> {
        let is_paused = |game: &&GameRecord| game.restored.as_ref().is_some_and(|restored| restored.retention_paused);
        self.local.meta().games().filter(is_paused).cloned().collect()
    }

    /// Resumes the retention of a restored game.
    pub async fn resume_retention(self: &Arc<Self>, game: &GameRecord) -> Result<(), NodeError> {
        match rejection(&self.propose_idempotent(Body::ResumeRetention(ResumeRetention { game: game.id })).await?) {
            None => self.catalog.refresh_meta().await,
            Some(_) => Err(NodeError::NotFound(ObjectKind::Game, game.name.clone())),
        }
    }
}
