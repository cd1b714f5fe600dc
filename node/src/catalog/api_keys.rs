//! API keys: creating, listing, changing and checking them.
//!
//! A node checks a key against its own meta replica, which may lag. It accepts a key only if the replica was current
//! at most [`REVOCATION_DELAY_MAX`] before the check, and rejects a well-formed key only if the replica was current
//! after the check began. So a new key works at once, and a node without a quorum soon accepts no key.

pub(crate) mod freshness;

use std::{sync::Arc, time::Duration};

use galoo_auth::ApiKeyHash;
use galoo_cluster::META_GROUP;
use galoo_proto::{
    ClusterVersion, ShardId,
    admin::{ApiKey, CreateApiKeyRequest, CreateApiKeyResponse},
    limits::{DESCRIPTION_BYTES_MAX, DISPLAY_NAME_BYTES_MAX, GAME_API_KEYS_MAX},
    meta::{ApiKeyRecord, ApiKeyScope, ChangeApiKey, MetaOutcome, meta_command::Body, meta_outcome, rejection::Reason},
    validate::{self, Invalid},
};
use tokio::time::Instant;

use crate::{Node, NodeError, replication::DriverError};

/// Maximum time for which a node accepts a key after it was disabled or revoked.
const REVOCATION_DELAY_MAX: Duration = Duration::from_secs(5);
/// How long a check waits for the meta group. It is long enough for a leader election.
const QUORUM_WAIT: Duration = Duration::from_secs(5);
/// The length of a key's id.
const ID_BYTES: usize = 16;

/// The access that a valid API key gives.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ApiKeyGrant {
    /// The name of the key's game.
    pub game: String,
    /// The permitted operations.
    pub scope: ApiKeyScope,
}

/// Checks the name and description of a key or an application.
pub(super) fn check_labels(name: &str, description: &str) -> Result<(), Invalid> {
    let labels = [("name", name, DISPLAY_NAME_BYTES_MAX), ("description", description, DESCRIPTION_BYTES_MAX)];
    match labels.into_iter().find(|(_, text, bytes_max)| text.len() > *bytes_max) {
        Some((field, text, bytes_max)) => Err(Invalid::TooLong { field, bytes: text.len(), bytes_max }),
        None => Ok(()),
    }
}

fn without_hash(record: ApiKeyRecord) -> ApiKey {
    let ApiKeyRecord { id, game, scope, name, description, enabled, created_ms, updated_ms, hash: _ } = record;
    ApiKey { id, game, scope, name, description, enabled, created_ms, updated_ms }
}

fn record_of(game: &str, id: &str, outcome: MetaOutcome) -> Result<ApiKeyRecord, NodeError> {
    let rejection = match outcome.result {
        Some(meta_outcome::Result::ApiKey(record)) => return Ok(record),
        Some(meta_outcome::Result::Rejected(rejection)) => rejection,
        _ => return Err(NodeError::OutcomeUnknown { shard: ShardId(META_GROUP) }),
    };
    Err(match rejection.reason() {
        Reason::GameUnknown => NodeError::UnknownGame(game.to_owned()),
        Reason::ApiKeyUnknown => NodeError::UnknownApiKey(id.to_owned()),
        _ => {
            let (found, limit) = (rejection.found, rejection.limit);
            let owner = if limit == GAME_API_KEYS_MAX as u64 { "game" } else { "cluster" };
            NodeError::Refused(format!("the {owner} has {found} API keys; the limit is {limit}; revoke one first"))
        }
    })
}

