//! Group merges. A simulated operator plans them at random, and the nodes perform the steps that
//! [`galoo_cluster::placement::merges`] decides.

use std::time::Duration;

use galoo_cluster::{
    machine::Machine,
    meta::{MetaState, merging},
    placement::merges::{MergeAction, MergeAttempt, driven_by},
};
use galoo_consensus::{
    GroupId,
    log_store::{GroupRecord, LogStore},
};
use galoo_proto::{
    Keyspace, NodeId,
    command::{Command, command},
    meta::{CancelMerge, MergeStep, PlanMerge, ShardRecord, meta_command::Body},
};
use galoo_storage::{compaction::destroy_keyspace, shard::is_frozen_for_merge};
use prost::Message;

use super::{
    World,
    node::{Node, Requester},
};

/// Mean number of ticks until a merge is planned for a shard.
pub(crate) const PLANNED_ONE_IN: u64 = 150;
/// Mean number of ticks until a planned merge is cancelled.
const CANCEL_ONE_IN: u64 = 100;

impl World {
    /// Plans a merge for each shard with probability 1/`one_in`, and cancels some planned merges.
    pub(crate) fn plan_merges(&mut self, state: &MetaState, one_in: u64) {
        let shards: Vec<&ShardRecord> = state.shards().collect();
        for shard in &shards {
            let body = match merging(shard).map(|merge| merge.step()) {
                Some(MergeStep::MergePlanned) if self.rng.one_in(CANCEL_ONE_IN) => {
                    Body::CancelMerge(CancelMerge { shard: shard.id })
                }
                None if self.faults && shard.group == 0 && self.rng.one_in(one_in) => {
                    let into = self.rng.of(&shards).id;
                    Body::PlanMerge(PlanMerge { shard: shard.id, into })
                }
                _ => continue,
            };
            self.trace.note(self.now, ("merge", shard.id, format!("{body:?}")));
            self.propose_to_meta(&body);
        }
    }

    /// Advances the merges that this node drives. Runs once per tick.
    pub(crate) fn reconcile_merges(&mut self, at: usize) {
        let Some(process) = &mut self.nodes[at].process else { return };
        let (state, mut polling) = (process.meta.borrow().clone(), std::mem::take(&mut process.reconcile_state.merges));
        for shard in state.shards() {
            let (Some(driver), Some(process)) = (driven_by(shard), &self.nodes[at].process) else { continue };
            if !process.raft.role(GroupId(driver.0)).is_some_and(|role| role.leads) {
                continue;
            }
            let range = self.nodes[at].shard(GroupId(shard.id)).map(|local| local.range());
            let is_connected = |id: NodeId| self.nodes.iter().any(|node| node.id == id.0 && node.is_up());
            let resumed = polling.remove(&shard.id).filter(|attempt| shard.merge == Some(attempt.merge()));
            let attempt = resumed.or_else(|| MergeAttempt::begin(&state, shard, range, is_connected));
            if let Some(attempt) = attempt.and_then(|attempt| self.run_merge(at, shard, attempt))
                && let Some(process) = &mut self.nodes[at].process
            {
                process.reconcile_state.merges.insert(shard.id, attempt);
            }
        }
    }

    /// Performs the actions of an attempt until one has to wait. Returns the attempt if it must poll again.
    ///
    /// Proposals get no response here. One that has not taken effect yet ends the attempt, as an unknown outcome does
    /// on the server, and the attempt of a later tick finds it applied.
    fn run_merge(&mut self, at: usize, shard: &ShardRecord, mut attempt: MergeAttempt) -> Option<MergeAttempt> {
        let id = GroupId(shard.id);
        let into = GroupId(attempt.merge().into);
        let number = attempt.merge().number;
        let now = Duration::from_millis(self.now);
        let meta_command = loop {
            match attempt.action() {
                // This flush only shortens the freeze, and nodes flush at random anyway.
                MergeAction::Flush => {}
                MergeAction::Freeze(freeze) => {
                    if !self.nodes.iter().any(|node| node.has_applied_freeze(id, number)) {
                        // The server forwards the command to the shard's leader.
                        for to in 0..self.nodes.len() {
                            if self.nodes[to].runs(self.now) {
                                self.propose_if_leader(to, id, command::Body::Freeze(freeze));
                            }
                        }
                        return None;
                    }
                }
                MergeAction::PollFrozen => {
                    let is_frozen = |voter: &u64| {
                        self.nodes.iter().any(|node| node.id == *voter && node.is_frozen_for_merge(id, number))
                    };
                    attempt = attempt.polled(shard.voters.iter().all(is_frozen), now);
                    if attempt.action() == MergeAction::PollFrozen {
                        return Some(attempt);
                    }
                    continue;
                }
                MergeAction::Join(join) => {
                    if self.nodes[at].process.as_ref()?.colocated_shards.get(&id) != Some(&into) {
                        self.propose_if_leader(at, into, command::Body::Join(join));
                        return None;
                    }
                }
                MergeAction::Thaw(thaw) => {
                    if !self.nodes[at].has_applied_thaw(id, number) {
                        self.propose_if_leader(at, id, command::Body::Thaw(thaw));
                        return None;
                    }
                }
                MergeAction::Decide(decide) => break Body::DecideMerge(decide),
                MergeAction::Finalize(finalize) => break Body::SettleMerge(finalize),
                MergeAction::Cancel(_) => break Body::CancelMerge(CancelMerge { shard: shard.id }),
            }
            attempt = attempt.succeeded(now)?;
        };
        self.propose_to_meta(&meta_command);
        None
    }

