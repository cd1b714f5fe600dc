//! Validates requests against the public limits. Clients and servers share these checks.
//!
//! Every error names the field, the value and the limit (P9, clear errors). The state machine trusts validated requests
//! and does not check these limits again.

mod subscriptions;
mod support;

use std::collections::HashSet;

use prost::Message;

pub use self::subscriptions::{tail, watch, watched_families};
pub use self::support::{cell_edit, history_retention, invariant, player_history, rollback};
use crate::{
    data::{self, EventFilter, GetManyRequest, GetRequest, MutateRequest, Projection, TransactRequest},
    limits::*,
    value::{self, mutation::Change},
};

/// A request field that is invalid or exceeds a limit.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum Invalid {
    /// A required string is empty.
    #[error("{field} is empty; it must have 1 to {bytes_max} bytes")]
    Empty {
        /// The field's name.
        field: &'static str,
        /// The maximum length.
        bytes_max: usize,
    },
    /// A field has too many bytes.
    #[error("{field} has {bytes} bytes; the limit is {bytes_max}")]
    TooLong {
        /// The field's name.
        field: &'static str,
        /// The actual length.
        bytes: usize,
        /// The maximum length.
        bytes_max: usize,
    },
    /// A list has too few or too many elements.
    #[error("{field} has {count} elements; it must have {min} to {max}")]
    Count {
        /// The field's name.
        field: &'static str,
        /// The actual number of elements.
        count: usize,
        /// The minimum, inclusive.
        min: usize,
        /// The maximum, inclusive.
        max: usize,
    },
    /// An event time is out of range.
    #[error(
        "event_time_ms is {value}; it must be at least {EVENT_TIME_MS_MIN} and below {EVENT_TIME_MS_END} (1970 to 2200, in milliseconds)"
    )]
    Time {
        /// The event time in Unix milliseconds.
        value: i64,
    },
    /// A value does not have the expected form.
    #[error("{field} is {value:?}; expected {pattern}")]
    Pattern {
        /// The field's name.
        field: &'static str,
        /// The actual value.
        value: String,
        /// A regular expression or a description of the valid values.
        pattern: &'static str,
    },
    /// Mutually exclusive fields are set together.
    #[error("{fields} are set; at most one is allowed")]
    Together {
        /// The fields' names.
        fields: &'static str,
    },
    /// A lower bound exceeds its upper bound.
    #[error("{field} is {low} to {high}; the lower bound must not exceed the upper bound")]
    Bounds {
        /// The field's name.
        field: &'static str,
        /// The lower bound.
        low: i64,
        /// The upper bound.
        high: i64,
    },
    /// A number is too large.
    #[error("{field} is {value}; the limit is {max}")]
    TooLarge {
        /// The field's name.
        field: &'static str,
        /// The actual value.
        value: u64,
        /// The maximum, inclusive.
        max: u64,
    },
    /// A required field is missing.
    #[error("{field} is missing")]
    Missing {
        /// The field's name.
        field: &'static str,
    },
    /// A field contains invalid JSON.
    #[error("{field} is not valid: {reason} (got {value:?})")]
    Json {
        /// The field's name.
        field: &'static str,
        /// The text, truncated.
        value: String,
        /// The reason that it is invalid.
        reason: String,
    },
    /// The game's ingest policy rejects an event. The text names the event and the violation.
    #[error("{0}")]
    Rejected(String),
}

pub(crate) fn text(field: &'static str, value: &str, bytes_max: usize) -> Result<(), Invalid> {
    match value.len() {
        0 => Err(Invalid::Empty { field, bytes_max }),
        bytes if bytes > bytes_max => Err(Invalid::TooLong { field, bytes, bytes_max }),
        _ => Ok(()),
    }
}

/// Checks a player id.
pub fn player_id(value: &str) -> Result<(), Invalid> {
    text("player_id", value, PLAYER_ID_BYTES_MAX)
}

/// Returns whether an id is what a program prints for a missing value, or the zeroed UUID of a device that denies
/// tracking.
pub fn is_placeholder(id: &str) -> bool {
    const WORDS: [&str; 10] =
        ["(not set)", "(null)", "<null>", "[object object]", "n/a", "nan", "nil", "none", "null", "undefined"];
    id == "00000000-0000-0000-0000-000000000000" || WORDS.iter().any(|word| word.eq_ignore_ascii_case(id))
}

/// Checks a producer id.
pub fn producer_id(value: &str) -> Result<(), Invalid> {
    text("producer_id", value, PRODUCER_ID_BYTES_MAX)
}

