//! Runs the balancer on a model cluster, by default 100 nodes in five zones with 100,000 shards of skewed size and
//! load.
//!
//! Each node receives two replicas at a time at 64 MiB/s each, and the balancer runs once per simulated minute. The
//! balancer is the production code, but no data is moved.

use std::{
    collections::{BTreeMap, BTreeSet, VecDeque},
    fmt,
    time::Instant,
};

use galoo_cluster::balance::{Change, Hysteresis, Limits, NodeLoad, NodeState, ShardLoad, View, balance};
use galoo_proto::{GameId, NodeId, ShardId};
use serde::Serialize;

/// Bytes that a node can receive per minute.
const TRANSFER_BYTES_PER_MINUTE: u64 = 60 * 2 * (64 << 20);
/// Limits that allow enough moves to fill a minute.
const LIMITS: Limits = Limits {
    moves_max: 10_000,
    moves_to_node_max: 30,
    leads_max: 1_000,
    uneven_percent: 20,
    even_percent: 5,
    bytes_min: 8 << 30,
};
/// Time limit for each phase, in simulated minutes.
const MINUTES_MAX: u64 = 48 * 60;

/// The size of the model cluster.
#[derive(Clone, Copy, clap::Args)]
pub struct Size {
    /// Number of nodes, spread over five zones
    #[arg(long, default_value_t = 100)]
    nodes: u64,
    /// Number of shards, with three replicas each
    #[arg(long, default_value_t = 100_000)]
    shards: u64,
    /// Number of games; the first is the largest
    #[arg(long, default_value_t = 1_000)]
    games: u64,
}

/// The work done in one phase, and the resulting state of the cluster.
#[derive(Clone, Debug, Default, Serialize)]
pub struct Figures {
    /// Minutes since the phase began.
    pub minute: u64,
    /// Replica moves in progress.
    pub moving: usize,
    /// Replica moves started so far.
    pub moves: u64,
    /// Total size of the started moves, in GiB.
    pub moved_gib: u64,
    /// Leadership transfers.
    pub leads: u64,
    /// Bytes on the fullest live node, divided by the mean.
    pub bytes: f64,
    /// Leader load on the busiest node, divided by the mean over live nodes.
    pub load: f64,
    /// Replicas that are on a dead or draining node, or in the same zone as an earlier replica of their shard.
    pub misplaced: usize,
    /// Duration of the slowest balancer call, in milliseconds.
    pub call_ms: f64,
}

const HEADING: &str = "minute  moving   moves     GiB   leads   bytes    load  misplaced  call, ms";

impl fmt::Display for Figures {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Self { minute, moving, moves, moved_gib, leads, bytes, load, misplaced, call_ms } = self;
        write!(
            f,
            "{minute:6}{moving:8}{moves:8}{moved_gib:8}{leads:8}{bytes:8.2}{load:8.2}{misplaced:11}{call_ms:10.0}"
        )
    }
}

struct SimulatedCluster {
    view: View,
    hysteresis: Hysteresis,
    /// Per target node, the queue of incoming shards with their remaining bytes.
    moving: BTreeMap<NodeId, VecDeque<(ShardId, u64)>>,
    seed: u64,
    prints: bool,
}

/// Runs all phases and returns the final figures of each. With `prints`, also writes progress to standard error.
pub fn run(size: Size, prints: bool) -> Vec<(String, Figures)> {
    let mut cluster = SimulatedCluster::new(size, prints);
    let mut chapters = Vec::new();
    let mut phase = |cluster: &mut SimulatedCluster, name: String| {
        let figures = cluster.run_until_stable(&name);
        chapters.push((name, figures));
    };
    phase(&mut cluster, format!("{} shards were assigned round-robin to {} nodes", size.shards, size.nodes));
    let added = size.nodes / 10;
    (1..=added).for_each(|node| cluster.add_node(size.nodes + node));
    phase(&mut cluster, format!("{added} nodes are added"));
    cluster.set(NodeId(7), NodeState::Dead);
    phase(&mut cluster, "n7 dies".to_owned());
    let in_zone = cluster.view.nodes.iter().filter(|(_, node)| node.zone == "1");
    for node in in_zone.map(|(id, _)| *id).collect::<Vec<_>>() {
        cluster.set(node, NodeState::Draining);
        phase(&mut cluster, format!("{node} is drained, as all of zone 1 will be"));
    }
    for _ in 0..10 {
        cluster.drift();
        phase(&mut cluster, "each size and load drifts by up to 10 %".to_owned());
    }
    chapters
}

impl SimulatedCluster {
    fn new(size: Size, prints: bool) -> Self {
        let (view, hysteresis, moving) = (View::default(), Hysteresis::default(), BTreeMap::new());
        let mut cluster = Self { view, hysteresis, moving, seed: 1, prints };
        (1..=size.nodes).for_each(|node| cluster.add_node(node));
        for shard in 0..size.shards {
            // The product of two draws favours low ids: game 1 of 1,000 has 800 of 100,000 shards, and the last has
            // few.
            let game = GameId(cluster.random_below(size.games) * cluster.random_below(size.games) / size.games + 1);
            let voters: Vec<NodeId> = (0..3).map(|replica| NodeId((shard + replica) % size.nodes + 1)).collect();
            let (bytes, load) = (cluster.skewed(256 << 20), cluster.skewed(100));
            let (wanted, leader) = (voters.clone(), voters.first().copied());
            let shard = ShardId(shard + 2);
            cluster.view.shards.insert(shard, ShardLoad { game, voters, wanted, leader, bytes, load });
        }
        cluster
    }

