//! Tests through a socket against an in-process node. `server/tests/redis/` has those with real clients and clusters.

mod large;

use std::{net::SocketAddr, sync::Arc, time::Duration};

use galoo_node::{Node, NodeHandle, Workers, blocking, service::RowConsistency};
use galoo_proto::{
    data::MutateRequest,
    value::{Invariant, Mutation, Null, Value, mutation::Change, value::Kind},
};
use tokio::{
    io::{AsyncBufReadExt, AsyncReadExt, AsyncWriteExt, BufReader},
    net::{TcpListener, TcpStream},
    sync::watch,
    task::JoinSet,
};

use crate::{Config, serve, store::layout::HEADERS};

const CONNECTIONS_MAX: usize = 20;

/// A node with two listeners. They share no queues or locks, so their writes conflict like those of two nodes.
struct Fixture {
    node: Arc<Node>,
    addresses: Vec<SocketAddr>,
}

async fn with_node(test: impl AsyncFnOnce(&Fixture)) {
    let directory = tempfile::tempdir().unwrap();
    let (stop, stopped) = watch::channel(false);
    let handle = Arc::new(NodeHandle::open(galoo_node::Config::new(directory.path().into()), stopped.clone()).unwrap());
    let node = handle.start_node().await.unwrap();
    let workers = Workers::spawn(&node, &tokio::runtime::Handle::current(), None, &stopped);
    handle.serve();
    let (mut fixture, mut servers) = (Fixture { node: node.clone(), addresses: Vec::new() }, JoinSet::new());
    for _ in 0..2 {
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        fixture.addresses.push(listener.local_addr().unwrap());
        let config = Config { game: "redis".into(), connections_max: CONNECTIONS_MAX };
        servers.spawn(serve(node.clone(), listener, config, stopped.clone()));
    }
    let mut idle = fixture.client(0).await;
    idle.check("PING => +PONG").await;
    test(&fixture).await;
    stop.send_replace(true);
    servers.join_all().await;
    assert_eq!(idle.reply().await, "");
    workers.join().await;
    blocking(move || node.stop()).await.unwrap();
}

impl Fixture {
    async fn client(&self, listener: usize) -> Client {
        Client(BufReader::new(TcpStream::connect(self.addresses[listener]).await.unwrap()))
    }

    /// Changes a cell of the player `ann` as a gRPC client does.
    async fn write(&self, family: &str, qualifier: &str, value: Option<Kind>) {
        let change =
            Some(value.map_or(Change::Delete(Null::Null.into()), |kind| Change::Put(Value { kind: Some(kind) })));
        let mutations =
            vec![Mutation { family: family.into(), qualifier: qualifier.into(), change, ..Mutation::default() }];
        let request =
            MutateRequest { game: "redis".into(), player_id: "ann".into(), mutations, ..MutateRequest::default() };
        self.node.writes().mutate(request).await.unwrap().unwrap();
    }

    async fn read(&self, player: &str, family: &str, qualifier: &str) -> Option<Kind> {
        let rows = self.node.reads().read_rows("redis", &[player.into()], RowConsistency::Instant).await.unwrap();
        rows.cell(player, family, qualifier).unwrap()?.value?.kind
    }
}

async fn eventually(mut condition: impl AsyncFnMut() -> bool) {
    let wait = async {
        while !condition().await {
            tokio::time::sleep(Duration::from_millis(10)).await;
        }
    };
    tokio::time::timeout(Duration::from_secs(120), wait).await.unwrap();
}

struct Client(BufReader<TcpStream>);

impl Client {
    async fn send(&mut self, text: &str) {
        self.0.write_all(text.as_bytes()).await.unwrap();
    }

    /// Reads a RESP2 reply as words, without the lengths of strings. Returns an empty string after the last one.
    async fn reply(&mut self) -> String {
        let (mut words, mut left) = (Vec::new(), 1);
        while left > 0 {
            let mut line = String::new();
            self.0.read_line(&mut line).await.unwrap();
            let mut word = line.trim_end().to_owned();
            let length = |prefix| word.strip_prefix(prefix).and_then(|length: &str| length.parse::<usize>().ok());
            left = left - 1 + length('*').unwrap_or(0);
            if let Some(length) = length('$') {
                let mut value = vec![0; length + 2];
                self.0.read_exact(&mut value).await.unwrap();
                word = String::from_utf8_lossy(&value[..length]).into_owned();
            }
            words.push(word);
        }
        words.join(" ")
    }

    async fn call(&mut self, command: &str) -> String {
        self.send(&format!("{command}\r\n")).await;
        self.reply().await
    }

