//! Time zones: IANA names, abbreviations and fixed offsets.
//!
//! Offsets are in seconds east of UTC. POSIX names count westwards, so `UTC+3` is three hours behind UTC.

use std::{
    collections::HashMap,
    sync::{Arc, LazyLock},
};

use chrono::{DateTime, Offset, TimeZone};
use chrono_tz::{OffsetName, TZ_VARIANTS, Tz, TzOffset};

use crate::{
    Error, Result, sqlstate,
    time::{
        abbreviations,
        cache::Cache,
        calendar::{DAY, Date, SECOND, check_timestamp, days_from_civil, timestamp_range},
        errors::quoted,
        parse_interval,
    },
};

/// The maximum length of a zone name.
const NAME_BYTES_MAX: usize = 255;

/// A fixed offset must be less than a week.
const OFFSET_SECONDS_END: u32 = 7 * 86_400;

/// chrono-tz lists transitions up to the end of this year.
const LAST_LISTED_YEAR: i64 = 2099;

/// A time zone. The default is UTC.
#[derive(Clone, Debug, Default, PartialEq, Eq, Hash)]
pub struct Zone(Rule);

#[derive(Clone, Debug, Default, PartialEq, Eq, Hash)]
enum Rule {
    #[default]
    Utc,
    Fixed {
        name: Arc<str>,
        offset: i32,
    },
    Named(Tz),
    /// An abbreviation whose offset has changed. `history` has the offset at sample times, in ascending order.
    Historical {
        name: Arc<str>,
        zone: Tz,
        history: Arc<[(i64, i32)]>,
    },
}

thread_local! {
    static ABBREVIATIONS: Cache<Option<Tz>, Option<Zone>> = const { Cache::new() };
    static ARGUMENTS: Cache<Option<Tz>, Result<Zone>> = const { Cache::new() };
}

static ZONES_BY_UPPER_NAME: LazyLock<HashMap<String, Tz>> =
    LazyLock::new(|| TZ_VARIANTS.iter().map(|zone| (zone.name().to_ascii_uppercase(), *zone)).collect());

impl Zone {
    /// Fails for a name such as `UTC-5`, which POSIX and PostgreSQL put east of UTC, and users west of it.
    pub fn refuse_posix_offset(text: &str) -> Result<()> {
        let name = text.trim().to_ascii_uppercase();
        let offset = name.strip_prefix("UTC").or(name.strip_prefix("GMT")).map(str::trim);
        let Some((sign, digits)) =
            offset.filter(|offset| offset.starts_with(['+', '-'])).map(|offset| offset.split_at(1))
        else {
            return Ok(());
        };
        let (hours, minutes) = digits.split_once(':').unwrap_or((digits, "00"));
        let message = format!(
            "the time zone '{text}' is ambiguous, because POSIX gives it the opposite sign; write \
             '{sign}{hours:0>2}:{minutes}' or a name such as 'America/New_York'"
        );
        Err(Error::new(crate::sqlstate::INVALID_PARAMETER_VALUE, message))
    }

    /// Coordinated Universal Time.
    pub const UTC: Self = Self(Rule::Utc);

    /// Parses the value of `SET TIME ZONE`: an IANA or POSIX name, hours east of UTC, or `INTERVAL '+05:30'`.
    pub fn for_session(text: &str) -> Result<Self> {
        let invalid = || {
            Error::new(
                sqlstate::INVALID_PARAMETER_VALUE,
                format!("invalid value for parameter \"TimeZone\": {}", quoted(text)),
            )
        };
        let offset = if text.get(..8).is_some_and(|word| word.eq_ignore_ascii_case("interval")) {
            let literal = text[8..].trim_start().strip_prefix('\'').and_then(|rest| rest.strip_suffix('\''));
            let interval = parse_interval(literal.ok_or_else(invalid)?)?;
            if interval.months != 0 || interval.days != 0 {
                return Err(invalid());
            }
            interval.micros / SECOND
        } else if let Some(hours) = text.trim_start().parse::<f64>().ok().filter(|hours| hours.is_finite()) {
            (hours * 3600.0) as i64
        } else {
            return Self::by_name(text)?.ok_or_else(invalid);
        };
        let offset = i32::try_from(offset).ok().filter(|offset| offset.unsigned_abs() < OFFSET_SECONDS_END);
        Ok(Self::with_offset(offset.ok_or_else(invalid)?))
    }

    /// Parses the operand of `AT TIME ZONE`: an abbreviation, an IANA name or a POSIX name.
    pub fn parse(text: &str) -> Result<Self> {
        Self::default().resolve(text)
    }

