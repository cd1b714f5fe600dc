//! `galoo server`: starts a node and its fronts, and stops them in order.
//!
//! gRPC comes first: a node that was started to `--join` others prints `galoo waiting` and waits on it until a cluster is
//! made, and a node of a cluster hears its peers on it while it starts. `galoo ready` is printed once clients are served.

use std::{net::SocketAddr, path::PathBuf, sync::Arc};

use anyhow::Context;
use clap::Args;
use futures::{FutureExt, future::select};
use galoo_query::{
    Spill,
    distributed::{self, Cluster},
    precedence,
};
use thread_priority::{ThreadPriority, ThreadPriorityValue, set_current_thread_priority};
use tokio::{net::TcpListener, runtime::Handle, signal::unix::SignalKind, sync::watch};
use tracing::{debug, info, warn};
use tracing_subscriber::filter::LevelFilter;

use super::Failure;
use crate::{
    anew, balancer, compactor,
    config::{Config, ConfigError, File, Given, Iceberg},
    coverer,
    data_folder::DataFolderError,
    door::{Door, FormError},
    memory, merger,
    node::Node,
    pace,
    protocols::{
        grpc::{self, QueryThreads},
        http,
    },
    repair, scrubber,
    sql::{NodeCluster, NodeSql, publish},
    successor, telemetry, warmer,
};

#[derive(Args)]
pub(super) struct ServerArgs {
    /// Where the node keeps its data
    #[arg(long, env = "GALOO_DATA_DIR")]
    data_dir: Option<PathBuf>,
    /// Address of the gRPC API; port 0 takes a free one [default: 127.0.0.1:7400]
    #[arg(long, env = "GALOO_GRPC")]
    grpc: Option<SocketAddr>,
    /// Address of the Postgres protocol [default: 127.0.0.1:5433]
    #[arg(long, env = "GALOO_PG")]
    pg: Option<SocketAddr>,
    /// Address of metrics and health [default: 127.0.0.1:7480]
    #[arg(long, env = "GALOO_HTTP")]
    http: Option<SocketAddr>,
    /// The node's failure zone
    #[arg(long, env = "GALOO_ZONE")]
    zone: Option<String>,
    /// Join the cluster of the nodes at these gRPC addresses; or form one of them, this one among them, when `galoo cluster
    /// init` says so. A node that belongs to a cluster needs it no more
    #[arg(long, env = "GALOO_JOIN", value_delimiter = ',', value_name = "A1,A2,A3")]
    join: Option<Vec<String>>,
    /// A configuration file (TOML); flags and environment win over it
    #[arg(long, env = "GALOO_CONFIG")]
    config: Option<PathBuf>,
    /// Serve gRPC and HTTP beyond loopback although anybody may then read and write, and SQL to other machines without users too
    #[arg(long)]
    insecure: bool,
    /// Print JSON: the log's lines, and what is said on standard output
    #[arg(long)]
    json: bool,
}

/// Of threads that build, merge and check what is stored, from 0 to 99: a niceness of 14. It must be done, and nobody waits for it.
const UPKEEP_PRIORITY: u8 = 12;

/// Runs a node until SIGINT or SIGTERM.
pub(super) fn run(args: ServerArgs) -> Result<(), Failure> {
    telemetry::check_levels().map_err(|error| Failure::Refused(error.to_string()))?;
    telemetry::start_logs(LevelFilter::INFO, args.json);
    let config = config(&args).map_err(|error| Failure::Refused(error.to_string()))?;
    if config.queries.processors.brief > 0.0
        && let Err(refused) = precedence::switch_on()
    {
        info!("brief queries do not go before writes, and are slower where processors are busy: {refused}");
    }
    let runtime = |name: &str, start: fn(), park: fn()| {
        let mut threads = tokio::runtime::Builder::new_multi_thread();
        threads.thread_name(name).on_thread_start(start).on_thread_park(park).enable_all();
        threads.build().with_context(|| format!("the threads {name:?}"))
    };
    let gameplay = runtime("galoo", || (), || ())?;
    // A statement is heard as a brief one. What blocks there, but for scans, is counted for nobody, and so is ordinary.
    let queries = runtime("sql", || precedence::go_first(false), precedence::before_waiting)?;
    let scans = runtime("sql-scan", || (), || ())?;
    let upkeep = runtime("upkeep", || give_way(UPKEEP_PRIORITY), || ())?;
    let threads = Threads { queries: queries.handle(), scans: scans.handle(), upkeep: upkeep.handle() };
    let served = gameplay.block_on(serve(config, args.insecure, args.json, threads));
    // Whoever holds the node last closes its store, and must not do so while the process exits.
    for threads in [queries, scans, upkeep] {
        threads.shutdown_timeout(THREADS_WAIT);
    }
    served.map_err(|error| {
        if error.is::<DataFolderError>() || error.is::<FormError>() || error.is::<ConfigError>() {
            Failure::Refused(error.to_string())
        } else {
            Failure::Failed(error)
        }
    })
}

