//! Accepts Raft connections from other nodes on the gRPC port (see [`crate::transport::frames`]).

use std::{io, sync::Arc};

use futures::Stream;
use galoo_consensus::{GroupId, wire};
use galoo_proto::{
    NodeId,
    peer::{RaftBatch, RaftMessage, Welcome},
};
use tokio::sync::mpsc;
use tokio_stream::wrappers::ReceiverStream;
use tonic::Status;
use tracing::{debug, warn};

use super::{
    INCOMING_BYTES_MAX, frames,
    listener::{Listener, Socket},
};
use crate::{Node, lifecycle::NodeHandle, placement::location};

/// Maximum accepted connections that are queued for the gRPC server.
const CONNECTIONS_AHEAD_MAX: usize = 16;

/// Serves incoming Raft connections until the node stops. Returns a stream of all other connections, for gRPC.
pub fn taken_out(node_handle: Arc<NodeHandle>, mut listener: Listener) -> impl Stream<Item = io::Result<Socket>> {
    let (others, rest) = mpsc::channel(CONNECTIONS_AHEAD_MAX);
    tokio::spawn(async move {
        let mut stopping = node_handle.stopping();
        loop {
            let socket = tokio::select! {
                socket = listener.accept() => socket,
                _ = stopping.wait_for(|stopping| *stopping) => break,
            };
            tokio::spawn(sort(node_handle.clone(), socket, others.clone()));
        }
    });
    ReceiverStream::new(rest)
}

async fn sort(node_handle: Arc<NodeHandle>, stream: Socket, others: mpsc::Sender<io::Result<Socket>>) {
    match stream.is_raft().await {
        Ok(true) => match serve(&node_handle, stream).await {
            Ok(()) => {}
            Err(status) => warn!(ended = status.message(), "incoming Raft connection failed"),
        },
        Ok(false) => drop(others.send(Ok(stream)).await),
        Err(error) => debug!(%error, "connection failed before its first byte"),
    }
}

/// Passes incoming messages to the Raft thread until either side closes the connection.
async fn serve(node_handle: &NodeHandle, stream: Socket) -> Result<(), Status> {
    let source = stream.peer_addr()?;
    let (mut incoming, mut caller) = stream.into_peer(frames::Incoming::accept).await?;
    caller.addr = location::replace_wildcard(&caller.addr, source.ip());
    let entered = node_handle.entered(&caller).await.and_then(|()| node_handle.starting_node());
    if let Ok(node) = &entered
        && let Some(rejection) = node.check_runs(&caller).await
    {
        warn!(reason = rejection.refused, "rejected a Raft connection");
        return Ok(incoming.answer(&rejection).await?);
    }
    let (node, from) = match entered.and_then(|_| node_handle.checked(&caller)) {
        Ok(checked) => checked,
        Err(status) => {
            let rejection = Welcome { refused: status.message().to_owned(), ..Welcome::default() };
            return Ok(incoming.answer(&rejection).await?);
        }
    };
    incoming.answer(&Welcome::default()).await?;
    let lineage = node.transport().lineage();
    let mut stopping = node_handle.stopping();
    loop {
        let batch = tokio::select! {
            batch = incoming.batch() => batch?,
            _ = stopping.wait_for(|stopping| *stopping) => None,
        };
        let Some(batch) = batch else { return Ok(()) };
        if lineage.is_fenced() {
            return Ok(());
        }
        if !lineage.witness(from, caller.run_id, batch.log_writes) {
            return Err(Status::failed_precondition(format!("another process has connected as {from}")));
        }
        if !batch.messages.is_empty() {
            step(node, from, batch).await?;
        }
    }
}

/// Decodes and checks a batch, then passes it to the Raft thread once the limit on incoming bytes allows.
async fn step(node: &Node, from: NodeId, batch: RaftBatch) -> Result<(), Status> {
    let bytes: usize = batch.messages.iter().map(|message| message.message.len().max(1)).sum();
    let bytes = u32::try_from(bytes.min(INCOMING_BYTES_MAX)).unwrap_or(u32::MAX);
    let decode = |message: RaftMessage| {
        let decoded = wire::decode(&message.message);
        let decoded = decoded.ok_or_else(|| Status::data_loss(format!("a Raft message from {from} is corrupt")))?;
        if decoded.from != from.0 || decoded.to != node.identity().node().0 {
            let stated =
                format!("a Raft message received from {from} is addressed from n{} to n{}", decoded.from, decoded.to);
            return Err(Status::failed_precondition(stated));
        }
        Ok((GroupId(message.group), decoded))
    };
    let messages = batch.messages.into_iter().map(decode).collect::<Result<Vec<_>, _>>()?;
    let room = node.transport().incoming().clone().acquire_many_owned(bytes).await;
    let room = room.map_err(|_closed| Status::unavailable("the node is stopping"))?;
    node.driver().step(messages, room);
    Ok(())
}
