//! The cluster's nodes, shards and status.

use std::time::Duration;

use galoo_node::{
    Config, NodeError, NodeHandle,
    access::{Action, Permission},
};
use galoo_proto::{NodeId, ShardId, Token, admin::*};

use crate::{Call, Need, Result, Rule};

/// How long `InitCluster` waits for this node to start serving.
const START_WAIT: Duration = Duration::from_secs(15);

fn operator() -> Rule {
    Rule::operator("")
}

operations! { |r, call|
    topology(TopologyRequest) -> TopologyResponse, Rule::default() => {
        let mut topology = call.node()?.status().topology();
        topology.games.retain(|game| call.may_list(Permission::Game(&game.name, Action::Describe)));
        topology
    }

    readiness(ReadinessRequest) -> ReadinessResponse, Rule::default() => {
        ReadinessResponse { problems: call.service.node_handle().readiness().await }
    }

    status(StatusRequest) -> StatusResponse, Rule::default().and(Need::Monitor) => {
        status(&call, r).await?
    }

    activity(ActivityRequest) -> ActivityResponse, operator() => {
        let activity = call.node()?.activity();
        if r.local { activity.own_activity() } else { activity.cluster_activity().await }
    }

    init_cluster(InitClusterRequest) -> InitClusterResponse, operator().audited("") => {
        let formed = call.service.node_handle().init_cluster().await.map_err(tonic::Status::from)?;
        // The nodes are starting now. Wait, because the caller will use the cluster next. A timeout is not an error: a
        // slow node still starts.
        let mut serving = call.service.node_handle().serving();
        let _ = tokio::time::timeout(START_WAIT, serving.wait_for(|serving| *serving)).await;
        formed
    }

    upgrade_cluster(UpgradeClusterRequest) -> UpgradeClusterResponse, operator().audited("") => {
        call.node()?.placement().upgrade_cluster(r.require_credentials).await?
    }

    confirm_clock(ConfirmClockRequest) -> ConfirmClockResponse, operator().audited("") => {
        ConfirmClockResponse { time_ms: call.node()?.clock().confirm_clock().await? }
    }

    skip_catch_up(SkipCatchUpRequest) -> SkipCatchUpResponse, operator().audited("") => {
        SkipCatchUpResponse { skipped: call.node()?.catch_up().skip().unwrap_or_default() }
    }

    plan_drain(PlanDrainRequest) -> PlanDrainResponse, operator() => {
        call.node()?.placement().plan_drain(NodeId(r.node)).await?
    }

    set_node_state(SetNodeStateRequest) -> SetNodeStateResponse,
    operator().audited(format!("n{} {}", r.node, r.state().as_str_name())) => {
        call.node()?.placement().set_node_state(NodeId(r.node), r.state()).await?;
        SetNodeStateResponse {}
    }

    transfer_leader(TransferLeaderRequest) -> TransferLeaderResponse,
    operator().audited(format!("s{} to n{}", r.shard, r.to)) => {
        call.node()?.placement().transfer_leader(ShardId(r.shard), NodeId(r.to)).await?;
        TransferLeaderResponse {}
    }

    set_replicas(SetReplicasRequest) -> SetReplicasResponse,
    operator().audited(format!("s{} on nodes {:?}", r.shard, r.nodes)) => {
        call.node()?.placement().set_replicas(ShardId(r.shard), r.nodes).await?;
        SetReplicasResponse {}
    }

    split_shard(SplitShardRequest) -> SplitShardResponse,
    operator().audited_if(!r.dry_run, format!("s{}", r.shard)) => {
        let shard = ShardId(r.shard);
        let start = match r.start {
            Some(start) => Token(start),
            None => split_point(&call, shard).await?,
        };
        let planned = if r.dry_run { None } else { call.node()?.placement().plan_split(shard, start).await?.planned };
        SplitShardResponse { child: planned.map_or(0, |planned| planned.shard), start: start.0 }
    }

    cancel_split(CancelSplitRequest) -> CancelSplitResponse, operator().audited(format!("s{}", r.shard)) => {
        call.node()?.placement().cancel_split(ShardId(r.shard)).await?;
        CancelSplitResponse {}
    }

    merge_shard(MergeShardRequest) -> MergeShardResponse,
    operator().audited(format!("s{} into s{}", r.shard, r.into)) => {
        call.node()?.placement().plan_merge(ShardId(r.shard), ShardId(r.into)).await?;
        MergeShardResponse {}
    }

    cancel_merge(CancelMergeRequest) -> CancelMergeResponse, operator().audited(format!("s{}", r.shard)) => {
        call.node()?.placement().cancel_merge(ShardId(r.shard)).await?;
        CancelMergeResponse {}
    }
}

async fn status(call: &Call, request: StatusRequest) -> Result<StatusResponse> {
    let node_handle = call.service.node_handle();
    if node_handle.begun().is_none() {
        return Ok(status_before_start(node_handle));
    }
    let node = node_handle.starting_node()?;
    let scope = if request.local { request.scope() } else { Default::default() };
    let mut status = node.status().own_status_of(scope).await?;
    if !request.local && !call.context.is_forwarded {
        node.status().complete_status(&mut status).await;
    }
    Ok(status)
}

/// Returns the status of a node that is still waiting for its cluster, and knows only its identity and addresses.
fn status_before_start(node_handle: &NodeHandle) -> StatusResponse {
    let Config { grpc, pg, http, .. } = node_handle.config();
    let identity = node_handle.identity();
    StatusResponse {
        version: env!("CARGO_PKG_VERSION").to_owned(),
        cluster_id: identity.as_ref().map(|identity| identity.cluster_id.clone()).unwrap_or_default(),
        node_id: identity.map_or(0, |identity| identity.node().0),
        grpc_addr: grpc.to_string(),
        pg_addr: pg.to_string(),
        http_addr: http.to_string(),
        ..Default::default()
    }
}

/// Returns the token that divides a shard's data in halves.
async fn split_point(call: &Call, shard: ShardId) -> Result<Token> {
    // A read of an unknown shard would wait for a leader, and then fail as a transient error.
    let node = call.node()?;
    if node.meta().shard(shard).is_none() {
        node.catalog().refresh_meta().await?;
        node.meta().shard(shard).ok_or_else(|| NodeError::ObjectMissing(format!("{shard} does not exist")))?;
    }
    Ok(call.service.split_point(call.context, shard).await?)
}
