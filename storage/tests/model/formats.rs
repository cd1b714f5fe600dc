//! Persisted formats stay readable and byte-identical. Corruption is detected or harmless and never causes a wrong
//! result (P7, never silently wrong).
//!
//! The tests use a shard with rows of every kind. `tests/golden` has its bytes in one directory per format version.
//! After an intended format change, run with `GALOO_BLESS=1` to write the current version's files.

use std::{fs, path::Path};

use galoo_proto::{
    SegmentId,
    command::RegisterProducer,
    record,
    rollup::Erasure,
    value::{FamilyDefinition, ListAppend},
};
use galoo_storage::{
    compaction::{commit_merge, merge_segments, retain_filter},
    engine::{Change as EngineChange, WriteBatch},
    inspect::Inspector,
    scan::Step,
    shard::FORMAT_VERSION,
};
use proptest::{
    strategy::ValueTree,
    test_runner::{Config, RngAlgorithm, TestRng, TestRunner},
};

use super::*;

pub const GOLDEN: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/tests/golden");
/// The kinds of rows in the column catalog, whose layout changed in format 12. `columns.rs` guards both layouts.
pub const COLUMN_ROWS: [&str; 3] = ["qualifier", "column group", "column"];

/// Builds a shard with rows of every kind: versioned state, producers, chunks, segments, rollups and an erasure.
fn populated(dir: &Path, engine: Arc<dyn Engine>) -> World {
    let mut world = World::new(dir, engine, None);
    let range = Some(TokenRange::FULL.into());
    let live: rollups::Live = (0..rollups::KINDS).map(|id| (id, Default::default())).collect();
    live.keys().for_each(|id| drop(world.apply(Body::DefineRollup(rollups::definition(*id)))));
    let family = |name: &str, versions_max| FamilyDefinition { name: name.into(), versions_max, ..Default::default() };
    world.apply(Body::DefineFamily(FamilyDefinition { revision: 1, ttl_ms: 60_000, ..family("matches", 3) }));
    catalog::declare(&mut world, 0b10_00_01_11);
    world.apply(Body::RegisterProducer(RegisterProducer { range, producer_id: "file:a:1:00".into() }));
    let change = |world: &mut World, player: &str, family: &str, change: Change| {
        let (family, qualifier, change) = (family.to_owned(), "one\0two".to_owned(), Some(change));
        let mutation = Mutation { family, qualifier, change, ..Mutation::default() };
        let player_id = player.to_owned();
        world.apply(Body::Mutate(MutatePlayer { range, player_id, mutations: vec![mutation], ..Default::default() }));
    };
    for step in 0..5 {
        change(&mut world, "p0", "matches", Change::Put(int(step)));
        change(&mut world, "p1", "s", Change::Increment(step));
        let text = Value { kind: Some(Kind::String(format!("é{step}"))) };
        change(&mut world, "p2", "s", Change::Append(ListAppend { value: Some(text), elements_max: 3 }));
    }
    change(&mut world, "p1", "s", Change::Delete(Null::Null.into()));
    for batch in 0..5u8 {
        let events = (0..8u8).map(|i| event((i % 4, i64::from(batch) * 7 + i64::from(i), (i + batch) % 6)));
        world.apply(append(Some(u64::from(batch)), events.collect()));
        let named = Event { event_id: format!("id{}", batch % 2), ..event((0, 33, 1)) };
        world.apply(append(None, vec![event((batch % 4, 33, 1)), named]));
        if batch == 1 {
            world.apply(Body::ForgetPlayer(ForgetPlayer { range, player_id: "p3".into(), ..Default::default() }));
        }
        if batch < 4 {
            world.seal();
        }
        if batch < 3 {
            world.build();
        }
        if batch % 2 == 0 {
            rollups::materialize_all(&world.view(), &world.engine, &live);
        }
    }
    // Enough unacknowledged outcomes to be packed into an outcome run.
    for number in 5..70 {
        let events = if number % 8 == 0 { vec![event((0, 34, 0))] } else { vec![] };
        world.apply(append(Some(number), events));
    }
    // Formats before 14 pack only these, and all formats must give the same rows.
    let keeping = live.into_iter().filter(|(id, _)| rollups::definition(*id).erasure() == Erasure::Keep).collect();
    rollups::pack(&world.view(), &world.engine, &keeping, 20, 3);
    world
}

