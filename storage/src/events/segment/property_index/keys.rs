//! The keys file of an index, which is a static hash table. [`super`] documents its layout.
//!
//! A lookup takes three small reads and needs nothing in memory, so the number of indexes is not limited by a cache.

use std::io::{self, Write};

use bytes::{Buf, BufMut};

use super::{Checksums, read::Input};
use crate::Result;

/// The mean number of entries in a bucket.
const BUCKET_ENTRIES: usize = 32;
const ENTRY_BYTES: usize = 16;

/// A key, and one block of the copy that has events with that key.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct Entry {
    pub(super) key: u64,
    /// The block's offset in the copy.
    pub(super) offset: u32,
    /// The size that those events would have in a chunk, in bytes.
    pub(super) bytes: u32,
}

impl Entry {
    /// Returns the entry of a key whose events are not in the copy. It is too large for any lookup to use it.
    pub(super) fn without_copy(key: u64) -> Self {
        Self { key, offset: 0, bytes: u32::MAX }
    }
}

/// Returns the bucket of a key. It grows with the key, so sorted entries are in bucket order.
fn bucket_of(key: u64, buckets: u32) -> u32 {
    (((key >> 32) * u64::from(buckets)) >> 32) as u32
}

/// Returns the position that a bucket's CRC covers. It includes the bucket count, which has no CRC of its own.
fn position(bucket: u32, buckets: u32) -> u64 {
    (u64::from(buckets) << 32) | u64::from(bucket)
}

/// Writes a keys file with these entries.
pub(super) fn write(mut entries: Vec<Entry>, checksums: &Checksums, output: &mut impl Write) -> io::Result<()> {
    let to_u32 = |number: usize| u32::try_from(number).map_err(io::Error::other);
    entries.sort_unstable();
    let count = to_u32(entries.len() / BUCKET_ENTRIES + 1)?;
    let start = |bucket: u32| entries.partition_point(|entry| bucket_of(entry.key, count) < bucket);

    output.write_all(&count.to_be_bytes())?;
    let table_bytes = 4 * (count as usize + 2);
    for bucket in 0..=count {
        output.write_all(&to_u32(table_bytes + ENTRY_BYTES * start(bucket) + 4 * bucket as usize)?.to_be_bytes())?;
    }

    let mut bytes: Vec<u8> = Vec::new();
    for bucket in 0..count {
        bytes.clear();
        for entry in &entries[start(bucket)..start(bucket + 1)] {
            bytes.put_u64(entry.key);
            bytes.put_u32(entry.offset);
            bytes.put_u32(entry.bytes);
        }
        output.write_all(&bytes)?;
        output.write_all(&checksums.of(position(bucket, count), &bytes))?;
    }
    Ok(())
}

/// Returns the entries of `keys`, which must be sorted. Reads each bucket at most once.
pub(super) fn find(input: &Input<'_>, checksums: &Checksums, keys: &[u64]) -> Result<Vec<Entry>> {
    let count = input.read(0, 4)?.as_slice().get_u32();
    let mut found = Vec::new();
    for keys in keys.chunk_by(|left, right| bucket_of(*left, count) == bucket_of(*right, count)) {
        let bucket = bucket_of(keys[0], count);
        let bounds = input.read(4 + 4 * u64::from(bucket), 8)?;
        let mut bounds = bounds.as_slice();
        let start = bounds.get_u32();
        let end = bounds.get_u32();

        let stored = input.read(start.into(), end.saturating_sub(start))?;
        let mut entries = match stored.split_last_chunk::<4>() {
            Some((entries, crc)) if *crc == checksums.of(position(bucket, count), entries) => entries,
            _ => return Err(input.corrupt(start.into(), "checksum mismatch")),
        };
        while entries.len() >= ENTRY_BYTES {
            let entry = Entry { key: entries.get_u64(), offset: entries.get_u32(), bytes: entries.get_u32() };
            if keys.binary_search(&entry.key).is_ok() {
                found.push(entry);
            }
        }
    }
    Ok(found)
}
