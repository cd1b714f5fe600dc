//! An accepted connection, which speaks TLS or plaintext depending on its first byte.
//!
//! The TLS handshake runs in the connection's own task, as part of its first read or write, so it never delays the
//! accept loop. The connection already has an entry in the listener's table, which bounds the number of handshakes and
//! their duration.

use std::{
    io::{self, ErrorKind, IoSlice},
    net::SocketAddr,
    pin::Pin,
    sync::Arc,
    task::{Context, Poll, ready},
};

use futures::future::BoxFuture;
use galoo_auth::CertificateRole;
use tokio::{
    io::{AsyncBufReadExt, AsyncRead, AsyncReadExt, AsyncWrite, AsyncWriteExt, ReadBuf},
    net::TcpStream,
};
use tokio_util::either::Either;
use tonic::transport::server::{Connected, TcpConnectInfo};

use super::{
    Protocol,
    table::{CloseSignal, Connection, Registration},
};
use crate::{
    access::Security,
    transport::{dial::Stream, frames},
};

/// Length of the HTTP/2 client preface. After it, HTTP/2 pings detect an unresponsive client.
pub(super) const HTTP2_PREFACE_BYTES: usize = 24;
/// The first byte of a TLS connection: the content type of a handshake record.
const TLS_HANDSHAKE: u8 = 0x16;
/// Maximum bytes that are read and discarded after a refusal.
const DRAIN_BYTES_MAX: u64 = 16 << 20;
/// The body of the response to plaintext HTTP in secure mode, in the error format of the HTTP API.
const USE_HTTPS: &str = concat!(
    r#"{"error":{"code":"invalid_argument","#,
    r#""message":"this node runs in secure mode and requires TLS; use https://","retryable":false}}"#
);

enum State {
    /// Waiting for the first byte, or in the TLS handshake.
    Opening(BoxFuture<'static, io::Result<(Stream, Option<CertificateRole>)>>),
    Open(Stream),
    Failed,
}

/// An accepted connection. Reads and writes fail once the listener has decided to close it.
pub struct Socket {
    state: State,
    /// Declared after `state`, so that the descriptor is closed before another connection takes its place.
    registration: Registration,
    close: Arc<CloseSignal>,
    addresses: TcpConnectInfo,
    preface_bytes_left: usize,
}

/// Runs the TLS handshake if the client begins one. Returns the stream and the role of the client's certificate.
///
/// The gRPC port refuses plaintext later, once it knows whether the client speaks gRPC or Raft.
async fn open(
    mut stream: TcpStream,
    client: SocketAddr,
    protocol: Protocol,
    security: Security,
) -> io::Result<(Stream, Option<CertificateRole>)> {
    let mut first = [0];
    stream.peek(&mut first).await?;
    if let (Some(certificates), [TLS_HANDSHAKE]) = (security.certificates(), first) {
        let acceptor = if protocol == Protocol::Grpc { certificates.grpc_acceptor() } else { certificates.acceptor() };
        let tls =
            acceptor.accept(stream).await.inspect_err(|error| certificates.log_failed_handshake(&client, error))?;
        let role = CertificateRole::of(tls.get_ref().1);
        return Ok((Either::Right(Box::new(tls.into())), role));
    }
    if security.is_enforced() && protocol != Protocol::Grpc {
        let head = "HTTP/1.1 400 Bad Request\r\ncontent-type: application/json\r\nconnection: close";
        let response = format!("{head}\r\ncontent-length: {}\r\n\r\n{USE_HTTPS}", USE_HTTPS.len());
        refuse(&mut stream, response.as_bytes()).await?;
        return Err(io::Error::new(ErrorKind::PermissionDenied, "secure mode refuses plaintext"));
    }
    Ok((Either::Left(stream), None))
}

/// Sends `response` and discards the client's input, because closing with unread input would reset the connection.
async fn refuse(stream: &mut (impl AsyncRead + AsyncWrite + Unpin), response: &[u8]) -> io::Result<()> {
    stream.write_all(response).await?;
    stream.shutdown().await?;
    tokio::io::copy(&mut stream.take(DRAIN_BYTES_MAX), &mut tokio::io::sink()).await.map(drop)
}

impl State {
    fn stream(&mut self) -> io::Result<&mut Stream> {
        match self {
            Self::Open(stream) => Ok(stream),
            Self::Opening(_) | Self::Failed => Err(ErrorKind::NotConnected.into()),
        }
    }
}

impl Socket {
    pub(super) fn new(
        stream: TcpStream,
        client: SocketAddr,
        security: &Security,
        registration: Registration,
        close: Arc<CloseSignal>,
    ) -> Self {
        let addresses = stream.connect_info();
        let protocol = registration.0.protocol();
        let state = match security {
            Security::Insecure => State::Open(Either::Left(stream)),
            _ => State::Opening(Box::pin(open(stream, client, protocol, security.clone()))),
        };
        let preface_bytes_left = if protocol == Protocol::Grpc { HTTP2_PREFACE_BYTES } else { 0 };
        Self { state, registration, close, addresses, preface_bytes_left }
    }

    /// Returns the handle of this connection.
    pub fn connection(&self) -> Connection {
        self.registration.0.clone()
    }

