//! Compares an index with the cells of its shard: first each cell with its entry, and then each entry with its cells.

use std::sync::Arc;

use galoo_proto::{Token, index::Location};

use super::{
    layout::{self, Keys, Origin},
    maintenance::{STEP_ROWS, backfill_step, scan},
    values,
};
use crate::{Result, engine::Family, key::RowKind, shard::apply_batch::ApplyBatch, view::View};

/// The number of rows that one step compares.
const ROWS_MAX: usize = 20 * STEP_ROWS;

/// The key, without its prefix, at which a comparison continues.
#[derive(Clone, Debug)]
pub(crate) enum IndexCursor {
    Cells(Vec<u8>),
    Entries(Vec<u8>),
}

impl Default for IndexCursor {
    fn default() -> Self {
        Self::Cells(Vec::new())
    }
}

impl View {
    /// Compares the next block of an index. Returns the description of a difference, and where to continue.
    pub(crate) fn verify_index(&self, id: u64, cursor: &IndexCursor) -> Result<(Option<String>, Option<IndexCursor>)> {
        // Apply defines the entry of a row, so the comparison uses its code on the snapshot.
        let batch = ApplyBatch::new(self.snapshot().clone(), self.keyspace(), *self.state(), Arc::default(), false)?;
        let Some(position) = batch.index_position(id) else { return Ok((None, None)) };
        let index = batch.index_at(position);
        let keys = Keys { keyspace: self.keyspace(), id };
        let computed = |row: &Location| batch.computed_origin(index, &row.player_id, &row.qualifier, &[]);

        // Expired entries and those of another shard's players wait for their removal.
        let mut is_equal = true;
        let next = match cursor {
            IndexCursor::Cells(from) => {
                let block = backfill_step(self, index, from, ROWS_MAX)?;
                for row in &block.rows {
                    let Some(origin) = computed(row)? else { continue };
                    let entry =
                        batch.get(Family::Producers, &keys.entry(&origin.values, &row.player_id, &row.qualifier))?;
                    let stored = batch.stored_origin(position, &row.player_id, &row.qualifier)?;
                    is_equal &= entry.is_some() && stored == Some(origin);
                }
                Some(block.next.map_or(IndexCursor::Entries(Vec::new()), IndexCursor::Cells))
            }
            IndexCursor::Entries(from) => {
                let mut entries = Vec::new();
                let range = keys.key(RowKind::IndexEntry, from)..keys.all(RowKind::IndexEntry).end;
                let next = scan(self, Family::Producers, &range, |key, row| {
                    let suffix = &key[layout::PREFIX_BYTES..];
                    let rest = values::skip(suffix, index.columns.len()).unwrap_or_default();
                    let values = suffix[..suffix.len() - rest.len()].to_vec();
                    entries.push((layout::take_location(rest)?, Origin { expires: layout::expiry_of(row)?, values }));
                    Ok(entries.len() < ROWS_MAX)
                })?;
                for (row, origin) in entries {
                    if origin.expires > self.hlc() && self.range().contains(Token::of(&row.player_id)) {
                        is_equal &= computed(&row)? == Some(origin);
                    }
                }
                next.map(|key| IndexCursor::Entries(key[layout::PREFIX_BYTES..].to_vec()))
            }
        };
        Ok(((!is_equal).then(|| format!("index {:?} differs from its cells", index.name)), next))
    }
}