    /// Like [`Zone::parse`] in a session with this zone, whose own abbreviations take precedence.
    pub fn resolve(&self, text: &str) -> Result<Self> {
        if self.is_abbreviated_as(text) {
            return Ok(self.clone());
        }
        if text.eq_ignore_ascii_case("UTC") {
            return Ok(Self::default());
        }
        let find = || match self.abbreviated(text) {
            Some(zone) => Ok(zone),
            None => Self::by_name(text)?.ok_or_else(|| Self::unknown(text)),
        };
        ARGUMENTS.with(|cache| cache.get(self.iana(), text, find))
    }

    /// Returns the name that `SHOW timezone` prints.
    pub fn name(&self) -> &str {
        match &self.0 {
            Rule::Utc => "UTC",
            Rule::Named(zone) => zone.name(),
            Rule::Fixed { name, .. } | Rule::Historical { name, .. } => name,
        }
    }

    /// Returns whether local time equals UTC at all times.
    pub fn is_utc(&self) -> bool {
        matches!(self.0, Rule::Utc | Rule::Fixed { offset: 0, .. })
    }

    /// Converts an instant to local time.
    pub fn to_local(&self, utc_micros: i64) -> Result<i64> {
        shift(utc_micros, self.offset_at(utc_micros))
    }

    /// Converts local time to an instant. A time that a transition skips or repeats is read as the later instant.
    pub fn to_utc(&self, local_micros: i64) -> Result<i64> {
        shift(local_micros, -self.offset_of_local(local_micros))
    }

    /// Returns the offset at an instant.
    pub(crate) fn offset_at(&self, utc_micros: i64) -> i32 {
        match &self.0 {
            Rule::Utc => 0,
            Rule::Fixed { offset, .. } => *offset,
            Rule::Named(zone) => seconds(period_at(*zone, utc_micros)),
            Rule::Historical { name, zone, history } => {
                let period = period_at(*zone, utc_micros);
                if period.abbreviation() == Some(name) {
                    return seconds(period);
                }
                let latest = history.partition_point(|(at, _)| *at <= utc_micros).saturating_sub(1);
                history.get(latest).map_or(seconds(period), |(_, offset)| *offset)
            }
        }
    }

    /// Returns the abbreviation in use at an instant, such as `CEST` or `+04`.
    pub(crate) fn abbreviation_at(&self, utc_micros: i64) -> String {
        match &self.0 {
            Rule::Named(zone) => period_at(*zone, utc_micros).to_string(),
            Rule::Fixed { name, .. } => match name.parse::<Tz>() {
                Ok(zone) => period_at(zone, utc_micros).to_string(),
                Err(_) => split_posix(name).map_or("", |(abbreviation, _)| abbreviation).to_owned(),
            },
            Rule::Utc | Rule::Historical { .. } => self.name().to_owned(),
        }
    }

    /// Creates a zone with a fixed offset, named as `SET TIME ZONE` names it.
    pub(crate) fn with_offset(offset: i32) -> Self {
        let mut digits = String::new();
        crate::time::output::push_offset(&mut digits, offset.saturating_abs());
        let digits = &digits[1..];
        let name = if offset < 0 { format!("<-{digits}>+{digits}") } else { format!("<+{digits}>-{digits}") };
        Self(Rule::Fixed { name: name.into(), offset })
    }

    /// Looks up an abbreviation, in a session with this zone.
    pub(crate) fn abbreviated(&self, text: &str) -> Option<Self> {
        if text.len() > 10 || !text.bytes().all(|byte| byte.is_ascii_alphabetic()) {
            return None;
        }
        if self.is_abbreviated_as(text) {
            return Some(self.clone());
        }
        let find = || {
            let name: Arc<str> = text.to_ascii_uppercase().into();
            let in_zone = |zone| Rule::Historical { name: name.clone(), zone, history: history(zone, &name) };
            let own = self.iana().and_then(|zone| {
                let history = history(zone, &name);
                let offset = history.first()?.1;
                let is_fixed = history.iter().all(|(_, other)| *other == offset);
                Some(if is_fixed { Rule::Fixed { name: name.clone(), offset } } else { in_zone(zone) })
            });
            own.or_else(|| abbreviations::fixed_offset(&name).map(|offset| Rule::Fixed { name: name.clone(), offset }))
                .or_else(|| abbreviations::historical_zone(&name).map(in_zone))
                .map(Self)
        };
        ABBREVIATIONS.with(|cache| cache.get(self.iana(), text, find))
    }

