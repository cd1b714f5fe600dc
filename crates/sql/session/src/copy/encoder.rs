//! Encodes `COPY ... TO STDOUT` in the text, CSV and binary formats (PostgreSQL documentation, COPY).
//!
//! psql's `\copy` and the bulk readers of drivers use it. Values are first encoded as for a `DataRow`, and this module
//! reformats them. It also writes the lines of exported CSV files.

use bytes::{BufMut, BytesMut};

use super::{Copy, Format};

/// The header of the binary format: the signature, no flags and no header extension.
const SIGNATURE: &[u8] = b"PGCOPY\n\xff\r\n\0\0\0\0\0\0\0\0\0";

/// The characters that the text format escapes, each with the one that follows the backslash.
const ESCAPES: [(char, char); 7] =
    [('\\', '\\'), ('\n', 'n'), ('\r', 'r'), ('\t', 't'), ('\u{8}', 'b'), ('\u{b}', 'v'), ('\u{c}', 'f')];

/// The number of consecutive nulls that are written with one copy. Most values of a wide table are null.
const NULLS_AT_ONCE: usize = 64;

/// Returns the format codes in which a `COPY` needs its values: 0 is text, 1 is binary.
pub fn value_formats(copy: &Copy) -> &'static [i16] {
    if copy.format == Format::Binary { &[1] } else { &[0] }
}

/// Encodes rows with the options of one `COPY` statement.
pub struct CopyEncoder {
    copy: Copy,
    /// Whether each byte can start a character that needs quotes or an escape.
    special: [bool; 256],
    /// A delimiter and a null, repeated [`NULLS_AT_ONCE`] times.
    nulls: Vec<u8>,
}

impl CopyEncoder {
    /// Creates an encoder.
    pub fn new(copy: Copy) -> Self {
        let own = match copy.format {
            Format::Csv => vec![copy.quote, '\n', '\r'],
            _ => ESCAPES.iter().map(|(escaped, _)| *escaped).collect(),
        };
        let mut special = [false; 256];
        for char in own.into_iter().chain([copy.delimiter]) {
            special[usize::from(char.encode_utf8(&mut [0; 4]).as_bytes()[0])] = true;
        }
        let nulls = format!("{}{}", copy.delimiter, copy.null).repeat(NULLS_AT_ONCE).into_bytes();
        Self { copy, special, nulls }
    }

    /// Whether the format is binary, in which case the header is sent in the same message as the first row.
    pub fn is_binary(&self) -> bool {
        self.copy.format == Format::Binary
    }

