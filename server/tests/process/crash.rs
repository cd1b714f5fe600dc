//! Kills the server or the importer with SIGKILL during an import.
//!
//! No acknowledged event is lost (P1, durable) or stored twice (P3, exactly once), and each shard's checksum is the
//! same before and after a crash (P5, replicas agree).

use std::{
    fs,
    path::Path,
    time::{Duration, Instant},
};

use serde_json::Value;

use crate::support::{self, Server, import, report};

/// Small chunks and segments, so that a short test uses every storage tier.
const CONFIG: &str =
    "[storage]\nseal_bytes = 65536\nsegment_bytes_min = 65536\nsegment_bytes_max = 262144\nlog_bytes = 4194304\n";
/// Not a multiple of 1,000, so the import's last run of lines is incomplete.
const LINES: u64 = 60_500;
/// The timeout of every wait. The import normally takes seconds.
const WAIT_MAX: Duration = Duration::from_secs(60);

/// Writes `lines` deterministic events of 500 players, with times out of order.
fn write_events(path: &Path, lines: u64) {
    let mut state = 42u64;
    let mut next = |n: u64| {
        state = state.wrapping_mul(6_364_136_223_846_793_005).wrapping_add(1_442_695_040_888_963_407);
        (state >> 33) % n
    };
    let mut text = String::new();
    for line in 0..lines {
        let (player, time) = (next(500), 1_700_000_000_000 + line * 10 - next(100_000));
        let kind = ["login", "move", "buy"][next(3) as usize];
        text.push_str(&format!(
            "{{\"player\":\"p{player}\",\"ts_ms\":{time},\"event\":\"{kind}\",\"gold\":{},\"x\":{}.5}}\n",
            next(1_000),
            next(200)
        ));
    }
    fs::write(path, text).expect("writes");
}

fn stored(addr: &str) -> u64 {
    let output = support::galoo(&["status", "--addr", addr, "--json"]);
    let status: Value = serde_json::from_slice(&output.stdout).unwrap_or_default();
    let shards = status["shards"].as_array().cloned().unwrap_or_default();
    shards.iter().filter_map(|shard| shard["events"].as_u64()).sum()
}

/// Waits until the server has stored at least `events` events.
fn wait_for(addr: &str, events: u64) {
    let since = Instant::now();
    while stored(addr) < events {
        assert!(since.elapsed() < WAIT_MAX, "{events} events never came");
    }
}

fn checksums(addr: &str) -> Vec<(Value, Value)> {
    let output = support::galoo(&["checksum", "--addr", addr, "--game", "g", "--json"]);
    assert!(output.status.success());
    let shards: Vec<Value> = serde_json::from_slice(&output.stdout).expect("checksums");
    shards.iter().map(|shard| (shard["shard"].clone(), shard["checksum"].clone())).collect()
}

fn counts(server: &Server) -> Vec<support::Row> {
    let sql =
        "select count(*), count(distinct player_id), sum(gold), sum(x), min(event_time), max(event_time) from events";
    support::psql(server.pg().port(), "g", sql).expect("answers")
}

#[test]
#[ignore = "full tier: slow"]
fn an_import_survives_the_death_of_either_side() {
    let dir = tempfile::tempdir().expect("directory");
    let (data, events, config) =
        (dir.path().join("data"), dir.path().join("events.ndjson"), dir.path().join("galoo.toml"));
    write_events(&events, LINES);
    fs::write(&config, CONFIG).expect("writes");
    let config = ["--config", config.to_str().expect("UTF-8")];
    let mut server = Server::start(&data, &config);
    let addr = server.grpc().to_string();

    // The server crashes twice during the import, which resumes automatically.
    let running = import(&addr, &events);
    for part in [4, 2] {
        wait_for(&addr, LINES / part);
        server.kill9();
        server = Server::start_at(&data, &addr, &config);
    }
    let first = report(running);
    assert_eq!(first["lines"], LINES);
    let after = counts(&server);
    assert_eq!(after[0][0].as_deref(), Some(LINES.to_string().as_str()), "{first}");

    // Computes the expected sum directly from the file.
    let text = fs::read_to_string(&events).expect("reads");
    let gold: u64 = text
        .lines()
        .map(|line| serde_json::from_str::<Value>(line).expect("JSON")["gold"].as_u64().expect("gold"))
        .sum();
    assert_eq!(after[0][2].as_deref(), Some(gold.to_string().as_str()));

    // Importing the file again stores nothing, even if the importer is killed and rerun.
    assert_eq!(report(import(&addr, &events))["events_stored"], 0);
    let mut killed = import(&addr, &events);
    killed.kill().expect("kills");
    killed.wait().expect("ends");
    assert_eq!(report(import(&addr, &events))["events_stored"], 0);

    // After lines are appended to the file, the import resumes in its last, incomplete run.
    let more = LINES + 1_234;
    write_events(&events, more);
    assert_eq!(report(import(&addr, &events))["events_stored"], 1_234);
    let before = (counts(&server), checksums(&addr));
    assert_eq!(before.0[0][0].as_deref(), Some(more.to_string().as_str()));

    // The content of all tiers is unchanged after a crash and after a clean stop.
    server.kill9();
    let server = Server::start_at(&data, &addr, &config);
    assert_eq!((counts(&server), checksums(&addr)), before);
    assert!(server.stop().success());

    // The node refuses to start with a log but no state, or with state but no log, and leaves the remaining data
    // intact.
    for (lost, words) in [
        ("log", "`log` is missing or belongs to another node"),
        ("data", "`data` is missing or belongs to another node"),
    ] {
        let moved = dir.path().join("elsewhere");
        fs::rename(data.join(lost), &moved).expect("moves");
        let mut command = support::binary().command(&["server", "--grpc", &addr, "--pg", "127.0.0.1:0"]);
        command.args(["--http", "127.0.0.1:0", "--data-dir"]).arg(&data).args(config);
        let refused = support::output(command, WAIT_MAX);
        let stderr = String::from_utf8_lossy(&refused.stderr);
        assert!(!refused.status.success() && stderr.contains(words), "{stderr}");
        fs::remove_dir_all(data.join(lost)).expect("removes what the refused start made");
        fs::rename(&moved, data.join(lost)).expect("moves back");
    }
    let server = Server::start_at(&data, &addr, &config);
    assert_eq!((counts(&server), checksums(&addr)), before);
}
