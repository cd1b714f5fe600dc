//! A change of a property's type rebuilds the rollups that read it, and a mistyped value leaves them readable.

use std::{
    fs,
    path::Path,
    time::{Duration, Instant},
};

use serde_json::json;

use crate::{
    scripts::run_script,
    support::{self, Server},
};

const RECOUNT_NEEDS: &str = "import adbc_driver_flightsql, httpx, psycopg";

/// The timeout for the node's background work.
const WAIT_MAX: Duration = Duration::from_secs(60);
/// Each rollup's name, bucket and summed value.
const ROLLUPS: [(&str, &str, &str); 2] = [
    ("plain", "time_bucket('1 day', event_time)", "price"),
    ("computed", "time_bucket('1 month', event_time, 'Europe/Berlin')", "price * 100 / 100.0"),
];

fn query(server: &Server, sql: &str) -> Vec<support::Row> {
    support::psql(server.pg().port(), "g", sql).unwrap_or_else(|error| panic!("{sql}: {error}"))
}

fn buy(server: &Server, dir: &Path, player: &str, price: serde_json::Value) {
    let (file, event) = (
        dir.join(format!("{player}.ndjson")),
        json!({"player_id": player, "ts_ms": 1_000, "event_type": "buy", "price": price}),
    );
    fs::write(&file, format!("{event}\n")).expect("writes");
    support::report(support::import(&server.grpc().to_string(), &file));
}

fn assert_complete(server: &Server) {
    for (name, ..) in ROLLUPS {
        assert_eq!(query(server, &format!("select revenue from {name}"))[0][0].as_deref(), Some("9.75"), "{name}");
        let verified = query(server, &format!("verify rollup {name}")).remove(0);
        assert_eq!([verified[1].as_deref(), verified[3].as_deref()], [Some("2"), Some("0")], "{name}");
    }
}

#[test]
fn definitions_precede_their_events_and_omit_mistyped_values() {
    run_script("repair/mistyped.py", "import httpx, psycopg", &["lifecycle"]);
}

#[test]
#[ignore = "full tier: slow"]
fn mistyped_values_are_counted_after_a_split_an_erasure_a_dead_node_and_a_restore() {
    run_script("repair/mistyped.py", "import httpx, psycopg", &["faults"]);
}

#[test]
fn the_first_fraction_rebuilds_integer_rollups() {
    let dir = tempfile::tempdir().expect("directory");
    let server = Server::start(&dir.path().join("data"), &[]);
    let created = support::galoo(&["game", "create", "g", "--shards", "2", "--addr", &server.grpc().to_string()]);
    assert!(created.status.success(), "{created:?}");
    buy(&server, dir.path(), "ann", json!(5));
    for (name, bucket, value) in ROLLUPS {
        let select = format!("select {bucket} as bucket, sum({value}) as revenue from events group by 1");
        query(&server, &format!("create rollup {name} as {select}"));
    }
    buy(&server, dir.path(), "bob", json!(4.75));
    assert_complete(&server);

    // The status is empty once the outdated versions have been replaced and dropped.
    let since = Instant::now();
    let changing = "select type_change from galoo.rollups where type_change is not null";
    while !query(&server, changing).is_empty() {
        assert!(since.elapsed() < WAIT_MAX, "{:?}", query(&server, changing));
        std::thread::sleep(Duration::from_millis(100));
    }
    server.kill9();
    let server = Server::start(&dir.path().join("data"), &[]);
    assert_complete(&server);
    assert!(server.stop().success());
}

#[test]
fn one_odd_value_changes_no_numeric_result_of_other_players() {
    run_script("repair/mistyped.py", "import httpx, psycopg", &["odd_values"]);
}

#[test]
fn mixed_columns_are_numbers_in_queries_and_are_not_ordered_as_text_in_changes() {
    run_script("repair/mistyped.py", "import httpx, psycopg", &["mixed_cells"]);
}

#[test]
fn a_repaired_column_regains_its_type() {
    run_script("repair/recounts.py", RECOUNT_NEEDS, &["repairs"]);
}

#[test]
fn dead_cell_names_are_removed_and_still_read_as_null() {
    run_script("repair/recounts.py", RECOUNT_NEEDS, &["dead_names"]);
}

#[test]
#[ignore = "full tier: slow"]
fn an_erasure_is_recounted_after_a_split_a_restore_and_a_dead_node() {
    run_script("repair/recounts.py", RECOUNT_NEEDS, &["faults"]);
}

#[test]
fn a_migration_skips_an_invalid_save_and_stores_native_numbers() {
    run_script("repair/mistyped.py", "import httpx, psycopg", &["migration"]);
}
