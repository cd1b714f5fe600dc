//! Rollup reads: merges the cells of all shards with the events after their watermarks, in cell key order.
//!
//! Two paths produce the same rows. Normally the cells of all shards are cached in merged form (`merged`), and a read
//! adds only the events after the *cached* watermarks, which are those in the open chunks. If the rollup has too many
//! cells to cache, or the view is older than the cached cells, the read streams each shard's cells from the store page
//! by page and adds the events after the *stored* watermarks.

pub mod cache;
mod edges;
pub(super) mod merged;
mod player;
pub mod remote;
pub mod sliced;
pub mod verify;
pub mod warm;

use std::{
    borrow::Cow,
    cmp::{Ordering, Reverse},
    collections::{BinaryHeap, VecDeque},
    ops::Range,
    sync::Arc,
    time::Instant,
    vec,
};

use galoo_proto::limits::ROLLUP_COLUMNS_MAX;

use self::{cache::RollupCache, merged::Merged, verify::equal_from};
pub use self::{
    edges::{Edges, full_buckets, without_bounds},
    player::PlayerRows,
};
use super::{
    Definition,
    aggregate::{
        accumulator::{Accumulator, SumTooLarge},
        cell::{Cell, Value, bucket_key, bucket_of, groups_of, is_other, is_sum, widened},
        group_limit::add,
        packed::PackedCells,
        partial::Partial,
    },
    definition::Part,
    maintain::{debits::Debits, scope::ScopedView},
};
use crate::{
    Error, Result,
    engine::{Direction, Family},
    key,
    view::View,
};

/// The number of cells read from a shard at a time.
const PAGE_CELLS: usize = 4_096;
/// The encoded size at which a page ends early, because a set of players can take megabytes.
const PAGE_BYTES: usize = 1 << 20;

/// The set of cell parts that a read needs, as a bit mask of their indexes in the definition.
///
/// Large parts that are not needed are dropped as soon as a cell is read, so that a dashboard's cells fit in memory: a
/// count takes a few bytes, but a set of players takes kilobytes or more. Small parts are always kept, so that most
/// reads share the same cached cells.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub struct Parts(u64);

// Each aggregate has at most one part, so the mask has enough bits.
const _: () = assert!(ROLLUP_COLUMNS_MAX <= u64::BITS as usize);

impl Parts {
    /// All parts.
    pub const ALL: Self = Self(u64::MAX);

    /// Returns the parts needed by the aggregates with these indexes, plus all small parts.
    pub fn of(definition: &Definition, aggregates: impl Iterator<Item = usize>) -> Self {
        let is_small =
            |part: &Part| matches!(part, Part::Count(_) | Part::Sum(_) | Part::Min(_) | Part::Max(_) | Part::Hash);
        let small =
            definition.parts.iter().enumerate().filter(|(_, part)| is_small(part)).map(|(position, _)| position);
        let wanted = aggregates.filter_map(|position| definition.part_indexes[position]);
        Self::at(small.chain(wanted))
    }

    /// Returns exactly the parts that a definition's aggregates need.
    fn needed(definition: &Definition) -> Self {
        Self::at(definition.part_indexes.iter().flatten().copied())
    }

    fn at(positions: impl Iterator<Item = usize>) -> Self {
        Self(positions.fold(0, |parts, part| parts | 1 << part))
    }

    /// Returns whether the part with this index is in the set.
    pub(super) fn has(self, part: usize) -> bool {
        self.0 >> part & 1 == 1
    }

    /// Returns the cell with unneeded parts replaced by placeholders. A sum cell is unchanged.
    fn of_cell(self, cell_key: &[u8], cell: Cow<'_, Cell>) -> Cell {
        if self == Self::ALL || is_sum(cell_key) {
            return cell.into_owned();
        }
        let parts = cell.parts.iter().enumerate();
        let parts = parts.map(|(position, part)| if self.has(position) { part.clone() } else { Accumulator::Count(0) });
        Cell { events: cell.events, parts: parts.collect() }
    }
}

