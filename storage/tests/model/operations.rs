//! Expiry options, merge patches, marks per invariant, row versions and pages of cells. The clock of a world advances by
//! one millisecond per command, from 1,000.

use galoo_proto::{
    command::{
        CommitTransaction, Committed, Lock, MoveGcTime, PrepareTransaction, Rejection, ResolveTransaction,
        TransactionId, TransactionPart, rejection::Reason,
    },
    value::{Invariant, Invariants, ListAppend, PlayerWrite, RowGuard},
};
use galoo_storage::view::PageBounds;

use super::{formats::expect_lines, *};

const PLAYER: &str = "p0";

fn new_world(dir: &Path) -> World {
    World::new(dir, Arc::new(MemoryEngine::default()), None)
}

fn json(text: &str) -> Value {
    Value { kind: Some(Kind::Json(text.to_owned())) }
}

fn of(qualifier: &str, change: Change) -> Mutation {
    Mutation { family: "s".into(), qualifier: qualifier.into(), change: Some(change), ..Mutation::default() }
}

fn until(expires_at_ms: u64, mutation: Mutation) -> Mutation {
    Mutation { expires_at_ms: Some(expires_at_ms), ..mutation }
}

fn keeping(mutation: Mutation) -> Mutation {
    Mutation { keep_expiry: true, ..mutation }
}

fn part(row_test: Option<Test>, mutations: Vec<Mutation>) -> Option<TransactionPart> {
    let preconditions = row_test.map(|test| Precondition { test: Some(test), ..Default::default() });
    let preconditions = preconditions.into_iter().collect();
    let write = PlayerWrite { player_id: PLAYER.into(), preconditions, mutations, ..Default::default() };
    Some(TransactionPart { writes: vec![write], players: vec![0], ..Default::default() })
}

fn transaction(row_test: Option<Test>, mutations: Vec<Mutation>) -> CommitTransaction {
    CommitTransaction { range: Some(TokenRange::FULL.into()), part: part(row_test, mutations), ..Default::default() }
}

fn rejection(outcome: Outcome) -> Option<Rejection> {
    match outcome.result {
        Some(outcome::Result::Committed(_)) => None,
        Some(outcome::Result::Rejected(rejection)) => Some(rejection),
        other => panic!("{other:?}"),
    }
}

fn commit(world: &mut World, transaction: CommitTransaction) -> Option<Rejection> {
    rejection(world.apply(Body::CommitTransaction(transaction)))
}

#[track_caller]
fn write(world: &mut World, mutations: Vec<Mutation>) {
    assert_eq!(commit(world, transaction(None, mutations)), None);
}

/// Advances the clock, so that the next command has the time `ms`.
fn wait_until(world: &mut World, ms: usize) {
    while 1_000 + world.log.len() < ms {
        world.apply(Body::Seal(Seal { chunk: 0 }));
    }
}

/// Returns a cell's value and its expiry time.
fn read(world: &World, qualifier: &str) -> Option<(Value, u64)> {
    let cell = world.view().cells(PLAYER, &Selection::Cell("s", qualifier).into()).expect("reads").pop()?;
    Some((cell.value?, cell.expires_ms))
}

fn row_version(world: &World) -> u64 {
    world.view().row_version(PLAYER).expect("reads").0
}

fn declare(world: &mut World, rules: &[(&str, &str)]) {
    let rule = |&(name, qualifier): &(&str, &str)| Invariant {
        name: name.into(),
        family: "s".into(),
        qualifier: qualifier.into(),
        floor: Some(0),
        conserved: true,
        ..Default::default()
    };
    let revision = world.log.len() as u64 + 1;
    world.apply(Body::DeclareInvariants(Invariants { invariants: rules.iter().map(rule).collect(), revision }));
}

