//! Restores backups on real clusters. The script in `tests/restore` starts its own nodes.

use crate::scripts::run_script;

fn run(scenario: &str) {
    run_script("restore/run.py", "import httpx", &[scenario]);
}

#[test]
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
