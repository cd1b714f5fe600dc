//! Runs the statements of Flight SQL calls on the query runtime.

use std::{
    net::{Ipv4Addr, SocketAddr},
    panic::AssertUnwindSafe,
    sync::Arc,
};

use arrow_flight::{encode::FlightDataEncoderBuilder, error::FlightError, sql::server::PeekableFlightDataStream};
use bytes::Bytes;
use datafusion::{arrow::datatypes::SchemaRef, common::runtime::SpawnedTask, execution::SendableRecordBatchStream};
use futures::{FutureExt, StreamExt, TryStreamExt, future::BoxFuture};
use galoo_node::NodeHandle;
use galoo_sql::{Queries, QueryCaller, QueryDescription, SqlError, TableInfo, access::Access};
use tokio::sync::mpsc;
use tokio_stream::wrappers::ReceiverStream;
use tonic::{Request, Status};

use super::{DataStream, Handle, RpcResult, status_of};
use crate::{QueryGate, authentication::PROTOCOL};

/// The request header that selects the game.
const DATABASE: &str = "database";
/// Maximum number of encoded messages buffered ahead of the client.
const MESSAGES_AHEAD_MAX: usize = 2;

type RpcFuture<'a, T> = BoxFuture<'a, RpcResult<T>>;

/// The operations of the service that need the node. Each takes the metadata and extensions of the call's request.
///
/// The service holds a trait object so that its `#[async_trait]` methods capture neither the node nor DataFusion's
/// types, which makes them slow to compile (see the `boxed` module of `galoo-sql`).
pub(super) trait Runner: Send + Sync {
    /// Returns the games on which the client has a role.
    fn games(&self, request: &Request<()>) -> RpcResult<Vec<String>>;

    /// Returns the name and the tables of the game `catalog`, or else of the caller's game.
    fn tables(&self, request: Request<()>, catalog: Option<String>) -> RpcFuture<'_, (String, Vec<TableInfo>)>;

    /// Returns the columns and parameters of a statement.
    fn describe(&self, request: Request<()>, handle: Handle) -> RpcFuture<'_, QueryDescription>;

    /// Runs the statement in a serialized [`Handle`], and returns its rows as Flight messages.
    fn execute(&self, request: Request<()>, handle: Bytes) -> RpcFuture<'_, DataStream>;

    /// Runs a statement such as `CREATE ROLLUP` and discards its rows. Flight SQL never modifies rows, so the returned
    /// update count is always 0.
    fn update(&self, request: Request<()>, sql: String) -> RpcFuture<'_, i64>;

    /// Like [`Self::update`], for a serialized [`Handle`] and the parameters that the client streams.
    fn update_prepared(
        &self,
        request: Request<()>,
        handle: Bytes,
        parameters: PeekableFlightDataStream,
    ) -> RpcFuture<'_, i64>;
}

/// The [`Runner`] of a node.
pub(super) struct NodeRunner {
    pub(super) node_handle: Arc<NodeHandle>,
    pub(super) gate: QueryGate,
}

impl Runner for NodeRunner {
    fn games(&self, request: &Request<()>) -> RpcResult<Vec<String>> {
        Ok(self.gate.threads()?.sql.games(&access_of(request)?))
    }

    fn tables(&self, request: Request<()>, catalog: Option<String>) -> RpcFuture<'_, (String, Vec<TableInfo>)> {
        async move {
            // Listing all games would need a read snapshot of each, so list only one.
            let game = match catalog.filter(|game| !game.is_empty()) {
                Some(game) => game,
                None => self.caller(&request)?.game,
            };
            let access = access_of(&request)?;
            self.run(request.remote_addr(), access.clone(), |queries| async move {
                let tables = queries.tables(&access, &game).await?;
                Ok((game, tables))
            })
            .await
        }
        .boxed()
    }

    fn describe(&self, request: Request<()>, handle: Handle) -> RpcFuture<'_, QueryDescription> {
        async move {
            let values = handle.values()?;
            let caller = self.caller(&request)?;
            self.run(request.remote_addr(), caller.access.clone(), |queries| async move {
                queries.describe(&caller, &handle.sql, values.as_ref()).await
            })
            .await
        }
        .boxed()
    }

    fn execute(&self, request: Request<()>, handle: Bytes) -> RpcFuture<'_, DataStream> {
        async move {
            let caller = self.caller(&request)?;
            let handle = Handle::read(&handle)?;
            let values = handle.values()?;
            self.run(request.remote_addr(), caller.access.clone(), |queries| async move {
                let rows = queries.execute(&caller, &handle.sql, values).await?;
                Ok(encode(rows.schema(), rows, caller.access))
            })
            .await
        }
        .boxed()
    }

    fn update(&self, request: Request<()>, sql: String) -> RpcFuture<'_, i64> {
        async move {
            let caller = self.caller(&request)?;
            self.run_update(request.remote_addr(), caller, Handle { sql, values: Vec::new() }).await
        }
        .boxed()
    }

    fn update_prepared(
        &self,
        request: Request<()>,
        handle: Bytes,
        parameters: PeekableFlightDataStream,
    ) -> RpcFuture<'_, i64> {
        async move {
            let caller = self.caller(&request)?;
            let mut handle = Handle::read(&handle)?;
            handle.bind_stream(parameters).await?;
            self.run_update(request.remote_addr(), caller, handle).await
        }
        .boxed()
    }
}

