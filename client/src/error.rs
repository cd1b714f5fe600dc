//! The client's errors, organised by what the caller should do next.

use std::{error::Error as _, iter, time::Duration};

use galoo_proto::{command::Rejection, data::CallError};
use tonic::{Code, ConnectError, Status};

use crate::address;

/// The metadata key of a status's retry delay, in milliseconds.
const RETRY_AFTER: &str = "galoo-retry-after-ms";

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
    /// Nodes return `UNAVAILABLE` and `RESOURCE_EXHAUSTED` only in that case. A connection's failure has one of these
    /// codes only if the connection was never established.
    pub fn is_surely_not_done(&self) -> bool {
        match self {
            Self::Status { code, .. } => matches!(code, Code::Unavailable | Code::ResourceExhausted),
            Self::Unreachable { .. } => true,
            _ => false,
        }
    }

    /// Returns whether the node refused the credentials (`UNAUTHENTICATED`) or found no sufficient role
    /// (`PERMISSION_DENIED`). The denied attempt had no effect, and a retry does not help.
    pub fn is_denied(&self) -> bool {
        matches!(self, Self::Status { code: Code::Unauthenticated | Code::PermissionDenied, .. })
    }

    /// Returns the time that the node asked the client to wait, for example because of a rate limit.
    pub fn retry_after(&self) -> Option<Duration> {
        let Self::Status { code: Code::ResourceExhausted, message } = self else { return None };
        let delay_ms: u32 = message.strip_suffix(" ms")?.rsplit_once("; retry in ")?.1.parse().ok()?;
        Some(Duration::from_millis(delay_ms.into()))
    }

    /// Creates a status error. The variant cannot gain a field, so the end of the message carries the retry delay.
    fn with_delay(code: Code, message: String, retry_after_ms: u32) -> Self {
        match (Self::Status { code, message }) {
            error if code != Code::ResourceExhausted || retry_after_ms == 0 || error.retry_after().is_some() => error,
            error => Self::Status { code, message: format!("{error}; retry in {retry_after_ms} ms") },
        }
    }

    /// Converts the error of one call in a stream.
    pub(crate) fn of_call(error: CallError) -> Self {
        Self::with_delay(Code::from_i32(error.code), error.message, error.retry_after_ms)
    }

    /// Returns whether a write that failed with this error may have taken effect, wholly or in part, without a
    /// rejection that says so.
    pub fn is_uncertain(&self) -> bool {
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

/// Returns the root cause of a status that reports the failure of an established connection.
fn connection_failure(status: &Status) -> Option<String> {
    let causes = || iter::successors(status.source(), |cause| (*cause).source());
    let was_sent = !causes().any(|cause| cause.is::<ConnectError>() || cause.is::<Status>());
    causes().last().filter(|_| was_sent).map(ToString::to_string)
}

impl From<Status> for Error {
    fn from(status: Status) -> Self {
        let cause = connection_failure(&status);
        // A node's message with another code may quote the user's input.
        let is_of_transport = matches!(status.code(), Code::Internal | Code::Unimplemented);
        let transport_message = cause.as_deref().or(is_of_transport.then(|| status.message()));
        let wrong_port = transport_message.is_some_and(address::is_other_protocol).then(|| {
            "the response is not gRPC; use the node's gRPC port (7400 by default), and TLS if the node is secure"
                .to_owned()
        });

        if let Some(cause) = cause {
            // The HTTP/2 library reports an unanswered ping as UNAVAILABLE, although the node may have the request.
            let code = match status.code() {
                Code::Unavailable | Code::ResourceExhausted => Code::DeadlineExceeded,
                code => code,
            };
            // The Postgres port may close the connection before its response is read, just as a stopping node does.
            let cause = wrong_port
                .unwrap_or_else(|| format!("{cause}; if this persists, check that you use the node's gRPC port"));
            return Self::Status { code, message: format!("the connection failed before the node responded: {cause}") };
        }
        let delay_ms = status.metadata().get(RETRY_AFTER).and_then(|value| value.to_str().ok()?.parse().ok());
        Self::with_delay(
            status.code(),
            wrong_port.unwrap_or_else(|| status.message().to_owned()),
            delay_ms.unwrap_or(0),
        )
    }
}

#[cfg(test)]
mod tests {
    use galoo_proto::admin::{CreateGameRequest, admin_client::AdminClient};
    use tokio::net::TcpListener;
    use tonic::transport::Endpoint;

    use super::*;

    #[tokio::test]
    async fn a_request_to_a_frozen_node_has_an_unknown_outcome_and_one_to_a_closed_port_does_not() {
        // The kernel accepts connections and their bytes for a listener that does nothing.
        let frozen = TcpListener::bind("127.0.0.1:0").await.expect("binds");
        let ping = Duration::from_millis(50);
        let endpoint = Endpoint::from_shared(format!("http://{}", frozen.local_addr().expect("bound")));
        let endpoint = endpoint.expect("an address").http2_keep_alive_interval(ping).keep_alive_timeout(ping);
        let fails = async || {
            let response = AdminClient::new(endpoint.connect_lazy()).create_game(CreateGameRequest::default()).await;
            Error::from(response.expect_err("no node responds"))
        };

        let error = fails().await;
        assert!(error.is_uncertain() && error.is_retryable() && error.is_of_connection(), "{error:?}");
        assert!(error.to_string().contains("timed out"), "{error}");
        drop(frozen);
        assert!(fails().await.is_surely_not_done());
    }

    #[test]
    fn the_retry_delay_survives_the_conversion_of_a_status() {
        for message in ["the disk is full", "the disk is full; retry in 250 ms"] {
            let mut status = Status::resource_exhausted(message);
            status.metadata_mut().insert(RETRY_AFTER, 250.into());
            let error = Error::from(status);
            assert_eq!(error.retry_after(), Some(Duration::from_millis(250)));
            assert_eq!(error.to_string(), "the disk is full; retry in 250 ms");
        }
        assert_eq!(Error::from(Status::resource_exhausted("busy")).retry_after(), None);
        assert_eq!(Error::from(Status::not_found("game; retry in 5 ms")).retry_after(), None);
    }
}
