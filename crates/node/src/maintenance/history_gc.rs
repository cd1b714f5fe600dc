//! Chooses a shard's next GC time (the oldest time at which state can be read) from its game's history retention.
//!
//! Garbage collection is irreversible, and a lagging meta replica may lack a longer retention. The GC time therefore
//! advances only shortly after a read barrier on the meta group.

use std::time::{Duration, Instant};

use galoo_cluster::META_GROUP;
use galoo_proto::{GameId, Hlc, ShardId};
use galoo_storage::{
    compaction::{self, Policy},
    view::View,
};

use super::compactor::Components;

/// Timeout of the read barrier. It is short, because the compactor visits no other shard meanwhile.
const BARRIER_WAIT: Duration = Duration::from_millis(500);
/// How long a successful barrier is reused for other shards.
const SUCCESS_REUSE: Duration = Duration::from_secs(1);
/// Delay after a failed barrier before the next one.
const FAILURE_DELAY: Duration = Duration::from_secs(5);

/// The compactor's record of its last read barrier on the meta group.
#[derive(Default)]
pub(crate) struct HistoryGc {
    /// The time until which the result is reused, and whether the barrier succeeded.
    barrier: Option<(Instant, bool)>,
}

impl HistoryGc {
    /// Returns the shard's new GC time, or `None` if it must not advance at `now`.
    pub(super) async fn next_time(&mut self, node: &Components, view: &View, now: Hlc) -> Option<Hlc> {
        due_time(node, view, now)?;
        if self.barrier.is_none_or(|(until, _)| until <= Instant::now()) {
            let barrier =
                tokio::time::timeout(BARRIER_WAIT, node.dispatcher.wait_for_barrier(ShardId(META_GROUP))).await;
            let succeeded = matches!(barrier, Ok(Ok(_)));
            let reuse = if succeeded { SUCCESS_REUSE } else { FAILURE_DELAY };
            self.barrier = Some((Instant::now() + reuse, succeeded));
        }
        self.barrier.filter(|(_, succeeded)| *succeeded).and_then(|_| due_time(node, view, now))
    }
}

/// Returns the new GC time according to this node's meta replica.
fn due_time(node: &Components, view: &View, now: Hlc) -> Option<Hlc> {
    let policy = &node.local.config().compaction;
    let retention_ms = node.local.meta().game_with_id(GameId(view.state().game))?.history_retention_ms;
    let history_ms = if retention_ms == 0 { policy.history_ms } else { retention_ms };
    compaction::gc_time(&Policy { history_ms, ..policy.clone() }, view.state(), now)
}
