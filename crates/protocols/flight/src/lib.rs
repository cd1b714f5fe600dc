//! The gRPC services that run SQL: Arrow Flight SQL for clients, and the worker service that runs stages of other
//! nodes' distributed queries.
//!
//! This crate has no listener. The server adds [`routes`] to its gRPC server.

mod authentication;
mod calls;
mod service;
mod threads;
mod tokens;
mod worker;

use std::sync::Arc;

use arrow_flight::flight_service_server::FlightServiceServer;
use galoo_node::NodeHandle;
use galoo_proto::limits::GRPC_MESSAGE_BYTES_MAX;
use tonic::service::Routes;

pub use crate::threads::{QueryGate, QueryThreads};
use crate::{authentication::Authenticated, service::FlightSqlServer, worker::QueryService};

/// Returns the routes of the Flight SQL service and the worker service. Both reject queries until `gate` opens.
pub fn routes(node_handle: Arc<NodeHandle>, gate: QueryGate) -> Routes {
    let flight = FlightServiceServer::new(FlightSqlServer::new(node_handle.clone(), gate.clone()))
        .max_decoding_message_size(GRPC_MESSAGE_BYTES_MAX)
        .max_encoding_message_size(GRPC_MESSAGE_BYTES_MAX);
    let flight = Authenticated::new(flight, node_handle.clone());
    Routes::new(QueryService { node_handle, gate }).add_service(flight)
}
