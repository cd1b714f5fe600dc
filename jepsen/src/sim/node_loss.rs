//! Permanent loss and replacement of nodes.
//!
//! A lost node's id is never reused, because the node may have voted and acknowledged entries. The node is removed from
//! the cluster, and its replacement joins with a new id.

use galoo_cluster::meta::MetaState;
use galoo_proto::{
    NodeId,
    meta::{AdmitNode, NodeRecord, NodeState, SetNodeState, ShardRecord, meta_command::Body},
};

use super::{
    World,
    node::{META, Node},
};

/// Number of voters that must remain for a group to keep its quorum after losing one.
const LEFT_MIN: usize = 2;

impl World {
    /// Returns the nodes that are not lost.
    pub(crate) fn present(&self) -> impl Iterator<Item = &Node> {
        self.nodes.iter().filter(|node| !node.is_lost)
    }

    pub(crate) fn is_lost(&self, node: u64) -> bool {
        !self.present().any(|present| present.id == node)
    }

    /// Permanently loses a node and its disk.
    pub(crate) fn lose(&mut self, at: usize) {
        self.crash(at);
        self.trace.note(self.now, ("lost", at));
        self.trace.report.lost += 1;
        self.nodes[at].is_lost = true;
    }

    /// Starts a node. A node with a corrupt log does not start and counts as lost, even though most of its data is
    /// intact.
    pub(crate) fn start(&mut self, at: usize) {
        if self.nodes[at].disk.log.is_intact() {
            self.trace.note(self.now, ("start", at));
            self.nodes[at].start(self.heard);
        } else {
            self.lose(at);
        }
    }

    /// Returns whether every group can survive the loss of this node: no other node is missing, and no membership
    /// change is requested or in progress.
    pub(crate) fn can_lose(&self, at: usize) -> bool {
        let (Some(state), id) = (self.newest_state(), self.nodes[at].id) else { return false };
        let goes_on = |voters: &[u64]| !voters.contains(&id) || voters.len() > LEFT_MIN;
        let rests = |shard: &ShardRecord| {
            let requested = self.scenario_state.requested_moves.get(&shard.id);
            shard.wanted.is_empty()
                && goes_on(&shard.voters)
                && requested.is_none_or(|requested| *requested < shard.generation)
        };
        let takes_part = |node: &NodeRecord| node.state() == NodeState::NodeActive && !self.is_lost(node.id);
        let leads = |node: &&Node| node.terms_led().into_iter().find(|(group, _)| *group == META).map(|(_, term)| term);
        let leader = self.nodes.iter().filter(|node| leads(node).is_some()).max_by_key(leads);
        let members = leader.and_then(|node| node.process.as_ref()?.raft.members(META));
        state.games().count() == self.game_count()
            && state.nodes().count() == self.present().count()
            && state.nodes().all(takes_part)
            && state.shards().all(rests)
            && members.is_some_and(|members| {
                members.outgoing.is_empty()
                    && goes_on(&members.voters)
                    && !members.voters.iter().any(|node| self.is_lost(*node))
            })
    }

    /// Admits a replacement for each lost node, removes the lost node, and starts the admitted nodes.
    pub(crate) fn replace_lost(&mut self, state: &MetaState) {
        let lost: Vec<u64> = self.nodes.iter().filter(|node| node.is_lost).map(|node| node.id).collect();
        for node in lost {
            if state.node(NodeId(node)).is_some_and(|node| node.state() != NodeState::NodeRemoved) {
                // Admission is idempotent: the same instance gets the same node id.
                let admit =
                    AdmitNode { grpc_addr: format!("instead of n{node}"), instance: node, ..Default::default() };
                self.propose_to_meta(&Body::AdmitNode(admit));
                let is_retained = self.faults && self.scenario_state.retains_lost_nodes;
                if !is_retained && state.nodes().any(|other| other.instance == node) {
                    self.propose_to_meta(&Body::SetNodeState(SetNodeState {
                        node,
                        state: NodeState::NodeRemoved.into(),
                    }));
                }
            }
        }
        while let Some(record) = state.node(NodeId(self.nodes.len() as u64 + 1)) {
            self.trace.note(self.now, ("joins", record.id));
            let (seed, files) = (self.rng.next(), self.nodes[0].disk.files.clone());
            self.nodes.push(Node::joining(record.id, self.heard, seed, files, self.bug));
            self.network.join(record.id);
            self.oracle.admitted(record.clone());
        }
    }
}
