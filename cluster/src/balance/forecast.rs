//! What would happen: the balancer's steps to the end, for an operator who asks before he drains a node or adds one.

use galoo_proto::{GameId, NodeId, ShardId};

use super::{Change, Hysteresis, Limits, NodeLoad, NodeState, Step, View, balance, without_majority};

/// Rounds of steps that a forecast looks ahead. Each is everything that is worth it at once, so a few are enough.
const ROUNDS_MAX: usize = 100;

/// Steps to the end, if nothing else changes.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Forecast {
    /// The steps, in order.
    pub steps: Vec<Step>,
    /// Bytes of the replicas that move.
    pub bytes: u64,
}

/// Why a node cannot be drained.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum DrainError {
    /// There is no such node.
    #[error("node {0} does not exist")]
    Unknown(NodeId),
    /// The others are fewer than a game has replicas.
    #[error("game {game} needs {replicas} replicas, but only {nodes} nodes would be left; add a node first")]
    TooFewNodes {
        /// The game.
        game: GameId,
        /// Replicas of its shards.
        replicas: usize,
        /// Live nodes beside the one that is drained.
        nodes: usize,
    },
    /// A shard cannot change its members.
    #[error("shard {shard} has lost its quorum and cannot move off node {node}")]
    NoQuorum {
        /// The shard.
        shard: ShardId,
        /// The node.
        node: NodeId,
    },
    /// The others have no room.
    #[error(
        "cannot move {replicas} replicas ({bytes} bytes) off node {node}: the other nodes have {bytes_free} bytes \
         free in total; add a node or free disk space"
    )]
    InsufficientCapacity {
        /// The node.
        node: NodeId,
        /// Replicas that would stay.
        replicas: usize,
        /// Their bytes.
        bytes: u64,
        /// Free bytes of all live nodes, in pieces too small for these replicas.
        bytes_free: u64,
    },
}

/// What draining a node would do, or why it cannot be drained.
pub fn drain(view: &View, node: NodeId, limits: &Limits) -> Result<Forecast, DrainError> {
    let mut view = view.clone();
    view.nodes.get_mut(&node).ok_or(DrainError::Unknown(node))?.state = NodeState::Draining;
    let live = || view.nodes.values().filter(|node| node.state == NodeState::Live);
    let nodes = live().count();
    let here = |view: &View| -> Vec<ShardId> {
        view.shards.iter().filter(|(_, shard)| shard.wanted.contains(&node)).map(|(id, _)| *id).collect()
    };
    for shard in here(&view).iter().map(|shard| &view.shards[shard]) {
        if shard.wanted.len() > nodes {
            return Err(DrainError::TooFewNodes { game: shard.game, replicas: shard.wanted.len(), nodes });
        }
    }
    if let Some(shard) = without_majority(&view).find(|shard| view.shards[shard].wanted.contains(&node)) {
        return Err(DrainError::NoQuorum { shard, node });
    }
    let forecast = run(&mut view, limits);
    let left = here(&view);
    if !left.is_empty() {
        let bytes = left.iter().map(|shard| view.shards[shard].bytes).sum();
        let bytes_free =
            view.nodes.values().filter(|node| node.state == NodeState::Live).map(|node| node.bytes_free).sum();
        return Err(DrainError::InsufficientCapacity { node, replicas: left.len(), bytes, bytes_free });
    }
    Ok(forecast)
}

/// What one more node would do.
pub fn join(view: &View, node: NodeId, load: NodeLoad, limits: &Limits) -> Forecast {
    let mut view = view.clone();
    view.nodes.insert(node, load);
    run(&mut view, limits)
}

fn run(view: &mut View, limits: &Limits) -> Forecast {
    let limits =
        Limits { moves_max: usize::MAX, moves_to_node_max: usize::MAX, leads_max: usize::MAX, ..limits.clone() };
    let (mut forecast, mut hysteresis) = (Forecast::default(), Hysteresis::default());
    // What moves already arrives first.
    let moving = view.shards.iter().filter(|(_, shard)| shard.voters != shard.wanted);
    let mut moving: Vec<ShardId> = moving.map(|(id, _)| *id).collect();
    for _ in 0..ROUNDS_MAX {
        moving.drain(..).for_each(|shard| view.finish(shard));
        let steps = balance(view, &limits, &mut hysteresis);
        if steps.is_empty() {
            break;
        }
        for step in &steps {
            view.begin(step);
            if step.change == Change::Replica {
                forecast.bytes = forecast.bytes.saturating_add(view.shards[&step.shard].bytes);
                moving.push(step.shard);
            }
        }
        forecast.steps.extend(steps);
    }
    forecast
}
