//! Model-based tests of rollups: at every stage of materialization, a rollup equals the same aggregate over the plain
//! list of events (P4, rollup = raw).

use std::{
    collections::{BTreeMap, BTreeSet},
    ops::{ControlFlow, Range},
    sync::Arc,
};

use galoo_harness::tier;
use galoo_proto::{
    Keyspace,
    command::command::Body,
    rollup::{
        Aggregate, Bucket, Column, Erasure, Field, Function, Group, Literal, Operand, Predicate, Property,
        PropertyType, Rollup, Test, Tier, column, group, literal, operand,
    },
    value::Event,
};
use galoo_storage::{
    engine::{Direction, Family, WriteBatch, memory::MemoryEngine},
    rollup::{
        Definition, FORMAT_VERSION,
        aggregate::{cell::Value, packed, packed::Packing},
        bucket_start,
        definition::versions::RollupVersions,
        maintain::{
            materialize,
            materialize::{Priority, StepLimits},
        },
        read::{
            Parts, RollupRows, Slice,
            cache::{Limits, RollupCache},
            verify::verify,
        },
    },
    view::View,
};
use proptest::prelude::*;
use xxhash_rust::xxh3::xxh3_64;

use super::{Forgotten, World, append, event};

fn field(field: Field) -> Operand {
    Operand { column: Some(operand::Column::Field(field.into())) }
}

