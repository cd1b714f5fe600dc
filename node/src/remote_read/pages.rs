//! Rows of other nodes' chunks, as far as they may be read again.
//!
//! A chunk only gets rows, each behind all others, until it is gone as a whole: what lies between two of its rows is the same in every cut.

use std::{collections::BTreeMap, sync::Arc};

use galoo_proto::peer::Row;

/// Rows that follow each other, without a gap from a key on: by that key. Beyond a bound of bytes those go that were used longest ago.
pub(super) struct RemotePageCache {
    kept: BTreeMap<Vec<u8>, CachedPage>,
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
        Self { kept: BTreeMap::new(), bytes: 0, bytes_max, uses: 0 }
    }

    /// Bytes that they take, about, and may take.
    pub(super) fn memory(&self) -> (usize, usize) {
        (self.bytes, self.bytes_max)
    }

    /// Lets go of all.
    pub(super) fn clear(&mut self) {
        self.kept.clear();
        self.bytes = 0;
    }

    /// Returns a page with the first row at or behind a key, and that row's place.
    pub(super) fn find(&mut self, key: &[u8]) -> Option<(Arc<Vec<Row>>, usize)> {
        let (_, page) = self.kept.range_mut(..=key.to_vec()).next_back()?;
        let at = page.rows.partition_point(|row| row.key.as_slice() < key);
        // Behind its last row there may be others.
        if at == page.rows.len() {
            return None;
        }
        self.uses += 1;
        page.used = self.uses;
        Some((page.rows.clone(), at))
    }

    /// Keeps all rows from a key on, as far as these go.
    pub(super) fn keep(&mut self, from: Vec<u8>, rows: &Arc<Vec<Row>>) {
        let bytes = rows.iter().map(|row| size_of::<Row>() + row.key.len() + row.value.len()).sum();
        self.uses += 1;
        self.bytes += bytes;
        let replaced = self.kept.insert(from, CachedPage { rows: rows.clone(), bytes, used: self.uses });
        self.bytes -= replaced.map_or(0, |old| old.bytes);
        while self.bytes > self.bytes_max {
            // A page has a MiB: there are few.
            let oldest = self.kept.iter().min_by_key(|(_, page)| page.used).map(|(from, _)| from.clone());
            let Some(old) = oldest.and_then(|oldest| self.kept.remove(&oldest)) else { return };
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
    fn rows_are_found_where_none_is_left_out() {
        let mut pages = RemotePageCache::new(8_000);
        pages.keep(vec![2], &page(&[3, 5]));
        pages.keep(vec![6], &page(&[7, 9]));
        let mut at = |key: u8| pages.find(&[key]).map(|(rows, at)| rows[at].key[0]);
        assert_eq!([1, 2, 3, 4, 5].map(&mut at), [None, Some(3), Some(3), Some(5), Some(5)]);
        assert_eq!([6, 8, 9, 10].map(&mut at), [Some(7), Some(9), Some(9), None]);
        assert_eq!(pages.find(&[5, 0]), None, "another may lie there");
        // The first page was used longest ago.
        pages.keep(vec![20], &page(&[21, 22, 23, 24]));
        assert_eq!((pages.find(&[2]), pages.find(&[6]).is_some(), pages.find(&[20]).is_some()), (None, true, true));
        assert!(pages.memory().0 <= 8_000);
        pages.clear();
        assert_eq!((pages.find(&[20]), pages.memory()), (None, (0, 8_000)));
        let mut none = RemotePageCache::new(0);
        none.keep(vec![2], &page(&[3]));
        assert_eq!((none.find(&[2]), none.memory()), (None, (0, 0)));
    }
}
