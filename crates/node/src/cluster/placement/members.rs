//! Performs the membership changes that [`galoo_cluster::placement::members`] decides, and handles the
//! requests that start them.

use std::{collections::BTreeSet, sync::Arc, time::Duration};

use galoo_cluster::{
    META_GROUP,
    meta::MetaState,
    placement::{
        members::{self, Membership},
        spread::Candidates,
    },
};
use galoo_consensus::GroupId;
use galoo_proto::{
    NodeId, ShardId,
    meta::{
        AdmitNode, MetaOutcome, NodeRecord, NodeState, ReplicaGone, SetNodeState, SetReplicas, ShardRecord,
        meta_command::Body, meta_outcome, rejection::Reason,
    },
};
use tracing::{info, warn};

use crate::{NodeError, Placement};

/// Interval between comparisons of the actual and the target members.
const RECONCILE_INTERVAL: Duration = Duration::from_millis(250);

/// Converts the rejection of a placement command into an error. Any other outcome becomes `OutcomeUnknown`.
pub(crate) fn refusal(outcome: &MetaOutcome) -> NodeError {
    let Some(meta_outcome::Result::Rejected(rejection)) = &outcome.result else {
        return NodeError::OutcomeUnknown { shard: ShardId(META_GROUP) };
    };
    let limit = rejection.limit;
    let found = rejection.found;
    let message = match rejection.reason() {
        Reason::NodeUnknown => format!("this cluster has no node n{found}"),
        Reason::NodeIsRemoved => format!("n{found} is removed and cannot return or receive replicas"),
        Reason::TooManyNodes => format!("the cluster has {found} nodes; the limit is {limit}"),
        Reason::NodeTooOld => {
            format!("the cluster is at version {limit}, but the node supports up to {found}; upgrade its binary")
        }
        Reason::NodeUnchecked => format!("n{found} joined while the versions were being checked; retry"),
        Reason::ShardUnknown => format!("s{found} does not exist"),
        Reason::ReplicasChanged => "the shard's replicas were changed concurrently; check them and retry".to_owned(),
        Reason::ReplicasInvalid => format!("a shard needs 1 to {limit} replicas on distinct nodes; got {found}"),
        Reason::ShardIsBusy => {
            format!("s{found} is being moved, split or merged; wait for that to finish, or cancel it")
        }
        Reason::ReplicaIsLeaving => format!("n{found} is still removing its previous replica; retry shortly"),
        Reason::ShardIsFellow => format!("the shard is co-located in the group of s{found}; specify s{found} instead"),
        Reason::MergeInvalid => format!(
            "invalid merge: the shards must be in different groups of one game, the joining shard must be alone in its group, and a group holds at most {limit} shards"
        ),
        Reason::MergeUnknown => format!("s{found} has no merge in progress that can be cancelled"),
        Reason::TokenInvalid => format!("token {found:016x} is not inside the shard's range"),
        Reason::SplitUnknown => "the shard is not being split".to_owned(),
        Reason::TooManyShards => format!("the cluster would have {found} shards; the limit is {limit}"),
        reason => format!("request rejected: {}", reason.as_str_name()),
    };
    match rejection.reason() {
        Reason::NodeUnknown | Reason::ShardUnknown | Reason::MergeUnknown | Reason::SplitUnknown => {
            NodeError::ObjectMissing(message)
        }
        Reason::ReplicasInvalid | Reason::ShardIsFellow | Reason::MergeInvalid | Reason::TokenInvalid => {
            NodeError::InvalidRequest(message)
        }
        _ => NodeError::InvalidState(message),
    }
}

/// Caches whether any shard matches a predicate, until the meta state changes.
#[derive(Default)]
pub(crate) struct AnyShard(Option<(Arc<MetaState>, bool)>);

impl AnyShard {
    /// Returns whether any shard in `state` matches `predicate`. The predicate must be the same in every call.
    pub(crate) fn is(&mut self, state: &Arc<MetaState>, predicate: impl Fn(&ShardRecord) -> bool) -> bool {
        match &self.0 {
            Some((cached, any)) if Arc::ptr_eq(cached, state) => *any,
            _ => {
                let any = state.shards().any(predicate);
                self.0 = Some((state.clone(), any));
                any
            }
        }
    }
}

impl Placement {
    /// Moves the groups that this node leads towards their target members, for as long as the node runs.
    pub(crate) async fn reconcile_members(self: Arc<Self>) {
        let mut moving = AnyShard::default();
        // The meta state, term and unreachable nodes at which the meta group last had its target members.
        let mut fits = None;
        // The last term in which this node set a target for the meta group.
        let mut targeted = None;
        loop {
            tokio::time::sleep(RECONCILE_INTERVAL).await;
            let now = (self.local.meta(), self.leads_in(GroupId(META_GROUP)), self.clock.unreachable_nodes());
            let is_known = |(state, term, unreachable): &(Arc<MetaState>, _, _)| {
                Arc::ptr_eq(state, &now.0) && *term == now.1 && *unreachable == now.2
            };
            if !fits.as_ref().is_some_and(is_known) && self.reconcile_meta_group(&now.2, &mut targeted).await {
                fits = Some(now);
            }
            if moving.is(&self.local.meta(), members::is_moving) {
                self.reconcile_shard_members().await;
            }
        }
    }

    /// Returns the current term if this node leads `group`.
    fn leads_in(&self, group: GroupId) -> Option<u64> {
        self.local.driver().role(group).filter(|role| role.leads).map(|role| role.term)
    }

    async fn group_membership(&self, group: GroupId) -> Option<Membership> {
        let (members, is_converged) = self.local.driver().members(group).await?;
        Some(Membership { members, is_converged })
    }

