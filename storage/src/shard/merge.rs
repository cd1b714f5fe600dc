//! Shard merges: a shard leaves its Raft group for another group on the same nodes, and continues in that group's log.
//!
//! The shard keeps its keyspace, and with it its state, sequence numbers, rollups and producers. The merge is therefore
//! invisible to subscribers and to clients that retry a batch.
//!
//! ```text
//!  the shard's own log                             the other group's log
//!  ..., Freeze: the shard is durably frozen
//!       on every node                        ->    ..., Join: the shard continues in this group
//!  (deleted)
//! ```
//!
//! After `Freeze`, the shard's own log no longer writes to its keyspace, so the old and the new group can both have it
//! open for a while. `Thaw` cancels a `Freeze`. Merges are numbered, so a delayed command of an earlier merge has no
//! effect.

use std::sync::atomic::Ordering;

use galoo_proto::{
    Keyspace, ShardId,
    command::{Join, MergeStepped, Outcome, command::Body, outcome},
    record::{Merge, ShardState},
};
use prost::Message;

use super::{
    ColocatedShard, HashMap, Shard,
    apply_batch::{ApplyBatch, ApplyItem},
    colocated::{last, read_colocated},
    decode_state, read_state, split, wrong_shard,
};
use crate::{
    Error, Result,
    engine::{Engine, Family, Reader},
    key,
};

/// The local keyspaces of shards that are about to join a group.
pub(crate) type JoiningShards = HashMap<ShardId, Keyspace>;

/// The protobuf field number of [`Body::Join`] in a command.
const JOIN_FIELD: u32 = 27;

/// Returns the shard that an encoded command adds to the group, if it is a join.
///
/// Before applying the command, the caller passes the joining shard's keyspace to [`Shard::invite`] on the group's
/// primary shard. Afterwards it calls [`Shard::open_colocated`] before applying anything else.
pub fn joiner(command: &[u8]) -> Option<ShardId> {
    Join::decode_length_delimited(last(command, JOIN_FIELD)?).ok().map(|join| ShardId(join.shard))
}

/// Returns whether the shard in `keyspace` is durably frozen for `merge`, and no other node needs its log any more.
pub fn is_frozen_for_merge(engine: &dyn Engine, keyspace: Keyspace, merge: u64) -> Result<bool> {
    let state = decode_state(engine.get_persisted(Family::Meta, &key::state(keyspace))?.as_deref())?;
    let current = state.and_then(|state| state.merge).unwrap_or_default();
    Ok(current.frozen && current.number == merge && split::log_retained_after(engine, keyspace)?.is_none())
}

/// Returns whether the snapshot in `keyspace` may replace the shard state in `here`, which may be further ahead.
///
/// A frozen shard must not be replaced. The snapshot must also contain every shard that has joined the group, because
/// replaying the log cannot restore those.
pub fn may_replace(reader: &dyn Reader, keyspace: Keyspace, here: Keyspace) -> Result<bool> {
    let theirs = read_colocated(reader, keyspace)?;
    let is_in_snapshot =
        |colocated_shard: ColocatedShard| theirs.iter().any(|other| other.shard == colocated_shard.shard);
    let is_frozen = read_state(reader, here)?.is_some_and(|state| merge_of(&state).frozen);
    Ok(!is_frozen && read_colocated(reader, here)?.into_iter().all(is_in_snapshot))
}

fn merge_of(state: &ShardState) -> Merge {
    state.merge.unwrap_or_default()
}

/// Returns whether a shard has left its original group.
pub(super) fn has_joined(state: &ShardState) -> bool {
    merge_of(state).joined != 0
}

fn merge_outcome(changed: bool) -> Outcome {
    Outcome { result: Some(outcome::Result::MergeStepped(MergeStepped { changed })) }
}

/// Returns the outcome of a command sent to a frozen shard.
pub(super) fn frozen() -> Outcome {
    wrong_shard("the shard is frozen for a merge; retry the request".to_owned())
}

impl Shard {
    /// Returns whether the shard is frozen for a merge.
    pub fn is_frozen(&self) -> bool {
        merge_of(&self.state).frozen
    }

    /// Returns whether the shard has left its original group. That group's log then no longer applies to it.
    pub fn has_joined(&self) -> bool {
        has_joined(&self.state)
    }

    /// Returns whether the shard belongs to another shard's group.
    pub fn is_colocated(&self) -> bool {
        self.primary.is_some()
    }

    /// Records the local keyspace of a shard that the next entry adds to the group.
    pub fn invite(&mut self, shard: ShardId, keyspace: Keyspace) {
        self.invited.insert(shard, keyspace);
    }

