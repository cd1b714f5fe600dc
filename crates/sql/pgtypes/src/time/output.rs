//! The text forms of dates, times and intervals.

use super::calendar::{Date, HOUR, MINUTE, SECOND, check_date, check_timestamp, split, year_of_era};
use crate::{Interval, Result, Zone, sqlstate};

/// Appends a number, padded with zeros to `width` digits.
pub(super) fn push_number(out: &mut String, number: i64, width: usize) {
    if number < 0 {
        out.push('-');
    }
    let mut digits = [b'0'; 20];
    let (mut rest, mut count) = (number.unsigned_abs(), 0);
    while rest > 0 {
        digits[count] += (rest % 10) as u8;
        rest /= 10;
        count += 1;
    }
    out.extend(digits[..count.max(width).max(1)].iter().rev().map(|digit| char::from(*digit)));
}

/// Appends an offset in seconds, such as `+02` or `-03:30`.
pub(crate) fn push_offset(out: &mut String, offset: i32) {
    out.push(if offset < 0 { '-' } else { '+' });
    let seconds = i64::from(offset).abs();
    push_number(out, seconds / 3600, 2);
    for unit in [60, 1] {
        if seconds % (unit * 60) != 0 {
            out.push(':');
            push_number(out, seconds / unit % 60, 2);
        }
    }
}

fn push_date(out: &mut String, date: Date) {
    push_number(out, year_of_era(date.year), 4);
    for field in [date.month, date.day] {
        out.push('-');
        push_number(out, field, 2);
    }
}

fn push_era(out: &mut String, date: Date) {
    if date.year <= 0 {
        out.push_str(" BC");
    }
}

/// Appends the magnitude of `micros` as `hh:mm:ss[.f]`.
fn push_clock(out: &mut String, micros: i64) {
    push_number(out, (micros / HOUR).abs(), 2);
    for unit in [MINUTE, SECOND] {
        out.push(':');
        push_number(out, (micros / unit % 60).abs(), 2);
    }
    if micros % SECOND != 0 {
        out.push('.');
        push_number(out, (micros % SECOND).abs(), 6);
        out.truncate(out.trim_end_matches('0').len());
    }
}

fn timestamp_text(micros: i64, zone: Option<&Zone>, is_json: bool) -> Result<String> {
    let offset = zone.map(|zone| zone.offset_at(micros));
    let (days, time) = split(check_timestamp(micros)? + i64::from(offset.unwrap_or(0)) * SECOND);
    let date = Date::from_days(days);
    let mut out = String::with_capacity(32);
    push_date(&mut out, date);
    out.push(if is_json { 'T' } else { ' ' });
    push_clock(&mut out, time);
    if let Some(offset) = offset {
        push_offset(&mut out, offset);
        if is_json && offset % 3600 == 0 {
            out.push_str(":00");
        }
    }
    push_era(&mut out, date);
    Ok(out)
}

/// Formats a `date`, given in days since 1970-01-01.
pub fn format_date(days: i32) -> Result<String> {
    let date = Date::from_days(check_date(days.into())?.into());
    let mut out = String::with_capacity(10);
    push_date(&mut out, date);
    push_era(&mut out, date);
    Ok(out)
}

/// Formats a `time`, given in microseconds since midnight.
pub fn format_time(micros: i64) -> Result<String> {
    if !(0..=24 * HOUR).contains(&micros) {
        return Err(crate::Error::new(sqlstate::DATETIME_FIELD_OVERFLOW, "time out of range"));
    }
    let mut out = String::with_capacity(15);
    push_clock(&mut out, micros);
    Ok(out)
}

/// Formats a `timestamp`.
pub fn format_timestamp(micros: i64) -> Result<String> {
    timestamp_text(micros, None, false)
}

/// Formats a `timestamptz` as local time in `zone`, with its offset.
pub fn format_timestamptz(micros: i64, zone: &Zone) -> Result<String> {
    timestamp_text(micros, Some(zone), false)
}

/// Formats a `timestamp` as `to_json` does, without the quotes.
pub fn json_timestamp(micros: i64) -> Result<String> {
    timestamp_text(micros, None, true)
}

/// Formats a `timestamptz` as `to_json` does, without the quotes.
pub fn json_timestamptz(micros: i64, zone: &Zone) -> Result<String> {
    timestamp_text(micros, Some(zone), true)
}

/// Formats an `interval`, such as `1 year 2 mons -3 days +04:05:06`.
pub fn format_interval(interval: Interval) -> Result<String> {
    let mut out = String::new();
    let mut follows_negative = false;
    for (count, unit) in [(interval.months / 12, " year"), (interval.months % 12, " mon"), (interval.days, " day")] {
        if count == 0 {
            continue;
        }
        if follows_negative && count > 0 {
            out.push('+');
        }
        push_number(&mut out, count.into(), 0);
        out.push_str(unit);
        out.push_str(if count == 1 { " " } else { "s " });
        follows_negative = count < 0;
    }
    if interval.micros == 0 && out.pop().is_some() {
        return Ok(out);
    }
    if interval.micros < 0 {
        out.push('-');
    } else if follows_negative {
        out.push('+');
    }
    push_clock(&mut out, interval.micros);
    Ok(out)
}
