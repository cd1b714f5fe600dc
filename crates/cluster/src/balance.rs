//! The balancer: [`balance`] takes a view of the cluster and returns the next replica moves and leadership transfers.
//!
//! It greedily reduces one cost, a tuple that is compared lexicographically, and takes a step only if the step lowers
//! it. From most to least important, the terms are:
//!
//! 1. Replicas on dead nodes, of shards that still have a quorum ([`without_majority`] lists the others).
//! 2. Replicas on nodes that are draining or full.
//! 3. Replicas of one shard that share a zone.
//! 4. Shards without a replica in the zone that their game prefers for its leaders.
//! 5. The sum of squares of each live node's share of all bytes and of all replicas.
//!
//! Leaderships are balanced in the same way: first off nodes with lost links, then off draining and slow nodes, into
//! the preferred zone, off distant nodes, and then evenly by load and count. No step worsens a more important term, so
//! balancing terminates. [`Hysteresis`] prevents oscillation as loads change.
//!
//! A node that is down receives no replica and no leadership. While a shard has a replica on such a node, its other
//! replicas stay where they are: they are the only available copies, and the quorum depends on each of them.
//!
//! Nodes are compared in pairs between which a replica may move, never with the cluster mean: if zones differ in size,
//! some nodes are always above the mean. A replica that is already moving counts at its destination.
//!
//! The unit of placement is the Raft group, so a "shard" here is a primary shard with its co-located shards.

use std::collections::{BTreeMap, BTreeSet};

use galoo_proto::{GameId, NodeId, ShardId};

mod auto_split;
mod forecast;
mod group_split;
mod merge;
mod planner;
mod slow;
mod status;
#[cfg(test)]
mod tests;

pub use auto_split::{ShardStats, split_point};
pub use forecast::{DrainError, Forecast, drain, join};
pub use group_split::{group_split, groups_to_fill};
pub use merge::{Neighbour, merges};
pub use slow::slow;

pub use self::status::view;

/// The balancer's view of a cluster. Every node that a shard refers to must be in `nodes`.
#[derive(Clone, Debug, Default)]
pub struct View {
    /// All nodes, including dead ones.
    pub nodes: BTreeMap<NodeId, NodeLoad>,
    /// All shards.
    pub shards: BTreeMap<ShardId, ShardLoad>,
    /// The replicas that [do not work](crate::health), and therefore get no leadership.
    pub stalled: BTreeSet<(ShardId, NodeId)>,
    /// The zone that a game prefers for its leaders, if it has one.
    pub leader_zones: BTreeMap<GameId, String>,
}

/// The balancer's view of a node.
#[derive(Clone, Debug, Default)]
pub struct NodeLoad {
    /// The node's failure domain. Nodes in one zone may fail together.
    pub zone: String,
    /// The node's availability.
    pub state: NodeState,
    /// The bytes of replicas that the node can still accept.
    pub bytes_free: u64,
    /// Whether the node should not lead, because it is [`slow()`] or its clock is wrong.
    pub slow: bool,
    /// The number of live nodes that the node cannot reach.
    pub lost_links: usize,
    /// Whether the node [is distant](crate::health::is_distant) from the others.
    pub is_distant: bool,
}

/// A node's availability for replicas and leaderships.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum NodeState {
    /// The node accepts replicas and leaderships.
    #[default]
    Live,
    /// The node is running, but its replicas and leaderships must move elsewhere.
    Draining,
    /// The node is running, but its disk has stopped its replicas. They move until it has space again.
    Full,
    /// The node is unreachable, but may return. It keeps its replicas.
    Unreachable,
    /// The node is unreachable and not expected to return.
    Dead,
}

impl NodeState {
    /// Returns whether the node's replicas take part in their groups.
    fn is_up(self) -> bool {
        matches!(self, Self::Live | Self::Draining | Self::Full)
    }
}

/// The balancer's view of a shard.
#[derive(Clone, Debug)]
pub struct ShardLoad {
    /// The shard's game.
    pub game: GameId,
    /// The current voters.
    pub voters: Vec<NodeId>,
    /// The target voters. They differ from `voters` while a replica is moving.
    pub wanted: Vec<NodeId>,
    /// The leader, if known.
    pub leader: Option<NodeId>,
    /// The size of one replica.
    pub bytes: u64,
    /// Reads and writes per second, smoothed.
    pub load: u64,
}

