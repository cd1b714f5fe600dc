//! Applies the node's limits on busy connections and on open scans to every gRPC call, including Flight SQL, and
//! passes the call on to [`gate`]. It also counts the running calls, so that a shutdown can wait for them.

use std::{
    convert::Infallible,
    sync::{Arc, Mutex},
    task::{Context, Poll},
};

use futures::future::BoxFuture;
use galoo_node::{
    NodeHandle,
    access::Origin,
    transport::listener::{Connection, RequestGuard},
};
use galoo_proto::streams::with_guard;
use tokio::sync::{OwnedSemaphorePermit, Semaphore};
use tonic::{
    Status,
    body::Body,
    codegen::http::{Request, Response},
    transport::server::TcpConnectInfo,
};
use tower::Service;

use crate::{
    gate,
    router::{DATA_PREFIX, Router},
};

/// Maximum open scans, exports and tails per node. Each occupies a blocking thread while its client does not read, so
/// the runtime needs this many in addition to those for other requests.
pub const SCANS_MAX: usize = 2_048;

/// The methods that count towards [`SCANS_MAX`].
const SCAN_METHODS: [&str; 5] = ["ScanPlayer", "ExportPlayer", "ExportState", "ScanGame", "Tail"];

/// The number of permits for running calls, which is too large to limit them.
const CALL_PERMITS: u32 = u32::MAX;
const HEALTH_PREFIX: &str = "/grpc.health.v1.Health/";
/// Another node's stream of forwarded commands. It ends only after the other calls.
const PROPOSE_PATH: &str = "/galoo.peer.v1.Peer/Propose";

/// A call's share of [`SCANS_MAX`]. It is held until the response ends, and is in the request's extensions.
#[derive(Clone)]
pub(super) struct ScanPermit(Arc<Mutex<Option<OwnedSemaphorePermit>>>);

impl ScanPermit {
    /// Stops counting a call that will not occupy a thread.
    pub(super) fn release<T>(request: &tonic::Request<T>) {
        if let Some(Self(permit)) = request.extensions().get::<Self>() {
            *permit.lock().expect("scan permit lock poisoned") = None;
        }
    }
}

/// The gRPC services behind the limits.
#[derive(Clone)]
pub(super) struct Limited {
    pub(super) node_handle: Arc<NodeHandle>,
    router: Arc<Router>,
    scans: Arc<Semaphore>,
    /// Each running call holds one of its [`CALL_PERMITS`].
    calls: Arc<Semaphore>,
    /// The same for the calls of other nodes that begin while `calls` is drained. Those nodes rely on this one for as
    /// long as they are connected, so they are rejected only for the last moment.
    late_calls: Arc<Semaphore>,
}

impl Limited {
    pub(super) fn new(node_handle: Arc<NodeHandle>, router: Router) -> Self {
        let [calls, late_calls] = [(); 2].map(|()| Arc::new(Semaphore::new(CALL_PERMITS as usize)));
        Self { node_handle, router: Arc::new(router), scans: Arc::new(Semaphore::new(SCANS_MAX)), calls, late_calls }
    }

    /// Rejects new calls, and waits for the running ones.
    pub(super) async fn drain(&self) {
        for calls in [&self.calls, &self.late_calls] {
            // The semaphore is fair, so new calls get no permit while this waits.
            if let Ok(all) = calls.acquire_many(CALL_PERMITS).await {
                all.forget();
            }
        }
    }

    /// Runs a call that its connection has admitted. `in_flight` is held until the response ends.
    pub(super) fn run(
        &self,
        origin: Origin,
        in_flight: Option<RequestGuard>,
        mut request: Request<Body>,
    ) -> BoxFuture<'static, Result<Response<Body>, Infallible>> {
        let path = request.uri().path();
        // Only a client's call counts as a request of its connection.
        let call = self.admit_call(path, in_flight.is_some());
        let guards = match call.and_then(|call| Ok((call, self.admit_scan(path)?))) {
            Ok((call, scan)) => (in_flight, scan.map(|permit| ScanPermit(Arc::new(Mutex::new(Some(permit))))), call),
            Err(status) => return Box::pin(std::future::ready(Ok(status.into_http()))),
        };
        if let Some(permit) = &guards.1 {
            request.extensions_mut().insert(permit.clone());
        }
        let trace =
            galoo_node::trace::Trace::of_caller(request.headers().get("traceparent").map(|header| header.as_bytes()));
        let response = trace.scope(gate::serve(self.node_handle.clone(), self.router.clone(), origin, request));
        Box::pin(async move { response.await.map(|response| with_guard(response, guards)) })
    }

    /// Counts a call as running, unless it must also work while the node drains its calls.
    fn admit_call(&self, path: &str, is_client: bool) -> Result<Option<OwnedSemaphorePermit>, Status> {
        if path == PROPOSE_PATH || path.starts_with(HEALTH_PREFIX) {
            return Ok(None);
        }
        let permit = match self.calls.clone().try_acquire_owned() {
            Err(_) if !is_client => self.late_calls.clone().try_acquire_owned(),
            permit => permit,
        };
        permit.map(Some).map_err(|_| Status::unavailable("the node is stopping"))
    }

    /// Reserves a place among the open scans if `path` names a scan.
    fn admit_scan(&self, path: &str) -> Result<Option<OwnedSemaphorePermit>, Status> {
        if !path.strip_prefix(DATA_PREFIX).is_some_and(|method| SCAN_METHODS.contains(&method)) {
            return Ok(None);
        }
        self.scans.clone().try_acquire_owned().map(Some).map_err(|_| {
            let message = format!("too many open scans and tails: the limit is {SCANS_MAX} per node; retry in 1s");
            Status::resource_exhausted(message)
        })
    }
}

/// Reports a request to its connection. Requests of other nodes and health probes are never rejected.
fn admit_request(request: &mut Request<Body>) -> Result<Option<RequestGuard>, Status> {
    let Some((addresses, connection)) = request.extensions_mut().remove::<(TcpConnectInfo, Connection)>() else {
        return Ok(None);
    };
    // `tonic::Request::remote_addr` looks for this type.
    request.extensions_mut().insert(addresses);
    if connection.is_from_node(request) {
        connection.release();
        Ok(None)
    } else if request.uri().path().starts_with(HEALTH_PREFIX) {
        connection.touch();
        Ok(None)
    } else {
        connection.begin_request().map(Some).map_err(|full| Status::resource_exhausted(full.to_string()))
    }
}

impl Service<Request<Body>> for Limited {
    type Response = Response<Body>;
    type Error = Infallible;
    type Future = BoxFuture<'static, Result<Response<Body>, Infallible>>;

    fn poll_ready(&mut self, _: &mut Context<'_>) -> Poll<Result<(), Infallible>> {
        Poll::Ready(Ok(()))
    }

    fn call(&mut self, mut request: Request<Body>) -> Self::Future {
        let origin =
            request.extensions().get::<(TcpConnectInfo, Connection)>().map(|(_, connection)| connection.origin());
        let Some(origin) = origin else {
            return Box::pin(std::future::ready(Ok(Status::internal("the call has no connection").into_http())));
        };
        match admit_request(&mut request) {
            Ok(in_flight) => self.run(origin, in_flight, request),
            Err(status) => Box::pin(std::future::ready(Ok(status.into_http()))),
        }
    }
}
