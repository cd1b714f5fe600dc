//! The permission and the audit entry of every call of the admin, pipes and access services.
//!
//! [`Guarded`] implements each service by checking the call's rule and then calling the real implementation, so a new
//! method does not compile until it has a rule. The data service checks its own calls ([`crate::data`]).

use std::sync::Arc;

use futures::future::BoxFuture;
use galoo_node::{
    access::{Action, AuditEntry, Client, Permission},
    service::Service,
};
use galoo_pipes::{audited_url, shown_url};
use galoo_proto::{
    access::{self, access_server::Access, change_access_request::Change},
    admin::admin_server::Admin,
    pipes::{self, PipeKind, pipes_server::Pipes},
};
use tonic::{Code, Request, Response, Status};

use crate::{access::AccessService, admin::AdminService, gate, pipes::PipesService};

/// A service behind its rules.
pub(super) struct Guarded<S>(pub(super) Service, pub(super) Arc<S>);

type Reply<'a, R> = BoxFuture<'a, Result<Response<R>, Status>>;

struct Rule<'a> {
    needs: Vec<Permission<'a>>,
    game: &'a str,
    /// The detail of the audit entry, or `None` if the call is not audited.
    detail: Option<String>,
}

const LOGIN: Rule<'static> = Rule { needs: Vec::new(), game: "", detail: None };

fn operator<'a>(game: &'a str) -> Rule<'a> {
    Rule { needs: vec![Permission::Operate], game, detail: None }
}

fn on_game(game: &str, action: Action) -> Rule<'_> {
    Rule { needs: vec![Permission::Game(game, action)], game, detail: None }
}

fn on_topic(topic: &str) -> Rule<'_> {
    Rule { needs: vec![Permission::Topic(topic, Action::Define)], game: "", detail: Some(format!("topic {topic}")) }
}

/// A call that may match a source needs the permission for sources.
fn on_pipe<'a>(game: &'a str, name: &str, kind: PipeKind) -> Rule<'a> {
    let is_analysis = matches!(kind, PipeKind::Sink | PipeKind::Alert | PipeKind::Schedule);
    let action = if is_analysis { Action::Analyze } else { Action::Define };
    on_game(game, action).audited(name)
}

fn new_pipe(pipe: Option<&pipes::Pipe>) -> Rule<'_> {
    let Some(pipe) = pipe else { return LOGIN };
    let needed = galoo_pipes::other_end(pipe);
    let end = pipe.definition.as_ref().and_then(audited_url).unwrap_or_else(|| match needed {
        Permission::Topic(topic, _) => topic.to_owned(),
        Permission::Export(to) if to.starts_with("http") && to.contains("://") => shown_url(to),
        // These characters may belong to a secret.
        Permission::Export(to) if !to.contains(['@', '?', '#']) => to.to_owned(),
        _ => String::new(),
    });
    let mut rule = on_pipe(&pipe.game, &format!("{}: {end}", pipe.name), pipe.kind());
    rule.needs.push(needed);
    rule
}

fn access_change(request: &access::ChangeAccessRequest) -> String {
    let mut subject = request.subject.clone().unwrap_or_default();
    subject.name = key_id(&subject.name).to_owned();
    match &request.change {
        Some(Change::Grant(grant) | Change::Revoke(grant)) if grant.check().is_err() => subject.to_string(),
        Some(Change::Grant(grant)) => format!("{subject}: grant {grant}"),
        Some(Change::Revoke(grant)) => format!("{subject}: revoke {grant}"),
        Some(Change::OperationsPerSecond(limit)) => format!("{subject}: limit {limit}"),
        None => subject.to_string(),
    }
}

/// Hides a key's secret that was passed instead of its id.
fn key_id(id: &str) -> &str {
    if id.starts_with("gk_") { "gk_…" } else { id }
}

impl Rule<'_> {
    fn audited(self, detail: impl ToString) -> Self {
        Self { detail: Some(detail.to_string()), ..self }
    }

    fn audited_if(self, is_audited: bool, detail: impl ToString) -> Self {
        if is_audited { self.audited(detail) } else { self }
    }

    async fn check(&self, service: &Service, client: &Client) -> Result<(), Status> {
        if !client.principal.is_unrestricted() {
            let node = service.node()?;
            for permission in &self.needs {
                node.access().authorize(&client.principal, *permission).await?;
            }
            // An operator must be able to lift its own limit.
            if !self.needs.contains(&Permission::Operate) {
                node.access().limit_rate(&client.principal, None, 1)?;
            }
        }
        Ok(())
    }
}

