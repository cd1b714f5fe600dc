//! Full scans of a game's events, which verify a rollup or count properties.

use std::{sync::Arc, time::Duration};

use galoo_storage::{
    scan::Step,
    view::{CancelCheck, View},
};

use crate::{NodeError, Reads, blocking};

/// Retry delay for a request that is rejected because another full scan is running.
const FULL_SCAN_RETRY_AFTER: Duration = Duration::from_secs(1);

impl Reads {
    /// Runs a full scan on a blocking thread. A node runs one at a time. Dropping the future cancels the scan.
    pub(crate) async fn full_scan<T: Send + 'static>(
        &self,
        views: Vec<View>,
        work: impl FnOnce(&[View]) -> galoo_storage::Result<T> + Send + 'static,
    ) -> Result<T, NodeError> {
        let taken = |_| NodeError::FullScanInProgress { retry_after: FULL_SCAN_RETRY_AFTER };
        let permit = self.full_scan_permits.clone().try_acquire_owned().map_err(taken)?;
        let waits = Arc::new(());
        let waiting = Arc::downgrade(&waits);
        let cancel_check: CancelCheck =
            Arc::new(move || if waiting.strong_count() > 0 { Step::Continue } else { Step::Cancel });
        let views: Vec<View> = views.into_iter().map(|view| view.with_cancel_check(cancel_check.clone())).collect();
        let done = blocking(move || {
            let _permit = permit;
            work(&views)
        });
        let done = done.await;
        drop(waits);
        Ok(done??)
    }
}
