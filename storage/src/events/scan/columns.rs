//! The output columns of an event scan, and how they are built from chunk rows and from segment columns.

use std::sync::Arc;

use arrow::{
    array::{
        Array, ArrayRef, AsArray, BooleanArray, BooleanBuilder, Decimal128Builder, Float64Array, Float64Builder,
        Int64Array, Int64Builder, StringViewBuilder, TimestampMillisecondArray, UInt64Array, new_null_array,
    },
    compute::cast,
    datatypes::{DataType, Field, Float64Type, Int64Type, Schema, SchemaRef, TimeUnit, UInt64Type},
    record_batch::RecordBatch,
    util::{bit_iterator::BitIndexIterator, bit_util::set_bit},
};
use galoo_proto::Hlc;
use memchr::{memchr, memmem::Finder};

use crate::{
    Error, Result,
    chunk::EventRow,
    properties::{self, ColumnType, Property, exact_float, int_as_float, json_string},
    scan::layout::{PropertyTag, names},
};

/// An output column of an event scan.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub enum Column {
    /// The player id, as text. Never null.
    PlayerId,
    /// The event time, in UTC milliseconds. Never null.
    EventTime,
    /// The event type, as text. Never null.
    EventType,
    /// The sequence number, as a 64-bit integer. Never null.
    Seq,
    /// The commit HLC's physical time, in UTC milliseconds. Never null.
    IngestTime,
    /// The commit HLC, as an unsigned integer. Never null.
    IngestHlc,
    /// All properties, as a JSON object. Never null.
    Properties,
    /// The named properties, as a JSON object. Never null.
    Members(Vec<String>),
    /// One property as a typed column. Null if the property is absent, null or does not fit the type.
    Property {
        /// The property's name.
        name: String,
        /// The column's type.
        column_type: ColumnType,
    },
    /// Like `Property`, but also null if the value needs conversion, such as `"75"`. Rollups from before cluster
    /// version 2 read numbers this way, so that every release computes the same cells.
    Unconverted {
        /// The property's name.
        name: String,
        /// The column's type.
        column_type: ColumnType,
    },
}

/// The Arrow type of [`ColumnType::Decimal`].
pub const DECIMAL: DataType = DataType::Decimal128(38, 0);

impl Column {
    /// Returns the columns of a complete event, with the named properties or, for `None`, all of them.
    pub fn event(properties: Option<&[String]>) -> Arc<[Self]> {
        let properties = properties.map_or(Self::Properties, |names| Self::Members(names.to_vec()));
        [Self::PlayerId, Self::EventTime, Self::EventType, Self::Seq, Self::IngestHlc, properties].into()
    }

    /// The column's Arrow type.
    pub fn data_type(&self) -> DataType {
        match self {
            Self::PlayerId | Self::EventType | Self::Properties | Self::Members(_) => DataType::Utf8View,
            Self::EventTime | Self::IngestTime => DataType::Timestamp(TimeUnit::Millisecond, None),
            Self::Seq => DataType::Int64,
            Self::IngestHlc => DataType::UInt64,
            Self::Property { column_type, .. } | Self::Unconverted { column_type, .. } => match column_type {
                ColumnType::Bool => DataType::Boolean,
                ColumnType::Int => DataType::Int64,
                ColumnType::Decimal => DECIMAL,
                ColumnType::Float => DataType::Float64,
                ColumnType::Text => DataType::Utf8View,
            },
        }
    }

    fn name(&self) -> &str {
        match self {
            Self::PlayerId => "player_id",
            Self::EventTime => "event_time",
            Self::EventType => "event_type",
            Self::Seq => "seq",
            Self::IngestTime => "ingest_time",
            Self::IngestHlc => "ingest_hlc",
            Self::Properties | Self::Members(_) => "properties",
            Self::Property { name, .. } | Self::Unconverted { name, .. } => name,
        }
    }

    /// Returns the name of the property, if the column holds a single one.
    fn property(&self) -> Option<&str> {
        matches!(self, Self::Property { .. } | Self::Unconverted { .. }).then(|| self.name())
    }