/// Checks a request's rule, runs the call and audits it.
async fn run<Q: Send + Sync + 'static, R: Send + 'static, F>(
    service: &Service,
    action: &'static str,
    request: Request<Q>,
    rule: for<'a> fn(&'a Q) -> Rule<'a>,
    call: impl FnOnce(Request<Q>) -> F,
) -> Result<Response<R>, Status>
where
    F: Future<Output = Result<Response<R>, Status>> + Send + 'static,
{
    let (client, rule) = (gate::client(&request)?, rule(request.get_ref()));
    let checked = rule.check(service, &client).await;
    let has_audit_log = service.node_handle().config().security.certificates().is_some();
    let Some(detail) = rule.detail.filter(|_| has_audit_log && !gate::is_node(&client)) else {
        checked?;
        return call(request).await;
    };
    let (service, game) = (service.clone(), rule.game.to_owned());
    let call = checked.map(|()| call(request));
    // In its own task, so that a client cannot avoid the entry by cancelling the call.
    let audited = tokio::spawn(async move {
        let result = async { call?.await }.await;
        if let Ok(node) = service.node() {
            let code = result.as_ref().map_or_else(Status::code, |_| Code::Ok);
            node.access().audit(AuditEntry::new(&client, action, &game, &detail, code)).await;
        }
        result
    });
    audited.await.map_err(|_| Status::unknown("the node stopped during the call"))?
}

/// Implements a service with the methods of `$inner` that have the same names.
///
/// The signatures are those that `#[async_trait]` expects. rustc does not use its global trait cache in a function with
/// such where-clauses, so proving there that a node is `Send` would cost seconds per method. The nested function does
/// not inherit them.
macro_rules! guard {
    ($service:ident for $inner:ty, $module:ident; $($method:ident($request:ident) -> $response:ident: $rule:expr;)*) => {
        impl $service for Guarded<$inner> {
            $(fn $method<'this, 'future>(
                &'this self,
                request: Request<$module::$request>,
            ) -> Reply<'future, $module::$response>
            where
                'this: 'future,
                Self: 'future,
            {
                fn boxed(this: &Guarded<$inner>, request: Request<$module::$request>) -> Reply<'_, $module::$response> {
                    let inner = this.1.clone();
                    let call = |request| async move { inner.$method(request).await };
                    Box::pin(run(&this.0, stringify!($method), request, $rule, call))
                }
                boxed(self, request)
            })*
        }
    };
}

/// The messages of the admin service, which come from several packages.
mod admin_messages {
    pub(super) use galoo_proto::{
        admin::*,
        index::{
            CreateIndexRequest, CreateIndexResponse, DropIndexRequest, DropIndexResponse, ListIndexesRequest,
            ListIndexesResponse,
        },
    };
}

