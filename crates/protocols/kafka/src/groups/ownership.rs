//! Chooses the node that coordinates a group.
//!
//! The choice only affects availability. Nodes that disagree are safe, because writes are fenced by [`super::row`].

use galoo_node::Node;
use galoo_proto::{ShardId, Token, TokenRange, topic::SYSTEM_GAME};

use super::{
    format::{Head, row_of},
    row::Opened,
};

/// How long after the owner's last write the previous owner may not take the group back.
///
/// Two brokers that cannot reach each other each consider the other one dead. Without this delay, they would take the
/// group from each other on every request.
const HOLD_MS: u64 = 10_000;

/// One node's knowledge of a group and of the cluster.
#[derive(Clone, Debug)]
pub(super) struct Situation {
    me: u64,
    /// The live brokers, in node order.
    live: Vec<u64>,
    /// The nodes with a replica of the group's row, and their leader.
    replicas: Vec<u64>,
    leader: Option<u64>,
    token: Token,
    head: Option<Head>,
    /// The time since the row's last write.
    quiet_ms: u64,
}

/// Returns the nodes whose Kafka listener is up as far as this node knows, in node order.
pub(super) fn live_nodes(node: &Node) -> Vec<u64> {
    node.catalog().live_brokers().iter().map(|broker| broker.node).collect()
}

fn by_hash(token: Token, live: &[u64]) -> Option<u64> {
    live.get(token.0.checked_rem(live.len() as u64)? as usize).copied()
}

/// Returns the one broker that lists a group. It ignores Raft leaders, on which brokers can disagree.
pub(super) fn lister(group: &str, head: &Head, live: &[u64]) -> Option<u64> {
    if live.contains(&head.owner) { Some(head.owner) } else { by_hash(Token::of(&row_of(group)), live) }
}

/// Returns the token ranges of the system game whose groups this broker measures. Each shard has one such broker, which
/// holds a replica of it if any broker does.
pub(super) fn measured_ranges(node: &Node) -> Vec<TokenRange> {
    let me = node.identity().node().0;
    let live = live_nodes(node);
    let meta = node.meta();
    let system = node.local().router().game(SYSTEM_GAME).cloned();
    let is_mine = |(shard, _): &(ShardId, TokenRange)| {
        let voters = meta.shard(*shard).map_or(&[][..], |record| &record.voters);
        let near: Vec<u64> = voters.iter().copied().filter(|voter| live.contains(voter)).collect();
        by_hash(Token(shard.0), if near.is_empty() { &live } else { &near }) == Some(me)
    };
    system.iter().flat_map(|game| game.shards.iter()).filter(is_mine).map(|(_, range)| range).collect()
}

impl Situation {
    pub(super) fn new(node: &Node, opened: &Opened) -> Self {
        let token = opened.row.token();
        let placement = node.writes().system_placement(token);
        Self {
            me: node.identity().node().0,
            live: live_nodes(node),
            replicas: placement.replicas.iter().map(|replica| replica.0).collect(),
            leader: placement.leader.map(|leader| leader.0),
            token,
            head: opened.head.clone(),
            quiet_ms: node.clock().cluster_time_ms().saturating_sub(opened.row.written_ms()),
        }
    }

    /// Returns the node to which this node directs the group's clients.
    pub(super) fn coordinator(&self) -> Option<u64> {
        // A node without a replica can only guess the leader.
        self.choose(self.leader.filter(|_| self.replicas.contains(&self.me)))
    }

    /// Returns whether this node serves the group: whether it or a broker without a replica directs clients to it.
    pub(super) fn is_coordinator(&self) -> bool {
        let some_lack_replicas = self.live.iter().any(|node| !self.replicas.contains(node));
        self.coordinator() == Some(self.me) || (some_lack_replicas && self.choose(None) == Some(self.me))
    }

    fn choose(&self, leader: Option<u64>) -> Option<u64> {
        if let Some(head) = self.head.as_ref().filter(|head| self.live.contains(&head.owner)) {
            return Some(head.owner);
        }
        // No hold applies to the leader, because an owner that it cannot reach cannot write.
        if let Some(leader) = leader.filter(|leader| self.live.contains(leader)) {
            return Some(leader);
        }
        let hashed_owner = by_hash(self.token, &self.live)?;
        let retained = self.head.as_ref().filter(|head| head.previous_owner == hashed_owner && self.quiet_ms < HOLD_MS);
        Some(retained.map_or(hashed_owner, |head| head.owner))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Returns the view of a row with replicas on the nodes 1 to 3. `owners` are the current and the previous one.
    fn seen_by(me: u64, live: &[u64], leader: u64, owners: Option<(u64, u64)>, quiet_ms: u64) -> Situation {
        let head = owners.map(|(owner, previous_owner)| Head { owner, previous_owner, ..Head::default() });
        let (live, replicas) = (live.to_vec(), vec![1, 2, 3]);
        Situation { me, live, replicas, leader: Some(leader), token: Token(0), head, quiet_ms }
    }

    #[test]
    fn the_owner_stays_while_it_is_live_and_the_leader_succeeds_it() {
        for (live, leader, owners, expected) in [
            (&[1, 2, 3][..], 3, Some((2, 0)), 2),
            (&[1, 3], 3, Some((2, 0)), 3),
            (&[1, 3], 3, Some((2, 3)), 3),
            (&[1, 2, 3], 3, None, 3),
            // The leader has no Kafka listener.
            (&[1, 2], 3, None, 1),
        ] {
            for &me in live {
                let situation = seen_by(me, live, leader, owners, 0);
                assert_eq!(situation.coordinator(), Some(expected), "{situation:?}");
                assert_eq!(situation.is_coordinator(), me == expected, "{situation:?}");
            }
        }
        assert_eq!(seen_by(1, &[], 3, None, 0).coordinator(), None);
    }

    #[test]
    fn brokers_that_cannot_reach_each_other_do_not_alternate() {
        assert!(seen_by(2, &[2], 3, Some((1, 0)), 0).is_coordinator());
        let deposed = seen_by(1, &[1], 3, Some((2, 1)), HOLD_MS - 1);
        assert_eq!((deposed.coordinator(), deposed.is_coordinator()), (Some(2), false));
        assert!(seen_by(1, &[1], 3, Some((2, 1)), HOLD_MS).is_coordinator());
    }

    #[test]
    fn the_choice_of_a_broker_without_a_replica_is_accepted() {
        let live = [1, 2, 3, 4];
        let chosen = seen_by(4, &live, 2, None, 0).coordinator().unwrap();
        assert!(seen_by(chosen, &live, 3, None, 0).is_coordinator());
    }

    #[test]
    fn a_live_broker_lists_the_groups_of_a_dead_one() {
        let head = Head { owner: 2, ..Head::default() };
        assert_eq!(lister("g", &head, &[1, 2, 3]), Some(2));
        assert!(matches!(lister("g", &head, &[1, 3]), Some(1 | 3)));
    }
}
