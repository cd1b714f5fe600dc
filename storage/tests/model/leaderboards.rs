//! Leaderboards match a sorted oracle across writes, expiry, erasure, splits, crashes and snapshots, and replicas that
//! batch the log differently have the same checksum.

#[path = "leaderboards/corrections.rs"]
mod corrections;
#[path = "leaderboards/endings.rs"]
mod endings;
#[path = "leaderboards/partitioned.rs"]
mod partitioned;

use std::{cmp::Ordering, collections::BTreeMap};

use galoo_harness::tier;
use galoo_proto::{
    ShardId, Token, TokenRange,
    command::{MaintainLeaderboard, RemoveLeaderboardEntries, command::Body, maintain_leaderboard, outcome},
    data::{
        LeaderboardEntry, ReadLeaderboardRequest, ReadLeaderboardResponse,
        read_leaderboard_request::{Among, Around, Query, Top},
    },
    value::{
        self, Leaderboard, Mutation, Value,
        leaderboard::{Mode, Order, Period},
        mutation::Change,
        value::Kind,
    },
};
use galoo_storage::{
    Error,
    engine::Family,
    key::RowKind,
    leaderboard::{Leaderboards, entries_of_player, maintenance},
    view::View,
};
use proptest::prelude::*;
use prost::Message;

use super::{
    features::{Feature, names, run_alone},
    formats::{self, expect_lines},
    game::{FIRST, Game, kind_of},
    recording::Row,
};

const SEASON_MS: u64 = 40;
const RETAINED: u64 = 3;
const PLAYERS: usize = 120;
const STEP_PLAYERS: usize = 16;

/// Returns players from the first `partitions` partitions of the index, so that few players give deep trees.
fn players(count: usize, partitions: u64) -> Vec<String> {
    let ids = (0_u32..).map(|number| format!("player{number}x"));
    ids.filter(|id| (Token::of(id).0 >> 59) < partitions).take(count).collect()
}

/// Returns one of twelve kinds of leaderboard over the cell `s:score`.
fn definition(id: u64, kind: u8) -> Leaderboard {
    let mut board = Leaderboard { id, name: format!("b{id}"), ..Leaderboard::default() };
    (board.family, board.qualifier) = ("s".to_owned(), "score".to_owned());
    board.set_mode([Mode::Best, Mode::Latest, Mode::Sum][usize::from(kind % 3)]);
    board.set_order([Order::Descending, Order::Ascending][usize::from(kind / 3 % 2)]);
    if kind >= 6 {
        board.set_period(Period::Season);
        (board.season_length_ms, board.periods_retained) = (SEASON_MS, RETAINED as u32);
    }
    board
}

fn put(kind: Kind) -> Change {
    Change::Put(Value { kind: Some(kind) })
}

fn new_game() -> Game {
    let mut game = Game::new();
    game.apply(FIRST, Body::DeclareLeaderboards(value::Leaderboards::default()));
    game
}

impl Game {
    /// Changes a player's score cell, and returns whether the change was accepted.
    fn write(&mut self, player: &str, changes: &[Change], ttl_ms: Option<u64>) -> bool {
        let mutation = |change: &Change| {
            let (family, qualifier) = match change {
                Change::DeleteRow(_) => ("", ""),
                Change::DeleteFamily(_) => ("s", ""),
                _ => ("s", "score"),
            };
            let (family, qualifier) = (family.to_owned(), qualifier.to_owned());
            Mutation { family, qualifier, change: Some(change.clone()), ttl_ms, ..Mutation::default() }
        };
        matches!(self.mutate(player, changes.iter().map(mutation).collect()), outcome::Result::Mutated(_))
    }

    /// Removes a player from one period of a leaderboard, or from all.
    fn remove(&mut self, id: u64, player: &str, period: Option<u64>, partition: Option<&str>) -> outcome::Result {
        let partition = partition.map(str::to_owned);
        let remove = RemoveLeaderboardEntries { id, player_id: player.into(), period, partition };
        let (shard, _) = self.owner(Token::of(player));
        self.apply(shard, Body::RemoveLeaderboardEntries(remove)).result.expect("has a result")
    }

