//! Packed cells: many cells of old buckets stored column by column in one row, so that reading a long time range takes
//! few rows. The columns are the cells' keys, event counts and *parts* (accumulators).
//!
//! A cell may be in its own row, in a packed row, or in both, in which case its value is their merge. Late events are
//! therefore written without reading the packed row, and are packed once enough have accumulated ([`prepare`]). Only
//! cells that change mostly by addition are packed. That excludes rollups that group by player or limit their groups.
//! The change after an alias, a deletion or an erasure first takes the cell out of its row.
//!
//! A packed row is keyed by its last cell, and the rows of a tier do not overlap. Packing does not change a rollup's
//! content. It only increments a counter in the watermark.
//!
//! ```text
//! packed   0x01 | cells varint | keys | events | parts
//! keys     for each cell, in order: length of the prefix shared with the previous key varint |
//!          suffix length varint | suffix
//! events   for each cell: varint
//! parts    the first part of every cell, then the second part of every cell, ... (see `accumulator`)
//! ```

use std::{collections::VecDeque, ops::Range};

use galoo_proto::{ClusterVersion, record::RollupMark, rollup::Erasure};

use super::{
    accumulator::Accumulator,
    cell::{Cell, bucket_key, bucket_of, cell_bytes, push_varint, take_varint},
    group_limit,
    partial::Partial,
};
use crate::{
    Error, Result,
    engine::{Direction, Family, Reader},
    key,
    rollup::{
        Definition,
        maintain::{materialize::Materialization, scope::ScopedView},
        read::Slice,
    },
    view::View,
};

const PACKED_VERSION: u8 = 1;
/// The maximum in-memory size of a packed row's cells. A row exceeds it by at most one cell.
const ROW_BYTES_MAX: usize = 256 << 10;
/// The maximum number of cells packed in one step. `BYTES_MAX` limits their in-memory size.
const CELLS_MAX: usize = 65_536;
const BYTES_MAX: usize = 32 << 20;

/// The parameters that select the cells to pack.
#[derive(Clone, Debug)]
pub struct Packing {
    /// Only buckets that end before this time are packed, in Unix milliseconds.
    pub before_ms: i64,
    /// A tier with fewer eligible cells is not packed.
    pub cells_min: usize,
    /// The maximum number of cells in a packed row.
    pub row_cells_max: usize,
}

impl Packing {
    /// Returns the default parameters, which pack buckets that ended at least a day before `now_ms`.
    pub fn at(now_ms: i64) -> Self {
        Self { before_ms: now_ms.saturating_sub(86_400_000), cells_min: 1_024, row_cells_max: 4_096 }
    }
}

/// Returns whether a rollup's cells change mostly by addition, and can therefore be packed.
fn is_packed(definition: &Definition) -> bool {
    !definition.groups_by_player() && definition.groups_max.is_none()
}

/// Prepares the next packing step of a rollup. Returns `None` if too few cells are eligible.
///
/// Writes nothing. See [`crate::rollup::maintain::materialize::commit`].
pub fn prepare(view: &View, definition: &Definition, packing: &Packing) -> Result<Option<Materialization>> {
    // The previous release reads packed rows only for the policy `keep`.
    let is_readable = definition.erasure == Erasure::Keep || view.state().version >= ClusterVersion::V5.shard_format();
    if !is_packed(definition) || !is_readable {
        return Ok(None);
    }
    let shard = ScopedView::stored(view, definition)?;
    for tier in 0..definition.tiers.len() {
        if let Some((replaced, rows)) = pack_tier(&shard, definition, tier, packing)? {
            let to = RollupMark { packed: shard.watermark.packed + 1, ..shard.watermark.clone() };
            return Ok(Some(Materialization::of_rows(definition.id, shard.watermark.clone(), to, replaced, rows)));
        }
    }
    Ok(None)
}

