//! A local cluster of `galoo server` processes. Nodes are addressed by zero-based index.

use std::{
    collections::BTreeMap,
    ffi::OsString,
    io::Write,
    net::SocketAddr,
    path::{Path, PathBuf},
    process::ExitStatus,
};

use anyhow::{Context, Result, ensure};
use serde_json::Value;
use tokio::{
    io::{AsyncReadExt, AsyncWriteExt},
    net::TcpStream,
};

use crate::{Galoo, Process, free_addresses, process};

/// A replica's checksum and the log index at which it was computed.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Replica {
    /// The log index of the last applied command.
    pub applied: u64,
    /// The number of stored events.
    pub events: u64,
    /// The checksum of the replica's logical content.
    pub checksum: u64,
}

/// The security flags of a node.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Security {
    /// No flags.
    Insecure,
    /// `--certs-dir` with this directory, and `--insecure`.
    Transitional(PathBuf),
    /// `--certs-dir` with this directory.
    Secure(PathBuf),
}

/// A node's addresses and paths. Its ports are chosen once, so it keeps its addresses across restarts.
#[derive(Clone, Debug)]
pub struct Node {
    /// The gRPC address.
    pub grpc: SocketAddr,
    /// The Postgres protocol address.
    pub pg: SocketAddr,
    /// The HTTP address.
    pub http: SocketAddr,
    /// The address of the ingest listener, if the node has one. See [`Cluster::with_ingest`].
    pub ingest: Option<SocketAddr>,
    /// The address of the Kafka listener, if the node has one. See [`Cluster::with_kafka`].
    pub kafka: Option<SocketAddr>,
    /// The address of the Redis listener, if the node has one. See [`Cluster::with_redis`].
    pub redis: Option<SocketAddr>,
    /// The data directory.
    pub data: PathBuf,
    /// The file that collects the node's standard error across restarts.
    pub log: PathBuf,
    /// The binary of this node, if it differs from the cluster's.
    pub binary: Option<Galoo>,
    /// Extra environment variables for this node.
    pub variables: Vec<(String, OsString)>,
    /// The node's security flags. See [`Cluster::secure`].
    pub security: Security,
}

/// The nodes of one cluster. Dropping it kills the running nodes, and prints the logs during a panic. Otherwise it first
/// verifies their derived data, if the cluster is [`Self::verified`].
pub struct Cluster {
    galoo: Galoo,
    certs_dir: PathBuf,
    nodes: Vec<Node>,
    running: Vec<Option<Process>>,
    /// Extra command-line arguments for every node.
    arguments: Vec<String>,
    /// Extra environment variables for every node.
    variables: Vec<(String, OsString)>,
    group: ProcessGroup,
    is_verified: bool,
}

/// The process group of the nodes, which determines whether a terminal's Ctrl-C reaches them.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum ProcessGroup {
    /// The nodes receive Ctrl-C together with the parent process.
    Shared,
    /// Only the parent process receives Ctrl-C, and it stops the nodes.
    Separate,
}

fn on(dir: &Path, index: usize, addresses: &[SocketAddr]) -> Node {
    let name = format!("node{}", index + 1);
    let (data, log) = (dir.join(&name), dir.join(name + ".log"));
    let (grpc, pg, http) = (addresses[0], addresses[1], addresses[2]);
    Node {
        grpc,
        pg,
        http,
        ingest: None,
        kafka: None,
        redis: None,
        data,
        log,
        binary: None,
        variables: Vec::new(),
        security: Security::Insecure,
    }
}

impl Cluster {
    /// Allocates paths and ports for `count` nodes without starting them.
    pub fn new(galoo: Galoo, dir: &Path, count: usize) -> Result<Self> {
        let addresses = free_addresses(3 * count)?;
        let nodes = addresses.as_chunks::<3>().0.iter().enumerate().map(|(index, addresses)| on(dir, index, addresses));
        let running = (0..count).map(|_| None).collect();
        Ok(Self {
            galoo,
            certs_dir: dir.join("certs"),
            nodes: nodes.collect(),
            running,
            arguments: Vec::new(),
            variables: Vec::new(),
            group: ProcessGroup::Shared,
            is_verified: false,
        })
    }

    /// Makes `drop` panic if a running node has derived data that differs from its source.
    pub fn verified(mut self) -> Self {
        self.is_verified = true;
        self
    }

    /// Runs each node in its own process group. Ctrl-C then reaches only the parent process, which must stop the nodes.
    pub fn in_groups_of_their_own(mut self) -> Self {
        self.group = ProcessGroup::Separate;
        self
    }

    /// Creates certificates in [`Self::certs_dir`], and runs every node in secure mode. The commands of [`Self::galoo`]
    /// use the operator certificate.
    pub fn secure(mut self) -> Result<Self> {
        let mut init = self.galoo.command(&["cert", "init", "--certs-dir"]);
        let output = init.arg(&self.certs_dir).as_std_mut().output().context("cannot run galoo cert init")?;
        ensure!(output.status.success(), "galoo cert init: {}", String::from_utf8_lossy(&output.stderr).trim());
        self.galoo = self.galoo.clone().with_variable("GALOO_CERTS_DIR", &self.certs_dir);
        for node in &mut self.nodes {
            node.security = Security::Secure(self.certs_dir.clone());
        }
        Ok(self)
    }

