//! The directory in which restores replay shards. Each replay has a subdirectory of its own.

use std::{
    io,
    path::{Path, PathBuf},
    sync::Arc,
};

use galoo_node::Node;
use tokio::sync::{OwnedRwLockReadGuard, RwLock};
use tracing::warn;

use super::{RestoreError, blocking};

/// The users of a node's scratch directory. Each holds the lock for reading.
#[derive(Default)]
pub(crate) struct Scratch(Arc<RwLock<()>>);

/// A subdirectory that is in use.
pub(super) struct ScratchDir {
    pub(super) path: PathBuf,
    _in_use: OwnedRwLockReadGuard<()>,
}

fn root(node: &Node) -> PathBuf {
    node.config().data_dir.join("restore")
}

async fn remove_dir(path: &Path) -> Result<(), RestoreError> {
    let path = path.to_owned();
    let remove = move || match std::fs::remove_dir_all(&path) {
        Err(source) if source.kind() != io::ErrorKind::NotFound => {
            Err(galoo_storage::Error::File { action: "remove", path, source }.into())
        }
        _ => Ok(()),
    };
    blocking(remove).await
}

impl Scratch {
    /// Chooses a subdirectory. It does not create it.
    pub(super) async fn reserve(&self, node: &Node) -> ScratchDir {
        let path = root(node).join(format!("{:016x}", rand::random::<u64>()));
        ScratchDir { path, _in_use: self.0.clone().read_owned().await }
    }

    /// Removes a subdirectory, whose engine must be closed. After a failure, [`Self::remove_unused`] tries again.
    pub(super) async fn release(&self, node: &Node, dir: ScratchDir) {
        let removed = remove_dir(&dir.path).await;
        drop(dir);
        if let Err(failure) = removed.and(self.remove_unused(node).await) {
            warn!(%failure, "cannot remove the scratch directory of a restore; retrying");
        }
    }

    /// Removes the whole directory, unless it is in use.
    pub(super) async fn remove_unused(&self, node: &Node) -> Result<(), RestoreError> {
        let Ok(_exclusive) = self.0.try_write() else { return Ok(()) };
        remove_dir(&root(node)).await
    }
}
