//! Retention and player erasure. Affected events become unreadable immediately and are later removed from files.
//! Rollups count them according to their erasure policy.

use std::ops::ControlFlow;

use galoo_proto::rollup::Rollup;
use galoo_storage::{
    compaction::materialized_seq,
    rollup::maintain::{materialize, materialize::StepLimits},
};

use super::*;

/// Creates a world with two rollups and one segment per batch. Nothing is materialized yet.
fn world(dir: &std::path::Path, batches: &[Vec<Event>]) -> (World, Model) {
    let memory = MemoryEngine::default();
    let mut world = World::new(dir, Arc::new(memory.clone()), Some(memory));
    let live = rollups::Live::from([(1, Default::default()), (2, Default::default())]);
    live.keys().for_each(|id| drop(world.apply(Body::DefineRollup(rollups::definition(*id)))));
    let mut model = Model { rollups: live, defined: 2, ..Model::default() };
    for batch in batches {
        model.events.extend(batch.clone());
        world.apply(append(None, batch.clone()));
        world.seal();
        world.build();
    }
    check(&world, &model);
    (world, model)
}

/// Returns the concatenated bytes of all segment files.
fn stored_bytes(world: &World) -> Vec<u8> {
    let segments = merges::segments(world);
    let live = segments.iter().filter(|segment| segment.rows > 0);
    let path = |id| world.files.path(world.keyspace, galoo_proto::SegmentId(id));
    live.flat_map(|segment| std::fs::read(path(segment.id)).expect("reads")).collect()
}

fn contains(bytes: &[u8], text: &str) -> bool {
    bytes.windows(text.len()).any(|window| window == text.as_bytes())
}

#[test]
fn retention_waits_for_rollup_materialization() {
    let dir = tempfile::tempdir().expect("directory");
    let batches: Vec<_> =
        (0..3i64).map(|batch| (0..8u8).map(|i| event((i % 4, batch * 10 + 3, i % 6))).collect()).collect();
    let (mut world, mut model) = world(dir.path(), &batches);
    world.apply(Body::DropEventsBefore(DropEventsBefore { time_ms: 20 }));
    model.from_ms = 20;
    check(&world, &model);
    assert!(!merges::expire(&mut world), "rollups lack it");
    // A rollup that is created now never counts the dropped events.
    define(&mut world, &mut model, 3);
    check(&world, &model);
    while materialized_seq(&world.view()).expect("reads") < 24 {
        rollups::materialize_all(&world.view(), &world.engine, &model.rollups);
        check(&world, &model);
    }
    assert!(merges::expire(&mut world) && !merges::expire(&mut world));
    let segments = merges::segments(&world);
    assert_eq!(segments.iter().map(|segment| (segment.rows, segment.gone)).collect::<Vec<_>>(), [(0, 16), (8, 0)]);
    // The merged cells in the read cache were computed from events that have now been removed.
    check(&world, &model);
    world.crash();
    check(&world, &model);
}

/// Expired events are removed by a merge, or by rewriting a segment in which half of the events have expired.
#[test]
fn retention_rewrites_partly_expired_segments() {
    let dir = tempfile::tempdir().expect("directory");
    let batch = |from: i64| -> Vec<Event> { (0..10).map(|at| event((at as u8 % 4, from + at, 1))).collect() };
    let (mut world, mut model) = world(dir.path(), &[batch(0), batch(100)]);
    while materialized_seq(&world.view()).expect("reads") < 20 {
        rollups::materialize_all(&world.view(), &world.engine, &model.rollups);
    }
    let drop_before = |world: &mut World, model: &mut Model, time_ms| {
        world.apply(Body::DropEventsBefore(DropEventsBefore { time_ms }));
        model.from_ms = time_ms;
        check(world, model);
    };
    drop_before(&mut world, &mut model, 3);
    assert!(!merges::expire(&mut world), "too little of it");
    drop_before(&mut world, &mut model, 6);
    assert!(merges::expire(&mut world) && !merges::expire(&mut world));
    check(&world, &model);
    let rows =
        |world: &World| merges::segments(world).iter().map(|segment| (segment.rows, segment.gone)).collect::<Vec<_>>();
    assert_eq!(rows(&world), [(4, 6), (10, 0)]);
    drop_before(&mut world, &mut model, 8);
    let all = merges::segments(&world);
    assert!(merges::merge(&mut world, &all));
    assert_eq!(rows(&world), [(12, 8)]);
    check(&world, &model);
}

