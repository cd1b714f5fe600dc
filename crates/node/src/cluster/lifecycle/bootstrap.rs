//! Bootstraps a cluster from nodes that were started with the same `--join` list.
//!
//! The node that receives the request coordinates. It identifies the node at each address, chooses a cluster id and
//! makes each node a member in list order, which is also node id order. Each member writes its identity before it
//! responds. The coordinator then notifies each member that bootstrap is complete, and the member records that and
//! starts.
//!
//! Repeating the request resumes the bootstrap after any crash: a member keeps its cluster id and the others adopt it.
//! Two concurrent coordinators cannot create two clusters, because both start with the first address of the same list
//! and the id that arrives there first wins. Once any member has recorded completion, all members have written an
//! identity. A node without one has then lost its data and is rejected under its old node id.

use std::time::Duration;

use futures::future::try_join_all;
use galoo_proto::{
    ClusterVersion, NodeId,
    admin::{InitClusterResponse, NodeAddr},
    peer::{IdentifyRequest, IdentifyResponse, JoinRequest, peer_client::PeerClient},
};
use tonic::Code;
use tracing::{info, warn};

use super::{JoinFailure, NodeHandle, data_dir::Identity, new_cluster_id, old_peers::check_binary};
use crate::{access::Security, transport};

/// A node that does not respond within this time is considered unreachable.
pub(super) const RESPONSE_TIMEOUT: Duration = Duration::from_secs(5);

/// A failure to bootstrap or join a cluster.
#[derive(Debug, thiserror::Error)]
pub enum BootstrapError {
    /// The node was first started as a single-node cluster, which has the given id.
    #[error("this node's data directory was created without --join and belongs to single-node cluster {0}")]
    Alone(String),
    /// A node is unreachable.
    #[error("{addr} is unreachable: {reason}")]
    Unreachable {
        /// The node's address.
        addr: String,
        /// The cause.
        reason: String,
    },
    /// No address in the list reaches this node.
    #[error("--join lists {0}, but none of these addresses reaches this node")]
    NotListed(String),
    /// Two nodes belong to different clusters.
    #[error("{addr} belongs to cluster {found}, {other} to cluster {expected}")]
    OtherCluster {
        /// The address of one node.
        addr: String,
        /// The cluster id of the node at `addr`.
        found: String,
        /// A description of the other node.
        other: String,
        /// The cluster id of the other node.
        expected: String,
    },
    /// A node has a different list of cluster members.
    #[error("node lists differ: {addr} has {found}; expected {expected}")]
    OtherNodes {
        /// The node's address.
        addr: String,
        /// The node's list.
        found: String,
        /// The coordinator's list.
        expected: String,
    },
    /// A node's id does not match its position in the list.
    #[error("{addr} has node id {found}; expected {expected}")]
    OtherNodeId {
        /// The node's address.
        addr: String,
        /// The node's id.
        found: NodeId,
        /// The id that its position implies.
        expected: NodeId,
    },
    /// A member of a bootstrapped cluster has no identity.
    #[error("{addr} is {node} of cluster {cluster} and has lost its data; it can only rejoin as a new node")]
    LostData {
        /// The node's address.
        addr: String,
        /// The node's former id.
        node: NodeId,
        /// The cluster id.
        cluster: String,
    },
    /// A node runs a release that cannot be in a cluster with this one.
    #[error(
        "the node at {addr} runs a release before {release} (cluster version {supported}), which cannot run beside this \
         one. To upgrade, stop every node first, copy the data directories, and start this release on all nodes. To \
         avoid that downtime, go back to the previous binary, and upgrade to {release} one node at a time",
        release = ClusterVersion::OLDEST_RELEASE
    )]
    TooOld {
        /// The node's address.
        addr: String,
        /// The newest cluster version of its binary.
        supported: ClusterVersion,
    },
    /// A node rejected the request to become a member.
    #[error("{addr} rejected the join request: {reason}")]
    Refused {
        /// The node's address.
        addr: String,
        /// The node's error message.
        reason: String,
    },
    /// This node's disk failed.
    #[error(transparent)]
    Failed(#[from] JoinFailure),
}

