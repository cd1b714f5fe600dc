//! Edits the JSON text of an event's properties. The text around an edit stays byte for byte.
//!
//! An import copies the keys of an export's envelope to the top level and keeps the envelope, so one property can be
//! in several places:
//!
//! | Envelope | Example |
//! |---|---|
//! | an object | `"event": {"event_data": {"usd": 1}}` |
//! | a list of keys and values | `"event_params": [{"key": "usd", "value": {"int_value": "1"}}]` |
//! | either one as a string | `"properties": "{\"usd\": 1}"` |
//! | a table's column for each key | `"properties.usd": 1` |
//!
//! Only the importer's envelopes count: in `{"level": 3, "enemy": {"level": 3}}`, the enemy's level is not a copy.
//! All JSON that is passed to this module must be valid.

use std::borrow::Cow;

use galoo_import::vendor::is_envelope;
use galoo_storage::properties::{Property, is_same_value, json_string, members};
use serde_json::value::RawValue;

/// Maximum number of names in the path of an envelope, as in `unstruct_event.data.data`.
const ENVELOPE_DEPTH_MAX: usize = 3;
/// The envelopes whose names games also give to their own objects. Only an equal value shows that a key is a copy.
const AMBIGUOUS_ENVELOPES: [&str; 5] = ["data", "event", "payload", "properties", "traits"];
/// The members of a GA4 parameter's value, of which one is set.
const TYPED_VALUES: [&str; 4] = ["string_value", "int_value", "double_value", "float_value"];

/// A value inside an object or an array, as a slice of that text, and the text that replaces it. `None` removes it.
type Splice<'a> = (&'a str, Option<Cow<'a, str>>);

/// Returns the members of a JSON value, which has none unless it is an object.
fn members_of(json: &str) -> Vec<(Cow<'_, str>, &str)> {
    members(json).collect::<Result<_, _>>().unwrap_or_default()
}

/// Returns the JSON of an object's member.
pub(super) fn member<'a>(object: &'a str, name: &str) -> Option<&'a str> {
    members(object).map_while(Result::ok).find(|(other, _)| other == name).map(|(_, json)| json)
}

/// Returns the content of a JSON string if it is an object or an array.
pub(super) fn nested_in(json: &str) -> Option<String> {
    let content: String = serde_json::from_str(json).ok()?;
    (content.starts_with(['{', '[']) && serde_json::from_str::<&RawValue>(&content).is_ok()).then_some(content)
}

/// Returns an object or an array after `splices`, which list all its values in order.
fn spliced(json: &str, splices: &[Splice<'_>]) -> String {
    let mut end = json.find(['{', '[']).map_or(0, |bracket| bracket + 1);
    let mut text = json[..end].to_owned();
    let mut is_first = true;
    for (old, new) in splices {
        let start = old.as_ptr().addr() - json.as_ptr().addr();
        // The comma and the member's name.
        let mut prefix = &json[end..start];
        end = start + old.len();
        let Some(new) = new else { continue };
        if is_first {
            prefix = prefix.trim_start().strip_prefix(',').map_or(prefix, str::trim_start);
        }
        is_first = false;
        text.push_str(prefix);
        text.push_str(new);
    }
    text.push_str(&json[end..]);
    text
}

/// Returns an object in which the member `name` has the value `new`, or is missing for `None`. A new member comes last.
pub(super) fn with_member(object: &str, name: &str, new: Option<&str>) -> String {
    let existing = members_of(object);
    if let Some(new) = new
        && existing.iter().all(|(other, _)| other != name)
    {
        let open = object.trim_end().strip_suffix('}').unwrap_or("{");
        let comma = if open.trim() == "{" { "" } else { "," };
        return format!("{open}{comma}{}:{new}}}", json_string(name));
    }
    let mut splices = Vec::new();
    for (other, json) in existing {
        let value = if other == name { new } else { Some(json) };
        splices.push((json, value.map(Cow::Borrowed)));
    }
    spliced(object, &splices)
}

/// Returns an event's properties in which the copies of the property `name` in envelopes have the value `new`, or are
/// missing for `None`. The property itself stays.
pub(super) fn with_copies(properties: &str, name: &str, new: Option<&str>) -> String {
    let old = member(properties, name);
    if old.is_some() && old == new {
        return properties.to_owned();
    }
    Copies { name, old, new }.in_object(properties, "", 0)
}

/// The change of one property's copies.
struct Copies<'a> {
    name: &'a str,
    /// The value at the top level.
    old: Option<&'a str>,
    new: Option<&'a str>,
}

