//! Table tests. A row is `input => output`, and an error is shown as its SQLSTATE.
//!
//! The outputs are those of PostgreSQL 18, except for 0A000, limits, and the functions of TimescaleDB and Presto.

use super::*;
use crate::{Call, Interval, Result, Type, Value};

/// Parses `type text`, where the type is one letter.
fn argument<'a>(text: &'a str, zone: &Zone) -> Result<(Type, Value<'a>)> {
    let (letter, text) = text.split_once(' ').unwrap();
    let (of, value) = match letter {
        "d" => (Type::Date, parse_date(text).map(Value::Date)),
        "t" => (Type::Time, parse_time(text).map(Value::Time)),
        "s" => (Type::Timestamp, parse_timestamp(text).map(Value::Timestamp)),
        "z" => (Type::TimestampTz, parse_timestamptz(text, zone).map(Value::Timestamp)),
        "i" => (Type::Interval, parse_interval(text).map(Value::Interval)),
        "n" => (Type::Int8, Ok(Value::Int(text.parse().unwrap()))),
        "f" => (Type::Float8, Ok(Value::Float(text.parse().unwrap()))),
        _ => (Type::Text, Ok(Value::Text(text.into()))),
    };
    Ok((of, if text == "null" { Value::Null } else { value? }))
}

fn show(value: &Value, of: Type, zone: &Zone) -> Result<String> {
    match (value, of) {
        (Value::Date(days), _) => format_date(*days),
        (Value::Time(micros), _) => format_time(*micros),
        (Value::Timestamp(at), Type::Timestamp) => format_timestamp(*at),
        (Value::Timestamp(at), _) => format_timestamptz(*at, zone),
        (Value::Interval(interval), _) => format_interval(*interval),
        (Value::Numeric(number), _) => Ok(number.to_plain_string()),
        (Value::Text(text), _) => Ok(text.to_string()),
        (Value::Array(rows), Type::Array(of)) => {
            Ok(rows.iter().map(|row| show(row, *of, zone)).collect::<Result<Vec<_>>>()?.join(", "))
        }
        (other, _) => Ok(format!("{other:?}")),
    }
}

/// Evaluates `argument` or `function | argument | ...`.
fn evaluate(input: &str, zone: &Zone) -> Result<String> {
    let Some((name, rest)) = input.split_once(" | ") else {
        return argument(input, zone).and_then(|(of, value)| show(&value, of, zone));
    };
    let (types, args): (Vec<_>, Vec<_>) = rest.split(" | ").map(|text| argument(text, zone)).collect::<Result<_>>()?;
    let function = functions().find(|function| function.name == name && function.parameters == types).unwrap();
    show(&(function.kernel)(&Call { args: &args, zone })?, function.returns, zone)
}

/// Checks the rows in a session with the zone Europe/Berlin.
fn check(table: &str) {
    let zone = Zone::for_session("Europe/Berlin").unwrap();
    for row in table.trim().lines() {
        let (input, expected) = row.trim().split_once(" => ").unwrap();
        assert_eq!(evaluate(input, &zone).unwrap_or_else(|error| error.code.to_owned()), expected, "{input}");
    }
}

#[test]
fn date_and_time_literals() {
    check(
        "d March 5, 2024 => 2024-03-05
         d 3/5/24 => 2024-03-05
         d 5-Mar-2024 => 2024-03-05
         d 20240305 => 2024-03-05
         d 2024.065 => 2024-03-05
         d 0044-03-15 BC => 0044-03-15 BC
         d 2023-02-29 => 22008
         d 2024-03 => 22007
         t 12:05 am => 00:05:00
         t 24:00 => 24:00:00
         t 040506.5+02 => 04:05:06.5
         s epoch => 1970-01-01 00:00:00
         s 2024-03-05T07:08:09.1234567Z => 2024-03-05 07:08:09.123457
         s Tue Mar 5 7:08 PM 2024 => 2024-03-05 19:08:00
         s 20240305T070809 => 2024-03-05 07:08:09
         z 2024-03-31 02:30 => 2024-03-31 03:30:00+02
         z 2024-10-27 02:30 => 2024-10-27 02:30:00+01
         z 2150-07-01 => 2150-07-01 00:00:00+02
         z 1850-01-01 => 1850-01-01 00:00:00+00:53:28
         z 2024-07-01 12:00 PST => 2024-07-01 22:00:00+02
         z 2024-07-01 12:00 asia/kolkata => 2024-07-01 08:30:00+02
         z 2024-07-01 12:00-0330 => 2024-07-01 17:30:00+02
         z 2024-07-01 12:00+16 => 22009
         z 2024-07-01 12:00 Mars/Base => 22023",
    );
}