/// Requests the identity of the node at `addr`.
pub(crate) async fn identify(addr: &str, security: &Security) -> Result<IdentifyResponse, BootstrapError> {
    let unreachable = |reason: String| BootstrapError::Unreachable { addr: addr.to_owned(), reason };
    let call = async {
        let channel = transport::connect(addr, security).await?;
        let response = PeerClient::new(channel).identify(IdentifyRequest {}).await;
        response.map(tonic::Response::into_inner).map_err(|status| status.message().to_owned())
    };
    let response = tokio::time::timeout(RESPONSE_TIMEOUT, call).await;
    response.map_err(|_| unreachable(format!("no response within {RESPONSE_TIMEOUT:?}")))?.map_err(unreachable)
}

/// Checks the identities of the nodes at `addrs` for consistency.
///
/// Returns the id of the cluster that some of them already belong to, if any.
fn cluster_of(addrs: &[String], identities: &[IdentifyResponse]) -> Result<Option<String>, BootstrapError> {
    let mut first_member: Option<(&str, &str)> = None;
    for (index, (addr, node)) in addrs.iter().zip(identities).enumerate() {
        check_binary(addr, node)?;
        let formed = !node.cluster_id.is_empty();
        match first_member {
            _ if !formed => {}
            None => first_member = Some((addr, &node.cluster_id)),
            Some((_, cluster)) if cluster == node.cluster_id => {}
            Some((other, expected)) => {
                return Err(BootstrapError::OtherCluster {
                    addr: addr.clone(),
                    found: node.cluster_id.clone(),
                    other: other.to_owned(),
                    expected: expected.to_owned(),
                });
            }
        }
        if node.addrs != addrs {
            let found = match node.addrs.is_empty() {
                true => format!("no list (single-node cluster {})", node.cluster_id),
                false => node.addrs.join(","),
            };
            return Err(BootstrapError::OtherNodes { addr: addr.clone(), found, expected: addrs.join(",") });
        }
        let expected = NodeId(index as u64 + 1);
        if formed && node.node_id != expected.0 {
            return Err(BootstrapError::OtherNodeId { addr: addr.clone(), found: NodeId(node.node_id), expected });
        }
    }
    let lost = identities.iter().position(|node| node.cluster_id.is_empty());
    if let (Some((_, cluster)), Some(index), true) = (first_member, lost, identities.iter().any(|node| node.begun)) {
        let addr = addrs[index].clone();
        let node = NodeId(index as u64 + 1);
        return Err(BootstrapError::LostData { addr, node, cluster: cluster.to_owned() });
    }
    Ok(first_member.map(|(_, cluster)| cluster.to_owned()))
}

/// Returns the version of a new cluster: the one that an earlier attempt chose, or the newest that all nodes support.
fn initial_version(who: &[IdentifyResponse]) -> ClusterVersion {
    let chosen = who.iter().find(|node| !node.cluster_id.is_empty()).map(|node| node.version);
    ClusterVersion::from_number(chosen.or_else(|| who.iter().map(|node| node.version_max).min()).unwrap_or_default())
}

/// Maximum bootstrap attempts. An attempt is retried when a concurrent coordinator wins.
const ATTEMPTS_MAX: u32 = 3;

impl NodeHandle {
    /// Bootstraps a cluster from the nodes in this node's `--join` list, or resumes an interrupted bootstrap.
    pub async fn init_cluster(&self) -> Result<InitClusterResponse, BootstrapError> {
        let _one = self.initiating.lock().await;
        for _ in 1..ATTEMPTS_MAX {
            match self.form_cluster().await {
                // A concurrent coordinator reached the first node earlier. The retry adopts its cluster id.
                Err(BootstrapError::Refused { addr, reason }) => {
                    info!(addr, reason, "cluster bootstrap rejected; retrying")
                }
                done => return done,
            }
        }
        self.form_cluster().await
    }

    async fn form_cluster(&self) -> Result<InitClusterResponse, BootstrapError> {
        let addrs = match self.identity() {
            Some(identity) if identity.addrs.is_empty() => return Err(BootstrapError::Alone(identity.cluster_id)),
            // All members have joined. Any that missed the completion learn of it when this node connects.
            Some(identity) if identity.has_begun() => return Ok(self.formed_already(identity)),
            Some(identity) => identity.addrs,
            None => self.config.join.clone(),
        };
        let who = try_join_all(addrs.iter().map(|addr| identify(addr, &self.config.security))).await?;
        if !who.iter().any(|node| node.instance == self.instance) {
            return Err(BootstrapError::NotListed(addrs.join(",")));
        }
        let cluster_id = cluster_of(&addrs, &who)?.unwrap_or_else(new_cluster_id);
        let version = initial_version(&who).number();
        for begin in [false, true] {
            for (node_id, addr) in (1..).zip(&addrs) {
                let request =
                    JoinRequest { cluster_id: cluster_id.clone(), node_id, addrs: addrs.clone(), begin, version };
                self.make_member(addr, request).await?;
            }
        }
        let nodes = (1..).zip(addrs).map(|(id, addr)| NodeAddr { id, addr }).collect();
        Ok(InitClusterResponse { cluster_id, nodes, formed: true })
    }

