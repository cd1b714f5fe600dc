//! The reader's side of read indexes and write pauses. [`galoo_cluster::snapshot_read`] explains when a read needs them.

use std::{
    collections::{BTreeMap, BTreeSet},
    sync::Arc,
    time::Duration,
};

use futures::future::{join_all, try_join_all};
use galoo_cluster::{
    snapshot_read::{PAUSE_MS_MAX, PauseScope, is_consistent},
    transaction::Resolver,
};
use galoo_consensus::GroupId;
use galoo_proto::{
    NodeId, ShardId, Token,
    command::{Committed, Lock},
    peer::{ReadIndexesRequest, ResumeWritesRequest},
};
use galoo_storage::view::View;
use tokio::time::Instant;

use super::{
    shared::GAP_MAX,
    snapshots::{Completion, Content, unresolved_in},
    views::{ShardViews, shards_of},
};
use crate::{NodeError, Reads, cluster::replication::DriverError, dispatcher::forward::Leader, node::DEADLINE};

/// The timeout of a read's first write pause. It doubles with each retry, up to [`PAUSE_MS_MAX`].
const FIRST_PAUSE: Duration = Duration::from_millis(250);

/// A write pause that this node has requested. Dropping it resumes the writes.
pub(crate) struct WritePause {
    reads: Arc<Reads>,
    id: u64,
    scope: PauseScope,
    timeout: Duration,
    /// The nodes that received the pause request.
    leaders: BTreeSet<NodeId>,
}

impl WritePause {
    fn new(reads: &Arc<Reads>, scope: PauseScope, timeout: Duration) -> Self {
        Self { reads: reads.clone(), id: rand::random_range(1..=u64::MAX), scope, timeout, leaders: BTreeSet::new() }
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

impl Reads {
    async fn groups_of(&self, game: &str, tokens: Option<&[Token]>) -> Result<BTreeSet<GroupId>, NodeError> {
        Ok(shards_of(&*self.dispatcher.game(game).await?, tokens)
            .into_iter()
            .map(|shard| self.local.group(shard))
            .collect())
    }

    async fn resolve_committed(
        self: &Arc<Self>,
        game: &str,
        locks: Vec<(Lock, Committed)>,
        deadline: Instant,
    ) -> Result<(), NodeError> {
        let resolvers = locks.into_iter().map(|(lock, record)| Resolver::of_committed(lock, record));
        try_join_all(resolvers.map(|resolver| self.run_resolver(game, resolver, deadline))).await.map(drop)
    }

    /// Defers the commits of transactions across shards until marks find no committed events that are not stored yet.
    /// `unresolved` are the transactions that an earlier attempt has met.
    ///
    /// Returns the views before and after the overlay of the remaining transactions.
    pub(super) async fn open_views_without_commits(
        self: &Arc<Self>,
        game: &str,
        mut unresolved: Vec<(Lock, Committed)>,
        began: Instant,
    ) -> Result<(Vec<View>, Vec<View>), NodeError> {
        let deadline = began + DEADLINE;
        let mut timeout = FIRST_PAUSE;
        metrics::counter!("galoo_snapshot_write_pauses_total").increment(1);
        loop {
            // These may have lost their coordinator. Resolving them first keeps that wait out of the pause.
            self.resolve_committed(game, std::mem::take(&mut unresolved), deadline).await?;

            let groups = self.groups_of(game, None).await?;
            let expires = Instant::now() + timeout;
            let mut pause = WritePause::new(self, PauseScope::Commits, timeout);
            self.read_indexes(&groups, Some(&mut pause)).await?;
            while Instant::now() < expires {
                self.resolve_committed(game, std::mem::take(&mut unresolved), deadline).await?;
                let captured = self.open_marked_views(game, None, began).await?;
                match self.complete_transactions(&captured, Content::All).await? {
                    Completion::Done(views) => return Ok((captured, views)),
                    Completion::Unresolved(locks) => unresolved = locks,
                    Completion::NeedsAllShards => unreachable!("the views cover every token"),
                }
            }

            // The pause has expired. Let the commits proceed before a longer attempt.
            drop(pause);
            if Instant::now() >= deadline {
                let reason = DriverError::NotReady("its transactions take too long for a consistent read of events");
                return Err(NodeError::Unavailable {
                    shard: ShardId(groups.first().map_or(0, |group| group.0)),
                    reason,
                });
            }
            tokio::time::sleep(GAP_MAX).await;
            timeout = (2 * timeout).min(Duration::from_millis(PAUSE_MS_MAX));
        }
    }

    /// Pauses all writes until a consistent snapshot is open. It serves the reads of events that
    /// [`Self::open_views_without_commits`] has not served in time.
    pub(super) async fn open_views_under_pause(
        self: &Arc<Self>,
        game: &str,
        mut tokens: Option<&[Token]>,
        deadline: Instant,
    ) -> Result<(ShardViews, WritePause), NodeError> {
        let mut groups = self.groups_of(game, tokens).await?;
        let mut timeout = FIRST_PAUSE;
        metrics::counter!("galoo_snapshot_write_pauses_total").increment(1);
        while Instant::now() < deadline {
            let expires = Instant::now() + timeout;
            let mut pause = WritePause::new(self, PauseScope::All, timeout);
            let mut indexes = self.read_indexes(&groups, Some(&mut pause)).await?;
            // Each failed check means that commands from before the pause have committed, so few rounds are needed.
            while Instant::now() < expires {
                let opened = self.open_views(game, tokens, &indexes).await?;
                groups = opened.groups();
                indexes = self.read_indexes(&groups, Some(&mut pause)).await?;
                if !is_consistent(&opened.positions, &indexes) {
                    continue;
                }
                match unresolved_in(&opened.views).await? {
                    Some(locks) if locks.is_empty() => return Ok((opened, pause)),
                    // The pause lets these commands through, and keeps further transactions from committing.
                    Some(locks) => {
                        self.resolve_committed(game, locks, deadline).await?;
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

    /// Returns the groups that each node is presumed to lead. A group without a known leader is omitted.
    pub(super) fn group_by_leader(&self, groups: impl Iterator<Item = GroupId>) -> BTreeMap<NodeId, Vec<u64>> {
        let mut by_leader: BTreeMap<NodeId, Vec<u64>> = BTreeMap::new();
        for group in groups {
            match self.dispatcher.find_leader(group, 0) {
                Leader::Local => by_leader.entry(self.local.identity().node()).or_default().push(group.0),
                Leader::Remote(peer) => by_leader.entry(peer.id()).or_default().push(group.0),
                Leader::Unknown(_) => {}
            }
        }
        by_leader
    }

    /// Returns the read index of each group, with one request per leader. A group that no longer exists is omitted.
    pub(super) async fn read_indexes(
        self: &Arc<Self>,
        groups: &BTreeSet<GroupId>,
        mut pause: Option<&mut WritePause>,
    ) -> Result<BTreeMap<GroupId, u64>, NodeError> {
        let by_leader = self.group_by_leader(groups.iter().copied());
        let mut template = ReadIndexesRequest::default();
        if let Some(pause) = &mut pause {
            // Record the leaders before sending, so that a cancelled read still resumes their writes.
            pause.leaders.extend(by_leader.keys());
            template.pause = pause.id;
            template.pauses_only_commits = pause.scope == PauseScope::Commits;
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
