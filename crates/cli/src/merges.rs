//! `galoo shard merge`: prints the plan, starts the merge and waits for it.

use std::time::Duration;

use clap::Args;
use serde_json::json;

use super::{
    Failure, output,
    shards::{OperationArgs, cost, id, named, shard_of},
};

/// Interval between status requests.
const LOOK_EVERY: Duration = Duration::from_millis(100);

#[derive(Args)]
pub struct MergeArgs {
    /// Shard to merge, such as s3
    #[arg(value_parser = |text: &str| id(text, 's'))]
    shard: u64,
    /// Shard whose Raft group it joins
    #[arg(long, value_parser = |text: &str| id(text, 's'), required_unless_present = "cancel")]
    into: Option<u64>,
    /// Cancel a merge that has not completed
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
            false => output::line(format_args!("cancelled the merge of s{shard}")),
        };
    };
    let (source, other) = (shard_of(&client, shard).await?, shard_of(&client, into).await?);
    let group = other.group;
    let newcomers = other.voters.iter().filter(|node| !source.voters.contains(node)).count() as u64;
    let bytes = source.bytes() * newcomers;
    if !connection.json {
        let cost = if newcomers == 0 { "no data moves".to_owned() } else { cost(bytes) };
        let (from, to) = (named(&source.voters), named(&other.voters));
        output::line(format_args!("merge s{shard} into the group of s{group}: {from} -> {to}; {cost}"))?;
    }
    if !dry_run {
        client.merge_shard(shard, into).await?;
    }
    let mut merging = !dry_run;
    while merging && !detach {
        tokio::time::sleep(LOOK_EVERY).await;
        let source = shard_of(&client, shard).await?;
        merging = source.merging_into != 0;
        if !merging && source.group != group {
            let why = "check that every node with a replica of it is up";
            return Err(Failure::Refused(format!("the merge of s{shard} was cancelled; {why}")));
        }
    }
    match connection.json {
        true => output::line(json!({"shard": shard, "group": group, "bytes": bytes, "merging": merging})),
        false if merging || dry_run => Ok(()),
        false => output::line(format_args!("merged s{shard} into the group of s{group}")),
    }
}
