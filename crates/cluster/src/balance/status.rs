//! Builds the balancer's [`View`] from a cluster status response.

use std::collections::HashMap;

use galoo_proto::{
    GameId, NodeId, ShardId,
    admin::{NodeHealth, NodeStatus, StatusResponse},
    meta,
};

use super::{NodeLoad, NodeState, ShardLoad, View};
use crate::health::is_distant;

/// Converts a status response into a view.
///
/// A node counts as dead if it is removed, if `is_dead` returns true for it, or if it is unreachable and either
/// draining or replaced by a newer node at its address.
pub fn view(status: &StatusResponse, is_dead: impl Fn(&NodeStatus) -> bool) -> View {
    let is_replaced = |node: &NodeStatus| {
        let replaces = |other: &NodeStatus| other.reachable && other.id > node.id && other.grpc_addr == node.grpc_addr;
        !node.reachable && (node.replaced_by != 0 || (!node.grpc_addr.is_empty() && status.nodes.iter().any(replaces)))
    };
    let health = |node: &NodeStatus| node.health.clone().unwrap_or_default();
    let state = |node: &NodeStatus| match node.state() {
        meta::NodeState::NodeRemoved => NodeState::Dead,
        _ if is_dead(node) || is_replaced(node) => NodeState::Dead,
        // Its replicas must move anyway, so there is no reason to wait for its return.
        meta::NodeState::NodeDraining if !node.reachable => NodeState::Dead,
        meta::NodeState::NodeDraining => NodeState::Draining,
        meta::NodeState::NodeActive if !node.reachable => NodeState::Unreachable,
        meta::NodeState::NodeActive if health(node).stopping || health(node).disk_hung => NodeState::Unreachable,
        meta::NodeState::NodeActive if health(node).disk_exhausted => NodeState::Full,
        meta::NodeState::NodeActive => NodeState::Live,
    };
    let round_trips_us = status.nodes.iter().map(|node| health(node).round_trip_us);
    let best_us = round_trips_us.filter(|us| *us > 0).min().unwrap_or_default();
    let nodes = status.nodes.iter().map(|node| {
        let (zone, state) = (node.zone.clone(), state(node));
        // A failed replica ignores leadership transfers, and each attempt pauses its group's writes.
        let slow = node.slow || node.failed_replicas > 0;
        let NodeHealth { lost_links, round_trip_us, .. } = health(node);
        let (lost_links, is_distant) = (lost_links.len(), is_distant(round_trip_us, best_us));
        (NodeId(node.id), NodeLoad { zone, state, bytes_free: node.bytes_free, slow, lost_links, is_distant })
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
    let with_zone = status.games.iter().filter(|game| !game.leader_zone.is_empty());
    View {
        nodes: nodes.collect(),
        shards: shards.collect(),
        stalled: status.stalled.iter().map(|replica| (ShardId(replica.group), NodeId(replica.node))).collect(),
        leader_zones: with_zone.map(|game| (GameId(game.id), game.leader_zone.clone())).collect(),
    }
}
