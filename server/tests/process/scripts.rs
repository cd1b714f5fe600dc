//! Runs a Python test that starts its own nodes.

use std::{path::Path, time::Duration};

use galoo_harness::tier;
use tokio::process::Command;

use crate::{clients::python_that_can, support};

/// Runs `tests/SCRIPT GALOO ARGUMENTS...`, which must succeed. `imports` is a statement that imports its clients.
pub fn run_script(script: &str, imports: &str, arguments: &[&str]) {
    let Some(python) = python_that_can(script, imports) else { return };
    let mut command = Command::new(python);
    command.arg(Path::new(env!("CARGO_MANIFEST_DIR")).join("tests").join(script));
    command.arg(env!("CARGO_BIN_EXE_galoo")).args(arguments);
    let output = support::output(command, Duration::from_secs(tier::pick(540, 3300)));
    let (stdout, stderr) = (String::from_utf8_lossy(&output.stdout), String::from_utf8_lossy(&output.stderr));
    assert!(output.status.success(), "{stdout}{stderr}");
    // The report of the test run looks for parts that the script has skipped.
    print!("{stdout}");
}
