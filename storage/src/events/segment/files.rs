//! Manages a node's segment files: their paths, the cache of open files, and the removal of unreferenced files.

mod tiering;

use std::{
    collections::HashSet,
    fs, io,
    path::{Path, PathBuf},
    sync::{Arc, Mutex},
};

use bytes::Bytes;
use galoo_proto::{Keyspace, SegmentId, ShardId, record};
use prost::Message;

use super::{
    blocks::{Blocks, OnRead, Origin, RemoteFiles, SegmentBytes, scrub},
    cold::{ColdTier, marker},
    has_file,
    property_index::PropertyIndexes,
    quarantine::{Quarantine, QuarantinedSegment},
    read::{Decoded, SegmentFile},
};
use crate::{
    Error, Result,
    engine::{Family, Reader},
    key,
    lru::Lru,
    row_file::RowFiles,
    scan::Step,
    shard,
};

/// The default memory limit for the footers and page indexes of open segments, in bytes. Above it, the least recently
/// used segment is closed. Readers that hold it are not affected.
const OPEN_BYTES_MAX: usize = 128 << 20;
/// The fixed cost charged per open segment, in bytes, so that the limit also bounds the number of open files.
pub const OPEN_BYTES: usize = 32 << 10;
/// The default memory limit for the caches of decoded data, in bytes.
const PAGES_BYTES_MAX: usize = 128 << 20;

/// A node's segment files, stored as `DIR/k<keyspace>/<segment>.parquet`, or its cache of remote segment files.
pub struct SegmentFiles {
    dir: PathBuf,
    open: Mutex<OpenFiles>,
    decoded: Decoded,
    quarantine: Arc<Quarantine>,
    on_read: Option<OnRead>,
    /// The source of the files if they are remote.
    remote: Option<Arc<dyn RemoteFiles>>,
    cold: Option<Arc<ColdTier>>,
    rows: Arc<RowFiles>,
    property_indexes: Arc<PropertyIndexes>,
}

type OpenFiles = Lru<(Keyspace, SegmentId), Arc<SegmentFile>>;

impl SegmentFiles {
    /// Opens the segment directory, creating it if needed.
    pub fn new(dir: &Path) -> Result<Self> {
        fs::create_dir_all(dir).map_err(|source| failed("create", dir, source))?;
        Ok(Self {
            dir: dir.to_owned(),
            open: Mutex::new(Lru::new(OPEN_BYTES_MAX)),
            decoded: Decoded::new(PAGES_BYTES_MAX),
            quarantine: Arc::default(),
            on_read: None,
            remote: None,
            cold: None,
            rows: Arc::new(RowFiles::new(dir, OPEN_BYTES_MAX / 4)),
            property_indexes: Arc::new(PropertyIndexes::new(dir)),
        })
    }

    /// Creates a reader for remote segment files.
    ///
    /// Fetched blocks are stored in unnamed files in `dir`. A file is kept while it is in use, and afterwards in a
    /// cache of at most `bytes_max` bytes.
    pub fn remote(dir: &Path, remote: Arc<dyn RemoteFiles>, bytes_max: usize) -> Result<Self> {
        Ok(Self { remote: Some(remote), open: Mutex::new(Lru::new(bytes_max)), ..Self::new(dir)?.with_pages(0) })
    }

    /// Closes all cached files. Readers that hold one are not affected.
    pub fn close(&self) {
        self.lock().retain(|_| false);
    }

    /// Returns a verified byte range of a segment file to serve a remote read, or `None` if `reader` sees no such
    /// segment.
    pub fn serve_range(
        &self,
        reader: &dyn Reader,
        keyspace: Keyspace,
        segment: SegmentId,
        offset: u64,
        length: usize,
    ) -> Result<Option<Bytes>> {
        let Some(row) = reader.get(Family::Meta, &key::segment(keyspace, segment))? else { return Ok(None) };
        let record = record::Segment::decode(row.as_slice()).map_err(|error| Error::row("segment", error))?;
        let shard = ShardId(shard::read_state(reader, keyspace)?.unwrap_or_default().shard);
        let _pin = reader.pin()?;
        self.open(shard, keyspace, &record)?.bytes(offset, length).map(Some)
    }

