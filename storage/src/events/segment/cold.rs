//! The cold tier: segment files that have moved to an object store.
//!
//! A cold segment keeps its record. Its file is replaced by a [`marker`] that names the object, and reads go through a
//! bounded [`cache`]. The tier tracks every object that the node knows of, and maintains these invariants:
//!
//! - An object is known before its upload starts, and verified before a marker names it. The marker is durable before
//!   the file is removed. If a crash leaves both, the file wins.
//! - An object is deleted only if no marker, reader or upload refers to it, and only if it is below this data
//!   directory's own prefix. Other objects are *inherited*: another data directory may need them.
//! - A failure of the store is [`Error::Remote`], never corruption. An object counts as missing only if the store
//!   still has its [`SENTINEL`], because an unmounted directory and a missing bucket also report "not found".

mod cache;
pub(super) mod marker;
mod read;
mod sweep;
#[cfg(test)]
mod tests;

use std::{
    collections::{HashMap, HashSet},
    fmt::Display,
    fs, io,
    ops::Range,
    path::{Path, PathBuf},
    sync::{
        Arc, Mutex, MutexGuard, OnceLock,
        atomic::{AtomicU64, Ordering},
    },
    time::Instant,
};

use bytes::Bytes;
use galoo_proto::{GameId, Keyspace, SegmentId, record};

pub(super) use self::read::ColdFile;
use self::{
    cache::ChunkCache,
    marker::{Marker, ObjectScope},
};
use super::files::failed;
use crate::{Error, Result};

/// The name of an empty object whose presence shows that the store is the one that received the uploads.
pub const SENTINEL: &str = "galoo-cold";
/// The start of the name by which a [`ColdStore`] is asked for an object at [`ColdOptions::previous_location`].
pub const PREVIOUS: &str = "previous:";

/// Returns the [`ColdOptions::tag`] with which an object was written.
pub fn object_tag(name: &str) -> Option<&str> {
    name.strip_suffix(".parquet")?.rsplit('-').next()?.strip_prefix('k')
}

/// Blocking access to an object store. Names are relative to its location. Every call must end within a bounded time.
pub trait ColdStore: Send + Sync {
    /// Returns an object's size in bytes, or `None` if it does not exist.
    fn size(&self, name: &str) -> io::Result<Option<u64>>;
    /// Returns a byte range of an object that has `bytes` in total. [`io::ErrorKind::InvalidData`] means corruption.
    fn read(&self, name: &str, bytes: u64, range: Range<u64>) -> io::Result<Bytes>;
    /// Atomically and durably writes an object.
    fn write(&self, name: &str, bytes: Bytes) -> io::Result<()>;
    /// Deletes an object. Succeeds if it does not exist.
    fn delete(&self, name: &str) -> io::Result<()>;
    /// Returns the last name components of the objects directly below `prefix`.
    fn list(&self, prefix: &str) -> io::Result<Vec<String>>;
}

/// The settings of a cold tier.
#[derive(Clone, Debug)]
pub struct ColdOptions {
    /// The store's location, which each marker records.
    pub location: String,
    /// A location from which the store is moving. Its objects are read and copied, but never deleted.
    pub previous_location: Option<String>,
    /// Letters and digits that new objects get in their names, such as the id of a key. Other objects are copied.
    pub tag: Option<String>,
    /// The prefix of this data directory's objects, without a trailing slash. No other directory may use it.
    pub prefix: String,
    /// A random number that makes the object names of this process unique.
    pub run: u64,
    /// The directory of the cache. Its previous contents are deleted.
    pub cache_dir: PathBuf,
    /// The size limit of the cache, in bytes.
    pub cache_bytes_max: usize,
}

/// The sizes and counters of a cold tier. The counters start at 0 with the process.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct ColdStats {
    /// The number of cold segments.
    pub segments: u64,
    /// The total size of the cold segments. An object that two shards share counts twice.
    pub bytes: u64,
    /// The number of cold segments whose objects are inherited.
    pub inherited: u64,
    /// The number of unreferenced objects that await deletion.
    pub obsolete: u64,
    /// The size of the cache.
    pub cache_bytes: u64,
    /// Reads that the cache served.
    pub cache_hits: u64,
    /// Reads that the cache could not serve.
    pub cache_misses: u64,
    /// Bytes fetched from the store, including those that verify uploads.
    pub fetched_bytes: u64,
    /// Reads that failed because the store was unavailable or the object was corrupt.
    pub read_failures: u64,
}

/// An object in the store. Markers, readers and uploads each hold a reference, which prevents its deletion.
#[derive(Debug)]
pub(crate) struct Object {
    name: Arc<str>,
    /// The size, or 0 for an object that is known only from a listing.
    bytes: u64,
    /// The sum of the hashes of all events, once a shard checksum has computed it.
    pub(crate) events_hash: OnceLock<u64>,
}

type SegmentKey = (Keyspace, SegmentId);

