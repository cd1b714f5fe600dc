//! The node handle behind the gRPC services. The node is uninitialized, starting or running.
//!
//! gRPC is served from the start of the process, because a node needs its peers to start: it may wait for cluster
//! bootstrap (`bootstrap`) and for a quorum. Clients receive `UNAVAILABLE` until the node is running.
//!
//! The node's identity is written to its data directory after the meta group's first records are durable. No member
//! takes part in Raft until all members have written their identity. So once bootstrap is complete, a member without an
//! identity has lost its data. It may have voted and acknowledged writes, so it must not return under its old node id.
//! It joins as a new node (`join`), like any node added later. So does a member whose data directory was restored from
//! an older copy (`lineage`, `restore`).

mod bootstrap;
pub mod data_dir;
mod join;
pub(crate) mod lineage;
pub(crate) mod old_peers;
pub mod rejoin;
mod restore;

use std::{
    sync::{Arc, OnceLock},
    time::Duration,
};

use galoo_cluster::{
    machine::{MachineError, MetaMachine},
    meta::MetaState,
};
use galoo_proto::{
    ClusterVersion, NodeId,
    meta::NodeRecord,
    peer::{Caller, IdentifyResponse},
};
use galoo_storage::engine::{Engine, cached::CachedEngine, rocks::RocksEngine};
use tokio::sync::watch;
use tonic::Status;
use tracing::{info, warn};

pub(crate) use self::bootstrap::identify;
pub use self::{bootstrap::BootstrapError, restore::DuplicateNode};
use self::{
    data_dir::{DataDir, DataDirError, Identity, RejoinMarker},
    lineage::Fence,
};
use crate::{MemoryBudget, Node, Supervisor, config::Config};

/// How long a peer's stream waits for this node to open its data.
const ENTER_WAIT: Duration = Duration::from_secs(10);

/// A node's data directory and engine, and the [`Node`] once it has started.
pub struct NodeHandle {
    memory_budget: MemoryBudget,
    config: Config,
    dir: DataDir,
    engine: Arc<dyn Engine>,
    /// A random id chosen at each start, which distinguishes this process from others at the same address.
    instance: u64,
    identity: watch::Sender<Option<Identity>>,
    /// Serializes bootstrap attempts, as `joining` serializes join attempts.
    initiating: tokio::sync::Mutex<()>,
    joining: tokio::sync::Mutex<()>,
    node: OnceLock<Arc<Node>>,
    entered: watch::Sender<bool>,
    serving: watch::Sender<bool>,
    stopping: watch::Receiver<bool>,
    /// Set at shutdown, once no request needs the other nodes any longer.
    disconnected: watch::Sender<bool>,
    /// Set when this process must stop acting as its node id.
    fence: watch::Sender<Option<Fence>>,
    /// Present if an earlier process found that the data directory was restored. The node then never starts.
    restored: Option<RejoinMarker>,
    /// The node addresses in the meta state when the node started.
    addrs_at_start: OnceLock<Vec<String>>,
}

impl NodeHandle {
    /// Opens the data directory. An uninitialized one becomes a single-node cluster unless `config.join` lists nodes.
    pub fn open(mut config: Config, stopping: watch::Receiver<bool>) -> anyhow::Result<Self> {
        let dir = DataDir::open(&config.data_dir)?;
        anyhow::ensure!(
            !dir.join(crate::recovery::WORK_DIR).exists(),
            "data directory {} holds an interrupted recovery; empty it and run galoo recover again",
            config.data_dir.display()
        );
        if let Some(RejoinMarker { node, reason, addrs }) = dir.wipe_for_rejoin()? {
            warn!(former = %NodeId(node), reason, "local data was set aside; rejoining the cluster as a new node");
            config.join = addrs;
        }
        let stored_identity = dir.identity()?;
        let restored = restore::marker(&config.data_dir, stored_identity.as_ref())?;
        let engine = Arc::new(RocksEngine::open(&dir.join("data"), &config.engine_options())?);
        let engine = CachedEngine::new(engine, config.memory.row_cache(), rand::random());
        let engine: Arc<dyn Engine> = Arc::new(engine.with_columns(config.memory.state_columns()));
        let node_handle = Self {
            memory_budget: MemoryBudget::new(config.memory.buffers),
            config,
            dir,
            engine,
            instance: rand::random(),
            identity: watch::channel(stored_identity).0,
            initiating: tokio::sync::Mutex::default(),
            joining: tokio::sync::Mutex::default(),
            node: OnceLock::new(),
            entered: watch::channel(false).0,
            serving: watch::channel(false).0,
            stopping,
            disconnected: watch::Sender::new(false),
            fence: watch::Sender::new(None),
            restored,
            addrs_at_start: OnceLock::new(),
        };
        if node_handle.identity().is_none() && node_handle.config.join.is_empty() {
            node_handle.write_first_records(&[node_handle.config.grpc.to_string()], ClusterVersion::NEWEST)?;
            node_handle.write_identity(Identity::alone(new_cluster_id(), ClusterVersion::NEWEST))?;
        }
        Ok(node_handle)
    }

