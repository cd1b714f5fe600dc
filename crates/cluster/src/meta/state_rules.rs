//! A game's rules for player state: its invariants and its history retention.
//!
//! Both are fields of the game's record, so they are dropped with the game. Each command returns the changed record.

use galoo_proto::{
    GameId,
    limits::INVARIANTS_MAX,
    meta::{
        DropInvariant, GameRecord, MetaOutcome, SetHistoryRetention, SetInvariant, meta_outcome, rejection::Reason,
    },
};
use prost::Message;

use super::{GAME, MetaState, RecordChange, key, refused};

impl MetaState {
    /// Looks up a game by id.
    pub fn game_with_id(&self, game: GameId) -> Option<&GameRecord> {
        self.games.values().find(|existing| existing.id == game.0)
    }

    pub(super) fn set_invariant(&mut self, set: SetInvariant) -> (MetaOutcome, Vec<RecordChange>) {
        let Some(game) = self.games.get_mut(&set.game) else { return refused(Reason::GameUnknown, 0, 0) };
        let (declared, invariant) = (game.invariants.get_or_insert_default(), set.invariant.unwrap_or_default());
        let found = declared.invariants.len();
        match declared.invariants.binary_search_by(|existing| existing.name.cmp(&invariant.name)) {
            Ok(index) => declared.invariants[index] = invariant,
            Err(_) if found >= INVARIANTS_MAX => {
                return refused(Reason::TooManyInvariants, INVARIANTS_MAX as u64, found as u64);
            }
            Err(index) => declared.invariants.insert(index, invariant),
        }
        declared.revision += 1;
        changed(game)
    }

    /// Keeps an empty list after the last invariant is dropped, because shards ignore a list with a lower revision.
    pub(super) fn drop_invariant(&mut self, drop: &DropInvariant) -> (MetaOutcome, Vec<RecordChange>) {
        let Some(game) = self.games.get_mut(&drop.game) else { return refused(Reason::GameUnknown, 0, 0) };
        let Some(declared) = &mut game.invariants else { return refused(Reason::InvariantUnknown, 0, 0) };
        let Some(index) = declared.invariants.iter().position(|existing| existing.name == drop.name) else {
            return refused(Reason::InvariantUnknown, 0, 0);
        };
        declared.invariants.remove(index);
        declared.revision += 1;
        changed(game)
    }

    pub(super) fn set_history_retention(&mut self, set: &SetHistoryRetention) -> (MetaOutcome, Vec<RecordChange>) {
        let Some(game) = self.games.get_mut(&set.game) else { return refused(Reason::GameUnknown, 0, 0) };
        // 0 selects the nodes' setting, which the meta group does not know. It may be shorter than the game's own.
        if game.protected && set.retention_ms < game.history_retention_ms {
            return refused(Reason::GameIsProtected, 0, 0);
        }
        game.history_retention_ms = set.retention_ms;
        changed(game)
    }
}

pub(super) fn changed(game: &GameRecord) -> (MetaOutcome, Vec<RecordChange>) {
    let changes = vec![(key(GAME, game.name.as_bytes()), Some(game.encode_to_vec()))];
    (MetaOutcome { result: Some(meta_outcome::Result::Game(game.clone())) }, changes)
}

#[cfg(test)]
mod tests {
    use galoo_proto::{
        meta::{CreateGame, DropGame, meta_command::Body},
        value::Invariant,
    };

    use super::{
        super::tests::{of_one_node, reason},
        *,
    };

    #[test]
    fn invariants_are_one_revisioned_list_that_is_dropped_with_its_game() {
        let (mut state, mut apply) = of_one_node();
        let create = || Body::CreateGame(CreateGame { name: "g".into(), shards: 1, replicas: 1, groups: 0 });
        let set = |name: &str, floor: i64| {
            let invariant = Invariant { name: name.into(), floor: Some(floor), ..Invariant::default() };
            Body::SetInvariant(SetInvariant { game: "g".into(), invariant: Some(invariant) })
        };
        let drop = |name: &str| Body::DropInvariant(DropInvariant { game: "g".into(), name: name.into() });
        for (body, refusal, revision, floors) in [
            (set("b", 1), Some(Reason::GameUnknown), 0, vec![]),
            (create(), None, 0, vec![]),
            (drop("b"), Some(Reason::InvariantUnknown), 0, vec![]),
            (set("b", 1), None, 1, vec![1]),
            (set("a", 2), None, 2, vec![2, 1]),
            (set("b", 3), None, 3, vec![2, 3]),
            (drop("c"), Some(Reason::InvariantUnknown), 3, vec![2, 3]),
            (drop("a"), None, 4, vec![3]),
            (drop("b"), None, 5, vec![]),
            (set("b", 4), None, 6, vec![4]),
            (Body::DropGame(DropGame { name: "g".into() }), None, 0, vec![]),
            (create(), None, 0, vec![]),
        ] {
            assert_eq!(reason(&apply(&mut state, body.clone())), refusal, "{body:?}");
            let declared = state.game("g").and_then(|game| game.invariants.clone()).unwrap_or_default();
            let found: Vec<i64> = declared.invariants.iter().filter_map(|invariant| invariant.floor).collect();
            assert_eq!((declared.revision, found), (revision, floors), "{body:?}");
        }
        for name in 0..INVARIANTS_MAX {
            assert_eq!(reason(&apply(&mut state, set(&name.to_string(), 0))), None);
        }
        assert_eq!(reason(&apply(&mut state, set("more", 0))), Some(Reason::TooManyInvariants));
        assert_eq!(reason(&apply(&mut state, set("0", 1))), None, "replacing an invariant is allowed");
    }
}
