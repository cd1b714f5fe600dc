//! `to_char` for timestamps and intervals.

use super::{
    calendar::{
        DAY_NAMES, Date, HOUR, JULIAN_EPOCH, MINUTE, MONTH_NAMES, SECOND, iso_week, iso_weekday, iso_year_start,
        period_number, split, weekday, year_of_era,
    },
    output::push_number,
    template::{self, Case, Field, Item, Pattern, ROMAN_MONTHS},
};
use crate::{Error, Interval, Result, Value, Zone, sqlstate};

/// The value to format.
struct Source<'a> {
    /// The local date, or the years, months and days of an interval.
    date: Date,
    /// The local time of day, or the microseconds of an interval.
    time: i64,
    /// The day number. An interval has none.
    days: Option<i64>,
    /// The zone and the instant of a `timestamptz`.
    zoned: Option<(&'a Zone, i64)>,
}

/// Formats a `timestamp`, or a `timestamptz` if there is a zone.
pub(super) fn timestamp(at: i64, zone: Option<&Zone>, template: &str) -> Result<Value<'static>> {
    let (days, time) = split(zone.map_or(Ok(at), |zone| zone.to_local(at))?);
    Source { date: Date::from_days(days), time, days: Some(days), zoned: zone.map(|zone| (zone, at)) }.format(template)
}

pub(super) fn interval(interval: Interval, template: &str) -> Result<Value<'static>> {
    let months = i64::from(interval.months);
    let date = Date { year: months / 12, month: months % 12, day: interval.days.into() };
    Source { date, time: interval.micros, days: None, zoned: None }.format(template)
}