/// Checks a game's name: `[a-z][a-z0-9_]*`, at most 64 bytes.
pub fn game_name(value: &str) -> Result<(), Invalid> {
    text("game", value, GAME_NAME_BYTES_MAX)?;
    let plain = |byte: u8| byte.is_ascii_lowercase() || byte.is_ascii_digit() || byte == b'_';
    if !value.as_bytes()[0].is_ascii_lowercase() || !value.bytes().all(plain) {
        return Err(Invalid::Pattern { field: "game", value: value.to_owned(), pattern: "[a-z][a-z0-9_]*" });
    }
    Ok(())
}

/// Checks a game's event retention in milliseconds. 0 means forever.
pub fn events_retention(retention_ms: u64) -> Result<(), Invalid> {
    if (1..RETENTION_MS_MIN).contains(&retention_ms) {
        let value = retention_ms.to_string();
        return Err(Invalid::Pattern { field: "events_retention_ms", value, pattern: "0 or at least 1000" });
    }
    ttl("events_retention_ms", retention_ms)
}

/// Checks a game's event id window in milliseconds. 0 means the default.
pub fn event_id_window(window_ms: u64) -> Result<(), Invalid> {
    if (1..EVENT_ID_WINDOW_MS_MIN).contains(&window_ms) {
        let value = window_ms.to_string();
        return Err(Invalid::Pattern { field: "event_id_window_ms", value, pattern: "0 or at least 1000" });
    }
    if window_ms > EVENT_ID_WINDOW_MS_MAX {
        return Err(Invalid::TooLarge { field: "event_id_window_ms", value: window_ms, max: EVENT_ID_WINDOW_MS_MAX });
    }
    Ok(())
}

/// Checks an event's ids, time and sizes. The JSON of its properties is checked when it is parsed.
pub fn event(event: &value::Event) -> Result<(), Invalid> {
    event_ids_and_size(event)?;
    event_time(event.event_time_ms)
}

/// Checks an event's time in Unix milliseconds.
pub fn event_time(value: i64) -> Result<(), Invalid> {
    if (EVENT_TIME_MS_MIN..EVENT_TIME_MS_END).contains(&value) { Ok(()) } else { Err(Invalid::Time { value }) }
}

/// Like [`event`], without the time.
pub fn event_ids_and_size(event: &value::Event) -> Result<(), Invalid> {
    player_id(&event.player_id)?;
    text("event_type", &event.event_type, EVENT_TYPE_BYTES_MAX)?;
    if event.event_id.len() > EVENT_ID_BYTES_MAX {
        let (bytes, bytes_max) = (event.event_id.len(), EVENT_ID_BYTES_MAX);
        return Err(Invalid::TooLong { field: "event_id", bytes, bytes_max });
    }
    let bytes = event.event_type.len() + event.properties.len();
    if bytes > EVENT_BYTES_MAX {
        return Err(Invalid::TooLong { field: "event", bytes, bytes_max: EVENT_BYTES_MAX });
    }
    Ok(())
}

/// Returns the bytes of an event that count towards a batch's limit.
pub fn event_bytes(event: &value::Event) -> usize {
    event.player_id.len() + event.event_type.len() + event.properties.len() + event.event_id.len()
}

/// Checks a batch's event count and total size. Check each event separately with [`event`].
pub fn batch(events: &[value::Event]) -> Result<(), Invalid> {
    if events.len() > BATCH_EVENTS_MAX {
        return Err(Invalid::Count { field: "events", count: events.len(), min: 0, max: BATCH_EVENTS_MAX });
    }
    let bytes: usize = events.iter().map(event_bytes).sum();
    if bytes > BATCH_BYTES_MAX {
        return Err(Invalid::TooLong { field: "events", bytes, bytes_max: BATCH_BYTES_MAX });
    }
    Ok(())
}

/// Checks a cell's family and qualifier.
pub fn cell(family: &str, qualifier: &str) -> Result<(), Invalid> {
    text("family", family, FAMILY_BYTES_MAX)?;
    text("qualifier", qualifier, QUALIFIER_BYTES_MAX)
}

/// Checks a cell's value.
pub fn cell_value(value: &value::Value) -> Result<(), Invalid> {
    use value::value::Kind;
    let bytes = match &value.kind {
        None => return Err(Invalid::Missing { field: "value" }),
        Some(Kind::String(text) | Kind::Json(text)) => text.len(),
        Some(Kind::Bytes(bytes)) => bytes.len(),
        Some(Kind::Null(_) | Kind::Bool(_) | Kind::Int(_) | Kind::Float(_)) => 8,
    };
    if bytes > CELL_BYTES_MAX {
        return Err(Invalid::TooLong { field: "value", bytes, bytes_max: CELL_BYTES_MAX });
    }
    Ok(())
}

/// Checks a mutate request. The caller must also check its events like those of an append batch.
pub fn change(request: &MutateRequest) -> Result<(), Invalid> {
    let MutateRequest { player_id, preconditions, mutations, events, .. } = request;
    player_write(player_id, preconditions, mutations, events, usize::from(events.is_empty()), false)?;
    request_bytes(request.encoded_len(), BATCH_BYTES_MAX)
}