/// Lets a thread have what gameplay leaves of the processor's time, and a small share where it leaves nothing.
fn give_way(priority: u8) {
    let priority = ThreadPriorityValue::try_from(priority).map(ThreadPriority::Crossplatform);
    if let Ok(Err(failure)) = priority.map(set_current_thread_priority) {
        debug!(?failure, "the thread has the priority of gameplay");
    }
}

fn config(args: &ServerArgs) -> Result<Config, ConfigError> {
    let file = args.config.as_deref().map_or_else(|| Ok(File::default()), File::read)?;
    let given = Given {
        data_dir: args.data_dir.clone(),
        grpc: args.grpc,
        pg: args.pg,
        http: args.http,
        zone: args.zone.clone(),
        join: args.join.clone(),
        insecure: args.insecure,
    };
    Config::new(file, given)
}

async fn bind(front: &str, addr: SocketAddr) -> anyhow::Result<TcpListener> {
    TcpListener::bind(addr).await.with_context(|| format!("cannot serve {front} on {addr}"))
}

/// Says on standard output what the node does now, and where: supervisors and scripts wait for it.
fn announce(state: &str, config: &Config, json: bool) {
    let Config { grpc, pg, http, .. } = config;
    if json {
        let (grpc, pg, http) = (grpc.to_string(), pg.to_string(), http.to_string());
        println!("{}", serde_json::json!({"state": state, "grpc": grpc, "pg": pg, "http": http}));
    } else {
        println!("galoo {state} grpc={grpc} pg={pg} http={http}");
    }
}

/// The threads beside those of gameplay.
#[derive(Clone, Copy)]
struct Threads<'a> {
    /// SQL, so that no query holds up a write.
    queries: &'a Handle,
    /// What it reads of the store.
    scans: &'a Handle,
    /// What is done to the store beside both.
    upkeep: &'a Handle,
}

