//! Assignment casts, and the Arrow types in which tables store their columns.

use std::collections::HashMap;

use bigdecimal::RoundingMode;
use datafusion::{
    arrow::{
        array::Array,
        datatypes::{DataType, Field, IntervalMonthDayNano, IntervalUnit, TimeUnit, i256},
    },
    common::ScalarValue,
};
use galoo_pgtypes::{Type, Value, Zone, arrow, format, parse, sqlstate, time};

use super::{definition::Rule, unsupported};
use crate::SqlError;

/// The field metadata key that marks a string as `json` or `jsonb`.
const TYPE_KEY: &str = "galoo.type";
/// Maximum display scale that `CREATE TABLE AS` preserves for a computed `numeric`. It leaves 20 integer digits.
const SIZED_SCALE_MAX: i8 = 18;

/// A value and its type. Text from `COPY` has no type of its own, which [`Type::AnyAsText`] stands for.
pub(super) type Datum<'a> = (Value<'a>, Type);

/// Returns the Arrow type in which a column of a type is stored.
pub(crate) fn storage_type(kind: Type) -> DataType {
    match kind {
        Type::Bool => DataType::Boolean,
        Type::Int2 => DataType::Int16,
        Type::Int4 => DataType::Int32,
        Type::Int8 => DataType::Int64,
        Type::Numeric => DataType::Decimal256(76, 38),
        Type::Float4 => DataType::Float32,
        Type::Float8 => DataType::Float64,
        Type::Bytea => DataType::Binary,
        Type::Date => DataType::Date32,
        Type::Time => DataType::Time64(TimeUnit::Microsecond),
        Type::Timestamp => DataType::Timestamp(TimeUnit::Microsecond, None),
        Type::TimestampTz => DataType::Timestamp(TimeUnit::Microsecond, Some("+00:00".into())),
        Type::Interval => DataType::Interval(IntervalUnit::MonthDayNano),
        Type::Array(element) => DataType::new_list(storage_type(*element), true),
        _ => DataType::Utf8,
    }
}

/// Returns the field of a nullable column.
pub(crate) fn field(name: &str, kind: Type, data_type: DataType) -> Field {
    let marker = matches!(kind, Type::Json | Type::Jsonb).then(|| (TYPE_KEY.to_owned(), kind.to_string()));
    Field::new(name, data_type, true).with_metadata(marker.into_iter().collect::<HashMap<_, _>>())
}

/// Returns the column in which `CREATE TABLE AS` stores a result column.
pub(super) fn stored_field(name: &str, result: &Field) -> Result<Field, SqlError> {
    // The Arrow type of a sum, an average or a `date_part` implies another type than the one that the planner recorded.
    let (kind, scale) = match arrow::type_of_field(result) {
        Some((kind @ (Type::Numeric | Type::Float8), scale)) => (kind, scale),
        _ => (type_of(result)?, None),
    };
    let data_type = match (result.data_type(), scale.and_then(|scale| i8::try_from(scale).ok())) {
        (sized @ (DataType::Decimal128(..) | DataType::Decimal256(..)), _) => sized.clone(),
        (_, Some(scale @ 0..=SIZED_SCALE_MAX)) if kind == Type::Numeric => DataType::Decimal128(38, scale),
        _ => storage_type(kind),
    };
    Ok(field(name, kind, data_type))
}

/// Returns the PostgreSQL type of a field.
pub(super) fn type_of(field: &Field) -> Result<Type, SqlError> {
    match (field.metadata().get(TYPE_KEY).map(String::as_str), field.data_type()) {
        (Some("json"), text) if text.is_string() => Ok(Type::Json),
        (Some("jsonb"), text) if text.is_string() => Ok(Type::Jsonb),
        (_, DataType::Null) => Ok(Type::Text),
        (Some(_), _) if arrow::type_of(&crate::columns::zoned_type(field)) != arrow::type_of(field.data_type()) => {
            type_of(&Field::new("", crate::columns::zoned_type(field), true))
        }
        (_, other) => arrow::type_of(other).ok_or_else(|| unsupported(&format!("storing a value of type {other}"))),
    }
}

/// Returns one value of an array of type `kind`.
pub(super) fn datum(array: &dyn Array, row: usize, kind: Type) -> Result<Datum<'_>, SqlError> {
    let value = if array.data_type().is_null() { Value::Null } else { arrow::value_at(array, row)? };
    Ok((value, kind))
}

/// Converts a value for a column of type `to`. Text is parsed, as a quoted literal is.
pub(super) fn assign<'a>(datum: Datum<'a>, to: Type, column: &str, zone: &Zone) -> Result<Value<'a>, SqlError> {
    let is_integer = |kind: Type| matches!(kind, Type::Int2 | Type::Int4 | Type::Int8);
    let is_number = |kind: Type| is_integer(kind) || matches!(kind, Type::Numeric | Type::Float4 | Type::Float8);
    let is_date = |kind: Type| matches!(kind, Type::Date | Type::Timestamp | Type::TimestampTz);
    let (value, from) = datum;
    let text = match (value, from, to) {
        (Value::Null, ..) => return Ok(Value::Null),
        (value @ Value::Text(_), _, Type::Text) | (value @ Value::Float(_), _, Type::Float8) => return Ok(value),
        (Value::Text(text), ..) => return Ok(parse(&text, to, zone)?),
        (value, ..) if from == to => return Ok(value),
        (Value::Bool(value), _, Type::Text) => value.to_string(),
        (Value::Float(value), ..) if is_integer(to) => format!("{:.0}", value.round_ties_even()),
        (Value::Numeric(value), ..) if is_integer(to) => {
            format(&Value::Numeric(value.with_scale_round(0, RoundingMode::HalfUp)), Type::Numeric, zone)?
        }
        (Value::Array(items), Type::Array(from), Type::Array(to)) => {
            let items = items.into_iter().map(|item| assign((item, *from), *to, column, zone));
            return Ok(Value::Array(items.collect::<Result<_, _>>()?));
        }
        (value, ..) if to == Type::Text || (is_number(from) && is_number(to)) || (is_date(from) && is_date(to)) => {
            format(&value, from, zone)?
        }
        _ => {
            let message = format!("column \"{column}\" is of type {to} but expression is of type {from}");
            return Err(SqlError::new(sqlstate::DATATYPE_MISMATCH, message).with_hint("rewrite or cast the expression"));
        }
    };
    Ok(parse(&text, to, zone)?)
}

