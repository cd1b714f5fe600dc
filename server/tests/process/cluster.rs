//! Tests of clusters of real `galoo server` processes, and their shared fixture.
//!
//! - [`bootstrap`]: a cluster forms even if nodes crash during bootstrap.
//! - [`durability`]: `kill -9` under load loses and duplicates nothing, and all nodes return the same results.
//! - [`routing`]: requests reach nodes that changed address and shards that are stored on other nodes.
//! - [`members`]: nodes join and leave, and replicas move.
//! - [`removal`]: a removed node finds out, and blocks no other node.
//! - [`splits`] and [`merges`]: shards split and merge under load.
//! - [`copies`]: restored and duplicated data directories and diverged replicas are detected.
//! - [`order`]: a stream keeps each player's events in order while its batches are retried.
//! - [`guilds`]: concurrent transactions on one counter are applied once, and a subscription outlives its node.
//! - [`corruption`]: a node with a corrupt engine is replaced.
//! - [`clocks`]: a wrong clock deletes nothing.
//! - [`half_working`]: readiness gates a replacement, and an unavailable shard or replica spares the others.
//! - [`load_balancer`]: a rolling restart behind HAProxy fails no request.
//! - [`low_disk`]: a leader without disk space hands over.
//! - [`snapshot_reads`]: reads of several shards see one instant.
//! - [`stopping`]: a node that gets SIGTERM hands over its shards and completes its running requests.
//! - [`upgrade`]: a rolling upgrade from the previous release, and a rollback.
//! - [`connections`] and [`stalled_streams`]: idle connections and unread streams block no other request.
//! - [`readiness`]: `/readyz`, gRPC health and `galoo status --check` agree.
//! - [`placement`]: zones, replaced nodes and changes of the replica count.
//! - [`queries`]: a distributed query returns a complete result or an error.
//! - [`api_keys`]: API keys, the ingest listener and the AWS pipeline routes.

mod api_keys;
mod bootstrap;
mod clocks;
mod connections;
mod copies;
mod corruption;
mod durability;
mod guilds;
mod half_working;
mod load_balancer;
mod low_disk;
mod members;
mod merges;
mod order;
mod placement;
mod queries;
mod readiness;
mod removal;
mod routing;
mod snapshot_reads;
mod splits;
mod stalled_streams;
mod stopping;
mod upgrade;

use std::{
    fs,
    ops::{Deref, DerefMut},
    thread,
    time::{Duration, Instant},
};

use galoo_harness::Cluster;
use serde_json::Value;

use crate::support::{self, done};

/// The timeout of every wait. An election or one of the small imports takes a second or two.
const WAIT_MAX: Duration = Duration::from_secs(120);
const POLL_INTERVAL_MAX: Duration = Duration::from_millis(250);
/// A short log, short history and small chunks, so that a short test triggers snapshots and uses every storage tier.
/// The balancer is off, so only the test moves replicas.
const CONFIG: &str = "[cluster]\nbalance = false\n[storage]\nseal_bytes = 65536\nsegment_bytes_min = 65536\n\
                      segment_bytes_max = 262144\nlog_bytes = 1048576\nhistory_ms = 1000\n";

/// The JSON output of a CLI command, or its exit code and standard error.
type CliResult = Result<Value, (Option<i32>, String)>;

/// The nodes of a test, indexed from 0.
struct Nodes {
    cluster: Cluster,
    /// Declared last, so that the directory is removed after the processes are killed.
    dir: tempfile::TempDir,
}

impl Deref for Nodes {
    type Target = Cluster;

    fn deref(&self) -> &Cluster {
        &self.cluster
    }
}

impl DerefMut for Nodes {
    fn deref_mut(&mut self) -> &mut Cluster {
        &mut self.cluster
    }
}

impl Nodes {
    /// Chooses data directories and ports without starting any node.
    fn new(count: usize) -> Self {
        Self::with_config(count, CONFIG)
    }

