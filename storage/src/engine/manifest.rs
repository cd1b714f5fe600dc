//! Validates RocksDB's manifest before RocksDB opens it.
//!
//! The manifest lists the database's files. RocksDB detects most manifest corruption by CRC, but a corrupt record
//! header can make it loop forever (seen with RocksDB 11.8 when a record's type flips to one with a longer header).
//! This module checks every record's header and CRC first, so that the node reports an error instead of hanging.
//!
//! ```text
//! manifest   blocks of 32 KiB; no record crosses a block; a block's remainder too short for a header is zero
//! record     crc u32 (CRC-32C of type and payload, masked) | length u16 | type u8 | payload
//! type       1 full, 2 first, 3 middle, 4 last
//! ```
//!
//! Integers are little-endian. See `db/log_format.h` in RocksDB.

use std::{
    fs,
    io::ErrorKind,
    path::{Path, PathBuf},
};

use galoo_proto::limits::{PLAYER_ID_BYTES_MAX, QUALIFIER_BYTES_MAX};

use crate::{Error, Result};

const BLOCK_BYTES: usize = 32 << 10;
const HEADER_BYTES: usize = 7;
/// The unit that a disk writes atomically, in bytes.
const SECTOR_BYTES: usize = 512;
/// An upper bound on one manifest write, and so on a torn tail. A write lists files with their first and last keys.
const WRITE_BYTES_MAX: usize = FILES_MAX * 2 * (PLAYER_ID_BYTES_MAX + QUALIFIER_BYTES_MAX + 128);
/// The approximate number of files that a compaction produces. A flush produces one per column family.
const FILES_MAX: usize = 32;

/// A manifest whose last write was torn by a power loss. The write was never synced, so nothing depends on it.
pub(super) struct TornManifest {
    path: PathBuf,
    /// The offset of the first invalid record.
    at: usize,
}

impl TornManifest {
    /// Truncates the torn write. RocksDB ignores a short final record, but rejects one with a lost sector inside.
    pub(super) fn truncate(self) -> Result<()> {
        let file = fs::File::options().write(true).open(&self.path);
        file.and_then(|file| file.set_len(self.at as u64).and_then(|()| file.sync_all()))
            .map_err(|source| Error::File { action: "truncate", path: self.path, source })
    }

    /// Returns the error for a read-only open, which cannot truncate the file.
    pub(super) fn into_read_only_error(self) -> Error {
        let reason = "the last write is torn; start the node to truncate it".to_owned();
        Error::CorruptFile { subject: "manifest", path: self.path, offset: self.at as u64, reason }
    }
}

/// Checks the current manifest in `dir`, and returns it if its last write is torn. A directory without a manifest is
/// valid.
///
/// # Errors
/// [`Error::CorruptFile`] with the offset of the first corrupt record.
pub(super) fn check(dir: &Path) -> Result<Option<TornManifest>> {
    let read =
        |path: &Path| fs::read(path).map_err(|source| Error::File { action: "read", path: path.to_owned(), source });
    let current = dir.join("CURRENT");
    let name = match read(&current) {
        Err(Error::File { source, .. }) if source.kind() == ErrorKind::NotFound => return Ok(None),
        name => name?,
    };
    let corrupt = |path: &Path, offset: usize, reason: &str| Error::CorruptFile {
        subject: "manifest",
        path: path.to_owned(),
        offset: offset as u64,
        reason: reason.to_owned(),
    };
    let named = std::str::from_utf8(&name).ok().and_then(|name| name.strip_suffix('\n'));
    let named = named.filter(|name| name.starts_with("MANIFEST-") && !name.contains('/'));
    let path: PathBuf = dir.join(named.ok_or_else(|| corrupt(&current, 0, "invalid manifest file name"))?);
    let bytes = read(&path)?;
    let (at, reason) = valid_prefix(&bytes);
    match reason {
        _ if at == bytes.len() => Ok(None),
        Some(reason) if !is_torn(&bytes, at) => Err(corrupt(&path, at, reason)),
        _ => Ok(Some(TornManifest { path, at })),
    }
}

