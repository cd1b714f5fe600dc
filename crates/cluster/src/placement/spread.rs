//! Chooses the nodes of a Raft group. Creation, restore, changes of the replica count and the meta group all use it.
//!
//! A choice prefers live nodes to unreachable ones, and then the zone that has the fewest of the group's replicas. The
//! caller's order of preference breaks ties. The [balancer](crate::balance) later evens out bytes and load.

use std::collections::{BTreeMap, BTreeSet};

use galoo_consensus::members::Members;
use galoo_proto::{
    NodeId, ShardId,
    meta::{NodeRecord, NodeState, ShardRecord},
};

use super::members::{is_moving, moving_groups};
use crate::{
    meta::{MetaState, merging},
    replicas::wanted,
};

/// The fewest replicas that survive the loss of a node. It is also the default of a game.
pub const REPLICAS_DEFAULT: usize = 3;
/// The most voters in the meta group. More would slow down every change without adding safety in practice.
const META_VOTERS_MAX: usize = 5;
/// Maximum groups whose replica count changes at once.
const RESIZING_MAX: usize = 8;

/// The cluster's nodes as one node sees them.
#[derive(Clone, Copy)]
pub struct Candidates<'a> {
    state: &'a MetaState,
    unreachable: &'a BTreeSet<NodeId>,
}

/// Returns whether a group keeps its quorum without any one zone. `zones` has the zone of each live voter.
pub fn survives_zone_loss<'a>(voters: usize, zones: impl Iterator<Item = &'a str> + Clone) -> bool {
    let remaining = |lost: &str| zones.clone().filter(|zone| *zone != lost).count();
    zones.clone().map(remaining).min().is_some_and(|remaining| 2 * remaining > voters)
}

impl<'a> Candidates<'a> {
    /// Combines the meta state with the nodes that do not respond.
    pub fn new(state: &'a MetaState, unreachable: &'a BTreeSet<NodeId>) -> Self {
        Self { state, unreachable }
    }

