//! Implements the storage read traits for a read snapshot on another node.

use std::{
    collections::HashMap,
    convert::Infallible,
    ops::{Range, RangeInclusive},
    path::Path,
    sync::{
        Arc, Mutex, MutexGuard, RwLock,
        atomic::{AtomicU64, Ordering},
    },
};

use bytes::Bytes;
use galoo_proto::{
    Keyspace, RollupId, SegmentId,
    peer::{
        FoldEventsRequest, FoldedCells, GetRowsRequest, OpenCutResponse, ReadSegmentRequest, Row, ScanRowsRequest,
        ScanRowsResponse,
    },
};
use galoo_storage::{
    Error, Result,
    engine::{Direction, Family, Reader, Rows},
    key::{keyspace_of, moved},
    rollup::read::remote::RemoteFolds,
    segment::{RemoteFiles, SegmentFiles},
};
use prost::Message;
use tokio::{runtime::Handle, sync::oneshot, task::block_in_place};
use tonic::Status;
use tracing::debug;

use super::{PAGE_BYTES, RENEWAL_INTERVAL, meta::ReceivedMeta, pages::RemotePageCache};
use crate::transport::Peer;

/// Maximum bytes of remote segment files cached on disk, excluding those in use. The least recently used are evicted.
const FILES_BYTES_MAX: usize = 4 << 30;

/// Caches rows and segment files read from other nodes. Each keyspace of a remote process gets its own local id.
pub struct RemoteCache {
    files: Arc<SegmentFiles>,
    keyspace_map: Arc<KeyspaceMap>,
    pages: Arc<Mutex<RemotePageCache>>,
}

struct KeyspaceMap {
    runtime: Handle,
    /// Maps a local keyspace id to the peer and its keyspace id.
    there: RwLock<HashMap<Keyspace, (Arc<Peer>, Keyspace)>>,
    /// Maps a node epoch and a remote keyspace id to the local id.
    here: Mutex<HashMap<(u64, Keyspace), Keyspace>>,
    /// The number of remote reads that have failed.
    failures: AtomicU64,
}

impl KeyspaceMap {
    /// Blocks the reading thread until a peer responds, because the storage read traits are synchronous.
    fn wait<T>(&self, peer: &Peer, response: impl Future<Output = Result<T, Status>>) -> Result<T> {
        block_in_place(|| self.runtime.block_on(response)).map_err(|status| {
            self.failures.fetch_add(1, Ordering::Relaxed);
            Error::Remote(format!("remote read on {} failed: {}", peer.id(), status.message()))
        })
    }
}

fn count(of: &'static str, bytes: usize) {
    metrics::counter!("galoo_remote_read_bytes_total", "of" => of).increment(bytes as u64);
}

impl RemoteFiles for KeyspaceMap {
    fn fetch(&self, keyspace: Keyspace, segment: SegmentId, offset: u64, length: usize) -> Result<Bytes> {
        let there = self.there.read().expect("keyspace map lock poisoned").get(&keyspace).cloned();
        let (peer, keyspace) = there.ok_or_else(|| Error::Remote(format!("{keyspace} is not a remote keyspace")))?;
        let bytes = u32::try_from(length).unwrap_or(u32::MAX);
        let request = ReadSegmentRequest { keyspace: keyspace.0, segment: segment.0, offset, length: bytes };
        count("segments", length);
        self.wait(&peer, peer.read_segment(request))
    }
}

impl RemoteCache {
    /// Creates a cache that stores files in `dir` and holds up to `row_bytes_max` of rows in memory.
    ///
    /// Must be called in the Tokio runtime that runs the peer connections.
    pub fn new(dir: &Path, row_bytes_max: usize) -> Result<Self> {
        let keyspace_map = KeyspaceMap {
            runtime: Handle::current(),
            there: RwLock::default(),
            here: Mutex::default(),
            failures: AtomicU64::new(0),
        };
        let keyspace_map = Arc::new(keyspace_map);
        let files = Arc::new(SegmentFiles::remote(dir, keyspace_map.clone(), FILES_BYTES_MAX)?);
        Ok(Self { files, keyspace_map, pages: Arc::new(Mutex::new(RemotePageCache::new(row_bytes_max))) })
    }

    /// Returns the approximate memory use of cached rows and its limit, in bytes.
    pub fn memory(&self) -> (usize, usize) {
        lock(&self.pages).memory()
    }

    /// Returns the number of remote reads that have failed.
    pub(crate) fn failures(&self) -> u64 {
        self.keyspace_map.failures.load(Ordering::Relaxed)
    }

    /// Returns the segment files of all remote shards.
    pub(super) fn files(&self) -> &Arc<SegmentFiles> {
        &self.files
    }

    /// Evicts everything. Running reads are not affected.
    pub fn clear(&self) {
        self.files.close();
        lock(&self.pages).clear();
    }

