//! One interface to a standalone node and to a cluster, with data directories named `node1`, `node2`, ...

use std::{
    net::SocketAddr,
    ops::Range,
    path::{Path, PathBuf},
    thread,
    time::{Duration, Instant},
};

use galoo_harness::Cluster;

use crate::support::{self, Server, done};

const POLL_INTERVAL: Duration = Duration::from_millis(50);
const POLL_TIMEOUT: Duration = Duration::from_secs(60);

/// Repeats `check` until it reports no problems or [`POLL_TIMEOUT`] passes. Returns the last report.
pub fn poll(mut check: impl FnMut() -> Vec<String>) -> Vec<String> {
    let deadline = Instant::now() + POLL_TIMEOUT;
    loop {
        let problems = check();
        if problems.is_empty() || Instant::now() >= deadline {
            return problems;
        }
        thread::sleep(POLL_INTERVAL);
    }
}

/// Running nodes of the current binary. Dropping the deployment kills them.
pub enum Deployment {
    /// A node that runs without `--join`. `server` is `None` while it is stopped.
    Standalone { data: PathBuf, arguments: Vec<String>, server: Option<Box<Server>> },
    /// Nodes that find each other through `--join`.
    Cluster(Box<Cluster>),
}

impl Deployment {
    /// Starts empty nodes, and forms a cluster if there are several.
    pub fn create(directory: &Path, node_count: usize) -> Self {
        let mut deployment = Self::stopped(directory, node_count, &[]);
        if let Self::Cluster(cluster) = &mut deployment {
            done(cluster.form());
        } else {
            deployment.start(0..node_count);
        }
        deployment
    }

    /// Starts the first `running` nodes on existing data directories, at new addresses.
    pub fn open(directory: &Path, node_count: usize, running: usize, arguments: &[&str]) -> Self {
        let mut deployment = Self::stopped(directory, node_count, arguments);
        deployment.start(0..running);
        deployment
    }

    fn stopped(directory: &Path, node_count: usize, arguments: &[&str]) -> Self {
        if node_count == 1 {
            let arguments = arguments.iter().map(|argument| (*argument).to_owned()).collect();
            Self::Standalone { data: directory.join("node1"), arguments, server: None }
        } else {
            Self::Cluster(Box::new(support::cluster(directory, node_count).with_arguments(arguments)))
        }
    }

    /// Starts stopped nodes, and waits until they are ready.
    pub fn start(&mut self, nodes: Range<usize>) {
        match self {
            Self::Standalone { data, arguments, server } => {
                let arguments: Vec<&str> = arguments.iter().map(String::as_str).collect();
                *server = Some(Box::new(Server::start(data, &arguments)));
            }
            Self::Cluster(cluster) => done(cluster.start_again(&Vec::from_iter(nodes))),
        }
    }

    /// Kills every running node with SIGKILL and starts it again.
    pub fn crash_and_restart(&mut self) {
        let running = 0..self.node_count();
        match self {
            Self::Standalone { server, .. } => server.take().expect("a running node").kill9(),
            Self::Cluster(cluster) => {
                done(cluster.kill(&Vec::from_iter(running.clone())));
            }
        }
        self.start(running);
    }

    /// Shuts every running node down cleanly.
    pub fn stop(&mut self) {
        for node in 0..self.node_count() {
            let status = match self {
                Self::Standalone { server, .. } => server.take().expect("a running node").stop(),
                Self::Cluster(cluster) => done(cluster.stop(node)),
            };
            assert!(status.success(), "node {} exited with {status}", node + 1);
        }
    }

    /// Returns the number of running nodes, which are the first ones.
    pub fn node_count(&self) -> usize {
        match self {
            Self::Standalone { .. } => 1,
            Self::Cluster(cluster) => (0..cluster.count()).filter_map(|node| cluster.process_id(node)).count(),
        }
    }

    /// Returns the gRPC address of a node. Nodes are indexed from 0.
    pub fn grpc(&self, node: usize) -> SocketAddr {
        match self {
            Self::Standalone { server, .. } => server.as_ref().expect("a running node").grpc(),
            Self::Cluster(cluster) => cluster.nodes()[node].grpc,
        }
    }

    /// Returns the Postgres address of a node.
    pub fn pg(&self, node: usize) -> SocketAddr {
        match self {
            Self::Standalone { server, .. } => server.as_ref().expect("a running node").pg(),
            Self::Cluster(cluster) => cluster.nodes()[node].pg,
        }
    }

    /// Returns the HTTP address of a node.
    pub fn http(&self, node: usize) -> SocketAddr {
        match self {
            Self::Standalone { server, .. } => server.as_ref().expect("a running node").http(),
            Self::Cluster(cluster) => cluster.nodes()[node].http,
        }
    }
}
