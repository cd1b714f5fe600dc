//! Validates that a line is a JSON object and locates its top-level members, in a single pass.
//!
//! No tree is built and no text is copied. Mapping extracts three members and passes the others through verbatim, so
//! numbers keep all their digits. The parser accepts exactly the input that `serde_json` accepts as a `Value` (RFC
//! 8259, numbers within the range of an `f64`, no lone surrogate escapes, at most [`NESTING_MAX`] levels), so a later
//! parser cannot reject a line that passed here. A property test compares the two.
//!
//! A duplicate key counts once, at its first position and with its last value.

use std::{borrow::Cow, fmt};

use crate::scanner::Scanner;

/// Maximum nesting depth of objects and arrays, including the line's own object. It matches `serde_json`'s limit.
pub const NESTING_MAX: usize = 127;

/// Maximum number of distinct top-level keys in a line: 256 properties plus the three fields that mapping extracts.
pub const MEMBERS_MAX: usize = crate::mapping::PROPERTIES_MAX + 3;

/// Why a line cannot be parsed as a JSON object.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
pub enum JsonError {
    /// The line is not valid JSON.
    #[error("invalid JSON at byte {at}: {problem}")]
    Syntax {
        /// Zero-based byte offset in the line.
        at: usize,
        /// The kind of syntax error.
        problem: SyntaxError,
    },
    /// The line is nested too deeply.
    #[error("nested deeper than {max} levels at byte {at}")]
    Nesting {
        /// Byte offset of the bracket that exceeds the limit.
        at: usize,
        /// The limit.
        max: usize,
    },
    /// The line is valid JSON, but not an object.
    #[error("expected a JSON object, found {kind}")]
    NotAnObject {
        /// The kind of value found.
        kind: Kind,
    },
    /// The object has too many keys.
    #[error("more than {max} keys")]
    Members {
        /// The limit.
        max: usize,
    },
}

/// The kind of a JSON syntax error.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
pub enum SyntaxError {
    /// The line ends inside a value.
    #[error("unexpected end of line")]
    UnexpectedEnd,
    /// A value was expected.
    #[error("expected a value")]
    Value,
    /// A quoted key was expected.
    #[error("expected a key in quotes")]
    Key,
    /// A colon was expected between a key and its value.
    #[error("expected a colon")]
    Colon,
    /// A comma or closing bracket was expected after a value.
    #[error("expected a comma or the closing bracket")]
    Comma,
    /// Characters follow the top-level value.
    #[error("trailing characters after the value")]
    TrailingData,
    /// An invalid number, such as `01` or `1.`.
    #[error("malformed number")]
    Number,
    /// A number outside the range of an `f64`.
    #[error("number out of range")]
    NumberRange,
    /// A byte below 0x20 in a string.
    #[error("control character in a string")]
    Control,
    /// An invalid escape sequence or a lone surrogate.
    #[error("malformed escape")]
    Escape,
}

/// The kinds of JSON value that mapping distinguishes.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Kind {
    /// A string without escapes.
    PlainString,
    /// A string with at least one escape.
    EscapedString,
    /// A number without fraction and exponent.
    Integer,
    /// A number with a fraction or an exponent.
    Decimal,
    /// An object.
    Object,
    /// An array.
    Array,
    /// `true` or `false`.
    Boolean,
    /// `null`.
    Null,
}

impl fmt::Display for Kind {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Kind::PlainString | Kind::EscapedString => "string",
            Kind::Integer => "integer",
            Kind::Decimal => "decimal number",
            Kind::Object => "object",
            Kind::Array => "array",
            Kind::Boolean => "boolean",
            Kind::Null => "null",
        })
    }
}

/// A JSON value in a line, with its original text.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Value<'a> {
    /// The value's kind.
    pub kind: Kind,
    /// The original text, including quotes and brackets.
    pub text: &'a str,
}

impl<'a> Value<'a> {
    /// Validates `text` as the value of a top-level member.
    pub(crate) fn parse(text: &'a str) -> Option<Value<'a>> {
        let text = text.trim_matches([' ', '\t', '\r', '\n']);
        let mut scanner = Scanner::new(text);
        let kind = scanner.value(1).ok()?;
        scanner.end().ok().map(|()| Value { kind, text })
    }

    /// Returns the content of a string if that content is a JSON object or array.
    pub(crate) fn embedded(&self) -> Option<Cow<'a, str>> {
        self.string().filter(|text| text.starts_with(['{', '[']) && Value::parse(text).is_some())
    }

    /// Returns the members of an object, with offsets into its text. Other kinds have none.
    pub(crate) fn members(&self) -> Vec<Member> {
        let mut members = Vec::new();
        if self.kind == Kind::Object {
            // The value has already been validated, so this cannot fail.
            let _ = Scanner::new(self.text).object(1, |member| {
                members.push(member);
                Ok(())
            });
        }
        members
    }