pub fn rows(engine: &dyn Engine) -> Vec<(Family, Vec<u8>, Vec<u8>)> {
    let mut all = Vec::new();
    for family in Family::ALL {
        let range = key::keyspace_range(KEYSPACE);
        let mut rows = engine.rows(family, &range.start..&range.end, Direction::Forward).expect("reads");
        while let Some((key, value)) = rows.next().expect("reads") {
            all.push((family, key.to_vec(), value.to_vec()));
        }
    }
    all
}

fn bytes(digits: &str) -> Vec<u8> {
    hex::decode(digits).expect("hexadecimal digits")
}

/// Returns an engine that contains the rows of a golden directory.
fn engine_of(golden: &Path) -> Arc<dyn Engine> {
    let (engine, mut batch) = (MemoryEngine::default(), WriteBatch::default());
    for line in fs::read_to_string(golden.join("rows.txt")).expect("reads").lines() {
        let [family, key, value] = line.split(' ').collect::<Vec<_>>()[..] else { panic!("{line}") };
        let family = Family::ALL.into_iter().find(|candidate| candidate.name() == family).expect("a family");
        batch.put(family, bytes(key), bytes(value));
    }
    assert!(batch.changes().iter().all(|change| matches!(change, EngineChange::Put(..))));
    engine.write(batch).expect("writes");
    Arc::new(engine)
}

/// Copies a golden segment to the path at which its shard expects it.
fn install_segment(golden: &Path, files: &SegmentFiles, segment: &record::Segment) {
    let to = files.path(KEYSPACE, SegmentId(segment.id));
    fs::create_dir_all(to.parent().expect("a directory")).expect("makes");
    fs::copy(golden.join(to.file_name().expect("a name")), to).expect("copies");
}

/// Normalizes a row's debug text: removes format versions, the length and checksums of a segment's file, and the
/// trailing fields that only newer versions write.
fn without_version(row: &str) -> String {
    let mut row = row.to_owned();
    for (from, until) in [
        ("ShardState { version: ", ","),
        ("Segment { version: ", ","),
        (", file_bytes: ", ", players: "),
        (", last_bucket_ms: ", " }"),
        (", properties_revision: ", " }"),
        (", expiry: ", " }"),
    ] {
        if let Some((before, rest)) =
            row.split_once(from).and_then(|(before, rest)| Some((before, rest.split_once(until)?.1)))
        {
            row = format!("{before}{until}{rest}");
        }
    }
    row
}

/// Returns all decoded rows and events of a shard, or the first read error.
fn content(engine: &Arc<dyn Engine>, files: &Arc<SegmentFiles>) -> galoo_storage::Result<Vec<String>> {
    let inspector = Inspector::open(engine.clone(), [KEYSPACE])?;
    let mut all = Vec::new();
    for family in Family::ALL {
        let mut failed = None;
        inspector.rows(KEYSPACE, family, &mut |_, row| {
            row.map(|row| all.push(without_version(&format!("{row:?}")))).map_err(|error| failed = Some(error)).is_ok()
        })?;
        failed.map_or(Ok(()), Err)?;
    }
    let view = View::open(engine.snapshot(), KEYSPACE, files.clone())?;
    for event in view.iter().flat_map(|view| view.events_after(Seq(0), EventFilter::default())) {
        // The order of an event's properties depends on its segment.
        let StoredEvent { event, seq, ingest_hlc, .. } = event?;
        let (player, time_ms, event_type, mut properties) = event_content(&event.expect("an event"));
        properties.sort_all_objects();
        all.push(format!("{seq} {ingest_hlc} {player} {time_ms} {event_type} {properties}"));
    }
    Ok(all)
}

