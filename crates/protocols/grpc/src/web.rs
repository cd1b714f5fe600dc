//! The public services as gRPC-Web, which the HTTP server offers to browsers.

use galoo_node::access::{Client, Origin};
use tonic::{
    Status,
    body::Body,
    codegen::http::{Request, Response},
    service::AxumBody,
};
use tonic_web::GrpcWebLayer;
use tower::{Layer, ServiceExt, service_fn};

use crate::{Services, blames_caller, gate};

impl Services {
    /// Runs a gRPC-Web call for a client that the HTTP server has authenticated. The rules of gRPC apply to it.
    pub async fn call_web(self, client: Client, origin: Origin, mut request: Request<AxumBody>) -> Response<Body> {
        request.extensions_mut().insert(client);
        let call = service_fn(move |request: Request<Body>| {
            let services = self.0.clone();
            async move {
                if !gate::is_for_clients(request.uri().path()) {
                    return Ok(Status::unimplemented("this service is available only on the gRPC port").into_http());
                }
                services.run(origin, None, request).await.map(blames_caller)
            }
        });
        let Ok(response) = GrpcWebLayer::new().layer(call).oneshot(request).await;
        response
    }
}
