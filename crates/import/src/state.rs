//! Reads player state: an export with a line for each cell, or a table with a row for each player.

use std::{
    io::{BufRead, BufReader, Read},
    path::Path,
    sync::Arc,
};

use galoo_proto::{
    limits::CELL_BYTES_MAX,
    lossless,
    value::{Mutation, Value, mutation::Change, value::Kind},
};
use serde::{Deserialize, Deserializer, de::IgnoredAny};
use serde_json::value::RawValue;

use crate::{
    compression::Meter,
    fields::Role,
    format::{self, FormatOptions},
    json::{self, Members},
    names,
    plan::PlanOptions,
    runs::Records,
    source::{Line, Source, SourceError},
};

/// Maximum length of a line of an export. An escape takes up to six bytes for one.
const CELL_LINE_BYTES_MAX: usize = 7 * CELL_BYTES_MAX;
/// The keys by which a line of an export is recognized.
const CELL_KEYS: [&str; 3] = ["player_id", "family", "qualifier"];

/// The options that say how to read a table.
#[derive(Debug, Clone, Default)]
pub struct TableOptions {
    /// The options that override the detection of the format.
    pub format: FormatOptions,
    /// `--player-field`.
    pub player_field: Option<String>,
    /// `--family`: the family of the columns that are not named `FAMILY:QUALIFIER`.
    pub family: Option<String>,
}

/// One line or row of the input.
#[derive(Debug, PartialEq)]
pub struct StateLine {
    /// The number of the line on which it starts.
    pub number: u64,
    /// The line's text, or the row as a JSON object.
    pub text: Vec<u8>,
    /// The player and the puts of the cells, or the reason why the line is invalid.
    pub write: Result<(String, Vec<Mutation>), String>,
}

/// Distinguishes a null member from an absent one.
fn present<'de, D: Deserializer<'de>, T: Deserialize<'de>>(from: D) -> Result<Option<T>, D::Error> {
    T::deserialize(from).map(Some)
}

/// A line of [`lossless::cell_line`].
#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
struct CellLine<'a> {
    player_id: String,
    family: String,
    qualifier: String,
    #[serde(borrow, default, deserialize_with = "present")]
    value: Option<&'a RawValue>,
    json_text: Option<String>,
    #[serde(default, deserialize_with = "present")]
    expires_ms: Option<Option<u64>>,
}

fn put(family: String, qualifier: String, value: Value) -> Mutation {
    Mutation { family, qualifier, change: Some(Change::Put(value)), ..Mutation::default() }
}

fn parse_cell(text: &[u8]) -> Result<(String, Vec<Mutation>), String> {
    let line: CellLine<'_> = serde_json::from_slice(text).map_err(|error| error.to_string())?;
    let value = match (line.value, line.json_text) {
        (Some(raw), None) => lossless::decode(raw.get())?,
        (None, Some(text)) => {
            serde_json::from_str::<IgnoredAny>(&text).map_err(|error| format!("json_text: {error}"))?;
            Value { kind: Some(Kind::Json(text)) }
        }
        _ => return Err("a cell needs either value or json_text".to_owned()),
    };
    // Null means no expiry, even in a family with a TTL.
    let ttl_ms = (line.expires_ms == Some(None)).then_some(0);
    let expires_at_ms = line.expires_ms.flatten();
    Ok((line.player_id, vec![Mutation { ttl_ms, expires_at_ms, ..put(line.family, line.qualifier, value) }]))
}

/// Returns whether an input starts with a line of an export. The prefix may end within that line's value.
fn is_export(prefix: &[u8]) -> bool {
    let text = String::from_utf8_lossy(prefix);
    let first = text.trim_start_matches('\u{feff}').trim_start().lines().next().unwrap_or_default();
    first.starts_with('{') && CELL_KEYS.iter().all(|key| first.contains(&format!("\"{key}\":")))
}

/// The rows of a table.
struct Table {
    records: Box<dyn Records>,
    options: TableOptions,
    members: Members,
}

/// Chooses the column of the player's id, unless that is in doubt.
fn player_column(columns: &[String]) -> Result<String, String> {
    let suggests =
        |name: &&String| names::tier(Role::Player, name).is_some_and(|tier| tier < 2) || names::loose(name) == "id";
    let mut candidates: Vec<&String> = columns.iter().filter(|name| names::loose(name) == "playerid").collect();
    if candidates.is_empty() {
        candidates = columns.iter().filter(suggests).collect();
    }
    match candidates[..] {
        [only] => Ok(only.clone()),
        _ => Err(format!("specify --player-field with one of the columns {}", columns.join(", "))),
    }
}

impl Table {
    /// Returns the next row. The outer error means that the options do not suit the table.
    fn next(&mut self, name: &str) -> Result<Option<StateLine>, SourceError> {
        let Self { records, options, members } = self;
        while let Some((number, line)) = records.next_record()? {
            let (text, write) = match line {
                Line::Blank { .. } => continue,
                Line::TooLong { head, bytes } => (head, Err(format!("the row is too long: {bytes} bytes"))),
                Line::Invalid { text, reason } => (text, Err(reason.to_owned())),
                Line::Text(text) => match read_object(text, members) {
                    // An export that was saved in another encoding or layout.
                    Ok(row) if CELL_KEYS.iter().all(|key| members.position(row, key).is_some()) => {
                        (text, parse_cell(text))
                    }
                    Ok(row) => {
                        let refuse = |problem| SourceError::Format { name: name.to_owned(), problem };
                        (text, parse_row(row, members, options).map_err(refuse)?)
                    }
                    Err(reason) => (text, Err(reason)),
                },
            };
            return Ok(Some(StateLine { number, text: text.to_vec(), write }));
        }
        Ok(None)
    }
}