/// Compares lines with a golden file of the current format version.
pub fn expect_lines(name: &str, found: &[String]) {
    let golden = Path::new(GOLDEN).join(format!("v{FORMAT_VERSION}"));
    if std::env::var_os("GALOO_BLESS").is_some() {
        fs::create_dir_all(&golden).expect("makes");
        fs::write(golden.join(name), found.join("\n") + "\n").expect("writes");
    }
    let expected = fs::read_to_string(golden.join(name)).expect("reads");
    for (found, expected) in found.iter().zip(expected.lines()) {
        assert_eq!(found, expected, "{name}");
    }
    assert_eq!(found.len(), expected.lines().count(), "{name}");
}

/// Every key, value, command and outcome of the current version matches its golden bytes, and data from older versions
/// is readable.
#[test]
fn every_format_matches_its_golden_bytes() {
    let dir = tempfile::tempdir().expect("directory");
    let world = populated(dir.path(), Arc::new(MemoryEngine::default()));
    let found: Vec<_> = rows(world.engine.as_ref())
        .iter()
        .map(|(family, key, value)| format!("{} {} {}", family.name(), hex::encode(key), hex::encode(value)))
        .collect();
    let describe = |(command, outcome): (&Vec<u8>, &Outcome)| {
        format!("{} {}", hex::encode(command), hex::encode(outcome.encode_to_vec()))
    };
    let commands: Vec<_> = world.log.iter().zip(&world.outcomes).map(describe).collect();
    let golden = Path::new(GOLDEN).join(format!("v{FORMAT_VERSION}"));
    let segments = merges::segments(&world);
    let path = |id: u64| world.files.path(KEYSPACE, SegmentId(id));
    expect_lines("rows.txt", &found);
    expect_lines("commands.txt", &commands);
    if std::env::var_os("GALOO_BLESS").is_some() {
        for segment in &segments {
            fs::copy(path(segment.id), golden.join(path(segment.id).file_name().expect("a name"))).expect("copies");
        }
    }

    let comparable = |mut rows: Vec<String>| {
        // Since format 13, a deleted cell has no row.
        rows.retain(|row| !(row.contains("CurrentCell") && row.contains("values: []")));
        rows.retain(|row| !COLUMN_ROWS.iter().any(|kind| row.contains(&format!("kind: {kind:?}"))));
        rows
    };
    let now = comparable(content(&world.engine, &world.files).expect("reads"));
    for version in fs::read_dir(GOLDEN).expect("lists") {
        let golden = version.expect("lists").path();
        let (engine, dir) = (engine_of(&golden), tempfile::tempdir().expect("directory"));
        let files = Arc::new(SegmentFiles::new(dir.path()).expect("directory"));
        segments.iter().for_each(|segment| install_segment(&golden, &files, segment));
        assert_eq!(comparable(content(&engine, &files).expect("reads")), now, "{}", golden.display());
        // Replaying each version's log gives that version's outcomes.
        let replayed: Arc<dyn Engine> = Arc::new(MemoryEngine::default());
        let mut shard = open(&replayed, &files, KEYSPACE);
        for (index, line) in (1..).zip(fs::read_to_string(golden.join("commands.txt")).expect("reads").lines()) {
            let (command, outcome) = line.split_once(' ').expect("two words");
            let outcome = Outcome::decode(bytes(outcome).as_slice()).expect("decodes");
            assert_eq!(
                only_outcome(shard.apply(index, &[&bytes(command)]).expect("applies")),
                outcome,
                "{}",
                golden.display()
            );
        }
        let cells = |engine: &Arc<dyn Engine>| -> Vec<_> {
            rows(engine.as_ref()).into_iter().filter(|row| row.0 == Family::Cells).collect()
        };
        assert_eq!(cells(&replayed), cells(&engine), "{}", golden.display());
    }
}

