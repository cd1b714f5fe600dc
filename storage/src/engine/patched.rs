//! A reader that shows a snapshot as if a batch had been written to it.

use std::{cmp::Ordering, collections::BTreeMap, iter::Peekable, ops::Range, sync::Arc};

use galoo_proto::{Keyspace, Token};

use super::{
    Change, Direction, Family, Pin, Reader, Rows, WriteBatch,
    cached::{CachedColumns, columns::changed_token},
};
use crate::Result;

/// The changes of one column family.
#[derive(Default)]
struct Patch {
    /// The new value of each changed row, or `None` if it is deleted. These take precedence over `deleted`.
    rows: BTreeMap<Vec<u8>, Option<Vec<u8>>>,
    deleted: Vec<Range<Vec<u8>>>,
}

impl Patch {
    /// Returns a row's new value, or `None` if the row is unchanged.
    fn get(&self, key: &[u8]) -> Option<Option<&[u8]>> {
        let is_deleted = || self.deleted.iter().any(|range| range.start.as_slice() <= key && key < &range.end[..]);
        self.rows.get(key).map(Option::as_deref).or_else(|| is_deleted().then_some(None))
    }
}

/// A snapshot with changes on top of it.
pub(crate) struct PatchedReader {
    base: Arc<dyn Reader>,
    patches: [Patch; Family::ALL.len()],
    /// The rows whose cells have changed, or `None` if a change spans several tokens.
    changed_rows: Option<Vec<(Keyspace, Token)>>,
}

impl PatchedReader {
    pub(crate) fn new(base: Arc<dyn Reader>, batch: WriteBatch) -> Self {
        let mut patches: [Patch; Family::ALL.len()] = Default::default();
        let of_cells = batch.changes.iter().filter(|change| change.family() == Family::Cells);
        let changed_rows = of_cells.map(changed_token).collect();
        for change in batch.changes {
            match change {
                Change::Put(family, key, value) => drop(patches[family as usize].rows.insert(key, Some(value))),
                Change::Delete(family, key) => drop(patches[family as usize].rows.insert(key, None)),
                Change::DeleteRange(family, range) => {
                    patches[family as usize].rows.retain(|key, _| !range.contains(key));
                    patches[family as usize].deleted.push(range);
                }
            }
        }
        Self { base, patches, changed_rows }
    }
}

impl Reader for PatchedReader {
    fn pin(&self) -> Result<Pin> {
        self.base.pin()
    }

    fn get(&self, family: Family, key: &[u8]) -> Result<Option<Vec<u8>>> {
        match self.patches[family as usize].get(key) {
            Some(value) => Ok(value.map(<[u8]>::to_vec)),
            None => self.base.get(family, key),
        }
    }

    fn get_many(&self, family: Family, keys: &[Vec<u8>]) -> Result<Vec<Option<Vec<u8>>>> {
        let mut values = self.base.get_many(family, keys)?;
        for (key, value) in keys.iter().zip(&mut values) {
            if let Some(changed) = self.patches[family as usize].get(key) {
                *value = changed.map(<[u8]>::to_vec);
            }
        }
        Ok(values)
    }

    fn visit_cached(&self, family: Family, key: &[u8], visit: &mut dyn FnMut(Option<&[u8]>)) -> bool {
        let Some(value) = self.patches[family as usize].get(key) else {
            return self.base.visit_cached(family, key, visit);
        };
        visit(value);
        true
    }

    fn cached_columns(&self, keyspace: Keyspace) -> Option<CachedColumns> {
        let mut columns = self.base.cached_columns(keyspace)?;
        let own = self.changed_rows.as_ref()?.iter().filter(|(changed, _)| *changed == keyspace);
        columns.patched.extend(own.map(|(_, token)| *token));
        Some(columns)
    }

    fn rows(&self, family: Family, range: Range<&[u8]>, direction: Direction) -> Result<Box<dyn Rows + '_>> {
        let patch = &self.patches[family as usize];
        let base = self.base.rows(family, range.clone(), direction)?;
        let changed = patch.rows.range(range.start.to_vec()..).take_while(|(key, _)| key.as_slice() < range.end);
        let mut written: Vec<_> = changed.filter_map(|(key, value)| Some((&key[..], value.as_deref()?))).collect();
        if patch.rows.is_empty() && patch.deleted.is_empty() {
            return Ok(base);
        }
        if direction == Direction::Backward {
            written.reverse();
        }
        let written = written.into_iter().peekable();
        Ok(Box::new(PatchedRows { base, patch, written, direction, row: Default::default(), base_state: Base::Taken }))
    }
}

