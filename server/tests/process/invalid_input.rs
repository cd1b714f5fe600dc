//! Invalid input through the CLI and gRPC gives a clear error and a nonzero exit code, and changes nothing (P9, clear
//! errors). The module also tests full disks and corrupt import files.

use std::{
    fs,
    io::Write,
    os::unix::ffi::OsStrExt,
    path::{Path, PathBuf},
    process::{Command, Output, Stdio},
    time::Duration,
};

use galoo_client::{Client, Error, Producer, Stored};
use galoo_proto::{
    admin::{CreateGameRequest, admin_client::AdminClient},
    command::rejection::Reason,
    data::{
        AppendRequest, AppendResponse, GetManyRequest, GetRequest, MutateRequest, append_part, data_client::DataClient,
    },
    value::{self, Event, Mutation, mutation::Change, value::Kind},
};
use serde_json::Value;
use tonic::{Code, codegen::http, transport::Channel};

use crate::support::{self, Server};

fn galoo(server: &Server, arguments: &[&str]) -> Output {
    let addr = server.grpc().to_string();
    let mut all = arguments.to_vec();
    all.extend(["--addr", &addr]);
    support::galoo(&all)
}

fn refused(server: &Server, arguments: &[&str], code: i32, words: &[&str]) {
    let output = galoo(server, arguments);
    let stderr = String::from_utf8_lossy(&output.stderr).into_owned();
    assert_eq!(output.status.code(), Some(code), "{arguments:?}: {stderr}");
    for word in words {
        assert!(stderr.contains(word), "{arguments:?} does not say {word:?}: {stderr}");
    }
}

fn done(server: &Server, arguments: &[&str]) -> String {
    let output = galoo(server, arguments);
    assert!(output.status.success(), "{arguments:?}: {}", String::from_utf8_lossy(&output.stderr));
    String::from_utf8(output.stdout).expect("UTF-8")
}

fn checksums(server: &Server) -> Vec<String> {
    let shards: Vec<Value> = serde_json::from_str(&done(server, &["checksum", "--game", "g", "--json"])).expect("JSON");
    shards.iter().map(|shard| shard["checksum"].to_string()).collect()
}