/// Applies a column's precision or length limit. As in PostgreSQL, only spaces may be cut off.
pub(super) fn limited<'a>(value: Value<'a>, rule: &Rule) -> Result<Value<'a>, SqlError> {
    match (&value, rule.precision) {
        (Value::Time(micros), Some(digits)) => return Ok(Value::Time(time::round_duration(*micros, digits))),
        (Value::Timestamp(micros), Some(digits)) => {
            return Ok(Value::Timestamp(time::round_to_precision(*micros, digits)));
        }
        _ => {}
    }
    let (Value::Text(text), Some(length)) = (&value, rule.length) else { return Ok(value) };
    let end = text.char_indices().nth(length as usize).map_or(text.len(), |(at, _)| at);
    if text[end..].bytes().any(|byte| byte != b' ') {
        let name = if rule.is_char { "character" } else { "character varying" };
        return Err(SqlError::new(
            sqlstate::STRING_DATA_RIGHT_TRUNCATION,
            format!("value too long for type {name}({length})"),
        ));
    }
    Ok(Value::from(if rule.is_char { text[..end].trim_end_matches(' ') } else { &text[..end] }.to_owned()))
}

/// Converts the result of [`assign`] to a column's Arrow type.
pub(super) fn scalar(value: Value<'_>, data_type: &DataType) -> Result<ScalarValue, SqlError> {
    let overflow = || SqlError::new(sqlstate::NUMERIC_VALUE_OUT_OF_RANGE, "numeric field overflow");
    Ok(match (value, data_type) {
        (Value::Null, _) => ScalarValue::try_from(data_type)?,
        (Value::Bool(value), _) => ScalarValue::Boolean(Some(value)),
        (Value::Int(value), DataType::Int64) => ScalarValue::Int64(Some(value)),
        (Value::Int(value), DataType::Int32) => ScalarValue::Int32(Some(value.try_into().map_err(|_| overflow())?)),
        (Value::Int(value), _) => ScalarValue::Int64(Some(value)).cast_to(data_type)?,
        (Value::Float(value), DataType::Float32) => ScalarValue::Float32(Some(value as f32)),
        (Value::Float(value), _) => ScalarValue::Float64(Some(value)),
        (Value::Numeric(value), DataType::Decimal128(precision, scale) | DataType::Decimal256(precision, scale)) => {
            let rounded = value.with_scale_round(i64::from(*scale), RoundingMode::HalfUp);
            let digits = rounded.into_bigint_and_exponent().0.to_string();
            if digits.trim_start_matches('-').len() > usize::from(*precision) {
                return Err(overflow());
            }
            match data_type {
                DataType::Decimal128(..) => ScalarValue::Decimal128(digits.parse().ok(), *precision, *scale),
                _ => ScalarValue::Decimal256(i256::from_string(&digits), *precision, *scale),
            }
        }
        (Value::Text(text), _) => ScalarValue::Utf8(Some(text.into_owned())),
        (Value::Bytes(bytes), _) => ScalarValue::Binary(Some(bytes.into_owned())),
        (Value::Date(days), _) => ScalarValue::Date32(Some(days)),
        (Value::Time(micros), _) => ScalarValue::Time64Microsecond(Some(micros)),
        (Value::Timestamp(micros), DataType::Timestamp(_, zone)) => {
            ScalarValue::TimestampMicrosecond(Some(micros), zone.clone())
        }
        (Value::Interval(value), _) => {
            let nanos = value
                .micros
                .checked_mul(1_000)
                .ok_or_else(|| SqlError::new(sqlstate::DATETIME_FIELD_OVERFLOW, "interval out of range"))?;
            ScalarValue::IntervalMonthDayNano(Some(IntervalMonthDayNano::new(value.months, value.days, nanos)))
        }
        (Value::Array(items), DataType::List(element)) => {
            let items = items.into_iter().map(|item| scalar(item, element.data_type()));
            let items = items.collect::<Result<Vec<_>, _>>()?;
            ScalarValue::List(ScalarValue::new_list_nullable(&items, element.data_type()))
        }
        _ => return Err(unsupported(&format!("storing this value as {data_type}"))),
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_computed_numeric_is_stored_as_a_numeric() {
        for data_type in [DataType::Int64, DataType::Float64] {
            let marks = HashMap::from([(TYPE_KEY.to_owned(), "numeric".to_owned())]);
            let stored = stored_field("total", &Field::new("sum", data_type, true).with_metadata(marks)).unwrap();
            assert_eq!(type_of(&stored).unwrap(), Type::Numeric);
        }
    }
}
