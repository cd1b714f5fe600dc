//! Tests that a live game moves in, and that Galoo reads what its sinks write. The scripts start their own nodes.

use crate::scripts::run_script;

fn run_live(scenario: &str) {
    run_script("migration/live.py", "import httpx, psycopg", &[scenario]);
}

#[test]
fn a_backfill_beside_writes_to_both_stores_equals_the_ledger() {
    run_live("both_stores");
}

#[test]
fn a_backfill_beside_copies_at_login_equals_the_ledger() {
    run_live("copy_at_login");
}

#[test]
fn an_import_of_state_refuses_repeated_cells_and_skips_erased_players() {
    run_live("refusals");
}

#[test]
fn the_output_of_sinks_loads_unchanged_and_pipes_keep_their_position_when_altered() {
    run_script("migration/streams.py", "import confluent_kafka, psycopg", &["round_trips", "alterations"]);
}
