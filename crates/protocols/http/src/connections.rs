//! Connects the HTTP server to the node's [`Listener`], which limits connections and closes idle ones, and records the
//! metrics of API requests.

use std::{
    cell::RefCell,
    collections::HashMap,
    io,
    net::{Ipv4Addr, SocketAddr},
    time::{Duration, Instant},
};

use axum::{
    body::Body,
    extract::{Request, connect_info::Connected},
    http::{HeaderValue, Method, StatusCode, header::WWW_AUTHENTICATE},
    middleware::Next,
    response::{IntoResponse, Response},
    serve::IncomingStream,
};
use galoo_node::{
    service::{CallOutcome, record_call},
    transport::listener::{Connection, Listener, Socket},
};
use galoo_proto::streams::with_guard;
use metrics::{Counter, Histogram};

use crate::{Context, PROTOCOL, error::ApiError, is_live_rollup, is_monitoring};

/// A [`Listener`] for [`axum::serve()`].
pub(super) struct HttpListener(pub(super) Listener);

impl axum::serve::Listener for HttpListener {
    type Io = Socket;
    /// Handlers get the client's address from [`Client`] instead.
    type Addr = Option<SocketAddr>;

    async fn accept(&mut self) -> (Socket, Self::Addr) {
        (self.0.accept().await, None)
    }

    fn local_addr(&self) -> io::Result<Self::Addr> {
        self.0.local_addr().map(Some)
    }
}

/// The connection on which a request arrived.
#[derive(Clone)]
pub(super) struct Client {
    pub(super) connection: Connection,
    /// The client's address, which is unspecified if the connection broke at once.
    pub(super) addr: SocketAddr,
}

impl Connected<IncomingStream<'_, HttpListener>> for Client {
    fn connect_info(stream: IncomingStream<'_, HttpListener>) -> Self {
        let (addresses, connection) = <Socket as tonic::transport::server::Connected>::connect_info(stream.io());
        Self { connection, addr: addresses.remote_addr().unwrap_or(SocketAddr::from((Ipv4Addr::UNSPECIFIED, 0))) }
    }
}

/// Counts the connection as busy from the start of an API request to the end of its response. Other requests only
/// restart the connection's idle time, so a probe is never rejected.
pub(super) async fn account(context: &Context, client: &Client, request: Request, next: Next) -> Response {
    let (path, started) = (request.uri().path(), Instant::now());
    if is_monitoring(path) {
        let is_call = is_live_rollup(path);
        client.connection.touch();
        let response = next.run(request).await;
        if is_call {
            record_call(PROTOCOL, "live_rollup", outcome(response.status()), started.elapsed());
        }
        return with_challenges(context, response);
    }
    let route = route_label(request.method(), path);
    let response = match client.connection.begin_request() {
        Ok(in_flight) => with_guard(next.run(request).await.map(tonic::body::Body::new), in_flight).map(Body::new),
        Err(full) => ApiError::unavailable(full.to_string()).into_response(),
    };
    record_request(if context.key_required { "ingest" } else { "http" }, route, response.status(), started.elapsed());
    with_challenges(context, response)
}

fn record_request(listener: &'static str, route: &'static str, status: StatusCode, elapsed: Duration) {
    type Series = HashMap<(&'static str, &'static str, StatusCode), (Counter, Histogram)>;
    // The cache saves each request the allocations and the locks of two registry lookups.
    thread_local!(static SERIES: RefCell<Series> = RefCell::default());

    SERIES.with_borrow_mut(|all| {
        let (count, latency) = all.entry((listener, route, status)).or_insert_with(|| {
            let status = status.as_str().to_owned();
            (
                metrics::counter!("galoo_http_requests_total", "listener" => listener, "route" => route, "status" => status),
                metrics::histogram!("galoo_http_request_seconds", "listener" => listener, "route" => route),
            )
        });
        count.increment(1);
        latency.record(elapsed);
    });
    record_call(PROTOCOL, route, outcome(status), elapsed);
}

fn outcome(status: StatusCode) -> CallOutcome {
    match status.as_u16() {
        ..=399 => CallOutcome::Ok,
        401 | 403 => CallOutcome::Denied,
        429 => CallOutcome::Throttled,
        500.. => CallOutcome::Error,
        _ => CallOutcome::Rejected,
    }
}

/// Lists the authentication schemes that the listener accepts in a response with status 401.
fn with_challenges(context: &Context, mut response: Response) -> Response {
    if response.status() == StatusCode::UNAUTHORIZED {
        let headers = response.headers_mut();
        headers.insert(WWW_AUTHENTICATE, HeaderValue::from_static("Bearer"));
        if context.security().certificates().is_some() && !context.key_required {
            headers.append(WWW_AUTHENTICATE, HeaderValue::from_static(r#"Basic realm="galoo", charset="UTF-8""#));
        }
    }
    response
}

/// Returns the `route` label of a request, which is one of a fixed set.
fn route_label(method: &Method, path: &str) -> &'static str {
    let segments: Vec<&str> = path.splitn(8, '/').collect();
    match segments[..] {
        ["", "v1", "games", _, "events"] if *method == Method::POST => "append",
        ["", "v1", "games", _, "events" | "scan"] | ["", "v1", "games", _, "players", _, "events"] => "scan",
        ["", "v1", "games", _, "events", "stream"] => "stream",
        ["", "v1", "games", _, "read"] | ["", "v1", "games", _, "players", _] => "read",
        ["", "v1", "games", _, "players", _, "mutate"] => "mutate",
        ["", "v1", "games", _, "transactions"] => "transact",
        ["", "v1", "games", _, "leaderboards", ..] => "leaderboard",
        ["", "v1", "games", _, "sql"] => "sql",
        ["", "v1", "rpc", ..] => "rpc",
        ["", ""] | ["", "console", _] => "console",
        ["", "applications", ..] | ["", _, "applications", ..] => "aws",
        _ => "other",
    }
}
