//! Paged reads of player state.

use galoo_proto::data::{GetRequest, GetResponse, call, call_answer};

use crate::{Client, Error, Repeat, Result, To};

impl Client {
    /// Like [`Client::get`], but also returns the row's version and the cursor of the next page.
    ///
    /// To read all pages, set `request.limit`, and repeat the request with each response's cursor until that is empty.
    pub async fn get_page(&self, request: GetRequest) -> Result<GetResponse> {
        let to = To::LeaderOf { game: &request.game, player: &request.player_id };
        let request = &request;
        let once = |addr: String| async move {
            match self.call(&addr, call::Request::Get(request.clone())).await? {
                call_answer::Result::Get(response) => Ok(response),
                _ => Err(Error::Malformed("expected a Get result")),
            }
        };
        self.at(to, Repeat::Always, once).await
    }
}
