//! The error that ends one run of a pipe.

use std::panic::AssertUnwindSafe;

use futures::FutureExt;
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
    /// The destination has batches that the checkpoint does not know, and would discard new ones as repeats. The pipe
    /// records this in its checkpoint, and every later run fails in the same way.
    #[error(
        "stopped, because the pipe's checkpoint is behind its destination, which would discard new data as repeated; \
         drop the pipe and create it again"
    )]
    Behind,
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
    galoo_node::blocking(work).await?
}

/// Converts a panic of `run` into a failure, so that the status shows it and the restart backs off.
pub(crate) async fn catch_panic(run: impl Future<Output = Result<(), PipeError>>) -> Result<(), PipeError> {
    match AssertUnwindSafe(run).catch_unwind().await {
        Ok(result) => result,
        Err(_) => Err(PipeError::Failed("internal error: the pipe panicked; see the node's log".to_owned())),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    async fn broken() -> Result<(), PipeError> {
        panic!("a bug")
    }

    #[tokio::test]
    async fn a_panic_becomes_a_failure() {
        assert!(matches!(catch_panic(broken()).await, Err(PipeError::Failed(_))));
    }
}
