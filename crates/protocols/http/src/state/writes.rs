//! The JSON form of mutations, preconditions and transactions.
//!
//! A field that its `op` does not use is an error, because the client expects it to have an effect. The node checks the
//! remaining rules.

use galoo_proto::{
    data::TransactRequest,
    limits::{
        BATCH_EVENTS_MAX, EVENT_TIME_MS_END, EXPIRES_AT_MS_MIN, FAMILY_BYTES_MAX, INVARIANTS_MAX, MUTATIONS_MAX,
        QUALIFIER_BYTES_MAX, TRANSACTION_WRITES_MAX, TTL_MS_MAX,
    },
    value::{
        IntRange, ListAppend, Mutation, PlayerWrite, Precondition, RowGuard, Value, mutation::Change,
        precondition::Test,
    },
};
use schemars::{JsonSchema, Schema};
use serde::Deserialize;
use serde_json::json;

use crate::{
    error::ApiError,
    events::parse::EventJson,
    json::{self, List, PlayerId},
    openapi::Union,
    value::{self, Given, UNIT, Version},
};

type InvariantNames = List<String, INVARIANTS_MAX>;

/// It needs at least one precondition, mutation or event.
#[derive(Deserialize, JsonSchema)]
#[serde(deny_unknown_fields, rename = "MutateRequest")]
pub(super) struct MutateJson<'a> {
    #[serde(default, borrow)]
    preconditions: List<PreconditionJson<'a>, MUTATIONS_MAX>,
    #[serde(default, borrow)]
    mutations: List<MutationJson<'a>, MUTATIONS_MAX>,
    #[serde(default, borrow)]
    events: List<EventJson<'a>, BATCH_EVENTS_MAX>,
    /// Lets conserved sums grow.
    source: Option<bool>,
    /// Lets conserved sums shrink.
    sink: Option<bool>,
    /// Lets only the sums of these invariants grow.
    #[serde(default)]
    sources: InvariantNames,
    /// Lets only the sums of these invariants shrink.
    #[serde(default)]
    sinks: InvariantNames,
}

#[derive(Deserialize, JsonSchema)]
#[serde(deny_unknown_fields, rename = "TransactionRequest")]
pub(super) struct TransactionJson<'a> {
    /// Writes to at most 256 players.
    #[serde(borrow)]
    #[schemars(length(min = 1))]
    writes: List<WriteJson<'a>, TRANSACTION_WRITES_MAX>,
    /// Lets conserved sums grow.
    source: Option<bool>,
    /// Lets conserved sums shrink.
    sink: Option<bool>,
    /// Lets only the sums of these invariants grow.
    #[serde(default)]
    sources: InvariantNames,
    /// Lets only the sums of these invariants shrink.
    #[serde(default)]
    sinks: InvariantNames,
}

/// It needs at least one precondition, mutation or event.
#[derive(Deserialize, JsonSchema)]
#[serde(deny_unknown_fields, rename = "Write")]
struct WriteJson<'a> {
    player_id: PlayerId,
    #[serde(default, borrow)]
    preconditions: List<PreconditionJson<'a>, MUTATIONS_MAX>,
    #[serde(default, borrow)]
    mutations: List<MutationJson<'a>, MUTATIONS_MAX>,
    #[serde(default, borrow)]
    events: List<EventJson<'a>, BATCH_EVENTS_MAX>,
}

