//! The error of node operations, and its classification for the protocols.

use std::time::Duration;

use galoo_proto::{
    NodeId, ShardId,
    command::{Outcome, outcome},
    pipes::PipeKind,
    validate::Invalid,
};
use tonic::{Code, Status, metadata::MetadataValue};

use crate::{cluster::replication::DriverError, node::WAITING_BYTES_MAX, runtime::resources::capacity::CapacityError};

/// gRPC metadata key of the delay before a rejected call may be retried, in milliseconds.
const RETRY_AFTER: &str = "galoo-retry-after-ms";
/// Retry delay for a write that was rejected because the disk is full.
const DISK_RETRY_AFTER: Duration = Duration::from_secs(5);
/// Retry delay for a write that was rejected because of a write stall.
const ENGINE_RETRY_AFTER: Duration = Duration::from_secs(1);

/// The error of a node operation. [`NodeError::kind`] classifies it by the caller's next action.
#[derive(Debug, thiserror::Error)]
pub enum NodeError {
    /// The request is malformed or exceeds a limit.
    #[error(transparent)]
    Invalid(#[from] Invalid),
    /// The credentials are missing, wrong or revoked.
    #[error("authentication failed: {0}")]
    Unauthenticated(&'static str),
    /// The client lacks a grant, which the message names.
    #[error("permission denied: {0}")]
    PermissionDenied(String),
    /// A rate limit was exceeded. Nothing was written; retry after the delay.
    #[error("{cause}; retry in {} ms", .retry_after.as_millis())]
    RateLimited {
        /// The limit that was exceeded.
        cause: String,
        /// The delay before the next attempt.
        retry_after: Duration,
    },
    /// No object of this kind has the name. Create it, or name another one.
    #[error("{}", .0.missing(.1))]
    NotFound(ObjectKind, String),
    /// An object of this kind has the name already. Drop it, or use another name.
    #[error("{}", .0.existing(.1))]
    Exists(ObjectKind, String),
    /// The request cannot succeed as it is. Fix the request.
    #[error("{0}")]
    InvalidRequest(String),
    /// An object without an [`ObjectKind`] does not exist. Create it, or name another one.
    #[error("{0}")]
    ObjectMissing(String),
    /// An object without an [`ObjectKind`] already exists. Drop it, or use another name.
    #[error("{0}")]
    ObjectExists(String),
    /// The cluster's state does not allow the request. Change that state first, as the message describes.
    #[error("{0}")]
    InvalidState(String),
    /// This many of the events of a correction were replaced after they were chosen. Choose them again.
    #[error("could not serialize access: {0} of the events were updated concurrently; repeat the statement")]
    EventsReplaced(usize),
    /// An I/O operation failed, stored data is unreadable or an invariant is broken. The operator must investigate.
    #[error("{0}")]
    Internal(String),
    /// A task panicked. Its message is left out, because it may quote user data.
    #[error("a task failed internally; the node's log has the cause")]
    Panicked,
    /// The object cannot be dropped because a view depends on it.
    #[error("view {by:?} depends on {name:?}; drop that view first")]
    HasDependents {
        /// The table or view to drop.
        name: String,
        /// The dependent view.
        by: String,
    },
    /// The leaderboard exists with another definition than the declared one.
    #[error("leaderboard {name:?} already exists, and {difference}; drop it or declare another name")]
    LeaderboardDiffers {
        /// The leaderboard's name.
        name: String,
        /// A field that differs, with both values.
        difference: String,
    },
    /// The node is already running a full scan for another request. Retry after the delay.
    #[error("another full scan is in progress and a node runs one at a time; retry in {} ms", .retry_after.as_millis())]
    FullScanInProgress {
        /// The delay before the next attempt.
        retry_after: Duration,
    },
    /// Too many bytes are waiting to be committed on this node. Retry after the delay.
    #[error("more than {WAITING_BYTES_MAX} bytes are waiting to be committed; retry in {} ms", .retry_after.as_millis())]
    Busy {
        /// The delay before the next attempt.
        retry_after: Duration,
    },
    /// The leader's disk or memtables are full, or its engine is stalled. Retry later.
    #[error(transparent)]
    ResourceExhausted(#[from] CapacityError),
    /// The operation definitely failed. Retry, possibly on another node.
    #[error("{shard}: {reason}")]
    Unavailable {
        /// The unavailable shard.
        shard: ShardId,
        /// The cause.
        reason: DriverError,
    },
    /// The write may or may not have been committed.
    #[error("{shard}: the outcome is unknown")]
    OutcomeUnknown {
        /// The shard that the write was sent to.
        shard: ShardId,
    },
    /// A read needs a shard that has no replica on this node.
    #[error("{shard} has no replica on {here}")]
    NotLocal {
        /// The shard.
        shard: ShardId,
        /// This node.
        here: NodeId,
    },
    /// The storage layer failed.
    #[error(transparent)]
    Storage(#[from] galoo_storage::Error),
    /// The node is stopping.
    #[error("the node is stopping")]
    Stopping,
}

/// The kind of object that [`NodeError::NotFound`] and [`NodeError::Exists`] name.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[expect(missing_docs, reason = "the names are the documentation")]
pub enum ObjectKind {
    ApiKey,
    Family,
    Game,
    Index,
    Leaderboard,
    Pipe(PipeKind),
    Property,
    Rollup,
    /// A view, a rollup or one of its tiers, which share their names.
    Table,
    Topic,
    User,
    View,
}

impl ObjectKind {
    fn noun(self) -> &'static str {
        match self {
            Self::ApiKey => "API key",
            Self::Family => "family",
            Self::Game => "game",
            Self::Index => "index",
            Self::Leaderboard => "leaderboard",
            Self::Pipe(kind) => kind.noun(),
            Self::Property => "property",
            Self::Rollup => "rollup",
            Self::Table => "table",
            Self::Topic => "topic",
            Self::User => "user",
            Self::View => "view",
        }
    }

    fn missing(self, name: &str) -> String {
        match self {
            Self::ApiKey => format!("the game has no API key {name:?}"),
            Self::Family | Self::Property => format!("{} {name:?} is not declared", self.noun()),
            _ => format!("{} {name:?} does not exist", self.noun()),
        }
    }

    fn existing(self, name: &str) -> String {
        match self {
            Self::Index => format!("index {name:?} already exists with a different definition"),
            Self::Pipe(kind) => format!("a {} named {name:?} already exists", kind.noun()),
            Self::Table => format!(
                "{name:?} conflicts with the name of another view or rollup (each rollup tier is a table named after its \
                 bucket width)"
            ),
            _ => format!("{} {name:?} already exists", self.noun()),
        }
    }
}

/// The class of a [`NodeError`]: what the caller does next. Each protocol maps it to its own error codes.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ErrorKind {
    /// The request is malformed or exceeds a limit. Fix the request.
    InvalidArgument,
    /// The client must present valid credentials.
    Unauthenticated,
    /// The client needs another grant.
    PermissionDenied,
    /// The request names an object that does not exist.
    NotFound,
    /// The request creates an object that already exists.
    AlreadyExists,
    /// The state of the cluster does not allow the request.
    FailedPrecondition,
    /// The request reads beyond the retained history, or more than one response can hold.
    OutOfRange,
    /// The node has no capacity. Nothing was written; retry after the delay.
    ResourceExhausted {
        /// The delay before the next attempt.
        retry_after: Duration,
    },
    /// Nothing was written. Retry, possibly on another node.
    Unavailable,
    /// The read snapshot expired, or its events have changed. Restart the read.
    Aborted,
    /// The write may or may not have been committed. Retry only if it is idempotent.
    OutcomeUnknown,
    /// Stored data is corrupt or unreadable. Alert an operator.
    DataLoss,
    /// The request met a bug, and may have had an effect.
    Internal,
}

impl NodeError {
    /// Classifies the error.
    pub fn kind(&self) -> ErrorKind {
        use galoo_storage::Error as Storage;
        let exhausted = |retry_after| ErrorKind::ResourceExhausted { retry_after };
        match self {
            Self::Invalid(_) | Self::Storage(Storage::Cursor) => ErrorKind::InvalidArgument,
            Self::Unauthenticated(_) => ErrorKind::Unauthenticated,
            Self::PermissionDenied(_) => ErrorKind::PermissionDenied,
            Self::RateLimited { retry_after, .. } => exhausted(*retry_after),
            Self::NotFound(..) => ErrorKind::NotFound,
            Self::Exists(..) | Self::LeaderboardDiffers { .. } => ErrorKind::AlreadyExists,
            // Released clients expect `FAILED_PRECONDITION` for all four, although more specific codes exist.
            Self::InvalidRequest(_) | Self::ObjectMissing(_) | Self::ObjectExists(_) | Self::InvalidState(_) => {
                ErrorKind::FailedPrecondition
            }
            Self::HasDependents { .. } | Self::NotLocal { .. } => ErrorKind::FailedPrecondition,
            Self::ResourceExhausted(CapacityError::Disk(_)) => exhausted(DISK_RETRY_AFTER),
            Self::ResourceExhausted(CapacityError::Memtables(_) | CapacityError::Stalled(_)) => {
                exhausted(ENGINE_RETRY_AFTER)
            }
            Self::Busy { retry_after } | Self::FullScanInProgress { retry_after } => exhausted(*retry_after),
            Self::Unavailable { .. } | Self::Stopping | Self::Storage(Storage::Remote(_)) => ErrorKind::Unavailable,
            Self::OutcomeUnknown { .. } => ErrorKind::OutcomeUnknown,
            Self::Storage(Storage::HistoryExpired { .. } | Storage::TooManyCells { .. }) => ErrorKind::OutOfRange,
            Self::Storage(Storage::PropertyType(_) | Storage::Expression { .. }) => ErrorKind::FailedPrecondition,
            Self::Storage(Storage::LeaderboardNotReady(_)) => ErrorKind::Unavailable,
            Self::Storage(Storage::PeriodNotRetained { .. }) => ErrorKind::OutOfRange,
            Self::Storage(Storage::SnapshotTooOld { .. }) | Self::EventsReplaced(_) => ErrorKind::Aborted,
            // Not gRPC's `INTERNAL`, which clients treat as a broken connection and retry.
            Self::Storage(_) | Self::Internal(_) => ErrorKind::DataLoss,
            Self::Panicked => ErrorKind::Internal,
        }
    }

    /// Returns whether the error is transient: the operation had no effect and a retry may succeed.
    pub fn is_transient(&self) -> bool {
        matches!(self, Self::Unavailable { .. })
    }

    /// Returns whether this node should soon repeat an idempotent operation, which may have had an effect.
    pub fn is_retryable(&self) -> bool {
        let is_lasting = matches!(self, Self::Stopping | Self::ResourceExhausted(CapacityError::Disk(_)));
        !is_lasting
            && matches!(
                self.kind(),
                ErrorKind::ResourceExhausted { .. } | ErrorKind::Unavailable | ErrorKind::OutcomeUnknown
            )
    }
}

impl ErrorKind {
    /// Returns the gRPC status code.
    pub fn code(self) -> Code {
        match self {
            Self::InvalidArgument => Code::InvalidArgument,
            Self::Unauthenticated => Code::Unauthenticated,
            Self::PermissionDenied => Code::PermissionDenied,
            Self::NotFound => Code::NotFound,
            Self::AlreadyExists => Code::AlreadyExists,
            Self::FailedPrecondition => Code::FailedPrecondition,
            Self::OutOfRange => Code::OutOfRange,
            Self::ResourceExhausted { .. } => Code::ResourceExhausted,
            Self::Unavailable => Code::Unavailable,
            Self::Aborted => Code::Aborted,
            Self::OutcomeUnknown => Code::Unknown,
            Self::DataLoss => Code::DataLoss,
            Self::Internal => Code::Internal,
        }
    }
}

impl From<NodeError> for Status {
    fn from(error: NodeError) -> Self {
        let mut status = Self::new(error.kind().code(), error.to_string());
        if let ErrorKind::ResourceExhausted { retry_after } = error.kind() {
            let delay_ms = u64::try_from(retry_after.as_millis()).unwrap_or(u64::MAX);
            status.metadata_mut().insert(RETRY_AFTER, MetadataValue::from(delay_ms));
        }
        status
    }
}

/// Converts an unexpected outcome into an error, for commands that should never be rejected.
pub(crate) fn unexpected(shard: ShardId, outcome: &Outcome) -> NodeError {
    match &outcome.result {
        Some(outcome::Result::Rejected(rejection)) => NodeError::InvalidState(format!("{shard}: {}", rejection.detail)),
        _ => NodeError::OutcomeUnknown { shard },
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_an_internal_failure_is_reported_as_a_server_error() {
        let message = || "the reason".to_owned();
        for (error, code) in [
            (NodeError::InvalidRequest(message()), Code::FailedPrecondition),
            (NodeError::ObjectMissing(message()), Code::FailedPrecondition),
            (NodeError::ObjectExists(message()), Code::FailedPrecondition),
            (NodeError::InvalidState(message()), Code::FailedPrecondition),
            (NodeError::Internal(message()), Code::DataLoss),
        ] {
            let status = Status::from(error);
            assert_eq!((status.code(), status.message()), (code, "the reason"));
        }
    }
}
