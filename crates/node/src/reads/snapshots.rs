//! The reader's side of a snapshot read: opens views of several shards that show one instant.
//! [`galoo_cluster::snapshot_read`] explains the protocol.
//!
//! The first attempt pauses nothing, so a game without concurrent writes costs one more round trip. Reads that need a
//! pause run one at a time per game, and those that wait together share one snapshot.

use std::{
    collections::{BTreeMap, BTreeSet, HashMap},
    sync::{Arc, Mutex, MutexGuard},
    time::Duration,
};

use futures::future::{join_all, try_join_all};
use galoo_cluster::{
    snapshot_read::{PAUSE_MS_MAX, is_consistent, is_single_position},
    transaction::{Resolver, unresolved},
};
use galoo_consensus::GroupId;
use galoo_proto::{
    Hlc, NodeId, ShardId, Token,
    command::{Committed, Lock},
    peer::{ReadIndexesRequest, ResumeWritesRequest},
};
use galoo_storage::view::View;
use tokio::time::Instant;

use super::{locks::read_locks, views::ShardViews};
use crate::{NodeError, Reads, dispatcher::forward::Leader, node::DEADLINE, replication::DriverError};

/// The timeout of a read's first write pause. It doubles with each retry, up to [`PAUSE_MS_MAX`].
const FIRST_PAUSE: Duration = Duration::from_millis(250);
/// Each pause uses up this multiple of its duration from the game's schedule, so this node's reads pause the game's
/// writes for at most a fifth of the time.
const SCHEDULE_FACTOR: u32 = 5;
/// How far the schedule may run ahead before reads wait, so that a few queries in a row are not delayed.
const SCHEDULE_BURST: Duration = Duration::from_secs(1);
/// The longest wait between two pauses.
const GAP_MAX: Duration = Duration::from_millis(250);

/// The pause schedule of each game that has been read recently.
#[derive(Default)]
pub(crate) struct PauseSchedules(Mutex<HashMap<String, GameSchedule>>);

struct GameSchedule {
    /// The time up to which earlier pauses have used the schedule.
    used_until: Instant,
    /// The number of reads that hold or await `lock`.
    readers: usize,
    /// Held by the read that may pause the writes.
    lock: Arc<tokio::sync::Mutex<()>>,
    /// The latest snapshot of the whole game and the time at which its read began, while other reads wait.
    latest: Option<(Instant, Vec<View>)>,
}

/// A read's position in a game's queue.
struct QueuedRead<'a> {
    schedule: &'a PauseSchedules,
    game: &'a str,
}

impl PauseSchedules {
    fn lock(&self) -> MutexGuard<'_, HashMap<String, GameSchedule>> {
        self.0.lock().expect("pause schedule lock poisoned")
    }

    fn enter<'a>(&'a self, game: &'a str) -> QueuedRead<'a> {
        let mut games = self.lock();
        let now = Instant::now();
        games.retain(|_, schedule| schedule.readers > 0 || schedule.used_until > now);
        let new = || GameSchedule { used_until: now, readers: 0, lock: Arc::default(), latest: None };
        games.entry(game.to_owned()).or_insert_with(new).readers += 1;
        QueuedRead { schedule: self, game }
    }
}

impl QueuedRead<'_> {
    fn with<T>(&self, access: impl FnOnce(&mut GameSchedule) -> T) -> T {
        access(self.schedule.lock().get_mut(self.game).expect("a game with readers is retained"))
    }
}

impl Drop for QueuedRead<'_> {
    fn drop(&mut self) {
        self.with(|schedule| {
            schedule.readers -= 1;
            if schedule.readers == 0 {
                // Views pin an engine snapshot.
                schedule.latest = None;
            }
        });
    }
}

/// A write pause that this node has requested. Dropping it resumes the writes.
pub(super) struct WritePause {
    reads: Arc<Reads>,
    id: u64,
    timeout: Duration,
    /// The nodes that received the pause request.
    leaders: BTreeSet<NodeId>,
}

impl WritePause {
    /// Resumes the writes, and makes every reachable node timestamp them above `closed`. Returns the groups that were
    /// paused on their leader until then.
    pub(super) async fn close_at(mut self, closed: Hlc) -> BTreeSet<GroupId> {
        let request = ResumeWritesRequest { pause: self.id, closed_hlc: closed.0 };
        // Followers are included, because one of them may become the leader.
        let peers = self.reads.local.transport().peers();
        let remote = join_all(peers.iter().map(|peer| peer.resume_writes(request)));
        let local = self.reads.dispatcher.resume_writes(request);
        let responses = remote.await.into_iter().flatten().chain([local]);
        self.leaders.clear();
        responses.flat_map(|response| response.groups).map(GroupId).collect()
    }
}

