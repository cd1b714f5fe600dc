//! Cluster membership and the placement of shards on nodes.
//!
//! The meta state stores each shard's target placement. The leader of the shard's group moves towards it and reports
//! when it is reached:
//!
//! ```text
//! command          voters   wanted   hosts      leaving   generation
//! (initially)      1 2 3    -        -          -         0
//! SetReplicas      1 2 3    2 3 4    1 2 3 4    -         1            n4 joins
//! SetReplicas      1 2 3    1 2 3    1 2 3 4    -         2            the move is reverted; n4 may already vote
//! SettleReplicas   1 2 3    -        -          4         2            n4 deletes its replica
//! ReplicaGone      1 2 3    -        -          -         2            n4 may hold a replica again
//! ```
//!
//! `voters` is the last completed placement and `wanted` is the target. `hosts` are the nodes that may hold a replica
//! during the move, and `leaving` those that have yet to confirm deleting theirs. `generation` counts changes of the
//! target, and a command that names another generation is rejected.
//!
//! A lagging node sees these changes late. If it could be added again before it had deleted its old replica, it would
//! delete a replica that votes. `leaving` prevents this.

use std::collections::BTreeSet;

use galoo_proto::{
    ClusterVersion, NodeId, ShardId,
    limits::{NODES_MAX, REPLICAS_MAX},
    meta::{
        AdmitNode, MetaOutcome, NodeRecord, NodeState, ReplicaGone, SetNodeState, SetReplicas, SettleReplicas,
        ShardRecord, meta_outcome, rejection::Reason,
    },
};
use prost::Message;

use super::{MetaState, NEXT, NODE, RecordChange, SHARD, key, merges::merging, refused};

/// The first command version that fills `leaving`. Older commands do not wait for a node to confirm the deletion.
const LEAVING_VERSION: u32 = 3;

/// Returns the nodes that may hold a replica of `shard`. Any other node must delete its replica.
pub fn hosts(shard: &ShardRecord) -> &[u64] {
    if shard.hosts.is_empty() { &shard.voters } else { &shard.hosts }
}

/// Returns the target placement of `shard`.
pub fn wanted(shard: &ShardRecord) -> &[u64] {
    if shard.wanted.is_empty() { &shard.voters } else { &shard.wanted }
}

/// Returns the initial members of the shard's group.
pub fn first(shard: &ShardRecord) -> &[u64] {
    if shard.first.is_empty() { &shard.voters } else { &shard.first }
}

/// Returns the primary shard of the group that `shard` belongs to.
pub fn group(shard: &ShardRecord) -> ShardId {
    ShardId(if shard.group == 0 { shard.id } else { shard.group })
}

fn node_outcome(node: NodeRecord) -> MetaOutcome {
    MetaOutcome { result: Some(meta_outcome::Result::Node(node)) }
}

pub(super) fn shard_outcome(shard: ShardRecord) -> MetaOutcome {
    MetaOutcome { result: Some(meta_outcome::Result::Shard(shard)) }
}

pub(super) fn shard_change(shard: &ShardRecord) -> RecordChange {
    (key(SHARD, &shard.id.to_be_bytes()), Some(shard.encode_to_vec()))
}

impl MetaState {
    /// Returns whether `node` was a member and has been removed.
    ///
    /// Removal is permanent and node ids are never reused, so `true` is reliable even in a lagging state.
    pub fn was_removed(&self, node: NodeId) -> bool {
        self.nodes.get(&node).map_or(node.0 < self.next.node, |existing| existing.state() == NodeState::NodeRemoved)
    }

    /// Updates a node's address and zone. Rejects an unknown node, because an address update must not change the
    /// membership.
    pub(super) fn update_node(&mut self, node: &NodeRecord) -> (MetaOutcome, Vec<RecordChange>) {
        let Some(existing) = self.nodes.get_mut(&NodeId(node.id)) else {
            return refused(Reason::NodeUnknown, 0, node.id);
        };
        let before = existing.clone();
        (existing.grpc_addr, existing.zone) = (node.grpc_addr.clone(), node.zone.clone());
        let node = existing.clone();
        let changes = if node == before { Vec::new() } else { Self::initial_records([node.clone()]) };
        (node_outcome(node), changes)
    }

