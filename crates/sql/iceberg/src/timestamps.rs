//! Repairs table metadata after a commit by a writer whose clock was ahead.
//!
//! Iceberg rejects a commit that is more than a minute older than the previous one, so a single timestamp in the future
//! would block the table until that time. Continuing from the future timestamp instead would stop snapshots from
//! expiring and break time travel. The next commit therefore resets such timestamps. Sequence numbers, not timestamps,
//! determine the table's contents.

use iceberg::spec::TableMetadata;
use serde_json::Value;

use crate::Result;

/// Timestamps up to this far in the future are ordinary clock skew and stay unchanged. Iceberg tolerates twice as much.
const SKEW_MS_MAX: i64 = 30_000;

/// Parses table metadata, including metadata whose logs are out of order because a writer did not check them.
pub(crate) fn parse(text: &[u8]) -> Result<TableMetadata> {
    serde_json::from_slice(text).or_else(|_| capped(serde_json::from_slice(text)?, i64::MAX))
}

/// Resets the timestamps after `now_ms` to `now_ms`, if any of them exceeds ordinary clock skew.
pub(crate) fn reset_future(metadata: &mut TableMetadata, now_ms: i64) -> Result<()> {
    let snapshots = metadata.snapshots().map(|snapshot| snapshot.timestamp_ms());
    let history = metadata.history().iter().map(|entry| entry.timestamp_ms);
    let versions = metadata.metadata_log().iter().map(|entry| entry.timestamp_ms);
    let newest_ms = snapshots.chain(history).chain(versions).fold(metadata.last_updated_ms(), i64::max);
    if newest_ms > now_ms.saturating_add(SKEW_MS_MAX) {
        tracing::warn!(table = metadata.location(), newest_ms, now_ms, "resetting Iceberg timestamps in the future");
        *metadata = capped(serde_json::to_value(&*metadata)?, now_ms)?;
    }
    Ok(())
}

/// Parses metadata after lowering its timestamps, so that none exceeds `limit_ms`, the last update, or a later entry of
/// the same log. It edits JSON because the `iceberg` crate has no setters for timestamps.
fn capped(mut metadata: Value, limit_ms: i64) -> Result<TableMetadata> {
    let updated_ms = cap(&mut metadata, "last-updated-ms", limit_ms);
    for snapshot in elements(&mut metadata, "snapshots") {
        cap(snapshot, "timestamp-ms", updated_ms);
    }
    for log in ["snapshot-log", "metadata-log"] {
        let mut next_ms = updated_ms;
        for entry in elements(&mut metadata, log).iter_mut().rev() {
            next_ms = cap(entry, "timestamp-ms", next_ms);
        }
    }
    Ok(serde_json::from_slice(&serde_json::to_vec(&metadata)?)?)
}

/// Lowers an object's timestamp to at most `limit_ms` and returns it. Returns `limit_ms` if there is none.
fn cap(object: &mut Value, name: &str, limit_ms: i64) -> i64 {
    let Some(member) = object.get_mut(name) else { return limit_ms };
    let Some(time_ms) = member.as_i64().map(|time_ms| time_ms.min(limit_ms)) else { return limit_ms };
    *member = Value::from(time_ms);
    time_ms
}

fn elements<'a>(object: &'a mut Value, name: &str) -> &'a mut [Value] {
    object.get_mut(name).and_then(Value::as_array_mut).map(Vec::as_mut_slice).unwrap_or_default()
}
