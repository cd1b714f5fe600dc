//! The `galoo.admin.v1.Admin` service: games, rollups, users, placement, status and checksums.

use galoo_auth::{Verifier, check_user_name};
use galoo_node::{
    Config, NodeError,
    access::{Action, Permission},
    service::{RequestContext, Service},
};
use galoo_proto::admin::{
    CreateLeaderboardRequest, CreateLeaderboardResponse, DropLeaderboardRequest, DropLeaderboardResponse,
    ListLeaderboardsRequest, ListLeaderboardsResponse,
};
use galoo_proto::{
    NodeId, ShardId, Token, admin,
    admin::{
        AlterGameRequest, AlterGameResponse, CancelMergeRequest, CancelMergeResponse, CancelSplitRequest,
        CancelSplitResponse, ChecksumRequest, ChecksumResponse, CompactRequest, CompactResponse, ConfirmClockRequest,
        ConfirmClockResponse, CreateGameRequest, CreateGameResponse, DeclarePropertyRequest, DeclarePropertyResponse,
        DefineFamilyRequest, DefineFamilyResponse, DropFamilyRequest, DropFamilyResponse, DropGameRequest,
        DropGameResponse, DropUserRequest, DropUserResponse, ForgetPlayerRequest, ForgetPlayerResponse,
        InitClusterRequest, InitClusterResponse, ListErasuresRequest, ListErasuresResponse, ListFamiliesRequest,
        ListFamiliesResponse, ListGamesRequest, ListGamesResponse, ListPropertiesRequest, ListPropertiesResponse,
        ListRollupsRequest, ListRollupsResponse, ListUsersRequest, ListUsersResponse, MergeShardRequest,
        MergeShardResponse, SetNodeStateRequest, SetNodeStateResponse, SetReplicasRequest, SetReplicasResponse,
        SetUserRequest, SetUserResponse, SplitShardRequest, SplitShardResponse, StatusRequest, StatusResponse,
        TopologyRequest, TopologyResponse, TransferLeaderRequest, TransferLeaderResponse, UpgradeClusterRequest,
        UpgradeClusterResponse, VerifyRollupRequest, VerifyRollupResponse,
    },
    index,
    meta::AlterGame,
    topic::SYSTEM_GAME,
};
use tonic::{Request, Response, Status};

use crate::{gate, system_game::check_writable};

/// How long `InitCluster` waits for this node to start serving.
const START_WAIT: std::time::Duration = std::time::Duration::from_secs(15);

pub(super) struct AdminService(pub(super) Service);

impl AdminService {
    pub(super) async fn create_game(
        &self,
        request: Request<CreateGameRequest>,
    ) -> Result<Response<CreateGameResponse>, Status> {
        let request = request.into_inner();
        let CreateGameRequest { name, shards, replicas, groups } = &request;
        let record = self.0.node()?.catalog().create_game(name, *shards, *replicas, *groups).await?;
        Ok(Response::new(CreateGameResponse { game: Some(record.into()) }))
    }

    pub(super) async fn alter_game(
        &self,
        request: Request<AlterGameRequest>,
    ) -> Result<Response<AlterGameResponse>, Status> {
        check_writable(&request.get_ref().name)?;
        let AlterGameRequest { name, events_retention_ms, event_id_window_ms } = request.into_inner();
        let alter = AlterGame { name, events_retention_ms, event_id_window_ms };
        let record = self.0.node()?.catalog().alter_game(alter).await?;
        Ok(Response::new(AlterGameResponse { game: Some(record.into()) }))
    }

    pub(super) async fn configure_game(
        &self,
        request: Request<admin::ConfigureGameRequest>,
    ) -> Result<Response<AlterGameResponse>, Status> {
        check_writable(&request.get_ref().game)?;
        let record = self.0.node()?.catalog().configure_game(request.into_inner()).await?;
        Ok(Response::new(AlterGameResponse { game: Some(record.into()) }))
    }

