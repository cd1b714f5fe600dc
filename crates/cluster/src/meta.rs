//! The meta group's state: games with their shards, rollups, views and declarations, and the cluster's nodes and users.
//!
//! The state is a set of records, each a key and a protobuf message. [`MetaState::apply`] updates the state in memory
//! and returns the changed records, which the caller writes in one batch with the applied index.

mod access;
mod api_keys;
mod backups;
mod capacity;
mod documents;
mod entity_kinds;
mod games;
mod indexes;
mod ingest_policy;
mod leaderboards;
mod lookups;
pub(crate) mod members;
mod merges;
mod player_tokens;
mod property_indexes;
mod publications;
mod recovery;
mod relations;
mod restores;
mod rollups;
mod schedules;
mod splits;
mod state_rules;
mod topics;
mod users;
mod version;
mod views;

use std::{collections::BTreeMap, sync::Arc};

use galoo_proto::{
    ClusterVersion, GameId, Hlc, NodeId, RollupId, ShardId,
    limits::{DECLARED_PROPERTIES_MAX, FAMILIES_MAX},
    meta::{
        DeclareProperty, DefineFamily, DropFamily, FamilyRecord, GameRecord, LookupRecord, LookupTable, MetaCommand,
        MetaOutcome, NextIds, NodeRecord, PropertiesRecord, Rejection, RollupRecord, ShardRecord, UserRecord,
        VersionRecord, ViewDefinition, ViewRecord, meta_command::Body, meta_outcome, rejection::Reason,
    },
    value::{FamilyDefinition, PropertyDeclarations, ValueKind},
};
use prost::Message;

use self::rollups::rollup_id;
pub use self::{
    backups::BACKUP,
    members::{group, wanted},
    merges::merging,
    player_tokens::PlayerTokens,
    splits::{first_range, range, split_off},
};

/// The newest [`MetaCommand`] format that this binary supports.
pub const FORMAT_VERSION: u32 = ClusterVersion::NEWEST.meta_format();

/// The cluster metadata that the meta group replicates.
#[derive(Clone, Debug, Default, PartialEq)]
pub struct MetaState {
    games: BTreeMap<String, GameRecord>,
    shards: BTreeMap<ShardId, ShardRecord>,
    nodes: BTreeMap<NodeId, NodeRecord>,
    rollups: BTreeMap<RollupId, RollupRecord>,
    /// Declared families, by game and name.
    families: BTreeMap<(GameId, String), FamilyDefinition>,
    /// Leaderboards, by game.
    leaderboards: BTreeMap<GameId, galoo_proto::value::Leaderboards>,
    /// Declared properties, by game.
    properties: BTreeMap<GameId, PropertyDeclarations>,
    /// Views, by game and name.
    views: BTreeMap<(GameId, String), ViewDefinition>,
    /// Schemas and comments, by game. Copies of the state share them.
    namespaces: BTreeMap<GameId, Arc<galoo_proto::meta::Namespace>>,
    /// Lookup tables, by game and name. Copies of the state share their rows.
    lookups: BTreeMap<(GameId, String), Arc<LookupTable>>,
    /// Users, by name.
    users: BTreeMap<String, UserRecord>,
    /// API keys, by id. Copies of the state share them.
    api_keys: Arc<BTreeMap<String, galoo_proto::meta::ApiKeyRecord>>,
    /// The signing secrets and revocations of player tokens, by game. Copies of the state share them.
    player_tokens: BTreeMap<GameId, Arc<PlayerTokens>>,
    /// Dashboards and saved queries. Copies of the state share them.
    documents: Arc<documents::Documents>,
    /// Grants and rate limits. Copies of the state share them.
    access: Arc<access::AccessRecords>,
    /// Topics, brokers and pipes.
    streaming: Arc<topics::Streaming>,
    /// The backup schedule, the running backup and pending erasures. Copies of the state share them.
    backups: Arc<backups::Backups>,
    next: NextIds,
    cluster_version: ClusterVersion,
    /// The number of commands that changed the state since it was loaded. Caches compare it to detect changes.
    version: u64,
}

/// The key and new value of a changed record. A value of `None` deletes the record.
pub type RecordChange = (Vec<u8>, Option<Vec<u8>>);

