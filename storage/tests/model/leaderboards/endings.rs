//! Each period has exactly one end event, which follows the last write that can change the period.

use galoo_proto::{
    Hlc,
    command::{Committed, Lock, PrepareTransaction, ResolveTransaction, Seal, TransactionId, TransactionPart},
    leaderboard::{END_EVENT_PLAYER, END_EVENT_TYPE},
    value::PlayerWrite,
};
use galoo_storage::{
    engine::Direction,
    leaderboard::ending::{self, Endings},
    scan::{Column, EventFilter},
};

use super::{
    partitioned::{BY_QUALIFIER, definitions, mutation, put_text},
    *,
};

const ID: u64 = 1;
/// The period in which a game starts.
const FIRST_PERIOD: u64 = 1_000 / SEASON_MS;

/// Declares a leaderboard of the best scores of each season.
fn declare(game: &mut Game) {
    game.declare(|boards| boards.push(Leaderboard { end_events: true, ..definition(ID, 6) }));
}

/// Returns a game with two shards, of which only one has the end events.
fn two_shards() -> Game {
    let mut game = new_game();
    game.split(Token(1 << 63));
    game
}

fn plan(game: &Game) -> Endings {
    let now = game.now();
    ending::plan(&game.views().into(), now, Some(now)).expect("plans")
}

fn propose(game: &mut Game, planned: Endings) -> bool {
    game.run(planned.steps.into_iter().map(|(shard, step)| (shard, Body::MaintainLeaderboard(step))).collect())
}

fn close(game: &mut Game, shard: ShardId) {
    game.apply(shard, Body::Seal(Seal { chunk: 0 }));
}

/// Advances to the start of a period, and closes that time on all shards.
fn advance_to(game: &mut Game, period: u64) {
    game.set_time(period * SEASON_MS);
    game.ids().into_iter().for_each(|shard| close(game, shard));
}

/// Does the work of a node until none is left.
fn run_all(game: &mut Game) {
    game.maintain_all();
    for _ in 0..10 {
        let planned = plan(game);
        if !propose(game, planned) {
            return;
        }
    }
    panic!("the steps do not end");
}

/// Returns the period of each stored end event.
fn ended(game: &Game) -> Vec<u64> {
    let home =
        game.views().into_iter().find(|view| view.range().contains(Token::of(END_EVENT_PLAYER))).expect("a home");
    let filter = EventFilter::player(END_EVENT_PLAYER);
    let page = home.player_page(&filter, &Column::event(None), Direction::Forward, None, 10_000).expect("reads");
    let period = |event: value::Event| {
        let properties: serde_json::Value = serde_json::from_str(&event.properties).expect("JSON");
        assert_eq!((event.event_type.as_str(), properties["leaderboard_name"].as_str()), (END_EVENT_TYPE, Some("b1")));
        let start_ms = properties["leaderboard_start_ms"].as_u64().expect("a start");
        assert_eq!(properties["leaderboard_end_ms"].as_u64(), Some(start_ms + SEASON_MS));
        start_ms / SEASON_MS
    };
    page.events.into_iter().filter_map(|stored| stored.event).map(period).collect()
}

/// Returns the number of entries of a period, and whether its event has been stored.
fn result_of(game: &Game, period: u64) -> Result<(u64, bool), Error> {
    let at_ms = Some((period * SEASON_MS).cast_signed());
    let response = read(&game.views(), ID, at_ms, Query::Top(Top { limit: 1, offset: 0 }))?;
    Ok((response.total, response.finalized.expect("the leaderboard has end events")))
}

fn assert_waits(game: &Game, cause: &str) {
    assert_eq!(plan(game), Endings { steps: Vec::new(), is_waiting: true }, "{cause}");
}