guard! {
    Admin for AdminService, admin_messages;
    topology(TopologyRequest) -> TopologyResponse: |_| LOGIN;
    list_games(ListGamesRequest) -> ListGamesResponse: |_| LOGIN;
    readiness(ReadinessRequest) -> ReadinessResponse: |_| LOGIN;

    list_invariants(ListInvariantsRequest) -> ListInvariantsResponse: |r| on_game(&r.game, Action::Read);
    list_entity_kinds(ListEntityKindsRequest) -> ListEntityKindsResponse: |r| on_game(&r.game, Action::Read);
    list_families(ListFamiliesRequest) -> ListFamiliesResponse: |r| on_game(&r.game, Action::Read);
    list_indexes(ListIndexesRequest) -> ListIndexesResponse: |r| on_game(&r.game, Action::Read);
    list_leaderboards(ListLeaderboardsRequest) -> ListLeaderboardsResponse: |r| on_game(&r.game, Action::Read);
    list_properties(ListPropertiesRequest) -> ListPropertiesResponse: |r| on_game(&r.game, Action::Read);
    list_property_indexes(ListPropertyIndexesRequest) -> ListPropertyIndexesResponse:
        |r| on_game(&r.game, Action::Read);
    list_erasures(ListErasuresRequest) -> ListErasuresResponse: |r| on_game(&r.game, Action::Read);
    list_rollups(ListRollupsRequest) -> ListRollupsResponse: |r| on_game(&r.game, Action::Read);
    player_history(PlayerHistoryRequest) -> PlayerHistoryResponse: |r| on_game(&r.game, Action::Read);
    verify_rollup(VerifyRollupRequest) -> VerifyRollupResponse: |r| on_game(&r.game, Action::Analyze);
    rollback_player(RollbackPlayerRequest) -> RollbackPlayerResponse:
        |r| on_game(&r.game, Action::Write).audited_if(!r.dry_run, AuditEntry::player(&r.player_id));
    edit_cell(EditCellRequest) -> EditCellResponse:
        |r| on_game(&r.game, Action::Write).audited(AuditEntry::cell_edit(r));
    forget_player(ForgetPlayerRequest) -> ForgetPlayerResponse:
        |r| on_game(&r.game, Action::Write).audited(AuditEntry::player(&r.player_id));
    undo_import(UndoImportRequest) -> UndoImportResponse:
        |r| on_game(&r.game, Action::Repair).audited_if(!r.dry_run, r.producer_ids.first().map_or("", String::as_str));
    remove_alias(RemoveAliasRequest) -> RemoveAliasResponse:
        |r| on_game(&r.game, Action::Repair).audited(AuditEntry::player(&r.alias));

    set_invariant(SetInvariantRequest) -> SetInvariantResponse:
        |r| on_game(&r.game, Action::Define).audited(r.invariant.as_ref().map_or("", |new| &new.name));
    drop_invariant(DropInvariantRequest) -> DropInvariantResponse: |r| on_game(&r.game, Action::Define).audited(&r.name);
    declare_entity_kind(DeclareEntityKindRequest) -> DeclareEntityKindResponse:
        |r| on_game(&r.game, Action::Define).audited(r.kind.as_ref().map_or("", |new| &new.name));
    drop_entity_kind(DropEntityKindRequest) -> DropEntityKindResponse:
        |r| on_game(&r.game, Action::Define).audited(&r.name);
    define_family(DefineFamilyRequest) -> DefineFamilyResponse:
        |r| on_game(&r.game, Action::Define).audited(r.family.as_ref().map_or("", |new| &new.name));
    drop_family(DropFamilyRequest) -> DropFamilyResponse: |r| on_game(&r.game, Action::Define).audited(&r.name);
    create_index(CreateIndexRequest) -> CreateIndexResponse:
        |r| on_game(&r.game, Action::Define).audited(r.index.as_ref().map_or("", |new| &new.name));
    drop_index(DropIndexRequest) -> DropIndexResponse: |r| on_game(&r.game, Action::Define).audited(&r.name);
    create_leaderboard(CreateLeaderboardRequest) -> CreateLeaderboardResponse:
        |r| on_game(&r.game, Action::Define).audited(r.leaderboard.as_ref().map_or("", |new| &new.name));
    declare_leaderboard(DeclareLeaderboardRequest) -> DeclareLeaderboardResponse:
        |r| on_game(&r.game, Action::Define).audited(r.leaderboard.as_ref().map_or("", |new| &new.name));
    remove_leaderboard_entries(RemoveLeaderboardEntriesRequest) -> RemoveLeaderboardEntriesResponse:
        |r| on_game(&r.game, Action::Write).audited(AuditEntry::leaderboard_removal(r));
    drop_leaderboard(DropLeaderboardRequest) -> DropLeaderboardResponse:
        |r| on_game(&r.game, Action::Define).audited(&r.name);
    set_property_index(SetPropertyIndexRequest) -> SetPropertyIndexResponse: |r| {
        on_game(&r.game, Action::Define).audited(format!("{}: {}", r.property, if r.drop { "drop" } else { "create" }))
    };
    declare_property(DeclarePropertyRequest) -> DeclarePropertyResponse:
        |r| on_game(&r.game, Action::Define).audited(r.property.as_ref().map_or("", |new| &new.name));

    create_game(CreateGameRequest) -> CreateGameResponse: |r| operator(&r.name).audited("");
    alter_game(AlterGameRequest) -> AlterGameResponse: |r| {
        let settings = [("events_retention_ms", r.events_retention_ms), ("event_id_window_ms", r.event_id_window_ms)];
        let changed = settings.into_iter().filter_map(|(name, value)| Some(format!("{name} {}", value?)));
        operator(&r.name).audited(changed.collect::<Vec<_>>().join(", "))
    };
    configure_game(ConfigureGameRequest) -> AlterGameResponse: |r| {
        let protected = r.protected.map(|protected| format!("protected {protected}"));
        let zone = r.leader_zone.as_ref().map(|zone| format!("leader_zone {zone:.64}"));
        operator(&r.game).audited([protected, zone].into_iter().flatten().collect::<Vec<_>>().join(", "))
    };
    set_game_replicas(SetGameReplicasRequest) -> SetGameReplicasResponse:
        |r| operator(&r.game).audited(r.replicas.to_string());
    set_history_retention(SetHistoryRetentionRequest) -> AlterGameResponse:
        |r| operator(&r.game).audited(format!("{} ms", r.history_retention_ms));
    drop_game(DropGameRequest) -> DropGameResponse: |r| operator(&r.name).audited("");

    set_user(SetUserRequest) -> SetUserResponse:
        |r| operator("").audited(format!("user {}{}", r.name, if r.is_operator { " as operator" } else { "" }));
    list_users(ListUsersRequest) -> ListUsersResponse: |_| operator("");
    drop_user(DropUserRequest) -> DropUserResponse: |r| operator("").audited(format!("user {}", r.name));
    create_api_key(CreateApiKeyRequest) -> CreateApiKeyResponse:
        |r| operator(&r.game).audited(format!("{} {}", r.scope().as_str_name(), r.name));
    list_api_keys(ListApiKeysRequest) -> ListApiKeysResponse: |r| operator(&r.game);
    enable_api_key(EnableApiKeyRequest) -> EnableApiKeyResponse:
        |r| operator(&r.game).audited(format!("key {}: enabled {}", key_id(&r.id), r.enabled));
    revoke_api_key(RevokeApiKeyRequest) -> RevokeApiKeyResponse:
        |r| operator(&r.game).audited(format!("key {}", key_id(&r.id)));

    status(StatusRequest) -> StatusResponse: |_| Rule { needs: vec![Permission::Monitor], ..LOGIN };
    activity(ActivityRequest) -> ActivityResponse: |_| operator("");
    plan_drain(PlanDrainRequest) -> PlanDrainResponse: |_| operator("");
    checksum(ChecksumRequest) -> ChecksumResponse: |r| operator(&r.game);
    compact(CompactRequest) -> CompactResponse: |r| operator(&r.game).audited_if(r.begin, "");
    init_cluster(InitClusterRequest) -> InitClusterResponse: |_| operator("").audited("");
    upgrade_cluster(UpgradeClusterRequest) -> UpgradeClusterResponse: |_| operator("").audited("");
    confirm_clock(ConfirmClockRequest) -> ConfirmClockResponse: |_| operator("").audited("");
    skip_catch_up(SkipCatchUpRequest) -> SkipCatchUpResponse: |_| operator("").audited("");
    set_node_state(SetNodeStateRequest) -> SetNodeStateResponse:
        |r| operator("").audited(format!("n{} {}", r.node, r.state().as_str_name()));
    transfer_leader(TransferLeaderRequest) -> TransferLeaderResponse:
        |r| operator("").audited(format!("s{} to n{}", r.shard, r.to));
    set_replicas(SetReplicasRequest) -> SetReplicasResponse:
        |r| operator("").audited(format!("s{} on nodes {:?}", r.shard, r.nodes));
    split_shard(SplitShardRequest) -> SplitShardResponse:
        |r| operator("").audited_if(!r.dry_run, format!("s{}", r.shard));
    cancel_split(CancelSplitRequest) -> CancelSplitResponse: |r| operator("").audited(format!("s{}", r.shard));
    merge_shard(MergeShardRequest) -> MergeShardResponse:
        |r| operator("").audited(format!("s{} into s{}", r.shard, r.into));
    cancel_merge(CancelMergeRequest) -> CancelMergeResponse: |r| operator("").audited(format!("s{}", r.shard));
}

