//! Reads shards on other nodes through the same interface as local shards.
//!
//! A read of a whole game needs all its shards, and there may be no node that has them all. A node with some of them
//! takes a read snapshot and holds it during the read ([`ServedSnapshots`]). The reading node fetches rows and blocks
//! of segment files from it on demand ([`reader`]) and caches them for later reads. This is transparent to the users of
//! a [`View`]: SQL, rollups, scans and verification. For a rollup, events are [aggregated on the serving
//! node](galoo_storage::rollup::read::remote).
//!
//! A served snapshot pins disk space and keeps erasures pending, so it has a *lease* that its reader renews. A reader
//! that has failed, or that gave up before the response with the snapshot's id arrived, cannot close it.
//!
//! The peer protocol calls a read snapshot a `cut`.

mod meta;
mod pages;
mod reader;

use std::{
    collections::{BTreeMap, HashMap, HashSet},
    iter,
    ops::Range,
    sync::{Arc, Mutex, MutexGuard},
    time::Duration,
};

use bytes::Bytes;
use galoo_consensus::GroupId;
use galoo_proto::{
    Hlc, Keyspace, NodeId, RollupId, SegmentId, ShardId,
    command::ResolveTransaction,
    peer::{
        FoldEventsRequest, FoldEventsResponse, FoundRow, GetRowsRequest, GetRowsResponse, GroupIndex, OpenCutResponse,
        ReadSegmentRequest, ResolveInCutRequest, ResolveInCutResponse, Row, ScanRowsRequest, ScanRowsResponse,
        resolve_in_cut_request,
    },
};
use galoo_storage::{
    Error,
    engine::{Direction, Family, Reader, combined::CombinedReader},
    rollup::read::remote::fold_for_peer,
    view::{RemoteLocation, View},
};
use tokio::time::Instant;
use tonic::Status;
use tracing::debug;

pub use self::reader::RemoteCache;
use super::views::ShardViews;
use crate::{NodeError, Reads, cluster::replication::DriverError, transport::Peer};

/// Maximum read snapshots held for other nodes. Beyond it, a request is rejected and the reader tries another node.
const SERVED_SNAPSHOTS_MAX: usize = 1_024;
/// The time after its last use at which a served snapshot is released.
const LEASE: Duration = Duration::from_secs(30);
/// The interval at which a reader renews the lease. Several renewals in a row may fail.
const RENEWAL_INTERVAL: Duration = Duration::from_secs(5);
/// Initial and maximum bytes per page of rows. Pages start small because many reads need only a few rows.
const PAGE_BYTES: Range<u32> = 16 << 10..1 << 20;

/// The read snapshots that this node holds for other nodes.
pub struct ServedSnapshots {
    /// The node epoch: a random number that distinguishes this process from earlier ones.
    epoch: u64,
    /// The snapshots by id.
    snapshots: Mutex<HashMap<u64, ServedSnapshot>>,
}

#[derive(Clone)]
struct ServedSnapshot {
    reader: Arc<dyn Reader>,
    /// The time at which it was opened, which decides which cells have expired unless the reader sends its own.
    now: Hlc,
    /// The time of the last request, from which the lease counts.
    used_at: Instant,
}

impl Default for ServedSnapshots {
    fn default() -> Self {
        Self { epoch: rand::random(), snapshots: Mutex::default() }
    }
}

impl ServedSnapshots {
    fn lock(&self) -> MutexGuard<'_, HashMap<u64, ServedSnapshot>> {
        self.snapshots.lock().expect("served snapshots lock poisoned")
    }

    /// Registers a snapshot and returns its id, or `None` if the limit is reached.
    fn insert(&self, snapshot: ServedSnapshot) -> Option<u64> {
        let mut served = self.lock();
        // Drop the snapshots that are too old. Their readers get an error.
        served.retain(|_, snapshot| snapshot.reader.pin().is_ok());
        if served.len() >= SERVED_SNAPSHOTS_MAX {
            return None;
        }
        // Ids are random, so that they are not confused with those of an earlier process.
        let snapshot_id = rand::random();
        served.insert(snapshot_id, snapshot);
        Some(snapshot_id)
    }

    fn get(&self, snapshot_id: u64) -> Result<ServedSnapshot, Status> {
        let mut served = self.lock();
        let not_found = || Status::not_found("the read snapshot is no longer available");
        let snapshot = served.get_mut(&snapshot_id).ok_or_else(not_found)?;
        snapshot.used_at = Instant::now();
        Ok(snapshot.clone())
    }

    /// Releases the snapshots whose leases have ended.
    pub(super) fn sweep(&self) {
        self.lock().retain(|_, snapshot| snapshot.used_at.elapsed() < LEASE);
    }

    /// Releases a snapshot.
    pub fn close(&self, snapshot_id: u64) {
        self.lock().remove(&snapshot_id);
    }
}

