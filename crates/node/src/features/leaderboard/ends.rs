//! Stores the [end events](galoo_storage::leaderboard::ending) of leaderboard periods, and drops the periods that have
//! outlived them.
//!
//! The leader of the shard that holds a game's end events does this for the whole game. It contacts the shards only
//! after a period has ended, so an idle game stays idle. A restored game waits until its retention is resumed, because
//! its sinks are paused and a copy must not announce results of its own accord.

use std::{
    collections::{HashMap, HashSet},
    sync::Arc,
    time::Duration,
};

use futures::{
    StreamExt, TryStreamExt,
    future::BoxFuture,
    stream::{self, FuturesUnordered},
};
use galoo_cluster::meta::MetaState;
use galoo_proto::{
    GameId, Hlc, ShardId, Token,
    command::{MaintainLeaderboard, command::Body},
    leaderboard::END_EVENT_PLAYER,
    meta::GameRecord,
};
use galoo_storage::{leaderboard::ending::plan, view::View};
use tokio::{
    sync::watch,
    time::{MissedTickBehavior, interval},
};
use tracing::warn;

use crate::{NodeError, blocking, runtime::components};

components!(local: LocalNode, clock: Clock, dispatcher: Dispatcher, reads: Reads);

/// Interval between checks for periods that have ended.
const ROUND: Duration = Duration::from_millis(250);
/// Maximum concurrent commands for one game.
const PROPOSALS_MAX: usize = 64;

/// The periods of one leaderboard that determine its work.
#[derive(Clone, Copy, PartialEq, Eq)]
struct CurrentPeriod {
    leaderboard: u64,
    /// The start of the current period in Unix milliseconds. Before the first season, it is 0.
    start_ms: u64,
    /// The current period by the time for retention, which can lag.
    for_retention: Option<u64>,
}

/// A game, and the periods for which it was visited if no work is left in them.
type Visited = (GameId, Option<Vec<CurrentPeriod>>);

/// Runs until `stopped` becomes true.
pub(crate) async fn run(node: Arc<Components>, mut stopped: watch::Receiver<bool>) {
    let mut rounds = interval(ROUND);
    rounds.set_missed_tick_behavior(MissedTickBehavior::Delay);
    // For each game, the periods in which nothing is left to do.
    let mut completed: HashMap<GameId, Vec<CurrentPeriod>> = HashMap::new();
    // The visits run concurrently, so that an unavailable shard delays only its own game.
    let mut visits: FuturesUnordered<BoxFuture<'static, Visited>> = FuturesUnordered::new();
    let mut visiting: HashSet<GameId> = HashSet::new();
    loop {
        tokio::select! {
            _ = rounds.tick() => {
                let meta = node.local.meta();
                completed.retain(|id, _| meta.leaderboards(*id).is_some());
                for game in meta.games() {
                    let id = GameId(game.id);
                    let Some(periods) = current_periods(&node, &meta, game) else { continue };
                    if completed.get(&id) != Some(&periods) && visiting.insert(id) {
                        visits.push(Box::pin(visit(node.clone(), id, game.name.clone(), periods)));
                    }
                }
            }
            Some((id, periods)) = visits.next() => {
                visiting.remove(&id);
                if let Some(periods) = periods {
                    completed.insert(id, periods);
                }
            }
            _ = stopped.wait_for(|stopped| *stopped) => return,
        }
    }
}

/// Returns the current period of each leaderboard with end events, unless this node has no such work for the game.
fn current_periods(node: &Components, meta: &MetaState, game: &GameRecord) -> Option<Vec<CurrentPeriod>> {
    let id = GameId(game.id);
    let boards = &meta.leaderboards(id)?.leaderboards;
    if !boards.iter().any(|board| board.end_events) {
        return None;
    }
    let (home, _) = node.local.router().game(&game.name)?.shards.find(Token::of(END_EVENT_PLAYER));
    if !node.local.leads(home) || meta.is_retention_paused(id) {
        return None;
    }

    let now_ms = node.clock.now().millis().cast_signed();
    let expiry_time = node.clock.expiry_time();
    let periods = boards.iter().filter(|board| board.end_events).map(|board| {
        let period_ms = board.period_at(now_ms).and_then(|period| board.period_ms(period));
        CurrentPeriod {
            leaderboard: board.id,
            start_ms: period_ms.map_or(0, |period_ms| period_ms.start.cast_unsigned()),
            for_retention: expiry_time.and_then(|time| board.period_at(time.millis().cast_signed())),
        }
    });
    Some(periods.collect())
}

async fn visit(node: Arc<Components>, id: GameId, game: String, periods: Vec<CurrentPeriod>) -> Visited {
    let latest_start_ms = periods.iter().map(|period| period.start_ms).max().unwrap_or(0);
    match propose_steps(&node, id, &game, Hlc::from_millis(latest_start_ms)).await {
        Ok(is_complete) => (id, is_complete.then_some(periods)),
        Err(failure) => {
            if !failure.is_transient() {
                warn!(%game, %failure, "failed to end a leaderboard period; retrying");
            }
            (id, None)
        }
    }
}

/// Closes the time `closed` on all shards, and proposes the steps that are due. Returns whether no work was left.
async fn propose_steps(node: &Arc<Components>, id: GameId, game: &str, closed: Hlc) -> Result<bool, NodeError> {
    let views: Arc<[View]> = node.reads.game_views_closed_at(game, closed).await?.into();
    // A restore may have put another game under this name.
    if views.iter().any(|view| view.state().game != id.0) {
        return Ok(false);
    }
    let now = node.clock.now();
    let expiry_time = node.clock.expiry_time();
    let planned = blocking(move || plan(&views, now, expiry_time)).await??;

    // A shard ignores a step that is outdated or meets a merge, so only a later visit can confirm that the work is
    // done.
    let is_complete = planned.steps.is_empty() && !planned.is_waiting;
    let proposals: Vec<_> = planned.steps.into_iter().map(|(shard, step)| propose(node.clone(), shard, step)).collect();
    stream::iter(proposals).buffer_unordered(PROPOSALS_MAX).try_collect::<()>().await?;
    Ok(is_complete)
}

async fn propose(node: Arc<Components>, shard: ShardId, step: MaintainLeaderboard) -> Result<(), NodeError> {
    node.dispatcher.propose(shard, Body::MaintainLeaderboard(step)).await.map(drop)
}
