//! Restores backups on real clusters. The scripts in `tests/restore` start their own nodes.

use crate::scripts::run_script;

fn run(scenario: &str) {
    run_script("restore/run.py", "import httpx", &[scenario]);
}

#[test]
#[ignore = "full tier: slow"]
fn a_game_is_restored_to_a_time_after_its_drop_and_without_forgotten_players() {
    run("one_game");
}

#[test]
#[ignore = "full tier: two clusters, a merge and a restart take half a minute"]
fn a_cluster_is_restored_across_a_merge_with_its_topics_and_users() {
    run("whole_cluster");
}

#[test]
#[ignore = "full tier: three restores and two kills on three nodes"]
fn an_interrupted_restore_leaves_nothing_behind() {
    run("interrupted");
}

#[test]
#[ignore = "full tier: thousands of trades and eight nodes take minutes"]
fn a_backup_during_trades_a_split_and_a_kill_is_restored_onto_five_nodes() {
    run("during_trade");
}

#[test]
#[ignore = "full tier: slow"]
fn an_unavailable_game_is_omitted_and_every_game_stays_restorable() {
    run_script("restore/restorable.py", "import httpx", &["unavailable_game"]);
}

#[test]
#[ignore = "full tier: slow"]
fn a_restore_waits_for_a_game_that_elects_a_leader() {
    run_script("restore/restorable.py", "import httpx", &["election"]);
}

#[test]
#[ignore = "full tier: waits a minute for the next backup"]
fn an_omitted_game_is_backed_up_after_its_return() {
    run_script("restore/restorable.py", "import httpx", &["returned_game"]);
}

#[test]
#[ignore = "full tier: two backups wait for an unavailable game"]
fn a_lost_game_keeps_its_last_backup_and_is_restored_after_its_drop() {
    run_script("restore/restorable.py", "import httpx", &["lost_game"]);
}

#[test]
#[ignore = "full tier: slow"]
fn restoring_one_game_leaves_no_gap_for_the_others() {
    run_script("restore/restorable.py", "import httpx", &["restored_game"]);
}

#[test]
#[ignore = "full tier: waits for a backup to age"]
fn retention_keeps_the_base_backup_of_its_window() {
    run_script("restore/restorable.py", "import httpx", &["retention"]);
}

#[test]
#[ignore = "full tier: slow"]
fn an_erasure_in_a_copy_does_not_affect_restores_of_the_original() {
    run_script("restore/erasures.py", "import httpx", &["copies"]);
}

#[test]
fn the_erasures_of_a_staging_cluster_do_not_reach_the_original_backups() {
    run_script("restore/erasures.py", "import httpx", &["staging"]);
}

#[test]
fn a_restore_repeats_no_erasure_of_a_namesake_or_of_a_dropped_pipe() {
    run_script("restore/erasures.py", "import httpx", &["namesakes", "dropped_pipes"]);
}

#[test]
#[ignore = "full tier: slow"]
fn deleted_files_of_the_erasure_journal_are_detected() {
    run_script("restore/erasures.py", "import httpx", &["deleted_files"]);
}

#[test]
fn an_encrypted_repository_reveals_nothing_and_rejects_changed_files() {
    run_script("restore/encryption.py", "import httpx, zstandard", &["secrecy"]);
}

#[test]
#[ignore = "full tier: two rotations with eight restarts"]
fn a_repository_needs_only_the_new_key_after_a_rotation() {
    run_script("restore/encryption.py", "import httpx, zstandard", &["rotation"]);
}

#[test]
#[ignore = "full tier: slow"]
fn a_restore_drill_writes_its_erasures_under_the_key_of_the_repository() {
    run_script("restore/encryption.py", "import httpx, zstandard", &["drill"]);
}

#[test]
#[ignore = "full tier: a backup waits for an unavailable game"]
fn an_omitted_game_is_restored_from_an_earlier_manual_backup_with_a_note() {
    run_script("restore/restorable.py", "import httpx", &["manual_backups"]);
}
