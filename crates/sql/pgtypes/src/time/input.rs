//! Parses date, time and timestamp literals.
//!
//! The meaning of a token depends on the fields that are already known, as described in PostgreSQL's manual under
//! "Date/Time Input Interpretation". Setting a field twice is a syntax error.

use super::{
    calendar::{Date, SECOND, check_date, days_from_civil, join, time_of_day},
    errors::{Invalid, Parsed, quoted, require},
    tokens::{Keyword, Kind, Token, clock, fraction_micros, keyword, parse_digits, split_digits, tokenize, utc_offset},
};
use crate::{Error, Result, Zone};

/// Parses a `date` into days since 1970-01-01. A time and a zone are ignored.
pub fn parse_date(text: &str) -> Result<i32> {
    let (days, ..) = date_and_time(text, &Zone::default()).map_err(|invalid| invalid.report("date", text))?;
    check_date(days).map_err(|error| with_input(error, text))
}

/// Parses a `time` into microseconds since midnight. A date and a zone are ignored.
pub fn parse_time(text: &str) -> Result<i64> {
    let parse = || {
        let fields = Fields::parse(text, &Zone::default(), true)?;
        if fields.has_date_part() {
            fields.days()?;
        } else if let Some(Given::Zone(zone)) = &fields.zone {
            // The offset of a region is unknown without a date.
            require(zone.offset_at(i64::MIN) == zone.offset_at(0), Invalid::Syntax)?;
        }
        require(fields.clock.is_some(), Invalid::Syntax)?;
        fields.time()
    };
    parse().map_err(|invalid| invalid.report("time", text))
}

/// Parses a `timestamp`. A zone is ignored.
pub fn parse_timestamp(text: &str) -> Result<i64> {
    let (days, time, _) = date_and_time(text, &Zone::default()).map_err(|invalid| invalid.report("timestamp", text))?;
    join(days, time).map_err(|error| with_input(error, text))
}

/// Parses a `timestamptz`. Text without a zone is local time in `zone`.
pub fn parse_timestamptz(text: &str, zone: &Zone) -> Result<i64> {
    let (days, time, given) =
        date_and_time(text, zone).map_err(|invalid| invalid.report("timestamp with time zone", text))?;
    match given {
        Some(Given::Offset(offset)) => join(days, time - i64::from(offset) * SECOND),
        Some(Given::Zone(given)) => join(days, time).and_then(|local| given.to_utc(local)),
        None => join(days, time).and_then(|local| zone.to_utc(local)),
    }
    .map_err(|error| with_input(error, text))
}

fn with_input(error: Error, text: &str) -> Error {
    Error::new(error.code, format!("{}: {}", error.message, quoted(text)))
}

fn date_and_time(text: &str, session: &Zone) -> Parsed<(i64, i64, Option<Given>)> {
    let fields = Fields::parse(text, session, false)?;
    if fields.is_epoch.is_some() {
        require(!fields.has_date_part() && fields.clock.is_none() && fields.zone.is_none(), Invalid::Syntax)?;
        return Ok((0, 0, Some(Given::Offset(0))));
    }
    Ok((fields.days()?, fields.time()?, fields.zone))
}

/// The zone that a literal names.
enum Given {
    Offset(i32),
    Zone(Zone),
}

#[derive(Default)]
struct Fields {
    year: Option<i64>,
    month: Option<i64>,
    day: Option<i64>,
    day_of_year: Option<i64>,
    /// Hours, minutes and microseconds.
    clock: Option<(i64, i64, i64)>,
    zone: Option<Given>,
    is_pm: Option<bool>,
    is_bc: Option<bool>,
    is_epoch: Option<()>,
    weekday: Option<()>,
    has_short_year: bool,
    has_month_name: bool,
}

fn set<T>(field: &mut Option<T>, value: T) -> Parsed<()> {
    require(field.replace(value).is_none(), Invalid::Syntax)
}

