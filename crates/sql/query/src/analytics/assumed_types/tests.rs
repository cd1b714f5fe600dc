//! Tests of rollups, views and game metrics whose properties have no values yet, or mistyped ones.

use galoo_proto::{
    command::command::Body,
    rollup::Rollup,
    value::{PropertyDeclarations, PropertyDefinition, ValueKind},
};
use galoo_storage::{
    rollup::{Definition, definition::retype},
    view::Catalog,
};

use crate::{
    fixture::{Fixture, event},
    metrics::{self, MetricObject},
    omissions::Omissions,
    rollup::{define, statement::Statement},
    views::{self, NewView},
};

/// Returns a game without events. A shard cannot be read before its first write.
fn empty() -> Fixture {
    let mut world = Fixture::empty();
    world.put("ann", &[("s", "gold", 1)]);
    world
}

/// Appends one purchase for each of the space-separated JSON values of the property `x`.
fn append(world: &mut Fixture, values: &str) {
    world.append(values.split(' ').map(|value| event("ann", 1, "purchase", &format!(r#"{{"x":{value}}}"#))).collect());
}

/// Returns the SELECT of a rollup with these further columns and clauses.
fn hourly(rest: &str) -> String {
    format!("SELECT time_bucket('1 hour', event_time) AS b, {rest}")
}

fn new_view(name: &str, select: &str) -> NewView {
    match views::Statement::parse(&format!("CREATE VIEW {name} AS {select}")).expect("parses") {
        Some(views::Statement::Create { view, .. }) => view,
        other => panic!("{other:?} creates none"),
    }
}

/// Returns the cells of a query's sorted rows, and its warnings.
async fn read(world: &Fixture, sql: &str) -> (String, Vec<String>) {
    let session = world.context().state();
    let plan = Fixture::plan(&session, sql).await.expect(sql);
    let omissions = Omissions::of(&session, &plan);
    let physical = crate::physical_plan(&session, &plan).await.expect(sql);
    datafusion::physical_plan::collect(physical, session.task_ctx()).await.expect(sql);
    let warnings = match omissions {
        Some(omissions) => omissions.into_warnings().await,
        None => Vec::new(),
    };
    let cells = world.rows(sql).await.concat().replace('|', " ");
    (cells.split_whitespace().collect::<Vec<_>>().join(" "), warnings)
}

/// Asserts a query's cells, and the number of mistyped values in its only warning. 0 stands for no warning.
async fn assert_reads(world: &Fixture, sql: &str, expected: &str, mistyped: u64, case: &str) {
    let (cells, warnings) = read(world, sql).await;
    assert_eq!(cells, expected, "{case}");
    assert_eq!(warnings.len(), usize::from(mistyped > 0), "{case}: {warnings:?}");
    assert!(warnings.iter().all(|text| text.contains(&format!(" {mistyped} mistyped value"))), "{case}: {warnings:?}");
}

/// Replaces the only rollup as the node would, if it is outdated. The replacement must not be outdated in turn.
fn retype_rollup(world: &mut Fixture) {
    let catalog = Catalog::of(&[world.view()]).expect("reads");
    let is_outdated = |rollup: &Rollup| {
        !Definition::parse(rollup).expect("valid").changes(&retype::catalog_for(rollup, &catalog)).is_empty()
    };
    let stored = world.view().rollups().expect("reads")[0].clone();
    if is_outdated(&stored) {
        let next = retype::next_version(&stored, &retype::catalog_for(&stored, &catalog)).expect("can be computed");
        assert!(!is_outdated(&next), "{next:?}");
        world.apply(Body::DefineRollup(Rollup { id: 2, ..next }));
    }
    world.materialize();
    world.end_rollups();
}

const SUM: &str = "sum(x) AS v FROM events GROUP BY 1";
const GROUP: &str = "x AS v, count(*) AS n FROM events GROUP BY 1, 2";
const FILTER: &str = "count(*) AS v FROM events WHERE x > 6 GROUP BY 1";
const EXPRESSION: &str = "count(*) AS v FROM events WHERE x > 6 OR event_type = 'other' GROUP BY 1";
const FLAG: &str = "count(*) AS v FROM events WHERE x GROUP BY 1";

/// A definition, the values that arrive, its column `v`, and the number of mistyped values.
const CASES: [(&str, &str, &str, u64); 20] = [
    (SUM, "5 10", "15", 0),
    (SUM, "5 4.5", "9.5", 0),
    (SUM, r#"5 "free" 10"#, "15", 1),
    (SUM, r#"5 "free" 4.5 true null"#, "9.5", 2),
    (SUM, r#""5" "10""#, "15", 0),
    ("sum(x * 2) AS v FROM events GROUP BY 1", r#"5 "free""#, "10", 1),
    (GROUP, "5 7", "5 7", 0),
    (GROUP, "true", "true", 0),
    (GROUP, r#"5 "boss""#, "5 boss", 0),
    ("number_bucket(10, x) AS v, count(*) AS n FROM events GROUP BY 1, 2", r#"15 "free""#, "10", 1),
    (FILTER, "5 10", "1", 0),
    (FILTER, "5 6.5", "1", 0),
    (FILTER, r#"5 10 "free""#, "1", 1),
    (FILTER, "5 10 true", "1", 1),
    (EXPRESSION, r#"5 10 "free""#, "1", 1),
    ("count(*) FILTER (WHERE x > 6) AS v FROM events GROUP BY 1", r#"5 10 6.5 "free""#, "2", 1),
    (FLAG, "true false", "1", 0),
    (FLAG, r#"true "yes""#, "1", 1),
    ("count(*) AS v FROM events WHERE x = 'sword' GROUP BY 1", r#""sword" 5"#, "1", 0),
    ("max(length(lower(x))) AS v FROM events GROUP BY 1", r#""sword""#, "5", 0),
];

#[tokio::test]
async fn a_rollup_has_the_same_rows_whenever_it_is_created() {
    let maximum = ("max(x) AS v FROM events GROUP BY 1", r#"5 10 "free""#, "10", 1);
    let cast = ("count(*) AS v FROM events WHERE x::int > 6 GROUP BY 1", r#"5 10 "free""#, "1", 1);
    for (rest, values, expected, mistyped) in CASES.into_iter().chain([maximum, cast]) {
        for is_early in [true, false] {
            let case = format!("{rest} with {values}, early: {is_early}");
            let mut world = empty();
            if !is_early {
                append(&mut world, values);
            }
            world.define(1, "r", &hourly(rest)).await.expect(&case);
            if is_early {
                assert_eq!(read(&world, "SELECT v FROM r").await.0, "", "{case}");
                append(&mut world, values);
            }
            assert_reads(&world, "SELECT v FROM r", expected, mistyped, &case).await;
            retype_rollup(&mut world);
            assert_reads(&world, "SELECT v FROM r", expected, mistyped, &case).await;
        }
    }
}

#[tokio::test]
async fn a_view_has_the_same_rows_whenever_it_is_created() {
    for (rest, values, expected, mistyped) in CASES {
        for is_early in [true, false] {
            let case = format!("{rest} with {values}, early: {is_early}");
            let mut world = empty();
            if !is_early {
                append(&mut world, values);
            }
            world.create_view(&new_view("r", &hourly(rest))).await.expect(&case);
            if is_early {
                assert_eq!(read(&world, "SELECT v FROM r").await.0, "", "{case}");
                append(&mut world, values);
            }
            assert_reads(&world, "SELECT v FROM r", expected, mistyped, &case).await;
        }
    }
}

#[tokio::test]
async fn a_sum_stays_readable_if_no_value_is_a_number() {
    for values in [r#""free""#, "true", r#"{"a":1}"#] {
        let mut world = empty();
        world.define(1, "r", &hourly(SUM)).await.expect("defined");
        world.create_view(&new_view("s", &hourly(SUM))).await.expect("a view");
        world.create_view(&new_view("t", &hourly(FILTER))).await.expect("a view");
        append(&mut world, values);
        assert_reads(&world, "SELECT v FROM t", "", 1, values).await;
        for table in ["r", "s"] {
            assert_reads(&world, &format!("SELECT v IS NULL FROM {table}"), "true", 1, values).await;
        }
        world.define(2, "late", &hourly(SUM)).await.expect_err("no value is a number");
        world.create_view(&new_view("late", &hourly(SUM))).await.expect_err("no value is a number");
    }
}

#[tokio::test]
async fn a_property_without_values_is_named_and_stays_unknown_to_queries() {
    let mut world = empty();
    append(&mut world, "null");
    let select = hourly("sum(prize) AS v, sum(x) AS w FROM events GROUP BY 1");
    let parsed = Statement::parse(&format!("CREATE ROLLUP r AS {select}")).expect("parses");
    let Some(Statement::Create { rollup, .. }) = parsed else { panic!("no rollup") };
    let context = world.context();
    define::plan(&context, &rollup).await.expect("defined");
    let warnings = super::warnings(&context.state());
    assert!(warnings.len() == 2 && warnings[0].contains("\"prize\"") && warnings[1].contains("\"x\""), "{warnings:?}");

    world.create_rollup(1, &rollup).await.expect("defined");
    world.create_view(&new_view("s", &select)).await.expect("a view");
    for table in ["r", "s"] {
        let (_, warnings) = read(&world, &format!("SELECT v FROM {table}")).await;
        assert!(warnings[0].contains("no event has property \"prize\""), "{warnings:?}");
    }
    Fixture::plan(&world.context().state(), "SELECT prize FROM s, events").await.expect_err("an ordinary query");
    for select in ["SELECT gold FROM state", "SELECT \"X\" FROM events", "SELECT other.gold FROM events"] {
        world.create_view(&new_view("t", select)).await.expect_err(select);
    }
}

#[tokio::test]
async fn an_outer_view_chooses_the_types_of_the_inner_one() {
    let mut world = empty();
    world.create_view(&new_view("sales", "SELECT x AS price FROM events")).await.expect("a view");
    world.create_view(&new_view("total", "SELECT sum(price) AS v FROM sales")).await.expect("a view");
    append(&mut world, r#"5 "free" 10"#);
    assert_reads(&world, "SELECT v FROM total", "15", 1, "the sum").await;
    assert_reads(&world, "SELECT price FROM sales", "10 5 free", 0, "the values").await;
}

#[tokio::test]
async fn each_property_of_a_rollup_gets_its_own_type() {
    let mut world = empty();
    world.define(1, "r", &hourly("level, sum(x) AS v FROM events GROUP BY 1, 2")).await.expect("defined");
    let events = [r#"{"level":1,"x":5}"#, r#"{"level":"boss","x":1.5}"#, r#"{"level":1,"x":"free"}"#];
    world.append(events.iter().map(|properties| event("ann", 1, "purchase", properties)).collect());
    assert_reads(&world, "SELECT level, v FROM r", "1 5.0 boss 1.5", 1, "a group and a sum").await;
}

#[tokio::test]
async fn the_count_follows_appends_compaction_and_retention() {
    let mut world = empty();
    let int = PropertyDefinition { name: "x".into(), kind: ValueKind::Int.into() };
    world.apply(Body::DeclareProperties(PropertyDeclarations { properties: vec![int], revision: 1, indexed: vec![] }));
    let select = hourly("sum(x) AS v FROM events WHERE event_type = 'purchase' GROUP BY 1");
    world.define(1, "r", &select).await.expect("defined");
    assert_reads(&world, "SELECT v FROM r", "", 0, "only a declaration").await;
    append(&mut world, r#"5 "free""#);
    world.append(vec![event("ann", 1, "chat", r#"{"x":"hello"}"#)]);
    world.build();
    assert_reads(&world, "SELECT v FROM r", "5", 1, "a segment").await;
    append(&mut world, r#""n/a" 2"#);
    assert_reads(&world, "SELECT v FROM r", "7", 2, "a segment and a chunk").await;
    world.materialize();
    world.drop_before(3_600_000);
    assert_reads(&world, "SELECT v FROM r", "7", 0, "expired events").await;
}

#[tokio::test]
async fn game_metrics_precede_their_events_and_omit_mistyped_values() {
    for (column, values) in [("x", r#"5 "free" 10"#), ("x.amount", r#"{"amount":5} {"amount":"free"} {"amount":10}"#)] {
        let mut world = empty();
        let options = format!("price = '{column}', score = '{column}', item = 'item', level = 'level'");
        let sql = format!("CREATE GAME METRICS WITH ({options})");
        let resolved = metrics::Statement::of_text(&world.context(), &[], &[], &sql).await.expect("parses");
        let Some(metrics::Statement::Create(parts)) = resolved else { panic!("{sql} creates nothing") };
        for (id, part) in (1..).zip(parts) {
            match part {
                MetricObject::Rollup(rollup) => world.create_rollup(id, &rollup).await.expect("a rollup"),
                MetricObject::View(view) => drop(world.create_view(&view).await.expect("a view")),
            }
        }
        assert_eq!(read(&world, "SELECT revenue FROM daily_revenue").await.0, "");
        append(&mut world, values);
        assert_reads(&world, "SELECT revenue, unconverted FROM daily_revenue", "15.0 1", 0, column).await;
        assert_reads(&world, "SELECT score = 10 FROM leaderboard", "true", 1, column).await;
    }
}
