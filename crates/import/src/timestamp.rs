//! Parses the timestamp formats of game logs into milliseconds since the Unix epoch.
//!
//! Numbers count seconds, milliseconds, microseconds or nanoseconds, with any fraction and exponent. They are parsed
//! digit by digit to avoid floating-point rounding. Strings follow RFC 3339 (section 5.6) with common extensions: a
//! space instead of `T`, offsets such as `+0100` and `+01`, no offset for UTC, and a bare date for midnight. Precision
//! below a millisecond is rounded down. A leap second (`:60`) is the first instant of the next minute, as in POSIX.

use std::{fmt, ops::Range, str::FromStr};

use chrono::{DateTime, NaiveDate, NaiveTime};
use galoo_proto::limits::{EVENT_TIME_MS_END, EVENT_TIME_MS_MIN};
use serde::{Deserialize, Serialize};

/// The valid range of event times in milliseconds: 1970-01-01 to 2200-01-01 UTC.
pub const EVENT_TIME_MS: Range<i64> = EVENT_TIME_MS_MIN..EVENT_TIME_MS_END;

const _: () = assert!(EVENT_TIME_MS.start == start_of_year_ms(1970));
const _: () = assert!(EVENT_TIME_MS.end == start_of_year_ms(2200));

/// The unit or format of a time field.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub enum TimeUnit {
    /// Seconds since 1970.
    #[serde(rename = "s")]
    Seconds,
    /// Milliseconds since 1970.
    #[serde(rename = "ms")]
    Milliseconds,
    /// Microseconds since 1970.
    #[serde(rename = "us")]
    Microseconds,
    /// Nanoseconds since 1970.
    #[serde(rename = "ns")]
    Nanoseconds,
    /// Units of 100 ns since the year 1, as in .NET's `DateTime.Ticks` and `ToBinary` of a UTC time.
    #[serde(rename = "ticks")]
    Ticks,
    /// Units of 100 ns since 1601, as in Windows file times.
    #[serde(rename = "filetime")]
    FileTime,
    /// A string such as `2019-01-02T03:04:05.123Z`.
    #[serde(rename = "rfc3339")]
    Rfc3339,
}

impl TimeUnit {
    /// Every unit, in the order in which `--time-unit` lists them.
    pub const ALL: [TimeUnit; 7] = [
        TimeUnit::Seconds,
        TimeUnit::Milliseconds,
        TimeUnit::Microseconds,
        TimeUnit::Nanoseconds,
        TimeUnit::Ticks,
        TimeUnit::FileTime,
        TimeUnit::Rfc3339,
    ];