    fn declare(&mut self, change: impl FnOnce(&mut Vec<Leaderboard>)) {
        change(&mut self.leaderboards.leaderboards);
        self.leaderboards.revision += 1;
        let declared = self.leaderboards.clone();
        self.apply_everywhere(|_| Body::DeclareLeaderboards(declared.clone()));
    }

    /// Plans the due maintenance steps of every shard.
    fn plan(&self) -> Vec<(ShardId, Body)> {
        let mut steps = Vec::new();
        for view in self.views() {
            let planned = maintenance::plan(&view, Some(self.now()), STEP_PLAYERS).expect("plans");
            steps.extend(planned.steps.into_iter().map(|step| (view.shard(), Body::MaintainLeaderboard(step))));
        }
        steps
    }

    /// Applies steps, and returns whether there were any.
    fn run(&mut self, steps: Vec<(ShardId, Body)>) -> bool {
        let is_empty = steps.is_empty();
        for (shard, step) in steps {
            self.apply(shard, step);
        }
        !is_empty
    }

    fn maintain_all(&mut self) {
        assert!((0..1_000).any(|_| !self.run(self.plan())), "maintenance does not finish");
    }

    fn index_rows(&self) -> Vec<Row> {
        self.rows().into_iter().filter(|row| kind_of(row) == Some(RowKind::Leaderboard)).collect()
    }

    fn index_names(&self, player: &str) -> bool {
        self.index_rows().iter().any(|row| names(row, player))
    }

    /// Returns each player and score of a leaderboard's current period, best first.
    fn scores(&self, id: u64) -> Result<Vec<(String, Kind)>, Error> {
        let response = read(&self.views(), id, None, Query::Top(Top { limit: 1_000, offset: 0 }))?;
        let score =
            |entry: LeaderboardEntry| (entry.player_id, entry.score.and_then(|value| value.kind).expect("a score"));
        Ok(response.entries.into_iter().map(score).collect())
    }
}

fn read(views: &[View], id: u64, at_ms: Option<i64>, query: Query) -> Result<ReadLeaderboardResponse, Error> {
    read_in(views, id, at_ms, None, query)
}

fn read_in(
    views: &[View],
    id: u64,
    at_ms: Option<i64>,
    partition: Option<&str>,
    query: Query,
) -> Result<ReadLeaderboardResponse, Error> {
    let partition = partition.map(str::to_owned);
    let request = ReadLeaderboardRequest { at_ms, partition, query: Some(query), ..Default::default() };
    let leaderboards = Leaderboards::open(views.into())?;
    leaderboards.read(leaderboards.definition(&format!("b{id}")).expect("the leaderboard exists"), &request)
}

/// A value with the times at which it was reached and at which it expires, in milliseconds.
#[derive(Clone)]
struct Timed {
    value: Kind,
    at_ms: u64,
    expires_ms: u64,
}

fn number(kind: &Kind) -> Option<f64> {
    match kind {
        Kind::Int(int) => Some(*int as f64),
        Kind::Float(float) if float.is_finite() => Some(*float),
        _ => None,
    }
}

/// Compares two scores. The better one is less.
fn compare(board: &Leaderboard, left: &Kind, right: &Kind) -> Ordering {
    let ascending = number(left).partial_cmp(&number(right)).expect("scores are finite");
    if board.order() == Order::Ascending { ascending } else { ascending.reverse() }
}

/// The expected content of a leaderboard.
struct Expected {
    board: Leaderboard,
    first_period: u64,
    /// By period and player.
    entries: BTreeMap<(u64, String), Timed>,
}

impl Expected {
    fn period(&self, at_ms: u64) -> u64 {
        if self.board.period() == Period::Season { at_ms / SEASON_MS } else { 0 }
    }