    /// Returns the response for a cluster that is already bootstrapped.
    fn formed_already(&self, identity: Identity) -> InitClusterResponse {
        let nodes = match self.starting_node() {
            Ok(node) => node.status().topology().nodes,
            Err(_) => (1..).zip(identity.addrs).map(|(id, addr)| NodeAddr { id, addr }).collect(),
        };
        InitClusterResponse { cluster_id: identity.cluster_id, nodes, formed: false }
    }

    async fn make_member(&self, addr: &str, request: JoinRequest) -> Result<(), BootstrapError> {
        let addr = addr.to_owned();
        let call = async {
            let channel = transport::connect(&addr, &self.config.security).await.map_err(tonic::Status::unavailable)?;
            PeerClient::new(channel).join(request).await
        };
        match tokio::time::timeout(RESPONSE_TIMEOUT, call).await {
            Ok(Ok(_)) => Ok(()),
            Ok(Err(status)) if status.code() == Code::FailedPrecondition => {
                Err(BootstrapError::Refused { addr, reason: status.message().to_owned() })
            }
            Ok(Err(status)) => Err(BootstrapError::Unreachable { addr, reason: status.message().to_owned() }),
            Err(_) => {
                Err(BootstrapError::Unreachable { addr, reason: format!("no response within {RESPONSE_TIMEOUT:?}") })
            }
        }
    }

    /// Handles a coordinator's request to become a member or, with `request.begin`, to complete the bootstrap.
    /// Idempotent.
    pub async fn join(&self, request: JoinRequest) -> Result<(), BootstrapError> {
        let me = usize::try_from(request.node_id).ok().and_then(|id| request.addrs.get(id.checked_sub(1)?));
        let Some(addr) = me.cloned() else { return Err(BootstrapError::NotListed(request.addrs.join(","))) };
        let node = NodeId(request.node_id);
        {
            let _one = self.joining.lock().await;
            match self.identity() {
                Some(existing) if existing.cluster_id != request.cluster_id => {
                    let found = existing.cluster_id;
                    let expected = request.cluster_id;
                    return Err(BootstrapError::OtherCluster {
                        addr,
                        found,
                        other: "the requesting node".into(),
                        expected,
                    });
                }
                Some(existing) if existing.node() != node => {
                    return Err(BootstrapError::OtherNodeId { addr, found: existing.node(), expected: node });
                }
                Some(existing) if existing.addrs != request.addrs => {
                    let found = existing.addrs.join(",");
                    let expected = request.addrs.join(",");
                    return Err(BootstrapError::OtherNodes { addr, found, expected });
                }
                // Join only the cluster that the operator configured with `--join`.
                None if self.config.join != request.addrs => {
                    let found = self.config.join.join(",");
                    let expected = request.addrs.join(",");
                    return Err(BootstrapError::OtherNodes { addr, found, expected });
                }
                None if request.begin => {
                    return Err(BootstrapError::LostData { addr, node, cluster: request.cluster_id });
                }
                None => {
                    // The coordinator has not checked the binaries if it runs an old release itself.
                    let version = ClusterVersion::from_number(request.version);
                    if version < ClusterVersion::OLDEST {
                        for addr in &request.addrs {
                            check_binary(addr, &identify(addr, &self.config.security).await?)?;
                        }
                    }
                    self.write_first_records(&request.addrs, version)?;
                    self.write_identity(Identity::joining(request.cluster_id, node, request.addrs, version))?;
                }
                Some(_) => {}
            }
        }
        if request.begin { self.begin().await } else { Ok(()) }
    }

    /// Records that bootstrap is complete, which lets the node start.
    pub(super) async fn begin(&self) -> Result<(), BootstrapError> {
        let _one = self.joining.lock().await;
        match self.identity() {
            Some(identity) if !identity.has_begun() => Ok(self.write_identity(identity.begun())?),
            _ => Ok(()),
        }
    }

