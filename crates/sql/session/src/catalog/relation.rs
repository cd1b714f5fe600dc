//! Builds small in-memory relations from column names and rows of strings.
//!
//! It is used for `information_schema` and for the `pg_catalog` views that `datafusion-pg-catalog` lacks. A prefix on a
//! column name gives its type: `#` integer, `?` boolean, `~` timestamp (Unix microseconds) and `@` integer list. A
//! column without a prefix is text. Columns that a row omits are null, and spaces separate a list's items.

use std::{collections::BTreeSet, sync::Arc};

use datafusion::{
    arrow::{
        array::{
            ArrayRef, AsArray, BooleanArray, Int32Array, ListArray, RecordBatch, StringArray,
            TimestampMicrosecondArray, UInt64Array,
        },
        compute::{cast, take},
        datatypes::{DataType, Field, Int32Type, Schema, SchemaRef, TimeUnit},
    },
    catalog::TableProvider,
    datasource::MemTable,
    error::Result,
};

/// A relation's name and columns.
pub(crate) type Relation = (&'static str, &'static [&'static str]);

/// One row, as pairs of column name (with its prefix) and value.
pub(crate) type Row = Vec<(&'static str, String)>;

/// Returns the schema for a list of prefixed column names.
pub(crate) fn schema_of(columns: &[&str]) -> SchemaRef {
    let fields: Vec<Field> = columns
        .iter()
        .map(|column| {
            let (name, kind) = match column.split_at(1) {
                ("#", name) => (name, DataType::Int32),
                ("?", name) => (name, DataType::Boolean),
                ("~", name) => (name, DataType::Timestamp(TimeUnit::Microsecond, Some("+00:00".into()))),
                ("@", name) => (name, DataType::List(Arc::new(Field::new_list_field(DataType::Int32, true)))),
                _ => (*column, DataType::Utf8),
            };
            Field::new(name, kind, true)
        })
        .collect();
    Arc::new(Schema::new(fields))
}

/// Builds an in-memory table from columns and rows.
pub(crate) fn table_of(columns: &[&str], rows: &[Row]) -> Result<Arc<dyn TableProvider>> {
    let schema = schema_of(columns);
    let arrays = columns.iter().zip(schema.fields()).map(|(column, field)| {
        let values =
            rows.iter().map(|row| row.iter().find(|(name, _)| name == column).map(|(_, value)| value.as_str()));
        match field.data_type() {
            DataType::Int32 => Arc::new(values.map(|value| value?.parse().ok()).collect::<Int32Array>()) as ArrayRef,
            DataType::Boolean => Arc::new(values.map(|value| value?.parse().ok()).collect::<BooleanArray>()),
            DataType::Timestamp(..) => {
                let times = values.map(|value| value?.parse().ok()).collect::<TimestampMicrosecondArray>();
                Arc::new(times.with_timezone("+00:00"))
            }
            DataType::Utf8 => Arc::new(values.collect::<StringArray>()),
            _ => {
                let lists = values.map(|value| Some(value?.split(' ').map(|item| item.parse::<i32>().ok())));
                Arc::new(ListArray::from_iter_primitive::<Int32Type, _, _>(lists))
            }
        }
    });
    let arrays = arrays.collect();
    let batch = RecordBatch::try_new(schema.clone(), arrays)?;
    Ok(Arc::new(MemTable::try_new(schema, vec![vec![batch]])?))
}

/// Returns one row for each edit: a copy of the row of `rows` at its position, with the edit's cells replaced. The
/// names of these cells have no prefix.
pub(super) fn edited(rows: &RecordBatch, edits: &[(usize, Row)]) -> Result<RecordBatch> {
    let positions = UInt64Array::from_iter_values(edits.iter().map(|(position, _)| *position as u64));
    let changed: BTreeSet<&str> = edits.iter().flat_map(|(_, cells)| cells).map(|(name, _)| *name).collect();
    let mut columns = Vec::new();
    for (field, column) in rows.schema_ref().fields().iter().zip(rows.columns()) {
        let name = field.name().as_str();
        let column = take(column.as_ref(), &positions, None)?;
        if !changed.contains(name) {
            columns.push(column);
            continue;
        }
        let copies = cast(column.as_ref(), &DataType::Utf8)?;
        let values = edits.iter().zip(copies.as_string::<i32>()).map(|((_, cells), copy)| {
            cells.iter().find(|(cell, _)| *cell == name).map(|(_, value)| value.as_str()).or(copy)
        });
        columns.push(cast(&values.collect::<StringArray>(), field.data_type())?);
    }
    Ok(RecordBatch::try_new(rows.schema(), columns)?)
}
