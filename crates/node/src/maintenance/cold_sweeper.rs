//! The cold sweeper: deletes the objects that no segment needs, and publishes the metrics of cold storage.
//!
//! Objects that lose their last reference are deleted in the next round. A periodic listing finds those that a crash
//! left behind, and the prefixes of nodes that have left the cluster.

use std::{
    collections::{BTreeMap, BTreeSet},
    sync::Arc,
    time::{Duration, Instant},
};

use galoo_cluster::{META_GROUP, meta::MetaState};
use galoo_proto::{NodeId, ShardId};
use galoo_storage::segment::{ColdStats, ColdTier};
use tokio::{sync::watch, time::sleep};
use tracing::{info, warn};

use crate::{
    blocking,
    cold::{ColdStorage, node_of},
    runtime::components,
};

components!(local: LocalNode, dispatcher: Dispatcher);

/// Pause between two rounds.
const ROUND: Duration = Duration::from_secs(1);
/// The longest pause after a failed round. The pause doubles with each consecutive failure.
const FAILED_DELAY_MAX: Duration = Duration::from_secs(16);
/// Interval between two listings of the store.
const LIST_INTERVAL: Duration = Duration::from_secs(60 * 60);
/// How long after a failed upload the store is listed again, in case it has completed the upload late.
const LATE_UPLOAD_WAIT: Duration = Duration::from_secs(30);
/// The number of objects that one blocking task deletes, so that a shutdown does not wait for long.
const DELETES_MAX: usize = 64;
/// The name of the empty object that makes a prefix visible before its first upload.
const CLAIM: &str = "claim";

/// Runs the sweeper until `stopped` becomes true. Returns at once without cold storage.
pub(crate) async fn run(node: Arc<Components>, mut stopped: watch::Receiver<bool>) {
    let (Some(storage), Some(tier)) = (node.local.cold().cloned(), node.local.files().cold().cloned()) else { return };
    let publish_all = async {
        loop {
            publish(tier.stats());
            sleep(ROUND).await;
        }
    };
    let own = async {
        let mut listed_at = None;
        let mut delay = ROUND;
        loop {
            let swept = sweep_own(&tier, &mut listed_at).await;
            delay = next_delay(delay, swept);
            sleep(delay).await;
        }
    };
    let others = async {
        let mut checked = None::<(BTreeSet<u64>, Instant)>;
        let mut delay = ROUND;
        loop {
            let members: BTreeSet<u64> = node.local.meta().nodes().map(|node| node.id).collect();
            if checked.as_ref().is_none_or(|(before, at)| *before != members || at.elapsed() >= LIST_INTERVAL) {
                let swept = sweep_removed_nodes(&node, &storage, &tier).await;
                checked = swept.is_ok().then(|| (members, Instant::now()));
                delay = next_delay(delay, swept);
            }
            sleep(delay).await;
        }
    };
    tokio::select! {
        () = publish_all => {}
        () = own => {}
        () = others => {}
        _ = stopped.wait_for(|stopped| *stopped) => {}
    }
}

/// Reports a failed round, and returns the pause before the next one.
fn next_delay(previous: Duration, round: anyhow::Result<()>) -> Duration {
    let Err(failure) = round else { return ROUND };
    let delay = (previous * 2).min(FAILED_DELAY_MAX);
    metrics::counter!("galoo_cold_sweep_failures_total").increment(1);
    warn!(%failure, retry_in = ?delay, "failed to delete obsolete objects from cold storage; retrying");
    delay
}

fn publish(stats: ColdStats) {
    metrics::gauge!("galoo_cold_segments").set(stats.segments as f64);
    metrics::gauge!("galoo_cold_bytes").set(stats.bytes as f64);
    metrics::gauge!("galoo_cold_inherited_segments").set(stats.inherited as f64);
    metrics::gauge!("galoo_cold_obsolete_objects").set(stats.obsolete as f64);
    metrics::gauge!("galoo_cold_cache_bytes").set(stats.cache_bytes as f64);
    metrics::counter!("galoo_cold_cache_hits_total").absolute(stats.cache_hits);
    metrics::counter!("galoo_cold_cache_misses_total").absolute(stats.cache_misses);
    metrics::counter!("galoo_cold_fetched_bytes_total").absolute(stats.fetched_bytes);
    metrics::counter!("galoo_cold_read_failures_total").absolute(stats.read_failures);
    // An alert on the rate of a counter misses its first failure unless the counter starts at 0.
    metrics::counter!("galoo_cold_uploaded_bytes_total").increment(0);
    metrics::counter!("galoo_cold_upload_failures_total").increment(0);
    metrics::counter!("galoo_cold_sweep_failures_total").increment(0);
}

/// Creates this directory's claim if it is missing.
fn claim(storage: &ColdStorage, tier: &ColdTier) -> anyhow::Result<()> {
    tier.check_store()?;
    let name = format!("{}/{CLAIM}", storage.prefix);
    if storage.store.size(&name)?.is_none() {
        storage.store.write(&name, bytes::Bytes::new())?;
    }
    Ok(())
}

/// Returns whether to list this directory's prefix: at the start, periodically, and once after a failed upload.
fn is_listing_due(listed_at: Option<Instant>, upload_failed_at: Option<Instant>, now: Instant) -> bool {
    let Some(listed_at) = listed_at else { return true };
    let uploads_ended_at = upload_failed_at.map(|at| at + LATE_UPLOAD_WAIT);
    now >= listed_at + LIST_INTERVAL || uploads_ended_at.is_some_and(|at| listed_at < at && at <= now)
}

