//! Player export and erasure on a single node.

use std::time::{Duration, Instant};

use galoo_client::Client;
use galoo_proto::{
    data::{AppendRequest, ScanGameRequest},
    value::Event,
};
use serde_json::{Value, json};

use crate::support::{self, Server};

/// The timeout for the node's background work.
const WAIT_MAX: Duration = Duration::from_secs(60);

/// Runs a command that must succeed and returns the lines that it prints.
fn printed(server: &Server, arguments: &[&str]) -> Vec<String> {
    let output = support::galoo(&[arguments, &["--game", "g", "--addr", &server.grpc().to_string()]].concat());
    assert!(output.status.success(), "{arguments:?}: {}", String::from_utf8_lossy(&output.stderr));
    String::from_utf8(output.stdout).expect("UTF-8").lines().map(str::to_owned).collect()
}

fn json(server: &Server, arguments: &[&str]) -> Value {
    serde_json::from_str(&printed(server, &[arguments, &["--json"]].concat()).concat()).expect("JSON")
}

/// An export includes the player's rollup rows, with unmaterialized events. The erasure receipt counts the same data as
/// the export.
#[test]
fn rollup_rows_of_a_player_are_exported_and_erased() {
    support::bare_because("it lists the player's rows in all rollups");
    let dir = tempfile::tempdir().expect("directory");
    let server = Server::start(&dir.path().join("data"), &[]);
    let created = support::galoo(&["game", "create", "g", "--shards", "2", "--addr", &server.grpc().to_string()]);
    assert!(created.status.success(), "{created:?}");
    let rollup = |name: &str, group: &str, options: &str| {
        let select = format!(
            "select time_bucket('1 day', event_time) as day, {group}, count(*) as n, max(event_time) as latest \
             from events group by 1, 2"
        );
        printed(&server, &["sql", "-c", &format!("create rollup {name} as {select} with ({options})")]);
    };
    rollup("by_player", "player_id", "tiers = '1 day, 7 days'");
    rollup("by_type", "event_type", "max_groups = 1");
    let append = |player: &str, event_type: &str, time: &str| {
        printed(&server, &["append", player, event_type, "--time", time]);
    };
    printed(&server, &["put", "ann", "bag:gold", "5"]);
    append("ann", "login", "1000");
    append("ann", "login", "2000");
    append("ann", "logout", "3000");
    printed(&server, &["compact"]);
    append("ann", "login", "90000000");
    append("bob", "login", "4000");
    let exported = printed(&server, &["export", "ann"]);
    let rows: Vec<_> = exported.iter().filter(|line| line.starts_with(r#"{"rollup_row":"#)).collect();
    let expected = [
        r#"{"rollup_row":{"table":"by_player","columns":{"day":0,"player_id":"ann","n":3,"latest":3000}}}"#,
        r#"{"rollup_row":{"table":"by_player","columns":{"day":86400000,"player_id":"ann","n":1,"latest":90000000}}}"#,
        r#"{"rollup_row":{"table":"by_player_7d","columns":{"day":-259200000,"player_id":"ann","n":4,"latest":90000000}}}"#,
    ];
    assert_eq!(rows, expected);
    assert_eq!(exported.len(), 1 + 4 + expected.len(), "{exported:?}");

    // `by_type` keeps one group per day. All other events go to the overflow group.
    let since = Instant::now();
    let rollups = loop {
        let listed = json(&server, &["rollup", "list"])["rollups"].clone();
        if listed.as_array().expect("rollups").iter().all(|status| status["covered"].as_u64() >= Some(3)) {
            break listed;
        }
        assert!(since.elapsed() < WAIT_MAX, "never covered: {listed}");
        std::thread::sleep(Duration::from_millis(100));
    };
    assert!(rollups[0]["other"].is_null(), "{rollups}");
    let other = rollups[1]["other"].as_u64().expect("a number");
    assert!([1, 2].contains(&other), "{rollups}");
    let metric = format!("galoo_rollup_other_events_total{{game=\"g\",rollup=\"by_type\"}} {other}\n");
    // The metric is updated just after the commit that `rollup list` reflects.
    while !support::get(server.http(), "/metrics").contains(&metric) {
        assert!(since.elapsed() < WAIT_MAX, "never: {metric}");
    }

    let receipt = json(&server, &["forget", "ann"]);
    let locations = receipt["places"].as_array().expect("places");
    let counts: Vec<_> =
        locations.iter().map(|location| (location["place"].as_str(), location["count"].as_u64())).collect();
    let expected = [
        ("state", Some(1)),
        ("events", Some(4)),
        ("rollup by_player", Some(3)),
        ("rollup by_type", None),
        ("column names", None),
        ("late events", None),
        ("event ids", None),
        ("answers", None),
        ("slow queries", None),
        ("log", None),
    ];
    assert_eq!(counts, expected.map(|(location, count)| (Some(location), count)));
    assert!(printed(&server, &["export", "ann"]).is_empty());
    assert_eq!(printed(&server, &["export", "bob"]).len(), 3, "an event and two rows");
    assert!(server.stop().success());
}

#[test]
fn an_export_has_everything_that_an_erasure_removes() {
    support::bare_because("it lists all data of the player");
    let dir = tempfile::tempdir().expect("directory");
    let server = Server::start(&dir.path().join("data"), &[]);
    let created = support::galoo(&["game", "create", "g", "--shards", "4", "--addr", &server.grpc().to_string()]);
    assert!(created.status.success(), "{created:?}");
    printed(&server, &["family", "track", "bag", "--retention", "7d"]);
    printed(&server, &["put", "ann", "bag:gold", "5"]);
    printed(&server, &["append", "device", "login", "--time", "1000"]);
    printed(&server, &["alias", "device", "ann"]);
    for statement in [
        "create table scores (who text, churn numeric, at timestamptz, tags text[]) with (player_column = 'who')",
        "insert into scores values ('ann', 0.25, '2026-01-02 03:04:05Z', array['a', 'b']), ('ann', 9, null, null), \
         ('device', null, null, null), ('bob', 1, null, null)",
        "delete from scores where churn = 9",
        "create event type purchase (price bigint min 0)",
        "alter ingest set (on_violation = quarantine)",
    ] {
        printed(&server, &["sql", "-c", statement]);
    }
    let address = server.grpc().to_string();
    support::galoo(&[
        "append",
        "ann",
        "purchase",
        "--properties",
        r#"{"price":-1}"#,
        "--game",
        "g",
        "--addr",
        &address,
    ]);

    let export = |id| -> Vec<Value> {
        printed(&server, &["export", id]).iter().map(|line| serde_json::from_str(line).expect("JSON")).collect()
    };
    let exported = export("ann");
    let kinds: Vec<_> = exported.iter().flat_map(|line| line.as_object().expect("an object").keys()).collect();
    assert_eq!(
        kinds,
        ["cell", "identity", "table_row", "change", "quarantined_event", "event", "identity", "table_row"]
    );
    assert_eq!(exported[1]["identity"], json!({"player_id": "ann", "alias_of": null, "aliases": ["device"]}));
    let columns = json!({"who": "ann", "churn": 0.25, "at": "2026-01-02T03:04:05+00:00", "tags": ["a", "b"]});
    assert_eq!(exported[2]["table_row"], json!({"table": "scores", "columns": columns}));
    assert_eq!((&exported[3]["change"]["change"], &exported[3]["change"]["new"]), (&json!("put"), &json!(5)));
    assert_eq!(exported[4]["quarantined_event"]["properties"], json!({"price": -1}));
    assert_eq!(export("device"), [&exported[6..], &exported[..6]].concat());

    printed(&server, &["forget", "ann"]);
    assert_eq!([export("ann").len(), export("device").len(), export("bob").len()], [0, 0, 1]);
    assert!(server.stop().success());
}

#[test]
fn an_export_has_past_values_and_numbers_that_json_lacks() {
    let dir = tempfile::tempdir().expect("directory");
    let server = Server::start(&dir.path().join("data"), &[]);
    let created = support::galoo(&["game", "create", "g", "--addr", &server.grpc().to_string()]);
    assert!(created.status.success(), "{created:?}");
    for change in ["old@example.com", "new@example.com", "--delete"] {
        printed(&server, &["put", "ann", "account:email", change]);
    }
    let put = r#"{"mutations":[{"op":"put","family":"stats","qualifier":"ratio","value":{"$float":"NaN"}}]}"#;
    let response = support::post(server.http(), "/v1/games/g/players/ann/mutate", put);
    assert!(response.starts_with("HTTP/1.1 200"), "{response}");

    let lines = printed(&server, &["export", "ann"]);
    let lines: Vec<Value> = lines.iter().map(|line| serde_json::from_str(line).expect("JSON")).collect();
    let values = |kind: &str| lines.iter().filter_map(|line| line[kind].get("value").cloned()).collect::<Vec<_>>();
    assert_eq!(values("past_value"), ["old@example.com", "new@example.com"]);
    assert_eq!(values("cell"), [json!({"$float": "NaN"})]);
    assert!(server.stop().success());
}

#[test]
fn the_receipt_names_the_tables_and_rollups_that_keep_the_player() {
    let dir = tempfile::tempdir().expect("directory");
    let server = Server::start(&dir.path().join("data"), &[]);
    let created = support::galoo(&["game", "create", "g", "--addr", &server.grpc().to_string()]);
    assert!(created.status.success(), "{created:?}");
    printed(&server, &["append", "ann", "login", "--properties", r#"{"nick":"Ann","level":3}"#]);
    let rollup = |name: &str, columns: &str| {
        format!(
            "create rollup {name} as select time_bucket('1 day', event_time) as day, {columns} from events \
             group by 1, 2 with (erasure = 'keep')"
        )
    };
    for statement in [
        "create table contacts (player_id text primary key, email text)",
        "create table unused (player_id text primary key)",
        "insert into contacts values ('ann', 'ann@example.com')",
        "create table items as select 'sword' as name",
        &rollup("nicks", "nick, count(*) as n"),
        &rollup("firsts", "event_type, first_value(nick order by event_time, seq) as nick"),
        &rollup("levels", "level, count(*) as n"),
    ] {
        printed(&server, &["sql", "-c", statement]);
    }
    let receipt = json(&server, &["forget", "ann"]);
    let incomplete = receipt["places"].as_array().expect("places").iter().filter(|entry| entry["incomplete"] == true);
    let mut names: Vec<_> = incomplete.filter_map(|entry| entry["place"].as_str()).collect();
    names.sort_unstable();
    assert_eq!(names, ["rollup firsts", "rollup nicks", "table contacts"], "{receipt}");
    assert!(server.stop().success());
}

/// An open read snapshot pins the erased data across compactions, so the erasure must stay pending until the reader
/// finishes.
#[test]
#[ignore = "full tier: slow"]
fn an_erasure_stays_pending_while_an_older_snapshot_is_open() {
    /// Longer than the interval at which a node checks for completed erasures.
    const CHECK_WAIT: Duration = Duration::from_secs(12);
    let dir = tempfile::tempdir().expect("directory");
    let server = Server::start(&dir.path().join("data"), &[]);
    let address = server.grpc().to_string();
    let created = support::galoo(&["game", "create", "g", "--shards", "1", "--addr", &address]);
    assert!(created.status.success(), "{created:?}");
    printed(&server, &["put", "ann", "bag:gold", "5"]);
    let runtime = tokio::runtime::Runtime::new().expect("runtime");
    // Stores more data than the transport buffers, so that the unread scan keeps its snapshot open.
    let reader = runtime.block_on(async {
        let client = Client::connect(&address).await.expect("connects");
        let large = || Event {
            player_id: "bob".to_owned(),
            event_time_ms: 1,
            event_type: "note".to_owned(),
            properties: format!(r#"{{"text":"{}"}}"#, "x".repeat(1_000_000)),
            ..Default::default()
        };
        for _ in 0..10 {
            let request =
                AppendRequest { game: "g".to_owned(), producer: None, events: vec![large(), large(), large()] };
            client.append(request).await.expect("is stored");
        }
        client.scan_game(ScanGameRequest { game: "g".to_owned(), ..Default::default() }).await.expect("begins")
    });
    printed(&server, &["forget", "ann"]);
    // The erasure cannot complete while chunks exist that might contain the player's events.
    printed(&server, &["compact"]);
    let is_pending = || json(&server, &["forget", "--pending"]).as_array().is_some_and(|players| !players.is_empty());
    let since = Instant::now();
    while since.elapsed() < CHECK_WAIT {
        assert!(is_pending(), "the reader sees the player's state");
    }
    runtime.block_on(async { drop(reader) });
    while is_pending() {
        assert!(since.elapsed() < WAIT_MAX, "never clean");
    }
    assert!(server.stop().success());
}
