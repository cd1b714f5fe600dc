//! Dry runs: simulates the balancer to completion, so that an operator can preview draining or adding a node.

use galoo_proto::{GameId, NodeId, ShardId};

use super::{Change, Hysteresis, Limits, NodeLoad, NodeState, Step, View, balance, without_majority};

/// The most rounds that a forecast simulates. Each round takes all worthwhile steps at once, so a few are enough.
const ROUNDS_MAX: usize = 100;

/// All steps that the balancer would take if nothing else changed.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Forecast {
    /// The steps, in order.
    pub steps: Vec<Step>,
    /// The total size of the replicas that would move.
    pub bytes: u64,
}

/// The reason why a node cannot be drained.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum DrainError {
    /// The node does not exist.
    #[error("node {0} does not exist")]
    Unknown(NodeId),
    /// Fewer live nodes would remain than a game has replicas.
    #[error("game {game} needs {replicas} replicas, but only {nodes} nodes would be left; add a node first")]
    TooFewNodes {
        /// The affected game.
        game: GameId,
        /// The number of replicas per shard.
        replicas: usize,
        /// The number of live nodes, excluding the one to drain.
        nodes: usize,
    },
    /// A shard on the node has lost its quorum and cannot change its membership.
    #[error("shard {shard} has lost its quorum and cannot move off node {node}")]
    NoQuorum {
        /// The shard without a quorum.
        shard: ShardId,
        /// The node to drain.
        node: NodeId,
    },
    /// The other nodes do not have enough free space.
    #[error(
        "cannot move {replicas} replicas ({bytes} bytes) off node {node}: the other nodes have {bytes_free} bytes \
         free in total; add a node or free disk space"
    )]
    InsufficientCapacity {
        /// The node to drain.
        node: NodeId,
        /// The number of replicas that could not move.
        replicas: usize,
        /// The total size of those replicas.
        bytes: u64,
        /// The total free bytes of all live nodes. No eligible node has enough for any of those replicas.
        bytes_free: u64,
    },
}

/// Forecasts the steps that drain `node`, or returns the reason why it cannot be drained.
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

/// Forecasts the steps that follow from adding `node`.
pub fn join(view: &View, node: NodeId, load: NodeLoad, limits: &Limits) -> Forecast {
    let mut view = view.clone();
    view.nodes.insert(node, load);
    run(&mut view, limits)
}

fn run(view: &mut View, limits: &Limits) -> Forecast {
    let limits =
        Limits { moves_max: usize::MAX, moves_to_node_max: usize::MAX, leads_max: usize::MAX, ..limits.clone() };
    let (mut forecast, mut hysteresis) = (Forecast::default(), Hysteresis::default());
    // Moves that are already in progress complete first.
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
