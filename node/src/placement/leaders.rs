//! Leadership transfers, requested by an operator or the balancer.

use galoo_proto::{NodeId, ShardId};

use crate::{Node, NodeError, replication::DriverError};

impl Node {
    /// Starts transferring the leadership of a shard from this node to `to`. Does not wait for the transfer.
    pub fn transfer_leader(&self, shard: ShardId, to: NodeId) -> Result<(), NodeError> {
        let group = self.group(shard);
        let voters = self.voters(group);
        if !voters.contains(&to) {
            let voters: Vec<_> = voters.iter().map(NodeId::to_string).collect();
            let refused = match voters.as_slice() {
                [] => format!("{shard} does not exist"),
                voters => format!("{to} has no replica of {shard}; its replicas are on {}", voters.join(", ")),
            };
            return Err(NodeError::Refused(refused));
        }
        if !self.leads(shard) {
            let leader = self.driver.role(group).map_or(0, |role| role.leader);
            return Err(NodeError::Unavailable { shard, reason: DriverError::NotLeader { leader } });
        }
        self.driver.transfer_leader(group, to.0);
        Ok(())
    }
}
