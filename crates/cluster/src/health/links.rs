//! One node's links to the others, from its probes and from the reports in their responses.
//!
//! A node that does not respond is either down or behind a *lost link*. It is a lost link if other nodes report that
//! they reach the node. Requests travel at most one hop, so both ends of a lost link pass their leaderships to nodes
//! that everybody reaches.

use std::{
    collections::{BTreeMap, VecDeque},
    time::Duration,
};

use galoo_consensus::GroupId;
use galoo_proto::{NodeId, admin::NodeHealth, peer::HealthReport};

/// A round trip is the shortest of this many probes, because a busy node delays some of them.
const SAMPLES: usize = 8;
/// A link is lost after this long. Nodes notice a stop or a start of a node at slightly different times.
const LOST_AFTER: Duration = Duration::from_secs(4);
/// The time in which the leaderships leave a node whose link is lost, if they can.
const HANDOVER_TIME: Duration = Duration::from_secs(12);
/// A node is distant if its round trip exceeds the best node's by this much and by [`DISTANT_FACTOR`].
const DISTANT_US: u64 = 50_000;
const DISTANT_FACTOR: u64 = 3;

/// Returns whether a node is much further from the others than the best node. Both values are median round trips.
pub fn is_distant(round_trip_us: u64, best_us: u64) -> bool {
    round_trip_us >= best_us.saturating_add(DISTANT_US).max(best_us.saturating_mul(DISTANT_FACTOR))
}

/// The response to a probe.
#[derive(Clone, Debug)]
pub struct Probe {
    /// The time until the response arrived.
    pub round_trip: Duration,
    /// The peer's report. That of a release without reports is empty.
    pub report: HealthReport,
}

/// The links of one node.
#[derive(Debug, Default)]
pub struct Links {
    links: BTreeMap<NodeId, Link>,
    /// The time of the latest round of probes.
    now: Duration,
}

#[derive(Debug, Default)]
struct Link {
    round_trips: VecDeque<Duration>,
    /// The peer's report, if it responded to the latest probe.
    report: Option<HealthReport>,
    /// Since when only other nodes have reached the peer.
    failing_since: Option<Duration>,
}

impl Link {
    fn round_trip(&self) -> Option<Duration> {
        self.round_trips.iter().min().copied()
    }
}

impl Links {
    /// Records a round of probes, which has an entry for every other member.
    pub fn record(&mut self, round: Vec<(NodeId, Option<Probe>)>, now: Duration) {
        let mut before = std::mem::take(&mut self.links);
        for (node, probe) in round {
            let mut link = before.remove(&node).unwrap_or_default();
            if let Some(probe) = &probe {
                link.round_trips.truncate(SAMPLES - 1);
                link.round_trips.push_front(probe.round_trip);
            }
            link.report = probe.map(|probe| probe.report);
            self.links.insert(node, link);
        }

        let is_reached = |node: &NodeId| self.reports().any(|(_, report)| report.reached.contains_key(&node.0));
        let failing: Vec<bool> =
            self.links.iter().map(|(node, link)| link.report.is_none() && is_reached(node)).collect();
        for (link, is_failing) in self.links.values_mut().zip(failing) {
            link.failing_since = is_failing.then(|| link.failing_since.unwrap_or(now));
        }
        self.now = now;
    }

    /// Returns the reports of the nodes that responded to the latest probe.
    pub fn reports(&self) -> impl Iterator<Item = (NodeId, &HealthReport)> + Clone {
        self.links.iter().filter_map(|(node, link)| Some((*node, link.report.as_ref()?)))
    }

    fn report(&self, node: NodeId) -> Option<&HealthReport> {
        self.links.get(&node)?.report.as_ref()
    }

    /// Returns the round trip to a node, if it has ever responded.
    pub fn round_trip(&self, node: NodeId) -> Option<Duration> {
        self.links.get(&node)?.round_trip()
    }

