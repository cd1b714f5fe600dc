//! Invariants, history retention, player history and rollback, through the command line.

use std::time::{Duration, Instant};

use serde_json::{Value, json};

use crate::support::{self, Server};

/// The timeout for the node's background work.
const WAIT_MAX: Duration = Duration::from_secs(60);

/// Runs a command line whose arguments have no spaces. Returns its output, or its message if it is refused.
fn run(server: &Server, line: &str) -> Result<String, String> {
    let addr = server.grpc().to_string();
    let output = support::galoo(&line.split(' ').chain(["--addr", addr.as_str()]).collect::<Vec<_>>());
    match output.status.code() {
        Some(0) => Ok(String::from_utf8_lossy(&output.stdout).into_owned()),
        Some(3) => Err(String::from_utf8_lossy(&output.stderr).into_owned()),
        _ => panic!("{line}: {output:?}"),
    }
}

/// Runs a command that must succeed, and returns its JSON lines.
fn lines(server: &Server, line: &str) -> Vec<Value> {
    let output = run(server, &format!("{line} --json")).unwrap_or_else(|message| panic!("{line}: {message}"));
    output.lines().map(|line| serde_json::from_str(line).expect("JSON")).collect()
}

fn run_json(server: &Server, line: &str) -> Value {
    lines(server, line).remove(0)
}

fn assert_refused(server: &Server, line: &str, expected: &str) {
    let message = run(server, line).expect_err(line);
    assert!(message.contains(expected), "{line}: {message}");
}

/// Changes a cell of ann in `game`, and returns the time of the change in Unix milliseconds.
fn put(server: &Server, game: &str, change: &str) -> u64 {
    let time_ms =
        run_json(server, &format!("put --game {game} ann {change}"))["version"].as_u64().expect("a version") >> 16;
    // A read of this time closes it, so the next change has a later millisecond.
    let _may_be_collected = run(server, &format!("get --game {game} ann --as-of {time_ms}"));
    time_ms
}

/// Returns the given keys of each object.
fn project(objects: &[Value], keys: &[&str]) -> Value {
    objects.iter().map(|object| keys.iter().map(|key| object[*key].clone()).collect::<Value>()).collect()
}

fn state(server: &Server) -> Value {
    project(&lines(server, "get --game g ann"), &["qualifier", "value"])
}

fn started(dir: &tempfile::TempDir) -> Server {
    let server = Server::start(&dir.path().join("data"), &[]);
    run_json(&server, "game create g --shards 1");
    server
}

#[test]
fn invariants_are_enforced_on_every_shard_until_they_are_dropped() {
    let dir = tempfile::tempdir().expect("directory");
    let server = started(&dir);
    run_json(&server, "put --game g ann wallet:gold 100");
    run_json(&server, "put --game g ann stats:old -1");
    assert_refused(&server, "invariant set g range --cell stats --floor 0 --ceiling 10", "stats:old");
    run_json(&server, "put --game g ann stats:old 0");
    run_json(&server, "invariant set g range --cell stats --floor 0 --ceiling 10");
    run_json(&server, "invariant set g gold --cell wallet:gold --conserved");
    assert_refused(&server, "invariant set g empty --cell stats --floor 1 --ceiling 0", "1 to 0");
    assert_refused(&server, "invariant list unknown", "does not exist");
    let listed = run_json(&server, "invariant list g");
    let listed = project(listed.as_array().expect("a list"), &["name", "qualifier", "ceiling", "conserved"]);
    assert_eq!(listed, json!([["gold", "gold", null, true], ["range", null, 10, false]]));

    // The split moves ann to the child.
    run(&server, "shard split s2 --player ann").expect("splits");
    for player in ["ann", "bob", "cy", "dee"] {
        assert_refused(&server, &format!("put --game g {player} stats:level -1"), "floor 0");
        assert_refused(&server, &format!("put --game g {player} stats:level 11"), "ceiling 10");
        assert_refused(&server, &format!("put --game g {player} wallet:gold --increment 1"), "invariant \"gold\"");
    }
    run_json(&server, "put --game g ann stats:level 10");

    run_json(&server, "invariant drop g range");
    assert_refused(&server, "invariant drop g range", "no invariant");
    run_json(&server, "put --game g ann stats:level 11");
    assert_refused(&server, "put --game g ann wallet:gold 0", "invariant \"gold\"");
    run_json(&server, "invariant drop g gold");
    run_json(&server, "put --game g ann wallet:gold 0");
    assert_eq!(run_json(&server, "invariant list g"), json!([]));
}

