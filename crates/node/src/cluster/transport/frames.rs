//! The framing of Raft messages between nodes, on the gRPC port.
//!
//! There are thousands of mostly small messages per second, and an HTTP/2 call for each would cost more than the
//! message itself.
//!
//! ```text
//! connection   PREFACE | Caller ->   <- Welcome   RaftBatch -> ...
//! frame        length u32 (big-endian) | protobuf, see peer.proto
//! ```
//!
//! If the nodes have certificates, the same bytes run inside TLS.

use std::{io, time::Duration};

use bytes::{BufMut, Bytes};
use futures::StreamExt;
use galoo_proto::{
    NodeId,
    limits::PEER_MESSAGE_BYTES_MAX,
    peer::{Caller, RaftBatch, Welcome},
};
use prost::Message;
use socket2::{SockRef, TcpKeepalive};
use tokio::{
    io::{AsyncRead, AsyncReadExt, AsyncWrite, AsyncWriteExt},
    net::TcpStream,
    time::timeout,
};
use tokio_util::codec::{FramedRead, LengthDelimitedCodec};
use tonic::Status;

use super::dial::{Stream, dial, tcp_of};
use crate::{
    access::Security,
    lifecycle::lineage::{Fence, Lineage},
};

/// The first bytes of a connection. No HTTP request or TLS hello starts with the same first byte.
const PREFACE: &[u8] = b"\x01galoo.raft.v1\n";
/// Size of a frame's length prefix.
const HEAD_BYTES: usize = size_of::<u32>();
/// TCP keep-alive probes start after this idle time, and the connection fails after as long again. The gRPC connection
/// to a peer may be alive while this one is dead.
const IDLE_MAX: Duration = Duration::from_secs(5);
/// Timeout for the peer's part of the handshake. A starting node responds slowly.
const HANDSHAKE_TIMEOUT: Duration = Duration::from_secs(20);

/// Encodes a message as a frame.
pub(super) fn frame(message: &impl Message) -> Bytes {
    let bytes = message.encoded_len();
    let mut frame = Vec::with_capacity(HEAD_BYTES + bytes);
    frame.put_u32(u32::try_from(bytes).unwrap_or(u32::MAX));
    // Encoding into a `Vec` cannot fail.
    message.encode(&mut frame).expect("a message can be written to memory");
    frame.into()
}

fn codec() -> LengthDelimitedCodec {
    LengthDelimitedCodec::builder().length_field_length(HEAD_BYTES).max_frame_length(PEER_MESSAGE_BYTES_MAX).new_codec()
}

type Frames<S> = FramedRead<S, LengthDelimitedCodec>;

/// Reads and decodes the next frame. Returns `None` at the end of the connection.
async fn next<M: Message + Default>(frames: &mut Frames<impl AsyncRead + Unpin>) -> io::Result<Option<M>> {
    let Some(frame) = frames.next().await.transpose()? else { return Ok(None) };
    M::decode(frame.freeze()).map(Some).map_err(io::Error::other)
}

fn late(_: tokio::time::error::Elapsed) -> io::Error {
    io::Error::new(io::ErrorKind::TimedOut, "the peer timed out")
}

/// Returns whether a connection that starts with `received` uses this protocol. The first byte decides.
pub fn begins(received: &[u8]) -> bool {
    received.first() == PREFACE.first()
}

/// Connects to a node and completes the handshake. Fences this node if the peer rejects it as restored or a duplicate.
pub(super) async fn connect(
    addr: &str,
    caller: &Caller,
    lineage: &Lineage,
    security: &Security,
) -> Result<Stream, Status> {
    let mut stream = dial(addr, security).await?;
    keep_alive(tcp_of(&stream))?;
    stream.write_all(&[PREFACE, &frame(&lineage.handshake(caller))].concat()).await?;
    stream.flush().await?;
    let mut frames = FramedRead::new(stream, codec());
    let welcome = timeout(HANDSHAKE_TIMEOUT, next(&mut frames)).await.map_err(late)??;
    let Welcome { refused, restored, running_at, .. } =
        welcome.ok_or_else(|| Status::unavailable("the peer closed the connection during the handshake"))?;
    if !running_at.is_empty() {
        lineage.set_fence(Fence::Duplicate(running_at));
    } else if restored {
        lineage.set_fence(Fence::seen_by(NodeId(caller.to)));
    }
    // The peer sends nothing after `Welcome`, so discarding the read buffer loses no data.
    if refused.is_empty() { Ok(frames.into_inner()) } else { Err(Status::failed_precondition(refused)) }
}

fn keep_alive(stream: &TcpStream) -> io::Result<()> {
    let socket = SockRef::from(stream);
    socket.set_tcp_keepalive(&TcpKeepalive::new().with_time(IDLE_MAX).with_interval(IDLE_MAX))?;
    // Also time out when sent data is never acknowledged.
    #[cfg(target_os = "linux")]
    socket.set_tcp_user_timeout(Some(2 * IDLE_MAX))?;
    Ok(())
}

