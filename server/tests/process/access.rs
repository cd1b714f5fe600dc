//! Runs the tests of secure mode in `tests/access`. Each script starts its own nodes.

use crate::scripts::run_script;

const CLIENTS: &str = "import grpc, grpc_reflection, psycopg, pyarrow, kafka, confluent_kafka, redis";
const TOKEN_CLIENTS: &str = "import grpc, grpc_reflection, httpx, pyarrow";

#[test]
fn every_operation_is_permitted_to_exactly_its_roles() {
    run_script("access/table.py", CLIENTS, &[]);
}

#[test]
#[ignore = "full tier: slow"]
fn grpc_calls_are_revoked_limited_throttled_and_audited() {
    run_script("access/grpc_behaviour.py", CLIENTS, &[]);
}

#[test]
#[ignore = "full tier: slow"]
fn http_kafka_and_redis_are_revoked_limited_throttled_and_audited() {
    run_script("access/protocol_behaviour.py", CLIENTS, &[]);
}

#[test]
fn a_player_token_reaches_only_its_own_events_and_families() {
    run_script("access/player_tokens.py", TOKEN_CLIENTS, &["secure"]);
}

#[test]
fn a_node_without_certificates_enforces_player_tokens() {
    run_script("access/player_tokens.py", TOKEN_CLIENTS, &["insecure"]);
}

#[test]
#[ignore = "full tier: waits for a split, elections, a backup and a restore"]
fn player_tokens_survive_a_split_and_a_dead_node_but_not_an_erasure_or_a_restore() {
    run_script("access/player_tokens.py", TOKEN_CLIENTS, &["faults"]);
}

#[test]
#[ignore = "full tier: waits for the timeouts of a lost quorum"]
fn metrics_are_served_without_a_quorum() {
    run_script("access/protocol_behaviour.py", CLIENTS, &["metrics_outlast_the_quorum"]);
}

#[test]
#[ignore = "full tier: starts the JVM and needs the programs of `.ci/setup full`"]
fn real_clients_log_in_over_tls() {
    run_script("access/secure_clients.py", CLIENTS, &[]);
}

#[test]
fn sql_sessions_are_revoked_filtered_limited_and_audited() {
    run_script("access/sql_behaviour.py", "import adbc_driver_flightsql, psycopg, pyarrow", &[]);
}
