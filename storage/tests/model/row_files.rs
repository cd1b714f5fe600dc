//! Reads of a player return the same events as a plain scan, whichever row files exist (INV-S8).

use std::{fs, ops::Range};

use arrow::{array::AsArray, datatypes::Int64Type};
use galoo_storage::{
    compaction::row_files::{RowTask, choose, unsorted},
    scan::{self, ReadStats},
    view::position_of,
};

use super::{scans::busy, *};

const BYTES_MAX: u64 = 1 << 40;

#[derive(Clone, Debug)]
pub(super) enum RowStep {
    /// Sorts the new events into a file.
    Sort,
    /// Runs one background task.
    Maintain { is_idle: bool },
    /// Writes the next file and leaves it pending, or installs the pending one.
    Draft,
    /// Flips a bit of a file at a position in thousandths of its size.
    Corrupt { file: usize, permille: usize },
    /// Deletes a file without notice.
    Delete { file: usize },
    /// Evicts the oldest file.
    Evict,
}

pub(super) fn step() -> impl Strategy<Value = RowStep> {
    prop_oneof![
        5 => Just(RowStep::Sort),
        4 => any::<bool>().prop_map(|is_idle| RowStep::Maintain { is_idle }),
        3 => Just(RowStep::Draft),
        1 => (0usize..3, 0usize..1_000).prop_map(|(file, permille)| RowStep::Corrupt { file, permille }),
        1 => (0usize..3).prop_map(|file| RowStep::Delete { file }),
        1 => Just(RowStep::Evict),
    ]
}

pub(super) fn run_step(world: &mut World, step: &RowStep) {
    let rows = world.files.rows().clone();
    let files = rows.files(world.keyspace);
    match *step {
        RowStep::Sort => sort(world),
        RowStep::Maintain { is_idle } => drop(maintain(world, is_idle)),
        RowStep::Draft => match world.draft.take() {
            Some(draft) => drop(draft.install()),
            None => {
                let task =
                    sort_task(world).or_else(|| choose(&world.view(), BYTES_MAX, true, Hlc(u64::MAX)).expect("reads"));
                world.draft = task.and_then(|task| draft(world, &task));
            }
        },
        RowStep::Corrupt { file, permille } => {
            if let Some((path, mut bytes)) =
                files.get(file).and_then(|file| Some((file.path(), fs::read(file.path()).ok()?)))
            {
                let offset = bytes.len() * permille / 1_000;
                bytes[offset] ^= 4;
                fs::write(path, bytes).expect("writes");
            }
        }
        RowStep::Delete { file } => drop(files.get(file).map(|file| fs::remove_file(file.path()))),
        RowStep::Evict => drop(rows.evict(rows.bytes().saturating_sub(1))),
    }
}

/// Runs a task. It may fail only because of an input that a step has corrupted or deleted.
fn draft(world: &World, task: &RowTask) -> Option<Draft> {
    task.run(world.view(), &mut |_| scan::Step::Continue).unwrap_or_else(|failure| {
        assert!(world.files.rows().has_corrupt(), "{failure}");
        None
    })
}

/// Runs a task and installs its file.
pub(super) fn write(world: &World, task: &RowTask) -> bool {
    draft(world, task).is_some_and(|draft| draft.install())
}

fn sort_task(world: &World) -> Option<RowTask> {
    unsorted(&world.view()).expect("reads").map(|unsorted| RowTask::Build(unsorted.seqs))
}

pub(super) fn sort(world: &World) {
    if let Some(task) = sort_task(world) {
        write(world, &task);
    }
}

/// Runs one background task, and returns whether anything changed.
fn maintain(world: &World, is_idle: bool) -> bool {
    let rows = world.files.rows();
    !rows.remove_corrupt().is_empty()
        || choose(&world.view(), BYTES_MAX, is_idle, Hlc(u64::MAX))
            .expect("reads")
            .is_some_and(|task| write(world, &task))
        || rows.has_corrupt()
}

/// Runs all background tasks.
pub(super) fn catch_up(world: &World) {
    assert!((0..10_000).any(|_| !maintain(world, false)), "the tasks do not end");
}

