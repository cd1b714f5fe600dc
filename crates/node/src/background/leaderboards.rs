//! Proposes the [maintenance](galoo_storage::leaderboard::maintenance) of leaderboards for the shards that this node
//! leads. One step is in flight at a time, so client writes interleave with the steps.

use std::{
    sync::Arc,
    time::{Duration, Instant},
};

use galoo_proto::{
    GameId, ShardId,
    command::{command::Body, outcome},
};
use galoo_storage::leaderboard::maintenance::{STEP_PLAYERS, plan};
use tokio::sync::watch;
use tracing::warn;

use crate::{NodeError, background::components, blocking};

components!(local: LocalNode, clock: Clock, dispatcher: Dispatcher, reads: Reads);

/// Interval between rounds over the shards while no step is due.
const ROUND: Duration = Duration::from_millis(250);

/// When a shard needs its next visit.
enum NextVisit {
    Now,
    NextRound,
    AfterChange,
}

/// Runs the maintenance until `stopped` becomes true.
pub(crate) async fn run(node: Arc<Components>, mut stopped: watch::Receiver<bool>) {
    let mut scheduler = node.local.new_scheduler(ROUND);
    loop {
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
                Ok(NextVisit::NextRound) => scheduler.reschedule_now(shard, Instant::now()),
                Ok(NextVisit::AfterChange) => scheduler.postpone_until_change(shard, Instant::now()),
                Err(failure) if failure.is_transient() => {}
                Err(failure) => warn!(%shard, %failure, "leaderboard maintenance failed; retrying"),
            }
        }
        tokio::select! {
            () = tokio::time::sleep(delay) => {}
            _ = stopped.wait_for(|stopped| *stopped) => return,
        }
    }
}

/// Proposes the steps that are due for a shard.
async fn visit(node: &Arc<Components>, shard: ShardId) -> Result<NextVisit, NodeError> {
    // A leader change counts as a change of the shard.
    if !node.local.leads(shard) {
        return Ok(NextVisit::AfterChange);
    }
    let view = node.reads.stale_view(shard)?;
    if view.leaderboards_revision()? == 0 {
        return Ok(NextVisit::AfterChange);
    }
    let expiry_time =
        node.clock.expiry_time().filter(|_| !node.local.meta().is_retention_paused(GameId(view.state().game)));
    let planned = blocking(move || plan(&view, expiry_time, STEP_PLAYERS)).await;
    let planned = planned??;
    let mut changed = false;
    for step in planned.steps {
        // A step changes nothing if the view was outdated, or if the shard is frozen for a merge.
        let result = node.dispatcher.propose(shard, Body::MaintainLeaderboard(step)).await?.result;
        changed |= matches!(result, Some(outcome::Result::Done(done)) if done.changed);
    }
    Ok(match (planned.has_backlog, planned.has_expiries) {
        (true, _) if changed => NextVisit::Now,
        (false, false) => NextVisit::AfterChange,
        _ => NextVisit::NextRound,
    })
}
