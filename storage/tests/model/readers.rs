//! Readers that run concurrently with background work see every event exactly once.

use std::{
    collections::BTreeSet,
    sync::mpsc::{self, TryRecvError},
    thread,
};

use galoo_storage::rollup::{
    Definition,
    aggregate::cell::Value,
    read::{Parts, RollupRows, Slice, cache::RollupCache},
};

use super::*;

/// Views opened during sealing, materialization, segment builds, merges, packing and flushes contain every event once,
/// as does each tier of their rollups (INV-S4; P4, rollup = raw).
#[test]
fn every_event_is_read_once_during_concurrent_compaction() {
    let dir = tempfile::tempdir().expect("directory");
    let engine = RocksEngine::open(&dir.path().join("data"), &rocks::Options::default()).expect("opens");
    let engine: Arc<dyn Engine> = Arc::new(engine);
    let mut world = World::new(&dir.path().join("segments"), engine.clone(), None);
    let live = rollups::Live::from([(2, Default::default())]);
    world.apply(Body::DefineRollup(rollups::definition(2)));
    let definition = Arc::new(Definition::parse(&rollups::definition(2)).expect("valid"));
    let (files, indexes) = (world.files.clone(), world.indexes.clone());
    let read = |cache: &RollupCache| {
        let view = View::open(engine.snapshot(), KEYSPACE, files.clone()).expect("opens").expect("something");
        let view = view.with_indexes(indexes.clone());
        let last = view.state().last_seq;
        let seqs = view.events_after(Seq(0), EventFilter::default()).map(|event| event.expect("reads").seq);
        assert!(seqs.eq(1..=last), "not every event once up to #{last}");
        let pages = (0..4).map(|player| {
            let filter = EventFilter::player(&format!("p{player}"));
            view.player_page(&filter, &Column::event(None), Direction::Backward, None, usize::MAX).expect("reads")
        });
        let seqs: BTreeSet<_> = pages.flat_map(|page| page.events).map(|event| event.seq).collect();
        assert!(seqs.into_iter().eq(1..=last), "not every player's event up to #{last}");
        for tier in 0..definition.tiers.len() {
            let slice =
                Slice { definition: definition.clone(), tier, buckets_ms: i64::MIN..i64::MAX, parts: Parts::ALL };
            let mut rows = RollupRows::open(std::slice::from_ref(&view), &slice, cache).expect("opens");
            let mut events = 0;
            while let Some(row) = rows.next().expect("reads") {
                let Value::Int(count) = row.value(0).expect("fits") else { panic!("no count") };
                events += count.cast_unsigned();
            }
            assert_eq!(events, last, "tier {tier}");
        }
    };
    thread::scope(|scope| {
        // Each reader stops when its sender is dropped, which also happens if the writer panics.
        let _readers = [(); 2].map(|()| {
            let (reads, ended) = mpsc::channel::<()>();
            scope.spawn(|| {
                let (ended, cache) = (ended, RollupCache::default());
                while ended.try_recv() == Err(TryRecvError::Empty) {
                    read(&cache);
                }
                read(&cache);
            });
            reads
        });
        for round in 0..400u32 {
            let events = (0..8u8).map(|at| event((at % 4, i64::from(round) % 50 + i64::from(at), at % 6)));
            world.apply(append(None, events.collect()));
            if round % 3 == 0 {
                row_files::sort(&world);
                row_files::catch_up(&world);
            }
            match round % 8 {
                0 | 3 => {
                    world.seal();
                }
                1 | 5 => rollups::materialize_all(&world.view(), &world.engine, &live),
                2 => rollups::pack(&world.view(), &world.engine, &live, 40, 3),
                4 => world.build(),
                6 if round % 16 == 6 => {
                    let segments = merges::segments(&world);
                    assert!(segments.len() < 2 || merges::merge(&mut world, &segments));
                }
                _ => {
                    world.flush();
                    world.retired.sweep(world.engine.as_ref(), &world.files).expect("sweeps");
                }
            }
        }
    });
}
