//! What the workers that write [row files](galoo_storage::row_file) share: the disk limit, and running a task.

use std::{sync::Arc, time::Instant};

use galoo_storage::{compaction::row_files::RowTask, scan::Step, view::View};
use tracing::debug;

use crate::{Consumer, LocalNode, blocking};

/// The memory of a build, which sorts the events of chunks or of part of a segment. A merge holds only a block of each input.
const BUILD_BYTES: usize = 32 << 20;

/// Returns the current limit on the total size of the node's row files, in bytes.
///
/// They never take more than half of the space that would be free above the reserve without them. They therefore shrink
/// to nothing before the node rejects a write, and there is always space to rewrite one.
pub(super) fn bytes_max(local: &LocalNode) -> u64 {
    let available = local.files().rows().bytes().saturating_add(local.disk_bytes_free());
    local.config().row_file_bytes.min(available / 2)
}

/// Writes a row file on a blocking thread and installs it. Returns false if the task has become obsolete.
///
/// A build first waits for memory on the account of `consumer`.
pub(crate) async fn write(
    local: &Arc<LocalNode>,
    view: View,
    (task, consumer): (RowTask, Consumer),
    mut throttle: impl FnMut(usize) -> Step + Send + 'static,
) -> anyhow::Result<bool> {
    let shard = view.shard();
    let keyspace = view.keyspace();
    let _memory = match task {
        RowTask::Build(_) => Some(local.memory_budget().reserve_background(consumer, BUILD_BYTES).await),
        RowTask::Merge(_) => None,
    };
    let started = Instant::now();
    let Some(draft) = blocking(move || task.run(view, &mut throttle)).await?? else { return Ok(false) };
    let (seqs, bytes) = draft.file().map(|file| (file.seqs(), file.bytes())).unzip();

    // Dropping the draft deletes files, so the last reference must not be the apply thread's.
    let draft = Arc::new(draft);
    let shared = draft.clone();
    let is_installed = local.commit_to_shard(shard, keyspace, move || Ok(shared.install())).await?;
    blocking(move || drop(draft)).await?;
    debug!(%shard, ?seqs, bytes, is_installed, took = ?started.elapsed(), "wrote a row file");
    Ok(is_installed)
}
