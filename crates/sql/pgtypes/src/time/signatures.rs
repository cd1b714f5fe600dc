//! The overloads of the date and time operators and functions.

use super::{
    arithmetic::{
        self, add, add_intervals, add_to_time, age, difference, divide_interval, interval_of, justify_days,
        justify_hours, justify_interval, negate, scale_interval, subtract,
    },
    bucket::{self, bucket, integer_bucket},
    calendar::{DAY, check_date, interval_range, join},
    casts::midnight,
    construct::{self, zone_offset},
    extract::{date_part, extract},
    from_char::{to_date, to_timestamp},
    presto, to_char, truncate,
};
use crate::{
    Call, Function, Kernel, Result,
    Type::{self, Array, Bool, Date, Float8, Int8, Interval, Numeric, Text, Time, Timestamp, TimestampTz},
    Value, Zone,
};

/// Calendar arithmetic on a `timestamp` is that of a `timestamptz` in UTC.
static UTC: &Zone = &Zone::UTC;

const NO_OFFSET: crate::Interval = crate::Interval { months: 0, days: 0, micros: 0 };

/// Returns the local time by which a window measures a frame of days. Fails in the hour before the clocks go back,
/// whose times would sort among those of the next hour.
fn wall_clock<'a>(call: &Call<'a>) -> Result<Value<'a>> {
    let instant = call.timestamp(0)?;
    let local = call.zone.to_local(instant)?;
    if call.zone.to_utc(local)? != instant {
        let message = format!(
            "a RANGE frame of days cannot order the times of an hour that {} repeats; order it by the day, or give it \
             in hours",
            call.zone.name()
        );
        return Err(crate::Error::new(crate::sqlstate::FEATURE_NOT_SUPPORTED, message));
    }
    stamp(Ok(local))
}

/// Returns every overload of the date and time operators and functions.
pub fn functions() -> impl Iterator<Item = &'static Function> {
    [OPERATORS, POSTGRES, TIMESCALE, PRESTO].into_iter().flatten()
}

const fn f(name: &'static str, parameters: &'static [Type], returns: Type, kernel: Kernel) -> Function {
    Function::new(name, parameters, returns, kernel)
}

static OPERATORS: &[Function] = &[
    f("+", &[Date, Int8], Date, |c| date(check_date(c.int(1)?.saturating_add(c.date(0)?.into())))),
    f("+", &[Date, Time], Timestamp, |c| stamp(join(c.date(0)?.into(), c.time(1)?))),
    f("+", &[Date, Interval], Timestamp, |c| stamp(add(midnight(c.date(0)?)?, c.interval(1)?, UTC))),
    f("+", &[Time, Interval], Time, |c| time(Ok(add_to_time(c.time(0)?, c.interval(1)?.micros)))),
    f("+", &[Timestamp, Interval], Timestamp, |c| stamp(add(c.timestamp(0)?, c.interval(1)?, UTC))),
    f("+", &[TimestampTz, Interval], TimestampTz, |c| stamp(add(c.timestamp(0)?, c.interval(1)?, c.zone))),
    f("+", &[Int8, Date], Date, |c| date(check_date(c.int(0)?.saturating_add(c.date(1)?.into())))),
    f("+", &[Time, Date], Timestamp, |c| stamp(join(c.date(1)?.into(), c.time(0)?))),
    f("+", &[Interval, Date], Timestamp, |c| stamp(add(midnight(c.date(1)?)?, c.interval(0)?, UTC))),
    f("+", &[Interval, Time], Time, |c| time(Ok(add_to_time(c.time(1)?, c.interval(0)?.micros)))),
    f("+", &[Interval, Timestamp], Timestamp, |c| stamp(add(c.timestamp(1)?, c.interval(0)?, UTC))),
    f("+", &[Interval, TimestampTz], TimestampTz, |c| stamp(add(c.timestamp(1)?, c.interval(0)?, c.zone))),
    f("+", &[Interval, Interval], Interval, |c| span(add_intervals(c.interval(0)?, c.interval(1)?))),
    f("-", &[Date, Int8], Date, |c| date(check_date(i64::from(c.date(0)?).saturating_sub(c.int(1)?)))),
    f("-", &[Date, Date], Int8, |c| int(Ok(i64::from(c.date(0)?) - i64::from(c.date(1)?)))),
    f("-", &[Date, Interval], Timestamp, |c| stamp(subtract(midnight(c.date(0)?)?, c.interval(1)?, UTC))),
    f("-", &[Time, Time], Interval, |c| span(interval_of(0, 0, i128::from(c.time(0)?) - i128::from(c.time(1)?)))),
    f("-", &[Time, Interval], Time, |c| time(Ok(add_to_time(c.time(0)?, -(c.interval(1)?.micros % DAY))))),
    f("-", &[Timestamp, Interval], Timestamp, |c| stamp(subtract(c.timestamp(0)?, c.interval(1)?, UTC))),
    f("-", &[Timestamp, Timestamp], Interval, |c| span(elapsed(c))),
    f("-", &[TimestampTz, Interval], TimestampTz, |c| stamp(subtract(c.timestamp(0)?, c.interval(1)?, c.zone))),
    f("-", &[TimestampTz, TimestampTz], Interval, |c| span(elapsed(c))),
    f("-", &[Interval, Interval], Interval, |c| span(add_intervals(c.interval(0)?, negate(c.interval(1)?)?))),
    f("-", &[Interval], Interval, |c| span(negate(c.interval(0)?))),
    f("*", &[Interval, Float8], Interval, |c| span(scale_interval(c.interval(0)?, c.float(1)?))),
    f("*", &[Float8, Interval], Interval, |c| span(scale_interval(c.interval(1)?, c.float(0)?))),
    f("/", &[Interval, Float8], Interval, |c| span(divide_interval(c.interval(0)?, c.float(1)?))),
];

