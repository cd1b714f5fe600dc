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
//! What it does not know: how tables are stored and which cut a context shows. It does not write, and it keeps nothing
//! between connections but the object ids of the catalog and the keys for cancel requests.
//!
//! | file | its one idea |
//! |---|---|
//! | `wire` | bytes of the protocol, in and out |
//! | `startup` | from the first byte to the first `ReadyForQuery` |
//! | `tls` | encryption, and the certificate for it |
//! | `login` | who is let in |
//! | `scram` | what is kept of a password, and the proof that a client knows it |
//! | `users` | statements about users |
//! | `connection` | the loop over messages; the simple protocol |
//! | `extended` | prepared statements and portals |
//! | `link` | waiting: for a message, or for work under cancel, timeout and hang-up |
//! | `activity` | the open connections: what they do, how they are stopped, what took long |
//! | `statement` | cutting text into statements and telling their kinds apart |
//! | `session` | settings and the transaction block of one connection |
//! | `plan` | from text to a DataFusion plan |
//! | `kept_plan` | what a prepared statement keeps of its plan |
//! | `pace` | running a plan so that it can be stopped |
//! | `copy` | rows as a file, for the client |
//! | `export` | rows as files in a folder |
//! | `queries` | the same SQL for fronts of other protocols |
//! | `names` | what Postgres calls a column that has no name |
//! | `params` | types and values of `$1` |
//! | `rows` | from record batches to rows on the wire |
//! | `text` | the commonest values as text |
//! | `numeric` | the type `numeric` on the wire |
//! | `catalog`, `pg_views`, `functions`, `information_schema` | what tools ask about the database itself |
//! | `rewrite` | forms that tools send and DataFusion cannot plan |
//! | `single_value` | the aggregate that the rewrites put around a subquery's one value |
//! | `to_char`, `json`, `format` | functions that have more to do than one answer |
//! | `relation` | small relations written down as text |
//! | `error` | SQLSTATEs |

mod activity;
mod catalog;
mod connection;
mod copy;
mod error;
mod export;
mod extended;
mod format;
mod functions;
mod information_schema;
mod json;
mod kept_plan;
mod link;
mod login;
mod names;
mod numeric;
mod pace;
mod params;
mod pg_views;
mod plan;
mod queries;
mod questions;
mod relation;
mod rewrite;
mod rows;
mod scram;
mod session;
mod single_value;
mod startup;
mod statement;
mod text;
mod tls;
mod to_char;
mod users;
mod wire;

use std::future::Future;
use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use async_trait::async_trait;
use datafusion::error::DataFusionError;
use datafusion::execution::{SessionState, TaskContext};
use datafusion::logical_expr::LogicalPlan;
use datafusion::logical_expr::ScalarUDF;
use datafusion::physical_plan::ExecutionPlan;
use datafusion::prelude::SessionContext;
use datafusion::sql::sqlparser::ast::Query;
use futures::future::BoxFuture;
use object_store::ObjectStore;
use object_store::path::Path;
use tokio::net::TcpListener;
use tokio::sync::{Semaphore, watch};
use tokio::task::JoinSet;

pub use crate::activity::{Activity, Session, Statement};
pub use crate::login::Login;
pub use crate::queries::{Asker, Described, Listed, Queries};
pub use crate::scram::{NoVerifier, Verifier};
pub use crate::tls::{Tls, TlsError};
pub use crate::users::{Password, USER_NAME_BYTES_MAX, UserChange, check_user_name};

/// Clients that are not let in yet, or asked for something else than that. Over it a connection is closed without a word.
const WAITING_MAX: usize = 1_000;

/// The wait after a failed `accept` (out of file descriptors, mostly), so that the loop does not spin.
const ACCEPT_RETRY: Duration = Duration::from_millis(100);

/// What a statement wants of a game.
#[derive(Debug, Clone, Copy, Default)]
pub struct Wanted {
    /// The game as it was at this time, Unix milliseconds.
    pub as_of_ms: Option<i64>,
    /// It reads tables, or what a function makes, and not only what the cluster tells of itself.
    pub reads_tables: bool,
}

