//! Shard splits. A simulated operator plans them at random, and the nodes perform the steps that
//! [`galoo_cluster::placement::splits`] decides.

use std::time::Duration;

use galoo_cluster::{
    machine::Machine,
    meta::{MetaState, range},
};
use galoo_consensus::GroupId;
use galoo_proto::{
    ShardId, Token,
    command::{self, Command},
    meta::{CancelSplit, PlanSplit, ShardRecord, meta_command::Body},
};
use prost::Message;

use super::{World, drive::addressed, node::player, oracle::game_of_shard};

/// No further splits are planned once this many shards exist.
const SHARDS_MAX: usize = 7;
/// Mean number of ticks until a split is planned for a shard.
const PLANNED_ONE_IN: u64 = 150;
/// Mean number of ticks until a planned split is cancelled.
const CANCEL_ONE_IN: u64 = 200;
/// Mean number of polls until all replicas claim to be prepared, whether or not they are.
const CLAIMED_ONE_IN: u64 = 3;
/// Copy step sizes to draw from, so that a simulated shard takes anything from one step to many.
const PIECE_BYTES: [usize; 3] = [100, 1_000, 100_000];

impl World {
    /// Plans splits at the tokens of random players, and cancels some planned splits.
    pub(crate) fn plan_splits(&mut self, state: &MetaState) {
        if !self.faults {
            return;
        }
        let count = state.shards().count();
        for shard in state.shards() {
            let body = if shard.planned.is_some() {
                if !self.rng.one_in(CANCEL_ONE_IN) {
                    continue;
                }
                Body::CancelSplit(CancelSplit { shard: shard.id })
            } else {
                if count >= SHARDS_MAX || !self.rng.one_in(PLANNED_ONE_IN) {
                    continue;
                }
                let some = self.rng.next_below(self.oracle.players() as u64);
                let start = Token::of(&player(usize::try_from(some).unwrap_or_default()));
                // Split only after the rollup is defined. A rollup defined later on the child would count its players'
                // earlier events, which the oracle attributes to the parent.
                let is_counted = |game| self.oracle.counts(game, range(shard));
                if start.0 == shard.start
                    || !range(shard).contains(start)
                    || !game_of_shard(state, shard.game).is_some_and(is_counted)
                {
                    continue;
                }
                Body::PlanSplit(PlanSplit { shard: shard.id, start: start.0 })
            };
            self.trace.note(self.now, ("split", shard.id, format!("{body:?}")));
            self.propose_to_meta(&body);
        }
    }

    /// Advances splits once per tick: copies data to the child, commits the decision, and proposes the split to the
    /// parent's log.
    pub(crate) fn reconcile_splits(&mut self, at: usize) {
        self.nodes[at].reconcile_again();
        let Some(process) = &mut self.nodes[at].process else { return };
        let state = process.meta.borrow().clone();
        for ended in process.reconcile_state.splits.take_ended(&state) {
            if ended.was_cancelled
                && let Some(Machine::Shard(shard)) = process.machines.get_mut(&GroupId(ended.parent.0))
            {
                shard.stop_copying().expect("engine write succeeds");
            }
        }
        for parent in state.shards() {
            self.prepare_split(at, parent);
            self.decide_split(at, parent);
        }
        self.record_splits(at, &state);
    }

    /// Copies one piece of the child's data, if a split of a local shard needs it.
    fn prepare_split(&mut self, at: usize, parent: &ShardRecord) {
        let Some(process) = &mut self.nodes[at].process else { return };
        let Some(Machine::Shard(shard)) = process.machines.get_mut(&GroupId(parent.id)) else { return };
        let Some(planned) = process.reconcile_state.splits.pending_copy(parent) else { return };
        let (child, start) = (ShardId(planned.shard), Token(planned.start));
        if !shard.advance_copy(child, start, *self.rng.of(&PIECE_BYTES)).expect("engine write succeeds") {
            process.reconcile_state.splits.mark_prepared(ShardId(parent.id), Duration::from_millis(self.now));
        }
    }

    /// Polls the replicas of a shard that this node leads, and proposes the decision if enough of them are prepared.
    fn decide_split(&mut self, at: usize, parent: &ShardRecord) {
        let Some(process) = self.nodes[at].process.as_ref().filter(|_| parent.planned.is_some()) else { return };
        let leads = process.raft.role(process.group_of(GroupId(parent.id))).is_some_and(|role| role.leads);
        let Some(child) = process.reconcile_state.splits.pending_poll(parent, leads) else { return };
        // A replica can lose its copy after it has responded. False responses make that rare case common, so that many
        // replicas finish the copy while they apply the split.
        let prepared = if self.rng.one_in(CLAIMED_ONE_IN) {
            parent.voters.len()
        } else {
            let voters = self.nodes.iter().filter(|node| parent.voters.contains(&node.id) && node.runs(self.now));
            let running = voters.filter_map(|node| node.process.as_ref());
            running.filter(|voter| voter.reconcile_state.splits.is_prepared(child)).count()
        };
        if let Some(split) = process.reconcile_state.splits.decide(parent, prepared, Duration::from_millis(self.now)) {
            self.propose_to_meta(&Body::SplitShard(split));
        }
    }

    /// Proposes the decided splits that are missing from the logs of the shards that this node leads.
    fn record_splits(&mut self, at: usize, state: &MetaState) {
        let (now, node) = (self.now, &mut self.nodes[at]);
        let hlc = node.clock(now).0;
        let Some(process) = &mut node.process else { return };
        let has = |shard: ShardId, token| match process.machines.get(&GroupId(shard.0)) {
            Some(Machine::Shard(machine)) => {
                let group = process.group_of(GroupId(shard.0));
                machine.range().contains(token) && process.raft.role(group).is_some_and(|role| role.leads)
            }
            _ => false,
        };
        for (parent, split) in state.splits_due(has) {
            let body = Some(command::command::Body::Split(split));
            let command = Command { version: galoo_storage::shard::FORMAT_VERSION, hlc, body };
            let ticket = process.ticket();
            // A lost proposal is repeated on a later tick.
            let (parent, mut command) = (GroupId(parent.0), command.encode_to_vec());
            let group = process.group_of(parent);
            let _ = process.raft.propose(group, ticket, addressed(&mut command, parent, group));
        }
    }
}
