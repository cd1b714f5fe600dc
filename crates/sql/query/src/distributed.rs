//! Distributed execution: runs a query's scans on the nodes that hold the shards.
//!
//! A game's read snapshot may include shards on other nodes, each of which serves its part of the snapshot to the
//! coordinator (the node that received the query). The scan of those shards is sent to their node, together with the
//! operators above it that need no rows of other nodes ([`fragments`]). It runs on the same snapshot and returns its
//! rows over Arrow Flight. Everything else runs on the coordinator.
//! datafusion-distributed handles plan transfer, result streaming and cancellation.
//!
//! Each plan fragment has one task per node, and the first task is local. [`parts`] groups a scan's shards by node.

mod codec;
mod fragments;
mod portable;
#[cfg(test)]
mod tests;

use std::{
    sync::{Arc, Weak},
    time::Duration,
};

use async_trait::async_trait;
use datafusion::{
    common::tree_node::{TreeNode, TreeNodeRecursion},
    config::ConfigOptions,
    error::{DataFusionError, Result},
    execution::session_state::{SessionState, SessionStateBuilder},
    physical_optimizer::PhysicalOptimizerRule,
    physical_plan::ExecutionPlan,
};
use datafusion_distributed::{
    ChannelResolver, DistributedExt, DistributedLeafExec, ExecuteTaskRequest, NetworkBoundaryExt, ProducerHead,
    RouteTasksEvent, RouteTasksEventResponse, ScaleUpLeafNodeEvent, ScaleUpLeafNodeEventResponse,
    SessionStateBuilderExt, Stage, TaskKey, Worker, WorkerChannel, WorkerPlanRewriteEvent,
    WorkerPlanRewriteEventResponse, WorkerQueryContext, WorkerResolver,
    grpc::{BoxCloneSyncChannel, create_worker_client},
};
use galoo_proto::{Keyspace, NodeId};
use galoo_storage::{rollup::read::cache::RollupCache, view::View};
use tokio::time::{sleep, timeout};
use url::Url;

use self::{codec::ScanCodec, fragments::SendFragments};
use crate::{
    Options,
    limits::{self, memory},
    optimizer::{player_slices::PlayerSlicesRule, substitutes::Substitutes},
    pass_through::HiddenExec,
    tables::scan::{self, Shards, TableExec},
};

/// The interval between two [sweeps](sweep).
const SWEEP_INTERVAL: Duration = Duration::from_secs(1);

/// The access to other nodes that distributed queries need.
pub trait Cluster: Send + Sync + 'static {
    /// Returns this node's id.
    fn here(&self) -> NodeId;

    /// Returns a connection to the query worker service of another node.
    ///
    /// # Errors
    /// No connection is currently available.
    fn channel(&self, node: NodeId) -> Result<BoxCloneSyncChannel>;

    /// Returns the shards with the given keyspaces from a snapshot that this node serves to another node.
    ///
    /// # Errors
    /// The snapshot has been released.
    fn served(&self, snapshot_id: u64, keyspaces: &[Keyspace]) -> galoo_storage::Result<Vec<View>>;
}

