//! Finds the separator, the header row and the column types of a table from its first rows.
//!
//! The header of events is the row with the most names that suggest a player, time or type field. That of state is the
//! first row that names a player id, or else the first one that is as wide as the data. Both skip titles and notes.

use std::{
    cmp::Reverse,
    collections::HashSet,
    io::{BufRead, BufReader},
};

use super::{
    FormatOptions, Purpose,
    cells::{Column, trimmed},
    csv::{Splitter, is_total},
    quotes::{Quoting, Requoted},
    snowplow,
};
use crate::{
    detect::SAMPLE_LINES_MAX,
    fields::Role,
    mapping::shown,
    names,
    plan::{PlanOptions, TimeRule},
    state::StateOptions,
    time_format::TimeFormat,
};

/// The name that pandas gives its index in Parquet. In CSV, the index is a first column without a name.
pub(crate) const INDEX_FIELD: &str = "__index_level_0__";

const DELIMITERS: [u8; 4] = *b",\t;|";
/// Number of leading rows that may be the header.
const HEADER_ROWS_MAX: usize = 100;

/// How much a row looks like the header: whether it has no time, its number of roles, and its number of names.
type Score = (bool, usize, usize);

/// A row of a table's sample: the line on which it starts, and its cells.
type Row = (u64, Vec<String>);

/// The row that is a table's header.
struct Header {
    delimiter: u8,
    line: u64,
    width: usize,
}

/// How the cells of a table become JSON values.
pub(super) enum Cells {
    Typed(Vec<Column>),
    /// Each cell is a string, or null if it is empty.
    Text {
        /// The start of each column's JSON member: `,"name":`.
        keys: Vec<String>,
        /// Whether a space follows each separator, as the header shows, so that the cells are trimmed.
        is_padded: bool,
    },
}

/// The layout of a table.
pub(super) struct Table {
    pub(super) delimiter: u8,
    pub(super) quoting: Quoting,
    /// The line on which the header row starts, or 0 if the format implies the header.
    pub(super) header_line: u64,
    /// The cells of the header row.
    pub(super) header: Vec<String>,
    pub(super) cells: Cells,
    pub(super) warnings: Vec<String>,
}

/// Returns up to `count` rows of `text` with their line numbers.
fn rows(text: impl BufRead, delimiter: u8, count: usize) -> Vec<Row> {
    let mut splitter = Splitter::new(text, delimiter);
    let next = || {
        let row = splitter.next_row().ok()??;
        let cells =
            splitter.cells(row.cells.unwrap_or(0)).map(|cell| trimmed(&String::from_utf8_lossy(cell)).to_owned());
        Some((row.line_first, cells.collect()))
    };
    std::iter::from_fn(next).take(count).collect()
}

fn filled(cells: &[String]) -> usize {
    cells.iter().filter(|cell| !cell.is_empty()).count()
}

/// Finds the header of events among the first rows, which are given as each separator splits them.
fn events_header(splits: &[(u8, Vec<Row>)], plan: &PlanOptions) -> Result<Option<Header>, String> {
    let is_named = |role: Role, cell: &String| match plan.fields.given(role) {
        Some(given) => names::loose(given) == names::loose(cell),
        None => names::tier(role, cell).is_some(),
    };
    let is_time = |cell: &String| TimeFormat::Auto.milliseconds(cell).is_some() || TimeRule::magnitude(cell).is_some();
    let mut best: Option<(Score, Header)> = None;
    for (delimiter, rows) in splits {
        for (line, cells) in rows.iter().filter(|(_, cells)| filled(cells) >= 2) {
            let roles = Role::ALL.into_iter().filter(|role| cells.iter().any(|cell| is_named(*role, cell))).count();
            let is_data = cells.iter().any(is_time);
            let score = (!is_data, if roles >= 2 { roles } else { 0 }, filled(cells));
            if best.as_ref().is_none_or(|(best, _)| score > *best) {
                best = Some((score, Header { delimiter: *delimiter, line: *line, width: cells.len() }));
            }
            // The rows after the first one with a time are data.
            if is_data && filled(cells) >= 3 {
                break;
            }
        }
    }
    match best {
        Some(((false, ..), Header { line, .. })) => Err(format!(
            "the table has no header row: line {line} already has data; add a first row that names the columns"
        )),
        best => Ok(best.map(|(_, header)| header)),
    }
}

/// Like [`events_header`], for state. Data may look like names, such as `player` in a column of roles, so no row wins
/// by having more of them.
fn state_header(splits: &[(u8, Vec<Row>)], options: &StateOptions) -> Option<Header> {
    let is_id = |cell: &String| {
        let name = names::loose(cell);
        options.may_be_player(cell) && (options.player_field.is_some() || (name != "id" && name.ends_with("id")))
    };
    let used = |cells: &[String]| cells.iter().rposition(|cell| !cell.is_empty()).map_or(0, |last| last + 1);
    let candidates = splits.iter().filter_map(|(delimiter, rows)| {
        let mut widths: Vec<usize> = rows.iter().map(|(_, cells)| used(cells)).filter(|width| *width > 0).collect();
        widths.sort_unstable();
        let usual = *widths.get(widths.len() / 2)?;
        let mut wide = rows.iter().filter(|(_, cells)| filled(cells) >= 2);
        let named = wide.clone().find(|(_, cells)| cells.iter().any(is_id));
        let (line, cells) = named.or_else(|| wide.find(|(_, cells)| used(cells) >= usual))?;
        let has_player = cells.iter().any(|cell| options.may_be_player(cell));
        let score = (named.is_some(), has_player, usual >= 2, Reverse(*line), filled(cells));
        Some((score, Header { delimiter: *delimiter, line: *line, width: cells.len() }))
    });
    candidates.max_by_key(|(score, _)| *score).map(|(_, header)| header)
}

