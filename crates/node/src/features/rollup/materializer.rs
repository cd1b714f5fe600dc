//! The materializer: commits the rollup updates that [`materialize::prepare`] computes.
//!
//! It runs concurrently with the compactor, so that rollups and segment builds do not wait for each other.

use std::{
    collections::HashMap,
    ops::ControlFlow,
    sync::Arc,
    time::{Duration, Instant},
};

use futures::{FutureExt, StreamExt};
use galoo_proto::{Keyspace, RollupId, ShardId};
use galoo_storage::{
    Error,
    compaction::materialized_seq,
    rollup::{
        Definition,
        aggregate::{packed, packed::Packing},
        maintain::{
            materialize,
            materialize::{AWAITED_BYTES_MAX, Priority, StepLimits},
        },
    },
};
use tokio::sync::watch;
use tracing::{debug, warn};

use crate::{
    Consumer, blocking,
    runtime::{components, throttle},
};

components!(local: LocalNode, reads: Reads, catalog: Catalog);

/// Pause after a round over the shards that materialized nothing.
const ROUND: Duration = Duration::from_millis(250);

/// The pause for one [`ROUND`] after a change of the meta state, which may have created a rollup. Its shards learn of it
/// a moment later.
const HURRIED_ROUND: Duration = Duration::from_millis(10);

/// Interval between checks of a shard for old rollup cells to pack.
const PACK_ROUND: Duration = Duration::from_secs(60);

/// How many times as long as it took a round of recomputation for aliases delays the shard's next one. Players log in
/// all day, so without a pause the current bucket would be recomputed continuously.
const ALIAS_PAUSE_FACTOR: u32 = 10;

/// Runs the materializer until `stopped` becomes true.
pub(crate) async fn run(node: Arc<Components>, mut stopped: watch::Receiver<bool>) {
    let mut first = Priority::Materialize;
    // When each shard was last checked for old cells to pack.
    let mut packed: HashMap<ShardId, Instant> = HashMap::new();
    // When each shard may start its next round of recomputation for aliases.
    let mut paused_until: HashMap<ShardId, Instant> = HashMap::new();
    let mut scheduler = node.local.new_scheduler(ROUND);
    let mut meta = node.local.meta_watch().clone();
    let mut hurries_until = Instant::now();
    loop {
        let mut covered = false;
        paused_until.retain(|_, until| *until > Instant::now());
        let mut visits = Vec::new();
        for (shard, keyspace) in node.local.take_due_shards(&mut scheduler) {
            let starts_round = !paused_until.contains_key(&shard);
            let may_pack = packed.get(&shard).is_none_or(|packed| packed.elapsed() >= PACK_ROUND);
            let node = &node;
            let stopped = stopped.clone();
            let visit = async move {
                let stepped = materialize_next(node, (shard, keyspace), first, starts_round, &stopped).await;
                // Pack only when nothing is left to materialize.
                let packs = may_pack && matches!(stepped, Ok((false, _))) && !*stopped.borrow();
                let has_packed = if packs { Some(pack_next(node, shard, keyspace).await) } else { None };
                (shard, starts_round, stepped, has_packed)
            };
            visits.push(visit.boxed());
        }

        let mut visited = node.local.in_parallel(visits);
        while let Some((shard, starts_round, stepped, has_packed)) = visited.next().await {
            if let Ok((_, recomputed)) = &stepped
                && !recomputed.is_zero()
            {
                *paused_until.entry(shard).or_insert_with(Instant::now) += *recomputed * ALIAS_PAUSE_FACTOR;
            }
            if let Some(more @ (Ok(false) | Err(_))) = &has_packed {
                packed.insert(shard, Instant::now());
                if more.is_ok() && starts_round && is_materialized(&node, shard) {
                    scheduler.postpone_until_change(shard, Instant::now());
                }
            }
            match has_packed.unwrap_or(stepped.map(|(more, _)| more)) {
                Ok(more) => covered |= more,
                Err(_) if *stopped.borrow() => {}
                Err(failure) => warn!(%shard, %failure, "materialization of a shard's rollups failed; retrying"),
            }
        }
        if *stopped.borrow() {
            return;
        }
        // Alternate the priority, so that neither materialization nor erasure starves.
        first = if first == Priority::Materialize { Priority::Erase } else { Priority::Materialize };
        let pause = if Instant::now() < hurries_until { HURRIED_ROUND } else { ROUND };
        tokio::select! {
            () = tokio::time::sleep(if covered { Duration::ZERO } else { pause }) => {}
            Ok(()) = meta.changed() => hurries_until = Instant::now() + ROUND,
            _ = stopped.wait_for(|stopped| *stopped) => return,
        }
    }
}