#[test]
fn a_rollback_is_previewed_recorded_and_applied_once() {
    let dir = tempfile::tempdir().expect("directory");
    let server = started(&dir);
    put(&server, "g", "wallet:gold 100");
    let to = put(&server, "g", "bag:boost 2 --ttl 1h");
    put(&server, "g", "wallet:gold 5");
    put(&server, "g", "bag:boost --delete");
    put(&server, "g", "bag:junk 1");
    let history = lines(&server, "player history g ann");
    let keys = ["qualifier", "change", "old", "new"];
    let expected = json!([
        ["gold", "put", null, 100],
        ["boost", "put", null, 2],
        ["gold", "put", 100, 5],
        ["boost", "delete", 2, null],
        ["junk", "put", null, 1]
    ]);
    assert_eq!(project(&history[1..], &keys), expected);
    assert_eq!(history[0]["limited_by"], "retention");
    let filtered = lines(&server, &format!("player history g ann --family bag --from {} --limit 1", to + 1));
    assert_eq!(filtered[1..], history[4..5]);

    run_json(&server, "invariant set g gold --cell wallet:gold --conserved");
    let (rollback, before) = (format!("player rollback g ann --to {to}"), state(&server));
    let preview = run_json(&server, &format!("{rollback} --dry-run"));
    let differences = |result: &Value| project(result["changes"].as_array().expect("changes"), &keys);
    let expected = json!([["boost", "put", null, 2], ["junk", "delete", 1, null], ["gold", "put", 5, 100]]);
    assert_eq!(differences(&preview), expected);
    assert!(preview["violations"][0].as_str().is_some_and(|text| text.contains("+95")), "{preview}");
    assert_refused(&server, &rollback, "invariant \"gold\"");
    assert_refused(&server, &rollback, "--source-and-sink");
    assert_eq!(run_json(&server, &format!("{rollback} --dry-run --family bag"))["violations"], json!([]));
    assert_eq!(state(&server), before);

    let keyed = format!("{rollback} --source-and-sink --reason scam --idempotency-key ticket-7");
    let applied = run_json(&server, &keyed);
    assert_eq!(differences(&applied), expected);
    assert_eq!(state(&server), json!([["boost", 2], ["gold", 100]]));
    let expiry = |cell: &Value| cell["expires_ms"].as_u64().expect("an expiry time");
    assert!(expiry(&run_json(&server, "get --game g ann bag:boost")).abs_diff(expiry(&history[2])) < 60_000);
    // Within one version, the history lists removals first.
    let recorded = json!([expected[1], expected[0], expected[2]]);
    assert_eq!(project(&lines(&server, "player history g ann")[6..], &keys), recorded);

    put(&server, "g", "bag:later 1");
    let repeated = run_json(&server, &keyed);
    assert_eq!((&repeated["duplicate"], &repeated["version"]), (&json!(true), &applied["version"]));
    assert_eq!(differences(&repeated), expected);
    assert_refused(&server, &format!("{keyed} --family bag"), "different rollback");
    assert_eq!(state(&server), json!([["boost", 2], ["later", 1], ["gold", 100]]));
    let events: Vec<_> =
        lines(&server, "scan --game g --player ann").iter().map(|event| event["properties"].clone()).collect();
    let recorded = project(&events, &["rollback_to_ms", "rollback_reason", "rollback_cells"]);
    assert_eq!(recorded, json!([[to, "scam", ["bag:boost", "bag:junk", "wallet:gold"]]]));

    assert_refused(&server, &format!("player rollback g ann --to {}", to + 86_400_000), "in the future");
    run_json(&server, "forget --game g ann");
    assert_refused(&server, &rollback, "erased");
}

#[test]
fn a_rollback_restores_leaderboard_entries() {
    let dir = tempfile::tempdir().expect("directory");
    let server = started(&dir);
    let score = |board: &str| run_json(&server, &format!("leaderboard top g {board}"))["entries"][0]["score"].clone();
    for mode in ["sum", "latest", "best"] {
        run(&server, &format!("leaderboard create g {mode} --cell stats:xp --mode {mode}")).expect("creates");
    }
    let to = put(&server, "g", "stats:xp --increment 10");
    put(&server, "g", "stats:xp --increment 1000");
    run(&server, &format!("player rollback g ann --to {to}")).expect("rolls back");
    assert_eq!(state(&server), json!([["xp", 10]]));
    assert_eq!(["sum", "latest", "best"].map(score), [json!(10), json!(10), json!(10)]);

    put(&server, "g", "stats:xp --delete");
    run(&server, &format!("player rollback g ann --to {to}")).expect("rolls back");
    assert_eq!(score("best"), json!(10));
}

#[test]
fn history_retention_is_set_per_game() {
    let dir = tempfile::tempdir().expect("directory");
    let config = dir.path().join("galoo.toml");
    std::fs::write(&config, "[storage]\nhistory_ms = 1000\n").expect("writes");
    let server = Server::start(&dir.path().join("data"), &["--config", config.to_str().expect("UTF-8")]);
    run_json(&server, "game create long --shards 1");
    run_json(&server, "game create short --shards 1");
    assert_refused(&server, "game alter long --history-retention 500ms", "at least 1000");
    run_json(&server, "game alter long --history-retention 30d");
    let games = project(run_json(&server, "game list").as_array().expect("a list"), &["history_retention_ms"]);
    assert_eq!(games, json!([[2_592_000_000_u64], [null]]));

    let [long, short] = ["long", "short"].map(|game| {
        let first = put(&server, game, "s:n 1");
        put(&server, game, "s:n 2");
        format!("player rollback {game} ann --to {first} --dry-run")
    });
    let wait_for_collection = |rollback: &str| {
        let since = Instant::now();
        while run(&server, rollback).is_ok() {
            assert!(since.elapsed() < WAIT_MAX, "the history is not collected: {rollback}");
            std::thread::sleep(Duration::from_millis(100));
        }
        assert_refused(&server, rollback, "the history is retained from");
    };
    wait_for_collection(&short);
    assert_eq!(run_json(&server, &long)["cells_changed"], 1);
    run_json(&server, "game alter long --history-retention default");
    wait_for_collection(&long);
}
