//! Builds dates, times and intervals from numbers.

use super::{
    arithmetic::interval_of,
    calendar::{
        Date, HOUR, MINUTE, POSTGRES_EPOCH, SECOND, check_date, interval_range, join, narrow_timestamp, time_of_day,
    },
    errors::{Invalid, quoted},
    output::format_interval,
    tokens::utc_offset,
};
use crate::{Call, Error, Interval, Result, sqlstate};

/// Builds a date from the first three arguments. A negative year is BC.
pub(super) fn date(call: &Call) -> Result<i32> {
    let year = call.int(0)?;
    let month = call.int(1)?;
    let day = call.int(2)?;
    let date = Date { year: year + i64::from(year < 0), month, day };
    if year == 0 || !date.is_valid() {
        return Err(Error::new(
            sqlstate::DATETIME_FIELD_OVERFLOW,
            format!("date field value out of range: {year}-{month:02}-{day:02}"),
        ));
    }
    check_date(date.days())
}

/// Builds a time from three arguments, starting at `first`.
pub(super) fn time(call: &Call, first: usize) -> Result<i64> {
    let hour = call.int(first)?;
    let minute = call.int(first + 1)?;
    let second = call.float(first + 2)?;
    let micros = (second * 1e6).round_ties_even();
    time_of_day(hour, minute, micros as i64).filter(|_| micros <= MINUTE as f64).ok_or_else(|| {
        Error::new(
            sqlstate::DATETIME_FIELD_OVERFLOW,
            format!("time field value out of range: {hour}:{minute:02}:{second:02}"),
        )
    })
}

pub(super) fn timestamp(call: &Call) -> Result<i64> {
    join(date(call)?.into(), time(call, 3)?)
}

/// Builds a `timestamptz` in the zone of the seventh argument. A bare offset has the ISO sign here.
pub(super) fn timestamp_in_zone(call: &Call) -> Result<i64> {
    let (local, name) = (timestamp(call)?, call.text(6)?);
    if name.starts_with(|c: char| c.is_ascii_digit()) {
        return Err(Error::invalid_input(sqlstate::INVALID_PARAMETER_VALUE, "numeric time zone", name));
    }
    match name.strip_prefix(['+', '-']).map(|digits| utc_offset(name.starts_with('-'), digits)) {
        Some(Ok(offset)) => join(0, local - i64::from(offset) * SECOND),
        Some(Err(Invalid::Offset)) => Err(Error::new(
            sqlstate::INVALID_PARAMETER_VALUE,
            format!("numeric time zone {} out of range", quoted(name)),
        )),
        _ => call.zone.resolve(name)?.to_utc(local),
    }
}

/// Builds an interval from years, months, weeks, days, hours, minutes and seconds.
pub(super) fn interval(call: &Call) -> Result<Interval> {
    let int = |index| call.int(index).map(i128::from);
    let micros = (call.float(6)? * 1e6).round_ties_even();
    if micros.is_nan() || micros.abs() > 1e19 {
        return Err(interval_range());
    }
    let micros = int(4)? * i128::from(HOUR) + int(5)? * i128::from(MINUTE) + micros as i128;
    interval_of(int(0)? * 12 + int(1)?, int(2)? * 7 + int(3)?, micros)
}

/// Converts seconds since 1970 to a timestamp.
pub(super) fn from_seconds(seconds: f64) -> Result<i64> {
    if seconds.is_nan() {
        return Err(Error::new(sqlstate::DATETIME_FIELD_OVERFLOW, "timestamp cannot be NaN"));
    }
    if seconds.is_infinite() {
        return Err(Error::unsupported("an infinite timestamp"));
    }
    let micros = ((seconds - (POSTGRES_EPOCH / SECOND) as f64) * 1e6).round_ties_even();
    narrow_timestamp((micros as i128).saturating_add(POSTGRES_EPOCH.into()))
}

/// Returns the offset of `AT TIME ZONE INTERVAL '...'` as a duration of whole seconds.
pub(super) fn zone_offset(interval: Interval) -> Result<Interval> {
    if interval.months != 0 || interval.days != 0 {
        let text = format_interval(interval)?;
        return Err(Error::new(
            sqlstate::INVALID_PARAMETER_VALUE,
            format!("interval time zone \"{text}\" must not include months or days"),
        ));
    }
    Ok(Interval { micros: interval.micros / SECOND * SECOND, ..interval })
}
