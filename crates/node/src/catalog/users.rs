//! Users, stored in the meta group.
//!
//! Each node authenticates clients against its own meta replica. A change is visible on the node that made it when the
//! call returns, and shortly afterwards on the others.

use std::sync::Arc;

use galoo_auth::Verifier;
use galoo_cluster::META_GROUP;
use galoo_proto::{
    ShardId,
    access::{ChangeAccessRequest, Grant, Subject, change_access_request::Change, subject::Kind},
    meta::{DropUser, MetaOutcome, SetUser, UserRecord, meta_command, meta_outcome, rejection::Reason},
};

use crate::{Catalog, NodeError, ObjectKind};

impl Catalog {
    /// Creates a user or changes a password. A new user has no role, unless `is_operator` gives it that one.
    ///
    /// `exists` requires the user to exist (`Some(true)`) or not to exist (`Some(false)`). `None` accepts both.
    pub async fn set_user(
        self: &Arc<Self>,
        name: &str,
        verifier: &Verifier,
        exists: Option<bool>,
        is_operator: bool,
    ) -> Result<(), NodeError> {
        // The first user closes the cluster to clients without credentials, so it must be able to administer it.
        if !is_operator && exists != Some(true) && !self.has_certificates() && self.users().await?.is_empty() {
            return Err(NodeError::InvalidState(format!(
                "the first user must be an operator, because every client then needs credentials; before {name:?}, \
                 create one with `galoo user set NAME --operator` or CREATE USER name SUPERUSER PASSWORD '...'"
            )));
        }

        // A user without a record of roles is an operator, so a new one gets its role in the same command.
        let user = Some(UserRecord { name: name.to_owned(), verifier: verifier.to_string() });
        let set = SetUser { user, exists, without_roles: !is_operator };
        let outcome = self.dispatcher.propose_meta(meta_command::Body::SetUser(set)).await?;
        self.user_changed(name, outcome).await?;
        if is_operator {
            let subject = Some(Subject::new(Kind::User, name));
            let grant = ChangeAccessRequest { subject, change: Some(Change::Grant(Grant::operator())) };
            let outcome = self.dispatcher.propose_meta(meta_command::Body::ChangeAccess(grant)).await?;
            if !matches!(outcome.result, Some(meta_outcome::Result::Access(_))) {
                return Err(NodeError::InvalidState(format!(
                    "user {name:?} has its password, but cannot get a further role"
                )));
            }
        }
        Ok(())
    }

    fn has_certificates(&self) -> bool {
        self.local.config().security.certificates().is_some()
    }

    /// Fails if the user is the only one who can administer a cluster that has no operator certificate.
    pub(crate) async fn refuse_last_operator(&self, name: &str) -> Result<(), NodeError> {
        let users = self.users().await?;
        let meta = self.local.meta();
        let is_operator =
            |user: &&String| meta.effective_access(&Subject::new(Kind::User, user)).grants.contains(&Grant::operator());
        if self.has_certificates() || !users.iter().filter(is_operator).eq([name]) {
            return Ok(());
        }
        Err(NodeError::InvalidState(format!("user {name:?} is the last operator; make another user an operator first")))
    }

    /// Drops a user.
    pub async fn drop_user(self: &Arc<Self>, name: &str) -> Result<(), NodeError> {
        self.refuse_last_operator(name).await?;
        let drop = DropUser { name: name.to_owned() };
        let outcome = self.dispatcher.propose_meta(meta_command::Body::DropUser(drop)).await?;
        self.user_changed(name, outcome).await
    }

    /// Returns the names of all users.
    pub async fn users(&self) -> Result<Vec<String>, NodeError> {
        self.dispatcher.wait_for_barrier(ShardId(META_GROUP)).await?;
        Ok(self.local.meta_watch().borrow().users().map(|user| user.name.clone()).collect())
    }

    async fn user_changed(&self, name: &str, outcome: MetaOutcome) -> Result<(), NodeError> {
        let rejection = match outcome.result {
            Some(meta_outcome::Result::User(_)) => {
                return self.dispatcher.wait_for_barrier(ShardId(META_GROUP)).await.map(drop);
            }
            Some(meta_outcome::Result::Rejected(rejection)) => rejection,
            _ => return Err(NodeError::OutcomeUnknown { shard: ShardId(META_GROUP) }),
        };
        Err(match rejection.reason() {
            Reason::UserExists => NodeError::Exists(ObjectKind::User, name.to_owned()),
            Reason::UserUnknown => NodeError::NotFound(ObjectKind::User, name.to_owned()),
            _ => NodeError::InvalidState(format!(
                "there are {} users; the limit is {}",
                rejection.found, rejection.limit
            )),
        })
    }
}
