//! `galoo compact`: starts a manual compaction on every node and waits for all of them to finish.

use std::{io::IsTerminal, time::Duration};

use clap::Args;
use galoo_proto::admin::CompactResponse;
use serde_json::json;

use super::{Connection, Failure, game_name::GameFlag, output};

/// Interval between progress requests.
const POLL_INTERVAL: Duration = Duration::from_millis(500);

#[derive(Args)]
pub struct CompactArgs {
    #[command(flatten)]
    game: GameFlag,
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
    let mut statuses = Vec::with_capacity(nodes.len());
    let mut clients = Vec::with_capacity(nodes.len());
    for node in &nodes {
        let client = seed.connect_to_node(&node.addr).await?;
        statuses.push(client.compact(&args.game, true).await?);
        clients.push(client);
    }
    let left = |statuses: &[CompactResponse]| statuses.iter().map(|status| status.shards_left).sum::<u64>();
    while !args.no_wait && left(&statuses) > 0 {
        if std::io::stderr().is_terminal() {
            let segments: u64 = statuses.iter().map(|status| status.segments).sum();
            output::stderr_line(format_args!("{} replicas remaining, {segments} segments", left(&statuses)));
        }
        tokio::time::sleep(POLL_INTERVAL).await;
        for (client, status) in clients.iter().zip(&mut statuses) {
            *status = client.compact(&args.game, false).await?;
        }
    }
    let failed: u64 = statuses.iter().map(|status| status.shards_failed).sum();
    if failed > 0 {
        let message = "replicas could not be compacted; see the logs of their nodes";
        return Err(Failure::Failed(anyhow::anyhow!("{failed} {message}")));
    }
    if args.connection.json {
        let object = |(node, status): (&galoo_proto::admin::NodeAddr, &CompactResponse)| {
            json!({
                "node": node.id,
                "shards_left": status.shards_left,
                "segments": status.segments,
                "segment_bytes": status.segment_bytes,
            })
        };
        output::line(serde_json::Value::from(nodes.iter().zip(&statuses).map(object).collect::<Vec<_>>()))
    } else {
        let row = |(node, statuses): (&galoo_proto::admin::NodeAddr, &CompactResponse)| {
            let counts =
                [statuses.shards_left, statuses.segments, statuses.segment_bytes].map(|count| count.to_string());
            [vec![format!("n{}", node.id)], counts.to_vec()].concat()
        };
        output::table(&["node", "shards left", "segments", "segment bytes"], nodes.iter().zip(&statuses).map(row))
    }
}