impl Drop for WritePause {
    fn drop(&mut self) {
        let request = ResumeWritesRequest { pause: self.id, closed_hlc: 0 };
        for leader in &self.leaders {
            match self.reads.local.transport().peer(*leader) {
                // If this request is lost, the pause expires.
                Some(peer) => drop(tokio::spawn(async move { peer.resume_writes(request).await })),
                None => drop(self.reads.dispatcher.resume_writes(request)),
            }
        }
    }
}

/// Calls [`unresolved`].
async fn unresolved_in(views: &[View]) -> Result<Option<Vec<(Lock, Committed)>>, NodeError> {
    if views.iter().any(View::has_locks) { read_locks(views, unresolved).await } else { Ok(Some(Vec::new())) }
}

impl Reads {
    /// Returns views of all shards of a game that show one instant between the call and its return. They contain
    /// each transaction completely or not at all.
    ///
    /// While a node of cluster version 1 is a member, each view is only linearizable on its own.
    pub async fn game_snapshot(self: &Arc<Self>, game: &str) -> Result<Vec<View>, NodeError> {
        self.open_consistent_views(game, None).await
    }

    /// Like [`Self::game_snapshot`], restricted to the shards that own `tokens` if they are given.
    pub(crate) async fn open_consistent_views(
        self: &Arc<Self>,
        game: &str,
        tokens: Option<&[Token]>,
    ) -> Result<Vec<View>, NodeError> {
        // First try without a pause. The views show one instant if no group has committed more since they were opened.
        let began = Instant::now();
        let opened = self.open_views(game, tokens, &BTreeMap::new()).await?;
        let groups = opened.groups();
        let is_one_instant = is_single_position(&opened.positions)
            || !self.can_verify(&opened)
            || is_consistent(&opened.positions, &self.read_indexes(&groups, None).await?);
        if is_one_instant && unresolved_in(&opened.views).await?.is_some_and(|locks| locks.is_empty()) {
            return Ok(opened.views);
        }
        drop(opened);

        // The writes must be paused. A snapshot that began after this read did is recent enough to share.
        let queued = self.pause_schedules.enter(game);
        let _guard = queued.with(|schedule| schedule.lock.clone()).lock_owned().await;
        if let Some((_, views)) = queued.with(|schedule| schedule.latest.clone().filter(|(since, _)| *since > began)) {
            return Ok(views);
        }

        // Wait if earlier pauses have used up the schedule, so that reads cannot starve the writes.
        let used_until = queued.with(|schedule| schedule.used_until);
        if let Some(gap) = used_until.saturating_duration_since(Instant::now()).checked_sub(SCHEDULE_BURST) {
            tokio::time::sleep(gap).await;
        }

        // A snapshot of the whole game also serves the reads that are waiting.
        let since = Instant::now();
        let tokens = tokens.filter(|_| queued.with(|schedule| schedule.readers == 1));
        let reads = self.clone();
        let name = game.to_owned();
        let owned = tokens.map(<[Token]>::to_vec);
        let paused = self.run_on_request_threads(async move {
            Ok(reads.open_views_under_pause(&name, owned.as_deref(), groups, began + DEADLINE).await?.0.views)
        });
        let views = paused.await;

        // A failed attempt paused the writes too, so it is charged before its error is returned.
        let used_until = used_until.max(since) + SCHEDULE_FACTOR * since.elapsed();
        queued.with(|schedule| schedule.used_until = used_until.min(Instant::now() + SCHEDULE_BURST + GAP_MAX));

        let views = views?;
        if tokens.is_none() {
            queued.with(|schedule| schedule.latest = Some((since, views.clone())));
        }
        Ok(views)
    }

