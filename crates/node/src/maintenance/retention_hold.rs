//! Makes retention wait for Iceberg publishing.
//!
//! A publisher records each table's progress in the meta group. A shard's leader advances the retention cutoff only up
//! to the oldest event that one of the game's tables lacks. A table stops holding retention when it has not been
//! published for `iceberg.hold_ms_max`, so an abandoned table cannot fill the disk.
//!
//! After a removal of events, the cutoff also waits for each table's next publication, because a publisher cannot
//! distinguish a removed event before the cutoff from an expired one.

use std::{
    collections::HashMap,
    sync::Arc,
    time::{Duration, Instant},
};

use galoo_proto::{
    GameId, Seq, ShardId,
    meta::{PublishedTable, RecordPublication, meta_command::Body},
};
use galoo_storage::view::View;
use tracing::{info, warn};

use super::compactor::Components;
use crate::{NodeError, blocking, catalog::publications::age};

/// Interval at which a continuing hold is checked, logged and counted again.
const REPORT_INTERVAL: Duration = Duration::from_secs(10 * 60);
/// A hold that was not checked for this long is forgotten, for example because the shard has another leader.
const FORGET_AFTER: Duration = Duration::from_secs(60 * 60);

/// Returns the location of the table to which periodic publishing below `dir` writes a game's events.
pub fn periodic_table(dir: &str, game: &str) -> String {
    format!("{}/{game}/events", dir.trim_end_matches('/'))
}

/// Returns the last sequence number that a table has of the shard whose first token is `start`.
fn published_seq(table: &PublishedTable, start: u64) -> Seq {
    Seq(table.ranges.iter().rfind(|range| range.start <= start).map_or(0, |range| range.seq))
}

/// The shards whose retention is waiting for a table.
#[derive(Default)]
pub(crate) struct RetentionHolds {
    /// The waits for unpublished events. An entry spares the compactor a scan on every visit.
    events: HashMap<ShardId, Hold>,
    /// The time of the unpublished removal for which each shard waits, in Unix milliseconds.
    removals_ms: HashMap<ShardId, u64>,
}

struct Hold {
    /// The table that lags most. `seq` is the last sequence number that it has.
    location: String,
    seq: Seq,
    checked: Instant,
}

impl RetentionHolds {
    /// Advances a shard's retention cutoff to `from_ms`, or as far as the game's tables allow.
    ///
    /// Returns whether it reached `from_ms`. Otherwise, including after a transient error, the caller retries later.
    pub(super) async fn drop_events_before(
        &mut self,
        node: &Arc<Components>,
        view: &View,
        from_ms: i64,
    ) -> anyhow::Result<bool> {
        match self.advance(node, view, from_ms).await {
            Err(failure) if failure.downcast_ref::<NodeError>().is_some_and(NodeError::is_transient) => Ok(false),
            advanced => advanced,
        }
    }

    /// Returns whether a table has yet to see a removal of the shard's events.
    ///
    /// A removal during the wait does not extend it, or a game that moves events all day would never expire any.
    fn waits_for_removal(&mut self, node: &Components, view: &View) -> galoo_storage::Result<bool> {
        let shard = view.shard();
        let awaited_ms = self.removals_ms.remove(&shard);
        let Some(published_ms) = node.catalog.removals_published_ms(GameId(view.state().game)) else {
            return Ok(false);
        };
        let removed_ms = match awaited_ms {
            Some(removed_ms) => removed_ms,
            None => view.last_removal()?.millis(),
        };
        if removed_ms < published_ms {
            return Ok(false);
        }
        if awaited_ms.is_none() {
            info!(%shard, "retention is waiting for the next Iceberg publication, because events were removed");
        }
        self.removals_ms.insert(shard, removed_ms);
        Ok(true)
    }

    async fn advance(&mut self, node: &Arc<Components>, view: &View, from_ms: i64) -> anyhow::Result<bool> {
        let shard = view.shard();
        let start = view.range().start;
        let game = node.catalog.game_with_holds(GameId(view.state().game)).unwrap_or_default();
        // Periodic publishing holds retention even before its first attempt.
        if let Some(dir) = node.local.config().iceberg_dir.as_ref().filter(|_| !game.name.is_empty()) {
            let location = periodic_table(dir, &game.name);
            if game.published_tables.iter().all(|table| table.location != location) {
                let table = PublishedTable { location, ranges: Vec::new(), published_ms: node.clock.cluster_time_ms() };
                let record = RecordPublication { game: game.id, table: Some(table), if_absent: true };
                node.dispatcher.propose_meta(Body::RecordPublication(record)).await?;
                return Ok(false);
            }
        }
        if game.published_tables.is_empty() {
            node.writes.drop_events_before(shard, from_ms).await?;
            return Ok(true);
        }
        if self.waits_for_removal(node, view)? {
            return Ok(false);
        }
        let now_ms = node.clock.cluster_time_ms();
        let hold_max = node.local.config().iceberg_hold_max;
        let holding = game.published_tables.iter().filter(|table| age(table, now_ms) < hold_max);
        let slowest = holding.map(|table| (published_seq(table, start), table)).min_by_key(|(seq, _)| *seq);
        if let Some((hold, (seq, _))) = self.events.get(&shard).zip(slowest)
            && hold.seq == seq
            && hold.checked.elapsed() < REPORT_INTERVAL
        {
            return Ok(false);
        }
        if let Some(Hold { location, .. }) = self.events.remove(&shard)
            && game.published_tables.iter().any(|table| table.location == location && age(table, now_ms) >= hold_max)
        {
            metrics::counter!("galoo_retention_holds_expired_total", "game" => game.name.clone()).increment(1);
            warn!(
                %shard, game = %game.name, table = %location,
                "Iceberg table was not published within iceberg.hold_ms_max; expiring events that it lacks"
            );
        }
        let mut oldest_ms = None;
        if let Some((seq, _)) = slowest {
            let view = view.clone();
            oldest_ms = blocking(move || view.oldest_time_after(seq, from_ms)).await??;
        }
        let cutoff_ms = oldest_ms.unwrap_or(from_ms);
        if cutoff_ms > view.state().events_from_ms {
            node.writes.drop_events_before(shard, cutoff_ms).await?;
        }
        let Some((seq, table)) = slowest.filter(|_| oldest_ms.is_some()) else { return Ok(true) };
        metrics::counter!("galoo_retention_holds_total", "game" => game.name.clone()).increment(1);
        warn!(
            %shard, game = %game.name, table = %table.location, ends_in = ?hold_max.saturating_sub(age(table, now_ms)),
            "retention is waiting for Iceberg publishing"
        );
        self.events.retain(|_, hold| hold.checked.elapsed() < FORGET_AFTER);
        self.events.insert(shard, Hold { location: table.location.clone(), seq, checked: Instant::now() });
        Ok(false)
    }
}