    fn zone(&self, node: u64) -> &'a str {
        self.state.node(NodeId(node)).map_or("", |node| &node.zone)
    }

    fn is_live(&self, node: u64) -> bool {
        let is_active = |record: &NodeRecord| record.state() == NodeState::NodeActive;
        self.state.node(NodeId(node)).is_some_and(is_active) && !self.unreachable.contains(&NodeId(node))
    }

    /// Returns the nodes that are neither draining nor removed, in id order.
    pub fn active(&self) -> Vec<u64> {
        self.state.nodes().filter(|node| node.state() == NodeState::NodeActive).map(|node| node.id).collect()
    }

    /// Returns the active nodes that respond, in id order.
    pub fn live(&self) -> Vec<u64> {
        self.active().into_iter().filter(|node| self.is_live(*node)).collect()
    }

    /// Extends `chosen` to `count` nodes from `preferred`, or to as many as it has.
    fn extend(&self, mut chosen: Vec<u64>, count: usize, preferred: &[u64]) -> Vec<u64> {
        while chosen.len() < count {
            let cost = |node: &&u64| {
                let in_zone = chosen.iter().filter(|other| self.zone(**other) == self.zone(**node)).count();
                (!self.is_live(**node), in_zone)
            };
            // `min_by_key` returns the first of several equal nodes.
            let Some(node) = preferred.iter().filter(|node| !chosen.contains(node)).min_by_key(cost) else { break };
            chosen.push(*node);
        }
        chosen
    }

    /// Returns the nodes of the new group with the number `group`, or fewer than `count` if there are too few.
    ///
    /// Consecutive numbers start at consecutive nodes, so each node gets an equal share of replicas and first voters.
    pub fn of_new_group(&self, group: usize, count: usize) -> Vec<u64> {
        // Neighbours in this order are in different zones where possible.
        let mut ranks = BTreeMap::<&str, usize>::new();
        let mut order = self.live();
        order.sort_by_cached_key(|node| {
            let rank = ranks.entry(self.zone(*node)).or_default();
            *rank += 1;
            (*rank, self.zone(*node))
        });
        let start = group.checked_rem(order.len()).unwrap_or(0);
        order.rotate_left(start);
        order.extend(self.active().into_iter().filter(|node| !self.is_live(*node)));
        self.extend(Vec::new(), count, &order)
    }

    /// Returns the meta group's target membership, given its current `members`.
    ///
    /// Every node replicates the group. Up to five nodes vote, an odd number once there are at least three. An
    /// unreachable node votes only if fewer than three are live.
    pub fn meta_members(&self, members: &Members) -> Members {
        let stays = |node: &&NodeRecord| node.state() != NodeState::NodeRemoved;
        let mut order = self.active();
        order.sort_by_key(|node| !members.voters.contains(node));

        // Five voters in zones of three, one and one nodes depend on the first zone, while three voters do not.
        let survives = |voters: &Vec<u64>| survives_zone_loss(voters.len(), voters.iter().map(|node| self.zone(*node)));
        let few = self.extend(Vec::new(), REPLICAS_DEFAULT, &order);
        let many = self.extend(Vec::new(), META_VOTERS_MAX, &order);
        let has_many = self.live().len() >= META_VOTERS_MAX;
        let mut voters = if has_many && (survives(&many) || !survives(&few)) { many } else { few };
        if voters.is_empty() {
            // All nodes are draining, but the meta group needs a voter.
            voters.extend(self.state.nodes().find(stays).map(|node| node.id));
        }

        voters.sort_unstable();
        let learners = self.state.nodes().filter(stays).map(|node| node.id).filter(|node| !voters.contains(node));
        Members { learners: learners.collect(), voters, ..Members::default() }
    }

    /// Returns the next groups whose replica count differs from their game's, each with its new nodes.
    ///
    /// Only a game whose count an operator has changed loses replicas, and only it and a recovered game gain any.
    /// Other games keep the counts that `SetReplicas` gave their groups.
    pub fn resizes(&self) -> Vec<(ShardId, Vec<u64>)> {
        let games = self.state.games().filter(|game| game.recovered || game.maintains_replicas);
        let games: BTreeMap<u64, _> = games.map(|game| (game.id, game)).collect();
        if games.is_empty() {
            return Vec::new();
        }

        let live = self.live();
        let mut load: BTreeMap<u64, usize> = BTreeMap::new();
        self.state.shards().flat_map(wanted).for_each(|node| *load.entry(*node).or_default() += 1);
        let steps_max = RESIZING_MAX.saturating_sub(moving_groups(self.state).count());
        let is_idle = |shard: &&ShardRecord| !is_moving(shard) && shard.planned.is_none() && merging(shard).is_none();
        let mut steps = Vec::new();
        for shard in self.state.shards().filter(|shard| shard.group == 0).filter(is_idle) {
            let Some(game) = games.get(&shard.game).filter(|_| steps.len() < steps_max) else { continue };
            let count = game.replicas as usize;
            let (retained, mut order): (Vec<u64>, Vec<u64>) = if shard.voters.len() < count {
                (shard.voters.clone(), live.iter().copied().filter(|node| !shard.leaving.contains(node)).collect())
            } else if shard.voters.len() > count && game.maintains_replicas {
                (Vec::new(), shard.voters.clone())
            } else {
                continue;
            };
            order.sort_by_key(|node| load.get(node).copied());
            let nodes = self.extend(retained, count, &order);

            // Two voters fail if either does, so a second replica waits for the third. A recovered shard takes it,
            // because its data has no other copy.
            let is_worse = nodes.len() == 2 && !game.recovered;
            if nodes.len() != shard.voters.len() && !is_worse {
                shard.voters.iter().for_each(|node| *load.entry(*node).or_default() -= 1);
                nodes.iter().for_each(|node| *load.entry(*node).or_default() += 1);
                steps.push((ShardId(shard.id), nodes));
            }
        }
        steps
    }
}

#[cfg(test)]
mod tests {
    use galoo_proto::meta::{
        CreateGame, MetaCommand, SetGameReplicas, SetNodeState, SetReplicas, SettleReplicas, meta_command::Body,
    };
    use prost::Message;

    use super::*;
    use crate::meta::FORMAT_VERSION;

    /// Returns a cluster with one node for each letter of `zones`.
    fn in_zones(zones: &str) -> MetaState {
        let node = |(id, zone): (u64, char)| NodeRecord { id, zone: zone.into(), ..Default::default() };
        let records = MetaState::initial_records((1..).zip(zones.chars()).map(node));
        MetaState::load(records.iter().filter_map(|(key, value)| Some((key.as_slice(), value.as_deref()?)))).unwrap()
    }

    fn apply(state: &mut MetaState, body: Body) {
        let command = MetaCommand { version: FORMAT_VERSION, hlc: 0, body: Some(body) };
        assert!(!state.apply(&command.encode_to_vec()).unwrap().1.is_empty(), "{command:?} is refused");
    }

    fn set(nodes: &[u64]) -> BTreeSet<NodeId> {
        nodes.iter().copied().map(NodeId).collect()
    }

