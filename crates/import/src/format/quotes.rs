//! Tells the quotes that delimit a cell from those that belong to its text, such as in the chat message `"gg`.
//!
//! Databases write TSV without quoting, and spreadsheets with it. A CSV parser takes every quote at the start of a cell
//! for syntax, and would swallow the following rows. This reader rewrites such a cell as a properly quoted one. Line
//! numbers do not change, and the result does not depend on the sizes of reads.
//!
//! A quote at the start of a cell is text if
//!
//! - its closing quote is not at the end of a cell, or
//! - the separator is a tab, and the quote is never closed or would join cells of lines that are complete rows.
//!
//! A table that escapes quotes with backslashes, as `cqlsh`, Spark and MySQL do, is rewritten with doubled quotes.

use std::io::{self, Read};

use memchr::{memchr, memchr_iter, memchr2, memchr3};

use super::Store;
use crate::source::LINE_BYTES_MAX;

/// Number of bytes requested from the input at a time.
const CHUNK_BYTES: usize = 64 << 10;

/// How a table writes a quote within a cell.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Quoting {
    Doubled,
    Backslash,
    /// With a backslash, in text that has [its own escapes](without_escapes).
    Cqlsh,
    /// As it is, because no cell is quoted. The text has [escapes](without_escapes).
    Unquoted,
}

impl Quoting {
    /// Detects the quoting of the table that starts with `text`.
    pub(super) fn detect(text: &str, store: Store) -> Self {
        // With doubled quotes, only another quote or the end of a cell follows `\"`. TSV may have unquoted JSON.
        let continues = |(at, _): (usize, &str)| text[at + 2..].starts_with(|next| !"\",;|\t \r\n".contains(next));
        let is_tsv = || text.lines().take(2).any(|line| line.contains('\t'));
        match store {
            Store::Cassandra => Self::Cqlsh,
            Store::Sql if is_tsv() => Self::Unquoted,
            Store::Auto | Store::Sql if text.match_indices("\\\"").any(continues) && !is_tsv() => Self::Backslash,
            _ => Self::Doubled,
        }
    }
}

/// Reverses the escapes of `cqlsh`, PostgreSQL and MySQL, such as `\\`, `\n` and `\xa0`.
pub(super) fn without_escapes(cell: &str) -> String {
    let mut text = String::with_capacity(cell.len());
    let mut rest = cell;
    while let Some((before, after)) = rest.split_once('\\') {
        let code = after.strip_prefix('x').and_then(|digits| u8::from_str_radix(digits.get(..2)?, 16).ok());
        let (letter, length) = match (after.as_bytes().first(), code) {
            (_, Some(code)) => (char::from(code), 3),
            (Some(b'n'), _) => ('\n', 1),
            (Some(b'r'), _) => ('\r', 1),
            (Some(b't'), _) => ('\t', 1),
            (Some(b'0'), _) => ('\0', 1),
            (Some(b'b'), _) => ('\x08', 1),
            (Some(b'v'), _) => ('\x0b', 1),
            (Some(b'f'), _) => ('\x0c', 1),
            (next, _) => ('\\', usize::from(next == Some(&b'\\'))),
        };
        text.push_str(before);
        text.push(letter);
        rest = &after[length..];
    }
    text + rest
}

/// The meaning of a quote at the start of a cell.
enum Quote {
    Text,
    /// It delimits a cell that ends at this offset.
    Syntax(usize),
}

/// The text from the start of a row. A method returns `None` if its result depends on text that has not been read.
struct Lookahead<'a> {
    text: &'a [u8],
    /// Whether no more text will follow.
    is_final: bool,
    delimiter: u8,
    /// The number of cells in the header.
    width: usize,
}

