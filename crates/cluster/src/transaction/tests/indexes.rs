//! Indexes under interleaved coordinators, expiry, erasure, splits and background work. The oracle is the cells.

use galoo_proto::{
    command::BatchId,
    index::{Bound, CLAIMS_MAX, Column, Index, Indexes, QueryIndexRequest},
};
use galoo_storage::{
    engine::{Direction, Family},
    index::{claims, maintenance::Planner, query, ready_indexes},
    key::keyspace_range,
};
use proptest::prelude::*;

use super::*;

const PLAYERS: usize = 8;
/// The key tags of entries, origins, claims and pending claims.
const TAGS: [u8; 4] = [0x30, 0x31, 0x32, 0x33];

fn player(number: usize) -> String {
    format!("player{number}")
}

fn definitions() -> Vec<Index> {
    let index = |id: u64, name: &str, unique, columns: &[(&str, &str)]| {
        let column = |(family, qualifier): &(&str, &str)| Column {
            family: (*family).into(),
            qualifier: (*qualifier).into(),
            path: Vec::new(),
        };
        Index { id, name: name.into(), unique, columns: columns.iter().map(column).collect(), ..Index::default() }
    };
    vec![
        index(1, "name", true, &[("a", "name")]),
        index(2, "offer", false, &[("a", "item"), ("a", "price")]),
        index(3, "receipt", true, &[("r", "")]),
    ]
}

fn change(family: &str, qualifier: &str, change: Change) -> Mutation {
    Mutation { family: family.into(), qualifier: qualifier.into(), change: Some(change), ..Mutation::default() }
}

fn put(family: &str, qualifier: &str, value: i64) -> Mutation {
    change(family, qualifier, Change::Put(int(value)))
}

fn write(player_id: &str, mutations: Vec<Mutation>) -> PlayerWrite {
    PlayerWrite { player_id: player_id.into(), mutations, ..PlayerWrite::default() }
}

/// An entry as its values, player and qualifier.
type Row = (Vec<i64>, String, String);

fn number_of(cell: &galoo_proto::value::Cell) -> i64 {
    let Some(Kind::Int(number)) = cell.value.as_ref().and_then(|value| value.kind.as_ref()) else { panic!("{cell:?}") };
    *number
}

impl Game {
    fn declare(&mut self, indexes: Vec<Index>, revision: u64) {
        for shard in self.shards.keys().copied().collect::<Vec<_>>() {
            self.apply(shard, Body::DeclareIndexes(Indexes { indexes: indexes.clone(), revision }));
        }
    }

    fn with_indexes() -> Self {
        let mut game = Self::new();
        game.declare(definitions(), 3);
        game.maintain_all();
        game
    }

    fn transact(&mut self, writes: Vec<PlayerWrite>) -> Verdict {
        self.run(self.coordinator(plan(writes, None), 0))
    }

    /// Returns views that judge expiry at a time that no shard has passed.
    fn current_views(&self) -> Vec<View> {
        self.views().into_iter().map(|view| view.at(Hlc::from_millis(self.now_ms + 400))).collect()
    }

    /// Plans and performs one round of maintenance.
    fn maintain(&mut self, planners: &mut BTreeMap<ShardId, Planner>) {
        for view in self.views() {
            let view = view.at(Hlc::from_millis(self.now_ms));
            let planned = planners.entry(view.shard()).or_default().plan(&view, 3).unwrap();
            for step in planned.steps {
                self.apply(view.shard(), Body::MaintainIndex(step));
            }
            let mut run = |claims: Vec<_>| self.run(self.coordinator(Plan::of_claims(claims), 0));
            if !planned.claims.is_empty() && matches!(run(planned.claims.clone()), Verdict::Rejected(_)) {
                planned.claims.into_iter().for_each(|claim| drop(run(vec![claim])));
            }
        }
    }

    fn maintain_all(&mut self) {
        let mut planners = BTreeMap::new();
        for _ in 0..60 {
            self.now_ms += 4_000;
            self.maintain(&mut planners);
        }
    }

