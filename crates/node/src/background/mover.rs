//! The mover: moves the pending events of aliases for the shards that this node leads.
//!
//! These are the events that arrive after the alias was created, and those that its request did not finish.

use std::{
    sync::Arc,
    time::{Duration, Instant},
};

use futures::{StreamExt, stream};
use galoo_proto::{GameId, ShardId};
use tokio::{sync::watch, time::timeout};
use tracing::{debug, warn};

use crate::{NodeError, background::components, blocking, writes::aliases::Backlog};

components!(local: LocalNode, reads: Reads, writes: Writes);

/// Interval between rounds. The events that arrive meanwhile share one move.
const ROUND: Duration = Duration::from_secs(1);
/// Limits on one visit of a shard, so that one backlog or unavailable shard does not hold up the others.
const VISIT_ALIASES_MAX: usize = 4_096;
const VISIT_TIME_MAX: Duration = Duration::from_secs(20);
const CONCURRENT_SHARDS_MAX: usize = 4;

/// Runs the mover until `stopped` becomes true.
pub(crate) async fn run(node: Arc<Components>, mut stopped: watch::Receiver<bool>) {
    tokio::select! {
        () = move_in_rounds(&node) => {}
        _ = stopped.wait_for(|stopped| *stopped) => {}
    }
}

async fn move_in_rounds(node: &Arc<Components>) {
    let mut scheduler = node.local.new_scheduler(ROUND);
    loop {
        tokio::time::sleep(ROUND).await;
        let mut visits = Vec::new();
        for (shard, _) in node.local.take_due_shards(&mut scheduler) {
            let Ok(view) = node.reads.stale_view(shard) else { continue };
            // A leader change counts as a change of the shard.
            if view.state().pending_aliases == 0 || !node.local.leads(shard) {
                scheduler.postpone_until_change(shard, Instant::now());
            } else {
                scheduler.reschedule_now(shard, Instant::now());
                visits.push(visit(node, shard));
            }
        }
        stream::iter(visits).buffer_unordered(CONCURRENT_SHARDS_MAX).count().await;
    }
}

async fn visit(node: &Arc<Components>, shard: ShardId) {
    match timeout(VISIT_TIME_MAX, move_pending(node, shard)).await {
        Ok(Err(failure)) if failure.is_transient() || matches!(failure, NodeError::OutcomeUnknown { .. }) => {
            debug!(%shard, %failure, "moving the events of aliases failed; retrying");
        }
        Ok(Err(failure)) => warn!(%shard, %failure, "moving the events of aliases failed; retrying"),
        Ok(Ok(())) | Err(_) => {}
    }
}

async fn move_pending(node: &Arc<Components>, shard: ShardId) -> Result<(), NodeError> {
    let view = node.reads.stale_view(shard)?;
    let game = node.local.meta().game_with_id(GameId(view.state().game)).map(|record| record.name.clone());
    let Some(game) = game else { return Ok(()) };
    let aliases = blocking(move || view.pending_aliases(VISIT_ALIASES_MAX)).await;
    let mut backlog = aliases??.into_iter().map(Backlog::new).collect();
    node.writes.move_events(&game, &mut backlog).await
}
