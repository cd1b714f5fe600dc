//! The error response of the data API: `{"error":{"code":...,"message":...,"retryable":...}}`.

use axum::{
    extract::rejection::PathRejection,
    http::{HeaderValue, StatusCode, header},
    response::{IntoResponse, Response},
};
use galoo_node::NodeError;
use galoo_proto::{
    command::{Rejection, rejection::Reason},
    meta::Document,
    validate::Invalid,
};
use schemars::{JsonSchema, SchemaGenerator};
use serde::Serialize;
use serde_json::{Map, Value, json};
use tonic::{Code, Status};

use crate::{
    json::Json,
    openapi::error_response,
    value::{Encoded, Version},
};

/// Messages are truncated to this length, because they may quote the request.
const MESSAGE_BYTES_MAX: usize = 2 << 10;
/// The gRPC metadata key in which a node states the delay before a retry.
const RETRY_AFTER_METADATA: &str = "galoo-retry-after-ms";
/// The delay before a retry if the node states none.
const RETRY_AFTER_MS_DEFAULT: u64 = 1_000;

#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, JsonSchema)]
#[serde(rename_all = "snake_case")]
#[schemars(inline)]
pub(crate) enum ErrorCode {
    InvalidArgument,
    OutOfRange,
    FailedPrecondition,
    SqlError,
    Unauthenticated,
    PermissionDenied,
    NotFound,
    MethodNotAllowed,
    PreconditionFailed,
    CellConflict,
    RowTooLarge,
    InvariantViolated,
    UniqueViolated,
    AlreadyExists,
    AliasRefused,
    TooLarge,
    UnsupportedMediaType,
    IdempotencyKeyConflict,
    ResourceExhausted,
    DataLoss,
    Internal,
    Unavailable,
    Aborted,
    OutcomeUnknown,
}

/// For each HTTP status: the name of its response in the OpenAPI document, its codes and its meaning.
#[rustfmt::skip]
const STATUSES: [(u16, &str, &[ErrorCode], &str); 13] = {
    use ErrorCode::*;
    [
        (400, "BadRequest", &[InvalidArgument, OutOfRange, FailedPrecondition, SqlError],
            "The request is invalid, or the cluster's state does not allow it."),
        (401, "Unauthenticated", &[Unauthenticated],
            "Credentials are required, or a node with certificates finds them wrong."),
        (403, "PermissionDenied", &[PermissionDenied],
            "The role is insufficient, a node without certificates finds the credentials wrong, or a request without a \
             key has a refused `Origin` or `Host`."),
        (404, "NotFound", &[NotFound], "The game or another named object does not exist."),
        (405, "MethodNotAllowed", &[MethodNotAllowed], "The path does not accept the method."),
        (409, "Conflict",
            &[PreconditionFailed, CellConflict, RowTooLarge, InvariantViolated, UniqueViolated, AlreadyExists,
                AliasRefused],
            "The write was rejected and changed nothing. Decide again, with a new idempotency key."),
        (413, "TooLarge", &[TooLarge], "The body exceeds 8 MiB, or an append exceeds 10,000 events or 4 MiB."),
        (415, "UnsupportedMediaType", &[UnsupportedMediaType],
            "The `Content-Type` or the `Content-Encoding` is not supported."),
        (422, "IdempotencyKeyConflict", &[IdempotencyKeyConflict], "The idempotency key was used for another request."),
        (429, "ResourceExhausted", &[ResourceExhausted],
            "The node is overloaded, a rate limit is exceeded, or too many logins have failed. Retry after \
             `retry_after_ms`."),
        (500, "Internal", &[DataLoss, Internal], "An internal error or corrupt data. See the node's log."),
        (503, "Unavailable", &[Unavailable, Aborted], "Nothing was written. Retry, possibly on another node."),
        (504, "OutcomeUnknown", &[OutcomeUnknown],
            "The write may have happened. Retry only if `retryable` is true, with the same idempotency key."),
    ]
};

/// Returns the error responses of the OpenAPI document, by name.
pub(crate) fn responses(generator: &mut SchemaGenerator) -> Map<String, Value> {
    let any = generator.subschema_for::<ErrorResponse>();
    let describe = |(status, name, codes, meaning): (u16, &str, &[ErrorCode], &str)| {
        let codes = json!({"properties": {"error": {"properties": {"code": {"enum": codes}}}}});
        let schema = json!({"title": format!("{name}Response"), "allOf": [any, codes]});
        (name.to_owned(), error_response(status, meaning, &schema))
    };
    STATUSES.into_iter().map(describe).collect()
}