    fn forget(&mut self, player: &str) {
        let (shard, range) = self.map().find(Token::of(player));
        self.apply(
            shard,
            Body::ForgetPlayer(ForgetPlayer {
                range: Some(range.into()),
                player_id: player.into(),
                ..Default::default()
            }),
        );
    }

    fn split_at(&mut self, start: Token) {
        let (parent, range) = self.map().find(start);
        if range.start != start.0 {
            let child = ShardId(2 + self.shards.len() as u64);
            self.apply(parent, Body::Split(Split { shard: child.0, start: start.0, end: range.end, nodes: vec![1] }));
            let keyspace = keyspace_of_child(child);
            let opened = Shard::open(self.engine.clone(), self.files.clone(), keyspace, child, GameId(1), range);
            self.shards.insert(child, opened.unwrap());
        }
    }

    /// Returns the entries that an index must have, computed from the cells.
    fn expected(&self, index: &Index) -> Vec<Row> {
        let views = self.current_views();
        let mut rows = Vec::new();
        for player in (0..PLAYERS).map(player) {
            let view = views.iter().find(|view| view.range().contains(Token::of(&player))).unwrap();
            let cells = view.cells(&player, &Selection::Family(&index.columns[0].family).into()).unwrap();
            if index.is_per_cell() {
                rows.extend(cells.iter().map(|cell| (vec![number_of(cell)], player.clone(), cell.qualifier.clone())));
                continue;
            }
            let value = |column: &Column| cells.iter().find(|cell| cell.qualifier == column.qualifier).map(number_of);
            let values: Option<Vec<i64>> = index.columns.iter().map(value).collect();
            rows.extend(values.map(|values| (values, player.clone(), String::new())));
        }
        rows.sort();
        rows
    }

    /// Reads all pages of a query.
    fn query(&self, index: &Index, mut request: QueryIndexRequest) -> Vec<Row> {
        let mut rows = Vec::new();
        loop {
            let page = query::Selection::new(index, &request).unwrap().page(&self.current_views(), &request).unwrap();
            let entries = page.entries.into_iter();
            rows.extend(
                entries.map(|found| (found.cells.iter().map(number_of).collect(), found.player_id, found.qualifier)),
            );
            if page.cursor.is_empty() {
                return rows;
            }
            request.cursor = page.cursor;
        }
    }

    /// Checks that the ready indexes equal the cells, and that the holder of each unique value owns its claim (INV-X1).
    fn check_indexes(&self) {
        let views = self.current_views();
        for index in ready_indexes(&views).unwrap() {
            let mut expected = self.expected(&index);
            assert_eq!(self.query(&index, QueryIndexRequest { limit: 2, ..Default::default() }), expected);
            for (values, player, _) in expected.iter().filter(|_| index.unique) {
                assert_eq!(expected.iter().filter(|other| other.0 == *values).count(), 1, "{expected:?}");
                let request = QueryIndexRequest { equals: vec![int(values[0])], ..Default::default() };
                let selection = query::Selection::new(&index, &request).unwrap();
                let encoded = selection.unique_values().unwrap();
                let view = views.iter().find(|view| view.range().contains(claims::token(index.id, encoded))).unwrap();
                assert_eq!(&claims::ownership(view, index.id, encoded).unwrap().unwrap().owner, player);
            }
            expected.reverse();
            let descending = QueryIndexRequest { limit: 3, descending: true, ..Default::default() };
            assert_eq!(self.query(&index, descending), expected);
        }
    }

    /// Counts the stored rows with each of [`TAGS`].
    fn stored_rows(&self) -> [usize; 4] {
        let mut tags = Vec::new();
        for range in self.shards.values().map(|shard| keyspace_range(shard.keyspace())) {
            let mut rows = self.engine.rows(Family::Producers, &range.start..&range.end, Direction::Forward).unwrap();
            while let Some((key, _)) = rows.next().unwrap() {
                tags.push(key[8]);
            }
        }
        TAGS.map(|tag| tags.iter().filter(|other| **other == tag).count())
    }
}

