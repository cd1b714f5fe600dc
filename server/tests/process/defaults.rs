//! Tests that default settings give right results, lose nothing and expose nothing. The scripts start their own nodes.

use crate::scripts::run_script;

fn run(script: &str, scenario: &str) {
    run_script(&format!("defaults/{script}.py"), "import httpx, psycopg", &[scenario]);
}

#[test]
fn event_times_are_right_in_every_time_zone() {
    run("times", "timestamptz");
}

#[test]
fn analyses_honour_offsets_and_refuse_posix_zones() {
    run("times", "analysis_offsets");
}

#[test]
fn a_time_in_another_unit_or_column_is_refused() {
    run("times", "misread_times");
}

#[test]
fn mixed_scores_are_ordered_by_their_numbers() {
    run("queries", "mixed_scores");
}

#[test]
fn a_score_must_not_be_a_number_in_a_string() {
    run("state", "text_score");
}

#[test]
fn a_failed_request_reports_the_events_that_it_stored() {
    run("queries", "early_commit");
}

#[test]
fn a_whole_float_does_not_widen_a_column() {
    run("queries", "whole_float");
}

#[test]
fn a_job_does_not_round_a_fraction() {
    run("queries", "job_fraction");
}

#[test]
fn sql_refuses_an_idempotency_key() {
    run("queries", "sql_idempotency_key");
}

#[test]
fn copy_reads_values_as_an_import_does() {
    run("queries", "copy_spellings");
}

#[test]
fn a_violation_of_a_new_declaration_is_quarantined() {
    run("queries", "declared_bounds");
}

#[test]
fn the_metrics_have_the_funnel_of_the_analysis_and_count_refunds() {
    run("queries", "funnel_and_refunds");
}

#[test]
fn similar_values_stay_distinct_and_similar_names_are_refused() {
    run("queries", "similar_names");
}

#[test]
fn as_of_refuses_a_changed_lookup_table() {
    run("queries", "as_of_lookup_table");
}

#[test]
fn a_used_job_name_is_refused_and_a_bad_save_is_rejected() {
    run("queries", "job_names_and_saves");
}

#[test]
fn a_copy_of_players_is_complete_or_fails() {
    run("queries", "copy_wide_players");
}

#[test]
fn a_protected_game_keeps_its_rollups() {
    run("queries", "protected_rollups");
}

#[test]
fn a_change_keeps_the_expiry_of_its_cell() {
    run("state", "cell_ttl");
}

#[test]
fn a_reordered_retry_of_a_transaction_pays_once() {
    run("state", "reordered_transaction");
}

#[test]
fn an_unknown_outcome_has_its_own_exit_code_and_prints_the_key() {
    run("state", "timed_out_write");
}

#[test]
fn event_ids_are_retained_for_31_days() {
    run("state", "event_id_window");
}

#[test]
fn mistyped_names_are_refused() {
    run("state", "mistyped_names");
}

#[test]
fn an_invariant_that_is_violated_already_is_refused() {
    run("state", "violated_invariant");
}

#[test]
fn the_unit_m_is_refused_for_retentions() {
    run("losses", "ambiguous_minutes");
}

#[test]
fn a_declaration_changes_only_what_it_names() {
    run("losses", "partial_declarations");
}

#[test]
fn deleting_a_row_needs_its_flag() {
    run("losses", "row_deletion");
}

#[test]
fn an_incomplete_backup_fails() {
    run("losses", "incomplete_backup");
}

#[test]
fn an_incomplete_export_fails() {
    run("losses", "incomplete_export");
}

#[test]
fn a_schedule_keeps_manual_backups() {
    run("losses", "manual_backups");
}

#[test]
fn a_command_deletes_a_backup() {
    run("losses", "backup_deletion");
}

#[test]
fn a_game_that_is_restored_in_an_outage_gets_its_replicas() {
    run("losses", "restore_during_outage");
}

#[test]
fn a_game_gets_replicas_when_the_cluster_grows() {
    run("losses", "grown_cluster");
}

#[test]
fn an_impossible_replication_factor_is_refused() {
    run("losses", "replication_factor");
}

#[test]
fn a_cluster_refuses_a_local_file_sink() {
    run("losses", "local_file_sink");
}

#[test]
fn a_hash_with_conserved_cells_cannot_expire() {
    run("losses", "conserved_hash_expiry");
}

#[test]
fn no_user_is_an_operator_implicitly() {
    run("exposure", "explicit_operator");
}

#[test]
fn the_last_operator_cannot_be_removed() {
    run("exposure", "last_operator");
}

#[test]
fn every_data_port_needs_credentials_once_a_user_exists() {
    run("exposure", "data_ports");
}

#[test]
fn the_first_user_ends_the_connections_without_credentials() {
    run("exposure", "open_connections");
}

#[test]
fn only_the_owner_can_read_data_and_backups() {
    run("exposure", "file_modes");
}

#[test]
fn a_token_takes_only_a_random_anonymous_id() {
    run("exposure", "anonymous_ids");
}

#[test]
fn the_path_of_a_webhook_is_hidden() {
    run("exposure", "webhook_paths");
}

#[test]
fn a_foreign_host_is_refused_on_every_route() {
    run("exposure", "foreign_host");
}

#[test]
fn sql_that_was_stored_before_the_upgrade_keeps_its_results() {
    run("upgrade", "stored_sql");
}

#[test]
fn a_key_that_was_stored_before_the_upgrade_still_matches() {
    run("upgrade", "stored_keys");
}

#[test]
fn the_upgrade_names_keyless_clients_and_needs_a_confirmation() {
    run("upgrade", "keyless_clients");
}

#[test]
fn a_rollback_undoes_a_deletion_or_the_deletion_is_refused() {
    run("sessions", "rollbacks");
}

#[test]
fn a_lock_level_role_or_style_that_cannot_be_honoured_is_refused() {
    run("sessions", "guarantees");
}

#[test]
fn only_the_ascii_letters_of_a_name_are_folded() {
    run("sessions", "folded_names");
}

#[test]
fn rows_in_arrays_and_rows_have_the_notation_of_postgresql() {
    run("sessions", "nested_rows");
}

#[test]
fn names_follow_the_search_path() {
    run("sessions", "search_path");
}

#[test]
fn a_clause_of_a_write_stays_a_clause() {
    run("sessions", "clauses");
}
