//! `galoo compact`: starts a manual compaction on every node and waits for all of them to finish.

use std::{io::IsTerminal, time::Duration};

use clap::Args;
use galoo_proto::admin::CompactResponse;
use serde_json::json;

use super::{Connection, Failure, output};

/// Interval between progress requests.
const POLL_INTERVAL: Duration = Duration::from_millis(500);

#[derive(Args)]
pub struct CompactArgs {
    /// Game name
    #[arg(long)]
    game: String,
    /// Start the compaction and return without waiting
    #[arg(long)]
    no_wait: bool,
    #[command(flatten)]
    connection: Connection,
}

pub(super) async fn compact(args: CompactArgs) -> Result<(), Failure> {
    let seed = args.connection.connect().await?;
    let mut nodes = seed.topology().await?.nodes;
    nodes.sort_by_key(|node| node.id);
    let mut told = Vec::with_capacity(nodes.len());
    let mut clients = Vec::with_capacity(nodes.len());
    for node in &nodes {
        let client = seed.connect_to_node(&node.addr).await?;
        told.push(client.compact(&args.game, true).await?);
        clients.push(client);
    }
    let left = |told: &[CompactResponse]| told.iter().map(|told| told.shards_left).sum::<u64>();
    while !args.no_wait && left(&told) > 0 {
        if std::io::stderr().is_terminal() {
            let segments: u64 = told.iter().map(|told| told.segments).sum();
            output::say(format_args!("{} replicas remaining, {segments} segments", left(&told)));
        }
        tokio::time::sleep(POLL_INTERVAL).await;
        for (client, told) in clients.iter().zip(&mut told) {
            *told = client.compact(&args.game, false).await?;
        }
    }
    let failed: u64 = told.iter().map(|told| told.shards_failed).sum();
    if failed > 0 {
        let said = "replicas could not be compacted; see the logs of their nodes";
        return Err(Failure::Failed(anyhow::anyhow!("{failed} {said}")));
    }
    if args.connection.json {
        let object = |(node, told): (&galoo_proto::admin::NodeAddr, &CompactResponse)| {
            json!({
                "node": node.id,
                "shards_left": told.shards_left,
                "segments": told.segments,
                "segment_bytes": told.segment_bytes,
            })
        };
        output::line(serde_json::Value::from(nodes.iter().zip(&told).map(object).collect::<Vec<_>>()))
    } else {
        let row = |(node, told): (&galoo_proto::admin::NodeAddr, &CompactResponse)| {
            let counts = [told.shards_left, told.segments, told.segment_bytes].map(|count| count.to_string());
            [vec![format!("n{}", node.id)], counts.to_vec()].concat()
        };
        output::table(&["node", "shards left", "segments", "segment bytes"], nodes.iter().zip(&told).map(row))
    }
}
