//! A segment merge preserves content, and its input files remain as long as a view or a crash recovery can need them.

use arrow::{array::AsArray, datatypes::Int64Type};
use galoo_proto::{command::Seal, record, value::Event};
use galoo_storage::{
    compaction::{
        ExpiryAction, MergeMode, Policy, choose_erasure, choose_expired, choose_merge, clean, commit_clean,
        commit_drop, commit_merge, materialized_seq, merge_segments, retain_filter,
    },
    rollup::{Definition, maintain::materialize},
    scan::{Condition, Step, Test},
    segment::RetainFilter,
};

use super::*;

/// A shard's segments, in order of seq.
pub(super) fn segments(world: &World) -> Vec<record::Segment> {
    segments_in(&world.view())
}

pub(super) fn segments_in(view: &View) -> Vec<record::Segment> {
    let segments = view.sources().expect("reads").iter().filter_map(|source| match source {
        Source::Segment(segment) => Some(record::Segment::clone(segment)),
        Source::Chunk(_) => None,
    });
    segments.collect()
}

/// Merges segments, omitting unreadable events that no rollup still needs. Returns whether the merge was committed.
pub(super) fn merge(world: &mut World, segments: &[record::Segment]) -> bool {
    let through = segments.last().map_or(0, |last| last.last_seq);
    let retain_filter = retain_filter(&world.view(), Seq(through)).expect("reads");
    let merged =
        merge_segments(&world.files, SHARD, world.keyspace, segments, world.layout(), &retain_filter, &mut |_| {
            Step::Continue
        })
        .expect("merges");
    let merged = merged.expect("is not cancelled");
    let committed = commit_merge(&world.engine, world.keyspace, segments, &merged).expect("commits");
    if committed {
        world.retired.add(world.engine.as_ref(), world.keyspace, segments, std::time::Instant::now());
    }
    committed
}

/// Runs one step of removing expired or erased events. Returns `false` if there was nothing to do.
pub(super) fn expire(world: &mut World) -> bool {
    let view = world.view();
    let open = world.shard.state().open.unwrap_or_default().id;
    let is_closed = |source: &&Source| !matches!(source, Source::Chunk(chunk) if chunk.id == open);
    let sources: Vec<_> = view.sources().expect("reads").iter().filter(is_closed).cloned().collect();
    let covered = materialized_seq(&view).expect("reads");
    match choose_expired(&sources, view.state().events_from_ms, covered, i64::MAX) {
        None => {
            let Some(segment) = choose_erasure(&view, covered, view.last_hidden()).expect("reads") else {
                return false;
            };
            assert!(merge(world, &[record::Segment::clone(&segment)]));
        }
        Some(ExpiryAction::Drop(range)) => {
            let dropped =
                commit_drop(&world.engine, &view, &sources[range.clone()]).expect("commits").expect("is there");
            assert_eq!(commit_drop(&world.engine, &view, &sources[range]).expect("reads"), None, "twice");
            world.retired.add(world.engine.as_ref(), world.keyspace, &dropped, std::time::Instant::now());
        }
        Some(ExpiryAction::Rewrite(segment)) => assert!(merge(world, &[record::Segment::clone(&segment)])),
    }
    true
}

/// Removes the erasure records of players who have no stored data left, and returns their number.
pub(super) fn clean_up(world: &World) -> usize {
    let view = world.view();
    let players = clean(&view).expect("reads");
    for player in &players {
        assert!(commit_clean(&world.engine, &view, player).expect("commits"));
    }
    players.len()
}

/// Creates a world with one segment per batch.
pub(super) fn world(dir: &std::path::Path, batches: &[Vec<Event>]) -> World {
    let memory = MemoryEngine::default();
    let mut world = World::new(dir, Arc::new(memory.clone()), Some(memory));
    fill(&mut world, batches);
    world
}

/// Builds a segment of each batch.
fn fill(world: &mut World, batches: &[Vec<Event>]) {
    for batch in batches {
        world.apply(append(None, batch.clone()));
        world.seal();
        world.build();
    }
}

fn stored(world: &World) -> Vec<(String, i64, String, serde_json::Value)> {
    let stored = world.view().events_after(Seq(0), EventFilter::default());
    stored.map(|event| event_content(event.expect("reads").event.as_ref().expect("event"))).collect()
}

