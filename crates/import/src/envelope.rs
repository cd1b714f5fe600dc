//! Copies the keys of an export's property envelopes, such as PostHog's `properties`, to the event's own properties.
//!
//! The envelope stays as it is. A key is not copied if its name is taken or if it would exceed a limit of the event, so
//! copying never makes a line invalid.

use std::collections::HashMap;

use serde_json::value::RawValue;

use crate::{
    fields::FieldPath,
    json::{Kind, Members, Value},
    mapping::{self, PROPERTIES_MAX, PROPERTY_NAME_BYTES_MAX},
};

/// The members of a GA4 parameter's value, of which one is set, and whether that one is a number.
const TYPED_VALUES: [(&str, bool); 4] =
    [("string_value", false), ("int_value", true), ("double_value", true), ("float_value", true)];

/// A properties object that is being extended.
struct Extension<'a> {
    /// The object without its closing brace.
    text: &'a mut String,
    /// The JSON value of each name in `text`.
    names: HashMap<String, String>,
    bytes_max: usize,
    omitted: Omitted,
}

/// The keys of an event's envelopes that were not copied.
#[derive(Debug, Default)]
pub(crate) struct Omitted {
    /// Whether a key was left out because of a limit.
    pub(crate) exceeds_limit: bool,
    /// The first key whose name is taken by a property with another value.
    pub(crate) hidden: Option<String>,
}

impl Extension<'_> {
    fn add(&mut self, name: &str, value: &str) {
        if name.is_empty() || value == "null" {
            return;
        }
        if let Some(taken) = self.names.get(name) {
            if taken.trim_matches('"') != value.trim_matches('"') {
                self.omitted.hidden.get_or_insert_with(|| name.to_owned());
            }
            return;
        }
        let key = serde_json::Value::from(name).to_string();
        let bytes = self.text.len() + key.len() + value.len() + ",:}".len();
        if self.names.len() >= PROPERTIES_MAX || name.len() > PROPERTY_NAME_BYTES_MAX || bytes > self.bytes_max {
            self.omitted.exceeds_limit = true;
            return;
        }
        self.text.extend([if self.names.is_empty() { "" } else { "," }, &key, ":", value]);
        self.names.insert(name.to_owned(), value.to_owned());
    }

    /// Adds the members of an object, or the entries of a list of keys and values.
    fn add_all(&mut self, envelope: Value<'_>) {
        for member in envelope.members() {
            self.add(&member.name(envelope.text), member.value(envelope.text).text);
        }
        if envelope.kind != Kind::Array {
            return;
        }
        let entries: Vec<&RawValue> = serde_json::from_str(envelope.text).unwrap_or_default();
        for entry in entries.iter().filter_map(|entry| Value::parse(entry.get())) {
            let (Some(name), Some(value)) = (entry.member("key").and_then(|key| key.string()), entry.member("value"))
            else {
                continue;
            };
            let typed = TYPED_VALUES.iter().find_map(|(name, is_number)| {
                Some((value.member(name).filter(|field| field.kind != Kind::Null)?, *is_number))
            });
            match typed {
                // BigQuery writes 64-bit integers as strings.
                Some((value, true)) => {
                    let digits = Value::parse(value.text.trim_matches('"'))
                        .filter(|field| matches!(field.kind, Kind::Integer | Kind::Decimal));
                    self.add(&name, digits.unwrap_or(value).text);
                }
                Some((value, false)) => self.add(&name, value.text),
                None if value.kind != Kind::Object => self.add(&name, value.text),
                None => {}
            }
        }
    }
}

/// Adds the keys of the `envelopes` in `line` to `properties`, a JSON object that may grow to `bytes_max`.
pub(crate) fn copy_keys(
    properties: &mut String,
    bytes_max: usize,
    envelopes: &[FieldPath],
    line: &str,
    members: &Members,
) -> Omitted {
    let own = Value { kind: Kind::Object, text: properties };
    let names = own
        .members()
        .iter()
        .map(|member| (member.name(own.text).into_owned(), member.value(own.text).text.to_owned()))
        .collect();
    properties.pop();
    let mut extension = Extension { text: properties, names, bytes_max, omitted: Omitted::default() };
    for path in envelopes {
        if let Some(start) = path.name().strip_suffix('*') {
            for member in members.list().iter().filter(|member| member.name(line).starts_with(start)) {
                extension.add_all(member.value(line));
            }
            continue;
        }
        if let Some(found) = path.lookup(line, members) {
            let embedded = found.value().embedded();
            extension.add_all(embedded.as_deref().and_then(Value::parse).unwrap_or(found.value()));
        }
        // A table may have one column per key, such as `properties.price`.
        for member in members.list() {
            if let Some(name) = member.name(line).strip_prefix(path.name()).and_then(|rest| rest.strip_prefix('.')) {
                extension.add(name, member.value(line).text);
            }
        }
    }
    extension.text.push('}');
    extension.omitted
}

/// Returns the id and the original properties of an event that a sink has delivered, or `None` for any other line.
pub(crate) fn of_sink(line: &str, members: &Members) -> Option<(String, String)> {
    const FIELDS: [&str; 7] = ["ingest_time", "id", "game", "player_id", "event_time", "event_type", "properties"];
    let field = |name| members.position(line, name).map(|index| members.list()[index].value(line));

    // The directory of a sink's file adds `date`. Any other field would be lost.
    let is_delivered = FIELDS.iter().all(|name| field(name).is_some())
        && members.list().len() == FIELDS.len() + usize::from(field("date").is_some());
    let value = is_delivered.then(|| field("properties"))??;
    let text = value.string().unwrap_or(value.text.into());
    let mut properties = Members::default();
    properties.read(&text).ok()?;
    let id = field("id")?.string().filter(|id| id.len() <= mapping::EVENT_ID_BYTES_MAX)?;
    Some((id.into_owned(), mapping::properties(&text, &properties, [None; 3]).ok()?))
}
