//! Rollup definitions. A rollup's id is never reused, and its table names are unique within the game.
//!
//! Adding aggregates creates a new rollup version, which replaces the previous one and takes its name. The old version
//! stays until the cutover ends it, or permanently if it has buckets that the new version lacks.

use std::collections::BTreeSet;

use galoo_proto::{
    GameId, RollupId,
    command::{self, command::Body as ShardBody},
    limits::{ROLLUP_VERSIONS_MAX, ROLLUPS_MAX},
    meta::{CreateRollup, DropRollup, EndRollup, MetaOutcome, RollupRecord, meta_outcome, rejection::Reason},
    rollup::Rollup,
};
use prost::Message;

use super::{MetaState, NEXT, ROLLUP, RecordChange, key, refused};

/// The first rollup format version that supports `ends_ms`.
const ENDS_VERSION: u32 = 2;

/// Returns the id of the rollup in `record`.
pub(super) fn rollup_id(record: &RollupRecord) -> RollupId {
    RollupId(record.rollup.as_ref().map_or(0, |rollup| rollup.id))
}

fn rollup_outcome(record: RollupRecord) -> MetaOutcome {
    MetaOutcome { result: Some(meta_outcome::Result::Rollup(record)) }
}

impl MetaState {
    /// Returns a game's rollups in id order, including versions that have been replaced.
    pub fn rollups(&self, game: GameId) -> impl Iterator<Item = &Rollup> {
        self.rollups.values().filter(move |record| record.game == game.0).filter_map(|record| record.rollup.as_ref())
    }

    /// Returns whether `rollup` existed and has been dropped.
    pub fn was_rollup_dropped(&self, rollup: RollupId) -> bool {
        rollup.0 < self.next.rollup && !self.rollups.contains_key(&rollup)
    }

    /// Returns the commands that bring a shard with the `present` rollups up to date with its game.
    pub fn missing_rollups(&self, game: GameId, present: &[Rollup]) -> Vec<ShardBody> {
        let is_present = |rollup: &Rollup, other: &Rollup| {
            other.id == rollup.id && (other.ends_ms.is_some() || rollup.ends_ms.is_none())
        };
        let new = self.rollups(game).filter(|rollup| !present.iter().any(|other| is_present(rollup, other)));
        let mut missing: Vec<_> = new.map(|rollup| ShardBody::DefineRollup(rollup.clone())).collect();
        let dropped = present.iter().filter(|rollup| self.was_rollup_dropped(RollupId(rollup.id)));
        missing.extend(dropped.map(|rollup| ShardBody::DropRollup(command::DropRollup { id: rollup.id })));
        missing
    }

    /// Creates a rollup, or a new version of an existing one.
    pub(super) fn create_rollup(&mut self, create: CreateRollup) -> (MetaOutcome, Vec<RecordChange>) {
        let Some(game) = self.games.get(&create.game) else { return refused(Reason::GameUnknown, 0, 0) };
        let game = game.id;
        let mut rollup = create.rollup.unwrap_or_default();
        if rollup.replaces != 0 {
            if let Some(reason) = self.replacement_error(GameId(game), &rollup) {
                return refused(reason, 0, 0);
            }
        } else if self.rollups(GameId(game)).any(|existing| existing.name == rollup.name) {
            return refused(Reason::RollupExists, 0, 0);
        }
        let is_taken = |name: &String| {
            let mut others = self.rollups(GameId(game)).filter(|existing| existing.name != rollup.name);
            others.any(|existing| existing.tables().any(|table| table == *name))
        };
        let is_lookup = |name: &str| self.lookup_table(GameId(game), name).is_some();
        if rollup.tables().any(|name| is_taken(&name) || is_lookup(&name) || self.view(GameId(game), &name).is_some()) {
            return refused(Reason::TableExists, 0, 0);
        }
        if rollup.tables().any(|name| self.is_entity_table(GameId(game), &name)) {
            return refused(Reason::TableExists, 0, 0);
        }
        if let Some((limit, found)) = self.reached_rollup_limit(GameId(game), &rollup) {
            return refused(Reason::TooManyRollups, limit as u64, found as u64);
        }
        rollup.id = self.next.rollup.max(1);
        self.next.rollup = rollup.id + 1;
        let record = RollupRecord { game, rollup: Some(rollup) };
        let id = rollup_id(&record);
        self.rollups.insert(id, record.clone());
        let changes = vec![
            (key(ROLLUP, &id.0.to_be_bytes()), Some(record.encode_to_vec())),
            (NEXT.to_vec(), Some(self.next.encode_to_vec())),
        ];
        (rollup_outcome(record), changes)
    }

