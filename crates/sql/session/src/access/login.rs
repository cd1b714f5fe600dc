//! The login rules of the Postgres protocol.
//!
//! Unless the node is in secure mode, clients need no password while no user exists. With certificates, the user name
//! [`KEY_USER`] logs in with an API key. The server must then see the password, because it stores only the key's hash.
//! The user name [`OPERATOR_NAME`] logs in with an operator certificate.

use std::{net::IpAddr, sync::Arc};

use galoo_auth::{CertificateRole, Certificates, OPERATOR_NAME};
use galoo_node::{
    Node, NodeError,
    access::{Client, Credentials, Origin, PasswordLogin, Principal},
};
use galoo_pgtypes::sqlstate;

use super::Access;
use crate::{SqlError, backend::sql_error};

/// The user name whose password is an API key, unless a user has this name.
pub const KEY_USER: &str = "key";

/// The name of the Postgres protocol in metrics and in the audit log.
const PROTOCOL: &str = "postgres";

/// How to authenticate a client.
pub enum LoginMethod {
    /// The client needs no password.
    Trust(Access),
    /// The client's certificate has authenticated it.
    Certificate(Access),
    /// The client must complete a SCRAM exchange, whose result goes to [`Logins::finish`].
    Scram(PasswordLogin),
    /// The client must send an API key, which goes to [`Logins::check_key`].
    Key,
}

/// The users and keys of a node. Without a node, every client is trusted.
pub struct Logins(pub Option<Arc<Node>>);

impl Logins {
    /// Returns the node's certificates, if it has any.
    pub fn certificates(&self) -> Option<&Arc<Certificates>> {
        self.0.as_ref()?.config().security.certificates()
    }

    fn node(&self) -> Result<&Arc<Node>, SqlError> {
        self.0.as_ref().ok_or_else(|| SqlError::new(sqlstate::FEATURE_NOT_SUPPORTED, "this backend has no users"))
    }

    fn access(&self, principal: Principal, ip: IpAddr) -> Result<Access, SqlError> {
        Ok(Access::new(self.node()?.clone(), Client { principal, protocol: PROTOCOL, ip }))
    }

    /// Chooses the method for a client that connects as `user`.
    pub async fn begin(&self, origin: Origin, user: &str, is_encrypted: bool) -> Result<LoginMethod, SqlError> {
        let Origin { ip, certificate } = origin;
        let Some(node) = &self.0 else { return Ok(LoginMethod::Trust(Access::unchecked())) };
        let is_enforced = node.config().security.is_enforced();
        if is_enforced && !is_encrypted {
            return Err(SqlError::new(
                sqlstate::INVALID_AUTHORIZATION_SPECIFICATION,
                "this node accepts only TLS connections",
            )
            .with_hint("connect with sslmode=verify-full, and with the cluster's ca.crt as sslrootcert"));
        }
        if user == OPERATOR_NAME && certificate == Some(CertificateRole::Operator) {
            return self.access(Principal::Certificate(CertificateRole::Operator), ip).map(LoginMethod::Certificate);
        }
        let meta = node.meta();
        if user == KEY_USER && is_encrypted && self.certificates().is_some() && meta.user(user).is_none() {
            return Ok(LoginMethod::Key);
        }
        if !is_enforced && meta.users().len() == 0 {
            return self.access(Principal::Anonymous, ip).map(LoginMethod::Trust);
        }
        node.access().begin_login(PROTOCOL, ip, user).await.map(LoginMethod::Scram).map_err(|error| sql_error(&error))
    }

    /// Completes a SCRAM login. Returns `None` if the user or the password is wrong.
    pub fn finish(&self, login: PasswordLogin, ip: IpAddr, is_proved: bool) -> Result<Option<Access>, SqlError> {
        match self.node()?.access().finish_login(login, is_proved) {
            Ok(principal) => self.access(principal, ip).map(Some),
            Err(NodeError::Unauthenticated(_)) => Ok(None),
            Err(error) => Err(sql_error(&error)),
        }
    }

    /// Completes a login with the secret of an API key.
    pub async fn check_key(&self, ip: IpAddr, secret: &str) -> Result<Access, SqlError> {
        let credentials = Credentials::Key(secret.to_owned());
        match self.node()?.access().authenticate(PROTOCOL, Origin { ip, certificate: None }, &credentials).await {
            Ok(client) => self.access(client.principal, ip),
            Err(error @ NodeError::Unauthenticated(_)) => {
                Err(SqlError { code: sqlstate::INVALID_PASSWORD, ..sql_error(&error) })
            }
            Err(error) => Err(sql_error(&error)),
        }
    }
}
