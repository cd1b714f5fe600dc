//! The admin, pipes and access services, whose methods are entries of the table of operations.

use futures::future::BoxFuture;
use galoo_node::service::{RequestContext, Service};
use galoo_operations::{Call, Operation};
use galoo_proto::{
    access::{access_server::Access, *},
    admin::{admin_server::Admin, *},
    index::{CreateIndexRequest, DropIndexRequest, ListIndexesRequest},
    pipes::{pipes_server::Pipes, *},
};
use tonic::{Request, Response, Status};

use crate::gate;

/// Implements the three services.
pub(super) struct Operations(pub(super) Service);

type Reply<'a, O> = BoxFuture<'a, Result<Response<<O as Operation>::Response>, Status>>;

fn run<O: Operation>(service: Service, request: Request<O>) -> Reply<'static, O> {
    Box::pin(async move {
        let call = Call { service, client: gate::client(&request)?, context: RequestContext::of(&request) };
        Ok(Response::new(call.run(request.into_inner()).await?))
    })
}

/// Implements a service, with the signatures that `#[async_trait]` expects.
macro_rules! offer {
    ($service:ident: $($method:ident($request:ty);)*) => {
        impl $service for Operations {
            $(fn $method<'this, 'future>(&'this self, request: Request<$request>) -> Reply<'future, $request>
            where
                'this: 'future,
                Self: 'future,
            {
                run(self.0.clone(), request)
            })*
        }
    };
}

offer! {
    Admin:
    topology(TopologyRequest);
    list_games(ListGamesRequest);
    readiness(ReadinessRequest);
    list_invariants(ListInvariantsRequest);
    list_entity_kinds(ListEntityKindsRequest);
    list_families(ListFamiliesRequest);
    list_indexes(ListIndexesRequest);
    list_leaderboards(ListLeaderboardsRequest);
    list_properties(ListPropertiesRequest);
    list_property_indexes(ListPropertyIndexesRequest);
    list_erasures(ListErasuresRequest);
    list_rollups(ListRollupsRequest);
    player_history(PlayerHistoryRequest);
    verify_rollup(VerifyRollupRequest);
    rollback_player(RollbackPlayerRequest);
    edit_cell(EditCellRequest);
    forget_player(ForgetPlayerRequest);
    undo_import(UndoImportRequest);
    remove_alias(RemoveAliasRequest);
    set_invariant(SetInvariantRequest);
    drop_invariant(DropInvariantRequest);
    declare_entity_kind(DeclareEntityKindRequest);
    drop_entity_kind(DropEntityKindRequest);
    define_family(DefineFamilyRequest);
    drop_family(DropFamilyRequest);
    create_index(CreateIndexRequest);
    drop_index(DropIndexRequest);
    create_leaderboard(CreateLeaderboardRequest);
    declare_leaderboard(DeclareLeaderboardRequest);
    remove_leaderboard_entries(RemoveLeaderboardEntriesRequest);
    drop_leaderboard(DropLeaderboardRequest);
    set_property_index(SetPropertyIndexRequest);
    declare_property(DeclarePropertyRequest);
    create_game(CreateGameRequest);
    alter_game(AlterGameRequest);
    configure_game(ConfigureGameRequest);
    set_game_replicas(SetGameReplicasRequest);
    set_history_retention(SetHistoryRetentionRequest);
    drop_game(DropGameRequest);
    set_user(SetUserRequest);
    list_users(ListUsersRequest);
    drop_user(DropUserRequest);
    create_api_key(CreateApiKeyRequest);
    list_api_keys(ListApiKeysRequest);
    enable_api_key(EnableApiKeyRequest);
    revoke_api_key(RevokeApiKeyRequest);
    status(StatusRequest);
    activity(ActivityRequest);
    plan_drain(PlanDrainRequest);
    checksum(ChecksumRequest);
    compact(CompactRequest);
    init_cluster(InitClusterRequest);
    upgrade_cluster(UpgradeClusterRequest);
    confirm_clock(ConfirmClockRequest);
    skip_catch_up(SkipCatchUpRequest);
    set_node_state(SetNodeStateRequest);
    transfer_leader(TransferLeaderRequest);
    set_replicas(SetReplicasRequest);
    split_shard(SplitShardRequest);
    cancel_split(CancelSplitRequest);
    merge_shard(MergeShardRequest);
    cancel_merge(CancelMergeRequest);
}

offer! {
    Pipes:
    list_topics(ListTopicsRequest);
    create_topic(CreateTopicRequest);
    alter_topic(AlterTopicRequest);
    drop_topic(DropTopicRequest);
    list_pipes(ListPipesRequest);
    create_pipe(CreatePipeRequest);
    set_pipe_paused(SetPipePausedRequest);
    replay_dead_letters(ReplayDeadLettersRequest);
    drop_pipe(DropPipeRequest);
}

offer! {
    Access:
    who_am_i(WhoAmIRequest);
    issue_player_token(IssuePlayerTokenRequest);
    revoke_player_tokens(RevokePlayerTokensRequest);
    list_access(ListAccessRequest);
    change_access(ChangeAccessRequest);
}
