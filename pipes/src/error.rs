//! The error that ends one run of a pipe.

use galoo_node::NodeError;

/// Why a pipe stopped running. The runner starts it again from its checkpoint unless it was paused or dropped.
#[derive(Debug, thiserror::Error)]
pub(crate) enum PipeError {
    /// Another run has claimed the checkpoint, or the pipe was paused or dropped. Stop without reporting an error.
    #[error("the pipe was paused, dropped or taken over by another node")]
    Superseded,
    /// A node operation failed. Report it and restart after a backoff.
    #[error(transparent)]
    Node(#[from] NodeError),
    /// Any other failure. Report it and restart after a backoff.
    #[error("{0}")]
    Failed(String),
}

impl From<galoo_storage::Error> for PipeError {
    fn from(error: galoo_storage::Error) -> Self {
        Self::Node(error.into())
    }
}

/// Runs a function on a thread that may block.
pub(crate) async fn blocking<T, E>(work: impl FnOnce() -> Result<T, E> + Send + 'static) -> Result<T, E>
where
    T: Send + 'static,
    E: From<NodeError> + Send + 'static,
{
    match tokio::task::spawn_blocking(work).await {
        Ok(result) => result,
        Err(error) if error.is_cancelled() => Err(NodeError::Stopping.into()),
        Err(error) => Err(NodeError::Refused(format!("internal error: {error}")).into()),
    }
}
