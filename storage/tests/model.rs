//! Model-based tests of a shard: after any sequence of commands, crashes, seals and segment builds, its content matches
//! a plain list of events.
//!
//! The tests check that a batch takes effect once (P3, exactly once), that every engine and tier has the same content
//! (P5, replicas agree), and that replaying the log from the last flush after a crash gives the same outcomes.
//!
//! This file models the events of one shard in detail. `features` has the model of a game with several shards.

#[path = "model/accounts.rs"]
mod accounts;
#[path = "model/aliases.rs"]
mod aliases;
#[path = "model/catalog.rs"]
mod catalog;
#[path = "model/changes.rs"]
mod changes;
#[path = "model/columns.rs"]
mod columns;
#[path = "model/corrections.rs"]
mod corrections;
#[path = "model/deletions.rs"]
mod deletions;
#[path = "model/disk_faults.rs"]
mod disk_faults;
#[path = "model/erasure_guard.rs"]
mod erasure_guard;
#[path = "model/features.rs"]
mod features;
#[path = "model/formats.rs"]
mod formats;
#[path = "model/game.rs"]
mod game;
#[path = "model/groups.rs"]
mod groups;
#[path = "model/history.rs"]
mod history;
#[path = "model/idempotency.rs"]
mod idempotency;
#[path = "model/indexes.rs"]
mod indexes;
#[path = "model/jobs.rs"]
mod jobs;
#[path = "model/large_tables.rs"]
mod large_tables;
#[path = "model/leaderboards.rs"]
mod leaderboards;
#[path = "model/merges.rs"]
mod merges;
#[path = "model/operations.rs"]
mod operations;
#[path = "model/order.rs"]
mod order;
#[path = "model/overflow.rs"]
mod overflow;
#[path = "model/partial_apply.rs"]
mod partial_apply;
#[path = "model/partitions.rs"]
mod partitions;
#[path = "model/privacy.rs"]
mod privacy;
#[path = "model/producer_outcomes.rs"]
mod producer_outcomes;
#[path = "model/producers.rs"]
mod producers;
#[path = "model/property_indexes.rs"]
mod property_indexes;
#[path = "model/readers.rs"]
mod readers;
#[path = "model/recording.rs"]
mod recording;
#[path = "model/remote.rs"]
mod remote;
#[path = "model/retention.rs"]
mod retention;
#[path = "model/rollups.rs"]
mod rollups;
#[path = "model/row_columns.rs"]
mod row_columns;
#[path = "model/row_files.rs"]
mod row_files;
#[path = "model/rows.rs"]
mod rows;
#[path = "model/scans.rs"]
mod scans;
#[path = "model/screening.rs"]
mod screening;
#[path = "model/snapshot.rs"]
mod snapshot;
#[path = "model/split_erasure.rs"]
mod split_erasure;
#[path = "model/splits.rs"]
mod splits;
#[path = "model/state.rs"]
mod state;
#[path = "model/stream.rs"]
mod stream;
#[path = "model/undo.rs"]
mod undo;

use std::{
    cell::RefCell,
    collections::{BTreeMap, HashMap},
    path::{Path, PathBuf},
    sync::{
        Arc,
        atomic::{AtomicU64, Ordering},
    },
};

use galoo_harness::tier;
use galoo_proto::{
    ChunkId, GameId, Hlc, Keyspace, Seq, ShardId, TokenRange,
    command::{
        AppendEvents, BatchId, Command, DropBuckets, DropEventsBefore, DropRollup, ForgetPlayer, MutatePlayer, Outcome,
        PropertyKinds, RollupChanged, Seal, SetEventIdWindow, command::Body, outcome,
    },
    value::{
        Cell, Event, Mutation, Null, Precondition, StoredEvent, Value, mutation::Change, precondition::Test,
        value::Kind,
    },
};
use galoo_storage::{
    chunk::index::ChunkIndexes,
    compaction::{RetiredFiles, build_segment, commit_segment, referenced_segments},
    engine::{Direction, Engine, Family, memory::MemoryEngine, rocks, rocks::RocksEngine},
    key,
    key::Selection,
    properties,
    rollup::maintain::materialize::{Priority, StepLimits},
    row_file::Draft,
    scan::{Column, EventFilter},
    segment::{Layout, SegmentFiles},
    shard::{Checksum, Shard},
    view::{Events, Source, View},
};
use proptest::{prelude::*, test_runner::TestRunner};
use prost::Message;

const KEYSPACE: Keyspace = Keyspace(3);
const SHARD: ShardId = ShardId(5);

#[derive(Clone, Debug)]
enum Step {
    /// Appends events given as `(player, time, kind)`, with the producer batch number `number` if it is set.
    Append { number: Option<u64>, events: Vec<(u8, i64, u8)> },
    /// Retries an earlier append.
    Repeat(usize),
    /// Appends events with event ids. The id 0 means that the event has none.
    Named(Vec<((u8, i64, u8), u8)>),
    /// Shortens the event id window to this many commands. Each command advances the clock by 1 ms.
    Window(u64),
    /// Adds to a player's counter if it has the expected value.
    Increment { player: u8, by: i64, expected: Option<i64> },
    /// Deletes a player's counter.
    Delete { player: u8 },
    /// Seals the open chunk.
    Seal,
    /// Turns all sealed chunks into one segment.
    Build,
    /// Merges `count` segments, starting at index `from`.
    Merge { from: usize, count: usize },
    /// Drops the events before a time.
    DropBefore(i64),
    /// Physically removes as many expired and erased events as possible.
    Expire,
    /// Forgets a player.
    Forget { player: u8 },
    /// Declares kinds of properties.
    Declare(u8),
    /// Defines a rollup of this kind.
    Define(u64),
    /// Drops the rollup at this index.
    Drop(usize),
    /// Drops buckets of a tier of a rollup.
    DropBuckets { position: usize, tier: u32, before_ms: i64 },
    /// Runs one materialization step for every rollup.
    Materialize,
    /// Packs every rollup's buckets that end before this time.
    Pack(i64),
    /// Changes the row files.
    RowFiles(row_files::RowStep),
    /// Flushes the engine.
    Flush,
    /// Discards unflushed writes and replays the log.
    Crash,
}