static POSTGRES: &[Function] = &[
    f("extract", &[Text, Date], Numeric, |c| extract(c, Date)),
    f("extract", &[Text, Time], Numeric, |c| extract(c, Time)),
    f("extract", &[Text, Timestamp], Numeric, |c| extract(c, Timestamp)),
    f("extract", &[Text, TimestampTz], Numeric, |c| extract(c, TimestampTz)),
    f("extract", &[Text, Interval], Numeric, |c| extract(c, Interval)),
    f("date_part", &[Text, Date], Float8, |c| date_part(c, Date)),
    f("date_part", &[Text, Time], Float8, |c| date_part(c, Time)),
    f("date_part", &[Text, Timestamp], Float8, |c| date_part(c, Timestamp)),
    f("date_part", &[Text, TimestampTz], Float8, |c| date_part(c, TimestampTz)),
    f("date_part", &[Text, Interval], Float8, |c| date_part(c, Interval)),
    f("date_trunc", &[Text, Timestamp], Timestamp, |c| stamp(date_trunc(c, Timestamp, UTC))),
    f("date_trunc", &[Text, TimestampTz], TimestampTz, |c| stamp(date_trunc(c, TimestampTz, c.zone))),
    f("date_trunc", &[Text, TimestampTz, Text], TimestampTz, |c| {
        stamp(date_trunc(c, TimestampTz, &zone(c, 2)?.into_region()))
    }),
    f("date_trunc", &[Text, Interval], Interval, |c| span(truncate::interval(c.text(0)?, c.interval(1)?))),
    f("date_bin", &[Interval, Timestamp, Timestamp], Timestamp, date_bin),
    f("date_bin", &[Interval, TimestampTz, TimestampTz], TimestampTz, date_bin),
    f("timezone", &[Text, Timestamp], TimestampTz, |c| stamp(zone(c, 0)?.to_utc(c.timestamp(1)?))),
    f("timezone", &[Text, TimestampTz], Timestamp, |c| stamp(zone(c, 0)?.to_local(c.timestamp(1)?))),
    f("time.wall_clock", &[TimestampTz], Timestamp, wall_clock),
    f("timezone", &[Interval, Timestamp], TimestampTz, |c| {
        stamp(subtract(c.timestamp(1)?, zone_offset(c.interval(0)?)?, UTC))
    }),
    f("timezone", &[Interval, TimestampTz], Timestamp, |c| {
        stamp(add(c.timestamp(1)?, zone_offset(c.interval(0)?)?, UTC))
    }),
    f("age", &[Timestamp, Timestamp], Interval, |c| span(age(c.timestamp(0)?, c.timestamp(1)?, UTC))),
    f("age", &[TimestampTz, TimestampTz], Interval, |c| span(age(c.timestamp(0)?, c.timestamp(1)?, c.zone))),
    f("date_add", &[TimestampTz, Interval], TimestampTz, |c| stamp(add(c.timestamp(0)?, c.interval(1)?, c.zone))),
    f("date_add", &[TimestampTz, Interval, Text], TimestampTz, |c| {
        stamp(add(c.timestamp(0)?, c.interval(1)?, &zone(c, 2)?.into_region()))
    }),
    f("date_subtract", &[TimestampTz, Interval], TimestampTz, |c| {
        stamp(subtract(c.timestamp(0)?, c.interval(1)?, c.zone))
    }),
    f("date_subtract", &[TimestampTz, Interval, Text], TimestampTz, |c| {
        stamp(subtract(c.timestamp(0)?, c.interval(1)?, &zone(c, 2)?.into_region()))
    }),
    f("make_date", &[Int8, Int8, Int8], Date, |c| date(construct::date(c))),
    f("make_time", &[Int8, Int8, Float8], Time, |c| time(construct::time(c, 0))),
    f("make_timestamp", &[Int8, Int8, Int8, Int8, Int8, Float8], Timestamp, |c| stamp(construct::timestamp(c))),
    f("make_timestamptz", &[Int8, Int8, Int8, Int8, Int8, Float8], TimestampTz, |c| {
        stamp(c.zone.to_utc(construct::timestamp(c)?))
    }),
    f("make_timestamptz", &[Int8, Int8, Int8, Int8, Int8, Float8, Text], TimestampTz, |c| {
        stamp(construct::timestamp_in_zone(c))
    }),
    f("make_interval", &[Int8, Int8, Int8, Int8, Int8, Int8, Float8], Interval, |c| span(construct::interval(c))),
    f("justify_days", &[Interval], Interval, |c| span(justify_days(c.interval(0)?))),
    f("justify_hours", &[Interval], Interval, |c| span(justify_hours(c.interval(0)?))),
    f("justify_interval", &[Interval], Interval, |c| span(justify_interval(c.interval(0)?))),
    f("isfinite", &[Date], Bool, |_| Ok(Value::Bool(true))),
    f("isfinite", &[Timestamp], Bool, |_| Ok(Value::Bool(true))),
    f("isfinite", &[TimestampTz], Bool, |_| Ok(Value::Bool(true))),
    f("isfinite", &[Interval], Bool, |_| Ok(Value::Bool(true))),
    f("to_char", &[Timestamp, Text], Text, |c| to_char::timestamp(c.timestamp(0)?, None, c.text(1)?)),
    f("to_char", &[TimestampTz, Text], Text, |c| to_char::timestamp(c.timestamp(0)?, Some(c.zone), c.text(1)?)),
    f("to_char", &[Interval, Text], Text, |c| to_char::interval(c.interval(0)?, c.text(1)?)),
    f("to_date", &[Text, Text], Date, |c| date(to_date(c.text(0)?, c.text(1)?, c.zone))),
    f("to_timestamp", &[Text, Text], TimestampTz, |c| stamp(to_timestamp(c.text(0)?, c.text(1)?, c.zone))),
    f("to_timestamp", &[Float8], TimestampTz, |c| stamp(construct::from_seconds(c.float(0)?))),
    f("overlaps", &[Time, Time, Time, Time], Bool, |c| overlaps(c, UTC)).accepting_nulls(),
    f("overlaps", &[Time, Interval, Time, Interval], Bool, |c| overlaps(c, UTC)).accepting_nulls(),
    f("overlaps", &[Time, Time, Time, Interval], Bool, |c| overlaps(c, UTC)).accepting_nulls(),
    f("overlaps", &[Time, Interval, Time, Time], Bool, |c| overlaps(c, UTC)).accepting_nulls(),
    f("overlaps", &[Timestamp, Timestamp, Timestamp, Timestamp], Bool, |c| overlaps(c, UTC)).accepting_nulls(),
    f("overlaps", &[Timestamp, Interval, Timestamp, Interval], Bool, |c| overlaps(c, UTC)).accepting_nulls(),
    f("overlaps", &[Timestamp, Timestamp, Timestamp, Interval], Bool, |c| overlaps(c, UTC)).accepting_nulls(),
    f("overlaps", &[Timestamp, Interval, Timestamp, Timestamp], Bool, |c| overlaps(c, UTC)).accepting_nulls(),
    f("overlaps", &[TimestampTz, TimestampTz, TimestampTz, TimestampTz], Bool, |c| overlaps(c, c.zone))
        .accepting_nulls(),
    f("overlaps", &[TimestampTz, Interval, TimestampTz, Interval], Bool, |c| overlaps(c, c.zone)).accepting_nulls(),
    f("overlaps", &[TimestampTz, TimestampTz, TimestampTz, Interval], Bool, |c| overlaps(c, c.zone)).accepting_nulls(),
    f("overlaps", &[TimestampTz, Interval, TimestampTz, TimestampTz], Bool, |c| overlaps(c, c.zone)).accepting_nulls(),
    f("generate_series", &[Timestamp, Timestamp, Interval], Array(&Timestamp), |c| series(c, UTC)),
    f("generate_series", &[TimestampTz, TimestampTz, Interval], Array(&TimestampTz), |c| series(c, c.zone)),
    f("generate_series", &[TimestampTz, TimestampTz, Interval, Text], Array(&TimestampTz), |c| {
        series(c, &zone(c, 3)?.into_region())
    }),
];

