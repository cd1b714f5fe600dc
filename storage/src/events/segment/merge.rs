//! A streaming merge of adjacent segments. It holds one batch per input, so memory does not grow with segment size.

use std::{path::Path, sync::Arc};

use arrow::{
    array::{ArrayRef, AsArray, BooleanArray, Int64Array, StringViewArray, new_null_array},
    compute::{filter_record_batch, interleave_record_batch},
    datatypes::{DataType, Field, Int64Type, Schema, SchemaRef},
    record_batch::RecordBatch,
};
use galoo_proto::{Hlc, SegmentId, Token, TokenRange, limits::PROPERTIES_MAX, record};
use parquet::arrow::arrow_reader::{ParquetRecordBatchReader, ParquetRecordBatchReaderBuilder};

use super::{
    FORMAT_VERSION, PropertyTag, has_file, names,
    read::{SegmentFile, visible},
    write::{FileWriter, Packing},
};
use crate::{
    Error, Result,
    erasure::Erasures,
    scan::{Step, extra_members},
};

/// The maximum number of rows in an input or output batch.
const BATCH_ROWS_MAX: usize = 8_192;
/// The maximum number of values in all input batches together. Segments with many columns get smaller batches.
const BATCH_VALUES_MAX: usize = 16 << 20;

/// The columns of a merged segment.
struct Columns {
    schema: SchemaRef,
    /// Properties beyond the column limit, which are moved to `extra`.
    others: Vec<String>,
}

impl Columns {
    /// Returns the union of the inputs' columns: the fixed columns, then properties in order of first appearance.
    fn of(inputs: &[Arc<SegmentFile>]) -> Self {
        let mut fields: Vec<Field> = Vec::new();
        let (mut properties, mut others): (Vec<&str>, Vec<String>) = (Vec::new(), Vec::new());
        let mut has_extra = false;
        for field in inputs.iter().flat_map(|input| input.schema().fields()) {
            if field.name() == names::EXTRA {
                has_extra = true;
            } else if let Some(property) = PropertyTag::property(field.name()) {
                if !properties.contains(&property) && properties.len() as u64 >= PROPERTIES_MAX {
                    if !others.iter().any(|other| other == property) {
                        others.push(property.to_owned());
                    }
                    continue;
                }
                if !properties.contains(&property) {
                    properties.push(property);
                }
            }
            if field.name() != names::EXTRA && !fields.iter().any(|existing| existing.name() == field.name()) {
                fields.push(field.as_ref().clone());
            }
        }
        // Every input starts with the fixed columns, so only `extra` needs placing: it goes last.
        if has_extra || !others.is_empty() {
            fields.push(Field::new(names::EXTRA, DataType::Utf8View, true));
        }
        Self { schema: Arc::new(Schema::new(fields)), others }
    }

    /// Converts an input batch to the merged schema.
    fn align(&self, found: &RecordBatch) -> Result<RecordBatch> {
        let rows = found.num_rows();
        let column = |field: &Arc<Field>| -> Result<ArrayRef> {
            if field.name() == names::EXTRA && !self.others.is_empty() {
                return extra_members(found, &self.others);
            }
            let stored = found.column_by_name(field.name()).cloned();
            Ok(stored.unwrap_or_else(|| new_null_array(field.data_type(), rows)))
        };
        let arrays = self.schema.fields().iter().map(column).collect::<Result<Vec<_>>>()?;
        Ok(RecordBatch::try_new(self.schema.clone(), arrays)?)
    }
}

/// The sort key columns of a batch.
struct Order {
    tokens: Int64Array,
    players: StringViewArray,
    times: Int64Array,
    seqs: Int64Array,
}

impl Order {
    fn of(batch: &RecordBatch) -> Result<Self> {
        let column = |name: &str| {
            let column = batch.column_by_name(name);
            column.ok_or_else(|| Error::row("segment", format!("column {name:?} is missing")))
        };
        let int = |name: &str| Ok::<_, Error>(column(name)?.as_primitive::<Int64Type>().clone());
        Ok(Self {
            tokens: int(names::TOKEN)?,
            players: column(names::PLAYER_ID)?.as_string_view().clone(),
            times: int(names::EVENT_TIME)?,
            seqs: int(names::SEQ)?,
        })
    }

    fn at(&self, row: usize) -> (u64, &str, i64, u64) {
        let token = self.tokens.value(row).cast_unsigned();
        let seq = self.seqs.value(row).cast_unsigned();
        (token, self.players.value(row), self.times.value(row), seq)
    }
}

/// Selects the events that a merge or rewrite retains.
#[derive(Clone, Debug)]
pub struct RetainFilter {
    /// Retains events at or after this event time, in Unix milliseconds.
    pub from_ms: i64,
    /// Retains events of players with these tokens.
    pub tokens: TokenRange,
    /// Drops the events that these erasures hide. The HLC is that of the latest erasure or deletion included.
    pub hidden: Option<(Hlc, Arc<Erasures>)>,
}