#[derive(Default)]
struct Registry {
    /// The object of each cold segment, or the reason why its marker is unreadable.
    markers: HashMap<SegmentKey, Result<Arc<Object>, String>>,
    /// Every object that may exist. One without other references is obsolete.
    objects: HashMap<Arc<str>, Arc<Object>>,
    /// Whether `objects` includes the leftovers of earlier processes.
    is_listed: bool,
    /// When a write to the store last failed.
    write_failed_at: Option<Instant>,
    /// The keyspaces whose directories are being removed. They accept no markers.
    closing: HashSet<Keyspace>,
}

impl Registry {
    fn add(&mut self, name: &str, bytes: u64) -> Arc<Object> {
        let name: Arc<str> = name.into();
        let new = || Arc::new(Object { name: name.clone(), bytes, events_hash: OnceLock::new() });
        self.objects.entry(name.clone()).or_insert_with(new).clone()
    }

    fn obsolete(&self) -> impl Iterator<Item = &Arc<str>> {
        self.objects.iter().filter(|(_, object)| Arc::strong_count(object) == 1).map(|(name, _)| name)
    }
}

/// A node's cold segments and their objects.
pub struct ColdTier {
    store: Arc<dyn ColdStore>,
    options: ColdOptions,
    cache: ChunkCache,
    /// Also orders the changes to marker files. Never held during a call to the store or a sync.
    registry: Mutex<Registry>,
    /// The number of uploads so far. Locked for a whole upload, which holds its file in memory.
    uploads: Mutex<u64>,
    fetched_bytes: AtomicU64,
    read_failures: AtomicU64,
}

impl ColdTier {
    /// Loads the markers below the segment directory `dir`. Does not contact the store.
    pub(super) fn open(dir: &Path, store: Arc<dyn ColdStore>, options: ColdOptions) -> Result<Self> {
        let mut registry = Registry::default();
        for (key, mut marker) in marker::read_all(dir)? {
            if let Ok(found) = &mut marker
                && options.previous_location.as_ref() == Some(&found.location)
            {
                found.name.insert_str(0, PREVIOUS);
                found.location.clone_from(&options.location);
            }
            if let Some(Marker { location, .. }) =
                marker.as_ref().ok().filter(|found| found.location != options.location)
            {
                let reason = format!(
                    "it has segments in cold storage at {location}, but cold.location is {}; set it to {location}, or \
                     set cold.previous_location to that to move them",
                    options.location
                );
                return Err(Error::DataDir { path: dir.parent().unwrap_or(dir).to_owned(), reason });
            }
            let object = marker.map(|marker| registry.add(&marker.name, marker.bytes));
            registry.markers.insert(key, object);
        }
        Ok(Self {
            store,
            cache: ChunkCache::new(&options.cache_dir, options.cache_bytes_max)?,
            options,
            registry: Mutex::new(registry),
            uploads: Mutex::new(0),
            fetched_bytes: AtomicU64::new(0),
            read_failures: AtomicU64::new(0),
        })
    }