fn steps() -> impl Strategy<Value = Vec<Step>> {
    prop::collection::vec(step(), 1..28)
}

fn step() -> impl Strategy<Value = Step> {
    let events = prop::collection::vec((0u8..4, 0i64..40, 0u8..6), 1..8);
    prop_oneof![
        4 => (prop::option::of(0u64..6), events).prop_map(|(number, events)| Step::Append { number, events }),
        2 => (0usize..8).prop_map(Step::Repeat),
        2 => prop::collection::vec(((0u8..2, 0i64..40, 0u8..6), 0u8..4), 1..5).prop_map(Step::Named),
        1 => (1u64..12).prop_map(Step::Window),
        2 => (0u8..4, -5i64..6, prop::option::of(0i64..4)).prop_map(|(player, by, expected)| Step::Increment { player, by, expected }),
        1 => (0u8..4).prop_map(|player| Step::Delete { player }),
        2 => Just(Step::Seal),
        3 => Just(Step::Build),
        2 => (0usize..3, 2usize..4).prop_map(|(from, count)| Step::Merge { from, count }),
        1 => (0i64..40).prop_map(Step::DropBefore),
        1 => (0u8..4).prop_map(|player| Step::Forget { player }),
        3 => Just(Step::Expire),
        1 => any::<u8>().prop_map(Step::Declare),
        2 => (0..rollups::KINDS).prop_map(Step::Define),
        1 => (0usize..3).prop_map(Step::Drop),
        3 => Just(Step::Materialize),
        2 => (0i64..60).prop_map(Step::Pack),
        1 => (0usize..3, 0u32..4, 0i64..40).prop_map(|(position, tier, before_ms)| Step::DropBuckets { position, tier, before_ms }),
        6 => row_files::step().prop_map(Step::RowFiles),
        1 => Just(Step::Flush),
        1 => Just(Step::Crash),
    ]
}

