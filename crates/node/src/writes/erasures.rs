//! Erases one id of a player, and gathers the facts for its [`receipt`].

mod receipt;

use std::{collections::HashMap, sync::Arc, time::Duration};

use galoo_proto::{
    ClusterVersion, GameId, Hlc, RollupId, ShardId, Token,
    admin::ForgetPlayerResponse,
    command::{self, command::Body, outcome, rejection::Reason},
    limits::{ERASURE_TIMES_MAX, ERASURES_MAX},
    rollup::Erasure as Policy,
    topic::SYSTEM_GAME,
    validate,
};
use galoo_storage::view::View;
use tokio::time::timeout;
use tracing::warn;

use self::receipt::{PlayerFootprint, Receipt, RollupReach, read_reaches};
use crate::{NodeError, Writes, blocking, cluster::replication::DriverError, error::unexpected};

/// How long the receipt waits for rollups to be checked and rebuilds to start. It is well below the client's timeout.
const RECEIPT_WAIT_MAX: Duration = Duration::from_secs(10);

impl Writes {
    /// Erases a player. Returns once the data is no longer readable. The player's shard must have a replica on this
    /// node.
    pub async fn forget_player(self: &Arc<Self>, game: &str, player: &str) -> Result<ForgetPlayerResponse, NodeError> {
        self.forget_id(game, player, false).await
    }

    /// Like [`Self::forget_player`]. With `refuses_alias`, it fails if the id is an alias.
    pub(crate) async fn forget_id(
        self: &Arc<Self>,
        game: &str,
        player: &str,
        refuses_alias: bool,
    ) -> Result<ForgetPlayerResponse, NodeError> {
        validate::player_id(player)?;
        let routed = self.dispatcher.game(game).await?;
        let (shard, _) = routed.shards.find(Token::of(player));
        self.may_forget(shard, player).map_err(|reason| NodeError::Unavailable { shard, reason })?;
        let tokens = Box::pin(self.catalog.revoke_for_erasure(game, player)).await;
        let footprint = self.count_player_data(shard, player).await?;
        // The quarantine goes first, so that a concurrent replay cannot store the events again.
        let quarantined = Box::pin(self.erase_quarantined(game, player)).await;
        let discards_late_events = game != SYSTEM_GAME && self.local.cluster_version() >= ClusterVersion::V5;
        let forget = Body::ForgetPlayer(command::ForgetPlayer {
            range: None,
            player_id: player.to_owned(),
            discards_late_events,
            refuses_alias: refuses_alias && self.local.cluster_version() >= ClusterVersion::V5,
        });
        let (shard, outcome) = self.propose_for(game, Token::of(player), forget).await?;
        let forgotten = match &outcome.result {
            Some(outcome::Result::PlayerForgotten(forgotten)) => forgotten,
            Some(outcome::Result::Rejected(rejection)) if rejection.reason() == Reason::CellConflict => {
                return Err(NodeError::InvalidState(rejection.detail.clone()));
            }
            _ => return Err(unexpected(shard, &outcome)),
        };
        let backups = self.backups.erase_in_backups(game, player, forgotten.hlc).await;

        // The erasure is committed, so later failures are reported in the receipt.
        let meta = self.local.meta_watch().borrow().clone();
        let own = timeout(RECEIPT_WAIT_MAX, self.reads.view(shard)).await.ok().and_then(Result::ok);
        let unsplit = own.filter(|view| view.state().split.is_none());
        let may_be_split = unsplit.is_none();
        let reaches = if meta.rollups(GameId(routed.record.id)).any(|rollup| rollup.erasure() != Policy::Keep) {
            match timeout(RECEIPT_WAIT_MAX, self.rebuild_missed_rollups(game, unsplit)).await {
                Ok(reaches) => reaches.map_err(|failure| failure.to_string()),
                Err(_) => Err("the game's shards did not respond in time".to_owned()),
            }
        } else {
            Ok(HashMap::new())
        };
        let receipt = Receipt {
            meta: &meta,
            cluster_id: &self.local.identity().cluster_id,
            game: meta.game(game).unwrap_or(&routed.record),
            erased: Hlc(forgotten.hlc),
            cells: forgotten.cells.into(),
            footprint,
            reaches,
            may_be_split,
            discards_late_events,
            reported: backups.into_iter().chain(quarantined).chain(tokens).collect(),
        };
        Ok(ForgetPlayerResponse {
            shard: shard.0,
            hlc: forgotten.hlc,
            through_seq: forgotten.through_seq,
            places: receipt.entries(),
            merged_ids: forgotten.merged_ids.clone(),
        })
    }

    /// Starts the rebuilds that the game's erasures require, and returns the resulting reach of an erasure.
    ///
    /// `unsplit` is a view of the player's shard if that has never taken part in a split. It then holds all cells that
    /// count the player, so the other shards are not read.
    pub(super) async fn rebuild_missed_rollups(
        self: &Arc<Self>,
        game: &str,
        unsplit: Option<View>,
    ) -> Result<HashMap<String, RollupReach>, NodeError> {
        let reaches = self.read_erasure_reaches(game, unsplit).await?;
        let missed: Vec<RollupId> =
            reaches.values().filter(|reach| reach.misses_erasures).map(|reach| reach.id).collect();
        if missed.is_empty() {
            return Ok(reaches);
        }
        for id in missed {
            if let Err(failure) = self.catalog.rebuild_rollup(game, id).await {
                warn!(game, rollup = id.0, %failure, "rollup rebuild failed; retrying");
            }
        }
        self.read_erasure_reaches(game, None).await
    }

    /// Reads the reach of an erasure from one shard or, without `only`, from all shards of the game.
    async fn read_erasure_reaches(
        &self,
        game: &str,
        only: Option<View>,
    ) -> Result<HashMap<String, RollupReach>, NodeError> {
        let views = match only {
            Some(view) => vec![view],
            None => self.reads.game_views(game).await?,
        };
        Ok(blocking(move || read_reaches(&views)).await??)
    }

    /// Counts a player's readable data. Returns `None` if counting fails, because that must not prevent the erasure.
    async fn count_player_data(&self, shard: ShardId, player: &str) -> Result<Option<PlayerFootprint>, NodeError> {
        let view = self.reads.view(shard).await?;
        let player = player.to_owned();
        let counted = blocking(move || PlayerFootprint::count(&view, &player)).await?;
        if let Err(failure) = &counted {
            warn!(%shard, %failure, "failed to count a player's data for the erasure receipt");
        }
        Ok(counted.ok())
    }

    /// Checks the limits on pending erasures in this node's replica of a shard.
    ///
    /// Succeeds if there is no local replica. The leader always has one and checks forwarded commands.
    pub(crate) fn may_forget(&self, shard: ShardId, player: &str) -> Result<(), DriverError> {
        let Ok(erasures) = self.reads.stale_view(shard).and_then(|view| Ok(view.erasures()?)) else { return Ok(()) };
        match (erasures.len() >= ERASURES_MAX, erasures.times(player) >= ERASURE_TIMES_MAX) {
            (true, _) => Err(DriverError::NotReady("too many player erasures are pending")),
            (_, true) => Err(DriverError::NotReady("too many earlier erasures of this player are pending")),
            _ => Ok(()),
        }
    }
}
