//! Tests that slicing applies to the intended queries and never changes a result.

use std::{
    fmt,
    sync::atomic::{AtomicUsize, Ordering},
};

use arrow::{array::AsArray, datatypes::Int64Type, util::pretty::pretty_format_batches};
use datafusion::{
    common::{
        resources_err,
        tree_node::{TreeNode, TreeNodeRecursion},
    },
    execution::{
        TaskContext,
        memory_pool::{MemoryPool, MemoryReservation, UnboundedMemoryPool},
        runtime_env::RuntimeEnv,
    },
    physical_plan::{collect, displayable},
};
use proptest::prelude::*;

use super::*;
use crate::{
    fixture::{Fixture, event},
    optimizer::{grouping::FirstStage, pass_through::PassThrough},
};

/// Makes about seven slices of the test's events.
const SMALL: PlayerSlicesRule = PlayerSlicesRule { slice_rows: 2_000, rows_per_overhead_min: 0 };

/// Two multi-page segments and a chunk. Every player has events in all of them.
fn world() -> Fixture {
    let mut world = Fixture::empty();
    for (part, count) in [(0, 6_000), (1, 6_000), (2, 1_000)] {
        let events = (0..count).map(|number: i64| {
            let (kind, properties) = (["buy", "login", "win"][number as usize % 3], number % 11);
            let properties = format!(r#"{{"gold":{properties},"friend":"p{}"}}"#, number % 5);
            event(&format!("p{}", number % 499), (part * 3_000 + number) * 60_000, kind, &properties)
        });
        world.append(events.collect());
        if part < 2 {
            world.build();
        }
    }
    world
}

/// Returns a query's sorted rows and its plan, after applying `rule`.
async fn run(world: &Fixture, rule: &PlayerSlicesRule, sql: &str) -> (Vec<String>, String) {
    let context = world.context();
    // A partitioned join relies on the partitioning of its inputs.
    for threshold in ["hash_join_single_partition_threshold", "hash_join_single_partition_threshold_rows"] {
        let name = format!("datafusion.optimizer.{threshold}");
        context.state_ref().write().config_mut().options_mut().set(&name, "0").expect("a setting");
    }
    let session = context.state();
    let plan = Fixture::plan(&session, sql).await.expect("plans");
    let plan = session.create_physical_plan(&plan).await.expect("plans");
    let plan = rule.optimize(plan, session.config_options()).expect("optimizes");
    let shown = displayable(plan.as_ref()).indent(false).to_string();
    let batches = collect(plan, session.task_ctx()).await.expect("runs");
    let mut rows: Vec<_> =
        pretty_format_batches(&batches).expect("prints").to_string().lines().map(String::from).collect();
    rows.sort();
    (rows, shown)
}

#[tokio::test(flavor = "multi_thread")]
async fn slices_change_no_result() {
    let (world, totals) = (world(), "SELECT player_id, sum(gold) AS gold FROM events GROUP BY 1");
    let mut unexpected_plans = Vec::new();
    for (is_sliced, sql) in [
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
        (false, "SELECT count(DISTINCT player_id) FROM events WHERE event_time >= '1970-02-01'"),
    ] {
        let (expected, plan) = run(&world, &PlayerSlicesRule::default(), sql).await;
        assert!(expected.len() > 4 && !plan.contains("SequentialExec"), "{sql}: {plan}");
        let (rows, plan) = run(&world, &SMALL, sql).await;
        assert_eq!(rows, expected, "{sql}: {plan}");
        if plan.contains("SequentialExec") != is_sliced {
            unexpected_plans.push(format!("{sql}:\n{plan}"));
        }
    }
    assert!(unexpected_plans.is_empty(), "{}", unexpected_plans.join("\n"));
}

#[tokio::test]
async fn a_count_of_distinct_players_does_not_repartition_the_players() {
    let (rows, plan) = run(&world(), &SMALL, "SELECT count(DISTINCT player_id) FROM events").await;
    assert!(rows.iter().any(|row| row.contains(" 499 ")), "{rows:?}");
    assert!(plan.contains("7 slices of players, 2 at a time") && !plan.contains("RepartitionExec"), "{plan}");
}

#[tokio::test]
async fn a_slice_that_exceeds_the_memory_starts_again_in_the_aggregate_that_spills() {
    let world = world();
    let session = world.context().state();
    let plan = Fixture::plan(&session, "SELECT player_id, count(*) FROM events GROUP BY 1").await.expect("plans");
    let plan = session.create_physical_plan(&plan).await.expect("plans");
    for (refusals, restarted_slices) in [(0, 0), (1, 1)] {
        let plan = SMALL.optimize(plan.clone(), session.config_options()).expect("optimizes");
        let pool = Arc::new(RefusingPool::new(refusals));
        let runtime = Arc::new(RuntimeEnv { memory_pool: pool.clone(), ..RuntimeEnv::default() });
        let batches = collect(plan.clone(), Arc::new(TaskContext::from(&session).with_runtime(runtime))).await;
        let batches = batches.expect("runs");
        let counts = batches.iter().flat_map(|batch| batch.column(1).as_primitive::<Int64Type>().values().to_vec());
        let counts: Vec<i64> = counts.collect();
        assert_eq!((counts.len(), counts.iter().sum::<i64>(), pool.reserved()), (499, 13_000, 0));

        let mut started = 0;
        let count = |operator: &Plan| {
            let metrics = aggregate(operator, AggregateMode::SinglePartitioned).and_then(ExecutionPlan::metrics);
            started +=
                metrics.map_or(0, |all| all.iter().filter(|metric| metric.value().name() == "output_rows").count());
            Ok(TreeNodeRecursion::Continue)
        };
        plan.apply(count).expect("visits");
        assert_eq!(started, restarted_slices);
    }
}

/// A pool without a limit, which refuses the first requests of [`crate::optimizer::grouping`].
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
        let is_refused = reservation.consumer().name() == FirstStage::NAME
            && self.refusals.try_update(Ordering::Relaxed, Ordering::Relaxed, |left| left.checked_sub(1)).is_ok();
        if is_refused { resources_err!("refused") } else { self.unbounded.try_grow(reservation, bytes) }
    }

    fn reserved(&self) -> usize {
        self.unbounded.reserved()
    }
}

proptest! {
    #[test]
    fn slices_cover_their_range_exactly_once(
        start in prop_oneof![Just(0), Just(u64::MAX - 2), any::<u64>()],
        length in prop_oneof![1..5u64, Just(u64::MAX), 1..u64::MAX],
        count in 1..300u64,
    ) {
        for end in [0, start.checked_add(length).unwrap_or(0)] {
            let slices: Vec<_> = split(TokenRange { start, end }, count).collect();
            prop_assert_eq!((slices[0].start, slices[slices.len() - 1].end), (start, end));
            prop_assert!(slices.windows(2).all(|pair| pair[0].start < pair[0].end && pair[0].end == pair[1].start));
            prop_assert!(slices.iter().all(|slice| slice.end == 0 || slice.start < slice.end));
        }
    }
}