fn family(number: u32) -> Result<Family, Status> {
    let family = u8::try_from(number).ok().and_then(Family::numbered);
    family.ok_or_else(|| Status::invalid_argument(format!("unknown column family {number}")))
}

fn failed(failure: Error) -> Status {
    NodeError::from(failure).into()
}

/// The serving side: requests from other nodes for this node's shards.
/// Returns this binary's release and processor architecture.
fn build() -> String {
    format!("{} {}", env!("CARGO_PKG_VERSION"), std::env::consts::ARCH)
}

impl Reads {
    /// Returns the read snapshots that this node holds for other nodes.
    pub fn served(&self) -> &ServedSnapshots {
        &self.served
    }

    /// Takes a linearizable read snapshot of local shards for another node.
    pub async fn serve_snapshot(&self, shards: &[ShardId]) -> Result<OpenCutResponse, NodeError> {
        let ShardViews { views, positions } = self.local_views(shards, &BTreeMap::new()).await?;
        let positions = positions.into_iter().map(|(group, index)| GroupIndex { group: group.0, index }).collect();
        Ok(OpenCutResponse { positions, ..self.serve_views(&views)? })
    }

    /// Opens a copy of a served snapshot in which committed transactions have changed the state.
    pub(crate) fn resolve_in_served(&self, request: &ResolveInCutRequest) -> Result<ResolveInCutResponse, NodeError> {
        let resolve = |shard: &resolve_in_cut_request::Shard| {
            self.served_view(request.cut, Keyspace(shard.keyspace))?.with_resolved(&shard.resolutions)
        };
        let (views, omissions): (Vec<_>, Vec<bool>) =
            request.shards.iter().map(resolve).collect::<Result<_, Error>>()?;
        Ok(ResolveInCutResponse { snapshot: Some(self.serve_views(&views)?), omits_events: omissions.contains(&true) })
    }

    /// Retains local views as a read snapshot for another node.
    pub(super) fn serve_views(&self, views: &[View]) -> Result<OpenCutResponse, NodeError> {
        let snapshot =
            CombinedReader::of(views).ok_or_else(|| NodeError::InvalidRequest("no shard was requested".to_owned()))?;
        let keyspaces: Vec<_> = views.iter().map(View::keyspace).collect();
        let (meta, meta_gaps) = meta::collect(snapshot.as_ref(), &keyspaces)?;
        let full = || {
            NodeError::InvalidState(format!(
                "too many read snapshots are open for other nodes; the limit is {SERVED_SNAPSHOTS_MAX}"
            ))
        };
        let snapshot_id = self
            .served
            .insert(ServedSnapshot { reader: snapshot, now: self.clock.now(), used_at: Instant::now() })
            .ok_or_else(full)?;
        let keyspaces = keyspaces.iter().map(|keyspace| keyspace.0).collect();
        Ok(OpenCutResponse {
            cut: snapshot_id,
            keyspaces,
            meta,
            meta_gaps,
            life: self.served.epoch,
            positions: Vec::new(),
            scans_metrics: true,
            build: build(),
        })
    }

    /// Returns views of the shards at `keyspaces` in a served snapshot.
    pub fn served_views(&self, snapshot_id: u64, keyspaces: &[Keyspace]) -> Result<Vec<View>, Error> {
        keyspaces.iter().map(|keyspace| self.served_view(snapshot_id, *keyspace)).collect()
    }

    fn served_view(&self, snapshot_id: u64, keyspace: Keyspace) -> Result<View, Error> {
        let gone = || Error::Remote("the read snapshot is no longer available".to_owned());
        let ServedSnapshot { reader, now, .. } = self.served.get(snapshot_id).map_err(|_| gone())?;
        Ok(self
            .attach_indexes_and_time(View::open(reader, keyspace, self.local.files().clone())?.ok_or_else(gone)?)
            .at(now))
    }

