//! Scans and tails that are not read block neither requests between nodes nor the other calls of their client.

use std::time::{Duration, Instant};

use anyhow::Context;
use galoo_client::Client;
use galoo_proto::{
    data::{AppendRequest, GetRequest, ScanGameRequest, ScanPlayerRequest, TailRequest, data_client::DataClient},
    value::Event,
};
use tokio::time::timeout;
use tokio_stream::StreamExt;
use tonic::transport::Endpoint;

use super::{
    Nodes, galoo, leader_of,
    support::{Server, done},
};

/// Shorter than the deadline of a forwarded write, after which a blocked one would fail.
const RESPONSE_TIMEOUT: Duration = Duration::from_secs(15);
/// How long requests are repeated while the unread streams fill their windows, which a client cannot observe.
const PROBE_FOR: Duration = Duration::from_secs(2);
/// More than the 256 concurrent streams of one connection.
const IDLE_TAILS: usize = 300;

fn append(player: &str, events: usize, text_bytes: usize) -> AppendRequest {
    let properties = format!("{{\"text\":\"{}\"}}", "x".repeat(text_bytes));
    let event = Event { player_id: player.into(), event_type: "chat".into(), properties, ..Event::default() };
    AppendRequest { game: "g".into(), producer: None, events: vec![event; events] }
}

fn tail(from_start: bool) -> TailRequest {
    TailRequest { game: "g".into(), from_start, ..TailRequest::default() }
}

/// Starts two nodes, of which one stores a game of 16 MiB. Returns them with the other node's address.
fn relay_and_replica() -> (Nodes, String) {
    let mut nodes = Nodes::with_config(2, "[cluster]\nbalance = false\n");
    done(nodes.form());
    galoo(&["game", "create", "g", "--shards", "1", "--replicas", "1", "--addr", &nodes.grpc(0)]).expect("created");
    let relay = nodes.grpc(1 - leader_of("g", &nodes.grpc(0)));
    done(async {
        let client = Client::connect(&relay).await?;
        for _ in 0..8 {
            client.append(append("bob", 32, 64 << 10)).await?;
        }
        Ok(())
    });
    (nodes, relay)
}

/// Writes, reads and scans through `relay` on a new connection, and makes the other kinds of calls with `client`.
async fn assert_served(relay: &str, client: &Client) -> anyhow::Result<()> {
    let mut data = DataClient::connect(format!("http://{relay}")).await?;
    let since = Instant::now();
    while since.elapsed() < PROBE_FOR {
        let requests = async {
            data.append(append("ann", 1, 1)).await?;
            let get = GetRequest { game: "g".into(), player_id: "ann".into(), ..GetRequest::default() };
            data.get(get.clone()).await?;
            client.get(get).await?;
            client.list_games().await?;
            let scan = ScanPlayerRequest { game: "g".into(), player_id: "ann".into(), ..ScanPlayerRequest::default() };
            let mut pages = Box::pin(client.scan_player(scan).await?);
            anyhow::ensure!(!pages.next().await.context("no page")??.events.is_empty(), "the append is missing");
            anyhow::Ok(())
        };
        timeout(RESPONSE_TIMEOUT, requests).await.context("a request is blocked")??;
        tokio::time::sleep(PROBE_FOR / 10).await;
    }
    Ok(())
}

#[test]
fn streams_exhaust_neither_a_shared_window_nor_a_shared_stream_limit() {
    let (_nodes, relay) = relay_and_replica();
    done(async {
        let client = Client::connect(&relay).await?;
        let mut unread = Vec::new();
        for _ in 0..10 {
            unread.push(timeout(RESPONSE_TIMEOUT, client.tail(tail(true))).await??);
        }
        assert_served(&relay, &client).await.context("beside unread streams")
    });
    done(async {
        let client = Client::connect(&relay).await?;
        let mut open = Vec::new();
        for number in 0..IDLE_TAILS {
            let opened = timeout(RESPONSE_TIMEOUT, client.tail(tail(false))).await;
            open.push(opened.with_context(|| format!("tail {number} is blocked"))??);
        }
        assert_served(&relay, &client).await.context("beside many open streams")
    });
}

/// A stalled scan occupies a blocking thread, and Tokio's default pool has 512.
#[test]
#[ignore = "full tier: 600 stalled scans take about 1 GB of memory"]
fn stalled_scans_do_not_exhaust_the_blocking_threads() {
    let dir = tempfile::tempdir().expect("directory");
    let server = Server::start(&dir.path().join("data"), &[]);
    let addr = server.grpc().to_string();
    done(async {
        let client = Client::connect(&addr).await?;
        client.create_game("g", 1, 1).await?;
        for _ in 0..20 {
            client.append(append("bob", 1_000, 1)).await?;
        }
        let endpoint = Endpoint::from_shared(format!("http://{addr}"))?.initial_stream_window_size(1_024);
        let mut unread = Vec::new();
        for _ in 0..6 {
            let mut data = DataClient::new(endpoint.connect().await?);
            for _ in 0..100 {
                let scan = ScanGameRequest { game: "g".into(), ..ScanGameRequest::default() };
                unread.push(timeout(RESPONSE_TIMEOUT, data.scan_game(scan)).await??);
            }
        }
        assert_served(&addr, &client).await
    });
}
