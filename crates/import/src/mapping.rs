//! The parts of an event that a line yields, and the reasons why a line is invalid.
//!
//! Properties are verbatim: members keep their order, numbers their digits and nested objects their text. Only
//! whitespace around top-level members is removed. The store's limits on an event are checked while a line is mapped,
//! so that a bad line is rejected on its own instead of failing its batch.

use std::borrow::Cow;

/// The store's limits. A line that exceeds one is rejected. An event's size is the sum of its player id, event type and
/// properties.
pub use galoo_proto::limits::{
    EVENT_BYTES_MAX, EVENT_ID_BYTES_MAX, EVENT_PROPERTIES_MAX as PROPERTIES_MAX, EVENT_TYPE_BYTES_MAX,
    PLAYER_ID_BYTES_MAX, PROPERTY_NAME_BYTES_MAX,
};

use crate::{
    fields::{FieldPath, Role},
    json::{JsonError, Kind, Members, Value},
    timestamp::TimeUnit,
};

/// Maximum number of characters of a value shown in an error message.
const SHOWN_CHARS_MAX: usize = 80;

/// A validated event, ready to be added to a batch.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct MappedEvent {
    /// The player id, 1 to [`PLAYER_ID_BYTES_MAX`] bytes.
    pub player_id: String,
    /// Milliseconds since the Unix epoch, within [`EVENT_TIME_MS`](crate::timestamp::EVENT_TIME_MS).
    pub event_time_ms: i64,
    /// The event type, 1 to [`EVENT_TYPE_BYTES_MAX`] bytes.
    pub event_type: String,
    /// The remaining members, as the text of a JSON object.
    pub properties: String,
    /// The event id, at most [`EVENT_ID_BYTES_MAX`] bytes. Empty if the line has none.
    pub event_id: String,
}

/// Why a line was rejected. The line goes to the dead-letter file and the import continues.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum BadLine {
    /// The line is too long.
    #[error("line has {bytes} bytes, the limit is {max}")]
    LineBytes {
        /// The line's length in bytes.
        bytes: u64,
        /// The limit.
        max: usize,
    },
    /// The line is not valid UTF-8.
    #[error("invalid UTF-8 at byte {at}")]
    NotUtf8 {
        /// Offset of the first invalid byte.
        at: usize,
    },
    /// The line is not a JSON object.
    #[error(transparent)]
    Json(JsonError),
    /// A required field is missing.
    #[error("missing {role} field {field}")]
    Missing {
        /// The field's role.
        role: Role,
        /// The field's name.
        field: String,
    },
    /// A field has a value of the wrong kind.
    #[error("{role} field {field} is the {kind} {shown}, expected {expected}")]
    WrongKind {
        /// The field's role.
        role: Role,
        /// The field's name.
        field: String,
        /// The kind of value found.
        kind: Kind,
        /// The value, truncated.
        shown: String,
        /// A description of the allowed kinds.
        expected: &'static str,
    },
    /// A player id, event type or event id is empty or too long.
    #[error("{role} field {field} has {bytes} bytes, it must have 1 to {max}: {shown}")]
    Length {
        /// The field's role.
        role: Role,
        /// The field's name.
        field: String,
        /// The value's length in bytes.
        bytes: usize,
        /// The limit.
        max: usize,
        /// The value, truncated.
        shown: String,
    },
    /// The time cannot be parsed in the configured unit.
    #[error("time field {field} is {shown}, which is not a valid time in {unit}")]
    NoTime {
        /// The field's name.
        field: String,
        /// The value, truncated.
        shown: String,
        /// The expected unit.
        unit: TimeUnit,
    },
    /// The time is outside the range that the store accepts.
    #[error("time field {field} is {shown} in {unit}, outside 1970-01-01 to 2200-01-01")]
    TimeRange {
        /// The field's name.
        field: String,
        /// The value, truncated.
        shown: String,
        /// The value's unit.
        unit: TimeUnit,
    },
    /// The line has too many properties.
    #[error("more than {max} properties")]
    Properties {
        /// The limit.
        max: usize,
    },
    /// A property name is too long.
    #[error("property name has {bytes} bytes, the limit is {max}: {shown}")]
    PropertyName {
        /// The name's length in bytes.
        bytes: usize,
        /// The limit.
        max: usize,
        /// The name, truncated.
        shown: String,
    },
    /// The event is too large.
    #[error("event has {bytes} bytes, the limit is {max}")]
    EventBytes {
        /// The event's size in bytes.
        bytes: usize,
        /// The limit.
        max: usize,
    },
    /// A reason from the input's format or from [`crate::mapper`].
    #[error("{0}")]
    Other(String),
}

