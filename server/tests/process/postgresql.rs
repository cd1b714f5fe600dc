//! Compares Galoo's results with PostgreSQL's, using the scripts in `tests/postgresql`.
//!
//! `differential.py` runs generated statements on both servers. `cases.py` runs the fixed cases in
//! `tests/postgresql/known`. Each script starts its own servers, which end with it.

use std::{env, time::Duration};

use galoo_harness::tier;
use tokio::process::Command;

use crate::{clients::python_that_can, support};

const SCRIPTS: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/tests/postgresql");
const CASES: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/tests/postgresql/known");
const GALOO: &str = env!("CARGO_BIN_EXE_galoo");

/// Runs a script that must succeed and prints its output.
fn run(python: &str, script: &str, arguments: &[&str]) {
    let mut command = Command::new(python);
    command.arg(format!("{SCRIPTS}/{script}")).args(arguments);
    let output = support::output(command, Duration::from_secs(tier::pick(300, 1800)));
    let (stdout, stderr) = (String::from_utf8_lossy(&output.stdout), String::from_utf8_lossy(&output.stderr));
    assert!(output.status.success(), "{stdout}{stderr}");
    eprint!("{stdout}");
}

/// Runs every case of one directory.
fn run_cases(directory: &str) {
    let python = env::var("GALOO_PYTHON").unwrap_or_else(|_| "python3".to_owned());
    run(&python, "cases.py", &[GALOO, &format!("{CASES}/{directory}")]);
}

/// Runs `count` generated statements on PostgreSQL and on `subject`.
fn run_differential(test: &str, subject: &str, count: u32) {
    let needed = "import glob, psycopg; assert glob.glob('/usr/lib/postgresql/*/bin/initdb')";
    let Some(python) = python_that_can(test, needed) else { return };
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
fn analysts_statements_give_the_known_results() {
    run_cases("sql");
}

#[test]
#[ignore = "full tier: slow"]
fn exports_of_other_tools_give_the_known_results() {
    run_cases("exports");
}