/// Checks every kind of read by player against `events`, which a plain scan returns.
pub(super) fn check(view: &View, events: &[(u64, Event)]) {
    let columns = Column::event(None);
    let content = |stored: &StoredEvent| (stored.seq, event_content(stored.event.as_ref().expect("event")));
    for player in (0..4).map(|player| format!("p{player}")) {
        let mut own: Vec<_> = events.iter().filter(|(_, event)| event.player_id == player).collect();
        own.sort_by_key(|(seq, event)| (event.event_time_ms, *seq));
        let mut expected: Vec<_> = own.iter().map(|(seq, event)| (*seq, event_content(event))).collect();
        let filter = EventFilter::player(&player);
        assert_eq!(view.count_events(&player).expect("reads"), expected.len() as u64);

        for direction in [Direction::Forward, Direction::Backward] {
            let mut found: Vec<StoredEvent> = Vec::new();
            loop {
                let after = found.last().map(position_of);
                let quick = view.try_player_page(&filter, &columns, direction, after, 2).expect("reads");
                let page = view.player_page(&filter, &columns, direction, after, 2).expect("reads");
                assert!(quick.is_none_or(|quick| quick.events.iter().map(content).eq(page.events.iter().map(content))));
                found.extend(page.events);
                if !page.more {
                    break;
                }
            }
            assert_eq!(found.iter().map(content).collect::<Vec<_>>(), expected, "{player} {direction:?}");
            let batch =
                view.player_batch(&filter, &[Column::Seq], direction, None, 3, |_| Ok(())).expect("reads").events;
            let seqs = batch.column(0).as_primitive::<Int64Type>().values().iter().map(|seq| seq.cast_unsigned());
            assert!(seqs.eq(expected.iter().take(3).map(|(seq, _)| *seq)), "{player} {direction:?}");
            expected.reverse();
        }
    }

    // A scan of some players returns the same events of each source as a scan of all.
    let players = ["p3", "p0", "p1"].map(str::to_owned);
    let columns = Arc::from([Column::Seq, Column::PlayerId]);
    for source in view.sources().expect("reads") {
        let scan = |players: Option<Vec<String>>| {
            let filter = Arc::new(EventFilter { players, time_ms: 3..35, ..EventFilter::default() });
            let batches = view.source_batches(source, &columns, &filter).expect("reads");
            let mut found = Vec::new();
            for batch in batches.map(|batch| batch.expect("reads")) {
                let ids = batch.column(1).as_string_view().iter().flatten().map(str::to_owned);
                found.extend(ids.zip(batch.column(0).as_primitive::<Int64Type>().values().iter().copied()));
            }
            found.sort();
            found
        };
        let mut expected = scan(None);
        expected.retain(|(player, _)| players.contains(player));
        assert_eq!(scan(Some(players.to_vec())), expected);
    }
}

fn new_world(dir: &Path) -> World {
    let memory = MemoryEngine::default();
    World::new(dir, Arc::new(memory.clone()), Some(memory))
}

/// Appends 100 events of the player `hero` from `from_ms` on, among those of others.
fn play(world: &mut World, from_ms: i64) {
    world.apply(append(None, busy(from_ms, 100)));
}

/// Returns the times of the newest events of `hero`, and the counters of that read.
fn newest(view: &View, limit: usize) -> (Vec<i64>, HashMap<&'static str, u64>) {
    let reads = Arc::new(ReadStats::default());
    let view = view.clone().counting(reads.clone());
    let page = view.player_page(&EventFilter::player("hero"), &Column::event(None), Direction::Backward, None, limit);
    (page.expect("reads").events.iter().map(|event| position_of(event).0).collect(), reads.counts().collect())
}

fn descending(times_ms: Range<i64>) -> Vec<i64> {
    times_ms.rev().collect()
}

fn stored_events(world: &World) -> u64 {
    world.files.rows().files(world.keyspace).iter().map(|file| file.events()).sum()
}

#[test]
fn a_read_touches_neither_segments_nor_older_files_nor_other_players() {
    let dir = tempfile::tempdir().expect("directory");
    let mut world = new_world(dir.path());
    for round in 0..3 {
        play(&mut world, round * 100);
        let crowd =
            (0..20_000).map(|player| Event { player_id: format!("crowd{player}"), ..event((0, round * 100, 1)) });
        world.apply(append(None, crowd.collect()));
        world.seal();
        sort(&world);
        world.build();
    }
    play(&mut world, 300);

    let (times, reads) = newest(&world.view(), 150);
    assert_eq!(times, descending(250..400));
    assert_eq!([reads["chunks"], reads["row_files"], reads["segments"]], [1, 1, 0], "{reads:?}");
    let (times, reads) = newest(&world.view(), 1_000);
    assert_eq!(times, descending(0..400));
    assert!(reads["segments"] == 0 && reads["bytes_read"] < world.files.rows().bytes() / 10, "{reads:?}");

    // Once the files are open, the read needs no blocking thread, unless the file system cannot promise that.
    sort(&world);
    let quick = |world: &World, limit| {
        let filter = EventFilter::player("hero");
        world.view().try_player_page(&filter, &Column::event(None), Direction::Backward, None, limit).expect("reads")
    };
    assert!(quick(&world, 10).is_none(), "the newest file is not open yet");
    play(&mut world, 400);
    assert_eq!(quick(&world, 10).expect("is in the open chunk").events.len(), 10);
    world.files.rows().evict(0);
    assert!(quick(&world, 1_000).is_none(), "it needs segments");
    assert_eq!(newest(&world.view(), 1_000).0, descending(0..500));
}

