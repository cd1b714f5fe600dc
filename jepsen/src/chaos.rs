//! The chaos runner: drives real nodes through the public protocols, injects faults, heals them and checks the history.
//!
//! The workloads are in `galoo-chaos-workloads` and their checkers in `galoo-checkers`. This module adds the cluster,
//! the faults, the checks that apply to every workload ([`health`]), and the reports. See `docs/contributing/chaos.md`.

mod availability;
mod config;
mod fault;
mod health;
mod nemesis;
mod network;
mod nodes;
mod options;
mod probes;
mod report;
mod suite;

use std::{
    fs,
    path::Path,
    sync::Arc,
    time::{SystemTime, UNIX_EPOCH},
};

use anyhow::{Context, Result, bail, ensure};
use galoo_chaos_workloads::{Endpoint, Recorder, Target, Workload};
use galoo_checkers::{Anomaly, history::Operation};
use galoo_client::Client;
use galoo_proto::admin::ConfigureGameRequest;
use tokio::{
    signal::unix::{SignalKind, signal},
    task::JoinSet,
    time::{sleep, timeout},
};
use walkdir::WalkDir;

use self::{
    availability::Availability,
    health::eventually,
    nemesis::{Nemesis, Round},
    nodes::Nodes,
    probes::Probes,
};
pub use self::{fault::Fault, options::Options, report::Summary, suite::Suite};

/// The number of shards of the run's game.
const SHARDS: u32 = 4;

/// The error of a run that SIGINT or SIGTERM ended.
#[derive(Debug, thiserror::Error)]
#[error("interrupted")]
struct Interrupted;

/// One run in progress.
struct Run<'a> {
    options: &'a Options,
    workload: Arc<dyn Workload>,
    target: Arc<Target>,
    /// `None` for an existing cluster.
    nodes: Option<Nodes>,
    recorder: Arc<Recorder>,
    rounds: Vec<Round>,
    anomalies: Vec<Anomaly>,
}

/// Runs one workload under faults, and writes the reports.
///
/// # Errors
/// The options are invalid, the run could not start, or it was interrupted. Anomalies are in the summary.
pub async fn run(options: &Options) -> Result<Summary> {
    options.validate()?;
    let (mut interrupt, mut terminate) = (signal(SignalKind::interrupt())?, signal(SignalKind::terminate())?);
    let out = options.shared.create_out()?;
    let mut work = tempfile::Builder::new().prefix("data").rand_bytes(0).tempdir_in(&out)?;
    let mut run = Run::start(options, &out, work.path()).await?;
    let exercised = tokio::select! {
        biased;
        _ = interrupt.recv() => Err(Interrupted.into()),
        _ = terminate.recv() => Err(Interrupted.into()),
        exercised = run.exercise() => exercised,
    };
    // Dropping the nodes kills them.
    let cleaned = if run.nodes.take().is_some() { Ok(()) } else { run.clean_up().await };
    let cleaned = cleaned.with_context(|| format!("cannot remove the game {} and its objects", run.target.game));
    if let Err(error) = cleaned {
        eprintln!("warning: {error:#}");
    }
    exercised?;

    let history = run.recorder.take();
    let mut anomalies = run.workload.check(&history);
    let unhealthy = || run.rounds.iter().filter_map(Round::unhealthy_ns);
    let refusals = run.workload.refusals(&history).into_iter().filter(|refusal| !refusal.is_excused(unhealthy()));
    anomalies.extend(refusals.map(|refusal| refusal.anomaly));
    anomalies.append(&mut run.anomalies);
    if anomalies.is_empty() {
        anomalies.extend(run.omissions(&history).map(|message| Anomaly::new("inconclusive", message, [])));
    }
    work.disable_cleanup(!anomalies.is_empty());
    let summary = Summary::new(options, out, &history, run.rounds, anomalies);
    summary.write(&history)?;
    Ok(summary)
}

impl<'a> Run<'a> {
    /// Starts or discovers the cluster, and creates the game.
    async fn start(options: &'a Options, out: &Path, work: &Path) -> Result<Self> {
        let scratch = work.join("scratch");
        fs::create_dir(&scratch)?;
        let game = format!("jepsen_{}", SystemTime::now().duration_since(UNIX_EPOCH)?.as_micros());
        let (kafka, redis) = (options.kafka.clone(), options.redis.clone());
        let mut target = Target {
            nodes: Vec::new(),
            kafka,
            redis,
            game,
            scratch,
            credentials: None,
            clients: options.clients(),
            seed: options.shared.seed,
            steps: options.steps.clone(),
            shared_clients: Arc::default(),
        };
        let nodes = match &options.against {
            Some(addresses) => {
                let status = Client::connect(addresses).await?.status().await?;
                let reachable = status.nodes.into_iter().filter(|node| node.reachable);
                target.nodes = reachable.map(|node| endpoint(node.grpc_addr, node.pg_addr)).collect();
                ensure!(!target.nodes.is_empty(), "the cluster at {addresses} is not initialized");
                None
            }
            None => {
                let nodes = Nodes::bootstrap(options, out, work, &target).await?;
                if options.secure {
                    target.credentials = Some(nodes.create_credentials().await?);
                }
                for node in nodes.members().into_iter().map(|node| nodes.settings(node)) {
                    target.nodes.push(Endpoint { grpc: node.grpc.to_string(), pg: node.pg.to_string() });
                    target.kafka.extend(node.kafka.map(|address| address.to_string()));
                    target.redis.extend(node.redis.map(|address| address.to_string()));
                }
                Some(nodes)
            }
        };
        // 0 selects the cluster's default.
        let replicas = if options.nodes == 5 { 5 } else { 0 };
        // A transaction commits in one command within a Raft group, and in two phases across groups.
        let groups = [SHARDS, 2, 1][(options.shared.seed % 3) as usize];
        let client = target.client(0).await?;
        client.create_game_in(groups, &target.game, SHARDS, replicas).await.context("cannot create the game")?;
        if let Some(nodes) = nodes.as_ref().filter(|_| options.zone_latency_ms > 0) {
            prefer_first_zone(nodes, &target.game).await?;
        }
        let (workload, target) = ((options.workload.create)().into(), Arc::new(target));
        let (rounds, anomalies) = Default::default();
        Ok(Self { options, workload, target, nodes, recorder: Recorder::start(), rounds, anomalies })
    }

