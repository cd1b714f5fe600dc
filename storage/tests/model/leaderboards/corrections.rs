//! Maintenance writes are not play, and a rollback restores entries from their history.

use galoo_proto::Hlc;
use galoo_storage::key::Selection;

use super::{
    partitioned::{definitions, mutation, put_text},
    *,
};

const PLAYER: &str = "ann";
/// The length of a season. Every command takes a millisecond, so a test stays within one unless it waits.
const LONG_SEASON_MS: u64 = 1_000_000;

fn int(score: i64) -> Change {
    put(Kind::Int(score))
}

fn score(change: Change) -> Mutation {
    mutation("s", "score", change)
}

fn as_maintenance(change: Change) -> Mutation {
    Mutation { is_maintenance: true, ..score(change) }
}

fn apply(game: &mut Game, mutations: Vec<Mutation>) {
    let result = game.mutate(PLAYER, mutations);
    assert!(matches!(result, outcome::Result::Mutated(_)), "{result:?}");
}

fn add_boards(game: &mut Game, added: impl IntoIterator<Item = Leaderboard>) {
    let lengthened = |board: Leaderboard| match board.period() {
        Period::Season => Leaderboard { season_length_ms: LONG_SEASON_MS, ..board },
        _ => board,
    };
    game.declare(|boards| boards.extend(added.into_iter().map(lengthened)));
    game.maintain_all();
}

/// Returns a game whose leaderboards keep their history.
fn game_with(boards: impl IntoIterator<Item = Leaderboard>) -> Game {
    let mut game = new_game();
    game.leaderboards.keeps_history = true;
    add_boards(&mut game, boards);
    game
}

/// Returns descending leaderboards in the modes `best`, `latest` and `sum`: first of all time, then of a season.
fn six_boards() -> Vec<Leaderboard> {
    (1_u64..).zip([0, 1, 2, 6, 7, 8]).map(|(id, kind)| definition(id, kind)).collect()
}

/// Returns the player's score in each of the [`six_boards`], with 0 for no entry.
fn six_scores(game: &Game) -> [i64; 6] {
    [1, 2, 3, 4, 5, 6].map(|id| match game.scores(id).expect("reads").as_slice() {
        [] => 0,
        [(_, Kind::Int(score))] => *score,
        other => panic!("leaderboard {id} has {other:?}"),
    })
}

/// Returns a time after all commands so far, and before all later ones.
fn checkpoint(game: &mut Game) -> Hlc {
    let time = game.view_of(Token::of(PLAYER)).hlc();
    game.wait(2);
    time
}

/// Returns the mutations of a rollback.
fn rollback(game: &Game, to: Hlc) -> Vec<Mutation> {
    let plan = game.view_of(Token::of(PLAYER)).plan_rollback(PLAYER, &Selection::Row, to).expect("plans");
    let mut mutations = Vec::new();
    for (cell, restored_entries) in plan.changes.into_iter().zip(plan.entries) {
        let change = cell.new_value.map_or(Change::Delete(0), Change::Put);
        mutations.push(Mutation { restored_entries, ..mutation(&cell.family, &cell.qualifier, change) });
    }
    mutations
}

fn roll_back(game: &mut Game, to: Hlc) {
    let mutations = rollback(game, to);
    if !mutations.is_empty() {
        apply(game, mutations);
    }
}

#[test]
fn maintenance_enters_no_period_and_updates_the_entries_that_mirror_a_cell() {
    let mut game = game_with(six_boards());
    for (change, expected) in [
        (as_maintenance(int(1_000)), [1_000, 1_000, 1_000, 0, 0, 0]),
        (as_maintenance(int(900)), [1_000, 900, 900, 0, 0, 0]),
        (as_maintenance(Change::Increment(5)), [1_000, 905, 905, 0, 0, 0]),
        (score(int(7)), [1_000, 7, 912, 7, 7, 7]),
        (as_maintenance(int(70)), [1_000, 70, 975, 7, 70, 7]),
        (as_maintenance(Change::Increment(2_000)), [2_070, 2_070, 2_975, 7, 2_070, 7]),
        (as_maintenance(Change::Delete(0)), [0; 6]),
    ] {
        apply(&mut game, vec![change.clone()]);
        assert_eq!(six_scores(&game), expected, "{change:?}");
    }
}

