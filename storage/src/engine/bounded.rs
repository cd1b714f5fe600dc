//! A reader with a limit on its work, for reads that first try to run on a thread that serves requests.

use std::{
    ops::Range,
    sync::{
        Arc,
        atomic::{AtomicUsize, Ordering},
    },
};

use super::{Direction, Family, Pin, Reader, Rows};
use crate::{Error, Result};

/// The work that a [`BoundedReader`] allows, in lookups of cached rows. It takes about half a millisecond.
const WORK_MAX: usize = 512;
/// The work of a lookup that may have to wait for the disk.
const UNCACHED_WORK: usize = 32;

/// A reader that fails with [`Error::Cancelled`] on a scan, and once it has done too many lookups.
pub(crate) struct BoundedReader {
    reader: Arc<dyn Reader>,
    work: AtomicUsize,
}

impl BoundedReader {
    pub(crate) fn new(reader: Arc<dyn Reader>) -> Self {
        Self { reader, work: AtomicUsize::new(0) }
    }

    fn spend(&self, work: usize) -> Result<()> {
        if self.work.fetch_add(work, Ordering::Relaxed) + work > WORK_MAX { Err(Error::Cancelled) } else { Ok(()) }
    }
}

impl Reader for BoundedReader {
    fn pin(&self) -> Result<Pin> {
        self.reader.pin()
    }

    fn get(&self, family: Family, key: &[u8]) -> Result<Option<Vec<u8>>> {
        match self.reader.get_cached(family, key) {
            Some(value) => self.spend(1).map(|()| value),
            None => self.spend(UNCACHED_WORK).and_then(|()| self.reader.get(family, key)),
        }
    }

    fn visit_cached(&self, family: Family, key: &[u8], visit: &mut dyn FnMut(Option<&[u8]>)) -> bool {
        // Beyond the limit, the caller falls back to a lookup, which fails.
        self.spend(1).is_ok() && self.reader.visit_cached(family, key, visit)
    }

    fn rows(&self, _: Family, _: Range<&[u8]>, _: Direction) -> Result<Box<dyn Rows + '_>> {
        Err(Error::Cancelled)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::engine::{Engine, cached::CachedEngine, memory::MemoryEngine};

    #[test]
    fn cached_rows_cost_less_than_others() {
        let engine = CachedEngine::new(Arc::new(MemoryEngine::default()), 1 << 20, 1);
        let lookups = |family| {
            let reader = BoundedReader::new(engine.snapshot());
            (0..).take_while(|_| reader.get(family, &[0; 9]).is_ok()).count()
        };
        assert_eq!(lookups(Family::Chunks), WORK_MAX / UNCACHED_WORK);
        assert_eq!(lookups(Family::Cells), 1 + WORK_MAX - UNCACHED_WORK);
    }
}
