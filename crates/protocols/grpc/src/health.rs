//! The standard gRPC health service, which reports [`NodeHandle::readiness`].

use std::{pin::Pin, sync::Arc, time::Duration};

use futures::Stream;
use galoo_node::NodeHandle;
use tonic::{Request, Response, Status};
use tonic_health::pb::{
    HealthCheckRequest, HealthCheckResponse, health_check_response::ServingStatus, health_server::Health,
};

/// Interval between the checks of a `Watch` call.
const WATCH_INTERVAL: Duration = Duration::from_millis(500);

pub(super) struct HealthService(pub(super) Arc<NodeHandle>);

/// The question that a service name stands for.
#[derive(Clone, Copy)]
enum Probe {
    /// Whether the process responds, like `/healthz`.
    Liveness,
    /// Whether the node should receive traffic, like `/readyz`.
    Readiness,
}

impl Probe {
    fn of(request: &HealthCheckRequest) -> Result<Self, Status> {
        match request.service.as_str() {
            "" | "galoo.data.v1.Data" | "galoo.admin.v1.Admin" | "galoo.pipes.v1.Pipes" => Ok(Self::Readiness),
            "liveness" => Ok(Self::Liveness),
            _ => Err(Status::not_found("service not registered")),
        }
    }

    async fn run(self, node_handle: &NodeHandle) -> ServingStatus {
        let is_serving = match self {
            Self::Liveness => true,
            Self::Readiness => galoo_node::is_ready(&node_handle.readiness().await),
        };
        if is_serving { ServingStatus::Serving } else { ServingStatus::NotServing }
    }
}

fn response(status: ServingStatus) -> HealthCheckResponse {
    HealthCheckResponse { status: status.into() }
}

/// Waits for a status other than `last`. Returns `None` once the node is stopping and its final status has been sent.
async fn next_status(node_handle: &NodeHandle, probe: Probe, last: Option<ServingStatus>) -> Option<ServingStatus> {
    let mut stopping = node_handle.stopping();
    loop {
        let is_stopping = *stopping.borrow_and_update() || stopping.has_changed().is_err();
        let status = probe.run(node_handle).await;
        if Some(status) != last {
            return Some(status);
        }
        if is_stopping {
            return None;
        }
        let _ = tokio::time::timeout(WATCH_INTERVAL, stopping.changed()).await;
    }
}

#[tonic::async_trait]
impl Health for HealthService {
    async fn check(&self, request: Request<HealthCheckRequest>) -> Result<Response<HealthCheckResponse>, Status> {
        let probe = Probe::of(request.get_ref())?;
        Ok(Response::new(response(probe.run(&self.0).await)))
    }

    type WatchStream = Pin<Box<dyn Stream<Item = Result<HealthCheckResponse, Status>> + Send>>;

    async fn watch(&self, request: Request<HealthCheckRequest>) -> Result<Response<Self::WatchStream>, Status> {
        let (probe, node_handle) = (Probe::of(request.get_ref())?, self.0.clone());
        let changes = futures::stream::unfold(None, move |last: Option<ServingStatus>| {
            let node_handle = node_handle.clone();
            async move {
                let status = next_status(&node_handle, probe, last).await?;
                Some((Ok::<_, Status>(response(status)), Some(status)))
            }
        });
        Ok(Response::new(Box::pin(changes)))
    }
}