/// A range of buckets in one tier of a rollup.
#[derive(Clone, Debug)]
pub struct Slice {
    /// The rollup.
    pub definition: Arc<Definition>,
    /// The tier's index.
    pub tier: usize,
    /// The range of bucket start times, in Unix milliseconds.
    pub buckets_ms: Range<i64>,
    /// The parts to read from each cell. Aggregates that need other parts cannot be read.
    pub parts: Parts,
}

impl Slice {
    /// Narrows the slice to the buckets that all shards retain.
    pub(super) fn retained(&self, shards: &[ScopedView]) -> Self {
        let retained_from = shards.iter().filter_map(|shard| shard.retained_from[self.tier]).max().unwrap_or(i64::MIN);
        let start_ms = self.buckets_ms.start.max(retained_from);
        Self { buckets_ms: start_ms..self.buckets_ms.end.max(start_ms), ..self.clone() }
    }

    /// Drops the parts of a cell that the slice does not need.
    pub(super) fn keep_parts(&self, cell_key: &[u8], cell: Cell) -> Cell {
        self.parts.of_cell(cell_key, Cow::Owned(cell))
    }

    /// Adds the cells of `partial` that fall within the slice to `cells`, widened to the slice's tier.
    pub(super) fn add(&self, cells: &mut Partial, partial: &Partial) {
        for (cell_key, cell) in partial.cells() {
            let cell_key = match self.tier {
                0 => Cow::Borrowed(cell_key),
                _ => Cow::Owned(widened(cell_key, &self.definition.tiers[self.tier])),
            };
            if self.holds(&cell_key) {
                let cell = self.parts.of_cell(&cell_key, Cow::Borrowed(cell));
                add(&mut cells.cells, cell_key.into_owned(), cell);
            }
        }
    }

    /// Returns whether a cell key is within the slice.
    pub(super) fn holds(&self, cell_key: &[u8]) -> bool {
        bucket_of(cell_key).is_some_and(|bucket| self.buckets_ms.contains(&bucket))
    }

    /// Returns a key range that contains all of a shard's cells in the slice, and possibly others.
    pub(super) fn keys(&self, view: &View) -> Range<Vec<u8>> {
        let range = self.definition.cells(view.keyspace(), self.tier);
        if self.definition.groups_by_player() {
            return range;
        }
        bucket_key(&range.start, self.buckets_ms.start)..bucket_key(&range.start, self.buckets_ms.end)
    }

    /// Adds a shard's events after `watermark` to `folded`.
    fn fold_unmaterialized(
        &self,
        folded: &mut Partial,
        shard: &ScopedView,
        watermark: u64,
        cache: &RollupCache,
    ) -> Result<()> {
        cache.partials_after(&self.definition, shard, watermark, |partial| {
            self.add(folded, partial);
            folded.bound(&self.definition);
        })
    }
}

/// The reason why a rollup cannot currently serve a query on raw events.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum NotReady {
    /// Folding the unmaterialized events would cost more than reading the requested events.
    #[error("it has too many unmaterialized events")]
    Lagging,
    /// The rollup still counts players that were forgotten, or events that were deleted, or does not follow aliases.
    #[error("it still counts forgotten players or deleted events, or the former ids of merged players")]
    Erased,
}

/// Returns, for each tier, the first bucket from which the rollup can serve a query on the events in `time_ms`, or the
/// reason why it cannot.
///
/// A read must fold all unmaterialized events, of any time, that are not already cached. The rollup is used only if
/// those number at most half of the events that the query would otherwise read.
pub fn servable_from(
    views: &[View],
    definition: &Definition,
    time_ms: &Range<i64>,
    cache: &RollupCache,
) -> Result<Result<Vec<i64>, NotReady>> {
    let shards = ScopedView::all(views, definition)?;
    let mut queried = 0;
    let mut unmaterialized = 0;
    for shard in &shards {
        for source in shard.view.sources()?.iter() {
            let (first_ms, last_ms) = source.times();
            if first_ms < time_ms.end && last_ms >= time_ms.start {
                queried += source.rows();
            }
        }
        unmaterialized += cache.uncached_events(definition, shard, shard.watermark.seq)?;
    }
    if unmaterialized > queried / 2 {
        return Ok(Err(NotReady::Lagging));
    }
    Ok(equal_from(&shards, definition)?.ok_or(NotReady::Erased))
}