    pub(super) fn admit_node(&mut self, admit: AdmitNode) -> (MetaOutcome, Vec<RecordChange>) {
        if let Some(existing) = self.nodes.values().find(|node| admit.instance > 0 && node.instance == admit.instance) {
            return (node_outcome(existing.clone()), Vec::new());
        }
        let supported = ClusterVersion::from_number(admit.version_max);
        if supported < self.cluster_version {
            return refused(Reason::NodeTooOld, self.cluster_version.number().into(), supported.number().into());
        }
        if self.nodes.len() >= NODES_MAX {
            return refused(Reason::TooManyNodes, NODES_MAX as u64, self.nodes.len() as u64);
        }
        let last = self.nodes.last_key_value().map_or(0, |(node, _)| node.0);
        let id = self.next.node.max(last + 1);
        self.next.node = id + 1;
        let AdmitNode { grpc_addr, zone, instance, .. } = admit;
        let node = NodeRecord { id, grpc_addr, zone, state: NodeState::NodeActive.into(), instance };
        self.nodes.insert(NodeId(id), node.clone());
        let mut changes = Self::initial_records([node.clone()]);
        changes.push((NEXT.to_vec(), Some(self.next.encode_to_vec())));
        (node_outcome(node), changes)
    }

    pub(super) fn set_node_state(&mut self, set: &SetNodeState) -> (MetaOutcome, Vec<RecordChange>) {
        let Some(node) = self.nodes.get_mut(&NodeId(set.node)) else {
            return refused(Reason::NodeUnknown, 0, set.node);
        };
        if node.state() == NodeState::NodeRemoved && set.state() != NodeState::NodeRemoved {
            return refused(Reason::NodeIsRemoved, 0, set.node);
        }
        let changed = node.state() != set.state();
        node.set_state(set.state());
        let node = node.clone();
        let mut changes = if changed { Self::initial_records([node.clone()]) } else { Vec::new() };
        changes.extend(self.forget_removed());
        (node_outcome(node), changes)
    }

    pub(super) fn set_replicas(&mut self, set: SetReplicas) -> (MetaOutcome, Vec<RecordChange>) {
        let mut nodes = set.nodes;
        nodes.sort_unstable();
        let count = nodes.len();
        nodes.dedup();
        if nodes.is_empty() || nodes.len() != count || count > REPLICAS_MAX {
            return refused(Reason::ReplicasInvalid, REPLICAS_MAX as u64, count as u64);
        }
        for node in &nodes {
            match self.nodes.get(&NodeId(*node)).map(NodeRecord::state) {
                None => return refused(Reason::NodeUnknown, 0, *node),
                Some(NodeState::NodeRemoved) => return refused(Reason::NodeIsRemoved, 0, *node),
                Some(NodeState::NodeActive | NodeState::NodeDraining) => {}
            }
        }
        let id = ShardId(set.shard);
        let splits = self.colocated_shards(id).find(|shard| shard.planned.is_some()).map(|shard| shard.id);
        let busy = splits.or_else(|| self.joins(id));
        let Some(shard) = self.shards.get_mut(&id) else {
            return refused(Reason::ShardUnknown, 0, set.shard);
        };
        if shard.group != 0 {
            return refused(Reason::ShardIsFellow, 0, shard.group);
        }
        if shard.generation != set.generation {
            return refused(Reason::ReplicasChanged, set.generation, shard.generation);
        }
        let is_busy = shard.planned.is_some() || merging(shard).is_some();
        if let Some(busy) = is_busy.then_some(set.shard).or(busy) {
            return refused(Reason::ShardIsBusy, 0, busy);
        }
        if let Some(node) = nodes.iter().find(|node| shard.leaving.contains(node)) {
            return refused(Reason::ReplicaIsLeaving, 0, *node);
        }
        let now: BTreeSet<u64> = wanted(shard).iter().copied().collect();
        if now.iter().eq(&nodes) {
            return (shard_outcome(shard.clone()), Vec::new());
        }
        let hosts: BTreeSet<u64> = hosts(shard).iter().chain(&nodes).copied().collect();
        if shard.generation == 0 {
            shard.first.clone_from(&shard.voters);
        }
        (shard.wanted, shard.hosts) = (nodes, hosts.into_iter().collect());
        shard.generation += 1;
        let outcome = shard_outcome(shard.clone());
        (outcome, self.sync_colocated_placement(id))
    }