    /// Applies a change after which the cell holds `cell`.
    fn write(&mut self, player: &str, change: &Change, cell: Option<&Timed>, now_ms: u64) {
        let entry_key = (self.period(now_ms), player.to_owned());
        let old = self.entries.remove(&entry_key).filter(|old| old.expires_ms > now_ms);
        let Some(cell) = cell else { return };
        let written = if let (Mode::Sum, Change::Increment(by)) = (self.board.mode(), change) {
            Kind::Int(*by)
        } else {
            cell.value.clone()
        };
        let value = match (self.board.mode(), old.as_ref().map(|old| old.value.clone()), number(&written)) {
            (Mode::Latest, _, None) | (_, None, None) => return,
            (_, Some(old), None) => old,
            (Mode::Best, Some(old), _) if compare(&self.board, &old, &written).is_le() => old,
            (Mode::Sum, Some(old), Some(added)) => match (&old, &written) {
                (Kind::Int(old), Kind::Int(added)) => Kind::Int(old + added),
                _ => Kind::Float(number(&old).expect("a score") + added),
            },
            _ => written,
        };
        let at_ms = old.filter(|old| number(&old.value) == number(&value)).map_or(cell.at_ms, |old| old.at_ms);
        let expires = self.board.mode() == Mode::Latest && self.period(cell.expires_ms) == entry_key.0;
        self.entries
            .insert(entry_key, Timed { value, at_ms, expires_ms: if expires { cell.expires_ms } else { u64::MAX } });
    }

    fn sorted(&self, period: u64, now_ms: u64) -> Vec<LeaderboardEntry> {
        let mut all: Vec<_> =
            self.entries.iter().filter(|(at, timed)| at.0 == period && timed.expires_ms > now_ms).collect();
        // The sort is stable, and the map is ordered by player.
        all.sort_by(|(_, timed), (_, other)| {
            compare(&self.board, &timed.value, &other.value).then(timed.at_ms.cmp(&other.at_ms))
        });
        let mut entries = Vec::new();
        for (rank, ((_, player), timed)) in (1..).zip(all) {
            let (score, achieved_ms) = (Some(Value { kind: Some(timed.value.clone()) }), timed.at_ms.cast_signed());
            entries.push(LeaderboardEntry {
                rank,
                player_id: player.clone(),
                score,
                achieved_ms,
                ..Default::default()
            });
        }
        entries
    }

    /// Checks every kind of read in every period. `sample` selects the players whose ranks are read.
    fn check(&self, views: &[View], now_ms: u64, sample: &[String]) {
        let current = self.period(now_ms);
        let oldest = self.first_period.max(current.saturating_sub(RETAINED - 1));
        for period in oldest.saturating_sub(1)..=current {
            let at_ms = (period != current).then_some((period * SEASON_MS).cast_signed());
            let request = |query| read(views, self.board.id, at_ms, query);
            let top = request(Query::Top(Top { limit: 9, offset: 5 }));
            if period < oldest {
                assert!(matches!(top, Err(Error::PeriodNotRetained { .. })), "{top:?}");
                continue;
            }
            let (top, sorted) = (top.expect("reads"), self.sorted(period, now_ms));
            assert_eq!(top.total, sorted.len() as u64);
            assert_eq!(top.entries, sorted[sorted.len().min(5)..sorted.len().min(14)]);
            let ranking = Leaderboards::open(views.into()).expect("opens").ranking(&self.board, period).expect("opens");
            assert_eq!(ranking.into_pages(u64::MAX).flat_map(|page| page.expect("reads")).collect::<Vec<_>>(), sorted);
            for (player, reach) in sample.iter().zip([0_u32, 3, 40].into_iter().cycle()) {
                let around = request(Query::Around(Around { player_id: player.clone(), before: reach, after: reach }));
                let (at, reach) = (sorted.iter().position(|entry| entry.player_id == *player), reach as usize);
                let window = at.map_or(0..0, |at| at.saturating_sub(reach)..sorted.len().min(at + reach + 1));
                assert_eq!(around.expect("reads").entries, sorted[window], "around {player}");
            }
            let friends = sorted.into_iter().filter(|entry| sample.contains(&entry.player_id));
            let friends: Vec<_> = (1..).zip(friends).map(|(rank, entry)| LeaderboardEntry { rank, ..entry }).collect();
            let among = request(Query::Among(Among { player_ids: [sample, sample].concat() }));
            assert_eq!(among.expect("reads").entries, friends);
        }
    }
}

/// The oracle of a game's leaderboards.
#[derive(Default)]
pub struct Boards {
    players: Vec<String>,
    cells: BTreeMap<String, Timed>,
    boards: Vec<Expected>,
    /// The steps of the last plan, which have not been applied.
    planned: Vec<(ShardId, Body)>,
    checks: usize,
}

