//! The keys of large tables. The parent module documents their layout.

use std::ops::{Range, RangeInclusive};

use galoo_proto::Keyspace;

use super::{prefix_end, prefix_range, tagged};

pub(crate) const TABLE_PART: u8 = 0x6c;
pub(crate) const TABLE_BLOCK: u8 = 0x6d;
/// The offset of the position in the key of a block.
pub(crate) const TABLE_BLOCK_POSITION_AT: usize = 17;

/// The key of a part's record.
pub(crate) fn table_part(keyspace: Keyspace, part: u64) -> Vec<u8> {
    let mut key = tagged(keyspace, TABLE_PART);
    key.extend(part.to_be_bytes());
    key
}

/// The range of the records of all parts.
pub(crate) fn table_parts(keyspace: Keyspace) -> Range<Vec<u8>> {
    prefix_range(tagged(keyspace, TABLE_PART))
}

/// The key of a block.
pub(crate) fn table_block(keyspace: Keyspace, part: u64, position: u64) -> Vec<u8> {
    let mut key = tagged(keyspace, TABLE_BLOCK);
    key.extend(part.to_be_bytes());
    key.extend(position.to_be_bytes());
    key
}

/// The range of a part's blocks at `positions`.
pub(crate) fn table_blocks(keyspace: Keyspace, part: u64, positions: RangeInclusive<u64>) -> Range<Vec<u8>> {
    table_block(keyspace, part, *positions.start())..prefix_end(&table_block(keyspace, part, *positions.end()))
}

/// The range of the records and blocks of all parts.
pub(crate) fn all_table_rows(keyspace: Keyspace) -> Range<Vec<u8>> {
    tagged(keyspace, TABLE_PART)..prefix_end(&tagged(keyspace, TABLE_BLOCK))
}