    /// Returns the unit's name as accepted by `--time-unit`.
    pub fn name(self) -> &'static str {
        match self {
            TimeUnit::Seconds => "s",
            TimeUnit::Milliseconds => "ms",
            TimeUnit::Microseconds => "us",
            TimeUnit::Nanoseconds => "ns",
            TimeUnit::Ticks => "ticks",
            TimeUnit::FileTime => "filetime",
            TimeUnit::Rfc3339 => "rfc3339",
        }
    }

    /// Returns the unit that a field's name ends with: `_ms`, `_us`, `_ns`, `_s`, or a longer spelling of them.
    pub fn of_suffix(field: &str) -> Option<TimeUnit> {
        let suffix = &field[field.rfind('_')? + 1..];
        match suffix {
            "s" | "sec" | "secs" | "seconds" => Some(TimeUnit::Seconds),
            "ms" | "millis" | "milliseconds" => Some(TimeUnit::Milliseconds),
            "us" | "micros" | "microseconds" => Some(TimeUnit::Microseconds),
            "ns" | "nanos" | "nanoseconds" => Some(TimeUnit::Nanoseconds),
            _ => None,
        }
    }

    /// Returns the unit in which `number` is a plausible timestamp. Returns `None` below 10^9 (the year 2001 in
    /// seconds), where it could be any counter.
    ///
    /// Each threshold (10^11, 10^14, 10^17) is in the year 5138 in the coarser unit and in 1973 in the finer one.
    pub fn of_magnitude(number: i64) -> Option<TimeUnit> {
        match number {
            ..1_000_000_000 => None,
            1_000_000_000..100_000_000_000 => Some(TimeUnit::Seconds),
            100_000_000_000..100_000_000_000_000 => Some(TimeUnit::Milliseconds),
            100_000_000_000_000..100_000_000_000_000_000 => Some(TimeUnit::Microseconds),
            100_000_000_000_000_000.. => Some(TimeUnit::Nanoseconds),
        }
    }

    /// Returns the unit of 100 ns in which a number is a time of this century. In nanoseconds, such a number would be
    /// in 1973, 1974, 1989, 1990 or 2136.
    pub(crate) fn of_windows(text: &str) -> Option<TimeUnit> {
        const CENTURY_MS: Range<i64> = start_of_year_ms(2000)..start_of_year_ms(2100);
        [TimeUnit::Ticks, TimeUnit::FileTime]
            .into_iter()
            .find(|unit| unit.milliseconds(text).is_some_and(|time_ms| CENTURY_MS.contains(&time_ms)))
    }

    /// Parses a timestamp in this unit into milliseconds. Returns `None` if the text is malformed.
    ///
    /// A number outside the range of an `i64` saturates.
    pub fn milliseconds(self, text: &str) -> Option<i64> {
        match self {
            TimeUnit::Seconds => decimal(text, 3),
            TimeUnit::Milliseconds => decimal(text, 0),
            TimeUnit::Microseconds => decimal(text, -3),
            TimeUnit::Nanoseconds => decimal(text, -6),
            TimeUnit::Ticks => {
                let since_year_1 = utc_ticks(text).map(|ticks| ticks / 10_000).or_else(|| decimal(text, -4))?;
                Some(since_year_1.saturating_add(start_of_year_ms(1)))
            }
            TimeUnit::FileTime => Some(decimal(text, -4)?.saturating_add(start_of_year_ms(1601))),
            TimeUnit::Rfc3339 => rfc3339(text),
        }
    }
}

impl fmt::Display for TimeUnit {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(self.name())
    }
}

/// A value of `--time-unit`.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub enum TimeUnitOption {
    /// Detect the unit from the field's name and values.
    #[default]
    Auto,
    /// Use the specified unit.
    Given(TimeUnit),
}

/// An invalid value of `--time-unit`.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[error("unknown time unit {value:?}: expected s, ms, us, ns, ticks, filetime, rfc3339 or auto")]
pub struct UnknownTimeUnit {
    /// The specified value.
    pub value: String,
}

impl FromStr for TimeUnitOption {
    type Err = UnknownTimeUnit;

    fn from_str(text: &str) -> Result<TimeUnitOption, UnknownTimeUnit> {
        if text == "auto" {
            return Ok(TimeUnitOption::Auto);
        }
        TimeUnit::ALL
            .into_iter()
            .find(|unit| unit.name() == text)
            .map(TimeUnitOption::Given)
            .ok_or_else(|| UnknownTimeUnit { value: text.to_owned() })
    }
}

/// Returns the ticks of a number with the flag that .NET's `ToBinary` sets for a UTC time.
pub(crate) fn utc_ticks(text: &str) -> Option<i64> {
    const UTC_FLAG: i64 = 1 << 62;
    text.parse::<i64>().ok().filter(|number| *number >= UTC_FLAG).map(|number| number - UTC_FLAG)
}

/// Maximum number of significant digits. Further digits cannot affect the result in any unit.
const DIGITS_MAX: u32 = 30;