/// The balancer's concurrency limits and thresholds.
#[derive(Clone, Debug)]
pub struct Limits {
    /// The most concurrent replica moves in the cluster.
    pub moves_max: usize,
    /// The most concurrent moves to one node. Further moves wait instead of taking a second-best node.
    pub moves_to_node_max: usize,
    /// The most leadership transfers per call.
    pub leads_max: usize,
    /// The difference between two nodes at which rebalancing starts, as a percentage of the average node's load.
    pub uneven_percent: u32,
    /// The difference at which rebalancing stops, in the same unit.
    pub even_percent: u32,
    /// If nodes hold fewer bytes than this on average, size counts for less, because a move would cost more than it
    /// gains.
    pub bytes_min: u64,
}

impl Limits {
    /// Returns the default limits, with the size in proportion to the size at which a shard splits. An operator who
    /// lowers that size wants smaller games to spread.
    pub fn for_split_bytes(split_bytes: u64) -> Self {
        Self { bytes_min: split_bytes / 2, ..Self::default() }
    }
}

impl Default for Limits {
    fn default() -> Self {
        Self {
            moves_max: 256,
            moves_to_node_max: 2,
            leads_max: 64,
            uneven_percent: 20,
            even_percent: 5,
            bytes_min: 8 << 30,
        }
    }
}

/// The state that the caller keeps between calls to [`balance`]. A new caller starts with the default.
///
/// Rebalancing starts at a large difference and continues down to a small one, so loads must drift by the gap between
/// the two before anything moves again.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Hysteresis {
    /// Whether replicas are being rebalanced.
    pub replicas: bool,
    /// Whether leaderships are being rebalanced.
    pub leaders: bool,
}

/// The kind of a balancing step.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Change {
    /// A replica moves to another node.
    Replica,
    /// Leadership is transferred to another voter.
    Leader,
}

/// One balancing step and its reason.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Step {
    /// The kind of step.
    pub change: Change,
    /// The affected shard.
    pub shard: ShardId,
    /// The node that gives up the replica or leadership.
    pub from: NodeId,
    /// The node that receives it.
    pub to: NodeId,
    /// A human-readable reason, such as `n4 is draining`.
    pub reason: String,
}

/// Returns the next steps, most important first.
///
/// There is at most one step per shard. A shard that is already moving gets none, unless its destination has died. The
/// cost is linear in the number of replicas, plus the number of live nodes for each shard that could gain from a move.
pub fn balance(view: &View, limits: &Limits, hysteresis: &mut Hysteresis) -> Vec<Step> {
    let mut board = planner::Planner::new(view, limits);
    let mut steps = board.move_replicas(&mut hysteresis.replicas);
    steps.extend(board.move_leaders(&mut hysteresis.leaders));
    steps
}

/// Returns the shards that have lost their quorum. They cannot change their membership and need an operator.
pub fn without_majority(view: &View) -> impl Iterator<Item = ShardId> {
    view.shards.iter().filter(|(_, shard)| !has_majority(view, shard)).map(|(id, _)| *id)
}

fn has_majority(view: &View, shard: &ShardLoad) -> bool {
    let is_up = |node: &&NodeId| view.nodes.get(node).is_some_and(|node| node.state.is_up());
    shard.voters.iter().filter(is_up).count() > shard.voters.len() / 2
}

impl View {
    /// Starts a step in this view. A replica move lasts until [`View::finish`], and a leadership transfer is immediate.
    pub fn begin(&mut self, step: &Step) {
        let Some(shard) = self.shards.get_mut(&step.shard) else { return };
        match step.change {
            Change::Leader => shard.leader = Some(step.to),
            Change::Replica => {
                shard.wanted.iter_mut().filter(|node| **node == step.from).for_each(|node| *node = step.to)
            }
        }
    }

    /// Completes a shard's move in this view: the target voters become the voters. If the leader has left, the new
    /// replica leads.
    pub fn finish(&mut self, shard: ShardId) {
        let Some(shard) = self.shards.get_mut(&shard) else { return };
        let before = std::mem::replace(&mut shard.voters, shard.wanted.clone());
        for gone in before.iter().filter(|node| !shard.voters.contains(node)) {
            self.nodes.entry(*gone).and_modify(|node| node.bytes_free = node.bytes_free.saturating_add(shard.bytes));
        }
        for newcomer in shard.voters.iter().filter(|node| !before.contains(node)) {
            self.nodes
                .entry(*newcomer)
                .and_modify(|node| node.bytes_free = node.bytes_free.saturating_sub(shard.bytes));
            shard.leader = shard.leader.map(|leader| if shard.voters.contains(&leader) { leader } else { *newcomer });
        }
    }
}