    /// Returns a number in `0..end` from a xorshift generator with a fixed seed.
    fn random_below(&mut self, end: u64) -> u64 {
        self.seed ^= self.seed << 13;
        self.seed ^= self.seed >> 7;
        self.seed ^= self.seed << 17;
        self.seed % end
    }

    /// Returns a number that averages about `mean`. Most are smaller, and 1% are ten times as large.
    fn skewed(&mut self, mean: u64) -> u64 {
        let usual = self.random_below(mean * 9 / 5);
        if self.random_below(100) == 0 { 10 * mean } else { usual }
    }

    fn add_node(&mut self, node: u64) {
        let load = NodeLoad { zone: (node % 5).to_string(), bytes_free: 4 << 40, ..NodeLoad::default() };
        self.view.nodes.insert(NodeId(node), load);
    }

    fn set(&mut self, node: NodeId, state: NodeState) {
        self.view.nodes.entry(node).and_modify(|node| node.state = state);
    }

    fn drift(&mut self) {
        let mut shards = std::mem::take(&mut self.view.shards);
        for shard in shards.values_mut() {
            shard.bytes = shard.bytes * (90 + self.random_below(21)) / 100;
            shard.load = shard.load * (90 + self.random_below(21)) / 100;
        }
        self.view.shards = shards;
    }

    /// Runs the balancer until it plans no more steps and all moves have finished.
    fn run_until_stable(&mut self, name: &str) -> Figures {
        let (mut figures, mut bytes, mut line_at) = (Figures::default(), 0, 0);
        if self.prints {
            eprintln!("\n{name}\n{HEADING}");
        }
        loop {
            let started = Instant::now();
            let steps = balance(&self.view, &LIMITS, &mut self.hysteresis);
            figures.call_ms = figures.call_ms.max(started.elapsed().as_secs_f64() * 1e3);
            for step in &steps {
                self.view.begin(step);
                if step.change == Change::Leader {
                    figures.leads += 1;
                    continue;
                }
                let size = self.view.shards[&step.shard].bytes;
                self.moving.entry(step.to).or_default().push_back((step.shard, size));
                figures.moves += 1;
                bytes += size;
            }
            figures.moving = self.moving.values().map(VecDeque::len).sum();
            figures.moved_gib = bytes >> 30;
            let is_over = steps.is_empty() && figures.moving == 0;
            if is_over || self.prints && figures.minute >= line_at {
                self.look(&mut figures);
                line_at = (2 * figures.minute).max(15);
                if self.prints {
                    eprintln!("{figures}");
                }
            }
            if is_over {
                return figures;
            }
            figures.minute += 1;
            assert!(figures.minute < MINUTES_MAX, "{name}: not converged after {MINUTES_MAX} minutes");
            self.transfer_snapshots();
        }
    }

    fn transfer_snapshots(&mut self) {
        for moving in self.moving.values_mut() {
            let mut budget = TRANSFER_BYTES_PER_MINUTE;
            while let Some((shard, left)) = moving.front_mut() {
                let transferred = budget.min(*left);
                (*left, budget) = (*left - transferred, budget - transferred);
                if *left > 0 {
                    break;
                }
                self.view.finish(*shard);
                moving.pop_front();
            }
        }
    }

    fn look(&self, figures: &mut Figures) {
        let live = || self.view.nodes.iter().filter(|(_, node)| node.state == NodeState::Live).map(|(id, _)| *id);
        let (mut bytes, mut load) = (live().map(|node| (node, 0)).collect::<BTreeMap<_, _>>(), BTreeMap::new());
        figures.misplaced = 0;
        for shard in self.view.shards.values() {
            let mut zones = BTreeSet::new();
            for node in &shard.voters {
                figures.misplaced +=
                    usize::from(!zones.insert(&self.view.nodes[node].zone) || !bytes.contains_key(node));
                bytes.entry(*node).and_modify(|bytes| *bytes += shard.bytes);
            }
            if let Some(leader) = shard.leader {
                *load.entry(leader).or_default() += shard.load;
            }
        }
        let max_by_mean = |of: &BTreeMap<NodeId, u64>| {
            let (max, sum) = (of.values().max().copied().unwrap_or(0), of.values().sum::<u64>());
            max as f64 * live().count() as f64 / sum.max(1) as f64
        };
        (figures.bytes, figures.load) = (max_by_mean(&bytes), max_by_mean(&load));
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_balancer_converges_and_stays_stable() {
        let chapters = run(Size { nodes: 20, shards: 2_000, games: 50 }, false);
        for (name, figures) in &chapters {
            assert_eq!(figures.misplaced, 0, "{name}: {figures:?}");
            assert!(figures.bytes < 1.15 && figures.load < 1.15, "{name}: {figures:?}");
            assert!(!name.contains("drifts") || figures.moves + figures.leads == 0, "{name}: {figures:?}");
        }
        let moves: u64 = chapters.iter().map(|(_, figures)| figures.moves).sum();
        assert!(moves > 2_000, "too little happened: {moves} moves");
    }
}
