//! Splits JSON of any layout into its events: the elements of top-level arrays, the elements of one array in a wrapper
//! object, or objects that follow each other.
//!
//! The splitter tracks only strings and brackets, and holds one element at a time. Validation is left to the mapper, so
//! an invalid element with balanced brackets is rejected on its own. Unbalanced brackets end the import with an error.

use std::io::{self, BufReader, Bytes, Cursor, Read};

use super::Decoder;
use crate::{
    json::Members,
    plan::{Plan, PlanOptions},
    repair,
    runs::Records,
    source::{LINE_BYTES_MAX, LINE_HEAD_BYTES, Line, SourceError},
};

/// Maximum number of arrays that are tried as the events of a wrapper object.
const WRAPPER_CANDIDATES_MAX: usize = 32;
/// The keys whose array of objects is taken for the events even if their fields cannot be detected.
const WRAPPER_KEYS: &[&str] = &["events", "data", "results", "records", "Records", "rows", "items", "batch"];

/// Returns whether `text` needs this reader (`true`), is better read line by line (`false`), or is not JSON (`None`).
pub(super) fn is_document(text: &str, options: &PlanOptions) -> Option<bool> {
    let text = without_heading(text);
    if let Some(rest) = text.strip_prefix('[') {
        return (rest.trim_start().starts_with(['{', '[', ']']) || rest.trim().is_empty()).then_some(true);
    }
    text.starts_with('{').then(|| {
        let first_line = text.split('\n').next().unwrap_or_default();
        let is_object = |text: &str| repair::read(text, &mut Members::default()).is_ok();
        wrapper(text, options).is_some()
            || (!is_object(first_line) && first_element(text).is_some_and(|first| is_object(&first)))
    })
}

/// Skips the comments and code fences at the start of `text`.
fn without_heading(text: &str) -> &str {
    let mut text = text.trim_start();
    while text.starts_with("//") || text.starts_with("```") {
        text = text.split_once(['\n', '\r']).map_or("", |(_, rest)| rest.trim_start());
    }
    text
}

fn first_element(text: &str) -> Option<String> {
    let mut elements = Elements::new(String::new(), Box::new(Cursor::new(text.to_owned())), None, Decoder::new(false));
    match elements.next_record().ok()?? {
        (_, Line::Text(first)) => Some(String::from_utf8_lossy(first).into_owned()),
        _ => None,
    }
}

/// Returns the quoted key of the array of events, if `text` starts with an object that wraps one.
pub(super) fn wrapper(text: &str, options: &PlanOptions) -> Option<Vec<u8>> {
    let text = without_heading(text);
    let is_event = |text: &str| Plan::new(options, &[text.as_bytes()], false).is_ok();
    let (mut rest, mut depth, mut tried, mut by_name) = (text.strip_prefix('{')?, 1_usize, 0, None);
    if first_element(text).is_some_and(|first| is_event(&first)) {
        return None;
    }
    while depth > 0 && tried < WRAPPER_CANDIDATES_MAX {
        let Some(start) = rest.find(['"', '{', '[', '}', ']']) else { break };
        let token;
        (token, rest) = rest[start..].split_at(if rest[start..].starts_with('"') {
            repair::string_length(&rest[start..])
        } else {
            1
        });
        match token {
            "{" | "[" => depth += 1,
            "}" | "]" => depth -= 1,
            key => {
                let value = rest.trim_start().strip_prefix(':').map(str::trim_start);
                let Some(array) = value.filter(|value| value.starts_with('[')) else { continue };
                tried += 1;
                let first = first_element(array);
                if first.as_deref().is_some_and(is_event) {
                    return Some(key.into());
                }
                if depth == 1
                    && WRAPPER_KEYS.contains(&key.trim_matches('"'))
                    && first.is_none_or(|first| first.starts_with('{'))
                {
                    by_name = by_name.or(Some(key.into()));
                }
            }
        }
    }
    // Each line of NDJSON may have such an array.
    by_name.filter(|_| !rest.trim_start().starts_with('{') || depth > 0)
}

/// The events of a JSON document.
pub(super) struct Elements {
    name: String,
    input: Bytes<BufReader<Box<dyn Read + Send>>>,
    decoder: Decoder,
    /// The quoted key of the array of events in a wrapper object.
    wrapper: Option<Vec<u8>>,
    /// A byte that was read too early.
    pending: Option<u8>,
    line: u64,
    previous: u8,
    /// The number of open brackets of the wrapper, without that of the array of events.
    wrapper_depth: usize,
    is_in_array: bool,
    /// The most recent value, without whitespace between tokens, and its full length.
    text: Vec<u8>,
    bytes: u64,
}

impl Elements {
    pub(super) fn new(name: String, input: Box<dyn Read + Send>, wrapper: Option<Vec<u8>>, decoder: Decoder) -> Self {
        let input = BufReader::new(input).bytes();
        Self {
            name,
            input,
            decoder,
            wrapper,
            pending: None,
            line: 1,
            previous: 0,
            wrapper_depth: 0,
            is_in_array: false,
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
                if self.text.len() < LINE_BYTES_MAX {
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

    /// Reads up to the first byte of the next event.
    fn next_start(&mut self) -> Result<Option<u8>, SourceError> {
        let mut follows_key = false;
        while let Some(byte) = self.next_byte()? {
            match byte {
                b',' | b':' | b' ' | b'\t' | b'\r' | b'\n' => continue,
                b'/' | b'`' => while !matches!(self.next_byte()?, None | Some(b'\r' | b'\n')) {},
                b']' if self.is_in_array => self.is_in_array = false,
                _ if self.is_in_array => return Ok(Some(byte)),
                b'[' if self.wrapper.is_none() || follows_key => self.is_in_array = true,
                _ if self.wrapper.is_none() => return Ok(Some(byte)),
                b'{' | b'[' => self.wrapper_depth += 1,
                b'}' | b']' => self.wrapper_depth = self.wrapper_depth.saturating_sub(1),
                b'"' => {
                    self.read_value(byte)?;
                    follows_key = self.wrapper.as_ref() == Some(&self.text);
                    continue;
                }
                _ => {}
            }
            follows_key = false;
        }
        if self.is_in_array || self.wrapper_depth > 0 {
            Err(self.unclosed("the outermost array or object"))
        } else {
            Ok(None)
        }
    }
}

impl Records for Elements {
    fn next_record(&mut self) -> Result<Option<(u64, Line<'_>)>, SourceError> {
        let Some(first) = self.next_start()? else { return Ok(None) };
        let number = self.line;
        self.read_value(first)?;
        if let Some(std::borrow::Cow::Owned(decoded)) = self.decoder.decode(&self.text) {
            self.bytes = self.bytes.max(decoded.len() as u64);
            self.text = decoded.into_bytes();
        }
        let line = match self.bytes > LINE_BYTES_MAX as u64 {
            true => Line::TooLong { head: &self.text[..LINE_HEAD_BYTES], bytes: self.bytes },
            false => Line::Text(&self.text),
        };
        Ok(Some((number, line)))
    }

    fn warnings(&self, _mapped: &[&str]) -> Vec<String> {
        self.decoder.warning().into_iter().collect()
    }
}
