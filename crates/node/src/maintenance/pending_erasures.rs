//! Lists the holders on this node that have not yet removed the data of erased players.

use futures::future::try_join_all;
use galoo_proto::{
    ClusterVersion, Token,
    admin::{Erasure, ListErasuresRequest, ListErasuresResponse},
    holder::Holder,
};
use galoo_storage::view::View;

use crate::{Maintenance, NodeError};

impl Maintenance {
    /// Lists the pending erasures in this node's replicas of a game, oldest first.
    pub async fn list_erasures(&self, request: ListErasuresRequest) -> Result<ListErasuresResponse, NodeError> {
        let ListErasuresRequest { game, player_id } = request;
        let here = self.reads.list_local_shards(&game).await?;
        let mut erasures = Vec::new();
        // Use linearizable views: a lagging replica would omit erased players whose data it still holds.
        for view in try_join_all(here.into_iter().map(|shard| self.reads.view(shard))).await? {
            if player_id.is_empty() || view.range().contains(Token::of(&player_id)) {
                erasures.extend(self.pending_in(&view, &player_id)?);
            }
        }
        erasures.sort_by(|left, right| (left.hlc, &left.player_id).cmp(&(right.hlc, &right.player_id)));
        Ok(ListErasuresResponse { node: self.local.identity().node().0, erasures })
    }

    /// Returns a shard's pending erasures: those of `only`, or all if that is empty.
    fn pending_in(&self, view: &View, only: &str) -> galoo_storage::Result<Vec<Erasure>> {
        let entry = |holder: Holder, player: &str, hlc: u64| Erasure {
            shard: view.shard().0,
            player_id: player.to_owned(),
            hlc,
            holder: holder.name().to_owned(),
        };
        let stored = view.erasures()?;
        let players = stored.players().filter(|(player, _)| only.is_empty() || *player == only);
        let mut pending: Vec<_> = players.map(|(player, at)| entry(Holder::Events, player, at.0)).collect();

        // The other holders only know the time up to which they are clean. Earlier versions record no player's time.
        let is_recorded = self.local.cluster_version() >= ClusterVersion::V5;
        let erased = if is_recorded && !only.is_empty() { view.erased_at(only)? } else { Some(view.erased()) };
        // A restore can record a later time than that of the command with which it has repeated the erasure.
        let erased = erased.unwrap_or_default().min(view.erased());
        if is_recorded && erased.0 > view.state().recounted_hlc {
            pending.push(entry(Holder::ColumnNames, only, erased.0));
        }
        if erased > self.log_renewals.clean_through(view.shard()) {
            pending.push(entry(Holder::Log, only, erased.0));
        }
        Ok(pending)
    }
}
