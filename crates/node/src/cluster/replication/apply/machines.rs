//! Carries out the lifecycle events of an apply thread's state machines: merges, splits, snapshots and failures.

use galoo_cluster::{
    apply::ApplyEvent,
    machine::{Machine, MachineError},
};
use galoo_consensus::{GroupId, StateMachine, raft_loop::SnapshotOffer};
use galoo_proto::ShardId;
use tracing::{error, info};

use super::ApplyWorker;
use crate::{
    cluster::replication::{DriverError, Input, OpenShard, StateEvent},
    runtime::scheduler::Change,
};

impl ApplyWorker {
    /// Handles all pending events of the state machines.
    pub(super) fn handle_events(&mut self) {
        while let Some(event) = self.state.next_event() {
            match event {
                ApplyEvent::Opened { shard, group } => self.register(shard, group),
                ApplyEvent::Applied { shard, is_notable } => {
                    self.report_progress(shard, if is_notable { Change::Major } else { Change::Minor });
                }
                ApplyEvent::Joined { shard, .. } => {
                    // Reads that wait for an index of the shard's former group fail and retry.
                    self.waiting.remove(&GroupId(shard.0));
                    self.captures.remove(&GroupId(shard.0));
                    self.failures.set(GroupId(shard.0), None);
                    self.request(StateEvent::Joined(shard));
                }
                ApplyEvent::Split { parent, children } => {
                    if let Some(followed) = self.followed.get(&parent) {
                        // Wake the subscribers, so that they continue in both parent and child.
                        followed.send_modify(|_| {});
                    }
                    // Another task opens the children, because that waits for the disk.
                    children.into_iter().for_each(|child| self.request(StateEvent::SplitOff(parent, child)));
                }
                ApplyEvent::Left(keyspace) => self.request(StateEvent::Left(keyspace)),
                ApplyEvent::Closed(shard) => {
                    // Dropping the senders fails the waiting reads and ends the subscriptions.
                    self.waiting.remove(&shard);
                    self.captures.remove(&shard);
                    self.followed.remove(&shard);
                    self.steps.remove(&shard);
                }
                ApplyEvent::Failed { group, applied, error } => self.report_failure(group, applied, &error),
                ApplyEvent::CopyRemains { shard: group, error: failure } => {
                    error!(%group, %failure, "failed to remove the data copied for a split; it remains until the next start");
                }
            }
        }
    }

    fn request(&self, event: StateEvent) {
        // After shutdown there is no receiver.
        let _ = self.store.moves.send(event);
    }

    /// Makes a state machine's new location visible to readers.
    fn register(&mut self, shard: GroupId, group: GroupId) {
        self.steps.remove(&shard);
        let (Some(machine), Some(primary)) = (self.machines.get(&shard), self.machines.get(&group)) else { return };
        if let (Machine::Shard(machine), Machine::Shard(primary)) = (machine, primary) {
            self.store.opened(ShardId(shard.0), OpenShard::of(machine).in_group_of(&OpenShard::of(primary)));
        }
        if shard == group {
            info!(%group, index = machine.applied(), keyspace = %machine.keyspace(), "snapshot installed");
        }
    }

    /// Makes the replica give up its leadership, fails its waiting reads and reports the failure to the operator.
    fn report_failure(&mut self, group: GroupId, applied: u64, failure: &MachineError) {
        let _ = self.inputs.send(Input::ApplyFailed { group });
        self.failures.set(group, Some(format!("stopped after log index {applied}: {failure}")));
        error!(%group, applied, %failure, "failed to apply the log; the replica stops until the node restarts");
        for (_, reply) in self.waiting.remove(&group).unwrap_or_default() {
            let _ = reply.send(Err(DriverError::ApplyFailed));
        }
        if failure.is_corruption() {
            self.request(StateEvent::Corrupt(failure.to_string()));
        }
    }

    pub(super) fn create_snapshot(&self, group: GroupId) -> Option<SnapshotOffer> {
        let machine = self.machines.get(&group)?;
        match machine.export_snapshot(self.store.engine.as_ref(), &self.store.files) {
            Ok(export) => Some(SnapshotOffer {
                index: machine.applied(),
                data: self.store.snapshots.register_offered(group, export),
            }),
            Err(failure) => {
                error!(%group, %failure, "failed to create a snapshot for a follower");
                None
            }
        }
    }
}
