//! Snapshot reads: views of several shards that show one instant. [`galoo_cluster::snapshot_read`] explains the
//! protocols.
//!
//! A read takes the cheapest way that works: a retained snapshot, then the check that involves no writer, then marks.
//! Reads that need marks run one at a time per game, and those that wait together share one snapshot.

use std::{collections::BTreeMap, sync::Arc, time::Duration};

use futures::future::{try_join, try_join_all};
use galoo_cluster::{
    snapshot_read::{is_consistent, is_single_position},
    transaction::{resolutions, unresolved},
};
use galoo_proto::{
    Hlc, ShardId, Token,
    command::{Committed, Lock},
};
use galoo_storage::view::View;
use tokio::time::{Instant, sleep, timeout, timeout_at};

use super::{
    locks::read_locks,
    shared::{GameSnapshots, Snapshot},
    views::ShardViews,
};
use crate::{NodeError, Reads, blocking, cluster::replication::DriverError, node::DEADLINE};

/// How long a read of a few shards waits for other reads, and how long it tries to take a snapshot for them.
const SHARING_WAIT_MAX: Duration = Duration::from_millis(500);
/// How long a read of events tries with only the commits paused, before it pauses all writes.
const COMMIT_PAUSE_ATTEMPTS_MAX: Duration = Duration::from_millis(500);

/// How long a read of events waits for the replacements of moved events to move too, and how often it checks. That
/// takes milliseconds, unless a node has failed.
const RETURN_WAIT_MAX: Duration = Duration::from_secs(5);
const RETURN_POLL: Duration = Duration::from_millis(5);

/// The data that a snapshot's reader needs.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Hash)]
pub enum Content {
    /// Player state, its history and leaderboards. The views may lack events of the latest transactions.
    State,
    /// Events and rollups too.
    #[default]
    All,
}

/// The conditions under which a read accepts a snapshot from before its start. By default it accepts none.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Hash)]
pub struct Staleness {
    /// The highest acceptable age.
    pub age_max: Duration,
    /// The snapshot must contain every write that was acknowledged before this time.
    pub not_before: Option<std::time::Instant>,
    /// The snapshot must contain the write with this version to the player with this token.
    pub includes: Option<(Token, Hlc)>,
}

/// The outcome of [`Reads::complete_transactions`].
pub(crate) enum Completion {
    /// Views that show every transaction completely or not at all.
    Done(Vec<View>),
    /// The views lack the home shard of a lock.
    NeedsAllShards,
    /// These transactions cannot be overlaid, and must be resolved before another attempt.
    Unresolved(Vec<(Lock, Committed)>),
}

/// Calls [`unresolved`].
pub(super) async fn unresolved_in(views: &[View]) -> Result<Option<Vec<(Lock, Committed)>>, NodeError> {
    if views.iter().any(View::has_locks) { read_locks(views, unresolved).await } else { Ok(Some(Vec::new())) }
}

/// Returns whether one of the views shows an updated event under its alias instead of its player.
async fn has_returning_events(views: &[View]) -> Result<bool, NodeError> {
    let views: Vec<View> = views.iter().filter(|view| view.may_have_returning_events()).cloned().collect();
    if views.is_empty() {
        return Ok(false);
    }
    let read = move || views.iter().map(View::has_returning_events).collect::<galoo_storage::Result<Vec<_>>>();
    Ok(blocking(read).await??.contains(&true))
}

impl Reads {
    /// Returns views of all shards of a game that show one instant between the call and its return. They contain
    /// each transaction completely or not at all, and decide by one time which cells have expired.
    pub async fn game_snapshot(self: &Arc<Self>, game: &str) -> Result<Vec<View>, NodeError> {
        self.snapshot_of(game, Content::All, Staleness::default()).await
    }