    pub(super) async fn set_game_replicas(
        &self,
        request: Request<galoo_proto::admin::SetGameReplicasRequest>,
    ) -> Result<Response<galoo_proto::admin::SetGameReplicasResponse>, Status> {
        let request = request.into_inner();
        let (record, warning) = self.0.node()?.catalog().set_game_replicas(&request.game, request.replicas).await?;
        let warning = warning.unwrap_or_default();
        Ok(Response::new(galoo_proto::admin::SetGameReplicasResponse { game: Some(record.into()), warning }))
    }

    pub(super) async fn set_history_retention(
        &self,
        request: Request<galoo_proto::admin::SetHistoryRetentionRequest>,
    ) -> Result<Response<AlterGameResponse>, Status> {
        check_writable(&request.get_ref().game)?;
        let request = request.into_inner();
        let record =
            self.0.node()?.catalog().set_history_retention(&request.game, request.history_retention_ms).await?;
        Ok(Response::new(AlterGameResponse { game: Some(record.into()) }))
    }

    pub(super) async fn set_invariant(
        &self,
        request: Request<galoo_proto::admin::SetInvariantRequest>,
    ) -> Result<Response<galoo_proto::admin::SetInvariantResponse>, Status> {
        check_writable(&request.get_ref().game)?;
        let request = request.into_inner();
        self.0.node()?.catalog().set_invariant(&request.game, request.invariant.unwrap_or_default()).await?;
        Ok(Response::new(galoo_proto::admin::SetInvariantResponse {}))
    }

    pub(super) async fn list_invariants(
        &self,
        request: Request<galoo_proto::admin::ListInvariantsRequest>,
    ) -> Result<Response<galoo_proto::admin::ListInvariantsResponse>, Status> {
        let invariants = self.0.node()?.catalog().list_invariants(&request.into_inner().game).await?;
        Ok(Response::new(galoo_proto::admin::ListInvariantsResponse { invariants }))
    }

    pub(super) async fn drop_invariant(
        &self,
        request: Request<galoo_proto::admin::DropInvariantRequest>,
    ) -> Result<Response<galoo_proto::admin::DropInvariantResponse>, Status> {
        check_writable(&request.get_ref().game)?;
        let request = request.into_inner();
        self.0.node()?.catalog().drop_invariant(&request.game, &request.name).await?;
        Ok(Response::new(galoo_proto::admin::DropInvariantResponse {}))
    }

    pub(super) async fn declare_entity_kind(
        &self,
        request: Request<galoo_proto::admin::DeclareEntityKindRequest>,
    ) -> Result<Response<galoo_proto::admin::DeclareEntityKindResponse>, Status> {
        check_writable(&request.get_ref().game)?;
        let request = request.into_inner();
        let kind = request.kind.unwrap_or_default();
        let (kind, created) = self.0.node()?.catalog().declare_entity_kind(&request.game, kind).await?;
        Ok(Response::new(galoo_proto::admin::DeclareEntityKindResponse { kind: Some(kind), created }))
    }

    pub(super) async fn list_entity_kinds(
        &self,
        request: Request<galoo_proto::admin::ListEntityKindsRequest>,
    ) -> Result<Response<galoo_proto::admin::ListEntityKindsResponse>, Status> {
        let kinds = self.0.node()?.catalog().list_entity_kinds(&request.into_inner().game).await?;
        Ok(Response::new(galoo_proto::admin::ListEntityKindsResponse { kinds }))
    }

    pub(super) async fn drop_entity_kind(
        &self,
        request: Request<galoo_proto::admin::DropEntityKindRequest>,
    ) -> Result<Response<galoo_proto::admin::DropEntityKindResponse>, Status> {
        check_writable(&request.get_ref().game)?;
        let request = request.into_inner();
        self.0.node()?.catalog().drop_entity_kind(&request.game, &request.name).await?;
        Ok(Response::new(galoo_proto::admin::DropEntityKindResponse {}))
    }

    pub(super) async fn player_history(
        &self,
        request: Request<galoo_proto::admin::PlayerHistoryRequest>,
    ) -> Result<Response<galoo_proto::admin::PlayerHistoryResponse>, Status> {
        self.0.player_history(RequestContext::of(&request), request.into_inner()).await.map(Response::new)
    }

