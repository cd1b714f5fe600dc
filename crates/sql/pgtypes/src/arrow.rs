//! The Arrow representation of each type, and evaluation over columns.
//!
//! A type can have several representations, and the Arrow type alone does not always identify it:
//!
//! | type | Arrow types |
//! |---|---|
//! | `numeric` | an integer type, `Float64`, `Decimal128`, or [`UNCONSTRAINED`] |
//! | `double precision` | `Float64`, or an integer type for the result of `date_part` |
//! | `interval` | `Interval`, or `Duration` for a difference of timestamps |
//! | `json`, `jsonb` | a string type |
//!
//! A result column records its type in the field metadata [`TYPE_KEY`] and [`SCALE_KEY`].

mod arithmetic;
mod builder;
mod routine;
mod times;

use std::{borrow::Cow, sync::Arc};

use arrow::{
    array::{Array, AsArray},
    datatypes::*,
};
use bigdecimal::{BigDecimal, num_bigint::BigInt};

pub use self::{
    builder::Builder,
    routine::{Argument, Operation, Routine},
};
use crate::{Error, Interval, Result, Type, Value, number, sqlstate, time};

/// The field metadata key of a column's type name, if its Arrow type implies another type.
pub const TYPE_KEY: &str = "galoo.type";
/// The field metadata key of the number of fractional digits that a `numeric` column displays.
pub const SCALE_KEY: &str = "galoo.scale";
/// A field metadata key that is present if clients receive a JSON column as `text`.
pub const TEXT_KEY: &str = "galoo.as_text";

/// The number of fractional digits of [`UNCONSTRAINED`].
const UNCONSTRAINED_SCALE: i8 = 38;
/// The representation of a `numeric` without a declared precision. It is displayed without trailing zeros.
pub const UNCONSTRAINED: DataType = DataType::Decimal256(76, UNCONSTRAINED_SCALE);

/// The time zone in the Arrow type of a `timestamptz`.
const UTC: &str = "+00:00";
const DAY_MS: i64 = 86_400_000;

/// Returns the type that an Arrow type represents by default, or `None` if PostgreSQL has none.
pub fn type_of(data_type: &DataType) -> Option<Type> {
    Some(match data_type {
        DataType::Boolean => Type::Bool,
        DataType::Int8 | DataType::Int16 | DataType::UInt8 => Type::Int2,
        DataType::Int32 | DataType::UInt16 => Type::Int4,
        DataType::Int64 | DataType::UInt32 | DataType::UInt64 => Type::Int8,
        DataType::Float32 => Type::Float4,
        DataType::Float64 => Type::Float8,
        DataType::Decimal128(..) | DataType::Decimal256(..) => Type::Numeric,
        DataType::Utf8 | DataType::LargeUtf8 | DataType::Utf8View => Type::Text,
        DataType::Binary | DataType::LargeBinary | DataType::BinaryView => Type::Bytea,
        DataType::Date32 | DataType::Date64 => Type::Date,
        DataType::Time64(_) => Type::Time,
        DataType::Timestamp(_, None) => Type::Timestamp,
        DataType::Timestamp(_, Some(_)) => Type::TimestampTz,
        DataType::Interval(IntervalUnit::MonthDayNano) | DataType::Duration(_) => Type::Interval,
        DataType::Dictionary(_, values) => return type_of(values),
        DataType::List(element) if element.data_type().is_null() => Type::Array(&Type::Text),
        DataType::List(element) => return type_of(element.data_type())?.array(),
        _ => return None,
    })
}

/// Returns the type of a column and, for a `numeric`, its display scale if that is fixed.
pub fn type_of_field(field: &Field) -> Option<(Type, Option<u8>)> {
    let metadata = field.metadata();
    let recorded = metadata.get(TYPE_KEY).and_then(|name| Type::named(name));
    let scale = metadata.get(SCALE_KEY).and_then(|scale| scale.parse().ok());
    Some((recorded.or_else(|| type_of(field.data_type()))?, scale))
}