    /// Returns the names of the properties that `columns` need, or `None` if they need all.
    pub(crate) fn needed_properties(columns: &[Self]) -> Option<Vec<String>> {
        let mut names = Vec::new();
        for column in columns {
            match column {
                Self::Properties => return None,
                Self::Members(members) => names.extend_from_slice(members),
                _ => names.extend(column.property().map(str::to_owned)),
            }
        }
        Some(names)
    }

    /// Returns the schema of a scan's batches, with the columns in order.
    pub fn schema(columns: &[Self]) -> SchemaRef {
        let nullable = |column: &Self| column.property().is_some();
        let fields = columns.iter().map(|column| Field::new(column.name(), column.data_type(), nullable(column)));
        Arc::new(Schema::new(fields.collect::<Vec<_>>()))
    }
}

enum Builder {
    Text(StringViewBuilder),
    // Columns that are never null.
    Times(Vec<i64>),
    Seqs(Vec<i64>),
    Hlcs(Vec<u64>),
    // Property columns.
    Int(Int64Builder),
    Decimal(Decimal128Builder),
    Float(Float64Builder),
    Bool(BooleanBuilder),
}

impl Builder {
    fn of(column: &Column) -> Self {
        match column.data_type() {
            DataType::Timestamp(..) => Self::Times(Vec::new()),
            DataType::Int64 if *column == Column::Seq => Self::Seqs(Vec::new()),
            DataType::UInt64 => Self::Hlcs(Vec::new()),
            DataType::Int64 => Self::Int(Int64Builder::new()),
            DataType::Decimal128(..) => Self::Decimal(Decimal128Builder::new().with_data_type(DECIMAL)),
            DataType::Float64 => Self::Float(Float64Builder::new()),
            DataType::Boolean => Self::Bool(BooleanBuilder::new()),
            _ => Self::Text(StringViewBuilder::new()),
        }
    }

    fn finish(self) -> ArrayRef {
        match self {
            Self::Text(mut builder) => Arc::new(builder.finish()),
            Self::Times(times) => Arc::new(TimestampMillisecondArray::from(times)),
            Self::Seqs(seqs) => Arc::new(Int64Array::from(seqs)),
            Self::Hlcs(hlcs) => Arc::new(UInt64Array::from(hlcs)),
            Self::Int(mut builder) => Arc::new(builder.finish()),
            Self::Decimal(mut builder) => Arc::new(builder.finish()),
            Self::Float(mut builder) => Arc::new(builder.finish()),
            Self::Bool(mut builder) => Arc::new(builder.finish()),
        }
    }
}

/// Converts the events of a chunk into columns.
pub(crate) struct RowColumns<'c> {
    columns: &'c [Column],
    builders: Vec<Builder>,
    /// The number of property columns.
    properties: usize,
    /// A substring searcher for each property's quoted name.
    quoted: Vec<Finder<'static>>,
    rows: usize,
}

/// The maximum number of property names to pre-check by substring search before parsing an object.
const NAMES_SOUGHT_MAX: usize = 4;

impl<'c> RowColumns<'c> {
    pub(crate) fn new(columns: &'c [Column]) -> Self {
        let builders = columns.iter().map(Builder::of);
        let names =
            columns.iter().filter_map(Column::property).map(|name| Finder::new(&format!("\"{name}\"")).into_owned());
        let quoted: Vec<_> = names.collect();
        Self { columns, builders: builders.collect(), properties: quoted.len(), quoted, rows: 0 }
    }

    /// Returns true if the object certainly has none of the requested properties, which is the common case.
    fn has_none(&self, json: &[u8]) -> bool {
        // An escape sequence could spell any name, so an object with a backslash must be parsed.
        self.properties <= NAMES_SOUGHT_MAX
            && self.quoted.iter().all(|name| name.find(json).is_none())
            && memchr(b'\\', json).is_none()
    }

    pub(crate) fn rows(&self) -> usize {
        self.rows
    }

