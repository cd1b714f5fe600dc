//! Where the events of a time are in a segment, whose rows are in order of player.
//!
//! Whoever asks for an hour of a year would decode all times of the segment to find one in thousands. Segments of which that is asked again
//! get their rows in the order of time, in memory: four bytes and a bit for each, of which those that a row's number does not need say more
//! of its time. Dashboards ask so all the time, for what lies before the first whole bucket of a rollup.

use std::ops::Range;

/// Rows of a bucket, on average.
const BUCKET_ROWS: usize = 16;
/// Rows that are found so are at most this share of all: more are found as fast by looking at all times.
pub(super) const SHARE_MIN: usize = 256;

/// A segment's rows by buckets of time.
#[derive(Debug)]
pub(super) struct TimeIndex {
    /// The first and the last event's.
    times_ms: (i64, i64),
    bucket_ms: u64,
    /// Where each bucket begins in `rows`, and where the last one ends.
    starts: Vec<u32>,
    /// Each a row's number, and above its bits in which part of the bucket the event was.
    rows: Vec<u32>,
    row_bits: u32,
    part_ms: u64,
}

/// Where a time is: its bucket, and in which part of it.
type BucketPosition = (usize, u64);

impl TimeIndex {
    /// Orders rows, of which there are fewer than 2^32.
    pub(super) fn new(times: &[i64]) -> Self {
        let first = times.first().copied().unwrap_or(0);
        let times_ms = times.iter().fold((first, first), |(from, to), time| (from.min(*time), to.max(*time)));
        // One is not enough where times are as far apart as they can be.
        let buckets = times.len() / BUCKET_ROWS + 2;
        let bucket_ms = times_ms.1.abs_diff(times_ms.0) / buckets as u64 + 1;
        let row_bits = (usize::BITS - times.len().leading_zeros()).min(u32::BITS);
        let part_ms = (bucket_ms >> (u32::BITS - row_bits)) + 1;
        let starts = vec![0_u32; buckets + 1];
        let mut order = Self { times_ms, bucket_ms, starts, rows: vec![0; times.len()], row_bits, part_ms };
        for time in times {
            let (bucket, _) = order.place(*time);
            order.starts[bucket + 1] += 1;
        }
        for at in 1..=buckets {
            order.starts[at] += order.starts[at - 1];
        }
        let mut next = order.starts.clone();
        for (row, time) in (0..).zip(times) {
            let (bucket, part) = order.place(*time);
            let next = &mut next[bucket];
            order.rows[*next as usize] = (part << row_bits) as u32 | row;
            *next += 1;
        }
        order
    }

    /// Where a time is; of one before all events the first place, and of one behind them the last.
    fn place(&self, time_ms: i64) -> BucketPosition {
        let (first, last) = self.times_ms;
        let since = time_ms.clamp(first, last).abs_diff(first);
        let (bucket, part) = (since / self.bucket_ms, since % self.bucket_ms / self.part_ms);
        (usize::try_from(bucket).unwrap_or(0), part)
    }

    /// Rows among which are all of a time, in their order; `None` where they are too many to find them so.
    pub(super) fn rows_in(&self, times_ms: &Range<i64>) -> Option<Vec<usize>> {
        let (first, last) = (self.place(times_ms.start), self.place(times_ms.end.saturating_sub(1)));
        let rows_max = self.rows.len() / SHARE_MIN + BUCKET_ROWS;
        let mut found = Vec::new();
        for bucket in first.0..=last.0 {
            let rows = self.rows.get(self.starts[bucket] as usize..self.starts[bucket + 1] as usize)?;
            let parts = rows.iter().map(|row| (u64::from(*row), (bucket, u64::from(*row) >> self.row_bits)));
            let wanted = parts.filter(|(_, place)| (first..=last).contains(place));
            found.extend(wanted.map(|(row, _)| (row & ((1 << self.row_bits) - 1)) as usize));
            if found.len() > rows_max {
                return None;
            }
        }
        found.sort_unstable();
        Some(found)
    }

    /// Bytes that the order of so many rows takes.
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
        fn all_rows_of_a_time_are_found(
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
