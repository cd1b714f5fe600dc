//! `galoo server`: starts a node and its fronts, and stops them in order.
//!
//! gRPC comes first: a node that was started to `--join` others prints `galoo waiting` and waits on it until a cluster is
//! made, and a node of a cluster hears its peers on it while it starts. `galoo ready` is printed once clients are served.

use std::{net::SocketAddr, path::PathBuf};

use clap::Args;
use galoo_cli::Failure;
use galoo_node::lifecycle::{BootstrapError, data_dir::DataDirError, rejoin};
use tokio::signal::unix::{SignalKind, signal};
use tracing::{info, warn};
use tracing_subscriber::filter::LevelFilter;

use crate::{
    Server, Threads,
    config::{Config, ConfigError, File, Overrides},
    telemetry,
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

/// Runs a node until SIGINT or SIGTERM.
pub(super) fn run(args: ServerArgs) -> Result<(), Failure> {
    telemetry::check_levels().map_err(|error| Failure::Refused(error.to_string()))?;
    telemetry::start_logs(LevelFilter::INFO, args.json);
    let config = config(&args).map_err(|error| Failure::Refused(error.to_string()))?;
    let threads = Threads::new()?;
    let served = threads.block_on(serve(config, &args, &threads));
    drop(threads);
    served.map_err(|error| {
        if error.is::<DataDirError>() || error.is::<BootstrapError>() || error.is::<ConfigError>() {
            Failure::Refused(error.to_string())
        } else {
            Failure::Failed(error)
        }
    })
}

fn config(args: &ServerArgs) -> Result<Config, ConfigError> {
    let file = args.config.as_deref().map_or_else(|| Ok(File::default()), File::read)?;
    let given = Overrides {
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

/// Says on standard output what the node does now, and where: supervisors and scripts wait for it.
fn announce(state: &str, config: &galoo_node::Config, json: bool) {
    let galoo_node::Config { grpc, pg, http, .. } = config;
    if json {
        let (grpc, pg, http) = (grpc.to_string(), pg.to_string(), http.to_string());
        println!("{}", serde_json::json!({"state": state, "grpc": grpc, "pg": pg, "http": http}));
    } else {
        println!("galoo {state} grpc={grpc} pg={pg} http={http}");
    }
}

/// Serves until a signal arrives or a listener fails.
async fn serve(config: Config, args: &ServerArgs, threads: &Threads) -> anyhow::Result<()> {
    if args.insecure {
        warn!("INSECURE: any client that reaches these addresses can read and write all data");
    }
    // Installed before the first line is printed: a supervisor may send a signal as soon as it reads that line.
    let mut interrupt = signal(SignalKind::interrupt())?;
    let mut terminate = signal(SignalKind::terminate())?;
    let node_config = config.node.clone();
    let mut server = match Server::open(config, threads).await {
        Ok(server) => server,
        Err(failure) => {
            rejoin::after(&failure, &node_config).await;
            return Err(failure);
        }
    };
    let run = async {
        if server.node_handle().begun().is_none() {
            announce("waiting", server.node_handle().config(), args.json);
        }
        if let Err(failure) = server.start().await {
            rejoin::after(&failure, server.node_handle().config()).await;
            return failure;
        }
        announce("ready", server.node_handle().config(), args.json);
        server.failed().await
    };
    let result = tokio::select! {
        failure = run => Err(failure),
        _ = interrupt.recv() => Ok("SIGINT"),
        _ = terminate.recv() => Ok("SIGTERM"),
    };
    if let Ok(signal) = result {
        info!(signal, "stopping");
    }
    server.stop().await?;
    info!("stopped");
    result.map(drop)
}
