//! Segments of every layout return exactly the events that were put into them.

use std::{collections::BTreeMap, sync::Arc};

use arrow::record_batch::RecordBatch;
use galoo_proto::{
    Hlc, Keyspace, SegmentId, Seq, ShardId, Token, TokenRange, record,
    value::{PropertyDeclarations, PropertyDefinition, ValueKind},
};
use parquet::arrow::arrow_reader::ParquetRecordBatchReaderBuilder;
use proptest::prelude::*;
use tempfile::TempDir;

use super::*;
use crate::{
    Result,
    chunk::EventRow,
    properties::{self, ColumnType, Kinds, count_members},
    scan::{Column, Condition, EventFilter, ReadStats, Scalar, Step, Test, all_hold, columns::RowColumns},
};

const KEYSPACE: Keyspace = Keyspace(1);
const DAY_MS: i64 = 86_400_000;

#[derive(Clone, Debug)]
struct Event {
    player: String,
    time_ms: i64,
    event_type: String,
    properties: String,
}

fn rows(events: &[Event], first_seq: u64) -> impl Iterator<Item = EventRow<'_>> {
    (first_seq..).zip(events).map(|(seq, Event { player, time_ms, event_type, properties })| EventRow {
        player,
        time_ms: *time_ms,
        seq: Seq(seq),
        ingest: Hlc(seq << 20),
        event_type,
        properties,
    })
}

struct Disk {
    files: SegmentFiles,
    _dir: TempDir,
}

impl Disk {
    fn new() -> Self {
        let dir = tempfile::tempdir().expect("a directory");
        Self { files: SegmentFiles::new(dir.path()).expect("opens"), _dir: dir }
    }

    /// The property `d` is declared as an integer, so its other values go to `extra`.
    fn build(&self, events: &[Event], first_seq: u64, layout: Layout) -> record::Segment {
        let declaration = PropertyDefinition { name: "d".to_owned(), kind: ValueKind::Int.into() };
        let declared = PropertyDeclarations { properties: vec![declaration], ..PropertyDeclarations::default() };
        let mut builder = SegmentBuilder::new(&declared);
        rows(events, first_seq).for_each(|event| builder.push(&event).expect("parses"));
        let id = SegmentId(first_seq);
        builder.finish(&self.files.path(KEYSPACE, id), id, layout, &mut |_| Ok(())).expect("writes")
    }

    fn open(&self, record: &record::Segment) -> Result<Arc<SegmentFile>> {
        self.files.open(ShardId(1), KEYSPACE, record)
    }

    fn merge(&self, inputs: &[record::Segment], layout: Layout, retain: &RetainFilter) -> record::Segment {
        let id = SegmentId(1 << 48);
        let target = (&*self.files.path(KEYSPACE, id), id);
        let merged = merge(inputs, &|record| self.open(record), target, layout, retain, &mut |_| Step::Continue);
        merged.expect("merges").expect("is not cancelled")
    }

    fn scan(&self, record: &record::Segment, columns: &Arc<[Column]>, filter: &EventFilter) -> Vec<RecordBatch> {
        let scan = SegmentScan::open(self.open(record).expect("opens"), columns, &Arc::new(filter.clone()), None, None);
        scan.expect("starts").collect::<Result<_>>().expect("reads")
    }

    /// Opens a file with Parquet's own reader.
    fn parquet(&self, record: &record::Segment) -> ParquetRecordBatchReaderBuilder<std::fs::File> {
        let file = std::fs::File::open(self.files.path(KEYSPACE, SegmentId(record.id))).expect("opens");
        ParquetRecordBatchReaderBuilder::try_new(file).expect("is Parquet")
    }
}

/// Returns each row as text, with the members of objects sorted. The rows are sorted too.
fn printed(batches: &[RecordBatch]) -> Vec<Vec<String>> {
    let mut rows = Vec::new();
    for batch in batches {
        for row in 0..batch.num_rows() {
            let cell = |(field, array): (&arrow::datatypes::FieldRef, &arrow::array::ArrayRef)| {
                let text = arrow::util::display::array_value_to_string(array, row).expect("prints");
                match field.name().as_str() {
                    "properties" => sorted_members(&text),
                    _ => format!("{} {text}", array.is_valid(row)),
                }
            };
            rows.push(batch.schema().fields().iter().zip(batch.columns()).map(cell).collect());
        }
    }
    rows.sort();
    rows
}

fn sorted_members(json: &str) -> String {
    let mut members: Vec<_> = properties::members(json).map(|member| member.expect("parses")).collect();
    members.sort();
    format!("{members:?}")
}