/// What the Postgres front needs of the SQL engine.
#[async_trait]
pub trait SqlBackend: Send + Sync + 'static {
    /// Returns the names of the games, which are the databases.
    fn games(&self) -> Vec<String>;

    /// Returns how a client that names a user is to come in.
    fn login(&self, _user: &str) -> Login {
        Login::Anybody
    }

    /// Makes, changes or drops a user.
    async fn change_user(&self, _change: UserChange) -> Result<(), SqlError> {
        Err(SqlError::new("0A000", "galoo keeps no users here"))
    }

    /// Returns a DataFusion context over one consistent cut of the game.
    ///
    /// Its catalog has the game's name and a schema `public` with the tables `events`, `state`, `players` and one a rollup.
    /// Called at most twice a statement (once to describe it, once to run it); a context that is dropped must free its cut.
    async fn context(&self, game: &str, wanted: Wanted) -> Result<SessionContext, SqlError>;

    /// Carries out a statement that defines something (`CREATE ROLLUP`, `DROP VIEW`) and returns its command tag.
    ///
    /// Called for every statement that begins with `CREATE`, `ALTER` or `DROP`, with its text without the closing `;`.
    /// `None` means that it is not one of the backend's; the client then gets a refusal.
    async fn define(&self, game: &str, sql: &str) -> Result<Option<String>, SqlError>;

    /// Makes what runs a query, of a plan that has its parameters' values and is not optimized yet.
    async fn physical_plan(
        &self,
        session: &SessionState,
        plan: &LogicalPlan,
    ) -> Result<Arc<dyn ExecutionPlan>, DataFusionError> {
        session.create_physical_plan(plan).await
    }

    /// Makes what a query of a session runs in.
    fn task(&self, session: &SessionState) -> Arc<TaskContext> {
        session.task_ctx()
    }

    /// Wraps all that is done for a client, from its first byte to its last.
    fn for_client(&self, _client: SocketAddr, work: BoxFuture<'static, ()>) -> BoxFuture<'static, ()> {
        work
    }

    /// Opens the folder that a `COPY (query) TO 'folder'` names, and says where it is in its store.
    ///
    /// # Errors
    /// Nobody may write there.
    fn folder(&self, target: &str) -> Result<(Arc<dyn ObjectStore>, Path), SqlError> {
        let message = format!("COPY TO {target:?}: galoo copies only to STDOUT here");
        Err(SqlError::new("0A000", message).with_hint("psql's \\copy (query) TO 'file' writes a file where you are"))
    }

    /// Adds a game's events that are not there yet to the Iceberg table of a folder, for `COPY events TO 'folder' (FORMAT iceberg)`;
    /// returns how many there were.
    async fn publish(&self, _game: &str, target: &str) -> Result<u64, SqlError> {
        Err(SqlError::new("0A000", format!("COPY TO {target:?}: galoo keeps no Iceberg tables here")))
    }

    /// Refuses more bytes where there is no room for them on this node's disk: it is asked before each batch that is written there.
    fn room(&self) -> Result<(), SqlError> {
        Ok(())
    }

    /// Returns what clients are told of an error of its own that a table raised while it was read; `None` where it is none of its own.
    fn told(&self, _error: &(dyn std::error::Error + 'static)) -> Option<SqlError> {
        None
    }
}

/// An error with its SQLSTATE and message, as the client gets it.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[error("{message}")]
pub struct SqlError {
    /// The SQLSTATE, five characters.
    pub code: &'static str,
    /// The message: lower case, no full stop.
    pub message: String,
    /// What to do about it, if there is something to do.
    pub hint: Option<String>,
}

impl SqlError {
    /// Makes an error without a hint.
    pub fn new(code: &'static str, message: impl Into<String>) -> Self {
        Self { code, message: message.into(), hint: None }
    }

    /// Adds a hint.
    #[must_use]
    pub fn with_hint(mut self, hint: impl Into<String>) -> Self {
        self.hint = Some(hint.into());
        self
    }
}

/// The limits of the front.
#[derive(Debug, Clone)]
pub struct PgLimits {
    /// Connections at once. One more is told SQLSTATE 53300 and closed; cancel requests are served all the same.
    pub connections_max: usize,
    /// Bytes of one message, so of one statement or of the parameters of one `Bind`. Over it the connection ends with 54000.
    pub statement_bytes_max: usize,
    /// Prepared statements of one connection. One more is refused with 54000.
    pub prepared_statements_max: usize,
    /// Open portals of one connection; each may hold a cut. One more is refused with 54000.
    pub portals_max: usize,
    /// Rows of an answer; one more is refused with 54000. `COPY` sends any number.
    pub rows_max: usize,
    /// The `statement_timeout` of a connection that does not name another one; 0: none.
    pub statement_timeout: Duration,
    /// Time for connections to end at shutdown, and for their clients to read why. What is left then is closed.
    pub shutdown_grace: Duration,
    /// Whether clients on other machines may connect while there are no users.
    pub open_to_others: bool,
}

impl Default for PgLimits {
    fn default() -> Self {
        Self {
            connections_max: 200,
            statement_bytes_max: 16 << 20,
            prepared_statements_max: 1_000,
            portals_max: 64,
            rows_max: usize::MAX,
            statement_timeout: Duration::ZERO,
            shutdown_grace: Duration::from_secs(10),
            open_to_others: false,
        }
    }
}

/// `to_char` with Postgres' patterns; DataFusion's function of that name takes others.
pub fn to_char() -> ScalarUDF {
    ScalarUDF::new_from_impl(to_char::ToChar::new())
}

/// A query as DataFusion understands it, where Postgres means more than it does.
pub fn plain_form(mut query: Box<Query>) -> Box<Query> {
    rewrite::apply_to_plain(query.as_mut());
    query
}

/// What all connections of one front share.
struct Shared {
    backend: Arc<dyn SqlBackend>,
    limits: PgLimits,
    activity: Arc<Activity>,
    catalogs: catalog::Catalogs,
    questions: Arc<questions::Questions>,
    tls: Option<Arc<Tls>>,
    /// For as many connections as there may be.
    room: Arc<Semaphore>,
}

impl Shared {
    fn new(backend: Arc<dyn SqlBackend>, activity: Arc<Activity>, limits: PgLimits) -> Self {
        Self {
            backend,
            activity,
            catalogs: catalog::Catalogs::default(),
            questions: Arc::default(),
            tls: None,
            room: Arc::new(Semaphore::new(limits.connections_max)),
            limits,
        }
    }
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
    let shared = Arc::new(Shared { tls, ..Shared::new(backend, activity, limits) });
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
                        tasks.spawn(shared.backend.for_client(peer, Box::pin(work)));
                    }
                }
                Err(error) => {
                    tracing::warn!(%error, "a postgres client could not be accepted");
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
        tracing::warn!(connections = tasks.len(), "postgres connections did not end in time and were closed");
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