/// Properties beyond a segment's column limit are stored in the `extra` column and remain readable.
#[test]
fn a_merge_of_more_properties_than_columns_loses_none() {
    let dir = tempfile::tempdir().expect("directory");
    let batch = |from: usize| -> Vec<Event> {
        let event_at = |at: usize| {
            let mut event = event((at as u8 % 4, at as i64, 0));
            let member = |name: usize| format!(r#""p{name}":{}"#, ["1", "1.5", "\"x\"", "true", "null"][name % 5]);
            let members: Vec<_> = (0..200).map(|name| member(from + (at * 100 + name) % 1_500)).collect();
            event.properties = format!("{{{}}}", members.join(","));
            event
        };
        (0..15).map(event_at).collect()
    };
    let mut world = world(dir.path(), &[batch(0), batch(1_000), batch(2_000), batch(0)]);
    let before = stored(&world);
    let texts = |world: &World, name: &str| {
        let property = Column::Property { name: name.to_owned(), column_type: properties::ColumnType::Text };
        let (view, columns) = (world.view(), Arc::from([Column::Seq, property]));
        let mut texts = BTreeMap::new();
        for source in view.sources().expect("reads") {
            for batch in view.source_batches(source, &columns, &Arc::default()).expect("reads") {
                let batch = batch.expect("reads");
                let (seqs, values) = (batch.column(0).as_primitive::<Int64Type>(), batch.column(1).as_string_view());
                texts.extend(seqs.values().iter().copied().zip(values.iter().map(|text| text.map(str::to_owned))));
            }
        }
        texts
    };
    let names = ["p0", "p998", "p2101", "p3490"];
    // A condition finds a property both in its own column and in `extra`.
    let having = |world: &World, name: &str| {
        let conditions = vec![Condition { property: name.to_owned(), test: Test::Exists }];
        let found = world.view().events_after(Seq(0), EventFilter { conditions, ..EventFilter::default() });
        found.map(|event| event.expect("reads").seq).collect::<Vec<_>>()
    };
    let with = |name: &str| -> Vec<u64> {
        let all = (1..).zip(&before);
        all.filter(|(_, content)| content.3.get(name).is_some()).map(|(seq, _)| seq).collect()
    };
    let read_before = names.map(|name| texts(&world, name));
    assert!(read_before.iter().all(|texts| texts.values().any(Option::is_some)));
    for _ in 0..2 {
        let all = segments(&world);
        let (first, then) = all.split_at(2);
        assert!(merge(&mut world, first));
        assert_eq!(stored(&world), before);
        assert_eq!(names.map(|name| texts(&world, name)), read_before, "a column reads what has no column");
        assert_eq!(names.map(|name| having(&world, name)), names.map(with), "and so does a condition");
        if then.len() > 1 {
            assert!(merge(&mut world, then));
            assert_eq!(stored(&world), before);
        }
    }
    assert_eq!(segments(&world).len(), 1);
    let sum = Checksum::of(&world.view()).expect("sums");
    assert_eq!(sum.events, 60);
}

/// Inspecting a segment lists its physical content, including the events of a forgotten player.
#[test]
fn inspecting_a_segment_lists_hidden_events() {
    let dir = tempfile::tempdir().expect("directory");
    let mut world = world(dir.path(), &[vec![event((1, 5, 1)), event((2, 3, 1)), event((1, 4, 2))]]);
    world.apply(Body::ForgetPlayer(ForgetPlayer {
        range: Some(TokenRange::FULL.into()),
        player_id: "p1".into(),
        ..Default::default()
    }));
    assert_eq!(stored(&world).len(), 1);
    let id = galoo_proto::SegmentId(segments(&world)[0].id);
    let listed = |id| galoo_storage::inspect::segment_events(&world.view(), id).expect("opens");
    let mut seqs: Vec<_> = listed(id).expect("is there").map(|event| event.expect("reads").seq).collect();
    let position = |seq: u64| seqs.iter().position(|candidate| *candidate == seq);
    assert!(position(3) < position(1), "a player's events are in order of time: {seqs:?}");
    seqs.sort_unstable();
    assert_eq!(seqs, [1, 2, 3]);
    assert!(listed(galoo_proto::SegmentId(99)).is_none());
}

/// The inputs of a merge stay readable while an older view exists, and a crash before the next flush restores them.
#[test]
fn retired_files_are_retained_for_open_views_and_crash_recovery() {
    let dir = tempfile::tempdir().expect("directory");
    let batches: Vec<_> = (0..4u8).map(|batch| vec![event((batch, 1, 1)), event((0, i64::from(batch), 2))]).collect();
    let mut world = world(dir.path(), &batches);
    let before = stored(&world);
    world.engine.flush().expect("flushes");
    let all = segments(&world);
    let old = world.view();
    assert!(merge(&mut world, &all));
    assert!(!merge(&mut world, &all), "they are merged already");
    let sweep = |world: &mut World| world.retired.sweep(world.engine.as_ref(), &world.files).expect("sweeps");
    world.flush();
    assert_eq!(sweep(&mut world), 0, "a view may still open them");
    let read: Vec<_> = old.events_after(Seq(0), EventFilter::default()).map(|event| event.expect("reads")).collect();
    assert_eq!(read.len(), 8);
    drop(old);
    assert!(!world.retired.wants_flush(std::time::Instant::now() + std::time::Duration::from_secs(3_600)));
    assert_eq!(sweep(&mut world), 4);
    assert_eq!(stored(&world), before);
    let path = |segment: &record::Segment| world.files.path(world.keyspace, galoo_proto::SegmentId(segment.id));
    assert!(all.iter().all(|segment| !path(segment).exists()));

    world.apply(append(None, vec![event((1, 9, 3))]));
    world.seal();
    world.build();
    let before = stored(&world);
    world.engine.flush().expect("flushes");
    let all = segments(&world);
    assert!(merge(&mut world, &all));
    assert_eq!(sweep(&mut world), 0, "a crash leads back to them");
    world.crash();
    assert_eq!(segments(&world), all);
    assert_eq!(stored(&world), before);
}

/// A read whose snapshot has expired fails with `SnapshotTooOld`. Its deleted files are not reported as corrupt.
#[test]
fn a_released_snapshot_is_not_reported_as_corruption() {
    let dir = tempfile::tempdir().expect("directory");
    let engine = RocksEngine::open(&dir.path().join("rocks"), &rocks::Options::default()).expect("opens");
    let mut world = World::new(dir.path(), Arc::new(engine), None);
    let batches: Vec<_> = (0..2u8).map(|batch| vec![event((batch, 1, 1)), event((0, 0, 2))]).collect();
    fill(&mut world, &batches);
    let old = world.view();
    let columns = Column::event(None);
    let sources = old.sources().expect("reads").to_vec();
    old.erasures().expect("reads");
    let all = segments(&world);
    assert!(merge(&mut world, &all));
    world.flush();
    world.engine.release_expired(std::time::Duration::ZERO);
    assert_eq!(world.retired.sweep(world.engine.as_ref(), &world.files).expect("sweeps"), 2);
    let segments = sources.iter().filter(|source| matches!(source, Source::Segment(_)));
    for source in segments {
        let error = old.source_batches(source, &columns, &Arc::default()).err();
        assert!(matches!(error, Some(galoo_storage::Error::SnapshotTooOld { .. })), "{error:?}");
    }
    let player = EventFilter { players: Some(vec!["p0".to_owned()]), ..EventFilter::default() };
    let error = old.player_page(&player, &columns, Direction::Forward, None, 10).err();
    assert!(matches!(error, Some(galoo_storage::Error::SnapshotTooOld { .. })), "{error:?}");
    let error = old.count_properties(&mut BTreeMap::new()).err();
    assert!(matches!(error, Some(galoo_storage::Error::SnapshotTooOld { .. })), "{error:?}");
    assert_eq!(world.files.quarantined().len(), 0);
    assert_eq!(stored(&world).len(), 4);
}

/// Creates a world with a segment of the players `p1` and `p2` that has been rewritten 65,535 times.
fn world_after_many_rewrites(dir: &std::path::Path) -> World {
    let world = world(dir, &[vec![event((1, 1, 1)), event((2, 2, 2))]]);
    let built = segments(&world);
    let rewritten = record::Segment { id: 0xffff << 48 | built[0].first_chunk, ..built[0].clone() };
    let path = |segment: &record::Segment| world.files.path(world.keyspace, galoo_proto::SegmentId(segment.id));
    std::fs::rename(path(&built[0]), path(&rewritten)).expect("renames");
    assert!(commit_merge(&world.engine, world.keyspace, &built, &rewritten).expect("commits"));
    world
}

#[test]
fn an_erasure_completes_after_65535_rewrites() {
    let dir = tempfile::tempdir().expect("directory");
    let mut world = world_after_many_rewrites(dir.path());
    world.apply(Body::ForgetPlayer(ForgetPlayer {
        range: Some(TokenRange::FULL.into()),
        player_id: "p1".into(),
        ..Default::default()
    }));
    assert!(expire(&mut world));
    assert_eq!(clean_up(&world), 1);
    assert_eq!(segments(&world)[0].rows, 1);
    assert_eq!(stored(&world), [event_content(&event((2, 2, 2)))]);
}

/// The record of dropped events keeps their generation, and passes it on to the next merge.
#[test]
fn merges_continue_after_dropping_a_segment_with_65535_rewrites() {
    let dir = tempfile::tempdir().expect("directory");
    let mut world = world_after_many_rewrites(dir.path());
    let view = world.view();
    assert!(commit_drop(&world.engine, &view, &view.sources().expect("reads")[..1]).expect("commits").is_some());

    let events: Vec<_> = (3..11).map(|time| event((1, time, 1))).collect();
    fill(&mut world, &events.iter().map(|event| vec![event.clone()]).collect::<Vec<_>>());
    let all = segments(&world);
    let chosen = choose_merge(&Policy::default(), &all, MergeMode::WhenMany).expect("eight segments have files");
    assert!(merge(&mut world, &all[chosen]));
    assert_eq!(segments(&world).len(), 1);
    assert_eq!(stored(&world), events.iter().map(event_content).collect::<Vec<_>>());
}

#[test]
fn a_cancelled_merge_leaves_no_file() {
    let dir = tempfile::tempdir().expect("directory");
    let mut world = world(dir.path(), &[vec![event((1, 1, 1))], vec![event((2, 2, 2))]]);
    let all = segments(&world);
    let policy = Policy::default();
    assert_eq!(choose_merge(&policy, &all, MergeMode::WhenMany), None);
    assert_eq!(choose_merge(&policy, &all, MergeMode::Always), Some(0..2));
    let cancelled =
        merge_segments(&world.files, SHARD, world.keyspace, &all, world.layout(), &RetainFilter::ALL, &mut |_| {
            Step::Cancel
        })
        .expect("ends");
    assert_eq!(cancelled, None);
    let keyspace = dir.path().join(world.keyspace.to_string());
    assert_eq!(std::fs::read_dir(keyspace).expect("lists").count(), 2);
    assert!(merge(&mut world, &all));
}

/// Building a segment and aggregating a chunk or segment are cancellable, so shutdown does not have to wait for them.
#[test]
fn cancelled_work_on_a_view_has_no_effect() {
    let dir = tempfile::tempdir().expect("directory");
    let mut world = world(dir.path(), &[vec![event((1, 1, 1))]]);
    world.apply(append(None, vec![event((2, 2, 2))]));
    let chunk = ChunkId(world.shard.state().open.unwrap_or_default().id);
    world.apply(Body::Seal(Seal { chunk: chunk.0 }));
    world.apply(Body::DefineRollup(rollups::definition(2)));
    let cancelled = |error: &galoo_storage::Error| matches!(error, galoo_storage::Error::Cancelled);

    let view = world.view().with_cancel_check(Arc::new(|| Step::Cancel));
    let error =
        build_segment(&view, &world.files, world.keyspace, chunk, chunk, world.layout()).expect_err("is cancelled");
    assert!(cancelled(&error), "{error}");
    let keyspace = dir.path().join(world.keyspace.to_string());
    assert_eq!(std::fs::read_dir(keyspace).expect("lists").count(), 1);
    let definition = Definition::parse(&rollups::definition(2)).expect("valid");
    let fold = |view: &View| materialize::prepare_one(view, &definition, Priority::Materialize, &StepLimits::default());
    assert!(cancelled(&fold(&view).expect_err("is cancelled")));
    for source in view.sources().expect("reads") {
        let mut batches = view.source_batches(source, &Arc::from([Column::Seq]), &Arc::default()).expect("begins");
        assert!(batches.next().is_some_and(|batch| cancelled(&batch.expect_err("is cancelled"))), "{source:?}");
    }

    let view = world.view().with_cancel_check(Arc::new(|| Step::Continue));
    assert!(fold(&view).expect("folds").is_some());
    let record = build_segment(&view, &world.files, world.keyspace, chunk, chunk, world.layout()).expect("builds");
    assert!(commit_segment(&world.engine, world.keyspace, &record).expect("commits"));
}
