//! The interface between SQL sessions and stored data, [`SqlBackend`], and its implementation over a node, [`NodeSql`].

mod admission;
mod cluster;
mod define;
mod destinations;
mod entity_kinds;
mod lake;
mod large_tables;
mod node;
mod pipe_host;
mod pipes;
pub mod summarizer;
mod system;
pub mod warmer;
mod writes;

use std::{net::SocketAddr, sync::Arc};

use async_trait::async_trait;
use datafusion::{
    catalog::SchemaProvider,
    error::DataFusionError,
    execution::{SessionState, TaskContext},
    logical_expr::LogicalPlan,
    physical_plan::ExecutionPlan,
    prelude::SessionContext,
};
use futures::{FutureExt, future::BoxFuture};
use galoo_node::{Content, Node, Staleness};
use galoo_pgtypes::Type;
use galoo_pgtypes::sqlstate;
use galoo_query::Ddl;
use galoo_query::direct::DirectQuery;
use object_store::{ObjectStore, path::Path};
use tokio::sync::OwnedSemaphorePermit;

pub use self::admission::Admitted;
pub use self::{cluster::NodeCluster, lake::publish, node::NodeSql, pipe_host::pipe_host};
pub(crate) use self::{
    define::define_error,
    node::sql_error,
    system::{VERIFY_ROLLUP, is_of_game},
};
use crate::{
    SqlError,
    access::Access,
    parse::UserChange,
    pipes::PipeChange,
    transaction::TransactionSnapshot,
    write::{VisibleTables, WriteBackend},
};

/// The guarantee that a statement needs from the views of a game's shards.
#[derive(Debug, Clone, Default)]
pub enum SnapshotScope {
    /// The statement reads no rows or those of one player, so the views may show different instants.
    #[default]
    Shard,
    /// The views show one instant.
    Statement(Content, Staleness),
    /// The views are those of the statement's transaction.
    Transaction(TransactionSnapshot),
}

impl SnapshotScope {
    /// Returns the scope of a new snapshot of all data.
    pub(crate) fn current() -> Self {
        Self::Statement(Content::All, Staleness::default())
    }
}

/// Returns whether event times are `timestamptz`. Before cluster version 5, stored SQL could not record that.
pub(crate) fn has_zoned_times(node: &Node) -> bool {
    node.local().cluster_version() >= galoo_proto::ClusterVersion::V5
}

/// The plan of a [direct read](galoo_query::direct).
pub struct DirectPlan {
    /// A session without a catalog, which all direct reads share.
    pub(crate) session: Arc<SessionState>,
    pub(crate) plan: LogicalPlan,
    /// The statement's place among the concurrent ones of its game.
    pub(crate) permit: OwnedSemaphorePermit,
}

/// The options with which a statement reads a game.
#[derive(Debug, Clone, Default)]
pub struct SessionRequest {
    /// The snapshot to read if there is no `AS OF` time.
    pub scope: SnapshotScope,
    /// The `AS OF` time in Unix milliseconds, or `None` to read the current state.
    pub as_of_ms: Option<i64>,
    /// Whether the statement reads a table or table function other than the system tables.
    pub reads_tables: bool,
    /// The name of the session's time zone. Empty means UTC.
    pub time_zone: String,
    /// Whether the statement was written for event times of the type `timestamp`.
    pub has_plain_times: bool,
    /// The connection's temporary tables and uncommitted writes.
    pub tables: VisibleTables,
    /// The client whose view of the system tables the statement gets, or `None` if it needs no system tables.
    pub access: Option<Access>,
    /// Whether the client may not read the game. The context then has only the connection's temporary tables.
    pub hides_game: bool,
}

/// The result of a DDL statement.
#[derive(Debug, Clone)]
pub struct Defined {
    /// The command tag.
    pub tag: &'static str,
    /// The warnings for the client, such as the properties in the definition that no event has yet.
    pub warnings: Vec<String>,
}