/// Returns the default representation of a type.
pub fn data_type_of(sql: Type) -> DataType {
    match sql {
        Type::Bool => DataType::Boolean,
        Type::Int2 => DataType::Int16,
        Type::Int4 => DataType::Int32,
        Type::Int8 => DataType::Int64,
        Type::Numeric => UNCONSTRAINED,
        Type::Float4 => DataType::Float32,
        Type::Float8 => DataType::Float64,
        Type::Text | Type::Json | Type::Jsonb | Type::AnyAsText | Type::AnyAsJson => DataType::Utf8View,
        Type::Bytea => DataType::Binary,
        Type::Date => DataType::Date32,
        Type::Time => DataType::Time64(TimeUnit::Nanosecond),
        Type::Timestamp => DataType::Timestamp(TimeUnit::Microsecond, None),
        Type::TimestampTz => DataType::Timestamp(TimeUnit::Microsecond, Some(UTC.into())),
        Type::Interval => DataType::Interval(IntervalUnit::MonthDayNano),
        Type::Array(element) => DataType::List(Arc::new(Field::new_list_field(data_type_of(*element), true))),
    }
}

/// Reads one value as the type `sql`, which the array must represent. A `numeric` gets the display scale `scale`.
pub fn read(array: &dyn Array, row: usize, sql: Type, scale: Option<u8>) -> Result<Value<'_>> {
    adapt(value_at(array, row)?, sql, scale)
}