/// A change of a cell, a family or the row.
#[derive(Deserialize, JsonSchema)]
#[serde(deny_unknown_fields, rename = "Mutation")]
#[schemars(transform = mutation_forms)]
struct MutationJson<'a> {
    op: MutationOp,
    #[schemars(length(min = 1, max = FAMILY_BYTES_MAX))]
    family: Option<String>,
    #[schemars(length(min = 1, max = QUALIFIER_BYTES_MAX))]
    qualifier: Option<String>,
    #[serde(default, borrow, deserialize_with = "json::present")]
    value: Option<Given<'a>>,
    #[serde(default, deserialize_with = "value::integer")]
    floor: Option<i64>,
    #[serde(default, deserialize_with = "value::integer")]
    ceiling: Option<i64>,
    /// Stops at a bound instead of failing.
    clamp: Option<bool>,
    /// The cell's time to live.
    #[serde(default, deserialize_with = "value::integer")]
    #[schemars(range(max = TTL_MS_MAX))]
    ttl_ms: Option<u64>,
    /// The expiry time, instead of `ttl_ms`.
    #[serde(default, deserialize_with = "value::integer")]
    #[schemars(range(min = EXPIRES_AT_MS_MIN, max = EVENT_TIME_MS_END - 1))]
    expires_at_ms: Option<u64>,
    /// An existing cell keeps its expiry, which a mutation otherwise replaces.
    keep_expiry: Option<bool>,
    #[serde(default, deserialize_with = "value::integer")]
    max_elements: Option<u32>,
}

#[derive(Deserialize, JsonSchema)]
#[serde(rename_all = "snake_case")]
#[schemars(inline)]
enum MutationOp {
    Put,
    Delete,
    Increment,
    Min,
    Max,
    MergePatch,
    Append,
    SetAdd,
    SetRemove,
    DeleteFamily,
    DeleteRow,
}

/// Without `family` and `qualifier`, it tests the whole row. `min` and `max` are inclusive.
#[derive(Deserialize, JsonSchema)]
#[serde(deny_unknown_fields, rename = "Precondition")]
#[schemars(transform = precondition_forms)]
struct PreconditionJson<'a> {
    op: PreconditionOp,
    #[schemars(length(min = 1, max = FAMILY_BYTES_MAX))]
    family: Option<String>,
    #[schemars(length(min = 1, max = QUALIFIER_BYTES_MAX))]
    qualifier: Option<String>,
    #[serde(default, borrow, deserialize_with = "json::present")]
    value: Option<Given<'a>>,
    #[schemars(with = "Option<Version>")]
    version: Option<String>,
    /// A player's `guard` from a read.
    #[schemars(regex(pattern = "^[0-9]{1,19}@[0-9]{1,19}$"))]
    guard: Option<String>,
    #[serde(default, deserialize_with = "value::integer")]
    min: Option<i64>,
    #[serde(default, deserialize_with = "value::integer")]
    max: Option<i64>,
}

#[derive(Deserialize, JsonSchema)]
#[serde(rename_all = "snake_case")]
#[schemars(inline)]
enum PreconditionOp {
    Equals,
    Absent,
    Exists,
    Version,
    Guard,
    Within,
}

fn mutation_forms(schema: &mut Schema) {
    let (cell, expiry) = (["family", "qualifier", "value"], ["ttl_ms", "expires_at_ms", "keep_expiry"]);
    Union::of(schema, "op")
        .or("ValueMutation", &["put", "set_add", "set_remove", "min", "max", "merge_patch"], &cell, &expiry)
        .or("IncrementMutation", &["increment"], &cell, &[["floor", "ceiling", "clamp"], expiry].concat())
        .with_value(json!({"type": "integer", "format": "int64"}))
        .or("AppendMutation", &["append"], &cell, &[&["max_elements"][..], &expiry].concat())
        .or("DeleteMutation", &["delete"], &cell[..2], &[])
        .or("DeleteFamilyMutation", &["delete_family"], &["family"], &[])
        .or("DeleteRowMutation", &["delete_row"], &[], &[])
        .discriminate();
}

fn precondition_forms(schema: &mut Schema) {
    let cell = ["family", "qualifier"];
    Union::of(schema, "op")
        .or("EqualsPrecondition", &["equals"], &["family", "qualifier", "value"], &[])
        .or("WithinPrecondition", &["within"], &cell, &["min", "max"])
        .or("PresencePrecondition", &["absent", "exists"], &[], &cell)
        .or("VersionPrecondition", &["version"], &["version"], &cell)
        .or("GuardPrecondition", &["guard"], &["guard"], &[])
        .discriminate();
}

