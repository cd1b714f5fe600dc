//! The runtime on which both services run queries, and the gate that rejects calls until it exists.

use std::{
    convert::Infallible,
    net::SocketAddr,
    sync::{Arc, OnceLock},
};

use datafusion_distributed::Worker;
use galoo_query::Share;
use galoo_sql::Queries;
use tokio::{runtime::Handle, task::JoinHandle};
use tonic::{Status, body::Body, codegen::http};
use tower::util::BoxCloneSyncService;

type Calls = BoxCloneSyncService<http::Request<Body>, http::Response<Body>, Infallible>;

/// The runtime and the handlers for queries that arrive over gRPC.
#[derive(Clone)]
pub struct QueryThreads {
    /// Runs stages of other nodes' distributed queries.
    pub(super) parts: Calls,
    pub(super) sql: Arc<Queries>,
    runtime: Handle,
    share: Arc<Share>,
}

impl QueryThreads {
    /// Creates the query threads. `worker` runs distributed stages and `sql` runs whole queries, both on `runtime` and
    /// within the CPU limit of `share`.
    pub fn new(worker: Worker, sql: Queries, runtime: Handle, share: Arc<Share>) -> Self {
        Self { parts: BoxCloneSyncService::new(worker.into_worker_server()), sql: Arc::new(sql), runtime, share }
    }

    /// Spawns `work` on the query runtime and charges its CPU time to `client`, which may be another node.
    pub(super) fn spawn<T: Send + 'static>(
        &self,
        client: Option<SocketAddr>,
        work: impl Future<Output = T> + Send + 'static,
    ) -> JoinHandle<T> {
        self.runtime.spawn(self.share.run(client, work))
    }
}

/// Gives the services access to the [`QueryThreads`] once the node has started. Clones share their state.
///
/// The gRPC server starts before the node. Until the gate opens, queries fail with `UNAVAILABLE`.
#[derive(Clone, Default)]
pub struct QueryGate(Arc<OnceLock<QueryThreads>>);

impl QueryGate {
    /// Starts accepting queries, which run on `threads`.
    ///
    /// # Panics
    /// If the gate is already open.
    pub fn open(&self, threads: QueryThreads) {
        let opened = self.0.set(threads).is_ok();
        assert!(opened, "the query gate is opened only once");
    }

    /// Returns the query threads, or `UNAVAILABLE` if the gate is not open yet.
    pub(super) fn threads(&self) -> Result<&QueryThreads, Status> {
        self.0.get().ok_or_else(|| Status::unavailable("the node has not started yet"))
    }
}
