//! The error of operations on backups.

use galoo_node::{ErrorKind, NodeError};
use tonic::Status;

/// The result of an operation on backups.
pub type Result<T, E = Error> = std::result::Result<T, E>;

/// The reason why an operation on backups failed.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum Error {
    /// The request cannot succeed as it is. The operator must change it.
    #[error("{0}")]
    Refused(String),
    /// Another backup is running. Retry after it has ended.
    #[error("{0}")]
    Running(String),
    /// The store or a node did not respond. Retry later.
    #[error("{0}")]
    Unavailable(String),
    /// A file of the repository is missing. Use another backup.
    #[error("{0} is missing")]
    Missing(String),
    /// A file of the repository is corrupt. Use another backup.
    #[error("{name} is damaged: {reason}")]
    Corrupt {
        /// The file's path within the repository.
        name: String,
        /// What is wrong with it.
        reason: String,
    },
}

impl Error {
    pub(crate) fn corrupt(name: &str, reason: impl ToString) -> Self {
        Self::Corrupt { name: name.to_owned(), reason: reason.to_string() }
    }

    /// Returns whether a file is missing or corrupt, so that a retry does not help.
    pub fn is_corruption(&self) -> bool {
        matches!(self, Self::Missing(_) | Self::Corrupt { .. })
    }
}

impl From<NodeError> for Error {
    fn from(error: NodeError) -> Self {
        match error.kind() {
            ErrorKind::InvalidArgument | ErrorKind::FailedPrecondition => Self::Refused(error.to_string()),
            _ => Self::Unavailable(error.to_string()),
        }
    }
}

impl From<tokio::task::JoinError> for Error {
    fn from(error: tokio::task::JoinError) -> Self {
        Self::Unavailable(format!("a task ended early: {error}"))
    }
}

impl From<Error> for Status {
    fn from(error: Error) -> Self {
        let message = error.to_string();
        match error {
            Error::Refused(_) => Self::failed_precondition(message),
            Error::Running(_) => Self::already_exists(message),
            Error::Unavailable(_) => Self::unavailable(message),
            Error::Missing(_) | Error::Corrupt { .. } => Self::data_loss(message),
        }
    }
}