pub(super) const MUTATION_EXAMPLES: [&str; 4] = [
    r#"{"mutations": [{"op": "put", "family": "wallet", "qualifier": "gold", "value": 100},
        {"op": "put", "family": "scores", "qualifier": "arena", "value": 120}]}"#,
    r#"{"mutations": [{"op": "min", "family": "stats", "qualifier": "lap", "value": 31.5},
        {"op": "increment", "family": "stats", "qualifier": "energy", "value": 30, "ceiling": 20, "clamp": true},
        {"op": "merge_patch", "family": "stats", "qualifier": "options", "value": {"music": false}}]}"#,
    r#"{"preconditions": [{"op": "within", "family": "wallet", "qualifier": "gold", "min": 10}],
        "mutations": [{"op": "increment", "family": "wallet", "qualifier": "gold", "value": -10, "keep_expiry": true},
            {"op": "set_add", "family": "items", "qualifier": "owned", "value": "sword", "ttl_ms": 86400000},
            {"op": "append", "family": "items", "qualifier": "recent", "value": "sword", "max_elements": 20}],
        "events": [{"event_type": "purchase"}], "sink": true}"#,
    r#"{"preconditions": [{"op": "exists"}, {"op": "version", "family": "quests", "qualifier": "open", "version": "0"}],
        "mutations": [{"op": "delete", "family": "items", "qualifier": "owned"},
            {"op": "delete_family", "family": "quests"}]}"#,
];

pub(super) const TRANSACTION_EXAMPLE: &str = r#"{"writes": [
    {"player_id": "ann",
        "mutations": [{"op": "increment", "family": "wallet", "qualifier": "gold", "value": -30, "floor": 0}]},
    {"player_id": "bob", "events": [{"event_type": "gift"}],
        "mutations": [{"op": "increment", "family": "wallet", "qualifier": "gold", "value": 30}]}]}"#;

/// Parses the body of a mutation of one player.
pub(super) fn mutation_request(game: String, player: String, body: &[u8]) -> Result<TransactRequest, ApiError> {
    let MutateJson { preconditions, mutations, events, source, sink, sources, sinks } = json::parse(body)?;
    let writes = vec![write(WriteJson { player_id: PlayerId(player), preconditions, mutations, events })?];
    request(game, writes, (source, sources), (sink, sinks))
}

/// Parses the body of a transaction.
pub(super) fn transaction_request(game: String, body: &[u8]) -> Result<TransactRequest, ApiError> {
    let TransactionJson { writes, source, sink, sources, sinks } = json::parse(body)?;
    request(game, writes.convert("writes", write)?, (source, sources), (sink, sinks))
}

fn request(
    game: String,
    writes: Vec<PlayerWrite>,
    (source, sources): (Option<bool>, InvariantNames),
    (sink, sinks): (Option<bool>, InvariantNames),
) -> Result<TransactRequest, ApiError> {
    Ok(TransactRequest {
        game,
        writes,
        source: source.unwrap_or_default(),
        sink: sink.unwrap_or_default(),
        sources: sources.into_vec("sources")?,
        sinks: sinks.into_vec("sinks")?,
        ..TransactRequest::default()
    })
}

fn write(given: WriteJson<'_>) -> Result<PlayerWrite, ApiError> {
    let player_id = given.player_id.0;
    Ok(PlayerWrite {
        preconditions: given.preconditions.convert("preconditions", precondition)?,
        mutations: given.mutations.convert("mutations", mutation)?,
        events: given.events.convert("events", |event| event.into_event(Some(player_id.as_str())))?,
        player_id,
    })
}

/// Takes the field `value`, which must be present.
fn take_value(field: &mut Option<Given<'_>>) -> Result<Value, ApiError> {
    field.take().ok_or_else(|| ApiError::invalid("value is missing"))?.decode()
}

