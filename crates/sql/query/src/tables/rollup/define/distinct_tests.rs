//! Tests of distinct counts in rollups, with more elements than a sketch counts exactly.

use galoo_proto::{
    command::command::Body,
    rollup::{Function, Rollup, column::Kind},
};
use galoo_storage::rollup::{DISTINCT_VERSION, PLAIN_VERSION};

use crate::{
    fixture::{Fixture, event},
    rollup::statement::NewRollup,
};

const HOUR_MS: i64 = 3_600_000;
const PLAYERS: i64 = 5_000;

/// Appends a purchase of every player to an hour. Only `session` differs between the hours.
fn append_hour(world: &mut Fixture, hour: i64) {
    let buy = |player: i64| {
        let session = hour * PLAYERS + player;
        let properties = format!(r#"{{"item":"i{}","session":{session},"weight":0.5}}"#, player % 3);
        event(&format!("p{player}"), hour * HOUR_MS + player, "buy", &properties)
    };
    world.append((0..PLAYERS).map(buy).collect());
}

fn world() -> Fixture {
    let mut world = Fixture::empty();
    append_hour(&mut world, 0);
    append_hour(&mut world, 1);
    world
}

fn select(width: &str, aggregate: &str) -> String {
    format!("SELECT time_bucket('{width}', event_time) AS b, {aggregate} AS n FROM events GROUP BY 1")
}

/// Returns the last column of a query's rows.
async fn counts(world: &Fixture, sql: &str) -> Vec<i64> {
    let count =
        |row: &String| row.rsplit('|').nth(1).and_then(|cell| cell.trim().parse::<i64>().ok()).expect("a number");
    world.rows(sql).await.iter().map(count).collect()
}

async fn is_rewritten(world: &Fixture, sql: &str) -> bool {
    world.ordered(&format!("EXPLAIN {sql}")).await.concat().contains("TableScan: r")
}

async fn assert_estimates(world: &Fixture, sql: &str, expected: i64) {
    let found = counts(world, sql).await;
    assert!(found.len() == 1 && (found[0] - expected).abs() <= expected / 25, "{sql}: {found:?} for {expected}");
}

#[tokio::test]
async fn player_counts_are_exact_in_every_tier_and_group() {
    let mut world = world();
    let players = "count(DISTINCT player_id)";
    let filtered = "count(DISTINCT player_id) FILTER (WHERE item <> 'i0')";
    let by_item =
        format!("SELECT time_bucket('1 day', event_time) AS b, item, {players} AS n FROM events GROUP BY 1, 2");
    let rollups = [
        format!("{} WITH (tiers = '1 hour, 1 day')", select("1 hour", players)),
        select("1 day", filtered),
        select("1 month", players),
        format!("{by_item} WITH (max_groups = 1)"),
    ];
    for (id, rollup) in (1..).zip(&rollups) {
        world.define(id, &format!("r{id}"), rollup).await.expect(rollup);
    }

    // The same players are in unmaterialized events, then also in the cells, and then only in the cells.
    for step in 0..3 {
        for (sql, expected) in [
            ("SELECT min(n) FROM r1", PLAYERS),
            ("SELECT max(n) FROM r1", PLAYERS),
            ("SELECT n FROM r1_1d", PLAYERS),
            ("SELECT n FROM r2", 3_333),
            ("SELECT n FROM r3", PLAYERS),
            ("SELECT sum(n) FROM r4", PLAYERS),
        ] {
            assert_eq!(counts(&world, sql).await, [expected], "{sql} at step {step}");
        }
        world.materialize();
        if step == 0 {
            append_hour(&mut world, 1);
        }
    }
}

#[tokio::test]
async fn exact_player_counts_serve_queries_on_events() {
    let mut world = world();
    world.define(1, "r", &select("1 hour", "count(DISTINCT player_id)")).await.expect("defined");
    world.materialize();

    let hours = select("1 hour", "count(DISTINCT player_id)");
    assert!(is_rewritten(&world, &hours).await);
    assert_eq!(counts(&world, &hours).await, [PLAYERS; 2]);
    assert_eq!(counts(&world, &select("1 day", "count(DISTINCT player_id)")).await, [PLAYERS]);

    let estimate = select("1 day", "approx_distinct(player_id)");
    assert!(is_rewritten(&world, &estimate).await);
    assert_estimates(&world, &estimate, PLAYERS).await;
}

/// The definition has the form in which release 0.4.0 stored `count(DISTINCT player_id)`.
#[tokio::test]
async fn a_stored_sketch_serves_only_estimates_until_an_exact_count_is_added() {
    let mut world = world();
    let exact = select("1 day", "count(DISTINCT player_id)");
    let new = NewRollup { name: "r".to_owned(), select: exact.clone(), ..NewRollup::default() };
    let mut rollup = super::plan(&world.context(), &new).await.expect("a rollup");
    let Some(Kind::Aggregate(aggregate)) = &mut rollup.columns[1].kind else { panic!("no aggregate") };
    aggregate.set_function(Function::CountDistinct);
    world.apply(Body::DefineRollup(Rollup { id: 1, version: PLAIN_VERSION, ..rollup }));
    world.materialize();

    let sketched = counts(&world, "SELECT n FROM r").await;
    assert_ne!(sketched, [PLAYERS]);
    assert!(!is_rewritten(&world, &exact).await);
    assert_eq!(counts(&world, &exact).await, [PLAYERS]);
    assert!(is_rewritten(&world, &select("1 day", "approx_distinct(player_id)")).await);

    world.alter(2, "ALTER ROLLUP r ADD count(DISTINCT player_id) AS players").await.expect("altered");
    world.materialize();
    assert_eq!(counts(&world, "SELECT n FROM r").await, sketched);
    assert_eq!(counts(&world, "SELECT players FROM r").await, [PLAYERS]);
    assert_eq!(counts(&world, &exact).await, [PLAYERS]);
}

#[tokio::test]
async fn approx_distinct_estimates_any_value() {
    let mut world = world();
    let cases = [
        ("approx_distinct(session)", 2 * PLAYERS),
        ("approx_distinct(item)", 3),
        ("approx_distinct(event_time)", 2 * PLAYERS),
        ("approx_distinct(upper(item))", 3),
        ("approx_distinct(CAST(weight AS TEXT))", 1),
        ("approx_distinct(session) FILTER (WHERE session < 100)", 100),
        ("approx_distinct(player_id) FILTER (WHERE session < 100)", 100),
    ];
    for (id, (aggregate, _)) in (1..).zip(cases) {
        let rollup = format!("{} WITH (tiers = '1 hour, 1 day')", select("1 hour", aggregate));
        world.define(id, &format!("r{id}"), &rollup).await.expect(aggregate);
    }
    for _ in 0..2 {
        for (id, (_, expected)) in (1..).zip(cases) {
            assert_estimates(&world, &format!("SELECT n FROM r{id}_1d"), expected).await;
        }
        world.materialize();
    }

    let estimate = "SELECT approx_distinct(session) FROM events";
    assert!(is_rewritten(&world, estimate).await);
    assert_estimates(&world, estimate, 2 * PLAYERS).await;
    assert!(!is_rewritten(&world, &select("1 hour", "count(DISTINCT session)")).await);
}

#[tokio::test]
async fn exact_counts_of_other_values_are_refused_with_their_estimate() {
    let mut world = Fixture::new();
    for (aggregate, hint) in [
        ("count(DISTINCT price)", "use approx_distinct(price)"),
        ("count(DISTINCT item) FILTER (WHERE pve)", "use approx_distinct(item)"),
        ("count(DISTINCT lower(item))", "use approx_distinct(lower(item))"),
        ("count(DISTINCT weight)", "use approx_distinct(CAST(weight AS TEXT))"),
    ] {
        let error = world.define(1, "r", &select("1 day", aggregate)).await.expect_err(aggregate).to_string();
        assert!(error.contains(hint), "{aggregate}: {error}");
    }
}

#[tokio::test]
async fn only_the_counts_that_the_previous_release_lacks_need_the_newest_format() {
    let world = Fixture::new();
    for (aggregate, version) in [
        ("approx_distinct(player_id)", PLAIN_VERSION),
        ("approx_distinct(item)", DISTINCT_VERSION),
        ("count(DISTINCT player_id)", DISTINCT_VERSION),
        ("count(DISTINCT player_id) FILTER (WHERE pve)", DISTINCT_VERSION),
    ] {
        let new = NewRollup { name: "r".to_owned(), select: select("1 day", aggregate), ..NewRollup::default() };
        assert_eq!(super::plan(&world.context(), &new).await.expect(aggregate).version, version, "{aggregate}");
    }
}
