//! Parses interval literals: PostgreSQL's own form, the SQL standard's and ISO 8601.

use super::{
    arithmetic::interval_of,
    calendar::{DAY, HOUR, MINUTE},
    errors::{Invalid, Parsed, require},
    tokens::{Kind, Token, clock, fraction, parse_digits, split_digits, tokenize},
    truncate::truncate_interval,
    unit::Unit,
};
use crate::{Error, Interval, Result, sqlstate};

/// Parses an `interval`.
pub fn parse_interval(text: &str) -> Result<Interval> {
    parse_interval_in(text, None, None)
}

/// Parses an interval with a qualifier, as in `INTERVAL '7' DAY` or `INTERVAL '1-2' YEAR TO MONTH`.
///
/// The last field of the qualifier is the unit of a bare number, and the precision of the result.
pub fn parse_interval_in(text: &str, leading: Option<&str>, last: Option<&str>) -> Result<Interval> {
    use Unit::{Day, Hour, Minute, Month, Second, Year};
    let field = |name: &str| match Unit::find(name) {
        Some(unit @ (Year | Month | Day | Hour | Minute | Second)) => Ok(unit),
        _ => Err(Error::new(sqlstate::SYNTAX_ERROR, format!("{name} is not a valid interval qualifier"))),
    };
    let (leading, last) = (leading.map(field).transpose()?, last.map(field).transpose()?);
    let unit = last.or(leading).unwrap_or(Second);
    let sum = match words(&text.to_ascii_lowercase(), unit, (leading, last) == (Some(Minute), Some(Second))) {
        Err(Invalid::Syntax) => iso_8601(text),
        other => other,
    };
    let sum = sum.map_err(|invalid| {
        if invalid == Invalid::Field { Invalid::IntervalField } else { invalid }.report("interval", text)
    })?;
    let interval = interval_of(sum.years * 12 + sum.months, sum.days, sum.micros)?;
    Ok(if unit == Second { interval } else { truncate_interval(unit, interval).unwrap_or(interval) })
}

#[derive(Default)]
struct Sum {
    years: i128,
    months: i128,
    days: i128,
    micros: i128,
}

impl Sum {
    /// Adds a quantity. Its fraction spills into smaller fields, at 30 days per month and 24 hours per day.
    fn add(&mut self, unit: Unit, count: i128, fraction: f64) -> Parsed<()> {
        match (unit, unit.micros(), unit.months()) {
            (_, Some(micros), _) => {
                self.micros += count * i128::from(micros);
                self.add_micros(fraction * micros as f64);
            }
            (Unit::Day, ..) => {
                self.days += count;
                self.add_days(fraction);
            }
            (Unit::Week, ..) => {
                self.days += count * 7;
                self.add_days(fraction * 7.0);
            }
            (Unit::Month, ..) => {
                self.months += count;
                self.add_days(fraction * 30.0);
            }
            (_, _, Some(months @ 12..)) => {
                self.years += count * i128::from(months / 12);
                self.months += (fraction * (months / 12) as f64 * 12.0).round_ties_even() as i128;
            }
            _ => return Err(Invalid::Syntax),
        }
        self.check()
    }

    fn add_days(&mut self, days: f64) {
        self.days += days as i128;
        self.add_micros(days.fract() * DAY as f64);
    }

    /// Rounds half towards zero.
    fn add_micros(&mut self, micros: f64) {
        self.micros += if micros.fract().abs() > 0.5 { micros.round() } else { micros } as i128;
    }

    fn check(&self) -> Parsed<()> {
        let fits = [self.years, self.months, self.days].iter().all(|field| i32::try_from(*field).is_ok());
        require(fits && i64::try_from(self.micros).is_ok(), Invalid::Field)
    }
}