impl Fields {
    fn parse(text: &str, session: &Zone, is_time: bool) -> Parsed<Self> {
        let lower = text.to_ascii_lowercase();
        let tokens = tokenize(&lower)?;
        let mut fields = Self::default();
        let mut follows_t = false;
        for (index, &Token { kind, text }) in tokens.iter().enumerate() {
            let may_be_date = !follows_t && (!is_time || (index == 0 && tokens.len() > 1));
            let starts_with_digit = text.starts_with(|c: char| c.is_ascii_digit());
            match kind {
                Kind::Clock => {
                    let (hours, minutes, micros) = clock(text, false)?;
                    time_of_day(hours, minutes, micros).ok_or(Invalid::Field)?;
                    set(&mut fields.clock, (hours, minutes, micros))?;
                }
                Kind::Number if is_time || follows_t => fields.compact_time(text)?,
                Kind::Number => fields.number_token(text)?,
                Kind::Compound if may_be_date && (fields.month.is_none() || fields.day.is_none()) => {
                    fields.date(text)?
                }
                Kind::Compound if starts_with_digit => {
                    let (time, offset) =
                        text.split_once('-').filter(|_| fields.clock.is_none()).ok_or(Invalid::Syntax)?;
                    set(&mut fields.zone, Given::Offset(utc_offset(true, offset)?))?;
                    fields.compact_time(time)?;
                }
                _ if follows_t => return Err(Invalid::Syntax),
                Kind::Compound => {
                    let zone = Zone::by_name(text)?.ok_or_else(|| Zone::unknown(text))?;
                    set(&mut fields.zone, Given::Zone(zone))?;
                }
                Kind::Signed { is_negative } if starts_with_digit => {
                    set(&mut fields.zone, Given::Offset(utc_offset(is_negative, text)?))?;
                }
                Kind::Signed { .. } if text != "infinity" => return Err(Invalid::Syntax),
                Kind::Word if text == "t" => require(is_time || fields.has_date(), Invalid::Syntax)?,
                Kind::Word | Kind::Signed { .. } => fields.word(text, session)?,
            }
            follows_t = text == "t";
        }
        require(!follows_t, Invalid::Syntax)?;
        Ok(fields)
    }

    fn has_date_part(&self) -> bool {
        self.year.is_some() || self.month.is_some() || self.day.is_some()
    }

    fn has_date(&self) -> bool {
        self.year.is_some() && self.month.is_some() && self.day.is_some()
    }

    fn word(&mut self, word: &str, session: &Zone) -> Parsed<()> {
        match keyword(word) {
            Some(Keyword::Month(month)) => {
                // In "8 January", the number was taken for the month.
                if !self.has_month_name && self.day.is_none() && self.month.is_some_and(|day| (1..=31).contains(&day)) {
                    self.day = self.month.take();
                }
                self.has_month_name = true;
                set(&mut self.month, month)
            }
            Some(Keyword::Weekday) => set(&mut self.weekday, ()),
            Some(Keyword::Meridiem { is_pm }) => set(&mut self.is_pm, is_pm),
            Some(Keyword::Era { is_bc }) => set(&mut self.is_bc, is_bc),
            Some(Keyword::Epoch) => set(&mut self.is_epoch, ()),
            Some(Keyword::Midnight) => set(&mut self.clock, (0, 0, 0)).and(set(&mut self.zone, Given::Offset(0))),
            Some(Keyword::Noise) => Ok(()),
            Some(Keyword::UnitLetter | Keyword::TimeFollows) => Err(Invalid::Syntax),
            Some(Keyword::Unsupported) => Err(Error::unsupported(format!("\"{word}\" in a date or time value")).into()),
            None => {
                let zone = match session.abbreviated(word) {
                    Some(zone) => zone,
                    None => Zone::by_name(word)?.ok_or(Invalid::Syntax)?,
                };
                set(&mut self.zone, Given::Zone(zone))
            }
        }
    }

