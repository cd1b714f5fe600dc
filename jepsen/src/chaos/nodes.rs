//! The node processes of a run, and the controls of their disks, clocks and links.
//!
//! The binary under test has no hooks. A node loads only the preload libraries that the run's faults need, and those
//! read control files beside its data directory. Nodes are addressed by index. The last one is a spare, which joins
//! when a fault needs room for replicas.

use std::{
    ffi::OsString,
    fs,
    path::{Path, PathBuf},
    sync::atomic::{AtomicUsize, Ordering},
    time::Duration,
};

use anyhow::{Context, Result};
use galoo_chaos_workloads::{Credentials, Requirement, Target};
use galoo_client::{Client, ConnectOptions};
use galoo_harness::{Cluster, Galoo, Node};
use galoo_proto::admin::StatusResponse;
use nix::{
    sys::signal::{Signal, kill},
    unistd::Pid,
};
use tokio::{
    sync::Mutex,
    time::{sleep, timeout},
};

use super::{
    Options, config,
    fault::{Fault, Layer},
    health::{self, eventually},
    network::Network,
};
use crate::{
    disk::{DIR_VARIABLE, JOURNAL_VARIABLE, Journal, Loss},
    process,
};

/// The free space that a node keeps, which is small enough for the disk of a CI machine.
pub(super) const DISK_RESERVE_BYTES: u64 = 64 << 20;
/// The number of zones of a run that can lose one.
pub(super) const ZONES: usize = 3;
const STATUS_TIMEOUT: Duration = Duration::from_secs(10);
const READINESS_TIMEOUT: Duration = Duration::from_secs(5);

/// The cluster of a run. Dropping it kills the nodes.
pub(super) struct Nodes {
    processes: Mutex<Processes>,
    settings: Vec<Node>,
    /// The number of nodes that have joined.
    joined: AtomicUsize,
    records_disks: bool,
    /// The text of the nodes' configuration files, which ends within `[storage]`.
    config: String,
    /// The operator's certificate, in secure mode.
    connect_options: ConnectOptions,
    pub(super) galoo: Galoo,
    pub(super) network: Network,
    /// The time limit of each wait for the cluster.
    pub(super) recovery: Duration,
}

struct Processes {
    cluster: Cluster,
    /// The length of each node's log that has been searched for panics.
    searched_bytes: Vec<usize>,
    crashes: Vec<String>,
}

impl Processes {
    /// Describes a node's exit and panics since the last call.
    fn inspect(&mut self, node: usize) -> Vec<String> {
        let exit = self.cluster.reap(node);
        let log = fs::read(&self.cluster.nodes()[node].log).unwrap_or_default();
        let searched_bytes = std::mem::replace(&mut self.searched_bytes[node], log.len());
        let new = String::from_utf8_lossy(log.get(searched_bytes..).unwrap_or_default());
        let panic = new.find("panicked at").map(|at| new[at..].lines().take(2).collect::<Vec<_>>().join(" "));
        let exit = exit.map(|status| format!("ended with {status}: {}", new.lines().last().unwrap_or_default()));
        panic.into_iter().chain(exit).map(|event| format!("{} {event}", name(node))).collect()
    }

    fn record_crashes(&mut self, node: usize) {
        let crashes = self.inspect(node);
        self.crashes.extend(crashes);
    }
}

/// Returns the name of a node's directory and log. Its id in the cluster changes when it rejoins.
pub(super) fn name(node: usize) -> String {
    format!("node{}", node + 1)
}

/// Returns the zone of a node among `count` founders. Neighbours share a zone, and the spare is in the last.
fn zone(node: usize, count: usize) -> usize {
    (node * ZONES / count).min(ZONES - 1)
}

