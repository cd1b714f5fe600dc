//! Shard splits: a simulated operator plans the split, the replicas copy the child's data, and the leader commits the
//! split in the meta group. Unlike the server's leader, it does not wait for its followers to finish copying.

use galoo_cluster::{
    machine::Machine,
    meta::{MetaState, range},
};
use galoo_consensus::GroupId;
use galoo_proto::{
    ShardId, Token,
    command::{self, Command},
    meta::{CancelSplit, PlanSplit, SplitShard, meta_command::Body},
};
use prost::Message;

use super::{World, drive::addressed, node::player, oracle::game_of_shard};

/// No further splits are planned once this many shards exist.
const SHARDS_MAX: usize = 7;
/// Mean number of ticks until a split is planned for a shard.
const PLANNED_ONE_IN: u64 = 150;
/// Mean number of ticks until a planned split is cancelled.
const CANCEL_ONE_IN: u64 = 200;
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
                let some = self.rng.below(self.oracle.players() as u64);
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
    /// parent's log. The leader does not wait for followers, which finish copying when they apply the split.
    pub(crate) fn reconcile_splits(&mut self, at: usize) {
        let (now, node) = (self.now, &mut self.nodes[at]);
        node.reconcile_again();
        let hlc = node.clock(now).0;
        let Some(process) = &mut node.process else { return };
        let state = process.meta.borrow().clone();
        let planned = |group: &GroupId| state.shard(ShardId(group.0)).and_then(|shard| shard.planned);
        let is_gone =
            |group: &GroupId, child: &mut ShardId| planned(group).map(|planned| planned.shard) != Some(child.0);
        for (group, child) in process.splitting.extract_if(.., is_gone) {
            if let Some(Machine::Shard(shard)) = process.machines.get_mut(&group)
                && state.shard(child).is_none()
            {
                shard.stop_copying().expect("engine write succeeds");
            }
        }
        let mut decided = Vec::new();
        for record in state.shards() {
            let group = GroupId(record.id);
            let (Some(planned), Some(Machine::Shard(shard))) = (record.planned, process.machines.get_mut(&group))
            else {
                continue;
            };
            let (child, start) = (ShardId(planned.shard), Token(planned.start));
            process.splitting.insert(group, child);
            let is_ready = !shard.copy_on(child, start, *self.rng.of(&PIECE_BYTES)).expect("engine write succeeds");
            if is_ready
                && process.raft.role(process.group_of(group)).is_some_and(|role| role.leads)
                && self.rng.one_in(3)
            {
                decided.push(Body::SplitShard(SplitShard { shard: record.id, child: child.0 }));
            }
        }
        let has = |shard: ShardId, token| match process.machines.get(&GroupId(shard.0)) {
            Some(Machine::Shard(machine)) => {
                let group = process.group_of(GroupId(shard.0));
                machine.range().contains(token) && process.raft.role(group).is_some_and(|role| role.leads)
            }
            _ => false,
        };
        for (parent, split) in state.splits_due(has) {
            let command = Command { version: 1, hlc, body: Some(command::command::Body::Split(split)) };
            let ticket = process.ticket();
            // A lost proposal is repeated on a later tick.
            let (parent, mut command) = (GroupId(parent.0), command.encode_to_vec());
            let group = process.group_of(parent);
            let _ = process.raft.propose(group, ticket, addressed(&mut command, parent, group));
        }
        decided.iter().for_each(|body| self.propose_to_meta(body));
    }
}
