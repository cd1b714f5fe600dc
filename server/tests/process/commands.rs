//! The CLI as shells and scripts use it: closed output pipes, SQL on standard input and `--json` output.

use std::{
    collections::BTreeMap,
    fs,
    io::{PipeWriter, Write},
    path::{Path, PathBuf},
    process::{Command, Output, Stdio},
};

use galoo_harness::Process;

use crate::support::{self, Server};

fn galoo(server: &Server, arguments: &[&str]) -> Command {
    let mut command = Command::new(env!("CARGO_BIN_EXE_galoo"));
    command.args(arguments).args(["--addr", &server.grpc().to_string()]).stdin(Stdio::null());
    command
}

/// Returns the write end of a pipe whose read end is closed.
fn unread() -> PipeWriter {
    let (_, writer) = std::io::pipe().expect("a pipe");
    writer
}

/// Starts a server with a game `g` that has an event and a cell.
fn served(dir: &tempfile::TempDir) -> Server {
    let server = Server::start(&dir.path().join("data"), &[]);
    for arguments in [
        ["game", "create", "g", "--shards", "1"].as_slice(),
        &["append", "--game", "g", "ann", "login"],
        &["put", "--game", "g", "ann", "s:n", "1"],
    ] {
        let output = galoo(&server, arguments).output().expect("runs");
        assert!(output.status.success(), "{arguments:?}: {}", String::from_utf8_lossy(&output.stderr));
    }
    server
}

#[test]
fn a_command_exits_quietly_on_a_broken_pipe() {
    let dir = tempfile::tempdir().expect("directory");
    let server = served(&dir);
    for arguments in [
        ["status"].as_slice(),
        &["status", "--json"],
        &["game", "list"],
        &["game", "list", "--json"],
        &["game", "create", "h"],
        &["game", "drop", "h"],
        &["checksum", "--game", "g"],
        &["checksum", "--game", "g", "--json"],
        &["append", "--game", "g", "ann", "login"],
        &["get", "--game", "g", "ann"],
        &["get", "--game", "g", "ann", "--json"],
        &["put", "--game", "g", "ann", "s:n", "-5"],
        &["scan", "--game", "g"],
        &["tail", "--game", "g", "--from-start"],
        &["sql", "--game", "g", "-c", "select 1"],
        &["sql", "--game", "g", "-c", "select 1", "--json"],
        &["bench", "get", "--game", "g", "--players", "1", "--seconds", "0.1", "--warm-up-seconds", "0"],
    ] {
        let output = galoo(&server, arguments).stdout(unread()).output().expect("runs");
        let stderr = String::from_utf8_lossy(&output.stderr);
        assert_eq!((output.status.code(), stderr.as_ref()), (Some(0), ""), "{arguments:?}");
    }
    // The exit code is preserved even if the error message cannot be written.
    let refused = galoo(&server, &["game", "drop", "none"]).stdout(unread()).stderr(unread()).status().expect("runs");
    assert_eq!(refused.code(), Some(3));
    assert!(server.stop().success());
}

/// Runs `galoo sql` with a script on its standard input.
fn script(server: &Server, arguments: &[&str], text: &str) -> (Option<i32>, String, String) {
    let mut command = galoo(server, &[&["sql", "--game", "g"], arguments].concat());
    command.stdin(Stdio::piped()).stdout(Stdio::piped()).stderr(Stdio::piped());
    let mut child = command.spawn().expect("starts");
    child.stdin.take().expect("an input").write_all(text.as_bytes()).expect("reads");
    let Output { status, stdout, stderr } = child.wait_with_output().expect("ends");
    (status.code(), String::from_utf8(stdout).expect("UTF-8"), String::from_utf8(stderr).expect("UTF-8"))
}

#[test]
fn a_script_runs_to_its_end_or_to_its_first_error() {
    let dir = tempfile::tempdir().expect("directory");
    let server = served(&dir);
    let (code, printed, stderr) = script(&server, &[], "select 40 + 1 as a;\nselect 40\n + 2 as b");
    assert_eq!(code, Some(0), "{stderr}");
    assert!(printed.contains("41") && printed.contains("42"), "{printed}");
    for between in [";\n", "; "] {
        let text = ["select 11 as a", "select nothing", "select 33 as c"].join(between);
        let (code, printed, stderr) = script(&server, &[], &text);
        assert_eq!(code, Some(3), "{printed}{stderr}");
        assert!(printed.contains("11") && !printed.contains("33") && stderr.contains("42703"), "{printed}{stderr}");
    }
    assert_eq!(script(&server, &[], "").0, Some(0));
    assert!(server.stop().success());
}

