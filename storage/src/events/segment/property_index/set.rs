//! A node's property indexes: which exist, which are being built, and their removal.
//!
//! Files are renamed and deleted under the lock, so the list matches the directories. Readers hold no lock while they
//! read. If a file vanishes meanwhile, they scan the segment.

use std::{
    collections::{BTreeMap, HashMap, HashSet},
    fs, io,
    ops::RangeInclusive,
    path::{Path, PathBuf},
    sync::{Mutex, MutexGuard},
};

use galoo_proto::{Keyspace, SegmentId};
use tempfile::NamedTempFile;
use tracing::warn;

use super::{IndexId, IndexTarget};
use crate::{
    Error, Result,
    engine::Reader,
    scan::lookup::property_id,
    segment::{failed, has_file, list, remove_if_present},
    view::read_segments,
};

/// The extensions of an index's two files.
pub(super) const KEYS: &str = "keys";
pub(super) const COPY: &str = "copy";

/// The files of one index.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct IndexFiles {
    /// The size of the keys, in bytes.
    pub keys_bytes: u64,
    /// The size of the copy of the events, in bytes, if the index has one.
    pub copy_bytes: Option<u64>,
    /// The segment's latest event time, by which copies are evicted.
    time_max_ms: i64,
}

impl IndexFiles {
    /// Returns the size of both files, in bytes.
    pub fn bytes(&self) -> u64 {
        self.keys_bytes + self.copy_bytes.unwrap_or(0)
    }
}

/// The property indexes of a node's segments.
pub struct PropertyIndexes {
    dir: PathBuf,
    state: Mutex<State>,
}

#[derive(Default)]
struct State {
    listed: BTreeMap<IndexId, IndexFiles>,
    /// The indexes that are being built, each with whether its segment has been removed meanwhile.
    claims: BTreeMap<IndexId, bool>,
    /// The keyspace of each index that a read has found to be corrupt.
    corrupt: Vec<Keyspace>,
}

/// Returns the ids of the indexes of one segment, or of all segments for `None`.
fn ids(keyspace: Keyspace, segment: Option<SegmentId>) -> RangeInclusive<IndexId> {
    let id = |bound: u64| IndexId { keyspace, segment: segment.unwrap_or(SegmentId(bound)), property: bound };
    id(0)..=id(u64::MAX)
}

/// Returns the index whose keys are at `path`, if that is the name of a keys file.
fn parse_name(keyspace: Keyspace, path: &Path) -> Option<IndexId> {
    let (segment, property) = path.file_name()?.to_str()?.strip_suffix(KEYS)?.strip_suffix('.')?.split_once('-')?;
    let property = u64::from_str_radix(property, 16).ok()?;
    Some(IndexId { keyspace, segment: SegmentId(segment.parse().ok()?), property })
}

impl PropertyIndexes {
    /// Creates an empty set in the segment directory `dir`.
    pub(in crate::events::segment) fn new(dir: &Path) -> Self {
        Self { dir: dir.to_owned(), state: Mutex::default() }
    }

