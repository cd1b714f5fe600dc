//! `/readyz`, gRPC health and `galoo status --check` report whether a node can serve, while `/healthz` stays 200.

use std::{
    fs,
    io::{Read, Write},
    net::{SocketAddr, TcpStream},
    time::Duration,
};

use tonic::transport::Endpoint;
use tonic_health::pb::{HealthCheckRequest, health_check_response::ServingStatus, health_client::HealthClient};

use super::{
    Nodes, galoo, init,
    members::three_of,
    support::{self, Server, done},
    wait_until,
};

const PROBE_TIMEOUT: Duration = Duration::from_secs(8);

/// Returns the status code of an HTTP GET request, or `None` if there is no response.
pub(super) fn status_code(addr: SocketAddr, path: &str) -> Option<u16> {
    let mut stream = TcpStream::connect_timeout(&addr, PROBE_TIMEOUT).ok()?;
    stream.set_read_timeout(Some(PROBE_TIMEOUT)).ok()?;
    write!(stream, "GET {path} HTTP/1.1\r\nHost: galoo\r\nConnection: close\r\n\r\n").ok()?;
    let mut response = String::new();
    stream.read_to_string(&mut response).ok()?;
    response.split(' ').nth(1)?.parse().ok()
}

/// Returns whether gRPC health reports `SERVING` for a service name.
pub(super) fn is_serving(addr: &str, service: &str) -> bool {
    done(async {
        let channel = Endpoint::from_shared(format!("http://{addr}"))?.timeout(PROBE_TIMEOUT).connect().await?;
        let response = HealthClient::new(channel).check(HealthCheckRequest { service: service.to_owned() }).await?;
        Ok(response.into_inner().status() == ServingStatus::Serving)
    })
}

/// Returns the exit code and the only line of `galoo status --check`.
fn check(addr: &str) -> (Option<i32>, String) {
    let output = support::galoo(&["status", "--check", "--addr", addr]);
    let line = String::from_utf8_lossy(&output.stdout).into_owned();
    assert!(line.lines().count() == 1 && output.stderr.is_empty(), "{output:?}");
    (output.status.code(), line)
}

/// Asserts that a node is alive, and that all three checks report it as not ready.
fn assert_not_ready(grpc: &str, http: SocketAddr, reason: &str, words: &str) {
    let response = support::get(http, "/readyz");
    assert!(response.starts_with("HTTP/1.1 503") && response.contains(&format!("\n{reason}: ")), "{response}");
    assert!(!is_serving(grpc, ""));
    let (code, line) = check(grpc);
    assert!(code == Some(2) && line.starts_with("GALOO CRITICAL - ") && line.contains(words), "{line}");
    assert!(status_code(http, "/healthz") == Some(200) && is_serving(grpc, "liveness"));
}

#[test]
fn readiness_follows_initialization_and_quorum() {
    let mut nodes = Nodes::new(3);
    let (grpc, http) = (nodes.grpc(0), nodes.nodes()[0].http);
    nodes.wait_for_cluster();
    assert_not_ready(&grpc, http, "uninitialized", "galoo cluster init");

    init(&grpc).expect("initialized");
    nodes.all_ready();
    wait_until("the check is OK", || (check(&grpc).0 == Some(0)).then_some(()));
    assert!(status_code(http, "/readyz") == Some(200) && is_serving(&grpc, ""));

    assert_eq!(status_code(http, "/safe-to-stop"), Some(200));

    nodes.kill9(2);
    let response = support::get(http, "/safe-to-stop");
    assert!(response.starts_with("HTTP/1.1 503") && response.ends_with("n3 is unreachable\n"), "{response}");
    let warning = (Some(1), "GALOO WARNING - unreachable nodes: n3\n".to_owned());
    wait_until("the check warns", || (check(&grpc) == warning).then_some(()));
    assert_eq!(check(&nodes.grpc(2)).0, Some(2), "a dead node is critical");

    nodes.kill9(1);
    wait_until("the lease expires", || (status_code(http, "/readyz") == Some(503)).then_some(()));
    assert_not_ready(&grpc, http, "no_quorum", "quorum");

    nodes.restart(1);
    wait_until("the node is ready again", || (status_code(http, "/readyz") == Some(200)).then_some(()));
}

#[test]
fn a_node_with_a_full_disk_stays_ready_and_is_critical() {
    let dir = tempfile::tempdir().expect("directory");
    let config = dir.path().join("full.toml");
    fs::write(&config, format!("[storage]\ndisk_reserve_bytes = {}\n", 1u64 << 60)).expect("writes");
    let server = Server::start(&dir.path().join("data"), &["--config", config.to_str().expect("UTF-8")]);
    let grpc = server.grpc().to_string();
    assert!(status_code(server.http(), "/readyz") == Some(200) && is_serving(&grpc, ""));
    let (code, line) = check(&grpc);
    assert!(code == Some(2) && line.starts_with("GALOO CRITICAL - ") && line.contains("bytes free"), "{line}");
}

#[test]
fn a_removed_node_is_not_ready() {
    let (mut nodes, join) = three_of(Nodes::with_config(4, ""));
    let (addr, http) = (nodes.grpc(0), nodes.nodes()[3].http);
    nodes.launch_to_join(3, &join);
    done(nodes.ready(3));
    assert_eq!(status_code(http, "/readyz"), Some(200));
    galoo(&["node", "drain", "n4", "--addr", &addr]).expect("drained");
    galoo(&["node", "remove", "n4", "--addr", &addr]).expect("removed");
    wait_until("the node is not ready", || (status_code(http, "/readyz") != Some(200)).then_some(()));
    assert_eq!(check(&nodes.grpc(3)).0, Some(2));
}