fn property(name: &str, kind: PropertyType) -> Operand {
    Operand { column: Some(operand::Column::Property(Property { name: name.to_owned(), r#type: kind.into() })) }
}

fn aggregate(name: &str, function: Function, operand: Option<Operand>) -> Column {
    let aggregate = Aggregate { function: function.into(), operand, quantile: 0.5, skips_nulls: name == "skips" };
    Column { name: name.to_owned(), kind: Some(column::Kind::Aggregate(aggregate)) }
}

fn group(name: &str, operand: Operand, width: Option<group::Width>) -> Column {
    Column { name: name.to_owned(), kind: Some(column::Kind::Group(Group { operand: Some(operand), width })) }
}

/// The grouping and aggregates of a test rollup.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Shape {
    /// Grouped by the time bucket only.
    Ungrouped,
    /// Grouped by player and a property, and filtered to two event types.
    Player,
    /// Grouped by event type.
    Type,
    /// Filtered and grouped by ranges of a number, with two groups per bucket and an overflow group.
    Ranges,
    /// Grouped by event type, with aggregates that support subtraction.
    Sums,
}

/// The number of rollup kinds. A rollup's id modulo `KINDS` determines its shape and erasure policy.
pub const KINDS: u64 = 8;

fn kind(id: u64) -> (Shape, Erasure) {
    [
        (Shape::Ungrouped, Erasure::Keep),
        (Shape::Player, Erasure::Keep),
        (Shape::Type, Erasure::Keep),
        (Shape::Ranges, Erasure::Keep),
        (Shape::Sums, Erasure::Subtract),
        (Shape::Type, Erasure::Recompute),
        (Shape::Ranges, Erasure::Recompute),
        (Shape::Ungrouped, Erasure::Recompute),
    ][(id % KINDS) as usize]
}

fn shape(id: u64) -> Shape {
    kind(id).0
}

fn erasure(id: u64) -> Erasure {
    kind(id).1
}

const RANGE_WIDTH: i64 = 7;
const RANGES_MAX: usize = 2;
const X_MAX: i64 = 25;

/// Returns the definition of the test rollup with this id.
pub fn definition(id: u64) -> Rollup {
    let bucket = Column { name: "bucket".into(), kind: Some(column::Kind::Bucket(Bucket {})) };
    let (ints, floats) = (|| Some(property("x", PropertyType::Int)), || Some(property("x", PropertyType::Float)));
    let predicate = |operand, test: Test, kind| Predicate {
        operand: Some(operand),
        test: test.into(),
        literals: vec![Literal { kind: Some(kind) }],
    };
    // The golden files have the first id of each kind. Both functions are exact for the model's few players.
    let count_players = if id < KINDS { Function::CountDistinct } else { Function::CountPlayers };
    let (mut event_types, mut predicates, mut groups_max) = (vec![], vec![], 0);
    let (columns, widths_ms): (_, &[i64]) = match shape(id) {
        Shape::Ungrouped => (
            vec![
                aggregate("first", Function::First, Some(property("name", PropertyType::Text))),
                bucket,
                aggregate("skips", Function::Last, Some(property("name", PropertyType::Text))),
                aggregate("last", Function::Last, Some(property("ok", PropertyType::Bool))),
            ],
            &[10, 30],
        ),
        Shape::Player => {
            event_types = vec!["t0".to_owned(), "t1".to_owned()];
            (
                vec![
                    group("player_id", field(Field::PlayerId), None),
                    group("ok", property("ok", PropertyType::Bool), None),
                    bucket,
                    aggregate("sum", Function::Sum, floats()),
                    aggregate("avg", Function::Avg, floats()),
                    aggregate("greatest", Function::Max, floats()),
                    aggregate("latest", Function::Max, Some(field(Field::EventTime))),
                ],
                &[10, 20],
            )
        }
        Shape::Type => (
            vec![
                bucket,
                group("event_type", field(Field::EventType), None),
                aggregate("events", Function::Count, None),
                aggregate("named", Function::Count, Some(property("name", PropertyType::Text))),
                aggregate("sum", Function::Sum, ints()),
                aggregate("least", Function::Min, ints()),
                aggregate("players", count_players, Some(field(Field::PlayerId))),
                aggregate("median", Function::Quantile, ints()),
            ],
            &[5, 10, 20, 60],
        ),
        Shape::Sums => (
            vec![
                bucket,
                group("event_type", field(Field::EventType), None),
                aggregate("events", Function::Count, None),
                aggregate("named", Function::Count, Some(property("name", PropertyType::Text))),
                aggregate("sum", Function::Sum, ints()),
                aggregate("floats", Function::Avg, floats()),
                aggregate("median", Function::Quantile, ints()),
            ],
            &[5, 15],
        ),
        Shape::Ranges => {
            predicates = vec![
                predicate(field(Field::EventType), Test::IsNot, literal::Kind::Text("t2".into())),
                predicate(property("x", PropertyType::Int), Test::AtMost, literal::Kind::Int(X_MAX)),
            ];
            groups_max = RANGES_MAX as u64;
            (
                vec![
                    bucket,
                    group("range", property("x", PropertyType::Int), Some(group::Width::IntWidth(RANGE_WIDTH))),
                    aggregate("events", Function::Count, None),
                    aggregate("sum", Function::Sum, ints()),
                ],
                &[10, 40],
            )
        }
    };
    let tiers = widths_ms.iter().map(|bucket_ms| Tier { bucket_ms: *bucket_ms, ..Tier::default() }).collect();
    let name = format!("r{id}");
    let erasure = erasure(id).into();
    Rollup { version: 1, id, name, tiers, event_types, columns, predicates, groups_max, erasure, ..Default::default() }
}

/// A row's bucket and group values. The overflow group has the single value `other`.
type CellKey = (i64, Vec<String>);
type Rows = BTreeMap<CellKey, Vec<Value<'static>>>;

const OTHER: &str = "other";

fn rows(views: &[View], slice: &Slice, cache: &RollupCache) -> Rows {
    let definition = &slice.definition;
    // At even applied indexes, reads the shard as if it were remote.
    let spread = |view: &View| {
        if view.state().applied.is_multiple_of(2) { crate::remote::folded_remotely(view) } else { view.clone() }
    };
    let views: Vec<_> = views.iter().map(spread).collect();
    let mut read = RollupRows::open(&views, slice, cache).expect("opens");
    let mut rows = Rows::new();
    while let Some(row) = read.next().expect("reads") {
        let text = |value: Value<'_>| match value {
            Value::Null => "null".to_owned(),
            Value::Bool(value) => value.to_string(),
            Value::Int(value) => value.to_string(),
            Value::Float(value) => value.to_string(),
            Value::Text(value) => value.into_owned(),
        };
        let groups = row.groups().expect("reads").into_iter().map(text).collect();
        let groups = if row.is_other() { vec![OTHER.to_owned()] } else { groups };
        let cell_key = (row.bucket_ms().expect("reads"), groups);
        let is_ordered = |(last, _): (&CellKey, _)| last.0 <= cell_key.0;
        // Per-player rollups return rows in token order instead of bucket order.
        assert!(
            definition.groups_by_player() || rows.last_key_value().is_none_or(is_ordered),
            "{cell_key:?} comes late"
        );
        let values = 0..definition.aggregates.len();
        let values = values.map(|aggregate| row.value(aggregate).expect("fits").into_owned()).collect();
        let before = rows.insert(cell_key, values);
        assert!(before.is_none(), "a group has two rows");
    }
    rows
}

/// Returns whether the rows match, with a tolerance of 1% for quantiles.
fn alike(id: u64, found: &Rows, expected: &Rows) -> bool {
    let near = |(found, expected): (&Value<'_>, &Value<'_>)| match (found, expected) {
        (Value::Float(found), Value::Float(expected)) => (found - expected).abs() <= expected.abs() * 0.01,
        (found, expected) => found == expected,
    };
    if !matches!(shape(id), Shape::Type | Shape::Sums) {
        return found == expected;
    }
    found.keys().eq(expected.keys())
        && found.values().flatten().count() == expected.values().flatten().count()
        && found.values().flatten().zip(expected.values().flatten()).all(near)
}

fn member(event: &Event, name: &str) -> Option<serde_json::Value> {
    let text = if event.properties.is_empty() { "{}" } else { &event.properties };
    serde_json::from_str::<serde_json::Value>(text).expect("JSON").get(name).cloned()
}

fn text(event: &Event, name: &str) -> Value<'static> {
    match member(event, name) {
        Some(serde_json::Value::String(text)) => Value::Text(text.into()),
        Some(serde_json::Value::Bool(bool)) => Value::Bool(bool),
        _ => Value::Null,
    }
}

/// Returns an event's group values and, under a group limit, their hash. Returns `None` if the rollup filters the event
/// out.
fn group_of(id: u64, event: &Event) -> Option<(Vec<String>, u64)> {
    match shape(id) {
        Shape::Ungrouped => Some((vec![], 0)),
        Shape::Type | Shape::Sums => Some((vec![event.event_type.clone()], 0)),
        Shape::Player => {
            let ok = member(event, "ok").map_or_else(|| "null".to_owned(), |ok| ok.to_string());
            (event.event_type != "t2").then(|| (vec![event.player_id.clone(), ok], 0))
        }
        Shape::Ranges => {
            let x = member(event, "x")?.as_i64().filter(|x| *x <= X_MAX && event.event_type != "t2")?;
            let start = x.div_euclid(RANGE_WIDTH) * RANGE_WIDTH;
            let bytes = [&[1], (start.cast_unsigned() ^ 1 << 63).to_be_bytes().as_slice()].concat();
            Some((vec![start.to_string()], xxh3_64(&bytes)))
        }
    }
}

fn aggregates(id: u64, events: &[&Event]) -> Vec<Value<'static>> {
    let optional = |value: Option<Value<'static>>| value.unwrap_or(Value::Null);
    let xs = || events.iter().filter_map(|event| member(event, "x"));
    let mut ints: Vec<i64> = xs().filter_map(|x| x.as_i64()).collect();
    ints.sort_unstable();
    let sum = (!ints.is_empty()).then(|| Value::Int(ints.iter().sum()));
    // A float column excludes integers that have no exact float representation. A number beyond 64 bits fits no numeric
    // column.
    let fits = |x: &serde_json::Value| match x.as_i64() {
        Some(int) => galoo_storage::properties::exact_float(int).is_some(),
        None => x.as_f64().is_some_and(|x| x < 1e20),
    };
    let floats: Vec<f64> = xs().filter(fits).filter_map(|x| x.as_f64()).collect();
    let mean = (!floats.is_empty()).then(|| Value::Float(floats.iter().sum::<f64>() / floats.len() as f64));
    let named = events.iter().filter(|event| member(event, "name").is_some()).count();
    let median = ints.len().checked_sub(1).map(|last| Value::Float(ints[last / 2] as f64));
    match shape(id) {
        Shape::Ungrouped => {
            let mut sorted = events.to_vec();
            // The sort is stable, so events with equal times stay in sequence order.
            sorted.sort_by_key(|event| event.event_time_ms);
            let named = sorted.iter().rev().map(|event| text(event, "name")).find(|name| *name != Value::Null);
            let (first, last) =
                (sorted.first().map(|event| text(event, "name")), sorted.last().map(|event| text(event, "ok")));
            vec![optional(first), optional(named), optional(last)]
        }
        Shape::Player => {
            let sum: f64 = floats.iter().sum();
            let latest = events.iter().map(|event| event.event_time_ms).max();
            vec![
                optional((!floats.is_empty()).then_some(Value::Float(sum))),
                optional(mean),
                optional(floats.iter().copied().reduce(f64::max).map(Value::Float)),
                optional(latest.map(Value::Int)),
            ]
        }
        Shape::Type => {
            let players: BTreeSet<_> = events.iter().map(|event| &event.player_id).collect();
            vec![
                Value::Int(events.len() as i64),
                Value::Int(named as i64),
                optional(sum),
                optional(ints.first().map(|least| Value::Int(*least))),
                Value::Int(players.len() as i64),
                optional(median),
            ]
        }
        Shape::Ranges => vec![Value::Int(events.len() as i64), optional(sum)],
        Shape::Sums => vec![
            Value::Int(events.len() as i64),
            Value::Int(named as i64),
            optional(sum),
            optional(mean),
            optional(median),
        ],
    }
}