    fn lock(&self) -> MutexGuard<'_, State> {
        self.state.lock().expect("property index list lock is poisoned")
    }

    pub(super) fn keyspace_dir(&self, keyspace: Keyspace) -> PathBuf {
        self.dir.join(keyspace.to_string())
    }

    pub(super) fn path(&self, id: IndexId, extension: &str) -> PathBuf {
        self.keyspace_dir(id.keyspace).join(format!("{:010}-{:016x}.{extension}", id.segment.0, id.property))
    }

    fn delete_file(&self, id: IndexId, extension: &str) -> Result<()> {
        remove_if_present(&self.path(id, extension), |path| fs::remove_file(path))
    }

    /// Deletes an index. It stays listed after a failure, so that the next attempt finds it.
    fn delete(&self, state: &mut State, id: IndexId) -> Result<()> {
        self.delete_file(id, KEYS)?;
        self.delete_file(id, COPY)?;
        state.listed.remove(&id);
        Ok(())
    }

    /// Lists the stored indexes of the segments that `engine` has in a keyspace.
    pub(in crate::events::segment) fn load(&self, engine: &dyn Reader, keyspace: Keyspace) -> Result<()> {
        let paths = list(&self.keyspace_dir(keyspace))?;
        let stored: Vec<IndexId> = paths.iter().filter_map(|path| parse_name(keyspace, path)).collect();
        if stored.is_empty() {
            return Ok(());
        }
        let segments = read_segments(engine, keyspace)?.into_iter().filter(has_file);
        let times: HashMap<u64, i64> = segments.map(|segment| (segment.id, segment.time_max_ms)).collect();
        for id in stored {
            let size = |extension: &str| fs::metadata(self.path(id, extension)).ok().map(|file| file.len());
            if let Some((time_max_ms, keys_bytes)) = times.get(&id.segment.0).copied().zip(size(KEYS)) {
                self.lock().listed.insert(id, IndexFiles { keys_bytes, copy_bytes: size(COPY), time_max_ms });
            }
        }
        Ok(())
    }

    /// Returns the paths that the listed indexes may have.
    pub(in crate::events::segment) fn paths(&self) -> HashSet<PathBuf> {
        self.lock().listed.keys().flat_map(|id| [self.path(*id, KEYS), self.path(*id, COPY)]).collect()
    }

    /// Returns the files of an index, or `None` if it has not been built.
    pub fn files(&self, target: IndexTarget<'_>) -> Option<IndexFiles> {
        let id = target.id();
        self.lock().listed.get(&id).copied()
    }

    /// Returns the total size of all indexes, in bytes.
    pub fn bytes(&self) -> u64 {
        self.lock().listed.values().map(IndexFiles::bytes).sum()
    }

    /// Returns the total size of the copies, in bytes.
    pub fn copy_bytes(&self) -> u64 {
        self.lock().listed.values().filter_map(|files| files.copy_bytes).sum()
    }

    /// Deletes the indexes of a segment that is being removed, and cancels their builds.
    pub(in crate::events::segment) fn remove_segment(&self, keyspace: Keyspace, segment: SegmentId) -> Result<()> {
        let range = ids(keyspace, Some(segment));
        let mut state = self.lock();
        state.claims.range_mut(range.clone()).for_each(|(_, is_cancelled)| *is_cancelled = true);
        let removed: Vec<IndexId> = state.listed.range(range).map(|(id, _)| *id).collect();
        removed.into_iter().try_for_each(|id| self.delete(&mut state, id))
    }

    /// Deletes a keyspace's indexes on all properties other than `indexed`.
    pub fn retain(&self, keyspace: Keyspace, indexed: &[String]) -> Result<()> {
        let indexed: Vec<u64> = indexed.iter().map(|property| property_id(property)).collect();
        let mut removed: Vec<IndexId> = self.lock().listed.range(ids(keyspace, None)).map(|(id, _)| *id).collect();
        removed.retain(|id| !indexed.contains(&id.property));
        // Lookups proceed between two deletions.
        removed.into_iter().try_for_each(|id| self.delete(&mut self.lock(), id))
    }

    /// Forgets the indexes of a keyspace whose directory has been removed, and cancels their builds.
    pub(in crate::events::segment) fn forget(&self, keyspace: Keyspace) {
        let mut state = self.lock();
        state.claims.range_mut(ids(keyspace, None)).for_each(|(_, is_cancelled)| *is_cancelled = true);
        state.listed.retain(|id, _| id.keyspace != keyspace);
    }

    /// Hard-links a segment's indexes into the keyspace of a split's child. Skips a file that cannot be linked.
    pub(in crate::events::segment) fn share(&self, from: Keyspace, to: Keyspace, segment: SegmentId) {
        let mut state = self.lock();
        let shared: Vec<(IndexId, IndexFiles)> =
            state.listed.range(ids(from, Some(segment))).map(|(id, files)| (*id, *files)).collect();
        for (id, files) in shared {
            let linked = IndexId { keyspace: to, ..id };
            let link = |extension: &str| fs::hard_link(self.path(id, extension), self.path(linked, extension)).is_ok();
            if link(KEYS) {
                let copy_bytes = files.copy_bytes.filter(|_| link(COPY));
                state.listed.insert(linked, IndexFiles { copy_bytes, ..files });
            }
        }
    }

    /// Deletes the copy of an index and retains its keys.
    fn remove_copy(&self, id: IndexId) -> Result<()> {
        let mut state = self.lock();
        if let Some(files) = state.listed.get_mut(&id) {
            self.delete_file(id, COPY)?;
            files.copy_bytes = None;
        }
        Ok(())
    }

    /// Deletes the copies of a segment that has moved to cold storage, because they would keep its events on this disk.
    pub(in crate::events::segment) fn remove_copies(&self, keyspace: Keyspace, segment: SegmentId) -> Result<()> {
        let listed: Vec<IndexId> = self.lock().listed.range(ids(keyspace, Some(segment))).map(|(id, _)| *id).collect();
        listed.into_iter().try_for_each(|id| self.remove_copy(id))
    }

    /// Deletes the copies of the oldest events until the others total at most `bytes_max` bytes.
    pub fn evict(&self, bytes_max: u64) -> Result<()> {
        let mut copies: Vec<(i64, IndexId, u64)> = Vec::new();
        for (id, files) in &self.lock().listed {
            copies.extend(files.copy_bytes.map(|bytes| (files.time_max_ms, *id, bytes)));
        }
        copies.sort_unstable();
        let mut total: u64 = copies.iter().map(|(.., bytes)| *bytes).sum();
        for (_, id, bytes) in copies {
            if total <= bytes_max {
                break;
            }
            self.remove_copy(id)?;
            total -= bytes;
        }
        Ok(())
    }

    /// Deletes an index if `failure` shows that its `files` are corrupt, unreadable or missing.
    pub(super) fn report(&self, id: IndexId, files: IndexFiles, failure: &Error) {
        // Opening a file can also fail for a lack of descriptors, which says nothing about the file.
        if matches!(failure, Error::File { action: "open", source, .. } if source.kind() != io::ErrorKind::NotFound) {
            return;
        }
        let mut state = self.lock();
        // Otherwise the files were deleted or replaced during the read.
        if state.listed.get(&id) == Some(&files) {
            warn!(%failure, "a property index is corrupt; it will be rebuilt");
            match self.delete(&mut state, id) {
                Ok(()) => state.corrupt.push(id.keyspace),
                Err(failure) => warn!(%failure, "failed to remove a corrupt property index"),
            }
        }
    }

    /// Returns the keyspace of each index that has been deleted as corrupt since the last call.
    pub fn take_corrupt(&self) -> Vec<Keyspace> {
        std::mem::take(&mut self.lock().corrupt)
    }

    /// Reserves the build of an index. Returns `None` if it is already being built.
    pub(super) fn claim(&self, id: IndexId) -> Option<Claim<'_>> {
        let mut state = self.lock();
        if state.claims.contains_key(&id) {
            return None;
        }
        state.claims.insert(id, false);
        Some(Claim { indexes: self, id })
    }
}

