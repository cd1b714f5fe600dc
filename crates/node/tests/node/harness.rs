//! Runs one node or a cluster on loopback ports.
//!
//! Each node has its own runtime, because only the end of a runtime cancels all tasks that hold the node's data
//! directory. Tests are therefore synchronous, and call a node through [`TestNode::run`].
//!
//! Nodes serve Raft and the peer service, but not the data and admin services. A node cannot forward a read or collect
//! the status of other nodes, so every node must have a replica of every shard, and the balancer is off. A node forwards
//! reads for a moment after it has lagged, so a test that restarts one must read its own replicas, as
//! [`TestNode::events`] does.

use std::{
    net::TcpListener,
    ops::{Deref, Index},
    sync::Arc,
    thread,
    time::{Duration, Instant},
};

use futures::TryStreamExt;
use galoo_node::{
    Config, Node, NodeHandle, Workers,
    service::{RequestContext, Service},
    transport::{
        self,
        listener::{Listener, Protocol},
    },
};
use galoo_proto::{
    ShardId,
    command::{Appended, Mutated},
    data::{GetRequest, MutateRequest, ScanGameRequest},
    value::{Event, Mutation, value::Kind},
};
use tempfile::TempDir;
use tokio::{
    runtime::{Builder, Handle, Runtime},
    sync::watch,
};
use tonic::transport::Server;

use crate::requests::{FAMILY, GAME, QUALIFIER, batch};

/// Timeout of a call or a condition. It exceeds a node's own deadline of 20 seconds.
const WAIT_MAX: Duration = Duration::from_secs(60);
/// Interval between checks of a condition.
pub const POLL_INTERVAL: Duration = Duration::from_millis(10);
/// Connection limit of a node's listener.
const CONNECTIONS_MAX: usize = 256;

/// Polls `check` until it returns a value. Panics after [`WAIT_MAX`].
#[track_caller]
pub fn wait_until<T>(condition: &str, mut check: impl FnMut() -> Option<T>) -> T {
    let deadline = Instant::now() + WAIT_MAX;
    loop {
        if let Some(value) = check() {
            return value;
        }
        assert!(Instant::now() < deadline, "timed out waiting until {condition}");
        thread::sleep(POLL_INTERVAL);
    }
}

/// A bootstrapped cluster. `cluster[0]` is the node with id 1.
pub struct Cluster {
    /// `None` for a stopped node. Dropped before the directory.
    nodes: Vec<Option<TestNode>>,
    /// Bound for the cluster's lifetime, so that no other test gets the port of a stopped node.
    sockets: Vec<TcpListener>,
    directory: TempDir,
    configure: fn(&mut Config),
}

impl Cluster {
    /// Starts `count` nodes and waits until all accept requests.
    pub fn start(count: usize) -> Self {
        Self::configured(count, |_| {})
    }

    /// Like [`Self::start`], with changes to each node's configuration.
    pub fn configured(count: usize, configure: fn(&mut Config)) -> Self {
        // The test runner shows the log if the test fails. An error means that another test has installed it.
        let _ = tracing_subscriber::fmt().with_test_writer().try_init();
        let mut cluster = Self {
            nodes: Vec::new(),
            sockets: (0..count).map(|_| TcpListener::bind("127.0.0.1:0").expect("a free port")).collect(),
            directory: tempfile::tempdir().expect("a temporary directory"),
            configure,
        };
        let mut nodes: Vec<_> = (0..count).map(|index| cluster.open(index)).collect();
        if count > 1 {
            nodes[0].run(nodes[0].service.node_handle().init_cluster()).expect("the cluster bootstraps");
        }

        // A starting node waits for a quorum, so the nodes start concurrently.
        thread::scope(|scope| {
            for node in &mut nodes {
                scope.spawn(move || node.start());
            }
        });
        cluster.nodes = nodes.into_iter().map(Some).collect();
        cluster
    }

