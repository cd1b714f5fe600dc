//! Clears the dead rows that reads have reported: it retires expired cells, and compacts ranges of tombstones.

use std::{
    sync::Arc,
    time::{Duration, Instant},
};

use galoo_proto::{ShardId, command::command::Body};
use galoo_storage::engine::Family;
use tokio::{sync::watch, time::sleep};
use tracing::{debug, warn};

use crate::{
    NodeError, blocking,
    runtime::{components, driver::has_changed},
};

components!(local: LocalNode, reads: Reads, dispatcher: Dispatcher);

/// Interval between checks for reports.
const ROUND: Duration = Duration::from_secs(1);
/// The shortest pause after a compaction, each of which also flushes the engine.
const COMPACTION_PAUSE_MIN: Duration = Duration::from_secs(5);
/// Work is followed by a pause of this multiple of its time. It may have been in vain, because an open snapshot keeps
/// tombstones, and the change log keeps expired cells.
const PAUSE_FACTOR: u32 = 20;

/// Runs until `stopped` becomes true. A running compaction is left to [`crate::Node::stop`], which cancels it.
pub(crate) async fn run(node: Arc<Components>, mut stopped: watch::Receiver<bool>) {
    tokio::select! {
        () = retire_reported(&node) => {}
        () = compact_reported(&node) => {}
        _ = stopped.wait_for(|stopped| *stopped) => {}
    }
}

async fn retire_reported(node: &Components) {
    loop {
        let Some((shard, player)) = node.reads.sparse().take_expired() else {
            sleep(ROUND).await;
            continue;
        };
        let started = Instant::now();
        if let Err(failure) = retire(node, shard, player).await {
            debug!(%shard, %failure, "expired cells were not retired; the next read reports them again");
        }
        sleep((started.elapsed() * PAUSE_FACTOR).min(COMPACTION_PAUSE_MIN)).await;
    }
}

async fn retire(node: &Components, shard: ShardId, player: String) -> Result<(), NodeError> {
    let view = node.reads.stale_view(shard)?;
    for command in blocking(move || view.retirements(&player)).await?? {
        if !has_changed(&node.dispatcher.propose(shard, Body::RetireCells(command)).await?) {
            break;
        }
    }
    Ok(())
}

async fn compact_reported(node: &Components) {
    loop {
        let engine = node.local.engine().clone();
        let dead = node.reads.sparse().take().map(|range| (Family::Cells, range));
        let Some((family, range)) = dead.or_else(|| engine.take_sparse_range()) else {
            sleep(ROUND).await;
            continue;
        };
        let started = Instant::now();
        match blocking(move || engine.compact(family, Some(&range.start..&range.end))).await {
            Ok(Ok(()) | Err(galoo_storage::Error::Cancelled)) => {}
            Ok(Err(failure)) => warn!(%failure, "engine compaction failed"),
            Err(failure) => warn!(%failure, "engine compaction failed"),
        }
        sleep((started.elapsed() * PAUSE_FACTOR).max(COMPACTION_PAUSE_MIN)).await;
    }
}
