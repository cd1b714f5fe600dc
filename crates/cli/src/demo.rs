//! `galoo demo`: starts a local three-node cluster, loads events while it kills and restarts a node, runs queries and a
//! trade, and verifies the results.
//!
//! The nodes are child processes of this binary, each with its own data directory and ports. The demo uses only public
//! interfaces: the client library, the command line and the Postgres protocol. It stops the nodes when it finishes,
//! fails, receives a signal or finds standard output closed. It then removes their directories, unless `--keep` is set
//! or the run failed.
//!
//! The human-readable output fits one screen (35 lines). `--json` reports more queries and all their rows.

mod checks;
mod cluster;
mod live;
mod loader;
mod queries;
mod reporter;
mod trade;

use std::{
    path::PathBuf,
    time::{Duration, Instant},
};

use anyhow::Context;
use clap::Args;
use galoo_client::Client;
use galoo_workload::Config;
use serde_json::json;
use tokio::{
    signal::unix::{Signal, SignalKind, signal},
    sync::watch,
    task::JoinSet,
};

use self::{
    cluster::Cluster,
    loader::{Loaded, Source},
    queries::Sql,
    reporter::{Reporter, grouped, seconds},
};
use super::Failure;

#[derive(Args)]
pub struct DemoArgs {
    /// Load this file (NDJSON, plain, gzip or zstd) instead of a simulated game
    #[arg(long, value_name = "FILE")]
    data: Option<PathBuf>,
    /// Number of events to simulate
    #[arg(long, default_value_t = 1_000_000, conflicts_with = "data")]
    events: u64,
    /// Random seed of the simulation
    #[arg(long, default_value_t = 1, conflicts_with = "data")]
    seed: u64,
    /// Exit after the checks instead of serving until Ctrl-C; the exit code is 1 if a check failed
    #[arg(long)]
    once: bool,
    /// Create the nodes' data directories under this directory [default: the system's temporary directory]
    #[arg(long, value_name = "DIR")]
    dir: Option<PathBuf>,
    /// Keep the nodes' data directories on exit
    #[arg(long)]
    keep: bool,
    /// Print one JSON object at the end, with the complete results of all queries
    #[arg(long)]
    json: bool,
}

/// Name of the game that the demo creates.
const GAME: &str = "demo";
/// Name of the rollup that is maintained during the load.
const ROLLUP: &str = "per_hour";
/// The rollup's query. It is also run on the raw events to check the rollup.
const ROLLUP_SELECT: &str = "SELECT time_bucket('1 hour', event_time) AS bucket, event_type, count(*) AS events, \
                             count(distinct player_id) AS players FROM events GROUP BY 1, 2";
/// Progress of the load, in thousandths, at which a leader is killed.
const KILL_AT_PERMILLE: u64 = 400;
/// Time limit for a replica to catch up.
const CATCH_UP_MAX: Duration = Duration::from_secs(120);
/// Interval between status requests.
const POLL_INTERVAL: Duration = Duration::from_millis(100);

/// Runs the demo until it finishes, a signal arrives or standard output is closed.
pub(super) async fn run(args: DemoArgs) -> Result<(), Failure> {
    let mut signals = Signals::new()?;
    let mut builder = tempfile::Builder::new();
    builder.prefix("galoo-demo-");
    let directory = match &args.dir {
        Some(dir) => builder.tempdir_in(dir).with_context(|| format!("cannot create a directory in {}", dir.display())),
        None => builder.tempdir().context("cannot create a temporary directory"),
    }?;
    let mut cluster = Cluster::new(directory.path())?;
    let mut reporter = Reporter::new(args.json);
    let done = tokio::select! {
        done = run_scenario(&args, &mut cluster, &mut reporter) => Some(done),
        () = signals.any() => None,
    };
    // A closed standard output is treated like a signal.
    let mut done = done.filter(|done| !matches!(done, Err(Failure::BrokenPipe)));
    if matches!(done, Some(Ok(()))) && !args.once {
        tokio::select! {
            biased;
            () = signals.any() => {}
            served = serve(&args, &cluster, &mut reporter) => done = Some(served),
        }
    }
    reporter.end();
    cluster.stop();
    if args.keep || matches!(done, Some(Err(_))) {
        let path = directory.keep();
        // The directories are kept even if this line cannot be printed.
        let _ = reporter.line(&format!("The nodes' data directories and logs are kept in {}", path.display()));
    } else {
        directory.close().context("cannot remove the data directories")?;
    }
    done.unwrap_or_else(|| Err(anyhow::anyhow!("interrupted").into()))
}

