//! Runs topics, sources and sinks to topics with real Kafka clients. The scripts start their own nodes.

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

#[test]
fn dead_letters_of_a_source_are_replayed_with_another_mapping() {
    run_script("pipes/reload.py", CLIENTS, &["replay"]);
}

#[test]
#[ignore = "full tier: slow"]
fn the_source_of_a_restored_game_loads_each_record_exactly_once() {
    run_script("pipes/reload.py", CLIENTS, &["rewind"]);
}

#[test]
fn pipes_follow_compacted_topics_and_added_partitions() {
    run_script("kafka/compaction.py", CLIENTS, &["pipes"]);
}

#[test]
#[ignore = "full tier: three nodes under four rounds of faults take a minute or more"]
fn compaction_keeps_the_last_records_across_kills_splits_and_a_restore() {
    run_script("kafka/compaction.py", CLIENTS, &["faults"]);
}

#[test]
fn kafka_clients_log_in_with_passwords_outside_ascii() {
    run_script("kafka/passwords.py", CLIENTS, &[]);
}

#[test]
fn an_unmet_replication_factor_is_refused() {
    run_script("kafka/replication_factor.py", CLIENTS, &[]);
}