    /// Like [`Self::game_snapshot`], but for only some content, or at an earlier instant.
    pub async fn snapshot_of(
        self: &Arc<Self>,
        game: &str,
        content: Content,
        mut staleness: Staleness,
    ) -> Result<Vec<View>, NodeError> {
        // The read must have time to finish before the snapshot expires.
        staleness.age_max = staleness.age_max.min(self.local.config().read_age_max / 2);
        let deadline = Instant::now() + RETURN_WAIT_MAX;
        loop {
            let views = self.open_snapshot(game, None, content, staleness).await?;
            if content == Content::State || Instant::now() >= deadline || !has_returning_events(&views).await? {
                return Ok(self.at_common_read_time(views));
            }
            staleness.not_before = Some(std::time::Instant::now());
            sleep(RETURN_POLL).await;
        }
    }

    /// Like [`Self::game_snapshot`], for the state of the shards that own `tokens`.
    pub(crate) async fn state_snapshot(self: &Arc<Self>, game: &str, tokens: &[Token]) -> Result<Vec<View>, NodeError> {
        let views = self.open_snapshot(game, Some(tokens), Content::State, Staleness::default()).await?;
        Ok(self.at_common_read_time(views))
    }

    async fn open_snapshot(
        self: &Arc<Self>,
        game: &str,
        tokens: Option<&[Token]>,
        content: Content,
        staleness: Staleness,
    ) -> Result<Vec<View>, NodeError> {
        let began = Instant::now();
        let shared = self.shared_snapshots.enter(game, content, staleness.age_max);
        if let Some(retained) = shared.latest().filter(|latest| self.may_reuse(latest, began, staleness)) {
            metrics::counter!("galoo_snapshots_total", "by" => "reuse").increment(1);
            return Ok(retained.views.clone());
        }

        // A read of a few shards often passes the check even though the game is busy.
        if tokens.is_some() || !shared.is_busy() {
            let origin = self.snapshot_origin();
            let opened = self.open_views(game, tokens, &BTreeMap::new()).await?;
            if self.is_one_instant(&opened).await?
                && let Completion::Done(views) = self.complete_transactions(&opened.views, content).await?
            {
                metrics::counter!("galoo_snapshots_total", "by" => "check").increment(1);
                if !staleness.age_max.is_zero() {
                    shared.publish(Snapshot::new(origin, &opened.views, views.clone()).await?);
                }
                return Ok(views);
            }
            if tokens.is_none() {
                shared.note_busy();
            }
        }

        // A snapshot that began after this read did is recent enough to share.
        let permit = timeout_at(began + DEADLINE, shared.acquire_permit());
        let _permit = match tokens {
            // The reads ahead may be waiting for a group that this one does not need.
            Some(_) => timeout(SHARING_WAIT_MAX, permit).await.ok().and_then(Result::ok),
            None => Some(permit.await.map_err(|_| self.queue_timeout(game))?),
        };
        let is_usable = |latest: &Arc<Snapshot>| latest.began() > began || self.may_reuse(latest, began, staleness);
        if let Some(latest) = shared.latest().filter(is_usable) {
            metrics::counter!("galoo_snapshots_total", "by" => "reuse").increment(1);
            return Ok(latest.views.clone());
        }

        // A snapshot of the whole game also serves the reads that are waiting. It is given up if it takes long, because
        // an unrelated shard may be unavailable.
        let is_widened = tokens.is_some() && shared.has_waiting_reads();
        let tokens = tokens.map(<[Token]>::to_vec);
        let reads = self.clone();
        let game = game.to_owned();
        let shared = Arc::clone(&shared);
        self.run_on_request_threads(async move {
            let open_and_publish = || async {
                let origin = reads.snapshot_origin();
                let (captured, views) = reads.open_under_writes(&game, None, content, &shared, began).await?;
                shared.publish(Snapshot::new(origin, &captured, views.clone()).await?);
                Ok(views)
            };
            let Some(tokens) = tokens else { return open_and_publish().await };
            if is_widened && let Ok(Ok(views)) = timeout(SHARING_WAIT_MAX, open_and_publish()).await {
                return Ok(views);
            }
            Ok(reads.open_under_writes(&game, Some(&tokens), content, &shared, began).await?.1)
        })
        .await
    }