    /// Moves the meta group towards its target members if this node leads it. Returns whether no work remains.
    async fn reconcile_meta_group(&self, unreachable: &BTreeSet<NodeId>, targeted: &mut Option<u64>) -> bool {
        let group = GroupId(META_GROUP);
        let Some(term) = self.leads_in(group) else { return true };
        let Some(current) = self.group_membership(group).await else { return false };
        let target = || Candidates::new(&self.local.meta(), unreachable).meta_members(&current.members);
        // A target that was set earlier in this term must be replaced even if the members have not changed yet.
        if *targeted != Some(term) && target() == current.members {
            return true;
        }
        if self.dispatcher.wait_for_barrier(ShardId(META_GROUP)).await.is_err() {
            return false;
        }
        let target = target();
        let is_reached = target == current.members;
        self.local.driver().set_target_members(group, term, target);
        *targeted = Some(term);
        is_reached
    }

    async fn reconcile_shard_members(self: &Arc<Self>) {
        // Read the terms before the barrier, so that the meta state is newer than each election.
        let led: Vec<_> = members::moving_groups(&self.local.meta())
            .filter_map(|group| Some((group, self.leads_in(group)?)))
            .collect();
        if led.is_empty() || self.dispatcher.wait_for_barrier(ShardId(META_GROUP)).await.is_err() {
            return;
        }
        let state = self.local.meta();
        for (group, term) in led {
            let Some(current) = self.group_membership(group).await else { continue };
            let Some(step) = members::step(&state, group, &current) else { continue };
            self.local.driver().set_target_members(group, term, step.target);
            if let Some(shard) = step.reached {
                self.finalize_replicas(shard).await;
            }
        }
    }

    /// Confirms this node's leadership, then reports a completed membership change to the meta group.
    async fn finalize_replicas(self: &Arc<Self>, shard: &ShardRecord) {
        let group = GroupId(shard.id);
        if self.dispatcher.own_read_index(group).await.is_err() {
            return;
        }
        let current = self.group_membership(group).await;
        let Some(completion) = current.and_then(|current| members::completion(shard, &current)) else { return };
        match self.dispatcher.propose_meta(Body::SettleReplicas(completion)).await {
            Ok(_) => info!(shard = %ShardId(shard.id), nodes = ?shard.wanted, "shard membership change completed"),
            Err(failure) => {
                warn!(shard = %ShardId(shard.id), %failure, "failed to record a membership change; retrying")
            }
        }
    }

    /// Reports to the meta group that this node has removed its replica of a shard.
    pub(crate) async fn report_replica_removed(self: &Arc<Self>, shard: Option<&ShardRecord>) -> Result<(), NodeError> {
        let Some(ShardRecord { id, generation, .. }) = shard else { return Ok(()) };
        let report = ReplicaGone { shard: *id, node: self.local.identity().node().0, generation: *generation };
        self.dispatcher.propose_meta(Body::ReplicaGone(report)).await.map(drop)
    }

    /// Admits a node to the cluster. Returns its id and the other nodes.
    ///
    /// `instance` identifies the requesting process and makes a retry idempotent.
    pub async fn admit_node(
        self: &Arc<Self>,
        grpc_addr: String,
        zone: String,
        instance: u64,
        version_max: u32,
    ) -> Result<(NodeId, Vec<NodeRecord>), NodeError> {
        let outcome =
            self.dispatcher.propose_meta(Body::AdmitNode(AdmitNode { grpc_addr, zone, instance, version_max })).await?;
        let Some(meta_outcome::Result::Node(node)) = outcome.result else { return Err(refusal(&outcome)) };
        self.dispatcher.wait_for_barrier(ShardId(META_GROUP)).await?;
        let others = self.local.meta_watch().borrow().nodes().filter(|other| other.id != node.id).cloned().collect();
        info!(node = %NodeId(node.id), addr = node.grpc_addr, "a node joined the cluster");
        Ok((NodeId(node.id), others))
    }

    /// Starts moving a shard's replicas to `nodes`. Does not wait for the move; the shard's record shows its progress.
    pub async fn set_replicas(self: &Arc<Self>, shard: ShardId, nodes: Vec<u64>) -> Result<ShardRecord, NodeError> {
        self.dispatcher.wait_for_barrier(ShardId(META_GROUP)).await?;
        let generation = self.local.meta_watch().borrow().shard(shard).map_or(0, |record| record.generation);
        let set = SetReplicas { shard: shard.0, nodes, generation };
        self.change_shard(Body::SetReplicas(set)).await
    }

    /// Proposes a change to a shard's record and waits until it is applied on this node.
    pub(crate) async fn change_shard(self: &Arc<Self>, change: Body) -> Result<ShardRecord, NodeError> {
        let outcome = self.dispatcher.propose_meta(change).await?;
        match outcome.result {
            Some(meta_outcome::Result::Shard(record)) => {
                self.dispatcher.wait_for_barrier(ShardId(META_GROUP)).await?;
                Ok(record)
            }
            _ => Err(refusal(&outcome)),
        }
    }

    /// Returns whether `node` is in the meta state. Also returns true if the meta group is unavailable.
    pub async fn is_known(&self, node: NodeId) -> bool {
        self.dispatcher.wait_for_barrier(ShardId(META_GROUP)).await.is_err()
            || self.local.meta_watch().borrow().node(node).is_some()
    }

    /// Marks a node as active, draining or permanently removed.
    pub async fn set_node_state(self: &Arc<Self>, node: NodeId, state: NodeState) -> Result<NodeRecord, NodeError> {
        let set = SetNodeState { node: node.0, state: state.into() };
        let outcome = self.dispatcher.propose_meta(Body::SetNodeState(set)).await?;
        match outcome.result {
            Some(meta_outcome::Result::Node(record)) => Ok(record),
            _ => Err(refusal(&outcome)),
        }
    }
}
