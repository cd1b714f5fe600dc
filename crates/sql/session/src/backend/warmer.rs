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
const PAUSE_MIN: Duration = Duration::from_millis(50);
/// The pause after a pass, as a multiple of its duration. This limits the task to a third of one CPU.
const PAUSE_FACTOR: u32 = 2;

/// Runs the warmer until `stopped` becomes true.
pub async fn run(node: Arc<Node>, share: Arc<Share>, mut stopped: watch::Receiver<bool>) {
    let passes = async {
        loop {
            node.local().wait_for_next_apply().await;
            let node = node.clone();
            let began = Instant::now();
            let reads = node.reads().rollup_cache().last_reads().expected(began);
            if !reads.is_empty() {
                share.run_awaited(move |cancel_check| warm_reads(&node, reads, cancel_check)).await;
            }
            sleep(PAUSE_MIN.max(began.elapsed() * PAUSE_FACTOR)).await;
        }
    };
    tokio::select! {
        () = passes => {}
        _ = stopped.wait_for(|stopped| *stopped) => {}
    }
}

fn warm_reads(node: &Node, mut reads: Vec<RecentRead>, cancel_check: &CancelCheck) {
    let cache = node.reads().rollup_cache();
    reads.sort_by(|left, right| left.shards.cmp(&right.shards));
    for game_reads in reads.chunk_by(|left, right| left.shards == right.shards) {
        let views: Result<Vec<_>, NodeError> = game_reads[0]
            .shards
            .iter()
            .map(|shard| Ok(node.reads().stale_view(*shard)?.with_cancel_check(cancel_check.clone())))
            .collect();
        let warmed = views.and_then(|views| Ok(game_reads.iter().try_for_each(|read| read.warm(&views, cache))?));
        if let Err(failure) = warmed {
            // Usually a shard has moved off this node. The next query reports any more serious error.
            debug!(%failure, "rollup cache warming failed");
        }
    }
}