impl Nodes {
    /// Starts and initializes a cluster, with logs in `out` and all other files in `work` or the scratch directory.
    pub(super) async fn bootstrap(options: &Options, out: &Path, work: &Path, target: &Target) -> Result<Self> {
        let (count, faults) = (usize::from(options.nodes), options.nemesis.possible());
        let binary = options.shared.binary.clone().map_or_else(process::binary, Ok)?;
        let galoo = Galoo::new(binary.canonicalize()?);
        let previous = options.shared.previous.as_ref().filter(|_| faults.contains(&Fault::Upgrade));
        let previous = previous.map(fs::canonicalize).transpose()?.map(Galoo::new);
        let mut cluster = Cluster::new(galoo, work, count + 1)?;
        let mut connect_options = ConnectOptions::new();
        if options.secure {
            cluster = cluster.secure()?;
            let read = |file| fs::read(cluster.certs_dir().join(file));
            connect_options = connect_options.with_ca_pem(read("ca.crt")?);
            connect_options = connect_options.with_client_certificate(read("operator.crt")?, read("operator.key")?);
        }
        let (galoo, config) = (cluster.galoo().clone(), config::create(options, target)?);
        let mut cluster = match options.workload.requires {
            Requirement::Kafka => cluster.with_kafka()?,
            Requirement::Redis => cluster.with_redis()?,
            _ => cluster,
        };
        let uses = |layer| faults.iter().any(|fault| fault.layer() == layer);
        let has_latency = options.latency_ms > 0 || options.zone_latency_ms > 0;
        let has_proxies = uses(Layer::Network) || faults.contains(&Fault::SlowCatchUp) || has_latency;
        let records_disks = faults.contains(&Fault::PowerLoss);
        let libraries = [
            (uses(Layer::Process) || has_proxies).then(|| process::library("libgaloo_faults.so")),
            records_disks.then(|| process::library("libgaloo_disk_recorder.so")),
            uses(Layer::Clock).then(galoo_harness::faketime),
        ];
        let preload = std::env::join_paths(libraries.into_iter().flatten().collect::<Result<Vec<_>>>()?)?;

        let mut network = Network::default();
        for node in 0..=count {
            let mut ports = Vec::new();
            for peer in (0..=count).filter(|peer| *peer != node && has_proxies) {
                let (grpc, seed) = (cluster.nodes()[peer].grpc, options.shared.seed ^ (node * 8 + peer) as u64);
                let zone_ms = if zone(node, count) == zone(peer, count) { 0 } else { options.zone_latency_ms };
                let latency = Duration::from_millis(u64::from(options.latency_ms) + u64::from(zone_ms));
                ports.push(format!("{}:{}", grpc.port(), network.add_proxy((node, peer), grpc, latency, seed).await?));
            }
            let data = work.join(name(node));
            let variables: [(&str, OsString); _] = [
                ("GALOO_CONFIG", data.with_extension("toml").into()),
                ("LD_PRELOAD", preload.clone()),
                ("GALOO_PROXY_PORTS", ports.join(",").into()),
                ("GALOO_DISK_FAULT", data.with_extension("disk").into()),
                (DIR_VARIABLE, data.clone().into()),
                (JOURNAL_VARIABLE, data.with_extension("journal").into()),
                ("FAKETIME_TIMESTAMP_FILE", data.with_extension("clock").into()),
                ("FAKETIME_CACHE_DURATION", "0".into()),
                ("NO_FAKE_STAT", "1".into()),
                // Resolving a backtrace would delay the exit of a failed node by seconds.
                ("RUST_BACKTRACE", "0".into()),
            ];
            let settings = cluster.node_mut(node);
            settings.variables = variables.map(|(name, value)| (name.to_owned(), value)).into();
            if uses(Layer::Clock) {
                let variables = galoo_harness::FAKETIME_VARIABLES;
                settings.variables.extend(variables.map(|(name, value)| (name.to_owned(), value.into())));
            }
            if faults.contains(&Fault::ZoneLoss) || options.zone_latency_ms > 0 {
                settings.variables.push(("GALOO_ZONE".to_owned(), format!("zone{}", zone(node, count)).into()));
            }
            settings.log = out.join(name(node)).with_extension("log");
            (settings.data, settings.binary) = (data, previous.clone().filter(|_| node < count));
        }

        let (settings, recovery) = (cluster.nodes().to_vec(), options.shared.recovery);
        let processes = Mutex::new(Processes { cluster, searched_bytes: vec![0; count + 1], crashes: Vec::new() });
        let nodes = Self {
            processes,
            settings,
            joined: count.into(),
            records_disks,
            config,
            connect_options,
            galoo,
            network,
            recovery,
        };
        for node in 0..=count {
            nodes.set_disk_reserve(node, DISK_RESERVE_BYTES)?;
            nodes.set_clock_offset(node, 0)?;
        }
        for node in 0..count {
            nodes.start(node).await?;
        }
        let initialize = async || Ok(nodes.client(0).await?.init_cluster().await?);
        nodes.while_running(eventually("the cluster's initialization", recovery, initialize)).await?;
        health::wait_until_healthy(&nodes).await?;
        Ok(nodes)
    }