    /// Finds the members of this cluster at the `--join` addresses, which may have changed since bootstrap.
    ///
    /// Unreachable addresses are ignored.
    ///
    /// # Errors
    /// Fails if an address belongs to a node of another cluster.
    pub async fn find_peers(&self) -> Result<Vec<(NodeId, String)>, BootstrapError> {
        let Some(identity) = self.identity() else { return Ok(Vec::new()) };
        if identity.addrs.is_empty() && !self.config.join.is_empty() {
            warn!(
                cluster = identity.cluster_id,
                "the data directory was created without --join; running as a single node"
            );
        }
        let calls =
            self.config.join.iter().map(|addr| async move { (addr, identify(addr, &self.config.security).await) });
        let mut found = Vec::new();
        for (addr, who) in futures::future::join_all(calls).await {
            match who {
                Ok(who) if who.cluster_id == identity.cluster_id => found.push((NodeId(who.node_id), addr.clone())),
                Ok(who) if !who.cluster_id.is_empty() => {
                    let other = format!("data directory {}", self.config.data_dir.display());
                    let found = who.cluster_id;
                    let expected = identity.cluster_id;
                    return Err(BootstrapError::OtherCluster { addr: addr.clone(), found, other, expected });
                }
                Ok(_) | Err(_) => {}
            }
        }
        Ok(found)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn node(cluster: &str, id: u64, addrs: &[&str]) -> IdentifyResponse {
        let addrs = addrs.iter().map(|addr| (*addr).to_owned()).collect();
        let cluster_id = cluster.to_owned();
        let version_max = ClusterVersion::OLDEST.number();
        IdentifyResponse { instance: id, cluster_id, node_id: id, addrs, version_max, ..Default::default() }
    }

    #[test]
    fn a_cluster_starts_at_the_newest_common_version() {
        let new = || IdentifyResponse { version_max: ClusterVersion::NEWEST.number(), ..Default::default() };
        assert_eq!(initial_version(&[new(), new()]), ClusterVersion::NEWEST);
        assert_eq!(initial_version(&[new(), node("", 0, &[])]), ClusterVersion::OLDEST);
        let member = IdentifyResponse { cluster_id: "x".to_owned(), version: ClusterVersion::OLDEST.number(), ..new() };
        assert_eq!(initial_version(&[new(), member]), ClusterVersion::OLDEST, "a resumed bootstrap keeps its version");
    }

    /// A retry adopts the existing cluster id, and an error names the inconsistent node.
    #[test]
    fn members_are_checked_against_each_other() {
        let addrs = ["a:1", "b:1", "c:1"].map(str::to_owned);
        let list: &[&str] = &["a:1", "b:1", "c:1"];
        let fresh = || node("", 0, list);
        let check = |who: &[IdentifyResponse]| cluster_of(&addrs, who).map_err(|error| error.to_string());
        assert_eq!(check(&[fresh(), fresh(), fresh()]), Ok(None));
        assert_eq!(check(&[fresh(), node("x", 2, list), fresh()]), Ok(Some("x".to_owned())));
        assert_eq!(check(&[node("x", 1, list), node("x", 2, list), node("x", 3, list)]), Ok(Some("x".to_owned())));
        let refused = |who: &[IdentifyResponse], words: &str| {
            let error = check(who).expect_err("refused");
            assert!(error.contains(words), "{error}");
        };
        refused(&[node("x", 1, list), node("y", 2, list), fresh()], "b:1 belongs to cluster y, a:1 to cluster x");
        refused(&[fresh(), node("x", 1, &[]), fresh()], "single-node cluster");
        refused(&[fresh(), node("", 0, &["b:1", "a:1", "c:1"]), fresh()], "b:1 has b:1,a:1,c:1");
        refused(&[fresh(), node("", 0, &["a:1", "b:1"]), fresh()], "b:1 has a:1,b:1");
        refused(&[fresh(), fresh(), node("x", 3, &["b:1", "a:1", "c:1"])], "c:1 has b:1,a:1,c:1");
        refused(&[node("x", 2, list), fresh(), fresh()], "a:1 has node id n2; expected n1");
        let old = IdentifyResponse { version_max: ClusterVersion::OLDEST.number() - 1, ..fresh() };
        refused(&[fresh(), old, fresh()], "b:1 runs a release before");
        let begun = |id| IdentifyResponse { begun: true, ..node("x", id, list) };
        assert_eq!(check(&[begun(1), node("x", 2, list), node("x", 3, list)]), Ok(Some("x".to_owned())));
        refused(&[begun(1), fresh(), node("x", 3, list)], "b:1 is n2 of cluster x and has lost its data");
    }
}