/// Prints the console's address, and runs the live game until the future is dropped.
async fn serve(args: &DemoArgs, cluster: &Cluster, reporter: &mut Reporter) -> Result<(), Failure> {
    let load = live::start(cluster, args.seed).await?;
    let url = format!("http://{}/#/overview?game={}", cluster.http(), live::GAME);
    if reporter.line(&format!("The cluster is running. Press Ctrl-C to stop it. Watch a live game at {url}")).is_ok() {
        load.await;
    }
    Ok(())
}

/// The signals that stop the demo.
struct Signals {
    interrupt: Signal,
    terminate: Signal,
}

impl Signals {
    fn new() -> Result<Self, Failure> {
        let listen = |kind| signal(kind).context("cannot listen for signals");
        Ok(Self { interrupt: listen(SignalKind::interrupt())?, terminate: listen(SignalKind::terminate())? })
    }

    async fn any(&mut self) {
        tokio::select! {
            _ = self.interrupt.recv() => {}
            _ = self.terminate.recv() => {}
        }
    }
}

async fn run_scenario(args: &DemoArgs, cluster: &mut Cluster, reporter: &mut Reporter) -> Result<(), Failure> {
    let source = match &args.data {
        Some(file) => Source::File(file.clone()),
        None => Source::Game(Config::new(args.seed, args.events)),
    };
    reporter.line(&format!("Galoo demo: {}", source.title()))?;
    let client = start_cluster(cluster, reporter).await?;
    let (meter, progress) = loader::meter(&source, reporter)?;
    let started = Instant::now();
    let mut load = JoinSet::new();
    load.spawn(loader::load(source, client, cluster.dir().to_owned(), meter));
    let disaster = disaster(cluster, reporter, progress).await;
    if let Err(Failure::BrokenPipe) = disaster {
        return disaster;
    }
    let loaded = load.join_next().await.context("the load task is missing")?.context("the load task failed")??;
    reporter.end();
    report_load(&loaded, started, reporter)?;
    disaster?;
    let mut sql = Sql::connect(cluster.pg()).await?;
    queries::all(&mut sql, &cluster.last_started(), reporter).await?;
    reporter.heading("Checks")?;
    checks::rollup_is_raw(&mut sql, reporter).await?;
    checks::acknowledged_is_stored(&mut sql, &loaded, reporter).await?;
    checks::same_everywhere(cluster, &loaded, reporter).await?;
    trade::run(cluster, reporter).await?;
    connect(cluster, reporter)?;
    reporter.verdict()
}

/// Starts the nodes, initializes the cluster, and creates the game and its rollup.
async fn start_cluster(cluster: &mut Cluster, reporter: &mut Reporter) -> Result<Client, Failure> {
    let started = Instant::now();
    cluster.start().await?;
    let client = Client::connect(&cluster.addresses()).await?;
    let game = client.create_game(GAME, 0, 0).await?;
    let mut sql = Sql::connect(cluster.pg()).await?;
    sql.rows(&format!("CREATE ROLLUP {ROLLUP} AS {ROLLUP_SELECT}")).await?;
    reporter.table("nodes", &["node", "gRPC", "Postgres", "HTTP", "process"], cluster.rows(), usize::MAX)?;
    let (shards, replicas) = (game.shards, game.replicas);
    reporter.line(&format!(
        "Three nodes formed a cluster in {}: game {GAME}, {shards} shards with {replicas} replicas, rollup {ROLLUP}.\n",
        seconds(started.elapsed())
    ))?;
    Ok(client)
}

