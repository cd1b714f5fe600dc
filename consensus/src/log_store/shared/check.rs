//! Verifies the log's files before raft-engine opens them.
//!
//! The engine treats any invalid data in its last file as a torn write and truncates the file there, even if a valid
//! record follows that was synced and acknowledged. In earlier files it does the same for a final record with invalid
//! entries. Silently losing acknowledged writes is worse than failing to open, so this module checks every record of
//! every file. Only data after the last valid record of the last file may be discarded. Corruption of the very last
//! record cannot be distinguished from a torn write.
//!
//! In the rewrite files, data after the sync marker ([`super::sync_marker`]) may be in any state, because the original
//! records still exist. This module truncates it from the first invalid record on, since the engine would take a record
//! with torn entries for the newer copy. Data before the marker must be valid.
//!
//! ```text
//! file     magic | version u64 (1 or 2) | alignment u64 (version 2 only; 0) | record ... | zeros or recycled data
//! record   length u56, compression u8 | footer offset u64 | entries, CRC-32 u32 (unless empty) | footer, CRC-32 u32
//! ```
//!
//! Integers are big-endian, except for the CRCs. In version 2 a footer's CRC is XORed with the file number. See
//! `log_batch.rs` and `file_pipe_log/format.rs` in raft-engine 0.4.
//!
//! While the log is open, [`scrub`] periodically rereads all files but the last. These files never change, but they can
//! disappear.

use std::{
    collections::BTreeMap,
    fs,
    io::{self, ErrorKind, Read},
    ops::ControlFlow,
    path::{Path, PathBuf},
};

use super::sync_marker::SyncPosition;
use crate::{Error, Result};

const MAGIC: &[u8] = b"RAFT-LOG-FILE-HEADER-9986AB3E47F320B394C8E84916EB0ED5";
const RECORD_HEADER_BYTES: usize = 16;
/// The most bytes to checksum while searching for a valid record after an invalid one. Takes about a second.
const SCANNED_BYTES_MAX: usize = 4 << 30;
/// The size of the chunks that a scrub reads.
const CHUNK_BYTES: u64 = 256 << 10;
/// The Linux error number for an I/O error.
const EIO: i32 = 5;
/// The number of digits in the file number that starts a file name.
const NUMBER_DIGITS: usize = 16;
/// The extension of append files, which receive new records.
const APPEND_EXTENSION: &str = ".raftlog";
/// The extension of rewrite files, to which a purge moves old records.
pub(super) const REWRITE_EXTENSION: &str = ".rewrite";

/// A corrupt file of the shared log.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("{path} is corrupt at offset {offset}: {reason}", path = path.display())]
pub struct CorruptLogFile {
    /// The path of the file.
    pub path: PathBuf,
    /// The byte offset of the first invalid record.
    pub offset: u64,
    /// A description of the corruption.
    pub reason: String,
}

/// Returns the log files with `extension`, by file number.
pub(super) fn files(dir: &Path, extension: &str) -> Result<BTreeMap<u64, PathBuf>> {
    let failed = |error: std::io::Error| Error::Log(format!("list {}: {error}", dir.display()));
    let mut files = BTreeMap::new();
    for entry in fs::read_dir(dir).map_err(failed)? {
        let path = entry.map_err(failed)?.path();
        let name = path.file_name().and_then(|name| name.to_str()).and_then(|name| name.strip_suffix(extension));
        if let Some(number) = name.filter(|name| name.len() == NUMBER_DIGITS).and_then(|name| name.parse().ok()) {
            files.insert(number, path);
        }
    }
    Ok(files)
}