fn expected(id: u64, bucket_ms: i64, events: &[Event]) -> Rows {
    type Groups<'a> = BTreeMap<(u64, Vec<String>), Vec<&'a Event>>;
    let mut buckets: BTreeMap<i64, Groups<'_>> = BTreeMap::new();
    for event in events {
        let Some((group, hash)) = group_of(id, event) else { continue };
        let bucket = buckets.entry(bucket_start(event.event_time_ms, bucket_ms)).or_default();
        bucket.entry((hash, group)).or_default().push(event);
    }
    let mut rows = Rows::new();
    for (bucket, groups) in buckets {
        let mut other = Vec::new();
        for (position, ((_, group), events)) in groups.into_iter().enumerate() {
            if shape(id) == Shape::Ranges && position >= RANGES_MAX {
                other.extend(events);
            } else {
                rows.insert((bucket, group), aggregates(id, &events));
            }
        }
        if !other.is_empty() {
            rows.insert((bucket, vec![OTHER.to_owned()]), aggregates(id, &other));
        }
    }
    rows
}

/// Rollup caches that live as long as the shard.
pub struct Caches {
    warm: RollupCache,
    /// A cache so small that it constantly evicts partial aggregates and merged cells.
    tight: RollupCache,
}

impl Default for Caches {
    fn default() -> Self {
        let tight = Limits { bytes_max: 6_000, merged_bytes_max: 2_000 };
        Self { warm: RollupCache::default(), tight: RollupCache::new(tight) }
    }
}

