//! Responses in the pipeline's form. An error is `{"error": CODE, "error_detail": MESSAGE}`.

use std::fmt::Display;

use axum::{
    http::{HeaderValue, StatusCode, header},
    response::{IntoResponse, Response},
};
use galoo_node::NodeError;
use schemars::{JsonSchema, SchemaGenerator};
use serde::Serialize;
use serde_json::{Value, json};

use crate::{
    error::{ApiError, ErrorResponse},
    json::Json,
    openapi::error_response,
};

/// Maximum characters of a message. A parser's message may quote any amount of input.
const DETAIL_CHARS_MAX: usize = 500;

#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, JsonSchema)]
#[schemars(inline)]
pub(super) enum AwsCode {
    BadRequest,
    InvalidParameterException,
    AccessDenied,
    NotFoundException,
    ProvisionedThroughputExceededException,
    InternalFailure,
}

/// A failed request.
#[derive(Clone, Debug, Serialize, JsonSchema)]
pub(super) struct AwsError {
    #[serde(skip)]
    status: StatusCode,
    #[serde(rename = "error")]
    pub(super) code: AwsCode,
    #[serde(rename = "error_detail")]
    detail: String,
    /// The delay that a response with status 429 states.
    #[serde(skip)]
    retry_after_seconds: u64,
}

pub(crate) fn error_response_name(status: u16) -> &'static str {
    match status {
        400 => "AwsBadRequest",
        429 => "AwsThrottled",
        503 => "AwsUnavailable",
        _ => "AwsFailure",
    }
}

/// Returns the error responses of the OpenAPI document, by name.
pub(crate) fn error_responses(generator: &mut SchemaGenerator) -> impl Iterator<Item = (String, Value)> + use<> {
    let own = generator.subschema_for::<AwsError>().to_value();
    let either = json!({"title": "AwsUnavailableResponse", "oneOf": [own, generator.subschema_for::<ErrorResponse>()]});
    let mut responses = [
        (400, "The request is invalid. A path that is not UTF-8 gives plain text.", &own),
        (429, "The node is overloaded, or a limit is reached.", &own),
        (500, "The request failed. The status has the same meaning as on the `/v1` routes.", &own),
        (503, "Retry. At the connection limit, the body has the form of the `/v1` routes.", &either),
    ]
    .map(|(status, meaning, schema)| (error_response_name(status).to_owned(), error_response(status, meaning, schema)));
    responses[0].1["content"]["text/plain"] = json!({"schema": {"type": "string"}});
    responses.into_iter()
}

impl AwsError {
    pub(super) fn new(status: StatusCode, detail: impl Display) -> Self {
        let code = match status.as_u16() {
            401 | 403 => AwsCode::AccessDenied,
            404 => AwsCode::NotFoundException,
            429 => AwsCode::ProvisionedThroughputExceededException,
            500.. => AwsCode::InternalFailure,
            _ => AwsCode::BadRequest,
        };
        Self {
            status,
            code,
            detail: detail.to_string().chars().take(DETAIL_CHARS_MAX).collect(),
            retry_after_seconds: 1,
        }
    }

    /// Reports an invalid field of a management request.
    pub(super) fn invalid_parameter(detail: impl Display) -> Self {
        Self { code: AwsCode::InvalidParameterException, ..Self::new(StatusCode::BAD_REQUEST, detail) }
    }
}

impl From<ApiError> for AwsError {
    fn from(error: ApiError) -> Self {
        let retry_after_seconds = error.retry_after_ms.map_or(1, |ms| ms.div_ceil(1_000));
        Self { retry_after_seconds, ..Self::new(error.status, &error.message) }
    }
}

impl From<NodeError> for AwsError {
    fn from(error: NodeError) -> Self {
        ApiError::from(error).into()
    }
}

impl From<tonic::Status> for AwsError {
    fn from(status: tonic::Status) -> Self {
        ApiError::from(status).into()
    }
}

impl IntoResponse for AwsError {
    fn into_response(self) -> Response {
        let mut response = (self.status, Json(&self)).into_response();
        if self.status == StatusCode::TOO_MANY_REQUESTS {
            response.headers_mut().insert(header::RETRY_AFTER, HeaderValue::from(self.retry_after_seconds));
        }
        response
    }
}
