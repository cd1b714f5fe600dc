//! The state indexer: performs the [maintenance](galoo_storage::index::maintenance) of indexes for the shards that this
//! node leads. A shard has one step in flight at a time, so client writes interleave with the steps.

use std::{
    collections::HashMap,
    sync::Arc,
    time::{Duration, Instant},
};

use futures::{StreamExt, stream};
use galoo_proto::{
    GameId, ShardId,
    command::{command::Body, outcome},
};
use galoo_storage::index::maintenance::{Planner, STEP_ROWS};
use tokio::sync::watch;
use tracing::{debug, warn};

use crate::{NodeError, background::components, blocking};

components!(local: LocalNode, dispatcher: Dispatcher, reads: Reads, writes: Writes);

/// Interval between rounds over the shards while no work is due.
const ROUND: Duration = Duration::from_millis(250);
const CONCURRENT_SHARDS_MAX: usize = 4;

/// When a shard needs its next visit.
enum NextVisit {
    Now,
    NextRound,
    AfterChange,
}

/// Runs the state indexer until `stopped` becomes true.
pub(crate) async fn run(node: Arc<Components>, mut stopped: watch::Receiver<bool>) {
    tokio::select! {
        () = index_in_rounds(&node) => {}
        _ = stopped.wait_for(|stopped| *stopped) => {}
    }
}

async fn index_in_rounds(node: &Arc<Components>) {
    let mut scheduler = node.local.new_scheduler(ROUND);
    // Only the shards with unfinished work have a planner.
    let mut planners: HashMap<ShardId, Planner> = HashMap::new();
    loop {
        let mut visits = Vec::new();
        for (shard, _) in node.local.take_due_shards(&mut scheduler) {
            visits.push(visit(node, shard, planners.remove(&shard).unwrap_or_default()));
        }
        planners.retain(|shard, _| node.local.leads(*shard));

        let mut delay = ROUND;
        let visited: Vec<_> = stream::iter(visits).buffer_unordered(CONCURRENT_SHARDS_MAX).collect().await;
        for (shard, planner, next) in visited {
            if matches!(next, NextVisit::AfterChange) {
                scheduler.postpone_until_change(shard, Instant::now());
                continue;
            }
            if matches!(next, NextVisit::Now) {
                delay = Duration::ZERO;
            }
            scheduler.reschedule_now(shard, Instant::now());
            planners.insert(shard, planner);
        }
        tokio::time::sleep(delay).await;
    }
}

async fn visit(node: &Arc<Components>, shard: ShardId, mut planner: Planner) -> (ShardId, Planner, NextVisit) {
    let next = maintain(node, shard, &mut planner).await.unwrap_or_else(|failure| {
        if failure.is_transient() || matches!(failure, NodeError::OutcomeUnknown { .. } | NodeError::UnknownGame(_)) {
            debug!(%shard, %failure, "index maintenance failed; retrying");
        } else {
            warn!(%shard, %failure, "index maintenance failed; retrying");
        }
        NextVisit::NextRound
    });
    (shard, planner, next)
}

/// Performs the work that is due for a shard.
async fn maintain(node: &Arc<Components>, shard: ShardId, planner: &mut Planner) -> Result<NextVisit, NodeError> {
    // A leader change counts as a change of the shard.
    if !node.local.leads(shard) {
        return Ok(NextVisit::AfterChange);
    }
    let view = node.reads.stale_view(shard)?;
    if view.index_states()?.indexes.is_empty() {
        return Ok(NextVisit::AfterChange);
    }
    let game = node.local.meta().game_with_id(GameId(view.state().game)).map(|record| record.name.clone());
    let Some(game) = game else { return Ok(NextVisit::NextRound) };

    let mut moved = std::mem::take(planner);
    let (planned, moved) = blocking(move || (moved.plan(&view, STEP_ROWS), moved)).await?;
    *planner = moved;
    let planned = planned?;

    // A step changes nothing if the view was outdated, or if the shard is frozen for a merge.
    let mut has_advanced = planned.steps.is_empty();
    for step in planned.steps {
        let result = node.dispatcher.propose(shard, Body::MaintainIndex(step)).await?.result;
        has_advanced |= matches!(result, Some(outcome::Result::Done(done)) if done.changed);
    }
    node.writes.resolve_claims(&game, &planned.claims).await?;
    Ok(match (planned.has_backlog, planned.is_waiting) {
        (true, _) if has_advanced => NextVisit::Now,
        (false, false) => NextVisit::AfterChange,
        _ => NextVisit::NextRound,
    })
}
