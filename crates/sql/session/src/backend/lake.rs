//! `COPY events TO 'directory' (FORMAT iceberg)`: publishes a game's events incrementally to an Iceberg table.
//!
//! Progress is stored in a table property and committed atomically with the rows. Each event is therefore published
//! exactly once, even with concurrent publishers or crashes. Progress is one sequence number per shard token range.
//! After a split, the child shard continues its parent's sequence numbers, so the progress of a range also holds for
//! each subrange.
//!
//! From cluster version 5, a commit also removes the rows of events that were deleted, replaced, moved or erased
//! ([`comparison`]). The progress then has the time of each range's last removal.
//!
//! The publisher also copies the progress to the meta group, where retention reads it. That copy trails the table, so a
//! crash can only delay retention.

mod comparison;

use std::{
    collections::{BTreeMap, HashMap},
    ops::Range,
    panic::AssertUnwindSafe,
    sync::Arc,
    time::Duration,
};

use datafusion::{
    arrow::{datatypes::Schema, record_batch::RecordBatch},
    catalog::TableProvider,
    error::DataFusionError,
    prelude::{Expr, SessionContext, col, lit},
    scalar::ScalarValue,
};
use futures::{
    FutureExt, StreamExt, TryStreamExt,
    stream::{self, BoxStream},
};
use galoo_lake::{Error, PROPERTY, Removal, Table, days_at_once};
use galoo_node::{NodeError, ObjectKind, blocking, periodic_table};
use galoo_pgtypes::sqlstate;
use galoo_proto::{ClusterVersion, GameId, Hlc, peer::ShardSeqs};
use galoo_query::EventsTable;
use galoo_storage::{scan::Column, view::View};
use serde::{Deserialize, Serialize};
use tokio::sync::watch;

use self::comparison::{Comparison, Differences};
use super::{
    destinations,
    node::{NodeSql, disk_capacity, sql_error},
};
use crate::{SqlBackend, SqlError};

/// The Iceberg table property that stores the progress.
const PUBLISHED: &str = "galoo.published";
/// Approximate number of events per commit. Committed batches survive the failure of a later one.
const EVENTS_ADDED: u64 = 16_000_000;
/// Approximate limit on the time ranges scanned per batch. Without it, one very old event would cause many scans.
const TIMES_MAX: i64 = 100;
const DAY_MS: i64 = 86_400_000;

/// The publishing progress: which events the table contains.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
struct Published {
    cluster: String,
    game: u64,
    /// The last published sequence number of each token range, keyed by its first token. A range ends at the next key.
    seqs: BTreeMap<u64, u64>,
    /// The HLC of the last removal that the table reflects, by token range like `seqs`. Since cluster version 5. A
    /// table without it has lost no rows, and has moved events under the id that they were sent with.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    removals: Option<BTreeMap<u64, u64>>,
}

/// Returns the value of the token range that contains `token`, or 0 if there is none.
fn value_at(ranges: &BTreeMap<u64, u64>, token: u64) -> u64 {
    ranges.range(..=token).next_back().map_or(0, |(_, value)| *value)
}

impl Published {
    /// Returns the value of `removals` for a table that reflects all removals of `shards`.
    fn removals_of(&self, shards: &[View]) -> galoo_storage::Result<BTreeMap<u64, u64>> {
        let mut removals = BTreeMap::new();
        for shard in shards {
            // The time of a shard's last removal falls when the record of a move expires.
            let first = shard.range().start;
            let applied = self.removals.as_ref().map_or(0, |removals| value_at(removals, first));
            removals.insert(first, shard.last_removal()?.0.max(applied));
        }
        Ok(removals)
    }

    /// Returns the time of the last removal that the table reflects, in Unix milliseconds.
    fn removed_ms(&self) -> u64 {
        self.removals.iter().flat_map(BTreeMap::values).map(|hlc| Hlc(*hlc).millis()).max().unwrap_or(0)
    }

