//! The limit on the memory that temporary tables and uncommitted writes of all connections hold together.

use std::sync::atomic::{AtomicUsize, Ordering};

use galoo_pgtypes::sqlstate;

use crate::SqlError;

/// Maximum bytes of all charges in the process.
const BYTES_MAX: usize = 512 << 20;

/// The limit of all charges, which is lower than [`BYTES_MAX`] on a node with a small memory budget.
static LIMIT: AtomicUsize = AtomicUsize::new(BYTES_MAX);
static USED: AtomicUsize = AtomicUsize::new(0);

/// Scales the limit of all charges with the node's budget.
pub(crate) fn limit_memory(budget: &galoo_node::MemoryBudget) {
    LIMIT.store(budget.share(BYTES_MAX), Ordering::Relaxed);
}

/// A number of bytes that count towards [`LIMIT`] until this value is dropped. A clone counts again.
#[derive(Debug, Default)]
pub(super) struct Charge(usize);

impl Charge {
    pub(super) fn bytes(&self) -> usize {
        self.0
    }

    /// Adds bytes, or fails with 53200 at the limit.
    pub(super) fn grow(&mut self, bytes: usize) -> Result<(), SqlError> {
        let limit = LIMIT.load(Ordering::Relaxed);
        if USED.fetch_add(bytes, Ordering::Relaxed) + bytes > limit {
            USED.fetch_sub(bytes, Ordering::Relaxed);
            let message = format!("temporary tables and uncommitted writes on this node exceed {limit} bytes");
            return Err(SqlError::new(sqlstate::OUT_OF_MEMORY, message)
                .with_hint("commit more often, or drop temporary tables"));
        }
        self.0 += bytes;
        Ok(())
    }

    pub(super) fn shrink(&mut self, bytes: usize) {
        let bytes = bytes.min(self.0);
        USED.fetch_sub(bytes, Ordering::Relaxed);
        self.0 -= bytes;
    }
}

impl Clone for Charge {
    fn clone(&self) -> Self {
        USED.fetch_add(self.0, Ordering::Relaxed);
        Self(self.0)
    }
}

impl Drop for Charge {
    fn drop(&mut self) {
        self.shrink(self.0);
    }
}