    /// Sends lines of the form `COMMAND => START OF REPLY` as one pipeline.
    async fn check(&mut self, script: &str) {
        let lines: Vec<_> = script.lines().map(|line| line.split_once(" => ").unwrap()).collect();
        self.send(&lines.iter().map(|(command, _)| format!("{command}\r\n")).collect::<String>()).await;
        for (command, expected) in lines {
            let reply = self.reply().await;
            let is_expected = reply == expected || (expected.starts_with('-') && reply.starts_with(expected));
            assert!(is_expected, "{command:.80}: {reply:.200} is not {expected}");
        }
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_hash_is_its_family_whichever_client_writes_it() {
    with_node(async |fixture| {
        let mut client = fixture.client(0).await;
        client
            .check("HSET {ann}:bag a 1 c 007 e 5 => :3\nSET ann x => +OK\nSET {ann} y => +OK\nRPUSH x:{ann} z => :1")
            .await;
        assert_eq!(fixture.read("ann", "bag", "a").await, Some(Kind::Int(1)));
        assert_eq!(fixture.read("ann", "bag", "c").await, Some(Kind::String("007".into())));
        fixture.write("bag", "b", Some(Kind::Bool(true))).await;
        fixture.write("bag", "e", None).await;
        fixture.write("wallet", "gold", Some(Kind::Int(9))).await;
        let script = "HLEN {ann}:bag => :3
            HDEL {ann}:bag a => :1
            HSET {ann}:bag bb 2 z 3 => :2
            HGETALL {ann}:bag => *8 b true bb 2 c 007 z 3
            HINCRBY {ann}:bag z 1 => :4
            HGET {ann}:wallet gold => 9
            MGET ann {ann} => *2 x y
            DEL ann {ann} x:{ann} => :3
            KEYS * => *1 {ann}:bag
            FLUSHALL => +OK
            DBSIZE => :0";
        client.check(script).await;
        assert_eq!(fixture.read("ann", "bag", "b").await, None);
        assert_eq!(fixture.read("ann", "wallet", "gold").await, Some(Kind::Int(9)));

        client.check("WATCH {ann}:wallet => +OK").await;
        fixture.write("wallet", "gold", Some(Kind::Int(8))).await;
        client.check("MULTI => +OK\nEXEC => *-1").await;

        // A rejected command does not take the rest of its pipeline with it.
        let floor =
            Invariant { name: "solvent".into(), family: "wallet".into(), floor: Some(0), ..Invariant::default() };
        fixture.node.catalog().set_invariant("redis", floor).await.unwrap();
        client
            .check("INCR a => :1\nHINCRBY {ann}:wallet gold -9 => -ERR\nINCR a => :2\nHGET {ann}:wallet gold => 8")
            .await;
        // A later command of the pipeline does not hide the violation.
        client.check("HINCRBY {ann}:wallet gold -9 => -ERR invariant\nHSET {ann}:wallet gold 7 => :0").await;
    })
    .await;
}

#[tokio::test(flavor = "multi_thread")]
async fn expired_keys_are_deleted_without_later_writes_of_other_clients() {
    with_node(async |fixture| {
        let mut client = fixture.client(0).await;
        let script = "SET s v PX 50 => +OK
            SET kept v EX 1000 => +OK
            PERSIST kept => :1
            SADD set a => :1
            HSET {ann}:bag old 1 => :1
            PEXPIRE set 50 => :1
            PEXPIRE {ann}:bag 50 => :1";
        client.check(script).await;
        eventually(async || client.call("EXISTS s set {ann}:bag").await == ":0").await;
        fixture.write("bag", "new", Some(Kind::Int(2))).await;
        client.check("HGETALL {ann}:bag => *2 new 2\nTTL {ann}:bag => :-1").await;
        eventually(async || fixture.read("set", HEADERS, "set").await.is_none()).await;
        eventually(async || fixture.read("s", "redis", "value").await.is_none()).await;
        eventually(async || fixture.read("ann", "bag", "old").await.is_none()).await;
        client.check("HGETALL {ann}:bag => *2 new 2\nSADD set b => :1\nSMEMBERS set => *1 b\nTTL kept => :-1").await;
    })
    .await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_key_that_an_invariant_keeps_does_not_stop_the_sweep() {
    with_node(async |fixture| {
        let mut client = fixture.client(0).await;
        // Only an expiry that precedes the invariant is accepted.
        client.check("HSET {ann}:bank coins 5 => :1\nPEXPIRE {ann}:bank 3000 => :1\nSADD {ann}:set a => :1").await;
        let conserved =
            Invariant { name: "coins".into(), family: "bank".into(), conserved: true, ..Invariant::default() };
        fixture.node.catalog().set_invariant("redis", conserved).await.unwrap();
        client.check("PEXPIRE {ann}:set 3050 => :1").await;
        eventually(async || fixture.read("ann", HEADERS, "{ann}:set").await.is_none()).await;
        assert_eq!(fixture.read("ann", "bank", "coins").await, Some(Kind::Int(5)));
    })
    .await;
}

#[tokio::test(flavor = "multi_thread")]
async fn transactions_follow_redis() {
    with_node(async |fixture| {
        let (mut client, mut other) = (fixture.client(0).await, fixture.client(1).await);
        let script = "EXEC => -ERR EXEC without MULTI
            MULTI => +OK
            SET a x => +QUEUED
            PING => +QUEUED
            INCR a => +QUEUED
            INCR b => +QUEUED
            EXEC => *4 +OK +PONG -ERR value is not an integer or out of range :1
            MULTI => +OK
            INCR b => +QUEUED
            GET => -ERR wrong number
            EXEC => -EXECABORT
            WATCH {t}a b => +OK";
        client.check(script).await;
        other.check("SET {t}b 1 => +OK").await;
        client.check("MULTI => +OK\nINCR b => +QUEUED\nEXEC => *1 :2\nWATCH b => +OK").await;
        other.check("SET b 2 => +OK").await;
        client.check("MULTI => +OK\nINCR b => +QUEUED\nEXEC => *-1\nGET b => 2\nMULTI => +OK\nEXEC => *0").await;

        let keys = |count| (0..count).map(|index| format!(" k{index}")).collect::<String>();
        let pairs = |count| (0..count).map(|index| format!(" k{index} v")).collect::<String>();
        let (many, fields) = (keys(200), pairs(2_500));
        client.check(&format!("MSET{} => +OK", pairs(64))).await;
        client.check(&format!("EXISTS{many} => :64\nDEL{many} => :64\nHSET h{fields} => :2500\nHLEN h => :2500")).await;
        // Repeated reads of one family trigger a prefetch, which must not change the set of fields.
        client.check(&format!("HDEL h{many} => :200")).await;
        client.check(&format!("HSET h{} => :700\nHLEN h => :3000", pairs(3_000))).await;
    })
    .await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_transaction_has_up_to_ten_thousand_rows() {
    with_node(async |fixture| {
        let mut client = fixture.client(0).await;
        let mut set_all = async |count: usize| {
            let commands: String = (0..count).map(|index| format!("SET k{index} {count}\r\n")).collect();
            client.send(&format!("MULTI\r\n{commands}EXEC\r\n")).await;
            for _ in 0..=count {
                client.reply().await;
            }
            client.reply().await
        };
        assert!(set_all(2_000).await.starts_with("*2000 +OK"));
        assert!(set_all(10_001).await.starts_with("-ERR a command, script or transaction can use at most 10000 keys"));
        client.check("MGET k0 k1999 k2000 => *3 2000 2000 $-1").await;
    })
    .await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_scan_returns_each_key_of_its_database_once_with_cursors_that_fit_in_a_double() {
    with_node(async |fixture| {
        let mut client = fixture.client(0).await;
        let mut expected: Vec<String> = (0..200).map(|index| format!("k{index}")).collect();
        let pairs: String = expected.iter().map(|key| format!(" {key} v")).collect();
        client.check(&format!("SET k0 other => +OK\nSET only0 v => +OK\nSELECT 1 => +OK\nMSET{pairs} => +OK")).await;
        let mut found = Vec::new();
        let mut cursor = 0;
        loop {
            let reply = client.call(&format!("SCAN {cursor} COUNT 7")).await;
            let words: Vec<&str> = reply.split(' ').collect();
            found.extend(words[3..].iter().map(ToString::to_string));
            cursor = words[1].parse::<u64>().unwrap();
            assert!(cursor < 1 << 53);
            if cursor == 0 {
                break;
            }
        }
        found.sort();
        expected.sort();
        assert_eq!(found, expected);

        client.check("FLUSHDB => +OK\nSADD s a => :1\nPEXPIRE s 1 => :1\nSET k0 v => +OK").await;
        eventually(async || fixture.read("s", HEADERS, "_hex:#1:s").await.is_none()).await;
        client.check("DBSIZE => :1\nSELECT 0 => +OK\nGET k0 => other\nFLUSHALL => +OK").await;
        client.check("DBSIZE => :0\nSELECT 1 => +OK\nDBSIZE => :0").await;
    })
    .await;
}

#[tokio::test(flavor = "multi_thread")]
async fn scripts_see_and_change_undeclared_keys_atomically() {
    with_node(async |fixture| {
        fixture.node.catalog().create_game("redis", 8, 0, 0).await.unwrap();
        // The counter chooses the accounts, so a concurrent script changes which rows this one needs.
        let transfer = "EVAL \"local n = redis.call('incr', KEYS[1]); redis.call('decrby', 'a' .. n % 7, n); \
                        redis.call('incrby', 'a' .. (n + 1) % 7, n); return n\" 1 turn";
        let total = "EVAL_RO \"local sum = 0; for n = 0, 6 do sum = sum + (redis.call('get', 'a' .. n) or 0) end; \
                     return sum\" 0";
        let mut clients = JoinSet::new();
        for index in 0..4 {
            let mut client = fixture.client(index % 2).await;
            clients.spawn(async move {
                for _ in 0..15 {
                    assert!(client.call(transfer).await.starts_with(':'));
                    assert_eq!(client.call(total).await, ":0");
                }
            });
        }
        clients.join_all().await;
        let balance: i64 = (1..=60).map(|n| n * (i64::from((n + 1) % 7 == 0) - i64::from(n % 7 == 0))).sum();
        fixture.client(0).await.check(&format!("MGET turn a0 => *2 60 {balance}")).await;
    })
    .await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_script_that_reads_another_undeclared_key_in_each_run_ends() {
    with_node(async |fixture| {
        fixture.node.catalog().create_game("redis", 8, 0, 0).await.unwrap();
        let mut client = fixture.client(0).await;
        let members: String = (0..100).map(|index| format!(" {index}")).collect();
        client.check(&format!("SADD digits{members} => :100")).await;
        let script = "local key = ''; for _ = 1, 8 do key = key .. redis.call('srandmember', KEYS[1]) end; \
                      return redis.call('exists', key)";
        client.check(&format!("EVAL \"{script}\" 1 digits => :0\nEVAL_RO \"{script}\" 1 digits => :0")).await;
    })
    .await;
}

#[tokio::test(flavor = "multi_thread")]
async fn keys_in_a_script_lists_stored_keys_and_its_own_changes() {
    with_node(async |fixture| {
        let script = r#"MSET a1 v a2 v b v => +OK
            EVAL "redis.call('del', 'a1'); redis.call('incr', 'a3'); return redis.call('keys', 'a*')" 0 => *2 a2 a3
            EVAL "redis.call('incr', 'a3'); for n = 1, 9 do redis.pcall('keys', n) end" 0 => -ERR a script or transaction
            MGET a1 a3 => *2 $-1 1"#;
        fixture.client(0).await.check(script).await;
    })
    .await;
}

#[tokio::test(flavor = "multi_thread")]
async fn concurrent_increments_are_applied_once() {
    with_node(async |fixture| {
        let mut clients = JoinSet::new();
        for index in 0..16 {
            let mut client = fixture.client(index % 2).await;
            clients.spawn(async move {
                let mut seen = Vec::new();
                for _ in 0..20 {
                    if index % 3 == 0 {
                        client.send("INCR other\r\nINCR n\r\n").await;
                        client.reply().await;
                    } else {
                        client.send("INCR n\r\n").await;
                    }
                    seen.push(client.reply().await[1..].parse::<u32>().unwrap());
                }
                seen
            });
        }
        let mut seen = clients.join_all().await.concat();
        seen.sort_unstable();
        assert_eq!(seen, (1..=320).collect::<Vec<_>>());
        fixture.client(0).await.check("GET other => 120").await;
    })
    .await;
}

#[tokio::test(flavor = "multi_thread")]
async fn connections_have_limits() {
    with_node(async |fixture| {
        // The replies exceed the output limit and the socket buffers before the client reads any.
        let (mut client, word) = (fixture.client(0).await, "x".repeat(1 << 20));
        client.send(&format!("*2\r\n$4\r\nECHO\r\n${}\r\n{word}\r\n", word.len()).repeat(60)).await;
        for _ in 0..60 {
            assert!(client.reply().await == word);
        }
        assert_eq!(client.call("*1\r\n:1").await, "-ERR Protocol error: expected '$', got ':'");
        assert_eq!(client.reply().await, "");

        assert_eq!(fixture.client(0).await.call("POST / HTTP/1.1\r\nSET k v").await, "");
        let mut open = Vec::new();
        for _ in 0..CONNECTIONS_MAX {
            let mut client = fixture.client(1).await;
            client.check("EXISTS k => :0").await;
            open.push(client);
        }
        assert_eq!(fixture.client(1).await.reply().await, "-ERR max number of clients reached");
    })
    .await;
}