impl Node {
    /// Creates an API key. The response is the only copy of its secret.
    pub async fn create_api_key(
        self: &Arc<Self>,
        request: CreateApiKeyRequest,
    ) -> Result<CreateApiKeyResponse, NodeError> {
        let CreateApiKeyRequest { game, scope, name, description } = request;
        validate::game_name(&game)?;
        check_labels(&name, &description)?;
        if ApiKeyScope::try_from(scope).is_err() {
            let value = scope.to_string();
            return Err(Invalid::Pattern { field: "scope", value, pattern: "ingest (0) or backend (1)" }.into());
        }
        self.require_version(ClusterVersion::V2, "an API key")?;
        let (secret, hash) = ApiKeyHash::generate();
        let record = ApiKeyRecord {
            id: hash.id(),
            game: game.clone(),
            hash: hash.as_bytes().to_vec(),
            scope,
            name,
            description,
            enabled: true,
            ..ApiKeyRecord::default()
        };
        let record = record_of(&game, &hash.id(), self.propose_meta(Body::CreateApiKey(record)).await?)?;
        if !hash.matches(&record.hash) {
            return Err(NodeError::Refused("the random id of the new API key is in use; try again".to_owned()));
        }
        Ok(CreateApiKeyResponse { key: Some(without_hash(record)), secret })
    }

    /// Returns a game's API keys, oldest first.
    pub async fn api_keys(&self, game: &str) -> Result<Vec<ApiKey>, NodeError> {
        validate::game_name(game)?;
        let (meta, _) = self.latest(game).await?;
        let mut keys: Vec<ApiKey> = meta.api_keys(game).cloned().map(without_hash).collect();
        keys.sort_by_key(|key| key.created_ms);
        Ok(keys)
    }

    /// Enables or disables an API key.
    pub async fn enable_api_key(self: &Arc<Self>, game: &str, id: &str, enabled: bool) -> Result<ApiKey, NodeError> {
        self.change_api_key(game, id, Some(enabled)).await
    }

    /// Deletes an API key.
    pub async fn revoke_api_key(self: &Arc<Self>, game: &str, id: &str) -> Result<ApiKey, NodeError> {
        self.change_api_key(game, id, None).await
    }

    async fn change_api_key(
        self: &Arc<Self>,
        game: &str,
        id: &str,
        enabled: Option<bool>,
    ) -> Result<ApiKey, NodeError> {
        validate::game_name(game)?;
        // The message does not quote the value, which may be a secret that was passed by mistake.
        if id.len() > ID_BYTES {
            return Err(Invalid::TooLong { field: "key id", bytes: id.len(), bytes_max: ID_BYTES }.into());
        }
        self.require_version(ClusterVersion::V2, "an API key")?;
        let change = ChangeApiKey { game: game.to_owned(), id: id.to_owned(), enabled };
        let record = record_of(game, id, self.propose_meta(Body::ChangeApiKey(change)).await?)?;
        // The change is committed, so a lagging local replica is no reason to report a failure.
        let _lags = self.sync_catalog().await;
        Ok(without_hash(record))
    }

    /// Returns the access that a secret gives, or `None` if its key is unknown or disabled.
    ///
    /// # Errors
    /// [`NodeError::Unavailable`] if the node cannot confirm within five seconds that its list of keys is current.
    pub async fn check_api_key(&self, secret: &str) -> Result<Option<ApiKeyGrant>, NodeError> {
        let Some(hash) = ApiKeyHash::of(secret) else { return Ok(None) };
        let began = Instant::now();
        // The age is read first, so that it applies to the state in which the key is found.
        if self.meta_freshness.was_current(began, REVOCATION_DELAY_MAX)
            && let Some(grant) = self.local_grant(&hash)
        {
            return Ok(Some(grant));
        }
        let confirmed = self.meta_freshness.confirm(began, || self.sync_catalog());
        // Boxed, so that this rare path does not enlarge the future of every request.
        Box::pin(tokio::time::timeout(QUORUM_WAIT, confirmed)).await.map_err(|_| NodeError::Unavailable {
            shard: ShardId(META_GROUP),
            reason: DriverError::NotReady("this node cannot check API keys without a quorum"),
        })??;
        Ok(self.local_grant(&hash))
    }

    fn local_grant(&self, hash: &ApiKeyHash) -> Option<ApiKeyGrant> {
        let meta = self.meta.borrow();
        let record = meta.api_key(&hash.id()).filter(|record| record.enabled && hash.matches(&record.hash))?;
        Some(ApiKeyGrant { game: record.game.clone(), scope: record.scope() })
    }
}
