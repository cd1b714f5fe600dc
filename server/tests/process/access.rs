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
