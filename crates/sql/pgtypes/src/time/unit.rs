//! The names of units and fields.

use super::errors::quoted;
use crate::{Error, Result, Type, sqlstate};

/// A unit of time, or a field that `extract` returns.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Unit {
    Microsecond,
    Millisecond,
    Second,
    Minute,
    Hour,
    Day,
    Week,
    Month,
    Quarter,
    Year,
    Decade,
    Century,
    Millennium,
    Timezone,
    TimezoneHour,
    TimezoneMinute,
    DayOfWeek,
    IsoDayOfWeek,
    DayOfYear,
    IsoYear,
    Julian,
    Epoch,
}

/// PostgreSQL compares only this many characters of a unit.
const SIGNIFICANT_BYTES: usize = 10;

fn with_lower_case(name: &str, find: fn(&[u8]) -> Option<Unit>) -> Option<Unit> {
    let mut buffer = [0; SIGNIFICANT_BYTES];
    let lower = &mut buffer[..name.len().min(SIGNIFICANT_BYTES)];
    lower.copy_from_slice(&name.as_bytes()[..lower.len()]);
    lower.make_ascii_lowercase();
    find(lower)
}

impl Unit {
    /// Looks up a unit of interval literals and `date_trunc`.
    pub(super) fn find(name: &str) -> Option<Self> {
        with_lower_case(name, |name| {
            Some(match name {
                b"us" | b"usec" | b"usecs" | b"usecond" | b"useconds" | b"microsecon" => Self::Microsecond,
                b"ms" | b"msec" | b"msecs" | b"msecond" | b"mseconds" | b"millisecon" => Self::Millisecond,
                b"s" | b"sec" | b"secs" | b"second" | b"seconds" => Self::Second,
                b"m" | b"min" | b"mins" | b"minute" | b"minutes" => Self::Minute,
                b"h" | b"hr" | b"hrs" | b"hour" | b"hours" => Self::Hour,
                b"d" | b"day" | b"days" => Self::Day,
                b"w" | b"week" | b"weeks" => Self::Week,
                b"mon" | b"mons" | b"month" | b"months" => Self::Month,
                b"qtr" | b"quarter" => Self::Quarter,
                b"y" | b"yr" | b"yrs" | b"year" | b"years" => Self::Year,
                b"dec" | b"decs" | b"decade" | b"decades" => Self::Decade,
                b"c" | b"cent" | b"century" | b"centuries" => Self::Century,
                b"mil" | b"mils" | b"millennia" | b"millennium" => Self::Millennium,
                b"timezone" => Self::Timezone,
                b"timezone_h" => Self::TimezoneHour,
                b"timezone_m" => Self::TimezoneMinute,
                _ => return None,
            })
        })
    }

    /// Looks up a field of `extract`.
    pub(super) fn find_field(name: &str) -> Option<Self> {
        Self::find(name).or_else(|| {
            with_lower_case(name, |name| {
                Some(match name {
                    b"dow" => Self::DayOfWeek,
                    b"isodow" => Self::IsoDayOfWeek,
                    b"doy" => Self::DayOfYear,
                    b"isoyear" => Self::IsoYear,
                    b"j" | b"jd" | b"julian" => Self::Julian,
                    b"epoch" => Self::Epoch,
                    b"mm" => Self::Minute,
                    _ => return None,
                })
            })
        })
    }

    /// Returns the length in microseconds of an hour or a shorter unit.
    pub(super) fn micros(self) -> Option<i64> {
        match self {
            Self::Microsecond => Some(1),
            Self::Millisecond => Some(1_000),
            Self::Second => Some(1_000_000),
            Self::Minute => Some(60_000_000),
            Self::Hour => Some(3_600_000_000),
            _ => None,
        }
    }

    /// Returns the length in months of a month or a longer unit.
    pub(super) fn months(self) -> Option<i64> {
        match self {
            Self::Month => Some(1),
            Self::Quarter => Some(3),
            Self::Year => Some(12),
            Self::Decade => Some(120),
            Self::Century => Some(1_200),
            Self::Millennium => Some(12_000),
            _ => None,
        }
    }
}

/// Fails if the lookup of `name` found no unit.
pub(super) fn recognized(unit: Option<Unit>, name: &str, of: Type) -> Result<Unit> {
    unit.ok_or_else(|| {
        Error::new(
            sqlstate::INVALID_PARAMETER_VALUE,
            format!("unit {} not recognized for type {of}", quoted(&name.to_lowercase())),
        )
    })
}

/// Reports a unit that does not apply to a type.
pub(super) fn unsupported(name: &str, of: Type) -> Error {
    Error::new(
        sqlstate::FEATURE_NOT_SUPPORTED,
        format!("unit {} not supported for type {of}", quoted(&name.to_lowercase())),
    )
}
