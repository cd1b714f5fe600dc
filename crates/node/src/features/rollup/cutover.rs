//! Rollup cutover: ends a rollup version that `ALTER ROLLUP` replaced, once the new version is backfilled.
//!
//! The leader of the game's shard with the lowest tokens does this for the whole game. It also replaces the rollups of
//! the game metrics after a change of the entity kinds, which may have to wait for such a cutover.

use std::{sync::Arc, time::Duration};

use tokio::sync::watch;
use tracing::warn;

use crate::runtime::components;

components!(catalog: Catalog);

/// Interval between checks of the versions whose replacements are being backfilled.
const ROUND: Duration = Duration::from_secs(1);
/// One round in this many also checks ended versions, which are dropped when their last bucket expires.
const ENDED_ROUNDS: u64 = 60;

/// Runs cutovers until `stopped` becomes true.
pub(crate) async fn run(node: Arc<Components>, mut stopped: watch::Receiver<bool>) {
    for round in 0_u64.. {
        tokio::select! {
            () = tokio::time::sleep(ROUND) => {}
            _ = stopped.wait_for(|stopped| *stopped) => return,
        }
        for (game, next) in node.catalog.rollups_to_refilter() {
            match node.catalog.refilter_rollup(&game, next).await {
                Err(failure) if !failure.is_transient() => {
                    warn!(game, %failure, "rollup rebuild after a change of the entity kinds failed; retrying");
                }
                _ => {}
            }
        }
        for game in node.catalog.replaced_rollups(round % ENDED_ROUNDS == 0) {
            match node.catalog.end_rollups(&game).await {
                Err(failure) if !failure.is_transient() => {
                    warn!(game, %failure, "rollup cutover failed; retrying");
                }
                _ => {}
            }
        }
    }
}
