//! Analytics features through psql and the CLI: views, game metrics, `AS OF` queries, rollup changes and reports.

use std::{
    fmt::Write as _,
    fs,
    io::{BufRead, BufReader, Write},
    net::TcpStream,
    path::Path,
    process::{Command, Stdio},
    sync::atomic::{AtomicU64, Ordering},
    time::{Duration, Instant},
};

use serde_json::Value;

use crate::support::{self, Row, Server};

/// The timeout of every wait in this module, far above the expected duration.
const WAIT_MAX: Duration = Duration::from_secs(60);

/// Runs a command that must succeed and returns its standard output.
fn galoo(server: &Server, arguments: &[&str]) -> String {
    let output = support::galoo(&[arguments, &["--addr", &server.grpc().to_string()]].concat());
    assert!(output.status.success(), "{arguments:?}: {}", String::from_utf8_lossy(&output.stderr));
    String::from_utf8(output.stdout).expect("UTF-8")
}

fn query(server: &Server, sql: &str) -> Vec<Row> {
    support::psql(server.pg().port(), "g", sql).unwrap_or_else(|error| panic!("{sql}: {error}"))
}

/// Runs a query and returns its cells, with nulls as empty strings.
fn cells(server: &Server, sql: &str) -> Vec<Vec<String>> {
    query(server, sql).into_iter().map(|row| row.into_iter().map(Option::unwrap_or_default).collect()).collect()
}

fn refused(server: &Server, sql: &str, words: &[&str]) {
    let stderr = support::psql(server.pg().port(), "g", sql).expect_err(sql);
    assert!(words.iter().all(|word| stderr.contains(word)), "{sql}: {stderr}");
}

/// Starts a server and imports `events`, given as NDJSON, into the game `g`.
fn served(dir: &Path, events: &str) -> Server {
    let server = Server::start(&dir.join("data"), &[]);
    let file = dir.join("events.ndjson");
    fs::write(&file, events).expect("writes");
    galoo(&server, &["import", "--game", "g", &file.display().to_string()]);
    server
}