#[test]
fn the_event_waits_for_the_backfill_every_shard_and_earlier_transactions() {
    let mut game = two_shards();
    game.write("ann", &[put(Kind::Int(1))], None);
    declare(&mut game);
    advance_to(&mut game, FIRST_PERIOD + 1);
    assert_waits(&game, "the backfill");
    run_all(&mut game);
    assert_eq!(ended(&game), [FIRST_PERIOD]);
    assert_eq!(result_of(&game, FIRST_PERIOD).expect("reads"), (1, true));

    game.wait(SEASON_MS);
    close(&mut game, FIRST);
    assert_waits(&game, "a shard whose leader may have a slower clock");

    // The other shard's leader prepares a write within the period, which commits in it too.
    game.set_time(game.now_ms() - 5);
    let other = game.owner(Token(u64::MAX));
    let player = players(100, 32).into_iter().find(|player| other.1.contains(Token::of(player))).expect("a player");
    let id = Some(TransactionId { started: 1, nonce: 2, epoch: 0 });
    let mutations = vec![mutation("s", "score", put(Kind::Int(9)))];
    let write = PlayerWrite { player_id: player.clone(), mutations, ..Default::default() };
    let part = Some(TransactionPart { writes: vec![write], players: vec![0], ..Default::default() });
    let range = Some(other.1.into());
    game.apply(
        other.0,
        Body::PrepareTransaction(PrepareTransaction { range, lock: Some(Lock { id, ..Default::default() }), part }),
    );
    let committed = Some(Committed { version: Hlc::from_millis(game.now_ms() + 1).0, ..Default::default() });
    advance_to(&mut game, FIRST_PERIOD + 2);
    assert_waits(&game, "an unresolved transaction");
    assert!(matches!(game.remove(ID, &player, None, None), outcome::Result::Locked(_)));
    assert_eq!(result_of(&game, FIRST_PERIOD + 1).expect("reads"), (0, false));

    game.apply(other.0, Body::ResolveTransaction(ResolveTransaction { range, id, committed }));
    run_all(&mut game);
    assert_eq!(ended(&game), [FIRST_PERIOD, FIRST_PERIOD + 1]);
    assert_eq!(result_of(&game, FIRST_PERIOD + 1).expect("reads"), (1, true));
    assert_eq!(plan(&game), Endings::default());
}

#[test]
fn repeated_and_outdated_steps_store_no_second_event() {
    let mut game = two_shards();
    declare(&mut game);
    advance_to(&mut game, FIRST_PERIOD + 1);
    let of_former_leader = plan(&game);
    advance_to(&mut game, FIRST_PERIOD + 2);
    let before_split = plan(&game);
    assert_eq!((of_former_leader.steps.len(), before_split.steps.len()), (1, 1));

    // The events move to a new shard, and their former one keeps a copy of the leaderboard's state.
    game.split(Token::of(END_EVENT_PLAYER));
    propose(&mut game, before_split);
    assert!(game.views().iter().all(|view| view.state().last_seq == 0));
    let planned = plan(&game);
    propose(&mut game, planned.clone());
    game.crash();
    propose(&mut game, planned);
    propose(&mut game, of_former_leader);
    run_all(&mut game);
    assert_eq!(ended(&game), [FIRST_PERIOD, FIRST_PERIOD + 1]);
    assert_eq!(game.views().iter().map(|view| view.state().last_seq).sum::<u64>(), 2);
}

#[test]
fn after_an_outage_every_period_has_its_event_and_stays_readable() {
    let mut game = two_shards();
    declare(&mut game);
    players(10, 32).iter().for_each(|player| assert!(game.write(player, &[put(Kind::Int(1))], None)));

    // More periods end than one step takes.
    let resumed = FIRST_PERIOD + 1_200;
    for period in resumed..resumed + RETAINED - 1 {
        advance_to(&mut game, period);
        run_all(&mut game);
        assert_eq!(ended(&game), Vec::from_iter(FIRST_PERIOD..period));
        assert_eq!(result_of(&game, FIRST_PERIOD).expect("reads"), (10, true));
    }

    advance_to(&mut game, resumed + RETAINED - 1);
    run_all(&mut game);
    assert!(matches!(result_of(&game, resumed - 1), Err(Error::PeriodNotRetained { .. })));
    assert_eq!(result_of(&game, resumed).expect("reads"), (0, true));
    assert!(game.index_rows().is_empty());
}

#[test]
fn the_formats_of_version_3_match_their_golden_bytes() {
    let mut game = new_game();
    // The latest scores of each season.
    game.declare(|boards| boards.extend(definitions(7).map(|board| Leaderboard { end_events: true, ..board })));
    game.maintain_all();
    for (player, ttl_ms) in [("ann", None), ("bob", Some(5)), ("eve", None)] {
        let score = Mutation { ttl_ms, ..mutation("s", "score", put(Kind::Int(7))) };
        game.mutate(player, vec![score, mutation("p", "key", put_text("de")), mutation("m", "score", put_text("car"))]);
    }
    let removed = game.remove(BY_QUALIFIER, "eve", Some(FIRST_PERIOD), Some("score"));
    assert_eq!(removed, outcome::Result::LeaderboardEntriesRemoved(1));
    advance_to(&mut game, FIRST_PERIOD + 1);
    run_all(&mut game);
    expect_golden("leaderboard_partitions.txt", &game);
}
