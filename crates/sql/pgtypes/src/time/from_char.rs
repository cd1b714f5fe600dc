//! `to_date` and `to_timestamp` with a template.
//!
//! As in PostgreSQL, a field that is zero counts as absent, and input that ends early leaves the other fields absent.

use super::{
    calendar::{
        DAY_NAMES, Date, HOUR, JULIAN_EPOCH, MINUTE, MONTH_NAMES, SECOND, check_date, days_from_civil, iso_year_start,
        join,
    },
    casts::round_to_precision,
    errors::{Invalid, Parsed, quoted, require},
    template::{self, Field, Item, Pattern, ROMAN_MONTHS, is_separator},
    tokens::{is_space, split_digits},
};
use crate::{Error, Result, Zone, sqlstate};

pub(super) fn to_date(text: &str, template: &str, session: &Zone) -> Result<i32> {
    check_date(read(text, template, session)?.1)
}

pub(super) fn to_timestamp(text: &str, template: &str, session: &Zone) -> Result<i64> {
    let (fields, days, time) = read(text, template, session)?;
    let at = match (fields.zone_sign, &fields.zone) {
        (0, zone) => zone.as_ref().unwrap_or(session).to_utc(join(days, time)?)?,
        (sign, _) => join(days, time - sign * (fields.zone_hour * HOUR + fields.zone_minute * MINUTE))?,
    };
    Ok(fields.precision.map_or(at, |digits| round_to_precision(at, digits)))
}

/// Returns the fields of `text`, its day number and its time of day.
fn read(text: &str, template: &str, session: &Zone) -> Result<(Fields, i64, i64)> {
    let items = template::parse(template)?;
    let mut input = Input { rest: text, skipped: 0, follows_minus: false, is_exact: false };
    let mut fields = Fields::default();
    for (index, item) in items.iter().enumerate() {
        if input.rest.is_empty() {
            break;
        }
        match item {
            Item::Pattern(Pattern { field: Field::Exact, .. }) => input.is_exact = true,
            Item::Pattern(pattern) => {
                input.skip_spaces();
                let before = &text[..text.len() - input.rest.len()];
                input.follows_minus = input.skipped > 0 && before.ends_with('-');
                fields.read(&mut input, pattern, items.get(index + 1), session)?;
                input.skipped = 0;
                input.skip_spaces();
            }
            Item::Separator(_) | Item::Literal(_) => {
                if index == 0 {
                    input.skip_spaces();
                }
                match item {
                    _ if input.is_exact => input.advance(1),
                    Item::Separator(_) if input.rest.starts_with(is_separator) => input.advance(1),
                    Item::Literal(_) if input.skipped <= 0 => input.advance(1),
                    _ => input.skipped -= 1,
                }
            }
        }
    }
    let resolved = fields.time().and_then(|time| Ok((fields.days()?, time)));
    let (days, time) = resolved.map_err(|invalid| invalid.report("timestamp", text))?;
    Ok((fields, days, time))
}

fn format_error(message: impl Into<String>) -> Error {
    Error::new(sqlstate::INVALID_DATETIME_FORMAT, message)
}

struct Input<'a> {
    rest: &'a str,
    /// The number of characters skipped since the last field, less the number that the template has there.
    skipped: i64,
    /// Whether a minus sign before the current field was skipped as a separator.
    follows_minus: bool,
    is_exact: bool,
}

