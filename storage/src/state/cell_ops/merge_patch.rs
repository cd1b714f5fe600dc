//! JSON merge patch (RFC 7396) on text. Values are copied and never converted, so numbers keep all their digits.
//!
//! Members keep their order, and new ones follow in the order of the patch. If an object that is merged repeats a name,
//! the last value counts. The results are replicated state and must not change.

use std::{collections::HashMap, fmt};

use galoo_proto::limits::{CELL_BYTES_MAX, MERGE_PATCH_DEPTH_MAX};
use serde::{
    Deserialize, Deserializer,
    de::{MapAccess, Visitor},
};
use serde_json::value::RawValue;

/// The members of a JSON object, as JSON text.
#[derive(Default)]
struct Object<'a> {
    /// The name and the value of each member.
    members: Vec<(&'a str, &'a str)>,
    /// The position of each member by its [`identity`].
    positions: HashMap<Result<String, &'a str>, usize>,
}

/// Returns a name without its escapes, or as it is written if it has an unpaired surrogate.
fn identity(name: &str) -> Result<String, &str> {
    serde_json::from_str(name).map_err(|_| name)
}

impl<'a> Object<'a> {
    /// Returns `None` if `text` is not an object.
    fn parse(text: &'a str) -> Option<Self> {
        if text.trim_ascii_start().starts_with('{') { serde_json::from_str(text).ok() } else { None }
    }

    fn value(&self, name: &'a str) -> Option<&'a str> {
        self.positions.get(&identity(name)).map(|position| self.members[*position].1)
    }
}

impl<'de> Deserialize<'de> for Object<'de> {
    fn deserialize<D: Deserializer<'de>>(from: D) -> Result<Self, D::Error> {
        from.deserialize_map(ObjectVisitor)
    }
}

struct ObjectVisitor;

impl<'de> Visitor<'de> for ObjectVisitor {
    type Value = Object<'de>;

    fn expecting(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        out.write_str("an object")
    }

    fn visit_map<A: MapAccess<'de>>(self, mut map: A) -> Result<Self::Value, A::Error> {
        let mut object = Object::default();
        while let Some((name, value)) = map.next_entry::<&'de RawValue, &'de RawValue>()? {
            let next = object.members.len();
            let position = *object.positions.entry(identity(name.get())).or_insert(next);
            if position == next {
                object.members.push((name.get(), value.get()));
            } else {
                object.members[position].1 = value.get();
            }
        }
        Ok(object)
    }
}

/// Applies `patch` to the object `target`. An error is the text that follows the cell's name in the rejection.
pub(super) fn apply(target: &str, patch: &str) -> Result<String, String> {
    let mut text = String::with_capacity(target.len() + patch.len());
    let target = Object::parse(target).ok_or("is not a JSON object")?;
    let patch = Object::parse(patch).ok_or("can be patched only with a JSON object")?;
    merge(&target, &patch, 1, &mut text)?;
    if text.len() > CELL_BYTES_MAX {
        return Err(format!("would have {} bytes; the limit of a cell is {CELL_BYTES_MAX}", text.len()));
    }
    Ok(text)
}

/// Appends the patched object to `text`. `depth` is its nesting depth.
fn merge<'a>(target: &Object<'a>, patch: &Object<'a>, depth: usize, text: &mut String) -> Result<(), String> {
    if depth > MERGE_PATCH_DEPTH_MAX {
        return Err(format!("cannot be patched more than {MERGE_PATCH_DEPTH_MAX} levels deep"));
    }
    let existing = target.members.iter().map(|&(name, old)| (name, Some(old), patch.value(name)));
    let added = patch.members.iter().filter(|member| target.value(member.0).is_none());
    let members = existing.chain(added.map(|&(name, new)| (name, None, Some(new))));

    text.push('{');
    for (index, (name, old, new)) in members.filter(|member| member.2 != Some("null")).enumerate() {
        text.extend([if index == 0 { "" } else { "," }, name, ":"]);
        match new.and_then(Object::parse) {
            // An object replaces a value of another type, but still loses its nulls.
            Some(nested) => merge(&old.and_then(Object::parse).unwrap_or_default(), &nested, depth + 1, text)?,
            None => text.extend(new.or(old)),
        }
    }
    text.push('}');
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_examples_of_the_rfc_hold_and_untouched_text_is_preserved() {
        for (target, patch, expected) in [
            (r#"{"a":"b"}"#, r#"{"a":"c"}"#, r#"{"a":"c"}"#),
            (r#"{"a":"b"}"#, r#"{"b":"c"}"#, r#"{"a":"b","b":"c"}"#),
            (r#"{"a":"b"}"#, r#"{"a":null}"#, "{}"),
            (r#"{"a":"b","b":"c"}"#, r#"{"a":null}"#, r#"{"b":"c"}"#),
            (r#"{"a":["b"]}"#, r#"{"a":"c"}"#, r#"{"a":"c"}"#),
            (r#"{"a":"c"}"#, r#"{"a":["b"]}"#, r#"{"a":["b"]}"#),
            (r#"{"a":{"b":"c"}}"#, r#"{"a":{"b":"d","c":null}}"#, r#"{"a":{"b":"d"}}"#),
            (r#"{"a":[{"b":"c"}]}"#, r#"{"a":[1]}"#, r#"{"a":[1]}"#),
            (r#"{"e":null}"#, r#"{"a":1}"#, r#"{"e":null,"a":1}"#),
            ("{}", r#"{"a":{"bb":{"ccc":null}}}"#, r#"{"a":{"bb":{}}}"#),
            (r#"{"a":[1,2]}"#, r#"{"a":{"b":1,"c":null}}"#, r#"{"a":{"b":1}}"#),
            (
                r#" { "z": 1.50, "big": 123456789012345678901234567890, "list": [1e999, null] } "#,
                r#"{ "a" : 0.10 }"#,
                r#"{"z":1.50,"big":123456789012345678901234567890,"list":[1e999, null],"a":0.10}"#,
            ),
            (r#"{"\u0061":1,"\ud800":2}"#, r#"{"a":3,"\ud800":null}"#, r#"{"\u0061":3}"#),
            (r#"{"a":1,"b":2,"a":3}"#, r#"{"b":null,"b":4}"#, r#"{"a":3,"b":4}"#),
        ] {
            assert_eq!(apply(target, patch).as_deref(), Ok(expected), "{target} with {patch}");
        }
    }

    #[test]
    fn the_target_the_depth_and_the_size_are_limited() {
        let nested = |depth: usize| format!("{}1{}", r#"{"a":"#.repeat(depth), "}".repeat(depth));
        assert_eq!(apply("{}", &nested(MERGE_PATCH_DEPTH_MAX)), Ok(nested(MERGE_PATCH_DEPTH_MAX)));
        let half = |name: &str| format!(r#"{{"{name}":"{}"}}"#, "x".repeat(CELL_BYTES_MAX / 2));
        for (target, patch, message) in [
            ("[]".to_owned(), "{}".to_owned(), "is not a JSON object"),
            ("{}".to_owned(), nested(MERGE_PATCH_DEPTH_MAX + 1), "32 levels deep"),
            (half("a"), half("b"), "the limit of a cell"),
        ] {
            let error = apply(&target, &patch).expect_err(message);
            assert!(error.contains(message), "{error}");
        }
    }
}