static TIMESCALE: &[Function] = &[
    f("time_bucket", &[Interval, Timestamp], Timestamp, |c| stamp(time_bucket(c, None, NO_OFFSET))),
    f("time_bucket", &[Interval, Timestamp, Timestamp], Timestamp, |c| {
        stamp(time_bucket(c, Some(c.timestamp(2)?), NO_OFFSET))
    }),
    f("time_bucket", &[Interval, Timestamp, Interval], Timestamp, |c| stamp(time_bucket(c, None, c.interval(2)?))),
    f("time_bucket", &[Interval, TimestampTz], TimestampTz, |c| stamp(time_bucket(c, None, NO_OFFSET))),
    f("time_bucket", &[Interval, TimestampTz, TimestampTz], TimestampTz, |c| {
        stamp(time_bucket(c, Some(c.timestamp(2)?), NO_OFFSET))
    }),
    f("time_bucket", &[Interval, TimestampTz, Interval], TimestampTz, shifted_bucket),
    f("time_bucket", &[Interval, Date], Date, |c| date_bucket(c, None, NO_OFFSET)),
    f("time_bucket", &[Interval, Date, Date], Date, |c| date_bucket(c, Some(c.date(2)?), NO_OFFSET)),
    f("time_bucket", &[Interval, Date, Interval], Date, |c| date_bucket(c, None, c.interval(2)?)),
    f("time_bucket", &[Interval, TimestampTz, Text], TimestampTz, local_bucket),
    f("time_bucket", &[Interval, TimestampTz, Text, TimestampTz], TimestampTz, local_bucket).accepting_nulls(),
    f("time_bucket", &[Interval, TimestampTz, Text, TimestampTz, Interval], TimestampTz, local_bucket)
        .accepting_nulls(),
    f("time_bucket", &[Int8, Int8], Int8, |c| int(integer_bucket(c.int(0)?, c.int(1)?, 0))),
    f("time_bucket", &[Int8, Int8, Int8], Int8, |c| int(integer_bucket(c.int(0)?, c.int(1)?, c.int(2)?))),
];