/// The reason why a stored record or a command cannot be decoded.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum MetaDecodeError {
    /// The bytes are malformed.
    #[error("cannot decode {kind}: {reason}")]
    Malformed {
        /// The kind of record or command.
        kind: &'static str,
        /// The decoder's error message.
        reason: String,
    },
    /// The command has a newer format than this binary supports.
    #[error("meta command has format version {found}, but this binary supports up to {FORMAT_VERSION}; upgrade Galoo")]
    Newer {
        /// The command's format version.
        found: u32,
    },
    /// The cluster version is newer than this binary supports.
    #[error("the cluster is at version {0}, but this binary supports up to {newest}; upgrade Galoo", newest = ClusterVersion::NEWEST)]
    NewerCluster(ClusterVersion),
}

const GAME: &[u8] = b"game/";
const SHARD: &[u8] = b"shard/";
const NODE: &[u8] = b"node/";
const ROLLUP: &[u8] = b"rollup/";
const FAMILY: &[u8] = b"family/";
const LEADERBOARDS: &[u8] = b"leaderboards/";
const PROPERTIES: &[u8] = b"properties/";
const VIEW: &[u8] = b"view/";
const LOOKUP: &[u8] = b"lookup/";
const USER: &[u8] = b"user/";
const NEXT: &[u8] = b"next";
const VERSION: &[u8] = b"version";

fn key(prefix: &[u8], id: &[u8]) -> Vec<u8> {
    [prefix, id].concat()
}

fn decode<M: Message + Default>(kind: &'static str, bytes: &[u8]) -> Result<M, MetaDecodeError> {
    M::decode(bytes).map_err(|error| MetaDecodeError::Malformed { kind, reason: error.to_string() })
}

