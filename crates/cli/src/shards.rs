//! `galoo shard`: lists shards, moves replicas and transfers leadership. Splits and merges have their own modules.

use std::time::Duration;

use clap::{Args, Subcommand};
use galoo_client::Client;
use galoo_proto::admin::{ShardStatus, StatusResponse};
use serde_json::{Value, json};
use tokio::time::Instant;

use super::{
    Connection, Failure,
    merges::{MergeArgs, merge},
    output,
    splits::{SplitArgs, split},
};

/// Interval between status requests.
const LOOK_EVERY: Duration = Duration::from_millis(100);
/// Time limit for a leadership transfer.
const LOOK_FOR: Duration = Duration::from_secs(10);
/// The rate limit of a snapshot transfer, used to estimate how long a move takes.
const TRANSFER_BYTES_PER_SECOND: u64 = 64 << 20;

/// Describes a transfer of `bytes` and its minimum duration.
pub(super) fn cost(bytes: u64) -> String {
    format!("{bytes} bytes, about {} s", bytes.div_ceil(TRANSFER_BYTES_PER_SECOND))
}

/// The options of long-running cluster operations.
#[derive(Args)]
pub struct OperationArgs {
    /// Print the plan without changing anything
    #[arg(long)]
    pub(super) dry_run: bool,
    /// Start the operation and return without waiting
    #[arg(long)]
    pub(super) detach: bool,
    #[command(flatten)]
    pub(super) connection: Connection,
}

#[derive(Subcommand)]
pub enum ShardCommand {
    /// List the shards with their leaders and replicas
    #[command(after_help = "Example: galoo shard list --game rpg")]
    List {
        /// List only this game's shards
        #[arg(long)]
        game: Option<String>,
        #[command(flatten)]
        connection: Connection,
    },
    /// Move a replica to another node and wait for completion
    #[command(
        after_help = "The move continues if a node fails or this command is interrupted. Use --cancel to revert it.\n\n\
                            Example: galoo shard move s3 --from n1 --to n4 --dry-run"
    )]
    Move(MoveArgs),
    /// Split a shard in two on the same nodes and wait for completion
    #[command(after_help = "Reads and writes continue during the split. \
                      The balancer then moves replicas off overloaded nodes.\n\n\
                            Example: galoo shard split s3\n         galoo shard split s3 --player 'p7' --alone")]
    Split(SplitArgs),
    /// Move a shard into another shard's Raft group to reduce overhead, and wait for completion
    #[command(after_help = "Both shards keep their players, and share one Raft log, one leader and the same nodes. \
                            A shard that is split off later gets its own group. \
                            Reads and writes continue during the merge.\n\n\
                            Example: galoo shard merge s5 --into s4 --dry-run")]
    Merge(MergeArgs),
    /// Transfer a shard's leadership to another replica and wait for completion
    #[command(after_help = "Example: galoo shard transfer-leader s3 --to n2")]
    TransferLeader(TransferArgs),
}

#[derive(Args)]
pub struct TransferArgs {
    /// Shard, such as s3
    #[arg(value_parser = |text: &str| id(text, 's'))]
    shard: u64,
    /// New leader, such as n2; it must have a replica of the shard
    #[arg(long, value_parser = |text: &str| id(text, 'n'))]
    to: u64,
    #[command(flatten)]
    connection: Connection,
}

#[derive(Args)]
pub struct MoveArgs {
    /// Shard, such as s3
    #[arg(value_parser = |text: &str| id(text, 's'))]
    shard: u64,
    /// Node to move the replica from, such as n1
    #[arg(long, value_parser = |text: &str| id(text, 'n'), required_unless_present = "cancel")]
    from: Option<u64>,
    /// Node to move the replica to, such as n4
    #[arg(long, value_parser = |text: &str| id(text, 'n'), required_unless_present = "cancel")]
    to: Option<u64>,
    /// Cancel the move in progress and restore the previous placement
    #[arg(long, conflicts_with_all = ["from", "to"])]
    cancel: bool,
    #[command(flatten)]
    way: OperationArgs,
}

/// Parses an id with an optional prefix letter, such as `s3` or `3`.
pub fn id(text: &str, letter: char) -> Result<u64, String> {
    let number = text.strip_prefix(letter).unwrap_or(text);
    number.parse().map_err(|_| format!("expected an id such as {letter}3 or 3"))
}

pub(super) async fn shard(command: ShardCommand) -> Result<(), Failure> {
    match command {
        ShardCommand::TransferLeader(args) => transfer(args).await,
        ShardCommand::Move(args) => move_replica(args).await,
        ShardCommand::Split(args) => split(args).await,
        ShardCommand::Merge(args) => merge(args).await,
        ShardCommand::List { game, connection } => {
            let mut shards = connection.connect().await?.status().await?.shards;
            shards.retain(|shard| game.as_ref().is_none_or(|game| shard.game == *game));
            if let Some(game) = game.filter(|_| shards.is_empty()) {
                return Err(Failure::Refused(format!(
                    "game {game:?} has no shards; `galoo game list` shows the games"
                )));
            }
            if connection.json {
                return output::line(Value::from(shards.iter().map(shard_json).collect::<Vec<_>>()));
            }
            output::table(&SHARD_COLUMNS, shards.into_iter().map(shard_row))
        }
    }
}

pub(super) fn named(nodes: &[u64]) -> String {
    nodes.iter().map(|node| format!("n{node}")).collect::<Vec<_>>().join(" ")
}

pub(super) async fn shard_of(client: &Client, shard: u64) -> Result<ShardStatus, Failure> {
    let current = client.status().await?.shards.into_iter().find(|current| current.shard == shard);
    current.ok_or_else(|| Failure::Refused(format!("s{shard} does not exist")))
}

