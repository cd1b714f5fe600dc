//! Membership changes. A simulated operator moves replicas and drains nodes at random, and the nodes perform the
//! steps that [`galoo_cluster::placement::members`] decides.

use std::{collections::BTreeMap, sync::Arc};

use galoo_cluster::{
    meta::{self, MetaState},
    placement::{
        members::{self, Membership},
        merges::MergeAttempt,
        splits::SplitCoordinator,
    },
    replicas::wanted,
};
use galoo_consensus::{GroupId, StateMachine, Ticket, raft_loop::RaftLoop};
use galoo_proto::meta::{
    MetaCommand, NodeRecord, NodeState, ReplicaGone, SetNodeState, SetReplicas, ShardRecord, meta_command::Body,
};
use prost::Message;

use super::{
    World,
    merges::PLANNED_ONE_IN,
    node::{META, TICK_MS},
    outages,
};

/// A node's progress with membership changes, splits and merges.
#[derive(Default)]
pub(crate) struct ReconcileState {
    /// Per group, the leader's term and the meta group index that it must apply before it acts on the desired
    /// placement. This stands in for the server's read barrier.
    since: BTreeMap<GroupId, (u64, u64)>,
    /// Pending reads that confirm leadership before the node reports that a shard's membership has converged.
    pub(crate) pending_reads: BTreeMap<Ticket, ShardRecord>,
    pub(crate) splits: SplitCoordinator,
    /// Merge attempts that wait for all replicas to be frozen, by shard.
    pub(crate) merges: BTreeMap<u64, MergeAttempt>,
}

fn membership(raft: &RaftLoop, group: GroupId) -> Option<Membership> {
    Some(Membership { members: raft.members(group)?.clone(), is_converged: raft.converged_members(group).is_some() })
}

impl World {
    /// Returns the newest metadata that any running node has applied.
    pub(crate) fn newest_state(&self) -> Option<Arc<MetaState>> {
        let states = self.nodes.iter().filter_map(|node| Some(node.process.as_ref()?.meta.borrow().clone()));
        states.max_by_key(|state| state.version())
    }

    /// Returns whether every remaining node is active and has a replica of every shard, with no change in progress.
    pub(crate) fn is_fully_replicated(&self) -> bool {
        self.newest_state().is_some_and(|state| {
            let present: Vec<u64> = self.present().map(|node| node.id).collect();
            let is_everywhere = |shard: &ShardRecord| {
                shard.wanted.is_empty()
                    && shard.planned.is_none()
                    && meta::merging(shard).is_none()
                    && shard.voters.len() == present.len()
                    && present.iter().all(|node| shard.voters.contains(node))
            };
            let takes_part = |node: &NodeRecord| node.state() == NodeState::NodeActive;
            state.nodes().map(|node| node.id).eq(present.iter().copied())
                && state.nodes().all(takes_part)
                && state.shards().all(is_everywhere)
                // The meta group and every shard, including those created by splits.
                && self.present().all(|node| node.applied().len() == 1 + state.shards().count())
        })
    }

    /// Issues random operator commands. Once faults stop, it activates every node and places every shard on all nodes.
    pub(crate) fn operate(&mut self) {
        let Some(state) = self.now.is_multiple_of(TICK_MS).then(|| self.newest_state()).flatten() else { return };
        self.replace_lost(&state);
        self.plan_splits(&state);
        self.plan_merges(&state, PLANNED_ONE_IN);
        for shard in state.shards() {
            let is_left = wanted(shard).iter().any(|node| self.is_lost(*node));
            if is_left || !self.faults || self.rng.one_in(self.fault_interval / 4) {
                self.move_replicas(&state, shard);
            }
        }
        if self.loses_nodes() {
            return;
        }
        // Games are created with a replica on every node, so no node is drained until all games exist.
        let has_all_games = state.games().count() == self.game_count();
        for node in state.nodes().filter(|_| has_all_games) {
            let to = match (node.state(), self.faults && self.rng.one_in(self.fault_interval)) {
                (NodeState::NodeActive, true) => NodeState::NodeDraining,
                (NodeState::NodeDraining, true) => NodeState::NodeActive,
                (NodeState::NodeDraining, false) if !self.faults => NodeState::NodeActive,
                _ => continue,
            };
            self.trace.note(self.now, ("state", node.id, to.as_str_name()));
            self.propose_to_meta(&Body::SetNodeState(SetNodeState { node: node.id, state: to.into() }));
        }
    }

