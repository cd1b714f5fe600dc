//! When a node needs credentials from its clients, and which clients still connect without any.
//!
//! Secure mode always needs them. Otherwise every data port needs them once the cluster has a user. A cluster from
//! before version 5 starts to enforce that at its upgrade, and until then records the clients that will be affected.

use std::{collections::BTreeSet, net::IpAddr, sync::Mutex};

use galoo_proto::ClusterVersion;

use crate::{
    LocalNode, NodeError,
    access::{Origin, Principal},
};

/// Maximum clients without credentials that a node remembers.
const KEYLESS_CLIENTS_MAX: usize = 32;

/// The protocols and addresses of the clients that have connected without credentials since the node started.
#[derive(Default)]
pub(super) struct KeylessClients(Mutex<BTreeSet<(&'static str, IpAddr)>>);

impl LocalNode {
    fn has_users(&self) -> bool {
        self.meta_watch().borrow().users().len() > 0
    }

    /// Returns whether the node checks the passwords that clients present. Otherwise it ignores them.
    pub fn checks_passwords(&self) -> bool {
        self.config().security.certificates().is_some() || self.has_users()
    }

    /// Returns whether the node refuses clients without credentials.
    pub fn requires_credentials(&self) -> bool {
        self.config().security.is_enforced() || (self.cluster_version() >= ClusterVersion::V5 && self.has_users())
    }

    /// Fails if the node refuses clients without credentials. Their open connections repeat this check.
    pub(crate) fn admit_anonymous(&self) -> Result<(), NodeError> {
        if self.requires_credentials() {
            return Err(NodeError::Unauthenticated(
                "this cluster has users, so an API key or a user and password is required",
            ));
        }
        Ok(())
    }

    /// Returns the principal of a client that presents no key or password.
    pub fn without_credentials(&self, protocol: &'static str, origin: Origin) -> Result<Principal, NodeError> {
        let principal = self.config().security.without_credentials(origin)?;
        if principal != Principal::Anonymous || !self.has_users() {
            return Ok(principal);
        }
        self.admit_anonymous()?;
        let mut clients = self.keyless_clients.0.lock().expect("keyless clients lock poisoned");
        if clients.len() < KEYLESS_CLIENTS_MAX {
            clients.insert((protocol, origin.ip));
        }
        Ok(principal)
    }

    /// Describes the clients that the upgrade to version 5 would lock out, such as `http from 10.0.0.7`.
    pub(crate) fn keyless_clients(&self) -> Vec<String> {
        let clients = self.keyless_clients.0.lock().expect("keyless clients lock poisoned");
        let pending = clients.iter().filter(|_| !self.requires_credentials());
        pending.map(|(protocol, ip)| format!("{protocol} from {ip}")).collect()
    }
}
