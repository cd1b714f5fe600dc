//! Finds the rows of an Iceberg table whose events a game no longer has.
//!
//! Shards keep no lasting log of removed events, only the time of the last removal. After a new one, the table is
//! therefore compared with the game: first the number of events of each day, and then the events of the days that
//! differ. A player's token and a sequence number identify an event, also after a split.
//!
//! A row before its shard's retention cutoff has expired, and stays unless the shard lists it as erased or deleted.
//! Retention and the completion of erasures wait for the next publication, so that neither hides a removal from it.

use std::{
    collections::{BTreeMap, BTreeSet},
    ops::Range,
    sync::Arc,
};

use datafusion::{
    arrow::{
        array::{AsArray, BooleanArray},
        compute::filter_record_batch,
        datatypes::{DataType, Int64Type},
        record_batch::RecordBatch,
    },
    error::DataFusionError,
    functions_aggregate::expr_fn::count,
    logical_expr::cast,
    prelude::{SessionContext, col, lit},
};
use futures::{StreamExt, TryStreamExt, stream::BoxStream};
use galoo_lake::{Error, Removal, Table};
use galoo_proto::{Hlc, Seq, Token, peer::ShardSeqs};
use galoo_query::EventsTable;
use galoo_storage::{erasure::Erasures, view::View};
use roaring::RoaringTreemap;

use super::{DAY_MS, Published, in_times, rows_of, value_at};

/// Sequence numbers, by the position of their shard in [`Comparison::shards`].
type SeqsByShard = Vec<RoaringTreemap>;

/// A shard, and the part of it that the table has.
struct PublishedShard {
    view: View,
    last_seq: u64,
    erasures: Arc<Erasures>,
}

/// The comparison of a table with the published events of one snapshot.
pub(super) struct Comparison {
    /// In token order.
    shards: Vec<PublishedShard>,
    /// The first day that may differ, since the Unix epoch.
    first_day: i64,
    /// Whether the table has moved events under the id that they were sent with, and so lacks their copies.
    lacks_copies: bool,
}

/// The changes that make a table equal to the published events.
pub(super) struct Differences {
    pub(super) removal: Removal,
    /// The rows that the table lacks.
    pub(super) missing: BoxStream<'static, datafusion::error::Result<RecordBatch>>,
}

fn times_of(day: i64) -> Range<i64> {
    day * DAY_MS..(day + 1) * DAY_MS
}

fn of_query(error: DataFusionError) -> Error {
    Error::Rows(Box::new(error))
}

impl Comparison {
    /// Returns the comparison that a table with `progress` needs, if any. Reads the shards, so it may block.
    pub(super) fn of(progress: &Published, views: &[View]) -> galoo_storage::Result<Option<Self>> {
        let mut shards = Vec::new();
        let mut changed_ms = Vec::new();
        let mut lacks_copies = false;
        for view in views {
            let start = view.range().start;
            let last_seq = value_at(&progress.seqs, start);
            let erasures = view.erasures()?;
            if last_seq > 0 {
                let applied = Hlc(progress.removals.as_ref().map_or(0, |removals| value_at(removals, start)));
                let is_as_sent = progress.removals.is_none() && view.state().has_aliases;
                lacks_copies |= is_as_sent;
                if erasures.players().any(|(_, erased)| erased > applied) {
                    // The player may also have expired events.
                    changed_ms.push(0);
                } else if is_as_sent || view.last_hidden() > applied {
                    changed_ms.push(view.state().events_from_ms);
                } else {
                    changed_ms.extend(view.oldest_moved_after(applied)?);
                }
            }
            shards.push(PublishedShard { view: view.clone(), last_seq, erasures });
        }
        shards.sort_by_key(|shard| shard.view.range().start);
        let first_day = changed_ms.into_iter().min().map(|time_ms| time_ms.div_euclid(DAY_MS));
        Ok(first_day.map(|first_day| Self { shards, first_day, lacks_copies }))
    }

    /// Compares `table` with `events`, which must be of the same snapshot as the shards.
    pub(super) async fn run(
        self,
        table: &Table,
        context: &SessionContext,
        events: &EventsTable,
    ) -> Result<Differences, Error> {
        let files = table.files_by_day().await?;
        let events = Arc::new(events.with_seqs(self.published_seqs()));
        let counts = self.counts(context, &events).await.map_err(of_query)?;
        let days: BTreeSet<i64> = files.keys().chain(counts.keys()).copied().collect();

        let mut removal = Removal::default();
        let mut missing: SeqsByShard = vec![RoaringTreemap::new(); self.shards.len()];
        let mut missing_times = Vec::new();
        for day in days {
            let files = files.get(&day).map(Vec::as_slice).unwrap_or_default();
            let rows: u64 = files.iter().map(|file| file.rows).sum();
            let event_count = counts.get(&day).copied().unwrap_or(0);
            // The table has every published event, so equal numbers mean that it has no others.
            if day < self.first_day || (rows == event_count && !self.lacks_copies) {
                continue;
            }

            let mut unmatched = self.seqs_of(context, &events, day).await.map_err(of_query)?;
            let mut is_removed = |player: &str, seq: u64, time_ms: i64| {
                let position = self.position_of(player);
                if unmatched[position].remove(seq) {
                    return Ok(false);
                }
                self.is_removed(position, player, Seq(seq), time_ms).map_err(|error| Error::Rows(Box::new(error)))
            };
            for file in files {
                table.choose_rows(file, &mut removal, &mut is_removed).await?;
            }

            // In any other table, only another writer can have deleted the unmatched events, and they stay deleted.
            if self.lacks_copies && unmatched.iter().any(|seqs| !seqs.is_empty()) {
                missing.iter_mut().zip(unmatched).for_each(|(all, seqs)| *all |= seqs);
                missing_times.push(times_of(day));
            }
        }

        let rows = rows_of(context.clone(), events, missing_times.into_iter());
        let missing = rows.map(move |rows| self.only(&rows?, &missing)).boxed();
        Ok(Differences { removal, missing })
    }