/// Verifies all files of a log and truncates the torn tail of an interrupted rewrite. `synced` is the position of the
/// sync marker.
///
/// # Errors
/// [`Error::CorruptFile`] for the first corrupt record.
pub(super) fn check(dir: &Path, synced: SyncPosition) -> Result<()> {
    for extension in [APPEND_EXTENSION, REWRITE_EXTENSION] {
        let files = files(dir, extension)?;
        let last = files.keys().next_back().copied();
        // The marked file itself may be gone, but only if a later file has replaced it.
        if extension == REWRITE_EXTENSION && last.unwrap_or(0) < synced.file {
            let missing = format!("{}: rewrite file {} is missing", dir.display(), synced.file);
            return Err(Error::Log(missing));
        }

        for (number, path) in &files {
            let bytes = fs::read(path).map_err(|error| Error::Log(format!("read {}: {error}", path.display())))?;
            let is_last = last == Some(*number);
            let mut found = find_corruption(&bytes, *number, is_last);

            // In the last rewrite file the sync marker decides: invalid data is corruption before it and a torn write
            // after it.
            if extension == REWRITE_EXTENSION && is_last {
                let valid_length = valid_bytes(&bytes, *number);
                let synced_bytes = if *number == synced.file { synced.bytes } else { 0 };
                if (valid_length as u64) < synced_bytes {
                    found = Some((valid_length, "invalid record in the synced part of the file"));
                } else if found.take().is_some() {
                    truncate_file(path, valid_length)?;
                }
            }

            if let Some((offset, reason)) = found {
                return Err(
                    CorruptLogFile { path: path.clone(), offset: offset as u64, reason: reason.to_owned() }.into()
                );
            }
        }
    }
    Ok(())
}

/// Verifies the closed files of an open log: all but the last file of each kind. `throttle` is called after each chunk
/// with its size in bytes.
///
/// # Errors
/// [`Error::CorruptFile`] for the first corrupt record.
pub(super) fn scrub(dir: &Path, throttle: &mut dyn FnMut(usize) -> ControlFlow<()>) -> Result<ControlFlow<()>> {
    for extension in [APPEND_EXTENSION, REWRITE_EXTENSION] {
        let mut closed = files(dir, extension)?;
        closed.pop_last();
        for (number, path) in closed {
            let mut bytes = Vec::new();
            let found = match read(&path, &mut bytes, throttle) {
                Ok(ControlFlow::Break(())) => return Ok(ControlFlow::Break(())),
                Ok(ControlFlow::Continue(())) => {
                    find_corruption(&bytes, number, false).map(|(offset, reason)| (offset, reason.to_owned()))
                }
                Err(error) if error.kind() == ErrorKind::NotFound => None,
                // The device cannot read a sector of the file.
                Err(error) if error.raw_os_error() == Some(EIO) => Some((bytes.len(), error.to_string())),
                Err(error) => return Err(Error::Log(format!("read {}: {error}", path.display()))),
            };

            // If the file still exists, it did not change during the read: the engine renames a file before recycling
            // it.
            if let Some((offset, reason)) = found
                && path.exists()
            {
                return Err(CorruptLogFile { path, offset: offset as u64, reason }.into());
            }
        }
    }
    Ok(ControlFlow::Continue(()))
}

/// Reads a file into `bytes`, calling `throttle` after each chunk.
fn read(
    path: &Path,
    bytes: &mut Vec<u8>,
    throttle: &mut dyn FnMut(usize) -> ControlFlow<()>,
) -> io::Result<ControlFlow<()>> {
    let mut file = fs::File::open(path)?;
    loop {
        let chunk_bytes = file.by_ref().take(CHUNK_BYTES).read_to_end(bytes)?;
        if chunk_bytes == 0 {
            return Ok(ControlFlow::Continue(()));
        }
        if throttle(chunk_bytes).is_break() {
            return Ok(ControlFlow::Break(()));
        }
    }
}

/// Truncates a file to a length of `bytes`. Deletes it if that is 0, which means that it has no valid header.
fn truncate_file(path: &Path, bytes: usize) -> Result<()> {
    let truncate = || {
        if bytes == 0 {
            return fs::remove_file(path);
        }
        let file = fs::File::options().write(true).open(path)?;
        file.set_len(bytes as u64)?;
        file.sync_all()
    };
    truncate().map_err(|error: std::io::Error| Error::Log(format!("truncate {}: {error}", path.display())))
}