impl MetaState {
    /// Rebuilds the state from its records, given in any order.
    pub fn load<'a>(records: impl IntoIterator<Item = (&'a [u8], &'a [u8])>) -> Result<Self, MetaDecodeError> {
        let mut state = Self::default();
        for (key, value) in records {
            if key.starts_with(GAME) {
                let game: GameRecord = decode("game", value)?;
                state.games.insert(game.name.clone(), game);
            } else if key.starts_with(SHARD) {
                let shard: ShardRecord = decode("shard", value)?;
                state.shards.insert(ShardId(shard.id), shard);
            } else if key.starts_with(NODE) {
                let node: NodeRecord = decode("node", value)?;
                state.nodes.insert(NodeId(node.id), node);
            } else if key.starts_with(ROLLUP) {
                let rollup: RollupRecord = decode("rollup", value)?;
                state.rollups.insert(rollup_id(&rollup), rollup);
            } else if key.starts_with(LEADERBOARDS) {
                let record: galoo_proto::meta::LeaderboardsRecord = decode("leaderboards", value)?;
                state.leaderboards.insert(GameId(record.game), record.declared.unwrap_or_default());
            } else if key.starts_with(FAMILY) {
                let record: FamilyRecord = decode("family", value)?;
                let family = record.family.unwrap_or_default();
                state.families.insert((GameId(record.game), family.name.clone()), family);
            } else if key.starts_with(PROPERTIES) {
                let record: PropertiesRecord = decode("properties", value)?;
                state.properties.insert(GameId(record.game), record.declared.unwrap_or_default());
            } else if key.starts_with(VIEW) {
                let record: ViewRecord = decode("view", value)?;
                let view = record.view.unwrap_or_default();
                state.views.insert((GameId(record.game), view.name.clone()), view);
            } else if key.starts_with(relations::NAMESPACE) {
                state.load_namespace(value)?;
            } else if key.starts_with(LOOKUP) {
                let record: LookupRecord = decode("lookup table", value)?;
                let table = record.table.unwrap_or_default();
                state.lookups.insert((GameId(record.game), table.name.clone()), Arc::new(table));
            } else if key.starts_with(USER) {
                let user: UserRecord = decode("user", value)?;
                state.users.insert(user.name.clone(), user);
            } else if key.starts_with(api_keys::API_KEY) {
                let record: galoo_proto::meta::ApiKeyRecord = decode("API key", value)?;
                Arc::make_mut(&mut state.api_keys).insert(record.id.clone(), record);
            } else if key.starts_with(player_tokens::TOKENS) {
                state.load_player_tokens(key, value)?;
            } else if key.starts_with(documents::DOCUMENT) {
                state.load_document(value)?;
            } else if key.starts_with(access::ACCESS) {
                state.put_access(decode("access record", value)?);
            } else if key.starts_with(BACKUP) {
                Arc::make_mut(&mut state.backups).load(key, value)?;
            } else if key == NEXT {
                state.next = decode("next ids", value)?;
            } else if key == VERSION {
                let record: VersionRecord = decode("cluster version", value)?;
                state.cluster_version = version::supported(record.version)?;
            } else {
                Arc::make_mut(&mut state.streaming).load(key, value)?;
            }
        }
        Ok(state)
    }

    /// Returns the initial records of a cluster that is bootstrapped with `nodes`.
    pub fn initial_records(nodes: impl IntoIterator<Item = NodeRecord>) -> Vec<RecordChange> {
        let record = |node: NodeRecord| (key(NODE, &node.id.to_be_bytes()), Some(node.encode_to_vec()));
        nodes.into_iter().map(record).collect()
    }

    /// Returns all games in name order, except [staged](Self::staged_games) ones.
    pub fn games(&self) -> impl Iterator<Item = &GameRecord> {
        self.games.values().filter(|game| !restores::is_staged(game))
    }

    /// Looks up a game by name.
    pub fn game(&self, name: &str) -> Option<&GameRecord> {
        self.games.get(name)
    }

    /// Returns all shards in id order.
    pub fn shards(&self) -> impl Iterator<Item = &ShardRecord> {
        self.shards.values()
    }

    /// Looks up a shard by id.
    pub fn shard(&self, shard: ShardId) -> Option<&ShardRecord> {
        self.shards.get(&shard)
    }

    /// Returns the primary shard of the group that `shard` belongs to. Its id is also the group's id.
    pub fn group_of(&self, shard: ShardId) -> ShardId {
        self.shards.get(&shard).map_or(shard, group)
    }

    /// Returns the other shards in the group whose primary shard is `first`.
    pub fn colocated_shards(&self, first: ShardId) -> impl Iterator<Item = &ShardRecord> {
        self.shards.values().filter(move |shard| shard.group == first.0)
    }

    /// Returns whether `shard` existed and has been dropped.
    ///
    /// A lagging state does not know newer shards, so a missing shard is not necessarily a dropped one.
    pub fn was_dropped(&self, shard: ShardId) -> bool {
        let is_planned = |other: &ShardRecord| other.planned.is_some_and(|planned| planned.shard == shard.0);
        shard.0 < self.next.shard && !self.shards.contains_key(&shard) && !self.shards.values().any(is_planned)
    }

    /// Returns a game's declared families in name order.
    pub fn families(&self, game: GameId) -> impl Iterator<Item = &FamilyDefinition> {
        self.families.range((game, String::new())..(GameId(game.0 + 1), String::new())).map(|(_, family)| family)
    }

    /// Looks up a declared family of a game.
    pub fn family(&self, game: GameId, name: &str) -> Option<&FamilyDefinition> {
        self.families.get(&(game, name.to_owned()))
    }

    /// Returns whether this state is recent enough to include all declarations up to `revision`.
    pub fn knows_family_revision(&self, revision: u64) -> bool {
        revision < self.next.family
    }

    /// Returns a game's property declarations, or `None` if it has never declared a property.
    pub fn properties(&self, game: GameId) -> Option<&PropertyDeclarations> {
        self.properties.get(&game)
    }

    /// Returns whether `other` has the same record, rollups, families and properties for `game`.
    pub fn defines_as(&self, other: &Self, game: &GameRecord) -> bool {
        let id = GameId(game.id);
        other.game(&game.name) == Some(game)
            && self.rollups(id).eq(other.rollups(id))
            && self.leaderboards(id) == other.leaderboards(id)
            && self.families(id).eq(other.families(id))
            && self.properties(id) == other.properties(id)
    }

    /// Returns all nodes in id order.
    pub fn nodes(&self) -> impl Iterator<Item = &NodeRecord> {
        self.nodes.values()
    }

    /// Looks up a node by id.
    pub fn node(&self, node: NodeId) -> Option<&NodeRecord> {
        self.nodes.get(&node)
    }

    /// Returns a counter that grows with every command that changes the state.
    pub fn version(&self) -> u64 {
        self.version
    }

    /// Applies an encoded command. Returns its outcome, which is the same on every replica, and the changed records.
    pub fn apply(&mut self, command: &[u8]) -> Result<(MetaOutcome, Vec<RecordChange>), MetaDecodeError> {
        let command: MetaCommand = decode("meta command", command)?;
        if command.version > FORMAT_VERSION {
            return Err(MetaDecodeError::Newer { found: command.version });
        }
        let (outcome, mut changes) = match command.body {
            None => (MetaOutcome::default(), Vec::new()),
            Some(Body::CreateGame(create)) => self.create_game(create, &[], 0),
            Some(Body::CreatePlacedGame(placed)) => {
                self.create_game(placed.game.unwrap_or_default(), &placed.groups, placed.wanted_replicas)
            }
            Some(Body::SetGameReplicas(set)) => self.set_game_replicas(&set),
            Some(Body::DeclareEntityKind(declare)) => self.declare_entity_kind(declare),
            Some(Body::DropEntityKind(drop)) => self.drop_entity_kind(&drop),
            Some(Body::DropGame(drop)) if self.game(&drop.name).is_some_and(is_protected) => {
                refused(Reason::GameIsProtected, 0, 0)
            }
            Some(Body::DropGame(drop)) => self.drop_game(&drop.name),
            Some(Body::ConfigureGame(configure)) => self.configure_game(configure, Hlc(command.hlc)),
            Some(Body::AlterGame(alter)) => self.alter_game(&alter),
            Some(Body::SetHistoryRetention(set)) => self.set_history_retention(&set),
            Some(Body::CreateIndex(create)) => self.create_index(create),
            Some(Body::DropIndex(drop)) => self.drop_index(&drop),
            Some(Body::SetIngestPolicy(set)) => self.set_ingest_policy(set),
            Some(Body::StageGame(stage)) => self.stage_game(stage),
            Some(Body::PublishGames(publish)) => self.publish_games(publish, Hlc(command.hlc)),
            Some(Body::ResumeRetention(resume)) => self.resume_retention(&resume),
            Some(Body::SetInvariant(set)) => self.set_invariant(set),
            Some(Body::DropInvariant(drop)) => self.drop_invariant(&drop),
            Some(Body::RecordPublication(record)) => self.record_publication(record),
            Some(Body::CreateRollup(create)) => self.create_rollup(create),
            Some(Body::DropRollup(drop)) => self.drop_rollup(&drop),
            Some(Body::EndRollup(end)) => self.end_rollup(&end),
            Some(Body::DefineFamily(define)) => self.define_family(define),
            Some(Body::DropFamily(drop)) => self.drop_family(drop),
            Some(Body::CreateLeaderboard(create)) => self.create_leaderboard(create),
            Some(Body::DropLeaderboard(drop)) => self.drop_leaderboard(&drop),
            Some(Body::DeclareProperty(declare)) => self.declare_property(declare),
            Some(Body::SetPropertyIndex(set)) => self.set_property_index(set),
            Some(Body::CreateView(create)) => self.create_view(create),
            Some(Body::DropViews(drop)) => self.drop_views(&drop),
            Some(Body::ChangeRelations(change)) => self.change_relations(change),
            Some(Body::ChangeLookupTables(change)) => self.change_lookup_tables(change),
            Some(Body::SetUser(set)) => self.set_user(set),
            Some(Body::DropUser(drop)) => self.drop_user(&drop.name),
            Some(Body::CreateApiKey(record)) => self.create_api_key(record, Hlc(command.hlc)),
            Some(Body::ChangeApiKey(change)) => self.change_api_key(&change, Hlc(command.hlc)),
            Some(Body::ChangePlayerTokens(change)) => self.change_player_tokens(change, Hlc(command.hlc)),
            Some(Body::ChangeDocument(change)) => self.change_document(change, Hlc(command.hlc)),
            Some(Body::SetApplication(set)) => self.set_application(set, Hlc(command.hlc)),
            Some(Body::ChangeAccess(change)) => self.change_access(change),
            Some(Body::ChangeBackups(change)) => self.change_backups(change, Hlc(command.hlc)),
            Some(Body::CreateTopic(topic)) => self.create_topic(topic, Hlc(command.hlc)),
            Some(Body::AlterTopic(alter)) => self.alter_topic(&alter),
            Some(Body::DropTopic(drop)) => self.drop_topic(&drop.name),
            Some(Body::SetBroker(broker)) => self.set_broker(broker),
            Some(Body::CreatePipe(pipe)) => self.create_pipe(pipe, Hlc(command.hlc)),
            Some(Body::AlterPipe(pipe)) => self.alter_pipe(pipe),
            Some(Body::SetPipePaused(set)) => self.set_pipe_paused(&set, Hlc(command.hlc)),
            Some(Body::DropPipe(drop)) => self.drop_pipe(&drop),
            Some(Body::UpdateNode(update)) => self.update_node(&update.node.unwrap_or_default()),
            Some(Body::AdmitNode(admit)) => self.admit_node(admit),
            Some(Body::SetNodeState(set)) => self.set_node_state(&set),
            Some(Body::SetReplicas(set)) => self.set_replicas(set),
            Some(Body::SettleReplicas(request)) => self.finalize_replicas(&request, command.version),
            Some(Body::ReplicaGone(gone)) => self.replica_gone(&gone),
            Some(Body::PlanSplit(plan)) => self.plan_split(&plan),
            Some(Body::SplitShard(split)) => self.split_shard(&split),
            Some(Body::CancelSplit(cancel)) => self.cancel_split(&cancel),
            Some(Body::PlanMerge(plan)) => self.plan_merge(&plan),
            Some(Body::DecideMerge(decide)) => self.decide_merge(&decide),
            Some(Body::CancelMerge(cancel)) => self.cancel_merge(&cancel),
            Some(Body::SettleMerge(request)) => self.finalize_merge(&request),
            Some(Body::RaiseVersion(raise)) => self.raise_version(version::supported(raise.version)?, &raise.nodes),
        };
        changes.extend(self.orphan_schedules());
        self.version += u64::from(!changes.is_empty());
        Ok((outcome, changes))
    }

    fn define_family(&mut self, define: DefineFamily) -> (MetaOutcome, Vec<RecordChange>) {
        let Some(game) = self.games.get(&define.game) else { return refused(Reason::GameUnknown, 0, 0) };
        let (game, mut family) = (GameId(game.id), define.family.unwrap_or_default());
        let family_key = (game, family.name.clone());
        let found = self.families(game).count();
        if found >= FAMILIES_MAX && !self.families.contains_key(&family_key) {
            return refused(Reason::TooManyFamilies, FAMILIES_MAX as u64, found as u64);
        }
        family.revision = self.next.family.max(1);
        self.next.family = family.revision + 1;
        let record = FamilyRecord { game: game.0, family: Some(family.clone()) };
        self.families.insert(family_key.clone(), family);
        let changes = vec![
            (named_key(FAMILY, &family_key), Some(record.encode_to_vec())),
            (NEXT.to_vec(), Some(self.next.encode_to_vec())),
        ];
        (family_outcome(record), changes)
    }

    fn drop_family(&mut self, drop: DropFamily) -> (MetaOutcome, Vec<RecordChange>) {
        let Some(game) = self.games.get(&drop.game) else { return refused(Reason::GameUnknown, 0, 0) };
        let family_key = (GameId(game.id), drop.name);
        let Some(family) = self.families.remove(&family_key) else { return refused(Reason::FamilyUnknown, 0, 0) };
        (
            family_outcome(FamilyRecord { game: family_key.0.0, family: Some(family) }),
            vec![(named_key(FAMILY, &family_key), None)],
        )
    }

    fn declare_property(&mut self, declare: DeclareProperty) -> (MetaOutcome, Vec<RecordChange>) {
        let Some(game) = self.games.get(&declare.game) else { return refused(Reason::GameUnknown, 0, 0) };
        let (game, property) = (GameId(game.id), declare.property.unwrap_or_default());
        let mut declared = self.properties.get(&game).cloned().unwrap_or_default();
        let position = declared.properties.binary_search_by(|existing| existing.name.cmp(&property.name));
        let found = declared.properties.len();
        match position {
            Ok(position) if property.kind() == ValueKind::Any => drop(declared.properties.remove(position)),
            Ok(position) => declared.properties[position] = property,
            Err(_) if property.kind() == ValueKind::Any => return refused(Reason::PropertyUnknown, 0, 0),
            Err(_) if found >= DECLARED_PROPERTIES_MAX => {
                return refused(Reason::TooManyProperties, DECLARED_PROPERTIES_MAX as u64, found as u64);
            }
            Err(position) => declared.properties.insert(position, property),
        }
        self.put_declarations(game, declared)
    }

    /// Stores a game's property declarations with a new revision.
    fn put_declarations(
        &mut self,
        game: GameId,
        mut declared: PropertyDeclarations,
    ) -> (MetaOutcome, Vec<RecordChange>) {
        declared.revision = self.next.family.max(1);
        self.next.family = declared.revision + 1;
        self.properties.insert(game, declared.clone());
        let record = PropertiesRecord { game: game.0, declared: Some(declared) };
        let changes = vec![
            (key(PROPERTIES, &game.0.to_be_bytes()), Some(record.encode_to_vec())),
            (NEXT.to_vec(), Some(self.next.encode_to_vec())),
        ];
        (MetaOutcome { result: Some(meta_outcome::Result::Properties(record)) }, changes)
    }

    fn drop_game(&mut self, name: &str) -> (MetaOutcome, Vec<RecordChange>) {
        let Some(game) = self.games.remove(name) else { return refused(Reason::GameUnknown, 0, 0) };
        let mut changes = vec![(key(GAME, name.as_bytes()), None)];
        changes.extend(self.drop_api_keys(|record| record.game == name));
        changes.extend(self.drop_player_tokens(GameId(game.id)));
        changes.extend(self.drop_documents(GameId(game.id)));
        changes.extend(self.drop_access_to(name));
        changes.extend(self.drop_pipes(|pipe| pipe.game == name));
        let shards = self.shards.extract_if(.., |_, shard| shard.game == game.id);
        changes.extend(shards.map(|(id, _)| (key(SHARD, &id.0.to_be_bytes()), None)));
        let rollups = self.rollups.extract_if(.., |_, rollup| rollup.game == game.id);
        changes.extend(rollups.map(|(id, _)| (key(ROLLUP, &id.0.to_be_bytes()), None)));
        let families = self.families.extract_if(.., |name_key, _| name_key.0.0 == game.id);
        changes.extend(families.map(|(name_key, _)| (named_key(FAMILY, &name_key), None)));
        changes.extend(self.drop_leaderboards_of(GameId(game.id)));
        let views = self.views.extract_if(.., |name_key, _| name_key.0.0 == game.id);
        changes.extend(views.map(|(name_key, _)| (named_key(VIEW, &name_key), None)));
        changes.extend(self.drop_namespace(GameId(game.id)));
        let lookups = self.lookups.extract_if(.., |name_key, _| name_key.0.0 == game.id);
        changes.extend(lookups.map(|(name_key, _)| (named_key(LOOKUP, &name_key), None)));
        if self.properties.remove(&GameId(game.id)).is_some() {
            changes.push((key(PROPERTIES, &game.id.to_be_bytes()), None));
        }
        changes.extend(self.forget_removed());
        (MetaOutcome { result: Some(meta_outcome::Result::Game(game)) }, changes)
    }
}

