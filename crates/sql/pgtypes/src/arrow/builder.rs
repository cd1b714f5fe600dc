//! Builds an Arrow array from values.

use std::sync::Arc;

use arrow::{
    array::{
        ArrayRef, BinaryBuilder, BooleanBuilder, Decimal128Builder, Decimal256Builder, Float64Builder, Int64Builder,
        IntervalMonthDayNanoBuilder, ListArray, NullBufferBuilder, StringViewBuilder,
    },
    buffer::OffsetBuffer,
    compute::{CastOptions, cast_with_options},
    datatypes::{DataType, FieldRef, IntervalMonthDayNano, TimeUnit, i256},
};
use bigdecimal::{BigDecimal, RoundingMode, ToPrimitive, num_bigint::BigInt};

use crate::{Error, Result, Type, VALUE_BYTES_MAX, Value, number, sqlstate};

/// Maximum total size of the values in one array.
const ARRAY_BYTES_MAX: usize = 256 << 20;
/// The number of significant digits that a `numeric` without a declared precision must keep.
const SIGNIFICANT_DIGITS_MIN: u64 = 12;

/// Collects values into an array of one Arrow type.
pub struct Builder {
    data_type: DataType,
    values: Values,
    bytes: usize,
}

enum Values {
    Bool(BooleanBuilder),
    /// Integers, dates, times and durations.
    Int(Int64Builder),
    Float(Float64Builder),
    Decimal128(Decimal128Builder, u8, i8),
    Decimal256(Decimal256Builder, u8, i8),
    Text(StringViewBuilder),
    Bytes(BinaryBuilder),
    Interval(IntervalMonthDayNanoBuilder),
    List {
        field: FieldRef,
        lengths: Vec<usize>,
        nulls: NullBufferBuilder,
        elements: Box<Builder>,
    },
}

impl Builder {
    /// Creates a builder with capacity for `rows` values.
    pub fn new(data_type: &DataType, rows: usize) -> Self {
        let values = match data_type {
            DataType::Boolean => Values::Bool(BooleanBuilder::with_capacity(rows)),
            DataType::Float32 | DataType::Float64 => Values::Float(Float64Builder::with_capacity(rows)),
            DataType::Decimal128(digits, scale) => Values::Decimal128(
                Decimal128Builder::with_capacity(rows).with_data_type(data_type.clone()),
                *digits,
                *scale,
            ),
            DataType::Decimal256(digits, scale) => Values::Decimal256(
                Decimal256Builder::with_capacity(rows).with_data_type(data_type.clone()),
                *digits,
                *scale,
            ),
            DataType::Binary | DataType::LargeBinary | DataType::BinaryView => {
                Values::Bytes(BinaryBuilder::with_capacity(rows, 0))
            }
            DataType::Interval(_) => Values::Interval(IntervalMonthDayNanoBuilder::with_capacity(rows)),
            DataType::List(field) => Values::List {
                field: field.clone(),
                lengths: Vec::with_capacity(rows),
                nulls: NullBufferBuilder::new(rows),
                elements: Box::new(Self::new(field.data_type(), rows)),
            },
            DataType::Dictionary(_, values) => Self::new(values, rows).values,
            text if text.is_string() => Values::Text(StringViewBuilder::with_capacity(rows)),
            _ => Values::Int(Int64Builder::with_capacity(rows)),
        };
        Self { data_type: data_type.clone(), values, bytes: 0 }
    }