/// Cells with their keys, in key order.
type Cells = Vec<(Vec<u8>, Cell)>;
/// Rows to write. `None` deletes a row.
type Rows = Vec<(Vec<u8>, Option<Vec<u8>>)>;

/// Returns the key range of the tier's unpacked cells to delete, and the changes to packed rows that replace them.
fn pack_tier(
    shard: &ScopedView,
    definition: &Definition,
    tier: usize,
    packing: &Packing,
) -> Result<Option<(Range<Vec<u8>>, Rows)>> {
    let reader = shard.view.reader();
    let keyspace = shard.view.keyspace();
    let loose = definition.cells(keyspace, tier);
    let packed = definition.packed(keyspace, tier);
    let end = definition.tiers[tier].start(packing.before_ms);
    let mut cells = Vec::new();
    let mut rows = reader.rows(Family::Rollups, &loose.start..&bucket_key(&loose.start, end), Direction::Forward)?;
    let mut bytes = 0;
    while cells.len() < CELLS_MAX
        && bytes < BYTES_MAX
        && let Some((key, value)) = rows.next()?
    {
        let cell_key = &key[key::ROLLUP_CELL_PREFIX_BYTES..];
        let cell = Cell::decode(definition.parts_at(cell_key), value)?;
        bytes += cell_bytes(cell_key, &cell);
        cells.push((cell_key.to_vec(), cell));
    }
    drop(rows);
    if cells.len() < packing.cells_min.max(1) {
        return Ok(None);
    }
    let first = cells[0].0.clone();
    let mut last = cells[cells.len() - 1].0.clone();
    let loose_keys: Vec<_> = cells.iter().map(|(cell_key, _)| cell_key.clone()).collect();
    let key_of = |range: &Range<Vec<u8>>, cell_key: &[u8]| [range.start.as_slice(), cell_key].concat();
    let mut merged = Partial::of(cells);
    let mut changes = Rows::new();
    let mut stops_early = false;
    let mut taken = Vec::new();
    let start = match row_before(reader, definition, &packed, &key_of(&packed, &first))? {
        // Extend the previous row if it is less than half full.
        Some((key, cells)) if cells.len() < packing.row_cells_max / 2 => key,
        _ => key_of(&packed, &first),
    };
    let mut rows = reader.rows(Family::Rollups, &start..&packed.end, Direction::Forward)?;
    while let Some((key, value)) = rows.next()? {
        let cells = decode(definition, value)?;
        let cell_key = &key[key::ROLLUP_CELL_PREFIX_BYTES..];
        let before = cells.first().map_or(0, |(begin, _)| loose_keys.partition_point(|loose| loose < begin));
        match loose_keys.get(before) {
            None => break,
            // No new cell belongs in this row. Leave the cells after it for the next step.
            Some(next) if before > 0 && **next > *cell_key => {
                (last, stops_early) = (loose_keys[before - 1].clone().max(taken), true);
                break;
            }
            Some(_) => {}
        }
        changes.push((key.to_vec(), None));
        taken = cell_key.to_vec();
        bytes += cells.iter().map(|(cell_key, cell)| cell_bytes(cell_key, cell)).sum::<usize>();
        merged.merge(&Partial::of(cells), |_| true);
        if (merged.len() >= 2 * CELLS_MAX || bytes >= 2 * BYTES_MAX) && *first <= *cell_key && *cell_key < *last {
            // The step is large enough. Leave the cells after this row for the next step.
            (last, stops_early) = (cell_key.to_vec(), true);
            break;
        }
    }
    drop(rows);
    let is_retained =
        |(cell_key, _): &(Vec<u8>, Cell)| (!stops_early || *cell_key <= last) && shard.keeps(tier, cell_key);
    let mut cells = merged.into_sorted().into_iter().filter(is_retained).peekable();
    while cells.peek().is_some() {
        let mut row = Vec::new();
        let mut bytes = 0;
        while row.len() < packing.row_cells_max
            && bytes < ROW_BYTES_MAX
            && let Some((cell_key, cell)) = cells.next()
        {
            bytes += cell_bytes(&cell_key, &cell);
            row.push((cell_key, cell));
        }
        if let Some((cell_key, _)) = row.last() {
            changes.push((key_of(&packed, cell_key), Some(encode(&row))));
        }
    }
    let after_last = [key_of(&loose, &last).as_slice(), &[0]].concat();
    Ok(Some((key_of(&loose, &first)..after_last, changes)))
}

