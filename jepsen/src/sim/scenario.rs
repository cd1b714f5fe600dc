//! Scenarios that target known bugs of other systems. Each bug needs two or three conditions to coincide, which random
//! faults rarely achieve.
//!
//! A scenario's trigger inspects the cluster at every step of the fault phase and injects its fault at the critical
//! moment. Random faults continue alongside, and the oracle checks the run as usual. The report counts the triggers,
//! because a scenario that never triggers proves nothing.

use std::collections::{BTreeMap, BTreeSet};

use galoo_cluster::replicas::{hosts, wanted};
use galoo_consensus::GroupId;
use galoo_proto::ShardId;

use super::{
    Violation, World, clock, erasure, ineligible,
    node::{META, Node, Process, TICK_MS},
    ordered_appends, outages, retention, snapshot_reads, transactions,
    workload::NewWorkload,
};

/// A fault pattern that targets a known bug.
pub struct Scenario {
    /// The name that `--scenario` accepts, such as `R6`.
    pub name: &'static str,
    /// A description of the bug that the scenario targets.
    pub known_bug: &'static str,
    /// Whether nodes are permanently lost and replaced.
    pub(crate) loses_nodes: bool,
    /// The size of the cluster, or `None` to derive it from the seed.
    pub(crate) nodes: Option<u64>,
    /// The workload that runs in addition to the usual clients, if any.
    pub(super) workload: Option<NewWorkload>,
    trigger: ScenarioFn,
}

type ScenarioFn = fn(&mut World) -> Result<(), Violation>;

const fn trigger(name: &'static str, known_bug: &'static str, trigger: ScenarioFn) -> Scenario {
    Scenario { name, known_bug, loses_nodes: false, nodes: None, workload: None, trigger }
}

const fn loss(name: &'static str, known_bug: &'static str, trigger: ScenarioFn) -> Scenario {
    Scenario { name, known_bug, loses_nodes: true, nodes: None, workload: None, trigger }
}

const fn workload(name: &'static str, known_bug: &'static str, new: NewWorkload, trigger: ScenarioFn) -> Scenario {
    Scenario { name, known_bug, loses_nodes: false, nodes: None, workload: Some(new), trigger }
}

/// The state that a scenario keeps between steps.
#[derive(Default)]
pub(crate) struct ScenarioState {
    /// The term in which each group was last seen to have a leader.
    terms: BTreeMap<GroupId, u64>,
    acknowledged: u64,
    /// Paused nodes, each with the time at which it resumes and clients are redirected to it.
    paused: Vec<(usize, u64)>,
    /// A lagging node, its deadline to catch up, and the indexes that other nodes had applied when it recovered.
    late: Option<(usize, u64, BTreeMap<GroupId, u64>)>,
    /// The smallest block of a snapshot. A transfer takes one round trip per block, so this sets its lowest speed.
    pub(crate) block_bytes_min: usize,
    /// Shards whose replicas are moving, each with the leader that has just completed the move, if any.
    moved: BTreeMap<u64, Option<usize>>,
    /// A partitioned leader, and the time at which other nodes rebuild from its state.
    stale: Option<(usize, u64)>,
    /// A node that receives half of all reads and no writes, until the given time. Writes would wake its groups or
    /// block the clients.
    pub(crate) lure: Option<(u64, u64)>,
    /// Per shard, the generation on which the last requested replica move was based.
    pub(crate) requested_moves: BTreeMap<u64, u64>,
    /// When each node was last seen to run.
    pub(crate) last_ran: BTreeMap<u64, u64>,
    /// Whether the operator leaves lost nodes in the cluster until the faults stop.
    pub(crate) retains_lost_nodes: bool,
    /// The meta group's applied index early in an outage.
    pub(crate) meta_index_in_outage: u64,
}

