//! A TCP listener with a connection limit, for the gRPC and HTTP ports.
//!
//! Other nodes and health probes share these ports with clients, and cannot be told apart before their first request.
//! So the listener never refuses a connection. At the limit, it closes the connection that has been idle longest.
//!
//! Invariants:
//! * A connection with a request in flight is never closed.
//! * At most three quarters of the connections have a request in flight, so a full listener always has one to close.
//!   The protocol rejects a request that would exceed this share. Health probes are not counted, and always run.
//! * A connection from another node leaves the table once it has identified itself, and uses a reserved descriptor.

use std::{
    collections::HashMap,
    io::{self, ErrorKind, IoSlice},
    net::SocketAddr,
    pin::Pin,
    sync::{
        Arc, Mutex, MutexGuard,
        atomic::{AtomicBool, Ordering},
    },
    task::{Context, Poll, ready},
    time::Duration,
};

use futures::task::AtomicWaker;
use socket2::{SockRef, TcpKeepalive};
use tokio::{
    io::{AsyncRead, AsyncWrite, ReadBuf},
    net::{TcpListener, TcpStream},
    sync::{OwnedSemaphorePermit, Semaphore},
    time::{Instant, sleep, sleep_until, timeout},
};
use tonic::{
    codegen::http,
    transport::server::{Connected, TcpConnectInfo},
};
use tracing::warn;

use crate::access::Origin;

/// Time for a new connection to send its HTTP/2 preface, its Raft handshake or its first HTTP request.
const HANDSHAKE_TIMEOUT: Duration = Duration::from_secs(10);
/// An HTTP connection is closed after this long without a request. It exceeds the usual scrape intervals.
const HTTP_IDLE_MAX: Duration = Duration::from_secs(300);
/// A connection of this age that has never made a request is closed before any that has.
const FIRST_REQUEST_GRACE: Duration = Duration::from_secs(1);
/// Interval between checks of the timeouts.
const SWEEP_INTERVAL: Duration = Duration::from_secs(1);
/// Delay after a failed `accept`, and the wait for an evicted connection to close before another is evicted.
const RETRY_DELAY: Duration = Duration::from_millis(100);
/// TCP keepalive probes start after this idle time.
const KEEP_ALIVE_IDLE: Duration = Duration::from_secs(30);
/// Interval between TCP keepalive probes. By default, Linux closes the connection after nine unanswered ones.
const KEEP_ALIVE_INTERVAL: Duration = Duration::from_secs(10);
/// Length of the HTTP/2 client preface. After it, HTTP/2 pings detect an unresponsive client.
const HTTP2_PREFACE_BYTES: usize = 24;

/// Enables TCP keepalive on a listening socket. Its connections inherit the setting.
pub fn keep_alive(listener: &TcpListener) -> io::Result<()> {
    let probes = TcpKeepalive::new().with_time(KEEP_ALIVE_IDLE).with_interval(KEEP_ALIVE_INTERVAL);
    SockRef::from(listener).set_tcp_keepalive(&probes)
}

/// Returns whether a gRPC request comes from another node, or from one that is joining the cluster.
pub fn is_from_node<B>(request: &http::Request<B>) -> bool {
    request.headers().contains_key(super::FROM) || request.uri().path().starts_with("/galoo.peer.v1.Peer/")
}

/// The protocol of a listener, which determines its timeouts.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Protocol {
    /// The handshake ends with the HTTP/2 preface. An idle connection stays open while there is capacity.
    Grpc,
    /// The handshake ends with the first request. An idle connection is closed after five minutes.
    Http,
    /// HTTP on the ingest port, with the same timeouts.
    Ingest,
}

impl Protocol {
    fn label(self) -> &'static str {
        match self {
            Self::Grpc => "grpc",
            Self::Http => "http",
            Self::Ingest => "ingest",
        }
    }
}

/// The node cannot start a request on another connection. Retry later or on another node.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
#[error(
    "too many connections have requests in flight: the limit is {busy_max}; retry in 1s, share connections between \
     requests, or raise the node's limit on open files"
)]
pub struct TooManyConnections {
    busy_max: usize,
}

/// The client connections of one listener.
struct Table {
    protocol: Protocol,
    busy_max: usize,
    state: Mutex<State>,
}

#[derive(Default)]
struct State {
    entries: HashMap<u64, Entry>,
    /// The number of entries with a request in flight.
    busy: usize,
}

struct Entry {
    /// Requests in flight.
    requests: usize,
    was_used: bool,
    /// When the connection was accepted, or its last request ended.
    idle_since: Instant,
    /// When the connection is closed unless it has a request in flight.
    deadline: Option<Instant>,
    close: Arc<CloseSignal>,
    _permit: OwnedSemaphorePermit,
}

