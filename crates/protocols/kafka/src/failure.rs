//! Kafka's error codes for the errors of a node and of record batches.

use galoo_node::{ErrorKind, NodeError};
use kafka_protocol::{ResponseError, protocol::StrBytes};

/// Messages are cut to this size, because some quote the client's input.
const MESSAGE_BYTES_MAX: usize = 400;

/// The error of one topic, partition or resource of a request.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Failure {
    pub(crate) code: ResponseError,
    /// Reaches the client only in those responses that have a field for it.
    pub(crate) message: Option<StrBytes>,
}

impl Failure {
    pub(crate) fn new(code: ResponseError, message: impl Into<String>) -> Self {
        let message = message.into();
        let message = message[..message.floor_char_boundary(MESSAGE_BYTES_MAX)].to_owned();
        Self { code, message: Some(message.into()) }
    }

    /// Returns the retriable error of a partition that cannot be served now, although any node may serve it.
    pub(crate) fn unavailable(message: impl Into<String>) -> Self {
        Self::new(ResponseError::NotLeaderOrFollower, message)
    }

    /// Converts the error of a change to a topic. Admin clients retry the same codes as for Kafka's controller.
    pub(crate) fn of_admin(error: NodeError) -> Self {
        match Self::from(error) {
            Self { code: ResponseError::NotLeaderOrFollower | ResponseError::NotEnoughReplicas, message } => {
                Self { code: ResponseError::NotController, message }
            }
            other => other,
        }
    }
}

/// Returns the error code and the error message of a result.
pub(crate) fn code_and_message<T>(result: Result<T, Failure>) -> (i16, Option<StrBytes>) {
    result.err().map_or((0, None), |failure| (failure.code.code(), failure.message))
}

impl From<ResponseError> for Failure {
    fn from(code: ResponseError) -> Self {
        Self { code, message: None }
    }
}

impl From<NodeError> for Failure {
    fn from(error: NodeError) -> Self {
        let code = match error.kind() {
            ErrorKind::InvalidArgument => ResponseError::InvalidRequest,
            ErrorKind::Unauthenticated | ErrorKind::PermissionDenied => ResponseError::TopicAuthorizationFailed,
            ErrorKind::NotFound => ResponseError::UnknownTopicOrPartition,
            ErrorKind::AlreadyExists => ResponseError::TopicAlreadyExists,
            _ if matches!(error, NodeError::NotLocal { .. }) => ResponseError::NotLeaderOrFollower,
            ErrorKind::FailedPrecondition => ResponseError::PolicyViolation,
            // Every producer retries this code, and knows that nothing was written.
            ErrorKind::ResourceExhausted { .. } => ResponseError::NotEnoughReplicas,
            ErrorKind::Unavailable | ErrorKind::Aborted | ErrorKind::OutOfRange => ResponseError::NotLeaderOrFollower,
            ErrorKind::OutcomeUnknown => ResponseError::RequestTimedOut,
            ErrorKind::DataLoss => ResponseError::KafkaStorageError,
            ErrorKind::Internal => ResponseError::UnknownServerError,
        };
        Self::new(code, error.to_string())
    }
}

impl From<galoo_records::Error> for Failure {
    fn from(error: galoo_records::Error) -> Self {
        use galoo_records::Error;
        let code = match error {
            Error::Corrupt(_) => ResponseError::CorruptMessage,
            Error::Invalid(_) | Error::Magic(_) => ResponseError::InvalidRecord,
            Error::Codec(_) => ResponseError::UnsupportedCompressionType,
            Error::TooLarge => ResponseError::MessageTooLarge,
        };
        Self::new(code, error.to_string())
    }
}

#[cfg(test)]
mod tests {
    use galoo_proto::ShardId;

    use super::*;

    #[test]
    fn an_unknown_outcome_differs_from_a_definite_failure() {
        let unknown = || NodeError::OutcomeUnknown { shard: ShardId(1) };
        assert_eq!(Failure::from(unknown()).code, ResponseError::RequestTimedOut);
        assert_eq!(Failure::of_admin(unknown()).code, ResponseError::RequestTimedOut);
        assert_eq!(Failure::from(NodeError::Stopping).code, ResponseError::NotLeaderOrFollower);
        assert_eq!(Failure::of_admin(NodeError::Stopping).code, ResponseError::NotController);
    }

    #[test]
    fn a_message_fits_its_field() {
        assert_eq!(Failure::unavailable("€".repeat(20_000)).message.unwrap().len(), 399);
    }
}
