//! `galoo server`: starts a node and its listeners, and shuts them down in order.
//!
//! gRPC is served first, because a starting node needs it to hear from its peers. An uninitialized node that was
//! started with `--join` prints `galoo waiting` until it belongs to a cluster. `galoo ready` is printed once the node
//! serves clients.

use std::{net::SocketAddr, path::PathBuf};

use clap::Args;
use galoo_cli::Failure;
use galoo_node::{
    access::Security,
    lifecycle::{BootstrapError, DuplicateNode, data_dir::DataDirError, rejoin},
};
use galoo_proto::{address, duration::duration_ms};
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
    /// Data directory of the node
    #[arg(long, env = "GALOO_DATA_DIR")]
    data_dir: Option<PathBuf>,
    /// Listen address of the gRPC API; port 0 picks a free port [default: 127.0.0.1:7400]
    #[arg(long, env = "GALOO_GRPC")]
    grpc: Option<SocketAddr>,
    /// Address at which other nodes and clients reach the gRPC API; give a name that outlasts the node's IP address
    /// [default: the node's entry in --join, or its IP address]
    #[arg(long, env = "GALOO_GRPC_ADVERTISE", value_name = "HOST:PORT")]
    grpc_advertise: Option<String>,
    /// Listen address of the Postgres protocol [default: 127.0.0.1:5433]
    #[arg(long, env = "GALOO_PG")]
    pg: Option<SocketAddr>,
    /// Listen address of the HTTP API, metrics and health checks [default: 127.0.0.1:7480]
    #[arg(long, env = "GALOO_HTTP")]
    http: Option<SocketAddr>,
    /// Listen address of a second HTTP port that only appends events and requires an API key; may be any address
    /// [default: none]
    #[arg(long, env = "GALOO_INGEST")]
    ingest: Option<SocketAddr>,
    /// Listen address of the Kafka protocol [default: none]
    #[arg(long, env = "GALOO_KAFKA")]
    kafka: Option<SocketAddr>,
    /// Address at which Kafka clients reach this node [default: the --kafka address]
    #[arg(long, env = "GALOO_KAFKA_ADVERTISE", value_name = "HOST:PORT")]
    kafka_advertise: Option<String>,
    /// Listen address of the Redis protocol [default: none]
    #[arg(long, env = "GALOO_REDIS")]
    redis: Option<SocketAddr>,
    /// Game that stores the Redis keys; created on first use [default: redis]
    #[arg(long, env = "GALOO_REDIS_GAME", value_name = "NAME")]
    redis_game: Option<String>,
    /// URL prefixes that the webhooks of sinks and alerts may call; may be repeated [default: none]
    #[arg(long, env = "GALOO_WEBHOOK_ALLOW", value_delimiter = ',', value_name = "URL_PREFIX")]
    webhook_allow: Option<Vec<String>>,
    /// Failure zone of the node
    #[arg(long, env = "GALOO_ZONE")]
    zone: Option<String>,
    /// gRPC addresses of the cluster to join, or of all founding nodes (including this one) for `galoo cluster init`;
    /// not needed once the node belongs to a cluster
    #[arg(long, env = "GALOO_JOIN", value_delimiter = ',', value_name = "A1,A2,A3")]
    join: Option<Vec<String>>,
    /// After SIGTERM, keep serving for this long while /readyz responds with 503, so that load balancers move away
    /// first: 500ms, 10s [default: none]
    #[arg(long, env = "GALOO_SHUTDOWN_DELAY", value_name = "TIME", value_parser = duration_ms)]
    shutdown_delay: Option<u64>,
    /// Configuration file (TOML); flags and environment variables override it
    #[arg(long, env = "GALOO_CONFIG")]
    config: Option<PathBuf>,
    /// Run in secure mode with ca.crt, node.crt and node.key from this directory: every connection needs TLS and
    /// credentials, and listeners may have any address; see `galoo cert init`
    #[arg(long, env = "GALOO_CERTS_DIR", value_name = "DIR")]
    certs_dir: Option<PathBuf>,
    /// File with the keys that encrypt backups and cold objects, one per line; the first one encrypts
    #[arg(long, env = "GALOO_ENCRYPTION_KEY_FILE", value_name = "FILE")]
    encryption_key_file: Option<PathBuf>,
    /// Allow gRPC, HTTP, Kafka and Redis on non-loopback addresses, and remote SQL clients while no user exists; any
    /// client that can connect can then read and write all data. With --certs-dir, offer TLS without requiring it, to
    /// switch a running cluster to secure mode
    #[arg(long)]
    insecure: bool,
    /// Print logs and status lines as JSON
    #[arg(long)]
    json: bool,
}

