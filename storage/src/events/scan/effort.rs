//! Limits the work of a read that runs on a thread that serves other requests.

use std::cell::Cell;

use crate::{Error, Result};

/// The work that a read may still do, in bytes of decoded events. A limited read must not wait for a file either.
///
/// A read that would exceed the limit fails with [`Error::Cancelled`], and its caller repeats it on a blocking thread.
#[derive(Debug)]
pub(crate) struct Effort(Option<Cell<usize>>);

impl Effort {
    pub(crate) fn unlimited() -> Self {
        Self(None)
    }

    pub(crate) fn limited(bytes: usize) -> Self {
        Self(Some(Cell::new(bytes)))
    }

    pub(crate) fn may_block(&self) -> bool {
        self.0.is_none()
    }

    pub(crate) fn spend(&self, bytes: usize) -> Result<()> {
        if let Some(left) = &self.0 {
            left.set(left.get().checked_sub(bytes).ok_or(Error::Cancelled)?);
        }
        Ok(())
    }
}