impl Copies<'_> {
    /// Returns whether a key with the property's name and the value `json`, in the object at `path`, is a copy.
    fn is_copy(&self, path: &str, json: &str) -> bool {
        let is_match = match self.old {
            // A key with another value was not copied, because its name was taken.
            Some(old) => is_same_value(old, json),
            None => !AMBIGUOUS_ENVELOPES.iter().any(|name| name.eq_ignore_ascii_case(path)),
        };
        is_match && is_envelope(path)
    }

    /// Edits the value at `path`, which has `depth` names.
    fn in_value<'j>(&self, json: &'j str, path: &str, depth: usize) -> Cow<'j, str> {
        match json.as_bytes() {
            _ if depth > ENVELOPE_DEPTH_MAX => Cow::Borrowed(json),
            [b'{', ..] => Cow::Owned(self.in_object(json, path, depth)),
            [b'[', ..] if is_envelope(path) => Cow::Owned(self.in_list(json, path)),
            [b'"', b'{' | b'[', ..] if is_envelope(path) => {
                let Some(content) = nested_in(json) else { return Cow::Borrowed(json) };
                let edited = self.in_value(&content, path, depth);
                if *edited == *content { Cow::Borrowed(json) } else { Cow::Owned(json_string(&edited)) }
            }
            _ => Cow::Borrowed(json),
        }
    }

    fn in_object(&self, object: &str, path: &str, depth: usize) -> String {
        let mut splices = Vec::new();
        for (key, json) in members_of(object) {
            // A table's column `properties.usd` has the same path as the key `usd` of the object `properties`.
            let inner = if depth == 0 { key.into_owned() } else { format!("{path}.{key}") };
            let parent = inner.strip_suffix(self.name).and_then(|parent| parent.strip_suffix('.'));
            if parent.is_some_and(|parent| self.is_copy(parent, json)) {
                splices.push((json, self.new.map(Cow::Borrowed)));
            } else {
                splices.push((json, Some(self.in_value(json, &inner, depth + 1))));
            }
        }
        spliced(object, &splices)
    }

    fn in_list(&self, list: &str, path: &str) -> String {
        let entries: Vec<&RawValue> = serde_json::from_str(list).unwrap_or_default();
        let splices: Vec<_> = entries.into_iter().map(|raw| (raw.get(), self.in_entry(raw.get(), path))).collect();
        spliced(list, &splices)
    }

    /// Edits an entry of a list of keys and values. Returns `None` to remove it.
    fn in_entry<'j>(&self, entry: &'j str, path: &str) -> Option<Cow<'j, str>> {
        let key = member(entry, "key").and_then(Property::parse);
        let has_name = matches!(key, Some(Property::String(key)) if key == self.name);
        let Some(value) = member(entry, "value").filter(|_| has_name) else { return Some(Cow::Borrowed(entry)) };
        let typed = TYPED_VALUES.into_iter().find_map(|field| {
            let json = member(value, field).filter(|json| *json != "null")?;
            Some((field, json))
        });
        if !self.is_copy(path, typed.map_or(value, |(_, json)| json)) {
            return Some(Cow::Borrowed(entry));
        }

        let new = self.new?;
        let new_value = match typed {
            Some((field, old)) => with_typed_value(value, field, old, new),
            None => new.to_owned(),
        };
        Some(Cow::Owned(with_member(entry, "value", Some(&new_value))))
    }
}

