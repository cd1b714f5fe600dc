//! Tests that slicing applies to the intended queries and never changes a result.

use std::{
    fmt,
    sync::atomic::{AtomicUsize, Ordering},
};

use datafusion::{
    common::resources_err,
    execution::{
        SessionState, SessionStateBuilder, TaskContext,
        memory_pool::{MemoryPool, MemoryReservation, UnboundedMemoryPool},
        runtime_env::RuntimeEnv,
    },
    physical_plan::{collect, displayable},
};

use super::{order::PlayerOrder, *};
use crate::{
    fixture::{Fixture, event},
    optimizer::{grouping::FirstStage, pass_through::PassThrough},
    physical_plan,
};

const BY_TIME: &str = "PARTITION BY player_id ORDER BY event_time, seq";
const SESSIONS: &str = "SELECT count(*), sum(events), max(events) FROM (
    SELECT player_id, number, count(*) AS events FROM (
        SELECT player_id, sum(starts) OVER (PARTITION BY player_id ORDER BY event_time, seq) AS number FROM (
            SELECT player_id, event_time, seq, CASE WHEN event_time - lag(event_time)
                OVER (PARTITION BY player_id ORDER BY event_time, seq) <= interval '450 minutes'
                THEN 0 ELSE 1 END AS starts
            FROM events) AS marked) AS numbered
    GROUP BY 1, 2) AS sessions";