/// The existing rollups by id, each with its scope.
pub type Live = BTreeMap<u64, ModelScope>;

/// Which events a rollup counts.
#[derive(Clone, Debug, Default, PartialEq)]
pub struct ModelScope {
    /// The earliest event time that the rollup counts.
    pub from_ms: i64,
    /// The number of erasures that precede the rollup's creation. The rollup never counts their events.
    pub forgotten: usize,
    /// The first retained bucket of each tier.
    pub retained_from: [Option<i64>; 4],
}

impl ModelScope {
    /// Returns whether the rollup counts an event. `forgotten` lists all erasures so far.
    fn count(&self, id: u64, seq: u64, event: &Event, forgotten: &[Forgotten]) -> bool {
        let is_out = |(position, erased): (usize, &Forgotten)| match erasure(id) {
            // A per-player rollup always omits forgotten players.
            _ if position < self.forgotten || shape(id) == Shape::Player => true,
            Erasure::Keep => false,
            Erasure::Subtract | Erasure::Recompute => event.event_time_ms >= erased.dropped_ms,
        };
        let hiding = forgotten.iter().enumerate().filter(|(_, erased)| erased.hides(seq, event));
        event.event_time_ms >= self.from_ms && !hiding.into_iter().any(is_out)
    }
}

/// Reduces each bucket that an erasure could not recompute to its number of events, if the rollup shows that.
fn comparable(id: u64, bucket_ms: i64, forgotten: &[Forgotten], rows: &Rows) -> Rows {
    let mut reduced = Rows::new();
    for ((bucket, groups), values) in rows {
        let divides = |erased: &Forgotten| *bucket < erased.dropped_ms && erased.dropped_ms < bucket + bucket_ms;
        if erasure(id) != Erasure::Recompute || !forgotten.iter().any(divides) {
            reduced.insert((*bucket, groups.clone()), values.clone());
        } else if let (Value::Int(events), Shape::Type | Shape::Ranges) = (&values[0], shape(id)) {
            let total = reduced.entry((*bucket, Vec::new())).or_insert_with(|| vec![Value::Int(0)]);
            if let Value::Int(total) = &mut total[0] {
                *total += events;
            }
        }
    }
    reduced
}

