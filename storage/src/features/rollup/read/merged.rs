//! A rollup's cells from all shards of a read snapshot, merged and cached in memory with their own watermarks.
//!
//! The store has one cell per shard, bucket and group, but a result row needs the cells of all shards. They are merged
//! once and then updated without reading the store. Each shard has a watermark, and the cells contain exactly the
//! events with a sequence number at or below it (INV-S6, as in the store). [`Merged::advance`] adds the aggregated
//! events of sealed chunks in sequence order and advances the watermarks.
//!
//! Materialization therefore invalidates nothing. A reader adds the events in its own view that follow these
//! watermarks, regardless of the stored watermark.

use std::{collections::HashMap, ops::Range};

use galoo_proto::Seq;

use super::{Slice, cache::RollupCache};
use crate::{
    Result,
    engine::{Direction, Family},
    key,
    rollup::{
        aggregate::{
            cell::{Cell, bucket_of, cell_bytes},
            packed::PackedCells,
            partial::Partial,
        },
        maintain::{debits::Debits, scope::ScopedView},
    },
    view::Source,
};

/// The merged cells of a range of buckets.
#[derive(Clone)]
pub(in crate::features::rollup) struct Merged {
    slice: Slice,
    /// The watermark of each shard, in the order of the views. The cells contain exactly the events at or below it.
    watermarks: Vec<u64>,
    /// The cells, sorted by key.
    cells: Vec<(Vec<u8>, Cell)>,
    /// The number of stored cells that were read to build this.
    read: u64,
    memory_bytes: usize,
}

impl Merged {
    /// Reads and merges a slice's cells from the store, at the stored watermarks, less their debits. If there are any,
    /// the shards must have materialized all events from before their splits.
    ///
    /// Returns `None` if they use more than `bytes_max`.
    pub(in crate::features::rollup) fn read(
        slice: Slice,
        shards: &[ScopedView],
        bytes_max: usize,
    ) -> Result<Option<Self>> {
        let definition = &slice.definition;
        let mut cells: HashMap<Vec<u8>, Cell> = HashMap::new();
        let mut watermarks = Vec::with_capacity(shards.len());
        let mut read = 0;
        let mut memory_bytes = 0;
        let mut add = |cell_key: &[u8], cell: Cell| {
            read += 1;
            match cells.get_mut(cell_key) {
                Some(existing) => {
                    // A set of players grows with every shard.
                    memory_bytes -= cell_bytes(cell_key, existing);
                    existing.merge(&cell);
                    memory_bytes += cell_bytes(cell_key, existing);
                }
                None => {
                    memory_bytes += cell_bytes(cell_key, &cell);
                    cells.insert(cell_key.to_vec(), cell);
                }
            }
            memory_bytes <= bytes_max
        };
        for ScopedView { view, watermark, .. } in shards {
            view.check_cancelled()?;
            watermarks.push(watermark.seq);
            let mut packed = PackedCells::new(view, &slice);
            while let Some((cell_key, cell)) = packed.next()? {
                if !add(&cell_key, slice.keep_parts(&cell_key, cell)) {
                    return Ok(None);
                }
            }
            let range = slice.keys(view);
            let mut rows = view.reader().rows(Family::Rollups, &range.start..&range.end, Direction::Forward)?;
            while let Some((key, value)) = rows.next()? {
                let cell_key = &key[key::ROLLUP_CELL_PREFIX_BYTES..];
                if slice.holds(cell_key) {
                    let cell = Cell::decode(definition.parts_at(cell_key), value)?;
                    if !add(cell_key, slice.keep_parts(cell_key, cell)) {
                        return Ok(None);
                    }
                }
            }
        }
        let mut cells: Vec<_> = cells.into_iter().collect();
        cells.sort_unstable_by(|(left, _), (right, _)| left.cmp(right));
        let mut merged = Self { slice, watermarks, cells, read, memory_bytes };
        merged.bound();
        let mut debits = Debits::read(shards, &merged.slice)?;
        merged.cells.retain_mut(|(cell_key, cell)| debits.apply(cell_key, cell));
        merged.count_bytes();
        Ok(Some(merged).filter(|merged| merged.memory_bytes <= bytes_max))
    }

    fn count_bytes(&mut self) {
        self.memory_bytes = self.cells.iter().map(|(cell_key, cell)| cell_bytes(cell_key, cell)).sum();
    }

    /// Returns the approximate memory usage in bytes.
    pub(in crate::features::rollup) fn memory_bytes(&self) -> usize {
        self.memory_bytes
    }

    /// Returns, for each shard, the sequence number up to which the cells contain its events.
    pub(in crate::features::rollup) fn watermarks(&self) -> &[u64] {
        &self.watermarks
    }

    /// Returns the range of buckets covered.
    pub(in crate::features::rollup) fn buckets_ms(&self) -> &Range<i64> {
        &self.slice.buckets_ms
    }

    /// Returns whether all of `buckets_ms` is covered.
    pub(in crate::features::rollup) fn holds(&self, buckets_ms: &Range<i64>) -> bool {
        self.slice.buckets_ms.start <= buckets_ms.start && buckets_ms.end <= self.slice.buckets_ms.end
    }

    /// Returns the smallest range that contains both `buckets_ms` and the covered buckets.
    pub(in crate::features::rollup) fn with_buckets(&self, buckets_ms: &Range<i64>) -> Range<i64> {
        self.slice.buckets_ms.start.min(buckets_ms.start)..self.slice.buckets_ms.end.max(buckets_ms.end)
    }

