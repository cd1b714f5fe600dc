//! Runs the tests of secure mode in `tests/access`. Each script starts its own nodes.

use crate::scripts::run_script;

const CLIENTS: &str = "import grpc, grpc_reflection, psycopg, pyarrow, kafka, confluent_kafka, redis";

#[test]
fn every_operation_is_permitted_to_exactly_its_roles() {
    run_script("access/table.py", CLIENTS, &[]);
}

#[test]
fn grpc_calls_are_revoked_limited_throttled_and_audited() {
    run_script("access/grpc_behaviour.py", CLIENTS, &[]);
}

#[test]
fn http_kafka_and_redis_are_revoked_limited_throttled_and_audited() {
    run_script("access/protocol_behaviour.py", CLIENTS, &[]);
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