    /// Like [`Self::start`], and creates [`GAME`] with a replica of each shard on every node.
    pub fn with_game(count: usize, shards: u32) -> Self {
        let cluster = Self::start(count);
        let replicas = u32::try_from(count).expect("a small cluster");
        cluster[0].run(cluster[0].catalog().create_game(GAME, shards, replicas, 0)).expect("the game is created");
        cluster
    }

    /// Returns the running nodes.
    pub fn running(&self) -> impl Iterator<Item = &TestNode> {
        self.nodes.iter().flatten()
    }

    /// Waits until a running node leads `shard`, and returns its index.
    pub fn wait_for_leader(&self, shard: ShardId) -> usize {
        let leads = |node: &Option<TestNode>| node.as_ref().is_some_and(|node| node.local().leads(shard));
        wait_until("the shard has a leader", || self.nodes.iter().position(leads))
    }

    /// Waits until every running node has `shards` replicas of [`GAME`], with the same checksums.
    pub fn wait_until_replicas_agree(&self, shards: usize) {
        wait_until("the replicas agree", || {
            let sums = self.running().map(TestNode::checksums).collect::<Option<Vec<_>>>()?;
            sums.iter().all(|of_node| of_node.len() == shards && *of_node == sums[0]).then_some(())
        });
    }

    /// Shuts a node down. New connections to its port get no response.
    pub fn stop(&mut self, index: usize) {
        drop(self.nodes[index].take().expect("the node is running"));
    }

    /// Starts a stopped node on its directory and port.
    pub fn reopen(&mut self, index: usize) {
        assert!(self.nodes[index].is_none(), "node {index} is running");
        let mut node = self.open(index);
        node.start();
        self.nodes[index] = Some(node);
    }

    fn open(&self, index: usize) -> TestNode {
        let addr = |socket: &TcpListener| socket.local_addr().expect("a bound socket");
        let mut config = Config::new(self.directory.path().join(index.to_string()));
        config.grpc = addr(&self.sockets[index]);
        config.balance = false;
        (self.configure)(&mut config);
        if self.sockets.len() > 1 {
            config.join = self.sockets.iter().map(|socket| addr(socket).to_string()).collect();
        }

        let socket = self.sockets[index].try_clone().expect("a second descriptor");
        socket.set_nonblocking(true).expect("a non-blocking socket");
        // Close the connections that queued while the node was stopped. A new process would not receive them.
        while socket.accept().is_ok() {}
        TestNode::open(config, socket)
    }
}

impl Index<usize> for Cluster {
    type Output = TestNode;

    fn index(&self, index: usize) -> &TestNode {
        self.nodes[index].as_ref().expect("the node is running")
    }
}

/// A node with its runtime. It dereferences to [`Node`], and shuts down when it is dropped.
pub struct TestNode {
    pub service: Service,
    workers: Option<Workers>,
    stop: watch::Sender<bool>,
    runtime: Runtime,
}

impl TestNode {
    /// Opens the data directory and serves other nodes on `socket`.
    fn open(config: Config, socket: TcpListener) -> Self {
        let runtime = Builder::new_multi_thread().worker_threads(2).enable_all().build().expect("a runtime");
        let stop = watch::Sender::new(false);
        let service = runtime.block_on(async {
            let socket = tokio::net::TcpListener::from_std(socket).expect("the runtime accepts the socket");
            let listener = Listener::new(socket, Protocol::Grpc, CONNECTIONS_MAX, config.security.clone());
            let node_handle = Arc::new(NodeHandle::open(config, stop.subscribe()).expect("the data directory opens"));
            let incoming = transport::taken_out(node_handle.clone(), listener);
            let router = Server::builder().add_service(transport::peer_service(node_handle.clone()));
            tokio::spawn(router.serve_with_incoming(incoming));
            Service::new(node_handle)
        });
        Self { service, workers: None, stop, runtime }
    }