fn passes(filter: &EventFilter, event: &EventRow<'_>) -> bool {
    filter.time_ms.contains(&event.time_ms)
        && filter.seqs.contains(&event.seq.0)
        && filter.takes_type(event.event_type)
        && filter.takes_token_of(event.player)
        && filter.players.as_ref().is_none_or(|players| players.iter().any(|player| player == event.player))
        && all_hold(&filter.conditions, event.properties).expect("parses")
}

/// Returns the rows that a chunk with the same events gives.
fn expected<'e>(
    events: impl Iterator<Item = EventRow<'e>>,
    columns: &[Column],
    filter: &EventFilter,
) -> Vec<Vec<String>> {
    let mut found = RowColumns::new(columns);
    events.filter(|event| passes(filter, event)).for_each(|event| found.push(&event).expect("parses"));
    printed(&[found.finish().expect("builds")])
}

const VALUES: [&str; 10] = ["1", "-7", "9007199254740993", "2.5", "true", "null", "\"é\\\"\"", "\"3\"", "[1]", "1e999"];

/// The last two have the same token.
const PLAYERS: [&str; 6] = ["p0", "p1", "p2", "p3", "koogfdmfbjffkkeb", "pebloephjjccdgck"];

/// Events whose properties mostly belong to their type, so that they share slots.
fn events() -> impl Strategy<Value = Vec<Event>> {
    let members = prop::collection::btree_map(0..6_usize, prop_oneof![3 => Just(0), 1 => 0..VALUES.len()], 0..4);
    let event =
        (0..PLAYERS.len(), -3..12_i64, 0..6_usize, members).prop_map(|(player, time_ms, event_type, members)| {
            let member = |(name, value): (&usize, &usize)| match name {
                0 => format!("\"d\":{}", VALUES[*value]),
                1 => format!("\"all\":{}", VALUES[*value]),
                2 => format!("\"pair{}\":{}", event_type / 2, VALUES[*value]),
                _ => format!("\"t{event_type}:{name}\":{}", VALUES[(value + name) % VALUES.len()]),
            };
            let properties = format!("{{{}}}", members.iter().map(member).collect::<Vec<_>>().join(","));
            Event { player: PLAYERS[player].to_owned(), time_ms, event_type: format!("t{event_type}"), properties }
        });
    prop::collection::vec(event, 2..120)
}

fn layouts() -> impl Strategy<Value = Layout> {
    (10..400_u64, 1..20_usize, 600..20_000_usize).prop_map(|(window_event_days_max, run_events_min, buffer_bytes)| {
        Layout { day_ms: 2, window_event_days_max, run_events_min, player_events_min: 0, buffer_bytes }
    })
}

fn filters() -> Vec<EventFilter> {
    let all = EventFilter::default;
    let types = |names: &[&str]| Some(names.iter().map(|name| (*name).to_owned()).collect());
    let having = |name: &str, test| vec![Condition { property: name.to_owned(), test }];
    vec![
        all(),
        EventFilter { time_ms: 1..6, ..all() },
        EventFilter { seqs: 2..=40, tokens: TokenRange { start: Token::of("p1").0, end: 0 }, ..all() },
        EventFilter { event_types: types(&["t1"]), ..all() },
        EventFilter { event_types: types(&["t0", "t3", "absent"]), time_ms: -1..9, ..all() },
        EventFilter { players: types(&["p0", "p3", "absent"]), ..all() },
        EventFilter { event_types: types(&["t2"]), ..EventFilter::player("p2") },
        EventFilter::player(PLAYERS[4]),
        EventFilter { conditions: having("t1:3", Test::Exists), ..all() },
        EventFilter { conditions: having("pair0", Test::Absent), event_types: types(&["t1", "t4"]), ..all() },
        EventFilter { conditions: having("pair1", Test::AtMost(Scalar::Int(1))), ..all() },
        EventFilter { conditions: having("d", Test::Greater(Scalar::Float(2.0))), ..all() },
    ]
}

