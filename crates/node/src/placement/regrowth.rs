//! Copies the shards of a recovered game to other nodes until they have the game's number of replicas.
//!
//! `galoo recover` leaves every shard with one replica. This runs even while the balancer is off.

use std::{collections::BTreeMap, sync::Arc, time::Duration};

use galoo_cluster::{META_GROUP, meta::MetaState, placement::members::moving_groups, replicas::wanted};
use galoo_proto::{NodeId, ShardId, meta::NodeState};
use tokio::sync::watch;
use tracing::{debug, info};

use crate::background::components;

components!(local: LocalNode, placement: Placement);

const ROUND: Duration = Duration::from_millis(500);
/// Maximum groups whose replicas move at once.
const MOVING_MAX: usize = 8;

/// Returns the next groups to extend, with their new nodes. A new zone is preferred, then the fewest replicas.
fn plan(state: &MetaState, is_connected: impl Fn(NodeId) -> bool) -> Vec<(ShardId, Vec<u64>)> {
    let games = state.games().filter(|game| game.recovered);
    let replicas: BTreeMap<u64, usize> = games.map(|game| (game.id, game.replicas as usize)).collect();
    if replicas.is_empty() {
        return Vec::new();
    }
    let mut load: BTreeMap<u64, usize> = BTreeMap::new();
    state.shards().flat_map(wanted).for_each(|node| *load.entry(*node).or_default() += 1);
    let zone = |node: u64| state.node(NodeId(node)).map(|node| &node.zone);
    let mut steps = Vec::new();
    for shard in state.shards().filter(|shard| shard.group == 0 && shard.wanted.is_empty() && shard.planned.is_none()) {
        let mut nodes = shard.voters.clone();
        while nodes.len() < replicas.get(&shard.game).copied().unwrap_or(0) {
            let free = state.nodes().filter(|node| node.state() == NodeState::NodeActive).map(|node| node.id);
            let free =
                free.filter(|id| !nodes.contains(id) && !shard.leaving.contains(id) && is_connected(NodeId(*id)));
            let cost = |id: &u64| (nodes.iter().any(|other| zone(*other) == zone(*id)), load.get(id).copied());
            let Some(node) = free.min_by_key(cost) else { break };
            *load.entry(node).or_default() += 1;
            nodes.push(node);
        }
        if nodes.len() > shard.voters.len() {
            steps.push((ShardId(shard.id), nodes));
        }
    }
    steps.truncate(MOVING_MAX.saturating_sub(moving_groups(state).count()));
    steps
}

/// Runs while this node leads the meta group, until `stopped` becomes true.
pub(crate) async fn run(node: Arc<Components>, mut stopped: watch::Receiver<bool>) {
    let regrowth_loop = async {
        loop {
            tokio::time::sleep(ROUND).await;
            if !node.local.leads(ShardId(META_GROUP)) {
                continue;
            }
            let is_connected = |id| {
                id == node.local.identity().node()
                    || node.local.transport().peer(id).is_some_and(|peer| peer.is_connected())
            };
            for (shard, nodes) in plan(&node.local.meta(), is_connected) {
                match node.placement.set_replicas(shard, nodes.clone()).await {
                    Ok(_) => info!(%shard, ?nodes, "adding replicas to a recovered shard"),
                    Err(failure) => debug!(%shard, %failure, "cannot add replicas to a recovered shard; retrying"),
                }
            }
        }
    };
    tokio::select! {
        () = regrowth_loop => {}
        _ = stopped.wait_for(|stopped| *stopped) => {}
    }
}