    /// Appends a value.
    ///
    /// # Errors
    /// The value does not fit the Arrow type, or it or the array is too large.
    pub fn append(&mut self, value: &Value<'_>) -> Result<()> {
        let bytes = size_of_value(value);
        self.bytes += bytes;
        for (bytes, bytes_max, subject) in
            [(bytes, VALUE_BYTES_MAX, "a result"), (self.bytes, ARRAY_BYTES_MAX, "the results for one batch of rows")]
        {
            if bytes > bytes_max {
                let message = format!(
                    "value is too large: {subject} would take {bytes} bytes, and the limit is {bytes_max} bytes"
                );
                return Err(Error::new(sqlstate::PROGRAM_LIMIT_EXCEEDED, message));
            }
        }
        match (&mut self.values, value) {
            (Values::Bool(out), Value::Null) => out.append_null(),
            (Values::Int(out), Value::Null) => out.append_null(),
            (Values::Float(out), Value::Null) => out.append_null(),
            (Values::Decimal128(out, ..), Value::Null) => out.append_null(),
            (Values::Decimal256(out, ..), Value::Null) => out.append_null(),
            (Values::Text(out), Value::Null) => out.append_null(),
            (Values::Bytes(out), Value::Null) => out.append_null(),
            (Values::Interval(out), Value::Null) => out.append_null(),
            (Values::List { lengths, nulls, .. }, Value::Null) => {
                lengths.push(0);
                nulls.append_null();
            }
            (Values::Bool(out), Value::Bool(value)) => out.append_value(*value),
            (Values::Int(out), value) => out.append_value(integer(value, &self.data_type)?),
            (Values::Float(out), Value::Float(value)) => out.append_value(*value),
            (Values::Float(out), Value::Int(value)) => out.append_value(*value as f64),
            (Values::Float(out), Value::Numeric(value)) => out.append_value(number::float_of(value)?),
            (Values::Decimal128(out, digits, scale), Value::Numeric(value)) => {
                out.append_value(unscaled(value, *digits, *scale)?.to_i128().ok_or_else(|| overflow(*digits, *scale))?);
            }
            (Values::Decimal256(out, digits, scale), Value::Numeric(value)) => {
                let unscaled = unscaled(value, *digits, *scale)?;
                let mut bytes = [if unscaled < BigInt::ZERO { 0xff } else { 0 }; 32];
                bytes.iter_mut().zip(unscaled.to_signed_bytes_le()).for_each(|(to, byte)| *to = byte);
                out.append_value(i256::from_le_bytes(bytes));
            }
            (Values::Text(out), Value::Text(text)) => out.append_value(text),
            (Values::Bytes(out), Value::Bytes(bytes)) => out.append_value(bytes),
            (Values::Interval(out), Value::Interval(interval)) => {
                let nanos = interval.micros.checked_mul(1_000).ok_or_else(interval_overflow)?;
                out.append_value(IntervalMonthDayNano::new(interval.months, interval.days, nanos));
            }
            (Values::List { lengths, nulls, elements, .. }, Value::Array(values)) => {
                lengths.push(values.len());
                nulls.append_non_null();
                values.iter().try_for_each(|value| elements.append(value))?;
            }
            _ => return Err(mismatch(&self.data_type)),
        }
        Ok(())
    }

    /// Returns the array.
    pub fn finish(self) -> Result<ArrayRef> {
        let array: ArrayRef = match self.values {
            Values::Bool(mut out) => Arc::new(out.finish()),
            Values::Int(mut out) if self.data_type == DataType::Date32 => {
                represent(Arc::new(out.finish()), &DataType::Int32)?
            }
            Values::Int(mut out) => Arc::new(out.finish()),
            Values::Float(mut out) => Arc::new(out.finish()),
            Values::Decimal128(mut out, ..) => Arc::new(out.finish()),
            Values::Decimal256(mut out, ..) => Arc::new(out.finish()),
            Values::Text(mut out) => Arc::new(out.finish()),
            Values::Bytes(mut out) => Arc::new(out.finish()),
            Values::Interval(mut out) => Arc::new(out.finish()),
            Values::List { field, lengths, mut nulls, elements } => {
                let list =
                    ListArray::try_new(field, OffsetBuffer::from_lengths(lengths), elements.finish()?, nulls.finish());
                Arc::new(list.map_err(|_| mismatch(&self.data_type))?)
            }
        };
        represent(array, &self.data_type)
    }
}

