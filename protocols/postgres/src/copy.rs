//! `COPY ... TO STDOUT`: the rows of a query as a file, in the three formats of Postgres (documentation, COPY).
//!
//! psql's `\copy` and the drivers' bulk readers use it. Rows are made as any others; here their values are put together anew.

use bytes::{BufMut, BytesMut};
use galoo_sql::copy::{Copy, Format};

/// What a file of the binary format begins with: its signature, no flags, no extension.
const SIGNATURE: &[u8] = b"PGCOPY\n\xff\r\n\0\0\0\0\0\0\0\0\0";

/// Returns the format codes in which a `COPY` needs its values: 0 is text, 1 is binary.
pub(super) fn value_formats(copy: &Copy) -> &'static [i16] {
    if copy.format == Format::Binary { &[1] } else { &[0] }
}

/// Encodes rows with the options of one `COPY` statement.
pub(super) struct CopyEncoder(pub(super) Copy);

impl CopyEncoder {
    /// Whether what stands before the rows is of one piece with the first of them.
    pub(super) fn is_binary(&self) -> bool {
        self.0.format == Format::Binary
    }

    /// The formats in which values are made, as a `Bind` asks for them.
    pub(super) fn value_formats(&self) -> &'static [i16] {
        value_formats(&self.0)
    }

    /// What stands before the rows.
    pub(super) fn begin<'a>(&self, names: impl Iterator<Item = &'a str>, out: &mut BytesMut) {
        match self.0.format {
            Format::Binary => out.put_slice(SIGNATURE),
            _ if self.0.has_header => self.line(names.map(|name| Some(name.as_bytes())), out),
            _ => {}
        }
    }

    /// A row whose values, each with its length, are encoded as a row of an answer has them.
    pub(super) fn row(&self, columns: usize, mut values: &[u8], out: &mut BytesMut) {
        if self.0.format == Format::Binary {
            out.put_u16(u16::try_from(columns).unwrap_or(u16::MAX));
            out.put_slice(values);
            return;
        }
        let cells = std::iter::from_fn(|| {
            let (length, rest) = values.split_first_chunk::<4>()?;
            // Null has a length below 0.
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

    /// What stands behind the rows.
    pub(super) fn end(&self, out: &mut BytesMut) {
        if self.0.format == Format::Binary {
            out.put_i16(-1);
        }
    }

    fn line<'a>(&self, cells: impl Iterator<Item = Option<&'a [u8]>>, out: &mut BytesMut) {
        let mut utf8 = [0; 4];
        let delimiter = self.0.delimiter.encode_utf8(&mut utf8).as_bytes();
        for (place, cell) in cells.enumerate() {
            if place > 0 {
                out.put_slice(delimiter);
            }
            match cell {
                None => out.put_slice(self.0.null.as_bytes()),
                Some(value) if self.0.format == Format::Csv => self.quoted(value, out),
                Some(value) => self.escaped(value, out),
            }
        }
        out.put_u8(b'\n');
    }

    fn quoted(&self, value: &[u8], out: &mut BytesMut) {
        let text = String::from_utf8_lossy(value);
        let needs = |char: char| [self.0.delimiter, self.0.quote, '\n', '\r'].contains(&char);
        if text != self.0.null && text != "\\." && !text.contains(needs) {
            out.put_slice(value);
            return;
        }
        let quote = self.0.quote.to_string();
        out.put_slice(quote.as_bytes());
        out.put_slice(text.replace(self.0.quote, &quote.repeat(2)).as_bytes());
        out.put_slice(quote.as_bytes());
    }

    fn escaped(&self, value: &[u8], out: &mut BytesMut) {
        for char in String::from_utf8_lossy(value).chars() {
            let letter = match char {
                '\\' => '\\',
                '\n' => 'n',
                '\r' => 'r',
                '\t' => 't',
                '\u{8}' => 'b',
                '\u{b}' => 'v',
                '\u{c}' => 'f',
                char if char == self.0.delimiter => char,
                char => {
                    out.put_slice(char.encode_utf8(&mut [0; 4]).as_bytes());
                    continue;
                }
            };
            out.put_u8(b'\\');
            out.put_slice(letter.encode_utf8(&mut [0; 4]).as_bytes());
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// A row of an answer.
    fn values(cells: &[Option<&str>]) -> BytesMut {
        let mut values = BytesMut::new();
        for cell in cells {
            values.put_i32(cell.map_or(-1, |text| i32::try_from(text.len()).unwrap()));
            values.put_slice(cell.unwrap_or_default().as_bytes());
        }
        values
    }

    fn written(sql: &str, cells: &[Option<&str>]) -> String {
        let copy = CopyEncoder(Copy::parse(sql).unwrap().1);
        let mut out = BytesMut::new();
        copy.begin(["a", "b,c"].into_iter(), &mut out);
        copy.row(cells.len(), &values(cells), &mut out);
        copy.end(&mut out);
        String::from_utf8_lossy(&out).into_owned()
    }

    #[test]
    fn rows_are_written_as_postgres_does() {
        let cells = [Some("a\tb\\"), None, Some("x,\"y\"\n"), Some("")];
        assert_eq!(written("COPY t TO STDOUT", &cells), "a\\tb\\\\\t\\N\tx,\"y\"\\n\t\n");
        let csv = "COPY (SELECT 1) TO STDOUT WITH (FORMAT csv, HEADER)";
        assert_eq!(written(csv, &cells), "a,\"b,c\"\na\tb\\,,\"x,\"\"y\"\"\n\",\"\"\n");
        let csv = "COPY (SELECT 1) TO STDOUT (FORMAT csv, DELIMITER ';', NULL 'none', QUOTE '''')";
        assert_eq!(written(csv, &[Some("a,b"), None, Some("none"), Some("it's")]), "a,b;none;'none';'it''s'\n");
        // As psql writes its \copy.
        assert_eq!(written("COPY  ( SELECT 1 ) TO STDOUT csv header", &[Some("1")]), "a,\"b,c\"\n1\n");
        let copy = CopyEncoder(Copy::parse("COPY t TO STDOUT (FORMAT binary)").unwrap().1);
        let mut out = BytesMut::new();
        copy.row(1, &values(&[Some("x")]), &mut out);
        assert_eq!(&out[..], [0, 1, 0, 0, 0, 1, b'x']);
    }
}
