//! Scans with property conditions and projections in every tier, and the read cost of a page.

use std::{
    collections::{BTreeSet, HashSet},
    fs::File,
    mem,
    path::{Path, PathBuf},
    sync::Mutex,
};

use galoo_storage::{
    compaction::row_files::RowTask,
    scan::{Condition, ReadStats, Scalar, Test},
};
use parquet::{
    arrow::arrow_reader::{ArrowReaderMetadata, ArrowReaderOptions},
    file::metadata::PageIndexPolicy,
};

use super::*;

/// A predicate on an event's properties.
type Holds = fn(&serde_json::Value) -> bool;

/// Returns test conditions, each with an equivalent predicate.
fn conditions() -> Vec<(Condition, Holds)> {
    let of = |property: &str, test| Condition { property: property.to_owned(), test };
    let text = |text: &str| Scalar::String(text.to_owned());
    vec![
        (of("x", Test::Exists), |event| event.get("x").is_some()),
        (of("gone", Test::Is(vec![Scalar::Null])), |event| event.get("gone").is_some()),
        (of("name", Test::Absent), |event| event.get("name").is_none()),
        (of("nobody", Test::Absent), |_| true),
        (of("nobody", Test::Exists), |_| false),
        (of("ok", Test::IsNot(Scalar::Bool(true))), |event| event.get("ok") == Some(&false.into())),
        (of("x", Test::Is(vec![text("text"), Scalar::Int(3)])), |event| {
            event.get("x").is_some_and(|x| x == "text" || x == &serde_json::Value::from(3))
        }),
        (of("x", Test::Greater(Scalar::Float(7.25))), |event| {
            event.get("x").and_then(serde_json::Value::as_f64).is_some_and(|x| x > 7.25)
        }),
        (of("name", Test::AtMost(text(""))), |event| event.get("name") == Some(&"".into())),
    ]
}

/// Checks that each condition selects the expected events and that a projection returns only the named properties.
pub(super) fn check(view: &View, events: &[(u64, Event)]) {
    let names = ["x".to_owned(), "nested".to_owned()];
    let columns = Column::event(Some(&names));
    let properties = |event: &Event| event_content(event).3;
    for (condition, holds) in conditions() {
        let filter = EventFilter { conditions: vec![condition.clone()], ..EventFilter::default() };
        let found = view.events_after(Seq(0), filter.clone()).with_columns(columns.clone());
        let found: Vec<_> = found.map(|event| event.expect("reads")).collect();
        let expected: Vec<_> = events.iter().filter(|(_, event)| holds(&properties(event))).collect();
        let seqs: Vec<u64> = expected.iter().map(|(seq, _)| *seq).collect();
        assert_eq!(found.iter().map(|event| event.seq).collect::<Vec<_>>(), seqs, "{condition:?}");
        for (found, (_, event)) in found.iter().zip(&expected) {
            let mut projected = properties(event);
            projected.as_object_mut().expect("object").retain(|name, _| names.contains(name));
            assert_eq!(properties(found.event.as_ref().expect("event")), projected);
        }
        let filter = EventFilter { conditions: vec![condition], ..EventFilter::player("p1") };
        let page = view.player_page(&filter, &columns, Direction::Backward, None, 1_000).expect("reads");
        let of_player = expected.iter().filter(|(_, event)| event.player_id == "p1").map(|(seq, _)| *seq);
        let paged: HashSet<u64> = page.events.iter().map(|event| event.seq).collect();
        assert_eq!(paged, of_player.collect());
    }
}