    /// Returns the lower median of the round trips to the nodes that respond, or zero if none does.
    pub fn median_round_trip(&self) -> Duration {
        let responding = self.links.values().filter(|link| link.report.is_some());
        let mut round_trips: Vec<Duration> = responding.filter_map(Link::round_trip).collect();
        round_trips.sort_unstable();
        round_trips.get(round_trips.len().saturating_sub(1) / 2).copied().unwrap_or_default()
    }

    fn failing_for(&self, duration: Duration) -> impl Iterator<Item = NodeId> {
        let has_lasted = move |link: &Link| link.failing_since.is_some_and(|since| since + duration <= self.now);
        self.links.iter().filter(move |(_, link)| has_lasted(link)).map(|(node, _)| *node)
    }

    /// Returns the nodes behind lost links.
    pub fn lost(&self) -> impl Iterator<Item = NodeId> {
        self.failing_for(LOST_AFTER)
    }

    /// Returns a node behind a lost link that has kept a leadership, if another node can serve the clients instead.
    pub fn unreachable_leader(&self) -> Option<NodeId> {
        let is_complete = |report: &HealthReport| report.node.as_ref().is_some_and(|node| node.lost_links.is_empty());
        let leads = |node: &NodeId| self.reports().any(|(_, report)| report.reached.get(&node.0) == Some(&true));
        let leader = self.failing_for(LOST_AFTER + HANDOVER_TIME).find(leads)?;
        self.reports().any(|(_, report)| is_complete(report)).then_some(leader)
    }

    /// Returns whether a node has missed its latest probe, is stopping or has a hung disk.
    pub fn is_impaired(&self, node: NodeId) -> bool {
        let is_leaving = |node: &NodeHealth| node.stopping || node.disk_hung;
        // A node that has not been probed yet gets the benefit of the doubt.
        let link = self.links.get(&node);
        link.is_some_and(|link| link.report.as_ref().is_none_or(|report| report.node.as_ref().is_some_and(is_leaving)))
    }

    /// Returns whether a node has reported that its replica of a group does not work.
    pub fn is_stalled(&self, node: NodeId, group: GroupId) -> bool {
        self.report(node).is_some_and(|report| {
            report.node.as_ref().is_some_and(|node| node.disk_exhausted)
                || report.stalled_groups.binary_search(&group.0).is_ok()
        })
    }