static PRESTO: &[Function] = &[
    f("date_format.strftime", &[Text], Text, |c| {
        let format = c.text(0)?;
        Ok(Value::Text(presto::strftime_format(format).unwrap_or_else(|| format.to_owned()).into()))
    }),
    f("date_parse", &[Text, Text], Timestamp, |c| stamp(presto::date_parse(c.text(0)?, c.text(1)?))),
    f("date_add", &[Text, Int8, Date], Date, |c| date(presto::add_to_date(c.text(0)?, c.int(1)?, c.date(2)?))),
    f("date_add", &[Text, Int8, Timestamp], Timestamp, |c| date_add(c, Timestamp, UTC)),
    f("date_add", &[Text, Int8, TimestampTz], TimestampTz, |c| date_add(c, TimestampTz, c.zone)),
    f("date_diff", &[Text, Date, Date], Int8, |c| date_diff(c, Date, UTC)),
    f("date_diff", &[Text, Timestamp, Timestamp], Int8, |c| date_diff(c, Timestamp, UTC)),
    f("date_diff", &[Text, TimestampTz, TimestampTz], Int8, |c| date_diff(c, TimestampTz, c.zone)),
    f("from_iso8601_timestamp", &[Text], TimestampTz, |c| stamp(presto::from_iso8601(c.text(0)?, c.zone))),
    f("from_unixtime", &[Float8], Timestamp, |c| stamp(presto::from_unixtime(c.float(0)?))),
    f("from_unixtime", &[Float8, Text], TimestampTz, |c| stamp(zone(c, 1).and(presto::from_unixtime(c.float(0)?)))),
];