impl RetainFilter {
    /// Retains every event.
    pub const ALL: Self = Self { from_ms: i64::MIN, tokens: TokenRange::FULL, hidden: None };

    /// Returns the retained rows of a batch.
    fn of(&self, batch: RecordBatch, Order { tokens, times, .. }: &Order) -> Result<RecordBatch> {
        let is_retained = |row: usize| {
            times.value(row) >= self.from_ms && self.tokens.contains(Token(tokens.value(row).cast_unsigned()))
        };
        let rows = 0..batch.num_rows();
        let here = if rows.clone().all(is_retained) {
            batch
        } else {
            filter_record_batch(&batch, &rows.map(|row| Some(is_retained(row))).collect::<BooleanArray>())?
        };
        match &self.hidden {
            Some((_, hidden)) if !hidden.hides_nothing() => Ok(filter_record_batch(&here, &visible(hidden, &here)?)?),
            _ => Ok(here),
        }
    }

    /// Returns whether the record proves that all of a segment's events are retained.
    fn keeps(&self, record: &record::Segment) -> bool {
        let hides = |(_, hidden): &(Hlc, Arc<Erasures>)| hidden.may_hide_in_segment(record);
        record.time_min_ms >= self.from_ms
            && self.tokens.holds(&(record.token_min..=record.token_max))
            && !self.hidden.as_ref().is_some_and(hides)
    }
}

/// Reads the retained rows of a segment in batches.
struct Batches<'k> {
    batches: ParquetRecordBatchReader,
    retain: &'k RetainFilter,
}

impl<'k> Batches<'k> {
    fn open(file: &SegmentFile, rows: usize, retain: &'k RetainFilter) -> Result<Self> {
        let (blocks, metadata) = file.reader();
        let builder = ParquetRecordBatchReaderBuilder::new_with_metadata(blocks, metadata);
        Ok(Self { batches: builder.with_batch_size(rows).build()?, retain })
    }

    /// Returns the next non-empty batch, or `None` at the end.
    fn next(&mut self, columns: &Columns) -> Result<Option<(RecordBatch, Order)>> {
        loop {
            let Some(batch) = self.batches.next().transpose()? else { return Ok(None) };
            let batch = columns.align(&batch)?;
            let order = Order::of(&batch)?;
            let batch = self.retain.of(batch, &order)?;
            if batch.num_rows() > 0 {
                let order = Order::of(&batch)?;
                return Ok(Some((batch, order)));
            }
        }
    }
}

/// A cursor over one input segment.
struct Input<'k> {
    batches: Batches<'k>,
    batch: RecordBatch,
    order: Order,
    row: usize,
}

impl<'k> Input<'k> {
    /// Opens a cursor at the first retained row. Returns `None` if no row is retained.
    fn open(mut batches: Batches<'k>, columns: &Columns) -> Result<Option<Self>> {
        let Some((batch, order)) = batches.next(columns)? else { return Ok(None) };
        Ok(Some(Self { batches, batch, order, row: 0 }))
    }

    /// Advances to the next batch. Returns false at the end.
    fn refill(&mut self, columns: &Columns) -> Result<bool> {
        let Some((batch, order)) = self.batches.next(columns)? else { return Ok(false) };
        (self.batch, self.order, self.row) = (batch, order, 0);
        Ok(true)
    }

    fn head(&self) -> (u64, &str, i64, u64) {
        self.order.at(self.row)
    }
}