/// The exclusive right to build an index.
pub(super) struct Claim<'i> {
    indexes: &'i PropertyIndexes,
    id: IndexId,
}

impl Claim<'_> {
    /// Returns whether the segment has been removed.
    pub(super) fn is_cancelled(&self) -> bool {
        self.indexes.lock().claims.get(&self.id) != Some(&false)
    }

    /// Names and lists the finished files, each given with its size. Returns false if the segment has been removed.
    pub(super) fn install(
        &self,
        (keys, keys_bytes): (NamedTempFile, u64),
        copy: Option<(NamedTempFile, u64)>,
        time_max_ms: i64,
    ) -> Result<bool> {
        let indexes = self.indexes;
        let mut state = indexes.lock();
        if state.claims.get(&self.id) != Some(&false) {
            return Ok(false);
        }
        let rename = |file: NamedTempFile, extension: &str| {
            let path = indexes.path(self.id, extension);
            file.persist(&path).map(drop).map_err(|failure| failed("create", &path, failure.error))
        };

        // The index is listed as soon as it has a file, so that a removal of the segment finds that file.
        indexes.delete(&mut state, self.id)?;
        rename(keys, KEYS)?;
        let files = IndexFiles { keys_bytes, copy_bytes: None, time_max_ms };
        state.listed.insert(self.id, files);
        if let Some((copy, bytes)) = copy {
            rename(copy, COPY)?;
            state.listed.insert(self.id, IndexFiles { copy_bytes: Some(bytes), ..files });
        }
        Ok(true)
    }
}

impl Drop for Claim<'_> {
    fn drop(&mut self) {
        self.indexes.lock().claims.remove(&self.id);
    }
}