#[test]
fn a_read_of_a_rare_type_does_not_pass_over_all_events_of_the_player() {
    let dir = tempfile::tempdir().expect("directory");
    let mut world = new_world(dir.path());
    let add_round = |world: &mut World, from_ms: i64, count: i64| {
        let mut events = busy(from_ms, count);
        events.push(Event { event_type: "rare".to_owned(), ..events[0].clone() });
        world.apply(append(None, events));
    };
    for round in 0..3 {
        add_round(&mut world, round * 20_000, 20_000);
        world.seal();
        sort(&world);
        world.build();
    }
    // These stay in a row file and in the open chunk.
    add_round(&mut world, 60_000, 2_000);
    sort(&world);
    add_round(&mut world, 62_000, 10);

    let read = |event_type: &str, direction, limit| {
        let reads = Arc::new(ReadStats::default());
        let filter = EventFilter { event_types: Some(vec![event_type.to_owned()]), ..EventFilter::player("hero") };
        let page =
            world.view().counting(reads.clone()).player_page(&filter, &Column::event(None), direction, None, limit);
        let times: Vec<_> = page.expect("reads").events.iter().map(|event| position_of(event).0).collect();
        (times, reads.counts().collect::<HashMap<_, _>>())
    };
    let (times, reads) = read("rare", Direction::Backward, 20);
    assert_eq!(times, [62_000, 60_000, 40_000, 20_000, 0]);
    // The first attempt reads two row files, and the second only the newest.
    assert!(reads["row_files"] == 3 && reads["segments"] >= 3, "{reads:?}");
    assert_eq!(read("rare", Direction::Forward, 4).0, [0, 20_000, 40_000, 60_000]);
    let (times, reads) = read("hit", Direction::Backward, 5_000);
    assert_eq!((times, reads["segments"]), (descending(57_010..62_010), 0));
}

/// Listing the segments would take time in proportion to the history, so the quick read does not.
#[test]
fn the_newest_events_need_no_records_of_segments_before_the_first_file() {
    let dir = tempfile::tempdir().expect("directory");
    let mut world = merges::world(dir.path(), &[busy(0, 100), busy(100, 100)]);
    play(&mut world, 200);
    world.seal();
    sort(&world);
    world.build();
    play(&mut world, 300);
    let quick = |limit| {
        let filter = EventFilter::player("hero");
        world.view().try_player_page(&filter, &Column::event(None), Direction::Backward, None, limit).expect("reads")
    };
    assert!(quick(10).is_none(), "no read has found the time of the earlier events yet");
    assert_eq!(newest(&world.view(), 201).0, descending(199..400));
    assert!(quick(10).is_some_and(|page| page.events.len() == 10 && page.more) && quick(201).is_none());
}

#[test]
fn a_flow_of_erasures_reaches_every_file() {
    let dir = tempfile::tempdir().expect("directory");
    let mut world = new_world(dir.path());
    for from_ms in [0, 100, 200] {
        play(&mut world, from_ms);
        sort(&world);
    }
    // Each erasure affects all three files, and leaves time for one rewrite.
    for player in 0..3 {
        world.apply(Body::ForgetPlayer(ForgetPlayer {
            range: Some(TokenRange::FULL.into()),
            player_id: format!("p{player}"),
            ..Default::default()
        }));
        assert!(maintain(&world, false));
    }
    assert!(world.files.rows().files(KEYSPACE).iter().all(|file| file.events() < 200));
}

#[test]
fn a_corrupt_file_is_bypassed_and_rebuilt() {
    let dir = tempfile::tempdir().expect("directory");
    let mut world = new_world(dir.path());
    for round in 0..3 {
        play(&mut world, round * 100);
        world.seal();
        sort(&world);
        world.build();
    }
    let corrupt = world.files.rows().files(KEYSPACE)[1].clone();
    let mut bytes = fs::read(corrupt.path()).expect("reads");
    let blocks = bytes.len() / 2;
    bytes[..blocks].fill(0);
    fs::write(corrupt.path(), bytes).expect("writes");

    let (times, reads) = newest(&world.view(), 1_000);
    assert!(times == descending(0..300) && reads["segments"] > 0, "{reads:?}");
    catch_up(&world);
    let (times, reads) = newest(&world.view(), 1_000);
    assert!(times == descending(0..300) && reads["segments"] == 0, "{reads:?}");
    assert!(!corrupt.path().exists());
}

