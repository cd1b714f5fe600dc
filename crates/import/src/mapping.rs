//! Converts a line into an event under the basic rules, or reports why the line is invalid.
//!
//! The player, time and type fields are extracted. Everything else, including the id field, becomes the event's
//! properties verbatim: members keep their order, numbers their digits and nested objects their text. Only whitespace
//! around top-level members is removed. All of the store's limits on an event are checked here, so that a bad line is
//! rejected on its own instead of failing its batch.
//!
//! Mapping is a pure function of the line and the [`Fields`]. A [`Mapping`] also holds a reusable buffer and the range
//! of event times seen, so each thread needs its own clone. The ranges can be merged in any order. A 150-byte line
//! takes well under a microsecond on one core.

use std::borrow::Cow;

/// The store's limits. A line that exceeds one is rejected. An event's size is the sum of its player id, event type and
/// properties.
pub use galoo_proto::limits::{
    EVENT_BYTES_MAX, EVENT_ID_BYTES_MAX, EVENT_PROPERTIES_MAX as PROPERTIES_MAX, EVENT_TYPE_BYTES_MAX,
    PLAYER_ID_BYTES_MAX, PROPERTY_NAME_BYTES_MAX,
};

use crate::{
    fields::{FieldNameError, FieldPath, FieldValue, Fields, Role},
    json::{JsonError, Kind, Members, Value},
    source::{LINE_BYTES_MAX, Line},
    timestamp::{EVENT_TIME_MS, TimeUnit},
};

/// Maximum number of characters of a value shown in an error message.
const SHOWN_CHARS_MAX: usize = 80;

/// A validated event, ready to be added to a batch.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct MappedEvent {
    /// The player id, 1 to [`PLAYER_ID_BYTES_MAX`] bytes.
    pub player_id: String,
    /// Milliseconds since the Unix epoch, within [`EVENT_TIME_MS`].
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

/// Converts lines into events.
#[derive(Debug, Clone)]
pub struct Mapping {
    fields: Fields,
    player: FieldPath,
    time: FieldPath,
    event_type: FieldPath,
    event_id: Option<FieldPath>,
    times: Option<EventTimes>,
    members: Members,
}

impl Mapping {
    /// Creates a mapping that uses `fields`.
    ///
    /// # Errors
    /// A field's name is empty or too long.
    pub fn new(fields: Fields) -> Result<Mapping, FieldNameError> {
        Ok(Mapping {
            player: FieldPath::new(Role::Player, &fields.player)?,
            time: FieldPath::new(Role::Time, &fields.time)?,
            event_type: FieldPath::new(Role::Type, &fields.event_type)?,
            event_id: fields.event_id.as_ref().map(|name| FieldPath::new(Role::EventId, name)).transpose()?,
            fields,
            times: None,
            members: Members::default(),
        })
    }

    /// Returns the fields that this mapping uses.
    pub fn fields(&self) -> &Fields {
        &self.fields
    }

    /// Returns the time range of the events mapped so far, or `None` before the first event.
    pub fn times(&self) -> Option<EventTimes> {
        self.times
    }

    /// Maps a line of a run. Returns `None` for a blank line, which is neither an event nor an error.
    pub fn map_line(&mut self, line: Line<'_>) -> Option<Result<MappedEvent, BadLine>> {
        match line {
            Line::Text(text) => Some(self.map(text)),
            Line::Blank { .. } => None,
            Line::TooLong { bytes, .. } => Some(Err(BadLine::LineBytes { bytes, max: LINE_BYTES_MAX })),
            Line::Invalid { reason, .. } => Some(Err(BadLine::Other(reason.to_owned()))),
        }
    }

    /// Maps a line, given without its line terminator.
    ///
    /// # Errors
    /// The first problem found. See [`BadLine`].
    pub fn map(&mut self, line: &[u8]) -> Result<MappedEvent, BadLine> {
        if line.len() > LINE_BYTES_MAX {
            return Err(BadLine::LineBytes { bytes: line.len() as u64, max: LINE_BYTES_MAX });
        }
        let line = std::str::from_utf8(line).map_err(|error| BadLine::NotUtf8 { at: error.valid_up_to() })?;
        self.members.read(line).map_err(|flaw| match flaw {
            JsonError::Members { .. } => BadLine::Properties { max: PROPERTIES_MAX },
            other => BadLine::Json(other),
        })?;
        let player = find(Role::Player, &self.player, line, &self.members)?;
        let time = find(Role::Time, &self.time, line, &self.members)?;
        let event_type = find(Role::Type, &self.event_type, line, &self.members)?;

        let player_id = text_of(Role::Player, &self.player, player.value)?;
        let event_time_ms = self.time_of(time.value)?;
        let type_text = text_of(Role::Type, &self.event_type, event_type.value)?;
        let id = self.event_id.as_ref().and_then(|path| Some((path, path.find(line, &self.members)?.value)));
        let id = id.filter(|(_, value)| value.kind != Kind::Null);
        let event_id = id.map(|(path, value)| text_of(Role::EventId, path, value)).transpose()?;

        let taken = [player.member, time.member, event_type.member];
        let properties = properties(line, &self.members, taken)?;
        let bytes = player_id.len() + type_text.len() + properties.len();
        if bytes > EVENT_BYTES_MAX {
            return Err(BadLine::EventBytes { bytes, max: EVENT_BYTES_MAX });
        }
        let time = EventTimes { min_ms: event_time_ms, max_ms: event_time_ms };
        self.times = Some(self.times.map_or(time, |times| times.merge(time)));
        Ok(MappedEvent {
            player_id: player_id.into_owned(),
            event_time_ms,
            event_type: type_text.into_owned(),
            properties,
            event_id: event_id.unwrap_or_default().into_owned(),
        })
    }

    /// Parses the time field into milliseconds since the Unix epoch.
    fn time_of(&self, value: Value<'_>) -> Result<i64, BadLine> {
        let unit = self.fields.time_unit;
        let field = || self.time.name().to_owned();
        let wrong_kind = |expected| BadLine::WrongKind {
            role: Role::Time,
            field: field(),
            kind: value.kind,
            shown: shown(value.text),
            expected,
        };
        let text = match (time_text(value), unit) {
            (None, TimeUnit::Rfc3339) => return Err(wrong_kind("an RFC 3339 string")),
            (None, _) => return Err(wrong_kind("a number")),
            (Some(_), TimeUnit::Rfc3339) if matches!(value.kind, Kind::Integer | Kind::Decimal) => {
                return Err(wrong_kind("an RFC 3339 string"));
            }
            (Some(text), _) => text,
        };
        let Some(milliseconds) = unit.milliseconds(&text) else {
            return Err(BadLine::NoTime { field: field(), shown: shown(value.text), unit });
        };
        if !EVENT_TIME_MS.contains(&milliseconds) {
            return Err(BadLine::TimeRange { field: field(), shown: shown(value.text), unit });
        }
        Ok(milliseconds)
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

/// Finds a required field.
fn find<'a>(role: Role, path: &FieldPath, line: &'a str, members: &Members) -> Result<FieldValue<'a>, BadLine> {
    path.find(line, members).ok_or_else(|| BadLine::Missing { role, field: path.name().to_owned() })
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

#[cfg(test)]
#[path = "mapping_tests.rs"]
mod tests;