    /// Returns the limit that keeps a game from adding `rollup`, and the number that has reached it.
    fn reached_rollup_limit(&self, game: GameId, rollup: &Rollup) -> Option<(usize, usize)> {
        let versions = self.rollups(game).count();
        let names = self.rollups(game).map(|version| &version.name).collect::<BTreeSet<_>>().len();
        // In a game with retention, every rebuild leaves an earlier version of each rollup.
        let versions_max = if self.cluster_version().number() >= 3 { ROLLUP_VERSIONS_MAX } else { ROLLUPS_MAX };
        if versions >= versions_max {
            return Some((versions_max, versions));
        }
        (rollup.replaces == 0 && names >= ROLLUPS_MAX).then_some((ROLLUPS_MAX, names))
    }

    /// Returns the reason why `rollup` cannot replace the version that it names, if any.
    fn replacement_error(&self, game: GameId, rollup: &Rollup) -> Option<Reason> {
        let mut all = self.rollups(game);
        let Some(existing) = all.find(|existing| existing.id == rollup.replaces && existing.name == rollup.name) else {
            return Some(Reason::RollupUnknown);
        };
        let is_filled = self.rollups(game).all(|other| other.id != existing.replaces || other.ends_ms.is_some());
        (existing.is_replaced(self.rollups(game)) || !is_filled).then_some(Reason::RollupIsChanging)
    }

    /// Drops a rollup with all its versions.
    pub(super) fn drop_rollup(&mut self, drop: &DropRollup) -> (MetaOutcome, Vec<RecordChange>) {
        let Some(game) = self.games.get(&drop.game) else { return refused(Reason::GameUnknown, 0, 0) };
        let id = GameId(game.id);
        let named: Vec<_> = self.rollups(id).filter(|existing| existing.name == drop.name).collect();
        let Some(newest) = named.last() else { return refused(Reason::RollupUnknown, 0, 0) };
        if self.reader_of(id, &newest.tables().collect::<Vec<_>>()).is_some() {
            return refused(Reason::TableIsRead, 0, 0);
        }
        let dropped_ids: Vec<_> = named.iter().map(|rollup| RollupId(rollup.id)).collect();
        let records: Vec<_> = dropped_ids.iter().filter_map(|id| self.rollups.remove(id)).collect();
        let changes = dropped_ids.iter().map(|id| (key(ROLLUP, &id.0.to_be_bytes()), None)).collect();
        (rollup_outcome(records.into_iter().next_back().unwrap_or_default()), changes)
    }

    /// Ends a replaced rollup version at `ends_ms`, or deletes it if that is `None`. An end that is already set never
    /// changes.
    pub(super) fn end_rollup(&mut self, end: &EndRollup) -> (MetaOutcome, Vec<RecordChange>) {
        let Some(game) = self.games.get(&end.game) else { return refused(Reason::GameUnknown, 0, 0) };
        let (game, id) = (GameId(game.id), RollupId(end.id));
        let is_replaced = self.rollups(game).any(|other| other.id == end.id && other.is_replaced(self.rollups(game)));
        if !is_replaced {
            return refused(Reason::RollupUnknown, 0, 0);
        }
        let record_key = key(ROLLUP, &id.0.to_be_bytes());
        let before =
            self.rollups.get(&id).and_then(|record| record.rollup.as_ref()).map_or(0, |rollup| rollup.replaces);
        if end.ends_ms.is_none() {
            if self.rollups.contains_key(&RollupId(before)) {
                // Deleting this version would expose the one that it replaced.
                return refused(Reason::RollupIsChanging, 0, 0);
            }
            return (rollup_outcome(self.rollups.remove(&id).unwrap_or_default()), vec![(record_key, None)]);
        }
        let Some(record) = self.rollups.get_mut(&id) else { return refused(Reason::RollupUnknown, 0, 0) };
        if let Some(rollup) = record.rollup.as_mut().filter(|rollup| rollup.ends_ms.is_none()) {
            (rollup.version, rollup.ends_ms) = (rollup.version.max(ENDS_VERSION), end.ends_ms);
        }
        let record = record.clone();
        let changes = vec![(record_key, Some(record.encode_to_vec()))];
        (rollup_outcome(record), changes)
    }
}

#[cfg(test)]
mod tests {
    use galoo_proto::{
        meta::{CreateGame, meta_command::Body},
        rollup::Tier,
    };

    use super::{super::tests::*, *};

