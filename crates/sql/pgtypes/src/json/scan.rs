//! Reads JSON text without building a tree. `serde_json` validates it, without recursion.

use std::{borrow::Cow, fmt};

use serde::de::{Deserializer, MapAccess, SeqAccess, Visitor};
use serde_json::value::RawValue;

/// Returns `text` without surrounding white space, if it is JSON.
pub(super) fn validate(text: &str) -> Option<&str> {
    serde_json::from_str(text).ok().map(RawValue::get)
}

/// Splits valid JSON into scalars and punctuation.
pub(super) fn tokens(mut json: &str) -> impl Iterator<Item = &str> {
    std::iter::from_fn(move || {
        json = json.trim_ascii_start();
        let length = match json.as_bytes().first()? {
            b'[' | b']' | b'{' | b'}' | b',' | b':' => 1,
            b'"' => string_length(json)?,
            _ => json.bytes().take_while(|byte| !b",]}".contains(byte) && !byte.is_ascii_whitespace()).count(),
        };
        let token;
        (token, json) = json.split_at_checked(length)?;
        Some(token)
    })
}

/// Returns the length, with quotes, of the string literal that starts `text`.
pub(super) fn string_length(text: &str) -> Option<usize> {
    let mut at = 1;
    loop {
        match text.as_bytes().get(at)? {
            b'"' => return Some(at + 1),
            b'\\' => at += 2,
            _ => at += 1,
        }
    }
}

/// Decodes a string literal. Returns `None` for other values, and for an unpaired surrogate.
pub(super) fn unquote(json: &str) -> Option<Cow<'_, str>> {
    let content = json.strip_prefix('"')?.strip_suffix('"')?;
    if content.contains('\\') { serde_json::from_str(json).ok().map(Cow::Owned) } else { Some(Cow::Borrowed(content)) }
}

/// Encodes a string literal.
pub(super) fn quote(text: &str) -> String {
    // Serializing a string cannot fail.
    serde_json::to_string(text).unwrap_or_default()
}

/// Returns the name of the type of a valid, trimmed JSON value.
pub(super) fn type_name(json: &str) -> &'static str {
    match json.as_bytes().first() {
        Some(b'{') => "object",
        Some(b'[') => "array",
        Some(b'"') => "string",
        Some(b't' | b'f') => "boolean",
        Some(b'n') => "null",
        _ => "number",
    }
}

/// Returns whether a valid, trimmed JSON value is an object or an array.
pub(super) fn is_container(json: &str) -> bool {
    json.starts_with(['{', '['])
}

/// Calls `visit` with each key and value of an object. Returns `None` if `text` is not a valid object.
pub(super) fn members<'a>(text: &'a str, visit: impl FnMut(Cow<'a, str>, &'a str)) -> Option<()> {
    struct Members<F>(F);

    impl<'a, F: FnMut(Cow<'a, str>, &'a str)> Visitor<'a> for Members<F> {
        type Value = ();

        fn expecting(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
            out.write_str("an object")
        }

        fn visit_map<A: MapAccess<'a>>(mut self, mut map: A) -> Result<(), A::Error> {
            while let Some((key, value)) = map.next_entry::<&RawValue, &RawValue>()? {
                let key = unquote(key.get()).ok_or_else(|| serde::de::Error::custom("invalid key"))?;
                self.0(key, value.get());
            }
            Ok(())
        }
    }

    let mut reader = reader_at(text, '{')?;
    reader.deserialize_map(Members(visit)).and_then(|()| reader.end()).ok()
}

/// Calls `visit` with each element of an array and returns the count. Returns `None` if `text` is not a valid array.
pub(super) fn elements<'a>(text: &'a str, visit: impl FnMut(usize, &'a str)) -> Option<usize> {
    struct Elements<F>(F);

    impl<'a, F: FnMut(usize, &'a str)> Visitor<'a> for Elements<F> {
        type Value = usize;

        fn expecting(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
            out.write_str("an array")
        }

        fn visit_seq<A: SeqAccess<'a>>(mut self, mut sequence: A) -> Result<usize, A::Error> {
            let mut count = 0;
            while let Some(element) = sequence.next_element::<&RawValue>()? {
                self.0(count, element.get());
                count += 1;
            }
            Ok(count)
        }
    }

    let mut reader = reader_at(text, '[')?;
    reader.deserialize_seq(Elements(visit)).and_then(|count| reader.end().map(|()| count)).ok()
}

/// Returns a reader if `text` starts with `bracket`. This check is much cheaper than the reader's type error.
fn reader_at(text: &str, bracket: char) -> Option<serde_json::Deserializer<serde_json::de::StrRead<'_>>> {
    text.trim_ascii_start().starts_with(bracket).then(|| serde_json::Deserializer::from_str(text))
}

/// Returns the last member of an object that is named `key`.
pub(super) fn member<'a>(text: &'a str, key: &str) -> Option<&'a str> {
    let mut found = None;
    members(text, |name, value| {
        if name == key {
            found = Some(value);
        }
    })?;
    found
}

/// Returns an element of an array. A negative index counts from the end.
pub(super) fn element(text: &str, index: i64) -> Option<&str> {
    let length = if index < 0 { elements(text, |_, _| {})? } else { 0 };
    let wanted = length.checked_add_signed(isize::try_from(index).ok()?)?;
    let mut found = None;
    elements(text, |position, value| {
        if position == wanted {
            found = Some(value);
        }
    })?;
    found
}

/// Returns the member or element that one step of a path selects.
pub(super) fn child<'a>(text: &'a str, step: &str) -> Option<&'a str> {
    member(text, step).or_else(|| element(text, parse_index(step)?))
}

/// Parses a path step as an array index.
pub(super) fn parse_index(step: &str) -> Option<i64> {
    step.trim_ascii_start().parse::<i32>().ok().map(i64::from)
}
