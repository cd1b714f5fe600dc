//! Tests that a first stage with repeated keys returns the same rows as DataFusion's.

use arrow::util::pretty::pretty_format_batches;
use datafusion::{
    execution::runtime_env::RuntimeEnv,
    physical_plan::{collect, displayable},
};

use super::*;
use crate::{
    fixture::{Fixture, event},
    limits::Budget,
    optimizer::{player_slices::tests::RefusingPool, substitutes::Substitutes},
};

/// Two segments and a chunk, with missing, long and repeated values.
fn world() -> Fixture {
    let mut world = Fixture::empty();
    for part in 0..3 {
        let events = (0..3_000).map(|number: i64| {
            let properties = match number % 7 {
                0 => String::new(),
                1 => r#"{"gold":0,"item":"","won":false,"x":0.0}"#.to_owned(),
                _ => {
                    format!(r#"{{"gold":{},"item":"a long name {}","won":true,"x":0.5}}"#, number % 11, number % 5)
                }
            };
            let kind = ["buy", "login", "level_complete"][number as usize % 3];
            event(&format!("p{}", number % 99), (part * 3_000 + number - 2_000) * 61_001, kind, &properties)
        });
        world.append(events.collect());
        if part < 2 {
            world.build();
        }
    }
    world
}

async fn sorted_rows(plan: Plan, task: TaskContext) -> Vec<String> {
    let batches = collect(plan, Arc::new(task)).await.expect("runs");
    let text = pretty_format_batches(&batches).expect("prints").to_string();
    let mut rows: Vec<_> = text.lines().map(String::from).collect();
    rows.sort();
    rows
}

#[tokio::test(flavor = "multi_thread")]
async fn results_are_equal_with_enough_memory_without_it_and_with_unique_keys() {
    let world = world();
    let context = world.context();
    let probe = "datafusion.execution.skip_partial_aggregation_probe_rows_threshold";
    context.state_ref().write().config_mut().options_mut().set(probe, "1000").expect("a setting");
    let session = context.state();
    for (applies, sql) in [
        (true, "SELECT event_type, item, count(*), avg(gold), min(item) FROM events GROUP BY 1, 2"),
        (true, "SELECT gold, won, x, sum(gold), bool_or(event_type = 'buy') FROM events GROUP BY 1, 2, 3"),
        (true, "SELECT event_time::date, count(DISTINCT item) FROM events WHERE gold > 3 GROUP BY 1"),
        (true, "SELECT date_trunc('hour', event_time), event_type, count(gold) FROM events GROUP BY 1, 2"),
        (true, "SELECT date_trunc('day', event_time), max(date_trunc('minute', event_time)) FROM events GROUP BY 1"),
        (true, "SELECT seq, count(*), avg(gold), max(item), sum(x) FROM events GROUP BY 1"),
        (true, "SELECT item, count(*) FROM events WHERE seq % 3 = 7 GROUP BY 1"),
        (false, "SELECT item, count(*) FILTER (WHERE won) FROM events GROUP BY 1"),
        (false, "SELECT item, won, count(*) FROM events GROUP BY CUBE (item, won)"),
        (false, "SELECT count(*), sum(gold) FROM events"),
    ] {
        let logical = Fixture::plan(&session, sql).await.expect("plans");
        let plain = async || session.create_physical_plan(&logical).await.expect("plans");
        let expected = sorted_rows(plain().await, TaskContext::from(&session)).await;
        for refusals in [0, usize::MAX] {
            let plan = Substitutes { budget: &Budget::default(), has_spare_cores: false }.apply(plain().await);
            let plan = plan.expect("rewrites");
            let shown = displayable(plan.as_ref()).indent(false).to_string();
            assert_eq!(shown.contains(FirstStage::NAME), applies, "{sql}: {shown}");

            let memory_pool = Arc::new(RefusingPool::new(refusals));
            let runtime = Arc::new(RuntimeEnv { memory_pool, ..RuntimeEnv::default() });
            let rows = sorted_rows(plan, TaskContext::from(&session).with_runtime(runtime)).await;
            assert_eq!(rows, expected, "{sql}, {refusals} refusals");
        }
    }
}
