//! The lifecycle of an apply thread's state machines: merges, splits, and creating and installing snapshots.

use galoo_cluster::machine::Machine;
use galoo_consensus::{GroupId, StateMachine, raft_loop::SnapshotOffer};
use galoo_proto::{Keyspace, ShardId};
use tracing::{error, info};

use super::ApplyWorker;
use crate::{
    background::scheduler::Change,
    replication::{OpenShard, StateEvent},
};

impl ApplyWorker {
    /// Requests the opening of new child shards of `parent`. Another task opens them, because that waits for the disk.
    pub(super) fn open_split_children(&mut self, parent: GroupId) {
        let Some(Machine::Shard(shard)) = self.machines.get_mut(&parent) else { return };
        let children = shard.take_children();
        if !children.is_empty()
            && let Some(followed) = self.followed.get(&parent)
        {
            // Wake the subscribers, so that they continue in both parent and child.
            followed.send_modify(|_| {});
        }
        for child in children {
            let _ = self.store.moves.send(StateEvent::SplitOff(parent, child));
        }
    }

    pub(super) fn close_colocated(&mut self, group: GroupId) {
        for before in self.colocated_shards.remove(&group).unwrap_or_default() {
            self.drop_machine(before);
        }
    }

    /// Opens the group's co-located shards that are not open yet.
    pub(super) fn open_colocated(&mut self, group: GroupId) {
        let Some(Machine::Shard(first)) = self.machines.get(&group) else { return };
        let open = self.colocated_shards.get(&group).cloned().unwrap_or_default();
        let (opened, first) = (first.open_colocated(|shard| open.contains(&GroupId(shard.0))), OpenShard::of(first));
        match opened {
            Ok(colocated_shards) => {
                for colocated_shard in colocated_shards {
                    let shard = GroupId(colocated_shard.state().shard);
                    self.store.opened(ShardId(shard.0), OpenShard::of(&colocated_shard).in_group_of(&first));
                    if colocated_shard.has_joined() {
                        // Reads that wait for an index of the shard's former group fail and retry.
                        self.waiting.remove(&shard);
                        let _ = self.store.moves.send(StateEvent::Joined(ShardId(shard.0)));
                    }
                    self.machines.insert(shard, Machine::Shard(Box::new(colocated_shard)));
                    self.colocated_shards.entry(group).or_default().push(shard);
                    self.tell(shard, Change::Minor);
                    self.open_split_children(shard);
                }
            }
            Err(failure) => self.stop(group, &failure),
        }
    }

    /// Removes a group's state machines, and fails its waiting reads and subscriptions.
    pub(super) fn remove(&mut self, group: GroupId) -> Option<Machine> {
        for colocated_shard in self.colocated_shards.remove(&group).unwrap_or_default() {
            self.remove(colocated_shard);
        }
        self.waiting.remove(&group);
        self.followed.remove(&group);
        self.drop_machine(group)
    }

    fn drop_machine(&mut self, group: GroupId) -> Option<Machine> {
        self.steps.remove(&group);
        let mut machine = self.machines.remove(&group)?;
        if let Machine::Shard(shard) = &mut machine
            && let Err(failure) = shard.stop_copying()
        {
            error!(%group, %failure, "failed to remove the data copied for a split; it remains until the next start");
        }
        Some(machine)
    }

    pub(super) fn stop(&mut self, group: GroupId, failure: &dyn std::fmt::Display) {
        let index = self.remove(group).map(|machine| machine.applied());
        error!(%group, index, %failure, "failed to apply a command; stopping the group on this node");
    }

    pub(super) fn freeze(&self, group: GroupId) -> Option<SnapshotOffer> {
        let machine = self.machines.get(&group)?;
        match machine.freeze(self.store.engine.as_ref(), &self.store.files) {
            Ok(export) => Some(SnapshotOffer { index: machine.applied(), data: self.store.frozen.keep(group, export) }),
            Err(failure) => {
                error!(%group, %failure, "failed to create a snapshot for a follower");
                None
            }
        }
    }

    /// Switches a group to the fetched snapshot in `keyspace`. Reads that start afterwards see the new state.
    pub(super) fn swap(&mut self, group: GroupId, keyspace: Keyspace, index: u64) {
        let Some(machine) = self.machines.get_mut(&group) else { return };
        let left = machine.keyspace();
        match machine.moved(keyspace) {
            Ok(moved) => {
                let applied = moved.applied();
                assert!(applied == index, "INV-S2: {group} in {keyspace} has applied {applied}, not {index}");
                *machine = moved;
                if let Machine::Shard(shard) = machine {
                    let (id, open) = (ShardId(shard.state().shard), OpenShard::of(shard));
                    self.store.opened(id, open);
                }
                info!(%group, index, %keyspace, "snapshot installed");
                let _ = self.store.moves.send(StateEvent::Left(left));
                self.close_colocated(group);
                self.open_colocated(group);
                self.tell(group, Change::Major);
            }
            Err(failure) => {
                error!(%group, %failure, "failed to open a fetched snapshot; stopping the group on this node");
                self.remove(group);
            }
        }
    }
}