fn adapt(value: Value<'_>, sql: Type, scale: Option<u8>) -> Result<Value<'_>> {
    let scaled = |value: BigDecimal| match scale {
        Some(scale) => Value::Numeric(number::round(&value, i64::from(scale))),
        None => Value::Numeric(value),
    };
    Ok(match (value, sql) {
        (Value::Int(value), Type::Numeric) => scaled(value.into()),
        (Value::Float(value), Type::Numeric) => scaled(number::decimal_of(value, None)?),
        (Value::Numeric(value), Type::Numeric) => scaled(value),
        (Value::Numeric(_), Type::Int8) => return Err(Error::out_of_range("bigint")),
        (Value::Int(value), Type::Float8) => Value::Float(value as f64),
        (Value::Array(elements), Type::Array(element)) if element.is_number() => {
            Value::Array(elements.into_iter().map(|value| adapt(value, *element, scale)).collect::<Result<_>>()?)
        }
        (value, _) => value,
    })
}

/// Reads one value as the type that [`type_of`] returns. Times are truncated to microseconds, and an unsigned integer
/// above the range of `bigint` becomes a `numeric`.
pub fn value_at<'a>(array: &'a dyn Array, row: usize) -> Result<Value<'a>> {
    if array.is_null(row) {
        return Ok(Value::Null);
    }
    macro_rules! at {
        ($type:ty) => {
            array.as_primitive::<$type>().value(row)
        };
    }
    let text = |text: &'a str| Value::Text(Cow::Borrowed(text));
    let bytes = |bytes: &'a [u8]| Value::Bytes(Cow::Borrowed(bytes));
    let micros = |count: i64, unit: &TimeUnit| {
        let micros = match unit {
            TimeUnit::Second => count.checked_mul(1_000_000),
            TimeUnit::Millisecond => count.checked_mul(1_000),
            TimeUnit::Microsecond => Some(count),
            TimeUnit::Nanosecond => Some(count.div_euclid(1_000)),
        };
        micros.ok_or_else(|| Error::new(sqlstate::DATETIME_FIELD_OVERFLOW, "timestamp out of range"))
    };
    Ok(match array.data_type() {
        DataType::Null => Value::Null,
        DataType::Boolean => Value::Bool(array.as_boolean().value(row)),
        DataType::Int8 => Value::Int(at!(Int8Type).into()),
        DataType::Int16 => Value::Int(at!(Int16Type).into()),
        DataType::Int32 => Value::Int(at!(Int32Type).into()),
        DataType::Int64 => Value::Int(at!(Int64Type)),
        DataType::UInt8 => Value::Int(at!(UInt8Type).into()),
        DataType::UInt16 => Value::Int(at!(UInt16Type).into()),
        DataType::UInt32 => Value::Int(at!(UInt32Type).into()),
        DataType::UInt64 => {
            i64::try_from(at!(UInt64Type)).map_or_else(|_| Value::Numeric(at!(UInt64Type).into()), Value::Int)
        }
        DataType::Float32 => Value::Float(at!(Float32Type).into()),
        DataType::Float64 => Value::Float(at!(Float64Type)),
        DataType::Decimal128(_, scale) => {
            Value::Numeric(number::without_exponent(BigDecimal::new(at!(Decimal128Type).into(), i64::from(*scale))))
        }
        DataType::Decimal256(_, scale) => {
            let digits = BigInt::from_signed_bytes_le(&at!(Decimal256Type).to_le_bytes());
            let value = BigDecimal::new(digits, i64::from(*scale));
            Value::Numeric(number::without_exponent(if *scale == UNCONSTRAINED_SCALE {
                value.normalized()
            } else {
                value
            }))
        }
        DataType::Utf8 => text(array.as_string::<i32>().value(row)),
        DataType::LargeUtf8 => text(array.as_string::<i64>().value(row)),
        DataType::Utf8View => text(array.as_string_view().value(row)),
        DataType::Binary => bytes(array.as_binary::<i32>().value(row)),
        DataType::LargeBinary => bytes(array.as_binary::<i64>().value(row)),
        DataType::BinaryView => bytes(array.as_binary_view().value(row)),
        DataType::Date32 => Value::Date(at!(Date32Type)),
        DataType::Date64 => Value::Date(
            at!(Date64Type)
                .div_euclid(DAY_MS)
                .try_into()
                .map_err(|_| Error::new(sqlstate::DATETIME_FIELD_OVERFLOW, "date out of range"))?,
        ),
        DataType::Time64(TimeUnit::Nanosecond) => Value::Time(at!(Time64NanosecondType) / 1_000),
        DataType::Time64(_) => Value::Time(at!(Time64MicrosecondType)),
        DataType::Timestamp(unit, _) => Value::Timestamp(micros(
            match unit {
                TimeUnit::Second => at!(TimestampSecondType),
                TimeUnit::Millisecond => at!(TimestampMillisecondType),
                TimeUnit::Microsecond => at!(TimestampMicrosecondType),
                TimeUnit::Nanosecond => at!(TimestampNanosecondType),
            },
            unit,
        )?),
        DataType::Duration(unit) => Value::Interval(time::difference(micros(
            match unit {
                TimeUnit::Second => at!(DurationSecondType),
                TimeUnit::Millisecond => at!(DurationMillisecondType),
                TimeUnit::Microsecond => at!(DurationMicrosecondType),
                TimeUnit::Nanosecond => at!(DurationNanosecondType),
            },
            unit,
        )?)),
        DataType::Interval(IntervalUnit::MonthDayNano) => {
            let IntervalMonthDayNano { months, days, nanoseconds } = at!(IntervalMonthDayNanoType);
            Value::Interval(Interval { months, days, micros: nanoseconds / 1_000 })
        }
        DataType::Dictionary(..) => {
            let dictionary = array.as_any_dictionary();
            let Value::Int(key) = value_at(dictionary.keys(), row)? else { return Ok(Value::Null) };
            value_at(dictionary.values().as_ref(), key as usize)?
        }
        DataType::List(_) => {
            let list = array.as_list::<i32>();
            let rows = list.value_offsets()[row] as usize..list.value_offsets()[row + 1] as usize;
            Value::Array(rows.map(|row| value_at(list.values().as_ref(), row)).collect::<Result<_>>()?)
        }
        other => return Err(Error::unsupported(format!("a value of the Arrow type {other}"))),
    })
}