    /// Returns the node's configuration.
    pub fn config(&self) -> &Config {
        &self.config
    }

    /// Returns the locked data directory.
    pub fn dir(&self) -> &DataDir {
        &self.dir
    }

    /// Returns the storage engine.
    pub fn engine(&self) -> &Arc<dyn Engine> {
        &self.engine
    }

    /// Returns the node's identity, or `None` if the node is uninitialized.
    pub fn identity(&self) -> Option<Identity> {
        self.identity.borrow().clone()
    }

    /// Returns the node's identity if cluster bootstrap is complete.
    pub fn begun(&self) -> Option<Identity> {
        self.identity().filter(Identity::has_begun)
    }

    /// Waits until the node belongs to a cluster whose bootstrap is complete.
    pub async fn wait_for_bootstrap(&self) -> Identity {
        let mut identity = self.identity.subscribe();
        loop {
            if let Some(identity) = identity.borrow_and_update().clone().filter(Identity::has_begun) {
                return identity;
            }
            // This cannot fail, because `self` owns the sender.
            let _ = identity.changed().await;
        }
    }

    /// Waits until the node belongs to a cluster, then starts it. Clients are rejected until [`NodeHandle::serve`] is
    /// called.
    ///
    /// A node with peers needs their requests to start, so serve [`crate::transport::peer_service`] first. Stop the
    /// node when [`NodeHandle::fenced`] returns.
    pub async fn start_node(&self) -> anyhow::Result<Arc<Node>> {
        let identity = self.join_cluster().await?;
        if let Some(marker) = &self.restored {
            return Err(rejoin::after_restore(&self.config, &identity, marker).await.into());
        }
        let found = self.find_peers().await?;
        Node::start(self, identity, found).await
    }

    /// Registers the starting node, so that peer requests reach it. Panics if called twice.
    pub fn register_node(&self, node: Arc<Node>) {
        let entered = self.node.set(node).is_ok();
        assert!(entered, "a node is registered with its handle only once");
        self.entered.send_replace(true);
    }

    /// Waits briefly for a starting node to be registered, so that the calling peer need not reconnect.
    ///
    /// A peer only calls after bootstrap is complete. Its call therefore completes the bootstrap on this node, which
    /// matters if the coordinating node failed before it notified all members.
    pub async fn wait_for_registration(&self, caller: &Caller) -> Result<(), Status> {
        if let Some(identity) = self.identity().filter(|identity| !identity.has_begun())
            && (caller.cluster_id.as_str(), caller.to) == (&identity.cluster_id, identity.node().0)
        {
            self.begin().await.map_err(|error| Status::internal(error.to_string()))?;
        }
        if self.begun().is_some() && self.restored.is_none() {
            let mut entered = self.entered.subscribe();
            let mut stopping = self.stopping();
            tokio::select! {
                _ = tokio::time::timeout(ENTER_WAIT, entered.wait_for(|entered| *entered)) => {}
                _ = stopping.wait_for(|stopping| *stopping) => {}
            }
        }
        Ok(())
    }

    /// Starts accepting client requests.
    pub fn serve(&self) {
        self.serving.send_replace(true);
    }

    /// Returns a watch of whether the node accepts client requests.
    pub fn serving(&self) -> watch::Receiver<bool> {
        self.serving.subscribe()
    }

    /// Returns the budget of the memory that grows with load.
    pub fn memory_budget(&self) -> &MemoryBudget {
        &self.memory_budget
    }

    /// Returns the supervisor for tasks that the node cannot do without.
    pub fn supervisor(&self) -> Supervisor {
        Supervisor::new(self.stopping())
    }

    /// Returns a watch that becomes true at shutdown. Unbounded streams must end then.
    pub fn stopping(&self) -> watch::Receiver<bool> {
        self.stopping.clone()
    }

    /// Closes the gRPC port, the other nodes' Raft connections and their streams of forwarded commands.
    ///
    /// Call this after the running requests have ended, because they may wait for this node's replicas to advance.
    pub fn disconnect_peers(&self) {
        self.disconnected.send_replace(true);
    }