#[test]
fn a_unique_value_has_one_holder_and_can_move_in_a_transaction() {
    let mut game = Game::with_indexes();
    let name = |number: usize, value| write(&player(number), vec![put("a", "name", value)]);
    assert!(matches!(game.transact(vec![name(0, 7), name(1, 8)]), Verdict::Committed(_)));

    for number in 1..PLAYERS {
        let planned = plan(vec![write("other", Vec::new()), name(number, 7)], None);
        let rejected = planned.rejection(rejection(game.run(game.coordinator(planned.clone(), 0))));
        assert_eq!((rejected.reason(), rejected.invariant.as_str()), (Reason::UniqueViolated, "name"));
        assert_eq!(rejected.write, Some(1));
    }
    assert_eq!(rejection(game.transact(vec![name(2, 9), name(3, 9)])).reason(), Reason::UniqueViolated);
    let twice = write(&player(2), vec![put("r", "x", 1), put("r", "y", 1)]);
    assert_eq!(rejection(game.transact(vec![twice])).reason(), Reason::UniqueViolated);

    assert!(matches!(game.transact(vec![name(0, 8), name(1, 7)]), Verdict::Committed(_)), "a swap");
    game.forget(&player(0));
    assert!(matches!(game.transact(vec![name(2, 8)]), Verdict::Committed(_)), "the value of an erased player");
    game.check_indexes();
    assert_eq!(game.expected(&definitions()[0]).len(), 2);

    let receipts = (0..=CLAIMS_MAX as i64).map(|number| put("r", &number.to_string(), number)).collect();
    assert_eq!(rejection(game.transact(vec![write(&player(3), receipts)])).limit, CLAIMS_MAX as u64);
    game.declare(Vec::new(), 4);
    assert_eq!(game.stored_rows(), [0; 4]);
}

#[test]
fn the_mutation_of_a_producer_applies_once_although_it_needs_a_transaction() {
    let mut game = Game::with_indexes();
    game.transact(vec![write(&player(1), vec![put("a", "name", 8)])]);
    let (shard, range) = game.map().find(Token::of(&player(0)));
    for (number, name) in [(0, 7), (1, 8)] {
        let mutate = MutatePlayer {
            range: Some(range.into()),
            batch: Some(BatchId { producer_id: "p".into(), number, registered_at: 1, ..BatchId::default() }),
            player_id: player(0),
            mutations: vec![put("a", "name", name), change("a", "logins", Change::Increment(1))],
            ..MutatePlayer::default()
        };
        let Some(outcome::Result::ClaimsNeeded(needed)) = game.apply(shard, Body::Mutate(mutate.clone())).result else {
            panic!("the mutation needs no claim")
        };

        // The second transaction stands for a delayed copy of the request.
        let planned = Plan::of_mutation(mutate.clone(), needed);
        let [first, second] = [0, 1].map(|home| game.run(game.coordinator(planned.clone(), home)));
        let retried = game.apply(shard, Body::Mutate(mutate)).result;
        match (first, second, retried) {
            (Verdict::Committed(first), Verdict::Committed(second), Some(outcome::Result::Mutated(retried))) => {
                assert_eq!((name, first.duplicate, second.duplicate, retried.duplicate), (7, false, true, true));
                assert_eq!([second.version, retried.version], [first.version; 2]);
                assert_eq!(planned.transacted(&second).results[0].values, retried.values);
                assert_eq!(retried.values, [int(7), int(1)]);
            }
            (Verdict::Rejected(_), Verdict::Rejected(_), Some(outcome::Result::Rejected(retried))) => {
                assert_eq!((name, retried.reason(), retried.write), (8, Reason::UniqueViolated, None));
            }
            other => panic!("{other:?}"),
        }
    }
    game.check_indexes();
}

