//! Functions that the planner inserts: type modifiers, sort keys, and bounds for times of millisecond precision.

use std::{borrow::Cow, cmp::Ordering};

use bigdecimal::{BigDecimal, Zero};

use crate::{
    Call, Error, Function, Result,
    Type::{Int8, Interval, Numeric, Text, Time, Timestamp, TimestampTz},
    Value, number, sqlstate, time,
};

pub(crate) static FUNCTIONS: &[Function] = &[
    Function::new("numeric.modify", &[Numeric, Int8, Int8], Numeric, constrain_numeric),
    Function::new("varchar.modify", &[Text, Int8], Text, |call| Ok(Value::Text(Cow::Borrowed(truncate(call)?)))),
    Function::new("time.modify", &[Timestamp, Int8], Timestamp, round_timestamp),
    Function::new("time.modify", &[TimestampTz, Int8], TimestampTz, round_timestamp),
    Function::new("time.modify", &[Time, Int8], Time, |call| {
        Ok(Value::Time(time::round_duration(call.time(0)?, precision(call)?)))
    }),
    Function::new("time.modify", &[Interval, Int8], Interval, |call| {
        let interval = call.interval(0)?;
        let micros = time::round_duration(interval.micros, precision(call)?);
        Ok(Value::Interval(crate::Interval { micros, ..interval }))
    }),
    Function::new("interval.literal", &[Text, Text, Text], Interval, |call| {
        time::parse_interval_in(call.text(0)?, call.text(1).ok(), call.text(2).ok()).map(Value::Interval)
    })
    .accepting_nulls(),
    Function::new("interval.key", &[Interval], Numeric, |call| {
        Ok(Value::Numeric(BigDecimal::from(call.interval(0)?.length_micros())))
    }),
    Function::new("milliseconds.floor", &[Timestamp], Timestamp, |call| to_milliseconds(call, 0)),
    Function::new("milliseconds.ceil", &[Timestamp], Timestamp, |call| to_milliseconds(call, 999)),
    Function::new("interval.greatest", &[Interval], Interval, |call| Ok(extreme(call, Ordering::Greater)))
        .variadic()
        .accepting_nulls(),
    Function::new("interval.least", &[Interval], Interval, |call| Ok(extreme(call, Ordering::Less)))
        .variadic()
        .accepting_nulls(),
];

fn constrain_numeric<'a>(call: &Call<'a>) -> Result<Value<'a>> {
    let (precision, scale) = (call.int(1)?, call.int(2)?.clamp(-1_000, 1_000));
    let value = number::round(call.numeric(0)?, scale);
    if !value.is_zero()
        && value.digits().cast_signed() - value.fractional_digit_count() > precision.saturating_sub(scale)
    {
        return Err(Error::new(
            sqlstate::NUMERIC_VALUE_OUT_OF_RANGE,
            format!("numeric field overflow: {value} does not fit numeric({precision},{scale})"),
        ));
    }
    Ok(Value::Numeric(value))
}

fn truncate<'a>(call: &Call<'a>) -> Result<&'a str> {
    let (text, length) = (call.text(0)?, usize::try_from(call.int(1)?).unwrap_or(0));
    Ok(text.char_indices().nth(length).map_or(text, |(end, _)| &text[..end]))
}

fn round_timestamp<'a>(call: &Call<'a>) -> Result<Value<'a>> {
    Ok(Value::Timestamp(time::round_to_precision(call.timestamp(0)?, precision(call)?)))
}

fn precision(call: &Call<'_>) -> Result<u32> {
    Ok(call.int(1)?.clamp(0, 6) as u32)
}

fn to_milliseconds<'a>(call: &Call<'a>, added_micros: i64) -> Result<Value<'a>> {
    Ok(Value::Timestamp(call.timestamp(0)?.saturating_add(added_micros).div_euclid(1_000).saturating_mul(1_000)))
}

fn extreme<'a>(call: &Call<'a>, wanted: Ordering) -> Value<'a> {
    let values = call.args.iter().filter(|value| **value != Value::Null);
    let best = values.reduce(|best, next| if next.compare(best) == Some(wanted) { next } else { best });
    best.cloned().unwrap_or(Value::Null)
}