/// Merges the unchanged rows of the snapshot with the written ones.
struct PatchedRows<'a> {
    base: Box<dyn Rows + 'a>,
    patch: &'a Patch,
    written: Peekable<std::vec::IntoIter<(&'a [u8], &'a [u8])>>,
    direction: Direction,
    /// A copy of the snapshot's latest unchanged row, because a cursor's row is valid only until its next call.
    row: (Vec<u8>, Vec<u8>),
    base_state: Base,
}

#[derive(Clone, Copy, PartialEq, Eq)]
enum Base {
    /// The copied row has been returned.
    Taken,
    Pending,
    Ended,
}

impl Rows for PatchedRows<'_> {
    fn next(&mut self) -> Result<Option<(&[u8], &[u8])>> {
        while self.base_state == Base::Taken {
            match self.base.next()? {
                None => self.base_state = Base::Ended,
                Some((key, _)) if self.patch.get(key).is_some() => {}
                Some((key, value)) => {
                    key.clone_into(&mut self.row.0);
                    value.clone_into(&mut self.row.1);
                    self.base_state = Base::Pending;
                }
            }
        }

        let first = if self.direction == Direction::Forward { Ordering::Less } else { Ordering::Greater };
        let has_ended = self.base_state == Base::Ended;
        let written = self.written.next_if(|(key, _)| has_ended || (*key).cmp(self.row.0.as_slice()) == first);
        if written.is_some() || has_ended {
            return Ok(written);
        }
        self.base_state = Base::Taken;
        Ok(Some((&self.row.0, &self.row.1)))
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;
    use crate::engine::{Engine, memory::MemoryEngine};

    fn key(byte: u8) -> Vec<u8> {
        [&[0; 8][..], &[byte]].concat()
    }

    fn batch(changes: &[(u8, u8, u8)]) -> WriteBatch {
        let mut batch = WriteBatch::default();
        for &(kind, first, second) in changes {
            match kind {
                0 => batch.delete_range(Family::Cells, key(first)..key(first + second + 1)),
                1 | 2 => batch.delete(Family::Cells, key(first)),
                _ => batch.put(Family::Cells, key(first), vec![second]),
            }
        }
        batch
    }

    fn scan(reader: &dyn Reader, range: &Range<Vec<u8>>, direction: Direction) -> Vec<(Vec<u8>, Vec<u8>)> {
        let mut rows = reader.rows(Family::Cells, &range.start..&range.end, direction).unwrap();
        std::iter::from_fn(|| rows.next().unwrap().map(|(key, value)| (key.to_vec(), value.to_vec()))).collect()
    }

    proptest! {
        #[test]
        fn a_patched_snapshot_equals_the_engine_after_the_write(
            before in prop::collection::vec((0..9_u8, 0..16_u8, 0..4_u8), 0..20),
            after in prop::collection::vec((0..6_u8, 0..16_u8, 0..4_u8), 0..10),
            bounds in (0..20_u8, 0..20_u8),
        ) {
            let engine = MemoryEngine::default();
            engine.write(batch(&before)).unwrap();
            let patched = PatchedReader::new(engine.snapshot(), batch(&after));
            engine.write(batch(&after)).unwrap();

            let range = key(bounds.0)..key(bounds.1);
            for direction in [Direction::Forward, Direction::Backward] {
                prop_assert_eq!(scan(&patched, &range, direction), scan(&engine, &range, direction));
            }
            let keys: Vec<_> = (0..20).map(key).collect();
            let expected = engine.get_many(Family::Cells, &keys).unwrap();
            prop_assert_eq!(&patched.get_many(Family::Cells, &keys).unwrap(), &expected);
            for (key, value) in keys.iter().zip(expected) {
                prop_assert_eq!(patched.get(Family::Cells, key).unwrap(), value);
            }
        }
    }
}
