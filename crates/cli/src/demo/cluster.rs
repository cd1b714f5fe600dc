//! The demo's cluster: controls three child processes and queries their leaders, lag and checksums.

use std::{
    collections::BTreeMap,
    net::SocketAddr,
    path::{Path, PathBuf},
};

use anyhow::{Context, bail};
use galoo_harness::{Galoo, Replica};
use serde_json::Value;

use super::GAME;

/// Number of nodes in the demo.
const NODES: usize = 3;

/// The demo's nodes, addressed by zero-based index.
pub(super) struct Cluster {
    dir: PathBuf,
    nodes: galoo_harness::Cluster,
    last_started: usize,
}

/// Returns the node id for a zero-based index.
fn id(node: usize) -> u64 {
    node as u64 + 1
}

impl Cluster {
    /// Chooses data directories and ports without starting any process.
    pub(super) fn new(dir: &Path) -> anyhow::Result<Self> {
        let galoo = Galoo::new(std::env::current_exe().context("cannot find the path of this binary")?);
        let nodes = galoo_harness::Cluster::new(galoo, dir, NODES)?.in_groups_of_their_own();
        Ok(Self { dir: dir.to_owned(), nodes, last_started: 0 })
    }

    /// Starts all nodes and initializes the cluster.
    pub(super) async fn start(&mut self) -> anyhow::Result<()> {
        self.nodes.form().await
    }

    /// Kills a node with SIGKILL and returns its process id.
    pub(super) async fn kill(&mut self, node: usize) -> anyhow::Result<u32> {
        self.nodes.kill(&[node]).await?.pop().context("the node is not running")
    }

    /// Restarts a killed node on its existing data directory.
    pub(super) async fn start_again(&mut self, node: usize) -> anyhow::Result<()> {
        self.nodes.start_again(&[node]).await?;
        self.last_started = node;
        Ok(())
    }

    /// Runs a client command of this binary against the cluster.
    pub(super) async fn command(&self, arguments: &[&str]) -> anyhow::Result<()> {
        let addresses = self.nodes.addresses();
        self.nodes.galoo().run(&[arguments, &["--addr", addresses.as_str()]].concat()).await.map(drop)
    }

    /// Stops all running nodes.
    pub(super) fn stop(&mut self) {
        self.nodes.end();
    }

    /// Returns the status of the game's shards, as reported by a running node.
    async fn shards(&self) -> anyhow::Result<Vec<Value>> {
        let runs = |node: &usize| self.nodes.process_id(*node).is_some();
        let up = (0..NODES).find(runs).context("no node is running")?;
        let status = self.nodes.status(up).await?;
        let shards = status["shards"].as_array().cloned().unwrap_or_default();
        let shards: Vec<_> = shards.into_iter().filter(|shard| shard["game"] == GAME).collect();
        if shards.is_empty() { bail!("the game has no shards") } else { Ok(shards) }
    }

    /// Finds the first shard that has a leader. Returns the leader's index, the shard id, the number of shards that
    /// this node leads, and the total number of shards.
    pub(super) async fn leader(&self) -> anyhow::Result<(usize, u64, usize, usize)> {
        let shards = self.shards().await?;
        let led = shards.iter().find(|shard| shard["leader"].as_u64().is_some_and(|leader| leader != 0));
        let led = led.context("no shard has a leader")?;
        let leads = shards.iter().filter(|shard| shard["leader"] == led["leader"]).count();
        let node =
            (0..NODES).find(|node| led["leader"] == id(*node)).context("the leader is not one of the demo's nodes")?;
        Ok((node, led["shard"].as_u64().unwrap_or(0), leads, shards.len()))
    }

    /// Returns the highest applied index of each shard across its replicas.
    pub(super) async fn applied(&self) -> anyhow::Result<BTreeMap<u64, u64>> {
        let furthest = |shard: &Value| {
            let replicas = shard["replicas"].as_array().into_iter().flatten();
            replicas.filter_map(|replica| replica["applied"].as_u64()).max().unwrap_or(0)
        };
        let shards = self.shards().await?;
        Ok(shards.iter().filter_map(|shard| Some((shard["shard"].as_u64()?, furthest(shard)))).collect())
    }

    /// Returns how many log entries a node must still apply to reach `target`, summed over all shards.
    pub(super) async fn lag(&self, node: usize, target: &BTreeMap<u64, u64>) -> anyhow::Result<u64> {
        let mut lag = 0;
        for shard in self.shards().await? {
            let replicas = shard["replicas"].as_array().into_iter().flatten();
            let own = replicas.filter(|replica| replica["node"] == id(node));
            let applied = own.filter_map(|replica| replica["applied"].as_u64()).next().unwrap_or(0);
            let wanted = shard["shard"].as_u64().and_then(|shard| target.get(&shard)).copied().unwrap_or(0);
            lag += wanted.saturating_sub(applied);
        }
        Ok(lag)
    }

    /// Returns the checksums of each node's replicas, by shard id.
    pub(super) async fn checksums(&self) -> anyhow::Result<Vec<BTreeMap<u64, Replica>>> {
        let mut all = Vec::new();
        for node in 0..NODES {
            all.push(self.nodes.replicas(node, GAME).await?);
        }
        Ok(all)
    }

    /// Returns the gRPC addresses of all nodes, comma-separated.
    pub(super) fn addresses(&self) -> String {
        self.nodes.addresses()
    }

    /// Returns one table row per node: name, addresses and process id.
    pub(super) fn rows(&self) -> Vec<Vec<String>> {
        let row = |(index, node): (usize, &galoo_harness::Node)| {
            let addresses = [node.grpc, node.pg, node.http].map(|address| address.to_string());
            let process = self.nodes.process_id(index).unwrap_or(0).to_string();
            [vec![self.name(index)], addresses.to_vec(), vec![process]].concat()
        };
        self.nodes.nodes().iter().enumerate().map(row).collect()
    }

    pub(super) fn name(&self, node: usize) -> String {
        format!("n{}", id(node))
    }

    /// Returns the name of the most recently started node.
    pub(super) fn last_started(&self) -> String {
        self.name(self.last_started)
    }

    /// Returns the Postgres address of the most recently started node.
    pub(super) fn pg(&self) -> SocketAddr {
        self.nodes.nodes()[self.last_started].pg
    }

    /// Returns the gRPC address of the most recently started node.
    pub(super) fn grpc(&self) -> String {
        self.nodes.grpc(self.last_started)
    }

    /// Returns the HTTP address of the most recently started node.
    pub(super) fn http(&self) -> SocketAddr {
        self.nodes.nodes()[self.last_started].http
    }

    pub(super) fn binary(&self) -> &Path {
        self.nodes.galoo().binary()
    }

    pub(super) fn dir(&self) -> &Path {
        &self.dir
    }
}
