//! Scans that decode every row of a large selection, and filter each batch afterwards.
//!
//! Parquet's row filter decodes the predicates' columns first, to skip rows of the other columns. But a player's events
//! of all types are interleaved, so a filter on common types leaves runs that are too short to skip. The row filter
//! then only adds work: it decodes its columns twice, and converts each run into a selector and back.

use std::sync::Arc;

use arrow::{
    array::{ArrayRef, BooleanArray, RecordBatchOptions},
    buffer::BooleanBuffer,
    compute::{FilterBuilder, take},
    datatypes::{FieldRef, Schema, SchemaRef},
    record_batch::RecordBatch,
};
use parquet::arrow::arrow_reader::{ParquetRecordBatchReader, RowSelection};

use super::{BATCH_ROWS, ColumnPredicate, SegmentFile, column, player_ids::PlayerIds};
use crate::{Result, scan::ReadStats, segment::names};

/// The number of selected rows from which it pays to sample the predicates.
const ROWS_MIN: usize = 4 * BATCH_ROWS;
/// Parquet decodes all rows if the average distance between the starts of two runs of matches is below this.
const RUN_DISTANCE_MIN: usize = 64;
/// The columns whose predicates are cheap enough to test on rows that another predicate rejects.
const CHEAP_COLUMNS: [&str; 3] = [names::EVENT_TIME, names::EVENT_TYPE, names::SEQ];

/// Returns the rows of a batch that pass all predicates.
fn matching(rules: &[ColumnPredicate], found: &RecordBatch) -> Result<BooleanBuffer> {
    let mut rows = BooleanBuffer::new_set(found.num_rows());
    for rule in rules {
        rows = &rows & (rule.takes)(found)?.values();
    }
    Ok(rows)
}

/// An iterator over the matching rows of a selection. It returns no empty batch.
pub(super) struct BulkScan {
    /// Decodes the columns of the predicates and of the output, except for the one that `players` decodes.
    reader: ParquetRecordBatchReader,
    players: Option<PlayerIds>,
    rules: Vec<ColumnPredicate>,
    schema: SchemaRef,
}

impl BulkScan {
    /// Returns whether such a scan is faster than a row filter, judging by the first batch of the selection.
    pub(super) fn is_faster(
        file: &SegmentFile,
        selection: &RowSelection,
        rules: &[ColumnPredicate],
        reads: Option<&Arc<ReadStats>>,
    ) -> Result<bool> {
        let tested: Vec<String> = rules.iter().flat_map(|rule| rule.columns.clone()).collect();
        if selection.row_count() < ROWS_MIN || tested.iter().any(|name| !CHEAP_COLUMNS.contains(&name.as_str())) {
            return Ok(false);
        }
        if rules.is_empty() {
            return Ok(true);
        }
        let sample = file.builder(&tested, reads).with_row_selection(selection.clone()).build()?.next().transpose()?;
        let Some(sample) = sample else { return Ok(false) };
        let rows = matching(rules, &sample)?;
        Ok(rows.count_set_bits() * 2 >= rows.len() || rows.set_slices().count() * RUN_DISTANCE_MIN >= rows.len())
    }

    /// Opens a scan that returns those of the columns `stored` that the file has.
    pub(super) fn open(
        file: &SegmentFile,
        stored: &[String],
        selection: RowSelection,
        rules: Vec<ColumnPredicate>,
        reads: Option<&Arc<ReadStats>>,
    ) -> Result<Self> {
        let fields = file.schema().fields().iter().filter(|field| stored.contains(field.name()));
        let schema = Arc::new(Schema::new(fields.cloned().collect::<Vec<FieldRef>>()));
        let has_players = stored.iter().any(|name| name == names::PLAYER_ID);
        let players = if has_players { PlayerIds::open(file, &selection, reads) } else { None };

        let mut decoded = stored.to_vec();
        decoded.retain(|name| players.is_none() || name != names::PLAYER_ID);
        decoded.extend(rules.iter().flat_map(|rule| rule.columns.clone()));
        let reader = file.builder(&decoded, reads).with_row_selection(selection).build()?;
        Ok(Self { reader, players, rules, schema })
    }