#[test]
fn bad_events_and_cells_are_refused_and_change_nothing() {
    let dir = tempfile::tempdir().expect("directory");
    let server = Server::start(&dir.path().join("data"), &[]);
    done(&server, &["game", "create", "g", "--shards", "3"]);
    done(&server, &["append", "--game", "g", "ann", "login"]);
    done(&server, &["put", "--game", "g", "ann", "s:name", "Ann"]);
    // The shard stores this rejection under the command's idempotency key, which changes the checksum but not the row.
    let row = done(&server, &["get", "--game", "g", "ann"]);
    refused(&server, &["put", "--game", "g", "ann", "s:name", "--increment", "1"], 3, &["s:name is not an integer"]);
    assert_eq!(done(&server, &["get", "--game", "g", "ann"]), row);
    let before = checksums(&server);
    let append = |rest: &[&'static str]| [&["append", "--game", "g"], rest].concat();
    let long: &'static str = "x".repeat(257).leak();
    let many = (0..257).map(|i| format!("\"p{i}\":1")).collect::<Vec<_>>().join(",");
    let many: &'static str = format!("{{{many}}}").leak();
    refused(&server, &append(&["", "login"]), 3, &["player_id is empty", "256"]);
    refused(&server, &append(&[long, "login"]), 3, &["player_id has 257 bytes", "256"]);
    refused(&server, &append(&["ann", ""]), 3, &["event_type is empty"]);
    let mut bytes = std::process::Command::new(env!("CARGO_BIN_EXE_galoo"));
    bytes.args(["append", "--addr", &server.grpc().to_string(), "--game", "g"]);
    let output = bytes.arg(std::ffi::OsStr::from_bytes(b"a\xff")).arg("login").output().expect("runs");
    let stderr = String::from_utf8_lossy(&output.stderr).into_owned();
    assert!(
        output.status.code() == Some(2) && stderr.contains("player_id is \"a\\xFF\"") && stderr.contains("UTF-8"),
        "{stderr}"
    );
    refused(&server, &append(&["ann", "login", "--time", "-1"]), 3, &["event_time_ms is -1"]);
    refused(&server, &append(&["ann", "login", "--time", "7258118400000"]), 3, &["7258118400000", "2200"]);
    refused(&server, &append(&["ann", "login", "--properties", "[1]"]), 3, &["properties is not valid", "[1]"]);
    refused(&server, &append(&["ann", "login", "--properties", "{\"a\":1,\"a\":2}"]), 3, &["\"a\" is given twice"]);
    refused(&server, &append(&["ann", "login", "--properties", many]), 3, &["257 properties", "256"]);
    refused(&server, &["append", "--game", "other", "ann", "login"], 3, &["game \"other\" does not exist"]);
    refused(&server, &["game", "create", "g"], 3, &["game \"g\" already exists"]);
    refused(&server, &["game", "create", "No"], 3, &["game is \"No\"", "[a-z][a-z0-9_]*"]);
    refused(&server, &["game", "create", "many", "--shards", "1025"], 3, &["shards has 1025", "1024"]);
    refused(&server, &["game", "create", "three", "--replicas", "3"], 3, &["replicas is 3", "1 nodes"]);
    refused(&server, &["game", "drop", "other"], 3, &["\"other\" does not exist"]);
    refused(&server, &["put", "--game", "g", "ann", "nofamily", "1"], 3, &["FAMILY:QUALIFIER"]);
    refused(&server, &["scan", "--game", "g", "--player", long], 3, &["player_id has 257 bytes"]);
    refused(&server, &["sql", "--game", "g", "-c", "delete from events"], 3, &["25006"]);
    refused(&server, &["append", "ann", "login"], 2, &["--game", "GALOO_GAME"]);
    refused(&server, &["append", "--game", "g", "ann"], 2, &["<EVENT_TYPE>"]);
    assert_eq!(checksums(&server), before);

    let runtime = tokio::runtime::Runtime::new().expect("runtime");
    runtime.block_on(async {
        let client = Client::connect(&server.grpc().to_string()).await.expect("connects");
        let event = |properties: String| Event {
            player_id: "ann".into(),
            event_time_ms: 1,
            event_type: "t".into(),
            properties,
            ..Default::default()
        };
        let append = async |events| {
            let request = AppendRequest { game: "g".into(), producer: None, events };
            client.append(request).await.expect_err("refused").to_string()
        };
        let long = event(format!("{{\"a\":\"{}\"}}", "x".repeat(1 << 20)));
        assert!(append(vec![long]).await.contains("event has 1048585 bytes; the limit is 1048576"));
        let too_many = append(vec![event(String::new()); 10_001]).await;
        assert!(too_many.contains("events has 10001 elements"), "{too_many}");
        let large = event(format!("{{\"a\":\"{}\"}}", "x".repeat(1 << 19)));
        let too_large = append(vec![large; 9]).await;
        assert!(too_large.contains("the limit is 4194304"), "{too_large}");
        // One invalid event causes its entire batch to be rejected.
        assert!(append(vec![event(String::new()), event("rubbish".into())]).await.contains("rubbish"));
    });
    assert_eq!(checksums(&server), before);
    assert!(server.stop().success());
}

/// gRPC rejects the same input as the CLI, with status codes that a client can distinguish.
#[test]
fn bad_input_over_grpc_is_refused_and_changes_nothing() {
    let dir = tempfile::tempdir().expect("directory");
    let server = Server::start(&dir.path().join("data"), &[]);
    done(&server, &["game", "create", "g", "--shards", "3"]);
    done(&server, &["append", "--game", "g", "ann", "login"]);
    let before = checksums(&server);
    let runtime = tokio::runtime::Runtime::new().expect("runtime");
    runtime.block_on(async {
        let channel = Channel::from_shared(format!("http://{}", server.grpc())).expect("an address");
        let channel = channel.connect().await.expect("connects");
        let (mut data, mut admin) = (DataClient::new(channel.clone()), AdminClient::new(channel.clone()));
        let event = |player: &str, event_time_ms, properties: &str| Event {
            player_id: player.to_owned(),
            event_time_ms,
            event_type: "t".to_owned(),
            properties: properties.to_owned(),
            ..Default::default()
        };
        let many = (0..257).map(|i| format!("\"p{i}\":1")).collect::<Vec<_>>().join(",");
        let large = format!("{{\"a\":\"{}\"}}", "x".repeat(1 << 20));
        for (game, event, code, words) in [
            ("g", event("", 1, ""), Code::InvalidArgument, ["player_id is empty", "256"]),
            ("g", event(&"x".repeat(257), 1, ""), Code::InvalidArgument, ["player_id has 257 bytes", "256"]),
            ("g", event("ann", -1, ""), Code::InvalidArgument, ["event_time_ms is -1", "0"]),
            ("g", event("ann", 7_258_118_400_000, ""), Code::InvalidArgument, ["7258118400000", "2200"]),
            ("g", event("ann", 1, "[1]"), Code::InvalidArgument, ["properties is not valid", "[1]"]),
            ("g", event("ann", 1, &format!("{{{many}}}")), Code::InvalidArgument, ["257 properties", "256"]),
            ("g", event("ann", 1, &large), Code::InvalidArgument, ["event has", "the limit is 1048576"]),
            ("other", event("ann", 1, ""), Code::NotFound, ["game \"other\"", "does not exist"]),
        ] {
            let request = AppendRequest { game: game.to_owned(), producer: None, events: vec![event] };
            let refused = data.append(request).await.expect_err("refused");
            let message = refused.message();
            assert!(refused.code() == code && words.iter().all(|word| message.contains(word)), "{refused:?}");
        }
        let change = |family: &str, change: Change| {
            let (family, qualifier) = (family.to_owned(), "x".to_owned());
            let mutation = Mutation { family, qualifier, change: Some(change), ..Mutation::default() };
            let (game, player_id) = ("g".to_owned(), "ann".to_owned());
            MutateRequest { game, player_id, mutations: vec![mutation], ..MutateRequest::default() }
        };
        let json = |text: &str| value::Value { kind: Some(Kind::Json(text.to_owned())) };
        let deep = ["[", "]"].map(|bracket| bracket.repeat(129)).concat();
        let other = Event { player_id: "bob".to_owned(), ..event("ann", 1, "") };
        for (request, words) in [
            (change("s", Change::Put(json("{\"a\":"))), ["value is not valid", "EOF while parsing"]),
            (change("s", Change::SetAdd(json(&deep))), ["nesting depth is 129", "the limit is 128"]),
            (change("", Change::Increment(1)), ["family is empty", "64"]),
            (change("s", Change::Put(value::Value::default())), ["value", "missing"]),
            (MutateRequest { events: vec![other], ..change("s", Change::Increment(1)) }, ["events.player_id", "bob"]),
        ] {
            let refused = data.mutate(request).await.expect_err("refused");
            let message = refused.message();
            let is_mentioned = words.iter().all(|word| message.contains(word));
            assert!(refused.code() == Code::InvalidArgument && is_mentioned, "{refused:?}");
        }
        let of_each = || Some(GetRequest { game: "g".to_owned(), ..GetRequest::default() });
        for (request, word) in [
            (GetManyRequest { of_each: of_each(), player_ids: vec![] }, "player_ids has 0"),
            (GetManyRequest { of_each: of_each(), player_ids: vec!["p".to_owned(); 1_001] }, "player_ids has 1001"),
            (GetManyRequest { of_each: None, player_ids: vec!["p".to_owned()] }, "of_each is missing"),
        ] {
            let refused = data.get_many(request).await.expect_err("refused");
            assert!(refused.code() == Code::InvalidArgument && refused.message().contains(word), "{refused:?}");
        }
        let twice = CreateGameRequest { name: "g".to_owned(), ..Default::default() };
        let refused = admin.create_game(twice).await.expect_err("refused");
        assert!(refused.code() == Code::AlreadyExists && refused.message().contains("\"g\""), "{refused:?}");

        // A request above the message size limit is rejected before its events are validated.
        let events = (0..9).map(|_| event("ann", 1, &large)).collect();
        let request = AppendRequest { game: "g".to_owned(), producer: None, events };
        let refused = data.append(request).await.expect_err("refused");
        assert_eq!(refused.code(), Code::InvalidArgument, "{refused:?}");
        assert!(
            ["request is too large", "9437", "8388608"].iter().all(|word| refused.message().contains(word)),
            "{refused:?}"
        );

        // Invalid UTF-8 must be sent as bytes, because a Rust string cannot hold it.
        let mut raw = tonic::client::Grpc::new(channel);
        raw.ready().await.expect("connected");
        let events = vec![RawEvent { player_id: vec![b'a', 0xff], event_time_ms: 1, event_type: b"t".to_vec() }];
        let request = tonic::Request::new(RawAppend { game: "g".to_owned(), events });
        let path = http::uri::PathAndQuery::from_static("/galoo.data.v1.Data/Append");
        let codec = tonic_prost::ProstCodec::<RawAppend, AppendResponse>::default();
        let refused = raw.unary(request, path, codec).await.expect_err("refused");
        let message = refused.message();
        assert_eq!(refused.code(), Code::InvalidArgument, "{refused:?}");
        assert!(message.contains("Event.player_id") && message.contains("not UTF-8"), "{message}");
    });
    assert_eq!(checksums(&server), before);
    assert!(server.stop().success());
}

/// An `AppendRequest` whose player ids can be arbitrary bytes.
#[derive(Clone, PartialEq, prost::Message)]
struct RawAppend {
    #[prost(string, tag = "1")]
    game: String,
    #[prost(message, repeated, tag = "3")]
    events: Vec<RawEvent>,
}

#[derive(Clone, PartialEq, prost::Message)]
struct RawEvent {
    #[prost(bytes = "vec", tag = "1")]
    player_id: Vec<u8>,
    #[prost(int64, tag = "2")]
    event_time_ms: i64,
    #[prost(bytes = "vec", tag = "3")]
    event_type: Vec<u8>,
}

fn login() -> Event {
    Event { player_id: "ann".to_owned(), event_time_ms: 1, event_type: "login".to_owned(), ..Default::default() }
}

/// A producer with a higher epoch fences its predecessor, and the predecessor's batches still deduplicate (P3, exactly
/// once).
#[test]
fn a_producer_of_a_lower_epoch_is_refused() {
    let dir = tempfile::tempdir().expect("directory");
    let server = Server::start(&dir.path().join("data"), &[]);
    done(&server, &["game", "create", "g", "--shards", "1"]);
    let runtime = tokio::runtime::Runtime::new().expect("runtime");
    runtime.block_on(async {
        let client = Client::connect(&server.grpc().to_string()).await.expect("connects");
        let append = async |producer: &Producer, number: u64| {
            let producer = Some(producer.stamp(number, number));
            client.append(AppendRequest { game: "g".to_owned(), producer, events: vec![login()] }).await
        };
        let register = || Producer::register(&client, "g", "source:shop");
        let old = register().await.expect("registers");
        assert_eq!(append(&old, 0).await.expect("is stored"), Stored { stored: 1, duplicates: 0 });
        let other = register().await.expect("registers").with_epoch(7);
        assert_eq!(append(&other, 0).await.expect("is known"), Stored { stored: 0, duplicates: 1 });
        let error = append(&old, 1).await.expect_err("fenced");
        let Error::Rejected { rejection, .. } = error else { panic!("{error}") };
        assert_eq!((rejection.reason(), rejection.limit), (Reason::ProducerFenced, 7));
        assert_eq!(append(&other, 1).await.expect("is stored"), Stored { stored: 1, duplicates: 0 });
    });
    assert!(server.stop().success());
}

/// If the caller cancels a send while an earlier batch is being retried, the stream still stores that batch (P3,
/// exactly once).
#[test]
fn a_batch_cancelled_during_a_retry_is_not_skipped() {
    let dir = tempfile::tempdir().expect("directory");
    let (data, full) = (dir.path().join("data"), dir.path().join("full.toml"));
    fs::write(&full, format!("[storage]\ndisk_reserve_bytes = {}\n", 1u64 << 60)).expect("writes");
    let server = Server::start(&data, &[]);
    done(&server, &["game", "create", "g", "--shards", "1"]);
    let address = server.grpc().to_string();
    let runtime = tokio::runtime::Runtime::new().expect("runtime");
    let (client, producer) = runtime.block_on(async {
        let client = Client::connect(&address).await.expect("connects");
        let producer = Producer::register(&client, "g", "source:shop").await.expect("registers");
        (client, producer)
    });
    assert!(server.stop().success());
    let server = Server::start_at(&data, &address, &["--config", full.to_str().expect("UTF-8")]);
    let mut stream = runtime.block_on(async {
        let mut stream = producer.stream(1).await.expect("opens");
        assert!(stream.send(0, vec![login()], false).await.expect("is on its way").is_empty());
        // The server rejects the first batch immediately, and the client then retries it for a minute.
        let next = tokio::time::timeout(Duration::from_secs(2), stream.send(1, vec![login()], false)).await;
        assert!(next.is_err(), "the disk is full: {next:?}");
        stream
    });
    assert!(server.stop().success());
    let server = Server::start_at(&data, &address, &[]);
    let responses = runtime.block_on(async {
        let mut responses = stream.send(1, vec![login()], false).await.expect("the first is stored");
        responses.extend(stream.finish().await.expect("the second too"));
        drop(client);
        responses
    });
    let stored: Vec<_> = responses.iter().map(|response| (response.number, response.stored.stored)).collect();
    assert_eq!(stored, [(0, 1), (1, 1)]);
    assert!(server.stop().success());
}

fn server_fails(data: &Path, arguments: &[&str], words: &[&str]) {
    let mut all = vec!["server", "--data-dir", data.to_str().expect("UTF-8")];
    all.extend(arguments);
    for (flag, addr) in [("--grpc", "127.0.0.1:0"), ("--pg", "127.0.0.1:0"), ("--http", "127.0.0.1:0")] {
        if !arguments.contains(&flag) {
            all.extend([flag, addr]);
        }
    }
    let output = support::galoo(&all);
    let stderr = String::from_utf8_lossy(&output.stderr).into_owned();
    assert!(!output.status.success());
    for word in words {
        assert!(stderr.contains(word), "{arguments:?} does not say {word:?}: {stderr}");
    }
}

#[test]
fn a_server_refuses_to_start_with_invalid_settings() {
    let dir = tempfile::tempdir().expect("directory");
    let data = dir.path().join("data");
    let server = Server::start(&data, &[]);
    done(&server, &["game", "create", "g"]);
    done(&server, &["append", "--game", "g", "ann", "login"]);
    let before = checksums(&server);
    server_fails(&data, &[], &["in use by another process"]);
    let other = dir.path().join("other");
    for (flag, protocol, taken) in [
        ("--grpc", "gRPC", server.grpc()),
        ("--pg", "the Postgres protocol", server.pg()),
        ("--http", "HTTP", server.http()),
    ] {
        let taken = taken.to_string();
        server_fails(&other, &[flag, &taken], &[&format!("cannot serve {protocol} on"), &taken, "in use"]);
    }
    server_fails(&other, &["--grpc", "0.0.0.0:0"], &["--grpc is 0.0.0.0:0", "--insecure"]);
    let config = dir.path().join("bad.toml");
    fs::write(&config, "[storage]\nseal_bytes = 3\n").expect("writes");
    server_fails(&other, &["--config", config.to_str().expect("UTF-8")], &["storage.seal_bytes is 3"]);
    fs::write(&config, "[tls]\ncertificate = \"/none.pem\"\nkey = \"/none.key\"\n").expect("writes");
    server_fails(&other, &["--config", config.to_str().expect("UTF-8")], &["tls: /none.pem: "]);
    fs::write(&config, "unknown = 1\n").expect("writes");
    server_fails(&other, &["--config", config.to_str().expect("UTF-8")], &["unknown"]);
    assert!(server.stop().success());
    let identity = data.join("node.json");
    let good = fs::read_to_string(&identity).expect("reads");
    let newest = galoo_proto::ClusterVersion::NEWEST.number();
    fs::write(&identity, good.replace(&format!("\"format\":{newest}"), "\"format\":99")).expect("writes");
    server_fails(&data, &[], &["has format 99", &format!("up to {newest}")]);
    fs::write(&identity, good).expect("writes");
    let server = Server::start(&data, &[]);
    assert_eq!(checksums(&server), before);
    assert!(server.stop().success());
}

fn import(server: &Server, file: &Path, more: &[&str]) -> (Option<i32>, Value, String) {
    let rejected = file.with_extension("rejected");
    let mut arguments = vec!["import", "--game", "g", "--json", "--rejected", rejected.to_str().expect("UTF-8")];
    arguments.push(file.to_str().expect("UTF-8"));
    arguments.extend(more);
    let output = galoo(server, &arguments);
    let report = serde_json::from_slice(&output.stdout).unwrap_or_default();
    (output.status.code(), report, String::from_utf8_lossy(&output.stderr).into_owned())
}

#[test]
fn a_corrupt_file_stores_complete_runs_and_resumes_after_repair() {
    let dir = tempfile::tempdir().expect("directory");
    let server = Server::start(&dir.path().join("data"), &[]);
    // The file is truncated well after its first runs of lines.
    let mut lines = event_lines(40_000);
    lines.insert_str(0, "{\"player\":\"\",\"ts_ms\":1,\"event\":\"e\"}\nrubbish\n");
    let intact = zstd::encode_all(lines.as_bytes(), 3).expect("compresses");
    let file = dir.path().join("events.ndjson.zst");
    fs::write(&file, &intact[..intact.len() * 2 / 3]).expect("writes");
    let (code, report, stderr) = import(&server, &file, &[]);
    assert_eq!(code, Some(3), "{stderr}");
    assert!(stderr.contains("events.ndjson.zst") && stderr.contains("line"), "{stderr}");
    let stored = report["events_stored"].as_u64().expect("a count");
    assert!(stored > 1_000 && (stored + 2) % 1_000 == 0, "{stored} events are no whole runs");
    assert_eq!(report["bad_lines"], 2);

    fs::File::create(&file).and_then(|mut file| file.write_all(&intact)).expect("writes");
    let (code, report, stderr) = import(&server, &file, &[]);
    assert!(code == Some(3) && stderr.contains("rejected 2 lines"), "{stderr}");
    assert_eq!(report["events_stored"].as_u64().map(|more| more + stored), Some(40_000));
    let rejected = fs::read_to_string(file.with_extension("rejected")).expect("dead letters");
    let letters: Vec<Value> = rejected.lines().map(|line| serde_json::from_str(line).expect("JSON")).collect();
    assert_eq!(letters.iter().map(|letter| letter["line"].as_u64()).collect::<Vec<_>>(), vec![Some(1), Some(2)]);
    let count =
        support::psql(server.pg().port(), "g", "select count(*), count(distinct n) from events").expect("answers");
    assert_eq!(count[0][0].as_deref(), Some("40000"));

    let (code, _, stderr) = import(&server, &dir.path().join("absent"), &[]);
    assert!(code == Some(3) && stderr.contains("absent"), "{stderr}");
    let (code, _, stderr) = import(&server, &file, &["--player-field", "who"]);
    assert!(code == Some(3) && stderr.contains("who"), "{stderr}");
}

/// A small tmpfs file system that is unmounted on drop.
struct SmallDisk {
    dir: tempfile::TempDir,
}

impl SmallDisk {
    /// Mounts the file system. Reports the test as skipped and returns `None` if mounting is not permitted.
    fn mount(test: &str) -> Option<Self> {
        let disk = Self { dir: tempfile::tempdir().expect("directory") };
        fs::create_dir(disk.path()).expect("directory");
        let mount =
            Command::new("mount").args(["-t", "tmpfs", "-o", "size=160m", "galoo-test"]).arg(disk.path()).output();
        if mount.is_ok_and(|done| done.status.success()) {
            return Some(disk);
        }
        eprintln!("SKIPPED {test}: no right to mount a file system");
        None
    }

    fn path(&self) -> PathBuf {
        self.dir.path().join("small")
    }

    /// Returns a path outside the small file system.
    fn outside(&self, name: &str) -> PathBuf {
        self.dir.path().join(name)
    }

    /// Writes a configuration file outside the small file system and returns its path.
    fn config(&self, settings: &str) -> String {
        let config = self.outside("config.toml");
        fs::write(&config, settings).expect("writes");
        config.to_str().expect("UTF-8").to_owned()
    }
}

impl Drop for SmallDisk {
    fn drop(&mut self) {
        let _ = Command::new("umount").arg("--lazy").arg(self.path()).status();
    }
}

/// A generator of pseudo-random digits, which compress poorly.
struct Digits(u64);

impl Digits {
    /// Returns a batch of 2,000 events of 50 players.
    fn events(&mut self) -> Vec<Event> {
        let event = |index| {
            let mut digits = String::new();
            for _ in 0..8 {
                self.0 = self.0.wrapping_mul(6_364_136_223_846_793_005).wrapping_add(1);
                digits.push_str(&self.0.to_string());
            }
            let properties = format!("{{\"digits\":\"{digits}\"}}");
            Event {
                player_id: format!("p{}", index % 50),
                event_time_ms: 1,
                event_type: "e".into(),
                properties,
                ..Default::default()
            }
        };
        (0..2_000).map(event).collect()
    }
}

/// On a full disk, the node rejects writes with an error that gives the free space and the reserve. It loses no
/// acknowledged data and accepts writes again once space is freed.
#[test]
#[ignore = "full tier: slow"]
fn a_full_disk_rejects_writes_until_space_is_freed() {
    let Some(disk) = SmallDisk::mount("a_full_disk_rejects_writes_until_space_is_freed") else { return };
    let reserve_bytes = 64 << 20;
    let settings = format!(
        "[storage]\ndisk_reserve_bytes = {reserve_bytes}\nmemtable_bytes = 8388608\nlog_bytes = 8388608\nseal_bytes = 2097152\n"
    );
    let server = Server::start(&disk.path().join("data"), &["--config", &disk.config(&settings)]);
    done(&server, &["game", "create", "g", "--shards", "1"]);
    let runtime = tokio::runtime::Runtime::new().expect("runtime");
    let addr = server.grpc().to_string();
    let mut client = runtime.block_on(DataClient::connect(format!("http://{addr}"))).expect("connects");
    let (mut stored, mut digits, mut ballast) = (0u64, Digits(1), None);
    let refusal = loop {
        let events = digits.events();
        let count = events.len() as u64;
        let request = AppendRequest { game: "g".into(), producer: None, events };
        let response = runtime.block_on(client.append(request)).expect("answers").into_inner();
        match response.parts[0].result.clone().expect("a result") {
            append_part::Result::Appended(appended) => stored += u64::from(appended.count),
            append_part::Result::Error(error) => break error,
        }
        assert!(stored < 4_000_000, "the disk is never full");
        if ballast.is_none() && stored > count {
            // A foreign file takes most of the free space.
            let file = disk.path().join("ballast");
            fs::write(&file, vec![0; 72 << 20]).expect("writes");
            ballast = Some(file);
        }
    };
    assert!(refusal.message.contains("bytes free") && refusal.message.contains("67108864"), "{}", refusal.message);
    // A rejected write changes nothing. Background work may have freed space for another batch, so append until one is
    // rejected.
    loop {
        let (before, events) = (checksums(&server), digits.events());
        let count = events.len() as u64;
        let request = AppendRequest { game: "g".into(), producer: None, events };
        let mut response = runtime.block_on(client.append(request)).expect("answers").into_inner();
        if let Some(append_part::Result::Error(_)) = response.parts.remove(0).result {
            assert_eq!(checksums(&server), before);
            break;
        }
        stored += count;
    }
    let count = || {
        let rows = support::psql(server.pg().port(), "g", "select count(*) from events").expect("answers");
        rows[0][0].clone().expect("a number").parse::<u64>().expect("a number")
    };
    assert_eq!(count(), stored, "reads go on");
    // A retrying client succeeds as soon as space is freed.
    let waiting = Command::new(env!("CARGO_BIN_EXE_galoo"))
        .args(["append", "--addr", &addr, "--game", "g", "p1", "late"])
        .stdout(Stdio::piped())
        .stderr(Stdio::piped())
        .spawn()
        .expect("starts");
    fs::remove_file(ballast.expect("written")).expect("removes");
    let done = waiting.wait_with_output().expect("ends");
    assert!(done.status.success(), "{}", String::from_utf8_lossy(&done.stderr));
    assert_eq!(count(), stored + 1);
    assert!(server.stop().success());
}

/// If a foreign file also consumes the reserve, a mandatory write fails and the node aborts instead of hanging. After
/// space is freed, the restarted node has all acknowledged data.
#[test]
fn a_node_that_cannot_write_aborts_without_data_loss() {
    let Some(disk) = SmallDisk::mount("a_node_that_cannot_write_aborts_without_data_loss") else { return };
    let config = disk.config("[storage]\ndisk_reserve_bytes = 0\nlog_bytes = 8388608\n");
    let arguments = ["--config", &config];
    let (data, ballast) = (disk.path().join("data"), disk.path().join("ballast"));
    // Keeps the server's log output off the full disk.
    let stderr = disk.outside("stderr");
    std::os::unix::fs::symlink(&stderr, data.with_extension("stderr")).expect("links");
    let server = Server::start(&data, &arguments);
    done(&server, &["game", "create", "g", "--shards", "1"]);
    done(&server, &["append", "--game", "g", "p1", "first"]);
    let filled = fs::write(&ballast, vec![0; 160 << 20]);
    assert!(filled.is_err(), "the disk has room for everything");

    let runtime = tokio::runtime::Runtime::new().expect("runtime");
    let mut client = runtime.block_on(DataClient::connect(format!("http://{}", server.grpc()))).expect("connects");
    // Appends until a request fails. The first ones can succeed, because the Raft log files have some allocated space
    // left.
    let (mut acknowledged, mut digits) = (0, Digits(1));
    let tried = loop {
        let events = digits.events();
        let tried = events.len() as u64;
        let request = AppendRequest { game: "g".into(), producer: None, events };
        let Ok(response) = runtime.block_on(client.append(request)) else { break tried };
        let part = response.into_inner().parts.remove(0).result;
        let Some(append_part::Result::Appended(appended)) = part else { break tried };
        acknowledged += u64::from(appended.count);
        assert!(acknowledged < 1_000_000, "the disk is never full");
    };
    let ended = server.gone();
    let log = fs::read_to_string(&stderr).expect("its log");
    assert!(!ended.success() && log.contains("aborting, the node recovers"), "{ended}; {log}");

    fs::remove_file(&ballast).expect("removes");
    let server = Server::start(&data, &arguments);
    let rows = support::psql(server.pg().port(), "g", "select count(*) from events").expect("answers");
    let stored: u64 = rows[0][0].as_deref().expect("a number").parse().expect("a number");
    // The first event and all acknowledged batches must be stored. The outcome of the last request is unknown.
    let all = acknowledged + 1;
    assert!(stored == all || stored == all + tried, "{stored} are stored, {all} acknowledged");
    assert!(server.stop().success());
}

/// Returns `count` NDJSON events with a property that compresses poorly.
fn event_lines(count: usize) -> String {
    let mut state = 7u64;
    let mut lines = String::new();
    for line in 0..count {
        state = state.wrapping_mul(6_364_136_223_846_793_005).wrapping_add(1);
        let player = line % 97;
        lines.push_str(&format!(
            "{{\"player\":\"p{player}\",\"ts_ms\":{line},\"event\":\"e\",\"n\":{line},\"x\":\"{state}\"}}\n"
        ));
    }
    lines
}

/// Compresses a text into one zstd frame with a checksum.
fn zstd_frame(text: &str) -> Vec<u8> {
    let mut encoder = zstd::stream::Encoder::new(Vec::new(), 3).expect("an encoder");
    encoder.include_checksum(true).expect("a checksum");
    encoder.write_all(text.as_bytes()).and_then(|()| encoder.finish()).expect("compresses")
}

/// Flips the first bit at or after byte `from` whose corruption only a checksum detects.
fn flip_unnoticed(packed: &[u8], from: usize) -> Vec<u8> {
    let decoding_error = |packed: &[u8]| {
        let input = Box::new(std::io::Cursor::new(packed.to_vec()));
        let mut decoded = galoo_import::compression::Decoded::new(input).expect("a format");
        let mut buffer = vec![0; 1 << 16];
        loop {
            match decoded.read(&mut buffer) {
                Ok(0) => return String::new(),
                Ok(_) => {}
                Err(error) => return error.to_string(),
            }
        }
    };
    let flip = |bit: usize| {
        let mut flipped = packed.to_vec();
        flipped[bit / 8] ^= 1 << (bit % 8);
        flipped
    };
    let mut all = (from * 8..packed.len() * 8).map(flip);
    all.find(|flipped| decoding_error(flipped).contains("checksum")).expect("a bit that only a checksum shows")
}

/// An import stores no line that may be affected by corruption that only a checksum detects. The repaired file is then
/// stored exactly once.
#[test]
#[ignore = "full tier: slow"]
fn corruption_detected_only_by_a_checksum_stores_no_wrong_events() {
    let dir = tempfile::tempdir().expect("directory");
    let server = Server::start(&dir.path().join("data"), &[]);
    let text = event_lines(40_000);
    let plain = dir.path().join("plain.ndjson");
    fs::write(&plain, &text).expect("writes");
    let gzip = Command::new("gzip").arg("-c").arg(&plain).output().expect("runs").stdout;
    let one_frame = zstd_frame(&text);
    let boundary = text.match_indices('\n').nth(30_499).map(|(at, _)| at + 1).expect("a line");
    let first_frame = zstd_frame(&text[..boundary]);
    let two_frames = [&first_frame[..], &zstd_frame(&text[boundary..])].concat();
    let offset = (first_frame.len() + two_frames.len()) / 2;
    // File name, intact content, corrupt content, number of events stored from the corrupt file, and expected message.
    let nothing = "nothing was imported";
    let cases = [
        ("middle.zst", &one_frame, flip_unnoticed(&one_frame, one_frame.len() / 2), 0, nothing),
        ("first-mib.zst", &one_frame, flip_unnoticed(&one_frame, one_frame.len() / 10), 0, nothing),
        ("middle.gz", &gzip, flip_unnoticed(&gzip, gzip.len() / 2), 0, nothing),
        ("first-mib.gz", &gzip, flip_unnoticed(&gzip, gzip.len() / 10), 0, nothing),
        ("first-frame.zst", &two_frames, flip_unnoticed(&two_frames, first_frame.len() / 2), 0, nothing),
        ("second-frame.zst", &two_frames, flip_unnoticed(&two_frames, offset), 30_000, "is corrupt after line 30500"),
    ];
    for (name, intact, corrupt, stored, words) in cases {
        let file = dir.path().join(name);
        fs::write(&file, corrupt).expect("writes");
        let (code, report, stderr) = import(&server, &file, &[]);
        assert_eq!(code, Some(3), "{name}: {stderr}");
        assert!(stderr.contains(name) && stderr.contains(words) && stderr.contains("checksum"), "{name}: {stderr}");
        assert_eq!(report["events_stored"].as_u64().unwrap_or(0), stored, "{name}");
        fs::write(&file, intact).expect("writes");
        let (code, report, stderr) = import(&server, &file, &[]);
        assert_eq!(code, Some(0), "{name}: {stderr}");
        assert_eq!(report["events_stored"], 40_000 - stored, "{name}");
        assert_eq!(report["duplicates"], stored, "{name}");
        let rows = support::psql(server.pg().port(), "g", "select count(*), count(distinct n) from events");
        assert_eq!(rows, Ok(vec![vec![Some("40000".to_owned()); 2]]), "{name}");

        // The next file has the same events, so this game would skip them.
        assert!(galoo(&server, &["game", "drop", "g"]).status.success());
    }
    assert!(server.stop().success());
}

/// Appending lines to a file does not change its detected fields. An import with different fields fails and explains
/// why.
#[test]
fn an_appended_file_keeps_its_fields() {
    let dir = tempfile::tempdir().expect("directory");
    let server = Server::start(&dir.path().join("data"), &[]);
    let file = dir.path().join("short.ndjson");
    let first = "{\"user\":\"ann\",\"time\":1700000000,\"type\":\"login\",\"what\":\"x\"}\n";
    let more = "{\"player_id\":\"bob\",\"user\":\"ann\",\"ts_ms\":1700000001000,\"time\":1700000002,\
                \"event_type\":\"y\",\"type\":\"move\",\"what\":\"x\"}\n";
    fs::write(&file, first).expect("writes");
    let (code, report, stderr) = import(&server, &file, &[]);
    assert_eq!((code, &report["events_stored"]), (Some(0), &Value::from(1)), "{stderr}");
    assert_eq!(report["time_range_ms"], serde_json::json!([1_700_000_000_000_i64, 1_700_000_000_000_i64]));

    fs::write(&file, [first, &more.repeat(50)].concat()).expect("writes");
    let (code, report, stderr) = import(&server, &file, &[]);
    assert_eq!((code, &report["events_stored"]), (Some(0), &Value::from(50)), "{stderr}");
    let chosen = ["player_field", "time_field", "time_unit", "type_field"].map(|key| report[key].as_str());
    assert_eq!(chosen, [Some("user"), Some("time"), Some("s"), Some("type")]);
    assert_eq!(report["time_range_ms"], serde_json::json!([1_700_000_000_000_i64, 1_700_000_002_000_i64]));

    let (code, _, stderr) = import(&server, &file, &["--type-field", "what"]);
    assert_eq!(code, Some(3), "{stderr}");
    for word in
        ["was already used for different content", "has changed", "different fields", "--player-field", "--type-field"]
    {
        assert!(stderr.contains(word), "no {word:?} in {stderr}");
    }
    let rows = support::psql(server.pg().port(), "g", "select count(*) from events").expect("answers");
    assert_eq!(rows[0][0].as_deref(), Some("51"));
    assert!(server.stop().success());
}
