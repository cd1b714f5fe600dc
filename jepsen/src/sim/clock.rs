//! Cluster time on the simulated nodes, and large jumps of their wall clocks.
//!
//! Each node drives a [`ClusterClock`] as the server does: it probes its peers over the network, persists the clock's
//! record, and leads only while the clock allows it. Only the [retention](super::retention) workload runs these clocks.
//! In other runs, nodes timestamp commands with their wall clocks.

use std::collections::BTreeMap;

use galoo_cluster::clock::{Agreement, ClockLimits, ClusterClock, PeerClock, ProbeRound};

use super::{
    Violation, World,
    network::{Endpoint, Packet},
    node::Node,
};

/// Interval between rounds of probes.
const PROBE_EVERY_MS: u64 = 1_000;
/// The interval until another node has responded.
const FIRST_PROBE_EVERY_MS: u64 = 50;
/// The time after which a round ends without the missing responses.
const PROBE_TIMEOUT_MS: u64 = 500;
/// Interval between writes of the clock record.
const SAVE_EVERY_MS: u64 = 10_000;
/// Mean number of steps between changes of the wall clocks.
const JUMP_ONE_IN: u64 = 250;
const DAY_MS: i64 = 86_400_000;
/// Wall clock offsets to draw from. Each is either below [`ClockLimits::jump_max_ms`], or more than that limit above
/// all such offsets. A sequence of accepted jumps therefore never carries cluster time beyond the limit.
const OFFSETS_DAYS: [i64; 8] = [1, 3, 20, 100, 365, 3_650, -2, -365];

/// One process's cluster time.
pub(crate) struct NodeClock {
    pub(crate) cluster: ClusterClock,
    probes: Option<Probes>,
    probe_at: u64,
    save_at: u64,
}

/// A round of probes in flight.
struct Probes {
    /// The node's monotonic clock when it sent the probes, which also identifies the round.
    sent_ms: u64,
    deadline: u64,
    responses: BTreeMap<Endpoint, PeerClock>,
}

/// Sets the wall clock of one node or of all nodes, while they run or across a restart, or corrects all clocks.
pub(super) fn jump_clocks(world: &mut World) -> Result<(), Violation> {
    // A node without a record has no accepted time to compare a jump with.
    if world.nodes.iter().any(|node| node.disk.clock_record.is_none()) || !world.rng.one_in(JUMP_ONE_IN) {
        return Ok(());
    }
    if world.rng.one_in(3) {
        world.correct_clocks();
        return Ok(());
    }
    let index = usize::try_from(world.some_node() - 1).unwrap_or_default();
    let affected = if world.rng.one_in(2) { 0..world.nodes.len() } else { index..index + 1 };
    let (ahead_ms, restarts) = (*world.rng.of(&OFFSETS_DAYS) * DAY_MS, world.rng.one_in(3));
    world.record_trigger(affected.start);
    for at in affected {
        world.trace.note(world.now, ("clock", at, ahead_ms));
        world.nodes[at].ahead_ms = ahead_ms;
        if restarts {
            world.crash(at);
            world.start(at);
        }
    }
    Ok(())
}

impl Node {
    /// Records a peer's response to a probe, unless its round has ended.
    pub(super) fn clock_reported(&mut self, now: u64, from: Endpoint, peer: PeerClock) {
        let received_ms = self.local_time(now).monotonic_ms;
        let probes = self.process.as_mut().and_then(|process| process.clock.as_mut()?.probes.as_mut());
        if let Some(probes) = probes.filter(|probes| probes.sent_ms == peer.sent_ms) {
            probes.responses.entry(from).or_insert(PeerClock { received_ms, ..peer });
        }
    }
}

impl World {
    /// Sets every wall clock to true time.
    pub(super) fn correct_clocks(&mut self) {
        self.nodes.iter_mut().for_each(|node| node.ahead_ms = 0);
    }

    /// Creates the clock of a node that has just started, and starts or ends a round of probes if one is due.
    pub(super) fn run_clock(&mut self, at: usize) {
        let (now, members) = (self.now, self.nodes.len());
        let node = &mut self.nodes[at];
        let id = node.id;
        let local = node.local_time(now);
        let runs = node.runs(now);
        let record = node.disk.clock_record;
        let Some(process) = &mut node.process else { return };
        let clock = process.clock.get_or_insert_with(|| {
            let cluster = ClusterClock::new(ClockLimits::default(), record, local);
            NodeClock { cluster, probes: None, probe_at: 0, save_at: 0 }
        });
        let has_ended = |probes: &mut Probes| runs && (probes.responses.len() + 1 == members || now >= probes.deadline);
        if let Some(probes) = clock.probes.take_if(has_ended) {
            let round = ProbeRound { members, peers: probes.responses.into_values().collect() };
            clock.cluster.update(local, &round);
            let is_unchecked = clock.cluster.agreement() == Agreement::Unchecked;
            clock.probe_at = now + if is_unchecked { FIRST_PROBE_EVERY_MS } else { PROBE_EVERY_MS };
            if clock.cluster.record().is_some() && now >= clock.save_at {
                (node.disk.clock_record, clock.save_at) = (clock.cluster.record(), now + SAVE_EVERY_MS);
            }
        }
        if runs && clock.probes.is_none() && now >= clock.probe_at {
            let sent_ms = local.monotonic_ms;
            clock.probes = Some(Probes { sent_ms, deadline: now + PROBE_TIMEOUT_MS, responses: BTreeMap::new() });
            for peer in (1..=members as u64).filter(|peer| *peer != id) {
                let (from, to) = (Endpoint::Node(id), Endpoint::Node(peer));
                self.network.send(now, from, to, Packet::ClockProbe { sent_ms }, &mut self.rng);
            }
        }
        let may_lead = clock.cluster.may_lead();
        process.set_may_lead(may_lead);
    }

    /// Responds to another node's probe.
    pub(super) fn clock_probed(&mut self, at: usize, from: Endpoint, sent_ms: u64) {
        let node = &self.nodes[at];
        let Some(clock) = node.cluster_clock() else { return };
        let report = PeerClock {
            wall_ms: node.local_time(self.now).wall_ms,
            verified: clock.agreement() == Agreement::Verified,
            record: clock.record(),
            sent_ms,
            // The probing node sets this when the response arrives.
            received_ms: sent_ms,
        };
        self.network.send(self.now, Endpoint::Node(node.id), from, Packet::ClockReport(report), &mut self.rng);
    }
}
