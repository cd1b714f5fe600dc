//! Opens connections to other nodes, with mutual TLS if this node has certificates.
//!
//! A peer must present a certificate with the name [`NODE_NAME`], whatever its address. In transitional mode, the node
//! reconnects in plaintext if the peer does not speak TLS, but not if a certificate is rejected.

use std::{
    io::{self, ErrorKind},
    time::Duration,
};

use futures::future::BoxFuture;
use galoo_auth::{NODE_NAME, certificate_problem};
use galoo_proto::streams::ChannelPool;
use hyper_util::rt::TokioIo;
use tokio::{net::TcpStream, time::timeout};
use tokio_rustls::{
    TlsStream,
    rustls::{self, pki_types::ServerName},
};
use tokio_util::either::Either;
use tonic::transport::{Channel, Endpoint, Uri};
use tower::{Service, service_fn};

use crate::access::Security;

/// Timeout of one connection attempt, including the TLS handshake.
const CONNECT_TIMEOUT: Duration = Duration::from_secs(2);
/// Keep-alive interval and timeout. A connection that is silent for about twice this long is closed.
const KEEP_ALIVE: Duration = Duration::from_secs(2);
/// HTTP/2 flow-control windows: the protocol's default of 64 KiB throttles streams.
const STREAM_WINDOW_BYTES: u32 = 4 << 20;
const CONNECTION_WINDOW_BYTES: u32 = 16 << 20;

/// A TCP connection with or without TLS. Writes must be flushed.
pub(super) type Stream = Either<TcpStream, Box<TlsStream<TcpStream>>>;

/// Returns the TCP connection under a stream.
pub(super) fn tcp_of(stream: &Stream) -> &TcpStream {
    match stream {
        Either::Left(tcp) => tcp,
        Either::Right(tls) => tls.get_ref().0,
    }
}

/// Connects to the gRPC port of another node.
pub(super) async fn dial(addr: &str, security: &Security) -> io::Result<Stream> {
    let dialed = timeout(CONNECT_TIMEOUT, negotiate(addr, security)).await;
    dialed.map_err(|_| io::Error::new(ErrorKind::TimedOut, format!("no connection within {CONNECT_TIMEOUT:?}")))?
}

async fn tcp(addr: &str) -> io::Result<TcpStream> {
    let stream = TcpStream::connect(addr).await?;
    stream.set_nodelay(true)?;
    Ok(stream)
}

async fn negotiate(addr: &str, security: &Security) -> io::Result<Stream> {
    let stream = tcp(addr).await?;
    let Some(certificates) = security.certificates() else { return Ok(Either::Left(stream)) };
    let name = ServerName::try_from(NODE_NAME).map_err(io::Error::other)?;
    let error = match certificates.connector().connect(name, stream).await {
        Ok(tls) => return Ok(Either::Right(Box::new(tls.into()))),
        Err(error) => error,
    };
    if !is_plaintext_peer(&error) {
        certificates.log_failed_handshake(&addr, &error);
        let cause = certificate_problem(&error).map_or_else(|| error.to_string(), str::to_owned);
        Err(io::Error::other(format!("TLS handshake failed: {cause}")))
    } else if security.is_enforced() {
        Err(io::Error::other("the peer did not complete a TLS handshake; it must run with --certs-dir"))
    } else {
        tcp(addr).await.map(Either::Left)
    }
}

/// Returns whether a handshake failed as it does with a plaintext HTTP/2 server, which sends its settings and closes.
fn is_plaintext_peer(error: &io::Error) -> bool {
    let tls_error = error.get_ref().and_then(|inner| inner.downcast_ref::<rustls::Error>());
    matches!(tls_error, Some(rustls::Error::InvalidMessage(_)))
        || matches!(error.kind(), ErrorKind::UnexpectedEof | ErrorKind::ConnectionReset | ErrorKind::BrokenPipe)
}

/// Returns the gRPC endpoint for a node's address. Its scheme is always `http`, because the connector adds TLS.
fn endpoint(addr: &str) -> Result<Endpoint, tonic::transport::Error> {
    Ok(Endpoint::from_shared(format!("http://{addr}"))?
        .initial_stream_window_size(STREAM_WINDOW_BYTES)
        .initial_connection_window_size(CONNECTION_WINDOW_BYTES)
        .http2_keep_alive_interval(KEEP_ALIVE)
        .keep_alive_timeout(KEEP_ALIVE)
        .keep_alive_while_idle(true))
}

type Dialing = BoxFuture<'static, io::Result<TokioIo<Stream>>>;

/// Returns a connector that uses the current certificates each time its channel connects.
fn connector(
    addr: &str,
    security: &Security,
) -> impl Service<Uri, Response = TokioIo<Stream>, Error = io::Error, Future = Dialing> + Clone + Send + Sync + use<> {
    let addr = addr.to_owned();
    let security = security.clone();
    service_fn(move |_: Uri| -> Dialing {
        let addr = addr.clone();
        let security = security.clone();
        Box::pin(async move { dial(&addr, &security).await.map(TokioIo::new) })
    })
}

/// Opens a gRPC channel to the node at `addr`, without retries.
pub async fn connect(addr: &str, security: &Security) -> Result<Channel, String> {
    let cause = |error: tonic::transport::Error| {
        std::error::Error::source(&error).map_or_else(|| error.to_string(), ToString::to_string)
    };
    endpoint(addr).map_err(cause)?.connect_with_connector(connector(addr, security)).await.map_err(cause)
}

/// Creates a pool whose connections run on the current runtime, so that a busy query runtime cannot delay their pings.
pub(super) fn pool(addr: &str, security: &Security) -> Option<ChannelPool> {
    let runtime = tokio::runtime::Handle::current();
    let connector = connector(addr, security);
    Some(ChannelPool::new(endpoint(addr).ok()?, move |endpoint| {
        let _entered = runtime.enter();
        endpoint.connect_with_connector_lazy(connector.clone())
    }))
}
