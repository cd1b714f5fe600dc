//! Tests of the documented edge cases. `server/tests/analysis/` compares generated games with DuckDB.

use arrow::array::{ArrayRef, BooleanArray, Int64Array, StringViewArray, TimestampMillisecondArray};
use datafusion::{
    logical_expr::EmitTo,
    physical_expr::expressions::lit,
    physical_plan::{collect, displayable},
};
use galoo_proto::value::EntityKind;

use super::*;
use crate::fixture::{Fixture, event};

const HOUR_MS: i64 = 3_600_000;

/// Appends events given as (player, hour, type, properties). The first half becomes a segment.
fn world(events: &[(&str, i64, &str, &str)]) -> Fixture {
    let mut world = Fixture::empty();
    let mut events: Vec<_> =
        events.iter().map(|(player, hour, kind, json)| event(player, hour * HOUR_MS, kind, json)).collect();
    let later = events.split_off(events.len() / 2);
    world.append(events);
    world.build();
    world.append(later);
    world
}

/// Returns a query's rows in order, with `|` between the cells and without spaces.
async fn table(world: &Fixture, sql: &str) -> Vec<String> {
    let compact = |row: &String| row[1..row.len() - 1].replace(' ', "");
    world.ordered(sql).await.iter().map(compact).collect()
}

