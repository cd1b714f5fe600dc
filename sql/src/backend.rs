//! The interface between SQL sessions and stored data, [`SqlBackend`], and its implementation over a node, [`NodeSql`].

mod cluster;
mod define;
mod destinations;
mod lake;
mod node;
mod system;
pub mod warmer;

use std::{net::SocketAddr, sync::Arc};

use async_trait::async_trait;
use datafusion::{
    error::DataFusionError,
    execution::{SessionState, TaskContext},
    logical_expr::LogicalPlan,
    physical_plan::ExecutionPlan,
    prelude::SessionContext,
};
use futures::future::BoxFuture;
use galoo_auth::Login;
use object_store::{ObjectStore, path::Path};

pub use self::{cluster::NodeCluster, lake::publish, node::NodeSql};
use crate::{SqlError, statement::UserChange};

/// What a statement wants of a game.
#[derive(Debug, Clone, Copy, Default)]
pub struct SessionRequest {
    /// The game as it was at this time, Unix milliseconds.
    pub as_of_ms: Option<i64>,
    /// It reads tables, or what a function makes, and not only what the cluster tells of itself.
    pub reads_tables: bool,
}

/// The data and operations that SQL sessions need from a node.
#[async_trait]
pub trait SqlBackend: Send + Sync + 'static {
    /// Returns the names of the games, which are the databases.
    fn games(&self) -> Vec<String>;

    /// Returns how a client that names a user is to come in.
    fn login(&self, _user: &str) -> Login {
        Login::Trust
    }

    /// Makes, changes or drops a user.
    async fn change_user(&self, _change: UserChange) -> Result<(), SqlError> {
        Err(SqlError::new("0A000", "this backend does not support user management"))
    }

    /// Returns a DataFusion context over one consistent cut of the game.
    ///
    /// Its catalog has the game's name and a schema `public` with the tables `events`, `state`, `players` and one a rollup.
    /// Called at most twice a statement (once to describe it, once to run it); a context that is dropped must free its cut.
    async fn context(&self, game: &str, wanted: SessionRequest) -> Result<SessionContext, SqlError>;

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
    fn dir(&self, target: &str) -> Result<(Arc<dyn ObjectStore>, Path), SqlError> {
        let message = format!("COPY TO {target:?}: this backend supports only COPY TO STDOUT");
        Err(SqlError::new("0A000", message)
            .with_hint("use psql's \\copy (query) TO 'file' to write a file on the client"))
    }

    /// Adds a game's events that are not there yet to the Iceberg table of a folder, for `COPY events TO 'folder' (FORMAT iceberg)`;
    /// returns how many there were.
    async fn publish(&self, _game: &str, target: &str) -> Result<u64, SqlError> {
        Err(SqlError::new("0A000", format!("COPY TO {target:?}: this backend does not support Iceberg tables")))
    }

    /// Refuses more bytes where there is no room for them on this node's disk: it is asked before each batch that is written there.
    fn check_capacity(&self) -> Result<(), SqlError> {
        Ok(())
    }

    /// Returns what clients are told of an error of its own that a table raised while it was read; `None` where it is none of its own.
    fn told(&self, _error: &(dyn std::error::Error + 'static)) -> Option<SqlError> {
        None
    }
}
