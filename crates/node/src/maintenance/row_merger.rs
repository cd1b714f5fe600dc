//! The row merger: merges, rewrites and rebuilds row files as [`choose`] decides.
//!
//! It runs beside the row builder and the segment merger, so that a long merge delays neither. Merges of small files have
//! a lane of their own, because they would accumulate during the minutes that a large file takes.

use std::{
    collections::HashMap,
    sync::Arc,
    time::{Duration, Instant},
};

use futures::{FutureExt, StreamExt};
use galoo_proto::{Keyspace, ShardId};
use galoo_storage::{
    compaction::row_files::{RowTask, choose, choose_small_merge},
    view::View,
};
use tokio::sync::watch;
use tracing::warn;

use super::row_files;
use crate::{
    Consumer, blocking,
    runtime::{components, throttle::ThrottledWorker},
};

components!(local: LocalNode, reads: Reads, maintenance: Maintenance);

/// Pause after a round over the shards that wrote nothing.
const ROUND: Duration = Duration::from_secs(1);
/// Delay before a shard's failed task is retried.
const FAILED_DELAY: Duration = Duration::from_secs(10);
/// A shard without new events for this long counts as idle, and merges even a few files.
const IDLE_DELAY: Duration = Duration::from_secs(60);
/// While clients write little, a merge pauses for this multiple of its working time: 5% of a core.
const PAUSE_FACTOR: u32 = 19;
/// The number of merges that an event goes through on the way to a file of the maximum size.
const PASSES: u64 = 4;

/// The result of a visit to a shard.
enum Visit {
    Wrote,
    /// Work may become due without a change to the shard.
    Waiting,
    Idle,
}

/// The tasks that one loop of the merger runs.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Lane {
    SmallMerges,
    All,
}

/// Runs the row merger until `stopped` becomes true.
pub(crate) async fn run(node: Arc<Components>, stopped: watch::Receiver<bool>) {
    tokio::join!(run_lane(&node, Lane::SmallMerges, stopped.clone()), run_lane(&node, Lane::All, stopped));
}

async fn run_lane(node: &Arc<Components>, lane: Lane, mut stopped: watch::Receiver<bool>) {
    let mut scheduler = node.local.new_scheduler(ROUND);
    // Each shard's last sequence number, and when the merger first saw it.
    let mut last_events: HashMap<ShardId, (u64, Instant)> = HashMap::new();
    // Retry times of the shards whose task failed.
    let mut failed: HashMap<ShardId, Instant> = HashMap::new();
    loop {
        let mut wrote = false;
        failed.retain(|_, again_at| *again_at > Instant::now());
        let mut visits = Vec::new();
        for (shard, keyspace) in node.local.take_due_shards(&mut scheduler) {
            if failed.contains_key(&shard) {
                continue;
            }
            let mut last_event = last_events.get(&shard).copied().unwrap_or((0, Instant::now()));
            let stopped = stopped.clone();
            let visit = async move {
                let is_stopping = *stopped.borrow();
                let visited = match lane {
                    _ if is_stopping => Ok(Visit::Waiting),
                    Lane::SmallMerges => merge_small(node, shard, keyspace, &stopped).await,
                    Lane::All => visit(node, shard, &mut last_event, &stopped).await,
                };
                (shard, last_event, visited)
            };
            visits.push(visit.boxed());
        }

        let visited: Vec<_> = node.local.in_parallel(visits).collect().await;
        if *stopped.borrow() {
            return;
        }
        for (shard, last_event, visited) in visited {
            last_events.insert(shard, last_event);
            match visited {
                Ok(Visit::Wrote) => wrote = true,
                Ok(Visit::Waiting) => {}
                Ok(Visit::Idle) => scheduler.postpone_until_change(shard, Instant::now()),
                Err(failure) => {
                    warn!(%shard, %failure, retry_in = ?FAILED_DELAY, "failed to write a row file; retrying");
                    failed.insert(shard, Instant::now() + FAILED_DELAY);
                }
            }
        }
        tokio::select! {
            () = tokio::time::sleep(if wrote { Duration::ZERO } else { ROUND }) => {}
            _ = stopped.wait_for(|stopped| *stopped) => return,
        }
    }
}

/// Runs a shard's next merge of small files, if it has one.
async fn merge_small(
    node: &Arc<Components>,
    shard: ShardId,
    keyspace: Keyspace,
    stopped: &watch::Receiver<bool>,
) -> anyhow::Result<Visit> {
    let task = choose_small_merge(node.local.files().rows(), keyspace, row_files::bytes_max(&node.local));
    match task.map(|task| (task, node.reads.stale_view(shard))) {
        Some((task, Ok(view))) if view.keyspace() == keyspace => write(node, view, task, stopped).await,
        // The other lane reports a view that fails.
        _ => Ok(Visit::Idle),
    }
}

/// Runs a shard's next task, if it has one.
async fn visit(
    node: &Arc<Components>,
    shard: ShardId,
    last_event: &mut (u64, Instant),
    stopped: &watch::Receiver<bool>,
) -> anyhow::Result<Visit> {
    let view = match node.reads.stale_view(shard) {
        // The replica has not applied any entry yet.
        Err(error) if error.is_transient() => return Ok(Visit::Idle),
        view => view?,
    };
    if last_event.0 != view.state().last_seq {
        *last_event = (view.state().last_seq, Instant::now());
    }
    let is_idle = last_event.1.elapsed() >= IDLE_DELAY;
    let files = node.local.files().rows().files(view.keyspace()).len();

    let bytes_max = row_files::bytes_max(&node.local);
    let due = node.maintenance.purges.due(&view, node.local.engine().as_ref())?;
    let may_rest = (is_idle || files < 2) && due >= view.last_hidden();
    let (task, view) = blocking(move || (choose(&view, bytes_max, is_idle, due), view)).await?;
    let Some(task) = task? else { return Ok(if may_rest { Visit::Idle } else { Visit::Waiting }) };
    write(node, view, task, stopped).await
}

async fn write(node: &Components, view: View, task: RowTask, stopped: &watch::Receiver<bool>) -> anyhow::Result<Visit> {
    let mut worker = ThrottledWorker::new(node.local.throttle().clone(), PAUSE_FACTOR).keeping_up(PASSES);
    let stopped = stopped.clone();
    let is_installed =
        row_files::write(&node.local, view, (task, Consumer::Merge), move |bytes| worker.pause(bytes, &stopped))
            .await?;
    Ok(if is_installed { Visit::Wrote } else { Visit::Waiting })
}
