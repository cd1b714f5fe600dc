//! The gate that keeps a node unready after its start, until it is safe to restart the next node.
//!
//! Orchestrators look only at readiness. Without the gate, a rolling restart stops a second node while the first still
//! lags, and a rolling replacement of the disks destroys every replica in turn. The gate opens once and stays open, so
//! that a later lag does not take the node out of its load balancer.

use std::{
    collections::{BTreeMap, BTreeSet},
    sync::Arc,
    time::Duration,
};

use futures::{StreamExt, future::join_all, stream};
use galoo_cluster::{META_GROUP, health::LAG_MAX, meta::MetaState};
use galoo_consensus::GroupId;
use galoo_proto::{
    NodeId, ShardId,
    meta::{NodeRecord, NodeState},
};
use tokio::{
    sync::watch,
    time::{Instant, sleep, timeout},
};
use tracing::{info, warn};

use crate::{Dispatcher, LocalNode, cluster::status::responder_at};

/// The pause between two checks.
const INTERVAL: Duration = Duration::from_millis(200);
/// A group that has had no leader for this long is not waited for, because it has nothing to catch up with.
const LEADERLESS_MAX: Duration = Duration::from_secs(30);
/// Maximum concurrent read barriers.
const BARRIERS_MAX: usize = 256;

/// The reason why the gate is closed, or `None` once it is open.
pub struct CatchUp(watch::Sender<Option<String>>);

impl CatchUp {
    pub(crate) fn new() -> Arc<Self> {
        Arc::new(Self(watch::Sender::new(Some("the node has not compared its replicas with their leaders yet".into()))))
    }

    /// Waits until the gate is open or `wait_max` has passed. Returns the reason if it is still closed.
    pub(super) async fn pending_after(&self, wait_max: Duration) -> Option<String> {
        drop(timeout(wait_max, self.0.subscribe().wait_for(Option::is_none)).await);
        self.0.borrow().clone()
    }

    /// Opens the gate for an operator. Returns the reason if it was closed.
    pub fn skip(&self) -> Option<String> {
        self.0.send_replace(None).inspect(|skipped| warn!(skipped, "an operator made the node ready"))
    }

    fn wait_for(&self, reason: String) {
        self.0.send_if_modified(|pending| pending.as_mut().map(|pending| *pending = reason).is_some());
    }

    /// Opens the gate once the node has taken over from its predecessor and its replicas have caught up.
    pub(crate) async fn run(self: Arc<Self>, local: Arc<LocalNode>, dispatcher: Arc<Dispatcher>) {
        let catch_up = async {
            while dispatcher.wait_for_barrier(ShardId(META_GROUP)).await.is_err() {
                sleep(INTERVAL).await;
            }
            self.succeed_predecessors(&local).await;
            self.reach_leaders(&local, &dispatcher).await;
        };
        let mut gate = self.0.subscribe();
        let skipped = async { drop(gate.wait_for(Option::is_none).await) };
        tokio::select! {
            () = catch_up => info!("the replicas have caught up"),
            () = skipped => {}
        }
        local.health().write().catching_up.clear();
        self.0.send_replace(None);
    }

    /// Waits until no group with a surviving replica lists an older node at whose address this node responds.
    async fn succeed_predecessors(&self, local: &LocalNode) {
        let predecessors = find_predecessors(local).await;
        let names = predecessors.iter().map(|node| NodeId(*node).to_string()).collect::<Vec<_>>().join(" and ");
        while !predecessors.is_empty() {
            let meta = local.meta();
            let meta_group = local.driver().members(GroupId(META_GROUP)).await.map(|(members, _)| members);
            let meta_voters = meta_group.map(|members| [members.voters, members.outgoing].concat());
            let groups = meta.shards().filter(|shard| shard.group == 0).map(|shard| &shard.voters).chain(&meta_voters);
            match groups.filter(|voters| lacks_replica(&meta, voters, &predecessors)).count() {
                0 => return,
                count => {
                    self.wait_for(format!("the node replaces {names}; replicas that are not rebuilt yet: {count}"))
                }
            }
            sleep(INTERVAL).await;
        }
    }

    /// Waits until each replica has applied a recent commit index of its leader.
    async fn reach_leaders(&self, local: &LocalNode, dispatcher: &Dispatcher) {
        let me = local.identity().node();
        let is_voter = |meta: &MetaState, group: GroupId| {
            meta.shard(ShardId(group.0)).is_some_and(|shard| shard.group == 0 && shard.voters.contains(&me.0))
        };
        // The groups to wait for, each with the time at which it last had a leader.
        let mut pending: BTreeMap<GroupId, Instant> =
            local.meta().shards().map(|shard| (GroupId(shard.id), Instant::now())).collect();
        loop {
            let meta = local.meta();
            let mut led = Vec::new();
            pending.retain(|group, led_at| {
                if !is_voter(&meta, *group) {
                    return false;
                }
                if local.driver().role(*group).is_some_and(|role| role.leader != 0) {
                    *led_at = Instant::now();
                    led.push(*group);
                }
                led_at.elapsed() < LEADERLESS_MAX
            });
            local.health().write().catching_up = pending.keys().copied().collect();
            self.wait_for(format!("replicas that have not caught up since the node started: {}", pending.len()));

            let barriers = stream::iter(led).map(|group| async move {
                (group, timeout(LAG_MAX, dispatcher.wait_for_barrier(ShardId(group.0))).await)
            });
            let mut barriers = barriers.buffer_unordered(BARRIERS_MAX);
            while let Some((group, reached)) = barriers.next().await {
                if matches!(reached, Ok(Ok(_))) {
                    pending.remove(&group);
                    local.health().write().catching_up.remove(&group);
                }
            }
            if pending.is_empty() {
                return;
            }
            sleep(INTERVAL).await;
        }
    }
}

/// Returns the older members at whose address this node responds. They have lost their data.
async fn find_predecessors(local: &LocalNode) -> BTreeSet<u64> {
    let (me, meta) = (local.identity().node(), local.meta());
    // A founder replaces no node. Its instance is 0.
    let has_joined = meta.node(me).is_some_and(|record| record.instance != 0);
    let precedes = |record: NodeRecord| async move {
        let is_same =
            record.grpc_addr == local.transport().addr() || responder_at(local, &record.grpc_addr).await == Some(me);
        is_same.then_some(record.id)
    };
    let older: Vec<NodeRecord> = meta.nodes().filter(|record| has_joined && record.id < me.0).cloned().collect();
    join_all(older.into_iter().map(precedes)).await.into_iter().flatten().collect()
}

/// Returns whether a group has lost a replica with one of `predecessors`, and has another that may have survived.
fn lacks_replica(meta: &MetaState, voters: &[u64], predecessors: &BTreeSet<u64>) -> bool {
    let is_member = |voter: &u64| meta.node(NodeId(*voter)).is_some_and(|node| node.state() != NodeState::NodeRemoved);
    voters.iter().any(|voter| predecessors.contains(voter))
        && voters.iter().any(|voter| !predecessors.contains(voter) && is_member(voter))
}
