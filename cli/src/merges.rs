//! `galoo shard merge`: what the plan says, and how far it is.

use std::time::Duration;

use clap::Args;
use serde_json::json;

use super::{
    Failure, output,
    shards::{OperationArgs, cost, id, named, shard_of},
};

/// Between two looks whether it is done.
const LOOK_EVERY: Duration = Duration::from_millis(100);

#[derive(Args)]
pub struct MergeArgs {
    /// The shard, such as s3
    #[arg(value_parser = |text: &str| id(text, 's'))]
    shard: u64,
    /// A shard whose group it joins
    #[arg(long, value_parser = |text: &str| id(text, 's'), required_unless_present = "cancel")]
    into: Option<u64>,
    /// Give up a merge that is not done yet
    #[arg(long, conflicts_with = "into")]
    cancel: bool,
    #[command(flatten)]
    way: OperationArgs,
}

pub(super) async fn merge(args: MergeArgs) -> Result<(), Failure> {
    let MergeArgs { shard, into, way: OperationArgs { dry_run, detach, connection }, .. } = args;
    let client = connection.connect().await?;
    let Some(into) = into else {
        client.cancel_merge(shard).await?;
        return match connection.json {
            true => output::line(json!({"shard": shard, "cancelled": true})),
            false => output::line(format_args!("s{shard} stays in its group")),
        };
    };
    let (known, other) = (shard_of(&client, shard).await?, shard_of(&client, into).await?);
    let group = other.group;
    let newcomers = other.voters.iter().filter(|node| !known.voters.contains(node)).count() as u64;
    let bytes = (known.segment_bytes + known.chunk_bytes) * newcomers;
    if !connection.json {
        let cost = if newcomers == 0 { "nothing travels".to_owned() } else { cost(bytes) };
        let (from, to) = (named(&known.voters), named(&other.voters));
        output::line(format_args!("s{shard} joins the group of s{group}: {from} -> {to}; {cost}"))?;
    }
    if !dry_run {
        client.merge_shard(shard, into).await?;
    }
    let mut merging = !dry_run;
    while merging && !detach {
        tokio::time::sleep(LOOK_EVERY).await;
        let known = shard_of(&client, shard).await?;
        merging = known.merging_into != 0;
        if !merging && known.group != group {
            let why = "is every node up that holds it?";
            return Err(Failure::Refused(format!("the merge of s{shard} was given up; {why}")));
        }
    }
    match connection.json {
        true => output::line(json!({"shard": shard, "group": group, "bytes": bytes, "merging": merging})),
        false if merging || dry_run => Ok(()),
        false => output::line(format_args!("s{shard} is in the group of s{group}")),
    }
}
