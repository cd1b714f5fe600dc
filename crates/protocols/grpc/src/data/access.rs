//! Authorizes the calls of the data service, and ends its streams when their permission is revoked.

use std::{pin::Pin, sync::Arc, time::Duration};

use futures::{Stream, StreamExt, stream};
use galoo_node::{
    Node, NodeError,
    access::{Action, Client, DataRequest, Permission, Principal, WatchPermit, only_player},
};
use galoo_proto::{
    access::is_reserved,
    data::{AppendRequest, WatchRequest},
};
use tonic::{Request, Status};

use super::DataService;
use crate::gate;

/// The longest time for which a delayed append stream does not notice a changed limit.
const DELAY_MAX: Duration = Duration::from_secs(1);

pub(super) type Responses<T> = Pin<Box<dyn Stream<Item = Result<T, Status>> + Send>>;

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

    /// Like [`Self::admit_player`], for a request that a player token can permit too.
    pub(super) async fn admit_request(
        &self,
        client: &Client,
        request: &impl DataRequest,
        action: Action,
    ) -> Result<(), Status> {
        Ok(self.0.node()?.access().admit_request(&client.principal, request, action).await?)
    }

    /// Like [`Self::player_reader`], for a watch, which a player token can permit too.
    pub(super) async fn watch_reader(&self, request: &Request<WatchRequest>) -> Result<Reader, Status> {
        let client = gate::client(request)?;
        let node = self.0.node()?.clone();
        let watch = request.get_ref();
        node.access().authorize(&client.principal, client.principal.role_or_token(&watch.game, Action::Read)).await?;
        let permit = node.access().check_token_watch(&client.principal, watch)?;
        let player = only_player(watch.player_ids.iter().map(String::as_str));
        node.access().limit_player(&client.principal, &watch.game, player)?;
        node.access().limit_rate(&client.principal, Some(watch.game.as_str()), 1)?;
        Ok(Reader { node, client, game: watch.game.clone(), _permit: permit })
    }

    /// Authorizes a streaming read of `game`. Pass the stream to [`Reader::guard`].
    pub(super) async fn reader<T>(&self, request: &Request<T>, game: &str) -> Result<Reader, Status> {
        self.player_reader(request, game, None).await
    }

    /// Like [`Self::reader`], and audits the grant or the denial before any data is sent. Other nodes are exempt.
    pub(super) async fn audited_reader<T>(
        &self,
        request: &Request<T>,
        game: &str,
        action: &'static str,
        detail: &str,
    ) -> Result<Reader, Status> {
        let client = gate::client(request)?;
        let reader = self.reader(request, game).await;
        let code = reader.as_ref().map_or_else(Status::code, |_| tonic::Code::Ok);
        if !gate::is_node(&client) && matches!(code, tonic::Code::Ok | tonic::Code::PermissionDenied) {
            let entry = galoo_node::access::AuditEntry::new(&client, action, game, detail, code);
            self.0.node()?.access().audit(entry).await;
        }
        reader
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
        Ok(Reader { node: self.0.node()?.clone(), client, game: game.to_owned(), _permit: None })
    }
}

/// An authorized streaming read.
pub(super) struct Reader {
    node: Arc<Node>,
    client: Client,
    game: String,
    /// Counts the watch of a player token while its stream is open.
    _permit: Option<WatchPermit>,
}

impl Reader {
    /// Ends `responses` with an error when the permission is revoked.
    pub(super) fn guard<T: Send + 'static>(self, responses: Responses<T>) -> Responses<T> {
        if !self.client.principal.is_revocable() {
            return responses;
        }
        Box::pin(stream::unfold(Some((self, responses)), |state| async move {
            let (reader, mut responses) = state?;
            let principal = &reader.client.principal;
            let permission = principal.role_or_token(&reader.game, Action::Read);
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
        // A stream is exempt from the limit of each player, but not from that of a token.
        let admitted = match principal {
            Principal::Player(_) => node.access().admit_request(principal, batch, Action::Append).await,
            _ => node.access().admit_client(principal, &batch.game, action_of(batch), batch.events.len() as u64).await,
        };
        match admitted {
            Err(NodeError::RateLimited { retry_after, .. }) => tokio::time::sleep(retry_after.min(DELAY_MAX)).await,
            admitted => return admitted,
        }
    }
}