/// Two multi-page segments and a chunk. Every player has events in all of them.
fn world() -> Fixture {
    let mut world = Fixture::empty();
    for (part, count) in [(0, 6_000), (1, 6_000), (2, 1_000)] {
        let events = (0..count).map(|number: i64| {
            let (kind, properties) = (["buy", "login", "win"][number as usize % 3], number % 11);
            let weight = if number % 4 == 0 { "null".to_owned() } else { format!("{}.5", number % 7 - 3) };
            let properties = format!(r#"{{"gold":{properties},"friend":"p{}","weight":{weight}}}"#, number % 5);
            event(&format!("p{}", number % 499), (part * 3_000 + number) * 60_000, kind, &properties)
        });
        world.append(events.collect());
        if part < 2 {
            world.build();
        }
    }
    world
}

/// Returns a session with or without the rule.
fn session(world: &Fixture, has_rule: bool) -> SessionState {
    let mut session = world.context().state();
    // A partitioned join relies on the partitioning of its inputs.
    for threshold in ["hash_join_single_partition_threshold", "hash_join_single_partition_threshold_rows"] {
        let name = format!("datafusion.optimizer.{threshold}");
        session.config_mut().options_mut().set(&name, "0").expect("a setting");
    }
    // Players then span several batches.
    session.config_mut().options_mut().set("datafusion.execution.batch_size", "1000").expect("a setting");
    if has_rule {
        return session;
    }
    let mut rules = session.physical_optimizers().to_vec();
    rules.retain(|rule| rule.name() != PlayerSlicesRule::default().name());
    SessionStateBuilder::new_from_existing(session).with_physical_optimizer_rules(rules).build()
}

/// Returns a query's rows and its plan. The first `refusals` requests for memory fail.
async fn run(world: &Fixture, has_rule: bool, refusals: usize, sql: &str) -> (Vec<String>, String) {
    let plan = Fixture::plan(&session(world, true), sql).await.expect(sql);
    let session = session(world, has_rule);
    let plan = physical_plan(&session, &plan).await.expect(sql);
    let shown = displayable(plan.as_ref()).indent(false).to_string();
    let pool = Arc::new(RefusingPool::new(refusals));
    let runtime = Arc::new(RuntimeEnv { memory_pool: pool.clone(), ..RuntimeEnv::default() });
    let batches = collect(plan, Arc::new(TaskContext::from(&session).with_runtime(runtime))).await.expect(sql);
    assert!(refusals == 0 || pool.refusals.load(Ordering::Relaxed) < refusals, "{sql} needs no memory: {shown}");
    let mut rows = Fixture::lines(&batches);
    if !sql.ends_with(IN_ORDER) {
        rows.sort();
    }
    (rows, shown)
}

/// Ends a query whose order is compared too.
const IN_ORDER: &str = "ORDER BY player_id, seq";

/// Compares each query's rows with those of the plain plan, and checks whether its plan has `operator`.
async fn compare(world: &Fixture, operator: &str, queries: &[(bool, &str)]) {
    let mut unexpected_plans = Vec::new();
    for (has_operator, sql) in queries {
        let (expected, plan) = run(world, false, 0, sql).await;
        assert!(!expected.is_empty() && !plan.contains("SlicesExec"), "{sql}: {plan}");
        let (rows, plan) = run(world, true, 0, sql).await;
        let difference = rows.iter().zip(&expected).find(|(row, expected)| row != expected);
        assert_eq!((rows.len(), difference), (expected.len(), None), "{sql}: {plan}");
        if plan.contains(operator) != *has_operator {
            unexpected_plans.push(format!("{sql}:\n{plan}"));
        }
    }
    assert!(unexpected_plans.is_empty(), "{}", unexpected_plans.join("\n"));
}

#[tokio::test(flavor = "multi_thread")]
async fn slices_change_no_result() {
    let (world, totals) = (world(), "SELECT player_id, sum(gold) AS gold FROM events GROUP BY 1");
    let queries = [
        (true, "SELECT count(DISTINCT player_id) FROM events"),
        (true, "SELECT date_trunc('day', event_time), count(DISTINCT player_id) FROM events GROUP BY 1"),
        (true, "SELECT DISTINCT event_type, player_id FROM events"),
        (true, "SELECT player_id, count(*), avg(gold), count(DISTINCT friend), max(seq) FROM events GROUP BY 1"),
        (true, "SELECT player_id, count(*) FILTER (WHERE gold > 5) FROM events WHERE seq % 2 = 0 GROUP BY 1"),
        (true, "SELECT friend, player_id, count(*) FROM events WHERE event_time >= '1970-01-04' GROUP BY 1, 2"),
        (true, "SELECT player_id, sum(gold + 1), max(gold + 1) FROM events GROUP BY 1 HAVING count(*) > 26"),
        (true, &format!("{totals} ORDER BY 2 DESC, 1 LIMIT 9")),
        (true, &format!("SELECT gold, count(*) FROM ({totals}) AS t GROUP BY 1")),
        (true, &format!("SELECT * FROM ({totals}) AS t JOIN events AS e USING (player_id) WHERE seq % 500 = 0")),
        (
            true,
            &format!(
                "SELECT * FROM ({totals}) AS t JOIN (SELECT DISTINCT friend FROM events) AS f ON friend = player_id"
            ),
        ),
        (
            true,
            "SELECT player_id, friend, sum(count(*)) OVER (PARTITION BY player_id, friend) FROM events GROUP BY 1, 2",
        ),
        (true, "SELECT * FROM analyze_funnel(steps => ARRAY['login', gold > 8, 'buy'], breakdown => friend)"),
        (
            true,
            "SELECT player_id, count(*), bool_or(friend = 'p3'), sum((event_type = 'buy')::int) FROM events GROUP BY 1",
        ),
        (true, "SELECT player_id, avg(gold), min(friend) FROM events WHERE player_id LIKE 'p49_' GROUP BY 1"),
        (false, "SELECT friend, count(*) FROM events GROUP BY 1"),
        (false, "SELECT player_id, count(*) FROM (SELECT friend AS player_id FROM events) AS e GROUP BY 1"),
        (false, "SELECT friend, count(*) FROM events WHERE player_id <> 'p1' GROUP BY 1"),
        (false, "SELECT left(player_id, 2), count(*) FROM events GROUP BY 1"),
        (false, "SELECT player_id, event_type, count(*) FROM events GROUP BY CUBE (player_id, event_type)"),
        (false, "SELECT player_id, count(*) FROM events WHERE player_id IN ('p1', 'p2') GROUP BY 1"),
        (false, "SELECT player_id, count(*) FROM (SELECT * FROM events ORDER BY seq LIMIT 900) AS e GROUP BY 1"),
    ];
    compare(&world, "SlicesExec", &queries).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn windows_by_player_equal_those_of_datafusion() {
    let over = |calls: &[&str], window: &str| {
        let calls: Vec<String> = (0..).zip(calls).map(|(number, call)| format!("{call} OVER w AS c{number}")).collect();
        format!("SELECT player_id, seq, {} FROM events WINDOW w AS ({window})", calls.join(", "))
    };
    let ranks = ["rank()", "dense_rank()"];
    let shifts = ["row_number()", "lag(event_time)", "lead(friend, 2, 'none')", "lag(weight, -1)", "lead(gold, 40, 7)"];
    let aggregates =
        ["count(*)", "count(weight)", "sum(gold)", "sum(weight)", "avg(weight)", "min(weight)", "max(event_time)"];
    let numbered = format!("SELECT player_id, seq, row_number() OVER ({BY_TIME} DESC) AS n FROM events");
    let queries = [
        (true, SESSIONS),
        (true, &over(&shifts, BY_TIME)),
        (true, &over(&ranks, "PARTITION BY player_id ORDER BY weight DESC NULLS LAST")),
        (true, &over(&ranks, "PARTITION BY player_id, event_type ORDER BY friend")),
        (true, &over(&aggregates, &format!("{BY_TIME} ROWS UNBOUNDED PRECEDING"))),
        (true, &over(&aggregates, "PARTITION BY player_id ORDER BY gold")),
        (true, &over(&aggregates, "PARTITION BY player_id")),
        (true, &over(&["first_value(weight)", "last_value(gold)"], BY_TIME)),
        (true, &format!("SELECT * FROM ({numbered}) AS e WHERE n <= 3")),
        (false, &format!("SELECT * FROM ({numbered}) AS e {IN_ORDER}")),
        (true, &format!("SELECT * FROM ({numbered}) AS a JOIN events AS b USING (player_id, seq) WHERE n = 2")),
        (false, &over(&["sum(gold)"], &format!("{BY_TIME} ROWS 2 PRECEDING"))),
        (false, &over(&["ntile(3)", "row_number()"], BY_TIME)),
        (false, &over(&["sum(gold) FILTER (WHERE gold > 3)"], BY_TIME)),
        (false, &over(&["lag(weight) IGNORE NULLS"], BY_TIME)),
        (false, &over(&["lag(gold, 1, seq)"], BY_TIME)),
        (false, &over(&["row_number()"], "PARTITION BY friend ORDER BY seq")),
        (false, &format!("{} {IN_ORDER}", over(&["row_number()"], "PARTITION BY player_id ORDER BY seq"))),
    ];
    compare(&world(), "PlayerWindows", &queries).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn distinct_values_and_aggregates_above_a_chain_equal_those_of_datafusion() {
    let labels = "count(DISTINCT nullif(friend, 'p2')), count(DISTINCT event_type || ' with ' || friend || gold)";
    let times = "count(DISTINCT event_time::date), count(DISTINCT CASE WHEN gold > 3 THEN event_time END)";
    let previous = format!("SELECT event_time, friend, lag(gold) OVER ({BY_TIME} DESC) AS earlier FROM events");
    let queries = [
        (true, format!("SELECT player_id, sum(gold), {labels} FROM events GROUP BY 1")),
        (true, format!("SELECT player_id, weight, max(gold), {labels} FROM events GROUP BY 1, 2")),
        (true, format!("SELECT event_time::date, friend, sum(earlier) FROM ({previous}) AS e GROUP BY 1, 2")),
        (true, format!("SELECT player_id, max(gold), {times} FROM events GROUP BY 1")),
        (false, format!("SELECT weight, max(gold), {labels} FROM events GROUP BY 1")),
    ];
    compare(&world(), FirstStage::NAME, &queries.each_ref().map(|(has_it, sql)| (*has_it, sql.as_str()))).await;
}

#[tokio::test]
async fn a_count_of_distinct_players_does_not_repartition_the_players() {
    let (rows, plan) = run(&world(), true, 0, "SELECT count(DISTINCT player_id) FROM events").await;
    assert!(rows[0].contains(" 499 "), "{rows:?}");
    assert!(plan.contains("2 slices of players, 2 at a time") && !plan.contains("RepartitionExec"), "{plan}");
}

#[tokio::test]
async fn a_slice_that_exceeds_the_memory_is_divided_and_finally_spills() {
    let world = world();
    for sql in [SESSIONS, "SELECT player_id, count(*), max(gold) FROM events GROUP BY 1"] {
        let (expected, _) = run(&world, false, 0, sql).await;
        for refusals in [1, 5, usize::MAX] {
            assert_eq!(run(&world, true, refusals, sql).await.0, expected, "{refusals} refusals: {sql}");
        }
    }
}

#[tokio::test]
async fn a_player_with_too_many_bytes_gets_a_slice_of_its_own() {
    let mut world = Fixture::empty();
    for part in 0..40 {
        let note = |number: i64| format!(r#"{{"note":"{}"}}"#, "n".repeat(50_000 + number as usize));
        let of = |number: i64| event(&format!("p{}", (number % 12 - 9).max(0)), number % 17, "chat", &note(number));
        world.append((part * 12..(part + 1) * 12).map(of).collect());
    }
    let sql = format!("SELECT player_id, seq, length(lag(note) OVER ({BY_TIME})) FROM events");
    compare(&world, "PlayerWindows", &[(true, &sql)]).await;
}

/// A pool without a limit, which refuses the first requests of [`crate::optimizer::grouping`] and [`PlayerOrder`].
#[derive(Debug)]
pub(crate) struct RefusingPool {
    refusals: AtomicUsize,
    unbounded: UnboundedMemoryPool,
}

impl RefusingPool {
    pub(crate) fn new(refusals: usize) -> Self {
        Self { refusals: AtomicUsize::new(refusals), unbounded: UnboundedMemoryPool::default() }
    }
}

impl fmt::Display for RefusingPool {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(self.name())
    }
}

impl MemoryPool for RefusingPool {
    fn name(&self) -> &'static str {
        "refusing"
    }

    fn grow(&self, reservation: &MemoryReservation, bytes: usize) {
        self.unbounded.grow(reservation, bytes);
    }

    fn shrink(&self, reservation: &MemoryReservation, bytes: usize) {
        self.unbounded.shrink(reservation, bytes);
    }

    fn try_grow(&self, reservation: &MemoryReservation, bytes: usize) -> Result<()> {
        let is_refused = [FirstStage::NAME, PlayerOrder::NAME].contains(&reservation.consumer().name())
            && self.refusals.try_update(Ordering::Relaxed, Ordering::Relaxed, |left| left.checked_sub(1)).is_ok();
        if is_refused { resources_err!("refused") } else { self.unbounded.try_grow(reservation, bytes) }
    }

    fn reserved(&self) -> usize {
        self.unbounded.reserved()
    }
}