    /// Copies the placement of the primary shard `first` to its co-located shards. Returns the records of the whole
    /// group.
    fn sync_colocated_placement(&mut self, first: ShardId) -> Vec<RecordChange> {
        let Some(ShardRecord { voters, wanted, hosts, .. }) = self.shards.get(&first).cloned() else {
            return Vec::new();
        };
        let mut changes = Vec::new();
        for shard in self.shards.values_mut().filter(|shard| group(shard) == first) {
            (shard.voters, shard.wanted, shard.hosts) = (voters.clone(), wanted.clone(), hosts.clone());
            changes.push(shard_change(shard));
        }
        changes
    }

    pub(super) fn finalize_replicas(
        &mut self,
        request: &SettleReplicas,
        version: u32,
    ) -> (MetaOutcome, Vec<RecordChange>) {
        let Some(shard) = self.shards.get_mut(&ShardId(request.shard)) else {
            return refused(Reason::ShardUnknown, 0, request.shard);
        };
        if shard.generation != request.generation {
            return refused(Reason::ReplicasChanged, request.generation, shard.generation);
        }
        if shard.wanted.is_empty() {
            return (shard_outcome(shard.clone()), Vec::new());
        }
        shard.voters = std::mem::take(&mut shard.wanted);
        let mut hosts = std::mem::take(&mut shard.hosts);
        if version >= LEAVING_VERSION {
            shard.leaving.append(&mut hosts);
        }
        // A removed node will never confirm the deletion.
        let nodes = &self.nodes;
        let is_here = |node: &u64| nodes.get(&NodeId(*node)).is_some_and(|node| node.state() != NodeState::NodeRemoved);
        shard.leaving.retain(|node| !shard.voters.contains(node) && is_here(node));
        let outcome = shard_outcome(shard.clone());
        let mut changes = self.sync_colocated_placement(ShardId(request.shard));
        changes.extend(self.forget_removed());
        (outcome, changes)
    }

    pub(super) fn replica_gone(&mut self, gone: &ReplicaGone) -> (MetaOutcome, Vec<RecordChange>) {
        let Some(shard) = self.shards.get_mut(&ShardId(gone.shard)) else {
            return refused(Reason::ShardUnknown, 0, gone.shard);
        };
        if shard.generation != gone.generation {
            return refused(Reason::ReplicasChanged, gone.generation, shard.generation);
        }
        let before = shard.leaving.len();
        shard.leaving.retain(|node| *node != gone.node);
        let changes = if shard.leaving.len() < before { vec![shard_change(shard)] } else { Vec::new() };
        (shard_outcome(shard.clone()), changes)
    }

