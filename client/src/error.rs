//! The client's errors, organised by what the caller should do next.

use galoo_proto::command::Rejection;
use tonic::{Code, Status};

/// The result type of this crate.
pub type Result<T, E = Error> = std::result::Result<T, E>;

/// The reason that a request failed.
#[derive(Clone, Debug, thiserror::Error)]
pub enum Error {
    /// The connection to a node failed. The request was not sent.
    #[error("cannot connect to {addr}: {reason}")]
    Unreachable {
        /// The node's address.
        addr: String,
        /// The underlying connection error.
        reason: String,
    },
    /// The request failed with a gRPC status.
    #[error("{message}")]
    Status {
        /// The gRPC status code.
        code: Code,
        /// The status message.
        message: String,
    },
    /// One shard's part of a batch was not stored and can be retried.
    #[error("{message}")]
    PartRetry {
        /// The shard that the part belongs to.
        shard: u64,
        /// The cause, including the shard's name.
        message: String,
    },
    /// One shard's part of a batch may or may not be stored. Retry with the same batch number, or read to find out.
    #[error("{message}")]
    OutcomeUnknown {
        /// The shard that the part belongs to.
        shard: u64,
        /// The cause, including the shard's name.
        message: String,
    },
    /// One shard's part of a batch was rejected. Retrying does not help.
    #[error("s{shard}: {message}")]
    Rejected {
        /// The shard that rejected the part.
        shard: u64,
        /// A description of the rejection.
        message: String,
        /// The machine-readable reason.
        rejection: Box<Rejection>,
    },
    /// The node's response lacks a required field or has the wrong type.
    #[error("malformed response: {0}")]
    Malformed(&'static str),
    /// The stream closed after the request was sent, so its outcome is unknown.
    #[error("the connection closed before the response arrived; the outcome is unknown")]
    StreamEnded,
}

impl Error {
    /// Returns whether a retry may succeed. The caller must still ensure that the request is idempotent.
    pub fn is_retryable(&self) -> bool {
        match self {
            // The HTTP/2 library reports a connection that fails during a call as Cancelled or Internal.
            Self::Status { code, .. } => {
                matches!(
                    code,
                    Code::Cancelled
                        | Code::Internal
                        | Code::Unavailable
                        | Code::ResourceExhausted
                        | Code::DeadlineExceeded
                        | Code::Unknown
                        | Code::Aborted
                )
            }
            Self::Unreachable { .. } | Self::PartRetry { .. } | Self::OutcomeUnknown { .. } | Self::StreamEnded => true,
            Self::Rejected { .. } | Self::Malformed(_) => false,
        }
    }
}

impl Error {
    /// Returns whether the request definitely had no effect.
    ///
    /// Nodes return `UNAVAILABLE` and `RESOURCE_EXHAUSTED` only in that case, and the HTTP/2 library returns them only
    /// for a request that was never sent.
    pub fn is_surely_not_done(&self) -> bool {
        match self {
            Self::Status { code, .. } => matches!(code, Code::Unavailable | Code::ResourceExhausted),
            Self::Unreachable { .. } => true,
            _ => false,
        }
    }

    /// Returns whether a write that failed with this error may have taken effect, wholly or in part, without a
    /// rejection that says so.
    pub(crate) fn is_uncertain(&self) -> bool {
        match self {
            Self::Status {
                code:
                    Code::InvalidArgument
                    | Code::OutOfRange
                    | Code::NotFound
                    | Code::AlreadyExists
                    | Code::FailedPrecondition
                    | Code::PermissionDenied
                    | Code::Unauthenticated
                    | Code::Unimplemented,
                ..
            }
            | Self::Rejected { .. } => false,
            _ => !self.is_surely_not_done(),
        }
    }

    /// Returns whether the error suggests a problem with the node or the connection, so another node should be tried.
    pub(crate) fn is_of_connection(&self) -> bool {
        match self {
            Self::Status { code, .. } => {
                matches!(code, Code::Unavailable | Code::Cancelled | Code::Internal | Code::DeadlineExceeded)
            }
            Self::Unreachable { .. } | Self::StreamEnded => true,
            _ => false,
        }
    }
}

impl From<Status> for Error {
    fn from(status: Status) -> Self {
        Self::Status { code: status.code(), message: status.message().to_owned() }
    }
}
