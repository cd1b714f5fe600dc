//! The node's clock: supplies [`ClusterClock`] with the local clocks and with probes of the other nodes.
//!
//! Everything that is timestamped or expired must take its time from here, never from the wall clock.

mod record;

use std::{
    collections::{BTreeSet, HashMap},
    sync::{Arc, Mutex, MutexGuard},
    time::{Duration, Instant},
};

use futures::future::join_all;
use galoo_cluster::{
    clock::{Agreement, ClockProblem, ClockRecord, ClusterClock, LocalTime, PeerClock, ProbeRound},
    health::Probe,
};
use galoo_proto::{ClusterVersion, Hlc, NodeId, meta::NodeState, peer::ProbeResponse};
use tracing::{debug, error, info};

use crate::{
    LocalNode, NodeError, blocking,
    runtime::{gauges, scheduler::Change},
    unix_ms,
};

/// Interval between rounds of probes.
pub(crate) const PROBE_INTERVAL: Duration = Duration::from_secs(1);
/// The interval until another node has responded. The node leads no group during that time.
const FIRST_PROBE_INTERVAL: Duration = Duration::from_millis(50);
/// A peer that misses this many probes in a row is silent. With their timeouts, that takes about eight seconds.
const SILENT_PROBES: u32 = 4;
/// Interval between writes of the clock record. It must be well below [`galoo_cluster::clock::EXPIRY_SLACK_MS`].
const SAVE_INTERVAL: Duration = Duration::from_secs(60);
/// A larger step of the expiry time, as after a confirmation, makes the workers visit every shard.
const EXPIRY_STEP_MS: u64 = 60_000;

/// A node's cluster time and hybrid logical clock (HLC).
pub struct Clock {
    local: Arc<LocalNode>,
    started: Instant,
    state: Mutex<ClockState>,
}

struct ClockState {
    cluster: ClusterClock,
    /// The last timestamp that this node assigned or closed.
    hlc: Hlc,
    /// The state of each peer according to its latest probe response.
    peers: HashMap<NodeId, PeerState>,
    /// The number of consecutive probes that each peer has not answered.
    missed_probes: HashMap<NodeId, u32>,
}

#[derive(Clone, Copy, PartialEq, Eq)]
enum PeerState {
    Skewed,
    Healthy,
}

impl Clock {
    /// Creates the clock from the record in the data directory.
    pub(crate) fn open(local: &Arc<LocalNode>) -> Arc<Self> {
        let config = local.config();
        let now = LocalTime { wall_ms: unix_ms(), monotonic_ms: 0 };
        let cluster = ClusterClock::new(config.clock, record::read(&config.data_dir), now);
        let state = ClockState { cluster, hlc: Hlc(0), peers: HashMap::new(), missed_probes: HashMap::new() };
        Arc::new(Self { local: local.clone(), started: Instant::now(), state: Mutex::new(state) })
    }

    /// Returns the milliseconds since the node started.
    pub(crate) fn monotonic_ms(&self) -> u64 {
        u64::try_from(self.started.elapsed().as_millis()).unwrap_or(u64::MAX)
    }

    /// Locks the state and then reads the clocks, so that the readings are not older than the state.
    fn lock(&self) -> (MutexGuard<'_, ClockState>, LocalTime) {
        let state = self.state.lock().expect("clock lock poisoned");
        (state, LocalTime { wall_ms: unix_ms(), monotonic_ms: self.monotonic_ms() })
    }

    /// Returns a timestamp for a new command, above all that this node has assigned or closed.
    pub(crate) fn stamp(&self) -> Hlc {
        let (mut state, now) = self.lock();
        state.hlc = state.hlc.next(state.cluster.time_ms(now));
        state.hlc
    }

    /// Makes all further timestamps of this node greater than `closed`, which must not be in the future.
    pub(crate) fn close(&self, closed: Hlc) {
        let (mut state, _) = self.lock();
        state.hlc = state.hlc.max(closed);
    }
}

/// Formats a clock difference in its largest whole unit.
fn roughly(ms: u64) -> String {
    match ms / 1_000 {
        0..2 => format!("{ms} ms"),
        seconds @ 2..120 => format!("{seconds} seconds"),
        seconds @ 120..7_200 => format!("{} minutes", seconds / 60),
        seconds @ 7_200..172_800 => format!("{} hours", seconds / 3_600),
        seconds => format!("{} days", seconds / 86_400),
    }
}

fn describe(problem: ClockProblem) -> String {
    match problem {
        ClockProblem::Skewed { ahead_ms } => format!(
            "the system clock is {} {} the other nodes' clocks, so this node uses their time and expires nothing; \
             correct the clock",
            roughly(ahead_ms.unsigned_abs()),
            if ahead_ms > 0 { "ahead of" } else { "behind" }
        ),
        ClockProblem::Jumped { ahead_ms } => format!(
            "the system clock is {} ahead of the last accepted time, so timestamps and expiry continue from that \
             time; correct the clock, or run `galoo cluster confirm-clock` if it is right",
            roughly(ahead_ms)
        ),
    }
}

