//! The templates of `to_char`, `to_date` and `to_timestamp`.

use std::rc::Rc;

use super::cache::Cache;
use crate::{Error, Result, sqlstate};

/// The maximum length of a template. It also bounds the length of the result.
const TEMPLATE_BYTES_MAX: usize = 64 << 10;

/// The months as Roman numerals.
pub(super) const ROMAN_MONTHS: [&str; 12] = ["I", "II", "III", "IV", "V", "VI", "VII", "VIII", "IX", "X", "XI", "XII"];

/// The field that a pattern stands for.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Field {
    Era,
    Century,
    /// The last digits of the year, 1 to 4.
    Year(usize),
    IsoYear(usize),
    YearWithComma,
    Quarter,
    Month,
    MonthName {
        is_short: bool,
    },
    RomanMonth,
    WeekOfYear,
    IsoWeek,
    WeekOfMonth,
    DayOfYear,
    IsoDayOfYear,
    DayOfMonth,
    DayOfWeek,
    IsoDayOfWeek,
    DayName {
        is_short: bool,
    },
    Julian,
    Meridiem,
    Hour12,
    Hour24,
    Minute,
    Second,
    SecondOfDay,
    /// The first digits of the fraction of a second, 1 to 6.
    Fraction(usize),
    ZoneName,
    ZoneHour,
    ZoneMinute,
    ZoneOffset,
    /// `FX`: separators in the input must match the template.
    Exact,
}

/// The patterns, each before any that is a prefix of it. All are also valid in lower case.
const PATTERNS: &[(&str, Field)] = &[
    ("A.D.", Field::Era),
    ("AD", Field::Era),
    ("B.C.", Field::Era),
    ("BC", Field::Era),
    ("A.M.", Field::Meridiem),
    ("AM", Field::Meridiem),
    ("P.M.", Field::Meridiem),
    ("PM", Field::Meridiem),
    ("CC", Field::Century),
    ("DAY", Field::DayName { is_short: false }),
    ("Day", Field::DayName { is_short: false }),
    ("DY", Field::DayName { is_short: true }),
    ("Dy", Field::DayName { is_short: true }),
    ("DDD", Field::DayOfYear),
    ("DD", Field::DayOfMonth),
    ("D", Field::DayOfWeek),
    ("FF1", Field::Fraction(1)),
    ("FF2", Field::Fraction(2)),
    ("FF3", Field::Fraction(3)),
    ("FF4", Field::Fraction(4)),
    ("FF5", Field::Fraction(5)),
    ("FF6", Field::Fraction(6)),
    ("FX", Field::Exact),
    ("HH24", Field::Hour24),
    ("HH12", Field::Hour12),
    ("HH", Field::Hour12),
    ("IDDD", Field::IsoDayOfYear),
    ("ID", Field::IsoDayOfWeek),
    ("IW", Field::IsoWeek),
    ("IYYY", Field::IsoYear(4)),
    ("IYY", Field::IsoYear(3)),
    ("IY", Field::IsoYear(2)),
    ("I", Field::IsoYear(1)),
    ("J", Field::Julian),
    ("MI", Field::Minute),
    ("MM", Field::Month),
    ("MONTH", Field::MonthName { is_short: false }),
    ("Month", Field::MonthName { is_short: false }),
    ("MON", Field::MonthName { is_short: true }),
    ("Mon", Field::MonthName { is_short: true }),
    ("MS", Field::Fraction(3)),
    ("OF", Field::ZoneOffset),
    ("Q", Field::Quarter),
    ("RM", Field::RomanMonth),
    ("SSSSS", Field::SecondOfDay),
    ("SSSS", Field::SecondOfDay),
    ("SS", Field::Second),
    ("TZH", Field::ZoneHour),
    ("TZM", Field::ZoneMinute),
    ("TZ", Field::ZoneName),
    ("US", Field::Fraction(6)),
    ("WW", Field::WeekOfYear),
    ("W", Field::WeekOfMonth),
    ("Y,YYY", Field::YearWithComma),
    ("YYYY", Field::Year(4)),
    ("YYY", Field::Year(3)),
    ("YY", Field::Year(2)),
    ("Y", Field::Year(1)),
];

