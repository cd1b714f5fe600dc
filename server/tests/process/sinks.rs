//! Runs webhook sinks, file sinks and alerts on a three-node cluster, using the scripts in `tests/sinks`.
//!
//! The script starts its own nodes and webhook receiver, which end with it.

use std::process::Command;

use crate::clients::{python_that_can, run};

fn run_scenarios(test: &str, scenarios: &[&str]) {
    let Some(python) = python_that_can(test, "import duckdb, httpx, pyarrow") else { return };
    let mut command = Command::new(python);
    command.arg(concat!(env!("CARGO_MANIFEST_DIR"), "/tests/sinks/run.py")).arg(env!("CARGO_BIN_EXE_galoo"));
    command.args(scenarios);
    run(command);
}

#[test]
fn sinks_and_alerts_deliver_across_a_failover() {
    run_scenarios(
        "sinks_and_alerts_deliver_across_a_failover",
        &["refusals", "webhooks", "files", "alerts", "failover"],
    );
}

#[test]
#[ignore = "full tier: restarts a node twice"]
fn a_node_delivers_only_to_its_own_allow_list() {
    run_scenarios("a_node_delivers_only_to_its_own_allow_list", &["allow_list"]);
}
