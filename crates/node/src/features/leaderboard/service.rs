//! Leaderboard reads. Each one reads a snapshot of all shards of the game, preferably on a node that has them all.

use std::{sync::Arc, time::Duration};

use galoo_proto::{
    Hlc, Token,
    data::{ReadLeaderboardRequest, ReadLeaderboardResponse},
    leaderboard,
};
use galoo_storage::{leaderboard::Leaderboards, view::View};
use tonic::Status;

use crate::{
    Content, NodeError, ObjectKind, Staleness, blocking,
    service::{
        RequestContext, Service,
        routing::{Scope, data_client},
    },
    transport::Peer,
};

impl Service {
    /// Reads a leaderboard at one instant. Fails with `UNAVAILABLE` until its backfill has finished.
    pub async fn read_leaderboard(
        &self,
        context: RequestContext,
        request: ReadLeaderboardRequest,
    ) -> Result<ReadLeaderboardResponse, Status> {
        leaderboard::check_read(&request).map_err(NodeError::from)?;
        let call = |peer: Arc<Peer>, request| async move { data_client(&peer)?.read_leaderboard(request).await };
        if let Some(response) = Scope::Game(&request.game).relay(self.node()?, context, &request, call).await? {
            return Ok(response);
        }
        let staleness = Staleness {
            age_max: Duration::from_millis(request.max_staleness_ms),
            not_before: None,
            includes: request.includes.as_ref().map(|write| (Token::of(&write.player_id), Hlc(write.version))),
        };
        let views = self.node()?.reads().snapshot_of(&request.game, Content::State, staleness).await?;

        // A rank or a short page usually needs only cached rows, and then costs less than a switch to another thread.
        match View::bounded(&views).map(|views| read(views, &request)) {
            None | Some(Err(NodeError::Storage(galoo_storage::Error::Cancelled))) => {}
            Some(result) => return Ok(result?),
        }
        Ok(blocking(move || read(views.into(), &request)).await??)
    }
}

fn read(views: Arc<[View]>, request: &ReadLeaderboardRequest) -> Result<ReadLeaderboardResponse, NodeError> {
    let leaderboards = Leaderboards::open(views)?;
    let unknown = || NodeError::NotFound(ObjectKind::Leaderboard, request.leaderboard.clone());
    let definition = leaderboards.definition(&request.leaderboard).ok_or_else(unknown)?;
    leaderboard::check_read_partition(definition, request)?;
    Ok(leaderboards.read(definition, request)?)
}