    fn with_config(count: usize, text: &str) -> Self {
        let dir = tempfile::tempdir().expect("directory");
        let config = dir.path().join("galoo.toml");
        fs::write(&config, text).expect("writes");
        let arguments = ["--config", config.to_str().expect("UTF-8")];
        Self { cluster: support::cluster(dir.path(), count).with_arguments(&arguments), dir }
    }

    /// Starts nodes and bootstraps a cluster from them.
    fn formed(count: usize) -> Self {
        let mut nodes = Self::new(count);
        done(nodes.form());
        nodes
    }

    /// Starts a node without waiting until it is ready.
    fn launch(&mut self, node: usize) {
        done(async { self.cluster.launch(node) });
    }

    /// Starts a node with `join` as its `--join` list.
    fn launch_to_join(&mut self, node: usize, join: &str) {
        done(async { self.cluster.launch_to_join(node, join) });
    }

    /// Starts all nodes uninitialized and returns once they are waiting for bootstrap.
    fn wait_for_cluster(&mut self) {
        (0..self.count()).for_each(|node| self.launch(node));
        let waits = |node| status(&self.grpc(node))["node_id"] == 0;
        wait_until("the nodes wait", || (0..self.count()).all(waits).then_some(()));
    }

    /// Waits until all nodes are ready.
    fn all_ready(&mut self) {
        (0..self.count()).for_each(|node| done(self.ready(node)));
    }

    /// Kills a node with SIGKILL.
    fn kill9(&mut self, node: usize) {
        done(self.kill(&[node]));
    }

    /// Restarts a stopped or killed node and waits until it is ready.
    fn restart(&mut self, node: usize) {
        done(self.start_again(&[node]));
    }

    /// Returns the gRPC address of every node.
    fn addrs(&self) -> Vec<String> {
        (0..self.count()).map(|node| self.grpc(node)).collect()
    }

    /// Returns a node's Postgres port.
    fn pg(&self, node: usize) -> u16 {
        self.nodes()[node].pg.port()
    }

    /// Returns a node's log output.
    fn log(&self, node: usize) -> String {
        fs::read_to_string(&self.nodes()[node].log).expect("its log")
    }

    /// Counts a game's events with a SQL query on the given node.
    fn events(&self, node: usize, game: &str) -> Result<String, String> {
        let rows = support::psql(self.pg(node), game, "select count(*) from events")?;
        Ok(rows[0][0].clone().unwrap_or_default())
    }
}

/// Polls until `done` returns a value. Most polls start a process, so they back off to a tenth of the time waited.
fn wait_until<T>(description: &str, mut done: impl FnMut() -> Option<T>) -> T {
    let since = Instant::now();
    loop {
        if let Some(done) = done() {
            return done;
        }
        assert!(since.elapsed() < WAIT_MAX, "never: {description}");
        thread::sleep((since.elapsed() / 10).min(POLL_INTERVAL_MAX));
    }
}

/// Runs a CLI command with `--json`.
fn galoo(arguments: &[&str]) -> CliResult {
    let output = support::galoo(&[arguments, &["--json"]].concat());
    if !output.status.success() {
        return Err((output.status.code(), String::from_utf8_lossy(&output.stderr).into_owned()));
    }
    Ok(serde_json::from_slice(&output.stdout).unwrap_or_default())
}

fn init(addr: &str) -> CliResult {
    galoo(&["cluster", "init", "--addr", addr])
}

fn status(addr: &str) -> Value {
    galoo(&["status", "--addr", addr]).unwrap_or_default()
}

/// Returns the rows of one section of `galoo status`.
fn rows<'s>(status: &'s Value, part: &str) -> impl Iterator<Item = &'s Value> {
    status[part].as_array().into_iter().flatten()
}

/// Returns the index of the node that leads a game's first shard, waiting for an election if necessary.
fn leader_of(game: &str, addr: &str) -> usize {
    wait_until("the game has a leader", || {
        let status = status(addr);
        let leader = rows(&status, "shards").find(|shard| shard["game"] == game)?["leader"].as_u64()?;
        usize::try_from(leader.checked_sub(1)?).ok()
    })
}
