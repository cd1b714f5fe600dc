//! Reads of time ranges that are not aligned to bucket boundaries.
//!
//! At the edges of such a range, a read uses the complete buckets of narrower tiers and aggregates the remaining raw
//! events. The results are merged into the buckets of the requested tier, so the reader sees one rollup of exactly that
//! range.

use std::ops::Range;

use super::{CellRows, Parts, Slice, cache::RollupCache, verify::CELL_BYTES_MAX};
use crate::{
    Error, Result,
    rollup::{
        Definition,
        aggregate::{
            cell::{Cell, widened},
            group_limit,
            partial::Partial,
        },
        bucket_start,
        maintain::fold::fold,
    },
    scan::EventFilter,
    view::View,
};

/// The number of cells read between checks of memory usage.
const COUNTED_CELLS: usize = 65_536;

/// The parts of a time range that lie outside the complete buckets of a tier.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Edges {
    /// Complete buckets of narrower tiers, by tier index.
    buckets: Vec<(usize, Range<i64>)>,
    /// Time ranges that no complete bucket covers, in Unix milliseconds.
    times_ms: Vec<Range<i64>>,
}

impl Edges {
    /// Computes the edges of `time_ms` around `buckets_ms`, the complete buckets of `tier`. `from_ms` holds the first
    /// usable bucket of each tier.
    pub fn around(
        definition: &Definition,
        tier: usize,
        buckets_ms: &Range<i64>,
        time_ms: &Range<i64>,
        from_ms: &[i64],
    ) -> Self {
        let mut edges = Self::default();
        // Cells keyed by player are not ordered by time, so reading a few buckets costs as much as reading all.
        let tier = if definition.groups_by_player() { 0 } else { tier };
        edges.add(definition, tier, time_ms.start..buckets_ms.start, from_ms);
        edges.add(definition, tier, buckets_ms.end..time_ms.end, from_ms);
        edges
    }

    /// Covers `time_ms` with the widest possible buckets of the tiers narrower than `before`.
    fn add(&mut self, definition: &Definition, before: usize, time_ms: Range<i64>, from_ms: &[i64]) {
        if time_ms.is_empty() {
            return;
        }
        for tier in (0..before).rev() {
            let usable_ms = time_ms.start.max(from_ms[tier])..time_ms.end;
            let whole_ms = full_buckets(&usable_ms, definition.tiers[tier].bucket_ms);
            if !whole_ms.is_empty() {
                self.add(definition, tier, time_ms.start..whole_ms.start, from_ms);
                self.add(definition, tier, whole_ms.end..time_ms.end, from_ms);
                self.buckets.push((tier, whole_ms));
                return;
            }
        }
        self.times_ms.push(time_ms);
    }

    /// Estimates the number of raw events to fold, assuming that the events of a chunk or segment are uniformly
    /// distributed over its time range.
    pub fn events(&self, views: &[View]) -> Result<u64> {
        let mut events = 0.0;
        for view in views {
            for source in view.sources()? {
                let (first_ms, last_ms) = source.times();
                for time_ms in &self.times_ms {
                    let from_ms = first_ms.max(time_ms.start);
                    let to_ms = last_ms.min(time_ms.end.saturating_sub(1));
                    if from_ms <= to_ms {
                        let share = (to_ms.abs_diff(from_ms) + 1) as f64 / (last_ms.abs_diff(first_ms) + 1) as f64;
                        events += share * source.rows() as f64;
                    }
                }
            }
        }
        Ok(events as u64)
    }