pub(crate) fn response_name(status: u16) -> &'static str {
    STATUSES.iter().find(|row| row.0 == status).expect("the status is that of an error").1
}

#[derive(Serialize, JsonSchema)]
pub(crate) struct ErrorResponse {
    pub(crate) error: ApiError,
}

/// A failed request, or a failed event of a batch.
#[derive(Clone, Debug, Serialize, JsonSchema)]
#[schemars(rename = "Error")]
pub(crate) struct ApiError {
    #[serde(skip)]
    pub(crate) status: StatusCode,
    code: ErrorCode,
    pub(crate) message: String,
    /// Whether the same request may be sent again.
    #[serde(rename = "retryable")]
    is_retryable: bool,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(crate) retry_after_ms: Option<u64>,
    #[serde(flatten)]
    pub(crate) details: Box<Details>,
}

#[derive(Clone, Debug, Default, Serialize, JsonSchema)]
pub(crate) struct Details {
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(crate) sqlstate: Option<&'static str>,
    /// The index of the rejected write.
    #[serde(skip_serializing_if = "Option::is_none")]
    write: Option<u32>,
    /// The index of the precondition or mutation in that write.
    #[serde(skip_serializing_if = "Option::is_none")]
    index: Option<u32>,
    /// The cell's actual value, or the change of a conserved sum.
    #[serde(skip_serializing_if = "Option::is_none")]
    found: Option<Encoded>,
    #[serde(skip_serializing_if = "Option::is_none")]
    found_version: Option<Version>,
    /// The violated invariant.
    #[serde(skip_serializing_if = "Option::is_none")]
    invariant: Option<String>,
    /// The violated unique index.
    #[serde(skip_serializing_if = "Option::is_none")]
    unique_index: Option<String>,
    /// Whether the idempotency key was seen before.
    #[serde(skip_serializing_if = "Option::is_none")]
    duplicate: Option<bool>,
}

impl ApiError {
    /// Creates an error, which is retryable if its status is 429 or 503.
    pub(crate) fn new(code: ErrorCode, message: impl Into<String>) -> Self {
        let status = STATUSES.iter().find(|row| row.2.contains(&code)).and_then(|row| StatusCode::from_u16(row.0).ok());
        let status = status.expect("every code has a status");
        let mut message: String = message.into();
        if message.len() > MESSAGE_BYTES_MAX {
            message = format!("{}…", &message[..message.floor_char_boundary(MESSAGE_BYTES_MAX)]);
        }
        let retry_after_ms = (status == StatusCode::TOO_MANY_REQUESTS).then_some(RETRY_AFTER_MS_DEFAULT);
        let is_retryable = retry_after_ms.is_some() || status == StatusCode::SERVICE_UNAVAILABLE;
        Self { status, code, message, is_retryable, retry_after_ms, details: Box::default() }
    }

    pub(crate) fn invalid(message: impl Into<String>) -> Self {
        Self::new(ErrorCode::InvalidArgument, message)
    }

    pub(crate) fn unauthenticated(message: impl Into<String>) -> Self {
        Self::new(ErrorCode::Unauthenticated, message)
    }

    pub(crate) fn denied(message: impl Into<String>) -> Self {
        Self::new(ErrorCode::PermissionDenied, message)
    }

    pub(crate) fn not_found(message: impl Into<String>) -> Self {
        Self::new(ErrorCode::NotFound, message)
    }

    pub(crate) fn too_large(message: impl Into<String>) -> Self {
        Self::new(ErrorCode::TooLarge, message)
    }

    pub(crate) fn unsupported_media(message: impl Into<String>) -> Self {
        Self::new(ErrorCode::UnsupportedMediaType, message)
    }

    pub(crate) fn exhausted(message: impl Into<String>) -> Self {
        Self::new(ErrorCode::ResourceExhausted, message)
    }

    pub(crate) fn unavailable(message: impl Into<String>) -> Self {
        Self::new(ErrorCode::Unavailable, message)
    }

    /// Converts the error of a read. A broken connection to another node makes it retryable, whatever its gRPC code.
    pub(crate) fn of_read(status: Status) -> Self {
        let is_transport = std::error::Error::source(&status).is_some()
            || matches!(status.code(), Code::Unknown | Code::Cancelled | Code::DeadlineExceeded);
        if is_transport { Self::unavailable(status.message()) } else { status.into() }
    }

    /// Converts the error of a write. An unknown outcome is retryable only with an idempotency key.
    pub(crate) fn of_write(error: NodeError, has_idempotency_key: bool) -> Self {
        Self::from(error).retryable_if_unknown(has_idempotency_key)
    }

