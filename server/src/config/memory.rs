//! Divides a node's memory budget among its memtables, caches, queries and buffers.
//!
//! Each component's limit can be set individually. Without a total (`memory_bytes`), the other components use their
//! defaults. With a total, each of them gets its minimum plus a share of the remainder, in proportion to the difference
//! between its default and its minimum. In a cgroup whose limit is less than twice the defaults, the total defaults
//! to half of that limit.

use std::{fs, path::Path};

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
pub(super) fn divide(
    total: Option<u64>,
    cgroup_bytes: Option<u64>,
    storage: &StorageFile,
    query: &QueryFile,
    buffers: Option<u64>,
) -> Result<Memory, ConfigError> {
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
        part("buffer_bytes", buffers, 0, default.buffers),
    ];
    for BudgetItem { field, set, least, usual } in &parts {
        within(field, *set, *usual, *least, BYTES_MAX)?;
    }
    let needed: u64 = parts.iter().map(BudgetItem::needs).sum();
    let shares: u64 = parts.iter().map(BudgetItem::share).sum();
    let left = match total {
        None => cgroup_bytes.map_or(shares, |limit| (limit / 2).saturating_sub(needed).min(shares)),
        Some(total) => {
            within("memory_bytes", Some(total), total, MIB, BYTES_MAX)?;
            total.checked_sub(needed).ok_or(ConfigError::Memory { total, needed })?
        }
    };
    let bytes = parts.map(|part| {
        let more = u128::from(left) * u128::from(part.share()) / u128::from(shares.max(1));
        usize::try_from(u128::from(part.needs()) + more).unwrap_or(usize::MAX)
    });
    let [memtables, block_cache, segment_pages, segment_readers, chunk_indexes, rest @ ..] = bytes;
    let [remote_rows, rollups, queries, buffers] = rest;
    Ok(Memory {
        memtables,
        block_cache,
        segment_pages,
        segment_readers,
        chunk_indexes,
        remote_rows,
        rollups,
        queries,
        buffers,
    })
}

/// Returns the lowest memory limit of the process's cgroup and its ancestors, if there is one.
pub(super) fn cgroup_limit() -> Option<u64> {
    limit_below(Path::new("/sys/fs/cgroup"), &fs::read_to_string("/proc/self/cgroup").ok()?)
}

/// `cgroups` has lines of `ID:CONTROLLERS:PATH`, where version 2 has no controllers.
fn limit_below(root: &Path, cgroups: &str) -> Option<u64> {
    let mut limits = Vec::new();
    for line in cgroups.lines() {
        let (dir, file, path) = match line.splitn(3, ':').collect::<Vec<_>>()[..] {
            [_, "", path] => ("", "memory.max", path),
            [_, "memory", path] => ("memory", "memory.limit_in_bytes", path),
            _ => continue,
        };
        // In a container, only the root exists, and it is the container's own cgroup.
        let files =
            Path::new(path.trim_start_matches('/')).ancestors().map(|path| root.join(dir).join(path).join(file));
        limits.extend(files.filter_map(|file| fs::read_to_string(file).ok()?.trim().parse::<u64>().ok()));
    }
    // Version 1 shows a huge number for no limit.
    limits.into_iter().min().filter(|limit| *limit <= BYTES_MAX)
}

/// Returns the process's memory above which statements are cancelled. The margin above `total` is for the code's own
/// memory, for background work and for the allocator's fragmentation.
pub(super) fn process_limit(total: Option<u64>, cgroup_bytes: Option<u64>) -> Option<usize> {
    let of_total = total.map(|total| total + (total / 4).max(192 * MIB));
    let limit = of_total.into_iter().chain(cgroup_bytes.map(|limit| limit / 10 * 9)).min()?;
    usize::try_from(limit).ok()
}

#[cfg(test)]
mod tests {
    use super::*;

    const USUAL: Memory = Memory {
        memtables: 256 << 20,
        block_cache: 224 << 20,
        segment_pages: 96 << 20,
        segment_readers: 128 << 20,
        chunk_indexes: 64 << 20,
        remote_rows: 64 << 20,
        rollups: 64 << 20,
        queries: 384 << 20,
        buffers: 512 << 20,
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
            buffers,
        } = *memory;
        [memtables, block_cache, segment_pages, segment_readers, chunk_indexes, remote_rows, rollups, queries, buffers]
            .iter()
            .sum()
    }

    fn memory(total_mib: Option<u64>, storage: &StorageFile) -> Result<Memory, ConfigError> {
        divide(total_mib.map(|mib| mib * MIB), None, storage, &QueryFile::default(), None)
    }

    #[test]
    fn unconfigured_components_share_the_remaining_memory() {
        let none = StorageFile::default();
        assert_eq!(memory(None, &none).expect("valid"), USUAL);
        assert_eq!(memory(Some(1_792), &none).expect("valid"), USUAL, "the total equals the sum of the defaults");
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
    fn the_default_follows_a_small_cgroup_limit() {
        let root = tempfile::tempdir().expect("a directory");
        fs::create_dir_all(root.path().join("a/b")).expect("creates");
        fs::write(root.path().join("a/b/memory.max"), "max\n").expect("writes");
        assert_eq!(limit_below(root.path(), "0::/a/b\n"), None);
        fs::write(root.path().join("a/memory.max"), "1073741824\n").expect("writes");
        assert_eq!(limit_below(root.path(), "1:cpu:/\n0::/a/b\n"), Some(GIB));

        let within =
            |limit| divide(None, Some(limit), &StorageFile::default(), &QueryFile::default(), None).expect("valid");
        assert_eq!(within(GIB), memory(Some(512), &StorageFile::default()).expect("valid"));
        assert_eq!(within(64 * GIB), USUAL);
        assert_eq!(total_bytes(&within(MIB)), 50 << 20, "a limit that is too small gives the minimums");
        assert_eq!([process_limit(None, None), process_limit(Some(512 * MIB), Some(GIB))], [None, Some(704 << 20)]);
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
