//! The four forms of an append's body: an event, an array, `{"events":[...]}` and NDJSON.
//!
//! A well-formed batch is parsed in one pass. Otherwise it is split into its elements, so that each can fail alone.

use galoo_proto::{
    limits::{BATCH_EVENTS_MAX, EVENT_TIME_UNSET},
    validate::Invalid,
    value::Event,
};
use serde::{Deserialize, de::IgnoredAny};
use serde_json::value::RawValue;

use crate::{
    error::ApiError,
    json::{self, List, Object, PlayerId},
};

/// An event as a client writes it.
#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
pub(crate) struct EventJson<'a> {
    player_id: Option<PlayerId>,
    event_type: String,
    event_time_ms: Option<i64>,
    #[serde(borrow)]
    properties: Option<&'a RawValue>,
    event_id: Option<String>,
}

impl EventJson<'_> {
    /// Converts the event. `default_player` applies if it names no player. The node sets a missing time.
    pub(crate) fn into_event(self, default_player: Option<&str>) -> Result<Event, ApiError> {
        if self.event_time_ms == Some(EVENT_TIME_UNSET) {
            return Err(Invalid::Time { value: EVENT_TIME_UNSET }.into());
        }
        let player_id = self.player_id.map(|id| id.0).or_else(|| default_player.map(str::to_owned));
        Ok(Event {
            player_id: player_id.ok_or_else(|| ApiError::invalid("player_id is missing"))?,
            event_time_ms: self.event_time_ms.unwrap_or(EVENT_TIME_UNSET),
            event_type: self.event_type,
            properties: self.properties.map(|raw| raw.get().to_owned()).unwrap_or_default(),
            event_id: self.event_id.unwrap_or_default(),
        })
    }
}

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
struct Envelope<T> {
    events: List<T, BATCH_EVENTS_MAX>,
}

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
    if !is_array && json::parse::<Shape>(body)?.events.is_none() {
        return Ok(Parsed { events: vec![Ok(one(body)?)], is_single: true });
    }
    let events = elements(batch::<&RawValue>(text, is_array)?)?.into_iter().map(|raw| one(raw.get().as_bytes()));
    Ok(Parsed { events: events.collect(), is_single: false })
}

fn batch<'a, T: Deserialize<'a>>(text: &'a str, is_array: bool) -> serde_json::Result<List<T, BATCH_EVENTS_MAX>> {
    if is_array { serde_json::from_str(text) } else { serde_json::from_str::<Envelope<T>>(text).map(|all| all.events) }
}

fn elements<T>(list: List<T, BATCH_EVENTS_MAX>) -> Result<Vec<T>, ApiError> {
    list.into_vec("events").map_err(|error| ApiError::too_large(error.to_string()))
}

fn one(bytes: &[u8]) -> Result<Event, ApiError> {
    json::parse::<EventJson<'_>>(bytes)?.into_event(None)
}

/// Parses NDJSON. Blank lines are skipped and have no result.
fn lines(body: &[u8]) -> Result<Vec<Result<Event, ApiError>>, ApiError> {
    let lines = body.split(|byte| *byte == b'\n').filter(|line| !line.trim_ascii().is_empty());
    let events: Vec<_> = lines.take(BATCH_EVENTS_MAX + 1).map(one).collect();
    if events.len() > BATCH_EVENTS_MAX {
        return Err(ApiError::too_large(format!("the body has more than {BATCH_EVENTS_MAX} events")));
    }
    Ok(events)
}