/// Logs and archives still have format 11. Format 12 adds deletions and changes only the inner nodes of
/// leaderboards, so the tests of its golden files also guard those of format 11.
#[test]
fn format_12_repeats_the_golden_files_of_format_11() {
    // The first field of a command and of a shard's state is its format.
    let read = |version: &str, name: &std::ffi::OsStr| {
        let bytes = fs::read(Path::new(GOLDEN).join(version).join(name)).expect("reads");
        // The column catalog has other keys in format 12.
        let is_column =
            |line: &&str| line.starts_with("meta 000000000000000305") || line.starts_with("meta 000000000000000317");
        let comparable = |text: String| text.lines().filter(|line| !is_column(line)).collect::<Vec<_>>().join("\n");
        // For a floor that an absent cell would break, format 11 has `found: -1` and format 12 has nothing. The
        // rejection occurs in an outcome, and once more in the stored copy of that outcome.
        let with_found =
            |text: String| text.replace("1a5e2a5c080d", "1a622a5c080d").replace("2a5c080d", "2a60080d22021801");
        String::from_utf8(bytes).map(|text| with_found(comparable(text)).replace("080c", "080b"))
    };
    for file in fs::read_dir(Path::new(GOLDEN).join("v11")).expect("lists") {
        let name = file.expect("lists").file_name();
        assert!(read("v11", &name) == read("v12", &name), "{}", name.display());
    }
}

/// Logs and archives still have format 12, so the tests of the golden files of format 13 must guard it too. The
/// segments, the deletions and the rows of cells differ, and have other tests.
#[test]
fn format_13_repeats_the_golden_files_of_format_12() {
    let segments = format!("meta {}", hex::encode(key::segments(KEYSPACE).start));
    for file in fs::read_dir(Path::new(GOLDEN).join("v12")).expect("lists") {
        let name = file.expect("lists").file_name().into_string().expect("a name");
        let read = |version: &str| -> Vec<String> {
            let text = fs::read_to_string(Path::new(GOLDEN).join(version).join(&name)).expect("reads");
            // The first field of a command and of a shard's state is its format.
            let is_repeated =
                |line: &&str| !line.starts_with(&segments) && (name != "rows.txt" || !line.starts_with("cells "));
            text.lines().filter(is_repeated).map(|line| line.replace("080d", "080c")).collect()
        };
        assert!(
            name.ends_with(".parquet")
                || ["merged.txt", "deletions.txt"].contains(&name.as_str())
                || read("v12") == read("v13"),
            "{name}"
        );
    }
}

/// A cluster at version 4 still writes format 13, so the tests of the golden files of format 14 must guard it too.
#[test]
fn format_14_repeats_the_golden_files_of_format_13() {
    for file in fs::read_dir(Path::new(GOLDEN).join("v13")).expect("lists") {
        let name = file.expect("lists").file_name();
        // The merged segment has its own format number. That of 13 is an example of segment format 1.
        if name == "merged.txt" || name == "281474976710657.parquet" {
            continue;
        }
        let read = |version: &str| {
            let bytes = fs::read(Path::new(GOLDEN).join(version).join(&name)).expect("reads");
            // The first field of a command and of a shard's state is its format.
            let text = String::from_utf8(bytes).map(|text| text.replace("080e", "080d"));
            // Format 14 adds a flag at the end of a closed source, and one at the end of each of its appends.
            let without_flags = |text: String| text.replace("7001\n", "\n").replace("3001\n", "\n");
            text.map(|text| if name == "undo.txt" { without_flags(text) } else { text })
        };
        assert!(read("v13") == read("v14"), "{}", name.display());
    }
}

