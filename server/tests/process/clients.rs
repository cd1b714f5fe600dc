//! Runs real third-party clients against a node, the way their users run them.
//!
//! `clients/clients.py` defines each client's checks. The SQL files next to it contain the catalog queries that
//! Grafana, Metabase and DBeaver send. If one of these queries fails, the tool shows no tables.
//!
//! - `GALOO_PYTHON` is a Python interpreter that has the client libraries.
//! - `GALOO_WEED` is the executable of SeaweedFS, an S3-compatible object store.
//! - `GALOO_ICEBERG_JAR` is the Iceberg runtime for Spark.
//!
//! In CI, a missing dependency fails the test, unless `.ci/setup` could not install it and lists it in
//! `GALOO_UNAVAILABLE`.

use std::{
    env,
    fmt::Write as _,
    fs,
    io::{Read, Write as _},
    net::TcpStream,
    path::Path,
    process::Command,
    thread,
    time::{Duration, Instant},
};

use crate::support;

const SCRIPT: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/tests/clients/clients.py");
const QUERIES: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/tests/clients");
const ICEBERG: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/tests/clients/iceberg.py");
const COPIES: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/tests/clients/copies.py");
const PUBLISHED: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/tests/clients/published.py");
const WAIT_MAX: Duration = Duration::from_secs(120);

/// Returns the Python interpreter if it can run the code `needed`. Otherwise skips the test, or fails it in CI.
pub(crate) fn python_that_can(test: &str, needed: &str) -> Option<String> {
    let python = env::var("GALOO_PYTHON").unwrap_or_else(|_| "python3".to_owned());
    // Importing the clients takes up to seconds, and the test imports them again. Finding them is enough.
    let is_module_list = |list: &&str| list.split(", ").all(|module| !module.contains([' ', ';', '\n']));
    let probe = match needed.strip_prefix("import ").filter(is_module_list) {
        Some(list) => format!("from importlib.util import find_spec; assert all(map(find_spec, '{list}'.split(', ')))"),
        None => needed.to_owned(),
    };
    if Command::new(&python).args(["-c", probe.as_str()]).output().is_ok_and(|output| output.status.success()) {
        return Some(python);
    }
    assert!(env::var("CI").as_deref() != Ok("true"), "{python} cannot {needed} (GALOO_PYTHON)");
    support::skipped(test, &format!("{python} cannot {needed} (GALOO_PYTHON)"));
    None
}

/// Reports that a test is skipped because a program is missing. Fails in CI, unless `GALOO_UNAVAILABLE` lists the
/// program.
pub(crate) fn skip_without(test: &str, program: &str, variable: &str) {
    let unavailable = env::var("GALOO_UNAVAILABLE").unwrap_or_default();
    let is_excused = unavailable.split_whitespace().any(|name| name == program);
    assert!(is_excused || env::var("CI").as_deref() != Ok("true"), "{program} was set up, but is not at {variable}");
    support::skipped(test, &format!("no {program} ({variable})"));
}

/// Runs a script that must succeed and prints its output.
pub(crate) fn run(command: Command) {
    let output = support::output(command.into(), WAIT_MAX);
    let (stdout, failed) = (String::from_utf8_lossy(&output.stdout), String::from_utf8_lossy(&output.stderr));
    assert!(output.status.success(), "{stdout}{failed}");
    eprint!("{stdout}");
    // `clients.py` passes over a client whose library is missing.
    for (client, cause) in stdout.lines().filter_map(|line| line.split_once(": not installed: ")) {
        support::skipped(client, &format!("no client library: {cause}"));
    }
}

