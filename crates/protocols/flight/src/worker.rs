//! The worker service, which runs stages of other nodes' distributed queries on this node's query runtime.

use std::{
    convert::Infallible,
    sync::Arc,
    task::{Context, Poll},
};

use futures::future::BoxFuture;
use galoo_node::{NodeHandle, transport};
use tonic::{
    Status, body::Body, codegen::http, metadata::MetadataMap, server::NamedService, transport::server::TcpConnectInfo,
};
use tower::{Service, ServiceExt};

use crate::{QueryGate, QueryThreads};

/// The worker service of `datafusion-distributed`, restricted to nodes of the same cluster.
#[derive(Clone)]
pub(super) struct QueryService {
    pub(super) node_handle: Arc<NodeHandle>,
    pub(super) gate: QueryGate,
}

impl NamedService for QueryService {
    const NAME: &'static str = "worker.WorkerService";
}

impl QueryService {
    fn threads(&self, headers: &http::HeaderMap) -> Result<QueryThreads, Status> {
        self.node_handle.verify_caller(&transport::caller(&MetadataMap::from_headers(headers.clone()))?)?;
        self.gate.threads().cloned()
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
            let response = match threads {
                // Tasks that the call spawns inherit its runtime, so run the call itself on the query runtime.
                Ok(threads) => threads.spawn(node, threads.parts.clone().oneshot(request)).await.ok(),
                Err(status) => Some(Ok(status.into_http())),
            };
            response.unwrap_or_else(|| Ok(Status::unavailable("the node is stopping").into_http()))
        })
    }
}

#[cfg(test)]
mod tests {
    use datafusion_distributed::Worker;

    use super::*;

    #[test]
    fn the_service_name_matches_that_of_the_worker_server() {
        fn name<S: NamedService>(_: &S) -> &'static str {
            S::NAME
        }
        assert_eq!(name(&Worker::default().into_worker_server()), QueryService::NAME);
    }
}
