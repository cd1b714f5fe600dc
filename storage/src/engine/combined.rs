//! A reader that takes each keyspace from its own snapshot.

use std::{collections::BTreeMap, ops::Range, sync::Arc};

use galoo_proto::Keyspace;

use super::{Direction, Family, Pin, Reader, Rows, cached::CachedColumns};
use crate::{Result, key::keyspace_of, view::View};

/// The snapshots of several views, which may have been taken at different times.
pub struct CombinedReader {
    snapshots: BTreeMap<Keyspace, Arc<dyn Reader>>,
    /// The snapshot for keys of other keyspaces.
    fallback: Arc<dyn Reader>,
}

impl CombinedReader {
    /// Returns a reader from which each of `views` can be opened again, or `None` if there are none.
    pub fn of(views: &[View]) -> Option<Arc<dyn Reader>> {
        let fallback = views.first()?.snapshot().clone();
        if views.iter().all(|view| Arc::ptr_eq(view.snapshot(), &fallback)) {
            return Some(fallback);
        }
        let snapshots = views.iter().map(|view| (view.keyspace(), view.snapshot().clone())).collect();
        Some(Arc::new(Self { snapshots, fallback }))
    }

    fn snapshot_of(&self, key: &[u8]) -> &dyn Reader {
        keyspace_of(key).and_then(|keyspace| self.snapshots.get(&keyspace)).unwrap_or(&self.fallback).as_ref()
    }
}

impl Reader for CombinedReader {
    fn pin(&self) -> Result<Pin> {
        Ok(Arc::new(self.snapshots.values().map(|snapshot| snapshot.pin()).collect::<Result<Vec<_>>>()?))
    }

    fn get(&self, family: Family, key: &[u8]) -> Result<Option<Vec<u8>>> {
        self.snapshot_of(key).get(family, key)
    }

    fn get_many(&self, family: Family, keys: &[Vec<u8>]) -> Result<Vec<Option<Vec<u8>>>> {
        let mut values = Vec::with_capacity(keys.len());
        for keys in keys.chunk_by(|left, right| keyspace_of(left) == keyspace_of(right)) {
            values.extend(self.snapshot_of(&keys[0]).get_many(family, keys)?);
        }
        Ok(values)
    }

    fn visit_cached(&self, family: Family, key: &[u8], visit: &mut dyn FnMut(Option<&[u8]>)) -> bool {
        self.snapshot_of(key).visit_cached(family, key, visit)
    }

    fn cached_columns(&self, keyspace: Keyspace) -> Option<CachedColumns> {
        self.snapshots.get(&keyspace)?.cached_columns(keyspace)
    }

    fn rows(&self, family: Family, range: Range<&[u8]>, direction: Direction) -> Result<Box<dyn Rows + '_>> {
        self.snapshot_of(range.start).rows(family, range, direction)
    }
}
