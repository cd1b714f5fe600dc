//! The Postgres wire protocol, through which any Postgres client can query a game with SQL.
//!
//! The server implements protocol 3.0 (simple and extended, text and binary) over TCP and TLS. A *database* is a game.
//! Each statement gets its own DataFusion context from the [`SqlBackend`], over one snapshot per shard. Rows are
//! streamed to the socket as they are produced, so a result uses only a few batches of memory.
//!
//! Invariants:
//! * No client input stops the server. A malformed frame closes only its connection, and a panic during planning or
//!   execution fails only its statement.
//! * Writes are buffered until their transaction commits (`galoo_sql::write`).
//! * A statement stops when the client cancels it, `statement_timeout` expires, the server shuts down or the client
//!   disconnects.
//! * Every statement is authorized when it is executed. A connection is closed when its client loses a permission that
//!   it uses (`galoo_sql::access`).
//! * An integer that does not fit its Postgres type is an error, and is never wrapped. A value without a Postgres type
//!   is sent as text.
//!
//! Parsing, planning, settings, transactions and the catalog are in [`galoo_sql`]; passwords and certificates are in
//! [`galoo_auth`].
//!
//! | module | responsibility |
//! |---|---|
//! | `wire` | message framing, decoding and encoding |
//! | `slots` | the limits on handshakes and sessions, and eviction at those limits |
//! | `startup` | the handshake, up to the first `ReadyForQuery` |
//! | `login` | the authentication exchange |
//! | `connection` | the message loop and the simple query protocol |
//! | `extended` | prepared statements, portals and cursors |
//! | `objects` | their storage, through which the session closes them |
//! | `writes` | write statements and `COPY FROM STDIN` |
//! | `link` | socket I/O, interrupted by cancellation, timeout, shutdown or disconnection |
//! | `params` | parameter types and values |
//! | `rows` | encoding record batches as rows |
//! | `text` | fast text encoding of the most common types |
//! | `values` | text and binary encoding of every type |
//! | `numeric` | binary encoding of the `numeric` type |

mod connection;
mod extended;
mod link;
mod login;
mod numeric;
mod objects;
mod params;
mod rows;
mod slots;
mod startup;
mod text;
mod values;
mod wire;
mod writes;

use std::{future::Future, sync::Arc, time::Duration};

use galoo_auth::Tls;
use galoo_sql::{Activity, PgLimits, SqlBackend, access::Logins};
use tokio::{net::TcpListener, sync::watch, task::JoinSet};

use self::slots::Slots;

/// Backoff after a failed `accept` (usually out of file descriptors), so that the loop does not spin.
const ACCEPT_RETRY: Duration = Duration::from_millis(100);

/// The protocol's name in the request metrics.
const PROTOCOL: &str = "postgres";

/// The state that all connections of one listener share.
struct Shared {
    sql: galoo_sql::Shared,
    logins: Logins,
    tls: Option<Arc<Tls>>,
    /// The connections in the handshake, including cancel requests, up to [`PgLimits::handshakes_max`].
    handshakes: Slots,
    /// The connections after the handshake, up to [`PgLimits::connections_max`].
    sessions: Arc<Slots>,
}

/// Serves Postgres clients until `shutdown` resolves, then terminates all connections with SQLSTATE 57P01, including
/// those with a running statement.
///
/// Returns when the last connection has closed, or after [`PgLimits::shutdown_grace`]. A failed `accept` is logged and
/// is not an error. Connections and their statements are registered in `activity`. Clients that request TLS are served
/// with the certificate in `tls`, or else with the node's.
pub async fn serve(
    listener: TcpListener,
    backend: Arc<dyn SqlBackend>,
    activity: Arc<Activity>,
    shutdown: impl Future<Output = ()> + Send,
    limits: PgLimits,
    tls: Option<Arc<Tls>>,
) -> std::io::Result<()> {
    let grace = limits.shutdown_grace;
    let handshakes = Slots::new(limits.handshakes_max);
    let sessions = Arc::new(Slots::new(limits.connections_max));
    let logins = Logins(backend.node().cloned());
    let sql = galoo_sql::Shared::new(backend, activity, limits);
    let shared = Arc::new(Shared { sql, logins, tls, handshakes, sessions });
    let (stop, stopped) = watch::channel(false);
    let mut tasks = JoinSet::new();
    tokio::pin!(shutdown);
    loop {
        tokio::select! {
            () = &mut shutdown => break,
            Some(ended) = tasks.join_next(), if !tasks.is_empty() => log_end(ended),
            accepted = listener.accept() => match accepted {
                Ok((socket, peer)) => {
                    if let Some(permit) = shared.handshakes.acquire().await {
                        let work = connection::run(socket, peer, shared.clone(), stopped.clone(), permit);
                        let work = galoo_sql::access::Trace::default().scope(work);
                        tasks.spawn(shared.sql.backend.for_client(peer, Box::pin(work)));
                        // A connection becomes evictable only when its task first runs.
                        tokio::task::yield_now().await;
                    }
                }
                Err(error) => {
                    tracing::warn!(%error, "failed to accept a postgres connection");
                    tokio::time::sleep(ACCEPT_RETRY).await;
                }
            }
        }
    }
    drop(listener);
    let _ = stop.send(true);
    let ended = tokio::time::timeout(grace, async {
        while let Some(ended) = tasks.join_next().await {
            log_end(ended);
        }
    })
    .await;
    if ended.is_err() {
        tracing::warn!(connections = tasks.len(), "closing postgres connections after the shutdown grace period");
        tasks.shutdown().await;
    }
    Ok(())
}

/// Logs a connection task that panicked. Other outcomes are not logged.
fn log_end(ended: Result<(), tokio::task::JoinError>) {
    if let Err(error) = ended
        && error.is_panic()
    {
        tracing::error!(%error, "a postgres connection panicked");
    }
}
