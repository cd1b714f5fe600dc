//! Reads of a large rollup that is grouped by player, while many events are not materialized.
//!
//! Such a rollup has up to one cell per event, so a partial of all those events could take gigabytes. Cells are ordered
//! by token, so the events are instead folded for one narrow range of tokens at a time, as the read reaches it.

use std::vec;

use galoo_proto::{Seq, TokenRange};

use super::{CellPages, CellRows, Folded, InputCells, Slice, StreamedCells, cache::RollupCache};
use crate::{
    Result,
    rollup::{
        aggregate::{
            cell::{Cell, is_sum},
            partial::Partial,
        },
        maintain::scope::ScopedView,
    },
    scan::EventFilter,
    view::View,
};

/// The approximate number of events that are folded at a time. Their cells take up to about 50 MiB.
const SLICE_EVENTS: u64 = 200_000;

/// Divides `range` into `count` adjacent ranges of about equal length, or into fewer if it has fewer tokens.
pub fn token_slices(range: TokenRange, count: u64) -> Vec<TokenRange> {
    let start = u128::from(range.start);
    let end = if range.end == 0 { 1 << 64 } else { u128::from(range.end) };
    let length = end.saturating_sub(start);
    let count = u128::from(count).min(length).max(1);
    // The end of the ring wraps to 0, which is how a range represents it.
    let bound = |position: u128| (start + length * position / count) as u64;
    (0..count).map(|position| TokenRange { start: bound(position), end: bound(position + 1) }).collect()
}

fn unmaterialized(shard: &ScopedView) -> u64 {
    shard.view.state().last_seq.saturating_sub(shard.watermark.seq)
}

/// Like [`CellRows::open`], for a reader that ignores sum cells.
pub(super) fn open(views: &[View], slice: &Slice, more: Partial, cache: &RollupCache) -> Result<CellRows> {
    if !slice.definition.groups_by_player() {
        return CellRows::open(views, slice, more, cache);
    }
    let mut shards = ScopedView::all(views, &slice.definition)?;
    let retained = slice.retained(&shards);
    if shards.iter().map(unmaterialized).sum::<u64>() <= SLICE_EVENTS || cache.merged(&retained, &shards)?.is_some() {
        return CellRows::open(views, slice, more, cache);
    }
    let mut cells = StreamedCells::new(&shards, retained.clone())?;
    cells.add(InputCells::Folded(more.into_sorted().into_iter()))?;
    // A rollup that is grouped by player has no packed cells.
    for shard in &shards {
        cells.add(InputCells::Stored(CellPages::new(&shard.view, &retained)))?;
    }
    shards.sort_by_key(|shard| shard.view.range().start);
    let mut left = Vec::new();
    for (position, shard) in shards.iter().enumerate() {
        let slices = token_slices(shard.view.range(), unmaterialized(shard).div_ceil(SLICE_EVENTS));
        left.extend(slices.into_iter().map(|tokens| (position, tokens)));
    }
    let sliced = SlicedCells { slice: retained, shards, left: left.into_iter(), folded: Vec::new().into_iter() };
    cells.add(InputCells::Sliced(Box::new(sliced)))?;
    Ok(CellRows::Streamed(cells))
}

/// The cells of all shards' unmaterialized events in key order, without sum cells.
pub(super) struct SlicedCells {
    slice: Slice,
    shards: Vec<ScopedView>,
    /// The token ranges that remain, in order, each with the index of its shard.
    left: vec::IntoIter<(usize, TokenRange)>,
    folded: Folded,
}

impl SlicedCells {
    pub(super) fn next(&mut self) -> Result<Option<(Vec<u8>, Cell)>> {
        loop {
            if let Some(cell) = self.folded.find(|(cell_key, _)| !is_sum(cell_key)) {
                return Ok(Some(cell));
            }
            let Some((position, tokens)) = self.left.next() else { return Ok(None) };
            let shard = &self.shards[position];
            let mut cells = Partial::default();
            for source in shard.view.sources_after(Seq(shard.watermark.seq))? {
                let filter = EventFilter { seqs: shard.watermark.seq + 1..=u64::MAX, tokens, ..EventFilter::default() };
                let mut folded = Partial::default();
                folded.fold(&self.slice.definition, &shard.events, &source, filter, usize::MAX)?;
                self.slice.add(&mut cells, &folded);
            }
            self.folded = cells.into_sorted().into_iter();
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn slices_cover_their_range_exactly() {
        assert_eq!(token_slices(TokenRange::FULL, 0), [TokenRange::FULL]);
        assert_eq!(token_slices(TokenRange::FULL, 3), TokenRange::cut(3));
        let range = |start, end| TokenRange { start, end };
        assert_eq!(token_slices(range(5, 7), 9), [range(5, 6), range(6, 7)]);
        assert_eq!(token_slices(range(u64::MAX, 0), 2), [range(u64::MAX, 0)]);
    }
}
