//! The Postgres front: any Postgres client can read a game with SQL.
//!
//! It speaks protocol 3.0 (simple and extended, text and binary) over TCP and TLS. A *database* is a game. Every statement gets a DataFusion context of its own from the [`SqlBackend`], that is one
//! consistent cut; rows are streamed from it to the socket as they come, so that memory stays bounded by a few batches.
//!
//! Promises:
//! * Nothing a client sends stops the server: a broken frame ends its own connection, a panic in a statement is its error.
//! * Tables are read-only here. What would write is refused with a message that names the API that writes.
//! * A statement ends when its client cancels it, when `statement_timeout` passes, when the server stops, or when the client
//!   goes away.
//! * A value is never sent wrapped or cut: what has no Postgres type is sent as text.
//!
//! Parsing, planning, settings and the catalog are in [`galoo_sql`]; passwords and certificates are in [`galoo_auth`].
//!
//! | module | responsibility |
//! |---|---|
//! | `wire` | message framing, decoding and encoding |
//! | `startup` | the handshake, up to the first `ReadyForQuery` |
//! | `login` | the authentication exchange |
//! | `connection` | the message loop and the simple query protocol |
//! | `extended` | prepared statements and portals |
//! | `link` | socket I/O, interrupted by cancellation, timeout, shutdown or disconnection |
//! | `params` | parameter types and values |
//! | `rows` | encoding record batches as rows |
//! | `text` | fast text encoding of the most common types |
//! | `numeric` | encoding of the `numeric` type |
//! | `copy` | encoding of `COPY ... TO STDOUT` |

mod connection;
mod copy;
mod extended;
mod link;
mod login;
mod numeric;
mod params;
mod rows;
mod startup;
mod text;
mod wire;

use std::{future::Future, sync::Arc, time::Duration};

use galoo_auth::Tls;
use galoo_sql::{Activity, PgLimits, SqlBackend};
use tokio::{
    net::TcpListener,
    sync::{Semaphore, watch},
    task::JoinSet,
};

/// Clients that are not let in yet, or asked for something else than that. Over it a connection is closed without a word.
const WAITING_MAX: usize = 1_000;

/// The wait after a failed `accept` (out of file descriptors, mostly), so that the loop does not spin.
const ACCEPT_RETRY: Duration = Duration::from_millis(100);

/// The state that all connections of one listener share.
struct Shared {
    sql: galoo_sql::Shared,
    tls: Option<Arc<Tls>>,
    /// One permit per connection, up to [`PgLimits::connections_max`].
    room: Arc<Semaphore>,
}

/// Serves Postgres clients until `shutdown` is ready, then ends all connections with SQLSTATE 57P01, also those whose
/// statement runs.
///
/// Returns after the last connection has ended, or after [`PgLimits::shutdown_grace`]. A failure to accept one client
/// is logged and not an error. Others can look at what the connections do in `activity`. Clients that ask for TLS get it with the certificate
/// `tls`.
pub async fn serve(
    listener: TcpListener,
    backend: Arc<dyn SqlBackend>,
    activity: Arc<Activity>,
    shutdown: impl Future<Output = ()> + Send,
    limits: PgLimits,
    tls: Option<Arc<Tls>>,
) -> std::io::Result<()> {
    let grace = limits.shutdown_grace;
    let waiting = Arc::new(Semaphore::new(WAITING_MAX));
    let room = Arc::new(Semaphore::new(limits.connections_max));
    let shared = Arc::new(Shared { sql: galoo_sql::Shared::new(backend, activity, limits), tls, room });
    let (stop, stopped) = watch::channel(false);
    let mut tasks = JoinSet::new();
    tokio::pin!(shutdown);
    loop {
        tokio::select! {
            () = &mut shutdown => break,
            Some(ended) = tasks.join_next(), if !tasks.is_empty() => log_end(ended),
            accepted = listener.accept() => match accepted {
                Ok((socket, peer)) => {
                    if let Ok(place) = waiting.clone().try_acquire_owned() {
                        let work = connection::run(socket, peer, shared.clone(), stopped.clone(), place);
                        tasks.spawn(shared.sql.backend.for_client(peer, Box::pin(work)));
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

/// Logs a connection that ended by a panic; all other ends are silent.
fn log_end(ended: Result<(), tokio::task::JoinError>) {
    if let Err(error) = ended
        && error.is_panic()
    {
        tracing::error!(%error, "a postgres connection panicked");
    }
}