impl Source<'_> {
    fn format(&self, template: &str) -> Result<Value<'static>> {
        if template.is_empty() {
            return Ok(Value::Null);
        }
        let mut out = String::with_capacity(template.len());
        for item in template::parse(template)?.iter() {
            match item {
                Item::Pattern(pattern) => self.push(&mut out, pattern)?,
                Item::Separator(character) | Item::Literal(character) => out.push(*character),
            }
        }
        Ok(out.into())
    }

    /// Returns the day number, for a pattern that does not apply to intervals.
    fn days(&self) -> Result<i64> {
        self.days.ok_or_else(|| {
            Error::new(sqlstate::INVALID_DATETIME_FORMAT, "invalid format specification for an interval value")
                .with_hint("Intervals are not tied to specific calendar dates.")
        })
    }

    fn push(&self, out: &mut String, pattern: &Pattern) -> Result<()> {
        let Date { year, month, day } = self.date;
        let start = out.len();
        let padded = |width: usize| if pattern.is_compact { 0 } else { width };
        // In these fields the sign counts towards the width.
        let with_sign = |number: i64, width: usize| (number, width.saturating_sub(usize::from(number < 0)));
        let shown_year = |year| if self.days.is_some() { year_of_era(year) } else { year };
        let last_digits =
            |year: i64, count: usize| (if count == 4 { year } else { year % 10_i64.pow(count as u32) }, padded(count));
        let day_of_year = || self.days.map_or(self.date.month_index() * 30 + 30 + day, |_| self.date.day_of_year());
        let (number, width) = match pattern.field {
            Field::IsoYear(_) | Field::IsoWeek | Field::IsoDayOfYear | Field::Julian if self.days.is_none() => {
                return Err(Error::unsupported(format!("the pattern {} for an interval", pattern.name)));
            }
            Field::Century if self.days.is_none() => (year / 100, padded(2)),
            Field::Century => (period_number(year, 100), padded(2)),
            Field::Year(count) => last_digits(shown_year(year), count),
            Field::IsoYear(count) => last_digits(shown_year(iso_week(self.days()?).0), count),
            Field::YearWithComma => {
                push_number(out, shown_year(year) / 1000, 0);
                out.push(',');
                with_sign(shown_year(year) % 1000, 3)
            }
            Field::Quarter if month == 0 => return Ok(()),
            Field::Quarter => ((month - 1) / 3 + 1, 0),
            Field::Month => (month, padded(2)),
            Field::WeekOfYear => with_sign((day_of_year() - 1) / 7 + 1, padded(2)),
            Field::IsoWeek => (iso_week(self.days()?).1, padded(2)),
            Field::WeekOfMonth => ((day - 1) / 7 + 1, 0),
            Field::DayOfYear => with_sign(day_of_year(), padded(3)),
            Field::IsoDayOfYear => (self.days()? - iso_year_start(iso_week(self.days()?).0) + 1, padded(3)),
            Field::DayOfMonth => with_sign(day, padded(2)),
            Field::DayOfWeek => (weekday(self.days()?) + 1, 0),
            Field::IsoDayOfWeek => (iso_weekday(self.days()?), 0),
            Field::Julian => (self.days()? + JULIAN_EPOCH, 0),
            Field::Hour12 if self.time / HOUR % 12 == 0 => (12, padded(if self.time <= -HOUR { 3 } else { 2 })),
            Field::Hour12 => (self.time / HOUR % 12, padded(2)),
            Field::Hour24 => (self.time / HOUR, padded(2)),
            Field::Minute => (self.time / MINUTE % 60, padded(2)),
            Field::Second => (self.time / SECOND % 60, padded(2)),
            Field::SecondOfDay => (self.time / SECOND, 0),
            Field::Fraction(digits) => with_sign(self.time % SECOND / 10_i64.pow(6 - digits as u32), digits),
            _ => {
                self.push_text(out, pattern)?;
                match pattern.case {
                    Case::Upper if pattern.field != Field::ZoneName => out[start..].make_ascii_uppercase(),
                    Case::Lower => out[start..].make_ascii_lowercase(),
                    _ => {}
                }
                return Ok(());
            }
        };
        push_number(out, number, width);
        if let Some(case) = pattern.ordinal {
            let suffixes = if case == Case::Upper { ["TH", "ST", "ND", "RD"] } else { ["th", "st", "nd", "rd"] };
            let last = (number % 100).unsigned_abs() as usize;
            out.push_str(if last / 10 == 1 || last % 10 > 3 { suffixes[0] } else { suffixes[last % 10] });
        }
        Ok(())
    }

    fn push_text(&self, out: &mut String, pattern: &Pattern) -> Result<()> {
        let Date { year, month, .. } = self.date;
        let mut push_padded = |text: &str, width: usize, is_padded: bool| {
            out.push_str(text);
            out.extend(std::iter::repeat_n(' ', if is_padded { width - text.len() } else { 0 }));
        };
        let offset = || self.days().map(|_| self.zoned.map_or(0, |(zone, at)| i64::from(zone.offset_at(at))));
        match pattern.field {
            Field::MonthName { is_short } | Field::DayName { is_short } => {
                let days = self.days()?;
                let is_day = pattern.field == Field::DayName { is_short };
                let name = if is_day { DAY_NAMES[weekday(days) as usize] } else { MONTH_NAMES[month as usize - 1] };
                let is_padded = !(is_short || pattern.is_compact || pattern.is_localized);
                push_padded(if is_short { &name[..3] } else { name }, 9, is_padded);
            }
            Field::RomanMonth if year != 0 || month != 0 => {
                // A negative interval counts back from December.
                let index = if month == 0 && year < 0 { 0 } else { (month - i64::from(month >= 0)).rem_euclid(12) };
                push_padded(ROMAN_MONTHS[index as usize], 4, !pattern.is_compact);
            }
            Field::Era | Field::Meridiem => {
                let word = match pattern.field {
                    Field::Era => self.days().map(|_| if year > 0 { "A.D." } else { "B.C." })?,
                    _ if self.time / HOUR % 24 >= 12 => "P.M.",
                    _ => "A.M.",
                };
                out.extend(word.chars().filter(|letter| *letter != '.' || pattern.name.contains('.')));
            }
            Field::ZoneName => {
                self.days()?;
                out.extend(self.zoned.map(|(zone, at)| zone.abbreviation_at(at)));
            }
            Field::ZoneMinute => push_number(out, offset()?.abs() / 60 % 60, 2),
            Field::ZoneHour | Field::ZoneOffset => {
                let (offset, is_full) = (offset()?, pattern.field == Field::ZoneOffset);
                out.push(if offset < 0 { '-' } else { '+' });
                push_number(out, offset.abs() / 3600, if is_full && pattern.is_compact { 0 } else { 2 });
                if is_full && offset % 3600 != 0 {
                    out.push(':');
                    push_number(out, offset.abs() / 60 % 60, 2);
                }
            }
            _ => {}
        }
        Ok(())
    }
}
