//! Validates the pipeline's events against its schema, and converts them into Galoo events.
//!
//! The properties follow the importer's layout for the product's exports: `application_id`, the event's own fields,
//! and a copy of each key of `event_data`. A key is not copied if its name is taken or if it would exceed a limit.

use std::{collections::BTreeMap, fmt};

use galoo_node::service::check_event;
use galoo_proto::access::check_not_reserved;
use galoo_proto::{
    Token,
    limits::{
        BATCH_EVENTS_MAX, EVENT_BYTES_MAX, EVENT_PROPERTIES_MAX, EVENT_TIME_MS_END, EVENT_TIME_MS_MIN,
        PROPERTY_NAME_BYTES_MAX,
    },
    value::Event,
};
use serde::{
    Deserialize, Deserializer,
    de::{Error, SeqAccess, Visitor},
};
use serde_json::{Number, Value, value::RawValue};

/// The number of players over which events without a player are spread. Changing it breaks deduplication.
/// The importer assigns the same pseudo-players, and the game metrics exclude them.
const PSEUDO_PLAYERS: u64 = 256;

type Members<'a> = BTreeMap<String, &'a RawValue>;

#[derive(Deserialize)]
struct Batch<'a> {
    #[serde(borrow)]
    events: Texts<'a>,
}

/// The JSON texts of at most [`BATCH_EVENTS_MAX`] events.
struct Texts<'a>(Vec<&'a RawValue>);

impl<'de: 'a, 'a> Deserialize<'de> for Texts<'a> {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        let texts = deserializer.deserialize_seq(TextsVisitor)?;
        Ok(Self(texts))
    }
}

struct TextsVisitor;

impl<'de> Visitor<'de> for TextsVisitor {
    type Value = Vec<&'de RawValue>;

    fn expecting(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        formatter.write_str("an array of events")
    }

    fn visit_seq<A: SeqAccess<'de>>(self, mut elements: A) -> Result<Self::Value, A::Error> {
        let mut texts = Vec::new();
        while let Some(text) = elements.next_element::<&'de RawValue>()? {
            if texts.len() == BATCH_EVENTS_MAX {
                return Err(A::Error::custom(format_args!("events has more than {BATCH_EVENTS_MAX} elements")));
            }
            texts.push(text);
        }
        Ok(texts)
    }
}

/// The fields of the pipeline's schema. Clients send others too: its own sample request has a `client_id`.
#[derive(Deserialize)]
#[serde(expecting = "an event object")]
struct PipelineEvent<'a> {
    event_id: String,
    event_type: String,
    event_name: String,
    event_timestamp: Number,
    event_version: Option<String>,
    app_version: Option<String>,
    #[serde(borrow)]
    event_data: Option<&'a RawValue>,
}

/// Converts a request body. The error describes the first invalid event.
pub(super) fn events(body: &[u8], application: &str, player_path: &str) -> Result<Vec<Event>, String> {
    let Batch { events: Texts(texts) } =
        serde_json::from_slice(body).map_err(|error| format!("invalid request body: {error}"))?;
    if texts.is_empty() {
        return Err(format!("events is empty; it must have 1 to {BATCH_EVENTS_MAX} elements"));
    }
    let mut events = Vec::with_capacity(texts.len());
    for (index, text) in texts.iter().enumerate() {
        let event = convert(text.get(), application, player_path);
        events.push(event.map_err(|reason| format!("events[{index}]: {reason}"))?);
    }
    Ok(events)
}

