//! A fast iterator over the members of a JSON object that was validated before it was stored.
//!
//! A validating parser inspects every byte of every value, even for properties that the query does not need. Stored
//! text has already passed [`super::check`], so this parser only finds the end of each value, using `memchr` for
//! strings. Invalid input produces an error or a meaningless result, but never a panic.

use std::borrow::Cow;

use memchr::memchr2;

use crate::{Error, Result};

/// The number of leading bytes of a string that are scanned one at a time before switching to `memchr`.
const NEAR_BYTES: usize = 16;

/// An iterator over the name and JSON text of each member, in order. Empty text is an empty object.
#[derive(Clone, Debug)]
pub struct Members<'a> {
    json: &'a str,
    at: usize,
    end: End,
    is_lenient: bool,
}

/// The parser's state.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum End {
    /// Before the opening brace.
    Begins,
    /// After a member.
    InObject,
    /// After the closing brace or an error.
    Ended,
}

/// Iterates over the members of an object that passed [`super::check`].
pub fn members(json: &str) -> Members<'_> {
    Members { json, at: 0, end: if json.is_empty() { End::Ended } else { End::Begins }, is_lenient: false }
}

impl<'a> Members<'a> {
    /// Returns a name with a lone surrogate as it is written, instead of failing. Cells may have such names.
    pub(crate) fn lenient(self) -> Self {
        Self { is_lenient: true, ..self }
    }

    fn peek(&self) -> Option<u8> {
        self.json.as_bytes().get(self.at).copied()
    }

    fn pass_space(&mut self) {
        while matches!(self.peek(), Some(b' ' | b'\t' | b'\n' | b'\r')) {
            self.at += 1;
        }
    }

    /// Skips one byte and any whitespace after it. Returns `None` if that byte is not `byte`.
    fn pass(&mut self, byte: u8) -> Option<()> {
        let is_next = self.peek() == Some(byte);
        self.at += 1;
        self.pass_space();
        is_next.then_some(())
    }

    /// Skips a string and any whitespace after it, and returns the string with its quotes.
    fn string(&mut self) -> Option<&'a str> {
        let begin = self.at;
        let bytes = self.json.as_bytes();
        self.at += 1;
        // Names are short, and for short strings the setup of `memchr` costs more than a byte-by-byte scan.
        let near = bytes.get(self.at..)?.iter().take(NEAR_BYTES).take_while(|byte| !matches!(byte, b'"' | b'\\'));
        self.at += near.count();
        loop {
            self.at += memchr2(b'"', b'\\', bytes.get(self.at..)?)? + 1;
            if bytes[self.at - 1] == b'"' {
                break;
            }
            // Skip the escaped character, which cannot end the string.
            self.at += 1;
        }
        let string = self.json.get(begin..self.at);
        self.pass_space();
        string
    }

    /// Skips an array or an object, starting at its opening bracket.
    fn nested(&mut self) -> Option<()> {
        let mut depth = 0usize;
        loop {
            match self.peek()? {
                b'"' => {
                    self.string()?;
                    continue;
                }
                b'{' | b'[' => depth += 1,
                b'}' | b']' => depth = depth.checked_sub(1)?,
                _ => {}
            }
            self.at += 1;
            if depth == 0 {
                return Some(());
            }
        }
    }

    /// Skips a value and any whitespace after it, and returns the value's text.
    fn value(&mut self) -> Option<&'a str> {
        let begin = self.at;
        match self.peek()? {
            b'"' => return self.string(),
            b'{' | b'[' => self.nested()?,
            _ => {
                while !matches!(self.peek()?, b',' | b'}' | b' ' | b'\t' | b'\n' | b'\r') {
                    self.at += 1;
                }
            }
        }
        let value = self.json.get(begin..self.at).filter(|value| !value.is_empty());
        self.pass_space();
        value
    }

    /// Returns the next member, `Some(None)` at the end of the object, or `None` if the text is malformed.
    fn member(&mut self) -> Option<Option<(Cow<'a, str>, &'a str)>> {
        if self.end == End::Begins {
            self.pass_space();
            self.pass(b'{')?;
        }
        if self.peek()? == b'}' {
            self.pass(b'}')?;
            self.end = End::Ended;
            return (self.at == self.json.len()).then_some(None);
        }
        if self.end == End::InObject {
            self.pass(b',')?;
        }
        self.end = End::InObject;
        if self.peek()? != b'"' {
            return None;
        }
        let quoted = self.string()?;
        let plain = &quoted[1..quoted.len() - 1];
        let name = if plain.contains('\\') {
            serde_json::from_str(quoted).ok().or(self.is_lenient.then_some(Cow::Borrowed(quoted)))?
        } else {
            Cow::Borrowed(plain)
        };
        self.pass(b':')?;
        Some(Some((name, self.value()?)))
    }
}

impl<'a> Iterator for Members<'a> {
    type Item = Result<(Cow<'a, str>, &'a str)>;

    fn next(&mut self) -> Option<Self::Item> {
        if self.end == End::Ended {
            return None;
        }
        match self.member() {
            Some(member) => member.map(Ok),
            None => {
                self.end = End::Ended;
                Some(Err(Error::row("event properties", format!("malformed before byte {}", self.at))))
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;
    use serde_json::Value;

    use super::{super::check, *};

    fn value() -> impl Strategy<Value = Value> {
        let leaf = prop_oneof![
            Just(Value::Null),
            any::<bool>().prop_map(Value::from),
            any::<i64>().prop_map(Value::from),
            // Use floats that are exact in a few digits, because the reference parser rounds.
            (-4_000i32..4_000).prop_map(|quarters| Value::from(f64::from(quarters) / 4.0)),
            r#"[a"\\{}\[\],: \n\u{7f}é]{0,12}"#.prop_map(Value::from),
        ];
        leaf.prop_recursive(3, 16, 4, |inner| {
            prop_oneof![
                prop::collection::vec(inner.clone(), 0..4).prop_map(Value::from),
                prop::collection::btree_map(r#"[a"\\{},é]{0,4}"#, inner, 0..4)
                    .prop_map(|members| Value::Object(members.into_iter().collect())),
            ]
        })
    }

    proptest! {
        #[test]
        fn members_match_a_json_parser(
            object in prop::collection::btree_map(r#"[a"\\{},:é]{0,6}"#, value(), 0..6),
            pretty in any::<bool>(),
        ) {
            let object = Value::Object(object.into_iter().collect());
            let json = if pretty { serde_json::to_string_pretty(&object).expect("JSON") } else { object.to_string() };
            let kinds = check(&json).expect("it is one");
            let found: Vec<_> = members(&json).map(|member| member.expect("it was checked")).collect();
            prop_assert_eq!(found.len(), kinds.len());
            for ((name, raw), (checked, _)) in found.iter().zip(&kinds) {
                prop_assert_eq!(name, checked);
                prop_assert_eq!(&serde_json::from_str::<Value>(raw).expect("JSON"), &object[name.as_ref()]);
            }
        }

        #[test]
        fn malformed_objects_do_not_panic(text in r#"[{}\[\]",:\\a1 é]{0,24}"#) {
            let read: Result<Vec<_>> = members(&text).collect();
            if check(&text).is_ok() {
                read.expect("it was checked");
            }
        }
    }
}
