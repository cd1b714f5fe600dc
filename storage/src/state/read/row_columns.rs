//! Scans the current state of all rows of a shard as columns, through the [cache](crate::engine::cached::columns).

use std::{ops::Range, sync::Arc};

use arrow::{
    array::{RecordBatch, RecordBatchOptions},
    datatypes::SchemaRef,
};
use galoo_proto::{Hlc, value::ValueKind};

use super::block::{BUCKETS, Block, BlockBuilder, Grid};
use crate::{
    Result,
    engine::{Direction, Family, cached::columns::CachedTable},
    key,
    view::{BATCH_ROWS_MAX, Batches, Ids, View},
};

/// The number of parts in which the rows of a shard can be scanned. No block spans two.
pub const ROW_SECTIONS: u32 = 16;
const SECTION_BUCKETS: u32 = BUCKETS / ROW_SECTIONS;
/// A scan of more columns does not use the cache.
const CACHED_COLUMNS_MAX: usize = 64;
/// A block is read again as a whole if it has fewer than this many rows for each stale bucket, which costs a seek.
const ROWS_PER_SEEK_MIN: usize = 4;
/// The keys from which [`View::estimated_rows`] extrapolates.
const SAMPLED_KEYS: usize = 256;

/// A column of a table with one row for each player or entity.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum RowColumn {
    /// The row's id.
    Id,
    /// The newest value of a cell.
    Cell {
        /// The cell's family.
        family: String,
        /// The cell's qualifier.
        qualifier: String,
        /// The column's type, as in [`ValueBuilder`](crate::view::ValueBuilder).
        kind: ValueKind,
    },
}

impl View {
    /// Returns the rows with `ids` that have a live cell, in some of the [`ROW_SECTIONS`].
    ///
    /// `schema` must have the columns' types.
    pub fn row_columns(&self, ids: &Ids, columns: &[RowColumn], schema: &SchemaRef, sections: Range<u32>) -> Batches {
        let cache = self.reader.cached_columns(self.keyspace).filter(|_| columns.len() <= CACHED_COLUMNS_MAX);
        let table = cache.and_then(|cache| cache.table(Grid::of(self.range()), ids, columns));
        let (stored, positions) = match &table {
            Some(table) => {
                let position = |column| table.columns.iter().position(|cached| cached == column);
                (table.columns.clone(), columns.iter().filter_map(position).collect())
            }
            None => (columns.into(), (0..columns.len()).collect()),
        };
        Box::new(RowScan {
            view: self.clone(),
            ids: ids.clone(),
            table,
            stored,
            positions,
            schema: schema.clone(),
            buckets: sections.start * SECTION_BUCKETS..sections.end * SECTION_BUCKETS,
            block: None,
        })
    }

    /// Estimates the number of rows from the tokens of the first few, because tokens are uniform.
    pub fn estimated_rows(&self) -> Result<u64> {
        let keys = key::keyspace_range(self.keyspace);
        let mut stored = self.reader.rows(Family::Cells, &keys.start..&keys.end, Direction::Forward)?;
        let mut rows = 0_u64;
        let mut last = None;
        for _ in 0..SAMPLED_KEYS {
            let Some((key, _)) = stored.next()? else { return Ok(rows) };
            let token = key::cell_token(key);
            rows += u64::from(std::mem::replace(&mut last, token) != token);
        }
        let range = self.range();
        let tokens_to = |last: u64| u128::from(last.saturating_sub(range.start)) + 1;
        let sampled = tokens_to(last.map_or(0, |token| token.0));
        Ok(u64::try_from(u128::from(rows) * tokens_to(range.end.wrapping_sub(1)) / sampled).unwrap_or(u64::MAX))
    }
}

struct RowScan {
    view: View,
    ids: Ids,
    table: Option<CachedTable>,
    /// The columns of the blocks, and the position of each wanted column among them.
    stored: Arc<[RowColumn]>,
    positions: Vec<usize>,
    schema: SchemaRef,
    /// The buckets after the current block.
    buckets: Range<u32>,
    /// The current block and its unread rows.
    block: Option<(Arc<Block>, Range<usize>)>,
}

impl RowScan {
    fn builder(&self) -> BlockBuilder<'_> {
        BlockBuilder::new(&self.view, &self.ids, &self.stored)
    }

    /// Returns the block that starts at the first unread bucket.
    fn next_block(&self) -> Result<Arc<Block>> {
        self.view.check_cancelled()?;
        let start = self.buckets.start;
        let mut end = (start / SECTION_BUCKETS + 1) * SECTION_BUCKETS;
        if let Some(table) = &self.table
            && let Some((cached, tick)) = table.block_from(start)
        {
            if cached.buckets.start > start {
                end = end.min(cached.buckets.start);
            } else if let Some(current) = self.updated(table, &cached, tick)? {
                return Ok(current);
            } else {
                end = cached.buckets.end;
            }
        }
        let mut builder = self.builder();
        let end = builder.read(start..end, true)?;
        Ok(self.cached(builder.finish(start..end)))
    }

    /// Returns a cached block as this view sees it, or `None` if its buckets must all be read again.
    fn updated(&self, table: &CachedTable, block: &Arc<Block>, tick: u64) -> Result<Option<Arc<Block>>> {
        let now = self.view.now;
        let expired = block.expiries.iter().filter(|(_, expires)| *expires <= now).map(|(bucket, _)| *bucket);
        let written = table.written(block.buckets.clone(), tick);
        let mut stale: Vec<u32> = written.chain(expired).chain(table.patched(&block.buckets)).collect();
        stale.sort_unstable();
        stale.dedup();
        if now < block.valid_from || stale.len() * ROWS_PER_SEEK_MIN > block.rows.len() {
            return Ok(None);
        }
        if stale.is_empty() {
            return Ok(Some(block.clone()));
        }

        let mut builder = self.builder();
        for adjacent in stale.chunk_by(|previous, next| previous + 1 == *next) {
            builder.read(adjacent[0]..adjacent[0] + adjacent.len() as u32, false)?;
        }
        Ok(Some(self.cached(block.patched(&stale, builder.finish(block.buckets.clone()))?)))
    }

    /// Offers a block of this view to the cache.
    fn cached(&self, mut block: Block) -> Arc<Block> {
        let Some(table) = &self.table else { return Arc::new(block) };
        // No other view may trust the rows that only this one shows.
        block.expiries.extend(table.patched(&block.buckets).map(|bucket| (bucket, Hlc(0))));
        let block = Arc::new(block);
        table.insert(&block);
        block
    }

    fn next_batch(&mut self) -> Result<Option<RecordBatch>> {
        loop {
            if let Some((block, unread)) = self.block.as_mut().filter(|(_, unread)| unread.start < unread.end) {
                let rows = unread.len().min(BATCH_ROWS_MAX);
                let columns = self.positions.iter().map(|position| block.columns[*position].slice(unread.start, rows));
                let options = RecordBatchOptions::new().with_row_count(Some(rows));
                let batch = RecordBatch::try_new_with_options(self.schema.clone(), columns.collect(), &options)?;
                unread.start += rows;
                return Ok(Some(batch));
            }
            if self.buckets.is_empty() {
                return Ok(None);
            }
            let block = self.next_block()?;
            self.buckets.start = block.buckets.end;
            let rows = 0..block.rows.len();
            self.block = Some((block, rows));
        }
    }
}

impl Iterator for RowScan {
    type Item = Result<RecordBatch>;

    fn next(&mut self) -> Option<Self::Item> {
        self.next_batch().transpose()
    }
}
