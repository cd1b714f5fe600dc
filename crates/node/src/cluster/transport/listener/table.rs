//! The table of a listener's client connections: their requests in flight, idle times and deadlines.

use std::{
    collections::HashMap,
    io::{self, ErrorKind},
    net::IpAddr,
    sync::{
        Arc, Mutex, MutexGuard,
        atomic::{AtomicBool, Ordering},
    },
    task::{Context, Poll},
    time::Duration,
};

use futures::task::AtomicWaker;
use galoo_auth::CertificateRole;
use tokio::{sync::OwnedSemaphorePermit, time::Instant};
use tonic::codegen::http;

use super::Protocol;
use crate::{access::Origin, transport::FROM};

/// Time for a new connection to complete its TLS handshake, and to send its HTTP/2 preface, its Raft handshake or its
/// first HTTP request.
pub(super) const HANDSHAKE_TIMEOUT: Duration = Duration::from_secs(10);
/// An HTTP connection is closed after this long without a request. It exceeds the usual scrape intervals.
pub(super) const HTTP_IDLE_MAX: Duration = Duration::from_secs(300);
/// A connection of this age that has never made a request is closed before any that has.
const FIRST_REQUEST_GRACE: Duration = Duration::from_secs(1);

/// The node cannot start a request on another connection. Retry later or on another node.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
#[error(
    "too many connections have requests in flight: the limit is {busy_max}; retry in 1s, share connections between \
     requests, or raise the node's limit on open files"
)]
pub struct TooManyConnections {
    pub(super) busy_max: usize,
}

/// The client connections of one listener.
pub(super) struct Table {
    pub(super) protocol: Protocol,
    /// Whether only a certificate identifies a node.
    is_secure: bool,
    busy_max: usize,
    state: Mutex<State>,
}

#[derive(Default)]
struct State {
    entries: HashMap<u64, Entry>,
    last_id: u64,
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
pub(super) struct CloseSignal {
    is_set: AtomicBool,
    waker: AtomicWaker,
}

impl CloseSignal {
    fn set(&self) {
        self.is_set.store(true, Ordering::Release);
        self.waker.wake();
    }

    pub(super) fn is_set(&self) -> bool {
        self.is_set.load(Ordering::Acquire)
    }

    /// Fails if the signal is set. Otherwise the current task is woken when it is set.
    pub(super) fn check(&self, context: &Context<'_>) -> io::Result<()> {
        self.waker.register(context.waker());
        if self.is_set() { Err(closed()) } else { Ok(()) }
    }

    pub(super) async fn wait(&self) -> io::Error {
        std::future::poll_fn(|context| self.check(context).err().map_or(Poll::Pending, Poll::Ready)).await
    }
}

fn closed() -> io::Error {
    io::Error::new(ErrorKind::ConnectionAborted, "the listener closed an idle connection")
}

impl Table {
    pub(super) fn new(protocol: Protocol, connections_max: usize, is_secure: bool) -> Self {
        Self { protocol, is_secure, busy_max: connections_max * 3 / 4, state: Mutex::default() }
    }

    /// Adds a new connection, which holds `permit` until it leaves the table.
    pub(super) fn insert(
        self: &Arc<Self>,
        ip: IpAddr,
        permit: OwnedSemaphorePermit,
    ) -> (Registration, Arc<CloseSignal>) {
        let now = Instant::now();
        let close = Arc::new(CloseSignal::default());
        let entry = Entry {
            requests: 0,
            was_used: false,
            idle_since: now,
            deadline: Some(now + HANDSHAKE_TIMEOUT),
            close: close.clone(),
            _permit: permit,
        };
        let mut state = self.lock();
        state.last_id += 1;
        let id = state.last_id;
        state.entries.insert(id, entry);
        (Registration(Connection { table: self.clone(), id, origin: Origin { ip, certificate: None } }), close)
    }

    fn lock(&self) -> MutexGuard<'_, State> {
        self.state.lock().expect("connection table lock poisoned")
    }

    fn count_shed(&self, reason: &'static str) {
        let listener = self.protocol.label();
        metrics::counter!("galoo_connections_shed_total", "listener" => listener, "reason" => reason).increment(1);
    }

    /// Closes the connection that has been idle longest, preferring one that never made a request.
    pub(super) fn evict(&self) {
        let state = self.lock();
        let now = Instant::now();
        let is_valued = |entry: &Entry| entry.was_used || now < entry.idle_since + FIRST_REQUEST_GRACE;
        let idle = state.entries.values().filter(|entry| entry.is_idle());
        if let Some(entry) = idle.min_by_key(|entry| (is_valued(entry), entry.idle_since)) {
            entry.close.set();
            self.count_shed("evicted");
        }
    }

    /// Closes the idle connections whose deadline is at or before `now`.
    pub(super) fn sweep(&self, now: Instant) {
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

    /// Returns whether a gRPC request comes from another node, or from one that is joining the cluster. In secure mode,
    /// only the connection's certificate decides.
    pub fn is_from_node<B>(&self, request: &http::Request<B>) -> bool {
        if self.table.is_secure {
            return self.origin.certificate == Some(CertificateRole::Node);
        }
        request.headers().contains_key(FROM) || request.uri().path().starts_with("/galoo.peer.v1.Peer/")
    }

    /// Keeps the connection open until the result is dropped.
    pub fn begin_request(&self) -> Result<RequestGuard, TooManyConnections> {
        let busy_max = self.table.busy_max;
        let mut state = self.table.lock();
        let State { entries, busy, .. } = &mut *state;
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

    /// Returns whether the connection is known to have no request in flight.
    pub fn is_idle(&self) -> bool {
        self.table.lock().entries.get(&self.id).is_some_and(|entry| entry.requests == 0)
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

    pub(super) fn protocol(&self) -> Protocol {
        self.table.protocol
    }

    pub(super) fn set_certificate(&mut self, certificate: Option<CertificateRole>) {
        self.origin.certificate = certificate;
    }

    pub(super) fn end_handshake(&self) {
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
        let State { entries, busy, .. } = &mut *state;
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
pub(super) struct Registration(pub(super) Connection);

impl Drop for Registration {
    fn drop(&mut self) {
        self.0.release();
    }
}
