//! Reads the rows of a CSV file as JSON objects, one row at a time.
//!
//! Rows above the header, empty rows, repeated headers and the totals of events are skipped. A row with more cells than
//! the header is invalid, because its cells may be in the wrong columns. Missing cells at the end of a row count as
//! empty.

use std::io::{self, BufRead, BufReader, Read};

use csv_core::{ReadRecordResult, ReaderBuilder};

use super::{
    cells::{Column, push_string, trimmed},
    header::{Cells, Table},
    quotes::{Quoting, without_escapes},
};
use crate::{
    counted,
    runs::Records,
    source::{LINE_BYTES_MAX, LINE_HEAD_BYTES, Line, SourceError},
};

/// Maximum number of cells in a row.
const CELLS_MAX: usize = 16_384;
/// The labels of a row of totals, in lowercase.
const TOTALS: &[&str] = &["total", "totals", "grand total", "subtotal", "sum", "summe", "gesamt", "totaal", "totale"];

/// Splits a stream into rows of cells, in bounded memory.
pub(super) struct Splitter<R> {
    input: R,
    parser: csv_core::Reader,
    text: Vec<u8>,
    ends: Vec<usize>,
    /// The number of line ends read, and the last byte.
    lines: u64,
    previous: u8,
}

/// The outcome of [`Splitter::next_row`].
pub(super) struct Row {
    pub(super) line_first: u64,
    line_last: u64,
    /// The number of cells, or `None` if the row exceeds a limit.
    pub(super) cells: Option<usize>,
    /// Whether the input ended without a line terminator.
    is_torn: bool,
    /// Whether the input ended within quotes.
    is_unclosed: bool,
}

impl<R: BufRead> Splitter<R> {
    pub(super) fn new(input: R, delimiter: u8) -> Self {
        let parser = ReaderBuilder::new().delimiter(delimiter).build();
        Self { input, parser, text: vec![0; LINE_BYTES_MAX], ends: vec![0; CELLS_MAX], lines: 0, previous: 0 }
    }

    /// Reads the next row that is not an empty line.
    pub(super) fn next_row(&mut self) -> io::Result<Option<Row>> {
        let (mut bytes, mut cells, mut is_too_long, mut line_first) = (0, 0, false, None);
        loop {
            let buffered = self.input.fill_buf()?;
            let is_torn = buffered.is_empty();
            // A line terminator ends the last row, unless it is within quotes.
            let input = if is_torn { b"\n" } else { buffered };
            let (result, read, written, ended) =
                self.parser.read_record(input, &mut self.text[bytes..], &mut self.ends[cells..]);
            (bytes, cells) = (bytes + written, cells + ended);
            for byte in &input[..read] {
                if !matches!(byte, b'\r' | b'\n') {
                    line_first.get_or_insert(self.lines + 1);
                }
                self.lines += u64::from(*byte == b'\r' || (*byte == b'\n' && self.previous != b'\r'));
                self.previous = *byte;
            }
            self.input.consume(if is_torn { 0 } else { read });
            match result {
                ReadRecordResult::OutputFull | ReadRecordResult::OutputEndsFull => {
                    (bytes, cells, is_too_long) = (0, 0, true)
                }
                ReadRecordResult::InputEmpty if !is_torn => {}
                _ => {
                    let is_unclosed = result != ReadRecordResult::Record;
                    let cells = (!is_too_long).then_some(cells);
                    return Ok(line_first.map(|line_first| Row {
                        line_first,
                        line_last: self.lines,
                        cells,
                        is_torn,
                        is_unclosed,
                    }));
                }
            }
        }
    }

    /// Returns the first `count` cells of the last row.
    pub(super) fn cells(&self, count: usize) -> impl Iterator<Item = &[u8]> {
        let starts = std::iter::once(&0).chain(&self.ends);
        starts.zip(&self.ends[..count]).map(|(start, end)| &self.text[*start..*end])
    }
}

/// Returns whether a row holds totals: its first cell with a value is such a label, and it has otherwise only numbers.
pub(crate) fn is_total(cells: &[&str]) -> bool {
    let mut filled = cells.iter().filter(|cell| !cell.is_empty());
    filled
        .next()
        .is_some_and(|label| TOTALS.iter().any(|total| label.trim_end_matches(':').eq_ignore_ascii_case(total)))
        && filled.all(|cell| !cell.contains(char::is_alphabetic))
}

/// The rows of a CSV file.
pub(super) struct Rows {
    name: String,
    splitter: Splitter<BufReader<Box<dyn Read + Send>>>,
    table: Table,
    /// The last row as JSON, or as text if it is invalid.
    text: String,
    reason: String,
    is_torn: bool,
    short_rows: u64,
    total_rows: u64,
}

impl Rows {
    pub(super) fn new(name: String, input: Box<dyn Read + Send>, table: Table) -> Self {
        let splitter = Splitter::new(BufReader::new(input), table.delimiter);
        let (text, reason) = Default::default();
        Self { name, splitter, table, text, reason, is_torn: false, short_rows: 0, total_rows: 0 }
    }

