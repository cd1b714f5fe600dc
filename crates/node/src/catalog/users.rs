//! Users, stored in the meta group.
//!
//! Each node authenticates clients against its own meta replica. A change is visible on the node that made it when the
//! call returns, and shortly afterwards on the others.

use std::sync::Arc;

use galoo_auth::Verifier;
use galoo_cluster::META_GROUP;
use galoo_proto::{
    ShardId,
    meta::{DropUser, MetaOutcome, SetUser, UserRecord, meta_command, meta_outcome, rejection::Reason},
};

use crate::{Catalog, NodeError};

impl Catalog {
    /// Creates a user or changes a password. A new user has no role if this node has certificates, and otherwise the
    /// operator role.
    ///
    /// `exists` requires the user to exist (`Some(true)`) or not to exist (`Some(false)`). `None` accepts both.
    pub async fn set_user(
        self: &Arc<Self>,
        name: &str,
        verifier: &Verifier,
        exists: Option<bool>,
    ) -> Result<(), NodeError> {
        let user = Some(UserRecord { name: name.to_owned(), verifier: verifier.to_string() });
        let without_roles = self.local.config().security.certificates().is_some();
        let set = SetUser { user, exists, without_roles };
        let outcome = self.dispatcher.propose_meta(meta_command::Body::SetUser(set)).await?;
        self.user_changed(name, outcome).await
    }

    /// Drops a user.
    pub async fn drop_user(self: &Arc<Self>, name: &str) -> Result<(), NodeError> {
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
            Reason::UserExists => NodeError::UserExists(name.to_owned()),
            Reason::UserUnknown => NodeError::UnknownUser(name.to_owned()),
            _ => NodeError::InvalidState(format!(
                "there are {} users; the limit is {}",
                rejection.found, rejection.limit
            )),
        })
    }
}