    /// Deletes the records of removed nodes that no longer host any replica.
    pub(super) fn forget_removed(&mut self) -> Vec<RecordChange> {
        let mut gone: BTreeSet<u64> =
            self.nodes.values().filter(|node| node.state() == NodeState::NodeRemoved).map(|node| node.id).collect();
        if !gone.is_empty() {
            let hosting: BTreeSet<u64> = self.shards.values().flat_map(hosts).copied().collect();
            gone.retain(|node| !hosting.contains(node));
        }
        let Some(last) = gone.last().copied() else { return Vec::new() };
        let forget = |node: u64| {
            self.nodes.remove(&NodeId(node));
            (key(NODE, &node.to_be_bytes()), None)
        };
        let mut changes: Vec<RecordChange> = gone.into_iter().map(forget).collect();
        // Node ids are never reused.
        if self.next.node <= last {
            self.next.node = last + 1;
            changes.push((NEXT.to_vec(), Some(self.next.encode_to_vec())));
        }
        changes
    }
}

#[cfg(test)]
mod tests {
    use galoo_proto::meta::{CreateGame, MetaCommand, UpdateNode, meta_command::Body};

    use super::*;

    fn node(id: u64) -> NodeRecord {
        NodeRecord { id, grpc_addr: format!("n{id}"), ..Default::default() }
    }

    /// Returns a state with `count` nodes and one game that has one shard with three replicas.
    fn of_nodes(count: u64) -> MetaState {
        let records = MetaState::initial_records((1..=count).map(node));
        let records = records.iter().filter_map(|(key, value)| Some((key.as_slice(), value.as_deref()?)));
        let mut state = MetaState::load(records).expect("loads");
        apply(&mut state, Body::CreateGame(CreateGame { name: "g".to_owned(), shards: 1, replicas: 3, groups: 0 }));
        state
    }

    /// Applies a command, and checks that the state changes only if records change.
    fn apply(state: &mut MetaState, body: Body) -> Option<meta_outcome::Result> {
        let command = MetaCommand { version: super::super::FORMAT_VERSION, hlc: 0, body: Some(body) };
        let before = state.clone();
        let (outcome, changes) = state.apply(&command.encode_to_vec()).expect("applies");
        assert_eq!(changes.is_empty(), before.version() == state.version());
        if changes.is_empty() {
            assert_eq!(*state, before, "what is not written must not change");
        }
        outcome.result
    }

    fn reason(result: Option<meta_outcome::Result>) -> Option<Reason> {
        match result {
            Some(meta_outcome::Result::Rejected(rejection)) => Some(rejection.reason()),
            _ => None,
        }
    }

    fn set(nodes: &[u64], generation: u64) -> Body {
        Body::SetReplicas(SetReplicas { shard: 2, nodes: nodes.to_vec(), generation })
    }

    fn finalize(generation: u64) -> Body {
        Body::SettleReplicas(SettleReplicas { shard: 2, generation })
    }

    #[test]
    fn a_replica_move_is_requested_and_finalized() {
        let mut state = of_nodes(4);
        let of = |state: &MetaState| {
            let shard = state.shard(ShardId(2)).expect("there").clone();
            (shard.voters, shard.wanted, shard.hosts, shard.generation)
        };
        assert_eq!(reason(apply(&mut state, set(&[2, 3, 4], 1))), Some(Reason::ReplicasChanged));
        assert_eq!(reason(apply(&mut state, set(&[], 0))), Some(Reason::ReplicasInvalid));
        assert_eq!(reason(apply(&mut state, set(&[2, 2], 0))), Some(Reason::ReplicasInvalid));
        assert_eq!(reason(apply(&mut state, set(&[2, 5], 0))), Some(Reason::NodeUnknown));
        apply(&mut state, set(&[3, 2, 1], 0));
        assert_eq!(of(&state), (vec![1, 2, 3], vec![], vec![], 0), "it is so already");
        apply(&mut state, set(&[4, 2, 3], 0));
        assert_eq!(of(&state), (vec![1, 2, 3], vec![2, 3, 4], vec![1, 2, 3, 4], 1));
        apply(&mut state, set(&[1, 2, 3], 1));
        assert_eq!(of(&state), (vec![1, 2, 3], vec![1, 2, 3], vec![1, 2, 3, 4], 2), "n4 may vote already");
        assert_eq!(reason(apply(&mut state, finalize(1))), Some(Reason::ReplicasChanged), "of what was taken back");
        apply(&mut state, finalize(2));
        assert_eq!(of(&state), (vec![1, 2, 3], vec![], vec![], 2));
        apply(&mut state, finalize(2));
        assert_eq!(of(&state), (vec![1, 2, 3], vec![], vec![], 2), "told twice");

        let gone = |node, generation| Body::ReplicaGone(ReplicaGone { shard: 2, node, generation });
        assert_eq!(reason(apply(&mut state, set(&[2, 3, 4], 2))), Some(Reason::ReplicaIsLeaving));
        assert_eq!(reason(apply(&mut state, gone(4, 1))), Some(Reason::ReplicasChanged), "an earlier one");
        apply(&mut state, gone(4, 2));
        apply(&mut state, gone(4, 2));
        assert_eq!(reason(apply(&mut state, set(&[2, 3, 4], 2))), None);
    }

