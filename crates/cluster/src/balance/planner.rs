//! The balancer's planner: a cluster view with per-node totals, which it keeps up to date as it chooses steps.

use std::{cmp::Ordering, collections::BTreeSet};

use galoo_proto::{NodeId, ShardId};

use super::{Change, Limits, NodeLoad, NodeState, ShardLoad, Step, View, has_majority};

/// An index into `Planner::nodes`.
type NodeIndex = usize;

/// Either `[bytes, replica count]` or `[load, leadership count]`, each as a fraction of the average per live node.
type Weight = [f64; 2];

pub(super) struct Planner<'a> {
    limits: &'a Limits,
    nodes: Vec<Node<'a>>,
    /// The live nodes of each zone.
    zones: Vec<Vec<NodeIndex>>,
    shards: Vec<Shard<'a>>,
    stalled: &'a BTreeSet<(ShardId, NodeId)>,
    /// The minimum of each replica weight component over all live nodes.
    least: Weight,
    /// The replica weight of the live node with the smallest sum of both components.
    emptiest: Weight,
}

struct Node<'a> {
    id: NodeId,
    view: &'a NodeLoad,
    zone: usize,
    /// The weight of the node's replicas, including incoming ones.
    replicas: Weight,
    /// The weight of the node's leaderships.
    leaderships: Weight,
    /// The free bytes that remain once the incoming replicas have arrived.
    bytes_free: u64,
    /// The number of incoming replicas.
    arriving: usize,
}

struct Shard<'a> {
    id: ShardId,
    view: &'a ShardLoad,
    /// The zone that the shard's game prefers for its leaders.
    leader_zone: Option<usize>,
    /// The nodes of the target replicas. Empty if the shard has no quorum, so that it is never moved.
    replicas: Vec<NodeIndex>,
    /// The destination of a move in progress.
    arriving: Option<NodeIndex>,
    /// The weight of each replica.
    replica: Weight,
    /// The weight of the leadership.
    leadership: Weight,
}

/// The amount by which a move lowers each term of the cost, most important first.
#[derive(Clone, Copy, Debug, Default, PartialEq, PartialOrd)]
struct Gain {
    dead: i32,
    draining: i32,
    zones: i32,
    leader_zone: i32,
    even: f64,
}

/// The reasons against a node as a shard's leader, most important first.
///
/// A node moves its leaderships itself if it has lost links. That term comes first, so that none is moved back.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
struct Handicap {
    lost_links: usize,
    is_unwell: bool,
    is_outside_zone: bool,
    is_distant: bool,
}

/// A possible step.
#[derive(Clone, Copy)]
struct Candidate {
    gain: Gain,
    from: NodeIndex,
    to: NodeIndex,
}

/// Returns the gain in evenness from moving `weight` between two nodes: half the reduction in the sum of squares.
fn evened(weight: Weight, from: Weight, to: Weight) -> f64 {
    (0..2).map(|kind| weight[kind] * (from[kind] - to[kind] - weight[kind])).sum()
}

/// Adds `weight` to `sum`, or subtracts it if `sign` is -1.
fn add(sum: &mut Weight, sign: f64, weight: Weight) {
    for kind in 0..2 {
        sum[kind] += sign * weight[kind];
    }
}

fn node_index(nodes: &[Node], id: NodeId) -> Option<NodeIndex> {
    nodes.binary_search_by_key(&id, |node| node.id).ok()
}

