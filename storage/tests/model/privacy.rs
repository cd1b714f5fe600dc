//! Reading one player's rollup rows, and physically erasing a forgotten player.

use std::{fs, path::Path, slice};

use galoo_proto::{
    command::{Lock, PrepareTransaction, ResolveTransaction, TransactionId, TransactionPart},
    value::PlayerWrite,
};
use galoo_storage::{
    compaction::{clean, commit_clean, rewrite_rows},
    rollup::{
        Definition,
        aggregate::{cell::Value as Shown, overflow},
        maintain::materialize,
        read::{Parts, PlayerRows, RollupRow, RollupRows, Slice, cache::RollupCache},
    },
};

use super::*;

/// The ids of a rollup grouped by player and of one grouped by ranges with a limit of two groups.
const BY_PLAYER: u64 = 1;
const BOUND: u64 = 3;

fn everything(definition: &Arc<Definition>, tier: usize) -> Slice {
    Slice { definition: definition.clone(), tier, buckets_ms: i64::MIN..i64::MAX, parts: Parts::ALL }
}

fn seal(world: &mut World) {
    world.seal();
}

/// Bucket, groups and aggregates.
type Row = (i64, Vec<Shown<'static>>, Vec<Shown<'static>>);

fn row(definition: &Definition, row: &RollupRow<'_>) -> Row {
    let groups = row.groups().expect("reads").into_iter().map(Shown::into_owned).collect();
    let values = 0..definition.aggregates.len();
    let values = values.map(|position| row.value(position).expect("fits").into_owned()).collect();
    (row.bucket_ms().expect("reads"), groups, values)
}

/// Compares each player's rows with the full tables of the per-player rollup, and returns the total number of rows.
fn check_players(world: &World, definition: &Arc<Definition>) -> usize {
    let (view, mut count) = (world.view(), 0);
    for tier in 0..definition.tiers.len() {
        let slice = everything(definition, tier);
        let mut rows = RollupRows::open(slice::from_ref(&view), &slice, &RollupCache::default()).expect("opens");
        let mut all = Vec::new();
        while let Some(found) = rows.next().expect("reads") {
            all.push(row(definition, &found));
        }
        count += all.len();
        for player in ["p0", "p1", "p2", "p3", "nobody"] {
            let mut rows = PlayerRows::open(&view, &slice, player).expect("opens");
            let mut found = Vec::new();
            while let Some(stored) = rows.next().expect("reads") {
                found.push(row(definition, &stored));
            }
            let (expected, others) =
                all.into_iter().partition(|(_, groups, _)| groups[0] == Shown::Text(player.into()));
            assert_eq!(found, expected, "{player} in tier {tier}");
            all = others;
        }
        assert!(all.is_empty(), "rows of no known player: {all:?}");
    }
    count
}

/// A read of one player's rows matches the rollup's tables at every stage of materialization.
#[test]
fn a_players_rows_match_the_rollup_tables() {
    let dir = tempfile::tempdir().expect("directory");
    let memory = MemoryEngine::default();
    let mut world = World::new(dir.path(), Arc::new(memory.clone()), Some(memory));
    world.apply(Body::DefineRollup(rollups::definition(BY_PLAYER)));
    let live = rollups::Live::from([(BY_PLAYER, rollups::ModelScope::default())]);
    let definition = Arc::new(Definition::parse(&rollups::definition(BY_PLAYER)).expect("valid"));
    for batch in 0..3 {
        let events = (0..24u8).map(|at| event((at % 4, batch * 15 + i64::from(at), at % 5))).collect();
        world.apply(append(None, events));
        assert!(check_players(&world, &definition) > 0);
        seal(&mut world);
        if batch == 1 {
            world.build();
            rollups::materialize_all(&world.view(), &world.engine, &live);
        }
        check_players(&world, &definition);
    }
    let before = check_players(&world, &definition);
    world.apply(Body::DropBuckets(DropBuckets { rollup: BY_PLAYER, tier: 0, before_ms: 20 }));
    let after = check_players(&world, &definition);
    assert!(after < before, "{after} rows of {before}");
    forget(&mut world, &mut Model { events: vec![Event::default(); 72], ..Model::default() }, "p1");
    assert!(check_players(&world, &definition) < after);
}