/// A row of a rollup.
#[derive(Clone, Copy, Debug)]
pub struct RollupRow<'a> {
    definition: &'a Definition,
    tier: usize,
    cell_key: &'a [u8],
    cell: &'a Cell,
}

impl<'a> RollupRow<'a> {
    /// Returns the value of the bucket column in Unix milliseconds.
    pub fn bucket_ms(&self) -> Result<i64> {
        let start_ms = bucket_of(self.cell_key).ok_or_else(|| Error::row("rollup cell key", "malformed"))?;
        Ok(self.definition.tiers[self.tier].label(start_ms))
    }

    /// Returns the group values, in the order of the definition.
    pub fn groups(&self) -> Result<Vec<Value<'a>>> {
        groups_of(self.definition, self.cell_key)
    }

    /// Returns the value of the aggregate with this index in the definition.
    ///
    /// # Errors
    /// Fails if an integer sum does not fit in 64 bits.
    pub fn value(&self, aggregate: usize) -> Result<Value<'a>, SumTooLarge> {
        self.cell.value(self.definition, aggregate)
    }

    /// Returns the encoded [sketch](crate::rollup::aggregate::sketch) of an aggregate that uses one.
    pub fn sketch(&self, aggregate: usize) -> Vec<u8> {
        let mut encoded = Vec::new();
        if let Some(part) = self.definition.part_indexes[aggregate] {
            self.cell.parts[part].encode_as_sketch(&mut encoded);
        }
        encoded
    }

    /// Returns whether the row is its bucket's overflow group.
    pub fn is_other(&self) -> bool {
        is_other(self.cell_key)
    }
}

/// The rows of a slice in one read snapshot of its shards, ordered by player token, bucket and groups. A bucket's
/// overflow group follows its other groups.
pub struct RollupRows {
    definition: Arc<Definition>,
    cells: CellRows,
    /// The remaining rows of the current bucket, if the rollup has a group limit.
    bucket: vec::IntoIter<(Vec<u8>, Cell)>,
    /// The index of the tier.
    tier: usize,
    /// The aggregates that the reader uses, or `None` for all.
    aggregates: Option<Vec<usize>>,
    /// The most recently returned row, unless it is borrowed from the cache.
    made: (Vec<u8>, Cell),
    /// The mistyped values in the rows returned since [`Self::take_mistyped`].
    mistyped: u64,
}

impl RollupRows {
    /// Opens a read. `views` must contain one view of each shard.
    pub fn open(views: &[View], slice: &Slice, cache: &RollupCache) -> Result<Self> {
        Self::with_edges(views, slice, &Edges::default(), cache)
    }

    /// Opens a read of a slice and of the partial buckets at its edges.
    pub fn with_edges(views: &[View], slice: &Slice, edges: &Edges, cache: &RollupCache) -> Result<Self> {
        cache.last_reads().note(views, slice, Instant::now());
        Ok(Self::of(sliced::open(views, slice, edges.cells(views, slice, cache)?, cache)?, slice))
    }

    fn of(cells: CellRows, slice: &Slice) -> Self {
        let made = (Vec::new(), Cell::new(&[]));
        let definition = slice.definition.clone();
        let tier = slice.tier;
        Self { definition, cells, bucket: Vec::new().into_iter(), tier, aggregates: None, made, mistyped: 0 }
    }

    /// Declares that only these aggregates are read, so that a failed expression in another one is not an error.
    #[must_use]
    pub fn reading(self, aggregates: Vec<usize>) -> Self {
        Self { aggregates: Some(aggregates), ..self }
    }

