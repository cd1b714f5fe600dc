//! Isolates gRPC streams from each other, for the client library and for calls between nodes.
//!
//! The streams of an HTTP/2 connection share its flow-control window and its limit on concurrent streams. A stream
//! whose reader has stalled keeps its part of both, so enough of them block every other call. A [`ChannelPool`] puts so
//! few streams on each connection that they can exhaust neither.

use std::{
    future::{Future, poll_fn},
    pin::Pin,
    sync::{Arc, Mutex},
    task::{Context, Poll},
    time::{Duration, Instant},
};

use bytes::Bytes;
use http_body::{Frame, SizeHint};
use tonic::{
    Status,
    body::Body,
    codegen::{Service, http},
    transport::{Channel, Endpoint, Error},
};

/// Maximum calls per pooled connection. A node accepts 256, and the HTTP/2 library assumes 100 until it learns that.
const STREAMS_MAX: usize = 64;
/// The flow-control window of a pooled stream, which bounds the bytes buffered for a stalled reader.
const STREAM_WINDOW_BYTES: u32 = 2 << 20;
/// The flow-control window of a pooled connection. It far exceeds the sum of the stream windows, because the HTTP/2
/// library also derives its limit on buffered small frames from it.
const CONNECTION_WINDOW_BYTES: u32 = 1 << 30;
const _: () = assert!(2 * STREAMS_MAX * (STREAM_WINDOW_BYTES as usize) < CONNECTION_WINDOW_BYTES as usize);
/// A connection without calls is closed by the next call that begins this long after its last one began.
const UNUSED_MAX: Duration = Duration::from_secs(60);

/// A gRPC channel to one node that opens another connection whenever the existing ones are full. Clones share them.
#[derive(Clone)]
pub struct ChannelPool {
    connect: Arc<dyn Fn() -> Channel + Send + Sync>,
    connections: Arc<Mutex<Vec<Pooled>>>,
}

struct Pooled {
    /// Each call in flight holds a reference.
    channel: Arc<Channel>,
    used_at: Instant,
}

impl Pooled {
    fn calls(&self) -> usize {
        Arc::strong_count(&self.channel) - 1
    }
}

impl ChannelPool {
    /// Creates an empty pool. `connect` must call [`Endpoint::connect_lazy`] on the runtime that is to do the I/O.
    pub fn new(endpoint: Endpoint, connect: impl Fn(&Endpoint) -> Channel + Send + Sync + 'static) -> Self {
        let endpoint = endpoint
            .initial_stream_window_size(STREAM_WINDOW_BYTES)
            .initial_connection_window_size(CONNECTION_WINDOW_BYTES);
        Self { connect: Arc::new(move || connect(&endpoint)), connections: Arc::default() }
    }

    /// Reserves a stream on the first connection that has one free, until the result is dropped.
    fn reserve(&self) -> Arc<Channel> {
        let now = Instant::now();
        let mut connections = self.connections.lock().expect("channel pool lock poisoned");
        let free = connections.iter().position(|pooled| pooled.calls() < STREAMS_MAX);
        let index = free.unwrap_or_else(|| {
            connections.push(Pooled { channel: Arc::new((self.connect)()), used_at: now });
            connections.len() - 1
        });
        connections[index].used_at = now;
        let reserved = connections[index].channel.clone();
        connections.retain(|pooled| pooled.calls() > 0 || now.duration_since(pooled.used_at) < UNUSED_MAX);
        reserved
    }
}

impl Service<http::Request<Body>> for ChannelPool {
    type Response = http::Response<Body>;
    type Error = Error;
    type Future = Pin<Box<dyn Future<Output = Result<http::Response<Body>, Error>> + Send>>;

    fn poll_ready(&mut self, _: &mut Context<'_>) -> Poll<Result<(), Error>> {
        Poll::Ready(Ok(()))
    }

    fn call(&mut self, request: http::Request<Body>) -> Self::Future {
        let reserved = self.reserve();
        Box::pin(async move {
            let mut channel = Channel::clone(&reserved);
            poll_fn(|context| channel.poll_ready(context)).await?;
            let response = channel.call(request).await?;
            Ok(with_guard(response, reserved))
        })
    }
}

/// Keeps `guard` alive until the body of `response` is dropped, which is when a streaming call ends.
pub fn with_guard(response: http::Response<Body>, guard: impl Send + Unpin + 'static) -> http::Response<Body> {
    response.map(|body| Body::new(GuardedBody { body, _guard: guard }))
}

struct GuardedBody<G> {
    body: Body,
    _guard: G,
}

impl<G: Unpin> http_body::Body for GuardedBody<G> {
    type Data = Bytes;
    type Error = Status;

    fn poll_frame(self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<Option<Result<Frame<Bytes>, Status>>> {
        http_body::Body::poll_frame(Pin::new(&mut self.get_mut().body), context)
    }

    fn is_end_stream(&self) -> bool {
        http_body::Body::is_end_stream(&self.body)
    }

    fn size_hint(&self) -> SizeHint {
        http_body::Body::size_hint(&self.body)
    }
}
