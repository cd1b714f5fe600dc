//! Runs the SDKs against real clusters, using the scripts in `sdk/conformance`.
//!
//! Each script starts its own nodes, which end with it. `sdk/conformance/README.md` describes the checks.

use std::{env, path::Path, time::Duration};

use galoo_harness::tier;
use tokio::process::Command;

use crate::{
    clients::{python_that_can, skip_without},
    support,
};

const SDKS: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/../sdk");
const GALOO: &str = env!("CARGO_BIN_EXE_galoo");

/// Runs a script that must succeed and prints its output. The time limit is below nextest's.
fn run(command: Command) {
    let output = support::output(command, Duration::from_secs(tier::pick(540, 3300)));
    let (stdout, stderr) = (String::from_utf8_lossy(&output.stdout), String::from_utf8_lossy(&output.stderr));
    assert!(output.status.success(), "{stdout}{stderr}");
    eprint!("{stdout}");
}

/// Runs one test of `sdk/conformance/run.py`.
fn run_suite(test: &str, arguments: &[&str]) {
    let Some(python) = python_that_can(test, "import hatchling, httpx") else { return };
    let mut command = Command::new(&python);
    command.arg(format!("{SDKS}/conformance/run.py")).arg(GALOO).args(arguments).env("GALOO_PYTHON", &python);
    run(command);
}

/// Returns whether `program` is on the path, and otherwise reports that `test` is skipped.
fn is_installed(test: &str, program: &str) -> bool {
    let path = env::var_os("PATH").unwrap_or_default();
    let is_found = env::split_paths(&path).any(|directory| directory.join(program).is_file());
    if !is_found {
        skip_without(test, program, "PATH");
    }
    is_found
}

#[test]
fn every_sdk_conforms_across_a_leader_kill() {
    let example = Path::new(GALOO).with_file_name("examples").join("conformance_driver");
    // The full tier builds the Rust driver from the packaged crate instead.
    let rust = tier::pick(format!("rust={}", example.display()), "rust".to_owned());
    assert!(
        rust == "rust" || example.is_file(),
        "missing {}: run `cargo build --workspace --examples`",
        example.display()
    );

    let mut arguments = vec!["conformance", "--kills", tier::pick("1", "3"), "python", "python-async", rust.as_str()];
    for (sdk, program) in [("typescript", "npm"), ("go", "go")] {
        if is_installed(&format!("the {sdk} part of every_sdk_conforms_across_a_leader_kill"), program) {
            arguments.push(sdk);
        }
    }
    run_suite("every_sdk_conforms_across_a_leader_kill", &arguments);
}

#[test]
fn the_trade_scenario_gives_the_expected_results() {
    run_suite("the_trade_scenario_gives_the_expected_results", &["trade", "--trades", tier::pick("400", "10000")]);
}

#[test]
fn trades_conserve_gold_and_items_under_faults() {
    let seed = tier::seed(1).to_string();
    let arguments = ["chaos", "--seconds", tier::pick("12", "120"), "--seed", seed.as_str()];
    run_suite("trades_conserve_gold_and_items_under_faults", &arguments);
}

#[test]
fn a_page_in_chromium_sends_events() {
    if ["npm", "chromium"].iter().all(|program| is_installed("a_page_in_chromium_sends_events", program)) {
        let mut command = Command::new(format!("{SDKS}/typescript/browser-test"));
        command.arg(GALOO);
        run(command);
    }
}