/// A forgotten player's data is immediately unreadable, regardless of later writes. Once the segments are rewritten, no
/// file contains the player id and the erasure record is removed.
#[test]
fn an_erased_player_is_purged_from_every_file() {
    let dir = tempfile::tempdir().expect("directory");
    let of = |player: &str, at: i64| Event { player_id: player.to_owned(), ..event((0, at, 1)) };
    let batches =
        [vec![of("p1", 1), of("hero-to-forget", 2)], vec![of("hero-to-forget", 3), of("p2", 4)], vec![of("p3", 5)]];
    let (mut world, mut model) = world(dir.path(), &batches);
    let hero = "hero-to-forget";
    let put = |world: &mut World, value: i64| {
        let change = Some(Change::Put(int(value)));
        let mutation = Mutation { family: "s".into(), qualifier: "gold".into(), change, ..Mutation::default() };
        let (range, player_id) = (Some(TokenRange::FULL.into()), hero.to_owned());
        world.apply(Body::Mutate(MutatePlayer { range, player_id, mutations: vec![mutation], ..Default::default() }));
    };
    put(&mut world, 7);
    put(&mut world, 8);
    let cells = |world: &World| world.view().cells(hero, &Selection::Row.into()).expect("reads");
    assert_eq!(cells(&world).len(), 1);
    rollups::materialize_all(&world.view(), &world.engine, &model.rollups);
    let definitions =
        [1, 2].map(|id| galoo_storage::rollup::Definition::parse(&rollups::definition(id)).expect("valid"));
    let names_players = |id| definitions.iter().any(|definition| definition.id == id && definition.groups_by_player());
    let mut stale = Vec::new();
    materialize::prepare(&world.view(), &definitions, Priority::Erase, &StepLimits::default(), &mut |id, step| {
        stale.push((names_players(id), step.expect("prepares")));
        ControlFlow::Continue(())
    });
    assert_eq!(stale.len(), 2);
    forget(&mut world, &mut model, hero);
    assert_eq!(cells(&world), vec![]);
    check(&world, &model);
    for (names_players, step) in stale {
        let committed = materialize::commit(&world.engine, world.keyspace, step).expect("reads");
        assert!(committed != names_players, "cells that were worked out before would name the player again");
    }
    // New writes under the same id belong to a new player.
    model.events.push(of(hero, 6));
    world.apply(append(None, vec![of(hero, 6)]));
    put(&mut world, 1);
    assert_eq!(cells(&world).len(), 1);
    check(&world, &model);
    define(&mut world, &mut model, 0);
    check(&world, &model);

    assert!(!merges::expire(&mut world), "rollups lack it");
    assert!(contains(&stored_bytes(&world), hero));
    while materialized_seq(&world.view()).expect("reads") < 5 {
        rollups::materialize_all(&world.view(), &world.engine, &model.rollups);
        check(&world, &model);
    }
    assert_eq!(merges::clean_up(&world), 0, "files hold it");
    let mut written = 0;
    while merges::expire(&mut world) {
        written += 1;
        check(&world, &model);
    }
    assert_eq!(written, 2, "only segments that may contain the player are rewritten");
    assert!(!contains(&stored_bytes(&world), hero));
    assert_eq!(merges::clean_up(&world), 1);
    assert!(world.view().erasures().expect("reads").is_empty());
    check(&world, &model);
    world.flush();
    world.crash();
    check(&world, &model);
    assert_eq!(cells(&world).len(), 1);
}

/// The cached cells lag a few events behind the stored cells, and those events are removed before the next read.
#[test]
fn cached_cells_include_events_dropped_after_their_watermark() {
    let dir = tempfile::tempdir().expect("directory");
    let (mut world, mut model) = world(dir.path(), &[(0..40).map(|at| event((at as u8 % 4, 100 + at, 1))).collect()]);
    rollups::materialize_all(&world.view(), &world.engine, &model.rollups);
    check(&world, &model);
    let few: Vec<_> = (0..3).map(|at| event((at as u8, at, 1))).collect();
    model.events.extend(few.clone());
    world.apply(append(None, few));
    world.seal();
    rollups::materialize_all(&world.view(), &world.engine, &model.rollups);
    world.apply(Body::DropEventsBefore(DropEventsBefore { time_ms: 50 }));
    model.from_ms = 50;
    assert!(merges::expire(&mut world));
    check(&world, &model);
}

