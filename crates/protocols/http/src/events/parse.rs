//! The four forms of an append's body: an event, an array, `{"events":[...]}` and NDJSON.
//!
//! A well-formed batch is parsed in one pass. Otherwise it is split into its elements, so that each can fail alone.

use std::ops::Range;

use galoo_proto::{
    limits::{
        BATCH_EVENTS_MAX, EVENT_ID_BYTES_MAX, EVENT_PROPERTIES_MAX, EVENT_TIME_MS_END, EVENT_TIME_UNSET,
        EVENT_TYPE_BYTES_MAX,
    },
    validate::Invalid,
    value::Event,
};
use schemars::{JsonSchema, json_schema};
use serde::{Deserialize, de::IgnoredAny};
use serde_json::{Number, json, value::RawValue};

use crate::{
    error::ApiError,
    json::{self, AnyObject, List, Object, PlayerId},
};

/// The years 2001 to 2286 in Unix seconds. As milliseconds they are in 1970, where retention would delete an event.
const UNIX_SECONDS: Range<i64> = 1_000_000_000..10_000_000_000;

/// An event as a client writes it.
#[derive(Deserialize, JsonSchema)]
#[serde(deny_unknown_fields, rename = "WriteEvent")]
pub(crate) struct EventJson<'a> {
    /// In a write, it may be absent, and must otherwise be the write's player.
    player_id: Option<PlayerId>,
    #[schemars(length(min = 1, max = EVENT_TYPE_BYTES_MAX))]
    event_type: String,
    /// If it is null or absent, the node's clock applies. 0, and ten digits, which look like seconds, are rejected.
    #[schemars(with = "Option<u64>", range(max = EVENT_TIME_MS_END - 1))]
    event_time_ms: Option<Number>,
    #[serde(borrow)]
    #[schemars(with = "Option<AnyObject>", extend("maxProperties" = EVENT_PROPERTIES_MAX))]
    properties: Option<&'a RawValue>,
    /// Only in an append. An event that repeats an id within the game's event id window is not stored again.
    #[schemars(length(max = EVENT_ID_BYTES_MAX))]
    event_id: Option<String>,
}

impl EventJson<'_> {
    /// Converts the event. `default_player` applies if it names no player. The node sets a missing time.
    pub(crate) fn into_event(self, default_player: Option<&str>) -> Result<Event, ApiError> {
        let player_id = self.player_id.map(|id| id.0).or_else(|| default_player.map(str::to_owned));
        Ok(Event {
            player_id: player_id.ok_or_else(|| ApiError::invalid("player_id is missing"))?,
            event_time_ms: self.event_time_ms.as_ref().map_or(Ok(EVENT_TIME_UNSET), time_ms)?,
            event_type: self.event_type,
            properties: self.properties.map(|raw| raw.get().to_owned()).unwrap_or_default(),
            event_id: self.event_id.unwrap_or_default(),
        })
    }
}

/// Converts a client's event time. A fraction is rounded down, because many clocks return floats.
fn time_ms(given: &Number) -> Result<i64, ApiError> {
    // The cast saturates, and the node checks the range.
    match given.as_i64().or_else(|| given.as_f64().map(|float| float.floor() as i64)).unwrap_or(i64::MAX) {
        EVENT_TIME_UNSET => Err(Invalid::Time { value: EVENT_TIME_UNSET }.into()),
        // This is the default of an unassigned field in most languages.
        0 => Err(ApiError::invalid(format!("event_time_ms is {given}; omit it to use the server's time"))),
        value if UNIX_SECONDS.contains(&value) => {
            Err(ApiError::invalid(format!("event_time_ms is {given}, which looks like seconds; send milliseconds")))
        }
        value => Ok(value),
    }
}

#[derive(Deserialize, JsonSchema)]
#[serde(deny_unknown_fields, rename = "EventBatch")]
struct Envelope<T> {
    events: List<T, BATCH_EVENTS_MAX>,
}

// An event that names its player.
named_schema!(Object<EventJson<'_>>, "Event", |generator| {
    let mut schema = EventJson::json_schema(generator);
    schema.insert("required".to_owned(), json!(["player_id", "event_type"]));
    schema
});

