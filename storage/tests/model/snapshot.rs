//! A snapshot transfer reproduces a shard's checksum on either engine, with events in chunks and segments (P5, replicas
//! agree). Corrupt, missing and out-of-order blocks are rejected (P7, never silently wrong).

use std::{path::Path, sync::Arc};

use galoo_harness::tier;
use galoo_proto::{
    ChunkId, GameId, Hlc, Keyspace, ShardId, TokenRange,
    command::{AppendEvents, BatchId, Command, MutatePlayer, Seal, command::Body},
    value::{Event, Mutation, mutation::Change},
};
use galoo_storage::{
    compaction::{self, build_segment, commit_segment},
    engine::{Engine, Family, WriteBatch, cached::CachedEngine, memory::MemoryEngine, rocks, rocks::RocksEngine},
    key,
    segment::SegmentFiles,
    shard::{Checksum, ColocatedShard, Shard},
    snapshot::{Export, Import},
    view::View,
};
use proptest::prelude::*;
use prost::Message;

const FROM: Keyspace = Keyspace(3);
const TO: Keyspace = Keyspace(9);
const SHARD: ShardId = ShardId(5);
/// A co-located shard in the same group.
const COLOCATED: ColocatedShard = ColocatedShard { shard: ShardId(6), keyspace: Keyspace(40), range: TokenRange::FULL };

#[derive(Clone, Debug)]
enum Step {
    Append { player: u8, count: usize },
    Increment(u8),
    Seal,
    Build,
}

fn step() -> impl Strategy<Value = Step> {
    prop_oneof![
        5 => (0u8..6, 1usize..40).prop_map(|(player, count)| Step::Append { player, count }),
        2 => (0u8..6).prop_map(Step::Increment),
        2 => Just(Step::Seal),
        1 => Just(Step::Build),
    ]
}

fn engine(dir: &Path, rocks: bool) -> Arc<dyn Engine> {
    if rocks {
        Arc::new(RocksEngine::open(&dir.join("db"), &rocks::Options::default()).expect("opens"))
    } else {
        Arc::new(MemoryEngine::default())
    }
}

