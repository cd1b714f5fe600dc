//! The SQL statements, system tables and commands of topics, sources, sinks and alerts. `pipes/commands.py` starts a
//! node and has the checks.

use std::process::Command;

use crate::clients::{python_that_can, run};

const SCRIPT: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/tests/pipes/commands.py");

#[test]
#[ignore = "full tier: slow"]
fn topics_and_pipes_are_managed_with_sql_and_commands() {
    let test = "topics_and_pipes_are_managed_with_sql_and_commands";
    let Some(python) = python_that_can(test, "import adbc_driver_flightsql, psycopg, pyarrow") else { return };
    let mut command = Command::new(python);
    command.args([SCRIPT, env!("CARGO_BIN_EXE_galoo")]);
    run(command);
}