#[test]
fn json_rows_hold_numbers_booleans_and_nulls_in_the_order_of_their_columns() {
    let dir = tempfile::tempdir().expect("directory");
    let server = served(&dir);
    let text = "select 9007199254740993 as z, cast('1.5' as double precision) as f, true as b, null as n, ';' as a, \
                cast('NaN' as double precision) as nan, cast('2.50' as numeric(10, 2)) as m;\n\
                set timezone = 'UTC'; show timezone; select event_type as t, count(*) as c from events group by 1";
    let (code, printed, stderr) = script(&server, &["--json"], text);
    assert_eq!(code, Some(0), "{stderr}");
    let expected = [
        r#"{"z":9007199254740993,"f":1.5,"b":true,"n":null,"a":";","nan":"NaN","m":"2.50"}"#,
        r#"{"timezone":"UTC"}"#,
        r#"{"t":"login","c":1}"#,
    ];
    assert_eq!(printed.lines().collect::<Vec<_>>(), expected);
    assert!(server.stop().success());
}

#[test]
fn a_server_prints_its_addresses_as_json() {
    let dir = tempfile::tempdir().expect("directory");
    let any = "127.0.0.1:0";
    let mut command = support::binary().command(&["server", "--json", "--grpc", any, "--pg", any, "--http", any]);
    command.arg("--data-dir").arg(dir.path().join("data"));
    support::done(async {
        let mut server = Process::start(command, &dir.path().join("stderr"))?;
        let ready: serde_json::Value = serde_json::from_str(&server.wait_for_line("{").await?)?;
        assert_eq!(ready["state"], "ready", "{ready}");
        for protocol in ["grpc", "pg", "http"] {
            let address = ready[protocol].as_str().unwrap_or_default();
            std::net::TcpStream::connect(address).unwrap_or_else(|error| panic!("{protocol} in {ready}: {error}"));
        }
        assert!(server.stop().await?.success());
        Ok(())
    });
}

/// Runs a command that must succeed and returns what it prints.
fn printed(server: &Server, arguments: &[&str]) -> String {
    let output = galoo(server, arguments).output().expect("runs");
    assert!(output.status.success(), "{arguments:?}: {}", String::from_utf8_lossy(&output.stderr));
    String::from_utf8(output.stdout).expect("UTF-8")
}

