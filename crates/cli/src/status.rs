//! `galoo status` and `galoo checksum`.

mod check;

use clap::Args;
use galoo_proto::admin::PlacementHealth;
use serde_json::json;

use super::{Connection, Failure, game_name::GameFlag, nodes, output, shards};

#[derive(Args)]
pub struct StatusArgs {
    /// Print a one-line summary and exit like a Nagios plugin, instead of with the usual codes: 0 OK, 1 WARNING,
    /// 2 CRITICAL, 3 UNKNOWN
    #[arg(long)]
    check: bool,
    #[command(flatten)]
    connection: Connection,
}

fn node_names(nodes: &[u64]) -> String {
    nodes.iter().map(|node| format!("n{node}")).collect::<Vec<_>>().join(" ")
}

/// Names the nodes and zones whose loss alone would be an outage.
fn describe_tolerance(placement: &PlacementHealth) -> String {
    let nodes = placement.critical_nodes.iter().map(|node| format!("n{node}"));
    let critical: Vec<String> =
        nodes.chain(placement.critical_zones.iter().map(|zone| format!("zone {zone}"))).collect();
    format!("single points of failure: {}", if critical.is_empty() { "none".to_owned() } else { critical.join(", ") })
}

pub(super) async fn status(args: StatusArgs) -> Result<(), Failure> {
    if args.check {
        return check::run(&args.connection).await;
    }
    let client = args.connection.connect().await?;
    let (status, retention_paused) = (client.status().await?, crate::backup::restore::retention_paused(&client).await);
    let (cluster_version, cluster_version_max) = (status.cluster_version, status.cluster_version_max);
    let placement = status.placement.clone().unwrap_or_default();
    if args.connection.json {
        let (nodes, shards) = (status.nodes.iter().map(nodes::node_json), status.shards.iter().map(shards::shard_json));
        let games: Vec<_> = status.games.iter().map(|game| game.name.clone()).collect();
        return output::line(json!({
            "version": status.version, "cluster_id": status.cluster_id, "node_id": status.node_id,
            "grpc": status.grpc_addr, "pg": status.pg_addr, "http": status.http_addr,
            "failed_replicas": status.failed_replicas, "retention_paused": retention_paused,
            "diverged": status.diverged, "clock_problem": status.clock_problem,
            "cluster_version": cluster_version, "cluster_version_max": cluster_version_max,
            "meta_voters": status.meta_voters, "critical_nodes": placement.critical_nodes,
            "critical_zones": placement.critical_zones, "placement_warnings": placement.warnings,
            "damaged": status.damaged, "games": games, "nodes": nodes.collect::<Vec<_>>(), "shards": shards.collect::<Vec<_>>(),
        }));
    }
    output::line(format_args!("galoo {}  cluster {}  node n{}", status.version, status.cluster_id, status.node_id))?;
    output::line(format_args!("grpc {}  pg {}  http {}\n", status.grpc_addr, status.pg_addr, status.http_addr))?;
    output::table(&nodes::NODE_COLUMNS, status.nodes.iter().cloned().map(nodes::node_row))?;
    if !status.meta_voters.is_empty() {
        output::line(format_args!("\nmeta voters: {}", node_names(&status.meta_voters)))?;
        output::line(describe_tolerance(&placement))?;
    }
    placement.warnings.iter().try_for_each(|warning| output::line(format_args!("warning: {warning}")))?;
    if cluster_version < cluster_version_max {
        output::line(format_args!(
            "\nthe cluster is at version {cluster_version}; once every node has this binary, `galoo cluster upgrade` \
             raises it to {cluster_version_max}"
        ))?;
    }
    for node in status.nodes.iter().filter(|node| !node.backlog_problem.is_empty()) {
        output::line(format_args!("\nn{}: {}", node.id, node.backlog_problem))?;
    }
    for (node, work) in status.nodes.iter().flat_map(|node| node.failing_work.iter().map(|work| (node.id, work))) {
        output::line(format_args!("\nn{node}: {work}"))?;
    }
    for node in status.nodes.iter().filter(|node| !node.clock_problem.is_empty()) {
        output::line(format_args!("\nclock of n{}: {}", node.id, node.clock_problem))?;
    }
    if !retention_paused.is_empty() {
        let games = retention_paused.join(", ");
        output::line(format_args!(
            "\nretention is paused since a restore: {games}; see `galoo backup resume-retention`"
        ))?;
    }
    status
        .damaged
        .iter()
        .try_for_each(|corruption| output::line(format_args!("\ncorruption on this node: {corruption}")))?;
    for failure in &status.failed_replicas {
        output::line(format_args!("\nfailed replica on this node: {failure}"))?;
    }
    status.diverged.iter().try_for_each(|found| output::line(format_args!("\nreplicas have diverged: {found}")))?;
    output::line("")?;
    output::table(&shards::SHARD_COLUMNS, status.shards.into_iter().map(shards::shard_row))
}

#[derive(Args)]
pub struct ChecksumArgs {
    #[command(flatten)]
    game: GameFlag,
    /// Checksum the local replicas of the node at --addr; checksums are comparable only at equal applied indexes
    #[arg(long)]
    local: bool,
    #[command(flatten)]
    connection: Connection,
}

pub(super) async fn checksum(args: ChecksumArgs) -> Result<(), Failure> {
    let client = args.connection.connect().await?;
    let shards =
        if args.local { client.local_checksum(&args.game).await? } else { client.checksum(&args.game).await? };
    if args.connection.json {
        let shards = shards.iter().map(|shard| {
            let sum = format!("{:016x}", shard.checksum);
            json!({"shard": shard.shard, "applied": shard.applied, "events": shard.events, "checksum": sum})
        });
        output::line(serde_json::Value::from(shards.collect::<Vec<_>>()))
    } else {
        let rows = shards.into_iter().map(|shard| {
            let sum = format!("{:016x}", shard.checksum);
            vec![format!("s{}", shard.shard), shard.applied.to_string(), shard.events.to_string(), sum]
        });
        output::table(&["shard", "applied", "events", "checksum"], rows)
    }
}
