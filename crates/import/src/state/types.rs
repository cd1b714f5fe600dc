//! Converts the values of a table's columns to the values of cells.
//!
//! `--type` comes first. JSON and Parquet otherwise have their own types. In CSV, the kind of the cell's family is next,
//! and then the sample. Text is never trimmed or taken for null, and the digits of an id stay text.

use std::{collections::HashMap, str::FromStr};

use galoo_proto::{
    lossless,
    value::{Value, ValueKind, value::Kind},
};

use super::{Flaw, StateOptions};
use crate::{
    counted,
    format::{Cell, Column, Store, trimmed},
    json,
    mapper::{is_shortened, whole_number},
    mapping::shown,
    names,
    repair::is_non_finite,
    sample::Sample,
};

/// A value of `--type`: `COLUMN=TYPE`.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ColumnType {
    column: String,
    kind: ValueKind,
}

impl FromStr for ColumnType {
    type Err = String;

    fn from_str(text: &str) -> Result<Self, String> {
        let parsed = text.rsplit_once('=').and_then(|(column, kind)| {
            Some(Self { column: column.to_owned(), kind: ValueKind::from_str_name(&kind.to_uppercase())? })
        });
        parsed.ok_or_else(|| {
            "expected COLUMN=TYPE, with the type string, int, float, bool, bytes, json or any".to_owned()
        })
    }
}

fn kind_name(kind: ValueKind) -> String {
    kind.as_str_name().to_lowercase()
}

/// A column of a CSV file.
struct TextColumn {
    /// The kind that the sample suggests, or `Any` if `scalars` decides.
    kind: ValueKind,
    /// Reads numbers and booleans as people write them.
    scalars: Column,
    is_id: bool,
    /// Whether it has ids that pandas has written as `12.0`.
    has_floats: bool,
    /// The first cell that was stored with spaces around it.
    padded: Option<String>,
}

/// The types of a table's columns.
pub(super) struct Types {
    given: HashMap<String, ValueKind>,
    /// Empty unless the input is CSV.
    columns: foldhash::HashMap<String, TextColumn>,
    family_kinds: HashMap<String, ValueKind>,
    null: Option<String>,
    /// Whether a comma in a number may instead separate the elements of a list, and a backslash may be an escape.
    doubts_commas: bool,
    doubts_backslashes: bool,
    /// The number of NaN and infinite values that were read as null.
    pub(super) non_finite: u64,
}

/// Returns whether all cells are numbers, and some are integers with a fraction of zero.
pub(super) fn has_whole_floats(cells: impl Iterator<Item = impl AsRef<str>>) -> bool {
    let is_whole = |cell: &str| json::Value::parse(cell).and_then(whole_number).is_some();
    let mut numbers = cells.map(|cell| cell.as_ref().parse::<f64>().ok().map(|_| is_whole(cell.as_ref())));
    numbers.try_fold(false, |has_any, is_whole| Some(has_any | is_whole?)) == Some(true)
}

/// Returns whether a number is written in full, but so large that a float loses its units.
fn is_too_precise(text: &str) -> bool {
    let integer = text.trim_start_matches('-').split_once('.').map(|(integer, _)| integer);
    integer.is_some_and(|integer| integer.len() > 16 && integer.bytes().all(|byte| byte.is_ascii_digit()))
}

/// Chooses the kind of a column of text from its first cells, none of which is null.
fn detected_kind(cells: &[&str], is_text: bool, store: Store) -> ValueKind {
    let all = |test: &dyn Fn(&str) -> bool| !cells.is_empty() && cells.iter().all(|cell| test(cell));
    // `0x` also starts the addresses of wallets.
    let bytes_prefix = if store == Store::Cassandra { "0x" } else { "\\x" };
    if all(&|cell| cell.starts_with(bytes_prefix) && Value::parse_as(cell, ValueKind::Bytes).is_some()) {
        ValueKind::Bytes
    } else if all(&|cell| cell.starts_with(['{', '[']) && json::Value::parse(cell).is_some()) {
        ValueKind::Json
    } else if is_text {
        ValueKind::String
    } else {
        ValueKind::Any
    }
}

