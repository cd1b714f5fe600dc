//! Player erasure and its receipt, which lists every location of the player's data and when it is removed.

use std::{collections::HashMap, sync::Arc, time::Duration};

use futures::future::try_join_all;
use galoo_proto::{
    GameId, ShardId, Token,
    admin::{ErasedPlace, Erasure, ForgetPlayerResponse, ListErasuresResponse},
    command::{self, command::Body, outcome},
    limits::{ERASURE_TIMES_MAX, ERASURES_MAX, EVENT_ID_WINDOW_MS_DEFAULT},
    rollup::{Erasure as Policy, Rollup},
    validate,
};
use galoo_storage::{
    rollup::{
        Definition,
        read::{Parts, PlayerRows, Slice},
    },
    view::View,
};
use tokio::task::spawn_blocking;
use tracing::warn;

use crate::{Node, NodeError, error::unexpected, replication::DriverError};

/// The receipt's description of when erased data leaves a node's files.
const CLEAN_FILES: &str = "on each node, one minute after it stops listing the player as pending";

/// Counts of a player's readable data, other than state cells.
#[derive(Default)]
struct PlayerFootprint {
    events: u64,
    /// The row count of each rollup that groups by player, by rollup id.
    rollup_rows: HashMap<u64, u64>,
}

impl PlayerFootprint {
    fn count(view: &View, player: &str) -> galoo_storage::Result<Self> {
        let mut held = Self { events: view.count_events(player)?, ..Self::default() };
        for rollup in view.rollups()?.iter() {
            let definition = Arc::new(Definition::parse(rollup).map_err(galoo_storage::Error::Rollup)?);
            if !definition.groups_by_player() {
                continue;
            }
            let count = held.rollup_rows.entry(rollup.id).or_default();
            for tier in 0..definition.tiers.len() {
                let slice =
                    Slice { definition: definition.clone(), tier, buckets_ms: i64::MIN..i64::MAX, parts: Parts::ALL };
                let mut rows = PlayerRows::open(view, &slice, player)?;
                while rows.next()?.is_some() {
                    *count += 1;
                }
            }
        }
        Ok(held)
    }
}

fn place(place: impl Into<String>, count: Option<u64>, done: &str, clean: impl Into<String>) -> ErasedPlace {
    ErasedPlace { place: place.into(), count, done: done.to_owned(), clean: clean.into() }
}

/// Returns the receipt entry for an erased player's contribution to a rollup.
fn rollup_erasure_status(rollup: &Rollup, held: Option<&PlayerFootprint>) -> ErasedPlace {
    let names_players = Definition::parse(rollup).is_ok_and(|definition| definition.groups_by_player());
    let rows = held.and_then(|held| held.rollup_rows.get(&rollup.id)).copied();
    let (done, clean) = match rollup.erasure() {
        _ if names_players => ("removed", CLEAN_FILES),
        Policy::Keep => ("kept: it names nobody", ""),
        Policy::Subtract => ("to be taken out before the events go", CLEAN_FILES),
        Policy::Recompute => ("to be made anew without the player before the events go", CLEAN_FILES),
    };
    place(format!("rollup {}", rollup.name), rows, done, clean)
}

impl Node {
    /// Erases a player. Returns once the data is no longer readable. The player's shard must have a replica on this
    /// node.
    pub async fn forget_player(self: &Arc<Self>, game: &str, player: &str) -> Result<ForgetPlayerResponse, NodeError> {
        validate::player_id(player)?;
        let routed = self.game(game).await?;
        let (shard, _) = routed.shards.find(Token::of(player));
        self.may_forget(shard, player).map_err(|reason| NodeError::Unavailable { shard, reason })?;
        let held = self.held(shard, player).await?;
        let forget = Body::ForgetPlayer(command::ForgetPlayer { range: None, player_id: player.to_owned() });
        let (shard, outcome) = self.propose_for(game, Token::of(player), forget).await?;
        let forgotten = match &outcome.result {
            Some(outcome::Result::PlayerForgotten(forgotten)) => forgotten,
            _ => return Err(unexpected(shard, &outcome)),
        };
        let mut places = vec![
            place("state", Some(forgotten.cells.into()), "removed", CLEAN_FILES),
            place("events", held.as_ref().map(|held| held.events), "hidden", CLEAN_FILES),
        ];
        let meta = self.meta.borrow().clone();
        let record = meta.game(game);
        let id = record.map_or(GameId(0), |game| GameId(game.id));
        places.extend(meta.rollups(id).map(|rollup| rollup_erasure_status(rollup, held.as_ref())));
        let window_ms = record.map(|game| game.event_id_window_ms).filter(|window_ms| *window_ms > 0);
        let window = Duration::from_millis(window_ms.unwrap_or(EVENT_ID_WINDOW_MS_DEFAULT));
        let log_mib = self.config.log_bytes >> 20;
        places.extend([
            place(
                "event ids",
                None,
                "hashes are kept, so that nothing that is sent again brings the player back",
                format!("at the first event with an id after two windows of {window:?}"),
            ),
            place("answers", None, "kept for those who ask again", "once the producers acknowledge those mutations"),
            place(
                "log",
                None,
                "kept until its files are removed",
                format!("on each node, when it truncates its Raft log, which grows to about {log_mib} MiB"),
            ),
        ]);
        Ok(ForgetPlayerResponse { shard: shard.0, hlc: forgotten.hlc, through_seq: forgotten.through_seq, places })
    }

    /// Counts a player's readable data. Returns `None` if counting fails, because that must not prevent the erasure.
    async fn held(&self, shard: ShardId, player: &str) -> Result<Option<PlayerFootprint>, NodeError> {
        let (view, player) = (self.view(shard).await?, player.to_owned());
        let counted =
            spawn_blocking(move || PlayerFootprint::count(&view, &player)).await.map_err(|_| NodeError::Stopping)?;
        if let Err(failure) = &counted {
            warn!(%shard, %failure, "failed to count a player's data for the erasure receipt");
        }
        Ok(counted.ok())
    }

    /// Checks the limits on pending erasures in this node's replica of a shard.
    ///
    /// Succeeds if there is no local replica. The leader always has one and checks forwarded commands.
    pub(crate) fn may_forget(&self, shard: ShardId, player: &str) -> Result<(), DriverError> {
        let Ok(erasures) = self.stale_view(shard).and_then(|view| Ok(view.erasures()?)) else { return Ok(()) };
        match (erasures.len() >= ERASURES_MAX, erasures.times(player) >= ERASURE_TIMES_MAX) {
            (true, _) => Err(DriverError::NotReady("too many player erasures are pending")),
            (_, true) => Err(DriverError::NotReady("too many earlier erasures of this player are pending")),
            _ => Ok(()),
        }
    }

    /// Lists the erased players whose events may still be stored in this node's replicas of a game.
    pub async fn erasures(&self, game: &str) -> Result<ListErasuresResponse, NodeError> {
        let mut told = ListErasuresResponse { node: self.identity.node().0, ..Default::default() };
        let here = self.shards_here(game).await?;
        // Use linearizable views: a lagging replica would omit erased players whose data it still holds.
        for view in try_join_all(here.into_iter().map(|shard| self.view(shard))).await? {
            let erasures = view.erasures()?;
            let shard = view.shard().0;
            let players = erasures.players();
            told.erasures.extend(players.map(|(player, hlc)| Erasure {
                shard,
                player_id: player.to_owned(),
                hlc: hlc.0,
            }));
        }
        told.erasures.sort_by(|one, other| (one.hlc, &one.player_id).cmp(&(other.hlc, &other.player_id)));
        Ok(told)
    }
}
