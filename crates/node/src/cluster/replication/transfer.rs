//! Snapshot transfer. A lagging follower fetches its leader's state into a new keyspace, and a replica with corrupt
//! data fetches the state of any other replica.
//!
//! Blocks are fetched one at a time under a rate limit, each with a CRC. The keyspace is filled and flushed before a
//! single synced log write switches the group to it. A crash therefore leaves either the old or the new state intact,
//! and the remains of the other are removed at the next start.

use std::{sync::Arc, time::Duration};

use bytes::Bytes;
use galoo_cluster::{
    META_GROUP,
    machine::{Machine, MachineError},
    replicas,
};
use galoo_consensus::{
    GroupId, StateMachine,
    log_store::{GroupRecord, LogStore},
    raft_loop::SnapshotFetch,
};
use galoo_proto::{Keyspace, NodeId, ShardId};
use galoo_storage::{
    compaction,
    engine::{Direction, Engine, Family},
    key::keyspace_range,
    segment::SegmentFiles,
    shard::{Child, Shard},
    snapshot::Import,
};
use tokio::{
    sync::{Semaphore, mpsc},
    time::Instant,
};
use tracing::{error, info, warn};

use super::{DriverError, RelocateOutcome, StateEvent};
use crate::{Backups, LocalNode, Maintenance, NodeError, blocking};

/// Maximum concurrent snapshot fetches by followers. Further fetches wait.
const FETCHES_MAX: usize = 2;
/// Rate limit of one snapshot fetch, which loads the disks of both nodes.
const FETCH_BYTES_PER_SECOND: f64 = (64 << 20) as f64;
/// Maximum attempts to fetch one block before the snapshot fetch fails.
const BLOCK_TRIES_MAX: u32 = 5;
/// Delay before a block is requested again.
const BLOCK_RETRY_DELAY: Duration = Duration::from_millis(500);
/// How long running reads may keep using a keyspace after its shard has left it.
const OLD_STATE_GRACE: Duration = Duration::from_secs(60);

/// Removes orphan keyspaces and segment files, such as replaced states and snapshots that a crash left incomplete.
///
/// # Errors
/// Fails without removing anything if the log and the engine do not belong together, so that the operator can still
/// restore the right directory.
pub(crate) fn remove_orphans(
    engine: &Arc<dyn Engine>,
    files: &SegmentFiles,
    records: &[(GroupId, GroupRecord)],
) -> anyhow::Result<()> {
    let orphan_keyspaces = replicas::orphan_keyspaces(records, engine.as_ref())?;
    let alive = || records.iter().filter(|(_, record)| !record.destroyed);
    if records.is_empty() && !orphan_keyspaces.is_empty() {
        anyhow::bail!(
            "data directory: the engine has Raft group state but the log has no groups; `log` is missing or belongs to another node"
        );
    }
    let end = keyspace_range(Keyspace(u64::MAX)).end;
    let has_state = engine.rows(Family::Meta, &[]..&end, Direction::Forward)?.next()?.is_some();
    if !has_state && alive().any(|(_, record)| record.truncated_index > 0) {
        anyhow::bail!(
            "data directory: the Raft log is truncated but the engine has no state; `data` is missing or belongs to another node"
        );
    }
    for keyspace in orphan_keyspaces {
        for keyspace in compaction::destroy_keyspace(engine, keyspace)? {
            files.remove_keyspace(keyspace)?;
            info!(%keyspace, "removed an orphan keyspace");
        }
    }
    files.load_row_files(engine.as_ref())?;
    files.load_property_indexes(engine.as_ref())?;
    let orphans = files.remove_unknown(&compaction::referenced_segments(engine.as_ref(), files.keyspaces()?)?)?;
    if orphans > 0 {
        info!(orphans, "removed orphan segment files");
    }
    Ok(())
}

/// Delay before retrying to replace a state with a repair snapshot.
const RELOCATE_RETRY_DELAY: Duration = Duration::from_millis(100);
/// Maximum attempts to replace a state, while waiting for the local log to commit the snapshot's index.
const RELOCATE_TRIES_MAX: u32 = 600;

