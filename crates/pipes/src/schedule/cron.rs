//! Cron expressions in the five-field form of crontab(5). They match local times and know no time zone.

use chrono::{Datelike, NaiveDate, NaiveDateTime, Timelike};

/// Maximum length of an expression.
const BYTES_MAX: usize = 512;
const MONTHS: [&str; 12] = ["jan", "feb", "mar", "apr", "may", "jun", "jul", "aug", "sep", "oct", "nov", "dec"];
const WEEKDAYS: [&str; 7] = ["sun", "mon", "tue", "wed", "thu", "fri", "sat"];

/// The range of one field. `names` stand for the values from `min` on.
struct Field {
    noun: &'static str,
    min: u32,
    max: u32,
    names: &'static [&'static str],
}

const MINUTE: Field = Field { noun: "minute", min: 0, max: 59, names: &[] };
const HOUR: Field = Field { noun: "hour", min: 0, max: 23, names: &[] };
const DAY: Field = Field { noun: "day of the month", min: 1, max: 31, names: &[] };
const MONTH: Field = Field { noun: "month", min: 1, max: 12, names: &MONTHS };
/// Both 0 and 7 are Sunday.
const WEEKDAY: Field = Field { noun: "day of the week", min: 0, max: 7, names: &WEEKDAYS };

impl Field {
    /// Parses a list such as `1,10-20/5` into a bit set.
    fn parse(&self, text: &str) -> Result<u64, String> {
        let Self { noun, min, max, .. } = self;
        let mut values = 0;
        for item in text.split(',') {
            values |= self.parse_item(item).ok_or_else(|| {
                format!("the {noun} is {item:?}; expected *, N, N-M, */STEP or N-M/STEP, ascending from {min} to {max}")
            })?;
        }
        Ok(values)
    }

    fn parse_item(&self, item: &str) -> Option<u64> {
        let (range, step) = match item.split_once('/') {
            // A longer step would silently mean the first value only: `*/90` is not every 90 minutes.
            Some((range, step)) => {
                (range, Some(step.parse::<u32>().ok().filter(|step| (1..=self.max).contains(step))?))
            }
            None => (item, None),
        };
        let (first, last) = match range.split_once('-') {
            Some((first, last)) => (self.value(first)?, self.value(last)?),
            None if range == "*" => (self.min, self.max),
            // Implementations of cron disagree about `5/10`.
            None if step.is_some() => return None,
            None => (self.value(range)?, self.value(range)?),
        };
        let values = (first..=last).step_by(step.unwrap_or(1) as usize);
        (first <= last).then(|| values.fold(0_u64, |set, value| set | (1_u64 << value)))
    }

    fn value(&self, text: &str) -> Option<u32> {
        let named = (self.min..).zip(self.names).find(|(_, name)| name.eq_ignore_ascii_case(text));
        let value = named.map(|(value, _)| value).or_else(|| text.parse::<u32>().ok())?;
        (self.min..=self.max).contains(&value).then_some(value)
    }
}

fn has(set: u64, value: u32) -> bool {
    set & (1_u64 << value) != 0
}

/// A parsed expression. Each number is a bit set of a field's values.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct Cron {
    minutes: u64,
    hours: u64,
    days: u64,
    months: u64,
    weekdays: u64,
    /// Whether a date needs to match only one of `days` and `weekdays`. That is so if neither field starts with `*`.
    is_either_day: bool,
}

impl Cron {
    /// Parses `minute hour day month weekday`, or a shorthand such as `@daily`.
    pub(super) fn parse(text: &str) -> Result<Self, String> {
        if text.len() > BYTES_MAX {
            return Err(format!("it has {} bytes, and the limit is {BYTES_MAX}", text.len()));
        }
        let text = match text.trim() {
            "@hourly" => "0 * * * *",
            "@daily" => "0 0 * * *",
            "@weekly" => "0 0 * * 0",
            "@monthly" => "0 0 1 * *",
            "@yearly" => "0 0 1 1 *",
            text => text,
        };
        let fields: Vec<&str> = text.split_ascii_whitespace().collect();
        let [minute, hour, day, month, weekday] = fields[..] else {
            return Err("expected five fields: minute, hour, day of the month, month and day of the week".to_owned());
        };
        let weekdays = WEEKDAY.parse(weekday)?;
        Ok(Self {
            minutes: MINUTE.parse(minute)?,
            hours: HOUR.parse(hour)?,
            days: DAY.parse(day)?,
            months: MONTH.parse(month)?,
            weekdays: (weekdays | (weekdays >> 7)) & 0x7f,
            is_either_day: !day.starts_with('*') && !weekday.starts_with('*'),
        })
    }

    /// Returns whether the expression selects all 24 hours.
    pub(super) fn has_every_hour(&self) -> bool {
        self.hours.count_ones() == 24
    }

    pub(super) fn matches_date(&self, date: NaiveDate) -> bool {
        let is_day = has(self.days, date.day());
        let is_weekday = has(self.weekdays, date.weekday().num_days_from_sunday());
        has(self.months, date.month()) && if self.is_either_day { is_day || is_weekday } else { is_day && is_weekday }
    }

    /// Returns whether the expression selects the minute of a local time.
    pub(super) fn matches(&self, time: NaiveDateTime) -> bool {
        has(self.minutes, time.minute()) && has(self.hours, time.hour()) && self.matches_date(time.date())
    }

    /// Returns the first selected local time after `after`, among `days_max` days.
    pub(super) fn next_after(&self, after: NaiveDateTime, days_max: usize) -> Option<NaiveDateTime> {
        for date in after.date().iter_days().take(days_max).filter(|date| self.matches_date(*date)) {
            let first_hour = if date == after.date() { after.hour() } else { 0 };
            for hour in (first_hour..24).filter(|hour| has(self.hours, *hour)) {
                let minutes = (0..60).filter(|minute| has(self.minutes, *minute));
                let next = minutes.filter_map(|minute| date.and_hms_opt(hour, minute, 0)).find(|time| *time > after);
                if next.is_some() {
                    return next;
                }
            }
        }
        None
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn different_spellings_select_the_same_times() {
        for (left, right) in [
            ("*/20 1-3 * * *", "0,20,40  1,2,3 * * *"),
            ("10-30/10 0 1 JAN-mar Mon-fri", "10,20,30 0 1 1,2,3 1-5"),
            ("0 0 * */5 5-7", "0 0 * 1,6,11 0,5,6"),
            (" @weekly ", "0 0 * * 7"),
        ] {
            assert_eq!(Cron::parse(left).unwrap(), Cron::parse(right).unwrap(), "{left}");
        }
    }

    #[test]
    fn an_error_names_the_field() {
        for (text, reason) in [
            ("* * * *", "five fields"),
            ("0 * * * * *", "five fields"),
            ("@reboot", "five fields"),
            ("60 * * * *", "the minute"),
            ("*/90 * * * *", "the minute"),
            ("*/0 * * * *", "the minute"),
            ("5/10 * * * *", "the minute"),
            ("1,,2 * * * *", "the minute"),
            ("0 22-2 * * *", "the hour"),
            ("0 0 0 * *", "the day of the month"),
            ("0 0 L * *", "the day of the month"),
            ("0 0 * mon *", "the month"),
            ("0 0 * * 8", "the day of the week"),
        ] {
            let error = Cron::parse(text).unwrap_err();
            assert!(error.contains(reason), "{text}: {error}");
        }
    }
}
