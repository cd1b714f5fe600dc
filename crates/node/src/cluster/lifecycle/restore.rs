//! Checks the runs of this node and its peers ([`super::lineage`]), and handles a fenced node.
//!
//! A duplicate of a running node exits. A restored node writes a marker and restarts. While the marker exists, the node
//! does not start Raft or serve clients. It waits until the cluster has a quorum without it, and then rejoins under a
//! new id ([`super::rejoin`]).
//!
//! ```text
//! restored.json    {"node":1,"reason":"…","addrs":["…",…]}
//! ```

use std::{collections::BTreeSet, fs, io, path::Path, sync::Arc};

use galoo_cluster::META_GROUP;
use galoo_consensus::{
    GroupId,
    log_store::{LogStore, shared::SharedLog},
};
use galoo_proto::{
    ClusterVersion, NodeId,
    peer::{Caller, Welcome},
};
use tracing::error;

use super::{
    NodeHandle,
    bootstrap::identify,
    data_dir,
    data_dir::{DataDirError, Identity, RejoinMarker},
    lineage::{Fence, Lineage},
    old_peers, rejoin,
};
use crate::{Config, LocalNode};

const MARKER: &str = "restored.json";

/// Another process is running with this node's id.
#[derive(Debug, thiserror::Error)]
#[error(
    "{node} is already running at {addr}, so this data directory is a copy; to add a node, start it with an empty \
     data directory and --join"
)]
pub struct DuplicateNode {
    /// The node id.
    pub node: NodeId,
    /// The address of the other process.
    pub addr: String,
}

/// Returns the restore marker in `dir` if it applies to `identity`, and deletes one that a former identity left.
pub(super) fn marker(dir: &Path, identity: Option<&Identity>) -> Result<Option<RejoinMarker>, DataDirError> {
    let path = dir.join(MARKER);
    let marker: RejoinMarker = match fs::read(&path) {
        Ok(bytes) => serde_json::from_slice(&bytes)
            .map_err(|error| DataDirError::Identity { path: path.clone(), reason: error.to_string() })?,
        Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(None),
        Err(source) => return Err(DataDirError::Io { action: "read", path, source }),
    };
    if identity.is_some_and(|identity| identity.node().0 == marker.node) {
        return Ok(Some(marker));
    }
    fs::remove_file(&path).map_err(|source| DataDirError::Io { action: "remove", path, source })?;
    Ok(None)
}

/// Returns whether a process other than the run `run_id` responds at `addr` as `node` of this cluster.
async fn other_run_responds(config: &Config, addr: &str, cluster_id: &str, node: NodeId, run_id: u64) -> bool {
    identify(addr, &config.security)
        .await
        .is_ok_and(|who| who.cluster_id == cluster_id && who.node_id == node.0 && who.instance != run_id)
}

impl LocalNode {
    /// Checks both nodes of a Raft handshake against each other's records. Returns the rejection, if there is one.
    pub(crate) async fn check_runs(&self, caller: &Caller) -> Option<Welcome> {
        let me = self.identity().node();
        let from = NodeId(caller.from);
        let lineage = self.transport().lineage();
        if caller.cluster_id != self.identity().cluster_id || caller.to != me.0 {
            // `Transport::check` rejects the caller.
            return None;
        }
        // A node that was down when the cluster reached the oldest version may return with its old binary. The next
        // version needs every member's binary to support it, which ends that risk.
        if self.cluster_version() <= ClusterVersion::OLDEST
            && let Err(too_old) =
                old_peers::check_members([caller.addr.clone()], &caller.cluster_id, &self.config().security).await
        {
            return Some(Welcome { refused: too_old.to_string(), ..Welcome::default() });
        }
        lineage.check_self(caller);
        if lineage.is_fenced() {
            return Some(Welcome { refused: format!("{me} is leaving the cluster"), ..Welcome::default() });
        }
        if lineage.is_accepted(from, caller.run_id) {
            return None;
        }
        // A new run is a restart only if the previous process is gone.
        if let Some(addr) = self.transport().peer(from).map(|peer| peer.addr())
            && other_run_responds(self.config(), &addr, &caller.cluster_id, from, caller.run_id).await
        {
            let refused = format!("{from} is already running at {addr}; the caller at {} is a copy", caller.addr);
            return Some(Welcome { refused, running_at: addr, ..Welcome::default() });
        }
        if lineage.accept(caller) {
            return None;
        }
        let refused = format!("the data directory of {from} is older than a state that {me} has seen");
        Some(Welcome { refused, restored: true, ..Welcome::default() })
    }
}

impl NodeHandle {
    /// Records this start in the data directory. Call it before any other write to `log`.
    ///
    /// `nodes` are the addresses in the local meta state.
    ///
    /// # Errors
    /// [`DuplicateNode`] if another process responds as this node at its registered address.
    pub(crate) async fn begin_run(
        &self,
        identity: &Identity,
        log: &SharedLog,
        nodes: Vec<(NodeId, String)>,
    ) -> anyhow::Result<Arc<Lineage>> {
        let node = identity.node();
        let cluster_id = identity.cluster_id.as_str();
        // A copy of a single-node cluster has no peers to mislead, so it may run beside the original.
        if nodes.len() > 1
            && let Some((_, addr)) = nodes.iter().find(|(id, _)| *id == node)
            && other_run_responds(&self.config, addr, cluster_id, node, self.instance).await
        {
            return Err(DuplicateNode { node, addr: addr.clone() }.into());
        }
        self.addrs_at_start.get_or_init(|| nodes.into_iter().map(|(_, addr)| addr).collect());
        let stored = log.count_writes_in(GroupId(META_GROUP))?;
        let dir = &self.config.data_dir;
        let log_writes = log.write_count().clone();
        let lineage =
            Lineage::begin(dir, cluster_id, self.instance, stored, log_writes, self.fence.clone(), &self.supervisor())?;
        // After a process crash the stored count may not be durable yet, and it must be before a peer sees it.
        log.write(&[])?;
        Ok(Arc::new(lineage))
    }

    /// Waits until this process must stop acting as its node id, and returns the error to exit with.
    ///
    /// If the data directory was restored from an older copy, this restarts the process instead of returning.
    pub async fn fenced(&self) -> anyhow::Error {
        let mut fences = self.fence.subscribe();
        let fence = fences.wait_for(Option::is_some).await.ok().and_then(|fence| (*fence).clone());
        // `self` owns the sender, and only a node with an identity is fenced.
        let (Some(fence), Some(identity)) = (fence, self.identity()) else { return std::future::pending().await };
        match fence {
            Fence::Duplicate(addr) => DuplicateNode { node: identity.node(), addr }.into(),
            Fence::Restored(evidence) => {
                let reason = format!("the data directory was restored from an older copy: {evidence}");
                error!(reason, "leaving the cluster");
                match self.mark_restored(identity, reason) {
                    Ok(()) => rejoin::restart(),
                    Err(failure) => failure,
                }
            }
        }
    }

    fn mark_restored(&self, identity: Identity, reason: String) -> anyhow::Result<()> {
        let node = identity.node().0;
        let mut addrs: BTreeSet<String> = identity.addrs.into_iter().collect();
        addrs.extend(self.addrs_at_start.get().into_iter().flatten().cloned());
        addrs.extend(
            self.node.get().into_iter().flat_map(|node| node.local().transport().peers()).map(|peer| peer.addr()),
        );
        let marker = RejoinMarker { node, reason, addrs: addrs.into_iter().collect() };
        Ok(data_dir::write(&self.config.data_dir, MARKER, &serde_json::to_vec(&marker)?)?)
    }
}
