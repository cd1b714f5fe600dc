//! Compares Galoo's results with PostgreSQL's, using the scripts in `tests/postgresql`.
//!
//! `differential.py` runs generated statements on both servers, and `fixed.py` the statements in
//! `tests/postgresql/fixed`. Each script starts its own servers, which end with it.

use std::time::Duration;

use galoo_harness::tier;
use tokio::process::Command;

use crate::{clients::python_that_can, support};

const SCRIPTS: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/tests/postgresql");
const GALOO: &str = env!("CARGO_BIN_EXE_galoo");
const NEEDED: &str = "import glob, psycopg; assert glob.glob('/usr/lib/postgresql/*/bin/initdb')";

/// Runs a script that must succeed and prints its output.
fn run(python: &str, script: &str, arguments: &[&str]) {
    let mut command = Command::new(python);
    command.arg(format!("{SCRIPTS}/{script}")).args(arguments);
    let output = support::output(command, Duration::from_secs(tier::pick(300, 1800)));
    let (stdout, stderr) = (String::from_utf8_lossy(&output.stdout), String::from_utf8_lossy(&output.stderr));
    assert!(output.status.success(), "{stdout}{stderr}");
    eprint!("{stdout}");
}

/// Runs `count` generated statements on PostgreSQL and on `subject`.
fn run_differential(test: &str, subject: &str, count: u32) {
    let Some(python) = python_that_can(test, NEEDED) else { return };
    run(&python, "differential.py", &[subject, "--seed", &tier::seed(1).to_string(), "--count", &count.to_string()]);
}

#[test]
fn generated_statements_give_the_results_of_postgresql() {
    run_differential("generated_statements_give_the_results_of_postgresql", GALOO, tier::pick(300, 6000));
}

/// A failure here is a fault of the grammar, not of Galoo.
#[test]
#[ignore = "full tier: checks the test's own generator"]
fn generated_statements_are_valid_and_deterministic() {
    run_differential("generated_statements_are_valid_and_deterministic", "postgresql", 6000);
}

#[test]
fn fixed_statements_give_the_results_of_postgresql() {
    let Some(python) = python_that_can("fixed_statements_give_the_results_of_postgresql", NEEDED) else { return };
    run(&python, "fixed.py", &[GALOO]);
}
