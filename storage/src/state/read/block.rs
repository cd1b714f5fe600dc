//! Blocks: the current state of the rows with a range of tokens, as Arrow columns.

use std::{ops::Range, sync::Arc};

use arrow::{
    array::{Array, ArrayRef, AsArray},
    compute::interleave,
};
use galoo_proto::{
    Hlc, Keyspace, Token, TokenRange,
    value::{ValueKind, value::Kind},
};

use super::{cells::SKIPPED_CELLS_MAX, values::ValueBuilder};
use crate::{
    Error, Result,
    cell::{CurrentCell, NEVER},
    engine::{Direction, Family},
    key,
    view::{BATCH_ROWS_MAX, Ids, RowColumn, View},
};

/// The number of buckets of a shard.
pub(crate) const BUCKETS: u32 = 1 << u16::BITS;
/// A new block ends with the bucket in which it reaches this many rows, so that it usually fits into one batch.
const BLOCK_ROWS: usize = BATCH_ROWS_MAX / 8 * 7;
/// A new block also ends with the bucket in which it reaches this size.
const BLOCK_BYTES: usize = 4 << 20;
/// A block that has grown to this multiple of a new one's limits is not cached again.
const GROWTH_MAX: usize = 4;
/// The size of a value in a column of any type is at most this, apart from a long text.
const VALUE_BYTES: usize = size_of::<u128>();
/// A read checks for cancellation after this many keys.
const UNCHECKED_KEYS_MAX: usize = 8_192;

/// Divides the tokens of a shard into [`BUCKETS`] ranges of equal length. The first and the last also have all tokens
/// outside the shard.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Grid {
    start: u64,
    bucket_tokens: u64,
}

impl Grid {
    pub(super) fn of(range: TokenRange) -> Self {
        let last = range.end.wrapping_sub(1).saturating_sub(range.start);
        Self { start: range.start, bucket_tokens: last / u64::from(BUCKETS) + 1 }
    }

    pub(crate) fn bucket(self, token: Token) -> u32 {
        (token.0.saturating_sub(self.start) / self.bucket_tokens).min(u64::from(BUCKETS) - 1) as u32
    }

    /// Returns the first key of a bucket, or the end of the keyspace for [`BUCKETS`].
    fn first_key(self, keyspace: Keyspace, bucket: u32) -> Vec<u8> {
        let offset = self.bucket_tokens.checked_mul(bucket.into()).filter(|_| bucket < BUCKETS);
        match offset.and_then(|offset| self.start.checked_add(offset)) {
            _ if bucket == 0 => key::keyspace_range(keyspace).start,
            Some(token) => key::players(keyspace, Token(token)).start,
            None => key::keyspace_range(keyspace).end,
        }
    }
}

/// The rows of some buckets that have a live cell, in key order.
pub(crate) struct Block {
    pub(crate) buckets: Range<u32>,
    /// The bucket of each row.
    pub(super) rows: Vec<u16>,
    pub(super) columns: Vec<ArrayRef>,
    /// Buckets whose rows change without a write, each with the time from which it must be read again.
    pub(super) expiries: Vec<(u32, Hlc)>,
    /// A read at an earlier time may see cells that the block lacks.
    pub(super) valid_from: Hlc,
}

impl Block {
    pub(crate) fn memory_bytes(&self) -> usize {
        let columns: usize = self.columns.iter().map(|column| column.get_array_memory_size()).sum();
        size_of::<Self>() + size_of_val(self.rows.as_slice()) + size_of_val(self.expiries.as_slice()) + columns
    }

    pub(crate) fn is_oversized(&self) -> bool {
        self.rows.len() > GROWTH_MAX * BLOCK_ROWS || self.memory_bytes() > GROWTH_MAX * BLOCK_BYTES
    }

    /// Returns this block with the rows of `fresh` in place of those of the `stale` buckets, which must be sorted.
    pub(super) fn patched(&self, stale: &[u32], mut fresh: Self) -> Result<Self> {
        const OLD: usize = 0;
        const FRESH: usize = 1;

        let blocks = [self, &fresh];
        let before = |block: usize, bucket: u32| blocks[block].rows.partition_point(|row| u32::from(*row) < bucket);
        let mut sources = Vec::with_capacity(self.rows.len() + fresh.rows.len());
        let mut next = 0;
        for &bucket in stale {
            sources.extend((next..before(OLD, bucket)).map(|row| (OLD, row)));
            sources.extend((before(FRESH, bucket)..before(FRESH, bucket + 1)).map(|row| (FRESH, row)));
            next = before(OLD, bucket + 1);
        }
        sources.extend((next..self.rows.len()).map(|row| (OLD, row)));

        let mut columns = Vec::with_capacity(self.columns.len());
        for (old, new) in self.columns.iter().zip(&fresh.columns) {
            let column = interleave(&[old.as_ref(), new.as_ref()], &sources)?;
            // Otherwise the column would keep every text that it ever had, also those of erased players.
            columns.push(column.as_string_view_opt().map_or_else(|| column.clone(), |texts| Arc::new(texts.gc()) as _));
        }
        let rows = sources.iter().map(|(block, row)| blocks[*block].rows[*row]).collect();
        fresh.expiries.extend(self.expiries.iter().filter(|(bucket, _)| stale.binary_search(bucket).is_err()));
        let valid_from = self.valid_from.max(fresh.valid_from);
        Ok(Self { buckets: self.buckets.clone(), rows, columns, expiries: fresh.expiries, valid_from })
    }
}

