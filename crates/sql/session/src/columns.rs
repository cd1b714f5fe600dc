//! The names and types of result columns, as Postgres clients expect them.
//!
//! An Arrow type without a Postgres equivalent maps to the nearest type or to text. The catalog reports the same types.

use std::sync::Arc;

use arrow_pg::datatypes::{PG_OID_ALIAS_KEY, field_into_pg_type};
use datafusion::{
    arrow::{
        array::{
            Array, ArrayRef, AsArray, ListArray, RecordBatch, RecordBatchOptions, StringArray, StructArray,
            new_null_array,
        },
        compute::{CastOptions, can_cast_types, cast_with_options},
        datatypes::{DataType, Field, FieldRef, IntervalUnit, Schema, SchemaRef, TimeUnit, TimestampMillisecondType},
        error::ArrowError,
        util::display::{ArrayFormatter, FormatOptions},
    },
    logical_expr::LogicalPlan,
};
use galoo_pgtypes::{
    Type, Value, Zone,
    arrow::{TEXT_KEY, UNCONSTRAINED, read, type_of, type_of_field},
    format, sqlstate,
};
use pgwire::api::Type as WireType;

use crate::{
    SqlError,
    parse::{OutputNames, Parsed},
};

/// The type of a `numeric` without a declared precision outside the Postgres protocol. Few readers support 76 digits.
const PORTABLE_NUMERIC: DataType = DataType::Decimal128(38, 10);

/// The columns of a result as the client sees them.
#[derive(Debug, Clone)]
pub struct Columns {
    /// The names and wire types. Each batch is cast to these types.
    pub fields: Vec<FieldRef>,
    /// Whether lists of `Int32` are reported as `oid[]`.
    pub has_oid_lists: bool,
}

impl Columns {
    /// Derives the result columns from a plan's schema.
    pub fn new(schema: &Schema, names: &OutputNames) -> Self {
        let count = schema.fields().len();
        let fields = schema.fields().iter().enumerate().map(|(index, field)| {
            let name = names.get(index, count).unwrap_or(field.name());
            let kind = wire_type(&zoned_type(field));
            let mut metadata = field.metadata().clone();
            if kind != DataType::Int32 {
                // DataFusion keeps the OID marker after a cast to text, but the value is no longer an OID.
                metadata.remove(PG_OID_ALIAS_KEY);
            }
            Arc::new(Field::new(name, kind, true).with_metadata(metadata))
        });
        Self { fields: fields.collect(), has_oid_lists: false }
    }

    /// Derives the result columns of a query. In a catalog-only query, lists of `Int32` are reported as `oid[]`.
    pub fn of_query(plan: &LogicalPlan, parsed: &Parsed) -> Self {
        Self { has_oid_lists: parsed.is_of_catalog(), ..Self::new(plan.schema().as_arrow(), &parsed.names) }
    }

    /// Returns the Postgres type that is reported to clients for one of [`fields`](Self::fields).
    pub fn pg_type(field: &FieldRef) -> WireType {
        let (is_list, element) = match field.data_type() {
            DataType::List(element) => (true, element.data_type()),
            other => (false, other),
        };
        let (sql, scale) = type_of_field(field).unwrap_or((Type::Text, None));
        let is_json = element.is_string() && !field.metadata().contains_key(TEXT_KEY);
        // Clients could not parse `32.00` as an integer.
        let is_numeric = element.is_decimal() || (element.is_integer() && scale.is_some_and(|scale| scale > 0));
        let (scalar_type, array_type) = match sql.element() {
            Type::Json if is_json => (WireType::JSON, WireType::JSON_ARRAY),
            Type::Jsonb if is_json => (WireType::JSONB, WireType::JSONB_ARRAY),
            _ if is_numeric => (WireType::NUMERIC, WireType::NUMERIC_ARRAY),
            _ => return field_into_pg_type(field).unwrap_or(WireType::TEXT),
        };
        if is_list { array_type } else { scalar_type }
    }

