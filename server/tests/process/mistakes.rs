//! Destructive commands say what they delete, and a protected game refuses them.
//! Other mistakes get a message with the next step.

use std::time::{Duration, Instant};

use serde_json::Value;
use tokio::process::Command;

use crate::support::{self, Server};

struct Node(Server, #[expect(dead_code, reason = "it is removed when dropped")] tempfile::TempDir);

impl Node {
    fn start() -> Self {
        let dir = tempfile::tempdir().expect("directory");
        Self(Server::start(&dir.path().join("data"), &[]), dir)
    }

    /// Runs a command, which must exit with `code`. Returns its JSON output and its standard error.
    fn run(&self, line: &str, code: i32) -> (Value, String) {
        let line = format!("{line} --json --addr {}", self.0.grpc());
        let output = support::galoo(&line.split(' ').collect::<Vec<_>>());
        assert_eq!(output.status.code(), Some(code), "{line}: {output:?}");
        (serde_json::from_slice(&output.stdout).unwrap_or_default(), String::from_utf8_lossy(&output.stderr).into())
    }

    fn assert_reports(&self, line: &str, code: i32, words: &str) -> Value {
        let (json, stderr) = self.run(line, code);
        assert!(stderr.contains(words), "{line}: {stderr}");
        json
    }

    /// Creates a game with one event of 2020.
    fn create_game(&self, game: &str) {
        self.run(&format!("game create {game} --shards 1"), 0);
        let event = r#"{"player_id":"ann","event_type":"e","event_time_ms":1600000000000}"#;
        assert!(support::post(self.0.http(), &format!("/v1/games/{game}/events"), event).starts_with("HTTP/1.1 200"));
    }

    fn events(&self, game: &str) -> String {
        support::psql(self.0.pg().port(), game, "SELECT count(*) FROM events").expect("counts")[0][0]
            .clone()
            .expect("a count")
    }

    fn wait_until_empty(&self, game: &str) {
        let began = Instant::now();
        while self.events(game) != "0" {
            assert!(began.elapsed() < Duration::from_secs(120), "the events of {game} never expire");
            std::thread::sleep(Duration::from_millis(200));
        }
    }
}

#[test]
fn a_retention_that_may_have_meant_months_deletes_nothing() {
    let node = Node::start();
    ["doubtful", "minutes"].into_iter().for_each(|game| node.create_game(game));
    node.assert_reports("game alter doubtful --retention 6m", 2, "minutes or months");

    // The same worker expires these games, which shows that it has passed the first.
    node.assert_reports("game alter minutes --retention 6min", 0, "deletes the 1 events of game minutes");
    node.wait_until_empty("minutes");
    assert_eq!(node.events("doubtful"), "1");

    let (_, stderr) = node.run("game alter minutes --retention 5min", 0);
    assert_eq!(stderr, "", "nothing old would be deleted");
}

#[test]
fn a_protected_game_refuses_a_drop_and_other_commands_state_their_loss() {
    let node = Node::start();
    node.create_game("g");
    assert_eq!(node.run("game alter g --protected true", 0).0["protected"], true);
    for line in [
        "game drop g",
        "game alter g --retention 6min",
        "game alter g --retention 9d",
        "game alter g --history-retention 1s",
    ] {
        node.assert_reports(line, 3, "is protected");
    }
    node.assert_reports("game alter g --leader-zone mars", 3, "no node is in zone \"mars\"");

    node.run("family set --game g bag --versions 3 --track 1d", 0);
    for line in
        ["family alter --game g bag --ttl 30d", "family set --game g bag --track 1h", "family drop --game g bag"]
    {
        node.assert_reports(line, 3, "is protected");
    }
    node.run("game alter g --protected false", 0);
    let (family, stderr) = node.run("family alter --game g bag --ttl 30d", 0);
    assert!(family["versions"] == 3 && family["changes_retention_ms"] == 86_400_000 && stderr.is_empty(), "{family}");
    node.assert_reports("family alter --game g absent --ttl 30d", 3, "is not declared");
    let (family, _) = node.run("family set --game g bag --ttl 7d", 0);
    assert!(family["versions"] == 3 && family["changes_retention_ms"] == 86_400_000, "{family}");

    for cell in ["bag:gold", "bag:gems"] {
        node.run(&format!("put --game g ann {cell} 1"), 0);
    }
    node.run("put --game g ann --delete --row", 0);

    // At a terminal, an interrupt during the countdown of a large loss cancels the command.
    let events = format!("[{}]", [r#"{"player_id":"bob","event_type":"e"}"#; 999].join(","));
    assert!(support::post(node.0.http(), "/v1/games/g/events", &events).starts_with("HTTP/1.1 200"));
    node.run("put --game g ann bag:gold 1", 0);
    let script = "import os, pty, sys\n\
                  pid, terminal = pty.fork()\n\
                  if pid == 0: os.execv(sys.argv[1], sys.argv[1:])\n\
                  seen = b''\n\
                  while b'Ctrl-C' not in seen: seen += os.read(terminal, 1024)\n\
                  os.write(terminal, b'\\x03'); os.waitpid(pid, 0)";
    let mut command = Command::new("python3");
    command.args(["-c", script, env!("CARGO_BIN_EXE_galoo"), "game", "drop", "g", "--addr"]);
    command.arg(node.0.grpc().to_string());
    assert!(support::output(command, Duration::from_secs(60)).status.success());
    assert!(support::get(node.0.http(), "/v1/games/g/players/ann").contains("gold"));

    node.assert_reports("game drop g", 0, "permanently deletes game g, with 1000 events");
}

#[test]
fn a_mistake_in_a_time_an_address_or_a_name_gets_a_next_step() {
    let node = Node::start();
    node.run("game create g --shards 1", 0);
    node.assert_reports(
        "append --game g ann e --time 1767225600",
        2,
        "for 2026-01-01 00:00:00.000, pass 1767225600000",
    );
    let (_, stderr) = node.run(r#"append --game g bob e --time 2026-01-01 --properties {"itemName":1}"#, 0);
    assert_eq!(stderr, "");
    let (event, _) = node.run("scan --game g --from 2026-01-01 --to 2026-01-02", 0);
    assert_eq!(event["event_time_ms"], 1_767_225_600_000_i64);
    node.assert_reports("scan --game g --from 2026-01-01 --to 2026-01-01", 3, "the time range is empty");
    node.assert_reports("get --game g ann --as-of yesterday", 2, "expected 2026-03-01T12:00:00+01:00");

    let grpc = node.0.grpc().to_string();
    let http = node.0.http().to_string();
    let pg = node.0.pg().to_string();
    let sql = |statement| vec!["sql", "--addr", &grpc, "--game", "g", "-c", statement];
    let url = format!("http://{grpc}");
    for (arguments, words) in [
        (vec!["status", "--addr", &http], "use the node's gRPC port"),
        (vec!["status", "--addr", &pg], "use the node's gRPC port"),
        (vec!["status", "--addr", &url], "without a scheme"),
        ([sql("SELECT 1"), vec!["--pg-addr", &http]].concat(), "must be the node's Postgres port"),
        (sql("SELECT itemName FROM events"), "in double quotes"),
        (sql("SELECT * FROM sessions"), "CREATE GAME METRICS"),
    ] {
        let output = support::galoo(&arguments);
        let stderr = String::from_utf8_lossy(&output.stderr);
        assert!(!output.status.success() && stderr.contains(words), "{arguments:?}: {stderr}");
    }
}

/// A command line, its exit code, and a part of its standard error. `DIR` is a directory with the empty file `empty`.
const MISTAKES: &[(&str, i32, &str)] = &[
    // Usage
    ("game create x --shards many", 2, "expected a whole number"),
    ("game limit g 10k", 2, "expected a whole number"),
    ("bench get --seconds soon", 2, "or a number of seconds"),
    ("append g ann login", 2, "Example: galoo append --game"),
    ("get g ann", 2, "Example: galoo get --game"),
    ("game delete g", 2, "Commands: create, "),
    // Names
    ("game drop absent", 3, "`galoo game list`"),
    ("sql --game absent -c SELECT", 3, "`galoo game list`"),
    ("game create g", 3, "`galoo game alter`"),
    ("game create MyGame", 3, "as in my_game"),
    ("family drop --game g absent", 3, "`galoo family list`"),
    ("entity-kind drop g absent", 3, "`galoo entity-kind list`"),
    ("index drop g absent", 3, "`galoo index list`"),
    ("invariant drop g absent", 3, "`galoo invariant list`"),
    ("property drop --game g absent", 3, "`galoo property list`"),
    ("leaderboard top g absent", 3, "`galoo leaderboard list`"),
    ("rollup verify --game g absent", 3, "`galoo rollup list`"),
    ("topic drop absent", 3, "`galoo topic list`"),
    ("source pause absent --game g", 3, "`galoo source list`"),
    ("sink pause absent --game g", 3, "`galoo sink list`"),
    ("alert pause absent --game g", 3, "`galoo alert list`"),
    ("schedule pause absent --game g", 3, "`galoo schedule list`"),
    ("job wait --game g absent", 3, "`galoo job list`"),
    ("user drop absent", 3, "`galoo user list`"),
    ("key disable g absent", 3, "`galoo key list GAME`"),
    ("node drain n9", 3, "`galoo node list`"),
    ("shard split s99", 3, "`galoo shard list`"),
    ("tail --game g --after s99:1 --until-now", 3, "`galoo shard list`"),
    // Values
    ("cluster init", 3, "a single node is ready"),
    ("append --game g ann e --properties level=3", 3, "write them as in"),
    ("token issue g ann --ttl 7d", 3, "pass at most 1d"),
    ("node add n2", 3, "the port is missing"),
    ("sql --game g -c SELECT --pg-addr http://127.0.0.1:0", 4, "without a scheme"),
    ("sql --game g -c daily.sql", 3, "pass it on standard input"),
    // Files
    ("import --game g DIR/absent.csv", 3, "No such file or directory; check the path"),
    ("report DIR --game g", 1, "Is a directory; name a file"),
    ("status --certs-dir DIR/empty", 3, "name a directory"),
    ("status --ca-cert DIR/empty", 3, "pass the ca.crt"),
    ("backup list --from DIR/absent", 3, "`galoo backup status`"),
    ("debug bundle --out DIR/absent/bundle.tar.gz", 1, "No such file or directory; check the path"),
    // Probably not meant
    ("append --game g ann e --time 20260101", 2, "for a date, pass 2026-01-01"),
    ("append --game g ann {}", 2, "properties need --properties"),
    ("family set --game g bag:gold", 2, "its family is \"bag\""),
    ("token issue g ann --read bag,mail", 2, "is a list"),
    ("invariant set g gold --cell bag.gold --floor 0", 2, "write bag:gold"),
    ("get --game g ann bag.gold", 3, "write bag:gold"),
    ("put --game g ann save:slot {level:3}", 3, "not valid JSON"),
    ("put --game g ann save:old 1 --expires-at 2020-01-01T00:00:00Z", 3, "is in the past"),
    ("scan --game g --where level==3", 2, "is ambiguous"),
    ("scan --game g --type login,logout", 2, "is a list"),
    ("shard list --game absent", 3, "has no shards"),
    // Harmless
    ("export --game g Ann", 0, "no data about this player"),
    ("report DIR/empty --game g", 0, "has no query"),
    ("node add 7400 --dry-run", 0, "the host is missing"),
];

#[test]
fn a_beginners_mistake_gets_a_next_step_instead_of_a_raw_error() {
    let node = Node::start();
    node.run("game create g --shards 1", 0);
    let dir = tempfile::tempdir().expect("directory");
    std::fs::write(dir.path().join("empty"), "").expect("writes");

    for &(line, code, words) in MISTAKES {
        let (_, stderr) = node.run(&line.replace("DIR", dir.path().to_str().expect("UTF-8")), code);
        let is_raw = ["os error", "invalid digit", "at path"].iter().any(|raw| stderr.contains(*raw));
        assert!(stderr.contains(words) && !is_raw, "{line}: {stderr}");
    }

    let grpc = node.0.grpc().to_string();
    let sql = |statement| vec!["sql", "--addr", &grpc, "--game", "g", "-c", statement];
    for (arguments, words) in [
        (sql("SELECT * FROM event"), "SHOW TABLES"),
        (sql("SELECT * FROM events WHERE event_type = \"login\""), "single quotes"),
        (sql("SELECT * FROM events WHERE event_time > 1767225600"), "write a time in quotes"),
        (vec!["server", "--grpc", "localhost:0"], "expected IP:PORT"),
    ] {
        let output = support::galoo(&arguments);
        let stderr = String::from_utf8_lossy(&output.stderr);
        assert!(!output.status.success() && stderr.contains(words), "{arguments:?}: {stderr}");
    }
}