/// Rollups with an erasure policy apply pending erasures in steps, and resume after a crash between steps. The events
/// that they need are retained until then. Afterwards, nothing of the player remains.
#[test]
fn retention_waits_for_pending_rollup_erasures() {
    let dir = tempfile::tempdir().expect("directory");
    let batch = |from: i64| (0..30).map(|at| event((at as u8 % 3, from + at, 1 + at as u8 % 2))).collect();
    let (mut world, mut model) = world(dir.path(), &[batch(0), batch(30), batch(90)]);
    (4..8).for_each(|kind| define(&mut world, &mut model, kind));
    let materialize_step = |world: &World, model: &Model| {
        rollups::materialize_all(&world.view(), &world.engine, &model.rollups);
        check(world, model);
    };
    (0..3).for_each(|_| materialize_step(&world, &model));
    assert_eq!(materialized_seq(&world.view()).expect("reads"), 90);
    // Buckets are at most 60 ms wide, so any bucket that starts before 60 ms may have lost events.
    world.apply(Body::DropEventsBefore(DropEventsBefore { time_ms: 35 }));
    model.from_ms = 35;
    check(&world, &model);
    forget(&mut world, &mut model, "p1");
    world.apply(append(None, vec![event((1, 95, 1))]));
    model.events.push(event((1, 95, 1)));
    check(&world, &model);
    forget(&mut world, &mut model, "p2");
    check(&world, &model);
    assert_eq!(materialized_seq(&world.view()).expect("reads"), 0);
    assert!(!merges::expire(&mut world), "events are needed to take the players out");
    world.flush();
    let mut pieces = 0;
    while materialized_seq(&world.view()).expect("reads") == 0 {
        materialize_step(&world, &model);
        pieces += 1;
        if pieces % 2 == 0 {
            world.crash();
            check(&world, &model);
            // Unflushed erasure steps are repeated.
            materialize_step(&world, &model);
            world.flush();
        }
        assert!(pieces < 100);
    }
    assert!(pieces > 2, "{pieces}");
    assert_eq!(merges::clean_up(&world), 0, "files hold them");
    assert!(contains(&stored_bytes(&world), "p2"));
    world.seal();
    world.build();
    (0..2).for_each(|_| materialize_step(&world, &model));
    while merges::expire(&mut world) {
        check(&world, &model);
    }
    assert!(!contains(&stored_bytes(&world), "p2"));
    assert_eq!(merges::clean_up(&world), 2);
    check(&world, &model);
    world.crash();
    check(&world, &model);
}

/// A backlog of erasures, or repeated erasures of one player, does not block the materialization of new events.
/// Erasures with nothing to subtract are applied together.
#[test]
fn materialization_continues_during_an_erasure_backlog() {
    let dir = tempfile::tempdir().expect("directory");
    let (mut world, mut model) = world(dir.path(), &[(0..30).map(|at| event((at as u8 % 3, at, 1))).collect()]);
    (4..8).for_each(|kind| define(&mut world, &mut model, kind));
    let materialize_step = |world: &World, model: &Model, first: Priority| {
        rollups::materialize_steps(
            &world.view(),
            &world.engine,
            &model.rollups,
            first,
            &StepLimits { cells: 1, bytes: 1 << 20, ..StepLimits::default() },
        );
        check(world, model);
    };
    (0..2).for_each(|_| materialize_step(&world, &model, Priority::Materialize));
    let progress = |world: &World| {
        let (view, rollups) = (world.view(), world.view().rollups().expect("reads"));
        let watermark =
            |id| galoo_storage::rollup::maintain::watermark::of(&view, galoo_proto::RollupId(id)).expect("reads");
        let watermarks = rollups.iter().map(|rollup| watermark(rollup.id));
        watermarks.map(|watermark| (watermark.seq, watermark.erased_hlc)).collect::<Vec<_>>()
    };
    (0..3).for_each(|player| forget(&mut world, &mut model, &format!("p{player}")));
    (0..50).for_each(|player| forget(&mut world, &mut model, &format!("nobody{player}")));
    let batch: Vec<_> = (0..9).map(|at| event((at as u8 % 3, 40 + at, 1))).collect();
    model.events.extend(batch.clone());
    world.apply(append(None, batch));
    world.seal();
    materialize_step(&world, &model, Priority::Materialize);
    assert!(progress(&world).iter().all(|(seq, _)| *seq == 39), "{:?}", progress(&world));
    assert_eq!(materialized_seq(&world.view()).expect("reads"), 0, "the players are in it");
    let mut passes = 0;
    while materialized_seq(&world.view()).expect("reads") == 0 {
        materialize_step(&world, &model, Priority::Erase);
        passes += 1;
    }
    assert_eq!(passes, 30, "a step for each of the thirty events, and none for the fifty players without events");

    // Repeated erasures must all succeed. Each replica removes the erasure record independently, so no outcome may
    // depend on its content.
    for _ in 0..100 {
        forget(&mut world, &mut model, "p0");
    }
    assert!(world.view().erasures().expect("reads").times("p0") >= 100);
    check(&world, &model);
}