fn body(step: &Step, at: u64, open: u64) -> Body {
    let range = Some(TokenRange::FULL.into());
    let batch = Some(BatchId { producer_id: "file:a:1:00".into(), number: at, registered_at: 1, ..Default::default() });
    match step {
        Step::Append { player, count } => {
            let event = |i: &usize| Event {
                player_id: format!("p{player}"),
                event_time_ms: i64::try_from(at).expect("small") * 100 + i64::try_from(*i).expect("small"),
                event_type: format!("t{}", i % 3),
                // Long and poorly compressible, so that a segment file spans several blocks.
                properties: format!(r#"{{"x":{i},"text":"{}"}}"#, noise(at * 1_000 + *i as u64, 400)),
                ..Default::default()
            };
            let events = (0..*count).collect::<Vec<_>>().iter().map(event).collect();
            Body::Append(AppendEvents { range, batch, events, ..Default::default() })
        }
        Step::Increment(player) => {
            let change = Some(Change::Increment(1));
            let mutation = Mutation { family: "s".into(), qualifier: "gold".into(), change, ..Mutation::default() };
            let player_id = format!("p{player}");
            Body::Mutate(MutatePlayer { range, batch, player_id, mutations: vec![mutation], ..MutatePlayer::default() })
        }
        Step::Seal | Step::Build => Body::Seal(Seal { chunk: open }),
    }
}

fn noise(mut state: u64, length: usize) -> String {
    let letter = |_| {
        state = state.wrapping_mul(6_364_136_223_846_793_005).wrapping_add(1_442_695_040_888_963_407);
        char::from(b'a' + u8::try_from((state >> 33) % 26).expect("small"))
    };
    (0..length).map(letter).collect()
}

fn view(engine: &Arc<dyn Engine>, keyspace: Keyspace, files: &Arc<SegmentFiles>) -> View {
    View::open(engine.snapshot(), keyspace, files.clone()).expect("opens").expect("holds a shard")
}

/// Applies the steps and returns the last index.
fn fill(engine: &Arc<dyn Engine>, files: &Arc<SegmentFiles>, at: (Keyspace, ShardId), steps: &[Step]) -> u64 {
    let (keyspace, id) = at;
    let mut shard =
        Shard::open(engine.clone(), files.clone(), keyspace, id, GameId(1), TokenRange::FULL).expect("opens");
    for (at, step) in (1..).zip(steps) {
        let open = shard.state().open.unwrap_or_default().id;
        let command = Command { version: 1, hlc: Hlc::from_millis(at).0, body: Some(body(step, at, open)) };
        shard.apply(at, &[&command.encode_to_vec()]).expect("applies");
        if matches!(step, Step::Build) {
            let sealed = shard.state().open.unwrap_or_default().id - 1;
            let view = view(engine, keyspace, files);
            let first = view.sources().expect("reads").iter().find_map(|source| match source {
                galoo_storage::view::Source::Chunk(chunk) if chunk.id <= sealed => Some(chunk.id),
                _ => None,
            });
            if let Some(first) = first {
                let record = build_segment(&view, files, keyspace, ChunkId(first), ChunkId(sealed), Default::default())
                    .expect("builds");
                assert!(commit_segment(engine, keyspace, &record).expect("commits"));
            }
        }
    }
    shard.applied()
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(tier::pick(6, 24)))]
    #[test]
    fn a_transferred_snapshot_equals_its_source(steps in prop::collection::vec(step(), 1..30), rocks: bool, block_bytes in 200usize..20_000, flip: u64) {
        let dirs = [tempfile::tempdir().expect("directory"), tempfile::tempdir().expect("directory")];
        let engines = [engine(dirs[0].path(), rocks), engine(dirs[1].path(), !rocks)];
        let files = dirs.each_ref().map(|dir| Arc::new(SegmentFiles::new(&dir.path().join("segments")).expect("directory")));
        let applied = fill(&engines[0], &files[0], (FROM, SHARD), &steps);
        // In half of the cases, a co-located shard applies a suffix of the steps.
        let others = &steps[usize::try_from(flip).unwrap_or(0) % steps.len()..];
        let has_colocated = flip.is_multiple_of(2);
        if has_colocated {
            fill(&engines[0], &files[0], (COLOCATED.keyspace, COLOCATED.shard), others);
            let mut batch = WriteBatch::default();
            COLOCATED.put(FROM, &mut batch);
            engines[0].write(batch).expect("writes");
        }
        let sums = |at: usize, keyspaces: [Keyspace; 2]| {
            let some = keyspaces.into_iter().take(1 + usize::from(has_colocated));
            some.map(|keyspace| Checksum::of(&view(&engines[at], keyspace, &files[at])).expect("reads")).collect::<Vec<_>>()
        };
        let expected = sums(0, [FROM, COLOCATED.keyspace]);
        let export = Export::of_shards(engines[0].snapshot(), FROM, &files[0]).expect("freezes").with_block_bytes(block_bytes);
        // The export is a snapshot, so destroying the keyspace does not affect it.
        let destroyed = galoo_storage::compaction::destroy_keyspace(&engines[0], FROM).expect("destroys");
        prop_assert_eq!(destroyed.len(), expected.len());
        destroyed.iter().for_each(|keyspace| files[0].remove_keyspace(*keyspace).expect("removes"));

        let mut import = Import::new(engines[1].clone(), TO, Some(files[1].clone())).expect("fresh");
        let mut last: Option<Vec<u8>> = None;
        while let Some(cursor) = import.cursor().map(<[u8]>::to_vec) {
            let block = export.block(&cursor).expect("a block");
            prop_assert_eq!(&block, &export.block(&cursor).expect("again"), "a block does not change");
            let mut corrupt = block.to_vec();
            let at = usize::try_from(flip % block.len() as u64).expect("small");
            corrupt[at] ^= 1 << (flip >> 61);
            prop_assert!(import.take(&corrupt).is_err(), "a flipped bit gets in");
            prop_assert!(import.take(&block[..block.len() - 1]).is_err(), "a torn block gets in");
            if let Some(last) = &last {
                prop_assert!(import.take(last).is_err(), "a block gets in twice");
            }
            import.take(&block).expect("taken");
            last = Some(block.to_vec());
        }
        import.finish_shard(SHARD, applied).expect("finished");
        prop_assert_eq!(sums(1, [TO, Keyspace(TO.0 + 1)]), expected);
        let shard = Shard::open(engines[1].clone(), files[1].clone(), TO, SHARD, GameId(1), TokenRange::FULL).expect("opens");
        prop_assert_eq!(shard.persisted().expect("reads"), applied, "it survives a crash");
        prop_assert!(Import::new(engines[1].clone(), TO, None).is_err(), "the keyspace is not fresh any more");
    }
}

