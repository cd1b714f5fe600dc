//! `galoo shard split`: what the plan says, and how far it is.

use std::time::{Duration, Instant};

use clap::Args;
use galoo_client::Client;
use galoo_proto::{Token, admin::ShardStatus};
use serde_json::json;

use super::{
    Failure, output,
    shards::{OperationArgs, id, shard_of},
};

/// Between two looks whether it is done.
const LOOK_EVERY: Duration = Duration::from_millis(100);
/// By then every node has heard of a plan, or it was given up.
const PROPAGATION_WAIT: Duration = Duration::from_secs(10);

#[derive(Args)]
pub struct SplitArgs {
    /// The shard, such as s3
    #[arg(value_parser = |text: &str| id(text, 's'))]
    shard: u64,
    /// The new shard's first token, 16 hexadecimal digits; without, it is split in the middle of what it holds
    #[arg(long, value_parser = token, conflicts_with = "player")]
    at: Option<u64>,
    /// A player who goes to the new shard, with all whose tokens are higher
    #[arg(long)]
    player: Option<String>,
    /// Split it again behind the player, who then has a shard alone
    #[arg(long, requires = "player")]
    alone: bool,
    /// Give up a split that is not done yet
    #[arg(long, conflicts_with_all = ["at", "player"])]
    cancel: bool,
    #[command(flatten)]
    way: OperationArgs,
}

fn token(text: &str) -> Result<u64, String> {
    u64::from_str_radix(text, 16)
        .map_err(|_| "it is not a token of hexadecimal digits, such as 8000000000000000".to_owned())
}

pub(super) async fn split(args: SplitArgs) -> Result<(), Failure> {
    let SplitArgs { shard, at, player, alone, cancel, way } = args;
    let client = way.connection.connect().await?;
    if cancel {
        client.cancel_split(shard).await?;
        return match way.connection.json {
            true => output::line(json!({"shard": shard, "cancelled": true})),
            false => output::line(format_args!("s{shard} stays as it is")),
        };
    }
    let start = at.or_else(|| player.as_deref().map(|player| Token::of(player).0));
    let known = shard_of(&client, shard).await?;
    // One whose first player is meant has nobody before.
    let child =
        if alone && start == Some(known.start) { Some(shard) } else { split_at(&client, &known, start, &way).await? };
    let (Some(start), Some(child), true) = (start, child, alone && !way.dry_run) else { return Ok(()) };
    if way.detach {
        output::say(format!("split s{child} once more when it is there, behind the player: --at {:016x}", start + 1));
        return Ok(());
    }
    let known = shard_of(&client, child).await?;
    match start.wrapping_add(1) {
        behind if behind == known.end => Ok(()),
        behind => split_at(&client, &known, Some(behind), &way).await.map(|_| ()),
    }
}

/// Splits a shard once; returns the new one, if there is one.
async fn split_at(
    client: &Client,
    known: &ShardStatus,
    start: Option<u64>,
    way: &OperationArgs,
) -> Result<Option<u64>, Failure> {
    let shard = known.shard;
    // Whoever leads it knows what it holds.
    let leader = client.status().await?.nodes.into_iter().find(|node| node.id == known.leader);
    let leader = leader.ok_or_else(|| Failure::Unreachable(format!("nobody leads s{shard} at the moment")))?;
    let (child, start) = Client::connect(&leader.grpc_addr).await?.split_shard(shard, start, way.dry_run).await?;
    let bytes = known.segment_bytes + known.chunk_bytes;
    if !way.connection.json {
        let what = if child == 0 { "would be split".to_owned() } else { format!("gives s{child} its players") };
        output::line(format_args!("s{shard} {what} from {start:016x} on; it holds {bytes} bytes, and none travel"))?;
    }
    let is_done =
        |shards: &[ShardStatus]| shards.iter().any(|one| one.shard == child && one.leader != 0 && one.applied > 0);
    let (mut splitting, mut missing_since) = (!way.dry_run, None);
    while splitting && !way.detach {
        tokio::time::sleep(LOOK_EVERY).await;
        let shards = client.status().await?.shards;
        let is_planned = shards.iter().any(|one| one.shard == shard && one.splitting_off == child);
        if is_planned || shards.iter().any(|one| one.shard == child) {
            missing_since = None;
        } else if missing_since.get_or_insert_with(Instant::now).elapsed() >= PROPAGATION_WAIT {
            // The nodes that answered have all heard of it by now.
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
        false => output::line(format_args!("s{child} has them"))?,
    }
    Ok(Some(child).filter(|child| *child != 0))
}
