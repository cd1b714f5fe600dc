//! The error response of the data API: `{"error":{"code":...,"message":...,"retryable":...}}`.

use axum::{
    extract::rejection::PathRejection,
    http::{HeaderValue, StatusCode, header},
    response::{IntoResponse, Response},
};
use galoo_node::NodeError;
use galoo_proto::{
    command::{Rejection, rejection::Reason},
    validate::Invalid,
};
use tonic::{Code, Status};

use crate::{json, value};

/// Messages are truncated to this length, because they may quote the request.
const MESSAGE_BYTES_MAX: usize = 2 << 10;
/// The gRPC metadata key in which a node states the delay before a retry.
const RETRY_AFTER_METADATA: &str = "galoo-retry-after-ms";
/// The delay before a retry if the node states none.
const RETRY_AFTER_MS_DEFAULT: u64 = 1_000;

/// A failed request, or a failed event of a batch.
#[derive(Clone, Debug)]
pub(crate) struct ApiError {
    pub(crate) status: StatusCode,
    pub(crate) message: String,
    code: &'static str,
    is_retryable: bool,
    pub(crate) retry_after_ms: Option<u64>,
    /// Further members of the error object, each with a leading comma.
    details: String,
}

impl ApiError {
    /// Creates an error, which is retryable if `status` is 429 or 503.
    pub(crate) fn new(status: StatusCode, code: &'static str, message: impl Into<String>) -> Self {
        let mut message: String = message.into();
        if message.len() > MESSAGE_BYTES_MAX {
            message = format!("{}…", &message[..message.floor_char_boundary(MESSAGE_BYTES_MAX)]);
        }
        let retry_after_ms = (status == StatusCode::TOO_MANY_REQUESTS).then_some(RETRY_AFTER_MS_DEFAULT);
        let is_retryable = retry_after_ms.is_some() || status == StatusCode::SERVICE_UNAVAILABLE;
        Self { status, message, code, is_retryable, retry_after_ms, details: String::new() }
    }

    pub(crate) fn invalid(message: impl Into<String>) -> Self {
        Self::new(StatusCode::BAD_REQUEST, "invalid_argument", message)
    }

    pub(crate) fn unauthenticated(message: impl Into<String>) -> Self {
        Self::new(StatusCode::UNAUTHORIZED, "unauthenticated", message)
    }

    pub(crate) fn denied(message: impl Into<String>) -> Self {
        Self::new(StatusCode::FORBIDDEN, "permission_denied", message)
    }

    pub(crate) fn not_found(message: impl Into<String>) -> Self {
        Self::new(StatusCode::NOT_FOUND, "not_found", message)
    }

    pub(crate) fn too_large(message: impl Into<String>) -> Self {
        Self::new(StatusCode::PAYLOAD_TOO_LARGE, "too_large", message)
    }

    pub(crate) fn unsupported_media(message: impl Into<String>) -> Self {
        Self::new(StatusCode::UNSUPPORTED_MEDIA_TYPE, "unsupported_media_type", message)
    }

    pub(crate) fn exhausted(message: impl Into<String>) -> Self {
        Self::new(StatusCode::TOO_MANY_REQUESTS, "resource_exhausted", message)
    }

    pub(crate) fn unavailable(message: impl Into<String>) -> Self {
        Self::new(StatusCode::SERVICE_UNAVAILABLE, "unavailable", message)
    }

    /// Converts the error of a read. A broken connection to another node makes it retryable, whatever its gRPC code.
    pub(crate) fn of_read(status: Status) -> Self {
        let is_transport = std::error::Error::source(&status).is_some()
            || matches!(status.code(), Code::Unknown | Code::Cancelled | Code::DeadlineExceeded);
        if is_transport { Self::unavailable(status.message()) } else { status.into() }
    }

    /// Converts the error of a write. An unknown outcome is retryable only with an idempotency key.
    pub(crate) fn of_write(error: NodeError, has_idempotency_key: bool) -> Self {
        let mut error = Self::from(error);
        error.is_retryable |= has_idempotency_key && error.status == StatusCode::GATEWAY_TIMEOUT;
        error
    }

