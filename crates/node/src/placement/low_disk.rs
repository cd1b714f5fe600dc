//! Moves leaderships off a node whose free disk space is below the reserve, because such a leader rejects writes.
//!
//! The node does this itself, so that the outage does not last until the balancer's next poll. It keeps a leadership
//! unless a quorum of the group has space: followers do not reject writes, so the quorum's disks would fill completely.

use std::{collections::BTreeSet, sync::Arc, time::Duration};

use futures::future::join_all;
use galoo_proto::{NodeId, ShardId, admin::StatusScope, meta::ShardRecord};
use tracing::info;

use crate::{Placement, status::status_of};

/// The pause between two attempts.
const INTERVAL: Duration = Duration::from_secs(1);

/// Returns a voter with space, if such voters are a quorum. `rotation` selects among them.
fn choose_new_leader(voters: &[u64], with_space: &BTreeSet<u64>, rotation: usize) -> Option<NodeId> {
    let candidates: Vec<_> = voters.iter().filter(|voter| with_space.contains(voter)).collect();
    (candidates.len() * 2 > voters.len()).then(|| NodeId(*candidates[rotation % candidates.len()]))
}

impl Placement {
    /// Transfers leaderships whenever the disk is low, until the future is dropped.
    pub(crate) async fn yield_leaderships_on_low_disk(self: Arc<Self>) {
        for attempt in 0usize.. {
            tokio::time::sleep(INTERVAL).await;
            if self.local.disk_capacity().is_ok() {
                continue;
            }
            let meta = self.local.meta();
            let is_led = |shard: &&ShardRecord| shard.group == 0 && self.local.leads(ShardId(shard.id));
            let led: Vec<_> = meta.shards().filter(is_led).collect();

            // Only the other voters of these groups are asked, and only for their free space.
            let voters: BTreeSet<u64> = led.iter().flat_map(|group| &group.voters).copied().collect();
            let peers: Vec<_> =
                voters.into_iter().filter_map(|node| self.local.transport().peer(NodeId(node))).collect();
            let reports = join_all(peers.iter().map(|peer| status_of(peer, StatusScope::StatusNoShards))).await;
            let with_space = reports.into_iter().flatten().filter(|report| report.bytes_free > 0);
            let with_space = with_space.map(|report| report.node_id).collect();

            for (index, group) in led.into_iter().enumerate() {
                let shard = ShardId(group.id);
                // Each attempt tries another voter, because one with a wrong clock or a failed replica cannot lead.
                if self.local.leads(shard)
                    && let Some(to) = choose_new_leader(&group.voters, &with_space, attempt + index)
                    && self.transfer_leader(shard, to).await.is_ok()
                {
                    info!(%shard, %to, "disk space is low; leadership transfer started");
                }
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_leadership_moves_only_if_a_quorum_has_space() {
        let with_space = BTreeSet::from([2, 3, 9]);
        assert_eq!(
            [0, 1].map(|rotation| choose_new_leader(&[1, 2, 3], &with_space, rotation)),
            [Some(NodeId(2)), Some(NodeId(3))]
        );
        for voters in [&[1][..], &[1, 2], &[1, 2, 4], &[1, 2, 3, 4, 5]] {
            assert_eq!(choose_new_leader(voters, &with_space, 0), None, "{voters:?}");
        }
    }
}