/// The data and operations that SQL sessions need from a node.
#[async_trait]
pub trait SqlBackend: Send + Sync + 'static {
    /// Returns the names of the games, which are the databases. The system game is not among them.
    fn games(&self) -> Vec<String>;

    /// Returns the current time in Unix milliseconds, which relative `AS OF` times refer to.
    fn now_ms(&self) -> i64 {
        chrono::Utc::now().timestamp_millis()
    }

    /// Returns a time in Unix milliseconds at which `AS OF` reads show one snapshot of the game's current state, or
    /// `None` if there is no such time.
    async fn snapshot_time_ms(&self, _game: &str) -> Result<Option<i64>, SqlError> {
        Ok(Some(self.now_ms()))
    }

    /// Returns the node whose users, keys and grants apply, or `None` if every client is trusted.
    fn node(&self) -> Option<&Arc<Node>> {
        None
    }

    /// Returns the system tables of a session that reads no game.
    fn cluster_tables(&self, _access: &Access) -> Option<Arc<dyn SchemaProvider>> {
        None
    }

    /// Creates, alters or drops a user, or changes a grant.
    async fn change_user(&self, _change: UserChange) -> Result<(), SqlError> {
        Err(SqlError::new(sqlstate::FEATURE_NOT_SUPPORTED, "this backend does not support user management"))
    }

    /// Creates, alters or drops a topic, or a pipe of `game`. The caller has checked an alert's query.
    async fn change_pipe(&self, _game: &str, _change: &PipeChange) -> Result<(), SqlError> {
        Err(SqlError::new(
            sqlstate::FEATURE_NOT_SUPPORTED,
            "this backend does not support topics, sources, sinks or alerts",
        ))
    }

    /// Returns a DataFusion context over one read snapshot of each shard of the game.
    ///
    /// The catalog is named after the game. Its `public` schema has the tables `events`, `state` and `players`, and the
    /// rollup tables. Called at most twice per statement, to describe it and to run it. Dropping the context must
    /// release the read snapshot.
    async fn context(&self, game: &str, request: SessionRequest) -> Result<SessionContext, SqlError>;

    /// Plans a [direct read](galoo_query::direct) without a context. Returns `None` if the query needs one.
    fn plan_directly<'a>(
        &'a self,
        _game: &'a str,
        _request: &'a SessionRequest,
        _query: &'a DirectQuery<'_>,
        _parameter_types: &'a [Option<Type>],
    ) -> BoxFuture<'a, Result<Option<DirectPlan>, SqlError>> {
        std::future::ready(Ok(None)).boxed()
    }

    /// Executes a DDL statement, such as `CREATE ROLLUP` or `DROP VIEW`.
    async fn define(&self, _game: &str, _ddl: &Ddl) -> Result<Defined, SqlError> {
        Err(crate::write::read_only_transaction("DDL"))
    }

    /// Returns the storage for SQL writes, or `None` if the backend is read-only.
    fn writer(&self) -> Option<&dyn WriteBackend> {
        None
    }

    /// Creates the physical plan for an unoptimized logical plan whose parameters have been substituted.
    fn physical_plan<'a>(
        &self,
        session: &'a SessionState,
        plan: &'a LogicalPlan,
    ) -> BoxFuture<'a, Result<Arc<dyn ExecutionPlan>, DataFusionError>> {
        session.create_physical_plan(plan).boxed()
    }

    /// Returns the task context in which a session's query runs.
    fn task(&self, session: &SessionState) -> Arc<TaskContext> {
        session.task_ctx()
    }

    /// Wraps the future that serves one client connection, for example to limit its CPU use.
    fn for_client(&self, _client: SocketAddr, work: BoxFuture<'static, ()>) -> BoxFuture<'static, ()> {
        work
    }

    /// Opens the target of `COPY (query) TO 'directory'`, and returns its object store and its path in that store.
    ///
    /// # Errors
    /// The target is invalid, or writing to it is not allowed.
    fn dir(&self, target: &str) -> Result<(Arc<dyn ObjectStore>, Path), SqlError> {
        let message = format!("COPY TO {target:?}: this backend supports only COPY TO STDOUT");
        Err(SqlError::new(sqlstate::FEATURE_NOT_SUPPORTED, message)
            .with_hint("use psql's \\copy (query) TO 'file' to write a file on the client"))
    }

    /// Runs `COPY events TO 'directory' (FORMAT iceberg)`: brings the Iceberg table at `target` up to date with the
    /// game's events, and returns the number of added rows.
    async fn publish(&self, _game: &str, target: &str) -> Result<u64, SqlError> {
        Err(SqlError::new(
            sqlstate::FEATURE_NOT_SUPPORTED,
            format!("COPY TO {target:?}: this backend does not support Iceberg tables"),
        ))
    }

    /// Waits until the node has the memory to execute `plan` with a new `task`.
    fn admit(&self, plan: Arc<dyn ExecutionPlan>, task: Arc<TaskContext>) -> BoxFuture<'_, Result<Admitted, SqlError>> {
        std::future::ready(Ok(Admitted { plan, task, cancelled: None })).boxed()
    }

    /// Fails if this node's disk is too full for more export data. Called before each batch is written to local disk.
    fn check_capacity(&self) -> Result<(), SqlError> {
        Ok(())
    }

    /// Converts a backend error raised during a table scan to a client error. Returns `None` for any other error.
    fn convert_scan_error(&self, _error: &(dyn std::error::Error + 'static)) -> Option<SqlError> {
        None
    }
}