    /// Returns the cells of the edges, in the buckets of the slice's tier.
    ///
    /// # Errors
    /// Fails if the cells use more than [`CELL_BYTES_MAX`].
    pub(super) fn cells(&self, views: &[View], slice: &Slice, cache: &RollupCache) -> Result<Partial> {
        let mut cells = Partial::default();
        let wider = &slice.definition.tiers[slice.tier];
        for (tier, buckets_ms) in &self.buckets {
            let narrower = Slice { tier: *tier, buckets_ms: buckets_ms.clone(), ..slice.clone() };
            let mut rows = CellRows::open(views, &narrower, Partial::default(), cache)?;
            let mut made = (Vec::new(), Cell::new(&[]));
            let mut read = 0_usize;
            while let Some((cell_key, cell)) = rows.next(&mut made)? {
                group_limit::add_copy(&mut cells.cells, &widened(cell_key, wider), cell);
                read += 1;
                if read.is_multiple_of(COUNTED_CELLS) && cells.memory_bytes() > CELL_BYTES_MAX {
                    return Err(Error::TooManyCells { bytes_max: CELL_BYTES_MAX });
                }
            }
        }
        let needed = Parts::needed(&slice.definition);
        let all = Slice { buckets_ms: i64::MIN..i64::MAX, ..slice.clone() };
        for time_ms in &self.times_ms {
            let filter = EventFilter { time_ms: time_ms.clone(), ..EventFilter::default() };
            for view in views {
                for source in view.sources()? {
                    let mut partial = Partial::default();
                    let rollup = &mut [(slice.definition.as_ref(), &mut partial)];
                    fold(rollup, needed, view, source, filter.clone(), usize::MAX)?;
                    all.add(&mut cells, &partial);
                }
            }
        }
        cells.bound(&slice.definition);
        Ok(cells)
    }
}

/// Removes each bound of `time_ms` that excludes no stored event. For example, a range that ends now becomes unbounded,
/// so it has no partial bucket at its end.
pub fn without_bounds(views: &[View], time_ms: Range<i64>) -> Result<Range<i64>> {
    let mut first_ms = i64::MAX;
    let mut last_ms = i64::MIN;
    for view in views {
        for source in view.sources()?.iter().filter(|source| source.rows() > 0) {
            let (first, last) = source.times();
            (first_ms, last_ms) = (first_ms.min(first), last_ms.max(last));
        }
    }
    let start_ms = if time_ms.start <= first_ms { i64::MIN } else { time_ms.start };
    Ok(start_ms..if time_ms.end > last_ms { i64::MAX } else { time_ms.end })
}

/// Returns the range of buckets that lie entirely within `time_ms`.
pub fn full_buckets(time_ms: &Range<i64>, width_ms: i64) -> Range<i64> {
    let start_ms = match time_ms.start {
        i64::MIN => i64::MIN,
        at => match bucket_start(at, width_ms) {
            start if start == at => start,
            start => start.saturating_add(width_ms),
        },
    };
    start_ms..if time_ms.end == i64::MAX { i64::MAX } else { bucket_start(time_ms.end, width_ms) }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::rollup::definition::Tier;

    #[test]
    fn edges_use_narrower_tiers_and_leave_few_raw_events() {
        let definition = galoo_proto::rollup::Rollup {
            columns: vec![
                galoo_proto::rollup::Column { name: "t".into(), kind: None },
                galoo_proto::rollup::Column {
                    name: "n".into(),
                    kind: Some(galoo_proto::rollup::column::Kind::Aggregate(Default::default())),
                },
            ],
            tiers: vec![galoo_proto::rollup::Tier { bucket_ms: 10, ..Default::default() }],
            ..Default::default()
        };
        let tiers = [10, 100, 1_000].map(Tier::fixed).to_vec();
        let definition = Definition { tiers, ..Definition::parse(&definition).expect("valid") };
        let around = |time_ms: Range<i64>, from_ms: [i64; 3]| {
            let whole_ms = full_buckets(&(time_ms.start.max(from_ms[2])..time_ms.end), 1_000);
            let edges = Edges::around(&definition, 2, &whole_ms, &time_ms, &from_ms);
            let mut covered: Vec<_> = edges.buckets.iter().map(|(_, buckets_ms)| buckets_ms.clone()).collect();
            covered.extend(edges.times_ms.clone());
            covered.push(whole_ms);
            covered.sort_by_key(|range| range.start);
            assert!(covered.windows(2).all(|two| two[0].end == two[1].start), "{covered:?}");
            assert_eq!(covered[0].start..covered[covered.len() - 1].end, time_ms);
            (edges.buckets.len(), edges.times_ms.iter().map(|range| (range.start, range.end)).collect::<Vec<_>>())
        };
        let none = [i64::MIN; 3];
        assert_eq!(around(2_000..5_000, none), (0, vec![]));
        assert_eq!(around(1_785..5_233, none), (4, vec![(1_785, 1_790), (5_230, 5_233)]));
        assert_eq!(around(i64::MIN..5_200, none), (1, vec![]));
        // The narrowest tier has a shorter retention.
        assert_eq!(around(1_785..i64::MAX, [1_900, i64::MIN, i64::MIN]), (1, vec![(1_785, 1_800)]));
    }
}