    /// Returns the number of values that an expression could not convert, in the rows returned since the last call.
    pub fn take_mistyped(&mut self) -> u64 {
        std::mem::take(&mut self.mistyped)
    }

    /// Returns the next row; it is valid until the next call.
    #[expect(clippy::should_implement_trait, reason = "a row borrows from the rows")]
    pub fn next(&mut self) -> Result<Option<RollupRow<'_>>> {
        let row = match self.definition.groups_max {
            Some(_) => {
                if self.bucket.as_slice().is_empty() {
                    self.bucket = self.cells.next_bucket(&self.definition)?.into_iter();
                }
                match self.bucket.next() {
                    Some(made) => {
                        self.made = made;
                        Some((self.made.0.as_slice(), &self.made.1))
                    }
                    None => None,
                }
            }
            None => self.cells.next_group(&mut self.made)?,
        };
        let Some((cell_key, cell)) = row else { return Ok(None) };
        self.mistyped += self.definition.check_cell(cell, self.aggregates.as_deref())?;
        Ok(Some(RollupRow { definition: &self.definition, tier: self.tier, cell_key, cell }))
    }
}

/// The cells of a slice in one read snapshot of its shards, in cell key order.
pub(super) enum CellRows {
    /// Cells read from the cache.
    Cached(CachedCells),
    /// Cells streamed from the store.
    Streamed(StreamedCells),
}

impl CellRows {
    /// Opens the cells of a slice, merged with `more`.
    pub(super) fn open(views: &[View], slice: &Slice, more: Partial, cache: &RollupCache) -> Result<Self> {
        let shards = ScopedView::all(views, &slice.definition)?;
        let slice = &slice.retained(&shards);
        Ok(match cache.merged(slice, &shards)? {
            Some(merged) => Self::Cached(CachedCells::open(merged, &shards, slice, more, cache)?),
            None => Self::Streamed(StreamedCells::open(&shards, slice, more, cache)?),
        })
    }

    /// Returns the next cell, borrowed either from the cache or from the buffer `made`.
    pub(super) fn next<'a>(&'a mut self, made: &'a mut (Vec<u8>, Cell)) -> Result<Option<(&'a [u8], &'a Cell)>> {
        match self {
            Self::Cached(cached) => Ok(cached.next(made)),
            Self::Streamed(streamed) => {
                let Some(next) = streamed.next()? else { return Ok(None) };
                *made = next;
                Ok(Some((made.0.as_slice(), &made.1)))
            }
        }
    }

    /// Returns the next cell that is not a sum cell.
    fn next_group<'a>(&'a mut self, made: &'a mut (Vec<u8>, Cell)) -> Result<Option<(&'a [u8], &'a Cell)>> {
        match self {
            Self::Cached(cached) => Ok(cached.next_group(made)),
            Self::Streamed(streamed) => {
                while let Some(next) = streamed.next()? {
                    if !is_sum(&next.0) {
                        *made = next;
                        return Ok(Some((made.0.as_slice(), &made.1)));
                    }
                }
                Ok(None)
            }
        }
    }

    /// Returns the cells of the next bucket with the group limit applied. The result is empty at the end.
    fn next_bucket(&mut self, definition: &Definition) -> Result<Vec<(Vec<u8>, Cell)>> {
        let mut cells = Partial::default();
        let mut made = (Vec::new(), Cell::new(&[]));
        // Every bucket ends with its sum cell.
        while let Some((cell_key, cell)) = self.next(&mut made)? {
            if is_sum(cell_key) {
                break;
            }
            cells.insert(cell_key.to_vec(), cell.clone());
            if cells.len() > 2 * definition.groups_max.unwrap_or(usize::MAX / 2) {
                cells.bound(definition);
            }
        }
        cells.bound(definition);
        Ok(cells.into_sorted())
    }
}

type Folded = vec::IntoIter<(Vec<u8>, Cell)>;

