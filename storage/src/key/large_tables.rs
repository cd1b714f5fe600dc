//! The keys of large tables. [`RowKind`] documents their layout.

use std::ops::{Range, RangeInclusive};

use galoo_proto::Keyspace;

use super::{RowKind, prefix_end, with_numbers};

/// The key of a part's record.
pub(crate) fn table_part(keyspace: Keyspace, part: u64) -> Vec<u8> {
    with_numbers(keyspace, RowKind::TablePart, &[part])
}

/// The key of a block.
pub(crate) fn table_block(keyspace: Keyspace, part: u64, position: u64) -> Vec<u8> {
    with_numbers(keyspace, RowKind::TableBlock, &[part, position])
}

/// The range of a part's blocks at `positions`.
pub(crate) fn table_blocks(keyspace: Keyspace, part: u64, positions: RangeInclusive<u64>) -> Range<Vec<u8>> {
    table_block(keyspace, part, *positions.start())..prefix_end(&table_block(keyspace, part, *positions.end()))
}
