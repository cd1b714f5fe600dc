//! The running node: creates the components and starts their tasks.
//!
//! Each component owns its state and holds only components that are created before it, so they form no cycle. Any node
//! accepts any request and finds the leader itself ([`Dispatcher`]). The bytes of uncommitted commands are limited
//! before they are proposed: at the limit, a request waits briefly and is then rejected (P8, bounded).

use std::{
    sync::Arc,
    time::{Duration, SystemTime, UNIX_EPOCH},
};

use galoo_cluster::{META_GROUP, meta::MetaState};
use galoo_proto::{NodeId, ShardId, limits::GROUP_SHARDS_MAX};
use tracing::warn;

use crate::{
    Access, Activity, Backups, Catalog, CatchUp, Clock, Config, Dispatcher, LocalNode, Maintenance, NodeHandle,
    Placement, Reads, Staging, StatusReporter, Transfers, Writes, lifecycle::data_dir::Identity,
    reads::remote::RemoteCache,
};

/// Timeout of a proposal or a read.
pub(crate) const DEADLINE: Duration = Duration::from_secs(20);
/// Delay before an operation that definitely failed is retried.
pub(crate) const RETRY_DELAY: Duration = Duration::from_millis(20);
/// Maximum bytes of commands that wait to be committed and applied on this node.
pub(crate) const WAITING_BYTES_MAX: usize = 64 << 20;
/// Keyspace ids reserved for each group: one per possible shard.
pub(crate) const KEYSPACES_PER_GROUP: u64 = GROUP_SHARDS_MAX as u64;
/// How long a starting node waits for a meta group quorum before it serves without one.
const START_WAIT: Duration = Duration::from_secs(10);
/// How long a request waits for admission under [`WAITING_BYTES_MAX`] before it is rejected.
pub(crate) const ADMISSION_WAIT: Duration = Duration::from_secs(2);

/// A running node.
pub struct Node {
    local: Arc<LocalNode>,
    clock: Arc<Clock>,
    activity: Arc<Activity>,
    dispatcher: Arc<Dispatcher>,
    reads: Arc<Reads>,
    backups: Arc<Backups>,
    catalog: Arc<Catalog>,
    writes: Arc<Writes>,
    access: Arc<Access>,
    maintenance: Arc<Maintenance>,
    transfers: Arc<Transfers>,
    status: Arc<StatusReporter>,
    placement: Arc<Placement>,
    staging: Arc<Staging>,
    catch_up: Arc<CatchUp>,
}

/// Returns the wall-clock time in Unix milliseconds, or 0 if the clock is before 1970.
///
/// The clock may be wrong. Anything that is stored or that expires data must use [`Clock::cluster_time_ms`].
pub fn unix_ms() -> u64 {
    SystemTime::now().duration_since(UNIX_EPOCH).map_or(0, |since| u64::try_from(since.as_millis()).unwrap_or(u64::MAX))
}

impl Node {
    /// Starts the node from its data directory and registers it with `node_handle`.
    ///
    /// `found` holds the current addresses of other nodes, which may be newer than those in the meta state.
    pub async fn start(
        node_handle: &NodeHandle,
        identity: Identity,
        found: Vec<(NodeId, String)>,
    ) -> anyhow::Result<Arc<Self>> {
        let (local, state_events) = LocalNode::open(node_handle, identity, found).await?;
        let remote_cache = RemoteCache::new(&node_handle.dir().join("borrowed"), local.config().memory.remote_rows)?;
        let node = Arc::new(Self::assemble(local, remote_cache));
        let Self { local, clock, activity, dispatcher, reads, access, transfers, placement, .. } = node.as_ref();
        let supervisor = local.supervisor();

        // Open the local shards before peers can reach the node. Their apply threads need these tasks.
        supervisor.spawn("follow_moves", transfers.clone().follow_moves(state_events));
        supervisor.spawn("confirm_freshness", access.clone().confirm_freshness());
        supervisor.spawn("watch_clock", clock.clone().watch_clock());
        supervisor.spawn("watch_replicas", local.clone().watch_replicas());
        supervisor.spawn("record_versions", local.clone().record_versions());
        placement.reconcile(false).await?;
        node_handle.register_node(node.clone());
        supervisor.spawn("watch_for_removal", local.clone().watch_for_removal());

        // Nothing that starts after this sees a cluster version below the oldest one.
        placement.reach_oldest_version().await?;

        // Catch up with the meta group, so that all games are available when the node reports ready. Without a quorum
        // the node starts anyway, so that nodes can be started one at a time.
        match tokio::time::timeout(START_WAIT, dispatcher.wait_for_barrier(ShardId(META_GROUP))).await {
            Ok(done) => {
                done?;
                placement.reconcile(true).await?;
            }
            Err(_) => warn!("no meta group quorum within {START_WAIT:?}; serving the available shards"),
        }
        // Check the clock against the peers that have connected, before the first client can read by it.
        clock.check_clock().await;

        supervisor.spawn("follow_meta", placement.clone().follow_meta());
        supervisor.spawn("reconcile_members", placement.clone().reconcile_members());
        supervisor.spawn("reconcile_splits", placement.clone().reconcile_splits());
        supervisor.spawn("reconcile_merges", placement.clone().reconcile_merges());
        supervisor.spawn("split_grown", placement.clone().split_grown());
        supervisor.spawn("announce_address", placement.clone().announce_address());
        supervisor.spawn("drop_removed_peers", placement.clone().drop_removed_peers());
        supervisor.spawn("yield_leaderships", placement.clone().yield_leaderships());
        supervisor.spawn("catch_up", node.catch_up.clone().run(local.clone(), dispatcher.clone()));
        supervisor.spawn("watch_disk", reads.clone().watch_disk());
        supervisor.spawn("expire_activity", activity.clone().expire_activity());
        supervisor.spawn("sample_usage", activity.clone().sample_usage());
        Ok(node)
    }