    /// Returns the local id of a remote keyspace. `new` must return an id that was never used.
    fn keyspace(&self, peer: &Arc<Peer>, epoch: u64, there: Keyspace, new: impl Fn() -> Keyspace) -> Keyspace {
        let mut local_ids = self.keyspace_map.here.lock().expect("keyspace map lock poisoned");
        *local_ids.entry((epoch, there)).or_insert_with(|| {
            let here = new();
            let mut keyspace_map = self.keyspace_map.there.write().expect("keyspace map lock poisoned");
            keyspace_map.insert(here, (peer.clone(), there));
            here
        })
    }

    /// Wraps a snapshot that a peer has opened. Returns it with the local keyspace ids of its shards.
    pub(super) fn open(
        &self,
        peer: &Arc<Peer>,
        opened: OpenCutResponse,
        new: impl Fn() -> Keyspace,
    ) -> (Arc<RemoteSnapshot>, Vec<Keyspace>) {
        let OpenCutResponse { cut: id, keyspaces, meta, meta_gaps, life: epoch, .. } = opened;
        let here: Vec<_> = keyspaces.iter().map(|there| self.keyspace(peer, epoch, Keyspace(*there), &new)).collect();
        let there = || keyspaces.iter().copied().map(Keyspace);
        let back: HashMap<_, _> = there().zip(here.iter().copied()).collect();
        let local_key = |key: &[u8]| {
            let there = keyspace_of(key)?;
            Some(moved(key, there, *back.get(&there)?))
        };
        let (lease, dropped) = oneshot::channel();
        self.keyspace_map.runtime.spawn(hold(peer.clone(), id, dropped));
        let snapshot = RemoteSnapshot {
            _lease: lease,
            keyspace_map: self.keyspace_map.clone(),
            peer: peer.clone(),
            id,
            keyspaces: here.iter().copied().zip(there()).collect(),
            meta: ReceivedMeta::new(meta, &meta_gaps, local_key),
            pages: self.pages.clone(),
        };
        (Arc::new(snapshot), here)
    }
}

fn lock(pages: &Mutex<RemotePageCache>) -> MutexGuard<'_, RemotePageCache> {
    pages.lock().expect("remote page cache lock poisoned")
}

/// A read snapshot on another node. The peer holds it until this value is dropped.
pub(super) struct RemoteSnapshot {
    /// Ends the task that [holds](hold) the snapshot.
    _lease: oneshot::Sender<Infallible>,
    keyspace_map: Arc<KeyspaceMap>,
    peer: Arc<Peer>,
    id: u64,
    /// Maps local keyspace ids to remote ones.
    keyspaces: HashMap<Keyspace, Keyspace>,
    /// The rows of the `meta` column family with local keys, or `None` if they were too large to send.
    meta: Option<ReceivedMeta>,
    pages: Arc<Mutex<RemotePageCache>>,
}

/// Renews the lease of a peer's snapshot until `dropped` resolves, and then closes the snapshot.
async fn hold(peer: Arc<Peer>, id: u64, mut dropped: oneshot::Receiver<Infallible>) {
    while tokio::time::timeout(RENEWAL_INTERVAL, &mut dropped).await.is_err() {
        // Every request renews it. If the snapshot is gone, the reader's next request reports that.
        let request = GetRowsRequest { cut: id, family: Family::Meta.number().into(), keys: Vec::new() };
        drop(tokio::time::timeout(RENEWAL_INTERVAL, peer.get_rows(request)).await);
    }
    // If this request is lost, the lease ends by itself.
    drop(peer.close_snapshot(id).await);
}

impl RemoteSnapshot {
    /// Returns the local and the remote keyspace of a key.
    fn resolve_keyspaces(&self, key: &[u8]) -> Result<(Keyspace, Keyspace)> {
        let pair = keyspace_of(key).and_then(|here| Some((here, *self.keyspaces.get(&here)?)));
        pair.ok_or_else(|| Error::Remote("the requested key belongs to no shard of the remote snapshot".to_owned()))
    }
}

impl RemoteFolds for RemoteSnapshot {
    fn fold(&self, keyspace: Keyspace, rollup: RollupId, seqs: RangeInclusive<u64>) -> Option<FoldedCells> {
        let there = self.keyspaces.get(&keyspace)?;
        let (first_seq, last_seq) = seqs.into_inner();
        let request = FoldEventsRequest { cut: self.id, keyspace: there.0, rollup: rollup.0, first_seq, last_seq };
        let folded = self.keyspace_map.wait(&self.peer, self.peer.fold_events(request));
        // The caller falls back to fetching the events, which reports the error if the peer is down.
        let folded = folded
            .inspect_err(|failure| debug!(%failure, "remote fold failed; fetching the events instead"))
            .ok()??;
        count("cells", folded.encoded_len());
        Some(folded)
    }
}

impl Reader for RemoteSnapshot {
    fn get(&self, family: Family, key: &[u8]) -> Result<Option<Vec<u8>>> {
        Ok(self.get_many(family, &[key.to_vec()])?.pop().flatten())
    }

