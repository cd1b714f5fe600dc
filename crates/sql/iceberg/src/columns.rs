//! Schema evolution: maps the columns of incoming rows to the table's Iceberg fields, adding and widening fields.

use std::{
    collections::{BTreeMap, HashMap, HashSet},
    sync::Arc,
};

use arrow::{
    array::{ArrayRef, AsArray, StringViewArray, new_null_array},
    compute::cast,
    datatypes::{DataType, Field, Schema, SchemaRef, TimeUnit},
    error::ArrowError,
    record_batch::RecordBatch,
};
use iceberg::spec::{NestedField, PrimitiveType, Schema as TableSchema, TableMetadata, Type};
use parquet::arrow::PARQUET_FIELD_ID_META_KEY;
use serde_json::value::RawValue;

use crate::{EVENT_TIME, Error, Result};

/// The name of the partition field. No column may use it.
pub(crate) const DAY: &str = "event_time_day";
/// The table property that maps field ids to source column names. It is needed because other writers may rename and add
/// fields.
pub(crate) const SOURCES: &str = "galoo.columns";
/// The Arrow field metadata key whose value is the name of the event property that the column holds.
pub const PROPERTY: &str = "galoo.property";
/// The column that holds all of an event's properties as a JSON object.
const PROPERTIES: &str = "properties";

/// The table's columns after evolving its schema to hold the incoming rows.
pub(crate) struct Columns {
    pub(crate) schema: TableSchema,
    /// The Arrow schema of the data files, which contain only the fields that Galoo writes.
    pub(crate) arrow: SchemaRef,
    /// The field id and source column name of each field in `arrow`.
    own: Vec<(i32, String)>,
    /// The index of the event time column in `own`.
    pub(crate) time: usize,
    /// The field ids and source column names recorded in the table. This includes fields that another writer has
    /// dropped, so that they are not added again.
    known_sources: BTreeMap<i32, String>,
    /// Maps source column names to event property names.
    properties: HashMap<String, String>,
    /// Maps the id of each widened field to the id of its replacement.
    pub(crate) widened: HashMap<i32, i32>,
}

fn type_of(data_type: &DataType) -> PrimitiveType {
    match data_type {
        DataType::Boolean => PrimitiveType::Boolean,
        DataType::Int64 => PrimitiveType::Long,
        DataType::Float64 => PrimitiveType::Double,
        DataType::Timestamp(..) => PrimitiveType::Timestamp,
        _ => PrimitiveType::String,
    }
}

fn arrow_type(field: &NestedField) -> DataType {
    match field.field_type.as_primitive_type() {
        Some(PrimitiveType::Boolean) => DataType::Boolean,
        Some(PrimitiveType::Long) => DataType::Int64,
        Some(PrimitiveType::Double) => DataType::Float64,
        Some(PrimitiveType::Timestamp) => DataType::Timestamp(TimeUnit::Microsecond, None),
        _ => DataType::Utf8View,
    }
}

/// Returns a type that can hold the values of both types.
fn wider(stored: &PrimitiveType, incoming: PrimitiveType) -> PrimitiveType {
    match (stored, &incoming) {
        _ if *stored == incoming => incoming,
        (PrimitiveType::Long, PrimitiveType::Double) | (PrimitiveType::Double, PrimitiveType::Long) => {
            PrimitiveType::Double
        }
        _ => PrimitiveType::String,
    }
}

/// Returns the value of a table's [`SOURCES`] property.
pub(crate) fn sources_of(table: &TableMetadata) -> Result<BTreeMap<i32, String>> {
    let Some(text) = table.properties().get(SOURCES) else { return Ok(BTreeMap::new()) };
    Ok(serde_json::from_str(text)?)
}

/// Returns the Iceberg field id of a data file's column.
pub(crate) fn id_of(field: &Field) -> Option<i32> {
    field.metadata().get(PARQUET_FIELD_ID_META_KEY)?.parse().ok()
}

