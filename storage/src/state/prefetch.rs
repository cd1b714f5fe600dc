//! Reads the row headers and the cells that writes name, in batched lookups, before they are evaluated.

use galoo_proto::value::PlayerWrite;

use crate::{Result, cell::Header, engine::Family, key, shard::apply_batch::ApplyBatch};

/// The most cells of a write that are read ahead.
const CELLS_MAX: usize = 16;
/// The number of writes from which a transaction counts as a bulk change, and the most whose rows are read together.
const BULK_WRITES_MIN: usize = 32;
pub(super) const BULK_WRITES_MAX: usize = 256;
/// The size of a row above which a bulk change does not read its cells ahead, which bounds the memory.
const BULK_ROW_BYTES_MAX: u64 = 64 << 10;

/// The prefetched header and cells of one write.
pub(super) struct Prefetched {
    /// The [live header](ApplyBatch::live_header).
    pub(super) header: Header,
    /// The keys and rows of some cells.
    pub(super) cells: Vec<(Vec<u8>, Option<Vec<u8>>)>,
}

impl ApplyBatch {
    /// Returns the distinct keys of the first cells that a write names.
    fn first_cells(&self, write: &PlayerWrite) -> Vec<Vec<u8>> {
        let tested = write.preconditions.iter().map(|condition| (&*condition.family, &*condition.qualifier));
        let changed = write.mutations.iter().map(|mutation| (&*mutation.family, &*mutation.qualifier));
        let mut keys = Vec::with_capacity(4);
        for (family, qualifier) in tested.chain(changed).take(CELLS_MAX) {
            let cell = key::cell(self.keyspace, &write.player_id, family, qualifier);
            if !family.is_empty() && !keys.contains(&cell) {
                keys.push(cell);
            }
        }
        keys
    }

    /// Reads ahead for one write. Its rows are usually in one block, which a batched lookup finds only once.
    pub(super) fn prefetch(&self, write: &PlayerWrite) -> Result<Prefetched> {
        let mut keys = self.first_cells(write);
        keys.push(key::row(self.keyspace, &write.player_id));
        let mut rows = self.get_many(Family::Cells, &keys)?;
        let header = self.live_header(rows.pop().flatten())?;
        Ok(Prefetched { header, cells: keys.into_iter().zip(rows).collect() })
    }

    /// Reads ahead for the writes of an import or a job, which must not evict the game's rows from the row cache.
    /// Returns nothing for a few writes.
    pub(super) fn prefetch_bulk(&self, writes: &[PlayerWrite]) -> Result<Vec<Prefetched>> {
        if writes.len() < BULK_WRITES_MIN {
            return Ok(Vec::new());
        }
        let row_keys: Vec<_> = writes.iter().map(|write| key::row(self.keyspace, &write.player_id)).collect();
        let mut all = Vec::with_capacity(writes.len());
        let mut keys = Vec::new();
        let mut readers = Vec::new();
        for (write, stored) in writes.iter().zip(self.get_many_once(Family::Cells, &row_keys)?) {
            // A row without a header has no cell that any read can see, so a new player takes one lookup.
            let is_new = stored.is_none();
            let header = self.live_header(stored)?;
            let mut cells = Vec::new();
            if is_new {
                cells.extend(self.first_cells(write).into_iter().map(|cell| (cell, None)));
            } else if (1..=BULK_ROW_BYTES_MAX).contains(&header.bytes) {
                keys.extend(self.first_cells(write));
                readers.resize(keys.len(), all.len());
            }
            all.push(Prefetched { header, cells });
        }

        let rows = self.get_many_once(Family::Cells, &keys)?;
        for (reader, cell) in readers.into_iter().zip(keys.into_iter().zip(rows)) {
            all[reader].cells.push(cell);
        }
        Ok(all)
    }
}
