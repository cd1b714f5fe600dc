//! Publishes the gauges that describe the node's place in the cluster: leaders, availability, lag and capacity.
//!
//! All values come from this node's own state. The worker sends no message and proposes nothing, so it wakes no
//! hibernating group and also works without a quorum. Shards are summed by game, which keeps the number of series
//! small.

mod storage;

use std::{
    collections::{HashMap, HashSet},
    sync::Arc,
    time::Duration,
};

use galoo_cluster::{
    META_GROUP,
    clock::{LocalTime, PeerClock},
    meta::{self, MetaState},
};
use galoo_consensus::{GroupId, raft_loop::Role};
use galoo_proto::{NodeId, meta::NodeState};
use metrics::gauge;
use tokio::{sync::watch, time::sleep};

use crate::runtime::components;

components!(local: LocalNode, clock: Clock, reads: Reads);

/// Interval between updates.
const INTERVAL: Duration = Duration::from_secs(2);

/// Runs the worker until `stopped` becomes true.
pub(crate) async fn run(node: Arc<Components>, mut stopped: watch::Receiver<bool>) {
    // Each loop can block on a hung disk, and must not freeze the gauges of the others.
    let membership = async {
        loop {
            publish_membership(&node);
            sleep(INTERVAL).await;
        }
    };
    let replication = async {
        loop {
            publish_replication(&node).await;
            sleep(INTERVAL).await;
        }
    };
    tokio::select! {
        () = membership => {}
        () = replication => {}
        () = storage::run(&node) => {}
        _ = stopped.wait_for(|stopped| *stopped) => {}
    }
}

/// The number of shards of one game in each state.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
struct ShardCounts {
    all: u32,
    led: u32,
    unavailable: u32,
    under_replicated: u32,
}

impl ShardCounts {
    /// Counts one shard. `role` is that of this node's replica, if it is a voter.
    ///
    /// The role alone is not enough, because a hibernating leader does not notice that it has lost its followers.
    fn add(&mut self, voters: &[u64], up: &HashSet<u64>, is_stalled: impl Fn(u64) -> bool, role: Option<&Role>) {
        let reachable = voters.iter().filter(|voter| up.contains(voter)).count();
        self.all += 1;
        self.led += u32::from(role.is_some_and(|role| role.leads));
        self.unavailable += u32::from(reachable * 2 <= voters.len() || role.is_some_and(|role| role.leader == 0));
        self.under_replicated += u32::from(reachable < voters.len() || voters.iter().copied().any(is_stalled));
    }
}

/// Returns the members other than `me`.
fn peers(meta: &MetaState, me: u64) -> impl Iterator<Item = NodeId> {
    meta.nodes().filter(move |node| node.id != me && node.state() != NodeState::NodeRemoved).map(|node| NodeId(node.id))
}

/// Returns the ids of this node and of the peers that respond.
fn reachable_nodes(node: &Components) -> HashSet<u64> {
    let peers = node
        .local
        .transport()
        .peers()
        .into_iter()
        .filter(|peer| peer.is_connected() && !node.clock.is_silent(peer.id()));
    peers.map(|peer| peer.id().0).chain([node.local.identity().node().0]).collect()
}

fn publish_membership(node: &Components) {
    let meta = node.local.meta();
    let me = node.local.identity().node().0;
    let up = reachable_nodes(node);
    for peer in peers(&meta, me) {
        gauge!("galoo_peer_up", "peer" => peer.to_string()).set(u8::from(up.contains(&peer.0)));
        if !up.contains(&peer.0) {
            gauge!("galoo_clock_peer_offset_seconds", "peer" => peer.to_string()).set(f64::NAN);
        }
    }

    let roles = node.local.driver().roles().borrow().clone();
    let (own, own_stalled) = (node.local.own_health(), node.local.stalled_groups());
    gauge!("galoo_stalled_replicas").set(u32::try_from(own_stalled.len()).unwrap_or(u32::MAX));
    gauge!("galoo_lost_links").set(u32::try_from(own.lost_links.len()).unwrap_or(u32::MAX));
    let evidence = node.local.health().read();
    for peer in peers(&meta, me) {
        let round_trip = evidence.links.round_trip(peer).filter(|_| up.contains(&peer.0));
        let seconds = round_trip.map_or(f64::NAN, |round_trip| round_trip.as_secs_f64());
        gauge!("galoo_peer_round_trip_seconds", "peer" => peer.to_string()).set(seconds);
    }
    let mut games: HashMap<u64, ShardCounts> = HashMap::new();
    for shard in meta.shards() {
        let role = roles.get(&GroupId(meta::group(shard).0)).filter(|_| shard.voters.contains(&me));
        let group = GroupId(meta::group(shard).0);
        let is_stalled = |voter: u64| match voter == me {
            true => own.disk_exhausted || own_stalled.contains(&group),
            false => evidence.lags(group, NodeId(voter)) || evidence.links.is_stalled(NodeId(voter), group),
        };
        games.entry(shard.game).or_default().add(&shard.voters, &up, is_stalled, role);
    }
    drop(evidence);
    for game in meta.games() {
        let counts = games.get(&game.id).copied().unwrap_or_default();
        let labels = [("game", game.name.clone())];
        gauge!("galoo_shards", &labels).set(counts.all);
        gauge!("galoo_shards_led", &labels).set(counts.led);
        gauge!("galoo_shards_unavailable", &labels).set(counts.unavailable);
        gauge!("galoo_shards_under_replicated", &labels).set(counts.under_replicated);
    }

    gauge!("galoo_cluster_version").set(node.local.cluster_version().number());
    gauge!("galoo_node_info", "node" => NodeId(me).to_string(), "version" => env!("CARGO_PKG_VERSION")).set(1);
    gauge!("galoo_security_enforced").set(u8::from(node.local.config().security.is_enforced()));
}