    #[test]
    fn a_removed_node_is_forgotten_once_it_holds_nothing() {
        let mut state = of_nodes(4);
        let to = |node, state: NodeState| Body::SetNodeState(SetNodeState { node, state: state.into() });
        apply(&mut state, to(1, NodeState::NodeDraining));
        apply(&mut state, to(1, NodeState::NodeRemoved));
        assert_eq!(reason(apply(&mut state, to(1, NodeState::NodeActive))), Some(Reason::NodeIsRemoved));
        assert_eq!(reason(apply(&mut state, set(&[1, 2], 0))), Some(Reason::NodeIsRemoved));
        apply(&mut state, set(&[2, 3, 4], 0));
        assert!(state.node(NodeId(1)).is_some(), "it may vote still");
        apply(&mut state, finalize(1));
        assert!(state.node(NodeId(1)).is_none());
        let create = Body::CreateGame(CreateGame { name: "h".to_owned(), shards: 1, replicas: 3, groups: 0 });
        apply(&mut state, to(4, NodeState::NodeDraining));
        assert_eq!(reason(apply(&mut state, create)), Some(Reason::TooFewNodes), "two that take something new");
    }

    /// A node id is never reused, even after the node is removed. A retried admission returns the same id.
    #[test]
    fn admitted_nodes_get_unique_ids() {
        let mut state = of_nodes(3);
        let admit = |state: &mut MetaState, instance| {
            let admit = AdmitNode { grpc_addr: "new".to_owned(), zone: "a".to_owned(), instance, version_max: 0 };
            match apply(state, Body::AdmitNode(admit)) {
                Some(meta_outcome::Result::Node(node)) => node.id,
                other => panic!("{other:?}"),
            }
        };
        assert_eq!([admit(&mut state, 7), admit(&mut state, 7), admit(&mut state, 8)], [4, 4, 5]);
        apply(&mut state, Body::SetNodeState(SetNodeState { node: 5, state: NodeState::NodeRemoved.into() }));
        assert_eq!(admit(&mut state, 9), 6);
        // The same holds for the id of a node from bootstrap.
        let mut state = of_nodes(4);
        apply(&mut state, Body::SetNodeState(SetNodeState { node: 4, state: NodeState::NodeRemoved.into() }));
        assert!(state.node(NodeId(4)).is_none());
        assert_eq!(admit(&mut state, 7), 5);
    }

    #[test]
    fn a_member_can_change_its_address_but_an_unknown_node_cannot() {
        let mut state = of_nodes(3);
        let update = |node: &NodeRecord| Body::UpdateNode(UpdateNode { node: Some(node.clone()) });
        let moved = NodeRecord { grpc_addr: "elsewhere".into(), ..node(2) };
        apply(&mut state, update(&moved));
        assert_eq!(state.nodes().collect::<Vec<_>>(), [&node(1), &moved, &node(3)]);
        apply(&mut state, update(&moved));
        assert_eq!(reason(apply(&mut state, update(&node(4)))), Some(Reason::NodeUnknown));
    }
}