impl<'a> Planner<'a> {
    pub(super) fn new(view: &'a View, limits: &'a Limits) -> Self {
        let mut zones: Vec<&str> = view.nodes.values().map(|node| node.zone.as_str()).collect();
        zones.sort_unstable();
        zones.dedup();
        let node = |(id, view): (&NodeId, &'a NodeLoad)| Node {
            id: *id,
            view,
            zone: zones.partition_point(|zone| *zone < view.zone.as_str()),
            replicas: [0.0; 2],
            leaderships: [0.0; 2],
            bytes_free: view.bytes_free,
            arriving: 0,
        };
        let nodes: Vec<Node> = view.nodes.iter().map(node).collect();
        let mut planner = Self {
            limits,
            nodes,
            zones: vec![Vec::new(); zones.len()],
            shards: Vec::new(),
            stalled: &view.stalled,
            least: [0.0; 2],
            emptiest: [0.0; 2],
        };
        for (index, node) in planner.nodes.iter().enumerate().filter(|(_, node)| node.view.state == NodeState::Live) {
            planner.zones[node.zone].push(index);
        }
        let live = planner.zones.iter().flatten().count();
        let part = |sum: f64| live as f64 / sum.max(1.0);
        let replicas = || view.shards.values().map(|shard| shard.wanted.len() as f64);
        let bytes: f64 = view.shards.values().zip(replicas()).map(|(shard, count)| shard.bytes as f64 * count).sum();
        let bytes = part(bytes.max(limits.bytes_min as f64 * live as f64));
        let load = part(view.shards.values().map(|shard| shard.load as f64).sum());
        let (replica, leadership) = (part(replicas().sum()), part(view.shards.len() as f64));
        for (id, shard) in &view.shards {
            let preferred = view.leader_zones.get(&shard.game);
            let leader_zone = preferred.and_then(|zone| zones.binary_search(&zone.as_str()).ok());
            let replica = [shard.bytes as f64 * bytes, replica];
            let leadership = [shard.load as f64 * load, leadership];
            planner.push(
                Shard { id: *id, view: shard, leader_zone, replicas: Vec::new(), arriving: None, replica, leadership },
                view,
            );
        }
        let carried = || planner.zones.iter().flatten().map(|index| planner.nodes[*index].replicas);
        let least = carried().reduce(|a, b| [a[0].min(b[0]), a[1].min(b[1])]).unwrap_or_default();
        let emptiest = carried().min_by(|a, b| (a[0] + a[1]).total_cmp(&(b[0] + b[1]))).unwrap_or_default();
        (planner.least, planner.emptiest) = (least, emptiest);
        planner
    }

    fn push(&mut self, mut shard: Shard<'a>, view: &View) {
        for node in &shard.view.wanted {
            let Some(index) = node_index(&self.nodes, *node) else { continue };
            let is_resident = shard.view.voters.contains(node);
            let node = &mut self.nodes[index];
            add(&mut node.replicas, 1.0, shard.replica);
            if !is_resident {
                node.arriving += 1;
                node.bytes_free = node.bytes_free.saturating_sub(shard.view.bytes);
                shard.arriving = Some(index);
            }
            shard.replicas.push(index);
        }
        if let Some(leader) = shard.view.leader.and_then(|leader| node_index(&self.nodes, leader)) {
            add(&mut self.nodes[leader].leaderships, 1.0, shard.leadership);
        }
        if !has_majority(view, shard.view) {
            shard.replicas.clear();
        }
        self.shards.push(shard);
    }

    /// Returns whether the gain `evened` justifies a step. The threshold is lower while rebalancing is under way.
    fn is_uneven(&self, evened: f64, weight: Weight, is_under_way: bool) -> bool {
        let percent = if is_under_way { self.limits.even_percent } else { self.limits.uneven_percent };
        evened > 0.0 && evened >= (weight[0] + weight[1]) * f64::from(percent) / 100.0
    }

    /// Returns the indexes of the shards that have a gain, largest gain first.
    fn ranked(&self, gain: impl Fn(&Shard) -> Option<Gain>) -> Vec<usize> {
        let gains = self.shards.iter().enumerate().filter_map(|(index, shard)| Some((gain(shard)?, index)));
        let mut gains: Vec<_> = gains.collect();
        gains.sort_by(|(a, _), (b, _)| b.partial_cmp(a).unwrap_or(Ordering::Equal));
        gains.into_iter().map(|(_, index)| index).collect()
    }

