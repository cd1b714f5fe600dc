//! The reader's side of marks: holds several groups at once, for a snapshot or for a backup's cut.
//! [`galoo_cluster::snapshot_read`] explains the protocol, and [`super::captures`] is the leaders' side.

use std::{
    collections::{BTreeMap, BTreeSet},
    sync::{Arc, MutexGuard},
    time::Duration,
};

use futures::future::join_all;
use galoo_cluster::snapshot_read::{Latencies, Wave};
use galoo_consensus::GroupId;
use galoo_proto::{
    Hlc, NodeId, ShardId, Token,
    peer::{GroupMark, MarkRequest, MarkResponse, ReleaseRequest, ResumeWritesRequest},
};
use galoo_storage::view::View;
use tokio::time::{Instant, timeout_at};

use super::views::{covers, shards_of};
use crate::{
    NodeError, Reads,
    cluster::replication::DriverError,
    node::{DEADLINE, RETRY_DELAY},
};

/// The groups to mark, each with the shards that its leader shall serve.
type Targets = BTreeMap<GroupId, Vec<ShardId>>;

/// Log positions of several groups that show one instant.
#[derive(Debug)]
pub struct LogCut {
    /// The leader and the last index of each group. Those entries are committed.
    pub ends: BTreeMap<GroupId, (NodeId, u64)>,
    /// The leaders have timestamped every later entry above this time.
    pub closed: Hlc,
}

/// The reason why an attempt failed.
enum Failure {
    /// A hold has expired or lost its leader, so the next one is longer.
    Lapsed,
    /// A group's share of time is used up.
    Exhausted(Duration),
    /// These groups were not found on their presumed leaders.
    NoLeader(BTreeSet<GroupId>),
    /// A shard is moving, splitting or merging.
    Changing,
}

/// The progress of one read across its attempts.
struct Attempts {
    began: Instant,
    deadline: Instant,
    lapses: u32,
}

impl Attempts {
    fn new(began: Instant, duration: Duration) -> Self {
        Self { began, deadline: began + duration, lapses: 0 }
    }

    /// Returns when the next attempt may start. Fails once the deadline has passed.
    async fn recover(&mut self, reads: &Arc<Reads>, targets: &Targets, failure: Failure) -> Result<(), NodeError> {
        metrics::counter!("galoo_snapshot_retries_total").increment(1);
        let reason = match failure {
            Failure::Lapsed => {
                metrics::counter!("galoo_snapshot_holds_expired_total").increment(1);
                self.lapses += 1;
                "its leaders respond too slowly for a consistent read"
            }
            Failure::Exhausted(retry_after) => {
                metrics::counter!("galoo_snapshot_hold_waits_total").increment(1);
                tokio::time::sleep(retry_after).await;
                "other consistent reads have used up its share of time"
            }
            Failure::NoLeader(groups) => {
                // These requests find the new leaders, or wait for their election.
                if let Ok(found) = timeout_at(self.deadline, reads.read_indexes(&groups, None)).await {
                    found?;
                }
                tokio::time::sleep(RETRY_DELAY).await;
                "a group of its game has no stable leader"
            }
            Failure::Changing => {
                tokio::time::sleep(RETRY_DELAY).await;
                "it is being moved, split or merged"
            }
        };
        if Instant::now() < self.deadline {
            return Ok(());
        }
        let shard = ShardId(targets.keys().next().map_or(0, |group| group.0));
        Err(NodeError::Unavailable { shard, reason: DriverError::NotReady(reason) })
    }
}

/// One attempt's holds. Dropping it releases them.
struct HeldGroups {
    reads: Arc<Reads>,
    reader: u64,
    /// The marks of each leader that has received a request. Until it responds, they have only their groups.
    leaders: BTreeMap<NodeId, Vec<GroupMark>>,
    /// The shards that each leader serves.
    served: BTreeMap<NodeId, Vec<ShardId>>,
    /// The highest clock reading of the leaders.
    hlc: Hlc,
}