    /// Returns the directory with the CA, the node certificate and the operator certificate of [`Self::secure`].
    pub fn certs_dir(&self) -> &Path {
        &self.certs_dir
    }

    /// Gives every node an ingest listener on a free port.
    pub fn with_ingest(self) -> Result<Self> {
        self.with_listener(|node| &mut node.ingest)
    }

    /// Gives every node a Kafka listener on a free port.
    pub fn with_kafka(self) -> Result<Self> {
        self.with_listener(|node| &mut node.kafka)
    }

    /// Gives every node a Redis listener on a free port.
    pub fn with_redis(self) -> Result<Self> {
        self.with_listener(|node| &mut node.redis)
    }

    fn with_listener(mut self, field: fn(&mut Node) -> &mut Option<SocketAddr>) -> Result<Self> {
        let addresses = free_addresses(self.count())?;
        self.nodes.iter_mut().zip(addresses).for_each(|(node, address)| *field(node) = Some(address));
        Ok(self)
    }

    /// Sets extra command-line arguments for every node.
    pub fn with_arguments(mut self, arguments: &[&str]) -> Self {
        self.arguments = arguments.iter().map(|argument| (*argument).to_owned()).collect();
        self
    }

    /// Adds an environment variable for every node.
    pub fn with_variable(mut self, name: &str, value: impl Into<OsString>) -> Self {
        self.variables.push((name.to_owned(), value.into()));
        self
    }

    /// Starts all nodes, bootstraps the cluster, and waits until every node is ready.
    pub async fn form(&mut self) -> Result<()> {
        for node in 0..self.count() {
            self.launch(node)?;
        }
        for node in 0..self.count() {
            self.process(node)?.wait_for_line("galoo waiting").await?;
        }
        self.galoo.run(&["cluster", "init", "--addr", &self.grpc(0)]).await?;
        for node in 0..self.count() {
            self.ready(node).await?;
        }
        Ok(())
    }

    /// Starts a node without waiting for it to become ready.
    pub fn launch(&mut self, node: usize) -> Result<()> {
        let join = self.addresses();
        self.launch_to_join(node, &join)
    }

    /// Starts a node with `join` as its `--join` addresses.
    pub fn launch_to_join(&mut self, node: usize, join: &str) -> Result<()> {
        let Node { grpc, pg, http, ingest, kafka, redis, data, log, binary, variables, security } = &self.nodes[node];
        let mut command = binary.as_ref().unwrap_or(&self.galoo).command(&["server", "--join", join]);
        command.arg("--data-dir").arg(data).args(&self.arguments);
        command.env_remove("GALOO_CERTS_DIR");
        match security {
            Security::Insecure => &mut command,
            Security::Transitional(dir) => command.args(["--insecure", "--certs-dir"]).arg(dir),
            Security::Secure(dir) => command.arg("--certs-dir").arg(dir),
        };
        for (front, address) in [("--grpc", grpc), ("--pg", pg), ("--http", http)] {
            command.args([front, &address.to_string()]);
        }
        for (flag, address) in [("--ingest", ingest), ("--kafka", kafka), ("--redis", redis)] {
            if let Some(address) = address {
                command.args([flag, &address.to_string()]);
            }
        }
        command.envs(self.variables.iter().chain(variables).map(|(name, value)| (name, value)));
        if self.group == ProcessGroup::Separate {
            command.process_group(0);
        }
        self.running[node] = Some(Process::start(command, log)?);
        Ok(())
    }

    /// Waits until a node is ready to serve requests.
    pub async fn ready(&mut self, node: usize) -> Result<()> {
        self.process(node)?.wait_for_line("galoo ready").await.map(|_| ())
    }

    /// Sends SIGKILL to all given nodes, then waits for them to exit. Returns their process ids.
    pub async fn kill(&mut self, nodes: &[usize]) -> Result<Vec<u32>> {
        for node in nodes {
            self.process(*node)?.kill()?;
        }
        let mut killed = Vec::new();
        for process in nodes.iter().filter_map(|node| self.running[*node].take()) {
            killed.push(process.id());
            process.gone().await?;
        }
        Ok(killed)
    }

    /// Restarts nodes on their existing data directories, and waits until all are ready.
    pub async fn start_again(&mut self, nodes: &[usize]) -> Result<()> {
        for node in nodes {
            self.launch(*node)?;
        }
        for node in nodes {
            self.ready(*node).await?;
        }
        Ok(())
    }

    /// Stops a node with SIGTERM and returns its exit status.
    pub async fn stop(&mut self, node: usize) -> Result<ExitStatus> {
        let process = self.running[node].take().with_context(|| format!("node {node} is not running"))?;
        process.stop().await
    }

