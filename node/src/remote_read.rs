//! Shards of other nodes, read as if they were here.
//!
//! Whoever reads all of a game needs all of its shards, and no node may have them all. A node that has some takes a snapshot of them and
//! keeps it while it is read in ([`ServedSnapshots`]). This one asks there for rows, and for the blocks of segments' files that it touches
//! ([`remote`]); what reads a [`View`] (SQL, rollups, scans, proofs) does not know. What is not touched does not travel, and what came is kept
//! for the next read. For a rollup, events are [folded there](galoo_storage::rollup::read::remote).

mod pages;
mod remote;

use std::{
    collections::{BTreeMap, HashMap, HashSet},
    iter,
    ops::Range,
    sync::{Arc, Mutex, MutexGuard},
};

use bytes::Bytes;
use galoo_consensus::GroupId;
use galoo_proto::{
    Keyspace, NodeId, RollupId, SegmentId, ShardId,
    peer::{
        FoldEventsRequest, FoldEventsResponse, FoundRow, GetRowsRequest, GetRowsResponse, OpenCutResponse,
        ReadSegmentRequest, Row, ScanRowsRequest, ScanRowsResponse,
    },
};
use galoo_storage::{
    Error,
    engine::{Direction, Family, Reader},
    key::keyspace_range,
    rollup::read::remote::fold_for_peer,
    view::{RemoteLocation, View},
};
use tonic::Status;
use tracing::debug;

pub use self::remote::RemoteCache;
use super::{Node, NodeError};
use crate::replication::DriverError;

/// Cuts that are kept for other nodes at once; whoever wants a further one asks another node.
const SERVED_SNAPSHOTS_MAX: usize = 1_024;
/// Rows of the family `meta` are sent with a cut when they have no more bytes.
const META_BYTES_MAX: usize = 4 << 20;
/// Bytes of rows that are sent at once: at first few, as many reads want no more.
const PAGE_BYTES: Range<u32> = 16 << 10..1 << 20;

/// Cuts that other nodes read in.
pub struct ServedSnapshots {
    /// Tells this process from its earlier ones.
    life: u64,
    /// By name.
    cuts: Mutex<HashMap<u64, Arc<dyn Reader>>>,
}

impl Default for ServedSnapshots {
    fn default() -> Self {
        Self { life: rand::random(), cuts: Mutex::default() }
    }
}

impl ServedSnapshots {
    fn lock(&self) -> MutexGuard<'_, HashMap<u64, Arc<dyn Reader>>> {
        self.cuts.lock().expect("served snapshots lock poisoned")
    }

    /// Keeps a snapshot; `None` when there are too many.
    fn keep(&self, snapshot: Arc<dyn Reader>) -> Option<u64> {
        let mut served = self.lock();
        // Whoever reads for too long is told so, and whoever went away tells nobody.
        served.retain(|_, snapshot| snapshot.pin().is_ok());
        if served.len() >= SERVED_SNAPSHOTS_MAX {
            return None;
        }
        // Drawn, so that nobody takes one for that of an earlier process.
        let cut = rand::random();
        served.insert(cut, snapshot);
        Some(cut)
    }

    fn get(&self, cut: u64) -> Result<Arc<dyn Reader>, Status> {
        self.lock().get(&cut).cloned().ok_or_else(|| Status::not_found("the read snapshot is no longer available"))
    }

    /// Lets a cut go.
    pub fn close(&self, cut: u64) {
        self.lock().remove(&cut);
    }
}

fn family(number: u32) -> Result<Family, Status> {
    let known = u8::try_from(number).ok().and_then(Family::numbered);
    known.ok_or_else(|| Status::invalid_argument(format!("unknown column family {number}")))
}

fn failed(failure: Error) -> Status {
    NodeError::from(failure).into()
}

/// What another node asks for of this one's shards.
impl Node {
    /// Cuts that other nodes read in.
    pub fn served(&self) -> &ServedSnapshots {
        &self.served
    }

    /// Takes a cut of shards that are here.
    pub async fn serve_snapshot(&self, shards: &[ShardId]) -> Result<OpenCutResponse, NodeError> {
        let (snapshot, views) = self.local_views(shards).await?;
        let keyspaces: Vec<_> = views.iter().map(View::keyspace).collect();
        let (mut meta, mut bytes) = (Vec::new(), 0);
        for range in keyspaces.iter().map(|keyspace| keyspace_range(*keyspace)) {
            let mut rows = snapshot.rows(Family::Meta, &range.start..&range.end, Direction::Forward)?;
            while let Some((key, value)) = rows.next()?.filter(|_| bytes <= META_BYTES_MAX) {
                bytes += key.len() + value.len();
                meta.push(Row { key: key.to_vec(), value: Bytes::copy_from_slice(value) });
            }
        }
        if bytes > META_BYTES_MAX {
            meta.clear();
        }
        let full = || {
            NodeError::Refused(format!(
                "too many read snapshots are open for other nodes; the limit is {SERVED_SNAPSHOTS_MAX}"
            ))
        };
        let cut = self.served.keep(snapshot).ok_or_else(full)?;
        let keyspaces = keyspaces.iter().map(|keyspace| keyspace.0).collect();
        Ok(OpenCutResponse { cut, keyspaces, meta, life: self.served.life })
    }

    /// Returns the views of some shards of a cut, each by its keyspace.
    pub fn served_views(&self, cut: u64, keyspaces: &[Keyspace]) -> Result<Vec<View>, Error> {
        keyspaces.iter().map(|keyspace| self.served_view(cut, *keyspace)).collect()
    }

