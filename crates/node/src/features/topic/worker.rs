//! Background work for topics: announces this node's Kafka listener, and in the partitions that it leads deletes
//! expired records, idle producers and the data of dropped topics. It also runs the [compaction] of topics.

mod compaction;

use std::{collections::HashMap, sync::Arc, time::Duration};

use galoo_cluster::meta::MetaState;
use galoo_proto::{
    GameId, Hlc,
    command::{PartitionId, trim_partition::Action},
    pipes::Topic,
    topic::{PARTITION_PRODUCERS_MAX, SYSTEM_GAME, retention_slack_ms},
};
use galoo_storage::view::View;
use tokio::sync::watch;
use tracing::{debug, warn};

use crate::{NodeError, blocking, runtime::components};

components!(local: LocalNode, clock: Clock, reads: Reads, catalog: Catalog, writes: Writes);

/// Interval between rounds.
const ROUND: Duration = Duration::from_secs(1);
/// Idle producers are looked for once in this many rounds, unless a partition is close to its limit.
const PRODUCER_ROUNDS: u64 = 600;
/// Maximum number of consecutive deletions from a shard's compacted partitions in one round. Each covers 4 MiB.
const TRIM_STEPS_MAX: usize = 256;

/// Runs until `stopped` becomes true.
pub(crate) async fn run(node: Arc<Components>, mut stopped: watch::Receiver<bool>) {
    let trim_loop = async {
        for round in 0..u64::MAX {
            if let Err(failure) = node.catalog.announce_broker().await {
                debug!(%failure, "cannot announce the Kafka listener yet");
            }
            match trim(&node, round).await {
                Err(failure) if !failure.is_transient() => warn!(%failure, "topic retention failed; retrying"),
                _ => {}
            }
            tokio::time::sleep(ROUND).await;
        }
    };
    tokio::select! {
        () = trim_loop => {}
        () = compaction::run(&node) => {}
        _ = stopped.wait_for(|stopped| *stopped) => {}
    }
}

async fn trim(node: &Arc<Components>, round: u64) -> Result<(), NodeError> {
    let (Some(game), Some(now)) = (node.local.router().game(SYSTEM_GAME).cloned(), node.clock.expiry_time()) else {
        return Ok(());
    };
    for (shard, _) in game.shards.iter().filter(|(shard, _)| node.local.leads(*shard)) {
        let due = || async {
            let view = node.reads.stale_view(shard)?;
            let meta = node.local.meta();
            let planned = blocking(move || plan(&view, &meta, now, round)).await;
            Ok::<_, NodeError>(planned??)
        };
        if due().await?.is_empty() {
            continue;
        }
        // Deletion is irreversible, and a lagging meta replica may lack a longer retention.
        node.catalog.refresh_meta().await?;
        for _ in 0..TRIM_STEPS_MAX {
            let mut has_more = false;
            for (id, action) in due().await? {
                let is_partial = matches!(action, Action::Rewrite(_));
                node.writes.trim_partition(id, action).await?;
                has_more |= is_partial;
            }
            if !has_more {
                break;
            }
        }
    }
    Ok(())
}

/// Returns whether a round checks a topic's retention. A check reads each partition's first batch, so a retention time
/// is checked only four times per slack.
fn is_retention_due(topic: &Topic, round: u64) -> bool {
    let (retention_ms, retention_bytes) = topic.effective_retention();
    let rounds = retention_slack_ms(retention_ms) / 4 / ROUND.as_millis() as u64;
    retention_bytes != 0 || (retention_ms != 0 && round.is_multiple_of(rounds.max(1)))
}

fn plan(view: &View, meta: &MetaState, now: Hlc, round: u64) -> galoo_storage::Result<Vec<(PartitionId, Action)>> {
    let topics: HashMap<u64, _> = meta.topics().map(|topic| (topic.id, topic)).collect();
    let mut actions = Vec::new();
    let is_paused = meta.is_retention_paused(GameId(view.state().game));
    for partition in view.partitions()? {
        let id = partition.id.unwrap_or_default();
        let Some(topic) = topics.get(&id.topic) else {
            actions.extend(meta.knows_stream_id(id.topic).then_some((id, Action::Delete(true))));
            continue;
        };
        if is_paused {
            continue;
        }
        if is_retention_due(topic, round) {
            actions.extend(view.expired_records(topic, &partition, now)?.map(|action| (id, action)));
        }
        if round.is_multiple_of(PRODUCER_ROUNDS) || partition.producers > PARTITION_PRODUCERS_MAX / 4 * 3 {
            actions.extend(view.expired_producers(&partition, now)?.map(|action| (id, action)));
        }
    }
    Ok(actions)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_long_retention_is_checked_rarely() {
        let checks = |retention_ms, retention_bytes| {
            let topic = Topic { retention_ms, retention_bytes, ..Topic::named("t") };
            (0..300).filter(|round| is_retention_due(&topic, *round)).count()
        };
        assert_eq!([checks(0, 0), checks(86_400_000, 0), checks(1_000, 0), checks(0, 1)], [0, 4, 300, 300]);
    }
}