fn projections() -> Vec<Arc<[Column]>> {
    use ColumnType::{Bool, Decimal, Float, Int, Text};
    let typed = |name: &str| {
        let converted =
            [Bool, Int, Decimal, Float, Text].map(|column_type| Column::Property { name: name.into(), column_type });
        let exact = [Int, Float].map(|column_type| Column::Unconverted { name: name.into(), column_type });
        [Column::Seq].into_iter().chain(converted).chain(exact).collect()
    };
    let members = ["t1:4", "d", "pair2"].map(str::to_owned);
    let general = [Column::event(None), Column::event(Some(&members)), Arc::from([Column::IngestTime]), Arc::from([])];
    general.into_iter().chain(["d", "pair0", "t1:3"].map(typed)).collect()
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(24))]

    #[test]
    fn a_merge_of_any_layouts_reads_like_a_chunk(
        events in events(),
        [first, second, output] in [layouts(), layouts(), layouts()],
        from_ms in -6..2_i64,
    ) {
        let disk = Disk::new();
        let (early, late) = events.split_at(events.len() / 2);
        let inputs = [disk.build(early, 1, first), disk.build(late, 1 + early.len() as u64, second)];
        let merged = disk.merge(&inputs, output, &RetainFilter { from_ms, ..RetainFilter::ALL });
        let retained: Vec<_> = rows(&events, 1).filter(|event| event.time_ms >= from_ms).collect();
        prop_assert_eq!(merged.rows, retained.len() as u64);
        prop_assume!(has_file(&merged));

        for (record, events) in [(&inputs[0], rows(early, 1).collect()), (&merged, retained)] {
            for (filter, columns) in filters().iter().flat_map(|filter| projections().into_iter().map(move |columns| (filter, columns))) {
                let found = printed(&disk.scan(record, &columns, filter));
                prop_assert_eq!(found, expected(events.iter().copied(), &columns, filter), "{:?} {:?}", filter, columns);
            }

            let file = disk.open(record).expect("opens");
            let mut sorted = events.clone();
            sorted.sort_by_key(|event| (Token::of(event.player), event.player, event.time_ms, event.seq));
            let sorted: Vec<_> = sorted.iter().map(|event| (event.seq, sorted_members(event.properties))).collect();
            let mut found = Vec::new();
            sorted_events(&file, record, 0..=u64::MAX, &mut |_, event| {
                found.push((event.seq, sorted_members(event.properties)));
                Ok(())
            }).expect("reads");
            prop_assert_eq!(&found, &sorted);


            let [mut counted, mut kinds] = [BTreeMap::<(String, u8), u64>::new(), BTreeMap::new()];
            file.count_kinds(&mut |name, Kinds(kind), count| *counted.entry((name.to_owned(), kind)).or_default() += count).expect("counts");
            for event in &events {
                let mut add = |name: &str, Kinds(kind), count| *kinds.entry((name.to_owned(), kind)).or_default() += count;
                count_members(event.properties, &mut add).expect("parses");
            }
            prop_assert_eq!(counted, kinds);
        }
    }
}