    fn get_many(&self, family: Family, keys: &[Vec<u8>]) -> Result<Vec<Option<Vec<u8>>>> {
        let meta = self.meta.as_ref().filter(|_| family == Family::Meta);
        if let Some(received) = meta.and_then(|meta| meta.get_many(keys)) {
            return Ok(received);
        }
        let key = |key: &Vec<u8>| self.resolve_keyspaces(key).map(|(here, there)| moved(key, here, there));
        let there = keys.iter().map(key).collect::<Result<_>>()?;
        let request = GetRowsRequest { cut: self.id, family: family.number().into(), keys: there };
        let found = self.keyspace_map.wait(&self.peer, self.peer.get_rows(request))?.rows;
        count("rows", found.iter().map(Message::encoded_len).sum());
        if found.len() != keys.len() {
            return Err(Error::Remote(format!("{} sent {} of {} rows", self.peer.id(), found.len(), keys.len())));
        }
        Ok(found.into_iter().map(|row| row.value).collect())
    }

    fn rows(&self, family: Family, range: Range<&[u8]>, direction: Direction) -> Result<Box<dyn Rows + '_>> {
        let mut rows = RemoteRows {
            snapshot: self,
            family,
            direction,
            keyspaces: self.resolve_keyspaces(range.start)?,
            left: range.start.to_vec()..range.end.to_vec(),
            bytes_max: if family == Family::Chunks { PAGE_BYTES.end } else { PAGE_BYTES.start },
            page: Arc::default(),
            at: 0,
            more: range.start < range.end,
        };
        if let (Family::Meta, Some(meta), true) = (family, &self.meta, rows.more) {
            match (meta.first_rows(&rows.left), direction) {
                ((mut page, None), _) => {
                    if direction == Direction::Backward {
                        page.reverse();
                    }
                    (rows.page, rows.more) = (Arc::new(page), false);
                }
                ((page, Some(rest)), Direction::Forward) => (rows.page, rows.left.start) = (Arc::new(page), rest),
                // The range has a gap, so all of it is fetched.
                (_, Direction::Backward) => {}
            }
        }
        Ok(Box::new(rows))
    }
}

/// An iterator over a key range of a remote snapshot, which fetches pages on demand.
struct RemoteRows<'c> {
    snapshot: &'c RemoteSnapshot,
    family: Family,
    direction: Direction,
    /// The local and the remote keyspace.
    keyspaces: (Keyspace, Keyspace),
    /// The key range that is not fetched yet.
    left: Range<Vec<u8>>,
    /// The size of the next page to request.
    bytes_max: u32,
    /// The current page.
    page: Arc<Vec<Row>>,
    /// The index of the next row in `page`.
    at: usize,
    more: bool,
}

impl RemoteRows<'_> {
    fn advance_page(&mut self) -> Result<()> {
        let is_cacheable = self.family == Family::Chunks && self.direction == Direction::Forward;
        let cached = if is_cacheable { lock(&self.snapshot.pages).find(&self.left.start) } else { None };
        match cached {
            Some((page, at)) => (self.page, self.at) = (page, at),
            None => {
                let page = Arc::new(self.fetch_page()?);
                if is_cacheable && self.more {
                    lock(&self.snapshot.pages).insert(self.left.start.clone(), &page);
                }
                (self.page, self.at) = (page, 0);
            }
        }
        match (self.page.last(), self.direction) {
            (None, _) => self.more = false,
            (Some(last), Direction::Forward) => self.left.start = [&*last.key, &[0]].concat(),
            (Some(last), Direction::Backward) => self.left.end.clone_from(&last.key),
        }
        Ok(())
    }

    /// Fetches the next page from the peer.
    fn fetch_page(&mut self) -> Result<Vec<Row>> {
        let (RemoteSnapshot { keyspace_map, peer, id, .. }, (here, there)) = (self.snapshot, self.keyspaces);
        let Range { start, end } = &self.left;
        let request = ScanRowsRequest {
            cut: *id,
            family: self.family.number().into(),
            start: moved(start, here, there),
            end: moved(end, here, there),
            backward: self.direction == Direction::Backward,
            bytes_max: self.bytes_max,
        };
        self.bytes_max = (self.bytes_max * 4).min(PAGE_BYTES.end);
        let ScanRowsResponse { mut rows, more } = keyspace_map.wait(peer, peer.scan_rows(request))?;
        count("rows", rows.iter().map(|row| row.key.len() + row.value.len()).sum());
        rows.iter_mut().for_each(|row| row.key = moved(&row.key, there, here));
        self.more = more;
        Ok(rows)
    }
}

impl Rows for RemoteRows<'_> {
    fn next(&mut self) -> Result<Option<(&[u8], &[u8])>> {
        if self.at == self.page.len() && self.more {
            self.advance_page()?;
        }
        // A cached page may extend beyond the range.
        let is_left = |row: &&Row| self.direction == Direction::Backward || row.key < self.left.end;
        let row = self.page.get(self.at).filter(is_left);
        self.at += 1;
        Ok(row.map(|row| (row.key.as_slice(), &*row.value)))
    }
}
