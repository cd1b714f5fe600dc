//! Replicas and the meta group's voters come and go, as operators want it by chance; nodes carry that out as the server's do.

use std::{collections::BTreeMap, sync::Arc};

use galoo_cluster::{
    meta::{self, MetaState},
    replicas::{meta_members, wanted},
};
use galoo_consensus::{GroupId, StateMachine, Ticket, members::Members, raft_loop::RaftLoop};
use galoo_proto::meta::{
    MetaCommand, NodeRecord, NodeState, ReplicaGone, SetNodeState, SetReplicas, SettleReplicas, ShardRecord,
    meta_command::Body,
};
use prost::Message;

use super::{
    World,
    merges::PLANNED_ONE_IN,
    node::{GAME_SHARDS, META, TICK_MS},
};

/// What a node remembers of the groups that it leads.
#[derive(Default)]
pub(crate) struct ReconcileState {
    /// The term, and the index of the meta group that it must have applied before it goes by what is wanted.
    since: BTreeMap<GroupId, (u64, u64)>,
    /// It asks whether it leads still, to tell that the shard's replicas are where they are wanted.
    pub(crate) asked: BTreeMap<Ticket, ShardRecord>,
}

impl World {
    /// The newest state of the meta group that anybody has applied.
    pub(crate) fn newest_state(&self) -> Option<Arc<MetaState>> {
        let states = self.nodes.iter().filter_map(|node| Some(node.process.as_ref()?.meta.borrow().clone()));
        states.max_by_key(|state| state.version())
    }

    /// Whether every node takes part and has a replica of every shard.
    pub(crate) fn is_whole(&self) -> bool {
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
                // The meta group, and each shard, those too that were split off.
                && self.present().all(|node| node.applied().len() == 1 + state.shards().count())
        })
    }

    /// What operators want, by chance; in the end every node takes part and holds everything.
    pub(crate) fn operate(&mut self) {
        let Some(state) = self.now.is_multiple_of(TICK_MS).then(|| self.newest_state()).flatten() else { return };
        self.replace_lost(&state);
        self.plan_splits(&state);
        self.plan_merges(&state, PLANNED_ONE_IN);
        for shard in state.shards() {
            let is_left = wanted(shard).iter().any(|node| self.is_lost(*node));
            if is_left || !self.faults || self.rng.one_in(self.hardship / 4) {
                self.move_replicas(&state, shard);
            }
        }
        if self.loses_nodes() {
            return;
        }
        // Games are made for all nodes.
        for node in state.nodes().filter(|_| state.games().count() == GAME_SHARDS.len()) {
            let to = match (node.state(), self.faults && self.rng.one_in(self.hardship)) {
                (NodeState::NodeActive, true) => NodeState::NodeDraining,
                (NodeState::NodeDraining, true) => NodeState::NodeActive,
                (NodeState::NodeDraining, false) if !self.faults => NodeState::NodeActive,
                _ => continue,
            };
            self.trace.note(self.now, ("state", node.id, to.as_str_name()));
            self.propose_to_meta(&Body::SetNodeState(SetNodeState { node: node.id, state: to.into() }));
        }
    }

    /// Wants a shard's replicas on some of the nodes; without faults on all.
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
            self.scenario_state.asked.insert(shard.id, shard.generation);
            let set = SetReplicas { shard: shard.id, nodes, generation: shard.generation };
            self.propose_to_meta(&Body::SetReplicas(set));
        }
    }

    /// Wants a shard's replicas where they are, but for one node.
    pub(crate) fn take_back(&mut self, shard: &ShardRecord, at: usize) {
        let nodes: Vec<u64> = wanted(shard).iter().copied().filter(|node| *node != self.nodes[at].id).collect();
        if nodes.len() >= 2 {
            let set = SetReplicas { shard: shard.id, nodes, generation: shard.generation };
            self.propose_to_meta(&Body::SetReplicas(set));
        }
    }

    /// Has whoever believes to lead the meta group propose something; it may be lost.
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
            // Whoever does not lead refuses.
            let _ = process.raft.propose(META, ticket, &command.encode_to_vec());
        }
    }

    /// Has the groups that a node leads work towards what is wanted of them, once a tick.
    pub(crate) fn reconcile_members(&mut self, at: usize) {
        let heard = self.heard;
        let Some(process) = &mut self.nodes[at].process else { return };
        let (state, applied) = (process.meta.borrow().clone(), process.machines[&META].applied());
        let mut goes_by_current = |raft: &RaftLoop, group| {
            let role = raft.role(group).filter(|role| role.leads)?;
            let since = process.tended.since.entry(group).or_default();
            if since.0 != role.term {
                *since = (role.term, heard);
            }
            (applied >= since.1).then_some(role.term)
        };
        if let Some(term) = goes_by_current(&process.raft, META)
            && let Some(members) = process.raft.members(META)
        {
            let wanted = meta_members(&state, members);
            process.raft.want(META, term, &wanted);
        }
        for shard in state.shards().filter(|shard| !shard.wanted.is_empty()) {
            let (group, wanted) = (GroupId(shard.id), Members::voting(shard.wanted.clone()));
            let Some(term) = goes_by_current(&process.raft, group) else { continue };
            process.raft.want(group, term, &wanted);
            if process.raft.converged_members(group) == Some(&wanted) {
                process.tickets += 1;
                let ticket = Ticket(process.tickets);
                if process.raft.read(group, ticket).is_ok() {
                    process.tended.asked.insert(ticket, shard.clone());
                }
            }
        }
        let gone = process.gone.clone();
        let node = self.nodes[at].id;
        for (shard, generation) in gone {
            self.propose_to_meta(&Body::ReplicaGone(ReplicaGone { shard, node, generation }));
        }
    }

    /// A node leads a shard still: if its replicas are where they are wanted, that is told.
    pub(crate) fn settle(&mut self, at: usize, shard: &ShardRecord) {
        let Some(process) = &self.nodes[at].process else { return };
        if process.raft.converged_members(GroupId(shard.id)) == Some(&Members::voting(shard.wanted.clone())) {
            let (shard, generation) = (shard.id, shard.generation);
            self.propose_to_meta(&Body::SettleReplicas(SettleReplicas { shard, generation }));
        }
    }
}
