//! The JSON form of mutations, preconditions and transactions.
//!
//! A field that its `op` does not use is an error, because the client expects it to have an effect. The node checks the
//! remaining rules.

use galoo_proto::{
    data::TransactRequest,
    limits::{BATCH_EVENTS_MAX, INVARIANTS_MAX, MUTATIONS_MAX, TRANSACTION_WRITES_MAX},
    value::{IntRange, ListAppend, Mutation, PlayerWrite, Precondition, Value, mutation::Change, precondition::Test},
};
use serde::Deserialize;
use serde_json::value::RawValue;

use crate::{
    error::ApiError,
    events::parse::EventJson,
    json::{self, List, PlayerId},
    value::{self, UNIT},
};

type InvariantNames = List<String, INVARIANTS_MAX>;

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
struct MutateJson<'a> {
    #[serde(default, borrow)]
    preconditions: List<PreconditionJson<'a>, MUTATIONS_MAX>,
    #[serde(default, borrow)]
    mutations: List<MutationJson<'a>, MUTATIONS_MAX>,
    #[serde(default, borrow)]
    events: List<EventJson<'a>, BATCH_EVENTS_MAX>,
    source: Option<bool>,
    sink: Option<bool>,
    #[serde(default)]
    sources: InvariantNames,
    #[serde(default)]
    sinks: InvariantNames,
}

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
struct TransactionJson<'a> {
    #[serde(borrow)]
    writes: List<WriteJson<'a>, TRANSACTION_WRITES_MAX>,
    source: Option<bool>,
    sink: Option<bool>,
    #[serde(default)]
    sources: InvariantNames,
    #[serde(default)]
    sinks: InvariantNames,
}

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
struct WriteJson<'a> {
    player_id: PlayerId,
    #[serde(default, borrow)]
    preconditions: List<PreconditionJson<'a>, MUTATIONS_MAX>,
    #[serde(default, borrow)]
    mutations: List<MutationJson<'a>, MUTATIONS_MAX>,
    #[serde(default, borrow)]
    events: List<EventJson<'a>, BATCH_EVENTS_MAX>,
}

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
struct MutationJson<'a> {
    op: MutationOp,
    family: Option<String>,
    qualifier: Option<String>,
    #[serde(default, borrow, deserialize_with = "json::present")]
    value: Option<&'a RawValue>,
    #[serde(default, deserialize_with = "value::integer")]
    floor: Option<i64>,
    #[serde(default, deserialize_with = "value::integer")]
    ceiling: Option<i64>,
    clamp: Option<bool>,
    #[serde(default, deserialize_with = "value::integer")]
    ttl_ms: Option<u64>,
    #[serde(default, deserialize_with = "value::integer")]
    expires_at_ms: Option<u64>,
    keep_expiry: Option<bool>,
    #[serde(default, deserialize_with = "value::integer")]
    max_elements: Option<u32>,
}

#[derive(Deserialize)]
#[serde(rename_all = "snake_case")]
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

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
struct PreconditionJson<'a> {
    op: PreconditionOp,
    family: Option<String>,
    qualifier: Option<String>,
    #[serde(default, borrow, deserialize_with = "json::present")]
    value: Option<&'a RawValue>,
    version: Option<String>,
    #[serde(default, deserialize_with = "value::integer")]
    min: Option<i64>,
    #[serde(default, deserialize_with = "value::integer")]
    max: Option<i64>,
}

#[derive(Deserialize)]
#[serde(rename_all = "snake_case")]
enum PreconditionOp {
    Equals,
    Absent,
    Exists,
    Version,
    Within,
}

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
fn take_value(field: &mut Option<&RawValue>) -> Result<Value, ApiError> {
    value::decode(field.take().ok_or_else(|| ApiError::invalid("value is missing"))?)
}

/// Fails if `value` or one of the other fields is still set after its `op` has taken the fields that it uses.
fn check_unused(value: Option<&RawValue>, others: &[(&str, bool)]) -> Result<(), ApiError> {
    let value = [("value", value.is_some_and(|raw| raw.get() != "null"))];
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
        PreconditionOp::Within => Test::Within(IntRange { min: given.min.take(), max: given.max.take() }),
    };
    let others = [("version", given.version.is_some()), ("min", given.min.is_some()), ("max", given.max.is_some())];
    check_unused(given.value, &others)?;
    let (family, qualifier) = (given.family.unwrap_or_default(), given.qualifier.unwrap_or_default());
    Ok(Precondition { family, qualifier, test: Some(test) })
}
