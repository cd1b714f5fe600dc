//! An in-memory index from event time to rows, for segments, whose runs are sorted by player.
//!
//! Without it, a query for a few minutes decodes every timestamp in their window to find one row in thousands.
//! Dashboards run such queries constantly, for the partial bucket before a rollup's first complete one. The index is
//! built for segments that are queried this way repeatedly. It takes slightly more than four bytes per row, and the
//! bits that the row number does not need refine the row's time.

use std::ops::Range;

/// The average number of rows per bucket.
const BUCKET_ROWS: usize = 16;
/// The index serves lookups that match at most about 1 in this many rows. Beyond that, a scan is as fast.
pub(super) const SHARE_MIN: usize = 256;

/// A segment's row numbers, grouped into equal-width time buckets.
#[derive(Debug)]
pub(super) struct TimeIndex {
    /// The minimum and maximum event times.
    times_ms: (i64, i64),
    bucket_ms: u64,
    /// Each bucket's start offset in `rows`, followed by the end of the last bucket.
    starts: Vec<u32>,
    /// Each entry has a row number in its low `row_bits` bits, and the event's sub-bucket in the remaining bits.
    rows: Vec<u32>,
    row_bits: u32,
    part_ms: u64,
}

/// A time's bucket and sub-bucket.
type BucketPosition = (usize, u64);

impl TimeIndex {
    /// Builds the index from each row's event time. There must be fewer than 2^32 rows.
    pub(super) fn new(times: &[i64]) -> Self {
        let first = times.first().copied().unwrap_or(0);
        let times_ms = times.iter().fold((first, first), |(from, to), time| (from.min(*time), to.max(*time)));
        // Use at least two buckets, because the width of one would overflow if times span the full `i64` range.
        let buckets = times.len() / BUCKET_ROWS + 2;
        let bucket_ms = times_ms.1.abs_diff(times_ms.0) / buckets as u64 + 1;
        let row_bits = (usize::BITS - times.len().leading_zeros()).min(u32::BITS);
        let part_ms = (bucket_ms >> (u32::BITS - row_bits)) + 1;
        let starts = vec![0_u32; buckets + 1];
        let mut order = Self { times_ms, bucket_ms, starts, rows: vec![0; times.len()], row_bits, part_ms };
        for time in times {
            let (bucket, _) = order.position(*time);
            order.starts[bucket + 1] += 1;
        }
        for at in 1..=buckets {
            order.starts[at] += order.starts[at - 1];
        }
        let mut next = order.starts.clone();
        for (row, time) in (0..).zip(times) {
            let (bucket, part) = order.position(*time);
            let next = &mut next[bucket];
            order.rows[*next as usize] = (part << row_bits) as u32 | row;
            *next += 1;
        }
        order
    }

    /// Returns a time's position, clamped to the segment's time range.
    fn position(&self, time_ms: i64) -> BucketPosition {
        let (first, last) = self.times_ms;
        let since = time_ms.clamp(first, last).abs_diff(first);
        let bucket = since / self.bucket_ms;
        let part = since % self.bucket_ms / self.part_ms;
        (usize::try_from(bucket).unwrap_or(0), part)
    }

    /// Returns a sorted superset of the rows in `times_ms`, or `None` if too many match for the index to help.
    pub(super) fn rows_in(&self, times_ms: &Range<i64>) -> Option<Vec<usize>> {
        let first = self.position(times_ms.start);
        let last = self.position(times_ms.end.saturating_sub(1));
        let rows_max = self.rows.len() / SHARE_MIN + BUCKET_ROWS;
        let mut found = Vec::new();
        for bucket in first.0..=last.0 {
            let rows = self.rows.get(self.starts[bucket] as usize..self.starts[bucket + 1] as usize)?;
            let parts = rows.iter().map(|row| (u64::from(*row), (bucket, u64::from(*row) >> self.row_bits)));
            let wanted = parts.filter(|(_, position)| (first..=last).contains(position));
            found.extend(wanted.map(|(row, _)| (row & ((1 << self.row_bits) - 1)) as usize));
            if found.len() > rows_max {
                return None;
            }
        }
        found.sort_unstable();
        Some(found)
    }

    /// Returns the size in bytes of an index over `rows` rows.
    pub(super) fn bytes(rows: usize) -> usize {
        size_of::<u32>() * (rows + rows / BUCKET_ROWS + 2)
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    proptest! {
        #[test]
        fn the_time_index_finds_all_rows_in_a_range(
            times in proptest::collection::vec(prop_oneof![-50_000..50_000_i64, any::<i64>()], 0..3_000),
            from in -60_000..60_000_i64,
            length in 0..300_i64,
        ) {
            let (order, wanted) = (TimeIndex::new(&times), from..from + length);
            if let Some(found) = order.rows_in(&wanted) {
                prop_assert!(found.is_sorted() && found.iter().all(|row| *row < times.len()));
                for (row, time) in times.iter().enumerate() {
                    prop_assert!(!wanted.contains(time) || found.binary_search(&row).is_ok());
                }
            }
        }
    }
}
