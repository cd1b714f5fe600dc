//! A summary of replication progress, for monitoring. Reading it does not wake a hibernating group.

use std::collections::BTreeMap;

use super::Replica;
use crate::GroupId;

/// The progress of all replicas on one node.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Progress {
    /// The number of replicas that receive ticks.
    pub active: u64,
    /// The number of replicas that hibernate.
    pub hibernating: u64,
    /// Committed entries that this node's replicas have not applied.
    pub unapplied_entries: u64,
    /// For each other node, the committed entries that it has not acknowledged, in the groups that this node leads.
    ///
    /// A member that has never responded to this leader counts as lacking the whole log.
    pub lag_entries: BTreeMap<u64, u64>,
    /// The replicas behind those totals, in order of their groups.
    pub lagging: Vec<Lag>,
}

/// A replica on this node that has not applied every committed entry, or a follower of a leader on this node that has
/// not acknowledged every one. Under load this is normal for a moment.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Lag {
    /// The replica's group.
    pub group: GroupId,
    /// The replica's node.
    pub node: u64,
    /// The last index that the replica has applied or acknowledged.
    pub reached: u64,
    /// The group's commit index.
    pub committed: u64,
}

impl Replica {
    /// Adds this replica to `total`.
    pub(crate) fn add_progress(&self, total: &mut Progress) {
        let raft = &self.node.raft;
        let committed = raft.raft_log.committed;
        total.hibernating += u64::from(self.is_hibernating());
        total.active += u64::from(!self.is_hibernating());
        total.unapplied_entries += committed.saturating_sub(self.applied);
        let lag = |node, reached| (reached < committed).then_some(Lag { group: self.group, node, reached, committed });
        total.lagging.extend(lag(raft.id, self.applied));
        if self.role.leads {
            for (member, progress) in raft.prs().iter().filter(|(member, _)| **member != raft.id) {
                *total.lag_entries.entry(*member).or_default() += committed.saturating_sub(progress.matched);
                total.lagging.extend(lag(*member, progress.matched));
            }
        }
    }
}
