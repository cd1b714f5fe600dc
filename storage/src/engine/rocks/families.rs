//! The RocksDB options of each column family.
//!
//! A compaction filter drops unreadable player state. Compaction filters ignore snapshots, so `engine::gc` protects the
//! rows that live snapshots can read.

use std::{collections::HashMap, ffi::CStr, sync::Arc};

use galoo_proto::{Hlc, Keyspace};
use rocksdb::{
    BlockBasedIndexType, BlockBasedOptions, Cache, ColumnFamilyDescriptor, CompactionDecision, DBCompactionStyle,
    DBCompressionType, DataBlockIndexType, UniversalCompactOptions,
    compaction_filter::CompactionFilter,
    compaction_filter_factory::{CompactionFilterContext, CompactionFilterFactory},
};

use super::Options;
use crate::{
    cell,
    engine::{Family, gc::GcTimes},
    key::keyspace_of,
};

/// The minimum size at which a family switches to a new memtable. A quarter of the total budget is used if larger.
const MEMTABLE_BYTES_MIN: usize = 64 << 20;
/// The number of memtables per family at which RocksDB stalls writes. This is a multiple of the budget, so callers of
/// `Engine::load` can apply backpressure long before.
const MEMTABLES_MAX: i32 = 12;
/// A file is compacted if half of any window of this many adjacent rows are tombstones.
const SPARSE_WINDOW_ROWS: usize = 4_096;
/// The age at which files of player state are compacted, so that deleted data also disappears from ranges that receive
/// no writes.
const REWRITE_SECONDS: u64 = 24 * 60 * 60;

/// Returns descriptors for all column families, including RocksDB's mandatory `default`.
pub(super) fn descriptors(options: &Options, cache: &Cache, gc_times: &Arc<GcTimes>) -> Vec<ColumnFamilyDescriptor> {
    let of = |family: Family| {
        let options = family_options(family, options.memtable_bytes_max, cache, gc_times);
        ColumnFamilyDescriptor::new(family.name(), options)
    };
    let default = ColumnFamilyDescriptor::new("default", rocksdb::Options::default());
    Family::ALL.map(of).into_iter().chain([default]).collect()
}

/// Creates compaction filters that drop unreadable rows, using the garbage collection times in effect when each
/// compaction starts.
struct GcFilterFactory {
    family: Family,
    times: Arc<GcTimes>,
}

impl CompactionFilterFactory for GcFilterFactory {
    type Filter = GcFilter;

    fn create(&mut self, _: CompactionFilterContext) -> GcFilter {
        GcFilter { family: self.family, allowed: self.times.allowed() }
    }

    fn name(&self) -> &CStr {
        c"galoo.gc"
    }
}

/// The filter for one compaction.
struct GcFilter {
    family: Family,
    allowed: HashMap<Keyspace, Hlc>,
}

impl CompactionFilter for GcFilter {
    fn filter(&mut self, _: u32, key: &[u8], value: &[u8]) -> CompactionDecision {
        match keyspace_of(key).and_then(|keyspace| self.allowed.get(&keyspace)) {
            Some(gc) if !cell::is_readable(self.family, value, *gc) => CompactionDecision::Remove,
            _ => CompactionDecision::Keep,
        }
    }

    fn name(&self) -> &CStr {
        c"galoo.gc"
    }
}

pub(super) fn family_options(
    family: Family,
    memtable_bytes_max: usize,
    cache: &Cache,
    gc_times: &Arc<GcTimes>,
) -> rocksdb::Options {
    let mut options = rocksdb::Options::default();
    let mut table = BlockBasedOptions::default();
    table.set_block_cache(cache);
    table.set_format_version(6);
    table.set_cache_index_and_filter_blocks(true);
    table.set_pin_l0_filter_and_index_blocks_in_cache(true);
    table.set_block_size(16 << 10);
    options.set_compression_type(DBCompressionType::Lz4);
    options.set_max_write_buffer_number(MEMTABLES_MAX);
    let write_buffer_bytes = MEMTABLE_BYTES_MIN.max(memtable_bytes_max / 4);
    options.set_write_buffer_size(write_buffer_bytes);
    if matches!(family, Family::Cells | Family::Producers) {
        // Most reads of these families are lookups, and each one that misses the caches decompresses a whole block.
        table.set_block_size(4 << 10);
        table.set_data_block_index_type(DataBlockIndexType::BinaryAndHash);
        // The filter of a memtable is allocated up front and counts against the budget, so it must scale with that.
        options.set_memtable_whole_key_filtering(true);
        options.set_memtable_prefix_bloom_ratio(memtable_bytes_max as f64 / 512.0 / write_buffer_bytes as f64);
    }
    match family {
        Family::Cells | Family::History => {
            // The history is only scanned, and a scan cannot use a filter.
            if family == Family::Cells {
                filter(&mut table)
            } else {
                partition_index(&mut table)
            }
            options.set_compaction_filter_factory(GcFilterFactory { family, times: gc_times.clone() });
            options.set_periodic_compaction_seconds(REWRITE_SECONDS);
        }
        Family::Producers => {
            filter(&mut table);
            // Expired topic records must also leave the files of partitions that receive no writes.
            options.set_periodic_compaction_seconds(REWRITE_SECONDS);
        }
        Family::Rollups => {
            filter(&mut table);
            // Compact a file with many point tombstones regardless of its size, because scans must skip each tombstone
            // until then.
            options.add_compact_on_deletion_collector_factory(SPARSE_WINDOW_ROWS, SPARSE_WINDOW_ROWS / 2, 0.0);
        }
        Family::Meta => {}
        Family::Chunks => {
            // Chunks are short-lived: they become segments and are range-deleted, and their files are then reclaimed.
            // Minimize rewrites until that happens.
            options.set_compaction_style(DBCompactionStyle::Universal);
            let mut universal = UniversalCompactOptions::default();
            universal.set_size_ratio(20);
            universal.set_min_merge_width(4);
            options.set_universal_compaction_options(&universal);
            options.set_level_zero_file_num_compaction_trigger(24);
            // The default slows writes down at 20 files.
            options.set_level_zero_slowdown_writes_trigger(48);
            options.set_level_zero_stop_writes_trigger(64);
        }
    }
    options.set_block_based_table_factory(&table);
    options
}

/// Enables partitioned bloom filters. A large file's unpartitioned filter exceeds a block cache shard, and would be
/// read again for every key.
fn filter(table: &mut BlockBasedOptions) {
    table.set_bloom_filter(10.0, false);
    table.set_partition_filters(true);
    partition_index(table);
}

fn partition_index(table: &mut BlockBasedOptions) {
    table.set_index_type(BlockBasedIndexType::TwoLevelIndexSearch);
    table.set_pin_top_level_index_and_filter(true);
}
