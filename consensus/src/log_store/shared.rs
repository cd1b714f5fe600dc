//! The shared log, implemented on raft-engine. No other module uses `raft_engine`.
//!
//! All groups append to the same files. A write is one record and one `fdatasync`. Each record has a CRC, and the
//! engine compresses records above a size threshold with LZ4.
//!
//! The engine drops an invalid record at the end of the last file as a torn write. Two checks guard against losing data
//! that way: [`check`] verifies beforehand that no valid record follows, and opening a group verifies that its log
//! reaches the state machine's applied index ([`crate::Error::Corrupt`]).

mod check;
mod sync_marker;

use std::{
    fs::File,
    ops::ControlFlow,
    path::Path,
    sync::{
        Arc, Mutex, OnceLock,
        atomic::{AtomicU64, Ordering},
    },
};

use raft::eraftpb::{Entry, HardState};
use raft_engine::{Command, Config, Engine, LogBatch, MessageExt, ReadableSize, RecoveryMode};
use tracing::warn;

pub use self::check::CorruptLogFile;
use self::sync_marker::SyncMarker;
use super::{GroupRecord, GroupWrite, LogStore};
use crate::{Error, GroupId, Result};

const RECORD: &[u8] = b"record";
const HARD_STATE: &[u8] = b"hard_state";
/// The key of the log's write count, a little-endian `u64`. Earlier releases ignore it.
const WRITE_COUNT: &[u8] = b"write_count";

/// Attempts per read. A purge moves an entry at most twice: out of an append file, then out of a rewrite file.
const READ_TRIES_MAX: u32 = 4;
/// The smallest batch that is compressed. For smaller batches, compression costs more than it saves.
const COMPRESSED_BYTES_MIN: u64 = 32 << 10;
/// Log files are rotated at this size, or at an eighth of the log's size if that is smaller.
const FILE_BYTES_MAX: u64 = 64 << 20;

#[derive(Clone)]
struct RaftEntry;

impl MessageExt for RaftEntry {
    type Entry = Entry;

    fn index(entry: &Entry) -> u64 {
        entry.index
    }
}

impl From<raft_engine::Error> for Error {
    fn from(error: raft_engine::Error) -> Self {
        Self::Log(error.to_string())
    }
}

/// The on-disk [`LogStore`], in one directory of the node.
pub struct SharedLog {
    engine: Engine,
    /// A reusable write buffer. Empty between writes.
    batch: Mutex<LogBatch>,
    synced: Mutex<SyncMarker>,
    /// The corruption that the last scrub found, if any.
    corruption: Mutex<Option<CorruptLogFile>>,
    /// The group that stores `write_count`, if writes are counted.
    counted_in: OnceLock<GroupId>,
    write_count: Arc<AtomicU64>,
}

impl SharedLog {
    /// Opens the log in `dir`, creating it if necessary.
    ///
    /// Once the log exceeds half of `bytes`, [`SharedLog::purge`] rewrites the live entries of the oldest files and
    /// deletes those files.
    pub fn open(dir: &Path, bytes: u64) -> Result<Self> {
        std::fs::create_dir_all(dir).map_err(|error| Error::Log(format!("create {}: {error}", dir.display())))?;
        let config = Config {
            dir: dir.to_string_lossy().into_owned(),
            recovery_mode: RecoveryMode::TolerateTailCorruption,
            recovery_threads: 2,
            target_file_size: ReadableSize((bytes / 8).clamp(1, FILE_BYTES_MAX)),
            batch_compression_threshold: ReadableSize(COMPRESSED_BYTES_MIN),
            purge_threshold: ReadableSize((bytes / 2).max(1)),
            // A recycled file would keep the bytes of erased players until they are overwritten.
            enable_log_recycle: false,
            ..Config::default()
        };

        // Verify the files before the engine opens them, because its recovery silently truncates invalid data.
        let synced = SyncMarker::read(dir)?;
        check::check(dir, synced.position())?;
        let engine = Engine::open(config)?;
        let log = Self {
            engine,
            batch: Mutex::default(),
            synced: Mutex::new(synced),
            corruption: Mutex::default(),
            counted_in: OnceLock::new(),
            write_count: Arc::default(),
        };

        // The engine syncs the directory after creating each file except the first.
        let synced = File::open(dir).and_then(|dir| dir.sync_all());
        synced.map_err(|error| Error::Log(format!("sync {}: {error}", dir.display())))?;

        log.repeat_truncations()?;
        Ok(log)
    }