    pub(super) async fn rollback_player(
        &self,
        request: Request<galoo_proto::admin::RollbackPlayerRequest>,
    ) -> Result<Response<galoo_proto::admin::RollbackPlayerResponse>, Status> {
        check_writable(&request.get_ref().game)?;
        self.0.rollback_player(RequestContext::of(&request), request.into_inner()).await.map(Response::new)
    }

    pub(super) async fn edit_cell(
        &self,
        request: Request<admin::EditCellRequest>,
    ) -> Result<Response<admin::EditCellResponse>, Status> {
        check_writable(&request.get_ref().game)?;
        let author = gate::client(&request)?.principal.to_string();
        self.0.edit_cell(request.into_inner(), &author).await.map(Response::new)
    }

    pub(super) async fn remove_alias(
        &self,
        request: Request<admin::RemoveAliasRequest>,
    ) -> Result<Response<admin::RemoveAliasResponse>, Status> {
        let admin::RemoveAliasRequest { game, alias } = request.into_inner();
        check_writable(&game)?;
        Ok(Response::new(self.0.node()?.writes().remove_alias(&game, &alias).await?))
    }

    pub(super) async fn undo_import(
        &self,
        request: Request<admin::UndoImportRequest>,
    ) -> Result<Response<admin::UndoImportResponse>, Status> {
        check_writable(&request.get_ref().game)?;
        Ok(Response::new(self.0.node()?.writes().undo_import(request.into_inner()).await?))
    }

    pub(super) async fn forget_player(
        &self,
        request: Request<ForgetPlayerRequest>,
    ) -> Result<Response<ForgetPlayerResponse>, Status> {
        check_writable(&request.get_ref().game)?;
        self.0.forget_player(RequestContext::of(&request), request.into_inner()).await.map(Response::new)
    }

    pub(super) async fn list_erasures(
        &self,
        request: Request<ListErasuresRequest>,
    ) -> Result<Response<ListErasuresResponse>, Status> {
        Ok(Response::new(self.0.node()?.maintenance().list_erasures(request.into_inner()).await?))
    }

    pub(super) async fn list_rollups(
        &self,
        request: Request<ListRollupsRequest>,
    ) -> Result<Response<ListRollupsResponse>, Status> {
        Ok(Response::new(self.0.node()?.catalog().rollups(&request.into_inner().game).await?))
    }

    pub(super) async fn verify_rollup(
        &self,
        request: Request<VerifyRollupRequest>,
    ) -> Result<Response<VerifyRollupResponse>, Status> {
        Ok(Response::new(self.0.node()?.catalog().verify_rollup(&request.into_inner()).await?))
    }

    pub(super) async fn list_games(
        &self,
        request: Request<ListGamesRequest>,
    ) -> Result<Response<ListGamesResponse>, Status> {
        let (node, principal) = (self.0.node()?, gate::client(&request)?.principal);
        let is_shown = |game: &str| {
            game != SYSTEM_GAME && node.access().permits(&principal, Permission::Game(game, Action::Describe))
        };
        let games = node.catalog().games().into_iter().filter(|game| is_shown(&game.name));
        Ok(Response::new(ListGamesResponse { games: games.map(Into::into).collect() }))
    }

    pub(super) async fn drop_game(
        &self,
        request: Request<DropGameRequest>,
    ) -> Result<Response<DropGameResponse>, Status> {
        check_writable(&request.get_ref().name)?;
        // Nothing can reach the quarantine of a dropped game. If the system game is unavailable, it expires.
        let _ = self.0.node()?.writes().purge_quarantine(&request.get_ref().name, None).await;
        self.0.node()?.catalog().drop_game(&request.into_inner().name).await?;
        Ok(Response::new(DropGameResponse {}))
    }

    pub(super) async fn declare_property(
        &self,
        request: Request<DeclarePropertyRequest>,
    ) -> Result<Response<DeclarePropertyResponse>, Status> {
        check_writable(&request.get_ref().game)?;
        let DeclarePropertyRequest { game, property } = request.into_inner();
        self.0.node()?.catalog().declare_property(&game, property.unwrap_or_default()).await?;
        Ok(Response::new(DeclarePropertyResponse {}))
    }