    #[test]
    fn meta_voters_are_live_and_spread_over_zones() {
        /// The zones, the unreachable nodes, the current voters and the target voters.
        type Case<'a> = (&'a str, &'a [u64], &'a [u64], &'a [u64]);
        let cases: [Case<'_>; 12] = [
            ("a", &[], &[1], &[1]),
            ("aa", &[], &[1, 2], &[1, 2]),
            ("aaaa", &[], &[1, 2, 3, 4], &[1, 2, 3]),
            ("aaaa", &[], &[2, 3, 4], &[2, 3, 4]),
            ("aaaaaaa", &[], &[1, 2, 7], &[1, 2, 3, 4, 7]),
            ("aaabbbccc", &[], &[1, 2, 3, 4, 5], &[1, 2, 4, 5, 7]),
            ("aaabbbccc", &[1, 2, 3], &[1, 2, 4, 5, 7], &[4, 5, 6, 7, 8]),
            ("aaabc", &[], &[1, 2, 3, 4, 5], &[1, 4, 5]),
            ("aaa", &[3], &[1, 2, 3], &[1, 2, 3]),
            ("aaaa", &[3], &[1, 2, 3], &[1, 2, 4]),
            ("aaaa", &[3, 4], &[1, 2, 3], &[1, 2, 3]),
            ("aaaaa", &[2, 3], &[1, 2, 4], &[1, 4, 5]),
        ];
        for (zones, unreachable, voters, expected) in cases {
            let state = in_zones(zones);
            let unreachable = set(unreachable);
            let candidates = Candidates::new(&state, &unreachable);
            let target = candidates.meta_members(&Members::voting(voters.to_vec()));
            assert_eq!(target.voters, expected, "{zones} without {unreachable:?}");
            assert_eq!(target.voters.len() + target.learners.len(), zones.len());
            assert_eq!(candidates.meta_members(&target), target, "the target is stable");
        }
    }

    #[test]
    fn a_draining_node_follows_the_meta_group_and_a_removed_one_leaves_it() {
        let mut state = in_zones("aaaa");
        let mut change = |to: NodeState| {
            apply(&mut state, Body::SetNodeState(SetNodeState { node: 1, state: to.into() }));
            Candidates::new(&state, &set(&[])).meta_members(&Members::voting(vec![1, 2, 3]))
        };
        let following = Members { voters: vec![2, 3, 4], learners: vec![1], outgoing: vec![] };
        assert_eq!(change(NodeState::NodeDraining), following);
        assert_eq!(change(NodeState::NodeRemoved), Members::voting(vec![2, 3, 4]));
    }

    #[test]
    fn new_groups_span_zones_and_avoid_unreachable_nodes() {
        let groups = |zones, unreachable, count| -> Vec<Vec<u64>> {
            let state = in_zones(zones);
            (0..count).map(|group| Candidates::new(&state, &set(unreachable)).of_new_group(group, 3)).collect()
        };
        assert_eq!(groups("aaaa", &[], 3), [[1, 2, 3], [2, 3, 4], [3, 4, 1]]);
        assert_eq!(groups("aabbcc", &[], 4), [[1, 3, 5], [3, 5, 2], [5, 2, 4], [2, 4, 6]]);
        assert_eq!(groups("aaaa", &[2], 2), [[1, 3, 4], [3, 4, 1]]);
        assert_eq!(groups("aaa", &[1], 1), [[2, 3, 1]], "the third replica waits for its node");
    }

    #[test]
    fn groups_follow_the_replica_count_of_their_game() {
        let mut state = in_zones("aabc");
        apply(&mut state, Body::CreateGame(CreateGame { name: "g".into(), shards: 1, replicas: 1, groups: 0 }));
        let alter = |replicas| Body::SetGameReplicas(SetGameReplicas { game: "g".into(), replicas, is_default: false });
        let resizes = |state: &MetaState, unreachable| Candidates::new(state, &set(unreachable)).resizes();
        assert_eq!(resizes(&state, &[]), []);

        apply(&mut state, alter(3));
        assert_eq!(resizes(&state, &[]), [(ShardId(2), vec![1, 3, 4])]);
        assert_eq!(resizes(&state, &[3]), [(ShardId(2), vec![1, 4, 2])]);
        assert_eq!(resizes(&state, &[3, 4]), [], "two voters would survive less than one");
        apply(&mut state, Body::SetReplicas(SetReplicas { shard: 2, nodes: vec![1, 3, 4], generation: 0 }));
        assert_eq!(resizes(&state, &[]), []);
        apply(&mut state, Body::SettleReplicas(SettleReplicas { shard: 2, generation: 1 }));

        apply(&mut state, alter(1));
        assert_eq!(resizes(&state, &[1]), [(ShardId(2), vec![3])]);
    }
}
