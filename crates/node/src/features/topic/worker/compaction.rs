//! Compacts the partitions that this node leads, one at a time, so that only one index of keys is in memory.
//!
//! [`galoo_storage::topic_compaction`] plans each step, and the log carries it to the replicas.

use std::{collections::HashMap, sync::Arc, time::Instant};

use galoo_proto::{GameId, ShardId, command::PartitionId, pipes::Topic, topic::SYSTEM_GAME};
use galoo_storage::{
    topic_compaction::{KEYS_MAX, Pass, Step, grace_ms},
    view::View,
};
use tokio::time::sleep;
use tracing::warn;

use super::{Components, ROUND};
use crate::{NodeError, blocking, runtime::throttle::ThrottledWorker};

/// While clients write, a pass pauses for this multiple of its working time.
const PAUSE_FACTOR: u32 = 1;

/// Runs until it is cancelled.
pub(super) async fn run(node: &Arc<Components>) {
    let mut worker = ThrottledWorker::new(node.local.throttle().clone(), PAUSE_FACTOR);
    for round in 0..u64::MAX {
        let meta = node.local.meta();
        let checked = meta.topics().filter(|topic| is_checked(topic, round));
        let topics: HashMap<u64, Arc<Topic>> = checked.map(|topic| (topic.id, topic.clone())).collect();
        drop(meta);
        let game = node.local.router().game(SYSTEM_GAME).filter(|_| !topics.is_empty()).cloned();
        let shards: Vec<ShardId> = game.iter().flat_map(|game| game.shards.iter()).map(|(shard, _)| shard).collect();
        for shard in shards {
            if node.local.leads(shard)
                && let Err(failure) = compact_shard(node, &mut worker, shard, &topics).await
                && !failure.is_transient()
            {
                warn!(%shard, %failure, "cannot list the partitions to compact; retrying");
            }
        }
        sleep(ROUND).await;
    }
}

/// Returns whether a round checks a topic. A check reads some batches of each partition, so there are only four in the
/// time for which records accumulate.
fn is_checked(topic: &Topic, round: u64) -> bool {
    let rounds = grace_ms(topic) / 4 / ROUND.as_millis() as u64;
    topic.is_compacted() && round.is_multiple_of(rounds.max(1))
}

/// Runs a function of this node's replica on a thread that may block.
async fn with_view<T: Send + 'static>(
    node: &Components,
    shard: ShardId,
    read: impl FnOnce(&View) -> galoo_storage::Result<T> + Send + 'static,
) -> Result<T, NodeError> {
    let view = node.reads.stale_view(shard)?;
    Ok(blocking(move || read(&view)).await??)
}

async fn compact_shard(
    node: &Components,
    worker: &mut ThrottledWorker,
    shard: ShardId,
    topics: &HashMap<u64, Arc<Topic>>,
) -> Result<(), NodeError> {
    for partition in with_view(node, shard, View::partitions).await? {
        let id = partition.id.unwrap_or_default();
        let state = partition.compaction.unwrap_or_default();
        let is_clean = state.clean_offset >= partition.end_offset && state.tombstones_ms == 0;
        // A partition that cannot be compacted must not hold up the others.
        if !is_clean
            && let Some(topic) = topics.get(&id.topic)
            && let Err(failure) = compact(node, worker, shard, topic, id).await
            && !failure.is_transient()
        {
            warn!(topic = topic.name.as_str(), partition = id.index, %failure, "topic compaction failed; retrying");
        }
    }
    Ok(())
}

/// Returns whether this node should still compact a topic's partitions in a shard with these settings.
fn may_compact(node: &Components, shard: ShardId, topic: &Arc<Topic>) -> bool {
    let meta = node.local.meta();
    let is_running = meta.game(SYSTEM_GAME).is_some_and(|game| !meta.is_retention_paused(GameId(game.id)));
    is_running && meta.topic(&topic.name) == Some(topic) && node.local.leads(shard)
}

/// Runs a pass over a partition if one is due.
async fn compact(
    node: &Components,
    worker: &mut ThrottledWorker,
    shard: ShardId,
    topic: &Arc<Topic>,
    id: PartitionId,
) -> Result<(), NodeError> {
    let Some(now) = node.clock.expiry_time().filter(|_| may_compact(node, shard, topic)) else { return Ok(()) };
    let settings = topic.clone();
    let due = move |view: &View| Pass::due(view, &settings, &view.partition(id)?, now, KEYS_MAX);
    let Some(mut pass) = with_view(node, shard, due).await? else { return Ok(()) };

    // Compaction is irreversible, and a lagging meta replica may lack a change of the policy.
    node.catalog.refresh_meta().await?;
    while let Some(now) = node.clock.expiry_time().filter(|_| may_compact(node, shard, topic)) {
        worker.begin();
        let advance = move |view: &View| pass.step(view, now).map(|step| (pass, step));
        let step;
        (pass, step) = with_view(node, shard, advance).await?;
        worker.charge(pass.step_bytes() as u64);
        match step {
            Step::Continue => {}
            Step::Propose(action) => {
                node.writes.trim_partition(id, action).await?;
            }
            Step::Done => {
                metrics::counter!("galoo_topic_compactions_total").increment(1);
                break;
            }
        }
        sleep(worker.remaining_pause(Instant::now())).await;
    }
    Ok(())
}