    pub(super) fn move_replicas(&mut self, is_under_way: &mut bool) -> Vec<Step> {
        let was_under_way = *is_under_way;
        // A move to a node that is down makes no progress.
        let arrives = |index: &NodeIndex| self.is_up(*index);
        let mut moving = self.shards.iter().filter(|shard| shard.arriving.as_ref().is_some_and(arrives)).count();
        *is_under_way &= moving > 0;
        let live = self.zones.iter().flatten().count();
        let moves_max = self.limits.moves_max.min(live.saturating_mul(self.limits.moves_to_node_max));
        let (mut steps, mut waiting) = (Vec::new(), 0);
        for shard in self.ranked(|shard| self.estimate_gain(shard, was_under_way)) {
            // If this many rebalancing moves are waiting, the emptiest nodes are busy. Leave the rest to the next call.
            if moving >= moves_max || waiting > moves_max {
                break;
            }
            let Some(choice) = self.best_move(&self.shards[shard], was_under_way) else { continue };
            let is_only_even = choice.gain.is_only_even();
            if self.nodes[choice.to].arriving < self.limits.moves_to_node_max {
                *is_under_way |= is_only_even;
                moving += 1;
                steps.push(self.take(shard, choice));
            } else {
                waiting += usize::from(is_only_even);
            }
        }
        steps
    }

    /// Estimates the gain from moving a replica of `shard`. It is `None` for most shards of a balanced cluster.
    ///
    /// If only evenness can improve, the estimate uses the emptiest node instead of examining all nodes.
    fn estimate_gain(&self, shard: &Shard, was_under_way: bool) -> Option<Gain> {
        let in_zone = |zone| shard.replicas.iter().filter(|index| self.nodes[**index].zone == zone).count();
        let zones = (0..self.zones.len()).filter(|zone| !self.zones[*zone].is_empty());
        let fewest = zones.map(in_zone).min().unwrap_or(0);
        let is_well_located = |index: &NodeIndex| {
            let node = &self.nodes[*index];
            node.view.state == NodeState::Live && in_zone(node.zone) <= fewest + 1
        };
        if !shard.replicas.iter().all(is_well_located) || shard.leader_zone.is_some_and(|zone| in_zone(zone) == 0) {
            return self.best_move(shard, was_under_way).map(|choice| choice.gain);
        }
        let free = || shard.replicas.iter().filter(|from| self.is_free(shard, **from)).map(|from| &self.nodes[*from]);
        let even = |to: Weight| free().map(|from| evened(shard.replica, from.replicas, to)).reduce(f64::max);
        let is_worth_a_look = self.is_uneven(even(self.least)?, shard.replica, was_under_way);
        is_worth_a_look.then_some(Gain { even: even(self.emptiest)?, ..Gain::default() })
    }

    fn is_up(&self, index: NodeIndex) -> bool {
        self.nodes[index].view.state.is_up()
    }

    /// Counts the shard's target replicas on nodes that are down.
    fn replicas_down(&self, shard: &Shard) -> usize {
        shard.replicas.iter().filter(|index| !self.is_up(**index)).count()
    }

    /// Returns a running voter that the shard's move in progress would remove.
    fn departing(&self, shard: &Shard) -> Option<NodeIndex> {
        let mut voters = shard.view.voters.iter().filter_map(|node| node_index(&self.nodes, *node));
        voters.find(|voter| !shard.replicas.contains(voter) && self.is_up(*voter))
    }

    /// Returns whether the shard's replica on `from` may move.
    fn is_free(&self, shard: &Shard, from: NodeIndex) -> bool {
        match shard.arriving {
            // A move in progress is redirected only if it cannot succeed.
            Some(arriving) => from == arriving && self.nodes[arriving].view.state == NodeState::Dead,
            None if self.replicas_down(shard) > 0 => self.nodes[from].view.state == NodeState::Dead,
            None => true,
        }
    }

