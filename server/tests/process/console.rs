//! Runs the web console's browser tests, which are in `console/tests/browser`, on the files embedded in the binary.

use std::time::Duration;

use galoo_harness::tier;
use tokio::process::Command;

use crate::support;

/// The beginnings of the names of the gate's tests. All tests together take seven minutes.
const GATE_TESTS: [&str; 3] = ["the overview's numbers", "Explore builds a funnel", "a dashboard's link opens"];

#[test]
fn the_console_works_in_chromium() {
    let selected = tier::pick(&GATE_TESTS[..], &[]);
    let mut command = Command::new(concat!(env!("CARGO_MANIFEST_DIR"), "/../console/test"));
    command.arg(env!("CARGO_BIN_EXE_galoo")).args(selected.iter().map(|name| format!("--test-name-pattern=^{name}")));

    // The script's own limit of 20 minutes comes first, so that a failure includes the report.
    let output = support::output(command, Duration::from_secs(1_260));
    let report = String::from_utf8_lossy(&[output.stdout, output.stderr].concat()).into_owned();
    assert!(output.status.success(), "{report}");
    for name in selected {
        assert!(report.contains(&format!("✔ {name}")), "no test begins with {name:?}:\n{report}");
    }
}