/// Returns the length of the manifest's valid prefix and the defect of the next record. The defect is `None` if the
/// file simply ends, even within a record.
fn valid_prefix(bytes: &[u8]) -> (usize, Option<&'static str>) {
    let mut at = 0;
    while at < bytes.len() {
        let block_end = (at / BLOCK_BYTES + 1) * BLOCK_BYTES;
        if block_end - at < HEADER_BYTES {
            if bytes[at..block_end.min(bytes.len())].iter().any(|byte| *byte != 0) {
                return (at, Some("block padding is not zero"));
            }
            at = block_end.min(bytes.len());
            continue;
        }
        let Some(([a, b, c, d, low, high, kind], rest)) = bytes[at..].split_first_chunk::<HEADER_BYTES>() else {
            return (at, None);
        };
        let length = usize::from(u16::from_le_bytes([*low, *high]));
        if !(1..=4).contains(kind) {
            return (at, Some("unknown record type"));
        }
        if at + HEADER_BYTES + length > block_end {
            return (at, Some("record crosses a block boundary"));
        }
        let is_crc = |crc: u32| crc.rotate_right(15).wrapping_add(0xa282_ead8) == u32::from_le_bytes([*a, *b, *c, *d]);
        let begun = crc32c::crc32c(&[*kind]);
        let Some(payload) = rest.get(..length) else {
            // A crash truncated the record, unless a prefix matches the CRC: then the length field is corrupt.
            let mut crc = begun;
            let mut grown = rest.iter().map(|byte| {
                crc = crc32c::crc32c_append(crc, &[*byte]);
                crc
            });
            return (at, (is_crc(begun) || grown.any(is_crc)).then_some("record length mismatch"));
        };
        if !is_crc(crc32c::crc32c_append(begun, payload)) {
            return (at, Some("record CRC mismatch"));
        }
        at += HEADER_BYTES + length;
    }
    (at, None)
}