/// Serves until a signal.
async fn serve(mut config: Config, insecure: bool, json: bool, threads: Threads<'_>) -> anyhow::Result<()> {
    let Threads { queries, scans, upkeep } = threads;
    // Ports first: a node that cannot be reached must not open its data.
    let grpc_listener = bind("gRPC", config.grpc).await?;
    let pg_listener = bind("the Postgres protocol", config.pg).await?;
    let http_listener = bind("HTTP", config.http).await?;
    config.grpc = grpc_listener.local_addr()?;
    config.pg = pg_listener.local_addr()?;
    config.http = http_listener.local_addr()?;
    if insecure {
        warn!("INSECURE: whoever reaches these addresses may read and write everything");
    }
    let metrics = telemetry::start_metrics()?;
    // Before the first line is printed: whoever read it may send a signal at once.
    let mut interrupt = tokio::signal::unix::signal(SignalKind::interrupt())?;
    let mut terminate = tokio::signal::unix::signal(SignalKind::terminate())?;
    let (stop, stopped) = watch::channel(false);
    let until_stopped = |mut stopped: watch::Receiver<bool>| async move {
        let _ = stopped.wait_for(|stopped| *stopped).await;
    };
    let door = match Door::open(config.clone(), stopped.clone()) {
        Ok(door) => Arc::new(door),
        Err(failure) => {
            anew::after(&failure, &config).await;
            return Err(failure);
        }
    };
    let mut fronts = tokio::task::JoinSet::new();
    fronts.spawn(grpc::serve(door.clone(), grpc_listener, until_stopped(stopped.clone())));
    let (http_door, http_stopped) = (door.clone(), until_stopped(stopped.clone()));
    fronts.spawn(async move { Ok(http::serve(http_door, http_listener, metrics, http_stopped).await?) });
    let started = async {
        if door.begun().is_none() {
            announce("waiting", &config, json);
        }
        let identity = door.joined().await?;
        let found = door.find_peers().await?;
        Node::start(&door, identity, found).await
    };
    let signal = async {
        tokio::select! {
            _ = interrupt.recv() => "SIGINT",
            _ = terminate.recv() => "SIGTERM",
        }
    };
    tokio::pin!(signal);
    let mut failed = Ok(());
    let mut workers = None;
    tokio::select! {
        signal = &mut signal => info!("{signal} before the node ran: stopping"),
        ended = fronts.join_next() => failed = front_ended(ended),
        started = started => match started {
            Err(failure) => {
                anew::after(&failure, &config).await;
                failed = Err(failure);
            }
            Ok(node) => {
                let options = galoo_query::Options {
                    memory_bytes_max: config.memory.queries,
                    memory_bytes_each: config.queries.memory_bytes_each,
                    spill: Some(Spill::new(&config.data_dir.join("spill"), config.queries.spill_bytes_max)?),
                    ..Default::default()
                };
                let engine = galoo_query::Engine::new(options, node.rollup_cache().clone(), vec![galoo_pg::to_char()])?;
                let cluster: Arc<dyn Cluster> = Arc::new(NodeCluster(node.clone()));
                let (engine, worker) = engine.in_cluster(&cluster);
                // It holds the node, which must not be closed on another thread while the process exits.
                let sweeping = select(distributed::sweep(worker.clone()).boxed(), until_stopped(stopped.clone()).boxed());
                fronts.spawn_on(sweeping.map(|_| Ok(())), queries);
                let engine = Arc::new(engine);
                let activity = Arc::new(galoo_pg::Activity::default());
                let sql = NodeSql::new(node.clone(), engine.clone(), activity.clone(), &config.queries, scans.clone());
                let sql = Arc::new(sql);
                if let Some(Iceberg { folder, every }) = config.iceberg.clone() {
                    queries.spawn(sql.share().run(None, publish(sql.clone(), folder, every, stopped.clone())));
                }
                queries.spawn(warmer::run(node.clone(), sql.share().clone(), stopped.clone()));
                let pg_stopped = until_stopped(stopped.clone());
                let limits = config.queries.front.clone();
                let asked = galoo_pg::Queries::new(sql.clone(), activity.clone(), limits.clone());
                door.begin_queries(QueryThreads::new(worker, asked, queries.clone(), sql.share().clone()));
                let serving = galoo_pg::serve(pg_listener, sql, activity, pg_stopped, limits, config.tls.clone());
                fronts.spawn_on(async move { Ok(serving.await?) }, queries);
                let merging = merger::run(node.clone(), stopped.clone());
                let scrubbing = scrubber::run(node.clone(), stopped.clone());
                let repairing = repair::run(node.clone(), stopped.clone());
                let watching = memory::run(node.clone(), engine, stopped.clone());
                let pacing = pace::run(node.pace().clone(), stopped.clone());
                let balancing = balancer::run(node.clone(), stopped.clone());
                let covering = coverer::run(node.clone(), stopped.clone());
                let beginning_anew = anew::run(node.clone(), stopped.clone());
                // It waits for other nodes, and nobody for it.
                tokio::spawn(successor::run(node.clone(), stopped.clone()));
                tokio::spawn(anew::forget_former(node.clone()));
                let compacting = compactor::run(node, stopped);
                let of_the_store = async { tokio::join!(compacting, covering, merging, scrubbing) };
                let of_the_node = async { tokio::join!(repairing, watching, pacing, balancing, beginning_anew) };
                workers = Some((upkeep.spawn(of_the_store), tokio::spawn(of_the_node)));
                door.serve();
                announce("ready", &config, json);
                tokio::select! {
                    signal = &mut signal => info!("{signal}: stopping"),
                    ended = fronts.join_next() => failed = front_ended(ended),
                }
            }
        },
    }
    let _ = stop.send(true);
    let all_ended = async { while fronts.join_next().await.is_some() {} };
    if tokio::time::timeout(STOP_WAIT, all_ended).await.is_err() {
        warn!("calls still run {STOP_WAIT:?} after the stop; they are cut off");
    }
    if let Some((of_the_store, of_the_node)) = workers {
        let _ = tokio::time::timeout(STOP_WAIT, async { tokio::join!(of_the_store, of_the_node) }).await;
    }
    if let Ok(node) = door.starting_node().cloned() {
        tokio::task::spawn_blocking(move || node.stop()).await?;
    }
    info!("stopped");
    failed
}

fn front_ended(ended: Option<Result<anyhow::Result<()>, tokio::task::JoinError>>) -> anyhow::Result<()> {
    match ended {
        Some(Ok(Err(error))) => Err(error),
        _ => Err(anyhow::anyhow!("a front ended by itself")),
    }
}

/// Running calls get so long to end after a stop.
const STOP_WAIT: std::time::Duration = std::time::Duration::from_secs(10);
/// And the threads of queries and of upkeep so long behind them, to let go of the node.
const THREADS_WAIT: std::time::Duration = std::time::Duration::from_secs(1);
