//! The error response of the Kinesis API: `{"__type": NAME, "message": MESSAGE}`. SDKs retry by the name.

use std::fmt::Display;

use axum::{
    http::StatusCode,
    response::{IntoResponse, Response},
};
use galoo_node::{ErrorKind, NodeError};
use serde_json::json;

use super::MEDIA_TYPE;
use crate::error::ApiError;

/// Maximum characters of a message, which may quote any amount of input.
const MESSAGE_CHARS_MAX: usize = 500;
/// The header that repeats an error's name.
const ERROR_TYPE: &str = "x-amzn-errortype";

/// The kind of an error.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Code {
    /// The body is not the JSON of a call.
    Serialization,
    /// A field violates a constraint of the service model.
    Validation,
    /// The fields contradict each other or the stream.
    InvalidArgument,
    UnknownOperation,
    ResourceNotFound,
    ResourceInUse,
    LimitExceeded,
    ThroughputExceeded,
    DryRun,
    UnrecognizedClient,
    IncompleteSignature,
    InvalidSignature,
    AccessDenied,
    /// The call had no effect, and may succeed later.
    Unavailable,
    /// The call may have had an effect.
    InternalFailure,
}

impl Code {
    /// Returns an error of this kind.
    pub(super) fn because(self, message: impl Display) -> KinesisError {
        KinesisError { code: self, message: message.to_string().chars().take(MESSAGE_CHARS_MAX).collect() }
    }

    /// Returns the name that clients see.
    pub(super) fn name(self) -> &'static str {
        match self {
            Self::Serialization => "SerializationException",
            Self::Validation => "ValidationException",
            Self::InvalidArgument => "InvalidArgumentException",
            Self::UnknownOperation => "UnknownOperationException",
            Self::ResourceNotFound => "ResourceNotFoundException",
            Self::ResourceInUse => "ResourceInUseException",
            Self::LimitExceeded => "LimitExceededException",
            Self::ThroughputExceeded => "ProvisionedThroughputExceededException",
            Self::DryRun => "DryRunOperationException",
            Self::UnrecognizedClient => "UnrecognizedClientException",
            Self::IncompleteSignature => "IncompleteSignatureException",
            Self::InvalidSignature => "InvalidSignatureException",
            Self::AccessDenied => "AccessDeniedException",
            Self::Unavailable => "ServiceUnavailable",
            Self::InternalFailure => "InternalFailureException",
        }
    }

    fn status(self) -> StatusCode {
        match self {
            Self::UnrecognizedClient => StatusCode::UNAUTHORIZED,
            Self::InvalidSignature | Self::AccessDenied => StatusCode::FORBIDDEN,
            Self::Unavailable => StatusCode::SERVICE_UNAVAILABLE,
            Self::InternalFailure => StatusCode::INTERNAL_SERVER_ERROR,
            // Some SDKs recognize throttling only with this status.
            _ => StatusCode::BAD_REQUEST,
        }
    }
}

/// A failed call, or a failed record of `PutRecords`.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct KinesisError {
    pub(super) code: Code,
    pub(super) message: String,
}

impl From<NodeError> for KinesisError {
    fn from(error: NodeError) -> Self {
        let code = match error.kind() {
            ErrorKind::InvalidArgument | ErrorKind::FailedPrecondition | ErrorKind::OutOfRange => Code::InvalidArgument,
            ErrorKind::Unauthenticated => Code::UnrecognizedClient,
            ErrorKind::PermissionDenied => Code::AccessDenied,
            ErrorKind::NotFound => Code::ResourceNotFound,
            ErrorKind::AlreadyExists => Code::ResourceInUse,
            ErrorKind::ResourceExhausted { .. } => Code::ThroughputExceeded,
            ErrorKind::Unavailable | ErrorKind::Aborted => Code::Unavailable,
            ErrorKind::OutcomeUnknown | ErrorKind::DataLoss | ErrorKind::Internal => Code::InternalFailure,
        };
        code.because(error)
    }
}

impl From<ApiError> for KinesisError {
    fn from(error: ApiError) -> Self {
        let code = match error.status.as_u16() {
            401 => Code::UnrecognizedClient,
            403 => Code::AccessDenied,
            413 => Code::InvalidArgument,
            429 => Code::ThroughputExceeded,
            503 => Code::Unavailable,
            500.. => Code::InternalFailure,
            _ => Code::Serialization,
        };
        code.because(error.message)
    }
}

impl IntoResponse for KinesisError {
    fn into_response(self) -> Response {
        let name = self.code.name();
        let body = json!({"__type": name, "message": self.message}).to_string();
        (self.code.status(), [("content-type", MEDIA_TYPE), (ERROR_TYPE, name)], body).into_response()
    }
}

/// Refuses a call in CBOR, the default of the Java SDKs. The response is CBOR too, because they could not show JSON.
pub(super) fn cbor_refusal() -> Response {
    const MAP_OF_TWO: u8 = 0xa2;
    const TEXT_WITH_ONE_LENGTH_BYTE: u8 = 0x78;

    let name = Code::Serialization.name();
    let message = "Galoo supports only JSON, not CBOR; set AWS_CBOR_DISABLE=true for the AWS SDK for Java 1, or \
        CBOR_ENABLED=false for version 2";
    let mut body = vec![MAP_OF_TWO];
    for text in ["__type", name, "message", message] {
        body.extend([TEXT_WITH_ONE_LENGTH_BYTE, u8::try_from(text.len()).expect("the texts are short")]);
        body.extend_from_slice(text.as_bytes());
    }
    let headers = [("content-type", "application/x-amz-cbor-1.1"), (ERROR_TYPE, name)];
    (StatusCode::BAD_REQUEST, headers, body).into_response()
}
