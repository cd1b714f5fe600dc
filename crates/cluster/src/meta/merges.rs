//! Merges: a shard leaves its own Raft group and joins another shard's group on the same nodes.
//!
//! For merge number 7, of s3 into the group of s2:
//!
//! ```text
//! step        group   merge                the nodes                                s3 is served by
//! initially   -       -                    hold s2 and s3 in separate groups        s3's leader
//! planned     -       7 into s2            move s3 to s2's nodes, then freeze it    no node, once it is frozen
//! decided     s2      7 into s2, decided   resume s3 at s2's merge entry            no node, then s2's leader
//! done        s2      7 into s2, done      hold one group                           s2's leader
//! ```
//!
//! A *frozen* shard serves no reads or writes. Once every replica is frozen, the meta group records the merge as
//! *decided*, after which it cannot be cancelled. From then until the merge entry is in the log of `s2`, that group
//! cannot move. Every replica that applies the entry therefore has the shard, and any replica added later gets a
//! snapshot from after the entry.

use std::collections::BTreeSet;

use galoo_proto::{
    ShardId,
    limits::GROUP_SHARDS_MAX,
    meta::{
        CancelMerge, DecideMerge, Merge, MergeStep, MetaOutcome, PlanMerge, SetReplicas, SettleMerge, ShardRecord,
        meta_outcome, rejection::Reason,
    },
};
use prost::Message;

use super::{
    MetaState, NEXT, RecordChange,
    members::{shard_change, shard_outcome},
    refused,
};

/// Returns the shard's merge, if one is in progress.
pub fn merging(shard: &ShardRecord) -> Option<&Merge> {
    shard.merge.as_ref().filter(|merge| merge.step() != MergeStep::MergeDone)
}

impl MetaState {
    /// Returns whether two shards are on the same nodes and neither is moving.
    pub fn are_together(&self, shard: &ShardRecord, other: u64) -> bool {
        let nodes = |shard: &ShardRecord| shard.voters.iter().copied().collect::<BTreeSet<u64>>();
        let stays = |shard: &ShardRecord| shard.wanted.is_empty();
        self.shards
            .get(&ShardId(other))
            .is_some_and(|other| stays(shard) && stays(other) && nodes(shard) == nodes(other))
    }

    /// Returns a shard whose unfinished merge enters or leaves the group of `first`, if any.
    pub(super) fn merges_with(&self, first: ShardId) -> Option<u64> {
        let is_one =
            |shard: &&ShardRecord| merging(shard).is_some_and(|merge| merge.into == first.0 || shard.id == first.0);
        self.shards.values().find(is_one).map(|shard| shard.id)
    }

    /// Returns a shard whose merge into the group of `first` is decided but may not be in that group's log yet.
    pub(super) fn joins(&self, first: ShardId) -> Option<u64> {
        let is_one = |merge: &Merge| merge.into == first.0 && merge.step() == MergeStep::MergeDecided;
        self.shards.values().find(|shard| shard.merge.as_ref().is_some_and(is_one)).map(|shard| shard.id)
    }

    pub(super) fn plan_merge(&mut self, plan: &PlanMerge) -> (MetaOutcome, Vec<RecordChange>) {
        let (id, into) = (ShardId(plan.shard), self.group_of(ShardId(plan.into)));
        let Some(shard) = self.shards.get(&id).cloned() else { return refused(Reason::ShardUnknown, 0, plan.shard) };
        let Some(first) = self.shards.get(&into).cloned() else { return refused(Reason::ShardUnknown, 0, plan.into) };
        let is_planned = |merge: &Merge| merge.into == into.0 && merge.step() != MergeStep::MergeCancelled;
        if shard.merge.as_ref().is_some_and(is_planned) {
            return (shard_outcome(shard), Vec::new());
        }
        if shard.group != 0 {
            return refused(Reason::ShardIsFellow, 0, shard.group);
        }
        let (limit, count) = (u64::from(GROUP_SHARDS_MAX), self.colocated_shards(into).count() as u64 + 2);
        if id == into || shard.game != first.game || count > limit || self.colocated_shards(id).next().is_some() {
            return refused(Reason::MergeInvalid, limit, count);
        }
        let planned = shard.planned.map(|_| shard.id);
        if let Some(busy) = planned.or_else(|| self.merges_with(id)).or_else(|| self.merges_with(into)) {
            return refused(Reason::ShardIsBusy, 0, busy);
        }
        if !first.wanted.is_empty() {
            return refused(Reason::ShardIsBusy, 0, into.0);
        }
        let to = SetReplicas { shard: id.0, nodes: first.voters, generation: shard.generation };
        let (moved, mut changes) = self.set_replicas(to);
        if let Some(meta_outcome::Result::Rejected(_)) = moved.result {
            return (moved, Vec::new());
        }
        let merge = Merge { number: self.next.shard, into: into.0, step: MergeStep::MergePlanned.into() };
        self.next.shard += 1;
        changes.push((NEXT.to_vec(), Some(self.next.encode_to_vec())));
        self.change(id, changes, |shard| shard.merge = Some(merge))
    }

