//! Connects the HTTP server to the node's [`Listener`], which limits connections and closes idle ones, and records the
//! metrics of API requests.

use std::{
    cell::RefCell,
    collections::HashMap,
    convert::Infallible,
    io,
    net::{Ipv4Addr, SocketAddr},
    pin::pin,
    sync::Arc,
    time::{Duration, Instant},
};

use axum::{
    Router,
    body::Body,
    extract::{ConnectInfo, Request},
    http::{
        HeaderValue, Method, StatusCode,
        header::{CONNECTION, WWW_AUTHENTICATE},
    },
    response::{IntoResponse, Response},
};
use futures::{FutureExt, future::BoxFuture};
use galoo_node::{
    service::{CallOutcome, record_call},
    trace::Trace,
    transport::listener::{Connection, Listener, Socket},
};
use galoo_proto::streams::with_guard;
use hyper::{body::Incoming, service::service_fn};
use hyper_util::{
    rt::{TokioExecutor, TokioIo},
    server::conn::auto,
};
use metrics::{Counter, Histogram};
use tokio::sync::watch;
use tower::Service;

use crate::{
    Context, PROTOCOL,
    body::compression,
    calls::{self, CallStream},
    cors,
    error::ApiError,
    is_live_rollup, is_monitoring,
};

/// The number of connections that get a large read buffer. Release 0.2.0 accepts as many, and their clients may rely on
/// long headers.
const LARGE_BUFFERS_MAX: usize = 2_048;
/// Maximum size of a large read buffer in HTTP/1, and so of a request's line and headers.
const LARGE_BUFFER_BYTES_MAX: usize = 408 << 10;
/// The same for each further connection.
const BUFFER_BYTES_MAX: usize = 64 << 10;

/// Serves `routes` until `stopped` resolves and the requests in flight have ended.
pub(super) async fn serve(
    routes: Router,
    context: Context,
    mut listener: Listener,
    mut stopped: BoxFuture<'static, ()>,
) -> io::Result<()> {
    let stop = watch::Sender::new(());
    // Each connection holds a clone.
    let open = Arc::new(());
    loop {
        let socket = tokio::select! {
            socket = listener.accept() => socket,
            () = &mut stopped => break,
        };
        let has_large_buffer = Arc::strong_count(&open) <= LARGE_BUFFERS_MAX;
        let head_bytes_max = if has_large_buffer { LARGE_BUFFER_BYTES_MAX } else { BUFFER_BYTES_MAX };
        let served = serve_connection(routes.clone(), context.clone(), socket, head_bytes_max, stop.subscribe());
        let counted = open.clone();
        tokio::spawn(served.map(move |()| drop(counted)));
    }
    drop(listener);
    stop.send_replace(());
    stop.closed().await;
    Ok(())
}

async fn serve_connection(
    routes: Router,
    context: Context,
    socket: Socket,
    head_bytes_max: usize,
    mut stop: watch::Receiver<()>,
) {
    let client = Client::of(&socket);
    // A call stream outlives this function, so it gets its own receiver.
    let stream_stop = stop.clone();
    // The steps of all routes are plain calls, because the router would clone and box a layer for every request.
    let service = service_fn(move |request: Request<Incoming>| {
        let trace = Trace::of_caller(request.headers().get("traceparent").map(HeaderValue::as_bytes));
        let mut request = request.map(Body::new);
        request.extensions_mut().insert(ConnectInfo(client.clone()));
        let routes = routes.clone();
        let context = context.clone();
        let client = client.clone();
        let is_handshake = !context.key_required && calls::game_of(request.uri().path()).is_some();
        let stream_stop = is_handshake.then(|| stream_stop.clone());
        trace.scope(async move {
            // One read can fill hyper's buffer beyond its limit, which applies only to an incomplete head.
            if head_bytes(&request) > head_bytes_max {
                return Ok((StatusCode::REQUEST_HEADER_FIELDS_TOO_LARGE, [(CONNECTION, "close")]).into_response());
            }
            if let Some(stop) = stream_stop {
                let stream = CallStream { context: context.clone(), routes, client, stop };
                let started = Instant::now();
                let response = Box::pin(stream.accept(request)).await.into_response();
                record_request("http", "calls", response.status(), started.elapsed());
                return Ok(with_challenges(&context, response));
            }
            let run = |request| account(&context, &client.connection, request, routes);
            Ok::<_, Infallible>(cors::apply(&context, request, run).await)
        })
    });
    let mut builder = auto::Builder::new(TokioExecutor::new());
    builder.http1().max_buf_size(head_bytes_max);
    let mut connection = pin!(builder.serve_connection_with_upgrades(TokioIo::new(socket), service));
    // An error only means that the client has gone or has sent no valid request.
    tokio::select! {
        _ = &mut connection => {}
        _ = stop.changed() => {
            connection.as_mut().graceful_shutdown();
            let _ = connection.await;
        }
    }
}