    /// Returns the unescaped content of a string, or `None` for other kinds.
    pub fn string(&self) -> Option<Cow<'a, str>> {
        match self.kind {
            Kind::PlainString => Some(Cow::Borrowed(inside(self.text))),
            Kind::EscapedString => Some(unescape(self.text)),
            _ => None,
        }
    }

    /// Returns the value of `key` if this is an object. For a duplicate key, returns the last value.
    pub fn member(&self, key: &str) -> Option<Value<'a>> {
        if self.kind != Kind::Object {
            return None;
        }
        let mut found = None;
        let mut scanner = Scanner::new(self.text);
        // The whole line has already been validated, so this cannot fail.
        let _ = scanner.object(1, |member| {
            if member.name(self.text) == key {
                found = Some(member);
            }
            Ok(())
        });
        found.map(|member| member.value(self.text))
    }
}

/// Strips the surrounding quotes.
fn inside(quoted: &str) -> &str {
    &quoted[1..quoted.len() - 1]
}

/// Unescapes a quoted string.
fn unescape(quoted: &str) -> Cow<'_, str> {
    match serde_json::from_str(quoted) {
        Ok(unescaped) => Cow::Owned(unescaped),
        // Unreachable: the scanner accepts only strings that serde_json accepts.
        Err(_) => Cow::Borrowed(inside(quoted)),
    }
}

/// The byte offsets of an object member's key and value.
#[derive(Debug, Clone, Copy)]
pub struct Member {
    pub(super) key_start: u32,
    pub(super) key_end: u32,
    pub(super) key_escaped: bool,
    pub(super) value_start: u32,
    pub(super) value_end: u32,
    pub(super) kind: Kind,
    /// A cheap hash of the name, to skip most comparisons. Only [`Members::read`] sets it.
    pub(super) fingerprint: u32,
}

impl Member {
    /// Returns the key's text in `line`, including quotes.
    pub fn key_text<'a>(&self, line: &'a str) -> &'a str {
        &line[self.key_start as usize..self.key_end as usize]
    }

    /// Returns the unescaped key.
    pub fn name<'a>(&self, line: &'a str) -> Cow<'a, str> {
        let quoted = self.key_text(line);
        if self.key_escaped { unescape(quoted) } else { Cow::Borrowed(inside(quoted)) }
    }

    /// Returns the member's value in `line`.
    pub fn value<'a>(&self, line: &'a str) -> Value<'a> {
        Value { kind: self.kind, text: &line[self.value_start as usize..self.value_end as usize] }
    }
}

/// Computes a cheap hash of a key from its length and its first, middle and last bytes.
fn fingerprint(name: &[u8]) -> u32 {
    match name {
        [] => 0,
        [first, .., last] => u32::from_le_bytes([name.len() as u8, *first, name[name.len() / 2], *last]),
        [only] => u32::from_le_bytes([1, *only, *only, *only]),
    }
}

/// The top-level members of a line, in order. Reuse one instance across lines to avoid allocations.
#[derive(Debug, Clone, Default)]
pub struct Members {
    list: Vec<Member>,
}

impl Members {
    /// Validates `line` and records its members. After an error the recorded members are incomplete.
    ///
    /// # Errors
    /// See [`JsonError`].
    pub fn read(&mut self, line: &str) -> Result<(), JsonError> {
        assert!(u32::try_from(line.len()).is_ok(), "line length {} does not fit in a u32", line.len());
        self.list.clear();
        let mut scanner = Scanner::new(line);
        scanner.space();
        if scanner.peek() != Some(b'{') {
            let kind = scanner.value(0)?;
            scanner.end()?;
            return Err(JsonError::NotAnObject { kind });
        }
        let list = &mut self.list;
        scanner.object(1, |mut member| {
            member.fingerprint = fingerprint(member.name(line).as_bytes());
            let same = list.iter().position(|earlier| {
                earlier.fingerprint == member.fingerprint && earlier.name(line) == member.name(line)
            });
            match same {
                Some(index) => list[index] = member,
                None if list.len() == MEMBERS_MAX => return Err(JsonError::Members { max: MEMBERS_MAX }),
                None => list.push(member),
            }
            Ok(())
        })?;
        scanner.end()
    }

    /// Returns the members in order.
    pub fn list(&self) -> &[Member] {
        &self.list
    }

    /// Returns the index of the member called `name`.
    pub fn position(&self, line: &str, name: &str) -> Option<usize> {
        let fingerprint = fingerprint(name.as_bytes());
        self.list.iter().position(|member| member.fingerprint == fingerprint && member.name(line) == name)
    }
}

#[cfg(test)]
#[path = "json_tests.rs"]
mod tests;
