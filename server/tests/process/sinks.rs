//! Runs webhook sinks, file sinks, alerts and Prometheus scrapes on real clusters, using the scripts in `tests/sinks`.
//!
//! Each script starts its own nodes and webhook receiver, which end with it.

use std::process::Command;

use crate::{
    clients::{python_that_can, run},
    scripts::run_script,
};

const CLIENTS: &str = "import duckdb, httpx, pyarrow";

fn run_scenarios(test: &str, scenarios: &[&str]) {
    let Some(python) = python_that_can(test, CLIENTS) else { return };
    let mut command = Command::new(python);
    command.arg(concat!(env!("CARGO_MANIFEST_DIR"), "/tests/sinks/run.py")).arg(env!("CARGO_BIN_EXE_galoo"));
    command.args(scenarios);
    run(command);
}

#[test]
#[ignore = "full tier: slow"]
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

#[test]
#[ignore = "full tier: slow"]
fn rejected_webhook_requests_are_retried_or_pause_the_pipe() {
    run_script("sinks/failures.py", CLIENTS, &["not_found", "gone", "quick_resume"]);
}

#[test]
fn dead_letters_of_sinks_and_alerts_are_replayed_once() {
    run_script("sinks/failures.py", CLIENTS, &["sink_replay", "alert_replay"]);
}

#[test]
#[ignore = "full tier: slow"]
fn restored_sinks_and_alerts_repeat_no_file_name_or_id() {
    run_script("sinks/restored.py", CLIENTS, &[]);
}

#[test]
fn webhooks_send_custom_headers_and_templated_bodies() {
    run_script("sinks/templates.py", CLIENTS, &["1", "recipes", "formats", "refusals", "replay"]);
}

#[test]
#[ignore = "full tier: restarts each of three nodes"]
fn a_templated_request_is_the_same_after_a_failover() {
    run_script("sinks/templates.py", CLIENTS, &["3", "failover"]);
}

#[test]
fn prometheus_scrapes_views_and_rollups() {
    let needs = "import httpx, os; \
        os.stat(os.environ.get('GALOO_CACHE', os.path.expanduser('~/.cache/galoo')) + '/prometheus/bin/promtool')";
    run_script("sinks/table_metrics.py", needs, &[]);
}
