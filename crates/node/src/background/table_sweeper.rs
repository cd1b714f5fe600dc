//! The table sweeper: deletes the parts of large SQL tables that no table lists and no writer renews.
//!
//! These are the rows of dropped, truncated and rewritten tables, of failed statements, and of closed connections and
//! dead nodes. Each shard is swept by its leader, which needs only its monotonic clock.

use std::{
    collections::{HashMap, HashSet},
    sync::Arc,
    time::{Duration, Instant},
};

use galoo_cluster::{META_GROUP, meta::MetaState};
use galoo_proto::{
    GameId, ShardId, TokenRange,
    command::command::Body,
    large_table::{
        ChangeTablePart,
        change_table_part::{Collect, Step},
    },
};
use tokio::sync::watch;
use tracing::debug;

use crate::{
    NodeError,
    background::{components, scheduler::ShardScheduler},
    blocking,
};

components!(local: LocalNode, dispatcher: Dispatcher, reads: Reads);

/// Interval between rounds.
const ROUND: Duration = Duration::from_secs(10);
/// How long a part is unlisted and not renewed before it is deleted. The delay covers the time between a writer's last
/// renewal and its commit, and between a query's reading a table's record and opening the shards.
const UNUSED_TIME_MIN: Duration = Duration::from_secs(60);

/// A part that no table lists. A renewal makes it another one.
#[derive(Clone, Copy, PartialEq, Eq, Hash)]
struct UnlistedPart {
    game: GameId,
    shard: ShardId,
    range: TokenRange,
    id: u64,
    renewed_hlc: u64,
}

/// The shards of this node that have had table parts.
///
/// Each round must read all of these, because a dropped table changes only the meta group. The other shards are read
/// only after a change.
struct TableShards {
    scheduler: ShardScheduler,
    with_parts: HashSet<ShardId>,
}

impl TableShards {
    fn refresh(&mut self, node: &Components) {
        for (shard, _) in node.local.take_due_shards(&mut self.scheduler) {
            // A shard that cannot be read stays on the schedule.
            let Ok(view) = node.reads.stale_view(shard) else { continue };
            if view.state().has_table_parts {
                self.with_parts.insert(shard);
            }
            self.scheduler.postpone_until_change(shard, Instant::now());
        }
        self.with_parts.retain(|shard| node.local.keyspace(*shard).is_some());
    }
}

/// Runs the sweeper until `stopped` becomes true.
pub(crate) async fn run(node: Arc<Components>, mut stopped: watch::Receiver<bool>) {
    tokio::select! {
        () = sweep_rounds(&node) => {}
        _ = stopped.wait_for(|stopped| *stopped) => {}
    }
}

async fn sweep_rounds(node: &Arc<Components>) {
    let mut shards = TableShards { scheduler: node.local.new_scheduler(ROUND), with_parts: HashSet::new() };
    let mut first_seen: HashMap<UnlistedPart, Instant> = HashMap::new();
    loop {
        tokio::time::sleep(ROUND).await;
        let components = node.clone();
        let round = blocking(move || {
            shards.refresh(&components);
            (unlisted_parts(&components, &shards.with_parts), shards)
        });
        let Ok((unlisted, returned)) = round.await else { return };
        shards = returned;
        let earlier = std::mem::take(&mut first_seen);
        let mut due = Vec::new();
        for part in unlisted {
            let since = earlier.get(&part).copied().unwrap_or_else(Instant::now);
            first_seen.insert(part, since);
            if since.elapsed() >= UNUSED_TIME_MIN {
                due.push(part);
            }
        }
        if !due.is_empty()
            && let Err(failure) = collect(node, due).await
        {
            debug!(%failure, "failed to confirm the unused table parts; retrying");
        }
    }
}

/// Returns the ids of the parts that a game's tables list. Returns `None` if the game is unknown or is being restored,
/// because its tables may not be recorded yet.
fn listed_parts(meta: &MetaState, game: GameId) -> Option<HashSet<u64>> {
    meta.games().find(|record| record.id == game.0)?;
    Some(meta.lookup_tables(game).flat_map(|table| &table.parts).map(|part| part.id).collect())
}

/// Returns the unlisted parts of those `shards` that this node leads. A shard that cannot be read has none.
fn unlisted_parts(node: &Components, shards: &HashSet<ShardId>) -> Vec<UnlistedPart> {
    let meta = node.local.meta();
    let mut listed: HashMap<GameId, Option<HashSet<u64>>> = HashMap::new();
    let mut unlisted = Vec::new();
    for &shard in shards {
        let Some(view) = node.local.leads(shard).then(|| node.reads.stale_view(shard).ok()).flatten() else { continue };
        let game = GameId(view.state().game);
        let Some(ids) = listed.entry(game).or_insert_with(|| listed_parts(&meta, game)) else { continue };
        let range = view.range();
        for part in view.table_parts().unwrap_or_default() {
            if !ids.contains(&part.id) {
                unlisted.push(UnlistedPart { game, shard, range, id: part.id, renewed_hlc: part.renewed_hlc });
            }
        }
    }
    unlisted
}

async fn collect(node: &Components, due: Vec<UnlistedPart>) -> Result<(), NodeError> {
    // This node's meta replica may lack the commit that lists a part.
    node.dispatcher.wait_for_barrier(ShardId(META_GROUP)).await?;
    let meta = node.local.meta();
    for part in due {
        if listed_parts(&meta, part.game).is_none_or(|ids| ids.contains(&part.id)) {
            continue;
        }
        let step = Some(Step::Collect(Collect { renewed_hlc: part.renewed_hlc }));
        let change = ChangeTablePart { range_start: part.range.start, range_end: part.range.end, part: part.id, step };
        match node.dispatcher.propose(part.shard, Body::ChangeTablePart(change)).await {
            Ok(_) => metrics::counter!("galoo_table_parts_collected_total").increment(1),
            Err(failure) => debug!(shard = %part.shard, %failure, "failed to delete a table part; retrying"),
        }
    }
    Ok(())
}
