//! Divides a node's memory budget among its memtables, caches and queries.
//!
//! Each component's limit can be set individually. Without a total (`memory_bytes`), the other components use their
//! defaults. With a total, each of them gets its minimum plus a share of the remainder, in proportion to the difference
//! between its default and its minimum. Short-lived memory of work in progress is not part of the budget; for client
//! requests it is limited before it is allocated.

use galoo_node::config::Memory;

use super::{ConfigError, GIB, MIB, QueryFile, StorageFile, within};

/// One component's configuration key, configured value, minimum and default.
struct BudgetItem {
    field: &'static str,
    set: Option<u64>,
    /// The minimum in bytes.
    least: u64,
    /// The default in bytes.
    usual: u64,
}

impl BudgetItem {
    /// Returns the bytes reserved for the component: its configured value, or else its minimum.
    fn needs(&self) -> u64 {
        self.set.unwrap_or(self.least)
    }

    /// Returns the component's weight in dividing the remainder, which is 0 if it has a configured value.
    fn share(&self) -> u64 {
        if self.set.is_some() { 0 } else { self.usual - self.least }
    }
}

/// The maximum for one component and for the total.
const BYTES_MAX: u64 = 1_024 * GIB;

/// Computes each component's limit from the optional `total` and the individually configured limits.
pub(super) fn divide(total: Option<u64>, storage: &StorageFile, query: &QueryFile) -> Result<Memory, ConfigError> {
    let default = Memory::default();
    let part = |field, set, least, usual: usize| BudgetItem { field, set, least, usual: usual as u64 };
    let parts = [
        part("storage.memtable_bytes", storage.memtable_bytes, 8 * MIB, default.memtables),
        part("storage.block_cache_bytes", storage.block_cache_bytes, MIB, default.block_cache),
        part("storage.page_cache_bytes", storage.page_cache_bytes, 0, default.segment_pages),
        part("storage.segment_reader_bytes", storage.segment_reader_bytes, 8 * MIB, default.segment_readers),
        part("storage.chunk_index_bytes", storage.chunk_index_bytes, 16 * MIB, default.chunk_indexes),
        part("storage.remote_cache_bytes", storage.remote_cache_bytes, 0, default.remote_rows),
        part("query.rollup_cache_bytes", query.rollup_cache_bytes, MIB, default.rollups),
        part("query.memory_bytes", query.memory_bytes, 16 * MIB, default.queries),
    ];
    for BudgetItem { field, set, least, usual } in &parts {
        within(field, *set, *usual, *least, BYTES_MAX)?;
    }
    let needed: u64 = parts.iter().map(BudgetItem::needs).sum();
    let shares: u64 = parts.iter().map(BudgetItem::share).sum();
    let left = match total {
        None => shares,
        Some(total) => {
            within("memory_bytes", Some(total), total, MIB, BYTES_MAX)?;
            total.checked_sub(needed).ok_or(ConfigError::Memory { total, needed })?
        }
    };
    let bytes = parts.map(|part| {
        let more = u128::from(left) * u128::from(part.share()) / u128::from(shares.max(1));
        usize::try_from(u128::from(part.needs()) + more).unwrap_or(usize::MAX)
    });
    let [memtables, block_cache, segment_pages, segment_readers, chunk_indexes, remote_rows, rollups, queries] = bytes;
    Ok(Memory { memtables, block_cache, segment_pages, segment_readers, chunk_indexes, remote_rows, rollups, queries })
}

#[cfg(test)]
mod tests {
    use super::*;

    const USUAL: Memory = Memory {
        memtables: 256 << 20,
        block_cache: 128 << 20,
        segment_pages: 192 << 20,
        segment_readers: 128 << 20,
        chunk_indexes: 64 << 20,
        remote_rows: 64 << 20,
        rollups: 64 << 20,
        queries: 384 << 20,
    };

    /// Returns the sum of all components' limits.
    fn total_bytes(memory: &Memory) -> usize {
        let Memory {
            memtables,
            block_cache,
            segment_pages,
            segment_readers,
            chunk_indexes,
            remote_rows,
            rollups,
            queries,
        } = *memory;
        [memtables, block_cache, segment_pages, segment_readers, chunk_indexes, remote_rows, rollups, queries]
            .iter()
            .sum()
    }

    fn memory(total_mib: Option<u64>, storage: &StorageFile) -> Result<Memory, ConfigError> {
        divide(total_mib.map(|mib| mib * MIB), storage, &QueryFile::default())
    }

    #[test]
    fn unconfigured_components_share_the_remaining_memory() {
        let none = StorageFile::default();
        assert_eq!(memory(None, &none).expect("valid"), USUAL);
        assert_eq!(memory(Some(1_280), &none).expect("valid"), USUAL, "the total equals the sum of the defaults");
        let pages = StorageFile { page_cache_bytes: Some(0), memtable_bytes: Some(GIB), ..StorageFile::default() };
        let set = Memory { memtables: 1 << 30, segment_pages: 0, ..USUAL };
        assert_eq!(memory(None, &pages).expect("valid"), set, "the other components keep their defaults");
        for total_mib in [50, 51, 500, 1_280, 3_000, 64 * 1_024] {
            let found = memory(Some(total_mib), &none).expect("valid");
            let left = (total_mib << 20) - total_bytes(&found) as u64;
            assert!(left < 8, "{left} bytes of {total_mib} MiB are unassigned: {found:?}");
        }
        let found = memory(Some(1_500), &pages).expect("valid");
        assert_eq!((found.memtables, found.segment_pages, (1_500 << 20) - total_bytes(&found) < 8), (1 << 30, 0, true));
        assert!(found.queries < USUAL.queries && found.queries > found.block_cache, "{found:?}");
    }

    #[test]
    fn component_limits_above_the_total_are_rejected() {
        let large = StorageFile { block_cache_bytes: Some(GIB), ..StorageFile::default() };
        let error = memory(Some(1_000), &large).expect_err("invalid").to_string();
        assert!(error.contains("memory_bytes is 1048576000") && error.contains("at least 1125122048"), "{error}");
        assert!(memory(Some(49), &StorageFile::default()).is_err(), "too little for any node");
        let small = StorageFile { chunk_index_bytes: Some(1), ..StorageFile::default() };
        let error = memory(None, &small).expect_err("invalid").to_string();
        assert!(error.contains("storage.chunk_index_bytes is 1; it must be 16777216"), "{error}");
    }
}
