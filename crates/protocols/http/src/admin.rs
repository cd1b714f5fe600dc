//! Passes the requests that manage a game to the table of operations, which authorizes, limits and audits them.

use axum::extract::{FromRequest, FromRequestParts, Path, Request};
use galoo_node::{access::Action, service::RequestContext};
use galoo_operations::{Call, Error, Operation, Rule};
use tonic::Status;

use crate::{
    Context,
    access::{Caller, authenticate_for, is_ndjson},
    body::{self, Body},
    error::ApiError,
    query::Query,
};

/// An authenticated request below `/v1/games/GAME`.
pub(crate) struct Admin {
    pub(crate) game: String,
    /// The second parameter of the path, or empty.
    pub(crate) name: String,
    /// The query parameters. Any that is left when the operation runs is an error.
    pub(crate) query: Query,
    call: Call,
    context: Context,
    request: Option<Request>,
}

impl FromRequest<Context> for Admin {
    type Rejection = ApiError;

    async fn from_request(request: Request, context: &Context) -> Result<Self, ApiError> {
        let caller = Caller::of(&request)?;
        let (mut parts, body) = request.into_parts();
        let admitted = async {
            let mut names = Path::<Vec<String>>::from_request_parts(&mut parts, context).await?.0.into_iter();
            let (game, name) = (names.next().unwrap_or_default(), names.next().unwrap_or_default());
            Ok((authenticate_for(context, &caller, &game).await?, game, name))
        };
        match admitted.await {
            Ok((client, game, name)) => {
                let call = Call { service: context.service.clone(), client, context: RequestContext::default() };
                let (query, request) = (Query::parse(parts.uri.query()), Some(Request::from_parts(parts, body)));
                Ok(Self { game, name, query, call, context: context.clone(), request })
            }
            Err(error) => {
                body::discard(body.into_data_stream()).await;
                Err(error)
            }
        }
    }
}

impl Admin {
    /// Reads the body, unless the client fails `rule`, which is that of the operation as far as the path determines it.
    pub(crate) async fn body(&mut self, rule: Rule) -> Result<Body, ApiError> {
        let request = self.request.take().expect("the body is read once");
        let authorized = self.call.authorize(&rule).await.map_err(ApiError::from);
        match authorized.and_then(|()| is_ndjson(request.headers(), Action::Define)) {
            Ok(_) => body::read(&self.context, request).await,
            Err(error) => {
                body::discard(request.into_body().into_data_stream()).await;
                Err(error)
            }
        }
    }

    pub(crate) async fn run<O: Operation>(self, request: O) -> Result<O::Response, Error> {
        self.query.finish().map_err(|error| Status::invalid_argument(error.message))?;
        self.call.run(request).await
    }
}
