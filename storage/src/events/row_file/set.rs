//! A node's row files: each keyspace's list, the files being written, and the cache of open files.
//!
//! A keyspace's files are `DIR/k<keyspace>/<id>.rows`, beside its segments. Releases without row files delete them
//! there when they start.
//!
//! Readers take a keyspace's current list and hold no lock while they read. A file that is deleted meanwhile either
//! stays readable through its descriptor or fails to open, and then the read starts again with the new list.

use std::{
    collections::{HashMap, HashSet},
    fs, io,
    ops::RangeInclusive,
    path::{Path, PathBuf},
    sync::{
        Arc, Mutex, MutexGuard,
        atomic::{AtomicBool, AtomicU64, Ordering},
    },
};

use galoo_proto::{Hlc, Keyspace, record};
use tracing::warn;

use super::{
    RowFile, RowWriter, Visibility,
    read::{OpenFile, read_footer},
};
use crate::{
    Error, Result,
    lru::Lru,
    scan::Effort,
    segment::{failed, list, remove_if_present},
};

/// The extension of row files.
pub const EXTENSION: &str = "rows";
/// The fixed cost charged per open file, in bytes, so that the memory limit also bounds the number of descriptors.
const OPEN_BYTES: usize = 32 << 10;

/// A keyspace's files in sequence order.
pub(crate) type FileList = Arc<[Arc<RowFile>]>;

/// The row files of a node.
pub struct RowFiles {
    dir: PathBuf,
    next_id: AtomicU64,
    state: Mutex<State>,
    open: Mutex<Lru<u64, Arc<OpenFile>>>,
}

#[derive(Default)]
struct State {
    keyspaces: HashMap<Keyspace, KeyspaceFiles>,
    /// The total size of the listed files, in bytes.
    bytes: u64,
    /// The listed files that a read has found to be corrupt.
    corrupt: Vec<(Keyspace, Arc<RowFile>)>,
}

#[derive(Default)]
struct KeyspaceFiles {
    files: FileList,
    /// The files that are being written.
    claims: Vec<Claim>,
    /// No new file may be written from a view that lacks an erasure up to this HLC, because it may be complete.
    erased_min: Hlc,
    /// The last sequence number that was evicted to stay within the disk limit.
    evicted_seq: u64,
    earlier: Option<EarlierEvents>,
}

/// A bound on the events before a keyspace's first file. With it, most reads need not list their segments.
#[derive(Clone, Copy, Debug)]
pub(crate) struct EarlierEvents {
    pub(crate) last_seq: u64,
    /// Their latest event time, in Unix milliseconds.
    pub(crate) time_max_ms: i64,
    /// The filters of the view that found the bound. It holds for every view that sees no more.
    pub(crate) visibility: Visibility,
}

/// The exclusive right to write the file for a range of sequence numbers.
struct Claim {
    id: u64,
    seqs: RangeInclusive<u64>,
    erased: Hlc,
}

fn overlap(left: &RangeInclusive<u64>, right: &RangeInclusive<u64>) -> bool {
    left.start() <= right.end() && right.start() <= left.end()
}

impl KeyspaceFiles {
    /// Returns whether `inputs` are exactly the listed files that overlap `seqs`.
    fn has_only(&self, inputs: &[Arc<RowFile>], seqs: &RangeInclusive<u64>) -> bool {
        let listed = self.files.iter().filter(|file| overlap(&file.seqs(), seqs));
        listed.map(|file| file.id).eq(inputs.iter().map(|file| file.id))
    }
}

impl State {
    /// Replaces the files `removed` of a keyspace with `added`.
    fn replace(&mut self, keyspace: Keyspace, removed: &[Arc<RowFile>], added: Vec<Arc<RowFile>>) {
        let listed = &mut self.keyspaces.entry(keyspace).or_default().files;
        let retained = listed.iter().filter(|file| removed.iter().all(|removed| removed.id != file.id));
        let mut files: Vec<_> = retained.cloned().chain(added).collect();
        files.sort_by_key(|file| file.footer.first_seq);
        let are_disjoint = files.windows(2).all(|pair| pair[0].footer.last_seq < pair[1].footer.first_seq);
        assert!(are_disjoint, "INV-S8: row files of {keyspace} overlap");
        let bytes = |files: &[Arc<RowFile>]| files.iter().map(|file| file.bytes).sum::<u64>();
        self.bytes = self.bytes + bytes(&files) - bytes(listed);
        *listed = files.into();
    }
}