/// Kills a shard leader during the load, measures the outage, restarts the node and waits for it to catch up.
async fn disaster(
    cluster: &mut Cluster,
    reporter: &mut Reporter,
    mut progress: watch::Receiver<loader::Progress>,
) -> Result<(), Failure> {
    // A small load may finish first. The node is killed in that case too.
    let _ = progress.wait_for(|progress| progress.permille >= KILL_AT_PERMILLE).await;
    let (victim, shard, leads, shards) = cluster.leader().await?;
    let process = cluster.kill(victim).await?;
    let before = *progress.borrow();
    reporter.line(&format!(
        "Killed {} (kill -9 {process}) after {} events. It led {leads} of {shards} shards, including s{shard}.",
        cluster.name(victim),
        grouped(before.events),
    ))?;
    let pause = longest_pause(&mut progress, before.events + loader::ON_THE_WAY_MAX).await;
    reporter.line(&format!("The load continued. The longest wait for an acknowledgement was {}.", seconds(pause)))?;
    let target = cluster.applied().await?;
    cluster.start_again(victim).await?;
    let back = Instant::now();
    let lag = cluster.lag(victim, &target).await?;
    while cluster.lag(victim, &target).await? > 0 {
        if back.elapsed() > CATCH_UP_MAX {
            return Err(anyhow::anyhow!("{} did not catch up within {CATCH_UP_MAX:?}", cluster.name(victim)).into());
        }
        tokio::time::sleep(POLL_INTERVAL).await;
    }
    let index: u64 = target.values().sum();
    reporter.fact(
        "restart",
        json!({"killed": cluster.name(victim), "pause_s": pause.as_secs_f64(), "behind": lag,
               "caught_up_s": back.elapsed().as_secs_f64()}),
        &format!(
            "Restarted {}. It was missing {} of {} log entries and caught up in {}.",
            cluster.name(victim),
            grouped(lag),
            grouped(index),
            seconds(back.elapsed())
        ),
    )
}

/// Returns the longest gap between acknowledgements until `events` are acknowledged or the load ends.
async fn longest_pause(progress: &mut watch::Receiver<loader::Progress>, events: u64) -> Duration {
    let (mut last, mut longest) = (Instant::now(), Duration::ZERO);
    while progress.borrow().events < events && progress.changed().await.is_ok() {
        longest = longest.max(last.elapsed());
        last = Instant::now();
    }
    longest
}

/// Reports the size and throughput of the load.
fn report_load(loaded: &Loaded, started: Instant, reporter: &mut Reporter) -> Result<(), Failure> {
    let elapsed = started.elapsed().as_secs_f64();
    #[expect(clippy::cast_precision_loss, clippy::cast_possible_truncation, clippy::cast_sign_loss, reason = "display")]
    let rate = (loaded.events as f64 / elapsed) as u64;
    let changes = match loaded.changes {
        0 => String::new(),
        changes => format!(" and {} state mutations", grouped(changes)),
    };
    reporter.fact(
        "load",
        json!({"events": loaded.events, "changes": loaded.changes, "seconds": elapsed, "events_per_s": rate}),
        &format!(
            "Loaded {} events{changes} in {elapsed:.1} s: {} events/s, including the outage.",
            grouped(loaded.events),
            grouped(rate)
        ),
    )
}

/// Prints commands that connect to the cluster.
fn connect(cluster: &Cluster, reporter: &mut Reporter) -> Result<(), Failure> {
    let (grpc, pg) = (cluster.grpc(), cluster.pg());
    let galoo = cluster.binary().display();
    reporter.heading("Connect")?;
    reporter.line(&format!("  psql \"host={} port={} dbname={GAME} user=galoo\"", pg.ip(), pg.port()))?;
    reporter.line(&format!("  {galoo} sql --addr {grpc} --game {GAME}"))?;
    reporter.line(&format!("  {galoo} status --addr {grpc}"))
}
