//! `POST /v1/rpc/SERVICE/METHOD`: the gRPC API as gRPC-Web. The server supplies the services as an [`RpcRunner`].
//!
//! The login rules of SQL apply. Otherwise this route would let an anonymous client reset a user's password.

use std::sync::Arc;

use axum::{
    Extension,
    body::Body,
    extract::{Request, State},
    http::{HeaderValue, header::CONTENT_TYPE},
    response::Response,
};
use futures::future::BoxFuture;
use galoo_node::access::{Client, Origin};
use tonic::{Code, Status};

use crate::{
    Context,
    access::{Caller, authenticate},
    body,
    error::ApiError,
    openapi::Routes,
    sql::log_in,
};

/// Runs the gRPC-Web call of an authenticated client. The request's path is `/SERVICE/METHOD`.
pub type RpcRunner =
    Arc<dyn Fn(Client, Origin, Request) -> BoxFuture<'static, Response<tonic::body::Body>> + Send + Sync>;

const MEDIA_TYPE: &str = "application/grpc-web+proto";

pub(crate) fn routes(runner: RpcRunner) -> Routes {
    let routes = Routes::tagged("Console").post("/v1/rpc/{service}/{method}", call, |route| {
        route
            .named("callGrpcWeb", "Call a gRPC method with gRPC-Web")
            .about("The binary form, `application/grpc-web+proto`, is also accepted.")
            .accepts_text("application/grpc-web-text", "AAAAAAA=")
            .returns_text(200, MEDIA_TYPE, "The call's messages and its gRPC status, which may be a failure.")
    });
    routes.map(|router| router.layer(Extension(runner)))
}

async fn admit(context: &Context, caller: &Caller) -> Result<Client, ApiError> {
    let client = authenticate(context, &caller.headers, caller.origin).await?;
    log_in(context.service.node()?, &client, &caller.headers).map(|_| client)
}

/// Converts a refusal to a gRPC status, because gRPC-Web clients do not read the body of an HTTP error.
fn refusal(error: ApiError) -> Response {
    let code = match error.status.as_u16() {
        401 => Code::Unauthenticated,
        403 => Code::PermissionDenied,
        429 => Code::ResourceExhausted,
        500.. => Code::Unavailable,
        _ => Code::InvalidArgument,
    };
    let mut response: Response = Status::new(code, error.message).into_http();
    response.headers_mut().insert(CONTENT_TYPE, HeaderValue::from_static(MEDIA_TYPE));
    response
}

async fn call(
    State(context): State<Context>,
    Extension(runner): Extension<RpcRunner>,
    caller: Caller,
    mut request: Request,
) -> Result<Response, ApiError> {
    let is_web =
        caller.headers.get(CONTENT_TYPE).is_some_and(|value| value.as_bytes().starts_with(b"application/grpc-web"));
    let path = request.uri().path().strip_prefix("/v1/rpc").and_then(|path| path.parse().ok());
    let error = match (admit(&context, &caller).await, path.filter(|_| is_web)) {
        (Ok(client), Some(path)) => {
            *request.uri_mut() = path;
            return Ok(runner(client, caller.origin, request).await.map(Body::new));
        }
        (Ok(_), None) => ApiError::unsupported_media(format!("this route needs Content-Type: {MEDIA_TYPE}")),
        (Err(error), _) => error,
    };
    body::discard(request.into_body().into_data_stream()).await;
    if is_web { Ok(refusal(error)) } else { Err(error) }
}