/// Returns whether a game cannot be dropped. The hidden copy of a protected game can, in case its restore fails.
pub fn is_protected(game: &GameRecord) -> bool {
    game.protected && game.restored.as_ref().is_none_or(|restored| restored.staging_node == 0)
}

/// Returns the record key of an object that is identified by game and name.
fn named_key(prefix: &[u8], (game, name): &(GameId, String)) -> Vec<u8> {
    [prefix, &game.0.to_be_bytes(), name.as_bytes()].concat()
}

fn family_outcome(record: FamilyRecord) -> MetaOutcome {
    MetaOutcome { result: Some(meta_outcome::Result::Family(record)) }
}

fn refused(reason: Reason, limit: u64, found: u64) -> (MetaOutcome, Vec<RecordChange>) {
    let rejection = Rejection { reason: reason.into(), limit, found };
    (MetaOutcome { result: Some(meta_outcome::Result::Rejected(rejection)) }, Vec::new())
}

#[cfg(test)]
mod tests {
    use std::collections::HashMap;

    use galoo_proto::{
        TokenRange,
        meta::{CreateGame, DropGame},
        shard_map::ShardRanges,
        value::PropertyDefinition,
    };
    use proptest::prelude::*;

    use super::*;

    fn node(id: u64) -> NodeRecord {
        NodeRecord { id, grpc_addr: format!("n{id}"), ..Default::default() }
    }

