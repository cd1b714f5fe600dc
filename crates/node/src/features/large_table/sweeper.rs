//! The table sweeper: deletes the parts of large SQL tables that no table lists and no writer renews.
//!
//! These are the rows of dropped, truncated and rewritten tables, of failed statements, and of closed connections and
//! dead nodes. Each shard is swept by its leader, which needs only its monotonic clock.

use std::{
    collections::HashMap,
    time::{Duration, Instant},
};

use galoo_cluster::{META_GROUP, meta::MetaState};
use galoo_proto::{
    GameId, ShardId,
    command::command::Body,
    large_table::{
        ChangeTablePart,
        change_table_part::{Collect, Step},
    },
};
use galoo_storage::view::View;

use crate::{
    NodeError, blocking,
    runtime::{
        components,
        driver::{NextVisit, ShardWorker},
    },
};

components!(local: LocalNode, dispatcher: Dispatcher);

/// How long a part is unlisted and not renewed before it is deleted. The delay covers the time between a writer's last
/// renewal and its commit, and between a query's reading a table's record and opening the shards.
const UNUSED_TIME_MIN: Duration = Duration::from_secs(60);

/// Returns whether no table lists a part. A game that is unknown or is being restored may not have its tables yet.
fn is_unlisted(meta: &MetaState, game: GameId, part: u64) -> bool {
    meta.game_with_id(game).is_some()
        && meta.lookup_tables(game).flat_map(|table| &table.parts).all(|listed| listed.id != part)
}

impl ShardWorker for Components {
    const NAME: &'static str = "table_sweeper";
    const ROUND: Duration = Duration::from_secs(10);
    /// The time at which each unlisted part was first seen, by its id and the HLC of its last renewal.
    type State = HashMap<(u64, u64), Instant>;

    async fn visit(&self, view: View, first_seen: &mut Self::State) -> Result<NextVisit, NodeError> {
        if !view.state().has_table_parts {
            return Ok(NextVisit::AfterChange);
        }
        let shard = view.shard();
        let range = view.range();
        let game = GameId(view.state().game);
        let parts = blocking(move || view.table_parts()).await??;

        let meta = self.local.meta();
        let earlier = std::mem::take(first_seen);
        for part in parts.iter().filter(|part| is_unlisted(&meta, game, part.id)) {
            let key = (part.id, part.renewed_hlc);
            first_seen.insert(key, earlier.get(&key).copied().unwrap_or_else(Instant::now));
        }

        for (&(part, renewed_hlc), _) in first_seen.iter().filter(|(_, since)| since.elapsed() >= UNUSED_TIME_MIN) {
            // This node's meta replica may lack the commit that lists the part.
            self.dispatcher.wait_for_barrier(ShardId(META_GROUP)).await?;
            if is_unlisted(&self.local.meta(), game, part) {
                let step = Some(Step::Collect(Collect { renewed_hlc }));
                let change = ChangeTablePart { range_start: range.start, range_end: range.end, part, step };
                self.dispatcher.propose(shard, Body::ChangeTablePart(change)).await?;
                metrics::counter!("galoo_table_parts_collected_total").increment(1);
            }
        }
        // Dropping a table changes only the meta group, so a shard with parts is read in every round.
        Ok(if parts.is_empty() { NextVisit::AfterChange } else { NextVisit::NextRound })
    }
}
