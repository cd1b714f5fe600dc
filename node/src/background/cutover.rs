//! Ends rollups whose place `ALTER ROLLUP` gave to others, once these are filled. The leader of a game's first shard does it for all.

use std::{sync::Arc, time::Duration};

use tokio::sync::watch;
use tracing::warn;

use crate::Node;

/// Between two looks at those whose successors are being filled.
const ROUND: Duration = Duration::from_secs(1);
/// One in so many looks is at those too that have ended: they go when the last of their buckets does.
const ENDED_ROUNDS: u64 = 60;

/// Works until `stopped` resolves.
pub async fn run(node: Arc<Node>, mut stopped: watch::Receiver<bool>) {
    for round in 0_u64.. {
        tokio::select! {
            () = tokio::time::sleep(ROUND) => {}
            _ = stopped.wait_for(|stopped| *stopped) => return,
        }
        for game in node.replaced_rollups(round % ENDED_ROUNDS == 0) {
            match node.end_rollups(&game).await {
                Err(failure) if !failure.is_transient() => {
                    warn!(game, %failure, "rollup cutover failed; retrying");
                }
                _ => {}
            }
        }
    }
}
