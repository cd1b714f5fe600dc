//! Proposes the [maintenance](galoo_storage::changes::maintenance) of the change logs of the shards that this node
//! leads: expiries and retention. One step is in flight at a time, so client writes interleave with the steps.

use std::{
    collections::HashMap,
    sync::Arc,
    time::{Duration, Instant},
};

use galoo_proto::{
    GameId, ShardId,
    command::{command::Body, outcome},
};
use galoo_storage::changes::maintenance::plan;
use tokio::sync::watch;
use tracing::warn;

use crate::{NodeError, background::components, blocking};

components!(local: LocalNode, clock: Clock, dispatcher: Dispatcher, reads: Reads);

/// Interval between rounds over the shards while no step is due. An expiry is logged up to this much late.
const ROUND: Duration = Duration::from_millis(250);

/// When a shard needs its next visit.
enum NextVisit {
    Now,
    /// At this time in Unix milliseconds, or in the next round if it has passed, or after a change.
    At(u64),
    AfterChange,
}

/// Runs the maintenance until `stopped` becomes true.
pub(crate) async fn run(node: Arc<Components>, mut stopped: watch::Receiver<bool>) {
    let mut scheduler = node.local.new_scheduler(ROUND);
    let mut due_ms: HashMap<ShardId, u64> = HashMap::new();
    loop {
        let now_ms = node.clock.cluster_time_ms();
        for (shard, _) in due_ms.extract_if(|_, at_ms| *at_ms <= now_ms) {
            scheduler.reschedule_now(shard, Instant::now());
        }

        let mut delay = ROUND;
        for (shard, _) in node.local.take_due_shards(&mut scheduler) {
            let visited = tokio::select! {
                visited = visit(&node, shard) => visited,
                _ = stopped.wait_for(|stopped| *stopped) => return,
            };
            match visited {
                Ok(NextVisit::Now) => {
                    delay = Duration::ZERO;
                    scheduler.reschedule_now(shard, Instant::now());
                }
                Ok(NextVisit::At(at_ms)) => {
                    due_ms.insert(shard, at_ms);
                    scheduler.postpone_until_change(shard, Instant::now());
                }
                Ok(NextVisit::AfterChange) => scheduler.postpone_until_change(shard, Instant::now()),
                Err(failure) => {
                    due_ms.insert(shard, now_ms);
                    if !failure.is_transient() {
                        warn!(%shard, %failure, "maintenance of the change log failed; retrying");
                    }
                }
            }
        }
        tokio::select! {
            () = tokio::time::sleep(delay) => {}
            _ = stopped.wait_for(|stopped| *stopped) => return,
        }
    }
}

/// Proposes the step that is due for a shard.
async fn visit(node: &Arc<Components>, shard: ShardId) -> Result<NextVisit, NodeError> {
    // A leader change counts as a change of the shard.
    if !node.local.leads(shard) {
        return Ok(NextVisit::AfterChange);
    }
    let view = node.reads.stale_view(shard)?;
    if view.state().changes.is_none() {
        return Ok(NextVisit::AfterChange);
    }
    let Some(now) = node.clock.expiry_time() else { return Ok(NextVisit::At(0)) };

    // Resuming the retention of a restored game changes its record, which causes another visit.
    let may_trim = !node.local.meta().is_retention_paused(GameId(view.state().game));
    let planned = blocking(move || plan(&view, now, may_trim)).await??;
    let Some(step) = planned.step else { return Ok(planned.next_ms.map_or(NextVisit::AfterChange, NextVisit::At)) };

    // A step changes nothing if it waits for a locked player, or if the shard is frozen for a merge.
    let result = node.dispatcher.propose(shard, Body::MaintainChanges(step)).await?.result;
    let changed = matches!(result, Some(outcome::Result::Done(done)) if done.changed);
    Ok(if changed { NextVisit::Now } else { NextVisit::At(0) })
}
