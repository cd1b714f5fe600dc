//! The transaction sweeper: resolves abandoned locks that no request meets, and deletes obsolete transaction records.
//!
//! Each shard is swept by its leader. A shard without locks and records is not visited until it changes.

use std::{
    collections::{BTreeMap, BTreeSet, HashMap},
    ops::RangeInclusive,
    sync::Arc,
    time::{Duration, Instant},
};

use futures::future::join_all;
use galoo_cluster::transaction::{ABANDONED_MS, collection, has_records};
use galoo_proto::{
    ShardId,
    command::{Lock, command::Body},
    record::ShardState,
};
use tokio::sync::watch;
use tracing::{debug, warn};

use crate::{NodeError, node::DEADLINE, reads::locks::locks_in, runtime::components};

components!(local: LocalNode, clock: Clock, dispatcher: Dispatcher, reads: Reads, catalog: Catalog);

/// Interval between rounds. A lock that is seen in two rounds is abandoned.
const ROUND: Duration = Duration::from_millis(ABANDONED_MS);
/// The number of rounds between two collections of records. A collection reads every Raft group of the game, so a game
/// takes one round per two groups within these bounds. Each node's messages per second then do not grow with the game.
const COLLECTION_ROUNDS: RangeInclusive<u64> = 5..=300;

/// The pending work for the shards of one game that this node leads.
#[derive(Default)]
struct GameWork {
    abandoned: Vec<Lock>,
    with_records: Vec<ShardState>,
}

/// Runs the sweeper until `stopped` becomes true.
pub(crate) async fn run(node: Arc<Components>, mut stopped: watch::Receiver<bool>) {
    tokio::select! {
        () = sweep_rounds(&node) => {}
        _ = stopped.wait_for(|stopped| *stopped) => {}
    }
}

async fn sweep_rounds(node: &Arc<Components>) {
    let mut scheduler = node.local.new_scheduler(ROUND);
    let mut seen: HashMap<ShardId, Vec<Lock>> = HashMap::new();
    for round in 0..u64::MAX {
        tokio::time::sleep(ROUND).await;
        let (earlier, mut games) = (std::mem::take(&mut seen), BTreeMap::<u64, GameWork>::new());
        for (shard, _) in node.local.take_due_shards(&mut scheduler) {
            let Ok(view) = node.reads.stale_view(shard) else { continue };
            if !view.has_locks() && !has_records(view.state()) {
                scheduler.postpone_until_change(shard, Instant::now());
                continue;
            }
            scheduler.reschedule_now(shard, Instant::now());
            let Some(locks) = view.locks().ok().filter(|_| node.local.leads(shard)) else { continue };
            let was_seen = |lock: &&Lock| earlier.get(&shard).is_some_and(|earlier| earlier.contains(lock));
            let mut abandoned: Vec<Lock> = locks.iter().filter(was_seen).copied().collect();
            abandoned.dedup_by_key(|lock| lock.id);
            let work = games.entry(view.state().game).or_default();
            work.abandoned.extend(abandoned);
            if has_records(view.state()) {
                work.with_records.push(*view.state());
            }
            seen.insert(shard, locks);
        }
        let records = node.catalog.games();
        let sweeps = records.iter().filter_map(|game| {
            let mut work = games.remove(&game.id)?;
            let groups = node.local.router().game(&game.name)?.groups.iter().collect::<BTreeSet<_>>().len() as u64;
            if round % (groups / 2).clamp(*COLLECTION_ROUNDS.start(), *COLLECTION_ROUNDS.end()) != 0 {
                work.with_records.clear();
            }
            Some(sweep(node, &game.name, work))
        });
        for failure in join_all(sweeps.collect::<Vec<_>>()).await.into_iter().filter_map(Result::err) {
            if failure.is_transient() || matches!(failure, NodeError::OutcomeUnknown { .. }) {
                debug!(%failure, "transaction sweep failed; retrying");
            } else {
                warn!(%failure, "transaction sweep failed; retrying");
            }
        }
    }
}

async fn sweep(node: &Arc<Components>, game: &str, work: GameWork) -> Result<(), NodeError> {
    let deadline = tokio::time::Instant::now() + DEADLINE;
    let recoveries = work.abandoned.into_iter().map(|lock| node.reads.recover_lock(game, lock, deadline));
    join_all(recoveries).await.into_iter().collect::<Result<(), _>>()?;
    let Some(now) = node.clock.expiry_time() else { return Ok(()) };
    if !work.with_records.iter().any(|state| collection(state, &[], now).is_some()) {
        return Ok(());
    }
    let locks = locks_in(&node.reads.game_views(game).await?).await?;
    let commands = work.with_records.iter().filter_map(|state| {
        Some(node.dispatcher.propose(ShardId(state.shard), Body::CollectTransactions(collection(state, &locks, now)?)))
    });
    join_all(commands.collect::<Vec<_>>()).await.into_iter().try_for_each(|outcome| outcome.map(drop))
}