    fn served_view(&self, cut: u64, keyspace: Keyspace) -> Result<View, Error> {
        let gone = || Error::Remote("the read snapshot is no longer available".to_owned());
        let snapshot = self.served.get(cut).map_err(|_| gone())?;
        Ok(self.as_now(View::open(snapshot, keyspace, self.files.clone())?.ok_or_else(gone)?))
    }

    /// Returns what some events of a cut add to a rollup.
    pub fn fold_served(&self, request: &FoldEventsRequest) -> Result<FoldEventsResponse, Status> {
        let FoldEventsRequest { cut, keyspace, rollup, first_seq, last_seq } = *request;
        let view = self.served_view(cut, Keyspace(keyspace)).map_err(failed)?;
        let folded = fold_for_peer(&view, RollupId(rollup), first_seq..=last_seq).map_err(failed)?;
        Ok(FoldEventsResponse { folded })
    }

    /// Returns values of rows of a cut.
    pub fn served_rows(&self, request: &GetRowsRequest) -> Result<GetRowsResponse, Status> {
        let found = self.served.get(request.cut)?.get_many(family(request.family)?, &request.keys).map_err(failed)?;
        Ok(GetRowsResponse { rows: found.into_iter().map(|value| FoundRow { value }).collect() })
    }

    /// Returns the next rows of a range of a cut.
    pub fn scan_served(&self, request: &ScanRowsRequest) -> Result<ScanRowsResponse, Status> {
        let direction = if request.backward { Direction::Backward } else { Direction::Forward };
        let (snapshot, family) = (self.served.get(request.cut)?, family(request.family)?);
        let rows = snapshot.rows(family, &request.start..&request.end, direction);
        let (mut rows, mut sent, mut bytes) = (rows.map_err(failed)?, Vec::new(), 0);
        while let Some((key, value)) = rows.next().map_err(failed)? {
            bytes += key.len() + value.len();
            sent.push(Row { key: key.to_vec(), value: Bytes::copy_from_slice(value) });
            if bytes >= request.bytes_max.min(PAGE_BYTES.end) as usize {
                return Ok(ScanRowsResponse { rows: sent, more: true });
            }
        }
        Ok(ScanRowsResponse { rows: sent, more: false })
    }

    /// Returns bytes of a segment's file, as long as the shard or any cut names it.
    pub fn served_file(&self, request: &ReadSegmentRequest) -> Result<Bytes, Status> {
        let ReadSegmentRequest { keyspace, segment, offset, length } = *request;
        let (keyspace, segment, length) = (Keyspace(keyspace), SegmentId(segment), length as usize);
        // Most segments that are read in a cut are still there.
        let cuts = || self.served.lock().values().cloned().collect::<Vec<_>>();
        for snapshot in iter::once(self.engine.snapshot()).chain(iter::once_with(cuts).flatten()) {
            match self.files.lend(snapshot.as_ref(), keyspace, segment, offset, length) {
                Ok(None) | Err(Error::SnapshotTooOld { .. }) => {}
                Ok(Some(bytes)) => return Ok(bytes),
                Err(failure) => return Err(failed(failure)),
            }
        }
        Err(Status::not_found("the read snapshot is no longer available"))
    }
}

/// What this node asks for of other nodes' shards.
impl Node {
    /// What is read of other nodes.
    pub fn remote_cache(&self) -> &RemoteCache {
        &self.remote_cache
    }

    /// Returns views of shards that are not here, with everything acknowledged before, from few other nodes.
    pub(crate) async fn remote_views(&self, shards: &[ShardId]) -> Result<Vec<View>, NodeError> {
        let mut left: Vec<_> = shards.iter().map(|shard| (*shard, self.voters(GroupId(shard.0)))).collect();
        let (mut views, mut failed) = (Vec::new(), HashSet::new());
        while let Some((shard, _)) = left.first() {
            let mut held: BTreeMap<NodeId, Vec<ShardId>> = BTreeMap::new();
            for (shard, voters) in &left {
                voters.iter().for_each(|node| held.entry(*node).or_default().push(*shard));
            }
            held.retain(|node, _| !failed.contains(node));
            let reached = held.into_iter().filter_map(|(node, held)| Some((self.transport.peer(node)?, held)));
            let most = reached.filter(|(peer, _)| peer.is_connected()).max_by_key(|(_, held)| held.len());
            let Some((peer, held)) = most else {
                let reason = DriverError::NotReady("none of its replicas can be reached");
                return Err(NodeError::Unavailable { shard: *shard, reason });
            };
            match peer.open_cut(&held).await {
                Ok(opened) if opened.keyspaces.len() == held.len() => {
                    let (node, name, there) = (peer.id(), opened.cut, opened.keyspaces.clone());
                    let (cut, keyspaces) = self.remote_cache.open(&peer, opened, || Keyspace(self.next_place()));
                    for (shard, (keyspace, there)) in held.into_iter().zip(keyspaces.into_iter().zip(there)) {
                        let view = self.open_view(shard, keyspace, cut.clone(), self.remote_cache.files())?;
                        let elsewhere = RemoteLocation { node, cut: name, keyspace: Keyspace(there) };
                        views.push(view.of(elsewhere).folded_by(cut.clone()));
                    }
                    left.retain(|(_, voters)| !voters.contains(&peer.id()));
                }
                // It may have lost one of them just now; another has it.
                answer => {
                    let why = answer.err().map(|status| status.message().to_owned());
                    debug!(peer = %peer.id(), why, "failed to open a remote snapshot");
                    failed.insert(peer.id());
                }
            }
        }
        Ok(views)
    }
}