#[test]
fn a_build_waits_until_duplicates_are_resolved() {
    let mut game = Game::new();
    let index = definitions().remove(0);
    game.transact((0..PLAYERS).map(|at| write(&player(at), vec![put("a", "name", at.max(1) as i64)])).collect());
    game.declare(vec![index.clone()], 1);
    game.maintain_all();
    assert_eq!(ready_indexes(&game.views()).unwrap(), []);
    let duplicates = claims::duplicates(&game.views(), &index).unwrap();
    let holders: Vec<_> = duplicates.into_iter().flat_map(|found| found.entries).map(|entry| entry.player_id).collect();
    assert_eq!(holders, [player(0), player(1)]);

    game.transact(vec![write(&player(0), vec![put("a", "name", 0)])]);
    game.maintain_all();
    assert_eq!(ready_indexes(&game.views()).unwrap(), [index]);
    game.check_indexes();
}

#[test]
fn a_build_notices_a_duplicate_that_it_indexes_between_a_prepare_and_its_resolution() {
    for is_takeover in [false, true] {
        let mut game = Game::new();
        let index = definitions().remove(2);
        let ann = game.ann.clone();
        let bob = game.bob.clone();
        game.transact(vec![write(&ann, vec![put("r", "x", 5)])]);
        game.declare(vec![index.clone()], 3);

        // Ann's shard does not know yet that she has the value. She either gets it again, or yields its claim to Bob.
        let again = write(&ann, vec![put("r", "y", 5)]);
        let (writes, rounds_before_commit) = if is_takeover {
            game.transact(vec![again]);
            game.transact(vec![write(&ann, vec![change("r", "y", Change::Delete(Null::Null.into()))])]);
            (vec![write(&bob, vec![put("r", "x", 5)])], 3)
        } else {
            (vec![write(&bob, Vec::new()), again], 2)
        };
        let mut coordinator = game.coordinator(plan(writes, None), 0);
        let commit = game.advance(&mut coordinator, rounds_before_commit);
        assert!(game.locks().iter().any(|lock| lock.token == Token::of(&ann).0));
        game.maintain(&mut BTreeMap::new());
        let responses = game.send(commit);
        assert!(matches!(game.resume(coordinator, responses), Verdict::Committed(_)));

        game.maintain_all();
        assert_eq!(ready_indexes(&game.views()).unwrap(), [], "takeover: {is_takeover}");
        assert_eq!(claims::duplicates(&game.views(), &index).unwrap().len(), 1);
    }
}

#[test]
fn bounds_apply_to_the_column_after_the_equal_ones() {
    let mut game = Game::with_indexes();
    let index = definitions().remove(1);
    let offer = |at: usize| vec![put("a", "item", at as i64 % 2), put("a", "price", at as i64 * 10)];
    game.transact((0..PLAYERS).map(|at| write(&player(at), offer(at))).collect());
    let bound = |value, exclusive| Some(Bound { value: Some(int(value)), exclusive });
    for (lower, upper, prices) in [
        (None, None, vec![10, 30, 50, 70]),
        (bound(30, false), None, vec![30, 50, 70]),
        (bound(30, true), bound(70, true), vec![50]),
        (None, bound(50, false), vec![10, 30, 50]),
        (bound(60, false), bound(20, false), vec![]),
    ] {
        let request = QueryIndexRequest { equals: vec![int(1)], lower, upper, limit: 1, ..Default::default() };
        assert_eq!(game.query(&index, request).iter().map(|row| row.0[1]).collect::<Vec<_>>(), prices);
    }

    let text = Some(Bound { value: Some(Value { kind: Some(Kind::String("a".into())) }), exclusive: false });
    for (request, message) in [
        (QueryIndexRequest { equals: vec![int(1); 3], ..Default::default() }, "constrains 3 columns"),
        (QueryIndexRequest { lower: bound(1, false), upper: text, ..Default::default() }, "different types"),
        (QueryIndexRequest { cursor: vec![1, 2, 3], ..Default::default() }, "does not belong"),
    ] {
        let error = query::Selection::new(&index, &request).unwrap_err().to_string();
        assert!(error.contains(message), "{error}");
    }
}

