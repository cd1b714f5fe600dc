//! Encodes the values of an entry so that byte order is the order of the index.
//!
//! ```text
//! boolean   0x01 u8
//! number    0x02 nearest f64, difference i16, spelling text   signs are flipped so that negative numbers sort first
//! string    0x03 text
//! bytes     0x04 text
//! JSON      0x05 text                                         an object or an array, as it was written
//! ```
//!
//! 15 and 15.0 have the same encoding. The difference orders the integers that share a float, and the spelling is empty
//! unless the number is JSON text that neither a float nor a 64-bit integer can hold. A text that is longer than
//! [`ORDERED_BYTES_MAX`] is stored as its start and a 128-bit hash, so no value is too large to index.
//!
//! The encoding is replicated state and must not change.

use galoo_proto::{
    index::{Column, Index, ORDERED_BYTES_MAX},
    value::{Value, value::Kind},
};
use xxhash_rust::xxh3::xxh3_128;

use crate::{
    key::push_text,
    properties::{Property, members},
};

const BOOL: u8 = 1;
const NUMBER: u8 = 2;
const STRING: u8 = 3;
const BYTES: u8 = 4;
const JSON: u8 = 5;

/// The bits of the one NaN that stands for all of them. It sorts after infinity.
const NAN_BITS: u64 = 0x7ff8 << 48;

/// Appends the value that `column` selects from a cell. Returns false, and appends nothing, if it is null or missing.
pub(crate) fn push_column(out: &mut Vec<u8>, index: &Index, column: &Column, cell: &Value) -> bool {
    if column.path.is_empty() {
        return push_value(out, index, cell);
    }
    let Some(Kind::Json(text)) = &cell.kind else { return false };
    let mut json = text.trim();
    for name in &column.path {
        if !json.starts_with('{') {
            return false;
        }
        // Of several members with one name the last counts, as in most JSON parsers.
        let matching = members(json).lenient().map_while(Result::ok).filter(|(member, _)| member == name);
        let Some((_, raw)) = matching.last() else { return false };
        json = raw.trim();
    }
    push_json(out, index, json)
}

/// Appends a value. Returns false, and appends nothing, if it is null.
pub(crate) fn push_value(out: &mut Vec<u8>, index: &Index, value: &Value) -> bool {
    match &value.kind {
        None | Some(Kind::Null(_)) => return false,
        Some(Kind::Bool(value)) => out.extend([BOOL, u8::from(*value)]),
        Some(Kind::Int(int)) => push_int(out, *int),
        Some(Kind::Float(float)) => push_number(out, *float, 0, ""),
        Some(Kind::String(text)) => push_string(out, index, text),
        Some(Kind::Bytes(bytes)) => push_tagged(out, BYTES, bytes),
        Some(Kind::Json(text)) => return push_json(out, index, text.trim()),
    }
    true
}

fn push_json(out: &mut Vec<u8>, index: &Index, json: &str) -> bool {
    match Property::parse(json) {
        Some(Property::Null) => return false,
        Some(Property::Bool(value)) => out.extend([BOOL, u8::from(value)]),
        Some(Property::Int(int)) => push_int(out, int),
        Some(Property::Float(float)) => push_number(out, float, 0, ""),
        Some(Property::String(text)) => push_string(out, index, &text),
        Some(Property::Json(_)) | None => match json.parse() {
            Ok(nearest) => push_number(out, nearest, 0, json),
            Err(_) => push_tagged(out, JSON, json.as_bytes()),
        },
    }
    true
}

fn push_int(out: &mut Vec<u8>, int: i64) {
    let nearest = int as f64;
    let difference =
        i16::try_from(i128::from(int) - nearest as i128).expect("floats below 2^64 are 2,048 apart at most");
    push_number(out, nearest, difference, "");
}

fn push_number(out: &mut Vec<u8>, nearest: f64, difference: i16, spelling: &str) {
    // Adding zero turns -0.0 into 0.0.
    let bits = if nearest.is_nan() { NAN_BITS } else { (nearest + 0.0).to_bits() };
    let ordered = if bits >> 63 == 1 { !bits } else { bits | (1 << 63) };
    out.push(NUMBER);
    out.extend(ordered.to_be_bytes());
    out.extend((difference.cast_unsigned() ^ (1 << 15)).to_be_bytes());
    push_shortened(out, spelling.as_bytes());
}

fn push_string(out: &mut Vec<u8>, index: &Index, text: &str) {
    if index.ignore_case {
        push_tagged(out, STRING, folded(text).as_bytes());
    } else {
        push_tagged(out, STRING, text.as_bytes());
    }
}

fn push_tagged(out: &mut Vec<u8>, tag: u8, bytes: &[u8]) {
    out.push(tag);
    push_shortened(out, bytes);
}

fn push_shortened(out: &mut Vec<u8>, bytes: &[u8]) {
    if bytes.len() <= ORDERED_BYTES_MAX {
        push_text(out, bytes);
    } else {
        push_text(out, &[&bytes[..ORDERED_BYTES_MAX], xxh3_128(bytes).to_be_bytes().as_slice()].concat());
    }
}

/// Converts a string to lower case, but only in the Unicode blocks whose mappings are complete. Later versions of
/// Unicode add mappings elsewhere, on which replicas with different binaries would disagree.
fn folded(text: &str) -> String {
    let mut folded = String::with_capacity(text.len());
    for character in text.chars() {
        match character {
            // The final sigma has the same capital as the ordinary one.
            'ς' => folded.push('σ'),
            '\0'..='\u{58f}' | '\u{1e00}'..='\u{1fff}' | '\u{2100}'..='\u{218b}' | '\u{ff21}'..='\u{ff3a}' => {
                folded.extend(character.to_lowercase());
            }
            _ => folded.push(character),
        }
    }
    folded
}