impl Clock {
    /// Returns cluster time in Unix milliseconds. It is the wall clock, unless that is known or suspected to be wrong.
    pub fn cluster_time_ms(&self) -> u64 {
        let (state, now) = self.lock();
        state.cluster.time_ms(now)
    }

    /// Returns the current HLC time without advancing the clock. Reads use it to decide which cells have expired.
    pub(crate) fn now(&self) -> Hlc {
        let (state, now) = self.lock();
        state.hlc.max(Hlc::from_millis(state.cluster.time_ms(now)))
    }

    /// Returns the time for retention and garbage collection, or `None` if this node must not expire anything.
    pub(crate) fn expiry_time(&self) -> Option<Hlc> {
        let (state, now) = self.lock();
        state.cluster.expiry_time_ms(now).map(Hlc::from_millis)
    }

    /// Returns the time up to which this node may delete expired data, in Unix milliseconds. It is 0 if it must not.
    pub fn expiry_time_ms(&self) -> u64 {
        self.expiry_time().map_or(0, Hlc::millis)
    }

    /// Returns why this node does not use its wall clock, and how to fix that.
    pub fn clock_problem(&self) -> Option<String> {
        let (state, now) = self.lock();
        state.cluster.problem(now).map(describe)
    }

    /// Returns whether a node's clock is known to differ from the majority's, so that it refuses to lead.
    pub(crate) fn has_bad_clock(&self, node: NodeId) -> bool {
        let (state, _) = self.lock();
        match node == self.local.identity().node() {
            true => state.cluster.agreement() == Agreement::Skewed,
            false => state.peers.get(&node) == Some(&PeerState::Skewed),
        }
    }

    /// Accepts the wall clock after a jump or a long downtime, and returns the time in Unix milliseconds.
    pub async fn confirm_clock(&self) -> Result<u64, NodeError> {
        let is_confirmed = {
            let (mut state, now) = self.lock();
            state.cluster.confirm(now)
        };
        if !is_confirmed {
            let reason = self.clock_problem().unwrap_or_else(|| "the other nodes have not confirmed it".to_owned());
            return Err(NodeError::InvalidState(format!(
                "cannot confirm the clock of {}: {reason}",
                self.local.identity().node()
            )));
        }
        info!("the operator confirmed the system clock");
        self.save_clock().await.map_err(NodeError::Internal)?;
        Ok(self.cluster_time_ms())
    }

    /// Returns the response to another node's probe.
    pub(crate) fn respond_to_probe(&self, caller: NodeId) -> ProbeResponse {
        let health = Some(self.local.health_report(caller));
        let (state, now) = self.lock();
        let agreement = state.cluster.agreement();
        let record = state.cluster.record();
        ProbeResponse {
            version_max: ClusterVersion::NEWEST.number(),
            version: self.local.recorded_version().number(),
            wall_ms: now.wall_ms,
            verified: agreement == Agreement::Verified,
            skewed: agreement == Agreement::Skewed,
            trusted_ms: record.map_or(0, |record| record.trusted_ms),
            expiry_limit_ms: record.map_or(0, |record| record.expiry_limit_ms),
            health,
            keyless_clients: self.local.keyless_clients(),
        }
    }

    /// Returns whether a peer has stopped answering probes. The connection to a hung node stays open much longer.
    pub(crate) fn is_silent(&self, node: NodeId) -> bool {
        self.lock().0.missed_probes.get(&node).is_some_and(|missed| *missed >= SILENT_PROBES)
    }

    /// Returns whether a node is this one, or responds to this one.
    pub fn is_reachable(&self, node: NodeId) -> bool {
        node == self.local.identity().node()
            || (self.local.transport().peer(node).is_some_and(|peer| peer.is_connected()) && !self.is_silent(node))
    }

    /// Returns the members that have missed their latest probes. A node that has just joined is not among them.
    pub fn unreachable_nodes(&self) -> BTreeSet<NodeId> {
        let missed_probes = self.lock().0.missed_probes.clone();
        let is_connected = |node| self.local.transport().peer(node).is_some_and(|peer| peer.is_connected());
        let unreachable = missed_probes
            .into_iter()
            .filter(|(node, missed)| *missed >= SILENT_PROBES || (*missed > 0 && !is_connected(*node)));
        unreachable.map(|(node, _)| node).collect()
    }