/// Merges the retained events of adjacent segments into a new file and returns its record, or `None` if cancelled. No
/// file is left if no event is retained.
///
/// `throttle` is called before each batch is written, with the approximate size that its events had in chunks. It may
/// block.
pub(crate) fn merge(
    inputs: &[(record::Segment, Option<Arc<SegmentFile>>)],
    path: &Path,
    id: SegmentId,
    retain: &RetainFilter,
    throttle: &mut dyn FnMut(usize) -> Step,
) -> Result<Option<record::Segment>> {
    let files: Vec<_> = inputs.iter().filter_map(|(_, file)| file.clone()).collect();
    let columns = Columns::of(&files);
    let records = || inputs.iter().map(|(record, _)| record);
    let live = || records().filter(|record| has_file(record));
    let players = records().map(|record| record.players).sum::<u64>();
    let mut writer = FileWriter::create(path, &columns.schema, Packing::Merged { players })?;
    let before: u64 = records().map(|record| record.rows).sum();
    let event_bytes: u64 = records().map(|record| record.event_bytes).sum();
    let event_bytes_mean = usize::try_from(event_bytes / before.max(1)).unwrap_or(usize::MAX);
    let mut throttle = |rows: usize| throttle(rows.saturating_mul(event_bytes_mean));
    let rows = match write_all(&mut writer, &files, &columns, retain, &mut throttle) {
        Ok(Some(rows)) => rows,
        ended => {
            writer.cancel()?;
            return ended.map(|_| None);
        }
    };
    let (file_bytes, block_crcs) =
        if rows > 0 { writer.finish()? } else { writer.cancel().map(|()| (0, Vec::new()))? };
    let keeps_all = live().all(|record| retain.keeps(record));
    assert!(rows == before || (rows < before && !keeps_all), "INV-S5: merge wrote {rows} of {before} rows");
    let left_bytes = u128::from(event_bytes) * u128::from(rows) / u128::from(before.max(1));
    Ok(Some(record::Segment {
        version: FORMAT_VERSION,
        id: id.0,
        first_chunk: records().map(|record| record.first_chunk).min().unwrap_or_default(),
        last_chunk: records().map(|record| record.last_chunk).max().unwrap_or_default(),
        first_seq: records().map(|record| record.first_seq).min().unwrap_or_default(),
        last_seq: records().map(|record| record.last_seq).max().unwrap_or_default(),
        rows,
        time_min_ms: live().map(|record| record.time_min_ms.max(retain.from_ms)).min().unwrap_or_default(),
        time_max_ms: live().map(|record| record.time_max_ms).max().unwrap_or_default(),
        token_min: live().map(|record| record.token_min.max(retain.tokens.start)).min().unwrap_or_default(),
        token_max: live()
            .map(|record| record.token_max.min(retain.tokens.end.wrapping_sub(1)))
            .max()
            .unwrap_or_default(),
        file_bytes,
        block_crcs,
        players,
        event_bytes: u64::try_from(left_bytes).unwrap_or(u64::MAX),
        gone: records().map(|record| record.gone).sum::<u64>() + before - rows,
        clean_hlc: match &retain.hidden {
            Some((hlc, _)) => hlc.0,
            None => live().map(|record| record.clean_hlc).min().unwrap_or_default(),
        },
    }))
}

/// Writes all rows in sort order and returns their number. Calls `throttle` with each batch's row count, and returns
/// `None` if it cancels.
fn write_all(
    writer: &mut FileWriter,
    files: &[Arc<SegmentFile>],
    columns: &Columns,
    retain: &RetainFilter,
    throttle: &mut dyn FnMut(usize) -> Step,
) -> Result<Option<u64>> {
    let values = columns.schema.fields().len() * files.len();
    let batch_rows = (BATCH_VALUES_MAX / values.max(1)).clamp(1, BATCH_ROWS_MAX);
    let mut open = Vec::with_capacity(files.len());
    for file in files {
        open.extend(Input::open(Batches::open(file, batch_rows, retain)?, columns)?);
    }
    let mut rows = 0;
    while !open.is_empty() {
        let batch = next_batch(&mut open, batch_rows)?;
        if throttle(batch.num_rows()) == Step::Cancel {
            return Ok(None);
        }
        rows += batch.num_rows() as u64;
        writer.write(&batch)?;
        let mut remaining = Vec::with_capacity(open.len());
        for mut input in open {
            if input.row < input.batch.num_rows() || input.refill(columns)? {
                remaining.push(input);
            }
        }
        open = remaining;
    }
    Ok(Some(rows))
}

/// Takes the next rows in sort order, until there are `batch_rows` or an input's batch is exhausted.
fn next_batch(open: &mut [Input<'_>], batch_rows: usize) -> Result<RecordBatch> {
    let mut positions: Vec<(usize, usize)> = Vec::with_capacity(batch_rows);
    while positions.len() < batch_rows {
        let mut least = 0;
        let mut next = None;
        for at in 1..open.len() {
            if open[at].head() < open[least].head() {
                (least, next) = (at, Some(least));
            } else if next.is_none_or(|next: usize| open[at].head() < open[next].head()) {
                next = Some(at);
            }
        }
        // Take rows from the smallest input up to the head of the second smallest.
        let from = open[least].row;
        let rows = open[least].batch.num_rows();
        let mut row = from + 1;
        while row < rows
            && row - from + positions.len() < batch_rows
            && next.is_none_or(|next| open[least].order.at(row) < open[next].head())
        {
            row += 1;
        }
        positions.extend((from..row).map(|row| (least, row)));
        open[least].row = row;
        if row == rows {
            break;
        }
    }
    let order = |(input, row): &(usize, usize)| open[*input].order.at(*row);
    assert!(positions.is_sorted_by_key(order), "INV-S5: segment rows are not sorted");
    let batches: Vec<_> = open.iter().map(|input| &input.batch).collect();
    Ok(interleave_record_batch(&batches, &positions)?)
}