#[test]
fn a_rollback_restores_scores_that_the_cell_does_not_show() {
    let mut game = game_with(six_boards());
    apply(&mut game, vec![score(int(500))]);
    apply(&mut game, vec![score(int(80))]);
    let honest = checkpoint(&mut game);

    // The cheater hides the score by putting the earlier value again.
    apply(&mut game, vec![score(int(9_999))]);
    apply(&mut game, vec![score(int(80))]);
    let cheated = checkpoint(&mut game);
    roll_back(&mut game, honest);
    assert_eq!(six_scores(&game), [500, 80, 580, 500, 80, 580]);
    assert!(rollback(&game, honest).is_empty(), "a repeat changes nothing");

    roll_back(&mut game, cheated);
    assert_eq!(six_scores(&game), [9_999, 80, 10_659, 9_999, 80, 10_659]);
}

#[test]
fn a_rollback_does_not_undo_a_removal() {
    let mut game = game_with(six_boards());
    apply(&mut game, vec![score(int(5))]);
    let to = checkpoint(&mut game);
    apply(&mut game, vec![score(int(9))]);
    game.remove(4, PLAYER, None, None);
    roll_back(&mut game, to);
    assert_eq!(six_scores(&game), [5, 5, 5, 0, 5, 5]);
}

#[test]
fn a_rollback_that_commits_after_its_period_does_not_enter_the_next() {
    let mut game = game_with(six_boards());
    apply(&mut game, vec![score(int(5))]);
    let to = checkpoint(&mut game);
    apply(&mut game, vec![score(int(9))]);
    let mutations = rollback(&game, to);
    game.wait(LONG_SEASON_MS);
    apply(&mut game, mutations);
    assert_eq!(six_scores(&game), [5, 5, 5, 0, 0, 0]);
}

#[test]
fn a_best_score_from_before_the_history_starts_again_from_the_cell() {
    let mut game = new_game();
    add_boards(&mut game, [definition(1, 0)]);
    apply(&mut game, vec![score(int(5))]);
    let to = checkpoint(&mut game);
    apply(&mut game, vec![score(int(9_999))]);
    let is_plain = |mutation: &Mutation| mutation.restored_entries.is_empty();
    assert!(rollback(&game, to).iter().all(is_plain), "a replica of an earlier release would ignore the entries");

    // The cluster version rises, and the shard receives the same revision again.
    let declared = value::Leaderboards { keeps_history: true, ..game.leaderboards.clone() };
    game.apply(FIRST, Body::DeclareLeaderboards(declared));
    roll_back(&mut game, to);
    assert_eq!(game.scores(1).expect("reads"), [(PLAYER.to_owned(), Kind::Int(5))]);
}

#[test]
fn entry_history_matches_its_golden_bytes() {
    let mut game = game_with(definitions(0));
    apply(&mut game, vec![score(int(5)), mutation("m", "score", put_text("red"))]);
    let to = checkpoint(&mut game);
    apply(&mut game, vec![as_maintenance(int(9))]);
    roll_back(&mut game, to);
    game.remove(1, PLAYER, None, None);
    game.inspect();
    expect_golden("leaderboard_history.txt", &game);
}

fn any_mutation() -> impl Strategy<Value = Mutation> {
    let change = prop_oneof![
        4 => (0_i64..9).prop_map(int),
        2 => (-2_i64..4).prop_map(Change::Increment),
        2 => (0_i64..9).prop_map(|operand| Change::Max(Value { kind: Some(Kind::Int(operand)) })),
        1 => prop::sample::select(vec![Change::Delete(0), Change::DeleteFamily(0), Change::DeleteRow(0)]),
    ];
    let cell = prop::sample::select(vec![("s", "score"), ("s", "score"), ("s", "a"), ("m", "score"), ("p", "key")]);
    (cell, change, prop::bool::weighted(0.2)).prop_map(|((family, qualifier), change, is_maintenance)| Mutation {
        is_maintenance,
        ..mutation(family, qualifier, change)
    })
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(tier::pick(64, 2_000)))]

    /// Scores, times, partitions and metadata return, in every kind of leaderboard.
    #[test]
    fn a_rollback_restores_every_entry_exactly(
        kind in 0_u8..12,
        before in prop::collection::vec(prop::collection::vec(any_mutation(), 1..4), 0..8),
        after in prop::collection::vec(prop::collection::vec(any_mutation(), 1..4), 1..8),
    ) {
        let entries = |game: &Game| entries_of_player(&game.view_of(Token::of(PLAYER)), PLAYER).expect("reads");
        let mut game = game_with(definitions(kind).into_iter().chain([definition(3, kind)]));
        for mutations in before {
            apply(&mut game, mutations);
        }
        let expected = entries(&game);
        let to = checkpoint(&mut game);

        for mutations in after {
            apply(&mut game, mutations);
        }
        roll_back(&mut game, to);
        prop_assert_eq!(entries(&game), expected);
    }
}
