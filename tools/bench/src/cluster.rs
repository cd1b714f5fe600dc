//! The balancer on paper: 100 nodes in five zones, 100,000 shards of skewed size and load, and what happens to them.
//!
//! Each node pulls two replicas at once, at 64 MiB a second each, and the balancer is asked every minute. Only the bytes are
//! not there.

use std::{
    collections::{BTreeMap, BTreeSet, VecDeque},
    fmt,
    time::Instant,
};

use galoo_cluster::balance::{Change, Hysteresis, Limits, NodeLoad, NodeState, ShardLoad, View, balance};
use galoo_proto::{GameId, NodeId, ShardId};
use serde::Serialize;

/// What a node pulls in a minute.
const PULL_BYTES_PER_MINUTE: u64 = 60 * 2 * (64 << 20);
/// Enough moves for a minute.
const LIMITS: Limits = Limits {
    moves_max: 10_000,
    moves_to_node_max: 30,
    leads_max: 1_000,
    uneven_percent: 20,
    even_percent: 5,
    bytes_min: 8 << 30,
    home_bytes_max: 256 << 30,
};
/// No chapter of the story takes longer.
const MINUTES_MAX: u64 = 48 * 60;

/// How large the cluster is.
#[derive(Clone, Copy, clap::Args)]
pub struct Size {
    /// Nodes, dealt over five zones
    #[arg(long, default_value_t = 100)]
    nodes: u64,
    /// Shards with three replicas each
    #[arg(long, default_value_t = 100_000)]
    shards: u64,
    /// Games, of which the first is the largest
    #[arg(long, default_value_t = 1_000)]
    games: u64,
}

/// What has happened in a chapter of the story, and how the cluster looks.
#[derive(Clone, Debug, Default, Serialize)]
pub struct Figures {
    /// Minutes since the chapter began.
    pub minute: u64,
    /// Moves under way.
    pub moving: usize,
    /// Moves so far.
    pub moves: u64,
    /// Their bytes.
    pub moved_gib: u64,
    /// Leaderships handed over.
    pub leads: u64,
    /// The most bytes that a live node has, by the mean.
    pub bytes: f64,
    /// The largest load that a live node leads, by the mean.
    pub load: f64,
    /// Replicas on nodes that are dead or drained, and those that share their zone with one before them.
    pub misplaced: usize,
    /// Games of which no live node has every shard.
    pub scattered: usize,
    /// Milliseconds of the slowest call.
    pub call_ms: f64,
}

const HEADING: &str = "minute  moving   moves     GiB   leads   bytes    load  misplaced  scattered  call, ms";

impl fmt::Display for Figures {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Self { minute, moving, moves, moved_gib, leads, bytes, load, misplaced, scattered, call_ms } = self;
        write!(
            f,
            "{minute:6}{moving:8}{moves:8}{moved_gib:8}{leads:8}{bytes:8.2}{load:8.2}{misplaced:11}{scattered:11}{call_ms:10.0}"
        )
    }
}

struct SimulatedCluster {
    view: View,
    hysteresis: Hysteresis,
    /// The shards that move to each node, and what of them is not there yet, in order.
    moving: BTreeMap<NodeId, VecDeque<(ShardId, u64)>>,
    seed: u64,
    prints: bool,
}

/// Tells the story and returns what each chapter ended with; prints it on the way if asked to.
pub fn run(size: Size, prints: bool) -> Vec<(String, Figures)> {
    let mut paper = SimulatedCluster::new(size, prints);
    let mut chapters = Vec::new();
    let mut chapter = |paper: &mut SimulatedCluster, name: String| {
        let figures = paper.rest(&name);
        chapters.push((name, figures));
    };
    chapter(&mut paper, format!("{} shards were dealt in turn to {} nodes", size.shards, size.nodes));
    let added = size.nodes / 10;
    (1..=added).for_each(|node| paper.add_node(size.nodes + node));
    chapter(&mut paper, format!("{added} nodes are added"));
    paper.set(NodeId(7), NodeState::Dead);
    chapter(&mut paper, "n7 dies".to_owned());
    let in_zone = paper.view.nodes.iter().filter(|(_, node)| node.zone == "1");
    for node in in_zone.map(|(id, _)| *id).collect::<Vec<_>>() {
        paper.set(node, NodeState::Draining);
        chapter(&mut paper, format!("{node} is drained, as all of zone 1 will be"));
    }
    for _ in 0..10 {
        paper.drift();
        chapter(&mut paper, "each size and load drifts by up to 10 %".to_owned());
    }
    chapters
}