/// All scenarios.
pub const SCENARIOS: &[Scenario] = &[
    trigger("R1", "a membership change starts before the previous one is applied", |world| {
        world.each_at_random(300, Node::leads_any, |world, at| {
            world.nodes[at].lags_until = world.now + 500 + world.rng.next_below(2_000);
            let Some(state) = world.newest_state() else { return };
            state.shards().for_each(|shard| world.move_replicas(&state, shard));
        })
    }),
    trigger("R2", "a node forgets its vote in a crash and votes again in the same term", start_competing_elections),
    trigger("R3", "a replica removed before its first snapshot restores stale state", |world| {
        world.move_some(200);
        world.each_at_random(10, Node::lacks_state, |world, at| {
            let Some(state) = world.newest_state() else { return };
            for group in world.nodes[at].groups_without_state() {
                if let Some(shard) = state.shard(ShardId(group.0)) {
                    world.request_replica_removal(shard, at);
                }
            }
            world.crash(at);
        })
    }),
    trigger("R4", "a removed replica continues to serve reads", |world| {
        let Some(state) = world.newest_state() else { return Ok(()) };
        let leaves = |node: &Node| {
            state.shards().any(|shard| hosts(shard).contains(&node.id) && !wanted(shard).contains(&node.id))
        };
        world.each_at_random(50, leaves, |world, at| {
            world.isolate(at, 4_000);
            let node = world.nodes[at].id;
            world.clients.iter_mut().for_each(|client| client.redirect_to(node));
        })
    }),
    trigger("R6", "a pause between the leadership check and the read causes a stale read", |world| {
        // Redirect all clients to the node as soon as it resumes, while it is still partitioned.
        let now = world.now;
        for (at, _) in world.scenario_state.paused.extract_if(.., |(_, until)| *until <= now) {
            let node = world.nodes[at].id;
            world.clients.iter_mut().for_each(|client| client.redirect_to(node));
        }
        world.each_at_random(100, Node::has_reads, |world, at| {
            let until = world.now + 1_500 + world.rng.next_below(4_000);
            world.nodes[at].pause(until);
            world.network.part(&BTreeSet::from([world.nodes[at].id]), until + 1_000, false, false);
            world.scenario_state.paused.push((at, until));
        })
    }),
    trigger("asleep", "the leader of a hibernating group serves reads after it was replaced", |world| {
        if world.scenario_state.lure.is_some_and(|(_, until)| world.now < until) {
            return Ok(());
        }
        world.each_at_random(20, Node::leads_hibernating, |world, at| {
            let (node, until) = (world.nodes[at].id, world.now + 4_000 + world.rng.next_below(4_000));
            world.network.part(&BTreeSet::from([node]), until, false, false);
            world.scenario_state.lure = Some((node, until));
        })
    }),
    trigger("R7", "a node continues to serve reads after transferring leadership", |world| {
        world.each_at_random(
            10,
            |node| node.has_reads() && node.leads_any(),
            |world, at| {
                let to = world.some_node();
                world.transfer_leaderships(at, to);
            },
        )
    }),
    trigger("R9", "a partitioned node diverges after a restart", |world| {
        world.each_at_random(2_500, Node::is_up, |world, at| {
            world.isolate(at, 6_000);
            world.crash(at);
        })
    }),
    trigger("R10", "a new leader serves reads before committing an entry in its term", |world| {
        for at in 0..world.nodes.len() {
            for (group, term) in world.nodes[at].terms_led() {
                let previous = world.scenario_state.terms.insert(group, term);
                if previous.is_none_or(|previous| previous < term) {
                    let node = world.nodes[at].id;
                    world.clients.iter_mut().for_each(|client| client.redirect_to(node));
                    world.record_trigger(at);
                }
            }
        }
        Ok(())
    }),
    trigger("R12", "reads return uncommitted writes", |world| {
        world.each_at_random(
            40,
            |node| node.leads_any() && node.has_proposals(),
            |world, at| {
                world.isolate(at, 3_000);
                let node = world.nodes[at].id;
                world.clients.iter_mut().for_each(|client| client.redirect_to(node));
            },
        )
    }),
    trigger("R15", "the applied index is not written atomically with the applied state", |world| {
        world.each_at_random(100, Node::applies, |world, at| {
            world.nodes[at].disk.engine.flush().expect("in-memory flush succeeds");
            world.crash(at);
        })
    }),
    trigger("R17", "a write is acknowledged before it is synced, then all nodes lose power", |world| {
        let acknowledged = world.trace.report.acknowledged;
        if std::mem::replace(&mut world.scenario_state.acknowledged, acknowledged) < acknowledged
            && world.rng.one_in(60)
        {
            (0..world.nodes.len()).for_each(|at| world.crash(at));
            world.record_trigger(0);
        }
        Ok(())
    }),
    loss("R18", "a node skips a corrupt log record and continues", |world| {
        world.lose_at_random(400, |world, at| {
            world.crash(at);
            world.nodes[at].disk.log.corrupt_record();
            world.start(at);
        })
    }),
    loss("R19", "a node with a replaced disk rejoins under its old id without its votes", |world| {
        for node in std::mem::take(world.network.votes.get_or_insert_default()) {
            let at = usize::try_from(node - 1).unwrap_or_default();
            if world.can_lose(at) {
                world.record_trigger(at);
                world.lose(at);
            }
        }
        Ok(())
    }),
    trigger(
        "R22",
        "a long-paused node never catches up: the log is truncated past each snapshot before it is installed",
        |world| impair_and_catch_up(world, |node, until| node.pause(until)),
    ),
    trigger("R24", "one full disk stops the whole cluster", |world| {
        world.each_at_random(600, Node::leads_any, |world, at| {
            world.nodes[at].disk.full_until = world.now + 1_000 + world.rng.next_below(8_000);
        })
    }),
    trigger("R26", "a node with a slow disk keeps its leaderships", |world| {
        world.each_at_random(600, Node::leads_any, |world, at| {
            world.nodes[at].disk.slow_until = world.now + 1_000 + world.rng.next_below(8_000);
        })
    }),
    trigger("R28", "a replica that lags never catches up while clients write", |world| {
        impair_and_catch_up(world, |node, until| node.lags_until = until)
    }),
    trigger("R30", "a replica is rebuilt from a stale former leader", take_stale_state),
    trigger("R31", "a delayed rejection moves a follower's next index back to its match index", |world| {
        world.trace.report.triggers = *world.network.late_responses.get_or_insert_default();
        Ok(())
    }),
    trigger("R32", "a restarted node leaves a joint configuration that was not committed", |world| {
        world.each_at_random(20, Node::is_between_members, |world, at| {
            world.crash(at);
            world.start(at);
        })
    }),
    trigger("R37", "clocks jump by an hour, forwards and backwards", |world| {
        world.each_at_random(400, Node::is_up, |world, at| {
            world.nodes[at].ahead_ms = world.rng.next_below(7_200_000).cast_signed() - 3_600_000;
        })
    }),
    trigger("back", "responses from a removed replica count after it rejoins empty", |world| {
        world.network.late_responses.get_or_insert_default();
        world.move_some(100);
        world.each_at_random(20, Node::lacks_state, |_, _| {})
    }),
    trigger("failed", "a replica that fails to apply an entry keeps leading", ineligible::fail_replicas),
    trigger("takeover", "no replica takes over from a leader that failed to apply", ineligible::fail_one_leader),
    trigger("barred", "a node that must not lead keeps its leaderships or its leases", ineligible::bar_nodes),
    trigger("merged", "a merged shard is read from its stale state in the old group", |world| {
        if let Some(state) = world.newest_state().filter(|_| world.now.is_multiple_of(TICK_MS)) {
            world.plan_merges(&state, 20);
        }
        // Delay apply, so the node misses that the shard continues in its new group, and send it reads.
        world.each_at_random(5, Node::leads_frozen, |world, at| {
            world.nodes[at].lags_until = world.now + 1_500;
            world.scenario_state.lure = Some((world.nodes[at].id, world.now + 1_500));
        })
    }),
    loss("moved", "a leader is permanently lost right after it reports a completed replica move", lose_mover),
    Scenario {
        nodes: Some(7),
        ..trigger("zone", "the meta group's majority is in the zone that fails", outages::lose_zone)
    },
    Scenario {
        nodes: Some(3),
        ..loss("replaced", "a replaced node keeps its vote, and another node stops", outages::replace_and_stop)
    },
    workload("retention", "a wall clock that jumps ahead expires all events", retention::new, clock::jump_clocks),
    workload(
        "snapshot",
        "a read sees each shard at a different time",
        snapshot_reads::new,
        snapshot_reads::skew_and_lag,
    ),
    // This workload counts its own triggers: the erasures of players that a split has moved.
    workload("erasure", "a rollup keeps counting a player that is forgotten after a split", erasure::new, |_| Ok(())),
    workload("order", "retries reorder the pipelined batches of a stream", ordered_appends::new, |world| {
        world.each_at_random(1_000, Node::leads_any, |world, at| {
            let to = world.some_node();
            world.transfer_leaderships(at, to);
        })
    }),
    // These workloads inject their own faults, and count crashed coordinators and late commands as triggers.
    workload("bank", "a crash, a retry or a read splits or repeats a transfer", transactions::bank, |_| Ok(())),
    workload("lists", "transactions are not strictly serializable", transactions::lists, |_| Ok(())),
    workload("R11", "a re-elected coordinator forgets an open transaction", transactions::reelected_homes, |_| Ok(())),
    workload("R14", "a late commit or abort hits the next transaction", transactions::late_commands, |_| Ok(())),
    workload("accounts", "indexes or changes disagree with the cells", transactions::accounts, |_| Ok(())),
];

