//! Runs the SQL of the HTTP API on the query threads.

use std::sync::{Arc, OnceLock};

use futures::{FutureExt, future::BoxFuture};
use galoo_http::{SqlFailure, SqlRequest, SqlRunner};
use galoo_sql::{
    JsonQueries, JsonStatement, QueryCaller, Shared, SqlBackend, SqlError, access::Access, cancel::canceled,
};
use tokio::{
    runtime::Handle,
    sync::{oneshot, watch},
};

/// The user name of a statement without credentials, as `current_user` and the activity views show it.
const DEFAULT_USER: &str = "http";

/// The SQL engine of the HTTP server, which starts before the node. Statements fail until [`HttpSql::open`] is called.
#[derive(Default)]
pub struct HttpSql(OnceLock<Arc<Engine>>);

struct Engine {
    backend: Arc<dyn SqlBackend>,
    queries: JsonQueries,
    threads: Handle,
    stop: watch::Receiver<bool>,
}

impl HttpSql {
    /// Starts accepting statements, which run on `threads` until `stop` is set.
    pub fn open(&self, shared: Shared, threads: Handle, stop: watch::Receiver<bool>) {
        let backend = shared.backend.clone();
        self.0.get_or_init(|| Arc::new(Engine { backend, queries: JsonQueries::new(shared), threads, stop }));
    }
}

impl SqlRunner for HttpSql {
    fn run(&self, request: SqlRequest) -> BoxFuture<'static, Result<String, SqlFailure>> {
        let Some(engine) = self.0.get() else {
            let failure = SqlFailure {
                sqlstate: "57P03",
                message: "the node has not started yet".to_owned(),
                retry_after_ms: None,
            };
            return std::future::ready(Err(failure)).boxed();
        };
        let (mut respond, response) = oneshot::channel();
        let (client, running) = (request.addr, engine.clone());
        // The task outlives a disconnected client, so that it can finish a commit.
        let work = async move {
            let result = running.run(request, &mut respond).await;
            let _ = respond.send(result);
        };
        engine.threads.spawn(engine.backend.for_client(client, work.boxed()));
        let task = async move {
            let result =
                response.await.unwrap_or_else(|_| Err(SqlError::new("XX000", "the statement ended abnormally")));
            result.map_err(|error| SqlFailure {
                sqlstate: error.code,
                retry_after_ms: error.retry_after_ms(),
                message: error.hint.map(|hint| format!("{}; {hint}", error.message)).unwrap_or(error.message),
            })
        };
        task.boxed()
    }
}

impl Engine {
    /// Runs a statement until it ends, the server stops or the receiver of `respond` is dropped.
    async fn run(
        &self,
        request: SqlRequest,
        respond: &mut oneshot::Sender<Result<String, SqlError>>,
    ) -> Result<String, SqlError> {
        let SqlRequest { game, addr, client, user, query, parameters, max_staleness_ms, has_plain_times } = request;
        let node = self.backend.node().ok_or_else(|| SqlError::new("XX000", "the SQL backend has no node"))?;
        let access = Access::new(node.clone(), client);
        let user = access.user_name(user.as_deref().unwrap_or(DEFAULT_USER));
        let statement = JsonStatement {
            caller: QueryCaller { access, user, game, addr },
            text: query,
            parameters,
            max_staleness_ms,
            has_plain_times,
        };
        let mut stop = self.stop.clone();
        let stopped = async move {
            let _ = stop.wait_for(|stop| *stop).await;
        };
        let interrupted = async move {
            tokio::select! {
                () = respond.closed() => canceled("a closed connection"),
                () = stopped => SqlError::new("57P01", "the node is stopping"),
            }
        };
        self.queries.run(&statement, interrupted).await
    }
}
