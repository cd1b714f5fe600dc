//! The log of slow requests names the phase in which a request of each protocol has waited.

use std::{
    fs,
    io::{Read, Write},
    net::TcpStream,
    process::Command,
    thread,
    time::Duration,
};

use serde_json::Value;

use crate::support::{self, done};

const TRACEPARENT: &str = "00-0af7651916cd43dd8448eb211c80319c-b7ad6b7169203331-01";

#[test]
fn a_write_that_waits_for_its_quorum_is_logged_with_the_phase_and_the_callers_trace() {
    let dir = tempfile::tempdir().expect("directory");
    let config = dir.path().join("galoo.toml");
    fs::write(&config, "slow_request_ms = 200\n[cluster]\nbalance = false\n").expect("writes");
    let arguments = ["--config", config.to_str().expect("UTF-8")];
    let mut cluster = support::cluster(dir.path(), 3).with_redis().expect("ports").with_arguments(&arguments);
    done(cluster.form());
    let node = cluster.nodes()[0].clone();
    let run = |line: &str| {
        assert!(
            support::galoo(&format!("{line} --addr {}", node.grpc).split(' ').collect::<Vec<_>>()).status.success(),
            "{line}"
        )
    };
    run("game create g --shards 1");
    run("shard transfer-leader s2 --to n1");
    let mut redis = TcpStream::connect(node.redis.expect("a listener")).expect("connects");
    let mut set = move || {
        redis.write_all(b"SET key value\r\n").expect("asks");
        redis.read_exact(&mut [0; 5]).expect("answers");
    };
    set();

    // The followers stop for less than an election timeout.
    let ids = [1, 2].map(|node| cluster.process_id(node).expect("runs").to_string());
    let signal = |signal: &str| assert!(Command::new("kill").arg(signal).args(&ids).status().expect("runs").success());
    signal("-STOP");

    // Until one thread has received the signal, the others can still acknowledge a write.
    let is_stopped = |id: &String| {
        let status = fs::read_to_string(format!("/proc/{id}/status"));
        status.map_or(true, |status| status.contains("(stopped)"))
    };
    while !ids.iter().all(is_stopped) {
        thread::sleep(Duration::from_millis(1));
    }
    thread::scope(|scope| {
        let headers = format!("Content-Type: application/json\r\ntraceparent: {TRACEPARENT}\r\n");
        let event = r#"{"player_id":"ann","event_type":"e"}"#;
        scope.spawn(move || support::request(node.http, "POST /v1/games/g/events", &headers, event));
        scope.spawn(set);
        thread::sleep(Duration::from_millis(700));
        signal("-CONT");
    });

    let log = fs::read_to_string(&node.log).expect("its log");
    let field = |line: &str, name: &str| -> Value {
        let value = line.split_whitespace().find_map(|word| word.strip_prefix(name)?.strip_prefix('='));
        serde_json::from_str(value.unwrap_or_default()).unwrap_or_default()
    };
    let waited_ms =
        |line: &str, names: &[&str]| names.iter().filter_map(|name| field(line, name).as_u64()).sum::<u64>();
    let last = |protocol: &str| {
        log.lines()
            .rfind(|line| line.contains("slow request") && field(line, "protocol") == protocol)
            .unwrap_or_else(|| panic!("{log}"))
    };
    assert!(waited_ms(last("http"), &["sync_ms"]) >= 200 && field(last("http"), "traceparent") == TRACEPARENT, "{log}");
    assert!(waited_ms(last("redis"), &["sync_ms", "forwarding_ms"]) >= 200, "{log}");

    let query = format!("SELECT protocol, sync_ms >= 200 FROM galoo.slow_requests WHERE traceparent = '{TRACEPARENT}'");
    let rows = support::psql(node.pg.port(), "g", &query).expect("reads the table");
    assert_eq!(rows, [[Some("http".to_owned()), Some("t".to_owned())]]);
}