/// Transfers leadership to two nodes at once. A node that grants a vote crashes and restarts before the second request.
fn start_competing_elections(world: &mut World) -> Result<(), Violation> {
    for node in std::mem::take(world.network.votes.get_or_insert_default()) {
        let at = usize::try_from(node - 1).unwrap_or_default();
        world.crash(at);
        world.start(at);
        world.record_trigger(at);
    }
    world.each_at_random(300, Node::leads_any, |world, at| {
        let two = [world.some_node(), world.some_node()];
        if let Some(Process { raft, machines, .. }) = &mut world.nodes[at].process {
            machines.keys().for_each(|group| two.iter().for_each(|to| raft.transfer_leader(*group, *to)));
        }
    })
}

/// Partitions a leader, and about two seconds later rebuilds replicas on the other nodes from its stale state.
fn take_stale_state(world: &mut World) -> Result<(), Violation> {
    match world.scenario_state.stale {
        Some((from, at)) if world.now >= at => {
            world.scenario_state.stale = None;
            for to in (0..world.nodes.len()).filter(|to| *to != from) {
                if world.nodes[to].runs(world.now) {
                    world.rebuild(to, from);
                    world.record_trigger(to);
                }
            }
            Ok(())
        }
        Some(_) => Ok(()),
        None => world.each_at_random(100, Node::leads_any, |world, at| {
            let until = world.now + 2_000;
            world.network.part(&BTreeSet::from([world.nodes[at].id]), until, false, false);
            world.scenario_state.stale = Some((at, until - 100));
        }),
    }
}