/// Converts a value that has a type of its own to `kind`, unless that would change its meaning.
fn converted(value: Value, text: &str, kind: ValueKind) -> Option<Value> {
    let converted = match (value.kind.as_ref()?, kind) {
        (_, ValueKind::Any) | (Kind::Bytes(_), ValueKind::Bytes) => return Some(value),
        (Kind::String(string), _) => return Value::parse_as(string, kind),
        (Kind::Bytes(bytes), _) => return Value::parse_as(std::str::from_utf8(bytes).ok()?, kind),
        (Kind::Float(_), ValueKind::Int) => Kind::Int(value.as_integer()?),
        (Kind::Int(flag @ (0 | 1)), ValueKind::Bool) => Kind::Bool(*flag == 1),
        (_, ValueKind::Bytes) => return None,
        _ => return Value::parse_as(text, kind),
    };
    Some(Value { kind: Some(converted) })
}

impl Types {
    /// Chooses the types of `columns`. `delimiter` is that of a CSV file.
    pub(super) fn choose(
        columns: &[String],
        sample: &Sample,
        options: &StateOptions,
        delimiter: Option<u8>,
    ) -> Result<Self, String> {
        let given: HashMap<_, _> = options.types.iter().map(|given| (given.column.clone(), given.kind)).collect();
        if let Some(name) = given.keys().find(|name| !columns.contains(name)) {
            return Err(format!("--type names {name:?}, but the columns with values are {}", columns.join(", ")));
        }
        let family_kinds = delimiter.map(|_| options.family_kinds.clone()).unwrap_or_default();
        let mut types = Self {
            given,
            columns: Default::default(),
            family_kinds,
            null: options.null.clone(),
            doubts_commas: delimiter != Some(b';') && options.format.decimal.is_none(),
            doubts_backslashes: delimiter == Some(b'\t') && options.format.store == Store::Auto,
            non_finite: 0,
        };
        let Some(delimiter) = delimiter else { return Ok(types) };

        let mut cells: HashMap<_, Vec<_>> = HashMap::new();
        for (name, cell) in sample.members().filter_map(|(name, value)| Some((name, value.string()?))) {
            let is_sampled = types
                .given
                .get(&*name)
                .is_none_or(|kind| matches!(kind, ValueKind::Int | ValueKind::Float | ValueKind::Bool));
            cells.entry(name).or_default().extend((is_sampled && !types.is_null(&cell)).then_some(cell));
        }
        let sample_of =
            |name: &String| cells.get(name.as_str()).into_iter().flatten().map(|cell| trimmed(cell)).collect();
        let samples: Vec<Vec<&str>> = columns.iter().map(sample_of).collect();
        let scalars = Column::of_table(columns.to_vec(), &samples, options.format.decimal, delimiter)?;
        for ((name, cells), scalars) in columns.iter().zip(&samples).zip(scalars) {
            let is_id =
                names::is_id_column(name) || names::PLATFORM.iter().any(|id| names::loose(id) == names::loose(name));
            // Words such as `null` and `none` are names, unless the column also has numbers.
            let has_words = scalars.scalar_type().is_none() && cells.iter().any(|cell| !is_non_finite(cell));
            let kind = detected_kind(cells, is_id || has_words || scalars.is_text(), options.format.store);
            types.columns.insert(
                name.clone(),
                TextColumn { kind, scalars, is_id, has_floats: is_id && has_whole_floats(cells.iter()), padded: None },
            );
        }
        Ok(types)
    }

    fn is_null(&self, cell: &str) -> bool {
        self.null.as_deref().map_or(cell == "\\N", |null| cell == null)
    }

    /// Fails for text that has two meanings, unless an option says which it has.
    pub(super) fn check_text(&self, column: &str, text: &str) -> Result<(), Flaw> {
        match text {
            _ if self.is_null(text) => Err(Flaw::Invalid(format!("{column} is null"))),
            "NULL" if self.null.is_none() => Err(Flaw::Doubt(format!(
                "column {column} has the text NULL; specify --null NULL if it stands for no value, or else --null ''"
            ))),
            _ if self.doubts_backslashes && text.contains('\\') => Err(Flaw::Doubt(format!(
                "column {column} has a backslash; specify --from postgres or --from mysql if it is an escape, or else \
                 --from none"
            ))),
            _ => Ok(()),
        }
    }

    fn declared(&self, column: &str, family: Option<&str>) -> Option<ValueKind> {
        let of_family = || self.family_kinds.get(family?).filter(|kind| **kind != ValueKind::Any);
        self.given.get(column).or_else(of_family).copied()
    }

    /// Returns the type of a column whose cells are in `family`, or `None` if each value has its own.
    pub(super) fn describe(&self, column: &str, family: Option<&str>) -> Option<String> {
        self.declared(column, family).map(kind_name).or_else(|| {
            let TextColumn { kind, scalars, .. } = self.columns.get(column)?;
            Some(
                scalars
                    .scalar_type()
                    .filter(|_| *kind == ValueKind::Any)
                    .map_or_else(|| kind_name(*kind), str::to_owned),
            )
        })
    }