/// Returns the changes that remove the buckets in `buckets_ms` from a rollup's packed rows, in the order to apply.
pub(in crate::features::rollup) fn remove(
    view: &View,
    definition: &Definition,
    buckets_ms: Range<i64>,
) -> Result<Rows> {
    let mut changes = Rows::new();
    for tier in 0..definition.tiers.len() {
        let is_taken = |cell_key: &[u8]| bucket_of(cell_key).is_some_and(|bucket| buckets_ms.contains(&bucket));
        changes.extend(take(view, definition, tier, &buckets_ms, &is_taken)?.1);
    }
    Ok(changes)
}

/// Returns the packed cells of a tier in `buckets_ms` that `is_taken` accepts, and the changes that remove them from
/// their rows.
pub(in crate::features::rollup) fn take(
    view: &View,
    definition: &Definition,
    tier: usize,
    buckets_ms: &Range<i64>,
    is_taken: &dyn Fn(&[u8]) -> bool,
) -> Result<(group_limit::Cells, Rows)> {
    let mut taken = group_limit::Cells::default();
    let mut changes = Rows::new();
    if !is_packed(definition) || buckets_ms.is_empty() {
        return Ok((taken, changes));
    }
    let packed = definition.packed(view.keyspace(), tier);
    let start = bucket_key(&packed.start, buckets_ms.start);
    let mut rows = view.reader().rows(Family::Rollups, &start..&packed.end, Direction::Forward)?;
    while let Some((key, value)) = rows.next()? {
        let mut cells = decode(definition, value)?;
        if cells.first().and_then(|(cell_key, _)| bucket_of(cell_key)).is_none_or(|first| first >= buckets_ms.end) {
            break;
        }
        let count = cells.len();
        taken.extend(cells.extract_if(.., |(cell_key, _)| is_taken(cell_key)));
        if cells.len() < count {
            changes.push((key.to_vec(), None));
            if let Some((cell_key, _)) = cells.last() {
                changes.push(([packed.start.as_slice(), cell_key].concat(), Some(encode(&cells))));
            }
        }
    }
    Ok((taken, changes))
}

/// Reads the last packed row before `key`.
fn row_before(
    reader: &dyn Reader,
    definition: &Definition,
    packed: &Range<Vec<u8>>,
    key: &Vec<u8>,
) -> Result<Option<(Vec<u8>, Cells)>> {
    let mut rows = reader.rows(Family::Rollups, &packed.start..key, Direction::Backward)?;
    let Some((key, value)) = rows.next()? else { return Ok(None) };
    Ok(Some((key.to_vec(), decode(definition, value)?)))
}

fn encode(cells: &[(Vec<u8>, Cell)]) -> Vec<u8> {
    let mut out = vec![PACKED_VERSION];
    push_varint(&mut out, cells.len() as u64);
    let mut before: &[u8] = &[];
    for (cell_key, _) in cells {
        let same = before.iter().zip(cell_key).take_while(|(before, next)| before == next).count();
        push_varint(&mut out, same as u64);
        push_varint(&mut out, (cell_key.len() - same) as u64);
        out.extend_from_slice(&cell_key[same..]);
        before = cell_key;
    }
    cells.iter().for_each(|(_, cell)| push_varint(&mut out, cell.events));
    let parts = cells.iter().map(|(_, cell)| cell.parts.len()).max().unwrap_or_default();
    for part in 0..parts {
        cells.iter().filter_map(|(_, cell)| cell.parts.get(part)).for_each(|part| part.encode(&mut out));
    }
    out
}

