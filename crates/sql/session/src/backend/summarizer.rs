//! A background task that keeps the stored [summaries](galoo_storage::rollup::summary) of the game metrics up to date,
//! so that a query has to add only the latest events, also after a restart. Between two passes, it warms the cache for
//! the summaries that have recently been read. Once a day, it replaces each summary that differs from its source.

use std::{
    sync::Arc,
    time::{Duration, Instant},
};

use galoo_node::{Node, NodeError, SCRUB_INTERVAL, SCRUB_PAUSE_FACTOR, blocking};
use galoo_proto::{Keyspace, ShardId, entity};
use galoo_query::metrics::summaries;
use galoo_storage::{
    Error,
    rollup::summary::{Refresh, Reserve, Summary},
    scan::Step,
};
use tokio::{sync::watch, time::sleep_until};
use tracing::{debug, error};

/// The minimum and the maximum pause between two passes over the shards.
const PAUSE_MIN: Duration = Duration::from_secs(2);
const PAUSE_MAX: Duration = Duration::from_secs(60);
/// The pause after a pass, as a multiple of its duration.
const PAUSE_FACTOR: u32 = 10;
/// The minimum pause between two rounds of warming, and that pause as a multiple of a round's duration.
const WARM_PAUSE_MIN: Duration = Duration::from_millis(300);
const WARM_PAUSE_FACTOR: u32 = 5;
/// The maximum memory for computing one summary. A larger one is not stored.
const MEMORY_BYTES_MAX: usize = 256 << 20;
/// The time for which a shard is left alone after one of its summaries has failed or was too large.
const FAILURE_PAUSE: Duration = Duration::from_secs(300);
/// The delay before the first scrub. It is far below a day, so that a node that restarts daily is scrubbed too.
const SCRUB_START_DELAY: Duration = Duration::from_secs(3600);

enum NextVisit {
    Scheduled,
    /// The shard has no game metrics.
    AfterChange,
}

/// Runs the summarizer until `stopped` becomes true.
pub async fn run(node: Arc<Node>, mut stopped: watch::Receiver<bool>) {
    let stopping = stopped.clone();
    let passes = async {
        let mut scheduler = node.local().new_scheduler(PAUSE_MIN);
        let mut failed: Vec<(ShardId, Instant)> = Vec::new();
        let mut unscrubbed = Vec::new();
        let mut next_scrub = Instant::now() + SCRUB_START_DELAY;
        loop {
            if Instant::now() >= next_scrub && node.config().scrub_bytes_per_second > 0 {
                next_scrub = scrub_next(&node, &mut unscrubbed, &stopping).await;
            }
            let began = Instant::now();
            failed.retain(|(_, at)| at.elapsed() < FAILURE_PAUSE);
            for (shard, keyspace) in node.local().take_due_shards(&mut scheduler) {
                if failed.iter().any(|(other, _)| *other == shard) {
                    continue;
                }
                match refresh(&node, shard, keyspace, &stopping, |summary, reserve| summary.prepare(reserve)).await {
                    Ok(NextVisit::Scheduled) => {}
                    Ok(NextVisit::AfterChange) => scheduler.postpone_until_change(shard, Instant::now()),
                    Err(failure) => {
                        // Queries then compute the totals themselves, and report any error that matters.
                        debug!(%shard, %failure, "a summary of the game metrics was not stored");
                        failed.push((shard, Instant::now()));
                    }
                }
            }
            let next_pass = Instant::now() + (began.elapsed() * PAUSE_FACTOR).clamp(PAUSE_MIN, PAUSE_MAX);
            warm_until(&node, next_pass, &stopping).await;
        }
    };
    tokio::select! {
        () = passes => {}
        _ = stopped.wait_for(|stopped| *stopped) => {}
    }
}

/// Repairs the summaries of the next of the `unscrubbed` shards, which it refills. Returns when the next one is due.
async fn scrub_next(
    node: &Arc<Node>,
    unscrubbed: &mut Vec<(ShardId, Keyspace)>,
    stopped: &watch::Receiver<bool>,
) -> Instant {
    let began = Instant::now();
    if unscrubbed.is_empty() {
        *unscrubbed = node.local().open_shards();
    }
    if let Some((shard, keyspace)) = unscrubbed.pop() {
        let repair: Prepare = |summary, reserve| {
            let repair = summary.repair(reserve)?;
            if repair.is_some() {
                metrics::counter!("galoo_derived_differences_total").increment(1);
                error!("a summary of the game metrics differs from its source; replacing it");
            }
            Ok(repair)
        };
        if let Err(failure) = refresh(node, shard, keyspace, stopped, repair).await {
            debug!(%shard, %failure, "a summary of the game metrics was not scrubbed");
        }
    }
    // The scrubber of the other derived data has twice this share of a core.
    Instant::now() + if unscrubbed.is_empty() { SCRUB_INTERVAL } else { began.elapsed() * 2 * SCRUB_PAUSE_FACTOR }
}