    /// Converts a value of `column` for a cell of `family`. Returns `None` for null.
    pub(super) fn read(
        &mut self,
        column: &str,
        family: Option<&str>,
        value: json::Value<'_>,
    ) -> Result<Option<Value>, Flaw> {
        let declared = self.declared(column, family);
        let invalid = |reason: String| Flaw::Invalid(format!("column {column}: {reason}"));
        let mistyped = |kind| invalid(format!("{} is not of the type {}", shown(value.text), kind_name(kind)));
        let typed = |text: &str, kind| match kind {
            ValueKind::Any if is_too_precise(text) => Err(invalid(format!(
                "a float would round {text}; specify --type {column}=string or --type {column}=float"
            ))),
            // An integer beyond 64 bits can still be a string.
            ValueKind::String if !text.starts_with(['"', '{']) => Ok(Value::parse_as(text, kind)),
            _ => {
                converted(lossless::decode(text).map_err(invalid)?, text, kind).map(Some).ok_or_else(|| mistyped(kind))
            }
        };
        if value.kind == json::Kind::Null {
            return Ok(None);
        }
        let (Some(cell), Some(own)) = (value.string(), self.columns.get(column)) else {
            return typed(value.text, declared.unwrap_or(ValueKind::Any));
        };
        if self.is_null(&cell) {
            return Ok(None);
        }

        let kind = declared.unwrap_or(own.kind);
        if matches!(kind, ValueKind::String | ValueKind::Bytes | ValueKind::Json) {
            self.check_text(column, &cell)?;
        }
        let own = self.columns.get_mut(column).expect("the column was found above");
        match kind {
            ValueKind::String if own.is_id && is_shortened(&cell) => {
                Err(invalid(format!("a spreadsheet rounded {cell} to scientific notation; export the column as text")))
            }
            ValueKind::String => {
                if own.padded.is_none() && cell.trim() != cell {
                    own.padded = Some(shown(&cell));
                }
                let id = own.has_floats.then(|| json::Value::parse(&cell).and_then(whole_number)).flatten();
                Ok(Value::parse_as(id.unwrap_or(&cell), kind))
            }
            ValueKind::Bytes | ValueKind::Json => Value::parse_as(&cell, kind).map(Some).ok_or_else(|| mistyped(kind)),
            _ if trimmed(&cell).is_empty() => Ok(None),
            _ => match (own.scalars.read(trimmed(&cell)).map_err(Flaw::Doubt)?, own.scalars.scalar_type()) {
                (None, _) => Ok(None),
                (Some(Cell::NonFinite), _) => {
                    self.non_finite += 1;
                    Ok(None)
                }
                (Some(Cell::Json(text)), _)
                    if kind == ValueKind::Any
                        && self.doubts_commas
                        && cell.contains(',')
                        && !text.starts_with(['[', '{']) =>
                {
                    Err(Flaw::Doubt(format!(
                        "column {column} has {cell:?}; specify --decimal point or --decimal comma if it is a number, or \
                         --type {column}=string if it is a list"
                    )))
                }
                (Some(Cell::Json(text)), _) => typed(&text, kind),
                (Some(Cell::Text), _) if kind != ValueKind::Any => {
                    Value::parse_as(trimmed(&cell), kind).map(Some).ok_or_else(|| mistyped(kind))
                }
                (Some(Cell::Text), Some(usual)) => Err(Flaw::Doubt(format!(
                    "column {column} has the type {usual}, but also {:?}; correct it, or specify --type {column}=string, \
                     or --type {column}=any for a type by each value",
                    shown(&cell)
                ))),
                (Some(Cell::Text), None) => Ok(Value::parse_as(&cell, ValueKind::String)),
            },
        }
    }

    /// Returns warnings about the cells read so far.
    pub(super) fn warnings(&self) -> Vec<String> {
        let of_column = |(name, column): (&String, &TextColumn)| {
            let padded =
                column.padded.iter().map(|cell| format!("column {name} has spaces around {cell:?}, which stay"));
            column.scalars.warnings_without_strays().chain(padded).collect::<Vec<_>>()
        };
        let mut warnings: Vec<String> = self.columns.iter().flat_map(of_column).collect();
        warnings.sort();
        let nulled = format!("read {} as null", counted(self.non_finite, "NaN or infinite value"));
        warnings.extend((self.non_finite > 0).then_some(nulled));
        warnings
    }
}
