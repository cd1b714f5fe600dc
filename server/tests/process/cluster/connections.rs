//! Client connections cannot exhaust a node's file descriptors, or lock out new clients, other nodes or probes.

use std::{
    fs,
    io::{ErrorKind, Read, Write},
    net::{SocketAddr, TcpStream},
    os::unix::fs::PermissionsExt,
    path::Path,
    time::Duration,
};

use anyhow::Context;
use galoo_client::Client;
use galoo_harness::{Cluster, Galoo};
use galoo_proto::data::{CallBatch, data_client::DataClient};
use tokio::{sync::mpsc, time::timeout};
use tokio_stream::wrappers::ReceiverStream;
use tonic::Code;

use super::{
    galoo,
    readiness::{is_serving, status_code},
    support::{self, done},
    wait_until,
};

/// The nodes' hard limit on open files. It allows 64 gRPC connections and 32 Postgres sessions.
const OPEN_FILES: usize = 256;
/// Shorter than the handshake timeout, so that a request cannot succeed just because the idle connections expired.
const RESPONSE_TIMEOUT: Duration = Duration::from_secs(8);

/// Starts a cluster whose nodes have a soft limit of 128 and a hard limit of [`OPEN_FILES`] open files.
fn cluster_with_few_descriptors(dir: &Path, count: usize) -> Cluster {
    let (script, binary) = (dir.join("galoo.sh"), support::binary());
    let binary = binary.binary().display();
    let text = format!("#!/bin/sh\nulimit -n {OPEN_FILES}\nulimit -S -n 128\nexec '{binary}' \"$@\"\n");
    fs::write(&script, text).expect("writes");
    fs::set_permissions(&script, fs::Permissions::from_mode(0o755)).expect("makes it executable");
    let mut cluster = Cluster::new(Galoo::new(script), dir, count).expect("free ports");
    done(cluster.form());
    cluster
}

/// Opens connections that send `bytes` and then stay silent.
fn idle_connections(addr: SocketAddr, bytes: &[u8], count: usize) -> Vec<TcpStream> {
    let open = |_| {
        let mut stream = TcpStream::connect_timeout(&addr, RESPONSE_TIMEOUT).expect("connects");
        // The node may already have closed the connection.
        let _ = stream.write_all(bytes);
        stream
    };
    (0..count).map(open).collect()
}

async fn postgres_session(addr: SocketAddr) -> Result<tokio_postgres::Client, tokio_postgres::Error> {
    let parameters = format!("host=127.0.0.1 port={} user=galoo dbname=postgres", addr.port());
    let (client, connection) = tokio_postgres::connect(&parameters, tokio_postgres::NoTls).await?;
    tokio::spawn(connection);
    Ok(client)
}

#[test]
fn idle_connections_do_not_lock_out_new_clients() {
    let dir = tempfile::tempdir().expect("directory");
    let cluster = cluster_with_few_descriptors(dir.path(), 2);
    let node = cluster.nodes()[0].clone();
    let http2_preface = b"PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n\0\0\0\x04\0\0\0\0\0";
    let cases: [(SocketAddr, &[u8]); 7] = [
        (node.grpc, b""),
        (node.grpc, b"PRI"),
        (node.grpc, http2_preface),
        (node.grpc, b"\x01galoo"),
        (node.http, b"GET /hea"),
        (node.http, b"GET /healthz HTTP/1.1\r\nHost: galoo\r\n\r\n"),
        (node.pg, b""),
    ];
    for (addr, bytes) in cases {
        let _idle = idle_connections(addr, bytes, OPEN_FILES + 16);
        let requests = async {
            Client::connect(&node.grpc.to_string()).await?.list_games().await?;
            postgres_session(node.pg).await?.simple_query("select 1").await?;
            anyhow::Ok(())
        };
        done(async { timeout(RESPONSE_TIMEOUT, requests).await.with_context(|| format!("after {bytes:?}"))? });
        assert_eq!(status_code(node.http, "/healthz"), Some(200), "after {bytes:?}");
    }
    let limits = fs::read_to_string(format!("/proc/{}/limits", cluster.process_id(0).expect("runs"))).expect("reads");
    let soft = limits.lines().find_map(|line| line.strip_prefix("Max open files")?.split_whitespace().next());
    assert_eq!(soft, Some(OPEN_FILES.to_string().as_str()), "the soft limit is raised");
}

#[test]
fn busy_connections_do_not_lock_out_other_nodes_or_probes() {
    let dir = tempfile::tempdir().expect("directory");
    let mut cluster = cluster_with_few_descriptors(dir.path(), 2);
    let addr = cluster.grpc(0);
    done(cluster.kill(&[1]));
    let (streams, refusal) = done(async {
        let mut streams = Vec::new();
        for _ in 0..OPEN_FILES {
            let mut data = DataClient::connect(format!("http://{addr}")).await?;
            let (sender, calls) = mpsc::channel::<CallBatch>(1);
            match timeout(RESPONSE_TIMEOUT, data.calls(ReceiverStream::new(calls))).await? {
                Ok(stream) => streams.push((data, sender, stream)),
                Err(refusal) => return Ok((streams, refusal)),
            }
        }
        anyhow::bail!("the node accepts a call on every connection")
    });
    assert!(refusal.code() == Code::ResourceExhausted && refusal.message().contains("the limit is 48"), "{refusal}");
    let _idle = idle_connections(cluster.nodes()[0].grpc, b"PRI", OPEN_FILES);

    // The quorum needs both nodes, so the restarted one must get through.
    done(cluster.start_again(&[1]));
    wait_until("the full node is ready", || is_serving(&addr, "").then_some(()));
    galoo(&["game", "create", "g", "--replicas", "1", "--addr", &cluster.grpc(1)]).expect("created");
    drop(streams);
    wait_until("new clients are served", || galoo(&["game", "list", "--addr", &addr]).ok());
}

#[test]
#[ignore = "full tier: waits for the handshake timeout and for sessions to become evictable"]
fn silent_connections_are_closed_and_idle_sessions_are_replaced() {
    let dir = tempfile::tempdir().expect("directory");
    let cluster = cluster_with_few_descriptors(dir.path(), 2);
    let node = cluster.nodes()[0].clone();
    let sessions: Vec<_> = (0..OPEN_FILES / 8).map(|_| done(async { Ok(postgres_session(node.pg).await?) })).collect();
    let refused = done(async { Ok(postgres_session(node.pg).await) }).expect_err("all sessions are recent");
    assert_eq!(refused.code().map(|state| state.code()), Some("53300"));

    let cases: [(SocketAddr, &[u8]); 3] = [(node.grpc, b"PRI"), (node.http, b"GET /hea"), (node.pg, b"\0")];
    let silent: Vec<_> = cases.into_iter().flat_map(|(addr, bytes)| idle_connections(addr, bytes, 1)).collect();
    for mut stream in silent {
        stream.set_read_timeout(Some(Duration::from_secs(30))).expect("a valid timeout");
        let ended = stream.read_to_end(&mut Vec::new()).map_err(|error| error.kind());
        assert!(matches!(ended, Ok(_) | Err(ErrorKind::ConnectionReset)), "{stream:?}: {ended:?}");
    }

    let _new = wait_until("a new session is accepted", || done(async { Ok(postgres_session(node.pg).await.ok()) }));
    wait_until("the oldest session is closed", || sessions[0].is_closed().then_some(()));
    assert_eq!(sessions.iter().filter(|session| session.is_closed()).count(), 1);
}