    /// Returns whether every view contains all events in the cells. An older view must not see them.
    pub(in crate::features::rollup) fn is_reached_by(&self, shards: &[ScopedView]) -> bool {
        self.watermarks.iter().zip(shards).all(|(watermark, shard)| *watermark <= shard.view.state().last_seq)
    }

    /// Returns whether this covers all buckets of `other` and has more events of some shard.
    pub(in crate::features::rollup) fn is_ahead_of(&self, other: &Self) -> bool {
        self.holds(&other.slice.buckets_ms)
            && self.watermarks.iter().zip(&other.watermarks).any(|(mine, other)| mine > other)
    }

    /// Returns whether only open chunks remain after the watermarks.
    pub(in crate::features::rollup) fn is_complete(&self, shards: &[ScopedView]) -> Result<bool> {
        for (watermark, ScopedView { view, .. }) in self.watermarks.iter().zip(shards) {
            if view.sources_after(Seq(*watermark))?.iter().any(|source| !view.grows(source)) {
                return Ok(false);
            }
        }
        Ok(true)
    }

    /// Returns whether events between these watermarks and the stored ones have been dropped, so that only the stored
    /// cells contain them.
    pub(in crate::features::rollup) fn misses_dropped_events(&self, shards: &[ScopedView]) -> Result<bool> {
        for (mine, ScopedView { view, watermark, .. }) in self.watermarks.iter().zip(shards) {
            let is_materialized = |source: &Source| source.gone() > 0 && source.first_seq().0 <= watermark.seq;
            if *mine < watermark.seq && view.sources_after(Seq(*mine))?.iter().any(is_materialized) {
                return Ok(true);
            }
        }
        Ok(false)
    }

    /// Returns whether rereading the stored cells is cheaper than folding the events by which they are ahead.
    ///
    /// Folding an event costs about as much as reading a cell, and nothing if the event is in a cached partial.
    pub(in crate::features::rollup) fn lags_far(&self, shards: &[ScopedView], cache: &RollupCache) -> Result<bool> {
        let mut ahead = 0;
        for (mine, shard) in self.watermarks.iter().zip(shards).filter(|(mine, shard)| **mine < shard.watermark.seq) {
            let uncached_events = |watermark| cache.uncached_events(&self.slice.definition, shard, watermark);
            ahead += uncached_events(*mine)?.saturating_sub(uncached_events(shard.watermark.seq)?);
        }
        Ok(ahead > self.read.max(self.cells.len() as u64))
    }

    /// Adds all sealed chunks and segments after the watermarks.
    ///
    /// Returns `None` if the cells then use more than `bytes_max`.
    pub(in crate::features::rollup) fn advance(
        mut self,
        shards: &[ScopedView],
        cache: &RollupCache,
        bytes_max: usize,
    ) -> Result<Option<Self>> {
        let mut more = Partial::default();
        for (watermark, shard) in self.watermarks.iter_mut().zip(shards) {
            let view = &shard.view;
            let unmaterialized = shard.view.sources_after(Seq(*watermark))?;
            for source in unmaterialized.iter().take_while(|source| !view.grows(source)) {
                let from = source.first_seq().0.max(*watermark + 1);
                assert!(from == *watermark + 1, "INV-S6: #{from} added to merged cells at watermark {watermark}");
                self.slice.add(&mut more, &*cache.partial(&self.slice.definition, shard, source, from)?);
                more.bound(&self.slice.definition);
                *watermark = source.last_seq().0;
                if more.memory_bytes() > bytes_max {
                    return Ok(None);
                }
            }
        }
        self.add(more);
        Ok(Some(self).filter(|merged| merged.memory_bytes <= bytes_max))
    }

    /// Applies the group limit, merging each bucket's excess groups into its overflow group.
    fn bound(&mut self) {
        if self.slice.definition.groups_max.is_some() {
            let mut cells = Partial::of(std::mem::take(&mut self.cells));
            cells.bound(&self.slice.definition);
            self.cells = cells.into_sorted();
        }
    }

    /// Merges `more` into the cells.
    fn add(&mut self, more: Partial) {
        let mut existing = std::mem::take(&mut self.cells).into_iter().peekable();
        self.cells = Vec::with_capacity(existing.len() + more.len());
        for (cell_key, cell) in more.into_sorted() {
            while let Some(before) = existing.next_if(|(before, _)| *before < cell_key) {
                self.cells.push(before);
            }
            match existing.next_if(|(same, _)| *same == cell_key) {
                Some((cell_key, mut merged)) => {
                    merged.merge(&cell);
                    self.cells.push((cell_key, merged));
                }
                None => self.cells.push((cell_key, cell)),
            }
        }
        self.cells.extend(existing);
        self.bound();
        self.count_bytes();
    }

    /// Returns a range of positions for [`Self::cell`] that contains all cells of the wanted buckets, in key order.
    pub(in crate::features::rollup) fn positions(&self, wanted: &Slice) -> Range<usize> {
        if wanted.definition.groups_by_player() {
            return 0..self.cells.len();
        }
        let first = |from: i64| {
            self.cells.partition_point(|(cell_key, _)| bucket_of(cell_key).is_some_and(|bucket| bucket < from))
        };
        first(wanted.buckets_ms.start)..first(wanted.buckets_ms.end)
    }

    /// Returns the key and the cell at a position.
    pub(in crate::features::rollup) fn cell(&self, position: usize) -> (&[u8], &Cell) {
        let (cell_key, cell) = &self.cells[position];
        (cell_key, cell)
    }
}
