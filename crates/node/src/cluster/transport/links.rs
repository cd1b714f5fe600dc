//! Links: ordered byte streams in both directions between the protocol listeners of two nodes, outside Raft.
//!
//! The transport does not interpret the bytes and does not reconnect. A link ends when either side drops it, stops or
//! becomes unreachable, and the chunks in flight are then lost. A reader that stalls slows down only its own link.
//! Redis pub/sub uses links. Any other use needs its own protocol name.

use std::{collections::HashMap, sync::Mutex};

use bytes::Bytes;
use futures::{StreamExt, stream::BoxStream};
use galoo_proto::peer::LinkChunk;
use tokio::sync::{mpsc, watch};
use tokio_stream::wrappers::ReceiverStream;
use tonic::{Status, Streaming};

/// The metadata key of a link's protocol name.
pub(super) const PROTOCOL: &str = "galoo-link";
/// Chunks that a sender may queue before it waits for the connection.
const CHUNKS_AHEAD_MAX: usize = 4;
/// Maximum number of links that wait for their listener. Further ones are refused.
const BACKLOG_MAX: usize = 256;

/// One end of a link.
pub struct Link {
    /// Sends chunks to the other end.
    pub outgoing: LinkSender,
    /// Receives the chunks of the other end.
    pub incoming: LinkReceiver,
}

/// The sending half of a [`Link`].
pub struct LinkSender(mpsc::Sender<LinkChunk>);

impl LinkSender {
    /// Queues a chunk, which must be well below the limit of a gRPC message. Returns false if the link has ended.
    pub async fn send(&self, data: Bytes) -> bool {
        self.0.send(LinkChunk { data }).await.is_ok()
    }
}

/// The receiving half of a [`Link`].
pub struct LinkReceiver(pub(super) Streaming<LinkChunk>);

impl LinkReceiver {
    /// Returns the next chunk, or `None` once the link has ended for any reason. It is cancel safe.
    pub async fn receive(&mut self) -> Option<Bytes> {
        self.0.message().await.ok().flatten().map(|chunk| chunk.data)
    }
}

/// Returns the sending half of a link, and the stream that gRPC reads from it.
pub(super) fn outgoing() -> (LinkSender, ReceiverStream<LinkChunk>) {
    let (sender, chunks) = mpsc::channel(CHUNKS_AHEAD_MAX);
    (LinkSender(sender), ReceiverStream::new(chunks))
}

/// This node's listeners for links, by protocol name.
#[derive(Default)]
pub struct LinkListeners(Mutex<HashMap<&'static str, mpsc::Sender<Link>>>);

impl LinkListeners {
    /// Returns the links that other nodes open for `protocol` from now on. It replaces an earlier listener.
    pub fn listen(&self, protocol: &'static str) -> mpsc::Receiver<Link> {
        let (sender, links) = mpsc::channel(BACKLOG_MAX);
        self.0.lock().expect("link listener lock poisoned").insert(protocol, sender);
        links
    }

    /// Passes a new link to its listener, and returns the response stream, which ends when the node stops.
    pub(super) fn accept(
        &self,
        protocol: &str,
        incoming: Streaming<LinkChunk>,
        mut stopping: watch::Receiver<bool>,
    ) -> Result<BoxStream<'static, Result<LinkChunk, Status>>, Status> {
        let listener = self.0.lock().expect("link listener lock poisoned").get(protocol).cloned();
        let (sender, chunks) = outgoing();
        let link = Link { outgoing: sender, incoming: LinkReceiver(incoming) };
        if listener.is_none_or(|listener| listener.try_send(link).is_err()) {
            return Err(Status::unavailable(format!("this node accepts no links for the protocol {protocol:?}")));
        }
        let stopped = async move { drop(stopping.wait_for(|stopping| *stopping).await) };
        Ok(chunks.map(Ok).take_until(stopped).boxed())
    }
}