/// Targets a leader that has just completed a replica move. It can no longer reach one new member, and can send only
/// heartbeats to the others. It is lost once the metadata records the move as complete and the old replica is gone.
fn lose_mover(world: &mut World) -> Result<(), Violation> {
    let Some(state) = world.newest_state() else { return Ok(()) };
    // Move one shard at a time, so that the other groups can survive the loss of a member.
    if state.shards().all(|shard| shard.wanted.is_empty()) && world.rng.one_in(10) {
        let shards: Vec<_> = state.shards().collect();
        if !shards.is_empty() {
            let shard = *world.rng.of(&shards);
            world.move_replicas(&state, shard);
        }
    }
    for shard in state.shards() {
        let group = GroupId(shard.id);
        let leads = |node: &Node| node.terms_led().into_iter().find(|(of, _)| *of == group).map(|(_, term)| term);
        let leader = (0..world.nodes.len()).filter_map(|at| Some((leads(&world.nodes[at])?, at))).max();
        let previous = world.scenario_state.moved.get(&shard.id).copied();
        match (previous, leader) {
            (Some(Some(mover)), _) if shard.wanted.is_empty() => {
                world.scenario_state.moved.remove(&shard.id);
                if world.can_lose(mover) {
                    world.lose(mover);
                    world.record_trigger(mover);
                }
            }
            (_, _) if shard.wanted.is_empty() => drop(world.scenario_state.moved.remove(&shard.id)),
            (Some(None), Some((_, at))) if !world.nodes[at].changes_members(group) => {
                world.scenario_state.moved.insert(shard.id, Some(at));
                let node = world.nodes[at].id;
                let knows = |other: &&Node| shard.wanted.contains(&other.id) && other.id != node;
                let next =
                    world.nodes.iter().filter(knows).max_by_key(|other| other.last_index(group)).map(|next| next.id);
                world.network.withhold_from(node, next, world.now + 1_500);
            }
            (None, Some((_, at))) if world.nodes[at].changes_members(group) => {
                world.scenario_state.moved.insert(shard.id, None);
            }
            _ => {}
        }
    }
    Ok(())
}

