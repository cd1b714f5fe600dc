//! Leaderboard reads. Each one reads a snapshot of all shards of the game, preferably on a node that has them all.

use galoo_proto::{
    data::{ReadLeaderboardRequest, ReadLeaderboardResponse},
    leaderboard,
};
use galoo_storage::leaderboard::Leaderboards;
use tokio::task::spawn_blocking;
use tonic::Status;

use super::{RequestContext, Service, routing::data_client};
use crate::NodeError;

impl Service {
    /// Reads a leaderboard at one instant. Fails with `UNAVAILABLE` until its backfill has finished.
    pub async fn read_leaderboard(
        &self,
        context: RequestContext,
        request: ReadLeaderboardRequest,
    ) -> Result<ReadLeaderboardResponse, Status> {
        leaderboard::check_read(&request).map_err(NodeError::from)?;
        if let Some(peer) = self.route_game(context, &request.game).await? {
            return Ok(data_client(&peer)?.read_leaderboard(peer.request(request)).await?.into_inner());
        }
        let views = self.node()?.reads().game_snapshot(&request.game).await?;
        let read = spawn_blocking(move || -> Result<ReadLeaderboardResponse, NodeError> {
            let response = Leaderboards::open(views.into())?.read(&request)?;
            response.ok_or(NodeError::UnknownLeaderboard(request.leaderboard))
        });
        Ok(read.await.map_err(|_| NodeError::Stopping)??)
    }
}
