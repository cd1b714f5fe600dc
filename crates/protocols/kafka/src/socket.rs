//! The byte stream of a connection, which is encrypted if the client starts with a TLS handshake.

use std::{
    io::{self, ErrorKind},
    pin::Pin,
    task::{Context, Poll, ready},
};

use galoo_node::access::Security;
use tokio::{
    io::{AsyncRead, AsyncWrite, ReadBuf},
    net::TcpStream,
};

/// The first byte of a TLS handshake. No request starts with it, because its size would exceed the limit.
const TLS_HANDSHAKE: u8 = 0x16;

/// A plaintext or TLS stream. Writes must be flushed.
pub(crate) trait Stream: AsyncRead + AsyncWrite + Send + Sync + Unpin {}

impl<T: AsyncRead + AsyncWrite + Send + Sync + Unpin> Stream for T {}

/// Returns the stream on a socket, and whether it is encrypted.
pub(crate) async fn open<'a>(socket: &'a TcpStream, security: &Security) -> io::Result<(Box<dyn Stream + 'a>, bool)> {
    if let Some(certificates) = security.certificates() {
        let mut first = [0];
        socket.peek(&mut first).await?;
        if first == [TLS_HANDSHAKE] {
            let stream = certificates.acceptor().accept(Borrowed(socket)).await?;
            return Ok((Box::new(stream), true));
        }
    }
    Ok((Box::new(Borrowed(socket)), false))
}

/// Reads and writes through a shared reference, so that the connection can still ask the socket whether the client has
/// disconnected.
struct Borrowed<'a>(&'a TcpStream);

impl AsyncRead for Borrowed<'_> {
    fn poll_read(self: Pin<&mut Self>, context: &mut Context<'_>, buffer: &mut ReadBuf<'_>) -> Poll<io::Result<()>> {
        loop {
            ready!(self.0.poll_read_ready(context))?;
            match self.0.try_read_buf(buffer) {
                Err(error) if error.kind() == ErrorKind::WouldBlock => {}
                result => return Poll::Ready(result.map(drop)),
            }
        }
    }
}

impl AsyncWrite for Borrowed<'_> {
    fn poll_write(self: Pin<&mut Self>, context: &mut Context<'_>, bytes: &[u8]) -> Poll<io::Result<usize>> {
        loop {
            ready!(self.0.poll_write_ready(context))?;
            match self.0.try_write(bytes) {
                Err(error) if error.kind() == ErrorKind::WouldBlock => {}
                result => return Poll::Ready(result),
            }
        }
    }

    fn poll_flush(self: Pin<&mut Self>, _: &mut Context<'_>) -> Poll<io::Result<()>> {
        Poll::Ready(Ok(()))
    }

    /// The socket is closed when its owner drops it.
    fn poll_shutdown(self: Pin<&mut Self>, _: &mut Context<'_>) -> Poll<io::Result<()>> {
        Poll::Ready(Ok(()))
    }
}
