//! The gRPC server: the data, admin, pipes, access and peer services, reflection and health.
//!
//! All services are registered from the start. Health reports `SERVING` while the node is ready. Raft connections
//! share the port ([`transport::taken_out`]).

mod coalesce;
mod data;
mod gate;
mod health;
mod large_requests;
mod limits;
mod operations;
mod router;
mod web;

use std::{sync::Arc, time::Duration};

use futures::{TryStreamExt, future::BoxFuture};
use galoo_node::{
    NodeHandle,
    service::Service,
    transport::{self, listener::Listener},
};
use galoo_proto::{FILE_DESCRIPTORS, limits::GRPC_MESSAGE_BYTES_MAX};
use tonic::{
    Code, Status,
    body::Body,
    codegen::http::{self, HeaderValue},
    service::Routes,
    transport::Server,
};
use tonic_health::pb::health_server::HealthServer;
use tower::util::MapResponseLayer;

pub use self::limits::SCANS_MAX;
use self::{coalesce::Coalescing, operations::Operations};

/// HTTP/2 flow-control window of a stream: the protocol's default of 64 KiB throttles batches.
const STREAM_WINDOW_BYTES: u32 = 4 << 20;
/// HTTP/2 flow-control window of a connection.
const CONNECTION_WINDOW_BYTES: u32 = 16 << 20;
/// Maximum concurrent calls per connection. Further calls queue at the client.
const STREAMS_MAX: u32 = 256;
/// Interval of HTTP/2 pings on an idle connection. It is closed if a ping gets no response within 20 seconds.
const KEEP_ALIVE: Duration = Duration::from_secs(30);

/// All services of a node, behind its limits and access rules.
#[derive(Clone)]
pub struct Services(limits::Limited);

impl Services {
    /// Creates the services. `extra` holds those of other crates.
    pub fn new(node_handle: Arc<NodeHandle>, extra: Routes) -> anyhow::Result<Self> {
        use galoo_proto::{
            access::access_server::AccessServer, admin::admin_server::AdminServer, data::data_server::DataServer,
            pipes::pipes_server::PipesServer,
        };
        let data = DataServer::new(data::DataService(Service::new(node_handle.clone())))
            .max_decoding_message_size(GRPC_MESSAGE_BYTES_MAX)
            .max_encoding_message_size(GRPC_MESSAGE_BYTES_MAX);
        let operations = Arc::new(Operations(Service::new(node_handle.clone())));
        let reflection = || {
            tonic_reflection::server::Builder::configure()
                .register_encoded_file_descriptor_set(FILE_DESCRIPTORS)
                .register_encoded_file_descriptor_set(tonic_health::pb::FILE_DESCRIPTOR_SET)
        };
        let health = HealthServer::new(health::HealthService(node_handle.clone()));
        let routes = extra
            .add_service(health)
            .add_service(reflection().build_v1()?)
            .add_service(reflection().build_v1alpha()?)
            .add_service(AdminServer::from_arc(operations.clone()))
            .add_service(PipesServer::from_arc(operations.clone()))
            .add_service(AccessServer::from_arc(operations))
            .add_service(transport::peer_service(node_handle.clone()));
        Ok(Self(limits::Limited::new(node_handle, router::Router::new(data, routes))))
    }

    /// Rejects new calls, and waits for the running ones other than health checks and streams of forwarded commands.
    pub async fn drain(&self) {
        self.0.drain().await;
    }
}

/// Serves until [`NodeHandle::disconnect_peers`], then waits for running calls.
///
/// The future is boxed, so that the server's code is compiled in this crate, at its optimisation level.
pub fn serve(services: Services, listener: Listener) -> BoxFuture<'static, anyhow::Result<()>> {
    Box::pin(run(services, listener))
}

async fn run(services: Services, listener: Listener) -> anyhow::Result<()> {
    let stopped = services.0.node_handle.peers_disconnected();
    let incoming = transport::taken_out(services.0.node_handle.clone(), listener).map_ok(|socket| {
        let connection = socket.connection();
        Coalescing::new(socket, move || connection.is_idle())
    });
    Server::builder()
        .layer(MapResponseLayer::new(blames_caller))
        .initial_stream_window_size(STREAM_WINDOW_BYTES)
        .initial_connection_window_size(CONNECTION_WINDOW_BYTES)
        .max_concurrent_streams(STREAMS_MAX)
        .http2_keepalive_interval(Some(KEEP_ALIVE))
        .serve_with_incoming_shutdown(services.0, incoming, stopped)
        .await?;
    Ok(())
}

/// Prefixes of tonic's percent-encoded `grpc-message` header for a request that does not decode and for one that
/// exceeds [`GRPC_MESSAGE_BYTES_MAX`].
const UNDECODABLE: &str = "failed%20to%20decode%20Protobuf%20message";
const TOO_LARGE: &str = "Error,%20decoded%20message%20length%20too%20large:";
/// The same for a request that is not valid gzip, or exceeds the limit after decompression.
const BAD_COMPRESSION: &str = "Error%20decompressing:";

/// Reports undecodable requests (such as invalid UTF-8) and oversized requests as `INVALID_ARGUMENT`.
///
/// tonic reports a decoding failure as `INTERNAL`, which clients retry. An oversized request also gets a clearer
/// message.
fn blames_caller(mut response: http::Response<Body>) -> http::Response<Body> {
    let headers = response.headers_mut();
    let Some(original) = headers.get(Status::GRPC_MESSAGE).and_then(|message| message.to_str().ok()) else {
        return response;
    };
    let named = original.strip_prefix(TOO_LARGE).map(|sizes| format!("request%20is%20too%20large:{sizes}"));
    if original.starts_with(UNDECODABLE) || original.starts_with(BAD_COMPRESSION) || named.is_some() {
        headers.insert(Status::GRPC_STATUS, HeaderValue::from(Code::InvalidArgument as i32));
    }
    if let Some(named) = named.and_then(|named| HeaderValue::try_from(named).ok()) {
        headers.insert(Status::GRPC_MESSAGE, named);
    }
    response
}