impl Input<'_> {
    fn advance(&mut self, characters: usize) {
        self.rest = &self.rest[self.rest.char_indices().nth(characters).map_or(self.rest.len(), |(index, _)| index)..];
    }

    fn spaces(&self) -> usize {
        self.rest.bytes().take_while(|byte| is_space(*byte)).count()
    }

    fn skip_spaces(&mut self) {
        if !self.is_exact {
            let count = self.spaces();
            self.skipped += count as i64;
            self.rest = &self.rest[count..];
        }
    }

    fn invalid(&self, pattern: &Pattern, characters: usize) -> Error {
        let shown: String = self.rest.chars().take(characters).collect();
        format_error(format!("invalid value {} for \"{}\"", quoted(&shown), pattern.name))
    }

    /// Reads an integer, and returns it with its length. If another number follows directly, it has `width` characters.
    fn number(&mut self, pattern: &Pattern, next: Option<&Item>, width: usize) -> Result<(i64, usize)> {
        let is_fixed = !pattern.is_compact && pattern.ordinal.is_none() && next.is_some_and(starts_with_digit);
        let spaces = self.spaces();
        self.rest = &self.rest[spaces..];
        if is_fixed && self.rest.len() < width {
            return Err(format_error(format!("source string too short for \"{}\" formatting field", pattern.name)));
        }
        let sign = usize::from(self.rest.starts_with(['+', '-']));
        let available = sign + split_digits(&self.rest[sign..]).0.len();
        let length = if is_fixed { width } else { available };
        if length <= sign || length > available {
            return Err(self.invalid(pattern, width));
        }
        let number = self.rest[..length].parse::<i32>().map_err(|_| {
            Error::new(
                sqlstate::DATETIME_FIELD_OVERFLOW,
                format!("value for \"{}\" in source string is out of range", pattern.name),
            )
        })?;
        self.rest = &self.rest[length..];
        Ok((number.into(), spaces + length))
    }

    /// Reads the longest of `names` in any letter case, and returns its index.
    fn name(&mut self, pattern: &Pattern, names: &[&str]) -> Result<i64> {
        let is_next = |name: &str| self.rest.get(..name.len()).is_some_and(|start| start.eq_ignore_ascii_case(name));
        let found = (0..).zip(names).filter(|(_, name)| is_next(name)).max_by_key(|(_, name)| name.len());
        let (index, name) =
            found.ok_or_else(|| self.invalid(pattern, self.rest.find(' ').unwrap_or(self.rest.len())))?;
        self.rest = &self.rest[name.len()..];
        Ok(index)
    }

    /// Reads the longest zone abbreviation, if there is one.
    fn abbreviation(&mut self, session: &Zone) -> Option<Zone> {
        let letters = self.rest.bytes().take(10).take_while(u8::is_ascii_alphabetic).count();
        let (length, zone) =
            (1..=letters).rev().find_map(|end| Some((end, session.abbreviated(&self.rest[..end])?)))?;
        self.rest = &self.rest[length..];
        Some(zone)
    }
}

fn starts_with_digit(item: &Item) -> bool {
    match item {
        Item::Separator(character) | Item::Literal(character) => character.is_ascii_digit(),
        Item::Pattern(pattern) => !matches!(
            pattern.field,
            Field::Era
                | Field::Meridiem
                | Field::MonthName { .. }
                | Field::DayName { .. }
                | Field::RomanMonth
                | Field::ZoneName
                | Field::ZoneHour
                | Field::ZoneOffset
                | Field::Exact
        ),
    }
}

#[derive(Default)]
struct Fields {
    is_iso: Option<bool>,
    bc: i64,
    century: i64,
    year: i64,
    year_digits: usize,
    month: i64,
    week_of_year: i64,
    week_of_month: i64,
    day_of_year: i64,
    day: i64,
    /// From 1 for Sunday.
    weekday: i64,
    julian: i64,
    is_12_hour: bool,
    pm: i64,
    hour: i64,
    minute: i64,
    second: i64,
    second_of_day: i64,
    millis: i64,
    micros: i64,
    precision: Option<u32>,
    zone: Option<Zone>,
    zone_sign: i64,
    zone_hour: i64,
    zone_minute: i64,
}

