//! Users of the Postgres protocol. The meta group keeps them; each node lets clients in by what it knows of that, which is as new as it can be
//! after a change here, and within moments elsewhere.

use std::sync::Arc;

use galoo_auth::{Login, Verifier};
use galoo_cluster::META_GROUP;
use galoo_proto::{
    ShardId,
    meta::{DropUser, MetaOutcome, SetUser, UserRecord, meta_command, meta_outcome, rejection::Reason},
};

use crate::{Node, NodeError};

impl Node {
    /// Makes a user or changes the password; `exists` says whether there must be one already, or must not.
    pub async fn set_user(
        self: &Arc<Self>,
        name: &str,
        verifier: &Verifier,
        exists: Option<bool>,
    ) -> Result<(), NodeError> {
        let user = Some(UserRecord { name: name.to_owned(), verifier: verifier.to_string() });
        let outcome = self.propose_meta(meta_command::Body::SetUser(SetUser { user, exists })).await?;
        self.user_changed(name, outcome).await
    }

    /// Drops a user; whoever is connected stays so.
    pub async fn drop_user(self: &Arc<Self>, name: &str) -> Result<(), NodeError> {
        let drop = DropUser { name: name.to_owned() };
        let outcome = self.propose_meta(meta_command::Body::DropUser(drop)).await?;
        self.user_changed(name, outcome).await
    }

    /// The names of all users.
    pub async fn users(&self) -> Result<Vec<String>, NodeError> {
        self.barrier(ShardId(META_GROUP)).await?;
        Ok(self.meta.borrow().users().map(|user| user.name.clone()).collect())
    }

    /// How a client that names a user is to come in.
    pub fn login(&self, name: &str) -> Login {
        let meta = self.meta.borrow();
        if meta.users().len() == 0 {
            return Login::Trust;
        }
        match meta.user(name).and_then(|user| user.verifier.parse().ok()) {
            Some(verifier) => Login::Password(verifier),
            None => Login::Reject(Verifier::mock_for_unknown_user(name, &self.identity.cluster_id)),
        }
    }

    async fn user_changed(&self, name: &str, outcome: MetaOutcome) -> Result<(), NodeError> {
        let rejection = match outcome.result {
            Some(meta_outcome::Result::User(_)) => return self.barrier(ShardId(META_GROUP)).await.map(drop),
            Some(meta_outcome::Result::Rejected(rejection)) => rejection,
            _ => return Err(NodeError::OutcomeUnknown { shard: ShardId(META_GROUP) }),
        };
        Err(match rejection.reason() {
            Reason::UserExists => NodeError::UserExists(name.to_owned()),
            Reason::UserUnknown => NodeError::UnknownUser(name.to_owned()),
            _ => NodeError::Refused(format!("there are {} users; the limit is {}", rejection.found, rejection.limit)),
        })
    }
}
