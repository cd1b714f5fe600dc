//! Decodes the binary format of `COPY FROM` (PostgreSQL documentation, COPY).
//!
//! ```text
//! data   = signature | flags u32 | extension length u32 | extension | row* | -1 i16
//! row    = field count i16 | (length i32, or -1 for null | bytes)*
//! ```

use std::borrow::Cow;

use bigdecimal::{BigDecimal, RoundingMode, num_bigint::BigInt};
use galoo_pgtypes::{Interval, Type, Value, sqlstate};

use super::{
    convert::Datum,
    records::{malformed, utf8},
    unsupported,
};
use crate::SqlError;

const SIGNATURE: &[u8] = b"PGCOPY\n\xff\r\n\0";
/// The days from 1970-01-01 to 2000-01-01, from which PostgreSQL counts.
const EPOCH_DAYS: i32 = 10_957;
/// Maximum number of base-10,000 digits of a `numeric`, and maximum magnitude of its weight.
const NUMERIC_DIGITS_MAX: i64 = 250;

fn take<const N: usize>(data: &mut &[u8]) -> Option<[u8; N]> {
    let (first, rest) = data.split_first_chunk::<N>()?;
    *data = rest;
    Some(*first)
}

/// Returns the length of the header, or `None` if it is incomplete.
pub(super) fn header(data: &[u8]) -> Result<Option<usize>, SqlError> {
    let mut rest = data;
    let (Some(signature), Some(flags), Some(length)) = (take::<11>(&mut rest), take::<4>(&mut rest), take(&mut rest))
    else {
        return Ok(None);
    };
    if signature != SIGNATURE || flags[..2] != [0, 0] {
        return Err(malformed("COPY file signature not recognized"));
    }
    Ok(rest.get(u32::from_be_bytes(length) as usize..).map(|rest| data.len() - rest.len()))
}

/// The fields of a row. `None` is null.
pub(super) type Fields<'a> = Vec<Option<&'a [u8]>>;

/// Returns the length and fields of the next row, or `None` if it is incomplete. The trailer has no fields.
pub(super) fn row(data: &[u8]) -> Option<(usize, Option<Fields<'_>>)> {
    let mut rest = data;
    let Ok(count) = usize::try_from(i16::from_be_bytes(take(&mut rest)?)) else { return Some((2, None)) };
    let mut fields = Vec::new();
    for _ in 0..count {
        let mut field = None;
        if let Ok(length) = usize::try_from(i32::from_be_bytes(take(&mut rest)?)) {
            let (value, after) = rest.split_at_checked(length)?;
            (field, rest) = (Some(value), after);
        }
        fields.push(field);
    }
    Some((data.len() - rest.len(), Some(fields)))
}

/// Decodes a field of a column's type, which is `None` for a new property.
pub(super) fn datum(field: Option<&[u8]>, kind: Option<Type>) -> Result<Datum<'_>, SqlError> {
    let Some(mut data) = field else { return Ok((Value::Null, Type::Text)) };
    let kind = kind.ok_or_else(|| unsupported("binary COPY into a new property"))?;
    let value = match kind {
        Type::Text | Type::Json => return Ok((Value::from(utf8(data.to_vec())?), Type::Text)),
        // The first byte is a version number.
        Type::Jsonb => return Ok((Value::from(utf8(data.get(1..).unwrap_or_default().to_vec())?), Type::Text)),
        Type::Bytea => return Ok((Value::Bytes(Cow::Borrowed(data)), kind)),
        Type::Array(_) => return Err(unsupported("binary COPY into an array column")),
        _ => fixed(&mut data, kind),
    };
    let invalid = || {
        SqlError::new(sqlstate::INVALID_BINARY_REPRESENTATION, format!("incorrect binary data format for type {kind}"))
    };
    Ok((value.filter(|_| data.is_empty()).ok_or_else(invalid)?, kind))
}

fn fixed(data: &mut &[u8], kind: Type) -> Option<Value<'static>> {
    const DAY_MICROS: i64 = 86_400_000_000;
    Some(match kind {
        Type::Bool => Value::Bool(take::<1>(data)? != [0]),
        Type::Int2 => Value::Int(i16::from_be_bytes(take(data)?).into()),
        Type::Int4 => Value::Int(i32::from_be_bytes(take(data)?).into()),
        Type::Int8 => Value::Int(i64::from_be_bytes(take(data)?)),
        Type::Float4 => Value::Float(galoo_pgtypes::canonical_nan(f32::from_be_bytes(take(data)?).into())),
        Type::Float8 => Value::Float(galoo_pgtypes::canonical_nan(f64::from_be_bytes(take(data)?))),
        // The smallest value stands for -infinity, which Galoo lacks. Infinity overflows.
        Type::Date => {
            let days = Some(i32::from_be_bytes(take(data)?)).filter(|days| *days != i32::MIN)?;
            Value::Date(days.checked_add(EPOCH_DAYS)?)
        }
        Type::Timestamp | Type::TimestampTz => {
            let micros = Some(i64::from_be_bytes(take(data)?)).filter(|micros| *micros != i64::MIN)?;
            Value::Timestamp(micros.checked_add(i64::from(EPOCH_DAYS) * DAY_MICROS)?)
        }
        Type::Time => Value::Time(Some(i64::from_be_bytes(take(data)?)).filter(|at| (0..=DAY_MICROS).contains(at))?),
        Type::Interval => {
            let micros = i64::from_be_bytes(take(data)?);
            let days = i32::from_be_bytes(take(data)?);
            Value::Interval(Interval { months: i32::from_be_bytes(take(data)?), days, micros })
        }
        Type::Numeric => {
            let mut next = || take(data).map(|bytes| i64::from(i16::from_be_bytes(bytes)));
            let count = next()?;
            let weight = next()?;
            let sign = next()?;
            let scale = next()?;
            if count.max(weight.abs()).max(scale.abs() / 4) > NUMERIC_DIGITS_MAX || ![0, 0x4000].contains(&sign) {
                return None;
            }
            let digits = (0..count).try_fold(BigInt::from(0), |all, _| Some(all * 10_000_i64 + next()?))?;
            let value = BigDecimal::new(if sign == 0 { digits } else { -digits }, 4 * (count - 1 - weight));
            Value::Numeric(value.with_scale_round(scale, RoundingMode::Down))
        }
        _ => return None,
    })
}
