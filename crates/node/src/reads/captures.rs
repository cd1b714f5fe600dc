//! The leaders' and replicas' side of marks: holds groups for a reader, and captures shards exactly at their marks.
//! [`galoo_cluster::snapshot_read`] explains the protocol.

use std::{
    collections::{BTreeMap, HashMap, btree_map::Entry},
    sync::{Arc, Mutex, MutexGuard},
};

use futures::future::join_all;
use galoo_cluster::snapshot_read::is_in_term;
use galoo_consensus::{
    GroupId,
    raft_loop::{HoldRefused, HoldRequest, Mark},
};
use galoo_proto::{
    Hlc, ShardId,
    peer::{GroupMark, MarkRequest, MarkResponse, ReleaseRequest, ReleaseResponse},
};
use galoo_storage::{engine::Reader, view::View};
use tokio::time::{Instant, timeout};

use super::views::position;
use crate::{
    Reads,
    cluster::replication::{Capture, OpenShard},
    dispatcher::forward::READ_INDEX_TIMEOUT,
    node::DEADLINE,
};

/// Maximum captures that wait for the release of another node's read. Beyond it, that read retries.
const SERVED_CAPTURES_MAX: usize = 1_024;

/// Local shards whose groups will be captured at their marks.
pub(crate) struct Captures {
    /// The location of each shard before its capture.
    shards: Vec<(ShardId, OpenShard)>,
    groups: BTreeMap<GroupId, (Mark, Capture)>,
}

/// The captures for other nodes, by the id of their attempt, each with the time at which it began.
#[derive(Default)]
pub(crate) struct ServedCaptures(Mutex<HashMap<u64, (Instant, Captures)>>);

impl ServedCaptures {
    fn lock(&self) -> MutexGuard<'_, HashMap<u64, (Instant, Captures)>> {
        self.0.lock().expect("served captures lock poisoned")
    }

    /// Drops the captures of readers that have failed.
    pub(super) fn sweep(&self) {
        self.lock().retain(|_, (since, _)| since.elapsed() < DEADLINE);
    }
}

fn mark_of(mark: &GroupMark) -> Mark {
    Mark { term: mark.term, index: mark.index }
}

impl Reads {
    /// Holds the requested groups that this node leads, and begins to capture the shards that it shall serve.
    pub(crate) async fn serve_marks(&self, request: MarkRequest) -> MarkResponse {
        let MarkRequest { reader, groups, hold_ms, waited_ms, served_shards, closed_hlc } = request;
        let hold = HoldRequest { reader, duration_ms: hold_ms, waited_ms };
        let groups: Vec<_> = groups.into_iter().map(GroupId).collect();
        let mut response = MarkResponse::default();
        let closes = closed_hlc != 0;
        response.is_closed = closes && self.dispatcher.close_timestamps(Hlc(closed_hlc));

        let marked = self.local.driver().mark(groups.clone(), hold, closes).await;
        for (group, marked) in groups.into_iter().zip(marked) {
            match marked {
                Ok((Mark { term, index }, last_index)) => {
                    response.marks.push(GroupMark { group: group.0, term, index, last_index });
                }
                Err(HoldRefused::Exhausted { retry_after_ms }) => {
                    response.retry_after_ms = response.retry_after_ms.max(retry_after_ms);
                }
                Err(HoldRefused::Rejected(_)) => {}
            }
        }
        response.hlc = self.clock.now().0;

        let shards: Vec<_> = served_shards.into_iter().map(ShardId).collect();
        let has_capacity = !shards.is_empty() && self.served_captures.lock().len() < SERVED_CAPTURES_MAX;
        if let Some(captures) = has_capacity.then(|| self.begin_captures(&shards, &response.marks)).flatten() {
            self.served_captures.lock().insert(reader, (Instant::now(), captures));
        }
        response
    }

    /// Ends the holds of an attempt that has failed.
    pub(super) fn abandon_marks(&self, request: &ReleaseRequest) {
        self.local
            .driver()
            .abandon_holds(request.reader, request.marks.iter().map(|mark| GroupId(mark.group)).collect());
        self.served_captures.lock().remove(&request.reader);
    }