type Output = Result<Value<'static>>;

fn date(result: Result<i32>) -> Output {
    result.map(Value::Date)
}

fn time(result: Result<i64>) -> Output {
    result.map(Value::Time)
}

fn stamp(result: Result<i64>) -> Output {
    result.map(Value::Timestamp)
}

fn span(result: Result<crate::Interval>) -> Output {
    result.map(Value::Interval)
}

fn int(result: Result<i64>) -> Output {
    result.map(Value::Int)
}

/// Returns the zone that argument `index` names.
fn zone(call: &Call, index: usize) -> Result<Zone> {
    call.zone.resolve(call.text(index)?)
}

fn elapsed(call: &Call) -> Result<crate::Interval> {
    call.timestamp(0)?.checked_sub(call.timestamp(1)?).map(difference).ok_or_else(interval_range)
}

fn date_trunc(call: &Call, of: Type, zone: &Zone) -> Result<i64> {
    truncate::timestamp(call.text(0)?, call.timestamp(1)?, of, zone)
}

fn date_bin<'a>(call: &Call<'a>) -> Result<Value<'a>> {
    stamp(bucket::date_bin(call.interval(0)?, call.timestamp(1)?, call.timestamp(2)?))
}

fn series(call: &Call, zone: &Zone) -> Output {
    arithmetic::series(call.timestamp(0)?, call.timestamp(1)?, call.interval(2)?, zone)
}

fn overlaps(call: &Call, zone: &Zone) -> Output {
    let period = |index: usize| -> Result<[Option<i64>; 2]> {
        let point = |index| call.timestamp(index).or_else(|_| call.time(index)).ok();
        let end = match call.args.get(index..index + 2) {
            Some([Value::Time(start), Value::Interval(length)]) => Some(add_to_time(*start, length.micros)),
            Some([Value::Timestamp(start), Value::Interval(length)]) => Some(add(*start, *length, zone)?),
            _ => point(index + 1),
        };
        Ok([point(index), end])
    };
    Ok(arithmetic::overlaps(period(0)?, period(2)?).map_or(Value::Null, Value::Bool))
}

fn time_bucket(call: &Call, origin: Option<i64>, offset: crate::Interval) -> Result<i64> {
    bucket(call.interval(0)?, call.timestamp(1)?, None, origin, offset)
}

/// Buckets a `timestamptz` in UTC. Days and months of the offset follow the session's zone.
fn shifted_bucket<'a>(call: &Call<'a>) -> Result<Value<'a>> {
    let offset = call.interval(2)?;
    let start = bucket(call.interval(0)?, subtract(call.timestamp(1)?, offset, call.zone)?, None, None, NO_OFFSET)?;
    stamp(add(start, offset, call.zone))
}

/// Buckets a `timestamptz` in a named zone. The origin and the offset may be null or absent.
fn local_bucket<'a>(call: &Call<'a>) -> Result<Value<'a>> {
    if (0..3).any(|index| call.is_null(index)) {
        return Ok(Value::Null);
    }
    let origin = if call.is_null(3) { None } else { Some(call.timestamp(3)?) };
    let offset = if call.is_null(4) { NO_OFFSET } else { call.interval(4)? };
    stamp(bucket(call.interval(0)?, call.timestamp(1)?, Some(&zone(call, 2)?), origin, offset))
}

fn date_bucket(call: &Call, origin: Option<i32>, offset: crate::Interval) -> Output {
    date(bucket::date_bucket(call.interval(0)?, call.date(1)?, origin, offset))
}

fn date_add(call: &Call, of: Type, zone: &Zone) -> Output {
    stamp(presto::date_add(call.text(0)?, call.int(1)?, call.timestamp(2)?, of, zone))
}

fn date_diff(call: &Call, of: Type, zone: &Zone) -> Output {
    let at = |index| if of == Date { midnight(call.date(index)?) } else { call.timestamp(index) };
    int(presto::date_diff(call.text(0)?, at(1)?, at(2)?, of, zone))
}
