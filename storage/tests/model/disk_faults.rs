//! Files that become corrupt while they are open cause errors, never wrong results or a crash (P7, never silently
//! wrong).

use std::{fs, os::unix::fs::FileExt};

use galoo_proto::{SegmentId, record};
use galoo_storage::{Error, engine::WriteBatch};

use super::*;

/// Builds one segment of more than 1 MiB and reads all of it, so that its file is open and every block was verified.
fn verified_segment(dir: &Path) -> (World, Arc<record::Segment>, fs::File) {
    let mut world = World::new(dir, Arc::new(MemoryEngine::default()), None);
    let noisy = |number: u64| {
        let hash = |seed: u64| xxhash_rust::xxh3::xxh3_64_with_seed(&number.to_le_bytes(), seed);
        let noise: Vec<String> = (0..64).map(|seed| format!("{:016x}", hash(seed))).collect();
        Event { properties: format!(r#"{{"noise":"{}"}}"#, noise.concat()), ..event((0, 1, 0)) }
    };
    world.apply(append(None, (0..3_000).map(noisy).collect()));
    world.seal();
    world.build();
    let Source::Segment(record) = world.view().sources().expect("reads")[0].clone() else { panic!("no segment") };
    let path = world.files.path(KEYSPACE, SegmentId(record.id));
    let content = fs::read(&path).expect("reads");
    assert!(content.len() > 1 << 20, "the read must be large enough to use a mapped buffer");
    assert!(read(&world, &record, 0, content.len()).expect("reads") == content);
    let file = fs::OpenOptions::new().read(true).write(true).open(path).expect("opens");
    (world, record, file)
}

fn read(world: &World, record: &record::Segment, offset: u64, length: usize) -> Result<Vec<u8>, Error> {
    let found =
        world.files.serve_range(world.engine.snapshot().as_ref(), KEYSPACE, SegmentId(record.id), offset, length)?;
    Ok(found.expect("the segment exists").to_vec())
}

fn flip_bit(file: &fs::File, offset: u64) {
    let mut byte = [0];
    file.read_exact_at(&mut byte, offset).expect("reads");
    file.write_all_at(&[byte[0] ^ 1], offset).expect("writes");
}

#[test]
fn a_block_corrupted_after_its_first_check_is_an_error() {
    let dir = tempfile::tempdir().expect("directory");
    let (world, record, file) = verified_segment(dir.path());
    let offset = record.file_bytes / 2;
    flip_bit(&file, offset);
    let found = read(&world, &record, offset, 1);
    assert!(matches!(found, Err(Error::CorruptSegment(_))), "{found:?}");
    assert_eq!(world.files.quarantined().len(), 1);
    assert!(Checksum::of(&world.view()).is_err());
}

#[test]
fn a_file_that_is_truncated_while_open_is_an_error() {
    let dir = tempfile::tempdir().expect("directory");
    let (world, _, file) = verified_segment(dir.path());
    file.set_len(0).expect("truncates");
    let error = Checksum::of(&world.view()).expect_err("the file is empty").to_string();
    assert!(error.contains("unexpected end of file"), "{error}");
    assert_eq!(world.files.quarantined().len(), 1);
}

/// An erasure is complete only once a compaction has removed the player's rows from the engine's files.
#[test]
fn a_failed_compaction_is_an_error() {
    let dir = tempfile::tempdir().expect("directory");
    let engine = RocksEngine::open(dir.path(), &rocks::Options::default()).expect("opens");
    let mut batch = WriteBatch::default();
    (0..20_000u32).for_each(|row| batch.put(Family::Cells, row.to_be_bytes().to_vec(), row.to_le_bytes().repeat(8)));
    engine.write(batch).expect("writes");
    engine.flush().expect("flushes");
    let files = fs::read_dir(dir.path()).expect("lists").map(|entry| entry.expect("lists").path());
    let table = files.filter(|path| path.extension().is_some_and(|extension| extension == "sst")).max();
    let table = fs::OpenOptions::new().read(true).write(true).open(table.expect("a table file")).expect("opens");
    // This offset is in a data block, which only the compaction reads.
    flip_bit(&table, table.metadata().expect("has a length").len() / 4);

    let mut batch = WriteBatch::default();
    batch.delete(Family::Cells, 7u32.to_be_bytes().to_vec());
    engine.write(batch).expect("writes");
    // RocksDB refuses to start the second compaction, which must not count as a success either.
    for attempt in 0..2 {
        assert!(engine.compact(Family::Cells, None).is_err(), "attempt {attempt}");
    }
}