impl Entry {
    fn is_idle(&self) -> bool {
        self.requests == 0 && !self.close.is_set()
    }

    fn touch(&mut self, protocol: Protocol) {
        (self.was_used, self.idle_since) = (true, Instant::now());
        self.deadline = (protocol != Protocol::Grpc).then_some(self.idle_since + HTTP_IDLE_MAX);
    }
}

/// Tells the task that owns a socket to close it.
#[derive(Default)]
struct CloseSignal {
    is_set: AtomicBool,
    waker: AtomicWaker,
}

impl CloseSignal {
    fn set(&self) {
        self.is_set.store(true, Ordering::Release);
        self.waker.wake();
    }

    fn is_set(&self) -> bool {
        self.is_set.load(Ordering::Acquire)
    }

    /// Fails if the signal is set. Otherwise the current task is woken when it is set.
    fn check(&self, context: &Context<'_>) -> io::Result<()> {
        self.waker.register(context.waker());
        if self.is_set() { Err(closed()) } else { Ok(()) }
    }

    async fn wait(&self) -> io::Error {
        std::future::poll_fn(|context| self.check(context).err().map_or(Poll::Pending, Poll::Ready)).await
    }
}

fn closed() -> io::Error {
    io::Error::new(ErrorKind::ConnectionAborted, "the listener closed an idle connection")
}

impl Table {
    fn lock(&self) -> MutexGuard<'_, State> {
        self.state.lock().expect("connection table lock poisoned")
    }

    fn count_shed(&self, reason: &'static str) {
        let listener = self.protocol.label();
        metrics::counter!("galoo_connections_shed_total", "listener" => listener, "reason" => reason).increment(1);
    }

    /// Closes the connection that has been idle longest, preferring one that never made a request.
    fn evict(&self) {
        let (state, now) = (self.lock(), Instant::now());
        let is_valued = |entry: &Entry| entry.was_used || now < entry.idle_since + FIRST_REQUEST_GRACE;
        let idle = state.entries.values().filter(|entry| entry.is_idle());
        if let Some(entry) = idle.min_by_key(|entry| (is_valued(entry), entry.idle_since)) {
            entry.close.set();
            self.count_shed("evicted");
        }
    }

    /// Closes the idle connections whose deadline is at or before `now`.
    fn sweep(&self, now: Instant) {
        let state = self.lock();
        for entry in state.entries.values() {
            if entry.is_idle() && entry.deadline.is_some_and(|deadline| deadline <= now) {
                entry.close.set();
                self.count_shed("timeout");
            }
        }
        let open = f64::from(u32::try_from(state.entries.len()).unwrap_or(u32::MAX));
        metrics::gauge!("galoo_connections", "listener" => self.protocol.label()).set(open);
    }
}

/// A listening socket that bounds the number of its client connections.
pub struct Listener {
    socket: TcpListener,
    table: Arc<Table>,
    /// One permit per entry of the table.
    capacity: Arc<Semaphore>,
    last_id: u64,
    next_sweep: Instant,
}

impl Listener {
    /// Wraps a bound socket. `connections_max` must be at least 2.
    pub fn new(socket: TcpListener, protocol: Protocol, connections_max: usize) -> Self {
        let table = Arc::new(Table { protocol, busy_max: connections_max * 3 / 4, state: Mutex::default() });
        let capacity = Arc::new(Semaphore::new(connections_max));
        Self { socket, table, capacity, last_id: 0, next_sweep: Instant::now() }
    }

    /// Returns the bound address.
    pub fn local_addr(&self) -> io::Result<SocketAddr> {
        self.socket.local_addr()
    }

    /// Waits for the next connection, and retries after errors. Timeouts are enforced only while this is awaited.
    pub async fn accept(&mut self) -> Socket {
        let mut has_warned = false;
        loop {
            let accepted = tokio::select! {
                biased;
                () = sleep_until(self.next_sweep) => None,
                accepted = self.socket.accept() => Some(accepted),
            };
            match accepted {
                None => {
                    self.table.sweep(Instant::now());
                    self.next_sweep = Instant::now() + SWEEP_INTERVAL;
                }
                Some(Ok((stream, client))) => return self.admit(stream, client).await,
                // The client gave up while its connection was queued.
                Some(Err(error)) if error.kind() == ErrorKind::ConnectionAborted => {}
                Some(Err(error)) => {
                    if !std::mem::replace(&mut has_warned, true) {
                        warn!(listener = self.table.protocol.label(), %error, "cannot accept a connection; retrying");
                    }
                    // The usual cause is a lack of descriptors.
                    self.table.evict();
                    sleep(RETRY_DELAY).await;
                }
            }
        }
    }