/// Appends the common start of the strings that begin with `prefix`, which has at most [`ORDERED_BYTES_MAX`] bytes.
/// Returns false if ignoring case has made it longer than that.
pub(crate) fn push_string_prefix(out: &mut Vec<u8>, index: &Index, prefix: &str) -> bool {
    let start = out.len();
    push_string(out, index, prefix);
    let is_ordered = is_ordered(&out[start..]);
    out.truncate(out.len() - 2);
    is_ordered
}

/// Returns whether one encoded value has its exact position in the order, which a shortened one has not.
pub(crate) fn is_ordered(encoded: &[u8]) -> bool {
    match encoded {
        [STRING | BYTES | JSON, text @ .., 0, 1] => {
            let escapes = text.iter().filter(|byte| **byte == 0).count();
            text.len() - escapes <= ORDERED_BYTES_MAX
        }
        _ => true,
    }
}

/// Returns what follows the first `count` values in `bytes`.
pub(crate) fn skip(mut bytes: &[u8], count: usize) -> Option<&[u8]> {
    for _ in 0..count {
        bytes = match bytes.split_first()? {
            (&BOOL, rest) => rest.get(1..)?,
            (&NUMBER, rest) => skip_text(rest.get(10..)?)?,
            (_, rest) => skip_text(rest)?,
        };
    }
    Some(bytes)
}

fn skip_text(bytes: &[u8]) -> Option<&[u8]> {
    // An escaped zero is followed by 0xff, so this pair is always the terminator.
    let end = bytes.windows(2).position(|pair| pair == [0, 1])?;
    Some(&bytes[end + 2..])
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    fn encoded(kind: Kind, ignore_case: bool) -> Vec<u8> {
        let mut out = Vec::new();
        assert!(push_value(&mut out, &Index { ignore_case, ..Index::default() }, &Value { kind: Some(kind) }));
        assert_eq!(skip(&out, 1), Some([].as_slice()));
        out
    }

    fn text(text: &str) -> Kind {
        Kind::String(text.to_owned())
    }

    fn json(text: &str) -> Kind {
        Kind::Json(text.to_owned())
    }

    #[test]
    fn values_sort_by_type_and_then_by_value() {
        let long = "b".repeat(ORDERED_BYTES_MAX);
        let ascending = [
            Kind::Bool(false),
            Kind::Bool(true),
            Kind::Float(f64::NEG_INFINITY),
            Kind::Int(i64::MIN),
            Kind::Int(i64::MIN + 1),
            Kind::Float(-0.5),
            Kind::Int(0),
            Kind::Int(1 << 53),
            Kind::Int((1 << 53) + 1),
            Kind::Int(i64::MAX),
            json("18446744073709551614"),
            json("18446744073709551615"),
            Kind::Float(f64::INFINITY),
            Kind::Float(-f64::NAN),
            text(""),
            text("a"),
            text("a\0"),
            text("a\u{1}"),
            text(&long),
            text(&format!("{long}a")),
            text("c"),
            Kind::Bytes(vec![0, 1, 255]),
            json("[1]"),
        ];
        for pair in ascending.windows(2) {
            assert!(encoded(pair[0].clone(), false) < encoded(pair[1].clone(), false), "{pair:?}");
        }
    }

    #[test]
    fn spellings_of_one_value_are_equal() {
        for (left, right) in [
            (Kind::Int(15), Kind::Float(15.0)),
            (Kind::Int(0), Kind::Float(-0.0)),
            (Kind::Int(150), json(" 1.5e2 ")),
            (text("a"), json(r#""\u0061""#)),
            (text("Straße ÀЖ ΟΔΟΣ"), text("straße àж οδος")),
        ] {
            assert_eq!(encoded(left, true), encoded(right, true));
        }
        assert_ne!(encoded(text("A"), false), encoded(text("a"), false));
        let receipt = |last: char| encoded(text(&format!("{}{last}", "r".repeat(9_000))), false);
        assert_ne!(receipt('1'), receipt('2'));
        assert!(receipt('1').len() < 2 * ORDERED_BYTES_MAX && !is_ordered(&receipt('1')));
    }

    #[test]
    fn a_path_selects_a_member_or_nothing() {
        let column = Column { path: vec!["a".to_owned(), "b".to_owned()], ..Column::default() };
        for (cell, expected) in [
            (json(r#" { "x": 1, "a": { "b" : 7 } }"#), Some(7)),
            (json(r#"{"a":{"b":1,"\u0062":2}}"#), Some(2)),
            (json(r#"{"\ud800":0,"a":{"b":1,"\ud800":0,"b":3}}"#), Some(3)),
            (json(r#"{"a":{"b":null}}"#), None),
            (json(r#"{"a":[{"b":1}]}"#), None),
            (json("{}"), None),
            (text(r#"{"a":{"b":1}}"#), None),
        ] {
            let mut out = Vec::new();
            let is_found = push_column(&mut out, &Index::default(), &column, &Value { kind: Some(cell.clone()) });
            assert_eq!(is_found.then_some(out), expected.map(|int| encoded(Kind::Int(int), false)), "{cell:?}");
        }
    }

    proptest! {
        #[test]
        fn integers_keep_their_order(int: i64, step in -3_000_i64..3_000, other: i64) {
            for other in [int.saturating_add(step), other] {
                let order = encoded(Kind::Int(int), false).cmp(&encoded(Kind::Int(other), false));
                prop_assert_eq!(order, int.cmp(&other));
            }
        }
    }
}