impl Columns {
    /// Evolves the schema of `table`, if it exists, to hold rows with the schema `rows`.
    pub(crate) fn of(table: Option<&TableMetadata>, rows: &Schema) -> Result<Self> {
        let mut last_id = table.map_or(0, TableMetadata::last_column_id);
        let mut next_id = || {
            last_id += 1;
            last_id
        };
        let sources = table.map(sources_of).transpose()?.unwrap_or_default();
        let existing_fields = table.map(|table| table.current_schema().as_struct().fields()).unwrap_or_default();
        let mut fields = Vec::new();
        let mut own = Vec::new();
        let mut widened = HashMap::new();
        for field in existing_fields {
            let mut field = field.as_ref().clone();
            if let Some(source) = sources.get(&field.id) {
                if let (Some(stored_type), Ok(incoming_field)) =
                    (field.field_type.as_primitive_type(), rows.field_with_name(source))
                {
                    let wanted = wider(stored_type, type_of(incoming_field.data_type()));
                    if wanted != *stored_type {
                        let id = next_id();
                        widened.insert(field.id, id);
                        field = NestedField::optional(id, &field.name, Type::Primitive(wanted));
                    }
                }
                own.push((field.id, source.clone()));
            }
            fields.push(field);
        }
        let mut names: HashSet<String> = fields.iter().map(|field| field.name.to_lowercase()).collect();
        names.insert(DAY.to_owned());
        for incoming_field in rows
            .fields()
            .iter()
            .filter(|incoming_field| !sources.values().any(|source| source == incoming_field.name()))
        {
            // Some readers are case-insensitive, so names must differ by more than case.
            let (mut name, mut others) = (incoming_field.name().clone(), 1);
            while !names.insert(name.to_lowercase()) {
                others += 1;
                name = format!("{}_{others}", incoming_field.name());
            }
            // A field added to an existing table must be optional, because existing rows have no value for it.
            let is_required = !incoming_field.is_nullable() && table.is_none();
            let field =
                NestedField::new(next_id(), name, Type::Primitive(type_of(incoming_field.data_type())), is_required);
            own.push((field.id, incoming_field.name().clone()));
            fields.push(field);
        }
        let time = own.iter().position(|(_, source)| source == EVENT_TIME).ok_or(Error::Days)?;
        let arrow = fields.iter().filter(|field| own.iter().any(|(id, _)| *id == field.id)).map(|field| {
            let id = HashMap::from([(PARQUET_FIELD_ID_META_KEY.to_owned(), field.id.to_string())]);
            Field::new(&field.name, arrow_type(field), !field.required).with_metadata(id)
        });
        let arrow = Arc::new(Schema::new(arrow.collect::<Vec<_>>()));
        let schema = TableSchema::builder().with_fields(fields.into_iter().map(Arc::new)).build()?;
        let property = |field: &Arc<Field>| Some((field.name().clone(), field.metadata().get(PROPERTY)?.clone()));
        let properties = rows.fields().iter().filter_map(property).collect();
        Ok(Self { schema, arrow, own, time, known_sources: sources, properties, widened })
    }

    /// Returns the new value of the [`SOURCES`] property.
    pub(crate) fn sources(&self) -> Result<String> {
        let mut sources = self.known_sources.clone();
        sources.extend(self.own.iter().cloned());
        Ok(serde_json::to_string(&sources)?)
    }

    /// Returns the ids of the fields in data files, in column order.
    pub(crate) fn ids(&self) -> impl Iterator<Item = i32> {
        self.own.iter().map(|(id, _)| *id)
    }

    /// Returns the id of the event time field.
    pub(crate) fn time_id(&self) -> i32 {
        self.own[self.time].0
    }

    /// Converts incoming rows to the schema of the data files.
    pub(crate) fn conform(&self, rows: &RecordBatch) -> Result<RecordBatch> {
        self.build_batch(rows.num_rows(), |index| rows.column_by_name(&self.own[index].1))
    }