/// Derives from the node's shared session a session that plans distributed queries, and a worker that runs other nodes'
/// fragments. Each task of the worker may use the memory of one query.
pub(crate) fn open(
    session: &Arc<SessionState>,
    cluster: &Arc<dyn Cluster>,
    options: &Options,
) -> (Arc<SessionState>, Worker) {
    let shared = Arc::downgrade(session);

    // The worker runs the fragments that coordinators send to this node.
    let tasks =
        Tasks { shared: shared.clone(), cluster: cluster.clone(), memory_bytes_each: options.memory_bytes_each };
    let build = move |context| std::future::ready(tasks.session(context));
    let worker = Worker::from_session_builder(build).with_runtime_env(session.runtime_env().clone());

    // The session coordinates this node's own queries. With the local worker context, its tasks for this node need no
    // connection.
    let here = url(cluster.here());
    let local = Arc::new(worker.to_local_worker_context(here.clone()));
    let route_here = here.clone();
    let mut distributed = SessionStateBuilder::new_from_existing(session.as_ref().clone())
        .with_distributed_worker_resolver(LocalResolver(here))
        .with_distributed_channel_resolver(Channels(cluster.clone()))
        .with_distributed_user_codec(ScanCodec(cluster.clone()))
        .with_distributed_scale_up_leaf_node_handler(split)
        .with_distributed_planner()
        .with_distributed_route_tasks_handler(move |event: RouteTasksEvent<'_>| route(&event, &route_here))
        .with_physical_optimizer_rule(Arc::new(SendFragments { shared, shuffle_rows_min: options.shuffle_rows_min }));
    let config = distributed.config().get_or_insert_default();
    config.set_extension(local);
    config.set_extension(Arc::new(ReadsOtherNodes));
    // Only operators with several partitions can run once per node.
    config.options_mut().execution.target_partitions = options.partitions.max(2);
    (Arc::new(distributed.build()), worker)
}

/// Marks the sessions of snapshots with remote shards.
struct ReadsOtherNodes;

/// Returns whether a session's queries read shards on other nodes.
pub fn reads_other_nodes(session: &SessionState) -> bool {
    session.config().get_extension::<ReadsOtherNodes>().is_some()
}

/// Periodically makes `worker` release its finished tasks and the snapshots that they hold. Never returns.
///
/// The worker's cache evicts tasks only when it is accessed, which may never happen on an idle node. The sweep forces
/// an access by requesting a task that does not exist.
pub async fn sweep(worker: Worker) {
    loop {
        sleep(SWEEP_INTERVAL).await;
        let request = ExecuteTaskRequest {
            task_key: TaskKey { query_id: Default::default(), stage_id: 0, task_number: 0 },
            target_partition_start: 0,
            target_partition_end: 0,
            producer_head: ProducerHead::None,
        };
        let _not_found = timeout(Duration::ZERO, worker.execute_task(request)).await;
    }
}

/// The session state that all queries of a node share. Its functions are the same on every node.
type SharedSession = Weak<SessionState>;

/// Creates the sessions in which other nodes' fragments run.
struct Tasks {
    shared: SharedSession,
    cluster: Arc<dyn Cluster>,
    memory_bytes_each: usize,
}

impl Tasks {
    /// Creates a task's session, with the shared functions, the codec for scans of served snapshots and a per-query
    /// memory limit.
    fn session(&self, context: WorkerQueryContext) -> Result<SessionState> {
        let stopping = || DataFusionError::Execution("the node is stopping".to_owned());
        let shared = self.shared.upgrade().ok_or_else(stopping)?;

        // A fragment refers to functions by name, so it gets these guarded ones, which share one budget per task.
        let budget = limits::Budget::default();
        let functions = limits::primary_functions(&shared).map(|function| limits::guarded(function, Some(&budget)));

        // Scans of the game metrics get the rollup cache from their task.
        let mut builder = context.builder;
        if let Some(cache) = shared.config().get_extension::<RollupCache>() {
            builder.config().get_or_insert_default().set_extension(cache);
        }

        let operator_budget = budget.clone();
        let guard = move |event: WorkerPlanRewriteEvent<'_>| {
            prepare(event.plan, event.session_config.options(), &operator_budget)
                .map(WorkerPlanRewriteEventResponse::new)
        };

        Ok(builder
            .with_runtime_env(memory::part_of(shared.runtime_env(), self.memory_bytes_each))
            .with_scalar_functions(functions.collect())
            .with_aggregate_functions(shared.aggregate_functions().values().cloned().collect())
            .with_window_functions(shared.window_functions().values().cloned().collect())
            .with_distributed_user_codec(ScanCodec(self.cluster.clone()))
            .with_distributed_channel_resolver(Channels(self.cluster.clone()))
            .with_distributed_worker_plan_rewrite_handler(guard)
            .build())
    }
}

/// Guards a fragment before this node runs it, and slices it if it combines the events of many players by player.
fn prepare(
    plan: Arc<dyn ExecutionPlan>,
    options: &ConfigOptions,
    budget: &limits::Budget,
) -> Result<Arc<dyn ExecutionPlan>> {
    let sliced = PlayerSlicesRule { is_for_fragments: true }.optimize(plan.clone(), options)?;
    if Arc::ptr_eq(&sliced, &plan) {
        return limits::guard_fragment(limits::guard_windows(plan, budget)?, budget);
    }
    let guarded = limits::guard_operators(limits::guard_windows(sliced, budget)?, budget)?;
    // The coordinator assigns metrics to its own copy of the fragment by position, so the shape must stay.
    Ok(HiddenExec::wrap(Substitutes { budget, has_spare_cores: false }.apply(guarded)?, plan))
}

/// Returns the URL that identifies a node in task routing.
fn url(node: NodeId) -> Url {
    Url::parse(&format!("galoo://node-{}", node.0)).expect("a node id forms a valid host name")
}

