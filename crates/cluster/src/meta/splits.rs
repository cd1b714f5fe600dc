//! Shard splits. The meta group plans a split, the shard's nodes prepare it, and the meta group decides it.
//!
//! ```text
//! step        n1 n2 n3 hold                       players are routed to
//! initially   s2 [0, 8)                           s2
//! planned     s2 [0, 8)   and fill s9 [4, 8)      s2
//! split       s2 [0, 4)   s9 [4, 8)               s2, s9
//! ```
//!
//! A decided split cannot be undone. The parent's leader appends it to the parent's log, and until then the child's
//! players are unavailable. A shard's replicas cannot move while a split is planned, so parent and child are on the
//! same nodes.

use std::cmp::Reverse;

use galoo_proto::{
    ShardId, Token, TokenRange,
    command::Split,
    meta::{CancelSplit, MetaOutcome, PlanSplit, PlannedSplit, ShardRecord, SplitShard, rejection::Reason},
};
use prost::Message;

use super::{
    GAME, MetaState, NEXT, RecordChange, key,
    members::{first, shard_change, shard_outcome},
    merges::merging,
    refused,
};

/// Returns the shard's current token range.
pub fn range(shard: &ShardRecord) -> TokenRange {
    TokenRange { start: shard.start, end: shard.end }
}

/// Returns the shard's token range before any split. A replica that replays the log from the start begins with it.
pub fn first_range(shard: &ShardRecord) -> TokenRange {
    TokenRange { start: shard.start, end: shard.first_end.unwrap_or(shard.end) }
}

impl MetaState {
    pub(super) fn plan_split(&mut self, plan: &PlanSplit) -> (MetaOutcome, Vec<RecordChange>) {
        let (shards, next) = (self.shards.len(), self.next.shard);
        let shards_max = self.shards_max(self.shard(ShardId(plan.shard)).map_or(1, |shard| shard.voters.len()));
        let Some(shard) = self.shards.get_mut(&ShardId(plan.shard)) else {
            return refused(Reason::ShardUnknown, 0, plan.shard);
        };
        if shard.planned.is_some_and(|planned| planned.start == plan.start) {
            return (shard_outcome(shard.clone()), Vec::new());
        }
        if shard.planned.is_some() || !shard.wanted.is_empty() || merging(shard).is_some() {
            return refused(Reason::ShardIsBusy, 0, plan.shard);
        }
        if plan.start == shard.start || !range(shard).contains(Token(plan.start)) {
            return refused(Reason::TokenInvalid, 0, plan.start);
        }
        if shards >= shards_max {
            return refused(Reason::TooManyShards, shards_max as u64, shards as u64 + 1);
        }
        shard.planned = Some(PlannedSplit { shard: next, start: plan.start });
        self.next.shard = next + 1;
        let changes = vec![shard_change(shard), (NEXT.to_vec(), Some(self.next.encode_to_vec()))];
        (shard_outcome(shard.clone()), changes)
    }

    pub(super) fn split_shard(&mut self, split: &SplitShard) -> (MetaOutcome, Vec<RecordChange>) {
        if let Some(child) = self.shards.get(&ShardId(split.child)).filter(|child| child.parent == split.shard) {
            return (shard_outcome(child.clone()), Vec::new());
        }
        let Some(shard) = self.shards.get_mut(&ShardId(split.shard)) else {
            return refused(Reason::ShardUnknown, 0, split.shard);
        };
        let Some(planned) = shard.planned.take_if(|planned| planned.shard == split.child) else {
            return refused(Reason::SplitUnknown, 0, split.child);
        };
        let child = ShardRecord {
            id: planned.shard,
            game: shard.game,
            start: planned.start,
            end: shard.end,
            voters: shard.voters.clone(),
            parent: shard.id,
            ..ShardRecord::default()
        };
        shard.first_end.get_or_insert(shard.end);
        shard.end = planned.start;
        let mut changes = vec![shard_change(shard), shard_change(&child)];
        if let Some(game) = self.games.values_mut().find(|game| game.id == child.game) {
            game.shards += 1;
            changes.push((key(GAME, game.name.as_bytes()), Some(game.encode_to_vec())));
        }
        self.shards.insert(ShardId(child.id), child.clone());
        (shard_outcome(child), changes)
    }

    pub(super) fn cancel_split(&mut self, cancel: &CancelSplit) -> (MetaOutcome, Vec<RecordChange>) {
        let Some(shard) = self.shards.get_mut(&ShardId(cancel.shard)) else {
            return refused(Reason::ShardUnknown, 0, cancel.shard);
        };
        if shard.planned.take().is_none() {
            return refused(Reason::SplitUnknown, 0, cancel.shard);
        }
        (shard_outcome(shard.clone()), vec![shard_change(shard)])
    }

    /// Returns the decided splits that their parents have not applied yet, as `(parent, split)` pairs in the order in
    /// which to propose them. `has` reports whether a shard still owns a token.
    pub fn splits_due(&self, has: impl Fn(ShardId, Token) -> bool) -> Vec<(ShardId, Split)> {
        let is_due = |child: &&ShardRecord| child.parent != 0 && has(ShardId(child.parent), Token(child.start));
        let split = |child: &ShardRecord| (ShardId(child.parent), split_off(child));
        let mut due: Vec<_> = self.shards.values().filter(is_due).map(split).collect();
        // A split takes all tokens from its start onwards, so the highest start goes first.
        due.sort_by_key(|(_, split)| Reverse(split.start));
        due
    }
}

