//! The schemas of responses whose JSON another crate encodes, because the command line or a sink shows the same form.
//!
//! They deny unknown fields, so the test of the document fails when such a form gains a member.

#![expect(dead_code, reason = "only the schemas are used")]

use schemars::JsonSchema;
use serde_json::{Map, Value};

use crate::{
    leaderboards::management::{ModeJson, OrderJson, PeriodJson},
    value::{Encoded, Version},
};

#[derive(JsonSchema)]
#[schemars(deny_unknown_fields)]
pub(crate) struct StateChange {
    player_id: String,
    #[schemars(extend("enum" = ["put", "delete", "expiry", "erasure", "snapshot"]))]
    kind: String,
    /// Absent in an erasure.
    #[serde(skip_serializing_if = "Option::is_none")]
    family: Option<String>,
    /// Absent in an erasure.
    #[serde(skip_serializing_if = "Option::is_none")]
    qualifier: Option<String>,
    /// Absent if the cell did not exist.
    #[serde(skip_serializing_if = "Option::is_none")]
    old_value: Option<Encoded>,
    /// Only in a put or a snapshot.
    #[serde(skip_serializing_if = "Option::is_none")]
    new_value: Option<Encoded>,
    expires_ms: Option<i64>,
    version: Version,
    /// Increases with each change of a player.
    seq: i64,
}

#[derive(JsonSchema)]
#[schemars(deny_unknown_fields)]
pub(crate) struct IndexStatus {
    name: String,
    columns: Vec<StoredIndexColumn>,
    unique: bool,
    ignore_case: bool,
    id_prefix: Option<String>,
    /// False while the index is being built from the existing cells.
    ready: bool,
    /// Up to 10 pairs of entries with equal values, which keep a unique index from becoming ready.
    duplicates: Vec<Vec<DuplicateEntry>>,
}

#[derive(JsonSchema)]
#[schemars(deny_unknown_fields)]
struct StoredIndexColumn {
    family: String,
    qualifier: Option<String>,
    path: Vec<String>,
}

#[derive(JsonSchema)]
#[schemars(deny_unknown_fields)]
struct DuplicateEntry {
    player_id: String,
    qualifier: Option<String>,
}

#[derive(JsonSchema)]
#[schemars(deny_unknown_fields)]
pub(crate) struct LeaderboardStatus {
    name: String,
    family: String,
    qualifier: Option<String>,
    mode: Option<ModeJson>,
    order: Option<OrderJson>,
    period: Option<PeriodJson>,
    season_start_ms: Option<i64>,
    season_length_ms: Option<i64>,
    #[schemars(range(max = galoo_proto::leaderboard::PERIODS_RETAINED_MAX))]
    periods_retained: Option<u32>,
    partition_family: Option<String>,
    partition_qualifier: Option<String>,
    partition_by_qualifier: bool,
    metadata_family: Option<String>,
    metadata_qualifier: Option<String>,
    end_events: bool,
    /// False while it is being built from the existing cells. Reads then fail.
    ready: bool,
    /// Only after a declaration: whether the leaderboard is new.
    #[serde(skip_serializing_if = "Option::is_none")]
    created: Option<bool>,
}

#[derive(JsonSchema)]
#[schemars(deny_unknown_fields)]
pub(crate) struct SqlResponse {
    columns: Vec<SqlColumn>,
    /// Booleans, numbers, JSON and arrays are JSON values, timestamps are ISO 8601 strings, and other types are
    /// PostgreSQL's text.
    #[schemars(extend("items" = {"type": "array", "items": {}}))]
    rows: Vec<Vec<Value>>,
    /// Warnings about events that an `UPDATE` or `DELETE` skipped, properties without values, and values of the wrong
    /// type that a rollup or view read as null.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    warnings: Vec<String>,
}

#[derive(JsonSchema)]
#[schemars(deny_unknown_fields)]
struct SqlColumn {
    name: String,
    /// PostgreSQL's name of the type.
    r#type: String,
}

#[derive(JsonSchema)]
#[schemars(deny_unknown_fields)]
pub(crate) struct BucketMessage {
    bucket_ms: i64,
    /// All rows of the bucket, by column name.
    rows: Vec<Map<String, Value>>,
}