#[test]
fn a_mutation_replaces_the_expiry_unless_it_keeps_it() {
    let dir = tempfile::tempdir().expect("directory");
    let mut world = new_world(dir.path());
    let add = || of("n", Change::Increment(1));
    for (mutations, expected) in [
        (vec![until(5_000, keeping(add()))], Some((1, 5_000))),
        (vec![until(6_000, keeping(add()))], Some((2, 5_000))),
        (vec![keeping(of("n", Change::Put(int(7))))], Some((7, 5_000))),
        (vec![add()], Some((8, 0))),
        (vec![until(6_000, keeping(add()))], Some((9, 0))),
        (vec![until(7_000, add()), keeping(add())], Some((11, 7_000))),
        (vec![of("n", Change::Delete(0)), keeping(add())], Some((1, 0))),
        (vec![until(900, add())], None),
    ] {
        write(&mut world, mutations.clone());
        assert_eq!(read(&world, "n"), expected.map(|(value, expires_ms)| (int(value), expires_ms)), "{mutations:?}");
    }
}

/// Prepares a write of each new kind, and commits it after the cells `early` and `save` have expired.
fn commit_across_an_expiry(world: &mut World) {
    write(
        world,
        vec![
            until(1_005, of("early", Change::Put(int(5)))),
            until(9_000, of("late", Change::Put(int(95)))),
            until(1_005, of("save", Change::Put(json(r#"{"a":1.50}"#)))),
        ],
    );
    let mutations = vec![
        keeping(of("early", Change::Increment(1))),
        keeping(Mutation { ceiling: Some(100), clamp: true, ..of("late", Change::Increment(10)) }),
        keeping(of("late", Change::Max(int(3)))),
        of("save", Change::MergePatch(json(r#"{"b":2}"#))),
        Mutation { ttl_ms: Some(50), ..of("new", Change::Min(int(4))) },
        keeping(of("new", Change::Increment(1))),
    ];
    let range = Some(TokenRange::FULL.into());
    let id = Some(TransactionId { started: 1, nonce: 1, epoch: 0 });
    let lock = Some(Lock { id, ..Default::default() });
    let outcome =
        world.apply(Body::PrepareTransaction(PrepareTransaction { range, lock, part: part(None, mutations) }));
    let Some(outcome::Result::Prepared(prepared)) = outcome.result else { panic!("{outcome:?}") };
    assert_eq!(prepared.results[0].computed, [6, 100, 100, 4, 5].map(int));

    wait_until(world, 1_010);
    let committed = Some(Committed { version: Hlc::from_millis(1_008).0, ..Default::default() });
    world.apply(Body::ResolveTransaction(ResolveTransaction { range, id, committed }));
}

#[test]
fn a_prepared_write_neither_revives_nor_misses_a_cell_that_expires_before_its_commit() {
    let dir = tempfile::tempdir().expect("directory");
    let mut world = new_world(dir.path());
    commit_across_an_expiry(&mut world);
    assert_eq!(read(&world, "early"), None);
    assert_eq!(read(&world, "late"), Some((int(100), 9_000)));
    assert_eq!(read(&world, "save"), Some((json(r#"{"a":1.50,"b":2}"#), 0)));
    assert_eq!(read(&world, "new"), Some((int(5), 1_058)));
}

#[test]
fn an_expiry_changes_the_version_of_its_row() {
    let dir = tempfile::tempdir().expect("directory");
    let mut world = new_world(dir.path());
    let put = |qualifier| of(qualifier, Change::Put(int(1)));
    write(&mut world, vec![put("gold"), until(1_003, put("boost")), until(1_020, put("ticket"))]);
    let written = row_version(&world);
    assert_eq!(written, Hlc::from_millis(1_000).0);
    let holds = |world: &mut World, test| commit(world, transaction(Some(test), Vec::new())).is_none();
    assert!(holds(&mut world, Test::Version(written)));

    wait_until(&mut world, 1_005);
    let expired = row_version(&world);
    // A rejected attempt must not make the next one pass, and neither must garbage collection.
    for _ in 0..2 {
        assert!(!holds(&mut world, Test::Version(written)));
        assert!(holds(&mut world, Test::Version(expired)));
        assert!(holds(&mut world, Test::LastWrite(written)));
        for (expires_ms, expected) in [(0, true), (1_020, true), (1_003, false)] {
            assert_eq!(holds(&mut world, Test::Guard(RowGuard { last_write: written, expires_ms })), expected);
        }
        world.apply(Body::MoveGcTime(MoveGcTime { to: Hlc::from_millis(1_004).0 }));
        world.engine.flush().expect("flushes");
        world.shard.persisted().expect("reads");
        world.engine.compact(Family::Cells, None).expect("compacts");
    }

    wait_until(&mut world, 1_021);
    assert!(!holds(&mut world, Test::Version(expired)));
    write(&mut world, vec![put("gold")]);
    assert_eq!(row_version(&world), Hlc::from_millis(1_022).0, "a write's version is that of its row");
}

#[test]
fn format_11_ignores_an_expiry_and_reports_the_new_value() {
    let dir = tempfile::tempdir().expect("directory");
    let mut world = new_world(dir.path());
    let mut index = 0;
    let mut apply = |world: &mut World, body| {
        index += 1;
        let command = Command { version: 11, hlc: Hlc::from_millis(index * 1_000).0, body: Some(body) };
        only_outcome(world.shard.apply(index, &[&command.encode_to_vec()]).expect("applies"))
    };
    let rule = Invariant { name: "r".into(), family: "s".into(), floor: Some(0), ..Default::default() };
    let boost = Mutation { ttl_ms: Some(10), ..of("boost", Change::Put(int(1))) };
    apply(&mut world, Body::CommitTransaction(transaction(None, vec![of("gold", Change::Put(int(900))), boost])));
    apply(&mut world, Body::DeclareInvariants(Invariants { invariants: vec![rule], revision: 1 }));
    assert_eq!(row_version(&world), Hlc::from_millis(1_000).0);

    let unchanged = Some(Test::Version(Hlc::from_millis(1_000).0));
    let overdraft = transaction(unchanged, vec![of("gold", Change::Increment(-5_000))]);
    let rejected = rejection(apply(&mut world, Body::CommitTransaction(overdraft))).expect("is rejected");
    assert_eq!((rejected.reason(), rejected.found_version), (Reason::InvariantViolated, 0));
    assert_eq!(rejected.found, Some(int(-4_100)));
}

#[test]
fn a_rejection_reports_the_value_that_the_cell_holds() {
    let dir = tempfile::tempdir().expect("directory");
    let mut world = new_world(dir.path());
    // A client that knows only floats has written the balance.
    let balance = Value { kind: Some(Kind::Float(900.0)) };
    write(&mut world, vec![of("gold", Change::Put(balance.clone()))]);
    declare(&mut world, &[("gold", "gold")]);
    let add = |by| of("gold", Change::Increment(by));
    for (mutations, reason) in [
        (vec![add(-5_000)], Reason::InvariantViolated),
        (vec![add(-800), Mutation { floor: Some(0), ..add(-200) }], Reason::CellConflict),
    ] {
        let rejected = commit(&mut world, transaction(None, mutations)).expect("is rejected");
        assert_eq!((rejected.reason(), rejected.found_version), (reason, Hlc::from_millis(1_000).0));
        assert_eq!(rejected.found.as_ref(), Some(&balance));
    }
    write(&mut world, vec![add(0)]);
    write(&mut world, vec![of("gold", Change::Put(balance))]);
}

/// Adds `gold` and `items` in a transaction that is a source of items and a sink of gold.
fn purchase(world: &mut World, gold: i64, items: i64) -> Option<String> {
    let mutations = vec![of("gold", Change::Increment(gold)), of("sword", Change::Increment(items))];
    let marked =
        CommitTransaction { sources: vec!["items".into()], sinks: vec!["gold".into()], ..transaction(None, mutations) };
    commit(world, marked).map(|rejected| rejected.invariant)
}

#[test]
fn a_mark_applies_to_one_invariant_and_one_direction() {
    let dir = tempfile::tempdir().expect("directory");
    let mut world = new_world(dir.path());
    write(&mut world, vec![of("gold", Change::Put(int(100)))]);
    declare(&mut world, &[("gold", "gold"), ("items", "sword")]);
    assert_eq!(purchase(&mut world, -30, 1), None);
    assert_eq!(purchase(&mut world, 30, 1).as_deref(), Some("gold"));
    assert_eq!(purchase(&mut world, -30, -1).as_deref(), Some("items"));
    declare(&mut world, &[("gold", "gold"), ("items", "sword"), ("wallet", "")]);
    assert_eq!(purchase(&mut world, -30, 0).as_deref(), Some("wallet"));
}

#[test]
fn pages_cover_the_live_cells_in_both_directions() {
    let dir = tempfile::tempdir().expect("directory");
    let mut world = new_world(dir.path());
    let put = |qualifier| of(qualifier, Change::Put(int(1)));
    write(&mut world, ["a", "a\0", "b", "c", "d", "e", "f"].map(put).into());
    write(&mut world, vec![of("b", Change::Delete(0)), until(1_002, put("f"))]);
    wait_until(&mut world, 1_003);
    let view = world.view();
    for selection in [Selection::Row, Selection::Prefix("s", "a"), Selection::Range("s", "a\0".."e")] {
        let query = galoo_storage::view::CellQuery::from(selection);
        for (direction, cells_max, bytes_max) in [
            (Direction::Forward, 1, usize::MAX),
            (Direction::Forward, 2, usize::MAX),
            (Direction::Backward, 2, usize::MAX),
            (Direction::Backward, 1, 0),
        ] {
            let mut expected = view.cells(PLAYER, &query).expect("reads");
            if direction == Direction::Backward {
                expected.reverse();
            }
            let mut after = None;
            for (index, chunk) in expected.chunks(cells_max).enumerate() {
                // Without space for a second cell, the size alone must end the page.
                let limit = if bytes_max == 0 { usize::MAX } else { cells_max };
                let bounds = PageBounds { after, direction, cells_max: limit, bytes_max };
                let has_more = (index + 1) * cells_max < expected.len();
                assert_eq!(view.cell_page(PLAYER, &query, &bounds).expect("reads"), (chunk.to_vec(), has_more));
                after = chunk.last().map(|last| (last.family.as_str(), last.qualifier.as_str()));
            }
            assert!(after.is_some(), "{query:?} selects nothing");
        }
    }
}

#[test]
fn operation_formats_match_their_golden_bytes() {
    let dir = tempfile::tempdir().expect("directory");
    let mut world = new_world(dir.path());
    commit_across_an_expiry(&mut world);
    declare(&mut world, &[("gold", "gold"), ("items", "sword")]);
    assert_eq!(purchase(&mut world, 0, 1), None);
    assert_eq!(purchase(&mut world, -1, 1).as_deref(), Some("gold"));
    assert!(commit(&mut world, transaction(Some(Test::LastWrite(1)), Vec::new())).is_some());

    let rows = formats::rows(world.engine.as_ref()).into_iter();
    let mut lines: Vec<_> = rows
        .map(|(family, key, value)| format!("{} {} {}", family.name(), hex::encode(key), hex::encode(value)))
        .collect();
    let applied = world.log.iter().zip(&world.outcomes);
    lines.extend(
        applied.map(|(command, outcome)| format!("{} {}", hex::encode(command), hex::encode(outcome.encode_to_vec()))),
    );
    expect_lines("operations.txt", &lines);
}

#[test]
fn the_outcome_of_a_key_keeps_a_long_list() {
    let line = "x".repeat(2_000);
    let list = json(&format!("[\"{line}\"]"));
    for version in [13, 14] {
        let dir = tempfile::tempdir().expect("directory");
        let mut world = new_world(dir.path());
        let append = ListAppend { value: Some(Value { kind: Some(Kind::String(line.clone())) }), elements_max: 0 };
        let mut keyed = transaction(None, vec![of("chat", Change::Append(append))]);
        keyed.part.as_mut().expect("a part").idempotency = Some(galoo_proto::command::Idempotency::default());
        for index in [1, 2] {
            let body = Some(Body::CommitTransaction(keyed.clone()));
            let command = Command { version, hlc: Hlc::from_millis(index * 1_000).0, body };
            let applied = only_outcome(world.shard.apply(index, &[&command.encode_to_vec()]).expect("applies"));
            let Some(outcome::Result::Committed(committed)) = applied.result else { panic!("{applied:?}") };
            assert_eq!((committed.duplicate, &committed.results[0].computed[0]), (index == 2, &list));
        }
    }
}