#[test]
fn interval_literals() {
    check(
        "i 1.5 months => 1 mon 15 days
         i 1.55 years => 1 year 7 mons
         i @ 1 day 2h ago => -1 days -02:00:00
         i -1 day +2:03 => -1 days +02:03:00
         i 1-2 3 4:05:06.7 => 1 year 2 mons 3 days 04:05:06.7
         i 90 => 00:01:30
         i 36 hours => 36:00:00
         i P1Y2M3WT4.5H => 1 year 2 mons 21 days 04:30:00
         i P0001-02-03T04:05:06 => 1 year 2 mons 3 days 04:05:06
         i 1 day 1 day => 22007
         i 3000000000 days => 22015",
    );
}

#[test]
fn operators() {
    check(
        "+ | d 2024-01-31 | i 1 month => 2024-02-29 00:00:00
         - | d 2024-03-01 | d 2024-02-01 => Int(29)
         + | z 2024-03-30 12:00 | i 1 day => 2024-03-31 12:00:00+02
         + | z 2024-03-30 12:00 | i 24 hours => 2024-03-31 13:00:00+02
         - | s 2024-01-01 | s 2024-03-01 12:00 => -60 days -12:00:00
         - | t 01:00 | i 2 hours => 23:00:00
         - | i 1 mon -1 day => -1 mons +1 day
         * | i 1 mon 1 day | f 1.7 => 1 mon 22 days 16:48:00
         / | i 1 year | f 7 => 1 mon 21 days 10:17:08.5344
         / | i 1 day | f 0 => 22012
         + | s 2024-01-01 | i 300000 years => 22008",
    );
}

#[test]
fn fields_and_truncation() {
    check(
        "extract | x second | s 2024-01-01 00:00:01.5 => 1.500000
         extract | x epoch | i 1 year 1 mon => 34149600.000000
         extract | x epoch | d 2024-01-01 => 1704067200
         extract | x week | d 2021-01-03 => 53
         extract | x julian | s 2024-01-01 08:00 => 2460311.33333333333333333333
         extract | x timezone | z 2024-07-01 => 7200
         extract | x quarter | i -4 mons => -2
         extract | x hour | d 2024-01-01 => 0A000
         extract | x fortnight | i 1 => 22023
         date_part | x ms | t 00:00:01.5 => Float(1500.0)
         date_trunc | x week | z 2024-03-31 12:00 => 2024-03-25 00:00:00+01
         date_trunc | x hour | z 2024-10-27 02:30+02 => 2024-10-27 02:00:00+02
         date_trunc | x century | s 2000-06-01 => 1901-01-01 00:00:00
         date_trunc | x day | z 2024-07-01 | x Asia/Tokyo => 2024-06-30 17:00:00+02
         date_trunc | x quarter | i 17 mons 3 days => 1 year 3 mons
         date_bin | i 15 min | s 2024-01-01 00:00 | s 2024-02-01 00:05 => 2023-12-31 23:50:00",
    );
}

#[test]
fn other_functions() {
    check(
        "timezone | x UTC+3 | z 2024-07-01 12:00Z => 2024-07-01 09:00:00
         timezone | x MSK | s 2012-07-01 => 2012-06-30 22:00:00+02
         timezone | i 5:30 | s 2024-07-01 => 2024-06-30 20:30:00+02
         age | s 2024-03-01 | s 2023-01-31 12:00 => 1 year 1 mon 12:00:00
         age | s 2023-01-31 | s 2024-03-01 => -1 years -1 mons -1 days
         justify_interval | i 1 mon -1 hour => 29 days 23:00:00
         justify_hours | i 50 hours => 2 days 02:00:00
         justify_days | i 65 days => 2 mons 5 days
         make_date | n 2023 | n 2 | n 29 => 22008
         make_interval | n 1 | n 2 | n 3 | n 4 | n 5 | n 6 | f 7.5 => 1 year 2 mons 25 days 05:06:07.5
         make_timestamptz | n 2024 | n 1 | n 2 | n 3 | n 4 | f 5 | x +03 => 2024-01-02 01:04:05+01
         overlaps | t 01:00 | t 02:00 | t 02:00 | t 03:00 => Bool(false)
         overlaps | t 01:00 | t 03:00 | t 02:00 | t null => Bool(true)
         generate_series | s 2024-01-31 | s 2024-03-30 | i 1 mon => 2024-01-31 00:00:00, 2024-02-29 00:00:00, 2024-03-29 00:00:00",
    );
}

