//! Tests of `DELETE` and `UPDATE` on events, of aliases, and of undone imports. The scripts start their own nodes.

use crate::scripts::run_script;

fn run(scenario: &str) {
    run_script("repair/corrections.py", "import httpx, psycopg", &[scenario]);
}

#[test]
#[ignore = "full tier: slow"]
fn corrections_follow_transactions_and_reach_rollups_and_metrics() {
    run("statements");
}

#[test]
fn the_receipt_names_expired_buckets_and_sinks() {
    run("receipt");
}

#[test]
#[ignore = "full tier: a dead node and a restore"]
fn corrections_survive_a_split_an_erasure_a_dead_node_and_a_restore() {
    run("faults");
}

fn run_aliases(scenario: &str) {
    run_script("repair/aliases.py", "import httpx, psycopg, pyarrow", &[scenario]);
}

#[test]
fn aliases_merge_players_in_queries_rollups_metrics_and_erasures() {
    run_aliases("merging");
}

#[test]
fn a_rule_that_blocks_a_player_blocks_the_aliases() {
    run_aliases("blocking");
}

#[test]
#[ignore = "full tier: slow"]
fn sinks_receive_a_moved_event_once() {
    run_aliases("delivery");
}

#[test]
#[ignore = "full tier: slow"]
fn a_long_history_moves_in_several_transactions() {
    run_aliases("history");
}

#[test]
#[ignore = "full tier: a dead node and a restore"]
fn aliases_survive_a_split_a_dead_node_an_erasure_and_a_restore() {
    run_aliases("faults");
}

#[test]
fn a_removed_alias_gets_its_events_back() {
    run_aliases("removal");
}

#[test]
fn updates_and_aliases_keep_the_order_of_events_with_equal_times() {
    run_aliases("ties");
}

#[test]
#[ignore = "full tier: a dead node and a restore"]
fn tie_keys_and_removed_aliases_survive_a_split_a_dead_node_and_a_restore() {
    run_aliases("rewrites_under_faults");
}

#[test]
fn the_snapshot_of_a_dead_reader_is_released() {
    run_script("repair/leases.py", "import psycopg", &["dead_reader"]);
}

#[test]
fn the_earlier_events_of_a_forgotten_player_stay_gone() {
    run_script("repair/late.py", "import httpx, psycopg", &["writers", "sources", "restored"]);
}

#[test]
fn an_erasure_reaches_all_ids_and_tables_of_a_player_and_no_other() {
    run_script("repair/identities.py", "import httpx, psycopg", &["many_aliases", "restored_aliases", "tables"]);
}

#[test]
fn junk_names_change_no_other_column_and_leave_with_their_values() {
    run_script("repair/names.py", "import httpx, psycopg", &["junk", "cells"]);
}

#[test]
fn a_forgotten_player_is_in_no_file_of_three_nodes() {
    let faketime = galoo_harness::faketime().expect("libfaketime is installed");
    run_script("repair/marker.py", "import httpx, psycopg, pyarrow", &[faketime.to_str().expect("UTF-8")]);
}

fn run_derived(scenario: &str) {
    run_script("repair/derived.py", "import psycopg", &[scenario]);
}

#[test]
fn distinct_counts_are_right_immediately_after_a_split() {
    run_derived("reads_after_a_split");
}

#[test]
fn an_undo_is_refused_while_a_rollup_counts_its_expired_events() {
    run_derived("undo_after_expiry");
}

#[test]
fn an_update_during_the_removal_of_an_alias_loses_no_event() {
    run_derived("update_during_removal");
}

#[test]
fn an_updated_event_keeps_its_alias_and_its_session() {
    run_derived("update_keeps_link_and_place");
}

#[test]
fn a_correction_of_events_that_were_replaced_meanwhile_fails() {
    run_derived("conflicts");
}

#[test]
fn rollups_stay_exact_after_a_split_under_retention() {
    run_derived("split_under_retention");
}

#[test]
fn rollups_that_filter_players_follow_the_removal_of_an_alias() {
    run_derived("filtered_players");
}

#[test]
fn rollups_omit_a_forgotten_player_at_once_and_after_a_crash() {
    run_derived("erasure_and_crash");
}

#[test]
#[ignore = "full tier: builds and runs the previous release"]
fn rollups_that_the_previous_release_has_corrupted_heal_or_are_reported() {
    run_derived("healing");
}

fn run_published(scenario: &str) {
    run_script("repair/published.py", "import psycopg, pyarrow, pyiceberg", &[scenario]);
}

#[test]
fn iceberg_tables_follow_corrections_erasures_and_undone_imports() {
    run_published("corrections");
}

#[test]
fn iceberg_tables_follow_aliases_and_their_removal() {
    run_published("aliases");
}

#[test]
fn iceberg_tables_of_an_earlier_release_catch_up_with_removals() {
    run_published("earlier_release");
}

#[test]
fn iceberg_tables_keep_expired_events_unless_their_player_is_erased() {
    run_published("retention");
}

#[test]
#[ignore = "full tier: a dead node"]
fn iceberg_tables_follow_removals_across_splits_and_a_dead_node() {
    run_published("faults");
}

#[test]
fn the_variants_of_a_csv_file_give_the_same_events_through_import_and_copy() {
    run_script("repair/csv_files.py", "import psycopg", &["variants"]);
}

#[test]
fn event_types_decide_the_types_of_cells_and_columns() {
    run_script("repair/csv_files.py", "import psycopg", &["event_types"]);
}

#[test]
fn exports_of_other_products_give_the_right_players_and_columns() {
    run_script("repair/exports.py", "import psycopg", &[]);
}

#[test]
fn unusual_values_survive_imports_and_updates() {
    run_script("repair/properties.py", "import psycopg", &[]);
}

#[test]
fn an_undone_import_can_be_repeated_with_other_options() {
    run_script("repair/imports.py", "import httpx, psycopg", &["options"]);
}

#[test]
fn an_undo_deletes_events_that_aliases_have_moved() {
    run_script("repair/imports.py", "import httpx, psycopg", &["aliases"]);
}

#[test]
#[ignore = "full tier: a dead node and a restore"]
fn an_undo_works_after_an_erasure_with_a_dead_node_and_in_a_restored_game() {
    run_script("repair/imports.py", "import httpx, psycopg", &["faults"]);
}

fn run_state(scenario: &str) {
    run_script("repair/state.py", "import httpx, psycopg, pyarrow", &[scenario]);
}

#[test]
fn arbitrary_state_is_exported_and_imported_unchanged() {
    run_state("round_trip");
}

#[test]
fn a_table_of_players_is_imported_without_its_rejected_rows() {
    run_state("tables");
}

#[test]
fn imports_and_jobs_count_in_periodic_leaderboards_only_as_intended() {
    run_state("leaderboards");
}

#[test]
fn a_rollback_restores_entries_and_keeps_an_earlier_period_out_of_the_current_one() {
    run_state("rollbacks");
}

#[test]
fn sql_reads_sets_and_copies_the_kind_and_the_expiry_of_cells() {
    run_state("cells_in_sql");
}

#[test]
fn dry_runs_predict_violations_of_unique_indexes() {
    run_state("dry_runs");
}

#[test]
fn a_compaction_returns_the_space_of_deleted_state() {
    run_state("space");
}

#[test]
fn a_compaction_waits_for_a_lagging_replica() {
    run_state("lagging_replica");
}

#[test]
#[ignore = "full tier: a dead node and a restore"]
fn state_moves_after_a_split_an_erasure_a_dead_node_and_a_restore() {
    run_state("faults");
}