    /// Creates the credentials of the clients of a cluster in secure mode.
    pub(super) async fn create_credentials(&self) -> Result<Credentials> {
        let create = ["key", "create", "--scope", "operator", "--name", "chaos", "--addr", &self.addresses()];
        let api_key = self.galoo.run(&create).await?.trim().to_owned();
        Ok(Credentials { ca_pem: fs::read(self.processes.lock().await.cluster.certs_dir().join("ca.crt"))?, api_key })
    }

    /// Returns the number of a node's zone. The nodes know it only in a run that can lose a zone or delays zones.
    pub(super) fn zone(&self, node: usize) -> usize {
        zone(node, self.settings.len() - 1)
    }

    /// Returns the nodes that have joined the cluster.
    pub(super) fn members(&self) -> Vec<usize> {
        (0..self.joined.load(Ordering::Relaxed)).collect()
    }

    /// Returns a node's addresses, paths and initial binary.
    pub(super) fn settings(&self, node: usize) -> &Node {
        &self.settings[node]
    }

    /// Returns the gRPC addresses of the members, separated by commas.
    pub(super) fn addresses(&self) -> String {
        self.members().iter().map(|node| self.settings[*node].grpc.to_string()).collect::<Vec<_>>().join(",")
    }

    /// Returns a client whose admin requests go to `node`.
    pub(super) async fn client(&self, node: usize) -> Result<Client> {
        Ok(Client::connect_with(&self.settings[node].grpc.to_string(), self.connect_options.clone()).await?)
    }

    pub(super) async fn status(&self, node: usize) -> Result<StatusResponse> {
        let status =
            async { timeout(STATUS_TIMEOUT, async { anyhow::Ok(self.client(node).await?.status().await?) }).await? };
        status.await.with_context(|| format!("no status from {}", name(node)))
    }

    /// Returns whether a node reports that it is ready, as it does to a load balancer.
    pub(super) async fn is_ready(&self, node: usize) -> bool {
        let problems = timeout(READINESS_TIMEOUT, async { anyhow::Ok(self.client(node).await?.readiness().await?) });
        problems
            .await
            .is_ok_and(|problems| problems.is_ok_and(|problems| problems.iter().all(|problem| problem.advisory)))
    }

    /// Starts a node without waiting for it to become ready.
    pub(super) async fn start(&self, node: usize) -> Result<()> {
        let data = &self.settings[node].data;
        fs::create_dir_all(data)?;
        if self.records_disks {
            // A kill can leave the previous journal without its last record, and faults change the directory
            // unrecorded.
            Journal::start(data, &self.file(node, "journal"))?;
        }
        self.processes.lock().await.cluster.launch_to_join(node, &self.addresses())
    }

    /// Starts the spare node, unless it has joined.
    pub(super) async fn add_spare(&self) -> Result<()> {
        if self.members().len() < self.settings.len() {
            self.start(self.settings.len() - 1).await?;
            self.joined.store(self.settings.len(), Ordering::Relaxed);
        }
        Ok(())
    }

