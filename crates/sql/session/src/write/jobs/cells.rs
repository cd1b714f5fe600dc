//! Converts between cell values and SQL values.
//!
//! A table shows strings, JSON, bytes and columns of mixed kinds as text. Text that is written back therefore takes the
//! kind of the value that it replaces, so that the game reads what it expects.

use std::borrow::Cow;

use datafusion::{
    arrow::{array::Array, datatypes::Schema},
    common::ScalarValue,
};
use galoo_pgtypes::{Type, Value as SqlValue, Zone, arrow, format, sqlstate};
use galoo_proto::{
    job::{Column, column::Attribute},
    state::{exact_integer, kind_name},
    value::{Cell, Value, value::Kind},
};
use galoo_storage::properties::float_text;

use super::compile::fixed_type;
use crate::{
    SqlError,
    write::convert::{self, Datum, assign},
};

/// The SQL type of a result column, and the display scale of a `numeric`.
pub(super) type ResultType = (Type, Option<u8>);

/// Returns the types of a result's columns.
pub(super) fn result_types(schema: &Schema) -> Result<Vec<ResultType>, SqlError> {
    let mut types = Vec::new();
    for field in schema.fields() {
        types.push(match arrow::type_of_field(field) {
            Some(recorded) => recorded,
            None => (convert::type_of(field)?, None),
        });
    }
    Ok(types)
}

/// Reads one value of a result column.
pub(super) fn read(array: &dyn Array, row: usize, (kind, scale): ResultType) -> Result<Datum<'_>, SqlError> {
    let value = if array.data_type().is_null() { SqlValue::Null } else { arrow::read(array, row, kind, scale)? };
    Ok((value, kind))
}

/// Returns the value of a cell that exists.
pub(super) fn kind_of(cell: Option<&Cell>) -> Option<&Kind> {
    cell?.value.as_ref()?.kind.as_ref()
}

/// Returns a cell as its table shows it. Fails if it no longer has the type that its column had at the selection.
pub(super) fn shown(column: &Column, cell: Option<&Cell>) -> Result<ScalarValue, SqlError> {
    if column.is_version {
        return Ok(ScalarValue::Int64(cell.map(|cell| cell.version.cast_signed())));
    }
    match column.attribute() {
        Attribute::Value => {}
        Attribute::Kind => return Ok(ScalarValue::Utf8(kind_of(cell).map(|kind| kind_name(kind).to_owned()))),
        Attribute::Expiry => {
            let time = cell.map(|cell| cell.expires_ms.cast_signed()).filter(|ms| *ms != 0);
            let time = time.map_or(SqlValue::Null, |ms| SqlValue::Timestamp(ms * 1_000));
            return convert::scalar(time, &convert::storage_type(Type::TimestampTz));
        }
    }
    let fixed = fixed_type(column);
    let scalar = match (kind_of(cell), fixed) {
        (None | Some(Kind::Null(_)), _) => {
            Some(ScalarValue::try_from(&convert::storage_type(fixed.unwrap_or(Type::Text)))?)
        }
        (Some(Kind::Bool(value)), Some(Type::Bool)) => Some((*value).into()),
        (Some(Kind::Int(value)), Some(Type::Int8)) => Some((*value).into()),
        (Some(Kind::Float(value)), Some(Type::Int8)) => exact_integer(*value).map(ScalarValue::from),
        (Some(Kind::Float(value)), Some(Type::Float8)) => Some((*value).into()),
        (Some(Kind::Int(value)), Some(Type::Float8)) => exact_integer(*value as f64).map(|_| (*value as f64).into()),
        (Some(_), Some(_)) => None,
        (Some(Kind::Bool(value)), None) => Some(value.to_string().into()),
        (Some(Kind::Int(value)), None) => Some(value.to_string().into()),
        (Some(Kind::Float(value)), None) if value.is_finite() => Some(float_text(*value).into()),
        (Some(Kind::Float(value)), None) => Some(value.to_string().into()),
        (Some(Kind::String(text) | Kind::Json(text)), None) => Some(text.clone().into()),
        (Some(Kind::Bytes(bytes)), None) => {
            Some(format(&SqlValue::Bytes(Cow::Borrowed(bytes.as_slice())), Type::Bytea, &Zone::UTC)?.into())
        }
    };
    scalar.ok_or_else(|| {
        let message = format!("column \"{}\" now holds a value of another type than at the selection", column.name);
        SqlError::new(sqlstate::DATATYPE_MISMATCH, message)
    })
}