/// Checks every rollup of a read snapshot against the model, over full and partial bucket ranges. Cached and streaming
/// reads must give the same results.
pub fn check(views: &[View], live: &Live, events: &[Event], forgotten: &[Forgotten], caches: &Caches) {
    for view in views {
        let rollups = view.rollups().expect("reads");
        let stored: Vec<_> = rollups.iter().map(|rollup| (rollup.id, rollup.events_from_ms)).collect();
        assert_eq!(stored, live.iter().map(|(id, counts)| (*id, counts.from_ms)).collect::<Vec<_>>());
    }
    for (id, counts) in live {
        let definition = Arc::new(Definition::parse(&definition(*id)).expect("valid"));
        let all = (1..).zip(events).filter(|(seq, event)| counts.count(*id, *seq, event, forgotten));
        let counted: Vec<_> = all.map(|(_, event)| event.clone()).collect();
        let streaming = RollupCache::new(Limits { merged_bytes_max: 0, ..Limits::default() });
        for (tier, width) in definition.tiers.iter().enumerate() {
            let mut all = expected(*id, width.bucket_ms, &counted);
            all.retain(|(bucket, _), _| counts.retained_from[tier].is_none_or(|from_ms| *bucket >= from_ms));
            let everything =
                Slice { definition: definition.clone(), tier, buckets_ms: i64::MIN..i64::MAX, parts: Parts::ALL };
            for (name, cache) in [
                ("nothing", &RollupCache::default()),
                ("what earlier reads left", &caches.warm),
                ("what little of it there is room for", &caches.tight),
                ("no room for merged cells", &streaming),
            ] {
                let some = 10 * (events.len() as i64 % 3)..30;
                for buckets_ms in [some, 20..50, i64::MIN..i64::MAX] {
                    let inside = all.iter().filter(|((bucket, _), _)| buckets_ms.contains(bucket));
                    let expected: Rows = inside.map(|(cell_key, values)| (cell_key.clone(), values.clone())).collect();
                    let slice = Slice { buckets_ms, ..everything.clone() };
                    let found = rows(views, &slice, cache);
                    let at = (width.bucket_ms, &slice.buckets_ms);
                    let [left, right] =
                        [&found, &expected].map(|rows| comparable(*id, width.bucket_ms, forgotten, rows));
                    assert!(alike(*id, &left, &right), "r{id} of {at:?} with {name}: {found:?}, not {expected:?}");
                    // Reading one aggregate without the parts of the others gives the same values.
                    let aggregate = events.len() % definition.aggregates.len();
                    let parts = Parts::of(&definition, std::iter::once(aggregate));
                    let column =
                        |rows: Rows| rows.into_iter().map(|(cell_key, values)| (cell_key, values[aggregate].clone()));
                    let alone = column(rows(views, &Slice { parts, ..slice.clone() }, cache));
                    assert!(alone.eq(column(found)), "r{id} of {at:?} with {name}: aggregate {aggregate} alone");
                }
            }
            // A rollup that keeps forgotten players legitimately differs from the remaining events.
            if forgotten.is_empty() || erasure(*id) != Erasure::Keep {
                let verified = verify(views, &everything).expect("reads");
                assert_eq!(verified.different, 0, "r{id} of {} ms: {verified:?}", width.bucket_ms);
            }
        }
    }
}

/// Checks that the tables of a rollup with all its versions equal the aggregate over `events` from bucket `from_ms` on.
pub fn check_versions(views: &[View], rollup: &RollupVersions, events: &[Event], from_ms: i64, caches: &Caches) {
    // A version that no shard has stored yet has an id that tells nothing about its kind.
    let id = rollup.earlier.first().unwrap_or(&rollup.newest).id.0;
    for (tier, width) in rollup.newest.tiers.iter().enumerate() {
        let mut found = Rows::new();
        let stretches = rollup.stretches(views, tier, rollup.newest.aggregates.len(), &(from_ms..i64::MAX));
        for (definition, buckets_ms) in stretches.expect("reads") {
            found.extend(rows(views, &Slice { definition, tier, buckets_ms, parts: Parts::ALL }, &caches.warm));
        }
        let mut expected = expected(id, width.bucket_ms, events);
        expected.retain(|(bucket, _), _| *bucket >= from_ms);
        assert!(alike(id, &found, &expected), "r{id} of {} ms: {found:?}, not {expected:?}", width.bucket_ms);
    }
}

/// Runs one maintenance step for each rollup, erasing or sweeping at most three cells.
pub fn materialize_all(view: &View, engine: &Arc<dyn galoo_storage::engine::Engine>, live: &Live) {
    materialize_steps(view, engine, live, Priority::Erase, &StepLimits { cells: 3, ..StepLimits::default() });
}

/// Runs one maintenance step for each rollup and checks that the step cannot be committed twice.
pub fn materialize_steps(
    view: &View,
    engine: &Arc<dyn galoo_storage::engine::Engine>,
    live: &Live,
    first: Priority,
    piece: &StepLimits,
) {
    let definitions: Vec<_> = live.keys().map(|id| Definition::parse(&definition(*id)).expect("valid")).collect();
    materialize::prepare(view, &definitions, first, piece, &mut |_, prepared| {
        let prepared = prepared.expect("prepares");
        let stale = prepared.clone();
        assert!(materialize::commit(engine, view.keyspace(), prepared).expect("commits"));
        assert!(
            !materialize::commit(engine, view.keyspace(), stale).expect("reads"),
            "a stale cover counts events twice"
        );
        ControlFlow::Continue(())
    });
}