    fn next_batch(&mut self) -> Result<Option<RecordBatch>> {
        while let Some(found) = self.reader.next().transpose()? {
            let players = self.players.as_mut().map(|players| players.read(found.num_rows())).transpose()?;
            let rows = BooleanArray::new(matching(&self.rules, &found)?, None);
            let filter = FilterBuilder::new(&rows).optimize().build();
            if filter.count() == 0 {
                continue;
            }
            let mut columns: Vec<ArrayRef> = Vec::with_capacity(self.schema.fields().len());
            for field in self.schema.fields() {
                columns.push(match &players {
                    Some((ids, indexes)) if field.name() == names::PLAYER_ID => {
                        take(ids, filter.filter(indexes)?.as_ref(), None)?
                    }
                    _ => filter.filter(column(&found, field.name())?.as_ref())?,
                });
            }
            let options = RecordBatchOptions::new().with_row_count(Some(filter.count()));
            return Ok(Some(RecordBatch::try_new_with_options(self.schema.clone(), columns, &options)?));
        }
        Ok(None)
    }
}

impl Iterator for BulkScan {
    type Item = Result<RecordBatch>;

    fn next(&mut self) -> Option<Self::Item> {
        self.next_batch().transpose()
    }
}

#[cfg(test)]
mod tests {
    use arrow::{array::AsArray, datatypes::Int64Type};
    use galoo_proto::{Hlc, Keyspace, SegmentId, Seq, ShardId, Token, TokenRange, value::PropertyDeclarations};

    use super::*;
    use crate::{
        chunk::EventRow,
        scan::{Column, EventFilter},
        segment::{SegmentFiles, SegmentScan, SegmentWriter},
    };

    /// The ids overflow the dictionary, and some are prefixes of others. The two halves of the ring are large enough
    /// for a bulk scan, and the filter on `rare` events is not dense enough.
    #[test]
    fn large_scans_return_exactly_the_matching_events() {
        let mut players: Vec<String> = (0..9_000).map(|number| format!("{}{number}", "é".repeat(number % 9))).collect();
        players.sort_by_key(|player| Token::of(player).0);
        let mut events: Vec<EventRow<'_>> = Vec::new();
        for (position, player) in players.iter().enumerate() {
            for time_ms in 0..=(position % 19) as i64 {
                let row = events.len();
                let event_type = if row.is_multiple_of(1_000) { "rare" } else { ["a", "b", "c"][row % 3] };
                let seq = Seq(row as u64 + 1);
                events.push(EventRow { player, time_ms, seq, ingest: Hlc(1), event_type, properties: "" });
            }
        }
        let dir = tempfile::tempdir().expect("a directory");
        let files = SegmentFiles::new(dir.path()).expect("opens");
        let mut writer = SegmentWriter::new(&PropertyDeclarations::default());
        events.iter().for_each(|event| writer.push(Token::of(event.player), event).expect("is in order"));
        let record = writer.finish(&files.path(Keyspace(1), SegmentId(1)), SegmentId(1)).expect("writes");
        let file = files.open(ShardId(1), Keyspace(1), &record).expect("opens");

        let middle = Token::of(&players[4_400]).0;
        let ranges = [TokenRange::FULL, TokenRange { start: 0, end: middle }, TokenRange { start: middle, end: 0 }];
        let types = |name: &str| Some(vec![name.to_owned()]);
        for tokens in ranges {
            for filter in [
                EventFilter { tokens, ..EventFilter::default() },
                EventFilter { tokens, event_types: types("a"), ..EventFilter::default() },
                EventFilter { tokens, event_types: types("b"), time_ms: 2..9, ..EventFilter::default() },
                EventFilter { tokens, event_types: types("rare"), ..EventFilter::default() },
            ] {
                let filter = Arc::new(filter);
                let matches = events.iter().filter(|event| {
                    filter.takes_token_of(event.player)
                        && filter.takes_type(event.event_type)
                        && filter.time_ms.contains(&event.time_ms)
                });
                let expected: Vec<_> = matches.map(|event| (event.player.to_owned(), event.seq.0 as i64)).collect();
                let scan = |columns: &[Column]| -> Vec<RecordBatch> {
                    let batches = SegmentScan::open(&file, columns, &filter, None, None).expect("opens");
                    batches.collect::<Result<_>>().expect("reads")
                };

                let mut found: Vec<(String, i64)> = Vec::new();
                for batch in scan(&[Column::PlayerId, Column::Seq]) {
                    let ids = batch.column(0).as_string_view().iter().flatten().map(str::to_owned);
                    found.extend(ids.zip(batch.column(1).as_primitive::<Int64Type>().values().iter().copied()));
                }
                assert!(!found.is_empty() && found == expected, "{filter:?}");
                for columns in [Vec::new(), vec![Column::PlayerId]] {
                    let rows: usize = scan(&columns).iter().map(RecordBatch::num_rows).sum();
                    assert_eq!(rows, expected.len(), "{columns:?} of {filter:?}");
                }
            }
        }
    }
}