/// Returns the offset and description of a file's corruption, if any. The last file may have a torn tail.
fn find_corruption(bytes: &[u8], number: u64, is_last: bool) -> Option<(usize, &'static str)> {
    let Some((start, signature)) = header(bytes, number) else {
        // Try both signatures, because the corrupt header does not give the version.
        let holds = [0, number as u32].into_iter().any(|signature| next_valid(bytes, 0, signature).is_some());
        return (holds || !is_last).then_some((0, "invalid file header"));
    };

    // A file may end in zeros. Other data after the valid records is tolerated only as the last file's torn tail.
    let at = end_of_valid(bytes, start, signature);
    let rest = &bytes[at..];
    if rest.iter().all(|byte| *byte == 0) {
        return None;
    }
    if next_valid(bytes, at, signature).is_some() {
        return Some((at, "invalid record followed by valid records"));
    }
    (!is_last).then_some((at, "invalid record in a file that is not the newest"))
}

/// Returns the length of a file's valid prefix: its header and the valid records that follow it.
pub(super) fn valid_bytes(bytes: &[u8], number: u64) -> usize {
    header(bytes, number).map_or(0, |(start, signature)| end_of_valid(bytes, start, signature))
}

fn end_of_valid(bytes: &[u8], start: usize, signature: u32) -> usize {
    let mut at = start;
    while let Some(length) = valid_record_bytes(&bytes[at..], signature) {
        at += length;
    }
    at
}

/// Parses a file header. Returns the offset of the first record and the signature that footer CRCs are XORed with.
fn header(bytes: &[u8], number: u64) -> Option<(usize, u32)> {
    let mut rest = bytes.strip_prefix(MAGIC)?;
    match take_u64(&mut rest)? {
        1 => Some((bytes.len() - rest.len(), 0)),
        // The signature is the low 32 bits of the file number.
        2 => take_u64(&mut rest).map(|_| (bytes.len() - rest.len(), number as u32)),
        _ => None,
    }
}

fn take_u64(bytes: &mut &[u8]) -> Option<u64> {
    let (head, tail) = bytes.split_first_chunk::<8>()?;
    *bytes = tail;
    Some(u64::from_be_bytes(*head))
}

/// Returns the first offset at or after `from` at which a valid record starts.
///
/// User data can resemble the headers of many long records. If checking them exceeds `SCANNED_BYTES_MAX`, the current
/// candidate counts as valid.
fn next_valid(bytes: &[u8], from: usize, signature: u32) -> Option<usize> {
    let mut left = SCANNED_BYTES_MAX;
    (from..bytes.len()).find(|at| {
        let Some((length, _)) = lengths(&bytes[*at..]) else { return false };
        left = left.saturating_sub(length);
        left == 0 || valid_record_bytes(&bytes[*at..], signature).is_some()
    })
}

/// Returns the length and footer offset of the record at the start of `bytes`, if its header is plausible.
fn lengths(bytes: &[u8]) -> Option<(usize, usize)> {
    let mut rest = bytes;
    let packed = take_u64(&mut rest)?;
    let footer = take_u64(&mut rest)?;
    let length = usize::try_from(packed >> 8).ok()?;
    let footer = usize::try_from(footer).ok()?;
    let fits = packed & 0xff <= 1 && (RECORD_HEADER_BYTES..length).contains(&footer) && length <= bytes.len();
    fits.then_some((length, footer))
}

/// Returns the length of the record at the start of `bytes`, if the record is valid.
fn valid_record_bytes(bytes: &[u8], signature: u32) -> Option<usize> {
    let (length, footer) = lengths(bytes)?;
    let entries = &bytes[RECORD_HEADER_BYTES..footer];
    let footer = &bytes[footer..length];
    let holds = has_crc(footer, signature) && (entries.is_empty() || has_crc(entries, 0));
    holds.then_some(length)
}

/// Returns whether `bytes` ends with the CRC of the preceding bytes, XORed with `signature`.
fn has_crc(bytes: &[u8], signature: u32) -> bool {
    match bytes.split_last_chunk::<4>() {
        Some((content, crc)) if !content.is_empty() => crc32fast::hash(content) == u32::from_le_bytes(*crc) ^ signature,
        _ => false,
    }
}

#[cfg(test)]
mod tests {
    use raft::eraftpb::{Entry, HardState};

    use super::*;
    use crate::{
        GroupId,
        log_store::{GroupRecord, GroupWrite, LogStore, shared::SharedLog},
        raft_loop::splitmix64,
    };

    const LOG_BYTES: u64 = 1 << 18;
    const GROUPS: u64 = 3;