    /// Writes the last row to `text` as JSON. Leaves `text` empty for a row to skip.
    fn convert(&mut self, row: &Row) -> Result<(), String> {
        let lines = || match row.line_last > row.line_first {
            true => format!(" and ends on line {}: a quote may be missing", row.line_last),
            false => String::new(),
        };
        let count = row
            .cells
            .ok_or_else(|| format!("row has more than {LINE_BYTES_MAX} bytes or {CELLS_MAX} cells{}", lines()))?;
        let decoded: Result<Vec<&str>, _> = self.splitter.cells(count).map(std::str::from_utf8).collect();
        let mut decoded = decoded.map_err(|_| "invalid UTF-8; specify --encoding if the file has another encoding")?;
        let unescaped: Vec<String>;
        if matches!(self.table.quoting, Quoting::Cqlsh | Quoting::Unquoted) {
            unescaped = decoded.iter().copied().map(without_escapes).collect();
            decoded = unescaped.iter().map(String::as_str).collect();
        }
        let cells: Vec<&str> = decoded.iter().map(|cell| trimmed(cell)).collect();
        let width = self.table.header.len();
        let filled = cells.iter().rposition(|cell| !cell.is_empty()).map_or(0, |last| last + 1);
        if filled == 0 || cells == self.table.header || (filled == 1 && cells[0].starts_with("```")) {
            return Ok(());
        }
        if matches!(self.table.cells, Cells::Typed(_)) && is_total(&cells) {
            self.total_rows += 1;
            return Ok(());
        }
        if filled > width || (count < width && (row.is_torn || row.line_last > row.line_first)) {
            return Err(format!("row has {}, but the header has {width}{}", counted(count, "cell"), lines()));
        }
        self.short_rows +=
            u64::from(count < self.table.header.iter().rposition(|name| !name.is_empty()).map_or(0, |last| last + 1));
        match &mut self.table.cells {
            Cells::Typed(columns) => {
                for (column, cell) in columns.iter_mut().zip(cells) {
                    column.write(cell, &mut self.text)?;
                }
            }
            Cells::Text { keys, is_padded } => {
                let cells = if *is_padded { cells } else { decoded };
                for (key, cell) in keys.iter().zip(cells.into_iter().chain(std::iter::repeat(""))) {
                    self.text.push_str(key);
                    if cell.is_empty() { self.text.push_str("null") } else { push_string(cell, &mut self.text) }
                }
            }
        }
        // Each member was written with a comma before it.
        self.text.replace_range(..self.text.len().min(1), "{");
        self.text.push('}');
        Ok(())
    }
}

impl Records for Rows {
    fn next_record(&mut self) -> Result<Option<(u64, Line<'_>)>, SourceError> {
        let row = loop {
            let line_last = self.splitter.lines;
            match self.splitter.next_row().map_err(|source| SourceError::Read {
                name: self.name.clone(),
                line_last,
                source,
            })? {
                None => return Ok(None),
                Some(row) if row.line_first <= self.table.header_line => {}
                Some(row) => break row,
            }
        };
        if row.is_unclosed {
            let problem = format!("a quote in the row on line {} is not closed", row.line_first);
            return Err(SourceError::Format { name: self.name.clone(), problem });
        }
        self.is_torn = row.is_torn;
        self.text.clear();
        let line = match self.convert(&row) {
            Err(reason) => {
                let cells: Vec<_> = self.splitter.cells(row.cells.unwrap_or(0)).map(String::from_utf8_lossy).collect();
                (self.reason, self.text) = (reason, cells.join(&char::from(self.table.delimiter).to_string()));
                Line::Invalid {
                    text: &self.text.as_bytes()[..self.text.len().min(LINE_HEAD_BYTES)],
                    reason: &self.reason,
                }
            }
            Ok(()) => match self.text.len() {
                0 => Line::Blank { bytes: 0 },
                1..=LINE_BYTES_MAX => Line::Text(self.text.as_bytes()),
                bytes => Line::TooLong { head: &self.text.as_bytes()[..LINE_HEAD_BYTES], bytes: bytes as u64 },
            },
        };
        Ok(Some((row.line_first, line)))
    }

    fn is_torn(&self) -> bool {
        self.is_torn
    }

    fn warnings(&self, mapped: &[&str]) -> Vec<String> {
        let mut warnings = self.table.warnings.clone();
        if let Cells::Typed(columns) = &self.table.cells {
            let columns = columns.iter().filter(|column| !mapped.contains(&column.name.as_str()));
            warnings.extend(columns.flat_map(Column::warnings));
        }
        if self.short_rows > 0 {
            warnings.push(format!(
                "{} with fewer cells than the header: the last columns count as empty",
                counted(self.short_rows, "row")
            ));
        }
        if self.total_rows > 0 {
            warnings.push(format!("skipped {} of totals", counted(self.total_rows, "row")));
        }
        warnings
    }
}