impl NodeRunner {
    /// Runs `work` on the query runtime until it ends or a permission is revoked, and charges its CPU time to `client`.
    async fn run<T: Send + 'static, F: Future<Output = Result<T, SqlError>> + Send + 'static>(
        &self,
        client: Option<SocketAddr>,
        access: Access,
        work: impl FnOnce(Arc<Queries>) -> F,
    ) -> RpcResult<T> {
        self.node_handle.node()?;
        let threads = self.gate.threads()?;
        let work = work(threads.sql.clone());
        let guarded = async move {
            tokio::select! {
                done = work => done,
                error = access.revoked() => Err(error),
            }
        };
        let done = threads.spawn(client, guarded).await;
        done.map_err(|_| Status::internal("the statement panicked, or the node is stopping"))?
            .map_err(|error| status_of(&error))
    }

    fn caller(&self, request: &Request<()>) -> RpcResult<QueryCaller> {
        let addr = request.remote_addr().unwrap_or_else(|| (Ipv4Addr::UNSPECIFIED, 0).into());
        let named = request.metadata().get(DATABASE).and_then(|game| game.to_str().ok()).map(str::to_owned);
        let games = named.map_or_else(|| self.games(request), |game| Ok(vec![game]))?;
        let [game] = games.as_slice() else {
            let message = format!("there are {} games: set the {DATABASE:?} header to select one", games.len());
            return Err(Status::invalid_argument(message));
        };
        let access = access_of(request)?;
        Ok(QueryCaller { user: access.user_name(PROTOCOL), access, game: game.clone(), addr })
    }

    async fn run_update(&self, client: Option<SocketAddr>, caller: QueryCaller, handle: Handle) -> RpcResult<i64> {
        let values = handle.values()?;
        let access = caller.access.clone();
        let work = async move |queries: Arc<Queries>| {
            let rows = queries.execute(&caller, &handle.sql, values).await?;
            Ok(rows.try_for_each(|_| async { Ok(()) }).await?)
        };
        self.run(client, access, work).await?;
        Ok(0)
    }
}

/// Returns the access of the client that the call was authenticated as.
fn access_of(request: &Request<()>) -> RpcResult<Access> {
    request.extensions().get().cloned().ok_or_else(|| Status::internal("the call was not authenticated"))
}

/// Encodes `rows` in a task on the current runtime and returns the stream of Flight messages. A revocation ends the
/// statement, even while the client does not read.
fn encode(schema: SchemaRef, rows: SendableRecordBatchStream, access: Access) -> DataStream {
    let rows = rows.map_err(|error| FlightError::from(status_of(&SqlError::from(error))));
    let messages = FlightDataEncoderBuilder::new().with_schema(schema).build(rows).map_err(Status::from);
    // A panic would otherwise only close the channel, and the client would take the partial result as complete.
    let messages = AssertUnwindSafe(messages).catch_unwind();
    let mut messages =
        messages.map(|polled| polled.unwrap_or_else(|_| Err(Status::internal("the statement panicked"))));

    let (sender, receiver) = mpsc::channel(MESSAGES_AHEAD_MAX);
    let encoding = SpawnedTask::spawn(async move {
        let sender = &sender;
        let send = async move {
            while let Some(message) = messages.next().await {
                // The client has dropped the stream.
                if sender.send(message).await.is_err() {
                    break;
                }
            }
        };
        let revoked = tokio::select! {
            () = send => return,
            error = access.revoked() => error,
        };
        let _disconnected = sender.send(Err(status_of(&revoked))).await;
    });

    Box::pin(ReceiverStream::new(receiver).inspect(move |_| {
        // The stream owns the encoding task, so dropping the stream aborts the task.
        let _alive = &encoding;
    }))
}
