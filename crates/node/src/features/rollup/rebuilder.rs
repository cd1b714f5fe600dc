//! The rebuilder: starts the rollup rebuilds that deletions, and erasures after a split, require ([`rebuild`]).
//!
//! The node that makes the change normally starts them itself. This task covers the other cases: that node failed, the
//! data is from an earlier release, or the rollup was still being backfilled. Every replica checks its own state, so
//! idle shards are not woken. The meta group accepts only one replacement for a rollup version.

use std::{
    collections::BTreeSet,
    sync::Arc,
    time::{Duration, Instant},
};

use galoo_proto::RollupId;
use galoo_storage::rollup::maintain::rebuild;
use tokio::sync::watch;
use tracing::warn;

use crate::{runtime::components, unix_ms};

components!(local: LocalNode, reads: Reads, catalog: Catalog);

/// Interval between checks of a shard, and between attempts to start a rebuild.
const ROUND: Duration = Duration::from_secs(5);
/// How long after a deletion its statement may still send further ones, for which one rebuild should suffice.
const DELETION_QUIET_MS: u64 = 30_000;

/// Runs the rebuilder until `stopped` becomes true.
pub(crate) async fn run(node: Arc<Components>, mut stopped: watch::Receiver<bool>) {
    let mut scheduler = node.local.new_scheduler(ROUND);
    loop {
        tokio::select! {
            () = tokio::time::sleep(ROUND) => {}
            _ = stopped.wait_for(|stopped| *stopped) => return,
        }
        let mut due: BTreeSet<(u64, u64)> = BTreeSet::new();
        for (shard, _) in node.local.take_due_shards(&mut scheduler) {
            // The materializer reports shards that cannot be read.
            let Ok(view) = node.reads.stale_view(shard) else { continue };
            let Ok(rollups) = rebuild::due(&view) else { continue };
            if rollups.is_empty() {
                scheduler.postpone_until_change(shard, Instant::now());
            } else {
                scheduler.reschedule_now(shard, Instant::now());
            }
            if unix_ms().abs_diff(view.deleted().millis()) < DELETION_QUIET_MS {
                continue;
            }
            due.extend(rollups.into_iter().map(|rollup| (view.state().game, rollup.0)));
        }
        for (game, rollup) in due {
            let Some(game) = node.catalog.games().into_iter().find(|record| record.id == game) else { continue };
            match node.catalog.rebuild_rollup(&game.name, RollupId(rollup)).await {
                Err(failure) if !failure.is_transient() => {
                    warn!(game = %game.name, rollup, %failure, "rollup rebuild failed; retrying");
                }
                _ => {}
            }
            if *stopped.borrow() {
                return;
            }
        }
    }
}