    /// Proposes a command to a group if this node leads it.
    fn propose_if_leader(&mut self, at: usize, group: GroupId, body: command::Body) {
        let (now, node) = (self.now, &mut self.nodes[at]);
        let hlc = node.clock(now).0;
        let Some(process) = &mut node.process else { return };
        let ticket = process.ticket();
        // A lost proposal is repeated on a later tick.
        let command = Command { version: galoo_storage::shard::FORMAT_VERSION, hlc, body: Some(body) };
        let _ = process.raft.propose(group, ticket, &command.encode_to_vec());
    }
}

impl Node {
    pub(crate) fn shard(&self, group: GroupId) -> Option<&galoo_storage::shard::Shard> {
        match self.process.as_ref()?.machines.get(&group)? {
            Machine::Shard(shard) => Some(shard),
            Machine::Meta(_) => None,
        }
    }

    /// Returns whether this replica is durably frozen for `merge`. Flushes the engine first.
    fn is_frozen_for_merge(&self, group: GroupId, merge: u64) -> bool {
        let Some(shard) = self.shard(group).filter(|_| self.is_frozen(group)) else { return false };
        self.disk.engine.flush().expect("in-memory flush succeeds");
        is_frozen_for_merge(self.disk.engine.as_ref(), shard.keyspace(), merge).expect("engine read succeeds")
    }

    /// Returns whether this replica has applied the freeze for `merge`, or a later step.
    fn has_applied_freeze(&self, group: GroupId, merge: u64) -> bool {
        self.shard(group).and_then(|shard| shard.state().merge).is_some_and(|recorded| recorded.number >= merge)
    }

    /// Returns whether this replica has applied the cancellation of `merge`.
    fn has_applied_thaw(&self, group: GroupId, merge: u64) -> bool {
        let recorded = self.shard(group).and_then(|shard| shard.state().merge);
        recorded.is_some_and(|recorded| recorded.number >= merge && !recorded.frozen)
    }

    /// Returns whether this replica is frozen. It must not serve reads, because the shard may have advanced in its new
    /// group.
    pub(crate) fn is_frozen(&self, group: GroupId) -> bool {
        self.process.as_ref().and_then(|process| process.machines.get(&group)).is_some_and(Machine::is_frozen)
    }

    /// Opens a group's co-located shards and destroys the groups that they were merged from. Returns the requesters
    /// with proposals pending in those groups, none of which took effect.
    pub(crate) fn open_colocated(&mut self, group: GroupId) -> Vec<Requester> {
        let Some(process) = &mut self.process else { return Vec::new() };
        let mut refused = Vec::new();
        for shard in process.open_colocated(group) {
            let record = self.disk.log.record(GroupId(shard.0)).expect("log read succeeds");
            let Some(GroupRecord { keyspace: stored, .. }) = record.filter(|record| !record.destroyed) else {
                continue;
            };
            let own = GroupId(shard.0);
            self.disk.engine.flush().expect("in-memory flush succeeds");
            let tickets = process.raft.destroy(own).expect("log write succeeds");
            refused.extend(tickets.iter().filter_map(|ticket| process.proposals.remove(ticket)));
            process.queue.retain(|(of, _)| *of != own);
            process.waiting.retain(|(of, ..)| *of != own);
            process.exports.retain(|_, (of, _)| *of != own);
            let fetched = process.transfers.remove(&own).map(|transfer| transfer.keyspace);
            let rebuilds =
                process.rebuilds.extract_if(.., |rebuild| rebuild.group == own).map(|rebuild| rebuild.keyspace);
            let here = process.machines[&own].keyspace();
            let left = Some(Keyspace(stored)).filter(|keyspace| *keyspace != here);
            for keyspace in rebuilds.chain(fetched).chain(left).collect::<Vec<_>>() {
                destroy_keyspace(&self.disk.engine, keyspace).expect("engine write succeeds");
            }
        }
        refused
    }
}
