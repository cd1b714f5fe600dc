//! A node's part in backups: it serves its snapshots and committed log entries to the coordinator, which is in the
//! crate `galoo-backup`, and reports erasures to it through the meta group.

mod holds;

use std::{
    collections::BTreeMap,
    sync::{Arc, Mutex, MutexGuard},
    time::{Duration, Instant},
};

use galoo_cluster::{
    META_GROUP,
    machine::{Machine, MachineError},
    meta::MetaState,
};
use galoo_consensus::{
    GroupId, StateMachine,
    log_store::{GroupRecord, LogStore},
};
use galoo_proto::{
    Hlc, ShardId, Token,
    admin::ErasedPlace,
    backup::{BackupChange, BackupOutcome, CoordinatorReport, Erasure, backup_change::Change},
    backup_peer::{BackupPeerResponse, Close, ReadLog, ReadSnapshot, Replica, Survey},
    holder::Holder,
    meta::{meta_command::Body, meta_outcome},
    peer::{ReadIndexesRequest, ResumeWritesRequest},
};
use galoo_storage::snapshot::Export;
use tokio::time::timeout;
use tonic::Status;

use crate::{Clock, Dispatcher, LocalNode, NodeError, blocking, cluster::replication::DriverError};

/// The size at which a response of log entries ends. It has at least one entry.
const LOG_BYTES_MAX: u64 = 2 << 20;
/// A snapshot is released after this long without a read, because it pins disk space.
const SNAPSHOT_IDLE_MAX: Duration = Duration::from_secs(120);
/// How long an erasure waits for the meta group to queue it.
const ERASURE_WAIT_MAX: Duration = Duration::from_secs(5);

#[derive(Default)]
struct State {
    holds: holds::Holds,
    /// The snapshot that the coordinator is reading: its id, its content and when it was last read.
    snapshot: Option<(u64, Arc<Export>, Instant)>,
    report: Option<CoordinatorReport>,
}

fn log_failed(error: galoo_consensus::Error) -> Status {
    Status::unavailable(format!("cannot read the Raft log: {error}"))
}

/// A node's part in backups and in the log archive.
pub struct Backups {
    local: Arc<LocalNode>,
    clock: Arc<Clock>,
    dispatcher: Arc<Dispatcher>,
    state: Mutex<State>,
}

impl Backups {
    pub(crate) fn new(local: &Arc<LocalNode>, clock: &Arc<Clock>, dispatcher: &Arc<Dispatcher>) -> Arc<Self> {
        Arc::new(Self {
            local: local.clone(),
            clock: clock.clone(),
            dispatcher: dispatcher.clone(),
            state: Mutex::default(),
        })
    }

