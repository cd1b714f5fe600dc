//! Splits JSON of any layout into its records: the elements of top-level arrays, the contents of a [`Wrapper`], or
//! objects that follow each other.
//!
//! The splitter tracks only strings and brackets, and holds one element at a time. Validation is left to the mapper, so
//! an invalid element with balanced brackets is rejected on its own. Unbalanced brackets end the import with an error.

use std::io::{self, BufReader, Bytes, Cursor, Read};

use super::{is_object, wrapper::Wrapper};
use crate::{
    runs::Records,
    source::{LINE_HEAD_BYTES, Line, SourceError},
};

/// The field in which a record gets the key that it had in its wrapper.
pub(crate) const KEY_FIELD: &str = "_key";

/// The keys by which DynamoDB and Firestore say that a listing continues.
const NEXT_PAGE_KEYS: [&[u8]; 3] = [br#""LastEvaluatedKey""#, br#""NextToken""#, br#""nextPageToken""#];

/// Returns whether `text` needs this reader (`true`), is better read line by line unless it has a wrapper (`false`), or
/// is not JSON (`None`).
pub(super) fn is_document(text: &str) -> Option<bool> {
    let text = without_heading(text);
    if let Some(rest) = text.strip_prefix('[') {
        return (rest.trim_start().starts_with(['{', '[', ']']) || rest.trim().is_empty()).then_some(true);
    }
    text.starts_with('{').then(|| {
        let first_line = text.split('\n').next().unwrap_or_default();
        !is_object(first_line) && first_element(text).is_some_and(|first| is_object(&first))
    })
}

/// Skips the comments and code fences at the start of `text`.
pub(super) fn without_heading(text: &str) -> &str {
    let mut text = text.trim_start();
    while text.starts_with("//") || text.starts_with("```") {
        text = text.split_once(['\n', '\r']).map_or("", |(_, rest)| rest.trim_start());
    }
    text
}

/// Returns the value at the start of `text`, or its first element if it is an array.
pub(super) fn first_element(text: &str) -> Option<String> {
    let mut elements = Elements::new(String::new(), Box::new(Cursor::new(text.to_owned())), None, text.len());
    match elements.next_record().ok()?? {
        (_, Line::Text(first)) => Some(String::from_utf8_lossy(first).into_owned()),
        _ => None,
    }
}

/// The records of a JSON document.
pub(super) struct Elements {
    name: String,
    input: Bytes<BufReader<Box<dyn Read + Send>>>,
    wrapper: Option<Wrapper>,
    bytes_max: usize,
    /// A byte that was read too early.
    pending: Option<u8>,
    line: u64,
    previous: u8,
    /// The number of open brackets of the wrapper, without that around the records.
    wrapper_depth: usize,
    is_among_records: bool,
    /// The first key beside the records' own that has other objects, and whether a further page follows the document.
    skipped: Option<String>,
    has_next_page: bool,
    /// The most recent value, without whitespace between tokens, and its full length.
    text: Vec<u8>,
    bytes: u64,
}

impl Elements {
    pub(super) fn new(name: String, input: Box<dyn Read + Send>, wrapper: Option<Wrapper>, bytes_max: usize) -> Self {
        let input = BufReader::new(input).bytes();
        Self {
            name,
            input,
            wrapper,
            bytes_max,
            pending: None,
            line: 1,
            previous: 0,
            wrapper_depth: 0,
            is_among_records: false,
            skipped: None,
            has_next_page: false,
            text: Vec::new(),
            bytes: 0,
        }
    }

    fn next_byte(&mut self) -> Result<Option<u8>, SourceError> {
        if let Some(byte) = self.pending.take() {
            return Ok(Some(byte));
        }
        let read = |source: io::Error| SourceError::Read { name: self.name.clone(), line_last: self.line - 1, source };
        let Some(byte) = self.input.next().transpose().map_err(read)? else { return Ok(None) };
        self.line += u64::from(byte == b'\r' || (byte == b'\n' && self.previous != b'\r'));
        self.previous = byte;
        Ok(Some(byte))
    }

    fn unclosed(&self, construct: &str) -> SourceError {
        let problem =
            format!("invalid JSON: {construct} is not closed; the file is truncated, or a quote or bracket is missing");
        SourceError::Format { name: self.name.clone(), problem }
    }

    /// Reads the value that starts with `first` into `text`.
    fn read_value(&mut self, first: u8) -> Result<(), SourceError> {
        let (line, mut next) = (self.line, Some(first));
        let (mut depth, mut is_in_string, mut is_escaped) = (0_usize, false, false);
        let is_word = !b"{[\"".contains(&first);
        self.text.clear();
        self.bytes = 0;
        while let Some(byte) = next {
            if is_word && self.bytes > 0 && b",{}[]\"\r\n".contains(&byte) {
                self.pending = next;
                return Ok(());
            }
            // One space is kept after a word, so that `1 2` does not become `12`.
            if is_in_string
                || !byte.is_ascii_whitespace()
                || self.text.last().is_some_and(u8::is_ascii_alphanumeric) && byte == b' '
            {
                self.bytes += 1;
                if self.text.len() < self.bytes_max {
                    self.text.push(byte);
                }
            }
            match byte {
                _ if is_escaped => is_escaped = false,
                b'\\' => is_escaped = is_in_string,
                b'"' => is_in_string = !is_in_string,
                b'{' | b'[' if !is_in_string => depth += 1,
                b'}' | b']' if !is_in_string => depth = depth.saturating_sub(1),
                _ => {}
            }
            if !is_word && depth == 0 && !is_in_string {
                return Ok(());
            }
            next = self.next_byte()?;
        }
        if is_word { Ok(()) } else { Err(self.unclosed(&format!("the value that starts on line {line}"))) }
    }

    fn is_keyed(&self) -> bool {
        self.wrapper.as_ref().is_some_and(|wrapper| wrapper.is_keyed)
    }

    /// Reads up to the first byte of the next record, or of its key.
    fn next_start(&mut self) -> Result<Option<u8>, SourceError> {
        let (open, close) = if self.is_keyed() { (b'{', b'}') } else { (b'[', b']') };
        let has_key = self.wrapper.as_ref().is_some_and(|wrapper| wrapper.key.is_some());
        let mut follows_key = false;
        let mut outer_key = Vec::new();
        while let Some(byte) = self.next_byte()? {
            match byte {
                b',' | b':' | b' ' | b'\t' | b'\r' | b'\n' => continue,
                b'/' | b'`' => while !matches!(self.next_byte()?, None | Some(b'\r' | b'\n')) {},
                _ if self.is_among_records && byte == close => self.is_among_records = false,
                _ if self.is_among_records => return Ok(Some(byte)),
                _ if byte == open && (follows_key || !has_key) => self.is_among_records = true,
                _ if !has_key => return Ok(Some(byte)),
                b'{' | b'[' => {
                    let is_beside = self
                        .wrapper
                        .as_ref()
                        .and_then(|wrapper| wrapper.key.as_ref())
                        .is_some_and(|(_, depth)| *depth == 1);
                    if is_beside && self.wrapper_depth == 2 && byte == b'{' && self.skipped.is_none() {
                        self.skipped = Some(String::from_utf8_lossy(&outer_key).into_owned());
                    }
                    self.wrapper_depth += 1;
                }
                b'}' | b']' => self.wrapper_depth = self.wrapper_depth.saturating_sub(1),
                b'"' => {
                    self.read_value(byte)?;
                    if self.wrapper_depth == 1 {
                        self.has_next_page |= NEXT_PAGE_KEYS.contains(&&self.text[..]);
                        outer_key.clone_from(&self.text);
                    }
                    let key = self.wrapper.as_ref().and_then(|wrapper| wrapper.key.as_ref());
                    follows_key =
                        key.is_some_and(|(key, depth)| key.as_bytes() == self.text && *depth == self.wrapper_depth);
                    continue;
                }
                _ => {}
            }
            follows_key = false;
        }
        if self.is_among_records || self.wrapper_depth > 0 {
            Err(self.unclosed("the outermost array or object"))
        } else {
            Ok(None)
        }
    }

    /// Replaces the key in `text` with its value, as an object that has the key as [`KEY_FIELD`].
    fn read_keyed(&mut self) -> Result<(), SourceError> {
        let mut record = [b"{\"", KEY_FIELD.as_bytes(), b"\":", &self.text].concat();
        let first = self.next_start()?.ok_or_else(|| self.unclosed("the last member"))?;
        self.read_value(first)?;
        self.bytes += (record.len() + r#","value":}"#.len()) as u64;
        match &self.text[..] {
            b"{}" => record.push(b'}'),
            [b'{', members @ ..] => record.extend([b",", members].concat()),
            value => record.extend([br#","value":"#, value, b"}"].concat()),
        }
        self.text = record;
        Ok(())
    }
}

impl Records for Elements {
    fn next_record(&mut self) -> Result<Option<(u64, Line<'_>)>, SourceError> {
        let Some(first) = self.next_start()? else { return Ok(None) };
        let number = self.line;
        self.read_value(first)?;
        if self.is_keyed() && self.is_among_records {
            self.read_keyed()?;
        }
        let line = match self.bytes > self.bytes_max as u64 {
            true => Line::TooLong { head: &self.text[..self.text.len().min(LINE_HEAD_BYTES)], bytes: self.bytes },
            false => Line::Text(&self.text),
        };
        Ok(Some((number, line)))
    }

    fn warnings(&self, _mapped: &[&str]) -> Vec<String> {
        match &self.skipped {
            _ if self.has_next_page => {
                vec!["the input is one page of a longer listing; import the others too".to_owned()]
            }
            Some(key) => vec![format!("the objects under the key {key} were not imported")],
            None => Vec::new(),
        }
    }
}