    fn published_seqs(&self) -> Vec<ShardSeqs> {
        let seqs = |shard: &PublishedShard| ShardSeqs {
            shard: shard.view.shard().0,
            after: 0,
            through: shard.last_seq,
            is_merged: true,
        };
        self.shards.iter().map(seqs).collect()
    }

    /// Returns the position of a player's shard.
    fn position_of(&self, player: &str) -> usize {
        let token = Token::of(player).0;
        self.shards.partition_point(|shard| shard.view.range().start <= token) - 1
    }

    /// Returns whether a row must go, given that the shard at `position` does not show its event.
    fn is_removed(&self, position: usize, player: &str, seq: Seq, time_ms: i64) -> galoo_storage::Result<bool> {
        let PublishedShard { view, last_seq, erasures } = &self.shards[position];
        let has_expired = |shard: &PublishedShard| time_ms < shard.view.state().events_from_ms;

        // Another writer has added the row.
        if seq.0 > *last_seq {
            return Ok(false);
        }
        if has_expired(&self.shards[position]) {
            return Ok(erasures.hide(player, seq, time_ms));
        }

        // The shards' cutoffs differ, so an event can expire by moving. No copy then replaces its row.
        if view.state().has_aliases && self.shards.iter().any(has_expired) {
            let target = view.identity(player)?.alias_of;
            return Ok(target.is_empty() || !has_expired(&self.shards[self.position_of(&target)]));
        }
        Ok(true)
    }

    /// Returns the number of events of each day that may differ.
    async fn counts(
        &self,
        context: &SessionContext,
        events: &Arc<EventsTable>,
    ) -> datafusion::error::Result<BTreeMap<i64, u64>> {
        let day = cast(col("event_time"), DataType::Int64) / lit(DAY_MS);
        let frame = context.read_table(events.clone())?.filter(in_times(self.first_day * DAY_MS..i64::MAX))?;
        let frame = frame.aggregate(vec![day.alias("day")], vec![count(lit(1_i64)).alias("events")])?;
        let mut counts = BTreeMap::new();
        for batch in frame.collect().await? {
            let days = batch.column(0).as_primitive::<Int64Type>().values();
            let numbers = batch.column(1).as_primitive::<Int64Type>().values();
            counts.extend(days.iter().zip(numbers.iter()).map(|(day, number)| (*day, number.cast_unsigned())));
        }
        Ok(counts)
    }

    /// Returns the events of one day.
    async fn seqs_of(
        &self,
        context: &SessionContext,
        events: &Arc<EventsTable>,
        day: i64,
    ) -> datafusion::error::Result<SeqsByShard> {
        let frame = context.read_table(events.clone())?.filter(in_times(times_of(day)))?;
        let mut batches = frame.select_columns(&["player_id", "seq"])?.execute_stream().await?;
        let mut seqs = vec![RoaringTreemap::new(); self.shards.len()];
        while let Some(batch) = batches.try_next().await? {
            for (position, seq) in self.keys(&batch) {
                seqs[position].insert(seq);
            }
        }
        Ok(seqs)
    }

    /// Returns the events of `batch` that are among `seqs`.
    fn only(&self, batch: &RecordBatch, seqs: &[RoaringTreemap]) -> datafusion::error::Result<RecordBatch> {
        let is_wanted: Vec<bool> = self.keys(batch).map(|(position, seq)| seqs[position].contains(seq)).collect();
        Ok(filter_record_batch(batch, &BooleanArray::from(is_wanted))?)
    }

    /// Returns the position of each event's shard, and its sequence number.
    fn keys<'a>(&'a self, batch: &'a RecordBatch) -> impl Iterator<Item = (usize, u64)> + 'a {
        let players = batch["player_id"].as_string_view();
        let seqs = batch["seq"].as_primitive::<Int64Type>();
        (0..batch.num_rows()).map(move |row| (self.position_of(players.value(row)), seqs.value(row).cast_unsigned()))
    }
}