/// Deletes this directory's obsolete objects. Then lists its prefix to find more, if that is due.
async fn sweep_own(tier: &Arc<ColdTier>, listed_at: &mut Option<Instant>) -> anyhow::Result<()> {
    loop {
        let tier = tier.clone();
        if blocking(move || tier.delete_obsolete(DELETES_MAX)).await?? == 0 {
            break;
        }
    }
    if is_listing_due(*listed_at, tier.upload_failed_at(), Instant::now()) {
        let tier = tier.clone();
        *listed_at = blocking(move || tier.find_leftovers()).await??.then(Instant::now);
    }
    Ok(())
}

/// Returns the prefixes of the nodes that are recorded as removed, or why none may be deleted.
///
/// A copy of a data directory can run as a second cluster with the same id, and a node that one of the two has removed
/// may still be a member of the other. Such a copy shows as a second prefix of a node, or as a node that the
/// metadata has never had.
fn abandoned(prefixes: Vec<String>, meta: &MetaState, me: NodeId) -> Result<Vec<String>, String> {
    if meta.node(me).is_none() || meta.was_removed(me) {
        return Err(format!("{me} is not a member"));
    }
    let mut by_node = BTreeMap::new();
    for prefix in prefixes {
        let Some(node) = node_of(&prefix) else { continue };
        if meta.node(node).is_none() && !meta.was_removed(node) {
            return Err(format!(
                "{node} has a prefix, but has never been a member; this data directory may be outdated"
            ));
        }
        if by_node.insert(node, prefix).is_some() {
            return Err(format!("{node} has several prefixes; delete the one that no data directory uses"));
        }
    }
    // A removed node keeps its record until its replicas have been replaced.
    Ok(by_node.into_iter().filter(|(node, _)| meta.node(*node).is_none()).map(|(_, prefix)| prefix).collect())
}

/// Deletes the objects of nodes whose replicas have been replaced and whose records are gone.
async fn sweep_removed_nodes(
    node: &Arc<Components>,
    storage: &Arc<ColdStorage>,
    tier: &Arc<ColdTier>,
) -> anyhow::Result<()> {
    let cluster = &node.local.identity().cluster_id;
    let lister = storage.clone();
    let tier = tier.clone();
    let parent = cluster.clone();
    let list = move || {
        claim(&lister, &tier)?;
        anyhow::Ok(lister.store.list_prefixes(&parent)?)
    };
    let prefixes = blocking(list).await??;
    // A node writes only after it has joined, so metadata that is newer than the listing has every listed member.
    node.dispatcher.wait_for_barrier(ShardId(META_GROUP)).await?;
    let meta = node.local.meta();
    let prefixes = abandoned(prefixes, &meta, node.local.identity().node()).unwrap_or_else(|reason| {
        warn!(reason, "the cold objects of removed nodes are kept");
        Vec::new()
    });
    for prefix in prefixes.into_iter().map(|prefix| format!("{cluster}/{prefix}")) {
        let lister = storage.clone();
        let parent = prefix.clone();
        let names = blocking(move || lister.store.list(&parent)).await??;
        for name in &names {
            let storage = storage.clone();
            let name = format!("{prefix}/{name}");
            blocking(move || storage.store.delete(&name)).await??;
        }
        if !names.is_empty() {
            info!(prefix, objects = names.len(), "deleted the cold objects of a removed node");
        }
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use galoo_proto::meta::{MetaCommand, NodeRecord, NodeState, SetNodeState, meta_command::Body};
    use prost::Message;

    use super::*;

    #[test]
    fn the_store_is_listed_once_more_after_a_failed_upload() {
        let start = Instant::now();
        let at = |seconds| start + Duration::from_secs(seconds);
        for (listed, failed, now, expected) in [
            (None, None, 0, true),
            (Some(0), None, 3_599, false),
            (Some(0), None, 3_600, true),
            (Some(0), Some(10), 39, false),
            (Some(0), Some(10), 40, true),
            (Some(20), Some(10), 40, true),
            (Some(40), Some(10), 41, false),
        ] {
            assert_eq!(
                is_listing_due(listed.map(at), failed.map(at), at(now)),
                expected,
                "{listed:?} {failed:?} {now}"
            );
        }
    }

    #[test]
    fn prefixes_of_removed_nodes_are_deleted_unless_a_directory_was_copied() {
        let records = MetaState::initial_records((1..=3).map(|id| NodeRecord { id, ..Default::default() }));
        let mut meta =
            MetaState::load(records.iter().map(|(key, value)| (&key[..], value.as_deref().unwrap()))).unwrap();
        let body = Some(Body::SetNodeState(SetNodeState { node: 3, state: NodeState::NodeRemoved.into() }));
        meta.apply(&MetaCommand { version: 8, hlc: 1, body }.encode_to_vec()).unwrap();
        let of = |prefixes: &[&str], me| {
            abandoned(prefixes.iter().map(|prefix| (*prefix).to_owned()).collect(), &meta, NodeId(me)).ok()
        };
        assert_eq!(of(&["n1-a", "n2-b", "n3-c", "other"], 1), Some(vec!["n3-c".to_owned()]));
        assert_eq!(of(&["n1-a", "n1-b", "n3-c"], 1), None);
        assert_eq!(of(&["n1-a", "n3-c", "n4-d"], 1), None, "n4 joined after this directory was copied");
        assert_eq!(of(&["n1-a", "n3-c"], 3), None);
    }
}