    /// Folds a range of events of a served snapshot into rollup cells.
    pub fn fold_served(&self, request: &FoldEventsRequest) -> Result<FoldEventsResponse, Status> {
        let FoldEventsRequest { cut: snapshot_id, keyspace, rollup, first_seq, last_seq } = *request;
        let view = self.served_view(snapshot_id, Keyspace(keyspace)).map_err(failed)?;
        let folded = fold_for_peer(&view, RollupId(rollup), first_seq..=last_seq).map_err(failed)?;
        Ok(FoldEventsResponse { folded })
    }

    /// Looks up rows by key in a served snapshot.
    pub fn served_rows(&self, request: &GetRowsRequest) -> Result<GetRowsResponse, Status> {
        let found =
            self.served.get(request.cut)?.reader.get_many(family(request.family)?, &request.keys).map_err(failed)?;
        Ok(GetRowsResponse { rows: found.into_iter().map(|value| FoundRow { value }).collect() })
    }

    /// Returns the next page of a key range in a served snapshot.
    pub fn scan_served(&self, request: &ScanRowsRequest) -> Result<ScanRowsResponse, Status> {
        let direction = if request.backward { Direction::Backward } else { Direction::Forward };
        let snapshot = self.served.get(request.cut)?.reader;
        let family = family(request.family)?;
        let rows = snapshot.rows(family, &request.start..&request.end, direction);
        let mut rows = rows.map_err(failed)?;
        let mut sent = Vec::new();
        let mut bytes = 0;
        while let Some((key, value)) = rows.next().map_err(failed)? {
            bytes += key.len() + value.len();
            sent.push(Row { key: key.to_vec(), value: Bytes::copy_from_slice(value) });
            if bytes >= request.bytes_max.min(PAGE_BYTES.end) as usize {
                return Ok(ScanRowsResponse { rows: sent, more: true });
            }
        }
        Ok(ScanRowsResponse { rows: sent, more: false })
    }

    /// Reads bytes of a segment file that the shard or any served snapshot still refers to.
    pub fn served_file(&self, request: &ReadSegmentRequest) -> Result<Bytes, Status> {
        let ReadSegmentRequest { keyspace, segment, offset, length } = *request;
        let keyspace = Keyspace(keyspace);
        let segment = SegmentId(segment);
        let length = length as usize;
        // Try the current state first, because most requested segments are still live.
        let snapshots = || self.served.lock().values().map(|served| served.reader.clone()).collect::<Vec<_>>();
        for snapshot in iter::once(self.local.engine().snapshot()).chain(iter::once_with(snapshots).flatten()) {
            match self.local.files().serve_range(snapshot.as_ref(), keyspace, segment, offset, length) {
                Ok(None) | Err(Error::SnapshotTooOld { .. }) => {}
                Ok(Some(bytes)) => return Ok(bytes),
                Err(failure) => return Err(failed(failure)),
            }
        }
        Err(Status::not_found("the read snapshot is no longer available"))
    }
}

/// The reading side: this node's requests for other nodes' shards.
impl Reads {
    /// Returns the cache of data read from other nodes.
    pub fn remote_cache(&self) -> &RemoteCache {
        &self.remote_cache
    }

    /// Returns a view of each of `shards` in a read snapshot that `peer` has opened for them.
    pub(super) fn open_remote_views(
        &self,
        peer: &Arc<Peer>,
        shards: &[ShardId],
        opened: OpenCutResponse,
    ) -> Result<Vec<View>, NodeError> {
        let snapshot_id = opened.cut;
        let is_same_build = opened.build == build();
        let there = opened.keyspaces.clone();
        let (snapshot, keyspaces) = self.remote_cache.open(peer, opened, || Keyspace(self.local.reserve_keyspaces()));
        let view = |(shard, (keyspace, there)): (&ShardId, (Keyspace, u64))| {
            let view = self.open_view(*shard, keyspace, snapshot.clone(), self.remote_cache.files())?;
            let location = RemoteLocation { node: peer.id(), snapshot_id, keyspace: Keyspace(there), is_same_build };
            Ok(view.of(location).folded_by(snapshot.clone()))
        };
        shards.iter().zip(keyspaces.into_iter().zip(there)).map(view).collect()
    }

