//! `galoo node`: lists, adds, drains and removes nodes, and tells whether one may stop.
//!
//! Placement changes are stored in the replicated metadata, so they continue if a node fails or the command is
//! interrupted. The printed plan is computed with the balancer's own rules.

use std::{
    net::ToSocketAddrs,
    time::{Duration, Instant},
};

use clap::{Args, Subcommand};
use galoo_client::Client;
use galoo_cluster::{
    balance::{self, Forecast, Limits, NodeLoad, without_majority},
    health::stop_risks,
};
use galoo_proto::{
    NodeId,
    admin::{NodeStatus, StatusResponse},
    duration::duration_ms,
    meta::NodeState,
};
use serde_json::{Value, json};

use super::{
    Connection, Failure, output,
    shards::{OperationArgs, cost, id},
};

/// Interval between status requests.
const LOOK_EVERY: Duration = Duration::from_millis(500);

#[derive(Subcommand)]
pub enum NodeCommand {
    /// List the nodes with their replica count, leader count and lag in log entries
    #[command(after_help = "Example: galoo node list --json")]
    List {
        #[command(flatten)]
        connection: Connection,
    },
    /// Wait for a new node to join and for replicas to move to it
    #[command(after_help = "First start the new node with --join and the addresses of the cluster.\n\n\
                            Example: galoo node add 10.0.0.4:7400")]
    Add(AddArgs),
    /// Move all replicas off a node while it keeps serving, and wait until it is empty
    #[command(after_help = "Example: galoo node drain n4 --dry-run")]
    Drain(DrainArgs),
    /// Permanently remove a drained or dead node from the cluster
    #[command(after_help = "Example: galoo node remove n4")]
    Remove(RemoveArgs),
    /// Check that every shard keeps a working majority without a node; exit code 3 if it does not
    #[command(after_help = "Example: galoo node safe-to-stop n2 --wait 10m")]
    SafeToStop(SafeToStopArgs),
    /// Make the node at --addr ready although it has not caught up since its start
    #[command(
        after_help = "Stopping another node may then interrupt writes, and replacing its disk may lose data.\n\n\
                            Example: galoo node skip-catch-up --addr 10.0.0.4:7400"
    )]
    SkipCatchUp {
        #[command(flatten)]
        connection: Connection,
    },
}

#[derive(Args)]
pub struct SafeToStopArgs {
    /// Node to check, such as n2 [default: the node at --addr]
    #[arg(value_parser = |text: &str| id(text, 'n'))]
    node: Option<u64>,
    /// Keep checking for up to this long, until the node may stop: 90s, 10m
    #[arg(long, value_name = "TIME", value_parser = duration_ms)]
    wait: Option<u64>,
    #[command(flatten)]
    connection: Connection,
}

#[derive(Args)]
pub struct AddArgs {
    /// gRPC address of the new node
    #[arg(id = "node_addr", value_name = "ADDR")]
    addr: String,
    #[command(flatten)]
    way: OperationArgs,
}

#[derive(Args)]
pub struct DrainArgs {
    /// Node to drain, such as n4
    #[arg(value_parser = |text: &str| id(text, 'n'))]
    node: u64,
    /// Stop draining and make the node active again
    #[arg(long)]
    cancel: bool,
    #[command(flatten)]
    way: OperationArgs,
}

#[derive(Args)]
pub struct RemoveArgs {
    /// Node to remove, such as n4
    #[arg(value_parser = |text: &str| id(text, 'n'))]
    node: u64,
    /// Declare the node permanently down and rebuild its replicas from the other nodes
    #[arg(long)]
    dead: bool,
    #[command(flatten)]
    way: OperationArgs,
}

