//! Tests of property types in SQL: numeric columns, warnings, and rollups whose properties change type.

use galoo_proto::{
    command::command::Body,
    rollup::Rollup,
    value::{PropertyDeclarations, PropertyDefinition, ValueKind},
};
use galoo_storage::{rollup::definition::retype, view::Catalog};

use crate::fixture::{Fixture, event};

const HOUR_MS: i64 = 3_600_000;
const BUCKET: &str = "time_bucket('1 hour', event_time) AS b";

/// Appends one event for each of the space-separated JSON values of the property `x`.
fn append(world: &mut Fixture, time_ms: i64, values: &str) {
    world.append(values.split(' ').map(|value| event("ann", time_ms, "e", &format!(r#"{{"x":{value}}}"#))).collect());
}

fn words(rows: Vec<String>) -> String {
    rows.concat().replace('|', " ").split_whitespace().collect::<Vec<_>>().join(" ")
}

async fn failure(world: &Fixture, sql: &str) -> String {
    world.context().sql(sql).await.expect("plans").collect().await.expect_err(sql).to_string()
}

/// Stores the version that the node would create for the newest rollup, and completes the cutover.
fn rebuild(world: &mut Fixture, id: u64) {
    let newest = world.view().rollups().expect("reads").last().expect("a rollup").clone();
    let next = retype::next_version(&newest, &Catalog::of(&[world.view()]).expect("reads")).expect("can be computed");
    world.apply(Body::DefineRollup(Rollup { id, ..next }));
    world.materialize();
    world.end_rollups();
}

fn declare(world: &mut Fixture, kind: ValueKind, revision: u64) {
    let property = PropertyDefinition { name: "x".into(), kind: kind.into() };
    world.apply(Body::DeclareProperties(PropertyDeclarations {
        properties: vec![property],
        revision,
        indexed: vec![],
    }));
}

#[tokio::test]
async fn numbers_sort_as_numbers_in_any_spelling() {
    for (values, sorted) in [
        (r#"900 12000 "75" 5"#, "75 900 12000"),
        ("9.9900000000000002 19.989999999999998 100 2.5", "9.99 19.99 100.0"),
        ("18446744073709551001 10000000000000000000 9001 5", "9001 10000000000000000000 18446744073709551001"),
    ] {
        let mut world = Fixture::empty();
        append(&mut world, 1, values);
        let sql = "SELECT x, properties IS NULL FROM events WHERE x > 6 ORDER BY x";
        assert_eq!(words(world.ordered(sql).await).replace(" false", ""), sorted);
        world.build();
        assert_eq!(words(world.ordered(sql).await).replace(" false", ""), sorted);
    }
}

#[tokio::test]
async fn ordering_a_mixed_column_warns() {
    let mut world = Fixture::empty();
    append(&mut world, 1, r#"900 "n/a""#);
    let session = world.context().state();
    for (sql, warns) in [
        ("SELECT seq FROM events ORDER BY x", true),
        ("SELECT max(x) FROM events", true),
        ("SELECT 1 FROM events AS e WHERE e.x BETWEEN '1' AND '2'", true),
        ("SELECT rank() OVER (ORDER BY y) FROM (SELECT coalesce(x, '') AS y FROM events) AS t", true),
        ("SELECT x AS y, count(*) FROM events GROUP BY 1 ORDER BY 1", true),
        ("SELECT 1 WHERE EXISTS (SELECT 1 FROM events WHERE x > '5')", true),
        ("SELECT x FROM events WHERE x = '900' ORDER BY seq", false),
        ("SELECT x FROM (SELECT player_id AS x FROM events) AS t ORDER BY x", false),
        ("SELECT max(try_cast(x AS bigint)), count(x) FROM events", false),
    ] {
        let warnings = super::of_plan(&session.create_logical_plan(sql).await.expect(sql));
        assert_eq!(warnings.concat().contains("galoo property declare --game GAME x"), warns, "{sql}");
    }
    assert_eq!(
        super::of_text(&session, &crate::dialect::syntax::query("SELECT sum(X) FROM events").unwrap()).await.len(),
        1
    );
    assert!(
        super::of_text(&session, &crate::dialect::syntax::query("SELECT max(seq) FROM events").unwrap())
            .await
            .is_empty()
    );
}

#[tokio::test]
async fn equating_strings_that_are_read_as_floats_warns() {
    let mut world = Fixture::empty();
    append(&mut world, 1, r#""1.10" "1.1" 2"#);
    let session = world.context().state();
    for (sql, warns) in [
        ("SELECT seq FROM events WHERE x = '1.10'", true),
        ("SELECT seq FROM events WHERE x IN ('1.10', '2')", true),
        ("SELECT count(DISTINCT x) FROM events", true),
        ("SELECT DISTINCT x FROM events", true),
        ("SELECT y, count(*) FROM (SELECT x AS y FROM events) AS t GROUP BY 1", true),
        ("SELECT sum(x), max(x) FROM events WHERE x > 1", false),
    ] {
        let warnings = super::of_plan(&session.create_logical_plan(sql).await.expect(sql));
        assert_eq!(warnings.concat().contains("galoo property declare --game GAME x string"), warns, "{sql}");
    }
}

#[tokio::test]
async fn a_rollup_equals_the_raw_query_after_a_type_change() {
    let aggregates = "sum(x) AS s, min(x) AS l, max(x) AS h, count(x) AS n FROM events GROUP BY 1";
    let groups = "x, count(*) AS n FROM events GROUP BY 1, 2";
    for (select, before, after) in [
        (aggregates, "5 10", "4.75"),
        (aggregates, "5 10", r#""75""#),
        (aggregates, "5 10", "18446744073709551001"),
        (groups, "5 -10", "4.75 -0.5 5.0"),
        (groups, "5 10", "18446744073709551001"),
        (groups, "5 10", r#""boss""#),
        (groups, "null", "5"),
        ("number_bucket(10, x) AS r, count(*) AS n FROM events GROUP BY 1, 2", "5 10", "14.5"),
        ("count(*) AS n FROM events WHERE x > 6 GROUP BY 1", "5 10", "6.5"),
    ] {
        let (mut world, select) = (Fixture::empty(), format!("SELECT {BUCKET}, {select}"));
        append(&mut world, 1, before);
        world.define(1, "r", &select).await.expect("defined");
        append(&mut world, 2, after);
        world.materialize();
        for is_rebuilt in [false, true] {
            if is_rebuilt {
                rebuild(&mut world, 2);
            }
            let raw = world.raw(&select).await;
            assert_eq!(world.rows("SELECT * FROM r").await, raw, "{select} with {after}, rebuilt: {is_rebuilt}");
            assert_eq!(world.rows(&select).await, raw, "{select} with {after}, rebuilt: {is_rebuilt}");
        }
    }
}

#[tokio::test]
async fn expired_buckets_survive_a_type_change_unless_they_lack_a_value() {
    let mut world = Fixture::empty();
    append(&mut world, 1, "5 10");
    world.define(1, "r", &format!("SELECT {BUCKET}, sum(x) AS s FROM events GROUP BY 1")).await.expect("defined");
    world.materialize();
    world.drop_before(HOUR_MS / 2);
    append(&mut world, HOUR_MS, "4.75");
    assert_eq!(words(world.ordered("SELECT s FROM r ORDER BY b").await), "15.0 4.75");
    rebuild(&mut world, 2);
    assert_eq!(words(world.ordered("SELECT s FROM r ORDER BY b").await), "15.0 4.75");
    append(&mut world, HOUR_MS - 1, "0.5");
    assert!(failure(&world, "SELECT s FROM r").await.contains(r#"property "x" has changed"#));
    assert_eq!(words(world.ordered("SELECT s FROM r WHERE b >= '1970-01-01T01:00:00'").await), "4.75");
}

#[tokio::test]
async fn the_proposed_declaration_keeps_fractions() {
    let mut world = Fixture::empty();
    append(&mut world, 1, "5 10");
    world.define(1, "r", &format!("SELECT {BUCKET}, sum(x) AS s FROM events GROUP BY 1")).await.expect("defined");
    append(&mut world, 2, r#"4.99 "n/a""#);
    declare(&mut world, ValueKind::String, 1);
    assert!(failure(&world, "SELECT s FROM r").await.contains("galoo property declare --game GAME x float"));
}

#[tokio::test]
async fn a_sum_fails_while_its_property_is_declared_as_text() {
    let mut world = Fixture::empty();
    append(&mut world, 1, "5 10");
    world.define(1, "r", &format!("SELECT {BUCKET}, sum(x) AS s FROM events GROUP BY 1")).await.expect("defined");
    append(&mut world, 2, r#""n/a" "3""#);
    declare(&mut world, ValueKind::String, 1);
    assert!(failure(&world, "SELECT s FROM r").await.contains("galoo property declare --game GAME x int"));
    declare(&mut world, ValueKind::Int, 2);
    assert_eq!(words(world.rows("SELECT s FROM r").await), "18");
}