/// Parses a decimal number and multiplies it by 10^`shift`, rounding down and saturating.
fn decimal(text: &str, shift: i32) -> Option<i64> {
    let bytes = text.as_bytes();
    // Fast path: nearly every timestamp is a plain integer that cannot overflow.
    if (1..=15).contains(&bytes.len()) && bytes.iter().all(u8::is_ascii_digit) {
        let number = bytes.iter().fold(0, |sum, digit| sum * 10 + i64::from(digit - b'0'));
        return Some(if shift < 0 {
            number / 10_i64.pow(shift.unsigned_abs())
        } else {
            number * 10_i64.pow(shift as u32)
        });
    }
    let (negative, rest) = match text.strip_prefix('-') {
        Some(rest) => (true, rest),
        None => (false, text),
    };
    let (mantissa, exponent) = match rest.split_once(['e', 'E']) {
        Some((mantissa, exponent)) => (mantissa, exponent_of(exponent)?),
        None => (rest, 0),
    };
    let (integer, fraction) =
        mantissa.split_once('.').map_or((mantissa, None), |(integer, part)| (integer, Some(part)));
    if integer.is_empty() || fraction == Some("") {
        return None;
    }
    let (mut number, mut digits, mut power) = (0_i128, 0, exponent.saturating_add(shift));
    for (text, decimals) in [(integer, 0), (fraction.unwrap_or(""), 1)] {
        for byte in text.bytes() {
            if !byte.is_ascii_digit() {
                return None;
            }
            if digits < DIGITS_MAX {
                number = number * 10 + i128::from(byte - b'0');
                digits += u32::from(number > 0);
                power = power.saturating_sub(decimals);
            } else {
                power = power.saturating_add(1 - decimals);
            }
        }
    }
    let scaled = match (number, power) {
        (0, _) => 0,
        (_, 31..) => i128::MAX,
        (_, 0..=30) => number.saturating_mul(10_i128.pow(power.unsigned_abs())),
        // Flooring a negative number rounds it away from zero.
        (_, -37..0) if negative => (number + 10_i128.pow(power.unsigned_abs()) - 1) / 10_i128.pow(power.unsigned_abs()),
        (_, -37..0) => number / 10_i128.pow(power.unsigned_abs()),
        (_, _) => i128::from(negative),
    };
    let signed = if negative { -scaled } else { scaled };
    Some(signed.clamp(i128::from(i64::MIN), i128::from(i64::MAX)) as i64)
}

/// Parses an exponent, clamping its magnitude to 100,000.
fn exponent_of(text: &str) -> Option<i32> {
    let digits = text.strip_prefix(['+', '-']).unwrap_or(text);
    if digits.is_empty() || !digits.bytes().all(|byte| byte.is_ascii_digit()) {
        return None;
    }
    let size = digits.parse::<i32>().unwrap_or(i32::MAX).min(100_000);
    Some(if text.starts_with('-') { -size } else { size })
}

/// Returns the first instant of a year, in Unix milliseconds.
const fn start_of_year_ms(year: i32) -> i64 {
    NaiveDate::from_ymd_opt(year, 1, 1).expect("a valid year").and_time(NaiveTime::MIN).and_utc().timestamp_millis()
}

/// Parses an RFC 3339 timestamp, with the extensions listed in the module documentation.
fn rfc3339(text: &str) -> Option<i64> {
    let time = DateTime::parse_from_rfc3339(text).or_else(|_| DateTime::parse_from_rfc3339(&strict_form(text))).ok()?;
    // chrono represents a leap second as a fraction above one second. Its own fraction is dropped, because it would
    // overlap with the first second of the next minute.
    Some(time.timestamp() * 1000 + i64::from(time.timestamp_subsec_millis().min(1000)))
}