/// The overflow count, which is read from one cell per bucket, matches the overflow rows and the counts that
/// materialization reports.
#[test]
fn events_beyond_the_group_limit_are_counted() {
    let dir = tempfile::tempdir().expect("directory");
    let mut world = World::new(dir.path(), Arc::new(MemoryEngine::default()), None);
    world.apply(Body::DefineRollup(rollups::definition(BOUND)));
    let definition = Arc::new(Definition::parse(&rollups::definition(BOUND)).expect("valid"));
    let mut reported = 0;
    for (from, is_beyond) in [(0, false), (14, true), (7, true)] {
        world.apply(append(None, (from..from + 14).map(|at| event((0, at, 1))).collect()));
        seal(&mut world);
        let view = world.view();
        let step = materialize::prepare_one(&view, &definition, Priority::Materialize, &StepLimits::default())
            .expect("prepares");
        let step = step.expect("a chunk");
        reported += step.other;
        assert!(materialize::commit(&world.engine, world.keyspace, step).expect("commits"));
        let (view, slice) = (world.view(), everything(&definition, definition.tiers.len() - 1));
        let mut rows = RollupRows::open(slice::from_ref(&view), &slice, &RollupCache::default()).expect("opens");
        let mut shown = 0;
        while let Some(found) = rows.next().expect("reads") {
            if let (true, Shown::Int(events)) = (found.is_other(), found.value(0).expect("fits")) {
                shown += events.cast_unsigned();
            }
        }
        assert_eq!((overflow::count(&view, &definition).expect("reads"), reported), (shown, shown));
        assert_eq!(shown > 0, is_beyond, "two ranges are kept of a bucket");
    }
}

/// Returns whether any SST file in `dir` contains `text`.
fn names(dir: &Path, text: &str) -> bool {
    let files = fs::read_dir(dir).expect("lists").map(|file| file.expect("lists").path());
    let mut rows = files.filter(|path| path.extension().is_some_and(|extension| extension == "sst"));
    rows.any(|path| fs::read(path).expect("reads").windows(text.len()).any(|window| window == text.as_bytes()))
}

/// Deleted rows stay in SST files until a compaction rewrites them. After an erasure completes, no file contains the
/// player's state, intents, events, rollup cells or erasure record.
#[test]
fn no_engine_file_contains_an_erased_players_id() {
    let dir = tempfile::tempdir().expect("directory");
    let rocks = dir.path().join("rocks");
    let engine = RocksEngine::open(&rocks, &rocks::Options::default()).expect("opens");
    let mut world = World::new(dir.path(), Arc::new(engine), None);
    let hero = "hero-to-forget";
    world.apply(Body::DefineRollup(rollups::definition(BY_PLAYER)));
    let put = |qualifier: &str, ttl_ms| Mutation {
        family: "s".to_owned(),
        qualifier: qualifier.to_owned(),
        change: Some(Change::Put(int(1))),
        ttl_ms,
        ..Mutation::default()
    };
    let (range, player_id) = (Some(TokenRange::FULL.into()), hero.to_owned());
    let mutations = vec![put("gold", None), put("level", None), put("short", Some(1))];
    let mutate = MutatePlayer { range, player_id: player_id.clone(), mutations, ..MutatePlayer::default() };
    world.apply(Body::Mutate(mutate));
    let of_hero = |at| Event { player_id: player_id.clone(), ..event((0, at, 1)) };
    world.apply(append(None, vec![of_hero(1), event((1, 2, 1)), of_hero(3)]));
    seal(&mut world);
    world.build();
    let live = rollups::Live::from([(BY_PLAYER, rollups::ModelScope::default())]);
    rollups::materialize_all(&world.view(), &world.engine, &live);
    world.engine.flush().expect("flushes");
    assert!(names(&rocks, hero));
    assert_eq!(world.view().count_events(hero).expect("reads"), 2);

    let id = Some(TransactionId { started: 1, ..Default::default() });
    let write = PlayerWrite { player_id: player_id.clone(), mutations: vec![put("gold", None)], ..Default::default() };
    let part = Some(TransactionPart { writes: vec![write], players: vec![0], ..Default::default() });
    let prepare = PrepareTransaction { range, lock: Some(Lock { id, ..Lock::default() }), part };
    assert!(matches!(world.apply(Body::PrepareTransaction(prepare)).result, Some(outcome::Result::Prepared(_))));
    world.engine.flush().expect("flushes");
    world.apply(Body::ResolveTransaction(ResolveTransaction { range, id, committed: None }));

    let forget = ForgetPlayer { range, player_id: player_id.clone(), ..Default::default() };
    match world.apply(Body::ForgetPlayer(forget)).result {
        Some(outcome::Result::PlayerForgotten(forgotten)) => assert_eq!(forgotten.cells, 2, "one has expired"),
        other => panic!("{other:?}"),
    }
    assert_eq!(world.view().count_events(hero).expect("reads"), 0);
    while merges::expire(&mut world) {}
    let view = world.view();
    let players = clean(&view).expect("reads");
    assert_eq!(players, [hero]);
    rewrite_rows(world.engine.as_ref(), &view, &players).expect("rewrites");
    assert!(commit_clean(&world.engine, &view, hero).expect("commits"));
    drop(view);
    world.engine.compact(Family::Meta, None).expect("compacts");
    // RocksDB deletes replaced files when it closes, at the latest.
    drop(world);
    assert!(!names(&rocks, hero));
}
