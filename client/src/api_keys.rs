//! Managing API keys. The game of an operator key is empty.

use galoo_proto::admin::{
    ApiKey, CreateApiKeyRequest, CreateApiKeyResponse, EnableApiKeyRequest, ListApiKeysRequest, RevokeApiKeyRequest,
};

use crate::{Client, Result};

impl Client {
    /// Creates an API key, which works on every node at once. The response is the only copy of its secret.
    pub async fn create_api_key(&self, request: CreateApiKeyRequest) -> Result<CreateApiKeyResponse> {
        self.admin(&request, |mut admin, request| async move { admin.create_api_key(request).await }).await
    }

    /// Lists a game's API keys, oldest first.
    pub async fn list_api_keys(&self, game: &str) -> Result<Vec<ApiKey>> {
        let request = ListApiKeysRequest { game: game.to_owned() };
        Ok(self.admin(&request, |mut admin, request| async move { admin.list_api_keys(request).await }).await?.keys)
    }

    /// Enables or disables an API key. Every node rejects a disabled key within five seconds.
    pub async fn enable_api_key(&self, game: &str, id: &str, enabled: bool) -> Result<()> {
        let request = EnableApiKeyRequest { game: game.to_owned(), id: id.to_owned(), enabled };
        self.admin(&request, |mut admin, request| async move { admin.enable_api_key(request).await }).await.map(|_| ())
    }

    /// Deletes an API key. Every node rejects it within five seconds.
    pub async fn revoke_api_key(&self, game: &str, id: &str) -> Result<()> {
        let request = RevokeApiKeyRequest { game: game.to_owned(), id: id.to_owned() };
        self.admin(&request, |mut admin, request| async move { admin.revoke_api_key(request).await }).await.map(|_| ())
    }
}
