//! Parts of other nodes' queries, run on the threads of this one's queries.

use std::{
    convert::Infallible,
    net::SocketAddr,
    sync::Arc,
    task::{Context, Poll},
};

use datafusion_distributed::Worker;
use futures::future::BoxFuture;
use galoo_pg::Queries;
use galoo_query::Share;
use tokio::{runtime::Handle, task::JoinHandle};
use tonic::{
    Status, body::Body, codegen::http, metadata::MetadataMap, server::NamedService, transport::server::TcpConnectInfo,
};
use tower::{Service, ServiceExt, util::BoxCloneSyncService};

use crate::{door::Door, transport};

type Calls = BoxCloneSyncService<http::Request<Body>, http::Response<Body>, Infallible>;

/// What answers queries that come over gRPC.
#[derive(Clone)]
pub struct QueryThreads {
    /// Parts of other nodes' queries.
    parts: Calls,
    pub(super) sql: Arc<Queries>,
    pub(super) runtime: Handle,
    share: Arc<Share>,
}

impl QueryThreads {
    /// Takes what runs parts of queries and what answers whole ones, where both run, and how much.
    pub fn new(worker: Worker, sql: Queries, runtime: Handle, share: Arc<Share>) -> Self {
        Self { parts: BoxCloneSyncService::new(worker.into_worker_server()), sql: Arc::new(sql), runtime, share }
    }

    /// Does work for a client, or for another node.
    pub(super) fn spawn<T: Send + 'static>(
        &self,
        client: Option<SocketAddr>,
        work: impl Future<Output = T> + Send + 'static,
    ) -> JoinHandle<T> {
        self.runtime.spawn(self.share.run(client, work))
    }
}

/// The service of datafusion-distributed, for nodes of the same cluster alone.
#[derive(Clone)]
pub(super) struct QueryService(pub(super) Arc<Door>);

impl NamedService for QueryService {
    const NAME: &'static str = "worker.WorkerService";
}

impl QueryService {
    fn threads(&self, headers: &http::HeaderMap) -> Result<QueryThreads, Status> {
        self.0.checked(&transport::caller(&MetadataMap::from_headers(headers.clone()))?)?;
        self.0.queries().cloned()
    }
}

impl Service<http::Request<Body>> for QueryService {
    type Response = http::Response<Body>;
    type Error = Infallible;
    type Future = BoxFuture<'static, Result<Self::Response, Infallible>>;

    fn poll_ready(&mut self, _: &mut Context<'_>) -> Poll<Result<(), Infallible>> {
        Poll::Ready(Ok(()))
    }

    fn call(&mut self, request: http::Request<Body>) -> Self::Future {
        let threads = self.threads(request.headers());
        let node = request.extensions().get().and_then(TcpConnectInfo::remote_addr);
        Box::pin(async move {
            let answer = match threads {
                // What a call starts to run runs where the call does.
                Ok(threads) => threads.spawn(node, threads.parts.clone().oneshot(request)).await.ok(),
                Err(status) => Some(Ok(status.into_http())),
            };
            answer.unwrap_or_else(|| Ok(Status::unavailable("the node is stopping").into_http()))
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn calls_are_found_under_the_name_that_they_are_sent_to() {
        fn name<S: NamedService>(_: &S) -> &'static str {
            S::NAME
        }
        assert_eq!(name(&Worker::default().into_worker_server()), QueryService::NAME);
    }
}