/// Rewrites the extensions into strict RFC 3339. It does not make any other text valid.
fn strict_form(text: &str) -> String {
    const DATE_BYTES: usize = "2019-01-02".len();
    let text = text.replacen(',', ".", 1);
    let Some(time) = text.get(DATE_BYTES..) else { return text };
    if time.is_empty() {
        return text + "T00:00:00Z";
    }
    match time.rsplit_once(['+', '-']).map(|(_, offset)| offset.len()) {
        None if time.ends_with(['Z', 'z']) => text,
        None => text + "Z",
        Some(2) => text + ":00",
        Some(4) => match text.split_at_checked(text.len() - 2) {
            Some((head, minutes)) => format!("{head}:{minutes}"),
            None => text,
        },
        Some(_) => text,
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    const DAY_MS: i64 = 86_400_000;

    /// Returns the number of days in a month.
    fn days_in_month(year: i64, month: i64) -> i64 {
        match month {
            2 if year % 4 == 0 && (year % 100 != 0 || year % 400 == 0) => 29,
            2 => 28,
            4 | 6 | 9 | 11 => 30,
            _ => 31,
        }
    }

    #[test]
    fn text_times_accept_rfc_3339_and_common_variants() {
        let table = [
            ("1970-01-01T00:00:00Z", Some(0)),
            ("2019-01-02T03:04:05.123Z", Some(1_546_398_245_123)),
            ("2019-01-02 03:04:05.123", Some(1_546_398_245_123)),
            ("2019-01-02t03:04:05,1239999z", Some(1_546_398_245_123)),
            ("2019-01-02T04:34:05.123+01:30", Some(1_546_398_245_123)),
            ("2019-01-01T22:04:05.123-0500", Some(1_546_398_245_123)),
            ("2019-01-02 04:04:05.1+01", Some(1_546_398_245_100)),
            ("2019-01-02", Some(1_546_387_200_000)),
            ("2000-02-29T00:00:00Z", Some(951_782_400_000)),
            ("1969-12-31T23:59:59.9999Z", Some(-1)),
            ("2016-12-31T23:59:60Z", Some(1_483_228_800_000)),
            ("2016-12-31T23:59:60.9Z", Some(1_483_228_800_000)),
            ("2199-12-31T23:59:59.999Z", Some(EVENT_TIME_MS.end - 1)),
            ("1900-02-29T00:00:00Z", None),
            ("2100-02-29", None),
            ("2019-13-01", None),
            ("2019-00-01", None),
            ("2019-04-31", None),
            ("2019-01-02T24:00:00Z", None),
            ("2019-01-02T03:60:00Z", None),
            ("2019-01-02T03:04:61Z", None),
            ("2019-01-02T03:04Z", None),
            ("2019-01-02T03:04:05.Z", None),
            ("2019-01-02T03:04:05+24:00", None),
            ("2019-01-02T03:04:05+1:00", None),
            ("2019-01-02T03:04:05Zx", None),
            ("2019-01-02T03:04:05+01:", None),
            ("2019-01-02T03:04:05+0160", None),
            ("2019-01-02T03:04:05+aéb", None),
            ("2019-01-02T03:04:05,1,2", None),
            ("2019-1-2", None),
            ("2019-01-02T", None),
            ("19-01-02", None),
            ("２019-01-02", None),
            ("", None),
        ];
        for (text, expected) in table {
            assert_eq!(rfc3339(text), expected, "{text}");
        }
    }

    #[test]
    fn numbers_are_scaled_and_floored_without_a_float() {
        use TimeUnit::{Microseconds as Us, Milliseconds as Ms, Nanoseconds as Ns, Seconds as S};
        let table = [
            (S, "1546398245", Some(1_546_398_245_000)),
            (S, "1546398245.1239", Some(1_546_398_245_123)),
            (S, "1.5463982451239e9", Some(1_546_398_245_123)),
            (S, "1.5463982451239E+09", Some(1_546_398_245_123)),
            (Ms, "1546398245123", Some(1_546_398_245_123)),
            (Ms, "1546398245123.9", Some(1_546_398_245_123)),
            (Us, "1546398245123999", Some(1_546_398_245_123)),
            (Ns, "1546398245123999999", Some(1_546_398_245_123)),
            (Ns, "15463982451239999990000e-4", Some(1_546_398_245_123)),
            (S, "0.0009", Some(0)),
            (S, "-0.0001", Some(-1)),
            (S, "-0.0010", Some(-1)),
            (S, "-0.0011", Some(-2)),
            (S, "-0", Some(0)),
            (Ms, "-1e-90", Some(-1)),
            (Ms, "1e-90", Some(0)),
            (Ms, "1e999999999999", Some(i64::MAX)),
            (Ms, "0e999999999999", Some(0)),
            (Ms, "-99999999999999999999999999999999999999999999", Some(i64::MIN)),
            (S, "0.00000000000000000000000000000000000000000000000001e53", Some(1_000_000)),
            (S, "", None),
            (S, "-", None),
            (S, "1.", None),
            (S, ".5", None),
            (S, "1e", None),
            (S, "1e+", None),
            (S, "1.2.3", None),
            (S, "0x10", None),
            (S, " 1", None),
            (S, "2019-01-02", None),
        ];
        for (unit, text, expected) in table {
            assert_eq!(unit.milliseconds(text), expected, "{text} {unit}");
        }
    }

    #[test]
    fn every_day_of_the_range_follows_the_one_before() {
        let (mut year, mut month, mut day) = (1970, 1, 1);
        for index in 0..EVENT_TIME_MS.end / DAY_MS {
            assert_eq!(rfc3339(&format!("{year:04}-{month:02}-{day:02}")), Some(index * DAY_MS));
            day += 1;
            if rfc3339(&format!("{year:04}-{month:02}-{day:02}")).is_none() {
                (month, day) = (month + 1, 1);
                if month > 12 {
                    (year, month) = (year + 1, 1);
                }
            }
        }
        assert_eq!((year, month, day), (2200, 1, 1));
    }

    #[test]
    fn units_are_detected_from_suffix_and_magnitude() {
        let names = [
            ("ts_ms", Some("ms")),
            ("event_time_us", Some("us")),
            ("a.at_ns", Some("ns")),
            ("t_s", Some("s")),
            ("t_seconds", Some("s")),
            ("ts", None),
            ("ms", None),
            ("", None),
            ("x_", None),
            ("tags_ß", None),
        ];
        for (name, expected) in names {
            assert_eq!(TimeUnit::of_suffix(name).map(TimeUnit::name), expected, "{name}");
        }
        let seconds: i64 = 1_546_398_245;
        let numbers =
            [(seconds, "s"), (seconds * 1000, "ms"), (seconds * 1_000_000, "us"), (seconds * 1_000_000_000, "ns")];
        for (number, expected) in numbers {
            assert_eq!(TimeUnit::of_magnitude(number).map(TimeUnit::name), Some(expected));
        }
        assert_eq!(TimeUnit::of_magnitude(999_999_999), None);
        assert_eq!("auto".parse(), Ok(TimeUnitOption::Auto));
        for unit in TimeUnit::ALL {
            assert_eq!(unit.name().parse(), Ok(TimeUnitOption::Given(unit)));
            assert_eq!(serde_json::to_string(&unit).unwrap(), format!("{:?}", unit.name()));
        }
        let error = "min".parse::<TimeUnitOption>().unwrap_err();
        assert_eq!(
            error.to_string(),
            "unknown time unit \"min\": expected s, ms, us, ns, ticks, filetime, rfc3339 or auto"
        );
    }

    proptest! {
        #[test]
        fn an_instant_round_trips_at_any_utc_offset(instant in EVENT_TIME_MS, offset in -23 * 60_i64..=23 * 60) {
            // Compute the local date independently, by stepping through the calendar.
            let local = instant + offset * 60_000;
            let (mut day, in_day) = (local.div_euclid(DAY_MS), local.rem_euclid(DAY_MS));
            let mut year = 1969;
            day += 365;
            while day >= (1..=12).map(|month| days_in_month(year, month)).sum() {
                day -= (1..=12).map(|month| days_in_month(year, month)).sum::<i64>();
                year += 1;
            }
            let mut month = 1;
            while day >= days_in_month(year, month) {
                day -= days_in_month(year, month);
                month += 1;
            }
            let (sign, size) = if offset < 0 { ('-', -offset) } else { ('+', offset) };
            let text = format!(
                "{year:04}-{month:02}-{:02}T{:02}:{:02}:{:02}.{:03}{sign}{:02}:{:02}",
                day + 1, in_day / 3_600_000, in_day / 60_000 % 60, in_day / 1000 % 60, in_day % 1000, size / 60, size % 60
            );
            prop_assert_eq!(rfc3339(&text), Some(instant), "{}", text);
        }

        #[test]
        fn any_text_is_read_without_panic(text in "[-+0-9eE.:TZ ]{0,40}") {
            for unit in TimeUnit::ALL {
                let _ = unit.milliseconds(&text);
            }
        }

        #[test]
        fn decimals_agree_with_integers(number in any::<i64>(), decimals in 0_usize..12) {
            // The value is number / 10^places seconds, rounded down to milliseconds.
            let (sign, size) = (if number < 0 { "-" } else { "" }, number.unsigned_abs());
            let text = if decimals == 0 {
                format!("{sign}{size}")
            } else {
                let unit = 10_u64.pow(decimals as u32);
                format!("{sign}{}.{:0decimals$}", size / unit, size % unit)
            };
            let exact = (i128::from(number) * 1000).div_euclid(10_i128.pow(decimals as u32));
            let expected = exact.clamp(i128::from(i64::MIN), i128::from(i64::MAX)) as i64;
            prop_assert_eq!(TimeUnit::Seconds.milliseconds(&text), Some(expected), "{}", text);
        }
    }
}