    pub(super) async fn set_property_index(
        &self,
        request: Request<admin::SetPropertyIndexRequest>,
    ) -> Result<Response<admin::SetPropertyIndexResponse>, Status> {
        check_writable(&request.get_ref().game)?;
        Ok(Response::new(self.0.node()?.catalog().change_property_index(request.get_ref()).await?))
    }

    pub(super) async fn list_property_indexes(
        &self,
        request: Request<admin::ListPropertyIndexesRequest>,
    ) -> Result<Response<admin::ListPropertyIndexesResponse>, Status> {
        let indexes = self.0.node()?.catalog().property_indexes(&request.into_inner().game).await?;
        Ok(Response::new(admin::ListPropertyIndexesResponse { indexes }))
    }

    pub(super) async fn list_properties(
        &self,
        request: Request<ListPropertiesRequest>,
    ) -> Result<Response<ListPropertiesResponse>, Status> {
        Ok(Response::new(self.0.node()?.catalog().properties(&request.into_inner().game).await?))
    }

    pub(super) async fn define_family(
        &self,
        request: Request<DefineFamilyRequest>,
    ) -> Result<Response<DefineFamilyResponse>, Status> {
        check_writable(&request.get_ref().game)?;
        let DefineFamilyRequest { game, family } = request.into_inner();
        let family = self.0.node()?.catalog().define_family(&game, family.unwrap_or_default()).await?;
        Ok(Response::new(DefineFamilyResponse { family: Some(family) }))
    }

    pub(super) async fn create_index(
        &self,
        request: Request<index::CreateIndexRequest>,
    ) -> Result<Response<index::CreateIndexResponse>, Status> {
        check_writable(&request.get_ref().game)?;
        let index::CreateIndexRequest { game, index } = request.into_inner();
        let status = self.0.node()?.catalog().create_index(&game, index.unwrap_or_default()).await?;
        Ok(Response::new(index::CreateIndexResponse { status: Some(status) }))
    }

    pub(super) async fn list_indexes(
        &self,
        request: Request<index::ListIndexesRequest>,
    ) -> Result<Response<index::ListIndexesResponse>, Status> {
        let indexes = self.0.node()?.catalog().indexes(&request.into_inner().game).await?;
        Ok(Response::new(index::ListIndexesResponse { indexes }))
    }

    pub(super) async fn drop_index(
        &self,
        request: Request<index::DropIndexRequest>,
    ) -> Result<Response<index::DropIndexResponse>, Status> {
        check_writable(&request.get_ref().game)?;
        let index::DropIndexRequest { game, name } = request.into_inner();
        self.0.node()?.catalog().drop_index(&game, &name).await?;
        Ok(Response::new(index::DropIndexResponse {}))
    }

    pub(super) async fn create_leaderboard(
        &self,
        request: Request<CreateLeaderboardRequest>,
    ) -> Result<Response<CreateLeaderboardResponse>, Status> {
        check_writable(&request.get_ref().game)?;
        let CreateLeaderboardRequest { game, leaderboard } = request.into_inner();
        let status = self.0.node()?.catalog().create_leaderboard(&game, leaderboard.unwrap_or_default()).await?;
        Ok(Response::new(CreateLeaderboardResponse { status: Some(status) }))
    }

    pub(super) async fn declare_leaderboard(
        &self,
        request: Request<admin::DeclareLeaderboardRequest>,
    ) -> Result<Response<admin::DeclareLeaderboardResponse>, Status> {
        check_writable(&request.get_ref().game)?;
        let admin::DeclareLeaderboardRequest { game, leaderboard, must_be_new } = request.into_inner();
        let catalog = self.0.node()?.catalog();
        let definition = leaderboard.unwrap_or_default();
        Ok(Response::new(if must_be_new {
            let status = catalog.create_leaderboard(&game, definition).await?;
            admin::DeclareLeaderboardResponse { status: Some(status), created: true }
        } else {
            catalog.declare_leaderboard(&game, definition).await?
        }))
    }

