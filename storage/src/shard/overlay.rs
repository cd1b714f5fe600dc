//! An index of the changes in a write batch that later commands of the same batch must see.

use std::{
    collections::BTreeMap,
    hash::BuildHasher,
    ops::Range,
    sync::{
        OnceLock,
        atomic::{AtomicUsize, Ordering},
    },
};

use foldhash::fast::RandomState;
use hashbrown::HashTable;

use crate::engine::{Change, Family, WriteBatch};

/// The number of times that range reads may visit each row, on average, before the rows are sorted. Most batches read
/// few ranges, and sorting would cost them more than it saves.
const VISITS_PER_ROW_MAX: usize = 64;
/// The number of rows below which they are never sorted.
const SORTED_ROWS_MIN: usize = 128;

/// The latest visible change of each row. All methods must be given the same batch, which may only grow.
#[derive(Default)]
pub(crate) struct Overlay {
    /// The hash of each row's family and key, and the position of its change in the batch.
    positions: HashTable<(u64, usize)>,
    hasher: RandomState,
    /// The number of rows that range reads have visited so far.
    visits: AtomicUsize,
    /// The positions by family and key. Without them, a command's cost would be its range reads times these rows.
    sorted: OnceLock<BTreeMap<(Family, Vec<u8>), usize>>,
}

/// Returns the family, key and value of a change. A deleted row has no value.
fn row_at(batch: &WriteBatch, position: usize) -> (Family, &Vec<u8>, Option<&Vec<u8>>) {
    match &batch.changes()[position] {
        Change::Put(family, key, value) => (*family, key, Some(value)),
        Change::Delete(family, key) => (*family, key, None),
        Change::DeleteRange(..) => unreachable!("a range delete is never made visible"),
    }
}

fn is_row_at(batch: &WriteBatch, position: usize, family: Family, key: &[u8]) -> bool {
    let (changed_family, changed_key, _) = row_at(batch, position);
    changed_family == family && changed_key == key
}

impl Overlay {
    /// Makes the batch's last change visible, which must be a put or a delete.
    pub(super) fn show_last(&mut self, batch: &WriteBatch) {
        let last = batch.changes().len() - 1;
        let (family, key, _) = row_at(batch, last);
        let hash = self.hasher.hash_one((family, key.as_slice()));
        let is_same = |(_, position): &(u64, usize)| is_row_at(batch, *position, family, key);
        self.positions.entry(hash, is_same, |(hash, _)| *hash).insert((hash, last));
        if let Some(sorted) = self.sorted.get_mut() {
            sorted.insert((family, key.clone()), last);
        }
    }

    /// Returns a row's new value, `Some(None)` if it was deleted, and `None` if it has no visible change.
    pub(crate) fn get<'b>(&self, batch: &'b WriteBatch, family: Family, key: &[u8]) -> Option<Option<&'b [u8]>> {
        let hash = self.hasher.hash_one((family, key));
        let (_, position) = self.positions.find(hash, |(_, position)| is_row_at(batch, *position, family, key))?;
        Some(row_at(batch, *position).2.map(Vec::as_slice))
    }

    /// Returns the keys and new values of the changed rows in `range`, in arbitrary order.
    pub(super) fn in_range<'b>(
        &self,
        batch: &'b WriteBatch,
        family: Family,
        range: &Range<Vec<u8>>,
    ) -> impl Iterator<Item = (&'b Vec<u8>, Option<&'b Vec<u8>>)> {
        let count = self.positions.len();
        let all = || self.positions.iter().map(|(_, position)| *position);
        let visits = self.visits.fetch_add(count, Ordering::Relaxed);

        let positions: Vec<usize> = if range.is_empty() {
            Vec::new()
        } else if count < SORTED_ROWS_MIN || visits <= count * VISITS_PER_ROW_MAX {
            let is_in_range = |position: &usize| {
                let (of, key, _) = row_at(batch, *position);
                of == family && range.contains(key)
            };
            all().filter(is_in_range).collect()
        } else {
            let keyed = |position| {
                let (of, key, _) = row_at(batch, position);
                ((of, key.clone()), position)
            };
            let sorted = self.sorted.get_or_init(|| all().map(keyed).collect());
            sorted.range((family, range.start.clone())..(family, range.end.clone())).map(|(_, at)| *at).collect()
        };
        positions.into_iter().map(|position| row_at(batch, position)).map(|(_, key, value)| (key, value))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn range_reads_find_the_same_rows_before_and_after_sorting() {
        let mut overlay = Overlay::default();
        let mut batch = WriteBatch::default();
        let mut expected = BTreeMap::new();
        let key = |number: u16| (number.wrapping_mul(37) % 500).to_be_bytes().to_vec();
        for number in 0..2_000 {
            let family = if number % 3 == 0 { Family::Meta } else { Family::Cells };
            let value = (number % 7 != 0).then(|| key(number + 1));
            match &value {
                Some(value) => batch.put(family, key(number), value.clone()),
                None => batch.delete(family, key(number)),
            }
            overlay.show_last(&batch);
            expected.extend((family == Family::Cells).then(|| (key(number), value)));

            let range = key(number / 2)..key(number / 3);
            let found: BTreeMap<_, _> = overlay.in_range(&batch, Family::Cells, &range).collect();
            let in_range = expected.iter().filter(|(key, _)| range.contains(*key));
            assert!(found.into_iter().eq(in_range.map(|(key, value)| (key, value.as_ref()))), "{number}");
        }
        assert!(overlay.sorted.get().is_some());
    }
}
