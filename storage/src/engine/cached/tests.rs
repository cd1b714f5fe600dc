use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};

use proptest::prelude::*;

use super::*;
use crate::{
    engine::memory::MemoryEngine,
    key::{self, RowKind},
};

/// The kinds of cached and uncached rows in the producers column family.
const KINDS: [RowKind; 4] = [RowKind::Outcome, RowKind::Locks, RowKind::Intent, RowKind::Leaderboard];
/// The end of keyspace 255 is shorter than a key.
const KEYSPACES: [u64; 3] = [254, 255, 256];

fn row(number: usize) -> Vec<u8> {
    [KEYSPACES[number / 8].to_be_bytes().as_slice(), &[KINDS[number / 2 % 4].into(), (number % 2) as u8]].concat()
}

fn cached(bytes_max: usize) -> (MemoryEngine, CachedEngine) {
    let memory = MemoryEngine::default();
    (memory.clone(), CachedEngine::new(Arc::new(memory), bytes_max, 1))
}

fn put(key: &[u8], value: &[u8]) -> WriteBatch {
    let mut batch = WriteBatch::default();
    batch.put(Family::Cells, key.to_vec(), value.to_vec());
    batch
}

proptest! {
    #[test]
    fn lookups_equal_those_of_the_engine_in_every_snapshot(
        batches in prop::collection::vec(prop::collection::vec((0..12u8, 0..24usize, 0..24usize), 0..5), 1..24),
        family in prop::sample::select(&Family::ALL[..]),
        bytes_max in prop::sample::select(&[0, 16 << 10, 1 << 20][..]),
    ) {
        let (memory, engine) = cached(bytes_max);
        let keys: Vec<_> = (0..24).map(row).collect();
        let mut snapshots = Vec::new();
        for (round, changes) in batches.into_iter().enumerate() {
            let mut batch = WriteBatch::default();
            for (kind, a, b) in changes {
                match kind {
                    0 => batch.delete_range(family, row(a.min(b))..row(a.max(b))),
                    1 => batch.delete_range(family, key::keyspace_range(Keyspace(KEYSPACES[a / 8]))),
                    2 | 3 => batch.delete(family, row(a)),
                    4 => batch.put(family, row(a), vec![round as u8; 20 << 10]),
                    _ => batch.put(family, row(a), vec![round as u8; b]),
                }
            }
            engine.write(batch).unwrap();
            snapshots.push((engine.snapshot(), memory.snapshot()));

            // Old snapshots are read first, so that they try to fill the cache.
            for (snapshot, expected) in &snapshots {
                prop_assert!(snapshot.get_many(family, &keys).unwrap() == expected.get_many(family, &keys).unwrap());
            }
            for key in &keys {
                prop_assert!(engine.get(family, key).unwrap() == memory.get(family, key).unwrap());
            }
            prop_assert!(engine.load().unwrap().row_cache_bytes <= bytes_max as u64);
        }
    }
}

#[test]
fn the_stamp_of_a_column_catalog_changes_only_with_the_catalog() {
    let (_, engine) = cached(1 << 20);
    let keyspace = Keyspace(KEYSPACES[0]);
    let write = |change: &dyn Fn(&mut WriteBatch)| {
        let before = engine.snapshot();
        let stamp = before.columns_stamp(keyspace);
        let mut batch = WriteBatch::default();
        change(&mut batch);
        engine.write(batch).unwrap();
        let is_same = engine.snapshot().columns_stamp(keyspace) == stamp;
        assert_eq!(before.columns_stamp(keyspace), stamp.filter(|_| is_same), "an outdated snapshot has no stamp");
        is_same
    };
    assert!(write(&|batch| batch.put(Family::Meta, key::state(keyspace), vec![1])));
    assert!(!write(&|batch| batch.put(Family::Meta, key::qualifier(keyspace, "f", "q"), vec![1])));
    assert!(!write(&|batch| batch.delete(Family::Meta, key::qualifier(keyspace, "f", "q"))));
    assert!(!write(&|batch| batch.delete_range(Family::Meta, key::column_groups(keyspace))));
}

