//! Tests of `DELETE` and `UPDATE` on events. The script in `tests/repair` starts its own nodes.

use crate::scripts::run_script;

fn run(scenario: &str) {
    run_script("repair/corrections.py", "import httpx, psycopg", &[scenario]);
}

#[test]
fn corrections_follow_transactions_and_reach_rollups_and_metrics() {
    run("statements");
}

#[test]
fn the_receipt_names_expired_buckets_and_sinks() {
    run("receipt");
}

#[test]
fn corrections_survive_a_split_an_erasure_a_dead_node_and_a_restore() {
    run("faults");
}