    fn lock(&self) -> MutexGuard<'_, Registry> {
        self.registry.lock().expect("cold segment registry lock is poisoned")
    }

    fn unavailable(&self, cause: impl Display) -> Error {
        Error::Remote(format!("cold storage at {} is unavailable: {cause}", self.options.location))
    }

    fn owns(&self, name: &str) -> bool {
        name.rsplit_once('/').is_some_and(|(prefix, _)| prefix == self.options.prefix)
    }

    /// Returns whether an object is another directory's, is at the previous location, or has another tag.
    fn needs_copy(&self, name: &str) -> bool {
        !self.owns(name) || object_tag(name) != self.options.tag.as_deref()
    }

    /// Returns whether an object is known at the current location, which must therefore have its sentinel.
    fn has_objects(&self) -> bool {
        self.lock().objects.keys().any(|name| !name.starts_with(PREVIOUS))
    }

    /// Returns the distinct tags of the objects that segments use.
    pub fn tags(&self) -> HashSet<Option<String>> {
        self.lock().markers.values().flatten().map(|object| object_tag(&object.name).map(str::to_owned)).collect()
    }

    /// Returns a segment's object or the reason why its marker is unreadable, or `None` if it has no marker.
    pub(super) fn marker(&self, key: SegmentKey) -> Option<Result<Arc<Object>, String>> {
        self.lock().markers.get(&key).cloned()
    }

    /// Returns whether a segment is cold.
    pub fn holds(&self, keyspace: Keyspace, segment: SegmentId) -> bool {
        self.lock().markers.contains_key(&(keyspace, segment))
    }

    /// Returns whether a segment is cold and its object belongs to another data directory.
    pub fn is_inherited(&self, keyspace: Keyspace, segment: SegmentId) -> bool {
        matches!(self.marker((keyspace, segment)), Some(Ok(object)) if self.needs_copy(&object.name))
    }

    /// Returns the current sizes and counters. Takes time proportional to the number of cold segments.
    pub fn stats(&self) -> ColdStats {
        let mut stats = ColdStats {
            fetched_bytes: self.fetched_bytes.load(Ordering::Relaxed),
            read_failures: self.read_failures.load(Ordering::Relaxed),
            ..self.cache.stats()
        };
        let registry = self.lock();
        for object in registry.markers.values().flatten() {
            stats.segments += 1;
            stats.bytes += object.bytes;
            stats.inherited += u64::from(self.needs_copy(&object.name));
        }
        ColdStats { obsolete: registry.obsolete().count() as u64, ..stats }
    }

    fn expect_sentinel(&self) -> Result<()> {
        match self.store.size(SENTINEL).map_err(|cause| self.unavailable(cause))? {
            Some(_) => Ok(()),
            None => Err(self.unavailable(format_args!(
                "the object {SENTINEL} is missing, so the directory is not mounted or the store was emptied"
            ))),
        }
    }

    /// Checks that the store is reachable, and that it has its sentinel if the node has objects.
    pub fn check_store(&self) -> Result<()> {
        if self.has_objects() {
            return self.expect_sentinel();
        }
        self.store.size(SENTINEL).map(drop).map_err(|cause| self.unavailable(cause))
    }

    /// Like [`Self::check_store`], but creates the sentinel before the first object. Any earlier, a node that starts
    /// before the directory is mounted would leave one in the mount point, and make a later outage look like data loss.
    fn prepare_store(&self) -> Result<()> {
        if self.has_objects() {
            return self.expect_sentinel();
        }
        let created = match self.store.size(SENTINEL) {
            Ok(None) => self.store.write(SENTINEL, Bytes::new()),
            found => found.map(drop),
        };
        created.map_err(|cause| self.unavailable(cause))
    }

    /// Uploads a segment, verifies the object and gives the segment a marker. Returns false if the segment is gone.
    ///
    /// `path` is the segment's file, and `contents` reads it or its inherited object. `contents` is called after the
    /// object is known, so an erasure either waits for the object or has already replaced the segment.
    pub(super) fn upload(
        self: &Arc<Self>,
        (key, path): (SegmentKey, &Path),
        game: GameId,
        record: &record::Segment,
        contents: impl FnOnce() -> Result<Option<Bytes>>,
    ) -> Result<bool> {
        let mut uploads = self.uploads.lock().expect("cold upload lock is poisoned");
        if self.holds(key.0, key.1) && !self.is_inherited(key.0, key.1) {
            return Ok(false);
        }
        self.prepare_store()?;
        *uploads += 1;
        let scope = ObjectScope { game, tokens: record.token_min..=record.token_max };
        let name = format!(
            "{}/{}",
            self.options.prefix,
            scope.file_name(self.options.run, *uploads, self.options.tag.as_deref())
        );
        let object = self.lock().add(&name, record.file_bytes);
        let Some(bytes) = contents()? else { return Ok(false) };
        if let Err(cause) = self.store.write(&name, bytes) {
            self.lock().write_failed_at = Some(Instant::now());
            return Err(self.unavailable(cause));
        }
        ColdFile::new(self.clone(), object.clone(), record).verify_upload()?;
        // The draft is outside the keyspace's directory, which may be removed at any time.
        let draft = path.ancestors().nth(2).unwrap_or(path).join("marker.draft");
        let marker = Marker { location: self.options.location.clone(), name, bytes: record.file_bytes };
        let written = fs::write(&draft, marker.encode()).and_then(|()| fs::File::open(&draft)?.sync_all());
        written.map_err(|source| failed("write", &draft, source))?;
        let mut registry = self.lock();
        if registry.closing.contains(&key.0) || !(registry.markers.contains_key(&key) || path.exists()) {
            return Ok(false);
        }
        fs::rename(&draft, marker::path(path)).map_err(|source| failed("rename", &draft, source))?;
        registry.markers.insert(key, Ok(object));
        Ok(true)
    }

    /// Makes `to` refer to the object of `from`. `link` links the marker file.
    pub(super) fn share(
        &self,
        from: SegmentKey,
        to: SegmentKey,
        link: impl FnOnce() -> io::Result<()>,
    ) -> io::Result<()> {
        let mut registry = self.lock();
        link()?;
        let shared = registry.markers.get(&from).cloned();
        registry.markers.extend(shared.map(|object| (to, object)));
        Ok(())
    }

    /// Forgets a segment's marker. Call it after removing the segment's file, and before removing the marker file.
    pub(super) fn release(&self, key: SegmentKey) {
        self.lock().markers.remove(&key);
    }

    /// Forgets the markers of the segments that `keep` rejects.
    pub(super) fn retain(&self, keep: impl Fn(&SegmentKey) -> bool) {
        self.lock().markers.retain(|key, _| keep(key));
    }

    /// Forgets a keyspace's markers, and adds none while `remove` removes its directory.
    pub(super) fn close_keyspace(&self, keyspace: Keyspace, remove: impl FnOnce() -> io::Result<()>) -> io::Result<()> {
        self.lock().closing.insert(keyspace);
        let removed = remove();
        self.retain(|(of, _)| *of != keyspace);
        self.lock().closing.remove(&keyspace);
        removed
    }
}
