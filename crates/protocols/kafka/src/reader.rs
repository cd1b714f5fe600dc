//! Reads a connection's requests, within limits on their size, their memory and the time that they take to arrive.
//!
//! The reader continues after a Produce request, so that further ones arrive while the first is replicated. After any
//! other request it waits for the response, because that may take minutes and later requests would occupy memory.

use std::{io, pin::pin, time::Duration};

use galoo_node::NodeError;
use tokio::{
    io::{AsyncBufReadExt, AsyncRead, AsyncReadExt, BufReader},
    sync::mpsc,
    time::{Instant, timeout},
};

use crate::{
    budget::{ALLOWANCE_BYTES, Budget, ELEMENT_BYTES, Pool, Reservation},
    request::{self, Body, Header, Malformed, PRODUCE_BYTES_MAX},
};

/// The time in which a new connection must begin its first request.
pub(crate) const FIRST_REQUEST_TIMEOUT: Duration = Duration::from_secs(30);
/// A connection is closed after this long without a request, as in Kafka.
pub(crate) const IDLE_TIMEOUT: Duration = Duration::from_secs(600);
/// The time in which a request that has begun must arrive, and in which the client must accept a response.
pub(crate) const TRANSFER_TIMEOUT: Duration = Duration::from_secs(30);
/// Maximum size of the unanswered requests of one connection.
const WINDOW_BYTES: usize = PRODUCE_BYTES_MAX;

