//! Adds and removes replicas until each group has as many as its game, and grows the system game with the cluster.
//!
//! The counts differ after `galoo game alter --replicas` and after `galoo recover`. This runs even while the balancer
//! is off.

use std::{sync::Arc, time::Duration};

use galoo_cluster::{
    META_GROUP,
    placement::spread::{Candidates, REPLICAS_DEFAULT},
};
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

async fn resize(node: &Components) {
    let state = node.local.meta();
    let unreachable = node.clock.unreachable_nodes();
    let candidates = Candidates::new(&state, &unreachable);

    let has_default_of_one = |game: &GameRecord| game.replicas == 1 && !game.maintains_replicas;
    if state.game(SYSTEM_GAME).is_some_and(has_default_of_one) && candidates.live().len() >= REPLICAS_DEFAULT {
        let grow = SetGameReplicas { game: SYSTEM_GAME.to_owned(), replicas: 3, is_default: true };
        match node.dispatcher.propose_meta(Body::SetGameReplicas(grow)).await {
            Ok(_) => info!("the cluster has grown; replicating the system game"),
            Err(failure) => debug!(%failure, "cannot replicate the system game; retrying"),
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
