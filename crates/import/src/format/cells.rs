//! Converts the cells of a table to JSON values. The first rows decide each column's type and decimal mark.
//!
//! A cell is never changed into a value that it may not mean. Digits with leading zeros stay text, and `1,234` is read
//! only if the decimal mark is known.

use std::{collections::HashSet, str::FromStr};

use crate::{
    counted,
    fields::Role,
    json::{Kind, Value},
    mapper::is_shortened,
    mapping::shown,
    names::{self, loose},
    plan::SERIALS,
    repair::is_non_finite,
    time_format::TimeFormat,
    timestamp::TimeUnit,
};

/// Cells that mean null in any column.
const NULLS: &[&str] = &["", "NULL", "null", "\\N"];
/// Cells that mean null in a column of numbers or booleans, in lowercase.
const PLACEHOLDERS: &[&str] =
    &["n/a", "na", "none", "nil", "-", "–", "#n/a", "#div/0!", "#value!", "#ref!", "#num!", "#name?", "#null!"];

/// The character before the fraction of a number: a value of `--decimal`.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
pub enum DecimalMark {
    /// `1,234.5`
    Point,
    /// `1.234,5`
    Comma,
}

impl FromStr for DecimalMark {
    type Err = String;

    fn from_str(text: &str) -> Result<Self, String> {
        match text {
            "point" | "." => Ok(Self::Point),
            "comma" | "," => Ok(Self::Comma),
            _ => Err(format!("unknown decimal mark {text:?}: expected point or comma")),
        }
    }
}

impl DecimalMark {
    /// Returns the JSON spelling of a number that is written with this mark and optional thousands separators.
    fn read(self, cell: &str) -> Option<String> {
        // Most numbers are plain digits.
        if matches!(cell.as_bytes(), [b'0'] | [b'1'..=b'9', ..])
            && cell.len() < 20
            && cell.bytes().all(|byte| byte.is_ascii_digit())
        {
            return Some(cell.to_owned());
        }
        let (mark, group) = if self == Self::Point { ('.', ',') } else { (',', '.') };
        let unsigned = cell.strip_prefix(['-', '−']);
        let digits = unsigned.unwrap_or(cell);
        let (integer, tail) = digits.split_at(digits.find([mark, 'e', 'E']).unwrap_or(digits.len()));
        let mut groups = integer.split([group, ' ', '\u{a0}', '\u{202f}', '\'', '’']);
        let first = groups.next()?;
        let is_grouped = (1..=3).contains(&first.len()) && first != "0" && groups.all(|group| group.len() == 3);
        if (first != integer && !is_grouped) || !first.bytes().all(|byte| byte.is_ascii_digit()) {
            return None;
        }
        let mut number = String::from(if unsigned.is_some() { "-" } else { "" });
        number.extend(integer.split([group, ' ', '\u{a0}', '\u{202f}', '\'', '’']));
        if integer.is_empty() && tail.starts_with(mark) {
            number.push('0');
        }
        number.push_str(&tail.replacen(mark, ".", 1));
        matches!(Value::parse(&number)?.kind, Kind::Integer | Kind::Decimal).then_some(number)
    }
}

/// Removes the padding around a cell, and the quotes that the parser kept because padding preceded them.
pub fn trimmed(cell: &str) -> &str {
    let inner = cell.trim_matches(|letter: char| letter.is_whitespace() || letter == '\0' || letter == '\u{feff}');
    let unquoted = inner.strip_prefix('"').and_then(|rest| rest.strip_suffix('"'));
    unquoted.filter(|_| cell.starts_with(' ')).unwrap_or(inner)
}

/// Appends `text` to `json` as a string.
pub(super) fn push_string(text: &str, json: &mut String) {
    if text.bytes().any(|byte| matches!(byte, ..b' ' | b'"' | b'\\')) {
        json.push_str(&serde_json::Value::from(text).to_string());
    } else {
        json.extend(["\"", text, "\""]);
    }
}