/// Checks a transaction. The caller must also check its events like those of an append batch.
pub fn transaction(request: &TransactRequest) -> Result<(), Invalid> {
    transaction_within(request, TRANSACTION_PLAYERS_MAX, TRANSACTION_WRITES_MAX, false)?;
    request_bytes(request.encoded_len(), BATCH_BYTES_MAX)
}

/// Like [`transaction`], with the limits of the Redis protocol. Admits changes of
/// [overflow families](crate::overflow), which only a node may make.
pub fn redis_transaction(request: &TransactRequest) -> Result<(), Invalid> {
    transaction_within(request, REDIS_TRANSACTION_PLAYERS_MAX, 2 * REDIS_TRANSACTION_PLAYERS_MAX, true)?;
    request_bytes(request.encoded_len(), REDIS_TRANSACTION_BYTES_MAX)
}

fn transaction_within(
    request: &TransactRequest,
    players_max: usize,
    writes_max: usize,
    may_overflow: bool,
) -> Result<(), Invalid> {
    let count = |field, count, min, max| {
        if (min..=max).contains(&count) { Ok(()) } else { Err(Invalid::Count { field, count, min, max }) }
    };
    count("writes", request.writes.len(), 1, writes_max)?;
    let players: HashSet<&str> = request.writes.iter().map(|write| write.player_id.as_str()).collect();
    count("the transaction's list of players", players.len(), 1, players_max)?;
    count("events", request.writes.iter().map(|write| write.events.len()).sum(), 0, BATCH_EVENTS_MAX)?;
    for value::PlayerWrite { player_id, preconditions, mutations, events } in &request.writes {
        let mutations_min = usize::from(events.is_empty() && preconditions.is_empty());
        player_write(player_id, preconditions, mutations, events, mutations_min, may_overflow)?;
    }
    invariant_names("sources", &request.sources, request.source.then_some("source and sources"))?;
    invariant_names("sinks", &request.sinks, request.sink.then_some("sink and sinks"))?;
    if !request.idempotency_key.is_empty() {
        idempotency_key(&request.idempotency_key)?;
    }
    Ok(())
}

/// Checks the invariants that a transaction names. `conflict` names the fields if it is also marked for all invariants,
/// which would make the list meaningless.
fn invariant_names(field: &'static str, names: &[String], conflict: Option<&'static str>) -> Result<(), Invalid> {
    if let Some(fields) = conflict.filter(|_| !names.is_empty()) {
        return Err(Invalid::Together { fields });
    }
    if names.len() > INVARIANTS_MAX {
        return Err(Invalid::Count { field, count: names.len(), min: 0, max: INVARIANTS_MAX });
    }
    names.iter().try_for_each(|name| text("a name in sources or sinks", name, INVARIANT_NAME_BYTES_MAX))
}

/// Checks an idempotency key.
pub fn idempotency_key(value: &str) -> Result<(), Invalid> {
    text("idempotency_key", value, IDEMPOTENCY_KEY_BYTES_MAX)
}

fn request_bytes(bytes: usize, bytes_max: usize) -> Result<(), Invalid> {
    if bytes > bytes_max {
        return Err(Invalid::TooLong { field: "the request", bytes, bytes_max });
    }
    Ok(())
}

fn player_write(
    player: &str,
    preconditions: &[value::Precondition],
    mutations: &[value::Mutation],
    events: &[value::Event],
    mutations_min: usize,
    may_overflow: bool,
) -> Result<(), Invalid> {
    player_id(player)?;
    let count = |field, count, min| {
        let fits = (min..=MUTATIONS_MAX).contains(&count);
        if fits { Ok(()) } else { Err(Invalid::Count { field, count, min, max: MUTATIONS_MAX }) }
    };
    count("mutations", mutations.len(), mutations_min)?;
    count("preconditions", preconditions.len(), 0)?;
    preconditions.iter().try_for_each(precondition)?;
    mutations.iter().filter(|change| !(may_overflow && crate::overflow::is_valid(change))).try_for_each(mutation)?;
    let mut deleted_families = HashSet::new();
    for mutation in mutations {
        let deletes = matches!(mutation.change, Some(Change::DeleteFamily(_) | Change::DeleteRow(_)));
        if deletes && !deleted_families.insert(mutation.family.as_str()) {
            return Err(Invalid::Together {
                fields: "two delete_row mutations, or two delete_family mutations of one family,",
            });
        }
    }
    for event in events {
        if event.player_id != player {
            let (value, pattern) = (event.player_id.clone(), "the player_id of the write");
            return Err(Invalid::Pattern { field: "events.player_id", value, pattern });
        }
        if !event.event_id.is_empty() {
            // The request is atomic, so a duplicate event could not be skipped on its own.
            let (value, pattern) = (event.event_id.clone(), "no id; use an idempotency key or a producer instead");
            return Err(Invalid::Pattern { field: "events.event_id", value, pattern });
        }
    }
    Ok(())
}

