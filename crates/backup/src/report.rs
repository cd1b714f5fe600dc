//! The coordinator's progress, which its tasks update and which it sends to all nodes.

use std::sync::{Mutex, PoisonError};

use galoo_proto::backup::CoordinatorReport;

/// The report that the coordinator's tasks share.
#[derive(Debug, Default)]
pub(crate) struct SharedReport(Mutex<CoordinatorReport>);

impl SharedReport {
    /// Reads or changes the report.
    pub(crate) fn update<T>(&self, change: impl FnOnce(&mut CoordinatorReport) -> T) -> T {
        change(&mut self.0.lock().unwrap_or_else(PoisonError::into_inner))
    }

    /// Records the result of a task in the report's `field`, and logs a new failure.
    pub(crate) fn set_error(
        &self,
        task: &str,
        error: Option<String>,
        field: impl FnOnce(&mut CoordinatorReport) -> &mut String,
    ) {
        let error = error.unwrap_or_default();
        let previous = self.update(|report| std::mem::replace(field(report), error.clone()));
        if previous.is_empty() && !error.is_empty() {
            tracing::warn!(task, error, "a backup task failed; retrying");
        }
    }
}
