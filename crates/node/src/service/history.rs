//! Pages of a player's history. Each page is a linearizable read on a node that has the player's shard.

use std::sync::Arc;

use galoo_proto::{
    Hlc,
    admin::{PlayerHistoryRequest, PlayerHistoryResponse},
    limits::HISTORY_PAGE_CHANGES_MAX,
    validate,
};
use galoo_storage::{
    cell::NEVER,
    key::Selection,
    view::{HistoryPage, HistoryQuery, View},
};
use tonic::Status;

use super::{
    RequestContext, Service,
    routing::{Scope, admin_client},
};
use crate::{NodeError, blocking, transport::Peer};

/// Returns the selection of a request in which an empty name selects everything.
pub(super) fn selection<'a>(family: &'a str, qualifier: &'a str) -> Selection<'a> {
    match (family, qualifier) {
        ("", _) => Selection::Row,
        (_, "") => Selection::Family(family),
        _ => Selection::Cell(family, qualifier),
    }
}

impl Service {
    /// Reads a page of the changes of a player's cells, oldest first.
    pub async fn player_history(
        &self,
        context: RequestContext,
        request: PlayerHistoryRequest,
    ) -> Result<PlayerHistoryResponse, Status> {
        validate::player_history(&request).map_err(NodeError::from)?;
        let call = |peer: Arc<Peer>, request| async move { admin_client(&peer)?.player_history(request).await };
        if let Some(response) =
            Scope::Player(&request.game, &request.player_id).relay(self.node()?, context, &request, call).await?
        {
            return Ok(response);
        }
        let view = self.node()?.reads().player_view(&request.game, &request.player_id).await?;
        let read = blocking(move || read_page(&view, &request));
        Ok(read.await??)
    }
}

fn read_page(view: &View, request: &PlayerHistoryRequest) -> Result<PlayerHistoryResponse, NodeError> {
    let (start, limited_by) = view.history_start(&request.player_id)?;
    if let Some(cursor) = &request.cursor
        && (cursor.version <= view.state().gc_hlc || cursor.version < start.0)
    {
        return Err(NodeError::InvalidRequest(format!(
            "the next page starts at {} (Unix milliseconds), but the history now starts at {}; read it again",
            Hlc(cursor.version).millis(),
            start.millis()
        )));
    }
    let end = if request.to_ms == 0 { NEVER } else { Hlc::from_millis(request.to_ms) };
    let limit = if request.limit == 0 { HISTORY_PAGE_CHANGES_MAX } else { request.limit };
    let query = HistoryQuery {
        selection: selection(&request.family, &request.qualifier),
        times: Hlc::from_millis(request.from_ms)..end,
        cursor: request.cursor.clone(),
        limit: limit as usize,
    };
    let HistoryPage { changes, next } = view.history(&request.player_id, &query)?;
    Ok(PlayerHistoryResponse { changes, next, complete_from_ms: start.millis(), limited_by: limited_by.into() })
}