fn precondition(condition: &value::Precondition) -> Result<(), Invalid> {
    use value::precondition::Test;
    let is_of_row = condition.family.is_empty() && condition.qualifier.is_empty();
    if !is_of_row || matches!(condition.test, Some(Test::Equals(_) | Test::Within(_))) {
        cell(&condition.family, &condition.qualifier)?;
    }
    match &condition.test {
        None => Err(Invalid::Missing { field: "preconditions.test" }),
        Some(Test::Equals(value)) => cell_value(value),
        Some(Test::Within(range)) => bounds("preconditions.within", range.min, range.max),
        Some(Test::Guard(_)) if !is_of_row => Err(Invalid::Together { fields: "a guard and a cell" }),
        Some(Test::Absent(_) | Test::Exists(_) | Test::Version(_) | Test::LastWrite(_) | Test::Guard(_)) => Ok(()),
    }
}

fn bounds(field: &'static str, low: Option<i64>, high: Option<i64>) -> Result<(), Invalid> {
    match (low, high) {
        (Some(low), Some(high)) if low > high => Err(Invalid::Bounds { field, low, high }),
        _ => Ok(()),
    }
}

/// Checks one mutation of a client.
pub fn mutation(mutation: &value::Mutation) -> Result<(), Invalid> {
    let unnamed = |field, value: &str| match value.is_empty() {
        true => Ok(()),
        false => {
            Err(Invalid::Pattern { field, value: value.to_owned(), pattern: "an empty string for this kind of delete" })
        }
    };
    match &mutation.change {
        Some(Change::DeleteRow(_)) => {
            unnamed("mutations.family", &mutation.family)?;
            unnamed("mutations.qualifier", &mutation.qualifier)?;
        }
        Some(Change::DeleteFamily(_)) => {
            text("family", &mutation.family, FAMILY_BYTES_MAX)?;
            unnamed("mutations.qualifier", &mutation.qualifier)?;
        }
        _ => cell(&mutation.family, &mutation.qualifier)?,
    }
    match &mutation.change {
        None => Err(Invalid::Missing { field: "mutations.change" }),
        Some(Change::Put(value) | Change::SetAdd(value) | Change::SetRemove(value)) => cell_value(value),
        Some(Change::Append(append)) => match &append.value {
            Some(value) => cell_value(value),
            None => Err(Invalid::Missing { field: "mutations.append.value" }),
        },
        Some(Change::Min(value) | Change::Max(value)) => finite_number(value),
        Some(Change::MergePatch(patch)) => merge_patch(patch),
        Some(Change::Increment(_)) => bounds("mutations.floor to ceiling", mutation.floor, mutation.ceiling),
        Some(Change::Delete(_) | Change::DeleteFamily(_) | Change::DeleteRow(_)) => Ok(()),
    }?;
    let deletes = matches!(mutation.change, Some(Change::Delete(_) | Change::DeleteFamily(_) | Change::DeleteRow(_)));
    let only_with = |given: Option<String>, field, pattern| match given {
        Some(value) => Err(Invalid::Pattern { field, value, pattern }),
        None => Ok(()),
    };
    if !matches!(mutation.change, Some(Change::Increment(_))) {
        only_with(mutation.floor.map(|floor| floor.to_string()), "mutations.floor", "no value without increment")?;
        only_with(mutation.ceiling.map(|max| max.to_string()), "mutations.ceiling", "no value without increment")?;
    }
    let is_misplaced = |summand: &f64| !summand.is_finite() || !matches!(mutation.change, Some(Change::Put(_)));
    let summand = mutation.summand.filter(is_misplaced).map(|summand| summand.to_string());
    only_with(summand, "mutations.summand", "a finite number, and only with put")?;
    if !matches!(mutation.change, Some(Change::Put(_))) {
        let given = mutation.is_conditional().then(|| "true".to_owned());
        only_with(given, "mutations.if_absent or unless_erased", "no value without put")?;
    }
    if mutation.floor.is_none() && mutation.ceiling.is_none() {
        only_with(mutation.clamp.then(|| "true".to_owned()), "mutations.clamp", "no value without floor or ceiling")?;
    }
    if deletes {
        let pattern = "no value for a delete";
        only_with(mutation.ttl_ms.map(|ttl_ms| ttl_ms.to_string()), "mutations.ttl_ms", pattern)?;
        only_with(mutation.expires_at_ms.map(|time| time.to_string()), "mutations.expires_at_ms", pattern)?;
        only_with(mutation.keep_expiry.then(|| "true".to_owned()), "mutations.keep_expiry", pattern)?;
    }
    expiry(mutation)
}

