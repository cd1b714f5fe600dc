//! Arithmetic on timestamps and intervals.

use super::calendar::{DAY, Date, SECOND, date_of, days_in_month, interval_range, join, narrow_timestamp, split};
use crate::{Error, Interval, Result, VALUE_BYTES_MAX, Value, Zone, sqlstate};

/// The maximum number of rows of `generate_series`.
const SERIES_ROWS_MAX: usize = VALUE_BYTES_MAX / 8;

/// Creates an interval, unless a field is out of range.
pub(super) fn interval_of(months: i128, days: i128, micros: i128) -> Result<Interval> {
    match (months.try_into(), days.try_into(), micros.try_into()) {
        (Ok(months), Ok(days), Ok(micros)) => Ok(Interval { months, days, micros }),
        _ => Err(interval_range()),
    }
}

fn widen(interval: Interval) -> (i128, i128, i128) {
    (interval.months.into(), interval.days.into(), interval.micros.into())
}

/// Returns a difference of timestamps as days of 24 hours and a remainder.
pub fn difference(micros: i64) -> Interval {
    Interval { months: 0, days: (micros / DAY) as i32, micros: micros % DAY }
}

/// Adds two intervals, field by field.
pub fn add_intervals(left: Interval, right: Interval) -> Result<Interval> {
    let (left, right) = (widen(left), widen(right));
    interval_of(left.0 + right.0, left.1 + right.1, left.2 + right.2)
}

pub(super) fn negate(interval: Interval) -> Result<Interval> {
    let (months, days, micros) = widen(interval);
    interval_of(-months, -days, -micros)
}

/// Multiplies an interval. Fractions of months and days spill into the smaller fields.
pub fn scale_interval(interval: Interval, factor: f64) -> Result<Interval> {
    if factor.is_infinite() && interval.length_micros() != 0 {
        return Err(Error::unsupported("an infinite interval"));
    }
    map_fields(interval, |field| field * factor)
}

/// Divides an interval. Fractions of months and days spill into the smaller fields.
pub fn divide_interval(interval: Interval, divisor: f64) -> Result<Interval> {
    if divisor == 0.0 {
        return Err(Error::division_by_zero());
    }
    map_fields(interval, |field| field / divisor)
}

fn map_fields(interval: Interval, scale: impl Fn(f64) -> f64) -> Result<Interval> {
    let to_six_digits = |number: f64| (number * 1e6).round_ties_even() / 1e6;
    let (months, days) = (scale(interval.months.into()), scale(interval.days.into()));
    let spilled_days = to_six_digits(months.fract() * 30.0);
    let spilled_seconds = to_six_digits((days.fract() + spilled_days - spilled_days.trunc()) * 86_400.0);
    let carried_days = (spilled_seconds / 86_400.0).trunc();
    let micros = scale(interval.micros as f64) + (spilled_seconds - carried_days * 86_400.0) * SECOND as f64;
    if micros.is_nan() {
        return Err(interval_range());
    }
    let days = days.trunc() + carried_days + spilled_days.trunc();
    interval_of(months as i128, days as i128, micros.round_ties_even() as i128)
}

/// Adds months to local time. A day that the new month lacks becomes its last day.
pub(super) fn add_months(local: i64, months: i64) -> Result<i64> {
    let date = date_of(local);
    let first = Date::from_month_index(date.month_index() + months);
    join(Date { day: date.day.min(days_in_month(first.year, first.month)), ..first }.days(), split(local).1)
}

/// Adds an interval to a timestamp. Months and days keep the local time of day in `zone`.
pub(super) fn add(mut at: i64, interval: Interval, zone: &Zone) -> Result<i64> {
    if interval.months != 0 {
        at = zone.to_utc(add_months(zone.to_local(at)?, interval.months.into())?)?;
    }
    if interval.days != 0 {
        at = zone.to_utc(join(interval.days.into(), zone.to_local(at)?)?)?;
    }
    narrow_timestamp(i128::from(at) + i128::from(interval.micros))
}

pub(super) fn subtract(at: i64, interval: Interval, zone: &Zone) -> Result<i64> {
    add(at, negate(interval)?, zone)
}

/// Adds a duration to a time of day, wrapping around midnight.
pub(super) fn add_to_time(time: i64, micros: i64) -> i64 {
    (time % DAY + micros % DAY).rem_euclid(DAY)
}

/// Subtracts timestamps field by field, in the local time of `zone`.
pub(super) fn age(end: i64, start: i64, zone: &Zone) -> Result<Interval> {
    if end < start {
        return negate(age(start, end, zone)?);
    }
    let (end, start) = (zone.to_local(end)?, zone.to_local(start)?);
    let (end_date, start_date) = (date_of(end), date_of(start));
    let (borrowed, micros) = split(split(end).1 - split(start).1);
    let mut days = end_date.day - start_date.day + borrowed;
    let mut months = end_date.month_index() - start_date.month_index();
    if days < 0 {
        days += days_in_month(start_date.year, start_date.month);
        months -= 1;
    }
    interval_of(months.into(), days.into(), micros.into())
}

/// Turns every 24 hours into a day, and gives both fields the same sign.
pub(super) fn justify_hours(interval: Interval) -> Result<Interval> {
    let micros = Interval { months: 0, ..interval }.length_micros();
    interval_of(interval.months.into(), micros / i128::from(DAY), micros % i128::from(DAY))
}

/// Turns every 30 days into a month, and gives both fields the same sign.
pub(super) fn justify_days(interval: Interval) -> Result<Interval> {
    let (months, days, micros) = widen(interval);
    interval_of((months * 30 + days) / 30, (months * 30 + days) % 30, micros)
}

/// Like [`justify_hours`] and [`justify_days`] together.
pub(super) fn justify_interval(interval: Interval) -> Result<Interval> {
    let (micros, day) = (interval.length_micros(), i128::from(DAY));
    interval_of(micros / day / 30, micros / day % 30, micros % day)
}

/// Returns whether two half-open periods overlap, or `None` if that depends on a null. Ends may come in any order.
pub(super) fn overlaps(first: [Option<i64>; 2], second: [Option<i64>; 2]) -> Option<bool> {
    let ordered = |period: [Option<i64>; 2]| match period {
        [Some(start), Some(end)] => Some((i64::min(start, end), Some(i64::max(start, end)))),
        [start, end] => Some((start.or(end)?, None)),
    };
    let (first, second) = (ordered(first)?, ordered(second)?);
    let (earlier, later) = if first.0 <= second.0 { (first, second) } else { (second, first) };
    if earlier.0 < later.0 && later.0 < earlier.1? {
        return Some(true);
    }
    earlier.1.and(later.1).map(|_| earlier.0 == later.0)
}

/// Returns the timestamps from `start` to `end`. Each is the one before plus `step`.
pub(super) fn series(start: i64, end: i64, step: Interval, zone: &Zone) -> Result<Value<'static>> {
    let direction = step.length_micros().signum();
    if direction == 0 {
        return Err(Error::new(sqlstate::INVALID_PARAMETER_VALUE, "step size cannot equal zero"));
    }
    let mut rows = Vec::new();
    let mut at = start;
    while if direction > 0 { at <= end } else { at >= end } {
        if rows.len() == SERIES_ROWS_MAX {
            return Err(Error::new(
                sqlstate::PROGRAM_LIMIT_EXCEEDED,
                format!("generate_series would return more than {SERIES_ROWS_MAX} rows"),
            )
            .with_hint("Use a shorter range or a longer step."));
        }
        rows.push(Value::Timestamp(at));
        at = add(at, step, zone)?;
    }
    Ok(Value::Array(rows))
}
