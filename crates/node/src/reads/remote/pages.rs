//! A cache of chunk rows read from other nodes.
//!
//! A chunk is append-only until it is deleted as a whole, so the rows between two of its keys are the same in every
//! read snapshot.

use std::{collections::BTreeMap, sync::Arc};

use galoo_proto::peer::Row;

/// A least-recently-used cache of pages with a byte limit. A page holds consecutive rows and is keyed by the start of
/// the range that it covers.
pub(super) struct RemotePageCache {
    pages: BTreeMap<Vec<u8>, CachedPage>,
    bytes: usize,
    bytes_max: usize,
    uses: u64,
}

struct CachedPage {
    rows: Arc<Vec<Row>>,
    bytes: usize,
    used: u64,
}

impl RemotePageCache {
    pub(super) fn new(bytes_max: usize) -> Self {
        Self { pages: BTreeMap::new(), bytes: 0, bytes_max, uses: 0 }
    }

    /// Returns the approximate memory use and its limit, in bytes.
    pub(super) fn memory(&self) -> (usize, usize) {
        (self.bytes, self.bytes_max)
    }

    /// Evicts all pages.
    pub(super) fn clear(&mut self) {
        self.pages.clear();
        self.bytes = 0;
    }

    /// Returns the page that holds the first row at or after `key`, and the index of that row.
    pub(super) fn find(&mut self, key: &[u8]) -> Option<(Arc<Vec<Row>>, usize)> {
        let (_, page) = self.pages.range_mut(..=key.to_vec()).next_back()?;
        let at = page.rows.partition_point(|row| row.key.as_slice() < key);
        // Uncached rows may follow the page's last row.
        if at == page.rows.len() {
            return None;
        }
        self.uses += 1;
        page.used = self.uses;
        Some((page.rows.clone(), at))
    }

    /// Caches `rows`, which must be all rows from the key `from` through the last of them.
    pub(super) fn insert(&mut self, from: Vec<u8>, rows: &Arc<Vec<Row>>) {
        let bytes = rows.iter().map(|row| size_of::<Row>() + row.key.len() + row.value.len()).sum();
        self.uses += 1;
        self.bytes += bytes;
        let replaced = self.pages.insert(from, CachedPage { rows: rows.clone(), bytes, used: self.uses });
        self.bytes -= replaced.map_or(0, |old| old.bytes);
        while self.bytes > self.bytes_max {
            // A linear search is enough: pages hold about 1 MiB each, so there are few.
            let oldest = self.pages.iter().min_by_key(|(_, page)| page.used).map(|(from, _)| from.clone());
            let Some(old) = oldest.and_then(|oldest| self.pages.remove(&oldest)) else { return };
            self.bytes -= old.bytes;
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn page(keys: &[u8]) -> Arc<Vec<Row>> {
        Arc::new(keys.iter().map(|key| Row { key: vec![*key], value: vec![*key; 1_000].into() }).collect())
    }

    #[test]
    fn a_cached_page_serves_only_keys_in_its_range() {
        let mut pages = RemotePageCache::new(8_000);
        pages.insert(vec![2], &page(&[3, 5]));
        pages.insert(vec![6], &page(&[7, 9]));
        let mut at = |key: u8| pages.find(&[key]).map(|(rows, at)| rows[at].key[0]);
        assert_eq!([1, 2, 3, 4, 5].map(&mut at), [None, Some(3), Some(3), Some(5), Some(5)]);
        assert_eq!([6, 8, 9, 10].map(&mut at), [Some(7), Some(9), Some(9), None]);
        assert_eq!(pages.find(&[5, 0]), None, "another may lie there");
        // The first page is the least recently used.
        pages.insert(vec![20], &page(&[21, 22, 23, 24]));
        assert_eq!((pages.find(&[2]), pages.find(&[6]).is_some(), pages.find(&[20]).is_some()), (None, true, true));
        assert!(pages.memory().0 <= 8_000);
        pages.clear();
        assert_eq!((pages.find(&[20]), pages.memory()), (None, (0, 8_000)));
        let mut none = RemotePageCache::new(0);
        none.insert(vec![2], &page(&[3]));
        assert_eq!((none.find(&[2]), none.memory()), (None, (0, 0)));
    }
}