fn expiry(mutation: &value::Mutation) -> Result<(), Invalid> {
    match (mutation.ttl_ms, mutation.expires_at_ms) {
        (Some(_), Some(_)) => Err(Invalid::Together { fields: "mutations.ttl_ms and mutations.expires_at_ms" }),
        (None, Some(time)) if !(EXPIRES_AT_MS_MIN..EVENT_TIME_MS_END.cast_unsigned()).contains(&time) => {
            let pattern = "a time in Unix milliseconds, from September 2001 to 2199";
            Err(Invalid::Pattern { field: "mutations.expires_at_ms", value: time.to_string(), pattern })
        }
        (ttl_ms, _) => ttl("mutations.ttl_ms", ttl_ms.unwrap_or(0)),
    }
}

/// Returns the error for an operand of the wrong kind. It names the kind, because the value may be large.
fn wrong_kind(field: &'static str, operand: &value::Value, pattern: &'static str) -> Invalid {
    use value::value::Kind;
    let value = match &operand.kind {
        None => return Invalid::Missing { field },
        Some(Kind::Null(_)) => "null".to_owned(),
        Some(Kind::Bool(flag)) => flag.to_string(),
        Some(Kind::Int(int)) => int.to_string(),
        Some(Kind::Float(float)) => float.to_string(),
        Some(Kind::String(_)) => "a string".to_owned(),
        Some(Kind::Bytes(_)) => "bytes".to_owned(),
        Some(Kind::Json(text)) => text.chars().take(40).collect(),
    };
    Invalid::Pattern { field, value, pattern }
}

fn finite_number(operand: &value::Value) -> Result<(), Invalid> {
    use value::value::Kind;
    match operand.kind {
        Some(Kind::Int(_)) => Ok(()),
        Some(Kind::Float(float)) if float.is_finite() => Ok(()),
        _ => Err(wrong_kind("the value of min or max", operand, "a finite number")),
    }
}

/// Checks a merge patch. Its JSON is checked when it is parsed.
fn merge_patch(patch: &value::Value) -> Result<(), Invalid> {
    match &patch.kind {
        Some(value::value::Kind::Json(text)) if text.trim_ascii_start().starts_with('{') => cell_value(patch),
        _ => Err(wrong_kind("the value of a merge patch", patch, "a JSON object")),
    }
}

fn ttl(field: &'static str, ttl_ms: u64) -> Result<(), Invalid> {
    if ttl_ms > TTL_MS_MAX {
        return Err(Invalid::TooLarge { field, value: ttl_ms, max: TTL_MS_MAX });
    }
    Ok(())
}

/// Checks a family's declaration.
pub fn family(family: &value::FamilyDefinition) -> Result<(), Invalid> {
    text("family.name", &family.name, FAMILY_BYTES_MAX)?;
    if !(1..=CELL_VERSIONS_MAX).contains(&family.versions_max) {
        let value = family.versions_max.to_string();
        return Err(Invalid::Pattern { field: "family.versions_max", value, pattern: "1 to 100" });
    }
    if value::ValueKind::try_from(family.kind).is_err() {
        let value = family.kind.to_string();
        return Err(Invalid::Pattern { field: "family.kind", value, pattern: "a value of ValueKind" });
    }
    subscriptions::changes_retention(family.changes_retention_ms)?;
    ttl("family.ttl_ms", family.ttl_ms)
}

/// Checks the name of an event property.
pub fn property_name(name: &str) -> Result<(), Invalid> {
    text("property", name, PROPERTY_NAME_BYTES_MAX)
}

/// Checks a property's declaration.
pub fn property(property: &value::PropertyDefinition) -> Result<(), Invalid> {
    use value::ValueKind::{Any, Bool, Float, Int, String};
    text("property.name", &property.name, PROPERTY_NAME_BYTES_MAX)?;
    match value::ValueKind::try_from(property.kind) {
        Ok(Any | Bool | Int | Float | String) => Ok(()),
        parsed => {
            let value = parsed.map_or_else(|_| property.kind.to_string(), |kind| kind.as_str_name().to_owned());
            Err(Invalid::Pattern { field: "property.kind", value, pattern: "ANY, BOOL, INT, FLOAT or STRING" })
        }
    }
}