    /// Returns the voters that should lead a group instead of this node, whose own health is `own`.
    ///
    /// Distance counts only with `minds_distance`. The balancer weighs it for the groups of games.
    pub fn better_leaders(
        &self,
        own: &NodeHealth,
        group: GroupId,
        voters: &[u64],
        minds_distance: bool,
    ) -> Vec<NodeId> {
        let health =
            |voter: &u64| Some((NodeId(*voter), self.report(NodeId(*voter))?.node.clone().unwrap_or_default()));
        let others: Vec<(NodeId, NodeHealth)> = voters.iter().filter_map(health).collect();

        // Only leaders reject writes for lack of space. Unless a quorum has space, the leader must therefore remain a
        // node without it, or the disks of the quorum would fill completely.
        let with_space = others.iter().filter(|(_, other)| !other.disk_low).count();
        let seeks_space = own.disk_low && 2 * with_space > voters.len();
        let is_better = |other: &NodeHealth| {
            if seeks_space {
                return !other.disk_low;
            }
            let is_nearer =
                minds_distance && other.round_trip_us > 0 && is_distant(own.round_trip_us, other.round_trip_us);
            let (lost, own_lost) = (other.lost_links.len(), own.lost_links.len());
            other.disk_low == own.disk_low && (lost < own_lost || (lost == own_lost && is_nearer))
        };
        let is_able = |node: NodeId| !self.is_impaired(node) && !self.is_stalled(node, group);
        others.iter().filter(|(node, other)| is_able(*node) && is_better(other)).map(|(node, _)| *node).collect()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const GROUP: GroupId = GroupId(2);

    fn probe(round_trip_ms: u64, node: NodeHealth, reached: &[(u64, bool)]) -> Option<Probe> {
        let report =
            HealthReport { node: Some(node), reached: reached.iter().copied().collect(), ..Default::default() };
        Some(Probe { round_trip: Duration::from_millis(round_trip_ms), report })
    }

    /// Returns the links of n1, which has not reached n2 for `seconds`, while n3 has reported `reached`.
    fn without_n2(seconds: u64, n3: &NodeHealth, reached: &[(u64, bool)]) -> Links {
        let mut links = Links::default();
        for second in 0..=seconds {
            let round = vec![(NodeId(2), None), (NodeId(3), probe(1, n3.clone(), reached))];
            links.record(round, Duration::from_secs(second));
        }
        links
    }

    #[test]
    fn a_link_is_lost_only_if_another_node_keeps_reaching_the_peer() {
        let lost = |seconds, reached| without_n2(seconds, &NodeHealth::default(), reached).lost().count();
        assert_eq!([lost(3, &[(2, false)]), lost(4, &[(2, false)]), lost(60, &[])], [0, 1, 0]);
    }

    #[test]
    fn a_node_is_cut_off_if_a_leader_stays_behind_a_lost_link_and_another_node_reaches_all() {
        let (complete, partial) = (NodeHealth::default(), NodeHealth { lost_links: vec![4], ..Default::default() });
        assert_eq!(without_n2(16, &complete, &[(2, true)]).unreachable_leader(), Some(NodeId(2)));
        assert_eq!(without_n2(15, &complete, &[(2, true)]).unreachable_leader(), None, "it may still hand over");
        assert_eq!(without_n2(60, &complete, &[(2, false)]).unreachable_leader(), None, "it has handed over");
        assert_eq!(without_n2(60, &partial, &[(2, true)]).unreachable_leader(), None, "no node would stay ready");
    }

    #[test]
    fn a_round_trip_ignores_single_delays_and_follows_a_lasting_change() {
        let mut links = Links::default();
        let mut after = |round_trip_ms, probes| {
            for _ in 0..probes {
                links.record(vec![(NodeId(2), probe(round_trip_ms, NodeHealth::default(), &[]))], Duration::ZERO);
            }
            links.median_round_trip().as_millis()
        };
        assert_eq!([after(1, 1), after(300, SAMPLES - 1), after(300, 1), after(1, 1)], [1, 1, 300, 1]);
    }

    #[test]
    fn leaderships_go_to_nodes_with_space_and_with_all_links() {
        let well = || NodeHealth { round_trip_us: 500, ..Default::default() };
        let low = || NodeHealth { disk_low: true, ..well() };
        let partitioned = || NodeHealth { lost_links: vec![9], ..well() };
        let far = || NodeHealth { round_trip_us: 150_000, ..well() };
        for (rule, own, others, expected) in [
            ("equals stay", well(), [well(), well()], &[][..]),
            ("a quorum has space", low(), [well(), well()], &[2, 3]),
            ("no quorum has space", low(), [low(), well()], &[]),
            ("a lost link", partitioned(), [partitioned(), well()], &[3]),
            ("not to a node without space", partitioned(), [low(), partitioned()], &[]),
            ("not to a stopping node", partitioned(), [NodeHealth { stopping: true, ..well() }, well()], &[3]),
            ("a slow link", far(), [far(), well()], &[3]),
            ("a slow link is better than none", far(), [partitioned(), partitioned()], &[]),
        ] {
            let mut links = Links::default();
            let round = (2..).zip(others).map(|(node, health)| (NodeId(node), probe(1, health, &[])));
            links.record(round.collect(), Duration::ZERO);
            let better: Vec<u64> =
                links.better_leaders(&own, GROUP, &[1, 2, 3], true).iter().map(|node| node.0).collect();
            assert_eq!(better, expected, "{rule}");
        }
    }
}
