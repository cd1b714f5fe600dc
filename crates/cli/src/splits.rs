//! `galoo shard split`: prints the plan, starts the split and waits for it.

use std::time::{Duration, Instant};

use clap::Args;
use galoo_client::Client;
use galoo_proto::{Token, admin::ShardStatus};
use serde_json::json;

use super::{
    Failure, output,
    shards::{OperationArgs, id, shard_of},
};

/// Interval between status requests.
const POLL_INTERVAL: Duration = Duration::from_millis(100);
/// Time for a planned split to reach every node. A split that stays invisible for longer was cancelled.
const PROPAGATION_WAIT: Duration = Duration::from_secs(10);

#[derive(Args)]
pub struct SplitArgs {
    /// Shard to split, such as s3
    #[arg(value_parser = |text: &str| id(text, 's'))]
    shard: u64,
    /// First token of the new shard, as 16 hexadecimal digits [default: the middle of the shard's data]
    #[arg(long, value_parser = token, conflicts_with = "player")]
    at: Option<u64>,
    /// Split at this player's token; the player and all higher tokens go to the new shard
    #[arg(long)]
    player: Option<String>,
    /// Split again after the player, so that the player has a dedicated shard
    #[arg(long, requires = "player")]
    alone: bool,
    /// Cancel a split that has not completed
    #[arg(long, conflicts_with_all = ["at", "player"])]
    cancel: bool,
    #[command(flatten)]
    way: OperationArgs,
}

fn token(text: &str) -> Result<u64, String> {
    u64::from_str_radix(text, 16).map_err(|_| "expected a hexadecimal token, such as 8000000000000000".to_owned())
}

pub(super) async fn split(args: SplitArgs) -> Result<(), Failure> {
    let SplitArgs { shard, at, player, alone, cancel, way } = args;
    let client = way.connection.connect().await?;
    if cancel {
        client.cancel_split(shard).await?;
        return match way.connection.json {
            true => output::line(json!({"shard": shard, "cancelled": true})),
            false => output::line(format_args!("cancelled the split of s{shard}")),
        };
    }
    let start = at.or_else(|| player.as_deref().map(|player| Token::of(player).0));
    let current = shard_of(&client, shard).await?;
    // If the shard already starts at the player's token, the first split is unnecessary.
    let child = if alone && start == Some(current.start) {
        Some(shard)
    } else {
        split_at(&client, &current, start, &way).await?
    };
    let (Some(start), Some(child), true) = (start, child, alone && !way.dry_run) else { return Ok(()) };
    if way.detach {
        output::stderr_line(format!(
            "to isolate the player, split s{child} again once it exists: --at {:016x}",
            start + 1
        ));
        return Ok(());
    }
    let current = shard_of(&client, child).await?;
    match start.wrapping_add(1) {
        next_token if next_token == current.end => Ok(()),
        next_token => split_at(&client, &current, Some(next_token), &way).await.map(|_| ()),
    }
}

/// Splits a shard once. Returns the new shard's id, or `None` for a dry run.
async fn split_at(
    client: &Client,
    current: &ShardStatus,
    start: Option<u64>,
    way: &OperationArgs,
) -> Result<Option<u64>, Failure> {
    let shard = current.shard;
    // Send the request to the leader, which has the data to choose a split point.
    let leader = client.status().await?.nodes.into_iter().find(|node| node.id == current.leader);
    let leader = leader.ok_or_else(|| Failure::Unreachable(format!("s{shard} has no leader; retry later")))?;
    let (child, start) =
        client.connect_to_node(&leader.grpc_addr).await?.split_shard(shard, start, way.dry_run).await?;
    let bytes = current.bytes();
    if !way.connection.json {
        let outcome = if child == 0 { "would be split".to_owned() } else { format!("is splitting off s{child}") };
        output::line(format_args!("s{shard} {outcome} at token {start:016x}; it has {bytes} bytes and no data moves"))?;
    }
    let is_done = |shards: &[ShardStatus]| {
        shards.iter().any(|status| status.shard == child && status.leader != 0 && status.applied > 0)
    };
    let (mut splitting, mut missing_since) = (!way.dry_run, None);
    while splitting && !way.detach {
        tokio::time::sleep(POLL_INTERVAL).await;
        let shards = client.status().await?.shards;
        let is_planned = shards.iter().any(|status| status.shard == shard && status.splitting_off == child);
        if is_planned || shards.iter().any(|status| status.shard == child) {
            missing_since = None;
        } else if missing_since.get_or_insert_with(Instant::now).elapsed() >= PROPAGATION_WAIT {
            // Every node that responded would have learned of the split by now.
            return Err(Failure::Refused(format!("the split of s{shard} was cancelled")));
        }
        splitting = !is_done(&shards);
    }
    match way.connection.json {
        true => {
            let start = format!("{start:016x}");
            output::line(
                json!({"shard": shard, "child": child, "start": start, "bytes": bytes, "splitting": splitting}),
            )?;
        }
        false if splitting || way.dry_run => {}
        false => output::line(format_args!("split completed: created s{child}"))?,
    }
    Ok(Some(child).filter(|child| *child != 0))
}