    /// Sets the memory limit for the caches of decoded data, in bytes. 0 disables them.
    #[must_use]
    pub fn with_pages(self, bytes_max: usize) -> Self {
        Self { decoded: Decoded::new(bytes_max), ..self }
    }

    /// Sets a callback that observes reads of the files.
    #[must_use]
    pub fn watched(self, on_read: OnRead) -> Self {
        Self { on_read: Some(on_read), ..self }
    }

    /// Sets the memory limit for open files, in bytes. Row files get a quarter of it.
    #[must_use]
    pub fn with_readers(self, bytes_max: usize) -> Self {
        let rows = Arc::new(RowFiles::new(&self.dir, bytes_max / 4));
        Self { open: Mutex::new(Lru::new(bytes_max - bytes_max / 4)), rows, ..self }
    }

    /// Returns the row files, which share the segments' directories. They are empty until [`Self::load_row_files`].
    pub fn rows(&self) -> &Arc<RowFiles> {
        &self.rows
    }

    /// Lists the stored row files that match the engine's durable state, and deletes the others.
    ///
    /// Must run before the log is replayed, and before [`Self::remove_unknown`], which deletes unlisted row files.
    pub fn load_row_files(&self, engine: &dyn Reader) -> Result<()> {
        for keyspace in self.keyspaces()? {
            self.rows.load(keyspace, shard::read_state(engine, keyspace)?.as_ref())?;
        }
        Ok(())
    }

    /// Returns the property indexes of the segments. They are empty until [`Self::load_property_indexes`].
    pub fn property_indexes(&self) -> &Arc<PropertyIndexes> {
        &self.property_indexes
    }

    /// Lists the stored property indexes of the segments in the engine's durable state.
    ///
    /// Must run before [`Self::remove_unknown`], which deletes unlisted indexes.
    pub fn load_property_indexes(&self, engine: &dyn Reader) -> Result<()> {
        self.keyspaces()?.into_iter().try_for_each(|keyspace| self.property_indexes.load(engine, keyspace))
    }

    /// Returns the approximate memory use and the limit of the decoded events and time indexes, in bytes.
    pub fn page_memory(&self) -> (usize, usize) {
        self.decoded.memory()
    }

    /// Returns the approximate memory use and the limit of open segments and row files, in bytes.
    pub fn memory(&self) -> (usize, usize) {
        let (rows, rows_max) = self.rows.memory();
        let open = self.lock();
        (open.size() + rows, open.size_max() + rows_max)
    }

    /// Returns a segment's path.
    pub fn path(&self, keyspace: Keyspace, segment: SegmentId) -> PathBuf {
        self.dir.join(keyspace.to_string()).join(format!("{:010}.parquet", segment.0))
    }

    /// Returns a segment's file from the cache, opening it on a miss.
    pub(crate) fn open(
        &self,
        shard: ShardId,
        keyspace: Keyspace,
        record: &record::Segment,
    ) -> Result<Arc<SegmentFile>> {
        let id = SegmentId(record.id);
        if let Some(file) = self.lock().get(&(keyspace, id)) {
            return Ok(file.clone());
        }
        let file = self.open_uncached(shard, keyspace, record)?;
        let copied = self.remote.as_ref().map_or(0, |_| usize::try_from(record.file_bytes).unwrap_or(usize::MAX / 2));
        self.lock().put((keyspace, id), file.clone(), OPEN_BYTES + file.memory_bytes() + copied);
        // If the segment has moved or was removed meanwhile, the cache must not keep its old file or object alive.
        if file.object().map(Arc::as_ptr) != self.object(keyspace, id).as_ref().map(Arc::as_ptr) {
            self.lock().retain(|open| *open != (keyspace, id));
        }
        Ok(file)
    }

    /// Opens a segment's file without adding it to the cache.
    pub(crate) fn open_uncached(
        &self,
        shard: ShardId,
        keyspace: Keyspace,
        record: &record::Segment,
    ) -> Result<Arc<SegmentFile>> {
        let origin = self.origin(shard, keyspace, record);
        match self.quarantine.error(keyspace, SegmentId(record.id)) {
            Some(error) => Err(error),
            None => Ok(Arc::new(SegmentFile::open(origin, record, self.decoded.clone(), self.on_read.clone())?)),
        }
    }