impl Boards {
    fn write(&mut self, game: &mut Game, player: &str, changes: &[Change], ttl_ms: Option<u64>) {
        if !game.write(player, changes, ttl_ms) {
            return;
        }
        let now_ms = game.now_ms();
        for change in changes {
            let old = self.cells.remove(player).filter(|cell| cell.expires_ms > now_ms);
            let value = match (change, old.map(|old| old.value)) {
                (Change::Put(value), _) => value.kind.clone(),
                (Change::Increment(by), Some(Kind::Int(old))) => Some(Kind::Int(old + by)),
                // The shard has accepted the increment, so the float has no fraction.
                (Change::Increment(by), Some(Kind::Float(old))) => Some(Kind::Int(old as i64 + by)),
                (Change::Increment(by), _) => Some(Kind::Int(*by)),
                _ => None,
            };
            let expires_ms = ttl_ms.map_or(u64::MAX, |ttl_ms| now_ms + ttl_ms);
            let cell = value.map(|value| Timed { value, at_ms: now_ms, expires_ms });
            self.boards.iter_mut().for_each(|board| board.write(player, change, cell.as_ref(), now_ms));
            self.cells.extend(cell.map(|cell| (player.to_owned(), cell)));
        }
    }

    /// Creates a leaderboard and completes its backfill, during which a shard is split at `split`.
    fn create(&mut self, game: &mut Game, kind: u8, split: Option<Token>) {
        let (board, now_ms) = (definition(game.leaderboards.revision + 1, kind), game.now_ms());
        game.declare(|boards| boards.push(board.clone()));
        game.run(game.plan());
        let outdated = game.plan();
        if let Some(start) = split {
            game.split(start);
        }
        game.run(outdated);
        game.maintain_all();
        let mut expected = Expected { board, first_period: 0, entries: BTreeMap::new() };
        expected.first_period = expected.period(now_ms);
        let starts_empty = expected.board.mode() == Mode::Sum && expected.board.period() == Period::Season;
        for (player, cell) in &self.cells {
            if !starts_empty && cell.expires_ms > now_ms && expected.period(cell.at_ms) == expected.first_period {
                expected.write(player, &put(cell.value.clone()), Some(cell), now_ms);
            }
        }
        self.boards.push(expected);
    }

    fn erase(&mut self, game: &mut Game, player: &str) {
        game.forget(player);
        self.cells.remove(player);
        self.boards.iter_mut().for_each(|board| board.entries.retain(|(_, other), _| other != player));
    }

    fn check_sample(&self, game: &Game, sample: &[String]) {
        let views = game.views();
        self.boards.iter().for_each(|board| board.check(&views, game.now_ms(), sample));
    }
}

#[derive(Clone, Debug)]
pub enum BoardStep {
    /// Applies the same changes to `count` players.
    Write {
        first: usize,
        count: usize,
        changes: Vec<Change>,
        ttl_ms: Option<u64>,
    },
    Wait(u64),
    Create {
        kind: u8,
        split: Option<Token>,
    },
    Drop,
    /// Applies the steps of the previous plan, which are outdated by now, and plans again.
    Maintain,
}

/// Split points inside partitions and on their boundaries.
fn split_point() -> impl Strategy<Value = Token> {
    (1_u64..12).prop_map(|quarters| Token(quarters << 57))
}

impl Feature for Boards {
    type Step = BoardStep;

    fn new(game: &mut Game) -> Self {
        game.leaderboards.keeps_history = true;
        let mut boards = Self { players: players(PLAYERS, 2), ..Self::default() };
        boards.create(game, 7, None);
        boards
    }

