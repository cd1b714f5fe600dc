//! The files of a node's segments: where they are, which are open, and which belong to nobody.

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
    blocks::{OnRead, Origin, RemoteFiles, scrub},
    has_file,
    quarantine::{Quarantine, QuarantinedSegment},
    read::{Decoded, SegmentFile},
};
use crate::{
    Error, Result,
    engine::{Family, Reader},
    key,
    lru::Lru,
    scan::Step,
    shard,
};

/// Bytes that open segments take, if it is not said: what tells where their pages are. Beyond it the one used longest ago is
/// closed (a reader that holds it goes on).
const OPEN_BYTES_MAX: usize = 128 << 20;
/// An open segment's share of the bound beside its footer, so that their number is bounded too: each is a map of the process.
const OPEN_BYTES: usize = 32 << 10;
/// Bytes that they take, if it is not said.
const PAGES_BYTES_MAX: usize = 128 << 20;

/// All segments of a node, in `FOLDER/k<keyspace>/<segment>.parquet`; or those that it reads of others.
pub struct SegmentFiles {
    dir: PathBuf,
    open: Mutex<OpenFiles>,
    decoded: Decoded,
    quarantine: Arc<Quarantine>,
    on_read: Option<OnRead>,
    /// Where the files are, if they are elsewhere.
    remote: Option<Arc<dyn RemoteFiles>>,
}

type OpenFiles = Lru<(Keyspace, SegmentId), Arc<SegmentFile>>;

impl SegmentFiles {
    /// Takes the folder, which is made when it is missing.
    pub fn new(dir: &Path) -> Result<Self> {
        fs::create_dir_all(dir).map_err(|source| failed("create", dir, source))?;
        Ok(Self {
            dir: dir.to_owned(),
            open: Mutex::new(Lru::new(OPEN_BYTES_MAX)),
            decoded: Decoded::new(PAGES_BYTES_MAX),
            quarantine: Arc::default(),
            on_read: None,
            remote: None,
        })
    }

    /// Reads files that are elsewhere. What comes of them is kept in the folder while it is in use, in files without names, and beyond
    /// that of files of so many bytes.
    pub fn remote(dir: &Path, remote: Arc<dyn RemoteFiles>, bytes_max: usize) -> Result<Self> {
        Ok(Self { remote: Some(remote), ..Self::new(dir)?.with_readers(bytes_max).with_pages(0) })
    }

    /// Closes all files; a reader that holds one goes on.
    pub fn close(&self) {
        self.lock().retain(|_| false);
    }

    /// Returns bytes of a file for whoever reads it elsewhere, checked; `None` where the reader sees no such segment.
    pub fn lend(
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

    /// Keeps what is decoded and read again and again, of so many bytes; 0: none.
    #[must_use]
    pub fn with_pages(self, bytes_max: usize) -> Self {
        Self { decoded: Decoded::new(bytes_max), ..self }
    }

    /// Tells what is read of the files.
    #[must_use]
    pub fn watched(self, on_read: OnRead) -> Self {
        Self { on_read: Some(on_read), ..self }
    }

    /// Keeps open segments of so many bytes.
    #[must_use]
    pub fn with_readers(self, bytes_max: usize) -> Self {
        Self { open: Mutex::new(Lru::new(bytes_max)), ..self }
    }

    /// Bytes that decoded pages and orders of rows take, about, and may take.
    pub fn page_memory(&self) -> (usize, usize) {
        self.decoded.memory()
    }

    /// Bytes that open segments take, about, and may take.
    pub fn memory(&self) -> (usize, usize) {
        let open = self.lock();
        (open.size(), open.size_max())
    }

    /// Returns a segment's path.
    pub fn path(&self, keyspace: Keyspace, segment: SegmentId) -> PathBuf {
        self.dir.join(keyspace.to_string()).join(format!("{:010}.parquet", segment.0))
    }

    /// Opens the file of a shard's record, or returns it when it is open.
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
        Ok(file)
    }

    /// Opens the file of a shard's record, of which nothing counts as checked.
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

    /// Reads a segment's file from disk and compares every block with its CRC; one that is damaged is read no more.
    ///
    /// `throttle` is asked before each block, with its bytes, and may take its time. Returns false when it cancels.
    ///
    /// # Errors
    /// [`Error::CorruptSegment`] names the file and the offset of the first block that is not what was written.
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

    /// The segments that were found damaged, by a read or by scrubbing.
    pub fn damaged(&self) -> Vec<QuarantinedSegment> {
        self.quarantine.all()
    }