/// Builds an event whose properties depend on `kind`, so that every tier must distinguish integers, floats, nulls,
/// absent properties and nested values.
fn event((player, time, kind): (u8, i64, u8)) -> Event {
    let properties = match kind {
        0 => String::new(),
        1 => format!(r#"{{"x":{time},"name":"é\"{player}"}}"#),
        2 => format!(r#"{{"x":{time}.5,"gone":null}}"#),
        3 => r#"{"x":"text","nested":{"a":[1,2.0,null]},"ok":true}"#.to_owned(),
        4 => r#"{"x":123456789012345678901234567890,"name":""}"#.to_owned(),
        _ => r#"{"ok":false,"x":9007199254740993}"#.to_owned(),
    };
    Event {
        player_id: format!("p{player}"),
        event_time_ms: time,
        event_type: format!("t{}", kind % 3),
        properties,
        ..Default::default()
    }
}

fn append(number: Option<u64>, events: Vec<Event>) -> Body {
    let mut kinds: BTreeMap<String, properties::Kinds> = BTreeMap::new();
    for event in &events {
        for (name, kind) in properties::check(&event.properties).expect("valid") {
            let previous = kinds.entry(name.into_owned()).or_default();
            *previous = previous.with(kind);
        }
    }
    let batch = number.map(|number| BatchId {
        producer_id: "file:a:1:00".into(),
        number,
        registered_at: 1,
        ..Default::default()
    });
    let properties = kinds.into_iter().map(|(name, kinds)| PropertyKinds { name, kinds: kinds.0.into() }).collect();
    Body::Append(AppendEvents { range: Some(TokenRange::FULL.into()), batch, events, properties, ..Default::default() })
}

fn int(value: i64) -> Value {
    Value { kind: Some(Kind::Int(value)) }
}

/// The erasure of a player.
#[derive(Clone, Debug, PartialEq)]
struct Forgotten {
    hlc: u64,
    player: String,
    /// The sequence number of the last hidden event.
    through: u64,
    /// The retention cutoff at the time of the erasure. Earlier events had already been dropped.
    dropped_ms: i64,
}

impl Forgotten {
    fn hides(&self, seq: u64, event: &Event) -> bool {
        seq <= self.through && self.player == event.player_id
    }
}

/// The expected content of a shard.
#[derive(Clone, Default)]
struct Model {
    events: Vec<Event>,
    counters: HashMap<String, i64>,
    numbers: HashMap<u64, Vec<Event>>,
    rollups: rollups::Live,
    /// The retention cutoff. Earlier events are not readable.
    from_ms: i64,
    /// The erasures, in command order.
    forgotten: Vec<Forgotten>,
    /// The number of rollups ever defined, so that ids are never reused.
    defined: u64,
    /// The log position at which each event id was stored, by player and id.
    ids: HashMap<(u8, u8), u64>,
    /// The event id window in commands. `None` is the default, which outlasts any test run.
    window: Option<u64>,
}

impl Model {
    /// The events that are read, with their sequence numbers.
    fn readable(&self) -> Vec<(u64, Event)> {
        let all = (1..).zip(self.events.iter().cloned());
        let is_hidden = |seq: u64, event: &Event| self.forgotten.iter().any(|erasure| erasure.hides(seq, event));
        all.filter(|(seq, event)| event.event_time_ms >= self.from_ms && !is_hidden(*seq, event)).collect()
    }
}

/// The storage that preserves a [`World`]'s flushed rows across a crash.
enum Disk {
    Memory(MemoryEngine),
    /// A directory that contains a RocksDB database.
    Rocks(PathBuf),
    /// No storage. Simulating a crash panics.
    None,
}

struct World {
    keyspace: Keyspace,
    engine: Arc<dyn Engine>,
    disk: Disk,
    dir: PathBuf,
    files: Arc<SegmentFiles>,
    indexes: Arc<ChunkIndexes>,
    shard: Shard,
    log: Vec<Vec<u8>>,
    outcomes: Vec<Outcome>,
    caches: rollups::Caches,
    retired: RetiredFiles,
    /// A row file that has been written and not yet installed.
    draft: Option<Draft>,
    /// The time of the next command in Unix milliseconds. By default, each command takes one.
    clock: Option<Arc<AtomicU64>>,
    /// The last index in the log of the shard's group. `log` has an empty entry for each command of another shard.
    group_end: Arc<AtomicU64>,
}

fn open(engine: &Arc<dyn Engine>, files: &Arc<SegmentFiles>, keyspace: Keyspace) -> Shard {
    Shard::open(engine.clone(), files.clone(), keyspace, SHARD, GameId(1), TokenRange::FULL).expect("opens")
}

/// Opens the RocksDB database in `dir`.
fn open_rocks(dir: &Path) -> Arc<dyn Engine> {
    Arc::new(RocksEngine::open(&dir.join("rocks"), &rocks::Options::default()).expect("opens"))
}

/// A shard with more events gets the usual layout of segments.
const SMALL_SHARD_EVENTS_MAX: u64 = 150;

impl World {
    fn new(dir: &Path, engine: Arc<dyn Engine>, memory: Option<MemoryEngine>) -> Self {
        Self::in_keyspace(dir, engine, memory, KEYSPACE)
    }

    /// Creates a world on the RocksDB database in `dir`. A simulated crash loses the same writes as a process crash.
    fn on_rocks(dir: &Path, engine: Arc<dyn Engine>, keyspace: Keyspace) -> Self {
        let world = Self::in_keyspace(&dir.join("segments"), engine, None, keyspace);
        Self { disk: Disk::Rocks(dir.to_owned()), ..world }
    }

    fn in_keyspace(dir: &Path, engine: Arc<dyn Engine>, memory: Option<MemoryEngine>, keyspace: Keyspace) -> Self {
        let files = Arc::new(SegmentFiles::new(dir).expect("directory"));
        let shard = open(&engine, &files, keyspace);
        Self {
            keyspace,
            engine,
            disk: memory.map_or(Disk::None, Disk::Memory),
            dir: dir.to_owned(),
            files,
            indexes: Arc::default(),
            shard,
            log: vec![],
            outcomes: vec![],
            caches: rollups::Caches::default(),
            retired: RetiredFiles::default(),
            draft: None,
            clock: None,
            group_end: Arc::default(),
        }
    }

    fn apply(&mut self, body: Body) -> Outcome {
        self.apply_in_format(galoo_storage::shard::FORMAT_VERSION, body)
    }

    fn apply_in_format(&mut self, version: u32, body: Body) -> Outcome {
        self.catch_up();
        let now_ms = self.clock.as_ref().map_or(1_000 + self.log.len() as u64, |clock| clock.load(Ordering::Relaxed));
        let hlc = Hlc::from_millis(now_ms).0;
        let command = Command { version, hlc, body: Some(body) }.encode_to_vec();
        let outcome = only_outcome(self.shard.apply(self.log.len() as u64 + 1, &[&command]).expect("applies"));
        self.log.push(command);
        self.outcomes.push(outcome.clone());
        self.group_end.store(self.log.len() as u64, Ordering::Relaxed);
        outcome
    }

    /// Applies the entries that the other shards of the group have added.
    fn catch_up(&mut self) {
        for index in self.log.len() as u64 + 1..=self.group_end.load(Ordering::Relaxed) {
            self.shard.apply(index, &[]).expect("applies");
            self.log.push(Vec::new());
            self.outcomes.push(Outcome::default());
        }
    }

    /// Applies the entries that a reopened shard lacks, and asserts that every outcome is unchanged.
    fn replay(&mut self) {
        let from = usize::try_from(self.shard.applied()).expect("small");
        for (at, command) in self.log.iter().enumerate().skip(from) {
            let commands: &[&[u8]] = if command.is_empty() { &[] } else { &[command] };
            let outcome = self.shard.apply(at as u64 + 1, commands).expect("applies").pop().unwrap_or_default();
            assert_eq!(outcome, self.outcomes[at], "command {} has another outcome when it is replayed", at + 1);
        }
    }

    fn view(&self) -> View {
        let view = View::open(self.engine.snapshot(), self.keyspace, self.files.clone()).expect("opens");
        view.expect("something was applied").with_indexes(self.indexes.clone())
    }

    /// Returns the layout of the next segment. Small segments have both formats, and several runs and buffers.
    fn layout(&self) -> Layout {
        let small = Layout {
            day_ms: 4,
            window_event_days_max: 24,
            run_events_min: 2,
            player_events_min: 0,
            buffer_bytes: 1 << 10,
        };
        let state = self.shard.state();
        // Each run has every column, so tiny runs of a wide shard would take long.
        if state.last_seq > SMALL_SHARD_EVENTS_MAX || state.properties > 100 { Layout::default() } else { small }
    }

    /// Seals the open chunk.
    fn seal(&mut self) {
        let chunk = self.shard.state().open.unwrap_or_default().id;
        self.apply(Body::Seal(Seal { chunk }));
    }

    fn build(&mut self) {
        let view = self.view();
        let open = self.shard.state().open.unwrap_or_default().id;
        let sealed: Vec<u64> = view
            .sources()
            .expect("reads")
            .iter()
            .filter_map(|source| match source {
                Source::Chunk(chunk) if chunk.id != open => Some(chunk.id),
                _ => None,
            })
            .collect();
        if let (Some(first), Some(last)) = (sealed.first(), sealed.last()) {
            let record =
                build_segment(&view, &self.files, self.keyspace, ChunkId(*first), ChunkId(*last), self.layout())
                    .expect("builds");
            assert!(commit_segment(&self.engine, self.keyspace, &record).expect("commits"));
        }
    }

    fn flush(&mut self) {
        let count = self.retired.len();
        self.engine.flush().expect("flushes");
        self.retired.flushed(count);
    }

    /// Builds a segment of each sealed chunk.
    fn build_each(&mut self) {
        let view = self.view();
        let open = self.shard.state().open.unwrap_or_default().id;
        for source in view.sources().expect("reads") {
            if let Source::Chunk(chunk) = source
                && chunk.id != open
            {
                let id = ChunkId(chunk.id);
                let record = build_segment(&view, &self.files, self.keyspace, id, id, self.layout()).expect("builds");
                assert!(commit_segment(&self.engine, self.keyspace, &record).expect("commits"));
            }
        }
    }

    /// Discards unflushed writes, replays the log and asserts that every outcome is unchanged.
    ///
    /// On RocksDB, the caller must first drop all views, because only one engine can have the directory open.
    fn crash(&mut self) {
        match &self.disk {
            Disk::Memory(memory) => memory.crash(),
            Disk::Rocks(dir) => {
                self.engine = Arc::new(MemoryEngine::default());
                // The shard also holds a reference to the old engine.
                self.shard = open(&self.engine, &self.files, self.keyspace);
                self.engine = open_rocks(dir);
            }
            Disk::None => panic!("a world that never crashes"),
        }
        self.retired = RetiredFiles::default();
        // A restarted process has no chunk indexes or open files, and it removes orphan segment files.
        self.indexes = Arc::default();
        self.files = Arc::new(SegmentFiles::new(&self.dir).expect("directory"));
        // A crash leaves the file of a draft behind.
        std::mem::forget(self.draft.take());
        self.files.load_row_files(self.engine.as_ref()).expect("loads");
        self.files.load_property_indexes(self.engine.as_ref()).expect("loads");
        let referenced =
            referenced_segments(self.engine.as_ref(), self.files.keyspaces().expect("lists")).expect("reads");
        self.files.remove_unknown(&referenced).expect("removes");
        self.shard = open(&self.engine, &self.files, self.keyspace);
        self.replay();
    }
}

/// The outcome of an entry's only command.
fn only_outcome(mut outcomes: Vec<Outcome>) -> Outcome {
    assert_eq!(outcomes.len(), 1);
    outcomes.remove(0)
}

/// Returns an event's content in a form that ignores the order of its properties.
fn event_content(event: &Event) -> (String, i64, String, serde_json::Value) {
    let text = if event.properties.is_empty() { "{}" } else { &event.properties };
    let properties = serde_json::from_str(text).expect("JSON");
    (event.player_id.clone(), event.event_time_ms, event.event_type.clone(), properties)
}

fn check(world: &World, model: &Model) {
    if world.log.is_empty() {
        return;
    }
    let view = world.view();
    let stored: Vec<_> = view.events_after(Seq(0), EventFilter::default()).collect::<Result<_, _>>().expect("reads");
    let found: Vec<_> =
        stored.iter().map(|stored| (stored.seq, event_content(stored.event.as_ref().expect("event")))).collect();
    let readable = model.readable();
    assert_eq!(found, readable.iter().map(|(seq, event)| (*seq, event_content(event))).collect::<Vec<_>>());
    let kinds: Vec<_> = stored
        .iter()
        .map(|stored| stored.event.clone().expect("event"))
        .flat_map(|event| {
            properties::check(&event.properties)
                .expect("valid")
                .into_iter()
                .map(|(name, kind)| (name.into_owned(), kind))
                .collect::<Vec<_>>()
        })
        .collect();
    let catalog = view.properties().expect("reads");
    let cataloged = |name: &String| properties::Kinds(u8::try_from(catalog[name].kinds).expect("eight kinds"));
    assert!(kinds.iter().all(|(name, kind)| kind.within(cataloged(name))), "a value's kind is missing in the catalog");
    rollups::check(std::slice::from_ref(&view), &model.rollups, &model.events, &model.forgotten, &world.caches);
    check_reads(&view, &readable);
    catalog::check(&view, model, &readable);
    for player in 0..4u8 {
        let player = format!("p{player}");
        let cells = view.cells(&player, &Selection::Row.into()).expect("reads");
        let found = cells.first().map(|cell| cell.value.clone().expect("value"));
        assert_eq!(found, model.counters.get(&player).map(|value| int(*value)), "{player}");
        assert!(cells.len() <= 1);
    }
}

/// Checks player pages, and scans from several positions, against `events`. The view may be older than the chunk
/// indexes.
fn check_reads(view: &View, events: &[(u64, Event)]) {
    for after in [0, view.state().last_seq / 2, view.state().last_seq] {
        let seqs = view.events_after(Seq(after), EventFilter::default()).map(|event| event.expect("reads").seq);
        let expected = events.iter().map(|(seq, _)| *seq).filter(|seq| *seq > after);
        assert_eq!(seqs.collect::<Vec<_>>(), expected.collect::<Vec<_>>());
        let seqs = view.events_before(Seq(after), EventFilter::default()).map(|event| event.expect("reads").seq);
        let expected = events.iter().map(|(seq, _)| *seq).rev().filter(|seq| *seq < after);
        assert_eq!(seqs.collect::<Vec<_>>(), expected.collect::<Vec<_>>());
    }
    // Each read ends early, and leaves the rest of a segment in the cache for the next.
    let pages = |start: u64, page: &dyn Fn(Seq) -> Events| {
        let mut seqs: Vec<u64> = Vec::new();
        loop {
            let count = seqs.len();
            let next = page(Seq(seqs.last().copied().unwrap_or(start))).take(events.len() / 3 + 1);
            seqs.extend(next.map(|event| event.expect("reads").seq));
            if seqs.len() == count {
                return seqs.into_iter();
            }
        }
    };
    let seqs = events.iter().map(|(seq, _)| *seq);
    assert!(pages(0, &|seq| view.events_after(seq, EventFilter::default())).eq(seqs.clone()));
    assert!(pages(u64::MAX, &|seq| view.events_before(seq, EventFilter::default())).eq(seqs.rev()));
    for player in 0..4u8 {
        let player = format!("p{player}");
        for (direction, limit) in [(Direction::Forward, 1_000), (Direction::Backward, 3)] {
            let filter = EventFilter {
                time_ms: 5..30,
                event_types: Some(vec!["t0".into(), "t1".into()]),
                ..EventFilter::player(&player)
            };
            let mut expected: Vec<_> = events.iter().map(|(seq, event)| (event.event_time_ms, *seq, event)).collect();
            expected.retain(|(time, _, event)| {
                event.player_id == player && filter.time_ms.contains(time) && event.event_type != "t2"
            });
            expected.sort_by_key(|(time, seq, _)| (*time, *seq));
            if direction == Direction::Backward {
                expected.reverse();
            }
            let expected: Vec<_> = expected.iter().map(|(_, seq, _)| *seq).collect();
            let mut paged = Vec::new();
            let mut after = None;
            loop {
                let page = view.player_page(&filter, &Column::event(None), direction, after, limit).expect("reads");
                paged.extend(page.events.iter().map(|event| event.seq));
                after =
                    page.events.last().map(|last| (last.event.as_ref().expect("event").event_time_ms, Seq(last.seq)));
                if !page.more {
                    break;
                }
            }
            assert_eq!(paged, expected, "{player} {direction:?}");
        }
    }
    scans::check(view, events);
    row_files::check(view, events);
}

fn forget(world: &mut World, model: &mut Model, player: &str) {
    let (range, player_id) = (Some(TokenRange::FULL.into()), player.to_owned());
    let outcome = world.apply(Body::ForgetPlayer(ForgetPlayer { range, player_id, ..Default::default() }));
    let Some(outcome::Result::PlayerForgotten(forgotten)) = outcome.result else { panic!("{outcome:?}") };
    assert_eq!(forgotten.through_seq, model.events.len() as u64);
    let (hlc, player, through) = (forgotten.hlc, player.to_owned(), forgotten.through_seq);
    model.forgotten.push(Forgotten { hlc, player, through, dropped_ms: model.from_ms });
}

fn define(world: &mut World, model: &mut Model, id: u64) {
    world.apply(Body::DefineRollup(rollups::definition(id)));
    model.rollups.insert(
        id,
        rollups::ModelScope { from_ms: model.from_ms, forgotten: model.forgotten.len(), ..Default::default() },
    );
}

fn run(steps: &[Step], world: &mut World) -> Model {
    run_on(Model::default(), steps, world)
}

/// Runs `steps` on a world whose current content matches `model`, and returns the updated model.
fn run_on(mut model: Model, steps: &[Step], world: &mut World) -> Model {
    let mut sent: Vec<(Option<u64>, Vec<Event>)> = Vec::new();
    let store = |world: &mut World, model: &mut Model, number: Option<u64>, events: Vec<Event>| {
        let outcome = world.apply(append(number, events.clone()));
        match (number.and_then(|number| model.numbers.get(&number)), outcome.result) {
            (Some(previous), Some(outcome::Result::Appended(appended))) => {
                assert!(appended.duplicate && *previous == events, "a used number took other content");
            }
            (Some(previous), Some(outcome::Result::Rejected(_))) => assert_ne!(*previous, events),
            (None, Some(outcome::Result::Appended(appended))) => {
                assert_eq!(
                    (appended.first_seq, appended.count as usize),
                    (model.events.len() as u64 + 1, events.len())
                );
                model.events.extend(events.clone());
                if let Some(number) = number {
                    model.numbers.insert(number, events);
                }
            }
            (previous, other) => panic!("{previous:?} answered with {other:?}"),
        }
    };
    // An older view with its model, which simulates a long-running read.
    let mut older: Option<([View; 1], Model)> = None;
    for (at, step) in steps.iter().enumerate() {
        match step {
            Step::Append { number, events } => {
                let events: Vec<_> = events.iter().copied().map(event).collect();
                sent.push((*number, events.clone()));
                store(world, &mut model, *number, events);
            }
            Step::Repeat(at) => {
                if let Some((number, events)) = sent.get(*at).cloned() {
                    store(world, &mut model, number, events);
                }
            }
            Step::Named(named) => {
                let now = world.log.len() as u64;
                let mut events = Vec::new();
                let mut stored = Vec::new();
                for (fields, id) in named {
                    let event_id = if *id == 0 { String::new() } else { format!("id{id}") };
                    let event = Event { event_id, ..event(*fields) };
                    events.push(event.clone());
                    let is_duplicate =
                        model.ids.get(&(fields.0, *id)).is_some_and(|at| now - at < model.window.unwrap_or(u64::MAX));
                    if *id == 0 || !is_duplicate {
                        model.ids.insert((fields.0, *id), now);
                        stored.push(event);
                    }
                }
                let outcome = world.apply(append(None, events));
                let Some(outcome::Result::Appended(appended)) = outcome.result else { panic!("{outcome:?}") };
                let first = if stored.is_empty() { 0 } else { model.events.len() + 1 };
                assert_eq!((appended.first_seq, appended.count as usize), (first as u64, stored.len()));
                assert_eq!(appended.repeated as usize, named.len() - stored.len());
                model.events.extend(stored);
            }
            Step::Window(window_ms) => {
                let window_ms = model.window.unwrap_or(u64::MAX).min(*window_ms);
                model.window = Some(window_ms);
                world.apply(Body::SetEventIdWindow(SetEventIdWindow { window_ms, id_window_ms: 0 }));
            }
            Step::Increment { player, by, expected } => {
                let player_id = format!("p{player}");
                let cell = ("counters".to_owned(), "n".to_owned());
                let test = Some(expected.map_or(Test::Absent(Null::Null.into()), |value| Test::Equals(int(value))));
                let precondition = Precondition { family: cell.0.clone(), qualifier: cell.1.clone(), test };
                let change = Some(Change::Increment(*by));
                let mutation = Mutation { family: cell.0, qualifier: cell.1, change, ..Mutation::default() };
                let previous = model.counters.get(&player_id).copied();
                let mutate = MutatePlayer {
                    range: Some(TokenRange::FULL.into()),
                    player_id: player_id.clone(),
                    preconditions: vec![precondition],
                    mutations: vec![mutation],
                    ..Default::default()
                };
                match world.apply(Body::Mutate(mutate)).result {
                    Some(outcome::Result::Mutated(mutated)) => {
                        assert_eq!(previous, *expected);
                        let new = previous.unwrap_or(0) + by;
                        assert_eq!(mutated.values, vec![int(new)]);
                        model.counters.insert(player_id, new);
                    }
                    Some(outcome::Result::Rejected(rejection)) => {
                        assert_ne!(previous, *expected);
                        assert_eq!(rejection.found, previous.map(int));
                    }
                    other => panic!("{other:?}"),
                }
            }
            Step::Delete { player } => {
                let change = Some(Change::Delete(Null::Null.into()));
                let (family, qualifier) = ("counters".into(), "n".into());
                let mutation = Mutation { family, qualifier, change, ..Mutation::default() };
                let player_id = format!("p{player}");
                model.counters.remove(&player_id);
                let range = Some(TokenRange::FULL.into());
                world.apply(Body::Mutate(MutatePlayer {
                    range,
                    player_id,
                    mutations: vec![mutation],
                    ..Default::default()
                }));
            }
            Step::Seal => {
                world.seal();
            }
            Step::Build if world.log.is_empty() => {}
            Step::Build => world.build(),
            Step::Merge { .. } if world.log.is_empty() => {}
            Step::Merge { from, count } => {
                let segments = merges::segments(world);
                let chosen = segments.get(*from..(from + count).min(segments.len())).unwrap_or_default();
                if chosen.len() > 1 {
                    assert!(merges::merge(world, chosen));
                }
                world.retired.sweep(world.engine.as_ref(), &world.files).expect("sweeps");
            }
            Step::DropBefore(time_ms) => {
                world.apply(Body::DropEventsBefore(DropEventsBefore { time_ms: *time_ms }));
                model.from_ms = model.from_ms.max(*time_ms);
            }
            Step::Expire if world.log.is_empty() => {}
            Step::Expire => {
                while merges::expire(world) {}
                // An erasure must wait for the row files, which are not always up to date.
                if at % 2 == 0 {
                    row_files::catch_up(world);
                }
                merges::clean_up(world);
            }
            Step::Forget { player } => {
                let player_id = format!("p{player}");
                forget(world, &mut model, &player_id);
                model.counters.remove(&player_id);
            }
            Step::Declare(choice) => catalog::declare(world, *choice),
            Step::Define(kind) => {
                model.defined += 1;
                let id = model.defined * rollups::KINDS + kind;
                define(world, &mut model, id);
            }
            Step::Drop(position) => {
                let id = model.rollups.keys().nth(*position).copied().unwrap_or(rollups::KINDS);
                world.apply(Body::DropRollup(DropRollup { id }));
                model.rollups.remove(&id);
            }
            Step::DropBuckets { position, tier, before_ms } => {
                let Some((rollup, counts)) = model.rollups.iter_mut().nth(*position) else { continue };
                let (rollup, tier, before_ms) = (*rollup, *tier, *before_ms);
                let outcome = world.apply(Body::DropBuckets(DropBuckets { rollup, tier, before_ms })).result;
                let width = rollups::definition(rollup).tiers.get(tier as usize).map(|tier| tier.bucket_ms);
                let from_ms = width.map(|width| before_ms / width * width);
                let previous = &mut counts.retained_from[tier as usize];
                let changed = from_ms.is_some_and(|from_ms| previous.is_none_or(|previous| previous < from_ms));
                assert_eq!(outcome, Some(outcome::Result::RollupChanged(RollupChanged { changed })));
                if changed {
                    *previous = from_ms;
                }
            }
            Step::Materialize if world.log.is_empty() => {}
            Step::Materialize => {
                // Small limits also exercise steps that process only part of a chunk or segment.
                let piece = StepLimits {
                    starts_round: true,
                    cells: if at % 3 == 0 { 100 } else { 3 },
                    bytes: if at % 2 == 0 { 1_500 } else { 1 << 20 },
                    awaited: if at % 5 == 0 { 0..1_000 } else { 0..0 },
                };
                let first = if at % 4 < 2 { Priority::Materialize } else { Priority::Erase };
                rollups::materialize_steps(&world.view(), &world.engine, &model.rollups, first, &piece);
            }
            Step::Pack(_) if world.log.is_empty() => {}
            Step::Pack(before_ms) => {
                rollups::pack(&world.view(), &world.engine, &model.rollups, *before_ms, 1 + at % 4);
            }
            Step::RowFiles(_) if world.log.is_empty() => {}
            Step::RowFiles(step) => row_files::run_step(world, step),
            Step::Flush => world.flush(),
            Step::Crash => {
                older = None;
                world.crash();
            }
        }
        check(world, &model);
        if let Some((views, model)) = &older {
            rollups::check(views, &model.rollups, &model.events, &model.forgotten, &world.caches);
            check_reads(&views[0], &model.readable());
        }
        if at % 3 == 0 && !world.log.is_empty() {
            older = Some(([world.view()], model.clone()));
        }
    }
    model
}

/// Returns a shard's events and cells in a form that does not depend on how commands were grouped into log entries.
fn content(view: &View) -> (Vec<StoredEvent>, Vec<Vec<Cell>>) {
    let events = view.events_after(Seq(0), EventFilter::default()).map(|event| {
        let event = event.expect("reads");
        let json = event.event.as_ref().map(|event| event_content(event).3.to_string());
        let normalized = event.event.map(|event| Event { properties: json.unwrap_or_default(), ..event });
        StoredEvent { event: normalized, ..event }
    });
    let cells = (0..4).map(|player| view.cells(&format!("p{player}"), &Selection::Row.into()).expect("reads"));
    (events.collect(), cells.collect())
}

/// Replays a world's log on replicas that build no segments, first with one command per write and then with several.
/// The outcomes and content must match the original.
fn replay_on_replica(world: &World, dir: &Path) {
    let mut other = World::new(&dir.join("one-tier"), Arc::new(MemoryEngine::default()), None);
    for (at, command) in world.log.iter().enumerate() {
        let outcome = only_outcome(other.shard.apply(at as u64 + 1, &[command]).expect("applies"));
        assert_eq!(outcome, world.outcomes[at]);
    }
    assert_eq!(Checksum::of(&other.view()).expect("sums"), Checksum::of(&world.view()).expect("sums"));

    // Within one write, each command must see the effects of the previous ones.
    let mut packed = World::new(&dir.join("packed"), Arc::new(MemoryEngine::default()), None);
    let mut outcomes = Vec::new();
    let mut rest = world.log.as_slice();
    for (round, size) in [3, 1, 5, 2].into_iter().cycle().enumerate() {
        let (entry, remaining) = rest.split_at(size.min(rest.len()));
        let commands: Vec<_> = entry.iter().map(Vec::as_slice).collect();
        // Alternates between one entry and two entries in the same apply batch.
        let (left, right) = commands.split_at(if round % 2 == 0 { commands.len() } else { commands.len() / 2 });
        let entries = [left, right].into_iter().filter(|commands| !commands.is_empty());
        let index = packed.shard.applied() + 1;
        outcomes.extend(packed.shard.apply_all((index..).zip(entries)).expect("applies"));
        rest = remaining;
        if rest.is_empty() {
            break;
        }
    }
    assert_eq!(outcomes, world.outcomes);
    assert_eq!(content(&packed.view()), content(&world.view()));
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(tier::pick(200, 10_000)))]
    #[test]
    fn random_operations_match_the_model(steps in steps()) {
        let dir = tempfile::tempdir().expect("directory");
        let memory = MemoryEngine::default();
        let mut world = World::new(&dir.path().join("segments"), Arc::new(memory.clone()), Some(memory));
        run(&steps, &mut world);
        if !world.log.is_empty() && steps.len().is_multiple_of(7) {
            replay_on_replica(&world, dir.path());
        }
    }
}