    pub(crate) fn push(&mut self, row: &EventRow<'_>) -> Result<()> {
        self.rows += 1;
        for (column, builder) in self.columns.iter().zip(&mut self.builders) {
            match (column, builder) {
                (Column::PlayerId, Builder::Text(text)) => text.append_value(row.player),
                (Column::EventType, Builder::Text(text)) => text.append_value(row.event_type),
                (Column::Properties, Builder::Text(text)) => {
                    text.append_value(if row.properties.is_empty() { "{}" } else { row.properties });
                }
                (Column::Members(names), Builder::Text(text)) => text.append_value(project(row.properties, names)?),
                (Column::EventTime, Builder::Times(times)) => times.push(row.time_ms),
                (Column::IngestTime, Builder::Times(times)) => times.push(row.ingest.millis().cast_signed()),
                (Column::Seq, Builder::Seqs(seqs)) => seqs.push(row.seq.0.cast_signed()),
                (Column::IngestHlc, Builder::Hlcs(hlcs)) => hlcs.push(row.ingest.0),
                _ => {}
            }
        }
        if self.properties == 0 {
            return Ok(());
        }
        let json = if self.has_none(row.properties.as_bytes()) { "" } else { row.properties };
        let columns = self.columns;
        let builders = &mut self.builders;
        let rows = self.rows;
        let mut left = self.properties;
        for member in properties::members(json) {
            let (name, raw) = member?;
            for (column, builder) in columns.iter().zip(builders.iter_mut()) {
                if column.property() == Some(&*name) {
                    left = left.saturating_sub(1);
                    if let Some(property) = Property::parse(raw) {
                        append_property(column, builder, &property);
                    }
                }
            }
            // Names are unique, so stop once every requested property has been found.
            if left == 0 {
                break;
            }
        }
        for (column, builder) in columns.iter().zip(builders.iter_mut()) {
            if column.property().is_some() {
                pad(builder, rows);
            }
        }
        Ok(())
    }

    pub(crate) fn finish(mut self) -> Result<RecordBatch> {
        let arrays = self.builders.drain(..).map(Builder::finish).collect();
        batch(self.columns, arrays, self.rows)
    }
}

/// Builds a batch that keeps its row count even if it has no columns.
fn batch(columns: &[Column], arrays: Vec<ArrayRef>, rows: usize) -> Result<RecordBatch> {
    let options = arrow::record_batch::RecordBatchOptions::new().with_row_count(Some(rows));
    Ok(RecordBatch::try_new_with_options(Column::schema(columns), arrays, &options)?)
}

/// Copies a batch's strings, so that it no longer keeps its source pages or batches in memory.
pub(crate) fn with_own_texts(events: &RecordBatch) -> Result<RecordBatch> {
    let own = events.columns().iter().map(|column| match column.as_string_view_opt() {
        Some(texts) => Arc::new(texts.gc()) as ArrayRef,
        None => column.clone(),
    });
    Ok(RecordBatch::try_new(events.schema(), own.collect())?)
}

fn append_property(column: &Column, builder: &mut Builder, property: &Property<'_>) {
    if matches!(column, Column::Unconverted { column_type, .. } if !property.kind().within(column_type.kinds())) {
        return;
    }
    match (builder, property) {
        (_, Property::Null) => {}
        (Builder::Bool(bools), Property::Bool(value)) => bools.append_value(*value),
        (Builder::Int(ints), value) => ints.append_option(value.as_int()),
        (Builder::Decimal(decimals), value) => decimals.append_option(value.as_decimal()),
        (Builder::Float(floats), value) => floats.append_option(value.as_float()),
        (Builder::Text(texts), value) => texts.append_value(value.text()),
        // Declared types and the types in a rollup's definition are fixed, so a value that does not fit becomes null.
        // Other types come from the catalog of the same snapshot and fit every value.
        _ => {}
    }
}

fn pad(builder: &mut Builder, rows: usize) {
    use arrow::array::ArrayBuilder;
    match builder {
        Builder::Text(builder) if builder.len() < rows => builder.append_null(),
        Builder::Int(builder) if builder.len() < rows => builder.append_null(),
        Builder::Decimal(builder) if builder.len() < rows => builder.append_null(),
        Builder::Float(builder) if builder.len() < rows => builder.append_null(),
        Builder::Bool(builder) if builder.len() < rows => builder.append_null(),
        _ => {}
    }
}

