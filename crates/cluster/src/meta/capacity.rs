//! The limits on the number of shards.

use galoo_proto::{
    limits::{CLUSTER_SHARDS_MAX, SHARDS_MAX},
    meta::NodeState,
};

use super::MetaState;

impl MetaState {
    /// Returns the most shards that the cluster may have if further shards have `replicas` replicas each.
    ///
    /// The balancer spreads replicas evenly, so the limit of a node applies to the average of the active nodes. Before
    /// cluster version 3 it applies to the cluster, because all replicas of the meta group must decide alike.
    pub(super) fn shards_max(&self, replicas: usize) -> usize {
        if self.cluster_version().number() < 3 {
            return SHARDS_MAX;
        }
        let nodes = self.nodes().filter(|node| node.state() == NodeState::NodeActive).count();
        let used: usize = self.shards().map(|shard| shard.voters.len()).sum();
        let more = (nodes * SHARDS_MAX).saturating_sub(used) / replicas.max(1);
        (self.shards.len() + more).clamp(SHARDS_MAX, CLUSTER_SHARDS_MAX)
    }
}

#[cfg(test)]
mod tests {
    use galoo_proto::{NodeId, meta::NodeRecord};

    use super::*;

    #[test]
    fn the_shard_limit_grows_with_the_active_nodes() {
        let limit = |cluster_version, nodes: u64, replicas| {
            let nodes = (1..=nodes).map(|id| (NodeId(id), NodeRecord { id, ..NodeRecord::default() })).collect();
            MetaState {
                cluster_version: galoo_proto::ClusterVersion::from_number(cluster_version),
                nodes,
                ..MetaState::default()
            }
            .shards_max(replicas)
        };
        assert_eq!(limit(2, 15, 3), SHARDS_MAX);
        assert_eq!(limit(3, 1, 1), SHARDS_MAX);
        assert_eq!(limit(3, 3, 3), SHARDS_MAX);
        assert_eq!(limit(3, 15, 3), 5 * SHARDS_MAX);
        assert_eq!(limit(3, 100, 3), CLUSTER_SHARDS_MAX);
    }
}
