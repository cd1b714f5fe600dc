//! Runs sources and sinks to topics with real Kafka clients. The script in `tests/pipes` starts its own nodes.

use std::time::Duration;

use galoo_harness::tier;
use tokio::process::Command;

use crate::{clients::python_that_can, support};

fn run(test: &str, arguments: &[&str]) {
    let Some(python) = python_that_can(test, "import confluent_kafka, kafka, psycopg") else { return };
    let mut command = Command::new(python);
    command.arg(concat!(env!("CARGO_MANIFEST_DIR"), "/tests/pipes/exactly_once.py"));
    command.arg(env!("CARGO_BIN_EXE_galoo")).args(arguments);
    let output = support::output(command, Duration::from_secs(tier::pick(540, 3300)));
    let (stdout, stderr) = (String::from_utf8_lossy(&output.stdout), String::from_utf8_lossy(&output.stderr));
    assert!(output.status.success(), "{stdout}{stderr}");
}

#[test]
fn pipes_map_filter_pause_and_report_what_they_lose() {
    run("pipes_map_filter_pause_and_report_what_they_lose", &["behaviour"]);
}

#[test]
#[ignore = "full tier: three nodes under six rounds of faults take a minute or more"]
fn pipes_deliver_exactly_once_across_kills_and_splits() {
    run("pipes_deliver_exactly_once_across_kills_and_splits", &["faults", "6"]);
}