/// Maximum attempts to remove an unused keyspace. If all fail, it is removed at the next start.
const REMOVE_TRIES_MAX: u32 = 10;
/// Delay between attempts to remove an unused keyspace.
const REMOVE_RETRY_DELAY: Duration = Duration::from_secs(10);

/// Moves shard state between nodes and keyspaces: snapshot transfers, rebuilds and the removal of old data.
pub struct Transfers {
    local: Arc<LocalNode>,
    backups: Arc<Backups>,
    maintenance: Arc<Maintenance>,
}

impl Transfers {
    pub(crate) fn new(local: &Arc<LocalNode>, backups: &Arc<Backups>, maintenance: &Arc<Maintenance>) -> Arc<Self> {
        Arc::new(Self { local: local.clone(), backups: backups.clone(), maintenance: maintenance.clone() })
    }

    /// Exports a snapshot of a group for a node that is repairing its replica. Returns its name and applied index.
    pub async fn serve_state(&self, group: GroupId) -> Result<(Bytes, u64), NodeError> {
        let unavailable = |reason| NodeError::Unavailable { shard: ShardId(group.0), reason };
        if !self.local.store().snapshots.has_capacity() {
            return Err(unavailable(DriverError::NotReady("too many snapshot transfers are in progress")));
        }
        let store = self.local.store().clone();
        let freeze = move |machine: &mut Machine| {
            if machine.is_colocated() {
                // The shard has joined another group, so its own group no longer exists.
                return Ok(None);
            }
            let export = machine.export_snapshot(store.engine.as_ref(), &store.files)?;
            Ok(Some((store.snapshots.register_for_repair(group, export), machine.applied())))
        };
        match self.local.driver().with_machine(group, freeze).await {
            Some(Ok(Some(served))) => Ok(served),
            Some(Err(MachineError::Storage(failure))) => Err(failure.into()),
            Some(Ok(None) | Err(_)) | None => Err(unavailable(DriverError::NotReady("it is not on this node"))),
        }
    }

    /// Releases the repair snapshots that other nodes have stopped fetching.
    pub fn release_served_states(&self) {
        self.local.store().snapshots.release_idle();
    }

    /// Replaces this node's replica of a shard with a snapshot from node `from`. Returns the bytes fetched.
    ///
    /// The snapshot may be older than the local state. The local log is replayed from its index.
    pub async fn rebuild_replica(self: &Arc<Self>, shard: ShardId, from: NodeId) -> anyhow::Result<u64> {
        let group = self.local.group(shard);
        let peer = self.local.transport().peer(from).ok_or_else(|| anyhow::anyhow!("unknown node {from}"))?;
        let offered = peer.freeze_state(group).await;
        let (name, index) = offered.map_err(|status| anyhow::anyhow!("{from}: {}", status.message()))?;
        self.local.driver().retain_log_from(group, Some(index));
        let keyspace = Keyspace(self.local.reserve_keyspaces());
        let fetch = SnapshotFetch { from: from.0, index, term: 0, data: name.into() };
        let rebuilt = self.fill_and_relocate(group, &fetch, keyspace).await;
        self.local.driver().retain_log_from(group, None);
        if rebuilt.is_err() {
            self.remove_keyspace(keyspace);
        }
        rebuilt
    }

    async fn fill_and_relocate(
        &self,
        group: GroupId,
        fetch: &SnapshotFetch,
        keyspace: Keyspace,
    ) -> anyhow::Result<u64> {
        let bytes = self.fetch_into_keyspace(group, fetch, keyspace).await?;
        for _ in 0..RELOCATE_TRIES_MAX {
            match self.local.driver().relocate(group, fetch.index, keyspace.0).await {
                RelocateOutcome::Done => return Ok(bytes),
                RelocateOutcome::NotYet => tokio::time::sleep(RELOCATE_RETRY_DELAY).await,
                RelocateOutcome::Never(reason) => anyhow::bail!(reason),
            }
        }
        anyhow::bail!(
            "cannot install the snapshot of group {group}: index {} was not committed on this node within {:?}; check \
             the connection to the leader",
            fetch.index,
            RELOCATE_RETRY_DELAY * RELOCATE_TRIES_MAX
        )
    }