/// Checks a scan's filter.
pub fn event_filter(filter: &EventFilter) -> Result<(), Invalid> {
    use data::property_condition::Test;
    let count = |field, count: usize, min, max| {
        let fits = (min..=max).contains(&count);
        if fits { Ok(()) } else { Err(Invalid::Count { field, count, min, max }) }
    };
    count("filter.properties", filter.properties.len(), 0, CONDITIONS_MAX)?;
    for condition in &filter.properties {
        text("filter.properties.name", &condition.name, PROPERTY_NAME_BYTES_MAX)?;
        match &condition.test {
            None => return Err(Invalid::Missing { field: "filter.properties.test" }),
            Some(Test::Exists(_) | Test::Absent(_)) => {}
            Some(Test::AnyOf(any)) => {
                count("filter.properties.any_of", any.values.len(), 1, CONDITION_VALUES_MAX)?;
                any.values.iter().try_for_each(comparable)?;
            }
            Some(
                Test::Equals(value)
                | Test::NotEquals(value)
                | Test::Less(value)
                | Test::AtMost(value)
                | Test::Greater(value)
                | Test::AtLeast(value),
            ) => comparable(value)?,
        }
    }
    Ok(())
}

/// Checks a value that properties are compared with.
fn comparable(value: &value::Value) -> Result<(), Invalid> {
    use value::value::Kind;
    let (field, pattern) = ("filter.properties.value", "null, a bool, an int, a float other than NaN, or a string");
    let refused = |value: &str| Err(Invalid::Pattern { field, value: value.to_owned(), pattern });
    match &value.kind {
        None => Err(Invalid::Missing { field }),
        Some(Kind::Float(float)) if float.is_nan() => refused("NaN"),
        Some(Kind::Bytes(_)) => refused("bytes"),
        Some(Kind::Json(_)) => refused("JSON"),
        Some(Kind::Null(_) | Kind::Bool(_) | Kind::Int(_) | Kind::Float(_) | Kind::String(_)) => Ok(()),
    }
}

/// Checks a scan's projection.
pub fn projection(projection: &Projection) -> Result<(), Invalid> {
    let count = projection.properties.len();
    if count > EVENT_PROPERTIES_MAX {
        return Err(Invalid::Count { field: "projection.properties", count, min: 0, max: EVENT_PROPERTIES_MAX });
    }
    projection.properties.iter().try_for_each(|name| text("projection.properties", name, PROPERTY_NAME_BYTES_MAX))
}

/// Checks a read of one player.
pub fn get(request: &GetRequest) -> Result<(), Invalid> {
    player_id(&request.player_id)?;
    selection(request)
}

/// Checks a read of several players, and returns the cell selection that applies to each.
pub fn get_many(request: &GetManyRequest) -> Result<&GetRequest, Invalid> {
    let count = request.player_ids.len();
    if !(1..=PLAYERS_READ_MAX).contains(&count) {
        return Err(Invalid::Count { field: "player_ids", count, min: 1, max: PLAYERS_READ_MAX });
    }
    request.player_ids.iter().try_for_each(|player| player_id(player))?;
    let of_each = request.of_each.as_ref().ok_or(Invalid::Missing { field: "of_each" })?;
    if !of_each.player_id.is_empty() {
        return Err(Invalid::Together { fields: "of_each.player_id and player_ids" });
    }
    if !of_each.cursor.is_empty() && count > 1 {
        return Err(Invalid::Together { fields: "a cursor and several player_ids" });
    }
    selection(of_each).map(|()| of_each)
}

