//! Casts among the date and time types, and rounding to a declared precision.

use super::calendar::{DAY, POSTGRES_EPOCH, join, split};
use crate::{Error, Interval, Result, Type, Value, Zone, sqlstate};

/// Returns whether [`cast`] converts between the types.
pub fn can_cast(from: Type, to: Type) -> bool {
    use Type::{Date, Interval, Time, Timestamp, TimestampTz};
    matches!(
        (from, to),
        (Date | Timestamp | TimestampTz, Date | Timestamp | TimestampTz)
            | (Timestamp | TimestampTz, Time)
            | (Time | Interval, Time | Interval)
    )
}

/// Converts a value between date and time types. Returns `None` if there is no such cast.
pub fn cast(value: &Value, from: Type, to: Type, zone: &Zone) -> Option<Result<Value<'static>>> {
    can_cast(from, to).then(|| {
        let local = match *value {
            Value::Null => return Ok(Value::Null),
            Value::Date(days) if from == to => return Ok(Value::Date(days)),
            Value::Time(time) if from == to => return Ok(Value::Time(time)),
            Value::Timestamp(at) if from == to => return Ok(Value::Timestamp(at)),
            Value::Interval(interval) if from == to => return Ok(Value::Interval(interval)),
            Value::Time(micros) => return Ok(Value::Interval(Interval { micros, ..Interval::default() })),
            Value::Interval(interval) => return Ok(Value::Time(interval.micros.rem_euclid(DAY))),
            Value::Date(days) => midnight(days)?,
            Value::Timestamp(at) if from == Type::TimestampTz => zone.to_local(at)?,
            Value::Timestamp(at) => at,
            _ => return Err(Error::new(sqlstate::DATATYPE_MISMATCH, format!("the value is not of type {from}"))),
        };
        Ok(match to {
            Type::Date => Value::Date(split(local).0 as i32),
            Type::Time => Value::Time(split(local).1),
            Type::TimestampTz => Value::Timestamp(zone.to_utc(local)?),
            _ => Value::Timestamp(local),
        })
    })
}

/// Converts a date to a timestamp.
pub(super) fn midnight(days: i32) -> Result<i64> {
    join(days.into(), 0).map_err(|_| Error::new(sqlstate::DATETIME_FIELD_OVERFLOW, "date out of range for timestamp"))
}

/// Rounds a timestamp to `digits` fractional digits, as `timestamp(digits)` does: halves round away from 2000-01-01.
pub fn round_to_precision(micros: i64, digits: u32) -> i64 {
    round_duration(micros.saturating_sub(POSTGRES_EPOCH), digits).saturating_add(POSTGRES_EPOCH)
}

/// Rounds a time, or the microseconds of an interval, to `digits` fractional digits. Halves round away from zero.
pub fn round_duration(micros: i64, digits: u32) -> i64 {
    let step = 10_i64.pow(6_u32.saturating_sub(digits));
    micros.saturating_add(micros.signum() * (step / 2)) / step * step
}