    /// Converts rows from an existing data file to the current schema, omitting dropped fields. Returns `None` if the
    /// file has columns that another writer added.
    ///
    /// A column widened to text is rebuilt from the events' JSON, because the original spelling of a number may differ
    /// from the formatted column value.
    pub(crate) fn renew(&self, rows: &RecordBatch) -> Result<Option<RecordBatch>> {
        let new_id = |field: &Arc<Field>| id_of(field).map(|id| self.widened.get(&id).copied().unwrap_or(id));
        let ids: Vec<_> = rows.schema_ref().fields().iter().map(new_id).collect();
        let is_named = |id: &Option<i32>| id.is_none_or(|id| self.schema.field_by_id(id).is_some());
        let named: Vec<_> = (0..ids.len()).filter(|index| is_named(&ids[*index])).collect();
        let (rows, ids) = (&rows.project(&named)?, named.iter().map(|index| ids[*index]).collect::<Vec<_>>());
        let index_of = |wanted: Option<i32>| self.own.iter().position(|(id, _)| Some(*id) == wanted);
        let Some(indices) = ids.iter().map(|id| index_of(*id)).collect::<Option<Vec<_>>>() else { return Ok(None) };
        let mut columns = rows.columns().to_vec();
        let objects = indices.iter().position(|index| self.own[*index].1 == PROPERTIES);
        let objects = objects.map(|index| cast(rows.column(index), &DataType::Utf8View)).transpose()?;
        for (index, column) in indices.iter().zip(&mut columns) {
            let (id, source) = &self.own[*index];
            let is_wider = self.widened.values().any(|widened| widened == id);
            if let (true, Some(objects), Some(property)) = (is_wider, &objects, self.properties.get(source))
                && self.arrow.field(*index).data_type() == &DataType::Utf8View
            {
                *column = Arc::new(texts(objects.as_string_view(), property)?);
            }
        }
        let column = |wanted: usize| indices.iter().position(|index| *index == wanted).map(|found| &columns[found]);
        self.build_batch(rows.num_rows(), column).map(Some)
    }

    fn build_batch<'a>(&self, rows: usize, column: impl Fn(usize) -> Option<&'a ArrayRef>) -> Result<RecordBatch> {
        let arrays = self.arrow.fields().iter().enumerate().map(|(index, field)| match column(index) {
            Some(array) => cast(array, field.data_type()),
            None => Ok(new_null_array(field.data_type(), rows)),
        });
        Ok(RecordBatch::try_new(self.arrow.clone(), arrays.collect::<std::result::Result<_, ArrowError>>()?)?)
    }
}

/// Extracts the member `name` from each JSON object: a string as its content, any other value as JSON.
fn texts(objects: &StringViewArray, name: &str) -> Result<StringViewArray> {
    let text = |object: &str| -> serde_json::Result<Option<String>> {
        let mut members: HashMap<String, &RawValue> = serde_json::from_str(object)?;
        Ok(match members.remove(name).map(RawValue::get) {
            None | Some("null") => None,
            Some(raw) if raw.starts_with('"') => Some(serde_json::from_str(raw)?),
            Some(raw) => Some(raw.to_owned()),
        })
    };
    let all = objects.iter().map(|object| object.map_or(Ok(None), text));
    all.collect::<serde_json::Result<_>>().map_err(|error| Error::Rows(Box::new(error)))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn schema(fields: &[(&str, DataType)]) -> Schema {
        let fields = fields.iter().map(|(name, data_type)| Field::new(*name, data_type.clone(), true));
        Schema::new(fields.collect::<Vec<_>>())
    }

    #[test]
    fn names_differ_by_more_than_case() {
        let rows = schema(&[
            (EVENT_TIME, DataType::Timestamp(TimeUnit::Millisecond, None)),
            ("Level", DataType::Int64),
            ("level", DataType::Float64),
            ("event_time_day", DataType::Boolean),
        ]);
        let columns = Columns::of(None, &rows).expect("a schema");
        let names: Vec<_> = columns.arrow.fields().iter().map(|field| field.name().as_str()).collect();
        assert_eq!(names, [EVENT_TIME, "Level", "level_2", "event_time_day_2"]);
        assert_eq!(
            columns.sources().expect("text"),
            r#"{"1":"event_time","2":"Level","3":"level","4":"event_time_day"}"#
        );
    }

    #[test]
    fn types_only_widen() {
        use PrimitiveType::{Boolean, Double, Long, String};
        let cases = [
            (Long, Long, Long),
            (Long, Double, Double),
            (Double, Long, Double),
            (String, Long, String),
            (Boolean, Long, String),
        ];
        for (stored, incoming, wanted) in cases {
            assert_eq!(wider(&stored, incoming), wanted);
        }
    }
}