#[derive(Clone, Debug)]
enum Operation {
    Begin(Vec<PlayerWrite>),
    /// Advances one of the running coordinators by one round of commands.
    Advance(usize),
    Declare,
    Maintain,
    Wait(u64),
    Forget(usize),
    Split(u64),
    Check,
}

fn operation() -> impl Strategy<Value = Operation> {
    let cell = prop::sample::select(vec![("a", "name"), ("a", "item"), ("a", "price"), ("r", "x"), ("r", "y")]);
    let mutation = (cell, 0..10_u8, 0..5_i64).prop_map(|((family, qualifier), kind, value)| match kind {
        0 => change(family, qualifier, Change::Delete(Null::Null.into())),
        1 => change("", "", Change::DeleteRow(Null::Null.into())),
        2 => change(family, qualifier, Change::Increment(1)),
        3 | 4 => Mutation { ttl_ms: Some(1_500), ..put(family, qualifier, value) },
        _ => put(family, qualifier, value),
    });
    let player_write =
        (0..PLAYERS, prop::collection::vec(mutation, 1..4)).prop_map(|(at, all)| write(&player(at), all));
    prop_oneof![
        8 => prop::collection::vec(player_write, 1..3).prop_map(Operation::Begin),
        30 => (0..4_usize).prop_map(Operation::Advance),
        2 => Just(Operation::Declare),
        8 => Just(Operation::Maintain),
        2 => (0..3_000_u64).prop_map(Operation::Wait),
        1 => (0..PLAYERS).prop_map(Operation::Forget),
        1 => any::<u64>().prop_map(Operation::Split),
        2 => Just(Operation::Check),
    ]
}

fn run_operations(operations: Vec<Operation>) {
    let mut game = Game::new();
    let mut planners = BTreeMap::new();
    let mut running: Vec<(Coordinator, Vec<Response>)> = Vec::new();
    for operation in operations.into_iter().chain([Operation::Declare, Operation::Check]) {
        match operation {
            Operation::Begin(writes) => {
                game.now_ms += 1;
                running.push((game.coordinator(plan(writes, None), 0), Vec::new()));
            }
            Operation::Advance(_) if running.is_empty() => {}
            Operation::Advance(at) => {
                let at = at % running.len();
                let (coordinator, responses) = &mut running[at];
                match game.step(coordinator, &std::mem::take(responses)) {
                    Step::Send(requests) => *responses = game.send(requests),
                    Step::Blocked(_) | Step::Backoff => {}
                    Step::Done(_) => drop(running.remove(at)),
                }
            }
            Operation::Declare => game.declare(definitions(), 3),
            Operation::Maintain => game.maintain(&mut planners),
            Operation::Wait(ms) => game.now_ms += ms,
            Operation::Forget(at) => game.forget(&player(at)),
            Operation::Split(start) => game.split_at(Token(start)),
            Operation::Check => {
                for (coordinator, responses) in running.drain(..) {
                    game.resume(coordinator, responses);
                }
                game.check_indexes();
            }
        }
    }

    // Once the duplicates from before the indexes are gone, every index is ready and has only the rows that it needs.
    game.maintain_all();
    for index in definitions().iter().filter(|index| index.unique) {
        let rows = game.expected(index);
        rows.windows(2).filter(|pair| pair[0].0 == pair[1].0).for_each(|pair| game.forget(&pair[1].1));
    }
    game.maintain_all();
    assert_eq!(ready_indexes(&game.views()).unwrap(), definitions());
    game.check_indexes();
    let counts: Vec<usize> = definitions().iter().map(|index| game.expected(index).len()).collect();
    let entries: usize = counts.iter().sum();
    assert_eq!(game.stored_rows(), [entries, entries, counts[0] + counts[2], 0]);
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(galoo_harness::tier::pick(100, 5_000)))]

    #[test]
    fn indexes_equal_the_cells_and_no_unique_value_is_held_twice(
        operations in prop::collection::vec(operation(), 0..300),
    ) {
        run_operations(operations);
    }
}