    /// Like [`View::with_resolved`] for each view of one remote snapshot.
    pub(super) async fn resolve_in_remote_views(
        &self,
        views: Vec<(View, Vec<ResolveTransaction>)>,
    ) -> Result<Vec<(View, bool)>, NodeError> {
        let changed = views.iter().find(|(_, resolutions)| !resolutions.is_empty());
        let Some((shard, at)) = changed.and_then(|(view, _)| Some((view.shard(), view.remote_location()?))) else {
            return Ok(views.into_iter().map(|(view, _)| (view, false)).collect());
        };
        let part = |(view, resolutions): &(View, Vec<ResolveTransaction>)| {
            let keyspace = view.remote_location()?.keyspace.0;
            Some(resolve_in_cut_request::Shard { keyspace, resolutions: resolutions.clone() })
        };
        let request = ResolveInCutRequest { cut: at.snapshot_id, shards: views.iter().filter_map(part).collect() };

        let peer = self
            .local
            .transport()
            .peer(at.node)
            .ok_or(NodeError::Unavailable { shard, reason: DriverError::REPLICAS_UNREACHABLE })?;
        let failed = |status: Status| Error::Remote(format!("remote read on {} failed: {}", at.node, status.message()));
        let ResolveInCutResponse { snapshot, omits_events } =
            peer.resolve_in_snapshot(request).await.map_err(failed)?;
        let opened = snapshot.filter(|opened| opened.keyspaces.len() == views.len());
        let opened = opened.ok_or_else(|| failed(Status::internal("the response lacks shards")))?;
        let shards: Vec<_> = views.iter().map(|(view, _)| view.shard()).collect();
        Ok(self.open_remote_views(&peer, &shards, opened)?.into_iter().map(|view| (view, omits_events)).collect())
    }

    /// Returns the connected ones of `nodes`, and only those whose replica of `shard` works if there are any.
    fn best_replicas(&self, shard: ShardId, nodes: impl Iterator<Item = NodeId>) -> Vec<NodeId> {
        let group = self.local.group(shard);
        let connected = nodes.filter(|node| self.local.transport().peer(*node).is_some_and(|peer| peer.is_connected()));
        let connected: Vec<NodeId> = connected.collect();
        let evidence = self.local.health().read();
        let works = |node: &NodeId| !evidence.links.is_impaired(*node) && !evidence.links.is_stalled(*node, group);
        let (working, others): (Vec<_>, Vec<_>) = connected.into_iter().partition(works);
        if working.is_empty() { others } else { working }
    }

    /// Returns linearizable views of remote shards, choosing nodes greedily so that few are involved.
    pub(crate) async fn remote_views(&self, shards: &[ShardId]) -> Result<ShardViews, NodeError> {
        let mut left: Vec<_> = shards.iter().map(|shard| (*shard, self.local.voters(GroupId(shard.0)))).collect();
        let mut views = ShardViews::default();
        let mut failed = HashSet::new();
        while let Some((shard, _)) = left.first() {
            let mut assigned: BTreeMap<NodeId, Vec<ShardId>> = BTreeMap::new();
            for (shard, voters) in &left {
                let untried = voters.iter().filter(|node| !failed.contains(*node));
                for node in self.best_replicas(*shard, untried.copied()) {
                    assigned.entry(node).or_default().push(*shard);
                }
            }
            let reached = assigned
                .into_iter()
                .filter_map(|(node, assigned)| Some((self.local.transport().peer(node)?, assigned)));
            let Some((peer, assigned)) = reached.max_by_key(|(_, assigned)| assigned.len()) else {
                let reason = if failed.is_empty() {
                    DriverError::REPLICAS_UNREACHABLE
                } else {
                    DriverError::NotReady("none of its replicas can serve it")
                };
                return Err(NodeError::Unavailable { shard: *shard, reason });
            };
            match peer.open_snapshot(&assigned).await {
                Ok(opened) if opened.keyspaces.len() == assigned.len() => {
                    views.positions.extend(opened.positions.iter().map(|at| (GroupId(at.group), at.index)));
                    views.views.extend(self.open_remote_views(&peer, &assigned, opened)?);
                    left.retain(|(shard, _)| !assigned.contains(shard));
                }
                // The peer may have just lost one of the replicas. Try another node.
                response => {
                    let why = response.err().map(|status| status.message().to_owned());
                    debug!(peer = %peer.id(), why, "failed to open a remote snapshot");
                    failed.insert(peer.id());
                }
            }
        }
        Ok(views)
    }
}