    fn lock(&self) -> MutexGuard<'_, State> {
        self.state.lock().expect("backup state lock poisoned")
    }

    /// Returns a meta state that has every change that was acknowledged before the call.
    pub async fn meta_for_backup(&self) -> Result<Arc<MetaState>, NodeError> {
        self.dispatcher.wait_for_barrier(ShardId(META_GROUP)).await?;
        Ok(self.local.meta())
    }

    /// Waits until this node's meta state satisfies `condition`.
    pub async fn wait_for_meta(&self, condition: impl Fn(&MetaState) -> bool) {
        if self.local.meta_watch().clone().wait_for(|meta| condition(meta)).await.is_err() {
            // The node is stopping.
            std::future::pending().await
        }
    }

    /// Returns the meta group's read index.
    pub async fn meta_index(&self) -> Result<u64, NodeError> {
        Ok(self.dispatcher.read_index(ShardId(META_GROUP)).await?.index)
    }

    /// Changes the meta group's record of backups.
    pub async fn change_backups(self: &Arc<Self>, change: Change) -> Result<BackupOutcome, NodeError> {
        match self.dispatcher.propose_meta(Body::ChangeBackups(BackupChange { change: Some(change) })).await?.result {
            Some(meta_outcome::Result::Backup(outcome)) if outcome.refusal.is_empty() => Ok(outcome),
            Some(meta_outcome::Result::Backup(outcome)) => Err(NodeError::InvalidState(outcome.refusal)),
            _ => Err(NodeError::OutcomeUnknown { shard: ShardId(META_GROUP) }),
        }
    }

    /// Queues an applied erasure for the journals of all backup repositories. Returns its entry in the receipt, unless
    /// the cluster has no repository.
    pub(crate) async fn erase_in_backups(self: &Arc<Self>, game: &str, player: &str, hlc: u64) -> Option<ErasedPlace> {
        let player_hash = galoo_storage::erasure::late::player_hash(player);
        // Every cluster creates its own system game, whose erasures still apply to that of a backup.
        let has_root = game != galoo_proto::topic::SYSTEM_GAME;
        let root_game = self.local.meta().game(game).filter(|_| has_root).map_or(0, |record| record.root_game());
        let erasure = Erasure { game: game.to_owned(), token: Token::of(player).0, player_hash, hlc, root_game };
        // The local meta state may not know a new repository yet, so the meta group decides whether there is one.
        let reason = "not confirmed: a restore could bring the player back; repeat the erasure";
        match timeout(ERASURE_WAIT_MAX, self.change_backups(Change::Erasure(erasure))).await {
            Ok(Ok(outcome)) => (outcome.repositories > 0).then(|| Holder::Backups.standard_entry()),
            _ => Some(Holder::Backups.incomplete_entry("", reason)),
        }
    }

    /// Returns the coordinator's latest report.
    pub fn backup_report(&self) -> Option<CoordinatorReport> {
        self.lock().report.clone()
    }

    /// Stores the coordinator's report.
    pub fn set_backup_report(&self, report: CoordinatorReport) {
        self.lock().report = Some(report);
    }

    /// Returns the last index of a group whose shard has joined another group on this node. Every entry that follows
    /// the freeze is a no-op, so it does not matter whether all of them were committed.
    fn final_index(&self, group: GroupId, record: &GroupRecord) -> galoo_consensus::Result<Option<u64>> {
        let open = self.local.lock_open().get(&ShardId(group.0)).map(|open| (open.group, open.keyspace.0));
        if record.destroyed || open.is_none_or(|(joined, keyspace)| joined == group || keyspace != record.keyspace) {
            return Ok(None);
        }
        Ok(Some(self.local.log().bounds(group)?.map_or(record.truncated_index, |(_, last)| last)))
    }

    /// Lists this node's Raft groups, with the read indexes of those that it leads.
    pub async fn report_log_ends(self: &Arc<Self>, log_query: Survey) -> Result<BackupPeerResponse, Status> {
        let groups =
            self.local.driver().roles().borrow().iter().filter(|(_, role)| role.leads).map(|(id, _)| id.0).collect();
        let request = ReadIndexesRequest { groups, ..Default::default() };
        let indexes = self.dispatcher.own_read_indexes(request).await.indexes;
        let indexes: BTreeMap<_, _> = indexes.into_iter().map(|found| (found.group, found.index)).collect();
        let mut replicas = Vec::new();
        for (group, record) in self.local.log().groups().map_err(log_failed)? {
            if !record.destroyed || log_query.destroyed_from.is_some_and(|from| group.0 >= from) {
                let final_index = self.final_index(group, &record).map_err(log_failed)?;
                let read_index = indexes.get(&group.0).copied();
                replicas.push(Replica { group: group.0, read_index, final_index, destroyed: record.destroyed });
            }
        }
        Ok(BackupPeerResponse { replicas, ..Default::default() })
    }

    /// Timestamps all further commands above the given time.
    pub fn close_for_backup(&self, close: Close) {
        self.dispatcher.resume_writes(ResumeWritesRequest { pause: 0, closed_hlc: close.hlc });
    }

    /// Reads committed entries from the local log. `through` must be committed.
    ///
    /// # Errors
    /// `OUT_OF_RANGE` if the log no longer has the entry that follows `after`.
    pub async fn read_committed(self: &Arc<Self>, read: ReadLog) -> Result<Vec<Vec<u8>>, Status> {
        let backups = self.clone();
        let group = GroupId(read.group);
        let ReadLog { after, through, .. } = read;
        let is_applied =
            self.local.lock_open().get(&ShardId(group.0)).is_some_and(|open| open.has_applied(group, through));
        let cached_commit = match self.local.driver().role(group) {
            _ if is_applied => through,
            Some(role) if role.leads => self.dispatcher.own_read_index(group).await.unwrap_or(0),
            _ => 0,
        };
        let read = move || {
            let record = backups
                .local
                .log()
                .record(group)?
                .filter(|record| !record.destroyed && record.truncated_index <= after);
            let Some(record) = record else { return Ok(None) };
            // Beyond the index that this replica knows to be committed, its entries may be those of a deposed leader.
            let stored = backups.local.log().hard_state(group)?.map_or(0, |state| state.commit);
            let committed = backups.final_index(group, &record)?.unwrap_or(0).max(stored).max(cached_commit);
            let last = backups.local.log().bounds(group)?.map_or(0, |(_, last)| last).min(committed).min(through);
            if last <= after {
                return Ok(Some(Vec::new()));
            }
            let entries = backups.local.log().entries(group, after + 1, last + 1, Some(LOG_BYTES_MAX))?;
            // Type 0 has commands. The other types change the group's members.
            let data = entries.iter().map(|entry| if entry.entry_type as i32 == 0 { &entry.data[..] } else { &[] });
            Ok(Some(data.map(<[u8]>::to_vec).collect()))
        };
        let entries = blocking(read).await?.map_err(log_failed)?;
        entries.ok_or_else(|| Status::out_of_range(format!("the log of {group} has no entries after index {after}")))
    }

    /// Opens a snapshot of a group with all acknowledged writes, in place of the previous one. Returns its id and its
    /// applied index.
    pub async fn open_backup_snapshot(self: &Arc<Self>, group: GroupId) -> Result<(u64, u64), NodeError> {
        let shard = ShardId(group.0);
        self.dispatcher.wait_for_barrier(shard).await?;
        let store = self.local.store().clone();
        let backups = self.clone();
        let export = move |machine: &mut Machine| {
            // No later entry can be applied, and therefore truncated, while this runs.
            backups.hold_after_snapshot(group, machine.applied());
            let export =
                (!machine.is_colocated()).then(|| machine.export_snapshot(store.engine.as_ref(), &store.files));
            export.map(|export| export.map(|export| (export, machine.applied())))
        };
        let (export, applied) = match self.local.driver().with_machine(group, export).await.flatten() {
            Some(Ok(exported)) => exported,
            Some(Err(MachineError::Storage(failure))) => return Err(failure.into()),
            Some(Err(_)) | None => {
                let reason = DriverError::NotReady("it is being merged or has left this node");
                return Err(NodeError::Unavailable { shard, reason });
            }
        };
        let id = rand::random();
        self.lock().snapshot = Some((id, Arc::new(export), Instant::now()));
        Ok((id, applied))
    }

    /// Reads a block of the open snapshot.
    pub async fn read_backup_snapshot(&self, read: ReadSnapshot) -> Result<Vec<u8>, Status> {
        let export = self.lock().snapshot.as_mut().filter(|open| open.0 == read.snapshot).map(|open| {
            open.2 = Instant::now();
            open.1.clone()
        });
        let export = export.ok_or_else(|| Status::unavailable("the snapshot is no longer open"))?;
        let block = blocking(move || export.block(&read.cursor)).await?;
        Ok(block.map_err(NodeError::from)?.into())
    }

    /// Releases the open snapshot if it has the id `snapshot` or is idle.
    pub fn release_backup_snapshot(&self, snapshot: Option<u64>) {
        let is_done = |open: &mut (u64, _, Instant)| Some(open.0) == snapshot || open.2.elapsed() > SNAPSHOT_IDLE_MAX;
        let released = self.lock().snapshot.take_if(is_done);
        drop(released);
    }

    /// Returns the HLC of the last instant before the current millisecond.
    pub fn last_closable_time(&self) -> Hlc {
        Hlc(Hlc::from_millis(self.clock.cluster_time_ms()).0.saturating_sub(1))
    }
}
