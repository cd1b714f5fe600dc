//! `extract` and `date_part`.

use bigdecimal::BigDecimal;

use super::{
    calendar::{DAY, Date, HOUR, JULIAN_EPOCH, MINUTE, SECOND, iso_week, iso_weekday, period_number, split, weekday},
    casts::midnight,
    unit::{self, Unit},
};
use crate::{Call, Interval, Result, Type, Value};

/// Returns the number of fractional digits of a field of `extract`, or `None` if it varies or the field is unknown.
///
/// The epoch of a `date` is an exception: it is a whole number.
pub fn field_scale(unit: &str) -> Option<u8> {
    Unit::find_field(unit).and_then(scale)
}

fn scale(unit: Unit) -> Option<u8> {
    match unit {
        Unit::Julian => None,
        Unit::Second | Unit::Epoch => Some(6),
        Unit::Millisecond => Some(3),
        _ => Some(0),
    }
}

/// Returns a field of the second argument, which has the type `of`, as a `numeric`.
pub(super) fn extract(call: &Call, of: Type) -> Result<Value<'static>> {
    let (unit, number) = field(call, of)?;
    Ok(Value::Numeric(match (unit, scale(unit)) {
        (Unit::Epoch, _) if of == Type::Date => (number / i128::from(SECOND)).into(),
        (_, Some(scale)) => BigDecimal::new(number.into(), scale.into()),
        (_, None) if of == Type::Date => (number / i128::from(DAY)).into(),
        (_, None) => julian_numeric(number),
    }))
}

/// Returns a field of the second argument, which has the type `of`, as a `double precision`.
pub(super) fn date_part(call: &Call, of: Type) -> Result<Value<'static>> {
    if of == Type::Date {
        let args = [Value::Text(call.text(0)?.into()), Value::Timestamp(midnight(call.date(1)?)?)];
        return date_part(&Call { args: &args, zone: call.zone }, Type::Timestamp);
    }
    let (unit, number) = field(call, of)?;
    let seconds = |micros: i64| (micros / SECOND) as f64 + (micros % SECOND) as f64 / 1e6;
    // The order of the operations decides the last digit.
    Ok(Value::Float(match unit {
        Unit::Second => seconds(number as i64),
        Unit::Millisecond => (number / 1_000_000) as f64 * 1e3 + (number % 1_000_000) as f64 / 1e3,
        Unit::Epoch if of == Type::Interval => {
            let Interval { months, days, micros } = call.interval(1)?;
            micros as f64 / 1e6
                + 365.25 * 86_400.0 * f64::from(months / 12)
                + 30.0 * 86_400.0 * f64::from(months % 12)
                + 86_400.0 * f64::from(days)
        }
        Unit::Epoch => number as f64 / 1e6,
        Unit::Julian => (number / i128::from(DAY)) as f64 + seconds((number % i128::from(DAY)) as i64) / 86_400.0,
        _ => number as f64,
    }))
}

/// Converts microseconds to days, with the scale that PostgreSQL's division gives the fraction of a day.
fn julian_numeric(micros: i128) -> BigDecimal {
    let day = i128::from(DAY);
    let (days, time) = (micros / day, micros % day);
    // The scale depends on the leading base-10000 digits of the operands. That of a day is 864, with weight 2.
    let weight = time.max(1).ilog(10_000);
    let scale = 24 - 4 * weight + if time / 10_000_i128.pow(weight) <= 864 { 4 } else { 0 };
    let fraction = (time * 10_i128.pow(scale) + day / 2) / day;
    BigDecimal::new((days * 10_i128.pow(scale) + fraction).into(), scale.into())
}

/// Returns a field. Fields with a fraction are in microseconds.
fn field(call: &Call, of: Type) -> Result<(Unit, i128)> {
    let name = call.text(0)?;
    let unit = unit::recognized(Unit::find_field(name), name, of)?;
    let number = match of {
        Type::Date => date_field(unit, call.date(1)?.into(), 0),
        Type::Time if unit == Unit::Epoch => Some(call.time(1)?.into()),
        Type::Time => clock_field(unit, call.time(1)?),
        Type::Interval => interval_field(unit, call.interval(1)?),
        _ => {
            let at = call.timestamp(1)?;
            let offset = || (of == Type::TimestampTz).then(|| i128::from(call.zone.offset_at(at)));
            match unit {
                Unit::Epoch => Some(at.into()),
                Unit::Timezone => offset(),
                Unit::TimezoneHour => offset().map(|offset| offset / 3600),
                Unit::TimezoneMinute => offset().map(|offset| offset / 60 % 60),
                _ => {
                    let (days, time) = split(if of == Type::TimestampTz { call.zone.to_local(at)? } else { at });
                    clock_field(unit, time).or_else(|| date_field(unit, days, time))
                }
            }
        }
    };
    Ok((unit, number.ok_or_else(|| unit::unsupported(name, of))?))
}

fn clock_field(unit: Unit, micros: i64) -> Option<i128> {
    Some(i128::from(match unit {
        Unit::Microsecond | Unit::Millisecond | Unit::Second => micros % MINUTE,
        Unit::Minute => micros % HOUR / MINUTE,
        Unit::Hour => micros / HOUR,
        _ => return None,
    }))
}

fn date_field(unit: Unit, days: i64, time: i64) -> Option<i128> {
    let date = Date::from_days(days);
    let without_zero = |year: i64| if year > 0 { year } else { year - 1 };
    Some(i128::from(match unit {
        Unit::Epoch => return Some(i128::from(days) * i128::from(DAY)),
        Unit::Julian => return Some(i128::from(days + JULIAN_EPOCH) * i128::from(DAY) + i128::from(time)),
        Unit::Day => date.day,
        Unit::Week => iso_week(days).1,
        Unit::Month => date.month,
        Unit::Quarter => (date.month + 2) / 3,
        Unit::Year => without_zero(date.year),
        Unit::Decade => date.year.div_euclid(10),
        Unit::Century => period_number(date.year, 100),
        Unit::Millennium => period_number(date.year, 1000),
        Unit::DayOfWeek => weekday(days),
        Unit::IsoDayOfWeek => iso_weekday(days),
        Unit::DayOfYear => date.day_of_year(),
        Unit::IsoYear => without_zero(iso_week(days).0),
        _ => return None,
    }))
}

fn interval_field(unit: Unit, interval: Interval) -> Option<i128> {
    let (months, days) = (i128::from(interval.months), i128::from(interval.days));
    Some(match unit {
        Unit::Day => days,
        Unit::Week => days / 7,
        Unit::Month => months % 12,
        Unit::Quarter => months % 12 / 3 + if months < 0 { -1 } else { 1 },
        Unit::Year | Unit::Decade | Unit::Century | Unit::Millennium => months / i128::from(unit.months()?),
        // A year has 365.25 days here, 5.25 more than 12 months of 30.
        Unit::Epoch => interval.length_micros() + months / 12 * i128::from(21 * DAY / 4),
        _ => return clock_field(unit, interval.micros),
    })
}