    fn create(name: &str, shards: u32, replicas: u32) -> Vec<u8> {
        let body = Body::CreateGame(CreateGame { name: name.to_owned(), shards, replicas, groups: 0 });
        MetaCommand { version: 1, hlc: 0, body: Some(body) }.encode_to_vec()
    }

    fn drop_game(name: &str) -> Vec<u8> {
        let body = Body::DropGame(DropGame { name: name.to_owned() });
        MetaCommand { version: 1, hlc: 0, body: Some(body) }.encode_to_vec()
    }

    pub(super) fn reason(outcome: &MetaOutcome) -> Option<Reason> {
        match &outcome.result {
            Some(meta_outcome::Result::Rejected(rejection)) => Reason::try_from(rejection.reason).ok(),
            _ => None,
        }
    }

    fn write(records: &mut HashMap<Vec<u8>, Vec<u8>>, changes: Vec<RecordChange>) {
        for (key, value) in changes {
            match value {
                Some(value) => records.insert(key, value),
                None => records.remove(&key),
            };
        }
    }

    fn load(records: &HashMap<Vec<u8>, Vec<u8>>) -> MetaState {
        MetaState::load(records.iter().map(|(key, value)| (key.as_slice(), value.as_slice()))).expect("loads")
    }

    /// Returns the state of a one-node cluster, and a function that applies a command and checks that the records
    /// reload to the same state.
    pub(super) fn of_one_node() -> (MetaState, impl FnMut(&mut MetaState, Body) -> MetaOutcome) {
        let mut records = HashMap::new();
        write(&mut records, MetaState::initial_records([node(1)]));
        let state = load(&records);
        let apply = move |state: &mut MetaState, body: Body| {
            let command = MetaCommand { version: 1, hlc: 0, body: Some(body) }.encode_to_vec();
            let (outcome, changes) = state.apply(&command).expect("applies");
            write(&mut records, changes);
            assert_eq!(MetaState { version: state.version, ..load(&records) }, *state);
            outcome
        };
        (state, apply)
    }