    /// Publishes the frozen flag to readers that run concurrently with the apply thread.
    pub(super) fn publish_frozen(&self) {
        self.shared_range.frozen.store(self.is_frozen(), Ordering::Release);
    }
}

impl ApplyBatch {
    pub(crate) fn is_frozen(&self) -> bool {
        merge_of(&self.state).frozen
    }

    /// Returns whether a command unfreezes the shard.
    pub(super) fn is_thawed_by(&self, item: &ApplyItem<'_>) -> bool {
        matches!(item, ApplyItem::Command(Some(Body::Thaw(thaw))) if thaw.merge >= merge_of(&self.state).number)
    }

    pub(super) fn freeze(&mut self, merge: u64) -> Outcome {
        let is_new = merge > merge_of(&self.state).number;
        if is_new {
            self.state.merge = Some(Merge { number: merge, frozen: true, joined: 0 });
        }
        merge_outcome(is_new)
    }

    pub(super) fn thaw(&mut self, merge: u64) -> Outcome {
        let current = merge_of(&self.state);
        if merge >= current.number {
            self.state.merge = Some(Merge { number: merge, frozen: false, ..current });
        }
        merge_outcome(current.frozen && merge >= current.number)
    }

    /// Adds a frozen shard to this shard's group.
    pub(crate) fn join(&mut self, join: &Join, invited: &JoiningShards) -> Result<Outcome> {
        let shard = ShardId(join.shard);
        let first = self.keyspace;
        let colocated_shard = key::colocated_shard(first, shard);
        if self.get(Family::Meta, &colocated_shard)?.is_some() {
            return Ok(merge_outcome(false));
        }

        // A shard that is not frozen here is a local fault, so it is an error. A rejection would differ between
        // replicas.
        let missing =
            || Error::row("joining shard", format!("{shard} is not frozen on this node for merge {}", join.merge));
        let keyspace = *invited.get(&shard).ok_or_else(missing)?;
        let state = read_state(self.engine.as_ref(), keyspace)?.ok_or_else(missing)?;
        let merge = merge_of(&state);
        if state.shard != shard.0 || !merge.frozen || merge.number != join.merge {
            return Err(missing());
        }

        // From here on, the joining shard's applied index refers to this group's log.
        let merge = Some(Merge { frozen: false, joined: self.state.shard, ..merge });
        let entries_before = state.entries_before + state.applied;
        let joined_state = ShardState { applied: self.index, applied_commands: 0, merge, entries_before, ..state };
        let row = ColocatedShard { shard, keyspace, range: state.range.unwrap_or_default().into() }.row();
        self.set(Family::Meta, colocated_shard, row);
        self.put(Family::Meta, key::state(keyspace), joined_state.encode_to_vec());

        // The child records hold indexes into the log that the shard is leaving.
        self.delete_range(Family::Meta, key::children(keyspace));
        Ok(merge_outcome(true))
    }
}

#[cfg(test)]
mod tests {
    use std::{slice, sync::Arc};

    use galoo_proto::{
        GameId, TokenRange,
        command::{Command, DropEventsBefore, Freeze, Thaw, outcome::Result as OutcomeKind, rejection::Reason},
    };

    use super::*;
    use crate::{engine::memory::MemoryEngine, segment::SegmentFiles};

    const FIRST: (ShardId, Keyspace) = (ShardId(2), Keyspace(100));
    const OTHER: (ShardId, Keyspace) = (ShardId(3), Keyspace(200));

    struct Disk {
        engine: Arc<dyn Engine>,
        files: Arc<SegmentFiles>,
        _dir: tempfile::TempDir,
    }

    impl Disk {
        fn new() -> Self {
            let dir = tempfile::tempdir().expect("a directory");
            let files = Arc::new(SegmentFiles::new(dir.path()).expect("a directory"));
            Self { engine: Arc::new(MemoryEngine::default()), files, _dir: dir }
        }

        fn open(&self, (shard, keyspace): (ShardId, Keyspace)) -> Shard {
            let (engine, files) = (self.engine.clone(), self.files.clone());
            Shard::open(engine, files, keyspace, shard, GameId(1), TokenRange::FULL).expect("opens")
        }
    }

    fn encoded(body: Body) -> Vec<u8> {
        Command { version: super::super::FORMAT_VERSION, hlc: 0, body: Some(body) }.encode_to_vec()
    }

    fn write(time_ms: i64) -> Vec<u8> {
        encoded(Body::DropEventsBefore(DropEventsBefore { time_ms }))
    }