    /// Resolves after [`NodeHandle::disconnect_peers`].
    pub fn peers_disconnected(&self) -> impl Future<Output = ()> + use<> {
        let mut disconnected = self.disconnected.subscribe();
        async move { drop(disconnected.wait_for(|disconnected| *disconnected).await) }
    }

    /// Returns the node for peer requests, which are accepted before client requests.
    pub fn starting_node(&self) -> Result<&Arc<Node>, Status> {
        self.node.get().ok_or_else(|| self.not_started())
    }

    fn not_started(&self) -> Status {
        let version = self.node.get().map(|node| node.local().cluster_version());
        Status::unavailable(match (&self.restored, version) {
            (Some(marker), _) => format!("the node is waiting to rejoin under a new id, because {}", marker.reason),
            (None, Some(version)) if version < ClusterVersion::OLDEST => format!(
                "the node is waiting for a quorum to raise the cluster version from {version} to {}; start this \
                 release on the other nodes",
                ClusterVersion::OLDEST
            ),
            (None, _) => "the node has not started yet".to_owned(),
        })
    }

    /// Verifies that `caller` is a member of this cluster. Returns the node and the caller's id.
    pub fn verify_caller(&self, caller: &Caller) -> Result<(&Arc<Node>, NodeId), Status> {
        let node = self.starting_node()?;
        let transport = node.local().transport();
        transport.add_newer_member(caller, &node.meta());
        let from = transport.check(caller).inspect_err(|status| {
            warn!(reason = status.message(), "rejected a peer request");
        })?;
        Ok((node, from))
    }

    /// Returns the node for client requests, or `UNAVAILABLE` until it accepts them and after its removal.
    pub fn node(&self) -> Result<&Arc<Node>, Status> {
        if let Some(node) = self.node.get().filter(|node| node.local().is_removed()) {
            return Err(Status::unavailable(node.local().removal_message()));
        }
        if *self.serving.borrow() {
            return self.starting_node();
        }
        Err(Status::unavailable(match self.identity() {
            Some(identity) if identity.has_begun() => return Err(self.not_started()),
            Some(_) => "cluster bootstrap is incomplete; run galoo cluster init to resume it",
            None => "the node belongs to no cluster yet; run galoo cluster init to create one",
        }))
    }

    /// Returns the response to an `Identify` request.
    pub fn identify_response(&self) -> IdentifyResponse {
        let instance = self.instance;
        let version_max = ClusterVersion::NEWEST.number();
        match self.identity() {
            Some(identity) => IdentifyResponse {
                instance,
                version_max,
                version: identity.version().number(),
                node_id: identity.node().0,
                begun: identity.has_begun(),
                cluster_id: identity.cluster_id,
                addrs: identity.addrs,
            },
            None => IdentifyResponse { instance, version_max, addrs: self.config.join.clone(), ..Default::default() },
        }
    }

    /// Durably writes the meta group's first records.
    ///
    /// They depend only on the addresses and the version, so they are identical on every node. Each node reports its
    /// zone at startup.
    fn write_first_records(&self, addrs: &[String], version: ClusterVersion) -> Result<(), JoinFailure> {
        let record = |(id, addr): (u64, &String)| NodeRecord { id, grpc_addr: addr.clone(), ..Default::default() };
        self.write_records((1..).zip(addrs).map(record), version)
    }

    /// Durably writes the initial list of nodes, which is used until the meta group replicates its state.
    fn write_records(
        &self,
        nodes: impl IntoIterator<Item = NodeRecord>,
        version: ClusterVersion,
    ) -> Result<(), JoinFailure> {
        let mut records = MetaState::initial_records(nodes);
        records.extend(MetaState::version_record(version));
        Ok(MetaMachine::bootstrap(self.engine.as_ref(), records)?)
    }

    /// Durably writes the node's identity.
    ///
    /// The meta records must be written first, so that a crash leaves the node either uninitialized or fully
    /// initialized.
    fn write_identity(&self, identity: Identity) -> Result<(), JoinFailure> {
        self.dir.set_identity(&identity)?;
        info!(cluster = identity.cluster_id, node = %identity.node(), begun = identity.has_begun(), "node identity stored");
        self.identity.send_replace(Some(identity));
        Ok(())
    }
}

/// A failure to persist the node's cluster membership.
#[derive(Debug, thiserror::Error)]
pub enum JoinFailure {
    /// Writing the meta group's first records failed.
    #[error(transparent)]
    Records(#[from] MachineError),
    /// Writing the identity failed.
    #[error(transparent)]
    DataDir(#[from] DataDirError),
}

/// Returns a random cluster id of 32 hex digits.
pub(crate) fn new_cluster_id() -> String {
    format!("{:032x}", rand::random::<u128>())
}