    /// Repeats log truncations that were lost in a restart.
    ///
    /// The engine can forget the truncation of entries that it had rewritten to another file. The group's record has
    /// the true truncated index.
    fn repeat_truncations(&self) -> Result<()> {
        let mut batch = self.batch.lock().expect("the log is not shared yet");
        for (group, record) in self.groups()? {
            if self.engine.first_index(group.0).is_some_and(|first| first <= record.truncated_index) {
                batch.add_command(group.0, Command::Compact { index: record.truncated_index + 1 });
            }
        }
        if !batch.is_empty() {
            self.engine.write(&mut batch, true)?;
        }
        Ok(())
    }

    /// Makes each later write store the log's write count in `group`, once that group exists. Returns the stored count.
    ///
    /// The count never decreases in a crash, so a lower one reveals that the log was replaced by an older copy.
    pub fn count_writes_in(&self, group: GroupId) -> Result<Option<u64>> {
        let corrupt = |_| Error::Corrupt { group, reason: "the write count cannot be decoded".to_owned() };
        let stored = self.engine.get(group.0, WRITE_COUNT).map(<[u8; 8]>::try_from).transpose().map_err(corrupt)?;
        let stored = stored.map(u64::from_le_bytes);
        self.write_count.store(stored.unwrap_or(0), Ordering::Release);
        self.counted_in.get_or_init(|| group);
        Ok(stored)
    }

    /// Returns the write count, which rises after each counted write is durable.
    pub fn write_count(&self) -> &Arc<AtomicU64> {
        &self.write_count
    }

    /// Deletes log files that hold no live data.
    ///
    /// Returns the groups that pin old files. Truncating their logs lets a later purge delete more.
    pub fn purge(&self) -> Result<Vec<GroupId>> {
        // The lock serializes purges, so the marker covers only data that this purge has synced.
        let mut synced =
            self.synced.lock().expect("an earlier purge panicked and left the Raft log in an unknown state");
        let groups = self.engine.purge_expired_files()?;
        synced.advance()?;
        Ok(groups.into_iter().map(GroupId).collect())
    }

    /// Copies the live data to new files and deletes all others, so that no truncated entry is left on disk. Writes wait
    /// while the entries since the last purge are copied.
    ///
    /// # Panics
    /// After an I/O error, which the engine does not return from these calls.
    pub fn rewrite(&self) -> Result<()> {
        let mut synced =
            self.synced.lock().expect("an earlier purge panicked and left the Raft log in an unknown state");
        self.engine.purge_manager().must_rewrite_rewrite_queue();
        synced.advance()?;

        // Unlike a purge, this call would delete a file whose last write has not reached the engine's index yet.
        let writes = self.batch.lock().expect("an earlier write panicked and left the Raft log in an unknown state");
        self.engine.purge_manager().must_rewrite_append_queue(None, None);
        drop(writes);
        synced.advance()
    }

    /// Reads the closed log files and verifies them as [`SharedLog::open`] does.
    ///
    /// `throttle` is called after each chunk with its size in bytes. It may block, or return `Break` to stop the scrub.
    ///
    /// # Errors
    /// [`Error::CorruptFile`] for the first corrupt record.
    pub fn scrub(&self, throttle: &mut dyn FnMut(usize) -> ControlFlow<()>) -> Result<ControlFlow<()>> {
        let scrubbed = check::scrub(Path::new(self.engine.path()), throttle);
        let corruption = match &scrubbed {
            Ok(ControlFlow::Continue(())) => None,
            Err(Error::CorruptFile(corruption)) => Some(corruption.clone()),
            // The scrub is incomplete, so keep the previous result.
            _ => return scrubbed,
        };
        *self.corruption.lock().expect("scrub result lock poisoned") = corruption;
        scrubbed
    }