    /// Applies the entries and returns whether each command took effect, or `None` if it must be rerouted.
    fn apply(shard: &mut Shard, entries: &[(u64, &[Vec<u8>])]) -> Vec<Option<bool>> {
        let entries: Vec<(u64, Vec<&[u8]>)> =
            entries.iter().map(|(index, all)| (*index, all.iter().map(Vec::as_slice).collect())).collect();
        let took_effect = |outcome: Outcome| match outcome.result {
            Some(OutcomeKind::MergeStepped(merge_outcome)) => Some(merge_outcome.changed),
            Some(OutcomeKind::EventsDropped(_)) => Some(true),
            Some(OutcomeKind::Rejected(why)) if why.reason() == Reason::Reroute => None,
            other => panic!("{other:?}"),
        };
        let outcomes = shard.apply_all(entries.iter().map(|(index, all)| (*index, all.as_slice())));
        outcomes.expect("applies").into_iter().map(took_effect).collect()
    }

    /// The result does not depend on how entries are batched or on when the node restarts.
    #[test]
    fn a_frozen_shard_rejects_commands_until_it_is_thawed() {
        let (freeze, thaw) =
            (|merge| encoded(Body::Freeze(Freeze { merge })), |merge| encoded(Body::Thaw(Thaw { merge })));
        let entries = [
            (1, vec![write(1), freeze(7), write(2)]),
            (2, vec![write(3), thaw(6)]),
            (3, vec![write(4), thaw(7), write(5)]),
            (4, vec![freeze(7), write(6)]),
            (5, vec![freeze(9)]),
            (6, vec![thaw(7)]),
        ];
        let expected = [
            vec![Some(true), Some(true), None],
            vec![None, None],
            vec![None, Some(true), Some(true)],
            vec![Some(false), Some(true)],
            vec![Some(true)],
            vec![None],
        ];
        let mut states = Vec::new();
        for together in [1, 2, 3, 6] {
            let disk = Disk::new();
            for (some, expected) in entries.chunks(together).zip(expected.chunks(together)) {
                let mut shard = disk.open(FIRST);
                let some: Vec<_> = some.iter().map(|(index, all)| (*index, all.as_slice())).collect();
                assert_eq!(apply(&mut shard, &some), expected.concat(), "{together} together");
                let stored = read_state(disk.engine.as_ref(), FIRST.1).expect("reads");
                assert_eq!(stored.as_ref(), Some(shard.state()));
            }
            states.push(read_state(disk.engine.as_ref(), FIRST.1).expect("reads"));
        }
        assert!(states.windows(2).all(|pair| pair[0] == pair[1]), "{states:?}");
        let state = states[0].expect("written");
        assert_eq!((state.applied, state.events_from_ms), (5, 6), "the state is that of the last freeze");
    }

    #[test]
    fn a_frozen_shard_continues_in_another_groups_log() {
        let disk = Disk::new();
        let (mut first, mut other) = (disk.open(FIRST), disk.open(OTHER));
        apply(&mut other, &[(1, &[write(1)]), (2, &[write(10)])]);
        assert!(!is_frozen_for_merge(disk.engine.as_ref(), OTHER.1, 7).expect("reads"));
        apply(&mut other, &[(3, &[encoded(Body::Freeze(Freeze { merge: 7 }))])]);
        assert!(!is_frozen_for_merge(disk.engine.as_ref(), OTHER.1, 7).expect("reads"), "a crash would thaw it");
        disk.engine.flush().expect("flushes");
        assert!(is_frozen_for_merge(disk.engine.as_ref(), OTHER.1, 7).expect("reads"));

        let join = encoded(Body::Join(Join { shard: OTHER.0.0, merge: 7 }));
        assert_eq!([joiner(&join), joiner(&write(1))], [Some(OTHER.0), None]);
        assert!(first.apply(1, &[&join]).is_err(), "the joining shard's keyspace is unknown");
        let mut first = disk.open(FIRST);
        apply(&mut first, &[(1, &[write(1)])]);
        first.invite(OTHER.0, OTHER.1);
        assert_eq!(apply(&mut first, &[(2, slice::from_ref(&join))]), [Some(true)]);
        assert!(disk.open(OTHER).has_joined());
        // The handle held by the old group no longer changes the shard.
        assert_eq!(apply(&mut other, &[(4, &[write(99)])]), [None]);
        let mut colocated_shards = first.open_colocated(|_| false).expect("opens");
        let [colocated_shard] = colocated_shards.as_mut_slice() else {
            panic!("{} co-located shards", colocated_shards.len())
        };
        assert_eq!((colocated_shard.state().events_from_ms, colocated_shard.applied()), (10, 2));
        assert_eq!(apply(colocated_shard, &[(5, &[write(20)])]), [Some(true)]);
        assert_eq!(apply(&mut first, &[(3, &[join])]), [Some(false)], "a repeated join changes nothing");
    }
}
