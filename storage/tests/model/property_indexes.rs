//! A read through a property index returns the same events as a scan, whichever index files exist, and its work does
//! not grow with the shard.

use std::fs;

use arrow::{array::AsArray, datatypes::Int64Type};
use galoo_proto::{
    command::Split,
    value::{PropertyDeclarations, PropertyDefinition, ValueKind},
};
use galoo_storage::{
    compaction::property_indexes::choose,
    properties::Property,
    scan::{self, Condition, ReadStats, Scalar},
};

use super::*;

/// The members that an event can have for the indexed property `m`.
const MEMBERS: [&str; 12] = [
    r#""other":7"#,
    r#""m":7"#,
    r#""m":7.0"#,
    r#""m":"7""#,
    r#""\u006d":"\u0037""#,
    r#""m":"axe""#,
    r#""m":null"#,
    r#""m":true"#,
    r#""m":-0.0"#,
    r#""m":9007199254740993"#,
    r#""m":18446744073709551617"#,
    r#""m":[7]"#,
];

#[derive(Clone, Debug)]
enum IndexStep {
    /// Appends events given as `(player, time, member)`.
    Append(Vec<(u8, i64, usize)>),
    /// Seals the open chunk and builds a segment.
    Build,
    Merge,
    /// Creates or drops the index. A declared type moves the values that do not fit it into `extra`.
    Declare {
        is_indexed: bool,
        is_int: bool,
    },
    /// Builds the next index.
    Index {
        has_copy: bool,
    },
    Evict,
    /// Flips a bit of an index file at a position in thousandths of its size, or deletes the file for `None`.
    Corrupt {
        file: usize,
        permille: Option<usize>,
    },
    DropBefore(i64),
    Forget(u8),
    /// Deletes the events whose time leaves this remainder when divided by five.
    Delete(i64),
    /// Removes hidden events and obsolete files.
    Expire,
    Crash,
}

fn index_step() -> impl Strategy<Value = IndexStep> {
    prop_oneof![
        6 => prop::collection::vec((0u8..4, 0i64..40, 0..MEMBERS.len()), 1..12).prop_map(IndexStep::Append),
        4 => Just(IndexStep::Build),
        1 => Just(IndexStep::Merge),
        1 => (prop::bool::weighted(0.8), any::<bool>())
            .prop_map(|(is_indexed, is_int)| IndexStep::Declare { is_indexed, is_int }),
        6 => prop::bool::weighted(0.8).prop_map(|has_copy| IndexStep::Index { has_copy }),
        1 => Just(IndexStep::Evict),
        2 => (0usize..4, prop::option::of(0usize..1_000))
            .prop_map(|(file, permille)| IndexStep::Corrupt { file, permille }),
        1 => (0i64..20).prop_map(IndexStep::DropBefore),
        1 => (0u8..4).prop_map(IndexStep::Forget),
        1 => (0i64..5).prop_map(IndexStep::Delete),
        1 => Just(IndexStep::Expire),
        1 => Just(IndexStep::Crash),
    ]
}

fn event_with(player: &str, event_time_ms: i64, members: &str) -> Event {
    Event {
        player_id: player.to_owned(),
        event_time_ms,
        event_type: "hit".to_owned(),
        properties: format!("{{{members}}}"),
        ..Event::default()
    }
}

fn declare(world: &mut World, is_indexed: bool, is_int: bool) {
    let int = PropertyDefinition { name: "m".into(), kind: ValueKind::Int.into() };
    let declared = PropertyDeclarations {
        properties: is_int.then_some(int).into_iter().collect(),
        revision: world.log.len() as u64 + 1,
        indexed: is_indexed.then(|| "m".to_owned()).into_iter().collect(),
    };
    world.apply(Body::DeclareProperties(declared));
}

/// Builds the next index, and returns whether there was one.
fn index_next(world: &World, copy_bytes_max: u64) -> bool {
    let task = choose(&world.view(), copy_bytes_max).expect("chooses");
    task.is_some_and(|task| task.run(world.view(), &mut |_| scan::Step::Continue).expect("builds"))
}

fn index_all(world: &World) {
    assert!((0..1_000).any(|_| !index_next(world, u64::MAX)), "the builds do not end");
}