    /// Selects the next batch to publish. It consists of whole chunks and segments, so no two batches read the same
    /// one.
    fn next(&self, shards: &[View]) -> galoo_storage::Result<PublishBatch> {
        let published = Self { seqs: BTreeMap::new(), ..self.clone() };
        let seqs = Vec::new();
        let mut part = PublishBatch { published, seqs, times_ms: None, is_last: true };
        let mut events_left = EVENTS_ADDED;
        for shard in shards {
            let first = shard.range().start;
            let after = value_at(&self.seqs, first);
            let mut through = after;
            for source in shard.sources()?.iter().filter(|source| source.last_seq().0 > after) {
                if events_left == 0 {
                    part.is_last = false;
                    break;
                }
                events_left = events_left.saturating_sub(source.last_seq().0 - through);
                through = source.last_seq().0;
                if source.rows() > 0 {
                    let (from_ms, to_ms) = source.times();
                    let (min_ms, max_ms) = part.times_ms.unwrap_or((from_ms, to_ms));
                    part.times_ms = Some((min_ms.min(from_ms), max_ms.max(to_ms)));
                }
            }
            part.published.seqs.insert(first, through);
            part.seqs.push(ShardSeqs { shard: shard.shard().0, after, through, is_merged: self.removals.is_some() });
        }
        Ok(part)
    }
}

/// The events that one Iceberg commit adds.
struct PublishBatch {
    /// The progress after the commit.
    published: Published,
    seqs: Vec<ShardSeqs>,
    /// Approximate minimum and maximum event time, or `None` if the batch has no events.
    times_ms: Option<(i64, i64)>,
    /// Whether no unpublished events remain after this batch.
    is_last: bool,
}

impl PublishBatch {
    /// Splits the batch's time span into consecutive ranges of at least `days` whole days. The table writes one file
    /// per day.
    fn times(&self, days: usize) -> impl Iterator<Item = Range<i64>> + Send + use<> {
        let (from_ms, to_ms) = self.times_ms.unwrap_or((0, -1));
        let days = i64::try_from(days).unwrap_or(1).max((to_ms - from_ms) / DAY_MS / TIMES_MAX + 1);
        let width_ms = DAY_MS * days;
        let all = from_ms.div_euclid(width_ms)..=to_ms.div_euclid(width_ms);
        all.map(move |index| index * width_ms..(index + 1) * width_ms)
    }
}

/// The result of publishing one batch.
struct BatchOutcome {
    added: u64,
    is_last: bool,
    /// Whether another writer's changes have prevented the removal of rows.
    has_stale_rows: bool,
}

impl NodeSql {
    /// Brings the Iceberg table at `target` up to date with the game's events, and returns the number of added rows.
    pub(super) async fn publish_events(&self, game: &str, target: &str) -> Result<u64, SqlError> {
        let _permit = self.acquire_permit(game).await?;
        let dir = destinations::open(target, &self.copies)?;
        let table = Table::open(dir.store, dir.path, &dir.uri).await;
        let mut table = table.map_err(|error| self.of_table(target, error))?;
        let mut count = 0;
        loop {
            let BatchOutcome { added, is_last, has_stale_rows } = self.publish_next(game, target, &mut table).await?;
            count += added;
            if is_last && has_stale_rows {
                return Err(self.of_table(target, Error::Foreign));
            }
            if is_last {
                return Ok(count);
            }
        }
    }