#[expect(clippy::cast_precision_loss, reason = "a gauge is a float")]
async fn publish_replication(node: &Components) {
    let Some(progress) = node.local.driver().progress().await else { return };
    gauge!("galoo_raft_groups", "state" => "active").set(progress.active as f64);
    gauge!("galoo_raft_groups", "state" => "hibernating").set(progress.hibernating as f64);
    gauge!("galoo_apply_lag_entries").set(progress.unapplied_entries as f64);
    for peer in peers(&node.local.meta(), node.local.identity().node().0) {
        let entries = progress.lag_entries.get(&peer.0).copied().unwrap_or(0);
        gauge!("galoo_replication_lag_entries", "peer" => peer.to_string()).set(entries as f64);
    }

    let Some((members, _)) = node.local.driver().members(GroupId(META_GROUP)).await else { return };
    let mut meta_group = ShardCounts::default();
    let role = node.local.driver().role(GroupId(META_GROUP));
    meta_group.add(&members.voters, &reachable_nodes(node), |_| false, role.as_ref());
    gauge!("galoo_meta_leader").set(u8::from(meta_group.led > 0 && meta_group.unavailable == 0));
}

/// Publishes the difference between this node's system clock and a peer's, as measured by one probe.
pub(crate) fn publish_clock_offset(peer: NodeId, clock: &PeerClock, now: LocalTime) {
    gauge!("galoo_clock_peer_offset_seconds", "peer" => peer.to_string()).set(clock_offset_seconds(clock, now));
}

/// Assumes that the peer read its clock halfway through the round trip.
#[expect(clippy::cast_precision_loss, reason = "a gauge is a float")]
fn clock_offset_seconds(clock: &PeerClock, now: LocalTime) -> f64 {
    let since_ms = now.monotonic_ms.saturating_sub(clock.sent_ms.midpoint(clock.received_ms));
    (now.wall_ms as f64 - clock.wall_ms.saturating_add(since_ms) as f64) / 1e3
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_shard_is_unavailable_without_a_quorum_or_a_leader() {
        let role = |leader| Some(Role { leader, term: 1, leads: leader == 1 });
        // The voters, the reachable nodes, this node's role; then led, unavailable and under-replicated.
        for (voters, up, role, expected) in [
            (vec![1, 2, 3], vec![1, 2, 3], role(1), (1, 0, 0)),
            (vec![1, 2, 3], vec![1, 2], role(2), (0, 0, 1)),
            (vec![1, 2, 3], vec![1, 2, 3], role(0), (0, 1, 0)),
            (vec![1, 2, 3], vec![1], role(1), (1, 1, 1)),
            (vec![1, 2, 3, 4], vec![1, 2], role(2), (0, 1, 1)),
            (vec![2, 3, 4], vec![1, 2, 3], None, (0, 0, 1)),
            (vec![2], vec![1, 3], None, (0, 1, 1)),
            // The replica of n5 is stalled.
            (vec![1, 2, 5], vec![1, 2, 5], role(1), (1, 0, 1)),
        ] {
            let mut counts = ShardCounts::default();
            counts.add(&voters, &up.iter().copied().collect(), |voter| voter == 5, role.as_ref());
            assert_eq!((counts.led, counts.unavailable, counts.under_replicated), expected, "{voters:?} {up:?}");
        }
    }

    #[test]
    fn the_clock_offset_excludes_the_time_since_the_probe() {
        let clock = PeerClock { wall_ms: 10_000, verified: true, record: None, sent_ms: 100, received_ms: 300 };
        let offset = |wall_ms| clock_offset_seconds(&clock, LocalTime { wall_ms, monotonic_ms: 1_200 });
        assert_eq!([offset(11_000), offset(11_250), offset(10_500)], [0.0, 0.25, -0.5]);
    }
}
