//! Validates that a line is a JSON object and locates its top-level members.
//!
//! No tree is built and no text is copied. Mapping extracts three members and passes the others through verbatim, so
//! numbers keep all their digits. A line passes only if `serde_json` accepts it as a `Value`, so a later parser cannot
//! reject it.
//!
//! A duplicate key counts once, at its first position and with its last value.

use std::{borrow::Cow, fmt};

use serde::de::{Deserialize, Deserializer, IgnoredAny, MapAccess, SeqAccess, Visitor};
use serde_json::value::RawValue;

/// Maximum number of distinct top-level keys in an event's line: 256 properties plus the fields that mapping extracts.
pub const MEMBERS_MAX: usize = crate::mapping::PROPERTIES_MAX + 3;

/// Why a line cannot be parsed as a JSON object.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum JsonError {
    /// The line is not valid JSON.
    #[error("invalid JSON at byte {at}: {problem}")]
    Syntax {
        /// The number of bytes that had been read, including the wrong one.
        at: usize,
        /// The parser's description.
        problem: String,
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

impl JsonError {
    fn syntax(text: &str, error: &serde_json::Error) -> Self {
        let (line, column) = (error.line(), error.column());
        let lines_before: usize = text.split_inclusive('\n').take(line.saturating_sub(1)).map(str::len).sum();
        let problem = error.to_string().replace(&format!(" at line {line} column {column}"), "");
        Self::Syntax { at: lines_before + column, problem }
    }
}

/// Any JSON value. Unlike `RawValue` and `IgnoredAny`, it checks the nesting, the range of numbers and surrogates.
struct Checked;

impl<'de> Deserialize<'de> for Checked {
    fn deserialize<D: Deserializer<'de>>(from: D) -> Result<Self, D::Error> {
        from.deserialize_any(Self)
    }
}

macro_rules! accept {
    ($($method:ident($($scalar:ty)?)),*) => {
        $(fn $method<E>(self $(, _: $scalar)?) -> Result<Self, E> { Ok(self) })*
    };
}

impl<'de> Visitor<'de> for Checked {
    type Value = Self;

    accept!(visit_unit(), visit_bool(bool), visit_i64(i64), visit_u64(u64), visit_f64(f64), visit_str(&str));

    fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("a value")
    }

    fn visit_seq<A: SeqAccess<'de>>(self, mut items: A) -> Result<Self, A::Error> {
        while items.next_element::<Self>()?.is_some() {}
        Ok(self)
    }

    fn visit_map<A: MapAccess<'de>>(self, mut entries: A) -> Result<Self, A::Error> {
        while entries.next_entry::<Self, Self>()?.is_some() {}
        Ok(self)
    }
}

/// Passes each member of the object in a text to a function.
struct EachMember<'a, F>(&'a str, F);

impl<'a, F: FnMut(Member)> Visitor<'a> for EachMember<'a, F> {
    type Value = ();

    fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("an object")
    }

    fn visit_map<A: MapAccess<'a>>(self, mut entries: A) -> Result<(), A::Error> {
        let Self(text, mut each) = self;
        let (bytes, has_escapes) = (text.as_bytes(), text.contains('\\'));
        let mut previous_end = 0;
        while let Some((IgnoredAny, value)) = entries.next_entry::<_, &RawValue>()? {
            let value = value.get();
            let value_start = value.as_ptr().addr() - text.as_ptr().addr();

            // Only the key has quotes between two values. Finding them is quicker than reading it as a `RawValue`.
            let between = &bytes[previous_end..value_start];
            let key_start = previous_end + between.iter().position(|byte| *byte == b'"').unwrap_or(0);
            let key_end = previous_end + between.iter().rposition(|byte| *byte == b'"').unwrap_or(0) + 1;
            previous_end = value_start + value.len();
            each(Member {
                key_start: key_start as u32,
                key_end: key_end as u32,
                key_escaped: has_escapes && between.contains(&b'\\'),
                value_start: value_start as u32,
                value_end: previous_end as u32,
                kind: if !has_escapes && value.starts_with('"') { Kind::PlainString } else { Kind::of(value) },
                fingerprint: 0,
            });
        }
        Ok(())
    }
}

