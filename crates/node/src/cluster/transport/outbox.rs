//! The queue of outgoing Raft messages for one peer.
//!
//! The sending thread writes directly to the socket, so usually no task has to wake. Data that the socket does not
//! accept is queued, and [`Outbox::write_to`] writes it later.
//!
//! Each frame carries the write count of this node's log, which lets the peer detect a later restore of this node.

use std::{
    collections::VecDeque,
    future::poll_fn,
    io,
    pin::Pin,
    sync::{
        Arc, Mutex, MutexGuard,
        atomic::{AtomicU64, Ordering},
    },
    task::{Context, Poll, Waker, ready},
    time::Duration,
};

use bytes::{Buf, Bytes};
use galoo_consensus::GroupId;
use galoo_proto::peer::{RaftBatch, RaftMessage};
use tokio::{io::AsyncWrite, sync::Notify, time::timeout};

use super::frames::frame;

/// Maximum bytes of Raft messages queued for one peer. Further messages are dropped.
const WAITING_BYTES_MAX: usize = 64 << 20;
/// Maximum bytes of Raft messages per frame. The last message may exceed it.
const BATCH_BYTES_MAX: usize = 1 << 20;
/// Interval at which a changed write count is sent without messages. Two followers may exchange no messages at all.
const REPORT_INTERVAL: Duration = Duration::from_millis(100);

/// The frames queued for one peer. The outbox is closed while the peer is neither connected nor being connected.
#[derive(Default)]
pub(super) struct Outbox {
    waiting: Mutex<OutboxState>,
    filled: Notify,
}

#[derive(Default)]
struct OutboxState {
    /// The queued frames. The first may be partly sent.
    frames: VecDeque<Bytes>,
    bytes: usize,
    connection: Option<Pin<Box<dyn AsyncWrite + Send>>>,
    closed: bool,
    /// The number of durable writes of this node's log.
    log_writes: Arc<AtomicU64>,
    /// The value of `log_writes` in the last queued frame.
    reported: u64,
}

impl OutboxState {
    fn put(&mut self, messages: Vec<RaftMessage>) {
        self.reported = self.log_writes.load(Ordering::Acquire);
        let frame = frame(&RaftBatch { messages, log_writes: self.reported });
        self.bytes += frame.len();
        self.frames.push_back(frame);
    }

    /// Queues a frame without messages if the write count has changed since the last frame, unless frames wait.
    fn report_log_writes(&mut self) {
        if self.frames.is_empty() && self.log_writes.load(Ordering::Acquire) != self.reported {
            self.put(Vec::new());
        }
    }

    /// Writes and flushes the queued frames.
    fn poll_write(&mut self, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        let Some(connection) = &mut self.connection else { return Poll::Pending };
        while let Some(frame) = self.frames.front_mut() {
            let bytes = ready!(connection.as_mut().poll_write(context, frame))?;
            if bytes == 0 {
                return Poll::Ready(Err(io::ErrorKind::WriteZero.into()));
            }
            frame.advance(bytes);
            self.bytes -= bytes;
            if frame.is_empty() {
                self.frames.pop_front();
            }
        }
        connection.as_mut().poll_flush(context)
    }
}

