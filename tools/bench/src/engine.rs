//! Benchmarks Galoo's storage engine without network, log or replication, against plain RocksDB on the same disk.

use std::{
    fs,
    ops::ControlFlow,
    path::{Path, PathBuf},
    sync::{
        Arc, Mutex,
        atomic::{AtomicBool, AtomicU64, Ordering},
    },
    time::{Duration, Instant},
};

use anyhow::{Context, Result, bail};
use clap::{Args, Subcommand};
use galoo_proto::{
    GameId, Hlc, Keyspace, ShardId, TokenRange,
    command::{
        AppendEvents, BatchId, Command, MutatePlayer, PropertyKinds, RegisterProducer, Seal, command::Body, outcome,
    },
    record,
    rollup::{
        Aggregate, Bucket, Column, Field, Function, Group, Operand, Property, PropertyType, Rollup, Tier, column,
        operand,
    },
    value::{Event, Mutation, Value, mutation::Change, value::Kind},
};
use galoo_storage::{
    chunk::index::ChunkIndexes,
    compaction,
    compaction::{
        Choice, MergeMode, Policy, build_segment, commit_merge, commit_segment, materialized_seq, merge_segments,
    },
    engine::{Direction, Engine, Family, rocks, rocks::RocksEngine},
    key::Selection,
    properties::Kinds,
    rollup::{
        Definition,
        maintain::{
            materialize,
            materialize::{AWAITED_BYTES_MAX, Priority, StepLimits},
        },
    },
    scan,
    scan::{EventFilter, Step},
    segment::{Layout, RetainFilter, SegmentFiles},
    shard::Shard,
    view::{Source, View},
};
use prost::Message;
use serde_json::{Value as Json, json};

/// The engine benchmarks.
#[derive(Subcommand)]
pub enum Measure {
    /// Single-threaded apply rate, compared with RocksDB puts of one row per event
    Apply {
        /// Number of events
        #[arg(long, default_value_t = 2_000_000)]
        events: u64,
        /// Give each event an id, which is deduplicated against one day of events
        #[arg(long)]
        ids: bool,
        #[command(flatten)]
        at: DirArgs,
    },
    /// Sustained apply rate, limited by segment building and rollup materialization
    Sustain {
        /// Duration in seconds
        #[arg(long, default_value_t = 60)]
        seconds: u64,
        /// Maintain three rollups: by type, by type and a property with 100 values, and distinct players
        #[arg(long)]
        rollups: bool,
        #[command(flatten)]
        at: DirArgs,
    },
    /// Reads of a cell's newest value, compared with RocksDB gets of the same value
    Read {
        /// Number of players, with one cell each
        #[arg(long, default_value_t = 200_000)]
        players: u64,
        #[command(flatten)]
        at: DirArgs,
    },
    /// Reads of a player's 1,000 events from segments, after loading and again after idle compaction
    Range {
        /// Number of players
        #[arg(long, default_value_t = 1_000)]
        players: u64,
        /// Output file for the events as tab-separated text, to load into another system
        #[arg(long)]
        text: PathBuf,
        #[command(flatten)]
        at: DirArgs,
    },
}

/// The location of the benchmark's data.
#[derive(Args)]
pub struct DirArgs {
    /// An empty directory on the disk to measure
    #[arg(long = "folder")]
    dir: PathBuf,
}

/// Events per command, as in one client call.
const BATCH: u64 = 100;
const EVENT_BYTES: usize = 200;
const PAD: &str = "xxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxx\
     xxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxx";
const PLAYERS: u64 = 10_000;
const TYPES: [&str; 5] = ["login", "move", "kill", "loot", "buy"];
const START_MS: i64 = 1_767_225_600_000;
/// Events per millisecond of event time.
const EVENTS_PER_MS: u64 = 20;
/// Commands encoded ahead of each timed run, so that encoding is not measured.
const PREPARED: u64 = 500;
const KEYSPACE: Keyspace = Keyspace(1);
/// Number of timed reads.
const READS: u64 = 200_000;
const RANGE_EVENTS: u64 = 1_000;
/// Commands between compaction checks.
const COMPACT_EVERY: u64 = 50;
/// Apply pauses when this many events are not yet in a segment or not yet materialized.
const BACKLOG_MAX: u64 = 1 << 18;
/// Poll interval of an idle worker.
const IDLE: Duration = Duration::from_millis(10);

