//! Writes backups and the log archive from real clusters. The tests of restores read them back.

use std::{env, process::Command};

use crate::{clients::skip_without, scripts::run_script};

fn run(scenario: &str) {
    run_script("backup/repository.py", "", &[scenario]);
}

#[test]
fn a_second_backup_is_incremental_and_verify_reports_corruption() {
    run("incremental");
}

#[test]
#[ignore = "full tier: copies at the lowest rate"]
fn a_backup_survives_its_coordinator_a_split_and_a_merge() {
    run("resume");
}

#[test]
#[ignore = "full tier: slow"]
fn the_archive_follows_changing_groups_and_old_backups_expire() {
    run("archive");
}

#[test]
fn a_shard_that_is_merged_just_after_its_split_leaves_no_gap_in_the_archive() {
    run("brief_shards");
}

#[test]
#[ignore = "full tier: waits for two outages of the store"]
fn logs_are_retained_up_to_a_limit_and_a_gap_starts_a_backup() {
    run("gap");
}

#[test]
#[ignore = "full tier: needs SeaweedFS"]
fn backups_go_to_an_object_store() {
    let weed = env::var_os("GALOO_WEED").unwrap_or_else(|| "weed".into());
    if !Command::new(weed).arg("version").output().is_ok_and(|output| output.status.success()) {
        return skip_without("backups_go_to_an_object_store", "seaweedfs", "GALOO_WEED");
    }
    run("s3");
}