impl Outbox {
    fn lock(&self) -> MutexGuard<'_, OutboxState> {
        self.waiting.lock().expect("outbox lock poisoned")
    }

    /// Queues messages up to the byte limit and tries to send them. Returns the groups of the dropped messages.
    pub(super) fn push(&self, messages: Vec<RaftMessage>) -> Vec<GroupId> {
        let mut dropped = Vec::new();
        let mut together = Vec::new();
        let mut bytes = 0;
        let mut waiting = self.lock();
        for message in messages {
            let more = message.message.len();
            if waiting.closed || waiting.bytes + bytes + more > WAITING_BYTES_MAX {
                dropped.push(GroupId(message.group));
                continue;
            }
            together.push(message);
            bytes += more;
            if bytes >= BATCH_BYTES_MAX {
                waiting.put(std::mem::take(&mut together));
                bytes = 0;
            }
        }
        if !together.is_empty() {
            waiting.put(together);
        }
        // The connection's task retries the write and handles any error.
        if !matches!(waiting.poll_write(&mut Context::from_waker(Waker::noop())), Poll::Ready(Ok(()))) {
            self.filled.notify_one();
        }
        dropped
    }

    /// Drops the queued messages, and all new ones until the outbox is reopened.
    pub(super) fn close(&self) {
        *self.lock() = OutboxState { closed: true, ..OutboxState::default() };
    }

    pub(super) fn open(&self) {
        self.lock().closed = false;
    }

    /// Writes queued frames to `connection` until it fails, and returns the error.
    ///
    /// The caller must close the outbox after this future ends or is dropped, because a frame may be partly sent.
    pub(super) async fn write_to(
        &self,
        connection: impl AsyncWrite + Send + 'static,
        log_writes: &Arc<AtomicU64>,
    ) -> io::Error {
        self.lock().log_writes = log_writes.clone();
        self.lock().connection = Some(Box::pin(connection));
        loop {
            let failed = poll_fn(|context| match self.lock().poll_write(context) {
                Poll::Ready(Err(error)) => Poll::Ready(error),
                _ => Poll::Pending,
            });
            // A blocked `push` replaces this task's waker on the socket and notifies it, so the task polls again.
            tokio::select! {
                biased;
                error = failed => return error,
                notified = timeout(REPORT_INTERVAL, self.filled.notified()) => {
                    if notified.is_err() {
                        self.lock().report_log_writes();
                    }
                }
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use tokio::{
        io::AsyncReadExt,
        net::{TcpListener, TcpStream},
    };

    use super::*;

    fn messages(sizes: &[usize]) -> Vec<RaftMessage> {
        sizes.iter().map(|bytes| RaftMessage { group: 1, message: vec![7; *bytes].into() }).collect()
    }

    #[test]
    fn an_outbox_is_bounded() {
        let outbox = Outbox::default();
        let push = |sizes: &[usize]| outbox.push(messages(sizes));
        assert_eq!(push(&[10, BATCH_BYTES_MAX]), []);
        assert_eq!(push(&[WAITING_BYTES_MAX, 20]), [GroupId(1)], "more than fits is dropped, what fits is not");
        outbox.close();
        assert_eq!(push(&[1, 1]), [GroupId(1), GroupId(1)], "without a connection nothing waits");
        outbox.open();
        assert_eq!(push(&[WAITING_BYTES_MAX]), [], "what waited is gone");
    }

    #[tokio::test]
    async fn partially_written_frames_arrive_in_order() {
        let listener = TcpListener::bind("127.0.0.1:0").await.expect("binds");
        let connection = TcpStream::connect(listener.local_addr().expect("bound")).await.expect("connects");
        let (mut other, _) = listener.accept().await.expect("accepts");
        let outbox = Arc::new(Outbox::default());
        // Push before the connection exists, then while the receiver is not reading, then behind that backlog.
        assert_eq!(outbox.push(messages(&[1])), []);
        let writer = tokio::spawn({
            let outbox = outbox.clone();
            async move { outbox.write_to(connection, &Arc::default()).await }
        });
        let sizes: Vec<usize> = std::iter::once(1).chain((0..40).map(|index| (1 << 20) - index)).chain([2]).collect();
        while outbox.lock().connection.is_none() {
            tokio::task::yield_now().await;
        }
        for size in &sizes[1..] {
            assert_eq!(outbox.push(messages(&[*size])), []);
        }
        assert!(outbox.lock().bytes > 0, "the connection takes everything: the test shows nothing");
        let mut received =
            vec![
                0;
                sizes.iter().map(|size| frame(&RaftBatch { messages: messages(&[*size]), log_writes: 0 }).len()).sum()
            ];
        other.read_exact(&mut received).await.expect("all of it");
        let expected: Vec<u8> =
            sizes.iter().flat_map(|size| frame(&RaftBatch { messages: messages(&[*size]), log_writes: 0 })).collect();
        assert!(received == expected, "the bytes are others");
        assert_eq!(outbox.lock().bytes, 0, "all room is back");
        drop(other);
        outbox.push(messages(&[1]));
        outbox.push(messages(&[1]));
        writer.await.expect("ends with the connection");
    }
}