    /// Publishes the next batch.
    async fn publish_next(&self, game: &str, target: &str, table: &mut Table) -> Result<BatchOutcome, SqlError> {
        let started_ms = self.node.clock().cluster_time_ms();
        let snapshot = self.read_snapshot(game, None).await?;
        let shards = snapshot.shards.clone();
        let router = self.node.local().router();
        let record = router.game(game).filter(|_| !shards.is_empty());
        let record = record.ok_or_else(|| sql_error(&NodeError::NotFound(ObjectKind::Game, game.to_owned())))?;
        let cluster = self.node.identity().cluster_id.clone();
        let game_id = record.record.id;
        let new = Published { cluster, game: game_id, ..Published::default() };
        let progress = table.property(PUBLISHED).map(serde_json::from_str::<Published>).transpose();
        let progress = progress.map_err(|error| {
            SqlError::new(sqlstate::IO_ERROR, format!("invalid property {PUBLISHED} in {target:?}: {error}"))
        })?;
        let progress = match progress {
            Some(progress) if (&progress.cluster, progress.game) == (&new.cluster, new.game) => progress,
            None if table.is_new() => new,
            _ => {
                let message = format!("Iceberg table {target:?} does not belong to game {game:?}");
                return Err(
                    SqlError::new(sqlstate::DUPLICATE_TABLE, message).with_hint("specify a different directory")
                );
            }
        };
        // This also registers a new table, so that retention waits during its first commit.
        self.record_progress(target, &progress, None).await;

        // A node of an earlier release would append to the table as if it had lost no rows.
        let (removals, comparison) = if self.node.local().cluster_version() >= ClusterVersion::V5 {
            let progress = progress.clone();
            let shards = shards.clone();
            let inspect = move || -> galoo_storage::Result<_> {
                Ok((Some(progress.removals_of(&shards)?), Comparison::of(&progress, &shards)?))
            };
            let inspected = blocking(inspect).await.map_err(|error| sql_error(&error))?;
            inspected.map_err(|error| sql_error(&error.into()))?
        } else {
            (progress.removals.clone(), None)
        };
        let mut part =
            Published { removals, ..progress.clone() }.next(&shards).map_err(|error| sql_error(&error.into()))?;
        if part.published == progress {
            self.record_progress(target, &progress, Some(started_ms)).await;
            return Ok(BatchOutcome { added: 0, is_last: true, has_stale_rows: false });
        }

        let context = self.context_of(game, snapshot)?;
        let events = context.table_provider("events").await?;
        let events = events
            .downcast_ref::<EventsTable>()
            .ok_or_else(|| SqlError::new(sqlstate::INTERNAL_ERROR, "relation \"events\" is not an events table"))?;
        let mut differences = Differences { removal: Removal::default(), missing: stream::empty().boxed() };
        let mut has_stale_rows = false;
        if let Some(comparison) = comparison {
            match comparison.run(table, &context, events).await {
                Ok(found) => differences = found,
                // New events are still published, because retention waits for them only for a limited time.
                Err(Error::Foreign) => {
                    has_stale_rows = true;
                    part = progress.next(&shards).map_err(|error| sql_error(&error.into()))?;
                }
                Err(error) => return Err(self.of_table(target, error)),
            }
        }
        if part.published == progress {
            return Ok(BatchOutcome { added: 0, is_last: true, has_stale_rows });
        }

        let now_ms = self.node.clock().cluster_time_ms().cast_signed();
        table.limit_expiry(self.node.clock().expiry_time_ms().cast_signed());
        let Differences { removal, missing } = differences;
        let events = Arc::new(events.with_seqs(part.seqs.clone()));
        let schema = schema_of(&events);
        let times = part.times(days_at_once(schema.fields().len()));
        let node = self.node.clone();
        let is_local = !target.contains("://");
        let rows =
            missing.chain(rows_of(context, events, times)).map(move |rows: datafusion::error::Result<RecordBatch>| {
                if is_local {
                    disk_capacity(&node).map_err(|error| Error::Rows(Box::new(error)))?;
                }
                rows.map_err(|error| Error::Rows(Box::new(error)))
            });
        let property = serde_json::to_string(&part.published);
        let property = property.map_err(|error| SqlError::new(sqlstate::INTERNAL_ERROR, error.to_string()))?;
        let added = table.update(&schema, rows, &removal, (PUBLISHED, property), now_ms).await;
        let added = added.map_err(|error| self.of_table(target, error))?;
        self.record_progress(target, &part.published, Some(started_ms)).await;
        Ok(BatchOutcome { added, is_last: part.is_last, has_stale_rows })
    }

    /// Reports a table's progress to retention. A failure is only logged, because the next publication reports again.
    ///
    /// `started_ms` is the time at which the publication began, if it has succeeded.
    async fn record_progress(&self, target: &str, published: &Published, started_ms: Option<u64>) {
        let game = GameId(published.game);
        let removed_ms = published.removed_ms();
        if let Err(error) =
            self.node.catalog().record_publication(game, target, &published.seqs, started_ms, removed_ms).await
        {
            tracing::warn!(table = target, %error, "failed to record Iceberg publishing progress for retention");
        }
    }

