//! Parses the spellings of times that spreadsheets, databases and programming languages write, and `--time-format`.
//!
//! [`crate::timestamp`] handles numbers and RFC 3339. A date such as `01/02/2025` is read only if the order of day and
//! month is known. Most zone abbreviations have several meanings, so the import's time zone must use the one in a time.

use std::str::FromStr;

use chrono::{
    DateTime, NaiveDate, NaiveDateTime, NaiveTime, Weekday,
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
    /// Parses a time into milliseconds since the Unix epoch, for detection. Without an offset, it counts as UTC.
    pub(crate) fn milliseconds(&self, text: &str) -> Option<i64> {
        self.read(text).map(|reading| reading.time_ms)
    }

    /// Returns the date of a time that is midnight.
    pub(crate) fn date(&self, text: &str) -> Option<NaiveDate> {
        let time = DateTime::from_timestamp_millis(self.milliseconds(text)?)?;
        (time.time() == NaiveTime::MIN).then(|| time.date_naive())
    }

    /// Parses a time into milliseconds since the Unix epoch. One without an offset is in `zone`, or else in UTC. If it
    /// is only a date, `clock` may have its time of day.
    ///
    /// # Errors
    /// The end of a sentence that says why the time is invalid.
    pub(crate) fn milliseconds_in(
        &self,
        zone: Option<Zone>,
        text: &str,
        clock: Option<&str>,
    ) -> Result<i64, &'static str> {
        const INVALID: &str = "which is not a valid time in the expected format (see --time-format)";
        if let Some(clock) = clock
            && let Some(date) = self.date(text)
        {
            return Self::Auto.milliseconds_in(zone, &format!("{date} {clock}"), None);
        }
        let Reading { time_ms, offset } = self.read(text).ok_or(INVALID)?;
        let zone = match offset {
            Offset::Applied => None,
            Offset::Absent => zone,
            Offset::Abbreviated(name) => Some(zone.and_then(|zone| zone.abbreviated(name, time_ms)).ok_or(
                "whose zone abbreviation needs a --time-zone that uses it, such as America/Los_Angeles for PST",
            )?),
        };
        zone.map_or(Some(time_ms), |zone| zone.utc_ms(time_ms)).ok_or(INVALID)
    }

    fn read<'t>(&self, text: &'t str) -> Option<Reading<'t>> {
        let ordered = match self {
            Self::Auto => &[],
            Self::DayFirst => DAY_FIRST,
            Self::MonthFirst => MONTH_FIRST,
            Self::Excel => {
                let days = text.parse::<f64>().ok().filter(|days| days.is_finite())?;
                let time_ms = ((days - SERIAL_OF_1970) * 86_400_000.0).round() as i64;
                return Some(Reading { time_ms, offset: Offset::Absent });
            }
            Self::Pattern(pattern) => return by_pattern(text.trim(), pattern),
        };
        let Some(time_ms) = TimeUnit::Rfc3339.milliseconds(text) else { return spelled(text.trim(), ordered) };
        let clock = text.get("2019-01-02".len()..).unwrap_or_default();
        Some(Reading { time_ms, offset: Offset::applied_if(clock.contains(['Z', 'z', '+', '-', '−'])) })
    }
}

/// A parsed time.
struct Reading<'a> {
    /// Milliseconds since the Unix epoch, as if the time were in UTC unless its offset was applied.
    time_ms: i64,
    offset: Offset<'a>,
}

/// What a time says about its zone.
enum Offset<'a> {
    Absent,
    Applied,
    /// A name such as `PST`.
    Abbreviated(&'a str),
}

impl Offset<'_> {
    fn applied_if(has_offset: bool) -> Self {
        if has_offset { Self::Applied } else { Self::Absent }
    }
}

/// Returns whether `text` starts with a time of day.
pub(crate) fn is_clock(text: &str) -> bool {
    NaiveTime::parse_and_remainder(text, "%H:%M").is_ok()
}

fn by_pattern(text: &str, pattern: &str) -> Option<Reading<'static>> {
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
    Some(Reading { time_ms: local_ms - i64::from(offset_s) * 1000, offset: Offset::applied_if(has_offset) })
}

fn spelled<'t>(text: &'t str, ordered: &[&str]) -> Option<Reading<'t>> {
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
            return Some(Reading { time_ms, offset: Offset::Absent });
        }
        CLOCKS.iter().find_map(|clock| {
            let (time, zone) = NaiveTime::parse_and_remainder(rest, clock).ok()?;
            let (local_ms, zone) = (date.and_time(time).and_utc().timestamp_millis(), zone.trim());
            let is_abbreviation = (3..=5).contains(&zone.len()) && zone.bytes().all(|byte| byte.is_ascii_uppercase());
            match offset_ms(zone) {
                Some(offset_ms) => {
                    Some(Reading { time_ms: local_ms - offset_ms, offset: Offset::applied_if(!zone.is_empty()) })
                }
                None => is_abbreviation.then_some(Reading { time_ms: local_ms, offset: Offset::Abbreviated(zone) }),
            }
        })
    });
    dated.or_else(|| {
        YEAR_LAST.iter().find_map(|format| {
            let time_ms = NaiveDateTime::parse_from_str(text, format).ok()?.and_utc().timestamp_millis();
            Some(Reading { time_ms, offset: Offset::applied_if(format.contains("UTC")) })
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