    /// Sends SIGKILL to the nodes at once. A node that had already exited is recorded as a crash.
    pub(super) async fn kill(&self, nodes: &[usize]) -> Result<()> {
        let mut processes = self.processes.lock().await;
        nodes.iter().for_each(|node| processes.record_crashes(*node));
        let running: Vec<_> =
            nodes.iter().copied().filter(|node| processes.cluster.process_id(*node).is_some()).collect();
        processes.cluster.kill(&running).await.map(drop)
    }

    /// Kills a node whose fault allows it to exit by itself. Returns whether it had.
    pub(super) async fn kill_failing(&self, node: usize) -> bool {
        let mut processes = self.processes.lock().await;
        let had_exited = processes.cluster.kill(&[node]).await.is_err();
        processes.inspect(node);
        had_exited
    }

    /// Stops a node with SIGTERM.
    pub(super) async fn stop(&self, node: usize) -> Result<()> {
        self.processes.lock().await.cluster.stop(node).await.map(drop)
    }

    pub(super) async fn signal(&self, node: usize, signal: Signal) -> Result<()> {
        let id = self.processes.lock().await.cluster.process_id(node).context("the node is not running")?;
        Ok(kill(Pid::from_raw(id.try_into()?), signal)?)
    }

    /// Runs `wait`, and fails as soon as a member has exited.
    pub(super) async fn while_running<T>(&self, wait: impl Future<Output = Result<T>>) -> Result<T> {
        let exit = async {
            loop {
                sleep(Duration::from_secs(1)).await;
                let mut processes = self.processes.lock().await;
                for node in self.members() {
                    processes.record_crashes(node);
                    let cause = processes.crashes.last().cloned().unwrap_or_default();
                    processes.cluster.process_id(node).context(cause)?;
                }
            }
        };
        tokio::select! {
            result = wait => result,
            exited = exit => exited,
        }
    }

    /// Describes all exits and panics that no fault explains.
    pub(super) async fn crashes(&self) -> Vec<String> {
        let mut processes = self.processes.lock().await;
        self.members().into_iter().for_each(|node| processes.record_crashes(node));
        processes.crashes.clone()
    }

    /// Sets the binary of a node's next start. `None` is the binary under test.
    pub(super) async fn set_binary(&self, node: usize, binary: Option<Galoo>) {
        self.processes.lock().await.cluster.node_mut(node).binary = binary;
    }

    /// Sets `storage.disk_reserve_bytes` for a node's next start.
    pub(super) fn set_disk_reserve(&self, node: usize, bytes: u64) -> Result<()> {
        self.replace_file(node, "toml", &format!("{}disk_reserve_bytes = {bytes}\n", self.config))
    }

    /// Shifts a node's wall clock, within a second.
    pub(super) fn set_clock_offset(&self, node: usize, offset_ms: i64) -> Result<()> {
        self.replace_file(node, "clock", &format!("{:+.3}\n", offset_ms as f64 / 1e3))
    }

    /// Applies a fault of `disk/faults.rs` to a node's data directory, or ends it.
    pub(super) fn set_disk_fault(&self, node: usize, fault: Option<&str>) -> Result<()> {
        match fault {
            Some(fault) => self.replace_file(node, "disk", &format!("{}/ {fault}", self.settings[node].data.display())),
            None => Ok(fs::remove_file(self.file(node, "disk"))?),
        }
    }

    /// Replaces the data directory of a killed node with one that a power loss could have left.
    pub(super) fn lose_power(&self, node: usize, loss: Loss) -> Result<()> {
        let (journal, data) = (Journal::read(&self.file(node, "journal"))?, &self.settings[node].data);
        fs::remove_dir_all(data)?;
        journal.leave(journal.records().len(), loss, data)
    }

    /// Returns a path beside a node's data directory.
    pub(super) fn file(&self, node: usize, extension: &str) -> PathBuf {
        self.settings[node].data.with_extension(extension)
    }

    /// Replaces a control file atomically, because the node may read it at any time.
    fn replace_file(&self, node: usize, extension: &str, text: &str) -> Result<()> {
        fs::write(self.file(node, "new"), text)?;
        Ok(fs::rename(self.file(node, "new"), self.file(node, extension))?)
    }
}