    /// Returns the log's entire contents as text.
    fn content(log: &SharedLog) -> Result<Vec<String>> {
        let mut lines = Vec::new();
        for (group, record) in log.groups()? {
            lines.push(format!("{group} is {record:?} {:?}", log.hard_state(group)?));
            let Some((first, last)) = log.bounds(group)? else { continue };
            lines.extend(
                log.entries(group, first, last + 1, None)?.iter().map(|entry| format!("{group} has {entry:?}")),
            );
        }
        Ok(lines)
    }

    fn read(dir: &Path) -> Result<Vec<String>> {
        content(&SharedLog::open(dir, LOG_BYTES)?)
    }

    fn copy(from: &Path, to: &Path) {
        let _ = fs::remove_dir_all(to);
        fs::create_dir_all(to).expect("makes");
        for file in fs::read_dir(from).expect("lists") {
            let path = file.expect("lists").path();
            fs::copy(&path, to.join(path.file_name().expect("a name"))).expect("copies");
        }
    }

    /// A flipped bit or a truncated file is detected, is harmless, or looks like a torn tail. A flipped bit never
    /// silently loses a write before the last one.
    #[test]
    fn a_bit_flip_silently_loses_at_most_the_last_write() {
        let dir = tempfile::tempdir().expect("a directory");
        let work = tempfile::tempdir().expect("a directory");
        let log = SharedLog::open(dir.path(), LOG_BYTES).expect("opens");
        let mut seed = 3;
        let mut without_last = Vec::new();
        let writes = 150;
        for index in 1..=writes {
            if index == writes {
                without_last = content(&log).expect("reads");
            }
            let write = |group| {
                // Some records are large enough to be compressed.
                let words = if group == 1 && index % 10 == 0 { 5_000 } else { splitmix64(&mut seed) % 60 };
                let data: Vec<u8> = (0..words).flat_map(|_| (splitmix64(&mut seed) % 99).to_le_bytes()).collect();
                let entry = Entry { index, term: 1, data: data.into(), ..Default::default() };
                let hard_state =
                    (index % 7 == 0).then(|| HardState { term: 1, commit: index - 1, ..Default::default() });
                let record = (index == 1).then(GroupRecord::default);
                (GroupId(group), GroupWrite { record, hard_state, entries: vec![entry], ..Default::default() })
            };
            log.write(&(1..=GROUPS).map(write).collect::<Vec<_>>()).expect("writes");
        }
        let all = content(&log).expect("reads");
        drop(log);
        copy(dir.path(), work.path());
        assert_eq!(read(work.path()).expect("opens"), all);
        let files: Vec<_> = fs::read_dir(dir.path()).expect("lists").map(|file| file.expect("lists").path()).collect();
        let files: Vec<_> =
            files.iter().filter(|path| path.extension().is_some_and(|extension| extension == "raftlog")).collect();
        assert!(files.len() > 3, "{files:?}");
        let mut found = 0_usize;
        let mut harmless = 0_usize;
        let mut truncated = 0_usize;
        let rounds_min = galoo_harness::tier::pick(200, 1_500);
        for round in 0..1_500 {
            // Truncations that go unreported are rare, so the gate continues until it has seen one.
            if round >= rounds_min && found > round * 2 / 3 && truncated > 0 {
                break;
            }
            let path = files[round % files.len()];
            let good = fs::read(path).expect("reads");
            let at = usize::try_from(splitmix64(&mut seed)).unwrap_or(0) % good.len();
            let mut bad = good.clone();
            if round % 16 == 0 {
                bad.truncate(at);
            } else {
                bad[at] ^= 1 << (splitmix64(&mut seed) % 8);
            }
            copy(dir.path(), work.path());
            fs::write(work.path().join(path.file_name().expect("a name")), bad).expect("writes");
            match read(work.path()) {
                Err(_) => found += 1,
                Ok(lines) if lines == all => harmless += 1,
                Ok(lines) if round % 16 == 0 => {
                    // A truncation goes unreported only in the last file, and it leaves a prefix of the log.
                    assert!(
                        lines.iter().all(|line| all.contains(line) || line.contains(" is ")),
                        "byte {at} of {path:?}"
                    );
                    truncated += 1;
                }
                Ok(lines) => {
                    assert_eq!(lines, without_last, "byte {at} of {path:?} ({} bytes)", good.len());
                    truncated += 1;
                }
            }
        }
        let rounds = found + harmless + truncated;
        assert!(found > rounds * 2 / 3 && truncated > 0, "{found} found, {harmless} harmless, {truncated} truncated");
    }

