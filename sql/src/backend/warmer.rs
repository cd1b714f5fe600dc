//! Keeps the rollups that dashboards read [warm](galoo_storage::rollup::read::warm) while events come.

use std::{
    sync::Arc,
    time::{Duration, Instant},
};

use galoo_node::{Node, NodeError};
use galoo_query::Share;
use galoo_storage::{rollup::read::warm::RecentRead, view::CancelCheck};
use tokio::{sync::watch, time::sleep};
use tracing::debug;

/// Between two rounds, at least: a reader folds the events of so long.
const ROUND: Duration = Duration::from_millis(50);
/// It rests for so many times as long as a round took, so that it takes a third of one processor at most.
const REST: u32 = 2;

/// Works until `stopped` resolves.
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
            // A shard has left. Of anything worse the next reader is told.
            debug!(%failure, "rollup cache warming failed");
        }
    }
}
