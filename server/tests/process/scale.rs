//! Tests of what must not grow with the cluster. The scripts in `tests/scale` start their own nodes.

use crate::scripts::run_script;

const CLIENTS: &str = "import confluent_kafka, httpx, psycopg, redis";

#[test]
fn reads_accept_stale_snapshots_that_have_their_own_writes() {
    run_script("scale/snapshots.py", CLIENTS, &["staleness"]);
}

#[test]
#[ignore = "full tier: slow"]
fn ranks_show_complete_trades_and_pause_no_writes() {
    run_script("scale/snapshots.py", CLIENTS, &["ranks_under_trades"]);
}

#[test]
#[ignore = "full tier: slow"]
fn an_idle_sink_sends_no_requests_and_a_batch_opens_only_its_shards() {
    run_script("scale/messages.py", CLIENTS, &["sinks"]);
}

#[test]
#[ignore = "full tier: twenty nodes"]
fn messages_per_request_are_the_same_on_five_and_on_fifteen_nodes() {
    run_script("scale/messages.py", CLIENTS, &["requests"]);
}

#[test]
#[ignore = "full tier: slow"]
fn state_and_redis_data_and_topics_split_by_size() {
    run_script("scale/large_cluster.py", CLIENTS, &["sizes"]);
}

#[test]
#[ignore = "full tier: slow"]
fn every_node_copies_and_restores_its_own_shards() {
    run_script("scale/large_cluster.py", CLIENTS, &["parallel_backup"]);
}

#[test]
#[ignore = "full tier: fifteen nodes take several minutes"]
fn a_cluster_grows_to_fifteen_nodes_loses_a_zone_is_restored_and_shrinks() {
    run_script("scale/large_cluster.py", CLIENTS, &["lifecycle"]);
}

#[test]
fn background_workers_stop_reading_idle_shards() {
    run_script("scale/idle.py", CLIENTS, &["idle_shards"]);
}

#[test]
fn thousands_of_http_connections_are_served() {
    run_script("scale/connections.py", CLIENTS, &["many_connections"]);
}