#[test]
fn templates() {
    check(
        r#"to_char | s 2024-03-01 15:04:05.678 | x Day FMMonth FMDDth HH:MI:SS.MS pm => Friday    March 1st 03:04:05.678 pm
         to_char | z 2024-12-30 | x IYYY-"W"IW-ID Q RM J TZ OF => 2025-W01-1 4 XII  2460675 CET +01
         to_char | i 3 days 27:08:09 | x DD HH24:MI:SS => 03 27:08:09
         to_char | i 1 day | x Mon => 22007
         to_date | x 05 mar 24 | x DD Mon YY => 2024-03-05
         to_date | x 2025-01-1 | x IYYY-IW-ID => 2024-12-30
         to_date | x 20230229 | x YYYYMMDD => 22008
         to_date | x March | x YYYY => 22007
         to_timestamp | x 2024/3/5 7:08:09.5 PM -03 | x YYYY-MM-DD HH:MI:SS.MS AM TZH => 2024-03-05 23:08:09.5+01
         to_timestamp | f 1700000000.5 => 2023-11-14 23:13:20.5+01"#,
    );
}

#[test]
fn unsupported_forms_fail() {
    check(
        "s infinity => 0A000
         i -infinity => 0A000
         d J2451187 => 0A000
         * | i 1 day | f inf => 0A000
         to_char | i 1 day | x IW => 0A000
         timezone | x AAA3BBB | s 2024-01-01 => 0A000
         generate_series | s 2024-01-01 | s 2024-02-01 | i 1 us => 54000",
    );
}

#[test]
fn time_buckets_follow_timescaledb() {
    check(
        "time_bucket | i 1 week | s 2024-03-31 10:00 => 2024-03-25 00:00:00
         time_bucket | i 3 months | s 1969-05-31 10:00 => 1969-04-01 00:00:00
         time_bucket | i 1 year | s 2024-03-31 | s 2000-04-15 => 2023-04-01 00:00:00
         time_bucket | i 1 day | s 2024-03-31 05:00 | i 6 hours => 2024-03-30 06:00:00
         time_bucket | i 1 day | z 2024-03-31 12:00 => 2024-03-31 01:00:00+01
         time_bucket | i 1 day | z 2024-03-31 12:00 | x Europe/Berlin => 2024-03-31 00:00:00+01
         time_bucket | i 1 day | z 2024-03-31 12:00 | x Europe/Berlin | z null | i 6h => 2024-03-31 06:00:00+02
         time_bucket | i 1 hour | z 2024-10-27 02:30+02 | x Europe/Berlin => 2024-10-27 02:00:00+02
         time_bucket | i 1 hour | z 2024-10-27 02:30+01 | x Europe/Berlin => 2024-10-27 02:00:00+01
         time_bucket | i 1 month | d 2024-02-29 => 2024-02-01
         time_bucket | i 1 hour | d 2024-02-29 => 0A000
         time_bucket | i 1 month 1 day | s 2024-02-29 => 0A000
         time_bucket | i 0 | s 2024-02-29 => 22023
         time_bucket | n 10 | n -1 | n 3 => Int(-7)",
    );
}

#[test]
fn presto_functions() {
    check(
        "date_parse | x 2024-03-05 07:08:09.25 | x %Y-%m-%d %T.%f => 2024-03-05 07:08:09.25
         date_parse | x 5/Mar/69 12:08 AM | x %e/%b/%y %h:%i %p => 2069-03-05 00:08:00
         date_parse | x 2024-02-30 | x %Y-%m-%d => 22008
         date_parse | x 2024-02-03 10 | x %Y-%m-%d => 22007
         date_add | x month | n 1 | d 2024-01-31 => 2024-02-29
         date_add | x day | n 1 | z 2024-03-30 12:00 => 2024-03-31 12:00:00+02
         date_diff | x day | s 2024-01-03 11:00 | s 2024-01-01 12:00 => Int(-1)
         date_diff | x month | d 2024-01-31 | d 2024-02-29 => Int(1)
         date_diff | x year | d 2023-06-02 | d 2024-06-01 => Int(0)
         from_iso8601_timestamp | x 2024-03-05T07:08:09.5Z => 2024-03-05 08:08:09.5+01
         from_iso8601_timestamp | x 2020-W10T11 => 2020-03-02 11:00:00+01
         from_unixtime | f 1700000000.1236 => 2023-11-14 22:13:20.124
         from_unixtime | f 0 | x Asia/Tokyo => 1970-01-01 01:00:00+01",
    );
}