    fn of_table(&self, target: &str, error: Error) -> SqlError {
        let message = format!("{target:?}: {error}");
        match error {
            Error::Rows(error) => match error.downcast::<DataFusionError>() {
                Ok(error) => SqlError::of_query(self, *error),
                Err(error) => match error.downcast::<SqlError>() {
                    Ok(error) => *error,
                    Err(_) => SqlError::new(sqlstate::IO_ERROR, message),
                },
            },
            Error::Conflict => SqlError::new(sqlstate::SERIALIZATION_FAILURE, message)
                .with_hint("retry the statement: the failed commit added no events"),
            Error::Foreign => SqlError::new(sqlstate::OBJECT_NOT_IN_PREREQUISITE_STATE, message)
                .with_hint("new events were added; compact the delete files or undo the change, and publish again"),
            Error::Unknown(_) => SqlError::new(sqlstate::STATEMENT_COMPLETION_UNKNOWN, message)
                .with_hint("retry the statement: no event is added twice"),
            _ => SqlError::new(sqlstate::IO_ERROR, message),
        }
    }
}

/// Returns the condition that an event's time is within `times_ms`.
fn in_times(times_ms: Range<i64>) -> Expr {
    let at = |time_ms| lit(ScalarValue::TimestampMillisecond(Some(time_ms), None));
    col("event_time").gt_eq(at(times_ms.start)).and(col("event_time").lt(at(times_ms.end)))
}

/// Scans the events of each time range in order.
fn rows_of(
    context: SessionContext,
    events: Arc<EventsTable>,
    times: impl Iterator<Item = Range<i64>> + Send + 'static,
) -> BoxStream<'static, datafusion::error::Result<RecordBatch>> {
    let read = move |times_ms: Range<i64>| {
        let context = context.clone();
        let events = events.clone();
        async move { context.read_table(events)?.filter(in_times(times_ms))?.execute_stream().await }
    };
    stream::iter(times).then(read).try_flatten().boxed()
}

/// Returns the events schema, with each property column's property name in its field metadata.
fn schema_of(events: &EventsTable) -> Schema {
    let schema = events.schema();
    let fields = schema.fields().iter().map(|field| match events.column(field.name()) {
        Some(Column::Property { name, .. }) => {
            field.as_ref().clone().with_metadata(HashMap::from([(PROPERTY.to_owned(), name.clone())]))
        }
        _ => field.as_ref().clone(),
    });
    Schema::new(fields.collect::<Vec<_>>())
}

/// Periodically publishes the events of each game whose first shard this node leads to the table `GAME/events` in
/// `dir`.
pub async fn publish(sql: Arc<NodeSql>, dir: String, every: Duration, mut stopping: watch::Receiver<bool>) {
    let stopped = async move {
        let _ = stopping.wait_for(|stopping| *stopping).await;
    };
    let publishing = async {
        loop {
            tokio::time::sleep(every).await;
            let router = sql.node.local().router();
            for game in sql.games() {
                let first = router.game(&game).and_then(|game| game.shards.iter().next().map(|(shard, _)| shard));
                if !first.is_some_and(|shard| sql.node.local().leads(shard)) {
                    continue;
                }
                // A panic here can depend on the game's events, and would then end each next leader's process too.
                let table = periodic_table(&dir, &game);
                match AssertUnwindSafe(sql.publish_events(&game, &table)).catch_unwind().await {
                    Ok(Ok(0)) => {}
                    Ok(Ok(events)) => tracing::info!(game, events, "published events to Iceberg"),
                    Ok(Err(error)) => {
                        tracing::warn!(game, %error, "Iceberg publishing failed; retrying at the next interval");
                    }
                    Err(_) => tracing::error!(game, "Iceberg publishing panicked; retrying at the next interval"),
                }
            }
        }
    };
    tokio::select! {
        () = stopped => {}
        () = publishing => {}
    }
}
