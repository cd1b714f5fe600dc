//! Converts the rows of a segment into the columns of a scan.

use std::{collections::HashMap, sync::Arc};

use arrow::{
    array::{
        ArrayRef, AsArray, Float64Array, RecordBatchOptions, StringViewArray, StringViewBuilder,
        TimestampMillisecondArray, UInt32Array, UInt64Array,
    },
    compute::take,
    datatypes::{Float64Type, Int32Type, Int64Type, SchemaRef, TimestampMillisecondType},
    record_batch::RecordBatch,
};
use galoo_proto::Hlc;

use super::{
    SegmentFile,
    select::StoredScan,
    stored::{Stored, ValueColumn, Wanted},
};
use crate::{
    Result,
    erasure::Erasures,
    properties::{self, ColumnType, Property, exact_float, int_as_float, json_string},
    scan::{
        Column, EventFilter, ReadStats,
        columns::{NullColumns, PropertyBuilder, push_members},
    },
    segment::column_names::{Tag, fixed},
};

/// The rows that have a property in `extra`, with its JSON text.
type ExtraValues = Vec<(usize, String)>;

/// An iterator over a segment's matching events, run by run. It returns no empty batch.
pub(crate) struct SegmentScan {
    stored: StoredScan,
    columns: Arc<[Column]>,
    schema: SchemaRef,
    /// The filter's player if it has exactly one, whose id then needs no decoding.
    player: Option<String>,
    /// For each column, the positions of its fields in the segment, in ascending order.
    fields: Vec<Vec<usize>>,
    /// The JSON name and colon of each field that has been written into an object.
    labels: Vec<Option<String>>,
}

impl SegmentScan {
    /// Opens a scan that skips `hidden` events and counts its I/O in `reads`.
    pub(crate) fn open(
        file: Arc<SegmentFile>,
        columns: &Arc<[Column]>,
        filter: &Arc<EventFilter>,
        hidden: Option<Arc<Erasures>>,
        reads: Option<&Arc<ReadStats>>,
    ) -> Result<Self> {
        let contents = &file.contents;
        let player = filter.players.as_ref().filter(|players| players.len() == 1).map(|players| players[0].clone());
        let mut wanted = Wanted::default();
        let mut fields = Vec::with_capacity(columns.len());
        for column in columns.iter() {
            let mut own: Vec<usize> = Vec::new();
            let fixed_count = wanted.fixed.len();
            match column {
                Column::PlayerId => wanted.fixed.push(fixed::PLAYER_ID),
                Column::EventTime => wanted.fixed.push(fixed::EVENT_TIME),
                Column::EventType => wanted.fixed.push(fixed::EVENT_TYPE),
                Column::Seq => wanted.fixed.push(fixed::SEQ),
                Column::IngestTime | Column::IngestHlc => wanted.fixed.push(fixed::INGEST_HLC),
                Column::Properties => own.extend(0..contents.fields.len()),
                Column::Members(names) => own.extend(names.iter().flat_map(|name| contents.fields_of(name))),
                Column::Property { name, .. } | Column::Unconverted { name, .. } => {
                    own.extend(contents.fields_of(name));
                }
            }
            own.sort_unstable();
            own.dedup();
            wanted.has_extra |= wanted.fixed.len() == fixed_count;
            wanted.fields.extend(&own);
            fields.push(own);
        }
        wanted.fixed.retain(|column| *column != fixed::PLAYER_ID || player.is_none());
        wanted.fields.sort_unstable();
        wanted.fields.dedup();
        let stored = StoredScan::open(file, wanted, filter, hidden, reads)?;
        Ok(Self {
            stored,
            columns: columns.clone(),
            schema: Column::schema(columns),
            player,
            fields,
            labels: Vec::new(),
        })
    }

    fn convert(&mut self, stored: &Stored) -> Result<RecordBatch> {
        let extra = self.extra_values(stored)?;
        let mut nulls = NullColumns::new(stored.rows);
        let hlcs = || stored.ints(fixed::INGEST_HLC).iter().map(|hlc| Hlc(hlc.cast_unsigned()));
        let mut arrays: Vec<ArrayRef> = Vec::with_capacity(self.columns.len());
        for (column, fields) in self.columns.iter().zip(&self.fields) {
            arrays.push(match column {
                Column::PlayerId => match &self.player {
                    Some(player) => {
                        let rows = UInt32Array::from_value(0, stored.rows);
                        take(&StringViewArray::from(vec![player.as_str()]), &rows, None)?
                    }
                    None => stored.column(fixed::PLAYER_ID).clone(),
                },
                Column::EventType => {
                    let types = stored.column(fixed::EVENT_TYPE).as_dictionary::<Int32Type>();
                    take(&StringViewArray::from(stored.event_types().0), types.keys(), None)?
                }
                Column::EventTime => {
                    let times = stored.column(fixed::EVENT_TIME).as_primitive::<Int64Type>();
                    Arc::new(times.reinterpret_cast::<TimestampMillisecondType>())
                }
                Column::Seq => stored.column(fixed::SEQ).clone(),
                Column::IngestHlc => Arc::new(UInt64Array::from_iter_values(hlcs().map(|hlc| hlc.0))),
                Column::IngestTime => {
                    Arc::new(TimestampMillisecondArray::from_iter_values(hlcs().map(|hlc| hlc.millis().cast_signed())))
                }
                Column::Properties => objects(stored, fields, None, &mut self.labels)?,
                Column::Members(names) => objects(stored, fields, Some(names), &mut self.labels)?,
                Column::Property { name, column_type } | Column::Unconverted { name, column_type } => {
                    let extra = extra.get(name.as_str()).map_or([].as_slice(), Vec::as_slice);
                    property(stored, (column, *column_type), fields, extra)?.unwrap_or_else(|| nulls.get(column))
                }
            });
        }
        let options = RecordBatchOptions::new().with_row_count(Some(stored.rows));
        Ok(RecordBatch::try_new_with_options(self.schema.clone(), arrays, &options)?)
    }