    /// Casts a column to its wire type, and falls back to formatting it as text.
    pub fn to_wire(array: &ArrayRef, kind: &DataType, zone: &Zone) -> Result<ArrayRef, SqlError> {
        if array.data_type() == kind {
            return Ok(array.clone());
        }
        if let Some(instants) = with_zone(array, kind) {
            return Ok(instants);
        }
        if *kind == DataType::Utf8
            && matches!(array.data_type(), DataType::List(_))
            && let Some(texts) = Self::as_text(array.as_ref(), None, zone)?
        {
            return Ok(texts);
        }
        if let (Some(lists), DataType::List(element)) = (array.as_list_opt::<i32>(), kind)
            && let Some(rows) = lists.values().as_struct_opt()
            && let Some(texts) = record_texts(rows, zone)?
        {
            let lists = ListArray::try_new(element.clone(), lists.offsets().clone(), texts, lists.nulls().cloned())?;
            return Ok(Arc::new(lists));
        }
        if let Some(rows) = array.as_struct_opt()
            && let Some(texts) = record_texts(rows, zone)?
        {
            return Ok(texts);
        }
        let is_nested = matches!(array.data_type(), DataType::Struct(_) | DataType::Map(..) | DataType::Union(..));
        let is_list_as_text = *kind == DataType::Utf8 && array.data_type().is_nested();
        if !is_nested && !is_list_as_text && can_cast_types(array.data_type(), kind) {
            let options = CastOptions { safe: false, ..CastOptions::default() };
            return cast_with_options(array, kind, &options).map_err(|error| match (array.data_type(), error) {
                (DataType::UInt64, ArrowError::CastError(_)) => {
                    SqlError::new(sqlstate::NUMERIC_VALUE_OUT_OF_RANGE, "bigint out of range")
                        .with_hint("cast the column to numeric")
                }
                (_, error) => error.into(),
            });
        }
        let options = FormatOptions::default();
        let formatter = ArrayFormatter::try_new(array.as_ref(), &options)?;
        let texts = (0..array.len())
            .map(|row| if array.is_null(row) { Ok(None) } else { formatter.value(row).try_to_string().map(Some) });
        Ok(Arc::new(texts.collect::<Result<StringArray, _>>()?))
    }

    /// Returns the text form of each value, or `None` if Postgres lacks the type. `declared` is the result of
    /// [`type_of_field`], if the array has a field.
    pub fn as_text(
        array: &dyn Array,
        declared: Option<(Type, Option<u8>)>,
        zone: &Zone,
    ) -> Result<Option<ArrayRef>, SqlError> {
        let mut innermost = array.data_type();
        while let DataType::List(element) = innermost {
            innermost = element.data_type();
        }
        let Some((sql, scale)) = declared.or_else(|| Some((type_of(innermost)?, None))) else { return Ok(None) };
        let text = |row: usize| -> Result<Option<String>, SqlError> {
            match read(array, row, sql, scale)? {
                Value::Null => Ok(None),
                value => text_of(&value, sql, zone).map(Some),
            }
        };
        Ok(Some(Arc::new((0..array.len()).map(text).collect::<Result<StringArray, _>>()?)))
    }
}

/// Returns row values in the form `(a,b)`, or `None` for a struct with named fields or of types that Postgres lacks.
fn record_texts(rows: &StructArray, zone: &Zone) -> Result<Option<ArrayRef>, SqlError> {
    let mut columns = Vec::new();
    for (index, (field, column)) in rows.fields().iter().zip(rows.columns()).enumerate() {
        let texts = match field.data_type() {
            _ if *field.name() != format!("c{index}") => None,
            DataType::Null => Some(new_null_array(&DataType::Utf8, rows.len())),
            DataType::Struct(_) => record_texts(column.as_struct(), zone)?,
            _ => Columns::as_text(column.as_ref(), None, zone)?,
        };
        let Some(texts) = texts else { return Ok(None) };
        columns.push(texts.as_string::<i32>().clone());
    }
    let record = |row: usize| {
        let field =
            |texts: &StringArray| if texts.is_null(row) { String::new() } else { record_field(texts.value(row)) };
        rows.is_valid(row).then(|| format!("({})", columns.iter().map(field).collect::<Vec<_>>().join(",")))
    };
    Ok(Some(Arc::new((0..rows.len()).map(record).collect::<StringArray>())))
}

fn record_field(text: &str) -> String {
    let is_special = |character: char| character.is_ascii_whitespace() || "\"\\(),".contains(character);
    if text.is_empty() || text.contains(is_special) {
        format!("\"{}\"", text.replace('\\', "\\\\").replace('"', "\"\""))
    } else {
        text.to_owned()
    }
}

/// Returns the text form of a value, which may be an array of several dimensions.
fn text_of(value: &Value<'_>, sql: Type, zone: &Zone) -> Result<String, SqlError> {
    match value {
        Value::Array(rows) if rows.iter().any(|row| matches!(row, Value::Array(_))) => {
            let text = |row: &Value<'_>| {
                if matches!(row, Value::Null) { Ok("NULL".to_owned()) } else { text_of(row, sql, zone) }
            };
            Ok(format!("{{{}}}", rows.iter().map(text).collect::<Result<Vec<_>, _>>()?.join(",")))
        }
        value => Ok(format(value, sql, zone)?),
    }
}

/// Returns a field's Arrow type, with the zone that the plan leaves out of an [instant](galoo_query::semantics::instants).
pub(crate) fn zoned_type(field: &Field) -> DataType {
    fn zoned(kind: &DataType) -> DataType {
        match kind {
            DataType::Timestamp(unit, None) => DataType::Timestamp(*unit, Some("+00:00".into())),
            DataType::List(element) => {
                DataType::List(Arc::new(element.as_ref().clone().with_data_type(zoned(element.data_type()))))
            }
            other => other.clone(),
        }
    }
    let is_zoned = type_of_field(field).is_some_and(|(sql, _)| sql.element() == Type::TimestampTz);
    if is_zoned { zoned(field.data_type()) } else { field.data_type().clone() }
}