    fn retryable_if_unknown(mut self, is_idempotent: bool) -> Self {
        self.is_retryable |= is_idempotent && self.code == ErrorCode::OutcomeUnknown;
        self
    }

    /// Prefixes the message with the part of the request that it is about, such as `mutations[2]`.
    pub(crate) fn at(self, list: &str, index: usize) -> Self {
        Self { message: format!("{list}[{index}]: {}", self.message), ..self }
    }
}

impl IntoResponse for ApiError {
    fn into_response(self) -> Response {
        let (status, retry_after_ms) = (self.status, self.retry_after_ms);
        let mut response = (status, Json(ErrorResponse { error: self })).into_response();
        if let Some(ms) = retry_after_ms {
            response.headers_mut().insert(header::RETRY_AFTER, HeaderValue::from(ms.div_ceil(1_000)));
        }
        response
    }
}

impl From<galoo_operations::Error> for ApiError {
    fn from(error: galoo_operations::Error) -> Self {
        let galoo_operations::Error::DocumentChanged(found) = error else {
            // Repeating an operation of this API has no further effect.
            return Self::from(Status::from(error)).retryable_if_unknown(true);
        };
        let Some(found) = found else {
            return Self::new(ErrorCode::PreconditionFailed, "the document does not exist any more");
        };
        let Document { id, version, updated_by, .. } = *found;
        let message = format!("document {id:?} has the version {version}, which {updated_by} stored; read it again");
        let details = Box::new(Details { found_version: Some(Version(version)), ..Details::default() });
        Self { details, ..Self::new(ErrorCode::PreconditionFailed, message) }
    }
}

impl From<Status> for ApiError {
    fn from(status: Status) -> Self {
        let code = match status.code() {
            Code::InvalidArgument => ErrorCode::InvalidArgument,
            Code::OutOfRange => ErrorCode::OutOfRange,
            // `Unimplemented` comes from a node of the previous release.
            Code::FailedPrecondition | Code::Unimplemented => ErrorCode::FailedPrecondition,
            Code::Unauthenticated => ErrorCode::Unauthenticated,
            Code::PermissionDenied => ErrorCode::PermissionDenied,
            Code::NotFound => ErrorCode::NotFound,
            Code::AlreadyExists => ErrorCode::AlreadyExists,
            Code::ResourceExhausted => ErrorCode::ResourceExhausted,
            Code::Unavailable => ErrorCode::Unavailable,
            Code::Aborted => ErrorCode::Aborted,
            Code::Unknown | Code::Cancelled | Code::DeadlineExceeded => ErrorCode::OutcomeUnknown,
            Code::DataLoss => ErrorCode::DataLoss,
            Code::Internal | Code::Ok => ErrorCode::Internal,
        };
        let error = Self::new(code, status.message());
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
            Reason::PreconditionFailed => ErrorCode::PreconditionFailed,
            Reason::CellConflict => ErrorCode::CellConflict,
            Reason::RowTooLarge => ErrorCode::RowTooLarge,
            Reason::InvariantViolated => ErrorCode::InvariantViolated,
            Reason::UniqueViolated => ErrorCode::UniqueViolated,
            Reason::KeyConflict => {
                return Self::new(ErrorCode::IdempotencyKeyConflict, message);
            }
            Reason::Reroute | Reason::OutOfOrder => return Self::unavailable(message),
            Reason::EventRejected => return Self::invalid(message),
            Reason::OutcomesFull => return Self::exhausted(message),
            // The other reasons concern producers and rollups, which no HTTP request has.
            _ => return Self::new(ErrorCode::Internal, message),
        };
        let has_index = matches!(reason, Reason::PreconditionFailed | Reason::CellConflict);
        let has_version = reason == Reason::PreconditionFailed || rejection.found_version != 0;
        let rule = Some(rejection.invariant.clone()).filter(|name| !name.is_empty());
        let (unique_index, invariant) = if reason == Reason::UniqueViolated { (rule, None) } else { (None, rule) };
        let details = Details {
            sqlstate: None,
            write: rejection.write,
            index: has_index.then_some(rejection.index),
            found: rejection.found.as_ref().map(Encoded::of),
            found_version: has_version.then_some(Version(rejection.found_version)),
            invariant,
            unique_index,
            duplicate: Some(rejection.duplicate),
        };
        Self { details: Box::new(details), ..Self::new(code, message) }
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
        assert!(crate::json::line(&error).ends_with(r#""retryable":true,"retry_after_ms":1500}"#), "{error:?}");
        assert_eq!(error.into_response().headers()[header::RETRY_AFTER], "2");
    }
}
