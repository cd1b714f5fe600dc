//! A TCP listener with a connection limit ([`table`]) and optional TLS ([`socket`]), for the gRPC and HTTP ports.
//!
//! Other nodes and health probes share these ports with clients, and cannot be told apart before their first request.
//! So the listener never refuses a connection. At the limit, it closes the connection that has been idle longest.
//!
//! Invariants:
//! * A connection with a request in flight is never closed.
//! * At most three quarters of the connections have a request in flight, so a full listener always has one to close.
//!   The protocol rejects a request that would exceed this share. Health probes are not counted, and always run.
//! * A connection from another node leaves the table once it has identified itself, and uses a reserved descriptor.

mod socket;
mod table;

use std::{
    io::{self, ErrorKind},
    net::SocketAddr,
    sync::Arc,
    time::Duration,
};

use socket2::{SockRef, TcpKeepalive};
use tokio::{
    net::{TcpListener, TcpStream},
    sync::Semaphore,
    time::{Instant, sleep, sleep_until, timeout},
};
use tracing::warn;

use self::table::Table;
pub use self::{
    socket::Socket,
    table::{Connection, RequestGuard, TooManyConnections},
};
use crate::access::Security;

/// Interval between checks of the timeouts.
const SWEEP_INTERVAL: Duration = Duration::from_secs(1);
/// Delay after a failed `accept`, and the wait for an evicted connection to close before another is evicted.
const RETRY_DELAY: Duration = Duration::from_millis(100);
/// TCP keepalive probes start after this idle time.
const KEEP_ALIVE_IDLE: Duration = Duration::from_secs(30);
/// Interval between TCP keepalive probes. By default, Linux closes the connection after nine unanswered ones.
const KEEP_ALIVE_INTERVAL: Duration = Duration::from_secs(10);

/// Enables TCP keepalive on a listening socket. Its connections inherit the setting.
pub fn keep_alive(listener: &TcpListener) -> io::Result<()> {
    let probes = TcpKeepalive::new().with_time(KEEP_ALIVE_IDLE).with_interval(KEEP_ALIVE_INTERVAL);
    SockRef::from(listener).set_tcp_keepalive(&probes)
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

/// A listening socket that bounds the number of its client connections.
pub struct Listener {
    socket: TcpListener,
    table: Arc<Table>,
    /// One permit per entry of the table.
    capacity: Arc<Semaphore>,
    security: Security,
    next_sweep: Instant,
}

impl Listener {
    /// Wraps a bound socket. `connections_max` must be at least 2.
    pub fn new(socket: TcpListener, protocol: Protocol, connections_max: usize, security: Security) -> Self {
        let table = Arc::new(Table::new(protocol, connections_max, security.is_enforced()));
        let capacity = Arc::new(Semaphore::new(connections_max));
        Self { socket, table, capacity, security, next_sweep: Instant::now() }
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
        let (registration, close) = self.table.insert(client.ip().to_canonical(), permit);
        Socket::new(stream, client, &self.security, registration, close)
    }
}

#[cfg(test)]
mod tests {
    use tokio::io::{AsyncReadExt, AsyncWriteExt};

    use super::{
        socket::HTTP2_PREFACE_BYTES,
        table::{HANDSHAKE_TIMEOUT, HTTP_IDLE_MAX},
        *,
    };

    async fn listen(protocol: Protocol, connections_max: usize) -> Listener {
        let socket = TcpListener::bind("127.0.0.1:0").await.expect("binds");
        keep_alive(&socket).expect("sets keepalive");
        Listener::new(socket, protocol, connections_max, Security::Insecure)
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
            assert!(SockRef::from(socket.tcp()).keepalive().expect("reads the option"));
            let mut preface = vec![0; bytes];
            client.write_all(&preface).await.expect("sends");
            socket.read_exact(&mut preface).await.expect("receives");
            sockets.push(socket);
        }
        listener.table.sweep(Instant::now() + HTTP_IDLE_MAX);
        assert!(sockets[0].is_closing() && !sockets[1].is_closing());
    }

    #[tokio::test]
    async fn an_http_connection_times_out_only_between_requests() {
        let mut listener = listen(Protocol::Http, 4).await;
        let (_client, socket) = connect(&mut listener).await;
        let request = socket.connection().begin_request().expect("has capacity");
        listener.table.sweep(Instant::now() + HTTP_IDLE_MAX);
        drop(request);
        listener.table.sweep(Instant::now() + HANDSHAKE_TIMEOUT);
        assert!(!socket.is_closing());
        listener.table.sweep(Instant::now() + HTTP_IDLE_MAX);
        assert!(socket.is_closing());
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
        assert!(!busy.is_closing());
        new.connection().release();
        assert!(new.connection().begin_request().is_ok(), "another node is exempt");
    }
}
