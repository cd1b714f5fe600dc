//! Each game's leaderboard declarations. They are one record with a revision, which shards replace as a whole.

use galoo_proto::{
    GameId,
    leaderboard::{LEADERBOARDS_MAX, SQL_TABLE},
    meta::{CreateLeaderboard, DropLeaderboard, LeaderboardsRecord, MetaOutcome, meta_outcome, rejection::Reason},
    value::{Leaderboard, Leaderboards},
};
use prost::Message;

use super::{LEADERBOARDS, MetaState, NEXT, RecordChange, key, refused};

impl MetaState {
    /// Returns a game's leaderboards, or `None` if it has never had one.
    pub fn leaderboards(&self, game: GameId) -> Option<&Leaderboards> {
        self.leaderboards.get(&game)
    }

    /// Returns whether `name` refers to the SQL table of the game's leaderboards, and not to a view that hides it.
    pub(super) fn is_leaderboards_table(&self, game: GameId, name: &str) -> bool {
        name == SQL_TABLE && self.leaderboards.contains_key(&game) && self.view(game, name).is_none()
    }

    pub(super) fn create_leaderboard(&mut self, create: CreateLeaderboard) -> (MetaOutcome, Vec<RecordChange>) {
        let Some(game) = self.games.get(&create.game) else { return refused(Reason::GameUnknown, 0, 0) };
        let (game, board) = (GameId(game.id), create.leaderboard.unwrap_or_default());
        let mut boards = self.leaderboards(game).cloned().unwrap_or_default().leaderboards;
        let Err(at) = boards.binary_search_by(|existing| existing.name.cmp(&board.name)) else {
            return refused(Reason::LeaderboardExists, 0, 0);
        };
        if boards.len() >= LEADERBOARDS_MAX {
            return refused(Reason::TooManyLeaderboards, LEADERBOARDS_MAX as u64, boards.len() as u64);
        }
        // The id is the revision of this change, so a leaderboard that reuses a name starts with new rows.
        boards.insert(at, Leaderboard { id: self.next.family.max(1), ..board });
        self.set_leaderboards(game, boards)
    }

    pub(super) fn drop_leaderboard(&mut self, drop: &DropLeaderboard) -> (MetaOutcome, Vec<RecordChange>) {
        let Some(game) = self.games.get(&drop.game) else { return refused(Reason::GameUnknown, 0, 0) };
        let game = GameId(game.id);
        let mut boards = self.leaderboards(game).cloned().unwrap_or_default().leaderboards;
        let Some(at) = boards.iter().position(|existing| existing.name == drop.name) else {
            return refused(Reason::LeaderboardUnknown, 0, 0);
        };
        boards.remove(at);
        self.set_leaderboards(game, boards)
    }

    fn set_leaderboards(&mut self, game: GameId, leaderboards: Vec<Leaderboard>) -> (MetaOutcome, Vec<RecordChange>) {
        let declared = Leaderboards { leaderboards, revision: self.next.family.max(1), ..Leaderboards::default() };
        self.next.family = declared.revision + 1;
        self.leaderboards.insert(game, declared.clone());
        let record = LeaderboardsRecord { game: game.0, declared: Some(declared) };
        let changes = vec![
            (key(LEADERBOARDS, &game.0.to_be_bytes()), Some(record.encode_to_vec())),
            (NEXT.to_vec(), Some(self.next.encode_to_vec())),
        ];
        (MetaOutcome { result: Some(meta_outcome::Result::Leaderboards(record)) }, changes)
    }

    /// Removes the leaderboards of a game that is being dropped.
    pub(super) fn drop_leaderboards_of(&mut self, game: GameId) -> Option<RecordChange> {
        self.leaderboards.remove(&game).map(|_| (key(LEADERBOARDS, &game.0.to_be_bytes()), None))
    }
}

#[cfg(test)]
mod tests {
    use galoo_proto::meta::GameRecord;

    use super::{super::tests::reason, *};

    fn create(state: &mut MetaState, name: &str) -> (MetaOutcome, Vec<RecordChange>) {
        let leaderboard = Some(Leaderboard { name: name.to_owned(), ..Leaderboard::default() });
        state.create_leaderboard(CreateLeaderboard { game: "g".to_owned(), leaderboard })
    }

    #[test]
    fn leaderboards_have_unique_names_fresh_ids_and_a_limit() {
        let (mut state, game) = (MetaState::default(), GameId(1));
        assert_eq!(reason(&create(&mut state, "top").0), Some(Reason::GameUnknown));
        state.games.insert("g".to_owned(), GameRecord { id: 1, name: "g".to_owned(), ..GameRecord::default() });
        let first_id = |state: &MetaState| state.leaderboards(game).expect("declared").leaderboards[0].id;
        create(&mut state, "top");
        let id = first_id(&state);
        assert_eq!(reason(&create(&mut state, "top").0), Some(Reason::LeaderboardExists));

        let drop = DropLeaderboard { game: "g".to_owned(), name: "top".to_owned() };
        assert_eq!(reason(&state.drop_leaderboard(&drop).0), None);
        assert_eq!(reason(&state.drop_leaderboard(&drop).0), Some(Reason::LeaderboardUnknown));
        let (_, changes) = create(&mut state, "top");
        assert!(first_id(&state) > id);
        let records = changes.iter().filter_map(|(key, value)| Some((key.as_slice(), value.as_deref()?)));
        assert_eq!(MetaState::load(records).expect("loads").leaderboards(game), state.leaderboards(game));

        for name in 1..LEADERBOARDS_MAX {
            assert_eq!(reason(&create(&mut state, &name.to_string()).0), None);
        }
        assert_eq!(reason(&create(&mut state, "more").0), Some(Reason::TooManyLeaderboards));
        assert!(state.drop_game("g").1.contains(&(changes[0].0.clone(), None)));
        assert_eq!(state.leaderboards(game), None);
    }
}
