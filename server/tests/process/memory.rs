//! A node with a budget of 512 MiB stays below 768 MiB under each load of `tests/memory`, and serves its players.

use futures::future::try_join_all;
use galoo_harness::{Cluster, Galoo};
use galoo_proto::{
    data::{AppendRequest, data_client::DataClient},
    value::Event,
};

use crate::scripts::run_script;

fn run(load: &str) {
    run_script("memory/loads.py", "import psycopg", &[load]);
}

#[test]
fn the_settings_of_many_cores_change_no_result() {
    run_script("memory/cores.py", "import psycopg", &[]);
}

#[test]
#[ignore = "full tier: transfers three million rows"]
fn many_full_reads_succeed_by_queueing() {
    run("readers");
}

#[test]
#[ignore = "full tier: slow"]
fn slow_readers_stay_within_the_budget() {
    run("slow_readers");
}

#[test]
#[ignore = "full tier: slow"]
fn a_union_of_a_hundred_scans_stays_within_the_budget() {
    run("union");
}

#[test]
#[ignore = "full tier: writes 200 MiB"]
fn large_writes_scans_and_aggregates_share_the_budget() {
    run("mixed");
}

#[test]
fn planning_obeys_the_statement_timeout() {
    run("planning");
}

#[test]
#[ignore = "full tier: waits for the queue"]
fn idle_cursors_do_not_fail_other_scans() {
    run("idle_cursors");
}

/// Calls that stopped reading while they wait would fill the connection's window, and block those that may proceed.
#[tokio::test(flavor = "multi_thread")]
async fn large_writes_on_one_connection_queue_without_blocking_each_other() -> anyhow::Result<()> {
    let dir = tempfile::tempdir()?;
    let config = dir.path().join("galoo.toml");
    std::fs::write(&config, "buffer_bytes = 67108864\n")?;
    let galoo = Galoo::new(env!("CARGO_BIN_EXE_galoo").into());
    let mut cluster = Cluster::new(galoo, dir.path(), 1)?.with_variable("GALOO_CONFIG", config);
    cluster.form().await?;
    cluster.galoo().run(&["game", "create", "g", "--addr", &cluster.grpc(0)]).await?;

    let client = DataClient::connect(format!("http://{}", cluster.grpc(0))).await?;
    let properties = format!("{{\"text\":\"{}\"}}", "x".repeat(10_000));
    let event = Event { player_id: "p".into(), event_type: "chat".into(), properties, ..Event::default() };
    let request = AppendRequest { game: "g".into(), producer: None, events: vec![event; 400] };
    try_join_all((0..12).map(async |_| client.clone().append(request.clone()).await)).await?;
    Ok(())
}
