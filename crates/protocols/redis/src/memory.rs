//! Accounts for the memory of all connections of a node.

use std::sync::{
    Arc,
    atomic::{AtomicUsize, Ordering::Relaxed},
};

use crate::{limits::NODE_BYTES_MAX, reply::Error};

/// The error for a large command or reply while the budget is exhausted.
pub(crate) const OUT_OF_MEMORY: Error =
    Error::fixed("OOM the commands and replies of this node's Redis clients exceed 512 MiB; retry later");

/// The total of all [`Charge`]s. Nothing waits for it, because connections that wait for each other could deadlock.
#[derive(Clone, Default)]
pub(crate) struct Budget(Arc<AtomicUsize>);

impl Budget {
    pub fn charge(&self, bytes: usize) -> Charge {
        let mut charge = Charge { budget: self.clone(), bytes: 0 };
        charge.set(bytes);
        charge
    }

    pub fn is_exhausted(&self) -> bool {
        self.0.load(Relaxed) > NODE_BYTES_MAX
    }
}

/// Memory that is in use until this is dropped.
pub(crate) struct Charge {
    budget: Budget,
    bytes: usize,
}

impl Charge {
    pub fn set(&mut self, bytes: usize) {
        if bytes != self.bytes {
            // The wrapping difference also subtracts.
            self.budget.0.fetch_add(bytes.wrapping_sub(self.bytes), Relaxed);
            self.bytes = bytes;
        }
    }
}

impl Drop for Charge {
    fn drop(&mut self) {
        self.set(0);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn charges_add_up_until_they_are_dropped() {
        let budget = Budget::default();
        let (mut first, second) = (budget.charge(NODE_BYTES_MAX), budget.charge(1));
        assert!(budget.is_exhausted());
        first.set(NODE_BYTES_MAX - 1);
        assert!(!budget.is_exhausted());
        drop((first, second));
        assert_eq!(budget.0.load(Relaxed), 0);
    }
}