/// Checks a read's cell selection.
fn selection(request: &GetRequest) -> Result<(), Invalid> {
    // The row's limits bound the memory of a read, but not that of an overflow family.
    if crate::overflow::is_family(&request.family) {
        return Err(Invalid::TooLong { field: "family", bytes: request.family.len(), bytes_max: FAMILY_BYTES_MAX });
    }
    if request.versions > CELL_VERSIONS_MAX {
        let (value, max) = (request.versions.into(), CELL_VERSIONS_MAX.into());
        return Err(Invalid::TooLarge { field: "versions", value, max });
    }
    if !request.cursor.is_empty() && request.cursor_cell().is_none() {
        let value = request.cursor.chars().take(40).collect();
        return Err(Invalid::Pattern { field: "cursor", value, pattern: "that of a read in the same direction" });
    }
    if request.with_row_version && request.as_of != 0 {
        return Err(Invalid::Together { fields: "with_row_version and a read of the past" });
    }
    let given = [!request.qualifier.is_empty(), !request.qualifier_prefix.is_empty(), request.qualifiers.is_some()];
    match given.iter().filter(|given| **given).count() {
        0 => Ok(()),
        1 if request.family.is_empty() => Err(Invalid::Missing { field: "family" }),
        1 => Ok(()),
        _ => Err(Invalid::Together { fields: "several of qualifier, qualifier_prefix and qualifiers" }),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn sample() -> value::Event {
        value::Event { player_id: "p".into(), event_type: "t".into(), ..Default::default() }
    }

    #[test]
    fn limits_hold_at_their_edges() {
        let with = |change: fn(&mut value::Event)| {
            let mut changed = sample();
            change(&mut changed);
            event(&changed)
        };
        assert_eq!(with(|_| ()), Ok(()));
        assert_eq!(with(|e| e.player_id = "é".repeat(128)), Ok(()));
        let too_long = Invalid::TooLong { field: "player_id", bytes: 257, bytes_max: 256 };
        assert_eq!(with(|e| e.player_id = "x".repeat(257)), Err(too_long));
        assert_eq!(with(|e| e.player_id.clear()), Err(Invalid::Empty { field: "player_id", bytes_max: 256 }));
        assert_eq!(with(|e| e.event_time_ms = EVENT_TIME_MS_END - 1), Ok(()));
        assert!(with(|e| e.event_time_ms = EVENT_TIME_MS_END).is_err());
        assert!(with(|e| e.event_time_ms = -1).is_err());
        assert_eq!(with(|e| e.properties = " ".repeat(EVENT_BYTES_MAX - 1)), Ok(()));
        assert!(with(|e| e.properties = " ".repeat(EVENT_BYTES_MAX)).is_err());
    }

    #[test]
    fn a_message_names_field_value_and_limit() {
        let mut wrong = sample();
        wrong.event_time_ms = -5;
        let message = event(&wrong).expect_err("out of range").to_string();
        assert!(message.contains("event_time_ms is -5") && message.contains("7258118400000"), "{message}");
    }

    #[test]
    fn conditions_compare_with_scalars() {
        use data::{PropertyCondition, Values, property_condition::Test};
        use value::{Value, value::Kind};
        let of = |name: &str, test| EventFilter {
            properties: vec![PropertyCondition { name: name.into(), test }],
            ..EventFilter::default()
        };
        let value = |kind| Value { kind: Some(kind) };
        let any = |count| Some(Test::AnyOf(Values { values: vec![value(Kind::Int(1)); count] }));
        assert_eq!(event_filter(&of("x", Some(Test::Equals(value(Kind::Float(1.5)))))), Ok(()));
        assert_eq!(event_filter(&of("x", any(1_000))), Ok(()));
        for invalid in [
            of("", any(1)),
            of("x", None),
            of("x", any(0)),
            of("x", any(1_001)),
            of("x", Some(Test::Less(value(Kind::Float(f64::NAN))))),
            of("x", Some(Test::Equals(value(Kind::Json("[]".into()))))),
            of("x", Some(Test::Greater(Value::default()))),
            EventFilter { properties: vec![PropertyCondition::default(); 101], ..EventFilter::default() },
        ] {
            assert!(event_filter(&invalid).is_err(), "{invalid:?}");
        }
        assert!(projection(&Projection { properties: vec!["x".into(); 257] }).is_err());
    }

    #[test]
    fn mutations_accept_only_the_fields_of_their_kind() {
        use value::{IntRange, Mutation, Null, Precondition, Value, mutation::Change, precondition::Test, value::Kind};
        let int = Value { kind: Some(Kind::Int(1)) };
        let null = i32::from(Null::Null);
        let mutation_of = |family: &str, qualifier: &str, change| Mutation {
            family: family.to_owned(),
            qualifier: qualifier.to_owned(),
            change: Some(change),
            ..Mutation::default()
        };
        let of =
            |mutation| MutateRequest { player_id: "p".into(), mutations: vec![mutation], ..MutateRequest::default() };
        let put = || of(mutation_of("s", "x", Change::Put(int.clone())));
        for valid in [
            put(),
            of(mutation_of("", "", Change::DeleteRow(null))),
            of(mutation_of("s", "", Change::DeleteFamily(null))),
            of(Mutation { ttl_ms: Some(TTL_MS_MAX), ..mutation_of("s", "x", Change::Put(int.clone())) }),
            MutateRequest { mutations: vec![], events: vec![sample()], ..put() },
        ] {
            assert_eq!(change(&valid), Ok(()), "{valid:?}");
        }
        let test = |family: &str, test| {
            let qualifier = family.to_owned();
            let condition = Precondition { family: family.to_owned(), qualifier, test };
            MutateRequest { preconditions: vec![condition], ..put() }
        };
        assert_eq!(change(&test("", Some(Test::Version(3)))), Ok(()));
        let range = |min, max| Some(Test::Within(IntRange { min: Some(min), max: Some(max) }));
        assert_eq!(change(&test("s", range(3, 3))), Ok(()));
        let bounded = Mutation { floor: Some(1), ceiling: Some(0), ..mutation_of("s", "x", Change::Increment(1)) };
        let other = value::Event { player_id: "q".into(), ..sample() };
        for invalid in [
            of(mutation_of("s", "", Change::Put(int.clone()))),
            of(mutation_of("s", "x", Change::DeleteFamily(null))),
            of(mutation_of("s", "", Change::DeleteRow(null))),
            of(Mutation { change: None, ..mutation_of("s", "x", Change::Delete(null)) }),
            of(mutation_of("s", "x", Change::Append(value::ListAppend::default()))),
            of(bounded),
            of(Mutation { floor: Some(0), ..mutation_of("s", "x", Change::Put(int.clone())) }),
            of(Mutation { ceiling: Some(0), ..mutation_of("s", "x", Change::Delete(null)) }),
            of(Mutation { ttl_ms: Some(1), ..mutation_of("s", "x", Change::Delete(null)) }),
            of(Mutation { ttl_ms: Some(TTL_MS_MAX + 1), ..mutation_of("s", "x", Change::Put(int.clone())) }),
            MutateRequest { mutations: vec![], ..put() },
            MutateRequest { events: vec![other], ..put() },
            test("", Some(Test::Equals(int.clone()))),
            test("", range(0, 1)),
            test("s", range(1, 0)),
            test("s", None),
        ] {
            assert!(change(&invalid).is_err(), "{invalid:?}");
        }
    }

    #[test]
    fn operands_clamps_and_expiry_times_are_checked() {
        use value::{Mutation, Value, value::Kind};
        let of =
            |change| Mutation { family: "s".into(), qualifier: "x".into(), change: Some(change), ..Default::default() };
        let operand = |kind| Value { kind: Some(kind) };
        let add = || of(Change::Increment(1));
        for valid in [
            of(Change::Min(operand(Kind::Float(1.5)))),
            of(Change::MergePatch(operand(Kind::Json(" {}".into())))),
            Mutation { clamp: true, floor: Some(0), ..add() },
            Mutation { keep_expiry: true, expires_at_ms: Some(EXPIRES_AT_MS_MIN), ..add() },
        ] {
            assert_eq!(mutation(&valid), Ok(()), "{valid:?}");
        }
        for (invalid, message) in [
            (of(Change::Max(operand(Kind::Float(f64::NAN)))), "expected a finite number"),
            (of(Change::Min(operand(Kind::String("1".into())))), "expected a finite number"),
            (of(Change::MergePatch(operand(Kind::Json("[]".into())))), "expected a JSON object"),
            (Mutation { clamp: true, ..add() }, "without floor or ceiling"),
            (Mutation { expires_at_ms: Some(1_800_000_000), ..add() }, "Unix milliseconds"),
            (Mutation { expires_at_ms: Some(u64::MAX), ..add() }, "Unix milliseconds"),
            (Mutation { expires_at_ms: Some(EXPIRES_AT_MS_MIN), ttl_ms: Some(1), ..add() }, "at most one"),
            (Mutation { keep_expiry: true, ..of(Change::Delete(0)) }, "no value for a delete"),
        ] {
            let error = mutation(&invalid).expect_err(message).to_string();
            assert!(error.contains(message), "{error}");
        }
    }

    #[test]
    fn a_transaction_holds_256_players_with_8_writes_each() {
        let of = |players: usize, writes: usize| {
            let write = |number: usize| {
                let player_id = format!("p{}", number % players);
                let events = vec![value::Event { player_id: player_id.clone(), ..sample() }];
                value::PlayerWrite { player_id, events, ..Default::default() }
            };
            TransactRequest { writes: (0..writes).map(write).collect(), ..Default::default() }
        };
        assert_eq!(transaction(&of(256, 2_048)), Ok(()));
        assert_eq!(transaction(&TransactRequest { source: true, sinks: vec!["gold".into()], ..of(1, 1) }), Ok(()));
        for invalid in [
            of(257, 257),
            of(256, 2_049),
            TransactRequest { source: true, sources: vec!["gold".into()], ..of(1, 1) },
            TransactRequest { sinks: vec![String::new()], ..of(1, 1) },
        ] {
            assert!(transaction(&invalid).is_err());
        }
    }

    #[test]
    fn event_retention_is_at_least_one_second() {
        assert!([0, 1_000, TTL_MS_MAX].into_iter().all(|ms| events_retention(ms).is_ok()));
        assert!([1, 999, TTL_MS_MAX + 1].into_iter().all(|ms| events_retention(ms).is_err()));
        assert!([0, 1_000, EVENT_ID_WINDOW_MS_MAX].into_iter().all(|ms| event_id_window(ms).is_ok()));
        assert!([1, 999, EVENT_ID_WINDOW_MS_MAX + 1].into_iter().all(|ms| event_id_window(ms).is_err()));
    }

    #[test]
    fn game_names_are_lowercase_identifiers() {
        assert_eq!(game_name("sc2"), Ok(()));
        for wrong in ["", "2sc", "Sc2", "a-b", "a b", "é"] {
            assert!(game_name(wrong).is_err(), "{wrong:?} passed");
        }
    }
}