/// Returns the cells of state, whose names stay as they are.
fn text_cells(header: &[String], is_padded: bool) -> Result<Cells, String> {
    let mut keys = Vec::new();
    let mut used = HashSet::new();
    for (index, name) in header.iter().enumerate() {
        let name = match (name.as_str(), index) {
            ("" | "Unnamed: 0", 0) => INDEX_FIELD.to_owned(),
            ("", _) => format!("column_{}", index + 1),
            (name, _) => name.to_owned(),
        };
        keys.push(format!(",{}:", serde_json::Value::from(name.as_str())));
        if let Some(name) = used.replace(name) {
            return Err(format!("the header has the column {name:?} twice; rename or remove one of them"));
        }
    }
    Ok(Cells::Text { keys, is_padded })
}

impl Table {
    /// Detects the layout of the table that starts with `text`, which is all of it if `is_whole`.
    pub(super) fn detect(
        text: &str,
        is_whole: bool,
        options: FormatOptions,
        purpose: Purpose<'_>,
    ) -> Result<Self, String> {
        let declared =
            text.trim_start_matches('"').strip_prefix("sep=").and_then(|rest| rest.bytes().next()).filter(u8::is_ascii);
        let delimiters =
            options.delimiter.map(|given| given.0).or(declared).map_or(DELIMITERS.to_vec(), |previous| vec![previous]);
        let quoting = Quoting::detect(text, options.store);
        let requoted = |delimiter, width| BufReader::new(Requoted::new(text.as_bytes(), delimiter, width, quoting));
        let split = |delimiter: u8| match quoting {
            Quoting::Doubled => (delimiter, rows(text.as_bytes(), delimiter, HEADER_ROWS_MAX)),
            _ => (delimiter, rows(requoted(delimiter, 0), delimiter, HEADER_ROWS_MAX)),
        };
        let splits: Vec<_> = delimiters.into_iter().map(split).collect();

        let implied = snowplow::header(text).filter(|_| !purpose.is_state());
        let found = match (&implied, purpose) {
            (Some(names), _) => Some(Header { delimiter: b'\t', line: 0, width: names.len() }),
            (None, Purpose::Events(plan)) => events_header(&splits, plan)?,
            (None, Purpose::State(options)) => state_header(&splits, options),
        };
        let Some(Header { delimiter, line: header_line, width }) = found else {
            let first = shown(text.trim_start().lines().next().unwrap_or_default());
            return Err(format!(
                "it is not JSON or Parquet, and has no columns separated by commas, tabs, semicolons or pipes (it \
                 starts with {first:?}); specify --delimiter for another separator"
            ));
        };

        let mut rows = rows(requoted(delimiter, width), delimiter, HEADER_ROWS_MAX + SAMPLE_LINES_MAX);
        if !is_whole && rows.last().is_some_and(|(line, _)| *line > header_line) {
            rows.pop();
        }
        let mut rows = rows.into_iter().filter(|(line, _)| *line >= header_line).map(|(_, cells)| cells);
        let header = implied.or_else(|| rows.next()).unwrap_or_default();
        let mut warnings = Vec::new();
        if quoting == Quoting::Backslash && text.contains(r"\\") {
            warnings
                .push("backslashes are read as escapes; specify --from cassandra if cqlsh wrote the file".to_owned());
        }
        if purpose.is_state() {
            let line = text.lines().nth(header_line as usize - 1).unwrap_or_default();
            let is_padded = line.split(char::from(delimiter)).any(|name| name.trim_matches(' ') != name);
            let cells = text_cells(&header, is_padded)?;
            return Ok(Self { delimiter, quoting, header_line, header, cells, warnings });
        }

        let rows: Vec<Vec<String>> = rows.filter(|cells| *cells != header).collect();
        let rows: Vec<Vec<&str>> =
            rows.iter().map(|cells| cells.iter().map(String::as_str).collect::<Vec<_>>()).collect();
        let is_aligned =
            |cells: &&Vec<&str>| cells.iter().skip(header.len()).all(|cell| cell.is_empty()) && !is_total(cells);
        let samples: Vec<Vec<&str>> = (0..header.len())
            .map(|index| rows.iter().filter(is_aligned).filter_map(|cells| cells.get(index).copied()).collect())
            .collect();

        let names = column_names(&header, &mut warnings);
        let cells = Cells::Typed(Column::of_table(names, &samples, options.decimal, delimiter)?);
        Ok(Self { delimiter, quoting, header_line, header, cells, warnings })
    }
}

/// Returns a distinct property name for each header cell, and warns about duplicates.
///
/// `LEVEL` and `Item Name` become `level` and `item_name`, which SQL can use without quotes. `itemName` stays.
fn column_names(header: &[String], warnings: &mut Vec<String>) -> Vec<String> {
    let (mut names, mut used) = (Vec::new(), HashSet::new());
    for (index, cell) in header.iter().enumerate() {
        // PostHog puts `*.` before each name.
        let cell = cell.strip_prefix("*.").unwrap_or(cell);
        let is_camel_case = cell
            .chars()
            .zip(cell.chars().skip(1))
            .any(|(previous, next)| previous.is_lowercase() && next.is_uppercase());
        let mut name = cell.split_whitespace().collect::<Vec<_>>().join("_");
        if name.is_empty() {
            name = format!("column_{}", index + 1);
        } else if !is_camel_case {
            name = name.to_lowercase();
        }
        let first = name.clone();
        while !used.insert(name.clone()) {
            name = format!("{name}_{}", index + 1);
        }
        if name != first {
            warnings.push(format!("the header has {first} more than once: column {} is stored as {name}", index + 1));
        }
        names.push(name);
    }
    names
}
