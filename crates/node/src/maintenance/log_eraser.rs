//! The log eraser: removes the data of erased players from the Raft log's files.
//!
//! Truncation leaves the bytes in place, and a quiet node's log never fills. So the eraser *renews* the log: it flushes
//! the engine, truncates every group, and copies the rest to new files. It does that after each erasure, once the
//! [recount](super::recounter) has followed, because that has the removed names in its commands. It also does it within
//! an hour of any other removal of names, and twice a day, for dropped games, deleted data and discarded late events.

use std::{
    collections::HashMap,
    sync::{
        Arc, Mutex, MutexGuard,
        atomic::{AtomicBool, Ordering},
    },
    time::{Duration, Instant},
};

use galoo_cluster::{
    META_GROUP,
    machine::{META_KEYSPACE, Machine},
};
use galoo_consensus::{GroupId, StateMachine, log_store::LogStore};
use galoo_proto::{ClusterVersion, Hlc, Keyspace, ShardId};
use tokio::{sync::watch, time::sleep};
use tracing::{debug, warn};

use crate::{blocking, runtime::components};

components!(local: LocalNode, reads: Reads, backups: Backups, maintenance: Maintenance);

/// Interval between the checks for new erasures.
const ROUND: Duration = Duration::from_secs(1);
/// The time between two renewals, if data or names have been removed, and otherwise.
const INTERVAL_MIN: Duration = Duration::from_secs(3_600);
const INTERVAL_MAX: Duration = Duration::from_secs(12 * 3_600);
/// A node that has applied fewer entries since its last renewal does not wait, because it has little to flush.
const ENTRIES_MIN: u64 = 1_000;
/// How long a renewal waits for lagging replicas, which afterwards need a snapshot. An erasure can wait for two.
const LAG_WAIT_MAX: Duration = Duration::from_secs(6 * 3_600);
/// The longest pause between two attempts to truncate.
const RETRY_DELAY_MAX: Duration = Duration::from_secs(60);

/// The progress of the renewals since the node started.
#[derive(Debug, Default)]
pub(crate) struct LogRenewals {
    /// For each shard, the time up to which the log has no data of its erased players.
    clean: Mutex<HashMap<ShardId, Hlc>>,
    is_requested: AtomicBool,
}

impl LogRenewals {
    fn lock(&self) -> MutexGuard<'_, HashMap<ShardId, Hlc>> {
        self.clean.lock().expect("log renewal lock poisoned")
    }

    /// Returns the time up to which the log has no data of a shard's erased players.
    pub(crate) fn clean_through(&self, shard: ShardId) -> Hlc {
        self.lock().get(&shard).copied().unwrap_or_default()
    }

    /// Ends the wait before the next renewal that is needed.
    pub(crate) fn request(&self) {
        self.is_requested.store(true, Ordering::Relaxed);
    }
}