#[test]
fn row_snapshots_transfer_and_incomplete_or_mismatched_imports_are_rejected() {
    let dir = tempfile::tempdir().expect("directory");
    let (from, to) = (engine(dir.path(), false), engine(dir.path(), false));
    let mut batch = galoo_storage::engine::WriteBatch::default();
    // These key tags belong to no row kind of a shard.
    for row in 100..200u8 {
        batch.put(Family::Meta, [FROM.0.to_be_bytes().as_slice(), &[row]].concat(), vec![row; 50]);
    }
    batch.put(Family::Meta, [(FROM.0 + 1).to_be_bytes().as_slice(), &[7]].concat(), vec![7]);
    from.write(batch).expect("writes");
    let export = Export::of_rows(from.snapshot(), FROM).with_block_bytes(500);
    let transfer = |blocks: usize| {
        let mut import = Import::new(to.clone(), TO, None).expect("fresh");
        for _ in 0..blocks {
            let Some(cursor) = import.cursor().map(<[u8]>::to_vec) else { break };
            import.take(&export.block(&cursor).expect("a block")).expect("taken");
        }
        import
    };
    assert!(transfer(3).finish().is_err(), "blocks are missing");
    galoo_storage::compaction::destroy_keyspace(&to, TO).expect("destroys");
    transfer(usize::MAX).finish().expect("finished");
    for row in 100..200u8 {
        let key = [TO.0.to_be_bytes().as_slice(), &[row]].concat();
        assert_eq!(to.get_persisted(Family::Meta, &key).expect("reads"), Some(vec![row; 50]));
    }
    galoo_storage::compaction::destroy_keyspace(&to, TO).expect("destroys");
    assert!(transfer(usize::MAX).finish_shard(SHARD, 1).is_err(), "there is no such shard in it");
    assert!(export.block(&[9]).is_err(), "a cursor of no block");
}

/// Golden bytes of a snapshot block, which detect any change to the format.
#[test]
fn a_golden_snapshot_block_is_imported() {
    let golden: &[u8] = &[
        1, 1, 0, 0, 0, 0, 0, 0, 0, 0, // version, kind (rows), empty cursor, empty next cursor (last block)
        1, 2, 0, 0, 0, 0xaa, 0xbb, 1, 0, 0, 0, 0xcc, // cells: key aabb, value cc
    ];
    let golden = [golden, &crc32fast::hash(golden).to_le_bytes()].concat();
    let engine: Arc<dyn Engine> = Arc::new(MemoryEngine::default());
    let mut import = Import::new(engine.clone(), TO, None).expect("fresh");
    import.take(&golden).expect("taken");
    import.finish().expect("finished");
    let key = [TO.0.to_be_bytes().as_slice(), &[0xaa, 0xbb]].concat();
    assert_eq!(engine.get(Family::Cells, &key).expect("reads"), Some(vec![0xcc]));
    assert_eq!(Export::of_rows(engine.snapshot(), TO).block(&[]).expect("a block"), golden);
}

#[test]
fn many_rows_are_ingested_whole_and_an_interrupted_import_leaves_only_an_orphan() {
    const ROWS: u32 = 20_000;
    let key = |keyspace, row: u32| [key::keyspace_range(keyspace).start.as_slice(), &row.to_be_bytes()].concat();
    let value = |row: u32| row.to_le_bytes().repeat(150);
    let source = MemoryEngine::default();
    let mut batch = WriteBatch::default();
    for family in [Family::Cells, Family::Chunks, Family::Rollups, Family::History] {
        (0..ROWS).for_each(|row| batch.put(family, key(FROM, row), value(row)));
    }
    batch.put(Family::Producers, key(FROM, 1), value(1));
    source.write(batch).expect("writes");
    let export = Export::of_rows(source.snapshot(), FROM);

    let dir = tempfile::tempdir().expect("directory");
    let open = || -> Arc<dyn Engine> {
        let rocks = RocksEngine::open(dir.path(), &rocks::Options::default()).expect("opens");
        Arc::new(CachedEngine::new(Arc::new(rocks), 1 << 20, 1))
    };
    let take_all = |engine: &Arc<dyn Engine>| {
        let mut import = Import::new(engine.clone(), TO, None).expect("is empty");
        while let Some(cursor) = import.cursor() {
            import.take(&export.block(cursor).expect("exports")).expect("imports");
        }
        import
    };

    // Without a flush, dropping the engine is a crash. The first rows have been ingested by then.
    drop(take_all(&open()));
    let leftover = dir.path().join("7.ingest");
    std::fs::write(&leftover, b"rows").expect("writes");
    let engine = open();
    assert!(!leftover.exists());
    assert_eq!(compaction::keyspaces(engine.as_ref()).expect("reads"), [TO].into());

    // The keyspace is used again while its deletion is only in a memtable.
    compaction::destroy_keyspace(&engine, TO).expect("destroys");
    assert_eq!(engine.get(Family::Cells, &key(TO, 5)).expect("reads"), None);
    let before = engine.snapshot();
    take_all(&engine).finish().expect("finishes");
    assert_eq!(engine.get(Family::Cells, &key(TO, 5)).expect("reads"), Some(value(5)));
    assert_eq!(before.get(Family::Cells, &key(TO, 5)).expect("reads"), None);
    drop((before, engine));

    let imported = Export::of_rows(open().snapshot(), TO).with_block_bytes(usize::MAX);
    let exported = export.with_block_bytes(usize::MAX);
    assert!(imported.block(&[]).expect("exports") == exported.block(&[]).expect("exports"));
}