impl RowFiles {
    /// Creates an empty set in the segment directory `dir`. Open files use at most `open_bytes_max` bytes of memory.
    pub(crate) fn new(dir: &Path, open_bytes_max: usize) -> Self {
        let open = Mutex::new(Lru::new(open_bytes_max));
        Self { dir: dir.to_owned(), next_id: AtomicU64::new(1), state: Mutex::default(), open }
    }

    fn lock(&self) -> MutexGuard<'_, State> {
        self.state.lock().expect("row file list lock is poisoned")
    }

    fn lock_open(&self) -> MutexGuard<'_, Lru<u64, Arc<OpenFile>>> {
        self.open.lock().expect("open row file cache lock is poisoned")
    }

    fn new_path(&self, keyspace: Keyspace) -> (u64, PathBuf) {
        let id = self.next_id.fetch_add(1, Ordering::Relaxed);
        (id, self.dir.join(keyspace.to_string()).join(format!("{id:010}.{EXTENSION}")))
    }

    /// Returns the ids and paths of the row files in a keyspace's directory.
    fn stored(&self, keyspace: Keyspace) -> Result<Vec<(u64, PathBuf)>> {
        let paths = match list(&self.dir.join(keyspace.to_string())) {
            Err(Error::File { source, .. }) if source.kind() == io::ErrorKind::NotFound => Vec::new(),
            paths => paths?,
        };
        let id = |path: &Path| path.file_name()?.to_str()?.strip_suffix(EXTENSION)?.strip_suffix('.')?.parse().ok();
        Ok(paths.into_iter().filter_map(|path| Some((id(&path)?, path))).collect())
    }

    /// Lists a keyspace's stored files, and deletes the unusable ones. Must run before the log is replayed: `state` is
    /// the shard's durable state, if it has one.
    ///
    /// A file that is ahead of `state` is deleted too. Replay normally repeats its events, but after a recovery that
    /// loses log entries, other events get their sequence numbers.
    pub(crate) fn load(&self, keyspace: Keyspace, state: Option<&record::ShardState>) -> Result<()> {
        let stored = self.stored(keyspace)?;
        self.next_id.fetch_max(stored.iter().map(|(id, _)| id.saturating_add(1)).max().unwrap_or(0), Ordering::Relaxed);
        let count = stored.len();
        let read = |(id, path): (u64, PathBuf)| {
            let (state, (bytes, footer)) = (state?, read_footer(&path)?);
            let is_usable = footer.last_seq <= state.last_seq && footer.visibility.includes(&Visibility::of(state));
            is_usable.then(|| Arc::new(RowFile::new(id, path, bytes, footer)))
        };
        let mut candidates: Vec<_> = stored.into_iter().filter_map(read).collect();

        // A crash can leave both a merged file and its inputs. The merged file is the newer one.
        candidates.sort_by_key(|file| std::cmp::Reverse(file.id));
        let mut files: Vec<Arc<RowFile>> = Vec::new();
        for candidate in candidates {
            if files.iter().all(|file| !overlap(&file.seqs(), &candidate.seqs())) {
                files.push(candidate);
            }
        }
        let has_unusable = files.len() < count;
        self.lock().replace(keyspace, &[], files);
        if has_unusable { self.remove_unlisted(keyspace) } else { Ok(()) }
    }

    /// Durably deletes the files of a keyspace that are neither listed nor being written.
    pub(crate) fn remove_unlisted(&self, keyspace: Keyspace) -> Result<()> {
        // The directory is read first, because a file is claimed before it is created.
        let stored = self.stored(keyspace)?;
        let in_use: HashSet<u64> = self.lock().keyspaces.get(&keyspace).map_or_else(HashSet::new, |entry| {
            entry.files.iter().map(|file| file.id).chain(entry.claims.iter().map(|claim| claim.id)).collect()
        });
        for (_, path) in stored.iter().filter(|(id, _)| !in_use.contains(id)) {
            remove_if_present(path, |path| fs::remove_file(path))?;
        }
        let dir = self.dir.join(keyspace.to_string());
        match fs::File::open(&dir).and_then(|dir| dir.sync_all()) {
            Err(source) if source.kind() != io::ErrorKind::NotFound => Err(failed("sync", &dir, source)),
            _ => Ok(()),
        }
    }

    /// Returns a keyspace's files in sequence order.
    pub fn files(&self, keyspace: Keyspace) -> FileList {
        self.lock().keyspaces.get(&keyspace).map(|entry| entry.files.clone()).unwrap_or_default()
    }

    /// Returns a keyspace's files that are neither corrupt nor being replaced, in sequence order.
    pub(crate) fn available(&self, keyspace: Keyspace) -> Vec<Arc<RowFile>> {
        let state = self.lock();
        let Some(entry) = state.keyspaces.get(&keyspace) else { return Vec::new() };
        let is_claimed = |file: &RowFile| entry.claims.iter().any(|claim| overlap(&claim.seqs, &file.seqs()));
        entry.files.iter().filter(|file| !file.is_withdrawn() && !is_claimed(file)).cloned().collect()
    }

    /// Returns the paths of all listed files.
    pub(crate) fn paths(&self) -> HashSet<PathBuf> {
        self.lock().keyspaces.values().flat_map(|entry| entry.files.iter().map(|file| file.path.clone())).collect()
    }

    /// Returns the total size of the listed files, in bytes.
    pub fn bytes(&self) -> u64 {
        self.lock().bytes
    }

    /// Returns the number of listed files.
    pub fn count(&self) -> usize {
        self.lock().keyspaces.values().map(|entry| entry.files.len()).sum()
    }

    /// Returns the approximate memory use and the limit of open files, in bytes.
    pub(crate) fn memory(&self) -> (usize, usize) {
        let open = self.lock_open();
        (open.size(), open.size_max())
    }

    /// Returns the last sequence number of a keyspace that [`Self::evict`] has removed, or 0.
    pub(crate) fn evicted_seq(&self, keyspace: Keyspace) -> u64 {
        self.lock().keyspaces.get(&keyspace).map_or(0, |entry| entry.evicted_seq)
    }

    /// Returns the last bound that a read has found for the events before a keyspace's first file.
    pub(crate) fn earlier(&self, keyspace: Keyspace) -> Option<EarlierEvents> {
        self.lock().keyspaces.get(&keyspace)?.earlier
    }

    pub(crate) fn set_earlier(&self, keyspace: Keyspace, earlier: EarlierEvents) {
        if let Some(entry) = self.lock().keyspaces.get_mut(&keyspace) {
            entry.earlier = Some(earlier);
        }
    }

    /// Returns a file from the cache, opening it on a miss if `effort` may block.
    pub(crate) fn open(&self, file: &RowFile, effort: &Effort) -> Result<Arc<OpenFile>> {
        if let Some(open) = self.lock_open().get(&file.id) {
            return Ok(open.clone());
        }
        if !effort.may_block() {
            return Err(Error::Cancelled);
        }
        let open = Arc::new(OpenFile::open(file)?);
        let mut cache = self.lock_open();
        // The cache must not keep a deleted file alive.
        if !file.is_withdrawn() {
            cache.put(file.id, open.clone(), OPEN_BYTES + open.memory_bytes());
        }
        Ok(open)
    }

    /// Withdraws a file from reads if `failure` shows that it is corrupt, unreadable or missing.
    /// [`Self::remove_corrupt`] then deletes it.
    pub(crate) fn report(&self, keyspace: Keyspace, file: &Arc<RowFile>, failure: &Error) {
        let is_lost = match failure {
            Error::CorruptFile { .. } | Error::File { action: "read", .. } => true,
            Error::File { source, .. } => source.kind() == io::ErrorKind::NotFound,
            _ => false,
        };
        if is_lost && !file.is_withdrawn.swap(true, Ordering::SeqCst) {
            warn!(%failure, "a row file is corrupt; it will be rebuilt");
            self.lock().corrupt.push((keyspace, file.clone()));
        }
    }

    /// Returns whether [`Self::remove_corrupt`] has any file to delete.
    pub fn has_corrupt(&self) -> bool {
        !self.lock().corrupt.is_empty()
    }

    /// Deletes the files that reads have found to be corrupt, and returns the keyspace of each.
    pub fn remove_corrupt(&self) -> Vec<Keyspace> {
        let corrupt = std::mem::take(&mut self.lock().corrupt);
        for (keyspace, file) in &corrupt {
            self.remove(*keyspace, file);
        }
        corrupt.into_iter().map(|(keyspace, _)| keyspace).collect()
    }

    /// Deletes the files with the oldest writes until the others total at most `bytes_max` bytes. Returns their number.
    pub fn evict(&self, bytes_max: u64) -> usize {
        let mut evicted = 0;
        loop {
            let mut state = self.lock();
            if state.bytes <= bytes_max {
                return evicted;
            }
            // Only a keyspace's first file is a candidate, so that eviction leaves no gap that would be filled again.
            let first_files = state
                .keyspaces
                .iter_mut()
                .filter_map(|(keyspace, entry)| Some((entry.files.first()?.clone(), keyspace, entry)));
            let Some((file, &keyspace, entry)) = first_files.min_by_key(|(file, ..)| file.footer.ingest_max) else {
                return evicted;
            };
            entry.evicted_seq = entry.evicted_seq.max(file.footer.last_seq);
            drop(state);
            self.remove(keyspace, &file);
            evicted += 1;
        }
    }

    fn remove(&self, keyspace: Keyspace, file: &Arc<RowFile>) {
        let mut state = self.lock();
        if state.keyspaces.contains_key(&keyspace) {
            state.replace(keyspace, std::slice::from_ref(file), Vec::new());
        }
        drop(state);
        self.delete(file);
    }

    /// Closes and deletes a file that is no longer listed.
    fn delete(&self, file: &RowFile) {
        self.close(file);
        delete_path(&file.path);
    }

    fn close(&self, file: &RowFile) {
        file.is_withdrawn.store(true, Ordering::SeqCst);
        // Closing the last descriptor of a large deleted file takes long, so the lock is released first.
        let open = self.lock_open().remove(&file.id);
        drop(open);
    }

    /// Forgets the files of a keyspace whose directory is being removed.
    pub(crate) fn forget(&self, keyspace: Keyspace) {
        let mut state = self.lock();
        let Some(entry) = state.keyspaces.remove(&keyspace) else { return };
        state.bytes -= entry.files.iter().map(|file| file.bytes).sum::<u64>();
        drop(state);
        entry.files.iter().for_each(|file| self.close(file));
    }

    /// Hard-links a keyspace's files into the empty keyspace of a split's child. Skips a file that cannot be linked.
    pub(crate) fn share(&self, from: Keyspace, to: Keyspace) {
        let link = |file: &Arc<RowFile>| {
            let (id, path) = self.new_path(to);
            fs::create_dir_all(path.parent()?).and_then(|()| fs::hard_link(&file.path, &path)).ok()?;
            Some(Arc::new(RowFile::new(id, path, file.bytes, file.footer)))
        };
        let files = self.files(from).iter().filter_map(link).collect();
        self.lock().replace(to, &[], files);
    }

    /// Returns a keyspace's files for the check that erasures up to `erased` are complete, and the earliest erasure HLC
    /// that a file in progress was started with. From now on, no file is started without those erasures.
    pub(crate) fn fence(&self, keyspace: Keyspace, erased: Hlc) -> (FileList, Option<Hlc>) {
        let mut state = self.lock();
        let entry = state.keyspaces.entry(keyspace).or_default();
        entry.erased_min = entry.erased_min.max(erased);
        (entry.files.clone(), entry.claims.iter().map(|claim| claim.erased).min())
    }

    /// Starts a file that will cover `seqs`, or their start, and replace `inputs`.
    ///
    /// Returns `None` if another writer has claimed part of the range, if the list has changed, or if `visibility`
    /// lacks an erasure that may be complete.
    pub(crate) fn begin(
        self: &Arc<Self>,
        keyspace: Keyspace,
        seqs: RangeInclusive<u64>,
        inputs: &[Arc<RowFile>],
        visibility: Visibility,
    ) -> Result<Option<(Draft, RowWriter)>> {
        let mut state = self.lock();
        let entry = state.keyspaces.entry(keyspace).or_default();
        if visibility.erased < entry.erased_min
            || entry.claims.iter().any(|claim| overlap(&claim.seqs, &seqs))
            || !entry.has_only(inputs, &seqs)
            // Another view's filters would be mislabelled as this one's.
            || !inputs.iter().all(|input| input.visibility().includes(&visibility))
        {
            return Ok(None);
        }
        let (id, path) = self.new_path(keyspace);
        entry.claims.push(Claim { id, seqs, erased: visibility.erased });
        drop(state);

        let inputs = inputs.to_vec();
        let draft =
            Draft { files: self.clone(), keyspace, id, path, inputs, file: None, is_installed: AtomicBool::new(false) };
        let writer = RowWriter::create(id, &draft.path, visibility)?;
        Ok(Some((draft, writer)))
    }
}