/// Parses forms such as `1 day 02:03 ago` and `1-2 3 4:05`, from the right because a unit follows its number.
fn words(text: &str, mut unit: Unit, clock_is_minutes: bool) -> Parsed<Sum> {
    let bit = |unit: Unit| 1_u32 << unit as u32;
    let seconds = bit(Unit::Second) | bit(Unit::Millisecond) | bit(Unit::Microsecond);
    let mut tokens = tokenize(text)?;
    let is_ago = tokens.pop_if(|token| token.kind == Kind::Word && token.text == "ago").is_some();
    let mut sum = Sum::default();
    let mut seen = 0;
    let mut needs_number = false;
    let mut has_unit = !is_ago;
    for &Token { kind, text } in tokens.iter().rev() {
        if text == "infinity" {
            return Err(Error::unsupported("an infinite interval").into());
        }
        if kind == Kind::Word {
            require(!needs_number, Invalid::Syntax)?;
            (unit, needs_number, has_unit) = (Unit::find(text).ok_or(Invalid::Syntax)?, true, true);
            continue;
        }
        let sign = if kind == (Kind::Signed { is_negative: true }) { -1 } else { 1 };
        let (digits, rest) = split_digits(text);
        require(!digits.is_empty() || kind == Kind::Number, Invalid::Syntax)?;
        let fields = if rest.starts_with(':') {
            let (hours, minutes, micros) = clock(text, clock_is_minutes)
                .map_err(|invalid| if kind == Kind::Clock { invalid } else { Invalid::Syntax })?;
            // As in PostgreSQL, a clock time replaces the fraction of a day to its right.
            sum.micros = sign * (i128::from(hours) * i128::from(HOUR) + i128::from(minutes * MINUTE + micros));
            sum.check()?;
            unit = Unit::Day;
            seconds | bit(Unit::Minute) | bit(Unit::Hour)
        } else if let Some(months) = rest.strip_prefix('-') {
            let (months, rest) = split_digits(months);
            require(!months.is_empty(), Invalid::Syntax)?;
            require(parse_digits(months)? < 12, Invalid::Field)?;
            require(rest.is_empty(), Invalid::Syntax)?;
            unit = Unit::Month;
            sum.add(unit, sign * (i128::from(parse_digits(digits)?) * 12 + i128::from(parse_digits(months)?)), 0.0)?;
            bit(unit)
        } else {
            require(has_unit, Invalid::Syntax)?;
            let fraction = sign as f64 * fraction(rest)?;
            sum.add(unit, sign * i128::from(parse_digits(digits)?), fraction)?;
            let fields = if unit == Unit::Second && fraction != 0.0 { seconds } else { bit(unit) };
            if unit == Unit::Hour {
                unit = Unit::Day;
            }
            fields
        };
        require(seen & fields == 0, Invalid::Syntax)?;
        (seen, needs_number, has_unit) = (seen | fields, false, true);
    }
    require(seen != 0 && !needs_number, Invalid::Syntax)?;
    if is_ago {
        sum = Sum { years: -sum.years, months: -sum.months, days: -sum.days, micros: -sum.micros };
        sum.check()?;
    }
    Ok(sum)
}

/// Parses `P1Y2M3DT4H5M6S`, `P0001-02-03T04:05:06` or `P00010203T040506`.
fn iso_8601(text: &str) -> Parsed<Sum> {
    let text = text.strip_prefix('P').filter(|rest| !rest.is_empty()).ok_or(Invalid::Syntax)?;
    let (date, time) = text.split_once('T').unwrap_or((text, ""));
    let mut sum = Sum::default();
    iso_part(&mut sum, date, &[('Y', Unit::Year), ('M', Unit::Month), ('D', Unit::Day), ('W', Unit::Week)], '-', 8)?;
    iso_part(&mut sum, time, &[('H', Unit::Hour), ('M', Unit::Minute), ('S', Unit::Second)], ':', 6)?;
    Ok(sum)
}

/// Parses the date or time part of an ISO 8601 duration. Its compact form has `compact_digits` digits.
fn iso_part(sum: &mut Sum, text: &str, units: &[(char, Unit)], separator: char, compact_digits: usize) -> Parsed<()> {
    let mut add = |unit, number: &str| {
        let is_decimal = number.bytes().all(|byte| byte.is_ascii_digit() || b"-.eE".contains(&byte));
        let number = number.parse::<f64>().ok().filter(|_| is_decimal).ok_or(Invalid::Syntax)?;
        require(number.abs() <= 1e15, Invalid::Field)?;
        sum.add(unit, number as i128, number.fract())
    };
    let designated = |letter: char| units.iter().find(|(designator, _)| *designator == letter).map(|(_, unit)| *unit);
    if text.is_empty() || text.ends_with(|letter| designated(letter).is_some()) {
        for field in text.split_inclusive(|letter| designated(letter).is_some()) {
            let mut number = field.chars();
            add(number.next_back().and_then(designated).ok_or(Invalid::Syntax)?, number.as_str())?;
        }
    } else if split_digits(text.trim_start_matches('-')).0.len() == compact_digits {
        require(split_digits(text).1.is_empty(), Invalid::Syntax)?;
        let (first, rest) = text.split_at(compact_digits - 4);
        for ((_, unit), number) in units.iter().zip([first, &rest[..2], &rest[2..]]) {
            add(*unit, number)?;
        }
    } else {
        for ((_, unit), number) in units.iter().zip(text.splitn(3, separator)) {
            add(*unit, number)?;
        }
    }
    Ok(())
}
