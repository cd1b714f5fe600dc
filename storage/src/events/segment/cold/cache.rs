//! A least-recently-used cache of the chunks of objects on the local disk, with a byte limit.
//!
//! Each chunk is one file. The cache is neither synced nor trusted: it starts empty, readers verify its bytes, and a
//! failure of the disk is only a miss.

use std::{
    fs, io,
    ops::Range,
    os::unix::fs::FileExt,
    path::{Path, PathBuf},
    sync::{
        Arc, Mutex, MutexGuard,
        atomic::{AtomicU64, Ordering},
    },
};

use bytes::Bytes;

use super::ColdStats;
use crate::{Result, lru::Lru, segment::failed};

/// A file is charged in multiples of this many bytes, as file systems allocate it.
const PAGE_BYTES: usize = 4 << 10;

/// An object's name and the offset of a chunk.
pub(super) type ChunkKey = (Arc<str>, usize);

/// A cached chunk's file, which is removed on eviction.
struct ChunkFile(PathBuf);

impl Drop for ChunkFile {
    fn drop(&mut self) {
        // A file that remains is deleted at the next start.
        let _ = fs::remove_file(&self.0);
    }
}

pub(super) struct ChunkCache {
    dir: PathBuf,
    chunks: Mutex<Lru<ChunkKey, Arc<ChunkFile>>>,
    files_created: AtomicU64,
    hits: AtomicU64,
    misses: AtomicU64,
}

impl ChunkCache {
    /// Creates an empty cache in `dir`, and deletes the files of an earlier one.
    pub(super) fn new(dir: &Path, bytes_max: usize) -> Result<Self> {
        fs::create_dir_all(dir).map_err(|source| failed("create", dir, source))?;
        for path in crate::segment::files::list(dir)?.into_iter().filter(|path| path.is_file()) {
            fs::remove_file(&path).map_err(|source| failed("remove", &path, source))?;
        }
        let [files_created, hits, misses] = [0; 3].map(AtomicU64::new);
        Ok(Self { dir: dir.to_owned(), chunks: Mutex::new(Lru::new(bytes_max)), files_created, hits, misses })
    }

    fn lock(&self) -> MutexGuard<'_, Lru<ChunkKey, Arc<ChunkFile>>> {
        self.chunks.lock().expect("cold cache lock is poisoned")
    }

    /// Returns a range of a cached chunk, if `is_valid` accepts its bytes.
    pub(super) fn get(&self, key: &ChunkKey, range: Range<usize>, is_valid: impl Fn(&[u8]) -> bool) -> Option<Bytes> {
        let read = |file: Arc<ChunkFile>| -> io::Result<Vec<u8>> {
            let mut bytes = vec![0; range.len()];
            fs::File::open(&file.0)?.read_exact_at(&mut bytes, range.start as u64)?;
            Ok(bytes)
        };
        let file = self.lock().get(key).cloned();
        let bytes = file.and_then(|file| read(file).ok()).filter(|bytes| is_valid(bytes));
        (if bytes.is_some() { &self.hits } else { &self.misses }).fetch_add(1, Ordering::Relaxed);
        bytes.map(Bytes::from)
    }

    /// Adds or replaces a chunk, and evicts down to the limit.
    pub(super) fn put(&self, key: ChunkKey, bytes: &[u8]) {
        let number = self.files_created.fetch_add(1, Ordering::Relaxed);
        let file = Arc::new(ChunkFile(self.dir.join(number.to_string())));
        // Evict first, so that the files stay within the limit. Until the write ends, readers of the chunk miss.
        self.lock().put(key, file.clone(), bytes.len().next_multiple_of(PAGE_BYTES));
        if let Err(error) = fs::write(&file.0, bytes) {
            tracing::debug!(path = %file.0.display(), %error, "failed to cache a chunk of a cold segment");
        }
    }

    /// Evicts the chunks of the objects that `keep` rejects.
    pub(super) fn retain(&self, keep: impl Fn(&str) -> bool) {
        self.lock().retain(|(name, _)| keep(name));
    }

    /// Returns statistics in which only the cache's fields are set.
    pub(super) fn stats(&self) -> ColdStats {
        ColdStats {
            cache_bytes: self.lock().size() as u64,
            cache_hits: self.hits.load(Ordering::Relaxed),
            cache_misses: self.misses.load(Ordering::Relaxed),
            ..ColdStats::default()
        }
    }
}