    /// Probes the other members once, and updates cluster time and the health of the links.
    pub(crate) async fn check_clock(&self) {
        let meta = self.local.meta();
        let me = self.local.identity().node();
        let members = meta.nodes().filter(|node| node.state() != NodeState::NodeRemoved).map(|node| NodeId(node.id));
        let others: Vec<_> = members.filter(|node| *node != me).collect();
        let probes = others.iter().filter_map(|node| self.local.transport().peer(*node)).map(|peer| async move {
            let (sent, sent_ms) = (Instant::now(), self.monotonic_ms());
            let mut response = peer.probe().await;
            let probe = response.as_mut().ok().map(|response| Probe {
                round_trip: sent.elapsed(),
                report: response.health.take().unwrap_or_default(),
            });
            ((peer.id(), probe), (peer.id(), response, sent_ms, self.monotonic_ms()))
        });
        let (links, responses): (Vec<_>, Vec<_>) = join_all(probes).await.into_iter().unzip();
        self.local.record_probes(links, self.started.elapsed());

        let (mut state, now) = self.lock();
        let mut round = ProbeRound { members: others.len() + 1, ..Default::default() };
        state.peers.retain(|node, _| others.contains(node));
        state.missed_probes.retain(|node, _| others.contains(node));
        for (node, response, sent_ms, received_ms) in responses {
            let missed = state.missed_probes.entry(node).or_default();
            *missed = if response.is_ok() { 0 } else { missed.saturating_add(1) };
            let Ok(ProbeResponse { wall_ms, verified, skewed, trusted_ms, expiry_limit_ms, .. }) = response else {
                continue;
            };
            let record = (trusted_ms > 0).then_some(ClockRecord { trusted_ms, expiry_limit_ms });
            let clock = PeerClock { wall_ms, verified, record, sent_ms, received_ms };
            gauges::publish_clock_offset(node, &clock, now);
            round.peers.push(clock);
            state.peers.insert(node, if skewed { PeerState::Skewed } else { PeerState::Healthy });
        }
        let could_lead = state.cluster.may_lead();
        state.cluster.update(now, &round);
        if !could_lead {
            // Commands that were rejected in the meantime may have advanced the HLC by the unchecked wall clock.
            state.hlc = state.hlc.min(Hlc::from_millis(state.cluster.time_ms(now)));
        }
        if state.cluster.may_lead() != could_lead {
            self.local.driver().set_may_lead(!could_lead);
        }
    }

    /// Checks the clock periodically, reports its state and keeps its record.
    pub(crate) async fn watch_clock(self: Arc<Self>) {
        let mut saved_at = None::<Instant>;
        let mut reported = None;
        let mut expiry_ms = None::<u64>;
        loop {
            self.check_clock().await;
            let (cluster, now) = {
                let (state, now) = self.lock();
                (state.cluster.clone(), now)
            };
            publish_metrics(&cluster, now);
            if let Some(now_ms) = cluster.expiry_time_ms(now)
                && expiry_ms.replace(now_ms).is_some_and(|before_ms| now_ms > before_ms + EXPIRY_STEP_MS)
            {
                // Idle shards are otherwise visited only after minutes.
                self.local
                    .open_shards()
                    .into_iter()
                    .for_each(|(shard, _)| self.local.store().changes.notify_change(shard, Change::Minor));
            }
            let problem = cluster.problem(now);
            if problem.as_ref().map(std::mem::discriminant) != reported {
                reported = problem.as_ref().map(std::mem::discriminant);
                match problem {
                    Some(problem) => error!("{}", describe(problem)),
                    None => info!("the system clock is trusted again"),
                }
            }
            if cluster.record().is_some() && saved_at.is_none_or(|at| at.elapsed() >= SAVE_INTERVAL) {
                saved_at = Some(Instant::now());
                // An old record only delays expiry.
                let _ = self.save_clock().await.inspect_err(|failure| debug!(failure, "failed to save the clock"));
            }
            let is_unchecked = cluster.agreement() == Agreement::Unchecked;
            tokio::time::sleep(if is_unchecked { FIRST_PROBE_INTERVAL } else { PROBE_INTERVAL }).await;
        }
    }

    async fn save_clock(&self) -> Result<(), String> {
        let Some(clock) = self.lock().0.cluster.record() else { return Ok(()) };
        let dir = self.local.config().data_dir.clone();
        let written = blocking(move || record::write(&dir, clock)).await;
        written.map_err(|failure| failure.to_string())?.map_err(|failure| failure.to_string())
    }

    /// Returns whether `time` is so far ahead that no clock in the cluster has reached it.
    pub(crate) fn is_future(&self, time: Hlc) -> bool {
        time.millis() > self.cluster_time_ms().saturating_add(self.local.config().clock.offset_max_ms)
    }
}

#[expect(clippy::cast_precision_loss, reason = "a gauge is a float")]
fn publish_metrics(cluster: &ClusterClock, now: LocalTime) {
    let time_ms = cluster.time_ms(now);
    metrics::gauge!("galoo_clock_trusted").set(f64::from(u8::from(cluster.problem(now).is_none())));
    metrics::gauge!("galoo_clock_offset_seconds").set((now.wall_ms as f64 - time_ms as f64) / 1e3);
    let lag_ms = cluster.record().map_or(0, |record| time_ms.saturating_sub(record.expiry_limit_ms));
    metrics::gauge!("galoo_clock_expiry_lag_seconds").set(lag_ms as f64 / 1e3);
}
