//! Which replica moves where, and which leadership goes where: [`balance`] looks at a cluster and names the next steps.
//!
//! There is one cost, a list of numbers of which the first is the most important, and a step is taken only if it makes
//! the list smaller, compared from the left:
//!
//! 1. replicas on dead nodes, where the shard keeps a majority ([`without_majority`] names the others)
//! 2. replicas on draining nodes
//! 3. replicas of one shard in one zone
//! 4. shards that their game's *home* lacks: the node that has the whole game, see `planner::Game::home`
//! 5. the squares of what each live node has of all bytes and of all replicas
//!
//! Leaderships go the same way: off draining nodes and slow ones, then evenly by load and number. So no step makes a more important
//! thing worse, and steps end by themselves. What keeps them from swinging with the loads is [`Hysteresis`].
//!
//! Nodes are compared in pairs between which a replica may move, never with the mean of all: where zones differ in size
//! some nodes are above it for good. What moves already counts where it goes to.

use std::collections::BTreeMap;

use galoo_proto::{GameId, NodeId, ShardId};

mod auto_split;
mod forecast;
mod merge;
mod planner;
mod slow;
mod status;
#[cfg(test)]
mod tests;

pub use auto_split::{ShardStats, SplitPoint, cut};
pub use forecast::{DrainError, Forecast, drain, join};
pub use merge::{Neighbour, merges};
pub use slow::slow;

pub use self::status::view;

/// A cluster as the balancer sees it. Every node that a shard names is among the nodes.
#[derive(Clone, Debug, Default)]
pub struct View {
    /// All nodes, dead ones too.
    pub nodes: BTreeMap<NodeId, NodeLoad>,
    /// All shards.
    pub shards: BTreeMap<ShardId, ShardLoad>,
}

/// A node.
#[derive(Clone, Debug)]
pub struct NodeLoad {
    /// Where it stands: nodes of one zone may fail together.
    pub zone: String,
    /// What may be asked of it.
    pub state: NodeState,
    /// Bytes of replicas that it can still take.
    pub bytes_free: u64,
    /// It had better not lead, see [`slow()`].
    pub slow: bool,
}

/// What may be asked of a node.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum NodeState {
    /// It takes replicas and leads.
    Live,
    /// It works, and shall be left by everything.
    Draining,
    /// It does not answer and is not expected back.
    Dead,
}

/// A shard.
#[derive(Clone, Debug)]
pub struct ShardLoad {
    /// Its game.
    pub game: GameId,
    /// The nodes that vote.
    pub voters: Vec<NodeId>,
    /// The nodes that shall vote; others than the voters while a replica moves.
    pub wanted: Vec<NodeId>,
    /// The node that leads, if it is known.
    pub leader: Option<NodeId>,
    /// Bytes of one replica.
    pub bytes: u64,
    /// Reads and writes a second, smoothed.
    pub load: u64,
}

/// How much is done at once, and for which gain.
#[derive(Clone, Debug)]
pub struct Limits {
    /// Replicas that move at once.
    pub moves_max: usize,
    /// Replicas that move to one node at once. Others wait for their place rather than take a second best.
    pub moves_to_node_max: usize,
    /// Leaderships handed over by one call.
    pub leads_max: usize,
    /// The difference between two nodes from which on they are made even, in percent of what a node carries on average.
    pub uneven_percent: u32,
    /// The difference at which that ends.
    pub even_percent: u32,
    /// Nodes that have fewer bytes than this on average are hardly made even by bytes: a move would cost more than it gains.
    pub bytes_min: u64,
    /// A game of at most so many bytes is kept whole on one node; one that is whole somewhere, until it has twice as many.
    pub home_bytes_max: u64,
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
            home_bytes_max: 256 << 30,
        }
    }
}

/// What [`balance`] is in the middle of: the caller keeps it from call to call, and a new caller begins with the default.
///
/// Nodes are made even from a large difference down to a small one, so that loads have to drift by what lies between
/// before anything moves again.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Hysteresis {
    /// Replicas are being made even.
    pub replicas: bool,
    /// Leaders are being made even.
    pub leaders: bool,
}

/// What a step changes.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Change {
    /// A replica moves.
    Replica,
    /// The leadership goes to another voter.
    Leader,
}

/// One step, and why it is taken.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Step {
    /// What changes.
    pub change: Change,
    /// The shard.
    pub shard: ShardId,
    /// The node that has it.
    pub from: NodeId,
    /// The node that gets it.
    pub to: NodeId,
    /// Why, in words: `n4 is drained`.
    pub reason: String,
}

/// The next steps, the most important first; at most one a shard, and none for a shard that moves already unless the
/// node that it moves to has died.
///
/// Takes time in proportion to the replicas, and to the live nodes for each shard that has something to gain.
pub fn balance(view: &View, limits: &Limits, hysteresis: &mut Hysteresis) -> Vec<Step> {
    let mut board = planner::Planner::new(view, limits);
    let mut steps = board.move_replicas(&mut hysteresis.replicas);
    steps.extend(board.move_leaders(&mut hysteresis.leaders));
    steps
}

/// The shards of which no majority lives: they cannot change their members, and a person must look.
pub fn without_majority(view: &View) -> impl Iterator<Item = ShardId> {
    view.shards.iter().filter(|(_, shard)| !has_majority(view, shard)).map(|(id, _)| *id)
}

fn has_majority(view: &View, shard: &ShardLoad) -> bool {
    let lives = |node: &&NodeId| view.nodes.get(node).is_some_and(|node| node.state != NodeState::Dead);
    shard.voters.iter().filter(lives).count() > shard.voters.len() / 2
}

impl View {
    /// Begins a step: a replica's move is under way until [`View::finish`], a leadership is handed over at once.
    pub fn begin(&mut self, step: &Step) {
        let Some(shard) = self.shards.get_mut(&step.shard) else { return };
        match step.change {
            Change::Leader => shard.leader = Some(step.to),
            Change::Replica => {
                shard.wanted.iter_mut().filter(|node| **node == step.from).for_each(|node| *node = step.to)
            }
        }
    }

    /// Ends a shard's move: those who shall vote do. A leader that has left is followed by the newcomer.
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
