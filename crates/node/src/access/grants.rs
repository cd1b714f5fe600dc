//! Changes and lists grants and rate limits.

use std::sync::Arc;

use galoo_auth::USER_NAME_BYTES_MAX;
use galoo_cluster::META_GROUP;
use galoo_proto::{
    ShardId,
    access::{
        AccessRecord, ChangeAccessRequest, Grant, Subject, change_access_request::Change, grant::Target, subject::Kind,
    },
    meta::{ApiKeyRecord, ApiKeyScope, meta_command::Body, meta_outcome, rejection::Reason},
    validate::{self, Invalid},
};

use super::Principal;
use crate::{Access, NodeError, ObjectKind};

/// Returns the grant that an API key's scope stands for. The Kinesis scope has none.
fn scope_grant(key: &ApiKeyRecord) -> Option<Grant> {
    let target = key.scope().has_game().then(|| Target::Game(key.game.clone()));
    (key.scope() != ApiKeyScope::Kinesis).then_some(Grant { role: key.role().into(), target })
}

impl Access {
    /// Adds or removes a grant, or sets a rate limit. Returns the subject's new record.
    pub async fn change_access(self: &Arc<Self>, request: ChangeAccessRequest) -> Result<AccessRecord, NodeError> {
        let subject = request.subject.clone().unwrap_or_default();
        let refused = |reason: &str| Err(NodeError::InvalidRequest(reason.to_owned()));
        match subject.kind() {
            Kind::Game => validate::game_name(&subject.name)?,
            Kind::Unspecified => return refused("the subject must be a user, an API key or a game"),
            // The message does not quote the name, which may be a key's secret that was passed by mistake.
            _ if subject.name.len() > USER_NAME_BYTES_MAX => {
                let bytes = subject.name.len();
                let bytes_max = USER_NAME_BYTES_MAX;
                return Err(Invalid::TooLong { field: "user name or key id", bytes, bytes_max }.into());
            }
            _ => {}
        }
        let mut game = subject.name.clone();
        match &request.change {
            None => return refused("the request has no change"),
            Some(Change::OperationsPerSecond(_)) => {}
            Some(_) if subject.kind() == Kind::Game => return refused("only a user or an API key can have a role"),
            Some(Change::Grant(grant) | Change::Revoke(grant)) => {
                grant.check()?;
                if let Some(Target::Game(name)) = &grant.target {
                    game.clone_from(name);
                }
            }
        }
        if let (Kind::Key, Some(Change::Grant(grant))) = (subject.kind(), &request.change)
            && !matches!(grant.target, Some(Target::Topics(_)))
        {
            self.catalog.sync_catalog().await?;
            if self.local.meta().api_key(&subject.name).is_some_and(|key| key.scope() == ApiKeyScope::Kinesis) {
                return refused("a kinesis key can have only roles on topics");
            }
        }
        if let (Kind::Key, Some(Change::Revoke(grant))) = (subject.kind(), &request.change) {
            self.catalog.sync_catalog().await?;
            if self.local.meta().api_key(&subject.name).and_then(scope_grant).as_ref() == Some(grant) {
                return refused("this role is the key's scope, which cannot change; revoke the key instead");
            }
        }
        if subject.kind() == Kind::User && request.change == Some(Change::Revoke(Grant::operator())) {
            self.catalog.refuse_last_operator(&subject.name).await?;
        }
        let rejection = match self.dispatcher.propose_meta(Body::ChangeAccess(request)).await?.result {
            Some(meta_outcome::Result::Access(record)) => {
                // The change is committed, so a lagging local replica is no reason to report a failure.
                let _lags = self.catalog.sync_catalog().await;
                return Ok(record);
            }
            Some(meta_outcome::Result::Rejected(rejection)) => rejection,
            _ => return Err(NodeError::OutcomeUnknown { shard: ShardId(META_GROUP) }),
        };
        Err(match rejection.reason() {
            Reason::UserUnknown => NodeError::NotFound(ObjectKind::User, subject.name),
            Reason::ApiKeyUnknown => NodeError::NotFound(ObjectKind::ApiKey, subject.name),
            Reason::GameUnknown => NodeError::NotFound(ObjectKind::Game, game),
            _ => NodeError::InvalidState(format!(
                "there are {} grants; the limit is {}",
                rejection.found, rejection.limit
            )),
        })
    }

    /// Returns the record of every user, followed by those of the keys and games that have a grant or a limit.
    pub async fn list_access(&self) -> Result<Vec<AccessRecord>, NodeError> {
        self.catalog.sync_catalog().await?;
        let meta = self.local.meta();
        let users = meta.users().map(|user| meta.effective_access(&Subject::new(Kind::User, &user.name)));
        let others = meta.access_records().filter(|record| {
            record.subject.as_ref().is_some_and(|subject| subject.kind() != Kind::User)
                && (!record.grants.is_empty() || record.operations_per_second > 0)
        });
        Ok(users.chain(others.cloned()).collect())
    }

    /// Returns all grants of a principal, including the scope of a key.
    pub fn grants_of(&self, principal: &Principal) -> Vec<Grant> {
        let meta = self.local.meta();
        match principal {
            Principal::Trusted | Principal::Anonymous | Principal::Certificate(_) => vec![Grant::operator()],
            Principal::User { name, .. } => meta.effective_access(&Subject::new(Kind::User, name)).grants,
            Principal::Key(id) => {
                let granted = meta.effective_access(&Subject::new(Kind::Key, id)).grants;
                meta.api_key(id).and_then(scope_grant).into_iter().chain(granted).collect()
            }
            Principal::Player(_) => Vec::new(),
        }
    }
}