#[tokio::test]
async fn a_funnel_counts_the_earliest_attempt_that_gets_furthest() {
    let mut world = world(&[
        ("retries", 12, "buy", "{}"),
        ("retries", 0, "open", r#"{"os":"first"}"#),
        ("retries", 10, "open", r#"{"os":"second"}"#),
        ("retries", 11, "open", r#"{"os":"third"}"#),
        ("tied", 5, "buy", "{}"),
        ("tied", 5, "open", "{}"),
        ("anonymous-7", 0, "open", "{}"),
        ("guild:1", 0, "open", "{}"),
    ]);
    world.entity_kinds = vec![EntityKind { name: "guilds".to_owned(), prefix: "guild:".to_owned() }];
    let funnel =
        |arguments: &str| format!("SELECT breakdown, name, players, avg_seconds FROM analyze_funnel({arguments})");

    // The window includes its end, and the purchase that arrived before a simultaneous `open` does not follow it.
    let windowed = funnel("steps => ARRAY['open', 'buy'], within => '2 hours', breakdown => os");
    assert_eq!(table(&world, &windowed).await, ["second|open|1|", "second|buy|1|7200.0", "|open|1|", "|buy|0|"]);

    // One event completes one step.
    let repeated = funnel("steps => ARRAY['open', 'open', os IS NULL]");
    assert_eq!(table(&world, &repeated).await, ["|open|2|", "|open|1|36000.0", "|osISNULL|1|43200.0"]);
    assert!(table(&world, &funnel("steps => ARRAY['missing', 'buy']")).await.is_empty());
}

#[tokio::test]
async fn retention_follows_local_days_and_marks_unfinished_periods() {
    // 23:00 UTC on January 1 is January 2 in Tokyo.
    let world =
        world(&[("ann", 23, "x", "{}"), ("ann", 25, "x", "{}"), ("ann", 73, "x", "{}"), ("bob", 24, "x", "{}")]);
    let retention = |arguments: &str| {
        format!("SELECT cohort, period, cohort_size, players, is_complete FROM analyze_retention({arguments})")
    };
    let tokyo = "time_zone => 'Asia/Tokyo', to_time => '1970-01-04 02:00'";
    let expected = ["1970-01-02|0|2|1|true", "1970-01-02|1|2|0|true", "1970-01-02|2|2|1|false"];
    assert_eq!(table(&world, &retention(tokyo)).await, expected);
    let expected = ["1970-01-01|0|1|1|true", "1970-01-01|1|1|1|true", "1970-01-02|0|1|0|true", "1970-01-02|1|1|0|true"];
    assert_eq!(table(&world, &retention("periods => 1, bounded => false")).await, expected);
}

#[tokio::test]
async fn a_path_skips_events_without_a_name() {
    let world = world(&[
        ("ann", 0, "x", r#"{"screen":"before"}"#),
        ("ann", 1, "open", "{}"),
        ("ann", 2, "x", r#"{"screen":"shop"}"#),
        ("ann", 3, "x", "{}"),
        ("ann", 4, "x", r#"{"screen":"shop"}"#),
        ("ann", 5, "x", r#"{"screen":"map"}"#),
        ("bob", 1, "open", "{}"),
    ]);
    for (collapses, path) in [(false, "[shop,shop]|1|0.5"), (true, "[shop,map]|1|0.5")] {
        let sql = format!(
            "SELECT path, players, share FROM analyze_paths(start_event => 'open', step_name => screen, depth => 2, \
             collapse_repeats => {collapses})"
        );
        assert_eq!(table(&world, &sql).await, ["[]|1|0.5", path]);
    }
}

#[tokio::test]
async fn an_experiment_keeps_the_first_variant_and_counts_only_later_events() {
    let world = world(&[
        ("ann", 0, "buy", r#"{"price":100}"#),
        ("ann", 1, "seen", r#"{"arm":"b"}"#),
        ("ann", 2, "seen", r#"{"arm":"a"}"#),
        ("ann", 3, "buy", r#"{"price":2}"#),
        ("ann", 4, "buy", r#"{"price":3}"#),
        ("bob", 1, "seen", r#"{"arm":"a"}"#),
        ("cid", 1, "seen", r#"{"arm":"unplanned"}"#),
    ]);
    let sql = "SELECT metric, variant, players, mixed_players, mean, difference, sample_ratio_p_value \
               FROM analyze_experiment(exposure => 'seen', variant => arm, variants => ARRAY['a', 'b'], \
               metrics => ARRAY[sum(price), bool_or(price > 0)], names => ARRAY['sum', 'any'])";
    let expected = ["sum|a|1|0|0.0||1.0", "sum|b|1|1|5.0|5.0|1.0", "any|a|1|0|0.0||1.0", "any|b|1|1|1.0|1.0|1.0"];
    assert_eq!(table(&world, sql).await, expected);
}

#[tokio::test]
async fn an_invalid_call_names_its_cause() {
    let world = Fixture::new();
    let session = world.context().state();
    let experiment = "experiment(exposure => 'buy', variant => item, variants => ARRAY['bow', 'sword']";
    for (call, cause) in [
        ("funnel()", "the argument steps is required"),
        ("funnel(ARRAY['login'])", "name => value"),
        ("funnel(steps => 'login')", "must be written as ARRAY"),
        ("funnel(steps => ARRAY['login'], windw => '1 day')", "there is no argument windw"),
        ("funnel(steps => ARRAY['login'], within => '-1 day')", "at least 0 seconds"),
        ("funnel(steps => ARRAY['login'], names => ARRAY['a', 'b'])", "names has 2 elements; it must have 1"),
        ("funnel(steps => ARRAY[price])", "must be type boolean"),
        ("funnel(steps => ARRAY[count(*) > 1])", "cannot call an aggregate"),
        ("funnel(steps => ARRAY['login'], breakdown => item, player_breakdown => gold)", "exclude each other"),
        ("retention(period => 'year')", "'day', 'week' or 'month'"),
        ("retention(periods => 1001)", "0 to 1000"),
        ("retention(periods => price)", "must be a constant"),
        ("retention(time_zone => 'Mars/Olympus')", "Mars/Olympus"),
        ("paths(start_event => 'login', depth => 0)", "1 to 32"),
        (&format!("{experiment}, metrics => ARRAY[avg(price)])"), "is not one of"),
        (&format!("{experiment}, metrics => ARRAY[count(DISTINCT price)])"), "is not one of"),
        (&format!("{experiment}, metrics => ARRAY[count(*)], confidence => 95)"), "below 1"),
        (&format!("{experiment}, metrics => ARRAY[count(*)], weights => ARRAY[1, 0])"), "above 0"),
    ] {
        let run = async {
            let plan = Fixture::plan(&session, &format!("SELECT * FROM analyze_{call}")).await?;
            collect(crate::physical_plan(&session, &plan).await?, session.task_ctx()).await
        };
        let error = run.await.expect_err(call).to_string();
        assert!(error.contains(cause), "{call}: {error}");
    }
}

#[tokio::test]
async fn a_funnel_reads_only_its_columns_and_ignores_a_with_query_named_events() {
    let world = Fixture::new();
    let call = "analyze_funnel(steps => ARRAY['login', event_type = 'buy' AND price > 5], breakdown => item)";
    let sql = format!("SELECT * FROM {call}");
    assert_eq!(world.rows(&format!("WITH events AS (SELECT 1) {sql}")).await, world.rows(&sql).await);

    let session = world.context().state();
    let plan = Fixture::plan(&session, &sql).await.expect("plans");
    let plan = crate::physical_plan(&session, &plan).await.expect("plans");
    let shown = displayable(plan.as_ref()).indent(false).to_string();
    assert!(shown.contains("price") && !shown.contains("weight") && !shown.contains("properties"), "{shown}");
    assert!(!shown.contains("FilterExec"), "the scan and the aggregate suffice to skip other events: {shown}");
}

/// DataFusion chooses among these paths by its memory and by the number of groups.
#[test]
fn every_route_through_the_accumulator_has_the_same_result() {
    const EVENTS: usize = 900;
    let rows = || 0..EVENTS as i64;
    let texts = |texts: Vec<Option<String>>| Arc::new(texts.into_iter().collect::<StringViewArray>()) as ArrayRef;
    let groups: Vec<usize> = (0..EVENTS).map(|row| row / 2 % 3).collect();
    let values: Vec<ArrayRef> = vec![
        texts(vec![None; EVENTS]),
        texts(groups.iter().map(|group| Some(format!("p{group}"))).collect()),
        Arc::new(TimestampMillisecondArray::from_iter_values(rows().map(|row| row * 37 % 101))),
        Arc::new(Int64Array::from_iter_values(rows())),
        texts(rows().map(|row| (row % 4 > 0).then(|| format!("label {}", row % 7))).collect()),
        texts(rows().map(|row| (row % 5 > 0).then(|| "é".repeat(row as usize % 9))).collect()),
        Arc::new(rows().map(|row| Some(row % 11 == 0)).collect::<BooleanArray>()),
    ];
    let new = || {
        let settings = Settings::of(Kind::Paths, &lit(r#"{"depth": 32, "collapse_repeats": false}"#)).expect("valid");
        Timelines::new(Kind::Paths.analysis(&settings, 1).expect("valid"), Kind::Paths.layout(), Vec::new())
    };
    let filled = || {
        let mut timelines = new();
        timelines.update_batch(&values, &groups, None, 3).expect("collects");
        timelines
    };
    let expected = filled().evaluate(EmitTo::All).expect("evaluates");

    let mut spilling = filled();
    assert!(spilling.size() > 700 * size_of::<Event>());
    let first = spilling.state(EmitTo::First(1)).expect("encodes");
    let rest = spilling.state(EmitTo::All).expect("encodes");
    assert_eq!(spilling.size(), new().size());
    let mut merged = new();
    merged.merge_batch(&rest, &[1, 2], 3).expect("decodes");
    merged.merge_batch(&first, &[0], 3).expect("decodes");
    assert_eq!(merged.evaluate(EmitTo::All).expect("evaluates").to_data(), expected.to_data());

    let mut skipping = new();
    let states = skipping.convert_to_state(&values, None).expect("encodes");
    skipping.merge_batch(&states, &groups, 3).expect("decodes");
    assert_eq!(skipping.evaluate(EmitTo::All).expect("evaluates").to_data(), expected.to_data());
}
