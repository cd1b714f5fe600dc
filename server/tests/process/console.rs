//! Runs the web console's browser tests, which are in `console/tests/browser`, on the files embedded in the binary.

use std::time::Duration;

use tokio::process::Command;

use crate::support;

#[test]
fn the_console_works_in_chromium() {
    let mut command = Command::new(concat!(env!("CARGO_MANIFEST_DIR"), "/../console/test"));
    command.arg(env!("CARGO_BIN_EXE_galoo"));
    let output = support::output(command, Duration::from_secs(540));
    assert!(output.status.success(), "{}", String::from_utf8_lossy(&[output.stdout, output.stderr].concat()));
}