/// Runs a benchmark and returns its report.
pub fn run(measure: Measure) -> Result<Json> {
    match measure {
        Measure::Apply { events, ids, at } => apply(events, ids, &at.dir),
        Measure::Sustain { seconds, rollups, at } => sustain(Duration::from_secs(seconds), rollups, &at.dir),
        Measure::Read { players, at } => read(players, &at.dir),
        Measure::Range { players, text, at } => range(players, &text, &at.dir),
    }
}

/// A shard that applies commands directly, without a Raft log.
struct BenchShard {
    engine: Arc<dyn Engine>,
    files: Arc<SegmentFiles>,
    shard: Shard,
    index: u64,
}

impl BenchShard {
    fn new(dir: &Path) -> Result<Self> {
        let engine: Arc<dyn Engine> = Arc::new(RocksEngine::open(&dir.join("data"), &rocks::Options::default())?);
        let files = Arc::new(SegmentFiles::new(&dir.join("segments"))?);
        let shard = Shard::open(engine.clone(), files.clone(), KEYSPACE, ShardId(1), GameId(1), TokenRange::FULL)?;
        let mut bench_shard = Self { engine, files, shard, index: 0 };
        let register = RegisterProducer { range: Some(TokenRange::FULL.into()), producer_id: "bench".to_owned() };
        bench_shard.apply_command(&encode(1, Body::RegisterProducer(register)))?;
        Ok(bench_shard)
    }

    fn apply_command(&mut self, command: &[u8]) -> Result<()> {
        self.index += 1;
        let outcomes = self.shard.apply(self.index, &[command])?;
        match outcomes.into_iter().next().and_then(|outcome| outcome.result) {
            Some(outcome::Result::Rejected(rejection)) => bail!("command rejected: {rejection:?}"),
            Some(_) => Ok(()),
            None => bail!("command returned no outcome"),
        }
    }

    /// Seals chunks, builds segments and merges them until the policy selects no more work.
    fn compact(&mut self, policy: &Policy, eagerness: MergeMode) -> Result<()> {
        loop {
            let view = self.view()?;
            let open = view.state().open.unwrap_or_default();
            let (mut chunks, mut segments) = (Vec::new(), Vec::new());
            for source in view.sources()?.iter() {
                match source {
                    Source::Chunk(chunk) if chunk.id == open.id => {}
                    Source::Chunk(chunk) => chunks.push(*chunk),
                    Source::Segment(segment) => segments.push(record::Segment::clone(segment)),
                }
            }
            let choices = compaction::choose(policy, &open, &chunks, view.hlc());
            let merged = compaction::choose_merge(policy, &segments, eagerness);
            if choices.is_empty() && merged.is_none() {
                return Ok(());
            }
            for choice in choices {
                match choice {
                    Choice::Seal(chunk) => {
                        let now_ms = self.shard.hlc().millis() - START_MS.cast_unsigned();
                        self.apply_command(&encode(now_ms, Body::Seal(Seal { chunk: chunk.0 })))?;
                    }
                    Choice::Build { first, last, .. } => {
                        let built = build_segment(&view, &self.files, KEYSPACE, first, last, Layout::default())?;
                        commit_segment(&self.engine, KEYSPACE, &built)?;
                    }
                }
            }
            if let Some(range) = merged {
                let inputs = &segments[range];
                let merged = merge_segments(
                    &self.files,
                    view.shard(),
                    KEYSPACE,
                    inputs,
                    Layout::default(),
                    &RetainFilter::ALL,
                    &mut |_| Step::Continue,
                )?;
                commit_merge(&self.engine, KEYSPACE, inputs, &merged.context("the merge was cancelled")?)?;
            }
        }
    }

