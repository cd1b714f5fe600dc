//! Passes a call to its service.

use std::convert::Infallible;

use futures::future::BoxFuture;
use galoo_proto::data::data_server::DataServer;
use tonic::{
    body::Body,
    codegen::http::{Request, Response},
    service::Routes,
};
use tower::{Service, ServiceExt};

use crate::data::DataService;

/// The prefix of the paths of the data service's methods.
pub(super) const DATA_PREFIX: &str = "/galoo.data.v1.Data/";

/// All services of the gRPC port.
pub(super) struct Router {
    /// Nearly all calls are for this service. They bypass `others`, which clones and boxes several layers per call.
    data: DataServer<DataService>,
    others: Routes,
}

impl Router {
    pub(super) fn new(data: DataServer<DataService>, others: Routes) -> Self {
        Self { data, others: others.prepare() }
    }

    pub(super) fn call(&self, request: Request<Body>) -> BoxFuture<'static, Result<Response<Body>, Infallible>> {
        if request.uri().path().starts_with(DATA_PREFIX) {
            // A generated server is always ready.
            self.data.clone().call(request)
        } else {
            Box::pin(self.others.clone().oneshot(request))
        }
    }
}
