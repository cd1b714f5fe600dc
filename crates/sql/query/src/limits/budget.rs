//! The byte counts that the guards of one statement share.

use std::{
    hash::{Hash, Hasher},
    sync::{
        Arc,
        atomic::{AtomicUsize, Ordering},
    },
};

use datafusion::error::Result;

use super::{BATCH_BYTES_MAX, COPIED_BYTES_MAX, WINDOW_BYTES_MAX, fits};

/// One statement's use of the memory that the pool does not see. All budgets are equal, so that guards do not make
/// equal expressions differ.
#[derive(Clone, Debug, Default)]
pub(crate) struct Budget(Arc<Totals>);

#[derive(Debug, Default)]
struct Totals {
    /// The latest result of each guarded expression. Its previous result is assumed to be released, or to be held by an
    /// operator that reserves pool memory or has a guard.
    computed: Counter,
    /// All copies of large rows so far. They are never subtracted: copies of a string view share one buffer, so a sort
    /// can collect any number of them within its reservation, and then expand them when it spills.
    copied: Counter,
    /// The input rows and results that window operators hold.
    windows: Counter,
    /// The query's memory limit in bytes, or 0 if it is unknown.
    query_bytes_max: AtomicUsize,
}

impl Budget {
    /// Replaces an expression's previous result, whose size is in `latest`, with a new one.
    pub(super) fn replace_computed(&self, latest: &AtomicUsize, bytes: usize) -> Result<()> {
        self.0.computed.add(bytes);
        let total = self.0.computed.subtract(latest.swap(bytes, Ordering::SeqCst));
        fits(total, BATCH_BYTES_MAX, "the values computed for one batch of rows")
    }

    /// Counts copies of large rows that `operator` is about to make.
    pub(super) fn copy(&self, bytes: usize, operator: &str) -> Result<()> {
        fits(self.0.copied.add(bytes), COPIED_BYTES_MAX, &format!("the copies of large rows in {operator}"))
    }

    /// Counts bytes that a window operator holds until [`Self::release_window`].
    pub(super) fn hold_window(&self, bytes: usize) -> Result<()> {
        let bytes_max = WINDOW_BYTES_MAX.max(self.0.query_bytes_max.load(Ordering::Relaxed));
        fits(self.0.windows.add(bytes), bytes_max, "the rows that window functions buffer")
    }

    pub(super) fn release_window(&self, bytes: usize) {
        self.0.windows.subtract(bytes);
    }

    /// Lets window operators hold as much as the query's memory limit, if that is above their own.
    pub(super) fn set_query_limit(&self, bytes_max: usize) {
        self.0.query_bytes_max.fetch_max(bytes_max, Ordering::Relaxed);
    }
}

impl PartialEq for Budget {
    fn eq(&self, _: &Self) -> bool {
        true
    }
}

impl Eq for Budget {}

impl Hash for Budget {
    fn hash<H: Hasher>(&self, _: &mut H) {}
}

/// A shared number of bytes that saturates instead of wrapping.
#[derive(Debug, Default)]
pub(super) struct Counter(AtomicUsize);

impl Counter {
    /// Adds `bytes` and returns the new total.
    pub(super) fn add(&self, bytes: usize) -> usize {
        self.update(|total| total.saturating_add(bytes))
    }

    /// Subtracts `bytes` and returns the new total.
    pub(super) fn subtract(&self, bytes: usize) -> usize {
        self.update(|total| total.saturating_sub(bytes))
    }

    pub(super) fn clear(&self) {
        self.0.store(0, Ordering::SeqCst);
    }

    fn update(&self, change: impl Fn(usize) -> usize) -> usize {
        let (Ok(before) | Err(before)) =
            self.0.try_update(Ordering::SeqCst, Ordering::SeqCst, |total| Some(change(total)));
        change(before)
    }
}