/// Returns `count` events of the player `hero`, one per millisecond from `from_ms`, interleaved with other players'
/// events.
pub(super) fn busy(from_ms: i64, count: i64) -> Vec<Event> {
    let event_at = |at: i64, player: &str| Event {
        player_id: player.to_owned(),
        event_time_ms: from_ms + at,
        event_type: "hit".to_owned(),
        properties: format!(r#"{{"damage":{},"by":"p{}"}}"#, at % 97, at % 13),
        ..Default::default()
    };
    (0..count).flat_map(|at| [event_at(at, "hero"), event_at(at, &format!("p{}", at % 50))]).collect()
}

/// File reads, as a path and a start offset.
type Pieces = BTreeSet<(PathBuf, u64)>;

/// Counts the data pages of each column among `pieces`, using the files' Parquet page indexes.
fn pages_by_column(pieces: &Pieces) -> BTreeMap<String, usize> {
    let mut pages: BTreeMap<String, usize> = BTreeMap::new();
    for path in pieces.iter().map(|(path, _)| path).collect::<BTreeSet<_>>() {
        let options = ArrowReaderOptions::new().with_page_index_policy(PageIndexPolicy::Required);
        let metadata = ArrowReaderMetadata::load(&File::open(path).expect("opens"), options).expect("reads");
        let index = metadata.metadata().offset_index().expect("an index of pages");
        for (group, columns) in metadata.metadata().row_groups().iter().zip(index) {
            for (column, index) in group.columns().iter().zip(columns) {
                let is_read = |offset: i64| pieces.contains(&(path.clone(), offset.cast_unsigned()));
                let read = index.page_locations().iter().filter(|page| is_read(page.offset)).count();
                *pages.entry(column.column_path().string()).or_default() += read;
            }
        }
    }
    pages
}

/// Reading 100 events of a player touches only a few Parquet pages, regardless of the number of segments. This holds in
/// both directions and after merges.
#[test]
#[ignore = "full tier: slow"]
fn a_page_reads_no_more_than_it_needs() {
    const SEGMENTS: i64 = 1_000;
    const EVENTS: i64 = 1_000;
    let dir = tempfile::tempdir().expect("directory");
    let memory = MemoryEngine::default();
    let mut world = World::new(dir.path(), Arc::new(memory.clone()), Some(memory));
    for segment in 0..SEGMENTS {
        world.apply(append(None, busy(segment * EVENTS, EVENTS)));
        world.seal();
        if segment % 8 == 7 {
            // Builds several segments from one view, because the applied index does not matter here.
            world.build_each();
        }
    }
    let taken: Arc<Mutex<Vec<(PathBuf, u64)>>> = Arc::default();
    let on_read = {
        let taken = taken.clone();
        move |path: &Path, offset: u64| taken.lock().expect("not poisoned").push((path.to_owned(), offset))
    };
    world.files = Arc::new(SegmentFiles::new(dir.path()).expect("directory").watched(Arc::new(on_read)));
    let view = world.view();
    assert_eq!(view.sources().expect("reads").len() as i64, SEGMENTS);
    // At most three data pages for each of eight columns: token, player, time, type, seq, timestamp and two properties.
    // Five of the columns also have a dictionary. The bloom
    // filter takes two more reads.
    let pieces_max = 3 * (8 + 5) + 2;
    let pages = |view: &View, direction, after, expected: &mut dyn Iterator<Item = i64>| {
        let filter = EventFilter::player("hero");
        let expected: Vec<i64> = expected.take(100).collect();
        let mut most = 0;
        for round in 0..3 {
            taken.lock().expect("not poisoned").clear();
            let page = view.player_page(&filter, &Column::event(None), direction, after, 100).expect("reads");
            let times = page.events.iter().map(|event| event.event.as_ref().expect("event").event_time_ms);
            assert!(times.eq(expected.iter().copied()) && page.more);
            let taken = mem::take(&mut *taken.lock().expect("not poisoned"));
            let mut by_column = pages_by_column(&taken.iter().cloned().collect());
            // The token column only locates the player and is not part of an event.
            by_column.remove("token");
            assert!(by_column.values().all(|pages| *pages <= 3), "pages read, {direction:?}: {by_column:?}");
            // The first read also opens the files, and it must read their data pages.
            if round == 0 {
                assert!(by_column.get("seq").is_some_and(|pages| *pages > 0), "{by_column:?}");
            } else {
                assert!(taken.len() <= pieces_max, "{} pieces read, {direction:?}", taken.len());
                most = most.max(taken.len());
            }
        }
        most
    };
    let last = SEGMENTS * EVENTS - 1;
    let middle = Some((500_500, Seq(u64::MAX)));
    let reads = [
        pages(&view, Direction::Backward, None, &mut (0..=last).rev()),
        pages(&view, Direction::Forward, None, &mut (0..=last)),
        pages(&view, Direction::Forward, middle, &mut (500_501..=last)),
    ];
    drop(view);

    let all = merges::segments(&world);
    for some in all.chunks(64) {
        assert!(merges::merge(&mut world, some));
    }
    let view = world.view();
    assert_eq!(view.sources().expect("reads").len(), 16);
    let merged = [
        pages(&view, Direction::Backward, None, &mut (0..=last).rev()),
        pages(&view, Direction::Forward, None, &mut (0..=last)),
    ];
    // Result pages have no gaps, even across the ranges in which a segment is read.
    let filter = EventFilter::player("hero");
    for direction in [Direction::Forward, Direction::Backward] {
        let (mut after, mut times) = (Some((500_500, Seq(0))), Vec::new());
        while times.len() < 20_000 {
            let page = view.player_page(&filter, &Column::event(None), direction, after, 1_000).expect("reads");
            let position = |event: &StoredEvent| (event.event.as_ref().expect("event").event_time_ms, Seq(event.seq));
            times.extend(page.events.iter().map(|event| position(event).0));
            after = page.events.last().map(position);
        }
        let expected: Vec<i64> = match direction {
            Direction::Forward => (500_500..520_500).collect(),
            Direction::Backward => (480_500..500_500).rev().collect(),
        };
        assert_eq!(times, expected);
    }
    println!("pieces read of {SEGMENTS} segments {reads:?}, of {} merged ones {merged:?}", all.len().div_ceil(64));
}

/// Pages through multi-page segments and a chunk that overlap in time, with many events per millisecond. Each page is
/// read without row files, with one for the second segment, and with all of them.
#[test]
fn pages_of_a_busy_player_do_not_depend_on_row_files() {
    let dir = tempfile::tempdir().expect("directory");
    let memory = MemoryEngine::default();
    let mut world = World::new(dir.path(), Arc::new(memory.clone()), Some(memory));
    for (count, is_segment) in [(9_000, true), (3_000, true), (500, false)] {
        let mut events = busy(0, count);
        for event in &mut events {
            event.event_type = ["hit", "miss", "hit"][event.event_time_ms as usize % 3].to_owned();
            event.event_time_ms = event.event_time_ms * 7 % 1_000;
        }
        events.chunks(2_000).for_each(|events| drop(world.apply(append(None, events.to_vec()))));
        if is_segment {
            world.seal();
            world.build_each();
        }
    }
    let position = |event: &StoredEvent| (event.event.as_ref().expect("event").event_time_ms, Seq(event.seq));
    let (view, columns, hero) = (world.view(), Column::event(None), EventFilter::player("hero"));
    let misses = EventFilter { event_types: Some(vec!["miss".to_owned()]), time_ms: 100..900, ..hero.clone() };
    let check = |state: &str| {
        for (filter, direction) in [&hero, &misses]
            .into_iter()
            .flat_map(|player| [(player, Direction::Forward), (player, Direction::Backward)])
        {
            let all = view.events_after(Seq(0), EventFilter { players: None, ..filter.clone() });
            let mut all: Vec<_> = all.map(|event| event.expect("reads")).collect();
            all.retain(|event| event.event.as_ref().is_some_and(|event| event.player_id == "hero"));
            all.sort_by_key(position);
            if direction == Direction::Backward {
                all.reverse();
            }
            for (from, limit) in [(0, 1), (0, 1_000), (0, 10), (5, 3), (900, 700), (800, 700), (1_501, 20_000)] {
                let page = view.player_page(filter, &columns, direction, all[..from].last().map(position), limit);
                let (page, end) = (page.expect("reads"), all.len().min(from + limit));
                assert!(page.events == all[from..end], "{limit} from {from}, {direction:?}, {state}");
                assert_eq!(page.more, end < all.len());
            }
        }
    };
    check("no row files");
    assert!(row_files::write(&world, &RowTask::Build(18_001..=24_000)));
    check("one row file");
    row_files::sort(&world);
    row_files::catch_up(&world);
    check("all row files");
}

/// A page of a player with many events in the open chunk reads only the runs that hold the page.
#[test]
fn a_page_of_a_chunk_reads_only_its_own_runs() {
    const RUNS: i64 = 50;
    const EVENTS_PER_RUN: i64 = 200;
    let dir = tempfile::tempdir().expect("directory");
    let memory = MemoryEngine::default();
    let mut world = World::new(dir.path(), Arc::new(memory.clone()), Some(memory));
    // The runs arrive out of time order.
    for run in 0..RUNS {
        world.apply(append(None, busy(run * 7 % RUNS * EVENTS_PER_RUN, EVENTS_PER_RUN)));
    }
    let (view, last) = (world.view(), RUNS * EVENTS_PER_RUN - 1);
    let [chunk] = view.sources().expect("reads") else { panic!("the events are not in one chunk") };
    for (direction, after, expected) in [
        (Direction::Forward, None, Vec::from_iter(0..100)),
        (Direction::Forward, Some((950, Seq(u64::MAX))), Vec::from_iter(951..1_051)),
        (Direction::Backward, None, Vec::from_iter((last - 99..=last).rev())),
        (Direction::Backward, Some((5_050, Seq(0))), Vec::from_iter((4_950..5_050).rev())),
    ] {
        let reads = Arc::new(ReadStats::default());
        let view = view.clone().counting(reads.clone());
        let page = view.player_page(&EventFilter::player("hero"), &Column::event(None), direction, after, 100);
        let page = page.expect("reads");
        let times = page.events.iter().map(|event| event.event.as_ref().expect("event").event_time_ms);
        assert!(times.eq(expected) && page.more, "{direction:?} after {after:?}");
        let bytes = reads.counts().find(|(name, _)| *name == "bytes_read").expect("are counted").1;
        assert!(bytes < chunk.bytes() / 10, "{bytes} of {} bytes, {direction:?} after {after:?}", chunk.bytes());
    }
}

/// A player who is listed twice in a filter is read once, with or without row files.
#[test]
fn a_player_listed_twice_is_read_once() {
    let dir = tempfile::tempdir().expect("directory");
    let memory = MemoryEngine::default();
    let mut world = World::new(dir.path(), Arc::new(memory.clone()), Some(memory));
    world.apply(append(None, busy(0, 100)));
    world.seal();
    world.build_each();
    let view = world.view();
    let players = ["p1", "p1", "hero", "p2"].map(str::to_owned).to_vec();
    let filter = EventFilter { players: Some(players), ..EventFilter::default() };
    for read in 0..2 {
        let page = view.player_page(&filter, &Column::event(None), Direction::Forward, None, 1_000).expect("reads");
        assert_eq!(page.events.len(), 104, "read {read}");
        row_files::catch_up(&world);
    }
}

/// The pages of a scan by sequence number decode a segment once, and the cached events still obey a later erasure.
#[test]
fn a_page_continues_in_the_events_that_the_previous_one_decoded() {
    let dir = tempfile::tempdir().expect("directory");
    let mut world = World::new(dir.path(), Arc::new(MemoryEngine::default()), None);
    world.apply(append(None, busy(0, 1_000)));
    world.seal();
    world.build_each();
    let page = |view: &View, after: u64, filter: EventFilter| {
        let reads = Arc::new(ReadStats::default());
        let events = view.clone().counting(reads.clone()).events_after(Seq(after), filter).take(100);
        let seqs: Vec<u64> = events.map(|event| event.expect("reads").seq).collect();
        (seqs, reads.counts().any(|(name, bytes)| name == "bytes_read" && bytes > 0))
    };
    let before = world.view();
    assert_eq!(page(&before, 0, EventFilter::default()), (Vec::from_iter(1..=100), true));
    assert_eq!(page(&before, 100, EventFilter::default()), (Vec::from_iter(101..=200), false));
    let later = EventFilter { time_ms: 500..i64::MAX, ..EventFilter::default() };
    assert_eq!(page(&before, 100, later), (Vec::from_iter(1_001..=1_100), true));

    let range = Some(TokenRange::FULL.into());
    world.apply(Body::ForgetPlayer(ForgetPlayer { range, player_id: "hero".into(), ..Default::default() }));
    assert_eq!(page(&world.view(), 200, EventFilter::default()).0, Vec::from_iter((202..=400).step_by(2)));
    assert_eq!(page(&before, 200, EventFilter::default()).0, Vec::from_iter(201..=300));
}
