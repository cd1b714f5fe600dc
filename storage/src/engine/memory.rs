//! An in-memory engine for tests and the simulator. A simulated crash loses all unflushed writes.

use std::{
    collections::{BTreeMap, HashMap, btree_map},
    ops::{Bound, Range},
    sync::{Arc, Mutex, MutexGuard},
};

use galoo_proto::{Hlc, Keyspace};

use super::{
    Change, Direction, Engine, Family, Reader, Rows, WriteBatch,
    gc::{GcGuard, GcTimes},
};
use crate::{Result, cell, key, scan::Step};

type Table = BTreeMap<Vec<u8>, Vec<u8>>;

const FAMILIES: usize = Family::ALL.len();

#[derive(Default)]
struct Tables {
    /// One table per column family.
    live: [Arc<Table>; FAMILIES],
    /// An undo log: the last flushed value of each row that has changed since the flush.
    flushed: [HashMap<Vec<u8>, Option<Vec<u8>>, foldhash::fast::RandomState>; FAMILIES],
    gc_times: BTreeMap<Keyspace, Hlc>,
}

impl Tables {
    fn set(&mut self, family: Family, key: Vec<u8>, value: Option<Vec<u8>>) {
        let table = Arc::make_mut(&mut self.live[family as usize]);
        let before = match value {
            Some(value) => table.insert(key.clone(), value),
            None => table.remove(&key),
        };
        self.flushed[family as usize].entry(key).or_insert(before);
    }
}

/// An in-memory [`Engine`]. Clones share the same tables.
#[derive(Clone, Default)]
pub struct MemoryEngine {
    tables: Arc<Mutex<Tables>>,
    snapshots: Arc<GcTimes>,
}

impl MemoryEngine {
    /// Discards all unflushed writes, as a power loss would.
    pub fn crash(&self) {
        let Tables { live, flushed, .. } = &mut *self.lock();
        for (live, flushed) in live.iter_mut().zip(flushed) {
            let live = if flushed.is_empty() { continue } else { Arc::make_mut(live) };
            for (key, value) in std::mem::take(flushed) {
                match value {
                    Some(value) => live.insert(key, value),
                    None => live.remove(&key),
                };
            }
        }
    }

    fn lock(&self) -> MutexGuard<'_, Tables> {
        self.tables.lock().expect("tables lock is poisoned")
    }
}

struct View {
    tables: [Arc<Table>; FAMILIES],
    _gc_guard: GcGuard,
}

/// A scan over a snapshot.
struct ViewRows<'a> {
    rows: btree_map::Range<'a, Vec<u8>, Vec<u8>>,
    direction: Direction,
}

impl Rows for ViewRows<'_> {
    fn next(&mut self) -> Result<Option<(&[u8], &[u8])>> {
        let next = match self.direction {
            Direction::Forward => self.rows.next(),
            Direction::Backward => self.rows.next_back(),
        };
        Ok(next.map(|(key, value)| (key.as_slice(), value.as_slice())))
    }
}

/// A scan over a copy of the live rows, made when the scan was opened.
struct LiveRows {
    rows: std::vec::IntoIter<(Vec<u8>, Vec<u8>)>,
    current: Option<(Vec<u8>, Vec<u8>)>,
}

impl Rows for LiveRows {
    fn next(&mut self) -> Result<Option<(&[u8], &[u8])>> {
        self.current = self.rows.next();
        Ok(self.current.as_ref().map(|(key, value)| (key.as_slice(), value.as_slice())))
    }
}

fn part<'a>(table: &'a Table, range: &Range<&[u8]>) -> btree_map::Range<'a, Vec<u8>, Vec<u8>> {
    // `BTreeMap::range` panics if the end is before the start.
    let end = range.end.max(range.start);
    table.range::<[u8], _>((Bound::Included(range.start), Bound::Excluded(end)))
}

impl Reader for View {
    fn get(&self, family: Family, key: &[u8]) -> Result<Option<Vec<u8>>> {
        Ok(self.tables[family as usize].get(key).cloned())
    }

    fn rows(&self, family: Family, range: Range<&[u8]>, direction: Direction) -> Result<Box<dyn Rows + '_>> {
        Ok(Box::new(ViewRows { rows: part(&self.tables[family as usize], &range), direction }))
    }
}