/// One statement creates all game metrics and one drops them. In between, the metrics match the imported purchases.
#[test]
fn game_metrics_are_created_and_dropped_with_one_statement() {
    let dir = tempfile::tempdir().expect("directory");
    let things = ["knife", "helmet", "shield", "sword", "gauntlets"];
    let bought = [
        ("cox", [8, 20, 6, 3, 1]),
        ("earthlink", [25, 3, 6, 3, 1]),
        ("comcast", [6, 3, 6, 3, 1]),
        ("att", [4, 2, 5, 2, 1]),
        ("google", [3, 1, 3, 2, 0]),
        ("frontier", [3, 1, 3, 2, 1]),
    ];
    let mut events = String::new();
    for (host, counts) in bought {
        for (thing, count) in things.iter().zip(counts) {
            let line = format!(r#"{{"player_id":"{host}","ts_ms":1000,"event_type":"{thing} purchased","price":2}}"#);
            (0..count).for_each(|_| writeln!(events, "{line}").expect("writes"));
        }
    }
    let server = served(dir.path(), &events);
    let kinds = things.map(|thing| format!("{thing} purchased")).join(", ");
    let create = format!("CREATE GAME METRICS WITH (purchase = '{kinds}', item = 'event_type', price = 'price')");
    // Repeating the statement changes nothing.
    for _ in 0..2 {
        query(&server, &create);
        let most = cells(&server, "SELECT item, purchases FROM item_sales ORDER BY purchases DESC LIMIT 3");
        assert_eq!(most, [["knife purchased", "49"], ["helmet purchased", "30"], ["shield purchased", "29"]]);
    }
    assert_eq!(cells(&server, "SELECT payers, purchases, revenue FROM daily_revenue"), [["6", "128", "256"]]);
    assert_eq!(cells(&server, "SELECT revenue FROM player_revenue WHERE player_id = 'cox'"), [["76"]]);

    refused(&server, "CREATE GAME METRICS WITH (points = 'score')", &["points"]);
    let other = "CREATE GAME METRICS WITH (purchase = 'other', item = 'event_type', price = 'price')";
    refused(&server, other, &["player_facts", "different options"]);
    query(&server, "ALTER GAME METRICS SET (session_gap = '1 minute')");
    refused(&server, &create, &["omits", "session_gap", "ALTER GAME METRICS"]);
    refused(&server, "DROP ROLLUP player_facts", &["depends on \"player_facts\"", "drop that view first"]);
    refused(&server, "CREATE VIEW sessions AS SELECT 1 AS one", &["sessions"]);

    let big = "SELECT player_id, to_char(first_day, 'YYYY') AS since FROM player_revenue WHERE revenue > 50";
    query(&server, &format!("CREATE VIEW big AS {big}"));
    query(&server, "CREATE VIEW bigger AS SELECT since FROM big");
    assert_eq!(cells(&server, "SELECT count(*), min(since) FROM bigger"), [["2", "1970"]]);
    refused(&server, "CREATE OR REPLACE VIEW big AS SELECT * FROM g.public.big", &["big", "nested"]);
    refused(&server, "CREATE OR REPLACE VIEW big AS SELECT * FROM big", &["big"]);
    refused(&server, "CREATE OR REPLACE VIEW big AS SELECT 1 AS one", &["bigger"]);
    refused(&server, "DROP VIEW IF EXISTS nothing, big", &["bigger"]);
    let views =
        "SELECT table_name FROM information_schema.tables WHERE table_type = 'VIEW' AND table_schema = 'public'";
    let views = cells(&server, views);
    assert!(views.iter().any(|view| view[0] == "big") && views.iter().any(|view| view[0] == "retention"), "{views:?}");

    refused(&server, "DROP GAME METRICS", &["player_revenue", "big"]);
    // The rejected statement dropped none of the metrics.
    assert_eq!(cells(&server, "SELECT count(*) FROM retention"), [["1"]]);
    query(&server, "DROP VIEW big, bigger");
    query(
        &server,
        "CREATE ROLLUP levels AS SELECT time_bucket('1 day', event_time) AS day, count(*) AS n FROM events GROUP BY 1",
    );
    query(&server, "DROP GAME METRICS");
    refused(&server, "SELECT * FROM retention", &["retention"]);
    assert_eq!(cells(&server, "SELECT n FROM levels"), [["128"]], "user-defined objects are not dropped");
    refused(&server, "DROP GAME METRICS", &["no game metrics"]);
    assert!(server.stop().success());
}

/// `AS OF` returns past events and state, and fails with a clear error on tables that have no history.
#[test]
fn as_of_queries_read_past_state() {
    let dir = tempfile::tempdir().expect("directory");
    let server = served(dir.path(), "{\"player_id\":\"ann\",\"ts_ms\":1000,\"event_type\":\"login\"}\n");
    query(
        &server,
        "CREATE ROLLUP days AS SELECT time_bucket('1 day', event_time) AS day, count(*) AS n FROM events GROUP BY 1",
    );
    let put = |value: &str| {
        let output = galoo(&server, &["put", "--game", "g", "ann", "wallet:gold", value, "--event", "paid", "--json"]);
        let output: Value = serde_json::from_str(&output).expect("JSON");
        output["version"].as_u64().expect("a version") >> 16
    };
    let (first_ms, second_ms) = (put("5"), put("7"));
    assert!(first_ms < second_ms);
    let at = |ms: u64| cells(&server, &format!("SELECT to_timestamp_millis({ms})"))[0][0].clone();
    for (as_of, gold, events) in
        [(at(first_ms), "5", "2"), (at(second_ms), "7", "3"), ("2200-01-01".to_owned(), "7", "3")]
    {
        let gold_then = cells(&server, &format!("SELECT value FROM state WHERE player_id = 'ann' AS OF '{as_of}'"));
        assert_eq!(gold_then, [[gold]], "as of {as_of}");
        assert_eq!(cells(&server, &format!("SELECT gold FROM players AS OF SYSTEM TIME '{as_of}'")), [[gold]]);
        assert_eq!(
            cells(&server, &format!("SELECT count(*) FROM events AS OF '{as_of}'")),
            [[events]],
            "as of {as_of}"
        );
    }
    assert_eq!(cells(&server, "SELECT count(*) FROM events AS OF '-1 day'"), [["0"]]);
    refused(&server, "SELECT * FROM days AS OF '-1 minute'", &["days", "AS OF is not supported"]);
    // A query that calls a Postgres compatibility function makes the planner list all tables, including the rollup.
    assert_eq!(cells(&server, "SELECT to_char(max(event_time), 'YYYY') FROM events AS OF '-1 day'"), [[""]]);
    refused(&server, "SHOW ROLLUPS AS OF '-1 minute'", &["rollups"]);
    refused(&server, "SELECT 1 AS OF 'yesterday'", &["yesterday"]);
    assert!(server.stop().success());
}

/// Identical concurrent queries may share a result, but each sees all writes that were acknowledged before it began.
#[test]
#[ignore = "full tier: slow"]
fn identical_concurrent_queries_see_earlier_writes() {
    let dir = tempfile::tempdir().expect("directory");
    let server = served(dir.path(), "{\"player_id\":\"ann\",\"ts_ms\":1000,\"event_type\":\"login\"}\n");
    let acknowledged = AtomicU64::new(1);
    std::thread::scope(|threads| {
        for player in 0..8 {
            let (server, acknowledged) = (&server, &acknowledged);
            threads.spawn(move || {
                for _ in 0..12 {
                    galoo(server, &["append", "--game", "g", &format!("p{player}"), "login", "--time", "5"]);
                    let least = acknowledged.fetch_add(1, Ordering::SeqCst) + 1;
                    let found: u64 = cells(server, "SELECT count(*) FROM events")[0][0].parse().expect("a number");
                    assert!(found >= least, "{found} of {least}");
                }
            });
        }
    });
    assert_eq!(cells(&server, "SELECT count(*) FROM events"), [["97"]]);
    assert!(server.stop().success());
}

/// Columns added by `ALTER ROLLUP` are readable immediately and include earlier events. The rollup can be altered again
/// once the backfill completes.
#[test]
fn alter_rollup_adds_aggregates() {
    let dir = tempfile::tempdir().expect("directory");
    let mut events = String::new();
    for at in 0..100 {
        writeln!(events, r#"{{"player_id":"p{}","ts_ms":{},"event_type":"buy","price":{at}}}"#, at % 7, at * 1_000)
            .expect("a text");
    }
    let server = served(dir.path(), &events);
    query(
        &server,
        "CREATE ROLLUP days AS SELECT time_bucket('1 day', event_time) AS day, count(*) AS n FROM events GROUP BY 1 \
         WITH (tiers = '1 day, 7 days')",
    );
    query(&server, "CREATE VIEW sold AS SELECT sum(n) AS n FROM days_7d");
    query(&server, "ALTER ROLLUP days ADD COLUMN sum(price) AS revenue, ADD count(DISTINCT player_id) AS players");
    assert_eq!(cells(&server, "SELECT n, revenue, players FROM days"), [["100", "4950", "7"]]);
    let changing = "still being backfilled";
    let alter = "ALTER ROLLUP days ADD max(price) AS dearest";
    let mut tries = 0;
    while let Err(stderr) = support::psql(server.pg().port(), "g", alter) {
        assert!(stderr.contains(changing) && tries < 600, "{stderr}");
        tries += 1;
        std::thread::sleep(Duration::from_millis(100));
    }
    galoo(&server, &["append", "--game", "g", "ann", "buy", "--time", "5"]);
    assert_eq!(cells(&server, "SELECT n, revenue, players, dearest FROM days_7d"), [["101", "4950", "8", "99"]]);
    assert_eq!(cells(&server, "SELECT n FROM sold"), [["101"]]);
    assert_eq!(cells(&server, "VERIFY ROLLUP days")[0][3], "0");
    let listed = cells(&server, "SELECT DISTINCT statement FROM galoo.rollups");
    assert!(listed.len() == 1 && listed[0][0].contains("max(price) AS dearest"), "{listed:?}");
    refused(&server, "ALTER ROLLUP days ADD max(price) AS dearest", &["dearest"]);
    refused(&server, "ALTER ROLLUP days ADD stddev(price)", &["stddev"]);
    refused(&server, "ALTER ROLLUP weeks ADD count(*)", &["weeks", "does not exist"]);
    query(&server, "ALTER ROLLUP IF EXISTS weeks ADD count(*)");
    refused(&server, "DROP ROLLUP days", &["sold"]);
    query(&server, "DROP VIEW sold");
    query(&server, "DROP ROLLUP days");
    refused(&server, "SELECT * FROM days", &["days"]);
    assert!(server.stop().success());
}

/// The players are spread over the game's shards.
#[test]
fn distinct_players_are_exact_and_estimates_are_listed() {
    let dir = tempfile::tempdir().expect("directory");
    let mut events = String::new();
    for at in 0..6_000 {
        writeln!(events, r#"{{"player_id":"p{}","ts_ms":{at},"event_type":"purchase","item":"gem"}}"#, at % 5_000)
            .expect("a text");
    }
    let server = served(dir.path(), &events);
    query(&server, "CREATE GAME METRICS WITH (item = 'item')");
    query(
        &server,
        "CREATE ROLLUP days AS SELECT time_bucket('1 day', event_time) AS day, count(DISTINCT player_id) AS players, \
         approx_distinct(player_id) AS about, approx_distinct(item) AS items FROM events GROUP BY 1",
    );
    assert_eq!(cells(&server, "SELECT players, items FROM days"), [["5000", "1"]]);
    assert_eq!(cells(&server, "SELECT buyers FROM item_sales"), [["5000"]]);
    assert_eq!(cells(&server, "VERIFY ROLLUP days")[0][3], "0");

    let listed = "SELECT table_name, approximate FROM galoo.rollups WHERE approximate IS NOT NULL";
    assert_eq!(cells(&server, listed), [["days", "about, items"]]);
    assert!(galoo(&server, &["rollup", "list", "--game", "g"]).contains("about, items"));
    refused(&server, "ALTER ROLLUP days ADD count(DISTINCT item)", &["approx_distinct(item)"]);
    assert!(server.stop().success());
}

/// An HTTP event stream and `galoo rollup watch` both receive the existing buckets, then each bucket that an event
/// changes.
#[test]
fn a_rollup_is_watched_as_it_changes() {
    let dir = tempfile::tempdir().expect("directory");
    let server = served(dir.path(), "{\"player_id\":\"ann\",\"ts_ms\":1000,\"event_type\":\"login\"}\n");
    query(
        &server,
        "CREATE ROLLUP days AS SELECT time_bucket('1 day', event_time) AS day, event_type, count(*) AS n FROM events GROUP BY 1, 2",
    );
    let mut page = TcpStream::connect(server.http()).expect("connects");
    page.set_read_timeout(Some(WAIT_MAX)).expect("a limit");
    write!(page, "GET /games/g/rollups/days/live?from_ms=0 HTTP/1.1\r\nHost: localhost\r\n\r\n").expect("asks");
    let mut lines = BufReader::new(page).lines().map(|line| line.expect("reads"));
    let mut command = Command::new(env!("CARGO_BIN_EXE_galoo"));
    command.args([
        "rollup",
        "watch",
        "--game",
        "g",
        "days",
        "--from",
        "0",
        "--json",
        "--addr",
        &server.grpc().to_string(),
    ]);
    let mut watching = command.stdin(Stdio::null()).stdout(Stdio::piped()).spawn().expect("starts");
    let printed = BufReader::new(watching.stdout.take().expect("a pipe")).lines();
    let mut printed = printed.map(|line| serde_json::from_str::<Value>(&line.expect("reads")).expect("JSON"));
    let mut sent = || {
        let data = lines.find_map(|line| line.strip_prefix("data: ").map(str::to_owned)).expect("an event");
        serde_json::from_str::<Value>(&data).expect("JSON")
    };
    let row = |kind: &str, count: u64| serde_json::json!({"day": 0, "event_type": kind, "n": count});
    for expected in [vec![row("login", 1)], vec![row("login", 1), row("logout", 1)]] {
        let bucket = sent();
        assert_eq!((&bucket["bucket_ms"], &bucket["rows"]), (&0.into(), &expected.clone().into()));
        assert_eq!(printed.next().expect("a line"), bucket);
        if expected.len() == 1 {
            galoo(&server, &["append", "--game", "g", "ann", "logout", "--time", "5"]);
        }
    }
    for (path, status) in [("days/live?from_ms=soon", "400"), ("nights/live", "404")] {
        let response = support::get(server.http(), &format!("/games/g/rollups/{path}"));
        assert!(response.starts_with(&format!("HTTP/1.1 {status}")), "{response}");
    }
    // The server stops without waiting for the watchers, and both streams end.
    assert!(server.stop().success());
    assert_eq!(lines.find(|line| line.starts_with("data: ")), None);
    watching.wait().expect("ends");
}

#[test]
fn system_tables_report_properties_late_events_pruned_shards_and_slow_queries() {
    let dir = tempfile::tempdir().expect("directory");
    let ann = r#"{"player_id":"ann","ts_ms":864000000,"event_type":"buy","price":4}"#;
    let server = served(dir.path(), &format!("{ann}\n"));
    query(&server, "CREATE ROLLUP r AS SELECT time_bucket('1 hour', event_time), count(*) FROM events GROUP BY 1");
    let wait_until_materialized = || {
        galoo(&server, &["compact", "--game", "g"]);
        let since = Instant::now();
        while cells(&server, "SELECT events_behind FROM galoo.rollups") != [["0"]] {
            assert!(since.elapsed() < WAIT_MAX, "the rollup stays behind");
            std::thread::sleep(Duration::from_millis(100));
        }
    };
    wait_until_materialized();
    galoo(&server, &["append", "--game", "g", "ann", "login", "--time", "5"]);
    wait_until_materialized();
    assert_eq!(cells(&server, "SELECT events, events_behind, late_events FROM galoo.rollups"), [["2", "0", "1"]]);
    assert_eq!(
        cells(&server, "SELECT property, column_type, null_share FROM galoo.properties"),
        [["price", "bigint", "0.5"]]
    );
    let plan = cells(&server, "EXPLAIN SELECT * FROM events WHERE player_id = 'ann'").concat().concat();
    assert!(plan.contains("events of 1 shards") && plan.contains("shards pruned"), "{plan}");
    let first = "SELECT event_type FROM events WHERE player_id = 'ann' ORDER BY event_time LIMIT 1";
    assert_eq!(cells(&server, first), [["login"]]);
    let plan = cells(&server, &format!("EXPLAIN {first}")).concat().concat();
    assert!(plan.contains("events of one player") && !plan.contains("Sort"), "{plan}");
    let endless = "SELECT count(*) FROM generate_series(1, 1000000000000)";
    refused(&server, &format!("SET statement_timeout = 1100; {endless}"), &["timeout"]);
    let slow = "SELECT seconds >= 1 FROM galoo.slow_queries WHERE query LIKE '%generate_series%'";
    assert_eq!(cells(&server, slow), [["t"]]);
    assert!(server.stop().success());
}

/// The configured query limits are enforced, and the error names the limit.
#[test]
fn queries_have_limits() {
    let dir = tempfile::tempdir().expect("directory");
    let config = dir.path().join("config.toml");
    fs::write(&config, "[query]\nrows_max = 3\ntimeout_ms = 300\nrunning_max = 1\n").expect("writes");
    let server = Server::start(&dir.path().join("data"), &["--config", &config.display().to_string()]);
    galoo(&server, &["game", "create", "g", "--shards", "1"]);
    galoo(&server, &["append", "--game", "g", "ann", "login"]);
    galoo(&server, &["game", "create", "h", "--shards", "1"]);
    assert_eq!(cells(&server, "SELECT * FROM generate_series(1, 3)").len(), 3);
    refused(&server, "SELECT * FROM generate_series(1, 4)", &["exceeds the limit of 3 rows"]);
    refused(&server, "SELECT count(*) FROM generate_series(1, 1000000000000)", &["timeout"]);
    let rows =
        cells(&server, "COPY (SELECT value, NULL AS b FROM generate_series(1, 4)) TO STDOUT (FORMAT csv, HEADER)");
    assert_eq!(rows, [["value,b\n1,\n2,\n3,\n4,"]]);
    // A query whose client reads slowly keeps its slot under `query.running_max`.
    support::done(async {
        let address = server.pg();
        let mut config = tokio_postgres::Config::new();
        config.host(address.ip().to_string()).port(address.port()).dbname("g").user("galoo");
        let (mut client, connection) = config.connect(tokio_postgres::NoTls).await?;
        tokio::spawn(connection);
        let reading = client.transaction().await?;
        let portal = reading.bind("SELECT * FROM generate_series(1, 1000000000000)", &[]).await?;
        assert_eq!(reading.query_portal(&portal, 1).await?.len(), 1);
        let of_another = tokio::task::spawn_blocking(move || {
            support::psql(address.port(), "h", "SET statement_timeout = 0; SELECT count(*) FROM events")
        });
        of_another.await?.expect("each game has its own places");
        let second =
            tokio::task::spawn_blocking(move || support::psql(address.port(), "g", "SELECT count(*) FROM events"));
        let stderr = second.await?.expect_err("no place is free");
        assert!(stderr.contains("timeout"), "{stderr}");
        Ok(reading.rollback().await?)
    });
    assert_eq!(cells(&server, "SELECT count(*) FROM events"), [["1"]]);
    assert!(server.stop().success());
}

/// A sort or an aggregation that exceeds the query's memory limit spills to disk. It fails if the spill limit is too
/// low.
#[test]
fn queries_over_the_memory_limit_spill_to_disk() {
    // A permutation of the integers below two million.
    let numbers = "(SELECT value * 7919 % 2000000 AS n FROM generate_series(1, 2000000)) AS numbers";
    let sorted = format!("SELECT n, row_number() OVER (ORDER BY n) AS place FROM {numbers}");
    let sorted = format!("SELECT count(*) FROM ({sorted}) AS sorted WHERE place = n + 1");
    let grouped = format!("SELECT count(*) AS times, sum(n) AS total FROM {numbers} GROUP BY n % 1000000");
    let grouped = format!("SELECT count(*), min(times), max(times), sum(total) FROM ({grouped}) AS grouped");
    let dir = tempfile::tempdir().expect("directory");
    let start = |name: &str, spill_bytes: u64| {
        let config = dir.path().join("config.toml");
        fs::write(&config, format!("[query]\nmemory_bytes_each = 16777216\nspill_bytes = {spill_bytes}\n"))
            .expect("writes");
        let server = Server::start(&dir.path().join(name), &["--config", &config.display().to_string()]);
        galoo(&server, &["game", "create", "g", "--shards", "1"]);
        galoo(&server, &["append", "--game", "g", "ann", "login"]);
        server
    };
    let roomy = start("roomy", 1 << 30);
    assert_eq!(cells(&roomy, &sorted), [["2000000"]]);
    assert_eq!(cells(&roomy, &grouped), [["1000000", "2", "2", "1999999000000"]]);
    let cramped = start("cramped", 0);
    refused(&cramped, &sorted, &["query.spill_bytes"]);
    refused(&cramped, &grouped, &["query.spill_bytes"]);
}

/// `->` returns JSON and `->>` returns text, or null if the path is missing. Chunks and segments give the same results.
#[test]
fn json_operators_read_nested_properties() {
    let dir = tempfile::tempdir().expect("directory");
    let ann = r#"{"player_id":"ann","ts_ms":1,"event_type":"loot","bag":{"gold":4,"items":[{"name":"axe"}]}}"#;
    let bob = r#"{"player_id":"bob","ts_ms":2,"event_type":"loot","bag":{"gold":7}}"#;
    let server = served(dir.path(), &format!("{ann}\n{bob}\n"));
    let item = "bag -> 'items' -> 0";
    let items = format!("SELECT {item}, {item} -> 'name', {item} ->> 'name' FROM events ORDER BY player_id");
    for _ in 0..2 {
        let axe = [r#"{"name": "axe"}"#, r#""axe""#, "axe"].map(|cell| Some(cell.to_owned()));
        assert_eq!(query(&server, &items), [axe, [None, None, None]]);
        assert_eq!(
            cells(&server, "SELECT player_id FROM events WHERE properties -> 'bag' ->> 'gold' = '7'"),
            [["bob"]]
        );
        assert_eq!(cells(&server, "SELECT sum((bag ->> 'gold')::bigint) FROM events"), [["11"]]);
        galoo(&server, &["compact", "--game", "g"]);
    }
    assert!(server.stop().success());
}

#[test]
fn a_report_runs_the_queries_of_a_file() {
    let dir = tempfile::tempdir().expect("directory");
    let server = served(dir.path(), "{\"player_id\":\"a,b\",\"ts_ms\":1000,\"event_type\":\"login\",\"level\":3}\n");
    let queries = dir.path().join("levels.sql");
    let text = "-- Who is how far\nSELECT player_id, level FROM events;\n-- By day\nSELECT date_trunc('day', event_time) AS day, count(*) AS n FROM events GROUP BY 1;\n-- the end\n";
    fs::write(&queries, text).expect("writes");
    let queries = queries.display().to_string();
    let report = |format: &str| galoo(&server, &["report", &queries, "--game", "g", "--format", format]);
    assert_eq!(report("csv"), "player_id,level\r\n\"a,b\",3\r\n\r\nday,n\r\n1970-01-01 00:00:00+00,1\r\n");
    assert!(report("md").starts_with("## Who is how far\n\n| player_id | level |\n| --- | ---: |\n| a,b | 3 |\n"));
    let page = report("html");
    assert!(page.contains("<h2>By day</h2>") && page.contains("<svg") && page.ends_with("</html>\n"), "{page}");
    assert!(server.stop().success());
}
