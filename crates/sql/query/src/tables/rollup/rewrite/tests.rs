//! Tests that the rewrite returns the same results as the raw events, and explains why it does not apply.

use std::{
    sync::LazyLock,
    time::{Duration, Instant},
};

use proptest::{prelude::*, sample::subsequence};
use tokio::runtime::Runtime;

use crate::fixture::{Fixture, event};

const ROLLUPS: [&str; 5] = [
    "SELECT time_bucket('1 minute', event_time) AS t, event_type, count(*) AS n, sum(price) AS s, avg(weight) AS w, \
     count(distinct player_id) AS p FROM events GROUP BY 1, 2 WITH (tiers = '1 minute, 1 hour, 1 day')",
    "SELECT time_bucket('1 hour', event_time) AS t, item, event_type, min(price) AS least, max(event_time) AS last, \
     count(price) AS c, last_value(price ORDER BY event_time, seq) AS l FROM events GROUP BY 1, 2, 3",
    "SELECT time_bucket('1 day', event_time) AS t, count(*) AS n, approx_quantile(price, 0.5) AS q, avg(price) AS a \
     FROM events WHERE event_type IN ('buy', 'kill') AND price > 3 GROUP BY 1",
    "SELECT time_bucket('10 minutes', event_time) AS t, item, count(*) AS n, sum(price) AS s FROM events GROUP BY 1, 2 \
     WITH (max_groups = 1)",
    "SELECT time_bucket('1 hour', event_time) AS t, player_id, count(*) AS n FROM events GROUP BY 1, 2",
];