/// Returns sessions of 20 events over four weeks. Each of `types` types has two properties of its own.
fn game(count: usize, types: usize) -> Vec<Event> {
    let event = |number: usize| {
        let session = number / 20;
        let own = (number * number / 7 + session) % types;
        Event {
            player: format!("{}{}", "é".repeat(session % 9), session % 997),
            time_ms: (number * 28 / count) as i64 * DAY_MS + number as i64,
            event_type: format!("t{own}"),
            properties: format!(r#"{{"country":"c{}","n{own}":{number},"s{own}":"v{}"}}"#, session % 7, number % 5),
        }
    };
    (0..count).map(event).collect()
}

/// The runs have several pages and batches, and the filters leave both short and long gaps in them.
#[test]
fn a_wide_game_has_few_columns_and_scans_skip_other_types_and_times() {
    let disk = Disk::new();
    let events = game(80_000, 300);
    let layout = Layout { run_events_min: 9_000, ..Layout::default() };
    let record = disk.build(&events, 1, layout);
    let names: Vec<_> = disk.parquet(&record).schema().fields().iter().map(|field| field.name().clone()).collect();
    assert_eq!(names[6..], ["s:country", "i0", "s0"]);

    let types = |ids: std::ops::Range<usize>| Some(ids.map(|id| format!("t{id}")).collect());
    let half = TokenRange { start: 1 << 62, end: 3 << 62 };
    let n7 = Column::Property { name: "n7".to_owned(), column_type: ColumnType::Int };
    let columns: Arc<[Column]> = Arc::from([Column::Seq, n7]);
    let having = vec![Condition { property: "n7".to_owned(), test: Test::Exists }];
    for (filter, pages_percent_max) in [
        (EventFilter { event_types: types(7..8), ..EventFilter::default() }, 35),
        (EventFilter { conditions: having, ..EventFilter::default() }, 35),
        (EventFilter { time_ms: DAY_MS..2 * DAY_MS, ..EventFilter::default() }, 75),
        (EventFilter { event_types: types(0..40), tokens: half, ..EventFilter::default() }, 80),
        (EventFilter::player("é1"), 25),
    ] {
        let reads = Arc::new(ReadStats::default());
        let file = disk.open(&record).expect("opens");
        let scan = SegmentScan::open(file, &columns, &Arc::new(filter.clone()), None, Some(&reads)).expect("starts");
        let found = printed(&scan.collect::<Result<Vec<_>>>().expect("reads"));
        assert!(!found.is_empty() && found == expected(rows(&events, 1), &columns, &filter), "{filter:?}");
        let counts: BTreeMap<_, _> = reads.counts().collect();
        let percent = 100 * counts["pages"] / (counts["pages"] + counts["pages_pruned"]);
        assert!(percent <= pages_percent_max, "{percent} % of the pages for {filter:?}");
    }
}

#[test]
fn a_read_by_player_excludes_another_player_with_the_same_token() {
    let [.., first, second] = PLAYERS;
    assert_eq!(Token::of(first), Token::of(second));
    let layout = Layout { day_ms: 1, window_event_days_max: 1, ..Layout::default() };
    let columns = Column::event(None);
    let filter = EventFilter::player(first);
    for players in [[first, first, first], [first, second, first], [second, second, second]] {
        let event = |(time_ms, player): (i64, &str)| Event {
            player: player.to_owned(),
            time_ms,
            event_type: "login".to_owned(),
            properties: "{}".to_owned(),
        };
        let events: Vec<_> = (0..).zip(players).map(event).collect();
        let disk = Disk::new();
        let record = disk.build(&events, 1, layout);
        assert_eq!(disk.parquet(&record).metadata().num_row_groups(), 3);
        assert_eq!(printed(&disk.scan(&record, &columns, &filter)), expected(rows(&events, 1), &columns, &filter));
    }
}

#[test]
fn types_beyond_the_limit_of_names_keep_their_properties() {
    let disk = Disk::new();
    let event = |number: usize| Event {
        player: "p".to_owned(),
        time_ms: 0,
        event_type: format!("t{number}"),
        properties: format!(r#"{{"n{number}":{number}}}"#),
    };
    let events: Vec<_> = (0..1_100).map(event).collect();
    let record = disk.build(&events, 1, Layout { run_events_min: 50, ..Layout::default() });
    let some = Some(["t3", "t1050", "t1099"].map(str::to_owned).to_vec());
    for filter in [EventFilter::default(), EventFilter { event_types: some, ..EventFilter::default() }] {
        let columns = Column::event(None);
        assert!(printed(&disk.scan(&record, &columns, &filter)) == expected(rows(&events, 1), &columns, &filter));
    }
}

#[test]
fn a_rewrite_drops_the_names_that_only_removed_events_had() {
    let disk = Disk::new();
    let mut events = game(40, 5);
    events[0] =
        Event { time_ms: -1, event_type: "secret".into(), properties: r#"{"secret":1}"#.into(), ..events[0].clone() };
    let built = disk.build(&events, 1, Layout::default());
    let rewritten =
        disk.merge(std::slice::from_ref(&built), Layout::default(), &RetainFilter { from_ms: 0, ..RetainFilter::ALL });
    let has_name = |record: &record::Segment| {
        let bytes = std::fs::read(disk.files.path(KEYSPACE, SegmentId(record.id))).expect("reads");
        memchr::memmem::find(&bytes, b"secret").is_some()
    };
    assert!(has_name(&built) && !has_name(&rewritten));
}

/// Comparing each row with each listed player would take 10^11 steps, and exceed the test runner's time limit.
#[test]
fn a_scan_can_name_half_a_million_players() {
    let event = |number| Event {
        player: format!("p{number}"),
        time_ms: 0,
        event_type: "login".into(),
        properties: String::new(),
    };
    let events: Vec<_> = (0..500_000).map(event).collect();
    let disk = Disk::new();
    let record = disk.build(&events, 1, Layout::default());

    let mut players: Vec<_> = events.into_iter().map(|event| event.player).filter(|id| !id.ends_with("00")).collect();
    let listed = players.iter().rev().cloned().chain(["absent".to_owned()]).collect();
    let found = disk.open(&record).expect("opens").stored_players(listed).expect("reads");
    players.sort();
    assert!(found.iter().eq(&players), "found {} of {} players", found.len(), players.len());
}