#[test]
fn an_erasure_waits_for_every_row_file_including_one_in_progress() {
    let dir = tempfile::tempdir().expect("directory");
    let mut world = new_world(dir.path());
    play(&mut world, 0);
    let pending = draft(&world, &sort_task(&world).expect("has events")).expect("writes");
    let before = world.view();
    world.apply(Body::ForgetPlayer(ForgetPlayer {
        range: Some(TokenRange::FULL.into()),
        player_id: "hero".into(),
        ..Default::default()
    }));
    world.seal();
    world.build();
    while merges::expire(&mut world) {}

    assert_eq!(merges::clean_up(&world), 0, "a file is in progress");
    assert!(pending.install());
    assert_eq!(merges::clean_up(&world), 0, "the file has the player");
    assert!(newest(&world.view(), 10).0.is_empty());
    let leftover = world.files.rows().files(KEYSPACE)[0].path().with_file_name("0000000099.rows");
    fs::copy(world.files.rows().files(KEYSPACE)[0].path(), &leftover).expect("copies");

    catch_up(&world);
    assert_eq!((stored_events(&world), merges::clean_up(&world)), (100, 1));
    assert!(!leftover.exists(), "a file whose deletion has failed");
    assert!(newest(&world.view(), 10).0.is_empty());

    // An older view still sees the player, but must not bring the events back.
    assert_eq!(newest(&before, 10).0, descending(90..100));
    world.files.rows().evict(0);
    assert!(RowTask::Build(1..=200).run(before, &mut |_| scan::Step::Continue).expect("reads").is_none());
}

#[test]
fn expired_events_leave_row_files() {
    let dir = tempfile::tempdir().expect("directory");
    let mut world = new_world(dir.path());
    for from_ms in [0, 100] {
        play(&mut world, from_ms);
        sort(&world);
    }
    for (time_ms, stored) in [(40, 400), (60, 280), (160, 80), (500, 0)] {
        world.apply(Body::DropEventsBefore(DropEventsBefore { time_ms }));
        assert_eq!(newest(&world.view(), 1_000).0, descending(time_ms..200));
        catch_up(&world);
        assert_eq!(stored_events(&world), stored, "from {time_ms}");
    }
}

#[test]
fn older_segments_get_row_files_newest_first_while_there_is_space() {
    let dir = tempfile::tempdir().expect("directory");
    let world = merges::world(dir.path(), &[busy(0, 100), busy(100, 100), busy(200, 100)]);
    let next = |bytes_max| choose(&world.view(), bytes_max, false, Hlc(u64::MAX)).expect("reads");
    assert!(next(1_000).is_none());
    let task = next(BYTES_MAX).expect("there is space");
    assert!(matches!(&task, RowTask::Build(seqs) if *seqs == (401..=600)) && write(&world, &task), "{task:?}");
    catch_up(&world);
    assert_eq!((stored_events(&world), newest(&world.view(), 1_000).1["segments"]), (600, 0));

    // Evicted files are not built again at the same limit.
    let bytes_max = world.files.rows().bytes() - 1;
    assert_eq!(world.files.rows().evict(bytes_max), 1);
    assert!(next(bytes_max).is_none());
}

/// A page ends at a size limit, and the next one continues there, also if a segment has events in between.
#[test]
fn large_events_end_a_page_early() {
    let dir = tempfile::tempdir().expect("directory");
    let large =
        |time_ms| Event { properties: format!(r#"{{"x":"{}"}}"#, "x".repeat(900_000)), ..event((0, time_ms, 0)) };
    let mut world = merges::world(dir.path(), &[(0..12).map(|at| event((0, 2 * at + 1, 1))).collect()]);
    (0..12).for_each(|at| drop(world.apply(append(None, vec![large(2 * at)]))));
    sort(&world);
    let mut times = Vec::new();
    let mut after = None;
    loop {
        let page = world.view().player_page(
            &EventFilter::player("p0"),
            &Column::event(None),
            Direction::Forward,
            after,
            1_000,
        );
        let page = page.expect("reads");
        assert!(page.events.len() < 12);
        times.extend(page.events.iter().map(|event| position_of(event).0));
        after = page.events.last().map(position_of);
        if !page.more {
            break;
        }
    }
    assert_eq!(times, Vec::from_iter(0..24));
}