/// Creates the rollups over twelve days of events. The first hours are dropped, and most events are materialized.
async fn world_with(rollups: &[&str]) -> Fixture {
    let mut world = Fixture::empty();
    for part in 0..3_i64 {
        let events = (0..if part == 2 { 70 } else { 700_i64 }).map(|number| {
            let at_ms = (number * 1_500_000 + part * 7_000_000) % 1_036_800_000 + 86_400_000;
            let properties = match number % 4 {
                0 => r#"{"item":null,"pve":true}"#.to_owned(),
                1 => format!(r#"{{"item":"bow","price":{}}}"#, number % 13),
                2 => format!(r#"{{"item":"axe","price":{},"weight":{}.25}}"#, number % 7, number % 5),
                _ => format!(r#"{{"weight":{}.5,"pve":false}}"#, number % 3),
            };
            event(&format!("p{}", number % 11), at_ms, ["login", "buy", "kill"][number as usize % 3], &properties)
        });
        world.append(events.collect());
        if part == 0 {
            for (id, select) in (1..).zip(rollups) {
                world.define(id, &format!("r{id}"), select).await.expect("defined");
            }
        }
        if part < 2 {
            world.materialize();
        }
    }
    world.drop_before(100_000_000);
    world
}

static WORLD: LazyLock<(Runtime, Fixture)> = LazyLock::new(|| {
    let runtime = Runtime::new().expect("starts");
    let world = runtime.block_on(world_with(&ROLLUPS));
    (runtime, world)
});

#[test]
fn functions_of_a_day_or_an_hour_use_rollups() {
    let (runtime, world) = &*WORLD;
    for (key, aggregate, uses_rollup) in [
        ("event_time::date", "sum(price)", true),
        ("date(event_time)", "count(DISTINCT player_id)", true),
        ("floor(extract(epoch FROM event_time) / 3600) * 3600", "count(DISTINCT player_id)", true),
        ("floor(extract(epoch FROM event_time) / 604800) * 604800", "count(*)", true),
        ("floor(extract(epoch FROM event_time) / 420)", "count(*)", true),
        ("(event_time AT TIME ZONE 'Asia/Tokyo')::date", "count(*)", true),
        ("date_trunc('day', event_time AT TIME ZONE 'Asia/Kolkata')", "count(*)", true),
        ("to_char(event_time::date, 'Day') || extract(hour FROM event_time)", "count(*)", true),
        ("extract(dow FROM event_time)", "count(DISTINCT player_id)", false),
        ("floor(extract(epoch FROM event_time) / 7)", "count(*)", false),
        ("round(extract(epoch FROM event_time) / 3600)", "count(*)", false),
        ("(event_time + interval '7 seconds')::date", "count(*)", false),
        ("event_time::date + seq", "count(*)", false),
    ] {
        let sql = format!("SELECT {key}, event_type, {aggregate} FROM events GROUP BY 1, 2");
        let plan = runtime.block_on(world.ordered(&format!("EXPLAIN {sql}"))).concat();
        assert_eq!(plan.contains("TableExec: rollup"), uses_rollup, "{sql}: {plan}");
        assert_eq!(runtime.block_on(world.rows(&sql)), runtime.block_on(world.raw(&sql)), "{sql}");
    }
}

#[test]
fn a_rollup_by_player_reads_only_the_named_players() {
    let (runtime, world) = &*WORLD;
    for players in ["'p3'", "'p0', 'p10', 'p0', 'absent'"] {
        let sql = |id: &str| format!("SELECT * FROM r5 WHERE {id} IN ({players}) AND t >= '1970-01-04'");
        let plan = runtime.block_on(world.ordered(&format!("EXPLAIN {}", sql("player_id")))).concat();
        assert!(plan.contains("named players"), "{plan}");
        let expected = runtime.block_on(world.rows(&sql("lower(player_id)")));
        assert!(expected.len() > 9);
        assert_eq!(runtime.block_on(world.rows(&sql("player_id"))), expected);
    }
}

const GROUPS: [&str; 9] = [
    "event_type",
    "item",
    "player_id",
    "time_bucket('1 minute', event_time)",
    "time_bucket('1 hour', event_time)",
    "date_trunc('hour', event_time)",
    "date_trunc('day', event_time)",
    "time_bucket('1 week', event_time)",
    "date_trunc('month', event_time)",
];
const AGGREGATES: [&str; 13] = [
    "count(*)",
    "count(price)",
    "count(weight)",
    "sum(price)",
    "min(price)",
    "max(event_time)",
    "avg(price)",
    "avg(weight)",
    "count(distinct player_id)",
    "approx_quantile(price, 0.5)",
    "last_value(price ORDER BY event_time, seq)",
    "sum(weight)",
    "count(*) FILTER (WHERE pve)",
];
const CONDITIONS: [&str; 13] = [
    "event_time >= '1970-01-03T10:30:00'",
    "event_time >= '1970-01-04'",
    "event_time < '1970-01-09T23:59:59.5'",
    "event_time BETWEEN '1970-01-03' AND '1970-01-08T01:02:03'",
    "event_time > now() - INTERVAL '30000 days'",
    "event_type = 'buy'",
    "event_type IN ('buy', 'kill')",
    "event_type <> 'login'",
    "price > 3",
    "item IS NULL",
    "item LIKE 'b%' OR event_type = 'kill'",
    "player_id <> 'p3'",
    "extract(hour FROM event_time) < 12",
];

fn select(groups: &[&str], aggregates: &[&str], conditions: &[&str]) -> String {
    let filter = if conditions.is_empty() { String::new() } else { format!(" WHERE {}", conditions.join(" AND ")) };
    let by: Vec<_> = (1..=groups.len()).map(|index| index.to_string()).collect();
    let by = if by.is_empty() { String::new() } else { format!(" GROUP BY {}", by.join(", ")) };
    let shown = groups.iter().chain(aggregates).enumerate().map(|(index, expr)| format!("{expr} AS c{index}"));
    format!("SELECT {} FROM events{filter}{by}", shown.collect::<Vec<_>>().join(", "))
}

/// Returns the query's SQL and whether it is rewritten to use a rollup.
async fn build_query(world: &Fixture, groups: &[&str], aggregates: &[&str], conditions: &[&str]) -> (String, bool) {
    let sql = select(groups, aggregates, conditions);
    let plan = world.ordered(&format!("EXPLAIN {sql}")).await.concat();
    (sql, plan.contains("TableScan: r"))
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(galoo_harness::tier::pick(40, 500)))]

    /// Any query returns the same result as over the raw events (P4, rollup = raw).
    #[test]
    fn rewritten_queries_equal_raw_queries(
        groups in subsequence(GROUPS.to_vec(), 0..3),
        aggregates in subsequence(AGGREGATES.to_vec(), 1..4),
        conditions in subsequence(CONDITIONS.to_vec(), 0..3),
    ) {
        let (runtime, world) = &*WORLD;
        runtime.block_on(async {
            let (sql, _) = build_query(world, &groups, &aggregates, &conditions).await;
            let raw = world.raw(&sql).await;
            prop_assert_eq!(&world.rows(&sql).await, &raw, "{}", sql);
            // Force the edge events to be scanned, as happens when there are many.
            let mut scanned = world.with_setting("galoo.folded_events_max", "0", &sql).await;
            scanned.sort();
            prop_assert_eq!(scanned, raw, "{}", sql);
            Ok(())
        })?;
    }
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(galoo_harness::tier::pick(10, 100)))]

    /// Any rollup returns the same result as the raw events (P4, rollup = raw), for a subset of its groups and
    /// aggregates and any bucket width.
    #[test]
    fn rewrites_to_random_rollups_equal_raw_queries(
        tiers in subsequence(vec!["1 minute", "10 minutes", "1 hour", "1 day"], 1..4),
        (groups, some_groups) in with_some(&GROUPS[..3], 0),
        (aggregates, some_aggregates) in with_some(&AGGREGATES[..12], 1),
        conditions in subsequence(CONDITIONS[5..10].to_vec(), 0..2),
        buckets in subsequence(GROUPS[3..].to_vec(), 0..2),
        times in subsequence(CONDITIONS[..5].to_vec(), 0..2),
    ) {
        let bucket = format!("time_bucket('{}', event_time)", tiers[0]);
        let own = select(&[&[bucket.as_str()], &groups[..]].concat(), &aggregates, &conditions);
        let rollup = format!("{own} WITH (tiers = '{}')", tiers.join(", "));
        let sql = select(&[buckets, some_groups].concat(), &some_aggregates, &[conditions, times].concat());
        WORLD.0.block_on(async {
            let world = world_with(&[&rollup]).await;
            prop_assert_eq!(world.rows(&sql).await, world.raw(&sql).await, "{}\n{}", rollup, sql);
            // A rollup always answers its own SELECT.
            let plan = world.ordered(&format!("EXPLAIN {own}")).await.concat();
            prop_assert!(plan.contains("TableScan: r"), "{}\n{}", rollup, plan);
            prop_assert_eq!(world.rows(&own).await, world.raw(&own).await, "{}", rollup);
            Ok(())
        })?;
    }
}