/// Cached merged cells, combined with the events after their watermarks.
pub(super) struct CachedCells {
    merged: Arc<Merged>,
    positions: Range<usize>,
    slice: Slice,
    unmaterialized: std::iter::Peekable<Folded>,
}

impl CachedCells {
    fn open(
        merged: Arc<Merged>,
        shards: &[ScopedView],
        slice: &Slice,
        more: Partial,
        cache: &RollupCache,
    ) -> Result<Self> {
        let mut unmaterialized = more;
        for (watermark, shard) in merged.watermarks().iter().zip(shards) {
            slice.fold_unmaterialized(&mut unmaterialized, shard, *watermark, cache)?;
        }
        let positions = merged.positions(slice);
        let unmaterialized = unmaterialized.into_sorted().into_iter().peekable();
        Ok(Self { merged, positions, slice: slice.clone(), unmaterialized })
    }

    fn next_group<'a>(&'a mut self, made: &'a mut (Vec<u8>, Cell)) -> Option<(&'a [u8], &'a Cell)> {
        while self.peek_key().is_some_and(is_sum) {
            self.next(made);
        }
        self.next(made)
    }

    /// Returns the position of the next cached cell in the slice.
    fn next_position(&mut self) -> Option<usize> {
        while let Some(position) = self.positions.clone().next() {
            if self.slice.holds(self.merged.cell(position).0) {
                return Some(position);
            }
            self.positions.start += 1;
        }
        None
    }

    /// Returns the key of the next cell.
    fn peek_key(&mut self) -> Option<&[u8]> {
        let cached = self.next_position().map(|position| self.merged.cell(position).0);
        let unmaterialized = self.unmaterialized.peek().map(|(cell_key, _)| cell_key.as_slice());
        cached.into_iter().chain(unmaterialized).min()
    }

    fn next<'a>(&'a mut self, made: &'a mut (Vec<u8>, Cell)) -> Option<(&'a [u8], &'a Cell)> {
        let position = self.next_position();
        let order = match (position, self.unmaterialized.peek()) {
            (None, None) => return None,
            (Some(_), None) => Ordering::Less,
            (None, Some(_)) => Ordering::Greater,
            (Some(position), Some((cell_key, _))) => self.merged.cell(position).0.cmp(cell_key),
        };
        if order.is_le() {
            self.positions.start += 1;
        }
        if order == Ordering::Less {
            return position.map(|position| self.merged.cell(position));
        }
        *made = self.unmaterialized.next()?;
        if let Some(position) = position.filter(|_| order == Ordering::Equal) {
            made.1.merge(self.merged.cell(position).1);
        }
        Some((&made.0, &made.1))
    }
}

/// A k-way merge of each shard's stored cells and of the events after its watermark, less the debits.
pub(super) struct StreamedCells {
    slice: Slice,
    inputs: Vec<Input>,
    /// The next cell key of each input.
    heads: BinaryHeap<Reverse<(Vec<u8>, usize)>>,
    debits: Debits,
}

impl StreamedCells {
    /// Creates a merge without inputs.
    fn new(shards: &[ScopedView], slice: Slice) -> Result<Self> {
        Ok(Self { debits: Debits::read(shards, &slice)?, slice, inputs: Vec::new(), heads: BinaryHeap::new() })
    }

    fn open(shards: &[ScopedView], slice: &Slice, more: Partial, cache: &RollupCache) -> Result<Self> {
        let mut streamed = Self::new(shards, slice.clone())?;
        streamed.add(InputCells::Folded(more.into_sorted().into_iter()))?;
        for shard in shards {
            streamed.add(InputCells::Stored(CellPages::new(&shard.view, slice)))?;
            streamed.add(InputCells::Packed(PackedCells::new(&shard.view, slice)))?;
            let mut unmaterialized = Partial::default();
            slice.fold_unmaterialized(&mut unmaterialized, shard, shard.watermark.seq, cache)?;
            streamed.add(InputCells::Folded(unmaterialized.into_sorted().into_iter()))?;
        }
        Ok(streamed)
    }

