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

use crate::Node;

/// Interval between checks for quarantined segments.
const ROUND: Duration = Duration::from_secs(1);
/// Delay after a rebuild attempt before the shard is rebuilt again. A failing disk may corrupt it repeatedly.
const REST: Duration = Duration::from_secs(30);

/// Repairs shards until `stopped` becomes true.
pub async fn run(node: Arc<Node>, mut stopped: watch::Receiver<bool>) {
    let mut told = BTreeSet::new();
    let mut tried: HashMap<ShardId, Instant> = HashMap::new();
    loop {
        tokio::select! {
            () = tokio::time::sleep(ROUND) => {}
            _ = stopped.wait_for(|stopped| *stopped) => return,
        }
        node.release_served_states();
        let damaged = node.damaged();
        for failure in &damaged {
            if told.insert((failure.keyspace, failure.segment)) {
                metrics::counter!("galoo_damage_found_total").increment(1);
                let (shard, first, last) = (failure.shard, failure.seqs.start(), failure.seqs.end());
                error!(%shard, first, last, %failure, "corrupt segment quarantined");
            }
        }
        told.retain(|told| damaged.iter().any(|one| (one.keyspace, one.segment) == *told));
        tried.retain(|_, at| at.elapsed() < REST);
        let shards: BTreeSet<ShardId> = damaged.iter().map(|one| one.shard).collect();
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
async fn rebuild(node: &Arc<Node>, shard: ShardId) {
    let others = node.other_replicas(shard);
    if others.is_empty() {
        error!(%shard, "corrupt shard has no other replica and cannot be repaired");
    }
    for from in others {
        let started = Instant::now();
        match node.rebuild(shard, from).await {
            Ok(bytes) => {
                info!(%shard, %from, bytes, took = ?started.elapsed(), "shard rebuilt from another replica");
                metrics::counter!("galoo_shards_rebuilt_total").increment(1);
                return;
            }
            Err(failure) => warn!(%shard, %from, %failure, "failed to rebuild a corrupt shard from a replica"),
        }
    }
}

impl Node {
    /// Returns the quarantined segments of this node's open shards.
    ///
    /// Clears the quarantine of segments that have since been merged, dropped or moved off this node.
    pub fn damaged(&self) -> Vec<QuarantinedSegment> {
        let mut damaged = self.files().damaged();
        if damaged.is_empty() {
            return Vec::new();
        }
        let shards = self.open_shards();
        let is_named = |one: &QuarantinedSegment| {
            let Ok(view) = self.stale_view(one.shard) else { return true };
            let names = |source: &Source| {
                matches!(source, Source::Segment(segment) if segment.id == one.segment.0) && source.rows() > 0
            };
            view.sources().map_or(true, |sources| sources.iter().any(names))
        };
        damaged.retain(|one| {
            let stays = shards.contains(&(one.shard, one.keyspace)) && is_named(one);
            if !stays {
                self.files().forget(one.keyspace, one.segment);
            }
            stays
        });
        damaged
    }
}
