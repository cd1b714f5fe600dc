//! Adds and removes replicas until each group has as many as its game, and grows games with the cluster.
//!
//! The counts differ after `galoo game alter --replicas` and after `galoo recover`. This runs even while the balancer
//! is off.

use std::{sync::Arc, time::Duration};

use galoo_cluster::{META_GROUP, placement::spread::Candidates};
use galoo_proto::{
    ShardId,
    meta::{GameRecord, SetGameReplicas, meta_command::Body},
    topic::SYSTEM_GAME,
};
use tokio::sync::watch;
use tracing::{debug, info};

use crate::runtime::components;

components!(local: LocalNode, clock: Clock, dispatcher: Dispatcher, placement: Placement);

const INTERVAL: Duration = Duration::from_millis(500);

/// Returns the higher number of replicas that a game without an explicit number can get on `live` nodes.
fn grown_replicas(game: &GameRecord, live: usize) -> Option<u32> {
    // A restore places the replicas of its game by itself.
    if game.restored.as_ref().is_some_and(|restored| restored.staging_node != 0) {
        return None;
    }
    // A system game from before cluster version 5 does not name its wanted number.
    let wanted = if game.name == SYSTEM_GAME && !game.maintains_replicas { 3 } else { 0 }.max(game.wanted_replicas);
    [5, 3].into_iter().find(|replicas| (game.replicas + 1..=wanted).contains(replicas) && *replicas as usize <= live)
}

async fn resize(node: &Components) {
    let state = node.local.meta();
    let unreachable = node.clock.unreachable_nodes();
    let candidates = Candidates::new(&state, &unreachable);

    let live = candidates.live().len();
    for game in state.games() {
        let Some(replicas) = grown_replicas(game, live) else { continue };
        let grow = SetGameReplicas { game: game.name.clone(), replicas, is_default: true };
        match node.dispatcher.propose_meta(Body::SetGameReplicas(grow)).await {
            Ok(_) => info!(game = game.name, replicas, "the cluster has grown; replicating the game"),
            Err(failure) => debug!(game = game.name, %failure, "cannot replicate the game; retrying"),
        }
    }

    for (shard, nodes) in candidates.resizes() {
        match node.placement.set_replicas(shard, nodes.clone()).await {
            Ok(_) => info!(%shard, ?nodes, "changing the number of a shard's replicas"),
            Err(failure) => debug!(%shard, %failure, "cannot change the number of a shard's replicas; retrying"),
        }
    }
}

/// Runs while this node leads the meta group, until `stopped` becomes true.
pub(crate) async fn run(node: Arc<Components>, mut stopped: watch::Receiver<bool>) {
    let resize_loop = async {
        loop {
            tokio::time::sleep(INTERVAL).await;
            if node.local.leads(ShardId(META_GROUP)) {
                resize(&node).await;
            }
        }
    };
    tokio::select! {
        () = resize_loop => {}
        _ = stopped.wait_for(|stopped| *stopped) => {}
    }
}
