//! Tests of event schemas, ingest rules and the quarantine. The script in `tests/data_quality` starts its own nodes.

use crate::scripts::run_script;

fn run(scenario: &str) {
    run_script("data_quality/run.py", "import httpx, psycopg", &[scenario]);
}

#[test]
fn schemas_and_rules_apply_to_http_sql_and_imports() {
    run("routes");
}

#[test]
fn a_source_continues_after_a_rejected_event() {
    run("source");
}

#[test]
fn only_a_game_client_gets_a_location() {
    run("location");
}

#[test]
#[ignore = "full tier: slow"]
fn the_quarantine_survives_a_split_a_dead_node_an_erasure_and_a_restore() {
    run("faults");
}
