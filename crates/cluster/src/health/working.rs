//! Judges replicas by a status that includes the reports of all nodes.

use std::collections::{BTreeMap, BTreeSet};

use galoo_proto::{
    NodeId,
    admin::{NodeHealth, NodeStatus, StatusResponse},
    meta::NodeState,
};

use crate::META_GROUP;

/// The replicas that work.
#[derive(Debug)]
pub struct Working {
    /// The nodes that respond and stay, and whether each can store more of the games' data.
    nodes: BTreeMap<u64, bool>,
    stalled: BTreeSet<(u64, u64)>,
}

impl Working {
    /// Collects the evidence of a status.
    pub fn of(status: &StatusResponse) -> Self {
        let usable = |node: &NodeStatus| {
            let NodeHealth { stopping, disk_hung, disk_exhausted, .. } = node.health.clone().unwrap_or_default();
            let stays = node.reachable && node.state() != NodeState::NodeRemoved && !stopping && !disk_hung;
            stays.then_some((node.id, !disk_exhausted))
        };
        Self {
            nodes: status.nodes.iter().filter_map(usable).collect(),
            stalled: status.stalled.iter().map(|replica| (replica.group, replica.node)).collect(),
        }
    }

    /// Returns whether a voter's replica of a group works.
    pub fn contains(&self, group: u64, node: u64) -> bool {
        // The meta group may use the entire reserve of a disk.
        self.nodes.get(&node).is_some_and(|has_space| *has_space || group == META_GROUP)
            && !self.stalled.contains(&(group, node))
    }
}

/// Returns why a node must not stop now, or nothing if each of its groups keeps a working majority without it.
///
/// The reasons name no game, because the route that shows them needs no credentials.
pub fn stop_risks(status: &StatusResponse, node: u64) -> Vec<String> {
    let working = Working::of(status);
    let mut broken = BTreeSet::new();
    let mut needs_node = |group: u64, voters: &[u64]| {
        let others = voters.iter().copied().filter(|voter| *voter != node);
        let (good, bad): (Vec<u64>, Vec<u64>) = others.partition(|voter| working.contains(group, *voter));
        let is_needed = voters.contains(&node) && 2 * good.len() <= voters.len();
        broken.extend(bad.into_iter().filter(|_| is_needed));
        is_needed
    };

    let mut risks = Vec::new();
    if needs_node(META_GROUP, &status.meta_voters) {
        risks.push(format!("the meta group has no working majority without {}", NodeId(node)));
    }
    // While replicas move, a write needs a majority of both the former and the new voters.
    let shards = status.shards.iter();
    let needy = shards.filter(|shard| needs_node(shard.group, &shard.voters) || needs_node(shard.group, &shard.wanted));
    match needy.count() {
        0 => {}
        count => risks.push(format!("shards without a working majority apart from {}: {count}", NodeId(node))),
    }
    for other in status.nodes.iter().filter(|other| broken.contains(&other.id)) {
        let condition = match other.health.clone().unwrap_or_default() {
            _ if !other.reachable => "is unreachable",
            NodeHealth { stopping: true, .. } => "is stopping",
            NodeHealth { disk_hung: true, .. } => "has a hung disk",
            NodeHealth { disk_exhausted: true, .. } => "has a full disk",
            _ if other.failed_replicas > 0 => "has failed replicas",
            _ => "is catching up",
        };
        risks.push(format!("{} {condition}", NodeId(other.id)));
    }
    risks
}

#[cfg(test)]
mod tests {
    use galoo_proto::admin::{ShardStatus, StalledReplica};

    use super::*;

    /// Returns the risks of stopping n1 after `change`. Four nodes have one shard, on n1 to n3.
    fn risks(change: impl FnOnce(&mut StatusResponse)) -> String {
        let mut status = StatusResponse {
            nodes: (1..=4).map(|id| NodeStatus { id, reachable: true, ..Default::default() }).collect(),
            shards: vec![ShardStatus { shard: 2, group: 2, voters: vec![1, 2, 3], ..Default::default() }],
            meta_voters: vec![1, 2, 3],
            ..Default::default()
        };
        change(&mut status);
        stop_risks(&status, 1).join("; ")
    }

    #[test]
    fn a_node_may_stop_only_if_the_other_replicas_work() {
        let shard = "shards without a working majority apart from n1: 1";
        let both = format!("the meta group has no working majority without n1; {shard}");
        let lags = |node| StalledReplica { group: 2, node };
        let full = Some(NodeHealth { disk_exhausted: true, ..Default::default() });
        let stopping = Some(NodeHealth { stopping: true, ..Default::default() });

        assert_eq!(risks(|_| {}), "");
        assert_eq!(risks(|status| status.nodes[3].reachable = false), "", "n4 has no replica");
        assert_eq!(risks(|status| status.stalled.push(lags(1))), "", "its own replica is not needed");
        assert_eq!(risks(|status| status.nodes[1].reachable = false), format!("{both}; n2 is unreachable"));
        assert_eq!(risks(|status| status.nodes[1].health = stopping), format!("{both}; n2 is stopping"));
        assert_eq!(risks(|status| status.nodes[2].health = full), format!("{shard}; n3 has a full disk"));
        assert_eq!(risks(|status| status.stalled.push(lags(3))), format!("{shard}; n3 is catching up"));
        assert_eq!(risks(|status| status.shards[0].voters = vec![1]), shard);
        let moving = |status: &mut StatusResponse| {
            status.shards[0].wanted = vec![1, 2, 4];
            status.stalled.push(lags(4));
        };
        assert_eq!(risks(moving), format!("{shard}; n4 is catching up"));
    }
}