impl Reader for MemoryEngine {
    fn get(&self, family: Family, key: &[u8]) -> Result<Option<Vec<u8>>> {
        Ok(self.lock().live[family as usize].get(key).cloned())
    }

    fn get_many(&self, family: Family, keys: &[Vec<u8>]) -> Result<Vec<Option<Vec<u8>>>> {
        let tables = self.lock();
        Ok(keys.iter().map(|key| tables.live[family as usize].get(key).cloned()).collect())
    }

    fn rows(&self, family: Family, range: Range<&[u8]>, direction: Direction) -> Result<Box<dyn Rows + '_>> {
        let tables = self.lock();
        let rows = part(&tables.live[family as usize], &range);
        let mut rows: Vec<_> = rows.map(|(key, value)| (key.clone(), value.clone())).collect();
        if direction == Direction::Backward {
            rows.reverse();
        }
        Ok(Box::new(LiveRows { rows: rows.into_iter(), current: None }))
    }
}

impl Engine for MemoryEngine {
    fn write(&self, batch: WriteBatch) -> Result<()> {
        let mut tables = self.lock();
        for change in batch.changes {
            match change {
                Change::Put(family, key, value) => tables.set(family, key, Some(value)),
                Change::Delete(family, key) => tables.set(family, key, None),
                Change::DeleteRange(family, range) => {
                    let rows = part(&tables.live[family as usize], &(&range.start..&range.end));
                    let keys: Vec<_> = rows.map(|(key, _)| key.clone()).collect();
                    keys.into_iter().for_each(|key| tables.set(family, key, None));
                }
            }
        }
        Ok(())
    }

    fn snapshot(&self) -> Arc<dyn Reader> {
        let gc_guard = self.snapshots.hold();
        Arc::new(View { tables: self.lock().live.clone(), _gc_guard: gc_guard })
    }

    fn flush(&self) -> Result<()> {
        self.lock().flushed.iter_mut().for_each(HashMap::clear);
        Ok(())
    }

    fn compact(&self, family: Family, range: Option<Range<&[u8]>>) -> Result<()> {
        let Tables { live, flushed, gc_times } = &mut *self.lock();
        let live = &mut live[family as usize];
        let flushed = &mut flushed[family as usize];
        for (keyspace, gc) in gc_times {
            let of_keyspace = key::keyspace_range(*keyspace);
            let is_meant = |key: &Vec<u8>| {
                of_keyspace.contains(key) && range.as_ref().is_none_or(|range| range.contains(&key.as_slice()))
            };
            let may_go = |key: &Vec<u8>, value: &[u8]| is_meant(key) && !cell::is_readable(family, value, *gc);
            for (_, value) in
                flushed.iter_mut().filter(|(key, value)| value.as_ref().is_some_and(|value| may_go(key, value)))
            {
                *value = None;
            }
            // Snapshots keep their own tables. A row without an undo entry also disappears from the flushed state.
            let rows = live.range(of_keyspace.clone()).filter(|(key, value)| may_go(key, value));
            let gone: Vec<_> = rows.map(|(key, _)| key.clone()).collect();
            if !gone.is_empty() {
                let live = Arc::make_mut(live);
                gone.iter().for_each(|key| drop(live.remove(key)));
            }
        }
        Ok(())
    }

    fn scrub(&self, _: &mut dyn FnMut(usize) -> Step) -> Result<bool> {
        Ok(true)
    }

    fn set_gc_time(&self, keyspace: Keyspace, gc: Hlc) {
        let mut tables = self.lock();
        let time = tables.gc_times.entry(keyspace).or_default();
        *time = gc.max(*time);
    }

    fn snapshot_mark(&self) -> u64 {
        self.snapshots.mark()
    }

    fn has_snapshot_before(&self, mark: u64) -> bool {
        self.snapshots.has_snapshot_before(mark)
    }

    fn get_persisted(&self, family: Family, key: &[u8]) -> Result<Option<Vec<u8>>> {
        let tables = self.lock();
        let changed = tables.flushed[family as usize].get(key);
        Ok(changed.cloned().unwrap_or_else(|| tables.live[family as usize].get(key).cloned()))
    }
}
