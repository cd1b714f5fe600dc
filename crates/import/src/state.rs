//! Reads player state: an export with a line for each cell, or a table with one or several rows for each player.
//!
//! [`crate::format`] reads the records, as it does for events. The first run decides the [`layout`] of a table and the
//! [`types`] of its columns. A doubt within that run refuses the input, and a later one rejects its line.

mod export;
mod layout;
mod seen;
mod types;

use std::{collections::HashMap, path::Path, sync::Arc};

use galoo_proto::value::{Mutation, Value, ValueKind, mutation::Change};

use self::layout::Layout;
pub use self::{seen::SeenCells, types::ColumnType};
use crate::{
    compression::Meter,
    fields::Role,
    format::{self, FormatOptions, KEY_FIELD, Opened, Purpose},
    names,
    runs::{Run, RunReader},
    source::{Line, Source, SourceError},
};

/// The options that say how to read a table.
#[derive(Debug, Clone, Default)]
pub struct StateOptions {
    /// The options that override the detection of the format.
    pub format: FormatOptions,
    /// `--rows-field`.
    pub rows_field: Option<String>,
    /// `--player-field`.
    pub player_field: Option<String>,
    /// `--family`: the family of the cells that name none.
    pub family: Option<String>,
    /// `--family-field`.
    pub family_field: Option<String>,
    /// `--qualifier-field`. If there is any, each row is one cell.
    pub qualifier_fields: Vec<String>,
    /// `--value-field`.
    pub value_field: Option<String>,
    /// `--type`.
    pub types: Vec<ColumnType>,
    /// `--null`: the text that stands for null in a CSV file.
    pub null: Option<String>,
    /// The declared kinds of the game's families.
    pub family_kinds: HashMap<String, ValueKind>,
}

impl StateOptions {
    /// Returns whether a column's name is that of `--player-field`, or without that option suggests a player's id.
    pub(crate) fn may_be_player(&self, name: &str) -> bool {
        if let Some(given) = &self.player_field {
            return given == name || names::loose(given) == names::loose(name);
        }
        names::tier(Role::Player, name).is_some_and(|tier| tier < 2)
            || names::loose(name) == "id"
            || [KEY_FIELD, "PK", "pk"].contains(&name)
    }
}

/// A player and the puts of some of her cells.
pub type Write = (String, Vec<Mutation>);

/// One line or row of the input.
#[derive(Debug, PartialEq)]
pub struct StateLine {
    /// The number of the line on which it starts.
    pub number: u64,
    /// The line's text, or the row as a JSON object.
    pub text: Vec<u8>,
    /// Its cells, or the reason why the line is invalid.
    pub write: Result<Write, String>,
}

/// Why a row gives no cells.
enum Flaw {
    /// The row is wrong.
    Invalid(String),
    /// The row shows that the whole table may be misread. The message names the option that settles it.
    Doubt(String),
}

fn put(family: String, qualifier: String, value: Value) -> Mutation {
    Mutation { family, qualifier, change: Some(Change::Put(value)), ..Mutation::default() }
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
    /// How the input is read, one decision per line.
    pub choices: Vec<String>,
    runs: RunReader,
    /// `None` for an export, and for an input without a valid row.
    table: Option<Layout>,
    /// The rest of the current run.
    lines: std::vec::IntoIter<StateLine>,
}

impl StateInput {
    /// Opens the file at `path`, or standard input if it is `-`. `source_name` is the value of `--source`.
    pub fn open(path: &Path, source_name: Option<&str>, options: &StateOptions) -> Result<Self, SourceError> {
        Self::of_source(Source::open(path, source_name)?, options)
    }

    fn of_source(source: Source, options: &StateOptions) -> Result<Self, SourceError> {
        let name = source.name().to_owned();
        let source_key = source.source_key();
        let meter = source.meter();
        let total_bytes = source.total_bytes();
        let refuse = |problem| SourceError::Format { name: name.clone(), problem };

        let Opened { format, delimiter, layout, records, .. } =
            format::open(source, options.format, Purpose::State(options))?;
        let mut runs = RunReader::of_records(records);
        let first = runs.next_run()?;
        let text = |(_, line)| if let Line::Text(text) = line { Some(text) } else { None };
        let texts: Vec<&[u8]> = first.iter().flat_map(Run::lines).filter_map(text).collect();

        let mut choices =
            vec![format!("format: {}{}{layout}", format.name(), if layout.is_empty() { "" } else { "; " })];
        let is_export = delimiter.is_none()
            && options.qualifier_fields.is_empty()
            && texts.iter().any(|text| export::is_cell(text));
        let mut table = if is_export { None } else { Layout::choose(&texts, options, delimiter).map_err(refuse)? };
        match &table {
            Some(table) => choices.extend(table.choices()),
            None if is_export => choices.push("cells: one for each line, as an export has them".to_owned()),
            None => {}
        }

        let (lines, doubt) = first.map(|run| map_run(&run, table.as_mut())).unwrap_or_default();
        if let Some(doubt) = doubt {
            return Err(refuse(doubt));
        }
        Ok(Self { name, source_key, meter, total_bytes, choices, runs, table, lines: lines.into_iter() })
    }

    /// Returns the lines that have been read ahead. At first, they are the start of the input.
    pub fn upcoming(&self) -> &[StateLine] {
        self.lines.as_slice()
    }

    /// Returns the next line that is not blank, or `None` at the end of the input.
    pub fn next_line(&mut self) -> Result<Option<StateLine>, SourceError> {
        while self.upcoming().is_empty()
            && let Some(run) = self.runs.next_run()?
        {
            self.lines = map_run(&run, self.table.as_mut()).0.into_iter();
        }
        Ok(self.lines.next())
    }

    /// Returns warnings about the conversion of the rows read so far.
    pub fn warnings(&self) -> Vec<String> {
        self.runs.warnings(&[]).into_iter().chain(self.table.iter().flat_map(Layout::warnings)).collect()
    }
}

/// Returns the lines of a run, and the first [doubt](Flaw::Doubt) among them.
fn map_run(run: &Run, mut table: Option<&mut Layout>) -> (Vec<StateLine>, Option<String>) {
    let mut lines = Vec::with_capacity(run.line_count());
    let mut first_doubt = None;
    for (number, line) in run.lines() {
        let invalid = |reason: &str| Err(Flaw::Invalid(reason.to_owned()));
        let (text, write) = match line {
            Line::Blank { .. } => continue,
            Line::TooLong { head, bytes } => (head, invalid(&format!("the row is too long: {bytes} bytes"))),
            Line::Invalid { text, reason } => (text, invalid(reason)),
            Line::Text(text) => match (std::str::from_utf8(text), &mut table) {
                (Err(_), _) => (text, invalid("invalid UTF-8; specify --encoding if the file has another encoding")),
                (Ok(row), _) if crate::repair::is_decoration(row, false) => continue,
                (Ok(row), Some(table)) => (text, table.map(row)),
                (Ok(row), None) => (text, export::parse_cell(row).map_err(Flaw::Invalid)),
            },
        };
        let write = write.map_err(|flaw| match flaw {
            Flaw::Invalid(reason) => reason,
            Flaw::Doubt(reason) => {
                first_doubt.get_or_insert_with(|| format!("line {number}: {reason}"));
                reason
            }
        });
        lines.push(StateLine { number, text: text.to_vec(), write });
    }
    (lines, first_doubt)
}

#[cfg(test)]
#[path = "state_tests.rs"]
mod tests;