async fn move_replica(args: MoveArgs) -> Result<(), Failure> {
    let MoveArgs { shard, from, to, cancel, way: OperationArgs { dry_run, detach, connection } } = args;
    let client = connection.connect().await?;
    let current = shard_of(&client, shard).await?;
    let now = if current.wanted.is_empty() { &current.voters } else { &current.wanted };
    let mut nodes = if cancel { current.voters.clone() } else { now.clone() };
    if let (Some(from), Some(to)) = (from, to) {
        let index = nodes.iter().position(|node| *node == from);
        let refused =
            || Failure::Refused(format!("n{from} has no replica of s{shard}; its replicas are on {}", named(now)));
        nodes[index.ok_or_else(refused)?] = to;
        nodes.sort_unstable();
        if now.contains(&to) {
            return Err(Failure::Refused(format!("n{to} already has a replica of s{shard}")));
        }
    }
    let bytes = current.bytes();
    if !connection.json {
        output::line(format_args!("s{shard}: {} -> {}; {}", named(&current.voters), named(&nodes), cost(bytes)))?;
    }
    if !dry_run {
        client.set_replicas(shard, nodes.clone()).await?;
    }
    let mut moving = !dry_run;
    while moving && !detach {
        tokio::time::sleep(LOOK_EVERY).await;
        let current = shard_of(&client, shard).await?;
        moving = !current.wanted.is_empty();
        nodes = if moving { current.wanted } else { current.voters };
    }
    match connection.json {
        true => output::line(json!({"shard": shard, "nodes": nodes, "bytes": bytes, "moving": moving})),
        false if dry_run || moving => Ok(()),
        false => output::line(format_args!("s{shard} is on {}", named(&nodes))),
    }
}

async fn transfer(args: TransferArgs) -> Result<(), Failure> {
    let TransferArgs { shard, to, connection } = args;
    let (client, began) = (connection.connect().await?, Instant::now());
    loop {
        let StatusResponse { shards, nodes, .. } = client.status().await?;
        let current = shards.iter().find(|current| current.shard == shard);
        let current = current.ok_or_else(|| Failure::Refused(format!("s{shard} does not exist")))?;
        if current.leader == to {
            return if connection.json {
                output::line(json!({"shard": shard, "leader": to}))
            } else {
                output::line(format_args!("n{to} leads s{shard}"))
            };
        }
        if began.elapsed() >= LOOK_FOR {
            let leader = if current.leader == 0 { "none".to_owned() } else { format!("n{}", current.leader) };
            let message = format!(
                "leader transfer of s{shard} timed out (leader: {leader}); check that n{to} is up and not lagging"
            );
            return Err(Failure::Unreachable(message));
        }
        if let Some(leader) = nodes.iter().find(|node| node.id == current.leader) {
            let transferred = match client.connect_to_node(&leader.grpc_addr).await {
                Ok(client) => client.transfer_leader(shard, to).await,
                Err(failure) => Err(failure),
            };
            match transferred {
                // The leader has changed or is gone. The next status shows which.
                Err(error) if error.is_surely_not_done() => {}
                transferred => transferred?,
            }
        }
        tokio::time::sleep(LOOK_EVERY).await;
    }
}

pub(super) const SHARD_COLUMNS: [&str; 14] = [
    "shard",
    "group",
    "game",
    "tokens",
    "leader",
    "replicas",
    "term",
    "applied",
    "events",
    "chunks",
    "chunk bytes",
    "segments",
    "segment bytes",
    "state bytes",
];

pub(super) fn shard_row(shard: ShardStatus) -> Vec<String> {
    vec![
        format!("s{}", shard.shard),
        match shard.merging_into {
            0 => format!("s{}", shard.group),
            into => format!("s{} -> s{into}", shard.group),
        },
        shard.game,
        match shard.splitting_off {
            0 => range(shard.start, shard.end),
            child => format!("{} -> s{child}", range(shard.start, shard.end)),
        },
        if shard.leader == 0 { "none".to_owned() } else { format!("n{}", shard.leader) },
        match shard.wanted.is_empty() {
            true => named(&shard.voters),
            false => format!("{} -> {}", named(&shard.voters), named(&shard.wanted)),
        },
        shard.term.to_string(),
        shard.applied.to_string(),
        shard.events.to_string(),
        shard.chunks.to_string(),
        shard.chunk_bytes.to_string(),
        shard.segments.to_string(),
        shard.segment_bytes.to_string(),
        shard.state_bytes.to_string(),
    ]
}

/// Formats a token range with the first four hexadecimal digits of each bound.
fn range(start: u64, end: u64) -> String {
    let digits = |token: u64| format!("{:04x}", token >> 48);
    format!("{}-{}", digits(start), if end == 0 { "end".to_owned() } else { digits(end) })
}

pub(super) fn shard_json(shard: &ShardStatus) -> Value {
    let replicas = shard.replicas.iter().map(|replica| json!({"node": replica.node, "applied": replica.applied}));
    json!({
        "shard": shard.shard, "game": shard.game, "leader": shard.leader, "term": shard.term,
        "applied": shard.applied, "events": shard.events, "chunks": shard.chunks, "segments": shard.segments,
        "segment_bytes": shard.segment_bytes, "chunk_bytes": shard.chunk_bytes, "voters": shard.voters,
        "wanted": shard.wanted, "start": format!("{:016x}", shard.start), "end": format!("{:016x}", shard.end),
        "splitting_off": shard.splitting_off, "group": shard.group,
        "merging_into": shard.merging_into, "state_bytes": shard.state_bytes, "replicas": replicas.collect::<Vec<_>>(),
    })
}
