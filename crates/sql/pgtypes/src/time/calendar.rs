//! The proleptic Gregorian calendar, and the ranges of the types.
//!
//! Years are astronomical: year 0 is 1 BC. Days count from 1970-01-01. chrono's calendar is not used, because it ends
//! long before PostgreSQL's.

use crate::{Error, Result, sqlstate};

pub(crate) const SECOND: i64 = 1_000_000;
pub(super) const MINUTE: i64 = 60 * SECOND;
pub(super) const HOUR: i64 = 60 * MINUTE;
pub(crate) const DAY: i64 = 24 * HOUR;

/// The Julian day number of 1970-01-01.
pub(super) const JULIAN_EPOCH: i64 = 2_440_588;

/// 2000-01-01, from which PostgreSQL counts. It decides the direction of some roundings.
pub(super) const POSTGRES_EPOCH: i64 = days_from_civil(2000, 1, 1) * DAY;

const DATE_END: i64 = days_from_civil(5_874_898, 1, 1);
const TIMESTAMP_END: i64 = days_from_civil(294_247, 1, 1) * DAY;

pub(super) const MONTH_NAMES: [&str; 12] = [
    "January",
    "February",
    "March",
    "April",
    "May",
    "June",
    "July",
    "August",
    "September",
    "October",
    "November",
    "December",
];

pub(super) const DAY_NAMES: [&str; 7] = ["Sunday", "Monday", "Tuesday", "Wednesday", "Thursday", "Friday", "Saturday"];

/// Returns the day number of a date. `month` is 1 to 12; `day` may lie outside the month.
pub(crate) const fn days_from_civil(year: i64, month: i64, day: i64) -> i64 {
    // Years start in March here, so that the leap day comes last.
    let (year, month) = if month < 3 { (year - 1, month + 9) } else { (year, month - 3) };
    let leap_days = year.div_euclid(4) - year.div_euclid(100) + year.div_euclid(400);
    year * 365 + leap_days + (153 * month + 2) / 5 + day - 719_469
}

pub(super) fn days_in_month(year: i64, month: i64) -> i64 {
    match month {
        2 => 28 + i64::from(year % 4 == 0 && (year % 100 != 0 || year % 400 == 0)),
        4 | 6 | 9 | 11 => 30,
        _ => 31,
    }
}

/// Returns the day of the week, from 0 for Sunday.
pub(super) fn weekday(days: i64) -> i64 {
    (days + 4).rem_euclid(7)
}

/// Returns the day of the week, from 1 for Monday.
pub(super) fn iso_weekday(days: i64) -> i64 {
    (days + 3).rem_euclid(7) + 1
}

/// Returns the Monday on or before a day.
pub(super) fn week_start(days: i64) -> i64 {
    days - iso_weekday(days) + 1
}

/// Returns the first day of an ISO 8601 week-numbering year.
pub(super) fn iso_year_start(year: i64) -> i64 {
    week_start(days_from_civil(year, 1, 4))
}

/// Returns the ISO 8601 year and week of a day.
pub(super) fn iso_week(days: i64) -> (i64, i64) {
    let year = Date::from_days(week_start(days) + 3).year;
    (year, (days - iso_year_start(year)) / 7 + 1)
}

/// Returns the number of a year within its era, AD or BC.
pub(super) fn year_of_era(year: i64) -> i64 {
    if year > 0 { year } else { 1 - year }
}

/// Returns the century or millennium of a year, for a `length` of 100 or 1000. There is no period 0.
pub(super) fn period_number(year: i64, length: i64) -> i64 {
    if year > 0 { (year - 1) / length + 1 } else { year / length - 1 }
}

/// A calendar date.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Date {
    pub(crate) year: i64,
    pub(crate) month: i64,
    pub(crate) day: i64,
}

impl Date {
    pub(crate) fn from_days(days: i64) -> Self {
        let shifted = days + 719_468;
        let (cycle, day) = (shifted.div_euclid(146_097), shifted.rem_euclid(146_097));
        let year = (day - day / 1460 + day / 36_524 - day / 146_096) / 365;
        let day = day - (365 * year + year / 4 - year / 100);
        let month = (5 * day + 2) / 153;
        Self {
            year: cycle * 400 + year + i64::from(month >= 10),
            month: (month + 2) % 12 + 1,
            day: day - (153 * month + 2) / 5 + 1,
        }
    }

    /// Returns the first day of a month, counted from January of year 0.
    pub(super) fn from_month_index(index: i64) -> Self {
        Self { year: index.div_euclid(12), month: index.rem_euclid(12) + 1, day: 1 }
    }

    pub(super) fn month_index(self) -> i64 {
        self.year * 12 + self.month - 1
    }

    pub(super) fn days(self) -> i64 {
        days_from_civil(self.year, self.month, self.day)
    }

    pub(super) fn day_of_year(self) -> i64 {
        self.days() - days_from_civil(self.year, 1, 0)
    }

    pub(super) fn is_valid(self) -> bool {
        i32::try_from(self.year).is_ok()
            && (1..=12).contains(&self.month)
            && (1..=days_in_month(self.year, self.month)).contains(&self.day)
    }
}

/// Splits a timestamp into its day number and time of day.
pub(super) fn split(micros: i64) -> (i64, i64) {
    (micros.div_euclid(DAY), micros.rem_euclid(DAY))
}

/// Returns the date of a timestamp.
pub(super) fn date_of(micros: i64) -> Date {
    Date::from_days(split(micros).0)
}

/// Returns the timestamp `time` microseconds after the start of a day.
pub(super) fn join(days: i64, time: i64) -> Result<i64> {
    narrow_timestamp(i128::from(days) * i128::from(DAY) + i128::from(time))
}

/// Returns a time of day, unless a field is out of range. A leap second and 24:00:00 are valid.
pub(super) fn time_of_day(hour: i64, minute: i64, micros: i64) -> Option<i64> {
    let is_valid = (0..=24).contains(&hour) && (0..60).contains(&minute) && (0..=61 * SECOND).contains(&micros);
    is_valid.then(|| hour * HOUR + minute * MINUTE + micros).filter(|time| *time <= DAY)
}

pub(crate) fn check_timestamp(micros: i64) -> Result<i64> {
    if (-JULIAN_EPOCH * DAY..TIMESTAMP_END).contains(&micros) { Ok(micros) } else { Err(timestamp_range()) }
}

pub(super) fn narrow_timestamp(micros: i128) -> Result<i64> {
    check_timestamp(i64::try_from(micros).map_err(|_| timestamp_range())?)
}

pub(super) fn check_date(days: i64) -> Result<i32> {
    if (-JULIAN_EPOCH..DATE_END).contains(&days) {
        Ok(days as i32)
    } else {
        Err(Error::new(sqlstate::DATETIME_FIELD_OVERFLOW, "date out of range"))
    }
}

pub(crate) fn timestamp_range() -> Error {
    Error::new(sqlstate::DATETIME_FIELD_OVERFLOW, "timestamp out of range")
}

pub(super) fn interval_range() -> Error {
    Error::new(sqlstate::DATETIME_FIELD_OVERFLOW, "interval out of range")
}
