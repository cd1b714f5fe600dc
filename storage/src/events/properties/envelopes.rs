//! Removes a property from the envelopes that hold copies of it.
//!
//! Imports, sources and the AWS API copy the members of an export's envelope to the top level, and keep the envelope.
//!
//! | Envelope | Example |
//! |---|---|
//! | an object, at any depth | `"event": {"event_data": {"email": "a@b.c"}}` |
//! | a list of keys and values | `"event_params": [{"key": "email", "value": {"string_value": "a@b.c"}}]` |
//! | either one as a string | `"properties": "{\"email\": \"a@b.c\"}"` |
//! | a table's column for each key | `"properties.email": "a@b.c"` |

use std::borrow::Cow;

use galoo_proto::limits::JSON_DEPTH_MAX;
use serde::de::IgnoredAny;
use serde_json::value::RawValue;

use super::{Property, json_string, members};

/// The name and the JSON text of a property or of a member.
type Member<'a> = (Cow<'a, str>, &'a str);

/// Decides which members of envelopes are removed. In the first level the name suffices, and below it the value must be
/// equal too.
#[derive(Clone, Copy)]
pub struct Removal<'r> {
    /// The properties that have been removed from the top level.
    pub properties: &'r [Member<'r>],
}

impl Removal<'_> {
    /// Returns the other properties of the event without the copies. All JSON must be valid.
    pub fn apply<'a>(self, others: Vec<Member<'a>>) -> Vec<(Cow<'a, str>, Cow<'a, str>)> {
        let is_column = |(name, json): &Member<'_>| {
            let is_key = |key: &str| name.strip_suffix(key).is_some_and(|envelope| envelope.ends_with('.'));
            self.properties.iter().any(|(key, value)| is_key(key) && is_same_value(json, value))
        };
        let changed = |json: &'a str| self.within(json, 1).map_or(Cow::Borrowed(json), Cow::Owned);
        others.into_iter().filter(|other| !is_column(other)).map(|(name, json)| (name, changed(json))).collect()
    }

    fn removes(self, name: &str, json: &str, level: usize) -> bool {
        self.properties.iter().any(|(key, value)| key == name && (level == 1 || is_same_value(json, value)))
    }

    /// Returns whether an element of a list is the entry of a removed key.
    fn removes_entry(self, entry: &str, level: usize) -> bool {
        let field = |wanted: &str| object(entry).find(|(name, _)| name == wanted).map(|(_, json)| json);
        let (Some(Property::String(key)), Some(value)) = (field("key").and_then(Property::parse), field("value"))
        else {
            return false;
        };
        // The value may be an object with a member for each type.
        object(value).map(|(_, typed)| typed).chain([value]).any(|value| self.removes(&key, value, level))
    }

    /// Returns an envelope without the copies, or `None` if it has none.
    fn within(self, json: &str, level: usize) -> Option<String> {
        if self.properties.is_empty() || level > JSON_DEPTH_MAX {
            return None;
        }
        let mut is_changed = false;
        let mut retained = |json: &str, is_removed: bool| {
            let changed = if is_removed { None } else { self.within(json, level + 1) };
            is_changed |= is_removed || changed.is_some();
            (!is_removed).then(|| changed.unwrap_or_else(|| json.to_owned()))
        };
        let text = match json.as_bytes() {
            [b'{', ..] => {
                let member = |(name, json): Member<'_>| {
                    retained(json, self.removes(&name, json, level))
                        .map(|json| format!("{}:{json}", json_string(&name)))
                };
                format!("{{{}}}", object(json).filter_map(member).collect::<Vec<_>>().join(","))
            }
            [b'[', ..] => {
                let elements: Vec<&RawValue> = serde_json::from_str(json).ok()?;
                let element = |raw: &RawValue| retained(raw.get(), self.removes_entry(raw.get(), level));
                format!("[{}]", elements.into_iter().filter_map(element).collect::<Vec<_>>().join(","))
            }
            [b'"', b'{' | b'[', ..] => {
                let embedded: String = serde_json::from_str(json).ok()?;
                serde_json::from_str::<IgnoredAny>(&embedded).ok()?;
                return self.within(&embedded, level).map(|changed| json_string(&changed));
            }
            _ => return None,
        };
        is_changed.then_some(text)
    }
}

/// Returns the members of a JSON value, which has none unless it is an object.
fn object(json: &str) -> impl Iterator<Item = Member<'_>> {
    members(if json.starts_with('{') { json } else { "" }).lenient().map_while(Result::ok)
}

/// Returns whether two JSON values are equal, even if one is written as a string.
pub fn is_same_value(left: &str, right: &str) -> bool {
    let text = |json| Property::parse(json).map(|value| value.text().into_owned());
    left == right || text(left).is_some_and(|left| Some(left) == text(right))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn removed(others: &str) -> String {
        let properties = [("email".into(), r#""a@b""#), ("id".into(), "7")];
        let others = others.replace('\'', "\"");
        let left = Removal { properties: &properties }.apply(object(&others).collect());
        let left: Vec<String> = left.iter().map(|(name, json)| format!("'{name}':{json}")).collect();
        format!("{{{}}}", left.join(",")).replace('"', "'")
    }

    #[test]
    fn a_copy_leaves_every_kind_of_envelope() {
        for (others, expected) in [
            ("{'data':{'email':'a@b','n':1.10}}", "{'data':{'n':1.10}}"),
            ("{'event':{'event_data':{'email':'a\\u0040b'}}}", "{'event':{'event_data':{}}}"),
            ("{'params':[{'key':'id','value':{'string_value':null,'int_value':'7'}},1]}", "{'params':[1]}"),
            ("{'params':[{'key':'email','value':'a@b'}]}", "{'params':[]}"),
            (r"{'text':'{\'email\':\'a@b\',\'n\':1}'}", r"{'text':'{\'n\':1}'}"),
            ("{'properties.email':'a@b','n':1}", "{'n':1}"),
        ] {
            assert_eq!(removed(others), expected);
        }
    }

    #[test]
    fn other_values_stay_as_they_are() {
        for others in [
            "{'a':{ 'b': {'id': 8} },'guild.id':8,'myid':7}",
            "{'text':'{not JSON, email','list':[ {'key':7,'value':7}, [] ]}",
        ] {
            assert_eq!(removed(others), others);
        }
        assert_eq!(removed("{'a':{'id':8}}"), "{'a':{}}");
    }
}
