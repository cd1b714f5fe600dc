//! Authorizes the calls of the data service, and ends its streams when their permission is revoked.

use std::{pin::Pin, sync::Arc, time::Duration};

use futures::{Stream, StreamExt, stream};
use galoo_node::{
    Node, NodeError,
    access::{Action, Client, Permission, Principal},
};
use galoo_proto::{access::is_reserved, data::AppendRequest};
use tonic::{Request, Status};

use super::DataService;
use crate::gate;

/// The longest time for which a delayed append stream does not notice a changed limit.
const DELAY_MAX: Duration = Duration::from_secs(1);

type Responses<T> = Pin<Box<dyn Stream<Item = Result<T, Status>> + Send>>;

/// Returns the action of a call that uses a producer id. The id of a named source is predictable, so a client that may
/// only append could fence it or make its batches count as duplicates.
pub(super) fn action_with_producer(producer_id: &str) -> Action {
    if producer_id.starts_with("file:") || producer_id.starts_with("source:") { Action::Write } else { Action::Append }
}

/// Returns the action that an append needs.
pub(super) fn action_of(batch: &AppendRequest) -> Action {
    if batch.events.iter().any(is_reserved) {
        return Action::Write;
    }
    batch.producer.as_ref().map_or(Action::Append, |batch| action_with_producer(&batch.producer_id))
}

impl DataService {
    /// Authorizes a call and counts its operations against the rate limits.
    pub(super) async fn admit(
        &self,
        client: &Client,
        game: &str,
        action: Action,
        operations: usize,
    ) -> Result<(), Status> {
        Ok(self.0.node()?.access().admit_client(&client.principal, game, action, operations as u64).await?)
    }

    /// Like [`Self::admit`], for a call that also counts against the limit of `player`, if that is its only one.
    pub(super) async fn admit_player(
        &self,
        client: &Client,
        (game, player): (&str, Option<&str>),
        action: Action,
        operations: usize,
    ) -> Result<(), Status> {
        let (node, principal) = (self.0.node()?, &client.principal);
        node.access().authorize(principal, Permission::Game(game, action)).await?;
        node.access().limit_player(principal, game, player)?;
        Ok(node.access().limit_rate(principal, Some(game), operations as u64)?)
    }

    /// Authorizes a streaming read of `game`. Pass the stream to [`Reader::guard`].
    pub(super) async fn reader<T>(&self, request: &Request<T>, game: &str) -> Result<Reader, Status> {
        self.player_reader(request, game, None).await
    }

    /// Like [`Self::reader`], for a read that also counts against the limit of `player`.
    pub(super) async fn player_reader<T>(
        &self,
        request: &Request<T>,
        game: &str,
        player: Option<&str>,
    ) -> Result<Reader, Status> {
        let client = gate::client(request)?;
        self.admit_player(&client, (game, player), Action::Read, 1).await?;
        Ok(Reader { node: self.0.node()?.clone(), client, game: game.to_owned() })
    }
}

/// An authorized streaming read.
pub(super) struct Reader {
    node: Arc<Node>,
    client: Client,
    game: String,
}

impl Reader {
    /// Ends `responses` with an error when the permission is revoked.
    pub(super) fn guard<T: Send + 'static>(self, responses: Responses<T>) -> Responses<T> {
        if self.client.principal.is_unrestricted() {
            return responses;
        }
        Box::pin(stream::unfold(Some((self, responses)), |state| async move {
            let (reader, mut responses) = state?;
            let (principal, permission) = (&reader.client.principal, Permission::Game(&reader.game, Action::Read));
            // Each response is checked too, because a stream that the client does not read is not polled.
            let next = tokio::select! {
                response = responses.next() => reader.node.access().authorize(principal, permission).await.map(|()| response),
                revoked = reader.node.access().wait_until_revoked(principal, permission) => Err(revoked),
            };
            match next {
                Ok(response) => Some((response?, Some((reader, responses)))),
                Err(revoked) => Some((Err(revoked.into()), None)),
            }
        }))
    }
}

/// Admits the next batch of an append stream. A batch over a rate limit is delayed, because rejecting it would let a
/// later batch overtake it.
pub(super) async fn admit_in_order(node: &Node, principal: &Principal, batch: &AppendRequest) -> Result<(), NodeError> {
    loop {
        match node.access().admit_client(principal, &batch.game, action_of(batch), batch.events.len() as u64).await {
            Err(NodeError::RateLimited { retry_after, .. }) => tokio::time::sleep(retry_after.min(DELAY_MAX)).await,
            admitted => return admitted,
        }
    }
}