/// Why the server closes a connection.
#[derive(Debug, thiserror::Error)]
pub(crate) enum Closed {
    #[error(transparent)]
    Malformed(#[from] Malformed),
    #[error("the client is idle or stalled")]
    Timeout,
    #[error("the memory for responses is exhausted")]
    Busy,
    #[error("a Produce request with acks=0 failed")]
    Unacknowledged,
    #[error("the response cannot be encoded: {0}")]
    Encoding(String),
    #[error("the login failed: {0}")]
    Login(&'static str),
    #[error("the client's credentials are not valid any more, or cannot be checked: {0}")]
    Revoked(Box<NodeError>),
    #[error("the node is stopping")]
    Stopping,
    #[error(transparent)]
    Io(#[from] io::Error),
}

/// A decoded request.
pub(crate) struct Request {
    pub(crate) body: Body,
    pub(crate) receipt: Receipt,
}

/// The part of a request that lives until its response is sent.
pub(crate) struct Receipt {
    pub(crate) header: Header,
    pub(crate) received: Instant,
    /// The request arrived before the last earlier one other than Produce was answered.
    pub(crate) is_pipelined: bool,
    _memory: [Reservation; 3],
}

/// Sends requests to `queue` until the client closes its side of the connection. The first must begin within
/// `idle_timeout`.
pub(crate) async fn read_requests(
    socket: impl AsyncRead + Unpin,
    budget: &Budget,
    queue: mpsc::Sender<Request>,
    mut idle_timeout: Duration,
) -> Result<(), Closed> {
    let mut socket = BufReader::new(socket);
    let (allowance, window) = (Pool::new(ALLOWANCE_BYTES), Pool::new(WINDOW_BYTES));
    let mut is_pipelined = false;
    while !within(idle_timeout, socket.fill_buf()).await?.is_empty() {
        idle_timeout = IDLE_TIMEOUT;
        let size = within(TRANSFER_TIMEOUT, socket.read_i32()).await?;
        let bytes = usize::try_from(size).map_err(|_| Malformed::Length(size))?;
        if bytes > PRODUCE_BYTES_MAX {
            return Err(Malformed::TooLarge { bytes, bytes_max: PRODUCE_BYTES_MAX }.into());
        }
        let unanswered = window.reserve(bytes).await;
        let frame_memory = allowance.reserve_or(&budget.frames, bytes).await;
        let mut frame = vec![0; bytes];
        within(TRANSFER_TIMEOUT, socket.read_exact(&mut frame)).await?;
        let checked = request::check(frame.into())?;
        let decoded_memory = allowance.reserve_or(&budget.decoded, (checked.elements + 1) * ELEMENT_BYTES).await;
        let (header, body) = checked.decode()?;
        let reads_ahead = matches!(body, Body::Produce(_));
        let memory = [unanswered, frame_memory, decoded_memory];
        let receipt = Receipt { header, received: Instant::now(), is_pipelined, _memory: memory };
        if queue.send(Request { body, receipt }).await.is_err() {
            break;
        }
        if !reads_ahead {
            let mut drained = pin!(window.reserve(WINDOW_BYTES));
            is_pipelined = tokio::select! {
                biased;
                _ = &mut drained => false,
                _ = socket.fill_buf() => true,
            };
            if is_pipelined {
                drop(drained.await);
            }
        }
    }
    Ok(())
}

/// Limits the duration of a socket operation.
pub(crate) async fn within<T>(limit: Duration, operation: impl Future<Output = io::Result<T>>) -> Result<T, Closed> {
    Ok(timeout(limit, operation).await.map_err(|_| Closed::Timeout)??)
}

#[cfg(test)]
mod tests {
    use futures::FutureExt;
    use proptest::prelude::*;
    use tokio::io::AsyncWriteExt;

    use super::*;

    /// Returns a Produce request without topics, padded to at least `bytes`, with its size prefix.
    fn produce(correlation_id: u8, bytes: usize) -> Vec<u8> {
        let mut frame = vec![0, 0, 0, 3, 0, 0, 0, correlation_id];
        frame.resize(bytes.max(22), 0);
        [&u32::try_from(frame.len()).unwrap().to_be_bytes()[..], &frame].concat()
    }

    const LIST_GROUPS: &[u8] = b"\0\0\0\x0a\0\x10\0\0\0\0\0\0\xff\xff";

    /// Polls a reader of `input` once, and returns the requests that it has queued and its result.
    fn read(input: &[u8], budget: &Budget) -> (Vec<Request>, Option<Result<(), Closed>>) {
        let (queue, mut queued) = mpsc::channel(100);
        let result = tokio::task::unconstrained(read_requests(input, budget, queue, IDLE_TIMEOUT)).now_or_never();
        (std::iter::from_fn(|| queued.try_recv().ok()).collect(), result)
    }

    #[tokio::test]
    async fn a_wrong_size_or_a_partial_request_ends_the_connection() {
        let end = |input: &[u8]| read(input, &Budget::default()).1.unwrap();
        assert!(matches!(end(b"GET / HTTP/1.1\r\n"), Err(Closed::Malformed(Malformed::TooLarge { .. }))));
        assert!(matches!(end(b"\xff\xff\xff\xff"), Err(Closed::Malformed(Malformed::Length(-1)))));
        assert!(matches!(end(b"\0\0\0\0"), Err(Closed::Malformed(Malformed::Truncated))));
        assert!(matches!(end(&produce(1, 100)[..50]), Err(Closed::Io(_))));
        assert!(end(&produce(1, PRODUCE_BYTES_MAX)).is_ok());
    }

    #[tokio::test]
    async fn the_reader_is_ahead_only_of_produce_requests_and_by_at_most_the_window() {
        let count = |input: &[&[u8]]| read(&input.concat(), &Budget::default()).0.len();
        assert_eq!(count(&[&produce(1, 0), &produce(2, 0), LIST_GROUPS, &produce(3, 0)]), 3);
        assert_eq!(count(&[&produce(1, WINDOW_BYTES / 2), &produce(2, WINDOW_BYTES / 2), &produce(3, 0)]), 2);
    }

    #[tokio::test]
    async fn a_request_is_pipelined_if_it_arrives_before_the_previous_response() {
        let ((mut client, server), (queue, mut queued)) = (tokio::io::duplex(100), mpsc::channel(100));
        let budget = Budget::default();
        let mut reader = pin!(tokio::task::unconstrained(read_requests(server, &budget, queue, IDLE_TIMEOUT)));
        // Dropping a request stands for its response.
        let mut respond_to_next = || {
            assert!(reader.as_mut().now_or_never().is_none());
            queued.try_recv().ok().map(|request| request.receipt.is_pipelined)
        };
        client.write_all(&LIST_GROUPS.repeat(2)).await.unwrap();
        assert_eq!([respond_to_next(), respond_to_next(), respond_to_next()], [Some(false), Some(true), None]);
        client.write_all(LIST_GROUPS).await.unwrap();
        assert_eq!(respond_to_next(), Some(false));
    }

    #[tokio::test]
    async fn connections_share_the_memory_for_large_requests() {
        let budget = Budget { frames: Pool::new(1 << 20), ..Budget::default() };
        let first = read(&produce(1, 1 << 20), &budget).0;
        assert_eq!(first.len(), 1);
        assert_eq!(read(&produce(2, ALLOWANCE_BYTES + 1), &budget).0.len(), 0);
        assert_eq!(read(LIST_GROUPS, &budget).0.len(), 1);
        drop(first);
        assert_eq!(read(&produce(2, 1 << 20), &budget).0.len(), 1);
    }

    #[tokio::test]
    async fn a_stalled_operation_times_out() {
        assert!(matches!(within(Duration::ZERO, std::future::pending::<io::Result<()>>()).await, Err(Closed::Timeout)));
    }

    proptest! {
        #[test]
        fn requests_arrive_in_order_however_the_stream_is_fragmented(
            sizes in proptest::collection::vec(0_usize..20_000, 1..8),
            fragment in 1_usize..10_000,
        ) {
            let input: Vec<u8> = (0..).zip(&sizes).flat_map(|(id, bytes)| produce(id, *bytes)).collect();
            let ((mut client, server), (queue, mut queued)) = (tokio::io::duplex(fragment), mpsc::channel(100));
            let budget = Budget::default();
            let runtime = tokio::runtime::Builder::new_current_thread().enable_time().build()?;
            let write = pin!(async move { client.write_all(&input).await });
            let read = read_requests(server, &budget, queue, IDLE_TIMEOUT);
            let (written, read) = runtime.block_on(futures::future::join(write, read));
            prop_assert!(written.is_ok() && read.is_ok());
            let ids = std::iter::from_fn(|| Some(queued.try_recv().ok()?.receipt.header.correlation_id));
            prop_assert!(ids.eq(0..i32::try_from(sizes.len())?));
        }
    }
}