/// Fails if `value` or one of the other fields is still set after its `op` has taken the fields that it uses.
fn check_unused(value: Option<Given<'_>>, others: &[(&str, bool)]) -> Result<(), ApiError> {
    let value = [("value", value.is_some_and(|raw| !raw.is_null()))];
    match value.iter().chain(others).find(|(_, is_set)| *is_set) {
        Some((name, _)) => Err(ApiError::invalid(format!("{name} does not apply to this op"))),
        None => Ok(()),
    }
}

fn mutation(mut given: MutationJson<'_>) -> Result<Mutation, ApiError> {
    let change = match given.op {
        MutationOp::Put => Change::Put(take_value(&mut given.value)?),
        MutationOp::Increment => match take_value(&mut given.value)?.as_integer() {
            Some(amount) => Change::Increment(amount),
            None => return Err(ApiError::invalid("the value of an increment must be an integer")),
        },
        MutationOp::Min => Change::Min(take_value(&mut given.value)?),
        MutationOp::Max => Change::Max(take_value(&mut given.value)?),
        MutationOp::MergePatch => Change::MergePatch(take_value(&mut given.value)?),
        MutationOp::Append => Change::Append(ListAppend {
            value: Some(take_value(&mut given.value)?),
            elements_max: given.max_elements.take().unwrap_or_default(),
        }),
        MutationOp::SetAdd => Change::SetAdd(take_value(&mut given.value)?),
        MutationOp::SetRemove => Change::SetRemove(take_value(&mut given.value)?),
        MutationOp::Delete => Change::Delete(UNIT),
        MutationOp::DeleteFamily => Change::DeleteFamily(UNIT),
        MutationOp::DeleteRow => Change::DeleteRow(UNIT),
    };
    check_unused(given.value, &[("max_elements", given.max_elements.is_some())])?;
    Ok(Mutation {
        family: given.family.unwrap_or_default(),
        qualifier: given.qualifier.unwrap_or_default(),
        change: Some(change),
        floor: given.floor,
        ceiling: given.ceiling,
        clamp: given.clamp.unwrap_or_default(),
        ttl_ms: given.ttl_ms,
        expires_at_ms: given.expires_at_ms,
        keep_expiry: given.keep_expiry.unwrap_or_default(),
        ..Mutation::default()
    })
}

fn precondition(mut given: PreconditionJson<'_>) -> Result<Precondition, ApiError> {
    let test = match given.op {
        PreconditionOp::Equals => Test::Equals(take_value(&mut given.value)?),
        PreconditionOp::Absent => Test::Absent(UNIT),
        PreconditionOp::Exists => Test::Exists(UNIT),
        PreconditionOp::Version => {
            let version = given.version.take().and_then(|text| text.parse::<u64>().ok());
            Test::Version(version.ok_or_else(|| ApiError::invalid("version must be a string of decimal digits"))?)
        }
        PreconditionOp::Guard => {
            let parse = |text: String| {
                let (last_write, expires_ms) = text.split_once('@')?;
                Some(RowGuard { last_write: last_write.parse().ok()?, expires_ms: expires_ms.parse().ok()? })
            };
            let guard = given.guard.take().and_then(parse);
            Test::Guard(guard.ok_or_else(|| ApiError::invalid("guard must be the text that a read has returned"))?)
        }
        PreconditionOp::Within => Test::Within(IntRange { min: given.min.take(), max: given.max.take() }),
    };
    let others = [
        ("version", given.version.is_some()),
        ("guard", given.guard.is_some()),
        ("min", given.min.is_some()),
        ("max", given.max.is_some()),
    ];
    check_unused(given.value, &others)?;
    let (family, qualifier) = (given.family.unwrap_or_default(), given.qualifier.unwrap_or_default());
    Ok(Precondition { family, qualifier, test: Some(test) })
}
