//! Accepts connections, and stops them gracefully.

use std::{
    io,
    net::IpAddr,
    sync::{Arc, atomic::Ordering},
    time::Duration,
};

use galoo_node::Node;
use socket2::{SockRef, TcpKeepalive};
use tokio::{
    io::AsyncWriteExt,
    net::{TcpListener, TcpStream},
    sync::watch,
    task::JoinSet,
    time::{sleep, timeout},
};

use crate::{
    access::Access,
    connection::{self, Connection, count_closed},
    database::Database,
    executor::Executor,
    handshake::Client,
    listener::Listener,
    session::Session,
    sweep,
};

/// Time that commands in progress get to finish when the node stops.
const STOP_GRACE: Duration = Duration::from_secs(3);
/// Idle time after which TCP probes whether the client still exists, as in Redis.
const KEEPALIVE: Duration = Duration::from_secs(300);
const ACCEPT_RETRY_DELAY: Duration = Duration::from_millis(100);

/// The settings of the Redis listener.
#[derive(Clone, Debug)]
pub struct Config {
    /// The game that stores the keys. It is created on first use.
    pub game: String,
    /// Maximum number of open connections. Further ones get an error and are closed.
    pub connections_max: usize,
}

/// Serves Redis clients until `stopped` is true, and returns once all its tasks have released the node.
///
/// The future is boxed, so that the server's code is compiled in this crate, at its optimisation level.
pub fn serve(
    node: Arc<Node>,
    listener: TcpListener,
    config: Config,
    stopped: watch::Receiver<bool>,
) -> std::pin::Pin<Box<dyn Future<Output = ()> + Send>> {
    Box::pin(accept(node, listener, config, stopped))
}

async fn accept(node: Arc<Node>, listener: TcpListener, config: Config, mut stopped: watch::Receiver<bool>) {
    let (abort, aborted) = watch::channel(false);
    let supervisor = node.local().supervisor().clone();
    let executor = Executor::new(Database::new(node, config.game), aborted);
    let sweeper = supervisor.spawn("redis_sweeper", sweep::run(executor.clone()));
    let links = supervisor.spawn("redis_links", executor.database.messaging.clone().run_links());
    let port = listener.local_addr().map_or(0, |address| address.port());
    let shared = Listener::new(&executor.database, port, config.connections_max);
    let mut connections = JoinSet::new();
    let open = metrics::gauge!("galoo_redis_connections");
    let connection_stopped = stopped.clone();
    loop {
        open.set(connections.len() as f64);
        let accepted = tokio::select! {
            biased;
            _ = stopped.wait_for(|stopped| *stopped) => break,
            Some(_) = connections.join_next() => continue,
            accepted = listener.accept() => accepted,
        };
        match accepted {
            Ok((stream, _)) if connections.len() >= config.connections_max => {
                shared.statistics.rejected_connections.fetch_add(1, Ordering::Relaxed);
                refuse(stream).await;
            }
            Ok((stream, address)) => {
                // Both options fail only if the client has already left.
                let _ = stream.set_nodelay(true);
                let _ = SockRef::from(&stream).set_tcp_keepalive(&TcpKeepalive::new().with_time(KEEPALIVE));
                let local_address = stream.local_addr().unwrap_or(address);
                let client = Client::new(shared.clone(), executor.database.services.clone(), address, local_address);
                let connection = run(executor.clone(), stream, client, address.ip(), connection_stopped.clone());
                connections.spawn(galoo_node::trace::Trace::default().scope(connection));
            }
            Err(error) => {
                tracing::warn!(%error, "cannot accept a Redis connection");
                sleep(ACCEPT_RETRY_DELAY).await;
            }
        }
    }
    drop((listener, shared, executor));
    sweeper.abort();
    let _ = timeout(STOP_GRACE, async { while connections.join_next().await.is_some() {} }).await;
    connections.shutdown().await;
    links.abort();
    // The task ends at its next poll, and releases the transport.
    let _ = links.await;
    abort.send_replace(true);
    abort.closed().await;
}

async fn run(
    executor: Arc<Executor>,
    socket: TcpStream,
    client: Client,
    ip: IpAddr,
    mut stopped: watch::Receiver<bool>,
) -> io::Result<()> {
    let stream = tokio::select! {
        stream = connection::open(socket, &executor.database.node.config().security) => stream?,
        _ = stopped.wait_for(|stopped| *stopped) => return Ok(()),
    };
    let budget = executor.database.budget.clone();
    let access = Access::new(executor.clone(), ip);
    Connection::new(stream, Session::new(executor, client, access)).run(budget, stopped).await
}

async fn refuse(mut stream: TcpStream) {
    count_closed("limit");
    // The send buffer of a new socket is empty, so this does not wait for the client.
    let _ = stream.write_all(b"-ERR max number of clients reached\r\n").await;
}