fn node_of(url: &Url) -> Option<NodeId> {
    Some(NodeId(url.host_str()?.strip_prefix("node-")?.parse().ok()?))
}

/// A resolver that lists only this node. Tasks are routed by shard location, so no other worker is needed.
struct LocalResolver(Url);

impl WorkerResolver for LocalResolver {
    fn get_urls(&self) -> Result<Vec<Url>> {
        Ok(vec![self.0.clone()])
    }
}

struct Channels(Arc<dyn Cluster>);

#[async_trait]
impl ChannelResolver for Channels {
    async fn get_worker_client_for_url(&self, url: &Url) -> Result<Box<dyn WorkerChannel>> {
        let node = node_of(url).ok_or_else(|| DataFusionError::Internal(format!("{url} is not a node URL")))?;
        Ok(create_worker_client(self.0.channel(node)?))
    }
}

/// Groups a scan's shards by node. Returns `None` if all are local.
///
/// The first group is this node's, even if it is empty, because a fragment with a single task would not be sent to
/// another node.
pub(crate) fn parts(shards: &Shards) -> Option<Vec<Arc<[View]>>> {
    let mut parts: Vec<(Option<u64>, Vec<View>)> = vec![(None, Vec::new())];
    for view in shards.views.iter() {
        // Each remote node serves its shards under one snapshot id. Local shards have none.
        let snapshot_id = view.remote_location().map(|remote_location| remote_location.snapshot_id);
        match parts.iter_mut().find(|(part_snapshot, _)| *part_snapshot == snapshot_id) {
            Some((_, views)) => views.push(view.clone()),
            None => parts.push((snapshot_id, vec![view.clone()])),
        }
    }

    (parts.len() > 1).then(|| parts.into_iter().map(|(_, views)| views.into()).collect())
}

/// Splits a scan into one scan per node.
fn split(event: ScaleUpLeafNodeEvent<'_>) -> Option<Result<ScaleUpLeafNodeEventResponse>> {
    let table = event.plan.downcast_ref::<TableExec>()?;
    let shards = table.shards()?;
    // A scan outside every fragment, as in a recursive term, reads the remote shards from this node.
    let parts = parts(shards).filter(|_| event.task_count > 1)?;
    if parts.len() != event.task_count {
        // Without a split, every task would read all shards.
        let message = format!("expected one task for each of {} nodes, found {} tasks", parts.len(), event.task_count);
        return Some(Err(DataFusionError::Internal(message)));
    }

    // The order of the variants is that of the tasks, on which `route` relies.
    let part = |views: &Arc<[View]>| -> Result<Arc<dyn ExecutionPlan>> {
        Ok(Arc::new(scan::read(&shards.table, views, shards.partitions, table.fetch())?))
    };
    let variants = parts.iter().map(part).collect::<Result<Vec<_>>>();
    let leaf = variants.and_then(|variants| DistributedLeafExec::try_new(event.plan.clone(), variants));
    Some(leaf.map(|leaf| ScaleUpLeafNodeEventResponse::new(Arc::new(leaf))))
}

/// Routes each task to the node that holds its shards. The consumers of a shuffle run on the nodes of its producers.
fn route(event: &RouteTasksEvent<'_>, here: &Url) -> Option<Result<RouteTasksEventResponse>> {
    let mut urls = None;
    let found = event.plan.apply(|plan| {
        if let Some(Stage::Remote(producers)) = plan.as_network_boundary().map(|boundary| boundary.input_stage()) {
            urls = Some(producers.workers.clone());
            return Ok(TreeNodeRecursion::Stop);
        }
        let Some(leaf) = plan.downcast_ref::<DistributedLeafExec>() else { return Ok(TreeNodeRecursion::Continue) };

        // All shards of a variant are on one node, so the first decides. Only the local variant can be empty.
        let of_part = |variant: &Arc<dyn ExecutionPlan>| {
            let shards = variant.downcast_ref::<TableExec>().and_then(TableExec::shards);
            let remote_location = shards.and_then(|shards| shards.views.first()?.remote_location());
            remote_location.map_or_else(|| here.clone(), |remote_location| url(remote_location.node))
        };

        urls = Some(leaf.variants().iter().map(of_part).collect());
        Ok(TreeNodeRecursion::Stop)
    });
    found.map(|_| urls.map(RouteTasksEventResponse::new)).transpose()
}