/// The time range of a set of events.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct EventTimes {
    /// The earliest time, in milliseconds since the Unix epoch.
    pub min_ms: i64,
    /// The latest time, in milliseconds since the Unix epoch.
    pub max_ms: i64,
}

impl EventTimes {
    /// Returns the smallest range that contains both ranges.
    pub fn merge(self, other: EventTimes) -> EventTimes {
        EventTimes { min_ms: self.min_ms.min(other.min_ms), max_ms: self.max_ms.max(other.max_ms) }
    }
}

/// Builds the properties object from the members whose indexes are not in `taken`.
pub(crate) fn properties(line: &str, members: &Members, taken: [Option<usize>; 3]) -> Result<String, BadLine> {
    let mut properties = String::with_capacity(line.len());
    properties.push('{');
    let mut count = 0;
    for (index, member) in members.list().iter().enumerate() {
        if taken.contains(&Some(index)) {
            continue;
        }
        if count > 0 {
            properties.push(',');
        }
        count += 1;
        let key = member.key_text(line);
        // The quoted, escaped key is never shorter than the name, so short keys need no unescaping.
        if key.len() > PROPERTY_NAME_BYTES_MAX {
            let bytes = serde_json::from_str::<String>(key).map_or(key.len(), |name| name.len());
            if bytes > PROPERTY_NAME_BYTES_MAX {
                return Err(BadLine::PropertyName { bytes, max: PROPERTY_NAME_BYTES_MAX, shown: shown(key) });
            }
        }
        properties.push_str(key);
        properties.push(':');
        properties.push_str(member.value(line).text);
    }
    if count > PROPERTIES_MAX {
        return Err(BadLine::Properties { max: PROPERTIES_MAX });
    }
    properties.push('}');
    Ok(properties)
}

/// Returns the text to parse a time from: a number's digits or a string's content. Returns `None` for other kinds.
pub(super) fn time_text(value: Value<'_>) -> Option<Cow<'_, str>> {
    match value.kind {
        Kind::Integer | Kind::Decimal => Some(Cow::Borrowed(value.text)),
        _ => value.string(),
    }
}

/// Extracts a player id or event id (a string, or an integer's digits) or an event type (a string).
pub(crate) fn text_of<'a>(role: Role, path: &FieldPath, value: Value<'a>) -> Result<Cow<'a, str>, BadLine> {
    let (text, max, expected) = match (role, value.kind) {
        (Role::Player, Kind::Integer) => (Some(Cow::Borrowed(value.text)), PLAYER_ID_BYTES_MAX, ""),
        (Role::Player, _) => (value.string(), PLAYER_ID_BYTES_MAX, "a string or an integer"),
        (Role::EventId, Kind::Integer) => (Some(Cow::Borrowed(value.text)), EVENT_ID_BYTES_MAX, ""),
        (Role::EventId, _) => (value.string(), EVENT_ID_BYTES_MAX, "a string or an integer"),
        _ => (value.string(), EVENT_TYPE_BYTES_MAX, "a string"),
    };
    let field = || path.name().to_owned();
    let Some(text) = text else {
        return Err(BadLine::WrongKind { role, field: field(), kind: value.kind, shown: shown(value.text), expected });
    };
    if !(1..=max).contains(&text.len()) {
        let shown = shown(value.text);
        return Err(BadLine::Length { role, field: field(), bytes: text.len(), max, shown });
    }
    Ok(text)
}

/// Truncates a text for display in a message.
pub(super) fn shown(text: &str) -> String {
    match text.char_indices().nth(SHOWN_CHARS_MAX) {
        Some((end, _)) => format!("{}...", &text[..end]),
        None => text.to_owned(),
    }
}
