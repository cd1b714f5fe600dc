//! Completes the result of a repeated idempotency key.
//!
//! A key's stored outcome omits long lists and sets, or each append would store its entire list for a day. The history
//! of the cell has the same list, so a repeated request reads it from there.

use galoo_proto::{
    data::{GetManyRequest, GetRequest, TransactRequest, Transacted},
    value::{Mutation, Null, Value, value::Kind},
};
use tonic::{Code, Status};

use super::{RequestContext, Service};

/// The cells of the lists and sets that a request changes, each with the position of its mutation in the request.
pub struct ChangedLists(Vec<(usize, GetManyRequest)>);

impl ChangedLists {
    /// `writes` has each write's player and mutations.
    pub fn of<'w>(game: &str, writes: impl IntoIterator<Item = (&'w str, &'w [Mutation])>) -> Self {
        let mutations = writes.into_iter().flat_map(|(player, all)| all.iter().map(move |each| (player, each)));
        let read = |(position, (player, mutation)): (usize, (&str, &Mutation))| {
            let cell = GetRequest {
                game: game.to_owned(),
                family: mutation.family.clone(),
                qualifier: mutation.qualifier.clone(),
                ..GetRequest::default()
            };
            (position, GetManyRequest { of_each: Some(cell), player_ids: vec![player.to_owned()] })
        };
        Self(mutations.enumerate().filter(|(_, (_, mutation))| mutation.changes_list()).map(read).collect())
    }

    /// Like [`Self::of`], for all writes of a transaction.
    pub fn of_transaction(request: &TransactRequest) -> Self {
        Self::of(
            &request.game,
            request.writes.iter().map(|write| (write.player_id.as_str(), write.mutations.as_slice())),
        )
    }

    /// Like [`Self::restore`], for the result of a transaction.
    pub async fn restore_transacted(self, service: &Service, transacted: &mut Transacted) -> Result<(), Status> {
        let mut values = Vec::new();
        transacted.results.iter_mut().for_each(|result| values.extend(&mut result.values));
        self.restore(service, transacted.version, values).await
    }

    /// Fills in the omitted lists among `values`, which are the results of all mutations at the commit timestamp
    /// `version`. A list that was replaced before the retained history becomes null.
    pub async fn restore(self, service: &Service, version: u64, mut values: Vec<&mut Value>) -> Result<(), Status> {
        for (position, mut request) in self.0 {
            let Some(value) = values.get_mut(position).filter(|value| value.kind.is_none()) else { continue };
            let mut list = None;
            // The current value needs no history, which may have been collected.
            for as_of in [0, version] {
                request.of_each.get_or_insert_default().as_of = as_of;
                let players = match service.get_many(RequestContext::default(), request.clone()).await {
                    Ok(response) => response.players,
                    Err(status) if status.code() == Code::OutOfRange => Vec::new(),
                    Err(status) => return Err(status),
                };
                list = players.into_iter().flat_map(|player| player.cells).find(|cell| cell.version == version);
                if list.is_some() {
                    break;
                }
            }
            **value = list.and_then(|cell| cell.value).unwrap_or(Value { kind: Some(Kind::Null(Null::Null.into())) });
        }
        Ok(())
    }
}