impl HeldGroups {
    /// Marks all `targets`. `round_trips` is the number of requests to each leader before the release.
    async fn take(
        reads: &Arc<Reads>,
        targets: &Targets,
        attempts: &Attempts,
        round_trips: u32,
    ) -> Result<Self, Failure> {
        let by_leader = reads.group_by_leader(targets.keys().copied());
        let led: BTreeSet<_> = by_leader.values().flatten().collect();
        let unknown: BTreeSet<_> = targets.keys().filter(|group| !led.contains(&group.0)).copied().collect();
        if !unknown.is_empty() {
            return Err(Failure::NoLeader(unknown));
        }

        let reader = rand::random();
        let (leaders, served, hlc) = Default::default();
        let mut holds = Self { reads: reads.clone(), reader, leaders, served, hlc };
        let waves =
            reads.lock_latencies().waves(&Vec::from_iter(by_leader.keys().copied()), round_trips, attempts.lapses);
        for Wave { nodes, hold_ms } in waves {
            let mut requests = Vec::new();
            for node in &nodes {
                let groups = by_leader[node].clone();
                let served: Vec<_> = groups.iter().flat_map(|group| &targets[&GroupId(*group)]).copied().collect();
                // Record the leader before sending, so that a cancelled read still releases it.
                holds
                    .leaders
                    .insert(*node, groups.iter().map(|&group| GroupMark { group, ..Default::default() }).collect());
                let request = MarkRequest {
                    reader,
                    groups,
                    hold_ms,
                    waited_ms: attempts.began.elapsed().as_millis().try_into().unwrap_or(u64::MAX),
                    served_shards: served.iter().map(|shard| shard.0).collect(),
                    closed_hlc: 0,
                };
                holds.served.insert(*node, served);
                requests.push(reads.request_marks(*node, request));
            }
            for (node, response) in nodes.into_iter().zip(join_all(requests).await) {
                if response.retry_after_ms > 0 {
                    return Err(Failure::Exhausted(Duration::from_millis(response.retry_after_ms)));
                }
                if response.marks.len() < by_leader[&node].len() {
                    return Err(Failure::NoLeader(by_leader[&node].iter().copied().map(GroupId).collect()));
                }
                holds.hlc = holds.hlc.max(Hlc(response.hlc));
                holds.leaders.insert(node, response.marks);
            }
        }
        Ok(holds)
    }

    /// Makes the leaders timestamp further commands above `closed`, and updates the last index of each mark to the
    /// entry before those commands. Returns whether every leader has accepted the time.
    ///
    /// Entries after the marks are not visible yet, so none precedes another, and a cut may include any of them.
    async fn close(&mut self, closed: Hlc) -> Result<bool, Failure> {
        // The other nodes are told too, because one of them may become a leader.
        for peer in
            self.reads.local.transport().peers().into_iter().filter(|peer| !self.leaders.contains_key(&peer.id()))
        {
            tokio::spawn(
                async move { peer.resume_writes(ResumeWritesRequest { pause: 0, closed_hlc: closed.0 }).await },
            );
        }
        self.reads.dispatcher.resume_writes(ResumeWritesRequest { pause: 0, closed_hlc: closed.0 });

        let requests = self.leaders.iter().map(|(node, marks)| {
            let groups = marks.iter().map(|mark| mark.group).collect();
            let request = MarkRequest { reader: self.reader, groups, closed_hlc: closed.0, ..Default::default() };
            self.reads.request_marks(*node, request)
        });
        let responses = join_all(requests).await;
        let is_closed = responses.iter().all(|response| response.is_closed);
        for (marks, response) in self.leaders.values_mut().zip(responses) {
            let position = |mark: &GroupMark| (mark.group, mark.term, mark.index);
            if !marks.iter().map(position).eq(response.marks.iter().map(position)) {
                return Err(Failure::Lapsed);
            }
            *marks = response.marks;
        }
        Ok(is_closed)
    }

    /// Releases the holds, and returns the views that the leaders serve. With `awaits_commit`, the leaders respond once
    /// they have applied the last index of each mark.
    async fn release(mut self, awaits_commit: bool) -> Result<Vec<View>, Failure> {
        let leaders = std::mem::take(&mut self.leaders);
        let Self { reads, reader, served, .. } = &self;
        let releases = leaders.into_iter().map(|(node, marks)| async move {
            let request = ReleaseRequest { reader: *reader, marks, abandons: false, awaits_commit };
            let peer = reads.local.transport().peer(node);
            let response = match &peer {
                Some(peer) => peer.release(request).await.unwrap_or_default(),
                None => reads.serve_release(request).await,
            };
            match (peer, response.snapshot) {
                _ if !response.is_confirmed => Err(Failure::Lapsed),
                _ if served[&node].is_empty() => Ok(Vec::new()),
                (Some(peer), Some(opened)) => {
                    reads.open_remote_views(&peer, &served[&node], opened).map_err(|_| Failure::Changing)
                }
                _ => Err(Failure::Changing),
            }
        });
        // Every release is awaited, so that the snapshots of the other leaders are closed after a failure.
        let views: Vec<_> = join_all(releases).await.into_iter().collect::<Result<_, _>>()?;
        Ok(views.concat())
    }
}