/// The row that a [`BlockBuilder`] is reading.
#[derive(Default)]
struct Row {
    /// The common prefix of its keys. It is empty before the first row.
    prefix: Vec<u8>,
    bucket: u32,
    /// Its id, unless the read excludes the row.
    id: Option<Kind>,
    /// The latest expiry of the cells so far.
    exists_until: Hlc,
    /// The earliest expiry of the values that the columns have taken.
    changes_at: Hlc,
    /// The position in [`BlockBuilder::cells`] of the first cell that may still follow.
    next_cell: usize,
}

/// Reads rows from the engine into a block. It decodes only the wanted cells, and copies no key.
pub(super) struct BlockBuilder<'a> {
    view: &'a View,
    ids: &'a Ids,
    columns: &'a [RowColumn],
    /// The [name](key::cell_name) and the position of each column of cells, in key order.
    cells: Vec<(Vec<u8>, usize)>,
    builders: Vec<ValueBuilder>,
    row: Row,
    rows: Vec<u16>,
    expiries: Vec<(u32, Hlc)>,
    valid_from: Hlc,
    bytes: usize,
}

impl<'a> BlockBuilder<'a> {
    pub(super) fn new(view: &'a View, ids: &'a Ids, columns: &'a [RowColumn]) -> Self {
        let mut cells = Vec::new();
        let mut builders = Vec::with_capacity(columns.len());
        for (position, column) in columns.iter().enumerate() {
            builders.push(match column {
                RowColumn::Id => ValueBuilder::new(ValueKind::String, 0),
                RowColumn::Cell { family, qualifier, kind } => {
                    cells.push((key::cell_name(family, qualifier), position));
                    ValueBuilder::new(*kind, 0)
                }
            });
        }
        cells.sort_unstable();
        // Compactions drop the cells that expired before this time.
        let valid_from = Hlc(view.state.gc_hlc);
        let row = Row::default();
        Self { view, ids, columns, cells, builders, row, rows: Vec::new(), expiries: Vec::new(), valid_from, bytes: 0 }
    }

    /// Adds the rows of `buckets`, and returns the first bucket that it has not read. If it `may_stop`, it does so once
    /// the block is full.
    pub(super) fn read(&mut self, buckets: Range<u32>, may_stop: bool) -> Result<u32> {
        let view = self.view;
        let grid = Grid::of(view.range());
        let mut start = Some(grid.first_key(view.keyspace, buckets.start));
        let end = grid.first_key(view.keyspace, buckets.end);
        let mut keys = 0;
        while let Some(from) = start.take().filter(|from| *from < end) {
            let mut stored = view.reader.rows(Family::Cells, &from..&end, Direction::Forward)?;
            let mut skipped = 0;
            while let Some((key, value)) = stored.next()? {
                keys += 1;
                if keys % UNCHECKED_KEYS_MAX == 0 {
                    view.check_cancelled()?;
                }
                let Some(name) = key.strip_prefix(self.row.prefix.as_slice()).filter(|_| !self.row.prefix.is_empty())
                else {
                    let previous = self.row.bucket;
                    self.end_row();
                    self.begin_row(grid, key)?;
                    if may_stop && self.row.bucket != previous && self.is_full() {
                        return Ok(std::mem::take(&mut self.row).bucket);
                    }
                    skipped = 0;
                    continue;
                };

                // For a remote shard, a seek would discard the rows that were fetched ahead.
                skipped = if self.take_cell(name, value)? { 0 } else { skipped + 1 };
                if skipped > SKIPPED_CELLS_MAX && view.remote_location.is_none() {
                    start = Some(self.next_key(name));
                    break;
                }
            }
        }
        self.end_row();
        Ok(buckets.end)
    }

    fn is_full(&self) -> bool {
        self.rows.len() >= BLOCK_ROWS || self.bytes >= BLOCK_BYTES
    }