fn read_object<'t>(text: &'t [u8], members: &mut Members) -> Result<&'t str, String> {
    let text = std::str::from_utf8(text).map_err(|_| "invalid UTF-8".to_owned())?;
    members.read(text).map(|()| text).map_err(|error| error.to_string())
}

/// Converts a row. The outer error concerns the whole table.
fn parse_row(
    row: &str,
    members: &Members,
    options: &mut TableOptions,
) -> Result<Result<(String, Vec<Mutation>), String>, String> {
    let player_field = match &mut options.player_field {
        Some(given) => given,
        undetected => {
            let columns: Vec<String> = members.list().iter().map(|member| member.name(row).into_owned()).collect();
            undetected.insert(player_column(&columns)?)
        }
    };

    let mut player = None;
    let mut mutations = Vec::with_capacity(members.list().len());
    for member in members.list() {
        let (column, value) = (member.name(row), member.value(row));
        if column == *player_field {
            player = player_id(value);
            continue;
        }
        let named = column.split_once(':').or_else(|| Some((options.family.as_deref()?, &*column)));
        let (family, qualifier) = named.ok_or_else(|| {
            format!("the column {column:?} has no family; specify --family, or name it FAMILY:QUALIFIER")
        })?;
        match lossless::decode(value.text) {
            Ok(Value { kind: Some(Kind::Null(_)) }) => {}
            Ok(value) => mutations.push(put(family.to_owned(), qualifier.to_owned(), value)),
            Err(reason) => return Ok(Err(format!("{column}: {reason}"))),
        }
    }
    let missing = || format!("the row has no string or integer in the player field {player_field}");
    Ok(player.map(|player| (player, mutations)).ok_or_else(missing))
}

fn player_id(value: json::Value<'_>) -> Option<String> {
    let is_integer = value.text.trim_start_matches('-').bytes().all(|byte| byte.is_ascii_digit());
    value.string().map(String::from).or_else(|| is_integer.then(|| value.text.to_owned()))
}

enum Lines {
    /// An export, and the number of its last line that has been read.
    Cells(Box<BufReader<Source>>, u64),
    Table(Table),
}

/// An opened input of player state.
pub struct StateInput {
    /// The base name, or `standard input`.
    pub name: String,
    /// The name that identifies the input in a repeated import.
    pub source_key: String,
    /// The counter of raw bytes read.
    pub meter: Arc<Meter>,
    /// The size of the file on disk, or `None` for a pipe.
    pub total_bytes: Option<u64>,
    lines: Lines,
}

impl StateInput {
    /// Opens the file at `path`, or standard input if it is `-`. `source_name` is the value of `--source`.
    pub fn open(path: &Path, source_name: Option<&str>, options: TableOptions) -> Result<Self, SourceError> {
        Self::of_source(Source::open(path, source_name)?, options)
    }

    fn of_source(source: Source, options: TableOptions) -> Result<Self, SourceError> {
        let name = source.name().to_owned();
        let source_key = source.source_key();
        let meter = source.meter();
        let total_bytes = source.total_bytes();
        let lines = if is_export(&source.prefix()) {
            Lines::Cells(Box::new(BufReader::new(source)), 0)
        } else {
            let mut plan = PlanOptions::default();
            plan.fields.player_field.clone_from(&options.player_field);
            let records = format::open(source, options.format, &plan)?.records;
            Lines::Table(Table { records, options, members: Members::default() })
        };
        Ok(Self { name, source_key, meter, total_bytes, lines })
    }

    /// Returns the next line that is not blank, or `None` at the end of the input.
    pub fn next_line(&mut self) -> Result<Option<StateLine>, SourceError> {
        let (reader, number) = match &mut self.lines {
            Lines::Table(table) => return table.next(&self.name),
            Lines::Cells(reader, number) => (reader, number),
        };
        loop {
            let line_last = *number;
            let failed = |source| SourceError::Read { name: self.name.clone(), line_last, source };
            let mut text = Vec::new();
            if reader.take(CELL_LINE_BYTES_MAX as u64).read_until(b'\n', &mut text).map_err(failed)? == 0 {
                return Ok(None);
            }
            *number += 1;
            let write = if text.len() == CELL_LINE_BYTES_MAX && !text.ends_with(b"\n") {
                reader.skip_until(b'\n').map_err(failed)?;
                Err(format!("the line is longer than {CELL_LINE_BYTES_MAX} bytes"))
            } else if text.trim_ascii().is_empty() {
                continue;
            } else {
                text.truncate(text.trim_ascii_end().len());
                parse_cell(&text)
            };
            return Ok(Some(StateLine { number: *number, text, write }));
        }
    }

    /// Returns warnings about the conversion of the rows read so far.
    pub fn warnings(&self) -> Vec<String> {
        match &self.lines {
            Lines::Cells(..) => Vec::new(),
            Lines::Table(table) => table.records.warnings(&Vec::from_iter(table.options.player_field.as_deref())),
        }
    }
}

#[cfg(test)]
#[path = "state_tests.rs"]
mod tests;