/// Returns the files in a world's segment directory that are not segments, sorted by name.
fn index_files(world: &World) -> Vec<PathBuf> {
    let entries = fs::read_dir(world.dir.join(world.keyspace.to_string())).into_iter().flatten();
    let mut paths: Vec<PathBuf> = entries.map(|entry| entry.expect("lists").path()).collect();
    paths.retain(|path| path.extension().is_none_or(|extension| extension != "parquet"));
    paths.sort();
    paths
}

fn expire(world: &mut World) {
    while merges::expire(world) {}
    deletions::complete(world);
    merges::clean_up(world);
    world.flush();
    world.retired.sweep(world.engine.as_ref(), &world.files).expect("sweeps");
}

fn equal_to(values: Vec<Scalar>) -> EventFilter {
    let conditions = vec![Condition { property: "m".to_owned(), test: scan::Test::Is(values) }];
    EventFilter { conditions, ..EventFilter::default() }
}

fn text(text: &str) -> Scalar {
    Scalar::String(text.to_owned())
}

fn source_seqs(view: &View, source: &Source, filter: &EventFilter) -> Vec<u64> {
    let mut seqs = Vec::new();
    for batch in view.source_batches(source, &Arc::from([Column::Seq]), &Arc::new(filter.clone())).expect("reads") {
        let batch = batch.expect("reads");
        seqs.extend(batch.column(0).as_primitive::<Int64Type>().values().iter().map(|seq| seq.cast_unsigned()));
    }
    // A segment's events have no order.
    seqs.sort_unstable();
    seqs
}

/// Compares lookups with the events of an unfiltered scan, which never uses an index.
fn check_lookups(world: &World) {
    let view = world.view();
    let read = |events: galoo_storage::view::Events| events.collect::<Result<Vec<_>, _>>().expect("reads");
    let all = read(view.events_after(Seq(0), EventFilter::default()));
    for values in [
        vec![Scalar::Int(7)],
        vec![text("7")],
        vec![Scalar::Float(7.0), text("axe"), Scalar::Bool(true), Scalar::Int(0), text("absent")],
        vec![Scalar::Int(9_007_199_254_740_993), Scalar::Float(18_446_744_073_709_551_616.0)],
        vec![Scalar::Null, text("axe")],
    ] {
        let filter = EventFilter { time_ms: 2..38, ..equal_to(values) };
        let passes = |stored: &&StoredEvent| {
            let event = stored.event.as_ref().expect("event");
            let mut members = properties::members(&event.properties).map(|member| member.expect("parses"));
            let value = members.find(|(name, _)| name == "m").and_then(|(_, raw)| Property::parse(raw));
            filter.time_ms.contains(&event.event_time_ms) && filter.conditions[0].holds(value.as_ref())
        };
        let mut expected: Vec<StoredEvent> = all.iter().filter(passes).cloned().collect();
        assert_eq!(read(view.events_after(Seq(0), filter.clone())), expected, "{filter:?}");

        for source in view.sources().expect("reads") {
            let mut in_order = source_seqs(&view, source, &EventFilter::default());
            in_order.retain(|seq| expected.iter().any(|stored| stored.seq == *seq));
            assert_eq!(source_seqs(&view, source, &filter), in_order, "{filter:?}");
        }

        let middle = view.state().last_seq / 2;
        expected.retain(|stored| stored.seq < middle);
        expected.reverse();
        assert_eq!(read(view.events_before(Seq(middle), filter.clone())), expected, "{filter:?}");
    }

    // No index outlives its segment, so none retains the events that a rewrite has removed.
    for path in index_files(world) {
        let name = path.file_name().and_then(|name| name.to_str()).expect("a name");
        let (segment, _) = name.split_once('-').expect("the name of an index");
        assert!(path.with_file_name(format!("{segment}.parquet")).exists(), "{name}");
    }
}