    fn step() -> BoxedStrategy<BoardStep> {
        let change = prop_oneof![
            6 => (-3_i64..6).prop_map(|int| put(Kind::Int(int))),
            2 => (-4_i32..8).prop_map(|halves| put(Kind::Float(f64::from(halves) / 2.0))),
            1 => prop::sample::select(vec![put(Kind::Bool(true)), put(Kind::Float(f64::INFINITY))]),
            4 => (-2_i64..4).prop_map(Change::Increment),
            2 => prop::sample::select(vec![Change::Delete(0), Change::DeleteFamily(0), Change::DeleteRow(0)]),
        ];
        let count = prop_oneof![1_usize..4, 1..PLAYERS];
        let write = (0..PLAYERS, count, prop::collection::vec(change, 1..3), prop::option::weighted(0.3, 1_u64..60));
        let create = (0_u8..12, prop::option::of(split_point()));
        prop_oneof![
            10 => write.prop_map(|(first, count, changes, ttl_ms)| BoardStep::Write { first, count, changes, ttl_ms }),
            4 => (1_u64..50).prop_map(BoardStep::Wait),
            3 => create.prop_map(|(kind, split)| BoardStep::Create { kind, split }),
            1 => Just(BoardStep::Drop),
            4 => Just(BoardStep::Maintain),
        ]
        .boxed()
    }

    fn run(&mut self, game: &mut Game, step: BoardStep) {
        match step {
            BoardStep::Write { first, count, changes, ttl_ms } => {
                for position in first..first + count {
                    self.write(game, &self.players[position % PLAYERS].clone(), &changes, ttl_ms);
                }
            }
            BoardStep::Wait(ms) => game.wait(ms),
            BoardStep::Create { kind, split } => self.create(game, kind, split),
            BoardStep::Drop => {
                self.boards.pop();
                game.declare(|boards| drop(boards.pop()));
            }
            BoardStep::Maintain => {
                game.run(std::mem::take(&mut self.planned));
                self.planned = game.plan();
            }
        }
    }

    fn fill(&mut self, game: &mut Game) {
        self.run(game, BoardStep::Write { first: 0, count: 20, changes: vec![Change::Increment(3)], ttl_ms: None });
    }

    fn players(&self) -> Vec<String> {
        self.players.clone()
    }

    fn split_points(&self) -> Vec<Token> {
        (1_u64..12).map(|quarters| Token(quarters << 57)).collect()
    }

    fn forget(&mut self, game: &mut Game, player: usize) -> Vec<String> {
        let player = self.players[player].clone();
        self.erase(game, &player);
        vec![player]
    }

    fn prune(&mut self, game: &mut Game) {
        game.maintain_all();
    }

    fn check(&mut self, game: &Game) {
        self.checks += 1;
        let first = 3 * self.checks % (PLAYERS - 6);
        self.check_sample(game, &self.players[first..first + 6]);
    }

    fn finish(&mut self, game: &mut Game) {
        game.maintain_all();
        self.check(game);
        game.declare(Vec::clear);
    }
}

#[test]
fn leaderboards_match_a_sorted_oracle() {
    run_alone::<Boards>(tier::pick(24, 1_000), 32);
}

#[test]
fn a_deep_tree_grows_splits_and_shrinks_to_empty() {
    let mut game = new_game();
    let mut model = Boards::default();
    let players = players(1_500, 1);
    let sample: Vec<_> = players.iter().step_by(100).cloned().collect();
    model.create(&mut game, 1, None);
    for (number, player) in (0_i64..).zip(&players) {
        // Most scores are equal.
        model.write(&mut game, player, &[put(Kind::Int(if number % 5 == 0 { number } else { 7 }))], None);
        game.wait(u64::from(number % 50 == 0));
    }
    model.check_sample(&game, &sample);

    // The inner nodes have both kinds of separator. The byte after the index's prefix marks a node of the rank tree.
    let rows = formats::rows(game.engine()).into_iter();
    let nodes = rows.filter(|(family, key, _)| *family == Family::Producers && key[8] == 0x10 && key[26] == 2);
    let is_inner =
        |row: &[u8]| !galoo_proto::record::LeaderboardNode::decode(row).expect("decodes").children.is_empty();
    let inner = nodes.filter(|(_, _, row)| is_inner(row)).map(|(_, key, row)| hex::encode([key, row].concat()));
    expect_lines("leaderboard_nodes.txt", &inner.collect::<Vec<_>>());

    game.split(Token(1 << 58));
    model.check_sample(&game, &sample);
    game.maintain_all();
    model.check_sample(&game, &sample);
    for (number, player) in players.iter().enumerate() {
        model.write(&mut game, player, &[Change::Delete(0)], None);
        if number % 300 == 0 {
            model.check_sample(&game, &sample);
        }
    }
    assert!(game.index_rows().is_empty());
}