    /// Drives the handshake, and returns the stream once it is open.
    fn poll_stream(&mut self, context: &mut Context<'_>) -> Poll<io::Result<Pin<&mut Stream>>> {
        self.close.check(context)?;
        if let State::Opening(opening) = &mut self.state {
            let opened = ready!(opening.as_mut().poll(context));
            self.state = State::Failed;
            let (stream, certificate) = opened?;
            self.registration.0.set_certificate(certificate);
            self.state = State::Open(stream);
        }
        Poll::Ready(self.state.stream().map(Pin::new))
    }

    /// Completes the TLS handshake, if any, and returns whether the connection carries Raft messages. Afterwards the
    /// origin of [`Self::connection`] has the role of the client's certificate.
    pub(in crate::cluster::transport) async fn is_raft(&mut self) -> io::Result<bool> {
        std::future::poll_fn(|context| self.poll_stream(context).map_ok(drop)).await?;
        let stream = self.state.stream()?;
        let peek = async {
            match stream {
                Either::Left(tcp) => {
                    let mut first = [0];
                    tcp.peek(&mut first).await.map(|bytes| frames::begins(&first[..bytes]))
                }
                Either::Right(tls) => tls.fill_buf().await.map(frames::begins),
            }
        };
        tokio::select! {
            is_raft = peek => is_raft,
            error = self.close.wait() => Err(error),
        }
    }

    /// Returns whether a TLS handshake has completed.
    pub(in crate::cluster::transport) fn is_encrypted(&self) -> bool {
        matches!(self.state, State::Open(Either::Right(_)))
    }

    /// Keeps the deadline of the handshake in force, so that the listener soon closes the connection.
    pub(in crate::cluster::transport) fn keep_deadline(&mut self) {
        self.preface_bytes_left = 0;
    }

    /// Sends `response` and closes the connection.
    pub(in crate::cluster::transport) async fn refuse(mut self, response: &[u8]) -> io::Result<()> {
        self.keep_deadline();
        refuse(&mut self, response).await
    }

    /// Runs another node's handshake on the bare stream. The connection counts as an idle client until that ends.
    pub(in crate::cluster::transport) async fn into_peer<T, F: Future<Output = io::Result<T>>>(
        self,
        handshake: impl FnOnce(Stream) -> F,
    ) -> io::Result<T> {
        let Self { state, registration: _registration, close, .. } = self;
        let State::Open(stream) = state else { return Err(ErrorKind::NotConnected.into()) };
        tokio::select! {
            done = handshake(stream) => done,
            error = close.wait() => Err(error),
        }
    }

    #[cfg(test)]
    pub(super) fn is_closing(&self) -> bool {
        self.close.is_set()
    }

    #[cfg(test)]
    pub(super) fn tcp(&mut self) -> &TcpStream {
        crate::transport::dial::tcp_of(self.state.stream().expect("open"))
    }
}

impl Connected for Socket {
    type ConnectInfo = (TcpConnectInfo, Connection);

    fn connect_info(&self) -> Self::ConnectInfo {
        (self.addresses.clone(), self.connection())
    }
}

impl AsyncRead for Socket {
    fn poll_read(self: Pin<&mut Self>, context: &mut Context<'_>, buffer: &mut ReadBuf<'_>) -> Poll<io::Result<()>> {
        let socket = self.get_mut();
        let before = buffer.filled().len();
        ready!(ready!(socket.poll_stream(context))?.poll_read(context, buffer))?;
        if socket.preface_bytes_left > 0 {
            socket.preface_bytes_left = socket.preface_bytes_left.saturating_sub(buffer.filled().len() - before);
            if socket.preface_bytes_left == 0 {
                socket.registration.0.end_handshake();
            }
        }
        Poll::Ready(Ok(()))
    }
}

impl AsyncWrite for Socket {
    fn poll_write(mut self: Pin<&mut Self>, context: &mut Context<'_>, bytes: &[u8]) -> Poll<io::Result<usize>> {
        ready!(self.poll_stream(context))?.poll_write(context, bytes)
    }

    fn poll_write_vectored(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
        slices: &[IoSlice<'_>],
    ) -> Poll<io::Result<usize>> {
        ready!(self.poll_stream(context))?.poll_write_vectored(context, slices)
    }

    fn is_write_vectored(&self) -> bool {
        true
    }

    fn poll_flush(self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        self.get_mut().poll_drain(context, AsyncWrite::poll_flush)
    }

    fn poll_shutdown(self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        self.get_mut().poll_drain(context, AsyncWrite::poll_shutdown)
    }
}

impl Socket {
    /// Polls a flush or a shutdown. With TLS, either waits for the client to read, so the close signal must end it.
    fn poll_drain(
        &mut self,
        context: &mut Context<'_>,
        poll: impl FnOnce(Pin<&mut Stream>, &mut Context<'_>) -> Poll<io::Result<()>>,
    ) -> Poll<io::Result<()>> {
        let State::Open(stream) = &mut self.state else { return Poll::Ready(Ok(())) };
        let polled = poll(Pin::new(stream), context);
        if polled.is_pending() {
            self.close.check(context)?;
        }
        polled
    }
}
