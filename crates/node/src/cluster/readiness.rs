//! Whether a node should receive client traffic. `/readyz`, gRPC health and `galoo status --check` all report this.
//!
//! Readiness describes the node, not each shard. A shard without a quorum fails on every node alike, so taking nodes
//! out of a load balancer for it would only make the other shards unavailable too. For the same reason a full disk is
//! only advisory: the node still serves reads, and all disks tend to fill at the same time.

pub(crate) mod catch_up;

use std::time::Duration;

use galoo_cluster::META_GROUP;
use galoo_proto::{ShardId, admin::ReadinessProblem, meta::NodeState};

use crate::{NodeHandle, cluster::health::HUNG_AFTER};

/// How long a check waits for the meta group. It is long enough for most leader elections.
const QUORUM_WAIT: Duration = Duration::from_secs(2);

fn critical(reason: &str, message: String) -> ReadinessProblem {
    ReadinessProblem { reason: reason.to_owned(), message, critical: true, advisory: false }
}

fn warning(reason: &str, message: String) -> ReadinessProblem {
    ReadinessProblem { critical: false, ..critical(reason, message) }
}

/// Returns whether a node with these problems is ready.
pub fn is_ready(problems: &[ReadinessProblem]) -> bool {
    problems.iter().all(|problem| problem.advisory)
}

impl NodeHandle {
    /// Returns the node's problems; see [`is_ready`]. Without a quorum, this takes two seconds.
    pub async fn readiness(&self) -> Vec<ReadinessProblem> {
        let is_announced = self.starting_node().is_ok_and(|node| node.local().health().read().is_stopping);
        let is_stopping = is_announced || *self.stopping().borrow();
        if is_stopping {
            return vec![critical("stopping", "the node is shutting down".to_owned())];
        }
        let node = match self
            .node()
            .or_else(|status| self.starting_node().ok().filter(|node| node.local().is_removed()).ok_or(status))
        {
            Ok(node) => node,
            Err(status) => {
                let reason = if self.begun().is_some() { "starting" } else { "uninitialized" };
                return vec![critical(reason, status.message().to_owned())];
            }
        };
        if node.local().health().read().is_disk_hung {
            let message = format!("a write to the Raft log has not completed for {HUNG_AFTER:?} or more");
            return vec![critical("disk_hung", message)];
        }

        // A linearizable read proves that the meta group has a quorum and that this node's copy of it is current.
        let barrier = tokio::time::timeout(QUORUM_WAIT, node.dispatcher().wait_for_barrier(ShardId(META_GROUP)));
        let (barrier, pending) = tokio::join!(barrier, node.catch_up().pending_after(QUORUM_WAIT));
        let has_quorum = matches!(barrier, Ok(Ok(_)));
        let me = node.identity().node();
        let is_removed = node.local().is_removed()
            || match node.meta().node(me) {
                Some(record) => record.state() == NodeState::NodeRemoved,
                // A node that has just joined also lacks its record, until it has caught up.
                None => has_quorum,
            };
        let mut problems = Vec::new();
        if is_removed {
            problems.push(critical("removed", format!("{me} was removed from the cluster; stop it")));
        } else if !has_quorum {
            let message = format!("{me} did not reach a quorum of the meta group within {QUORUM_WAIT:?}");
            problems.push(critical("no_quorum", message));
        } else if let Some(pending) = pending {
            problems.push(warning("catching_up", pending));
        }
        if let Some(leader) = node.local().health().read().links.unreachable_leader() {
            let message = format!("{me} cannot reach {leader}, which leads shards and which other nodes reach");
            problems.push(critical("partitioned", message));
        }
        if let Err(full) = node.local().disk_capacity() {
            problems.push(ReadinessProblem { advisory: true, ..critical("disk_full", full.to_string()) });
        }
        if let Some(message) = node.clock().clock_problem() {
            problems.push(warning("clock", message));
        }
        problems
    }
}