pub(super) async fn node(command: NodeCommand) -> Result<(), Failure> {
    match command {
        NodeCommand::Add(args) => add(args).await,
        NodeCommand::Drain(args) => drain(args).await,
        NodeCommand::Remove(args) => remove(args).await,
        NodeCommand::SafeToStop(args) => safe_to_stop(args).await,
        NodeCommand::SkipCatchUp { connection } => {
            let skipped = connection.connect().await?.skip_catch_up().await?;
            let words = match skipped.as_str() {
                "" => "the node had already caught up".to_owned(),
                skipped => format!("the node no longer waits; it reported: {skipped}"),
            };
            end(&connection, json!({"skipped": skipped}), Some(words))
        }
        NodeCommand::List { connection } => {
            let nodes = connection.connect().await?.status().await?.nodes;
            if connection.json {
                return output::line(Value::from(nodes.iter().map(node_json).collect::<Vec<_>>()));
            }
            output::table(&NODE_COLUMNS, nodes.into_iter().map(node_row))
        }
    }
}

/// Converts the status to the balancer's view of the cluster, treating unreachable nodes as dead.
fn view(status: &StatusResponse) -> balance::View {
    balance::view(status, |node| !node.reachable)
}

fn node_of(status: &StatusResponse, node: u64) -> Result<&NodeStatus, Failure> {
    let member = status.nodes.iter().find(|member| member.id == node);
    member.ok_or_else(|| Failure::Refused(format!("node n{node} does not exist in this cluster")))
}

/// Prints the planned moves and their reasons, unless the output is JSON.
fn print_forecast(forecast: &Forecast, json: bool) -> Result<(), Failure> {
    if json {
        return Ok(());
    }
    for balance::Step { change, shard, from, to, reason } in &forecast.steps {
        let subject = if *change == balance::Change::Replica { "replica" } else { "leader" };
        output::line(format_args!("{shard} {subject} {from} -> {to}: {reason}"))?;
    }
    output::line(format_args!("{} steps, {}", forecast.steps.len(), cost(forecast.bytes)))
}

/// Polls the status until `left` returns `None`. Prints its description of the remaining work whenever that changes.
pub(super) async fn wait(
    client: &Client,
    mut left: impl FnMut(&StatusResponse) -> Option<String>,
) -> Result<(), Failure> {
    let mut last_printed = String::new();
    while let Some(left) = left(&client.status().await?) {
        if left != last_printed {
            output::stderr_line(&left);
            last_printed = left;
        }
        tokio::time::sleep(LOOK_EVERY).await;
    }
    Ok(())
}

async fn safe_to_stop(SafeToStopArgs { node, wait, connection }: SafeToStopArgs) -> Result<(), Failure> {
    let client = connection.connect().await?;
    let deadline = Instant::now() + Duration::from_millis(wait.unwrap_or(0));
    let mut status = client.status().await?;
    // A client with several addresses may ask another node later.
    let node = node_of(&status, node.unwrap_or(status.node_id))?.id;
    let mut risks = stop_risks(&status, node);
    while !risks.is_empty() && Instant::now() < deadline {
        tokio::time::sleep(LOOK_EVERY).await;
        status = client.status().await?;
        risks = stop_risks(&status, node);
    }
    let words = risks.is_empty().then(|| format!("n{node} is safe to stop"));
    end(&connection, json!({"node": node, "safe": risks.is_empty(), "risks": risks}), words)?;
    if risks.is_empty() {
        Ok(())
    } else {
        Err(Failure::Refused(format!("n{node} is not safe to stop: {}", risks.join("; "))))
    }
}

/// Returns whether two addresses are equal, or resolve to a common one. A node may have registered a name.
fn is_same_addr(left: &str, right: &str) -> bool {
    let resolve = |addr: &str| addr.to_socket_addrs().map(Vec::from_iter).unwrap_or_default();
    left == right || resolve(left).iter().any(|addr| resolve(right).contains(addr))
}

