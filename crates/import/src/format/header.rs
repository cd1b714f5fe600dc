//! Finds the separator, the header row and the column types of a table from its first rows.
//!
//! The header is the row with the most names that suggest a player, time or type field, which skips titles and notes.

use std::{
    collections::HashSet,
    io::{BufRead, BufReader},
};

use super::{
    FormatOptions,
    cells::{Column, trimmed},
    csv::{Splitter, is_total},
    quotes::Requoted,
    snowplow,
};
use crate::{
    detect::SAMPLE_LINES_MAX,
    fields::Role,
    mapping::shown,
    names,
    plan::{PlanOptions, TimeRule},
    time_format::TimeFormat,
};

const DELIMITERS: [u8; 4] = *b",\t;|";
/// Number of leading rows that may be the header.
const HEADER_ROWS_MAX: usize = 100;

/// How much a row looks like the header: whether it has no time, its number of roles, and its number of names.
type Score = (bool, usize, usize);

/// The layout of a table.
pub(super) struct Table {
    pub(super) delimiter: u8,
    /// The line on which the header row starts, or 0 if the format implies the header.
    pub(super) header_line: u64,
    /// The cells of the header row.
    pub(super) header: Vec<String>,
    pub(super) columns: Vec<Column>,
    pub(super) warnings: Vec<String>,
}

/// Returns up to `count` rows of `text` with their line numbers.
fn rows(text: impl BufRead, delimiter: u8, count: usize) -> Vec<(u64, Vec<String>)> {
    let mut splitter = Splitter::new(text, delimiter);
    let next = || {
        let row = splitter.next_row().ok()??;
        let cells =
            splitter.cells(row.cells.unwrap_or(0)).map(|cell| trimmed(&String::from_utf8_lossy(cell)).to_owned());
        Some((row.line_first, cells.collect()))
    };
    std::iter::from_fn(next).take(count).collect()
}

impl Table {
    /// Detects the layout of the table that starts with `text`, which is all of it if `is_whole`.
    pub(super) fn detect(
        text: &str,
        is_whole: bool,
        options: FormatOptions,
        plan: &PlanOptions,
    ) -> Result<Self, String> {
        let declared =
            text.trim_start_matches('"').strip_prefix("sep=").and_then(|rest| rest.bytes().next()).filter(u8::is_ascii);
        let delimiters =
            options.delimiter.map(|given| given.0).or(declared).map_or(DELIMITERS.to_vec(), |previous| vec![previous]);
        let is_named = |role: Role, cell: &String| match plan.fields.given(role) {
            Some(given) => names::loose(given) == names::loose(cell),
            None => names::tier(role, cell).is_some(),
        };
        let is_time =
            |cell: &String| TimeFormat::Auto.milliseconds(cell).is_some() || TimeRule::magnitude(cell).is_some();
        let mut best: Option<(Score, u8, u64, usize)> = None;
        for delimiter in delimiters {
            for (line, cells) in rows(text.as_bytes(), delimiter, HEADER_ROWS_MAX) {
                let filled = cells.iter().filter(|cell| !cell.is_empty()).count();
                if filled < 2 {
                    continue;
                }
                let roles = Role::ALL.into_iter().filter(|role| cells.iter().any(|cell| is_named(*role, cell))).count();
                let is_data = cells.iter().any(is_time);
                let score = (!is_data, if roles >= 2 { roles } else { 0 }, filled);
                if best.as_ref().is_none_or(|(best, ..)| score > *best) {
                    best = Some((score, delimiter, line, cells.len()));
                }
                // The rows after the first one with a time are data.
                if is_data && filled >= 3 {
                    break;
                }
            }
        }
        let implied = snowplow::header(text);
        let best = implied.as_ref().map(|header| ((true, 0, 0), b'\t', 0, header.len())).or(best);
        let Some(((is_header, ..), delimiter, header_line, width)) = best else {
            let first = shown(text.trim_start().lines().next().unwrap_or_default());
            return Err(format!(
                "it is not JSON or Parquet, and has no columns separated by commas, tabs, semicolons or pipes (it \
                 starts \
                 with {first:?}); specify --delimiter for another separator"
            ));
        };
        if !is_header {
            return Err(format!(
                "the table has no header row: line {header_line} already has data; add a first row that names the \
                 columns"
            ));
        }
        let count = HEADER_ROWS_MAX + SAMPLE_LINES_MAX;
        let mut rows = rows(BufReader::new(Requoted::new(text.as_bytes(), delimiter, width)), delimiter, count);
        if !is_whole && rows.last().is_some_and(|(line, _)| *line > header_line) {
            rows.pop();
        }
        let mut rows = rows.into_iter().filter(|(line, _)| *line >= header_line).map(|(_, cells)| cells);
        let header = implied.or_else(|| rows.next()).unwrap_or_default();
        let rows: Vec<Vec<String>> = rows.filter(|cells| *cells != header).collect();
        let rows: Vec<Vec<&str>> =
            rows.iter().map(|cells| cells.iter().map(String::as_str).collect::<Vec<_>>()).collect();
        let is_aligned =
            |cells: &&Vec<&str>| cells.iter().skip(header.len()).all(|cell| cell.is_empty()) && !is_total(cells);
        let samples: Vec<Vec<&str>> = (0..header.len())
            .map(|index| rows.iter().filter(is_aligned).filter_map(|cells| cells.get(index).copied()).collect())
            .collect();

        let (names, warnings) = column_names(&header);
        let columns = Column::of_table(names, &samples, options.decimal, delimiter)?;
        Ok(Self { delimiter, header_line, header, columns, warnings })
    }
}

/// Returns a distinct property name for each header cell, and warnings about duplicates.
///
/// `LEVEL` and `Item Name` become `level` and `item_name`, which SQL can use without quotes. `itemName` stays.
fn column_names(header: &[String]) -> (Vec<String>, Vec<String>) {
    let (mut names, mut warnings, mut used) = (Vec::new(), Vec::new(), HashSet::new());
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
    (names, warnings)
}