impl Fields {
    fn read(&mut self, input: &mut Input, pattern: &Pattern, next: Option<&Item>, session: &Zone) -> Result<()> {
        self.check_convention(pattern.field)?;
        self.is_12_hour |= matches!(pattern.field, Field::Hour12 | Field::Meridiem);
        let number = |input: &mut Input, width| input.number(pattern, next, width).map(|(number, _)| number);
        let shorten = |name: &'static str, is_short: bool| if is_short { &name[..3] } else { name };
        let (slot, value) = match pattern.field {
            Field::Era if pattern.name.contains('.') => (&mut self.bc, input.name(pattern, &["a.d.", "b.c."])?),
            Field::Era => (&mut self.bc, input.name(pattern, &["ad", "bc"])?),
            Field::Meridiem if pattern.name.contains('.') => (&mut self.pm, input.name(pattern, &["a.m.", "p.m."])?),
            Field::Meridiem => (&mut self.pm, input.name(pattern, &["am", "pm"])?),
            Field::MonthName { is_short } => {
                (&mut self.month, input.name(pattern, &MONTH_NAMES.map(|name| shorten(name, is_short)))? + 1)
            }
            Field::DayName { is_short } => {
                (&mut self.weekday, input.name(pattern, &DAY_NAMES.map(|name| shorten(name, is_short)))? + 1)
            }
            Field::RomanMonth => (&mut self.month, input.name(pattern, &ROMAN_MONTHS)? + 1),
            Field::Century => (&mut self.century, number(input, 2)?),
            Field::Year(digits) | Field::IsoYear(digits) => {
                let (year, length) = input.number(pattern, next, digits)?;
                self.year_digits = digits;
                // A partial year is completed to the one nearest to 2020.
                let base = match year {
                    _ if digits == 4 || length >= 4 => 0,
                    ..70 | 100..520 => 2000,
                    70..100 => 1900,
                    _ => 1000,
                };
                (&mut self.year, base + year)
            }
            Field::YearWithComma => {
                let thousands = input.number(pattern, None, 1)?.0;
                input.name(pattern, &[","])?;
                self.year_digits = 4;
                (&mut self.year, thousands * 1000 + input.number(pattern, Some(&Item::Literal('0')), 3)?.0)
            }
            Field::Quarter => (&mut 0, number(input, 1)?),
            Field::Month => (&mut self.month, number(input, 2)?),
            Field::WeekOfYear | Field::IsoWeek => (&mut self.week_of_year, number(input, 2)?),
            Field::WeekOfMonth => (&mut self.week_of_month, number(input, 1)?),
            Field::DayOfYear | Field::IsoDayOfYear => (&mut self.day_of_year, number(input, 3)?),
            Field::DayOfMonth => (&mut self.day, number(input, 2)?),
            Field::DayOfWeek => (&mut self.weekday, number(input, 1)?),
            Field::IsoDayOfWeek => (&mut self.weekday, number(input, 1).map(|day| if day >= 7 { 1 } else { day + 1 })?),
            Field::Julian => (&mut self.julian, number(input, 1)?),
            Field::Hour12 | Field::Hour24 => (&mut self.hour, number(input, 2)?),
            Field::Minute => (&mut self.minute, number(input, 2)?),
            Field::Second => (&mut self.second, number(input, 2)?),
            Field::SecondOfDay => (&mut self.second_of_day, number(input, pattern.name.len())?),
            Field::Fraction(digits) => {
                let (fraction, length) = input.number(pattern, next, digits)?;
                if pattern.name.starts_with("FF") {
                    self.precision = Some(digits as u32);
                }
                let (slot, digits) = if pattern.name == "MS" { (&mut self.millis, 3) } else { (&mut self.micros, 6) };
                (slot, fraction * 10_i64.pow(digits - length.min(digits as usize) as u32))
            }
            Field::ZoneMinute => {
                self.zone_sign = if self.zone_sign < 0 { -1 } else { 1 };
                (&mut self.zone_minute, number(input, 2)?)
            }
            Field::ZoneName | Field::ZoneHour | Field::ZoneOffset => {
                if pattern.field == Field::ZoneName
                    && let Some(zone) = input.abbreviation(session)
                {
                    (self.zone, self.zone_sign) = (Some(zone), 0);
                    return Ok(());
                }
                let has_sign = input.rest.starts_with(['+', '-', ' ']);
                let is_negative = if has_sign { input.rest.starts_with('-') } else { input.follows_minus };
                self.zone_sign = if is_negative { -1 } else { 1 };
                input.advance(has_sign.into());
                let hour = number(input, 2)?;
                if pattern.field != Field::ZoneHour && input.rest.starts_with(':') {
                    input.advance(1);
                    self.zone_minute = number(input, 2)?;
                }
                (&mut self.zone_hour, hour)
            }
            Field::Exact => return Ok(()),
        };
        if *slot != 0 && *slot != value {
            return Err(format_error(format!(
                "conflicting values for \"{}\" field in formatting string",
                pattern.name
            )));
        }
        *slot = value;
        if pattern.ordinal.is_some() && starts_with_digit(&Item::Pattern(*pattern)) {
            input.advance(2);
        }
        Ok(())
    }