fn each_member(text: &str, each: impl FnMut(Member)) -> serde_json::Result<()> {
    let mut parser = serde_json::Deserializer::from_str(text);
    parser.deserialize_map(EachMember(text, each))?;
    parser.end()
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

impl Kind {
    /// Returns the kind of a valid value that has no outer whitespace.
    fn of(text: &str) -> Self {
        match text.as_bytes() {
            [b'"', rest @ ..] if rest.contains(&b'\\') => Self::EscapedString,
            [b'"', ..] => Self::PlainString,
            [b'{', ..] => Self::Object,
            [b'[', ..] => Self::Array,
            [b't' | b'f', ..] => Self::Boolean,
            [b'n', ..] => Self::Null,
            number if number.iter().any(|byte| matches!(byte, b'.' | b'e' | b'E')) => Self::Decimal,
            _ => Self::Integer,
        }
    }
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
        let value = Value { kind: Kind::of(text), text };
        // The object around a member is one more level of nesting.
        let is_valid = match value.kind {
            Kind::Object | Kind::Array => serde_json::from_str::<[Checked; 1]>(&format!("[{text}]")).is_ok(),
            _ => serde_json::from_str::<Checked>(text).is_ok(),
        };
        is_valid.then_some(value)
    }

    /// Returns whether a value that is valid as a `RawValue` may still fail as [`Checked`].
    fn needs_check(&self) -> bool {
        /// A number of fewer digits and without an exponent is within the range of an `f64`.
        const DIGITS_MAX: usize = 308;
        match self.kind {
            Kind::EscapedString | Kind::Object | Kind::Array => true,
            Kind::Decimal if self.text.contains(['e', 'E']) => true,
            Kind::Integer | Kind::Decimal => self.text.len() > DIGITS_MAX,
            Kind::PlainString | Kind::Boolean | Kind::Null => false,
        }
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
            let _ = each_member(self.text, |member| members.push(member));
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
        self.members().iter().rfind(|member| member.name(self.text) == key).map(|member| member.value(self.text))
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
        // A lone surrogate, for which the line is rejected.
        Err(_) => Cow::Borrowed(inside(quoted)),
    }
}

/// The byte offsets of an object member's key and value.
#[derive(Debug, Clone, Copy)]
pub struct Member {
    key_start: u32,
    key_end: u32,
    key_escaped: bool,
    value_start: u32,
    value_end: u32,
    kind: Kind,
    /// A cheap hash of the name, to skip most comparisons. Only [`Members::read`] sets it.
    fingerprint: u32,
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
    keeps_all: bool,
}

impl Members {
    /// Creates a list that has no limit, and that keeps each occurrence of a duplicate key.
    pub(crate) fn unlimited() -> Self {
        Self { list: Vec::new(), keeps_all: true }
    }

    /// Validates `line` and records its members. After an error the recorded members are incomplete.
    ///
    /// # Errors
    /// See [`JsonError`].
    pub fn read(&mut self, line: &str) -> Result<(), JsonError> {
        assert!(u32::try_from(line.len()).is_ok(), "line length {} does not fit in a u32", line.len());
        let Self { list, keeps_all } = self;
        list.clear();
        let mut needs_check = false;
        let mut is_full = false;
        let located = each_member(line, |mut member| {
            needs_check |= member.key_escaped || member.value(line).needs_check();
            member.fingerprint = fingerprint(member.name(line).as_bytes());
            if *keeps_all {
                return list.push(member);
            }
            let is_same =
                |earlier: &Member| earlier.fingerprint == member.fingerprint && earlier.name(line) == member.name(line);
            match list.iter().position(is_same) {
                Some(index) => list[index] = member,
                None if list.len() == MEMBERS_MAX => is_full = true,
                None => list.push(member),
            }
        });
        if needs_check || located.is_err() {
            serde_json::from_str::<Checked>(line).map_err(|error| JsonError::syntax(line, &error))?;
        }
        located.map_err(|_| JsonError::NotAnObject { kind: Kind::of(line.trim()) })?;
        if is_full { Err(JsonError::Members { max: MEMBERS_MAX }) } else { Ok(()) }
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