    pub(super) async fn remove_leaderboard_entries(
        &self,
        request: Request<admin::RemoveLeaderboardEntriesRequest>,
    ) -> Result<Response<admin::RemoveLeaderboardEntriesResponse>, Status> {
        check_writable(&request.get_ref().game)?;
        let removed = self.0.node()?.writes().remove_leaderboard_entries(request.into_inner()).await?;
        Ok(Response::new(admin::RemoveLeaderboardEntriesResponse { removed }))
    }

    pub(super) async fn list_leaderboards(
        &self,
        request: Request<ListLeaderboardsRequest>,
    ) -> Result<Response<ListLeaderboardsResponse>, Status> {
        let leaderboards = self.0.node()?.catalog().leaderboards(&request.into_inner().game).await?;
        Ok(Response::new(ListLeaderboardsResponse { leaderboards }))
    }

    pub(super) async fn drop_leaderboard(
        &self,
        request: Request<DropLeaderboardRequest>,
    ) -> Result<Response<DropLeaderboardResponse>, Status> {
        check_writable(&request.get_ref().game)?;
        let DropLeaderboardRequest { game, name } = request.into_inner();
        self.0.node()?.catalog().drop_leaderboard(&game, &name).await?;
        Ok(Response::new(DropLeaderboardResponse {}))
    }

    pub(super) async fn list_families(
        &self,
        request: Request<ListFamiliesRequest>,
    ) -> Result<Response<ListFamiliesResponse>, Status> {
        let families = self.0.node()?.catalog().families(&request.into_inner().game).await?;
        Ok(Response::new(ListFamiliesResponse { families }))
    }

    pub(super) async fn drop_family(
        &self,
        request: Request<DropFamilyRequest>,
    ) -> Result<Response<DropFamilyResponse>, Status> {
        check_writable(&request.get_ref().game)?;
        let DropFamilyRequest { game, name } = request.into_inner();
        self.0.node()?.catalog().drop_family(&game, &name).await?;
        Ok(Response::new(DropFamilyResponse {}))
    }

    pub(super) async fn set_user(&self, request: Request<SetUserRequest>) -> Result<Response<SetUserResponse>, Status> {
        let SetUserRequest { name, verifier, is_operator } = request.into_inner();
        check_user_name(&name).map_err(|error| Status::invalid_argument(error.to_string()))?;
        let verifier: Verifier =
            verifier.parse().map_err(|error| Status::invalid_argument(format!("invalid verifier: {error}")))?;
        self.0.node()?.catalog().set_user(&name, &verifier, None, is_operator).await?;
        Ok(Response::new(SetUserResponse {}))
    }

    pub(super) async fn list_users(&self, _: Request<ListUsersRequest>) -> Result<Response<ListUsersResponse>, Status> {
        Ok(Response::new(ListUsersResponse { names: self.0.node()?.catalog().users().await? }))
    }

    pub(super) async fn drop_user(
        &self,
        request: Request<DropUserRequest>,
    ) -> Result<Response<DropUserResponse>, Status> {
        self.0.node()?.catalog().drop_user(&request.into_inner().name).await?;
        Ok(Response::new(DropUserResponse {}))
    }

    pub(super) async fn create_api_key(
        &self,
        request: Request<admin::CreateApiKeyRequest>,
    ) -> Result<Response<admin::CreateApiKeyResponse>, Status> {
        Ok(Response::new(self.0.node()?.catalog().create_api_key(request.into_inner()).await?))
    }

    pub(super) async fn list_api_keys(
        &self,
        request: Request<admin::ListApiKeysRequest>,
    ) -> Result<Response<admin::ListApiKeysResponse>, Status> {
        let keys = self.0.node()?.catalog().api_keys(&request.into_inner().game).await?;
        Ok(Response::new(admin::ListApiKeysResponse { keys }))
    }

    pub(super) async fn enable_api_key(
        &self,
        request: Request<admin::EnableApiKeyRequest>,
    ) -> Result<Response<admin::EnableApiKeyResponse>, Status> {
        let admin::EnableApiKeyRequest { game, id, enabled } = request.into_inner();
        self.0.node()?.catalog().enable_api_key(&game, &id, enabled).await?;
        Ok(Response::new(admin::EnableApiKeyResponse {}))
    }

