//! Erasure after a shard split: rollups lose the player, and the receipt and verification report their limits.

use std::{
    fs,
    path::Path,
    time::{Duration, Instant, UNIX_EPOCH},
};

use serde_json::{Value, json};

use crate::support::{self, Server};

/// The timeout for the node's background work.
const WAIT_MAX: Duration = Duration::from_secs(60);
const DAY_MS: u64 = 86_400_000;
const PLAYERS: u64 = 10;
const ROLLUPS: [(&str, &str); 2] = [("subtracted", "subtract"), ("recomputed", "recompute")];

/// Runs a command that must succeed and returns its JSON output, or null if there is none.
fn galoo(server: &Server, arguments: &[&str]) -> Value {
    let output = support::galoo(&[arguments, &["--json", "--addr", &server.grpc().to_string()]].concat());
    assert!(output.status.success(), "{arguments:?}: {output:?}");
    serde_json::from_slice(&output.stdout).unwrap_or_default()
}

fn query(server: &Server, sql: &str) -> Vec<support::Row> {
    support::psql(server.pg().port(), "g", sql).unwrap_or_else(|error| panic!("{sql}: {error}"))
}

fn wait_for_count(server: &Server, sql: &str, expected: u64) {
    let since = Instant::now();
    loop {
        let found = query(server, sql).remove(0).remove(0);
        if found == Some(expected.to_string()) {
            return;
        }
        assert!(since.elapsed() < WAIT_MAX, "{sql} returns {found:?}, not {expected}");
        std::thread::sleep(Duration::from_millis(100));
    }
}

/// Starts a server with both rollups and one shard, in which each player has one event at each of `times_ms`.
fn filled(dir: &Path, times_ms: &[u64]) -> Server {
    let server = Server::start(&dir.join("data"), &[]);
    galoo(&server, &["game", "create", "g", "--shards", "1"]);
    for (name, erasure) in ROLLUPS {
        let select = "select time_bucket('1 day', event_time) as day, count(*) as n from events group by 1";
        query(&server, &format!("create rollup {name} as {select} with (erasure = '{erasure}')"));
    }
    let mut lines = Vec::new();
    for player in 0..PLAYERS {
        let line = |at: &u64| json!({"player_id": format!("p{player}"), "ts_ms": at, "event_type": "a"}).to_string();
        lines.extend(times_ms.iter().map(line));
    }
    let events = dir.join("events.ndjson");
    fs::write(&events, lines.join("\n") + "\n").expect("writes");
    support::report(support::import(&server.grpc().to_string(), &events));
    galoo(&server, &["compact", "--game", "g"]);
    server
}

#[test]
fn players_forgotten_after_a_split_leave_the_rollups() {
    let dir = tempfile::tempdir().expect("directory");
    let server = filled(dir.path(), &[1_000, DAY_MS + 1_000]);
    galoo(&server, &["shard", "split", "s2", "--player", "p0"]);
    for player in 0..PLAYERS / 2 {
        galoo(&server, &["forget", &format!("p{player}"), "--game", "g"]);
    }
    server.kill9();
    let server = Server::start(&dir.path().join("data"), &[]);
    for (name, _) in ROLLUPS {
        wait_for_count(&server, &format!("select sum(n) from {name}"), PLAYERS);
        let verified = galoo(&server, &["rollup", "verify", "--game", "g", name]);
        assert_eq!((&verified["events"], &verified["skipped"]), (&json!(PLAYERS), &json!(0)), "{verified}");
    }
    assert!(server.stop().success());
}

#[test]
fn the_receipt_and_verification_report_buckets_whose_events_expired() {
    let dir = tempfile::tempdir().expect("directory");
    let now_ms = UNIX_EPOCH.elapsed().expect("a clock after 1970").as_secs() * 1_000;
    let old_ms = now_ms - 100 * DAY_MS;
    let server = filled(dir.path(), &[old_ms, now_ms]);
    galoo(&server, &["game", "alter", "g", "--retention", "30d"]);
    wait_for_count(&server, "select count(player_id) from events where player_id like 'p%'", PLAYERS);
    galoo(&server, &["shard", "split", "s2", "--player", "p0"]);
    let receipt = galoo(&server, &["forget", "p0", "--game", "g"]);
    let locations = receipt["places"].as_array().expect("places");
    assert!(locations.iter().any(|location| location["place"] == "split copies"), "{receipt}");
    for (name, _) in ROLLUPS {
        let location =
            locations.iter().find(|location| location["place"] == format!("rollup {name}")).expect("is listed");
        assert_eq!(location["incomplete"], true, "{location}");
        assert!(location["remains_before_ms"].as_u64().is_some_and(|at| old_ms < at && at < now_ms), "{location}");
        // The expired bucket keeps all players, and the retained one loses the forgotten player.
        wait_for_count(&server, &format!("select sum(n) from {name}"), 2 * PLAYERS - 1);
        let verified = galoo(&server, &["rollup", "verify", "--game", "g", name]);
        assert_eq!((&verified["buckets"], &verified["skipped"]), (&json!(1), &json!(1)), "{verified}");
        assert_eq!(query(&server, &format!("verify rollup {name}"))[0][5].as_deref(), Some("1"));
        let (to, addr) = ((old_ms + 2 * DAY_MS).to_string(), server.grpc().to_string());
        let expired = support::galoo(&["rollup", "verify", "--game", "g", name, "--to", &to, "--addr", &addr]);
        assert_eq!(expired.status.code(), Some(3), "{expired:?}");
    }
    assert!(server.stop().success());
}