/// Gives instants the zone of `kind`. Arrow's cast would convert them one by one, from local time.
fn with_zone(array: &ArrayRef, kind: &DataType) -> Option<ArrayRef> {
    let DataType::Timestamp(TimeUnit::Millisecond, Some(zone)) = kind else { return None };
    Some(Arc::new(array.as_primitive_opt::<TimestampMillisecondType>()?.clone().with_timezone(zone.clone())))
}

/// Returns the Arrow type in which files and Arrow clients receive a column of type `kind`.
pub(crate) fn portable_type(kind: &DataType) -> DataType {
    match kind {
        DataType::List(element) => {
            DataType::List(Arc::new(element.as_ref().clone().with_data_type(portable_type(element.data_type()))))
        }
        kind if *kind == UNCONSTRAINED => PORTABLE_NUMERIC,
        kind => kind.clone(),
    }
}

/// Builds a batch of `schema` by casting `arrays`. A value that does not fit is an error.
pub(crate) fn conform(schema: &SchemaRef, arrays: &[ArrayRef], rows: usize) -> Result<RecordBatch, SqlError> {
    let options = CastOptions { safe: false, ..CastOptions::default() };
    let cast = |(field, array): (&FieldRef, &ArrayRef)| {
        if let Some(instants) = with_zone(array, field.data_type()) {
            return Ok(instants);
        }
        cast_with_options(array, field.data_type(), &options).map_err(|error| {
            if portable_type(array.data_type()) == *array.data_type() {
                return SqlError::from(error);
            }
            SqlError::new(
                sqlstate::NUMERIC_VALUE_OUT_OF_RANGE,
                format!("a value of column \"{}\" does not fit numeric(38, 10)", field.name()),
            )
            .with_hint("cast the column to text, or to numeric with a precision and a scale")
        })
    };
    let arrays = schema.fields().iter().zip(arrays).map(cast).collect::<Result<_, _>>()?;
    let rows = RecordBatchOptions::new().with_row_count(Some(rows));
    Ok(RecordBatch::try_new_with_options(schema.clone(), arrays, &rows)?)
}

/// Returns the Arrow type in which a column of type `kind` is sent.
pub(crate) fn wire_type(kind: &DataType) -> DataType {
    match kind {
        // An all-null column, or a parameter whose type is unknown until it is bound.
        DataType::Null => DataType::Utf8,
        DataType::Int8 => DataType::Int16,
        DataType::UInt64 => DataType::Int64,
        DataType::Float16 => DataType::Float32,
        DataType::FixedSizeBinary(_) => DataType::Binary,
        DataType::Time32(_) => DataType::Time64(TimeUnit::Microsecond),
        DataType::Interval(_) => DataType::Interval(IntervalUnit::MonthDayNano),
        DataType::Date64 => DataType::Date32,
        DataType::Decimal32(precision, scale) | DataType::Decimal64(precision, scale) => {
            DataType::Decimal128(*precision, *scale)
        }
        DataType::Timestamp(unit, Some(_)) => DataType::Timestamp(*unit, Some("+00:00".into())),
        DataType::Dictionary(_, values) => wire_type(values),
        DataType::RunEndEncoded(_, values) => wire_type(values.data_type()),
        DataType::List(field)
        | DataType::LargeList(field)
        | DataType::FixedSizeList(field, _)
        | DataType::ListView(field)
        | DataType::LargeListView(field) => match wire_type(field.data_type()) {
            DataType::List(_) => DataType::Utf8,
            inner => list_of(inner),
        },
        DataType::Struct(_) | DataType::Map(..) | DataType::Union(..) => DataType::Utf8,
        DataType::Duration(_) => DataType::Duration(TimeUnit::Microsecond),
        other => other.clone(),
    }
}

fn list_of(inner: DataType) -> DataType {
    DataType::List(Arc::new(Field::new_list_field(inner, true)))
}

#[cfg(test)]
mod tests {
    use datafusion::{arrow::datatypes::i256, common::ScalarValue};

    use super::*;

    #[test]
    fn an_unconstrained_numeric_is_narrowed_or_refused() {
        let schema = Arc::new(Schema::new(vec![Field::new("n", portable_type(&UNCONSTRAINED), true)]));
        let narrowed = |zeros: usize| {
            let value = ScalarValue::Decimal256(i256::from_string(&format!("1{}", "0".repeat(38 + zeros))), 76, 38);
            conform(&schema, &[value.to_array().unwrap()], 1)
        };
        let unit = ScalarValue::try_from_array(narrowed(0).unwrap().column(0), 0).unwrap();
        assert_eq!(unit, ScalarValue::Decimal128(Some(10_000_000_000), 38, 10));
        assert_eq!(narrowed(28).unwrap_err().code, "22003");
    }
}
