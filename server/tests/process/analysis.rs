//! Tests of the table functions for funnels, retention, paths and experiments, and of other scans by player. The scripts
//! start their own nodes.

use crate::scripts::run_script;

const IMPORTS: &str = "import adbc_driver_flightsql, duckdb, httpx, psycopg, pyarrow";

fn run(scenario: &str) {
    run_script("analysis/analysis.py", IMPORTS, &[scenario]);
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

#[test]
fn windows_and_scans_of_players_equal_duckdb_after_each_kind_of_change() {
    run_script("analysis/scans.py", IMPORTS, &["local"]);
}

#[test]
#[ignore = "full tier: three nodes"]
fn distributed_windows_and_scans_of_players_equal_duckdb() {
    run_script("analysis/scans.py", IMPORTS, &["remote"]);
}
