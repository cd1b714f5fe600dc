//! `date_bin`, and TimescaleDB's `time_bucket`.

use super::{
    arithmetic::{add, subtract},
    calendar::{DAY, Date, POSTGRES_EPOCH, SECOND, check_timestamp, date_of, join, narrow_timestamp, split},
    casts::midnight,
};
use crate::{Error, Interval, Result, Zone, sqlstate};

/// Monday 2000-01-03, so that weeks start on Mondays. Buckets of months use only its month.
const DEFAULT_ORIGIN: i64 = POSTGRES_EPOCH + 2 * DAY;

/// Returns the start of the bucket that contains `at_micros`, as TimescaleDB's `time_bucket` does.
///
/// With a `zone`, the arguments and the result are instants and the buckets follow local time. Buckets count from
/// `origin_micros` (by default 2000-01-03) and are shifted by `offset`. Buckets of months ignore the origin's day.
pub fn bucket(
    width: Interval,
    at_micros: i64,
    zone: Option<&Zone>,
    origin_micros: Option<i64>,
    offset: Interval,
) -> Result<i64> {
    let utc = Zone::default();
    let zone = zone.unwrap_or(&utc);
    let origin = origin_micros.map_or(Ok(DEFAULT_ORIGIN), |origin| zone.to_local(origin))?;
    let local = subtract(zone.to_local(at_micros)?, offset, &utc)?;
    let start = if width.months == 0 {
        narrow_timestamp(floor(width.length_micros(), local, origin)?)?
    } else if width.days == 0 && width.micros == 0 {
        let index = floor(width.months.into(), date_of(local).month_index(), date_of(origin).month_index())?;
        join(Date::from_month_index(index as i64).days(), 0)?
    } else {
        return Err(Error::new(sqlstate::FEATURE_NOT_SUPPORTED, "month intervals cannot have day or time component"));
    };
    let local_start = add(start, offset, &utc)?;
    match zone.to_utc(local_start)? {
        start if start <= at_micros => {
            // A day whose midnight occurs twice is one bucket, which starts at the first.
            let earlier = local_start - i64::from(zone.offset_at(start - DAY)) * SECOND;
            let has_whole_days = width.length_micros() % i128::from(DAY) == 0;
            Ok(if has_whole_days && earlier < start && zone.to_local(earlier)? == local_start {
                earlier
            } else {
                start
            })
        }
        // A transition repeats or skips the start, and its later reading would lie after the time.
        _ => check_timestamp(local_start - i64::from(zone.offset_at(at_micros)) * SECOND),
    }
}

/// `time_bucket` for dates.
pub(super) fn date_bucket(width: Interval, days: i32, origin: Option<i32>, offset: Interval) -> Result<i32> {
    if width.months == 0 && width.micros % DAY != 0 {
        return Err(Error::new(
            sqlstate::FEATURE_NOT_SUPPORTED,
            "the width of a bucket of dates must be a whole number of days",
        ));
    }
    Ok(split(bucket(width, midnight(days)?, None, origin.map(midnight).transpose()?, offset)?).0 as i32)
}

/// `time_bucket` for integers.
pub(super) fn integer_bucket(width: i64, value: i64, offset: i64) -> Result<i64> {
    floor(width.into(), value, offset)?.try_into().map_err(|_| Error::out_of_range("bigint"))
}

pub(super) fn date_bin(stride: Interval, at: i64, origin: i64) -> Result<i64> {
    if stride.months != 0 {
        return Err(Error::new(
            sqlstate::FEATURE_NOT_SUPPORTED,
            "timestamps cannot be binned into intervals containing months or years",
        )
        .with_hint("Use time_bucket or date_trunc."));
    }
    if stride.length_micros() <= 0 {
        return Err(Error::new(sqlstate::DATETIME_FIELD_OVERFLOW, "stride must be greater than zero"));
    }
    narrow_timestamp(floor(stride.length_micros(), at, origin)?)
}

fn floor(width: i128, value: i64, origin: i64) -> Result<i128> {
    if width <= 0 {
        return Err(Error::new(sqlstate::INVALID_PARAMETER_VALUE, "the width of a bucket must be greater than 0"));
    }
    Ok(i128::from(value) - (i128::from(value) - i128::from(origin)).rem_euclid(width))
}