    /// Returns the format codes in which the values must be encoded, in the form that `Bind` uses.
    pub fn value_formats(&self) -> &'static [i16] {
        value_formats(&self.copy)
    }

    /// Writes the binary header, or the line of column names if `HEADER` is set.
    pub fn begin<'a>(&self, names: impl Iterator<Item = &'a str>, out: &mut BytesMut) {
        match self.copy.format {
            Format::Binary => out.put_slice(SIGNATURE),
            _ if self.copy.has_header => self.line(names.map(|name| Some(name.as_bytes())), out),
            _ => {}
        }
    }

    /// Writes one row. `values` holds length-prefixed values, as in a `DataRow`.
    pub fn row(&self, columns: usize, mut values: &[u8], out: &mut BytesMut) {
        if self.copy.format == Format::Binary {
            out.put_u16(u16::try_from(columns).unwrap_or(u16::MAX));
            out.put_slice(values);
            return;
        }
        let cells = std::iter::from_fn(|| {
            let (length, rest) = values.split_first_chunk::<4>()?;
            // A negative length means null.
            let Ok(length) = usize::try_from(i32::from_be_bytes(*length)) else {
                values = rest;
                return Some(None);
            };
            let (value, rest) = rest.split_at_checked(length)?;
            values = rest;
            Some(Some(value))
        });
        self.line(cells, out);
    }

    /// Writes the trailer, which only the binary format has.
    pub fn end(&self, out: &mut BytesMut) {
        if self.copy.format == Format::Binary {
            out.put_i16(-1);
        }
    }

    /// Writes one line of text or CSV.
    pub(super) fn line<'a>(&self, cells: impl Iterator<Item = Option<&'a [u8]>>, out: &mut BytesMut) {
        let mut utf8 = [0; 4];
        let delimiter = self.copy.delimiter.encode_utf8(&mut utf8).as_bytes();
        let mut nulls = 0;
        for (index, cell) in cells.enumerate() {
            if index > 0 {
                if cell.is_none() {
                    nulls += 1;
                    continue;
                }
                self.put_nulls(std::mem::take(&mut nulls), out);
                out.extend_from_slice(delimiter);
            }
            match cell {
                None => out.extend_from_slice(self.copy.null.as_bytes()),
                Some(value) if self.is_plain(value) => out.extend_from_slice(value),
                Some(value) if self.copy.format == Format::Csv => self.quoted(value, out),
                Some(value) => self.escaped(value, out),
            }
        }
        self.put_nulls(nulls, out);
        out.extend_from_slice(b"\n");
    }

    /// Writes `count` nulls, each after a delimiter.
    fn put_nulls(&self, mut count: usize, out: &mut BytesMut) {
        while count > 0 {
            let now = count.min(NULLS_AT_ONCE);
            out.extend_from_slice(&self.nulls[..self.nulls.len() / NULLS_AT_ONCE * now]);
            count -= now;
        }
    }

    /// Returns whether a value certainly needs neither quotes nor escapes, as most do.
    fn is_plain(&self, value: &[u8]) -> bool {
        let is_reserved = self.copy.format == Format::Csv && (value == self.copy.null.as_bytes() || value == b"\\.");
        !is_reserved && !value.iter().any(|byte| self.special[usize::from(*byte)])
    }

    fn quoted(&self, value: &[u8], out: &mut BytesMut) {
        let text = String::from_utf8_lossy(value);
        let needs = |char: char| [self.copy.delimiter, self.copy.quote, '\n', '\r'].contains(&char);
        if text != self.copy.null && text != "\\." && !text.contains(needs) {
            out.extend_from_slice(value);
            return;
        }
        let mut utf8 = [0; 4];
        let quote = self.copy.quote.encode_utf8(&mut utf8).as_bytes();
        for (index, span) in text.split(self.copy.quote).enumerate() {
            if index > 0 {
                out.extend_from_slice(quote);
            }
            out.extend_from_slice(quote);
            out.extend_from_slice(span.as_bytes());
        }
        out.extend_from_slice(quote);
    }

    fn escaped(&self, value: &[u8], out: &mut BytesMut) {
        let text = String::from_utf8_lossy(value);
        let mut copied = 0;
        for (at, char) in text.char_indices() {
            let letter = match ESCAPES.iter().find(|(escaped, _)| *escaped == char) {
                Some((_, letter)) => *letter,
                None if char == self.copy.delimiter => char,
                None => continue,
            };
            out.extend_from_slice(text[copied..at].as_bytes());
            out.extend_from_slice(b"\\");
            out.extend_from_slice(letter.encode_utf8(&mut [0; 4]).as_bytes());
            copied = at + char.len_utf8();
        }
        out.extend_from_slice(text[copied..].as_bytes());
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::parse::{self, Kind};

    fn options_of(sql: &str) -> Copy {
        let Kind::Query(query) = parse::statement(sql).unwrap().kind else { panic!("{sql}") };
        query.copy.clone().unwrap()
    }

    /// Encodes cells as the values of a `DataRow`.
    fn values(cells: &[Option<&str>]) -> BytesMut {
        let mut values = BytesMut::new();
        for cell in cells {
            values.put_i32(cell.map_or(-1, |text| i32::try_from(text.len()).unwrap()));
            values.put_slice(cell.unwrap_or_default().as_bytes());
        }
        values
    }

    fn written(sql: &str, cells: &[Option<&str>]) -> String {
        let copy = CopyEncoder::new(options_of(sql));
        let mut out = BytesMut::new();
        copy.begin(["a", "b,c"].into_iter(), &mut out);
        copy.row(cells.len(), &values(cells), &mut out);
        copy.end(&mut out);
        String::from_utf8_lossy(&out).into_owned()
    }

    #[test]
    fn copy_rows_are_encoded_as_in_postgres() {
        let cells = [Some("a\tb\\"), None, Some("x,\"y\"\n"), Some("")];
        assert_eq!(written("COPY t TO STDOUT", &cells), "a\\tb\\\\\t\\N\tx,\"y\"\\n\t\n");
        let csv = "COPY (SELECT 1) TO STDOUT WITH (FORMAT csv, HEADER)";
        assert_eq!(written(csv, &cells), "a,\"b,c\"\na\tb\\,,\"x,\"\"y\"\"\n\",\"\"\n");
        let csv = "COPY (SELECT 1) TO STDOUT (FORMAT csv, DELIMITER ';', NULL 'none', QUOTE '''')";
        assert_eq!(written(csv, &[Some("a,b"), None, Some("none"), Some("it's")]), "a,b;none;'none';'it''s'\n");
        // The form that psql generates for \copy.
        assert_eq!(written("COPY  ( SELECT 1 ) TO STDOUT csv header", &[Some("1")]), "a,\"b,c\"\n1\n");
        let copy = CopyEncoder::new(options_of("COPY t TO STDOUT (FORMAT binary)"));
        let mut out = BytesMut::new();
        copy.row(1, &values(&[Some("x")]), &mut out);
        assert_eq!(&out[..], [0, 1, 0, 0, 0, 1, b'x']);
    }

    #[test]
    fn runs_of_nulls_of_any_length_are_written() {
        for count in [1, NULLS_AT_ONCE, 2 * NULLS_AT_ONCE + 2] {
            let nulls = vec![None; count];
            let cells = [nulls.as_slice(), &[Some("x")], &nulls].concat();
            let expected = cells.iter().map(|cell| cell.unwrap_or("\\N")).collect::<Vec<_>>().join("\t");
            assert_eq!(written("COPY t TO STDOUT", &cells), expected + "\n");
        }
    }
}
