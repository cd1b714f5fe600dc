//! Merges players.

use galoo_proto::{
    admin::{RemoveAliasRequest, RemoveAliasResponse},
    data::{AliasRequest, AliasResult},
};

use crate::{Client, Error, Repeat, Result, To};

impl Client {
    /// Makes each pair's `from_id` an alias of its `to_id`, and returns one result for each pair. A refused pair does
    /// not affect the others.
    pub async fn alias(&self, request: AliasRequest) -> Result<Vec<AliasResult>> {
        let send = |mut data: crate::DataClient<crate::Pool>, request| async move { data.alias(request).await };
        let results = self.call_data(To::Anyone, Repeat::Always, &request, send).await?.results;
        if results.len() != request.aliases.len() {
            return Err(Error::Malformed("Alias returned a wrong number of results"));
        }
        Ok(results)
    }

    /// Removes an alias, and returns its events to it. The call is idempotent, and has no timeout because its duration
    /// grows with the events.
    pub async fn remove_alias(&self, game: &str, alias: &str) -> Result<RemoveAliasResponse> {
        let once = |addr: String| async move {
            let request = RemoveAliasRequest { game: game.to_owned(), alias: alias.to_owned() };
            Ok::<_, Error>(self.nodes.admin(&addr)?.remove_alias(request).await?.into_inner())
        };
        self.write(To::Anyone, Repeat::Always, once).await
    }
}