    /// A rollup id is never reused, even after its game is dropped, and rollups reload from their records.
    #[test]
    fn rollups_are_created_and_dropped_with_their_game() {
        let (mut state, mut apply) = of_one_node();
        let game = || Body::CreateGame(CreateGame { name: "sc2".into(), shards: 1, replicas: 1, groups: 0 });
        let rollup = |name: &str| {
            let rollup = Some(Rollup { name: name.into(), ..Default::default() });
            Body::CreateRollup(CreateRollup { game: "sc2".into(), rollup })
        };
        assert_eq!(reason(&apply(&mut state, rollup("hours"))), Some(Reason::GameUnknown));
        apply(&mut state, game());
        apply(&mut state, rollup("hours"));
        assert_eq!(reason(&apply(&mut state, rollup("hours"))), Some(Reason::RollupExists));
        // The table names of tiers conflict too, whichever rollup is created first.
        let tiered = |name: &str| {
            let tiers = [1_000, 86_400_000].map(|bucket_ms| Tier { bucket_ms, ..Tier::default() }).to_vec();
            let rollup = Some(Rollup { name: name.into(), tiers, ..Default::default() });
            Body::CreateRollup(CreateRollup { game: "sc2".into(), rollup })
        };
        apply(&mut state, rollup("seconds_1d"));
        assert_eq!(reason(&apply(&mut state, tiered("seconds"))), Some(Reason::TableExists));
        apply(&mut state, Body::DropRollup(DropRollup { game: "sc2".into(), name: "seconds_1d".into() }));
        apply(&mut state, tiered("seconds"));
        assert_eq!(reason(&apply(&mut state, rollup("seconds_1d"))), Some(Reason::TableExists));
        apply(&mut state, Body::DropRollup(DropRollup { game: "sc2".into(), name: "seconds".into() }));
        let drop = || Body::DropRollup(DropRollup { game: "sc2".into(), name: "hours".into() });
        apply(&mut state, drop());
        assert_eq!(reason(&apply(&mut state, drop())), Some(Reason::RollupUnknown));
        apply(&mut state, rollup("hours"));
        let id = |state: &MetaState| state.rollups.keys().next().copied();
        assert_eq!(id(&state), Some(RollupId(4)));
        assert!(state.was_rollup_dropped(RollupId(3)) && !state.was_rollup_dropped(RollupId(4)));
        apply(&mut state, Body::DropGame(galoo_proto::meta::DropGame { name: "sc2".into() }));
        assert_eq!(id(&state), None);
    }

    /// A new version has the name of the version that it replaces, and dropping that name drops both.
    #[test]
    fn a_new_rollup_version_replaces_the_old_one() {
        let (mut state, mut apply) = of_one_node();
        apply(&mut state, Body::CreateGame(CreateGame { name: "sc2".into(), shards: 1, replicas: 1, groups: 0 }));
        let create = |replaces| {
            let rollup = Some(Rollup { name: "hours".into(), replaces, ..Default::default() });
            Body::CreateRollup(CreateRollup { game: "sc2".into(), rollup })
        };
        let end = |id, ends_ms| Body::EndRollup(EndRollup { game: "sc2".into(), id, ends_ms });
        let ids = |state: &MetaState| state.rollups.keys().map(|id| id.0).collect::<Vec<_>>();
        assert_eq!(reason(&apply(&mut state, create(1))), Some(Reason::RollupUnknown));
        apply(&mut state, create(0));
        assert_eq!(reason(&apply(&mut state, end(1, None))), Some(Reason::RollupUnknown), "nothing took its place");
        apply(&mut state, create(1));
        for replaced in [1, 2] {
            assert_eq!(reason(&apply(&mut state, create(replaced))), Some(Reason::RollupIsChanging));
        }
        apply(&mut state, end(1, Some(50)));
        apply(&mut state, end(1, Some(70)));
        assert_eq!(state.rollups(GameId(1)).map(|rollup| (rollup.version, rollup.ends_ms)).next(), Some((2, Some(50))));
        apply(&mut state, create(2));
        assert_eq!(ids(&state), [1, 2, 3]);
        assert_eq!(reason(&apply(&mut state, end(2, None))), Some(Reason::RollupIsChanging), "it hides the first");
        apply(&mut state, end(1, None));
        apply(&mut state, end(2, None));
        assert_eq!(ids(&state), [3]);
        apply(&mut state, Body::DropRollup(DropRollup { game: "sc2".into(), name: "hours".into() }));
        assert!(ids(&state).is_empty());
    }
}