    proptest! {
        /// After any sequence of creates and drops, the records reload to the same state, no id is reused, and the
        /// shards of every game cover the token ring.
        #[test]
        fn records_reload_to_the_same_state(steps in prop::collection::vec((0u8..4, 1u32..9, 1u32..5), 0..20)) {
            let mut records = HashMap::new();
            write(&mut records, MetaState::initial_records((1..=3).map(node)));
            let mut state = load(&records);
            let mut seen = std::collections::HashSet::new();
            for (name, shards, replicas) in steps {
                let name = format!("game{name}");
                let command = if state.game(&name).is_some() { drop_game(&name) } else { create(&name, shards, replicas) };
                let previous = state.clone();
                let (outcome, changes) = state.apply(&command).expect("applies");
                if replicas > 3 && previous.game(&name).is_none() {
                    prop_assert_eq!(reason(&outcome), Some(Reason::TooFewNodes));
                    prop_assert_eq!(&previous, &state);
                }
                write(&mut records, changes);
                let loaded = load(&records);
                prop_assert_eq!(&loaded.games, &state.games);
                prop_assert_eq!(&loaded.shards, &state.shards);
                prop_assert_eq!(&loaded.next, &state.next);
                for shard in state.shards().filter(|shard| !previous.shards.contains_key(&ShardId(shard.id))) {
                    prop_assert!(seen.insert(shard.id), "shard {} is used again", shard.id);
                }
                for game in state.games() {
                    let shards = state.shards().filter(|shard| shard.game == game.id);
                    let ranges = shards.map(|shard| (TokenRange { start: shard.start, end: shard.end }, ShardId(shard.id)));
                    prop_assert!(ShardRanges::new(ranges.collect()).is_some());
                }
            }
        }
    }