/// Runs a node until SIGINT or SIGTERM.
pub(super) fn run(args: ServerArgs) -> Result<(), Failure> {
    galoo_node::make_new_files_private();
    telemetry::check_levels().map_err(|error| Failure::Refused(error.to_string()))?;
    telemetry::start_logs(LevelFilter::INFO, args.json);
    let config = config(&args).map_err(|error| Failure::Refused(error.to_string()))?;
    // A single node or a member of a cluster can run with such an address, so it is no error.
    for addr in config.node.join.iter().chain(&config.node.grpc_advertised) {
        if let Some(mistake) = address::mistake(addr) {
            warn!("no node can be reached at {addr}: {mistake}");
        }
    }

    let threads = Threads::new()?;
    let served = threads.block_on(serve(config, &args, &threads));
    drop(threads);
    served.map_err(|error| {
        if error.is::<DataDirError>()
            || error.is::<BootstrapError>()
            || error.is::<ConfigError>()
            || error.is::<DuplicateNode>()
        {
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
        grpc_advertise: args.grpc_advertise.clone(),
        shutdown_delay_ms: args.shutdown_delay,
        pg: args.pg,
        http: args.http,
        ingest: args.ingest,
        kafka: args.kafka,
        kafka_advertise: args.kafka_advertise.clone(),
        redis: args.redis,
        redis_game: args.redis_game.clone(),
        webhook_allow: args.webhook_allow.clone(),
        zone: args.zone.clone(),
        join: args.join.clone(),
        certs_dir: args.certs_dir.clone(),
        encryption_key_file: args.encryption_key_file.clone(),
        insecure: args.insecure,
    };
    Config::new(file, given)
}

/// Prints the node's state and addresses to standard output. Supervisors and scripts wait for this line.
fn announce(state: &str, config: &Config, json: bool) {
    let galoo_node::Config { grpc, pg, http, ingest, .. } = config.node;
    let (kafka, redis) =
        (config.kafka.as_ref().map(|kafka| kafka.listen), config.redis.as_ref().map(|redis| redis.listen));
    let all = [("grpc", Some(grpc)), ("pg", Some(pg)), ("http", Some(http))];
    let all = all.into_iter().chain([("ingest", ingest), ("kafka", kafka), ("redis", redis)]);
    let listeners = all.filter_map(|(name, addr)| Some((name, addr?)));
    if json {
        let mut line = serde_json::json!({"state": state});
        listeners.for_each(|(name, addr)| line[name] = addr.to_string().into());
        println!("{line}");
    } else {
        println!("galoo {state}{}", listeners.map(|(name, addr)| format!(" {name}={addr}")).collect::<String>());
    }
}

/// Logs the security mode, as a warning unless it is secure mode.
fn log_security(security: &Security, allows_remote: bool) {
    match security {
        Security::Secure(_) => info!("secure mode: TLS and credentials are required"),
        Security::Transitional(_) => warn!(
            "INSECURE: TLS is offered but not required, and any client that reaches these addresses can read and write \
             all data; restart without --insecure once all nodes and clients use TLS"
        ),
        Security::Insecure if allows_remote => {
            warn!("INSECURE: any client that reaches these addresses can read and write all data");
        }
        Security::Insecure => {
            warn!("insecure mode: any local process can read and write all data; use --certs-dir for secure mode");
        }
    }
}

/// Serves until a signal arrives or a listener fails.
async fn serve(config: Config, args: &ServerArgs, threads: &Threads) -> anyhow::Result<()> {
    log_security(&config.node.security, args.insecure);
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
            announce("waiting", server.config(), args.json);
        }
        if let Err(failure) = server.start().await {
            rejoin::after(&failure, server.node_handle().config()).await;
            return failure;
        }
        announce("ready", server.config(), args.json);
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
    // SIGINT comes from a terminal, and a second signal from an operator who does not want to wait.
    if matches!(result, Ok("SIGTERM")) {
        tokio::select! {
            () = server.drain() => {}
            _ = interrupt.recv() => {}
            _ = terminate.recv() => {}
        }
    }
    server.stop().await?;
    info!("stopped");
    result.map(drop)
}