    /// Handles the [`StateEvent`]s of the replication threads, each in its own task.
    pub(crate) async fn follow_moves(self: Arc<Self>, mut moves: mpsc::UnboundedReceiver<StateEvent>) {
        let fetches = Arc::new(Semaphore::new(FETCHES_MAX));
        while let Some(wanted) = moves.recv().await {
            let transfers = self.clone();
            let fetches = fetches.clone();
            tokio::spawn(async move {
                match wanted {
                    StateEvent::Fetch(group, fetch) => {
                        let Ok(_permit) = fetches.acquire().await else { return };
                        transfers.fetch_snapshot(group, fetch).await;
                    }
                    StateEvent::Left(keyspace) => {
                        tokio::time::sleep(OLD_STATE_GRACE).await;
                        transfers.remove_keyspace(keyspace);
                    }
                    StateEvent::Discard(keyspace) => transfers.remove_keyspace(keyspace),
                    StateEvent::SplitOff(parent, child) => transfers.open_child(parent, child).await,
                    StateEvent::Joined(shard) => transfers.release_former_group(shard).await,
                    StateEvent::Corrupt(failure) => transfers.local.report_engine_corruption(&failure),
                }
            });
        }
    }

    /// Opens a child shard after a split and creates its group.
    async fn open_child(&self, parent: GroupId, child: Child) {
        let engine = self.local.engine().clone();
        let files = self.local.files().clone();
        let new = child.clone();
        match blocking(move || Shard::open_child(engine, files, &new)).await {
            Ok(Ok(Some(shard))) => self.local.driver().split_off(parent, child, shard),
            Ok(Ok(None)) => {}
            Ok(Err(failure)) => {
                error!(%parent, child = %child.shard, %failure, "failed to open a child shard; it stays closed until the next start");
                self.local
                    .driver()
                    .failures
                    .set(GroupId(child.shard.0), Some(format!("not opened after a split: {failure}")));
            }
            // The node is stopping.
            Err(_) => {}
        }
    }

    /// Removes the former group of a shard that has joined another group on this node.
    async fn release_former_group(self: &Arc<Self>, shard: ShardId) {
        let group = GroupId(shard.0);
        let released = async {
            let record = self.local.log().record(group)?.filter(|record| !record.destroyed);
            let (Some(record), Some(keyspace)) = (record, self.local.keyspace(shard)) else { return Ok(()) };
            // Flush first: until the other group's state is durable, only this record refers to the shard's keyspace.
            let engine = self.local.engine().clone();
            blocking(move || engine.flush()).await??;
            if record.keyspace == keyspace.0 {
                self.backups.merged_log_archived(group).await;
                return self.local.driver().release(group).await;
            }
            // The shard arrived in a snapshot of the other group, so its old keyspace is unused.
            self.local.driver().destroy(group).await?;
            self.remove_keyspace(Keyspace(record.keyspace));
            anyhow::Ok(())
        };
        if let Err(failure) = released.await {
            warn!(%shard, %failure, "failed to remove a merged shard's old group; it remains until the next start");
        }
    }

    /// Removes an unused keyspace and reclaims its disk space, in the background.
    pub(crate) fn remove_keyspace(self: &Arc<Self>, keyspace: Keyspace) {
        tokio::spawn(self.clone().try_to_remove(keyspace));
    }

    async fn try_to_remove(self: Arc<Self>, keyspace: Keyspace) {
        for tries_left in (0..REMOVE_TRIES_MAX).rev() {
            let engine = self.local.engine().clone();
            let files = self.local.files().clone();
            let removed = blocking(move || {
                let removed = compaction::destroy_keyspace(&engine, keyspace)?;
                removed.iter().try_for_each(|keyspace| {
                    files.remove_keyspace(*keyspace)?;
                    compaction::free_keyspace(engine.as_ref(), *keyspace)
                })
            });
            match removed.await {
                Ok(Ok(())) => return info!(%keyspace, "removed an unused keyspace"),
                // The node is stopping.
                Ok(Err(galoo_storage::Error::Cancelled)) | Err(_) => return,
                Ok(Err(failure)) if tries_left == 0 => {
                    warn!(%keyspace, %failure, "failed to remove an unused keyspace; it remains until the next start");
                }
                Ok(Err(failure)) => {
                    warn!(%keyspace, %failure, "failed to remove an unused keyspace; retrying");
                    tokio::time::sleep(REMOVE_RETRY_DELAY).await;
                }
            }
        }
    }