/// Runs the model test on RocksDB, where a crash closes the database and reopens it at its last flush. The final
/// content must match the in-memory engine's (P5, replicas agree).
#[test]
fn random_operations_on_rocksdb_match_the_model() {
    let dir = tempfile::tempdir().expect("directory");
    // Creating a RocksDB database takes longer than a run, so all runs share one, each in its own keyspace.
    let (left, runs) = (RefCell::new(None), AtomicU64::new(1));
    let config = ProptestConfig { source_file: Some(file!()), ..ProptestConfig::with_cases(tier::pick(20, 1_000)) };
    let ran = TestRunner::new(config).run(&steps(), |steps| {
        let engine = left.take().unwrap_or_else(|| open_rocks(dir.path()));
        let keyspace = Keyspace(runs.fetch_add(1, Ordering::Relaxed));
        let mut world = World::on_rocks(dir.path(), engine, keyspace);
        run(&steps, &mut world);
        if !world.log.is_empty() {
            replay_on_replica(&world, &dir.path().join(keyspace.to_string()));
        }
        *left.borrow_mut() = Some(world.engine);
        Ok(())
    });
    ran.unwrap_or_else(|failure| panic!("{failure}"));
}

/// A flipped bit in a segment is reported with its file and offset and never returned as data (P7, never silently
/// wrong).
#[test]
fn a_flipped_bit_at_any_offset_is_an_error() {
    let dir = tempfile::tempdir().expect("directory");
    let memory = MemoryEngine::default();
    let mut world = World::new(dir.path(), Arc::new(memory.clone()), Some(memory));
    let events: Vec<_> = (0..200u8).map(|i| event((i % 4, i64::from(i), i % 6))).collect();
    world.apply(append(None, events));
    world.apply(Body::Seal(Seal { chunk: 1 }));
    world.build();
    let before = Checksum::of(&world.view()).expect("sums");
    let Source::Segment(record) = world.view().sources().expect("reads")[0].clone() else { panic!("no segment") };
    let path = world.files.path(KEYSPACE, galoo_proto::SegmentId(record.id));
    let good = std::fs::read(&path).expect("reads");
    for at in (0..good.len()).step_by(97) {
        let mut bad = good.clone();
        bad[at] ^= 0x10;
        std::fs::write(&path, &bad).expect("writes");
        // A new `SegmentFiles` has no open or verified files.
        let files = Arc::new(SegmentFiles::new(dir.path()).expect("directory"));
        let view = View::open(world.engine.snapshot(), KEYSPACE, files.clone()).expect("opens").expect("there");
        let error = Checksum::of(&view).expect_err("a flipped bit").to_string();
        assert!(error.contains("corrupt segment at offset 0 of") && error.contains(".parquet"), "{error}");
        assert!(error.ends_with("it holds events #1 to #200 of s5"), "{error}");
        // The read that detects the corruption also quarantines the file.
        let quarantined: Vec<_> =
            files.quarantined().iter().map(|segment| (segment.keyspace, segment.seqs.clone())).collect();
        assert_eq!(quarantined, [(KEYSPACE, 1..=200)]);
    }
    // The scrubber detects corruption in a file that has already been read. The file is then quarantined.
    let mut bad = good.clone();
    bad[70] ^= 1;
    std::fs::write(&path, &good).expect("writes");
    let files = Arc::new(SegmentFiles::new(dir.path()).expect("directory"));
    let view = View::open(world.engine.snapshot(), KEYSPACE, files.clone()).expect("opens").expect("there");
    let scrub = || files.scrub(SHARD, KEYSPACE, &record, &mut |_| galoo_storage::scan::Step::Continue);
    assert_eq!(Checksum::of(&view).expect("sums"), before);
    assert!(scrub().expect("is whole") && files.quarantined().is_empty());
    std::fs::write(&path, &bad).expect("writes");
    let error = scrub().expect_err("a flipped bit").to_string();
    assert!(error.contains("corrupt segment at offset 0 of"), "{error}");
    assert_eq!(Checksum::of(&view).expect_err("is quarantined").to_string(), error);
    assert_eq!(files.quarantined().len(), 1);

    std::fs::write(&path, &good[..good.len() - 1]).expect("writes");
    let files = Arc::new(SegmentFiles::new(dir.path()).expect("directory"));
    let view = View::open(world.engine.snapshot(), KEYSPACE, files).expect("opens").expect("there");
    assert!(Checksum::of(&view).is_err(), "a file cut short");
    std::fs::write(&path, &good).expect("writes");
    let files = Arc::new(SegmentFiles::new(dir.path()).expect("directory"));
    let view = View::open(world.engine.snapshot(), KEYSPACE, files).expect("opens").expect("there");
    assert_eq!(Checksum::of(&view).expect("sums"), before);
}

/// If a segment spans a rollup's watermark, only its events after the watermark are added (INV-S6).
#[test]
fn a_segment_spanning_the_watermark_counts_every_event_once() {
    let dir = tempfile::tempdir().expect("directory");
    let memory = MemoryEngine::default();
    let mut world = World::new(dir.path(), Arc::new(memory.clone()), Some(memory));
    let live = rollups::Live::from([(1, Default::default()), (2, Default::default())]);
    live.keys().for_each(|id| drop(world.apply(Body::DefineRollup(rollups::definition(*id)))));
    let mut model = Model { rollups: live.clone(), ..Model::default() };
    for chunk in 1..=2u8 {
        let events: Vec<_> = (0..9u8).map(|i| event((i % 4, i64::from(i * chunk), i % 6))).collect();
        model.events.extend(events.clone());
        world.apply(append(None, events));
        world.apply(Body::Seal(Seal { chunk: chunk.into() }));
        if chunk == 1 {
            rollups::materialize_all(&world.view(), &world.engine, &live);
        }
    }
    world.build();
    check(&world, &model);
    rollups::materialize_all(&world.view(), &world.engine, &live);
    check(&world, &model);
}
