//! Index queries. Except for a lookup of one unique value, each reads a snapshot of all shards of the game, preferably
//! on a node that has them all.

use std::{sync::Arc, time::Duration};

use galoo_proto::index::{self, QueryIndexRequest, QueryIndexResponse};
use galoo_storage::index::{query::Selection, ready_indexes};
use prost::Message;
use tonic::Status;

use crate::{
    Content, Node, NodeError, ObjectKind, Staleness, blocking,
    reads::views::check_response_size,
    service::{
        RequestContext, Service,
        routing::{Scope, data_client},
    },
    transport::Peer,
};

impl Service {
    /// Finds rows through an index. Fails with `FAILED_PRECONDITION` until the index has been built.
    pub async fn query_index(
        &self,
        context: RequestContext,
        query: QueryIndexRequest,
    ) -> Result<QueryIndexResponse, Status> {
        index::check_query(&query).map_err(NodeError::from)?;
        let call = |peer: Arc<Peer>, request| async move { data_client(&peer)?.query_index(request).await };
        if let Some(response) = Scope::Game(&query.game).relay(self.node()?, context, &query, call).await? {
            return Ok(response);
        }
        let node = self.node()?;
        let response = match node.reads().look_up_unique(&query).await? {
            Some(response) => response,
            None => Box::pin(query_snapshot(node, Arc::new(query))).await?,
        };
        check_response_size(response.entries.iter().map(Message::encoded_len).sum())?;
        Ok(response)
    }
}

async fn query_snapshot(node: &Arc<Node>, query: Arc<QueryIndexRequest>) -> Result<QueryIndexResponse, NodeError> {
    // A stale snapshot can precede the index.
    for staleness_ms in Some(query.max_staleness_ms).filter(|staleness_ms| *staleness_ms > 0).into_iter().chain([0]) {
        let staleness = Staleness { age_max: Duration::from_millis(staleness_ms), not_before: None, includes: None };
        let views = node.reads().snapshot_of(&query.game, Content::State, staleness).await?;
        let query = query.clone();
        let reads = node.reads().clone();
        let read = move || -> Result<Option<QueryIndexResponse>, NodeError> {
            let Some(index) = ready_indexes(&views)?.into_iter().find(|index| index.name == query.index) else {
                return Ok(None);
            };
            reads.note_ready_index(views[0].state().game, &index);
            Ok(Some(Selection::new(&index, &query)?.page(&views, &query)?))
        };
        if let Some(response) = blocking(read).await?? {
            return Ok(response);
        }
    }

    let name = &query.index;
    Err(match node.catalog().declared_indexes(&query.game).await?.named(name) {
        Some(_) => NodeError::InvalidState(format!(
            "index {name:?} is still being built; the list of indexes shows when it is ready, and any duplicates that \
             hold it up"
        )),
        None => NodeError::NotFound(ObjectKind::Index, name.clone()),
    })
}
