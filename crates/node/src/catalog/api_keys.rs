//! API keys: creating, listing, changing and checking them.

use std::sync::Arc;

use galoo_auth::ApiKeyHash;
use galoo_cluster::META_GROUP;
use galoo_proto::{
    ShardId,
    admin::{ApiKey, CreateApiKeyRequest, CreateApiKeyResponse},
    limits::{DESCRIPTION_BYTES_MAX, DISPLAY_NAME_BYTES_MAX, GAME_API_KEYS_MAX},
    meta::{ApiKeyRecord, ApiKeyScope, ChangeApiKey, MetaOutcome, meta_command::Body, meta_outcome, rejection::Reason},
    validate::{self, Invalid},
};

use crate::{Catalog, NodeError, ObjectKind};

/// The length of a key's id.
const ID_BYTES: usize = 16;

/// The access that a valid API key gives.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ApiKeyGrant {
    /// The key's id.
    pub id: String,
    /// The name of the key's game, which is empty for an operator key.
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
    let ApiKeyRecord { id, game, scope, name, description, enabled, created_ms, updated_ms, .. } = record;
    ApiKey { id, game, scope, name, description, enabled, created_ms, updated_ms }
}

fn record_of(game: &str, id: &str, outcome: MetaOutcome) -> Result<ApiKeyRecord, NodeError> {
    let rejection = match outcome.result {
        Some(meta_outcome::Result::ApiKey(record)) => return Ok(record),
        Some(meta_outcome::Result::Rejected(rejection)) => rejection,
        _ => return Err(NodeError::OutcomeUnknown { shard: ShardId(META_GROUP) }),
    };
    Err(match rejection.reason() {
        Reason::GameUnknown => NodeError::NotFound(ObjectKind::Game, game.to_owned()),
        Reason::ApiKeyUnknown => NodeError::NotFound(ObjectKind::ApiKey, id.to_owned()),
        _ => {
            let found = rejection.found;
            let limit = rejection.limit;
            let owner = if limit == GAME_API_KEYS_MAX as u64 { "game" } else { "cluster" };
            NodeError::InvalidState(format!("the {owner} has {found} API keys; the limit is {limit}; revoke one first"))
        }
    })
}

impl Catalog {
    /// Creates an API key. Only this response shows its secret.
    pub async fn create_api_key(
        self: &Arc<Self>,
        request: CreateApiKeyRequest,
    ) -> Result<CreateApiKeyResponse, NodeError> {
        let CreateApiKeyRequest { game, scope, name, description } = request;
        check_labels(&name, &description)?;
        let Ok(kind) = ApiKeyScope::try_from(scope) else {
            let pattern =
                "ingest (0), backend (1), analyst (2), operator (3), viewer (4), monitor (5) or kinesis (240)";
            return Err(Invalid::Pattern { field: "scope", value: scope.to_string(), pattern }.into());
        };
        if kind.has_game() {
            validate::game_name(&game)?;
        } else if !game.is_empty() {
            return Err(NodeError::InvalidRequest(format!("a key with the {} scope has no game", kind.name())));
        }
        let (secret, hash) = ApiKeyHash::generate();
        let is_for_signing = kind == ApiKeyScope::Kinesis;
        let record = ApiKeyRecord {
            id: hash.id(),
            game: game.clone(),
            hash: if is_for_signing { Vec::new() } else { hash.as_bytes().to_vec() },
            signing_secret: if is_for_signing { secret.clone() } else { String::new() },
            scope,
            name,
            description,
            enabled: true,
            ..ApiKeyRecord::default()
        };
        let record = record_of(&game, &hash.id(), self.dispatcher.propose_meta(Body::CreateApiKey(record)).await?)?;
        if !hash.matches(&record.hash) && record.signing_secret != secret {
            return Err(NodeError::ObjectExists("the random id of the new API key is in use; try again".to_owned()));
        }
        Ok(CreateApiKeyResponse { key: Some(without_hash(record)), secret })
    }

    /// Returns a game's API keys, or the operator keys if `game` is empty, oldest first.
    pub async fn api_keys(&self, game: &str) -> Result<Vec<ApiKey>, NodeError> {
        let meta = if game.is_empty() {
            self.sync_catalog().await?;
            self.local.meta()
        } else {
            validate::game_name(game)?;
            self.read_latest_meta(game).await?.0
        };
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
        if !game.is_empty() {
            validate::game_name(game)?;
        }
        // The message does not quote the value, which may be a secret that was passed by mistake.
        if id.len() > ID_BYTES {
            return Err(Invalid::TooLong { field: "key id", bytes: id.len(), bytes_max: ID_BYTES }.into());
        }
        let change = ChangeApiKey { game: game.to_owned(), id: id.to_owned(), enabled };
        let record = record_of(game, id, self.dispatcher.propose_meta(Body::ChangeApiKey(change)).await?)?;
        // The change is committed, so a lagging local replica is no reason to report a failure.
        let _lags = self.sync_catalog().await;
        Ok(without_hash(record))
    }
}