/// Converts a batch of a segment's stored columns into a scan's output columns.
pub(crate) fn from_segment(columns: &[Column], found: &RecordBatch) -> Result<RecordBatch> {
    let rows = found.num_rows();
    let stored = |name: &str| {
        let column = found.column_by_name(name);
        column.ok_or_else(|| Error::row("segment", format!("column {name:?} is missing")))
    };
    let mut arrays = Vec::with_capacity(columns.len());
    for column in columns {
        arrays.push(match column {
            Column::PlayerId => cast(stored(names::PLAYER_ID)?, &DataType::Utf8View)?,
            Column::EventType => cast(stored(names::EVENT_TYPE)?, &DataType::Utf8View)?,
            Column::EventTime => cast(stored(names::EVENT_TIME)?, &column.data_type())?,
            Column::Seq => stored(names::SEQ)?.clone(),
            Column::IngestHlc => cast(stored(names::INGEST_HLC)?, &DataType::UInt64)?,
            Column::IngestTime => {
                let hlc = cast(stored(names::INGEST_HLC)?, &DataType::UInt64)?;
                let millis =
                    hlc.as_primitive::<UInt64Type>().unary::<_, Int64Type>(|hlc| Hlc(hlc).millis().cast_signed());
                cast(&(Arc::new(millis) as ArrayRef), &column.data_type())?
            }
            Column::Properties => json_objects(found, &Members::of(found, |_| true), None)?,
            Column::Members(names) => {
                let members = Members::of(found, |name| names.iter().any(|wanted| wanted == name));
                json_objects(found, &members, Some(names))?
            }
            Column::Property { column_type, .. } | Column::Unconverted { column_type, .. } => {
                property(column, *column_type, found)?
            }
        });
    }
    batch(columns, arrays, rows)
}

fn property(column: &Column, column_type: ColumnType, found: &RecordBatch) -> Result<ArrayRef> {
    let name = column.name();
    let rows = found.num_rows();
    let stored = |tag: PropertyTag| found.column_by_name(&tag.column(name));
    let has_values = |array: &&ArrayRef| array.null_count() < rows;
    let extra = found.column_by_name(names::EXTRA).filter(has_values);
    let converts = matches!(column, Column::Property { .. });
    // The JSON column also holds nulls, which need no conversion.
    let has_json = |json: &ArrayRef| json.as_string_view().iter().flatten().any(|value| value != "null");
    let has_texts =
        || stored(PropertyTag::String).filter(has_values).is_some() || stored(PropertyTag::Json).is_some_and(has_json);
    if extra.is_some() || converts && matches!(column_type, ColumnType::Int | ColumnType::Float) && has_texts() {
        return property_by_row(column, found, extra.map(|extra| extra.as_string_view()));
    }
    let or_nulls = |tag: PropertyTag, data_type: &DataType| match stored(tag) {
        Some(array) => cast(array, data_type),
        None => Ok(new_null_array(data_type, rows)),
    };
    Ok(match column_type {
        ColumnType::Bool => or_nulls(PropertyTag::Bool, &DataType::Boolean)?,
        ColumnType::Int => or_nulls(PropertyTag::Int, &DataType::Int64)?,
        ColumnType::Decimal => property_by_row(column, found, None)?,
        ColumnType::Float => {
            let float = |int: i64| if converts { int_as_float(int) } else { exact_float(int) };
            let exact = |ints: &ArrayRef| ints.as_primitive::<Int64Type>().unary_opt::<_, Float64Type>(float);
            match (stored(PropertyTag::Float), stored(PropertyTag::Int)) {
                (None, None) => new_null_array(&DataType::Float64, rows),
                (Some(floats), None) => floats.clone(),
                (None, Some(ints)) => Arc::new(exact(ints)),
                (Some(floats), Some(ints)) => {
                    let (floats, ints) = (floats.as_primitive::<Float64Type>(), exact(ints));
                    Arc::new(floats.iter().zip(ints.iter()).map(|(float, int)| float.or(int)).collect::<Float64Array>())
                }
            }
        }
        ColumnType::Text => {
            let only_strings = [PropertyTag::Bool, PropertyTag::Int, PropertyTag::Float, PropertyTag::Json];
            if only_strings.iter().all(|tag| stored(*tag).is_none()) {
                return Ok(or_nulls(PropertyTag::String, &DataType::Utf8View)?);
            }
            let shredded = Shredded::of(name, found);
            let mut texts = StringViewBuilder::with_capacity(rows);
            for row in 0..rows {
                match shredded.value(row) {
                    None | Some(Property::Null) => texts.append_null(),
                    Some(value) => texts.append_value(value.text()),
                }
            }
            Arc::new(texts.finish())
        }
    })
}