    /// Ends an attempt's holds, confirms them, and opens a read snapshot of the shards that this node serves.
    pub(crate) async fn serve_release(&self, request: ReleaseRequest) -> ReleaseResponse {
        if request.abandons {
            self.abandon_marks(&request);
            return ReleaseResponse::default();
        }
        let driver = self.local.driver();
        let marks = request.marks.iter().map(|mark| (GroupId(mark.group), mark_of(mark))).collect();
        let confirmed = driver.confirm_holds(request.reader, marks);
        let captures = self.served_captures.lock().remove(&request.reader);
        if timeout(READ_INDEX_TIMEOUT, confirmed).await != Ok(true) {
            return ReleaseResponse::default();
        }

        if request.awaits_commit {
            let commits = request.marks.iter().map(|mark| async move {
                let group = GroupId(mark.group);
                self.while_in_term(group, mark_of(mark), driver.applied(group, mark.last_index)).await?.ok()
            });
            if join_all(commits).await.contains(&None) {
                return ReleaseResponse::default();
            }
        }

        let views = match captures {
            Some((_, captures)) => self.finish_captures(captures).await,
            None => None,
        };
        ReleaseResponse { is_confirmed: true, snapshot: views.and_then(|views| self.serve_views(&views).ok()) }
    }

    /// Waits for a replica to reach an entry of the mark's term. Returns `None` if that term has ended by then.
    async fn while_in_term<T>(&self, group: GroupId, mark: Mark, reached: impl Future<Output = T>) -> Option<T> {
        // A later leader's log may never get as long.
        let mut roles = self.local.driver().roles();
        let ended = async move {
            drop(roles.wait_for(|roles| roles.get(&group).is_none_or(|role| role.term > mark.term)).await);
        };
        tokio::select! {
            biased;
            reached = timeout(DEADLINE, reached) => reached.ok().filter(|_| is_in_term(mark, self.local.driver().role(group))),
            () = ended => None,
        }
    }

    /// Asks the apply threads to capture the groups of local shards. It must be called while those groups are held.
    ///
    /// Returns `None` if a shard has left this node or its group has no mark.
    pub(super) fn begin_captures(&self, shards: &[ShardId], marks: &[GroupMark]) -> Option<Captures> {
        let marks: HashMap<_, _> = marks.iter().map(|mark| (GroupId(mark.group), mark_of(mark))).collect();
        let mut captures = Captures { shards: Vec::new(), groups: BTreeMap::new() };
        for shard in shards {
            let open = self.local.open_shard(*shard).ok()?;
            let mark = *marks.get(&open.group)?;
            if let Entry::Vacant(entry) = captures.groups.entry(open.group) {
                entry.insert((mark, self.local.driver().capture(open.group, mark.index)));
            }
            captures.shards.push((*shard, open));
        }
        Some(captures)
    }

    /// Returns a view of each shard at its mark, or `None` if a replica has missed its mark or has changed.
    pub(super) async fn finish_captures(&self, Captures { shards, groups }: Captures) -> Option<Vec<View>> {
        let mut snapshots: HashMap<GroupId, (Mark, Arc<dyn Reader>)> = HashMap::new();
        for (group, (mark, capture)) in groups {
            snapshots.insert(group, (mark, self.while_in_term(group, mark, capture).await?.ok()?));
        }
        let view = |(shard, before): &(ShardId, OpenShard)| {
            // A frozen shard may have joined another group, whose writes to it the mark does not cover.
            let open = self.local.open_shard(*shard).ok()?;
            let is_unchanged =
                (open.group, open.keyspace) == (before.group, before.keyspace) && !open.range.is_frozen();
            let (mark, snapshot) = snapshots.get(&open.group).filter(|_| is_unchanged)?;
            let view = self.open_local_view(*shard, &open, snapshot.clone()).ok()?;
            (position(&open, &view, snapshot.as_ref()).ok()? == mark.index).then_some(view)
        };
        shards.iter().map(view).collect()
    }
}
