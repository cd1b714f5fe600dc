//! Tests of SQL tables whose rows are in the shards. The script starts its own nodes.

use crate::scripts::run_script;

fn run(scenario: &str) {
    let needed = "import glob, httpx, psycopg; assert glob.glob('/usr/lib/postgresql/*/bin/initdb')";
    run_script("large_tables/run.py", needed, &[scenario]);
}

#[test]
fn statements_on_large_tables_give_the_results_of_postgresql() {
    run("oracle");
}

#[test]
#[ignore = "full tier: slow"]
fn a_growing_table_moves_to_the_shards() {
    run("growth");
}

#[test]
fn an_erasure_reaches_stored_uncommitted_and_arriving_rows() {
    run("erasure");
}

#[test]
#[ignore = "full tier: a dead node, the sweeper's delay and a restore"]
fn large_tables_survive_a_split_a_merge_a_dead_node_and_a_restore() {
    run("faults");
}

#[test]
#[ignore = "full tier: two tables of 50 million rows"]
fn a_table_holds_fifty_million_rows() {
    run("scale");
}