/// Impairs a node for 12 seconds while clients write. It must catch up within another 10 seconds under the same load.
fn impair_and_catch_up(world: &mut World, harm: fn(&mut Node, u64)) -> Result<(), Violation> {
    const HANGS_AT_MS: u64 = 8_000;
    const HANGS_MS: u64 = 12_000;
    const CATCHES_UP_MS: u64 = 10_000;
    const BLOCK_BYTES_PER_CALL: usize = 50;
    // The state grows with the load. With the smallest blocks, a busy shard's transfer alone would exceed the deadline.
    // With these it still takes about a second, during which the leader must retain its log.
    world.scenario_state.block_bytes_min =
        BLOCK_BYTES_PER_CALL * world.clients.iter().map(|client| client.calls_max).sum::<usize>();
    // Disable the other faults, since catching up cannot be required while they continue.
    world.fault_interval = u64::MAX >> 4;
    world.network.stop_faults();
    if world.now == HANGS_AT_MS {
        let at = usize::try_from(world.rng.next_below(world.nodes.len() as u64)).unwrap_or_default();
        harm(&mut world.nodes[at], world.now + HANGS_MS);
        world.scenario_state.late = Some((at, world.now + HANGS_MS + CATCHES_UP_MS, BTreeMap::new()));
        world.record_trigger(at);
    }
    let Some((at, until, applied_by_others)) = &mut world.scenario_state.late else { return Ok(()) };
    if world.now + CATCHES_UP_MS < *until {
        return Ok(());
    }
    if applied_by_others.is_empty() {
        for (group, applied) in world.nodes.iter().flat_map(Node::entries_applied) {
            let most = applied_by_others.entry(group).or_default();
            *most = applied.max(*most);
        }
    }
    let (node, applied) = (&world.nodes[*at], world.nodes[*at].entries_applied());
    let lagging =
        applied_by_others.iter().find(|(group, index)| applied.get(*group).is_none_or(|applied| applied < *index));
    match lagging {
        None => world.scenario_state.late = None,
        Some((group, index)) if world.now >= *until => {
            let node = node.describe();
            return Err(Violation(format!(
                "{group} was applied to {index} when a node recovered; it still lags ten seconds later: {node}"
            )));
        }
        Some(_) => {}
    }
    Ok(())
}

impl Scenario {
    /// Returns the scenario with this name, ignoring case.
    pub fn named(name: &str) -> Option<&'static Self> {
        SCENARIOS.iter().find(|scenario| scenario.name.eq_ignore_ascii_case(name))
    }
}

impl World {
    /// Runs the trigger of the run's scenario, if there is one.
    pub(crate) fn run_scenario(&mut self) -> Result<(), Violation> {
        self.scenario.map_or(Ok(()), |scenario| (scenario.trigger)(self))
    }

    /// Moves the replicas of each shard without a pending move with probability 1/`one_in`.
    fn move_some(&mut self, one_in: u64) {
        let Some(state) = self.newest_state() else { return };
        for shard in state.shards().filter(|shard| shard.wanted.is_empty()) {
            if self.rng.one_in(one_in) {
                self.move_replicas(&state, shard);
            }
        }
    }

    /// Returns whether this run loses nodes permanently. No nodes are drained in such a run.
    pub(crate) fn loses_nodes(&self) -> bool {
        self.scenario.is_some_and(|scenario| scenario.loses_nodes)
    }