    fn view(&self) -> Result<View> {
        let view = View::open(self.engine.snapshot(), KEYSPACE, self.files.clone())?;
        view.context("the keyspace is empty")
    }
}

fn encode(milliseconds: u64, body: Body) -> Vec<u8> {
    let hlc = Hlc::from_millis(START_MS.cast_unsigned() + milliseconds).0;
    Command { version: 1, hlc, body: Some(body) }.encode_to_vec()
}

/// Builds event `number`. Players are assigned round-robin.
fn event(number: u64, players: u64) -> Event {
    let player_id = format!("player-{:06}", number % players);
    let event_type = TYPES[(number % 5) as usize].to_owned();
    let mut properties = format!(r#"{{"n":{number},"k":{},"pad":""#, number / 7 % 100);
    let pad = EVENT_BYTES.saturating_sub(player_id.len() + event_type.len() + properties.len() + 2);
    properties.push_str(&PAD[..pad.min(PAD.len())]);
    properties.push_str("\"}");
    let event_time_ms = START_MS + (number / EVENTS_PER_MS).cast_signed();
    Event { player_id, event_time_ms, event_type, properties, ..Default::default() }
}

/// Encodes append command `number`.
fn append(registered_at: Hlc, number: u64, players: u64) -> Vec<u8> {
    append_events(registered_at, number, (number * BATCH..(number + 1) * BATCH).map(|number| event(number, players)))
}

fn append_events(registered_at: Hlc, number: u64, events: impl Iterator<Item = Event>) -> Vec<u8> {
    let kinds = |name: &str, kinds: Kinds| PropertyKinds { name: name.to_owned(), kinds: kinds.0.into() };
    let properties = vec![kinds("k", Kinds::INT), kinds("n", Kinds::INT), kinds("pad", Kinds::STRING)];
    let batch = BatchId {
        producer_id: "bench".to_owned(),
        number,
        acked_below: number,
        registered_at: registered_at.0,
        ..Default::default()
    };
    let range = Some(TokenRange::FULL.into());
    let body = AppendEvents { range, batch: Some(batch), events: events.collect(), properties, ..Default::default() };
    encode(2 + number * BATCH / EVENTS_PER_MS, Body::Append(body))
}

/// Returns the producer's registration time, which is the timestamp of the first command.
fn registered_at() -> Hlc {
    Hlc::from_millis(START_MS.cast_unsigned() + 1)
}

fn apply(events: u64, with_ids: bool, dir: &Path) -> Result<Json> {
    let mut shard = BenchShard::new(&dir.join("galoo"))?;
    let event = |number: u64| {
        let event_id = if with_ids { format!("order-{number}") } else { String::new() };
        Event { event_id, ..event(number, PLAYERS) }
    };
    let command =
        |number: u64| append_events(registered_at(), number, (number * BATCH..(number + 1) * BATCH).map(event));
    let (mut applied, mut took) = (0, Duration::ZERO);
    while applied < events {
        let first = applied / BATCH;
        let commands: Vec<_> = (first..first + PREPARED).map(command).collect();
        let begin = Instant::now();
        commands.iter().try_for_each(|command| shard.apply_command(command))?;
        took += begin.elapsed();
        applied += PREPARED * BATCH;
    }
    drop(shard);
    // The baseline is a row store: one row per event, keyed by log position.
    let bare = bare(&dir.join("bare"))?;
    let (options, mut bare_took) = (without_log(), Duration::ZERO);
    for first in (0..applied).step_by((PREPARED * BATCH) as usize) {
        let rows: Vec<_> =
            (first..first + PREPARED * BATCH).map(|number| (row_key(number), event(number).encode_to_vec())).collect();
        let begin = Instant::now();
        rows.iter().try_for_each(|(key, value)| bare.put_opt(key, value, &options))?;
        bare_took += begin.elapsed();
    }
    let rate = |took: Duration| applied as f64 / took.as_secs_f64();
    Ok(json!({ "events": applied, "events_per_second": rate(took), "puts_per_second": rate(bare_took) }))
}

/// Returns a key of keyspace, chunk and position, with the same length as Galoo's key for one event.
fn row_key(number: u64) -> Vec<u8> {
    [KEYSPACE.0, number >> 16, number].map(u64::to_be_bytes).concat()
}

/// Opens the baseline RocksDB with a typical configuration: the same memtable size, LZ4 and Bloom filters.
fn bare(dir: &Path) -> Result<rocksdb::DB> {
    let mut options = rocksdb::Options::default();
    options.create_if_missing(true);
    options.set_compression_type(rocksdb::DBCompressionType::Lz4);
    options.set_write_buffer_size(64 << 20);
    options.set_max_write_buffer_number(4);
    options.set_max_background_jobs(2);
    let mut table = rocksdb::BlockBasedOptions::default();
    table.set_block_cache(&rocksdb::Cache::new_lru_cache(128 << 20));
    table.set_bloom_filter(10.0, false);
    options.set_block_based_table_factory(&table);
    Ok(rocksdb::DB::open(&options, dir)?)
}

fn without_log() -> rocksdb::WriteOptions {
    let mut options = rocksdb::WriteOptions::default();
    options.disable_wal(true);
    options
}

/// Returns three rollups with three tiers each.
fn rollups() -> Vec<Rollup> {
    let column = |name: &str, kind| Column { name: name.to_owned(), kind: Some(kind) };
    let field = |field: Field| Operand { column: Some(operand::Column::Field(field.into())) };
    let group = |operand| column::Kind::Group(Group { operand: Some(operand), width: None });
    let aggregate = |function: Function, operand| {
        column::Kind::Aggregate(Aggregate { function: function.into(), operand, ..Default::default() })
    };
    let property = Property { name: "k".to_owned(), r#type: PropertyType::Int.into() };
    let k = Operand { column: Some(operand::Column::Property(property)) };
    let bucket = || column("bucket", column::Kind::Bucket(Bucket {}));
    let by_type = || column("event_type", group(field(Field::EventType)));
    let count = || column("events", aggregate(Function::Count, None));
    let columns = [
        vec![bucket(), by_type(), count()],
        vec![bucket(), by_type(), column("k", group(k)), count()],
        vec![bucket(), column("players", aggregate(Function::CountPlayers, Some(field(Field::PlayerId))))],
    ];
    let tiers = [60_000, 3_600_000, 86_400_000].map(|bucket_ms| Tier { bucket_ms, ..Default::default() });
    let rollup = |(id, columns)| Rollup {
        version: 1,
        id,
        name: format!("r{id}"),
        tiers: tiers.to_vec(),
        columns,
        ..Default::default()
    };
    (1..).zip(columns).map(rollup).collect()
}

fn sustain(time: Duration, with_rollups: bool, dir: &Path) -> Result<Json> {
    let mut shard = BenchShard::new(dir)?;
    let rollups = if with_rollups { rollups() } else { Vec::new() };
    for rollup in &rollups {
        shard.apply_command(&encode(1, Body::DefineRollup(rollup.clone())))?;
    }
    let (engine, files) = (shard.engine.clone(), shard.files.clone());
    let shard = Mutex::new(shard);
    let lock = || shard.lock().expect("neither thread panicked");
    // `built` is the last event in a segment, and `covered` is the last event that every rollup has materialized.
    let (stop, built, covered) = (AtomicBool::new(false), AtomicU64::new(0), AtomicU64::new(0));
    let (segments, events) = (AtomicU64::new(0), AtomicU64::new(0));
    let definitions = rollups.iter().map(Definition::parse).collect::<Result<Vec<_>, _>>()?;
    let (indexes, policy) = (Arc::new(ChunkIndexes::default()), Policy::default());
    let build = || -> Result<()> {
        loop {
            let ends = stop.load(Ordering::Relaxed);
            let view = lock().view()?.with_indexes(indexes.clone());
            let open = view.state().open.unwrap_or_default();
            let chunks = view.sources()?.iter().filter_map(|source| match source {
                Source::Chunk(chunk) if chunk.id != open.id => Some(*chunk),
                _ => None,
            });
            let chunks: Vec<_> = chunks.collect();
            let choices = compaction::choose(&policy, &open, &chunks, view.hlc());
            if choices.is_empty() {
                if ends {
                    return Ok(());
                }
                std::thread::sleep(IDLE);
            }
            for choice in choices {
                match choice {
                    Choice::Seal(chunk) => {
                        let mut shard = lock();
                        let now_ms = shard.shard.hlc().millis() - START_MS.cast_unsigned();
                        shard.apply_command(&encode(now_ms, Body::Seal(Seal { chunk: chunk.0 })))?;
                    }
                    Choice::Build { first, last, .. } => {
                        let segment = build_segment(&view, &files, KEYSPACE, first, last, Layout::default())?;
                        let _turn = lock();
                        commit_segment(&engine, KEYSPACE, &segment)?;
                        built.store(segment.last_seq, Ordering::Relaxed);
                        segments.fetch_add(1, Ordering::Relaxed);
                    }
                }
            }
        }
    };
    let materializer = || -> Result<()> {
        loop {
            let ends = stop.load(Ordering::Relaxed);
            let view = lock().view()?.with_indexes(indexes.clone());
            covered.store(materialized_seq(&view)?, Ordering::Relaxed);
            let awaited = if ends { 0..0 } else { Policy::default().segment_bytes_min..AWAITED_BYTES_MAX };
            let (piece, mut more) = (StepLimits { awaited, ..StepLimits::default() }, Ok(false));
            materialize::prepare(&view, &definitions, Priority::Materialize, &piece, &mut |_, prepared| {
                let _turn = lock();
                more = prepared.and_then(|prepared| materialize::commit(&engine, KEYSPACE, prepared));
                if more.is_ok() { ControlFlow::Continue(()) } else { ControlFlow::Break(()) }
            });
            if !more? {
                if ends {
                    return Ok(());
                }
                std::thread::sleep(IDLE);
            }
        }
    };
    let begin = Instant::now();
    std::thread::scope(|scope| -> Result<()> {
        let named = |name: &str| std::thread::Builder::new().name(name.to_owned());
        let workers = [named("build").spawn_scoped(scope, build)?, named("cover").spawn_scoped(scope, materializer)?];
        let mut number = 0;
        while begin.elapsed() < time && !workers.iter().any(|worker| worker.is_finished()) {
            let done = built.load(Ordering::Relaxed).min(covered.load(Ordering::Relaxed));
            if number * BATCH >= done.saturating_add(BACKLOG_MAX) {
                std::thread::sleep(Duration::from_millis(1));
                continue;
            }
            let command = append(registered_at(), number, PLAYERS);
            lock().apply_command(&command)?;
            number += 1;
            events.fetch_add(BATCH, Ordering::Relaxed);
        }
        stop.store(true, Ordering::Relaxed);
        workers.into_iter().try_for_each(|worker| worker.join().expect("the worker did not panic"))
    })?;
    let seconds = begin.elapsed().as_secs_f64();
    let events = events.into_inner();
    Ok(json!({
        "events": events, "events_per_second": events as f64 / seconds, "segments": segments.into_inner(),
    }))
}

fn read(players: u64, dir: &Path) -> Result<Json> {
    let mut shard = BenchShard::new(&dir.join("galoo"))?;
    let name = |player: u64| format!("player-{player:06}");
    let value = "x".repeat(100);
    let put = |qualifier: &str| Mutation {
        family: "s".to_owned(),
        qualifier: qualifier.to_owned(),
        change: Some(Change::Put(Value { kind: Some(Kind::String(value.clone())) })),
        ..Default::default()
    };
    for player in 0..players {
        let range = Some(TokenRange::FULL.into());
        let body = MutatePlayer { range, player_id: name(player), mutations: vec![put("name")], ..Default::default() };
        shard.apply_command(&encode(2 + player, Body::Mutate(body)))?;
    }
    shard.engine.flush()?;
    shard.engine.compact(Family::Cells, None)?;
    let bare = bare(&dir.join("bare"))?;
    for player in 0..players {
        bare.put_opt(name(player), &value, &without_log())?;
    }
    bare.flush()?;
    bare.compact_range::<&[u8], &[u8]>(None, None);
    let order = |read: u64| name(read.wrapping_mul(0x9e37_79b9_7f4a_7c15) % players);
    let rate = |read: &dyn Fn(&str) -> Result<()>| -> Result<f64> {
        // Warm the cache with an untimed pass.
        (0..players).try_for_each(|index| read(&name(index)))?;
        let begin = Instant::now();
        (0..READS).try_for_each(|index| read(&order(index)))?;
        Ok(READS as f64 / begin.elapsed().as_secs_f64())
    };
    let gets = rate(&|player| bare.get(player)?.map(drop).context("row not found"))?;
    let query = Selection::Cell("s", "name").into();
    let engine = shard.engine.as_ref();
    let newest = |player: &str| galoo_storage::view::newest(engine, KEYSPACE, player, "s", "name");
    let reads = rate(&|player| newest(player)?.unwrap_or_default().pop().map(drop).context("cell not found"))?;
    let of_views = rate(&|player| shard.view()?.cells(player, &query)?.pop().map(drop).context("cell not found"))?;
    Ok(json!({ "gets_per_second": gets, "reads_per_second": reads, "reads_of_views_per_second": of_views }))
}

fn range(players: u64, text: &Path, dir: &Path) -> Result<Json> {
    let mut shard = BenchShard::new(dir)?;
    let mut lines = std::io::BufWriter::new(fs::File::create(text)?);
    for number in 0..players * RANGE_EVENTS / BATCH {
        shard.apply_command(&append(registered_at(), number, players))?;
        if number % COMPACT_EVERY == 0 {
            shard.compact(&Policy::default(), MergeMode::WhenMany)?;
        }
        for number in number * BATCH..(number + 1) * BATCH {
            let event = event(number, players);
            let Event { player_id, event_time_ms, event_type, properties, .. } = &event;
            use std::io::Write;
            writeln!(lines, "{player_id}\t{event_time_ms}\t{event_type}\t{number}\t{properties}")?;
        }
    }
    lines.into_inner()?.sync_all()?;
    let all = Policy { seal_age_ms: 0, segment_age_ms: 0, ..Policy::default() };
    shard.compact(&all, MergeMode::WhenMany)?;
    let loaded = read_ranges(&shard, players)?;
    shard.compact(&all, MergeMode::WhenIdle)?;
    Ok(json!({ "loaded": loaded, "at_rest": read_ranges(&shard, players)? }))
}

/// Reads all events of a sample of players sequentially, and reports the median latency.
fn read_ranges(shard: &BenchShard, players: u64) -> Result<Json> {
    let segments = shard.view()?.sources()?.iter().filter(|source| matches!(source, Source::Segment(_))).count();
    let columns = scan::Column::event(None);
    let mut micros = Vec::new();
    for round in 0..2 * players.min(200) {
        let player = format!("player-{:06}", round.wrapping_mul(0x9e37_79b9_7f4a_7c15) % players);
        let begin = Instant::now();
        let page = shard.view()?.player_page(
            &EventFilter::player(&player),
            &columns,
            Direction::Forward,
            None,
            RANGE_EVENTS as usize,
        )?;
        micros.push(begin.elapsed().as_secs_f64() * 1e6);
        if page.events.len() < RANGE_EVENTS as usize {
            bail!("{player} has {} events, expected {RANGE_EVENTS}", page.events.len());
        }
    }
    micros.sort_unstable_by(f64::total_cmp);
    Ok(json!({ "p50_ms": micros[micros.len() / 2] / 1e3, "segments": segments }))
}