/// Packs each rollup's cells in buckets that end before `before_ms`, with at most `row_cells_max` cells per row.
pub fn pack(
    view: &View,
    engine: &Arc<dyn galoo_storage::engine::Engine>,
    live: &Live,
    before_ms: i64,
    row_cells_max: usize,
) {
    let packing = Packing { before_ms, cells_min: 1, row_cells_max };
    for id in live.keys() {
        let definition = Definition::parse(&definition(*id)).expect("valid");
        let Some(packed) = packed::prepare(view, &definition, &packing).expect("prepares") else { continue };
        let stale = packed.clone();
        assert!(materialize::commit(engine, view.keyspace(), packed).expect("commits"));
        assert!(!materialize::commit(engine, view.keyspace(), stale).expect("reads"), "cells are packed twice");
    }
}

/// Returns the bucket of each row in a key range. For a packed row, this is its last bucket.
fn buckets(world: &World, cells: &Range<Vec<u8>>) -> Vec<i64> {
    let snapshot = world.engine.snapshot();
    let mut rows = snapshot.rows(Family::Rollups, &cells.start..&cells.end, Direction::Forward).expect("reads");
    let mut buckets = Vec::new();
    while let Some((key, _)) = rows.next().expect("reads") {
        let bucket: [u8; 8] = key[cells.start.len() + 8..][..8].try_into().expect("a bucket");
        buckets.push((u64::from_be_bytes(bucket) ^ 1 << 63).cast_signed());
    }
    buckets
}

/// Returns whether a rollup still stores cells of dropped buckets.
pub fn holds_dropped(world: &World, id: u64, counts: &ModelScope) -> bool {
    counts.retained_from.iter().enumerate().any(|(tier, retained_from)| {
        let cells = galoo_storage::key::rollup_tier(world.keyspace, galoo_proto::RollupId(id), tier as u8);
        buckets(world, &cells).iter().any(|bucket| retained_from.is_some_and(|from_ms| *bucket < from_ms))
    })
}

/// An operation on one of two shards.
#[derive(Clone, Debug)]
enum ShardStep {
    Append(Vec<(u8, i64, u8)>),
    Seal,
    Build,
    Materialize,
    Pack(i64),
}

fn shard_step() -> impl Strategy<Value = (usize, ShardStep)> {
    let events = prop::collection::vec((0u8..4, 0i64..40, 0u8..6), 1..6);
    let action = prop_oneof![
        3 => events.prop_map(ShardStep::Append),
        2 => Just(ShardStep::Seal),
        1 => Just(ShardStep::Build),
        1 => Just(ShardStep::Materialize),
        1 => (0i64..60).prop_map(ShardStep::Pack),
    ];
    (0usize..2, action)
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(tier::pick(6, 48)))]
    /// A rollup over two shards is correct when the shards seal, materialize and build segments at different times.
    /// This includes a read that starts before other reads and ends after them.
    #[test]
    fn a_rollup_over_two_shards_is_correct_in_any_cache_state(actions in prop::collection::vec(shard_step(), 1..20)) {
        let dir = tempfile::tempdir().expect("directory");
        // Omits `Shape::Ungrouped`, because `first` and `last` break ties between shards by sequence numbers that the
        // model does not track.
        let live = Live::from([1, 2, 3].map(|id| (id, ModelScope::default())));
        let mut shards = [1, 2].map(|number| {
            let memory = MemoryEngine::default();
            let dir = dir.path().join(number.to_string());
            let mut world = World::in_keyspace(&dir, Arc::new(memory.clone()), Some(memory), Keyspace(number));
            live.keys().for_each(|id| drop(world.apply(Body::DefineRollup(definition(*id)))));
            world
        });
        let (mut events, caches) = (Vec::new(), Caches::default());
        let mut older: Option<([View; 2], Vec<Event>)> = None;
        for (at, (shard, action)) in actions.into_iter().enumerate() {
            let world = &mut shards[shard];
            match action {
                ShardStep::Append(new) => {
                    let new: Vec<Event> = new.into_iter().map(event).collect();
                    events.extend(new.clone());
                    world.apply(append(None, new));
                }
                ShardStep::Seal => {
                    world.seal();
                }
                ShardStep::Build => world.build(),
                ShardStep::Materialize => materialize_all(&world.view(), &world.engine, &live),
                ShardStep::Pack(before_ms) => pack(&world.view(), &world.engine, &live, before_ms, 1 + at % 4),
            }
            let views = [shards[0].view(), shards[1].view()];
            check(&views, &live, &events, &[], &caches);
            if let Some((views, events)) = &older {
                check(views, &live, events, &[], &caches);
            }
            if at % 3 == 0 {
                older = Some((views, events.clone()));
            }
        }
    }
}