    /// A node that restarts with an old state must not destroy shards that were created later.
    #[test]
    fn a_stale_state_does_not_treat_newer_shards_as_dropped() {
        let mut state = MetaState::default();
        state.nodes.insert(NodeId(1), node(1));
        let old = state.clone();
        state.apply(&create("sc2", 2, 1)).expect("applies");
        let shards: Vec<_> = state.shards().map(|shard| ShardId(shard.id)).collect();
        assert!(shards.iter().all(|shard| !old.was_dropped(*shard) && !state.was_dropped(*shard)));
        state.apply(&drop_game("sc2")).expect("applies");
        assert!(shards.iter().all(|shard| state.was_dropped(*shard)));
    }

    /// Each declaration gets a unique revision, even across dropped games, and reloads from its record.
    #[test]
    fn families_can_be_redefined_and_are_dropped_with_their_game() {
        let (mut state, mut apply) = of_one_node();
        let define = |game: &str, name: &str, versions_max| {
            let family = Some(FamilyDefinition { name: name.into(), versions_max, ..Default::default() });
            Body::DefineFamily(DefineFamily { game: game.into(), family })
        };
        let drop = |name: &str| Body::DropFamily(DropFamily { game: "sc2".into(), name: name.into() });
        assert_eq!(reason(&apply(&mut state, define("sc2", "bag", 1))), Some(Reason::GameUnknown));
        for game in ["sc2", "rpg"] {
            apply(&mut state, Body::CreateGame(CreateGame { name: game.into(), shards: 1, replicas: 1, groups: 0 }));
        }
        assert_eq!(reason(&apply(&mut state, drop("bag"))), Some(Reason::FamilyUnknown));
        apply(&mut state, define("sc2", "bag", 1));
        apply(&mut state, define("rpg", "bag", 9));
        apply(&mut state, define("sc2", "bag", 3));
        apply(&mut state, define("sc2", "a", 2));
        let families_of = |state: &MetaState, game| {
            let summary = |family: &FamilyDefinition| (family.name.clone(), family.versions_max, family.revision);
            state.families(GameId(game)).map(summary).collect::<Vec<_>>()
        };
        assert_eq!(families_of(&state, 1), [("a".to_owned(), 2, 4), ("bag".to_owned(), 3, 3)]);
        assert!(state.knows_family_revision(4) && !state.knows_family_revision(5));
        apply(&mut state, drop("bag"));
        assert_eq!(state.family(GameId(1), "bag"), None);
        for name in 1..FAMILIES_MAX {
            apply(&mut state, define("sc2", &name.to_string(), 1));
        }
        assert_eq!(reason(&apply(&mut state, define("sc2", "bag", 1))), Some(Reason::TooManyFamilies));
        assert_eq!(reason(&apply(&mut state, define("sc2", "a", 1))), None, "redeclaring a family is allowed");
        apply(&mut state, Body::DropGame(DropGame { name: "sc2".into() }));
        assert_eq!((families_of(&state, 1), families_of(&state, 2)), (vec![], vec![("bag".to_owned(), 9, 2)]));
    }

