//! An index of the changes in a write batch that later commands of the same batch must see.

use std::{hash::BuildHasher, ops::Range};

use foldhash::fast::RandomState;
use hashbrown::HashTable;

use crate::engine::{Change, Family, WriteBatch};

/// The latest visible change of each row. All methods must be given the same batch, which may only grow.
#[derive(Default)]
pub(super) struct Overlay {
    /// The hash of each row's family and key, and the position of its change in the batch.
    positions: HashTable<(u64, usize)>,
    hasher: RandomState,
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
    }

    /// Returns a row's new value, `Some(None)` if it was deleted, and `None` if it has no visible change.
    pub(super) fn get<'b>(&self, batch: &'b WriteBatch, family: Family, key: &[u8]) -> Option<Option<&'b [u8]>> {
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
        let rows = self.positions.iter().map(|(_, position)| row_at(batch, *position));
        rows.filter(move |(of, key, _)| *of == family && range.contains(*key)).map(|(_, key, value)| (key, value))
    }
}