    /// Adds a connection to the table, after another has closed if the table is full.
    async fn admit(&mut self, stream: TcpStream, client: SocketAddr) -> Socket {
        let permit = loop {
            if self.capacity.available_permits() == 0 {
                self.table.evict();
            }
            if let Ok(Ok(permit)) = timeout(RETRY_DELAY, self.capacity.clone().acquire_owned()).await {
                break permit;
            }
        };
        // This fails only on a broken connection, which its first read reports.
        let _ = stream.set_nodelay(true);
        let (now, close) = (Instant::now(), Arc::new(CloseSignal::default()));
        let entry = Entry {
            requests: 0,
            was_used: false,
            idle_since: now,
            deadline: Some(now + HANDSHAKE_TIMEOUT),
            close: close.clone(),
            _permit: permit,
        };
        self.last_id += 1;
        self.table.lock().entries.insert(self.last_id, entry);
        let origin = Origin { ip: client.ip().to_canonical(), certificate: None };
        let registration = Registration(Connection { table: self.table.clone(), id: self.last_id, origin });
        let preface_bytes_left = if self.table.protocol == Protocol::Grpc { HTTP2_PREFACE_BYTES } else { 0 };
        Socket { stream, registration, close, preface_bytes_left }
    }
}

/// A handle through which a protocol reports the activity on a connection.
#[derive(Clone)]
pub struct Connection {
    table: Arc<Table>,
    id: u64,
    origin: Origin,
}

impl Connection {
    /// Returns the client's address and the role of its certificate.
    pub fn origin(&self) -> Origin {
        self.origin
    }

    /// Keeps the connection open until the result is dropped.
    pub fn begin_request(&self) -> Result<RequestGuard, TooManyConnections> {
        let busy_max = self.table.busy_max;
        let mut state = self.table.lock();
        let State { entries, busy } = &mut *state;
        if let Some(entry) = entries.get_mut(&self.id) {
            if entry.requests == 0 {
                entry.touch(self.table.protocol);
                // A request on a connection that is being closed would run without a response.
                if *busy >= busy_max || entry.close.is_set() {
                    self.table.count_shed("busy");
                    return Err(TooManyConnections { busy_max });
                }
                *busy += 1;
            }
            entry.requests += 1;
        }
        Ok(RequestGuard(self.clone()))
    }

    /// Records a request that must never be rejected, such as a health probe. The connection still counts as idle.
    pub fn touch(&self) {
        if let Some(entry) = self.table.lock().entries.get_mut(&self.id) {
            entry.touch(self.table.protocol);
        }
    }

    /// Removes the connection from the table, so that no limit or timeout applies to it.
    pub fn release(&self) {
        let mut state = self.table.lock();
        if state.entries.remove(&self.id).is_some_and(|entry| entry.requests > 0) {
            state.busy -= 1;
        }
    }

    fn end_handshake(&self) {
        if let Some(entry) = self.table.lock().entries.get_mut(&self.id) {
            entry.deadline = None;
        }
    }
}

/// A request in flight. See [`Connection::begin_request`].
pub struct RequestGuard(Connection);

impl Drop for RequestGuard {
    fn drop(&mut self) {
        let Connection { table, id, .. } = &self.0;
        let mut state = table.lock();
        let State { entries, busy } = &mut *state;
        if let Some(entry) = entries.get_mut(id) {
            entry.requests -= 1;
            if entry.requests == 0 {
                entry.touch(table.protocol);
                *busy -= 1;
            }
        }
    }
}

/// Removes a connection from the table when its socket is dropped.
struct Registration(Connection);

impl Drop for Registration {
    fn drop(&mut self) {
        self.0.release();
    }
}

/// An accepted connection. Reads and writes fail once the listener has decided to close it.
pub struct Socket {
    stream: TcpStream,
    /// Declared after `stream`, so that the descriptor is closed before another connection takes its place.
    registration: Registration,
    close: Arc<CloseSignal>,
    preface_bytes_left: usize,
}

impl Socket {
    /// Returns the handle of this connection.
    pub fn connection(&self) -> Connection {
        self.registration.0.clone()
    }

    /// Returns the address of the other end.
    pub(super) fn peer_addr(&self) -> io::Result<SocketAddr> {
        self.stream.peer_addr()
    }

    /// Waits for the first byte, and returns whether the connection carries Raft messages.
    pub(super) async fn is_raft(&self) -> io::Result<bool> {
        tokio::select! {
            is_raft = super::frames::begins(&self.stream) => is_raft,
            error = self.close.wait() => Err(error),
        }
    }

