//! Repairs a shard with a corrupt segment by fetching a snapshot from another replica.
//!
//! Until the snapshot is installed, the replica takes part in Raft as usual and the corrupt segment stays quarantined.

use std::{
    collections::{BTreeSet, HashMap},
    sync::Arc,
    time::{Duration, Instant},
};

use galoo_proto::ShardId;
use galoo_storage::{segment::QuarantinedSegment, view::Source};
use tokio::sync::watch;
use tracing::{error, info, warn};

use crate::{Maintenance, runtime::components};

components!(local: LocalNode, maintenance: Maintenance, transfers: Transfers);

/// Interval between checks for quarantined segments.
const ROUND: Duration = Duration::from_secs(1);
/// Delay after a rebuild attempt before the shard is rebuilt again. A failing disk may corrupt it repeatedly.
const REST: Duration = Duration::from_secs(30);

/// Repairs shards until `stopped` becomes true.
pub(crate) async fn run(node: Arc<Components>, mut stopped: watch::Receiver<bool>) {
    let mut reported = BTreeSet::new();
    let mut tried: HashMap<ShardId, Instant> = HashMap::new();
    loop {
        tokio::select! {
            () = tokio::time::sleep(ROUND) => {}
            _ = stopped.wait_for(|stopped| *stopped) => return,
        }
        node.transfers.release_served_states();
        let corrupt = node.maintenance.list_corrupt_segments();
        for failure in &corrupt {
            if reported.insert((failure.keyspace, failure.segment)) {
                metrics::counter!("galoo_damage_found_total").increment(1);
                let shard = failure.shard;
                let first = failure.seqs.start();
                let last = failure.seqs.end();
                error!(%shard, first, last, %failure, "corrupt segment quarantined");
            }
        }
        reported.retain(|key| corrupt.iter().any(|entry| (entry.keyspace, entry.segment) == *key));
        tried.retain(|_, at| at.elapsed() < REST);
        let shards: BTreeSet<ShardId> = corrupt.iter().map(|entry| entry.shard).collect();
        for shard in shards {
            if tried.contains_key(&shard) {
                continue;
            }
            tokio::select! {
                () = rebuild(&node, shard) => drop(tried.insert(shard, Instant::now())),
                _ = stopped.wait_for(|stopped| *stopped) => return,
            }
        }
    }
}

/// Rebuilds a shard, trying its other replicas in order until one succeeds.
async fn rebuild(node: &Arc<Components>, shard: ShardId) {
    let others = node.local.other_replicas(shard);
    if others.is_empty() {
        error!(%shard, "corrupt shard has no other replica and cannot be repaired");
    }
    for from in others {
        let started = Instant::now();
        match node.transfers.rebuild_replica(shard, from).await {
            Ok(bytes) => {
                info!(%shard, %from, bytes, took = ?started.elapsed(), "shard rebuilt from another replica");
                metrics::counter!("galoo_shards_rebuilt_total").increment(1);
                return;
            }
            Err(failure) => warn!(%shard, %from, %failure, "failed to rebuild a corrupt shard from a replica"),
        }
    }
}

impl Maintenance {
    /// Returns the quarantined segments of this node's open shards.
    ///
    /// Clears the quarantine of segments that have since been merged, dropped or moved off this node.
    pub fn list_corrupt_segments(&self) -> Vec<QuarantinedSegment> {
        let mut corrupt = self.local.files().quarantined();
        if corrupt.is_empty() {
            return Vec::new();
        }
        let shards = self.local.open_shards();
        let is_named = |entry: &QuarantinedSegment| {
            let Ok(view) = self.reads.stale_view(entry.shard) else { return true };
            let names = |source: &Source| {
                matches!(source, Source::Segment(segment) if segment.id == entry.segment.0) && source.rows() > 0
            };
            view.sources().map_or(true, |sources| sources.iter().any(names))
        };
        corrupt.retain(|entry| {
            let stays = shards.contains(&(entry.shard, entry.keyspace)) && is_named(entry);
            if !stays {
                self.local.files().forget(entry.keyspace, entry.segment);
            }
            stays
        });
        corrupt
    }
}