/// Decodes the cells of a packed row, in key order.
pub(crate) fn decode(definition: &Definition, row: &[u8]) -> Result<Cells> {
    match row.split_first() {
        Some((version, _)) if *version > PACKED_VERSION => Err(Error::NewerFormat {
            subject: "packed cells",
            found: (*version).into(),
            supported: PACKED_VERSION.into(),
        }),
        Some((_, rest)) => cells_of(definition, rest).ok_or_else(|| Error::row("packed cells", "malformed")),
        None => Err(Error::row("packed cells", "empty")),
    }
}

fn cells_of(definition: &Definition, mut rest: &[u8]) -> Option<Cells> {
    let length = |rest: &mut &[u8]| take_varint(rest).and_then(|length| usize::try_from(length).ok());
    // Each cell takes at least one byte, for its event count.
    let count = length(&mut rest).filter(|count| *count <= rest.len())?;
    let mut cells = Cells::with_capacity(count);
    let mut bytes = 0;
    for _ in 0..count {
        let same = length(&mut rest)?;
        let more = length(&mut rest)?;
        let (more, tail) = rest.split_at_checked(more)?;
        rest = tail;
        let before = cells.last().map_or(&[][..], |(cell_key, _)| cell_key);
        let cell_key = [before.get(..same)?, more].concat();
        if bytes >= ROW_BYTES_MAX || !cells.is_empty() && *cell_key <= *before {
            return None;
        }
        bytes += cell_key.len();
        cells.push((cell_key, Cell { events: 0, parts: Vec::new() }));
    }
    for (_, cell) in &mut cells {
        cell.events = take_varint(&mut rest)?;
    }
    let parts = cells.iter().map(|(cell_key, _)| definition.parts_at(cell_key).len()).max().unwrap_or_default();
    for part in 0..parts {
        for (cell_key, cell) in &mut cells {
            if let Some(part) = definition.parts_at(cell_key).get(part) {
                cell.parts.push(Accumulator::decode(part, &mut rest)?);
            }
        }
    }
    rest.is_empty().then_some(cells)
}

/// An iterator over a slice's packed cells in one shard, in key order. It decodes one row at a time.
pub(in crate::features::rollup) struct PackedCells {
    view: View,
    slice: Slice,
    /// The key range that remains to be read, or `None` at the end.
    left: Option<Range<Vec<u8>>>,
    row: VecDeque<(Vec<u8>, Cell)>,
}

impl PackedCells {
    pub(in crate::features::rollup) fn new(view: &View, slice: &Slice) -> Self {
        let tier = slice.definition.packed(view.keyspace(), slice.tier);
        let left =
            is_packed(&slice.definition).then(|| bucket_key(&tier.start, slice.buckets_ms.start)..tier.end.clone());
        Self { view: view.clone(), slice: slice.clone(), left, row: VecDeque::new() }
    }

    pub(in crate::features::rollup) fn next(&mut self) -> Result<Option<(Vec<u8>, Cell)>> {
        while self.row.is_empty() {
            let Some(Range { start, end }) = self.left.take() else { return Ok(None) };
            let mut rows = self.view.reader().rows(Family::Rollups, &start..&end, Direction::Forward)?;
            let Some((key, value)) = rows.next()? else { return Ok(None) };
            let cells = decode(&self.slice.definition, value)?;
            let first = cells.first().and_then(|(cell_key, _)| bucket_of(cell_key));
            if first.is_none_or(|first| first >= self.slice.buckets_ms.end) {
                return Ok(None);
            }
            let next_key = [key, &[0]].concat();
            drop(rows);
            self.left = Some(next_key..end);
            self.row = cells.into_iter().filter(|(cell_key, _)| self.slice.holds(cell_key)).collect();
        }
        Ok(self.row.pop_front())
    }
}