/// Starts a node with the game `clients`, in which 10 players have 10 logins and 10 purchases each.
pub(crate) fn server_with_events(dir: &Path) -> support::Server {
    let server = support::Server::start(&dir.join("data"), &[]);
    let events = dir.join("events.ndjson");
    let lines = (0..200).fold(String::new(), |mut lines, i| {
        // One event every ten minutes from 2026-05-01.
        let (time, player) = (1_777_593_600_000_i64 + i * 600_000, i / 2 % 10);
        let (kind, price) = if i % 2 == 0 { ("login", "") } else { ("buy", r#","price":1.5"#) };
        let _ = writeln!(lines, r#"{{"player_id":"p{player}","event_time":{time},"event_type":"{kind}"{price}}}"#);
        lines
    });
    fs::write(&events, lines).expect("written");
    let grpc = server.grpc().to_string();
    assert!(support::galoo(&["game", "create", "clients", "--addr", &grpc]).status.success());
    let loaded = support::galoo(&["import", events.to_str().expect("a path"), "--game", "clients", "--addr", &grpc]);
    assert!(loaded.status.success(), "{}", String::from_utf8_lossy(&loaded.stderr));
    server
}

#[test]
fn third_party_clients_work_unmodified() {
    let needed = "import adbc_driver_flightsql, duckdb, pandas, psycopg, pyarrow, sqlalchemy";
    let Some(python) = python_that_can("clients", needed) else { return };
    let dir = tempfile::tempdir().expect("a temporary directory");
    let server = server_with_events(dir.path());
    for zone in ["UTC", "America/Los_Angeles"] {
        let mut command = Command::new(&python);
        command.args([SCRIPT, &server.pg().port().to_string(), &server.grpc().port().to_string(), QUERIES]);
        command.env("PGTZ", zone);
        run(command);
    }
}

/// `COPY` exports each row exactly once to a directory partitioned by day, in every format, even if the export is
/// interrupted and resumed.
#[test]
fn copy_exports_to_a_directory_and_resumes() {
    let test = "copy_exports_to_a_directory_and_resumes";
    let Some(python) = python_that_can(test, "import duckdb, psycopg") else { return };
    let dir = tempfile::tempdir().expect("a temporary directory");
    let (data, events) = (dir.path().join("data"), dir.path().join("events.ndjson"));
    let server = support::Server::start(&data, &[]);
    let lines = (0..60_i64).fold(String::new(), |mut lines, i| {
        // One event per hour from 2026-05-01.
        let (time, player) = (1_777_593_600_000 + i * 3_600_000, i % 7);
        let rest = r#""event_type":"buy","note":"a, \"b\"\nc""#;
        let _ = writeln!(lines, r#"{{"player_id":"p{player}","event_time":{time},"price":{i},{rest}}}"#);
        lines
    });
    fs::write(&events, lines).expect("written");
    let grpc = server.grpc().to_string();
    support::report(support::import(&grpc, &events));
    let mut command = Command::new(&python);
    command.args([COPIES, &server.pg().port().to_string()]).arg(data.join("copies")).arg(env!("CARGO_BIN_EXE_galoo"));
    command.args(["append", "--game", "g", "late", "buy", "--time", "1777852799000", "--addr", &grpc]);
    run(command);
}

/// `COPY` exports a query to an object store once, partitioned by day, and its manifest matches the files. Periodic
/// Iceberg publishing to the same store adds each event exactly once.
#[test]
#[ignore = "full tier: needs SeaweedFS"]
fn copies_and_tables_go_to_an_object_store() {
    let test = "copies_and_tables_go_to_an_object_store";
    let weed = env::var_os("GALOO_WEED").unwrap_or_else(|| "weed".into());
    if !Command::new(&weed).arg("version").output().is_ok_and(|output| output.status.success()) {
        return skip_without(test, "seaweedfs", "GALOO_WEED");
    }
    let dir = tempfile::tempdir().expect("a temporary directory");
    let (data, keys) = (dir.path().join("objects"), dir.path().join("s3.json"));
    fs::create_dir(&data).expect("made");
    let identity =
        r#"{"identities":[{"name":"g","credentials":[{"accessKey":"key","secretKey":"secret"}],"actions":["Admin"]}]}"#;
    fs::write(&keys, identity).expect("written");
    let ports = galoo_harness::free_addresses(8).expect("free ports");
    let mut command = tokio::process::Command::new(&weed);
    command.args(["server", "-ip=127.0.0.1", "-ip.bind=127.0.0.1", "-s3", "-master.volumeSizeLimitMB=32"]);
    command.arg(format!("-dir={}", data.display())).arg(format!("-s3.config={}", keys.display()));
    let flags = ["master.port", "master.port.grpc", "volume.port", "volume.port.grpc", "filer.port", "filer.port.grpc"];
    for (flag, address) in flags.iter().chain(&["s3.port", "s3.port.grpc"]).zip(&ports) {
        command.arg(format!("-{flag}={}", address.port()));
    }
    let log = dir.path().join("weed.log");
    let store = support::done(async { galoo_harness::Process::start(command, &log) });
    let (files, objects) = (ports[4], ports[6]);
    // A directory below the filer's `/buckets` is an S3 bucket.
    let bucket = || {
        let mut stream = TcpStream::connect(files).ok()?;
        write!(stream, "POST /buckets/games/ HTTP/1.0\r\nContent-Length: 0\r\n\r\n").ok()?;
        let mut response = String::new();
        stream.read_to_string(&mut response).ok()?;
        (response.contains(" 201 ") || response.contains(" 409 ")).then_some(())
    };
    let since = Instant::now();
    while bucket().is_none() || TcpStream::connect(objects).is_err() {
        assert!(since.elapsed() < WAIT_MAX, "the store does not start: {}", store.end_of_log());
        thread::sleep(Duration::from_millis(50));
    }
    let config = dir.path().join("galoo.toml");
    fs::write(&config, "[iceberg]\nfolder = \"s3://games/lake\"\nevery_ms = 1000\n").expect("written");
    let mut nodes = support::cluster(dir.path(), 1)
        .with_arguments(&["--config", config.to_str().expect("a path")])
        .with_variable("AWS_ENDPOINT", format!("http://{objects}"))
        .with_variable("AWS_ALLOW_HTTP", "true")
        .with_variable("AWS_ACCESS_KEY_ID", "key")
        .with_variable("AWS_SECRET_ACCESS_KEY", "secret");
    support::done(nodes.form());
    support::done(nodes.galoo().run(&["game", "create", "g", "--addr", &nodes.grpc(0)]));
    for (player, time) in [("ann", "1777629600000"), ("bob", "1777679999000"), ("ann", "1777766400000")] {
        let append = ["append", "--game", "g", player, "login", "--time", time, "--addr", &nodes.grpc(0)];
        support::done(nodes.galoo().run(&append));
    }
    let copy = "COPY (SELECT player_id, event_time FROM events) TO 's3://games/logins' (FORMAT csv)";
    let pg = nodes.nodes()[0].pg.port();
    support::psql(pg, "g", copy).expect("copies");
    let again = support::psql(pg, "g", copy).expect_err("it is there");
    assert!(again.contains("already contains a completed export"), "{again}");
    let listed = support::get(files, "/buckets/games/logins/date=2026-05-03/part-0.csv");
    assert!(listed.ends_with("player_id,event_time\nann,2026-05-03T00:00:00Z\n"), "{listed}");
    let manifest = support::get(files, "/buckets/games/logins/_copy.json");
    assert!(manifest.contains(r#""date=2026-05-01/part-0.csv": 2"#), "{manifest}");

    let Some(python) = python_that_can(test, "import pyarrow, pyiceberg") else { return };
    let published = |players: &[&str]| {
        let mut command = Command::new(&python);
        command.arg(PUBLISHED).arg(format!("http://{objects}")).arg("s3://games/lake/g/events").args(players);
        run(command);
    };
    published(&["ann", "ann", "bob"]);
    support::done(nodes.galoo().run(&["append", "--game", "g", "cid", "login", "--addr", &nodes.grpc(0)]));
    published(&["ann", "ann", "bob", "cid"]);
}

/// An Iceberg table contains each event exactly once after repeated publishing, a shard split and a column type
/// widening.
#[test]
fn events_are_published_as_an_iceberg_table() {
    publish_iceberg_table("events_are_published_as_an_iceberg_table", None);
}

#[test]
#[ignore = "full tier: needs Java and Spark"]
fn spark_reads_a_published_iceberg_table() {
    let test = "spark_reads_a_published_iceberg_table";
    match env::var("GALOO_ICEBERG_JAR").ok().filter(|jar| fs::exists(jar).is_ok_and(|is_there| is_there)) {
        Some(jar) => publish_iceberg_table(test, Some(&jar)),
        None => skip_without(test, "spark", "GALOO_ICEBERG_JAR"),
    }
}

/// Publishes a table three times and checks each version with pyiceberg. With `jar`, Spark also checks the last one.
fn publish_iceberg_table(test: &str, jar: Option<&str>) {
    let Some(python) = python_that_can(test, "import psycopg, pyiceberg") else { return };
    let dir = tempfile::tempdir().expect("a temporary directory");
    let data = dir.path().join("data");
    let server = support::Server::start(&data, &[]);
    let (grpc, pg) = (server.grpc().to_string(), server.pg().port());
    let galoo = |arguments: &[&str]| {
        let output = support::galoo(&[arguments, &["--addr", &grpc]].concat());
        assert!(output.status.success(), "{arguments:?}: {}", String::from_utf8_lossy(&output.stderr));
    };
    galoo(&["game", "create", "lake", "--shards", "2"]);
    let import = |name: &str, events: std::ops::Range<i64>, properties: &dyn Fn(i64) -> String| {
        let path = dir.path().join(name);
        let lines = events.fold(String::new(), |mut lines, i| {
            // One event per hour from 2026-05-01.
            let (time, player, properties) = (1_777_593_600_000 + i * 3_600_000, i % 7, properties(i));
            let _ =
                writeln!(lines, r#"{{"player_id":"p{player}","event_time":{time},"event_type":"buy"{properties}}}"#);
            lines
        });
        fs::write(&path, lines).expect("written");
        galoo(&["import", path.to_str().expect("a path"), "--game", "lake"]);
    };
    let publish = |events: u64, jar: Option<&str>| {
        let mut command = Command::new(&python);
        command.args([ICEBERG, &pg.to_string()]).arg(data.join("copies/lake")).arg(events.to_string()).args(jar);
        run(command);
    };
    import("first.ndjson", 0..60, &|i| format!(r#","price":{},"level":{i}"#, 100 + i));
    publish(60, None);
    galoo(&["shard", "split", "s2"]);
    import("more.ndjson", 20..40, &|i| format!(r#","price":{i}.5,"Level":true,"note":"{i}""#));
    publish(20, None);
    import("last.ndjson", 60..61, &|_| r#","price":"free""#.to_owned());
    publish(1, jar);
    galoo(&["game", "create", "other"]);
    galoo(&["append", "--game", "other", "ann", "login"]);
    let other = support::psql(pg, "other", "COPY events TO 'lake' (FORMAT iceberg)").expect_err("refused");
    assert!(other.contains("does not belong to game"), "{other}");
}