#[test]
fn state_supports_conditional_writes_and_historical_reads() {
    let dir = tempfile::tempdir().expect("directory");
    let server = served(&dir);
    let put = |rest: &[&str]| printed(&server, &[&["put", "--game", "g", "bob"], rest].concat()).trim().to_owned();
    let refused = |rest: &[&str], words: &str| {
        let output = galoo(&server, &[&["put", "--game", "g", "bob"], rest].concat()).output().expect("runs");
        let stderr = String::from_utf8_lossy(&output.stderr).into_owned();
        assert!(output.status.code() == Some(3) && stderr.contains(words), "{rest:?}: {stderr}");
    };
    let cells = |rest: &[&str]| {
        let arguments = [&["get", "--game", "g", "bob", "--json"], rest].concat();
        let read = |line: &str| {
            let cell: serde_json::Value = serde_json::from_str(line).expect("JSON");
            let name = |part: &str| cell[part].as_str().expect("a name").to_owned();
            format!("{}:{}={}", name("family"), name("qualifier"), cell["value"])
        };
        printed(&server, &arguments).lines().map(read).collect::<Vec<_>>()
    };
    assert_eq!(put(&["bag:gold", "--increment", "5", "--floor", "0", "--if-absent"]), "5");
    refused(&["bag:gold", "--increment", "-6", "--floor", "0"], "bag:gold is 5; adding -6 goes below the floor 0");
    refused(&["bag:gold", "7", "--if-absent"], "bag:gold already exists");
    refused(&["bag:gold", "7", "--if-equals", "4"], "bag:gold does not have the expected value");
    let taken = put(&["quests:open", "--append", "\"wolf\"", "--event", "quest", "--properties", "{\"level\":3}"]);
    assert_eq!(taken, r#"["wolf"]"#);
    put(&["quests:open", "--append", "\"bear\""]);
    assert_eq!(put(&["quests:open", "--append", "\"dragon\"", "--keep", "2"]), r#"["bear","dragon"]"#);
    put(&["badges:all", "--add", "1"]);
    assert_eq!(put(&["badges:all", "--add", "1"]), "[1]");
    let before: serde_json::Value =
        serde_json::from_str(&put(&["badges:all", "--remove", "1", "--json"])).expect("JSON");
    assert_eq!(before["value"], serde_json::json!([]));
    let version = before["version"].as_u64().expect("a version");
    put(&["bag:bow", "1", "--if-absent"]);
    put(&["bag", "--delete"]);
    refused(&["badges:all", "--delete", "--if-version", "1"], "badges:all has version");
    put(&["badges:all", "--delete", "--if-version", &version.to_string()]);
    let open = r#"quests:open=["bear","dragon"]"#;
    assert_eq!(cells(&[]), [open]);
    let then = (version >> 16).to_string();
    assert_eq!(cells(&["--as-of", &then]), ["badges:all=[]", "bag:gold=5", open]);
    assert_eq!(cells(&["bag", "--prefix", "go", "--as-of", &then]), ["bag:gold=5"]);
    assert_eq!(cells(&["bag", "--from", "a", "--to", "gold", "--as-of", &then]), [""; 0]);
    put(&["--delete", "--row", "--if-exists"]);
    assert_eq!(cells(&[]), [""; 0]);
    refused(&["--delete", "--row", "--if-exists"], "the row does not exist");
    let quest = printed(&server, &["scan", "--game", "g", "--player", "bob"]);
    assert!(quest.contains("quest  {\"level\":3}") && quest.lines().count() == 1, "{quest}");
    assert!(server.stop().success());
}

/// Returns the contents of every file below a directory, by path.
fn files(dir: &Path) -> BTreeMap<PathBuf, Vec<u8>> {
    let mut all = BTreeMap::new();
    for entry in fs::read_dir(dir).expect("lists") {
        let path = entry.expect("lists").path();
        if path.is_dir() {
            all.append(&mut files(&path));
        } else {
            all.insert(path.clone(), fs::read(&path).expect("reads"));
        }
    }
    all
}

#[test]
fn debug_commands_inspect_a_data_directory_without_changing_it() {
    let dir = tempfile::tempdir().expect("directory");
    let data = dir.path().join("data");
    let debug = |arguments: &[&str]| {
        let mut command = Command::new(env!("CARGO_BIN_EXE_galoo"));
        command.arg("debug").args(arguments).arg(&data).stdin(Stdio::null());
        let output = command.output().expect("runs");
        let text = |bytes: &[u8]| String::from_utf8_lossy(bytes).into_owned();
        (output.status.code(), text(&output.stdout), text(&output.stderr))
    };
    let (code, _, stderr) = debug(&["shards"]);
    assert!(code == Some(3) && stderr.contains("not a Galoo data directory"), "{stderr}");

    let server = served(&dir);
    let rollup =
        "create rollup r as select time_bucket('1 day', event_time) as day, count(*) as n from events group by 1";
    printed(&server, &["sql", "--game", "g", "-c", rollup]);
    printed(&server, &["compact", "--game", "g"]);
    printed(&server, &["append", "--game", "g", "bob", "logout", "--properties", r#"{"after":7}"#]);
    let checksum = printed(&server, &["checksum", "--game", "g", "--json"]);
    let (code, _, stderr) = debug(&["shards"]);
    assert!(code == Some(3) && stderr.contains("in use by another process"), "{stderr}");
    assert!(server.stop().success());

    let before = files(&data);
    let inspect = |arguments: &[&str]| match debug(arguments) {
        (Some(0), stdout, _) => stdout,
        other => panic!("{arguments:?}: {other:?}"),
    };
    let lines = |arguments: &[&str]| -> Vec<serde_json::Value> {
        let stdout = inspect(&[arguments, &["--json"]].concat());
        stdout.lines().map(|line| serde_json::from_str(line).expect("JSON")).collect()
    };
    let shards = lines(&["shards"]);
    let shard = shards[0]["shard"].to_string();
    assert!(shards.len() == 1 && shards[0]["last_seq"] == 2, "{shards:?}");
    let of = |command: &'static str| vec![command, "--shard", shard.as_str()];
    let sources = lines(&of("sources"));
    let kinds: Vec<_> = sources.iter().map(|source| source["kind"].to_string()).collect();
    assert_eq!(kinds, [r#""segment""#, r#""chunk""#]);
    let events = lines(&of("events"));
    assert!(events.len() == 2 && events[1]["properties"]["after"] == 7, "{events:?}");
    let first = inspect(&[of("events"), vec!["--limit", "1"]].concat());
    assert!(first.contains("ann") && !first.contains("bob"), "{first}");
    let segment = sources[0]["id"].to_string();
    let inside = lines(&[of("events"), vec!["--segment", &segment]].concat());
    assert_eq!(inside, events[..1], "the segment holds the first event, the chunk the other");
    assert_eq!(debug(&[of("events"), vec!["--segment", "99"]].concat()).0, Some(3));
    for (family, kind) in [("meta", "shard state"), ("cells", "cell"), ("chunks", "run"), ("rollups", "rollup mark")] {
        let rows = lines(&[of("rows"), vec!["--family", family]].concat());
        assert!(rows.iter().any(|row| row["kind"] == kind), "{family}: {rows:?}");
        assert!(rows.iter().all(|row| row["kind"] != "unreadable"), "{family}: {rows:?}");
    }
    let sums = lines(&["checksum"]);
    assert!(checksum.contains(sums[0]["checksum"].as_str().expect("a sum")), "{sums:?}, not {checksum}");
    let groups = lines(&["log"]);
    assert_eq!(groups.len(), 2, "the meta group and the shard's: {groups:?}");
    assert!(inspect(&["check"]).contains("1 segment files read"));
    assert_eq!(debug(&["sources", "--shard", "99"]).0, Some(3));
    assert_eq!(files(&data), before, "something was changed");

    let segment =
        before.keys().find(|path| path.extension().is_some_and(|extension| extension == "parquet")).expect("a segment");
    let mut bytes = before[segment].clone();
    bytes[20] ^= 1;
    fs::write(segment, bytes).expect("writes");
    let (code, stdout, stderr) = debug(&["check"]);
    assert!(code == Some(1) && stderr.contains("1 findings"), "{stderr}");
    assert!(
        stdout.contains("corrupt segment at offset 0") && stdout.contains(segment.to_str().expect("UTF-8")),
        "{stdout}"
    );
}

/// An event id deduplicates its event across commands, files and crashes, within the game's event id window.
#[test]
fn an_event_with_an_id_is_stored_once() {
    let dir = tempfile::tempdir().expect("directory");
    let data = dir.path().join("data");
    let server = Server::start(&data, &[]);
    printed(&server, &["game", "create", "g", "--shards", "3"]);
    let append = |server: &Server, player: &str, id: &str| {
        let output = printed(server, &["append", "--game", "g", player, "buy", "--event-id", id, "--json"]);
        serde_json::from_str::<serde_json::Value>(&output).expect("JSON")["events_stored"].as_u64().expect("a number")
    };
    assert_eq!(
        [append(&server, "ann", "a-0"), append(&server, "ann", "a-0"), append(&server, "bob", "a-0")],
        [1, 0, 1]
    );
    let line =
        |at: u64| format!("{{\"player\":\"p{}\",\"ts\":{},\"type\":\"buy\",\"id\":\"i{at}\"}}\n", at % 7, 1_000 + at);
    let import = |server: &Server, name: &str, lines: std::ops::Range<u64>| {
        let file = dir.path().join(name);
        fs::write(&file, lines.map(line).collect::<String>()).expect("writes");
        let file = file.to_str().expect("UTF-8");
        let arguments = ["import", "--game", "g", file, "--time-unit", "s", "--id-field", "id", "--json"];
        let output: serde_json::Value = serde_json::from_str(&printed(server, &arguments)).expect("JSON");
        assert_eq!(output["id_field"], "id");
        ["events_stored", "duplicates"].map(|count| output[count].as_u64().expect("a number"))
    };
    assert_eq!(import(&server, "first.ndjson", 0..3_000), [3_000, 0]);
    assert_eq!(import(&server, "second.ndjson", 2_000..4_000), [1_000, 1_000]);
    server.kill9();
    let server = Server::start(&data, &[]);
    assert_eq!(import(&server, "third.ndjson", 1_500..4_500), [500, 2_500]);
    assert_eq!(append(&server, "ann", "a-0"), 0);
    let count = "select count(*), count(distinct id) from events where event_type = 'buy'";
    let rows = support::psql(server.pg().port(), "g", count).expect("answers");
    assert_eq!(rows, [["4502", "4500"].map(|cell| Some(cell.to_owned())).to_vec()]);

    let alter = |window: &str| galoo(&server, &["game", "alter", "g", "--event-id-window", window, "--json"]);
    let output = alter("1s").output().expect("runs").stdout;
    let output: serde_json::Value = serde_json::from_slice(&output).expect("JSON");
    assert_eq!((&output["event_id_window_ms"], &output["events_retention_ms"]), (&1_000.into(), &0.into()));
    // The id expires once its event has been stored for one second.
    let deadline = std::time::Instant::now() + std::time::Duration::from_secs(60);
    while append(&server, "ann", "a-0") == 0 {
        assert!(std::time::Instant::now() < deadline, "the id is known for longer than its window");
        std::thread::sleep(std::time::Duration::from_millis(100));
    }
    for (window, words) in [("999ms", "at least 1000"), ("32d", "the limit is 2678400000")] {
        let refused = alter(window).output().expect("runs");
        let stderr = String::from_utf8_lossy(&refused.stderr);
        assert!(refused.status.code() == Some(3) && stderr.contains(words), "{stderr}");
    }
    let long = "x".repeat(129);
    let refused = galoo(&server, &["append", "--game", "g", "ann", "buy", "--event-id", &long]).output().expect("runs");
    let stderr = String::from_utf8_lossy(&refused.stderr);
    assert!(
        refused.status.code() == Some(3) && stderr.contains("event_id has 129 bytes; the limit is 128"),
        "{stderr}"
    );
    assert!(server.stop().success());
}

/// The catalog counts the values of each property. A declaration fixes the column type: a value of another type reads
/// as null, stays in its event and is counted as a mismatch.
#[test]
fn properties_are_listed_and_declared() {
    let dir = tempfile::tempdir().expect("directory");
    let server = Server::start(&dir.path().join("data"), &[]);
    printed(&server, &["game", "create", "g", "--shards", "2"]);
    let append = |player: &str, properties: &str| {
        printed(&server, &["append", "--game", "g", player, "t", "--properties", properties]);
    };
    let listed = || -> serde_json::Value {
        serde_json::from_str(&printed(&server, &["property", "list", "--game", "g", "--json"])).expect("JSON")
    };
    let query = |sql: &str| support::psql(server.pg().port(), "g", sql).expect("answers");
    append("ann", r#"{"gold":5,"name":"x"}"#);
    append("bob", r#"{"gold":"six","nested":{"a":1}}"#);
    append("cid", r#"{"gold":7.5,"name":null}"#);
    append("dan", "{}");
    let listing = listed();
    assert_eq!((&listing["events"], listing["properties"].as_array().map(Vec::len)), (&4.into(), Some(3)));
    let gold = &listing["properties"][0];
    assert_eq!(gold["values"], serde_json::json!({"float": 1, "int": 1, "string": 1}));
    let shown = ["name", "column", "declared", "null_share", "misfits"].map(|field| gold[field].to_string());
    assert_eq!(shown, ["\"gold\"", "\"text\"", "null", "0.25", "0"]);
    let name = &listing["properties"][1];
    assert_eq!((&name["nulls"], &name["null_share"]), (&1.into(), &0.75.into()));
    let seen = ["first_seen_ms", "last_seen_ms"].map(|field| name[field].as_u64().expect("a time"));
    assert!(seen[0] - seen[1] < 3_600_000 && seen[1].is_multiple_of(3_600_000), "{seen:?}");

    printed(&server, &["property", "declare", "--game", "g", "gold", "int"]);
    printed(&server, &["compact", "--game", "g"]);
    append("eve", r#"{"gold":"many"}"#);
    let gold = |field: &str| listed()["properties"][0][field].to_string();
    assert_eq!(["column", "declared", "misfits"].map(gold), ["\"bigint\"", "\"int\"", "3"]);
    let sums = query("select sum(gold), count(gold), count(*) from events");
    assert_eq!(sums, [["5", "1", "5"].map(|cell| Some(cell.to_owned())).to_vec()]);
    // A row file keeps the order of the members, and a segment moves the misfit to the end.
    let bob = query("select gold, properties from events where player_id = 'bob'");
    assert_eq!(bob, [vec![None, Some(r#"{"gold":"six","nested":{"a":1}}"#.to_owned())]]);
    let bob = query("select gold, properties from events where properties like '%six%'");
    assert_eq!(bob, [vec![None, Some(r#"{"nested":{"a":1},"gold":"six"}"#.to_owned())]]);
    printed(&server, &["property", "declare", "--game", "g", "never", "bool"]);
    assert_eq!(query("select count(never) from events")[0], [Some("0".to_owned())]);

    let run = |arguments: &[&str]| {
        let output = galoo(&server, arguments).output().expect("runs");
        (output.status.code(), String::from_utf8_lossy(&output.stderr).into_owned())
    };
    printed(&server, &["property", "drop", "--game", "g", "gold"]);
    assert_eq!(["column", "misfits"].map(gold), ["\"text\"", "0"]);
    let (code, stderr) = run(&["property", "drop", "--game", "g", "gold"]);
    assert!(code == Some(3) && stderr.contains("property \"gold\" is not declared"), "{stderr}");
    let (code, stderr) = run(&["property", "declare", "--game", "g", &"x".repeat(257), "int"]);
    assert!(code == Some(3) && stderr.contains("property.name has 257 bytes; the limit is 256"), "{stderr}");
    assert!(server.stop().success());
}

/// A family's declared kind determines how `galoo put` parses a value.
#[test]
fn put_parses_values_by_the_kind_of_their_family() {
    let dir = tempfile::tempdir().expect("directory");
    let server = served(&dir);
    for (kind, typed, value, wrong) in [
        ("any", "5", "5", None),
        ("bool", "true", "true", Some("1")),
        ("int", "-5", "-5", Some("five")),
        ("float", "5", "5.0", Some("x")),
        ("string", "5", "\"5\"", None),
        ("bytes", "0aFF", "\"0aff\"", Some("0a0")),
        ("json", "[1, 2]", "[1,2]", Some("{")),
    ] {
        printed(&server, &["family", "set", "--game", "g", kind, "--kind", kind]);
        let cell = format!("{kind}:x");
        let put = |rest: &[&str]| {
            let output =
                galoo(&server, &[&["put", "--game", "g", "bob", &cell], rest].concat()).output().expect("runs");
            let text = |bytes: &[u8]| String::from_utf8_lossy(bytes).trim().to_owned();
            (output.status.code(), text(&output.stdout), text(&output.stderr))
        };
        let done = (Some(0), value.to_owned(), String::new());
        assert_eq!(put(&[typed]), done, "{kind}");
        // The value of a condition is parsed as the same kind.
        assert_eq!(put(&[typed, "--if-equals", typed]), done, "{kind}");
        let Some(wrong) = wrong else { continue };
        let (code, _, stderr) = put(&[wrong]);
        let expected = format!("value is {wrong:?}, but its family is declared as {kind}");
        assert!(code == Some(3) && stderr.contains(&expected), "{stderr}");
    }
    let families = printed(&server, &["family", "list", "--game", "g", "--json"]);
    let families: serde_json::Value = serde_json::from_str(&families).expect("JSON");
    let families = families.as_array().expect("a list");
    assert!(families.len() == 7 && families.iter().all(|family| family["name"] == family["kind"]), "{families:?}");
    assert!(server.stop().success());
}