/// Nothing writes segments of format 1, so the golden ones are the input of this merge, which `galoo compact` runs.
#[test]
fn segments_of_format_1_are_merged_into_the_current_format() {
    let golden = Path::new(GOLDEN).join("v12");
    let (engine, dir) = (engine_of(&golden), tempfile::tempdir().expect("directory"));
    let files = Arc::new(SegmentFiles::new(dir.path()).expect("directory"));
    let view = || View::open(engine.snapshot(), KEYSPACE, files.clone()).expect("opens").expect("is there");
    let events = || -> Vec<_> {
        let view = view();
        let all = view.events_after(Seq(0), EventFilter::default()).map(|event| event.expect("reads"));
        all.map(|event| (event.seq, event.ingest_hlc, event_content(event.event.as_ref().expect("event")))).collect()
    };
    let segments = merges::segments_in(&view());
    assert!(segments.len() > 1 && segments.iter().all(|segment| segment.version == 1));
    segments.iter().for_each(|segment| install_segment(&golden, &files, segment));
    let before = events();

    let retain = retain_filter(&view(), Seq(segments.last().expect("a segment").last_seq)).expect("reads");
    let merged =
        merge_segments(&files, SHARD, KEYSPACE, &segments, Layout::default(), &retain, &mut |_| Step::Continue);
    let merged = merged.expect("merges").expect("is not cancelled");
    assert_eq!(merged.version, galoo_storage::segment::FORMAT_VERSION);
    assert!(commit_merge(&engine, KEYSPACE, &segments, &merged).expect("commits"));
    assert_eq!(events(), before);
}

/// A merged segment is encoded differently from a newly built one. Its record must match the golden bytes, which covers
/// each block of the file through its CRC. Merged segments from older versions must be readable.
#[test]
fn a_merged_segment_matches_its_golden_bytes() {
    let dir = tempfile::tempdir().expect("directory");
    let mut world = populated(dir.path(), Arc::new(MemoryEngine::default()));
    let events = |view: &View| -> Vec<_> {
        let all = view.events_after(Seq(0), EventFilter::default()).map(|event| event.expect("reads"));
        // A merge may reorder an event's properties.
        all.map(|event| (event.seq, event.ingest_hlc, event_content(event.event.as_ref().expect("event")))).collect()
    };
    let now = events(&world.view());
    let inputs = merges::segments(&world);
    assert!(inputs.len() > 1 && merges::merge(&mut world, &inputs));
    let [merged] = &merges::segments(&world)[..] else { panic!("all are one") };
    let found = hex::encode(merged.encode_to_vec()) + "\n";
    let golden = Path::new(GOLDEN).join(format!("v{FORMAT_VERSION}"));
    if std::env::var_os("GALOO_BLESS").is_some() {
        let path = world.files.path(KEYSPACE, SegmentId(merged.id));
        fs::copy(&path, golden.join(path.file_name().expect("a name"))).expect("copies");
        fs::write(golden.join("merged.txt"), &found).expect("writes");
    }
    assert_eq!(found, fs::read_to_string(golden.join("merged.txt")).expect("reads"));

    for golden in fs::read_dir(GOLDEN).expect("lists").map(|version| version.expect("lists").path()) {
        let (engine, dir) = (engine_of(&golden), tempfile::tempdir().expect("directory"));
        let files = Arc::new(SegmentFiles::new(dir.path()).expect("directory"));
        let record = bytes(fs::read_to_string(golden.join("merged.txt")).expect("reads").trim_end());
        let merged = record::Segment::decode(record.as_slice()).expect("decodes");
        install_segment(&golden, &files, &merged);
        let view = || View::open(engine.snapshot(), KEYSPACE, files.clone()).expect("opens").expect("is there");
        assert!(commit_merge(&engine, KEYSPACE, &merges::segments_in(&view()), &merged).expect("commits"));
        assert_eq!(events(&view()), now, "{}", golden.display());
    }
}