async fn add(args: AddArgs) -> Result<(), Failure> {
    let AddArgs { addr, way: OperationArgs { dry_run, detach, connection } } = args;
    if let Some(mistake) = galoo_proto::address::member_mistake(&addr) {
        // The plan does not depend on the address, but the wait for the node would never end.
        let message = format!("no node can join at {addr:?}: {mistake}");
        if !dry_run {
            return Err(Failure::Refused(message));
        }
        crate::doubts::warn(message);
    }

    let client = connection.connect().await?;
    if dry_run {
        let status = client.status().await?;
        let next = NodeId(status.nodes.iter().map(|node| node.id + 1).max().unwrap_or(1));
        let load = NodeLoad { bytes_free: u64::MAX, ..NodeLoad::default() };
        let forecast = balance::join(&view(&status), next, load, &Limits::default());
        print_forecast(&forecast, connection.json)?;
        return end(&connection, json!({"addr": addr, "steps": forecast.steps.len(), "bytes": forecast.bytes}), None);
    }
    let mut node = None;
    let is_added_node = |member: &&NodeStatus| member.reachable && is_same_addr(&member.grpc_addr, &addr);
    wait(&client, |status| {
        node = status.nodes.iter().find(is_added_node).map(|member| member.id);
        node.is_none().then(|| format!("waiting for the node at {addr} to join"))
    })
    .await?;
    let node = node.unwrap_or_default();
    if !detach {
        wait(&client, |status| {
            let view = view(status);
            let load = view.nodes.get(&NodeId(node))?.clone();
            let steps = balance::join(&view, NodeId(node), load, &Limits::default()).steps.len();
            let moving = status.shards.iter().filter(|shard| !shard.wanted.is_empty()).count();
            (steps + moving > 0).then(|| format!("{moving} shards moving, {steps} steps remaining"))
        })
        .await?;
    }
    end(&connection, json!({"node": node, "addr": addr}), Some(format!("n{node} at {addr} is active")))
}

async fn drain(args: DrainArgs) -> Result<(), Failure> {
    let DrainArgs { node, cancel, way: OperationArgs { dry_run, detach, connection } } = args;
    let client = connection.connect().await?;
    let status = client.status().await?;
    node_of(&status, node)?;
    if cancel {
        if !dry_run {
            client.set_node_state(node, NodeState::NodeActive).await?;
        }
        return end(&connection, json!({"node": node, "draining": false}), Some(format!("n{node} is active")));
    }
    let forecast = balance::drain(&view(&status), NodeId(node), &Limits::default());
    let forecast = forecast.map_err(|refusal| Failure::Refused(refusal.to_string()))?;
    print_forecast(&forecast, connection.json)?;
    let plan = json!({"node": node, "steps": forecast.steps.len(), "bytes": forecast.bytes});
    if dry_run {
        return end(&connection, plan, None);
    }
    client.set_node_state(node, NodeState::NodeDraining).await?;
    if detach {
        return end(&connection, plan, None);
    }
    wait(&client, |status| remaining_replicas(status, node)).await?;
    end(&connection, plan, Some(format!("n{node} has no replicas")))
}

/// Describes how many replicas a node has or is assigned, or returns `None` if there are none.
fn remaining_replicas(status: &StatusResponse, node: u64) -> Option<String> {
    let holds = status.shards.iter().filter(|shard| shard.voters.contains(&node) || shard.wanted.contains(&node));
    Some(holds.count()).filter(|count| *count > 0).map(|count| format!("n{node} still has {count} replicas"))
}

