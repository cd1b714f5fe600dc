//! What this node knows about its own replicas, disk and links, and what its peers have reported about theirs.
//!
//! [`galoo_cluster::health`] has the rules. The evidence comes from a sample of the Raft thread's progress each second,
//! and from the clock's probes. A leader knows first that a follower lags, and tells it in its response to a probe.

use std::{
    collections::BTreeSet,
    pin::pin,
    sync::{Arc, RwLock, RwLockReadGuard, RwLockWriteGuard},
    time::{Duration, Instant},
};

use galoo_cluster::health::{LagWatch, Links, Probe};
use galoo_consensus::{GroupId, raft_loop::Progress};
use galoo_proto::{NodeId, admin::NodeHealth, peer::HealthReport};
use tokio::time::{sleep, timeout};
use tracing::{error, info, warn};

use crate::{LocalNode, runtime::supervisor::end_process};

/// Interval between samples of the Raft thread's progress.
const SAMPLE_INTERVAL: Duration = Duration::from_secs(1);
/// The disk is hung once the Raft thread, which waits for nothing else, has not responded for this long.
pub(crate) const HUNG_AFTER: Duration = Duration::from_secs(5);

/// The evidence, behind one lock that requests only read.
#[derive(Default)]
pub(crate) struct Health(RwLock<Evidence>);

#[derive(Default)]
pub(crate) struct Evidence {
    /// The links to the other nodes, and their reports.
    pub(crate) links: Links,
    /// Whether the Raft thread is blocked.
    pub(crate) is_disk_hung: bool,
    /// Whether the node has received a signal to stop.
    pub(crate) is_stopping: bool,
    /// This node's replicas that lag in applying, and the followers of its leaders that lag in storing.
    lagging: BTreeSet<(GroupId, NodeId)>,
    /// The groups in which this node's replica lags, by its leader's report.
    reported: BTreeSet<GroupId>,
    /// The groups in which this node's replica has not caught up since the node started.
    pub(crate) catching_up: BTreeSet<GroupId>,
}

impl Evidence {
    /// Returns whether `node` is known to lag in a group, by this node's own observation.
    pub(crate) fn lags(&self, group: GroupId, node: NodeId) -> bool {
        self.lagging.contains(&(group, node))
    }

    /// Returns whether the replica of `me`, which is this node, lags by any evidence.
    pub(crate) fn is_behind(&self, group: GroupId, me: NodeId) -> bool {
        self.lags(group, me) || self.reported.contains(&group) || self.catching_up.contains(&group)
    }
}

impl Health {
    pub(crate) fn read(&self) -> RwLockReadGuard<'_, Evidence> {
        self.0.read().expect("health lock poisoned")
    }

    pub(crate) fn write(&self) -> RwLockWriteGuard<'_, Evidence> {
        self.0.write().expect("health lock poisoned")
    }
}

impl LocalNode {
    /// Makes the node report that it is stopping, to load balancers and to the other nodes. It continues to serve.
    pub fn announce_stop(&self) {
        self.health().write().is_stopping = true;
    }

    /// Returns the condition of this node's disk and links.
    pub(crate) fn own_health(&self) -> NodeHealth {
        let evidence = self.health().read();
        NodeHealth {
            stopping: evidence.is_stopping,
            disk_hung: evidence.is_disk_hung,
            disk_low: self.disk_capacity().is_err(),
            disk_exhausted: self.disk().is_exhausted(),
            lost_links: evidence.links.lost().map(|node| node.0).collect(),
            round_trip_us: evidence.links.median_round_trip().as_micros().try_into().unwrap_or(u64::MAX),
        }
    }

    /// Returns the replicas that this node has itself seen to lag or to fail: its own, and its leaders' followers.
    pub(crate) fn stalled_replicas(&self) -> BTreeSet<(GroupId, NodeId)> {
        let me = self.identity().node();
        let failed = self.driver().failures().into_keys();
        let evidence = self.health().read();
        let own = failed.chain(evidence.catching_up.iter().copied()).map(|group| (group, me));
        own.chain(evidence.lagging.iter().copied()).collect()
    }

