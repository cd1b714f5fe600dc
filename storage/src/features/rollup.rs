//! Rollups: aggregates of a shard's events by time bucket and group, maintained as events are compacted.
//!
//! A rollup stores one **cell** per bucket and group. Its **watermark** is a sequence number: the cells contain exactly
//! the events in the rollup's scope at or below it (INV-S6), less those whose deletion or erasure has been applied
//! ([`maintain::corrections`]). With the policy `keep`, erased players stay counted. [`maintain::materialize`]
//! advances the watermark. Off the apply thread, it **folds** (aggregates) the events of one sealed chunk or segment
//! into in-memory cells, a [`aggregate::partial::Partial`], and merges in the stored cells. Cells and watermark are
//! then written in one batch. Chunks and segments are materialized in sequence order, so a single number describes the
//! progress. A new rollup starts at 0, is backfilled from the oldest segment, and returns correct results in the
//! meantime.
//!
//! A rollup has one to four bucket widths, its **tiers**. Each tier has its own cells and retention
//! ([`maintain::expiry`]). A partial contains only the narrowest tier. Each width is a multiple of the previous one, so
//! wider tiers are derived from the partial, never from another tier's stored cells.
//!
//! A [`read`] combines the cells of one snapshot with partials of the events after the watermark *in that snapshot*.
//! The result equals the same aggregate over the raw events, however late they arrive (P4), except that sketches
//! give estimates. Materialization progress affects only the cost. Cells that have been read stay merged in memory with
//! their own watermarks (`read::merged`), within a byte limit ([`read::cache`]).
//!
//! All merges are independent of order, even if a bucket's number of groups is limited (`aggregate::group_limit`). Old
//! cells are packed many to a row ([`aggregate::packed`]). Adding aggregates creates a new rollup that replaces the old
//! one ([`definition::versions`]), and so does an erasure after a shard split ([`maintain::rebuild`]). Cells are local
//! to each replica and not part of the shard's checksum. [`read::verify`] compares them with the raw events.

pub mod aggregate;
pub(crate) mod apply;
pub mod calendar;
pub mod definition;
pub mod expression;
pub mod maintain;
pub mod read;
pub mod summary;

pub use self::definition::{
    Accuracy, Aggregate, BUCKET_MS_MAX, Definition, Group, InvalidRollup, Nulls, Operand, OutputColumn, Tier, Width,
};

/// The newest format of [`galoo_proto::rollup::Rollup`] that this binary supports. It is used by rollups with an exact
/// count of players or an estimate of other distinct values, and needs cluster version 5.
pub const DISTINCT_VERSION: u32 = 4;
/// The format of other rollups with an [`expression`] or with [`calendar`] buckets.
pub const COMPUTED_VERSION: u32 = 3;
/// The format of other rollups that replace another rollup or have an end time.
pub const FORMAT_VERSION: u32 = 2;
/// The format of rollups that neither replace another rollup nor have an end time.
pub const PLAIN_VERSION: u32 = 1;

/// The origin of all buckets: 2000-01-03, a Monday, so that weekly buckets start on Mondays. For widths that divide a
/// day, it is equivalent to the Unix epoch.
const BUCKET_ORIGIN_MS: i64 = 946_857_600_000;

/// Returns the start of the bucket that contains `at_ms`.
///
/// Buckets are `[start, start + width_ms)` in UTC milliseconds, counted from Monday 2000-01-03 (like TimescaleDB's
/// `time_bucket`). Earlier times round down, not towards zero. `width_ms` must be positive, and `at_ms` must be in the
/// range of event times.
pub fn bucket_start(at_ms: i64, width_ms: i64) -> i64 {
    at_ms - (at_ms - BUCKET_ORIGIN_MS).rem_euclid(width_ms)
}

/// Returns the start of the range `[n * width, (n + 1) * width)` that contains `value`. `width` must be positive.
///
/// Returns `None` if the start is less than `i64::MIN`.
pub fn int_range_start(value: i64, width: i64) -> Option<i64> {
    value.checked_sub(value.rem_euclid(width))
}

/// Returns the number `n` of the range `[n * width, (n + 1) * width)` that contains `value`. `width` must be positive.
///
/// Returns `None` if the magnitude of `n` exceeds 2^53. Beyond that, not every integer is a float, so adjacent ranges
/// would be indistinguishable.
#[expect(clippy::cast_possible_truncation, reason = "it is a whole number within 2^53")]
pub fn float_range(value: f64, width: f64) -> Option<i64> {
    let number = (value / width).floor();
    (number.abs() <= 9_007_199_254_740_992.0).then_some(number as i64)
}

/// Returns the start of the float range with the given number.
#[expect(clippy::cast_precision_loss, reason = "it is a whole number within 2^53")]
pub fn float_range_start(number: i64, width: f64) -> f64 {
    number as f64 * width
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn buckets_align_to_calendar_boundaries() {
        let hour = 3_600_000;
        assert_eq!(bucket_start(0, hour), 0);
        assert_eq!(bucket_start(hour - 1, hour), 0);
        assert_eq!(bucket_start(hour, hour), hour);
        assert_eq!(bucket_start(-1, hour), -hour);
        let week = 7 * 86_400_000;
        // 1970-01-01 was a Thursday: its week began on 1969-12-29.
        assert_eq!(bucket_start(0, week), -3 * 86_400_000);
        assert_eq!(bucket_start(BUCKET_ORIGIN_MS, week), BUCKET_ORIGIN_MS);
    }

    #[test]
    fn ranges_of_numbers_start_at_multiples_of_their_width() {
        for (value, start) in [(0, 0), (9, 0), (10, 10), (-1, -10), (-10, -10), (i64::MAX, 9_223_372_036_854_775_800)] {
            assert_eq!(int_range_start(value, 10), Some(start), "{value}");
        }
        assert_eq!(int_range_start(i64::MIN, 10), None);
        assert_eq!(int_range_start(i64::MIN, 8), Some(i64::MIN));
        for (value, number) in [(0.0, 0), (0.49, 0), (0.5, 1), (-0.1, -1), (1e300, i64::MAX), (f64::MAX, i64::MAX)] {
            let expected = Some(number).filter(|number| *number != i64::MAX);
            assert_eq!(float_range(value, 0.5), expected, "{value}");
        }
        assert_eq!(float_range_start(-1, 0.5), -0.5);
    }
}
