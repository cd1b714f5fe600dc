//! Group merges. A simulated operator plans them at random, and the nodes carry them out as the server does.

use galoo_cluster::{
    machine::Machine,
    meta::{MetaState, merging, range},
};
use galoo_consensus::{
    GroupId,
    log_store::{GroupRecord, LogStore},
};
use galoo_proto::{
    Keyspace,
    command::{Command, Freeze, Join, Thaw, command},
    meta::{CancelMerge, DecideMerge, MergeStep, PlanMerge, SettleMerge, ShardRecord, meta_command::Body},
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

    /// Advances merges once per tick: freezes the shard, commits the decision once all replicas are frozen, and
    /// proposes the join or thaw.
    pub(crate) fn reconcile_merges(&mut self, at: usize) {
        let Some(process) = &self.nodes[at].process else { return };
        let state = process.meta.borrow().clone();
        for shard in state.shards() {
            let Some(merge) = merging(shard) else { continue };
            let (id, into, number) = (GroupId(shard.id), GroupId(merge.into), merge.number);
            let is_still =
                || shard.voters.iter().all(|node| self.nodes[*node as usize - 1].is_frozen_for_merge(id, number));
            match merge.step() {
                MergeStep::MergePlanned if !state.are_together(shard, merge.into) => {}
                MergeStep::MergePlanned if is_still() => {
                    self.propose_to_meta(&Body::DecideMerge(DecideMerge { shard: shard.id, merge: number }));
                }
                // The shard must apply its pending splits before it is frozen.
                MergeStep::MergePlanned
                    if self.nodes[at].shard(id).is_some_and(|known| known.range() == range(shard)) =>
                {
                    self.tell(at, id, command::Body::Freeze(Freeze { merge: number }));
                }
                MergeStep::MergePlanned => {}
                MergeStep::MergeDecided => {
                    self.tell(at, into, command::Body::Join(Join { shard: shard.id, merge: number }));
                    let process = self.nodes[at].process.as_ref();
                    if process.is_some_and(|process| process.colocated_shards.get(&id) == Some(&into)) {
                        self.propose_to_meta(&Body::SettleMerge(SettleMerge { shard: shard.id, merge: number }));
                    }
                }
                MergeStep::MergeCancelled => {
                    self.tell(at, id, command::Body::Thaw(Thaw { merge: number }));
                    if self.nodes[at].goes_on(id, number) {
                        self.propose_to_meta(&Body::SettleMerge(SettleMerge { shard: shard.id, merge: number }));
                    }
                }
                MergeStep::MergeDone => {}
            }
        }
    }

    /// Proposes a command to a group if this node leads it.
    fn tell(&mut self, at: usize, group: GroupId, body: command::Body) {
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

    /// Returns whether this replica has applied the cancellation of `merge`.
    fn goes_on(&self, group: GroupId, merge: u64) -> bool {
        let known = self.shard(group).and_then(|shard| shard.state().merge);
        known.is_some_and(|known| known.number >= merge && !known.frozen)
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
            let Some(GroupRecord { keyspace: place, .. }) = record.filter(|record| !record.destroyed) else { continue };
            let own = GroupId(shard.0);
            self.disk.engine.flush().expect("in-memory flush succeeds");
            let tickets = process.raft.destroy(own).expect("log write succeeds");
            refused.extend(tickets.iter().filter_map(|ticket| process.proposals.remove(ticket)));
            process.queue.retain(|(of, _)| *of != own);
            process.waiting.retain(|(of, ..)| *of != own);
            process.exports.retain(|_, (of, _)| *of != own);
            let pulled = process.pulls.remove(&own).map(|pull| pull.place);
            let rebuilds = process.rebuilds.extract_if(.., |rebuild| rebuild.group == own).map(|rebuild| rebuild.place);
            let here = process.machines[&own].keyspace();
            let left = Some(Keyspace(place)).filter(|place| *place != here);
            for place in rebuilds.chain(pulled).chain(left).collect::<Vec<_>>() {
                destroy_keyspace(&self.disk.engine, place).expect("engine write succeeds");
            }
        }
        refused
    }
}