    /// Adds a member to the error object. `json` is the member's value as JSON text.
    pub(crate) fn with(mut self, name: &str, json: &str) -> Self {
        self.details += &format!(r#","{name}":{json}"#);
        self
    }

    /// Prefixes the message with the part of the request that it is about, such as `mutations[2]`.
    pub(crate) fn at(self, list: &str, index: usize) -> Self {
        Self { message: format!("{list}[{index}]: {}", self.message), ..self }
    }

    /// Returns `"error":{...}`, which is a member of a response or of an event's result.
    pub(crate) fn member(&self) -> String {
        let Self { code, is_retryable, details, .. } = self;
        let message = json::string(&self.message);
        let delay = self.retry_after_ms.map(|ms| format!(r#","retry_after_ms":{ms}"#)).unwrap_or_default();
        format!(r#""error":{{"code":"{code}","message":{message},"retryable":{is_retryable}{delay}{details}}}"#)
    }
}

impl IntoResponse for ApiError {
    fn into_response(self) -> Response {
        let mut response = json::response(format!("{{{}}}", self.member()));
        *response.status_mut() = self.status;
        if let Some(ms) = self.retry_after_ms {
            response.headers_mut().insert(header::RETRY_AFTER, HeaderValue::from(ms.div_ceil(1_000)));
        }
        response
    }
}

impl From<Status> for ApiError {
    fn from(status: Status) -> Self {
        let (http, code) = match status.code() {
            Code::InvalidArgument => (StatusCode::BAD_REQUEST, "invalid_argument"),
            Code::OutOfRange => (StatusCode::BAD_REQUEST, "out_of_range"),
            // `Unimplemented` comes from a node of the previous release.
            Code::FailedPrecondition | Code::Unimplemented => (StatusCode::BAD_REQUEST, "failed_precondition"),
            Code::Unauthenticated => (StatusCode::UNAUTHORIZED, "unauthenticated"),
            Code::PermissionDenied => (StatusCode::FORBIDDEN, "permission_denied"),
            Code::NotFound => (StatusCode::NOT_FOUND, "not_found"),
            Code::AlreadyExists => (StatusCode::CONFLICT, "already_exists"),
            Code::ResourceExhausted => (StatusCode::TOO_MANY_REQUESTS, "resource_exhausted"),
            Code::Unavailable => (StatusCode::SERVICE_UNAVAILABLE, "unavailable"),
            Code::Aborted => (StatusCode::SERVICE_UNAVAILABLE, "aborted"),
            Code::Unknown | Code::Cancelled | Code::DeadlineExceeded => {
                (StatusCode::GATEWAY_TIMEOUT, "outcome_unknown")
            }
            Code::DataLoss => (StatusCode::INTERNAL_SERVER_ERROR, "data_loss"),
            Code::Internal | Code::Ok => (StatusCode::INTERNAL_SERVER_ERROR, "internal"),
        };
        let error = Self::new(http, code, status.message());
        let stated = status.metadata().get(RETRY_AFTER_METADATA).and_then(|ms| ms.to_str().ok()?.parse::<u64>().ok());
        Self { retry_after_ms: stated.or(error.retry_after_ms), ..error }
    }
}

impl From<NodeError> for ApiError {
    fn from(error: NodeError) -> Self {
        Status::from(error).into()
    }
}

impl From<Invalid> for ApiError {
    fn from(error: Invalid) -> Self {
        Self::invalid(error.to_string())
    }
}

impl From<PathRejection> for ApiError {
    fn from(rejection: PathRejection) -> Self {
        Self::invalid(rejection.body_text())
    }
}

impl From<serde_json::Error> for ApiError {
    fn from(error: serde_json::Error) -> Self {
        Self::invalid(format!("invalid JSON request: {error}"))
    }
}

impl From<Rejection> for ApiError {
    fn from(rejection: Rejection) -> Self {
        let reason = rejection.reason();
        let message = if rejection.detail.is_empty() { reason.as_str_name() } else { rejection.detail.as_str() };
        let code = match reason {
            Reason::PreconditionFailed => "precondition_failed",
            Reason::CellConflict => "cell_conflict",
            Reason::RowTooLarge => "row_too_large",
            Reason::InvariantViolated => "invariant_violated",
            Reason::UniqueViolated => "unique_violated",
            Reason::KeyConflict => {
                return Self::new(StatusCode::UNPROCESSABLE_ENTITY, "idempotency_key_conflict", message);
            }
            Reason::Reroute | Reason::OutOfOrder => return Self::unavailable(message),
            Reason::EventRejected => return Self::invalid(message),
            Reason::OutcomesFull => return Self::exhausted(message),
            // The other reasons concern producers and rollups, which no HTTP request has.
            _ => return Self::new(StatusCode::INTERNAL_SERVER_ERROR, "internal", message),
        };
        let has_index = matches!(reason, Reason::PreconditionFailed | Reason::CellConflict);
        let has_version = reason == Reason::PreconditionFailed || rejection.found_version != 0;
        let rule = if reason == Reason::UniqueViolated { "unique_index" } else { "invariant" };
        let details = [
            ("write", rejection.write.map(|write| write.to_string())),
            ("index", has_index.then(|| rejection.index.to_string())),
            ("found", rejection.found.as_ref().map(value::encode)),
            ("found_version", has_version.then(|| format!(r#""{}""#, rejection.found_version))),
            (rule, (!rejection.invariant.is_empty()).then(|| json::string(&rejection.invariant))),
            ("duplicate", Some(rejection.duplicate.to_string())),
        ];
        let present = details.into_iter().filter_map(|(name, text)| Some((name, text?)));
        present.fold(Self::new(StatusCode::CONFLICT, code, message), |error, (name, text)| error.with(name, &text))
    }
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use galoo_proto::ShardId;

    use super::*;

    #[test]
    fn an_unknown_outcome_is_retryable_only_with_a_key_or_for_a_read() {
        for has_key in [false, true] {
            let error = ApiError::of_write(NodeError::OutcomeUnknown { shard: ShardId(1) }, has_key);
            assert_eq!((error.status.as_u16(), error.is_retryable), (504, has_key));
        }
        let error = ApiError::of_read(Status::unknown("transport error"));
        assert_eq!((error.status.as_u16(), error.is_retryable), (503, true));
    }

    #[test]
    fn backpressure_states_its_delay() {
        let error = ApiError::from(NodeError::Busy { retry_after: Duration::from_millis(1_500) });
        assert!(error.member().ends_with(r#""retryable":true,"retry_after_ms":1500}"#), "{}", error.member());
        assert_eq!(error.into_response().headers()[header::RETRY_AFTER], "2");
    }
}
