//! Reading all events of a game: to compare a rollup with them, or to count properties.

use std::{sync::Arc, time::Duration};

use galoo_storage::{
    scan::Step,
    view::{CancelCheck, View},
};
use tokio::task::spawn_blocking;

use crate::{Node, NodeError};

/// When to ask again while somebody else's is under way.
const FULL_SCAN_RETRY_AFTER: Duration = Duration::from_secs(1);

impl Node {
    /// Reads all events of a game on a thread of its own, for one caller at a time. Ends soon once the caller is gone.
    pub(crate) async fn full_scan<T: Send + 'static>(
        &self,
        views: Vec<View>,
        work: impl FnOnce(&[View]) -> galoo_storage::Result<T> + Send + 'static,
    ) -> Result<T, NodeError> {
        let taken = |_| NodeError::FullScanInProgress { retry_after: FULL_SCAN_RETRY_AFTER };
        let one = self.surveying.clone().try_acquire_owned().map_err(taken)?;
        let waits = Arc::new(());
        let waiting = Arc::downgrade(&waits);
        let asked: CancelCheck =
            Arc::new(move || if waiting.strong_count() > 0 { Step::Continue } else { Step::Cancel });
        let views: Vec<View> = views.into_iter().map(|view| view.with_cancel_check(asked.clone())).collect();
        let done = spawn_blocking(move || {
            let _one = one;
            work(&views)
        });
        let done = done.await;
        drop(waits);
        Ok(done.map_err(|_| NodeError::Stopping)??)
    }
}
