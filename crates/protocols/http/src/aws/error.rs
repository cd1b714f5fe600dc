//! Responses in the pipeline's form. An error is `{"error": CODE, "error_detail": MESSAGE}`.

use std::fmt::Display;

use axum::{
    Extension,
    http::{HeaderValue, StatusCode, header},
    response::{IntoResponse, Response},
};
use galoo_node::NodeError;
use serde_json::{Value, json};

use super::guard::Affected;
use crate::error::ApiError;

/// Maximum characters of a message. A parser's message may quote any amount of input.
const DETAIL_CHARS_MAX: usize = 500;

/// A JSON response with status 200.
pub(super) struct Reply(pub(super) Value);

impl IntoResponse for Reply {
    fn into_response(self) -> Response {
        ([(header::CONTENT_TYPE, "application/json")], Extension(Affected::of(&self.0)), self.0.to_string())
            .into_response()
    }
}

/// A failed request.
#[derive(Clone, Debug)]
pub(super) struct AwsError {
    status: StatusCode,
    code: &'static str,
    detail: String,
    /// The delay that a response with status 429 states.
    retry_after_seconds: u64,
}

impl AwsError {
    pub(super) fn new(status: StatusCode, detail: impl Display) -> Self {
        let code = match status.as_u16() {
            401 | 403 => "AccessDenied",
            404 => "NotFoundException",
            429 => "ProvisionedThroughputExceededException",
            500.. => "InternalFailure",
            _ => "BadRequest",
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
        Self { code: "InvalidParameterException", ..Self::new(StatusCode::BAD_REQUEST, detail) }
    }

    /// Returns the value of `error`, which is also the `ErrorCode` of a single event.
    pub(super) fn code(&self) -> &'static str {
        self.code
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
        let body = Reply(json!({"error": self.code, "error_detail": self.detail}));
        let mut response = (self.status, body).into_response();
        if self.status == StatusCode::TOO_MANY_REQUESTS {
            response.headers_mut().insert(header::RETRY_AFTER, HeaderValue::from(self.retry_after_seconds));
        }
        response
    }
}