    /// Runs the clients and the nemesis, and then the final reads.
    async fn exercise(&mut self) -> Result<()> {
        let Self { options, workload, target, nodes, recorder, rounds, anomalies } = self;
        let seed = options.shared.seed;
        let recovery = options.shared.recovery;
        let clients = usize::from(options.clients());
        let setup = timeout(recovery, workload.setup(target)).await.context("the workload's setup timed out")?;
        setup.context("the workload's setup failed")?;
        let mut tasks = JoinSet::new();
        for id in 0..clients {
            let workload = workload.clone();
            let target = target.clone();
            let mut process = recorder.process(id, seed);
            tasks.spawn(async move { workload.client(&target, &mut process).await });
        }
        let mut recovered = Ok(());
        if let Some(nodes) = nodes {
            let probes = Probes::start(target, recorder);
            let availability = Availability::default();
            let nemesis = Nemesis { options, nodes, target, recorder, probes: &probes, availability: &availability };
            recovered = nemesis.run(rounds).await;
            anomalies.extend(availability.into_anomalies());
        } else {
            sleep(options.shared.time).await;
        }
        recorder.stop();
        while let Some(ended) = tasks.join_next().await {
            ended.context("a client of the workload failed")?;
        }

        let mut process = recorder.process(clients, seed);
        let read = eventually("the final reads", recovery, async || workload.finish(target, &mut process).await).await;
        let recovered = recovered.and(read);
        if let Some(nodes) = nodes {
            if recovered.is_ok() {
                anomalies.extend(health::compare_replicas(nodes).await);
            }
            anomalies.extend(nodes.crashes().await.into_iter().map(|message| Anomaly::new("crash", message, [])));
        }
        anomalies.extend(recovered.err().map(|error| Anomaly::new("no-recovery", format!("{error:#}"), [])));
        Ok(())
    }

    /// Removes the run's objects from an existing cluster.
    async fn clean_up(&self) -> Result<()> {
        let removed = timeout(self.options.shared.recovery, self.workload.teardown(&self.target)).await;
        self.target.client(0).await?.drop_game(&self.target.game).await?;
        removed.unwrap_or_else(|_| bail!("timed out"))
    }

    /// Describes the operations, faults and features that the run was meant to test and did not.
    fn omissions(&self, history: &[Operation]) -> impl Iterator<Item = String> {
        let succeeded = |f: &str| history.iter().any(|operation| operation.f == f && operation.output().is_some());
        let operations = self.options.workload.essential.iter().filter(move |f| !succeeded(f));
        let injected = |fault: &Fault| self.rounds.iter().any(|round| round.faults.contains(fault));
        let faults = self.options.nemesis.required().iter().filter(move |fault| !injected(fault));
        let operations = operations.map(|f| format!("no {f} operation succeeded; raise --time"));
        let mut objects = WalkDir::new(config::cold_store(&self.target)).into_iter().flatten();
        let has_segments = objects.any(|object| object.file_name().to_string_lossy().contains(".parquet"));
        let cold = (self.options.cold && !has_segments).then(|| "no segment moved to cold storage".to_owned());
        operations.chain(faults.map(|fault| format!("the fault {fault} never took effect"))).chain(cold)
    }
}

/// Makes the first zone the leaders' zone, and waits until they are there.
async fn prefer_first_zone(nodes: &Nodes, game: &str) -> Result<()> {
    let zone = "zone0";
    let moved = async || {
        // The request is refused until the nodes have registered their zones.
        let request = ConfigureGameRequest { game: game.into(), leader_zone: Some(zone.into()), ..Default::default() };
        nodes.client(0).await?.configure_game(request).await?;
        let status = nodes.status(0).await?;
        for shard in status.shards.iter().filter(|shard| shard.game == game) {
            let is_inside = status.nodes.iter().any(|node| node.id == shard.leader && node.zone == zone);
            ensure!(is_inside, "s{} is led by n{}", shard.shard, shard.leader);
        }
        Ok(())
    };
    eventually("the leaders to move to their zone", nodes.recovery, moved).await
}

/// Replaces a wildcard in a node's Postgres address with the host of its gRPC address.
fn endpoint(grpc: String, pg: String) -> Endpoint {
    let pg = match (pg.rsplit_once(':'), grpc.rsplit_once(':')) {
        (Some(("0.0.0.0" | "[::]", port)), Some((host, _))) => format!("{host}:{port}"),
        _ => pg,
    };
    Endpoint { grpc, pg }
}