/// Generates a subsequence of `all` and a subsequence of that.
fn with_some(
    all: &[&'static str],
    least: usize,
) -> impl Strategy<Value = (Vec<&'static str>, Vec<&'static str>)> + use<> {
    let chosen = subsequence(all.to_vec(), least..=3);
    chosen.prop_flat_map(move |chosen| (Just(chosen.clone()), subsequence(chosen.clone(), least..=chosen.len())))
}

#[test]
fn sketches_are_merged_over_buckets_and_groups() {
    let (runtime, world) = &*WORLD;
    let weeks = ["time_bucket('1 week', event_time)"];
    for groups in [&weeks[..], &[]] {
        for (aggregates, conditions) in [
            (["count(*)", "approx_distinct(player_id)"], ["event_type <> 'login'", CONDITIONS[3]]),
            (["approx_quantile(price, 0.9)", "avg(price)"], ["event_type IN ('buy', 'kill')", "price > 3"]),
        ] {
            runtime.block_on(async {
                let (sql, uses_rollup) = build_query(world, groups, &aggregates, &conditions).await;
                assert!(uses_rollup, "{sql}");
                // The sketches count this few players exactly.
                let exact = sql.replace("approx_distinct(", "count(distinct ");
                assert_eq!(world.rows(&sql).await, world.raw(&exact).await, "{sql}");
            });
        }
    }
}

/// Checks which rollup is chosen, that its widest usable tier is used, and when raw events are still scanned.
#[test]
fn the_rewrite_prefers_the_widest_buckets() {
    let (runtime, world) = &*WORLD;
    // Returns the scanned tables twice: with the edge events folded, and with them scanned.
    let from = |groups: &[&str], aggregates: &[&str], conditions: &[&str]| {
        let scans = |plan: &str| {
            let scans = plan.split("TableScan: ").skip(1).filter_map(|scan| scan.split([' ', '|']).next());
            scans.map(str::to_owned).collect::<Vec<_>>().join(", ")
        };
        runtime.block_on(async {
            let (sql, _) = build_query(world, groups, aggregates, conditions).await;
            let sql = format!("EXPLAIN {sql}");
            let few = world.ordered(&sql).await.concat();
            let many = world.with_setting("galoo.folded_events_max", "0", &sql).await.concat();
            [scans(&few), scans(&many)]
        })
    };
    assert_eq!(from(&[], &["count(*)"], &[]), ["r1_1d", "r1_1d, r1_1h, r4, r1, events"]);
    let hour = "time_bucket('1 hour', event_time)";
    assert_eq!(from(&[hour], &["count(*)", "count(distinct player_id)"], &[]), ["events"; 2]);
    let of_types = from(&[hour, "event_type"], &["count(*)", "count(distinct player_id)"], &[]);
    assert_eq!(of_types, ["r1_1h", "r1_1h, events"]);
    let of_time = from(&[], &["sum(price)"], &["event_time >= '1970-01-03T10:30:00'"]);
    assert_eq!(of_time, ["r1_1d", "r1_1d, r1_1h, r4"]);
    let of_time = from(&[], &["count(*)"], &["event_time >= '1970-01-03T10:30:00.5'"]);
    assert_eq!(of_time, ["r1_1d", "r1_1d, r1_1h, r4, r1, events"]);
    let of_some = from(&[], &["count(*)"], &["event_type IN ('buy', 'kill')", "price > 3"]);
    assert_eq!(of_some, ["r3", "r3, events"]);
    assert_eq!(from(&[], &["count(*)"], &["event_type = 'buy'", "price > 3"]), ["events"; 2]);
    assert_eq!(from(&["item"], &["count(price)"], &[]), ["r2", "r2, events"]);
    assert_eq!(from(&["player_id"], &["count(*)"], &[]), ["r5", "r5, events"]);
    assert_eq!(from(&["player_id"], &["count(*)"], &["player_id = 'p1'"]), ["events"; 2]);
}

/// EXPLAIN shows why events are scanned and how much was read, or how many events a rollup has not materialized.
#[test]
fn explain_reports_why_no_rollup_matches() {
    let (runtime, world) = &*WORLD;
    let explain = |sql: &str| runtime.block_on(async { world.ordered(&format!("EXPLAIN {sql}")).await.concat() });
    let plan = explain("SELECT item, stddev(price) FROM events GROUP BY 1");
    assert!(plan.contains("no rollup (") && plan.contains("stddev"), "{plan}");
    let plan = explain("SELECT item, min(price), count(weight) FROM events GROUP BY 1");
    assert!(
        plan.contains("r2: its aggregates do not match") && plan.contains("r3: its filter does not match"),
        "{plan}"
    );
    let plan = explain("SELECT count(*) FROM events WHERE player_id = 'p1'");
    assert!(plan.contains("a lookup by player_id is faster"), "{plan}");
    let plan = explain("SELECT event_type, count(*) FROM events WHERE event_time >= '1970-01-03' GROUP BY 1");
    assert!(plan.contains("rollup r1_1d of 1 shards, 70 unmaterialized events"), "{plan}");
    let plan = explain("ANALYZE SELECT count(*) FROM events WHERE player_id = 'p1'");
    assert!(plan.contains("chunks=3") && plan.contains("bytes_read="), "{plan}");
}

/// Covers queries that the rule must skip, and rewritten aggregates nested in larger plans.
#[test]
fn the_rewrite_preserves_results_of_other_queries() {
    let (runtime, world) = &*WORLD;
    for sql in [
        "SELECT DISTINCT event_type FROM events",
        "SELECT count(DISTINCT item) FROM events",
        "SELECT count(*) FROM (SELECT * FROM events) AS e",
        "WITH e AS (SELECT event_type FROM events WHERE price > 1) SELECT event_type, count(*) FROM e GROUP BY 1",
        "SELECT x, (SELECT count(*) FROM events AS e WHERE e.event_type = t.x AND e.event_time >= '1970-01-05T10:30:00') \
         FROM (VALUES ('buy'), ('kill')) AS t(x)",
        "SELECT avg(CAST(weight AS DECIMAL(10, 0))), avg(CAST(price AS DOUBLE)) FROM events",
        "SELECT event_type, count(*) AS n FROM events GROUP BY 1 HAVING count(*) > 400",
        "SELECT count(*) FROM events WHERE player_id IN (SELECT player_id FROM events WHERE price = 6)",
        "SELECT e.event_type, sum(e.price) FROM events AS e WHERE e.event_time < '1970-01-09T10:30:00' GROUP BY e.event_type",
        "SELECT a.n, b.n FROM (SELECT count(*) AS n FROM events) AS a, (SELECT sum(price) AS n FROM events) AS b",
        "SELECT count(*) FROM events WHERE event_time > '2000-01-01'",
        "SELECT event_type, sum(count(*)) OVER (ORDER BY event_type) FROM events GROUP BY 1",
    ] {
        let (rewritten, raw) = runtime.block_on(async { (world.rows(sql).await, world.raw(sql).await) });
        assert_eq!(rewritten, raw, "{sql}");
    }
}

/// After cache warming, a repeated query sees new events without having to fold them.
#[tokio::test]
async fn repeated_rollup_reads_enable_cache_warming() {
    let mut world = world_with(&ROLLUPS[..1]).await;
    let (cache, sql) = (world.queries.cache.clone(), "SELECT sum(n) AS n FROM r1_1d");
    for expected in [0, 1] {
        world.rows(sql).await;
        assert_eq!(cache.last_reads().expected(Instant::now()).len(), expected);
    }
    for (is_warmed, events) in [(false, "| 1471 |"), (true, "| 1472 |")] {
        world.append(vec![event("ann", 200_000_000, "login", "")]);
        if is_warmed {
            cache.last_reads().expected(Instant::now())[0].warm(&[world.view()], &cache).expect("warms");
        }
        let plan = world.ordered(&format!("EXPLAIN ANALYZE {sql}")).await.concat();
        assert_eq!(plan.contains("bytes_read"), !is_warmed, "{plan}");
        assert_eq!(world.rows(sql).await, [events]);
    }

    // Missing cells are restored once for each read.
    let read = cache.last_reads().expected(Instant::now()).remove(0);
    for is_restored in [true, false] {
        let empty = galoo_storage::rollup::read::cache::RollupCache::default();
        read.warm(&[world.view()], &empty).expect("warms");
        assert_eq!(empty.memory().0 > 0, is_restored);
    }
    assert!(cache.last_reads().expected(Instant::now() + Duration::from_secs(100)).is_empty());
}