/// Deletes a file. After a failure it stays until the next erasure or the next start.
fn delete_path(path: &Path) {
    if let Err(failure) = remove_if_present(path, |path| fs::remove_file(path)) {
        warn!(%failure, "failed to remove an obsolete row file");
    }
}

/// A new row file that reads do not use yet.
///
/// Dropping it deletes the file, or the files that it has replaced once it is installed. That can block.
pub struct Draft {
    files: Arc<RowFiles>,
    keyspace: Keyspace,
    id: u64,
    path: PathBuf,
    inputs: Vec<Arc<RowFile>>,
    file: Option<Arc<RowFile>>,
    is_installed: AtomicBool,
}

impl Draft {
    /// Attaches the finished file.
    pub(crate) fn with_file(mut self, file: RowFile) -> Self {
        self.file = Some(Arc::new(file));
        self
    }

    /// Returns the finished file.
    pub fn file(&self) -> Option<&RowFile> {
        self.file.as_deref()
    }

    /// Replaces the inputs with the new file in their keyspace's list. Returns false if an input has been removed.
    ///
    /// Must run on the apply thread while the shard is in the keyspace, so that a removed keyspace gets no files.
    pub fn install(&self) -> bool {
        let Some(file) = self.file.clone() else { return false };
        let mut state = self.files.lock();
        let Some(entry) = state.keyspaces.get_mut(&self.keyspace) else { return false };
        if !entry.claims.iter().any(|claim| claim.id == self.id) || !entry.has_only(&self.inputs, &file.seqs()) {
            return false;
        }
        entry.claims.retain(|claim| claim.id != self.id);
        state.replace(self.keyspace, &self.inputs, vec![file]);
        // A read that fails to open an input from now on must not report it as missing.
        self.inputs.iter().for_each(|input| input.is_withdrawn.store(true, Ordering::SeqCst));
        self.is_installed.store(true, Ordering::SeqCst);
        true
    }
}

impl Drop for Draft {
    fn drop(&mut self) {
        if *self.is_installed.get_mut() {
            self.inputs.iter().for_each(|input| self.files.delete(input));
            return;
        }
        delete_path(&self.path);
        // If the keyspace was removed meanwhile, this draft has created its directory again. Only an empty one goes.
        let _ = self.path.parent().map(fs::remove_dir);
        if let Some(entry) = self.files.lock().keyspaces.get_mut(&self.keyspace) {
            entry.claims.retain(|claim| claim.id != self.id);
        }
    }
}