    /// Returns the corruption that the last scrub found, if the file still exists. The log cannot be reopened while it
    /// does.
    pub fn corrupt_file(&self) -> Option<CorruptLogFile> {
        let corruption = self.corruption.lock().expect("scrub result lock poisoned").clone();
        corruption.filter(|corruption| corruption.path.exists())
    }

    /// Returns the approximate size of the log's files in bytes. Each file counts as its rotation size.
    pub fn bytes(&self) -> u64 {
        self.engine.get_used_size() as u64
    }
}

impl LogStore for SharedLog {
    fn groups(&self) -> Result<Vec<(GroupId, GroupRecord)>> {
        let mut groups = Vec::new();
        for group in self.engine.raft_groups().into_iter().map(GroupId) {
            let reason = "the Raft log has entries for the group but no group record".to_owned();
            let record = self.record(group)?.ok_or(Error::Corrupt { group, reason })?;
            groups.push((group, record));
        }
        Ok(groups)
    }

    fn record(&self, group: GroupId) -> Result<Option<GroupRecord>> {
        let Some(bytes) = self.engine.get(group.0, RECORD) else { return Ok(None) };
        let reason = || "the group record cannot be decoded".to_owned();
        GroupRecord::decode(&bytes).map(Some).ok_or_else(|| Error::Corrupt { group, reason: reason() })
    }

    fn hard_state(&self, group: GroupId) -> Result<Option<HardState>> {
        Ok(self.engine.get_message(group.0, HARD_STATE)?)
    }

    fn write(&self, writes: &[(GroupId, GroupWrite)]) -> Result<()> {
        let mut batch = self.batch.lock().expect("an earlier write panicked and left the Raft log in an unknown state");
        for (group, write) in writes {
            if write.clear {
                batch.add_command(group.0, Command::Clean);
            }
            if let Some(record) = &write.record {
                batch.put(group.0, RECORD.to_vec(), record.encode())?;
            }
            if let Some(hard_state) = &write.hard_state {
                batch.put_message(group.0, HARD_STATE.to_vec(), hard_state)?;
            }
            batch.add_entries::<RaftEntry>(group.0, &write.entries)?;
            if let Some(truncated) = write.truncate_to {
                // `Compact` removes the entries before its index, whereas `truncate_to` is inclusive.
                batch.add_command(group.0, Command::Compact { index: truncated + 1 });
            }
        }

        // The count comes last, so that it survives a `clear` of its group. A group without a record has no other keys.
        let mut count = self.write_count.load(Ordering::Acquire);
        if let Some(group) = self.counted_in.get().filter(|group| self.engine.get(group.0, RECORD).is_some()) {
            count += 1;
            batch.put(group.0, WRITE_COUNT.to_vec(), count.to_le_bytes().to_vec())?;
        }

        if !batch.is_empty() {
            self.engine.write(&mut batch, true)?;
        }
        self.write_count.store(count, Ordering::Release);
        Ok(())
    }

    fn entries(&self, group: GroupId, low: u64, high: u64, bytes_max: Option<u64>) -> Result<Vec<Entry>> {
        let bytes_max = bytes_max.and_then(|bytes| usize::try_from(bytes).ok());
        let mut tries = READ_TRIES_MAX;
        loop {
            tries -= 1;
            let mut entries = Vec::new();
            // The engine locates the entries and then reads them. A purge in between can move them and delete the file.
            // A retry finds the new location.
            match self.engine.fetch_entries_to::<RaftEntry>(group.0, low, high, bytes_max, &mut entries) {
                Ok(_) => return Ok(entries),
                Err(error) if tries > 0 => {
                    warn!(%group, low, high, %error, "failed to read Raft log entries; retrying")
                }
                Err(error) => return Err(error.into()),
            }
        }
    }

    fn bounds(&self, group: GroupId) -> Result<Option<(u64, u64)>> {
        Ok(self.engine.first_index(group.0).zip(self.engine.last_index(group.0)))
    }
}

#[cfg(test)]
mod crash;