/// Builds a property's column when some of its values need conversion or may be stored in `extra`.
fn property_by_row(
    column: &Column,
    found: &RecordBatch,
    extra: Option<&arrow::array::StringViewArray>,
) -> Result<ArrayRef> {
    let name = column.name();
    let mut builder = Builder::of(column);
    let shredded = Shredded::of(name, found);
    for row in 0..found.num_rows() {
        if let Some(value) = shredded.value(row) {
            append_property(column, &mut builder, &value);
        } else if let Some(extra) = extra.filter(|extra| extra.is_valid(row)) {
            let object = format!("{{{}}}", extra.value(row));
            for member in properties::members(&object) {
                let (member, raw) = member?;
                if let Some(value) = Property::parse(raw).filter(|_| member == name) {
                    append_property(column, &mut builder, &value);
                }
            }
        }
        pad(&mut builder, row + 1);
    }
    Ok(builder.finish())
}

/// A property's columns in a segment, one per kind of value.
pub(crate) struct Shredded<'a> {
    bools: Option<&'a BooleanArray>,
    ints: Option<&'a Int64Array>,
    floats: Option<&'a Float64Array>,
    strings: Option<&'a arrow::array::StringViewArray>,
    json: Option<&'a arrow::array::StringViewArray>,
}

impl<'a> Shredded<'a> {
    pub(crate) fn of(name: &str, found: &'a RecordBatch) -> Self {
        let stored = |tag: PropertyTag| found.column_by_name(&tag.column(name));
        Self {
            bools: stored(PropertyTag::Bool).map(|array| array.as_boolean()),
            ints: stored(PropertyTag::Int).map(|array| array.as_primitive()),
            floats: stored(PropertyTag::Float).map(|array| array.as_primitive()),
            strings: stored(PropertyTag::String).map(|array| array.as_string_view()),
            json: stored(PropertyTag::Json).map(|array| array.as_string_view()),
        }
    }

    pub(crate) fn value(&self, row: usize) -> Option<Property<'a>> {
        fn valid<A: Array>(array: Option<&A>, row: usize) -> Option<&A> {
            array.filter(|array| array.is_valid(row))
        }
        if let Some(floats) = valid(self.floats, row) {
            return Some(Property::Float(floats.value(row)));
        }
        if let Some(ints) = valid(self.ints, row) {
            return Some(Property::Int(ints.value(row)));
        }
        if let Some(strings) = valid(self.strings, row) {
            return Some(Property::String(strings.value(row).into()));
        }
        if let Some(bools) = valid(self.bools, row) {
            return Some(Property::Bool(bools.value(row)));
        }
        let json = valid(self.json, row)?.value(row);
        Some(if json == "null" { Property::Null } else { Property::Json(json) })
    }
}

/// Reassembles all or some of a segment's property columns into JSON.
struct Members<'a> {
    /// Each property's name, its JSON-quoted name with a colon, and its columns.
    properties: Vec<(&'a str, String, Shredded<'a>)>,
    /// A row-major bitmap of the properties that each event has. Most events have only a few of a game's properties.
    present: Vec<u8>,
    extra: Option<&'a arrow::array::StringViewArray>,
}