/// Returns whether all of a shard's events are materialized in every rollup, so that only a change creates work.
fn is_materialized(node: &Components, shard: ShardId) -> bool {
    let Ok(view) = node.reads.stale_view(shard) else { return false };
    materialized_seq(&view).is_ok_and(|covered| covered >= view.state().last_seq)
}

/// Runs the next step for each of a shard's rollups. Returns whether any step was committed, and the time that went
/// into recomputation for aliases.
async fn materialize_next(
    node: &Arc<Components>,
    (shard, keyspace): (ShardId, Keyspace),
    first: Priority,
    starts_round: bool,
    stopped: &watch::Receiver<bool>,
) -> anyhow::Result<(bool, Duration)> {
    let view = match node.reads.stale_view(shard) {
        // The replica has not applied any entry yet.
        Err(error) if error.is_transient() => return Ok((false, Duration::ZERO)),
        view => view?.with_cancel_check(throttle::until(stopped)),
    };
    let rollups = view.rollups()?;
    if rollups.is_empty() || *stopped.borrow() {
        return Ok((false, Duration::ZERO));
    }
    let definitions = rollups.iter().map(Definition::parse).collect::<Result<Vec<_>, _>>()?;
    // On a full disk no chunk becomes a segment, so do not wait for segments.
    let awaited_max = if node.local.disk_capacity().is_ok() {
        AWAITED_BYTES_MAX / node.local.open_shard_count().max(1) as u64
    } else {
        0
    };
    let awaited = node.local.config().compaction.segment_bytes_min..awaited_max;
    let node = node.clone();
    let stopped = stopped.clone();
    let bytes = node.local.memory_budget().task_bytes();
    let _memory = node.local.memory_budget().reserve_background(Consumer::Fold, bytes).await;
    let piece = StepLimits { bytes, awaited, starts_round, ..StepLimits::default() };
    blocking(move || {
        let mut more = false;
        let mut recomputed = Duration::ZERO;
        let mut failed = None;
        let runtime = tokio::runtime::Handle::current();
        let name = |id: RollupId| rollups.iter().find(|rollup| rollup.id == id.0).map_or("", |rollup| &rollup.name);
        let mut started = Instant::now();
        materialize::prepare(&view, &definitions, first, &piece, &mut |id, prepared| {
            let prepared = match prepared {
                Ok(prepared) => prepared,
                Err(Error::Cancelled) => return ControlFlow::Break(()),
                Err(failure) => {
                    // One failing rollup must not block the others.
                    warn!(%shard, rollup = name(id), %failure, "rollup materialization failed; retrying");
                    return ControlFlow::Continue(());
                }
            };
            if prepared.is_recomputation() {
                recomputed += started.elapsed();
            }
            let engine = node.local.engine().clone();
            let through = prepared.to.seq;
            let cells = prepared.rows();
            let other = prepared.other;
            let write = move || materialize::commit(&engine, keyspace, prepared);
            let commit = node.local.commit_to_shard(shard, keyspace, write);
            let committed = match runtime.block_on(commit) {
                Ok(committed) => committed,
                Err(failure) => {
                    failed = Some(failure);
                    return ControlFlow::Break(());
                }
            };
            debug!(%shard, rollup = name(id), through, cells, committed, took = ?started.elapsed(), "rollup materialized");
            started = Instant::now();
            if committed && other > 0 {
                let game = node.catalog.games().into_iter().find(|game| game.id == view.state().game);
                let game = game.map_or_else(String::new, |game| game.name);
                let labels = [("game", game), ("rollup", name(id).to_owned())];
                metrics::counter!("galoo_rollup_other_events_total", &labels).increment(other);
            }
            more |= committed;
            if *stopped.borrow() { ControlFlow::Break(()) } else { ControlFlow::Continue(()) }
        });
        failed.map_or(Ok((more, recomputed)), |failure| Err(failure.into()))
    })
    .await?
}

/// Packs some old cells of each of a shard's rollups. Returns whether any were packed.
async fn pack_next(node: &Arc<Components>, shard: ShardId, keyspace: Keyspace) -> anyhow::Result<bool> {
    let view = match node.reads.stale_view(shard) {
        Err(error) if error.is_transient() => return Ok(false),
        view => view?,
    };
    let mut more = false;
    for rollup in view.rollups()?.to_vec() {
        let (view, packing) = (view.clone(), Packing::at(view.hlc().millis().cast_signed()));
        let work = move || packed::prepare(&view, &Definition::parse(&rollup)?, &packing).map_err(anyhow::Error::from);
        let Some(prepared) = blocking(work).await?? else { continue };
        let engine = node.local.engine().clone();
        let rows = prepared.rows();
        let committed = node
            .local
            .commit_to_shard(shard, keyspace, move || materialize::commit(&engine, keyspace, prepared))
            .await?;
        debug!(%shard, rows, committed, "packed old cells of a rollup");
        more |= committed;
    }
    Ok(more)
}
