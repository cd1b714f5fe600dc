//! The output columns of an event scan, and how they are built from events one at a time.

use std::sync::Arc;

use arrow::{
    array::{
        ArrayRef, AsArray, BooleanBuilder, Decimal128Builder, Float64Builder, Int64Array, Int64Builder,
        RecordBatchOptions, StringViewBuilder, TimestampMillisecondArray, UInt64Array, new_null_array,
    },
    datatypes::{DataType, Field, Schema, SchemaRef, TimeUnit},
    record_batch::RecordBatch,
};
use memchr::{memchr, memmem::Finder};

use crate::{
    Result,
    chunk::EventRow,
    properties::{self, ColumnType, Kinds, Property, json_string},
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
    pub(crate) fn property(&self) -> Option<&str> {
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

/// Builds the column of one property.
pub(crate) struct PropertyBuilder {
    values: Values,
    /// The kinds of values that are not read as null.
    kinds: Kinds,
    rows: usize,
}

enum Values {
    Bool(BooleanBuilder),
    Int(Int64Builder),
    Decimal(Decimal128Builder),
    Float(Float64Builder),
    Text(Box<StringViewBuilder>),
}

impl PropertyBuilder {
    pub(crate) fn new(column: &Column, capacity: usize) -> Self {
        let values = match column.data_type() {
            DataType::Boolean => Values::Bool(BooleanBuilder::with_capacity(capacity)),
            DataType::Int64 => Values::Int(Int64Builder::with_capacity(capacity)),
            DataType::Decimal128(..) => {
                Values::Decimal(Decimal128Builder::with_capacity(capacity).with_data_type(DECIMAL))
            }
            DataType::Float64 => Values::Float(Float64Builder::with_capacity(capacity)),
            _ => Values::Text(Box::new(StringViewBuilder::with_capacity(capacity))),
        };
        let kinds = if let Column::Unconverted { column_type, .. } = column { column_type.kinds() } else { Kinds::ALL };
        Self { values, kinds, rows: 0 }
    }

    /// Sets the value of a row after the previous one. The rows in between are null.
    pub(crate) fn set(&mut self, row: usize, value: &Property<'_>) {
        if row < self.rows || *value == Property::Null || !value.kind().within(self.kinds) {
            return;
        }
        self.pad(row);
        self.rows += 1;
        // Declared types and the types in a rollup's definition are fixed, so a value that does not fit becomes null.
        // Other types come from the catalog of the same snapshot and fit every value.
        match (&mut self.values, value) {
            (Values::Bool(bools), Property::Bool(value)) => bools.append_value(*value),
            (Values::Bool(bools), _) => bools.append_null(),
            (Values::Int(ints), _) => ints.append_option(value.as_int()),
            (Values::Decimal(decimals), _) => decimals.append_option(value.as_decimal()),
            (Values::Float(floats), _) => floats.append_option(value.as_float()),
            (Values::Text(texts), _) => texts.append_value(value.text()),
        }
    }

    fn pad(&mut self, rows: usize) {
        let count = rows - std::mem::replace(&mut self.rows, rows);
        match &mut self.values {
            // Even zero nulls would give the column a bitmap.
            _ if count == 0 => {}
            Values::Bool(bools) => bools.append_nulls(count),
            Values::Int(ints) => ints.append_nulls(count),
            Values::Decimal(decimals) => decimals.append_nulls(count),
            Values::Float(floats) => floats.append_nulls(count),
            Values::Text(texts) => (0..count).for_each(|_| texts.append_null()),
        }
    }

    pub(crate) fn finish(mut self, rows: usize) -> ArrayRef {
        self.pad(rows);
        match self.values {
            Values::Bool(mut bools) => Arc::new(bools.finish()),
            Values::Int(mut ints) => Arc::new(ints.finish()),
            Values::Decimal(mut decimals) => Arc::new(decimals.finish()),
            Values::Float(mut floats) => Arc::new(floats.finish()),
            Values::Text(mut texts) => Arc::new(texts.finish()),
        }
    }
}

/// The columns without values in one batch. Most of a game's properties have none, so those of a type share an array.
pub(crate) struct NullColumns {
    rows: usize,
    arrays: Vec<(DataType, ArrayRef)>,
}

impl NullColumns {
    pub(crate) fn new(rows: usize) -> Self {
        Self { rows, arrays: Vec::new() }
    }

    pub(crate) fn get(&mut self, column: &Column) -> ArrayRef {
        let data_type = column.data_type();
        if let Some((_, array)) = self.arrays.iter().find(|(existing, _)| *existing == data_type) {
            return array.clone();
        }
        let array = new_null_array(&data_type, self.rows);
        self.arrays.push((data_type, array.clone()));
        array
    }
}

/// Builds a column that is never null.
enum FixedBuilder {
    Texts(Box<StringViewBuilder>),
    Numbers(Vec<i64>),
}

/// Converts events into columns. An event costs time for its own properties, however many columns there are.
pub(crate) struct RowColumns<'c> {
    columns: &'c [Column],
    fixed: Vec<(&'c Column, FixedBuilder)>,
    /// The name and position of each column of one property, sorted.
    properties: Vec<(&'c str, usize)>,
    /// By position, the columns of properties that have had a value.
    builders: Vec<Option<PropertyBuilder>>,
    /// A substring searcher for each property's quoted name, unless there are many.
    quoted: Option<Vec<Finder<'static>>>,
    rows: usize,
}

/// The maximum number of property names to pre-check by substring search before parsing an object.
const NAMES_SOUGHT_MAX: usize = 4;

impl<'c> RowColumns<'c> {
    pub(crate) fn new(columns: &'c [Column]) -> Self {
        let mut fixed = Vec::new();
        let mut properties = Vec::new();
        for (position, column) in columns.iter().enumerate() {
            match column.property() {
                Some(name) => properties.push((name, position)),
                None if column.data_type() == DataType::Utf8View => {
                    fixed.push((column, FixedBuilder::Texts(Box::default())));
                }
                None => fixed.push((column, FixedBuilder::Numbers(Vec::new()))),
            }
        }
        properties.sort_unstable();
        let finder = |(name, _): &(&str, usize)| Finder::new(&format!("\"{name}\"")).into_owned();
        let quoted = (properties.len() <= NAMES_SOUGHT_MAX).then(|| properties.iter().map(finder).collect());
        Self { columns, fixed, properties, builders: columns.iter().map(|_| None).collect(), quoted, rows: 0 }
    }

    /// Returns true if the object certainly has none of the requested properties, which is the common case.
    fn has_none(&self, json: &[u8]) -> bool {
        // An escape sequence could spell any name, so an object with a backslash must be parsed.
        self.quoted.as_ref().is_some_and(|names| names.iter().all(|name| name.find(json).is_none()))
            && memchr(b'\\', json).is_none()
    }

    pub(crate) fn rows(&self) -> usize {
        self.rows
    }

    pub(crate) fn push(&mut self, event: &EventRow<'_>) -> Result<()> {
        use FixedBuilder::{Numbers, Texts};
        let row = self.rows;
        self.rows += 1;
        for (column, builder) in &mut self.fixed {
            match (column, builder) {
                (Column::PlayerId, Texts(texts)) => texts.append_value(event.player),
                (Column::EventType, Texts(texts)) => texts.append_value(event.event_type),
                (Column::Members(names), Texts(texts)) => texts.append_value(project(event.properties, names)?),
                (Column::Properties, Texts(texts)) => {
                    texts.append_value(if event.properties.is_empty() { "{}" } else { event.properties });
                }
                (Column::EventTime, Numbers(times)) => times.push(event.time_ms),
                (Column::IngestTime, Numbers(times)) => times.push(event.ingest.millis().cast_signed()),
                (Column::Seq, Numbers(seqs)) => seqs.push(event.seq.0.cast_signed()),
                (Column::IngestHlc, Numbers(hlcs)) => hlcs.push(event.ingest.0.cast_signed()),
                (column, _) => unreachable!("{column:?} has the wrong builder"),
            }
        }
        if self.properties.is_empty() || self.has_none(event.properties.as_bytes()) {
            return Ok(());
        }

        let mut left = self.properties.len();
        for member in properties::members(event.properties) {
            let (name, raw) = member?;
            // A few comparisons of lengths are faster than a search.
            let first = match self.quoted {
                Some(_) => self.properties.iter().take_while(|(wanted, _)| *wanted != name).count(),
                None => self.properties.partition_point(|(wanted, _)| *wanted < name.as_ref()),
            };
            for &(_, position) in self.properties[first..].iter().take_while(|(wanted, _)| *wanted == name) {
                left = left.saturating_sub(1);
                if let Some(value) = Property::parse(raw) {
                    let new = || PropertyBuilder::new(&self.columns[position], 0);
                    self.builders[position].get_or_insert_with(new).set(row, &value);
                }
            }
            // Names are unique, so stop once every requested property has been found.
            if left == 0 {
                break;
            }
        }
        Ok(())
    }

    pub(crate) fn finish(self) -> Result<RecordBatch> {
        let mut nulls = NullColumns::new(self.rows);
        let mut fixed = self.fixed.into_iter().map(|(_, builder)| builder);
        let array = |(column, builder): (&Column, Option<PropertyBuilder>)| -> ArrayRef {
            if column.property().is_some() {
                return builder.map_or_else(|| nulls.get(column), |builder| builder.finish(self.rows));
            }
            match (column, fixed.next().expect("each fixed column has a builder")) {
                (_, FixedBuilder::Texts(mut texts)) => Arc::new(texts.finish()),
                (Column::Seq, FixedBuilder::Numbers(seqs)) => Arc::new(Int64Array::from(seqs)),
                (Column::IngestHlc, FixedBuilder::Numbers(hlcs)) => {
                    Arc::new(UInt64Array::from_iter_values(hlcs.into_iter().map(i64::cast_unsigned)))
                }
                (_, FixedBuilder::Numbers(times)) => Arc::new(TimestampMillisecondArray::from(times)),
            }
        };
        let arrays = self.columns.iter().zip(self.builders).map(array).collect();
        // A batch keeps its row count even if it has no columns.
        let options = RecordBatchOptions::new().with_row_count(Some(self.rows));
        Ok(RecordBatch::try_new_with_options(Column::schema(self.columns), arrays, &options)?)
    }
}

/// Copies a batch's strings, so that it no longer keeps its source pages or batches in memory.
pub(crate) fn with_own_texts(events: &RecordBatch) -> Result<RecordBatch> {
    let own = events.columns().iter().map(|column| match column.as_string_view_opt() {
        Some(texts) => Arc::new(texts.gc()) as ArrayRef,
        None => column.clone(),
    });
    Ok(RecordBatch::try_new(events.schema(), own.collect())?)
}

/// Returns a JSON object with only its `wanted` members.
pub(crate) fn project(object: &str, wanted: &[String]) -> Result<String> {
    let mut json = "{".to_owned();
    push_members(object, wanted, &mut json)?;
    json.push('}');
    Ok(json)
}

/// Appends the `wanted` members of a JSON object, without the braces.
pub(crate) fn push_members(object: &str, wanted: &[String], json: &mut String) -> Result<()> {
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
