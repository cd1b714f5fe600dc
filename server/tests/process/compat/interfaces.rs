//! The HTTP API, the Kafka and Kinesis APIs and the Redis commands keep their released items.
//!
//! `tools/release/interfaces.py` lists each interface with the recorder's code and compares it with the recording.

use std::time::Duration;

use galoo_harness::tier;
use tokio::process::Command;

use super::{
    changelog::{BREAKS, Regression},
    release::Release,
};
use crate::{clients::python_that_can, scripts::run_script, support};

const IMPORTS: &str = "import tomllib";

/// Runs a guard in `tools/release`, and fails if it prints a regression that the changelog does not list.
pub fn run_guard(script: &str, imports: &str, arguments: &[&str]) {
    let Some(python) = python_that_can(script, imports) else { return };
    let mut command = Command::new(python);
    command.arg(format!("{}/../tools/release/{script}", env!("CARGO_MANIFEST_DIR")));
    command.arg(env!("CARGO_BIN_EXE_galoo")).args(arguments);
    let output = support::output(command, Duration::from_secs(tier::pick(540, 3300)));
    assert!(output.status.success(), "{}", String::from_utf8_lossy(&output.stderr));

    let regressions: Vec<Regression> = serde_json::from_slice(&output.stdout).expect("a list of regressions");
    Release::last().assert_compatible(&BREAKS.unlisted(regressions));
}

#[test]
fn released_http_requests_and_responses_are_unchanged() {
    run_guard("interfaces.py", IMPORTS, &["openapi"]);
}

#[test]
fn released_kafka_api_versions_are_supported() {
    run_guard("interfaces.py", IMPORTS, &["kafka"]);
}

#[test]
fn released_kinesis_responses_are_unchanged() {
    run_guard("interfaces.py", IMPORTS, &["kinesis"]);
}

#[test]
fn released_redis_commands_are_supported() {
    run_guard("interfaces.py", IMPORTS, &["redis"]);
}

#[test]
fn removals_fail_and_additions_pass() {
    run_script("../../tools/release/test_interfaces.py", IMPORTS, &[]);
}