    async fn fetch_snapshot(self: &Arc<Self>, group: GroupId, fetch: SnapshotFetch) {
        let keyspace = Keyspace(self.local.reserve_keyspaces());
        let started = Instant::now();
        match self.fetch_into_keyspace(group, &fetch, keyspace).await {
            Ok(bytes) => {
                let from = NodeId(fetch.from);
                let index = fetch.index;
                info!(%group, %from, index, bytes, %keyspace, took = ?started.elapsed(), "snapshot fetched");
                metrics::counter!("galoo_snapshot_bytes_pulled_total").increment(bytes);
                self.local.driver().install(group, fetch.index, keyspace.0);
            }
            Err(failure) => {
                warn!(%group, %failure, "snapshot fetch failed; retrying");
                self.remove_keyspace(keyspace);
                self.local.driver().abandon(group);
            }
        }
    }

    /// Fetches a snapshot into a new keyspace. Returns the bytes fetched.
    async fn fetch_into_keyspace(
        &self,
        group: GroupId,
        fetch: &SnapshotFetch,
        keyspace: Keyspace,
    ) -> anyhow::Result<u64> {
        let is_shard = group != GroupId(META_GROUP);
        let engine = self.local.engine().clone();
        let files = is_shard.then(|| self.local.files().clone());
        let mut import = blocking(move || Import::new(engine, keyspace, files)).await??;
        let started = Instant::now();
        let mut bytes = 0u64;
        while let Some(cursor) = import.cursor().map(<[u8]>::to_vec) {
            // The snapshot needs disk space in addition to the existing state.
            self.local.disk_capacity()?;
            let block = self.fetch_snapshot_block(group, fetch, cursor).await?;
            bytes += block.len() as u64;
            let before = (import.received().0, import.received().1.len());
            import = blocking(move || import.take(&block).map(|()| import)).await??;
            // Old segments move to cold storage as they arrive, so the replica needs no disk space for all of them.
            let (filling, received) = import.received();
            let completed = received.last().filter(|_| (filling, received.len()) != before).cloned();
            if let Some(segment) = completed.filter(|segment| self.maintenance.has_only_old_events(segment)) {
                self.maintenance.offload_now(ShardId(group.0), filling, segment, false).await;
            }
            #[expect(clippy::cast_precision_loss, reason = "a rate limit need not be exact")]
            let due = started + Duration::from_secs_f64(bytes as f64 / FETCH_BYTES_PER_SECOND);
            tokio::time::sleep_until(due).await;
        }
        let index = fetch.index;
        blocking(move || if is_shard { import.finish_shard(ShardId(group.0), index) } else { import.finish() })
            .await??;
        Ok(bytes)
    }

    async fn fetch_snapshot_block(
        &self,
        group: GroupId,
        fetch: &SnapshotFetch,
        cursor: Vec<u8>,
    ) -> anyhow::Result<Vec<u8>> {
        let mut tries = 0;
        loop {
            let from = NodeId(fetch.from);
            let peer = self.local.transport().peer(from).ok_or_else(|| anyhow::anyhow!("unknown node {from}"))?;
            match peer.pull_snapshot(group, fetch.data.to_vec(), cursor.clone()).await {
                Ok(block) => return Ok(block),
                Err(status) => {
                    tries += 1;
                    if tries >= BLOCK_TRIES_MAX || status.code() == tonic::Code::NotFound {
                        return Err(anyhow::anyhow!("{from}: {}", status.message()));
                    }
                }
            }
            tokio::time::sleep(BLOCK_RETRY_DELAY).await;
        }
    }
}
