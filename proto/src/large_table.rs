//! The messages of large SQL tables (`large_table.proto`), their buckets and their limits.

use std::ops::RangeInclusive;

pub use crate::galoo::large_table::v1::*;

/// The token ring is divided into 256 equal *buckets*. These bits of a token or a block's position identify its bucket.
pub const BUCKET_BITS: u64 = 0xff << 56;
/// Maximum encoded size of a block, and therefore of a row.
pub const BLOCK_BYTES_MAX: usize = 3 << 20;
/// Maximum number of players that one shard can erase while a part is being written. One more aborts the part.
pub const ERASURES_DURING_LOAD_MAX: usize = 1_024;

/// Returns the tokens of the bucket that contains a token or a block's position.
pub fn bucket_of(position: u64) -> RangeInclusive<u64> {
    (position & BUCKET_BITS)..=(position | !BUCKET_BITS)
}
