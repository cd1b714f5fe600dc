//! The progress of the Iceberg tables that a game is published to. Retention and erasures wait for it.

use std::{collections::BTreeMap, sync::Arc, time::Duration};

use galoo_proto::{
    ClusterVersion, GameId,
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
    /// `seqs` maps the first token of each range to its last published sequence number. A publication that
    /// succeeded passes the time at which it began as `started_ms`, which restarts the table's hold limit. `removed_ms`
    /// is the time of the game's last removal of events.
    pub async fn record_publication(
        self: &Arc<Self>,
        game: GameId,
        location: &str,
        seqs: &BTreeMap<u64, u64>,
        started_ms: Option<u64>,
        removed_ms: u64,
    ) -> Result<(), NodeError> {
        let Some(game) = self.game_with_holds(game) else { return Ok(()) };
        let (location, now_ms) = (location.trim_end_matches('/').to_owned(), self.clock.cluster_time_ms());
        let ranges: Vec<_> = seqs.iter().map(|(&start, &seq)| PublishedRange { start, seq }).collect();
        let published = game.published_tables.iter().find(|published| published.location == location);
        let renew_after = self.local.config().iceberg_hold_max / RENEWAL_DIVISOR;
        let is_recent = |table: &PublishedTable| age(table, now_ms) < renew_after && table.published_ms > removed_ms;
        if published.is_some_and(|table| table.ranges == ranges && (started_ms.is_none() || is_recent(table))) {
            return Ok(());
        }
        let published_ms = started_ms.or(published.map(|table| table.published_ms)).unwrap_or(now_ms);
        let table = Some(PublishedTable { location, ranges, published_ms });
        let record = RecordPublication { game: game.id, table, if_absent: false };
        self.dispatcher.propose_meta(Body::RecordPublication(record)).await.map(drop)
    }

    /// Returns the time before which each table that holds a game's retention has seen the removals of events, in Unix
    /// milliseconds, or `None` if no table waits for removals.
    pub(crate) fn removals_published_ms(&self, game: GameId) -> Option<u64> {
        let game = self.game_with_holds(game).filter(|_| self.local.cluster_version() >= ClusterVersion::V5)?;
        let now_ms = self.clock.cluster_time_ms();
        let hold_max = self.local.config().iceberg_hold_max;
        let holding = game.published_tables.iter().filter(|table| age(table, now_ms) < hold_max);
        holding.filter(|table| !table.ranges.is_empty()).map(|table| table.published_ms).min()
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
