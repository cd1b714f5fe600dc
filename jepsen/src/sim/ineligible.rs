//! Faults that make a replica ineligible to lead, and the liveness checks that it gives up its leadership.
//!
//! An apply failure makes one node unable to decode a group's next entry, as if a newer binary had written it. The
//! replica stays failed until its node restarts. The meta group is spared, because the simulated operator needs it on
//! every node.

use std::collections::{BTreeMap, BTreeSet};

use galoo_consensus::GroupId;

use super::{
    STEP_MS, Violation, World,
    node::{META, Node, Process},
};

/// The running time within which an ineligible replica must stop leading, whatever other faults occur.
const RESIGN_MS_MAX: u64 = 3_000;
/// The time within which another replica must lead after an apply failure, if no other faults occur.
const TAKEOVER_MS_MAX: u64 = 10_000;

/// The injected faults and the check state of one process.
#[derive(Default)]
pub(crate) struct Ineligibility {
    /// The groups whose next entry fails to apply.
    pub(crate) failing: BTreeSet<GroupId>,
    /// Whether the node is barred from leading.
    is_barred: bool,
    /// For each group, the running time for which the replica has led while ineligible.
    led_ms: BTreeMap<GroupId, u64>,
    /// The time since an apply failure in which no other replica has taken over.
    leaderless_ms: u64,
}

impl Process {
    fn leads(&self, group: GroupId) -> bool {
        self.raft.role(group).is_some_and(|role| role.leads)
    }

    fn voter_count(&self, group: GroupId) -> usize {
        self.raft.members(group).map_or(0, |members| members.voters.len())
    }

    /// Allows or forbids this node to lead.
    pub(crate) fn set_may_lead(&mut self, may_lead: bool) {
        self.ineligibility.is_barred = !may_lead;
        self.raft.set_may_lead(may_lead);
    }

    /// Returns the groups that this node leads although it must not.
    fn led_while_ineligible(&self) -> Vec<GroupId> {
        let is_barred = |group: &GroupId| self.ineligibility.is_barred && self.voter_count(*group) > 1;
        let barred = self.machines.keys().copied().filter(is_barred);
        self.apply.failed().chain(barred).filter(|group| self.leads(*group)).collect()
    }
}

impl Node {
    /// Returns whether a replica on this node has failed or is about to.
    pub(crate) fn has_apply_failure(&self) -> bool {
        self.process
            .as_ref()
            .is_some_and(|process| !process.ineligibility.failing.is_empty() || process.apply.failed().next().is_some())
    }
}

/// Fails random replicas, leaders and followers alike. Random crashes restart them.
pub(super) fn fail_replicas(world: &mut World) -> Result<(), Violation> {
    world.each_at_random(800, Node::is_up, |world, at| {
        let Some(process) = &mut world.nodes[at].process else { return };
        let is_shard_group = |group: &GroupId| *group != META && process.group_of(*group) == *group;
        let groups: Vec<GroupId> = process.machines.keys().copied().filter(is_shard_group).collect();
        if !groups.is_empty() {
            process.ineligibility.failing.insert(*world.rng.of(&groups));
        }
    })?;
    check_resigned(world)
}

/// Bars random nodes from leading, and allows them again.
pub(super) fn bar_nodes(world: &mut World) -> Result<(), Violation> {
    world.each_at_random(300, Node::is_up, |world, at| {
        let may_lead = !world.rng.one_in(3);
        if let Some(process) = &mut world.nodes[at].process {
            process.set_may_lead(may_lead);
        }
    })?;
    check_resigned(world)
}

/// Fails one leader in an otherwise healthy cluster. Another replica must take over, although no node restarts.
pub(super) fn fail_one_leader(world: &mut World) -> Result<(), Violation> {
    const FAILS_FROM_MS: u64 = 8_000;
    world.fault_interval = u64::MAX >> 4;
    world.network.stop_faults();
    let Some(at) = world.nodes.iter().position(Node::has_apply_failure) else {
        let is_everywhere = |group: GroupId| {
            world.nodes.iter().all(|node| node.process.as_ref().is_some_and(|process| process.voter_count(group) >= 3))
        };
        let led = |(at, node): (usize, &Node)| {
            let mut groups = node.terms_led().into_iter().map(|(group, _)| group);
            groups.find(|group| *group != META && is_everywhere(*group)).map(|group| (at, group))
        };
        let chosen = if world.now >= FAILS_FROM_MS { world.nodes.iter().enumerate().find_map(led) } else { None };
        if let Some((at, group)) = chosen
            && let Some(process) = &mut world.nodes[at].process
        {
            process.ineligibility.failing.insert(group);
            world.record_trigger(at);
        }
        return Ok(());
    };
    let id = world.nodes[at].id;
    let failed = world.nodes[at].process.as_ref().and_then(|process| process.apply.failed().next());
    let Some(group) = failed else { return Ok(()) };
    // A group that has merged into another one needs no leader.
    let is_served = |process: &Process| process.leads(group) || process.group_of(group) != group;
    let is_served = world.nodes.iter().any(|node| node.id != id && node.process.as_ref().is_some_and(is_served));
    let Some(Process { ineligibility, .. }) = &mut world.nodes[at].process else { return Ok(()) };
    ineligibility.leaderless_ms = if is_served { 0 } else { ineligibility.leaderless_ms + STEP_MS };
    if ineligibility.leaderless_ms > TAKEOVER_MS_MAX {
        return Err(Violation(format!("{group} failed on node {id}, and no other node led for {TAKEOVER_MS_MAX} ms")));
    }
    Ok(())
}

/// Checks that no ineligible replica keeps leading. Called once per step.
fn check_resigned(world: &mut World) -> Result<(), Violation> {
    let now = world.now;
    for node in world.nodes.iter_mut().filter(|node| node.runs(now)) {
        let id = node.id;
        let Some(process) = &mut node.process else { continue };
        let before = std::mem::take(&mut process.ineligibility.led_ms);
        for group in process.led_while_ineligible() {
            let led_ms = before.get(&group).copied().unwrap_or_default() + STEP_MS;
            if led_ms > RESIGN_MS_MAX {
                return Err(Violation(format!("node {id} still leads {group} {led_ms} ms after it became ineligible")));
            }
            process.ineligibility.led_ms.insert(group, led_ms);
        }
    }
    Ok(())
}
