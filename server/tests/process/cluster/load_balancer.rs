//! A rolling restart behind HAProxy, which knows the nodes only through `/readyz` and never retries a request.

use std::{
    fs,
    net::SocketAddr,
    sync::atomic::{AtomicBool, Ordering},
    thread,
};

use galoo_harness::{Process, free_addresses};
use tokio::process::Command;

use super::{Nodes, galoo, readiness::status_code, wait_until};
use crate::support::{self, done};

const HAPROXY: &str = "/usr/sbin/haproxy";
const CLIENTS: usize = 3;

fn start_haproxy(nodes: &Nodes, addr: SocketAddr) -> Process {
    let server = |(index, node): (usize, &galoo_harness::Node)| {
        format!("  server n{index} {} check inter 250ms fall 2 rise 1\n", node.http)
    };
    let servers: String = nodes.nodes().iter().enumerate().map(server).collect();
    let config = format!(
        "defaults\n  mode http\n  retries 0\n  timeout connect 5s\n  timeout check 5s\n  timeout client 60s\n  \
         timeout server 60s\nlisten galoo\n  bind {addr}\n  balance roundrobin\n  option httpchk GET /readyz\n{servers}"
    );
    let path = nodes.dir.path().join("haproxy.cfg");
    fs::write(&path, config).expect("writes");
    let mut command = Command::new(HAPROXY);
    command.arg("-db").arg("-f").arg(&path);
    done(async { Process::start(command, &path.with_extension("log")) })
}

/// Writes and reads until `is_done`. Returns the number of events, or the first response that is not a success.
fn play(addr: SocketAddr, client: usize, is_done: &AtomicBool) -> Result<usize, String> {
    let mut events = 0;
    while !is_done.load(Ordering::Relaxed) {
        let player = format!("p{client}-{}", events % 8);
        let write = r#"{"mutations":[{"op":"increment","family":"f","qualifier":"n","value":1}],"events":[{"event_type":"e"}]}"#;
        let path = format!("/v1/games/g/players/{player}");
        let count = r#"{"query":"SELECT count(*) FROM events"}"#;
        let responses = [
            Some(support::post(addr, &format!("{path}/mutate"), write)),
            Some(support::get(addr, &path)),
            (events % 8 == 0).then(|| support::post(addr, "/v1/games/g/sql", count)),
        ];
        if let Some(failed) = responses.into_iter().flatten().find(|response| !response.starts_with("HTTP/1.1 200")) {
            return Err(failed);
        }
        events += 1;
    }
    Ok(events)
}

#[test]
fn a_rolling_restart_behind_haproxy_fails_no_request() {
    if fs::metadata(HAPROXY).is_err() {
        return support::skipped("a_rolling_restart_behind_haproxy_fails_no_request", "haproxy is not installed");
    }
    // With four nodes, each also relays reads for a shard that it lacks.
    let mut nodes = Nodes::with_config(4, "shutdown_delay_ms = 3000\n");
    done(nodes.form());
    galoo(&["game", "create", "g", "--shards", "4", "--addr", &nodes.grpc(0)]).expect("created");
    let addr = free_addresses(1).expect("a port")[0];
    let _haproxy = start_haproxy(&nodes, addr);
    wait_until("the proxy listens", || (status_code(addr, "/readyz") == Some(200)).then_some(()));

    let is_done = AtomicBool::new(false);
    let played = thread::scope(|scope| {
        let is_done = &is_done;
        let clients: Vec<_> = (0..CLIENTS).map(|client| scope.spawn(move || play(addr, client, is_done))).collect();
        let restarts = scope.spawn(|| {
            for node in 0..nodes.count() {
                galoo(&["node", "safe-to-stop", "--wait", "60s", "--addr", &nodes.grpc(node)]).expect("safe");
                assert!(done(nodes.stop(node)).success());
                nodes.restart(node);
                let http = nodes.nodes()[node].http;
                wait_until("the node is ready", || (status_code(http, "/readyz") == Some(200)).then_some(()));
            }
        });
        let restarted = restarts.join();
        is_done.store(true, Ordering::Relaxed);
        restarted.expect("all nodes restart");
        clients.into_iter().map(|client| client.join().expect("ends")).sum::<Result<usize, String>>()
    });
    let events = played.unwrap_or_else(|response| panic!("a request failed: {response}"));
    assert!(events > 20, "only {events} writes");
    assert_eq!(nodes.events(0, "g"), Ok(events.to_string()));
}
