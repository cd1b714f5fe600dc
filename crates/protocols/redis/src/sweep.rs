//! Deletes expired collections in the background. Reads already ignore them, and strings have a TTL of their own.
//!
//! Each node scans the headers of the shards that it leads. It skips a shard that has not changed since its last scan
//! and has no key that is due, so an idle shard costs no reads and is not woken.

use std::{collections::HashMap, sync::Arc, time::Duration};

use bytes::Bytes;
use galoo_node::blocking;
use galoo_proto::{ShardId, Token};
use tokio::time::{Instant, sleep};

use crate::{
    command::{Command, Keys},
    executor::Executor,
    keyspace::in_steps,
    reply::{Error, Reply},
    store::layout::{self, HEADERS, Header},
};

const INTERVAL: Duration = Duration::from_secs(2);
const PAGE_PLAYERS_MAX: usize = 1_000;
/// The sweep pauses this many times as long as it has scanned.
const PAUSE_FACTOR: u32 = 50;
/// Time after which an unchanged shard is scanned again for keys whose deletion was rejected.
const REJECTED_RETRY_MS: u64 = 60_000;

/// Deletes the keys that are still expired when it runs.
const PURGE: Command = Command::write("purge", -2, Keys::ALL, |context, args| {
    args[1..].iter().try_for_each(|key| context.purge(key)).map(|()| Reply::Integer(0))
});

/// The result of a shard's last scan.
struct Scanned {
    /// The time of the shard's last change of cells before the scan.
    state_hlc: u64,
    /// The earliest expiry time among the remaining keys.
    due_ms: u64,
}

/// Sweeps until it is cancelled.
pub(crate) async fn run(executor: Arc<Executor>) {
    let (node, mut scanned) = (&executor.database.node, HashMap::<ShardId, Scanned>::new());
    loop {
        sleep(INTERVAL).await;
        let Some(game) = node.local().router().game(&executor.database.game).cloned() else { continue };
        let led: HashMap<_, _> = game.shards.iter().filter(|(shard, _)| node.local().leads(*shard)).collect();
        scanned.retain(|shard, _| led.contains_key(shard));
        for (shard, range) in led {
            let Ok(state_hlc) = node.reads().stale_view(shard).map(|view| view.state().state_hlc) else { continue };
            if scanned
                .get(&shard)
                .is_some_and(|last| last.state_hlc == state_hlc && last.due_ms > node.clock().expiry_time_ms())
            {
                continue;
            }
            match sweep(&executor, shard, Token(range.start)).await {
                Ok(due_ms) => drop(scanned.insert(shard, Scanned { state_hlc, due_ms })),
                Err(error) => tracing::debug!(%shard, %error, "sweep of expired Redis keys failed"),
            }
        }
    }
}

/// Deletes a shard's expired keys, and returns the earliest expiry time of the others.
async fn sweep(executor: &Arc<Executor>, shard: ShardId, start: Token) -> Result<u64, Error> {
    let (node, mut next, mut due_ms) = (&executor.database.node, Some(start), u64::MAX);
    while let Some(from) = next {
        let (began, view) = (Instant::now(), node.reads().stale_view(shard)?);
        let page = blocking(move || view.family_page(HEADERS, from, PAGE_PLAYERS_MAX)).await;
        let page = page.map_err(Error::new)?.map_err(Error::new)?;
        let pause = began.elapsed() * PAUSE_FACTOR;
        let now_ms = node.clock().expiry_time_ms();
        let mut expired = Vec::new();
        for (_, cell) in page.cells.iter().filter(|(_, cell)| cell.expires_ms == 0) {
            match Header::of(cell).ok().and_then(|header| header.expires_ms) {
                Some(expires_ms) if expires_ms <= now_ms => expired.extend(layout::key_of_header(&cell.qualifier)),
                Some(expires_ms) => due_ms = due_ms.min(expires_ms),
                None => {}
            }
        }
        expired.sort_unstable();
        for keys in expired.chunk_by(|(first, _), (second, _)| first == second) {
            let count = purge(executor, keys.iter().map(|(_, key)| key.clone()).collect(), keys[0].0).await?;
            metrics::counter!("galoo_redis_keys_swept_total").increment(count);
            // A shard whose time lags this node's has kept the keys, so check it again.
            due_ms = if count > 0 { 0 } else { due_ms.min(now_ms + REJECTED_RETRY_MS) };
        }
        sleep(pause).await;
        next = page.next;
    }
    Ok(due_ms)
}

/// Deletes expired keys, and returns the number that were not rejected.
///
/// An invariant can reject one key, and a limit can reject a group of large ones. Neither must keep the others.
async fn purge(executor: &Arc<Executor>, keys: Vec<Bytes>, database: u8) -> Result<u64, Error> {
    let is_rejection = |error: &Error| error.to_string().starts_with("ERR ");
    match in_steps(executor, &PURGE, keys.clone(), database).await {
        Ok(_) => return Ok(keys.len() as u64),
        Err(error) if is_rejection(&error) => {}
        Err(error) => return Err(error),
    }
    let mut count = 0;
    for key in keys {
        match in_steps(executor, &PURGE, vec![key], database).await {
            Ok(_) => count += 1,
            Err(error) if is_rejection(&error) => tracing::debug!(%error, "cannot delete an expired Redis key"),
            Err(error) => return Err(error),
        }
    }
    Ok(count)
}