async fn remove(args: RemoveArgs) -> Result<(), Failure> {
    let RemoveArgs { node, dead, way: OperationArgs { dry_run, detach, connection } } = args;
    let client = connection.connect().await?;
    let status = client.status().await?;
    let member = node_of(&status, node)?;
    let holds = remaining_replicas(&status, node);
    match (&holds, member.reachable) {
        (Some(holds), _) if !dead => {
            let refused = format!("{holds}: drain it first, or pass --dead if it is permanently down");
            return Err(Failure::Refused(refused));
        }
        (_, true) if dead => {
            return Err(Failure::Refused(format!("n{node} is reachable: drain it, then remove it without --dead")));
        }
        _ => {}
    }
    let lost: Vec<String> = without_majority(&view(&status)).map(|shard| shard.to_string()).collect();
    if holds.is_some() && !lost.is_empty() {
        let refused = format!("no quorum for {}: start more of the nodes with replicas first", lost.join(", "));
        return Err(Failure::Refused(refused));
    }
    if dry_run {
        return end(&connection, json!({"node": node}), Some(holds.unwrap_or(format!("n{node} has no replicas"))));
    }
    client.set_node_state(node, NodeState::NodeRemoved).await?;
    if !detach {
        // The removed node receives no more metadata, so its own status may list it forever.
        let is_there = |status: &StatusResponse| {
            let is_final = |member: &NodeStatus| status.node_id == node && member.state() == NodeState::NodeRemoved;
            status.nodes.iter().any(|member| member.id == node && !is_final(member))
        };
        wait(&client, |status| is_there(status).then(|| remaining_replicas(status, node).unwrap_or_default())).await?;
    }
    end(&connection, json!({"node": node}), Some(format!("removed n{node} from the cluster")))
}

/// Prints the result: `json` with `--json`, otherwise `words`.
fn end(connection: &Connection, json: Value, words: Option<String>) -> Result<(), Failure> {
    match (connection.json, words) {
        (true, _) => output::line(json),
        (false, Some(words)) => output::line(words),
        (false, None) => Ok(()),
    }
}

pub(super) const NODE_COLUMNS: [&str; 7] = ["node", "grpc", "pg", "state", "replicas", "leads", "lag"];

/// Returns whether a node reports less free space than its reserve.
pub(super) fn is_disk_full(node: &NodeStatus) -> bool {
    node.reachable && node.bytes_free == 0
}

/// Returns the nodes that a node cannot reach although others can.
pub(super) fn lost_links(node: &NodeStatus) -> &[u64] {
    node.health.as_ref().map_or(&[], |health| &health.lost_links)
}

pub(super) fn node_row(node: NodeStatus) -> Vec<String> {
    let state = match (node.state(), node.reachable) {
        (NodeState::NodeActive, true) if node.health.as_ref().is_some_and(|health| health.stopping) => "stopping",
        (NodeState::NodeActive, true) if node.failed_replicas > 0 => "degraded",
        (NodeState::NodeActive, true) if is_disk_full(&node) => "disk full",
        (NodeState::NodeActive, true) if !lost_links(&node).is_empty() => "partitioned",
        (NodeState::NodeActive, true) if node.stalled_replicas > 0 => "catching up",
        (NodeState::NodeActive, true) if node.slow => "slow",
        (NodeState::NodeActive, true) => "up",
        (NodeState::NodeActive, false) => "unreachable",
        (NodeState::NodeDraining, _) => "draining",
        (NodeState::NodeRemoved, _) => "removed",
    };
    let counts = [node.replicas, node.leads, node.lag].map(|count| count.to_string());
    [vec![format!("n{}", node.id), node.grpc_addr, node.pg_addr, state.to_owned()], counts.to_vec()].concat()
}

pub(super) fn node_json(node: &NodeStatus) -> Value {
    json!({
        "id": node.id, "grpc": node.grpc_addr, "pg": node.pg_addr, "http": node.http_addr, "zone": node.zone,
        "reachable": node.reachable, "replicas": node.replicas, "leads": node.leads, "lag": node.lag,
        "slow": node.slow, "log_write_us": node.log_write_us, "failed_replicas": node.failed_replicas,
        "clock_problem": node.clock_problem, "backlog_problem": node.backlog_problem,
        "failing_work": node.failing_work,
        "bytes_free": node.bytes_free, "disk_full": is_disk_full(node),
        "stalled_replicas": node.stalled_replicas, "lost_links": lost_links(node),
        "round_trip_us": node.health.as_ref().map_or(0, |health| health.round_trip_us),
    })
}
