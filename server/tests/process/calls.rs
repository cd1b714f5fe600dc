//! Tests of the call stream, numbered keys and transactions within a Raft group. The script starts its own nodes.

use crate::scripts::run_script;

fn run(scenario: &str) {
    run_script("calls/run.py", "import httpx, websockets", &[scenario]);
}

#[test]
fn a_call_in_a_stream_gets_the_response_of_its_request() {
    run("calls");
}

#[test]
fn each_call_in_a_stream_is_authorized() {
    run("access");
}

#[test]
fn a_compact_row_lists_its_versions_beside_its_state() {
    run("compact_rows");
}

#[test]
fn a_numbered_key_takes_effect_once() {
    run("numbered_keys");
}

#[test]
fn trades_on_streams_take_effect_once_across_kills_and_splits() {
    run("faults");
}

#[test]
fn a_game_starts_in_one_group_and_spreads_when_a_node_joins() {
    run("groups");
}

#[test]
fn a_guard_ignores_the_expiry_of_cells_that_were_not_read() {
    run("guards");
}

#[test]
fn a_repeated_key_returns_the_lists_of_its_first_result() {
    run("long_lists");
}

#[test]
fn a_game_that_is_restored_under_another_name_recognizes_its_keys() {
    run("restored_keys");
}

#[test]
fn a_prepared_statement_fails_once_its_columns_have_changed() {
    run_script("calls/prepared.py", "import psycopg", &["changed_columns"]);
}
