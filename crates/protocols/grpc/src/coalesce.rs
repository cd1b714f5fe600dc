//! Combines the frames of a connection's responses into few writes.
//!
//! A write to a socket is the most expensive step of a small call. Left alone, HTTP/2 writes the reply to a ping, a
//! response and its trailers separately, and flushes as soon as any one call has finished. [`Coalescing`] buffers the
//! frames, and yields once before it sends a small buffer, so that the calls that are ready can add theirs. No timer is
//! involved, and the response to a connection's only call is sent without yielding.

use std::{
    io,
    pin::{Pin, pin},
    task::{Context, Poll, ready},
};

use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};
use tonic::transport::server::Connected;

/// Maximum buffered bytes per connection. A larger write bypasses the buffer.
const BUFFER_BYTES_MAX: usize = 64 << 10;
/// A flush of at least this many bytes does not wait for more.
const ENOUGH_BYTES: usize = 16 << 10;

/// A connection whose small writes are combined.
///
/// It does not offer vectored writes, which makes HTTP/2 copy payloads below 1 KiB instead of flushing after each.
pub(super) struct Coalescing<S> {
    stream: S,
    /// The bytes to send. An idle connection holds no memory.
    buffer: Vec<u8>,
    /// The length of the buffer's prefix that the stream has accepted.
    sent: usize,
    /// Whether a flush has already yielded for the buffered bytes.
    has_yielded: bool,
    /// Returns whether no call is in flight, so that yielding would gain nothing.
    is_idle: Box<dyn Fn() -> bool + Send>,
}

impl<S: AsyncWrite + Unpin> Coalescing<S> {
    pub(super) fn new(stream: S, is_idle: impl Fn() -> bool + Send + 'static) -> Self {
        Self { stream, buffer: Vec::new(), sent: 0, has_yielded: false, is_idle: Box::new(is_idle) }
    }

    fn poll_send(&mut self, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        while self.sent < self.buffer.len() {
            match ready!(Pin::new(&mut self.stream).poll_write(context, &self.buffer[self.sent..]))? {
                0 => return Poll::Ready(Err(io::ErrorKind::WriteZero.into())),
                sent => self.sent += sent,
            }
        }
        (self.buffer, self.sent, self.has_yielded) = (Vec::new(), 0, false);
        Poll::Ready(Ok(()))
    }
}

impl<S: AsyncWrite + Unpin> AsyncWrite for Coalescing<S> {
    fn poll_write(mut self: Pin<&mut Self>, context: &mut Context<'_>, bytes: &[u8]) -> Poll<io::Result<usize>> {
        if self.buffer.len() + bytes.len() > BUFFER_BYTES_MAX {
            ready!(self.poll_send(context))?;
        }
        if bytes.len() > BUFFER_BYTES_MAX {
            return Pin::new(&mut self.stream).poll_write(context, bytes);
        }
        self.buffer.extend_from_slice(bytes);
        Poll::Ready(Ok(bytes.len()))
    }

    fn poll_flush(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        if !self.has_yielded && (1..ENOUGH_BYTES).contains(&self.buffer.len()) && !(self.is_idle)() {
            self.has_yielded = true;
            // The first poll schedules this task after the others. Unlike a plain wake, it does not wake a thread.
            ready!(pin!(tokio::task::yield_now()).poll(context));
        }
        ready!(self.poll_send(context))?;
        Pin::new(&mut self.stream).poll_flush(context)
    }

    fn poll_shutdown(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        ready!(self.poll_send(context))?;
        Pin::new(&mut self.stream).poll_shutdown(context)
    }
}

impl<S: AsyncRead + Unpin> AsyncRead for Coalescing<S> {
    fn poll_read(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
        buffer: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        Pin::new(&mut self.stream).poll_read(context, buffer)
    }
}

impl<S: Connected> Connected for Coalescing<S> {
    type ConnectInfo = S::ConnectInfo;

    fn connect_info(&self) -> Self::ConnectInfo {
        self.stream.connect_info()
    }
}

#[cfg(test)]
mod tests {
    use futures::FutureExt;
    use tokio::io::{AsyncReadExt, AsyncWriteExt, duplex};

    use super::*;

    #[tokio::test]
    async fn a_small_flush_yields_once_and_sends_what_was_added_meanwhile() {
        let mut stream = Coalescing::new(Vec::new(), || false);
        stream.write_all(b"pong ").await.unwrap();
        assert!(stream.flush().now_or_never().is_none());
        stream.write_all(b"response").await.unwrap();
        assert_eq!(stream.stream, b"");
        stream.flush().now_or_never().expect("only the first attempt yields").unwrap();
        assert_eq!(stream.stream, b"pong response");

        stream.flush().now_or_never().expect("an empty buffer does not yield").unwrap();
        stream.write_all(&[0; ENOUGH_BYTES]).await.unwrap();
        stream.flush().now_or_never().expect("a large buffer does not yield").unwrap();
        assert_eq!(stream.buffer.capacity(), 0);

        let mut idle = Coalescing::new(Vec::new(), || true);
        idle.write_all(b"response").await.unwrap();
        idle.flush().now_or_never().expect("an idle connection does not yield").unwrap();
    }

    #[tokio::test]
    async fn a_slow_reader_gets_every_byte_in_order_through_a_bounded_buffer() {
        let (near, mut far) = duplex(1_000);
        let sizes = [1, 700, ENOUGH_BYTES, 3, BUFFER_BYTES_MAX, BUFFER_BYTES_MAX + 1, 40_000, 40_000, 9];
        let writes: Vec<Vec<u8>> = sizes.iter().map(|size| (0..=250).cycle().take(*size).collect()).collect();
        let write = async {
            let mut stream = Coalescing::new(near, || false);
            for (number, bytes) in writes.iter().enumerate() {
                stream.write_all(bytes).await.unwrap();
                assert!(stream.buffer.len() <= BUFFER_BYTES_MAX);
                if number % 3 == 0 {
                    stream.flush().await.unwrap();
                }
            }
            stream.shutdown().await.unwrap();
        };
        let mut received = Vec::new();
        tokio::join!(write, far.read_to_end(&mut received)).1.unwrap();
        assert_eq!(received, writes.concat());
    }
}