/// Returns the size of a request's target and headers, without separators.
fn head_bytes(request: &Request) -> usize {
    let headers = request.headers().iter().map(|(name, value)| name.as_str().len() + value.len());
    request.uri().path_and_query().map_or(0, |target| target.as_str().len()) + headers.sum::<usize>()
}

/// The connection on which a request arrived.
#[derive(Clone)]
pub(super) struct Client {
    pub(super) connection: Connection,
    /// The client's address, which is unspecified if the connection broke at once.
    pub(super) addr: SocketAddr,
}

impl Client {
    fn of(socket: &Socket) -> Self {
        let (addresses, connection) = <Socket as tonic::transport::server::Connected>::connect_info(socket);
        Self { connection, addr: addresses.remote_addr().unwrap_or(SocketAddr::from((Ipv4Addr::UNSPECIFIED, 0))) }
    }
}

/// Counts the connection as busy from the start of an API request to the end of its response. Other requests only
/// restart the connection's idle time, so a probe is never rejected.
pub(crate) async fn account(
    context: &Context,
    connection: &Connection,
    request: Request,
    mut routes: Router,
) -> Response {
    let (path, started) = (request.uri().path(), Instant::now());
    if is_monitoring(path) {
        let is_call = is_live_rollup(path);
        connection.touch();
        let Ok(response) = routes.call(request).await;
        if is_call {
            record_call(PROTOCOL, "live_rollup", outcome(response.status()), started.elapsed());
        }
        return with_challenges(context, response);
    }
    let route = route_label(request.method(), path);
    let response = match connection.begin_request() {
        Ok(in_flight) => {
            let response = compression::run(context, request, routes).await;
            with_guard(response.map(tonic::body::Body::new), in_flight).map(Body::new)
        }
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
        if context.service.node_handle().checks_passwords() && !context.key_required {
            headers.append(WWW_AUTHENTICATE, HeaderValue::from_static(r#"Basic realm="galoo", charset="UTF-8""#));
        }
    }
    response
}

/// Returns the `route` label of a request, which is one of a fixed set.
fn route_label(method: &Method, path: &str) -> &'static str {
    let mut segments = [""; 8];
    let count = segments.iter_mut().zip(path.splitn(8, '/')).map(|(slot, segment)| *slot = segment).count();
    match segments[..count] {
        ["", "v1", "games", _, "events"] if *method == Method::POST => "append",
        ["", "v1", "games", _, "events" | "scan"] | ["", "v1", "games", _, "players", _, "events"] => "scan",
        ["", "v1", "games", _, "events", "stream"] => "stream",
        ["", "v1", "games", _, "changes"] => "changes",
        ["", "v1", "games", _, "read"] | ["", "v1", "games", _, "players", _] => "read",
        ["", "v1", "games", _, "players", _, "mutate"] => "mutate",
        ["", "v1", "games", _, "players", _, "tokens"] => "tokens",
        ["", "v1", "games", _, "transactions"] => "transact",
        ["", "v1", "games", _, "indexes", ..] => "index",
        ["", "v1", "games", _, "leaderboards", ..] => "leaderboard",
        ["", "v1", "games", _, "sql"] | ["", "v1", "games", _, "prometheus", _] => "sql",
        ["", "v1", "rpc", ..] => "rpc",
        ["", ""] if *method == Method::POST => "kinesis",
        ["", ""] | ["", "console", _] => "console",
        ["", "applications", ..] | ["", _, "applications", ..] => "aws",
        _ => "other",
    }
}