    fn begin_row(&mut self, grid: Grid, header: &[u8]) -> Result<()> {
        let mut rest = header.get(16..).unwrap_or_default();
        let parsed = key::cell_token(header).zip(key::take_text_borrowed(&mut rest));
        let (token, id) = parsed.ok_or_else(|| Error::row("cell key", "malformed"))?;
        if rest != [key::ROW] {
            return Err(Error::row("cell", format!("{id:?} has cells but no row header")));
        }
        let mut prefix = std::mem::take(&mut self.row.prefix);
        prefix.extend_from_slice(&header[..header.len() - 1]);
        let id = self.ids.contains(&id).then(|| Kind::String(id.into_owned()));
        self.row =
            Row { prefix, bucket: grid.bucket(token), id, exists_until: Hlc(0), changes_at: NEVER, next_cell: 0 };
        Ok(())
    }

    /// Returns whether the row is wanted, and a cell with this name is not in an overflow family.
    fn may_take(&self, name: &[u8]) -> bool {
        self.row.id.is_some() && name.first() == Some(&key::CELL)
    }

    /// Adds a cell to the current row. Returns whether the read needed it.
    fn take_cell(&mut self, name: &[u8], stored: &[u8]) -> Result<bool> {
        if !self.may_take(name) {
            return Ok(false);
        }
        let now = self.view.now;
        let expires = CurrentCell::expiry_of(stored)?;
        let mut is_needed = self.row.exists_until <= now;
        self.row.exists_until = self.row.exists_until.max(expires);
        if expires <= now {
            self.valid_from = self.valid_from.max(expires);
        }

        // Several columns can have the same cell.
        while let Some((wanted, position)) = self.cells.get(self.row.next_cell)
            && wanted.as_slice() <= name
        {
            self.row.next_cell += 1;
            if wanted == name && expires > now {
                self.builders[*position].append(CurrentCell::newest_of(stored)?.kind.as_ref());
                self.row.changes_at = self.row.changes_at.min(expires);
                self.bytes += stored.len();
                is_needed = true;
            }
        }
        Ok(is_needed)
    }

    /// Returns the next key that the read may need after a cell that it did not.
    fn next_key(&self, name: &[u8]) -> Vec<u8> {
        match self.cells.get(self.row.next_cell).filter(|_| self.may_take(name)) {
            Some((next, _)) => [self.row.prefix.as_slice(), next].concat(),
            None => key::prefix_end(&self.row.prefix),
        }
    }

    fn end_row(&mut self) {
        self.row.prefix.clear();
        let Row { bucket, exists_until, changes_at, .. } = self.row;
        let Some(id) = self.row.id.take().filter(|_| exists_until > self.view.now) else { return };
        self.rows.push(bucket as u16);
        self.bytes += self.columns.len() * VALUE_BYTES;
        for (builder, column) in self.builders.iter_mut().zip(self.columns) {
            if builder.rows() < self.rows.len() {
                builder.append(matches!(column, RowColumn::Id).then_some(&id));
            }
        }
        let expires = changes_at.min(exists_until);
        match self.expiries.last_mut() {
            Some((last, earliest)) if *last == bucket => *earliest = expires.min(*earliest),
            _ if expires != NEVER => self.expiries.push((bucket, expires)),
            _ => {}
        }
    }

    /// Returns the rows that have been read as the block of `buckets`.
    pub(super) fn finish(self, buckets: Range<u32>) -> Block {
        let Self { builders, mut rows, expiries, valid_from, .. } = self;
        let mut columns: Vec<ArrayRef> = builders.into_iter().map(ValueBuilder::finish).collect();
        columns.iter_mut().for_each(Array::shrink_to_fit);
        rows.shrink_to_fit();
        Block { buckets, rows, columns, expiries, valid_from }
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    proptest! {
        #[test]
        fn a_token_is_among_the_keys_of_its_bucket(
            start in prop_oneof![Just(0), Just(u64::MAX - 9), any::<u64>()],
            length in prop_oneof![1..200_000_u64, Just(u64::MAX), any::<u64>()],
            offset in prop_oneof![0..200_000_u64, any::<u64>()],
        ) {
            let grid = Grid::of(TokenRange { start, end: start.checked_add(length).unwrap_or(0) });
            let keyspace = Keyspace(255);
            for token in [0, start.wrapping_add(offset), u64::MAX].map(Token) {
                let bucket = grid.bucket(token);
                let keys = grid.first_key(keyspace, bucket)..grid.first_key(keyspace, bucket + 1);
                prop_assert!(keys.contains(&key::players(keyspace, token).start), "{token} in {bucket} of {grid:?}");
            }
        }
    }
}
