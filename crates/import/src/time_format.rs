//! Parses the spellings of times that spreadsheets, databases and programming languages write, and `--time-format`.
//!
//! [`crate::timestamp`] handles numbers and RFC 3339. A date such as `01/02/2025` is read only if the order of day and
//! month is known. A zone abbreviation other than UTC and GMT is invalid, because most have several meanings.

use std::str::FromStr;

use chrono::{
    NaiveDate, NaiveDateTime, NaiveTime, Weekday,
    format::{Parsed, StrftimeItems},
};

use crate::{
    time_zone::Zone,
    timestamp::{TimeUnit, utc_ticks},
};

/// Dates that have only one reading.
const DATES: &[&str] = &[
    "%Y-%m-%d",
    "%Y/%m/%d",
    "%Y.%m.%d",
    "%d.%m.%Y",
    "%d %B %Y",
    "%d-%B-%Y",
    "%d/%B/%Y",
    "%B %d, %Y",
    "%B %d %Y",
    "%d-%B-%y",
    "%Y%m%dT",
];
const DAY_FIRST: &[&str] = &["%d/%m/%Y", "%d-%m-%Y", "%d/%m/%y", "%d.%m.%y"];
const MONTH_FIRST: &[&str] = &["%m/%d/%Y", "%m-%d-%Y", "%m/%d/%y"];
const CLOCKS: &[&str] = &["%I:%M:%S%.f %p", "%I:%M %p", "%H:%M:%S%.f", "%H:%M", "%H%M%S%.f"];
/// The forms of `ctime` and `date`, which put the year last.
const YEAR_LAST: &[&str] = &["%B %d %H:%M:%S %Y", "%B %d %H:%M:%S UTC %Y"];
/// Maximum length of a spelled time.
const TEXT_BYTES_MAX: usize = 100;
/// The serial number that spreadsheets give to 1970-01-01.
const SERIAL_OF_1970: f64 = 25_569.0;

/// How the values of a time field are spelled: a value of `--time-format`.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub enum TimeFormat {
    /// Any usual spelling that has only one reading.
    #[default]
    Auto,
    /// Also dates such as `31/01/2025`.
    DayFirst,
    /// Also dates such as `1/31/2025`.
    MonthFirst,
    /// Days since 1899-12-30, as spreadsheets store times.
    Excel,
    /// A `strftime` pattern.
    Pattern(String),
}

impl FromStr for TimeFormat {
    type Err = String;

    fn from_str(text: &str) -> Result<Self, String> {
        match text {
            "auto" => Ok(Self::Auto),
            "day-first" => Ok(Self::DayFirst),
            "month-first" => Ok(Self::MonthFirst),
            "excel" => Ok(Self::Excel),
            _ if text.contains("%Z") => {
                Err("%Z is not supported: use %z for an offset, or write UTC in the pattern".to_owned())
            }
            // In Python, `.%f` is a fraction of a second. In chrono, it would be a number of nanoseconds.
            _ if text.contains('%') && StrftimeItems::new(text).parse().is_ok() => {
                Ok(Self::Pattern(text.replace(".%f", "%.f")))
            }
            _ => Err(format!(
                "invalid time format {text:?}: expected day-first, month-first, excel or a strftime pattern such as \
                 '%d/%m/%Y %H:%M'"
            )),
        }
    }
}

impl TimeFormat {
    /// Parses a time into milliseconds since the Unix epoch. A time without an offset is UTC.
    pub(crate) fn milliseconds(&self, text: &str) -> Option<i64> {
        self.milliseconds_in(None, text)
    }

    /// Like [`TimeFormat::milliseconds`], but a time without an offset is in `zone`, if there is one.
    pub(crate) fn milliseconds_in(&self, zone: Option<Zone>, text: &str) -> Option<i64> {
        let Reading { time_ms, has_offset } = self.read(text)?;
        zone.filter(|_| !has_offset).map_or(Some(time_ms), |zone| zone.utc_ms(time_ms))
    }

    fn read(&self, text: &str) -> Option<Reading> {
        let ordered = match self {
            Self::Auto => &[],
            Self::DayFirst => DAY_FIRST,
            Self::MonthFirst => MONTH_FIRST,
            Self::Excel => {
                let days = text.parse::<f64>().ok().filter(|days| days.is_finite())?;
                let time_ms = ((days - SERIAL_OF_1970) * 86_400_000.0).round() as i64;
                return Some(Reading { time_ms, has_offset: false });
            }
            Self::Pattern(pattern) => return by_pattern(text.trim(), pattern),
        };
        let Some(time_ms) = TimeUnit::Rfc3339.milliseconds(text) else { return spelled(text.trim(), ordered) };
        let clock = text.get("2019-01-02".len()..).unwrap_or_default();
        Some(Reading { time_ms, has_offset: clock.contains(['Z', 'z', '+', '-', '−']) })
    }
}

/// A parsed time.
struct Reading {
    /// Milliseconds since the Unix epoch. A time without an offset counts as UTC.
    time_ms: i64,
    has_offset: bool,
}

