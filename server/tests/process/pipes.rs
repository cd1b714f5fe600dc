//! Runs sources and sinks to topics with real Kafka clients. The script in `tests/pipes` starts its own nodes.

use crate::scripts::run_script;

const CLIENTS: &str = "import confluent_kafka, kafka, psycopg";

#[test]
fn pipes_map_filter_pause_and_report_what_they_lose() {
    run_script("pipes/exactly_once.py", CLIENTS, &["behaviour"]);
}

#[test]
#[ignore = "full tier: three nodes under six rounds of faults take a minute or more"]
fn pipes_deliver_exactly_once_across_kills_and_splits() {
    run_script("pipes/exactly_once.py", CLIENTS, &["faults", "6"]);
}