    /// Creates the components, from the lowest to the highest.
    fn assemble(local: Arc<LocalNode>, remote_cache: RemoteCache) -> Self {
        let clock = Clock::open(&local);
        let activity = Activity::new(&local, &clock);
        let dispatcher = Dispatcher::new(&local, &clock);
        let reads = Reads::new(&local, &clock, &activity, &dispatcher, remote_cache);
        let backups = Backups::new(&local, &clock, &dispatcher);
        let catalog = Catalog::new(&local, &clock, &dispatcher, &reads);
        let writes = Writes::new(&local, &clock, &activity, &dispatcher, &reads, &backups, &catalog);
        let access = Access::new(&local, &clock, &dispatcher, &catalog, &writes);
        let maintenance = Maintenance::new(&local, &clock, &reads);
        let transfers = Transfers::new(&local, &backups, &maintenance);
        let status = StatusReporter::new(&local, &clock, &dispatcher, &reads, &catalog, &maintenance);
        let placement = Placement::new(&local, &clock, &dispatcher, &reads, &backups, &transfers, &status);
        let staging = Staging::new(&local, &clock, &dispatcher, &catalog, &transfers, &placement);
        Self {
            local,
            clock,
            activity,
            dispatcher,
            reads,
            backups,
            catalog,
            writes,
            access,
            maintenance,
            transfers,
            status,
            placement,
            staging,
            catch_up: CatchUp::new(),
        }
    }

    /// Stops all threads and cancels the engine's background work.
    pub fn stop(&self) {
        self.local.stop();
    }

    /// Returns the node's identity.
    pub fn identity(&self) -> &Identity {
        self.local.identity()
    }

    /// Returns the node's configuration.
    pub fn config(&self) -> &Config {
        self.local.config()
    }

    /// Returns the meta state as applied on this node, which may be stale.
    pub fn meta(&self) -> Arc<MetaState> {
        self.local.meta()
    }

    /// Returns the component for this node's storage, Raft groups and metadata.
    pub fn local(&self) -> &Arc<LocalNode> {
        &self.local
    }

    /// Returns the component for cluster time.
    pub fn clock(&self) -> &Arc<Clock> {
        &self.clock
    }

    /// Returns the component for the recent load of shards and players.
    pub fn activity(&self) -> &Arc<Activity> {
        &self.activity
    }

    /// Returns the component for the routing of requests to leaders.
    pub fn dispatcher(&self) -> &Arc<Dispatcher> {
        &self.dispatcher
    }

    /// Returns the component for the read path.
    pub fn reads(&self) -> &Arc<Reads> {
        &self.reads
    }

    /// Returns the component for this node's part in backups.
    pub fn backups(&self) -> &Arc<Backups> {
        &self.backups
    }

    /// Returns the component for the definitions of games, rollups, topics and users.
    pub fn catalog(&self) -> &Arc<Catalog> {
        &self.catalog
    }

    /// Returns the component for the write path.
    pub fn writes(&self) -> &Arc<Writes> {
        &self.writes
    }

    /// Returns the component for authentication, authorization and the audit log.
    pub fn access(&self) -> &Arc<Access> {
        &self.access
    }

    /// Returns the component for manual compactions, offloading and integrity checks.
    pub fn maintenance(&self) -> &Arc<Maintenance> {
        &self.maintenance
    }

    /// Returns the component for the transfers of shard state.
    pub fn transfers(&self) -> &Arc<Transfers> {
        &self.transfers
    }

    /// Returns the component for the status of this node and of the cluster.
    pub fn status(&self) -> &Arc<StatusReporter> {
        &self.status
    }

    /// Returns the component for the placement of replicas and leaders.
    pub fn placement(&self) -> &Arc<Placement> {
        &self.placement
    }

    /// Returns the component for the hidden games of a restore.
    pub fn staging(&self) -> &Arc<Staging> {
        &self.staging
    }

    /// Returns the gate that keeps the node unready until it has caught up after its start.
    pub fn catch_up(&self) -> &CatchUp {
        &self.catch_up
    }
}
