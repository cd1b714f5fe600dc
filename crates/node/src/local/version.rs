//! The cluster version as this node knows it, and its record in the data directory.

use std::sync::{Arc, atomic::Ordering};

use galoo_proto::ClusterVersion;
use tracing::warn;

use crate::{LocalNode, NodeError, blocking, lifecycle::data_dir, runtime::clock::PROBE_INTERVAL};

impl LocalNode {
    /// Returns the active cluster version as this node knows it, which may be stale.
    pub fn cluster_version(&self) -> ClusterVersion {
        self.meta.borrow().cluster_version()
    }

    /// Fails, naming the upgrade command, unless the cluster is at `version` or later.
    pub fn require_version(&self, version: ClusterVersion, feature: &str) -> Result<(), NodeError> {
        match self.cluster_version() {
            active if active >= version => Ok(()),
            active => Err(NodeError::InvalidState(format!(
                "{feature} needs cluster version {version}, but the cluster is at version {active}; upgrade every \
                 node, then run `galoo cluster upgrade`"
            ))),
        }
    }

    /// Returns the cluster version in this node's data directory.
    pub(crate) fn recorded_version(&self) -> ClusterVersion {
        ClusterVersion::from_number(self.recorded_version.load(Ordering::Acquire))
    }

    /// Records each new cluster version in the data directory, so that an older binary refuses to start on it.
    pub(crate) async fn record_versions(self: Arc<Self>) {
        let mut meta = self.meta.clone();
        loop {
            let raised = meta.wait_for(|meta| meta.cluster_version() > self.recorded_version()).await;
            let Ok(version) = raised.map(|meta| meta.cluster_version()) else { return };
            let dir = self.config.data_dir.clone();
            match blocking(move || data_dir::record_version(&dir, version)).await {
                Ok(Ok(())) => self.recorded_version.store(version.number(), Ordering::Release),
                Ok(Err(failure)) => {
                    warn!(%failure, "failed to record the cluster version; retrying");
                    tokio::time::sleep(PROBE_INTERVAL).await;
                }
                Err(_) => return,
            }
        }
    }
}