    /// Returns the best move of one of the shard's replicas, if any is worthwhile.
    fn best_move(&self, shard: &Shard, was_under_way: bool) -> Option<Candidate> {
        let takes = |to: &NodeIndex| !shard.replicas.contains(to) && self.nodes[*to].bytes_free >= shard.view.bytes;
        let lightest = |zone: &Vec<NodeIndex>| {
            let even = |to: NodeIndex| (evened(shard.replica, [0.0; 2], self.nodes[to].replicas), to);
            let evens = zone.iter().copied().filter(takes).map(even);
            evens.reduce(|best, next| if next.0 > best.0 { next } else { best }).map(|(_, to)| to)
        };
        let targets: Vec<NodeIndex> = match self.departing(shard) {
            // The destination and another replica are down. Revert the move, so that no running replica is removed.
            Some(departing) if self.replicas_down(shard) > 1 => vec![departing],
            _ => self.zones.iter().filter_map(lightest).collect(),
        };
        let choices = shard.replicas.iter().filter(|from| self.is_free(shard, **from)).flat_map(|from| {
            targets.iter().map(|to| Candidate { gain: self.gain(shard, *from, *to), from: *from, to: *to })
        });
        let is_worth_it = |Candidate { gain, .. }: &Candidate| match gain.is_only_even() {
            true => self.is_uneven(gain.even, shard.replica, was_under_way),
            false => *gain > Gain::default(),
        };
        choices.filter(is_worth_it).reduce(|best, choice| if choice.gain > best.gain { choice } else { best })
    }

    fn gain(&self, shard: &Shard, from: NodeIndex, to: NodeIndex) -> Gain {
        let (source, target) = (&self.nodes[from], &self.nodes[to]);
        let others_in = |zone| {
            shard.replicas.iter().filter(|replica| **replica != from && self.nodes[**replica].zone == zone).count()
                as i32
        };
        let is_only_leader_zone = |zone| i32::from(shard.leader_zone == Some(zone) && others_in(zone) == 0);
        Gain {
            dead: i32::from(source.view.state == NodeState::Dead),
            draining: i32::from(matches!(source.view.state, NodeState::Draining | NodeState::Full)),
            zones: others_in(source.zone) - others_in(target.zone),
            leader_zone: is_only_leader_zone(target.zone) - is_only_leader_zone(source.zone),
            even: evened(shard.replica, source.replicas, target.replicas),
        }
    }

    /// Turns a candidate into a step and updates the totals as if the move had completed.
    fn take(&mut self, shard: usize, Candidate { gain, from, to }: Candidate) -> Step {
        let reason = self.reason(shard, gain, from, to);
        let shard = &mut self.shards[shard];
        shard.replicas.iter_mut().filter(|index| **index == from).for_each(|index| *index = to);
        shard.arriving = Some(to);
        add(&mut self.nodes[from].replicas, -1.0, shard.replica);
        add(&mut self.nodes[to].replicas, 1.0, shard.replica);
        self.nodes[to].arriving += 1;
        self.nodes[to].bytes_free = self.nodes[to].bytes_free.saturating_sub(shard.view.bytes);
        Step { change: Change::Replica, shard: shard.id, from: self.nodes[from].id, to: self.nodes[to].id, reason }
    }

    fn reason(&self, shard: usize, gain: Gain, from: NodeIndex, to: NodeIndex) -> String {
        let shard = &self.shards[shard];
        let source = &self.nodes[from];
        let target = &self.nodes[to];
        if gain.dead > 0 {
            format!("{} is dead", source.id)
        } else if gain.draining > 0 {
            unwell_reason(source)
        } else if gain.zones > 0 {
            format!("zone {} has fewer replicas than {}", target.view.zone, source.view.zone)
        } else if gain.leader_zone > 0 {
            zone_reason(shard, target)
        } else {
            compare(source, target, |node| node.replicas, shard.replica, ["bytes", "replicas"])
        }
    }

    pub(super) fn move_leaders(&mut self, is_under_way: &mut bool) -> Vec<Step> {
        // A replica that moves takes its leadership along, wherever that leaves the load. Rebalancing therefore lasts
        // until after the moves, or the leaders could end just below the threshold at which it starts.
        let is_moving = self.shards.iter().any(|shard| shard.arriving.is_some_and(|to| self.is_up(to)));
        let was_under_way = std::mem::replace(is_under_way, is_moving);
        let mut steps = Vec::new();
        for shard in self.ranked(|shard| Some(self.best_leader(shard, was_under_way)?.gain)) {
            if steps.len() >= self.limits.leads_max {
                break;
            }
            let Some(Candidate { gain, from, to }) = self.best_leader(&self.shards[shard], was_under_way) else {
                continue;
            };
            *is_under_way |= gain.is_only_even();
            let source = &self.nodes[from];
            let target = &self.nodes[to];
            let shard = &self.shards[shard];
            let (before, after) = (self.handicap(shard, from), self.handicap(shard, to));
            let reason = if after.lost_links < before.lost_links {
                format!("{} cannot reach every node", source.id)
            } else if before.is_unwell {
                unwell_reason(source)
            } else if before.is_outside_zone && !after.is_outside_zone {
                zone_reason(shard, target)
            } else if before.is_distant && !after.is_distant {
                format!("{} is far from the other nodes", source.id)
            } else {
                compare(source, target, |node| node.leaderships, shard.leadership, ["load", "leaderships"])
            };
            steps.push(Step { change: Change::Leader, shard: shard.id, from: source.id, to: target.id, reason });
            let leadership = shard.leadership;
            add(&mut self.nodes[from].leaderships, -1.0, leadership);
            add(&mut self.nodes[to].leaderships, 1.0, leadership);
        }
        steps
    }

