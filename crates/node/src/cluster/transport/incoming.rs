//! Accepts Raft connections from other nodes on the gRPC port (see [`crate::transport::frames`]).
//!
//! In secure mode, a Raft connection needs a node certificate, and every other connection needs TLS.

use std::{convert::Infallible, io, pin::pin, sync::Arc};

use futures::{Stream, future::ready, stream::once};
use galoo_auth::CertificateRole;
use galoo_consensus::{GroupId, wire};
use galoo_proto::{
    NodeId,
    peer::{RaftBatch, RaftMessage, Welcome},
};
use tokio::sync::mpsc;
use tokio_stream::wrappers::ReceiverStream;
use tonic::{Status, body::Body, codegen::http, transport::Server};
use tower::service_fn;
use tracing::{debug, warn};

use super::{
    INCOMING_BYTES_MAX, frames,
    listener::{Listener, Socket},
};
use crate::{Node, cluster::placement::location, lifecycle::NodeHandle};

/// Maximum accepted connections that are queued for the gRPC server.
const CONNECTIONS_AHEAD_MAX: usize = 16;
/// The errors for connections that secure mode refuses.
const NEEDS_TLS: &str = "this node runs in secure mode and requires TLS; connect with the cluster's CA certificate \
                         (--certs-dir or --ca-cert)";
const NEEDS_CERTIFICATE: &str =
    "the peer runs in secure mode and requires a node certificate; start this node with --certs-dir";

/// Serves incoming Raft connections until [`NodeHandle::disconnect_peers`]. Returns all other connections, for gRPC.
pub fn taken_out(node_handle: Arc<NodeHandle>, mut listener: Listener) -> impl Stream<Item = io::Result<Socket>> {
    let (others, rest) = mpsc::channel(CONNECTIONS_AHEAD_MAX);
    tokio::spawn(async move {
        let mut disconnected = pin!(node_handle.peers_disconnected());
        loop {
            let socket = tokio::select! {
                socket = listener.accept() => socket,
                () = &mut disconnected => break,
            };
            tokio::spawn(sort(node_handle.clone(), socket, others.clone()));
        }
    });
    ReceiverStream::new(rest)
}

async fn sort(node_handle: Arc<NodeHandle>, mut stream: Socket, others: mpsc::Sender<io::Result<Socket>>) {
    let is_raft = match stream.is_raft().await {
        Ok(is_raft) => is_raft,
        Err(error) => return debug!(%error, "connection failed before its first byte"),
    };
    let is_secure = node_handle.config().security.is_enforced();
    let origin = stream.connection().origin();
    if is_raft && is_secure && origin.certificate != Some(CertificateRole::Node) {
        // The caller logs the refusal. It is not a warning here, because any client could fill the log.
        debug!(peer = %origin.ip, "refused a Raft connection without a node certificate");
        let refusal = Welcome { refused: NEEDS_CERTIFICATE.to_owned(), ..Welcome::default() };
        let _ = stream.refuse(&frames::frame(&refusal)).await;
    } else if is_raft {
        if let Err(status) = serve(&node_handle, stream).await {
            warn!(ended = status.message(), "incoming Raft connection failed");
        }
    } else if is_secure && !stream.is_encrypted() {
        refuse_calls(stream).await;
    } else {
        let _ = others.send(Ok(stream)).await;
    }
}

/// Fails every gRPC call on a plaintext connection, until the listener closes it at the handshake's deadline.
async fn refuse_calls(mut stream: Socket) {
    stream.keep_deadline();
    let refuse = service_fn(|_: http::Request<Body>| {
        ready(Ok::<_, Infallible>(Status::unauthenticated(NEEDS_TLS).into_http::<Body>()))
    });
    let connection = once(ready(Ok::<_, Infallible>(stream)));
    if let Err(error) = Server::builder().serve_with_incoming(refuse, connection).await {
        debug!(%error, "cannot refuse a plaintext connection");
    }
}

/// Passes incoming messages to the Raft thread until either side closes the connection.
async fn serve(node_handle: &NodeHandle, stream: Socket) -> Result<(), Status> {
    let source = stream.connection().origin().ip;
    let (mut incoming, mut caller) = stream.into_peer(frames::Incoming::accept).await?;
    caller.addr = location::replace_wildcard(&caller.addr, source);
    let entered = node_handle.wait_for_registration(&caller).await.and_then(|()| node_handle.starting_node());
    if let Ok(node) = &entered
        && let Some(rejection) = node.local().check_runs(&caller).await
    {
        warn!(reason = rejection.refused, "rejected a Raft connection");
        return Ok(incoming.respond(&rejection).await?);
    }
    let (node, from) = match entered.and_then(|_| node_handle.verify_caller(&caller)) {
        Ok(checked) => checked,
        Err(status) => {
            let rejection = Welcome { refused: status.message().to_owned(), ..Welcome::default() };
            return Ok(incoming.respond(&rejection).await?);
        }
    };
    incoming.respond(&Welcome::default()).await?;
    let lineage = node.local().transport().lineage();
    let mut disconnected = pin!(node_handle.peers_disconnected());
    loop {
        let batch = tokio::select! {
            batch = incoming.batch() => batch?,
            () = &mut disconnected => None,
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
    let permit = node.local().transport().incoming().clone().acquire_many_owned(bytes).await;
    let permit = permit.map_err(|_closed| Status::unavailable("the node is stopping"))?;
    node.local().driver().step(messages, permit);
    Ok(())
}