/// The letter case of a name.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Case {
    Upper,
    Capitalized,
    Lower,
}

/// A pattern with its modifiers.
#[derive(Clone, Copy, Debug)]
pub(super) struct Pattern {
    pub(super) name: &'static str,
    pub(super) field: Field,
    pub(super) case: Case,
    /// `FM`: no padding.
    pub(super) is_compact: bool,
    /// `TM`: names are not padded.
    pub(super) is_localized: bool,
    /// `TH` or `th`: an ordinal suffix.
    pub(super) ordinal: Option<Case>,
}

#[derive(Clone, Copy, Debug)]
pub(super) enum Item {
    Pattern(Pattern),
    /// Unquoted white space or punctuation.
    Separator(char),
    Literal(char),
}

thread_local! {
    static TEMPLATES: Cache<(), Rc<[Item]>> = const { Cache::new() };
}

/// Parses a template.
pub(super) fn parse(template: &str) -> Result<Rc<[Item]>> {
    if template.len() > TEMPLATE_BYTES_MAX {
        return Err(Error::new(
            sqlstate::PROGRAM_LIMIT_EXCEEDED,
            format!("the format is longer than {TEMPLATE_BYTES_MAX} bytes"),
        ));
    }
    Ok(TEMPLATES.with(|cache| cache.get((), template, || items(template).into())))
}

pub(super) fn is_separator(character: char) -> bool {
    character.is_ascii_punctuation() || matches!(character, ' ' | '\t'..='\r')
}

fn items(mut rest: &str) -> Vec<Item> {
    let mut items = Vec::new();
    loop {
        let is_compact = take(&mut rest, &["FM", "fm"]);
        let is_localized = !is_compact && take(&mut rest, &["TM", "tm"]);
        if let Some((name, field, case)) = take_pattern(&mut rest) {
            let ordinal = [("TH", Case::Upper), ("th", Case::Lower)].into_iter().find(|(th, _)| take(&mut rest, &[th]));
            if ordinal.is_none() {
                // PostgreSQL accepts this suffix and ignores it.
                take(&mut rest, &["SP"]);
            }
            let ordinal = ordinal.map(|(_, case)| case);
            items.push(Item::Pattern(Pattern { name, field, case, is_compact, is_localized, ordinal }));
            continue;
        }
        let mut characters = rest.chars();
        match characters.next() {
            None => return items,
            Some('"') => {
                while let Some(next) = characters.next().filter(|next| *next != '"') {
                    items.push(Item::Literal(if next == '\\' { characters.next().unwrap_or(next) } else { next }));
                }
            }
            Some('\\') if rest.starts_with("\\\"") => items.extend(characters.next().map(Item::Separator)),
            Some(next) if is_separator(next) => items.push(Item::Separator(next)),
            Some(next) => items.push(Item::Literal(next)),
        }
        rest = characters.as_str();
    }
}

fn take(rest: &mut &str, prefixes: &[&str]) -> bool {
    let after = prefixes.iter().find_map(|prefix| rest.strip_prefix(prefix));
    *rest = after.unwrap_or(rest);
    after.is_some()
}

fn take_pattern(rest: &mut &str) -> Option<(&'static str, Field, Case)> {
    PATTERNS.iter().find_map(|&(name, field)| {
        let (written, after) = rest.split_at_checked(name.len())?;
        let case = if written == name {
            if name.bytes().any(|byte| byte.is_ascii_lowercase()) { Case::Capitalized } else { Case::Upper }
        } else if written.bytes().eq(name.bytes().map(|byte| byte.to_ascii_lowercase())) {
            Case::Lower
        } else {
            return None;
        };
        *rest = after;
        Some((name, field, case))
    })
}