/// No bit flip, truncation or extension of a key or value makes a decoder panic. A decoder may accept such input,
/// because CRCs detect the corruption first.
#[test]
fn decoders_survive_any_byte() {
    let dir = tempfile::tempdir().expect("directory");
    let world = populated(dir.path(), Arc::new(MemoryEngine::default()));
    let inspector = Inspector::open(world.engine.clone(), [KEYSPACE]).expect("opens");
    let (mut decoded, mut refused, mut kinds) = (0u64, 0u64, std::collections::BTreeSet::new());
    for (family, key, value) in rows(world.engine.as_ref()) {
        kinds.insert(inspector.row(family, &key, &value).expect("decodes").kind);
        let mut look = |key: &[u8], value: &[u8]| match inspector.row(family, key, value) {
            Ok(_) => decoded += 1,
            Err(_) => refused += 1,
        };
        for at in 0..key.len() {
            for bit in 0..8 {
                let mut bad = key.clone();
                bad[at] ^= 1 << bit;
                look(&bad, &value);
            }
            look(&key[..at], &value);
        }
        for at in 0..value.len() {
            for bit in 0..8 {
                let mut bad = value.clone();
                bad[at] ^= 1 << bit;
                look(&key, &bad);
            }
            look(&key, &value[..at]);
        }
        look(&[key.as_slice(), &[0]].concat(), &value);
        look(&key, &[value.as_slice(), &[0xff]].concat());
    }
    assert_eq!(kinds.len(), 22, "{kinds:?}");
    assert!(decoded > 10_000 && refused > 10_000, "{decoded} decoded, {refused} refused");
}

/// After a bit flip in any RocksDB or segment file, opening fails, a read reports corruption, or the content is
/// unchanged. `GALOO_FLIPS` sets the number of flips and `GALOO_FLIPS_SEED` the seed.
#[test]
fn a_flipped_byte_in_a_data_directory_is_detected_or_harmless() {
    let dir = tempfile::tempdir().expect("directory");
    let (data, segments) = (dir.path().join("data"), dir.path().join("segments"));
    let engine = RocksEngine::open(&data, &rocks::Options::default()).expect("opens");
    let world = populated(&segments, Arc::new(engine));
    world.engine.flush().expect("flushes");
    drop(world);
    let read = || -> galoo_storage::Result<Vec<String>> {
        let engine: Arc<dyn Engine> = Arc::new(RocksEngine::open_read_only(&data)?);
        content(&engine, &Arc::new(SegmentFiles::new(&segments)?))
    };
    let intact = read().expect("reads");
    let mut files: Vec<_> = [data.clone(), segments.join(KEYSPACE.to_string())]
        .iter()
        .flat_map(|dir| fs::read_dir(dir).expect("lists"))
        .map(|file| file.expect("lists").path())
        .filter(|path| path.is_file())
        .collect();
    files.sort();
    let flips = tier::number("GALOO_FLIPS").unwrap_or_else(|| tier::pick(200, 1_000));
    let seed = tier::number("GALOO_FLIPS_SEED").unwrap_or_else(|| tier::seed(1));
    let rng = TestRng::from_seed(RngAlgorithm::ChaCha, &seed.to_le_bytes().repeat(4));
    let mut runner = TestRunner::new_with_rng(Config::default(), rng);
    let (mut found, mut harmless) = (BTreeMap::<String, u64>::new(), BTreeMap::<String, u64>::new());
    for (_, path) in (0..flips).zip(files.iter().cycle()) {
        let good = fs::read(path).expect("reads");
        if good.is_empty() {
            continue;
        }
        let (at, bit) = (0..good.len(), 0u8..8).new_tree(&mut runner).expect("a value").current();
        let mut bad = good.clone();
        bad[at] ^= 1 << bit;
        fs::write(path, &bad).expect("writes");
        let name = path.file_name().expect("a name").to_string_lossy().into_owned();
        match read() {
            Err(_) => *found.entry(name).or_default() += 1,
            Ok(content) => {
                assert!(content == intact, "a wrong answer: bit {bit} of byte {at} of {name} ({} bytes)", good.len());
                *harmless.entry(name).or_default() += 1;
            }
        }
        fs::write(path, &good).expect("writes");
    }
    assert_eq!(read().expect("reads"), intact);
    let of = |counts: &BTreeMap<String, u64>, ending: &str| -> u64 {
        counts.iter().filter(|(name, _)| name.ends_with(ending)).map(|(_, count)| count).sum()
    };
    println!("{flips} flips with seed {seed}: found {found:?}, harmless {harmless:?}");
    assert!(of(&found, ".sst") > flips / 10 && of(&found, ".parquet") > flips / 20);
    assert_eq!(of(&harmless, ".parquet"), 0);
}
