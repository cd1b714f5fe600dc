//! Zones, the nodes that the meta group's leader sees as unreachable, and outages that the meta group must survive.

use std::collections::BTreeSet;

use galoo_cluster::{meta::MetaState, placement::spread::Candidates};
use galoo_consensus::members::Members;
use galoo_proto::{
    NodeId,
    meta::{ReplicaGone, meta_command::Body},
};

use super::{Bug, Violation, World, node::TICK_MS};

/// A node counts as unreachable after it has not run for this long.
const UNREACHABLE_AFTER_MS: u64 = 2_000;
/// When the node that is replaced is lost. All games exist by then.
const LOSS_AT_MS: u64 = 12_000;
/// When the outage begins. The meta group has reached its target members by then.
const OUTAGE_AT_MS: u64 = 24_000;
/// The time within the outage after which entries that were in flight have been applied.
const DRAIN_MS: u64 = 2_000;
/// The length of the outage, within which the meta group must commit again.
const OUTAGE_MS: u64 = 12_000;

/// Returns a node's zone. The first five nodes have a majority in one zone.
pub(crate) fn zone_of(node: u64) -> &'static str {
    match node {
        1..=3 => "a",
        4..=5 => "b",
        _ => "c",
    }
}

/// Returns the meta group's target members, as the leader computes them with `bug`.
pub(crate) fn meta_target(state: &MetaState, unreachable: &BTreeSet<NodeId>, current: &Members, bug: Bug) -> Members {
    match bug {
        Bug::MetaVotersIgnoreLiveness => Candidates::new(state, &BTreeSet::new()).meta_members(current),
        Bug::MetaVotersIgnoreZones => {
            let mut voters: Vec<u64> = state.nodes().map(|node| node.id).collect();
            let learners = voters.split_off(voters.len().min(5));
            Members { learners, ..Members::voting(voters) }
        }
        _ => Candidates::new(state, unreachable).meta_members(current),
    }
}

/// Stops all nodes of one zone.
pub(super) fn lose_zone(world: &mut World) -> Result<(), Violation> {
    world.survive_outage(|world| {
        let zone = zone_of(world.some_node());
        (0..world.nodes.len()).filter(|at| zone_of(world.nodes[*at].id) == zone).collect()
    })
}

/// Replaces one of three nodes without removing its old id, and then stops another.
pub(super) fn replace_and_stop(world: &mut World) -> Result<(), Violation> {
    world.scenario_state.retains_lost_nodes = true;
    if world.now == LOSS_AT_MS && world.can_lose(0) {
        world.lose(0);
    }
    // Otherwise the replacement would start at a random time, possibly after the outage has begun.
    if let Some(at) = world.nodes.iter().position(|node| !node.is_lost && !node.is_up()) {
        world.start(at);
    }
    world.survive_outage(|_| vec![1])
}

impl World {
    /// Returns the nodes that have not run for a while, as the probes of a real node would find them.
    pub fn unreachable_nodes(&mut self) -> BTreeSet<NodeId> {
        let last_ran = &mut self.scenario_state.last_ran;
        for node in &self.nodes {
            let at = last_ran.entry(node.id).or_insert(self.now);
            if node.runs(self.now) {
                *at = self.now;
            }
        }
        last_ran
            .iter()
            .filter(|(_, at)| **at + UNREACHABLE_AFTER_MS <= self.now)
            .map(|(node, _)| NodeId(*node))
            .collect()
    }

    /// Pauses the nodes that `choose` returns, and checks that the meta group commits without them.
    fn survive_outage(&mut self, choose: fn(&mut Self) -> Vec<usize>) -> Result<(), Violation> {
        // Availability cannot be required while other faults continue.
        self.fault_interval = u64::MAX >> 4;
        self.network.stop_faults();
        let Some(elapsed_ms) = self.now.checked_sub(OUTAGE_AT_MS) else { return Ok(()) };
        match elapsed_ms {
            0 => {
                for at in choose(self) {
                    self.nodes[at].pause(self.now + OUTAGE_MS);
                    self.record_trigger(at);
                }
            }
            DRAIN_MS => self.scenario_state.meta_index_in_outage = self.heard,
            OUTAGE_MS if self.heard == self.scenario_state.meta_index_in_outage => {
                return Err(Violation(format!("the meta group committed nothing in an outage of {OUTAGE_MS} ms")));
            }
            // The meta group rejects this command, but it takes an entry.
            ..OUTAGE_MS if self.now.is_multiple_of(5 * TICK_MS) => {
                self.propose_to_meta(&Body::ReplicaGone(ReplicaGone::default()))
            }
            _ => {}
        }
        Ok(())
    }
}