impl SimulatedCluster {
    fn new(size: Size, prints: bool) -> Self {
        let (view, hysteresis, moving) = (View::default(), Hysteresis::default(), BTreeMap::new());
        let mut paper = Self { view, hysteresis, moving, seed: 1, prints };
        (1..=size.nodes).for_each(|node| paper.add_node(node));
        for shard in 0..size.shards {
            // The square makes low numbers likely: game 1 of 1,000 has 800 of 100,000 shards, the last has few.
            let game = GameId(paper.chance(size.games) * paper.chance(size.games) / size.games + 1);
            let voters: Vec<NodeId> = (0..3).map(|replica| NodeId((shard + replica) % size.nodes + 1)).collect();
            let (bytes, load) = (paper.skewed(256 << 20), paper.skewed(100));
            let (wanted, leader) = (voters.clone(), voters.first().copied());
            let shard = ShardId(shard + 2);
            paper.view.shards.insert(shard, ShardLoad { game, voters, wanted, leader, bytes, load });
        }
        paper
    }

    /// A number below `end`, by an xorshift: the same story each time.
    fn chance(&mut self, end: u64) -> u64 {
        self.seed ^= self.seed << 13;
        self.seed ^= self.seed >> 7;
        self.seed ^= self.seed << 17;
        self.seed % end
    }

    /// A number around `mean`: most are smaller, one in a hundred is ten times as large.
    fn skewed(&mut self, mean: u64) -> u64 {
        let usual = self.chance(mean * 9 / 5);
        if self.chance(100) == 0 { 10 * mean } else { usual }
    }

    fn add_node(&mut self, node: u64) {
        let load = NodeLoad { zone: (node % 5).to_string(), state: NodeState::Live, bytes_free: 4 << 40, slow: false };
        self.view.nodes.insert(NodeId(node), load);
    }

    fn set(&mut self, node: NodeId, state: NodeState) {
        self.view.nodes.entry(node).and_modify(|node| node.state = state);
    }

    fn drift(&mut self) {
        let mut shards = std::mem::take(&mut self.view.shards);
        for shard in shards.values_mut() {
            shard.bytes = shard.bytes * (90 + self.chance(21)) / 100;
            shard.load = shard.load * (90 + self.chance(21)) / 100;
        }
        self.view.shards = shards;
    }

    /// Lets the cluster come to rest.
    fn rest(&mut self, name: &str) -> Figures {
        let (mut figures, mut bytes, mut line_at) = (Figures::default(), 0, 0);
        if self.prints {
            eprintln!("\n{name}\n{HEADING}");
        }
        loop {
            let asked = Instant::now();
            let steps = balance(&self.view, &LIMITS, &mut self.hysteresis);
            figures.call_ms = figures.call_ms.max(asked.elapsed().as_secs_f64() * 1e3);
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
            self.pull();
        }
    }

    fn pull(&mut self) {
        for moving in self.moving.values_mut() {
            let mut room = PULL_BYTES_PER_MINUTE;
            while let Some((shard, left)) = moving.front_mut() {
                let pulled = room.min(*left);
                (*left, room) = (*left - pulled, room - pulled);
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
        let mut whole: BTreeMap<GameId, BTreeSet<NodeId>> = BTreeMap::new();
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
            whole.entry(shard.game).or_insert_with(|| live().collect()).retain(|node| shard.voters.contains(node));
        }
        let max_by_mean = |of: &BTreeMap<NodeId, u64>| {
            let (max, sum) = (of.values().max().copied().unwrap_or(0), of.values().sum::<u64>());
            max as f64 * live().count() as f64 / sum.max(1) as f64
        };
        (figures.bytes, figures.load) = (max_by_mean(&bytes), max_by_mean(&load));
        figures.scattered = whole.values().filter(|nodes| nodes.is_empty()).count();
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_cluster_comes_to_rest_and_stays_there() {
        let chapters = run(Size { nodes: 20, shards: 2_000, games: 50 }, false);
        for (name, figures) in &chapters {
            assert_eq!((figures.misplaced, figures.scattered), (0, 0), "{name}: {figures:?}");
            assert!(figures.bytes < 1.15 && figures.load < 1.15, "{name}: {figures:?}");
            assert!(!name.contains("drifts") || figures.moves + figures.leads == 0, "{name}: {figures:?}");
        }
        let moves: u64 = chapters.iter().map(|(_, figures)| figures.moves).sum();
        assert!(moves > 2_000, "too little happened: {moves} moves");
    }
}
