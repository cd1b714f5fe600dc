//! A node that gets SIGTERM hands over its shards and completes its running requests.

use std::time::Duration;

use anyhow::{Context, Result};
use futures::{channel::oneshot, stream};
use galoo_proto::data::{GetRequest, GetResponse, data_client::DataClient};
use tokio::{
    io::{AsyncReadExt, AsyncWriteExt},
    net::TcpStream,
};
use tonic::{Request, client::Grpc, codegen::http::uri::PathAndQuery, transport::Endpoint};

use super::{Nodes, galoo, leader_of, rows, status, support::done};

/// Each case stops the leader of the first shard. It gets that node's index and another node's address.
#[test]
fn a_stopping_node_hands_over_its_shards_and_completes_running_reads() {
    let mut nodes = Nodes::formed(3);
    galoo(&["game", "create", "g", "--shards", "4", "--addr", &nodes.grpc(0)]).expect("created");
    let cases =
        [other_nodes_lead_by_the_time_a_node_has_stopped, a_running_grpc_read_completes, a_running_http_read_completes];
    for case in cases {
        (0..3).for_each(|node| assert_eq!(nodes.events(node, "g").as_deref(), Ok("0")));
        let leader = leader_of("g", &nodes.grpc(0));
        let other = nodes.grpc((leader + 1) % 3);
        case(&mut nodes, leader, other);
        nodes.restart(leader);
    }
}

/// Waits until a node has closed its HTTP port `stopping`, and then writes a new cell of ann through `other`.
///
/// To read that cell, the stopping node must still receive the Raft log.
async fn write_during_stop(stopping: &str, other: &str, cell: &'static str) {
    while TcpStream::connect(stopping).await.is_ok() {
        tokio::time::sleep(Duration::from_millis(10)).await;
    }
    let other = other.to_owned();
    let put = move || galoo(&["put", "--game", "g", "ann", cell, "7", "--addr", &other]);
    tokio::task::spawn_blocking(put).await.expect("runs").expect("written");
}

fn other_nodes_lead_by_the_time_a_node_has_stopped(nodes: &mut Nodes, leader: usize, other: String) {
    assert!(done(nodes.stop(leader)).success());

    // An election would begin only a second after the stop.
    let status = status(&other);
    let leaders: Vec<_> = rows(&status, "shards").filter_map(|shard| shard["leader"].as_u64()).collect();
    assert_eq!(leaders.len(), 4, "{status}");
    assert!(leaders.iter().all(|id| ![0, leader as u64 + 1].contains(id)), "{leaders:?}");
}

fn a_running_grpc_read_completes(nodes: &mut Nodes, leader: usize, other: String) {
    let (addr, http) = (nodes.grpc(leader), nodes.nodes()[leader].http.to_string());
    done(async {
        // The call begins before the stop, and its message follows during it.
        let channel = Endpoint::from_shared(format!("http://{addr}"))?.connect().await?;
        let (send, sent) = oneshot::channel();
        let message = stream::once(async { sent.await.expect("is sent") });
        let mut grpc = Grpc::new(channel.clone());
        grpc.ready().await?;
        let read = async {
            let path = PathAndQuery::from_static("/galoo.data.v1.Data/Get");
            let codec = tonic_prost::ProstCodec::<GetRequest, GetResponse>::default();
            Ok(grpc.client_streaming(Request::new(message), path, codec).await?.into_inner())
        };
        let get = GetRequest { game: "g".into(), player_id: "ann".into(), ..GetRequest::default() };
        let stop = async {
            // The node has received the first call once it responds to a later one on the same connection.
            DataClient::new(channel).get(get.clone()).await?;
            let finish = async {
                write_during_stop(&http, &other, "bag:gold").await;
                send.send(get).expect("the call is running");
            };
            tokio::join!(nodes.stop(leader), finish).0
        };
        let (response, exit): (Result<GetResponse>, _) = tokio::join!(biased; read, stop);
        assert_eq!(response.context("the gRPC read")?.cells.len(), 1);
        assert!(exit?.success());
        Ok(())
    });
    assert!(!nodes.log(leader).contains("aborting requests"), "{}", nodes.log(leader));
}

fn a_running_http_read_completes(nodes: &mut Nodes, leader: usize, other: String) {
    let addr = nodes.nodes()[leader].http.to_string();
    done(async {
        let body = r#"{"player_ids": ["ann"]}"#;
        let head = format!(
            "POST /v1/games/g/read HTTP/1.1\r\nHost: {addr}\r\nContent-Type: application/json\r\n\
             Content-Length: {}\r\nExpect: 100-continue\r\n\r\n",
            body.len()
        );
        let mut connection = TcpStream::connect(&addr).await?;
        connection.write_all(head.as_bytes()).await?;
        let mut proceed = *b"HTTP/1.1 100 Continue\r\n\r\n";
        connection.read_exact(&mut proceed).await?;
        assert!(proceed.starts_with(b"HTTP/1.1 100"), "{}", String::from_utf8_lossy(&proceed));

        let finish = async {
            write_during_stop(&addr, &other, "bag:silver").await;
            connection.write_all(body.as_bytes()).await?;
            let mut response = String::new();
            connection.read_to_string(&mut response).await?;
            anyhow::Ok(response)
        };
        let (exit, response) = tokio::join!(nodes.stop(leader), finish);
        let response = response.context("the HTTP read")?;
        assert!(response.starts_with("HTTP/1.1 200") && response.contains("silver"), "{response}");
        assert!(exit?.success());
        Ok(())
    });
    assert!(!nodes.log(leader).contains("aborting requests"), "{}", nodes.log(leader));
}
