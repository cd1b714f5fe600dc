//! Compares rollups that have expressions or calendar buckets with their SELECT over the raw events.

use datafusion::{error::Result, physical_plan::collect};

use crate::{
    dialect::syntax,
    fixture::{Fixture, event},
    metrics::{MetricObject, Statement},
};

const HOUR_MS: i64 = 3_600_000;
const DAY: &str = "time_bucket('1 day', event_time) AS day";

/// Creates an event every seven hours from 2025-03-01 until November, which includes both changes of the clocks.
fn world() -> Fixture {
    let mut world = Fixture::empty();
    let events = (0..900_i64).map(|i| {
        let (kind, amount) = if i % 3 == 0 { ("chat", "\"n/a\"".to_owned()) } else { ("buy", i.to_string()) };
        let country = ["DE", "de", "FI", "it's"][i as usize % 4];
        let properties =
            format!(r#"{{"data":{{"amount":{amount}}},"country":"{country}","price":{i},"qty":{}}}"#, i % 5);
        event(&format!("p{}", i % 7), 1_740_787_200_000 + i * 7 * HOUR_MS, kind, &properties)
    });
    world.append(events.collect());
    world
}

async fn rows(world: &Fixture, sql: &str) -> Result<Vec<String>> {
    let context = world.context();
    context.state_ref().write().config_mut().options_mut().set("galoo.rewrite", "false")?;
    let session = context.state();
    let plan = crate::physical_plan(&session, &syntax::plan(&session, sql).await?).await?;
    let text = arrow::util::pretty::pretty_format_batches(&collect(plan, session.task_ctx()).await?)?.to_string();
    let mut rows: Vec<_> =
        text.lines().skip(3).filter(|row| row.starts_with('|')).map(|row| row.replace(' ', "")).collect();
    rows.sort();
    Ok(rows)
}

async fn assert_equal(world: &Fixture, table: &str, select: &str) {
    let raw = rows(world, select).await.expect(select);
    assert!(!raw.is_empty(), "{select}");
    assert_eq!(rows(world, &format!("SELECT * FROM {table}")).await.expect(select), raw, "{select}");
}

#[tokio::test]
async fn expressions_and_calendar_buckets_equal_the_raw_query() {
    let buckets = [
        "time_bucket('1 month', event_time)",
        "date_trunc('quarter', event_time)",
        "time_bucket('1 day', event_time, 'Europe/Berlin')",
        "time_bucket('1 day', event_time, interval '4 hours')",
        "time_bucket('1 week', event_time, origin => timestamp '2025-01-05')",
        "event_time::date",
    ];
    let mut selects =
        buckets.map(|bucket| format!("SELECT {bucket} AS b, count(*) AS n FROM events GROUP BY 1")).to_vec();
    selects.extend([
        format!("SELECT {DAY}, sum((data->>'amount')::int) AS s FROM events WHERE event_type = 'buy' GROUP BY 1"),
        format!("SELECT {DAY}, lower(e.country) AS c, sum(price * qty) AS s FROM events AS e GROUP BY 1, 2"),
        format!(
            "SELECT {DAY}, count(*) AS n FROM events WHERE (qty = 1 OR country = 'it''s') AND price > 3 GROUP BY 1"
        ),
        format!(
            "SELECT {DAY}, count(*) FILTER (WHERE qty > 2) AS n, max(event_time) FILTER (WHERE qty = 1) AS t, \
             count(DISTINCT player_id) FILTER (WHERE event_type = 'buy') AS p FROM events GROUP BY 1"
        ),
    ]);
    let mut world = world();
    for (id, select) in (1..).zip(&selects) {
        world.define(id, &format!("r{id}"), select).await.expect(select);
    }
    for _ in 0..2 {
        for (id, select) in (1..).zip(&selects) {
            assert_equal(&world, &format!("r{id}"), select).await;
        }
        world.materialize();
    }
}

#[tokio::test]
async fn sums_and_averages_of_numeric_values_are_maintained() {
    let mut world = world();
    let select = format!("SELECT {DAY}, sum(price / 4.0) AS s, avg(price::numeric) AS a FROM events GROUP BY 1");
    world.define(1, "r", &select).await.expect("defined");
    let first = rows(&world, "SELECT s, a FROM r ORDER BY day LIMIT 1").await.expect("runs");
    assert_eq!(first, ["|1.5|1.5|"]);
    for (select, reason) in [
        (format!("SELECT day, n FROM (SELECT {DAY}, count(*) + 1 AS n FROM events GROUP BY 1)"), "single SELECT"),
        (format!("SELECT {DAY}, player_id::bigint AS p, count(*) AS n FROM events GROUP BY 1, 2"), "forgotten"),
    ] {
        let error = world.define(2, "s", &select).await.expect_err(&select).to_string();
        assert!(error.contains(reason), "{select}: {error}");
    }
}

#[tokio::test]
async fn an_unnamed_count_keeps_its_column_name() {
    let mut world = world();
    world.define(1, "r", &format!("SELECT {DAY}, COUNT(*) FROM events GROUP BY 1")).await.expect("defined");
    assert_eq!(rows(&world, r#"SELECT sum("count(*)") FROM r"#).await.expect("runs"), ["|900|"]);
}

#[tokio::test]
async fn wider_tiers_follow_the_calendar() {
    let select = |width: &str| {
        format!("SELECT time_bucket('{width}', event_time, 'Europe/Berlin') AS b, count(*) AS n FROM events GROUP BY 1")
    };
    let mut world = world();
    let tiered = format!("{} WITH (tiers = '1 hour, 1 day, 1 month, 1 year')", select("1 hour"));
    world.define(1, "r", &tiered).await.expect("defined");
    for _ in 0..2 {
        for (table, width) in [("r", "1 hour"), ("r_1d", "1 day"), ("r_1mo", "1 month"), ("r_1y", "1 year")] {
            assert_equal(&world, table, &select(width)).await;
        }
        world.materialize();
    }
}

#[tokio::test]
async fn a_failure_affects_only_its_buckets_and_columns() {
    let mut world = world();
    let select = format!(
        "SELECT {DAY}, count(*) AS n, sum((data->>'amount')::int) AS s FROM events WHERE event_type = 'buy' GROUP BY 1"
    );
    world.define(1, "r", &select).await.expect("defined");
    world.append(vec![event("ann", 5, "buy", r#"{"data":{"amount":"12345678901"}}"#)]);
    for _ in 0..2 {
        let error = rows(&world, "SELECT s FROM r").await.expect_err("fails").to_string();
        assert!(error.contains("value out of range") && error.contains("amount"), "{error}");
        rows(&world, "SELECT n FROM r").await.expect("another column");
        rows(&world, "SELECT s FROM r WHERE day >= '2025-01-01'").await.expect("other buckets");
        world.materialize();
    }
}

#[tokio::test]
async fn an_expression_follows_the_type_of_its_input() {
    let mut world = world();
    let select = format!("SELECT {DAY}, sum(price / 2) AS s FROM events GROUP BY 1");
    world.define(1, "r", &select).await.expect("defined");
    world.materialize();
    world.append(vec![event("ann", 5, "buy", r#"{"price":4.5}"#)]);
    assert_equal(&world, "r", &select).await;
}

#[tokio::test]
async fn expressions_that_depend_on_more_than_the_event_are_rejected() {
    let mut world = world();
    for (filter, reason) in [
        ("random() < 0.5", "not deterministic"),
        ("event_time > now() - interval '1 day'", "not deterministic"),
        ("event_time > 'today'::date", "not deterministic"),
        ("price > (SELECT 1)", "subqueries"),
    ] {
        let select = format!("SELECT {DAY}, count(*) AS n FROM events WHERE {filter} GROUP BY 1");
        let error = world.define(1, "r", &select).await.expect_err(filter).to_string();
        assert!(error.contains(reason), "{filter}: {error}");
    }
}

#[tokio::test]
async fn game_metrics_take_paths_and_expressions() {
    for (price, sum) in [
        ("data.amount", "(data->>'amount')::float8"),
        ("price * qty", "(price * qty)::float8"),
        ("data.amount * qty", "(data->>'amount')::float8 * qty"),
    ] {
        let mut world = world();
        let sql = format!("CREATE GAME METRICS WITH (purchase = 'buy', price = '{price}')");
        let Some(Statement::Create(parts)) =
            Statement::of_text(&world.context(), &[], &[], &sql).await.expect("parses")
        else {
            panic!("{sql} creates nothing")
        };
        for (id, part) in (1..).zip(parts) {
            match part {
                MetricObject::Rollup(rollup) => world.create_rollup(id, &rollup).await.expect("a rollup"),
                MetricObject::View(view) => drop(world.create_view(&view).await.expect("a view")),
            }
        }
        let raw = rows(&world, &format!("SELECT sum({sum}) FROM events WHERE event_type = 'buy'")).await.expect("runs");
        assert_eq!(rows(&world, "SELECT sum(revenue) FROM player_purchases").await.expect("runs"), raw, "{price}");
    }
}