    /// Parses `extra` once for all columns of single properties.
    fn extra_values(&self, stored: &Stored) -> Result<HashMap<String, ExtraValues>> {
        let Some(extra) = stored.extra() else { return Ok(HashMap::new()) };
        let names = self.columns.iter().filter_map(Column::property);
        let mut found: HashMap<String, ExtraValues> = names.map(|name| (name.to_owned(), Vec::new())).collect();
        if found.is_empty() {
            return Ok(found);
        }
        for (row, members) in extra.iter().enumerate().filter_map(|(row, members)| Some((row, members?))) {
            for member in properties::members(&format!("{{{members}}}")) {
                let (name, raw) = member?;
                if let Some(values) = found.get_mut(name.as_ref()) {
                    values.push((row, raw.to_owned()));
                }
            }
        }
        Ok(found)
    }
}

impl Iterator for SegmentScan {
    type Item = Result<RecordBatch>;

    fn next(&mut self) -> Option<Self::Item> {
        Some(self.stored.next()?.and_then(|stored| self.convert(&stored)))
    }
}

/// Builds the column of one property from its `fields` and its values in `extra`. Returns `None` if it has no values.
fn property(
    stored: &Stored,
    (column, column_type): (&Column, ColumnType),
    fields: &[usize],
    extra: &[(usize, String)],
) -> Result<Option<ArrayRef>> {
    let mut kinds: Vec<(Tag, ArrayRef)> = Vec::new();
    for field in fields {
        kinds.extend(stored.field(*field)?);
    }
    // JSON nulls are null in every type, so they need no conversion.
    let is_null = |array: &ArrayRef| array.as_string_view().iter().flatten().all(|text| text == "null");
    kinds.retain(|(tag, array)| *tag != Tag::Json || !is_null(array));

    let as_floats = |ints: &ArrayRef| -> Float64Array {
        let convert = if matches!(column, Column::Property { .. }) { int_as_float } else { exact_float };
        ints.as_primitive::<Int64Type>().unary_opt(convert)
    };
    Ok(Some(match (column_type, kinds.as_slice(), extra) {
        (_, [], []) => return Ok(None),
        (ColumnType::Bool, [(Tag::Bool, array)], [])
        | (ColumnType::Int, [(Tag::Int, array)], [])
        | (ColumnType::Float, [(Tag::Float, array)], [])
        | (ColumnType::Text, [(Tag::String, array)], []) => array.clone(),
        (ColumnType::Float, [(Tag::Int, ints)], []) => Arc::new(as_floats(ints)),
        (
            ColumnType::Float,
            [(Tag::Int, ints), (Tag::Float, floats)] | [(Tag::Float, floats), (Tag::Int, ints)],
            [],
        ) => {
            let ints = as_floats(ints);
            let pairs = floats.as_primitive::<Float64Type>().iter().zip(&ints);
            Arc::new(pairs.map(|(float, int)| float.or(int)).collect::<Float64Array>())
        }
        _ => {
            let kinds: Vec<_> = kinds.iter().map(|(tag, array)| ValueColumn::new(*tag, array)).collect();
            let mut extra = extra.iter().peekable();
            let mut builder = PropertyBuilder::new(column, stored.rows);
            for row in 0..stored.rows {
                let in_extra = extra.next_if(|(at, _)| *at == row).and_then(|(_, raw)| Property::parse(raw));
                if let Some(value) = kinds.iter().find_map(|kind| kind.get(row)).or(in_extra) {
                    builder.set(row, &value);
                }
            }
            builder.finish(stored.rows)
        }
    }))
}

/// Reassembles `fields` into one JSON object per row. `names` selects the members of `extra`, and `None` keeps all.
fn objects(
    stored: &Stored,
    fields: &[usize],
    names: Option<&[String]>,
    labels: &mut Vec<Option<String>>,
) -> Result<ArrayRef> {
    let all = &stored.contents().fields;
    labels.resize(all.len(), None);
    let values = stored.values(fields);
    let mut objects = StringViewBuilder::with_capacity(stored.rows);
    let mut json = String::new();
    for row in 0..stored.rows {
        json.clear();
        json.push('{');
        for (field, value) in values.of(row) {
            json.push_str(labels[field].get_or_insert_with(|| json_string(&all[field].name) + ":"));
            value.write_json(&mut json);
            json.push(',');
        }
        match (values.extra(row), names) {
            (None, _) => {}
            (Some(members), None) => json.push_str(members),
            (Some(members), Some(names)) => push_members(&format!("{{{members}}}"), names, &mut json)?,
        }
        if json.ends_with(',') {
            json.pop();
        }
        json.push('}');
        objects.append_value(&json);
    }
    Ok(Arc::new(objects.finish()))
}