    /// Modifies a shard's record and appends it to `changes`. Rejects an unknown shard.
    fn change(
        &mut self,
        shard: ShardId,
        mut changes: Vec<RecordChange>,
        change: impl FnOnce(&mut ShardRecord),
    ) -> (MetaOutcome, Vec<RecordChange>) {
        let Some(shard) = self.shards.get_mut(&shard) else { return refused(Reason::ShardUnknown, 0, shard.0) };
        change(shard);
        changes.push(shard_change(shard));
        (shard_outcome(shard.clone()), changes)
    }

    /// Returns a shard and its merge, if that merge has the number `merge`.
    fn merged(&self, shard: u64, merge: u64) -> Option<(ShardRecord, Merge)> {
        let shard = self.shards.get(&ShardId(shard))?;
        shard.merge.filter(|existing| existing.number == merge).map(|merge| (shard.clone(), merge))
    }

    pub(super) fn decide_merge(&mut self, decide: &DecideMerge) -> (MetaOutcome, Vec<RecordChange>) {
        let unknown = refused(Reason::MergeUnknown, 0, decide.shard);
        let Some((shard, merge)) = self.merged(decide.shard, decide.merge) else { return unknown };
        match merge.step() {
            MergeStep::MergePlanned => {}
            MergeStep::MergeDecided | MergeStep::MergeDone => return (shard_outcome(shard), Vec::new()),
            MergeStep::MergeCancelled => return unknown,
        }
        if !self.are_together(&shard, merge.into) {
            return refused(Reason::ShardIsBusy, 0, merge.into);
        }
        self.change(ShardId(shard.id), Vec::new(), |shard| {
            shard.group = merge.into;
            shard.merge = Some(Merge { step: MergeStep::MergeDecided.into(), ..merge });
        })
    }

    pub(super) fn cancel_merge(&mut self, cancel: &CancelMerge) -> (MetaOutcome, Vec<RecordChange>) {
        let Some(shard) = self.shards.get(&ShardId(cancel.shard)) else {
            return refused(Reason::ShardUnknown, 0, cancel.shard);
        };
        match shard.merge.map(|merge| (merge, merge.step())) {
            Some((merge, MergeStep::MergePlanned)) => self.change(ShardId(cancel.shard), Vec::new(), |shard| {
                shard.merge = Some(Merge { step: MergeStep::MergeCancelled.into(), ..merge });
            }),
            Some((_, MergeStep::MergeCancelled)) => (shard_outcome(shard.clone()), Vec::new()),
            Some((_, MergeStep::MergeDecided | MergeStep::MergeDone)) | None => {
                refused(Reason::MergeUnknown, 0, cancel.shard)
            }
        }
    }

    pub(super) fn finalize_merge(&mut self, request: &SettleMerge) -> (MetaOutcome, Vec<RecordChange>) {
        let unknown = refused(Reason::MergeUnknown, 0, request.shard);
        let Some((shard, merge)) = self.merged(request.shard, request.merge) else { return unknown };
        let finalized = match merge.step() {
            MergeStep::MergePlanned => return unknown,
            MergeStep::MergeDone => return (shard_outcome(shard), Vec::new()),
            MergeStep::MergeDecided => Some(Merge { step: MergeStep::MergeDone.into(), ..merge }),
            MergeStep::MergeCancelled => None,
        };
        self.change(ShardId(shard.id), Vec::new(), |shard| shard.merge = finalized)
    }
}

#[cfg(test)]
mod tests {
    use galoo_proto::meta::{CreateGame, MetaCommand, NodeRecord, PlanSplit, SettleReplicas, meta_command::Body};

    use super::*;

    /// Returns two games on four nodes. One has shards on n1 n2 n3 and on n2 n3 n4, and the other has one on n1 n2 n3.
    fn state() -> MetaState {
        let node = |id| NodeRecord { id, grpc_addr: format!("n{id}"), ..NodeRecord::default() };
        let records = MetaState::initial_records((1..=4).map(node));
        let records = records.iter().filter_map(|(key, value)| Some((key.as_slice(), value.as_deref()?)));
        let mut state = MetaState::load(records).expect("loads");
        for (name, shards) in [("g", 2), ("h", 1)] {
            let create = CreateGame { name: name.to_owned(), shards, replicas: 3, groups: 0 };
            assert_eq!(apply(&mut state, Body::CreateGame(create)), Ok(()));
        }
        state
    }

