//! Parsed `jsonb` values, with their canonical text and their order.

use std::{borrow::Cow, cmp::Ordering};

use super::{check_count, check_size, decimal::Decimal, deeper, scan};
use crate::{Result, Value};

/// A `jsonb` value.
pub(super) enum Node<'a> {
    Null,
    Bool(bool),
    /// The original text of a number.
    Number(&'a str),
    String(Cow<'a, str>),
    Array(Vec<Node<'a>>),
    /// Members with unique keys, in the order of [`canonical_members`].
    Object(Vec<(Cow<'a, str>, Node<'a>)>),
}

/// Sorts members by key length and then by key. Keeps the last member of each key.
pub(super) fn canonical_members<T>(mut members: Vec<(Cow<'_, str>, T)>) -> Vec<(Cow<'_, str>, T)> {
    members.reverse();
    members.sort_by(|left, right| compare_keys(&left.0, &right.0));
    members.dedup_by(|left, right| left.0 == right.0);
    members
}

/// Returns the position of `key` in canonical members, or else the position at which to insert it.
pub(super) fn search(members: &[(Cow<'_, str>, Node<'_>)], key: &str) -> std::result::Result<usize, usize> {
    members.binary_search_by(|member| compare_keys(&member.0, key))
}

fn compare_keys(left: &str, right: &str) -> Ordering {
    (left.len(), left).cmp(&(right.len(), right))
}

impl<'a> Node<'a> {
    /// Parses `text`. Returns `None` if it is not JSON.
    pub(super) fn parse(text: &'a str) -> Result<Option<Self>> {
        let Some(json) = scan::validate(text) else { return Ok(None) };
        let mut tokens = scan::tokens(json).filter(|token| !matches!(*token, "," | ":"));
        let Some(first) = tokens.next() else { return Ok(None) };
        Self::read(first, &mut tokens, 0, &mut 0)
    }

    /// Reads the value that starts with the token `first`. Returns `None` if a string has an unpaired surrogate.
    fn read(
        first: &'a str,
        tokens: &mut impl Iterator<Item = &'a str>,
        depth: usize,
        count: &mut usize,
    ) -> Result<Option<Self>> {
        *count += 1;
        check_count(*count)?;
        Ok(Some(match first {
            "[" => {
                let (depth, mut elements) = (deeper(depth)?, Vec::new());
                while let Some(token) = tokens.next().filter(|token| *token != "]") {
                    let Some(element) = Self::read(token, tokens, depth, count)? else { return Ok(None) };
                    elements.push(element);
                }
                elements.shrink_to_fit();
                Self::Array(elements)
            }
            "{" => {
                let (depth, mut members) = (deeper(depth)?, Vec::new());
                while let Some(key) = tokens.next().filter(|token| *token != "}") {
                    let (Some(key), Some(token)) = (scan::unquote(key), tokens.next()) else { return Ok(None) };
                    let Some(value) = Self::read(token, tokens, depth, count)? else { return Ok(None) };
                    members.push((key, value));
                }
                members.shrink_to_fit();
                Self::Object(canonical_members(members))
            }
            "null" => Self::Null,
            "true" | "false" => Self::Bool(first == "true"),
            _ if first.starts_with('"') => return Ok(scan::unquote(first).map(Self::String)),
            _ => Self::Number(first),
        }))
    }

    pub(super) fn is_scalar(&self) -> bool {
        !matches!(self, Self::Array(_) | Self::Object(_))
    }

    /// Returns the member `key` of an object.
    pub(super) fn member(&self, key: &str) -> Option<&Self> {
        let Self::Object(members) = self else { return None };
        search(members, key).ok().map(|position| &members[position].1)
    }

    /// Returns the elements of an array. Any other value counts as an array of itself.
    pub(super) fn as_elements(&self) -> &[Self] {
        match self {
            Self::Array(elements) => elements,
            _ => std::slice::from_ref(self),
        }
    }

    /// Returns the steps that comparing this value with a scalar costs.
    pub(super) fn comparison_steps(&self) -> usize {
        match self {
            Self::Number(text) => 1 + text.len() / 16,
            Self::String(text) => 1 + text.len() / 256,
            _ => 1,
        }
    }

    /// Compares two scalars of the same type. Returns `None` for other values.
    pub(super) fn compare_scalars(&self, other: &Node<'_>) -> Result<Option<Ordering>> {
        Ok(match (self, other) {
            (Self::Null, Node::Null) => Some(Ordering::Equal),
            (Self::Bool(left), Node::Bool(right)) => Some(left.cmp(right)),
            (Self::String(left), Node::String(right)) => Some(left.cmp(right)),
            (Self::Number(left), Node::Number(right)) => Some(match (left.parse::<i64>(), right.parse()) {
                (Ok(left), Ok(right)) => left.cmp(&right),
                _ => Decimal::parse(left)?.key().cmp(&Decimal::parse(right)?.key()),
            }),
            _ => None,
        })
    }

    /// Returns the canonical text as a SQL value.
    pub(super) fn to_value(&self) -> Result<Value<'static>> {
        self.to_text().map(Value::from)
    }

    /// Returns the canonical text.
    pub(super) fn to_text(&self) -> Result<String> {
        let mut out = String::new();
        self.write(&mut out, None).map(|()| out)
    }

    /// Appends the canonical text. With an indentation `level`, each element and member gets its own line.
    pub(super) fn write(&self, out: &mut String, level: Option<usize>) -> Result<()> {
        let inner = level.map(|level| level + 1);
        match self {
            Self::Null => out.push_str("null"),
            Self::Bool(value) => out.push_str(if *value { "true" } else { "false" }),
            Self::Number(text) if text.len() < 100 && text.bytes().all(|byte| byte.is_ascii_digit()) => {
                out.push_str(text);
            }
            Self::Number(text) => Decimal::parse(text)?.write(out),
            Self::String(text) => out.push_str(&scan::quote(text)),
            Self::Array(elements) => {
                out.push('[');
                for (position, element) in elements.iter().enumerate() {
                    separate(out, position > 0, inner);
                    element.write(out, inner)?;
                }
                separate(out, false, level);
                out.push(']');
            }
            Self::Object(members) => {
                out.push('{');
                for (position, (key, value)) in members.iter().enumerate() {
                    separate(out, position > 0, inner);
                    out.push_str(&scan::quote(key));
                    out.push_str(": ");
                    value.write(out, inner)?;
                }
                separate(out, false, level);
                out.push('}');
            }
        }
        check_size(out.len())
    }

    /// Returns bytes that sort in PostgreSQL's `jsonb` order, and that are equal for equal values.
    pub(super) fn key(&self) -> Result<Vec<u8>> {
        let mut out = Vec::new();
        // PostgreSQL sorts an empty array before all other values, but only at the top level.
        if !self.as_elements().is_empty() {
            self.write_key(&mut out)?;
        }
        Ok(out)
    }

    fn write_key(&self, out: &mut Vec<u8>) -> Result<()> {
        match self {
            Self::Null => out.push(0),
            Self::String(text) => write_string_key(text, out),
            Self::Number(text) => {
                out.push(2);
                out.extend(Decimal::parse(text)?.key());
            }
            Self::Bool(value) => out.extend([3, u8::from(*value)]),
            Self::Array(elements) => {
                out.push(4);
                out.extend((elements.len() as u32).to_be_bytes());
                elements.iter().try_for_each(|element| element.write_key(out))?;
            }
            Self::Object(members) => {
                out.push(5);
                out.extend((members.len() as u32).to_be_bytes());
                for (key, value) in members {
                    write_string_key(key, out);
                    value.write_key(out)?;
                }
            }
        }
        check_size(out.len())
    }
}

fn separate(out: &mut String, has_comma: bool, level: Option<usize>) {
    if has_comma {
        out.push_str(if level.is_some() { "," } else { ", " });
    }
    if let Some(level) = level {
        out.push('\n');
        out.extend(std::iter::repeat_n("    ", level));
    }
}

fn write_string_key(text: &str, out: &mut Vec<u8>) {
    out.push(1);
    // UTF-8 has no byte 255, so adding 1 frees the byte 0 for the terminator.
    out.extend(text.bytes().map(|byte| byte + 1));
    out.push(0);
}