impl<'a> Members<'a> {
    fn of(found: &'a RecordBatch, takes: impl Fn(&str) -> bool) -> Self {
        let mut properties: Vec<(&str, String, Shredded<'_>)> = Vec::new();
        let mut columns = Vec::new();
        for (field, column) in found.schema_ref().fields().iter().zip(found.columns()) {
            if let Some(name) = PropertyTag::property(field.name()).filter(|name| takes(name)) {
                let position =
                    properties.iter().position(|(existing, ..)| *existing == name).unwrap_or(properties.len());
                if position == properties.len() {
                    properties.push((name, format!("{}:", json_string(name)), Shredded::of(name, found)));
                }
                columns.push((position, column));
            }
        }
        let mut present = vec![0; (found.num_rows() * properties.len()).div_ceil(8)];
        for (position, column) in columns {
            let set = |row: usize| set_bit(&mut present, row * properties.len() + position);
            match column.nulls() {
                Some(nulls) => nulls.valid_indices().for_each(set),
                None => (0..column.len()).for_each(set),
            }
        }
        let extra = found.column_by_name(names::EXTRA).map(|array| array.as_string_view());
        Self { properties, present, extra }
    }

    /// Appends a row's members without the braces. `wanted` filters the members in `extra`, and `None` keeps all.
    fn write(&self, row: usize, wanted: Option<&[String]>, json: &mut String) -> Result<()> {
        let begin = json.len();
        for position in BitIndexIterator::new(&self.present, row * self.properties.len(), self.properties.len()) {
            let (_, label, shredded) = &self.properties[position];
            if let Some(value) = shredded.value(row) {
                if json.len() > begin {
                    json.push(',');
                }
                json.push_str(label);
                value.write_json(json);
            }
        }
        if let Some(extra) = self.extra.filter(|extra| extra.is_valid(row)) {
            if json.len() > begin {
                json.push(',');
            }
            match wanted {
                None => json.push_str(extra.value(row)),
                Some(names) => push_members(&format!("{{{}}}", extra.value(row)), names, json)?,
            }
            // Remove the separator if no member of `extra` was selected.
            if json.len() > begin && json.ends_with(',') {
                json.pop();
            }
        }
        Ok(())
    }
}

/// Returns a JSON object with only its `wanted` members.
pub(crate) fn project(object: &str, wanted: &[String]) -> Result<String> {
    let mut json = "{".to_owned();
    push_members(object, wanted, &mut json)?;
    json.push('}');
    Ok(json)
}

/// Appends the `wanted` members of a JSON object, without the braces.
fn push_members(object: &str, wanted: &[String], json: &mut String) -> Result<()> {
    let begin = json.len();
    for member in properties::members(object) {
        let (name, raw) = member?;
        if wanted.iter().any(|wanted| *wanted == name) {
            if json.len() > begin {
                json.push(',');
            }
            json.push_str(&json_string(&name));
            json.push(':');
            json.push_str(raw);
        }
    }
    Ok(())
}

/// Reassembles a segment's properties into one JSON object per row.
fn json_objects(found: &RecordBatch, members: &Members<'_>, wanted: Option<&[String]>) -> Result<ArrayRef> {
    let mut objects = StringViewBuilder::with_capacity(found.num_rows());
    let mut json = String::new();
    for row in 0..found.num_rows() {
        json.clear();
        json.push('{');
        members.write(row, wanted, &mut json)?;
        json.push('}');
        objects.append_value(&json);
    }
    Ok(Arc::new(objects.finish()))
}

/// Returns a batch's `extra` column with the named properties moved into it from their own columns.
pub(crate) fn extra_members(found: &RecordBatch, properties: &[String]) -> Result<ArrayRef> {
    let members = Members::of(found, |name| properties.iter().any(|property| property == name));
    let mut texts = StringViewBuilder::with_capacity(found.num_rows());
    let mut json = String::new();
    for row in 0..found.num_rows() {
        json.clear();
        members.write(row, None, &mut json)?;
        texts.append_option(Some(&json).filter(|json| !json.is_empty()));
    }
    Ok(Arc::new(texts.finish()))
}
