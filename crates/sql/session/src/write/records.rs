//! Decodes the text and CSV formats of `COPY FROM` (PostgreSQL documentation, COPY).
//!
//! General CSV libraries do not report whether a field was quoted, which distinguishes null from an empty string.

use galoo_pgtypes::sqlstate;

use crate::{
    SqlError,
    copy::{Copy, Format},
};

/// Finds the ends of records in data that arrives in pieces.
#[derive(Debug, Default)]
pub(super) struct Scanner {
    /// The number of bytes of the current record that have been scanned.
    scanned: usize,
    /// Whether the next byte is quoted (CSV) or escaped (text).
    is_protected: bool,
}

impl Scanner {
    /// Returns the length of the record at the start of `data`, with its line feed, or `None` if it is incomplete.
    pub(super) fn record(&mut self, data: &[u8], options: &Copy) -> Option<usize> {
        for (at, byte) in data.iter().copied().enumerate().skip(self.scanned) {
            if byte == b'\n' && !self.is_protected {
                self.scanned = 0;
                return Some(at + 1);
            }
            self.is_protected = match options.format {
                Format::Csv => self.is_protected != (char::from(byte) == options.quote),
                _ => !self.is_protected && byte == b'\\',
            };
        }
        self.scanned = data.len();
        None
    }
}

pub(super) fn malformed(message: impl Into<String>) -> SqlError {
    SqlError::new(sqlstate::BAD_COPY_FILE_FORMAT, message)
}

/// Decodes UTF-8 without null characters, or fails with 22021.
pub(super) fn utf8(bytes: Vec<u8>) -> Result<String, SqlError> {
    let text = String::from_utf8(bytes).ok().filter(|text| !text.contains('\0'));
    text.ok_or_else(|| {
        SqlError::new(sqlstate::CHARACTER_NOT_IN_REPERTOIRE, "invalid byte sequence for encoding \"UTF8\"")
    })
}

/// Splits a record without its line ending into fields. `None` is null.
pub(super) fn fields(line: &[u8], options: &Copy) -> Result<Vec<Option<String>>, SqlError> {
    let is_csv = options.format == Format::Csv;
    let mut fields = Vec::new();
    let mut value = Vec::new();
    let mut start = 0;
    let mut at = 0;
    let mut is_quoted = false;
    loop {
        let next = line.get(at).copied();
        at += 1;
        match next {
            None if is_quoted => return Err(malformed("unterminated CSV quoted field")),
            Some(byte) if is_csv && char::from(byte) == options.quote => {
                if is_quoted && line.get(at) == Some(&byte) {
                    value.push(byte);
                    at += 1;
                } else {
                    is_quoted = !is_quoted;
                }
            }
            Some(b'\\') if !is_csv && at < line.len() => {
                let (byte, length) = unescaped(&line[at..]);
                value.push(byte);
                at += length;
            }
            Some(b'\r') if !is_quoted => {
                let hint = "lines must end with LF or CRLF, and a value with a carriage return needs quotes";
                return Err(malformed("unquoted carriage return found in data").with_hint(hint));
            }
            Some(byte) if is_quoted || char::from(byte) != options.delimiter => value.push(byte),
            _ => {
                let value = std::mem::take(&mut value);
                let is_null = &line[start..at - 1] == options.null.as_bytes();
                fields.push(if is_null { None } else { Some(utf8(value)?) });
                start = at;
                if next.is_none() {
                    return Ok(fields);
                }
            }
        }
    }
}

/// Decodes the escape sequence after a backslash, which is not empty. Returns its byte and its length.
fn unescaped(rest: &[u8]) -> (u8, usize) {
    let number = |digits: &[u8], radix: u32, length_max: usize| {
        let digits = digits.iter().take(length_max).map_while(|digit| char::from(*digit).to_digit(radix));
        let (value, length) = digits.fold((0u32, 0usize), |(value, length), digit| (value * radix + digit, length + 1));
        (value as u8, length)
    };
    match rest[0] {
        b'0'..=b'7' => number(rest, 8, 3),
        b'x' if rest.get(1).is_some_and(u8::is_ascii_hexdigit) => {
            let (byte, length) = number(&rest[1..], 16, 2);
            (byte, length + 1)
        }
        b'b' => (8, 1),
        b'f' => (12, 1),
        b'n' => (b'\n', 1),
        b'r' => (b'\r', 1),
        b't' => (b'\t', 1),
        b'v' => (11, 1),
        other => (other, 1),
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

    fn read(options: &str, line: &str) -> Result<Vec<Option<String>>, SqlError> {
        fields(line.as_bytes(), &options_of(&format!("COPY t TO STDOUT {options}")))
    }

    #[test]
    fn null_differs_from_the_empty_string() {
        let some = |text: &str| Some(text.to_owned());
        assert_eq!(read("", "\\N\t\t\\\\N\ta\\tb\\101\\x41").unwrap(), [None, some(""), some("\\N"), some("a\tbAA")]);
        assert_eq!(read("CSV", ",\"\",\"a,\"\"b\"\"\n\",é").unwrap(), [None, some(""), some("a,\"b\"\n"), some("é")]);
        assert_eq!(read("CSV", "\"open").unwrap_err().code, "22P04");
        assert_eq!(read("", "\\xff").unwrap_err().code, "22021");
    }

    #[test]
    fn a_record_may_arrive_in_pieces() {
        let (options, data) = (options_of("COPY t TO STDOUT CSV"), b"a,\"b\nc\"\nd");
        let mut scanner = Scanner::default();
        assert_eq!((0..=data.len()).find_map(|end| scanner.record(&data[..end], &options)), Some(8));
    }
}