#[test]
fn erasure_removes_the_player_from_every_period() {
    let mut game = new_game();
    let mut model = Boards::default();
    let players = players(80, 1);
    model.create(&mut game, 0, None);
    model.create(&mut game, 7, None);
    for _ in 0..2 {
        game.wait(SEASON_MS);
        players.iter().for_each(|player| model.write(&mut game, player, &[Change::Increment(1)], Some(30)));
    }
    assert_eq!(entries_of_player(&game.views()[0], &players[0]).expect("reads").len(), 2);
    for player in &players {
        assert!(game.index_names(player));
        model.erase(&mut game, player);
        assert!(!game.index_names(player), "{player}");
    }
}

#[test]
fn a_backfill_is_never_read_in_part_and_misses_no_concurrent_write() {
    let (mut game, mut players) = (new_game(), players(3 * STEP_PLAYERS, 32));
    players.sort_by_key(|player| Token::of(player));
    let (early, new, late, deleted) = (&players[0], &players[20], &players[21], &players[22]);
    for player in players.iter().filter(|player| *player != new) {
        game.write(player, &[put(Kind::Int(100))], None);
    }
    game.declare(|boards| boards.push(definition(1, 2)));
    game.run(game.plan());
    assert!(matches!(game.scores(1), Err(Error::LeaderboardNotReady(_))));
    let outdated = game.plan();
    game.write(early, &[Change::Increment(3)], None);
    game.write(late, &[Change::Increment(2)], None);
    game.write(new, &[Change::Increment(101)], None);
    game.write(deleted, &[Change::Delete(0)], None);
    game.run(outdated);
    game.maintain_all();
    let scores = game.scores(1).expect("is ready");
    assert_eq!(scores.len(), players.len() - 1);
    let best = [(early, 103), (late, 102), (new, 101)].map(|(player, score)| (player.clone(), Kind::Int(score)));
    assert_eq!(scores[..3], best);
    assert!(scores[3..].iter().all(|(_, score)| *score == Kind::Int(100)));
}

#[test]
fn leaderboard_formats_match_their_golden_bytes() {
    use maintain_leaderboard::{Backfill, RemoveStale};
    let (mut game, players) = (new_game(), players(3, 1));
    let maintain = |game: &mut Game, id, step| {
        let outcome = game.apply(FIRST, Body::MaintainLeaderboard(MaintainLeaderboard { id, step: Some(step) }));
        assert!(matches!(outcome.result, Some(outcome::Result::Done(done)) if done.changed), "{outcome:?}");
    };
    game.write(&players[0], &[put(Kind::Int(7))], None);
    // The best score of all time, and the latest score of a season in ascending order.
    game.declare(|boards| boards.extend([definition(1, 0), definition(2, 10)]));
    for id in [1, 2] {
        let backfill = Backfill { from: 0, next: None, player_ids: vec![players[0].clone()] };
        maintain(&mut game, id, maintain_leaderboard::Step::Backfill(backfill));
    }
    game.wait(SEASON_MS);
    let period = game.now_ms() / SEASON_MS;
    game.write(&players[1], &[put(Kind::Float(2.5))], Some(5));
    game.write(&players[2], &[Change::Increment(-3)], Some(30));
    game.wait(10);
    let pruned = Some(TokenRange::FULL.into());
    let stale = RemoveStale { period, player_ids: vec![players[1].clone()], pruned, ..Default::default() };
    maintain(&mut game, 2, maintain_leaderboard::Step::RemoveStale(stale));
    maintain(&mut game, 2, maintain_leaderboard::Step::DropPeriodsBefore(period));
    expect_golden("leaderboards.txt", &game);
}

/// Compares a game's rows and commands with a golden file.
fn expect_golden(name: &str, game: &Game) {
    let rows = formats::rows(game.engine()).into_iter();
    let mut lines: Vec<_> = rows
        .map(|(family, key, value)| format!("{} {} {}", family.name(), hex::encode(key), hex::encode(value)))
        .collect();
    lines.extend(game.commands().iter().map(hex::encode));
    expect_lines(name, &lines);
}
