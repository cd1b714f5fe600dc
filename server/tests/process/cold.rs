//! Runs cold storage on real nodes. The scripts in `tests/cold` start their own nodes and stores.

use std::{env, time::Duration};

use tokio::process::Command;

use crate::{
    clients::{python_that_can, skip_without},
    scripts::run_script,
    support,
};

fn run(test: &str, arguments: &[&str]) {
    let Some(python) = python_that_can(test, "import psycopg, pyarrow") else { return };
    let mut command = Command::new(python);
    command.arg(concat!(env!("CARGO_MANIFEST_DIR"), "/tests/cold/run.py"));
    command.arg(env!("CARGO_BIN_EXE_galoo")).args(arguments);
    let output = support::output(command, Duration::from_secs(galoo_harness::tier::pick(540, 3300)));
    let (stdout, stderr) = (String::from_utf8_lossy(&output.stdout), String::from_utf8_lossy(&output.stderr));
    assert!(output.status.success(), "{stdout}{stderr}");
}

fn run_change(scenario: &str) {
    run_script("cold/changes.py", "import psycopg, zstandard", &[scenario]);
}

#[test]
fn cold_segments_stay_readable_and_an_outage_is_retryable() {
    run("cold_segments_stay_readable_and_an_outage_is_retryable", &["reads"]);
}

#[test]
#[ignore = "full tier: waits for the delayed removal of files"]
fn erasure_retention_and_drops_delete_objects_and_copies_do_not() {
    run("erasure_retention_and_drops_delete_objects_and_copies_do_not", &["lifecycle"]);
}

#[test]
#[ignore = "full tier: four nodes, and waits for the delayed removal of files"]
fn cold_replicas_move_split_and_are_repaired() {
    run("cold_replicas_move_split_and_are_repaired", &["cluster"]);
}

#[test]
#[ignore = "full tier: needs SeaweedFS"]
fn cold_segments_go_to_an_s3_store() {
    let test = "cold_segments_go_to_an_s3_store";
    let weed = env::var("GALOO_WEED").unwrap_or_else(|_| "weed".to_owned());
    if !std::process::Command::new(&weed).arg("version").output().is_ok_and(|output| output.status.success()) {
        return skip_without(test, "seaweedfs", "GALOO_WEED");
    }
    run(test, &["s3", &weed]);
}

#[test]
#[ignore = "full tier: replaces a node with three others"]
fn an_outdated_copy_of_a_removed_node_deletes_no_live_object() {
    run_change("outdated_copy");
}

#[test]
#[ignore = "full tier: slow"]
fn the_cold_store_moves_to_another_location() {
    run_change("move");
}

#[test]
#[ignore = "full tier: two rotations with six restarts"]
fn cold_objects_are_encrypted_and_their_key_is_rotated() {
    run_change("encryption");
}

#[test]
#[ignore = "full tier: waits for the delayed removal of files"]
fn a_move_to_another_path_of_the_same_directory_loses_nothing() {
    run_change("alias");
}
