//! A node with a budget of 512 MiB stays below 768 MiB under each load of `tests/memory`, and serves its players.

use crate::scripts::run_script;

fn run(load: &str) {
    run_script("memory/loads.py", "import psycopg", &[load]);
}

#[test]
#[ignore = "full tier: transfers three million rows"]
fn many_full_reads_succeed_by_queueing() {
    run("readers");
}

#[test]
fn slow_readers_stay_within_the_budget() {
    run("slow_readers");
}

#[test]
fn a_union_of_a_hundred_scans_stays_within_the_budget() {
    run("union");
}

#[test]
#[ignore = "full tier: writes 200 MiB"]
fn large_writes_scans_and_aggregates_share_the_budget() {
    run("mixed");
}

#[test]
fn planning_obeys_the_statement_timeout() {
    run("planning");
}
