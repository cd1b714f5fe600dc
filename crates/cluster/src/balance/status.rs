//! Builds the balancer's [`View`] from a cluster status response.

use std::collections::HashMap;

use galoo_proto::{
    GameId, NodeId, ShardId,
    admin::{NodeStatus, StatusResponse},
    meta,
};

use super::{NodeLoad, NodeState, ShardLoad, View};

/// Converts a status response into a view.
///
/// A node counts as dead if it is removed, if `is_dead` returns true for it, or if it is unreachable and either
/// draining or replaced by a newer node at its address.
pub fn view(status: &StatusResponse, is_dead: impl Fn(&NodeStatus) -> bool) -> View {
    let is_replaced = |node: &NodeStatus| {
        let replaces = |other: &NodeStatus| other.reachable && other.id > node.id && other.grpc_addr == node.grpc_addr;
        !node.reachable && !node.grpc_addr.is_empty() && status.nodes.iter().any(replaces)
    };
    let state = |node: &NodeStatus| match node.state() {
        meta::NodeState::NodeRemoved => NodeState::Dead,
        _ if is_dead(node) || is_replaced(node) => NodeState::Dead,
        // Its replicas must move anyway, so there is no reason to wait for its return.
        meta::NodeState::NodeDraining if !node.reachable => NodeState::Dead,
        meta::NodeState::NodeDraining => NodeState::Draining,
        meta::NodeState::NodeActive if !node.reachable => NodeState::Unreachable,
        meta::NodeState::NodeActive => NodeState::Live,
    };
    let nodes = status.nodes.iter().map(|node| {
        let (zone, state) = (node.zone.clone(), state(node));
        // A failed replica ignores leadership transfers, and each attempt pauses its group's writes.
        let slow = node.slow || node.failed_replicas > 0;
        (NodeId(node.id), NodeLoad { zone, state, bytes_free: node.bytes_free, slow })
    });
    let games: HashMap<&str, GameId> = status.games.iter().map(|game| (game.name.as_str(), GameId(game.id))).collect();
    let ids = |nodes: &[u64]| nodes.iter().copied().map(NodeId).collect::<Vec<_>>();
    // The unit of placement is the group, represented by its primary shard.
    let mut bytes: HashMap<u64, u64> = HashMap::new();
    for shard in &status.shards {
        *bytes.entry(shard.group).or_default() += shard.bytes();
    }
    let shards = status.shards.iter().filter(|shard| shard.group == shard.shard).filter_map(|shard| {
        let load = ShardLoad {
            game: *games.get(shard.game.as_str())?,
            voters: ids(&shard.voters),
            wanted: ids(if shard.wanted.is_empty() { &shard.voters } else { &shard.wanted }),
            leader: Some(NodeId(shard.leader)).filter(|leader| leader.0 != 0),
            bytes: bytes.get(&shard.group).copied().unwrap_or_default(),
            load: 0,
        };
        Some((ShardId(shard.shard), load))
    });
    View { nodes: nodes.collect(), shards: shards.collect() }
}