impl Lookahead<'_> {
    /// Turns the result of a search that began at `from` into an offset, which is the end if nothing was found.
    fn or_end(&self, from: usize, found: Option<usize>) -> Option<usize> {
        found.map(|offset| from + offset).or(self.is_final.then_some(self.text.len()))
    }

    fn line_end(&self, from: usize) -> Option<usize> {
        self.or_end(from, memchr2(b'\n', b'\r', &self.text[from..]))
    }

    /// Appends the rewritten row to `output`, and returns its original length with the first byte of its terminator.
    fn rewrite_row(&self, output: &mut Vec<u8>) -> Option<usize> {
        let mut start = 0;
        loop {
            let mut end = self.or_end(start, memchr3(self.delimiter, b'\n', b'\r', &self.text[start..]))?;
            if self.text.get(start) != Some(&b'"') {
                output.extend_from_slice(&self.text[start..end]);
            } else if let Quote::Syntax(cell_end) = self.quote_at(start)? {
                end = cell_end;
                output.extend_from_slice(&self.text[start..end]);
            } else {
                output.push(b'"');
                for byte in &self.text[start..end] {
                    output.push(*byte);
                    output.extend((*byte == b'"').then_some(b'"'));
                }
                output.push(b'"');
            }
            output.extend(self.text.get(end).copied());
            if self.text.get(end) != Some(&self.delimiter) {
                return Some(self.text.len().min(end + 1));
            }
            start = end + 1;
        }
    }

    /// Like [`Self::rewrite_row`], for a table that escapes with backslashes.
    fn rewrite_escaped_row(&self, has_quotes: bool, output: &mut Vec<u8>) -> Option<usize> {
        let is_end = |byte: &u8| [self.delimiter, b'\n', b'\r'].contains(byte);
        let mut is_quoted = false;
        let mut is_started = false;
        let mut at = 0;
        loop {
            let (byte, length) = match &self.text[at..] {
                [] if !self.is_final => return None,
                [b'\\', next, ..] if is_end(next) || b"\"\\".contains(next) => (*next, 2),
                [b'"', ..] if !has_quotes => (b'"', 1),
                [b'"', b'"', ..] if is_quoted => (b'"', 2),
                [b'"', ..] => {
                    (is_quoted, at) = (!is_quoted, at + 1);
                    continue;
                }
                [byte, ..] if is_quoted || !is_end(byte) => (*byte, 1),
                rest => {
                    // A quote that was never closed stays open, so that the parser reports it.
                    output.extend((is_started != is_quoted).then_some(b'"'));
                    output.extend(rest.first());
                    if rest.first() != Some(&self.delimiter) {
                        return Some(self.text.len().min(at + 1));
                    }
                    (is_started, at) = (false, at + 1);
                    continue;
                }
            };
            output.extend((!is_started).then_some(b'"'));
            output.push(byte);
            // Without quotes, an escaped backslash is left to `without_escapes`.
            let is_doubled = byte == b'"' || (byte == b'\\' && length == 2 && !has_quotes);
            output.extend(is_doubled.then_some(byte));
            (is_started, at) = (true, at + length);
        }
    }

    fn quote_at(&self, start: usize) -> Option<Quote> {
        let is_tsv = self.delimiter == b'\t';
        let mut after = start + 1;
        loop {
            let Some(offset) = memchr(b'"', &self.text[after..]) else {
                // In CSV this is a truncated file, which the parser reports.
                return self.is_final.then_some(if is_tsv { Quote::Text } else { Quote::Syntax(self.text.len()) });
            };
            after += offset + 1;
            if self.text.get(after) != Some(&b'"') {
                break;
            }
            after += 1;
        }

        // Padding may follow the closing quote.
        let is_end = |byte: &u8| [self.delimiter, b'\n', b'\r'].contains(byte);
        let end = self.or_end(after, self.text[after..].iter().position(|byte| is_end(byte) || *byte != b' '))?;
        let is_text = !self.text.get(end).is_none_or(is_end) || (is_tsv && self.joins_cells(start, end)?);
        Some(if is_text { Quote::Text } else { Quote::Syntax(end) })
    }

    /// Returns whether the quoted range contains a separator, and starts in lines that are complete rows without it.
    fn joins_cells(&self, start: usize, end: usize) -> Option<bool> {
        let separators = |from: usize, to: usize| memchr_iter(self.delimiter, &self.text[from..to]).count();
        if separators(start, end) == 0 {
            return Some(false);
        }
        let first_end = self.line_end(0)?;
        if start > first_end || separators(0, first_end) + 1 != self.width {
            return Some(false);
        }
        if end <= first_end {
            return Some(true);
        }
        let second = first_end + self.text[first_end..].iter().take_while(|byte| b"\r\n".contains(byte)).count();
        Some(separators(second, self.line_end(second)?) + 1 == self.width)
    }
}

/// A table in which the cells that start with a quote of their own are quoted.
pub(super) struct Requoted<R> {
    input: R,
    delimiter: u8,
    width: usize,
    quoting: Quoting,
    /// The text that has been read, of which the first `rewritten` bytes are done.
    buffer: Vec<u8>,
    rewritten: usize,
    /// The rewritten row, of which the first `returned` bytes are done.
    row: Vec<u8>,
    returned: usize,
    is_ended: bool,
    /// Whether a row was too long to find its end. The rest of the input then passes unchanged.
    is_lost: bool,
}

impl<R: Read> Requoted<R> {
    /// Creates a reader of a table whose header has `width` cells.
    pub(super) fn new(input: R, delimiter: u8, width: usize, quoting: Quoting) -> Self {
        let (buffer, row) = Default::default();
        Self {
            input,
            delimiter,
            width,
            quoting,
            buffer,
            rewritten: 0,
            row,
            returned: 0,
            is_ended: false,
            is_lost: false,
        }
    }

    /// Replaces `row` with the next one, which is empty at the end of the input.
    fn next_row(&mut self) -> io::Result<()> {
        self.returned = 0;
        loop {
            self.row.clear();
            let unread = &self.buffer[self.rewritten..];
            let is_at_limit = unread.len() >= LINE_BYTES_MAX;
            let text = &unread[..unread.len().min(LINE_BYTES_MAX)];
            if self.is_lost && !text.is_empty() {
                self.row.extend_from_slice(text);
                self.rewritten += text.len();
                return Ok(());
            }
            let is_final = self.is_ended || is_at_limit;
            let lookahead = Lookahead { text, is_final, delimiter: self.delimiter, width: self.width };
            let length = match self.quoting {
                Quoting::Doubled => lookahead.rewrite_row(&mut self.row),
                other => lookahead.rewrite_escaped_row(other != Quoting::Unquoted, &mut self.row),
            };
            if let Some(length) = length {
                self.is_lost |= length == LINE_BYTES_MAX;
                self.rewritten += length;
                return Ok(());
            }

            self.row.clear();
            self.buffer.drain(..self.rewritten);
            self.rewritten = 0;
            let filled = self.buffer.len();
            self.buffer.resize(filled + CHUNK_BYTES, 0);
            let read = self.input.read(&mut self.buffer[filled..]);
            self.buffer.truncate(filled + read.as_ref().map_or(0, |count| *count));
            self.is_ended = read? == 0;
        }
    }
}

impl<R: Read> Read for Requoted<R> {
    fn read(&mut self, target: &mut [u8]) -> io::Result<usize> {
        if self.returned == self.row.len() {
            self.next_row()?;
        }
        let count = (&self.row[self.returned..]).read(target)?;
        self.returned += count;
        Ok(count)
    }
}