fn convert(text: &str, application: &str, player_path: &str) -> Result<Event, String> {
    if text.len() > EVENT_BYTES_MAX {
        return Err(format!("the event has {} bytes; the limit is {EVENT_BYTES_MAX}", text.len()));
    }
    // In valid JSON, a line break is always whitespace. It would break exports that have one event per line.
    let text = text.replace(['\n', '\r'], "");
    let given: PipelineEvent<'_> = serde_json::from_str(&text).map_err(|error| error.to_string())?;
    let fields: Members<'_> = serde_json::from_str(&text).map_err(|error| error.to_string())?;
    if !is_uuid(&given.event_id) {
        return Err(format!("event_id must be a UUID, but is {:?}", given.event_id));
    }
    check_name("event_type", &given.event_type)?;
    let mut properties = Properties::new(EVENT_BYTES_MAX.saturating_sub(given.event_type.len()));
    properties.add("application_id", &quoted(application));
    properties.add("event_id", &quoted(&given.event_id));
    for (field, value) in [
        ("event_name", Some(&given.event_name)),
        ("event_version", given.event_version.as_ref()),
        ("app_version", given.app_version.as_ref()),
    ] {
        if let Some(value) = value {
            check_name(field, value)?;
            properties.add(field, &quoted(value));
        }
    }
    properties.add("event_timestamp", &given.event_timestamp.to_string());
    let data_text = given.event_data.map(RawValue::get);
    let data: Members<'_> = serde_json::from_str(data_text.unwrap_or("{}"))
        .map_err(|error| format!("event_data must be an object: {error}"))?;
    if let Some(text) = data_text {
        properties.add("event_data", text);
    }
    for (name, value) in fields.iter().filter(|(name, _)| name.as_str() != "event_type").chain(&data) {
        properties.add_if_possible(name, value.get());
    }
    let player = match player_path {
        "" => default_player(&fields, &data),
        path => player_at(&data, path),
    };
    let event = Event {
        player_id: player.unwrap_or_else(|| format!("anonymous-{}", Token::of(&given.event_id).0 % PSEUDO_PLAYERS)),
        event_time_ms: time_ms(&given.event_timestamp)?,
        event_type: given.event_type,
        properties: properties.text + "}",
        event_id: given.event_id,
    };
    check_event(&event).and_then(|()| check_not_reserved(&event)).map_err(|invalid| invalid.to_string())?;
    Ok(event)
}

fn is_uuid(text: &str) -> bool {
    text.split('-').map(str::len).eq([8, 4, 4, 4, 12])
        && text.bytes().all(|byte| byte == b'-' || byte.is_ascii_hexdigit())
}

fn check_name(field: &str, value: &str) -> Result<(), String> {
    if !value.is_empty() && value.bytes().all(|byte| byte.is_ascii_alphanumeric() || b"-_.".contains(&byte)) {
        return Ok(());
    }
    Err(format!("{field} must match [A-Za-z0-9_.-]+, but is {value:?}"))
}

fn time_ms(seconds: &Number) -> Result<i64, String> {
    // The cast saturates, and every valid time is exact as a float.
    let time_ms = seconds.as_f64().map(|seconds| (seconds * 1_000.0).round() as i64);
    time_ms
        .filter(|time_ms| (EVENT_TIME_MS_MIN..EVENT_TIME_MS_END).contains(time_ms))
        .ok_or_else(|| format!("event_timestamp is {seconds}; it must be Unix seconds in the years 1970 to 2199"))
}

/// Returns the player of an application without a path. The candidates and their order are those of the importer.
fn default_player<'a>(fields: &Members<'a>, data: &Members<'a>) -> Option<String> {
    let candidates = [
        (fields, "user_id"),
        (fields, "player_id"),
        (data, "user_id"),
        (data, "player_id"),
        (fields, "client_id"),
        (fields, "device_id"),
        (data, "device_id"),
    ];
    candidates.into_iter().find_map(|(members, key)| player_at(members, key))
}

/// Returns the non-empty string or the integer at a dotted path.
fn player_at(data: &Members<'_>, path: &str) -> Option<String> {
    let mut names = path.split('.');
    let mut text: &str = data.get(names.next()?)?.get();
    for name in names {
        let members: Members<'_> = serde_json::from_str(text).ok()?;
        text = members.get(name).copied()?.get();
    }
    if text.trim_start_matches('-').bytes().all(|byte| byte.is_ascii_digit()) {
        return Some(text.to_owned());
    }
    serde_json::from_str::<String>(text).ok().filter(|player| !player.is_empty())
}

fn quoted(text: &str) -> String {
    Value::from(text).to_string()
}

/// A properties object that is being written.
struct Properties<'a> {
    /// The object without its closing brace.
    text: String,
    names: Vec<&'a str>,
    bytes_max: usize,
}

impl<'a> Properties<'a> {
    fn new(bytes_max: usize) -> Self {
        Self { text: "{".to_owned(), names: Vec::new(), bytes_max }
    }

    fn add(&mut self, name: &'a str, value: &str) {
        let separator = if self.names.is_empty() { "" } else { "," };
        self.text.extend([separator, quoted(name).as_str(), ":", value]);
        self.names.push(name);
    }

    fn add_if_possible(&mut self, name: &'a str, value: &str) {
        if self.names.len() < EVENT_PROPERTIES_MAX
            && (1..=PROPERTY_NAME_BYTES_MAX).contains(&name.len())
            && value != "null"
            && !self.names.contains(&name)
            && self.text.len() + quoted(name).len() + value.len() + ",:}".len() <= self.bytes_max
        {
            self.add(name, value);
        }
    }
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;

