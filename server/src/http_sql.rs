//! Runs the SQL of the HTTP API on the query threads, with the logins of the Postgres protocol.
//!
//! A client is trusted while no user exists. Unlike on the Postgres port, its address needs no check, because the HTTP
//! port leaves the loopback interface only with `--insecure`.

use std::sync::{Arc, OnceLock};

use futures::{FutureExt, future::BoxFuture};
use galoo_auth::Login;
use galoo_http::{SqlCredentials, SqlFailure, SqlRequest, SqlRunner};
use galoo_sql::{JsonQueries, JsonStatement, QueryCaller, Shared, SqlBackend, SqlError, cancel::canceled};
use tokio::{
    runtime::Handle,
    sync::{oneshot, watch},
};

/// The user name of a statement without Basic credentials, as `current_user` and the activity views show it.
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
            let failure = SqlFailure { sqlstate: "57P03", message: "the node has not started yet".to_owned() };
            return std::future::ready(Err(failure)).boxed();
        };
        let (mut respond, response) = oneshot::channel();
        let (client, running) = (request.client, engine.clone());
        // The task outlives a disconnected client, so that it can finish a commit.
        let work = async move {
            let result = running.run(request, &mut respond).await;
            let _ = respond.send(result);
        };
        engine.threads.spawn(engine.backend.for_client(client, work.boxed()));
        let answer = async move {
            let result =
                response.await.unwrap_or_else(|_| Err(SqlError::new("XX000", "the statement ended abnormally")));
            result.map_err(|SqlError { code, message, hint }| SqlFailure {
                sqlstate: code,
                message: hint.map(|hint| format!("{message}; {hint}")).unwrap_or(message),
            })
        };
        answer.boxed()
    }
}

impl Engine {
    /// Runs a statement until it ends, the server stops or the receiver of `respond` is dropped.
    async fn run(
        &self,
        request: SqlRequest,
        respond: &mut oneshot::Sender<Result<String, SqlError>>,
    ) -> Result<String, SqlError> {
        let SqlRequest { game, client, credentials, query, parameters } = request;
        let is_confined = matches!(credentials, SqlCredentials::BackendKey);
        let caller = QueryCaller { user: self.authenticate(credentials)?, game, addr: client };
        let statement = JsonStatement { caller, is_confined, text: query, parameters };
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

    /// Returns the user name of a client that may run SQL.
    fn authenticate(&self, credentials: SqlCredentials) -> Result<String, SqlError> {
        match credentials {
            SqlCredentials::BackendKey => Ok(DEFAULT_USER.to_owned()),
            SqlCredentials::Anonymous => match self.backend.login(DEFAULT_USER) {
                Login::Trust => Ok(DEFAULT_USER.to_owned()),
                _ => Err(SqlError::new("28000", "SQL requires a user's Basic credentials or a backend key")),
            },
            SqlCredentials::Password { user, password } => {
                let is_accepted = match self.backend.login(&user) {
                    Login::Trust => true,
                    Login::Password(verifier) => verifier.accepts(&password),
                    // The hash is computed anyway, so that the response time does not reveal which users exist.
                    Login::Reject(verifier) => {
                        std::hint::black_box(verifier.accepts(&password));
                        false
                    }
                };
                if is_accepted {
                    Ok(user)
                } else {
                    Err(SqlError::new("28P01", format!("password authentication failed for user \"{user}\"")))
                }
            }
        }
    }
}
