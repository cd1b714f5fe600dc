//! Deletes the checkpoints, dead letters and history of dropped pipes, including those of dropped games.
//!
//! Each node searches its own replicas of the system shards that it leads. Pipe ids are never reused, so even a stale
//! copy of the declarations shows for certain that a pipe was dropped.

use std::{collections::BTreeSet, sync::Arc, time::Duration};

use galoo_node::{Node, NodeError};
use galoo_proto::{ShardId, Token, topic::SYSTEM_GAME};
use tokio::time::{Instant, sleep};
use tracing::debug;

use crate::{checkpoint, error::blocking};

/// Interval between looks at the declarations, and the time that a dropped pipe's last writes get to land.
const ROUND: Duration = Duration::from_secs(1);
/// Interval between searches while nothing changes. They find rows that a delayed write created again.
const SEARCH_INTERVAL: Duration = Duration::from_secs(600);
/// Rows per read.
const PAGE_ROWS: usize = 1_000;

/// Runs until it is cancelled.
pub(crate) async fn run(node: Arc<Node>) {
    let mut searched = None;
    let mut searched_at = Instant::now();
    loop {
        let meta = node.meta();
        let pipes: BTreeSet<u64> = meta.pipes().map(|pipe| pipe.id).collect();
        // The next id reveals a pipe that was created and dropped between two rounds.
        let next_id = (searched.as_ref().map_or(1, |(_, _, next_id)| *next_id)..).find(|id| !meta.knows_stream_id(*id));
        let system = node.local().router().game(SYSTEM_GAME).cloned();
        let shards = system.iter().flat_map(|game| game.shards.iter()).map(|(shard, _)| shard);
        let seen = (pipes, shards.filter(|shard| node.local().leads(*shard)).collect::<Vec<_>>(), next_id.unwrap_or(1));
        drop(meta);
        sleep(ROUND).await;
        if searched.as_ref() == Some(&seen) && searched_at.elapsed() < SEARCH_INTERVAL {
            continue;
        }
        let (pipes, shards, next_id) = &seen;
        match remove(&node, shards, |id| id < *next_id && !pipes.contains(&id)).await {
            Ok(()) => (searched, searched_at) = (Some(seen), Instant::now()),
            Err(error) => debug!(%error, "cannot delete the data of dropped pipes yet"),
        }
    }
}

async fn remove(node: &Arc<Node>, shards: &[ShardId], is_dropped: impl Fn(u64) -> bool) -> Result<(), NodeError> {
    for shard in shards {
        let mut next = node.local().range(*shard).map(|range| Token(range.start));
        while let Some(from) = next {
            let view = node.reads().stale_view(*shard)?;
            let page =
                blocking(move || Ok::<_, NodeError>(view.family_page(checkpoint::FAMILY, from, PAGE_ROWS)?)).await?;
            next = page.next;
            let rows: BTreeSet<String> = page.cells.into_iter().map(|(row, _)| row).collect();
            for row in rows {
                if checkpoint::pipe_of(&row).is_some_and(&is_dropped) {
                    node.writes().forget_player(SYSTEM_GAME, &row).await?;
                }
            }
        }
    }
    Ok(())
}
