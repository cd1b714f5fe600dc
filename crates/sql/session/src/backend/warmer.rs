//! A background task that keeps the cache [warm](galoo_storage::rollup::read::warm) for repeatedly read rollups, such
//! as those of dashboards, while events arrive.

use std::{
    sync::Arc,
    time::{Duration, Instant},
};

use galoo_node::{Node, NodeError};
use galoo_query::Share;
use galoo_storage::{rollup::read::warm::RecentRead, view::CancelCheck};
use tokio::{sync::watch, time::sleep};
use tracing::debug;

/// Minimum pause between two passes. A query still has to fold in the events that arrived since the last pass.
const ROUND: Duration = Duration::from_millis(50);
/// The pause after a pass, as a multiple of its duration. This limits the task to a third of one CPU.
const REST: u32 = 2;

/// Runs the warmer until `stopped` becomes true.
pub async fn run(node: Arc<Node>, share: Arc<Share>, mut stopped: watch::Receiver<bool>) {
    let rounds = async {
        loop {
            node.applies().await;
            let (node, began) = (node.clone(), Instant::now());
            let reads = node.rollup_cache().last_reads().expected(began);
            if !reads.is_empty() {
                share.run_awaited(move |asked| round(&node, reads, asked)).await;
            }
            sleep(ROUND.max(began.elapsed() * REST)).await;
        }
    };
    tokio::select! {
        () = rounds => {}
        _ = stopped.wait_for(|stopped| *stopped) => {}
    }
}

fn round(node: &Node, mut reads: Vec<RecentRead>, asked: &CancelCheck) {
    let cache = node.rollup_cache();
    reads.sort_by(|one, other| one.shards.cmp(&other.shards));
    for of_game in reads.chunk_by(|one, other| one.shards == other.shards) {
        let views: Result<Vec<_>, NodeError> = of_game[0]
            .shards
            .iter()
            .map(|shard| Ok(node.stale_view(*shard)?.with_cancel_check(asked.clone())))
            .collect();
        let warmed = views.and_then(|views| Ok(of_game.iter().try_for_each(|read| read.warm(&views, cache))?));
        if let Err(failure) = warmed {
            // Usually a shard has moved off this node. The next query reports any more serious error.
            debug!(%failure, "rollup cache warming failed");
        }
    }
}