    use serde_json::json;

    use super::*;

    const ID: &str = "3f2b8c1e-7a44-4d19-9c60-0b5e2d71a8f3";

    /// Converts a valid event after replacing one of its fields.
    fn with(field: &str, value: Value, player_path: &str) -> Result<Event, String> {
        let mut event = json!({"event_id": ID, "event_type": "login", "event_name": "n", "event_timestamp": 17.25});
        event[field] = value;
        let body = serde_json::to_vec_pretty(&json!({"events": [event]})).unwrap();
        events(&body, "app", player_path).map(|mut events| events.remove(0))
    }

    fn properties(event: &Event) -> Value {
        serde_json::from_str(&event.properties).unwrap()
    }

    #[test]
    fn the_fields_are_preserved_and_the_data_is_also_copied() {
        let data = json!({"user_id": "ann", "event_name": "other", "none": null, "bag": {"gold": 3}});
        let event = with("event_data", data.clone(), "").unwrap();
        assert_eq!((event.player_id.as_str(), event.event_time_ms, event.event_id.as_str()), ("ann", 17_250, ID));
        let expected = json!({
            "application_id": "app", "event_id": ID, "event_name": "n", "event_timestamp": 17.25, "event_data": data,
            "user_id": "ann", "bag": {"gold": 3},
        });
        assert_eq!(properties(&event), expected);
        assert!(!event.properties.contains('\n'));
    }

    #[test]
    fn a_field_outside_the_schema_is_preserved() {
        let event = with("client_id", json!("ann"), "").unwrap();
        assert_eq!((event.player_id.as_str(), &properties(&event)["client_id"]), ("ann", &json!("ann")));
        let event = with("groups", json!({"shop": "b"}), "").unwrap();
        assert!(properties(&event)["groups"]["shop"] == "b" && !event.properties.contains('\n'));
    }

    #[test]
    fn copying_never_makes_an_event_invalid() {
        let many: Value = (0..300).map(|key| (format!("k{key}"), 1)).collect();
        assert_eq!(properties(&with("event_data", many, "").unwrap()).as_object().unwrap().len(), EVENT_PROPERTIES_MAX);
        let large = with("event_data", json!({"text": "x".repeat(EVENT_BYTES_MAX / 2), "z": 1}), "").unwrap();
        assert!(properties(&large)["text"].is_null() && properties(&large)["z"] == 1);
    }

    #[test]
    fn the_player_is_found_or_derived_from_the_event_id() {
        let anonymous = with("event_data", json!({}), "").unwrap().player_id;
        for (data, path, player) in [
            (json!({"user_id": "", "player_id": u64::MAX, "device_id": "d"}), "", "18446744073709551615"),
            (json!({"user_id": "u", "who": {"id": "ann"}}), "who.id", "ann"),
            (json!({"user_id": "u", "who": 5}), "who.id", anonymous.as_str()),
            (json!({"user_id": 1.5, "player_id": null}), "", anonymous.as_str()),
        ] {
            assert_eq!(with("event_data", data, path).unwrap().player_id, player);
        }
        let player = |n: u32| with("event_id", json!(format!("{n:08x}{}", &ID[8..])), "").unwrap().player_id;
        assert!((200..=256).contains(&(0..1_000).map(player).collect::<BTreeSet<_>>().len()));
    }

    #[test]
    fn an_invalid_event_is_named() {
        for (field, value, words) in [
            ("event_id", json!("1"), "must be a UUID"),
            ("event_type", json!("a b"), "event_type must match"),
            ("app_version", json!(""), "app_version must match"),
            ("event_timestamp", json!(1_700_000_000_000u64), "Unix seconds"),
            ("event_timestamp", json!(-1e300), "Unix seconds"),
            ("event_timestamp", json!("17"), "invalid type"),
            ("event_data", json!([]), "must be an object"),
            ("event_data", json!({"user_id": "p".repeat(257)}), "player_id"),
        ] {
            let error = with(field, value, "").unwrap_err();
            assert!(error.starts_with("events[0]: ") && error.contains(words), "{error}");
        }
        let many = json!({"events": vec![0; BATCH_EVENTS_MAX + 1]}).to_string();
        for (body, words) in [("{}", "missing field"), (r#"{"events":[]}"#, "is empty"), (many.as_str(), "more than")] {
            assert!(events(body.as_bytes(), "app", "").unwrap_err().contains(words), "{words}");
        }
    }
}