    /// Applies `harm` with probability 1/`one_in` to each node whose loss the cluster can survive.
    fn lose_at_random(&mut self, one_in: u64, harm: fn(&mut Self, usize)) -> Result<(), Violation> {
        for at in 0..self.nodes.len() {
            if self.rng.one_in(one_in) && !self.nodes[at].is_lost && self.can_lose(at) {
                self.record_trigger(at);
                harm(self, at);
            }
        }
        Ok(())
    }

    pub(crate) fn record_trigger(&mut self, at: usize) {
        self.trace.report.triggers += 1;
        self.trace.note(self.now, ("triggered", at));
    }

    /// Applies `harm` with probability 1/`one_in` to each running node that satisfies `holds`.
    pub(crate) fn each_at_random(
        &mut self,
        one_in: u64,
        holds: impl Fn(&Node) -> bool,
        mut harm: impl FnMut(&mut Self, usize),
    ) -> Result<(), Violation> {
        for at in 0..self.nodes.len() {
            if self.nodes[at].runs(self.now) && holds(&self.nodes[at]) && self.rng.one_in(one_in) {
                self.record_trigger(at);
                harm(self, at);
            }
        }
        Ok(())
    }

    /// Partitions a node from all others for 500 ms plus up to `ms_max`.
    fn isolate(&mut self, at: usize, ms_max: u64) {
        let until = self.now + 500 + self.rng.next_below(ms_max);
        self.network.part(&BTreeSet::from([self.nodes[at].id]), until, false, false);
    }
}

impl Node {
    /// Returns whether this node has pending reads.
    fn has_reads(&self) -> bool {
        self.process.as_ref().is_some_and(|process| !process.reads.is_empty() || !process.waiting.is_empty())
    }

    /// Returns whether this node leads a hibernating shard.
    fn leads_hibernating(&self) -> bool {
        let is_hibernating =
            |group: GroupId| self.process.as_ref().is_some_and(|process| process.raft.is_hibernating(group));
        self.terms_led().iter().any(|(group, _)| *group != META && is_hibernating(*group))
    }

    /// Returns whether this node leads a shard that is frozen for a merge.
    fn leads_frozen(&self) -> bool {
        self.terms_led().iter().any(|(group, _)| self.is_frozen(*group))
    }

    fn has_proposals(&self) -> bool {
        self.process.as_ref().is_some_and(|process| !process.proposals.is_empty())
    }

    /// Returns whether this node has committed entries that it has not applied.
    fn applies(&self) -> bool {
        self.process.as_ref().is_some_and(|process| !process.queue.is_empty())
    }

    /// Returns the groups that this node has joined and for which it has no snapshot yet.
    fn groups_without_state(&self) -> Vec<GroupId> {
        let Some(Process { raft, machines, .. }) = &self.process else { return Vec::new() };
        let is_new = |group: &&GroupId| raft.members(**group).is_some_and(|members| members.voters.is_empty());
        machines.keys().filter(is_new).copied().collect()
    }

    fn lacks_state(&self) -> bool {
        !self.groups_without_state().is_empty()
    }

    /// Returns whether this node's replica of a group is in a joint configuration.
    fn changes_members(&self, group: GroupId) -> bool {
        let members = self.process.as_ref().and_then(|process| process.raft.members(group));
        members.is_some_and(|members| !members.outgoing.is_empty())
    }

    fn is_between_members(&self) -> bool {
        let groups = self.process.iter().flat_map(|process| process.machines.keys());
        groups.copied().any(|group| self.changes_members(group))
    }

    fn leads_any(&self) -> bool {
        !self.terms_led().is_empty()
    }

    /// Returns the groups that this node leads, each with its term.
    pub(crate) fn terms_led(&self) -> Vec<(GroupId, u64)> {
        let Some(Process { raft, machines, .. }) = &self.process else { return Vec::new() };
        let role = |group: &GroupId| raft.role(*group).filter(|role| role.leads).map(|role| (*group, role.term));
        machines.keys().filter_map(role).collect()
    }
}
