//! The time zone of times that have no offset: a value of `--time-zone`.

use std::{fmt, str::FromStr};

use chrono::{DateTime, FixedOffset, Offset, TimeDelta, TimeZone};
use chrono_tz::{OffsetName, Tz};

/// A time zone.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Zone {
    /// A zone of the IANA database, such as `Asia/Tokyo`.
    Named(Tz),
    /// A constant offset from UTC, such as `+09:00`.
    Fixed(FixedOffset),
}

impl Zone {
    /// Converts a local time, given as if it were UTC, into Unix milliseconds. Returns `None` if it is out of range.
    ///
    /// As in PostgreSQL, a time that occurs twice is the later one, and a skipped time has the offset before the gap.
    pub(crate) fn utc_ms(self, local_ms: i64) -> Option<i64> {
        let local = DateTime::from_timestamp_millis(local_ms)?.naive_utc();
        let offset = match self {
            Self::Fixed(offset) => offset,
            Self::Named(zone) => {
                let before = local.checked_sub_signed(TimeDelta::days(1))?;
                let time = zone.from_local_datetime(&local).latest().unwrap_or_else(|| zone.from_utc_datetime(&before));
                *time.fixed_offset().offset()
            }
        };
        Some(local_ms - i64::from(offset.local_minus_utc()) * 1000)
    }

    /// Returns the offset that this zone calls `abbreviation`, such as `PST`, within half a year of a local time.
    pub(crate) fn abbreviated(self, abbreviation: &str, local_ms: i64) -> Option<Self> {
        let Self::Named(zone) = self else { return None };
        let local = DateTime::from_timestamp_millis(local_ms)?.naive_utc();
        let times = [0, -1, 1, -91, 91, -182, 182]
            .into_iter()
            .filter_map(|days| local.checked_add_signed(TimeDelta::days(days)));
        let mut offsets = times.map(|time| zone.offset_from_utc_datetime(&time));
        offsets.find(|offset| offset.abbreviation() == Some(abbreviation)).map(|offset| Self::Fixed(offset.fix()))
    }
}

impl FromStr for Zone {
    type Err = String;

    fn from_str(text: &str) -> Result<Self, String> {
        // chrono ignores any text after an offset.
        let fixed = || text.parse::<FixedOffset>().ok().filter(|_| text.len() <= "+09:00".len()).map(Self::Fixed);
        text.parse::<Tz>().ok().map(Self::Named).or_else(fixed).ok_or_else(|| {
            format!("unknown time zone {text:?}: expected a name such as Asia/Tokyo, or an offset such as +09:00")
        })
    }
}

impl fmt::Display for Zone {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Named(zone) => f.write_str(zone.name()),
            Self::Fixed(offset) => write!(f, "{offset}"),
        }
    }
}