impl Drop for HeldGroups {
    fn drop(&mut self) {
        for (node, marks) in std::mem::take(&mut self.leaders) {
            let request = ReleaseRequest { reader: self.reader, marks, abandons: true, awaits_commit: false };
            match self.reads.local.transport().peer(node) {
                // If this request is lost, the hold expires.
                Some(peer) => drop(self.reads.local.runtime().spawn(async move { peer.release(request).await })),
                None => self.reads.abandon_marks(&request),
            }
        }
    }
}

impl Reads {
    fn lock_latencies(&self) -> MutexGuard<'_, Latencies> {
        self.latencies.lock().expect("latencies lock poisoned")
    }

    /// Sends a request to a leader, which may be this node. The response is empty after an error.
    async fn request_marks(&self, node: NodeId, request: MarkRequest) -> MarkResponse {
        let began = Instant::now();
        let response = match self.local.transport().peer(node) {
            Some(peer) => peer.mark(request).await.unwrap_or_default(),
            None => self.serve_marks(request).await,
        };
        self.lock_latencies().record(node, began.elapsed());
        response
    }

    /// Returns views of one instant in token order: of all shards of a game, or of those that own `tokens`. They may
    /// contain parts of transactions.
    pub(super) async fn open_marked_views(
        self: &Arc<Self>,
        game: &str,
        tokens: Option<&[Token]>,
        began: Instant,
    ) -> Result<Vec<View>, NodeError> {
        Ok(self.open_marked_and_closed(game, tokens, began, None).await?.0)
    }

    /// Like [`Self::open_marked_views`]. If `close` is given, it chooses a time from the leaders' highest clock reading,
    /// and every write that becomes visible after the instant and was not timestamped yet gets a later one.
    pub(super) async fn open_marked_and_closed(
        self: &Arc<Self>,
        game: &str,
        tokens: Option<&[Token]>,
        began: Instant,
        close: Option<&(dyn Fn(Hlc) -> Hlc + Sync)>,
    ) -> Result<(Vec<View>, Hlc), NodeError> {
        let mut attempts = Attempts::new(began, DEADLINE);
        loop {
            // A shard is read here if it has a replica here. Otherwise its leader serves it, which saves a round trip
            // under the hold.
            let mut targets = Targets::new();
            let mut here = Vec::new();
            for shard in shards_of(&*self.dispatcher.game(game).await?, tokens) {
                let served = targets.entry(self.local.group(shard)).or_default();
                if self.local.has_local_replica(shard) { here.push(shard) } else { served.push(shard) }
            }

            let attempt = async {
                let mut holds = HeldGroups::take(self, &targets, &attempts, 1 + u32::from(close.is_some())).await?;
                let marks: Vec<_> = holds.leaders.values().flatten().copied().collect();
                let captures = self.begin_captures(&here, &marks).ok_or(Failure::Changing)?;
                let closed = close.map(|choose| choose(holds.hlc));
                if let Some(closed) = closed
                    && !holds.close(closed).await?
                {
                    return Err(Failure::Changing);
                }
                let remote = holds.release(false).await?;
                let mut views = [self.finish_captures(captures).await.ok_or(Failure::Changing)?, remote].concat();
                views.sort_by_key(|view| view.range().start);
                if covers(&views, tokens) { Ok((views, closed.unwrap_or_default())) } else { Err(Failure::Changing) }
            };
            match attempt.await {
                Ok(opened) => {
                    metrics::counter!("galoo_snapshots_total", "by" => "marks").increment(1);
                    return Ok(opened);
                }
                Err(failure) => attempts.recover(self, &targets, failure).await?,
            }
        }
    }

    /// Returns a cut of the logs of `groups`.
    ///
    /// # Errors
    /// No attempt succeeded within `timeout`.
    pub async fn cut_logs(
        self: &Arc<Self>,
        groups: &BTreeSet<GroupId>,
        timeout: Duration,
    ) -> Result<LogCut, NodeError> {
        let targets: Targets = groups.iter().map(|group| (*group, Vec::new())).collect();
        let mut attempts = Attempts::new(Instant::now(), timeout);
        loop {
            let attempt = async {
                let mut holds = HeldGroups::take(self, &targets, &attempts, 2).await?;
                let closed = holds.hlc.max(self.clock.now());
                // A leader refuses the time only if a clock is wrong, which must not prevent a backup.
                holds.close(closed).await?;
                let mut ends = BTreeMap::new();
                for (node, marks) in &holds.leaders {
                    ends.extend(marks.iter().map(|mark| (GroupId(mark.group), (*node, mark.last_index))));
                }
                holds.release(true).await.map(|_| LogCut { ends, closed })
            };
            match attempt.await {
                Ok(ends) => return Ok(ends),
                Err(failure) => attempts.recover(self, &targets, failure).await?,
            }
        }
    }
}