/// `DropBuckets` deletes a tier's cells immediately, except for per-player cells, which are swept a few players at a
/// time. Late events do not recreate dropped buckets, and other tiers are unaffected.
#[test]
fn dropped_buckets_of_a_tier_are_never_recreated() {
    let dir = tempfile::tempdir().expect("directory");
    let batch = |from: i64| (0..40).map(|at| event((at as u8 % 4, from + at, at as u8 % 6))).collect();
    let (mut world, mut model) = world(dir.path(), &[batch(0), batch(20)]);
    let materialize_step = |world: &World, model: &Model| {
        rollups::materialize_all(&world.view(), &world.engine, &model.rollups);
        check(world, model);
    };
    (0..2).for_each(|_| materialize_step(&world, &model));
    let drop_buckets = |world: &mut World, model: &mut Model, rollup: u64, tier: u32, before_ms: i64| {
        let outcome = world.apply(Body::DropBuckets(DropBuckets { rollup, tier, before_ms }));
        let changed = Some(outcome::Result::RollupChanged(RollupChanged { changed: true }));
        assert_eq!(outcome.result, changed);
        let width = rollups::definition(rollup).tiers[tier as usize].bucket_ms;
        let counts = model.rollups.get_mut(&rollup).expect("is there");
        counts.retained_from[tier as usize] = Some(before_ms / width * width);
        check(world, model);
    };
    let (older, before) = (world.view(), model.clone());
    drop_buckets(&mut world, &mut model, 2, 1, 25);
    rollups::check(&[older], &before.rollups, &before.events, &before.forgotten, &world.caches);
    drop_buckets(&mut world, &mut model, 1, 0, 31);
    let holds = |world: &World, model: &Model| [1, 2].map(|id| rollups::holds_dropped(world, id, &model.rollups[&id]));
    assert_eq!(holds(&world, &model), [true, false], "cells of players are swept");
    materialize_step(&world, &model);
    // The cutoff advances during a sweep.
    drop_buckets(&mut world, &mut model, 1, 0, 41);
    let mut passes = 1;
    while holds(&world, &model)[0] {
        materialize_step(&world, &model);
        passes += 1;
        assert!(passes < 20);
    }
    assert!(passes > 2, "{passes}");
    // Late events for a dropped bucket.
    model.events.extend(batch(5));
    world.apply(append(None, batch(5)));
    check(&world, &model);
    world.seal();
    (0..2).for_each(|_| materialize_step(&world, &model));
    assert_eq!(materialized_seq(&world.view()).expect("reads"), 120);
    assert_eq!(holds(&world, &model), [false, false]);
    let again = Body::DropBuckets(DropBuckets { rollup: 2, tier: 1, before_ms: 24 });
    let unchanged = Some(outcome::Result::RollupChanged(RollupChanged { changed: false }));
    assert_eq!(world.apply(again).result, unchanged, "never back");
    world.crash();
    check(&world, &model);
}