    fn add(&mut self, cells: InputCells) -> Result<()> {
        self.inputs.push(Input { cells, current: None });
        self.advance(self.inputs.len() - 1)?;
        Ok(())
    }

    /// Advances an input and returns its previous cell.
    fn advance(&mut self, input_index: usize) -> Result<Option<Cell>> {
        let input = &mut self.inputs[input_index];
        let next = match &mut input.cells {
            InputCells::Stored(pages) => pages.next(&self.slice.definition)?,
            InputCells::Packed(cells) => cells.next()?,
            InputCells::Folded(cells) => cells.next(),
            InputCells::Sliced(cells) => cells.next()?,
        };
        let next = next.map(|(cell_key, cell)| {
            let cell = self.slice.keep_parts(&cell_key, cell);
            (cell_key, cell)
        });
        let (at, next) = next.unzip();
        self.heads.extend(at.map(|at| Reverse((at, input_index))));
        Ok(std::mem::replace(&mut input.current, next))
    }

    fn next(&mut self) -> Result<Option<(Vec<u8>, Cell)>> {
        while let Some((cell_key, mut cell)) = self.next_merged()? {
            if self.debits.apply(&cell_key, &mut cell) {
                return Ok(Some((cell_key, cell)));
            }
        }
        Ok(None)
    }

    fn next_merged(&mut self) -> Result<Option<(Vec<u8>, Cell)>> {
        let Some(Reverse((cell_key, input))) = self.heads.pop() else { return Ok(None) };
        let mut merged = self.advance(input)?;
        while let Some(Reverse((next, _))) = self.heads.peek() {
            if *next != cell_key {
                break;
            }
            let Some(Reverse((_, input))) = self.heads.pop() else { break };
            let more = self.advance(input)?;
            match (&mut merged, more) {
                (Some(merged), Some(more)) => merged.merge(&more),
                (merged, more) => *merged = more,
            }
        }
        Ok(merged.map(|cell| (cell_key, cell)))
    }
}

/// A stream of cells in key order, and its current cell.
struct Input {
    cells: InputCells,
    current: Option<Cell>,
}

enum InputCells {
    /// The unpacked materialized cells of one shard.
    Stored(CellPages),
    /// The packed materialized cells of one shard.
    Packed(PackedCells),
    /// Cells folded from unmaterialized events.
    Folded(Folded),
    /// Cells that are folded from unmaterialized events as the read proceeds.
    Sliced(Box<sliced::SlicedCells>),
}

/// Reads a shard's cells page by page, so that no engine iterator pins memory between pages.
struct CellPages {
    view: View,
    slice: Slice,
    /// The key range that remains to be read, or `None` at the end.
    left: Option<Range<Vec<u8>>>,
    page: VecDeque<(Vec<u8>, Cell)>,
}

impl CellPages {
    fn new(view: &View, slice: &Slice) -> Self {
        Self { view: view.clone(), slice: slice.clone(), left: Some(slice.keys(view)), page: VecDeque::new() }
    }

    fn next(&mut self, definition: &Definition) -> Result<Option<(Vec<u8>, Cell)>> {
        while self.page.is_empty() {
            let Some(range) = self.left.take() else { return Ok(None) };
            let reader = self.view.reader();
            let mut rows = reader.rows(Family::Rollups, &range.start..&range.end, Direction::Forward)?;
            let mut page_bytes = 0;
            while let Some((key, value)) = rows.next()? {
                let cell_key = &key[key::ROLLUP_CELL_PREFIX_BYTES..];
                if self.slice.holds(cell_key) {
                    self.page.push_back((cell_key.to_vec(), Cell::decode(definition.parts_at(cell_key), value)?));
                    page_bytes += value.len();
                }
                if self.page.len() >= PAGE_CELLS || page_bytes >= PAGE_BYTES {
                    let next_key = [key, &[0]].concat();
                    self.left = Some(next_key..range.end);
                    break;
                }
            }
        }
        Ok(self.page.pop_front())
    }
}