    /// Stops a node with SIGTERM, starts it with other security flags, and waits until it is ready.
    pub async fn restart_with(&mut self, node: usize, security: Security) -> Result<()> {
        self.stop(node).await?;
        self.nodes[node].security = security;
        self.start_again(&[node]).await
    }

    /// Kills every running node.
    pub fn end(&mut self) {
        // Ignore errors from nodes that have already exited.
        self.running.iter_mut().flatten().for_each(|process| drop(process.kill()));
        self.running.fill_with(|| None);
    }

    /// Assigns new ports to a node. Panics if the node is running.
    pub fn relocate(&mut self, node: usize) -> Result<()> {
        assert!(self.running[node].is_none(), "cannot change the ports of running node {node}");
        let addresses = free_addresses(3)?;
        let at = &mut self.nodes[node];
        (at.grpc, at.pg, at.http) = (addresses[0], addresses[1], addresses[2]);
        Ok(())
    }

    /// Returns an error if any node is not running.
    pub fn all_run(&mut self) -> Result<()> {
        (0..self.count()).try_for_each(|node| self.process(node)?.runs())
    }

    /// If a node has exited by itself, marks it as not running and returns its exit status.
    pub fn reap(&mut self, node: usize) -> Option<ExitStatus> {
        let status = self.running[node].as_mut()?.exit_status()?;
        self.running[node] = None;
        Some(status)
    }

    fn process(&mut self, node: usize) -> Result<&mut Process> {
        self.running[node].as_mut().with_context(|| format!("node {node} is not running"))
    }

    /// Returns a node's process id, or `None` if it is not running.
    pub fn process_id(&self, node: usize) -> Option<u32> {
        self.running[node].as_ref().map(Process::id)
    }

    /// Returns the number of nodes.
    pub fn count(&self) -> usize {
        self.nodes.len()
    }

    /// Returns all nodes.
    pub fn nodes(&self) -> &[Node] {
        &self.nodes
    }

    /// Returns a node's settings. Changes take effect at its next start.
    pub fn node_mut(&mut self, node: usize) -> &mut Node {
        &mut self.nodes[node]
    }

    /// Returns a node's gRPC address.
    pub fn grpc(&self, node: usize) -> String {
        self.nodes[node].grpc.to_string()
    }

    /// Returns the gRPC addresses of all nodes, comma-separated as `--join` and clients expect.
    pub fn addresses(&self) -> String {
        self.nodes.iter().map(|node| node.grpc.to_string()).collect::<Vec<_>>().join(",")
    }

    /// Returns the binary that the cluster runs.
    pub fn galoo(&self) -> &Galoo {
        &self.galoo
    }

    /// Returns the output of `galoo status --json` from a node.
    pub async fn status(&self, node: usize) -> Result<Value> {
        self.galoo.json(&["status", "--addr", &self.grpc(node)]).await
    }

    /// Returns a node's metric, or 0 if it is absent. `name` includes the labels in Prometheus text format. The request
    /// is plaintext, so a node in secure mode gives an error.
    pub async fn metric(&self, node: usize, name: &str) -> Result<f64> {
        let mut http = TcpStream::connect(self.nodes[node].http).await?;
        http.write_all(b"GET /metrics HTTP/1.0\r\n\r\n").await?;
        let mut response = String::new();
        http.read_to_string(&mut response).await?;
        ensure!(!response.starts_with("HTTP/1.1 400"), "node {node} refused the request: {response}");
        let value = response.lines().find_map(|line| line.strip_prefix(name)?.trim().parse().ok());
        Ok(value.unwrap_or_default())
    }

    /// Returns the current checksums of a game's replicas on one node, by shard.
    pub async fn replicas(&self, node: usize, game: &str) -> Result<BTreeMap<u64, Replica>> {
        let shards = self.galoo.json(&["checksum", "--local", "--game", game, "--addr", &self.grpc(node)]).await?;
        let replica = |shard: &Value| {
            let checksum = u64::from_str_radix(shard["checksum"].as_str()?, 16).ok()?;
            let (applied, events) = (shard["applied"].as_u64()?, shard["events"].as_u64()?);
            Some((shard["shard"].as_u64()?, Replica { applied, events, checksum }))
        };
        let replicas = shards.as_array().and_then(|shards| shards.iter().map(replica).collect());
        replicas.with_context(|| format!("invalid checksum output: {shards}"))
    }
}

impl Drop for Cluster {
    fn drop(&mut self) {
        if std::thread::panicking() {
            let ended = self.nodes.iter().zip(&self.running).filter(|(_, process)| process.is_none());
            for (node, _) in ended {
                // Ignore write errors: a closed stderr must not cause a second panic.
                let _ = writeln!(std::io::stderr(), "--- {}", process::end_of(&node.log));
            }
        } else if self.is_verified {
            let running = self.nodes.iter().zip(&self.running).filter(|(_, process)| process.is_some());
            running.for_each(|(node, _)| self.galoo.verify_derived(node.grpc));
        }
    }
}