    /// Returns the best leadership transfer for a shard, if any is worthwhile. There is none while a replica is moving.
    fn best_leader(&self, shard: &Shard, was_under_way: bool) -> Option<Candidate> {
        let from = shard
            .view
            .leader
            .filter(|_| shard.arriving.is_none())
            .and_then(|leader| node_index(&self.nodes, leader))?;
        // A leader without free space would reject writes, and a transfer to a lagging replica pauses them.
        let can_lead = |to: &NodeIndex| {
            let node = &self.nodes[*to];
            !self.handicap(shard, *to).is_unwell
                && node.view.bytes_free > 0
                && !self.stalled.contains(&(shard.id, node.id))
        };
        let others = shard.replicas.iter().copied().filter(|to| *to != from && can_lead(to));
        let even = |to: &NodeIndex| evened(shard.leadership, self.nodes[from].leaderships, self.nodes[*to].leaderships);
        let by_handicap = |a: &NodeIndex, b: &NodeIndex| self.handicap(shard, *a).cmp(&self.handicap(shard, *b));
        let to = others.min_by(|a, b| by_handicap(a, b).then(even(b).total_cmp(&even(a))))?;

        let is_worth_it = match by_handicap(&to, &from) {
            Ordering::Less => true,
            Ordering::Equal => self.is_uneven(even(&to), shard.leadership, was_under_way),
            Ordering::Greater => false,
        };
        let gain = Gain { draining: i32::from(by_handicap(&to, &from).is_lt()), even: even(&to), ..Gain::default() };
        // If the leader is down, the other replicas elect a new one themselves.
        (is_worth_it && self.is_up(from)).then_some(Candidate { gain, from, to })
    }

    fn handicap(&self, shard: &Shard, index: NodeIndex) -> Handicap {
        let node = &self.nodes[index];
        Handicap {
            lost_links: node.view.lost_links,
            is_unwell: node.view.state != NodeState::Live || node.view.slow,
            is_outside_zone: shard.leader_zone.is_some_and(|zone| zone != node.zone),
            is_distant: node.view.is_distant,
        }
    }
}

fn unwell_reason(node: &Node) -> String {
    match node.view.state {
        NodeState::Draining => format!("{} is draining", node.id),
        NodeState::Full => format!("the disk of {} is full", node.id),
        NodeState::Live | NodeState::Unreachable | NodeState::Dead => format!("{} is slow", node.id),
    }
}

fn zone_reason(shard: &Shard, target: &Node) -> String {
    format!("game {} prefers zone {} for its leaders", shard.view.game, target.view.zone)
}

impl Gain {
    /// Returns whether evenness is the only term that changes.
    fn is_only_even(&self) -> bool {
        Gain { even: 0.0, ..*self } == Gain::default()
    }
}

/// Formats a step's reason, using the weight component in which `target` is furthest below `source`.
fn compare(source: &Node, target: &Node, of: fn(&Node) -> Weight, weight: Weight, names: [&str; 2]) -> String {
    let (more, less) = (of(source), of(target));
    let kind = usize::from(weight[1] * (more[1] - less[1]) > weight[0] * (more[0] - less[0]));
    format!("{} has {:.0} % of {}'s {}", target.id, (100.0 * less[kind] / more[kind]).abs(), source.id, names[kind])
}