fn run_index_step(world: &mut World, step: &IndexStep) {
    match *step {
        IndexStep::Append(ref events) => {
            let events = events.iter().map(|&(player, time, member)| {
                event_with(&format!("p{player}"), time, &format!(r#""t":{time},{}"#, MEMBERS[member]))
            });
            world.apply(append(None, events.collect()));
        }
        IndexStep::Build => {
            world.seal();
            world.build();
        }
        IndexStep::Merge => {
            let segments = merges::segments(world);
            assert!(segments.len() < 2 || merges::merge(world, &segments[..2]));
        }
        IndexStep::Declare { is_indexed, is_int } => declare(world, is_indexed, is_int),
        IndexStep::Index { has_copy } => _ = index_next(world, if has_copy { u64::MAX } else { 0 }),
        IndexStep::Evict => {
            let indexes = world.files.property_indexes();
            indexes.evict(indexes.copy_bytes().saturating_sub(1)).expect("evicts");
        }
        IndexStep::Corrupt { file, permille } => {
            let Some(path) = index_files(world).into_iter().nth(file) else { return };
            let mut bytes = fs::read(&path).expect("reads");
            match permille.map(|permille| bytes.len() * permille / 1_000).filter(|_| !bytes.is_empty()) {
                Some(offset) => {
                    bytes[offset] ^= 4;
                    fs::write(&path, bytes).expect("writes");
                }
                None => fs::remove_file(&path).expect("removes"),
            }
        }
        IndexStep::DropBefore(time_ms) => _ = world.apply(Body::DropEventsBefore(DropEventsBefore { time_ms })),
        IndexStep::Forget(player) => {
            let forget = ForgetPlayer {
                range: Some(TokenRange::FULL.into()),
                player_id: format!("p{player}"),
                ..Default::default()
            };
            world.apply(Body::ForgetPlayer(forget));
        }
        IndexStep::Delete(remainder) => _ = deletions::correct(world, remainder, None),
        IndexStep::Expire => expire(world),
        IndexStep::Crash => world.crash(),
    }
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(tier::pick(40, 3_000)))]

    #[test]
    fn lookups_equal_a_scan(steps in prop::collection::vec(index_step(), 1..30)) {
        let dir = tempfile::tempdir().expect("directory");
        let mut world = merges::world(dir.path(), &[]);
        declare(&mut world, true, false);
        for step in &steps {
            run_index_step(&mut world, step);
            check_lookups(&world);
        }

        // Both halves of a split share the indexes until they rewrite their segments.
        index_all(&world);
        let child = ShardId(9);
        world.apply(Body::Split(Split { shard: child.0, start: 1 << 63, end: 0, nodes: vec![1] }));
        let other = splits::open_child(&world, child);
        for mut half in [other, world] {
            check_lookups(&half);
            expire(&mut half);
            index_all(&half);
            check_lookups(&half);
        }
    }
}

const MATCH_EVENTS: u64 = 200;
const SEGMENT_MATCHES: u64 = 60;

/// Returns an id whose order says nothing about its number, so that page statistics cannot find it.
fn random_id(number: u64) -> String {
    format!("id{:016x}", galoo_proto::Token::of(&number.to_string()).0)
}