/// Materializing a group beyond the group limit into an existing bucket preserves the bucket's overflow group.
#[test]
fn the_overflow_group_survives_further_materialization() {
    let dir = tempfile::tempdir().expect("directory");
    let memory = MemoryEngine::default();
    let mut world = World::in_keyspace(dir.path(), Arc::new(memory.clone()), Some(memory), Keyspace(1));
    let (live, caches) = (Live::from([(3, ModelScope::default())]), Caches::default());
    world.apply(Body::DefineRollup(definition(3)));
    let starts: Vec<i64> = (0..=X_MAX / RANGE_WIDTH).map(|n| n * RANGE_WIDTH).collect();
    let mut events: Vec<Event> = Vec::new();
    // Appends each group alone, then all together, then each again. Whichever groups the limit retains, some overflow
    // immediately and some are displaced later.
    let each = starts.iter().map(|start| vec![event((0, *start, 1))]);
    let all = std::iter::once(starts.iter().map(|start| event((1, *start, 1))).collect());
    for batch in each.clone().chain(all).chain(each.clone()).chain(each.rev()) {
        events.extend(batch.clone());
        world.apply(append(None, batch));
        world.seal();
        materialize_all(&world.view(), &world.engine, &live);
        check(&[world.view()], &live, &events, &[], &caches);
    }
    assert!(starts.len() > RANGES_MAX + 1);
}

/// A rollup with an end time keeps its earlier buckets and deletes its later cells. One packed row per tier may remain,
/// because it can span the end time.
#[test]
fn an_ended_rollup_deletes_its_later_cells() {
    const ENDS_MS: i64 = 60;
    let dir = tempfile::tempdir().expect("directory");
    let memory = MemoryEngine::default();
    let mut world = World::in_keyspace(dir.path(), Arc::new(memory.clone()), Some(memory), Keyspace(1));
    let live = Live::from([(2, ModelScope::default())]);
    let parsed = Definition::parse(&definition(2)).expect("valid");
    world.apply(Body::DefineRollup(definition(2)));
    let events: Vec<_> = (0..240).map(|time| event((time as u8 % 4, time, time as u8 % 6))).collect();
    world.apply(append(None, events.clone()));
    world.seal();
    materialize_all(&world.view(), &world.engine, &live);
    // The latest buckets stay unpacked.
    (0..parsed.tiers.len()).for_each(|_| pack(&world.view(), &world.engine, &live, 180, 5));
    let later = |world: &World| {
        let rows = [galoo_storage::key::rollup_tier, galoo_storage::key::rollup_packed_tier];
        let count = |cells| buckets(world, &cells).iter().filter(|bucket| **bucket >= ENDS_MS).count();
        let tiers = 0..parsed.tiers.len() as u8;
        tiers.map(|tier| rows.map(|cells| count(cells(Keyspace(1), parsed.id, tier)))).collect::<Vec<_>>()
    };
    assert!(later(&world).iter().all(|[loose, packed]| *loose > 0 && *packed > 1), "{:?}", later(&world));
    world.apply(Body::DefineRollup(Rollup { version: FORMAT_VERSION, ends_ms: Some(ENDS_MS), ..definition(2) }));
    assert!(later(&world).iter().all(|[loose, packed]| *loose == 0 && *packed <= 1), "{:?}", later(&world));
    for (tier, width) in parsed.tiers.iter().enumerate() {
        let definition = Arc::new(parsed.clone());
        let slice = Slice { definition, tier, buckets_ms: i64::MIN..ENDS_MS, parts: Parts::ALL };
        let expected = expected(2, width.bucket_ms, &events[..ENDS_MS as usize]);
        assert!(alike(2, &rows(&[world.view()], &slice, &RollupCache::default()), &expected), "{width:?}");
    }
}