    /// Lets go of a damaged segment that nothing names any more.
    pub fn forget(&self, keyspace: Keyspace, segment: SegmentId) {
        self.quarantine.retain(|of, one| (of, one) != (keyspace, segment));
    }

    fn origin(&self, shard: ShardId, keyspace: Keyspace, record: &record::Segment) -> Origin {
        let segment = SegmentId(record.id);
        let seqs = record.first_seq..=record.last_seq;
        let path = if self.remote.is_some() { self.dir.clone() } else { self.path(keyspace, segment) };
        let (quarantine, remote) = (self.quarantine.clone(), self.remote.clone());
        Origin { path, shard, keyspace, segment, seqs, quarantine, remote }
    }

    /// The keyspaces that have a folder: no other has a file.
    pub fn keyspaces(&self) -> Result<Vec<Keyspace>> {
        let number = |dir: &PathBuf| dir.file_name()?.to_str()?.strip_prefix('k')?.parse().ok();
        Ok(list(&self.dir)?.iter().filter_map(number).map(Keyspace).collect())
    }

    /// Removes the files that `known` does not name: left by a crash before their record was durable.
    ///
    /// Returns how many there were.
    pub fn remove_unknown(&self, known: &HashSet<(Keyspace, SegmentId)>) -> Result<usize> {
        let known: HashSet<PathBuf> = known.iter().map(|(keyspace, segment)| self.path(*keyspace, *segment)).collect();
        let mut removed = 0;
        for keyspace in list(&self.dir)?.into_iter().filter(|path| path.is_dir()) {
            for path in list(&keyspace)? {
                if !known.contains(&path) {
                    fs::remove_file(&path).map_err(|source| failed("remove", &path, source))?;
                    removed += 1;
                }
            }
        }
        Ok(removed)
    }

    /// Removes a segment's file, which no record names for good; a reader that has it open goes on.
    pub fn remove(&self, keyspace: Keyspace, segment: SegmentId) -> Result<()> {
        self.lock().retain(|open| *open != (keyspace, segment));
        self.decoded.retain(|of, one| (of, one) != (keyspace, segment));
        self.quarantine.retain(|of, one| (of, one) != (keyspace, segment));
        let path = self.path(keyspace, segment);
        match fs::remove_file(&path) {
            Err(source) if source.kind() != io::ErrorKind::NotFound => Err(failed("remove", &path, source)),
            _ => Ok(()),
        }
    }

    /// Gives segments' files a second name in another keyspace, durably; each goes with its last name. Where the file system has no
    /// links they are copied.
    pub(crate) fn share(&self, from: Keyspace, to: Keyspace, segments: &[record::Segment]) -> Result<()> {
        let mut last = None;
        for segment in segments.iter().filter(|segment| has_file(segment)).map(|segment| SegmentId(segment.id)) {
            let (file, name) = (self.path(from, segment), self.path(to, segment));
            if let Some(dir) = name.parent().filter(|_| last.is_none()) {
                fs::create_dir_all(dir).map_err(|source| failed("create", dir, source))?;
            }
            let copy = |_| fs::copy(&file, &name).and_then(|_| fs::File::open(&name)?.sync_all());
            fs::hard_link(&file, &name).or_else(copy).map_err(|source| failed("link", &name, source))?;
            last = Some(name);
        }
        last.map_or(Ok(()), |last| sync_dirs(&last))
    }

    /// Removes all files of a keyspace whose records are gone for good.
    pub fn remove_keyspace(&self, keyspace: Keyspace) -> Result<()> {
        self.lock().retain(|(of, _)| *of != keyspace);
        self.decoded.retain(|of, _| of != keyspace);
        self.quarantine.retain(|of, _| of != keyspace);
        let dir = self.dir.join(keyspace.to_string());
        match fs::remove_dir_all(&dir) {
            Err(source) if source.kind() != io::ErrorKind::NotFound => Err(failed("remove", &dir, source)),
            _ => Ok(()),
        }
    }

    fn lock(&self) -> std::sync::MutexGuard<'_, OpenFiles> {
        self.open.lock().expect("open segment cache lock is poisoned")
    }
}

/// Makes the name of a segment's file durable, and that of its folder.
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

fn list(dir: &Path) -> Result<Vec<PathBuf>> {
    let entries = fs::read_dir(dir).map_err(|source| failed("list", dir, source))?;
    let paths = entries.map(|entry| entry.map(|entry| entry.path()));
    paths.collect::<io::Result<_>>().map_err(|source| failed("list", dir, source))
}