// The `allOf` is for generators whose code does not compile if an alternative is a plain array.
named_schema!(Elements, "EventArray", |generator| json_schema!({
    "description": "A generated client should send an `EventBatch` instead.",
    "allOf": [
        {"type": "array", "items": generator.subschema_for::<Object<EventJson<'_>>>()},
        {"maxItems": BATCH_EVENTS_MAX},
    ],
}));

struct Elements;

// `properties` has the purpose that `openapi::Union` describes.
named_schema!(Parsed, "AppendRequest", |generator| {
    let event = generator.subschema_for::<Object<EventJson<'_>>>();
    let batch = generator.subschema_for::<Envelope<Object<EventJson<'_>>>>();
    json_schema!({
        "description": "One event, an array of events, or an object with `events`.",
        "properties": {
            "player_id": generator.subschema_for::<PlayerId>(),
            "event_type": {"type": "string"},
            "events": {"type": "array", "items": event},
        },
        "oneOf": [event, generator.subschema_for::<Elements>(), batch],
    })
});

/// Any object, which is a batch if it has the member `events`.
#[derive(Deserialize)]
struct Shape {
    events: Option<IgnoredAny>,
}

/// The events of a body, in order.
pub(super) struct Parsed {
    pub(super) events: Vec<Result<Event, ApiError>>,
    /// Whether the body is one event object, whose failure is that of the request.
    pub(super) is_single: bool,
}

/// Parses the body of an append.
pub(super) fn events(body: &[u8], is_ndjson: bool) -> Result<Parsed, ApiError> {
    if is_ndjson {
        return Ok(Parsed { events: lines(body)?, is_single: false });
    }
    let text = json::utf8(body)?;
    let is_array = text.trim_start().starts_with('[');
    if let Ok(list) = batch::<Object<EventJson<'_>>>(text, is_array) {
        let events = elements(list)?.into_iter().map(|event| event.0.into_event(None));
        return Ok(Parsed { events: events.collect(), is_single: false });
    }
    if !is_array && json::parse::<Shape>(body).map_err(|error| explain(text, error))?.events.is_none() {
        return Ok(Parsed { events: vec![Ok(parse_event(body)?)], is_single: true });
    }
    let events =
        elements(batch::<&RawValue>(text, is_array)?)?.into_iter().map(|raw| parse_event(raw.get().as_bytes()));
    Ok(Parsed { events: events.collect(), is_single: false })
}

/// Replaces the parser's error for a JSON body that is really NDJSON.
fn explain(text: &str, error: ApiError) -> ApiError {
    if text.lines().take(2).filter(|line| json::parse::<Shape>(line.as_bytes()).is_ok()).count() < 2 {
        return error;
    }
    ApiError::invalid("the body has one object per line; send Content-Type: application/x-ndjson")
}

fn batch<'a, T: Deserialize<'a>>(text: &'a str, is_array: bool) -> serde_json::Result<List<T, BATCH_EVENTS_MAX>> {
    if is_array { serde_json::from_str(text) } else { serde_json::from_str::<Envelope<T>>(text).map(|all| all.events) }
}

fn elements<T>(list: List<T, BATCH_EVENTS_MAX>) -> Result<Vec<T>, ApiError> {
    list.into_vec("events").map_err(|error| ApiError::too_large(error.to_string()))
}

fn parse_event(bytes: &[u8]) -> Result<Event, ApiError> {
    json::parse::<EventJson<'_>>(bytes)?.into_event(None)
}

/// Parses NDJSON. Blank lines are skipped and have no result.
fn lines(body: &[u8]) -> Result<Vec<Result<Event, ApiError>>, ApiError> {
    if body.trim_ascii_start().starts_with(b"[") {
        return Err(ApiError::invalid("the body is an array and not NDJSON; send Content-Type: application/json"));
    }
    let mut start = 0;
    let ends = memchr::memchr_iter(b'\n', body).chain([body.len()]);
    let lines = ends.map(|end| &body[std::mem::replace(&mut start, end + 1)..end]);
    let lines = lines.filter(|line| !line.trim_ascii().is_empty());
    let events: Vec<_> = lines.take(BATCH_EVENTS_MAX + 1).map(parse_event).collect();
    if events.len() > BATCH_EVENTS_MAX {
        return Err(ApiError::too_large(format!("the body has more than {BATCH_EVENTS_MAX} events")));
    }
    Ok(events)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn time_of(text: &str) -> Result<i64, String> {
        let body = format!(r#"{{"player_id":"a","event_type":"e","event_time_ms":{text}}}"#);
        parse_event(body.as_bytes()).map(|event| event.event_time_ms).map_err(|error| error.message)
    }

    #[test]
    fn a_time_may_be_a_float_but_not_in_seconds() {
        for text in ["1700000000000", "1700000000000.9", "1.7e12"] {
            assert_eq!(time_of(text), Ok(1_700_000_000_000));
        }
        assert_eq!([time_of("1"), time_of("-0.5"), time_of("null")], [Ok(1), Ok(-1), Ok(EVENT_TIME_UNSET)]);
        for text in ["1700000000", "1700000000.25"] {
            assert!(time_of(text).unwrap_err().contains("looks like seconds"), "{text}");
        }
        assert!(["-1e300", "0", "0.0"].into_iter().all(|text| time_of(text).is_err()));
    }
}