/// Late events are added to a packed bucket, both before and after their own cells are packed.
#[test]
fn packed_buckets_accept_late_events() {
    let dir = tempfile::tempdir().expect("directory");
    let memory = MemoryEngine::default();
    let mut world = World::in_keyspace(dir.path(), Arc::new(memory.clone()), Some(memory), Keyspace(1));
    let (live, caches) = (Live::from([0, 2].map(|id| (id, ModelScope::default()))), Caches::default());
    live.keys().for_each(|id| drop(world.apply(Body::DefineRollup(definition(*id)))));
    let mut events: Vec<Event> = Vec::new();
    let packed = |world: &World| {
        let range = galoo_storage::key::rollup_packed(Keyspace(1), galoo_proto::RollupId(2));
        let snapshot = world.engine.snapshot();
        let mut rows = snapshot.rows(Family::Rollups, &range.start..&range.end, Direction::Forward).expect("reads");
        let mut count = 0;
        while rows.next().expect("reads").is_some() {
            count += 1;
        }
        count
    };
    let all = std::iter::once((0..60).collect::<Vec<i64>>());
    for (round, times) in all.chain((0..60).step_by(7).map(|time| vec![time])).enumerate() {
        let batch: Vec<_> = times.iter().map(|time| event((round as u8 % 4, *time, *time as u8 % 6))).collect();
        events.extend(batch.clone());
        world.apply(append(None, batch));
        world.seal();
        materialize_all(&world.view(), &world.engine, &live);
        check(&[world.view()], &live, &events, &[], &caches);
        // Each call packs one tier, starting with the narrowest.
        for _ in 0..4 {
            pack(&world.view(), &world.engine, &live, 60, 4);
            check(&[world.view()], &live, &events, &[], &caches);
        }
        assert!(packed(&world) > 10, "{} rows", packed(&world));
    }
    // Packing late events at both ends does not rewrite the rows in between.
    let late = vec![event((0, 0, 1)), event((0, 59, 1))];
    events.extend(late.clone());
    world.apply(append(None, late));
    world.seal();
    materialize_all(&world.view(), &world.engine, &live);
    let packing = Packing { before_ms: 60, cells_min: 1, row_cells_max: 4 };
    let definition = Definition::parse(&definition(2)).expect("valid");
    let next = packed::prepare(&world.view(), &definition, &packing).expect("prepares").expect("late cells");
    assert!(next.rows() <= 6, "{} rows", next.rows());
    assert!(materialize::commit(&world.engine, Keyspace(1), next).expect("commits"));
    check(&[world.view()], &live, &events, &[], &caches);
}

/// Verification finds a missing, wrong or extra cell and reports its bucket, even if query results are unaffected (P4,
/// rollup = raw).
#[test]
fn verification_detects_an_incorrect_cell() {
    let dir = tempfile::tempdir().expect("directory");
    let memory = MemoryEngine::default();
    let mut world = World::in_keyspace(dir.path(), Arc::new(memory.clone()), Some(memory), Keyspace(1));
    world.apply(Body::DefineRollup(definition(2)));
    world.apply(append(None, (0..60).map(|n| event((n as u8 % 3, n, 1))).collect()));
    world.seal();
    materialize_all(&world.view(), &world.engine, &Live::from([(2, ModelScope::default())]));
    let definition = Arc::new(Definition::parse(&definition(2)).expect("valid"));
    for (tier, width) in definition.tiers.iter().enumerate() {
        let slice = Slice { definition: definition.clone(), tier, buckets_ms: i64::MIN..i64::MAX, parts: Parts::ALL };
        let different = |world: &World| verify(&[world.view()], &slice).expect("reads").different_ms;
        let range = galoo_storage::key::rollup_tier(Keyspace(1), definition.id, tier as u8);
        let snapshot = world.engine.snapshot();
        let mut rows = snapshot.rows(Family::Rollups, &range.start..&range.end, Direction::Forward).expect("reads");
        let mut cells = Vec::new();
        while let Some((key, value)) = rows.next().expect("reads") {
            cells.push((key.to_vec(), value.to_vec()));
        }
        let write = |key: &[u8], value: Option<Vec<u8>>| {
            let mut batch = WriteBatch::default();
            match value {
                Some(value) => batch.put(Family::Rollups, key.to_vec(), value),
                None => batch.delete(Family::Rollups, key.to_vec()),
            }
            world.engine.write(batch).expect("writes");
        };
        // The last two cells are a group and the bucket's total, which appears in no result row.
        let last = bucket_start(59, width.bucket_ms);
        for (key, value) in &cells[cells.len() - 2..] {
            let mut flipped = value.clone();
            *flipped.last_mut().expect("bytes") ^= 1;
            for wrong in [None, Some(flipped)] {
                write(key, wrong.clone());
                assert_eq!(different(&world), [last], "{wrong:?} for {value:?}");
                write(key, Some(value.clone()));
            }
            assert_eq!(different(&world), Vec::<i64>::new());
        }
        let more = [&range.start, [0; 8].as_slice(), &(900u64 | 1 << 63).to_be_bytes(), &[0]].concat();
        write(&more, Some(cells[0].1.clone()));
        assert_eq!(different(&world), [900]);
        write(&more, None);
    }
}