    pub(super) async fn revoke_api_key(
        &self,
        request: Request<admin::RevokeApiKeyRequest>,
    ) -> Result<Response<admin::RevokeApiKeyResponse>, Status> {
        let admin::RevokeApiKeyRequest { game, id } = request.into_inner();
        self.0.node()?.catalog().revoke_api_key(&game, &id).await?;
        Ok(Response::new(admin::RevokeApiKeyResponse {}))
    }

    pub(super) async fn readiness(
        &self,
        _: Request<galoo_proto::admin::ReadinessRequest>,
    ) -> Result<Response<galoo_proto::admin::ReadinessResponse>, Status> {
        Ok(Response::new(galoo_proto::admin::ReadinessResponse { problems: self.0.node_handle().readiness().await }))
    }

    pub(super) async fn skip_catch_up(
        &self,
        _: Request<admin::SkipCatchUpRequest>,
    ) -> Result<Response<admin::SkipCatchUpResponse>, Status> {
        Ok(Response::new(admin::SkipCatchUpResponse { skipped: self.0.node()?.catch_up().skip().unwrap_or_default() }))
    }

    pub(super) async fn activity(
        &self,
        request: Request<admin::ActivityRequest>,
    ) -> Result<Response<admin::ActivityResponse>, Status> {
        let node = self.0.node()?;
        Ok(Response::new(if request.get_ref().local {
            node.activity().own_activity()
        } else {
            node.activity().cluster_activity().await
        }))
    }

    pub(super) async fn plan_drain(
        &self,
        request: Request<admin::PlanDrainRequest>,
    ) -> Result<Response<admin::PlanDrainResponse>, Status> {
        Ok(Response::new(self.0.node()?.placement().plan_drain(NodeId(request.get_ref().node)).await?))
    }

    pub(super) async fn status(&self, request: Request<StatusRequest>) -> Result<Response<StatusResponse>, Status> {
        if self.0.node_handle().begun().is_none() {
            // A node that is still waiting for its cluster knows only its identity and addresses.
            let Config { grpc, pg, http, .. } = self.0.node_handle().config();
            let identity = self.0.node_handle().identity();
            return Ok(Response::new(StatusResponse {
                version: env!("CARGO_PKG_VERSION").to_owned(),
                cluster_id: identity.as_ref().map(|identity| identity.cluster_id.clone()).unwrap_or_default(),
                node_id: identity.map_or(0, |identity| identity.node().0),
                grpc_addr: grpc.to_string(),
                pg_addr: pg.to_string(),
                http_addr: http.to_string(),
                ..Default::default()
            }));
        }
        let node = self.0.node_handle().starting_node()?;
        let scope = if request.get_ref().local { request.get_ref().scope() } else { Default::default() };
        let mut status = node.status().own_status_of(scope).await?;
        if !request.get_ref().local && !RequestContext::of(&request).is_forwarded {
            node.status().complete_status(&mut status).await;
        }
        Ok(Response::new(status))
    }

    pub(super) async fn upgrade_cluster(
        &self,
        request: Request<UpgradeClusterRequest>,
    ) -> Result<Response<UpgradeClusterResponse>, Status> {
        Ok(Response::new(self.0.node()?.placement().upgrade_cluster(request.get_ref().require_credentials).await?))
    }

    pub(super) async fn confirm_clock(
        &self,
        _: Request<ConfirmClockRequest>,
    ) -> Result<Response<ConfirmClockResponse>, Status> {
        Ok(Response::new(ConfirmClockResponse { time_ms: self.0.node()?.clock().confirm_clock().await? }))
    }

    pub(super) async fn init_cluster(
        &self,
        _: Request<InitClusterRequest>,
    ) -> Result<Response<InitClusterResponse>, Status> {
        let formed = self.0.node_handle().init_cluster().await?;
        // The nodes are starting now. Wait, because the caller will use the cluster next. A timeout is not an error: a
        // slow node still starts.
        let mut serving = self.0.node_handle().serving();
        let _ = tokio::time::timeout(START_WAIT, serving.wait_for(|serving| *serving)).await;
        Ok(Response::new(formed))
    }