/// Appends the matches of one segment. Each has 100 players, who also play other matches.
fn play(world: &mut World, segment: u64) {
    for number in segment * SEGMENT_MATCHES..(segment + 1) * SEGMENT_MATCHES {
        let events = (number * MATCH_EVENTS..(number + 1) * MATCH_EVENTS).map(|event| {
            let members = format!(r#""m":"{}","shot":"{}""#, random_id(number), random_id(event));
            event_with(&format!("p{}", event / 2 % 1_000), event.cast_signed(), &members)
        });
        world.apply(append(None, events.collect()));
    }
}

/// Returns the number of events with a value, and the counters of that read.
fn measure(world: &World, value: Scalar) -> (u64, HashMap<&'static str, u64>) {
    let reads = Arc::new(ReadStats::default());
    let events = world.view().counting(reads.clone()).events_after(Seq(0), equal_to(vec![value]));
    let count = events.collect::<Result<Vec<_>, _>>().expect("reads").len();
    (count as u64, reads.counts().collect())
}

#[test]
fn the_work_of_a_lookup_follows_its_events_and_not_the_shard() {
    let dir = tempfile::tempdir().expect("directory");
    let mut world = merges::world(dir.path(), &[]);
    let one_match = |world: &World| {
        let (count, counters) = measure(world, text(&random_id(7)));
        assert_eq!(count, MATCH_EVENTS);
        counters
    };

    play(&mut world, 0);
    let scan = one_match(&world);
    declare(&mut world, true, false);
    let lookup = one_match(&world);
    assert!(lookup["bytes_read"] * 20 < scan["bytes_read"], "in a chunk: {lookup:?}, {scan:?}");

    run_index_step(&mut world, &IndexStep::Build);
    let scan = one_match(&world);
    index_all(&world);
    let lookup = one_match(&world);
    assert_eq!((scan["index_lookups"], lookup["index_lookups"], lookup["pages"]), (0, 1, 0));
    assert!(lookup["bytes_read"] * 10 < scan["bytes_read"], "in a segment: {lookup:?}, {scan:?}");

    // Each further segment costs one bucket of keys, also after a restart.
    for segment in 1..3 {
        play(&mut world, segment);
        run_index_step(&mut world, &IndexStep::Build);
    }
    index_all(&world);
    world.flush();
    world.crash();
    let larger = one_match(&world);
    assert_eq!((larger["index_lookups"], larger["pages"]), (3, 0));
    assert!(larger["bytes_read"] <= lookup["bytes_read"] + 2 * 1_024, "{larger:?}, {lookup:?}");

    // Without copies, only the segment that has the match is scanned.
    world.files.property_indexes().evict(0).expect("evicts");
    let evicted = one_match(&world);
    assert_eq!((evicted["index_lookups"], evicted["segments"]), (2, 1));
    index_all(&world);
    assert_eq!(one_match(&world), larger, "the copies are rebuilt");

    declare(&mut world, false, false);
    assert!(!index_next(&world, u64::MAX) && index_files(&world).is_empty());
    assert_eq!(world.files.property_indexes().bytes(), 0);
}

/// The segment exceeds one run of the build, and half of its events exceed the limit of a lookup.
#[test]
fn a_rare_value_is_found_in_every_run_and_a_frequent_one_by_a_scan() {
    let dir = tempfile::tempdir().expect("directory");
    let padding = "x".repeat(2_100);
    let events = (0..9_000).map(|number: i64| {
        let value = if number % 2 == 0 { -1 } else { number % 100 };
        event_with(&format!("p{number}"), number, &format!(r#""m":{value},"padding":"{padding}""#))
    });
    let mut world = merges::world(dir.path(), &[events.collect()]);
    declare(&mut world, true, false);
    index_all(&world);
    for (value, count, lookups) in [(7, 90, 1), (8, 0, 1), (-1, 4_500, 0)] {
        let (found, counters) = measure(&world, Scalar::Int(value));
        assert_eq!((found, counters["index_lookups"]), (count, lookups), "{value}");
    }
}

#[test]
fn a_build_leaves_no_file_if_its_segment_is_removed() {
    let dir = tempfile::tempdir().expect("directory");
    let mut world = merges::world(dir.path(), &[vec![event_with("ann", 1, r#""m":7"#)]]);
    declare(&mut world, true, false);
    let task = choose(&world.view(), u64::MAX).expect("chooses").expect("a task");
    let built = task.run(world.view(), &mut |_| {
        world.files.remove(world.keyspace, galoo_proto::SegmentId(task.segment.id)).expect("removes");
        scan::Step::Continue
    });
    assert!(matches!(built, Err(galoo_storage::Error::Cancelled)), "{built:?}");
    assert!(index_files(&world).is_empty());
}

#[test]
fn a_flipped_bit_at_any_offset_of_an_index_is_detected_and_repaired() {
    let dir = tempfile::tempdir().expect("directory");
    let mut world = merges::world(dir.path(), &[vec![event_with("ann", 1, r#""m":7"#)]]);
    declare(&mut world, true, false);
    index_all(&world);
    let paths = index_files(&world);
    assert_eq!(paths.len(), 2);
    for path in paths {
        let intact = fs::read(&path).expect("reads");
        for offset in 0..intact.len() {
            let mut bytes = intact.clone();
            bytes[offset] ^= 0x40;
            fs::write(&path, bytes).expect("writes");
            let (count, counters) = measure(&world, Scalar::Int(7));
            assert_eq!((count, counters["index_lookups"]), (1, 0), "{offset} of {path:?}");
            assert_eq!(world.files.property_indexes().take_corrupt(), [world.keyspace]);
            index_all(&world);
            assert_eq!(fs::read(&path).expect("is rebuilt"), intact);
        }
    }
}
