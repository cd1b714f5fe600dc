//! Encodes values of every type in PostgreSQL's text and binary formats.
//!
//! A `numeric` that Galoo computes as a float is described as `double precision`, but has the digits of a `numeric`.

use bytes::{BufMut, BytesMut};
use datafusion::arrow::{array::Array, datatypes::Field};
use galoo_pgtypes::{
    Type, Value, Zone,
    arrow::{read, type_of_field},
    cast, format, sqlstate,
};
use galoo_sql::SqlError;
use pgwire::api::{
    Type as WireType,
    results::{FieldFormat, FieldInfo},
};
use tokio_postgres::types::Kind;

use super::numeric;

/// The value length that denotes null.
pub(super) const NULL: i32 = -1;
/// The days from 1970-01-01 to 2000-01-01, from which the binary format counts.
const EPOCH_DAYS: i32 = 10_957;
const EPOCH_MICROS: i64 = EPOCH_DAYS as i64 * 86_400_000_000;
/// The first byte of a binary `jsonb`.
const JSONB_VERSION: u8 = 1;

/// Returns the type that holds the values of a wire type, or `None` if Galoo has none.
pub(super) fn sql_type(wire: &WireType) -> Option<Type> {
    if let Kind::Array(element) = wire.kind() {
        return sql_type(element)?.array();
    }
    Some(match *wire {
        WireType::BOOL => Type::Bool,
        WireType::INT2 => Type::Int2,
        WireType::INT4 | WireType::OID => Type::Int4,
        WireType::INT8 => Type::Int8,
        WireType::NUMERIC => Type::Numeric,
        WireType::FLOAT4 => Type::Float4,
        WireType::FLOAT8 => Type::Float8,
        WireType::TEXT | WireType::VARCHAR | WireType::BPCHAR | WireType::NAME | WireType::XML | WireType::UUID => {
            Type::Text
        }
        WireType::BYTEA => Type::Bytea,
        WireType::DATE => Type::Date,
        WireType::TIME => Type::Time,
        WireType::TIMESTAMP => Type::Timestamp,
        WireType::TIMESTAMPTZ => Type::TimestampTz,
        WireType::INTERVAL => Type::Interval,
        WireType::JSON => Type::Json,
        WireType::JSONB => Type::Jsonb,
        _ => return None,
    })
}

/// Encodes the values of one column.
pub(super) struct ValueEncoder {
    wire: WireType,
    is_binary: bool,
    /// The type that was described to the client.
    sent: Type,
    /// The type that determines the digits. It differs from `sent` only for a `numeric` that is sent as a float.
    shown: Type,
    scale: Option<u8>,
}

impl ValueEncoder {
    pub(super) fn new(field: &Field, info: &FieldInfo) -> Self {
        let (own, scale) = type_of_field(field).unwrap_or((Type::Text, None));
        let sent = sql_type(info.datatype()).unwrap_or(own);
        let is_binary = info.format() == FieldFormat::Binary;
        let has_digits = own.element() == Type::Numeric && sent.element() == Type::Float8;
        let shown = if has_digits && (!is_binary || scale.is_some()) { own } else { sent };
        Self { wire: info.datatype().clone(), is_binary, sent, shown, scale }
    }

    /// Appends the length-prefixed value at `row`.
    pub(super) fn put(&self, out: &mut BytesMut, array: &dyn Array, row: usize, zone: &Zone) -> Result<(), SqlError> {
        let (value, of) = match read(array, row, self.shown, self.scale) {
            Ok(value) => (value, self.shown),
            // A float can be infinite, which a `numeric` cannot.
            Err(_) => (read(array, row, self.sent, self.scale)?, self.sent),
        };
        match (self.is_binary, of == self.sent) {
            (true, true) => put_binary(out, &value, &self.wire),
            (true, false) => put_binary(out, &cast(&value, of, self.sent, zone)?, &self.wire),
            (false, _) => put_framed(out, &value, |out| {
                out.put_slice(format(&value, of, zone)?.as_bytes());
                Ok(())
            }),
        }
    }
}

/// Appends the length of the bytes that `body` appends, and then those. For null, appends only [`NULL`].
fn put_framed(
    out: &mut BytesMut,
    value: &Value<'_>,
    body: impl FnOnce(&mut BytesMut) -> Result<(), SqlError>,
) -> Result<(), SqlError> {
    out.put_i32(NULL);
    if !matches!(value, Value::Null) {
        let start = out.len();
        body(out)?;
        let length = length(out.len() - start)?;
        out[start - 4..start].copy_from_slice(&length.to_be_bytes());
    }
    Ok(())
}

fn length(count: usize) -> Result<i32, SqlError> {
    i32::try_from(count).map_err(|_| SqlError::new(sqlstate::PROGRAM_LIMIT_EXCEEDED, "value is too large to send"))
}