/// Runs the log eraser until `stopped` becomes true.
pub(crate) async fn run(node: Arc<Components>, mut stopped: watch::Receiver<bool>) {
    let renewals = &node.maintenance.log_renewals;
    let mut scheduler = node.local.new_scheduler(ROUND);
    let mut erased: HashMap<ShardId, Hlc> = HashMap::new();
    // The time of each shard's latest removal of names.
    let mut removed_hlc: HashMap<ShardId, u64> = HashMap::new();
    let mut has_removed_names = false;
    let mut renewed_at = Instant::now();
    // The entries that had been applied at the last renewal. The first one does not wait.
    let mut renewed_entries = None;

    while until(&mut stopped, sleep(ROUND)).await.is_some() {
        for (shard, _) in node.local.take_due_shards(&mut scheduler) {
            let Ok(view) = node.reads.stale_view(shard) else { continue };
            let has_recounts = node.local.cluster_version() >= ClusterVersion::V5;
            let through = if has_recounts { Hlc(view.state().recounted_hlc) } else { view.erased() };
            if through > renewals.clean_through(shard) {
                erased.insert(shard, through);
            }
            let latest_hlc = view.state().removed_column_hlc;
            has_removed_names |= removed_hlc.insert(shard, latest_hlc).unwrap_or(0) < latest_hlc;
            scheduler.postpone_until_change(shard, Instant::now());
        }

        let entries = node.local.entries_applied();
        let is_cheap = renewed_entries.is_none_or(|earlier| entries.saturating_sub(earlier) < ENTRIES_MIN);
        let is_needed = has_removed_names || !erased.is_empty();
        let is_urgent = renewals.is_requested.load(Ordering::Relaxed) || (is_cheap && !erased.is_empty());
        let interval = match (is_needed, is_urgent) {
            (false, _) => INTERVAL_MAX,
            (true, false) => INTERVAL_MIN,
            (true, true) => Duration::ZERO,
        };
        // A rewrite does not survive a full disk.
        if renewed_at.elapsed() < interval || node.local.disk_capacity().is_err() {
            continue;
        }

        renewals.is_requested.store(false, Ordering::Relaxed);
        match renew(&node, &mut stopped).await {
            Ok(true) => {
                renewals.lock().extend(erased.drain());
                has_removed_names = false;
                renewed_at = Instant::now();
                renewed_entries = Some(entries);
            }
            Ok(false) => return,
            Err(failure) => {
                warn!(%failure, "failed to remove erased data from the Raft log; retrying");
                until(&mut stopped, sleep(RETRY_DELAY_MAX)).await;
            }
        }
    }
}

/// Runs `work`, unless the node stops first.
async fn until<T>(stopped: &mut watch::Receiver<bool>, work: impl Future<Output = T>) -> Option<T> {
    tokio::select! {
        biased;
        _ = stopped.wait_for(|stopped| *stopped) => None,
        result = work => Some(result),
    }
}

/// Removes all entries that have been applied from the log's files. Returns false if the node stops first.
async fn renew(node: &Components, stopped: &mut watch::Receiver<bool>) -> anyhow::Result<bool> {
    let began = Instant::now();
    let engine = node.local.engine().clone();
    blocking(move || engine.flush()).await??;

    let mut targets: Vec<(GroupId, Keyspace, u64)> = Vec::new();
    for (shard, _) in node.local.open_shards().into_iter().chain([(ShardId(META_GROUP), META_KEYSPACE)]) {
        let group = GroupId(shard.0);
        let read_persisted = |machine: &mut Machine| (machine.keyspace(), machine.persisted());
        if let Some((keyspace, persisted)) = node.local.driver().with_machine(group, read_persisted).await {
            targets.push((group, keyspace, persisted?));
        }
    }

    // A lagging replica, a snapshot or a backup may still need entries.
    while !targets.is_empty() {
        for (group, keyspace, persisted) in &targets {
            if began.elapsed() >= LAG_WAIT_MAX {
                node.local.driver().release_entries(*group, *persisted);
            }
            let index = node.backups.backup_truncation_limit(*group).min(*persisted);
            node.local.driver().truncate_log(*group, keyspace.0, index, 1);
        }
        if until(stopped, sleep((began.elapsed() / 4).clamp(ROUND / 10, RETRY_DELAY_MAX))).await.is_none() {
            return Ok(false);
        }

        // A shard in another one's group has no log, and a group that has changed its keyspace has cleared its log.
        let mut left = Vec::new();
        for (group, keyspace, persisted) in targets {
            let record = node.local.log().record(group)?.filter(|record| !record.destroyed);
            if record.is_some_and(|record| record.keyspace == keyspace.0 && record.truncated_index < persisted) {
                left.push((group, keyspace, persisted));
            }
        }
        targets = left;
    }

    let log = node.local.log().clone();
    blocking(move || log.rewrite()).await??;
    debug!(took = ?began.elapsed(), "renewed the Raft log");
    Ok(true)
}