/// Returns the type in which a value is stored in a column without a fixed type.
fn stored_type((value, kind): &Datum<'_>, old: Option<&Kind>) -> Type {
    match (value, old) {
        (SqlValue::Bool(_), _) => Type::Bool,
        (SqlValue::Int(_), _) => Type::Int8,
        // The sum of integers is a `numeric`.
        (SqlValue::Numeric(number), _) if number.fractional_digit_count() <= 0 => Type::Int8,
        (SqlValue::Numeric(_) | SqlValue::Float(_), _) => Type::Float8,
        (SqlValue::Bytes(_), _) => Type::Bytea,
        (_, Some(Kind::Bool(_))) => Type::Bool,
        (_, Some(Kind::Int(_))) => Type::Int8,
        (_, Some(Kind::Float(_))) => Type::Float8,
        (_, Some(Kind::Bytes(_))) => Type::Bytea,
        (_, Some(Kind::Json(_))) => Type::Json,
        (_, None | Some(Kind::Null(_))) if kind.is_json() => Type::Json,
        _ => Type::Text,
    }
}

/// Returns a JSON number, boolean or string as an SQL value, so that a cell with it can be incremented and ranked.
fn json_scalar((value, kind): &Datum<'_>) -> Option<Datum<'static>> {
    let SqlValue::Text(json) = value else { return None };
    let json = Some(json.trim()).filter(|json| kind.is_json() && !json.starts_with(['{', '[']))?;
    Some(match serde_json::from_str(json).ok()? {
        serde_json::Value::Bool(value) => (SqlValue::Bool(value), Type::Bool),
        serde_json::Value::String(text) => (SqlValue::Text(text.into()), Type::Text),
        serde_json::Value::Number(_) if json.contains(['.', 'e', 'E']) => {
            (SqlValue::Float(json.parse().ok().filter(|float: &f64| float.is_finite())?), Type::Float8)
        }
        // A float would round a larger integer.
        serde_json::Value::Number(_) => (SqlValue::Int(json.parse().ok()?), Type::Int8),
        _ => return None,
    })
}

/// Returns whether a value may come from a double that is too large to hold every integer, as that of `id * 1.0` does.
fn may_be_rounded(value: &SqlValue<'_>) -> bool {
    let float = match value {
        SqlValue::Numeric(number) if number.fractional_digit_count() > 0 => number.to_string().parse().ok(),
        SqlValue::Float(float) => Some(*float),
        _ => None,
    };
    // A value beyond 64 bits has an error of its own.
    float.is_some_and(|float: f64| (2_f64.powi(53)..2_f64.powi(63)).contains(&float.abs()))
}

/// Fails if a column of integers would round the value.
pub(super) fn check_whole(datum: &Datum<'_>, column: &Column) -> Result<(), SqlError> {
    let scalar = json_scalar(datum);
    let fraction = match scalar.as_ref().map_or(&datum.0, |scalar| &scalar.0) {
        _ if fixed_type(column) != Some(Type::Int8) => return Ok(()),
        value if may_be_rounded(value) => {
            let message = format!("the value for column \"{}\" was computed with too few digits", column.name);
            let hint = "above 2^53, compute with integers only, as in id * 3 / 2";
            return Err(SqlError::new(sqlstate::DATATYPE_MISMATCH, message).with_hint(hint));
        }
        SqlValue::Numeric(number) if !number.is_integer() => number.to_string(),
        SqlValue::Float(float) if float.is_finite() && float.fract() != 0.0 => float.to_string(),
        _ => return Ok(()),
    };
    let message = format!("column \"{}\" has only integers, and would round the value {fraction}", column.name);
    let hint = "apply round, floor or ceil; to store a fraction, first set one such cell to it with `galoo put`";
    Err(SqlError::new(sqlstate::DATATYPE_MISMATCH, message).with_hint(hint))
}

/// Returns the value that replaces `old` in a column, or `None` if the cell is to be deleted.
pub(super) fn stored(
    datum: Datum<'_>,
    column: &Column,
    old: Option<&Kind>,
    zone: &Zone,
) -> Result<Option<Value>, SqlError> {
    check_whole(&datum, column)?;

    // A game that keeps a cell as JSON or as a string still reads what it expects.
    let is_text = matches!(old, Some(Kind::Json(_) | Kind::String(_)));
    let datum = json_scalar(&datum).filter(|_| !is_text).unwrap_or(datum);
    let wanted = fixed_type(column).unwrap_or_else(|| stored_type(&datum, old));
    let kind = match assign(datum, wanted, &column.name, zone)? {
        SqlValue::Null => return Ok(None),
        SqlValue::Bool(value) => Kind::Bool(value),
        SqlValue::Int(value) => Kind::Int(value),
        // One player's float makes the whole column `double precision`, which must not change the others' integers.
        SqlValue::Float(value) => match (exact_integer(value), old) {
            (Some(integer), Some(Kind::Int(_))) => Kind::Int(integer),
            _ => Kind::Float(value),
        },
        SqlValue::Bytes(bytes) => Kind::Bytes(bytes.into_owned()),
        SqlValue::Timestamp(micros) if column.attribute() == Attribute::Expiry => Kind::Int(micros.div_euclid(1_000)),
        SqlValue::Text(text) if wanted == Type::Json => Kind::Json(text.into_owned()),
        other => Kind::String(format(&other, wanted, zone)?),
    };
    Ok(Some(Value { kind: Some(kind) }))
}

#[cfg(test)]
mod tests {
    use galoo_pgtypes::parse;
    use galoo_proto::value::ValueKind;

    use super::*;

    fn column(kind: ValueKind) -> Column {
        Column { name: "c".to_owned(), kind: kind.into(), ..Column::default() }
    }

    #[test]
    fn a_cell_keeps_its_kind() {
        let json = |text: &str| Some(Kind::Json(text.to_owned()));
        let string = |text: &str| Some(Kind::String(text.to_owned()));
        for (column_kind, old, text, sql_type, expected) in [
            (ValueKind::String, json("{}"), "[1]", Type::Text, json("[1]")),
            (ValueKind::String, string("{}"), "[1]", Type::Jsonb, string("[1]")),
            (ValueKind::String, Some(Kind::Bytes(vec![])), "\\x01", Type::Text, Some(Kind::Bytes(vec![1]))),
            (ValueKind::String, Some(Kind::Int(1)), "2", Type::Text, Some(Kind::Int(2))),
            (ValueKind::String, string("15"), "15", Type::Int8, Some(Kind::Int(15))),
            (ValueKind::String, json("{}"), "not json", Type::Text, None),
            (ValueKind::Any, None, "[1]", Type::Jsonb, json("[1]")),
            (ValueKind::Any, None, "120", Type::Jsonb, Some(Kind::Int(120))),
            (ValueKind::Any, None, " 1.5", Type::Json, Some(Kind::Float(1.5))),
            (ValueKind::Any, None, "true", Type::Jsonb, Some(Kind::Bool(true))),
            (ValueKind::Any, None, r#""a\nb""#, Type::Jsonb, string("a\nb")),
            (ValueKind::Any, None, "18446744073709551615", Type::Jsonb, json("18446744073709551615")),
            (ValueKind::Int, Some(Kind::Int(1)), "120", Type::Jsonb, Some(Kind::Int(120))),
            (ValueKind::String, json("1"), "120", Type::Jsonb, json("120")),
            (ValueKind::Any, None, "1.0", Type::Numeric, Some(Kind::Float(1.0))),
            (ValueKind::Any, None, "2024-02-29", Type::Date, string("2024-02-29")),
            (ValueKind::Int, Some(Kind::Int(1)), "2.5", Type::Numeric, None),
            (ValueKind::Int, Some(Kind::Int(1)), "2.0", Type::Numeric, Some(Kind::Int(2))),
            (ValueKind::Int, None, "true", Type::Bool, None),
            (ValueKind::Float, Some(Kind::Int(1)), "2", Type::Float8, Some(Kind::Int(2))),
            (ValueKind::Float, Some(Kind::Float(1.0)), "2", Type::Int8, Some(Kind::Float(2.0))),
        ] {
            let datum = (parse(text, sql_type, &Zone::UTC).unwrap(), sql_type);
            let found = stored(datum, &column(column_kind), old.as_ref(), &Zone::UTC);
            assert_eq!(found.ok().flatten().and_then(|value| value.kind), expected, "{text} over {old:?}");
        }
    }

    #[test]
    fn a_cell_of_another_type_is_not_read_as_null() {
        let cell = Cell { value: Some(Value { kind: Some(Kind::String("many".to_owned())) }), ..Cell::default() };
        assert_eq!(shown(&column(ValueKind::Int), Some(&cell)).unwrap_err().code, "42804");
        assert_eq!(shown(&column(ValueKind::Int), None).unwrap(), ScalarValue::Int64(None));
    }
}
