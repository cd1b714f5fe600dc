//! Decides which old snapshots and metadata files a commit may delete, from the table's Iceberg properties.
//!
//! A property with an invalid value prevents deletion. The `iceberg` crate applies
//! `write.metadata.previous-versions-max`, which selects the metadata files that are old.

use std::collections::HashMap;

/// Whether a commit deletes old metadata files. Default: false.
pub(crate) const DELETE_AFTER_COMMIT: &str = "write.metadata.delete-after-commit.enabled";
/// Whether anything may be expired or deleted. Default: true.
const GC_ENABLED: &str = "gc.enabled";
/// The age at which a snapshot expires, in milliseconds. Default: [`SNAPSHOT_AGE_MS_DEFAULT`].
const SNAPSHOT_AGE: &str = "history.expire.max-snapshot-age-ms";
/// The number of newest snapshots that never expire. Default: 1.
const SNAPSHOTS_MIN: &str = "history.expire.min-snapshots-to-keep";

/// Five days, as in Iceberg. This bounds both time travel and how long a reader can use a snapshot.
const SNAPSHOT_AGE_MS_DEFAULT: u64 = 5 * 86_400_000;
/// Snapshots beyond this number expire at any age, unless the table sets [`SNAPSHOT_AGE`].
const SNAPSHOTS_MAX: usize = 1_000;

type Properties = HashMap<String, String>;

fn is_enabled(properties: &Properties, name: &str, default: bool) -> bool {
    properties.get(name).map_or(default, |value| value.eq_ignore_ascii_case("true"))
}

/// Returns whether a commit deletes the metadata files that have left the table's metadata log.
pub(crate) fn deletes_metadata(properties: &Properties) -> bool {
    is_enabled(properties, GC_ENABLED, true) && is_enabled(properties, DELETE_AFTER_COMMIT, false)
}

/// Returns how many of the oldest snapshots expire. `times_ms` holds the snapshots' timestamps in commit order. The
/// newest snapshot never expires.
pub(crate) fn expired_snapshots(properties: &Properties, times_ms: &[i64], now_ms: i64) -> usize {
    let age_ms = properties.get(SNAPSHOT_AGE).map(|value| value.parse::<u64>()).transpose();
    let retained_min = properties.get(SNAPSHOTS_MIN).map(|value| value.parse::<usize>()).transpose();
    let (true, Ok(age_ms), Ok(retained_min)) = (is_enabled(properties, GC_ENABLED, true), age_ms, retained_min) else {
        return 0;
    };
    let since_ms = now_ms.saturating_sub_unsigned(age_ms.unwrap_or(SNAPSHOT_AGE_MS_DEFAULT));
    let excess = if age_ms.is_none() { times_ms.len().saturating_sub(SNAPSHOTS_MAX) } else { 0 };
    let candidates = times_ms.len().saturating_sub(retained_min.unwrap_or(1).max(1));
    (0..candidates).take_while(|index| *index < excess || times_ms[*index] < since_ms).count()
}
