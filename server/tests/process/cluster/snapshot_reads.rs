//! Reads of several shards see one instant.
//!
//! One client writes the numbers 0, 1, 2, ... to different players, each after the previous acknowledgement. A read
//! that contains a number must contain all lower ones.

use std::{
    fs,
    sync::atomic::{AtomicBool, AtomicU64, Ordering},
    thread,
    time::{SystemTime, UNIX_EPOCH},
};

use galoo_client::Client;
use galoo_harness::tier;
use galoo_proto::{
    data::{ExportStateRequest, GetManyRequest, GetRequest, MutateRequest, ScanGameRequest, TransactRequest},
    value::{Event, Mutation, PlayerWrite, Value, mutation::Change, value::Kind},
};
use tokio_postgres::{NoTls, SimpleQueryMessage};
use tokio_stream::StreamExt;

use super::{
    Nodes,
    clocks::set_clock,
    galoo,
    members::{StopOnDrop, shards},
    support::{self, done},
    wait_until,
};

const PLAYERS: u64 = 24;
/// Keeps the default history, because the tests read the past.
const CONFIG: &str = "[cluster]\nbalance = false\n";

/// Writes each number as an event and into the cell `s:n` of player `number % PLAYERS`.
fn write_until(addrs: &str, ended: &AtomicBool, written: &AtomicU64) {
    done(async {
        let client = Client::connect(addrs).await?;
        let producer = galoo_client::Producer::register(&client, "g", "counter").await?;
        while !ended.load(Ordering::Relaxed) {
            let number = written.load(Ordering::Relaxed);
            let player_id = format!("p{}", number % PLAYERS);
            let change = Some(Change::Put(Value { kind: Some(Kind::Int(number as i64)) }));
            let (event_type, properties) = ("count".to_owned(), format!(r#"{{"n":{number}}}"#));
            let request = MutateRequest {
                game: "g".to_owned(),
                producer: Some(producer.stamp(number + 1, number + 1)),
                mutations: vec![Mutation { family: "s".into(), qualifier: "n".into(), change, ..Default::default() }],
                events: vec![Event { player_id: player_id.clone(), event_type, properties, ..Default::default() }],
                player_id,
                ..Default::default()
            };
            client.mutate(request).await?.expect("is not rejected");
            written.fetch_add(1, Ordering::Relaxed);
        }
        Ok(())
    });
}

/// Creates the game, and runs `read` while the numbers are written. Its argument counts the acknowledged writes.
fn while_writing(nodes: &Nodes, replicas: &str, read: impl FnOnce(&AtomicU64)) {
    let addrs = nodes.addresses();
    galoo(&["game", "create", "g", "--shards", "6", "--groups", "6", "--replicas", replicas, "--addr", &addrs])
        .expect("created");
    let (ended, written) = (AtomicBool::new(false), AtomicU64::new(0));
    thread::scope(|scope| {
        let _stop = StopOnDrop(&ended);
        let writer = scope.spawn(|| write_until(&addrs, &ended, &written));
        wait_until("every player is written", || {
            (written.load(Ordering::Relaxed) > PLAYERS || writer.is_finished()).then_some(())
        });
        read(&written);
    });
}

/// A Postgres connection that is kept across statements.
struct Session(tokio_postgres::Client);

impl Session {
    fn open(nodes: &Nodes, node: usize) -> Self {
        done(async {
            let parameters = format!("host=127.0.0.1 port={} user=galoo dbname=g", nodes.pg(node));
            let (client, connection) = tokio_postgres::connect(&parameters, NoTls).await?;
            tokio::spawn(connection);
            Ok(Self(client))
        })
    }

    /// Returns the cells of all rows.
    fn try_query(&self, sql: &str) -> Result<Vec<String>, String> {
        let messages = done(async { Ok(self.0.simple_query(sql).await) }).map_err(|error| format!("{error:?}"))?;
        let cells = |message: &SimpleQueryMessage| match message {
            SimpleQueryMessage::Row(row) => (0..row.len()).map(|at| row.get(at).unwrap_or("").to_owned()).collect(),
            _ => Vec::new(),
        };
        Ok(messages.iter().flat_map(cells).collect())
    }

    fn query(&self, sql: &str) -> Vec<String> {
        self.try_query(sql).unwrap_or_else(|error| panic!("{sql}: {error}"))
    }

    /// Checks that the cells of a query's result are equal, and returns their value.
    fn equal(&self, sql: &str) -> u64 {
        let cells = self.query(sql);
        assert!(cells.iter().all(|cell| *cell == cells[0]), "{sql} read no single instant: {cells:?}");
        cells[0].parse().expect("a number")
    }
}

const EVENTS: &str = "select count(*), max(n) + 1 from events";

fn assert_no_gap(description: &str, mut numbers: Vec<u64>) {
    numbers.sort_unstable();
    let gap = numbers.windows(2).find(|pair| pair[0] + 1 != pair[1]);
    assert!(!numbers.is_empty() && gap.is_none(), "{description} has a gap at {gap:?}");
}

fn get_many(client: &Client, qualifier: &str) -> Vec<u64> {
    let of_each =
        Some(GetRequest { game: "g".into(), family: "s".into(), qualifier: qualifier.into(), ..Default::default() });
    let request = GetManyRequest { of_each, player_ids: (0..PLAYERS).map(|player| format!("p{player}")).collect() };
    let players = done(async { Ok(client.get_many(request).await?) });
    let number = |value: Option<Value>| match value.and_then(|value| value.kind) {
        Some(Kind::Int(number)) => number as u64,
        other => panic!("not a number: {other:?}"),
    };
    players.into_iter().flat_map(|player| player.cells).map(|cell| number(cell.value)).collect()
}

fn number_in(properties: &str) -> u64 {
    serde_json::from_str::<serde_json::Value>(properties).expect("JSON")["n"].as_u64().expect("a number")
}

fn scan_game(client: &Client) -> Vec<u64> {
    done(async {
        let mut pages = Box::pin(client.scan_game(ScanGameRequest { game: "g".into(), ..Default::default() }).await?);
        let mut numbers = Vec::new();
        while let Some(page) = pages.next().await {
            numbers
                .extend(page?.events.iter().flat_map(|stored| &stored.event).map(|event| number_in(&event.properties)));
        }
        Ok(numbers)
    })
}

/// The clocks of the nodes differ by half a second, which is within the offset limit.
fn skewed_nodes() -> Nodes {
    let mut nodes = Nodes::with_config(3, CONFIG);
    set_clock(&mut nodes, 1, Some("+0.5"));
    done(nodes.form());
    nodes
}

#[test]
fn queries_and_scans_see_one_instant() {
    let nodes = skewed_nodes();
    while_writing(&nodes, "3", |written| {
        let sessions = [0, 1, 2].map(|node| Session::open(&nodes, node));
        sessions[0].query(
            "create rollup daily as select time_bucket('1 day', event_time) as day, count(*) as events from events \
             group by 1",
        );
        let clients = [0, 1, 2].map(|node| done(async { Ok(Client::connect(&nodes.grpc(node)).await?) }));
        for round in 0..tier::pick(30, 300) {
            let (session, client) = (&sessions[round % 3], &clients[round % 3]);
            let acknowledged = written.load(Ordering::Relaxed);
            assert!(session.equal(EVENTS) >= acknowledged, "an acknowledged write is missing");
            session.equal(
                "select (select sum(events) from daily), (select max(n) + 1 from events), \
                 (select max(cast(value as bigint)) + 1 from state)",
            );
            assert_no_gap("GetMany", get_many(client, "n"));
            assert_no_gap("ScanGame", scan_game(client));
        }
    });
}

/// Gives every player the cell `s:boost`. All of them expire at the same time, in two seconds.
fn put_boosts(client: &Client) {
    let now_ms = SystemTime::now().duration_since(UNIX_EPOCH).expect("after 1970").as_millis() as u64;
    let boost = Mutation {
        family: "s".into(),
        qualifier: "boost".into(),
        change: Some(Change::Put(Value { kind: Some(Kind::Int(1)) })),
        expires_at_ms: Some(now_ms + 2_000),
        ..Default::default()
    };
    let write =
        |player| PlayerWrite { player_id: format!("p{player}"), mutations: vec![boost.clone()], ..Default::default() };
    let request = TransactRequest { game: "g".into(), writes: (0..PLAYERS).map(write).collect(), ..Default::default() };
    done(async { Ok(client.transact(request).await?) }).expect("is not rejected");
}

fn exported_boosts(client: &Client) -> u64 {
    done(async {
        let request = ExportStateRequest { game: "g".into(), families: Vec::new() };
        let mut pages = Box::pin(client.export_state(request).await?);
        let mut count = 0;
        while let Some(page) = pages.next().await {
            count += page?.rows.iter().flat_map(|row| &row.cells).filter(|cell| cell.qualifier == "boost").count();
        }
        Ok(count as u64)
    })
}

/// Each shard is on one node, so for half a second the cells have expired by the clocks of only some shards.
#[test]
fn cells_with_one_expiry_time_expire_together() {
    let nodes = skewed_nodes();
    while_writing(&nodes, "1", |_| {
        let sessions = [0, 1, 2].map(|node| Session::open(&nodes, node));
        let clients = [0, 1, 2].map(|node| done(async { Ok(Client::connect(&nodes.grpc(node)).await?) }));
        put_boosts(&clients[0]);
        wait_until("the cells have expired", || {
            let mut live = 0;
            for (node, (session, client)) in sessions.iter().zip(&clients).enumerate() {
                for (read, count) in [
                    ("SQL", session.equal("select count(*) from state where qualifier = 'boost'")),
                    ("GetMany", get_many(client, "boost").len() as u64),
                    ("ExportState", exported_boosts(client)),
                ] {
                    assert!(count == 0 || count == PLAYERS, "{read} on node {node} found {count} of {PLAYERS} cells");
                    live += count;
                }
            }
            (live == 0).then_some(())
        });
    });
}

#[test]
#[ignore = "full tier: slow"]
fn exports_see_one_instant_and_the_past_is_repeatable() {
    let nodes = skewed_nodes();
    while_writing(&nodes, "3", |written| {
        for round in 0..tier::pick(3, 30) {
            let (node, acknowledged) = (round % 3, written.load(Ordering::Relaxed));
            let session = Session::open(&nodes, node);
            session.query(&format!("copy (select n from events) to 'out{round}' (format ndjson)"));
            let file = nodes.nodes()[node].data.join(format!("copies/out{round}/part-0.ndjson"));
            let numbers: Vec<u64> = fs::read_to_string(file).expect("reads").lines().map(number_in).collect();
            assert!(numbers.len() as u64 >= acknowledged, "the export lacks an acknowledged write");
            assert_no_gap("the export", numbers);

            // The slower clocks have not reached this time yet.
            let newest = session.query("select max(ingest_time) + interval '200 milliseconds' from events").remove(0);
            let past = format!("select count(*), sum(n) from events as of '{newest}'");
            let (first, then) = (session.query(&past), written.load(Ordering::Relaxed));
            wait_until("every shard is written", || (written.load(Ordering::Relaxed) > then + PLAYERS).then_some(()));
            assert_eq!(session.query(&past), first, "{past}");
        }
    });
}

#[test]
fn repeatable_read_holds_one_snapshot_and_rollback_warns_of_ddl() {
    let nodes = Nodes::formed(1);
    let addr = nodes.grpc(0);
    galoo(&["game", "create", "g", "--shards", "2", "--addr", &addr]).expect("created");
    let append = || galoo(&["append", "ann", "login", "--game", "g", "--addr", &addr]).expect("stored");
    let (session, count) = (Session::open(&nodes, 0), "select count(*) from events");
    for (begin, level, holds) in [
        ("begin", "read committed", false),
        ("begin isolation level repeatable read", "repeatable read", true),
        ("start transaction read only, isolation level serializable", "serializable", true),
        ("begin; set transaction isolation level repeatable read", "repeatable read", true),
        ("begin; set transaction_isolation = 'serializable'", "serializable", true),
        ("begin", "read committed", false),
        ("set session characteristics as transaction isolation level serializable; begin", "serializable", true),
        ("begin isolation level read committed", "read committed", false),
    ] {
        session.query(begin);
        assert_eq!(session.query("show transaction_isolation"), [level], "{begin}");
        let before = session.equal(count);
        append();
        let prepared: i64 = done(async { Ok(session.0.query_one(count, &[]).await?.get(0)) });
        assert_eq!([session.equal(count), prepared as u64], [before + u64::from(!holds); 2], "{begin}");
        session.query("commit");
        assert_eq!(session.equal(count), before + 1, "{begin}");
    }
    let late = session.try_query("begin; select 1; set transaction isolation level read committed");
    assert!(late.expect_err("is rejected").contains("before any query"));

    let warnings = |sql: &str| {
        let mut psql = tokio::process::Command::new("psql");
        psql.args([&format!("host=127.0.0.1 port={} user=galoo dbname=g", nodes.pg(0)), "--no-psqlrc", "-c", sql]);
        String::from_utf8(support::output(psql, super::WAIT_MAX).stderr).expect("UTF-8")
    };
    assert!(warnings("begin; create view one as select 1; rollback").contains("not rolled back"));
    assert_eq!(warnings("select * from one; begin; drop view one; commit; begin; rollback"), "");
}

/// No node has every shard, and the replicas keep moving.
#[test]
#[ignore = "full tier: slow"]
fn queries_succeed_while_replicas_move() {
    let mut nodes = Nodes::with_config(5, CONFIG);
    done(nodes.form());
    while_writing(&nodes, "3", |_| {
        let (addr, moved) = (nodes.grpc(0), AtomicBool::new(false));
        thread::scope(|scope| {
            let _stop = StopOnDrop(&moved);
            let read = |node| {
                let (nodes, moved) = (&nodes, &moved);
                scope.spawn(move || {
                    let session = Session::open(nodes, node);
                    while !moved.load(Ordering::Relaxed) {
                        session.equal(EVENTS);
                    }
                })
            };
            let _readers = [0, 3].map(read);
            for shard in shards(&addr).iter().cycle().take(tier::pick(4, 24)) {
                let id = shard["shard"].to_string();
                let now = shards(&addr).into_iter().find(|other| other["shard"] == shard["shard"]).expect("listed");
                let voters: Vec<u64> = super::rows(&now, "voters").filter_map(serde_json::Value::as_u64).collect();
                // Remove the replica from a node that is being queried, if one has it.
                let from = *voters.iter().find(|node| [1, 4].contains(*node)).unwrap_or(&voters[0]);
                let to = (1..=5).find(|node| !voters.contains(node)).expect("a free node");
                let [from, to] = [from, to].map(|node| node.to_string());
                wait_until("the replica moves", || {
                    galoo(&["shard", "move", &id, "--from", &from, "--to", &to, "--addr", &addr]).ok()
                });
            }
        });
    });
}