    fn start(&mut self) {
        let node_handle = self.service.node_handle();
        let workers = self.run(async {
            let node = node_handle.start_node().await.expect("the node starts");
            Workers::spawn(&node, &Handle::current(), None, &self.stop.subscribe())
        });
        node_handle.serve();
        self.workers = Some(workers);
    }

    /// Runs `future` on this node's runtime. Panics after [`WAIT_MAX`].
    #[track_caller]
    pub fn run<F: Future>(&self, future: F) -> F::Output {
        let future = Box::pin(future);
        self.runtime.block_on(async { tokio::time::timeout(WAIT_MAX, future).await }).expect("the call returns in time")
    }

    /// Returns the ids of the shards of [`GAME`].
    pub fn shards(&self) -> Vec<ShardId> {
        let meta = self.meta();
        let game = meta.game(GAME).expect("the game exists").id;
        meta.shards().filter(|shard| shard.game == game).map(|shard| ShardId(shard.id)).collect()
    }

    /// Appends events, which every shard must accept.
    pub fn append(&self, events: Vec<Event>) -> Vec<Appended> {
        let parts = self.run(self.writes().append(batch(events))).expect("the batch is valid");
        parts.into_iter().map(|part| part.result.expect("the shard responds").expect("the shard accepts")).collect()
    }

    /// Applies a mutation, which must succeed.
    pub fn mutate(&self, player: &str, mutation: Mutation) -> Mutated {
        let request = MutateRequest {
            game: GAME.into(),
            player_id: player.into(),
            mutations: vec![mutation],
            ..MutateRequest::default()
        };
        self.run(self.writes().mutate(request)).expect("the shard responds").expect("the shard accepts")
    }

    /// Returns a player's score cell, if it exists.
    pub fn score(&self, player: &str) -> Option<i64> {
        let request = GetRequest {
            game: GAME.into(),
            player_id: player.into(),
            family: FAMILY.into(),
            qualifier: QUALIFIER.into(),
            ..GetRequest::default()
        };
        let cell = self.run(self.reads().get(&request)).expect("the cell is read").pop()?;
        match cell.value.and_then(|value| value.kind) {
            Some(Kind::Int(score)) => Some(score),
            other => panic!("the score of {player} is {other:?}"),
        }
    }

    /// Returns all events of [`GAME`] in this node's replicas, sorted by time.
    pub fn events(&self) -> Vec<Event> {
        let request = ScanGameRequest { game: GAME.into(), ..ScanGameRequest::default() };
        // A request that another node has forwarded runs here.
        let context = RequestContext { is_forwarded: true };
        let pages = self.run(self.service.scan_game(context, request)).expect("the scan starts");
        let pages: Vec<_> = self.run(pages.try_collect()).expect("the scan completes");
        let mut events: Vec<_> =
            pages.into_iter().flat_map(|page| page.events).filter_map(|stored| stored.event).collect();
        events.sort_by_key(|event| event.event_time_ms);
        events
    }

    /// Returns the checksums of this node's replicas of [`GAME`], or `None` while they cannot be computed.
    pub fn checksums(&self) -> Option<Vec<(ShardId, u64)>> {
        let checksums = self.run(self.reads().local_checksums(GAME)).ok()?;
        Some(checksums.into_iter().map(|(shard, checksum)| (shard, checksum.sum)).collect())
    }
}

impl Deref for TestNode {
    type Target = Node;

    fn deref(&self) -> &Node {
        self.service.node().expect("the node accepts requests")
    }
}

impl Drop for TestNode {
    fn drop(&mut self) {
        self.stop.send_replace(true);
        let workers = self.workers.take();
        let have_stopped = workers.is_none_or(|workers| {
            self.runtime.block_on(async { tokio::time::timeout(WAIT_MAX, workers.join()).await.is_ok() })
        });
        if let Ok(node) = self.service.node_handle().starting_node() {
            let _context = self.runtime.enter();
            node.stop();
        }
        assert!(have_stopped || thread::panicking(), "the workers did not stop");
    }
}