    /// Requests a move of a shard's replicas to a random set of nodes, or to all nodes once faults have stopped.
    pub(crate) fn move_replicas(&mut self, state: &MetaState, shard: &ShardRecord) {
        let takes_part = |node: &&NodeRecord| node.state() != NodeState::NodeRemoved && !self.is_lost(node.id);
        let mut nodes: Vec<u64> = state.nodes().filter(takes_part).map(|node| node.id).collect();
        if self.faults {
            nodes.retain(|_| !self.rng.one_in(3));
        }
        let (now, least) = (wanted(shard), if self.loses_nodes() { 3 } else { 2 });
        if shard.planned.is_none()
            && meta::merging(shard).is_none()
            && shard.group == 0
            && nodes.len() >= least
            && (nodes.len() < now.len() || !nodes.iter().all(|node| now.contains(node)))
        {
            self.trace.note(self.now, ("wanted", shard.id, &nodes));
            self.trace.report.changes += 1;
            self.scenario_state.requested_moves.insert(shard.id, shard.generation);
            let set = SetReplicas { shard: shard.id, nodes, generation: shard.generation };
            self.propose_to_meta(&Body::SetReplicas(set));
        }
    }

    /// Requests the removal of one node from a shard's desired replicas, if at least two remain.
    pub(crate) fn request_replica_removal(&mut self, shard: &ShardRecord, at: usize) {
        let nodes: Vec<u64> = wanted(shard).iter().copied().filter(|node| *node != self.nodes[at].id).collect();
        if nodes.len() >= 2 {
            let set = SetReplicas { shard: shard.id, nodes, generation: shard.generation };
            self.propose_to_meta(&Body::SetReplicas(set));
        }
    }

    /// Proposes a command on every node that considers itself the meta group's leader. The proposal may be lost.
    pub(crate) fn propose_to_meta(&mut self, body: &Body) {
        let now = self.now;
        for at in 0..self.nodes.len() {
            let node = &mut self.nodes[at];
            let hlc = node.clock(now).0;
            if !node.runs(now) || (self.faults && self.rng.one_in(4)) {
                continue;
            }
            let Some(process) = &mut node.process else { continue };
            let command = MetaCommand { version: meta::FORMAT_VERSION, hlc, body: Some(body.clone()) };
            let ticket = process.ticket();
            // Nodes that are not the leader reject the proposal.
            let _ = process.raft.propose(META, ticket, &command.encode_to_vec());
        }
    }

    /// Moves the groups that a node leads towards their desired membership. Runs once per tick.
    pub(crate) fn reconcile_members(&mut self, at: usize) {
        let heard = self.heard;
        let unreachable = self.unreachable_nodes();
        let Some(process) = &mut self.nodes[at].process else { return };
        let (state, applied) = (process.meta.borrow().clone(), process.machines[&META].applied());
        let mut goes_by_current = |raft: &RaftLoop, group| {
            let role = raft.role(group).filter(|role| role.leads)?;
            let since = process.reconcile_state.since.entry(group).or_default();
            if since.0 != role.term {
                *since = (role.term, heard);
            }
            (applied >= since.1).then_some(role.term)
        };
        for group in std::iter::once(META).chain(members::moving_groups(&state)) {
            let Some(term) = goes_by_current(&process.raft, group) else { continue };
            let Some(current) = membership(&process.raft, group) else { continue };
            if group == META {
                let target = outages::meta_target(&state, &unreachable, &current.members, self.bug);
                process.raft.set_target_members(group, term, &target);
                continue;
            }
            let Some(step) = members::step(&state, group, &current) else { continue };
            process.raft.set_target_members(group, term, &step.target);
            if let Some(shard) = step.reached {
                process.tickets += 1;
                let ticket = Ticket(process.tickets);
                if process.raft.read(group, ticket).is_ok() {
                    process.reconcile_state.pending_reads.insert(ticket, shard.clone());
                }
            }
        }
        let gone = process.gone.clone();
        let node = self.nodes[at].id;
        for (shard, generation) in gone {
            self.propose_to_meta(&Body::ReplicaGone(ReplicaGone { shard, node, generation }));
        }
    }

    /// Reports a shard's replica move as complete if its membership has converged. Called after leadership is
    /// confirmed.
    pub(crate) fn report_converged(&mut self, at: usize, shard: &ShardRecord) {
        let Some(process) = &self.nodes[at].process else { return };
        let current = membership(&process.raft, GroupId(shard.id));
        if let Some(completion) = current.and_then(|current| members::completion(shard, &current)) {
            self.propose_to_meta(&Body::SettleReplicas(completion));
        }
    }
}