    /// Returns the groups in which this node's replica lags or has failed, by any evidence.
    pub(crate) fn stalled_groups(&self) -> BTreeSet<GroupId> {
        let me = self.identity().node();
        let own = self.stalled_replicas().into_iter().filter(|(_, node)| *node == me).map(|(group, _)| group);
        own.chain(self.health().read().reported.iter().copied()).collect()
    }

    /// Returns the report for a probe from `caller`.
    pub(crate) fn health_report(&self, caller: NodeId) -> HealthReport {
        let node = Some(self.own_health());
        let leads = self.driver().roles().borrow().values().any(|role| role.leads);
        let stalled_groups = self.stalled_groups().into_iter().map(|group| group.0).collect();
        let evidence = self.health().read();
        let reached = evidence.links.reports().map(|(node, report)| (node.0, report.leads)).collect();
        // The last sample of a blocked Raft thread is outdated, and other nodes lead its groups by now.
        let lagging = evidence.lagging.iter().filter(|(_, node)| *node == caller && !evidence.is_disk_hung);
        HealthReport {
            node,
            leads,
            reached,
            caller_lags_in: lagging.map(|(group, _)| group.0).collect(),
            stalled_groups,
        }
    }

    /// Records a round of probes, which has an entry for every other member.
    pub(crate) fn record_probes(&self, round: Vec<(NodeId, Option<Probe>)>, now: Duration) {
        let mut evidence = self.health().write();
        let lost_before: BTreeSet<NodeId> = evidence.links.lost().collect();
        evidence.links.record(round, now);
        let reported = evidence.links.reports().flat_map(|(_, report)| &report.caller_lags_in);
        evidence.reported = reported.copied().map(GroupId).collect();
        let lost: BTreeSet<NodeId> = evidence.links.lost().collect();
        drop(evidence);

        for peer in lost.difference(&lost_before) {
            warn!(%peer, "cannot reach a node that other nodes reach; leaderships move to nodes with all their links");
        }
        for peer in self.transport().peers() {
            peer.set_round_trip(self.health().read().links.round_trip(peer.id()).unwrap_or_default());
        }
    }

    /// Samples the progress of the replicas for as long as the node runs. Ends the process if the disk hangs for long.
    pub(crate) async fn watch_replicas(self: Arc<Self>) {
        let started = Instant::now();
        let mut watch = LagWatch::default();
        while let Some(progress) = self.sample_progress().await {
            watch.record(&progress.lagging, started.elapsed());
            self.health().write().lagging = watch.lagging().collect();
            sleep(SAMPLE_INTERVAL).await;
        }
    }

    /// Asks the Raft thread for its progress, and reports a hung disk while it does not respond.
    async fn sample_progress(&self) -> Option<Progress> {
        let mut sample = pin!(self.driver().progress());
        // Intervals are counted instead of measuring the time, so that a suspended process does not blame its disk.
        let mut waited = Duration::ZERO;
        loop {
            if let Ok(progress) = timeout(SAMPLE_INTERVAL, &mut sample).await {
                if std::mem::take(&mut self.health().write().is_disk_hung) {
                    info!(?waited, "the disk responds again");
                }
                return progress;
            }
            waited += SAMPLE_INTERVAL;
            if waited >= HUNG_AFTER && !std::mem::replace(&mut self.health().write().is_disk_hung, true) {
                error!(?waited, "a write to the Raft log hangs; the node is not ready");
            }
            // A restart lets the orchestrator move the node, and frees the clients that are connected to it. The only
            // node of a cluster has no such prospect.
            if waited >= self.config().disk_hang_max && !self.transport().peers().is_empty() {
                end_process(
                    "a write to the Raft log has hung for longer than storage.hang_ms_max",
                    &waited.as_millis(),
                );
            }
        }
    }
}