/// Returns a GA4 parameter's value with `new` in the member for its type, instead of `old` in `old_field`.
fn with_typed_value(value: &str, old_field: &str, old: &str, new: &str) -> String {
    let field = match Property::parse(new) {
        Some(Property::Int(_)) => "int_value",
        Some(Property::Float(_)) => "double_value",
        _ => "string_value",
    };
    // BigQuery writes 64-bit integers as strings.
    let is_quoted = field == "int_value" && old_field == field && old.starts_with('"');
    let new = if is_quoted { json_string(new) } else { new.to_owned() };
    with_member(&with_member(value, old_field, Some("null")), field, Some(&new))
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Returns JSON that is written with single quotes.
    fn json(text: &str) -> String {
        text.replace('\'', "\"")
    }

    #[test]
    fn the_text_around_a_member_stays() {
        let object = json(r" { 'z' : 1.50, '\u0061': [ 1 ] ,'m':2 } ");
        for (name, new, expected) in [
            ("a", Some("7"), r" { 'z' : 1.50, '\u0061': 7 ,'m':2 } "),
            ("z", None, r" {'\u0061': [ 1 ] ,'m':2 } "),
            ("m", None, r" { 'z' : 1.50, '\u0061': [ 1 ] } "),
            ("n", Some("7"), r" { 'z' : 1.50, '\u0061': [ 1 ] ,'m':2 ,'n':7}"),
        ] {
            assert_eq!(with_member(&object, name, new), json(expected));
        }
        for empty in ["", "{}"] {
            assert_eq!(with_member(empty, "n", Some("7")), json("{'n':7}"));
            assert_eq!(with_member(empty, "n", None), empty);
        }
    }

    #[test]
    fn a_copy_changes_in_every_kind_of_envelope() {
        for (before, replaced, removed) in [
            ("'data':{'n':1, 'm':1.10}", "'data':{'n':5, 'm':1.10}", ",'data':{'m':1.10}"),
            ("'event':{'event_data':{'n':1}}", "'event':{'event_data':{'n':5}}", ",'event':{'event_data':{}}"),
            (r"'EVENT_JSON':'{\'n\':1}'", r"'EVENT_JSON':'{\'n\':5}'", ",'EVENT_JSON':'{}'"),
            ("'properties.n':'1'", "'properties.n':5", ""),
            ("'traits':[{'key':'n','value':1},2]", "'traits':[{'key':'n','value':5},2]", ",'traits':[2]"),
            (
                "'event_params':[{'key':'n','value':{'int_value':'1'}}]",
                "'event_params':[{'key':'n','value':{'int_value':'5'}}]",
                ",'event_params':[]",
            ),
            (
                "'event_params':[{'key':'n','value':{'string_value':'1'}}]",
                "'event_params':[{'key':'n','value':{'string_value':null,'int_value':5}}]",
                ",'event_params':[]",
            ),
        ] {
            let before = json(&format!("{{'n':1,{before}}}"));
            assert_eq!(with_copies(&before, "n", Some("5")), json(&format!("{{'n':1,{replaced}}}")));
            assert_eq!(with_copies(&before, "n", None), json(&format!("{{'n':1{removed}}}")));
        }
    }

    #[test]
    fn other_members_of_the_same_name_are_not_copies() {
        for properties in [
            "{'n':1,'enemy':{ 'n':1 },'enemy.n':1,'list':[{'key':'n','value':1}]}",
            "{'n':1,'event_properties':{'enemy':{'n':1}},'user_properties':{'n':2}}",
            "{'data':{'n':1},'event_params':[ 7, [], {'key':7} ],'traits':'{not JSON'}",
        ] {
            let properties = json(properties);
            assert_eq!(with_copies(&properties, "n", Some("5")), properties);
            assert_eq!(with_copies(&properties, "n", None), properties);
        }
    }
}
