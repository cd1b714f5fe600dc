//! Runs schedules and stored documents on real clusters, using the scripts in `tests/schedules`.

use crate::scripts::run_script;

const CLIENTS: &str = "import httpx";

#[test]
fn schedules_run_statements_and_send_reports() {
    run_script("schedules/run.py", CLIENTS, &["1", "refusals", "occurrences"]);
}

#[test]
fn documents_are_stored_with_optimistic_concurrency() {
    run_script("schedules/documents.py", CLIENTS, &["changes"]);
}

#[test]
#[ignore = "full tier: waits for heartbeats to expire"]
fn an_occurrence_runs_once_across_failovers() {
    run_script("schedules/run.py", CLIENTS, &["3", "outage", "transfer", "death", "replay"]);
}

#[test]
#[ignore = "full tier: waits for several revocations and restores"]
fn a_schedule_has_only_the_current_rights_of_its_owner() {
    run_script("schedules/owners.py", CLIENTS, &[]);
}

#[test]
#[ignore = "full tier: two restores and a dead node"]
fn documents_survive_a_dead_node_and_restores() {
    run_script("schedules/documents.py", CLIENTS, &["durability"]);
}