    pub(super) async fn topology(
        &self,
        request: Request<TopologyRequest>,
    ) -> Result<Response<TopologyResponse>, Status> {
        let (node, principal) = (self.0.node()?, gate::client(&request)?.principal);
        let mut topology = node.status().topology();
        topology.games.retain(|game| node.access().permits(&principal, Permission::Game(&game.name, Action::Describe)));
        Ok(Response::new(topology))
    }

    pub(super) async fn compact(&self, request: Request<CompactRequest>) -> Result<Response<CompactResponse>, Status> {
        let CompactRequest { game, begin } = request.into_inner();
        let node = self.0.node()?;
        if begin {
            node.maintenance().begin_manual_compaction(&game).await?;
        }
        Ok(Response::new(node.maintenance().manual_compaction_progress(&game).await?))
    }

    pub(super) async fn transfer_leader(
        &self,
        request: Request<TransferLeaderRequest>,
    ) -> Result<Response<TransferLeaderResponse>, Status> {
        let TransferLeaderRequest { shard, to } = request.into_inner();
        self.0.node()?.placement().transfer_leader(ShardId(shard), NodeId(to)).await?;
        Ok(Response::new(TransferLeaderResponse {}))
    }

    pub(super) async fn set_replicas(
        &self,
        request: Request<SetReplicasRequest>,
    ) -> Result<Response<SetReplicasResponse>, Status> {
        let SetReplicasRequest { shard, nodes } = request.into_inner();
        self.0.node()?.placement().set_replicas(ShardId(shard), nodes).await?;
        Ok(Response::new(SetReplicasResponse {}))
    }

    pub(super) async fn split_shard(
        &self,
        request: Request<SplitShardRequest>,
    ) -> Result<Response<SplitShardResponse>, Status> {
        let context = RequestContext::of(&request);
        let SplitShardRequest { shard, start, dry_run } = request.into_inner();
        let (node, shard) = (self.0.node()?, ShardId(shard));
        let start = match start {
            Some(start) => Token(start),
            None => {
                // A read of an unknown shard would wait for a leader, and then fail as a transient error.
                if node.meta().shard(shard).is_none() {
                    node.catalog().refresh_meta().await?;
                    node.meta()
                        .shard(shard)
                        .ok_or_else(|| NodeError::ObjectMissing(format!("{shard} does not exist")))?;
                }
                self.0.split_point(context, shard).await?
            }
        };
        let planned = if dry_run { None } else { node.placement().plan_split(shard, start).await?.planned };
        Ok(Response::new(SplitShardResponse { child: planned.map_or(0, |planned| planned.shard), start: start.0 }))
    }

    pub(super) async fn cancel_split(
        &self,
        request: Request<CancelSplitRequest>,
    ) -> Result<Response<CancelSplitResponse>, Status> {
        self.0.node()?.placement().cancel_split(ShardId(request.into_inner().shard)).await?;
        Ok(Response::new(CancelSplitResponse {}))
    }

    pub(super) async fn merge_shard(
        &self,
        request: Request<MergeShardRequest>,
    ) -> Result<Response<MergeShardResponse>, Status> {
        let MergeShardRequest { shard, into } = request.into_inner();
        self.0.node()?.placement().plan_merge(ShardId(shard), ShardId(into)).await?;
        Ok(Response::new(MergeShardResponse {}))
    }

    pub(super) async fn cancel_merge(
        &self,
        request: Request<CancelMergeRequest>,
    ) -> Result<Response<CancelMergeResponse>, Status> {
        self.0.node()?.placement().cancel_merge(ShardId(request.into_inner().shard)).await?;
        Ok(Response::new(CancelMergeResponse {}))
    }

    pub(super) async fn set_node_state(
        &self,
        request: Request<SetNodeStateRequest>,
    ) -> Result<Response<SetNodeStateResponse>, Status> {
        let request = request.into_inner();
        self.0.node()?.placement().set_node_state(NodeId(request.node), request.state()).await?;
        Ok(Response::new(SetNodeStateResponse {}))
    }

    pub(super) async fn checksum(
        &self,
        request: Request<ChecksumRequest>,
    ) -> Result<Response<ChecksumResponse>, Status> {
        self.0.checksum(RequestContext::of(&request), request.into_inner()).await.map(Response::new)
    }
}