    /// Looks up an IANA or POSIX name in any letter case.
    pub(crate) fn by_name(text: &str) -> Result<Option<Self>> {
        if text.len() > NAME_BYTES_MAX {
            return Ok(None);
        }
        let name = text.to_ascii_uppercase();
        if let Some(&zone) = ZONES_BY_UPPER_NAME.get(&name) {
            let is_utc =
                [0, i64::MIN].iter().all(|at| matches!(period_at(zone, *at).abbreviation(), Some("UTC" | "GMT")));
            return Ok(Some(Self(match zone {
                Tz::UTC => Rule::Utc,
                _ if is_utc => Rule::Fixed { name: zone.name().into(), offset: 0 },
                _ => Rule::Named(zone),
            })));
        }
        let Some((_, rest)) = split_posix(&name) else { return Ok(None) };
        let unsigned = rest.strip_prefix(['+', '-']).unwrap_or(rest);
        let end = unsigned.find(|c: char| !c.is_ascii_digit() && c != ':').unwrap_or(unsigned.len());
        let mut parts = unsigned[..end].split(':');
        let mut west = 0;
        for (unit, max) in [(3600, 167), (60, 59), (1, 60)] {
            match parts.next().map_or(Ok(0), str::parse::<i32>) {
                Ok(count) if count <= max => west += count * unit,
                _ => return Ok(None),
            }
        }
        // In a POSIX name, more text starts the rules for daylight saving time.
        if end < unsigned.len() || parts.next().is_some() {
            return Err(Error::unsupported(format!("the time zone {}", quoted(text)))
                .with_hint("Use an IANA name such as 'Europe/Berlin', or an offset such as 'UTC-05:30'."));
        }
        let offset = if rest.starts_with('-') { west } else { -west };
        Ok(Some(Self(Rule::Fixed { name: name.into(), offset })))
    }

    /// Reports an unknown zone name.
    pub(crate) fn unknown(text: &str) -> Error {
        Error::new(sqlstate::INVALID_PARAMETER_VALUE, format!("time zone {} not recognized", quoted(text)))
    }

    /// Replaces an abbreviation whose offset has changed by its zone, as functions that do calendar arithmetic do.
    pub(crate) fn into_region(self) -> Self {
        match self.0 {
            Rule::Historical { zone, .. } => Self(Rule::Named(zone)),
            _ => self,
        }
    }

    /// Returns whether this is a POSIX zone with the abbreviation `text`.
    fn is_abbreviated_as(&self, text: &str) -> bool {
        let Rule::Fixed { name, .. } = &self.0 else { return false };
        !text.is_empty() && split_posix(name).is_some_and(|(own, _)| own.eq_ignore_ascii_case(text))
    }

    fn iana(&self) -> Option<Tz> {
        match self.0 {
            Rule::Named(zone) => Some(zone),
            _ => None,
        }
    }

    fn offset_of_local(&self, local: i64) -> i32 {
        if let Rule::Historical { zone, .. } = self.0 {
            let offset = Self(Rule::Named(zone)).offset_of_local(local);
            return self.offset_at(local.saturating_sub(i64::from(offset) * SECOND));
        }
        // Offsets are less than a day, and transitions are at least two days apart.
        let before = self.offset_at(local.saturating_sub(DAY));
        let after = self.offset_at(local.saturating_add(DAY));
        if before == after || self.offset_at(local.saturating_sub(i64::from(after) * SECOND)) == after {
            after
        } else {
            before
        }
    }
}

fn shift(micros: i64, seconds: i32) -> Result<i64> {
    check_timestamp(micros.checked_add(i64::from(seconds) * SECOND).ok_or_else(timestamp_range)?)
}

fn seconds(period: TzOffset) -> i32 {
    period.fix().local_minus_utc()
}

fn period_at(zone: Tz, utc_micros: i64) -> TzOffset {
    let mut second = utc_micros.div_euclid(SECOND).max(days_from_civil(1, 1, 1) * 86_400);
    if second >= days_from_civil(LAST_LISTED_YEAR + 1, 1, 1) * 86_400 {
        // The last rules continue, so use a listed year that has the same weekdays from March on.
        let date = Date::from_days(second / 86_400);
        let march = days_from_civil(date.year - i64::from(date.month < 3), 3, 1);
        let mut shifts = (1..=12).map(|back| march - days_from_civil(LAST_LISTED_YEAR - back, 3, 1));
        second -= shifts.find(|days| days % 7 == 0).unwrap_or(0) * 86_400;
    }
    zone.offset_from_utc_datetime(&DateTime::from_timestamp(second, 0).unwrap_or_default().naive_utc())
}

/// Samples the offsets that `abbreviation` stood for in `zone`, every winter and summer.
fn history(zone: Tz, abbreviation: &str) -> Arc<[(i64, i32)]> {
    (1880..2040)
        .flat_map(|year| [1, 7].map(|month| days_from_civil(year, month, 15) * DAY))
        .map(|at| (at, period_at(zone, at)))
        .filter(|(_, period)| period.abbreviation() == Some(abbreviation))
        .map(|(at, period)| (at, seconds(period)))
        .collect()
}

/// Splits a POSIX name such as `UTC+3` or `<-07>+07` into its abbreviation and the rest.
fn split_posix(name: &str) -> Option<(&str, &str)> {
    match name.strip_prefix('<') {
        Some(rest) => rest.split_once('>'),
        None => Some(name.split_at(name.find(|c: char| c.is_ascii_digit() || "+-,".contains(c)).unwrap_or(name.len()))),
    }
}