    /// Opens a segment for copying. Never contacts the cold store, so the apply thread may call it.
    pub(crate) fn open_bytes(
        &self,
        shard: ShardId,
        keyspace: Keyspace,
        record: &record::Segment,
    ) -> Result<SegmentBytes> {
        match self.quarantine.error(keyspace, SegmentId(record.id)) {
            Some(error) => Err(error),
            None => Blocks::open(self.origin(shard, keyspace, record), record, None).map(SegmentBytes),
        }
    }

    /// Reads a segment file or its cold object and verifies every block's CRC. Quarantines the file if it is corrupt.
    ///
    /// `throttle` is called before each block with its size, and may block. Returns false if it cancels the scrub.
    ///
    /// # Errors
    /// [`Error::CorruptSegment`] with the file and the offset of the first corrupt block.
    pub fn scrub(
        &self,
        shard: ShardId,
        keyspace: Keyspace,
        record: &record::Segment,
        throttle: &mut dyn FnMut(usize) -> Step,
    ) -> Result<bool> {
        let scrubbed = scrub(&self.origin(shard, keyspace, record), record, throttle);
        if scrubbed.is_err() && self.quarantine.error(keyspace, SegmentId(record.id)).is_some() {
            self.lock().retain(|open| *open != (keyspace, SegmentId(record.id)));
        }
        scrubbed
    }

    /// Returns the segments that a read or a scrub has found to be corrupt.
    pub fn quarantined(&self) -> Vec<QuarantinedSegment> {
        self.quarantine.all()
    }

    /// Removes a segment from the quarantine once no record references it.
    pub fn forget(&self, keyspace: Keyspace, segment: SegmentId) {
        self.quarantine.retain(|of, id| (of, id) != (keyspace, segment));
    }

    fn origin(&self, shard: ShardId, keyspace: Keyspace, record: &record::Segment) -> Origin {
        let segment = SegmentId(record.id);
        let seqs = record.first_seq..=record.last_seq;
        let path = if self.remote.is_some() { self.dir.clone() } else { self.path(keyspace, segment) };
        let quarantine = self.quarantine.clone();
        let remote = self.remote.clone();
        Origin { path, shard, keyspace, segment, seqs, quarantine, remote, cold: self.cold.clone() }
    }

    /// Returns the keyspaces that have a directory. No other keyspace has segment files.
    pub fn keyspaces(&self) -> Result<Vec<Keyspace>> {
        let number = |dir: &PathBuf| dir.file_name()?.to_str()?.strip_prefix('k')?.parse().ok();
        Ok(list(&self.dir)?.iter().filter_map(number).map(Keyspace).collect())
    }

    /// Deletes the files that are not in `referenced`, and returns their number.
    ///
    /// A crash leaves such a file if it happens before the file's record is durable.
    pub fn remove_unknown(&self, referenced: &HashSet<(Keyspace, SegmentId)>) -> Result<usize> {
        if let Some(cold) = &self.cold {
            cold.retain(|key| referenced.contains(key));
        }
        let referenced: HashSet<PathBuf> =
            referenced.iter().map(|(keyspace, segment)| self.path(*keyspace, *segment)).collect();
        // A marker is in use only if its segment's file is gone.
        let is_marker_in_use = |path: &Path| {
            let file = path.with_extension("parquet");
            marker::path(&file) == path && referenced.contains(&file) && !file.exists()
        };
        let mut derived = self.rows.paths();
        derived.extend(self.property_indexes.paths());
        let mut removed = 0;
        for keyspace in list(&self.dir)?.into_iter().filter(|path| path.is_dir()) {
            for path in list(&keyspace)? {
                if !referenced.contains(&path) && !derived.contains(&path) && !is_marker_in_use(&path) {
                    fs::remove_file(&path).map_err(|source| failed("remove", &path, source))?;
                    removed += 1;
                }
            }
        }
        Ok(removed)
    }