/// Returns the command for the parent's log that splits off `child`.
pub fn split_off(child: &ShardRecord) -> Split {
    let TokenRange { start, end } = first_range(child);
    Split { shard: child.id, start, end, nodes: first(child).to_vec() }
}

#[cfg(test)]
mod tests {
    use galoo_proto::meta::{
        CreateGame, MetaCommand, NodeRecord, SetReplicas, meta_command::Body, meta_outcome::Result as OutcomeResult,
    };

    use super::*;

    const SHARD: ShardId = ShardId(2);

    /// Returns a state with one game, whose only shard is on three of four nodes.
    fn state() -> MetaState {
        let node = |id| NodeRecord { id, grpc_addr: format!("n{id}"), ..NodeRecord::default() };
        let records = MetaState::initial_records((1..=4).map(node));
        let records = records.iter().filter_map(|(key, value)| Some((key.as_slice(), value.as_deref()?)));
        let mut state = MetaState::load(records).expect("loads");
        apply(&mut state, Body::CreateGame(CreateGame { name: "g".to_owned(), shards: 1, replicas: 3, groups: 0 }))
            .expect("made");
        state
    }

    fn apply(state: &mut MetaState, body: Body) -> Result<(), Reason> {
        let command = MetaCommand { version: super::super::FORMAT_VERSION, hlc: 0, body: Some(body) };
        match state.apply(&command.encode_to_vec()).expect("applies").0.result {
            Some(OutcomeResult::Rejected(rejection)) => Err(rejection.reason()),
            _ => Ok(()),
        }
    }

    fn plan(start: u64) -> Body {
        Body::PlanSplit(PlanSplit { shard: SHARD.0, start })
    }

    fn split(child: u64) -> Body {
        Body::SplitShard(SplitShard { shard: SHARD.0, child })
    }

    fn move_to(nodes: &[u64], generation: u64) -> Body {
        Body::SetReplicas(SetReplicas { shard: SHARD.0, nodes: nodes.to_vec(), generation })
    }

    #[test]
    fn a_split_is_planned_cancelled_and_decided() {
        let mut state = state();
        assert_eq!(apply(&mut state, plan(0)), Err(Reason::TokenInvalid), "nothing would stay");
        assert_eq!(apply(&mut state, plan(8)), Ok(()));
        assert_eq!(apply(&mut state, plan(8)), Ok(()), "asked again");
        assert_eq!(apply(&mut state, plan(9)), Err(Reason::ShardIsBusy));
        assert_eq!(apply(&mut state, move_to(&[2, 3, 4], 0)), Err(Reason::ShardIsBusy));
        assert_eq!(apply(&mut state, Body::CancelSplit(CancelSplit { shard: SHARD.0 })), Ok(()));
        assert_eq!(apply(&mut state, split(3)), Err(Reason::SplitUnknown));
        assert_eq!(apply(&mut state, plan(8)), Ok(()));
        assert_eq!(apply(&mut state, split(3)), Err(Reason::SplitUnknown), "a number is given once");
        assert_eq!(apply(&mut state, split(4)), Ok(()));
        assert_eq!(apply(&mut state, split(4)), Ok(()), "told again");
        let shards: Vec<_> = state.shards().map(|shard| (shard.id, range(shard), shard.voters.clone())).collect();
        let (lower, upper) = (TokenRange { start: 0, end: 8 }, TokenRange { start: 8, end: 0 });
        assert_eq!(shards, [(2, lower, vec![1, 2, 3]), (4, upper, vec![1, 2, 3])]);
        assert_eq!(state.shard(SHARD).map(first_range), Some(TokenRange::FULL));
        assert_eq!(state.game("g").map(|game| game.shards), Some(2));
        assert_eq!(apply(&mut state, move_to(&[2, 3, 4], 0)), Ok(()));
        assert_eq!(apply(&mut state, plan(4)), Err(Reason::ShardIsBusy), "it moves");
    }

    /// A shard that lags by two splits receives them in order, each with the range that it creates.
    #[test]
    fn a_lagging_shard_receives_its_splits_in_order() {
        let mut state = state();
        for start in [8, 4] {
            let child = state.next.shard;
            assert_eq!(apply(&mut state, plan(start)), Ok(()));
            assert_eq!(apply(&mut state, split(child)), Ok(()));
        }
        let due = |end| {
            let has = |shard: ShardId, token| shard == SHARD && TokenRange { start: 0, end }.contains(token);
            let due = state.splits_due(has);
            due.into_iter().map(|(shard, split)| (shard, split.shard, split.start)).collect::<Vec<_>>()
        };
        assert_eq!([due(0), due(8), due(4)], [vec![(SHARD, 3, 8), (SHARD, 4, 4)], vec![(SHARD, 4, 4)], vec![]]);
    }
}
