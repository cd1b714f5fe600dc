//! A query's scans, done on the nodes that have the shards.
//!
//! A cut of a game may have shards of other nodes: each keeps its part of the cut for the one that asks. What a scan reads there, the filters,
//! projections and partial aggregates above it are sent to that node, run in the very same cut, and their rows come back over Arrow Flight
//! ([`fragments`]). Everything else (final aggregates, joins, windows) runs where the query was asked. How plans are sent, rows come back,
//! and the work ends when nobody wants it any more is datafusion-distributed's.
//!
//! Each part of a plan has one task a node, the first here: a scan knows which of its shards are where ([`parts`]).

mod codec;
mod fragments;
#[cfg(test)]
mod tests;

use std::{
    sync::{Arc, Weak},
    time::Duration,
};

use async_trait::async_trait;
use datafusion::{
    common::tree_node::{TreeNode, TreeNodeRecursion},
    error::{DataFusionError, Result},
    execution::session_state::{SessionState, SessionStateBuilder},
    physical_plan::ExecutionPlan,
};
use datafusion_distributed::{
    ChannelResolver, DistributedExt, DistributedLeafExec, ExecuteTaskRequest, ProducerHead, RouteTasksEvent,
    RouteTasksEventResponse, ScaleUpLeafNodeEvent, ScaleUpLeafNodeEventResponse, SessionStateBuilderExt, TaskKey,
    Worker, WorkerChannel, WorkerQueryContext, WorkerResolver,
    grpc::{BoxCloneSyncChannel, create_worker_client},
};
use galoo_proto::{Keyspace, NodeId};
use galoo_storage::view::View;
use tokio::time::{sleep, timeout};
use url::Url;

use self::{codec::ScanCodec, fragments::SendFragments};
use crate::{
    memory,
    scan::{self, Shards, TableExec},
};

/// Between two [sweeps](sweep).
const SWEEP: Duration = Duration::from_secs(1);

/// The other nodes, as queries that read their shards need them.
pub trait Cluster: Send + Sync + 'static {
    /// This node.
    fn here(&self) -> NodeId;

    /// A connection to another node, for the service that runs parts of queries there.
    ///
    /// # Errors
    /// There is none at the moment.
    fn channel(&self, node: NodeId) -> Result<BoxCloneSyncChannel>;

    /// Shards of a cut that this node keeps for another one, each by its keyspace.
    ///
    /// # Errors
    /// The cut is not kept any more.
    fn served(&self, cut: u64, keyspaces: &[Keyspace]) -> galoo_storage::Result<Vec<View>>;
}

/// Makes the session that plans queries over several nodes, of what all queries of this one share; and what runs parts of others' queries here, each
/// with so many bytes of memory at most.
pub(crate) fn open(
    session: &Arc<SessionState>,
    cluster: &Arc<dyn Cluster>,
    memory_bytes_each: usize,
) -> (Arc<SessionState>, Worker) {
    let shared = Arc::downgrade(session);
    let tasks = Tasks { shared: shared.clone(), cluster: cluster.clone(), memory_bytes_each };
    let build = move |context| std::future::ready(tasks.session(context));
    let worker = Worker::from_session_builder(build).with_runtime_env(session.runtime_env().clone());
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
        .with_physical_optimizer_rule(Arc::new(SendFragments(shared)));
    distributed.config().get_or_insert_default().set_extension(local);
    (Arc::new(distributed.build()), worker)
}

/// Has a worker let go of tasks that have ended, and with them of the snapshots that they read. Never returns.
///
/// Its cache drops them only when it is used again, which on a quiet node is never. So it is asked for a task that nobody has.
pub async fn sweep(worker: Worker) {
    loop {
        sleep(SWEEP).await;
        let request = ExecuteTaskRequest {
            task_key: TaskKey { query_id: Default::default(), stage_id: 0, task_number: 0 },
            target_partition_start: 0,
            target_partition_end: 0,
            producer_head: ProducerHead::None,
        };
        let _never_there = timeout(Duration::ZERO, worker.execute_task(request)).await;
    }
}

/// What all queries of a node share, its functions among it: every node has the same.
type SharedSession = Weak<SessionState>;

/// What parts of other nodes' queries run in.
struct Tasks {
    shared: SharedSession,
    cluster: Arc<dyn Cluster>,
    memory_bytes_each: usize,
}

impl Tasks {
    /// Makes the session of a task: all functions, the scans of shards that are lent, and a part of the memory.
    fn session(&self, context: WorkerQueryContext) -> Result<SessionState> {
        let stopping = || DataFusionError::Execution("the node is stopping".to_owned());
        let shared = self.shared.upgrade().ok_or_else(stopping)?;
        Ok(context
            .builder
            .with_runtime_env(memory::part_of(shared.runtime_env(), self.memory_bytes_each))
            .with_scalar_functions(shared.scalar_functions().values().cloned().collect())
            .with_aggregate_functions(shared.aggregate_functions().values().cloned().collect())
            .with_distributed_user_codec(ScanCodec(self.cluster.clone()))
            .build())
    }
}

/// How a node is called where tasks are dealt out.
fn url(node: NodeId) -> Url {
    Url::parse(&format!("galoo://node-{}", node.0)).expect("a node id forms a valid host name")
}

fn node_of(url: &Url) -> Option<NodeId> {
    Some(NodeId(url.host_str()?.strip_prefix("node-")?.parse().ok()?))
}

/// All tasks are routed by where their shards are: no other node is asked for.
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

/// The shards of a scan by where they are; `None` if all are here. The first part is this node's, also when it has none of them: what runs
/// as one task is not sent.
pub(crate) fn parts(shards: &Shards) -> Option<Vec<Arc<[View]>>> {
    let mut parts: Vec<(Option<u64>, Vec<View>)> = vec![(None, Vec::new())];
    for view in shards.views.iter() {
        let cut = view.remote_location().map(|remote_location| remote_location.cut);
        match parts.iter_mut().find(|(known, _)| *known == cut) {
            Some((_, views)) => views.push(view.clone()),
            None => parts.push((cut, vec![view.clone()])),
        }
    }
    (parts.len() > 1).then(|| parts.into_iter().map(|(_, views)| views.into()).collect())
}

/// Makes of a scan one for each part.
fn split(event: ScaleUpLeafNodeEvent<'_>) -> Option<Result<ScaleUpLeafNodeEventResponse>> {
    let table = event.plan.downcast_ref::<TableExec>()?;
    let shards = table.shards()?;
    let parts = parts(shards)?;
    if parts.len() != event.task_count {
        // Each task would read all of them.
        let message = format!("expected one task for each of {} nodes, found {} tasks", parts.len(), event.task_count);
        return Some(Err(DataFusionError::Internal(message)));
    }
    let part = |views: &Arc<[View]>| -> Result<Arc<dyn ExecutionPlan>> {
        Ok(Arc::new(scan::read(&shards.table, views, shards.partitions, table.fetch())?))
    };
    let variants = parts.iter().map(part).collect::<Result<Vec<_>>>();
    let leaf = variants.and_then(|variants| DistributedLeafExec::try_new(event.plan.clone(), variants));
    Some(leaf.map(|leaf| ScaleUpLeafNodeEventResponse::new(Arc::new(leaf))))
}

/// Sends each task to the node that has its shards.
fn route(event: &RouteTasksEvent<'_>, here: &Url) -> Option<Result<RouteTasksEventResponse>> {
    let mut urls = None;
    let found = event.plan.apply(|plan| {
        let Some(leaf) = plan.downcast_ref::<DistributedLeafExec>() else { return Ok(TreeNodeRecursion::Continue) };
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