    /// Reads a date with separators. A month name is read first, because it determines the order of the numbers.
    fn date(&mut self, text: &str) -> Parsed<()> {
        let parts = || text.split(|c: char| !c.is_ascii_alphanumeric()).filter(|part| !part.is_empty());
        let is_number = |part: &&str| split_digits(part).1.is_empty();
        let mut has_month_name = false;
        for part in parts().filter(|part| !is_number(part)) {
            let Some(Keyword::Month(month)) = keyword(part) else { return Err(Invalid::Syntax) };
            set(&mut self.month, month)?;
            has_month_name = true;
        }
        for part in parts().filter(is_number) {
            self.number(part, has_month_name)?;
        }
        require(self.has_date() && self.clock.is_none() && self.weekday.is_none(), Invalid::Syntax)
    }

    fn number_token(&mut self, text: &str) -> Parsed<()> {
        match text.contains('.') {
            true if !self.has_date_part() => self.date(text),
            true => self.compact_time(text),
            false if text.len() < 6 || (self.has_date_part() && self.clock.is_some()) => {
                self.number(text, self.has_month_name)
            }
            false if self.has_date() => self.compact_time(text),
            false => {
                let (year, rest) = text.split_at(text.len() - 4);
                self.has_short_year = year.len() == 2;
                set(&mut self.year, parse_digits(year)?)?;
                set(&mut self.month, parse_digits(&rest[..2])?)?;
                set(&mut self.day, parse_digits(&rest[2..])?)
            }
        }
    }

    /// Reads a number as the next missing field of the date, or as a time if the date is complete.
    fn number(&mut self, digits: &str, has_month_name: bool) -> Parsed<()> {
        let value = parse_digits(digits)?;
        require(i32::try_from(value).is_ok(), Invalid::Field)?;
        let is_long = digits.len() >= 3;
        let is_year = match (self.year, self.month, self.day) {
            (Some(_), None, None) if digits.len() == 3 && (1..=366).contains(&value) => {
                (self.day_of_year, self.month, self.day) = (Some(value), Some(1), Some(1));
                return Ok(());
            }
            (Some(_), Some(_), Some(_)) => return self.compact_time(digits),
            (None, None, None) => is_long,
            (None, Some(_), None) => is_long && has_month_name,
            (None, Some(_), Some(_)) => true,
            _ => false,
        };
        if is_year {
            self.has_short_year = !is_long;
            set(&mut self.year, value)
        } else if self.month.is_none() {
            set(&mut self.month, value)
        } else {
            set(&mut self.day, value)
        }
    }

    /// Reads `hhmm` or `hhmmss`, with an optional fraction of a second.
    fn compact_time(&mut self, text: &str) -> Parsed<()> {
        let (digits, rest) = split_digits(text);
        require(matches!(digits.len(), 4 | 6), Invalid::Syntax)?;
        let micros = parse_digits(&digits[4..])? * SECOND + fraction_micros(rest)?;
        set(&mut self.clock, (parse_digits(&digits[..2])?, parse_digits(&digits[2..4])?, micros))
    }

    fn days(&self) -> Parsed<i64> {
        let is_in = |field: Option<i64>, max| field.is_none_or(|value| (1..=max).contains(&value));
        require(is_in(self.month, 12) && is_in(self.day, 31), Invalid::Field)?;
        let year = match self.year.ok_or(Invalid::Syntax)? {
            year if self.has_short_year && self.is_bc != Some(true) => year + if year < 70 { 2000 } else { 1900 },
            0 => return Err(Invalid::Field),
            year if self.is_bc == Some(true) => 1 - year,
            year => year,
        };
        let date = Date { year, month: self.month.ok_or(Invalid::Syntax)?, day: self.day.ok_or(Invalid::Syntax)? };
        require(date.is_valid(), Invalid::Field)?;
        Ok(self.day_of_year.map_or(date.days(), |day| days_from_civil(year, 1, day)))
    }

    fn time(&self) -> Parsed<i64> {
        let (hours, minutes, micros) = self.clock.unwrap_or_default();
        require(self.is_pm.is_none() || hours <= 12, Invalid::Field)?;
        let hours = self.is_pm.map_or(hours, |is_pm| hours % 12 + 12 * i64::from(is_pm));
        time_of_day(hours, minutes, micros).ok_or(Invalid::Field)
    }
}
