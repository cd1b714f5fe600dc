//! Joins an uninitialized node to a bootstrapped cluster, which assigns it a new node id.
//!
//! The node receives the list of the other nodes and waits for the meta group's leader to send the remaining state. A
//! member that lost its data rejoins the same way. With a new id, nothing depends on its earlier votes and
//! acknowledgements.

use std::{collections::BTreeSet, net::SocketAddr, time::Duration};

use galoo_proto::{
    ClusterVersion, NodeId,
    peer::{AdmitRequest, AdmitResponse, peer_client::PeerClient},
};
use tracing::info;

use super::{
    NodeHandle,
    bootstrap::{BootstrapError, RESPONSE_TIMEOUT, identify},
    data_dir::Identity,
    old_peers::check_binary,
};
use crate::transport;

/// Interval between probes for a cluster at the `--join` addresses.
const LOOK_EVERY: Duration = Duration::from_secs(1);
/// Maximum distinct failures to reach a `--join` address that are logged. Each is logged once.
const FAILURES_LOGGED_MAX: usize = 100;

impl NodeHandle {
    /// Waits until the node belongs to a bootstrapped cluster, either as an initial member or by joining it.
    ///
    /// # Errors
    /// Fails if the `--join` addresses belong to different clusters, if a member's release is too old, or if the node's
    /// disk fails.
    pub async fn join_cluster(&self) -> Result<Identity, BootstrapError> {
        let mut logged = BTreeSet::new();
        loop {
            tokio::select! {
                identity = self.wait_for_bootstrap() => return Ok(identity),
                () = tokio::time::sleep(LOOK_EVERY) => {}
            }
            if self.identity().is_none() {
                self.request_join(&mut logged).await?;
            }
        }
    }

    /// Requests admission from the cluster at the `--join` addresses, if there is one.
    async fn request_join(&self, logged: &mut BTreeSet<String>) -> Result<(), BootstrapError> {
        let mut found: Option<(String, String)> = None;
        let mut members = Vec::new();
        let mut advertised = self.config.grpc_advertised.as_ref();
        for addr in &self.config.join {
            let who = match identify(addr, &self.config.security).await {
                Ok(who) => who,
                Err(error) => {
                    if logged.len() < FAILURES_LOGGED_MAX && logged.insert(error.to_string()) {
                        info!(%error, "cannot identify a --join address; retrying");
                    }
                    continue;
                }
            };
            // A name outlasts the IP address of a container, and shows which member this node replaces.
            if who.instance == self.instance {
                advertised = advertised.or(Some(addr).filter(|addr| addr.parse::<SocketAddr>().is_err()));
            }
            if !who.begun {
                continue;
            }
            check_binary(addr, &who)?;
            match &found {
                None => found = Some((addr.clone(), who.cluster_id)),
                Some((_, cluster)) if *cluster == who.cluster_id => {}
                Some((other, cluster)) => {
                    let other = other.clone();
                    let expected = cluster.clone();
                    return Err(BootstrapError::OtherCluster {
                        addr: addr.clone(),
                        found: who.cluster_id,
                        other,
                        expected,
                    });
                }
            }
            members.push(addr);
        }
        // Try every member, because one may be removed or partitioned. Admission is idempotent.
        for addr in members {
            self.request_admission(addr, advertised).await?;
        }
        Ok(())
    }

    /// Requests admission through the member at `addr`, unless this node already has an identity.
    async fn request_admission(&self, addr: &str, advertised: Option<&String>) -> Result<(), BootstrapError> {
        let _one = self.joining.lock().await;
        if self.identity().is_some() {
            return Ok(());
        }
        let instance = self.instance;
        let grpc = match advertised {
            Some(advertised) => advertised.clone(),
            None => crate::cluster::placement::location::addr_towards(self.config.grpc, addr).await,
        };
        let version_max = ClusterVersion::NEWEST.number();
        let request = AdmitRequest { instance, addr: grpc, zone: self.config.zone.clone(), version_max };
        let call = async {
            let channel = transport::connect(addr, &self.config.security).await?;
            let response = PeerClient::new(channel).admit(request).await;
            response.map(tonic::Response::into_inner).map_err(|status| status.message().to_owned())
        };
        match tokio::time::timeout(RESPONSE_TIMEOUT, call).await {
            Ok(Ok(AdmitResponse { cluster_id, node_id, others, version })) => {
                let version = ClusterVersion::from_number(version);
                self.write_records(others, version)?;
                let joined = Identity::joining(cluster_id, NodeId(node_id), self.config.join.clone(), version);
                Ok(self.write_identity(joined.begun())?)
            }
            Ok(Err(reason)) => {
                info!(addr, reason, "join request failed; retrying");
                Ok(())
            }
            Err(_) => {
                info!(addr, "join request timed out; retrying");
                Ok(())
            }
        }
    }
}