/// Returns whether the invalid record at `at` belongs to a torn last write.
///
/// A lost sector reads as zeros up to its end, and so does preallocated space that was never written.
fn is_torn(bytes: &[u8], at: usize) -> bool {
    let is_lost = |sector: &[u8]| sector.iter().all(|byte| *byte == 0);
    let last = &bytes[at..];
    let Some((begun, others)) = last.split_at_checked(SECTOR_BYTES - at % SECTOR_BYTES) else { return is_lost(last) };
    let has_lost = is_lost(begun) || others.as_chunks::<SECTOR_BYTES>().0.iter().any(|sector| is_lost(sector));
    is_lost(last) || last.len() <= WRITE_BYTES_MAX && has_lost
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::engine::{Engine, Family, Reader, WriteBatch, rocks, rocks::RocksEngine};

    /// Returns the offset and description of a defect that a power loss cannot explain.
    fn corruption(bytes: &[u8]) -> Option<(usize, &'static str)> {
        let (at, reason) = valid_prefix(bytes);
        reason.filter(|_| !is_torn(bytes, at)).map(|reason| (at, reason))
    }

    fn record(payload: &[u8]) -> Vec<u8> {
        let crc = crc32c::crc32c_append(crc32c::crc32c(&[1]), payload);
        let masked = crc.rotate_right(15).wrapping_add(0xa282_ead8);
        let length = u16::try_from(payload.len()).expect("fits").to_le_bytes();
        [&masked.to_le_bytes()[..], &length, &[1], payload].concat()
    }

    /// Returns a no-op record of `bytes` bytes. It repeatedly sets the previous log number to 0, as a varint of one or
    /// two bytes.
    fn filling(bytes: usize) -> Vec<u8> {
        let payload = bytes - HEADER_BYTES;
        let odd: &[u8] = if payload.is_multiple_of(2) { &[] } else { &[9, 0x80, 0] };
        record(&[odd, &[9, 0].repeat((payload - odd.len()) / 2)].concat())
    }

    /// Creates a database with a few flushes, and returns it with the path of its manifest.
    fn database() -> (tempfile::TempDir, PathBuf) {
        let dir = tempfile::tempdir().expect("a directory");
        for round in 0..3u8 {
            let engine = RocksEngine::open(dir.path(), &rocks::Options::default()).expect("opens");
            let mut batch = WriteBatch::default();
            batch.put(Family::Meta, vec![round; 8], vec![round]);
            engine.write(batch).expect("writes");
            engine.flush().expect("flushes");
        }
        let current = fs::read_to_string(dir.path().join("CURRENT")).expect("reads");
        let path = dir.path().join(current.trim_end());
        (dir, path)
    }

    #[test]
    fn every_flipped_bit_of_a_manifest_is_detected() {
        let (dir, path) = database();
        assert!(check(dir.path()).expect("is whole").is_none());
        let good = fs::read(&path).expect("reads");
        assert_eq!(corruption(&good), None);
        for at in 0..good.len() {
            for bit in 0..8 {
                let mut bad = good.clone();
                bad[at] ^= 1 << bit;
                assert!(corruption(&bad).is_some(), "bit {bit} of byte {at}");
            }
            assert_eq!(corruption(&good[..at]), None, "truncated at {at}");
        }
        fs::write(&path, [&good[..40], &[good[40] ^ 1], &good[41..]].concat()).expect("writes");
        let error = RocksEngine::open(dir.path(), &rocks::Options::default()).err().expect("is refused").to_string();
        assert!(error.contains("corrupt manifest at offset 0 of") && error.contains("MANIFEST-"), "{error}");
        fs::write(dir.path().join("CURRENT"), "MANIFEST-\u{0}").expect("writes");
        assert!(RocksEngine::open_read_only(dir.path()).is_err());
    }

    /// The database opens with its earlier content, for any alignment of the last write and any set of lost sectors.
    #[test]
    fn a_torn_last_write_is_truncated() {
        let last = [filling(600), filling(900)].concat();
        let mut into_read_only_error = 0;
        for before_end in 0..=HEADER_BYTES + 1 {
            let (dir, path) = database();
            let good = fs::read(&path).expect("reads");
            let begin = good.len().next_multiple_of(SECTOR_BYTES) + SECTOR_BYTES - before_end;
            let synced = [&good[..], &filling(begin - good.len())].concat();
            let file = [&synced[..], &last].concat();
            let sectors: Vec<_> = (begin / SECTOR_BYTES..file.len() / SECTOR_BYTES).collect();
            for lost in 1..1 << sectors.len() {
                let mut torn = file.clone();
                for (_, sector) in sectors.iter().enumerate().filter(|(position, _)| lost >> position & 1 == 1) {
                    torn[begin.max(sector * SECTOR_BYTES)..(sector + 1) * SECTOR_BYTES].fill(0);
                }
                if torn == file {
                    continue;
                }
                fs::write(&path, &torn).expect("writes");
                let found = check(dir.path()).unwrap_or_else(|error| panic!("{before_end}, {lost:b}: {error}"));
                if let Err(error) = RocksEngine::open_read_only(dir.path()) {
                    assert!(error.to_string().contains("last write is torn"), "{error}");
                    into_read_only_error += 1;
                }
                assert!(found.is_some_and(|torn| torn.at >= begin), "{before_end}, {lost:b}");
            }
            let engine = RocksEngine::open(dir.path(), &rocks::Options::default()).expect("opens");
            assert_eq!(engine.get(Family::Meta, &[2; 8]).expect("reads"), Some(vec![2]));
        }
        assert!(into_read_only_error > 0, "who only reads cuts nothing off");
        // Zeros that end before a sector boundary are not a lost sector, and data far from the end was synced.
        let begin = SECTOR_BYTES;
        let mut bad = [filling(begin + 100), last].concat();
        bad[begin + 100..begin + SECTOR_BYTES - 2].fill(0);
        assert!(corruption(&bad).is_some());
        bad[begin + SECTOR_BYTES - 2..begin + SECTOR_BYTES].fill(0);
        assert_eq!(corruption(&bad), None);
        bad.extend([9; WRITE_BYTES_MAX]);
        assert!(corruption(&bad).is_some());
    }
}