    /// A scrub of an open log finds corruption in closed files. A file that is deleted during the read is not
    /// reported.
    #[test]
    fn closed_files_are_scrubbed_while_the_log_is_written() {
        let dir = tempfile::tempdir().expect("a directory");
        // Each file spans two scrub chunks.
        let log = SharedLog::open(dir.path(), 16 * CHUNK_BYTES).expect("opens");
        let mut seed = 1;
        let mut last = 0;
        let mut fill = |count| {
            for index in last + 1..=last + count {
                let data: Vec<u8> = (0..2_000).flat_map(|_| splitmix64(&mut seed).to_le_bytes()).collect();
                let entry = Entry { index, term: 1, data: data.into(), ..Default::default() };
                let record = (index == 1).then(GroupRecord::default);
                let write = GroupWrite { record, entries: vec![entry], ..Default::default() };
                log.write(&[(GroupId(1), write)]).expect("writes");
            }
            last += count;
            last
        };
        let end = fill(200);
        let mut closed = files(dir.path(), APPEND_EXTENSION).expect("lists");
        let (_, open) = closed.pop_last().expect("a file");
        assert!(closed.len() > 3, "{closed:?}");
        let read = || {
            let mut read = 0;
            let scrubbed = log.scrub(&mut |bytes| {
                read += bytes as u64;
                ControlFlow::Continue(())
            });
            scrubbed.map(|_| read)
        };
        let bytes: u64 = closed.values().map(|path| fs::metadata(path).expect("looks").len()).sum();
        assert_eq!(read().expect("is intact"), bytes);
        assert_eq!(log.scrub(&mut |_| ControlFlow::Break(())).expect("ends"), ControlFlow::Break(()));
        for path in closed.values().chain([&open]) {
            let good = fs::read(path).expect("reads");
            let mut bad = good.clone();
            bad[good.len() / 3] ^= 1;
            fs::write(path, bad).expect("writes");
            match read() {
                Ok(_) => assert_eq!(path, &open, "what is written yet is checked when it is opened"),
                Err(error) => {
                    assert!(matches!(&error, Error::CorruptFile(corruption) if corruption.path == *path), "{error}");
                    assert_eq!(log.corrupt_file().map(|corruption| corruption.path).as_ref(), Some(path));
                }
            }
            fs::write(path, good).expect("writes");
        }
        assert_eq!(read().expect("is intact"), bytes);
        assert_eq!(log.corrupt_file(), None);

        // The first file is purged when half of it has been read.
        let first = closed.values().next().expect("a file");
        let mut chunks = 0;
        let scrubbed = log.scrub(&mut |_| {
            chunks += 1;
            if chunks == 1 {
                let record = Some(GroupRecord { truncated_index: end, ..Default::default() });
                let truncation = GroupWrite { record, truncate_to: Some(end), ..Default::default() };
                log.write(&[(GroupId(1), truncation)]).expect("truncates");
                log.purge().expect("purges");
                assert!(!first.exists());
            }
            ControlFlow::Continue(())
        });
        assert_eq!(scrubbed.expect("nothing is corrupt"), ControlFlow::Continue(()));
        assert!(chunks > 1);
    }

    /// A power loss during a rewrite may tear any rewritten record without losing data. Once the records are synced and
    /// marked, corruption is data loss and is detected.
    #[test]
    fn rewritten_records_may_be_torn_only_after_the_sync_marker() {
        // First several records in one rewrite file, then one record in the second of two files.
        check_rewrite(20, 0);
        check_rewrite(30, 1);
    }