/// The leader drops buckets in steps, and only while a tier has expired buckets. A new rollup starts at its retention
/// cutoff.
#[test]
fn tier_cutoffs_trail_the_clock_by_their_retention() {
    let dir = tempfile::tempdir().expect("directory");
    let (mut world, mut model) = world(dir.path(), &[(0..30).map(|at| event((0, at * 1_000, 1))).collect()]);
    let mut rollup = rollups::definition(10);
    rollup.tiers.iter_mut().zip([10_000, 0, 100_000]).for_each(|(tier, retention_ms)| tier.retention_ms = retention_ms);
    world.apply(Body::DefineRollup(rollup.clone()));
    let view = world.view();
    let from_ms: Vec<_> = view.rollups().expect("reads")[2].tiers.iter().map(|tier| tier.from_ms).collect();
    assert_eq!(from_ms, [None; 4], "the shard's time is about a second");
    model.rollups.insert(10, Default::default());
    let drops = |world: &World, now_ms: u64| {
        let drops = galoo_storage::rollup::maintain::expiry::expired_buckets(&world.view(), Hlc::from_millis(now_ms))
            .expect("reads");
        drops.iter().map(|drop| (drop.rollup, drop.tier, drop.before_ms)).collect::<Vec<_>>()
    };
    assert_eq!(drops(&world, 20_000), [], "nothing is covered yet");
    rollups::materialize_all(&world.view(), &world.engine, &model.rollups);
    assert_eq!(drops(&world, 9_999), []);
    assert_eq!(drops(&world, 20_004), [(10, 0, 10_000)]);
    assert_eq!(drops(&world, 120_000), [(10, 0, 110_000), (10, 2, 20_000)]);
    world.apply(Body::DropBuckets(DropBuckets { rollup: 10, tier: 0, before_ms: 10_000 }));
    model.rollups.get_mut(&10).expect("is there").retained_from[0] = Some(10_000);
    check(&world, &model);
    assert_eq!(drops(&world, 20_995), [], "less than a step");
    assert_eq!(drops(&world, 21_000), [(10, 0, 11_000)]);
    world.apply(Body::DropBuckets(DropBuckets { rollup: 10, tier: 0, before_ms: 50_000 }));
    assert_eq!(drops(&world, 70_000), [], "no bucket is left");
    // Defines the rollup at a later shard time.
    let hlc = Hlc::from_millis(30_000).0;
    let command = Command { version: 1, hlc, body: Some(Body::DefineRollup(Rollup { id: 18, ..rollup })) };
    world.shard.apply(world.log.len() as u64 + 1, &[&command.encode_to_vec()]).expect("applies");
    let rollups = world.view().rollups().expect("reads");
    let from_ms: Vec<_> = rollups.last().expect("some").tiers.iter().map(|tier| tier.from_ms).collect();
    assert_eq!(from_ms, [Some(20_000), None, None, None]);
}

/// Commands that follow `ForgetPlayer` in the same entry do not see the erased state.
#[test]
fn the_next_command_does_not_see_erased_state() {
    let dir = tempfile::tempdir().expect("directory");
    let mut world = World::new(dir.path(), Arc::new(MemoryEngine::default()), None);
    let range = Some(TokenRange::FULL.into());
    let add = || {
        let mutation = Mutation {
            family: "s".into(),
            qualifier: "gold".into(),
            change: Some(Change::Increment(5)),
            ..Mutation::default()
        };
        let player_id = "p1".to_owned();
        Body::Mutate(MutatePlayer { range, player_id, mutations: vec![mutation], ..Default::default() })
    };
    let forget = Body::ForgetPlayer(ForgetPlayer { range, player_id: "p1".into(), ..Default::default() });
    let commands =
        [add(), add(), forget, add()].map(|body| Command { version: 1, hlc: 0, body: Some(body) }.encode_to_vec());
    let commands: Vec<_> = commands.iter().map(Vec::as_slice).collect();
    let outcomes = world.shard.apply(1, &commands).expect("applies");
    let values = |outcome: &Outcome| match &outcome.result {
        Some(outcome::Result::Mutated(mutated)) => mutated.values.clone(),
        other => panic!("{other:?}"),
    };
    assert_eq!((values(&outcomes[1]), values(&outcomes[3])), (vec![int(10)], vec![int(5)]));
    let cells = world.view().cells("p1", &Selection::Row.into()).expect("reads");
    assert_eq!(cells.iter().map(|cell| cell.value.clone()).collect::<Vec<_>>(), [Some(int(5))]);
}