fn is_number(cell: &str) -> bool {
    DecimalMark::Point.read(cell).is_some() || DecimalMark::Comma.read(cell).is_some()
}

fn is_placeholder(cell: &str) -> bool {
    PLACEHOLDERS.iter().any(|placeholder| cell.eq_ignore_ascii_case(placeholder))
}

fn boolean(cell: &str) -> Option<&'static str> {
    ["true", "false"].into_iter().find(|word| cell.eq_ignore_ascii_case(word))
}

/// Reads a boolean as PostgreSQL writes it.
fn letter_boolean(cell: &str) -> Option<&'static str> {
    match cell {
        "t" => Some("true"),
        "f" => Some("false"),
        _ => None,
    }
}

/// Returns whether a cell is digits that a number would not preserve.
fn is_code(cell: &str) -> bool {
    cell.len() > 1
        && cell.bytes().all(|byte| byte.is_ascii_digit())
        && (cell.starts_with('0') || cell.parse::<u64>().is_err())
}

/// Returns whether a cell of an id column only looks like a fraction, as GA4's `1234567890.1740830400` does. `12.0` is
/// how pandas writes the id 12.
fn is_dotted_id(cell: &str) -> bool {
    cell.split_once('.').is_some_and(|(_, tail)| {
        tail.bytes().all(|byte| byte.is_ascii_digit()) && tail.bytes().any(|digit| digit != b'0')
    })
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Type {
    Text,
    Number,
    Boolean,
    /// Booleans that are written as `t` and `f`.
    Letter,
    /// The sample has no value, so each cell has its own type.
    Unknown,
}

/// The number of cells of some kind, and the first of them.
#[derive(Default)]
struct Oddity(u64, String);

impl Oddity {
    fn add(&mut self, cell: &str) {
        if self.0 == 0 {
            self.1 = shown(cell);
        }
        self.0 += 1;
    }
}

/// The value of a cell that is not null.
#[derive(Debug, PartialEq, Eq)]
pub enum Cell {
    /// A number, a boolean, an object or an array, as JSON.
    Json(String),
    /// NaN or an infinity, which JSON cannot hold.
    NonFinite,
    /// The cell's text.
    Text,
}

/// The reader of one column of a table.
pub struct Column {
    pub(super) name: String,
    /// The start of the column's JSON member: `,"name":`.
    key: String,
    kind: Type,
    mark: Option<DecimalMark>,
    /// A warning from the sample.
    doubt: Option<String>,
    nulled: Oddity,
    strays: Oddity,
    shortened: Oddity,
}

impl Column {
    /// Returns the readers of a table's columns, given each one's name and first cells. `decimal` is the user's choice.
    ///
    /// # Errors
    /// The decimal mark is unknown, and one of the cells depends on it.
    pub fn of_table(
        names: Vec<String>,
        samples: &[Vec<&str>],
        decimal: Option<DecimalMark>,
        delimiter: u8,
    ) -> Result<Vec<Self>, String> {
        let mut columns: Vec<Self> =
            names.into_iter().zip(samples).map(|(name, cells)| Self::new(name, cells)).collect();
        let marks: HashSet<DecimalMark> = columns.iter().filter_map(|column| column.mark).collect();
        let usual = marks.iter().next().copied().filter(|_| marks.len() == 1);
        for (column, cells) in columns.iter_mut().zip(samples) {
            column.resolve_decimal_mark(decimal, usual, delimiter, cells)?;
        }
        Ok(columns)
    }

    /// Chooses the column's type from a sample of its cells.
    fn new(name: String, cells: &[&str]) -> Self {
        let is_value = |cell: &&str| !NULLS.contains(cell) && !is_placeholder(cell) && !is_non_finite(cell);
        let values: Vec<&str> = cells.iter().copied().filter(is_value).collect();
        let is_most = |test: &dyn Fn(&str) -> bool| values.iter().filter(|cell| test(cell)).count() * 2 > values.len();
        let is_id = names::is_id_column(&name);
        let is_text = names::tier(Role::Type, &name).is_some()
            || names::is_text_column(&name)
            || values.iter().any(|cell| is_code(cell) || (is_id && (!is_number(cell) || is_dotted_id(cell))));
        let has_letters = values.iter().all(|cell| letter_boolean(cell).is_some())
            && names::tier(Role::Player, &name).is_none()
            && !["gender", "sex"].iter().any(|ending| loose(&name).ends_with(ending));
        let kind = match () {
            () if is_text => Type::Text,
            () if values.is_empty() => Type::Unknown,
            () if has_letters => Type::Letter,
            () if is_most(&is_number) => Type::Number,
            () if is_most(&|cell| boolean(cell).is_some()) => Type::Boolean,
            () => Type::Text,
        };
        let only = |mark: DecimalMark, other: DecimalMark| {
            values.iter().any(|cell| mark.read(cell).is_some() && other.read(cell).is_none())
        };
        let mark = match (only(DecimalMark::Point, DecimalMark::Comma), only(DecimalMark::Comma, DecimalMark::Point)) {
            (true, false) if kind == Type::Number => Some(DecimalMark::Point),
            (false, true) if kind == Type::Number => Some(DecimalMark::Comma),
            _ => None,
        };
        let has_unit = |cell: &str| {
            !is_number(cell)
                && is_number(cell.trim_matches(|letter: char| "$€£¥%".contains(letter) || letter.is_whitespace()))
        };
        let is_local_date = |cell: &str| {
            TimeUnit::Rfc3339.milliseconds(cell).is_none()
                && [TimeFormat::DayFirst, TimeFormat::MonthFirst].iter().any(|order| order.milliseconds(cell).is_some())
        };
        let is_serial = |cell: &str| cell.parse().is_ok_and(|days: f64| SERIALS.contains(&days));
        let is_named_date =
            ["date", "day", "_at", "_on", "login", "seen"].iter().any(|ending| name.to_lowercase().ends_with(ending));
        let doubt = match values.first() {
            Some(first) if is_named_date && is_most(&is_serial) => {
                Some(format!("may have spreadsheet serial dates, such as {first}, which are stored as numbers"))
            }
            Some(first) if is_most(&has_unit) => {
                Some(format!("has numbers with a unit, such as {first:?}, which are stored as text"))
            }
            Some(first) if is_most(&is_local_date) => {
                Some(format!("has dates that are not ISO 8601, such as {first:?}, which are stored as text"))
            }
            _ => None,
        };
        let key = format!(",{}:", serde_json::Value::from(name.as_str()));
        let (nulled, strays, shortened) = Default::default();
        Self { name, key, kind, mark, doubt, nulled, strays, shortened }
    }

    /// Returns whether all cells are read as text.
    pub fn is_text(&self) -> bool {
        self.kind == Type::Text
    }

    /// Returns `number` or `bool` if the sample has shown such a type.
    pub(crate) fn scalar_type(&self) -> Option<&'static str> {
        match self.kind {
            Type::Number => Some("number"),
            Type::Boolean | Type::Letter => Some("bool"),
            Type::Text | Type::Unknown => None,
        }
    }

    /// Takes the decimal mark from the option, the column's own cells, or the `usual` one of the other columns.
    ///
    /// # Errors
    /// The mark is unknown, and one of `cells` depends on it.
    fn resolve_decimal_mark(
        &mut self,
        given: Option<DecimalMark>,
        usual: Option<DecimalMark>,
        delimiter: u8,
        cells: &[&str],
    ) -> Result<(), String> {
        self.mark = given.or(self.mark).or(usual);
        if self.kind != Type::Number || self.mark.is_some() {
            return Ok(());
        }
        // Programs that write decimal commas separate cells with semicolons, or else quote them.
        let ambiguous = cells.iter().find(|cell| self.number(cell).is_err());
        if delimiter != b';' && cells.iter().all(|cell| !(cell.contains(',') && is_number(cell))) {
            if let Some(cell) = ambiguous.filter(|_| delimiter != b',') {
                self.doubt = Some(format!(
                    "has numbers such as {cell}, which are read with a decimal point; specify --decimal comma if it \
                     separates thousands"
                ));
            }
            self.mark = (ambiguous.is_some() || delimiter == b',').then_some(DecimalMark::Point);
            return Ok(());
        }
        ambiguous.map_or(Ok(()), |cell| self.number(cell).map(drop))
    }

    /// Returns the JSON spelling of a cell that is a number.
    fn number(&self, cell: &str) -> Result<Option<String>, String> {
        if let Some(mark) = self.mark {
            return Ok(mark.read(cell));
        }
        match (DecimalMark::Point.read(cell), DecimalMark::Comma.read(cell)) {
            (Some(point), Some(comma)) if point != comma => Err(format!(
                "the number {cell} in column {} is ambiguous; write it without a separator of thousands, or run `galoo \
                 import` with --decimal point to read it as {point}, or --decimal comma to read it as {comma}",
                self.name
            )),
            (point, comma) => Ok(point.or(comma)),
        }
    }

    /// Appends a comma and the member for `cell` to `object`, unless the cell is null.
    ///
    /// # Errors
    /// The cell is a number whose decimal mark is ambiguous.
    pub(super) fn write(&mut self, cell: &str, object: &mut String) -> Result<(), String> {
        let Some(value) = self.read(cell)? else { return Ok(()) };
        object.push_str(&self.key);
        match value {
            Cell::Json(json) => object.push_str(&json),
            // The mapper stores it as null and counts it.
            Cell::NonFinite => object.push_str("NaN"),
            Cell::Text => push_string(cell, object),
        }
        Ok(())
    }

    /// Returns the value of a [`trimmed`] cell, or `None` if it is null.
    ///
    /// # Errors
    /// The cell is a number whose decimal mark is ambiguous.
    pub fn read(&mut self, cell: &str) -> Result<Option<Cell>, String> {
        if NULLS.contains(&cell) {
            return Ok(None);
        }
        let is_typed = self.scalar_type().is_some();
        if is_typed && is_placeholder(cell) {
            self.nulled.add(cell);
            return Ok(None);
        }
        if is_shortened(cell) {
            self.shortened.add(cell);
        }
        let value = match self.kind {
            Type::Text => None,
            _ if is_non_finite(cell) => return Ok(Some(Cell::NonFinite)),
            _ if is_code(cell) => None,
            Type::Number => self.number(cell)?,
            Type::Boolean => boolean(cell).map(str::to_owned),
            Type::Letter => letter_boolean(cell).map(str::to_owned),
            Type::Unknown => self.number(cell)?.or_else(|| boolean(cell).map(str::to_owned)),
        };
        let is_nested = || cell.starts_with(['{', '[']) && Value::parse(cell).is_some();
        let json = value.or_else(|| is_nested().then(|| cell.to_owned()));
        if json.is_none() && is_typed {
            self.strays.add(cell);
        }
        Ok(Some(json.map_or(Cell::Text, Cell::Json)))
    }

    /// Returns warnings about the cells written so far.
    pub fn warnings(&self) -> impl Iterator<Item = String> {
        self.describe(&self.strays)
    }

    /// Like [`Self::warnings`], for a caller that rejects the cells of another type than the rest.
    pub(crate) fn warnings_without_strays(&self) -> impl Iterator<Item = String> {
        static NONE: Oddity = Oddity(0, String::new());
        self.describe(&NONE)
    }

    fn describe<'a>(&'a self, strays: &'a Oddity) -> impl Iterator<Item = String> {
        let oddities = [
            (&self.nulled, "without a value, stored as null"),
            (strays, "of another type than the rest, stored as text"),
            (&self.shortened, "in scientific notation, in which a spreadsheet may have dropped digits"),
        ];
        let described =
            oddities.into_iter().filter(|(oddity, _)| oddity.0 > 0).map(|(Oddity(count, first), description)| {
                format!("has {} {description} (the first is {first:?})", counted(*count, "cell"))
            });
        self.doubt.clone().into_iter().chain(described).map(|text| format!("column {} {text}", self.name))
    }
}