    fn queue_timeout(&self, game: &str) -> NodeError {
        let router = self.local.router();
        let first = router.game(game).and_then(|game| game.shards.iter().next());
        let reason = DriverError::NotReady("earlier consistent reads of its game have not finished");
        NodeError::Unavailable { shard: first.map_or(ShardId(0), |(shard, _)| shard), reason }
    }

    /// Opens a snapshot of a game that is being written. Returns its views before and after the overlay of
    /// transactions.
    async fn open_under_writes(
        self: &Arc<Self>,
        game: &str,
        mut tokens: Option<&[Token]>,
        content: Content,
        shared: &GameSnapshots,
        began: Instant,
    ) -> Result<(Vec<View>, Vec<View>), NodeError> {
        loop {
            let captured = self.open_marked_views(game, tokens, began).await?;
            match self.complete_transactions(&captured, content).await? {
                Completion::Done(views) => return Ok((captured, views)),
                Completion::NeedsAllShards => tokens = None,
                Completion::Unresolved(locks) => {
                    drop(captured);
                    let opened = async {
                        let without_commits = self.open_views_without_commits(game, locks, began);
                        if let Ok(opened) = timeout(COMMIT_PAUSE_ATTEMPTS_MAX, without_commits).await {
                            return opened;
                        }
                        // Over slow links, the holds use up their share of time before the pause has taken effect.
                        let views = self.open_views_under_pause(game, None, began + DEADLINE).await?.0.views;
                        Ok((views.clone(), views))
                    };
                    return shared.in_pause_schedule(opened).await;
                }
            }
        }
    }

    /// Returns whether no group has made anything visible since its view was opened.
    async fn is_one_instant(self: &Arc<Self>, opened: &ShardViews) -> Result<bool, NodeError> {
        Ok(is_single_position(&opened.positions)
            || is_consistent(&opened.positions, &self.read_indexes(&opened.groups(), None).await?))
    }

    /// Overlays the committed transactions that are still locked in views of one instant.
    pub(super) async fn complete_transactions(
        &self,
        views: &[View],
        content: Content,
    ) -> Result<Completion, NodeError> {
        let Some(locks) = unresolved_in(views).await? else { return Ok(Completion::NeedsAllShards) };
        if locks.is_empty() {
            return Ok(Completion::Done(views.to_vec()));
        }

        // A remote shard is overlaid where it is, because queries also run there.
        let mut by_snapshot: BTreeMap<_, Vec<_>> = BTreeMap::new();
        for view in views {
            let served = view.remote_location().map(|location| (location.node, location.snapshot_id));
            by_snapshot.entry(served).or_default().push((view.clone(), resolutions(view, &locks)));
        }
        let local = by_snapshot.remove(&None).unwrap_or_default();
        let local = async {
            let resolve = move || local.iter().map(|(view, resolutions)| view.with_resolved(resolutions)).collect();
            let resolved: galoo_storage::Result<Vec<_>> = blocking(resolve).await?;
            Ok(resolved?)
        };
        let remote = try_join_all(by_snapshot.into_values().map(|views| self.resolve_in_remote_views(views)));
        let (local, remote) = try_join(local, remote).await?;

        let (mut views, omissions): (Vec<_>, Vec<bool>) = local.into_iter().chain(remote.into_iter().flatten()).unzip();
        if content == Content::All && omissions.contains(&true) {
            return Ok(Completion::Unresolved(locks));
        }
        views.sort_by_key(|view| view.range().start);
        Ok(Completion::Done(views))
    }

    /// Runs work that holds or pauses groups. The caller may be a query, whose threads can be busy or throttled.
    pub(super) async fn run_on_request_threads<T: Send + 'static>(
        &self,
        work: impl Future<Output = Result<T, NodeError>> + Send + 'static,
    ) -> Result<T, NodeError> {
        self.local.runtime().spawn(work).await?
    }
}