    /// Deletes a segment file whose record has been durably removed, with its property indexes. Readers that have it
    /// open are not affected.
    pub fn remove(&self, keyspace: Keyspace, segment: SegmentId) -> Result<()> {
        self.property_indexes.remove_segment(keyspace, segment)?;
        let path = self.path(keyspace, segment);
        let removed = remove_if_present(&path, |path| fs::remove_file(path));
        if let Some(cold) = &self.cold {
            cold.release((keyspace, segment));
        }
        self.lock().retain(|open| *open != (keyspace, segment));
        self.decoded.retain(|of, id| (of, id) != (keyspace, segment));
        self.quarantine.retain(|of, id| (of, id) != (keyspace, segment));
        removed?;
        remove_if_present(&marker::path(&path), |path| fs::remove_file(path))
    }

    /// Durably hard-links segment files into another keyspace, so that each file lives until its last link is removed.
    /// Copies the files if linking fails. Cold segments share their objects in the same way. Row files and property
    /// indexes are linked too.
    pub(crate) fn share(&self, from: Keyspace, to: Keyspace, segments: &[record::Segment]) -> Result<()> {
        self.rows.share(from, to);
        let mut last = None;
        for segment in segments.iter().filter(|segment| has_file(segment)).map(|segment| SegmentId(segment.id)) {
            let file = self.path(from, segment);
            let name = self.path(to, segment);
            if let Some(dir) = name.parent().filter(|_| last.is_none()) {
                fs::create_dir_all(dir).map_err(|source| failed("create", dir, source))?;
            }
            let link_marker = || link(&marker::path(&file), &marker::path(&name));
            let linked = match link(&file, &name) {
                Err(source) if source.kind() == io::ErrorKind::NotFound => match &self.cold {
                    Some(cold) => cold.share((from, segment), (to, segment), link_marker),
                    None => link_marker(),
                },
                linked => linked,
            };
            linked.map_err(|source| failed("link", &name, source))?;
            self.property_indexes.share(from, to, segment);
            last = Some(name);
        }
        last.map_or(Ok(()), |last| sync_dirs(&last))
    }

    /// Deletes all files of a keyspace whose records have been durably removed.
    pub fn remove_keyspace(&self, keyspace: Keyspace) -> Result<()> {
        self.rows.forget(keyspace);
        let removed = remove_if_present(&self.dir.join(keyspace.to_string()), |dir| match &self.cold {
            Some(cold) => cold.close_keyspace(keyspace, || fs::remove_dir_all(dir)),
            None => fs::remove_dir_all(dir),
        });
        self.property_indexes.forget(keyspace);
        self.lock().retain(|(of, _)| *of != keyspace);
        self.decoded.retain(|of, _| of != keyspace);
        self.quarantine.retain(|of, _| of != keyspace);
        removed
    }

    fn lock(&self) -> std::sync::MutexGuard<'_, OpenFiles> {
        self.open.lock().expect("open segment cache lock is poisoned")
    }
}

/// Hard-links a file, or durably copies it if linking fails.
fn link(from: &Path, to: &Path) -> io::Result<()> {
    fs::hard_link(from, to).or_else(|_| fs::copy(from, to).and_then(|_| fs::File::open(to)?.sync_all()))
}

pub(crate) fn remove_if_present(path: &Path, remove: impl FnOnce(&Path) -> io::Result<()>) -> Result<()> {
    match remove(path) {
        Err(source) if source.kind() != io::ErrorKind::NotFound => Err(failed("remove", path, source)),
        _ => Ok(()),
    }
}

/// Syncs the two directories above a segment file, which makes the entries of the file and its directory durable.
pub(crate) fn sync_dirs(path: &Path) -> Result<()> {
    for dir in path.ancestors().skip(1).take(2) {
        let synced = fs::File::open(dir).and_then(|dir| dir.sync_all());
        synced.map_err(|source| failed("sync", dir, source))?;
    }
    Ok(())
}

pub(crate) fn failed(action: &'static str, path: &Path, source: io::Error) -> Error {
    Error::File { action, path: path.to_owned(), source }
}

pub(crate) fn list(dir: &Path) -> Result<Vec<PathBuf>> {
    let entries = fs::read_dir(dir).map_err(|source| failed("list", dir, source))?;
    let paths = entries.map(|entry| entry.map(|entry| entry.path()));
    paths.collect::<io::Result<_>>().map_err(|source| failed("list", dir, source))
}
