//! Counts the memory of all connections against the node's budget.

pub(crate) use galoo_node::MemoryCharge as Charge;
use galoo_node::{Consumer, MemoryBudget};

use crate::reply::Error;

/// The error for a large command or reply while the budget is exhausted.
pub(crate) const OUT_OF_MEMORY: Error =
    Error::fixed("OOM the commands and replies of this node's clients exceed its memory budget; retry later");

/// The node's budget. Nothing waits for it, because connections that wait for each other could deadlock.
#[derive(Clone, Default)]
pub(crate) struct Budget(pub(crate) MemoryBudget);

impl Budget {
    pub fn charge(&self, bytes: usize) -> Charge {
        self.0.charge(Consumer::Client, bytes)
    }

    pub fn is_exhausted(&self) -> bool {
        !self.0.has_capacity(Consumer::Client)
    }
}