#[test]
fn session_zones_round_trip() {
    for (text, name, minutes) in [
        ("utc", "UTC", 0),
        ("gmt", "GMT", 0),
        ("asia/TOKYO", "Asia/Tokyo", 540),
        ("-7", "<-07>+07", -420),
        ("5.5", "<+05:30>-05:30", 330),
        ("INTERVAL '+05:30'", "<+05:30>-05:30", 330),
        ("+05:30", "+05:30", -330),
        ("utc+3", "UTC+3", -180),
    ] {
        let zone = Zone::for_session(text).unwrap();
        assert_eq!((zone.name(), zone.to_local(0), zone.is_utc()), (name, Ok(minutes * 60_000_000), minutes == 0));
        assert_eq!(Zone::for_session(name), Ok(zone));
    }
    assert_eq!(Zone::for_session("PST").unwrap_err().code, "22023");
}

#[test]
fn qualifiers_set_the_unit_and_precision() {
    for (text, leading, last, expected) in [
        ("7", "day", None, "7 days"),
        ("1.9", "hour", None, "01:00:00"),
        ("1-2", "year", Some("month"), "1 year 2 mons"),
        ("1 2", "day", Some("hour"), "1 day 02:00:00"),
        ("2:03", "minute", Some("second"), "00:02:03"),
    ] {
        assert_eq!(parse_interval_in(text, Some(leading), last).and_then(format_interval).unwrap(), expected);
    }
}

#[test]
fn casts_rounding_and_json() {
    let zone = Zone::parse("America/New_York").unwrap();
    let at = parse_timestamp("2024-01-01 02:00:00.5").unwrap();
    let date = cast(&Value::Timestamp(at), Type::TimestampTz, Type::Date, &zone).unwrap().unwrap();
    assert_eq!(show(&date, Type::Date, &zone).unwrap(), "2023-12-31");
    assert!(cast(&date, Type::Date, Type::Time, &zone).is_none());
    assert_eq!(json_timestamptz(at, &zone).unwrap(), "2023-12-31T21:00:00.5-05:00");
    assert_eq!(json_timestamp(round_to_precision(at, 0)).unwrap(), "2024-01-01T02:00:01");
    assert_eq!((round_to_precision(1_500_000, 0), round_duration(1_500_000, 0)), (1_000_000, 2_000_000));
    assert_eq!(["DOW", "epoch", "ms", "julian"].map(field_scale), [Some(0), Some(6), Some(3), None]);
}

#[test]
fn extreme_arguments_do_not_panic() {
    let samples = |of: Type| match of {
        Type::Date => [i32::MIN, 0, i32::MAX].map(Value::Date).to_vec(),
        Type::Time => [0, 86_400_000_000].map(Value::Time).to_vec(),
        Type::Int8 => [i64::MIN, 1, i64::MAX].map(Value::Int).to_vec(),
        Type::Float8 => [f64::NAN, -1e300, 1.0].map(Value::Float).to_vec(),
        Type::Interval => [(i32::MIN, i32::MIN, i64::MIN), (i32::MAX, 0, 0), (0, 0, i64::MAX), (0, i32::MAX, 0)]
            .map(|(months, days, micros)| Value::Interval(Interval { months, days, micros }))
            .to_vec(),
        Type::Text => ["julian", "hour", "century", "é", "UTC+167", "-2147483648", "CCYY", "J", "IYYY", "Y,YYY RM DDD"]
            .map(|text| Value::Text(text.into()))
            .to_vec(),
        _ => [i64::MIN, -210_000_000_000_000_000, 9_223_000_000_000_000_000, i64::MAX].map(Value::Timestamp).to_vec(),
    };
    let zone = Zone::parse("Europe/Berlin").unwrap();
    for function in functions() {
        let mut calls = vec![Vec::new()];
        for of in function.parameters {
            let extend = |args: &Vec<Value<'static>>| {
                samples(*of).into_iter().map(|next| [args.as_slice(), &[next]].concat()).collect::<Vec<_>>()
            };
            calls = calls.iter().flat_map(extend).collect();
        }
        for args in &calls {
            let result = (function.kernel)(&Call { args, zone: &zone });
            let shown = result.and_then(|value| show(&value, function.returns, &zone));
            assert!(!shown.is_err_and(|error| error.code == "42804"), "{} has the wrong signature", function.name);
        }
    }
}
