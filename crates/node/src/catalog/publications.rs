//! The progress of the Iceberg tables that a game is published to. Retention waits for it.

use std::{collections::BTreeMap, sync::Arc, time::Duration};

use galoo_proto::{
    GameId,
    meta::{GameRecord, PublishedRange, PublishedTable, RecordPublication, meta_command::Body},
};

use crate::{Catalog, NodeError};

/// A publication without new events is recorded only if the last record is older than the hold limit divided by this.
const RENEWAL_DIVISOR: u32 = 8;

/// Returns the time since a table was last published. A time in the future counts too, so it cannot hold forever.
pub(crate) fn age(table: &PublishedTable, now_ms: u64) -> Duration {
    Duration::from_millis(now_ms.abs_diff(table.published_ms))
}

impl Catalog {
    /// Records which events of a game the Iceberg table at `location` has, so that retention waits for the others.
    ///
    /// `seqs` maps the first token of each range to its last published sequence number. Only a publication that
    /// `succeeded` restarts the table's hold limit.
    pub async fn record_publication(
        self: &Arc<Self>,
        game: GameId,
        location: &str,
        seqs: &BTreeMap<u64, u64>,
        succeeded: bool,
    ) -> Result<(), NodeError> {
        let Some(game) = self.game_with_holds(game) else { return Ok(()) };
        let (location, now_ms) = (location.trim_end_matches('/').to_owned(), self.clock.cluster_time_ms());
        let ranges: Vec<_> = seqs.iter().map(|(&start, &seq)| PublishedRange { start, seq }).collect();
        let published = game.published_tables.iter().find(|published| published.location == location);
        let renew_after = self.local.config().iceberg_hold_max / RENEWAL_DIVISOR;
        if published
            .is_some_and(|published| published.ranges == ranges && (!succeeded || age(published, now_ms) < renew_after))
        {
            return Ok(());
        }
        let published_ms = published.filter(|_| !succeeded).map_or(now_ms, |published| published.published_ms);
        let table = Some(PublishedTable { location, ranges, published_ms });
        let record = RecordPublication { game: game.id, table, if_absent: false };
        self.dispatcher.propose_meta(Body::RecordPublication(record)).await.map(drop)
    }

    /// Returns a game's record, or `None` if the game is unknown or holds are disabled.
    pub(crate) fn game_with_holds(&self, game: GameId) -> Option<GameRecord> {
        if self.local.config().iceberg_hold_max.is_zero() {
            return None;
        }
        let meta = self.local.meta();
        meta.games().find(|record| record.id == game.0).cloned()
    }
}