#[test]
fn a_row_stays_cached_across_writes_and_unrelated_range_deletes() {
    let (_, engine) = cached(1 << 20);
    let key = row(0);
    engine.write(put(&key, b"1")).unwrap();
    assert_eq!(engine.get_cached(Family::Cells, &key), None, "a write does not admit a row");
    engine.get(Family::Cells, &key).unwrap();
    let before = engine.snapshot();

    let mut batch = put(&key, b"2");
    batch.delete_range(Family::Producers, key::all_outcomes(Keyspace(KEYSPACES[0])));
    batch.delete_range(Family::Chunks, key::keyspace_range(Keyspace(KEYSPACES[0])));
    engine.write(batch).unwrap();
    assert_eq!(engine.snapshot().get_cached(Family::Cells, &key), Some(Some(b"2".to_vec())));
    assert_eq!(before.get_cached(Family::Cells, &key), None);
}

#[test]
fn a_fill_that_races_with_a_write_is_discarded() {
    let cache = RowCache::new(1 << 20, 1);
    let key = row(0);
    let location = cache.locate(Family::Cells, &key).unwrap();
    let read_at = cache.now();
    let write = cache.begin_write(&put(&key, b"new"));
    cache.fill(&location, Some(b"old"), cache.now());
    assert_eq!(cache.get(&location, cache.now()), None);
    cache.end_write(write, true);
    cache.fill(&location, Some(b"old"), read_at);
    assert_eq!(cache.get(&location, cache.now()), None);
}

#[test]
fn failed_and_overlapping_writes_leave_no_entry() {
    let cache = RowCache::new(1 << 20, 1);
    let key = row(0);
    let location = cache.locate(Family::Cells, &key).unwrap();
    cache.fill(&location, None, cache.now());
    cache.end_write(cache.begin_write(&put(&key, b"1")), false);
    assert_eq!(cache.get(&location, cache.now()), None);

    cache.fill(&location, None, cache.now());
    let first = cache.begin_write(&put(&key, b"1"));
    cache.end_write(cache.begin_write(&put(&key, b"2")), true);
    assert_eq!(cache.get(&location, cache.now()), None);
    cache.end_write(first, true);
    assert_eq!(cache.get(&location, cache.now()), None);
}

#[test]
fn concurrent_readers_see_every_returned_write_and_whole_batches() {
    let (_, engine) = cached(1 << 20);
    let keys = [row(0), row(1), row(8)];
    let returned = AtomicU64::new(0);
    let is_done = AtomicBool::new(false);
    let number = |reader: &dyn Reader, key: &[u8]| {
        reader.get(Family::Cells, key).unwrap().map_or(0, |value| u64::from_be_bytes(value.try_into().unwrap()))
    };
    std::thread::scope(|scope| {
        for _ in 0..2 {
            scope.spawn(|| {
                while !is_done.load(Ordering::SeqCst) {
                    let floor = returned.load(Ordering::SeqCst);
                    let latest = keys.each_ref().map(|key| number(&engine, key));
                    assert!(floor <= latest[0] && latest.is_sorted(), "{floor}, {latest:?}");
                    let together = engine.get_many(Family::Cells, &keys).unwrap();
                    assert!(together.iter().all(|value| *value == together[0]), "{together:?}");
                    let snapshot = engine.snapshot();
                    let seen = keys.each_ref().map(|key| number(snapshot.as_ref(), key));
                    assert!(seen == [seen[0]; 3] && latest[2] <= seen[0], "{latest:?}, {seen:?}");
                }
            });
        }
        for round in 1..=20_000_u64 {
            let mut batch = WriteBatch::default();
            if round % 7 == 0 {
                batch.delete_range(Family::Cells, key::keyspace_range(Keyspace(KEYSPACES[0])));
            }
            keys.iter().for_each(|key| batch.append(put(key, &round.to_be_bytes())));
            engine.write(batch).unwrap();
            returned.store(round, Ordering::SeqCst);
        }
        is_done.store(true, Ordering::SeqCst);
    });
}