    fn check_rewrite(quiet_entries: u64, closed_files: usize) {
        let [dir, before, work] = [(); 3].map(|()| tempfile::tempdir().expect("a directory"));
        let bytes = 1 << 22;
        let log = SharedLog::open(dir.path(), bytes).expect("opens");
        let mut seed = 5;
        for index in 1..=90 {
            // Group 1 goes idle and keeps its entries. Group 2 is truncated continuously.
            let write = |group| {
                let data: Vec<u8> = (0..3_000).flat_map(|_| splitmix64(&mut seed).to_le_bytes()).collect();
                let record =
                    Some(GroupRecord { truncated_index: if group == 2 { index - 1 } else { 0 }, ..Default::default() });
                let entry = Entry { index, term: 1, data: data.into(), ..Default::default() };
                let truncate_index = (group == 2 && index > 1).then(|| index - 1);
                (
                    GroupId(group),
                    GroupWrite { record, entries: vec![entry], truncate_to: truncate_index, ..Default::default() },
                )
            };
            let first = if index <= quiet_entries { 1 } else { 2 };
            log.write(&(first..=2).map(write).collect::<Vec<_>>()).expect("writes");
        }
        let all = content(&log).expect("reads");
        copy(dir.path(), before.path());
        log.purge().expect("purges");
        assert_eq!(content(&log).expect("reads"), all);
        drop(log);
        let mut moved_files = files(dir.path(), REWRITE_EXTENSION).expect("lists");
        let (number, moved) = moved_files.pop_last().expect("a file");
        let good = fs::read(&moved).expect("reads");
        let (start, signature) = header(&good, number).expect("a header");
        let end = valid_bytes(&good, number);
        let first_end = start + valid_record_bytes(&good[start..], signature).expect("a record");
        assert_eq!((moved_files.len(), first_end < end), (closed_files, closed_files == 0));
        let mut found = 0;
        for round in 0..200 {
            let at = start + usize::try_from(splitmix64(&mut seed)).unwrap_or(0) % (end - start);
            let mut bad = good.clone();
            bad[at] ^= 1 << (round % 8);
            // The purge was interrupted.
            copy(before.path(), work.path());
            for (_, path) in files(dir.path(), REWRITE_EXTENSION).expect("lists") {
                fs::copy(&path, work.path().join(path.file_name().expect("a name"))).expect("copies");
            }
            let torn = work.path().join(moved.file_name().expect("a name"));
            fs::write(&torn, &bad).expect("writes");
            let lines = SharedLog::open(work.path(), bytes).and_then(|log| content(&log));
            assert_eq!(lines.expect("opens"), all, "byte {at} of {}", good.len());
            // The purge completed.
            copy(dir.path(), work.path());
            fs::write(&torn, &bad).expect("writes");
            match SharedLog::open(work.path(), bytes).and_then(|log| content(&log)) {
                // No CRC covers a record's compression byte.
                Ok(lines) => assert_eq!(lines, all, "byte {at} of {}", good.len()),
                Err(_) => found += 1,
            }
        }
        assert!(found > 195, "{found} found");
        // A file is synced before the next one is started, so invalid data in an earlier file is not a torn write.
        let mut harmless = 0;
        for (closed, path) in &moved_files {
            let good = fs::read(path).expect("reads");
            let (start, _) = header(&good, *closed).expect("a header");
            for round in 0..60 {
                let at = start + usize::try_from(splitmix64(&mut seed)).unwrap_or(0) % (good.len() - start);
                let mut bad = good.clone();
                if round % 6 == 0 {
                    bad.truncate(at);
                } else {
                    bad[at] ^= 1 << (round % 8);
                }
                copy(dir.path(), work.path());
                fs::write(work.path().join(path.file_name().expect("a name")), &bad).expect("writes");
                if let Ok(lines) = SharedLog::open(work.path(), bytes).and_then(|log| content(&log)) {
                    assert_eq!(lines, all, "byte {at} of {path:?}");
                    harmless += 1;
                }
            }
        }
        assert!(harmless < 3, "{harmless} harmless");
        copy(dir.path(), work.path());
        let torn = work.path().join(moved.file_name().expect("a name"));
        for bytes in [0, start, first_end.min(end - 1), end - 1] {
            fs::write(&torn, &good[..bytes]).expect("writes");
            SharedLog::open(work.path(), bytes as u64 + LOG_BYTES).map(drop).expect_err("it was longer");
        }
        fs::remove_file(&torn).expect("removes");
        SharedLog::open(work.path(), LOG_BYTES).map(drop).expect_err("it was there");
    }
}