    /// Runs another node's handshake on the bare stream. The connection counts as an idle client until that ends.
    pub(super) async fn into_peer<T, F: Future<Output = io::Result<T>>>(
        self,
        handshake: impl FnOnce(TcpStream) -> F,
    ) -> io::Result<T> {
        let Self { stream, registration: _registration, close, .. } = self;
        tokio::select! {
            done = handshake(stream) => done,
            error = close.wait() => Err(error),
        }
    }
}

impl Connected for Socket {
    type ConnectInfo = (TcpConnectInfo, Connection);

    fn connect_info(&self) -> Self::ConnectInfo {
        (self.stream.connect_info(), self.connection())
    }
}

impl AsyncRead for Socket {
    fn poll_read(self: Pin<&mut Self>, context: &mut Context<'_>, buffer: &mut ReadBuf<'_>) -> Poll<io::Result<()>> {
        let socket = self.get_mut();
        socket.close.check(context)?;
        let before = buffer.filled().len();
        ready!(Pin::new(&mut socket.stream).poll_read(context, buffer))?;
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
        self.close.check(context)?;
        Pin::new(&mut self.stream).poll_write(context, bytes)
    }

    fn poll_write_vectored(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
        slices: &[IoSlice<'_>],
    ) -> Poll<io::Result<usize>> {
        self.close.check(context)?;
        Pin::new(&mut self.stream).poll_write_vectored(context, slices)
    }

    fn is_write_vectored(&self) -> bool {
        self.stream.is_write_vectored()
    }

    fn poll_flush(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.stream).poll_flush(context)
    }

    fn poll_shutdown(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.stream).poll_shutdown(context)
    }
}

#[cfg(test)]
mod tests {
    use tokio::io::{AsyncReadExt, AsyncWriteExt};

    use super::*;

    async fn listen(protocol: Protocol, connections_max: usize) -> Listener {
        let socket = TcpListener::bind("127.0.0.1:0").await.expect("binds");
        keep_alive(&socket).expect("sets keepalive");
        Listener::new(socket, protocol, connections_max)
    }

    async fn connect(listener: &mut Listener) -> (TcpStream, Socket) {
        let client = TcpStream::connect(listener.local_addr().expect("bound")).await.expect("connects");
        (client, listener.accept().await)
    }

    #[tokio::test]
    async fn only_an_incomplete_grpc_handshake_times_out() {
        let mut listener = listen(Protocol::Grpc, 4).await;
        let mut sockets = Vec::new();
        for bytes in [HTTP2_PREFACE_BYTES - 1, HTTP2_PREFACE_BYTES] {
            let (mut client, mut socket) = connect(&mut listener).await;
            assert!(SockRef::from(&socket.stream).keepalive().expect("reads the option"));
            let mut preface = vec![0; bytes];
            client.write_all(&preface).await.expect("sends");
            socket.read_exact(&mut preface).await.expect("receives");
            sockets.push(socket);
        }
        listener.table.sweep(Instant::now() + HTTP_IDLE_MAX);
        assert!(sockets[0].close.is_set() && !sockets[1].close.is_set());
    }

    #[tokio::test]
    async fn an_http_connection_times_out_only_between_requests() {
        let mut listener = listen(Protocol::Http, 4).await;
        let (_client, socket) = connect(&mut listener).await;
        let request = socket.connection().begin_request().expect("has capacity");
        listener.table.sweep(Instant::now() + HTTP_IDLE_MAX);
        drop(request);
        listener.table.sweep(Instant::now() + HANDSHAKE_TIMEOUT);
        assert!(!socket.close.is_set());
        listener.table.sweep(Instant::now() + HTTP_IDLE_MAX);
        assert!(socket.close.is_set());
    }

    #[tokio::test]
    async fn a_full_listener_closes_an_idle_connection_and_keeps_a_busy_one() {
        let mut listener = listen(Protocol::Grpc, 2).await;
        let (_first, busy) = connect(&mut listener).await;
        let (_second, mut idle) = connect(&mut listener).await;
        let _request = busy.connection().begin_request().expect("has capacity");
        assert!(busy.connection().begin_request().is_ok(), "the limit counts connections");
        assert_eq!(idle.connection().begin_request().err(), Some(TooManyConnections { busy_max: 1 }));
        let reader = tokio::spawn(async move { idle.read_u8().await.map_err(|error| error.kind()) });
        let (_third, new) = connect(&mut listener).await;
        assert_eq!(reader.await.expect("ends"), Err(ErrorKind::ConnectionAborted));
        assert!(!busy.close.is_set());
        new.connection().release();
        assert!(new.connection().begin_request().is_ok(), "another node is exempt");
    }
}
