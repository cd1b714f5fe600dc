//! The transaction sweeper: resolves abandoned locks that no request meets, and collects records with the production
//! [`collection`].

use galoo_cluster::transaction::{ABANDONED_MS, RECORD_RETENTION_MS, Request, Resolver, collection};
use galoo_consensus::GroupId;
use galoo_proto::{
    Hlc, ShardId,
    command::{Lock, command::Body},
    record::ShardState,
};
use galoo_storage::view::View;

use super::{
    Context,
    commands::{Batch, Waiter},
    reads::{Barrier, locks_in},
};
use crate::sim::Bug;

/// Interval between rounds.
const ROUND_MS: u64 = 400;
/// The retention of records in the simulator. It is short, so that collections race with resolvers and late commands.
const RETENTION_MS: u64 = 3_000;

/// The sweepers of all shard leaders.
#[derive(Default)]
pub(super) struct Sweeper {
    /// The locks of the last round, each with the time at which it was first seen.
    seen: Vec<(Lock, u64)>,
    resolvers: Waiter,
    /// The states of the shards that have obsolete records, and the barrier that was started after they were read.
    collecting: Option<(Vec<ShardState>, Barrier)>,
    collections: Batch,
}

/// Returns the time to pass to [`collection`] so that it retains records for [`RETENTION_MS`].
fn collection_time(cx: &Context<'_>) -> Hlc {
    let retention_ms = if cx.world.bug == Bug::RecordIsCollectedBeforeLocks { 0 } else { RETENTION_MS };
    Hlc::from_millis(cx.clock().millis() + RECORD_RETENTION_MS - retention_ms)
}

impl Sweeper {
    pub(super) fn step(&mut self, cx: &mut Context<'_>) {
        self.collect(cx);
        let (can_resolve, can_collect) = (self.resolvers.poll(cx), self.collections.poll(cx).is_some());
        let now = cx.world.now;
        if !now.is_multiple_of(ROUND_MS) {
            return;
        }
        let mut views: Vec<View> = Vec::new();
        for node in cx.world.nodes.iter().filter(|node| node.runs(now)) {
            views.extend(node.workload_views().into_iter().filter(|view| node.leads_shard(GroupId(view.shard().0))));
        }
        let earlier = std::mem::take(&mut self.seen);
        let since = |lock: Lock| earlier.iter().find(|(seen, _)| *seen == lock).copied().unwrap_or((lock, now));
        self.seen = locks_in(&views).into_iter().map(since).collect();
        for (lock, _) in self.seen.iter().filter(|(_, since)| can_resolve && now - since > ABANDONED_MS) {
            self.resolvers.resolve(now, Resolver::new(*lock));
        }
        let time = collection_time(cx);
        let states = views.iter().map(|view| *view.state());
        let states: Vec<ShardState> = states.filter(|state| collection(state, &[], time).is_some()).collect();
        if can_collect && self.collecting.is_none() && !states.is_empty() {
            self.collecting = Some((states, Barrier::start(cx, None, None)));
        }
    }

    /// Proposes the collections once the locks of the whole game have been read.
    fn collect(&mut self, cx: &mut Context<'_>) {
        let Some((states, barrier)) = &mut self.collecting else { return };
        let opened = if barrier.poll(cx.world) { barrier.open(cx.world) } else { None };
        if let Some((views, _)) = opened {
            let locks = if cx.world.bug == Bug::RecordIsCollectedBeforeLocks { Vec::new() } else { locks_in(&views) };
            let time = collection_time(cx);
            let request = |state: &ShardState| {
                let body = Body::CollectTransactions(collection(state, &locks, time)?);
                Some(Request { shard: ShardId(state.shard), body })
            };
            let requests: Vec<Request> = states.iter().filter_map(request).collect();
            cx.world.trace.report.collections += requests.len() as u64;
            self.collections = Batch::send(cx, requests);
        } else if cx.world.now < barrier.expires_at {
            return;
        }
        barrier.cancel(cx.world);
        self.collecting = None;
    }
}
