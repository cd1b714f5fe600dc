//! `galoo cluster`: bootstraps a cluster, raises its version and confirms its clock.

use clap::Subcommand;
use serde_json::json;

use super::{Connection, Failure, output};

#[derive(Subcommand)]
pub enum ClusterCommand {
    /// Initialize a cluster from the nodes that were started with the same --join; safe to repeat
    #[command(after_help = "Example: galoo cluster init --addr 127.0.0.1:7400")]
    Init {
        #[command(flatten)]
        connection: Connection,
    },
    /// Raise the cluster version after every node has the new binary; older binaries can no longer run afterwards
    #[command(after_help = "Example: galoo cluster upgrade")]
    Upgrade {
        /// Confirm that every client has credentials; a cluster with users needs this outside secure mode
        #[arg(long)]
        require_credentials: bool,
        #[command(flatten)]
        connection: Connection,
    },
    /// Confirm that the node's clock is right after a jump or long downtime; data that has expired by it is deleted
    #[command(after_help = "Example: galoo cluster confirm-clock")]
    ConfirmClock {
        #[command(flatten)]
        connection: Connection,
    },
}

pub(super) async fn run(command: ClusterCommand) -> Result<(), Failure> {
    match command {
        ClusterCommand::Init { connection } => init(connection).await,
        ClusterCommand::Upgrade { require_credentials, connection } => upgrade(connection, require_credentials).await,
        ClusterCommand::ConfirmClock { connection } => confirm_clock(connection).await,
    }
}

async fn upgrade(connection: Connection, require_credentials: bool) -> Result<(), Failure> {
    let request = galoo_proto::admin::UpgradeClusterRequest { require_credentials };
    let upgraded = connection.connect().await?.upgrade_cluster_with(request).await?;
    let (previous, version) = (upgraded.previous_version, upgraded.version);
    if connection.json {
        output::line(json!({"previous_version": previous, "cluster_version": version}))
    } else if previous == version {
        output::line(format_args!("the cluster is already at version {version}"))
    } else {
        output::line(format_args!("raised the cluster version from {previous} to {version}"))
    }
}

async fn confirm_clock(connection: Connection) -> Result<(), Failure> {
    let time_ms = connection.connect().await?.confirm_clock().await?;
    if connection.json {
        output::line(json!({"time_ms": time_ms}))
    } else {
        output::line(format_args!("confirmed the time {} UTC", output::time_text(time_ms.cast_signed())))
    }
}

async fn init(connection: Connection) -> Result<(), Failure> {
    let cluster = connection.connect().await?.init_cluster().await?;
    if connection.json {
        let nodes: Vec<_> = cluster.nodes.iter().map(|node| json!({"id": node.id, "addr": node.addr})).collect();
        output::line(json!({"cluster_id": cluster.cluster_id, "nodes": nodes, "formed": cluster.formed}))
    } else {
        let how = if cluster.formed { "initialized with" } else { "is already initialized with" };
        output::line(format_args!("cluster {} {how} {} nodes", cluster.cluster_id, cluster.nodes.len()))?;
        let row = |node: galoo_proto::admin::NodeAddr| vec![format!("n{}", node.id), node.addr];
        output::table(&["node", "grpc"], cluster.nodes.into_iter().map(row))
    }
}
