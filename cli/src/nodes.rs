//! `galoo node`: which nodes there are, how they come and go, and what that moves.
//!
//! What is to be done stands in the cluster, which goes on with it whoever dies meanwhile, this command too. Its plan comes from
//! the balancer's own rules.

use std::time::Duration;

use clap::{Args, Subcommand};
use galoo_client::Client;
use galoo_cluster::balance::{self, Forecast, Limits, NodeLoad, without_majority};
use galoo_proto::{
    NodeId,
    admin::{NodeStatus, StatusResponse},
    meta::NodeState,
};
use serde_json::{Value, json};

use super::{
    Connection, Failure, output,
    shards::{OperationArgs, cost, id},
};

/// Between two looks how far it is.
const LOOK_EVERY: Duration = Duration::from_millis(500);

#[derive(Subcommand)]
pub enum NodeCommand {
    /// List the nodes, with how many replicas each has and leads, and how many entries it is behind
    #[command(after_help = "Example: galoo node list --json")]
    List {
        #[command(flatten)]
        connection: Connection,
    },
    /// Wait for a node that joins, and until replicas have moved there
    #[command(after_help = "Start the node with --join and the addresses of the cluster first.\n\n\
                            Example: galoo node add 10.0.0.4:7400")]
    Add(AddArgs),
    /// Move everything off a node, which goes on working; returns once it holds nothing
    #[command(after_help = "Example: galoo node drain n4 --dry-run")]
    Drain(DrainArgs),
    /// Take a node out of the cluster for good, once it holds nothing or is dead
    #[command(after_help = "Example: galoo node remove n4")]
    Remove(RemoveArgs),
}

#[derive(Args)]
pub struct AddArgs {
    /// Where the node speaks gRPC
    #[arg(id = "node_addr", value_name = "ADDR")]
    addr: String,
    #[command(flatten)]
    way: OperationArgs,
}

#[derive(Args)]
pub struct DrainArgs {
    /// The node, such as n4
    #[arg(value_parser = |text: &str| id(text, 'n'))]
    node: u64,
    /// Let it take part again
    #[arg(long)]
    cancel: bool,
    #[command(flatten)]
    way: OperationArgs,
}

#[derive(Args)]
pub struct RemoveArgs {
    /// The node, such as n4
    #[arg(value_parser = |text: &str| id(text, 'n'))]
    node: u64,
    /// It does not come back: replace what it held from the other replicas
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
        NodeCommand::List { connection } => {
            let nodes = connection.connect().await?.status().await?.nodes;
            if connection.json {
                return output::line(Value::from(nodes.iter().map(node_json).collect::<Vec<_>>()));
            }
            output::table(&NODE_COLUMNS, nodes.into_iter().map(node_row))
        }
    }
}

/// The cluster as the balancer sees it; who does not answer now is taken for dead.
fn view(status: &StatusResponse) -> balance::View {
    balance::view(status, |node| !node.reachable)
}

fn node_of(status: &StatusResponse, node: u64) -> Result<&NodeStatus, Failure> {
    let known = status.nodes.iter().find(|known| known.id == node);
    known.ok_or_else(|| Failure::Refused(format!("this cluster has no node n{node}")))
}

/// Tells what would move, and why.
fn tell(forecast: &Forecast, json: bool) -> Result<(), Failure> {
    if json {
        return Ok(());
    }
    for balance::Step { change, shard, from, to, reason } in &forecast.steps {
        let what = if *change == balance::Change::Replica { "moves" } else { "is led" };
        output::line(format_args!("{shard} {what} {from} -> {to}: {reason}"))?;
    }
    output::line(format_args!("{} steps, {}", forecast.steps.len(), cost(forecast.bytes)))
}

/// Waits until something is done, of which `left` says how much is left, in words; nothing when it is done.
async fn wait(client: &Client, mut left: impl FnMut(&StatusResponse) -> Option<String>) -> Result<(), Failure> {
    let mut told = String::new();
    while let Some(left) = left(&client.status().await?) {
        if left != told {
            output::say(&left);
            told = left;
        }
        tokio::time::sleep(LOOK_EVERY).await;
    }
    Ok(())
}