    fn apply(state: &mut MetaState, body: Body) -> Result<(), Reason> {
        let command = MetaCommand { version: super::super::FORMAT_VERSION, hlc: 0, body: Some(body) };
        let before = state.clone();
        let (outcome, changes) = state.apply(&command.encode_to_vec()).expect("applies");
        assert!(!changes.is_empty() || *state == before, "what is not written must not change");
        match outcome.result {
            Some(meta_outcome::Result::Rejected(rejection)) => Err(rejection.reason()),
            _ => Ok(()),
        }
    }

    fn plan(shard: u64, into: u64) -> Body {
        Body::PlanMerge(PlanMerge { shard, into })
    }

    fn set(shard: u64, nodes: &[u64], generation: u64) -> Body {
        Body::SetReplicas(SetReplicas { shard, nodes: nodes.to_vec(), generation })
    }

    #[test]
    fn a_merged_shard_takes_the_placement_of_its_new_group() {
        let mut state = state();
        assert_eq!(apply(&mut state, plan(3, 3)), Err(Reason::MergeInvalid));
        assert_eq!(apply(&mut state, plan(3, 4)), Err(Reason::MergeInvalid), "of another game");
        assert_eq!(apply(&mut state, plan(3, 9)), Err(Reason::ShardUnknown));
        assert_eq!(apply(&mut state, plan(3, 2)), Ok(()));
        assert_eq!(apply(&mut state, plan(3, 2)), Ok(()), "asked again");
        assert_eq!(apply(&mut state, plan(2, 3)), Err(Reason::ShardIsBusy));
        assert_eq!(
            apply(&mut state, Body::PlanSplit(PlanSplit { shard: 3, start: 1 << 63 | 8 })),
            Err(Reason::ShardIsBusy)
        );
        let merge = state.shard(ShardId(3)).and_then(|shard| shard.merge).expect("planned").number;
        let decide = || Body::DecideMerge(DecideMerge { shard: 3, merge });
        let finalize = || Body::SettleMerge(SettleMerge { shard: 3, merge });
        assert_eq!(apply(&mut state, decide()), Err(Reason::ShardIsBusy), "it moves to the other one's nodes");
        assert_eq!(apply(&mut state, Body::SettleReplicas(SettleReplicas { shard: 3, generation: 1 })), Ok(()));
        assert_eq!(apply(&mut state, finalize()), Err(Reason::MergeUnknown), "nothing is decided");
        assert_eq!(apply(&mut state, decide()), Ok(()));
        assert_eq!(apply(&mut state, decide()), Ok(()), "told again");
        assert_eq!(state.group_of(ShardId(3)), ShardId(2));
        assert_eq!(apply(&mut state, Body::CancelMerge(CancelMerge { shard: 3 })), Err(Reason::MergeUnknown));
        assert_eq!(apply(&mut state, set(2, &[2, 3, 4], 0)), Err(Reason::ShardIsBusy), "its log is to say so first");
        assert_eq!(apply(&mut state, finalize()), Ok(()));
        assert_eq!(apply(&mut state, finalize()), Ok(()));
        assert_eq!(apply(&mut state, set(2, &[2, 3, 4], 0)), Ok(()));
        let voters: Vec<_> = state.shards().take(2).map(|shard| shard.wanted.clone()).collect();
        assert_eq!(voters, [[2, 3, 4], [2, 3, 4]], "they move together");
        assert_eq!(apply(&mut state, plan(3, 2)), Ok(()), "it is so");
        assert_eq!(apply(&mut state, plan(2, 3)), Err(Reason::MergeInvalid), "they are one group");
    }

    #[test]
    fn a_merge_can_be_cancelled_until_it_is_decided() {
        let mut state = state();
        assert_eq!(apply(&mut state, Body::CancelMerge(CancelMerge { shard: 3 })), Err(Reason::MergeUnknown));
        assert_eq!(apply(&mut state, plan(3, 2)), Ok(()));
        let merge = state.shard(ShardId(3)).and_then(|shard| shard.merge).expect("planned").number;
        for _ in 0..2 {
            assert_eq!(apply(&mut state, Body::CancelMerge(CancelMerge { shard: 3 })), Ok(()));
        }
        assert_eq!(apply(&mut state, Body::DecideMerge(DecideMerge { shard: 3, merge })), Err(Reason::MergeUnknown));
        assert_eq!(apply(&mut state, plan(3, 2)), Err(Reason::ShardIsBusy), "it may stand still yet");
        assert_eq!(apply(&mut state, Body::SettleMerge(SettleMerge { shard: 3, merge })), Ok(()));
        assert_eq!(state.shard(ShardId(3)).map(|shard| (shard.group, shard.merge)), Some((0, None)));
        assert_eq!(apply(&mut state, Body::SettleReplicas(SettleReplicas { shard: 3, generation: 1 })), Ok(()));
        assert_eq!(apply(&mut state, plan(3, 2)), Ok(()));
    }
}