    fn check_convention(&mut self, field: Field) -> Result<()> {
        let is_iso = match field {
            Field::IsoYear(_) | Field::IsoWeek | Field::IsoDayOfYear | Field::IsoDayOfWeek => true,
            Field::Year(_)
            | Field::YearWithComma
            | Field::Month
            | Field::MonthName { .. }
            | Field::RomanMonth
            | Field::WeekOfYear
            | Field::WeekOfMonth
            | Field::DayOfYear
            | Field::DayOfMonth
            | Field::DayOfWeek => false,
            _ => return Ok(()),
        };
        if self.is_iso.replace(is_iso) == Some(!is_iso) {
            return Err(format_error("invalid combination of date conventions")
                .with_hint("Do not mix Gregorian and ISO week date conventions in a formatting template."));
        }
        Ok(())
    }

    fn time(&self) -> Parsed<i64> {
        let mut hour = or(self.hour, self.second_of_day / 3600);
        if self.is_12_hour {
            if !(1..=12).contains(&hour) {
                return Err(format_error(format!("hour \"{hour}\" is invalid for the 12-hour clock")).into());
            }
            hour = hour % 12 + 12 * self.pm;
        }
        let minute = or(self.minute, self.second_of_day / 60 % 60);
        let second = or(self.second, self.second_of_day % 60);
        let micros = self.millis * 1000 + self.micros;
        let are_below = |fields: &[(i64, i64)]| fields.iter().all(|(value, end)| (0..*end).contains(value));
        require(are_below(&[(hour, 24), (minute, 60), (second, 60), (micros, SECOND)]), Invalid::Field)?;
        require(are_below(&[(self.zone_hour, 16), (self.zone_minute, 60)]), Invalid::Offset)?;
        Ok(hour * HOUR + minute * MINUTE + second * SECOND + micros)
    }

    fn year(&self) -> i64 {
        let sign = 1 - 2 * self.bc;
        let (century, year) = (self.century * sign, self.year * sign);
        if century == 0 || (year != 0 && self.year_digits > 2) {
            return year + i64::from(year < 0);
        }
        match (self.year % 100, century > 0) {
            (0, true) if year != 0 => century * 100,
            (0, true) => (century - 1) * 100 + 1,
            (0, false) => century * 100 + 1,
            (year, true) => (century - 1) * 100 + year,
            (year, false) => (century + 1) * 100 - year + 1,
        }
    }

    fn days(&self) -> Parsed<i64> {
        let is_iso = self.is_iso == Some(true);
        let mut date = Date { year: self.year(), month: 1, day: 1 };
        let mut day_of_year = self.day_of_year;
        if self.julian != 0 {
            date = Date::from_days(self.julian - JULIAN_EPOCH);
        }
        if self.week_of_year != 0 && is_iso {
            let after_monday = if self.weekday > 1 { self.weekday - 2 } else { 6 * i64::from(self.weekday != 0) };
            date = Date::from_days(iso_year_start(date.year) + (self.week_of_year - 1) * 7 + after_monday);
        } else if self.week_of_year != 0 {
            day_of_year = self.week_of_year * 7 - 6;
        }
        date.day = if self.week_of_month == 0 { or(self.day, date.day) } else { self.week_of_month * 7 - 6 };
        date.month = or(self.month, date.month);
        if day_of_year != 0 && (date.month <= 1 || date.day <= 1) {
            if date.year == 0 && self.bc == 0 {
                return Err(format_error("cannot calculate day of year without year information").into());
            }
            let first = if is_iso { iso_year_start(date.year) } else { days_from_civil(date.year, 1, 1) };
            let found = Date::from_days(first + day_of_year - 1);
            require(is_iso || found.year == date.year, Invalid::Field)?;
            let keep = |given, found| if given > 1 && !is_iso { given } else { found };
            date = Date { year: found.year, month: keep(date.month, found.month), day: keep(date.day, found.day) };
        }
        require(date.is_valid(), Invalid::Field)?;
        Ok(date.days())
    }
}

/// Returns `field`, or `default` if it is absent.
fn or(field: i64, default: i64) -> i64 {
    if field == 0 { default } else { field }
}