    /// All property declarations of a game are one record, and each change gets a higher revision.
    #[test]
    fn property_declarations_share_one_revisioned_record() {
        let (mut state, mut apply) = of_one_node();
        let declare = |name: &str, kind: ValueKind| {
            let property = Some(PropertyDefinition { name: name.into(), kind: kind.into() });
            Body::DeclareProperty(DeclareProperty { game: "sc2".into(), property })
        };
        let properties_of = |state: &MetaState| {
            let declared = state.properties(GameId(1)).cloned().unwrap_or_default();
            let names: Vec<_> =
                declared.properties.iter().map(|definition| (definition.name.clone(), definition.kind())).collect();
            (declared.revision, names)
        };
        assert_eq!(reason(&apply(&mut state, declare("x", ValueKind::Int))), Some(Reason::GameUnknown));
        apply(&mut state, Body::CreateGame(CreateGame { name: "sc2".into(), shards: 1, replicas: 1, groups: 0 }));
        assert_eq!(reason(&apply(&mut state, declare("x", ValueKind::Any))), Some(Reason::PropertyUnknown));
        apply(&mut state, declare("x", ValueKind::Int));
        apply(&mut state, declare("a", ValueKind::String));
        apply(&mut state, declare("x", ValueKind::Float));
        assert_eq!(
            properties_of(&state),
            (3, vec![("a".to_owned(), ValueKind::String), ("x".to_owned(), ValueKind::Float)])
        );
        for more in 2..DECLARED_PROPERTIES_MAX {
            apply(&mut state, declare(&format!("y{more}"), ValueKind::Bool));
        }
        assert_eq!(reason(&apply(&mut state, declare("z", ValueKind::Int))), Some(Reason::TooManyProperties));
        apply(&mut state, declare("x", ValueKind::Any));
        assert_eq!(reason(&apply(&mut state, declare("z", ValueKind::Int))), None);
        apply(&mut state, Body::DropGame(DropGame { name: "sc2".into() }));
        assert_eq!(properties_of(&state), (0, vec![]));
    }

    #[test]
    fn a_second_game_of_a_name_is_refused_and_changes_nothing() {
        let mut state = MetaState::default();
        state.nodes.insert(NodeId(1), node(1));
        state.apply(&create("sc2", 8, 1)).expect("applies");
        let before = state.clone();
        let (outcome, changes) = state.apply(&create("sc2", 4, 1)).expect("applies");
        assert_eq!(reason(&outcome), Some(Reason::GameExists));
        assert!(changes.is_empty() && state == before);
        let (outcome, _) = state.apply(&drop_game("other")).expect("applies");
        assert_eq!(reason(&outcome), Some(Reason::GameUnknown));
    }
}