/// Describes each of this node's shards in which a summary differs from its source.
pub async fn verify(node: &Arc<Node>) -> Result<Vec<String>, NodeError> {
    let mut differences = Vec::new();
    for (shard, _) in node.local().open_shards() {
        let node = node.clone();
        let (_running, stopped) = watch::channel(false);
        let repairs =
            blocking(move || for_each(&node, shard, None, stopped, |summary, reserve| summary.repair(reserve)));
        for repair in repairs.await??.into_iter().flatten() {
            differences
                .extend(repair?.map(|_| format!("a summary of the game metrics in {shard} differs from its source")));
        }
    }
    Ok(differences)
}

/// Keeps the changes of the recently read summaries in the cache, until `end`.
async fn warm_until(node: &Arc<Node>, end: Instant, stopped: &watch::Receiver<bool>) {
    let mut pause = WARM_PAUSE_MIN;
    while Instant::now() + pause < end {
        sleep_until((Instant::now() + pause).into()).await;
        let began = Instant::now();
        let shards = node.reads().rollup_cache().last_reads().expected_summaries(began);
        if shards.is_empty() {
            break;
        }
        let (node, stopped) = (node.clone(), stopped.clone());
        let work = move || {
            for shard in shards {
                // The next query or pass reports a failure that matters.
                let _warmed = for_each(&node, shard, None, stopped.clone(), |summary, reserve| summary.warm(reserve));
            }
        };
        let _stopping = blocking(work).await;
        pause = WARM_PAUSE_MIN.max(began.elapsed() * WARM_PAUSE_FACTOR);
    }
    sleep_until(end.into()).await;
}

/// Computes the write of a summary, if one is due.
type Prepare = fn(&Summary<'_>, Reserve<'_>) -> Result<Option<Refresh>, Error>;

/// Writes what `prepare` returns for each summary of a shard. Returns the last failure, after trying all of them.
async fn refresh(
    node: &Arc<Node>,
    shard: ShardId,
    keyspace: Keyspace,
    stopped: &watch::Receiver<bool>,
    prepare: Prepare,
) -> Result<NextVisit, Error> {
    let work = {
        let node = node.clone();
        let stopped = stopped.clone();
        move || for_each(&node, shard, Some(keyspace), stopped, prepare)
    };
    let Some(refreshes) = blocking(work).await.map_err(|_| Error::Cancelled)?? else {
        return Ok(NextVisit::AfterChange);
    };
    let mut outcome = Ok(NextVisit::Scheduled);
    for prepared in refreshes.into_iter().filter_map(Result::transpose) {
        match prepared {
            Ok(refresh) => {
                let engine = node.local().engine().clone();
                node.local().commit_to_shard(shard, keyspace, move || refresh.commit(engine.as_ref())).await?;
            }
            Err(failure) => outcome = Err(failure),
        }
    }
    outcome
}

/// Calls `work` with each summary of a shard, if that still has `keyspace`. Returns `None` if it has no game metrics.
fn for_each<T>(
    node: &Node,
    shard: ShardId,
    keyspace: Option<Keyspace>,
    stopped: watch::Receiver<bool>,
    work: impl Fn(&Summary<'_>, Reserve<'_>) -> T,
) -> Result<Option<Vec<T>>, Error> {
    // A replica that cannot be read yet changes when it can, and is then due again.
    let Ok(view) = node.reads().stale_view(shard) else { return Ok(Some(Vec::new())) };
    if keyspace.is_some_and(|keyspace| view.keyspace() != keyspace) {
        return Ok(Some(Vec::new()));
    }
    if !view.rollups()?.iter().any(|rollup| rollup.is_metric) {
        return Ok(None);
    }
    let Some(game) = node.catalog().games().into_iter().find(|game| game.id == view.state().game) else {
        return Ok(Some(Vec::new()));
    };
    let step = |must_stop: bool| if must_stop { Step::Cancel } else { Step::Continue };
    let view = view.with_cancel_check(Arc::new(move || step(*stopped.borrow())));
    let views = node.catalog().named_queries(&game.name);
    let prefixes = entity::prefixes(&game.entity_kinds);
    let reserve = |bytes: usize| step(bytes > MEMORY_BYTES_MAX);
    let cache = node.reads().rollup_cache();
    summaries::for_each(&view, &views, &prefixes, cache, |summary| work(summary, &reserve)).map(Some)
}
