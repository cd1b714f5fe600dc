//! Tests that pruning is reported and never changes a result.

use std::sync::LazyLock;

use datafusion::{error::DataFusionError, logical_expr::LogicalPlan, physical_plan::collect};
use proptest::{prelude::*, sample::subsequence};
use tokio::runtime::Runtime;

use crate::{
    Engine, Options, ReadSnapshot,
    fixture::{Fixture, event},
    physical_plan,
};

const EVENTS: i64 = 20_000;

/// Three multi-page segments and one chunk, in time order. Only one player has `win` events and a large `gold` value.
static WORLD: LazyLock<(Runtime, Fixture)> = LazyLock::new(|| {
    let mut world = Fixture::empty();
    let mixed = ["5", "\"5\"", "\"axe\"", "true", "[1]", "null", "2.5", "\"\""];
    for part in 0..4 {
        let events = (0..if part < 3 { EVENTS } else { 300 }).map(|number| {
            let (player, mixed) = (number % 211, mixed[number as usize % mixed.len()]);
            let weight = ["-0.0", "0", "1.5", "2", "null"][number as usize % 5];
            let (kind, more) = match player {
                7 => ("win", r#""gold":9000,"cup":"big""#.to_owned()),
                _ => (
                    ["buy", "login"][number as usize % 2],
                    format!(r#""gold":{},"pve":{}"#, number % 9, number % 3 == 0),
                ),
            };
            let properties = format!(r#"{{"mixed":{mixed},"weight":{weight},{more}}}"#);
            event(&format!("p{player}"), (part * EVENTS + number) / 7 * 7_000, kind, &properties)
        });
        world.append(events.collect());
        if part < 3 {
            world.build();
        }
    }
    (Runtime::new().expect("starts"), world)
});

const FILTERS: [&str; 22] = [
    "player_id IN ('p7', 'p8')",
    "event_type = 'win'",
    "event_type IN ('buy', 'win')",
    "event_type <> 'buy'",
    "event_time < '1970-01-01T07:00:00'",
    "gold > 8",
    "gold BETWEEN 3 AND 8",
    "gold NOT IN (1, 2)",
    "gold = 0 OR gold = 9000",
    "gold < 0.5",
    "weight < 0",
    "weight >= 2",
    "weight <> 0",
    "weight < 'NaN'::double",
    "mixed = '5'",
    "mixed IN ('axe', '')",
    "mixed IN ('true', '[1]')",
    "mixed < 'a'",
    "cup IS NULL",
    "cup IS NOT NULL",
    "pve",
    "NOT pve",
];

proptest! {
    #![proptest_config(ProptestConfig::with_cases(galoo_harness::tier::pick(20, 200)))]

    #[test]
    fn pushdown_does_not_change_results(filters in subsequence(FILTERS.to_vec(), 0..3), limit in 1..400) {
        let (runtime, world) = &*WORLD;
        let filters: String = filters.iter().map(|filter| format!(" AND ({filter})")).collect();
        for sql in [
            format!("SELECT count(*) AS n, sum(seq) AS s FROM events AS e WHERE true{filters}"),
            format!("SELECT count(*) AS n, min(player_id) AS p, max(event_type) AS t, sum(gold + weight + seq) AS s FROM events AS e WHERE true{filters}"),
            format!("SELECT event_time AS t, seq FROM events AS e WHERE true{filters} ORDER BY t DESC, seq LIMIT {limit} OFFSET 2"),
            format!("SELECT gold AS event_time, seq FROM events AS e WHERE true{filters} ORDER BY 1 DESC, seq LIMIT {limit}"),
        ] {
            // The subquery's LIMIT prevents all pushdown.
            let of_all = sql.replace("events", "(SELECT * FROM events LIMIT 1000000)");
            prop_assert_eq!(runtime.block_on(world.ordered(&sql)), runtime.block_on(world.ordered(&of_all)), "{}", sql);
        }
    }
}

/// Covers queries that take the fast path and similar queries that must not.
#[test]
fn a_players_events_need_no_sort() {
    let (runtime, world) = &*WORLD;
    let rows = |sql: &str| runtime.block_on(world.ordered(sql));
    for (is_fast, columns, rest) in [
        (true, "*", "ORDER BY event_time LIMIT 150"),
        (true, "gold, e.gold AS again, cup", "ORDER BY event_time DESC, seq DESC LIMIT 100 OFFSET 7"),
        (true, "event_time AS t, properties", "AND event_type IN ('buy', 'win') ORDER BY 1 DESC LIMIT 8192"),
        (true, "seq", "AND event_time > '1970-01-01T00:00:07' ORDER BY event_time LIMIT 3"),
        (
            true,
            "seq",
            "AND event_time BETWEEN '1970-01-01T05:00:00' AND '1970-01-01T06:00:00' ORDER BY event_time LIMIT 99",
        ),
        (true, "seq", "ORDER BY event_time LIMIT 5 OFFSET 1000"),
        (false, "seq", "ORDER BY event_time LIMIT 8192 OFFSET 1"),
        (false, "seq", "ORDER BY event_time LIMIT 0"),
        (false, "seq", "ORDER BY event_time, seq DESC LIMIT 5"),
        (false, "seq", "ORDER BY event_time, gold LIMIT 5"),
        (false, "gold AS event_time, seq", "ORDER BY 1, 2 LIMIT 5"),
        (false, "seq + 1 AS next", "ORDER BY event_time LIMIT 5"),
        (false, "seq, count(*) OVER () AS n", "ORDER BY event_time LIMIT 5"),
        (false, "seq", "AND gold > 5 ORDER BY event_time LIMIT 5"),
        (false, "seq", "AND mixed = 'axe' ORDER BY event_time LIMIT 5"),
        (false, "seq", "OR player_id = 'p99' ORDER BY event_time LIMIT 5"),
    ] {
        let sql = format!("SELECT {columns} FROM events AS e WHERE player_id = 'p8' {rest}");
        assert_eq!(rows(&sql), rows(&sql.replace("events", "(SELECT * FROM events LIMIT 1000000)")), "{sql}");
        for explain in ["EXPLAIN", "EXPLAIN ANALYZE"] {
            let plan = rows(&format!("{explain} {sql}")).concat();
            assert_eq!(plan.contains("events of one player"), is_fast, "{sql}: {plan}");
        }
    }
}

#[tokio::test]
async fn a_players_events_count_towards_the_memory_of_their_query() {
    let mut world = Fixture::empty();
    let replay = format!(r#"{{"replay":"{}"}}"#, "x".repeat(100_000));
    world.append((0..20).map(|time| event("ann", time, "save", &replay)).collect());
    let options = Options { memory_bytes_each: 1 << 20, ..Options::default() };
    let engine = Engine::new(options, Default::default(), Vec::new()).expect("engine");
    let session = engine.context("g", ReadSnapshot::of(&[world.view()])).expect("context").state();
    for (column, fits) in [("seq", true), ("properties", false)] {
        let sql = format!("SELECT {column} FROM events WHERE player_id = 'ann' ORDER BY event_time LIMIT 20");
        let plan = physical_plan(&session, &session.create_logical_plan(&sql).await.expect("plans")).await;
        match collect(plan.expect("plans"), engine.task(&session)).await {
            Ok(_) => assert!(fits),
            Err(error) => assert!(!fits && matches!(error, DataFusionError::ResourcesExhausted(_)), "{error}"),
        }
    }
}

#[test]
fn explain_analyze_reports_pruning() {
    let (runtime, world) = &*WORLD;
    let of_columns = |columns: &str, rest: &str, name: &str| -> u64 {
        let plan =
            runtime.block_on(world.ordered(&format!("EXPLAIN ANALYZE SELECT {columns} FROM events {rest}"))).concat();
        let mut counts = plan.split([' ', ',', '[', ']']).filter_map(|word| word.split_once('='));
        counts.find(|(counted, _)| *counted == name).map_or(0, |(_, count)| count.parse().expect("a number"))
    };
    let counted = |rest: &str, name: &str| of_columns("*", rest, name);
    let pages = counted("", "pages");
    for filter in ["player_id = 'p7'", "event_type = 'win'", "gold > 8", "cup = 'big'", "cup IS NOT NULL"] {
        let read = counted(&format!("WHERE {filter}"), "pages");
        assert!(read <= 6 && 6 < pages, "{filter}: {read} of {pages} pages");
        assert_eq!(of_columns("seq", &format!("WHERE {filter}"), "pages"), read, "{filter}, of few columns");
    }
    for filter in ["player_id = 'nobody'", "event_type = 'zap'", "gold < 0"] {
        assert_eq!(counted(&format!("WHERE {filter}"), "pages"), 0, "{filter}");
    }
    assert_eq!(counted("WHERE event_time < '1970-01-01T01:00:00'", "segments_pruned"), 2);
    // The partition without the chunk still reads one segment.
    assert_eq!(counted("ORDER BY event_time DESC LIMIT 10", "segments_pruned"), 2);
}

#[test]
fn repeated_reads_within_one_minute_are_cached() {
    let (runtime, world) = &*WORLD;
    for second in [1, 10, 20, 33] {
        let sql = format!(
            "SELECT seq, gold FROM events WHERE event_time BETWEEN '1970-01-01T02:00:{second:02}' AND '1970-01-01T02:00:50'"
        );
        let plan = runtime.block_on(world.ordered(&format!("EXPLAIN ANALYZE {sql}"))).concat();
        assert_eq!(plan.contains("bytes_read"), second == 1, "{plan}");
        for sql in [
            sql.clone(),
            format!("{sql} AND gold > 4"),
            format!("{sql} AND event_type = 'buy'"),
            sql.replace("00:50", "01:50"),
        ] {
            let of_all = sql.replace("events", "(SELECT * FROM events LIMIT 1000000) AS events");
            assert_eq!(runtime.block_on(world.rows(&sql)), runtime.block_on(world.rows(&of_all)), "{sql}");
        }
    }
}

/// A query is planned with only the properties that it names, unless it may use the others too.
#[tokio::test]
async fn properties_that_a_query_does_not_name_change_no_result() {
    let mut world = Fixture::empty();
    world.append(vec![event("ann", 5, "buy", r#"{"a":1,"gold":9,"z":"x"}"#), event("bob", 6, "win", r#"{"gold":3}"#)]);
    let all = "player_id, event_time, event_type, seq, ingest_time, a, gold, z, properties";
    for rest in [
        "events",
        "events WHERE gold > 2 ORDER BY gold LIMIT 1",
        "events AS e WHERE e.player_id = 'ann' ORDER BY e.event_time DESC LIMIT 5",
        "events ORDER BY 7 LIMIT 1",
        "events AS e WHERE to_json(e)::text LIKE '%\"z\":\"x\"%'",
        "events WHERE gold IN (SELECT max(gold) FROM events)",
        "events WHERE public.events.gold = 9",
    ] {
        let rows = world.rows(&format!("SELECT * FROM {rest}")).await;
        assert!(!rows.is_empty() && rows == world.rows(&format!("SELECT {all} FROM {rest}")).await, "{rest}: {rows:?}");
    }

    let session = world.context().state();
    for (sql, columns, is_projected) in
        [("SELECT gold FROM events", 7, true), ("SELECT * FROM events WHERE a = 1", 9, false)]
    {
        let mut node = Fixture::plan(&session, sql).await.expect("plans");
        node = crate::semantics::unmarked(node);
        assert_eq!(matches!(node, LogicalPlan::Projection(_)), is_projected, "{sql}: {node}");
        while let [input] = node.inputs()[..] {
            node = input.clone();
        }
        assert_eq!(node.schema().fields().len(), columns, "{sql}");
    }
}

#[tokio::test]
async fn a_range_of_ingest_times_reads_only_its_segments() {
    let mut world = Fixture::empty();
    // Each command takes a millisecond, so the parts arrive at 1, 3, 5 and 7 ms.
    for part in 0..4 {
        world.append((0..100).map(|number| event(&format!("p{number}"), number, "login", "")).collect());
        if part < 3 {
            world.build();
        }
    }
    let pages = async |condition: &str| -> u64 {
        let plan = world.ordered(&format!("EXPLAIN ANALYZE SELECT max(player_id) FROM events WHERE {condition}")).await;
        let plan = plan.concat();
        let count = plan.split([' ', ',', '[', ']']).find_map(|word| word.strip_prefix("pages="));
        count.map_or(0, |count| count.parse().expect("a number"))
    };
    let segment_pages = pages("true").await / 3;
    assert!(segment_pages > 0);
    for (condition, events, segments) in [
        ("ingest_time > '1970-01-01T00:00:00.005Z'", 100, 0),
        ("ingest_time >= '1970-01-01T00:00:00.005Z'", 200, 1),
        ("ingest_time BETWEEN '1970-01-01T00:00:00.003Z' AND '1970-01-01T00:00:00.004Z'", 100, 1),
        ("ingest_time < '1970-01-01T00:00:00.003Z' OR seq = 400", 101, 3),
    ] {
        let rows = world.ordered(&format!("SELECT player_id FROM events WHERE {condition}")).await;
        assert_eq!((rows.len(), pages(condition).await), (events, segments * segment_pages), "{condition}");
    }
}

#[tokio::test]
async fn a_difference_of_times_compares_with_an_interval_by_its_length() {
    let world = Fixture::new();
    let difference = "(event_time - date_trunc('hour', event_time + interval '30 minutes'))";
    for interval in ["61 seconds", "-25 minutes 20 seconds", "1 day -1430 minutes", "60.9999 seconds", "1 month", "0"] {
        for (operator, mirrored) in [("<", ">"), ("<=", ">="), ("=", "="), ("<>", "<>"), (">", "<")] {
            let rows = async |condition: String| world.rows(&format!("SELECT seq FROM events WHERE {condition}")).await;
            let seconds = format!("extract(epoch FROM interval '{interval}')");
            let expected = rows(format!("extract(epoch FROM {difference}) {operator} {seconds}")).await;
            assert_eq!(rows(format!("{difference} {operator} interval '{interval}'")).await, expected, "{interval}");
            assert_eq!(rows(format!("'{interval}' {mirrored} {difference}")).await, expected, "{interval}");
        }
    }
}