fn put_binary(out: &mut BytesMut, value: &Value<'_>, wire: &WireType) -> Result<(), SqlError> {
    let out_of_range = || SqlError::new(sqlstate::DATETIME_FIELD_OVERFLOW, "date or time out of range");
    put_framed(out, value, |out| {
        match value {
            Value::Null => {}
            Value::Bool(value) => out.put_u8(u8::from(*value)),
            Value::Int(value) if *wire == WireType::INT8 => out.put_i64(*value),
            // The column's Arrow type guarantees the range. The OID types also have four bytes.
            Value::Int(value) if *wire == WireType::INT2 => out.put_i16(*value as i16),
            Value::Int(value) => out.put_i32(*value as i32),
            Value::Numeric(value) => numeric::put(out, &value.to_plain_string())?,
            Value::Float(value) if *wire == WireType::FLOAT4 => out.put_f32(*value as f32),
            Value::Float(value) => out.put_f64(*value),
            Value::Text(text) if *wire == WireType::CHAR => out.put_u8(text.bytes().next().unwrap_or(0)),
            Value::Text(text) => {
                if *wire == WireType::JSONB {
                    out.put_u8(JSONB_VERSION);
                }
                out.put_slice(text.as_bytes());
            }
            Value::Bytes(bytes) => out.put_slice(bytes),
            Value::Date(days) => out.put_i32(days.checked_sub(EPOCH_DAYS).ok_or_else(out_of_range)?),
            Value::Time(micros) => out.put_i64(*micros),
            Value::Timestamp(micros) => out.put_i64(micros.checked_sub(EPOCH_MICROS).ok_or_else(out_of_range)?),
            Value::Interval(interval) => {
                out.put_i64(interval.micros);
                out.put_i32(interval.days);
                out.put_i32(interval.months);
            }
            Value::Array(elements) => put_array(out, elements, wire)?,
        }
        Ok(())
    })
}

/// Appends `dimensions i32 | has nulls i32 | element OID u32 | (length i32 | lower bound i32)* | elements`.
fn put_array(out: &mut BytesMut, elements: &[Value<'_>], wire: &WireType) -> Result<(), SqlError> {
    let Kind::Array(element) = wire.kind() else {
        return Err(SqlError::new(sqlstate::FEATURE_NOT_SUPPORTED, "this array cannot be sent in binary format"));
    };
    out.put_i32(i32::from(!elements.is_empty()));
    out.put_i32(i32::from(elements.contains(&Value::Null)));
    out.put_u32(element.oid());
    if !elements.is_empty() {
        out.put_i32(length(elements.len())?);
        out.put_i32(1);
    }
    elements.iter().try_for_each(|value| put_binary(out, value, element))
}

#[cfg(test)]
mod tests {
    use datafusion::{
        arrow::datatypes::{DataType, Schema, i256},
        common::ScalarValue,
    };
    use galoo_pgtypes::arrow::{SCALE_KEY, TYPE_KEY};
    use galoo_sql::{Columns, parse::OutputNames};

    use super::*;
    use crate::rows::Describe;

    fn encoded(value: &ScalarValue, marks: &[(&str, &str)], code: i16) -> Vec<u8> {
        let marks = marks.iter().map(|(key, value)| ((*key).to_owned(), (*value).to_owned()));
        let field = Field::new("c", value.data_type(), true).with_metadata(marks.collect());
        let columns = Columns::new(&Schema::new(vec![field]), &OutputNames::default());
        let encoder = ValueEncoder::new(&columns.fields[0], &columns.describe(&[code]).unwrap()[0]);
        let (mut out, zone) = (BytesMut::new(), Zone::for_session("Asia/Kolkata").unwrap());
        encoder.put(&mut out, value.to_array().unwrap().as_ref(), 0, &zone).unwrap();
        out[4..].to_vec()
    }

    fn list(values: &[ScalarValue], element: &DataType) -> ScalarValue {
        ScalarValue::List(ScalarValue::new_list_nullable(values, element))
    }

    #[test]
    fn text_values_equal_those_of_postgres() {
        for (value, text) in [
            (ScalarValue::from(100.0_f64), "100"),
            (ScalarValue::from(1e15_f64), "1e+15"),
            (ScalarValue::Decimal256(Some(i256::from_i128(15 * 10_i128.pow(37))), 76, 38), "1.5"),
            (ScalarValue::DurationMicrosecond(Some(90_000_000_000)), "1 day 01:00:00"),
            (ScalarValue::TimestampMicrosecond(Some(0), Some("+00:00".into())), "1970-01-01 05:30:00+05:30"),
            (list(&["a b".into(), ScalarValue::Utf8(None)], &DataType::Utf8), "{\"a b\",NULL}"),
        ] {
            assert_eq!(encoded(&value, &[], 0), text.as_bytes(), "{text}");
        }
        let marks = [(TYPE_KEY, "numeric"), (SCALE_KEY, "2")];
        assert_eq!(encoded(&32.0_f64.into(), &marks, 0), b"32.00");
        assert_eq!(encoded(&f64::NAN.into(), &marks, 0), b"NaN");
    }

    #[test]
    fn binary_values_equal_those_of_postgres() {
        let words = |words: &[i32]| words.iter().flat_map(|word| word.to_be_bytes()).collect::<Vec<u8>>();
        assert_eq!(encoded(&ScalarValue::DurationMicrosecond(Some(86_400_000_007)), &[], 1), words(&[0, 7, 1, 0]));
        assert_eq!(encoded(&ScalarValue::Date32(Some(EPOCH_DAYS + 1)), &[], 1), words(&[1]));
        let integers = list(&[7_i32.into(), ScalarValue::Int32(None)], &DataType::Int32);
        assert_eq!(encoded(&integers, &[], 1), words(&[1, 1, 23, 2, 1, 4, 7, -1]));
        assert_eq!(encoded(&"{}".into(), &[(TYPE_KEY, "jsonb")], 1), b"\x01{}");
        let marks = [(TYPE_KEY, "numeric"), (SCALE_KEY, "1")];
        assert_eq!(encoded(&(0.1_f64 + 0.2).into(), &marks, 1), 0.3_f64.to_be_bytes());
    }
}