/// Converts an array to another representation of the same values.
pub(super) fn represent(array: ArrayRef, to: &DataType) -> Result<ArrayRef> {
    if array.data_type() == to {
        return Ok(array);
    }
    // Arrow would add the offset of UTC through a calendar date for each row. An integer only gets the label.
    if let (DataType::Timestamp(_, None), DataType::Timestamp(unit, Some(zone))) = (array.data_type(), to)
        && **zone == *super::UTC
    {
        let times = represent(array, &DataType::Timestamp(*unit, None))?;
        return represent(represent(times, &DataType::Int64)?, to);
    }
    cast_with_options(&array, to, &CastOptions { safe: false, ..CastOptions::default() })
        .map_err(|_| Error::out_of_range(&super::type_of(to).map_or_else(|| to.to_string(), |sql| sql.to_string())))
}

fn size_of_value(value: &Value<'_>) -> usize {
    match value {
        Value::Text(text) => text.len(),
        Value::Bytes(bytes) => bytes.len(),
        Value::Array(elements) => elements.iter().map(|element| size_of_value(element).max(8)).sum(),
        _ => 8,
    }
}

fn integer(value: &Value<'_>, to: &DataType) -> Result<i64> {
    let count = |micros: i64, unit: &TimeUnit| match unit {
        TimeUnit::Second => Some(micros.div_euclid(1_000_000)),
        TimeUnit::Millisecond => Some(micros.div_euclid(1_000)),
        TimeUnit::Microsecond => Some(micros),
        TimeUnit::Nanosecond => micros.checked_mul(1_000),
    };
    match (value, to) {
        (Value::Int(value), _) => Ok(*value),
        (Value::Float(value), _) => number::round_float(*value, Type::Int8),
        (Value::Numeric(value), _) => number::round_decimal(value, Type::Int8),
        (Value::Date(days), DataType::Date32) => Ok(i64::from(*days)),
        (Value::Date(days), DataType::Date64) => Ok(i64::from(*days) * super::DAY_MS),
        (Value::Time(micros), DataType::Time64(unit)) | (Value::Timestamp(micros), DataType::Timestamp(unit, _)) => {
            count(*micros, unit).ok_or_else(|| Error::new(sqlstate::DATETIME_FIELD_OVERFLOW, "timestamp out of range"))
        }
        (Value::Interval(interval), DataType::Duration(unit)) => {
            let micros = i64::try_from(interval.length_micros()).ok();
            micros.and_then(|micros| count(micros, unit)).ok_or_else(interval_overflow)
        }
        _ => Err(mismatch(to)),
    }
}

/// Returns the digits of `value` at `scale`. Fails if there are more than `digits`, or if rounding would leave too few.
fn unscaled(value: &BigDecimal, digits: u8, scale: i8) -> Result<BigInt> {
    let rounded = value.with_scale_round(i64::from(scale), RoundingMode::HalfUp);
    if rounded.digits() > u64::from(digits) {
        return Err(overflow(digits, scale));
    }
    if scale == super::UNCONSTRAINED_SCALE && rounded.digits() < SIGNIFICANT_DIGITS_MIN && rounded != *value {
        return Err(Error::new(
            sqlstate::NUMERIC_VALUE_OUT_OF_RANGE,
            format!("numeric value needs more than {scale} fractional digits"),
        )
        .with_hint("use double precision"));
    }
    Ok(rounded.into_bigint_and_scale().0)
}

fn overflow(digits: u8, scale: i8) -> Error {
    let integer_digits = i32::from(digits) - i32::from(scale);
    Error::new(
        sqlstate::NUMERIC_VALUE_OUT_OF_RANGE,
        format!("numeric value has more than {integer_digits} digits before the decimal point"),
    )
    .with_hint("use double precision")
}

fn interval_overflow() -> Error {
    Error::new(sqlstate::DATETIME_FIELD_OVERFLOW, "interval out of range")
        .with_hint("the hours of an interval can span at most 292 years")
}

fn mismatch(to: &DataType) -> Error {
    Error::new(sqlstate::DATATYPE_MISMATCH, format!("a value cannot be stored as the Arrow type {to}"))
}
