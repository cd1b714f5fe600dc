//! Events as callers write and read them.

use galoo_proto::{Hlc, limits::EVENT_TIME_UNSET, value as proto};

use super::Json;

/// An action of a player, to be stored.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct Event {
    /// The player, in 1 to 256 bytes.
    pub player_id: String,
    /// The type, in 1 to 256 bytes.
    pub event_type: String,
    /// The event time in Unix milliseconds. If it is `None`, a [`Buffer`](super::Buffer) uses the time of the push, and
    /// other writes use the server's clock.
    pub time_ms: Option<i64>,
    /// A JSON object.
    pub properties: Json,
    /// A deduplication id. The event is skipped if the player has one with this id within the game's event id window.
    pub id: Option<String>,
}

impl Event {
    /// Creates an event without properties.
    pub fn new(player_id: impl Into<String>, event_type: impl Into<String>) -> Self {
        let (player_id, event_type) = (player_id.into(), event_type.into());
        Self { player_id, event_type, time_ms: None, properties: Json::from_text("{}"), id: None }
    }

    /// Sets the properties, which must be a JSON object.
    pub fn with_properties(self, properties: impl Into<Json>) -> Self {
        Self { properties: properties.into(), ..self }
    }

    /// Sets the event time in Unix milliseconds.
    pub fn with_time_ms(self, time_ms: i64) -> Self {
        Self { time_ms: Some(time_ms), ..self }
    }

    /// Sets the deduplication id.
    pub fn with_id(self, id: impl Into<String>) -> Self {
        Self { id: Some(id.into()), ..self }
    }

    pub(super) fn into_proto(self) -> proto::Event {
        proto::Event {
            player_id: self.player_id,
            event_time_ms: self.time_ms.unwrap_or(EVENT_TIME_UNSET),
            event_type: self.event_type,
            properties: self.properties.0,
            event_id: self.id.unwrap_or_default(),
        }
    }
}

/// An event as scans and subscriptions return it.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct StoredEvent {
    /// The player.
    pub player_id: String,
    /// The type.
    pub event_type: String,
    /// The event time in Unix milliseconds.
    pub time_ms: i64,
    /// A JSON object.
    pub properties: Json,
    /// The shard that stores the event.
    pub shard: u64,
    /// The sequence number within the shard.
    pub seq: u64,
    /// The commit time in Unix milliseconds.
    pub ingest_time_ms: u64,
}

impl StoredEvent {
    pub(super) fn from_proto(stored: proto::StoredEvent) -> Self {
        let event = stored.event.unwrap_or_default();
        Self {
            player_id: event.player_id,
            event_type: event.event_type,
            time_ms: event.event_time_ms,
            properties: Json(if event.properties.is_empty() { "{}".to_owned() } else { event.properties }),
            shard: stored.shard,
            seq: stored.seq,
            ingest_time_ms: Hlc(stored.ingest_hlc).millis(),
        }
    }
}
