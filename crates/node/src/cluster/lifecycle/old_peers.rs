//! Keeps this binary apart from the releases that precede [`ClusterVersion::OLDEST`].
//!
//! No code above apply serves those releases or their cluster versions. A node whose data is older therefore raises the
//! version before it serves ([`crate::Placement::reach_oldest_version`]), which the other nodes' binaries must support.
//! It checks them before it starts Raft, so a rolling upgrade stops at its first node, and that node can go back.

use futures::future::join_all;
use galoo_proto::{ClusterVersion, peer::IdentifyResponse};

use super::{BootstrapError, identify};
use crate::access::Security;

/// Fails if the node at `addr`, which has identified itself with `who`, is too old to run beside this one.
pub(super) fn check_binary(addr: &str, who: &IdentifyResponse) -> Result<(), BootstrapError> {
    let supported = ClusterVersion::from_number(who.version_max);
    if supported < ClusterVersion::OLDEST {
        return Err(BootstrapError::TooOld { addr: addr.to_owned(), supported });
    }
    Ok(())
}

/// Fails if a member of the cluster responds at one of `addrs` and is too old. Other addresses are ignored.
pub(crate) async fn check_members(
    addrs: impl IntoIterator<Item = String>,
    cluster_id: &str,
    security: &Security,
) -> Result<(), BootstrapError> {
    let mut checks = Vec::new();
    for addr in addrs {
        checks.push(async move {
            match identify(&addr, security).await {
                Ok(who) if who.cluster_id == cluster_id => check_binary(&addr, &who),
                Ok(_) | Err(_) => Ok(()),
            }
        });
    }
    join_all(checks).await.into_iter().collect()
}