/// Waits until the peer closes an established connection. Any data from the peer is an error.
pub(super) async fn ended(stream: &mut (impl AsyncRead + Unpin)) -> Status {
    match stream.read_u8().await {
        Ok(_) => Status::internal("the peer sent unexpected data on a one-way Raft connection"),
        Err(error) if error.kind() == io::ErrorKind::UnexpectedEof => Status::ok("closed by the other node"),
        Err(error) => error.into(),
    }
}

/// An incoming Raft connection from another node.
pub struct Incoming<S>(Frames<S>);

impl<S: AsyncRead + AsyncWrite + Unpin> Incoming<S> {
    /// Reads the preface and the caller's identity.
    pub async fn accept(mut stream: S) -> io::Result<(Self, Caller)> {
        let begin = async {
            let mut preface = [0; PREFACE.len()];
            stream.read_exact(&mut preface).await?;
            if preface != PREFACE {
                return Err(io::Error::other("unknown Raft frame protocol version"));
            }
            let mut frames = FramedRead::new(stream, codec());
            let caller = next(&mut frames).await?.ok_or(io::ErrorKind::UnexpectedEof)?;
            Ok((Self(frames), caller))
        };
        timeout(HANDSHAKE_TIMEOUT, begin).await.map_err(late)?
    }

    /// Completes the handshake. The default `welcome` accepts the peer.
    pub async fn respond(&mut self, welcome: &Welcome) -> io::Result<()> {
        self.0.get_mut().write_all(&frame(welcome)).await?;
        self.0.get_mut().flush().await
    }

    /// Reads the next batch of messages. Returns `None` when the peer closes the connection.
    pub async fn batch(&mut self) -> io::Result<Option<RaftBatch>> {
        match next(&mut self.0).await {
            // A peer closes a TLS connection without a closing alert.
            Err(error) if error.kind() == io::ErrorKind::UnexpectedEof => Ok(None),
            batch => batch,
        }
    }
}

#[cfg(test)]
mod tests {
    use tokio::net::TcpListener;

    use super::*;

    async fn listener() -> (TcpListener, String) {
        let listener = TcpListener::bind("127.0.0.1:0").await.expect("binds");
        let addr = listener.local_addr().expect("bound").to_string();
        (listener, addr)
    }

    #[tokio::test]
    async fn the_handshake_accepts_a_node_or_returns_the_reason() {
        let (listener, addr) = listener().await;
        let caller =
            Caller { cluster_id: "aa".to_owned(), from: 1, to: 2, addr: "127.0.0.1:1".to_owned(), ..Caller::default() };
        let lineage = Lineage::default();
        for refused in ["", "another cluster"] {
            let accept = async {
                let (stream, _) = listener.accept().await?;
                let (mut incoming, stated) = Incoming::accept(stream).await?;
                assert_eq!(stated, caller);
                let welcome = Welcome { refused: refused.to_owned(), ..Welcome::default() };
                incoming.respond(&welcome).await.map(|()| incoming)
            };
            let (incoming, connected) = tokio::join!(accept, connect(&addr, &caller, &lineage, &Security::Insecure));
            let mut incoming = incoming.expect("accepts");
            if !refused.is_empty() {
                assert_eq!(connected.err().as_ref().map(Status::message), Some(refused));
                continue;
            }
            let mut connected = connected.expect("let in");
            let batch = |bytes| RaftBatch {
                messages: vec![galoo_proto::peer::RaftMessage { group: 7, message: vec![1; bytes].into() }],
                log_writes: 3,
            };
            let sent = [frame(&batch(10)), frame(&batch(100_000))].concat();
            connected.write_all(&sent).await.expect("sends");
            assert_eq!(incoming.batch().await.expect("comes"), Some(batch(10)));
            assert_eq!(incoming.batch().await.expect("comes"), Some(batch(100_000)));
            drop(incoming);
            assert_eq!(ended(&mut connected).await.code(), tonic::Code::Ok);
        }
    }

    #[tokio::test]
    async fn a_malformed_handshake_closes_the_connection() {
        let (listener, addr) = listener().await;
        let large = [PREFACE, &u32::MAX.to_be_bytes()].concat();
        let garbage = [PREFACE, &[0, 0, 0, 2, 0xff, 0xff]].concat();
        let truncated = PREFACE[..4].to_vec();
        for (sent, starts) in [
            (b"PRI * HTTP/2.0".to_vec(), false),
            (b"\x01other\n".to_vec(), true),
            (large, true),
            (garbage, true),
            (truncated, true),
        ] {
            let mut stranger = TcpStream::connect(&addr).await.expect("connects");
            let (stream, _) = listener.accept().await.expect("accepts");
            stranger.write_all(&sent).await.expect("sends");
            assert_eq!(begins(&sent), starts, "{sent:?}");
            drop(stranger);
            assert!(!starts || Incoming::accept(stream).await.is_err(), "{sent:?}");
        }
    }
}
