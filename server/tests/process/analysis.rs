//! Tests of the table functions for funnels, retention, paths and experiments. The script starts its own nodes.

use crate::scripts::run_script;

fn run(scenario: &str) {
    run_script("analysis/analysis.py", "import adbc_driver_flightsql, duckdb, httpx, psycopg, pyarrow", &[scenario]);
}

#[test]
fn analyses_equal_plain_sql_after_late_events_aliases_deletions_and_a_split() {
    run("results");
}

#[test]
fn a_funnel_works_in_views_with_parameters_and_over_every_protocol() {
    run("clients");
}

#[test]
#[ignore = "full tier: three nodes, of which one dies"]
fn distributed_analyses_equal_plain_sql() {
    run("nodes");
}
