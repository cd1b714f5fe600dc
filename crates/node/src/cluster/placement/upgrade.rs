//! Raises the cluster version.
//!
//! A starting node raises it to [`ClusterVersion::OLDEST`] by itself. The step to the newest version is the operator's.
//! Until then, every node writes only formats that the previous release reads, so any node can go back to that release.

use std::{sync::Arc, time::Duration};

use futures::future::try_join_all;
use galoo_cluster::META_GROUP;
use galoo_proto::{
    ClusterVersion, NodeId, ShardId,
    admin::UpgradeClusterResponse,
    meta::{NodeState, RaiseVersion, meta_command::Body, meta_outcome},
};
use tokio::time::{Instant, timeout};
use tracing::{debug, info, warn};

use super::members::refusal;
use crate::{
    NodeError, Placement,
    lifecycle::old_peers,
    node::{DEADLINE, RETRY_DELAY},
    runtime::clock::PROBE_INTERVAL,
};

/// How long a starting node waits for the meta group before it checks the other nodes' binaries again.
const QUORUM_WAIT: Duration = Duration::from_secs(2);

/// The cluster versions that a node reports.
struct NodeVersions {
    supported: ClusterVersion,
    /// The version in the node's data directory.
    recorded: ClusterVersion,
    keyless_clients: Vec<String>,
}

impl Placement {
    /// Raises the cluster version to [`ClusterVersion::OLDEST`] if it is lower, and waits until the data directory
    /// records that.
    ///
    /// This needs only a quorum of the meta group, and waits for it indefinitely. To need every member would deadlock
    /// with one that is gone, because only a serving node can remove it.
    ///
    /// # Errors
    /// A member runs a release that lacks the version, or this node has been removed.
    pub(crate) async fn reach_oldest_version(self: &Arc<Self>) -> anyhow::Result<()> {
        let target = ClusterVersion::OLDEST;
        let found = self.local.cluster_version();
        if found < target {
            warn!(%found, %target, "raising the cluster version; this waits for a quorum, and cannot be undone");
        }
        while self.local.cluster_version() < target {
            anyhow::ensure!(!self.local.is_removed(), self.local.removal_message());
            let barrier = timeout(QUORUM_WAIT, self.dispatcher.wait_for_barrier(ShardId(META_GROUP))).await;
            let meta = self.local.meta();
            if meta.cluster_version() >= target {
                break;
            }

            // An old node may have started since the first check, or the log may have named further members.
            let members = meta.nodes().filter(|node| node.state() != NodeState::NodeRemoved);
            let nodes: Vec<u64> = members.map(|node| node.id).collect();
            let peers = nodes.iter().filter_map(|node| self.local.transport().peer(NodeId(*node)));
            // The stored addresses may be outdated.
            let addrs: Vec<String> = peers.map(|peer| peer.addr()).chain(self.local.config().join.clone()).collect();
            old_peers::check_members(addrs, &self.local.identity().cluster_id, &self.local.config().security).await?;

            // Every starting node proposes this. It is idempotent, and is refused only if the members have changed.
            if matches!(barrier, Ok(Ok(_))) {
                let raise = Body::RaiseVersion(RaiseVersion { version: target.number(), nodes });
                if let Err(failure) = self.dispatcher.propose_meta_at(target, raise).await {
                    debug!(%failure, "failed to raise the cluster version; retrying");
                }
            }
            tokio::time::sleep(RETRY_DELAY).await;
        }

        // The node's own files are about to get formats that an older binary would misread or delete.
        while self.local.recorded_version() < target {
            tokio::time::sleep(RETRY_DELAY).await;
        }
        Ok(())
    }

    /// Raises the cluster version to the newest one, and waits until every node has recorded it.
    ///
    /// A cluster with users then refuses clients without credentials, which `require_credentials` must confirm.
    pub async fn upgrade_cluster(
        self: &Arc<Self>,
        require_credentials: bool,
    ) -> Result<UpgradeClusterResponse, NodeError> {
        self.dispatcher.wait_for_barrier(ShardId(META_GROUP)).await?;
        let meta = self.local.meta();
        let target = ClusterVersion::NEWEST;
        let response =
            UpgradeClusterResponse { previous_version: meta.cluster_version().number(), version: target.number() };
        if meta.cluster_version() == target {
            return Ok(response);
        }
        let members = meta.nodes().filter(|node| node.state() != NodeState::NodeRemoved);
        let nodes: Vec<u64> = members.map(|node| node.id).collect();
        let report = || try_join_all(nodes.iter().map(|node| self.request_versions(NodeId(*node))));
        let reports = report().await?;
        let too_old = nodes.iter().zip(&reports).filter(|(_, versions)| versions.supported < target);
        let too_old: Vec<_> = too_old.map(|(node, _)| NodeId(*node).to_string()).collect();
        if !too_old.is_empty() {
            return Err(NodeError::InvalidState(format!(
                "cannot raise the cluster version to {target}: the binary is too old on {}; upgrade it there first",
                too_old.join(", ")
            )));
        }
        if meta.users().len() > 0 && !self.local.config().security.is_enforced() && !require_credentials {
            let seen: std::collections::BTreeSet<_> =
                reports.into_iter().flat_map(|report| report.keyless_clients).collect();
            let seen = if seen.is_empty() { "none".to_owned() } else { Vec::from_iter(seen).join(", ") };
            return Err(NodeError::InvalidState(format!(
                "this cluster has users, so at version {target} every client needs credentials. Clients that have \
                 connected without any since the nodes started: {seen}. Give them API keys or passwords, and run \
                 `galoo cluster upgrade --require-credentials`"
            )));
        }
        let raise = Body::RaiseVersion(RaiseVersion { version: target.number(), nodes: nodes.clone() });
        let outcome = self.dispatcher.propose_meta_at(target, raise).await?;
        let Some(meta_outcome::Result::Version(_)) = outcome.result else { return Err(refusal(&outcome)) };
        info!(version = %target, "cluster version raised");
        // A node that fails now records the version when it returns, so a timeout is not an error.
        let deadline = Instant::now() + DEADLINE;
        let is_recorded = |reports: Vec<NodeVersions>| reports.iter().all(|versions| versions.recorded >= target);
        while !report().await.is_ok_and(is_recorded) && Instant::now() < deadline {
            tokio::time::sleep(RETRY_DELAY).await;
        }
        Ok(response)
    }

    /// Requests a node's versions. Waits briefly for the connection, because the node has often just restarted.
    async fn request_versions(&self, node: NodeId) -> Result<NodeVersions, NodeError> {
        if node == self.local.identity().node() {
            return Ok(NodeVersions {
                supported: ClusterVersion::NEWEST,
                recorded: self.local.recorded_version(),
                keyless_clients: self.local.keyless_clients(),
            });
        }
        let deadline = Instant::now() + 3 * PROBE_INTERVAL;
        while let Some(peer) = self.local.transport().peer(node).filter(|_| Instant::now() < deadline) {
            match peer.probe().await {
                Ok(report) => {
                    let [supported, recorded] = [report.version_max, report.version].map(ClusterVersion::from_number);
                    return Ok(NodeVersions { supported, recorded, keyless_clients: report.keyless_clients });
                }
                Err(_) => tokio::time::sleep(RETRY_DELAY).await,
            }
        }
        Err(NodeError::InvalidState(format!(
            "cannot raise the cluster version: {node} is unreachable, so its binary is unknown; start it, or run \
             `galoo node remove {node}`"
        )))
    }
}