async fn add(args: AddArgs) -> Result<(), Failure> {
    let AddArgs { addr, way: OperationArgs { dry_run, detach, connection } } = args;
    let client = connection.connect().await?;
    if dry_run {
        let status = client.status().await?;
        let next = NodeId(status.nodes.iter().map(|node| node.id + 1).max().unwrap_or(1));
        let load = NodeLoad { zone: String::new(), state: balance::NodeState::Live, bytes_free: u64::MAX, slow: false };
        let forecast = balance::join(&view(&status), next, load, &Limits::default());
        tell(&forecast, connection.json)?;
        return end(&connection, json!({"addr": addr, "steps": forecast.steps.len(), "bytes": forecast.bytes}), None);
    }
    let mut node = None;
    let is_it = |known: &&NodeStatus| known.grpc_addr == addr && known.reachable;
    wait(&client, |status| {
        node = status.nodes.iter().find(is_it).map(|known| known.id);
        node.is_none().then(|| format!("no node at {addr} has joined yet"))
    })
    .await?;
    let node = node.unwrap_or_default();
    if !detach {
        wait(&client, |status| {
            let view = view(status);
            let load = view.nodes.get(&NodeId(node))?.clone();
            let steps = balance::join(&view, NodeId(node), load, &Limits::default()).steps.len();
            let moving = status.shards.iter().filter(|shard| !shard.wanted.is_empty()).count();
            (steps + moving > 0).then(|| format!("{moving} shards move, {steps} steps are left"))
        })
        .await?;
    }
    end(&connection, json!({"node": node, "addr": addr}), Some(format!("n{node} at {addr} takes part")))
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
        return end(&connection, json!({"node": node, "draining": false}), Some(format!("n{node} takes part")));
    }
    let forecast = balance::drain(&view(&status), NodeId(node), &Limits::default());
    let forecast = forecast.map_err(|refusal| Failure::Refused(refusal.to_string()))?;
    tell(&forecast, connection.json)?;
    let plan = json!({"node": node, "steps": forecast.steps.len(), "bytes": forecast.bytes});
    if dry_run {
        return end(&connection, plan, None);
    }
    client.set_node_state(node, NodeState::NodeDraining).await?;
    if detach {
        return end(&connection, plan, None);
    }
    wait(&client, |status| held(status, node)).await?;
    end(&connection, plan, Some(format!("n{node} holds nothing")))
}

/// What a node still holds, in words.
fn held(status: &StatusResponse, node: u64) -> Option<String> {
    let holds = status.shards.iter().filter(|shard| shard.voters.contains(&node) || shard.wanted.contains(&node));
    Some(holds.count()).filter(|count| *count > 0).map(|count| format!("n{node} holds {count} replicas still"))
}

async fn remove(args: RemoveArgs) -> Result<(), Failure> {
    let RemoveArgs { node, dead, way: OperationArgs { dry_run, detach, connection } } = args;
    let client = connection.connect().await?;
    let status = client.status().await?;
    let known = node_of(&status, node)?;
    let holds = held(&status, node);
    match (&holds, known.reachable) {
        (Some(holds), _) if !dead => {
            let refused = format!("{holds}: drain it first, or say --dead if it does not come back");
            return Err(Failure::Refused(refused));
        }
        (_, true) if dead => return Err(Failure::Refused(format!("n{node} is alive: drain it, then remove it"))),
        _ => {}
    }
    let lost: Vec<String> = without_majority(&view(&status)).map(|shard| shard.to_string()).collect();
    if holds.is_some() && !lost.is_empty() {
        let refused = format!("no majority of {} is there: start more of its nodes first", lost.join(", "));
        return Err(Failure::Refused(refused));
    }
    if dry_run {
        return end(&connection, json!({"node": node}), Some(holds.unwrap_or(format!("n{node} holds nothing"))));
    }
    client.set_node_state(node, NodeState::NodeRemoved).await?;
    if !detach {
        let is_there = |status: &StatusResponse| status.nodes.iter().any(|known| known.id == node);
        wait(&client, |status| is_there(status).then(|| held(status, node).unwrap_or_default())).await?;
    }
    end(&connection, json!({"node": node}), Some(format!("n{node} is no node of the cluster any more")))
}

/// Says what came of it: for programs, or in words.
fn end(connection: &Connection, json: Value, words: Option<String>) -> Result<(), Failure> {
    match (connection.json, words) {
        (true, _) => output::line(json),
        (false, Some(words)) => output::line(words),
        (false, None) => Ok(()),
    }
}

pub(super) const NODE_COLUMNS: [&str; 7] = ["node", "grpc", "pg", "state", "replicas", "leads", "lag"];

pub(super) fn node_row(node: NodeStatus) -> Vec<String> {
    let state = match (node.state(), node.reachable) {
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
        "slow": node.slow, "log_write_us": node.log_write_us,
    })
}