guard! {
    Pipes for PipesService, pipes;
    list_topics(ListTopicsRequest) -> ListTopicsResponse: |_| LOGIN;
    create_topic(CreateTopicRequest) -> Topic: |r| on_topic(&r.name);
    alter_topic(AlterTopicRequest) -> Topic: |r| on_topic(&r.name);
    drop_topic(DropTopicRequest) -> Topic: |r| on_topic(&r.name);
    // No game has an empty name, so that call fails without revealing anything.
    list_pipes(ListPipesRequest) -> ListPipesResponse:
        |r| if r.game.is_empty() { LOGIN } else { on_game(&r.game, Action::Read) };
    create_pipe(CreatePipeRequest) -> Pipe: |r| new_pipe(r.pipe.as_ref());
    set_pipe_paused(SetPipePausedRequest) -> Pipe:
        |r| on_pipe(&r.game, &format!("{}: paused {}", r.name, r.paused), r.kind());
    replay_dead_letters(ReplayDeadLettersRequest) -> ReplayDeadLettersResponse: |r| on_pipe(&r.game, &r.name, r.kind());
    drop_pipe(DropPipeRequest) -> Pipe: |r| on_pipe(&r.game, &r.name, r.kind());
}

guard! {
    Access for AccessService, access;
    who_am_i(WhoAmIRequest) -> WhoAmIResponse: |_| LOGIN;
    // The node audits a sample of these calls, because there is one for each login.
    issue_player_token(IssuePlayerTokenRequest) -> IssuePlayerTokenResponse: |r| on_game(&r.game, Action::Write);
    revoke_player_tokens(RevokePlayerTokensRequest) -> RevokePlayerTokensResponse: |r| {
        let detail = if r.all { "all".to_owned() } else { AuditEntry::player(&r.player_id) };
        on_game(&r.game, Action::Write).audited(detail)
    };
    list_access(ListAccessRequest) -> ListAccessResponse: |_| operator("");
    change_access(ChangeAccessRequest) -> AccessRecord: |r| operator("").audited(access_change(r));
}
