//! Tests of indexes on event properties. The script starts its own nodes.

use crate::scripts::run_script;

fn run(scenario: &str) {
    run_script("property_indexes/run.py", "import httpx, psycopg", &[scenario]);
}

#[test]
fn an_index_is_declared_and_used_through_http_sql_and_the_cli() {
    run("lookups");
}

#[test]
#[ignore = "full tier: slow"]
fn a_lookup_runs_on_the_nodes_that_hold_the_shards() {
    run("remote");
}

#[test]
#[ignore = "full tier: runs four nodes with a backup"]
fn an_index_survives_a_split_a_dead_node_corrections_and_a_restore() {
    run("faults");
}