fn by_pattern(text: &str, pattern: &str) -> Option<Reading> {
    let mut parsed = Parsed::new();
    chrono::format::parse(&mut parsed, text, StrftimeItems::new(pattern)).ok()?;
    if parsed.timestamp().is_none() && parsed.minute().is_none() {
        if parsed.hour_mod_12().is_none() {
            parsed.set_hour(0).ok()?;
        }
        parsed.set_minute(0).ok()?;
    }
    let offset_s = parsed.offset().unwrap_or(0);
    let local_ms = parsed.to_naive_datetime_with_offset(offset_s).ok()?.and_utc().timestamp_millis();
    let names_utc = pattern.ends_with('Z') || pattern.contains("UTC") || pattern.contains("GMT");
    let has_offset = names_utc || parsed.offset().is_some() || parsed.timestamp().is_some();
    Some(Reading { time_ms: local_ms - i64::from(offset_s) * 1000, has_offset })
}

fn spelled(text: &str, ordered: &[&str]) -> Option<Reading> {
    if text.len() > TEXT_BYTES_MAX {
        return None;
    }
    let text = match text.split_once([' ', ',']) {
        Some((first, rest)) if first.parse::<Weekday>().is_ok() => rest.trim_start(),
        _ => text,
    };
    let dated = ordered.iter().chain(DATES).find_map(|format| {
        let (date, rest) = NaiveDate::parse_and_remainder(text, format).ok()?;
        // `%Y` also accepts a year of two digits, and a format may match only the start of a number.
        let is_whole = format.ends_with('T') || rest.is_empty() || rest.starts_with([' ', ',', 'T', ':', '_']);
        (chrono::Datelike::year(&date) >= 1000 && is_whole).then_some(())?;
        let rest = rest.trim_start_matches([' ', ',', 'T', ':', '_']);
        if rest.is_empty() {
            let time_ms = date.and_time(NaiveTime::MIN).and_utc().timestamp_millis();
            return Some(Reading { time_ms, has_offset: false });
        }
        CLOCKS.iter().find_map(|clock| {
            let (time, zone) = NaiveTime::parse_and_remainder(rest, clock).ok()?;
            let time_ms = date.and_time(time).and_utc().timestamp_millis() - offset_ms(zone)?;
            Some(Reading { time_ms, has_offset: !zone.trim().is_empty() })
        })
    });
    dated.or_else(|| {
        YEAR_LAST.iter().find_map(|format| {
            let time_ms = NaiveDateTime::parse_from_str(text, format).ok()?.and_utc().timestamp_millis();
            Some(Reading { time_ms, has_offset: format.contains("UTC") })
        })
    })
}

/// Parses a zone such as `UTC`, `+01`, `GMT+0100 (Central European Time)` or `+0100 CET`.
fn offset_ms(zone: &str) -> Option<i64> {
    let zone = zone.trim();
    let zone = ["UTC", "utc", "GMT", "Z"].iter().find_map(|name| zone.strip_prefix(name)).unwrap_or(zone);
    if zone.is_empty() {
        return Some(0);
    }
    let offset = zone.split([' ', '[']).next()?;
    let digits = offset.strip_prefix(['+', '-'])?.replacen(':', "", 1);
    let number = i64::from(digits.parse::<u16>().ok()?);
    let (hours, minutes) = if digits.len() <= 2 { (number, 0) } else { (number / 100, number % 100) };
    let sign = if offset.starts_with('-') { -1 } else { 1 };
    (hours < 24 && minutes < 60).then_some(sign * (hours * 60 + minutes) * 60_000)
}

/// Returns whether a valid time has a nonzero part below one millisecond.
pub(crate) fn is_finer_than_ms(text: &str, unit: TimeUnit) -> bool {
    let digits = match unit {
        TimeUnit::Rfc3339 => {
            return text.rsplit_once(['.', ',']).is_some_and(|(before, fraction)| {
                before.contains([':', 'T'])
                    && fraction.bytes().take_while(u8::is_ascii_digit).skip(3).any(|digit| digit != b'0')
            });
        }
        TimeUnit::Seconds | TimeUnit::Milliseconds => 0,
        TimeUnit::Microseconds => 3,
        TimeUnit::Ticks | TimeUnit::FileTime => 4,
        TimeUnit::Nanoseconds => 6,
    };
    if let Some(ticks) = utc_ticks(text).filter(|_| unit == TimeUnit::Ticks) {
        return ticks % 10_000 != 0;
    }
    if text.bytes().all(|byte| byte.is_ascii_digit()) {
        return text.bytes().rev().take(digits).any(|digit| digit != b'0');
    }
    // Parsing rounds down, so a number and its negation disagree exactly if digits were dropped.
    !matches!(unit, TimeUnit::Ticks | TimeUnit::FileTime)
        && unit
            .milliseconds(&format!("-{text}"))
            .is_some_and(|negated| negated.checked_neg() != unit.milliseconds(text))
}