    /// Runs work that holds a write pause. The caller may be a query, whose threads can be busy or throttled.
    pub(super) async fn run_on_request_threads<T: Send + 'static>(
        &self,
        work: impl Future<Output = Result<T, NodeError>> + Send + 'static,
    ) -> Result<T, NodeError> {
        self.local.runtime().spawn(work).await.map_err(|_| NodeError::Stopping)?
    }

    /// Returns whether the nodes support the check of `opened`. A node of cluster version 1 cannot pause writes.
    pub(super) fn can_verify(&self, opened: &ShardViews) -> bool {
        opened.positions.len() == opened.views.len() && !self.clock.has_old_peer()
    }

    /// Pauses the writes of `groups`, which the shards were last seen in, until a consistent snapshot is open.
    pub(super) async fn open_views_under_pause(
        self: &Arc<Self>,
        game: &str,
        mut tokens: Option<&[Token]>,
        mut groups: BTreeSet<GroupId>,
        deadline: Instant,
    ) -> Result<(ShardViews, WritePause), NodeError> {
        let mut timeout = FIRST_PAUSE;
        metrics::counter!("galoo_snapshot_write_pauses_total").increment(1);
        while Instant::now() < deadline {
            let expires = Instant::now() + timeout;
            let id = rand::random_range(1..=u64::MAX);
            let mut pause = WritePause { reads: self.clone(), id, timeout, leaders: BTreeSet::new() };
            let mut indexes = self.read_indexes(&groups, Some(&mut pause)).await?;
            // Each failed check means that commands from before the pause have committed, so few rounds are needed.
            while Instant::now() < expires {
                let opened = self.open_views(game, tokens, &indexes).await?;
                groups = opened.groups();
                indexes = self.read_indexes(&groups, Some(&mut pause)).await?;
                if !is_consistent(&opened.positions, &indexes) && self.can_verify(&opened) {
                    continue;
                }
                match unresolved_in(&opened.views).await? {
                    Some(locks) if locks.is_empty() => return Ok((opened, pause)),
                    // The pause lets these commands through, and keeps further transactions from committing.
                    Some(locks) => {
                        let resolvers = locks.into_iter().map(|(lock, record)| Resolver::of_committed(lock, record));
                        try_join_all(resolvers.map(|resolver| self.run_resolver(game, resolver, deadline))).await?;
                        indexes.clear();
                    }

                    // These shards do not suffice to resolve a lock, so read the whole game.
                    None => tokens = None,
                }
            }

            // The pause has expired. Let the writes proceed before a longer attempt.
            drop(pause);
            tokio::time::sleep(GAP_MAX).await;
            timeout = (2 * timeout).min(Duration::from_millis(PAUSE_MS_MAX));
        }
        let reason = DriverError::NotReady("its replicas lag too far behind the writes for a consistent read");
        Err(NodeError::Unavailable { shard: ShardId(groups.first().map_or(0, |group| group.0)), reason })
    }

    /// Returns the read index of each group, with one request per leader. A group that no longer exists is omitted.
    pub(super) async fn read_indexes(
        self: &Arc<Self>,
        groups: &BTreeSet<GroupId>,
        mut pause: Option<&mut WritePause>,
    ) -> Result<BTreeMap<GroupId, u64>, NodeError> {
        let mut by_leader: BTreeMap<NodeId, Vec<u64>> = BTreeMap::new();
        for group in groups {
            match self.dispatcher.find_leader(*group, 0) {
                Leader::Local => by_leader.entry(self.local.identity().node()).or_default().push(group.0),
                Leader::Remote(peer) => by_leader.entry(peer.id()).or_default().push(group.0),
                Leader::Unknown(_) => {}
            }
        }

        let mut template = ReadIndexesRequest::default();
        if let Some(pause) = &mut pause {
            // Record the leaders before sending, so that a cancelled read still resumes their writes.
            pause.leaders.extend(by_leader.keys());
            template.pause = pause.id;
            template.pause_timeout_ms = pause.timeout.as_millis().try_into().unwrap_or(u32::MAX);
        }

        let requests = by_leader.into_iter().map(|(leader, groups)| {
            let request = ReadIndexesRequest { groups, ..template.clone() };
            async move {
                match self.local.transport().peer(leader) {
                    Some(peer) => peer.read_indexes(request).await.unwrap_or_default(),
                    None => self.dispatcher.own_read_indexes(request).await,
                }
            }
        });
        let responses = join_all(requests).await.into_iter().flat_map(|response| response.indexes);
        let mut indexes: BTreeMap<_, _> = responses.map(|found| (GroupId(found.group), found.index)).collect();

        // A single request finds the new leader, or waits for an election.
        let missing = groups.iter().filter(|group| !indexes.contains_key(group));
        let barriers =
            try_join_all(missing.map(|group| self.dispatcher.read_index(ShardId(group.0))).collect::<Vec<_>>()).await?;
        indexes.extend(barriers.into_iter().map(|barrier| (barrier.group, barrier.index)));
        Ok(indexes)
    }
}
