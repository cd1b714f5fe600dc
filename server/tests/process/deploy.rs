//! Tests the files in `deploy/`, the metrics and `galoo debug bundle`. The scripts in `tests/deploy` start their own
//! nodes, in a private network.

use std::time::Duration;

use tokio::process::Command;

use crate::{clients::python_that_can, support};

/// Python code that fails unless the libraries and Prometheus are installed.
const HAS_TOOLS: &str = "import check_jsonschema, confluent_kafka, kubernetes_validate, os, yaml; \
    os.stat(os.environ.get('GALOO_CACHE', os.path.expanduser('~/.cache/galoo')) + '/prometheus/bin/promtool')";
/// Python code that fails unless this user may create namespaces and virtual links.
const HAS_NAMESPACES: &str = "import os, yaml; \
    assert os.system('PATH=$PATH:/usr/sbin unshare -rnmpf --mount-proc ip link add type veth') == 0";

fn run(script: &str, arguments: &[&str], needs: &[&str]) {
    let Some(python) = python_that_can(script, &needs.join("; ")) else { return };
    let mut command = Command::new(python);
    command.arg(format!("{}/tests/deploy/{script}", env!("CARGO_MANIFEST_DIR")));
    command.arg(env!("CARGO_BIN_EXE_galoo")).args(arguments);
    let output = support::output(command, Duration::from_secs(540));
    let (stdout, stderr) = (String::from_utf8_lossy(&output.stdout), String::from_utf8_lossy(&output.stderr));
    assert!(output.status.success(), "{stdout}{stderr}");
}

#[test]
#[ignore = "full tier: slow"]
fn alerts_pass_their_unit_tests_and_manifests_match_their_schemas() {
    run("files.py", &[], &[HAS_TOOLS]);
}

#[test]
fn a_debug_bundle_needs_no_quorum_and_has_no_secrets() {
    run("bundle.py", &[], &[HAS_NAMESPACES]);
}

#[test]
#[ignore = "full tier: waits for scrapes, hibernation and two failures"]
fn prometheus_has_data_for_every_panel_and_sees_failures() {
    run("monitoring.py", &[], &[HAS_TOOLS, HAS_NAMESPACES]);
}

#[test]
#[ignore = "full tier: restarts a cluster several times"]
fn kubernetes_pods_form_a_cluster_and_survive_new_addresses() {
    run("deployments.py", &["kubernetes"], &[HAS_NAMESPACES]);
}

#[test]
#[ignore = "full tier: restarts a cluster several times"]
fn a_pod_that_lost_its_volume_rejoins_and_survives_new_addresses() {
    run("deployments.py", &["replacement"], &[HAS_NAMESPACES]);
}

#[test]
#[ignore = "full tier: the test of the bundle also starts this cluster"]
fn compose_services_form_a_cluster_and_survive_new_addresses() {
    run("deployments.py", &["compose"], &[HAS_NAMESPACES]);
}

#[test]
#[ignore = "full tier: starts another cluster"]
fn the_systemd_unit_runs_a_secure_cluster() {
    run("deployments.py", &["systemd"], &[HAS_NAMESPACES]);
}
